//! The big form behind sets, hashes and sorted sets: a table of records with the hasher that places
//! them. Every change of a member passes here, so that a snapshot can save a big collection piece by piece
//! while it changes. It knows nothing of scores and of what a payload means.

use larder_base::hash::KeyHasher;
use larder_base::rng::Rng;
use larder_base::time::Millis;

use crate::record::{Record, RecordRef};
use crate::snapshot::{LANES, Weight, cost_of};
use crate::table::{Place, Table};

/// A scan step may look at this many times the wished number of buckets, so that it ends in a table
/// that is nearly empty.
const SCAN_PATIENCE: usize = 10;

pub(super) struct Members {
    pub table: Table,
    pub hasher: KeyHasher,
    /// What the snapshot bits of members are that no running snapshot has to save.
    lanes: u8,
    /// What snapshots still have to save, by lane.
    saving: Option<Box<[Option<Saving>; LANES]>>,
}

/// A big collection that a snapshot saves piece by piece, while it changes.
struct Saving {
    /// Names the collection wherever it goes meanwhile.
    id: u64,
    /// The next bucket to walk through.
    bucket: usize,
    /// Members as they were at the cut, which have changed or gone since.
    kept: Vec<Record>,
    /// Theirs.
    weight: Weight,
}

/// A snapshot's access to a collection. It cannot free or move a record, so an index over the records stays valid.
pub(super) struct Saver<'m>(&'m mut Members);

impl Saver<'_> {
    pub fn members(&self) -> &Members {
        self.0
    }

    /// See [`Members::begin_saving`].
    pub fn begin(self, lane: usize, id: u64, weight: Weight) -> usize {
        self.0.begin_saving(lane, id, weight)
    }

    /// See [`Members::save_step`].
    pub fn step(self, lane: usize, budget: usize, visit: impl FnMut(RecordRef<'_>)) -> bool {
        self.0.save_step(lane, budget, visit)
    }
}

impl<'a> RecordRef<'a> {
    /// The value or score of a member. Members are never compressed, and this module's parent sees no other records.
    #[inline]
    pub(super) fn inline_text(self) -> &'a [u8] {
        debug_assert!(self.unedited_text().is_some(), "a member's payload is inline text");
        self.unedited_text().unwrap_or_default()
    }
}

impl Clone for Members {
    fn clone(&self) -> Members {
        // A copy is born after the cut: no snapshot has to save it.
        let mut copy = Members::new(self.hasher);
        copy.table = self.table.clone();
        copy
    }
}

impl Members {
    pub fn new(hasher: KeyHasher) -> Members {
        Members { table: Table::new(), hasher, lanes: 0, saving: None }
    }

    /// For so many members, which the caller is about to insert.
    pub fn with_room(members: usize, hasher: KeyHasher) -> Members {
        Members { table: Table::with_room(members, &hasher), ..Members::new(hasher) }
    }

    #[inline]
    pub fn find(&self, member: &[u8]) -> Option<Place> {
        self.table.find(self.hasher.hash(member), member)
    }

    #[inline]
    pub fn get(&self, member: &[u8]) -> Option<RecordRef<'_>> {
        self.find(member).map(|place| self.table.at(place))
    }

    /// Adds a record whose key is not there yet.
    #[inline]
    pub fn insert(&mut self, record: Record) -> Place {
        self.insert_hashed(self.hasher.hash(record.key()), record)
    }

    /// Adds a member with this payload, unless it exists.
    #[inline]
    pub fn insert_new(&mut self, member: &[u8], payload: &[u8]) -> Option<Place> {
        let hash = self.hasher.hash(member);
        let is_new = self.table.find(hash, member).is_none();
        is_new.then(|| self.insert_hashed(hash, Record::text(member, payload, None, false)))
    }

    #[inline]
    fn insert_hashed(&mut self, hash: u64, mut record: Record) -> Place {
        if self.lanes != 0 {
            record.as_mut().set_lanes(self.lanes);
        }
        self.table.insert(hash, record, 0, &self.hasher)
    }

    #[inline]
    pub fn remove(&mut self, place: Place) -> Record {
        self.preserve(place);
        self.table.remove(place)
    }

    /// Puts a record in the place of the one with the same key.
    #[inline]
    pub fn replace(&mut self, place: Place, mut record: Record) {
        self.preserve(place);
        record.as_mut().set_lanes(self.lanes);
        drop(self.table.replace(place, record, 0));
    }

    /// Overwrites the text of a member by one of the same length; false, changing nothing, if it is not.
    #[inline]
    pub fn overwrite(&mut self, place: Place, text: &[u8]) -> bool {
        self.preserve(place);
        self.table.at_mut(place).overwrite_text(text)
    }

    /// Gives a member another deadline, or none.
    pub fn set_deadline(&mut self, place: Place, deadline: Option<Millis>) {
        self.preserve(place);
        self.table.update(place, |record| record.with_deadline(deadline));
    }

    /// Every change of a member passes here first: what a snapshot still has to save is kept for it.
    #[inline]
    fn preserve(&mut self, place: Place) {
        if self.saving.is_some() {
            self.keep(place);
        }
    }

    #[cold]
    fn keep(&mut self, place: Place) {
        let Some(saving) = &mut self.saving else { return };
        let mut record = self.table.at_mut(place);
        let unsaved = record.as_ref().lanes() ^ self.lanes;
        for (lane, saving) in saving.iter_mut().enumerate() {
            if unsaved & 1 << lane != 0
                && let Some(saving) = saving
            {
                let as_was = record.as_ref();
                let copy = as_was.copy_as(as_was.key());
                saving.weight.add(copy.as_ref().memory_usage());
                saving.kept.push(copy);
            }
        }
        record.set_lanes(self.lanes);
    }

    pub fn saver(&mut self) -> Saver<'_> {
        Saver(self)
    }

    /// A snapshot takes this moment as its cut: from now on its members are kept for it, until
    /// [`Members::save_step`] has shown them all. `weight` is to count what is kept. Returns how many there are.
    fn begin_saving(&mut self, lane: usize, id: u64, weight: Weight) -> usize {
        self.lanes ^= 1 << lane;
        let saving = self.saving.get_or_insert_default();
        if let Some(saving) = saving.get_mut(lane) {
            *saving = Some(Saving { id, bucket: 0, kept: Vec::new(), weight });
        }
        self.table.hold(lane, true);
        self.table.len()
    }

    /// The name under which a snapshot saves this collection.
    pub fn saving_id(&self, lane: usize) -> Option<u64> {
        self.saving.as_ref()?.get(lane)?.as_ref().map(|saving| saving.id)
    }

    /// Whether members were changed since the last step, which a snapshot still has to save.
    pub fn was_disturbed(&self, lane: usize) -> bool {
        let saving = self.saving.as_ref().and_then(|all| all.get(lane)?.as_ref());
        saving.is_some_and(|saving| !saving.kept.is_empty())
    }

    /// Bytes of the members. `None` if they are so many that to copy them, or to write them down in one go, would hold
    /// others up: a snapshot saves them piece by piece.
    pub fn bytes_of_few(&self) -> Option<usize> {
        const COUNT_MAX: usize = 256;
        const BYTES_MAX: usize = 64 << 10;
        if self.table.len() > COUNT_MAX {
            return None;
        }
        let bytes = self.table.iter().map(RecordRef::shallow_size).sum();
        (bytes <= BYTES_MAX).then_some(bytes)
    }

    /// Shows about `budget` members as they were at the cut, fewer if they are long. True when all were shown.
    fn save_step(
        &mut self,
        lane: usize,
        budget: usize,
        mut visit: impl FnMut(RecordRef<'_>),
    ) -> bool {
        let now = self.lanes;
        let Some(all) = &mut self.saving else { return true };
        let Some(Some(saving)) = all.get_mut(lane) else { return true };
        for record in std::mem::take(&mut saving.kept) {
            visit(record.as_ref());
        }
        saving.weight.clear();
        let bit = 1u8 << lane;
        let next = self.table.walk(saving.bucket, budget, |mut record| {
            let lanes = record.as_ref().lanes();
            if (lanes ^ now) & bit == 0 {
                return 1;
            }
            visit(record.as_ref());
            record.set_lanes(lanes ^ bit);
            cost_of(record.as_ref().shallow_size())
        });
        if let Some(next) = next {
            saving.bucket = next;
            return false;
        }
        self.table.hold(lane, false);
        if self.table.trim() {
            // All are shown: the next steps only go on with this.
            saving.bucket = usize::MAX;
            return false;
        }
        if let Some(saving) = all.get_mut(lane) {
            *saving = None;
        }
        if all.iter().all(Option::is_none) {
            self.saving = None;
        }
        true
    }

    pub fn random(&self, rng: &mut Rng) -> Option<RecordRef<'_>> {
        self.table.random(rng).map(|place| self.table.at(place))
    }

    /// Steps through the table until about `count` records were visited.
    pub fn scan(&self, mut cursor: u64, count: usize, mut visit: impl FnMut(RecordRef<'_>)) -> u64 {
        let mut seen = 0;
        for _ in 0..count.max(1).saturating_mul(SCAN_PATIENCE) {
            cursor = self.table.scan(cursor, |record| {
                seen += 1;
                visit(record);
            });
            if cursor == 0 || seen >= count {
                break;
            }
        }
        cursor
    }

    /// Bytes held, estimated for the records from a sample of them.
    pub fn memory_usage(&self) -> usize {
        // Each lies in a page of its own, see `Table::memory_usage`.
        const SAMPLE: usize = 8;
        let (mut sampled, mut bytes) = (0, 0);
        for record in self.table.iter().take(SAMPLE) {
            sampled += 1;
            bytes += larder_heap::footprint(record.shallow_size());
        }
        let records = (bytes * self.table.len()).checked_div(sampled).unwrap_or(0);
        self.table.memory_usage() + records + size_of::<Members>()
    }
}
