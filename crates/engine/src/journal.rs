//! The journal: one totally ordered log of effects. A write appends what it did while it still holds the
//! locks of its slots, so the order here is the order of the data. The offset of a byte in it *is* the
//! replication offset; the AOF, replicas and the backlog are readers of the same bytes.
//!
//! It knows bytes and offsets: not what a command is, nor who reads. Its lock is taken last.
//! A lone writer appends under that lock, and writers that meet there continue in `lanes`.

mod appending;
mod lanes;
mod slot_ends;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence};
use std::time::Duration;

use larder_base::replication::{Offset, ReplicationId};
use larder_store::per_thread::{Padded, SHARDS};
use larder_store::{Brief, BriefGuard, DbIndex};
use parking_lot::{Condvar, Mutex, MutexGuard};

use lanes::{Lanes, OpenLanes};
pub use slot_ends::Scope;
use slot_ends::SlotEnds;

/// Bytes of a block; a longer effect makes a longer block of its own.
const BLOCK: usize = 64 * 1024;
/// From this length on what is open becomes a block: the next effect seldom makes it longer than a block, for which the
/// allocator would take a quarter more.
const FULL: usize = BLOCK - 512;
/// From this length on a block takes the memory that it was written into.
const OPEN_MAX: usize = 4 * BLOCK;
/// A lane that is empty at more merges in a row is closed, so that idle threads cost nothing.
const IDLE_MERGES_MAX: u32 = 32;
/// The lanes stay closed for so many bytes after a unit that could not use them, because more such units are likely to follow.
const CLOSED_BYTES: u64 = 16 * 1024;

/// A part of the journal, shared or copied.
#[derive(Clone, Debug)]
pub struct Part {
    /// Where its first byte is.
    pub start: Offset,
    block: Arc<Vec<u8>>,
    from: usize,
}

impl Part {
    /// The bytes.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        self.block.get(self.from..).unwrap_or_else(|| unreachable!("a part begins in its block"))
    }

    /// Where the next part begins.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.start.plus(self.bytes().len() as u64)
    }
}

/// What is asked for is no longer there, or not yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutOfReach;

/// The source of what the journal holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// None: nothing reads, and no replica may come back to read.
    Off,
    /// This server's commands.
    Own,
    /// The primary that this server follows; what is done here of itself is not recorded.
    Follows,
}

impl Mode {
    fn number(self) -> u8 {
        match self {
            Mode::Off => 0,
            Mode::Own => 1,
            Mode::Follows => 2,
        }
    }
}

/// One who reads: the blocks that it has yet to read are kept. Dropped, it is forgotten.
#[derive(Debug)]
pub struct Reader {
    place: Arc<Place>,
    /// Which beginning of the journal its offsets are about.
    generation: u64,
}

impl Reader {
    /// Up to where it has read.
    #[must_use]
    pub fn position(&self) -> Offset {
        Offset(self.place.at.load(Ordering::Acquire))
    }

    /// What comes next, in parts of at most `max` bytes and a part together.
    ///
    /// # Errors
    /// `OutOfReach` if the journal began anew.
    pub fn read(&self, journal: &Journal, max: usize) -> Result<Vec<Part>, OutOfReach> {
        self.read_from(journal, self.position(), max)
    }

    /// The same from an offset that it has not yet done with.
    ///
    /// # Errors
    /// `OutOfReach` if the journal began anew.
    pub fn read_from(
        &self,
        journal: &Journal,
        from: Offset,
        max: usize,
    ) -> Result<Vec<Part>, OutOfReach> {
        let tail = journal.lock_merged();
        // The same numbers may stand for other bytes now.
        if tail.generation != self.generation {
            return Err(OutOfReach);
        }
        let parts = tail.read(from, max)?;
        let copy = parts.last().filter(|part| part.start >= tail.open_start);
        self.place.copied.store(copy.map_or(0, |part| part.block.len()), Ordering::Relaxed);
        journal.note_surplus(&tail);
        Ok(parts)
    }

    /// What is to be known of the bytes from an offset on.
    ///
    /// # Errors
    /// `OutOfReach` if the journal began anew.
    pub fn marks(&self, journal: &Journal, from: Offset) -> Result<Marks, OutOfReach> {
        let tail = journal.tail.lock();
        if tail.generation != self.generation {
            return Err(OutOfReach);
        }
        let first = tail.stream_only.partition_point(|range| range.start < from);
        let hidden = tail.stream_only.range(first..).cloned().collect();
        Ok(Marks { hidden, names: tail.names.iter().copied().collect() })
    }

    /// Whether the journal has not begun anew since.
    #[must_use]
    pub fn is_current(&self, journal: &Journal) -> bool {
        journal.tail.lock().generation == self.generation
    }

    /// Sets whether what is kept for this reader counts in [`Journal::budgeted_bytes`].
    pub fn set_budgeted(&self, is_budgeted: bool) {
        self.place.is_budgeted.store(is_budgeted, Ordering::Relaxed);
    }

    /// From now on, what is kept for this reader counts in [`Journal::paced_bytes`].
    pub fn set_paced(&self) {
        self.place.is_paced.store(true, Ordering::Relaxed);
    }

    /// It reads nothing more, so nothing is kept for it.
    pub fn release(&self) {
        self.place.at.store(GONE, Ordering::Release);
    }

    /// It has done with everything before this offset.
    pub fn advance(&self, to: Offset) {
        self.place.at.fetch_max(to.0, Ordering::AcqRel);
    }

    /// Sleeps until there is something that it has not read, or the time is over.
    pub fn wait(&self, journal: &Journal, at_most: Duration) {
        journal.wait_beyond(self.position(), at_most);
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.release();
    }
}

/// The position of a reader that is no more.
const GONE: u64 = u64::MAX;

/// What the journal knows of a reader.
#[derive(Debug)]
struct Place {
    /// Up to where it has read.
    at: AtomicU64,
    /// Bytes of what was open when it last read: it was given a copy.
    copied: AtomicUsize,
    is_budgeted: AtomicBool,
    is_paced: AtomicBool,
}

impl Place {
    fn is_taken(&self) -> bool {
        self.at.load(Ordering::Acquire) != GONE
    }
}

#[derive(Debug)]
struct Block {
    start: Offset,
    bytes: Arc<Vec<u8>>,
}

/// A range that only replicas are to see (keep-alives, messages): no other reader writes it down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamOnly {
    /// Where it begins.
    pub start: Offset,
    /// Its length.
    pub len: u64,
    /// What the append-only file gets in its place.
    pub for_aof: Option<Arc<[u8]>>,
}

/// From this offset on the history has this name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Named {
    /// Where it begins.
    pub from: Offset,
    /// The name.
    pub id: ReplicationId,
}

/// What is to be known of some bytes beside the bytes.
#[derive(Clone, Debug, Default)]
pub struct Marks {
    /// Ranges that only replicas are to see, in order.
    pub hidden: Vec<StreamOnly>,
    /// How the history is called, and from where on, in order.
    pub names: Vec<Named>,
}

impl Marks {
    /// What the history is called at an offset.
    #[must_use]
    pub fn name_at(&self, offset: Offset) -> Option<ReplicationId> {
        self.names.iter().rev().find(|named| named.from <= offset).map(|named| named.id)
    }
}

#[derive(Debug, Default)]
struct Tail {
    sealed: VecDeque<Block>,
    open: Vec<u8>,
    open_start: Offset,
    /// Memory that `sealed` takes.
    held: usize,
    /// The database that the stream is in; `None`: a SELECT must come first.
    db: Option<DbIndex>,
    stream_only: VecDeque<StreamOnly>,
    /// Its names; the first holds for what is held from the beginning on.
    names: VecDeque<Named>,
    /// Bytes always kept for replicas that come back (`repl-backlog-size`).
    backlog: usize,
    /// See [`Journal::set_reach`].
    reach: usize,
    /// Where its readers are.
    readers: Vec<Arc<Place>>,
    /// How often the journal began anew.
    generation: u64,
    /// The lanes that may hold units beyond `open`.
    lanes: OpenLanes,
    /// No lane opens before this offset.
    lanes_from: Offset,
    /// How many merges in a row followed a unit for another database than the stream's.
    other_database_merges: u32,
}

impl Default for Lanes {
    fn default() -> Lanes {
        Lanes::new(SHARDS)
    }
}

/// The ordered log of all effects, which replicas and the AOF read.
#[derive(Default)]
pub struct Journal {
    mode: AtomicU8,
    lanes: Lanes,
    /// See [`Journal::surplus`].
    surplus: AtomicUsize,
    /// The part of the surplus that budgeted readers need.
    budgeted: AtomicUsize,
    /// The part that paced readers need.
    paced: AtomicUsize,
    tail: Padded<Mutex<Tail>>,
    slot_ends: SlotEnds,
    /// Readers that sleep.
    sleepers: AtomicU32,
    /// Readers in [`Journal::stand_by`].
    standing_by: AtomicU32,
    /// The end for which the sleepers were last woken.
    announced: AtomicU64,
    /// The end that the reader in [`Journal::wait_for_batch`] waits for, or 0.
    batch_end: AtomicU64,
    bed: Mutex<()>,
    batch_bell: Condvar,
    bell: Condvar,
    standby_bell: Condvar,
}

impl Journal {
    /// Whether anything is recorded at all: somebody reads, or may come back to.
    #[inline]
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.mode.load(Ordering::Relaxed) != Mode::Off.number()
    }

    /// Whether the effects of this server's own commands are to be recorded.
    #[inline]
    #[must_use]
    pub fn records_effects(&self) -> bool {
        self.mode.load(Ordering::Relaxed) == Mode::Own.number()
    }

    /// Whether it records a primary's stream, as a replica's does.
    #[must_use]
    pub fn follows(&self) -> bool {
        self.mode.load(Ordering::Relaxed) == Mode::Follows.number()
    }

    /// Changes the source of what is written from now on. `from`: at this offset, forgetting everything before; else it goes on. Only in the
    /// exclusive section, so that no write is half recorded.
    pub fn set_mode(&self, mode: Mode, from: Option<Offset>) {
        let mut tail = self.lock_alone();
        if let Some(start) = from {
            let (backlog, reach) = (tail.backlog, tail.reach);
            // Readers of what was before learn that it is out of reach.
            let generation = tail.generation + 1;
            *tail = Tail { open_start: start, backlog, reach, generation, ..Tail::default() };
            self.lanes.set_end(&tail.lanes, start);
            self.slot_ends.reset(start);
            self.trim_held(&mut tail);
        }
        if mode != Mode::Off {
            // All at once, so that the first effects do not seem to cost memory.
            let missing = BLOCK.saturating_sub(tail.open.len());
            tail.open.reserve_exact(missing);
        }
        tail.db = None;
        self.mode.store(mode.number(), Ordering::Release);
    }

    /// A reader that begins here.
    ///
    /// # Errors
    /// `OutOfReach` if the bytes are gone, or the offset is beyond the end.
    pub fn join(&self, from: Offset) -> Result<Reader, OutOfReach> {
        let mut tail = self.lock_merged();
        if from < tail.first() || from > tail.end() {
            return Err(OutOfReach);
        }
        let place = Arc::new(Place {
            at: AtomicU64::new(from.0),
            copied: AtomicUsize::new(0),
            is_budgeted: AtomicBool::new(false),
            is_paced: AtomicBool::new(false),
        });
        tail.readers.push(Arc::clone(&place));
        Ok(Reader { place, generation: tail.generation })
    }

    /// Whether anybody reads.
    #[must_use]
    pub fn has_readers(&self) -> bool {
        let mut tail = self.tail.lock();
        tail.readers.retain(|reader| reader.is_taken());
        !tail.readers.is_empty()
    }

    /// Wakes the readers that sleep, if there is something for them. Outside of all slot locks.
    #[inline]
    pub fn wake(&self) {
        self.wake_sleepers();
        if self.sleepers.load(Ordering::Relaxed) > 0 {
            self.ring_bell(&self.bell);
        }
        if self.standing_by.load(Ordering::Relaxed) > 0 {
            self.ring_bell(&self.standby_bell);
        }
    }

    /// The same without the readers in [`Journal::stand_by`], for a caller that has done their work. A turn that has only
    /// read wakes nobody.
    #[inline]
    pub fn wake_sleepers(&self) {
        // Pairs with the fence of a reader that is about to sleep: one of both sees the other.
        fence(Ordering::SeqCst);
        if self.sleepers.load(Ordering::Relaxed) > 0 || self.batch_end.load(Ordering::Relaxed) > 0 {
            self.announce_end();
        }
    }

    fn announce_end(&self) {
        let end = self.end().0;
        if self.sleepers.load(Ordering::Relaxed) > 0
            && self.announced.load(Ordering::Relaxed) != end
        {
            self.announced.store(end, Ordering::Relaxed);
            self.ring_bell(&self.bell);
        }
        if (1..=end).contains(&self.batch_end.load(Ordering::Relaxed)) {
            self.ring_bell(&self.batch_bell);
        }
    }

    /// Wakes the readers that sleep, whether there is something for them or not.
    pub fn ring(&self) {
        self.ring_sleepers();
        self.ring_bell(&self.standby_bell);
    }

    /// The same without the readers in [`Journal::stand_by`].
    pub fn ring_sleepers(&self) {
        self.ring_bell(&self.batch_bell);
        self.ring_bell(&self.bell);
    }

    #[cold]
    fn ring_bell(&self, bell: &Condvar) {
        // Not between a reader's last look and its sleep.
        drop(self.bed.lock());
        bell.notify_all();
    }

    /// Sleeps until something is recorded beyond this offset, or the time is over.
    pub fn wait_beyond(&self, offset: Offset, at_most: Duration) {
        self.sleep(&self.bell, &self.sleepers, offset, at_most);
    }

    /// The same for a reader whose work the workers do for their own writes: [`Journal::wake_sleepers`] lets it sleep on.
    pub fn stand_by(&self, offset: Offset, at_most: Duration) {
        self.sleep(&self.standby_bell, &self.standing_by, offset, at_most);
    }

    /// Sleeps until the journal reaches `end`, until [`Journal::ring`], or until the time is over. It is for one reader, which
    /// prefers few large batches.
    pub fn wait_for_batch(&self, end: Offset, at_most: Duration) {
        let mut bed = self.bed.lock();
        self.batch_end.store(end.0, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if self.end() < end {
            let _ = self.batch_bell.wait_for(&mut bed, at_most);
        }
        self.batch_end.store(0, Ordering::Relaxed);
    }

    fn sleep(&self, bell: &Condvar, count: &AtomicU32, offset: Offset, at_most: Duration) {
        let mut bed = self.bed.lock();
        count.fetch_add(1, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if self.end() <= offset {
            // The reader looks again, for whatever reason it was woken.
            let _ = bell.wait_for(&mut bed, at_most);
        }
        count.fetch_sub(1, Ordering::Relaxed);
    }

    /// Sets how many bytes are kept for replicas that come back.
    pub fn set_backlog(&self, bytes: usize) {
        let mut tail = self.tail.lock();
        tail.backlog = bytes;
        self.trim_held(&mut tail);
    }

    /// Keeps at least so many bytes too. What exceeds the backlog counts as [surplus](Journal::surplus), and so evicts no key.
    pub fn set_reach(&self, bytes: usize) {
        let mut tail = self.tail.lock();
        tail.reach = bytes;
        self.trim_held(&mut tail);
    }

    /// The end of what was recorded.
    #[inline]
    #[must_use]
    pub fn end(&self) -> Offset {
        self.lanes.end()
    }

    /// From now on the journal remembers where each slot was last changed.
    pub fn keep_slot_ends(&self) {
        if !self.slot_ends.are_kept() {
            let tail = self.lock_alone();
            self.slot_ends.start(tail.end());
        }
    }

    /// How much of the journal the present data of a slot depends on.
    #[inline]
    #[must_use]
    pub fn end_of_slot(&self, slot: u16) -> Offset {
        self.slot_ends.of(slot).unwrap_or_else(|| self.end())
    }

    /// The same for several slots.
    #[must_use]
    pub fn end_of(&self, scope: &Scope) -> Offset {
        match scope {
            Scope::Slots(slots) => {
                slots.iter().map(|slot| self.end_of_slot(*slot)).fold(Offset(0), Offset::max)
            }
            Scope::All => self.end(),
        }
    }

    /// The first offset that can still be read.
    #[must_use]
    pub fn first(&self) -> Offset {
        self.tail.lock().first()
    }

    /// What is recorded from now on belongs to the history of this name.
    pub fn name(&self, id: ReplicationId) {
        let mut tail = self.lock_alone();
        let from = tail.end();
        if tail.names.back().is_some_and(|named| named.id == id) {
            return;
        }
        // Nothing was recorded under the last name.
        tail.names.pop_back_if(|named| named.from == from);
        tail.names.push_back(Named { from, id });
    }

    /// The next effect is preceded by a SELECT: a reader begins here that knows no database.
    pub fn forget_database(&self) {
        self.lock_alone().db = None;
    }

    /// The database that the stream is in at its end; `None`: the next effect selects one.
    #[must_use]
    pub fn database(&self) -> Option<DbIndex> {
        self.tail.lock().db
    }

    /// The parts from an offset on, at most `max` bytes and a part; none at the end.
    ///
    /// # Errors
    /// `OutOfReach` if the bytes are gone, or the offset is beyond the end.
    pub fn read(&self, from: Offset, max: usize) -> Result<Vec<Part>, OutOfReach> {
        self.lock_merged().read(from, max)
    }

    /// Lets go what no reader needs and what exceeds the backlog.
    pub fn trim(&self) {
        self.trim_held(&mut self.tail.lock());
    }

    fn trim_held(&self, tail: &mut Tail) {
        tail.trim();
        self.note_surplus(tail);
    }

    fn note_surplus(&self, tail: &Tail) {
        let copied = tail.readers.iter().map(|reader| reader.copied.load(Ordering::Relaxed));
        let held = tail.memory() + copied.sum::<usize>();
        let surplus = held.saturating_sub(tail.backlog);
        // Every write reads this cache line.
        let publish = |figure: &AtomicUsize, bytes| {
            if figure.load(Ordering::Relaxed) != bytes {
                figure.store(bytes, Ordering::Relaxed);
            }
        };
        publish(&self.surplus, surplus);
        let kept_for = |flag: fn(&Place) -> &AtomicBool| {
            let readers = tail.readers.iter().filter(|it| flag(it).load(Ordering::Relaxed));
            let slowest = readers.map(|reader| reader.at.load(Ordering::Acquire)).min();
            let behind = slowest.map_or(0, |at| tail.open_start.since(Offset(at)));
            usize::try_from(behind).unwrap_or(usize::MAX).min(surplus)
        };
        publish(&self.budgeted, kept_for(|it| &it.is_budgeted));
        publish(&self.paced, kept_for(|it| &it.is_paced));
    }

    /// Bytes held beyond the backlog for the replicas that are online. Up to date after [`Journal::trim`].
    #[inline]
    #[must_use]
    pub fn paced_bytes(&self) -> usize {
        self.paced.load(Ordering::Relaxed)
    }

    /// Bytes held beyond the backlog for the readers that writers are slowed down for. Up to date after [`Journal::trim`].
    #[inline]
    #[must_use]
    pub fn budgeted_bytes(&self) -> usize {
        self.budgeted.load(Ordering::Relaxed)
    }

    /// Bytes held beyond the backlog, for readers that lag behind, and what they were given of what is open.
    #[inline]
    #[must_use]
    pub fn surplus(&self) -> usize {
        self.surplus.load(Ordering::Relaxed)
    }

    /// Memory held now.
    #[must_use]
    pub fn held(&self) -> usize {
        let mut tail = self.tail.lock();
        self.trim_held(&mut tail);
        tail.memory()
    }

    /// Locks the tail, which then has everything that was recorded before this call.
    fn lock_merged(&self) -> MutexGuard<'_, Tail> {
        let mut tail = self.tail.lock();
        if !tail.lanes.is_empty() && tail.end() < self.end() {
            let mut lanes = std::mem::take(&mut tail.lanes);
            self.lanes.merge(&mut lanes, |start, unit| tail.push_merged(start, unit));
            tail.lanes = lanes;
            self.trim_held(&mut tail);
        }
        tail
    }

    /// Locks the tail, which then has everything. Nothing else is recorded until it is unlocked.
    #[inline]
    fn lock_alone(&self) -> MutexGuard<'_, Tail> {
        let mut tail = self.tail.lock();
        if !tail.lanes.is_empty() {
            self.close_lanes(&mut tail);
        }
        tail
    }

    #[cold]
    fn close_lanes(&self, tail: &mut Tail) {
        let mut lanes = std::mem::take(&mut tail.lanes);
        self.lanes.close(&mut lanes, |start, unit| tail.push_merged(start, unit));
        assert!(tail.end() == self.end(), "the lanes held every reserved byte");
        tail.lanes_from = tail.end().plus(CLOSED_BYTES);
        self.trim_held(tail);
    }
}

/// The memory that a block of so many bytes takes: the allocator knows four sizes between a power of two and the next.
fn footprint(len: usize) -> usize {
    /// The place in the queue and the head of what is shared.
    const AROUND: usize = 64;
    len.next_multiple_of((len.next_power_of_two() / 8).max(1)) + AROUND
}

impl Tail {
    fn end(&self) -> Offset {
        self.open_start.plus(self.open.len() as u64)
    }

    fn first(&self) -> Offset {
        self.sealed.front().map_or(self.open_start, |block| block.start)
    }

    fn read(&self, from: Offset, max: usize) -> Result<Vec<Part>, OutOfReach> {
        if from < self.first() || from > self.end() {
            return Err(OutOfReach);
        }
        let after = self.sealed.partition_point(|block| block.start <= from);
        let (mut parts, mut total) = (Vec::new(), 0);
        for block in self.sealed.iter().skip(after.saturating_sub(1)) {
            let skip = usize::try_from(from.since(block.start)).unwrap_or(usize::MAX);
            if skip >= block.bytes.len() {
                continue;
            }
            if total >= max {
                break;
            }
            let part = Part {
                start: block.start.plus(skip as u64),
                block: Arc::clone(&block.bytes),
                from: skip,
            };
            assert!(part.start == from.plus(total as u64), "the journal has no gap");
            total += part.bytes().len();
            parts.push(part);
        }
        let reached = parts.last().map_or(from, Part::end);
        if total < max && reached >= self.open_start && reached < self.end() {
            // A copy: what is open still grows, and is at most a block.
            let skip = usize::try_from(reached.since(self.open_start)).unwrap_or(usize::MAX);
            let Some(bytes) = self.open.get(skip..) else { unreachable!("it is before the end") };
            parts.push(Part { start: reached, block: Arc::new(bytes.to_vec()), from: 0 });
        }
        Ok(parts)
    }

    fn push(&mut self, bytes: &[u8]) {
        self.open.extend_from_slice(bytes);
    }

    #[inline]
    fn push_merged(&mut self, start: Offset, unit: &[u8]) {
        assert!(start == self.end(), "the lanes leave no gap");
        self.push(unit);
        if self.open.len() >= FULL {
            self.seal();
        }
    }

    fn memory(&self) -> usize {
        self.held + self.open.capacity() + self.lanes.memory()
    }

    /// Hides ranges of the next `len` bytes from the AOF.
    fn mark(&mut self, marks: &[StreamOnly], len: usize) {
        let start = self.end();
        for mark in marks {
            // The AOF leaves marked bytes out, so a wrong mark would cost it a write.
            assert!(mark.start.plus(mark.len).0 <= len as u64, "a mark is in its effects");
            self.hide(StreamOnly { start: start.plus(mark.start.0), ..mark.clone() });
        }
    }

    fn hide(&mut self, mark: StreamOnly) {
        let free_from = self.stream_only.back().map(|last| last.start.plus(last.len));
        assert!(free_from <= Some(mark.start), "marks are in order and do not overlap");
        self.stream_only.push_back(mark);
    }

    /// What follows is in this database.
    #[inline]
    fn select(&mut self, db: DbIndex) {
        if self.db != Some(db) {
            self.db = Some(db);
            appending::encode_select(&mut self.open, db);
        }
    }

    /// Copies what is open into a block of its own. Effects are written into the same memory over and over, which
    /// stays in the nearest caches: fresh memory made each of them wait for it when its lock was let go, which costs
    /// several times this copy.
    #[cold]
    fn seal(&mut self) {
        if self.open.is_empty() {
            return;
        }
        // A huge effect is not copied, but the room that it did not fill is released.
        let bytes = match self.open.len() {
            ..OPEN_MAX => self.open.as_slice().to_vec(),
            OPEN_MAX.. => {
                let mut bytes = std::mem::replace(&mut self.open, Vec::with_capacity(BLOCK));
                bytes.shrink_to_fit();
                bytes
            }
        };
        self.open.clear();
        self.push_block(bytes);
    }

    /// Appends a whole block while nothing is open.
    fn push_block(&mut self, bytes: Vec<u8>) {
        let start = self.open_start;
        self.open_start = start.plus(bytes.len() as u64);
        self.held += footprint(bytes.len());
        self.sealed.push_back(Block { start, bytes: Arc::new(bytes) });
    }

    /// Where the slowest reader is.
    fn needed(&mut self) -> Offset {
        self.readers.retain(|reader| reader.is_taken());
        let slowest = self.readers.iter().map(|reader| reader.at.load(Ordering::Acquire)).min();
        slowest.map_or(self.end(), Offset)
    }

    /// Releases blocks that no reader needs and that exceed the backlog.
    fn trim(&mut self) {
        let needed = self.needed();
        while let Some(block) = self.sealed.front() {
            let end = block.start.plus(block.bytes.len() as u64);
            // A huge effect ends its block, and at most `FULL` bytes precede it there. A replica resumes between two
            // effects, so it needs either nothing of this block or more than the backlog is to hold.
            let kept = match block.bytes.len() {
                ..OPEN_MAX => self.end().since(end),
                OPEN_MAX.. => self.end().since(block.start).saturating_sub(FULL as u64),
            };
            if end > needed || kept < self.backlog.max(self.reach) as u64 {
                break;
            }
            self.held -= footprint(block.bytes.len());
            self.sealed.pop_front();
        }
        let first = self.first();
        while self.stream_only.front().is_some_and(|range| range.start < first) {
            self.stream_only.pop_front();
        }
        while self.names.get(1).is_some_and(|named| named.from <= first) {
            self.names.pop_front();
        }
    }
}

#[cfg(test)]
#[path = "journal_tests.rs"]
mod tests;
