//! Requests with placeholders, which fit values of any size.
//!
//! ` ; ` separates commands, and `[ COUNT words ]` repeats words. Each request and each repetition has the next number.
//!
//! | Placeholder | Value |
//! |---|---|
//! | `$A`, `$B` | Two keys that hold the fixture, and have half of their elements in common |
//! | `$D` | A missing key in the same slot |
//! | `$N`, `$HALF`, `$MANY` | The number of elements, half of it, and the number of arguments of a bulk request |
//! | `$I` | The number of the request or repetition, from 1 |
//! | `$S`, `$M`, `$LON`, `$LAT` | The number of an existing element in scattered order, its name, and its position |
//! | `$X`, `$MID` | A name that is new every other time; the name of the middle element |
//! | `$VALUE`, `$BYTES`, `$TEXT` | A string value, its length, and a shorter string for quadratic work |
//!
//! [`Scope::named`] adds values that depend on the server. Any other `$` stands for itself.

use std::io::Write;

use anyhow::{Context, Result};
use larder_testing::Request;

/// The elements of a small value.
pub const SMALL: usize = 16;
/// A large string has this many bytes for each element of a large collection.
const BYTES_PER_ELEMENT: usize = 50;
/// A prime, so that its multiples visit all elements.
const STRIDE: usize = 2_654_435_761;
const SENTENCE: &[u8] = b"the 12 quick brown foxes jump over 3 lazy dogs, ";

/// What the placeholders of one request stand for.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    pub elements: usize,
    /// The number of the first element.
    pub first: usize,
    pub number: usize,
    /// The start of the keys' names.
    pub prefix: &'a str,
    pub named: &'a [(&'static str, Vec<u8>)],
}

/// Encoded commands.
#[derive(Default)]
pub struct Batch {
    pub bytes: Vec<u8>,
    pub commands: usize,
}

pub struct Template(Vec<Vec<u8>>);

impl Template {
    pub fn parse(line: &str) -> Result<Template> {
        Ok(Template(if line.is_empty() { Vec::new() } else { line.words()? }))
    }

    /// Appends the commands of one request.
    pub fn write(&self, scope: Scope<'_>, batch: &mut Batch) -> Result<()> {
        let (mut words, mut rest) = (Vec::new(), self.0.iter());
        while let Some(word) = rest.next() {
            if word != b"[" {
                words.push(scope.expand(word)?);
                continue;
            }
            let count = scope.expand(rest.next().context("a repetition needs a count")?)?;
            let count: usize = str::from_utf8(&count)?.parse()?;
            let repeated: Vec<_> = rest.by_ref().take_while(|word| *word != b"]").collect();
            for number in scope.number * count..(scope.number + 1) * count {
                for word in &repeated {
                    words.push(Scope { number, ..scope }.expand(word)?);
                }
            }
        }
        for command in words.split(|word| word == b";").filter(|words| !words.is_empty()) {
            command.encode_into(&mut batch.bytes)?;
            batch.commands += 1;
        }
        Ok(())
    }
}

impl Scope<'_> {
    fn expand(self, word: &[u8]) -> Result<Vec<u8>> {
        let mut parts = word.split(|byte| *byte == b'$');
        let mut out = parts.next().unwrap_or_default().to_vec();
        for part in parts {
            let (name, rest) =
                part.split_at(part.iter().take_while(|byte| byte.is_ascii_uppercase()).count());
            self.write_value(str::from_utf8(name)?, &mut out)?;
            out.extend_from_slice(rest);
        }
        Ok(out)
    }

    fn write_value(self, name: &str, out: &mut Vec<u8>) -> std::io::Result<()> {
        let Scope { elements, number, prefix, .. } = self;
        let scattered = self.first + (number + 1) * STRIDE % elements + 1;
        let bytes = if elements == SMALL { 64 } else { elements * BYTES_PER_ELEMENT };
        let mut text = |len: usize| {
            let skipped = self.first % SENTENCE.len();
            out.write_all(&SENTENCE.repeat(len / SENTENCE.len() + 2)[skipped..][..len])
        };
        match name {
            "VALUE" => text(bytes),
            "TEXT" => text(4 * elements.isqrt()),
            "BYTES" => write!(out, "{bytes}"),
            "A" | "B" | "D" => write!(out, "{prefix}{name}"),
            "N" => write!(out, "{elements}"),
            "HALF" => write!(out, "{}", elements / 2),
            "MANY" => write!(out, "{}", (elements / 10).max(SMALL / 2)),
            "I" => write!(out, "{}", number + 1),
            "S" => write!(out, "{scattered}"),
            "M" => write!(out, "member:{scattered:08}"),
            "X" => write!(out, "member:{:08}", scattered + (number + 1) % 2 * elements),
            "MID" => write!(out, "member:{:08}", elements / 2),
            "LON" => write!(out, "13.{:04}", scattered * 6181 % 9973),
            "LAT" => write!(out, "52.{:04}", scattered * 4143 % 9967),
            _ => match self.named.iter().rfind(|(known, _)| *known == name) {
                Some((_, value)) => out.write_all(value),
                None => write!(out, "${name}"),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitions_continue_the_numbers_of_earlier_requests() {
        let scope = Scope { elements: SMALL, first: 0, number: 1, prefix: "k", named: &[] };
        let (mut batch, mut expected) = (Batch::default(), Vec::new());
        let template = Template::parse("[ 2 SET $A $I-0 ; ] JSON.GET $D $.a[$HALF]").unwrap();
        template.write(scope, &mut batch).unwrap();
        for line in ["SET kA 3-0", "SET kA 4-0", "JSON.GET kD $.a[8]"] {
            line.encode_into(&mut expected).unwrap();
        }
        assert_eq!((batch.bytes, batch.commands), (expected, 3));
    }
}
