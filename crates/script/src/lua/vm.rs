//! The interpreter: registers, frames, calls and the budget.
//!
//! Functions written in Lua call each other without recursion of the interpreter itself. Functions of ours that call back recurse, to a
//! bounded depth. Errors leave the frames as they were, so who catches them can still say where they came from.

mod call;
mod describe;
mod execute;
mod fast;
mod operate;
mod text;

use super::heap::{Heap, Variable};
use super::value::{ClosureId, TableId, Value};
use crate::error::Cause;
use crate::host::{Budget, Host, Interruption};
use operate::Events;

pub use call::{Args, Returned};
pub use operate::Event;
pub use text::WHOLE;

/// A function of ours.
pub type NativeFn = fn(&mut Vm, &mut dyn Host, Args) -> Result<Returned, Raise>;

/// Functions in the middle of a call, as deep as Lua 5.1 lets them.
const FRAMES_MAX: usize = 20_000;
/// Calls from functions of ours back into Lua.
pub const NATIVE_DEPTH_MAX: usize = 199;
/// Work between two looks at the budget and the host.
const WORK_PER_LOOK: i64 = 10_000;
/// What a command counts as beside its own work, in instructions.
const WORK_PER_COMMAND: i64 = 50;
/// Registers that are kept from run to run. Each run begins with cleared ones.
const STACK_KEPT: usize = 64;
/// The main thread among the owners of registers.
pub const MAIN_THREAD: u32 = u32::MAX;

/// Why a function did not return.
#[derive(Clone, Copy, Debug)]
pub enum Raise {
    /// An error that scripts can catch.
    Error(Value),
    /// A budget is used up or the host wants the script to stop: nothing catches this.
    Abort(Cause, Option<Interruption>),
    /// A coroutine hands its values over.
    Yield,
}

impl Raise {
    pub const OUT_OF_MEMORY: Raise = Raise::Abort(Cause::Memory, None);
}

/// A function in the middle of a call.
#[derive(Clone, Copy, Debug)]
pub struct Frame {
    /// `None` for functions of ours.
    pub closure: Option<ClosureId>,
    /// The next instruction, while another function runs.
    pub pc: usize,
    pub base: usize,
    /// Where the function stands, and its results go.
    pub place: usize,
    /// How many results the caller wants; -1 for all.
    pub wanted: i32,
    /// How many functions it took the place of, by calls in tail position.
    pub tails: usize,
}

/// Registers and frames: those of the main thread or of a coroutine.
#[derive(Debug)]
pub struct Thread {
    pub id: u32,
    pub stack: Vec<Value>,
    pub frames: Vec<Frame>,
    /// Captured variables that are still registers, in the order of their places.
    pub open: Vec<(usize, u32)>,
    /// The end of what is in use: of the arguments of a running function of ours, or of the last call's results.
    pub top: usize,
    /// The next instruction of the function that runs.
    pub pc: usize,
    pub status: Status,
    /// The depth of calls at which it was resumed.
    pub entry_depth: usize,
}

/// The state of a coroutine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Status {
    #[default]
    Suspended,
    Running,
    /// It has resumed another.
    Normal,
    Dead,
}

impl Default for Thread {
    fn default() -> Thread {
        Thread {
            id: MAIN_THREAD,
            stack: Vec::new(),
            frames: Vec::new(),
            open: Vec::new(),
            top: 0,
            pc: 0,
            status: Status::Suspended,
            entry_depth: 0,
        }
    }
}

impl Thread {
    pub fn bytes(&self) -> usize {
        let stack = self.stack.capacity() * size_of::<Value>();
        size_of::<Thread>() + stack + self.frames.capacity() * size_of::<Frame>()
    }

    /// The end of the registers in use.
    fn extent(&self) -> usize {
        self.top.max(self.frames.last().map_or(0, |frame| frame.base))
    }

    /// Marks all that the thread holds.
    pub fn mark(&self, heap: &mut Heap) {
        self.stack.iter().for_each(|&value| heap.mark(value));
        for frame in &self.frames {
            if let Some(closure) = frame.closure {
                heap.mark(Value::Function(closure));
            }
        }
    }
}

/// The interpreter's state.
#[derive(Debug)]
pub struct Vm {
    pub heap: Heap,
    pub thread: Thread,
    /// Threads that wait for the running coroutine, the main one first.
    pub waiting: Vec<Thread>,
    pub globals: TableId,
    pub string_metatable: Option<TableId>,
    /// The names of metamethods.
    pub events: Events,
    /// Results of a function of ours that gives several, and values that a coroutine hands over.
    pub out: Vec<Value>,
    /// Values that stay though no script reaches them: registered functions.
    pub roots: Vec<Value>,
    pub depth: usize,
    work_left: u64,
    work_given: i64,
    /// What the libraries of scripts keep for one run.
    pub session: crate::library::Session,
}

impl Vm {
    /// An interpreter without any library.
    pub fn new() -> Vm {
        let mut heap = Heap::default();
        heap.set_budget(usize::MAX);
        let globals = heap.table(super::table::Table::default()).unwrap_or(TableId(0));
        let events = Events::new(&mut heap);
        Vm {
            heap,
            thread: Thread::default(),
            waiting: Vec::new(),
            globals,
            string_metatable: None,
            events,
            out: Vec::new(),
            roots: Vec::new(),
            depth: 0,
            work_left: u64::MAX,
            work_given: 0,
            session: crate::library::Session::default(),
        }
    }

    /// Begins a run with a fresh budget.
    pub fn begin(&mut self, budget: Budget) {
        self.clear_run();
        self.heap.set_budget(budget.memory_bytes);
        self.work_left = budget.instructions;
        self.give_work();
    }

    /// Forgets the frames and registers of a run, however it ended.
    pub fn clear_run(&mut self) {
        if let Some(main) = self.waiting.drain(..).next() {
            self.thread = main;
        }
        // A library may have kept a closure of a call that failed.
        self.close_from(0);
        let thread = &mut self.thread;
        thread.frames.clear();
        thread.frames.shrink_to(STACK_KEPT);
        thread.top = 0;
        // What few scripts need is not cleared for all of them, nor kept.
        thread.stack.truncate(STACK_KEPT);
        thread.stack.shrink_to(8 * STACK_KEPT);
        thread.stack.fill(Value::Nil);
        self.out = Vec::new();
        self.depth = 0;
    }

    fn give_work(&mut self) {
        self.work_given = WORK_PER_LOOK.min(i64::try_from(self.work_left).unwrap_or(i64::MAX));
        self.heap.strings.set_meter(self.work_given);
    }

    /// Counts work, and looks at the budget and the host when it is time.
    #[inline]
    pub fn charge(&mut self, host: &mut dyn Host, work: i64) -> Result<(), Raise> {
        self.heap.strings.charge(work);
        if self.heap.strings.meter() < 0 { self.look(host) } else { Ok(()) }
    }

    /// A command may have taken any time, and brought any amount of data, so the host is asked after each.
    pub fn look_after_call(&mut self, host: &mut dyn Host) -> Result<(), Raise> {
        if let Some(interruption) = host.interruption() {
            return Err(Raise::Abort(Cause::Interrupted, Some(interruption)));
        }
        if let Some(bytes) = host.memory_budget() {
            self.heap.raise_budget(bytes);
        }
        self.charge(host, WORK_PER_COMMAND)
    }

    #[cold]
    fn look(&mut self, host: &mut dyn Host) -> Result<(), Raise> {
        let done = self.work_given.saturating_sub(self.heap.strings.meter());
        self.work_left = self.work_left.saturating_sub(u64::try_from(done).unwrap_or_default());
        if let Some(interruption) = host.interruption() {
            return Err(Raise::Abort(Cause::Interrupted, Some(interruption)));
        }
        if self.work_left == 0 {
            return Err(Raise::Abort(Cause::Instructions, None));
        }
        self.give_work();
        Ok(())
    }

    /// Collects what nobody reaches, if enough was made. `extent` registers are in use. Functions of ours that call back keep what they
    /// still need in registers, since this may run then.
    #[inline]
    pub fn collect_if_due(&mut self, extent: usize) {
        if self.heap.wants_collection() {
            self.collect(extent);
        }
    }

    pub fn collect(&mut self, extent: usize) {
        let end = extent.max(self.thread.extent()).min(self.thread.stack.len());
        if let Some(stale) = self.thread.stack.get_mut(end..) {
            stale.fill(Value::Nil);
        }
        let stacks = self.waiting.iter().map(Thread::bytes).sum::<usize>() + self.thread.bytes();
        self.heap.begin_collection(stacks);
        self.thread.mark(&mut self.heap);
        for thread in &self.waiting {
            thread.mark(&mut self.heap);
        }
        for thread in [&self.thread].into_iter().chain(&self.waiting) {
            if thread.id != MAIN_THREAD {
                self.heap.mark(Value::Coroutine(super::value::CoroutineId(thread.id)));
            }
        }
        self.heap.mark(Value::Table(self.globals));
        for &value in self.out.iter().chain(&self.roots) {
            self.heap.mark(value);
        }
        for value in self.session.held() {
            self.heap.mark(value);
        }
        self.heap.finish_collection();
    }

    // ---- Registers ----

    #[inline]
    pub fn register(&self, place: usize) -> Value {
        self.thread.stack.get(place).copied().unwrap_or_default()
    }

    #[inline]
    pub fn set_register(&mut self, place: usize, value: Value) {
        if let Some(register) = self.thread.stack.get_mut(place) {
            *register = value;
        }
    }

    /// Makes sure that there are registers up to `end`.
    #[inline]
    pub fn ensure_stack(&mut self, end: usize) -> Result<(), Raise> {
        if end > self.thread.stack.len() { self.grow_stack(end) } else { Ok(()) }
    }

    #[cold]
    fn grow_stack(&mut self, end: usize) -> Result<(), Raise> {
        let size = end.next_power_of_two().max(STACK_KEPT);
        self.heap.take((size - self.thread.stack.len()) * size_of::<Value>())?;
        self.thread.stack.resize(size, Value::Nil);
        Ok(())
    }

    /// Works on a string while the rest of the interpreter can be used: the string is out of the heap so long.
    pub fn with_text<T>(
        &mut self,
        text: super::value::Str,
        work: impl FnOnce(&mut Vm, &[u8]) -> T,
    ) -> T {
        let bytes = self.heap.strings.lend(text);
        let result = work(self, &bytes);
        self.heap.strings.take_back(text, bytes);
        result
    }

    // ---- Captured variables ----

    /// The variable that stands in a register, shared by all closures that capture it.
    pub fn capture(&mut self, place: usize) -> Result<u32, Raise> {
        let at = self.thread.open.partition_point(|&(open, _)| open < place);
        if let Some(&(open, variable)) = self.thread.open.get(at)
            && open == place
        {
            return Ok(variable);
        }
        let state = Variable::Open { thread: self.thread.id, place: super::number::id(place) };
        let variable = self.heap.variable(state)?;
        self.thread.open.insert(at, (place, variable));
        Ok(variable)
    }

    /// Lets the captured variables from a register on live on without it.
    pub fn close_from(&mut self, place: usize) {
        while let Some(&(open, variable)) = self.thread.open.last()
            && open >= place
        {
            self.thread.open.pop();
            let value = self.register(open);
            if let Some(state) = self.heap.variables.get_mut(variable) {
                *state = Variable::Closed(value);
            }
        }
    }

    fn thread_of(&mut self, thread: u32) -> Option<&mut Thread> {
        if thread == self.thread.id {
            return Some(&mut self.thread);
        }
        match self.waiting.iter().position(|waiting| waiting.id == thread) {
            Some(at) => self.waiting.get_mut(at),
            None => self.heap.coroutines.get_mut(thread),
        }
    }

    pub fn variable(&mut self, variable: u32) -> Value {
        match self.heap.variables.get(variable) {
            Some(&Variable::Closed(value)) => value,
            Some(&Variable::Open { thread, place }) => self
                .thread_of(thread)
                .and_then(|thread| thread.stack.get(place as usize).copied())
                .unwrap_or_default(),
            None => Value::Nil,
        }
    }

    pub fn set_variable(&mut self, variable: u32, value: Value) {
        match self.heap.variables.get_mut(variable) {
            Some(Variable::Closed(place)) => *place = value,
            Some(&mut Variable::Open { thread, place }) => {
                let register =
                    self.thread_of(thread).and_then(|thread| thread.stack.get_mut(place as usize));
                if let Some(register) = register {
                    *register = value;
                }
            }
            None => {}
        }
    }
}
