//! The forms of Valkey's family: a bitmap with its header, as files hold it, and the argument of BF.LOAD.

use larder_base::bytes::Reader;

use crate::{Bitmap, Damaged, Family, Filter, Layer, Seed, Shape, expect_end};

/// The version of both forms.
const VERSION: u8 = 1;
const OTHER_VERSION: Damaged = Damaged("an unknown version of a Bloom filter from Valkey");

/// What precedes the bits of a layer: the version, the size, the number of hashes and the seed.
pub fn bitmap_header(shape: &Shape, seed: &Seed) -> Vec<u8> {
    [&[VERSION][..], &shape.bytes().to_le_bytes(), &shape.hashes.to_le_bytes(), seed].concat()
}

/// Collects the layers of a stored filter.
#[derive(Debug)]
pub struct Builder {
    expansion: u32,
    error: f64,
    tightening: f64,
    is_seed_random: bool,
    seed: Option<Seed>,
    layers: Vec<Layer>,
}

impl Builder {
    /// Begins with the numbers that precede the layers. An expansion of 0 means that the filter does not scale.
    pub fn new(expansion: u32, error: f64, tightening: f64, is_seed_random: bool) -> Builder {
        Builder { expansion, error, tightening, is_seed_random, seed: None, layers: Vec::new() }
    }

    /// Adds a layer from its bitmap with the header.
    ///
    /// # Errors
    /// The header does not fit the bitmap or the other layers.
    pub fn push(&mut self, stored: &[u8], capacity: u64, items: u64) -> Result<(), Damaged> {
        let mut input = Reader(stored);
        if input.array()? != [VERSION] {
            return Err(OTHER_VERSION);
        }
        let (len, hashes, seed) = (input.u64_le()?, input.u32_le()?, input.array()?);
        let bytes = input.take(len)?;
        expect_end(input)?;
        if *self.seed.get_or_insert(seed) != seed {
            return Err(Damaged("a Bloom filter whose layers have different seeds"));
        }
        // Valkey stores only the first layer's rate, and the rate of each new layer derives from that one.
        let shape =
            Shape { capacity, error: self.error, bits_per_item: 0.0, hashes, bits: len * 8 };
        self.layers.push(Layer { shape, items, bitmap: Bitmap::of(bytes) });
        Ok(())
    }

    /// The filter.
    ///
    /// # Errors
    /// The parts contradict each other.
    pub fn finish(self) -> Result<Filter, Damaged> {
        let Builder { expansion, tightening, is_seed_random, seed, layers, .. } = self;
        // Files leave out the counts of all layers but the last.
        if layers.iter().rev().skip(1).any(|layer| layer.items != layer.shape.capacity) {
            return Err(Damaged("a Bloom filter that has grown before it was full"));
        }
        let family = Family::Valkey { seed: seed.unwrap_or_default(), is_seed_random, tightening };
        Filter::from_layers(family, expansion, expansion > 0, layers)
    }
}

/// Reads the argument of BF.LOAD, which Valkey writes into a rewritten AOF.
///
/// # Errors
/// It is cut short, or contradicts itself.
pub fn decode(bytes: &[u8]) -> Result<Filter, Damaged> {
    let mut input = Reader(bytes);
    if input.array()? != [VERSION] {
        return Err(OTHER_VERSION);
    }
    let mut builder =
        Builder::new(input.u32_le()?, input.f64_le()?, input.f64_le()?, input.array()? != [0]);
    for _ in 0..input.u64_le()? {
        let len = input.u64_le()?;
        let (stored, items, capacity) = (input.take(len)?, input.u64_le()?, input.u64_le()?);
        builder.push(stored, capacity, items)?;
    }
    expect_end(input)?;
    builder.finish()
}
