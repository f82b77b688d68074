//! Instructions of the interpreter, and what the compiler makes of a function.

use std::sync::Arc;

use super::names::OperandNames;
use super::number::floor;

/// A register of the running function.
pub type Reg = u8;

/// A register, or from [`Operand::FIRST_CONSTANT`] on a constant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operand(pub u16);

impl Operand {
    /// Registers end here.
    pub const FIRST_CONSTANT: u16 = 256;

    /// The operand for a constant, if its number is small enough.
    pub fn constant(number: u32) -> Option<Operand> {
        u16::try_from(number).ok()?.checked_add(Operand::FIRST_CONSTANT).map(Operand)
    }

    /// `None` for a constant.
    pub fn register(self) -> Option<Reg> {
        Reg::try_from(self.0).ok()
    }
}

impl From<Reg> for Operand {
    fn from(register: Reg) -> Operand {
        Operand(register.into())
    }
}

/// An instruction. `to` is the place of the next instruction if the jump is taken.
#[derive(Clone, Copy, Debug)]
pub enum Op {
    Move {
        a: Reg,
        b: Reg,
    },
    LoadConstant {
        a: Reg,
        constant: u32,
    },
    /// Loads a truth value, and leaves out the next instruction if `skip`.
    LoadBool {
        a: Reg,
        value: bool,
        skip: bool,
    },
    /// Sets registers `a` to `last` to nil.
    LoadNil {
        a: Reg,
        last: Reg,
    },
    GetUpvalue {
        a: Reg,
        index: u8,
    },
    SetUpvalue {
        a: Reg,
        index: u8,
    },
    GetGlobal {
        a: Reg,
        constant: u32,
    },
    SetGlobal {
        a: Reg,
        constant: u32,
    },
    GetIndex {
        a: Reg,
        table: Reg,
        key: Operand,
    },
    SetIndex {
        table: Reg,
        key: Operand,
        value: Operand,
    },
    NewTable {
        a: Reg,
        array: u32,
        hash: u16,
    },
    /// Loads a method into `a` and the object into the register after it.
    Method {
        a: Reg,
        object: Reg,
        key: Operand,
    },
    Arith {
        op: Arithmetic,
        a: Reg,
        b: Operand,
        c: Operand,
    },
    Add {
        a: Reg,
        b: Operand,
        c: Operand,
    },
    Subtract {
        a: Reg,
        b: Operand,
        c: Operand,
    },
    Negate {
        a: Reg,
        b: Reg,
    },
    Not {
        a: Reg,
        b: Reg,
    },
    Length {
        a: Reg,
        b: Reg,
    },
    /// Joins registers `first` to `last`.
    Concat {
        a: Reg,
        first: Reg,
        last: Reg,
    },
    Jump {
        to: u32,
    },
    /// These three leave out the next instruction unless the comparison gives `expected`.
    Equal {
        expected: bool,
        b: Operand,
        c: Operand,
    },
    Less {
        expected: bool,
        b: Operand,
        c: Operand,
    },
    LessEqual {
        expected: bool,
        b: Operand,
        c: Operand,
    },
    /// Leaves out the next instruction unless the truth of `a` is `expected`.
    Test {
        a: Reg,
        expected: bool,
    },
    /// The same, and copies `b` into `a` if the next instruction is run.
    TestSet {
        a: Reg,
        b: Reg,
        expected: bool,
    },
    /// Calls `a` with the registers after it: `args` of them less one, 0 for all up to the top; `results` likewise.
    Call {
        a: Reg,
        args: u8,
        results: u8,
    },
    TailCall {
        a: Reg,
        args: u8,
    },
    /// Returns `count` less one registers from `a` on, 0 for all up to the top.
    Return {
        a: Reg,
        count: u8,
    },
    /// Checks the three numbers from `a` on and jumps to the loop's end, where `ForLoop` decides.
    ForPrepare {
        a: Reg,
        to: u32,
    },
    ForLoop {
        a: Reg,
        to: u32,
    },
    /// Calls the iterator at `a` for `results` values; leaves out the next instruction, the jump back, if the first is nil.
    ForEach {
        a: Reg,
        results: u8,
    },
    /// Puts `count` registers after `a` into the table, 0 for all up to the top, at the indexes after `after`.
    SetList {
        a: Reg,
        count: u8,
        after: u32,
    },
    /// Closes the upvalues that stand in `a` or above.
    Close {
        a: Reg,
    },
    Closure {
        a: Reg,
        index: u32,
    },
    /// Copies `count` less one of the arguments beyond the named ones, 0 for all.
    Varargs {
        a: Reg,
        count: u8,
    },
}

/// Operators on numbers that are not instructions of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,
}

impl Arithmetic {
    /// The operation on two numbers.
    #[inline]
    pub fn apply(self, x: f64, y: f64) -> f64 {
        match self {
            Arithmetic::Add => x + y,
            Arithmetic::Subtract => x - y,
            Arithmetic::Multiply => x * y,
            Arithmetic::Divide => x / y,
            Arithmetic::Modulo => x - floor(x / y) * y,
            Arithmetic::Power => x.powf(y),
        }
    }
}

/// A constant in a function's code.
#[derive(Clone, Debug, PartialEq)]
pub enum Constant {
    Nil,
    Bool(bool),
    Number(f64),
    Str(Arc<[u8]>),
}

/// Where a closure takes an upvalue from when it is made.
#[derive(Clone, Debug)]
pub struct UpvalueSource {
    /// Whether it is a register of the function around it, or else one of that function's upvalues.
    pub from_register: bool,
    pub index: u8,
}

/// A compiled function. It refers to no heap, so threads share it.
#[derive(Debug)]
pub struct Prototype {
    /// The chunk's name as error texts show it.
    pub chunk: Arc<[u8]>,
    /// The chunk's name as it was given.
    pub source: Arc<[u8]>,
    /// The number of the function in its syntax tree.
    pub number: u32,
    pub code: Vec<Op>,
    pub lines: Vec<u32>,
    pub constants: Vec<Constant>,
    pub functions: Vec<Arc<Prototype>>,
    pub names: OperandNames,
    pub upvalues: Vec<UpvalueSource>,
    pub parameters: u8,
    pub has_varargs: bool,
    /// Whether the arguments beyond the named ones also come as the table `arg`, as they did in Lua 5.0.
    pub needs_arg: bool,
    pub registers: u8,
}

impl Prototype {
    /// The line of an instruction.
    pub fn line_at(&self, at: usize) -> u32 {
        self.lines.get(at).copied().unwrap_or_default()
    }

    /// About how many bytes this takes, with all functions within.
    pub fn bytes(&self) -> usize {
        let own = self.code.len() * (size_of::<Op>() + 4)
            + self.constants.len() * (size_of::<Constant>() + 24)
            + self.names.bytes();
        own + size_of::<Self>()
            + self.functions.iter().map(|function| function.bytes()).sum::<usize>()
    }
}
