//! Calls and returns.

use std::sync::Arc;

use super::super::heap::{Closure, Function};
use super::super::op::Prototype;
use super::super::table::Table;
use super::super::value::{ClosureId, Native, Value};
use super::{Event, FRAMES_MAX, Frame, NATIVE_DEPTH_MAX, Raise, Vm};
use crate::host::Host;

/// The arguments of a function of ours: registers that stay as they are while it runs.
#[derive(Clone, Copy, Debug)]
pub struct Args {
    pub base: usize,
    pub count: usize,
    /// The closure, if values are bound to the function.
    pub closure: Option<ClosureId>,
}

/// What a function of ours gives back.
#[derive(Clone, Copy, Debug)]
pub enum Returned {
    Nothing,
    One(Value),
    /// All of [`Vm::out`].
    Out,
    /// The registers from there to the top.
    From(usize),
}

/// What a call needs to know of a prototype, copied so that the heap is free to change.
#[derive(Clone, Copy)]
struct FrameShape {
    parameters: u8,
    registers: u8,
    has_varargs: bool,
    needs_arg: bool,
}

impl FrameShape {
    #[inline]
    fn of(function: &Function) -> FrameShape {
        let Prototype { parameters, registers, has_varargs, needs_arg, .. } = *function.prototype;
        FrameShape { parameters, registers, has_varargs, needs_arg }
    }
}

impl Vm {
    /// Calls what stands at `place` with the `count` registers after it. A function written in Lua gets a frame and is run by the
    /// caller: then this gives `true`.
    #[inline(always)]
    pub fn begin_call(
        &mut self,
        host: &mut dyn Host,
        place: usize,
        mut count: usize,
        wanted: i32,
    ) -> Result<bool, Raise> {
        // A `__call` that is itself called by its `__call`, and so on, ends here.
        for _ in 0..NATIVE_DEPTH_MAX {
            match self.register(place) {
                Value::Native(native) => {
                    self.run_native(host, native, None, place, count, wanted)?;
                    return Ok(false);
                }
                Value::Function(id) => match self.heap.closures.get(id.0) {
                    Some(Closure::Lua { function, .. }) => {
                        self.enter(id, FrameShape::of(function), place, count, wanted)?;
                        return Ok(true);
                    }
                    Some(&Closure::Native { native, .. }) => {
                        self.run_native(host, native, Some(id), place, count, wanted)?;
                        return Ok(false);
                    }
                    Some(Closure::Free) | None => return Ok(false),
                },
                callee => {
                    let handler = self.metamethod(callee, Event::Call);
                    if !matches!(handler, Value::Function(_) | Value::Native(_)) {
                        return Err(self.type_error(callee, Some(place), "call"));
                    }
                    self.ensure_stack(place + count + 2)?;
                    self.thread.stack.copy_within(place..=place + count, place + 1);
                    self.set_register(place, handler);
                    count += 1;
                }
            }
        }
        Err(self.runtime_error("C stack overflow"))
    }

    /// Makes the frame of a function written in Lua.
    #[inline(always)]
    fn enter(
        &mut self,
        closure: ClosureId,
        shape: FrameShape,
        place: usize,
        count: usize,
        wanted: i32,
    ) -> Result<(), Raise> {
        if self.thread.frames.len() >= FRAMES_MAX {
            return Err(self.runtime_error("stack overflow"));
        }
        let (parameters, registers) = (usize::from(shape.parameters), usize::from(shape.registers));
        let first = place + 1;
        let mut base = first;
        if shape.has_varargs {
            // The named arguments are copied behind the others.
            base = first + count.max(parameters);
            self.ensure_stack(base + registers + 1)?;
            for at in count..parameters {
                self.set_register(first + at, Value::Nil);
            }
            self.thread.stack.copy_within(first..first + parameters, base);
            self.clear(base + parameters, base + registers);
            if shape.needs_arg {
                self.pass_arg_table(first + parameters..first + count, base + parameters)?;
            }
        } else {
            self.ensure_stack(base + registers + 1)?;
            self.clear(base + count.min(parameters), base + registers);
        }
        let frame = Frame { closure: Some(closure), pc: 0, base, place, wanted, tails: 0 };
        self.thread.frames.push(frame);
        Ok(())
    }

    #[inline]
    fn clear(&mut self, from: usize, to: usize) {
        if let Some(registers) = self.thread.stack.get_mut(from..to) {
            registers.fill(Value::Nil);
        }
    }

    /// The arguments beyond the named ones as a table, as Lua 5.0 passed them.
    fn pass_arg_table(&mut self, extra: std::ops::Range<usize>, to: usize) -> Result<(), Raise> {
        let table = self.heap.table(Table::with_sizes(extra.len(), 1))?;
        self.set_register(to, Value::Table(table));
        let count = super::super::number::count(extra.len());
        for (at, place) in extra.enumerate() {
            let value = self.register(place);
            self.heap.put(table, Value::Number(super::super::number::count(at + 1)), value)?;
        }
        let name = self.heap.string(b"n")?;
        self.heap.put(table, name, Value::Number(count))
    }

    fn run_native(
        &mut self,
        host: &mut dyn Host,
        native: &'static Native,
        closure: Option<ClosureId>,
        place: usize,
        count: usize,
        wanted: i32,
    ) -> Result<(), Raise> {
        self.charge(host, 4)?;
        if self.thread.frames.len() >= FRAMES_MAX {
            return Err(self.runtime_error("stack overflow"));
        }
        let base = place + 1;
        self.collect_if_due(base + count);
        self.thread.frames.push(Frame { closure: None, pc: 0, base, place, wanted, tails: 0 });
        self.thread.top = base + count;
        let returned = match (native.run)(self, host, Args { base, count, closure }) {
            Ok(returned) => returned,
            Err(raise) => {
                // What it had ready to give is nobody's now; only a coroutine hands it over.
                if !matches!(raise, Raise::Yield) {
                    self.out.clear();
                }
                return Err(raise);
            }
        };
        self.thread.frames.pop();
        match (returned, wanted) {
            (Returned::One(value), 1) => self.set_register(place, value),
            (Returned::One(_) | Returned::Nothing, 0) => {}
            _ => return self.deliver(returned, place, wanted),
        }
        Ok(())
    }

    /// Puts the results of a function of ours where its caller wants them.
    pub fn deliver(&mut self, returned: Returned, place: usize, wanted: i32) -> Result<(), Raise> {
        let given = match returned {
            Returned::Nothing => 0,
            Returned::One(value) => {
                self.ensure_stack(place + 1)?;
                self.set_register(place, value);
                1
            }
            Returned::Out => {
                let out = std::mem::take(&mut self.out);
                self.ensure_stack(place + out.len())?;
                if let Some(to) = self.thread.stack.get_mut(place..place + out.len()) {
                    to.copy_from_slice(&out);
                }
                let given = out.len();
                self.out = out;
                self.out.clear();
                given
            }
            Returned::From(from) => {
                let top = self.thread.top;
                self.thread.stack.copy_within(from..top.max(from), place);
                top.saturating_sub(from)
            }
        };
        self.settle(place, given, wanted)
    }

    /// Makes the `given` results at `place` as many as are wanted.
    #[inline(always)]
    fn settle(&mut self, place: usize, given: usize, wanted: i32) -> Result<(), Raise> {
        match usize::try_from(wanted) {
            Ok(wanted) if wanted > given => {
                self.ensure_stack(place + wanted)?;
                self.clear(place + given, place + wanted);
            }
            Ok(_) => {}
            Err(_) => self.thread.top = place + given,
        }
        Ok(())
    }

    /// Ends the running function written in Lua with the `count` registers from `from` on.
    #[inline(always)]
    pub fn leave(&mut self, from: usize, count: usize) -> Result<(), Raise> {
        let Some(frame) = self.thread.frames.pop() else { return Ok(()) };
        if self.thread.open.last().is_some_and(|&(open, _)| open >= frame.base) {
            self.close_from(frame.base);
        }
        if count == 1 {
            let value = self.register(from);
            self.set_register(frame.place, value);
        } else {
            self.thread.stack.copy_within(from..from + count, frame.place);
        }
        self.settle(frame.place, count, frame.wanted)
    }

    /// Calls from a function of ours: what stands at `place`, with the `count` registers after it. Its results are there when this is
    /// done, up to the top if all are wanted.
    pub fn call(
        &mut self,
        host: &mut dyn Host,
        place: usize,
        count: usize,
        wanted: i32,
    ) -> Result<(), Raise> {
        if self.depth >= NATIVE_DEPTH_MAX {
            return Err(self.runtime_error("C stack overflow"));
        }
        self.charge(host, 4)?;
        // What runs now goes on at its own place, whatever the callee does.
        let (pc, top) = (self.thread.pc, self.thread.top);
        if let Some(frame) = self.thread.frames.last_mut() {
            frame.pc = pc;
        }
        self.depth += 1;
        let floor = self.thread.frames.len();
        if self.begin_call(host, place, count, wanted)? {
            self.execute(host, floor)?;
        }
        self.depth -= 1;
        self.thread.pc = pc;
        if wanted >= 0 {
            self.thread.top = top;
        }
        Ok(())
    }

    /// Calls a function with some values and gives its first result.
    pub fn call_value(
        &mut self,
        host: &mut dyn Host,
        function: Value,
        arguments: &[Value],
    ) -> Result<Value, Raise> {
        let place = self.free_place();
        self.ensure_stack(place + arguments.len() + 2)?;
        self.set_register(place, function);
        for (at, &argument) in arguments.iter().enumerate() {
            self.set_register(place + 1 + at, argument);
        }
        self.call(host, place, arguments.len(), 1)?;
        Ok(self.register(place))
    }

    /// The first register that neither the running function nor its arguments use.
    pub fn free_place(&self) -> usize {
        let Some(frame) = self.thread.frames.last() else { return self.thread.top };
        match frame.closure.and_then(|closure| self.function_of(closure)) {
            Some(function) => {
                let end = frame.base + usize::from(function.prototype.registers);
                end.max(self.thread.top)
            }
            None => self.thread.top,
        }
    }

    pub fn function_of(&self, closure: ClosureId) -> Option<&Arc<Function>> {
        match self.heap.closures.get(closure.0) {
            Some(Closure::Lua { function, .. }) => Some(function),
            _ => None,
        }
    }

    /// Calls as [`Vm::call`] does, and catches errors: then the frames are those from before, and the error's value comes back.
    pub fn protected_call(
        &mut self,
        host: &mut dyn Host,
        place: usize,
        count: usize,
        handler: Option<Value>,
    ) -> Result<Result<(), Value>, Raise> {
        let (frames, depth, pc) = (self.thread.frames.len(), self.depth, self.thread.pc);
        let raised = match self.call(host, place, count, -1) {
            Ok(()) => return Ok(Ok(())),
            Err(Raise::Error(value)) => value,
            Err(other) => return Err(other),
        };
        let value = match handler {
            Some(handler) => match self.handle(host, handler, raised) {
                Ok(value) => value,
                Err(Raise::Error(_)) => self.heap.string(b"error in error handling")?,
                Err(other) => return Err(other),
            },
            None => raised,
        };
        self.thread.frames.truncate(frames);
        self.depth = depth;
        self.thread.pc = pc;
        self.close_from(place);
        Ok(Err(value))
    }

    /// Runs an error handler above the frames that the error left.
    fn handle(
        &mut self,
        host: &mut dyn Host,
        handler: Value,
        raised: Value,
    ) -> Result<Value, Raise> {
        let depth = self.depth;
        // Room for a handler, however deep the error was.
        self.depth = depth.saturating_sub(8);
        let frames = self.thread.frames.len();
        if frames >= FRAMES_MAX {
            self.thread.frames.truncate(frames - 8);
        }
        self.call_value(host, handler, &[raised])
    }
}
