//! Bloom filters as a module type: their saved forms, which are those of Redis and of Valkey, and the options that bound their
//! size. The crate `larder_bloom` knows their bits.

use larder_base::modules::{REDIS_BLOOM, VALKEY_BLOOM};
use larder_bloom::{Bitmap, Damaged, Family, Filter, Layer, Shape, redis, valkey};

use super::{Field, Fields, Invalid, ModuleId, ModuleValue};

/// The label of a filter with Redis's bits.
pub const REDIS: ModuleId = ModuleId { name: REDIS_BLOOM, version: 4 };
/// The label of a filter with Valkey's bits.
pub const VALKEY: ModuleId = ModuleId { name: VALKEY_BLOOM, version: 1 };

/// The options for Bloom filters.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Options {
    /// `bf-error-rate`
    pub error: f64,
    /// `bf-initial-size`
    pub capacity: u64,
    /// `bf-expansion-factor`; 0 = new filters do not scale.
    pub expansion: u32,
    /// `bf.bloom-memory-usage-limit`
    pub bytes_max: u64,
    /// `maxmemory`; 0 = no limit.
    pub memory_max: u64,
}

// The error rate is never NaN.
impl Eq for Options {}

impl Default for Options {
    fn default() -> Options {
        Options { error: 0.01, capacity: 100, expansion: 2, bytes_max: 500 << 20, memory_max: 0 }
    }
}

impl Options {
    /// Whether `maxmemory` has room for `more` bytes in a filter that has `held`. A server that evicts can give up other keys.
    pub fn has_memory_for(&self, held: u64, more: u64, evicts: bool) -> bool {
        /// Less than this is left to the check that precedes every write.
        const NEGLIGIBLE: u64 = 64 << 10;
        let kept = if evicts { held } else { held.max(larder_heap::used() as u64) };
        self.memory_max == 0 || more < NEGLIGIBLE || kept.saturating_add(more) < self.memory_max
    }
}

impl From<Damaged> for Invalid {
    fn from(Damaged(what): Damaged) -> Invalid {
        Invalid(what)
    }
}

impl ModuleValue for Filter {
    fn id(&self) -> ModuleId {
        if *self.family() == Family::Redis { REDIS } else { VALKEY }
    }

    fn encoding_name(&self) -> &'static str {
        "raw"
    }

    fn memory_owned(&self, owners: usize) -> usize {
        let bitmaps = self.layers().iter().map(|layer| layer.bitmap.memory_owned(owners));
        size_of::<Filter>() + size_of_val(self.layers()) + bitmaps.sum::<usize>()
    }

    fn free_cost(&self) -> usize {
        self.pieces()
    }

    fn free_some(&mut self) -> usize {
        Filter::free_some(self, 32)
    }

    fn relocate(&mut self, step: usize) -> bool {
        Filter::relocate(self, step)
    }

    fn copy(&self) -> Box<dyn ModuleValue> {
        Box::new(self.clone())
    }

    fn save(&self, put: &mut dyn FnMut(Field<'_>)) {
        use Field::{Double, Unsigned};
        let count = Unsigned(self.layers().len() as u64);
        match self.family() {
            Family::Redis => {
                let (options, expansion) = (redis::options(self).into(), self.expansion().into());
                let head = [Unsigned(self.items()), count, Unsigned(options), Unsigned(expansion)];
                head.into_iter().for_each(&mut *put);
                for Layer { shape, items, bitmap } in self.layers() {
                    put(Unsigned(shape.capacity));
                    put(Double(shape.error));
                    put(Unsigned(shape.hashes.into()));
                    put(Double(shape.bits_per_item));
                    put(Unsigned(shape.bits));
                    put(Unsigned(0));
                    put(Field::Pieces(&bitmap.pieces().collect::<Vec<_>>()));
                    put(Unsigned(*items));
                }
            }
            Family::Valkey { seed, is_seed_random, tightening } => {
                put(count);
                put(Unsigned(if self.scales() { self.expansion().into() } else { 0 }));
                put(Double(self.error()));
                put(Double(*tightening));
                put(Unsigned((*is_seed_random).into()));
                for Layer { shape, bitmap, .. } in self.layers() {
                    let header = valkey::bitmap_header(shape, seed);
                    let pieces = std::iter::once(header.as_slice()).chain(bitmap.pieces());
                    put(Field::Pieces(&pieces.collect::<Vec<_>>()));
                    put(Unsigned(shape.capacity));
                }
                put(Unsigned(self.layers().last().map_or(0, |layer| layer.items)));
            }
        }
    }

    fn load(id: ModuleId, fields: &mut dyn Fields) -> Result<Filter, Invalid> {
        if id == REDIS { load_redis(fields) } else { load_valkey(fields) }
    }

    fn digest(&self, part: &mut dyn FnMut(&[u8])) {
        self.save(&mut |field| match field {
            Field::Unsigned(number) => part(&number.to_le_bytes()),
            // Its last bits depend on the machine's logarithm, and no bit of the filter depends on them.
            Field::Double(number) => part(&(number.to_bits() >> 8).to_le_bytes()),
            Field::String(bytes) => part(bytes),
            Field::Pieces(pieces) => pieces.iter().for_each(|piece| part(piece)),
        });
    }
}

fn narrow(number: u64) -> Result<u32, Invalid> {
    u32::try_from(number).map_err(|_| Invalid("a Bloom filter with a number out of range"))
}

fn load_redis(fields: &mut dyn Fields) -> Result<Filter, Invalid> {
    let (total, count) = (fields.unsigned()?, fields.unsigned()?);
    let (scales, expansion) = (redis::scales(fields.unsigned()?)?, narrow(fields.unsigned()?)?);
    let mut layers = Vec::new();
    for _ in 0..count {
        let shape = Shape {
            capacity: fields.unsigned()?,
            error: fields.double()?,
            hashes: narrow(fields.unsigned()?)?,
            bits_per_item: fields.double()?,
            bits: fields.unsigned()?,
        };
        if fields.unsigned()? != 0 {
            return Err(redis::OBSOLETE.into());
        }
        let bitmap = Bitmap::of(&fields.string()?);
        layers.push(Layer { shape, bitmap, items: fields.unsigned()? });
    }
    let filter = Filter::from_layers(Family::Redis, expansion, scales, layers)?;
    if filter.items() == total { Ok(filter) } else { Err(redis::MISCOUNTED.into()) }
}

fn load_valkey(fields: &mut dyn Fields) -> Result<Filter, Invalid> {
    let (count, expansion) = (fields.unsigned()?, narrow(fields.unsigned()?)?);
    let (error, tightening) = (fields.double()?, fields.double()?);
    let mut builder = valkey::Builder::new(expansion, error, tightening, fields.unsigned()? != 0);
    for number in 1..=count {
        let (stored, capacity) = (fields.string()?, fields.unsigned()?);
        let items = if number == count { fields.unsigned()? } else { capacity };
        builder.push(&stored, capacity, items)?;
    }
    Ok(builder.finish()?)
}
