//! Reads the CBOR (RFC 8949) in which Redis 8.8 and later save documents. Arrays of numbers may be little-endian typed arrays
//! (RFC 8746). A narrow float becomes the double of the same value.

use crate::{DEPTH_MAX, Error, Number, parse_saved, quote};

/// The end of an item of indefinite length.
const BREAK: u8 = 0xff;
/// The tag that Redis gives an array of bfloat16.
const BFLOAT16: u64 = 65536;

/// The canonical text of a document in CBOR.
///
/// # Errors
/// The bytes are damaged, or hold something that JSON cannot express.
pub fn from_cbor(bytes: &[u8]) -> Result<Vec<u8>, Error> {
    let mut reader = Reader { rest: bytes, out: Vec::new() };
    reader.item(0).filter(|()| reader.rest.is_empty()).ok_or(Error::Cbor)?;
    // The parser checks the encoding of strings, and drops repeated names.
    Ok(parse_saved(&reader.out)?.text.into_owned())
}

struct Reader<'a> {
    rest: &'a [u8],
    out: Vec<u8>,
}

/// The start of an item.
struct Head {
    major: u8,
    info: u8,
    /// `None` for an indefinite length.
    argument: Option<u64>,
}

impl<'a> Reader<'a> {
    fn take(&mut self, len: u64) -> Option<&'a [u8]> {
        self.rest.split_off(..usize::try_from(len).ok()?)
    }

    fn head(&mut self) -> Option<Head> {
        let first = *self.rest.split_off_first()?;
        let (major, info) = (first >> 5, first & 31);
        let argument = match info {
            0..24 => Some(u64::from(info)),
            24..28 => Some(self.take(1 << (info - 24))?.iter().fold(0, push_byte)),
            31 => None,
            _ => return None,
        };
        Some(Head { major, info, argument })
    }

    fn skips_break(&mut self) -> bool {
        self.rest.first() == Some(&BREAK) && self.take(1).is_some()
    }

    fn item(&mut self, depth: usize) -> Option<()> {
        let head = self.head()?;
        match (head.major, head.info) {
            (0, _) => Number::Unsigned(head.argument?).write(&mut self.out),
            (1, _) => Number::Signed(!i64::try_from(head.argument?).ok()?).write(&mut self.out),
            (3, _) => {
                let text = self.string(&head)?;
                quote(&mut self.out, &text);
            }
            (4 | 5, _) if depth <= DEPTH_MAX => self.container(&head, depth + 1)?,
            (6, _) => self.typed_array(head.argument?)?,
            (7, 20) => self.out.extend(b"false"),
            (7, 21) => self.out.extend(b"true"),
            (7, 22) => self.out.extend(b"null"),
            (7, 25..28) => float(head.argument?, 1 << (head.info - 24))?.write(&mut self.out),
            _ => return None,
        }
        Some(())
    }

    fn string(&mut self, head: &Head) -> Option<Vec<u8>> {
        if let Some(len) = head.argument {
            return self.take(len).map(<[u8]>::to_vec);
        }
        let mut bytes = Vec::new();
        while !self.skips_break() {
            let len = self.head().filter(|chunk| chunk.major == head.major)?.argument?;
            bytes.extend_from_slice(self.take(len)?);
        }
        Some(bytes)
    }

    fn container(&mut self, head: &Head, depth: usize) -> Option<()> {
        let is_object = head.major == 5;
        self.out.push(if is_object { b'{' } else { b'[' });
        let mut count = 0;
        while head.argument.map_or_else(|| !self.skips_break(), |len| count < len) {
            if count > 0 {
                self.out.push(b',');
            }
            if is_object {
                self.item(depth)?;
                self.out.push(b':');
            }
            self.item(depth)?;
            count += 1;
        }
        self.out.push(if is_object { b'}' } else { b']' });
        Some(())
    }

    fn typed_array(&mut self, tag: u64) -> Option<()> {
        let width: usize = match tag {
            64 | 68 | 72 => 1,
            69 | 77 | 84 | BFLOAT16 => 2,
            70 | 78 | 85 => 4,
            71 | 79 | 86 => 8,
            _ => return None,
        };
        let head = self.head().filter(|head| head.major == 2)?;
        let bytes = self.string(&head).filter(|bytes| bytes.len().is_multiple_of(width))?;
        self.out.push(b'[');
        for (at, element) in bytes.chunks(width).enumerate() {
            if at > 0 {
                self.out.push(b',');
            }
            let (bits, unused) = (element.iter().rev().fold(0, push_byte), 64 - 8 * width);
            let number = match tag {
                ..72 => Number::Unsigned(bits),
                72..80 => Number::Signed((bits << unused).cast_signed() >> unused),
                BFLOAT16 => float(bits << 16, 4)?,
                _ => float(bits, width)?,
            };
            number.write(&mut self.out);
        }
        self.out.push(b']');
        Some(())
    }
}

fn push_byte(sum: u64, byte: &u8) -> u64 {
    sum << 8 | u64::from(*byte)
}

/// The IEEE 754 number of `width` bytes with these bits, if it is finite.
fn float(bits: u64, width: usize) -> Option<Number> {
    Number::float(match width {
        2 => {
            let (exponent, fraction) = (bits >> 10 & 31, bits & 1023);
            let steps = match exponent {
                0 => fraction,
                31 => return None,
                _ => (1024 + fraction) << (exponent - 1),
            };
            steps as f64 / f64::from(1 << 24) * if bits >> 15 == 0 { 1.0 } else { -1.0 }
        }
        4 => f32::from_bits(u32::try_from(bits).ok()?).into(),
        _ => f64::from_bits(bits),
    })
}
