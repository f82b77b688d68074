//! `string.format`: what C's `sprintf` does, as far as Lua 5.1 lets scripts use it.

use crate::host::Host;
use crate::lua::c_string::until_zero;
use crate::lua::number::{self, to_i64};
use crate::lua::vm::WHOLE;
use crate::lua::{Args, Raise, Returned, Vm};

/// Flags, width and precision of one conversion.
#[derive(Clone, Copy, Debug, Default)]
struct Form {
    left: bool,
    plus: bool,
    space: bool,
    alternate: bool,
    zero: bool,
    width: usize,
    precision: Option<usize>,
}

/// `string.format`.
pub fn format(vm: &mut Vm, host: &mut dyn Host, args: Args) -> Result<Returned, Raise> {
    let template = vm.string_arg(args, 0)?;
    let template = vm.heap.strings.bytes(template).to_vec();
    let mut out = Vec::with_capacity(template.len() + 32);
    let mut next = 0;
    let mut rest = template.as_slice();
    while let Some((&byte, tail)) = rest.split_first() {
        rest = tail;
        vm.charge(host, 1)?;
        if byte != b'%' {
            out.push(byte);
            continue;
        }
        if let Some(tail) = rest.strip_prefix(b"%") {
            out.push(b'%');
            rest = tail;
            continue;
        }
        next += 1;
        if next >= args.count {
            return Err(vm.argument_error(args, next, "no value"));
        }
        let form = read_form(vm, &mut rest)?;
        let conversion = rest.first().copied();
        rest = rest.get(1..).unwrap_or_default();
        convert(vm, host, args, next, form, conversion, &mut out)?;
        vm.heap.check_room(out.len())?;
    }
    vm.heap.string_from(out.into()).map(Returned::One)
}

fn read_form(vm: &mut Vm, rest: &mut &[u8]) -> Result<Form, Raise> {
    let mut form = Form::default();
    let mut flags = 0;
    while let Some((&flag, tail)) = rest.split_first() {
        match flag {
            b'-' => form.left = true,
            b'+' => form.plus = true,
            b' ' => form.space = true,
            b'#' => form.alternate = true,
            b'0' => form.zero = true,
            _ => break,
        }
        *rest = tail;
        flags += 1;
    }
    if flags > 5 {
        return Err(vm.error("invalid format (repeated flags)"));
    }
    form.width = read_two_digits(rest);
    if let Some(tail) = rest.strip_prefix(b".") {
        *rest = tail;
        form.precision = Some(read_two_digits(rest));
    }
    if rest.first().is_some_and(u8::is_ascii_digit) {
        return Err(vm.error("invalid format (width or precision too long)"));
    }
    Ok(form)
}

fn read_two_digits(rest: &mut &[u8]) -> usize {
    let mut value = 0;
    for _ in 0..2 {
        let Some((&digit @ b'0'..=b'9', tail)) = rest.split_first() else { break };
        value = value * 10 + usize::from(digit - b'0');
        *rest = tail;
    }
    value
}

fn convert(
    vm: &mut Vm,
    host: &mut dyn Host,
    args: Args,
    at: usize,
    form: Form,
    conversion: Option<u8>,
    out: &mut Vec<u8>,
) -> Result<(), Raise> {
    match conversion {
        Some(b'c') => {
            let [byte, ..] = number::to_i32(vm.number_arg(args, at)?).to_le_bytes();
            pad(out, form, b"", &[byte], false);
        }
        Some(b'd' | b'i') => {
            let value = to_i64(vm.number_arg(args, at)?);
            let digits = larder_base::number::decimal(value.unsigned_abs());
            integer(out, form, sign(form, value < 0), digits.as_bytes());
        }
        Some(kind @ (b'o' | b'u' | b'x' | b'X')) => {
            let value = to_i64(vm.number_arg(args, at)?).cast_unsigned();
            let (prefix, digits): (&[u8], String) = match kind {
                b'o' => (b"0", format!("{value:o}")),
                b'x' => (b"0x", format!("{value:x}")),
                b'X' => (b"0X", format!("{value:X}")),
                _ => (b"", value.to_string()),
            };
            let prefix = if form.alternate && value != 0 { prefix } else { b"" };
            integer(out, form, prefix, digits.as_bytes());
        }
        Some(kind @ (b'e' | b'E' | b'f' | b'g' | b'G')) => {
            let value = vm.number_arg(args, at)?;
            float(out, form, kind, value);
        }
        Some(b'q') => {
            let text = vm.string_arg(args, at)?;
            out.push(b'"');
            vm.append_as(host, out, text, WHOLE, escape)?;
            out.push(b'"');
        }
        Some(b's') => {
            let text = vm.string_arg(args, at)?;
            let bytes = vm.heap.strings.bytes(text);
            if form.precision.is_none() && bytes.len() >= 100 {
                vm.append(host, out, text, WHOLE)?;
            } else {
                let shown = form.precision.and_then(|most| bytes.get(..most)).unwrap_or(bytes);
                // C takes a string to its first zero.
                let shown = until_zero(shown);
                pad(out, form, b"", shown, false);
            }
        }
        other => {
            let shown = other.map(|byte| char::from(byte).to_string()).unwrap_or_default();
            return Err(vm.error(&format!("invalid option '%{shown}' to 'format'")));
        }
    }
    Ok(())
}

fn sign(form: Form, is_negative: bool) -> &'static [u8] {
    match (is_negative, form.plus, form.space) {
        (true, _, _) => b"-",
        (false, true, _) => b"+",
        (false, false, true) => b" ",
        (false, false, false) => b"",
    }
}

fn integer(out: &mut Vec<u8>, form: Form, prefix: &[u8], digits: &[u8]) {
    let Some(precision) = form.precision else { return pad(out, form, prefix, digits, form.zero) };
    let digits = if precision == 0 && digits == b"0" { b"" } else { digits };
    let mut filled = vec![b'0'; precision.saturating_sub(digits.len())];
    filled.extend_from_slice(digits);
    pad(out, form, prefix, &filled, false);
}

fn float(out: &mut Vec<u8>, form: Form, kind: u8, value: f64) {
    let precision = form.precision.unwrap_or(6);
    let mut text = Vec::with_capacity(32);
    let size = value.abs();
    match kind {
        _ if !value.is_finite() => number::write_special(&mut text, size),
        b'e' | b'E' => number::write_scientific(&mut text, size, precision),
        b'f' => number::write_fixed(&mut text, size, precision),
        _ => number::write_general(&mut text, size, precision, form.alternate),
    }
    if kind.is_ascii_uppercase() {
        text.make_ascii_uppercase();
    }
    let sign = sign(form, value.is_sign_negative());
    pad(out, form, sign, &text, form.zero && value.is_finite());
}

/// Fills up to the width: on the right, on the left, or with zeros after the prefix.
fn pad(out: &mut Vec<u8>, form: Form, prefix: &[u8], text: &[u8], zeros: bool) {
    if form.width == 0 && prefix.is_empty() {
        return out.extend_from_slice(text);
    }
    let missing = form.width.saturating_sub(prefix.len() + text.len());
    let fill = |out: &mut Vec<u8>, byte| out.resize(out.len() + missing, byte);
    if !form.left && !zeros {
        fill(out, b' ');
    }
    out.extend_from_slice(prefix);
    if !form.left && zeros {
        fill(out, b'0');
    }
    out.extend_from_slice(text);
    if form.left {
        fill(out, b' ');
    }
}

/// Bytes as they stand between quotes in Lua source.
fn escape(out: &mut Vec<u8>, text: &[u8]) {
    for &byte in text {
        match byte {
            b'"' | b'\\' | b'\n' => out.extend([b'\\', byte]),
            b'\r' => out.extend(b"\\r"),
            0 => out.extend(b"\\000"),
            _ => out.push(byte),
        }
    }
}
