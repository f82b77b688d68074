//! The stream of changes, for a feature that keeps its own account of the keys, such as an index. A subscriber learns of
//! every key that is added, changed or removed, whatever the cause, and of every change of whole databases or slots.
//!
//! A view collects the changes of keys where it makes them (`view::changes`), and delivers them before it unlocks their
//! slots. The changes of one key therefore arrive in order, on whichever thread made them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_base::SlotSet;

use super::{DbIndex, Interest, Keyspace};
use crate::keyspace::tags::names::is_tagged;
use crate::record::{Readable, RecordRef};
use crate::{Kind, Text};

/// What happened to one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyChange {
    /// The key was absent, and is stored.
    Added,
    /// Its value or type was written, and perhaps its expiry time. The new one may equal the old one.
    Changed,
    /// Only its expiry time was written.
    Redated,
    /// The key is no longer stored. A key that is due is reported when it is deleted.
    Removed,
}

/// Receives records, each with its database.
pub type Visitor<'a> = dyn FnMut(DbIndex, Readable<'_>) + 'a;

/// A change of many keys at once, which are not reported one by one.
#[derive(Clone, Copy)]
pub enum BulkChange<'a> {
    /// All keys of a database were removed.
    Flushed(DbIndex),
    /// Two databases exchanged their keys.
    Swapped(DbIndex, DbIndex),
    /// All databases were empty, and get the records that this function visits.
    Filled(&'a dyn Fn(&mut Visitor<'_>)),
    /// Exactly these slots, a bit each, are hidden from clients. Their keys stay, and their changes are reported.
    Hidden(&'a SlotSet),
}

/// The keys that a subscriber needs, by what they hold before or after a change. A change that no subscriber needs is dropped
/// before its key is copied. Any other reaches all subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filter {
    /// Every key.
    All,
    /// All types but strings.
    NonStrings,
    /// Cache entries with tags. Writes pay for this filter only once the keyspace has had such an entry.
    TaggedEntries,
}

impl Interest {
    const FILTERED: Interest = Interest(Interest::NON_STRINGS.0 | Interest::TAGGED_ENTRIES.0);

    /// Whether a change from or to this record passes a subscriber's filter.
    #[inline(always)]
    pub(crate) fn needs(self, record: RecordRef<'_>) -> bool {
        match record.uncompressed().map(Readable::text_value) {
            Some(Some(Text::Bytes(text))) => is_tagged(text) && self.has(Interest::TAGGED_ENTRIES),
            Some(Some(Text::Int(_))) => false,
            // A compressed or cold string may be an entry.
            None if record.kind() == Kind::String => self.has(Interest::TAGGED_ENTRIES),
            None | Some(None) => self.has(Interest::NON_STRINGS),
        }
    }

    /// The readers of one change, given whether it passes a filter.
    #[inline(always)]
    pub(crate) fn filtered(self, passes: bool) -> Interest {
        Interest(self.0 & !Interest::FILTERED.0 | if passes { Interest::SUBSCRIBED.0 } else { 0 })
    }
}

/// A reader of the stream of changes. The stream includes [`DbIndex::SHADOW`].
pub trait Subscriber: Send + Sync {
    /// The keys that it needs. The answer must never change.
    fn filter(&self) -> Filter {
        Filter::All
    }

    /// A key changed, and its slot is still locked. `record` is what the key holds after all changes that are delivered
    /// together, even if it is due.
    fn key_changed(&self, db: DbIndex, key: &[u8], change: KeyChange, record: Option<Readable<'_>>);

    /// Takes the place of `key_changed` for a key whose value is on disk. Only its expiry time has changed.
    fn cold_key_changed(&self, _db: DbIndex, _record: RecordRef<'_>) {}

    /// Whole databases or slots changed. The caller is in the exclusive section and holds no slot.
    fn bulk_changed(&self, change: BulkChange<'_>);
}

impl Keyspace {
    /// Adds a subscriber that learns nothing of the present keys. It may miss changes of a command that holds its slots already.
    pub(crate) fn subscribe_to_changes(&self, subscriber: Arc<dyn Subscriber>) {
        let mut all = self.subscribers.write();
        all.push(subscriber);
        self.set_filters(&all);
    }

    /// Removes a subscriber. Without one, a write costs one branch again.
    pub fn unsubscribe(&self, subscriber: &Arc<dyn Subscriber>) {
        let mut all = self.subscribers.write();
        all.retain(|it| !Arc::ptr_eq(it, subscriber));
        self.set_filters(&all);
    }

    fn set_filters(&self, all: &[Arc<dyn Subscriber>]) {
        for (filter, interest) in
            [(Filter::All, Interest::SUBSCRIBED), (Filter::NonStrings, Interest::NON_STRINGS)]
        {
            self.set_interest(interest, all.iter().any(|it| it.filter() == filter));
        }
    }

    /// Every way to store new bytes in a string calls this first. It switches the filter for tags on at the first entry that has some.
    #[inline(always)]
    pub(crate) fn watch_for_tags(&self, text: &[u8]) {
        if is_tagged(text) {
            self.filter_tags();
        }
    }

    /// The same for a record that was made elsewhere.
    pub(crate) fn watch_record_for_tags(&self, record: RecordRef<'_>) {
        if Interest::TAGGED_ENTRIES.needs(record) {
            self.filter_tags();
        }
    }

    /// A thread that changes the entry later takes its slot's lock first, and so sees the filter.
    #[inline(never)]
    fn filter_tags(&self) {
        if !self.filters_tags() {
            self.set_interest(Interest::TAGGED_ENTRIES, true);
        }
    }

    pub(crate) fn filters_tags(&self) -> bool {
        Interest(self.interest.load(Ordering::Relaxed)).has(Interest::TAGGED_ENTRIES)
    }

    /// Reports that all keys of `other` arrive. The index of tags reads them only if some may have tags.
    pub(crate) fn raise_filled(&self, other: &Keyspace) {
        if other.filters_tags() {
            self.filter_tags();
        }
        for subscriber in self.subscribers.read().iter() {
            if other.filters_tags() || subscriber.filter() != Filter::TaggedEntries {
                subscriber.bulk_changed(BulkChange::Filled(&|visit| other.visit_all(visit)));
            }
        }
    }

    pub(crate) fn raise(&self, change: BulkChange<'_>) {
        self.subscribers.read().iter().for_each(|subscriber| subscriber.bulk_changed(change));
    }
}
