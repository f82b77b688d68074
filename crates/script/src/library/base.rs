//! Functions without a table of their own: `pairs`, `pcall`, `tostring` and so on.

use std::sync::Arc;

use super::{Functions, natives};
use crate::host::Host;
use crate::lua::compile::{Compiled, compile_within};
use crate::lua::heap::Closure;
use crate::lua::number;
use crate::lua::syntax::{Allowance, LEVELS_MAX};
use crate::lua::vm::{Event, WHOLE};
use crate::lua::{Args, Raise, Returned, Value, Vm};

/// Values that one call can take or give: registers of a C function in Lua 5.1.
pub const VALUES_MAX: usize = 8000;
/// The work of compiling between two checks of the parser, in instructions.
const WORK_PER_PARSER_CHECK: i64 = 1000;

/// What the globals hold beside the libraries.
pub const FUNCTIONS: &Functions = natives! {
    "assert" => assert,
    "collectgarbage" => collect_garbage,
    "error" => error,
    "gcinfo" => gc_info,
    "getmetatable" => get_metatable,
    "ipairs" => ipairs,
    "load" => load,
    "loadstring" => load_string,
    "next" => next,
    "pairs" => pairs,
    "pcall" => pcall,
    "rawequal" => raw_equal,
    "rawget" => raw_get,
    "rawset" => raw_set,
    "select" => select,
    "setmetatable" => set_metatable,
    "tonumber" => to_number,
    "tostring" => to_string,
    "type" => type_of,
    "unpack" => unpack,
    "xpcall" => xpcall,
};

type Done = Result<Returned, Raise>;

fn assert(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    if vm.any_arg(args, 0)?.is_true() {
        return Ok(Returned::From(args.base));
    }
    if vm.arg(args, 1).is_nil() {
        return Err(vm.error("assertion failed!"));
    }
    let message = vm.string_arg(args, 1)?;
    let message = String::from_utf8_lossy(vm.heap.strings.bytes(message)).into_owned();
    Err(vm.error(&message))
}

fn collect_garbage(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let option = match vm.arg(args, 0) {
        Value::Nil => b"collect".to_vec(),
        _ => {
            let option = vm.string_arg(args, 0)?;
            vm.heap.strings.bytes(option).to_vec()
        }
    };
    let value = match option.as_slice() {
        b"count" => number::count(vm.heap.used()) / 1024.0,
        b"step" => return Ok(Returned::One(Value::Bool(true))),
        b"collect" => {
            vm.collect(args.base + args.count);
            0.0
        }
        b"stop" | b"restart" | b"setpause" | b"setstepmul" => 0.0,
        other => {
            let reason = format!("invalid option '{}'", String::from_utf8_lossy(other));
            return Err(vm.argument_error(args, 0, &reason));
        }
    };
    Ok(Returned::One(Value::Number(value)))
}

fn gc_info(vm: &mut Vm, _: &mut dyn Host, _: Args) -> Done {
    Ok(Returned::One(Value::Number(number::count(vm.heap.used() / 1024))))
}

fn error(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let level = vm.int_arg_or(args, 1, 1)?;
    let value = vm.arg(args, 0);
    let (Value::Str(_) | Value::Number(_), Ok(level @ 1..)) = (value, usize::try_from(level))
    else {
        return Err(Raise::Error(value));
    };
    // A number becomes a text even where there is no place to put before it.
    let message = vm.string_arg(args, 0)?;
    let mut text = vm.position(level).map(|position| position.prefix()).unwrap_or_default();
    text.extend_from_slice(vm.heap.strings.bytes(message));
    Err(vm.heap.string(&text).map_or_else(|raise| raise, Raise::Error))
}

fn get_metatable(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let value = vm.any_arg(args, 0)?;
    let Some(metatable) = vm.metatable(value) else { return Ok(Returned::One(Value::Nil)) };
    Ok(Returned::One(match vm.metamethod(value, Event::Metatable) {
        Value::Nil => Value::Table(metatable),
        shown => shown,
    }))
}

fn set_metatable(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let table = vm.table_arg(args, 0)?;
    let metatable = match vm.arg(args, 1) {
        Value::Table(id) => Some(id),
        Value::Nil if args.count > 1 => None,
        _ => return Err(vm.argument_error(args, 1, "nil or table expected")),
    };
    if !vm.metamethod(Value::Table(table), Event::Metatable).is_nil() {
        return Err(vm.error("cannot change a protected metatable"));
    }
    check_writable(vm, table)?;
    if let Some(table) = vm.heap.tables.get_mut(table.0) {
        table.metatable = metatable;
    }
    Ok(Returned::One(Value::Table(table)))
}

/// Refuses changes of what all scripts share.
pub fn check_writable(vm: &mut Vm, table: crate::lua::TableId) -> Result<(), Raise> {
    if vm.heap.tables.get(table.0).is_some_and(|table| table.is_read_only) {
        return Err(vm.plain_error("Attempt to modify a readonly table"));
    }
    Ok(())
}

fn next(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let id = vm.table_arg(args, 0)?;
    let key = vm.arg(args, 1);
    let Some(table) = vm.heap.tables.get(id.0) else { return Ok(Returned::One(Value::Nil)) };
    let Some(place) = table.place_after(key, &vm.heap.strings) else {
        return Err(vm.plain_error("invalid key to 'next'"));
    };
    Ok(match vm.heap.entry(id, place) {
        Some((key, value, _)) => {
            vm.out.extend([key, value]);
            Returned::Out
        }
        None => Returned::One(Value::Nil),
    })
}

fn pairs(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let table = vm.table_arg(args, 0)?;
    vm.out.extend([Value::Native(&NEXT), Value::Table(table), Value::Nil]);
    Ok(Returned::Out)
}

/// The iterator of `pairs`.
pub static NEXT: crate::lua::Native = crate::lua::Native { name: "next", run: next };
/// The iterator of `ipairs`.
pub static NEXT_INDEX: crate::lua::Native = crate::lua::Native { name: "ipairs", run: next_index };

fn ipairs(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let table = vm.table_arg(args, 0)?;
    vm.out.extend([Value::Native(&NEXT_INDEX), Value::Table(table), Value::Number(0.0)]);
    Ok(Returned::Out)
}

fn next_index(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let index = vm.number_arg(args, 1)? + 1.0;
    let table = vm.table_arg(args, 0)?;
    let value = vm.heap.get(table, Value::Number(index));
    if value.is_nil() {
        return Ok(Returned::Nothing);
    }
    vm.out.extend([Value::Number(index), value]);
    Ok(Returned::Out)
}

/// Redis's `pcall`: an error that is a table with a text in `err` comes back as that text.
fn pcall(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let place = args.base;
    let Some(passed) = args.count.checked_sub(1) else {
        // Redis takes its own mark for the function then.
        let message = vm.heap.string(b"attempt to call a boolean value")?;
        vm.out.extend([Value::Bool(false), message]);
        return Ok(Returned::Out);
    };
    match vm.protected_call(host, place, passed, None)? {
        Ok(()) => succeeded(vm, place),
        Err(mut value) => {
            if let Value::Table(error) = value {
                let name = vm.heap.string(b"err")?;
                if let text @ (Value::Str(_) | Value::Number(_)) = vm.heap.get(error, name) {
                    value = text;
                }
            }
            vm.out.extend([Value::Bool(false), value]);
            Ok(Returned::Out)
        }
    }
}

fn succeeded(vm: &mut Vm, place: usize) -> Done {
    vm.out.push(Value::Bool(true));
    let results = vm.thread.stack.get(place..vm.thread.top).unwrap_or_default();
    vm.out.extend_from_slice(results);
    Ok(Returned::Out)
}

fn xpcall(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let handler = vm.any_arg(args, 1)?;
    // The handler stays in its register, the function is called above it.
    let place = args.base + 2;
    let function = vm.arg(args, 0);
    vm.ensure_stack(place + 2)?;
    vm.set_register(place, function);
    vm.thread.top = place + 1;
    match vm.protected_call(host, place, 0, Some(handler))? {
        Ok(()) => succeeded(vm, place),
        Err(value) => {
            vm.out.extend([Value::Bool(false), value]);
            Ok(Returned::Out)
        }
    }
}

fn raw_equal(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let (x, y) = (vm.any_arg(args, 0)?, vm.any_arg(args, 1)?);
    Ok(Returned::One(Value::Bool(vm.heap.strings.raw_equal(x, y))))
}

fn raw_get(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let table = vm.table_arg(args, 0)?;
    let key = vm.any_arg(args, 1)?;
    Ok(Returned::One(vm.heap.get(table, key)))
}

fn raw_set(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let table = vm.table_arg(args, 0)?;
    let (key, value) = (vm.any_arg(args, 1)?, vm.any_arg(args, 2)?);
    check_writable(vm, table)?;
    vm.raw_set(table, key, value)?;
    Ok(Returned::One(Value::Table(table)))
}

fn select(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    if let Value::Str(text) = vm.arg(args, 0)
        && vm.heap.strings.bytes(text).starts_with(b"#")
    {
        return Ok(Returned::One(Value::Number(number::count(args.count - 1))));
    }
    let wanted = vm.int_arg(args, 0)?;
    let count = i64::try_from(args.count).unwrap_or(i64::MAX);
    let from = if wanted < 0 { count.saturating_add(wanted) } else { wanted.min(count) };
    match usize::try_from(from) {
        Ok(from @ 1..) => Ok(Returned::From(args.base + from)),
        _ => Err(vm.argument_error(args, 0, "index out of range")),
    }
}

fn to_number(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let base = vm.int_arg_or(args, 1, 10)?;
    if base == 10 {
        let value = vm.any_arg(args, 0)?;
        return Ok(Returned::One(vm.to_number(value).map_or(Value::Nil, Value::Number)));
    }
    let text = vm.string_arg(args, 0)?;
    let Ok(base @ 2..=36) = u32::try_from(base) else {
        return Err(vm.argument_error(args, 1, "base out of range"));
    };
    let text = vm.heap.strings.bytes(text);
    vm.heap.strings.charge_bytes(text.len());
    let value = unsigned(text, base);
    Ok(Returned::One(value.map_or(Value::Nil, |value| Value::Number(number::from_u64(value)))))
}

/// Reads a number as C's `strtoul` does, with blanks around it.
fn unsigned(text: &[u8], base: u32) -> Option<u64> {
    let (is_negative, mut digits) = number::sign_and_digits(text)?;
    if base == 16 {
        let prefixed = digits.strip_prefix(b"0x").or_else(|| digits.strip_prefix(b"0X"));
        digits = prefixed.filter(|rest| !rest.is_empty()).unwrap_or(digits);
    }
    if digits.is_empty() {
        return None;
    }
    let mut value = Some(0_u64);
    for &byte in digits {
        let digit = u64::from(char::from(byte).to_digit(base)?);
        value = value.and_then(|value| value.checked_mul(u64::from(base))?.checked_add(digit));
    }
    // What does not fit is the greatest number, whatever its sign.
    Some(value.map_or(u64::MAX, |value| if is_negative { value.wrapping_neg() } else { value }))
}

fn to_string(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let value = vm.any_arg(args, 0)?;
    vm.text_of(host, value).map(Returned::One)
}

fn type_of(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let name = vm.any_arg(args, 0)?.type_name();
    vm.heap.string(name.as_bytes()).map(Returned::One)
}

fn unpack(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Done {
    let table = vm.table_arg(args, 0)?;
    let from = vm.int_arg_or(args, 1, 1)?;
    let border = i64::try_from(vm.border(table)).unwrap_or(i64::MAX);
    let to = vm.int_arg_or(args, 2, border)?;
    if from > to {
        return Ok(Returned::Nothing);
    }
    let count = to.checked_sub(from).and_then(|more| usize::try_from(more).ok());
    match count {
        Some(more) if more + 1 + args.count <= VALUES_MAX => {}
        _ => return Err(vm.error("too many results to unpack")),
    }
    for index in from..=to {
        let value = vm.heap.get(table, Value::Number(number::from_i64(index)));
        vm.out.push(value);
    }
    Ok(Returned::Out)
}

fn load_string(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let source = vm.string_arg(args, 0)?;
    let name = if vm.arg(args, 1).is_nil() { source } else { vm.string_arg(args, 1)? };
    let (source, name) =
        (vm.heap.strings.bytes(source).to_vec(), vm.heap.strings.bytes(name).to_vec());
    load_source(vm, host, &source, &name)
}

/// Reads the source piece by piece from a function.
fn load(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let reader = vm.arg(args, 0);
    if !matches!(reader, Value::Function(_) | Value::Native(_)) {
        return Err(vm.argument_type_error(args, 0, "function"));
    }
    let name = match vm.arg(args, 1) {
        Value::Nil => b"=(load)".to_vec(),
        _ => {
            let name = vm.string_arg(args, 1)?;
            vm.heap.strings.bytes(name).to_vec()
        }
    };
    let mut source = Vec::new();
    loop {
        match vm.call_value(host, reader, &[])? {
            Value::Nil => break,
            Value::Str(piece) if vm.heap.strings.bytes(piece).is_empty() => break,
            Value::Str(piece) => vm.append(host, &mut source, piece, WHOLE)?,
            Value::Number(piece) => {
                vm.heap.check_room(source.len())?;
                number::write(&mut source, piece);
            }
            _ => return Err(vm.error("reader function must return a string")),
        }
    }
    load_source(vm, host, &source, &name)
}

/// A function of the source, or nil and why there is none. Compiled code is no source: its first byte begins no token.
fn load_source(vm: &mut Vm, host: &mut dyn Host, source: &[u8], name: &[u8]) -> Done {
    // A compiled function is a few times as large as its text.
    vm.heap.check_room(source.len().saturating_mul(8))?;
    vm.heap.strings.charge(i64::try_from(source.len() / 8).unwrap_or(i64::MAX));
    // The parser recurses on the same stack as the calls that are in progress.
    let levels = LEVELS_MAX.saturating_sub(vm.depth);
    let mut check = |tree_bytes| {
        vm.heap.check_room(tree_bytes)?;
        vm.charge(host, WORK_PER_PARSER_CHECK)
    };
    match compile_within(source, name, Allowance { levels, check: &mut check })? {
        Ok(Compiled { prototype, tree }) => {
            drop(tree);
            let function = vm.heap.load_chunk(&Arc::new(prototype))?;
            let closure = vm.heap.closure(Closure::Lua { function, upvalues: Box::default() })?;
            Ok(Returned::One(Value::Function(closure)))
        }
        Err(error) => {
            let message = vm.heap.string(&error.0)?;
            vm.out.extend([Value::Nil, message]);
            Ok(Returned::Out)
        }
    }
}
