//! Runs scripts and functions: one of these per worker thread.

use std::collections::HashMap;
use std::sync::Arc;

use larder_base::rng::Rng;
use larder_protocol::Reply;

use crate::error::{Cause, ScriptError};
use crate::functions::Library;
use crate::host::{Budget, Host, Interruption};
use crate::library::register::Registered;
use crate::library::reply::{Field, write_result};
use crate::library::{Purpose, install, loading_globals, put};
use crate::lua::c_string::until_zero;
use crate::lua::heap::{Closure, Function};
use crate::lua::number::count;
use crate::lua::op::Prototype;
use crate::lua::{Raise, Table, TableId, Value, Vm};
use crate::scripts::{Script, ScriptDigest};

/// Scripts whose constants an interpreter keeps; with more it begins anew, which takes less than a tenth of a millisecond.
const LOADED_SCRIPTS_MAX: usize = 1000;
/// Bytes of what it keeps for them.
const LOADED_BYTES_MAX: usize = 2 * larder_base::limits::MIB;

/// An interpreter with all libraries of scripts. It can go from thread to thread.
///
/// Between two scripts nothing is left but the libraries and the constants of known scripts, all read-only. Each library of functions
/// has an interpreter of its own within, since its variables live on from call to call.
#[derive(Debug)]
pub struct Interpreter {
    version: Box<str>,
    /// Gives each run the seed of its `math.random`.
    seeds: Rng,
    vm: Vm,
    /// Bytes that the libraries take.
    base_bytes: usize,
    scripts: HashMap<ScriptDigest, Arc<Function>>,
    libraries: HashMap<Vec<u8>, LoadedLibrary>,
    /// The sum over `libraries`. A call changes only its own part, so that its cost does not grow with their number.
    library_bytes: Footprint,
}

/// What a virtual machine keeps between two runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Footprint {
    live: usize,
    spare: usize,
}

impl Footprint {
    fn of(vm: &Vm) -> Footprint {
        let spare = vm.heap.spare_bytes() + vm.thread.bytes() + vm.session.reply.capacity();
        Footprint { live: vm.heap.live(), spare }
    }

    /// Replaces one part of this sum.
    fn change(&mut self, old: Footprint, new: Footprint) {
        self.live = self.live + new.live - old.live;
        self.spare = self.spare + new.spare - old.spare;
    }
}

/// A library of functions that is ready to be called.
#[derive(Debug)]
struct LoadedLibrary {
    library: Arc<Library>,
    vm: Vm,
    functions: Vec<Registered>,
    /// The largest memory budget that one of its calls has had.
    largest_budget: usize,
}

/// Keys and arguments of a call.
#[derive(Clone, Copy, Debug)]
pub struct Arguments<'a> {
    /// `KEYS`, or a function's first argument.
    pub keys: &'a [&'a [u8]],
    /// `ARGV`, or a function's second argument.
    pub values: &'a [&'a [u8]],
}

impl Interpreter {
    /// An interpreter whose scripts read `version` as `redis.REDIS_VERSION`, and whose random numbers follow from `seed`.
    #[must_use]
    pub fn new(version: &str, seed: u64) -> Interpreter {
        let vm = script_vm(version);
        Interpreter {
            version: version.into(),
            seeds: Rng::new(seed),
            base_bytes: vm.heap.used(),
            vm,
            scripts: HashMap::new(),
            libraries: HashMap::new(),
            library_bytes: Footprint::default(),
        }
    }

    /// Runs a script and writes what it returns.
    ///
    /// # Errors
    /// If it fails or uses up its budget: then nothing is written, and the error's text is the reply.
    pub fn run(
        &mut self,
        script: &Script,
        arguments: Arguments<'_>,
        host: &mut dyn Host,
        budget: Budget,
        reply: &mut Reply<'_>,
    ) -> Result<(), ScriptError> {
        let name = script.digest().as_bytes();
        let function = match self.scripts.get(script.digest()) {
            Some(function) => Arc::clone(function),
            None => self.load(script).map_err(|raise| describe(&self.vm, raise, name))?,
        };
        let vm = &mut self.vm;
        vm.begin(budget);
        vm.session.renew(&mut self.seeds);
        let start = reply.len();
        let done = run_script(vm, host, &function, arguments)
            .and_then(|result| answer(vm, host, result, reply))
            .map_err(|raise| describe(vm, raise, name))
            .and_then(|error| error.map_or(Ok(()), Err));
        vm.clear_run();
        vm.heap.reset();
        if done.is_err() {
            reply.truncate(start);
        }
        done
    }

    /// Makes the constants of a script values that stay.
    fn load(&mut self, script: &Script) -> Result<Arc<Function>, Raise> {
        let kept = self.vm.heap.used().saturating_sub(self.base_bytes);
        if self.scripts.len() >= LOADED_SCRIPTS_MAX || kept > LOADED_BYTES_MAX {
            self.forget_scripts();
        }
        self.vm.begin(Budget { memory_bytes: usize::MAX, ..Budget::default() });
        let function = self.vm.heap.load(&script.prototype)?;
        self.vm.heap.seal();
        self.scripts.insert(*script.digest(), Arc::clone(&function));
        Ok(function)
    }

    /// Lets go of what is kept for scripts, for SCRIPT FLUSH.
    pub fn forget_scripts(&mut self) {
        self.vm = script_vm(&self.version);
        self.scripts.clear();
    }

    /// Calls a function of a library and writes what it returns. The library's variables are those that earlier calls on this
    /// interpreter have left, and count as the call's memory. After a call that was cut short the library starts anew.
    ///
    /// # Errors
    /// As [`Interpreter::run`].
    pub fn call(
        &mut self,
        library: &Arc<Library>,
        function: &[u8],
        arguments: Arguments<'_>,
        host: &mut dyn Host,
        budget: Budget,
        reply: &mut Reply<'_>,
    ) -> Result<(), ScriptError> {
        let is_current = |loaded: &LoadedLibrary| Arc::ptr_eq(&loaded.library, library);
        if !self.libraries.get(library.name()).is_some_and(is_current) {
            let (vm, functions) = load_library(&self.version, &library.prototype, host)?;
            let library = Arc::clone(library);
            let name = library.name().to_vec();
            self.libraries
                .insert(name, LoadedLibrary { library, vm, functions, largest_budget: 0 });
            self.count_libraries();
        }
        let found = self.libraries.get_mut(library.name()).and_then(|loaded| {
            let known = loaded.functions.iter().find(|known| known.name == function)?;
            Some((known.callback, &mut loaded.vm, &mut loaded.largest_budget))
        });
        let Some((callback, vm, largest_budget)) = found else {
            return Err(ScriptError::new(Cause::Load, "ERR Function not found"));
        };
        let before = Footprint::of(vm);
        vm.begin(budget);
        // An earlier call may have kept data that only its larger budget had room for. That must not end this call.
        vm.heap.raise_budget(vm.heap.charged().saturating_mul(2).min(*largest_budget));
        vm.session.renew(&mut self.seeds);
        let start = reply.len();
        let done = call_function(vm, host, callback, arguments)
            .and_then(|result| answer(vm, host, result, reply))
            .map_err(|raise| describe(vm, raise, function))
            .and_then(|error| error.map_or(Ok(()), Err));
        vm.clear_run();
        vm.session.arguments = Default::default();
        *largest_budget = vm.heap.budget().max(*largest_budget);
        let is_abort =
            |cause| matches!(cause, Cause::Memory | Cause::Instructions | Cause::Interrupted);
        if done.as_ref().is_err_and(|error| is_abort(error.cause())) {
            // Its coroutines are torn, and its variables may be what fills the memory.
            self.libraries.remove(library.name());
            self.library_bytes.change(before, Footprint::default());
        } else {
            if vm.heap.has_much_garbage() {
                vm.collect(0);
            }
            self.library_bytes.change(before, Footprint::of(vm));
        }
        if done.is_err() {
            reply.truncate(start);
        }
        done
    }

    /// Lets go of libraries that `is_known` does not confirm, after FUNCTION DELETE and its like.
    pub fn keep_libraries(&mut self, is_known: impl Fn(&Arc<Library>) -> bool) {
        self.libraries.retain(|_, loaded| is_known(&loaded.library));
        self.count_libraries();
    }

    fn count_libraries(&mut self) {
        self.library_bytes = Footprint::default();
        for loaded in self.libraries.values() {
            self.library_bytes.change(Footprint::default(), Footprint::of(&loaded.vm));
        }
    }

    /// Bytes that it keeps for scripts between two runs.
    #[must_use]
    pub fn script_bytes(&self) -> usize {
        self.vm.heap.used()
    }

    /// Bytes that it keeps for libraries of functions, as their last collections found.
    #[must_use]
    pub fn function_bytes(&self) -> usize {
        self.library_bytes.live
    }

    /// Bytes that it keeps only to make the next run faster.
    #[must_use]
    pub fn spare_bytes(&self) -> usize {
        self.library_bytes.spare + Footprint::of(&self.vm).spare
    }

    /// Frees the part of them that only large runs need.
    pub fn shrink(&mut self) {
        for vm in self.libraries.values_mut().map(|loaded| &mut loaded.vm).chain([&mut self.vm]) {
            vm.heap.shrink();
            vm.session.reply = Vec::new();
        }
        self.count_libraries();
    }
}

/// An interpreter for EVAL. Its libraries always fit: there is no limit yet.
fn script_vm(version: &str) -> Vm {
    let mut vm = Vm::new();
    let _ = install(&mut vm, version, Purpose::Scripts).and_then(|()| {
        let globals = vm.globals;
        // Places for the arguments, so that setting them never moves anything.
        put(&mut vm, globals, "KEYS", Value::Bool(false))?;
        put(&mut vm, globals, "ARGV", Value::Bool(false))
    });
    vm.heap.protect_all();
    vm.heap.seal();
    vm
}

/// Runs the code of a library; gives the interpreter that now holds its variables, and what it registered.
pub(crate) fn load_library(
    version: &str,
    prototype: &Arc<Prototype>,
    host: &mut dyn Host,
) -> Result<(Vm, Vec<Registered>), ScriptError> {
    let mut vm = Vm::new();
    let mut run = || -> Result<(), Raise> {
        install(&mut vm, version, Purpose::Functions)?;
        vm.heap.protect_all();
        let loading = loading_globals(&mut vm, version)?;
        let function = vm.heap.load(prototype)?;
        vm.heap.seal();
        vm.begin(Budget { instructions: LOAD_INSTRUCTIONS_MAX, ..Budget::default() });
        let globals = std::mem::replace(&mut vm.globals, loading);
        vm.session.is_loading = true;
        let done = start(&mut vm, host, &function);
        vm.session.is_loading = false;
        vm.globals = globals;
        done.map(|_| ())
    };
    if let Err(raise) = run() {
        let reason = match raise {
            Raise::Abort(Cause::Instructions | Cause::Interrupted, _) => {
                b"ERR FUNCTION LOAD timeout".to_vec()
            }
            other => error_text(&vm, other).0,
        };
        let text = [b"ERR Error registering functions: ", &reason[..]].concat();
        return Err(ScriptError::new(Cause::Load, text));
    }
    let functions = std::mem::take(&mut vm.session.registered);
    vm.roots = functions.iter().map(|known| known.callback).collect();
    vm.clear_run();
    vm.collect(0);
    vm.heap.exempt_all();
    Ok((vm, functions))
}

/// Instructions that a library may take to register its functions: about half a second.
const LOAD_INSTRUCTIONS_MAX: u64 = 100_000_000;

/// Calls a whole chunk.
fn start(vm: &mut Vm, host: &mut dyn Host, function: &Arc<Function>) -> Result<Value, Raise> {
    let closure = Closure::Lua { function: Arc::clone(function), upvalues: Box::default() };
    let closure = vm.heap.closure(closure)?;
    vm.call_value(host, Value::Function(closure), &[])
}

fn run_script(
    vm: &mut Vm,
    host: &mut dyn Host,
    function: &Arc<Function>,
    arguments: Arguments<'_>,
) -> Result<Value, Raise> {
    let [keys, values] = argument_tables(vm, arguments)?;
    let globals = vm.globals;
    put(vm, globals, "KEYS", keys)?;
    put(vm, globals, "ARGV", values)?;
    start(vm, host, function)
}

fn call_function(
    vm: &mut Vm,
    host: &mut dyn Host,
    callback: Value,
    arguments: Arguments<'_>,
) -> Result<Value, Raise> {
    let tables = argument_tables(vm, arguments)?;
    vm.call_value(host, callback, &tables)
}

fn argument_tables(vm: &mut Vm, arguments: Arguments<'_>) -> Result<[Value; 2], Raise> {
    let keys = list(vm, arguments.keys)?;
    let values = list(vm, arguments.values)?;
    vm.session.arguments = [keys, values];
    Ok([keys, values])
}

fn list(vm: &mut Vm, texts: &[&[u8]]) -> Result<Value, Raise> {
    let table = vm.heap.table(Table::with_sizes(texts.len(), 0))?;
    for (at, text) in texts.iter().enumerate() {
        let text = vm.heap.string(text)?;
        vm.heap.put(table, Value::Number(count(at + 1)), text)?;
    }
    Ok(Value::Table(table))
}

/// Writes what code returned, unless that is an error.
fn answer(
    vm: &mut Vm,
    host: &mut dyn Host,
    result: Value,
    reply: &mut Reply<'_>,
) -> Result<Option<ScriptError>, Raise> {
    if let Value::Table(table) = result
        && let Value::Str(text) = vm.heap.get(table, vm.session.fields.name(Field::Err))
    {
        let text = until_zero(vm.heap.strings.bytes(text)).to_vec();
        return Ok(Some(ScriptError::new(cause_of(vm, table), text)));
    }
    write_result(vm, host, result, reply).map(|()| None)
}

// ---- Errors ----

/// Where an error that is a table comes from.
fn cause_of(vm: &Vm, table: TableId) -> Cause {
    let is_counted = vm.heap.get(table, vm.session.fields.name(Field::Counted)).is_true();
    if is_counted { Cause::Command } else { Cause::Raised }
}

/// The text of an error, and whether the server has counted it already.
fn error_text(vm: &Vm, raise: Raise) -> (Vec<u8>, Cause) {
    let text = |text: &str| text.as_bytes().to_vec();
    match raise {
        Raise::Error(Value::Table(table)) => {
            let cause = cause_of(vm, table);
            match vm.heap.get(table, vm.session.fields.name(Field::Err)) {
                Value::Str(message) => (vm.heap.strings.bytes(message).to_vec(), cause),
                // Here redis-server 7.0.15 dies.
                _ => (text("ERR unknown error"), cause),
            }
        }
        Raise::Error(value) => {
            let mut message = text("ERR ");
            match value {
                Value::Str(value) => message.extend_from_slice(vm.heap.strings.bytes(value)),
                Value::Number(value) => crate::lua::number::write(&mut message, value),
                Value::Bool(value) => message.extend_from_slice(value.to_string().as_bytes()),
                other => message.extend_from_slice(other.type_name().as_bytes()),
            }
            (message, Cause::Raised)
        }
        Raise::Abort(cause, interruption) => {
            let message = match (cause, interruption) {
                (_, Some(Interruption::Killed)) => "ERR Script killed by user with SCRIPT KILL...",
                (_, Some(Interruption::TimeLimit)) => "ERR Script ran for too long",
                (_, Some(Interruption::Failover)) => {
                    "TRYAGAIN Script was ended for a failover, and has changed nothing"
                }
                (_, Some(Interruption::Busy)) => {
                    "ERR Script was ended because it kept other clients waiting (see cluster-end-busy-scripts)"
                }
                (_, Some(Interruption::Demotion)) => {
                    "ERR Script was ended by a failover, and its writes are discarded"
                }
                (Cause::Memory, None) => "ERR Script used up its memory (see script-memory-limit)",
                _ => "ERR Script used up its instructions",
            };
            (text(message), cause)
        }
        Raise::Yield => (text("ERR attempt to yield from outside a coroutine"), Cause::Raised),
    }
}

/// The error reply for an error that nothing caught. Its frames are still there, so the place is known.
fn describe(vm: &Vm, raise: Raise, name: &[u8]) -> ScriptError {
    let (mut text, cause) = error_text(vm, raise);
    text.truncate(until_zero(&text).len());
    text.extend_from_slice(b" script: ");
    text.extend_from_slice(name);
    // The place is that of the function that failed or, if it is one of ours, of its caller.
    let level = usize::from(vm.is_native_at(0));
    let (source, line) = match vm.position(level) {
        Some(position) => (position.source, i64::from(position.line)),
        None => (b"=[C]".as_slice().into(), -1),
    };
    text.extend_from_slice(b", on ");
    text.extend_from_slice(&source);
    text.extend_from_slice(format!(":{line}.").as_bytes());
    ScriptError::new(cause, text)
}
