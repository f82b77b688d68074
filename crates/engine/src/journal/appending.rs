//! Appending to the journal: under its lock, or through the thread's lane where several threads write.

use larder_base::replication::Offset;
use larder_protocol::encode::encode_command;
use larder_store::DbIndex;
use larder_store::per_thread::own_shard;
use parking_lot::MutexGuard;

use super::lanes::Writer;
use super::{FULL, Journal, OPEN_MAX, Scope, StreamOnly, Tail};

/// A longer unit is appended under the journal's lock, which saves a copy and keeps the lanes small.
const LANE_UNIT_MAX: usize = 16 * 1024;
/// The writer whose unit crosses a multiple of this offset merges the lanes, which bounds them even without readers.
const MERGE_BYTES: u64 = 32 * 1024;

/// Where a unit is written.
enum Entrance<'j> {
    Lane(Writer<'j>),
    /// All lanes are closed.
    Tail(MutexGuard<'j, Tail>),
}

impl Journal {
    /// Records effects on one database, which end up next to each other. Returns the end: what the reply to
    /// their command depends on. Call it while the slots of the effects are locked.
    pub fn append(&self, db: DbIndex, effects: &[u8]) -> Offset {
        self.append_marked(db, effects, &[], || Scope::All)
    }

    /// The same with the slots that the effects change, and the ranges that are for replicas only. The ranges count from
    /// the first byte of `effects`.
    pub fn append_marked(
        &self,
        db: DbIndex,
        effects: &[u8],
        marks: &[StreamOnly],
        scope: impl FnOnce() -> Scope,
    ) -> Offset {
        if marks.is_empty() {
            return self.append_plain(
                db,
                || effects.len(),
                |out| out.extend_from_slice(effects),
                scope,
            );
        }
        let mut tail = self.lock_alone();
        tail.select(db);
        tail.mark(marks, effects.len());
        tail.push(effects);
        self.slot_ends.note(tail.end(), scope);
        self.finish(tail)
    }

    /// The same between MULTI and EXEC. A large transaction becomes a block without a second copy.
    pub fn append_transaction(
        &self,
        db: DbIndex,
        mut effects: Vec<u8>,
        marks: &[StreamOnly],
        scope: impl FnOnce() -> Scope,
    ) -> Offset {
        if marks.is_empty() && effects.len() <= LANE_UNIT_MAX {
            let write = |out: &mut Vec<u8>| {
                encode_command(out, &[b"MULTI"]);
                out.extend_from_slice(&effects);
                encode_command(out, &[b"EXEC"]);
            };
            return self.append_plain(db, || effects.len(), write, scope);
        }
        let mut tail = self.lock_alone();
        tail.select(db);
        encode_command(&mut tail.open, &[b"MULTI"]);
        tail.mark(marks, effects.len());
        if effects.len() < OPEN_MAX {
            tail.push(&effects);
        } else {
            // A block holds whole units, so what is open goes in front.
            effects.splice(..0, tail.open.drain(..));
            tail.open = effects;
        }
        encode_command(&mut tail.open, &[b"EXEC"]);
        self.slot_ends.note(tail.end(), scope);
        self.finish(tail)
    }

    /// The same with one request, which is written where it is to lie.
    #[inline]
    pub fn append_request(
        &self,
        db: DbIndex,
        request: &[&[u8]],
        scope: impl FnOnce() -> Scope,
    ) -> Offset {
        /// About what the protocol adds to an argument.
        const FRAME: usize = 8;
        let len = || request.iter().map(|arg| arg.len() + FRAME).sum();
        self.append_plain(db, len, |out| encode_command(out, request), scope)
    }

    /// Records bytes as they came from a primary; after them the stream is in this database.
    pub fn append_raw(&self, db: DbIndex, bytes: &[u8]) -> Offset {
        let mut tail = self.lock_alone();
        tail.db = Some(db);
        tail.push(bytes);
        self.slot_ends.note(tail.end(), || Scope::All);
        self.finish(tail)
    }

    /// Records bytes for replicas only.
    pub fn append_stream_only(&self, bytes: &[u8]) -> Offset {
        let mut tail = self.lock_alone();
        let mark = StreamOnly { start: tail.end(), len: bytes.len() as u64, for_aof: None };
        tail.hide(mark);
        tail.push(bytes);
        self.finish(tail)
    }

    /// Appends a unit without marks, of about `len` bytes, which `write` adds to a buffer.
    #[inline(always)]
    fn append_plain(
        &self,
        db: DbIndex,
        len: impl FnOnce() -> usize,
        write: impl FnOnce(&mut Vec<u8>),
        scope: impl FnOnce() -> Scope,
    ) -> Offset {
        let uncontended = if self.lanes.is_any_open() { None } else { self.tail.try_lock() };
        let entrance = match uncontended.filter(|tail| tail.lanes.is_empty()) {
            Some(tail) => Entrance::Tail(tail),
            None => self.enter_beside_others(db, len()),
        };
        match entrance {
            Entrance::Tail(mut tail) => {
                tail.select(db);
                write(&mut tail.open);
                self.slot_ends.note(tail.end(), scope);
                self.finish(tail)
            }
            Entrance::Lane(mut lane) => {
                let [start, end] = lane.append(write);
                self.slot_ends.note(end, scope);
                drop(lane);
                if start.0 / MERGE_BYTES != end.0 / MERGE_BYTES {
                    drop(self.lock_merged());
                }
                end
            }
        }
    }

    fn enter_beside_others(&self, db: DbIndex, len: usize) -> Entrance<'_> {
        // An empty unit has no offset of its own to be merged by.
        if !(1..=LANE_UNIT_MAX).contains(&len) {
            return Entrance::Tail(self.lock_alone());
        }
        if let Some(lane) = self.lanes.enter(own_shard(), db) {
            return Entrance::Lane(lane);
        }
        let mut tail = self.tail.lock();
        if tail.db == Some(db) && tail.end() >= tail.lanes_from {
            return Entrance::Lane(self.lanes.open(&mut tail.lanes, own_shard(), db));
        }
        if !tail.lanes.is_empty() {
            self.close_lanes(&mut tail);
        }
        Entrance::Tail(tail)
    }

    #[inline]
    fn finish(&self, mut tail: MutexGuard<'_, Tail>) -> Offset {
        let end = tail.end();
        debug_assert!(end >= self.end(), "the journal only grows");
        if tail.open.len() >= FULL {
            tail.seal();
            self.trim_held(&mut tail);
        }
        self.lanes.set_end(&tail.lanes, end);
        end
    }
}
