//! Values to JSON. Tables within tables are kept on a list, not on the stack of the thread.

use super::{Done, InvalidNumbers, Settings, check_one, settings};
use crate::host::Host;
use crate::lua::number::{self, count};
use crate::lua::value::Str;
use crate::lua::vm::WHOLE;
use crate::lua::{Args, Raise, Returned, TableId, Value, Vm};

/// Tables within each other for which Lua 5.1 has room, whatever the settings say.
const DEPTH_MAX: i64 = 2600;

/// A table that is being written.
enum Level {
    Array { table: TableId, next: usize, len: usize },
    Object { table: TableId, place: usize },
}

pub fn encode(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    check_one(vm, args)?;
    let settings = *settings(vm, args);
    let mut writer = Writer { settings, out: Vec::with_capacity(256), levels: Vec::new() };
    writer.value(vm, host, vm.arg(args, 0))?;
    while let Some(level) = writer.levels.last_mut() {
        vm.charge(host, 2)?;
        vm.heap.check_room(writer.out.len())?;
        match level {
            Level::Array { next, len, .. } if next == len => {
                writer.out.push(b']');
                writer.levels.pop();
            }
            Level::Array { table, next, .. } => {
                if *next > 0 {
                    writer.out.push(b',');
                }
                *next += 1;
                let value = vm.heap.get(*table, Value::Number(count(*next)));
                writer.value(vm, host, value)?;
            }
            Level::Object { table, place } => {
                let is_first = *place == 0;
                match vm.heap.entry(*table, *place) {
                    None => {
                        writer.out.push(b'}');
                        writer.levels.pop();
                    }
                    Some((key, value, next)) => {
                        *place = next;
                        if !is_first {
                            writer.out.push(b',');
                        }
                        writer.key(vm, host, key)?;
                        writer.value(vm, host, value)?;
                    }
                }
            }
        }
    }
    vm.heap.string_from(writer.out.into()).map(Returned::One)
}

struct Writer {
    settings: Settings,
    out: Vec<u8>,
    levels: Vec<Level>,
}

impl Writer {
    fn refuse(vm: &mut Vm, value: Value, reason: &str) -> Raise {
        vm.error(&format!("Cannot serialise {}: {reason}", value.type_name()))
    }

    fn value(&mut self, vm: &mut Vm, host: &mut dyn Host, value: Value) -> Result<(), Raise> {
        match value {
            Value::Str(text) => self.text(vm, host, text)?,
            Value::Number(number) => self.number(vm, number)?,
            Value::Bool(true) => self.out.extend_from_slice(b"true"),
            Value::Bool(false) => self.out.extend_from_slice(b"false"),
            Value::Nil | Value::Null => self.out.extend_from_slice(b"null"),
            Value::Table(table) => self.open(vm, table)?,
            other => return Err(Self::refuse(vm, other, "type not supported")),
        }
        Ok(())
    }

    fn key(&mut self, vm: &mut Vm, host: &mut dyn Host, key: Value) -> Result<(), Raise> {
        match key {
            Value::Str(text) => self.text(vm, host, text)?,
            Value::Number(number) => {
                self.out.push(b'"');
                self.number(vm, number)?;
                self.out.push(b'"');
            }
            _ => {
                let reason = "table key must be a number or string";
                return Err(vm.error(&format!("Cannot serialise table: {reason}")));
            }
        }
        self.out.push(b':');
        Ok(())
    }

    fn open(&mut self, vm: &mut Vm, table: TableId) -> Result<(), Raise> {
        let depth = i64::try_from(self.levels.len() + 1).unwrap_or(i64::MAX);
        if depth > self.settings.encode_depth.min(DEPTH_MAX) {
            return Err(vm.error(&format!("Cannot serialise, excessive nesting ({depth})")));
        }
        match self.array_len(vm, table)? {
            Some(len @ 1..) => {
                self.out.push(b'[');
                self.levels.push(Level::Array { table, next: 0, len });
            }
            _ => {
                self.out.push(b'{');
                self.levels.push(Level::Object { table, place: 0 });
            }
        }
        Ok(())
    }

    /// The highest index, if the table has no other keys than indexes.
    fn array_len(&self, vm: &mut Vm, id: TableId) -> Result<Option<usize>, Raise> {
        let (mut place, mut items, mut highest) = (0, 0_i64, 0_i64);
        while let Some((key, _, next)) = vm.heap.entry(id, place) {
            match key {
                Value::Number(key) if key >= 1.0 && key.floor() == key => {
                    highest = highest.max(number::to_i64(key));
                }
                _ => return Ok(None),
            }
            items += 1;
            place = next;
        }
        let Settings { sparse_ratio, sparse_safe, sparse_convert, .. } = self.settings;
        let is_sparse = sparse_ratio > 0
            && highest > items.saturating_mul(sparse_ratio)
            && highest > sparse_safe;
        if is_sparse {
            if !sparse_convert {
                return Err(Self::refuse(vm, Value::Table(id), "excessively sparse array"));
            }
            return Ok(None);
        }
        Ok(usize::try_from(highest).ok())
    }

    fn number(&mut self, vm: &mut Vm, value: f64) -> Result<(), Raise> {
        if !value.is_finite() {
            match self.settings.invalid_numbers {
                InvalidNumbers::Refuse => {
                    return Err(Self::refuse(vm, Value::Number(value), "must not be NaN or Inf"));
                }
                InvalidNumbers::Write if value.is_nan() => self.out.extend_from_slice(b"nan"),
                InvalidNumbers::Write => number::write_special(&mut self.out, value),
                InvalidNumbers::Null => self.out.extend_from_slice(b"null"),
            }
        } else if self.settings.precision == 14 {
            number::write(&mut self.out, value);
        } else {
            let precision = usize::try_from(self.settings.precision).unwrap_or(14);
            number::write_general(&mut self.out, value, precision, false);
        }
        Ok(())
    }

    fn text(&mut self, vm: &mut Vm, host: &mut dyn Host, text: Str) -> Result<(), Raise> {
        self.out.push(b'"');
        vm.append_as(host, &mut self.out, text, WHOLE, escape)?;
        self.out.push(b'"');
        Ok(())
    }
}

/// Bytes as they stand between quotes in JSON.
fn escape(out: &mut Vec<u8>, text: &[u8]) {
    let digit = |value: u8| if value < 10 { b'0' + value } else { b'a' + value - 10 };
    let is_escaped = |byte: &u8| matches!(byte, b'"' | b'\\' | b'/' | 0..=31 | 127);
    let (plain, rest) = text.split_at(text.iter().position(is_escaped).unwrap_or(text.len()));
    out.extend_from_slice(plain);
    for &byte in rest {
        match byte {
            b'"' | b'\\' | b'/' => out.extend([b'\\', byte]),
            8 => out.extend(b"\\b"),
            b'\t' => out.extend(b"\\t"),
            b'\n' => out.extend(b"\\n"),
            12 => out.extend(b"\\f"),
            b'\r' => out.extend(b"\\r"),
            0..=31 | 127 => {
                out.extend([b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte & 15)])
            }
            _ => out.push(byte),
        }
    }
}
