//! The syntax tree.
//!
//! Whatever a source can repeat without nesting (`a + b + c`, `a.b.c`, `elseif`) is a list here, not a chain of nodes. The parser
//! limits nesting, so the depth of a tree is bounded, and passes and `Drop` may recurse.
//!
//! Lines are those that run-time errors report. An operation has the line on which its last operand ends, and a call has the line on
//! which its arguments begin. See also [`Expr::read_at`].

use std::collections::HashMap;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use crate::lua::number::id;
use crate::lua::op::{Arithmetic, Reg};

/// A whole chunk.
#[derive(Debug)]
pub struct Tree {
    pub main: Function,
    pub symbols: Symbols,
    pub variables: PerVariable<Variable>,
    /// The number of functions, including the main one.
    pub function_count: u32,
}

/// A name or a string literal. Equal strings of a chunk have the same symbol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Symbol(u32);

/// The strings of all symbols.
#[derive(Debug, Default)]
pub struct Symbols {
    strings: Vec<Arc<[u8]>>,
    known: HashMap<Arc<[u8]>, Symbol>,
}

impl Symbols {
    pub fn intern(&mut self, bytes: &[u8]) -> Symbol {
        if let Some(&symbol) = self.known.get(bytes) {
            return symbol;
        }
        let (symbol, string) = (Symbol(id(self.strings.len())), Arc::from(bytes));
        self.strings.push(Arc::clone(&string));
        self.known.insert(string, symbol);
        symbol
    }
}

impl Index<Symbol> for Symbols {
    type Output = Arc<[u8]>;

    #[expect(clippy::indexing_slicing, reason = "only `intern` makes symbols")]
    fn index(&self, symbol: Symbol) -> &Arc<[u8]> {
        &self.strings[symbol.0 as usize]
    }
}

/// One declaration of a local variable or parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VariableId(u32);

/// A value for each variable of a chunk.
#[derive(Debug)]
pub struct PerVariable<T>(Vec<T>);

impl<T> PerVariable<T> {
    pub fn new() -> Self {
        PerVariable(Vec::new())
    }

    pub fn push(&mut self, value: T) -> VariableId {
        self.0.push(value);
        VariableId(id(self.0.len() - 1))
    }

    /// A table for the same variables, filled with default values.
    pub fn parallel<U: Default>(&self) -> PerVariable<U> {
        PerVariable(self.0.iter().map(|_| U::default()).collect())
    }
}

impl<T> Index<VariableId> for PerVariable<T> {
    type Output = T;

    #[expect(clippy::indexing_slicing, reason = "only `push` makes identifiers")]
    fn index(&self, variable: VariableId) -> &T {
        &self.0[variable.0 as usize]
    }
}

impl<T> IndexMut<VariableId> for PerVariable<T> {
    #[expect(clippy::indexing_slicing, reason = "only `push` makes identifiers")]
    fn index_mut(&mut self, variable: VariableId) -> &mut T {
        &mut self.0[variable.0 as usize]
    }
}

/// A local variable. The parser sets its name and line, and the resolver sets the rest.
#[derive(Debug)]
pub struct Variable {
    pub name: Symbol,
    pub line: u32,
    /// Its position among the variables of its function that are in scope.
    pub register: Reg,
    pub is_used: bool,
    /// Whether an inner function uses it.
    pub is_captured: bool,
}

/// What a name refers to. The parser makes every name global, and the resolver corrects that.
#[derive(Clone, Copy, Debug)]
pub enum Name {
    Global(Symbol),
    Local(VariableId),
    /// A variable of an outer function, and its position in [`Function::captures`].
    Upvalue(VariableId, u8),
}

#[derive(Debug)]
pub struct Function {
    /// Functions are numbered in the order in which they begin. The main function is 0.
    pub number: u32,
    /// 0 for the main function.
    pub line: u32,
    pub end_line: u32,
    pub parameters: Box<[VariableId]>,
    pub has_varargs: bool,
    /// The implicit variable `arg` of a function that is declared with `...`.
    pub arg: Option<VariableId>,
    /// Whether the body contains the expression `...`, in which case `arg` is nil.
    pub reads_varargs: bool,
    pub body: Block,
    /// The variables of outer functions that this function or its inner functions use.
    pub captures: Vec<Capture>,
}

/// A variable that a closure takes from the function that creates it.
#[derive(Clone, Copy, Debug)]
pub struct Capture {
    pub variable: VariableId,
    /// Its position among the captures of the creating function, unless it is a local variable there.
    pub outer_index: Option<u8>,
}

pub type Block = Box<[Statement]>;

#[derive(Debug)]
pub enum Statement {
    Local { variables: Box<[VariableId]>, values: Box<[Expr]> },
    LocalFunction(VariableId, Box<Function>),
    Assign { targets: Box<[Target]>, values: Box<[Expr]>, line: u32 },
    Call(Box<Path>),
    Do(Block),
    While(Box<Clause>),
    Repeat(Box<Clause>),
    If { clauses: Box<[Clause]>, otherwise: Option<Block> },
    NumericFor(Box<ForLoop>),
    GenericFor(Box<ForLoop>),
    Return(Box<[Expr]>),
    Break,
}

/// The left side of an assignment.
#[derive(Debug)]
pub enum Target {
    Name { name: Name, line: u32 },
    Element(Box<Element>),
}

/// `table[key]`.
#[derive(Debug)]
pub struct Element {
    pub table: Expr,
    pub key: Expr,
}

/// A condition and the block that it controls.
#[derive(Debug)]
pub struct Clause {
    pub condition: Expr,
    pub body: Block,
}

#[derive(Debug)]
pub struct ForLoop {
    /// The loop's state, which the source cannot name.
    pub hidden: [VariableId; 3],
    pub variables: Box<[VariableId]>,
    /// Start, limit and step of a numeric loop, or the expressions after `in`.
    pub values: Box<[Expr]>,
    pub body: Block,
    /// The line of errors about the values.
    pub line: u32,
}

#[derive(Debug)]
pub struct Expr {
    pub kind: Kind,
    pub line: u32,
}

#[derive(Debug)]
pub enum Kind {
    Nil,
    Bool(bool),
    Number(f64),
    Str(Symbol),
    Varargs,
    Name(Name),
    Function(Box<Function>),
    Table(Box<[Field]>),
    Path(Box<Path>),
    /// Parentheses, which keep only the first of several values.
    Group(Box<Expr>),
    Unary(Unary, Box<Expr>),
    Arithmetic(Box<Chain<Arithmetic>>),
    Comparison(Box<Chain<Comparison>>),
    Concat(Box<[Expr]>),
    Logical(Logical, Box<[Expr]>),
}

#[derive(Debug)]
pub enum Field {
    Positional(Expr),
    Keyed(Box<(Expr, Expr)>),
}

/// A value followed by one or more index operations and calls.
#[derive(Debug)]
pub struct Path {
    pub start: Expr,
    pub steps: Box<[Step]>,
}

#[derive(Debug)]
pub enum Step {
    Index {
        key: Expr,
        line: u32,
    },
    /// `method` is the string after a colon.
    Call {
        method: Option<Box<Expr>>,
        arguments: Box<[Expr]>,
        line: u32,
    },
}

/// Binary operators that are applied from left to right. There is at least one.
#[derive(Debug)]
pub struct Chain<Operator> {
    pub first: Expr,
    pub rest: Box<[(Operator, Expr)]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unary {
    Negate,
    Not,
    Length,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessEqual,
    Greater,
    GreaterEqual,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Logical {
    And,
    Or,
}

impl Logical {
    /// The truth of an operand that decides the result, so that the operands after it are not evaluated.
    pub fn decided_by(self) -> bool {
        self == Logical::Or
    }
}

impl Path {
    pub fn is_call(&self) -> bool {
        matches!(self.steps.last(), Some(Step::Call { .. }))
    }
}

impl Expr {
    /// Whether the expression gives any number of values at the end of a list.
    pub fn is_multiple(&self) -> bool {
        match &self.kind {
            Kind::Varargs => true,
            Kind::Path(path) => path.is_call(),
            _ => false,
        }
    }

    /// The expression within any parentheses.
    pub fn ungrouped(&self) -> &Expr {
        let mut expr = self;
        while let Kind::Group(inner) = &expr.kind {
            expr = inner;
        }
        expr
    }

    /// The truth of a literal.
    pub fn known_truth(&self) -> Option<bool> {
        match self.ungrouped().kind {
            Kind::Nil => Some(false),
            Kind::Bool(value) => Some(value),
            Kind::Number(_) | Kind::Str(_) => Some(true),
            _ => None,
        }
    }

    /// Sets the line on which a variable or table element is read. Redis reports a failed read on the line of the comma, operator or
    /// closing bracket that follows it.
    pub fn read_at(&mut self, read_line: u32) {
        match &mut self.kind {
            Kind::Name(_) => self.line = read_line,
            Kind::Path(path) => {
                if let Some(Step::Index { line, .. }) = path.steps.last_mut() {
                    *line = read_line;
                }
            }
            _ => {}
        }
    }
}
