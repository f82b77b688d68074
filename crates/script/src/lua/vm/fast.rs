//! The inner loop: the common cases of the instructions that neither make objects, call library functions nor fail.
//!
//! It borrows the registers and the heap once for a series of instructions. At any other case it stops before it has changed
//! anything, and the general loop in [`super::execute`] runs that instruction. Both loops count the same work.

use super::{FRAMES_MAX, Frame, NATIVE_DEPTH_MAX, Thread, Vm};
use crate::library::{NEXT, NEXT_INDEX};
use crate::lua::heap::{Arena, Closure, Heap, Strings, Variable};
use crate::lua::number::count;
use crate::lua::op::{Op, Operand, Reg};
use crate::lua::table::Table;
use crate::lua::value::{TableId, Value};

/// The work of calling a function written in Lua.
const WORK_PER_CALL: usize = 4;
/// The work of one call of an iterator.
const WORK_PER_ITERATION: i64 = 8;

/// What the running function can reach. A method that returns `None` leaves its instruction to the general loop.
struct Window<'v> {
    registers: &'v mut [Value],
    /// The registers of the callers, in which captured variables may still be.
    below: &'v [Value],
    thread: u32,
    constants: &'v [Value],
    code: &'v [Op],
    upvalues: &'v [u32],
    strings: &'v Strings,
    tables: &'v mut Arena<Table>,
    variables: &'v Arena<Variable>,
    globals: TableId,
    /// Whether the limits on depth allow one more call.
    may_call: bool,
}

impl Vm {
    /// Runs the topmost function from `pc` on, and returns the position of the first instruction that needs the general loop.
    /// After a call or a return the result is `None`, and the topmost frame above `floor` holds that position.
    #[inline(never)]
    pub(super) fn run_fast(&mut self, floor: usize, mut pc: usize) -> Option<usize> {
        let Heap { strings, tables, closures, variables, .. } = &mut self.heap;
        let (thread, mut has_switched) = (&mut self.thread, false);
        loop {
            let &Frame { closure, base, .. } = thread.frames.last()?;
            let Some(Closure::Lua { function, upvalues }) = closures.get(closure?.0) else {
                unreachable!("the closure of a running function is alive")
            };
            let (below, registers) = thread.stack.split_at_mut(base);
            let code = function.prototype.code.as_slice();
            let mut window = Window {
                registers,
                below,
                thread: thread.id,
                constants: &function.constants,
                code,
                upvalues,
                strings,
                tables,
                variables,
                globals: self.globals,
                may_call: self.depth < NATIVE_DEPTH_MAX && thread.frames.len() < FRAMES_MAX,
            };
            while let Some(next) = window.step(pc) {
                pc = next;
            }
            let switched = match code.get(pc) {
                Some(&Op::Call { a, args: args @ 1.., results }) => {
                    let call = Call { place: base + usize::from(a), args, results, next: pc + 1 };
                    thread.enter_fast(call, closures, strings)
                }
                Some(&Op::Return { a, count }) => thread.leave_fast(base + usize::from(a), count),
                _ => None,
            };
            if switched.is_none() {
                thread.frames.last_mut()?.pc = pc;
                return (!has_switched).then_some(pc);
            }
            if thread.frames.len() <= floor {
                return None;
            }
            (pc, has_switched) = (thread.frames.last()?.pc, true);
        }
    }
}

/// An [`Op::Call`] with a fixed number of arguments.
#[derive(Clone, Copy)]
struct Call {
    place: usize,
    args: u8,
    results: u8,
    /// The position at which the caller continues.
    next: usize,
}

impl Thread {
    /// Pushes the frame of a function written in Lua, if it has only named parameters and the stack has room for it.
    #[inline(always)]
    fn enter_fast(
        &mut self,
        call: Call,
        closures: &Arena<Closure>,
        strings: &Strings,
    ) -> Option<()> {
        let Call { place, args, results, next } = call;
        let &Value::Function(id) = self.stack.get(place)? else { return None };
        let Closure::Lua { function, .. } = closures.get(id.0)? else { return None };
        let (prototype, base) = (&*function.prototype, place + 1);
        let (_, registers) = self
            .stack
            .get_mut(base..base + usize::from(prototype.registers) + 1)?
            .split_last_mut()?;
        let unset = registers.get_mut(usize::from(prototype.parameters.min(args - 1))..)?;
        if prototype.has_varargs
            || self.frames.len() >= FRAMES_MAX
            || !strings.try_charge(WORK_PER_CALL)
        {
            return None;
        }
        unset.fill(Value::Nil);
        self.frames.last_mut()?.pc = next;
        let wanted = i32::from(results) - 1;
        self.frames.push(Frame { closure: Some(id), pc: 0, base, place, wanted, tails: 0 });
        Some(())
    }

    /// Pops the frame of a function that has no variables to close, if its caller wants no result or the one that it returns.
    #[inline(always)]
    fn leave_fast(&mut self, from: usize, coded_count: u8) -> Option<()> {
        let &Frame { base, place, wanted, .. } = self.frames.last()?;
        if self.open.last().is_some_and(|&(open, _)| open >= base) {
            return None;
        }
        match (coded_count, wanted) {
            (_, 0) => {}
            (2, 1) => *self.stack.get_mut(place)? = *self.stack.get(from)?,
            _ => return None,
        }
        self.frames.pop().map(drop)
    }
}

impl Window<'_> {
    /// Runs one instruction and returns the position of the next.
    #[inline(always)]
    fn step(&mut self, pc: usize) -> Option<usize> {
        let op = self.code.get(pc)?;
        let next = pc + 1;
        match *op {
            Op::Move { a, b } => self.set(a, *self.register(b)?)?,
            Op::LoadConstant { a, constant } => {
                self.set(a, *self.constants.get(constant as usize)?)?;
            }
            Op::LoadBool { a, value, skip } => {
                self.set(a, Value::Bool(value))?;
                return Some(next + usize::from(skip));
            }
            Op::GetUpvalue { a, index } => self.set(a, self.upvalue(index)?)?,
            Op::GetGlobal { a, constant } => {
                let table = self.tables.get(self.globals.0)?;
                let value = table.find(self.constants.get(constant as usize)?, self.strings);
                self.set(a, *value?)?;
            }
            Op::GetIndex { a, table, key } => {
                let &Value::Table(id) = self.register(table)? else { return None };
                let table = self.tables.get(id.0)?;
                match table.find(self.operand(key)?, self.strings) {
                    Some(&Value::Number(number)) => self.set(a, Value::Number(number))?,
                    Some(&value) => self.set(a, value)?,
                    None if table.metatable.is_none() => self.set(a, Value::Nil)?,
                    None => return None,
                }
            }
            Op::SetIndex { table, key, value } => self.set_element(table, key, value)?,
            Op::Add { a, b, c } => self.set(a, Value::Number(self.number(b)? + self.number(c)?))?,
            Op::Subtract { a, b, c } => {
                self.set(a, Value::Number(self.number(b)? - self.number(c)?))?;
            }
            Op::Arith { op, a, b, c } => {
                self.set(a, Value::Number(op.apply(self.number(b)?, self.number(c)?)))?;
            }
            Op::Not { a, b } => self.set(a, Value::Bool(!self.register(b)?.is_true()))?,
            Op::Length { a, b } => {
                let len = match *self.register(b)? {
                    Value::Table(id) => self.tables.get(id.0)?.border(self.strings),
                    Value::Str(text) => self.strings.bytes(text).len(),
                    _ => return None,
                };
                self.set(a, Value::Number(count(len)))?;
            }
            Op::Jump { to } => return self.jump(next, to),
            Op::Equal { expected, b, c } => {
                let holds = match (self.operand(b)?, self.operand(c)?) {
                    (Value::Number(x), Value::Number(y)) => x == y,
                    (Value::Table(_), Value::Table(_)) => return None,
                    (&x, &y) => self.strings.raw_equal(x, y),
                };
                return Some(self.branch(next, holds == expected));
            }
            Op::Less { expected, b, c } => {
                return Some(self.branch(next, (self.number(b)? < self.number(c)?) == expected));
            }
            Op::LessEqual { expected, b, c } => {
                return Some(self.branch(next, (self.number(b)? <= self.number(c)?) == expected));
            }
            Op::Test { a, expected } => {
                return Some(self.branch(next, self.register(a)?.is_true() == expected));
            }
            Op::ForLoop { a, to } => return self.step_for(a, next, to),
            Op::ForEach { a, results } if self.may_call => return self.iterate(a, results, next),
            _ => return None,
        }
        Some(next)
    }

    #[inline(always)]
    fn register(&self, register: Reg) -> Option<&Value> {
        self.registers.get(usize::from(register))
    }

    #[inline(always)]
    fn set(&mut self, register: Reg, value: Value) -> Option<()> {
        *self.registers.get_mut(usize::from(register))? = value;
        Some(())
    }

    #[inline(always)]
    fn operand(&self, operand: Operand) -> Option<&Value> {
        read(operand, self.registers, self.constants)
    }

    #[inline(always)]
    fn number(&self, operand: Operand) -> Option<f64> {
        if let Value::Number(number) = *self.operand(operand)? { Some(number) } else { None }
    }

    #[inline(always)]
    fn upvalue(&self, index: u8) -> Option<Value> {
        match *self.variables.get(*self.upvalues.get(usize::from(index))?)? {
            Variable::Closed(value) => Some(value),
            Variable::Open { thread, place } if thread == self.thread => {
                self.below.get(place as usize).copied()
            }
            Variable::Open { .. } => None,
        }
    }

    /// The position after a jump. The general loop takes a backward jump that exhausts the meter, because it can ask the host.
    #[inline(always)]
    fn jump(&self, next: usize, to: u32) -> Option<usize> {
        let to = to as usize;
        (to >= next || self.strings.try_charge(next - to)).then_some(to)
    }

    /// The position after a test. The instruction that the test guards is mostly a jump, which is taken here to save a dispatch.
    #[inline(always)]
    fn branch(&self, next: usize, runs_next: bool) -> usize {
        if !runs_next {
            return next + 1;
        }
        match self.code.get(next) {
            Some(&Op::Jump { to }) => self.jump(next + 1, to).unwrap_or(next),
            _ => next,
        }
    }

    /// Assigns to a field or an array element of a plain table that need not grow for it.
    #[inline(always)]
    fn set_element(&mut self, table: Reg, key: Operand, value: Operand) -> Option<()> {
        let &Value::Table(id) = self.register(table)? else { return None };
        let key = read(key, self.registers, self.constants)?;
        let value = read(value, self.registers, self.constants)?;
        let table = self.tables.get_mut(id.0).filter(|table| table.is_plain())?;
        let element = match *key {
            Value::Number(index) => table.element_mut(index)?,
            Value::Str(name) => return table.set_field(name, *value, self.strings).then_some(()),
            _ => return None,
        };
        // A number that was just stored as two words would stall a copy that loads both at once.
        match *value {
            Value::Number(number) => *element = Value::Number(number),
            value => *element = value,
        }
        Some(())
    }

    #[inline(always)]
    fn step_for(&mut self, state: Reg, next: usize, to: u32) -> Option<usize> {
        let state = usize::from(state);
        let [Value::Number(index), Value::Number(limit), Value::Number(step), variable] =
            self.registers.get_mut(state..state + 4)?
        else {
            return None;
        };
        let stepped = *index + *step;
        let goes_on = if *step > 0.0 { stepped <= *limit } else { *limit <= stepped };
        if !goes_on {
            return Some(next);
        }
        if !self.strings.try_charge(next.checked_sub(to as usize)?) {
            return None;
        }
        (*index, *variable) = (stepped, Value::Number(stepped));
        Some(to as usize)
    }

    /// One step of `ipairs` or `pairs`, without a call of the iterator. The last step is left to the general loop.
    #[inline(always)]
    fn iterate(&mut self, state: Reg, results: u8, next: usize) -> Option<usize> {
        let state = usize::from(state);
        let [Value::Native(iterator), Value::Table(id), control, first, second] =
            self.registers.get_mut(state..state + 5).filter(|_| results <= 2)?
        else {
            return None;
        };
        let (table, strings) = (self.tables.get(id.0)?, self.strings);
        if let (true, &mut Value::Number(index)) =
            (std::ptr::eq(*iterator, &NEXT_INDEX), &mut *control)
        {
            let key = Value::Number(index + 1.0);
            *second = *table.find(&key, strings)?;
            (*control, *first) = (key, key);
        } else if std::ptr::eq(*iterator, &NEXT) {
            let (key, value, _) =
                table.charged_entry(table.place_after(*control, strings)?, strings)?;
            (*control, *first, *second) = (key, key, value);
        } else {
            return None;
        }
        strings.charge(WORK_PER_ITERATION);
        Some(self.branch(next, true))
    }
}

/// The value of an operand among the registers and constants of a function.
#[inline(always)]
fn read<'v>(operand: Operand, registers: &'v [Value], constants: &'v [Value]) -> Option<&'v Value> {
    match operand.0.checked_sub(Operand::FIRST_CONSTANT) {
        None => registers.get(usize::from(operand.0)),
        Some(constant) => constants.get(usize::from(constant)),
    }
}
