//! One bucket of a table: seven words in a cache line, and further ones in an array of exactly their number. It does not
//! know what the words mean, except that none is 0.
#![allow(unsafe_code)]
#![expect(clippy::indexing_slicing, reason = "positions come from the same bucket")]

use std::ptr::NonNull;

const WORDS: usize = 7;
const LEN_SHIFT: u32 = 48;

/// Its words come first and without gaps, so it has an overflow only when all seven are used.
#[repr(C, align(64))]
#[derive(Default)]
pub struct Bucket {
    words: [u64; WORDS],
    overflow: Overflow,
}

impl Bucket {
    /// A bit for each of the first seven words that has this top byte. Without branches: which word it is cannot be
    /// predicted, and a wrong guess costs more than looking at all seven.
    #[inline(always)]
    pub fn tagged(&self, tag: u64) -> u32 {
        #[cfg(target_arch = "x86_64")]
        // SAFETY: every x86-64 processor has SSE2.
        return unsafe { self.tagged_with_sse2(tag) };
        #[cfg(not(target_arch = "x86_64"))]
        self.tagged_word_by_word(tag)
    }

    #[cfg(target_arch = "x86_64")]
    #[target_feature(enable = "sse2")]
    #[inline]
    fn tagged_with_sse2(&self, tag: u64) -> u32 {
        use std::arch::x86_64::{
            __m128, _mm_castps_si128, _mm_cmpeq_epi8, _mm_movemask_epi8, _mm_packs_epi16,
            _mm_packs_epi32, _mm_set1_epi32, _mm_shuffle_ps,
        };
        /// Picks the upper halves of the words of two vectors.
        const UPPER_HALVES: i32 = 0b11_01_11_01;
        // SAFETY: a bucket is eight initialised words, aligned to their size.
        let [a, b, c, d] = unsafe { std::ptr::from_ref(self).cast::<[__m128; 4]>().read() };
        let wanted = _mm_set1_epi32(i32::from_le_bytes([0, 0, 0, tag.to_le_bytes()[0]]));
        let first = _mm_cmpeq_epi8(_mm_castps_si128(_mm_shuffle_ps::<UPPER_HALVES>(a, b)), wanted);
        let last = _mm_cmpeq_epi8(_mm_castps_si128(_mm_shuffle_ps::<UPPER_HALVES>(c, d)), wanted);
        // Packing keeps the signs, which now say whether the top byte matches.
        let signs = _mm_packs_epi32(first, last);
        _mm_movemask_epi8(_mm_packs_epi16(signs, signs)).cast_unsigned() & ((1 << WORDS) - 1)
    }

    #[cfg(any(test, not(target_arch = "x86_64")))]
    #[inline(always)]
    fn tagged_word_by_word(&self, tag: u64) -> u32 {
        let mut bits = 0;
        for (at, word) in self.words.iter().enumerate() {
            bits |= u32::from(word >> 56 == tag) << at;
        }
        bits
    }

    /// The first word with this top byte that `is_wanted` accepts, after its position.
    #[inline(always)]
    pub fn find(&self, tag: u64, is_wanted: impl Fn(u64) -> bool) -> Option<(usize, u64)> {
        let mut candidates = self.tagged(tag);
        while candidates != 0 {
            let at = candidates.trailing_zeros() as usize;
            if is_wanted(self.words[at]) {
                return Some((at, self.words[at]));
            }
            candidates &= candidates - 1;
        }
        let at = self.overflow().iter().position(|word| word >> 56 == tag && is_wanted(*word))?;
        Some((WORDS + at, self.overflow()[at]))
    }

    /// The words beyond the first seven.
    #[inline]
    pub fn overflow(&self) -> &[u64] {
        self.overflow.words()
    }

    #[inline]
    pub fn len(&self) -> usize {
        // Counting needs no branch, and where a bucket ends cannot be predicted.
        self.words
            .iter()
            .fold(self.overflow.len(), |len, word| len.wrapping_add(usize::from(*word != 0)))
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = u64> {
        self.words.iter().take_while(|word| **word != 0).chain(self.overflow()).copied()
    }

    #[inline]
    pub fn get(&self, at: usize) -> u64 {
        if at < WORDS { self.words[at] } else { self.overflow()[at - WORDS] }
    }

    #[inline]
    pub fn get_mut(&mut self, at: usize) -> &mut u64 {
        if at < WORDS { &mut self.words[at] } else { &mut self.overflow.words_mut()[at - WORDS] }
    }

    /// Returns the word's position.
    #[inline]
    pub fn push(&mut self, word: u64) -> usize {
        let at = self.len();
        if at >= WORDS {
            self.overflow = Overflow::of(self.overflow(), &[word]);
        } else {
            self.words[at] = word;
        }
        at
    }

    /// Takes a word out, and puts the last one in its place.
    pub fn swap_remove(&mut self, at: usize) {
        let last = self.len() - 1;
        *self.get_mut(at) = self.get(last);
        match self.overflow().split_last() {
            Some((_, rest)) => self.overflow = Overflow::of(rest, &[]),
            None => self.words[last] = 0,
        }
    }

    /// Moves the overflow if the heap asks for that.
    pub fn relocate(&mut self) {
        let (at, bytes) = (self.overflow.start().cast(), size_of_val(self.overflow()));
        // SAFETY: it is an allocation of that size, unless the size is 0.
        if bytes > 0 && unsafe { larder_heap::should_move(at, bytes) } {
            self.overflow = Overflow::of(self.overflow(), &[]);
        }
    }
}

/// An owned array of words: its length in 16 bits, and its address in 48. Empty, it owns nothing.
#[derive(Default)]
struct Overflow(u64);

impl Overflow {
    fn of(first: &[u64], rest: &[u64]) -> Overflow {
        let len = first.len() + rest.len();
        if len == 0 {
            return Overflow(0);
        }
        assert!(len < 1 << 16, "a keyed hash spreads the records over the buckets");
        let at = larder_heap::allocate(len * size_of::<u64>()).cast::<u64>();
        // SAFETY: the allocation has room for both, and its size makes it aligned to 8.
        unsafe {
            at.as_ptr().copy_from_nonoverlapping(first.as_ptr(), first.len());
            at.add(first.len()).as_ptr().copy_from_nonoverlapping(rest.as_ptr(), rest.len());
        }
        Overflow((len as u64) << LEN_SHIFT | at.as_ptr().expose_provenance() as u64)
    }

    #[inline]
    fn len(&self) -> usize {
        (self.0 >> LEN_SHIFT) as usize
    }

    #[inline]
    fn start(&self) -> NonNull<u64> {
        let address = (self.0 & ((1 << LEN_SHIFT) - 1)) as usize;
        NonNull::new(std::ptr::with_exposed_provenance_mut(address)).unwrap_or(NonNull::dangling())
    }

    #[inline]
    fn words(&self) -> &[u64] {
        // SAFETY: `of` wrote so many words there, and we own them.
        unsafe { std::slice::from_raw_parts(self.start().as_ptr(), self.len()) }
    }

    fn words_mut(&mut self) -> &mut [u64] {
        // SAFETY: as above, and we are borrowed exclusively.
        unsafe { std::slice::from_raw_parts_mut(self.start().as_ptr(), self.len()) }
    }
}

impl Drop for Overflow {
    #[inline]
    fn drop(&mut self) {
        if self.len() > 0 {
            // SAFETY: `of` allocated it with this size.
            unsafe { larder_heap::free(self.start().cast(), self.len() * size_of::<u64>()) };
        }
    }
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;

    use super::*;

    #[test]
    fn only_the_top_bytes_of_the_first_seven_words_match() {
        let mut rng = Rng::new(1);
        for len in (0..=9).cycle().take(2000) {
            let tags = [1, 0x7f, 0x80, 0xff];
            let mut bucket = Bucket::default();
            for _ in 0..len {
                bucket.push(u64::from_le_bytes([(); 8].map(|()| tags[rng.below_usize(4)])));
            }
            for tag in tags.map(u64::from) {
                assert_eq!(bucket.tagged(tag), bucket.tagged_word_by_word(tag));
            }
        }
    }
}
