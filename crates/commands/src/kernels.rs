//! Loops over many bytes, with AVX2 where the processor has it. This is the crate's only module with `unsafe`.
//!
//! The loops are plain Rust that the compiler vectorizes. Arm needs no choice at run time, because NEON is always there.
#![allow(unsafe_code)]

/// Runs a loop with the widest vector instructions. The closure must be `#[inline(always)]` to be compiled for them.
#[inline(always)]
pub(crate) fn vectorized<T>(work: impl FnOnce() -> T) -> T {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt") {
        #[target_feature(enable = "avx2,popcnt")]
        fn with_avx2<T>(work: impl FnOnce() -> T) -> T {
            work()
        }
        // SAFETY: the processor has both features.
        return unsafe { with_avx2(work) };
    }
    work()
}

/// The number of set bits.
pub(crate) fn count_ones(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    vectorized(
        #[inline(always)]
        || {
            // An overflow check would prevent vectorization.
            let mut ones = 0u64;
            for word in words {
                ones = ones.wrapping_add(u64::from_ne_bytes(*word).count_ones().into());
            }
            rest.iter().fold(ones, |ones, byte| ones + u64::from(byte.count_ones()))
        },
    )
}

/// The number of bytes that equal `byte`.
pub(crate) fn count_equal(bytes: &[u8], byte: u8) -> usize {
    const LANES: usize = 64;
    let (blocks, rest) = bytes.as_chunks::<LANES>();
    vectorized(
        #[inline(always)]
        || {
            let mut count = rest.iter().map(|other| usize::from(*other == byte)).sum();
            // A lane counts in one byte.
            for part in blocks.chunks(u8::MAX.into()) {
                let mut lanes = [0u8; LANES];
                for block in part {
                    for (lane, other) in lanes.iter_mut().zip(block) {
                        *lane = lane.wrapping_add(u8::from(*other == byte));
                    }
                }
                let sum = lanes.iter().fold(0u16, |sum, lane| sum.wrapping_add((*lane).into()));
                count += usize::from(sum);
            }
            count
        },
    )
}

/// The number of leading bytes that equal `byte`.
pub(crate) fn run_length(bytes: &[u8], byte: u8) -> usize {
    const BLOCK: usize = 32;
    let blocks = bytes.as_chunks::<BLOCK>().0;
    let skipped = BLOCK * blocks.iter().take_while(|block| **block == [byte; BLOCK]).count();
    skipped + bytes.split_at(skipped).1.iter().take_while(|other| **other == byte).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_loops_agree_with_a_look_at_each_byte(
            byte: u8, run in 0..200usize, rest in prop::collection::vec(any::<u8>(), 0..600),
        ) {
            let bytes = [vec![byte; run], rest].concat();
            let ones: u32 = bytes.iter().map(|byte| byte.count_ones()).sum();
            prop_assert_eq!(count_ones(&bytes), u64::from(ones));
            prop_assert_eq!(count_equal(&bytes, byte), memchr::memchr_iter(byte, &bytes).count());
            prop_assert_eq!(count_equal(&vec![byte; 100 * run], byte), 100 * run);
            prop_assert_eq!(run_length(&bytes, byte), bytes.iter().take_while(|it| **it == byte).count());
        }
    }
}
