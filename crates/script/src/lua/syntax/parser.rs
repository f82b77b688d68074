//! Builds the syntax tree by recursive descent: statements and functions here, expressions in [`expression`]. It does not know what
//! names refer to.

mod expression;

use super::error::CompileError;
use super::lexer::{Lexeme, Lexer, Token};
use super::tree::{
    Block, Clause, Element, Expr, ForLoop, Function, Kind, Name, Path, PerVariable, Statement,
    Step, Symbol, Target, Tree, Variable, VariableId,
};
use crate::lua::vm::Raise;

/// The deepest nesting of blocks and expressions.
pub const LEVELS_MAX: usize = 200;
/// The most targets of an assignment after the first.
const FURTHER_TARGETS_MAX: usize = 199;
/// The approximate size of a tree for each token of its source.
const BYTES_PER_TOKEN: usize = 48;
/// Tokens between two calls of [`Allowance::check`].
const TOKENS_PER_CHECK: usize = 256;

/// What the parser may use.
pub struct Allowance<'a> {
    /// Levels of nesting, at most [`LEVELS_MAX`].
    pub levels: usize,
    /// Is called at regular intervals with the size of the tree so far, in bytes. An error stops the parser.
    pub check: &'a mut dyn FnMut(usize) -> Result<(), Raise>,
}

type Parsed<T> = Result<T, CompileError>;

pub fn parse(source: &[u8], allowance: Allowance<'_>) -> Parsed<Tree> {
    let mut lexer = Lexer::new(source);
    let mut parser = Parser {
        current: lexer.next()?,
        lookahead: None,
        lexer,
        consumed_line: 1,
        consumed_tokens: 0,
        allowance,
        variables: PerVariable::new(),
        function_count: 1,
        context: Context { has_varargs: true, ..Context::default() },
    };
    let body = parser.block()?;
    if parser.current.token != Token::End {
        return Err(parser.expected("<eof>"));
    }
    Ok(Tree {
        main: parser.finish_function(0, Vec::new(), None, body),
        symbols: parser.lexer.symbols,
        variables: parser.variables,
        function_count: parser.function_count,
    })
}

struct Parser<'s, 'a> {
    lexer: Lexer<'s>,
    current: Lexeme<'s>,
    /// The token after the current one, if it was needed already.
    lookahead: Option<Lexeme<'s>>,
    /// The lexer's line at the moment when the previous token was consumed.
    consumed_line: u32,
    consumed_tokens: usize,
    allowance: Allowance<'a>,
    variables: PerVariable<Variable>,
    function_count: u32,
    context: Context,
}

/// The state of the innermost function.
#[derive(Default)]
struct Context {
    line: u32,
    has_varargs: bool,
    reads_varargs: bool,
    is_in_loop: bool,
}

// ---- Tokens ----

impl Parser<'_, '_> {
    fn advance(&mut self) -> Parsed<()> {
        self.consumed_line = self.lexer.line;
        self.current = match self.lookahead.take() {
            Some(lexeme) => lexeme,
            None => self.lexer.next()?,
        };
        self.consumed_tokens += 1;
        if self.consumed_tokens.is_multiple_of(TOKENS_PER_CHECK) {
            let bytes = self.consumed_tokens.saturating_mul(BYTES_PER_TOKEN);
            (self.allowance.check)(bytes).map_err(CompileError::Stopped)?;
        }
        Ok(())
    }

    fn peek(&mut self) -> Parsed<Token> {
        let lexeme = match self.lookahead {
            Some(lexeme) => lexeme,
            None => self.lexer.next()?,
        };
        self.lookahead = Some(lexeme);
        Ok(lexeme.token)
    }

    /// The current keyword or mark, or an empty string if the token is of another kind.
    fn fixed(&self) -> &'static str {
        match self.current.token {
            Token::Fixed(text) => text,
            _ => "",
        }
    }

    fn accept(&mut self, text: &str) -> Parsed<bool> {
        let is_there = self.fixed() == text;
        if is_there {
            self.advance()?;
        }
        Ok(is_there)
    }

    fn require(&mut self, text: &str) -> Parsed<()> {
        if self.accept(text)? { Ok(()) } else { Err(self.expected(text)) }
    }

    /// Requires the counterpart of `open`, which stood on `line`.
    fn close(&mut self, close: &str, open: &str, line: u32) -> Parsed<()> {
        if self.fixed() == close || line == self.lexer.line {
            return self.require(close);
        }
        Err(self.error(&format!("'{close}' expected (to close '{open}' at line {line})")))
    }

    fn name(&mut self) -> Parsed<Symbol> {
        let Token::Name(name) = self.current.token else { return Err(self.expected("<name>")) };
        self.advance()?;
        Ok(name)
    }

    fn error(&self, message: &str) -> CompileError {
        self.lexer.error_near(message, self.current)
    }

    fn expected(&self, text: &str) -> CompileError {
        self.error(&format!("'{text}' expected"))
    }

    /// Parses something one level of nesting deeper. Every recursion of the parser passes through here.
    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        if self.allowance.levels == 0 {
            return Err(CompileError::invalid(self.lexer.line, "chunk has too many syntax levels"));
        }
        self.allowance.levels -= 1;
        let parsed = parse(self);
        self.allowance.levels += 1;
        parsed
    }
}

// ---- Statements ----

impl Parser<'_, '_> {
    fn block(&mut self) -> Parsed<Block> {
        self.nested(|parser| {
            let mut statements = Vec::new();
            while !parser.is_at_block_end()
                && !matches!(statements.last(), Some(Statement::Return(_) | Statement::Break))
            {
                statements.push(parser.statement()?);
                parser.accept(";")?;
            }
            Ok(statements.into())
        })
    }

    fn is_at_block_end(&self) -> bool {
        self.current.token == Token::End
            || matches!(self.fixed(), "end" | "else" | "elseif" | "until")
    }

    fn loop_body(&mut self) -> Parsed<Block> {
        let outer = std::mem::replace(&mut self.context.is_in_loop, true);
        let body = self.block();
        self.context.is_in_loop = outer;
        body
    }

    fn statement(&mut self) -> Parsed<Statement> {
        let line = self.lexer.line;
        let after_keyword: fn(&mut Self, u32) -> Parsed<Statement> = match self.fixed() {
            "local" => Self::local,
            "if" => Self::conditional,
            "for" => Self::for_loop,
            "while" => Self::while_loop,
            "repeat" => Self::repeat_loop,
            "do" => Self::do_block,
            "function" => Self::function_definition,
            "return" => Self::return_values,
            "break" => Self::break_loop,
            _ => return self.call_or_assignment(),
        };
        self.advance()?;
        after_keyword(self, line)
    }

    fn declare(&mut self, name: Symbol) -> VariableId {
        let line = self.lexer.line;
        self.variables.push(Variable {
            name,
            line,
            register: 0,
            is_used: false,
            is_captured: false,
        })
    }

    fn declare_implicit(&mut self, name: &str) -> VariableId {
        let name = self.lexer.symbols.intern(name.as_bytes());
        self.declare(name)
    }

    fn variable(&mut self) -> Parsed<VariableId> {
        self.name().map(|name| self.declare(name))
    }

    /// `first` and the variables that follow it after commas.
    fn variable_list(&mut self, first: VariableId) -> Parsed<Box<[VariableId]>> {
        let mut variables = vec![first];
        while self.accept(",")? {
            variables.push(self.variable()?);
        }
        Ok(variables.into())
    }

    fn local(&mut self, _: u32) -> Parsed<Statement> {
        let is_function = self.accept("function")?;
        let first = self.variable()?;
        if is_function {
            return Ok(Statement::LocalFunction(first, self.function(self.lexer.line, false)?));
        }
        let variables = self.variable_list(first)?;
        let values = if self.accept("=")? { self.expression_list()? } else { Box::default() };
        Ok(Statement::Local { variables, values })
    }

    fn conditional(&mut self, line: u32) -> Parsed<Statement> {
        let mut clauses = Vec::new();
        while clauses.is_empty() || self.accept("elseif")? {
            let condition = self.expression()?;
            self.require("then")?;
            clauses.push(Clause { condition, body: self.block()? });
        }
        let otherwise = if self.accept("else")? { Some(self.block()?) } else { None };
        self.close("end", "if", line)?;
        Ok(Statement::If { clauses: clauses.into(), otherwise })
    }

    fn for_loop(&mut self, line: u32) -> Parsed<Statement> {
        let first = self.variable()?;
        let is_numeric = self.fixed() == "=";
        let mut head = match self.fixed() {
            "=" => self.numeric_head(first)?,
            "," | "in" => self.generic_head(first)?,
            _ => return Err(self.error("'=' or 'in' expected")),
        };
        head.body = self.loop_body()?;
        self.close("end", "for", line)?;
        Ok(if is_numeric { Statement::NumericFor(head) } else { Statement::GenericFor(head) })
    }

    /// `= start, limit [, step] do`.
    fn numeric_head(&mut self, variable: VariableId) -> Parsed<Box<ForLoop>> {
        let hidden =
            ["(for index)", "(for limit)", "(for step)"].map(|name| self.declare_implicit(name));
        self.require("=")?;
        let start = self.expression()?;
        self.require(",")?;
        let limit = self.expression()?;
        let step =
            if self.accept(",")? { self.expression()? } else { self.node(Kind::Number(1.0)) };
        self.require("do")?;
        let (variables, values) = ([variable].into(), [start, limit, step].into());
        let line = self.consumed_line;
        Ok(Box::new(ForLoop { hidden, variables, values, body: Block::default(), line }))
    }

    /// `{, name} in values do`.
    fn generic_head(&mut self, first: VariableId) -> Parsed<Box<ForLoop>> {
        let hidden = ["(for generator)", "(for state)", "(for control)"]
            .map(|name| self.declare_implicit(name));
        let variables = self.variable_list(first)?;
        self.require("in")?;
        let line = self.lexer.line;
        let values = self.expression_list()?;
        self.require("do")?;
        Ok(Box::new(ForLoop { hidden, variables, values, body: Block::default(), line }))
    }

    fn while_loop(&mut self, line: u32) -> Parsed<Statement> {
        let condition = self.expression()?;
        self.require("do")?;
        let body = self.loop_body()?;
        self.close("end", "while", line)?;
        Ok(Statement::While(Box::new(Clause { condition, body })))
    }

    fn repeat_loop(&mut self, line: u32) -> Parsed<Statement> {
        let body = self.loop_body()?;
        self.close("until", "repeat", line)?;
        Ok(Statement::Repeat(Box::new(Clause { condition: self.expression()?, body })))
    }

    fn do_block(&mut self, line: u32) -> Parsed<Statement> {
        let body = self.block()?;
        self.close("end", "do", line)?;
        Ok(Statement::Do(body))
    }

    fn return_values(&mut self, _: u32) -> Parsed<Statement> {
        if self.is_at_block_end() || self.fixed() == ";" {
            return Ok(Statement::Return(Box::default()));
        }
        self.expression_list().map(Statement::Return)
    }

    fn break_loop(&mut self, _: u32) -> Parsed<Statement> {
        if self.context.is_in_loop {
            Ok(Statement::Break)
        } else {
            Err(self.error("no loop to break"))
        }
    }

    /// `function a.b:c() end` becomes the assignment `a.b.c = function(self) end`.
    fn function_definition(&mut self, line: u32) -> Parsed<Statement> {
        let name = self.name()?;
        let start = self.node(Kind::Name(Name::Global(name)));
        let mut steps = Vec::new();
        let mut is_method = false;
        while !is_method && matches!(self.fixed(), "." | ":") {
            is_method = self.fixed() == ":";
            steps.push(self.field_step()?);
        }
        let target = self.target(expression::path(start, steps, self.consumed_line))?;
        let function = self.function(line, is_method)?;
        let value = self.node(Kind::Function(function));
        Ok(Statement::Assign { targets: [target].into(), values: [value].into(), line })
    }

    fn call_or_assignment(&mut self) -> Parsed<Statement> {
        let mut targets = match self.path()? {
            Expr { kind: Kind::Path(path), .. } if path.is_call() => {
                return Ok(Statement::Call(path));
            }
            first => vec![self.target(first)?],
        };
        while self.accept(",")? {
            let next = self.path()?;
            if targets.len() > FURTHER_TARGETS_MAX {
                let (line, what) = (self.lexer.line, "variables in assignment");
                return Err(CompileError::too_many(
                    line,
                    self.context.line,
                    FURTHER_TARGETS_MAX,
                    what,
                ));
            }
            targets.push(self.target(next)?);
        }
        self.require("=")?;
        let values = self.expression_list()?;
        Ok(Statement::Assign { targets: targets.into(), values, line: self.consumed_line })
    }

    /// Reinterprets an expression as the left side of an assignment.
    fn target(&self, expr: Expr) -> Parsed<Target> {
        match expr.kind {
            Kind::Name(name) => return Ok(Target::Name { name, line: expr.line }),
            Kind::Path(path) => {
                let Path { start, steps } = *path;
                let mut steps = steps.into_vec();
                if let Some(Step::Index { key, line }) = steps.pop() {
                    let table = expression::path(start, steps, line);
                    return Ok(Target::Element(Box::new(Element { table, key })));
                }
            }
            _ => {}
        }
        Err(self.error("syntax error"))
    }
}

// ---- Functions ----

impl Parser<'_, '_> {
    /// A function from its parameter list to its `end`.
    fn function(&mut self, line: u32, is_method: bool) -> Parsed<Box<Function>> {
        let number = self.function_count;
        self.function_count += 1;
        let (parameters, arg) = self.parameters(is_method)?;
        let context = Context { line, has_varargs: arg.is_some(), ..Context::default() };
        let outer = std::mem::replace(&mut self.context, context);
        let body = self.block()?;
        self.close("end", "function", line)?;
        let function = Box::new(self.finish_function(number, parameters, arg, body));
        self.context = outer;
        Ok(function)
    }

    /// The named parameters, and the variable `arg` if `...` follows them.
    fn parameters(&mut self, is_method: bool) -> Parsed<(Vec<VariableId>, Option<VariableId>)> {
        self.require("(")?;
        let mut parameters = Vec::from_iter(is_method.then(|| self.declare_implicit("self")));
        let mut arg = None;
        let mut has_more = self.fixed() != ")";
        while has_more {
            if self.accept("...")? {
                arg = Some(self.declare_implicit("arg"));
                break;
            }
            if !matches!(self.current.token, Token::Name(_)) {
                return Err(self.error("<name> or '...' expected"));
            }
            parameters.push(self.variable()?);
            has_more = self.accept(",")?;
        }
        self.require(")")?;
        Ok((parameters, arg))
    }

    fn finish_function(
        &self,
        number: u32,
        parameters: Vec<VariableId>,
        arg: Option<VariableId>,
        body: Block,
    ) -> Function {
        let Context { line, has_varargs, reads_varargs, .. } = self.context;
        Function {
            number,
            line,
            end_line: self.consumed_line,
            parameters: parameters.into(),
            has_varargs,
            arg,
            reads_varargs,
            body,
            captures: Vec::new(),
        }
    }
}
