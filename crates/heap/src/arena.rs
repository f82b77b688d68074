//! Arenas: sets of chunks, each behind a lock.
//!
//! All threads begin in the first arena, and a thread moves on only when it finds its arena locked. Memory is therefore
//! spread over as many arenas as there are threads that allocate at the same time, up to a limit.
#![allow(unsafe_code)]
#![expect(clippy::indexing_slicing, reason = "the numbers of arenas are below ARENAS")]

use std::cell::Cell;
use std::ptr::NonNull;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use parking_lot::{Mutex, MutexGuard};

use crate::blocks::Blocks;
use crate::chunk::{CHUNK, Chunk, Kind};
use crate::footprint;
use crate::slabs::{self, Slabs};
use crate::stash::{self, Stash};

const ARENAS: usize = 64;
/// An arena with this much free space is tried before another one grows.
const SPARE_MIN: usize = 8 * CHUNK;

struct FreeSpace {
    slabs: Slabs,
    blocks: Blocks,
    stash: Stash,
}

// SAFETY: its lists point into the arena's chunks and to freed objects, which only the holder of the lock changes.
unsafe impl Send for FreeSpace {}

/// The counters are written under the lock, and read without it.
#[repr(C, align(128))]
struct Arena {
    used: AtomicUsize,
    /// Bytes that were freed into its stash, and that their owners still count as used.
    stashed: AtomicUsize,
    chunks: AtomicUsize,
    space: Mutex<FreeSpace>,
}

static ALL: [Arena; ARENAS] = [const {
    Arena {
        used: AtomicUsize::new(0),
        stashed: AtomicUsize::new(0),
        chunks: AtomicUsize::new(0),
        space: Mutex::new(FreeSpace {
            slabs: Slabs::EMPTY,
            blocks: Blocks::EMPTY,
            stash: Stash::EMPTY,
        }),
    }
}; ARENAS];
/// The highest number of an arena that was ever used.
static LAST: AtomicUsize = AtomicUsize::new(0);
/// See [`limit_arenas`].
static UNUSED_MAX: AtomicUsize = AtomicUsize::new(usize::MAX);
static WAITS_FOR_ROOM: AtomicBool = AtomicBool::new(false);

thread_local! {
    static MINE: Cell<usize> = const { Cell::new(0) };
    static BALANCE: Cell<isize> = const { Cell::new(0) };
}

/// Bytes that the calling thread has allocated, less those that it has freed. Only differences mean something.
#[inline]
pub fn own_balance() -> isize {
    BALANCE.get()
}

#[inline]
fn count_own(bytes: isize) {
    crate::provisional::count(bytes);
    BALANCE.set(BALANCE.get().wrapping_add(bytes));
}

fn in_use() -> &'static [Arena] {
    &ALL[..=LAST.load(Relaxed)]
}

#[inline]
pub fn used() -> usize {
    let net = |arena: &Arena| arena.used.load(Relaxed).wrapping_sub(arena.stashed.load(Relaxed));
    // While a stash is being returned, its objects are subtracted twice.
    in_use().iter().map(net).fold(0, usize::wrapping_add).cast_signed().max(0).cast_unsigned()
}

/// Bytes of all chunks.
pub fn held() -> usize {
    in_use().iter().map(|arena| arena.chunks.load(Relaxed) * CHUNK).sum()
}

/// The calling thread allocates in this arena from now on.
pub fn prefer(arena: usize) {
    MINE.set(arena);
}

/// Lets only so many arenas grow that their partly used chunks fit into `bytes`. Each has one of slabs and one of blocks, which no
/// compaction can release. Threads wait for each other if all those arenas are locked. Once most of `bytes` is unused,
/// they also [wait for room](wait_for_room).
pub fn limit_arenas(bytes: usize) {
    UNUSED_MAX.store(bytes, Relaxed);
}

fn must_use_all_room() -> bool {
    WAITS_FOR_ROOM.load(Relaxed) || held().saturating_sub(used()) > UNUSED_MAX.load(Relaxed) / 4 * 3
}

/// From now on, a thread waits for a locked arena that has room, rather than let another one grow.
///
/// This is for a process in which one thread frees as fast as the others allocate. It would drive them out of their arenas
/// again and again, and the space that it frees there would stay unused.
pub fn wait_for_room() {
    WAITS_FOR_ROOM.store(true, Relaxed);
}

/// Undoes [`wait_for_room`], so that it does not affect the tests that run later.
#[cfg(test)]
pub fn stop_waiting_for_room() {
    WAITS_FOR_ROOM.store(false, Relaxed);
}

impl Arena {
    #[inline]
    fn count(&self, chunk: Chunk, bytes: isize) {
        count_own(bytes);
        chunk.header().count(bytes);
        self.used.store(self.used.load(Relaxed).wrapping_add_signed(bytes), Relaxed);
    }

    #[inline]
    fn count_stashed(&self, bytes: isize) {
        count_own(-bytes);
        self.stashed.store(self.stashed.load(Relaxed).wrapping_add_signed(bytes), Relaxed);
    }

    /// Returns the stashed objects to their owners.
    #[cold]
    fn return_stash(&self, mut space: MutexGuard<'_, FreeSpace>) {
        let stash = std::mem::replace(&mut space.stash, Stash::EMPTY);
        let bytes = stash.bytes();
        // SAFETY: the objects were freed with these sizes, and are in no other stash.
        let free = |object, size| unsafe { free_in_owner(object, size) };
        MutexGuard::unlocked(&mut space, || stash.drain(free));
        self.count_stashed(-bytes.cast_signed());
    }

    /// Allocates without growing.
    #[inline]
    fn allocate(&self, space: &mut FreeSpace, size: usize) -> Option<NonNull<u8>> {
        if space.stash.bytes() > 0
            && let Some(object) = space.stash.take(size)
        {
            self.count_stashed(-footprint(size).cast_signed());
            return Some(object);
        }
        let object = match size <= slabs::SIZE_MAX {
            true => space.slabs.allocate(size)?,
            false => space.blocks.allocate(size)?,
        };
        // SAFETY: it was just allocated in a chunk.
        self.count(unsafe { Chunk::of(object) }, footprint(size).cast_signed());
        Some(object)
    }

    fn spare(&self) -> usize {
        (self.chunks.load(Relaxed) * CHUNK).saturating_sub(self.used.load(Relaxed))
    }
}

/// `None` if the system has no memory.
#[inline]
pub fn allocate(size: usize) -> Option<NonNull<u8>> {
    let arena = &ALL[MINE.get() % ARENAS];
    let object = arena.space.try_lock().and_then(|mut space| arena.allocate(&mut space, size));
    object.or_else(|| allocate_slowly(size))
}

/// The thread's arena is locked or full.
#[cold]
fn allocate_slowly(size: usize) -> Option<NonNull<u8>> {
    let (number, mut space) = lock_any();
    MINE.set(number);
    let arena = &ALL[number];
    if let Some(object) = arena.allocate(&mut space, size) {
        return Some(object);
    }
    if must_use_all_room() {
        // No thread waits for one arena while it holds another.
        let found = MutexGuard::unlocked(&mut space, || allocate_in_any(size));
        // Another thread may have added a chunk meanwhile. Each of a crowd would otherwise add its own.
        if let Some(object) = found.or_else(|| arena.allocate(&mut space, size)) {
            return Some(object);
        }
    }
    for (number, other) in in_use().iter().enumerate() {
        if other.spare() >= SPARE_MIN
            && let Some(mut space) = other.space.try_lock()
            && let Some(object) = other.allocate(&mut space, size)
        {
            MINE.set(number);
            return Some(object);
        }
    }
    // SAFETY: the chunk is new, and names this arena.
    unsafe {
        match size <= slabs::SIZE_MAX {
            true => space.slabs.add(Chunk::take(number, Kind::Slabs)?),
            false => space.blocks.add(Chunk::take(number, Kind::Blocks)?),
        }
    }
    arena.chunks.fetch_add(1, Relaxed);
    arena.allocate(&mut space, size)
}

/// Allocates without growing, in the first arena that has room. It waits for their locks.
fn allocate_in_any(size: usize) -> Option<NonNull<u8>> {
    let mut roomy = in_use().iter().enumerate().filter(|(_, arena)| arena.spare() >= CHUNK / 4);
    roomy.find_map(|(number, arena)| {
        arena.allocate(&mut arena.space.lock(), size).inspect(|_| MINE.set(number))
    })
}

/// Locks the thread's own arena, or else the first that is free. A holder that the system has preempted so seldom delays an allocation.
fn lock_any() -> (usize, MutexGuard<'static, FreeSpace>) {
    let limit = (UNUSED_MAX.load(Relaxed) / (2 * CHUNK)).clamp(1, ARENAS);
    let mine = MINE.get() % limit;
    for number in std::iter::once(mine).chain(0..limit) {
        if let Some(space) = ALL[number].space.try_lock() {
            LAST.fetch_max(number, Relaxed);
            return (number, space);
        }
    }
    (mine, ALL[mine].space.lock())
}

fn lock_owner(chunk: Chunk) -> (&'static Arena, MutexGuard<'static, FreeSpace>) {
    let arena = &ALL[chunk.header().arena % ARENAS];
    (arena, arena.space.lock())
}

/// # Safety
/// An arena allocated `object` with this size, and it is not used afterwards.
#[inline]
pub unsafe fn free(object: NonNull<u8>, size: usize) {
    // SAFETY: by contract.
    unsafe {
        if Chunk::of(object).header().arena == MINE.get() || !try_to_stash(object, size) {
            free_in_owner(object, size);
        }
    }
}

/// Frees an object into the stash of the thread's own arena, if that is possible at once.
///
/// # Safety
/// As for [`free`].
unsafe fn try_to_stash(object: NonNull<u8>, size: usize) -> bool {
    let arena = &ALL[MINE.get() % ARENAS];
    let is_useful = stash::SIZES.contains(&size);
    let Some(mut space) = is_useful.then(|| arena.space.try_lock()).flatten() else { return false };
    // SAFETY: by contract, and the size was checked.
    unsafe {
        // Using it again would keep a compaction from emptying its chunk.
        if Chunk::of(object).header().is_closed() {
            return false;
        }
        space.stash.put(object, size);
    }
    arena.count_stashed(footprint(size).cast_signed());
    if space.stash.is_full() {
        arena.return_stash(space);
    }
    true
}

/// Returns all stashed objects to their owners, so that their chunks can become empty.
pub fn return_stashes() {
    // Locking an arena in vain could drive its thread into another one.
    for arena in in_use().iter().filter(|arena| arena.stashed.load(Relaxed) > 0) {
        arena.return_stash(arena.space.lock());
    }
}

/// # Safety
/// As for [`free`].
#[inline]
unsafe fn free_in_owner(object: NonNull<u8>, size: usize) {
    // SAFETY: by contract, and its chunk names its arena.
    unsafe {
        let chunk = Chunk::of(object);
        let (arena, mut space) = lock_owner(chunk);
        match size <= slabs::SIZE_MAX {
            true => space.slabs.free(object, size),
            false => space.blocks.free(object),
        }
        arena.count(chunk, -footprint(size).cast_signed());
    }
}

/// Changes the size of a block where it lies, if there is room.
///
/// # Safety
/// An arena allocated `object` with the size `old`, and both sizes are those of blocks.
pub unsafe fn resize_block(object: NonNull<u8>, old: usize, new: usize) -> bool {
    // SAFETY: by contract, and its chunk names its arena.
    unsafe {
        let chunk = Chunk::of(object);
        let (arena, mut space) = lock_owner(chunk);
        let is_resized = space.blocks.resize(object, new);
        if is_resized {
            arena.count(chunk, footprint(new).cast_signed() - footprint(old).cast_signed());
        }
        is_resized
    }
}

impl FreeSpace {
    fn set_closed(&mut self, chunk: Chunk, is_closed: bool) {
        let header = chunk.header();
        if header.is_closed() == is_closed {
            return;
        }
        header.set_closed(is_closed);
        // SAFETY: `lock_owner` gave the callers this arena for the chunk, whose space is listed exactly while it is open.
        unsafe {
            match header.kind {
                Kind::Slabs => self.slabs.set_listed(chunk, !is_closed),
                Kind::Blocks => self.blocks.set_listed(chunk, !is_closed),
            }
        }
    }
}

/// Stops allocation in a chunk, or allows it again.
pub fn set_closed(chunk: Chunk, is_closed: bool) {
    lock_owner(chunk).1.set_closed(chunk, is_closed);
}

/// Returns a chunk to the system if it is empty. Whether it was.
///
/// # Safety
/// If it was, the caller's is the last copy of its address, and is not used afterwards.
pub unsafe fn release_if_empty(chunk: Chunk) -> bool {
    let (arena, mut space) = lock_owner(chunk);
    if chunk.header().used() > 0 {
        return false;
    }
    space.set_closed(chunk, true);
    arena.chunks.fetch_sub(1, Relaxed);
    drop(space);
    // SAFETY: it is empty, and closed, so it stays empty.
    unsafe { chunk.release() };
    true
}
