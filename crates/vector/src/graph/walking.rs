//! Best-first search through the layers of the graph.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::Graph;
use crate::codes::{Code, Codes};
use crate::ranking::{Nearest, Ranked};
use crate::space::Metric;

/// A walk runs under the index's lock, so it ends after it has compared this many bytes of codes.
const WALK_BYTES: usize = 8 << 20;
/// How many codes are requested from memory before they are compared.
const PREFETCH_AHEAD: usize = 4;

/// A search for the places nearest to one target.
pub(crate) struct Walk<'a> {
    pub graph: &'a Graph,
    pub codes: &'a Codes,
    pub target: Code<'a>,
    pub metric: Metric,
}

/// What a walk found on one layer.
pub(crate) struct Found {
    /// Places, nearest first.
    pub places: Vec<Ranked>,
    /// Whether the walk found as many places as it wanted, and ended within its budget.
    pub is_complete: bool,
}

impl Walk<'_> {
    /// The most vectors that a walk compares on one layer.
    pub fn budget(codes: &Codes) -> usize {
        codes.count_in(WALK_BYTES).max(2048)
    }

    /// Descends greedily from the highest layer, and returns where to begin on `layer`.
    pub fn descend(&self, layer: usize) -> Option<Ranked> {
        let mut nearest = self.rank(self.graph.entry()?);
        for above in (layer + 1..self.graph.layers.len()).rev() {
            loop {
                let links = self.graph.links(above, nearest.number());
                links.iter().for_each(|it| self.codes.prefetch(*it));
                match links.iter().map(|it| self.rank(*it)).min() {
                    Some(next) if next < nearest => nearest = next,
                    _ => break,
                }
            }
        }
        Some(nearest)
    }

    /// Finds the `ef` nearest places that `admits` accepts. The walk also passes through others.
    pub fn explore(
        &self,
        layer: usize,
        start: Ranked,
        ef: usize,
        admits: &dyn Fn(u32) -> bool,
    ) -> Found {
        let mut visited = Visited::new(self.codes.len());
        let mut nearest = Nearest::new(ef);
        let mut frontier = BinaryHeap::with_capacity(512);
        let mut fresh = vec![0; self.graph.degree_max(layer)];
        let mut budget = Self::budget(self.codes);
        visited.insert(start.number());
        frontier.push(Reverse(start));
        if admits(start.number()) {
            nearest.offer(start);
        }
        while let Some(Reverse(from)) = frontier.pop() {
            if budget == 0 || nearest.worst().is_some_and(|worst| from > worst) {
                break;
            }
            // Without a branch, because whether a neighbour is new cannot be predicted.
            let mut count = 0;
            for place in self.graph.links(layer, from.number()) {
                fresh[count] = *place;
                count += usize::from(visited.insert(*place));
            }
            budget = budget.saturating_sub(count);
            let fresh = &fresh[..count];
            fresh.iter().take(PREFETCH_AHEAD).for_each(|it| self.codes.prefetch(*it));
            for (at, place) in fresh.iter().enumerate() {
                if let Some(ahead) = fresh.get(at + PREFETCH_AHEAD) {
                    self.codes.prefetch(*ahead);
                }
                let ranked = self.rank(*place);
                if nearest.worst().is_none_or(|worst| ranked < worst) {
                    self.graph.prefetch_links(*place);
                    frontier.push(Reverse(ranked));
                    if admits(*place) {
                        nearest.offer(ranked);
                    }
                }
            }
        }
        Found { is_complete: budget > 0 && nearest.room() == 0, places: nearest.into_sorted() }
    }

    #[inline(always)]
    fn rank(&self, place: u32) -> Ranked {
        Ranked::new(self.target.rank(self.codes.code(place), self.metric), place)
    }
}

/// One bit for each place.
struct Visited(Vec<u64>);

impl Visited {
    fn new(places: u32) -> Visited {
        Visited(vec![0; places.div_ceil(64) as usize])
    }

    /// Returns whether the place is new.
    #[inline]
    fn insert(&mut self, place: u32) -> bool {
        let (word, bit) = (&mut self.0[place as usize / 64], 1 << (place % 64));
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }
}
