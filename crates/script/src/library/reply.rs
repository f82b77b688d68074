//! Replies of commands to values, and what a script returns to a reply.

use larder_base::number::parse_i64;
use larder_protocol::token::{self, Token};
use larder_protocol::{Reply, Version};

use super::redis::error_table;
use crate::host::Host;
use crate::lua::c_string::until_zero;
use crate::lua::number::{self, count, from_i64};
use crate::lua::{Raise, Table, TableId, Value, Vm};

/// Replies within each other that commands give.
const REPLY_DEPTH_MAX: usize = 64;
/// Tables within each other that Redis has room for when it writes a reply.
const RESULT_DEPTH_MAX: usize = 7995;

// ---- Replies of commands ----

/// The reply in a buffer as a value, as Redis converts it.
pub fn read_reply(vm: &mut Vm, mut buffer: &[u8]) -> Result<Value, Raise> {
    take_value(vm, &mut buffer, 0)
}

/// Converts the next value of `input`. A command that wrote no reply gives nil.
fn take_value(vm: &mut Vm, input: &mut &[u8], depth: usize) -> Result<Value, Raise> {
    let Ok(token) = token::take(input) else { return Ok(Value::Nil) };
    match token {
        Token::Line(b':', text) => Ok(Value::Number(from_i64(parse_i64(text).unwrap_or_default()))),
        Token::String(b'$', bytes) => vm.heap.string(bytes),
        Token::Line(b'$' | b'*', _) => Ok(Value::Bool(false)),
        Token::Line(b'+', text) => {
            let text = vm.heap.string(text)?;
            single(vm, Field::Ok, text)
        }
        Token::Line(b'-', text) => error_table(vm, text, true),
        Token::Aggregate(..) if depth >= REPLY_DEPTH_MAX => Ok(Value::Nil),
        Token::Aggregate(b'*', len) => {
            // Each element takes three bytes at least, so a length that lies reserves little.
            let len = usize::try_from(len).unwrap_or(usize::MAX);
            let table = vm.heap.table(Table::with_sizes(len.min(input.len()), 0))?;
            for index in 1..=len {
                let value = take_value(vm, input, depth + 1)?;
                vm.heap.put(table, Value::Number(count(index)), value)?;
            }
            Ok(Value::Table(table))
        }
        Token::Aggregate(kind @ (b'%' | b'~'), len) => {
            // As in Redis it grows, which decides on the order of `pairs`.
            let (table, is_map) = (vm.heap.table(Table::default())?, kind == b'%');
            for _ in 0..len {
                let key = take_value(vm, input, depth + 1)?;
                let value =
                    if is_map { take_value(vm, input, depth + 1)? } else { Value::Bool(true) };
                vm.heap.put(table, key, value)?;
            }
            single(vm, if is_map { Field::Map } else { Field::Set }, Value::Table(table))
        }
        Token::Aggregate(b'|', pairs) => {
            // An attribute is no part of the reply that follows.
            for _ in 0..pairs * 2 {
                take_value(vm, input, depth + 1)?;
            }
            take_value(vm, input, depth + 1)
        }
        Token::Line(b'#', text) => Ok(Value::Bool(text == b"t")),
        Token::Line(b',', text) => {
            let value = number::parse(text).unwrap_or(f64::NAN);
            single(vm, Field::Double, Value::Number(value))
        }
        Token::Line(b'(', text) => {
            let text = vm.heap.string(text)?;
            single(vm, Field::BigNumber, text)
        }
        Token::String(b'=', bytes) => {
            let table = vm.heap.table(Table::default())?;
            let format = vm.heap.string(bytes.get(..3).unwrap_or_default())?;
            let text = vm.heap.string(bytes.get(4..).unwrap_or_default())?;
            vm.heap.put(table, vm.session.fields.name(Field::Format), format)?;
            vm.heap.put(table, vm.session.fields.name(Field::Text), text)?;
            single(vm, Field::Verbatim, Value::Table(table))
        }
        _ => Ok(Value::Nil),
    }
}

/// A table with one field, which says of what kind the value is.
pub fn single(vm: &mut Vm, field: Field, value: Value) -> Result<Value, Raise> {
    let table = vm.heap.table(Table::with_sizes(0, 1))?;
    vm.heap.put(table, vm.session.fields.name(field), value)?;
    Ok(Value::Table(table))
}

// ---- Results of scripts ----

/// A table that is being written.
enum Level {
    Array { table: TableId, next: usize, len: usize },
    Map { table: TableId, place: usize, value: Option<Value> },
    Set { table: TableId, place: usize },
}

/// Writes what a script returned. Fails if it grows beyond the memory of the script: tables can hold themselves many times.
pub fn write_result(
    vm: &mut Vm,
    host: &mut dyn Host,
    result: Value,
    reply: &mut Reply<'_>,
) -> Result<(), Raise> {
    let start = reply.len();
    let mut levels = Vec::new();
    write_value(vm, result, reply, &mut levels);
    while let Some(level) = levels.last_mut() {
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
            Level::Set { table, place } => {
                let entry = vm.heap.entry(*table, *place);
                entry.map(|(key, _, next)| {
                    *place = next;
                    key
                })
            }
        };
        match value {
            Some(value) => write_value(vm, value, reply, &mut levels),
            None => {
                levels.pop();
            }
        }
        vm.heap.check_room(reply.len() - start)?;
        vm.charge(host, 1)?;
    }
    Ok(())
}

fn write_value(vm: &Vm, value: Value, reply: &mut Reply<'_>, levels: &mut Vec<Level>) {
    match value {
        Value::Str(text) => reply.bulk(vm.heap.strings.bytes(text)),
        Value::Number(number) => reply.integer(number::to_i64(number)),
        Value::Bool(value) if vm.session.version == Version::Resp3 => reply.boolean(value),
        Value::Bool(true) => reply.integer(1),
        Value::Table(_) if levels.len() >= RESULT_DEPTH_MAX => {
            reply.error("ERR reached lua stack limit");
        }
        Value::Table(table) => write_table(vm, table, reply, levels),
        _ => reply.null(),
    }
}

fn write_table(vm: &Vm, table: TableId, reply: &mut Reply<'_>, levels: &mut Vec<Level>) {
    let field = |kind: Field| vm.heap.get(table, vm.session.fields.name(kind));
    if let Value::Str(text) = field(Field::Err) {
        return reply.error_bytes(until_zero(vm.heap.strings.bytes(text)));
    }
    if let Value::Str(text) = field(Field::Ok) {
        return write_status(until_zero(vm.heap.strings.bytes(text)), reply);
    }
    if let Value::Number(value) = field(Field::Double) {
        return reply.double(value);
    }
    if let Value::Table(table) = field(Field::Map) {
        reply.map(entries(vm, table));
        return levels.push(Level::Map { table, place: 0, value: None });
    }
    if let Value::Table(table) = field(Field::Set) {
        reply.set(entries(vm, table));
        return levels.push(Level::Set { table, place: 0 });
    }
    if let Value::Str(digits) = field(Field::BigNumber) {
        return reply.big_number(&one_line(vm.heap.strings.bytes(digits)));
    }
    if let Value::Table(verbatim) = field(Field::Verbatim) {
        let part = |kind| vm.heap.get(verbatim, vm.session.fields.name(kind));
        if let (Value::Str(text), Value::Str(format)) = (part(Field::Text), part(Field::Format)) {
            let (text, format) = (vm.heap.strings.bytes(text), vm.heap.strings.bytes(format));
            return write_verbatim(text, format, reply);
        }
    }
    let mut len = 0;
    while !vm.heap.get(table, Value::Number(count(len + 1))).is_nil() {
        len += 1;
    }
    vm.heap.strings.charge(i64::try_from(len).unwrap_or(i64::MAX));
    reply.array(len);
    levels.push(Level::Array { table, next: 0, len });
}

fn entries(vm: &Vm, id: TableId) -> usize {
    let (mut place, mut found) = (0, 0);
    while let Some((_, _, next)) = vm.heap.entry(id, place) {
        (place, found) = (next, found + 1);
    }
    found
}

/// Line ends would begin a reply of their own.
fn one_line(text: &[u8]) -> Vec<u8> {
    text.iter().map(|&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }).collect()
}

fn write_status(text: &[u8], reply: &mut Reply<'_>) {
    let mut line = one_line(text);
    line.insert(0, b'+');
    line.extend(b"\r\n");
    reply.raw(&line);
}

/// Text in the format that the script names, of which Redis takes three letters.
fn write_verbatim(text: &[u8], format: &[u8], reply: &mut Reply<'_>) {
    if !reply.is_resp3() {
        return reply.bulk(text);
    }
    let mut name = [b' '; 3];
    for (letter, &given) in name.iter_mut().zip(format) {
        *letter = given;
    }
    let mut framed = format!("={}\r\n", text.len() + 4).into_bytes();
    framed.extend(name);
    framed.push(b':');
    framed.extend_from_slice(text);
    framed.extend(b"\r\n");
    reply.raw(&framed);
}

/// Fields of a table that say what a script means by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    Err,
    Ok,
    Double,
    Map,
    Set,
    BigNumber,
    Verbatim,
    Text,
    Format,
    Counted,
}

const FIELD_NAMES: [&str; 10] = [
    "err",
    "ok",
    "double",
    "map",
    "set",
    "big_number",
    "verbatim_string",
    "string",
    "format",
    "ignore_error_stats_update",
];

/// Their names as strings of the heap.
#[derive(Debug, Default)]
pub struct Fields([Value; 10]);

impl Fields {
    pub fn new(vm: &mut Vm) -> Result<Fields, Raise> {
        let mut names = [Value::Nil; 10];
        for (place, name) in names.iter_mut().zip(FIELD_NAMES) {
            *place = vm.heap.string(name.as_bytes())?;
        }
        Ok(Fields(names))
    }

    pub fn name(&self, field: Field) -> Value {
        self.0.get(field as usize).copied().unwrap_or_default()
    }
}
