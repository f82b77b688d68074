//! A chain of layers: adding, looking up and growing. It knows no stored form.

use crate::family::Probes;
use crate::{Bitmap, Damaged, Family, Shape, is_rate};

/// A bitmap is one string in a file, and strings end at 2 GiB.
const LAYER_BYTES_MAX: u64 = (2 << 30) - 64;
/// The smallest error rate that a double can hold needs 1,075 hashes.
const HASHES_MAX: u32 = 1100;
/// Counts are signed in replies and in Valkey's files.
const COUNT_MAX: u64 = i64::MAX.unsigned_abs();

/// Why a filter was not created, or an item not added. Nothing has changed then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The filter does not scale, and has reached its capacity.
    Full,
    /// The error rate of the next layer would be zero.
    RateExhausted,
    /// The next layer needs so many bytes, which are not allowed.
    TooLarge(u64),
}

/// One plain Bloom filter of a chain.
#[derive(Clone, Debug)]
pub struct Layer {
    /// Its dimensions.
    pub shape: Shape,
    /// The number of items that were added to it.
    pub items: u64,
    /// Its bits.
    pub bitmap: Bitmap,
}

impl Layer {
    /// An empty layer, if `admits` allows its bytes.
    fn new(shape: Shape, admits: impl Fn(u64) -> bool) -> Result<Layer, Refusal> {
        let bytes = shape.bytes();
        let is_allowed = bytes <= LAYER_BYTES_MAX && shape.capacity <= COUNT_MAX && admits(bytes);
        let len = usize::try_from(bytes).ok().filter(|_| is_allowed);
        Ok(Layer { shape, items: 0, bitmap: Bitmap::zeroed(len.ok_or(Refusal::TooLarge(bytes))?) })
    }

    #[inline]
    fn has(&self, probes: Probes) -> bool {
        probes.bits(&self.shape).all(|bit| self.bitmap.has(bit))
    }
}

/// Checks the numbers of a stored layer whose bitmap has `bytes` bytes.
pub(crate) fn check_layer(shape: &Shape, items: u64, bytes: u64) -> Result<(), Damaged> {
    if !(1..=LAYER_BYTES_MAX).contains(&bytes) || shape.bytes() != bytes {
        Err(Damaged("a Bloom filter whose bitmap has the wrong size"))
    } else if !(1..=HASHES_MAX).contains(&shape.hashes) {
        Err(Damaged("a Bloom filter with an impossible number of hashes"))
    } else if !(1..=COUNT_MAX).contains(&shape.capacity) || items > shape.capacity {
        Err(Damaged("a Bloom filter with an impossible capacity"))
    } else if !is_rate(shape.error) || !shape.bits_per_item.is_finite() {
        Err(Damaged("a Bloom filter with an impossible error rate"))
    } else {
        Ok(())
    }
}

/// A scalable Bloom filter. Only the default, which the store needs as a placeholder, has no layer.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    family: Family,
    /// The factor between the capacities of two layers. Redis keeps one for a filter that does not scale, too.
    expansion: u32,
    scales: bool,
    layers: Vec<Layer>,
}

impl Filter {
    /// An empty filter. `admits` is asked with the size of its bitmap before that is allocated.
    ///
    /// # Errors
    /// The bitmap is too large, or the error rate too small.
    pub fn new(
        family: Family,
        capacity: u64,
        error: f64,
        expansion: u32,
        scales: bool,
        admits: impl Fn(u64) -> bool,
    ) -> Result<Filter, Refusal> {
        assert!(capacity > 0 && (expansion > 0 || !scales), "the caller has checked the options");
        // Redis spends half of the rate on the first layer, so that all layers together stay below it.
        let error = if scales && family == Family::Redis { error / 2.0 } else { error };
        if !is_rate(error) {
            return Err(Refusal::RateExhausted);
        }
        let layers = vec![Layer::new(family.shape(capacity, error), admits)?];
        Ok(Filter { family, expansion, scales, layers })
    }

    /// A filter that was stored.
    ///
    /// # Errors
    /// The parts contradict each other.
    pub fn from_layers(
        family: Family,
        expansion: u32,
        scales: bool,
        layers: Vec<Layer>,
    ) -> Result<Filter, Damaged> {
        if layers.is_empty() || scales && expansion == 0 {
            return Err(Damaged("a Bloom filter that has no layer or cannot grow"));
        }
        if matches!(family, Family::Valkey { tightening, .. } if !is_rate(tightening)) {
            return Err(Damaged("a Bloom filter with an impossible tightening ratio"));
        }
        for layer in &layers {
            check_layer(&layer.shape, layer.items, layer.bitmap.bytes() as u64)?;
        }
        Ok(Filter { family, expansion, scales, layers })
    }

    /// Whose bits it has.
    pub fn family(&self) -> &Family {
        &self.family
    }

    /// The factor between the capacities of two layers.
    pub fn expansion(&self) -> u32 {
        self.expansion
    }

    /// Whether it gets another layer when it is full.
    pub fn scales(&self) -> bool {
        self.scales
    }

    /// Its layers, the oldest first.
    pub fn layers(&self) -> &[Layer] {
        &self.layers
    }

    pub(crate) fn bitmaps_mut(&mut self) -> impl Iterator<Item = &mut Bitmap> {
        self.layers.iter_mut().map(|layer| &mut layer.bitmap)
    }

    /// The error rate that was asked for.
    pub fn error(&self) -> f64 {
        let first = self.layers.first().map_or(0.0, |layer| layer.shape.error);
        if self.scales && self.family == Family::Redis { first * 2.0 } else { first }
    }

    /// The number of items that were added.
    pub fn items(&self) -> u64 {
        self.sum(|layer| layer.items)
    }

    /// The number of items that fill all its present layers.
    pub fn capacity(&self) -> u64 {
        self.sum(|layer| layer.shape.capacity)
    }

    /// The size of all bitmaps.
    pub fn bytes(&self) -> u64 {
        self.sum(|layer| layer.shape.bytes())
    }

    fn sum(&self, figure: fn(&Layer) -> u64) -> u64 {
        self.layers.iter().map(figure).fold(0, u64::saturating_add)
    }

    /// Whether the item was probably added.
    #[inline]
    pub fn contains(&self, item: &[u8]) -> bool {
        self.has(self.family.probes(item))
    }

    /// The last layer is asked first, because it holds the most items.
    #[inline]
    fn has(&self, probes: Probes) -> bool {
        self.layers.iter().rev().any(|layer| layer.has(probes))
    }

    /// Adds an item, and returns whether it was new. `admits` is asked with the bytes that the filter has and the bytes of a
    /// further layer before that is allocated.
    ///
    /// # Errors
    /// The filter is full and cannot grow.
    #[inline]
    pub fn add(&mut self, item: &[u8], admits: &dyn Fn(u64, u64) -> bool) -> Result<bool, Refusal> {
        let probes = self.family.probes(item);
        if self.has(probes) {
            return Ok(false);
        }
        if let Some(full) = self.layers.last().filter(|last| last.items >= last.shape.capacity) {
            let shape = self.shape_after(&full.shape, self.layers.len())?;
            let layer = Layer::new(shape, |more| admits(self.bytes(), more))?;
            self.layers.push(layer);
        }
        let Some(last) = self.layers.last_mut() else { unreachable!("a filter has a layer") };
        probes.bits(&last.shape).for_each(|bit| last.bitmap.set(bit));
        last.items += 1;
        Ok(true)
    }

    /// The shape of the layer that follows `last`, which is the last of `count`.
    fn shape_after(&self, last: &Shape, count: usize) -> Result<Shape, Refusal> {
        if !self.scales {
            return Err(Refusal::Full);
        }
        let (error, floor) = match self.family {
            Family::Redis => (last.error / 2.0, 0.0),
            Family::Valkey { tightening, .. } => {
                let power = tightening.powi(i32::try_from(count).unwrap_or(i32::MAX));
                (self.error() * power, f64::MIN_POSITIVE)
            }
        };
        if error <= floor {
            return Err(Refusal::RateExhausted);
        }
        Ok(self.family.shape(last.capacity.saturating_mul(self.expansion.into()), error))
    }

    /// The capacity that the filter can grow to within `bytes_max`, and what stops it there.
    pub fn capacity_max(&self, bytes_max: u64) -> (u64, Refusal) {
        /// Only a tightening ratio near 1 gets so far. The bound keeps the calculation short.
        const LAYERS_MAX: usize = 100_000;
        let (mut capacity, mut bytes) = (self.capacity(), self.bytes());
        let Some(mut last) = self.layers.last().map(|layer| layer.shape) else {
            unreachable!("a filter has a layer");
        };
        for count in self.layers.len()..LAYERS_MAX {
            last = match self.shape_after(&last, count) {
                Ok(next) => next,
                Err(refusal) => return (capacity, refusal),
            };
            bytes = bytes.saturating_add(last.bytes());
            if bytes > bytes_max || last.bytes() > LAYER_BYTES_MAX {
                break;
            }
            capacity = capacity.saturating_add(last.capacity);
        }
        (capacity, Refusal::TooLarge(last.bytes()))
    }

    /// The number of pieces in all bitmaps.
    pub fn pieces(&self) -> usize {
        self.layers.iter().map(|layer| layer.bitmap.pieces().len()).sum()
    }

    /// Frees up to `most` pieces and returns their number. The filter must not be read afterwards.
    pub fn free_some(&mut self, most: usize) -> usize {
        self.bitmaps_mut().fold(0, |freed, bitmap| freed + bitmap.free_some(most - freed))
    }

    /// Lets the heap move one piece, counted over all layers. Returns whether more pieces follow.
    pub fn relocate(&mut self, piece: usize) -> bool {
        let mut before = 0;
        for bitmap in self.bitmaps_mut() {
            if let Some(piece) = piece.checked_sub(before) {
                bitmap.relocate(piece);
            }
            before += bitmap.pieces().len();
        }
        piece + 1 < before
    }
}
