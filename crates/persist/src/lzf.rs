//! LZF, the compression of long texts in RDB files: literal runs and references up to 8 KiB back. It
//! knows only bytes.

use larder_base::bytes::Exactly;

/// The farthest that a reference reaches back.
const DISTANCE_MAX: usize = 1 << 13;
/// The longest copy of one reference.
const COPY_MAX: usize = 264;
/// The longest literal run.
const LITERAL_MAX: usize = 32;
/// The most that one byte of compressed text can stand for: three bytes copy 264.
const RATIO_MAX: usize = 88;
const HASH_BITS_MAX: u32 = 14;
/// The search skips one more byte for each full literal run since its last match, up to this many. Compressed and encrypted values
/// would otherwise take most of a snapshot's CPU time.
const SKIP_MAX: usize = 15;

/// Short runs are copied as this many bytes, which takes no call. The next run overwrites the excess.
const STRIDE: usize = 16;

/// Restores a text of exactly `len` bytes; `None` if `packed` does not hold one. Takes no more memory
/// than about 88 times the bytes given, whatever `len` says.
pub fn decompress(packed: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    decompress_into(packed, len, &mut text).map(|()| text)
}

/// The same into a buffer, whose contents are replaced.
pub(crate) fn decompress_into(packed: &[u8], len: usize, text: &mut Vec<u8>) -> Option<()> {
    if len > packed.len().saturating_mul(RATIO_MAX) {
        return None;
    }
    let room = len.checked_add(STRIDE)?;
    text.reserve_exact(room.saturating_sub(text.len()));
    text.resize(room, 0);
    let written = expand(packed, text);
    text.truncate(len);
    (written == Some(len)).then_some(())
}

/// Writes the text into `room`, and returns its length. `None` if it is invalid or does not fit.
fn expand(mut rest: &[u8], room: &mut [u8]) -> Option<usize> {
    let mut end = 0;
    while let Some((&control, after)) = rest.split_first() {
        let head = usize::from(control);
        if head < LITERAL_MAX {
            let len = head + 1;
            let to = room.get_mut(end..)?;
            match (after.first_chunk::<STRIDE>(), to.first_chunk_mut()) {
                (Some(from), Some(to)) if len <= STRIDE => *to = *from,
                _ => to.get_mut(..len)?.copy_from_slice(after.get(..len)?),
            }
            (rest, end) = (after.get(len..)?, end + len);
            continue;
        }
        let (len, low, after) = match (head >> 5, after) {
            (7, [more, low, after @ ..]) => (9 + usize::from(*more), low, after),
            (short @ 0..7, [low, after @ ..]) => (2 + short, low, after),
            _ => return None,
        };
        let distance = ((head & 0x1f) << 8 | usize::from(*low)) + 1;
        let from = end.checked_sub(distance)?;
        if len <= STRIDE.min(distance) {
            let run = *room.get(from..)?.first_chunk::<STRIDE>()?;
            *room.get_mut(end..)?.first_chunk_mut()? = run;
        } else {
            repeat(room.get_mut(from..end + len)?, distance);
        }
        (rest, end) = (after, end + len);
    }
    Some(end)
}

/// Fills `span` with repetitions of its first `filled` bytes.
fn repeat(span: &mut [u8], mut filled: usize) {
    while filled < span.len() {
        let run = filled.min(span.len() - filled);
        span.copy_within(..run, filled);
        filled += run;
    }
}

/// Restores a string of any length piece by piece, keeping only the bytes that references can reach.
#[derive(Default)]
pub(crate) struct Expander {
    text: Vec<u8>,
    /// The bytes at the start of `text` that have been handed out.
    old: usize,
}

impl Expander {
    /// Expands whole runs from the front of `packed` until it has `wanted` bytes, and returns the bytes. `None` if a
    /// reference is invalid.
    pub(crate) fn expand(&mut self, packed: &mut &[u8], wanted: usize) -> Option<&[u8]> {
        self.text.drain(..self.text.len().saturating_sub(DISTANCE_MAX));
        self.old = self.text.len();
        while self.text.len() - self.old < wanted
            && let Some((&control, after)) = packed.split_first()
        {
            let head = usize::from(control);
            let (len, low, after) = match (head >> 5, after) {
                (0, _) => {
                    let Some((run, after)) = after.split_at_checked(head + 1) else { break };
                    self.text.extend_from_slice(run);
                    *packed = after;
                    continue;
                }
                (7, [more, low, after @ ..]) => (9 + usize::from(*more), low, after),
                (short @ 1..7, [low, after @ ..]) => (2 + short, low, after),
                _ => break,
            };
            let distance = ((head & 0x1f) << 8 | usize::from(*low)) + 1;
            let from = self.text.len().checked_sub(distance)?;
            self.text.resize(self.text.len() + len, 0);
            repeat(self.text.get_mut(from..)?, distance);
            *packed = after;
        }
        self.text.get(self.old..)
    }
}

/// Compresses texts one after the other, keeping its table.
pub struct Compressor {
    /// Where three bytes with this hash were seen last, plus 1.
    seen: Vec<u32>,
}

impl Default for Compressor {
    fn default() -> Compressor {
        Compressor::new()
    }
}

impl Compressor {
    /// A fresh one.
    pub fn new() -> Compressor {
        Compressor { seen: Vec::new() }
    }

    /// Writes the compressed text into `out` (emptied first); false if it would not be shorter by at least four
    /// bytes.
    pub fn compress(&mut self, text: &[u8], out: &mut Vec<u8>) -> bool {
        out.clear();
        let Some(room) = text.len().checked_sub(4) else { return false };
        if u32::try_from(text.len()).is_err() {
            return false;
        }
        // A short text gets a short table: emptying a long one would cost more than all the rest.
        let bits = (text.len().ilog2() + 1).clamp(6, HASH_BITS_MAX);
        self.seen.clear();
        self.seen.resize(1 << bits, 0);
        let (mut at, mut literals) = (0, 0);
        while let Some(&[a, b, c]) = text.get(at..).and_then(<[u8]>::first_chunk::<3>) {
            match self.earlier(text, at, [a, b, c], bits) {
                Some((distance, len)) => {
                    literal_runs(out, text.exactly(literals..at));
                    reference(out, distance, len);
                    at += len;
                    literals = at;
                }
                None => at += 1 + ((at - literals) / LITERAL_MAX).min(SKIP_MAX),
            }
            if out.len() > room {
                return false;
            }
        }
        literal_runs(out, text.exactly(literals..));
        out.len() <= room
    }

    /// Notes the three bytes at `at`; if they were seen within reach: how far back, and how many bytes agree.
    fn earlier(
        &mut self,
        text: &[u8],
        at: usize,
        [a, b, c]: [u8; 3],
        bits: u32,
    ) -> Option<(usize, usize)> {
        let word = u32::from(a) << 16 | u32::from(b) << 8 | u32::from(c);
        let hash = word.wrapping_mul(0x9e37_79b1) >> (32 - bits);
        let slot = self.seen.get_mut(usize::try_from(hash).ok()?)?;
        let before = std::mem::replace(slot, u32::try_from(at + 1).ok()?);
        let from = usize::try_from(before).ok()?.checked_sub(1)?;
        let distance = at.checked_sub(from)?;
        if distance == 0 || distance > DISTANCE_MAX {
            return None;
        }
        let (old, new) = (text.get(from..)?, text.get(at..)?);
        let agree = common_prefix(old, new.get(..COPY_MAX).unwrap_or(new));
        (agree >= 3).then_some((distance, agree))
    }
}

/// The number of leading bytes that are equal, compared eight at a time.
#[inline]
fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    let mut len = 0;
    for (a, b) in one.as_chunks().0.iter().zip(other.as_chunks().0) {
        match u64::from_le_bytes(*a) ^ u64::from_le_bytes(*b) {
            0 => len += 8,
            differing => return len + differing.trailing_zeros() as usize / 8,
        }
    }
    len + one.split_at(len).1.iter().zip(other.split_at(len).1).take_while(|(a, b)| a == b).count()
}

fn literal_runs(out: &mut Vec<u8>, text: &[u8]) {
    for run in text.chunks(LITERAL_MAX) {
        out.extend(u8::try_from(run.len() - 1));
        out.extend_from_slice(run);
    }
}

/// `distance` 1 to 8192, `len` 3 to 264.
fn reference(out: &mut Vec<u8>, distance: usize, len: usize) {
    let [_, _, _, _, _, _, high, low] = (distance as u64 - 1).to_be_bytes();
    let len = len - 2;
    if len < 7 {
        out.extend(u8::try_from(len << 5).map(|len| len | high));
    } else {
        out.push(7 << 5 | high);
        out.extend(u8::try_from(len - 7));
    }
    out.push(low);
}

#[cfg(test)]
mod tests {
    use super::{Compressor, decompress};
    use proptest::prelude::*;

    #[test]
    fn a_text_of_one_byte_shrinks_and_returns() {
        for len in [5usize, 30, 264, 265, 266, 5_000, 100_000] {
            let text = vec![b'x'; len];
            let mut packed = Vec::new();
            if Compressor::new().compress(&text, &mut packed) {
                assert!(packed.len() <= len - 4);
                assert_eq!(decompress(&packed, len).unwrap(), text);
            } else {
                assert!(len < 20, "{len} bytes of one kind must shrink");
            }
        }
    }

    #[test]
    fn noise_does_not_hide_the_repetitions_behind_it() {
        let mut rng = larder_base::Rng::new(1);
        let noise: Vec<u8> = (0..4000).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        let record = |number| format!(r#"{{"id":{number},"name":"user {number}"}}"#).into_bytes();
        let records: Vec<u8> = (0..1000).flat_map(record).collect();
        let (mut compressor, mut alone, mut packed) = (Compressor::new(), Vec::new(), Vec::new());
        assert!(!compressor.compress(&noise, &mut packed));
        assert!(compressor.compress(&records, &mut alone));

        let text = [&noise[..], &records].concat();
        assert!(compressor.compress(&text, &mut packed));
        assert_eq!(decompress(&packed, text.len()).unwrap(), text);
        // Each literal run costs one byte.
        assert!(packed.len() < noise.len() / 32 * 33 + alone.len() / 10 * 11);
    }

    #[test]
    fn lies_about_the_length_are_refused() {
        let mut packed = Vec::new();
        assert!(Compressor::new().compress(&[b'a'; 100], &mut packed));
        assert_eq!(decompress(&packed, 99), None);
        assert_eq!(decompress(&packed, 101), None);
        assert_eq!(decompress(&packed, usize::MAX), None);
        assert_eq!(decompress(&[0x20, 5], 3), None, "a reference before the beginning");
    }

    proptest! {
        #[test]
        fn what_was_compressed_returns(
            pieces in proptest::collection::vec(("[a-d]{1,40}", 1usize..30), 0..20)
        ) {
            let text: Vec<u8> =
                pieces.iter().flat_map(|(piece, n)| piece.repeat(*n).into_bytes()).collect();
            let mut packed = Vec::new();
            if Compressor::new().compress(&text, &mut packed) {
                prop_assert!(packed.len() + 4 <= text.len());
                prop_assert_eq!(decompress(&packed, text.len()).unwrap(), text);
            }
        }

        #[test]
        fn any_bytes_are_refused_or_give_the_length_asked(
            packed in proptest::collection::vec(any::<u8>(), 0..60), len in 0usize..3000
        ) {
            if let Some(text) = decompress(&packed, len) {
                prop_assert_eq!(text.len(), len);
            }
        }
    }
}
