//! A table of members together with a tree that orders them: a sorted set by score, or a hash's fields by deadline.
//!
//! The tree stores the addresses of the table's records, so memory safety depends on both changing together. This module
//! owns both. It hands out no address and no mutable access to the table, and keeps these invariants:
//!
//! - Keys are unique, because every insertion looks its key up first.
//! - A record has at most one entry in the tree.
//! - A record is freed or moved only after its entry has been removed or updated. An entry that cannot be found, for
//!   example after a NaN score has broken the order, causes a panic while the record is still alive.
#![allow(unsafe_code)]
#![expect(private_bounds, reason = "no other module may define an order or reach its tree")]

mod sorting;
#[cfg(test)]
mod tests;
mod tree;

use std::ops::Range;

use larder_base::hash::KeyHasher;
use larder_base::time::Millis;
use smallvec::SmallVec;

pub(super) use self::tree::Entries;
use self::tree::{Entry, Member, Ordered};
use super::members::{Members, Saver};
use super::{Progress, Updated, score_of};
use crate::record::{Record, RecordRef};
use crate::table::{Place, Table};

/// Members that can be found both by key and by their rank in the order `O`.
pub(super) struct Indexed<O> {
    members: Members,
    order: O,
}

/// Members with the hashes of their keys.
type Batch = SmallVec<[(Member, u64); 32]>;

/// Orders all members by the score in their payload.
#[derive(Default)]
pub(super) struct ByScore(Ordered);

/// Orders the members that have a deadline. Most hashes have none, and then need no tree.
#[derive(Default)]
pub(super) struct ByDeadline(Option<Box<Ordered>>);

trait Order: Default {
    /// The score under which the tree holds a record; `None` if the record is not in the tree.
    fn score(record: RecordRef<'_>) -> Option<f64>;
    fn tree(&mut self) -> Option<&mut Ordered>;
    fn tree_or_new(&mut self) -> &mut Ordered;
    fn drop_empty_tree(&mut self) {}
}

impl Order for ByScore {
    fn score(record: RecordRef<'_>) -> Option<f64> {
        Some(score_of(record))
    }

    fn tree(&mut self) -> Option<&mut Ordered> {
        Some(&mut self.0)
    }

    fn tree_or_new(&mut self) -> &mut Ordered {
        &mut self.0
    }
}

impl Order for ByDeadline {
    fn score(record: RecordRef<'_>) -> Option<f64> {
        record.deadline().map(deadline_score)
    }

    fn tree(&mut self) -> Option<&mut Ordered> {
        self.0.as_deref_mut()
    }

    fn tree_or_new(&mut self) -> &mut Ordered {
        self.0.get_or_insert_default()
    }

    fn drop_empty_tree(&mut self) {
        self.0.take_if(|tree| tree.len() == 0);
    }
}

/// Milliseconds are exact as doubles up to 2^53.
fn deadline_score(when: Millis) -> f64 {
    when.0 as f64
}

impl<O: Order> Indexed<O> {
    pub fn new(hasher: KeyHasher) -> Self {
        Indexed { members: Members::new(hasher), order: O::default() }
    }

    #[inline]
    pub fn members(&self) -> &Members {
        &self.members
    }

    pub fn saver(&mut self) -> Saver<'_> {
        self.members.saver()
    }

    /// Removes a member and returns its record.
    pub fn take(&mut self, key: &[u8]) -> Option<Record> {
        let place = self.members.find(key)?;
        self.unlink(place);
        self.order.drop_empty_tree();
        Some(self.members.remove(place))
    }

    /// Removes the members with these ranks, and passes each record to `removed`.
    pub fn remove_range(&mut self, ranks: Range<usize>, mut removed: impl FnMut(Record)) {
        // The tree is detached meanwhile, so that a panic in `removed` leaves no entries of freed records behind.
        let mut order = std::mem::take(&mut self.order);
        let Some(tree) = order.tree() else { return };
        let mut batch = Batch::new();
        tree.remove_range(ranks, |member| {
            member.prefetch();
            batch.push((member, 0));
            if batch.len() == batch.inline_size() {
                self.remove_batch(&mut batch, &mut removed);
            }
        });
        self.remove_batch(&mut batch, &mut removed);
        order.drop_empty_tree();
        self.order = order;
    }

    /// Removes the records of entries that have left the tree. Their buckets are fetched together, so the cache misses overlap.
    fn remove_batch(&mut self, batch: &mut Batch, removed: &mut impl FnMut(Record)) {
        for (member, hash) in batch.iter_mut() {
            *hash = self.members.hasher.hash(member.key());
            self.members.table.prefetch_bucket(*hash);
        }
        for (member, hash) in batch.drain(..) {
            let Some(place) = self.members.table.find(hash, member.key()) else {
                unreachable!("every entry of the tree has a record in the table")
            };
            removed(self.members.remove(place));
        }
    }

    /// See [`super::ValueMut::relocate_part`].
    pub fn relocate_part(&mut self, progress: &mut Progress) -> bool {
        let Indexed { members, order } = self;
        let repoint = |record: RecordRef<'_>| {
            if let Some(score) = O::score(record) {
                // SAFETY: the table owns the new record, and this entry replaces that of the old one.
                order.tree_or_new().repoint(unsafe { Entry::new(score, record) });
            }
        };
        members.table.relocate(progress.next_part(), repoint)
            || order.tree().is_some_and(|tree| tree.relocate(&mut progress.rank))
    }

    /// Empties the collection, and returns its parts to be freed in steps.
    pub fn take_apart(&mut self) -> (Table, Option<DetachedTree>) {
        let tree = self.order.tree().map(std::mem::take).map(DetachedTree);
        (std::mem::take(&mut self.members.table), tree)
    }

    /// Adds the entry of a record that has none.
    fn link(&mut self, place: Place) {
        let record = self.members.table.at(place);
        if let Some(score) = O::score(record) {
            // SAFETY: the table owns the record, and the module's invariants keep it there while the entry exists.
            self.order.tree_or_new().insert(unsafe { Entry::new(score, record) });
        }
    }

    /// Removes a record's entry. This must precede any change of the record's address or score.
    fn unlink(&mut self, place: Place) {
        let record = self.members.table.at(place);
        if let Some(score) = O::score(record) {
            let was_found = self.order.tree_or_new().remove(score, record);
            assert!(was_found, "the tree has an entry for every ordered record");
        }
    }
}

impl Indexed<ByScore> {
    #[inline]
    pub fn len(&self) -> usize {
        self.order.0.len()
    }

    /// See [`super::SortedSet::update`].
    #[inline]
    pub fn update(
        &mut self,
        member: &[u8],
        decide: impl FnOnce(Option<f64>) -> Option<f64>,
    ) -> Updated {
        let place = self.members.find(member);
        let old = place.map(|place| score_of(self.members.table.at(place)));
        let Some(score) = decide(old) else { return Updated { old, new: old } };
        match place.zip(old) {
            Some((place, old)) => self.rescore(place, old, score),
            None => self.add(member, score),
        }
        Updated { old, new: Some(score) }
    }

    fn add(&mut self, member: &[u8], score: f64) {
        let place = self.members.insert(scored_record(member, score));
        self.link(place);
    }

    fn rescore(&mut self, place: Place, old: f64, score: f64) {
        let moves = old != score;
        if moves {
            self.unlink(place);
        }
        self.members.overwrite(place, &score.to_ne_bytes());
        if moves {
            self.link(place);
        }
    }

    /// The rank and score of a member.
    pub fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        let record = self.members.get(member)?;
        let score = score_of(record);
        Some((self.order.0.rank(score, record)?, score))
    }

    /// The number of members for which `before` holds. It must hold for a prefix of the order.
    pub fn rank_where(&self, before: impl Fn(&[u8], f64) -> bool) -> usize {
        self.order.0.rank_where(|entry| before(entry.key(), entry.score))
    }

    /// The members with these ranks, and their scores.
    pub fn range(&self, ranks: Range<usize>) -> Entries<'_> {
        self.order.0.range(ranks)
    }

    /// Bytes held on the heap, estimated.
    pub fn memory_usage(&self) -> usize {
        self.members.memory_usage() + self.order.0.memory_usage()
    }
}

impl Clone for Indexed<ByScore> {
    fn clone(&self) -> Self {
        let members = self.members.clone();
        let entries = self.range(0..self.len()).filter_map(|(key, score)| {
            // SAFETY: the new table owns the record, and becomes one `Indexed` with the new tree.
            members.get(key).map(|record| unsafe { Entry::new(score, record) })
        });
        let order = ByScore(Ordered::from_sorted(entries.collect()));
        Indexed { members, order }
    }
}

fn scored_record(member: &[u8], score: f64) -> Record {
    Record::text(member, &score.to_ne_bytes(), None, false)
}

impl Indexed<ByDeadline> {
    /// Sets a field. `deadline` receives the field's present record, if there is one, and returns the new deadline.
    #[inline]
    pub fn put(
        &mut self,
        field: &[u8],
        value: &[u8],
        deadline: impl FnOnce(Option<RecordRef<'_>>) -> Option<Millis>,
    ) {
        let Some(place) = self.members.find(field) else {
            let deadline = deadline(None);
            let place = self.members.insert(Record::text(field, value, deadline, false));
            if deadline.is_some() {
                self.link(place);
            }
            return;
        };
        let old = self.members.table.at(place);
        let deadline = deadline(Some(old));
        if old.deadline() == deadline && self.members.overwrite(place, value) {
            return;
        }
        self.unlink(place);
        self.members.replace(place, Record::text(field, value, deadline, false));
        self.link(place);
        self.order.drop_empty_tree();
    }

    /// Changes or removes the deadline of a field, if the field exists.
    pub fn set_deadline(&mut self, field: &[u8], deadline: Option<Millis>) {
        let Some(place) = self.members.find(field) else { return };
        self.unlink(place);
        self.members.set_deadline(place, deadline);
        self.link(place);
        self.order.drop_empty_tree();
    }

    /// Number of fields with a deadline.
    pub fn dated_len(&self) -> usize {
        self.order.0.as_ref().map_or(0, |tree| tree.len())
    }

    /// Number of fields whose deadline has passed.
    pub fn due_len(&self, now: Millis) -> usize {
        let until = deadline_score(now);
        self.order.0.as_ref().map_or(0, |tree| tree.rank_where(|entry| entry.score <= until))
    }

    /// The field with this rank among those that have a deadline.
    #[inline]
    pub fn dated(&self, rank: usize) -> Option<RecordRef<'_>> {
        self.order.0.as_ref()?.record_at(rank)
    }

    /// Bytes held on the heap, estimated.
    pub fn memory_usage(&self) -> usize {
        let tree =
            self.order.0.as_ref().map_or(0, |tree| tree.memory_usage() + size_of::<Ordered>());
        self.members.memory_usage() + tree + size_of::<ByDeadline>()
    }
}

impl Clone for Indexed<ByDeadline> {
    fn clone(&self) -> Self {
        let mut copy = Indexed { members: self.members.clone(), order: ByDeadline::default() };
        for (field, _) in self.order.0.iter().flat_map(|tree| tree.range(0..tree.len())) {
            if let Some(place) = copy.members.find(field) {
                copy.link(place);
            }
        }
        copy
    }
}

/// Adds many members to a sorted set, and orders them once at the end. The set cannot be reached until then.
pub(super) struct BulkLoad {
    set: Indexed<ByScore>,
    /// The entries of members that are in the table but not yet in the tree.
    deferred: Vec<Entry>,
}

impl BulkLoad {
    pub fn new(set: Indexed<ByScore>) -> BulkLoad {
        BulkLoad { set, deferred: Vec::new() }
    }

    /// For a new set that is about to get so many members.
    pub fn with_room(members: usize, hasher: KeyHasher) -> BulkLoad {
        let set =
            Indexed { members: Members::with_room(members, hasher), order: ByScore::default() };
        BulkLoad { set, deferred: Vec::with_capacity(members) }
    }

    /// Adds a member. Returns false, and changes nothing, if the member exists.
    pub fn add(&mut self, member: &[u8], score: f64) -> bool {
        let members = &mut self.set.members;
        let Some(place) = members.insert_new(member, &score.to_ne_bytes()) else { return false };
        // SAFETY: the table owns the record, and nothing is removed before `finish` has put the entry into the tree.
        self.deferred.push(unsafe { Entry::new(score, members.table.at(place)) });
        true
    }

    pub fn finish(self) -> Indexed<ByScore> {
        let BulkLoad { mut set, deferred: mut entries } = self;
        entries.reserve(set.len());
        set.order.0.remove_range(0..set.order.0.len(), |member| entries.push(member.entry()));
        sorting::sort(&mut entries);
        set.order.0 = Ordered::from_sorted(entries);
        set
    }
}

/// A tree whose records may have been freed. It cannot be read, only freed.
pub(super) struct DetachedTree(Ordered);

impl DetachedTree {
    /// Frees one leaf. Returns false if none was left.
    pub fn free_leaf(&mut self) -> bool {
        self.0.fell()
    }
}
