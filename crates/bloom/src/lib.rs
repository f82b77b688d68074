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

use larder_base::bytes::{Malformed, Reader};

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

impl From<Malformed> for Damaged {
    fn from(_: Malformed) -> Damaged {
        Damaged("a Bloom filter that ends too early")
    }
}

fn expect_end(input: Reader<'_>) -> Result<(), Damaged> {
    input.finish(()).map_err(|_| Damaged("bytes behind a Bloom filter"))
}
