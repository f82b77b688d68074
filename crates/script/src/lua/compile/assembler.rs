//! Collects the instructions, constants and temporary registers of one function. It knows no syntax.

use std::collections::HashMap;

use crate::lua::number::id;
use crate::lua::op::{Constant, Op, Reg};
use crate::lua::syntax::CompileError;
use crate::lua::syntax::tree::{Symbol, Symbols};

/// The most registers of one function.
const REGISTERS_MAX: u8 = 249;

/// A target of jumps. Until [`Assembler::finish`], jump instructions hold the number of a label and not a position.
#[derive(Clone, Copy, Debug)]
pub struct Label(pub u32);

/// A value that is known at compile time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Literal {
    Nil,
    Bool(bool),
    /// The bits of a number.
    Number(u64),
    Str(Symbol),
}

#[derive(Default)]
pub struct Assembler {
    code: Vec<Op>,
    lines: Vec<u32>,
    /// The position of each label.
    labels: Vec<Option<u32>>,
    constants: Vec<Literal>,
    constant_numbers: HashMap<Literal, u32>,
    /// The line of the instructions that are emitted next.
    pub line: u32,
    /// The first free register. Registers are used as a stack: variables at the bottom, temporary values above them.
    pub top: Reg,
    registers: u8,
}

/// The finished parts of a function.
pub struct Assembled {
    pub code: Vec<Op>,
    pub lines: Vec<u32>,
    pub constants: Vec<Constant>,
    pub registers: u8,
}

impl Assembler {
    pub fn emit(&mut self, op: Op) {
        self.code.push(op);
        self.lines.push(self.line);
    }

    pub fn emit_at(&mut self, line: u32, op: Op) {
        self.line = line;
        self.emit(op);
    }

    /// Copies a register, unless the value is in place already.
    pub fn copy(&mut self, to: Reg, from: Reg) {
        if to != from {
            self.emit(Op::Move { a: to, b: from });
        }
    }

    /// The position of the next instruction.
    pub fn position(&self) -> u32 {
        id(self.code.len())
    }

    pub fn label(&mut self) -> Label {
        self.labels.push(None);
        Label(id(self.labels.len() - 1))
    }

    /// Puts a label before the next instruction.
    pub fn place(&mut self, label: Label) {
        let position = self.position();
        if let Some(place) = self.labels.get_mut(label.0 as usize) {
            *place = Some(position);
        }
    }

    /// A new label before the next instruction.
    pub fn label_here(&mut self) -> Label {
        let label = self.label();
        self.place(label);
        label
    }

    pub fn jump(&mut self, label: Label) {
        self.emit(Op::Jump { to: label.0 });
    }

    /// Takes `count` registers from the top and returns the first.
    pub fn reserve(&mut self, count: usize) -> Result<Reg, CompileError> {
        let first = self.top;
        let top = u8::try_from(count).ok().and_then(|count| first.checked_add(count));
        self.top = top.filter(|&top| top <= REGISTERS_MAX).ok_or_else(|| {
            CompileError::invalid(self.line, "function or expression too complex")
        })?;
        self.registers = self.registers.max(self.top);
        Ok(first)
    }

    /// The number of a constant. As in Redis, `0` and `-0` are one constant, which has the sign of the first that a function uses.
    pub fn constant(&mut self, literal: Literal) -> u32 {
        let is_negative_zero = literal == Literal::Number((-0.0_f64).to_bits());
        let key = if is_negative_zero { Literal::Number(0) } else { literal };
        *self.constant_numbers.entry(key).or_insert_with(|| {
            self.constants.push(literal);
            id(self.constants.len() - 1)
        })
    }

    pub fn finish(mut self, symbols: &Symbols) -> Result<Assembled, CompileError> {
        for op in &mut self.code {
            if let Op::Jump { to } | Op::ForPrepare { to, .. } | Op::ForLoop { to, .. } = op {
                let position = self.labels.get(*to as usize).copied().flatten();
                *to = position
                    .ok_or_else(|| CompileError::invalid(self.line, "jump without a target"))?;
            }
        }
        shorten_jumps(&mut self.code);
        self.code.shrink_to_fit();
        self.lines.shrink_to_fit();
        let constants = self.constants.iter().map(|literal| match *literal {
            Literal::Nil => Constant::Nil,
            Literal::Bool(value) => Constant::Bool(value),
            Literal::Number(bits) => Constant::Number(f64::from_bits(bits)),
            Literal::Str(symbol) => Constant::Str(symbols[symbol].clone()),
        });
        let Assembler { code, lines, registers, .. } = self;
        Ok(Assembled { code, lines, constants: constants.collect(), registers })
    }
}

/// Lets a forward jump to another jump go straight to the final target. One pass from the end resolves whole series of jumps.
fn shorten_jumps(code: &mut [Op]) {
    for at in (0..code.len()).rev() {
        if let Some(&Op::Jump { to }) = code.get(at)
            && to as usize > at
            && let Some(&onward @ Op::Jump { .. }) = code.get(to as usize)
            && let Some(jump) = code.get_mut(at)
        {
            *jump = onward;
        }
    }
}
