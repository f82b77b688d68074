//! The reader that all binary formats share, and the writers of variable-length fields. It knows no format.

use std::fmt;
use std::slice::SliceIndex;

/// The input ends too early, or a field has an impossible value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("malformed data")
    }
}

impl std::error::Error for Malformed {}

/// Slicing by offsets that this program has computed. A wrong one stops the program, because an empty slice in its place would lose
/// data in silence, and hide the bug from the fuzzers. An offset from outside input needs [`Reader`] or `get`, and an error.
pub trait Exactly<T> {
    /// The elements in this range.
    fn exactly(&self, range: impl SliceIndex<[T], Output = [T]>) -> &[T];

    /// The same, to be changed.
    fn exactly_mut(&mut self, range: impl SliceIndex<[T], Output = [T]>) -> &mut [T];
}

#[expect(clippy::indexing_slicing, reason = "the panic is the purpose")]
impl<T> Exactly<T> for [T] {
    #[inline(always)]
    #[track_caller]
    fn exactly(&self, range: impl SliceIndex<[T], Output = [T]>) -> &[T] {
        &self[range]
    }

    #[inline(always)]
    #[track_caller]
    fn exactly_mut(&mut self, range: impl SliceIndex<[T], Output = [T]>) -> &mut [T] {
        &mut self[range]
    }
}

/// The part of an input that has not been read yet. No method panics, or allocates for a length that the input only claims.
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    /// The next `len` bytes.
    #[inline]
    pub fn take(&mut self, len: impl TryInto<usize>) -> Result<&'a [u8], Malformed> {
        let len = len.try_into().map_err(|_| Malformed)?;
        self.0.split_off(..len).ok_or(Malformed)
    }

    /// The next `N` bytes.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(Malformed)?;
        self.0 = rest;
        Ok(*taken)
    }

    /// One byte.
    #[inline]
    pub fn byte(&mut self) -> Result<u8, Malformed> {
        self.array().map(|[byte]| byte)
    }

    /// A byte that must be 0 or 1.
    pub fn flag(&mut self) -> Result<bool, Malformed> {
        match self.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed),
        }
    }

    /// A big-endian `u16`.
    #[inline]
    pub fn u16_be(&mut self) -> Result<u16, Malformed> {
        self.array().map(u16::from_be_bytes)
    }

    /// A big-endian `u32`.
    #[inline]
    pub fn u32_be(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_be_bytes)
    }

    /// A big-endian `u64`.
    #[inline]
    pub fn u64_be(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_be_bytes)
    }

    /// A little-endian `u32`.
    #[inline]
    pub fn u32_le(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_le_bytes)
    }

    /// A little-endian `u64`.
    #[inline]
    pub fn u64_le(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_le_bytes)
    }

    /// A little-endian `f64`.
    #[inline]
    pub fn f64_le(&mut self) -> Result<f64, Malformed> {
        self.array().map(f64::from_le_bytes)
    }

    /// A number as [`put_varint`] writes it.
    #[inline]
    pub fn varint(&mut self) -> Result<u64, Malformed> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(Malformed)
    }

    /// A string as [`put_bytes`] writes it.
    #[inline]
    pub fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let len = self.varint()?;
        self.take(len)
    }

    /// A string as [`put_bytes`] writes it, which must be UTF-8.
    pub fn text(&mut self) -> Result<&'a str, Malformed> {
        str::from_utf8(self.bytes()?).map_err(|_| Malformed)
    }

    /// A list as [`put_list`] writes it. Every item must take at least one byte, so that a false count ends with the input.
    pub fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        let mut items = Vec::new();
        for _ in 0..self.varint()? {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Returns `value` if the whole input has been read.
    pub fn finish<T>(self, value: T) -> Result<T, Malformed> {
        if self.0.is_empty() { Ok(value) } else { Err(Malformed) }
    }
}

/// Writes seven bits per byte, the lowest first (LEB128).
#[inline]
pub fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    loop {
        let [low, ..] = number.to_le_bytes();
        number >>= 7;
        if number == 0 {
            return out.push(low);
        }
        out.push(low | 0x80);
    }
}

/// Writes the length as a varint, and then the bytes.
#[inline]
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Writes the count as a varint, and then the items.
pub fn put_list<T>(out: &mut Vec<u8>, items: &[T], mut put: impl FnMut(&mut Vec<u8>, &T)) {
    put_varint(out, items.len() as u64);
    items.iter().for_each(|item| put(out, item));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(bytes: &[u8]) -> Result<Vec<(u64, Vec<u8>)>, Malformed> {
        let mut reader = Reader(bytes);
        let items = reader.list(|reader| Ok((reader.varint()?, reader.bytes()?.to_vec())))?;
        reader.finish(items)
    }

    proptest! {
        #[test]
        fn only_the_whole_input_is_read_back(items in prop::collection::vec(any::<(u64, Vec<u8>)>(), 0..4)) {
            let mut out = Vec::new();
            put_list(&mut out, &items, |out, (number, bytes)| {
                put_varint(out, *number);
                put_bytes(out, bytes);
            });
            prop_assert_eq!(read(&out), Ok(items));
            prop_assert!((0..out.len()).all(|len| read(&out[..len]).is_err()));
            out.push(0);
            prop_assert_eq!(read(&out), Err(Malformed));
        }
    }
}
