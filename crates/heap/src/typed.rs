//! Vectors and boxes in the heap.
#![allow(unsafe_code)]

use std::alloc::Layout;
use std::ptr::NonNull;

use allocator_api2::alloc::{AllocError, Allocator};

use crate::{alignment, allocate, free, should_move};

/// A vector in the heap.
pub type Vec<T> = allocator_api2::vec::Vec<T, Heap>;
/// A box in the heap.
pub type Box<T> = allocator_api2::boxed::Box<T, Heap>;

/// The heap as an allocator, for alignments up to a cache line.
#[derive(Clone, Copy, Debug, Default)]
pub struct Heap;

const LINE: usize = 64;

/// The size to allocate, and whether the object must be aligned within that.
#[inline]
fn padded(layout: Layout) -> (usize, bool) {
    let size = layout.pad_to_align().size();
    if alignment(size) >= layout.align() { (size, false) } else { (size + LINE, true) }
}

// SAFETY: the memory has the layout's size and alignment, and stays valid until it is freed. How it was padded follows from
// the layout alone.
unsafe impl Allocator for Heap {
    #[inline]
    fn allocate(&self, layout: Layout) -> Result<NonNull<[u8]>, AllocError> {
        if layout.align() > LINE {
            return Err(AllocError);
        }
        let at = match padded(layout) {
            (0, _) => layout.dangling_ptr(),
            (size, false) => allocate(size),
            (size, true) => {
                let start = allocate(size);
                let skipped = LINE - start.addr().get() % LINE;
                // SAFETY: between 1 and LINE bytes are skipped, and the last of them says how many.
                unsafe {
                    start.add(skipped - 1).write(skipped.to_le_bytes()[0]);
                    start.add(skipped)
                }
            }
        };
        Ok(NonNull::slice_from_raw_parts(at, layout.size()))
    }

    #[inline]
    unsafe fn deallocate(&self, at: NonNull<u8>, layout: Layout) {
        // SAFETY: `allocate` gave it for this layout, as the trait demands.
        unsafe {
            match padded(layout) {
                (0, _) => {}
                (size, false) => free(at, size),
                (size, true) => free(at.sub(at.sub(1).read().into()), size),
            }
        }
    }
}

/// Moves the elements of a vector if they lie in a chunk that is being emptied.
pub fn relocate<T>(vector: &mut Vec<T>) {
    let Ok(layout) = Layout::array::<T>(vector.capacity()) else {
        unreachable!("a vector's capacity has a layout");
    };
    let at = NonNull::from_mut(vector.as_mut_slice()).cast();
    // SAFETY: the elements lie in an allocation of that size, unless the size is 0.
    if unsafe { should_move(at, padded(layout).0) } {
        let mut moved = Vec::with_capacity_in(vector.capacity(), Heap);
        moved.append(vector);
        *vector = moved;
    }
}
