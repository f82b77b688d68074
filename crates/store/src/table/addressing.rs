//! Which bucket a hash belongs to under linear hashing (Litwin, 1980). With `2^level <= n < 2^(level+1)` buckets, that is
//! `h mod 2^(level+1)` if this is below `n`, else `h mod 2^level`.
#![expect(clippy::cast_possible_truncation, reason = "bucket numbers fit a word")]

/// The coarse and the fine mask for a number of buckets.
#[inline]
fn masks(buckets: usize) -> (u64, u64) {
    let low = (1u64 << buckets.ilog2()).wrapping_sub(1);
    (low, low << 1 | 1)
}

#[inline]
pub fn bucket_of(hash: u64, buckets: usize) -> usize {
    let (low, high) = masks(buckets);
    let fine = (hash & high) as usize;
    if fine < buckets { fine } else { (hash & low) as usize }
}

/// The bucket from which this one, which is not the first, is split off.
pub fn twin_of(bucket: usize) -> usize {
    bucket & masks(bucket).0 as usize
}

/// The bucket that a scan visits at this cursor, and the next cursor. A scan from 0 until 0 comes back meets everything that
/// is present throughout, however the number of buckets changes between its steps (the reverse binary cursor that Pieter
/// Noordhuis devised for Redis).
pub fn scan_step(cursor: u64, buckets: usize) -> (usize, u64) {
    let (low, high) = masks(buckets);
    // A bucket that was split already has a twin: then the finer mask counts.
    let is_split = (cursor & low) as usize + low as usize + 1 < buckets;
    let mask = if is_split { high } else { low };
    let next = (cursor | !mask).reverse_bits().wrapping_add(1).reverse_bits();
    ((cursor & mask) as usize, next)
}
