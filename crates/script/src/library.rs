//! What scripts find in their globals. Every table here is read-only for them, so what one script sees no other has changed.

mod base;
mod bits;
mod cjson;
mod cmsgpack;
mod coroutine;
mod format;
mod math;
mod os;
mod packing;
mod pattern;
mod redis;
pub mod register;
pub mod reply;
mod string;
mod table;

use larder_base::rng::Rng;
use larder_protocol::Version;

pub use base::{NEXT, NEXT_INDEX};

use crate::host::Host;
use crate::lua::{Args, Native, Raise, Returned, Table, TableId, Value, Vm};

/// What the libraries keep for one run.
#[derive(Debug, Default)]
pub struct Session {
    /// The dialect in which commands answer the script.
    pub version: Version,
    pub random: math::Random,
    pub cjson: cjson::Settings,
    pub cjson_instances: Vec<cjson::Settings>,
    /// A library of functions is being loaded: only then it can register any.
    pub is_loading: bool,
    /// What it has registered.
    pub registered: Vec<register::Registered>,
    /// Room for the reply of one command.
    pub reply: Vec<u8>,
    /// Names that replies are made of; they stay.
    pub fields: reply::Fields,
    /// `KEYS` and `ARGV`, or what stands for them.
    pub arguments: [Value; 2],
    /// Compiled patterns, which stay from run to run.
    pub patterns: pattern::Cache,
}

impl Session {
    /// Begins another run, in which nothing of the last is left.
    pub fn renew(&mut self, seeds: &mut Rng) {
        self.version = Version::Resp2;
        self.random = math::Random::new(seeds.next_u64());
        self.cjson = cjson::Settings::default();
        self.cjson_instances.clear();
        self.arguments = [Value::Nil; 2];
    }

    /// Values that the run still needs.
    pub fn held(&self) -> impl Iterator<Item = Value> + use<> {
        let callbacks: Vec<Value> = self.registered.iter().map(|known| known.callback).collect();
        self.arguments.into_iter().chain(callbacks)
    }
}

/// A library: functions of ours by their names.
pub type Functions = [(&'static str, &'static Native)];

/// The kind of code that will use the globals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// EVAL and its like.
    Scripts,
    /// One library of functions.
    Functions,
}

/// Puts everything into the globals of a new interpreter, makes it read-only and keeps it for good.
pub fn install(vm: &mut Vm, version: &str, purpose: Purpose) -> Result<(), Raise> {
    let globals = vm.globals;
    vm.session.fields = reply::Fields::new(vm)?;
    add(vm, globals, base::FUNCTIONS)?;
    let string = library(vm, "string", string::FUNCTIONS)?;
    library(vm, "table", table::FUNCTIONS)?;
    library(vm, "coroutine", coroutine::FUNCTIONS)?;
    library(vm, "bit", bits::FUNCTIONS)?;
    library(vm, "struct", packing::FUNCTIONS)?;
    library(vm, "os", os::FUNCTIONS)?;
    cjson::install(vm)?;
    cmsgpack::install(vm)?;
    let math = library(vm, "math", math::FUNCTIONS)?;
    put(vm, math, "pi", Value::Number(std::f64::consts::PI))?;
    put(vm, math, "huge", Value::Number(f64::INFINITY))?;
    redis::install(vm, version, purpose == Purpose::Scripts)?;
    put(vm, globals, "_G", Value::Table(globals))?;
    let version = vm.heap.string(b"Lua 5.1")?;
    put(vm, globals, "_VERSION", version)?;
    let metatable = vm.heap.table(Table::default())?;
    put(vm, metatable, "__index", Value::Table(string))?;
    vm.string_metatable = Some(metatable);
    let guard = guard(vm)?;
    if let Some(globals) = vm.heap.tables.get_mut(globals.0) {
        globals.metatable = Some(guard);
    }
    Ok(())
}

/// The globals of a library of functions while it is loaded: `redis`, which is also `server`, with little in it.
pub fn loading_globals(vm: &mut Vm, version: &str) -> Result<TableId, Raise> {
    let redis = redis::loading_table(vm, version)?;
    let globals = vm.heap.table(Table::default())?;
    put(vm, globals, "redis", Value::Table(redis))?;
    put(vm, globals, "server", Value::Table(redis))?;
    let guard = guard(vm)?;
    for table in [redis, globals] {
        if let Some(table) = vm.heap.tables.get_mut(table.0) {
            (table.metatable, table.is_read_only) = (Some(guard), true);
        }
    }
    Ok(globals)
}

/// The metatable of globals, by which a name that is not there is an error.
fn guard(vm: &mut Vm) -> Result<TableId, Raise> {
    static MISSING: Native = Native { name: "missing global", run: missing_global };
    let guard = vm.heap.table(Table::default())?;
    put(vm, guard, "__index", Value::Native(&MISSING))?;
    Ok(guard)
}

fn missing_global(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Result<Returned, Raise> {
    let name = match vm.arg(args, 1) {
        Value::Str(_) | Value::Number(_) => {
            let name = vm.string_arg(args, 1)?;
            String::from_utf8_lossy(vm.heap.strings.bytes(name)).into_owned()
        }
        other => other.type_name().to_owned(),
    };
    Err(vm.error(&format!("Script attempted to access nonexistent global variable '{name}'")))
}

/// Makes a table of functions and a global of that name.
pub fn library(vm: &mut Vm, name: &str, functions: &Functions) -> Result<TableId, Raise> {
    let table = vm.heap.table(Table::with_sizes(0, functions.len()))?;
    add(vm, table, functions)?;
    put(vm, vm.globals, name, Value::Table(table))?;
    Ok(table)
}

/// Adds functions to a table.
pub fn add(vm: &mut Vm, table: TableId, functions: &Functions) -> Result<(), Raise> {
    for &(name, native) in functions {
        put(vm, table, name, Value::Native(native))?;
    }
    Ok(())
}

/// Sets a field by name.
pub fn put(vm: &mut Vm, table: TableId, name: &str, value: Value) -> Result<(), Raise> {
    let name = vm.heap.string(name.as_bytes())?;
    vm.heap.put(table, name, value)
}

/// The static description of a function of ours.
macro_rules! natives {
    ($($name:literal => $run:path),* $(,)?) => {
        &[$(($name, {
            static NATIVE: $crate::lua::Native = $crate::lua::Native { name: $name, run: $run };
            &NATIVE
        })),*]
    };
}
pub(crate) use natives;
