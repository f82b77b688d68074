//! The loop over instructions. Each is one line here; what takes more is a method. The common cases run in [`super::fast`].

use std::sync::Arc;

use super::super::heap::{Closure, Function};
use super::super::number::count;
use super::super::op::{Op, Operand, Reg};
use super::super::table::Table;
use super::super::value::{ClosureId, Value};
use super::{Frame, Raise, Vm};
use crate::host::Host;

/// What an instruction means for the loop.
enum Flow {
    Next,
    /// Leave out the next instruction.
    Skip,
    /// Another function runs now.
    Switch,
}

/// The function that runs.
struct Active<'f> {
    function: &'f Function,
    closure: ClosureId,
    base: usize,
}

impl Active<'_> {
    #[inline]
    fn at(&self, reg: Reg) -> usize {
        self.base + usize::from(reg)
    }

    #[inline]
    fn constant(&self, index: u32) -> Value {
        self.function.constants.get(index as usize).copied().unwrap_or_default()
    }
}

impl Vm {
    /// Runs functions written in Lua until only `floor` frames are left.
    pub fn execute(&mut self, host: &mut dyn Host, floor: usize) -> Result<(), Raise> {
        while self.thread.frames.len() > floor {
            let Some(&Frame { closure: Some(closure), base, pc, .. }) = self.thread.frames.last()
            else {
                break;
            };
            let Some(pc) = self.run_fast(floor, pc) else { continue };
            let Some(function) = self.function_of(closure).map(Arc::clone) else { break };
            self.run(host, &Active { function: &function, closure, base }, floor, pc)?;
        }
        Ok(())
    }

    /// Runs one function until another takes over. After each instruction, the inner loop continues as far as it can.
    fn run(
        &mut self,
        host: &mut dyn Host,
        f: &Active<'_>,
        floor: usize,
        mut pc: usize,
    ) -> Result<(), Raise> {
        let code = f.function.prototype.code.as_slice();
        while let Some(&op) = code.get(pc) {
            pc += 1;
            self.thread.pc = pc;
            let flow = match op {
                Op::Move { a, b } => self.set(f, a, self.register(f.at(b))),
                Op::LoadConstant { a, constant } => self.set(f, a, f.constant(constant)),
                Op::LoadBool { a, value, skip } => self.load_bool(f.at(a), value, skip),
                Op::LoadNil { a, last } => self.load_nil(f.at(a), f.at(last)),
                Op::GetUpvalue { a, index } => self.get_upvalue(f, a, index),
                Op::SetUpvalue { a, index } => self.set_upvalue(f, a, index),
                Op::GetGlobal { a, constant } => self.get_global(host, f, a, constant)?,
                Op::SetGlobal { a, constant } => self.set_global(host, f, a, constant)?,
                Op::GetIndex { a, table, key } => self.get_index(host, f, a, table, key)?,
                Op::SetIndex { table, key, value } => self.set_index(host, f, table, key, value)?,
                Op::NewTable { a, array, hash } => self.new_table(f.at(a), array, hash)?,
                Op::Method { a, object, key } => self.load_method(host, f, a, object, key)?,
                Op::Add { .. } | Op::Subtract { .. } | Op::Arith { .. } => {
                    self.arithmetic(host, f, op)?
                }
                Op::Negate { a, b } => self.negate(host, f, a, b)?,
                Op::Not { a, b } => self.set(f, a, Value::Bool(!self.register(f.at(b)).is_true())),
                Op::Length { a, b } => self.length(host, f, a, b)?,
                Op::Concat { a, first, last } => {
                    let value = self.concat(host, f.at(first), f.at(last))?;
                    self.set(f, a, value)
                }
                Op::Jump { to } => {
                    self.jump(host, &mut pc, to as usize)?;
                    Flow::Next
                }
                Op::Equal { expected, b, c } => self.equal(host, f, expected, b, c)?,
                Op::Less { expected, b, c } => self.less(host, f, expected, b, c)?,
                Op::LessEqual { expected, b, c } => self.less_equal(host, f, expected, b, c)?,
                Op::Test { a, expected } => when(self.register(f.at(a)).is_true() == expected),
                Op::TestSet { a, b, expected } => self.test_set(f, a, b, expected),
                Op::Call { a, args, results } => {
                    self.call_register(host, f.at(a), args, i32::from(results) - 1, pc)?
                }
                Op::TailCall { a, args } => self.tail_call(host, f.at(a), args, pc)?,
                Op::Return { a, count } => self.return_from(f.at(a), count)?,
                Op::ForPrepare { a, to } => {
                    self.prepare_for(f.at(a))?;
                    pc = to as usize;
                    Flow::Next
                }
                Op::ForLoop { a, to } => {
                    if self.step_for(f.at(a)) {
                        self.jump(host, &mut pc, to as usize)?;
                    }
                    Flow::Next
                }
                Op::ForEach { a, results } => self.for_each(host, f.at(a), results)?,
                Op::SetList { a, count, after } => self.set_list(f.at(a), count, after)?,
                Op::Close { a } => self.close_variables(f.at(a)),
                Op::Closure { a, index } => self.make_closure(f, a, index)?,
                Op::Varargs { a, count } => self.varargs(f, f.at(a), count)?,
            };
            match flow {
                Flow::Next => {}
                Flow::Skip => pc += 1,
                Flow::Switch => return Ok(()),
            }
            let Some(next) = self.run_fast(floor, pc) else { return Ok(()) };
            pc = next;
        }
        self.leave(f.base, 0)
    }

    #[inline]
    fn set(&mut self, f: &Active<'_>, a: Reg, value: Value) -> Flow {
        self.set_register(f.at(a), value);
        Flow::Next
    }

    #[inline]
    fn operand(&self, f: &Active<'_>, operand: Operand) -> Value {
        match operand.0.checked_sub(Operand::FIRST_CONSTANT) {
            None => self.register(f.base + usize::from(operand.0)),
            Some(constant) => f.constant(u32::from(constant)),
        }
    }

    /// The register of an operand, for error texts.
    fn place_of(f: &Active<'_>, operand: Operand) -> Option<usize> {
        (operand.0 < Operand::FIRST_CONSTANT).then(|| f.base + usize::from(operand.0))
    }

    /// Jumps; backwards, it counts the work that is done again.
    #[inline]
    fn jump(&mut self, host: &mut dyn Host, pc: &mut usize, to: usize) -> Result<(), Raise> {
        if to < *pc {
            self.charge(host, i64::try_from(*pc - to).unwrap_or(1))?;
        }
        *pc = to;
        Ok(())
    }

    fn load_bool(&mut self, place: usize, value: bool, skip: bool) -> Flow {
        self.set_register(place, Value::Bool(value));
        if skip { Flow::Skip } else { Flow::Next }
    }

    fn load_nil(&mut self, from: usize, last: usize) -> Flow {
        if let Some(registers) = self.thread.stack.get_mut(from..=last) {
            registers.fill(Value::Nil);
        }
        Flow::Next
    }

    fn upvalue(&self, f: &Active<'_>, index: u8) -> Option<u32> {
        match self.heap.closures.get(f.closure.0) {
            Some(Closure::Lua { upvalues, .. }) => upvalues.get(usize::from(index)).copied(),
            _ => None,
        }
    }

    fn get_upvalue(&mut self, f: &Active<'_>, a: Reg, index: u8) -> Flow {
        let value = self.upvalue(f, index).map_or(Value::Nil, |variable| self.variable(variable));
        self.set(f, a, value)
    }

    fn set_upvalue(&mut self, f: &Active<'_>, a: Reg, index: u8) -> Flow {
        let value = self.register(f.at(a));
        if let Some(variable) = self.upvalue(f, index) {
            self.set_variable(variable, value);
        }
        Flow::Next
    }

    #[inline]
    fn get_global(
        &mut self,
        host: &mut dyn Host,
        f: &Active<'_>,
        a: Reg,
        constant: u32,
    ) -> Result<Flow, Raise> {
        let key = f.constant(constant);
        let mut value = self.heap.get(self.globals, key);
        if value.is_nil() {
            value = self.index(host, Value::Table(self.globals), key, None)?;
        }
        Ok(self.set(f, a, value))
    }

    fn set_global(
        &mut self,
        host: &mut dyn Host,
        f: &Active<'_>,
        a: Reg,
        constant: u32,
    ) -> Result<Flow, Raise> {
        let value = self.register(f.at(a));
        self.assign(host, Value::Table(self.globals), f.constant(constant), value, None)?;
        Ok(Flow::Next)
    }

    #[inline]
    fn get_index(
        &mut self,
        host: &mut dyn Host,
        f: &Active<'_>,
        a: Reg,
        table: Reg,
        key: Operand,
    ) -> Result<Flow, Raise> {
        let (container, key) = (self.register(f.at(table)), self.operand(f, key));
        if let Value::Table(id) = container {
            let value = self.heap.get(id, key);
            if !value.is_nil() {
                return Ok(self.set(f, a, value));
            }
        }
        let value = self.index(host, container, key, Some(f.at(table)))?;
        Ok(self.set(f, a, value))
    }

    fn set_index(
        &mut self,
        host: &mut dyn Host,
        f: &Active<'_>,
        table: Reg,
        key: Operand,
        value: Operand,
    ) -> Result<Flow, Raise> {
        let (key, value) = (self.operand(f, key), self.operand(f, value));
        match self.register(f.at(table)) {
            Value::Table(id) if self.heap.tables.get(id.0).is_some_and(Table::is_plain) => {
                self.raw_set(id, key, value)?;
            }
            container => self.assign(host, container, key, value, Some(f.at(table)))?,
        }
        Ok(Flow::Next)
    }

    fn new_table(&mut self, place: usize, array: u32, hash: u16) -> Result<Flow, Raise> {
        self.collect_if_due(self.free_place());
        let table = self.heap.table(Table::with_sizes(array as usize, usize::from(hash)))?;
        self.set_register(place, Value::Table(table));
        Ok(Flow::Next)
    }

    fn load_method(
        &mut self,
        host: &mut dyn Host,
        f: &Active<'_>,
        a: Reg,
        object: Reg,
        key: Operand,
    ) -> Result<Flow, Raise> {
        let object_value = self.register(f.at(object));
        let key = self.operand(f, key);
        let method = self.index(host, object_value, key, Some(f.at(object)))?;
        self.set_register(f.at(a) + 1, object_value);
        Ok(self.set(f, a, method))
    }

    fn arithmetic(&mut self, host: &mut dyn Host, f: &Active<'_>, op: Op) -> Result<Flow, Raise> {
        use super::super::op::Arithmetic;
        let (kind, a, b, c) = match op {
            Op::Arith { op, a, b, c } => (op, a, b, c),
            Op::Add { a, b, c } => (Arithmetic::Add, a, b, c),
            Op::Subtract { a, b, c } => (Arithmetic::Subtract, a, b, c),
            _ => return Ok(Flow::Next),
        };
        let value = match (self.operand(f, b), self.operand(f, c)) {
            (Value::Number(x), Value::Number(y)) => Value::Number(kind.apply(x, y)),
            (x, y) => {
                let places = (Self::place_of(f, b), Self::place_of(f, c));
                self.calculate(host, kind, (x, y), places)?
            }
        };
        Ok(self.set(f, a, value))
    }

    fn negate(
        &mut self,
        host: &mut dyn Host,
        f: &Active<'_>,
        a: Reg,
        b: Reg,
    ) -> Result<Flow, Raise> {
        let value = match self.register(f.at(b)) {
            Value::Number(x) => Value::Number(-x),
            other => self.negate_value(host, other, f.at(b))?,
        };
        Ok(self.set(f, a, value))
    }

    fn length(
        &mut self,
        host: &mut dyn Host,
        f: &Active<'_>,
        a: Reg,
        b: Reg,
    ) -> Result<Flow, Raise> {
        let value = self.length_of(host, self.register(f.at(b)), Some(f.at(b)))?;
        Ok(self.set(f, a, value))
    }

    #[inline]
    fn equal(
        &mut self,
        host: &mut dyn Host,
        f: &Active<'_>,
        expected: bool,
        b: Operand,
        c: Operand,
    ) -> Result<Flow, Raise> {
        let (x, y) = (self.operand(f, b), self.operand(f, c));
        Ok(when(self.are_equal(host, x, y)? == expected))
    }

    #[inline]
    fn less(
        &mut self,
        host: &mut dyn Host,
        f: &Active<'_>,
        expected: bool,
        b: Operand,
        c: Operand,
    ) -> Result<Flow, Raise> {
        let holds = match (self.operand(f, b), self.operand(f, c)) {
            (Value::Number(x), Value::Number(y)) => x < y,
            (x, y) => self.is_less(host, x, y)?,
        };
        Ok(when(holds == expected))
    }

    fn less_equal(
        &mut self,
        host: &mut dyn Host,
        f: &Active<'_>,
        expected: bool,
        b: Operand,
        c: Operand,
    ) -> Result<Flow, Raise> {
        let holds = match (self.operand(f, b), self.operand(f, c)) {
            (Value::Number(x), Value::Number(y)) => x <= y,
            (x, y) => self.is_less_or_equal(host, x, y)?,
        };
        Ok(when(holds == expected))
    }

    fn test_set(&mut self, f: &Active<'_>, a: Reg, b: Reg, expected: bool) -> Flow {
        let value = self.register(f.at(b));
        if value.is_true() != expected {
            return Flow::Skip;
        }
        self.set(f, a, value)
    }

    fn argument_count(&self, place: usize, coded: u8) -> usize {
        match usize::from(coded).checked_sub(1) {
            Some(count) => count,
            None => self.thread.top.saturating_sub(place + 1),
        }
    }

    #[inline]
    fn call_register(
        &mut self,
        host: &mut dyn Host,
        place: usize,
        args: u8,
        wanted: i32,
        pc: usize,
    ) -> Result<Flow, Raise> {
        let count = self.argument_count(place, args);
        if let Some(frame) = self.thread.frames.last_mut() {
            frame.pc = pc;
        }
        if self.begin_call(host, place, count, wanted)? {
            self.charge(host, 4)?;
            return Ok(Flow::Switch);
        }
        Ok(Flow::Next)
    }

    /// A function written in Lua takes the place of the caller; the results of others go to the `return` that follows.
    fn tail_call(
        &mut self,
        host: &mut dyn Host,
        place: usize,
        args: u8,
        pc: usize,
    ) -> Result<Flow, Raise> {
        let flow = self.call_register(host, place, args, -1, pc)?;
        if !matches!(flow, Flow::Switch) {
            return Ok(flow);
        }
        let (Some(callee), Some(caller)) = (self.thread.frames.pop(), self.thread.frames.pop())
        else {
            return Ok(flow);
        };
        self.close_from(caller.base);
        let end = callee.base
            + callee
                .closure
                .and_then(|closure| self.function_of(closure))
                .map_or(0, |function| usize::from(function.prototype.registers));
        let end = end.min(self.thread.stack.len());
        self.thread.stack.copy_within(callee.place..end, caller.place);
        self.thread.frames.push(Frame {
            base: callee.base - (callee.place - caller.place),
            place: caller.place,
            wanted: caller.wanted,
            tails: caller.tails + 1,
            ..callee
        });
        Ok(flow)
    }

    fn return_from(&mut self, from: usize, coded: u8) -> Result<Flow, Raise> {
        let count = match usize::from(coded).checked_sub(1) {
            Some(count) => count,
            None => self.thread.top.saturating_sub(from),
        };
        self.leave(from, count)?;
        Ok(Flow::Switch)
    }

    fn prepare_for(&mut self, place: usize) -> Result<(), Raise> {
        let mut numbers = [0.0; 3];
        for (at, name) in ["initial value", "limit", "step"].into_iter().enumerate() {
            let Some(number) = self.to_number(self.register(place + at)) else {
                return Err(self.runtime_error(&format!("'for' {name} must be a number")));
            };
            if let Some(slot) = numbers.get_mut(at) {
                *slot = number;
            }
        }
        let [initial, limit, step] = numbers;
        self.set_register(place, Value::Number(initial - step));
        self.set_register(place + 1, Value::Number(limit));
        self.set_register(place + 2, Value::Number(step));
        Ok(())
    }

    /// Whether the loop goes on.
    #[inline]
    fn step_for(&mut self, place: usize) -> bool {
        let (Value::Number(index), Value::Number(limit), Value::Number(step)) =
            (self.register(place), self.register(place + 1), self.register(place + 2))
        else {
            return false;
        };
        let index = index + step;
        let goes_on = if step > 0.0 { index <= limit } else { limit <= index };
        if goes_on {
            self.set_register(place, Value::Number(index));
            self.set_register(place + 3, Value::Number(index));
        }
        goes_on
    }

    fn for_each(&mut self, host: &mut dyn Host, place: usize, results: u8) -> Result<Flow, Raise> {
        let call = place + 3;
        self.ensure_stack(call + 3)?;
        self.thread.stack.copy_within(place..place + 3, call);
        self.thread.top = call + 3;
        self.call(host, call, 2, i32::from(results))?;
        let control = self.register(call);
        if control.is_nil() {
            return Ok(Flow::Skip);
        }
        self.set_register(place + 2, control);
        Ok(Flow::Next)
    }

    fn set_list(&mut self, place: usize, coded: u8, after: u32) -> Result<Flow, Raise> {
        let Value::Table(id) = self.register(place) else { return Ok(Flow::Next) };
        let elements = match usize::from(coded) {
            0 => self.thread.top.saturating_sub(place + 1),
            elements => elements,
        };
        let after = after as usize;
        self.heap.check_room(elements * size_of::<Value>())?;
        self.heap.grow_array(id, after + elements)?;
        for at in 1..=elements {
            let value = self.register(place + at);
            self.heap.put(id, Value::Number(count(after + at)), value)?;
        }
        Ok(Flow::Next)
    }

    fn close_variables(&mut self, place: usize) -> Flow {
        self.close_from(place);
        Flow::Next
    }

    fn make_closure(&mut self, f: &Active<'_>, a: Reg, index: u32) -> Result<Flow, Raise> {
        self.collect_if_due(self.free_place());
        let Some(function) = f.function.functions.get(index as usize) else {
            return Ok(Flow::Next);
        };
        let mut upvalues = Vec::with_capacity(function.prototype.upvalues.len());
        for source in &function.prototype.upvalues {
            upvalues.push(if source.from_register {
                self.capture(f.at(source.index))?
            } else {
                self.upvalue(f, source.index).unwrap_or_default()
            });
        }
        let closure = Closure::Lua { function: Arc::clone(function), upvalues: upvalues.into() };
        let closure = self.heap.closure(closure)?;
        Ok(self.set(f, a, Value::Function(closure)))
    }

    fn varargs(&mut self, f: &Active<'_>, place: usize, coded: u8) -> Result<Flow, Raise> {
        let Some(&frame) = self.thread.frames.last() else { return Ok(Flow::Next) };
        let first = frame.place + 1 + usize::from(f.function.prototype.parameters);
        let given = f.base.saturating_sub(first);
        let wanted = usize::from(coded).checked_sub(1).unwrap_or(given);
        self.ensure_stack(place + wanted + 1)?;
        self.thread.stack.copy_within(first..first + given.min(wanted), place);
        for at in given..wanted {
            self.set_register(place + at, Value::Nil);
        }
        if coded == 0 {
            self.thread.top = place + wanted;
        }
        Ok(Flow::Next)
    }
}

/// The next instruction is run if the condition is as expected.
#[inline]
fn when(as_expected: bool) -> Flow {
    if as_expected { Flow::Next } else { Flow::Skip }
}
