//! The expressions of APPLY and FILTER.
//!
//! An operation on a value that is absent or of the wrong type has no result. FILTER then drops the row, also under `!` or `!=`,
//! and APPLY leaves its field out.

use std::cmp::Ordering;

use larder_base::number::parse_f64;

use super::functions::{FUNCTIONS, Function, number, numeric, truth};
use crate::error::{Error, shown};
use crate::fields::{Fields, get};
use crate::limits::{DEPTH_MAX, QUERY_BYTES_MAX, QUERY_NODES_MAX};
use crate::query::{Scanner, unescape};
use crate::text::is_word_byte;
use crate::value::Value;

/// The binary operators, from the loosest to the tightest, as Redis groups them. A longer one precedes its own beginning.
const LEVELS: [&[&str]; 4] =
    [&["||", "&&"], &["==", "!=", "<=", ">=", "<", ">"], &["+", "-"], &["*", "/", "%", "^"]];

fn is_true(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Number(number) => *number != 0.0,
        Value::Text(text) => !text.is_empty(),
        Value::Matches(_) => is_true(value.plain()),
        Value::List(items) => !items.is_empty(),
    }
}

#[derive(Debug)]
pub(super) enum Expression {
    Constant(Value),
    Property(Vec<u8>),
    Exists(Box<Expression>),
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
            Expression::Exists(inner) => inner.properties(names),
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
            Expression::Exists(inner) => inner.size(),
            Expression::Call(_, args) => 1 + args.iter().map(Expression::size).sum::<usize>(),
            Expression::Chain(first, rest) => {
                first.size() + rest.iter().map(|(_, operand)| operand.size()).sum::<usize>()
            }
        }
    }

    pub fn holds(&self, row: &Fields) -> bool {
        self.evaluate(row).as_ref().is_some_and(is_true)
    }

    pub fn evaluate(&self, row: &Fields) -> Option<Value> {
        match self {
            Expression::Constant(value) => Some(value.clone()),
            Expression::Property(name) => get(row, name).cloned(),
            Expression::Exists(inner) => Some(truth(inner.evaluate(row).is_some())),
            Expression::Call(function, args) => {
                function(&args.iter().map(|arg| arg.evaluate(row)).collect::<Option<Vec<_>>>()?)
            }
            Expression::Chain(first, rest) => {
                let mut left = first.evaluate(row);
                for (operator, right) in rest {
                    left = match *operator {
                        "||" | "&&" => connect(*operator == "||", left, || right.evaluate(row)),
                        _ => apply(operator, left?.plain(), right.evaluate(row)?.plain()),
                    };
                }
                left
            }
        }
    }
}

/// One side with the `decisive` truth decides, even if the other has no result.
fn connect(
    decisive: bool,
    left: Option<Value>,
    right: impl FnOnce() -> Option<Value>,
) -> Option<Value> {
    if left.as_ref().map(is_true) == Some(decisive) || is_true(&right()?) == decisive {
        return Some(truth(decisive));
    }
    left.map(|_| truth(!decisive))
}

fn apply(operator: &str, left: &Value, right: &Value) -> Option<Value> {
    let order = || match (left, right) {
        (Value::Text(_), Value::Text(_)) | (Value::Null, _) | (_, Value::Null) => {
            Some(left.cmp(right))
        }
        _ => left.to_number()?.partial_cmp(&right.to_number()?),
    };
    let compute = |function: fn(f64, f64) -> f64| {
        Some(number(function(left.to_number()?, right.to_number()?)))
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
        "/" => compute(|a, b| if b == 0.0 { f64::NAN } else { a / b }),
        "%" => compute(|a, b| a.trunc() % b.trunc()),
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
        if self.input.eat("!") {
            // It applies to a whole comparison.
            let [_, tighter @ ..] = &LEVELS;
            return Ok(Expression::Call(
                |args| Some(truth(!is_true(args.first()?))),
                vec![self.chain(tighter)?],
            ));
        }
        if self.input.eat("-") {
            return Ok(Expression::Call(
                |args| numeric(args, |number| -number),
                vec![self.nested()?],
            ));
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
        if word.eq_ignore_ascii_case(b"exists") {
            let inner = self.chain(&LEVELS)?;
            return self.input.expect(")").map(|()| Expression::Exists(Box::new(inner)));
        }
        let found = FUNCTIONS.iter().find(|(name, ..)| word.eq_ignore_ascii_case(name.as_bytes()));
        let Some((_, count, function)) = found else {
            return Err(Error::unsupported(&format!("the function {}", shown(&word))));
        };
        let mut args = vec![self.chain(&LEVELS)?];
        while self.input.eat(",") {
            args.push(self.chain(&LEVELS)?);
        }
        self.input.expect(")")?;
        if !count.contains(&args.len()) {
            return Err(Error::new(format!("Invalid arguments for function '{}'", shown(&word))));
        }
        Ok(Expression::Call(*function, args))
    }
}
