//! The two families of filters: how each sizes a layer, and which bits an item sets. Files and replicas depend on every detail
//! here. It knows no bitmap.

use std::f64::consts::LN_2;
use std::hash::Hasher;

use larder_base::hash::murmur64a;
use siphasher::sip::SipHasher13;

/// The keys of Valkey's two hash functions.
pub type Seed = [u8; 32];

/// The server whose bits a filter has.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Family {
    /// MurmurHash64A. Each layer has half the error rate of the one before.
    #[default]
    Redis,
    /// SipHash-1-3.
    Valkey {
        /// The keys of the hash functions, the same in all layers.
        seed: Seed,
        /// Valkey records whether it drew the seed. This changes no bit.
        is_seed_random: bool,
        /// The factor between the error rates of two layers.
        tightening: f64,
    },
}

/// The dimensions of a layer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Shape {
    /// The number of items that fill it.
    pub capacity: u64,
    /// Its error rate when it is full.
    pub error: f64,
    /// The bits per item that this rate needs. Only Redis's files hold it.
    pub bits_per_item: f64,
    /// The number of bits that an item sets.
    pub hashes: u32,
    /// The number of its bits.
    pub bits: u64,
}

impl Shape {
    /// The size of its bitmap.
    pub fn bytes(&self) -> u64 {
        self.bits.div_ceil(8)
    }
}

/// The two hashes from which all probes of an item derive.
#[derive(Clone, Copy)]
pub(crate) struct Probes {
    first: u64,
    second: u64,
    is_valkey: bool,
}

impl Probes {
    /// The bits of the item in a layer.
    #[inline]
    pub(crate) fn bits(self, shape: &Shape) -> impl Iterator<Item = u64> + use<> {
        const LARGEST_PRIME: u64 = u64::MAX - 58;
        let bits = shape.bits;
        (0..u64::from(shape.hashes)).map(move |number| {
            let sum = self.first.wrapping_add(number.wrapping_mul(self.second));
            let probe = match (self.is_valkey, number) {
                (false, _) | (true, 0) => sum,
                (true, 1) => self.second,
                (true, _) => sum % LARGEST_PRIME,
            };
            probe % bits
        })
    }
}

impl Family {
    #[inline]
    pub(crate) fn probes(&self, item: &[u8]) -> Probes {
        match self {
            Family::Redis => {
                let first = murmur64a(item, 0xc6a4_a793_5bd1_e995);
                Probes { first, second: murmur64a(item, first), is_valkey: false }
            }
            Family::Valkey { seed, .. } => {
                let [first, second] = seed.as_chunks::<16>().0 else {
                    unreachable!("a seed holds two keys");
                };
                Probes { first: sip(first, item), second: sip(second, item), is_valkey: true }
            }
        }
    }

    /// The shape of a layer for so many items. A size beyond all limits saturates.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the numbers are positive, and the casts saturate"
    )]
    pub(crate) fn shape(&self, capacity: u64, error: f64) -> Shape {
        let items = capacity as f64;
        match self {
            Family::Redis => {
                // Redis's files show that it calculates with 15 digits of ln 2 and of its square.
                #[expect(
                    clippy::approx_constant,
                    reason = "the last digits must be those of Redis"
                )]
                let (ln_2, ln_2_squared) = (0.693_147_180_559_945, 0.480_453_013_918_201);
                let bits_per_item = -error.ln() / ln_2_squared;
                let words = ((items * bits_per_item) as u64).div_ceil(64).max(1);
                let hashes = (bits_per_item * ln_2).ceil() as u32;
                Shape { capacity, error, bits_per_item, hashes, bits: words.saturating_mul(64) }
            }
            Family::Valkey { .. } => {
                let bytes = (items * error.ln() / (-8.0 * (LN_2 * LN_2))).ceil() as u64;
                let bits = bytes.max(1).saturating_mul(8);
                let hashes = ((bits as f64 / items * LN_2).round() as u32).max(1);
                Shape { capacity, error, bits_per_item: 0.0, hashes, bits }
            }
        }
    }
}

/// Valkey hashes an item as Rust hashes a slice: its length comes first.
fn sip(key: &[u8; 16], item: &[u8]) -> u64 {
    let mut hasher = SipHasher13::new_with_key(key);
    hasher.write(&(item.len() as u64).to_le_bytes());
    hasher.write(item);
    hasher.finish()
}
