//! The memory in which keys and values lie.
//!
//! A general allocator rounds a request up by as much as a quarter, and cannot give a page back while one object in it
//! lives. This heap hands out nearly exact sizes, and holds only data whose owner can move it. A [`Compaction`] can
//! therefore empty whole chunks and return them to the system.
//!
//! Memory comes in chunks of 2 MiB. A chunk holds either slabs of small objects of one size each (`slabs`), or blocks
//! of any size (`blocks`). Callers pass the size when they free, so a small object has no header. Very large objects
//! go to the global allocator. The heap knows nothing of what it holds.
//!
//! Sizes are rounded to 2 or 8 bytes. Strings of more than 60 KiB, strings that were edited in place, and all parts of a
//! stream but its full blocks are not in this heap.
#![allow(unsafe_code)]

mod arena;
mod blocks;
mod chunk;
mod compaction;
mod list;
mod poison;
mod provisional;
mod slabs;
mod stash;
#[cfg(test)]
mod tests;
mod typed;

use std::alloc::{Layout, handle_alloc_error};
use std::ptr::NonNull;

pub use arena::{limit_arenas, own_balance, wait_for_room};
pub use chunk::{CHUNK, Source, set_source};
pub use compaction::{Compaction, Usage, should_move, usage};
pub use provisional::Provisional;
pub use typed::{Box, Heap, Vec, relocate};

/// Larger objects are the global allocator's. Under Miri and with `--cfg larder_no_heap` all are, so that Miri and
/// AddressSanitizer see the bounds of every object.
const SIZE_MAX: usize = if cfg!(any(miri, larder_no_heap)) { 0 } else { blocks::SIZE_MAX };

/// The alignment of an allocation of this size: the largest power of two that divides the size, up to 64 for a small
/// object and up to 8 for any other.
#[inline]
pub const fn alignment(size: usize) -> usize {
    let max = if size <= slabs::SIZE_MAX { 64 } else { 8 };
    1 << (size | max).trailing_zeros()
}

#[expect(clippy::expect_used, reason = "no object comes near half of the address space")]
fn global_layout(size: usize) -> Layout {
    Layout::from_size_align(size, alignment(size)).expect("an allocation's size fits an isize")
}

/// Allocates `size` bytes, which must not be 0. See [`alignment`]. Ends the process if the system has no memory.
#[inline]
pub fn allocate(size: usize) -> NonNull<u8> {
    assert!(size > 0, "an allocation has a size");
    let at = match size <= SIZE_MAX {
        true => arena::allocate(size),
        // SAFETY: the size is not zero.
        false => NonNull::new(unsafe { std::alloc::alloc(global_layout(size)) }),
    };
    at.unwrap_or_else(|| handle_alloc_error(global_layout(size)))
}

/// Frees an allocation, on any thread.
///
/// # Safety
/// `at` was allocated here with this size, and is not used afterwards.
#[inline]
pub unsafe fn free(at: NonNull<u8>, size: usize) {
    // SAFETY: by contract; the size decides who allocated it.
    unsafe {
        match size <= SIZE_MAX {
            true => arena::free(at, size),
            false => std::alloc::dealloc(at.as_ptr(), global_layout(size)),
        }
    }
}

/// Gives an allocation another size, and keeps the bytes that fit. Both sizes must be multiples of 8.
///
/// # Safety
/// `at` was allocated here with the size `old`. Afterwards only the result is valid.
pub unsafe fn resize(at: NonNull<u8>, old: usize, new: usize) -> NonNull<u8> {
    assert!(new > 0 && (old | new).is_multiple_of(8), "resizing keeps the alignment of 8");
    let (smaller, larger) = (old.min(new), old.max(new));
    // SAFETY: by contract. Each branch takes only sizes that its allocator serves, before and after.
    unsafe {
        if smaller > slabs::SIZE_MAX {
            if smaller > SIZE_MAX {
                let moved = std::alloc::realloc(at.as_ptr(), global_layout(old), new);
                return NonNull::new(moved)
                    .unwrap_or_else(|| handle_alloc_error(global_layout(new)));
            }
            if larger <= SIZE_MAX && arena::resize_block(at, old, new) {
                return at;
            }
        }
        let moved = allocate(new);
        at.copy_to_nonoverlapping(moved, smaller);
        free(at, old);
        moved
    }
}

/// Bytes that an allocation of this size takes.
#[inline]
pub fn footprint(size: usize) -> usize {
    match size {
        ..=slabs::SIZE_MAX => slabs::rounded(size),
        _ => blocks::block_size(size),
    }
}

/// Bytes that all allocations take now, apart from those that the global allocator serves.
#[inline]
pub fn used() -> usize {
    arena::used()
}
