//! Appending to the journal: under its lock, or through the thread's lane where several threads write.
//!
//! While lanes are open, the stream stays in one database between units. A unit for another one selects that itself, and selects
//! the first again at its end.

use std::cell::Cell;

use larder_base::number;
use larder_base::replication::Offset;
use larder_protocol::encode::encode_command;
use larder_store::DbIndex;
use larder_store::per_thread::own_shard;
use parking_lot::MutexGuard;

use super::lanes::Writer;
use super::{FULL, Journal, OPEN_MAX, Scope, StreamOnly, Tail};

/// A longer unit becomes a block of its own when several threads write, which saves a copy and keeps the lanes small.
const LANE_UNIT_MAX: usize = 16 * 1024;
/// The writer whose unit crosses a multiple of this offset merges the lanes, which bounds them even without readers.
const MERGE_BYTES: u64 = 32 * 1024;
/// If so many of those units in a row are for another database than the stream's, the lanes close so that the stream can move.
const OTHER_DATABASE_MERGES_MAX: u32 = 32;

thread_local! {
    /// See [`Journal::take_appended`].
    static HAS_APPENDED: Cell<bool> = const { Cell::new(false) };
}

/// Where a unit is written.
enum Entrance<'j> {
    Lane(Writer<'j>),
    /// All lanes are closed.
    Tail(MutexGuard<'j, Tail>),
    /// Into a buffer of its own, without any lock.
    Block(usize),
}

impl Journal {
    /// Whether the calling thread has appended anything since it last asked.
    #[inline]
    pub fn take_appended(&self) -> bool {
        HAS_APPENDED.replace(false)
    }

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
        if marks.is_empty() && effects.len() < OPEN_MAX {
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
        let mut tail = self.tail.lock();
        let is_reserved = self.reserve_between_lanes(&mut tail, bytes.len());
        let mark = StreamOnly { start: tail.end(), len: bytes.len() as u64, for_aof: None };
        tail.hide(mark);
        tail.push(bytes);
        if is_reserved { self.finish_reserved(&mut tail) } else { self.finish(tail) }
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
            Entrance::Lane(lane) => self.append_in_lane(lane, db, write, scope),
            Entrance::Block(len) => {
                // The length is an estimate, and growing the buffer would copy it.
                let mut unit = Vec::with_capacity(len + len / 64);
                write(&mut unit);
                self.append_block(db, unit, scope)
            }
        }
    }

    fn enter_beside_others(&self, db: DbIndex, len: usize) -> Entrance<'_> {
        match len {
            // An empty unit has no offset of its own to be merged by.
            0 => return Entrance::Tail(self.lock_alone()),
            1..=LANE_UNIT_MAX => {}
            _ => return Entrance::Block(len),
        }
        if let Some(lane) = self.lanes.enter(own_shard()) {
            return Entrance::Lane(lane);
        }
        let mut tail = self.tail.lock();
        let may_open = |home| home == db || !tail.lanes.is_empty();
        match tail.db.filter(|home| may_open(*home) && tail.end() >= tail.lanes_from) {
            Some(home) => Entrance::Lane(self.lanes.open(&mut tail.lanes, own_shard(), home)),
            None => {
                if !tail.lanes.is_empty() {
                    self.close_lanes(&mut tail);
                }
                Entrance::Tail(tail)
            }
        }
    }

    #[inline(always)]
    fn append_in_lane(
        &self,
        mut lane: Writer<'_>,
        db: DbIndex,
        write: impl FnOnce(&mut Vec<u8>),
        scope: impl FnOnce() -> Scope,
    ) -> Offset {
        let home = Some(lane.db).filter(|home| *home != db);
        let [start, end] = lane.append(|out| {
            home.inspect(|_| encode_select(out, db));
            write(out);
            home.inspect(|home| encode_select(out, *home));
        });
        self.slot_ends.note(end, scope);
        drop(lane);
        HAS_APPENDED.set(true);
        if start.0 / MERGE_BYTES != end.0 / MERGE_BYTES {
            self.merge_after_unit(home.is_some());
        }
        end
    }

    #[inline(never)]
    fn merge_after_unit(&self, is_for_other_database: bool) {
        let mut tail = self.lock_merged();
        tail.other_database_merges =
            if is_for_other_database { tail.other_database_merges + 1 } else { 0 };
        if tail.other_database_merges > OTHER_DATABASE_MERGES_MAX && !tail.lanes.is_empty() {
            tail.other_database_merges = 0;
            self.close_lanes(&mut tail);
        }
    }

    /// Appends a long unit without copying it, so that the lock is held only briefly.
    #[inline(always)]
    fn append_block(
        &self,
        db: DbIndex,
        mut unit: Vec<u8>,
        scope: impl FnOnce() -> Scope,
    ) -> Offset {
        unit.shrink_to_fit();
        let mut tail = self.tail.lock();
        let (mut before, mut after) = (Vec::new(), Vec::new());
        match tail.db.filter(|_| !tail.lanes.is_empty()) {
            None => tail.select(db),
            Some(home) if home == db => {}
            Some(home) => {
                encode_select(&mut before, db);
                encode_select(&mut after, home);
            }
        }
        let is_reserved =
            self.reserve_between_lanes(&mut tail, before.len() + unit.len() + after.len());
        tail.push(&before);
        tail.seal();
        tail.push_block(unit);
        tail.push(&after);
        self.slot_ends.note(tail.end(), scope);
        self.trim_held(&mut tail);
        if is_reserved { self.finish_reserved(&mut tail) } else { self.finish(tail) }
    }

    /// If lanes are open, reserves so many bytes at the end of the tail, and returns true.
    fn reserve_between_lanes(&self, tail: &mut Tail, len: usize) -> bool {
        if tail.lanes.is_empty() {
            return false;
        }
        let mut lanes = std::mem::take(&mut tail.lanes);
        self.lanes.reserve(&mut lanes, len, |start, unit| tail.push_merged(start, unit));
        tail.lanes = lanes;
        true
    }

    #[inline]
    fn finish(&self, mut tail: MutexGuard<'_, Tail>) -> Offset {
        let end = self.finish_reserved(&mut tail);
        debug_assert!(end >= self.end(), "the journal only grows");
        self.lanes.set_end(&tail.lanes, end);
        end
    }

    /// Ends a unit in the tail, and leaves the journal's end alone.
    #[inline]
    fn finish_reserved(&self, tail: &mut Tail) -> Offset {
        HAS_APPENDED.set(true);
        if tail.open.len() >= FULL {
            tail.seal();
            self.trim_held(tail);
        }
        tail.end()
    }
}

pub(super) fn encode_select(out: &mut Vec<u8>, db: DbIndex) {
    encode_command(out, &[&b"SELECT"[..], number::decimal(db.0.into()).as_bytes()]);
}
