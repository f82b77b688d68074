//! Whether values on other shards may have been built from this node's keys. Only then must a change of a key be broadcast.
//!
//! A loader announces each read of a part. That is kept for the database and not in the entry, because a part can be evicted before
//! its outer value. A node that takes slots over has missed such reads, so it is in *doubt* until all shards have shown that they
//! hold no tagged entry.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};

use larder_base::databases::DatabaseSet;
use larder_base::time::Millis;
use parking_lot::Mutex;

use crate::keyspace::DbIndex;

/// An inquiry refuses running loads, so one that fails is not repeated at once.
const INQUIRY_PAUSE_MS: i64 = 10_000;

/// What one node knows about reads of parts.
pub struct Nesting {
    has_parts: [AtomicBool; 256],
    /// When a key last changed without a broadcast, or 0.
    last_local_change: AtomicI64,
    /// The cluster has never had an owner for every slot, as far as this process has seen.
    is_founding: AtomicBool,
    doubt: Mutex<Doubt>,
}

#[derive(Default)]
struct Doubt {
    databases: DatabaseSet,
    /// Differs from that of every other doubt in the cluster.
    id: u64,
    next_inquiry: Millis,
}

impl Nesting {
    pub(super) fn new() -> Nesting {
        Nesting {
            has_parts: std::array::from_fn(|_| AtomicBool::new(false)),
            last_local_change: AtomicI64::new(0),
            is_founding: AtomicBool::new(true),
            doubt: Mutex::default(),
        }
    }

    fn flag(&self, db: DbIndex) -> &AtomicBool {
        let Some(flag) = self.has_parts.get(usize::from(db.0)) else {
            unreachable!("every number has a flag")
        };
        flag
    }

    /// Records that a loader reads a key, whose slot the caller has locked.
    pub fn note_part(&self, db: DbIndex) {
        if !self.has_parts(db) {
            self.flag(db).store(true, SeqCst);
        }
    }

    /// Whether a loader has read a key of the database on this node.
    pub fn has_parts(&self, db: DbIndex) -> bool {
        self.flag(db).load(SeqCst)
    }

    /// Records that the other shards are not told of the change of a key, whose slot the caller has locked.
    pub fn note_local_change(&self, now: Millis) {
        self.last_local_change.fetch_max(now.get(), SeqCst);
    }

    pub(super) fn last_local_change(&self) -> Option<Millis> {
        Some(self.last_local_change.load(SeqCst)).filter(|it| *it != 0).map(Millis)
    }

    /// Whether a loader may have read one of this node's keys elsewhere, or before a restart.
    pub fn is_in_doubt(&self, db: DbIndex) -> bool {
        self.doubt.lock().databases.contains(db.0)
    }

    /// Whether a slot without an owner has never had one.
    pub fn is_founding(&self) -> bool {
        self.is_founding.load(SeqCst)
    }

    /// Records that every slot has an owner.
    pub fn end_founding(&self) {
        self.is_founding.store(false, SeqCst);
    }

    pub(super) fn begin_doubt(&self, id: u64) {
        let mut doubt = Doubt { id, ..Doubt::default() };
        (0..=u8::MAX).for_each(|db| doubt.databases.set(db, true));
        *self.doubt.lock() = doubt;
    }

    /// The ID of the doubt, if it is time to ask all shards for their entries.
    pub fn begin_inquiry(&self, db: DbIndex, now: Millis) -> Option<u64> {
        let mut doubt = self.doubt.lock();
        let is_due =
            doubt.databases.contains(db.0) && !self.has_parts(db) && now >= doubt.next_inquiry;
        is_due.then(|| {
            doubt.next_inquiry = Millis(now.get().saturating_add(INQUIRY_PAUSE_MS));
            doubt.id
        })
    }

    /// Takes the news that no shard has a tagged entry. It says nothing about slots that have arrived since the inquiry began.
    pub fn end_doubt(&self, db: DbIndex, id: u64) {
        let mut doubt = self.doubt.lock();
        if doubt.id == id {
            doubt.databases.set(db.0, false);
            doubt.next_inquiry = Millis::default();
        }
    }
}
