//! `redis`, which is also `server`: what a script asks of the server.

use smallvec::SmallVec;

use super::reply::{Field, read_reply, single};
use super::{Functions, natives, put};
use crate::host::{Host, LogLevel, ReplicationTargets};
use crate::lua::c_string::until_zero;
use crate::lua::number;
use crate::lua::vm::WHOLE;
use crate::lua::{Args, Raise, Returned, Table, TableId, Value, Vm};
use crate::scripts::ScriptDigest;
use larder_protocol::{Reply, Version};
use sha1::{Digest, Sha1};

/// What scripts have and functions have not.
const SCRIPT_FUNCTIONS: &Functions = natives! {
    "breakpoint" => breakpoint,
    "debug" => debug,
    "replicate_commands" => replicate_commands,
};

/// What is there while a library of functions is loaded.
const LOADING_FUNCTIONS: &Functions = natives! {
    "log" => log,
    "register_function" => super::register::register_function,
};

/// The functions of `redis` that scripts and functions have.
const FUNCTIONS: &Functions = natives! {
    "acl_check_cmd" => acl_check_cmd,
    "call" => call,
    "error_reply" => error_reply,
    "log" => log,
    "pcall" => pcall,
    "set_repl" => set_repl,
    "setresp" => set_resp,
    "sha1hex" => sha1_hex,
    "status_reply" => status_reply,
};

const LOG_LEVELS: [(&str, f64); 4] =
    [("LOG_DEBUG", 0.0), ("LOG_VERBOSE", 1.0), ("LOG_NOTICE", 2.0), ("LOG_WARNING", 3.0)];

const REPLICATION_TARGETS: [(&str, f64); 5] = [
    ("REPL_NONE", 0.0),
    ("REPL_AOF", 1.0),
    ("REPL_SLAVE", 2.0),
    ("REPL_REPLICA", 2.0),
    ("REPL_ALL", 3.0),
];

type Done = Result<Returned, Raise>;

/// Makes the globals `redis` and `server` for scripts or for functions.
pub fn install(vm: &mut Vm, version: &str, for_scripts: bool) -> Result<(), Raise> {
    let table = super::library(vm, "redis", FUNCTIONS)?;
    if for_scripts {
        super::add(vm, table, SCRIPT_FUNCTIONS)?;
    }
    for (name, value) in REPLICATION_TARGETS {
        put(vm, table, name, Value::Number(value))?;
    }
    describe(vm, table, version)?;
    let globals = vm.globals;
    put(vm, globals, "server", Value::Table(table))
}

/// The table `redis` that a library of functions has while it is loaded.
pub fn loading_table(vm: &mut Vm, version: &str) -> Result<TableId, Raise> {
    let table = vm.heap.table(Table::default())?;
    super::add(vm, table, LOADING_FUNCTIONS)?;
    describe(vm, table, version)?;
    Ok(table)
}

/// Log levels and the version.
fn describe(vm: &mut Vm, table: TableId, version: &str) -> Result<(), Raise> {
    for (name, value) in LOG_LEVELS {
        put(vm, table, name, Value::Number(value))?;
    }
    let text = vm.heap.string(version.as_bytes())?;
    put(vm, table, "REDIS_VERSION", text)?;
    put(vm, table, "REDIS_VERSION_NUM", Value::Number(version_number(version)))
}

/// `7.0.15` as 0x0007000f.
fn version_number(version: &str) -> f64 {
    let part = |value: u32, part: &str| value << 8 | part.parse().unwrap_or(0);
    f64::from(version.split('.').take(3).fold(0, part))
}

/// An error as scripts know it: a table with the text in `err`.
pub fn error_table(vm: &mut Vm, text: &[u8], is_counted: bool) -> Result<Value, Raise> {
    let table = vm.heap.table(Table::default())?;
    let text = vm.heap.string(text)?;
    vm.heap.put(table, vm.session.fields.name(Field::Err), text)?;
    if is_counted {
        vm.heap.put(table, vm.session.fields.name(Field::Counted), Value::Bool(true))?;
    }
    Ok(Value::Table(table))
}

/// An error of a function of this table, which has no line.
pub fn refuse(vm: &mut Vm, text: &str) -> Raise {
    error_table(vm, format!("ERR {text}").as_bytes(), false)
        .map_or_else(|raise| raise, Raise::Error)
}

/// Gives `work` the arguments as a command has them: numbers with all their digits.
fn with_command<T>(
    vm: &mut Vm,
    args: Args,
    work: impl FnOnce(&[&[u8]]) -> T,
) -> Result<T, &'static str> {
    if args.count == 0 {
        return Err("Please specify at least one argument for this redis lib call");
    }
    let values = vm.thread.stack.get(args.base..args.base + args.count).unwrap_or_default();
    let mut numbers = Vec::new();
    let mut ends = SmallVec::<[usize; 16]>::new();
    for value in values {
        match value {
            Value::Str(_) => {}
            Value::Number(value) => number::write_exact(&mut numbers, *value),
            _ => return Err("Lua redis lib command arguments must be strings or integers"),
        }
        ends.push(numbers.len());
    }
    let mut command = SmallVec::<[&[u8]; 16]>::new();
    let mut from = 0;
    for (value, &end) in values.iter().zip(&ends) {
        command.push(match value {
            Value::Str(text) => vm.heap.strings.bytes(*text),
            _ => numbers.get(from..end).unwrap_or_default(),
        });
        from = end;
    }
    Ok(work(&command))
}

/// Runs a command and gives its reply as a value, and whether that is an error.
fn run(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Result<(Value, bool), Raise> {
    let version = vm.session.version;
    let mut buffer = std::mem::take(&mut vm.session.reply);
    buffer.clear();
    let done = with_command(vm, args, |command| {
        host.call(command, &mut Reply::new(&mut buffer, version));
    });
    let result = match done {
        Ok(()) => {
            let is_error = buffer.first() == Some(&b'-');
            vm.look_after_call(host)?;
            read_reply(vm, &buffer).map(|value| (value, is_error))
        }
        Err(reason) => {
            error_table(vm, format!("ERR {reason}").as_bytes(), false).map(|error| (error, true))
        }
    };
    // A long reply's memory is not kept.
    if buffer.capacity() <= 64 * larder_base::limits::KIB {
        vm.session.reply = buffer;
    }
    result
}

fn call(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    match run(vm, host, args)? {
        (error, true) => Err(Raise::Error(error)),
        (value, false) => Ok(Returned::One(value)),
    }
}

fn pcall(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    run(vm, host, args).map(|(value, _)| Returned::One(value))
}

fn acl_check_cmd(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    match with_command(vm, args, |command| host.may_run(command)) {
        Ok(Some(allowed)) => Ok(Returned::One(Value::Bool(allowed))),
        Ok(None) => Err(refuse(vm, "Invalid command passed to redis.acl_check_cmd()")),
        Err(reason) => Err(refuse(vm, reason)),
    }
}

fn error_reply(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let text = match vm.arg(args, 0) {
        Value::Str(_) if args.count == 1 => {
            let text = vm.string_arg(args, 0)?;
            until_zero(vm.heap.strings.bytes(text)).to_vec()
        }
        _ => {
            let error = error_table(vm, b"ERR wrong number or type of arguments", false)?;
            return Ok(Returned::One(error));
        }
    };
    let text = text.strip_prefix(b"-").unwrap_or(&text);
    // A single word is no error code.
    let blank = text.iter().position(|&byte| byte == b' ');
    let (code, mut message) = blank.map_or((b"ERR ".as_slice(), text), |at| text.split_at(at + 1));
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = message {
        message = rest;
    }
    error_table(vm, &[code, message].concat(), false).map(Returned::One)
}

fn status_reply(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let text = match vm.arg(args, 0) {
        text @ Value::Str(_) if args.count == 1 => text,
        _ => {
            let error = error_table(vm, b"ERR wrong number or type of arguments", false)?;
            return Ok(Returned::One(error));
        }
    };
    single(vm, Field::Ok, text).map(Returned::One)
}

/// A digest in parts, between which the script can be stopped.
fn digest(vm: &mut Vm, host: &mut dyn Host, text: &[u8]) -> Result<ScriptDigest, Raise> {
    let mut sha1 = Sha1::new();
    for part in text.chunks(256 * larder_base::limits::KIB) {
        sha1.update(part);
        vm.charge(host, WORK_PER_DIGEST_PART)?;
    }
    Ok(ScriptDigest::from_sha1(sha1))
}

/// What a part of a digest costs, in instructions.
const WORK_PER_DIGEST_PART: i64 = 20_000;

fn sha1_hex(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    if args.count != 1 {
        return Err(refuse(vm, "wrong number of arguments"));
    }
    let digest = match vm.arg(args, 0) {
        Value::Str(_) | Value::Number(_) => {
            let text = vm.string_arg(args, 0)?;
            vm.with_text(text, |vm, text| digest(vm, host, text))?
        }
        // C takes what is no string for an empty one.
        _ => ScriptDigest::of(b""),
    };
    vm.heap.string(digest.as_bytes()).map(Returned::One)
}

fn log(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    if args.count < 2 {
        return Err(refuse(vm, "redis.log() requires two arguments or more."));
    }
    let Value::Number(level) = vm.arg(args, 0) else {
        return Err(refuse(vm, "First argument must be a number (log level)."));
    };
    let level = match number::to_i64(level) {
        0 => LogLevel::Debug,
        1 => LogLevel::Verbose,
        2 => LogLevel::Notice,
        3 => LogLevel::Warning,
        _ => return Err(refuse(vm, "Invalid log level.")),
    };
    let mut message = Vec::new();
    for at in 1..args.count {
        if let Value::Str(_) | Value::Number(_) = vm.arg(args, at) {
            let part = vm.string_arg(args, at)?;
            if at > 1 {
                message.push(b' ');
            }
            vm.append(host, &mut message, part, WHOLE)?;
        }
    }
    host.log(level, &message);
    Ok(Returned::Nothing)
}

fn set_resp(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    if args.count != 1 {
        return Err(refuse(vm, "redis.setresp() requires one argument."));
    }
    vm.session.version = match vm.to_number(vm.arg(args, 0)).map(number::to_i64) {
        Some(2) => Version::Resp2,
        Some(3) => Version::Resp3,
        _ => return Err(refuse(vm, "RESP version must be 2 or 3.")),
    };
    Ok(Returned::Nothing)
}

fn set_repl(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    if args.count != 1 {
        return Err(refuse(vm, "redis.set_repl() requires one argument."));
    }
    match vm.to_number(vm.arg(args, 0)).map(number::to_i64) {
        Some(0..=2) if host.must_replicate() => {
            Err(refuse(vm, "Only REPL_ALL is allowed in no-loss mode."))
        }
        Some(flags @ 0..=3) => {
            let targets = ReplicationTargets { aof: flags & 1 != 0, replicas: flags & 2 != 0 };
            host.set_replication(targets);
            Ok(Returned::Nothing)
        }
        _ => Err(refuse(
            vm,
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    }
}

/// Effects are always what is repeated.
fn replicate_commands(_: &mut Vm, _: &mut dyn Host, _: Args) -> Done {
    Ok(Returned::One(Value::Bool(true)))
}

/// There is no debugger, so nothing stops here.
fn breakpoint(_: &mut Vm, _: &mut dyn Host, _: Args) -> Done {
    Ok(Returned::One(Value::Bool(false)))
}

fn debug(_: &mut Vm, _: &mut dyn Host, _: Args) -> Done {
    Ok(Returned::Nothing)
}
