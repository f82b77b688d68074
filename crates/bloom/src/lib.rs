//! Scalable Bloom filters with the bits of Redis or of Valkey, and the forms in which commands copy them. It knows neither keys
//! nor replies.
//!
//! A [`Filter`] is a chain of [`Layer`]s. Items go into the last one, and when that is full, a larger one with a lower error
//! rate follows. The two [families](Family) hash differently, so no filter can be converted into the other family.

mod bitmap;
mod family;
mod filter;
pub mod redis;
#[cfg(test)]
mod tests;
pub mod valkey;

pub use bitmap::Bitmap;
pub use family::{Family, Seed, Shape};
pub use filter::{Filter, Layer, Refusal};

/// What is wrong with a stored or copied filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damaged(pub &'static str);

/// Whether a number can be an error rate or a tightening ratio.
pub fn is_rate(number: f64) -> bool {
    number > 0.0 && number < 1.0
}

/// Reads little-endian fields from the front of a slice.
struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    const SHORT: Damaged = Damaged("a Bloom filter that ends too early");

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Damaged> {
        let (head, rest) = self.0.split_first_chunk().ok_or(Cursor::SHORT)?;
        self.0 = rest;
        Ok(*head)
    }

    fn bytes(&mut self, len: u64) -> Result<&'a [u8], Damaged> {
        let len = usize::try_from(len).map_err(|_| Cursor::SHORT)?;
        self.0.split_off(..len).ok_or(Cursor::SHORT)
    }

    fn u32(&mut self) -> Result<u32, Damaged> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, Damaged> {
        self.array().map(u64::from_le_bytes)
    }

    fn f64(&mut self) -> Result<f64, Damaged> {
        self.array().map(f64::from_le_bytes)
    }

    fn end(self) -> Result<(), Damaged> {
        if self.0.is_empty() { Ok(()) } else { Err(Damaged("bytes behind a Bloom filter")) }
    }
}
