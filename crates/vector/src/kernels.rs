//! The inner loops of all distances, with AVX2 or NEON where the processor has them. This is the
//! crate's only module with `unsafe`.
#![allow(unsafe_code)]

/// Codes are padded with zeros to a multiple of this many bytes, so no kernel has a tail.
pub(crate) const BLOCK: usize = 32;
const CACHE_LINE: usize = 64;
/// Independent sums, which let the compiler vectorize floating-point additions.
const LANES: usize = 8;

/// The dot product of two codes. Each byte is a signed number from -127 to 127.
#[inline]
pub(crate) fn dot(a: &[u8], b: &[u8]) -> i32 {
    debug_assert!(a.len() == b.len() && a.len().is_multiple_of(BLOCK));
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has AVX2.
        return unsafe { dot_avx2(a, b) };
    }
    #[cfg(target_arch = "aarch64")]
    if std::arch::is_aarch64_feature_detected!("neon") {
        // SAFETY: the processor has NEON.
        return unsafe { dot_neon(a, b) };
    }
    dot_portable(a, b)
}

fn dot_portable(a: &[u8], b: &[u8]) -> i32 {
    let products =
        a.iter().zip(b).map(|(a, b)| i32::from(a.cast_signed()) * i32::from(b.cast_signed()));
    products.fold(0, i32::wrapping_add)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn dot_avx2(a: &[u8], b: &[u8]) -> i32 {
    use std::arch::x86_64::*;

    let ones = _mm256_set1_epi16(1);
    let mut sums = _mm256_setzero_si256();
    for (a, b) in a.as_chunks::<BLOCK>().0.iter().zip(b.as_chunks::<BLOCK>().0) {
        // SAFETY: each block has 32 bytes, and these loads need no alignment.
        let (a, b) = unsafe {
            (_mm256_loadu_si256(a.as_ptr().cast()), _mm256_loadu_si256(b.as_ptr().cast()))
        };
        // The multiplication takes one unsigned operand, so the sign of `a` moves to `b`. A pair
        // of products is at most 2 * 127 * 127, and cannot saturate 16 bits.
        let pairs = _mm256_maddubs_epi16(_mm256_abs_epi8(a), _mm256_sign_epi8(b, a));
        sums = _mm256_add_epi32(sums, _mm256_madd_epi16(pairs, ones));
    }
    let four = _mm_add_epi32(_mm256_castsi256_si128(sums), _mm256_extracti128_si256::<1>(sums));
    let two = _mm_add_epi32(four, _mm_unpackhi_epi64(four, four));
    _mm_cvtsi128_si32(_mm_add_epi32(two, _mm_shuffle_epi32::<1>(two)))
}

#[cfg(target_arch = "aarch64")]
#[target_feature(enable = "neon")]
fn dot_neon(a: &[u8], b: &[u8]) -> i32 {
    use std::arch::aarch64::*;

    let mut sums = vdupq_n_s32(0);
    for (a, b) in a.as_chunks::<16>().0.iter().zip(b.as_chunks::<16>().0) {
        // SAFETY: each block has 16 bytes, and these loads need no alignment.
        let (a, b) = unsafe { (vld1q_s8(a.as_ptr().cast()), vld1q_s8(b.as_ptr().cast())) };
        // A pair of products is at most 2 * 127 * 127, and cannot overflow 16 bits.
        let pairs = vmlal_high_s8(vmull_s8(vget_low_s8(a), vget_low_s8(b)), a, b);
        sums = vpadalq_s16(sums, pairs);
    }
    vaddvq_s32(sums)
}

/// Starts to load the beginning of `row` into the cache. The processor follows a longer row itself.
#[inline]
pub(crate) fn prefetch<T>(row: &[T]) {
    let start = row.as_ptr().cast::<i8>();
    let before = start.addr() % CACHE_LINE;
    let lines = (before + size_of_val(row)).div_ceil(CACHE_LINE).min(8);
    for line in 0..lines {
        prefetch_line(start.wrapping_add(line * CACHE_LINE));
    }
}

#[inline]
fn prefetch_line(address: *const i8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch never faults, and every x86-64 processor has the instruction.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address);
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: a prefetch never faults, and changes no register or memory.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = address;
}

/// The largest magnitude among finite numbers.
pub(crate) fn largest(numbers: &[f64]) -> f64 {
    let larger = |most: f64, it: &f64| if it.abs() > most { it.abs() } else { most };
    let (blocks, tail) = numbers.as_chunks::<LANES>();
    let mut lanes = [0.0; LANES];
    for block in blocks {
        for (most, number) in lanes.iter_mut().zip(block) {
            *most = larger(*most, number);
        }
    }
    lanes.iter().chain(tail).fold(0.0, larger)
}

/// The dot product of two originals.
pub(crate) fn exact_dot(a: &[f64], b: &[f64]) -> f64 {
    sum(a, b, |a, b| a * b)
}

/// The squared Euclidean distance of two originals.
pub(crate) fn exact_l2(a: &[f64], b: &[f64]) -> f64 {
    sum(a, b, |a, b| (a - b) * (a - b))
}

/// Adds in the same order on every processor, so all nodes of a cluster report equal distances.
#[inline]
pub(crate) fn sum(a: &[f64], b: &[f64], term: impl Fn(f64, f64) -> f64) -> f64 {
    let ((a_blocks, a_tail), (b_blocks, b_tail)) = (a.as_chunks::<LANES>(), b.as_chunks::<LANES>());
    let mut sums = [0.0; LANES];
    for (a, b) in a_blocks.iter().zip(b_blocks) {
        for ((sum, a), b) in sums.iter_mut().zip(a).zip(b) {
            *sum += term(*a, *b);
        }
    }
    let tail = a_tail.iter().zip(b_tail).map(|(a, b)| term(*a, *b));
    sums.into_iter().chain(tail).sum()
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;

    use super::*;

    #[test]
    fn the_chosen_kernel_agrees_with_the_portable_one() {
        let mut rng = Rng::new(1);
        for length in [32, 64, 384, crate::DIMENSIONS_MAX] {
            let mut random = || -> Vec<u8> {
                (0..length)
                    .map(|_| u8::try_from(rng.below(255)).unwrap().wrapping_sub(127))
                    .collect()
            };
            let codes = [random(), random(), vec![127; length], vec![129; length]];
            for a in &codes {
                for b in &codes {
                    assert_eq!(dot(a, b), dot_portable(a, b));
                }
            }
        }
    }
}
