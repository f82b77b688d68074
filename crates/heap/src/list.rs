//! A doubly linked list whose links lie in the listed memory, because an allocator cannot allocate for its own lists.
#![allow(unsafe_code)]

use std::ptr::NonNull;

/// The first field of everything that is listed.
#[derive(Clone, Copy)]
pub struct Links {
    previous: Option<NonNull<Links>>,
    next: Option<NonNull<Links>>,
}

/// The head of a list.
#[derive(Clone, Copy)]
pub struct List(Option<NonNull<Links>>);

impl List {
    pub const EMPTY: List = List(None);

    #[inline]
    pub fn first<T>(&self) -> Option<NonNull<T>> {
        self.0.map(NonNull::cast)
    }

    /// # Safety
    /// The node begins with room for its links, is in no list, and stays valid until it is removed.
    #[inline]
    pub unsafe fn push<T>(&mut self, node: NonNull<T>) {
        let node = node.cast::<Links>();
        // SAFETY: by contract, also for the node that was pushed before.
        unsafe {
            node.write(Links { previous: None, next: self.0 });
            if let Some(next) = self.0 {
                (*next.as_ptr()).previous = Some(node);
            }
        }
        self.0 = Some(node);
    }

    /// # Safety
    /// The node is in this list.
    #[inline]
    pub unsafe fn remove<T>(&mut self, node: NonNull<T>) {
        // SAFETY: the node and its neighbours are in the list, and so are valid.
        unsafe {
            let Links { previous, next } = node.cast::<Links>().read();
            match previous {
                Some(previous) => (*previous.as_ptr()).next = next,
                None => self.0 = next,
            }
            if let Some(next) = next {
                (*next.as_ptr()).previous = previous;
            }
        }
    }
}
