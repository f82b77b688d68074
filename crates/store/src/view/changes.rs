//! What a view tells about its work, and how: what happened to keys, and counts. It knows no value.

use std::ops::{Deref, DerefMut};

use larder_base::time::Millis;

use super::View;
use crate::keyspace::{DbIndex, Interest};
use crate::record::Record;

/// The key holds another type than the command wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrongType;

/// What becomes of a key's deadline when its value is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    /// The key keeps the one it has.
    Keep,
    /// The key has none afterwards.
    None,
    /// The key expires then.
    At(Millis),
}

/// Classes of keyspace notifications.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventClass {
    /// `g`: commands on keys of any type.
    Generic,
    /// `$`
    String,
    /// `l`
    List,
    /// `s`
    Set,
    /// `h`
    Hash,
    /// `z`
    SortedSet,
    /// `x`: a key expired.
    Expired,
    /// `e`: a key was evicted.
    Evicted,
    /// `m`: a read missed.
    KeyMiss,
    /// `n`: a key was created.
    New,
    /// `t`
    Stream,
}

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What {
    /// Its value or deadline changed: watchers and caches must hear.
    Modified,
    /// A notification of this name.
    Event(EventClass, &'static str),
    /// It may serve clients that wait for it now.
    Ready,
}

/// One report of a view.
#[derive(Clone, Debug)]
pub struct Change {
    /// The database.
    pub db: DbIndex,
    /// The key.
    pub key: Box<[u8]>,
    /// What happened.
    pub what: What,
}

/// A key that went of itself.
#[derive(Clone, Debug)]
pub struct Gone {
    /// The database.
    pub db: DbIndex,
    /// The key.
    pub key: Box<[u8]>,
    /// Copies free its value off the hot path.
    pub lazily: bool,
}

/// Counts that a view gathers for the server's statistics.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// Reads that found a live key.
    pub hits: u64,
    /// Reads that found none.
    pub misses: u64,
    /// Keys deleted because they were due.
    pub expired: u64,
    /// Keys deleted to make room.
    pub evicted: u64,
    /// Members of collections deleted because they were due.
    pub expired_members: u64,
    /// Modifications of keys.
    pub dirty: u64,
}

/// What a view leaves behind for others to do.
#[derive(Debug, Default)]
pub struct Report {
    /// What happened, in order; only what somebody wants to hear.
    pub changes: Vec<Change>,
    /// Values to be freed off the hot path.
    pub trash: Vec<Record>,
    /// Keys that went of themselves (expired), in order, while the keyspace is journaled: copies of the data
    /// wait to be told.
    pub gone: Vec<Gone>,
    /// The same of members of collections.
    pub gone_members: Vec<GoneMembers>,
    /// Collections with more due members than a visit takes: whoever sweeps goes on with them.
    pub unfinished: Vec<Box<[u8]>>,
}

static NOTHING: Report = Report {
    changes: Vec::new(),
    trash: Vec::new(),
    gone: Vec::new(),
    gone_members: Vec::new(),
    unfinished: Vec::new(),
};

/// A report that takes one word while there is nothing in it, as for nearly every command. Whoever borrows it to change it makes
/// room for it.
#[derive(Debug, Default)]
pub struct Events(Option<Box<Report>>);

impl Events {
    /// Whether nothing was ever put into it.
    #[inline]
    pub fn is_nothing(&self) -> bool {
        self.0.is_none()
    }
}

impl Deref for Events {
    type Target = Report;

    #[inline]
    fn deref(&self) -> &Report {
        self.0.as_deref().unwrap_or(&NOTHING)
    }
}

impl DerefMut for Events {
    fn deref_mut(&mut self) -> &mut Report {
        self.0.get_or_insert_default()
    }
}

/// Members of a collection that expired and that no command has told of.
#[derive(Clone, Debug)]
pub struct GoneMembers {
    /// The database.
    pub db: DbIndex,
    /// The collection.
    pub key: Box<[u8]>,
    /// Their names.
    pub members: Vec<Box<[u8]>>,
}

impl View<'_> {
    /// A key was modified, and this notification is due: every mutation ends with one of these per key.
    #[inline]
    pub fn signal(&mut self, key: &[u8], class: EventClass, event: &'static str) {
        self.modified(key);
        self.notify(key, class, event);
    }

    /// As `signal`, for a change of so many members: each is one of the changes that a save point waits for.
    #[inline]
    pub fn signal_members(
        &mut self,
        key: &[u8],
        class: EventClass,
        event: &'static str,
        members: usize,
    ) {
        if self.strayed && !self.holds(key) {
            return;
        }
        self.tally.dirty += members as u64;
        self.tell_modified(key);
        self.notify(key, class, event);
    }

    /// As `signal`, for the other key of one change (an element that moved): it counts once.
    pub fn signal_also(&mut self, key: &[u8], class: EventClass, event: &'static str) {
        self.tell_modified(key);
        self.notify(key, class, event);
    }

    /// A key was modified.
    #[inline]
    pub fn modified(&mut self, key: &[u8]) {
        if self.strayed && !self.holds(key) {
            // Nothing was stored there: no copy may repeat it.
            return;
        }
        self.tally.dirty += 1;
        self.tell_modified(key);
    }

    #[inline(always)]
    fn tell_modified(&mut self, key: &[u8]) {
        let interest = self.interest(key);
        if interest & (Interest::WATCHED.0 | Interest::TRACKED.0) != 0 || self.keyspace.observed() {
            self.report(key, What::Modified);
        }
        if interest & Interest::BLOCKED.0 != 0 {
            self.report(key, What::Ready);
        }
    }

    /// Those who wait for a key are to look at it again, though nothing was modified that watchers see.
    pub fn wake(&mut self, key: &[u8]) {
        if self.interest(key) & Interest::BLOCKED.0 != 0 {
            self.report(key, What::Ready);
        }
    }

    /// A notification without a modification.
    #[inline]
    pub fn notify(&mut self, key: &[u8], class: EventClass, event: &'static str) {
        if self.keyspace.observed() {
            self.report(key, What::Event(class, event));
        }
    }

    #[cold]
    pub(super) fn report(&mut self, key: &[u8], what: What) {
        self.events.changes.push(Change { db: self.db, key: key.into(), what });
    }
}
