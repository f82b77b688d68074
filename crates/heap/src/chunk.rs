//! Chunks: where they come from, and the header with which each begins. A chunk is aligned to its size, so the address of
//! an object leads to its header.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::ptr::NonNull;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use parking_lot::Mutex;

/// Bytes of a chunk: one huge page.
pub const CHUNK: usize = 2 << 20;
/// Bytes at the start of a chunk that its header may take. What slabs and blocks keep there follows.
pub const HEADER: usize = 128;

/// Where chunks come from.
#[derive(Clone, Copy)]
pub struct Source {
    /// A new chunk; `None` if the system has no memory.
    pub take: fn() -> Option<NonNull<u8>>,
    /// Returns the memory of a chunk that `take` gave, and that is not used any more, to the system.
    pub give_back: unsafe fn(NonNull<u8>),
}

static SOURCE: OnceLock<Source> = OnceLock::new();

/// Chooses where chunks come from. It has no effect once the heap has taken one.
///
/// # Safety
/// `take` gives [`CHUNK`] writable bytes, aligned to [`CHUNK`], that nobody else uses until they are given back.
pub unsafe fn set_source(source: Source) {
    SOURCE.get_or_init(|| source);
}

fn source() -> &'static Source {
    const LAYOUT: Layout = match Layout::from_size_align(CHUNK, CHUNK) {
        Ok(layout) => layout,
        Err(_) => unreachable!(),
    };
    // Not the global allocator, which may count what it hands out: the heap counts for itself.
    SOURCE.get_or_init(|| Source {
        // SAFETY: the size is not zero.
        take: || NonNull::new(unsafe { System.alloc(LAYOUT) }),
        // SAFETY: `take` allocated it with this layout.
        give_back: |at| unsafe { System.dealloc(at.as_ptr(), LAYOUT) },
    })
}

/// What a chunk is divided into.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Slabs,
    Blocks,
}

/// Its atomics are written under the arena's lock, and read without it.
pub struct Header {
    pub arena: usize,
    pub kind: Kind,
    used: OwnLine,
    /// Its free space is in none of the arena's lists, so nothing is allocated in it.
    is_closed: AtomicBool,
}

/// Keeps the count that the owner writes away from the fields that every freeing thread reads.
#[repr(align(64))]
struct OwnLine(AtomicUsize);

const _: () = assert!(size_of::<Header>() <= HEADER);

impl Header {
    /// Bytes of the objects in the chunk.
    pub fn used(&self) -> usize {
        self.used.0.load(Relaxed)
    }

    #[inline]
    pub fn count(&self, bytes: isize) {
        self.used.0.store(self.used.0.load(Relaxed).wrapping_add_signed(bytes), Relaxed);
    }

    #[inline]
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    pub fn set_closed(&self, is_closed: bool) {
        self.is_closed.store(is_closed, Relaxed);
    }
}

/// The address of a chunk. It stays valid while the chunk holds an object, and for a compaction until that releases it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Chunk(NonNull<u8>);

// SAFETY: an address. Everything behind the header is guarded by the arena's lock.
unsafe impl Send for Chunk {}

/// Chunks that no compaction has in its hands.
static ALL: Mutex<Vec<Chunk>> = Mutex::new(Vec::new());

impl Chunk {
    /// A new chunk. The caller holds the arena's lock until it has laid the chunk out.
    pub fn take(arena: usize, kind: Kind) -> Option<Chunk> {
        let chunk = Chunk((source().take)()?);
        let (used, is_closed) = (OwnLine(AtomicUsize::new(0)), AtomicBool::new(false));
        // SAFETY: the memory is ours, and aligned.
        unsafe { chunk.0.cast().write(Header { arena, kind, used, is_closed }) };
        ALL.lock().push(chunk);
        Some(chunk)
    }

    /// # Safety
    /// `at` lies in a chunk.
    #[inline]
    pub unsafe fn of<T>(at: NonNull<T>) -> Chunk {
        // SAFETY: the start of the chunk is in the same allocation.
        Chunk(unsafe { at.cast::<u8>().sub(at.addr().get() % CHUNK) })
    }

    #[inline]
    pub fn header(&self) -> &Header {
        // SAFETY: see the type.
        unsafe { self.0.cast().as_ref() }
    }

    /// The address at an offset below [`CHUNK`].
    #[inline]
    pub fn at<T>(self, offset: usize) -> NonNull<T> {
        // SAFETY: the result lies in the chunk.
        unsafe { self.0.add(offset % CHUNK).cast() }
    }

    /// Hands all chunks to a compaction, which puts back those that it does not release.
    pub fn take_all() -> Vec<Chunk> {
        std::mem::take(&mut ALL.lock())
    }

    pub fn put_back(chunks: &mut Vec<Chunk>) {
        ALL.lock().append(chunks);
    }

    /// # Safety
    /// It is closed and empty, and not used afterwards.
    pub unsafe fn release(self) {
        crate::poison::unpoison(self.0, CHUNK);
        // SAFETY: by contract.
        unsafe { (source().give_back)(self.0) };
    }
}
