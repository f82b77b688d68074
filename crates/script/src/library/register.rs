//! `redis.register_function`, which a library of functions calls while it is loaded.

use super::redis::refuse;
use crate::host::Host;
use crate::lua::{Args, Raise, Returned, TableId, Value, Vm};
use crate::shebang::{BAD_NAME, ScriptFlags, is_name};

/// A function that a library has registered.
#[derive(Clone, Debug)]
pub struct Registered {
    pub name: Vec<u8>,
    pub flags: ScriptFlags,
    pub description: Option<Vec<u8>>,
    pub callback: Value,
}

pub fn register_function(vm: &mut Vm, _: &mut dyn Host, args: Args) -> Result<Returned, Raise> {
    if !vm.session.is_loading {
        // A function may have kept it.
        let reason = "redis.register_function can only be called on FUNCTION LOAD command";
        return Err(refuse(vm, reason));
    }
    let function = read(vm, args).map_err(|reason| refuse(vm, reason))?;
    if !is_name(&function.name) {
        return Err(refuse(vm, BAD_NAME));
    }
    let registered = &mut vm.session.registered;
    if registered.iter().any(|known| known.name == function.name) {
        return Err(refuse(vm, "Function already exists in the library"));
    }
    registered.push(function);
    Ok(Returned::Nothing)
}

fn read(vm: &Vm, args: Args) -> Result<Registered, &'static str> {
    match args.count {
        1 => match vm.arg(args, 0) {
            Value::Table(named) => read_named(vm, named),
            _ => Err(
                "calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).",
            ),
        },
        2 => {
            let name = text(vm, vm.arg(args, 0))
                .ok_or("first argument to redis.register_function must be a string")?;
            let callback = function(vm.arg(args, 1))
                .ok_or("second argument to redis.register_function must be a function")?;
            Ok(Registered { name, flags: ScriptFlags::default(), description: None, callback })
        }
        _ => Err("wrong number of arguments to redis.register_function"),
    }
}

fn read_named(vm: &Vm, named: TableId) -> Result<Registered, &'static str> {
    let (mut name, mut callback, mut description) = (None, None, None);
    let mut flags = ScriptFlags::default();
    let mut place = 0;
    while let Some((key, value, next)) = vm.heap.entry(named, place) {
        place = next;
        let key = text(vm, key)
            .ok_or("named argument key given to redis.register_function is not a string")?;
        match key.as_slice() {
            b"function_name" => {
                name = Some(text(vm, value).ok_or(
                    "function_name argument given to redis.register_function must be a string",
                )?);
            }
            b"description" => {
                description = Some(text(vm, value).ok_or(
                    "description argument given to redis.register_function must be a string",
                )?);
            }
            b"callback" => {
                callback = Some(function(value).ok_or(
                    "callback argument given to redis.register_function must be a function",
                )?);
            }
            b"flags" => {
                let Value::Table(list) = value else {
                    return Err(
                        "flags argument to redis.register_function must be a table representing function flags",
                    );
                };
                flags = read_flags(vm, list).ok_or("unknown flag given")?;
            }
            _ => return Err("unknown argument given to redis.register_function"),
        }
    }
    let name = name.ok_or("redis.register_function must get a function name argument")?;
    let callback = callback.ok_or("redis.register_function must get a callback argument")?;
    Ok(Registered { name, flags, description, callback })
}

fn read_flags(vm: &Vm, list: TableId) -> Option<ScriptFlags> {
    let mut flags = ScriptFlags::default();
    for index in 1.. {
        match vm.heap.get(list, Value::Number(f64::from(index))) {
            Value::Nil => break,
            flag => flags = flags.with(ScriptFlags::named(&text(vm, flag)?)?),
        }
    }
    Some(flags)
}

fn text(vm: &Vm, value: Value) -> Option<Vec<u8>> {
    match value {
        Value::Str(text) => Some(vm.heap.strings.bytes(text).to_vec()),
        Value::Number(number) => {
            let mut text = Vec::new();
            crate::lua::number::write(&mut text, number);
            Some(text)
        }
        _ => None,
    }
}

fn function(value: Value) -> Option<Value> {
    matches!(value, Value::Function(_) | Value::Native(_)).then_some(value)
}
