//! Freed objects of other arenas, which an arena keeps for its next allocations.
//!
//! In a cache, most objects are freed by another thread than the one that allocated them. Returning each to its owner would
//! move the owner's lock and lists between the cores. For its chunk, a stashed object is still in use.
#![allow(unsafe_code)]
#![expect(clippy::indexing_slicing, reason = "`list_of` is below LISTS")]

use std::ops::RangeInclusive;
use std::ptr::NonNull;

use crate::footprint;
use crate::poison::{poison, unpoison};

/// A prime, so that sizes of any step spread over all lists. Each small size has its own list among the small sizes.
const LISTS: usize = 257;
/// The sizes that are stashed.
pub const SIZES: RangeInclusive<usize> = size_of::<Link>()..=8 << 10;
/// Enough for a round of eviction.
const BYTES_MAX: usize = 64 << 10;

/// The first bytes of a stashed object, which may be unaligned.
struct Link {
    next: Option<NonNull<Link>>,
    size: usize,
}

pub struct Stash {
    bytes: usize,
    lists: [Option<NonNull<Link>>; LISTS],
}

fn list_of(size: usize) -> usize {
    footprint(size) / 2 % LISTS
}

impl Stash {
    pub const EMPTY: Stash = Stash { bytes: 0, lists: [None; LISTS] };

    /// The sum of its objects' footprints.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    /// # Safety
    /// An arena allocated `object` with this size, which is among the [`SIZES`], and it is not used afterwards.
    pub unsafe fn put(&mut self, object: NonNull<u8>, size: usize) {
        let next = self.lists[list_of(size)].replace(object.cast());
        // SAFETY: by contract the object is ours, and has room for a link.
        unsafe { object.cast().write_unaligned(Link { next, size }) };
        poison(object, size);
        self.bytes += footprint(size);
    }

    /// An object with the footprint of this size. Equal footprints mean the same size class, or blocks of the same length.
    pub fn take(&mut self, size: usize) -> Option<NonNull<u8>> {
        let list = &mut self.lists[list_of(size)];
        let first = (*list)?;
        unpoison(first, size_of::<Link>());
        // SAFETY: `put` has written the link of every listed object.
        let link = unsafe { first.read_unaligned() };
        (footprint(link.size) == footprint(size)).then(|| {
            *list = link.next;
            self.bytes -= footprint(size);
            unpoison(first, size);
            first.cast()
        })
    }

    /// Hands over all objects with their sizes.
    pub fn drain(self, mut each: impl FnMut(NonNull<u8>, usize)) {
        for mut next in self.lists {
            while let Some(object) = next {
                unpoison(object, size_of::<Link>());
                // SAFETY: as in `take`. The link is read before the object is handed over.
                let link = unsafe { object.read_unaligned() };
                next = link.next;
                each(object.cast(), link.size);
            }
        }
    }
}
