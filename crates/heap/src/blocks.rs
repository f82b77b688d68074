//! Larger objects. A chunk is a sequence of blocks of any size, each with a tag that names its own size and that of the
//! block before it (boundary tags, as in Knuth's TAOCP, section 2.5). Free neighbours are always joined.
//!
//! Free blocks are listed by their exact size, and an allocation takes the smallest that fits. While a chunk is open, each
//! of its free blocks that could hold an object is listed.
#![allow(unsafe_code)]
#![expect(clippy::indexing_slicing, reason = "`list_of` is below LISTS for every size")]
#![expect(clippy::cast_possible_truncation, reason = "sizes within a chunk fit 32 bits")]

use std::ptr::NonNull;

use crate::chunk::{CHUNK, Chunk, HEADER};
use crate::list::{Links, List};
use crate::poison::{poison, unpoison};
use crate::slabs;

/// One for every multiple of 8. The last also has all larger blocks.
const LISTS: usize = 128 * 64;
const TAG: usize = size_of::<Tag>();
/// The largest object.
pub const SIZE_MAX: usize = (LISTS - 1) * 8 - TAG;
const LISTED_MIN: usize = block_size(slabs::SIZE_MAX + 1);
const FREE: u32 = 1;

/// Stands before each block, and at the end of the chunk with a size of 0.
#[repr(C, align(8))]
struct Tag {
    /// With the tag. The lowest bit is [`FREE`].
    size: u32,
    /// 0 for the first block.
    size_before: u32,
}

/// The address of a tag in a chunk whose arena is locked.
#[derive(Clone, Copy)]
struct Block(NonNull<Tag>);

impl Block {
    /// # Safety
    /// `object` follows a tag, and its arena stays locked for as long as the result is used.
    unsafe fn of(object: NonNull<u8>) -> Block {
        // SAFETY: by contract.
        Block(unsafe { object.cast::<Tag>().sub(1) })
    }

    fn tag(&self) -> &Tag {
        // SAFETY: see the type.
        unsafe { self.0.as_ref() }
    }

    fn size(self) -> usize {
        (self.tag().size & !FREE) as usize
    }

    fn is_free(self) -> bool {
        self.tag().size & FREE != 0
    }

    /// Where the object begins, or the links of a free block.
    fn object(self) -> NonNull<u8> {
        // SAFETY: only the last tag has nothing behind it, and nobody asks that one.
        unsafe { self.0.add(1).cast() }
    }

    fn next(self) -> Block {
        // SAFETY: a tag follows every block.
        Block(unsafe { self.0.byte_add(self.size()) })
    }

    fn previous(self) -> Option<Block> {
        let size = self.tag().size_before as usize;
        // SAFETY: a block of that size lies before this one.
        (size > 0).then(|| Block(unsafe { self.0.byte_sub(size) }))
    }

    /// Makes it end after `size` bytes, and returns the address that follows.
    ///
    /// # Safety
    /// A tag is there, or the caller sets the size of a new one.
    unsafe fn set(self, size: usize, is_free: bool) -> Block {
        // SAFETY: by contract both tags lie in the chunk.
        unsafe {
            (*self.0.as_ptr()).size = size as u32 | u32::from(is_free);
            let next = self.0.byte_add(size);
            unpoison(next, TAG);
            (*next.as_ptr()).size_before = size as u32;
            Block(next)
        }
    }
}

#[inline]
pub const fn block_size(size: usize) -> usize {
    (size + TAG + 7) & !7
}

fn list_of(size: usize) -> usize {
    (size / 8).min(LISTS - 1)
}

/// The free blocks of one arena.
pub struct Blocks {
    /// A bit for each word of `filled` that is not 0.
    filled_words: u128,
    /// A bit for each list that is not empty.
    filled: [u64; LISTS / 64],
    lists: [List; LISTS],
}

impl Blocks {
    pub const EMPTY: Blocks =
        Blocks { filled_words: 0, filled: [0; LISTS / 64], lists: [List::EMPTY; LISTS] };

    /// # Safety
    /// The chunk is new, and is this arena's from now on.
    pub unsafe fn add(&mut self, chunk: Chunk) {
        let first = Block(chunk.at(HEADER));
        // SAFETY: both tags lie in the chunk, and the block between them is free.
        unsafe {
            (*first.0.as_ptr()).size_before = 0;
            let last = first.set(CHUNK - HEADER - TAG, true);
            (*last.0.as_ptr()).size = 0;
            self.list(first);
        }
    }

    /// `None` if another chunk is needed.
    pub fn allocate(&mut self, size: usize) -> Option<NonNull<u8>> {
        let size = block_size(size);
        let object = self.lists[self.filled_from(list_of(size))?].first()?;
        // SAFETY: a listed block is free, lies in an open chunk of ours, and is at least as large as its list says.
        unsafe {
            let block = Block::of(object);
            self.unlist(block);
            self.cut(block, block.size(), size, true);
        }
        Some(object)
    }

    /// # Safety
    /// This arena allocated `object`, and it is not used afterwards.
    pub unsafe fn free(&mut self, object: NonNull<u8>) {
        // SAFETY: by contract. The neighbours that are joined are free.
        unsafe {
            let is_open = !Chunk::of(object).header().is_closed();
            let block = Block::of(object);
            debug_assert!(!block.is_free(), "freed twice");
            poison(object, block.size() - TAG);
            let before = block.previous().filter(|before| before.is_free());
            let after = Some(block.next()).filter(|after| after.is_free());
            let mut size = block.size();
            for neighbour in [before, after].into_iter().flatten() {
                size += neighbour.size();
                if is_open {
                    self.unlist(neighbour);
                }
            }
            let joined = before.unwrap_or(block);
            joined.set(size, true);
            if is_open {
                self.list(joined);
            }
        }
    }

    /// Changes the size of an object where it lies. False if there is no room behind it.
    ///
    /// # Safety
    /// This arena allocated `object`.
    pub unsafe fn resize(&mut self, object: NonNull<u8>, size: usize) -> bool {
        let size = block_size(size);
        // SAFETY: by contract. The room is the block's own and that of a free neighbour.
        unsafe {
            let is_open = !Chunk::of(object).header().is_closed();
            let block = Block::of(object);
            let after = Some(block.next()).filter(|after| after.is_free());
            let room = block.size() + after.map_or(0, Block::size);
            if size > room {
                return false;
            }
            if let Some(after) = after.filter(|_| is_open) {
                self.unlist(after);
            }
            self.cut(block, room, size, is_open);
        }
        true
    }

    /// Adds the free blocks of a chunk to the lists, or takes them out.
    ///
    /// # Safety
    /// The chunk is this arena's, and its blocks are not as asked yet.
    pub unsafe fn set_listed(&mut self, chunk: Chunk, is_listed: bool) {
        let mut block = Block(chunk.at(HEADER));
        while block.size() > 0 {
            // SAFETY: by contract, and by the rule at the head of this file.
            unsafe {
                match (block.is_free(), is_listed) {
                    (true, true) => self.list(block),
                    (true, false) => self.unlist(block),
                    (false, _) => {}
                }
            }
            block = block.next();
        }
    }

    /// Makes a used block of the first `size` bytes of `room`, and a free one of the rest.
    ///
    /// # Safety
    /// The room is in no list, and no free block follows it.
    unsafe fn cut(&mut self, block: Block, room: usize, size: usize, is_open: bool) {
        // SAFETY: sizes are multiples of 8, so any rest can hold its tag.
        unsafe {
            unpoison(block.0, size);
            let rest = block.set(size, false);
            if room > size {
                rest.set(room - size, true);
                if is_open {
                    self.list(rest);
                }
            }
        }
    }

    /// The first list from this one on that is not empty.
    fn filled_from(&self, list: usize) -> Option<usize> {
        let here = self.filled[list / 64] >> (list % 64);
        if here != 0 {
            return Some(list + here.trailing_zeros() as usize);
        }
        let later = self.filled_words >> (list / 64) >> 1;
        let word = (later != 0).then(|| list / 64 + 1 + later.trailing_zeros() as usize)?;
        Some(word * 64 + self.filled[word].trailing_zeros() as usize)
    }

    /// # Safety
    /// The block is free, and in no list.
    unsafe fn list(&mut self, block: Block) {
        if block.size() >= LISTED_MIN {
            let list = list_of(block.size());
            unpoison(block.object(), size_of::<Links>());
            // SAFETY: by contract the links may lie in it.
            unsafe { self.lists[list].push(block.object()) };
            self.filled[list / 64] |= 1 << (list % 64);
            self.filled_words |= 1 << (list / 64);
        }
    }

    /// # Safety
    /// The block was given to `list` with the size that it has now.
    unsafe fn unlist(&mut self, block: Block) {
        if block.size() < LISTED_MIN {
            return;
        }
        let list = list_of(block.size());
        // SAFETY: by contract it is in this list.
        unsafe { self.lists[list].remove(block.object()) };
        if self.lists[list].first::<u8>().is_none() {
            self.filled[list / 64] &= !(1 << (list % 64));
            if self.filled[list / 64] == 0 {
                self.filled_words &= !(1 << (list / 64));
            }
        }
    }
}
