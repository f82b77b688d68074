//! The state of code generation for one function, and the scopes of its variables.

use std::sync::Arc;

use super::assembler::{Assembled, Assembler, Label};
use super::naming::{NameRecorder, Origin};
use crate::lua::number::id;
use crate::lua::op::{Op, Operand, Prototype, Reg, UpvalueSource};
use crate::lua::syntax::CompileError;
use crate::lua::syntax::tree::{Capture, Expr, Function, Name, Tree, VariableId};

pub type Generated<T = ()> = Result<T, CompileError>;

/// What all functions of a chunk share.
pub struct Chunk<'t> {
    pub tree: &'t Tree,
    /// The chunk's name as messages show it.
    pub label: Arc<[u8]>,
    /// The chunk's name as it was given.
    pub name: Arc<[u8]>,
}

pub struct Generator<'t> {
    chunk: &'t Chunk<'t>,
    pub code: Assembler,
    /// The innermost loop.
    pub current_loop: Option<Loop>,
    /// The variables in scope, by register.
    in_scope: Vec<VariableId>,
    names: NameRecorder,
    functions: Vec<Arc<Prototype>>,
}

/// What `break` needs to know of a loop.
#[derive(Clone, Copy)]
pub struct Loop {
    pub exit: Label,
    /// The first register of the variables that are declared within the loop.
    pub base: Reg,
}

/// Generates a function and all functions within it.
pub fn generate(chunk: &Chunk<'_>, function: &Function) -> Generated<Prototype> {
    let mut generator = Box::new(Generator {
        chunk,
        code: Assembler::default(),
        current_loop: None,
        in_scope: Vec::new(),
        names: NameRecorder::default(),
        functions: Vec::new(),
    });
    generator.code.line = function.line.max(1);
    generator.declare(&function.parameters)?;
    let parameters = generator.code.top;
    generator.declare(function.arg.as_slice())?;
    generator.statements(&function.body)?;
    // A return closes the captured variables itself.
    generator.code.emit_at(function.end_line, Op::Return { a: 0, count: 1 });
    generator.finish(function, parameters)
}

impl Generator<'_> {
    pub fn register_of(&self, variable: VariableId) -> Reg {
        self.chunk.tree.variables[variable].register
    }

    /// Brings variables into scope. They take the next free registers, with whatever values those hold.
    pub fn declare(&mut self, variables: &[VariableId]) -> Generated {
        for &variable in variables {
            let register = self.code.reserve(1)?;
            debug_assert_eq!(
                register,
                self.register_of(variable),
                "a temporary value was not released"
            );
            self.in_scope.push(variable);
        }
        Ok(())
    }

    /// Whether a closure captures any of the variables from register `base` on.
    pub fn has_captured_from(&self, base: Reg) -> bool {
        let variables = &self.chunk.tree.variables;
        self.in_scope.iter().skip(base.into()).any(|&variable| variables[variable].is_captured)
    }

    /// Detaches captured variables from their registers, as control is about to leave their scope.
    pub fn close_from(&mut self, base: Reg) {
        if self.has_captured_from(base) {
            self.code.emit(Op::Close { a: base });
        }
    }

    /// Ends the scope of the variables from register `base` on.
    pub fn end_scope(&mut self, base: Reg) {
        self.close_from(base);
        self.in_scope.truncate(base.into());
        self.code.top = base;
    }

    pub fn origin_of(&self, expr: &Expr) -> Option<Origin> {
        Origin::of(expr, self.chunk.tree)
    }

    pub fn origin_of_local(&self, variable: VariableId) -> Origin {
        Origin::of_name(Name::Local(variable), self.chunk.tree)
    }

    /// Records what error messages call an operand of the next instruction.
    pub fn name_operand(&mut self, operand: impl Into<Operand>, origin: Option<Origin>) {
        if let (Some(register), Some(origin)) = (operand.into().register(), origin) {
            self.names.record(self.code.position(), register, origin);
        }
    }

    pub fn closure(&mut self, function: &Function, to: Reg) -> Generated {
        let index = id(self.functions.len());
        self.functions.push(Arc::new(generate(self.chunk, function)?));
        self.code.emit_at(function.end_line, Op::Closure { a: to, index });
        Ok(())
    }

    fn finish(self: Box<Self>, function: &Function, parameters: u8) -> Generated<Prototype> {
        let Tree { symbols, variables, .. } = self.chunk.tree;
        let source_of = |capture: &Capture| UpvalueSource {
            from_register: capture.outer_index.is_none(),
            index: capture.outer_index.unwrap_or(variables[capture.variable].register),
        };
        let Assembled { code, lines, constants, registers } = self.code.finish(symbols)?;
        Ok(Prototype {
            chunk: Arc::clone(&self.chunk.label),
            source: Arc::clone(&self.chunk.name),
            number: function.number,
            code,
            lines,
            constants,
            functions: self.functions,
            names: self.names.finish(symbols),
            upvalues: function.captures.iter().map(source_of).collect(),
            parameters,
            has_varargs: function.has_varargs,
            needs_arg: !function.reads_varargs
                && function.arg.is_some_and(|arg| variables[arg].is_used),
            registers,
        })
    }
}
