//! The big form of a hash: a table of records with the values as payloads, and an index of the deadlines that fields
//! have. It knows no threshold.

use larder_base::rng::Rng;
use larder_base::time::Millis;

use crate::record::{Record, RecordRef};
use crate::value::Progress;
use crate::value::members::Members;
use crate::value::ordered::{Entry, Ordered};

/// See the head of this file.
pub(super) struct Fields {
    pub members: Members,
    /// The fields with a deadline, by deadline (whose milliseconds are exact as doubles up to 2^53). Most hashes have
    /// none.
    due: Option<Box<Ordered>>,
}

#[inline]
pub(super) fn is_live(record: RecordRef<'_>, now: Millis) -> bool {
    record.deadline().is_none_or(|when| when > now)
}

fn key_of(when: Millis) -> f64 {
    when.0 as f64
}

impl Fields {
    /// Those fields, none of which has a deadline.
    pub fn new(members: Members) -> Fields {
        Fields { members, due: None }
    }

    /// Takes a record out of the index of deadlines; to be called before it changes or goes.
    fn forget_deadline(&mut self, field: &[u8]) {
        let Some(due) = &mut self.due else { return };
        if let Some(when) = self.members.get(field).and_then(RecordRef::deadline) {
            due.remove(key_of(when), field);
        }
    }

    /// Puts a record into the index of deadlines, if it has one.
    pub fn note_deadline(&mut self, field: &[u8]) {
        let Some(record) = self.members.get(field) else { return };
        if let Some(when) = record.deadline() {
            let due = self.due.get_or_insert_with(|| Box::new(Ordered::new()));
            due.insert(Entry { score: key_of(when), member: record.raw() });
        }
    }

    fn drop_empty_index(&mut self) {
        self.due.take_if(|due| due.len() == 0);
    }

    /// A random one of those whose deadline is ahead.
    pub fn random_dated(&self, rng: &mut Rng, now: Millis) -> Option<RecordRef<'_>> {
        let index = self.due.as_deref()?;
        let due = self.due_len(now);
        let ahead = index.len().checked_sub(due).filter(|ahead| *ahead > 0)?;
        let at = due + rng.below_usize(ahead);
        self.members.get(index.range(at..at + 1).next()?.key())
    }

    /// Number of fields that are due.
    pub fn due_len(&self, now: Millis) -> usize {
        let until = key_of(now);
        self.due.as_ref().map_or(0, |due| due.rank_where(|entry| entry.score <= until))
    }

    /// Number of fields with a deadline.
    pub fn dated_len(&self) -> usize {
        self.due.as_ref().map_or(0, |due| due.len())
    }

    /// The earliest deadline of any field.
    #[inline]
    pub fn earliest_expiry(&self) -> Option<Millis> {
        let first = self.due.as_ref()?.range(0..1).next()?;
        self.members.get(first.key()).and_then(RecordRef::deadline)
    }

    /// Sets a field. Returns whether it was created (an expired one counts as absent).
    pub fn set(&mut self, field: &[u8], value: &[u8], keep_deadline: bool, now: Millis) -> bool {
        let Some(place) = self.members.find(field) else {
            self.members.insert(Record::text(field, value, None, false));
            return true;
        };
        let record = self.members.table.at(place);
        let created = !is_live(record, now);
        let old = record.deadline();
        let deadline = old.filter(|_| keep_deadline && !created);
        if old == deadline && self.members.overwrite(place, value) {
            return created;
        }
        if old.is_some() {
            self.forget_deadline(field);
        }
        let record = Record::text(field, value, deadline, false);
        self.members.replace(place, record);
        if deadline.is_some() {
            self.note_deadline(field);
        }
        self.drop_empty_index();
        created
    }

    /// Gives a field another deadline, or none.
    pub fn set_deadline(&mut self, field: &[u8], deadline: Option<Millis>) {
        self.forget_deadline(field);
        if let Some(place) = self.members.find(field) {
            self.members.set_deadline(place, deadline);
        }
        self.note_deadline(field);
        self.drop_empty_index();
    }

    /// Takes a field out. Returns whether a live one was there.
    pub fn remove(&mut self, field: &[u8], now: Millis) -> bool {
        let Some(place) = self.members.find(field) else { return false };
        if self.members.table.at(place).deadline().is_some() {
            self.forget_deadline(field);
            self.drop_empty_index();
        }
        let record = self.members.remove(place);
        is_live(record.as_ref(), now)
    }

    /// Removes at most `budget` expired fields, telling each one's name. Returns how many.
    pub fn remove_expired(
        &mut self,
        now: Millis,
        budget: usize,
        mut removed: impl FnMut(&[u8]),
    ) -> usize {
        let Some(due) = &mut self.due else { return 0 };
        let mut count = 0;
        while count < budget {
            let Some(first) = due.range(0..1).next() else { break };
            if first.score > key_of(now) {
                break;
            }
            due.remove_range(0..1, |_| {});
            let Some(place) = self.members.find(first.key()) else { break };
            let record = self.members.remove(place);
            removed(record.key());
            count += 1;
        }
        self.drop_empty_index();
        count
    }

    /// Takes the index of deadlines out, to be freed node by node.
    pub fn take_tree(&mut self) -> Option<Ordered> {
        self.due.take().map(|due| *due)
    }

    /// See [`crate::value::ValueMut::relocate_part`].
    pub fn relocate_part(&mut self, progress: &mut Progress) -> bool {
        let Fields { members, due } = self;
        let repoint = |record: RecordRef<'_>| {
            if let Some((due, when)) = due.as_mut().zip(record.deadline()) {
                due.repoint(Entry { score: key_of(when), member: record.raw() });
            }
        };
        members.table.relocate(progress.next_part(), repoint)
            || due.as_mut().is_some_and(|due| due.relocate(&mut progress.rank))
    }

    /// Bytes held on the heap, estimated.
    pub fn memory_usage(&self) -> usize {
        let index = self.due.as_ref().map_or(0, |due| due.memory_usage() + size_of::<Ordered>());
        self.members.memory_usage() + index + size_of_val(&self.due)
    }
}

impl Clone for Fields {
    fn clone(&self) -> Fields {
        let mut copy = Fields::new(self.members.clone());
        for entry in self.due.iter().flat_map(|due| due.range(0..due.len())) {
            if let Some(record) = copy.members.get(entry.key()) {
                let due = copy.due.get_or_insert_with(|| Box::new(Ordered::new()));
                due.insert(Entry { score: entry.score, member: record.raw() });
            }
        }
        copy
    }
}
