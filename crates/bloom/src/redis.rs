//! The form in which BF.SCANDUMP and BF.LOADCHUNK copy a filter of Redis's family: a header, and then the bytes of all bitmaps in
//! chunks. The header holds the same numbers as an RDB file, in little-endian fields.

use larder_base::bytes::Reader;

use crate::filter::check_layer;
use crate::{Bitmap, Damaged, Family, Filter, Layer, Shape, expect_end};

/// The options of a filter that scales: its size is not rounded to a power of two, and its hashes have 64 bits.
const SCALING: u32 = 5;
/// The same for a filter that does not.
const NON_SCALING: u32 = 13;

/// Filters with other options, or with a size that is given as a power of two.
pub const OBSOLETE: Damaged = Damaged("a Bloom filter in the form of an early RedisBloom");
/// The filter's count of items is not that of its layers.
pub const MISCOUNTED: Damaged = Damaged("a Bloom filter with a wrong number of items");

/// The word of options in a header or a file.
pub fn options(filter: &Filter) -> u32 {
    if filter.scales() { SCALING } else { NON_SCALING }
}

/// Whether a filter with this word of options scales.
///
/// # Errors
/// The word asks for other hashes.
pub fn scales(options: u64) -> Result<bool, Damaged> {
    match u32::try_from(options) {
        Ok(SCALING) => Ok(true),
        Ok(NON_SCALING) => Ok(false),
        _ => Err(OBSOLETE),
    }
}

/// Everything about a filter but its bits.
#[derive(Debug)]
pub struct Header {
    expansion: u32,
    scales: bool,
    /// Each with its number of items.
    layers: Vec<(Shape, u64)>,
}

impl Header {
    /// The header of a filter.
    pub fn encode(filter: &Filter) -> Vec<u8> {
        let mut out = filter.items().to_le_bytes().to_vec();
        let count = u32::try_from(filter.layers().len()).unwrap_or(u32::MAX);
        out.extend([count, options(filter), filter.expansion()].map(u32::to_le_bytes).concat());
        for Layer { shape, items, .. } in filter.layers() {
            out.extend([shape.bytes(), shape.bits, *items].map(u64::to_le_bytes).concat());
            out.extend([shape.error, shape.bits_per_item].map(f64::to_le_bytes).concat());
            out.extend(shape.hashes.to_le_bytes());
            out.extend(shape.capacity.to_le_bytes());
            out.push(0);
        }
        out
    }

    /// Reads a header. No bitmap is allocated yet.
    ///
    /// # Errors
    /// It is cut short, or contradicts itself.
    pub fn decode(bytes: &[u8]) -> Result<Header, Damaged> {
        let mut input = Reader(bytes);
        let (total, count) = (input.u64_le()?, input.u32_le()?);
        let (scales, expansion) = (scales(input.u32_le()?.into())?, input.u32_le()?);
        let mut layers = Vec::new();
        for _ in 0..count {
            let (bytes, bits, items) = (input.u64_le()?, input.u64_le()?, input.u64_le()?);
            let (error, bits_per_item) = (input.f64_le()?, input.f64_le()?);
            let (hashes, capacity) = (input.u32_le()?, input.u64_le()?);
            if input.array()? != [0] {
                return Err(OBSOLETE);
            }
            let shape = Shape { capacity, error, bits_per_item, hashes, bits };
            check_layer(&shape, items, bytes)?;
            layers.push((shape, items));
        }
        expect_end(input)?;
        if layers.iter().map(|(_, items)| *items).fold(0, u64::saturating_add) != total {
            return Err(MISCOUNTED);
        }
        Ok(Header { expansion, scales, layers })
    }

    /// The size of the bitmaps that [`into_filter`](Self::into_filter) allocates.
    pub fn bytes(&self) -> u64 {
        self.layers.iter().map(|(shape, _)| shape.bytes()).fold(0, u64::saturating_add)
    }

    /// The filter, with no bit set.
    ///
    /// # Errors
    /// It has no layer, or could not grow.
    pub fn into_filter(self) -> Result<Filter, Damaged> {
        let layers = self.layers.into_iter().map(|(shape, items)| {
            let bytes = usize::try_from(shape.bytes())
                .unwrap_or_else(|_| unreachable!("the size of each layer was checked"));
            Layer { shape, items, bitmap: Bitmap::zeroed(bytes) }
        });
        Filter::from_layers(Family::Redis, self.expansion, self.scales, layers.collect())
    }
}

/// Why a chunk does not fit into a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Misfit {
    /// It begins in no layer.
    Outside,
    /// It ends behind its layer.
    TooLong,
}

/// The layer in which an offset into all bitmaps lies, and the offset within that layer.
fn locate(filter: &Filter, mut offset: usize) -> Option<(usize, &Bitmap, usize)> {
    for (number, layer) in filter.layers().iter().enumerate() {
        match offset.checked_sub(layer.bitmap.bytes()) {
            Some(behind) => offset = behind,
            None => return Some((number, &layer.bitmap, offset)),
        }
    }
    None
}

/// The chunk that begins at an offset into all bitmaps. It is empty behind the last one.
pub fn read_chunk(filter: &Filter, offset: usize) -> Vec<u8> {
    const CHUNK_BYTES_MAX: usize = 16 << 20;
    locate(filter, offset).map_or(Vec::new(), |(_, bitmap, at)| bitmap.read(at, CHUNK_BYTES_MAX))
}

/// Overwrites the bytes at an offset into all bitmaps.
///
/// # Errors
/// The chunk does not lie within one layer. Nothing is written then.
pub fn write_chunk(filter: &mut Filter, offset: usize, chunk: &[u8]) -> Result<(), Misfit> {
    let (number, bitmap, at) = locate(filter, offset).ok_or(Misfit::Outside)?;
    if chunk.len() > bitmap.bytes() - at {
        return Err(Misfit::TooLong);
    }
    filter.bitmaps_mut().nth(number).ok_or(Misfit::Outside)?.write(at, chunk);
    Ok(())
}
