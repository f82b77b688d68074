//! Numbers and times as memcached reads them.

use larder_base::time::Millis;

/// A larger expiration time is a Unix time: 30 days.
pub const RELATIVE_SECONDS_MAX: i64 = 30 * 24 * 60 * 60;

/// When an item with this expiration time expires; `None` = never. A negative time is over at once.
pub fn deadline(exptime: i64, now: Millis) -> Option<Millis> {
    match exptime {
        0 => None,
        ..0 => Some(now),
        1..=RELATIVE_SECONDS_MAX => Some(now.saturating_add(exptime * 1000)),
        _ => Some(Millis(exptime.saturating_mul(1000))),
    }
}

/// An unsigned number in a command or a counter. White space may precede it, and anything may follow after white space.
#[inline]
pub fn parse_unsigned(text: &[u8]) -> Option<u64> {
    let (is_negative, magnitude) = parse(text)?;
    (!is_negative || magnitude == 0).then_some(magnitude)
}

#[inline]
pub fn parse_signed(text: &[u8]) -> Option<i64> {
    match parse(text)? {
        (true, magnitude) => 0i64.checked_sub_unsigned(magnitude),
        (false, magnitude) => i64::try_from(magnitude).ok(),
    }
}

/// An expiration time in a line. memcached keeps 32 bits with a sign, and libmemcached relies on that: it writes -1 as 4294967295.
#[inline]
pub fn parse_exptime(text: &[u8]) -> Option<i64> {
    let [a, b, c, d, ..] = parse_signed(text)?.to_le_bytes();
    Some(i32::from_le_bytes([a, b, c, d]).into())
}

/// Client flags. memcached drops the bits above the 32nd.
#[inline]
pub fn parse_flags(text: &[u8]) -> Option<u32> {
    u32::try_from(parse_unsigned(text)? & u64::from(u32::MAX)).ok()
}

/// The length of a data block, which must fit 31 bits together with its line end.
#[inline]
pub fn parse_length(text: &[u8]) -> Option<usize> {
    let length = parse_unsigned(text).filter(|length| *length < (1 << 31) - 2)?;
    usize::try_from(length).ok()
}

#[inline]
fn parse(text: &[u8]) -> Option<(bool, u64)> {
    let (is_negative, text) = match text.trim_ascii_start() {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] | rest => (false, rest),
    };
    let mut magnitude = None;
    for byte in text.iter().take_while(|byte| !byte.is_ascii_whitespace()) {
        let digit = byte.checked_sub(b'0').filter(|digit| *digit <= 9)?;
        magnitude = Some(magnitude.unwrap_or(0u64).checked_mul(10)?.checked_add(digit.into())?);
    }
    Some((is_negative, magnitude?))
}

/// Appends a prefix and a number.
#[inline]
pub fn write(out: &mut Vec<u8>, prefix: &[u8], number: impl itoa::Integer) {
    out.extend_from_slice(prefix);
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}
