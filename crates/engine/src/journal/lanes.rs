//! Lanes let several threads append to the journal without its lock.
//!
//! A thread writes a unit into its own lane, and reserves the unit's offset with one atomic addition while the lane is still
//! locked. The holder of the journal's lock reads the end, and then locks each open lane in turn. It therefore finds every unit
//! before that end, and merges them by their offsets.
//!
//! All open lanes know the database that the stream is in between two units. They are closed before that changes.
//!
//! The lock and the atomic come from the parent module, so that `tests/lanes_model.rs` can check this file with loom.

use std::sync::atomic::{AtomicBool, Ordering};

use larder_base::replication::Offset;
use larder_store::DbIndex;
use larder_store::per_thread::Padded;

use super::{AtomicU64, Brief, BriefGuard, IDLE_MERGES_MAX};

/// The end of the journal, and the lanes that reserve bytes there.
pub struct Lanes {
    end: Padded<AtomicU64>,
    /// Only a hint for writers, which lets a lone one skip its lane.
    is_any_open: AtomicBool,
    all: Box<[Padded<Brief<Lane>>]>,
}

#[derive(Default)]
struct Lane {
    /// The database of the stream; `None` while the lane is closed.
    db: Option<DbIndex>,
    units: Units,
}

#[derive(Debug, Default)]
struct Units {
    bytes: Vec<u8>,
    /// The offset and the length of each unit, ascending.
    places: Vec<(Offset, usize)>,
}

/// The open lanes. The journal's lock guards this list, so a reference to it is the right to open, merge and close.
#[derive(Debug, Default)]
pub struct OpenLanes(Vec<OpenLane>);

#[derive(Debug, Default)]
struct OpenLane {
    number: usize,
    /// Changes places with the lane's buffer, so that the lane is not locked while it is merged.
    taken: Units,
    idle_merges: u32,
    /// The memory of both buffers at the last merge.
    memory: usize,
}

/// An open lane, locked.
pub struct Writer<'l> {
    lane: BriefGuard<'l, Lane>,
    end: &'l AtomicU64,
    /// The database that the stream is in before the unit, and must be in after it.
    pub db: DbIndex,
}

impl Writer<'_> {
    /// Appends the unit that `write` adds to a buffer, and returns its start and its end.
    #[inline]
    pub fn append(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> [Offset; 2] {
        let Units { bytes, places } = &mut self.lane.units;
        let before = bytes.len();
        write(bytes);
        let len = bytes.len() - before;
        // A thread that sees this addition also sees that the lane was locked.
        let start = Offset(self.end.fetch_add(len as u64, Ordering::AcqRel));
        places.push((start, len));
        [start, start.plus(len as u64)]
    }
}

impl Lanes {
    pub fn new(count: usize) -> Lanes {
        let all = (0..count).map(|_| Padded::default()).collect();
        Lanes { end: Padded::default(), is_any_open: AtomicBool::new(false), all }
    }

    #[inline]
    pub fn end(&self) -> Offset {
        Offset(self.end.load(Ordering::Acquire))
    }

    /// Moves the end while all lanes are closed.
    #[inline]
    pub fn set_end(&self, open: &OpenLanes, end: Offset) {
        assert!(open.is_empty(), "an open lane may have reserved these offsets");
        self.end.store(end.0, Ordering::Release);
    }

    #[inline]
    pub fn is_any_open(&self) -> bool {
        self.is_any_open.load(Ordering::Relaxed)
    }

    /// Locks a lane, if it is open.
    #[inline]
    pub fn enter(&self, number: usize) -> Option<Writer<'_>> {
        let lane = self.lock(number);
        lane.db.map(|db| Writer { lane, end: &self.end, db })
    }

    /// Opens and locks a lane. The stream must be in this database.
    pub fn open(&self, open: &mut OpenLanes, number: usize, db: DbIndex) -> Writer<'_> {
        let mut lane = self.lock(number);
        if lane.db.replace(db).is_none() {
            open.0.push(OpenLane { number, ..OpenLane::default() });
            self.publish(open);
        }
        Writer { lane, end: &self.end, db }
    }

    /// Reserves so many bytes for a unit that the caller appends itself, and passes on all units before it. The lanes stay open.
    pub fn reserve(&self, open: &mut OpenLanes, len: usize, mut sink: impl FnMut(Offset, &[u8])) {
        let start = Offset(self.end.fetch_add(len as u64, Ordering::AcqRel));
        self.take_units(open, start, &mut sink);
    }

    /// Passes on all units before the present end, in their order, and closes lanes that are no longer needed.
    pub fn merge(&self, open: &mut OpenLanes, mut sink: impl FnMut(Offset, &[u8])) {
        self.take_units(open, self.end(), &mut sink);
        // A lone writer is faster without the second copy.
        if open.0.len() == 1 {
            self.close(open, sink);
        }
    }

    /// Closes all lanes, and passes on all their units.
    pub fn close(&self, open: &mut OpenLanes, mut sink: impl FnMut(Offset, &[u8])) {
        open.0.iter().for_each(|it| self.lock(it.number).db = None);
        self.take_units(open, self.end(), &mut sink);
        open.0.drain(..).for_each(|it| *self.lock(it.number) = Lane::default());
        self.publish(open);
    }

    fn take_units(&self, open: &mut OpenLanes, end: Offset, sink: &mut impl FnMut(Offset, &[u8])) {
        open.0.retain_mut(|it| {
            let mut lane = self.lock(it.number);
            it.idle_merges = if lane.units.places.is_empty() { it.idle_merges + 1 } else { 0 };
            if it.idle_merges > IDLE_MERGES_MAX {
                *lane = Lane::default();
                return false;
            }
            std::mem::swap(&mut lane.units, &mut it.taken);
            // The units between these and the end may be in lanes that were visited already.
            it.taken.move_from(end, &mut lane.units);
            it.memory = lane.units.memory() + it.taken.memory();
            true
        });
        self.publish(open);
        let mut units = Vec::with_capacity(open.0.iter().map(|it| it.taken.places.len()).sum());
        open.0.iter().for_each(|it| units.extend(it.taken.iter()));
        // This sort finds the lanes' ascending runs, and only merges them.
        units.sort_by_key(|(start, _)| *start);
        units.into_iter().for_each(|(start, bytes)| sink(start, bytes));
    }

    fn publish(&self, open: &OpenLanes) {
        if self.is_any_open() == open.is_empty() {
            self.is_any_open.store(!open.is_empty(), Ordering::Relaxed);
        }
    }

    #[inline]
    fn lock(&self, number: usize) -> BriefGuard<'_, Lane> {
        self.all.get(number).unwrap_or_else(|| unreachable!("every thread has a lane")).lock()
    }
}

impl OpenLanes {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The bytes that their buffers took at the last merge.
    pub fn memory(&self) -> usize {
        self.0.iter().map(|it| it.memory).sum()
    }
}

impl Units {
    /// Moves the units from an offset on to `other`, whose contents they replace.
    fn move_from(&mut self, offset: Offset, other: &mut Units) {
        let later = self.places.iter().rev().take_while(|(start, _)| *start >= offset);
        let (count, len) = later.fold((0, 0), |(count, sum), (_, len)| (count + 1, sum + len));
        other.places.clear();
        other.places.extend(self.places.drain(self.places.len() - count..));
        other.bytes.clear();
        other.bytes.extend(self.bytes.drain(self.bytes.len() - len..));
    }

    fn iter(&self) -> impl Iterator<Item = (Offset, &[u8])> {
        let mut rest = self.bytes.as_slice();
        self.places.iter().map(move |(start, len)| {
            let unit;
            (unit, rest) = rest.split_at(*len);
            (*start, unit)
        })
    }

    fn memory(&self) -> usize {
        self.bytes.capacity() + self.places.capacity() * size_of::<(Offset, usize)>()
    }
}
