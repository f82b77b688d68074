//! The tree of key prefixes. Its size is bounded: rare siblings are folded into one wildcard, which keeps their sums.

use std::collections::BTreeMap;

use super::figures::{Event, Figures, Measured};
use super::pattern::{segments, wildcard};
use crate::misses::Cause;

/// A tree with more nodes is folded to half as many. A node takes about 400 bytes.
pub(super) const NODES_MAX: usize = 50_000;
/// More siblings than this are probably IDs that do not look like ones, such as user names.
pub(super) const SIBLINGS_MAX: usize = 16;

/// The keys of some databases, by prefix.
#[derive(Default)]
pub struct Tree {
    pub(super) databases: BTreeMap<u32, Node>,
    nodes: usize,
}

#[derive(Default)]
pub(super) struct Node {
    pub figures: Figures,
    pub children: BTreeMap<String, Node>,
    /// Some children have been folded, so a new child may have had keys before.
    has_folded: bool,
    /// Some keys with this prefix may be counted in a wildcard instead.
    pub is_lower_bound: bool,
}

impl Tree {
    /// Counts a key that stands for `weight` keys.
    pub fn add_key(&mut self, db: u32, name: &[u8], key: Measured, weight: f64) {
        self.add(db, name, &Figures::of_key(key, weight));
    }

    /// Counts an event that stands for `rate` events a second.
    pub fn add_event(&mut self, db: u32, name: &[u8], event: Event, rate: f64) {
        self.add(db, name, &Figures::of_event(event, rate));
    }

    /// Counts the cause of a miss that stands for `weight` misses. It adds nothing to the rate of misses.
    pub fn add_miss(&mut self, db: u32, name: &[u8], cause: Cause, weight: f64) {
        self.add(db, name, &Figures::of_miss(cause, weight));
    }

    fn add(&mut self, db: u32, name: &[u8], figures: &Figures) {
        let mut node = self.databases.entry(db).or_default();
        node.figures.add(figures);
        for segment in segments(name) {
            let is_late = node.has_folded;
            node = node.children.entry(segment).or_insert_with_key(|segment| {
                self.nodes += 1;
                let is_lower_bound = is_late && *segment != wildcard(segment, segment.len() == 1);
                Node { is_lower_bound, ..Node::default() }
            });
            node.figures.add(figures);
        }
        if self.nodes > NODES_MAX {
            self.shrink();
        }
    }

    pub(super) fn total(&self) -> Figures {
        let mut total = Figures::default();
        self.databases.values().for_each(|root| total.add(&root.figures));
        total
    }

    pub(super) fn size(&self) -> usize {
        self.databases.values().map(Node::descendants).sum()
    }

    /// Folds ever larger prefixes until there is room. At first it spares those with few siblings, which are no IDs.
    fn shrink(&mut self) {
        let (total, mut share_min) = (self.total(), 1.0 / 16_384.0);
        while self.nodes > NODES_MAX / 2 && share_min < 1.0 {
            let siblings_max = if share_min < 0.001 { SIBLINGS_MAX } else { 0 };
            for root in self.databases.values_mut() {
                root.visit(&mut |node| {
                    if node.children.len() > siblings_max {
                        node.fold(|_, child| child.figures.importance_in(&total) >= share_min);
                    }
                });
            }
            self.nodes = self.size();
            share_min *= 4.0;
        }
        // With very many databases even the wildcards may exceed the limit. Folding again at once would not help.
        self.nodes = self.nodes.min(NODES_MAX / 2);
    }
}

impl Node {
    fn descendants(&self) -> usize {
        self.children.values().map(|child| 1 + child.descendants()).sum()
    }

    /// Visits each node before its children.
    pub fn visit(&mut self, visitor: &mut impl FnMut(&mut Node)) {
        visitor(self);
        self.children.values_mut().for_each(|child| child.visit(visitor));
    }

    /// Merges the children that are not kept into wildcards.
    pub fn fold(&mut self, is_kept: impl Fn(&str, &Node) -> bool) {
        let folded = self.children.extract_if(.., |segment, child| !is_kept(segment, child));
        for (segment, mut child) in folded.collect::<Vec<_>>() {
            // A wildcard stands for whatever is left, so it lacks nothing.
            child.is_lower_bound = false;
            let target = wildcard(&segment, child.children.is_empty());
            self.has_folded |= target != segment;
            self.children.entry(target).or_default().merge(child);
        }
    }

    fn merge(&mut self, other: Node) {
        self.figures.add(&other.figures);
        self.has_folded |= other.has_folded;
        self.is_lower_bound |= other.is_lower_bound;
        for (segment, child) in other.children {
            self.children.entry(segment).or_default().merge(child);
        }
    }
}
