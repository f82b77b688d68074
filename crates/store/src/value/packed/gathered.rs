//! Elements that arrive one after the other, from a file for instance, and are packed all at once, with one allocation and
//! one check for duplicates. It knows no collection and no threshold.
//!
//! Loading spends most of its time here. Numbers and short texts are therefore written as whole words into room that is
//! already initialised, and the room is kept for the next collection.

use super::{BackLength, Blob, Encoded, Numeric, Packed, PackedView, canonical_integer};
use crate::value::Text;

/// Room that most small collections need no more than.
const ROOM_MIN: usize = 512;
/// More room than this is not kept for the next collection.
const ROOM_KEPT_MAX: usize = 128 << 10;
/// Texts up to this length are copied as two words, which may overlap.
const SHORT_TEXT_MAX: usize = 16;
/// Room for a number or a short text, with its tag and its back-length.
const WINDOW: usize = SHORT_TEXT_MAX + 2;
/// Up to so many keys are checked for duplicates by their fingerprints. More are sorted.
const FINGERPRINTS_MAX: usize = 1024;

/// A buffer of elements in their stored form, with back-lengths if `BACK`.
#[derive(Default)]
pub(in crate::value) struct Gathered<const BACK: bool = false> {
    /// The elements are its first `end` bytes.
    room: Vec<u8>,
    end: usize,
    count: usize,
    /// One for each key. Equal keys have equal fingerprints.
    fingerprints: Vec<u32>,
}

#[expect(clippy::indexing_slicing, reason = "room is made before each write")]
impl<const BACK: bool> Gathered<BACK> {
    /// Adds an element at the end.
    pub fn push(&mut self, element: &Encoded<'_>) {
        let back = BackLength::of(element.size());
        let back = if BACK { back.bytes() } else { b"" };
        self.reserve(element.size() + back.len());
        for piece in [element.head_bytes(), element.tail, back] {
            self.room[self.end..][..piece.len()].copy_from_slice(piece);
            self.end += piece.len();
        }
        self.count += 1;
    }

    /// Adds a text at the end.
    #[inline(always)]
    pub fn push_text(&mut self, text: Text<'_>) {
        self.write(text);
    }

    /// Adds a text that [`Gathered::are_keys_distinct`] compares with the other keys.
    #[inline(always)]
    pub fn push_key(&mut self, key: Text<'_>) {
        let digest = self.write(key).unwrap_or_else(|| key.with_bytes(digest_of_long));
        self.fingerprints.push((digest.wrapping_mul(FACTOR) >> 32) as u32);
    }

    /// Adds a score at the end.
    #[inline(always)]
    pub fn push_score(&mut self, score: f64) {
        self.write_number(Numeric::score(score));
    }

    /// Adds a text. Returns a digest of a number or a short text, whose words are at hand here.
    #[inline(always)]
    fn write(&mut self, text: Text<'_>) -> Option<u64> {
        let integer = match text {
            Text::Int(value) => value,
            Text::Bytes(bytes) => match canonical_integer(bytes) {
                Some(value) => value,
                None if bytes.len() <= SHORT_TEXT_MAX => return Some(self.write_short(bytes)),
                None => {
                    self.push(&Encoded::text(bytes));
                    return None;
                }
            },
        };
        self.write_number(Numeric::integer(integer));
        Some(integer.cast_unsigned())
    }

    #[inline(always)]
    fn write_number(&mut self, number: Numeric) {
        let window = self.window();
        window[0] = number.tag;
        window[1..9].copy_from_slice(&number.rest.to_le_bytes());
        if BACK {
            window[usize::from(number.size)] = number.size;
        }
        self.advance(usize::from(number.size));
    }

    #[inline(always)]
    fn write_short(&mut self, text: &[u8]) -> u64 {
        let (window, len) = (self.window(), text.len());
        let tag = len.to_le_bytes()[0];
        window[0] = tag;
        let to = &mut window[1..][..len];
        let digest = if let Some((first, last)) = copy_ends::<8>(text, to) {
            mix(u64::from_le_bytes(first), u64::from_le_bytes(last))
        } else if let Some((first, last)) = copy_ends::<4>(text, to) {
            u64::from(u32::from_le_bytes(first)) << 32 | u64::from(u32::from_le_bytes(last))
        } else if let Some((first, last)) = copy_ends::<2>(text, to) {
            u64::from(u16::from_le_bytes(first)) << 48 | u64::from(u16::from_le_bytes(last)) << 32
        } else {
            copy_ends::<1>(text, to).map_or(0, |([byte], _)| u64::from(byte) << 32)
        };
        if BACK {
            window[1 + len] = 1 + tag;
        }
        self.advance(1 + len);
        digest ^ u64::from(tag) << 24
    }

    #[inline(always)]
    fn window(&mut self) -> &mut [u8; WINDOW] {
        // `end` is within an allocation, so the sum cannot wrap.
        let until = self.end.wrapping_add(WINDOW);
        if until > self.room.len() {
            self.grow(WINDOW);
        }
        let Ok(window) = (&mut self.room[self.end..until]).try_into() else {
            unreachable!("the range has the length of a window")
        };
        window
    }

    /// Counts the element that was written into the window.
    #[inline(always)]
    fn advance(&mut self, size: usize) {
        self.end = self.end.wrapping_add(size + usize::from(BACK));
        self.count = self.count.wrapping_add(1);
    }

    #[inline]
    fn reserve(&mut self, more: usize) {
        if self.end + more > self.room.len() {
            self.grow(more);
        }
    }

    #[cold]
    fn grow(&mut self, more: usize) {
        self.room.resize((2 * self.end + more).max(ROOM_MIN), 0);
    }

    /// Number of elements.
    #[inline]
    pub fn count(&self) -> usize {
        self.count
    }

    /// Bytes of the elements; also the position of the next one.
    #[inline]
    pub fn end(&self) -> usize {
        self.end
    }

    /// To read.
    #[inline]
    pub fn as_view(&self) -> PackedView<'_, BACK> {
        PackedView { bytes: &self.room[..self.end], count: self.count }
    }

    /// A copy of the elements in the heap.
    #[inline]
    pub fn pack(&self) -> Packed<BACK> {
        let mut blob = Blob::of(self.as_view().bytes);
        blob.set_count(self.count, 0);
        Packed(blob)
    }

    /// Forgets the elements.
    #[inline]
    pub fn clear(&mut self) {
        if self.room.len() > ROOM_KEPT_MAX {
            *self = Gathered::default();
        }
        (self.end, self.count) = (0, 0);
        self.fingerprints.clear();
    }

    /// Whether no two keys are equal. The keys must be the first element, the one after `stride`, and so on.
    pub fn are_keys_distinct(&self, stride: usize) -> bool {
        assert_eq!(self.fingerprints.len() * stride, self.count, "each key has a fingerprint");
        self.fingerprints.len() <= FINGERPRINTS_MAX && all_differ(&self.fingerprints)
            || self.are_surely_distinct(stride)
    }

    #[cold]
    fn are_surely_distinct(&self, stride: usize) -> bool {
        let (view, mut at, mut seen) = (self.as_view(), 0, Vec::new());
        while let Some((element, next)) = view.step(at) {
            seen.push(element);
            at = view.skip(next, stride - 1);
        }
        seen.sort_unstable();
        seen.windows(2).all(|pair| pair.first() != pair.last())
    }
}

/// Copies the first and the last N bytes to a place of the same length, and returns them. `None` if there are fewer.
#[inline(always)]
fn copy_ends<const N: usize>(from: &[u8], to: &mut [u8]) -> Option<([u8; N], [u8; N])> {
    let (first, last) = (*from.first_chunk()?, *from.last_chunk()?);
    *to.first_chunk_mut()? = first;
    *to.last_chunk_mut()? = last;
    Some((first, last))
}

const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

#[inline(always)]
fn mix(digest: u64, word: u64) -> u64 {
    digest.wrapping_mul(FACTOR).rotate_left(32) ^ word
}

fn digest_of_long(text: &[u8]) -> u64 {
    let words = text.as_chunks::<8>().0.iter().chain(text.last_chunk());
    words.fold(text.len() as u64, |digest, word| mix(digest, u64::from_le_bytes(*word)))
}

/// A bitmap of the high bits spares most fingerprints the comparison with those before them.
#[expect(clippy::indexing_slicing, reason = "six bits index 64 words, and `at` is an index")]
fn all_differ(fingerprints: &[u32]) -> bool {
    let mut seen = [0u64; 64];
    for (at, fingerprint) in fingerprints.iter().enumerate() {
        let (word, bit) = (&mut seen[(fingerprint >> 26) as usize], 1 << (fingerprint >> 20 & 63));
        if *word & bit != 0 && fingerprints[..at].contains(fingerprint) {
            return false;
        }
        *word |= bit;
    }
    true
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Texts of every length that is copied in its own way, and integers of every size, often equal.
    const TEXTS: &str = "[0-9a-c]{0,3}|x{0,20}[ab]x{0,3}|-?10{0,19}|y{220,224}";

    fn compare<const BACK: bool>(gathered: &mut Gathered<BACK>, texts: &[String], stride: usize) {
        let mut packed = Packed::<BACK>::new();
        for (at, text) in texts.iter().enumerate() {
            // A file may hold an integer in either form.
            let given = text.parse().ok().filter(|n: &i64| at % 3 == 0 && n.to_string() == *text);
            let given = given.map_or(Text::Bytes(text.as_bytes()), Text::Int);
            match at % stride {
                0 => gathered.push_key(given),
                _ => gathered.push_text(given),
            }
            packed.push(&[Encoded::text(text.as_bytes())]);
        }
        let copy = gathered.pack();
        assert_eq!(copy.as_view().bytes, packed.as_view().bytes);
        assert_eq!((copy.count(), gathered.count()), (packed.count(), texts.len()));
        let keys: std::collections::HashSet<_> = texts.iter().step_by(stride).collect();
        assert_eq!(gathered.are_keys_distinct(stride), keys.len() == texts.len() / stride);
        gathered.clear();
    }

    proptest! {
        #[test]
        fn they_are_what_was_pushed_one_by_one(
            rounds in prop::collection::vec(prop::collection::vec(TEXTS, 0..30), 3), stride in 1usize..3,
        ) {
            let (mut plain, mut linked) = (Gathered::<false>::default(), Gathered::<true>::default());
            for texts in &rounds {
                let texts = &texts[..texts.len() / stride * stride];
                compare(&mut plain, texts, stride);
                compare(&mut linked, texts, stride);
            }
        }
    }

    #[test]
    fn a_duplicate_is_found_among_many_keys() {
        for count in [500, FINGERPRINTS_MAX + 1] {
            let mut texts: Vec<String> = (0..count).map(|n| format!("field:{n}")).collect();
            compare(&mut Gathered::<false>::default(), &texts, 1);
            texts.push("field:77".to_owned());
            compare(&mut Gathered::<false>::default(), &texts, 1);
        }
    }
}
