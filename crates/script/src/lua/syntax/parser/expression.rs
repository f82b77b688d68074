//! Parses expressions, by precedence climbing. Operators on literals are evaluated as the tree is built.

use super::super::lexer::Token;
use super::super::tree::{Chain, Comparison, Expr, Field, Kind, Logical, Name, Path, Step, Unary};
use super::{Parsed, Parser};
use crate::lua::op::Arithmetic;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Binary {
    Logical(Logical),
    Comparison(Comparison),
    Concat,
    Arithmetic(Arithmetic),
}

/// How tightly operators bind, from section 2.5.6 of the reference manual.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    Lowest,
    Or,
    And,
    Comparison,
    Concat,
    Sum,
    Product,
    Unary,
    Power,
}

fn binary_operator(text: &str) -> Option<(Binary, Precedence)> {
    let comparison = |operator| (Binary::Comparison(operator), Precedence::Comparison);
    Some(match text {
        "or" => (Binary::Logical(Logical::Or), Precedence::Or),
        "and" => (Binary::Logical(Logical::And), Precedence::And),
        "==" => comparison(Comparison::Equal),
        "~=" => comparison(Comparison::NotEqual),
        "<" => comparison(Comparison::Less),
        "<=" => comparison(Comparison::LessEqual),
        ">" => comparison(Comparison::Greater),
        ">=" => comparison(Comparison::GreaterEqual),
        ".." => (Binary::Concat, Precedence::Concat),
        "+" => (Binary::Arithmetic(Arithmetic::Add), Precedence::Sum),
        "-" => (Binary::Arithmetic(Arithmetic::Subtract), Precedence::Sum),
        "*" => (Binary::Arithmetic(Arithmetic::Multiply), Precedence::Product),
        "/" => (Binary::Arithmetic(Arithmetic::Divide), Precedence::Product),
        "%" => (Binary::Arithmetic(Arithmetic::Modulo), Precedence::Product),
        "^" => (Binary::Arithmetic(Arithmetic::Power), Precedence::Power),
        _ => return None,
    })
}

impl Parser<'_, '_> {
    pub(super) fn expression(&mut self) -> Parsed<Expr> {
        self.operation(Precedence::Lowest)
    }

    pub(super) fn expression_list(&mut self) -> Parsed<Box<[Expr]>> {
        let mut list = Vec::with_capacity(1);
        loop {
            let mut expr = self.expression()?;
            if !self.accept(",")? {
                list.push(expr);
                return Ok(list.into());
            }
            expr.read_at(self.consumed_line);
            list.push(expr);
        }
    }

    /// An expression that ends with the token just consumed.
    pub(super) fn node(&self, kind: Kind) -> Expr {
        Expr { kind, line: self.consumed_line }
    }

    // ---- Operators ----

    /// An expression whose binary operators all bind more tightly than `floor`.
    fn operation(&mut self, floor: Precedence) -> Parsed<Expr> {
        self.nested(|parser| {
            let mut left = parser.operand()?;
            while let Some((operator, _)) = parser.operator_above(floor) {
                left = match operator {
                    Binary::Logical(operator) => parser.logical(left, operator),
                    Binary::Comparison(_) => parser.comparisons(left),
                    Binary::Concat => parser.concat(left),
                    Binary::Arithmetic(_) => parser.arithmetic(left, floor),
                }?;
            }
            Ok(left)
        })
    }

    fn operator_above(&self, floor: Precedence) -> Option<(Binary, Precedence)> {
        binary_operator(self.fixed()).filter(|&(_, precedence)| precedence > floor)
    }

    fn logical(&mut self, mut first: Expr, operator: Logical) -> Parsed<Expr> {
        first.read_at(self.lexer.line);
        let mut operands = vec![first];
        while let Some((next, precedence)) = binary_operator(self.fixed())
            && next == Binary::Logical(operator)
        {
            self.advance()?;
            operands.push(self.operation(precedence)?);
        }
        Ok(self.node(Kind::Logical(operator, operands.into())))
    }

    fn comparisons(&mut self, mut first: Expr) -> Parsed<Expr> {
        first.read_at(self.lexer.line);
        let mut rest = Vec::with_capacity(1);
        while let Some((Binary::Comparison(operator), precedence)) = binary_operator(self.fixed()) {
            self.advance()?;
            rest.push((operator, self.operation(precedence)?));
        }
        Ok(self.node(Kind::Comparison(Box::new(Chain { first, rest: rest.into() }))))
    }

    fn concat(&mut self, mut first: Expr) -> Parsed<Expr> {
        self.advance()?;
        first.read_at(self.consumed_line);
        let mut operands = vec![first];
        // The operator is right-associative, so the right side takes all further `..`.
        match self.operation(Precedence::Comparison)? {
            Expr { kind: Kind::Concat(rest), .. } => operands.extend(rest),
            last => operands.push(last),
        }
        Ok(self.node(Kind::Concat(operands.into())))
    }

    fn arithmetic(&mut self, mut first: Expr, floor: Precedence) -> Parsed<Expr> {
        first.read_at(self.lexer.line);
        let mut rest = Vec::new();
        while let Some((Binary::Arithmetic(operator), precedence)) = self.operator_above(floor) {
            self.advance()?;
            // `^` is right-associative.
            let right = self.operation(precedence.min(Precedence::Unary))?;
            match evaluate(operator, &first, &right).filter(|_| rest.is_empty()) {
                Some(value) => first = self.node(Kind::Number(value)),
                None => rest.push((operator, right)),
            }
        }
        if rest.is_empty() {
            return Ok(first);
        }
        Ok(self.node(Kind::Arithmetic(Box::new(Chain { first, rest: rest.into() }))))
    }

    fn unary(&mut self, operator: Unary) -> Parsed<Expr> {
        self.advance()?;
        let operand = self.operation(Precedence::Unary)?;
        Ok(self.node(match (operator, &operand.ungrouped().kind, operand.known_truth()) {
            (Unary::Negate, Kind::Number(value), _) => Kind::Number(-value),
            (Unary::Not, _, Some(truth)) => Kind::Bool(!truth),
            _ => Kind::Unary(operator, Box::new(operand)),
        }))
    }

    // ---- Operands ----

    fn operand(&mut self) -> Parsed<Expr> {
        let kind = match self.current.token {
            Token::Number(value) => Kind::Number(value),
            Token::Str(symbol) => Kind::Str(symbol),
            Token::Fixed("nil") => Kind::Nil,
            Token::Fixed("true") => Kind::Bool(true),
            Token::Fixed("false") => Kind::Bool(false),
            Token::Fixed("...") if self.context.has_varargs => {
                self.context.reads_varargs = true;
                Kind::Varargs
            }
            Token::Fixed("...") => {
                return Err(self.error("cannot use '...' outside a vararg function"));
            }
            Token::Fixed("-") => return self.unary(Unary::Negate),
            Token::Fixed("not") => return self.unary(Unary::Not),
            Token::Fixed("#") => return self.unary(Unary::Length),
            Token::Fixed("{") => return self.table(),
            Token::Fixed("function") => return self.anonymous_function(),
            _ => return self.path(),
        };
        self.advance()?;
        Ok(self.node(kind))
    }

    fn anonymous_function(&mut self) -> Parsed<Expr> {
        self.advance()?;
        let function = self.function(self.lexer.line, false)?;
        Ok(self.node(Kind::Function(function)))
    }

    /// A name or an expression in parentheses, with the index operations and calls that follow it.
    pub(super) fn path(&mut self) -> Parsed<Expr> {
        let mut start = self.path_start()?;
        let mut steps = Vec::new();
        loop {
            let step = match self.current.token {
                Token::Fixed(".") => self.field_step(),
                Token::Fixed("[") => {
                    self.bracketed_key().map(|key| Step::Index { key, line: self.consumed_line })
                }
                Token::Fixed(":") => self.method_step(&mut start, &mut steps),
                Token::Fixed("(" | "{") | Token::Str(_) => self.call_step(None),
                _ => return Ok(path(start, steps, self.consumed_line)),
            };
            steps.push(step?);
        }
    }

    fn path_start(&mut self) -> Parsed<Expr> {
        if let Token::Name(name) = self.current.token {
            self.advance()?;
            return Ok(self.node(Kind::Name(Name::Global(name))));
        }
        let line = self.lexer.line;
        if !self.accept("(")? {
            return Err(self.error("unexpected symbol"));
        }
        let mut inner = self.expression()?;
        self.close(")", "(", line)?;
        inner.read_at(self.consumed_line);
        Ok(self.node(Kind::Group(Box::new(inner))))
    }

    /// A name that stands for a string.
    fn name_as_key(&mut self) -> Parsed<Expr> {
        self.name().map(|name| self.node(Kind::Str(name)))
    }

    fn bracketed_key(&mut self) -> Parsed<Expr> {
        self.advance()?;
        let key = self.expression()?;
        self.require("]")?;
        Ok(key)
    }

    /// A dot or colon, and a name.
    pub(super) fn field_step(&mut self) -> Parsed<Step> {
        self.advance()?;
        self.name_as_key().map(|key| Step::Index { line: key.line, key })
    }

    fn method_step(&mut self, start: &mut Expr, steps: &mut [Step]) -> Parsed<Step> {
        self.advance()?;
        let method = self.name_as_key()?;
        // The object is read together with its method.
        match steps.last_mut() {
            None => start.read_at(method.line),
            Some(Step::Index { line, .. }) => *line = method.line,
            Some(Step::Call { .. }) => {}
        }
        self.call_step(Some(Box::new(method)))
    }

    fn call_step(&mut self, method: Option<Box<Expr>>) -> Parsed<Step> {
        let line = self.lexer.line;
        let arguments = match self.current.token {
            Token::Fixed("(") => self.argument_list(line)?,
            Token::Fixed("{") | Token::Str(_) => [self.operand()?].into(),
            _ => return Err(self.error("function arguments expected")),
        };
        Ok(Step::Call { method, arguments, line })
    }

    fn argument_list(&mut self, line: u32) -> Parsed<Box<[Expr]>> {
        if line != self.consumed_line {
            return Err(self.error("ambiguous syntax (function call x new statement)"));
        }
        self.advance()?;
        let mut arguments =
            if self.fixed() == ")" { Box::default() } else { self.expression_list()? };
        self.close(")", "(", line)?;
        if let Some(last) = arguments.last_mut() {
            last.read_at(self.consumed_line);
        }
        Ok(arguments)
    }

    fn table(&mut self) -> Parsed<Expr> {
        let line = self.lexer.line;
        self.advance()?;
        let mut fields = Vec::new();
        let mut has_more = self.fixed() != "}";
        while has_more {
            let mut field = self.field()?;
            has_more = (self.accept(",")? || self.accept(";")?) && self.fixed() != "}";
            if let Field::Positional(value) = &mut field {
                value.read_at(if has_more { self.consumed_line } else { self.lexer.line });
            }
            fields.push(field);
        }
        self.close("}", "{", line)?;
        Ok(self.node(Kind::Table(fields.into())))
    }

    fn field(&mut self) -> Parsed<Field> {
        let token = self.current.token;
        let key = match token {
            Token::Fixed("[") => self.bracketed_key()?,
            Token::Name(_) if self.peek()? == Token::Fixed("=") => self.name_as_key()?,
            _ => return self.expression().map(Field::Positional),
        };
        self.require("=")?;
        Ok(Field::Keyed(Box::new((key, self.expression()?))))
    }
}

/// `start` followed by `steps`, which end on `line`.
pub(super) fn path(start: Expr, steps: Vec<Step>, line: u32) -> Expr {
    if steps.is_empty() {
        return start;
    }
    Expr { kind: Kind::Path(Box::new(Path { start, steps: steps.into() })), line }
}

/// The result of an operator on two number literals. A division by zero and a NaN are left to run time, where the processor decides
/// the sign that scripts see.
fn evaluate(operator: Arithmetic, left: &Expr, right: &Expr) -> Option<f64> {
    let (&Kind::Number(x), &Kind::Number(y)) = (&left.ungrouped().kind, &right.ungrouped().kind)
    else {
        return None;
    };
    let value = operator.apply(x, y);
    let divides_by_zero = operator == Arithmetic::Divide && y == 0.0;
    (!divides_by_zero && !value.is_nan()).then_some(value)
}
