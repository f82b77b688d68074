//! Which keys changed, further back than the journal's bytes reach: eight bytes a change instead of the change itself.
//! A replica of our kind that was away for longer than the backlog lasts is sent those keys alone. It knows tags of
//! keys and offsets; what a key holds, it never sees.
//!
//! A tag names a key on any server: its slot, and the rest of a hash that all servers compute alike. Two keys that
//! share a tag are both sent again, which costs their bytes and nothing else.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use larder_base::hash::KeyHasher;
use larder_base::replication::Offset;
use larder_base::slot::Slot;
use larder_store::Brief;
use larder_store::per_thread::{Padded, PerThread};
use parking_lot::Mutex;

/// Bits of a tag that are not the slot's.
const HASH_BITS: u32 = 50;
/// Tags that are forgotten together.
const CHUNK: usize = 4096;
/// Tags that a thread collects before it locks the log.
const BATCH: usize = 256;

/// The name of a key among servers: see the head of this file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyFingerprint(pub u64);

impl KeyFingerprint {
    /// The tag of a key.
    #[must_use]
    pub fn of(key: &[u8]) -> KeyFingerprint {
        KeyFingerprint::in_slot(key, Slot::of_key(key).get())
    }

    /// The tag of a key whose slot is known.
    #[must_use]
    pub fn in_slot(key: &[u8], slot: u16) -> KeyFingerprint {
        debug_assert_eq!(slot, Slot::of_key(key).get());
        // Not secret, and need not be: who makes tags collide has his own keys sent again.
        const COMMON: KeyHasher = KeyHasher::new(0, 0);
        KeyFingerprint(u64::from(slot) << HASH_BITS | COMMON.hash(key) >> (64 - HASH_BITS))
    }

    /// The slot of its key.
    #[must_use]
    pub fn slot(self) -> u16 {
        u16::try_from(self.0 >> HASH_BITS).unwrap_or(0)
    }
}

struct Chunk {
    /// The end of the last change in it.
    end: Offset,
    tags: Arc<Vec<KeyFingerprint>>,
}

/// The keys that changed after an offset, as far as they were gathered.
pub struct Gathered {
    after: Offset,
    tags: HashSet<KeyFingerprint>,
    /// How many chunks there had been by then.
    sealed: usize,
}

struct Log {
    /// Everything that changed after this offset is here.
    since: Offset,
    chunks: VecDeque<Chunk>,
    /// How many chunks there have ever been.
    sealed: usize,
    /// Those since the last chunk, always in the same memory: fresh memory would make each wait for it.
    open: Vec<KeyFingerprint>,
    /// The end of the last change in `open`.
    open_end: Offset,
    held: usize,
    most: usize,
}

/// The changes that a thread has not yet added to the log. Its lock comes before the log's.
#[derive(Default)]
struct Batch {
    tags: Vec<KeyFingerprint>,
    /// The end of the last change in it.
    end: Offset,
}

/// See the head of this file.
pub struct Changed {
    on: AtomicBool,
    /// What `log` takes: asked for by every command while memory is full.
    bytes: AtomicUsize,
    batches: PerThread<Brief<Batch>>,
    log: Padded<Mutex<Log>>,
}

impl Default for Changed {
    fn default() -> Changed {
        let log = Log {
            since: Offset(0),
            chunks: VecDeque::new(),
            sealed: 0,
            open: Vec::new(),
            open_end: Offset(0),
            held: 0,
            most: 0,
        };
        Changed {
            on: AtomicBool::new(false),
            bytes: AtomicUsize::new(0),
            batches: PerThread::default(),
            log: Padded(Mutex::new(log)),
        }
    }
}

impl Changed {
    /// Whether changes are to be noted.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on.load(Ordering::Relaxed)
    }

    /// Notes changes from now on, at most so many; 0 = none. Begun only in the exclusive section, where the journal
    /// is at `end`; how many are kept may change at any time.
    pub fn start(&self, most: usize, end: Offset) {
        self.flush_all();
        let mut log = self.log.lock();
        log.most = most;
        if !self.on.swap(most > 0, Ordering::AcqRel) || most == 0 {
            log.forget(end);
        }
        log.trim();
        self.count(&log);
    }

    /// What came before can no longer be told by keys: databases were emptied or exchanged, or the history is
    /// another. Only in the exclusive section.
    pub fn forget(&self, end: Offset) {
        self.flush_all();
        let mut log = self.log.lock();
        log.forget(end);
        self.count(&log);
    }

    /// Nothing has changed between this offset and the start of the log, which is still empty. Only in the exclusive section.
    pub fn reach_back(&self, offset: Offset) {
        self.forget(offset);
    }

    /// An offset after which nothing has changed, if changes are noted. No write may be under way.
    #[must_use]
    pub fn last_change(&self) -> Option<Offset> {
        self.flush_all();
        self.is_on().then(|| self.log.lock().open_end)
    }

    fn count(&self, log: &Log) {
        let bytes = log.bytes();
        if self.bytes.load(Ordering::Relaxed) != bytes {
            self.bytes.store(bytes, Ordering::Relaxed);
        }
    }

    /// These keys changed; the change ends at this offset. Call it while their slots are locked.
    pub fn note(&self, end: Offset, tags: impl IntoIterator<Item = KeyFingerprint>) {
        let mut batch = self.batches.own().lock();
        for tag in tags {
            batch.tags.push(tag);
            batch.end = batch.end.max(end);
            if batch.tags.len() == BATCH {
                self.flush(&mut batch);
            }
        }
    }

    #[cold]
    fn flush(&self, batch: &mut Batch) {
        let mut log = self.log.lock();
        if log.open.len() + batch.tags.len() > CHUNK {
            log.seal();
        }
        let room = (log.open.len() + batch.tags.len()).next_power_of_two() - log.open.len();
        log.open.reserve_exact(room);
        log.open.append(&mut batch.tags);
        // Batches arrive in another order than their changes were recorded.
        log.open_end = log.open_end.max(std::mem::take(&mut batch.end));
        self.count(&log);
    }

    fn flush_all(&self) {
        let batches = self.batches.used().map(Brief::lock);
        batches.filter(|batch| !batch.tags.is_empty()).for_each(|mut batch| self.flush(&mut batch));
    }

    /// Most of the keys that changed after an offset, while everybody goes on; `None` if that is not known so far back.
    /// There may be millions.
    #[must_use]
    pub fn gather(&self, after: Offset) -> Option<Gathered> {
        /// Room for those that come until `complete`: a set that grows is built anew.
        const ROOM: usize = 16 * CHUNK;
        let mut gathered = Gathered { after, tags: HashSet::new(), sealed: 0 };
        // The second time, what came during the first.
        for _ in 0..2 {
            self.add_sealed(&mut gathered)?;
        }
        gathered.tags.reserve(ROOM);
        Some(gathered)
    }

    /// All of them, and perhaps some more; `None` if that is no longer known. Only in the exclusive section.
    #[must_use]
    pub fn complete(&self, mut gathered: Gathered) -> Option<HashSet<KeyFingerprint>> {
        self.flush_all();
        self.add_sealed(&mut gathered)?;
        let log = self.log.lock();
        if log.open_end > gathered.after {
            gathered.tags.extend(&log.open);
        }
        Some(gathered.tags)
    }

    /// Adds the chunks that came since.
    fn add_sealed(&self, gathered: &mut Gathered) -> Option<()> {
        let fresh: Vec<Arc<Vec<KeyFingerprint>>> = {
            let log = self.log.lock();
            if !self.is_on() || gathered.after < log.since {
                return None;
            }
            let count = log.sealed - std::mem::replace(&mut gathered.sealed, log.sealed);
            let chunks = log.chunks.iter().rev().take(count);
            let later = chunks.filter(|chunk| chunk.end > gathered.after);
            later.map(|chunk| Arc::clone(&chunk.tags)).collect()
        };
        gathered.tags.extend(fresh.iter().flat_map(|tags| tags.iter()));
        Some(())
    }

    /// Bytes that it takes.
    #[inline]
    #[must_use]
    pub fn memory(&self) -> usize {
        if self.is_on() { self.bytes.load(Ordering::Relaxed) } else { 0 }
    }

    /// Changes noted, and the bytes that they take.
    #[must_use]
    pub fn held(&self) -> (usize, usize) {
        self.flush_all();
        let log = self.log.lock();
        (log.held + log.open.len(), log.bytes())
    }
}

impl Log {
    fn bytes(&self) -> usize {
        (self.chunks.len() * CHUNK + self.open.capacity()) * size_of::<KeyFingerprint>()
    }

    fn forget(&mut self, end: Offset) {
        self.chunks.clear();
        self.open.clear();
        self.open_end = end;
        self.held = 0;
        self.since = end;
    }

    #[cold]
    fn seal(&mut self) {
        self.chunks.push_back(Chunk { end: self.open_end, tags: Arc::new(self.open.clone()) });
        self.sealed += 1;
        self.held += self.open.len();
        self.open.clear();
        self.trim();
    }

    /// Forgets the oldest until there is room for those that are open, too.
    fn trim(&mut self) {
        while (self.chunks.len() + 1) * CHUNK > self.most {
            let Some(chunk) = self.chunks.pop_front() else { return };
            self.held -= chunk.tags.len();
            self.since = self.since.max(chunk.end);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn after(changed: &Changed, offset: Offset) -> Option<HashSet<KeyFingerprint>> {
        changed.complete(changed.gather(offset)?)
    }

    #[test]
    fn tags_are_the_same_everywhere() {
        // Written into no file, but sent between servers of different versions.
        assert_eq!(KeyFingerprint::of(b"user:1000").slot(), 1649);
        assert_eq!(KeyFingerprint::of(b"{a}1").slot(), KeyFingerprint::of(b"{a}2").slot());
        assert_ne!(KeyFingerprint::of(b"{a}1"), KeyFingerprint::of(b"{a}2"));
    }

    #[test]
    fn what_was_forgotten_is_not_told() {
        let changed = Changed::default();
        assert!(after(&changed, Offset(0)).is_none(), "off");
        changed.start(10 * CHUNK, Offset(100));
        assert!(after(&changed, Offset(99)).is_none());
        changed.note(Offset(110), [KeyFingerprint(1)]);
        changed.note(Offset(120), [KeyFingerprint(2), KeyFingerprint(3)]);
        assert_eq!(after(&changed, Offset(100)).expect("known").len(), 3);
        assert_eq!(after(&changed, Offset(120)).expect("known").len(), 0);
        changed.forget(Offset(130));
        assert!(after(&changed, Offset(120)).is_none());
        assert_eq!(after(&changed, Offset(130)).expect("known").len(), 0);
        changed.start(0, Offset(140));
        assert!(after(&changed, Offset(140)).is_none() && !changed.is_on());
    }

    #[test]
    fn the_last_changes_of_other_threads_are_included() {
        let changed = &Changed::default();
        changed.start(10 * CHUNK, Offset(0));
        std::thread::scope(|scope| {
            for thread in 0..4u64 {
                let note =
                    move |at: u64| changed.note(Offset(at + 1), [KeyFingerprint(4 * at + thread)]);
                scope.spawn(move || (0..3000).for_each(note));
            }
        });
        assert_eq!(after(changed, Offset(0)), Some((0..12_000).map(KeyFingerprint).collect()));
    }

    proptest! {
        #[test]
        fn every_later_change_is_told_or_nothing_is(
            steps in proptest::collection::vec((1u64..50, 1usize..3000), 1..40),
            most in 1usize..10,
            from in any::<prop::sample::Index>(),
            early in 0usize..40,
        ) {
            let changed = Changed::default();
            changed.start(most * CHUNK, Offset(0));
            let (mut end, mut number, mut model) = (0, 0, Vec::new());
            let all = steps.iter().map(|(bytes, _)| *bytes).sum::<u64>();
            let from = Offset(from.index(usize::try_from(all).unwrap_or(0) + 1) as u64);
            let mut gathered = None;
            for (at, (bytes, count)) in steps.into_iter().enumerate() {
                if at == early {
                    gathered = changed.gather(from);
                }
                end += bytes;
                let tags: Vec<KeyFingerprint> = (0..count).map(|at| KeyFingerprint(number + at as u64)).collect();
                number += count as u64;
                model.extend(tags.iter().map(|tag| (end, *tag)));
                changed.note(Offset(end), tags);
            }
            let (_, bytes) = changed.held();
            prop_assert!(bytes <= (most + 1) * CHUNK * 8);
            let early = gathered.and_then(|gathered| changed.complete(gathered));
            for told in [early, after(&changed, from)].into_iter().flatten() {
                for (at, tag) in &model {
                    prop_assert!(*at <= from.0 || told.contains(tag));
                }
            }
        }
    }
}
