//! Ids of entries as clients write them, and bounds of ranges. It knows no command.

use larder_base::number;
use larder_store::value::stream::StreamId;

use crate::error::CommandError;

/// Longer texts are no ids, whatever they say.
const TEXT_BYTES_MAX: usize = 127;

const INVALID: CommandError =
    CommandError::text("ERR Invalid stream ID specified as stream command argument");

/// The id that XADD is to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    /// `*`: of this moment.
    Any,
    /// `ms-*`: the next one of these milliseconds.
    Within(u64),
    /// This one.
    Given(StreamId),
}

/// `ms` or `ms-seq`; `seq` if it says none.
pub(super) fn parse(text: &[u8], seq: u64) -> Result<StreamId, CommandError> {
    id(text, seq).ok_or(INVALID)
}

fn id(text: &[u8], seq: u64) -> Option<StreamId> {
    if text.len() > TEXT_BYTES_MAX {
        return None;
    }
    match text.iter().position(|byte| *byte == b'-') {
        Some(at) => {
            let (ms, rest) = text.split_at(at);
            Some(StreamId { ms: part(ms)?, seq: part(rest.get(1..)?)? })
        }
        None => Some(StreamId { ms: part(text)?, seq }),
    }
}

/// A number as C reads it: blanks and a plus before it are taken.
fn part(text: &[u8]) -> Option<u64> {
    let blanks = text.iter().take_while(|byte| byte.is_ascii_whitespace() || **byte == 0x0b);
    let text = text.get(blanks.count()..)?;
    let digits = text.strip_prefix(b"+").unwrap_or(text);
    let step = |sum: u64, digit: &u8| {
        let digit = digit.is_ascii_digit().then(|| u64::from(digit - b'0'))?;
        sum.checked_mul(10)?.checked_add(digit)
    };
    if digits.is_empty() { None } else { digits.iter().try_fold(0, step) }
}

/// The id of XADD.
pub(super) fn wanted(text: &[u8]) -> Result<Wanted, CommandError> {
    if text == b"*" {
        return Ok(Wanted::Any);
    }
    match text.strip_suffix(b"-*").filter(|ms| !ms.contains(&b'-')) {
        Some(ms) if text.len() <= TEXT_BYTES_MAX => part(ms).map(Wanted::Within).ok_or(INVALID),
        Some(_) | None => parse(text, 0).map(Wanted::Given),
    }
}

/// The lower bound of a range: `-`, `+`, an id, or `(` and an id that is not in it.
pub(super) fn start(text: &[u8]) -> Result<StreamId, CommandError> {
    let beyond = CommandError::text("ERR invalid start ID for the interval");
    bound(text, 0, |id| id.next().ok_or(beyond.clone()))
}

/// The upper bound.
pub(super) fn end(text: &[u8]) -> Result<StreamId, CommandError> {
    let beyond = CommandError::text("ERR invalid end ID for the interval");
    bound(text, u64::MAX, |id| id.previous().ok_or(beyond.clone()))
}

fn bound(
    text: &[u8],
    seq: u64,
    beside: impl Fn(StreamId) -> Result<StreamId, CommandError>,
) -> Result<StreamId, CommandError> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        [b'(', rest @ ..] => beside(parse(rest, seq)?),
        _ => parse(text, seq),
    }
}

/// `ms-seq`.
pub(super) fn text(id: StreamId) -> Vec<u8> {
    let mut text = Vec::with_capacity(24);
    number::write_u64(&mut text, id.ms);
    text.push(b'-');
    number::write_u64(&mut text, id.seq);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_read_as_redis_reads_them() {
        let read = |text: &str| id(text.as_bytes(), 9).map(|id| (id.ms, id.seq));
        assert_eq!(read("5"), Some((5, 9)));
        assert_eq!(read("5-1"), Some((5, 1)));
        assert_eq!(read(" 5- +1"), Some((5, 1)));
        assert_eq!(read("007-0018446744073709551615"), Some((7, u64::MAX)));
        for wrong in
            ["", "-", "-5", "5-", "5--1", "5-1-1", "5 ", "x", "18446744073709551616", "5-*"]
        {
            assert_eq!(read(wrong), None, "{wrong}");
        }
        assert_eq!(wanted(b"5-*"), Ok(Wanted::Within(5)));
        assert_eq!((wanted(b"-*"), wanted(b"*-1")), (Err(INVALID), Err(INVALID)));
        assert_eq!(start(b"(5"), Ok(StreamId { ms: 5, seq: 1 }));
        assert_eq!(end(b"(5"), Ok(StreamId { ms: 5, seq: u64::MAX - 1 }));
        assert!(start(b"(+").is_err() && end(b"(0-0").is_err());
    }
}
