//! What operators do beyond plain numbers: conversions, metamethods, comparisons, joining.

use std::cmp::Ordering;

use super::super::heap::Heap;
use super::super::number;
use super::super::op::Arithmetic;
use super::super::table::BadKey;
use super::super::value::{Str, TableId, Value};
use super::{Raise, Vm};
use crate::host::Host;

/// Tables that stand in for each other by `__index` or `__newindex`.
const STAND_INS_MAX: usize = 100;

/// What a metamethod is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Index,
    NewIndex,
    Call,
    Equal,
    Less,
    LessEqual,
    Concat,
    Length,
    Negate,
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,
    ToString,
    Metatable,
}

const EVENT_NAMES: [&str; 17] = [
    "__index",
    "__newindex",
    "__call",
    "__eq",
    "__lt",
    "__le",
    "__concat",
    "__len",
    "__unm",
    "__add",
    "__sub",
    "__mul",
    "__div",
    "__mod",
    "__pow",
    "__tostring",
    "__metatable",
];

/// The names of all events as strings of the heap.
#[derive(Debug)]
pub struct Events([Value; 17]);

impl Events {
    pub fn new(heap: &mut Heap) -> Events {
        Events(EVENT_NAMES.map(|name| heap.string(name.as_bytes()).unwrap_or_default()))
    }

    fn name(&self, event: Event) -> Value {
        self.0.get(event as usize).copied().unwrap_or_default()
    }
}

impl From<Arithmetic> for Event {
    fn from(op: Arithmetic) -> Event {
        match op {
            Arithmetic::Add => Event::Add,
            Arithmetic::Subtract => Event::Subtract,
            Arithmetic::Multiply => Event::Multiply,
            Arithmetic::Divide => Event::Divide,
            Arithmetic::Modulo => Event::Modulo,
            Arithmetic::Power => Event::Power,
        }
    }
}

impl Vm {
    pub fn metatable(&self, value: Value) -> Option<TableId> {
        match value {
            Value::Table(id) => self.heap.tables.get(id.0)?.metatable,
            Value::Str(_) => self.string_metatable,
            _ => None,
        }
    }

    /// The handler of an event, or nil.
    pub fn metamethod(&self, value: Value, event: Event) -> Value {
        match self.metatable(value) {
            Some(metatable) => self.heap.get(metatable, self.events.name(event)),
            None => Value::Nil,
        }
    }

    fn is_function(value: Value) -> bool {
        matches!(value, Value::Function(_) | Value::Native(_))
    }

    /// `container[key]` with metamethods. `place` is the container's register, for error texts.
    pub fn index(
        &mut self,
        host: &mut dyn Host,
        mut container: Value,
        key: Value,
        mut place: Option<usize>,
    ) -> Result<Value, Raise> {
        for _ in 0..STAND_INS_MAX {
            if let Value::Table(id) = container {
                let value = self.heap.get(id, key);
                if !value.is_nil() {
                    return Ok(value);
                }
            }
            let handler = self.metamethod(container, Event::Index);
            if handler.is_nil() {
                return match container {
                    Value::Table(_) => Ok(Value::Nil),
                    _ => Err(self.type_error(container, place, "index")),
                };
            }
            if Self::is_function(handler) {
                return self.call_value(host, handler, &[container, key]);
            }
            (container, place) = (handler, None);
        }
        Err(self.runtime_error("loop in gettable"))
    }

    /// `container[key] = value` with metamethods.
    pub fn assign(
        &mut self,
        host: &mut dyn Host,
        mut container: Value,
        key: Value,
        value: Value,
        mut place: Option<usize>,
    ) -> Result<(), Raise> {
        for _ in 0..STAND_INS_MAX {
            let handler = self.metamethod(container, Event::NewIndex);
            if let Value::Table(id) = container {
                if self.heap.tables.get(id.0).is_some_and(|table| table.is_read_only) {
                    return Err(self.runtime_error("Attempt to modify a readonly table"));
                }
                if handler.is_nil() || !self.heap.get(id, key).is_nil() {
                    return self.raw_set(id, key, value);
                }
            } else if handler.is_nil() {
                return Err(self.type_error(container, place, "index"));
            }
            if Self::is_function(handler) {
                return self.call_value(host, handler, &[container, key, value]).map(|_| ());
            }
            (container, place) = (handler, None);
        }
        Err(self.runtime_error("loop in settable"))
    }

    /// Sets an element without metamethods.
    #[inline]
    pub fn raw_set(&mut self, table: TableId, key: Value, value: Value) -> Result<(), Raise> {
        match self.heap.set(table, key, value)? {
            Ok(()) => Ok(()),
            Err(BadKey::Nil) => Err(self.runtime_error("table index is nil")),
            Err(BadKey::NotANumber) => Err(self.runtime_error("table index is NaN")),
        }
    }

    /// A number, or the number that a string says.
    #[inline]
    pub fn to_number(&self, value: Value) -> Option<f64> {
        match value {
            Value::Number(number) => Some(number),
            Value::Str(text) => {
                let text = self.heap.strings.bytes(text);
                self.heap.strings.charge_bytes(text.len());
                number::parse(text)
            }
            _ => None,
        }
    }

    /// An operator on two values that are not both numbers.
    pub fn calculate(
        &mut self,
        host: &mut dyn Host,
        op: Arithmetic,
        (x, y): (Value, Value),
        (x_place, y_place): (Option<usize>, Option<usize>),
    ) -> Result<Value, Raise> {
        let numbers = (self.to_number(x), self.to_number(y));
        if let (Some(x), Some(y)) = numbers {
            return Ok(Value::Number(op.apply(x, y)));
        }
        if let Some(handler) = self.binary_handler(x, y, op.into()) {
            return self.call_value(host, handler, &[x, y]);
        }
        let (wrong, place) = if numbers.0.is_none() { (x, x_place) } else { (y, y_place) };
        Err(self.type_error(wrong, place, "perform arithmetic on"))
    }

    fn binary_handler(&self, x: Value, y: Value, event: Event) -> Option<Value> {
        [x, y]
            .into_iter()
            .map(|value| self.metamethod(value, event))
            .find(|handler| !handler.is_nil())
    }

    pub fn negate_value(
        &mut self,
        host: &mut dyn Host,
        value: Value,
        place: usize,
    ) -> Result<Value, Raise> {
        if let Some(number) = self.to_number(value) {
            return Ok(Value::Number(-number));
        }
        match self.metamethod(value, Event::Negate) {
            Value::Nil => Err(self.type_error(value, Some(place), "perform arithmetic on")),
            handler => self.call_value(host, handler, &[value, value]),
        }
    }

    pub fn length_of(
        &mut self,
        host: &mut dyn Host,
        value: Value,
        place: Option<usize>,
    ) -> Result<Value, Raise> {
        let length = match value {
            Value::Table(id) => self.border(id),
            Value::Str(text) => self.heap.strings.bytes(text).len(),
            other => {
                return match self.metamethod(other, Event::Length) {
                    Value::Nil => Err(self.type_error(other, place, "get length of")),
                    handler => self.call_value(host, handler, &[other, other]),
                };
            }
        };
        Ok(Value::Number(number::count(length)))
    }

    /// What `#` says of a table.
    pub fn border(&self, table: TableId) -> usize {
        self.heap.tables.get(table.0).map_or(0, |table| table.border(&self.heap.strings))
    }

    #[inline]
    pub fn are_equal(&mut self, host: &mut dyn Host, x: Value, y: Value) -> Result<bool, Raise> {
        if self.heap.strings.raw_equal(x, y) {
            return Ok(true);
        }
        let (Value::Table(_), Value::Table(_)) = (x, y) else { return Ok(false) };
        match self.shared_handler(x, y, Event::Equal) {
            Some(handler) => Ok(self.call_value(host, handler, &[x, y])?.is_true()),
            None => Ok(false),
        }
    }

    /// The handler of a comparison, which both sides must have alike.
    fn shared_handler(&self, x: Value, y: Value, event: Event) -> Option<Value> {
        let handler = self.metamethod(x, event);
        let same = self.heap.strings.raw_equal(handler, self.metamethod(y, event));
        (same && !handler.is_nil()).then_some(handler)
    }

    fn compare(&self, x: Str, y: Str) -> Ordering {
        let (x, y) = (self.heap.strings.bytes(x), self.heap.strings.bytes(y));
        self.heap.strings.charge_bytes(x.len().min(y.len()));
        x.cmp(y)
    }

    pub fn is_less(&mut self, host: &mut dyn Host, x: Value, y: Value) -> Result<bool, Raise> {
        match (x, y) {
            (Value::Number(x), Value::Number(y)) => Ok(x < y),
            (Value::Str(x), Value::Str(y)) => Ok(self.compare(x, y).is_lt()),
            _ => match self.order_handler(x, y, Event::Less) {
                Some(handler) => Ok(self.call_value(host, handler, &[x, y])?.is_true()),
                None => Err(self.order_error(x, y)),
            },
        }
    }

    pub fn is_less_or_equal(
        &mut self,
        host: &mut dyn Host,
        x: Value,
        y: Value,
    ) -> Result<bool, Raise> {
        match (x, y) {
            (Value::Number(x), Value::Number(y)) => return Ok(x <= y),
            (Value::Str(x), Value::Str(y)) => return Ok(self.compare(x, y).is_le()),
            _ => {}
        }
        if let Some(handler) = self.order_handler(x, y, Event::LessEqual) {
            return Ok(self.call_value(host, handler, &[x, y])?.is_true());
        }
        match self.order_handler(x, y, Event::Less) {
            Some(handler) => Ok(!self.call_value(host, handler, &[y, x])?.is_true()),
            None => Err(self.order_error(x, y)),
        }
    }

    fn order_handler(&self, x: Value, y: Value, event: Event) -> Option<Value> {
        if x.type_name() != y.type_name() {
            return None;
        }
        self.shared_handler(x, y, event)
    }

    fn order_error(&mut self, x: Value, y: Value) -> Raise {
        let (x, y) = (x.type_name(), y.type_name());
        // Lua 5.1 takes types for the same by their third letter.
        if x.as_bytes().get(2) == y.as_bytes().get(2) {
            self.runtime_error(&format!("attempt to compare two {x} values"))
        } else {
            self.runtime_error(&format!("attempt to compare {x} with {y}"))
        }
    }

    /// Joins registers `first` to `last`, from the right, as many at once as are strings or numbers.
    pub fn concat(
        &mut self,
        host: &mut dyn Host,
        first: usize,
        mut last: usize,
    ) -> Result<Value, Raise> {
        if self.heap.wants_collection() {
            self.collect(self.free_place().max(last + 1));
        }
        while last > first {
            let (x, y) = (self.register(last - 1), self.register(last));
            if !is_text(x) || !is_text(y) {
                let value = match self.binary_handler(x, y, Event::Concat) {
                    Some(handler) => self.call_value(host, handler, &[x, y])?,
                    None => {
                        let (wrong, place) = if is_text(x) { (y, last) } else { (x, last - 1) };
                        return Err(self.type_error(wrong, Some(place), "concatenate"));
                    }
                };
                last -= 1;
                self.set_register(last, value);
                continue;
            }
            let mut from = last - 1;
            while from > first && is_text(self.register(from - 1)) {
                from -= 1;
            }
            let value = self.join(host, from, last)?;
            last = from;
            self.set_register(last, value);
        }
        Ok(self.register(first))
    }

    fn join(&mut self, host: &mut dyn Host, from: usize, last: usize) -> Result<Value, Raise> {
        let parts = self.thread.stack.get(from..=last).unwrap_or_default();
        let strings = &self.heap.strings;
        let length = |part: &Value| match part {
            Value::Str(text) => strings.bytes(*text).len(),
            _ => 24,
        };
        let mut text = self.buffer(parts.iter().map(length).sum())?;
        for place in from..=last {
            match self.register(place) {
                Value::Str(part) => self.append(host, &mut text, part, super::WHOLE)?,
                Value::Number(value) => number::write(&mut text, value),
                _ => {}
            }
        }
        self.heap.string_from(text.into())
    }

    /// What `tostring` gives.
    pub fn text_of(&mut self, host: &mut dyn Host, value: Value) -> Result<Value, Raise> {
        let handler = self.metamethod(value, Event::ToString);
        if !handler.is_nil() {
            return self.call_value(host, handler, &[value]);
        }
        let text = match value {
            Value::Str(_) => return Ok(value),
            Value::Number(number) => {
                let mut text = Vec::new();
                number::write(&mut text, number);
                return self.heap.string(&text);
            }
            Value::Nil => "nil".to_owned(),
            Value::Bool(value) => value.to_string(),
            Value::Null => "userdata: (nil)".to_owned(),
            Value::Table(id) => address(value, id.0),
            Value::Function(id) => address(value, id.0),
            Value::Coroutine(id) => address(value, id.0),
            // One place for each name; the real one is nobody's business.
            Value::Native(native) => {
                address(value, super::super::heap::hash(native.name.as_bytes()))
            }
        };
        self.heap.string(text.as_bytes())
    }
}

/// A made-up address: scripts learn nothing of the real ones.
fn address(value: Value, id: u32) -> String {
    format!("{}: 0x{:012x}", value.type_name(), 0x7f00_0000_0000_u64 + u64::from(id) * 64)
}

fn is_text(value: Value) -> bool {
    matches!(value, Value::Str(_) | Value::Number(_))
}
