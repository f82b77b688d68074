//! Error texts: where an error happened, and what the wrong value is called in the source.

use std::sync::Arc;

use super::super::c_string::until_zero;
use super::super::names::{NameKind, SourceName};
use super::super::op::Op;
use super::super::value::{Str, Value};
use super::{Args, Frame, Raise, Vm};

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
                text.extend_from_slice(format!("{} '", variable.word()).as_bytes());
                text.extend_from_slice(until_zero(name));
                text.extend_from_slice(format!("' (a {kind} value)").as_bytes());
            }
            None => text.extend_from_slice(format!("a {kind} value").as_bytes()),
        }
        self.raise_at(self.position(0), &text)
    }

    fn name_of_register(&self, place: usize) -> Option<SourceName<'_>> {
        let frame = self.thread.frames.last()?;
        let function = self.function_of(frame.closure?)?;
        let register = place.checked_sub(frame.base)?;
        function.prototype.names.get(self.thread.pc.checked_sub(1)?, register)
    }

    /// How the function that runs, one of ours, was called.
    fn own_name(&self) -> Option<SourceName<'_>> {
        let at = self.thread.frames.len().checked_sub(2)?;
        let caller = self.thread.frames.get(at)?;
        let function = self.function_of(caller.closure?)?;
        let pc = caller.pc.checked_sub(1)?;
        match function.prototype.code.get(pc)? {
            Op::Call { a, .. } | Op::TailCall { a, .. } | Op::ForEach { a, .. } => {
                function.prototype.names.get(pc, usize::from(*a))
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
        let (mut is_method, mut name) = (false, b"?".as_slice());
        if let Some(own) = self.own_name() {
            (is_method, name) = (own.kind == NameKind::Method, until_zero(own.name));
        }
        let mut text = Vec::new();
        if is_method {
            number = number.saturating_sub(1);
        }
        if is_method && number == 0 {
            text.extend_from_slice(b"calling '");
            text.extend_from_slice(name);
            text.extend_from_slice(format!("' on bad self ({reason})").as_bytes());
        } else {
            text.extend_from_slice(format!("bad argument #{number} to '").as_bytes());
            text.extend_from_slice(name);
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
    #[inline(always)]
    pub fn string_arg(&mut self, args: Args, at: usize) -> Result<Str, Raise> {
        let Value::Str(text) = self.arg(args, at) else { return self.converted_arg(args, at) };
        self.heap.strings.charge_bytes(self.heap.strings.bytes(text).len());
        Ok(text)
    }

    #[inline(never)]
    fn converted_arg(&mut self, args: Args, at: usize) -> Result<Str, Raise> {
        match self.arg(args, at) {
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

    #[inline]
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
    #[inline]
    pub fn int_arg_or(&mut self, args: Args, at: usize, default: i64) -> Result<i64, Raise> {
        if self.arg(args, at).is_nil() { Ok(default) } else { self.int_arg(args, at) }
    }

    /// An integer argument, with a value for where it is left out.
    pub fn integer_arg_or(&mut self, args: Args, at: usize, default: i64) -> Result<i64, Raise> {
        if self.arg(args, at).is_nil() { Ok(default) } else { self.integer_arg(args, at) }
    }

    #[inline]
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
    #[inline]
    pub fn any_arg(&mut self, args: Args, at: usize) -> Result<Value, Raise> {
        if at >= args.count {
            return Err(self.argument_error(args, at, "value expected"));
        }
        Ok(self.arg(args, at))
    }
}
