//! Error texts: where an error happened, and what the wrong value is called in the source.

use std::sync::Arc;

use super::super::heap::Function;
use super::super::op::{Constant, Op, Operand, Prototype};
use super::super::value::{Str, Value};
use super::{Args, Frame, Raise, Vm};

/// How a value is called in the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceName {
    /// `local`, `global`, `field`, `upvalue` or `method`.
    pub kind: &'static str,
    pub name: Vec<u8>,
}

/// A place in a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    pub chunk: Vec<u8>,
    /// The chunk's name as it was given.
    pub source: Arc<[u8]>,
    pub line: u32,
}

impl Position {
    /// The beginning of an error text.
    pub fn prefix(&self) -> Vec<u8> {
        let mut text = self.chunk.clone();
        text.extend_from_slice(format!(":{}: ", self.line).as_bytes());
        text
    }
}

impl Vm {
    /// An error of the interpreter, at the line that runs if that is in Lua.
    #[cold]
    pub fn runtime_error(&mut self, message: &str) -> Raise {
        self.raise_at(self.position(0), message.as_bytes())
    }

    /// An error of a function of ours, at the line that called it.
    #[cold]
    pub fn error(&mut self, message: &str) -> Raise {
        self.raise_at(self.position(1), message.as_bytes())
    }

    /// An error without a place.
    #[cold]
    pub fn plain_error(&mut self, message: &str) -> Raise {
        self.raise_at(None, message.as_bytes())
    }

    fn raise_at(&mut self, position: Option<Position>, message: &[u8]) -> Raise {
        let mut text = position.map(|position| position.prefix()).unwrap_or_default();
        text.extend_from_slice(message);
        self.heap.string(&text).map_or_else(|raise| raise, Raise::Error)
    }

    /// The place where the function of that level is: 0 is the one that runs, 1 its caller. `None` for functions of ours.
    pub fn position(&self, level: usize) -> Option<Position> {
        let (at, frame) = self.frame_at(level)?;
        let function = self.function_of(frame.closure?)?;
        let line = function.prototype.line_at(self.pc_of(at).saturating_sub(1));
        let prototype = &function.prototype;
        Some(Position {
            chunk: prototype.chunk.to_vec(),
            source: Arc::clone(&prototype.source),
            line,
        })
    }

    /// Whether there is a function at that level that is one of ours.
    pub fn is_native_at(&self, level: usize) -> bool {
        self.frame_at(level).is_some_and(|(_, frame)| frame.closure.is_none())
    }

    /// The frame of that level. Functions that were left by a call in tail position count, but have no frame.
    fn frame_at(&self, mut level: usize) -> Option<(usize, &Frame)> {
        for (at, frame) in self.thread.frames.iter().enumerate().rev() {
            if level == 0 {
                return Some((at, frame));
            }
            level = level.checked_sub(1 + frame.tails)?;
        }
        None
    }

    /// The instruction after the one that a frame is at.
    fn pc_of(&self, at: usize) -> usize {
        if at + 1 == self.thread.frames.len() {
            self.thread.pc
        } else {
            self.thread.frames.get(at).map_or(0, |frame| frame.pc)
        }
    }

    /// An operator cannot do with a value of this type. `place` is its register, if it is in one.
    #[cold]
    pub fn type_error(&mut self, value: Value, place: Option<usize>, action: &str) -> Raise {
        let name = place.and_then(|place| self.name_of_register(place));
        let kind = value.type_name();
        let mut text = format!("attempt to {action} ").into_bytes();
        match name {
            Some(SourceName { kind: variable, name }) => {
                text.extend_from_slice(format!("{variable} '").as_bytes());
                text.extend_from_slice(&name);
                text.extend_from_slice(format!("' (a {kind} value)").as_bytes());
            }
            None => text.extend_from_slice(format!("a {kind} value").as_bytes()),
        }
        self.raise_at(self.position(0), &text)
    }

    fn name_of_register(&self, place: usize) -> Option<SourceName> {
        let frame = self.thread.frames.last()?;
        let function = self.function_of(frame.closure?)?;
        let register = place.checked_sub(frame.base)?;
        self.name_in(function, self.thread.pc.checked_sub(1)?, register)
    }

    /// How the function that runs, one of ours, was called.
    pub fn own_name(&self) -> Option<SourceName> {
        let at = self.thread.frames.len().checked_sub(2)?;
        let caller = self.thread.frames.get(at)?;
        let function = self.function_of(caller.closure?)?;
        let pc = caller.pc.checked_sub(1)?;
        match function.prototype.code.get(pc)? {
            Op::Call { a, .. } | Op::TailCall { a, .. } | Op::ForEach { a, .. } => {
                self.name_in(function, pc, usize::from(*a))
            }
            _ => None,
        }
    }

    /// What the source calls the value of a register at an instruction.
    fn name_in(&self, function: &Function, pc: usize, register: usize) -> Option<SourceName> {
        let prototype = &function.prototype;
        // The way to the instruction is walked: who catches errors in a loop pays for it.
        self.heap.strings.charge(i64::try_from(pc / 4).unwrap_or(i64::MAX));
        if let Some(name) = local_name(prototype, pc, register) {
            return Some(SourceName { kind: "local", name });
        }
        let constant = |place: u32| match prototype.constants.get(place as usize) {
            Some(Constant::Str(text)) => text.to_vec(),
            _ => b"?".to_vec(),
        };
        let key = |operand: Operand| match operand.0.checked_sub(Operand::FIRST_CONSTANT) {
            Some(place) => constant(u32::from(place)),
            None => b"?".to_vec(),
        };
        match *prototype.code.get(last_writer(prototype, pc, register)?)? {
            Op::GetGlobal { constant: place, .. } => {
                Some(SourceName { kind: "global", name: constant(place) })
            }
            Op::Move { a, b } if b < a => self.name_in(function, pc, usize::from(b)),
            Op::GetIndex { key: operand, .. } => {
                Some(SourceName { kind: "field", name: key(operand) })
            }
            Op::GetUpvalue { index, .. } => {
                let name = prototype.upvalues.get(usize::from(index))?.name.to_vec();
                Some(SourceName { kind: "upvalue", name })
            }
            Op::Method { key: operand, .. } => {
                Some(SourceName { kind: "method", name: key(operand) })
            }
            _ => None,
        }
    }

    // ---- Arguments of functions of ours ----

    /// An argument is wrong: `bad argument #1 to 'rep' (...)`.
    #[cold]
    pub fn argument_error(&mut self, _: Args, at: usize, reason: &str) -> Raise {
        self.numbered_argument_error(at + 1, reason)
    }

    /// The same for an argument counted from 1.
    #[cold]
    pub fn numbered_argument_error(&mut self, mut number: usize, reason: &str) -> Raise {
        let (mut is_method, mut name) = (false, b"?".to_vec());
        if let Some(own) = self.own_name() {
            (is_method, name) = (own.kind == "method", own.name);
        }
        let mut text = Vec::new();
        if is_method {
            number = number.saturating_sub(1);
        }
        if is_method && number == 0 {
            text.extend_from_slice(b"calling '");
            text.extend_from_slice(&name);
            text.extend_from_slice(format!("' on bad self ({reason})").as_bytes());
        } else {
            text.extend_from_slice(format!("bad argument #{number} to '").as_bytes());
            text.extend_from_slice(&name);
            text.extend_from_slice(format!("' ({reason})").as_bytes());
        }
        self.raise_at(self.position(1), &text)
    }

    #[cold]
    pub fn argument_type_error(&mut self, args: Args, at: usize, expected: &str) -> Raise {
        let found = if at < args.count { self.arg(args, at).type_name() } else { "no value" };
        self.argument_error(args, at, &format!("{expected} expected, got {found}"))
    }

    /// An argument, or nil if there are not so many.
    #[inline]
    pub fn arg(&self, args: Args, at: usize) -> Value {
        if at < args.count { self.register(args.base + at) } else { Value::Nil }
    }

    /// A string argument; a number becomes one, also in its register. Its length counts as work, since the caller may read all of it.
    pub fn string_arg(&mut self, args: Args, at: usize) -> Result<Str, Raise> {
        match self.arg(args, at) {
            Value::Str(text) => {
                self.heap.strings.charge_bytes(self.heap.strings.bytes(text).len());
                Ok(text)
            }
            Value::Number(number) => {
                let mut text = Vec::new();
                super::super::number::write(&mut text, number);
                let value = self.heap.string(&text)?;
                self.set_register(args.base + at, value);
                match value {
                    Value::Str(text) => Ok(text),
                    _ => Err(self.argument_type_error(args, at, "string")),
                }
            }
            _ => Err(self.argument_type_error(args, at, "string")),
        }
    }

    pub fn number_arg(&mut self, args: Args, at: usize) -> Result<f64, Raise> {
        match self.to_number(self.arg(args, at)) {
            Some(number) => Ok(number),
            None => Err(self.argument_type_error(args, at, "number")),
        }
    }

    /// An integer argument, cut as C does.
    pub fn integer_arg(&mut self, args: Args, at: usize) -> Result<i64, Raise> {
        self.number_arg(args, at).map(super::super::number::to_i64)
    }

    /// An integer argument as C's `int`: of larger ones the low 32 bits.
    pub fn int_arg(&mut self, args: Args, at: usize) -> Result<i64, Raise> {
        self.number_arg(args, at).map(|number| i64::from(super::super::number::to_i32(number)))
    }

    /// The same, with a value for where it is left out.
    pub fn int_arg_or(&mut self, args: Args, at: usize, default: i64) -> Result<i64, Raise> {
        if self.arg(args, at).is_nil() { Ok(default) } else { self.int_arg(args, at) }
    }

    /// An integer argument, with a value for where it is left out.
    pub fn integer_arg_or(&mut self, args: Args, at: usize, default: i64) -> Result<i64, Raise> {
        if self.arg(args, at).is_nil() { Ok(default) } else { self.integer_arg(args, at) }
    }

    pub fn table_arg(
        &mut self,
        args: Args,
        at: usize,
    ) -> Result<super::super::value::TableId, Raise> {
        match self.arg(args, at) {
            Value::Table(id) => Ok(id),
            _ => Err(self.argument_type_error(args, at, "table")),
        }
    }

    /// Any value, which must be there.
    pub fn any_arg(&mut self, args: Args, at: usize) -> Result<Value, Raise> {
        if at >= args.count {
            return Err(self.argument_error(args, at, "value expected"));
        }
        Ok(self.arg(args, at))
    }
}

fn local_name(prototype: &Prototype, pc: usize, register: usize) -> Option<Vec<u8>> {
    let is_live = |from: u32, to: u32| from as usize <= pc && pc < to as usize;
    let mut live = prototype.locals.iter().filter(|local| is_live(local.from, local.to));
    live.nth(register).map(|local| local.name.to_vec())
}

/// The last instruction before `end` that wrote a register, along the way that leads there.
fn last_writer(prototype: &Prototype, end: usize, register: usize) -> Option<usize> {
    let mut last = None;
    let mut pc = 0;
    while pc < end {
        let op = prototype.code.get(pc)?;
        if writes(op, register) {
            last = Some(pc);
        }
        pc += 1;
        if let Op::Jump { to } | Op::ForLoop { to, .. } | Op::ForPrepare { to, .. } = op {
            let to = *to as usize;
            if to > pc && to <= end {
                pc = to;
            }
        }
    }
    last
}

fn writes(op: &Op, register: usize) -> bool {
    let is = |a: u8| usize::from(a) == register;
    match *op {
        Op::Move { a, .. }
        | Op::LoadConstant { a, .. }
        | Op::LoadBool { a, .. }
        | Op::GetUpvalue { a, .. }
        | Op::GetGlobal { a, .. }
        | Op::GetIndex { a, .. }
        | Op::NewTable { a, .. }
        | Op::Arith { a, .. }
        | Op::Add { a, .. }
        | Op::Subtract { a, .. }
        | Op::Negate { a, .. }
        | Op::Not { a, .. }
        | Op::Length { a, .. }
        | Op::Concat { a, .. }
        | Op::Test { a, .. }
        | Op::TestSet { a, .. }
        | Op::ForPrepare { a, .. }
        | Op::ForLoop { a, .. }
        | Op::Closure { a, .. }
        | Op::Varargs { a, .. } => is(a),
        Op::LoadNil { a, last } => (usize::from(a)..=usize::from(last)).contains(&register),
        Op::Method { a, .. } => is(a) || usize::from(a) + 1 == register,
        Op::Call { a, .. } | Op::TailCall { a, .. } => register >= usize::from(a),
        Op::ForEach { a, .. } => register >= usize::from(a) + 2,
        Op::SetUpvalue { .. }
        | Op::SetGlobal { .. }
        | Op::SetIndex { .. }
        | Op::Jump { .. }
        | Op::Equal { .. }
        | Op::Less { .. }
        | Op::LessEqual { .. }
        | Op::Return { .. }
        | Op::SetList { .. }
        | Op::Close { .. } => false,
    }
}
