//! Snapshots by cut: the whole keyspace as of one moment, without a copy and without stopping anybody.
//!
//! The cut is made in the exclusive section and costs nothing. From then on a record carries in one bit
//! whether the snapshot still has to save it. A walk goes through all slots, a small part of one under its
//! lock at a time; whoever changes, replaces or deletes a record before the walk has come to it first puts
//! a copy of it, as it was, beside its slot. Lists and long texts are copied by reference; the walk itself puts
//! a copy of the longest there, since writing them down would hold the slot for too long. Big
//! sets, hashes and sorted sets are saved piece by piece: their members have the same bit, and a change
//! keeps only the members that it touches (`value::members`). So memory grows by what is overwritten
//! meanwhile, and nothing else. What a flush takes out is walked as well, and freed afterwards (`flushed`).
//!
//! Two snapshots may run at a time, each in a *lane* with a bit of its own in every record.
//! It knows no file and no format: the caller writes down what [`Snapshot::step`] shows.

mod big;
mod cold;
mod sharing;
mod slots;
mod weight;

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use larder_base::time::Millis;
use parking_lot::Mutex;

use self::cold::{ColdValues, Wants};
pub use self::sharing::Share;
use self::slots::Unwalked;
use self::weight::{Total, bytes_at_once, is_long, shared_content};
pub(crate) use self::weight::{Weight, cost_of};
use crate::cold::{StubCopy, Unreadable};
use crate::flushed::Flushed;
use crate::keyspace::{DbIndex, Keyspace, Located, SlotData};
use crate::lock::{BriefGuard, mark_as_step};
use crate::record::{Readable, Record, RecordMut, RecordRef};
use crate::table::Table;
use crate::trash::Trash;
use crate::value::{Hash, Kind};

/// Snapshots that may run at a time.
pub const LANES: usize = 2;

/// The state of all lanes in one byte, read on every write: bits 0 and 1 say what the bits of a saved
/// record are, bits 2 and 3 which lanes have a snapshot.
#[derive(Clone, Copy)]
pub(crate) struct Lanes(u8);

impl Lanes {
    /// The bits of a record that no snapshot has to save: of every new one.
    #[inline]
    pub fn saved(self) -> u8 {
        self.0 & 0b11
    }

    /// Whether no snapshot runs.
    #[inline]
    pub fn are_idle(self) -> bool {
        self.0 >> 2 == 0
    }

    /// The lanes that still have to save a record with these bits.
    #[inline]
    fn unsaved(self, bits: u8) -> u8 {
        (bits ^ self.0) & self.0 >> 2
    }

    /// Whether a snapshot may have to save anything of a table. Only a small one is looked through: whoever flushes over
    /// and over must not pile up tables of new records.
    fn want(self, table: &mut Table) -> bool {
        const LOOKED_THROUGH: usize = 16;
        if self.are_idle() || table.len() > LOOKED_THROUGH {
            return !self.are_idle();
        }
        let mut wanted = false;
        table.walk(0, usize::MAX, |record| {
            wanted |= self.unsaved(record.as_ref().lanes()) != 0;
            wanted |= saving_ids(record).iter().any(Option::is_some);
            1
        });
        wanted
    }
}

/// A big collection that is saved piece by piece.
#[derive(Clone, Debug)]
struct Big {
    id: u64,
    db: DbIndex,
    at: Located,
    key: Box<[u8]>,
    deadline: Option<Millis>,
    eviction_bits: u32,
    kind: Kind,
    len: usize,
    earliest_expiry: Option<Millis>,
}

/// What writers put aside in one slot, by lane.
#[derive(Default)]
pub(crate) struct Aside {
    lanes: [AsideLane; LANES],
}

#[derive(Default)]
struct AsideLane {
    records: Vec<Record>,
    /// Theirs.
    load: Option<Load>,
    /// That of records that the snapshot took out and shows at this moment.
    shown: Option<Load>,
    begun: Vec<Big>,
}

impl AsideLane {
    fn is_empty(&self) -> bool {
        self.records.is_empty() && self.begun.is_empty()
    }
}

/// What copies of records take.
struct Load {
    weight: Weight,
    /// Where the contents lie that keys still share with their copies: they weigh nothing until the keys let them go.
    shared: HashSet<usize>,
}

impl Aside {
    /// A record's content goes: what only copies shared with it is there for snapshots alone from now on.
    fn weigh_shared(&mut self, record: RecordRef<'_>) {
        let Some(content) = shared_content(record) else { return };
        let loads = self.lanes.iter_mut().flat_map(|lane| [&mut lane.load, &mut lane.shown]);
        let mut heirs = loads.flatten().filter_map(|load| {
            let shares = load.shared.remove(&content);
            shares.then_some(&mut load.weight)
        });
        // It counts once.
        let Some(weight) = heirs.next() else { return };
        let owners = 2 + heirs.count();
        weight.add(record.memory_owned(owners).saturating_sub(record.memory_owned(1)));
    }
}

/// A physical database, a place in it, and the key.
pub(crate) type Whereabouts = (DbIndex, Located, Box<[u8]>);

/// A big collection that was deleted, under a lock of its own: its members are shown while others are deleted.
type Orphan = Arc<Mutex<(Record, Weight)>>;

/// Where big collections went that a snapshot is saving: by lane and id.
#[derive(Default)]
struct Strays {
    /// Under another key now (RENAME, MOVE).
    moved: HashMap<(usize, u64), Arc<Whereabouts>>,
    /// Deleted, and kept here until they are saved: under the name that each lane gave it.
    orphans: HashMap<(usize, u64), Orphan>,
}

/// The keyspace's side of all snapshots.
#[derive(Default)]
pub(crate) struct Snapshots {
    lanes: AtomicU8,
    next_id: AtomicU64,
    /// By lane, the slots (of physical databases) with something aside, to be emptied first.
    busy: [Mutex<Vec<(DbIndex, u16)>>; LANES],
    strays: Mutex<Strays>,
    /// Bytes that are there for snapshots alone.
    aside_bytes: Arc<Total>,
    /// By lane, what was flushed and is yet to be walked. Nobody takes it while he holds a slot.
    flushed: Mutex<[VecDeque<Arc<Flushed>>; LANES]>,
}

impl Snapshots {
    #[inline]
    pub fn lanes(&self) -> Lanes {
        Lanes(self.lanes.load(Ordering::Relaxed))
    }

    fn free_lane(&self) -> Option<usize> {
        let lanes = self.lanes.load(Ordering::Acquire);
        (0..LANES).find(|lane| lanes & 0b100 << lane == 0)
    }

    /// Called before a record is changed or taken out, while a snapshot runs: keeps it as it is for the lanes
    /// that have not saved it. `db` is the physical database. `goes`: its content does, so that what it shares with the
    /// copy is there for the snapshot alone.
    #[cold]
    pub fn preserve(
        &self,
        aside: &mut Option<Box<Aside>>,
        db: DbIndex,
        at: Located,
        mut record: RecordMut<'_>,
        goes: bool,
    ) {
        if goes && let Some(aside) = aside {
            aside.weigh_shared(record.as_ref());
        }
        let unsaved = self.lanes().unsaved(record.as_ref().lanes());
        if unsaved == 0 {
            return;
        }
        for lane in (0..LANES).filter(|lane| unsaved & 1 << lane != 0) {
            self.put_aside(lane, aside, db, at, &mut record, goes);
        }
        let lanes = record.as_ref().lanes() ^ unsaved;
        record.set_lanes(lanes);
    }

    /// Keeps a record as it is for one lane; the caller turns its bit.
    fn put_aside(
        &self,
        lane: usize,
        aside: &mut Option<Box<Aside>>,
        db: DbIndex,
        at: Located,
        record: &mut RecordMut<'_>,
        goes: bool,
    ) {
        let lanes = &mut aside.get_or_insert_default().lanes;
        let Some((place, busy)) = lanes.get_mut(lane).zip(self.busy.get(lane)) else { return };
        if place.is_empty() {
            busy.lock().push((db, at.slot));
        }
        if bytes_at_once(record).is_none() {
            place.begun.extend(self.begin_big(lane, db, at, record));
            return;
        }
        let copy = copy_of(record.as_ref());
        let owners = if goes { 2 } else { 1 };
        let load = place.load.get_or_insert_with(|| Load {
            weight: Weight::new(&self.aside_bytes),
            shared: HashSet::new(),
        });
        load.weight.add(copy.as_ref().memory_owned(owners));
        load.shared.extend(shared_content(record.as_ref()).filter(|_| !goes));
        place.records.push(copy);
    }

    /// Lets a big collection be saved piece by piece from now on.
    fn begin_big(
        &self,
        lane: usize,
        db: DbIndex,
        at: Located,
        record: &mut RecordMut<'_>,
    ) -> Option<Big> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let seen = record.as_ref();
        let (key, deadline) = (Box::from(seen.key()), seen.deadline());
        let (eviction_bits, kind) = (seen.eviction_bits(), seen.kind());
        let earliest_expiry = seen.get::<Hash>().and_then(Hash::earliest_expiry);
        let mut value = record.value_mut()?;
        let len = value.begin_saving(lane, id, Weight::new(&self.aside_bytes));
        Some(Big { id, db, at, key, deadline, eviction_bits, kind, len, earliest_expiry })
    }

    /// All records are new ones, with these bits: those of a saved record.
    pub fn adopt(&self, lanes: Lanes) {
        // A snapshot may end at this very moment.
        let turned = (self.lanes().0 ^ lanes.0) & 0b11;
        self.lanes.fetch_xor(turned, Ordering::AcqRel);
    }

    /// A physical database is flushed: `take` takes its tables out, by slot. Those that a snapshot has yet to save are kept
    /// for it.
    pub fn flush(&self, db: DbIndex, take: impl FnOnce() -> Vec<(u16, Table)>) -> Trash {
        // A thread that misses something from here on looks for it here, and so waits until all of it is.
        let mut flushed = self.flushed.lock();
        let (mut tables, lanes) = (take(), self.lanes());
        let kept: Vec<_> = tables.extract_if(.., |(_, table)| lanes.want(table)).collect();
        let free = tables.into_iter().map(|(_, table)| table).collect();
        if kept.is_empty() {
            return Trash::from(free);
        }
        let kept = Arc::new(Flushed::new(db, lanes.saved(), kept));
        for (lane, all) in flushed.iter_mut().enumerate() {
            if lanes.0 & 0b100 << lane != 0 {
                all.push_back(Arc::clone(&kept));
            }
        }
        Trash::with_flushed(free, kept)
    }

    /// A record goes for good. `Err` gives it back to be freed; a collection that is being saved is kept.
    pub fn bury(&self, mut record: Record) -> Result<(), Record> {
        let names = saving_ids(record.as_mut());
        if names.iter().all(Option::is_none) {
            return Err(record);
        }
        let mut weight = Weight::new(&self.aside_bytes);
        weight.add(record.as_ref().memory_usage());
        let orphan = Arc::new(Mutex::new((record, weight)));
        let named = names.into_iter().flatten().map(|name| (name, Arc::clone(&orphan)));
        self.strays.lock().orphans.extend(named);
        Ok(())
    }

    /// A record gets another place. Whether anybody looks for it there.
    pub fn note_move(&self, record: &mut Record, db: DbIndex, at: Located) -> bool {
        let mut is_told = false;
        for (lane, id) in saving_ids(record.as_mut()).into_iter().flatten() {
            let place = Arc::new((db, at, Box::from(record.key())));
            self.strays.lock().moved.insert((lane, id), place);
            is_told = true;
        }
        is_told
    }
}

/// The lanes that are saving this record's collection, and under which names.
fn saving_ids(record: RecordMut<'_>) -> [Option<(usize, u64)>; LANES] {
    let mut ids = [None; LANES];
    if let Some(mut value) = record.into_value() {
        for (lane, id) in ids.iter_mut().enumerate() {
            *id = value.saving_id(lane).map(|id| (lane, id));
        }
    }
    ids
}

/// A copy with everything that a snapshot writes down.
fn copy_of(record: RecordRef<'_>) -> Record {
    let mut copy = record.copy_as(record.key());
    copy.as_mut().set_eviction_bits(record.eviction_bits());
    copy
}

/// What a step shows. The databases are those that clients saw at the cut.
pub enum Item<'a> {
    /// A whole record.
    Record(DbIndex, Readable<'a>),
    /// A big collection begins; its members follow, in no order, then `End`.
    Begin(Head<'a>),
    /// A member of it; for a sorted set with its score.
    Member(Readable<'a>, Option<f64>),
    /// The collection is complete.
    End,
    /// A cold value is not available, so the snapshot is incomplete.
    Unreadable(Unreadable),
}

/// What is known of a big collection before its members.
#[derive(Clone, Copy, Debug)]
pub struct Head<'a> {
    /// Its database.
    pub db: DbIndex,
    /// Its key.
    pub key: &'a [u8],
    /// When the key expires.
    pub deadline: Option<Millis>,
    /// The eviction policy's bits.
    pub eviction_bits: u32,
    /// Its type.
    pub kind: Kind,
    /// How many members follow, exactly.
    pub len: usize,
    /// Of a hash whose fields have deadlines: the earliest of them. File formats ask for it ahead.
    pub earliest_expiry: Option<Millis>,
}

/// No lane is free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Busy;

/// One running snapshot. It must be walked to its end, or be abandoned: only then its lane is free again.
#[derive(Debug)]
pub struct Snapshot {
    lane: usize,
    unwalked: Arc<Unwalked>,
    /// The settings and the marks of a region at the cut, for the writer to save with the data.
    pub region_state: Option<[Vec<u8>; 2]>,
    /// The marks of followed sources at the cut, if there are any.
    pub marks: Option<Vec<u8>>,
    /// `rdb-key-save-delay` at the cut. The writer's thread may start after the option has changed again.
    pub key_delay: i64,
    /// Where the walk is in the middle of a slot: physical database, slot, bucket.
    in_slot: Option<(DbIndex, u16, usize)>,
    current: Option<Big>,
    waiting: Vec<Big>,
    keys_at_cut: usize,
    seen: usize,
    /// Taken out of a slot, to be shown before all else.
    showing: Option<Showing>,
    cold: ColdValues,
    /// Where the walk is in what was flushed first: table, bucket.
    in_flushed: (usize, usize),
    done: bool,
    disturbs: bool,
}

/// What was put aside in one slot of a physical database. All of it stays until the last is shown, since the slot weighs
/// it as a whole.
#[derive(Debug)]
struct Showing {
    db: DbIndex,
    slot: u16,
    records: Vec<Record>,
    /// How many were shown.
    shown: usize,
}

impl Keyspace {
    /// Makes the cut. Only in the exclusive section.
    ///
    /// # Errors
    /// `Busy` while both lanes are taken.
    pub fn begin_snapshot(&self) -> Result<Snapshot, Busy> {
        let snapshots = self.snapshots();
        let lane = snapshots.free_lane().ok_or(Busy)?;
        // Every record has this lane's present bit: turning it makes all of them unsaved. The other lane may end at this
        // very moment.
        snapshots.lanes.fetch_xor(0b101 << lane, Ordering::AcqRel);
        let keys_at_cut = self.stored_databases().map(|db| self.len(db)).sum();
        Ok(Snapshot::in_lane(lane, Arc::new(Unwalked::of(self)), keys_at_cut))
    }

    /// Whether one could begin now, for those who would otherwise hold everybody up in vain.
    pub fn has_free_lane(&self) -> bool {
        self.snapshots().free_lane().is_some()
    }

    /// Whether a snapshot is running.
    #[inline]
    pub fn has_snapshot(&self) -> bool {
        !self.snapshots().lanes().are_idle()
    }
}

impl Snapshot {
    fn in_lane(lane: usize, unwalked: Arc<Unwalked>, keys_at_cut: usize) -> Snapshot {
        Snapshot {
            lane,
            unwalked,
            region_state: None,
            marks: None,
            key_delay: 0,
            in_slot: None,
            current: None,
            waiting: Vec::new(),
            keys_at_cut,
            seen: 0,
            showing: None,
            cold: ColdValues::default(),
            in_flushed: (0, 0),
            done: false,
            disturbs: false,
        }
    }

    /// Keys at the cut, and how many were shown so far.
    pub fn progress(&self) -> (usize, usize) {
        (self.seen, self.keys_at_cut)
    }

    /// Whether the last step held up somebody who writes to a big collection: a short sleep before the next one
    /// lets him go on, and lets the next step run through undisturbed by the system's scheduler.
    pub fn disturbs(&self) -> bool {
        self.disturbs
    }

    /// As [`Snapshot::step`], but leaves out the cold values that are not wanted, and so spares their reads.
    pub fn step_where(
        &mut self,
        keyspace: &Keyspace,
        budget: usize,
        wants: Wants<'_>,
        visit: &mut dyn FnMut(Item<'_>),
    ) -> bool {
        if self.done {
            return false;
        }
        if self.step_begun(keyspace, budget, wants, visit) {
            return true;
        }
        // What was flushed goes before the rest, since its memory is to be free again.
        if self.walk_flushed(keyspace, budget, visit) || self.walk(keyspace, budget, visit) {
            return true;
        }
        if !self.cold.is_empty() {
            return self.show_cold(budget, wants, visit);
        }
        // Writers may have been busy to the last moment: only an end that finds nothing is the end.
        let snapshots = keyspace.snapshots();
        let busy = snapshots.busy.get(self.lane).is_some_and(|all| !all.lock().is_empty());
        if busy || !self.waiting.is_empty() {
            return true;
        }
        self.finish(keyspace);
        false
    }

    /// Shows the next part of what was put aside, or of a big collection. False if there is neither.
    fn step_begun(
        &mut self,
        keyspace: &Keyspace,
        budget: usize,
        wants: Wants<'_>,
        visit: &mut dyn FnMut(Item<'_>),
    ) -> bool {
        self.disturbs = false;
        if self.current.is_none() {
            // What was put aside goes first, so that it never gathers.
            if !self.cold.is_full() && self.show_aside(keyspace, visit) {
                return true;
            }
            if self.cold.is_full() || self.cold.is_showing() {
                return self.show_cold(budget, wants, visit);
            }
            self.current = self.waiting.pop();
            if let Some(big) = &self.current {
                self.seen += 1;
                visit(Item::Begin(big.head(self.logical(big.db))));
            }
        }
        if let Some(big) = self.current.take() {
            if self.step_big(keyspace, &big, budget, visit) {
                visit(Item::End);
            } else {
                self.current = Some(big);
            }
            return true;
        }
        false
    }

    /// As [`Snapshot::step`], where nobody wants it any more: only at its end its lane is free again. What was flushed
    /// need not be walked.
    pub fn skip(&mut self, keyspace: &Keyspace) -> bool {
        if self.done {
            // The lane may be another one's by now.
            return false;
        }
        self.in_flushed = (0, 0);
        let flushed = keyspace.snapshots().flushed.lock().get_mut(self.lane).map(std::mem::take);
        drop(flushed);
        self.step_where(keyspace, 4096, &|_, _| false, &mut |_| {})
    }

    fn busy_slot(&self, keyspace: &Keyspace) -> Option<(DbIndex, u16)> {
        keyspace.snapshots().busy.get(self.lane)?.lock().pop()
    }

    fn finish(&mut self, keyspace: &Keyspace) {
        self.done = true;
        let snapshots = keyspace.snapshots();
        // First, while the lane is taken: the next snapshot in it has strays of its own.
        snapshots.strays.lock().moved.retain(|(lane, _), _| *lane != self.lane);
        // A flush that goes on brings something for this lane before, or nothing.
        let mut flushed = snapshots.flushed.lock();
        let rest = flushed.get_mut(self.lane).map(std::mem::take);
        snapshots.lanes.fetch_and(!(0b100 << self.lane), Ordering::AcqRel);
        drop(flushed);
        drop(rest);
    }

    fn logical(&self, physical: DbIndex) -> DbIndex {
        self.unwalked.logical(physical)
    }

    /// The next part of a slot's table; false when all slots are done.
    fn walk(
        &mut self,
        keyspace: &Keyspace,
        budget: usize,
        visit: &mut dyn FnMut(Item<'_>),
    ) -> bool {
        let next_slot = || self.unwalked.take(keyspace).map(|(db, slot)| (db, slot, 0));
        let Some((physical, slot, bucket)) = self.in_slot.or_else(next_slot) else { return false };
        let Some(mut data) = keyspace.lock_physical(physical, slot) else {
            unreachable!("a stored database has every slot")
        };
        mark_as_step(&data);
        let saved = keyspace.snapshots().lanes().saved();
        data.table.hold(self.lane, true);
        let place = (physical, saved, bucket);
        let SlotData { table, aside, .. } = &mut *data;
        let mut next = self.walk_table(keyspace, place, table, Some(aside), budget, visit);
        if next.is_none() {
            data.table.hold(self.lane, false);
            // All are shown: the next steps in this slot only go on with this.
            next = data.table.trim().then_some(usize::MAX);
        }
        let has_aside = data.aside.is_some();
        // A thread that waits for the slot comes first: this thread would be back before it has woken up.
        BriefGuard::unlock_fair(data);
        self.in_slot = next.map(|bucket| (physical, slot, bucket));
        // What was long is shown in the same step: callers count on some progress in each.
        if has_aside {
            self.show_aside(keyspace, visit);
        }
        true
    }

    /// Shows what is not saved yet of a part of a table of a physical database, from a bucket on, and begins with the big
    /// collections there. `saved`: the bits of a saved record in it. `aside`: where to put what is long, if others
    /// wait for the table. Returns the next bucket.
    fn walk_table(
        &mut self,
        keyspace: &Keyspace,
        (physical, saved, bucket): (DbIndex, u8, usize),
        table: &mut Table,
        mut aside: Option<&mut Option<Box<Aside>>>,
        budget: usize,
        visit: &mut dyn FnMut(Item<'_>),
    ) -> Option<usize> {
        let logical = self.logical(physical);
        let (lane, snapshots) = (self.lane, keyspace.snapshots());
        let bit = 1u8 << lane;
        let (seen, begun, cold) = (&mut self.seen, &mut self.waiting, &mut self.cold.gathered);
        table.walk(bucket, budget, |mut record| {
            if (record.as_ref().lanes() ^ saved) & bit == 0 {
                return 1;
            }
            let at = |record: &RecordMut<'_>| keyspace.locate(record.as_ref().key());
            let cost = match (bytes_at_once(&mut record), aside.as_deref_mut()) {
                _ if record.as_ref().is_cold() => {
                    cold.push((logical, StubCopy::new(copy_of(record.as_ref()))));
                    1
                }
                (None, _) => {
                    let at = at(&record);
                    begun.extend(snapshots.begin_big(lane, physical, at, &mut record));
                    1
                }
                (Some(bytes), Some(aside)) if is_long(record.as_ref(), bytes) => {
                    let at = at(&record);
                    snapshots.put_aside(lane, aside, physical, at, &mut record, false);
                    1
                }
                (Some(bytes), _) => {
                    *seen += 1;
                    record.as_ref().with_resident(|plain| visit(Item::Record(logical, plain)));
                    cost_of(bytes)
                }
            };
            let lanes = record.as_ref().lanes() ^ bit;
            record.set_lanes(lanes);
            cost
        })
    }

    /// The next part of what was flushed since the cut; false when there is none.
    fn walk_flushed(
        &mut self,
        keyspace: &Keyspace,
        budget: usize,
        visit: &mut dyn FnMut(Item<'_>),
    ) -> bool {
        let all = &keyspace.snapshots().flushed;
        let first = all.lock().get(self.lane).and_then(|mine| mine.front().cloned());
        let Some(flushed) = first else { return false };
        let (at, bucket) = self.in_flushed;
        if let Some((_, table)) = flushed.tables().get_mut(at) {
            let place = (flushed.db, flushed.saved, bucket);
            let next = self.walk_table(keyspace, place, table, None, budget, visit);
            self.in_flushed = next.map_or((at + 1, 0), |bucket| (at, bucket));
            return true;
        }
        // This step found nothing begun before it came here: nothing of it is needed any more.
        self.in_flushed = (0, 0);
        let gone = all.lock().get_mut(self.lane).and_then(VecDeque::pop_front);
        drop((flushed, gone));
        true
    }

    /// Shows the next part of what was put aside; false when there is nothing. The caller holds all that is shown in a step,
    /// so a part ends with the record that makes it long.
    fn show_aside(&mut self, keyspace: &Keyspace, visit: &mut dyn FnMut(Item<'_>)) -> bool {
        const PART_BYTES: usize = 1 << 20;
        let going_on = self.showing.take();
        let Some(mut showing) = going_on.or_else(|| self.take_aside(keyspace)) else {
            return false;
        };
        let logical = self.logical(showing.db);
        let mut bytes = 0;
        for record in showing.records.iter().skip(showing.shown) {
            showing.shown += 1;
            if record.as_ref().is_cold() {
                self.cold.gathered.push((logical, StubCopy::new(copy_of(record.as_ref()))));
                continue;
            }
            self.seen += 1;
            record.as_ref().with_resident(|plain| visit(Item::Record(logical, plain)));
            let record = record.as_ref();
            bytes += record.memory_usage() + record.encoded().map_or(0, |encoded| encoded.len);
            if bytes >= PART_BYTES {
                break;
            }
        }
        if showing.shown < showing.records.len() {
            self.showing = Some(showing);
        } else {
            self.let_go(keyspace, showing);
        }
        true
    }

    /// Takes out what was put aside in a slot.
    fn take_aside(&mut self, keyspace: &Keyspace) -> Option<Showing> {
        let (db, slot) = self.busy_slot(keyspace)?;
        let mut data = keyspace.lock_physical(db, slot)?;
        let mine = data.aside.as_mut()?.lanes.get_mut(self.lane)?;
        if mine.shown.is_some() {
            // Another thread still shows earlier records of this slot, which weighs one such load at a time.
            keyspace.snapshots().busy.get(self.lane)?.lock().insert(0, (db, slot));
            return None;
        }
        self.waiting.append(&mut mine.begun);
        // It stays: keys may let go meanwhile what they share with these.
        mine.shown = mine.load.take();
        Some(Showing { db, slot, records: std::mem::take(&mut mine.records), shown: 0 })
    }

    /// All of it was shown: it weighs nothing any more.
    fn let_go(&self, keyspace: &Keyspace, showing: Showing) {
        let Showing { db, slot, records, .. } = showing;
        drop(records);
        let Some(mut data) = keyspace.lock_physical(db, slot) else { return };
        let Some(aside) = &mut data.aside else { return };
        if let Some(mine) = aside.lanes.get_mut(self.lane) {
            mine.shown = None;
        }
        if aside.lanes.iter().all(|lane| lane.is_empty() && lane.shown.is_none()) {
            data.aside = None;
        }
    }
}

#[cfg(test)]
#[path = "snapshot_tests.rs"]
mod tests;
