//! The names that error messages give to operands, as in "attempt to index local 'x'". The code generator records them in a table
//! beside the instructions, and the interpreter reads that table only after an instruction has failed.

use std::sync::Arc;

/// How the source refers to a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameKind {
    Local,
    Upvalue,
    Global,
    Field,
    Method,
}

impl NameKind {
    /// The word for this kind in error messages.
    pub fn word(self) -> &'static str {
        match self {
            NameKind::Local => "local",
            NameKind::Upvalue => "upvalue",
            NameKind::Global => "global",
            NameKind::Field => "field",
            NameKind::Method => "method",
        }
    }
}

/// The name of a value in the source.
#[derive(Clone, Copy, Debug)]
pub struct SourceName<'p> {
    pub kind: NameKind,
    pub name: &'p [u8],
}

/// The name of one operand of one instruction.
#[derive(Clone, Copy, Debug)]
pub struct NamedOperand {
    pub instruction: u32,
    pub register: u8,
    pub kind: NameKind,
    /// The position of the name among the strings of the table.
    pub string: u32,
}

/// The named operands of one function.
#[derive(Debug)]
pub struct OperandNames {
    /// Sorted by instruction.
    operands: Box<[NamedOperand]>,
    strings: Box<[Arc<[u8]>]>,
}

impl OperandNames {
    pub fn new(operands: Box<[NamedOperand]>, strings: Box<[Arc<[u8]>]>) -> Self {
        debug_assert!(operands.is_sorted_by_key(|operand| operand.instruction));
        OperandNames { operands, strings }
    }

    /// The name of the value that an instruction reads from a register, if the value has one.
    pub fn get(&self, instruction: usize, register: usize) -> Option<SourceName<'_>> {
        let first = self.operands.partition_point(|at| (at.instruction as usize) < instruction);
        let operand = (self.operands.iter().skip(first))
            .take_while(|operand| operand.instruction as usize == instruction)
            .find(|operand| usize::from(operand.register) == register)?;
        Some(SourceName { kind: operand.kind, name: self.strings.get(operand.string as usize)? })
    }

    /// The size of the table. The bytes of the strings are shared with the rest of the chunk.
    pub fn bytes(&self) -> usize {
        size_of_val(&*self.operands) + size_of_val(&*self.strings)
    }
}
