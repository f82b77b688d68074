//! Small objects. A chunk is cut into slabs of 16 KiB, and each slab holds objects of one size. The chunk begins with the
//! descriptions of its slabs, so its first slab is shorter.
//!
//! While a chunk is open, each of its slabs that is partly used is in the list of its size class, and the chunk itself is
//! listed if it has an unused slab.
#![allow(unsafe_code)]
#![expect(clippy::indexing_slicing, reason = "`class_of` is below CLASSES for every small size")]
#![expect(clippy::cast_possible_truncation, reason = "sizes and offsets in a slab fit 16 bits")]

use std::ptr::NonNull;

use crate::chunk::{CHUNK, Chunk, HEADER};
use crate::list::{Links, List};
use crate::poison::{poison, unpoison};

/// The largest small object.
pub const SIZE_MAX: usize = 512;
/// Up to here sizes are rounded to 2 bytes, and beyond to 8.
const FINE_MAX: usize = 128;
const CLASSES: usize = SIZE_MAX / 2 + 1;
const SLAB: usize = 16 << 10;
const SLABS: usize = CHUNK / SLAB;
const NONE: u16 = u16::MAX;

#[repr(C)]
struct Slab {
    links: Links,
    /// The offset of the first freed object, which begins with the offset of the next.
    freed: u16,
    /// The offset from which on nothing was ever handed out.
    fresh: u16,
    live: u16,
    capacity: u16,
    size: u16,
}

/// What follows the header of a chunk.
#[repr(C)]
struct Directory {
    links: Links,
    /// A bit for each unused slab.
    unused: u128,
    slabs: [Slab; SLABS],
}

/// Where the objects of a chunk's first slab begin.
const FIRST_OFFSET: usize = (HEADER + size_of::<Directory>()).next_multiple_of(64);

#[inline]
pub fn rounded(size: usize) -> usize {
    if size <= FINE_MAX { (size + 1) & !1 } else { (size + 7) & !7 }
}

#[inline]
fn class_of(rounded: usize) -> usize {
    rounded / 2
}

#[inline]
fn directory(chunk: Chunk) -> NonNull<Directory> {
    chunk.at(HEADER)
}

#[inline]
fn slab(chunk: Chunk, number: usize) -> NonNull<Slab> {
    chunk.at(HEADER + std::mem::offset_of!(Directory, slabs) + number * size_of::<Slab>())
}

/// The slabs of one arena.
pub struct Slabs {
    partly_used: [List; CLASSES],
    with_unused: List,
}

impl Slabs {
    pub const EMPTY: Slabs =
        Slabs { partly_used: [List::EMPTY; CLASSES], with_unused: List::EMPTY };

    /// # Safety
    /// The chunk is new, and is this arena's from now on.
    pub unsafe fn add(&mut self, chunk: Chunk) {
        // SAFETY: the chunk has room for its directory. The description of a slab is written when it comes into use.
        unsafe {
            (&raw mut (*directory(chunk).as_ptr()).unused).write(u128::MAX);
            self.with_unused.push(directory(chunk));
        }
    }

    /// `None` if another chunk is needed.
    #[inline]
    pub fn allocate(&mut self, size: usize) -> Option<NonNull<u8>> {
        let size = rounded(size);
        let at = match self.partly_used[class_of(size)].first::<Slab>() {
            Some(at) => at,
            None => self.begin_slab(size)?,
        };
        // SAFETY: a listed slab is one of our chunks', and has a freed or a fresh object.
        unsafe {
            let chunk = Chunk::of(at);
            let start = at.offset_from_unsigned(slab(chunk, 0)) * SLAB;
            let slab = at.as_ptr();
            let object = if (*slab).freed == NONE {
                (*slab).fresh += size as u16;
                chunk.at::<u8>(start + usize::from((*slab).fresh) - size)
            } else {
                let object = chunk.at::<u8>(start + usize::from((*slab).freed));
                unpoison(object, size);
                (*slab).freed = object.cast::<u16>().read();
                object
            };
            unpoison(object, size);
            (*slab).live += 1;
            if (*slab).live == (*slab).capacity {
                self.partly_used[class_of(size)].remove(at);
            }
            Some(object)
        }
    }

    #[cold]
    fn begin_slab(&mut self, size: usize) -> Option<NonNull<Slab>> {
        let directory = self.with_unused.first::<Directory>()?;
        // SAFETY: a listed chunk is ours, and has an unused slab, which is in no list.
        unsafe {
            let unused = (*directory.as_ptr()).unused;
            let (number, rest) = (unused.trailing_zeros() as usize, unused & (unused - 1));
            (*directory.as_ptr()).unused = rest;
            if rest == 0 {
                self.with_unused.remove(directory);
            }
            let at = slab(Chunk::of(directory), number);
            let first = if number == 0 { FIRST_OFFSET } else { 0 };
            let slab = at.as_ptr();
            ((*slab).freed, (*slab).fresh, (*slab).live) = (NONE, first as u16, 0);
            ((*slab).capacity, (*slab).size) = (((SLAB - first) / size) as u16, size as u16);
            self.partly_used[class_of(size)].push(at);
            Some(at)
        }
    }

    /// # Safety
    /// This arena allocated `object` with this size, and it is not used afterwards.
    #[inline]
    pub unsafe fn free(&mut self, object: NonNull<u8>, size: usize) {
        let list = &mut self.partly_used[class_of(rounded(size))];
        // SAFETY: by contract its slab is in use. Each slab holds several objects, so none goes from full to unused.
        unsafe {
            let (chunk, offset) = (Chunk::of(object), object.addr().get() % CHUNK);
            let at = slab(chunk, offset / SLAB);
            let slab = at.as_ptr();
            debug_assert_eq!(usize::from((*slab).size), rounded(size), "freed with another size");
            object.cast::<u16>().write((*slab).freed);
            poison(object, size);
            (*slab).freed = (offset % SLAB) as u16;
            (*slab).live -= 1;
            let is_open = !chunk.header().is_closed();
            if (*slab).live == 0 {
                let directory = directory(chunk);
                let unused = (*directory.as_ptr()).unused;
                (*directory.as_ptr()).unused = unused | 1 << (offset / SLAB);
                if is_open {
                    list.remove(at);
                    if unused == 0 {
                        self.with_unused.push(directory);
                    }
                }
            } else if (*slab).live + 1 == (*slab).capacity && is_open {
                list.push(at);
            }
        }
    }

    /// Adds the free space of a chunk to the lists, or takes it out.
    ///
    /// # Safety
    /// The chunk is this arena's, and its space is not as asked yet.
    pub unsafe fn set_listed(&mut self, chunk: Chunk, is_listed: bool) {
        // SAFETY: by contract, and by the rule at the head of this file.
        unsafe {
            let change = |list: &mut List, node: NonNull<Links>| match is_listed {
                true => list.push(node),
                false => list.remove(node),
            };
            let unused = (*directory(chunk).as_ptr()).unused;
            if unused != 0 {
                change(&mut self.with_unused, directory(chunk).cast());
            }
            for number in (0..SLABS).filter(|number| unused >> number & 1 == 0) {
                let at = slab(chunk, number);
                let slab = at.as_ptr();
                if (*slab).live < (*slab).capacity {
                    change(&mut self.partly_used[class_of((*slab).size.into())], at.cast());
                }
            }
        }
    }
}
