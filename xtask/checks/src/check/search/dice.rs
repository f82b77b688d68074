//! Random choices that can be nested in one expression.

use std::cell::RefCell;

use larder_base::rng::Rng;

pub struct Dice(RefCell<Rng>);

impl Dice {
    pub fn new(seed: u64) -> Dice {
        Dice(RefCell::new(Rng::new(seed)))
    }

    pub fn below(&self, limit: usize) -> usize {
        self.0.borrow_mut().below_usize(limit)
    }

    pub fn one_in(&self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub fn pick<T: Copy>(&self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    /// One of the words of a line.
    pub fn word<'a>(&self, line: &'a str) -> &'a str {
        self.pick(&line.split_whitespace().collect::<Vec<_>>())
    }

    /// The text once in so many times, and otherwise nothing.
    pub fn maybe<'a>(&self, count: usize, text: &'a str) -> &'a str {
        if self.one_in(count) { text } else { "" }
    }

    /// From one to `most` items.
    pub fn several<T>(&self, most: usize, mut make: impl FnMut() -> T) -> Vec<T> {
        (0..=self.below(most)).map(|_| make()).collect()
    }

    /// From one to `most` different words of a line.
    pub fn different<'a>(&self, most: usize, line: &'a str) -> Vec<&'a str> {
        let mut left: Vec<&str> = line.split_whitespace().collect();
        self.several(most.min(left.len()), || left.swap_remove(self.below(left.len())))
    }
}
