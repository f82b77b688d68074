//! Giving memory back. A compaction closes the emptiest chunks. The owners of objects then ask [`should_move`] for each,
//! and copy those that lie in a closed chunk. At the end the chunks that have become empty return to the system.
#![allow(unsafe_code)]

use std::cell::Cell;
use std::ptr::NonNull;

use crate::arena;
use crate::chunk::{CHUNK, Chunk};

/// A fuller chunk is not worth emptying.
const SPARSE_MAX: usize = CHUNK / 100 * 92;

/// How well the heap uses its memory.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// Bytes of its objects.
    pub used: usize,
    /// Bytes of its chunks.
    pub held: usize,
}

/// The heap's usage now.
pub fn usage() -> Usage {
    Usage { used: arena::used(), held: arena::held() }
}

thread_local! {
    /// How often [`should_move`] has answered yes and no on this thread.
    static ANSWERS: Cell<[u64; 2]> = const { Cell::new([0; 2]) };
}

/// Whether an object lies in a chunk that is being emptied. If so, the thread's next allocation goes to the same arena, where
/// the compaction has left room for it.
///
/// # Safety
/// `at` points into a live allocation of this size.
#[inline]
pub unsafe fn should_move(at: NonNull<u8>, size: usize) -> bool {
    // SAFETY: by contract it lies in a chunk if it has such a size.
    let chunk = (1..=crate::SIZE_MAX).contains(&size).then(|| unsafe { Chunk::of(at) });
    let closed = chunk.filter(|chunk| chunk.header().is_closed());
    let [moved, left] = ANSWERS.get();
    ANSWERS.set(if closed.is_some() { [moved + 1, left] } else { [moved, left + 1] });
    closed.inspect(|chunk| arena::prefer(chunk.header().arena)).is_some()
}

/// One round of giving memory back. Its methods do their work a chunk at a time, and call `pause` in between.
pub struct Compaction {
    /// The chunks that existed when the compaction began. Only this compaction can release them.
    chunks: Vec<Chunk>,
}

impl Compaction {
    /// Begins one. It has no effect on chunks that another one has in its hands.
    pub fn begin() -> Compaction {
        Compaction { chunks: Chunk::take_all() }
    }

    /// How many objects this thread was told to move, and to leave, so far.
    pub fn answers() -> [u64; 2] {
        ANSWERS.get()
    }

    /// Closes as many of the emptiest chunks as the free space of the others can take in, so that moving their objects needs
    /// no more memory. Returns how many.
    pub fn close_sparse(&mut self, mut pause: impl FnMut()) -> usize {
        let describe = |chunk: &Chunk| {
            let header = chunk.header();
            ((header.arena, header.kind), header.used(), *chunk)
        };
        let mut chunks: Vec<_> = self.chunks.iter().map(describe).collect();
        chunks.sort_unstable_by_key(|(group, used, _)| (*group, *used));
        let mut closed = 0;
        for group in chunks.chunk_by(|one, other| one.0 == other.0) {
            let count = sparse_count(group.iter().map(|(_, used, _)| *used));
            for (_, _, chunk) in group.iter().take(count) {
                arena::set_closed(*chunk, true);
                pause();
            }
            closed += count;
        }
        arena::return_stashes();
        closed
    }

    /// Returns the empty chunks to the system, and tells how many bytes that was.
    pub fn release_empty(&mut self, mut pause: impl FnMut()) -> usize {
        arena::return_stashes();
        let before = self.chunks.len();
        self.chunks.retain(|chunk| {
            // SAFETY: an empty chunk is known only to this list, from which it goes.
            let is_released =
                chunk.header().used() == 0 && unsafe { arena::release_if_empty(*chunk) };
            if is_released {
                pause();
            }
            !is_released
        });
        (before - self.chunks.len()) * CHUNK
    }
}

impl Drop for Compaction {
    /// Chunks in which something has stayed are used again.
    fn drop(&mut self) {
        for chunk in self.chunks.iter().filter(|chunk| chunk.header().is_closed()) {
            arena::set_closed(*chunk, false);
        }
        Chunk::put_back(&mut self.chunks);
    }
}

/// How many of the first chunks fit into the others, given the used bytes of all in ascending order.
fn sparse_count(used: impl ExactSizeIterator<Item = usize> + Clone) -> usize {
    let needed = used.clone().sum::<usize>().div_ceil(CHUNK);
    let surplus = used.len().saturating_sub(needed);
    used.take(surplus).take_while(|used| *used <= SPARSE_MAX).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_closed_while_the_others_have_room() {
        let count = |percents: &[usize]| sparse_count(percents.iter().map(|it| CHUNK * it / 100));
        assert_eq!(count(&[20; 10]), 8);
        assert_eq!(count(&[10]), 0);
        assert_eq!(count(&[0]), 1);
        assert_eq!(count(&[60, 70]), 0);
        assert_eq!(count(&[30, 70, 100]), 1);
        assert_eq!(count(&[95; 100]), 0);
    }
}
