//! Everything that scripts make: strings, tables, closures, captured variables, coroutines.
//!
//! Values refer to their contents by place, so a wrong reference could give a wrong value, but never touch freed memory. What is made
//! before [`Heap::seal`] stays for good and refers to nothing later; [`Heap::reset`] drops all the rest at once, so that no script
//! leaves anything to the next.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use super::bytes::Bytes;
use super::number::id;
use super::op::{Constant, Prototype};
use super::table::{BadKey, Table};
use super::value::{ClosureId, CoroutineId, Native, Str, TableId, Value};
use super::vm::{Raise, Thread};

/// Bytes beyond the contents that any object takes, about.
const OBJECT_BYTES: usize = 48;
/// The collector does not run before so many bytes are in use.
const COLLECT_BYTES_MIN: usize = 2 << 20;
/// Garbage that any library of functions may keep between two calls.
const GARBAGE_BYTES_KEPT: usize = 64 << 10;
/// Empty places that an arena keeps for the next run.
const PLACES_KEPT: usize = 4096;
/// The same while memory is short. Small scripts need no more.
const PLACES_KEPT_MIN: usize = 32;

/// Bytes that are copied or compared in about the time of one instruction.
const BYTES_PER_WORK: usize = 64;
/// Up to this length every byte of a string counts for its hash.
const HASHED_WHOLE: usize = 1024;

/// Objects of one kind.
#[derive(Debug)]
pub struct Arena<T> {
    items: Vec<T>,
    states: Vec<State>,
    free: Vec<u32>,
    /// Items below stay for good.
    sealed: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Free,
    Used,
    Marked,
}

impl<T> Default for Arena<T> {
    fn default() -> Self {
        Arena { items: Vec::new(), states: Vec::new(), free: Vec::new(), sealed: 0 }
    }
}

impl<T: Default> Arena<T> {
    #[inline(always)]
    fn insert(&mut self, item: T) -> u32 {
        if let Some(place) = self.free.pop()
            && let Some(slot) = self.items.get_mut(place as usize)
            && let Some(state) = self.states.get_mut(place as usize)
        {
            *slot = item;
            *state = State::Used;
            return place;
        }
        self.items.push(item);
        self.states.push(State::Used);
        id(self.items.len() - 1)
    }

    #[inline]
    pub fn get(&self, place: u32) -> Option<&T> {
        self.items.get(place as usize)
    }

    #[inline]
    pub fn get_mut(&mut self, place: u32) -> Option<&mut T> {
        self.items.get_mut(place as usize)
    }

    /// Marks an item as reachable; tells whether it was not yet.
    fn mark(&mut self, place: u32) -> bool {
        let place = place as usize;
        match self.states.get_mut(place) {
            Some(state) if place >= self.sealed && *state == State::Used => {
                *state = State::Marked;
                true
            }
            _ => false,
        }
    }

    /// Drops what is not marked; gives the bytes of the rest.
    fn sweep(&mut self, bytes: impl Fn(&T) -> usize) -> usize {
        let mut kept = 0;
        let all = self.items.iter_mut().zip(&mut self.states).enumerate();
        for (place, (item, state)) in all.skip(self.sealed) {
            match *state {
                State::Free => {}
                State::Marked => {
                    *state = State::Used;
                    kept += OBJECT_BYTES + bytes(item);
                }
                State::Used => {
                    *state = State::Free;
                    *item = T::default();
                    self.free.push(id(place));
                }
            }
        }
        // One run with many objects must not make all later sweeps long.
        let last = self.states.iter().rposition(|state| *state != State::Free);
        let end = last.map_or(0, |last| last + 1).max(self.sealed);
        self.free.retain(|&place| (place as usize) < end);
        self.cut(end);
        kept
    }

    fn cut(&mut self, len: usize) {
        self.items.truncate(len);
        self.states.truncate(len);
        if self.items.capacity() > 4 * len + PLACES_KEPT {
            self.shrink(PLACES_KEPT);
        }
    }

    fn shrink(&mut self, spare: usize) {
        let places = self.items.len() + spare;
        self.items.shrink_to(places);
        self.states.shrink_to(places);
        self.free.shrink_to(places);
    }

    fn spare_bytes(&self) -> usize {
        let places = self.items.capacity() - self.items.len() + self.free.len();
        places * (size_of::<T>() + size_of::<State>()) + self.free.capacity() * size_of::<u32>()
    }

    fn seal(&mut self) {
        self.free.clear();
        self.sealed = self.items.len();
    }

    fn reset(&mut self) {
        self.free.clear();
        self.cut(self.sealed);
    }
}

/// All strings, and the count of work that is left until the next look at the budget.
#[derive(Debug, Default)]
pub struct Strings {
    texts: Arena<Bytes>,
    meter: Cell<i64>,
}

impl Strings {
    #[inline]
    pub fn bytes(&self, text: Str) -> &[u8] {
        self.texts.get(text.id).map_or(&[], |text| text)
    }

    /// Takes a string's bytes out, to be given back before anybody asks for them.
    pub fn lend(&mut self, text: Str) -> Bytes {
        self.texts.get_mut(text.id).map(std::mem::take).unwrap_or_default()
    }

    pub fn take_back(&mut self, text: Str, bytes: Bytes) {
        if let Some(place) = self.texts.get_mut(text.id) {
            *place = bytes;
        }
    }

    /// Whether two strings have the same bytes.
    #[inline]
    pub fn same(&self, a: Str, b: Str) -> bool {
        a.hash == b.hash && (a.id == b.id || self.same_bytes(a, b))
    }

    #[inline]
    fn same_bytes(&self, a: Str, b: Str) -> bool {
        if let (Some(Bytes::Inline(a)), Some(Bytes::Inline(b))) =
            (self.texts.get(a.id), self.texts.get(b.id))
        {
            return a == b;
        }
        self.same_long_bytes(a, b)
    }

    #[inline(never)]
    fn same_long_bytes(&self, a: Str, b: Str) -> bool {
        let (a, b) = (self.bytes(a), self.bytes(b));
        self.charge_bytes(a.len());
        a == b
    }

    /// Counts bytes that are looked at one after the other as work.
    #[inline]
    pub fn charge_bytes(&self, len: usize) {
        if len >= BYTES_PER_WORK {
            self.charge(i64::try_from(len / BYTES_PER_WORK).unwrap_or(i64::MAX));
        }
    }

    /// Equality without metamethods.
    #[inline(always)]
    pub fn raw_equal(&self, a: Value, b: Value) -> bool {
        match (a, b) {
            (Value::Nil, Value::Nil) | (Value::Null, Value::Null) => true,
            (Value::Bool(a), Value::Bool(b)) => a == b,
            (Value::Number(a), Value::Number(b)) => a == b,
            (Value::Str(a), Value::Str(b)) => self.same(a, b),
            (Value::Table(a), Value::Table(b)) => a == b,
            (Value::Function(a), Value::Function(b)) => a == b,
            (Value::Native(a), Value::Native(b)) => std::ptr::eq(a, b),
            (Value::Coroutine(a), Value::Coroutine(b)) => a == b,
            _ => false,
        }
    }

    /// Takes work off the meter. The interpreter looks at it at every jump back and call.
    #[inline]
    pub fn charge(&self, work: i64) {
        self.meter.set(self.meter.get().saturating_sub(work));
    }

    /// Takes work off the meter if that much is left, and tells whether it was.
    #[inline]
    pub fn try_charge(&self, work: usize) -> bool {
        let (left, work) = (self.meter.get(), work.cast_signed() as i64);
        if left >= work {
            self.meter.set(left - work);
        }
        left >= work
    }

    #[inline]
    pub fn meter(&self) -> i64 {
        self.meter.get()
    }

    pub fn set_meter(&self, work: i64) {
        self.meter.set(work);
    }
}

/// A function that scripts can call, with the variables that it captured.
#[derive(Debug, Default)]
pub enum Closure {
    #[default]
    Free,
    Lua {
        function: Arc<Function>,
        upvalues: Box<[u32]>,
    },
    Native {
        native: &'static Native,
        values: Box<[Value]>,
    },
}

/// A compiled function whose constants are in this heap.
#[derive(Debug)]
pub struct Function {
    pub prototype: Arc<Prototype>,
    pub constants: Box<[Value]>,
    pub functions: Box<[Arc<Function>]>,
    chunk: Option<Arc<Chunk>>,
    /// The collection that last saw it.
    seen: AtomicU32,
}

/// What the functions of one `loadstring` take together.
#[derive(Debug)]
struct Chunk {
    bytes: usize,
    /// The collection that last counted it.
    seen: AtomicU32,
}

/// A captured variable: in a register while its function runs, then on its own.
#[derive(Clone, Copy, Debug)]
pub enum Variable {
    Open { thread: u32, place: u32 },
    Closed(Value),
}

impl Default for Variable {
    fn default() -> Variable {
        Variable::Closed(Value::Nil)
    }
}

/// See the head of this file.
#[derive(Debug, Default)]
pub struct Heap {
    pub strings: Strings,
    pub tables: Arena<Table>,
    pub closures: Arena<Closure>,
    pub variables: Arena<Variable>,
    pub coroutines: Arena<Thread>,
    used: usize,
    sealed_used: usize,
    /// Bytes that no budget has to cover.
    exempt: usize,
    /// Bytes in use after the last collection.
    live: usize,
    limit: usize,
    /// Collections come no closer than this, however little is left.
    collect_step: usize,
    collect_at: usize,
    collections: u32,
    waiting: Vec<Value>,
    /// Bytes that the collection has found in use outside of the arenas.
    outside: usize,
}

impl Heap {
    /// Keeps all that is there for good.
    pub fn seal(&mut self) {
        self.strings.texts.seal();
        self.tables.seal();
        self.closures.seal();
        self.variables.seal();
        self.coroutines.seal();
        self.sealed_used = self.used;
        self.exempt_all();
    }

    /// Lets budgets count only what is made from now on.
    pub fn exempt_all(&mut self) {
        (self.exempt, self.live) = (self.used, self.used);
    }

    /// Lets scripts change none of the tables that are there.
    pub fn protect_all(&mut self) {
        self.tables.items.iter_mut().for_each(|table| table.is_read_only = true);
    }

    /// Drops all that was made since it was sealed.
    pub fn reset(&mut self) {
        self.strings.texts.reset();
        self.tables.reset();
        self.closures.reset();
        self.variables.reset();
        self.coroutines.reset();
        (self.used, self.live) = (self.sealed_used, self.sealed_used);
    }

    /// Bytes that it holds between two runs beyond [`Heap::live`]: empty places and garbage.
    pub fn spare_bytes(&self) -> usize {
        self.strings.texts.spare_bytes()
            + self.tables.spare_bytes()
            + self.closures.spare_bytes()
            + self.variables.spare_bytes()
            + self.coroutines.spare_bytes()
            + self.used.saturating_sub(self.live)
    }

    /// Frees most empty places.
    pub fn shrink(&mut self) {
        self.strings.texts.shrink(PLACES_KEPT_MIN);
        self.tables.shrink(PLACES_KEPT_MIN);
        self.closures.shrink(PLACES_KEPT_MIN);
        self.variables.shrink(PLACES_KEPT_MIN);
        self.coroutines.shrink(PLACES_KEPT_MIN);
    }

    /// Bounds what may be made from now on, together with what earlier runs have left.
    pub fn set_budget(&mut self, bytes: usize) {
        self.limit = self.exempt.saturating_add(bytes);
        self.collect_step = bytes / 32;
        self.plan_collection(self.live);
    }

    /// Makes the budget at least `bytes`.
    pub fn raise_budget(&mut self, bytes: usize) {
        if bytes > self.budget() {
            self.set_budget(bytes);
        }
    }

    pub fn budget(&self) -> usize {
        self.limit.saturating_sub(self.exempt)
    }

    /// Bytes that count against the budget.
    pub fn charged(&self) -> usize {
        self.used.saturating_sub(self.exempt)
    }

    pub fn used(&self) -> usize {
        self.used
    }

    pub fn live(&self) -> usize {
        self.live
    }

    fn plan_collection(&mut self, live: usize) {
        let comfortable = live.saturating_mul(2).max(live.saturating_add(COLLECT_BYTES_MIN));
        let soon = live.saturating_add(self.collect_step);
        self.collect_at = comfortable.min(usize::midpoint(live, self.limit).max(soon));
    }

    #[inline]
    pub fn wants_collection(&self) -> bool {
        self.used > self.collect_at
    }

    /// Whether a collection is worth it before the heap lies idle.
    pub fn has_much_garbage(&self) -> bool {
        let allowed = GARBAGE_BYTES_KEPT.max(self.live.saturating_sub(self.sealed_used) / 2);
        self.wants_collection() || self.used > self.live + allowed
    }

    /// Counts bytes that are about to be taken.
    #[inline]
    pub fn take(&mut self, bytes: usize) -> Result<(), Raise> {
        self.used = self.used.saturating_add(bytes);
        if self.used > self.limit { Err(Raise::OUT_OF_MEMORY) } else { Ok(()) }
    }

    /// Whether there is room for a result that is still to be built.
    #[inline]
    pub fn check_room(&self, bytes: usize) -> Result<(), Raise> {
        if self.used.saturating_add(bytes) > self.limit {
            Err(Raise::OUT_OF_MEMORY)
        } else {
            Ok(())
        }
    }

    pub fn string(&mut self, bytes: &[u8]) -> Result<Value, Raise> {
        self.take(bytes.len() + OBJECT_BYTES)?;
        self.strings.charge_bytes(bytes.len());
        Ok(Value::Str(Str { hash: hash(bytes), id: self.strings.texts.insert(bytes.into()) }))
    }

    #[inline]
    pub fn string_from(&mut self, bytes: Bytes) -> Result<Value, Raise> {
        self.take(bytes.len() + OBJECT_BYTES)?;
        self.strings.charge_bytes(bytes.len());
        let hash = hash(&bytes);
        Ok(Value::Str(Str { id: self.strings.texts.insert(bytes), hash }))
    }

    /// A part of a string. It is copied straight to its place, because moving bytes that were just written stalls the processor.
    #[inline]
    pub fn substring(&mut self, text: Str, range: std::ops::Range<usize>) -> Result<Value, Raise> {
        self.take(range.len() + OBJECT_BYTES)?;
        self.strings.charge_bytes(range.len());
        let id = self.strings.texts.insert(Bytes::default());
        let Ok([whole, new]) =
            self.strings.texts.items.get_disjoint_mut([text.id as usize, id as usize])
        else {
            unreachable!("a live string has its own place")
        };
        let part = whole.get(range).unwrap_or_default();
        new.fill(part);
        Ok(Value::Str(Str { hash: hash(part), id }))
    }

    pub fn table(&mut self, table: Table) -> Result<TableId, Raise> {
        self.take(table.bytes() + OBJECT_BYTES)?;
        Ok(TableId(self.tables.insert(table)))
    }

    pub fn closure(&mut self, closure: Closure) -> Result<ClosureId, Raise> {
        self.take(OBJECT_BYTES)?;
        Ok(ClosureId(self.closures.insert(closure)))
    }

    pub fn variable(&mut self, variable: Variable) -> Result<u32, Raise> {
        self.take(OBJECT_BYTES)?;
        Ok(self.variables.insert(variable))
    }

    pub fn coroutine(&mut self, thread: Thread) -> Result<CoroutineId, Raise> {
        self.take(1024)?;
        Ok(CoroutineId(self.coroutines.insert(thread)))
    }

    /// Sets an element, without metamethods.
    #[inline]
    pub fn set(
        &mut self,
        table: TableId,
        key: Value,
        value: Value,
    ) -> Result<Result<(), BadKey>, Raise> {
        let Some(table) = self.tables.get_mut(table.0) else { return Ok(Ok(())) };
        if table.replace(key, value, &self.strings) {
            return Ok(Ok(()));
        }
        let before = table.bytes();
        let done = table.insert(key, value, &self.strings);
        let more = table.bytes().saturating_sub(before);
        if more > 0 {
            self.take(more)?;
        }
        Ok(done)
    }

    /// Sets an element that is known to have a good key.
    pub fn put(&mut self, table: TableId, key: Value, value: Value) -> Result<(), Raise> {
        self.set(table, key, value).map(|_| ())
    }

    /// Makes the array part of a table at least so long.
    pub fn grow_array(&mut self, table: TableId, size: usize) -> Result<(), Raise> {
        let Some(table) = self.tables.get_mut(table.0) else { return Ok(()) };
        let before = table.bytes();
        table.grow_array(size, &self.strings);
        let more = table.bytes().saturating_sub(before);
        self.take(more)
    }

    #[inline]
    pub fn get(&self, table: TableId, key: Value) -> Value {
        self.tables.get(table.0).map_or(Value::Nil, |table| table.get(key, &self.strings))
    }

    /// The first element of a table at a place or after it, and the place after that. The places passed count as work: a table
    /// keeps its size when it is emptied.
    pub fn entry(&self, table: TableId, place: usize) -> Option<(Value, Value, usize)> {
        self.tables.get(table.0)?.charged_entry(place, &self.strings)
    }

    /// The constants of a prototype and all within it become values.
    pub fn load(&mut self, prototype: &Arc<Prototype>) -> Result<Arc<Function>, Raise> {
        self.load_part(prototype, None)
    }

    /// The same for code that a script has compiled: it counts as the script's memory while any of its functions can be reached.
    pub fn load_chunk(&mut self, prototype: &Arc<Prototype>) -> Result<Arc<Function>, Raise> {
        let bytes = prototype.bytes() + prototype.source.len();
        self.take(bytes)?;
        self.load_part(prototype, Some(&Arc::new(Chunk { bytes, seen: AtomicU32::new(0) })))
    }

    fn load_part(
        &mut self,
        prototype: &Arc<Prototype>,
        chunk: Option<&Arc<Chunk>>,
    ) -> Result<Arc<Function>, Raise> {
        let mut constants = Vec::with_capacity(prototype.constants.len());
        for constant in &prototype.constants {
            constants.push(match constant {
                Constant::Nil => Value::Nil,
                Constant::Bool(value) => Value::Bool(*value),
                Constant::Number(value) => Value::Number(*value),
                Constant::Str(text) => self.string(text)?,
            });
        }
        let mut functions = Vec::with_capacity(prototype.functions.len());
        for function in &prototype.functions {
            functions.push(self.load_part(function, chunk)?);
        }
        Ok(Arc::new(Function {
            prototype: Arc::clone(prototype),
            constants: constants.into(),
            functions: functions.into(),
            chunk: chunk.cloned(),
            seen: AtomicU32::new(0),
        }))
    }

    // ---- Collection ----

    /// Marks a value that the interpreter holds. First of a collection: [`Heap::begin_collection`], last: [`Heap::finish_collection`].
    pub fn mark(&mut self, value: Value) {
        let is_new = match value {
            Value::Str(text) => {
                self.strings.texts.mark(text.id);
                false
            }
            Value::Table(table) => self.tables.mark(table.0),
            Value::Function(closure) => self.closures.mark(closure.0),
            Value::Coroutine(coroutine) => self.coroutines.mark(coroutine.0),
            _ => false,
        };
        if is_new {
            self.waiting.push(value);
        }
    }

    /// `stacks` are the bytes of the threads that run or wait for a coroutine.
    pub fn begin_collection(&mut self, stacks: usize) {
        self.outside = stacks;
        self.collections = self.collections.wrapping_add(1);
        self.waiting.clear();
    }

    /// Marks all that can be reached and drops the rest.
    pub fn finish_collection(&mut self) {
        self.strings.charge(100);
        self.strings.charge_bytes(self.used.saturating_sub(self.sealed_used) / 4);
        while let Some(value) = self.waiting.pop() {
            self.mark_contents(value);
        }
        self.waiting.shrink_to(PLACES_KEPT_MIN);
        let kept = self.strings.texts.sweep(|text| text.len())
            + self.tables.sweep(Table::bytes)
            + self.closures.sweep(|_| 0)
            + self.variables.sweep(|_| 0)
            + self.coroutines.sweep(Thread::bytes);
        self.used = self.sealed_used + kept + self.outside;
        self.live = self.used;
        self.plan_collection(self.live);
    }

    fn mark_contents(&mut self, value: Value) {
        match value {
            Value::Table(id) => {
                let Some(table) = self.tables.get_mut(id.0) else { return };
                // The table is out of its place for a moment, as marking changes the arena.
                let table = std::mem::take(table);
                if let Some(metatable) = table.metatable {
                    self.mark(Value::Table(metatable));
                }
                for value in table.contents() {
                    self.mark(value);
                }
                if let Some(place) = self.tables.get_mut(id.0) {
                    *place = table;
                }
            }
            Value::Function(id) => {
                let Some(closure) = self.closures.get_mut(id.0) else { return };
                let closure = std::mem::take(closure);
                match &closure {
                    Closure::Free => {}
                    Closure::Native { values, .. } => {
                        values.iter().for_each(|&value| self.mark(value));
                    }
                    Closure::Lua { function, upvalues } => {
                        self.mark_function(function);
                        upvalues.iter().for_each(|&variable| self.mark_variable(variable));
                    }
                }
                if let Some(place) = self.closures.get_mut(id.0) {
                    *place = closure;
                }
            }
            Value::Coroutine(id) => {
                let Some(thread) = self.coroutines.get_mut(id.0) else { return };
                let thread = std::mem::take(thread);
                thread.mark(self);
                if let Some(place) = self.coroutines.get_mut(id.0) {
                    *place = thread;
                }
            }
            _ => {}
        }
    }

    pub fn mark_function(&mut self, function: &Arc<Function>) {
        let mut functions = vec![function];
        while let Some(function) = functions.pop() {
            if function.seen.swap(self.collections, Ordering::Relaxed) != self.collections {
                function.constants.iter().for_each(|&constant| self.mark(constant));
                functions.extend(&function.functions);
                if let Some(chunk) = &function.chunk
                    && chunk.seen.swap(self.collections, Ordering::Relaxed) != self.collections
                {
                    self.outside += chunk.bytes;
                }
            }
        }
    }

    fn mark_variable(&mut self, variable: u32) {
        if !self.variables.mark(variable) {
            return;
        }
        match self.variables.get(variable) {
            Some(&Variable::Closed(value)) => self.mark(value),
            // The coroutine must outlive whoever still sees its registers.
            Some(&Variable::Open { thread, .. }) => {
                self.mark(Value::Coroutine(CoroutineId(thread)))
            }
            None => {}
        }
    }
}

/// The hash that decides the order of `pairs`: over all bytes, as in Redis 7.0. Of a long string it takes 32 samples, as Lua 5.1 does,
/// or making one would take twice the time. [`Strings::charge`] bounds what keys made to collide can cost.
pub fn hash(bytes: &[u8]) -> u32 {
    let mix = |hash: u32, &byte: &u8| {
        hash ^ (hash << 5).wrapping_add(hash >> 2).wrapping_add(u32::from(byte))
    };
    if bytes.len() <= HASHED_WHOLE {
        return bytes.iter().rfold(id(bytes.len()), mix);
    }
    let step = (bytes.len() >> 5) + 1;
    bytes.iter().rev().step_by(step).take(bytes.len() / step).fold(id(bytes.len()), mix)
}
