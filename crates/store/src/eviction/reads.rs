//! A bounded list of the keys that clients have read, for other regions, whose eviction must count those reads too. A key is listed
//! at most once in a period. Reads are left out while the list is full, so keys that are read often are the likeliest to be listed.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

const SEEN_ENTRIES: usize = 1 << 16;
/// The list is full at so many keys, or at so many bytes of names.
const KEYS_MAX: usize = 512;
const BYTES_MAX: usize = 32 << 10;
const CLOSED: u8 = 0;

/// Decides whether the reads of a key in the database with this number are wanted.
pub type ReadFilter = Box<dyn Fn(u8, &[u8]) -> bool + Send + Sync>;

/// The list of one keyspace. It takes no memory until it is first opened.
#[derive(Default)]
pub struct Reads {
    /// The number of the present period, or `CLOSED`.
    period: AtomicU8,
    /// By a part of a key's hash, the period in which such a key was last read.
    seen: OnceLock<Box<[AtomicU8; SEEN_ENTRIES]>>,
    filter: OnceLock<ReadFilter>,
    /// The keys and the sum of their lengths.
    list: Mutex<(Vec<Box<[u8]>>, usize)>,
}

impl Reads {
    /// Says which keys may be listed. Only the first call counts.
    pub fn set_filter(&self, filter: ReadFilter) {
        self.filter.get_or_init(|| filter);
    }

    /// Takes the listed keys, and lists further ones as reads of this period.
    pub fn take(&self, period: u64) -> Vec<Box<[u8]>> {
        self.seen.get_or_init(|| Box::new([const { AtomicU8::new(CLOSED) }; SEEN_ENTRIES]));
        let mut list = self.list.lock();
        self.period.store(u8::try_from(period % 255 + 1).unwrap_or(CLOSED), Relaxed);
        std::mem::take(&mut *list).0
    }

    /// Lists no further keys.
    pub fn close(&self) {
        self.period.store(CLOSED, Relaxed);
    }

    #[inline(always)]
    pub(crate) fn note(&self, db: u8, hash: u64, key: &[u8]) {
        let period = self.period.load(Relaxed);
        if period == CLOSED {
            return;
        }
        // Each period uses other bits of the hash, so that no key hides another for long.
        let [low, high, ..] = hash.rotate_right(period.into()).to_le_bytes();
        let at = usize::from(u16::from_le_bytes([low, high]));
        if let Some(entry) = self.seen.get().and_then(|seen| seen.get(at))
            && entry.load(Relaxed) != period
        {
            entry.store(period, Relaxed);
            self.add(db, key);
        }
    }

    #[cold]
    #[inline(never)]
    fn add(&self, db: u8, key: &[u8]) {
        if key.len() > BYTES_MAX || !self.filter.get().is_some_and(|wants| wants(db, key)) {
            return;
        }
        let (keys, bytes) = &mut *self.list.lock();
        keys.push(key.into());
        *bytes += key.len();
        if keys.len() >= KEYS_MAX || *bytes >= BYTES_MAX {
            self.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use larder_base::hash::KeyHasher;

    use super::*;

    #[test]
    fn a_key_is_listed_once_in_a_period_and_the_list_is_bounded() {
        let (reads, hasher) = (Reads::default(), KeyHasher::new(1, 2));
        let read = |key: &[u8]| reads.note(0, hasher.hash(key), key);
        reads.set_filter(Box::new(|_, key| key != b"local"));
        read(b"early");
        assert!(reads.take(1).is_empty());
        [&b"hot"[..], b"local", b"hot"].into_iter().for_each(read);
        assert_eq!(reads.take(1), [b"hot"[..].into()]);
        read(b"hot");
        assert!(reads.take(2).is_empty());
        read(b"hot");
        assert_eq!(reads.take(3).len(), 1);
        (0..100_000_u32).for_each(|number| read(&number.to_le_bytes()));
        assert_eq!(reads.take(3).len(), KEYS_MAX);
    }
}
