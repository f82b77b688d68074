//! Tells AddressSanitizer which bytes of a chunk are free, in a build with `--cfg larder_asan`. Other builds compile this to nothing.
//!
//! The sanitizer tracks groups of 8 bytes. Small objects can share a group, so only the groups that lie wholly in a freed object are
//! poisoned. The tag and the links of a free block stay accessible.
#![allow(unsafe_code)]

use std::ptr::NonNull;

#[cfg(larder_asan)]
unsafe extern "C" {
    safe fn __asan_poison_memory_region(start: usize, size: usize);
    safe fn __asan_unpoison_memory_region(start: usize, size: usize);
}

/// From now on, an access to these bytes ends the process with a report.
#[inline]
pub fn poison<T>(at: NonNull<T>, size: usize) {
    #[cfg(larder_asan)]
    {
        let (start, end) = (at.addr().get().next_multiple_of(8), (at.addr().get() + size) & !7);
        __asan_poison_memory_region(start, end.saturating_sub(start));
    }
    let _ = (at, size);
}

/// Allows access to these bytes again.
#[inline]
pub fn unpoison<T>(at: NonNull<T>, size: usize) {
    #[cfg(larder_asan)]
    {
        let (start, end) = (at.addr().get() & !7, (at.addr().get() + size).next_multiple_of(8));
        __asan_unpoison_memory_region(start, end - start);
    }
    let _ = (at, size);
}
