//! The tags of cache entries: an index from tags to keys, and a log of recent invalidations. It knows no command and no other node.
//!
//! The index is derived from the entries through the stream of changes, and is never saved. A load that is still running is in no
//! index, so it takes a *ticket* when it begins, and the log decides whether its value may be stored. The lock order is slot, log,
//! index.

mod index;
mod log;
pub mod names;
mod nesting;
mod sources;

use larder_base::time::Millis;
use larder_base::{KeyHasher, Slot, SlotSet};
use larder_marks::tags::{implied_by, is_followed};
use parking_lot::RwLock;

use self::index::Index;
pub use self::index::{GROUP_SLOTS, Position};
use self::log::Log;
pub use self::nesting::Nesting;
pub use self::sources::{Loss, Plan, SOURCES_MAX, Source, Sources};
use crate::keyspace::subscribers::{BulkChange, Filter, KeyChange, Subscriber};
use crate::keyspace::{DbIndex, Keyspace, Located};
use crate::{Readable, Text};

/// The longest time by which a source may lag behind its invalidations.
pub const LAG_MAX_MS: u64 = 3_600_000;

/// The index and the log of one keyspace.
pub struct Tags {
    hasher: KeyHasher,
    log: RwLock<Log>,
    index: Index,
    nesting: Nesting,
    sources: Sources,
}

/// A load that has ended, as far as invalidations concern it.
#[derive(Clone, Copy, Default)]
pub struct Load<'n> {
    /// The log's position when it began, or 0 if that is unknown.
    pub ticket: u64,
    /// The tags of its value.
    pub tags: &'n [&'n [u8]],
    /// Its key, if that counts like a tag.
    pub key: Option<&'n [u8]>,
    /// The time of its data, if that is before its start.
    pub data_time: Option<Millis>,
}

/// The permission to store a loaded value.
pub struct Admitted {
    /// The last known invalidation of the value before its load.
    pub invalidated_at: Option<Millis>,
}

/// Tags whose invalidation is in the log. Searching the index needs this proof, or a value could be stored between the two steps.
pub struct Invalidated {
    db: DbIndex,
    /// Sorted.
    hashes: Vec<u64>,
}

impl Tags {
    pub(crate) fn new(hasher: KeyHasher) -> Tags {
        let (nesting, sources) = (Nesting::new(), Sources::new());
        Tags { hasher, log: RwLock::default(), index: Index::new(), nesting, sources }
    }

    /// The marks of the followed sources.
    #[inline]
    pub fn sources(&self) -> &Sources {
        &self.sources
    }

    /// Whether values may have been built from this node's keys.
    pub fn nesting(&self) -> &Nesting {
        &self.nesting
    }

    /// Whether a database has an entry with tags.
    pub fn has_entries(&self, db: DbIndex) -> bool {
        self.index.has_entries(db)
    }

    /// An estimate of the index's memory. It is 0 exactly if no entry is indexed.
    pub fn index_bytes(&self) -> usize {
        self.index.bytes()
    }

    /// Dates the last gap of the log, and frees the indexes of flushed databases, which may take long.
    pub fn tick(&self, now: Millis) {
        self.log.write().note_time(now);
        self.index.free_retired();
    }

    /// The ticket for a load that begins now.
    pub fn ticket(&self) -> u64 {
        self.log.read().ticket()
    }

    /// Whether a loaded value may be stored. If so, the caller must store it before it unlocks the key's slot.
    pub fn admit(&self, db: DbIndex, at: Located, load: Load<'_>) -> Option<Admitted> {
        let mut hashes = self.entry_hashes(load.tags.iter().copied());
        let own = load.key.map(|key| self.hasher.hash(names::of_key(key)));
        // The stream reports the key only when its slot is unlocked, and an invalidation may have searched the index by then.
        // So the key is entered here, under the same hold of the log as the check.
        let log = self.log.read();
        let last = log.last(db, hashes.iter().copied().chain(own));
        let is_current = match log.covers(load.ticket, at.slot) {
            true => last.is_none_or(|it| it.counter <= load.ticket),
            // Without tags, the lease alone shows that the key was not invalidated.
            false => hashes.is_empty(),
        };
        let reported = load.tags.iter().filter_map(|tag| names::change_time(tag)).max();
        let latest = reported.max(last.map(|it| it.time));
        let is_recent = load
            .data_time
            .is_none_or(|time| log.reaches_back_to(time) && latest.is_none_or(|it| it < time));
        if !is_current || !is_recent {
            return None;
        }
        // A follower invalidates only what is visible, so its tags need no hold-off.
        let last = match last.is_some() && names::any_followed(load.tags) {
            true => {
                let others = load.tags.iter().filter(|tag| !is_followed(tag));
                log.last(db, others.map(|tag| self.hasher.hash(tag)).chain(own))
            }
            false => last,
        };
        if !hashes.is_empty() {
            // The old tags stay until the write is in the journal, so that an invalidation of them waits for it.
            self.index.with_tags(db, at, |old| hashes.extend_from_slice(old));
            self.index.set(db, at, sorted(hashes));
        }
        drop(log);
        Some(Admitted { invalidated_at: reported.max(last.map(|it| it.time)) })
    }

    /// Records that a loader reads a key, whose slot the caller has locked. If the key has lately changed without a broadcast,
    /// this returns a tag that tells the outer value's node so.
    pub fn read_part(&self, db: DbIndex, key: &[u8], now: Millis) -> Option<Vec<u8>> {
        self.nesting.note_part(db);
        // All keys get the same time, so that a value with many parts needs only one such tag for each shard.
        let latest = self.nesting.last_local_change()?;
        if now.get().saturating_sub(latest.get()) > LAG_MAX_MS.cast_signed() {
            return None;
        }
        let hash = self.hasher.hash(names::of_key(key));
        let last = self.log.read().last(db, std::iter::once(hash))?;
        (last.time <= latest).then(|| names::of_change(latest))
    }

    /// Refuses the running loads that turn out to have one of these tags. The caller then deletes the entries.
    pub fn invalidate(&self, db: DbIndex, names: &[&[u8]], now: Millis) -> Invalidated {
        let hashes = self.hashes(names.iter().copied());
        self.log.write().add_tags(db, &hashes, now);
        Invalidated { db, hashes }
    }

    /// Refuses the running loads in slots that this node gains, because it has missed their invalidations.
    pub fn refuse_loads_in(&self, slots: &SlotSet) {
        if !slots.is_empty() {
            self.log.write().add_slots(slots);
        }
    }

    /// Refuses all running loads that turn out to have tags.
    pub fn refuse_all_loads(&self) {
        self.log.write().note_gap();
    }

    /// Records that this node has keys whose earlier readers it does not know.
    pub fn doubt_nesting(&self) {
        let mut log = self.log.write();
        // An empty invalidation takes a number that no other node or doubt has.
        log.add_tags(DbIndex(0), &[], Millis::default());
        self.nesting.begin_doubt(log.ticket());
    }

    /// Whether a database has no entry with tags. If so, no load that has already begun can store one.
    pub fn confirm_untagged(&self, db: DbIndex) -> bool {
        let mut log = self.log.write();
        let is_untagged = !self.has_entries(db);
        if is_untagged {
            log.raise_floor();
        }
        is_untagged
    }

    /// Up to `max` keys with one of the tags in the [group](GROUP_SLOTS) of `slot`, and where to continue if there are more.
    /// They stay in the index until they are deleted, so that an overlapping invalidation finds them too.
    pub fn find(
        &self,
        tags: &Invalidated,
        slot: u16,
        from: Position,
        max: usize,
    ) -> (Vec<Located>, Option<Position>) {
        self.index.find(tags.db, slot, &tags.hashes, from, max)
    }

    /// The hash of one of the tags that a key has, whose slot the caller has locked.
    pub fn matching(&self, tags: &Invalidated, at: Located) -> Option<u64> {
        let is_wanted = |tag: &u64| tags.hashes.binary_search(tag).is_ok();
        self.index.with_tags(tags.db, at, |own| own.iter().copied().find(is_wanted))
    }

    /// The hashes of an entry's tags, and of those that they imply.
    fn entry_hashes<'n>(&self, names: impl Iterator<Item = &'n [u8]>) -> Vec<u64> {
        self.hashes(names.flat_map(|name| std::iter::once(name).chain(implied_by(name))))
    }

    fn hashes<'n>(&self, names: impl Iterator<Item = &'n [u8]>) -> Vec<u64> {
        sorted(names.map(|name| self.hasher.hash(name)).collect())
    }

    fn update(&self, db: DbIndex, key: &[u8], record: Option<Readable<'_>>) {
        let hashes = match record.and_then(Readable::text_value) {
            Some(Text::Bytes(entry)) => self.entry_hashes(names::of_entry(entry)),
            _ => Vec::new(),
        };
        let at = Located { slot: Slot::of_key(key).get(), hash: self.hasher.hash(key) };
        self.index.set(db, at, hashes);
    }
}

fn sorted(mut hashes: Vec<u64>) -> Vec<u64> {
    hashes.sort_unstable();
    hashes.dedup();
    hashes
}

impl Subscriber for Tags {
    fn filter(&self) -> Filter {
        Filter::TaggedEntries
    }

    fn key_changed(&self, db: DbIndex, key: &[u8], _: KeyChange, record: Option<Readable<'_>>) {
        self.update(db, key, record);
    }

    fn bulk_changed(&self, change: BulkChange<'_>) {
        match change {
            BulkChange::Flushed(db) => self.index.clear(db),
            BulkChange::Swapped(one, other) => {
                self.index.swap(one, other);
                // The log names databases by number, and the leases have changed theirs.
                self.refuse_all_loads();
                self.doubt_nesting();
                self.sources.clear(|db| db == one || db == other);
            }
            BulkChange::Filled(visit) => visit(&mut |db, it| self.update(db, it.key(), Some(it))),
            BulkChange::Hidden(_) => {}
        }
    }
}

impl Keyspace {
    /// The tags of its cache entries.
    #[inline]
    pub fn tags(&self) -> &Tags {
        &self.tags
    }

    /// Makes an empty keyspace index its tags from now on. `random` sets this node's tickets apart from all others.
    #[must_use]
    pub fn with_tags(self, random: u64) -> Keyspace {
        *self.tags.log.write() = Log::starting_at(random);
        self.subscribe_to_changes(self.tags.clone());
        self
    }
}

#[cfg(test)]
mod tests;
