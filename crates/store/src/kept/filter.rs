//! Tells from a few bytes of a name that no rule selects it. Every new key is compared with the rules, and nearly none is kept.

use larder_base::key_rule::KeyRule;

const GRAM_BYTES: usize = 4;
const HASH_WIDTH: u32 = 12;

/// Never rejects a name that one of its rules selects.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Filter {
    /// The first bytes of each prefix.
    starts: Grams,
    /// All runs of bytes in each text that may stand anywhere.
    inner: Grams,
    /// The shortest such text has so many runs, so a probe at each multiple of this meets one of them.
    stride: usize,
    /// The length of those runs.
    width: usize,
}

/// A set of the hashes of short runs of bytes.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Grams {
    /// Selects as many of a run's bytes as the shortest text has.
    mask: u32,
    bits: [u64; 1 << HASH_WIDTH >> 6],
}

#[cold]
fn padded(text: &[u8]) -> [u8; GRAM_BYTES] {
    std::array::from_fn(|at| text.get(at).copied().unwrap_or(0))
}

impl Grams {
    fn new(width: usize) -> Grams {
        let mask = u32::from_le_bytes(std::array::from_fn(|at| if at < width { 0xff } else { 0 }));
        Grams { mask, bits: [0; _] }
    }

    #[inline]
    fn position(&self, text: &[u8]) -> (usize, u64) {
        let gram = text.first_chunk().copied().unwrap_or_else(|| padded(text));
        let hash = (u32::from_le_bytes(gram) & self.mask).wrapping_mul(0x9e37_79b1);
        let hash = hash >> (u32::BITS - HASH_WIDTH);
        (hash as usize >> 6, 1 << (hash & 63))
    }

    fn add(&mut self, text: &[u8]) {
        let (word, bit) = self.position(text);
        self.bits.get_mut(word).into_iter().for_each(|word| *word |= bit);
    }

    #[inline]
    fn has(&self, text: &[u8]) -> bool {
        let (word, bit) = self.position(text);
        self.bits.get(word).is_some_and(|word| word & bit != 0)
    }
}

impl Filter {
    pub fn new(rules: &[KeyRule<'_>]) -> Filter {
        let texts = |is_anywhere| {
            rules.iter().filter(move |rule| rule.is_anywhere == is_anywhere).map(|rule| rule.prefix)
        };
        let shortest =
            |is_anywhere| texts(is_anywhere).map(<[u8]>::len).min().unwrap_or(usize::MAX);
        let mut starts = Grams::new(shortest(false));
        texts(false).for_each(|text| starts.add(text));
        let width = shortest(true).clamp(1, GRAM_BYTES);
        let mut inner = Grams::new(width);
        texts(true).flat_map(|text| text.windows(width)).for_each(|run| inner.add(run));
        Filter { starts, inner, width, stride: shortest(true).saturating_sub(width) + 1 }
    }

    #[inline]
    pub fn may_select(&self, key: &[u8]) -> bool {
        if self.starts.has(key) {
            return true;
        }
        let mut rest = key.get(self.stride - 1..);
        while let Some(run) = rest.filter(|run| run.len() >= self.width) {
            if self.inner.has(run) {
                return true;
            }
            rest = run.get(self.stride..);
        }
        false
    }
}
