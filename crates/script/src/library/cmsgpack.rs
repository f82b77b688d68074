//! `cmsgpack`: MessagePack as lua-cmsgpack 0.4.0 reads and writes it.

use super::{Functions, natives, put};
use crate::host::Host;
use crate::lua::number::{self, count, from_i64};
use crate::lua::value::Str;
use crate::lua::vm::WHOLE;
use crate::lua::{Args, Raise, Returned, Table, TableId, Value, Vm};

/// The functions of `cmsgpack`.
const FUNCTIONS: &Functions = natives! {
    "pack" => pack,
    "unpack" => unpack,
    "unpack_limit" => unpack_limit,
    "unpack_one" => unpack_one,
};

type Done = Result<Returned, Raise>;

/// Tables deeper than this are written as nil.
const ENCODE_DEPTH_MAX: usize = 16;
/// Tables within each other for which Lua 5.1 has room when it reads.
const DECODE_DEPTH_MAX: usize = 3990;
/// Values that one call can give.
const RESULTS_MAX: usize = 7990;

/// Makes the global `cmsgpack`.
pub fn install(vm: &mut Vm) -> Result<(), Raise> {
    let table = super::library(vm, "cmsgpack", FUNCTIONS)?;
    for (name, text) in [
        ("_NAME", "cmsgpack"),
        ("_VERSION", "lua-cmsgpack 0.4.0"),
        ("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo"),
        ("_DESCRIPTION", "MessagePack C implementation for Lua"),
    ] {
        let text = vm.heap.string(text.as_bytes())?;
        put(vm, table, name, text)?;
    }
    Ok(())
}

// ---- Writing ----

/// A table that is being written.
enum Level {
    Array { table: TableId, next: usize, len: usize },
    Map { table: TableId, place: usize, value: Option<Value> },
}

fn pack(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    if args.count == 0 {
        return Err(vm.numbered_argument_error(0, "MessagePack pack needs input."));
    }
    let mut out = Vec::new();
    for at in 0..args.count {
        encode(vm, host, vm.arg(args, at), &mut out)?;
    }
    vm.heap.string_from(out.into()).map(Returned::One)
}

fn encode(vm: &mut Vm, host: &mut dyn Host, value: Value, out: &mut Vec<u8>) -> Result<(), Raise> {
    let mut levels = Vec::new();
    encode_value(vm, host, value, out, &mut levels)?;
    while let Some(level) = levels.last_mut() {
        vm.charge(host, 2)?;
        vm.heap.check_room(out.len())?;
        let value = match level {
            Level::Array { table, next, len } => (*next < *len).then(|| {
                *next += 1;
                vm.heap.get(*table, Value::Number(count(*next)))
            }),
            Level::Map { value: value @ Some(_), .. } => value.take(),
            Level::Map { table, place, value } => {
                let entry = vm.heap.entry(*table, *place);
                entry.map(|(key, element, next)| {
                    (*place, *value) = (next, Some(element));
                    key
                })
            }
        };
        match value {
            Some(value) => encode_value(vm, host, value, out, &mut levels)?,
            None => {
                levels.pop();
            }
        }
    }
    Ok(())
}

fn encode_value(
    vm: &mut Vm,
    host: &mut dyn Host,
    value: Value,
    out: &mut Vec<u8>,
    levels: &mut Vec<Level>,
) -> Result<(), Raise> {
    match value {
        Value::Bool(value) => out.push(if value { 0xc3 } else { 0xc2 }),
        Value::Number(number) => encode_number(out, number),
        Value::Str(text) => {
            let len = vm.heap.strings.bytes(text).len();
            header(out, len, Some((0xa0, 31)), [Some(0xd9), Some(0xda), Some(0xdb)]);
            vm.append(host, out, text, WHOLE)?;
        }
        Value::Table(id) if levels.len() < ENCODE_DEPTH_MAX => match array_len(vm, id) {
            Ok(len) => {
                header(out, len, Some((0x90, 15)), [None, Some(0xdc), Some(0xdd)]);
                levels.push(Level::Array { table: id, next: 0, len });
            }
            Err(pairs) => {
                header(out, pairs, Some((0x80, 15)), [None, Some(0xde), Some(0xdf)]);
                levels.push(Level::Map { table: id, place: 0, value: None });
            }
        },
        _ => out.push(0xc0),
    }
    Ok(())
}

/// A type and a length: in one byte if it fits, or else followed by 1, 2 or 4 bytes.
fn header(out: &mut Vec<u8>, len: usize, short: Option<(u8, usize)>, long: [Option<u8>; 3]) {
    let len = number::id(len);
    let [_, _, _, low] = len.to_be_bytes();
    if let Some((base, most)) = short
        && len as usize <= most
    {
        out.push(base | low);
        return;
    }
    let [one, two, four] = long;
    match (u8::try_from(len), u16::try_from(len), one, two, four) {
        (Ok(len), _, Some(kind), _, _) => out.extend([kind, len]),
        (_, Ok(len), _, Some(kind), _) => {
            out.push(kind);
            out.extend(len.to_be_bytes());
        }
        (_, _, _, _, kind) => {
            out.extend(kind);
            out.extend(len.to_be_bytes());
        }
    }
}

fn encode_number(out: &mut Vec<u8>, number: f64) {
    let integer = number::to_i64(number);
    if from_i64(integer) != number || !number.is_finite() {
        let single = crate::lua::number::to_single(number);
        if f64::from(single) == number {
            out.push(0xca);
            out.extend(single.to_be_bytes());
        } else {
            out.push(0xcb);
            out.extend(number.to_be_bytes());
        }
        return;
    }
    let bytes = integer.to_be_bytes();
    let (kind, len) = match integer {
        -32..=0x7f => (None, 1),
        0x80..=0xff => (Some(0xcc), 1),
        0x100..=0xffff => (Some(0xcd), 2),
        0x1_0000..=0xffff_ffff => (Some(0xce), 4),
        0x1_0000_0000.. => (Some(0xcf), 8),
        -0x80..=-33 => (Some(0xd0), 1),
        -0x8000..=-0x81 => (Some(0xd1), 2),
        -0x8000_0000..=-0x8001 => (Some(0xd2), 4),
        _ => (Some(0xd3), 8),
    };
    out.extend(kind);
    out.extend_from_slice(bytes.get(8 - len..).unwrap_or_default());
}

/// The length, if the keys are exactly the indexes from 1 on; else the number of pairs.
fn array_len(vm: &Vm, id: TableId) -> Result<usize, usize> {
    let (mut place, mut pairs, mut highest, mut is_array) = (0, 0, 0, true);
    while let Some((key, _, next)) = vm.heap.entry(id, place) {
        match key {
            Value::Number(key) => match number::to_index(key) {
                Some(index) if index <= 0x7fff_ffff => highest = highest.max(index),
                _ => is_array = false,
            },
            _ => is_array = false,
        }
        pairs += 1;
        place = next;
    }
    if is_array && highest == pairs { Ok(pairs) } else { Err(pairs) }
}

// ---- Reading ----

fn unpack(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    unpack_from(vm, host, args, 0, 0)
}

fn unpack_one(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let offset = vm.integer_arg_or(args, 1, 0)?;
    unpack_from(vm, host, args, 1, offset)
}

fn unpack_limit(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let limit = vm.integer_arg(args, 1)?;
    let offset = vm.integer_arg_or(args, 2, 0)?;
    unpack_from(vm, host, args, limit, offset)
}

/// Reads `limit` values, or all if neither limit nor offset is given. With either, the place of the next value comes first, or -1.
fn unpack_from(vm: &mut Vm, host: &mut dyn Host, args: Args, limit: i64, offset: i64) -> Done {
    let text = vm.string_arg(args, 0)?;
    let len = vm.heap.strings.bytes(text).len();
    let Ok(from) = usize::try_from(offset) else { return Err(invalid_request(vm, offset, len)) };
    if limit < 0 {
        return Err(invalid_request(vm, offset, len));
    }
    if from > len {
        return Err(vm.error(&format!("Start offset {offset} greater than input length {len}.")));
    }
    let wants_all = limit == 0 && offset == 0;
    let most = if wants_all { usize::MAX } else { usize::try_from(limit).unwrap_or(usize::MAX) };
    let mut at = from;
    let mut values = Vec::new();
    while at < len && values.len() < most {
        if values.len() >= RESULTS_MAX {
            return Err(vm.error("stack overflow (in function mp_unpack_full)"));
        }
        values.push(decode(vm, host, text, &mut at)?);
    }
    if !wants_all {
        let next = if at == len { Value::Number(-1.0) } else { Value::Number(count(at)) };
        vm.out.push(next);
    }
    vm.out.extend(values);
    Ok(Returned::Out)
}

fn invalid_request(vm: &mut Vm, offset: i64, limit: usize) -> Raise {
    vm.error(&format!("Invalid request to unpack with offset of {offset} and limit of {limit}."))
}

/// A table that is being read: elements are still to come.
struct Open {
    table: TableId,
    left: u32,
    /// The next index, or the key that waits for its value.
    key: Option<Value>,
    is_map: bool,
}

/// What one header says.
enum Item {
    Value(Value),
    Text(usize),
    Array(u32),
    Map(u32),
}

fn decode(vm: &mut Vm, host: &mut dyn Host, text: Str, at: &mut usize) -> Result<Value, Raise> {
    let mut levels: Vec<Open> = Vec::new();
    loop {
        vm.charge(host, 2)?;
        let item =
            read_item(vm.heap.strings.bytes(text), at).map_err(|message| vm.error(message))?;
        let is_map = matches!(item, Item::Map(_));
        let value = match item {
            Item::Value(value) => value,
            Item::Text(len) => {
                let part = *at..at.saturating_add(len);
                if part.end > vm.heap.strings.bytes(text).len() {
                    return Err(vm.error("Missing bytes in input."));
                }
                *at = part.end;
                vm.substring(host, text, part)?
            }
            Item::Array(left) | Item::Map(left) => {
                let table = vm.heap.table(Table::default())?;
                if left > 0 {
                    if levels.len() >= DECODE_DEPTH_MAX {
                        let kind = if is_map { "hash" } else { "array" };
                        return Err(vm.error(&format!(
                            "stack overflow (in function mp_decode_to_lua_{kind})"
                        )));
                    }
                    let key = (!is_map).then_some(Value::Number(1.0));
                    levels.push(Open { table, left, key, is_map });
                    continue;
                }
                Value::Table(table)
            }
        };
        if let Some(whole) = place(vm, &mut levels, value)? {
            return Ok(whole);
        }
    }
}

/// Puts a value where it belongs; gives the outermost when it is complete.
fn place(vm: &mut Vm, levels: &mut Vec<Open>, mut value: Value) -> Result<Option<Value>, Raise> {
    while let Some(level) = levels.last_mut() {
        let Some(key) = level.key else {
            level.key = Some(value);
            return Ok(None);
        };
        vm.raw_set(level.table, key, value)?;
        level.left -= 1;
        level.key = match key {
            Value::Number(index) if !level.is_map => Some(Value::Number(index + 1.0)),
            _ => None,
        };
        if level.left > 0 {
            return Ok(None);
        }
        value = Value::Table(level.table);
        levels.pop();
    }
    Ok(Some(value))
}

fn read_item(text: &[u8], at: &mut usize) -> Result<Item, &'static str> {
    let rest = text.get(*at..).unwrap_or_default();
    let Some((&kind, rest)) = rest.split_first() else { return Err("Missing bytes in input.") };
    let bytes = match kind {
        0xcc | 0xd0 | 0xd9 => 1,
        0xcd | 0xd1 | 0xda | 0xdc | 0xde => 2,
        0xca | 0xce | 0xd2 | 0xdb | 0xdd | 0xdf => 4,
        0xcb | 0xcf | 0xd3 => 8,
        _ => 0,
    };
    let Some(number) = rest.get(..bytes) else { return Err("Missing bytes in input.") };
    *at += 1 + bytes;
    let word = number.iter().fold(0_u64, |word, &byte| word << 8 | u64::from(byte));
    let size = u32::try_from(word).unwrap_or_default();
    let low = u32::from(kind);
    let unused = u32::try_from(64 - 8 * bytes.max(1)).unwrap_or_default();
    let signed = (word << unused).cast_signed() >> unused;
    let is = |value| Ok(Item::Value(value));
    match kind {
        0x00..=0x7f => is(Value::Number(f64::from(kind))),
        0x80..=0x8f => Ok(Item::Map(low & 15)),
        0x90..=0x9f => Ok(Item::Array(low & 15)),
        0xa0..=0xbf => Ok(Item::Text(usize::from(kind & 31))),
        0xc0 => is(Value::Nil),
        0xc2 | 0xc3 => is(Value::Bool(kind == 0xc3)),
        0xca => is(Value::Number(f64::from(f32::from_bits(size)))),
        0xcb => is(Value::Number(f64::from_bits(word))),
        0xcc..=0xcf => is(Value::Number(number::from_u64(word))),
        0xd0..=0xd3 => is(Value::Number(from_i64(signed))),
        0xd9..=0xdb => Ok(Item::Text(size as usize)),
        0xdc | 0xdd => Ok(Item::Array(size)),
        0xde | 0xdf => Ok(Item::Map(size)),
        0xe0..=0xff => is(Value::Number(f64::from(kind.cast_signed()))),
        _ => Err("Bad data format in input."),
    }
}
