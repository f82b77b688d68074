//! Bytes to replies, RESP2 and RESP3: for tests, tools and clients.
//!
//! Reads one whole reply or asks for more bytes, from the reply's beginning each time. Depth is
//! bounded, and memory grows only with bytes that have arrived, not with lengths declared.

use larder_base::limits::RESPONSE_DEPTH_MAX;
use larder_base::number::parse_i64;

pub use crate::token::Error;
use crate::token::{self, Stop, Token};

/// A reply. Text that is not the server's own is kept as bytes, doubles as the text they came as.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A status line, such as `OK`.
    Simple(Vec<u8>),
    /// An error, its code word first.
    Error(Vec<u8>),
    /// An integer.
    Integer(i64),
    /// A string of any bytes.
    Bulk(Vec<u8>),
    /// No value: `$-1` or `_`.
    Null,
    /// No aggregate: `*-1`, in RESP2 only.
    NullArray,
    /// Values in order.
    Array(Vec<Value>),
    /// Keys and values in the order sent.
    Map(Vec<(Value, Value)>),
    /// Values without order, in the order sent.
    Set(Vec<Value>),
    /// A message outside of the order of replies.
    Push(Vec<Value>),
    /// A double, as the text sent.
    Double(Vec<u8>),
    /// A truth value.
    Boolean(bool),
    /// Text and its format, such as `txt`.
    Verbatim([u8; 3], Vec<u8>),
    /// The digits of an integer of any size.
    BigNumber(Vec<u8>),
    /// Something said about the reply that it comes before, and that reply.
    Attribute(Vec<(Value, Value)>, Box<Value>),
    /// A long error, which RESP3 sends like a bulk string.
    BulkError(Vec<u8>),
}

impl Value {
    /// The bytes of a reply that is one text, of whatever kind.
    #[must_use]
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Simple(text)
            | Self::Error(text)
            | Self::BulkError(text)
            | Self::Bulk(text)
            | Self::Double(text)
            | Self::Verbatim(_, text)
            | Self::BigNumber(text) => Some(text),
            Self::Integer(_)
            | Self::Null
            | Self::NullArray
            | Self::Array(_)
            | Self::Map(_)
            | Self::Set(_)
            | Self::Push(_)
            | Self::Boolean(_)
            | Self::Attribute(..) => None,
        }
    }

    /// The number of an integer reply.
    #[must_use]
    pub fn as_integer(&self) -> Option<i64> {
        match self {
            Self::Integer(value) => Some(*value),
            _ => None,
        }
    }

    /// The elements of an array, a set or a push.
    #[must_use]
    pub fn as_array(&self) -> Option<&[Value]> {
        match self {
            Self::Array(values) | Self::Set(values) | Self::Push(values) => Some(values),
            _ => None,
        }
    }

    /// Whether the reply is an error.
    #[must_use]
    pub fn is_error(&self) -> bool {
        matches!(self, Self::Error(_) | Self::BulkError(_))
    }

    /// Appends the reply as it came, in RESP3's form for kinds that only RESP3 has.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Simple(text) => line(out, b'+', text),
            Self::Error(text) => line(out, b'-', text),
            Self::Double(text) => line(out, b',', text),
            Self::BigNumber(text) => line(out, b'(', text),
            Self::Integer(value) => line(out, b':', value.to_string().as_bytes()),
            Self::Boolean(value) => line(out, b'#', if *value { b"t" } else { b"f" }),
            Self::Null => line(out, b'_', b""),
            Self::NullArray => line(out, b'*', b"-1"),
            Self::Bulk(text) => sized(out, b'$', &[text]),
            Self::BulkError(text) => sized(out, b'!', &[text]),
            Self::Verbatim(format, text) => sized(out, b'=', &[format, b":", text]),
            Self::Array(values) => sequence(out, b'*', values),
            Self::Set(values) => sequence(out, b'~', values),
            Self::Push(values) => sequence(out, b'>', values),
            Self::Map(pairs) => pair_sequence(out, b'%', pairs),
            Self::Attribute(pairs, value) => {
                pair_sequence(out, b'|', pairs);
                value.encode(out);
            }
        }
    }
}

fn line(out: &mut Vec<u8>, kind: u8, text: &[u8]) {
    out.push(kind);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

fn sized(out: &mut Vec<u8>, kind: u8, parts: &[&[u8]]) {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    line(out, kind, len.to_string().as_bytes());
    for part in parts {
        out.extend_from_slice(part);
    }
    out.extend_from_slice(b"\r\n");
}

fn sequence(out: &mut Vec<u8>, kind: u8, values: &[Value]) {
    line(out, kind, values.len().to_string().as_bytes());
    for value in values {
        value.encode(out);
    }
}

fn pair_sequence(out: &mut Vec<u8>, kind: u8, pairs: &[(Value, Value)]) {
    line(out, kind, pairs.len().to_string().as_bytes());
    for (key, value) in pairs {
        key.encode(out);
        value.encode(out);
    }
}

/// Reads the reply at the beginning of `buf`: the reply and the bytes it takes, or `None` if it is
/// not whole yet.
///
/// # Errors
/// When no further bytes could make it a reply.
pub fn parse(buf: &[u8]) -> Result<Option<(Value, usize)>, Error> {
    let mut rest = buf;
    match take_value(&mut rest, RESPONSE_DEPTH_MAX) {
        Ok(value) => Ok(Some((value, buf.len() - rest.len()))),
        Err(Stop::Incomplete) => Ok(None),
        Err(Stop::Broken(error)) => Err(error),
    }
}

fn take_value(input: &mut &[u8], depth: usize) -> Result<Value, Stop> {
    const BAD_LINE: Stop = Stop::Broken(Error::BadLine);
    Ok(match token::take(input)? {
        Token::Line(b'+', text) => Value::Simple(text.to_vec()),
        Token::Line(b'-', text) => Value::Error(text.to_vec()),
        Token::Line(b',', text) => Value::Double(text.to_vec()),
        Token::Line(b'(', text) => Value::BigNumber(text.to_vec()),
        Token::Line(b':', text) => Value::Integer(parse_i64(text).ok_or(BAD_LINE)?),
        Token::Line(b'#', text @ (b"t" | b"f")) => Value::Boolean(text == b"t"),
        Token::Line(b'_', b"") | Token::Line(b'$', _) => Value::Null,
        Token::Line(b'*', _) => Value::NullArray,
        Token::Line(..) => return Err(BAD_LINE),
        Token::String(b'$', bytes) => Value::Bulk(bytes.to_vec()),
        Token::String(b'!', bytes) => Value::BulkError(bytes.to_vec()),
        Token::String(_, [a, b, c, b':', text @ ..]) => {
            Value::Verbatim([*a, *b, *c], text.to_vec())
        }
        Token::String(..) => return Err(Stop::Broken(Error::BadString)),
        Token::Aggregate(kind, len) => {
            let depth = depth.checked_sub(1).ok_or(Stop::Broken(Error::TooDeep))?;
            let mut next = || take_value(input, depth);
            match kind {
                b'%' => Value::Map(repeat(len, || Ok((next()?, next()?)))?),
                b'|' => {
                    let pairs = repeat(len, || Ok((next()?, next()?)))?;
                    Value::Attribute(pairs, Box::new(next()?))
                }
                b'~' => Value::Set(repeat(len, next)?),
                b'>' => Value::Push(repeat(len, next)?),
                _ => Value::Array(repeat(len, next)?),
            }
        }
    })
}

/// Collects `len` elements. The vector grows as they arrive, because the length is only what the other side declares.
fn repeat<T>(len: u64, mut next: impl FnMut() -> Result<T, Stop>) -> Result<Vec<T>, Stop> {
    (0..len).map(|_| next()).collect()
}

#[cfg(test)]
#[path = "response/tests.rs"]
mod tests;
