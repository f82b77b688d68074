//! Numbers and their canonical text. Integers are exact from -2^63 to 2^64-1. All other numbers are doubles, written with the
//! fewest digits that identify them, and always with a point or an exponent.

use std::cmp::Ordering;

/// A JSON number.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    /// An integer that fits `i64`.
    Signed(i64),
    /// An integer above `i64::MAX`.
    Unsigned(u64),
    /// A finite double.
    Float(f64),
}

impl Number {
    /// Reads a number in JSON's syntax. `None` if it is beyond the range of a double.
    pub(crate) fn read(text: &[u8]) -> Option<Number> {
        let text = std::str::from_utf8(text).ok()?;
        if text != "-0" && !text.contains('.') {
            let integer = text.parse().map(Number::Signed);
            if let Ok(integer) = integer.or_else(|_| text.parse().map(Number::Unsigned)) {
                return Some(integer);
            }
        }
        text.parse().ok().and_then(Number::float)
    }

    /// The number for a double, unless that is infinite or NaN.
    pub fn float(value: f64) -> Option<Number> {
        value.is_finite().then_some(Number::Float(value))
    }

    /// The nearest double.
    pub fn as_f64(self) -> f64 {
        match self {
            Number::Signed(value) => value as f64,
            Number::Unsigned(value) => value as f64,
            Number::Float(value) => value,
        }
    }

    /// Appends the canonical text.
    pub fn write(self, out: &mut Vec<u8>) {
        match self {
            Number::Signed(value) => out.extend(itoa::Buffer::new().format(value).bytes()),
            Number::Unsigned(value) => out.extend(itoa::Buffer::new().format(value).bytes()),
            Number::Float(value) => {
                let mut buffer = zmij::Buffer::new();
                let text = buffer.format_finite(value);
                text.split('+').for_each(|part| out.extend_from_slice(part.as_bytes()));
            }
        }
    }

    /// Compares by value, so that 1 equals 1.0.
    pub(crate) fn compare(self, other: Number) -> Option<Ordering> {
        match (self, other) {
            (Number::Signed(left), Number::Signed(right)) => Some(left.cmp(&right)),
            (Number::Unsigned(left), Number::Unsigned(right)) => Some(left.cmp(&right)),
            _ => self.as_f64().partial_cmp(&other.as_f64()),
        }
    }
}
