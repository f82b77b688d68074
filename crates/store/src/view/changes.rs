//! What a view reports about its work: changes of keys, keyspace notifications and counts. It knows no value.
//!
//! The functions that add, replace, edit and remove records raise each change themselves, through [`Events::raise`]. From
//! there it reaches the clients that watch, cache or wait for the key, and the keyspace's subscribers. A command adds only
//! what the store cannot know: the name of the notification, and how many changes it counts for save points.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use larder_base::slot::Slot;
use larder_base::time::Millis;

use super::{ExpiryMode, View, locked};
use crate::cold::BulkReader;
use crate::keyspace::subscribers::{BulkChange, KeyChange, Subscriber, Visitor};
use crate::keyspace::{DbIndex, Interest, Keyspace};
use crate::record::{Readable, Record};
use crate::settings::Settings;
use crate::table::Place;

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
    /// `d`: commands on module types.
    Module,
}

/// Which readers learn of a write. The two in the middle exist because Redis treats some commands that way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impact {
    /// None: the key is as it was.
    Unchanged,
    /// Only clients, although the key is as it was, as after an LTRIM that removes nothing.
    Touched,
    /// Only subscribers and MIGRATE: the key changed, but not for WATCH and caches, as when a consumer reads nothing new.
    Quiet,
    /// All of them.
    Changed,
}

impl Impact {
    /// [`Changed`](Self::Changed), or else [`Unchanged`](Self::Unchanged).
    pub fn changed_if(is_changed: bool) -> Impact {
        if is_changed { Impact::Changed } else { Impact::Unchanged }
    }
}

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What {
    /// Its value or deadline changed: watchers and caches must hear.
    Modified,
    /// It changed in a slot with watched keys, in a way that WATCH ignores and MIGRATE must not.
    QuietlyModified,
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

impl Tally {
    /// The modifications that are not the expiry of a key.
    #[inline]
    pub fn changes(&self) -> u64 {
        self.dirty - self.expired
    }
}

/// What a view leaves behind for others to do.
#[derive(Debug, Default)]
pub struct Report {
    /// What happened, in order; only what somebody wants to hear.
    pub changes: Vec<Change>,
    /// The changes that subscribers have not received yet.
    undelivered: Vec<(DbIndex, Box<[u8]>, KeyChange)>,
    /// Members that were removed by rank or at random, which no argument names. A reader that wants them sets this to `Some`.
    pub removed_members: Option<Vec<GoneMembers>>,
    /// Values to be freed off the hot path.
    pub trash: Vec<Record>,
    /// Keys that went of themselves (expired), in order, while the keyspace is journaled: copies of the data
    /// wait to be told.
    pub gone: Vec<Gone>,
    /// The same of members of collections, unless a command has propagated their removal.
    pub gone_members: Vec<GoneMembers>,
    /// Collections with more due members than a visit takes: whoever sweeps goes on with them.
    pub unfinished: Vec<Box<[u8]>>,
}

static NOTHING: Report = Report {
    changes: Vec::new(),
    undelivered: Vec::new(),
    removed_members: None,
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

    /// Hands the change of a key to each kind of reader that wants it.
    #[cold]
    pub(super) fn raise(
        &mut self,
        interest: Interest,
        db: DbIndex,
        key: &[u8],
        change: KeyChange,
        impact: Impact,
    ) {
        for what in for_clients(interest, impact) {
            self.changes.push(Change { db, key: key.into(), what });
        }
        if is_for_subscribers(interest, impact) {
            self.undelivered.push((db, key.into(), change));
        }
    }

    /// Takes back the last [`raise`](Self::raise), which had these arguments.
    #[cold]
    pub(super) fn retract(&mut self, interest: Interest, impact: Impact) {
        for _ in for_clients(interest, impact) {
            self.changes.pop();
        }
        if is_for_subscribers(interest, impact) {
            self.undelivered.pop();
        }
    }
}

fn for_clients(interest: Interest, impact: Impact) -> impl Iterator<Item = What> {
    let watching = Interest(Interest::WATCHED.0 | Interest::TRACKED.0 | Interest::OBSERVED.0);
    let is_visible = matches!(impact, Impact::Touched | Impact::Changed);
    let readers = [
        (is_visible && interest.has(watching), What::Modified),
        (is_visible && interest.has(Interest::BLOCKED), What::Ready),
        (impact == Impact::Quiet && interest.has(Interest::WATCHED), What::QuietlyModified),
    ];
    readers.into_iter().filter_map(|(wants, what)| wants.then_some(what))
}

fn is_for_subscribers(interest: Interest, impact: Impact) -> bool {
    impact >= Impact::Quiet && interest.has(Interest::SUBSCRIBED)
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

/// Members that were removed from a collection.
#[derive(Clone, Debug)]
pub struct GoneMembers {
    /// The database.
    pub db: DbIndex,
    /// The collection.
    pub key: Box<[u8]>,
    /// Their names.
    pub members: Vec<Box<[u8]>>,
}

impl Keyspace {
    /// Adds a subscriber, which first receives the present keys and hidden slots. Only in the exclusive section.
    pub fn subscribe(&self, subscriber: Arc<dyn Subscriber>) {
        subscriber.bulk_changed(BulkChange::Filled(&|visit| self.visit_all(visit)));
        subscriber.bulk_changed(BulkChange::Hidden(&self.hidden_slots()));
        self.subscribe_to_changes(subscriber);
    }

    /// Visits every record, even one that is due or hidden.
    pub(crate) fn visit_all(&self, visit: &mut Visitor<'_>) {
        for db in self.stored_databases() {
            self.visit_slots(db, self.occupied_slots(db).into_iter().filter_map(Slot::new), visit);
        }
    }

    /// The same for some slots of one database. A value in memory is shown while its slot is locked.
    pub(crate) fn visit_slots(
        &self,
        db: DbIndex,
        slots: impl IntoIterator<Item = Slot>,
        visit: &mut Visitor<'_>,
    ) {
        let settings = Settings::default();
        let (mut reader, see) =
            (BulkReader::default(), &mut |record: Readable<'_>| visit(db, record));
        for slot in slots {
            let keys = self.keys_in_slot(db, slot, usize::MAX);
            let mut view = self.view_slots(&settings, db, &[slot.get()], Millis(0));
            view.set_expiry_mode(ExpiryMode::Keep);
            for key in keys {
                view.stored_record(&key).into_iter().for_each(|record| reader.add(record, see));
            }
        }
        // The tier has reported such a value, and there is nothing to show of it.
        let _ = reader.finish(see);
    }
}

impl View<'_> {
    /// Reports a change of the record at a place. It costs one branch while no reader wants it.
    #[inline(always)]
    pub(super) fn raise(&mut self, guard: usize, place: Place, change: KeyChange, impact: Impact) {
        self.raise_with(guard, place, change, impact, |_| false);
    }

    /// The same for a change of the value. `other_passes` applies the filters to the value on the other side of the change.
    #[inline(always)]
    pub(super) fn raise_with(
        &mut self,
        guard: usize,
        place: Place,
        change: KeyChange,
        impact: Impact,
        other_passes: impl FnOnce(Interest) -> bool,
    ) {
        self.impact = self.impact.max(impact);
        let (db, _, data) = locked(&mut self.guards, guard);
        let interest = self.keyspace.interest_in(data);
        if interest.is_any() {
            let record = data.table.at(place);
            let interest = interest.filtered(interest.needs(record) || other_passes(interest));
            if interest.is_any() {
                self.events.raise(interest, *db, record.key(), change, impact);
            }
        }
    }

    /// Hands the changes so far to the keyspace's subscribers. The view calls this before it unlocks its slots.
    #[inline]
    pub(super) fn deliver(&mut self) {
        self.publish_counts();
        if !self.events.is_nothing() {
            self.deliver_now();
        }
    }

    #[cold]
    fn deliver_now(&mut self) {
        if self.events.undelivered.is_empty() {
            return;
        }
        let (home, expiry_mode) = (self.db, self.expiry_mode);
        self.expiry_mode = ExpiryMode::Keep;
        let subscribers = self.keyspace.subscribers.read();
        for (db, key, change) in std::mem::take(&mut self.events.undelivered) {
            self.select(db);
            if let Some(stub) = self.stored_record(&key).filter(|record| record.is_cold()) {
                subscribers.iter().for_each(|it| it.cold_key_changed(db, stub));
                continue;
            }
            let record = self.record(&key);
            subscribers.iter().for_each(|it| it.key_changed(db, &key, change, record));
        }
        (self.db, self.expiry_mode) = (home, expiry_mode);
    }

    /// Begins a command: [`impact`](Self::impact) starts over.
    #[inline]
    pub fn reset_impact(&mut self) {
        self.impact = Impact::Unchanged;
    }

    /// The greatest impact of the command's writes. The expiry of a key is not the command's write.
    #[inline]
    pub fn impact(&self) -> Impact {
        self.impact
    }

    /// Counts a change that the command made through another view, such as that of the shadow database.
    pub fn count_outside(&mut self) {
        self.tally.dirty += 1;
        self.impact = self.impact.max(Impact::Quiet);
    }

    /// Publishes the keyspace notification of a change, and counts the change for save points.
    #[inline]
    pub fn signal(&mut self, key: &[u8], class: EventClass, event: &'static str) {
        self.signal_members(key, class, event, 1);
    }

    /// The same for a change of so many members, each of which counts.
    #[inline]
    pub fn signal_members(
        &mut self,
        key: &[u8],
        class: EventClass,
        event: &'static str,
        members: usize,
    ) {
        if self.strayed && !self.holds(key) {
            // Nothing was stored there, so nothing may be propagated.
            return;
        }
        self.tally.dirty += members as u64;
        self.notify(key, class, event);
    }

    /// Those who wait for a key are to look at it again, though nothing was modified that watchers see.
    pub fn wake(&mut self, key: &[u8]) {
        if let Some(guard) = self.held(self.db, self.locate(key).slot)
            && Interest(locked(&mut self.guards, guard).2.interest).has(Interest::BLOCKED)
        {
            self.report(key, What::Ready);
        }
    }

    /// Reports a [quiet](Impact::Quiet) change to watchers and caches after all, without waking the clients that wait for the key.
    pub fn touch_readers(&mut self, key: &[u8]) {
        let Some(guard) = self.held(self.db, self.locate(key).slot) else { return };
        let interest = self.keyspace.interest_in(&locked(&mut self.guards, guard).2);
        if for_clients(interest, Impact::Touched).any(|what| what == What::Modified) {
            self.report(key, What::Modified);
        }
    }

    /// Publishes a keyspace notification, and counts nothing.
    #[inline]
    pub fn notify(&mut self, key: &[u8], class: EventClass, event: &'static str) {
        if self.keyspace.observed() {
            self.report(key, What::Event(class, event));
        }
    }

    #[cold]
    fn report(&mut self, key: &[u8], what: What) {
        self.events.changes.push(Change { db: self.db, key: key.into(), what });
    }
}
