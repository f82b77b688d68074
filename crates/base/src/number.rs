//! Numbers as Redis reads and writes them: which texts count as a number, and which text a number
//! becomes. Clients compare these texts byte for byte.
//!
//! No locale and no allocation on the integer paths. The command that reads the number owns the
//! words of the error.

mod grisu;
mod hex;
mod long_double;

pub use long_double::LongDouble;

use crate::limits::INTEGER_TEXT_BYTES_MAX;

/// Reads a signed integer, strictly: optional `-`, no leading zero, no `+`, no spaces, not `-0`.
/// `None` for anything else and for values outside `i64`.
#[inline]
#[must_use]
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        _ => (false, text),
    };
    let magnitude = match digits {
        [b'0'] if !negative => return Some(0),
        [b'1'..=b'9', ..] => magnitude(digits)?,
        _ => return None,
    };
    if negative { 0i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() }
}

/// Reads an unsigned integer under the rules of [`parse_i64`], over the whole range of `u64`.
#[inline]
#[must_use]
pub fn parse_u64(text: &[u8]) -> Option<u64> {
    match text {
        [b'0'] => Some(0),
        [b'1'..=b'9', ..] => magnitude(text),
        _ => None,
    }
}

/// The value of decimal digits, or `None` for another byte or overflow.
#[inline(always)]
fn magnitude(digits: &[u8]) -> Option<u64> {
    let digit = |b: u8| Some(u64::from(b.wrapping_sub(b'0'))).filter(|&d| d <= 9);
    // Nineteen digits cannot overflow, so the common case needs no check.
    if digits.len() <= 19 {
        let mut value = 0u64;
        for &b in digits {
            value = value.wrapping_mul(10).wrapping_add(digit(b)?);
        }
        return Some(value);
    }
    if digits.len() > 20 {
        return None;
    }
    digits.iter().try_fold(0u64, |value, &b| value.checked_mul(10)?.checked_add(digit(b)?))
}

/// Reads a double as Redis does: what C's `strtod` takes in full (decimal, hexadecimal with or
/// without exponent, `inf` and `infinity` in any case, a sign of either kind), except a text that
/// begins with a space, a NaN, and a value too great for a double or too small to differ from 0.
#[must_use]
pub fn parse_f64(text: &[u8]) -> Option<f64> {
    // Short integers are most of what clients send, and are exact.
    if text.len() <= 15
        && let Some(n) = parse_i64(text)
    {
        return Some(n as f64);
    }
    if let Some((negative, magnitude)) = hex::parse(text) {
        let value = magnitude.to_f64()?;
        return Some(if negative { -value } else { value });
    }
    let value: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    if value.is_nan() {
        return None;
    }
    if value.is_infinite() {
        // Overflow of a written number is an error; the word for infinity is not.
        return text.iter().all(|b| !b.is_ascii_digit()).then_some(value);
    }
    if value == 0.0 && mantissa_is_nonzero(text) {
        return None;
    }
    Some(value)
}

/// Whether a decimal number's text has a digit other than 0 before its exponent.
fn mantissa_is_nonzero(text: &[u8]) -> bool {
    text.iter().take_while(|b| !b.eq_ignore_ascii_case(&b'e')).any(|b| matches!(b, b'1'..=b'9'))
}

/// Writes a double as Redis 7.4 does: a whole number up to 2^62 as an integer, and any other
/// number with about the fewest digits that read back the same: `3`, `0.1`, `1e+20`, `inf`.
pub fn write_f64(out: &mut Vec<u8>, value: f64) {
    match exact_i64(value) {
        Some(whole) if whole != 0 => write_i64(out, whole),
        _ => write_f64_short(out, value),
    }
}

/// Like [`write_f64`], but a whole number may get an exponent too (`1e+8`). DEBUG DIGEST hashes
/// this form.
pub fn write_f64_short(out: &mut Vec<u8>, value: f64) {
    if value.is_nan() {
        return out.extend_from_slice(b"nan");
    }
    if value.is_sign_negative() {
        out.push(b'-');
    }
    if value.is_infinite() {
        out.extend_from_slice(b"inf");
    } else if value == 0.0 {
        out.push(b'0');
    } else {
        write_decimal(out, grisu::digits(value.abs()));
    }
}

/// Writes a double as C's `%.17g` does: `3`, `0.10000000000000001`, `1e+17`.
pub fn write_f64_long(out: &mut Vec<u8>, value: f64) {
    if !value.is_finite() || exact_i64(value).is_some() && value.abs() < 1e17 {
        return write_f64(out, value);
    }
    let trimmed = |text: &str| text.trim_end_matches('0').trim_end_matches('.').to_owned();
    let scientific = format!("{value:.16e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let text = match exponent.parse::<i32>().unwrap_or(0) {
        exponent @ -4..16 => trimmed(&format!("{value:.*}", exponent.abs_diff(16) as usize)),
        exponent => format!("{}e{exponent:+03}", trimmed(mantissa)),
    };
    out.extend_from_slice(text.as_bytes());
}

/// The integer equal to `value`, if Redis treats it as one.
#[inline]
#[must_use]
pub fn exact_i64(value: f64) -> Option<i64> {
    const MAX: f64 = (1u64 << 62) as f64;
    #[expect(clippy::cast_possible_truncation, reason = "bounded and compared again below")]
    let whole = value as i64;
    (value.abs() <= MAX && whole as f64 == value).then_some(whole)
}

/// Writes `significand * 10^scale`, in plain notation where Redis uses it and in scientific
/// notation otherwise.
fn write_decimal(out: &mut Vec<u8>, (significand, scale): (u64, i32)) {
    let text = decimal(significand);
    let digits = text.as_bytes();
    let exponent = scale + significand.checked_ilog10().unwrap_or(0).cast_signed();
    let zeros = |count: i32| std::iter::repeat_n(b'0', count.unsigned_abs() as usize);
    if (0..8).contains(&scale) {
        out.extend_from_slice(digits);
        out.extend(zeros(scale));
    } else if scale < 0 && (scale > -7 || exponent.abs() < 4) {
        let whole = digits.len().saturating_sub(scale.unsigned_abs() as usize);
        let (whole, fraction) = digits.split_at(whole);
        out.extend_from_slice(if whole.is_empty() { b"0" } else { whole });
        out.push(b'.');
        out.extend(zeros((exponent + 1).min(0)));
        out.extend_from_slice(fraction);
    } else {
        let (first, fraction) = digits.split_at(1);
        out.extend_from_slice(first);
        if !fraction.is_empty() {
            out.push(b'.');
            out.extend_from_slice(fraction);
        }
        out.extend_from_slice(if exponent < 0 { b"e-" } else { b"e+" });
        write_u64(out, exponent.unsigned_abs().into());
    }
}

/// Two decimal digits for every number below 100.
static DIGIT_PAIRS: [[u8; 2]; 100] = digit_pairs();

const fn digit_pairs() -> [[u8; 2]; 100] {
    let mut pairs = [[b'0'; 2]; 100];
    let mut tens = 0u8;
    while tens < 10 {
        let mut ones = 0u8;
        while ones < 10 {
            #[expect(clippy::indexing_slicing, reason = "evaluated by the compiler, in bounds")]
            {
                pairs[tens as usize * 10 + ones as usize] = [b'0' + tens, b'0' + ones];
            }
            ones += 1;
        }
        tens += 1;
    }
    pairs
}

/// A decimal text of at most 20 bytes, right-aligned in its buffer. Made by [`decimal`] and
/// [`decimal_i64`].
#[derive(Clone, Copy, Debug)]
pub struct Decimal {
    buffer: [u8; INTEGER_TEXT_BYTES_MAX],
    start: usize,
}

impl Decimal {
    /// The text.
    #[inline]
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        self.buffer.get(self.start..).unwrap_or_default()
    }
}

/// The decimal text of `value`, on the stack.
#[inline]
#[must_use]
pub fn decimal(value: u64) -> Decimal {
    let mut buffer = [0u8; INTEGER_TEXT_BYTES_MAX];
    let start = fill_decimal(&mut buffer, value);
    Decimal { buffer, start }
}

/// The decimal text of `value`, on the stack.
#[inline]
#[must_use]
pub fn decimal_i64(value: i64) -> Decimal {
    let mut text = decimal(value.unsigned_abs());
    if value < 0 {
        // At most 19 digits stand behind the sign of an i64.
        text.start = text.start.saturating_sub(1);
        if let Some(sign) = text.buffer.get_mut(text.start) {
            *sign = b'-';
        }
    }
    text
}

/// Writes the digits of `value` at the end of `buffer`, and tells where they begin.
#[inline]
#[expect(
    clippy::indexing_slicing,
    reason = "a u64 has at most 20 digits and a remainder by 100 is below 100"
)]
fn fill_decimal(buffer: &mut [u8; INTEGER_TEXT_BYTES_MAX], mut value: u64) -> usize {
    let pair = |n: u64| DIGIT_PAIRS[usize::try_from(n % 100).unwrap_or(0)];
    let mut start = buffer.len();
    while value >= 100 {
        start -= 2;
        [buffer[start], buffer[start + 1]] = pair(value);
        value /= 100;
    }
    let [tens, ones] = pair(value);
    start -= 1;
    buffer[start] = ones;
    if value >= 10 {
        start -= 1;
        buffer[start] = tens;
    }
    start
}

/// Appends the decimal text of `value`.
#[inline]
pub fn write_i64(out: &mut Vec<u8>, value: i64) {
    out.extend_from_slice(decimal_i64(value).as_bytes());
}

/// Appends the decimal text of `value`.
#[inline]
pub fn write_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(decimal(value).as_bytes());
}

/// Appends `before`, the decimal text of `value` and `after`, in one copy.
#[inline]
pub fn write_framed(out: &mut Vec<u8>, before: u8, value: i64, after: [u8; 2]) {
    let Decimal { buffer, start } = decimal_i64(value);
    let mut framed = [0u8; 1 + INTEGER_TEXT_BYTES_MAX + 2];
    let [_, digits @ .., a, b] = &mut framed;
    *digits = buffer;
    [*a, *b] = after;
    // The digits begin at `start + 1` here, and `before` stands one ahead of them.
    if let Some(first) = framed.get_mut(start) {
        *first = before;
    }
    out.extend_from_slice(framed.get(start..).unwrap_or_default());
}

/// How many bytes the decimal text of `value` has, its sign included.
#[inline]
#[must_use]
pub fn i64_len(value: i64) -> usize {
    let digits = value.unsigned_abs().checked_ilog10().map_or(1, |log| log as usize + 1);
    digits + usize::from(value < 0)
}

/// Reads an amount of memory as `redis.conf` writes it: digits and an optional unit, `b`, `k`, `m`,
/// `g` (powers of 1000) or `kb`, `mb`, `gb` (powers of 1024), in any case. `None` for anything else
/// and on overflow of `u64`.
#[must_use]
pub fn parse_memory(text: &[u8]) -> Option<u64> {
    let digits = text.iter().take_while(|b| b.is_ascii_digit()).count();
    let (number, unit) = text.split_at_checked(digits)?;
    let scale: u64 = match unit.to_ascii_lowercase().as_slice() {
        b"" | b"b" => 1,
        b"k" => 1000,
        b"kb" => 1 << 10,
        b"m" => 1_000_000,
        b"mb" => 1 << 20,
        b"g" => 1_000_000_000,
        b"gb" => 1 << 30,
        _ => return None,
    };
    if number.is_empty() {
        return None;
    }
    let zeros = number.iter().take_while(|&&b| b == b'0').count();
    magnitude(number.get(zeros..)?)?.checked_mul(scale)
}

#[cfg(test)]
#[path = "number/tests.rs"]
mod tests;
