//! The segments: appending, reading, counting live bytes, and choosing what to compact. It does not know who refers to an
//! entry. Each such reference is counted by [`Storage::retain`], and a segment is deleted only when none is left.
//!
//! | Share of the limit | Meaning |
//! |---|---|
//! | 1/64 | The size of a segment |
//! | 80 % in live entries | The storage is full. Beyond that, compaction would rewrite most of what it reads. |
//! | The last four segments | Room that only compaction may use |

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use parking_lot::{Mutex, RwLock};

use crate::disk::{Disk, File};
use crate::entry::{self, Address, BLOCK, Batch, Entry, HEAD};

const SEGMENTS_MAX: u16 = 4096;
/// Segments grow beyond 64 MiB only to keep their number near this, because each is an open file.
const SEGMENTS_USUAL_MAX: u64 = 1024;
const SEGMENT_BYTES_MAX: u64 = 1 << 30;
const RESERVED_SEGMENTS: u64 = 4;
const FULL_PERCENT: u64 = 80;
/// A segment is compacted below this share of live bytes. Each byte is then written twice at most, on average.
const SPARSE_PERCENT: u64 = 50;
/// The same while room is short.
const SPARSE_IN_NEED_PERCENT: u64 = 95;
/// The usual size of a write, and of a read of compaction.
const PIECE_BYTES: u64 = 1 << 20;
/// A larger batch gets a segment of its own, which is never worth compacting, unless that would make too many files.
const SHARING_BYTES_MAX: u64 = 16 << 20;

/// Why a batch was not written.
#[derive(Debug)]
pub enum WriteError {
    /// The files have reached the limit. Compaction may make room.
    NoRoom,
    /// The disk refused.
    Disk(io::Error),
}

/// Why an entry was not read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// The disk reported this error, or did not answer. Another try may succeed.
    Disk(String),
    /// The disk returns other bytes than were written.
    Damaged,
}

/// The sizes of the moment, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The most that the files may take.
    pub limit: u64,
    /// What they take.
    pub files: u64,
    /// The entries that are still referred to.
    pub live: u64,
    /// The number of files.
    pub segments: u64,
}

struct Segment {
    number: u16,
    serial: u64,
    file: Box<dyn File>,
    size: AtomicU64,
    /// Batches are still appended to it.
    is_open: AtomicBool,
    /// Batches whose entries are about to be retained.
    placing: AtomicUsize,
    /// It is not compacted before this moment.
    rests_until: AtomicU64,
    /// It has a damaged entry, so all others are to be checked and moved.
    is_suspect: AtomicBool,
}

#[derive(Default)]
struct Cell {
    live: AtomicU64,
    segment: RwLock<Option<Arc<Segment>>>,
}

/// The segment that one kind of writer appends to.
type Stream = Mutex<Option<Arc<Segment>>>;

/// All segments of a server.
pub struct Storage {
    disk: Box<dyn Disk>,
    cells: Box<[Cell]>,
    /// Entries that survive a compaction tend to live long, so they do not share segments with new ones.
    fresh: Stream,
    compacted: Stream,
    next_serial: AtomicU64,
    limit: AtomicU64,
    files: AtomicU64,
    live: AtomicU64,
    segments: AtomicU64,
    writing: AtomicU64,
    is_full: AtomicBool,
    /// The last batch of new values found no room.
    lacks_room: AtomicBool,
}

/// An entry in its open file. It stays readable even if its segment is deleted meanwhile.
#[derive(Clone)]
pub struct Location {
    segment: Arc<Segment>,
    /// Its address at the time.
    pub address: Address,
}

/// A batch on disk. Its segment is kept for as long as this lives, so that its entries can be retained.
pub struct Placed {
    segment: Arc<Segment>,
    /// The addresses of the entries, in their order.
    pub addresses: Vec<Address>,
}

/// The scan of a segment whose live entries are to be moved.
pub struct Compaction {
    segment: Arc<Segment>,
    position: u64,
    /// The size that the files may reach meanwhile.
    ceiling: u64,
}

impl Storage {
    /// Empty storage whose files may take `limit` bytes.
    pub fn new(disk: Box<dyn Disk>, limit: u64) -> Storage {
        let storage = Storage {
            disk,
            cells: (0..SEGMENTS_MAX).map(|_| Cell::default()).collect(),
            fresh: Mutex::default(),
            compacted: Mutex::default(),
            next_serial: AtomicU64::new(1),
            limit: AtomicU64::new(0),
            files: AtomicU64::new(0),
            live: AtomicU64::new(0),
            segments: AtomicU64::new(0),
            writing: AtomicU64::new(0),
            is_full: AtomicBool::new(false),
            lacks_room: AtomicBool::new(false),
        };
        storage.set_limit(limit);
        storage
    }

    /// Changes the limit. Files above it shrink as their entries are released.
    pub fn set_limit(&self, limit: u64) {
        self.limit.store(limit.min(u64::from(SEGMENTS_MAX) * SEGMENT_BYTES_MAX), Relaxed);
    }

    /// The sizes of the moment.
    pub fn usage(&self) -> Usage {
        let [limit, files, live, segments] =
            [&self.limit, &self.files, &self.live, &self.segments].map(|it| it.load(Relaxed));
        Usage { limit, files, live, segments }
    }

    /// Whether so much is live that no new values should come. It ends one percent of the limit lower than it begins.
    pub fn is_full(&self) -> bool {
        let (Usage { limit, live, .. }, was_full) = (self.usage(), self.is_full.load(Relaxed));
        let is_full = live >= limit / 100 * (FULL_PERCENT - u64::from(was_full));
        if is_full != was_full {
            self.is_full.store(is_full, Relaxed);
        }
        is_full
    }

    /// The bytes of the batches that wait for the disk.
    pub fn writing_bytes(&self) -> usize {
        to_usize(self.writing.load(Relaxed))
    }

    /// The live bytes at which it is full.
    pub fn live_max(&self) -> u64 {
        self.limit.load(Relaxed) / 100 * FULL_PERCENT
    }

    /// The size at which a batch should be written.
    pub fn batch_bytes(&self) -> usize {
        to_usize((self.segment_bytes() / 2).min(PIECE_BYTES))
    }

    /// The most that a key and its value may take together, beside the entries that are live now.
    pub fn entry_bytes_max(&self) -> usize {
        let (Usage { limit, live, .. }, segment_bytes) = (self.usage(), self.segment_bytes());
        // Compaction leaves a twentieth of garbage, and the open segments.
        let taken = live + live / 19 + (RESERVED_SEGMENTS + 2) * segment_bytes;
        to_usize(limit.saturating_sub(taken).max(2 * segment_bytes).min(SEGMENT_BYTES_MAX))
    }

    fn segment_bytes(&self) -> u64 {
        let limit = self.limit.load(Relaxed);
        (limit / 64)
            .clamp(64 << 10, 64 << 20)
            .max(limit / SEGMENTS_USUAL_MAX)
            .min(SEGMENT_BYTES_MAX)
    }

    /// Counts a reference to an entry. The caller holds another one, or the entry's [`Placed`].
    #[inline]
    pub fn retain(&self, address: Address) {
        self.cell(address.segment).live.fetch_add(address.len.into(), SeqCst);
        self.live.fetch_add(address.len.into(), Relaxed);
    }

    /// Ends such a reference.
    #[inline]
    pub fn release(&self, address: Address) {
        let before = self.cell(address.segment).live.fetch_sub(address.len.into(), SeqCst);
        assert!(before >= address.len.into(), "an entry is released once for each retain");
        self.live.fetch_sub(address.len.into(), Relaxed);
    }

    /// Leaves a counted reference out of the live bytes of [`Usage`], or takes it in again. It keeps its segment all the while.
    pub fn count_as_copy(&self, address: Address, is_copy: bool) {
        match is_copy {
            true => self.live.fetch_sub(address.len.into(), Relaxed),
            false => self.live.fetch_add(address.len.into(), Relaxed),
        };
    }

    /// Finds an entry to which the caller holds a reference.
    pub fn locate(&self, address: Address) -> Location {
        let Some(segment) = self.cell(address.segment).segment.read().clone() else {
            unreachable!("a segment with a live entry was deleted")
        };
        Location { segment, address }
    }

    /// Whether the segment of a location still exists, so that its address means the same entry.
    pub fn has(&self, location: &Location) -> bool {
        let segment = self.cell(location.address.segment).segment.read();
        segment.as_ref().is_some_and(|segment| Arc::ptr_eq(segment, &location.segment))
    }

    /// Writes new values.
    ///
    /// # Errors
    /// If there is no room, or the disk fails. No entry of the batch has an address then.
    pub fn append(&self, batch: &mut Batch) -> Result<Placed, WriteError> {
        let reserve = RESERVED_SEGMENTS * self.segment_bytes();
        let ceiling = self.limit.load(Relaxed).saturating_sub(reserve);
        let placed = self.write(&self.fresh, batch, ceiling);
        self.lacks_room.store(matches!(placed, Err(WriteError::NoRoom)), Relaxed);
        placed
    }

    /// Writes entries that a compaction has found alive.
    ///
    /// # Errors
    /// As [`Storage::append`].
    pub fn append_moved(&self, from: &Compaction, batch: &mut Batch) -> Result<Placed, WriteError> {
        self.write(&self.compacted, batch, from.ceiling)
    }

    fn write(
        &self,
        stream: &Stream,
        batch: &mut Batch,
        ceiling: u64,
    ) -> Result<Placed, WriteError> {
        let len = batch.len().next_multiple_of(BLOCK) as u64;
        let shared_max = SHARING_BYTES_MAX.max(self.limit.load(Relaxed) / SEGMENTS_USUAL_MAX);
        if len <= shared_max.min(self.segment_bytes()) {
            return self.write_to(&mut stream.lock(), batch, ceiling);
        }
        let mut own = None;
        let placed = self.write_to(&mut own, batch, ceiling);
        close_if(&mut own, |_| true);
        placed
    }

    fn write_to(
        &self,
        stream: &mut Option<Arc<Segment>>,
        batch: &mut Batch,
        ceiling: u64,
    ) -> Result<Placed, WriteError> {
        let len = batch.len().next_multiple_of(BLOCK) as u64;
        let grown = |files: u64| Some(files + len).filter(|files| *files <= ceiling);
        self.files.fetch_update(SeqCst, SeqCst, grown).map_err(|_| WriteError::NoRoom)?;
        close_if(stream, |open| {
            open.size.load(Relaxed) + len > self.segment_bytes() || open.is_suspect.load(Relaxed)
        });
        let segment = match stream.clone().map_or_else(|| self.create(), Ok) {
            Ok(segment) => Arc::clone(stream.insert(segment)),
            Err(error) => {
                self.files.fetch_sub(len, SeqCst);
                return Err(error);
            }
        };
        let base = segment.size.fetch_add(len, SeqCst);
        let written = batch.write((segment.serial, base), |offset, bytes| {
            self.writing.fetch_add(bytes.len() as u64, Relaxed);
            let written = segment.file.write_at(offset, bytes);
            self.writing.fetch_sub(bytes.len() as u64, Relaxed);
            written
        });
        if let Err(error) = written {
            // Nothing may follow bytes of unknown content.
            close_if(stream, |_| true);
            return Err(WriteError::Disk(error));
        }
        let addresses =
            batch.spans().iter().map(|it| segment.address(base + it.start as u64, it.len()));
        let addresses = addresses.collect();
        segment.placing.fetch_add(1, SeqCst);
        Ok(Placed { segment, addresses })
    }

    fn create(&self) -> Result<Arc<Segment>, WriteError> {
        let serial = self.next_serial.fetch_add(1, Relaxed);
        let file = self.disk.create(serial).map_err(WriteError::Disk)?;
        for (number, cell) in (0..SEGMENTS_MAX).zip(&self.cells) {
            let mut place = cell.segment.write();
            if place.is_none() {
                self.segments.fetch_add(1, Relaxed);
                return Ok(Arc::clone(place.insert(Arc::new(Segment {
                    number,
                    serial,
                    file,
                    size: AtomicU64::new(0),
                    is_open: AtomicBool::new(true),
                    placing: AtomicUsize::new(0),
                    rests_until: AtomicU64::new(0),
                    is_suspect: AtomicBool::new(false),
                }))));
            }
        }
        self.disk.remove(serial).map_err(WriteError::Disk)?;
        Err(WriteError::NoRoom)
    }

    /// Deletes the segments without a live entry. Only one thread may call this at a time.
    ///
    /// # Errors
    /// The disk's. That segment is tried again by the next call.
    pub fn delete_unused(&self) -> io::Result<()> {
        for stream in [&self.fresh, &self.compacted] {
            if let Some(mut stream) = stream.try_lock() {
                close_if(&mut stream, |open| self.is_unused(open) || open.is_suspect.load(Relaxed));
            }
        }
        for segment in self.closed().filter(|segment| self.is_unused(segment)) {
            match self.disk.remove(segment.serial) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            *self.cell(segment.number).segment.write() = None;
            self.files.fetch_sub(segment.size.load(SeqCst), SeqCst);
            self.segments.fetch_sub(1, Relaxed);
        }
        Ok(())
    }

    /// Ends the appending to the open segments, so that they can be compacted.
    pub fn close_open_segments(&self) {
        for stream in [&self.fresh, &self.compacted] {
            close_if(&mut stream.lock(), |_| true);
        }
    }

    /// The segment that should be compacted next, if any. `now` is in the unit of [`Compaction::rest_until`].
    pub fn plan(&self, now: u64) -> Option<Compaction> {
        let (Usage { limit, files, .. }, segment_bytes) = (self.usage(), self.segment_bytes());
        let is_in_need = self.lacks_room.load(Relaxed)
            || files + (RESERVED_SEGMENTS + 1) * segment_bytes > limit;
        let sparse = if is_in_need { SPARSE_IN_NEED_PERCENT } else { SPARSE_PERCENT };
        let live_percent = |segment: &Segment| match segment.is_suspect.load(Relaxed) {
            true => 0,
            false => self.live_in(segment) * 100 / segment.size.load(Relaxed).max(1),
        };
        let is_due = |segment: &Arc<Segment>| {
            segment.rests_until.load(Relaxed) <= now
                && segment.placing.load(SeqCst) == 0
                && self.live_in(segment) > 0
        };
        let segment = self.closed().filter(is_due).min_by_key(|it| live_percent(it))?;
        // Files above a limit that was lowered can shrink only by growing first.
        let needed = self.live_in(&segment) + segment_bytes;
        let ceiling = if files > limit { files + needed } else { limit };
        (live_percent(&segment) < sparse).then_some(Compaction { segment, position: 0, ceiling })
    }

    fn closed(&self) -> impl Iterator<Item = Arc<Segment>> {
        let all = self.cells.iter().filter_map(|cell| cell.segment.read().clone());
        all.take(to_usize(self.segments.load(Relaxed))).filter(|it| !it.is_open.load(SeqCst))
    }

    /// The order matters: entries are retained before their batch stops counting.
    fn is_unused(&self, segment: &Segment) -> bool {
        segment.placing.load(SeqCst) == 0 && self.live_in(segment) == 0
    }

    fn live_in(&self, segment: &Segment) -> u64 {
        self.cell(segment.number).live.load(SeqCst)
    }

    #[inline]
    fn cell(&self, number: u16) -> &Cell {
        let cell = self.cells.get(usize::from(number));
        cell.unwrap_or_else(|| unreachable!("an address names a segment"))
    }
}

fn close_if(stream: &mut Option<Arc<Segment>>, is_done: impl FnOnce(&Segment) -> bool) {
    if let Some(segment) = stream.take_if(|open| is_done(open)) {
        segment.is_open.store(false, SeqCst);
    }
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

impl Segment {
    fn address(&self, offset: u64, len: usize) -> Address {
        let (Ok(offset), Ok(len)) = (u32::try_from(offset), u32::try_from(len)) else {
            unreachable!("a segment is smaller than 4 GiB")
        };
        Address { segment: self.number, offset, len }
    }

    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, ReadError> {
        self.file.read_at(offset, len).map_err(|error| ReadError::Disk(error.to_string()))
    }
}

impl Drop for Placed {
    fn drop(&mut self) {
        self.segment.placing.fetch_sub(1, SeqCst);
    }
}

impl Location {
    /// The serial number of its segment and its offset, which no other entry ever has.
    pub fn id(&self) -> (u64, u32) {
        (self.segment.serial, self.address.offset)
    }

    /// Reads the value. Bad bytes are read a second time, because they may have been damaged only on their way.
    ///
    /// # Errors
    /// If the disk fails, or the entry is not the intact one of this key. The whole segment is then due for compaction.
    pub fn read(&self, key: &[u8]) -> Result<Vec<u8>, ReadError> {
        let Address { offset, len, .. } = self.address;
        for _ in 0..2 {
            let mut bytes = self.segment.read(offset.into(), len as usize)?;
            if self.value_in(&bytes, key).is_some() {
                bytes.drain(..HEAD + key.len());
                return Ok(bytes);
            }
        }
        self.segment.is_suspect.store(true, Relaxed);
        Err(ReadError::Damaged)
    }

    /// Whether an entry follows so closely that one read of both is cheaper than two.
    pub fn is_near(&self, next: &Location) -> bool {
        const GAP_MAX: u32 = 32 << 10;
        let end = self.address.offset + self.address.len;
        self.segment.serial == next.segment.serial
            && (self.address.offset..=end + GAP_MAX).contains(&next.address.offset)
    }

    /// Reads the values of these keys at once. Each location must be [near](Self::is_near) the one before it.
    pub fn read_run(run: &[(Location, &[u8])]) -> Vec<Result<Vec<u8>, ReadError>> {
        let [(first, _), .., (last, _)] = run else {
            return run.iter().map(|(location, key)| location.read(key)).collect();
        };
        let start = first.address.offset;
        let len = last.address.offset + last.address.len - start;
        let bytes = first.segment.read(start.into(), len as usize).unwrap_or_default();
        let one = |(location, key): &(Location, &[u8])| {
            let own = bytes.get((location.address.offset - start) as usize..);
            let own = own.and_then(|own| own.get(..location.address.len as usize));
            // A bad sector must fail only the entries in it.
            let value = own.and_then(|own| location.value_in(own, key));
            value.map_or_else(|| location.read(key), |value| Ok(value.to_vec()))
        };
        run.iter().map(one).collect()
    }

    fn value_in<'b>(&self, bytes: &'b [u8], key: &[u8]) -> Option<&'b [u8]> {
        let entry = entry::decode(bytes, self.segment.serial, self.address.offset.into())?;
        (entry.key == key).then_some(entry.value)
    }
}

impl Compaction {
    /// The number of the segment.
    pub fn segment(&self) -> u16 {
        self.segment.number
    }

    /// Reads the next part of the segment, and shows its entries, alive or not. False if the scan had ended.
    ///
    /// # Errors
    /// If the disk fails or an entry is damaged. The entries behind it can then be found only by their addresses.
    pub fn step(&mut self, mut visit: impl FnMut(Address, Entry<'_>)) -> Result<bool, ReadError> {
        let (segment, start) = (&*self.segment, self.position);
        let left = segment.size.load(SeqCst).saturating_sub(start);
        if left == 0 {
            return Ok(false);
        }
        let mut bytes = segment.read(start, to_usize(left.min(PIECE_BYTES)))?;
        if let Some(len) = entry::claimed_len(&bytes).filter(|len| *len > bytes.len()) {
            if len as u64 > left {
                return Err(ReadError::Damaged);
            }
            bytes = segment.read(start, len)?;
        }
        while let Some(rest @ [first, ..]) = bytes.get(to_usize(self.position - start)..) {
            if *first == 0 {
                let next = (self.position + 1).next_multiple_of(BLOCK as u64);
                // A batch ends with less than a block of zeros, so anything else has replaced entries.
                let is_padding = !self.position.is_multiple_of(BLOCK as u64)
                    && rest.iter().take(to_usize(next - self.position)).all(|byte| *byte == 0);
                if !is_padding {
                    return Err(ReadError::Damaged);
                }
                self.position = next;
                continue;
            }
            let Some(own) = entry::claimed_len(rest).and_then(|len| rest.get(..len)) else { break };
            let entry = entry::decode(own, segment.serial, self.position);
            visit(segment.address(self.position, own.len()), entry.ok_or(ReadError::Damaged)?);
            self.position += own.len() as u64;
        }
        if self.position > start { Ok(true) } else { Err(ReadError::Damaged) }
    }

    /// Ends the compaction. If entries are left, such as those of a snapshot, the next one begins at this moment or later.
    pub fn rest_until(self, moment: u64) {
        self.segment.rests_until.store(moment, Relaxed);
    }
}
