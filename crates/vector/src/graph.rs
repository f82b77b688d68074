//! The HNSW graph (Malkov and Yashunin, 2016): its layers, and the list of unlinked vectors.
//!
//! Unlike in the paper, every link goes both ways. A vector thus knows all links that lead to it,
//! so it can be removed or moved at once, and leaves no tombstone. The graph is always built by
//! Euclidean distance, because the inner product would tie all vectors to the few longest.
#![expect(clippy::indexing_slicing, reason = "layers and rows are never chosen by a client")]

mod linking;
mod walking;

pub(crate) use linking::Plan;
pub(crate) use walking::Walk;

use crate::rows::Rows;
use crate::{EF_CONSTRUCTION_MAX, Error, M_MAX, kernels};

// A row of a layer has three words and then the places of its neighbours.
const DEGREE: usize = 0;
/// The vector's row in the next layer, or `NONE`.
const ABOVE: usize = 1;
/// In an upper layer, the vector's place. In the lowest layer, that is the row's number.
const PLACE: usize = 2;
/// In the lowest layer, the vector's position in the list of unlinked vectors, or `NONE`.
const POSITION: usize = 2;
const LINKS: usize = 3;
const NONE: u32 = u32::MAX;

/// The options of a graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hnsw {
    m: usize,
    ef_construction: usize,
}

impl Hnsw {
    /// Checks both options.
    pub fn new(m: usize, ef_construction: usize) -> Result<Hnsw, Error> {
        if !(2..=M_MAX).contains(&m) {
            return Err(Error::M);
        }
        if !(1..=EF_CONSTRUCTION_MAX).contains(&ef_construction) {
            return Err(Error::EfConstruction);
        }
        Ok(Hnsw { m, ef_construction })
    }

    /// The links of a vector on each upper layer. The lowest layer has twice as many.
    pub fn m(self) -> usize {
        self.m
    }

    /// The candidates that are considered while a vector is linked.
    pub fn ef_construction(self) -> usize {
        self.ef_construction
    }
}

/// The links between the places of `Codes`.
pub(crate) struct Graph {
    options: Hnsw,
    /// The lowest layer has a row for every place. No other layer is empty.
    layers: Vec<Rows<u32>>,
    /// The places that wait for links, which queries must scan. Entries only move to the front.
    unlinked: Rows<u32>,
    /// Counts the linked vectors, and seeds the choice of the next one's layers.
    draws: u64,
}

impl Graph {
    pub fn new(options: Hnsw) -> Graph {
        let layers = vec![Rows::new(LINKS + 2 * options.m)];
        Graph { options, layers, unlinked: Rows::new(1), draws: 0 }
    }

    pub fn options(&self) -> Hnsw {
        self.options
    }

    pub fn memory(&self) -> usize {
        self.layers.iter().map(Rows::memory).sum::<usize>() + self.unlinked.memory()
    }

    pub fn unlinked_len(&self) -> u32 {
        self.unlinked.len()
    }

    pub fn unlinked_at(&self, position: u32) -> u32 {
        self.unlinked.row(position)[0]
    }

    pub fn is_unlinked(&self, place: u32) -> bool {
        self.layers[0].row(place)[POSITION] != NONE
    }

    /// Adds the next place, without links.
    pub fn push(&mut self) {
        let place = self.layers[0].push();
        self.layers[0].row_mut(place)[..LINKS].copy_from_slice(&[0, NONE, NONE]);
        self.enlist(place);
    }

    /// Puts a place on the list of unlinked vectors, unless it is there.
    pub fn enlist(&mut self, place: u32) {
        if !self.is_unlinked(place) {
            let position = self.unlinked.push();
            self.unlinked.row_mut(position)[0] = place;
            self.layers[0].row_mut(place)[POSITION] = position;
        }
    }

    fn delist(&mut self, place: u32) {
        let position = std::mem::replace(&mut self.layers[0].row_mut(place)[POSITION], NONE);
        if position != NONE && self.unlinked.swap_remove(position) {
            let moved = self.unlinked_at(position);
            self.layers[0].row_mut(moved)[POSITION] = position;
        }
    }

    /// Removes a detached place, and gives its number to the last one, as `Codes` does.
    pub fn swap_remove(&mut self, place: u32) {
        self.delist(place);
        let last = self.layers[0].len() - 1;
        if !self.layers[0].swap_remove(place) {
            return;
        }
        if self.is_unlinked(place) {
            self.unlinked.row_mut(self.layers[0].row(place)[POSITION])[0] = place;
        }
        for layer in 0..self.height(place) {
            if layer > 0 {
                self.row_mut(layer, place)[PLACE] = place;
            }
            for neighbour in self.links(layer, place).to_vec() {
                *self.link_mut(layer, neighbour, last) = place;
            }
        }
    }

    /// The number of layers that a place is in.
    fn height(&self, place: u32) -> usize {
        let (mut height, mut row) = (0, place);
        while row != NONE {
            row = self.layers[height].row(row)[ABOVE];
            height += 1;
        }
        height
    }

    /// Adds a place to the next layer above its highest.
    fn raise(&mut self, place: u32) {
        let layer = self.height(place);
        if layer == self.layers.len() {
            self.layers.push(Rows::new(LINKS + self.options.m));
        }
        let row = self.layers[layer].push();
        self.layers[layer].row_mut(row)[..LINKS].copy_from_slice(&[0, NONE, place]);
        self.row_mut(layer - 1, place)[ABOVE] = row;
    }

    /// Takes a place out of its highest layer, where it has no links any more.
    fn lower(&mut self, layer: usize, place: u32) {
        let row = std::mem::replace(&mut self.row_mut(layer - 1, place)[ABOVE], NONE);
        if self.layers[layer].swap_remove(row) {
            let moved = self.layers[layer].row(row)[PLACE];
            self.row_mut(layer - 1, moved)[ABOVE] = row;
        }
        if self.layers[layer].len() == 0 {
            self.layers.truncate(layer);
        }
    }

    /// Where walks begin: a place of the highest layer.
    fn entry(&self) -> Option<u32> {
        match self.layers.as_slice() {
            [_, .., top] => Some(top.row(0)[PLACE]),
            // Deletions have emptied the upper layers, so few vectors have links.
            _ => (0..self.layers[0].len().min(4096)).find(|it| !self.links(0, *it).is_empty()),
        }
    }

    fn degree_max(&self, layer: usize) -> usize {
        if layer == 0 { 2 * self.options.m } else { self.options.m }
    }

    fn is_full(&self, layer: usize, place: u32) -> bool {
        self.links(layer, place).len() == self.degree_max(layer)
    }

    #[inline]
    fn row_number(&self, layer: usize, place: u32) -> u32 {
        self.layers[..layer].iter().fold(place, |row, below| below.row(row)[ABOVE])
    }

    fn row_mut(&mut self, layer: usize, place: u32) -> &mut [u32] {
        let row = self.row_number(layer, place);
        self.layers[layer].row_mut(row)
    }

    #[inline(always)]
    fn links(&self, layer: usize, place: u32) -> &[u32] {
        let row = self.layers[layer].row(self.row_number(layer, place));
        &row[LINKS..][..row[DEGREE] as usize]
    }

    #[inline]
    fn prefetch_links(&self, place: u32) {
        kernels::prefetch(self.layers[0].row(place));
    }

    fn link_mut(&mut self, layer: usize, from: u32, to: u32) -> &mut u32 {
        let Some(at) = self.links(layer, from).iter().position(|it| *it == to) else {
            unreachable!("the link from {to} to {from} has no counterpart")
        };
        &mut self.row_mut(layer, from)[LINKS + at]
    }

    /// Links two places that both have room.
    fn connect(&mut self, layer: usize, a: u32, b: u32) {
        debug_assert!(a != b && !self.links(layer, a).contains(&b));
        for (from, to) in [(a, b), (b, a)] {
            let row = self.row_mut(layer, from);
            row[LINKS + row[DEGREE] as usize] = to;
            row[DEGREE] += 1;
        }
    }

    fn disconnect(&mut self, layer: usize, a: u32, b: u32) {
        for (from, to) in [(a, b), (b, a)] {
            let links = self.links(layer, from);
            let last = links[links.len() - 1];
            *self.link_mut(layer, from, to) = last;
            self.row_mut(layer, from)[DEGREE] -= 1;
        }
    }

    /// Asserts that all links are mutual and distinct, and that the lists agree with each other.
    #[cfg(test)]
    pub fn check(&self) {
        let (mut rows, mut unlinked) = (0, 0);
        for place in 0..self.layers[0].len() {
            if self.is_unlinked(place) {
                assert_eq!(self.unlinked_at(self.layers[0].row(place)[POSITION]), place);
                unlinked += 1;
            }
            for layer in 0..self.height(place) {
                rows += 1;
                let row = self.layers[layer].row(self.row_number(layer, place));
                assert!(layer == 0 || row[PLACE] == place);
                for other in self.links(layer, place) {
                    let back = self.links(layer, *other).iter().filter(|it| **it == place);
                    assert!(*other != place && back.count() == 1);
                }
            }
        }
        assert_eq!(unlinked, self.unlinked.len());
        assert_eq!(rows, self.layers.iter().map(Rows::len).sum::<u32>());
    }
}
