//! Numbers ordered by a distance, and the set of the nearest few.

use std::collections::BinaryHeap;

/// A distance and an id or a place, packed so that one integer comparison orders them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ranked(u64);

impl Ranked {
    #[inline]
    pub fn new(distance: f32, number: u32) -> Ranked {
        let bits = distance.to_bits();
        let ordered = if distance.is_sign_negative() { !bits } else { bits | 1 << 31 };
        Ranked(u64::from(ordered) << 32 | u64::from(number))
    }

    #[inline]
    pub fn distance(self) -> f32 {
        let ordered = (self.0 >> 32) as u32;
        f32::from_bits(if ordered >> 31 == 0 { !ordered } else { ordered & !(1 << 31) })
    }

    #[inline]
    pub fn number(self) -> u32 {
        (self.0 & 0xffff_ffff) as u32
    }
}

/// Keeps the smallest `capacity` of the items that it is offered.
pub(crate) struct Nearest<T> {
    heap: BinaryHeap<T>,
    capacity: usize,
}

impl<T: Ord + Copy> Nearest<T> {
    pub fn new(capacity: usize) -> Self {
        // The capacity may come from a client, so memory grows only with the items.
        Nearest { heap: BinaryHeap::with_capacity(capacity.min(256)), capacity }
    }

    /// Returns whether the item was kept.
    #[inline]
    pub fn offer(&mut self, item: T) -> bool {
        if self.heap.len() < self.capacity {
            self.heap.push(item);
            return true;
        }
        match self.heap.peek_mut() {
            Some(mut worst) if item < *worst => {
                *worst = item;
                true
            }
            _ => false,
        }
    }

    /// The item that a new one must beat, once the set is full.
    #[inline]
    pub fn worst(&self) -> Option<T> {
        self.heap.peek().copied().filter(|_| self.room() == 0)
    }

    /// How many items are missing from a full set.
    #[inline]
    pub fn room(&self) -> usize {
        self.capacity - self.heap.len()
    }

    pub fn into_unsorted(self) -> Vec<T> {
        self.heap.into_vec()
    }

    pub fn into_sorted(self) -> Vec<T> {
        let mut items = self.heap.into_vec();
        items.sort_unstable();
        items
    }
}
