//! Which keys have which tags. Both are known only by their keyed hashes. B-trees shrink with their contents and never rehash.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use larder_base::Slot;
use larder_base::limits::MIB;
use parking_lot::{Mutex, MutexGuard};

use crate::keyspace::{DbIndex, Located};

/// So many consecutive slots share one lock of the index, and are searched together.
pub const GROUP_SLOTS: u16 = 256;
const GROUPS: usize = Slot::COUNT / GROUP_SLOTS as usize;
/// The mean memory of a key and of each of its tags, in nodes that are two thirds full.
const KEY_BYTES: usize = 52;
const TAG_BYTES: usize = 36;
/// Flushed indexes that wait to be freed. Further ones are freed at once.
const RETIRED_MAX: usize = 16;

/// Where a search continues within a group. The default is its start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Position((u64, u64));

#[derive(Default)]
struct Group {
    /// A tag and a key.
    pairs: BTreeSet<(u64, u64)>,
    /// The slot and the sorted tags of each key.
    keys: BTreeMap<u64, (u16, Box<[u64]>)>,
}

impl Group {
    fn bytes(&self) -> usize {
        self.keys.len() * KEY_BYTES + self.pairs.len() * TAG_BYTES
    }

    fn tags_of(&self, key: u64) -> &[u64] {
        self.keys.get(&key).map(|(_, tags)| &**tags).unwrap_or_default()
    }
}

pub(super) struct Index {
    databases: Vec<OnceLock<Vec<Mutex<Group>>>>,
    bytes: AtomicUsize,
    retired: Mutex<Vec<Vec<Group>>>,
}

impl Index {
    pub(super) fn new() -> Index {
        let databases = (0..=u8::MAX).map(|_| OnceLock::new()).collect();
        Index { databases, bytes: AtomicUsize::new(0), retired: Mutex::default() }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    fn groups(&self, db: DbIndex) -> &[Mutex<Group>] {
        let Some(groups) = self.databases.get(usize::from(db.0)) else {
            unreachable!("every number has an entry")
        };
        groups.get_or_init(|| (0..GROUPS).map(|_| Mutex::default()).collect()).as_slice()
    }

    fn lock(&self, db: DbIndex, slot: u16) -> MutexGuard<'_, Group> {
        let Some(group) = self.groups(db).get(usize::from(slot / GROUP_SLOTS)) else {
            unreachable!("every slot has a group")
        };
        group.lock()
    }

    pub(super) fn has_entries(&self, db: DbIndex) -> bool {
        self.bytes() > 0 && self.groups(db).iter().any(|group| !group.lock().keys.is_empty())
    }

    pub(super) fn with_tags<T>(
        &self,
        db: DbIndex,
        at: Located,
        see: impl FnOnce(&[u64]) -> T,
    ) -> T {
        see(self.lock(db, at.slot).tags_of(at.hash))
    }

    /// Replaces the tags of a key with these sorted ones.
    pub(super) fn set(&self, db: DbIndex, at: Located, tags: Vec<u64>) {
        let mut group = self.lock(db, at.slot);
        if group.tags_of(at.hash) == tags.as_slice() {
            return;
        }
        let before = group.bytes();
        for tag in group.keys.remove(&at.hash).unwrap_or_default().1 {
            group.pairs.remove(&(tag, at.hash));
        }
        if !tags.is_empty() {
            group.pairs.extend(tags.iter().map(|tag| (*tag, at.hash)));
            group.keys.insert(at.hash, (at.slot, tags.into()));
        }
        // The addition wraps too, so this also subtracts.
        self.bytes.fetch_add(group.bytes().wrapping_sub(before), Relaxed);
    }

    pub(super) fn find(
        &self,
        db: DbIndex,
        slot: u16,
        tags: &[u64],
        Position(from): Position,
        max: usize,
    ) -> (Vec<Located>, Option<Position>) {
        let group = self.lock(db, slot);
        let mut found = Vec::new();
        for &tag in tags.iter().filter(|tag| **tag >= from.0) {
            for &(_, hash) in group.pairs.range(from.max((tag, 0))..=(tag, u64::MAX)) {
                if found.len() == max {
                    return (found, Some(Position((tag, hash))));
                }
                let Some(&(slot, _)) = group.keys.get(&hash) else {
                    unreachable!("pairs are removed with their key")
                };
                found.push(Located { slot, hash });
            }
        }
        (found, None)
    }

    pub(super) fn clear(&self, db: DbIndex) {
        if self.bytes() == 0 {
            return;
        }
        let old: Vec<Group> =
            self.groups(db).iter().map(|group| std::mem::take(&mut *group.lock())).collect();
        let bytes: usize = old.iter().map(Group::bytes).sum();
        self.bytes.fetch_sub(bytes, Relaxed);
        let mut retired = self.retired.lock();
        if bytes > MIB && retired.len() < RETIRED_MAX {
            retired.push(old);
        }
    }

    pub(super) fn free_retired(&self) {
        let retired = std::mem::take(&mut *self.retired.lock());
        // They are freed without the lock.
        drop(retired);
    }

    /// Exchanges two different databases.
    pub(super) fn swap(&self, one: DbIndex, other: DbIndex) {
        for (one, other) in self.groups(one).iter().zip(self.groups(other)) {
            std::mem::swap(&mut *one.lock(), &mut *other.lock());
        }
    }
}
