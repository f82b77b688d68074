//! The values of results: what rows are sorted and grouped by, and what expressions compute.

use std::cmp::Ordering;

use larder_base::number::parse_f64;
use larder_protocol::Reply;

use crate::wire::{Reader, Writer};

/// A value in a row. Values are ordered by their variant first.
#[derive(Clone, Debug, Default)]
pub(crate) enum Value {
    #[default]
    Null,
    Number(f64),
    Text(Vec<u8>),
    /// The result of TOLIST.
    List(Vec<Value>),
    /// The matches of a JSON path from dialect 3 on: the first, which is computed with, and the JSON array that is shown.
    Matches(Box<(Value, Vec<u8>)>),
}

impl Value {
    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    /// The value that is compared and computed with.
    pub fn plain(&self) -> &Value {
        if let Value::Matches(matches) = self { &matches.0 } else { self }
    }

    pub fn to_number(&self) -> Option<f64> {
        match self {
            Value::Number(number) => Some(*number),
            Value::Text(text) => parse_f64(text),
            Value::Matches(matches) => matches.0.to_number(),
            Value::Null | Value::List(_) => None,
        }
    }

    pub fn to_text(&self) -> Option<Vec<u8>> {
        match self {
            Value::Number(number) => Some(number_text(*number).into_bytes()),
            Value::Text(text) => Some(text.clone()),
            Value::Matches(matches) => matches.0.to_text(),
            Value::Null | Value::List(_) => None,
        }
    }

    /// About the bytes that it takes.
    pub fn size(&self) -> usize {
        size_of::<Value>()
            + match self {
                Value::Null | Value::Number(_) => 0,
                Value::Text(text) => text.len(),
                Value::Matches(matches) => {
                    matches.0.size() + size_of::<Vec<u8>>() + matches.1.len()
                }
                Value::List(items) => items.iter().map(Value::size).sum(),
            }
    }

    /// The order of a sort, in which absent values come last in both directions.
    pub fn sort_order(&self, other: &Value, descends: bool) -> Ordering {
        let by_value = || if descends { other.cmp(self) } else { self.cmp(other) };
        self.is_null().cmp(&other.is_null()).then_with(by_value)
    }

    pub fn write(&self, reply: &mut Reply<'_>) {
        match self {
            Value::Null => reply.null(),
            Value::Number(number) => reply.bulk(number_text(*number).as_bytes()),
            Value::Text(text) => reply.bulk(text),
            Value::Matches(matches) => reply.bulk(&matches.1),
            Value::List(items) => {
                reply.array(items.len());
                items.iter().for_each(|item| item.write(reply));
            }
        }
    }

    /// Lists arise only after the parts are merged, so they need no encoding.
    pub fn encode(&self, out: &mut Writer) {
        match self {
            Value::Null => out.number(0),
            Value::Number(number) => {
                out.number(1);
                out.float(*number);
            }
            Value::Text(text) => {
                out.number(2);
                out.bytes(text);
            }
            Value::Matches(matches) => {
                out.number(3);
                matches.0.encode(out);
                out.bytes(&matches.1);
            }
            Value::List(_) => unreachable!("a partial result holds no list"),
        }
    }

    pub fn decode(input: &mut Reader<'_>) -> Option<Value> {
        match input.number()? {
            3 => Some(Value::Matches(Box::new((
                Value::decode_plain(input.number()?, input)?,
                input.bytes()?,
            )))),
            kind => Value::decode_plain(kind, input),
        }
    }

    fn decode_plain(kind: u64, input: &mut Reader<'_>) -> Option<Value> {
        match kind {
            0 => Some(Value::Null),
            1 => input.float().map(Value::Number),
            2 => input.bytes().map(Value::Text),
            _ => None,
        }
    }

    fn rank(&self) -> u8 {
        match self {
            Value::Null => 0,
            Value::Number(_) => 1,
            Value::Text(_) => 2,
            Value::List(_) => 3,
            Value::Matches(_) => 4,
        }
    }
}

impl Ord for Value {
    fn cmp(&self, other: &Value) -> Ordering {
        match (self, other) {
            // Adding zero makes -0 equal to 0.
            (Value::Number(a), Value::Number(b)) => (a + 0.0).total_cmp(&(b + 0.0)),
            (Value::Text(a), Value::Text(b)) => a.cmp(b),
            (Value::List(a), Value::List(b)) => a.cmp(b),
            (Value::Matches(a), Value::Matches(b)) => a.cmp(b),
            _ => self.rank().cmp(&other.rank()),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Value) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

/// An integer that is ordered like the number.
pub(crate) fn ordered(number: f64) -> u64 {
    // Adding zero makes -0 equal to 0.
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }
}

/// The inverse of [`ordered`].
pub(crate) fn number_of(code: u64) -> f64 {
    f64::from_bits(if code >> 63 == 0 { !code } else { code & !(1 << 63) })
}

/// A whole number in full, and any other with 12 significant digits, like `%.12g`.
pub(crate) fn number_text(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < 2f64.powi(63) {
        return format!("{:.0}", number + 0.0);
    }
    let scientific = format!("{number:.11e}");
    let parts = scientific.split_once('e');
    let Some((digits, Ok(exponent))) = parts.map(|(digits, it)| (digits, it.parse::<i32>())) else {
        return scientific.to_lowercase();
    };
    let trim = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    match usize::try_from(11 - exponent) {
        Ok(decimals) if exponent >= -4 => trim(&format!("{number:.decimals$}")),
        _ => format!("{}e{exponent:+03}", trim(digits)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_twelve_digits() {
        for (number, text) in [
            (0.0, "0"),
            (1000.0, "1000"),
            (6_373_878_785_249_699_840.0, "6373878785249699840"),
            (-1.5, "-1.5"),
            (f64::from(0.18_f32), "0.180000007153"),
            (1.192_092_895_507_812_5e-7, "1.19209289551e-07"),
            (1e300, "1e+300"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
        ] {
            assert_eq!(number_text(number), text);
        }
    }
}
