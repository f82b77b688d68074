//! A Bloom filter of the keys that large invalidations have removed. Such an invalidation is no possible cause for any other key.

use super::authors::Author;
use super::rings::Stamp;

/// With these, about 3 % of the other keys pass a full filter.
const BITS_PER_KEY: usize = 8;
const PROBES: u32 = 3;

#[derive(Default)]
pub(super) struct Invalidated {
    /// It is allocated for the first key.
    words: Vec<u64>,
    words_max: usize,
    keys: usize,
    /// It lacks the keys up to this stamp, when it was last emptied.
    forgotten: Stamp,
}

impl Invalidated {
    pub fn limit(&mut self, bytes: usize, clock: Stamp) {
        let words_max = bytes / size_of::<u64>();
        if words_max != self.words_max {
            *self = Invalidated { words_max, forgotten: clock, ..Invalidated::default() };
        }
    }

    pub fn memory(&self) -> usize {
        self.words.capacity() * size_of::<u64>()
    }

    /// Returns whether its memory has changed.
    pub fn add(&mut self, hash: u64, author: Author, stamp: Stamp) -> bool {
        let is_first = self.words.is_empty();
        if is_first {
            self.words = vec![0; self.words_max];
        } else if self.keys * BITS_PER_KEY >= self.words.len() * 64 {
            self.words.fill(0);
            (self.keys, self.forgotten) = (0, stamp);
        }
        for (at, bit) in self.places(hash, author) {
            if let Some(word) = self.words.get_mut(at) {
                *word |= bit;
            }
        }
        self.keys += 1;
        is_first
    }

    pub fn forgotten(&self) -> Stamp {
        self.forgotten
    }

    pub fn may_have(&self, hash: u64, author: Author) -> bool {
        self.places(hash, author)
            .all(|(at, bit)| self.words.get(at).is_some_and(|it| it & bit != 0))
    }

    /// The client's port tells the invalidations of different connections apart.
    fn places(&self, hash: u64, author: Author) -> impl Iterator<Item = (usize, u64)> + use<> {
        let words = self.words_max.max(1) as u64;
        let mut rng = larder_base::Rng::new(hash ^ u64::from(author.port()) << 32);
        (0..PROBES).map(move |_| {
            let number = rng.next_u64();
            (usize::try_from((number >> 6) % words).unwrap_or(0), 1 << (number & 63))
        })
    }
}
