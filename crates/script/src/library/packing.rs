//! `struct`: converts between values and binary records. [`layout`] describes the formats.

mod layout;

use super::base::VALUES_MAX;
use super::{Functions, natives};
use crate::host::Host;
use crate::lua::number::{count, from_i64, from_u64, to_i64, to_single, to_u64};
use crate::lua::value::Str;
use crate::lua::vm::WHOLE;
use crate::lua::{Args, Raise, Returned, Value, Vm};
use layout::{Field, INTEGER_BYTES_MAX, Layout, Number};

/// The functions of `struct`.
pub const FUNCTIONS: &Functions = natives! {
    "pack" => pack,
    "size" => size,
    "unpack" => unpack,
};

type Done = Result<Returned, Raise>;

/// Reads the next field of a format and counts it as work.
fn next_field(
    vm: &mut Vm,
    host: &mut dyn Host,
    layout: &mut Layout,
    format: Str,
) -> Result<Option<Field>, Raise> {
    vm.charge(host, 1)?;
    layout.next(vm.heap.strings.bytes(format)).map_err(|message| vm.error(&message))
}

fn invalid_option(vm: &mut Vm, args: Args, option: u8) -> Raise {
    vm.argument_error(args, 0, &format!("invalid format option '{}'", char::from(option)))
}

/// `struct.size(format)`.
fn size(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let format = vm.string_arg(args, 0)?;
    let (mut layout, mut total) = (Layout::new(), 0);
    while let Some(field) = next_field(vm, host, &mut layout, format)? {
        match field {
            Field::Terminated => {
                return Err(vm.argument_error(args, 0, "option 's' has no fixed size"));
            }
            Field::Counted => {
                return Err(vm.argument_error(args, 0, "option 'c0' has no fixed size"));
            }
            // Only here, Redis passes over letters and digits that mean nothing.
            Field::Unknown(option) if !option.is_ascii_alphanumeric() => {
                return Err(invalid_option(vm, args, option));
            }
            _ => total += layout.padding(field, total) + field.fixed_size(),
        }
    }
    Ok(Returned::One(Value::Number(count(total))))
}

/// `struct.pack(format, ...)`.
fn pack(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let format = vm.string_arg(args, 0)?;
    let (mut layout, mut out, mut used) = (Layout::new(), Vec::new(), 0);
    while let Some(field) = next_field(vm, host, &mut layout, format)? {
        out.resize(out.len() + layout.padding(field, out.len()), 0);
        match field {
            Field::Setting => {}
            Field::Unknown(option) => return Err(invalid_option(vm, args, option)),
            Field::Padding => out.push(0),
            Field::Number(number) => {
                let at = next_argument(vm, args, &mut used, "number")?;
                write_number(&mut out, number, vm.number_arg(args, at)?, layout.is_big_endian);
            }
            Field::Chars(_) | Field::Counted | Field::Terminated => {
                let at = next_argument(vm, args, &mut used, "string")?;
                let text = vm.string_arg(args, at)?;
                if vm.heap.strings.bytes(text).len() < field.fixed_size() {
                    // Redis names the argument after the string.
                    return Err(vm.argument_error(args, at + 1, "string too short"));
                }
                let part = if let Field::Chars(size) = field { 0..size } else { WHOLE };
                vm.append(host, &mut out, text, part)?;
                out.extend(matches!(field, Field::Terminated).then_some(0));
            }
        }
        vm.heap.check_room(out.len())?;
    }
    vm.heap.string_from(out.into()).map(Returned::One)
}

/// The position of the next value to pack. Redis reports a missing one as nil.
fn next_argument(
    vm: &mut Vm,
    args: Args,
    used: &mut usize,
    expected: &str,
) -> Result<usize, Raise> {
    *used += 1;
    if *used >= args.count {
        return Err(vm.argument_error(args, *used, &format!("{expected} expected, got nil")));
    }
    Ok(*used)
}

/// An integer is cut to its field. In a field of more than 8 bytes the high bytes are zero, also for a negative number.
fn write_number(out: &mut Vec<u8>, number: Number, value: f64, is_big_endian: bool) {
    let bits = match number {
        Number::Signed(_) | Number::Unsigned(_) => to_u64(value),
        Number::Single => to_single(value).to_bits().into(),
        Number::Double => value.to_bits(),
    };
    let start = out.len();
    out.extend(bits.to_le_bytes().into_iter().chain([0; INTEGER_BYTES_MAX]).take(number.size()));
    if is_big_endian {
        out.split_at_mut(start).1.reverse();
    }
}

/// Only the low 8 bytes of an integer count.
fn read_number(bytes: &[u8], number: Number, is_big_endian: bool) -> f64 {
    let append = |bits: u64, &byte: &u8| bits << 8 | u64::from(byte);
    let bits =
        if is_big_endian { bytes.iter().fold(0, append) } else { bytes.iter().rfold(0, append) };
    match number {
        Number::Unsigned(_) | Number::Signed(0) => from_u64(bits),
        Number::Signed(size) => {
            let unused = 64 - 8 * size.min(8);
            from_i64((bits << unused).cast_signed() >> unused)
        }
        Number::Single => {
            let [a, b, c, d, ..] = bits.to_le_bytes();
            f32::from_le_bytes([a, b, c, d]).into()
        }
        Number::Double => f64::from_bits(bits),
    }
}

/// The data that `unpack` reads.
struct Input {
    args: Args,
    data: Str,
    offset: usize,
}

impl Input {
    /// Moves past `len` bytes, and returns their offset.
    fn take(&mut self, vm: &mut Vm, len: usize) -> Result<usize, Raise> {
        let available = vm.heap.strings.bytes(self.data).len();
        match self.offset.checked_add(len).filter(|&end| end <= available) {
            Some(end) => Ok(std::mem::replace(&mut self.offset, end)),
            None => Err(vm.argument_error(self.args, 1, "data string too short")),
        }
    }

    fn take_string(
        &mut self,
        vm: &mut Vm,
        host: &mut dyn Host,
        len: usize,
    ) -> Result<Value, Raise> {
        let start = self.take(vm, len)?;
        vm.substring(host, self.data, start..self.offset)
    }

    fn take_terminated(&mut self, vm: &mut Vm, host: &mut dyn Host) -> Result<Value, Raise> {
        let (_, rest) = vm.heap.strings.bytes(self.data).split_at(self.offset);
        let Some(len) = memchr::memchr(0, rest) else {
            return Err(vm.error("unfinished string in data"));
        };
        let text = self.take_string(vm, host, len)?;
        self.offset += 1;
        Ok(text)
    }
}

/// `struct.unpack(format, data [, position])`: the values, and then the position after them.
fn unpack(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let (format, data) = (vm.string_arg(args, 0)?, vm.string_arg(args, 1)?);
    let Ok(offset) = usize::try_from(vm.integer_arg_or(args, 2, 1)?.saturating_sub(1)) else {
        return Err(vm.argument_error(args, 2, "offset must be 1 or greater"));
    };
    let (mut layout, mut input) = (Layout::new(), Input { args, data, offset });
    while let Some(field) = next_field(vm, host, &mut layout, format)? {
        input.take(vm, layout.padding(field, input.offset))?;
        if args.count + vm.out.len() + 2 > VALUES_MAX {
            return Err(vm.error("stack overflow (too many results)"));
        }
        let value = match field {
            Field::Unknown(option) => return Err(invalid_option(vm, args, option)),
            Field::Setting | Field::Padding => {
                input.take(vm, field.fixed_size())?;
                continue;
            }
            Field::Number(number) => {
                let start = input.take(vm, number.size())?;
                let (_, bytes) =
                    vm.heap.strings.bytes(data).split_at(input.offset).0.split_at(start);
                Value::Number(read_number(bytes, number, layout.is_big_endian))
            }
            Field::Chars(len) => input.take_string(vm, host, len)?,
            Field::Terminated => input.take_terminated(vm, host)?,
            Field::Counted => {
                // The length is not among the results.
                let Some(len) = vm.out.pop().and_then(|previous| vm.to_number(previous)) else {
                    return Err(vm.error("format 'c0' needs a previous size"));
                };
                input.take_string(vm, host, usize::try_from(to_i64(len)).unwrap_or(usize::MAX))?
            }
        };
        vm.out.push(value);
    }
    vm.out.push(Value::Number(count(input.offset + 1)));
    Ok(Returned::Out)
}
