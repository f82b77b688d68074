//! `struct`: numbers and strings in the layout of C structures, as Roberto Ierusalimschy's library has it.

use super::{Functions, natives};
use crate::host::Host;
use crate::lua::c_string::until_zero;
use crate::lua::number::{self, count};
use crate::lua::{Args, Raise, Returned, Value, Vm};

/// The functions of `struct`.
pub const FUNCTIONS: &Functions = natives! {
    "pack" => pack,
    "size" => size,
    "unpack" => unpack,
};

type Done = Result<Returned, Raise>;

/// Bytes of the largest integer.
const INTEGER_BYTES_MAX: usize = 32;
/// `!` without a number.
const ALIGNMENT_DEFAULT: usize = 8;
/// Values that one call can give.
const RESULTS_MAX: usize = 7990;

/// A format that is being read.
struct Format {
    text: Vec<u8>,
    at: usize,
    is_big_endian: bool,
    alignment: usize,
}

/// One option and the bytes that it takes, without those before it.
struct Item {
    option: u8,
    size: usize,
    padding: usize,
}

impl Format {
    fn new(vm: &mut Vm, args: Args) -> Result<Format, Raise> {
        let text = vm.string_arg(args, 0)?;
        // C reads a format to its first zero.
        let text = until_zero(vm.heap.strings.bytes(text)).to_vec();
        Ok(Format { text, at: 0, is_big_endian: false, alignment: 1 })
    }

    /// The next option, for a place that many bytes behind the beginning.
    fn next(
        &mut self,
        vm: &mut Vm,
        host: &mut dyn Host,
        place: usize,
    ) -> Result<Option<Item>, Raise> {
        vm.charge(host, 1)?;
        let Some(&option) = self.text.get(self.at) else { return Ok(None) };
        self.at += 1;
        let size = match option {
            b'b' | b'B' | b'x' => 1,
            b'h' | b'H' => 2,
            b'f' => 4,
            b'l' | b'L' | b'T' | b'd' => 8,
            b'c' => self.number(vm, 1)?,
            b'i' | b'I' => {
                let size = self.number(vm, 4)?;
                if size > INTEGER_BYTES_MAX {
                    return Err(vm.error(&format!(
                        "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                    )));
                }
                size
            }
            _ => 0,
        };
        let padding = if size == 0 || option == b'c' {
            0
        } else {
            let to = size.min(self.alignment);
            to.wrapping_sub(place & (to - 1)) & (to - 1)
        };
        Ok(Some(Item { option, size, padding }))
    }

    /// A number in the format.
    fn number(&mut self, vm: &mut Vm, default: usize) -> Result<usize, Raise> {
        let mut value = None;
        while let Some(&digit @ b'0'..=b'9') = self.text.get(self.at) {
            let next = value.unwrap_or(0) * 10 + usize::from(digit - b'0');
            if next > 0x7fff_ffff {
                return Err(vm.error("integral size overflow"));
            }
            value = Some(next);
            self.at += 1;
        }
        Ok(value.unwrap_or(default))
    }

    /// Options that change how the others are read.
    fn control(&mut self, vm: &mut Vm, args: Args, option: u8) -> Result<(), Raise> {
        match option {
            b' ' => {}
            b'>' => self.is_big_endian = true,
            b'<' => self.is_big_endian = false,
            b'!' => {
                let alignment = self.number(vm, ALIGNMENT_DEFAULT)?;
                if !alignment.is_power_of_two() {
                    return Err(vm.error(&format!("alignment {alignment} is not a power of 2")));
                }
                self.alignment = alignment;
            }
            other => {
                let reason = format!("invalid format option '{}'", char::from(other));
                return Err(vm.argument_error(args, 0, &reason));
            }
        }
        Ok(())
    }

    /// Appends bytes that are the lowest first in the order of the format.
    fn put(&self, out: &mut Vec<u8>, bytes: impl DoubleEndedIterator<Item = u8>) {
        if self.is_big_endian { out.extend(bytes.rev()) } else { out.extend(bytes) }
    }
}

fn pack(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let mut format = Format::new(vm, args)?;
    let mut out = Vec::new();
    let mut next = 1;
    while let Some(item) = format.next(vm, host, out.len())? {
        let Item { option, size, padding } = item;
        vm.heap.check_room(out.len() + padding + size)?;
        out.resize(out.len() + padding, 0);
        match option {
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                let number = vm.number_arg(args, next)?;
                let value = if number < 0.0 { number::to_i64(number) } else { to_unsigned(number) };
                // C shifts an unsigned word of 64 bits, so beyond it there are zeros.
                let word = value.to_le_bytes().into_iter().chain([0; INTEGER_BYTES_MAX - 8]);
                let word: Vec<u8> = word.take(size).collect();
                format.put(&mut out, word.into_iter());
            }
            b'x' => out.push(0),
            b'f' => {
                let value = to_single(vm.number_arg(args, next)?);
                format.put(&mut out, value.to_le_bytes().into_iter());
            }
            b'd' => {
                let value = vm.number_arg(args, next)?;
                format.put(&mut out, value.to_le_bytes().into_iter());
            }
            b'c' | b's' => {
                let text = vm.string_arg(args, next)?;
                let len = vm.heap.strings.bytes(text).len();
                if size > len {
                    return Err(vm.argument_error(args, next + 1, "string too short"));
                }
                vm.append(host, &mut out, text, 0..if size == 0 { len } else { size })?;
                if option == b's' {
                    out.push(0);
                }
            }
            other => {
                format.control(vm, args, other)?;
                continue;
            }
        }
        if option != b'x' {
            next += 1;
        }
    }
    vm.heap.string_from(out.into()).map(Returned::One)
}

/// A number from 0 on as 64 bits without a sign.
fn to_unsigned(number: f64) -> i64 {
    const HALF: f64 = 9_223_372_036_854_775_808.0;
    if number < HALF { number::to_i64(number) } else { number::to_i64(number - HALF) ^ i64::MIN }
}

/// A number with the precision of C's `float`.
#[expect(clippy::cast_possible_truncation, reason = "rounding is what is asked for")]
pub fn to_single(number: f64) -> f32 {
    number as f32
}

fn unpack(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let mut format = Format::new(vm, args)?;
    let data = vm.string_arg(args, 1)?;
    let from = vm.integer_arg_or(args, 2, 1)?;
    let Some(mut place) = usize::try_from(from).ok().and_then(|from| from.checked_sub(1)) else {
        return Err(vm.argument_error(args, 2, "offset must be 1 or greater"));
    };
    while let Some(Item { option, mut size, padding }) = format.next(vm, host, place)? {
        place = place.saturating_add(padding);
        let Some(rest) = vm.heap.strings.bytes(data).get(place..).filter(|rest| size <= rest.len())
        else {
            return Err(vm.argument_error(args, 1, "data string too short"));
        };
        if vm.out.len() > RESULTS_MAX {
            return Err(vm.error("stack overflow (too many results)"));
        }
        let value = match option {
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                let bytes = rest.get(..size).unwrap_or_default();
                Value::Number(read_integer(
                    bytes,
                    format.is_big_endian,
                    option.is_ascii_lowercase(),
                ))
            }
            b'x' => {
                place += size;
                continue;
            }
            b'f' => Value::Number(f64::from(f32::from_bits(
                u32::try_from(read_word(rest.get(..4).unwrap_or_default(), format.is_big_endian))
                    .unwrap_or_default(),
            ))),
            b'd' => Value::Number(f64::from_bits(read_word(
                rest.get(..8).unwrap_or_default(),
                format.is_big_endian,
            ))),
            b'c' => {
                if size == 0 {
                    let Some(Value::Number(given)) = vm.out.pop() else {
                        return Err(vm.error("format 'c0' needs a previous size"));
                    };
                    size = usize::try_from(number::to_i64(given)).unwrap_or(usize::MAX);
                }
                if size > rest.len() {
                    return Err(vm.argument_error(args, 1, "data string too short"));
                }
                vm.substring(host, data, place..place + size)?
            }
            b's' => {
                let Some(end) = memchr::memchr(0, rest) else {
                    return Err(vm.error("unfinished string in data"));
                };
                size = end + 1;
                vm.substring(host, data, place..place + end)?
            }
            other => {
                format.control(vm, args, other)?;
                continue;
            }
        };
        vm.out.push(value);
        place += size;
    }
    vm.out.push(Value::Number(count(place + 1)));
    Ok(Returned::Out)
}

/// Up to eight bytes as a word; of more only the lowest count.
fn read_word(bytes: &[u8], is_big_endian: bool) -> u64 {
    let add = |word: u64, &byte: &u8| (word << 8) | u64::from(byte);
    if is_big_endian { bytes.iter().fold(0, add) } else { bytes.iter().rev().fold(0, add) }
}

fn read_integer(bytes: &[u8], is_big_endian: bool, is_signed: bool) -> f64 {
    let word = read_word(bytes, is_big_endian);
    if !is_signed {
        return number::from_u64(word);
    }
    let unused = 64_usize.saturating_sub(bytes.len() * 8);
    let unused = u32::try_from(unused).unwrap_or_default();
    let extended = word.checked_shl(unused).unwrap_or_default().cast_signed();
    number::from_i64(extended.checked_shr(unused).unwrap_or_default())
}

fn size(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Done {
    let mut format = Format::new(vm, args)?;
    let mut place = 0_usize;
    while let Some(Item { option, size, padding }) = format.next(vm, host, place)? {
        match option {
            b's' => return Err(vm.argument_error(args, 0, "option 's' has no fixed size")),
            b'c' if size == 0 => {
                return Err(vm.argument_error(args, 0, "option 'c0' has no fixed size"));
            }
            other if !other.is_ascii_alphanumeric() => format.control(vm, args, other)?,
            _ => {}
        }
        place = place.saturating_add(padding).saturating_add(size);
    }
    Ok(Returned::One(Value::Number(count(place))))
}
