//! The expressions of APPLY and FILTER. An operation on a value that is absent or of the wrong type gives null.

use std::cmp::Ordering;

use larder_base::number::parse_f64;

use crate::error::{Error, shown};
use crate::fields::{Fields, get};
use crate::limits::{DEPTH_MAX, QUERY_BYTES_MAX, QUERY_NODES_MAX};
use crate::query::{Scanner, unescape};
use crate::text::{is_word_byte, to_lower};
use crate::value::Value;

/// The binary operators, from the loosest to the tightest. A longer one precedes its own beginning.
const LEVELS: [&[&str]; 6] =
    [&["||"], &["&&"], &["==", "!=", "<=", ">=", "<", ">"], &["+", "-"], &["*", "/", "%"], &["^"]];

type Function = fn(&[Value]) -> Option<Value>;

/// Names, numbers of arguments, and what the functions do.
const FUNCTIONS: [(&str, usize, Function); 13] = [
    ("exists", 1, |args| Some(truth(!args.first()?.is_null()))),
    ("abs", 1, |args| numeric(args, f64::abs)),
    ("ceil", 1, |args| numeric(args, f64::ceil)),
    ("floor", 1, |args| numeric(args, f64::floor)),
    ("sqrt", 1, |args| numeric(args, f64::sqrt)),
    ("exp", 1, |args| numeric(args, f64::exp)),
    ("log", 1, |args| numeric(args, f64::ln)),
    ("log2", 1, |args| numeric(args, f64::log2)),
    ("to_number", 1, |args| numeric(args, |number| number)),
    ("lower", 1, |args| Some(Value::Text(to_lower(&args.first()?.to_text()?)))),
    ("upper", 1, |args| {
        let text = args.first()?.to_text()?;
        Some(Value::Text(std::str::from_utf8(&text).ok()?.to_uppercase().into_bytes()))
    }),
    ("strlen", 1, |args| Some(Value::Number(args.first()?.to_text()?.len() as f64))),
    ("startswith", 2, |args| {
        Some(truth(args.first()?.to_text()?.starts_with(&args.get(1)?.to_text()?)))
    }),
];

fn numeric(args: &[Value], function: fn(f64) -> f64) -> Option<Value> {
    args.first()?.to_number().map(function).map(Value::Number)
}

fn truth(is_true: bool) -> Value {
    Value::Number(f64::from(is_true))
}

fn is_true(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Number(number) => *number != 0.0,
        Value::Text(text) => !text.is_empty(),
        Value::List(items) => !items.is_empty(),
    }
}

#[derive(Debug)]
pub(super) enum Expression {
    Constant(Value),
    Property(Vec<u8>),
    Call(Function, Vec<Expression>),
    /// Operators of one level, applied from the left. A long chain thus needs no deep tree.
    Chain(Box<Expression>, Vec<(&'static str, Expression)>),
}

impl Expression {
    pub fn parse(text: &[u8]) -> Result<Expression, Error> {
        if text.len() > QUERY_BYTES_MAX {
            return Err(too_complex());
        }
        let mut parser = Parser { input: Scanner::new(text, &[]), depth: 0, nodes: 0 };
        let expression = parser.chain(&LEVELS)?;
        parser.input.skip_spaces();
        if parser.input.peek().is_some() { Err(parser.input.error()) } else { Ok(expression) }
    }

    /// Adds the names of the properties that it reads.
    pub fn properties<'e>(&'e self, names: &mut Vec<&'e [u8]>) {
        match self {
            Expression::Constant(_) => {}
            Expression::Property(name) => names.push(name),
            Expression::Call(_, args) => args.iter().for_each(|arg| arg.properties(names)),
            Expression::Chain(first, rest) => {
                first.properties(names);
                rest.iter().for_each(|(_, operand)| operand.properties(names));
            }
        }
    }

    /// The number of its operands and calls.
    pub fn size(&self) -> usize {
        match self {
            Expression::Constant(_) | Expression::Property(_) => 1,
            Expression::Call(_, args) => 1 + args.iter().map(Expression::size).sum::<usize>(),
            Expression::Chain(first, rest) => {
                first.size() + rest.iter().map(|(_, operand)| operand.size()).sum::<usize>()
            }
        }
    }

    pub fn holds(&self, row: &Fields) -> bool {
        is_true(&self.evaluate(row))
    }

    pub fn evaluate(&self, row: &Fields) -> Value {
        match self {
            Expression::Constant(value) => value.clone(),
            Expression::Property(name) => get(row, name).clone(),
            Expression::Call(function, args) => {
                let args: Vec<Value> = args.iter().map(|arg| arg.evaluate(row)).collect();
                function(&args).unwrap_or_default()
            }
            Expression::Chain(first, rest) => {
                rest.iter().fold(first.evaluate(row), |left, (operator, right)| match *operator {
                    "||" => truth(is_true(&left) || right.holds(row)),
                    "&&" => truth(is_true(&left) && right.holds(row)),
                    _ => apply(operator, &left, &right.evaluate(row)).unwrap_or_default(),
                })
            }
        }
    }
}

fn apply(operator: &str, left: &Value, right: &Value) -> Option<Value> {
    let order = || match (left, right) {
        (Value::Text(left), Value::Text(right)) => Some(left.cmp(right)),
        _ => left.to_number()?.partial_cmp(&right.to_number()?),
    };
    let compute = |function: fn(f64, f64) -> f64| {
        Some(Value::Number(function(left.to_number()?, right.to_number()?)))
    };
    match operator {
        "==" => Some(truth(order().is_some_and(Ordering::is_eq))),
        "!=" => Some(truth(order().is_none_or(Ordering::is_ne))),
        "<" => order().map(Ordering::is_lt).map(truth),
        "<=" => order().map(Ordering::is_le).map(truth),
        ">" => order().map(Ordering::is_gt).map(truth),
        ">=" => order().map(Ordering::is_ge).map(truth),
        "+" => compute(|a, b| a + b),
        "-" => compute(|a, b| a - b),
        "*" => compute(|a, b| a * b),
        "/" => compute(|a, b| a / b),
        "%" => compute(|a, b| a % b),
        "^" => compute(f64::powf),
        _ => unreachable!("every operator has a meaning"),
    }
}

fn too_complex() -> Error {
    Error::new(format!(
        "ERR An expression is limited to {QUERY_BYTES_MAX} bytes, {QUERY_NODES_MAX} operands and {DEPTH_MAX} levels"
    ))
}

struct Parser<'a> {
    input: Scanner<'a>,
    depth: usize,
    nodes: usize,
}

impl Parser<'_> {
    fn chain(&mut self, levels: &[&[&'static str]]) -> Result<Expression, Error> {
        let Some((operators, tighter)) = levels.split_first() else { return self.nested() };
        let (first, mut rest) = (self.chain(tighter)?, Vec::new());
        while let Some(operator) = operators.iter().find(|operator| self.input.eat(operator)) {
            rest.push((*operator, self.chain(tighter)?));
        }
        Ok(if rest.is_empty() { first } else { Expression::Chain(Box::new(first), rest) })
    }

    fn nested(&mut self) -> Result<Expression, Error> {
        (self.depth, self.nodes) = (self.depth + 1, self.nodes + 1);
        if self.depth > DEPTH_MAX || self.nodes > QUERY_NODES_MAX {
            return Err(too_complex());
        }
        let operand = self.operand();
        self.depth -= 1;
        operand
    }

    fn operand(&mut self) -> Result<Expression, Error> {
        if self.input.eat("(") {
            let inner = self.chain(&LEVELS)?;
            return self.input.expect(")").map(|()| inner);
        }
        let signs: [(&str, Function); 2] = [
            ("!", |args| Some(truth(!is_true(args.first()?)))),
            ("-", |args| numeric(args, |number| -number)),
        ];
        if let Some((_, function)) = signs.into_iter().find(|(sign, _)| self.input.eat(sign)) {
            return Ok(Expression::Call(function, vec![self.nested()?]));
        }
        if self.input.eat("@") {
            return Ok(Expression::Property(self.input.word()));
        }
        if let Some(quote @ (b'"' | b'\'')) = self.input.peek() {
            self.input.at += 1;
            return Ok(Expression::Constant(Value::Text(unescape(self.input.quoted(quote)?))));
        }
        let mut word = self.input.take_while(|byte| is_word_byte(byte) || byte == b'.').to_vec();
        // The sign of an exponent, as in 1e-5.
        if matches!(word.as_slice(), [b'0'..=b'9' | b'.', .., b'e' | b'E']) {
            word.extend(self.input.take_while(|byte| byte == b'-' || byte == b'+'));
            word.extend(self.input.take_while(|byte| byte.is_ascii_digit()));
        }
        if !self.input.eat("(") {
            let null = word.eq_ignore_ascii_case(b"null").then_some(Value::Null);
            let constant = parse_f64(&word).map(Value::Number).or(null);
            return constant.map(Expression::Constant).ok_or_else(|| self.input.error());
        }
        let found = FUNCTIONS.iter().find(|(name, ..)| word.eq_ignore_ascii_case(name.as_bytes()));
        let Some((_, count, function)) = found else {
            return Err(Error::unsupported(&format!("the function {}", shown(&word))));
        };
        let mut args = Vec::new();
        for left in (0..*count).rev() {
            args.push(self.chain(&LEVELS)?);
            self.input.expect(if left == 0 { ")" } else { "," })?;
        }
        Ok(Expression::Call(*function, args))
    }
}
