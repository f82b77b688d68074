//! Numbers as C prints and reads them, and the casts that Lua's semantics ask for. All casts of the interpreter are here.

use super::c_string::until_zero;

/// A count or index as an identifier in the heap. The memory limit keeps all counts far below 2^32.
#[inline]
pub fn id(index: usize) -> u32 {
    u32::try_from(index).unwrap_or(u32::MAX)
}

/// A number cut to an integer as x86 does it: what does not fit becomes the least integer.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "the bounds are checked")]
pub fn to_i64(number: f64) -> i64 {
    const LIMIT: f64 = 9_223_372_036_854_775_808.0;
    if (-LIMIT..LIMIT).contains(&number) { number as i64 } else { i64::MIN }
}

/// The low 32 bits of [`to_i64`].
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "the low bits are what is asked for")]
pub fn to_i32(number: f64) -> i32 {
    to_i64(number) as i32
}

/// The same without a sign.
#[inline]
pub fn to_u32(number: f64) -> u32 {
    to_i32(number).cast_unsigned()
}

/// A number cut to 64 bits without a sign, as x86 does it: a negative one wraps, and one of 2^64 or more becomes 0.
pub fn to_u64(number: f64) -> u64 {
    const HIGH_BIT: f64 = 9_223_372_036_854_775_808.0;
    if number >= HIGH_BIT {
        to_i64(number - HIGH_BIT).cast_unsigned() ^ 1 << 63
    } else {
        to_i64(number).cast_unsigned()
    }
}

/// A number rounded to single precision.
#[expect(clippy::cast_possible_truncation, reason = "rounding is what is asked for")]
pub fn to_single(number: f64) -> f32 {
    number as f32
}

/// A number that is an integer from 1 on as an index from 1 on.
#[inline]
pub fn to_index(number: f64) -> Option<usize> {
    // The sum has a small integer in its low bits, which is cheaper to get than a saturating cast.
    #[expect(clippy::cast_possible_truncation, reason = "the result is compared with the number")]
    let index = (number + WHOLE_FROM).to_bits() as u32;
    (f64::from(index) == number && index != 0).then_some(index as usize)
}

/// 2^52: doubles from here on have no fraction, so adding it rounds a smaller number to an integer.
const WHOLE_FROM: f64 = 4_503_599_627_370_496.0;

/// [`f64::floor`], which is a library call on baseline x86-64, with positive numbers done inline.
#[inline]
pub fn floor(number: f64) -> f64 {
    if number > 0.0 && number < WHOLE_FROM {
        let nearest = number + WHOLE_FROM - WHOLE_FROM;
        if nearest > number { nearest - 1.0 } else { nearest }
    } else {
        number.floor()
    }
}

/// A count as a number.
#[inline]
#[expect(clippy::cast_precision_loss, reason = "counts are below 2^53")]
pub fn count(count: usize) -> f64 {
    count.cast_signed() as f64
}

/// An integer as a number, rounded to the nearest.
#[inline]
#[expect(clippy::cast_precision_loss, reason = "Lua has doubles only")]
pub fn from_i64(value: i64) -> f64 {
    value as f64
}

/// An unsigned integer as a number, rounded to the nearest.
#[inline]
#[expect(clippy::cast_precision_loss, reason = "Lua has doubles only")]
pub fn from_u64(value: u64) -> f64 {
    value as f64
}

/// Appends a number as `tostring` shows it: 14 significant digits.
pub fn write(out: &mut Vec<u8>, number: f64) {
    if number.abs() < 1e14
        && from_i64(to_i64(number)) == number
        && !(number == 0.0 && number.is_sign_negative())
    {
        larder_base::number::write_i64(out, to_i64(number));
    } else {
        write_general(out, number, 14, false);
    }
}

/// Appends a number as commands get it for an argument, with enough digits to read it back the same.
pub fn write_exact(out: &mut Vec<u8>, number: f64) {
    match larder_base::number::exact_i64(number) {
        Some(whole) => larder_base::number::write_i64(out, whole),
        None if number.is_nan() => write_special(out, number),
        None => larder_base::number::write_f64(out, number),
    }
}

/// Appends a number as C's `%.{precision}g` does; `alternate` keeps zeros at the end.
pub fn write_general(out: &mut Vec<u8>, number: f64, precision: usize, alternate: bool) {
    if !number.is_finite() {
        return write_special(out, number);
    }
    let precision = precision.max(1);
    if !alternate && write_plain(out, number, precision).is_some() {
        return;
    }
    let text = format!("{:.*e}", precision - 1, number);
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let most = i32::try_from(precision).unwrap_or(i32::MAX);
    if exponent < -4 || exponent >= most {
        out.extend_from_slice(trimmed(mantissa, alternate).as_bytes());
        write_exponent(out, exponent);
    } else {
        let decimals = usize::try_from(most - 1 - exponent).unwrap_or(0);
        let text = format!("{number:.decimals$}");
        out.extend_from_slice(trimmed(&text, alternate).as_bytes());
    }
}

/// The common case of [`write_general`]: a number from 1 on that needs no exponent. Appends nothing in other cases.
fn write_plain(out: &mut Vec<u8>, number: f64, precision: usize) -> Option<()> {
    let whole_digits = to_i64(number.abs()).checked_ilog10()? as usize + 1;
    let mut decimals = precision.checked_sub(whole_digits)?;
    let mut digits = scaled(number.abs(), decimals)?;
    if digits.checked_ilog10()? as usize >= precision {
        return None;
    }
    while decimals > 0 && digits % 10 == 0 {
        (digits, decimals) = (digits / 10, decimals - 1);
    }
    out.extend(number.is_sign_negative().then_some(b'-'));
    write_scaled(out, digits, decimals);
    Some(())
}

/// Appends a finite number without a sign as C's `%.{decimals}f` does.
pub fn write_fixed(out: &mut Vec<u8>, size: f64, decimals: usize) {
    match scaled(size, decimals) {
        Some(digits) => write_scaled(out, digits, decimals),
        None => out.extend_from_slice(format!("{size:.decimals$}").as_bytes()),
    }
}

/// `size * 10^decimals`, exactly rounded with ties to even, if integers of 128 bits suffice to compute it.
fn scaled(size: f64, decimals: usize) -> Option<u64> {
    let bits = size.to_bits();
    let shift = 1075_u64.checked_sub(bits >> 52).filter(|shift| (1..128).contains(shift))?;
    let mantissa = bits & ((1 << 52) - 1) | 1 << 52;
    let product = u128::from(mantissa) * u128::from(10_u64.checked_pow(id(decimals))?);
    let (whole, rest, half) = (product >> shift, product & ((1 << shift) - 1), 1 << (shift - 1));
    u64::try_from(whole + u128::from(rest > half || rest == half && whole % 2 == 1)).ok()
}

/// Appends `digits / 10^decimals` with all its decimals.
fn write_scaled(out: &mut Vec<u8>, digits: u64, decimals: usize) {
    let text = larder_base::number::decimal(digits);
    let text = text.as_bytes();
    let (whole, fraction) = text.split_at(text.len().saturating_sub(decimals));
    out.extend_from_slice(if whole.is_empty() { b"0" } else { whole });
    if decimals > 0 {
        out.push(b'.');
        out.resize(out.len() + decimals - fraction.len(), b'0');
        out.extend_from_slice(fraction);
    }
}

/// Appends a number as C's `%.{precision}e` does.
pub fn write_scientific(out: &mut Vec<u8>, number: f64, precision: usize) {
    if !number.is_finite() {
        return write_special(out, number);
    }
    let text = format!("{number:.precision$e}");
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    out.extend_from_slice(mantissa.as_bytes());
    write_exponent(out, exponent.parse().unwrap_or(0));
}

/// Appends infinities and what is no number as C prints them.
pub fn write_special(out: &mut Vec<u8>, number: f64) {
    if number.is_sign_negative() {
        out.push(b'-');
    }
    out.extend_from_slice(if number.is_nan() { b"nan" } else { b"inf" });
}

fn write_exponent(out: &mut Vec<u8>, exponent: i32) {
    let sign = if exponent < 0 { '-' } else { '+' };
    out.extend_from_slice(format!("e{sign}{:02}", exponent.unsigned_abs()).as_bytes());
}

fn trimmed(text: &str, keep: bool) -> &str {
    if keep || !text.contains('.') {
        return text;
    }
    text.trim_end_matches('0').trim_end_matches('.')
}

/// C's idea of white space.
#[inline]
pub fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// Whether a number has a minus sign, and its digits. There may be blanks around it, and as in C a zero byte ends the text.
pub fn sign_and_digits(text: &[u8]) -> Option<(bool, &[u8])> {
    let text = until_zero(text);
    let start = text.iter().position(|&byte| !is_space(byte))?;
    let end = text.iter().rposition(|&byte| !is_space(byte))? + 1;
    let text = text.get(start..end)?;
    Some(match text.split_first()? {
        (b'-', rest) => (true, rest),
        (b'+', rest) => (false, rest),
        _ => (false, text),
    })
}

/// Reads a number as Lua converts strings: decimal or hexadecimal, `inf` and `nan` as C's `strtod` has them.
pub fn parse(text: &[u8]) -> Option<f64> {
    // Most texts are short integers, which a double holds exactly.
    if (1..=15).contains(&text.len()) && text.iter().all(u8::is_ascii_digit) {
        return Some(from_i64(
            text.iter().fold(0, |sum, digit| sum * 10 + i64::from(digit - b'0')),
        ));
    }
    let (negative, digits) = sign_and_digits(text)?;
    let value = match digits.get(..2) {
        Some(b"0x" | b"0X") => parse_hexadecimal(digits.get(2..)?)?,
        _ => parse_decimal(digits)?,
    };
    Some(if negative { -value } else { value })
}

/// Reads a number at the beginning of a text, as C's `strtod` does; gives its length, too.
pub fn parse_start(text: &[u8]) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(text.first(), Some(b'-' | b'+')));
    let rest = text.get(sign..)?;
    let digits = |from: usize, is_digit: fn(&u8) -> bool| {
        rest.iter().skip(from).take_while(|byte| is_digit(byte)).count()
    };
    let (base, is_digit, exponent): (usize, fn(&u8) -> bool, u8) = match rest.get(..3) {
        Some([b'0', b'x' | b'X', next]) if next.is_ascii_hexdigit() => {
            (2, u8::is_ascii_hexdigit, b'p')
        }
        _ => (0, u8::is_ascii_digit, b'e'),
    };
    let mut end = base + digits(base, is_digit);
    if rest.get(end) == Some(&b'.') {
        let decimals = digits(end + 1, is_digit);
        if end > base || decimals > 0 {
            end += 1 + decimals;
        }
    }
    if end == 0 {
        let is_word = |word: &[u8]| {
            rest.get(..word.len()).is_some_and(|found| found.eq_ignore_ascii_case(word))
        };
        end = [&b"infinity"[..], b"inf", b"nan"].into_iter().find(|word| is_word(word))?.len();
    } else if rest.get(end).is_some_and(|byte| byte.eq_ignore_ascii_case(&exponent)) {
        let signed = usize::from(matches!(rest.get(end + 1), Some(b'-' | b'+')));
        let exponent_digits = digits(end + 1 + signed, u8::is_ascii_digit);
        if exponent_digits > 0 {
            end += 1 + signed + exponent_digits;
        }
    }
    let len = sign + end;
    parse(text.get(..len)?).map(|value| (value, len))
}

fn parse_decimal(text: &[u8]) -> Option<f64> {
    if text.first().is_some_and(u8::is_ascii_alphabetic) {
        let name = text.to_ascii_lowercase();
        return match name.as_slice() {
            b"inf" | b"infinity" => Some(f64::INFINITY),
            b"nan" => Some(f64::NAN),
            _ => None,
        };
    }
    let plain = |byte: &u8| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-');
    if !text.iter().all(plain) || !text.first().is_some_and(|&b| b.is_ascii_digit() || b == b'.') {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn parse_hexadecimal(text: &[u8]) -> Option<f64> {
    let (mut value, mut scale, mut digits, mut point) = (0.0_f64, 0_i32, 0_usize, false);
    let mut rest = text;
    while let Some((&byte, tail)) = rest.split_first() {
        match char::from(byte).to_digit(16) {
            Some(digit) => {
                value = value * 16.0 + f64::from(digit);
                scale -= if point { 4 } else { 0 };
                digits += 1;
            }
            None if byte == b'.' && !point => point = true,
            None => break,
        }
        rest = tail;
    }
    if digits == 0 {
        return None;
    }
    if let Some((b'p' | b'P', exponent)) = rest.split_first() {
        let exponent: i32 = std::str::from_utf8(exponent).ok()?.parse().ok()?;
        scale = scale.saturating_add(exponent);
        rest = &[];
    }
    rest.is_empty().then(|| value * 2.0_f64.powi(scale))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(number: f64) -> String {
        let mut out = Vec::new();
        write(&mut out, number);
        String::from_utf8(out).expect("ASCII")
    }

    proptest::proptest! {
        #[test]
        fn shortcuts_agree_with_the_standard_library(
            whole: i64,
            dropped in 0..64_u32,
            divisor in proptest::sample::select(vec![1.0, 2.0, 3.0, 8.0, 1000.0, 1024.0, 1e9, 1e25]),
            digits in 0..22_usize,
        ) {
            let number = from_i64(whole >> dropped) / divisor;
            assert_eq!(floor(number).to_bits(), number.floor().to_bits());
            let is_index = number.fract() == 0.0 && (1.0..=f64::from(u32::MAX)).contains(&number);
            assert_eq!(to_index(number).map(count), is_index.then_some(number));
            let mut out = Vec::new();
            write_fixed(&mut out, number.abs(), digits);
            assert_eq!(out, format!("{:.digits$}", number.abs()).as_bytes());
            // The alternate form takes no shortcut, and differs only by its zeros at the end.
            let (mut short, mut long) = (Vec::new(), Vec::new());
            if write_plain(&mut short, number, digits).is_some() {
                write_general(&mut long, number, digits, true);
                assert_eq!(short, trimmed(std::str::from_utf8(&long).unwrap(), false).as_bytes());
            }
        }
    }

    #[test]
    fn prints_as_c() {
        for (number, expected) in [
            (3.0, "3"),
            (-0.0, "-0"),
            (0.1, "0.1"),
            (2f64.powi(53), "9.007199254741e+15"),
            (1e14, "1e+14"),
            (99_999_999_999_999.0, "99999999999999"),
            (1.0 / 3.0, "0.33333333333333"),
            (1e-5, "1e-05"),
            (f64::INFINITY, "inf"),
            (1e300, "1e+300"),
        ] {
            assert_eq!(text(number), expected);
        }
        let mut out = Vec::new();
        write_exact(&mut out, 0.1);
        assert_eq!(out, b"0.1");
    }

    #[test]
    fn reads_as_c() {
        for (source, expected) in [
            (" 12 ", Some(12.0)),
            ("0x10", Some(16.0)),
            ("-0x1p4", Some(-16.0)),
            ("1e2", Some(100.0)),
            (".5", Some(0.5)),
            ("5.", Some(5.0)),
            ("inf", Some(f64::INFINITY)),
            ("", None),
            ("1 2", None),
            ("1e", None),
            ("0x", None),
            ("--1", None),
            (".", None),
        ] {
            assert_eq!(parse(source.as_bytes()), expected, "{source}");
        }
    }
}
