//! A counted B+tree of (score, member): finds by order, by rank and by bounds in O(log n). The members
//! lie in records that [`super::Indexed`] keeps alive; see [`Entry::new`].
//! It knows no table and no command.
//!
//! A leaf holds only the addresses of its records, which halves its size. The scores are read from the records.
//!
//! Invariants: no node but the root leaf is empty; every inner node knows each child's first entry
//! and number of entries exactly.
#![allow(unsafe_code)]
#![expect(clippy::indexing_slicing, reason = "positions come from searches in the same node")]

use std::cmp::Ordering;
use std::ops::Range;

use larder_heap::Heap;
use smallvec::SmallVec;

use super::{deadline_score, score_of};
use crate::record::{Raw, RecordRef};

/// Entries in a leaf, and children of an inner node.
const LEAF: usize = 64;
const INNER: usize = 32;
/// A node has room for its items and fewer than twice as many as this beside.
const GROWTH: usize = 4;

/// The record of a member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Member(Raw);

impl Member {
    #[inline]
    fn record(&self) -> RecordRef<'_> {
        // SAFETY: the caller of `Entry::new` keeps the record alive.
        unsafe { self.0.borrow() }
    }

    #[inline]
    pub fn key(&self) -> &[u8] {
        self.record().key()
    }

    /// Only the fields of a hash have deadlines, and those in a tree always have one.
    #[inline]
    pub fn entry(self) -> Entry {
        let record = self.record();
        let score = record.deadline().map_or_else(|| score_of(record), deadline_score);
        Entry { score, member: self }
    }

    /// Asks the processor to fetch the record.
    #[inline]
    pub fn prefetch(&self) {
        crate::table::prefetch_word(self.0.address());
    }
}

/// A member with a copy of its score.
#[derive(Clone, Copy)]
pub(super) struct Entry {
    pub score: f64,
    member: Member,
}

impl Entry {
    /// The score must be the record's deadline, or else its payload.
    ///
    /// # Safety
    /// The record must stay alive, at its address, for as long as this entry or a copy of it is read. A tree may read its
    /// entries in any method but `fell`. The record must not be changed while a reference from an entry exists.
    #[inline]
    pub unsafe fn new(score: f64, record: RecordRef<'_>) -> Entry {
        Entry { score, member: Member(record.raw()) }
    }

    #[inline]
    pub fn key(&self) -> &[u8] {
        self.member.key()
    }

    #[inline]
    fn compare(self, score: f64, key: &[u8]) -> Ordering {
        if self.score < score {
            Ordering::Less
        } else if self.score > score {
            Ordering::Greater
        } else {
            self.key().cmp(key)
        }
    }
}

type Leaf = larder_heap::Vec<Member>;
type Inner = larder_heap::Vec<Child>;

enum Node {
    Leaf(Leaf),
    Inner(Inner),
}

struct Child {
    first: Entry,
    count: usize,
    node: Node,
}

/// Entries in the order of their scores, and then of their keys.
pub(super) struct Ordered {
    root: Node,
    len: usize,
}

impl Child {
    /// Reads a record only if a leaf begins with another member now.
    fn update_first(&mut self) {
        if !matches!(&self.node, Node::Leaf(leaf) if leaf.first() == Some(&self.first.member)) {
            self.first = self.node.first().unwrap_or(self.first);
        }
    }
}

impl Node {
    fn first(&self) -> Option<Entry> {
        match self {
            Node::Leaf(leaf) => leaf.first().map(|member| member.entry()),
            Node::Inner(children) => children.first().map(|child| child.first),
        }
    }

    fn width(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.len(),
            Node::Inner(children) => children.len(),
        }
    }

    fn width_max(&self) -> usize {
        match self {
            Node::Leaf(_) => LEAF,
            Node::Inner(_) => INNER,
        }
    }

    fn visit(&self, seen: &mut dyn FnMut(Member)) {
        match self {
            Node::Leaf(leaf) => leaf.iter().for_each(|member| seen(*member)),
            Node::Inner(children) => children.iter().for_each(|child| child.node.visit(seen)),
        }
    }

    /// Adds an entry; gives back a new right sibling if the node had to be split. The last node of its
    /// level is split at its end, so that ascending scores leave full nodes behind.
    fn insert(&mut self, entry: Entry, is_last: bool) -> Option<Child> {
        let (score, key) = (entry.score, entry.key());
        let before = |other: Entry| other.compare(score, key) == Ordering::Less;
        match self {
            Node::Leaf(leaf) => {
                let is_appended = is_last && leaf.last().is_some_and(|last| before(last.entry()));
                let at = if is_appended { leaf.len() } else { partition(leaf, before) };
                let right = insert_or_split(leaf, at, entry.member, LEAF, is_last)?;
                let (first, count) = (right[0].entry(), right.len());
                Some(Child { first, count, node: Node::Leaf(right) })
            }
            Node::Inner(children) => {
                let at = children.partition_point(|child| before(child.first)).saturating_sub(1);
                let is_last = is_last && at + 1 == children.len();
                let child = &mut children[at];
                let split = child.node.insert(entry, is_last);
                child.count += 1;
                child.update_first();
                let sibling = split?;
                child.count -= sibling.count;
                let right = insert_or_split(children, at + 1, sibling, INNER, is_last)?;
                let count = right.iter().map(|child| child.count).sum();
                Some(Child { first: right[0].first, count, node: Node::Inner(right) })
            }
        }
    }

    /// Takes the entries with these ranks out, in order.
    fn remove_range(&mut self, range: Range<usize>, seen: &mut dyn FnMut(Member)) {
        let children = match self {
            Node::Leaf(leaf) => {
                leaf.drain(range).for_each(seen);
                return release_room(leaf);
            }
            Node::Inner(children) => children,
        };
        let mut start = 0;
        let mut touched: SmallVec<[usize; 2]> = SmallVec::new();
        let (mut kept, mut has_emptied) = (0, false);
        for child in children.iter_mut() {
            let end = start + child.count;
            if end <= range.start {
                (start, kept) = (end, kept + 1);
                continue;
            }
            if start >= range.end {
                break;
            }
            let from = range.start.clamp(start, end) - start;
            let to = range.end.clamp(start, end) - start;
            start = end;
            if to - from == child.count {
                child.node.visit(seen);
                (child.count, has_emptied) = (0, true);
                continue;
            }
            if from < to {
                child.node.remove_range(from..to, seen);
                child.count -= to - from;
                child.update_first();
                touched.push(kept);
            }
            kept += 1;
        }
        if has_emptied {
            children.retain(|child| child.count > 0);
        }
        for at in touched.into_iter().rev() {
            merge_if_sparse(children, at);
        }
        release_room(children);
    }

    /// Lets the entry with the same score and key, and its copies above the leaf, name this record.
    fn repoint(&mut self, entry: Entry) {
        let order = |other: Entry| other.compare(entry.score, entry.key());
        match self {
            Node::Leaf(leaf) => {
                let at = partition(leaf, |other| order(other).is_lt());
                assert!(order(leaf[at].entry()).is_eq(), "a record that moves has an entry");
                leaf[at] = entry.member;
            }
            Node::Inner(children) => {
                let at = children.partition_point(|child| order(child.first).is_le());
                let child = &mut children[at - 1];
                child.node.repoint(entry);
                child.update_first();
            }
        }
    }

    /// Moves the nodes on the way to a rank if the heap asks for that. Returns how many entries of its leaf begin with it.
    fn relocate(&mut self, mut rank: usize) -> usize {
        match self {
            Node::Leaf(leaf) => {
                larder_heap::relocate(leaf);
                leaf.len() - rank
            }
            Node::Inner(children) => {
                larder_heap::relocate(children);
                let mut at = 0;
                while rank >= children[at].count {
                    rank -= children[at].count;
                    at += 1;
                }
                children[at].node.relocate(rank)
            }
        }
    }

    /// Frees the last leaf below; true when none is left.
    fn fell(&mut self) -> bool {
        let Node::Inner(children) = self else { return true };
        if children.last_mut().is_none_or(|last| last.node.fell()) {
            children.pop();
        }
        children.is_empty()
    }

    /// Bytes of the nodes, estimated from a few of each: a walk through all would hold others up.
    fn size(&self) -> usize {
        /// Of each node so many children are looked at.
        const SAMPLE: usize = 2;
        let children = match self {
            Node::Leaf(leaf) => return leaf.capacity() * size_of::<Member>(),
            Node::Inner(children) => children,
        };
        let stride = children.len().div_ceil(SAMPLE).max(1);
        let (mut sampled, mut below) = (0, 0);
        for child in children.iter().step_by(stride) {
            sampled += 1;
            // Of a leaf only the address is read.
            below += child.node.size();
        }
        children.capacity() * size_of::<Child>()
            + (below * children.len()).checked_div(sampled).unwrap_or(0)
    }
}

/// The number of a leaf's entries for which `before` holds. It fetches their records in two batches, so that the search
/// waits for two cache misses and not for six.
#[inline]
fn partition(leaf: &[Member], before: impl Fn(Entry) -> bool) -> usize {
    const GROUP: usize = 8;
    let (groups, _) = leaf.as_chunks::<GROUP>();
    for [.., last] in groups {
        last.prefetch();
    }
    let start = GROUP * groups.partition_point(|[.., last]| before(last.entry()));
    let group = &leaf[start..leaf.len().min(start + GROUP - 1)];
    group.iter().for_each(Member::prefetch);
    start + group.partition_point(|member| before(member.entry()))
}

/// A node of these items, without room for more.
fn node_of<T>(items: impl ExactSizeIterator<Item = T>) -> larder_heap::Vec<T> {
    let mut node = larder_heap::Vec::with_capacity_in(items.len(), Heap);
    node.extend(items);
    node
}

fn insert<T>(node: &mut larder_heap::Vec<T>, at: usize, item: T) {
    if node.len() == node.capacity() {
        node.reserve_exact(GROWTH - node.len() % GROWTH);
    }
    node.insert(at, item);
}

fn join<T>(into: &mut larder_heap::Vec<T>, mut from: larder_heap::Vec<T>) {
    into.reserve_exact(from.len());
    into.append(&mut from);
}

fn release_room<T>(node: &mut larder_heap::Vec<T>) {
    if node.capacity() >= node.len() + 2 * GROWTH {
        node.shrink_to(node.len() + GROWTH / 2);
    }
}

/// Inserts into a full or not yet full node; gives back the right part if it had to be split.
fn insert_or_split<T>(
    node: &mut larder_heap::Vec<T>,
    at: usize,
    item: T,
    max: usize,
    is_last: bool,
) -> Option<larder_heap::Vec<T>> {
    if node.len() < max {
        insert(node, at, item);
        return None;
    }
    let keep = if is_last && at == node.len() { node.len() } else { max / 2 };
    let mut right = node_of(node.drain(keep..));
    release_room(node);
    if at > keep || right.is_empty() {
        insert(&mut right, at - keep, item);
    } else {
        insert(node, at, item);
    }
    Some(right)
}

/// Joins the child with a neighbour if it is nearly empty and both fit well.
fn merge_if_sparse(children: &mut Inner, at: usize) {
    let Some(Child { node, .. }) = children.get(at) else { return };
    let (width, max) = (node.width(), node.width_max());
    if width > max / 4 {
        return;
    }
    let fits = |other: usize| {
        children.get(other).is_some_and(|child| child.node.width() + width <= max * 3 / 4)
    };
    let left = if at > 0 && fits(at - 1) {
        at - 1
    } else if fits(at + 1) {
        at
    } else {
        return;
    };
    let right = children.remove(left + 1);
    let target = &mut children[left];
    match (&mut target.node, right.node) {
        (Node::Leaf(into), Node::Leaf(from)) => join(into, from),
        (Node::Inner(into), Node::Inner(from)) => join(into, from),
        (_, node) => {
            // All children of a node are of one height; were they not, nothing is joined.
            children.insert(left + 1, Child { node, ..right });
            return;
        }
    }
    target.count += right.count;
}

impl Default for Ordered {
    fn default() -> Ordered {
        Ordered { root: Node::Leaf(Leaf::new_in(Heap)), len: 0 }
    }
}

impl Ordered {
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// A tree of these entries, which are in order.
    pub fn from_sorted(entries: Vec<Entry>) -> Ordered {
        /// Room is left in the nodes, so that the first changes do not split them all.
        const ROOM: usize = 3;
        let len = entries.len();
        let mut level: Vec<Child> = entries
            .chunks(LEAF - ROOM)
            .map(|part| Child {
                first: part[0],
                count: part.len(),
                node: Node::Leaf(node_of(part.iter().map(|entry| entry.member))),
            })
            .collect();
        drop(entries);
        while level.len() > 1 {
            let mut below = level.into_iter().peekable();
            level = Vec::new();
            while below.peek().is_some() {
                let children = node_of(below.by_ref().take(INNER - ROOM));
                let count = children.iter().map(|child| child.count).sum();
                let first = children[0].first;
                level.push(Child { first, count, node: Node::Inner(children) });
            }
        }
        level.pop().map_or_else(Ordered::default, |root| Ordered { root: root.node, len })
    }

    /// Adds an entry that is not there yet.
    pub fn insert(&mut self, entry: Entry) {
        let split = self.root.insert(entry, true);
        self.len += 1;
        let Some(right) = split else { return };
        let count = self.len - right.count;
        let left = std::mem::replace(&mut self.root, Node::Inner(Inner::with_capacity_in(2, Heap)));
        let first = left.first().unwrap_or(right.first);
        if let Node::Inner(children) = &mut self.root {
            children.push(Child { first, count, node: left });
            children.push(right);
        }
    }

    /// The record of an entry has moved here. The old one must still be valid.
    pub fn repoint(&mut self, entry: Entry) {
        self.root.repoint(entry);
    }

    /// Moves the leaf with this rank if the heap asks for that, and advances the rank beyond it. False if there is none.
    pub fn relocate(&mut self, rank: &mut usize) -> bool {
        let is_there = *rank < self.len;
        if is_there {
            *rank += self.root.relocate(*rank);
        }
        is_there
    }

    /// Takes an entry out; false if it is not there.
    pub fn remove(&mut self, score: f64, record: RecordRef<'_>) -> bool {
        let Some(rank) = self.rank(score, record) else { return false };
        self.remove_range(rank..rank + 1, |_| {});
        true
    }

    /// How many entries come before this one; `None` if it is not there.
    pub fn rank(&self, score: f64, record: RecordRef<'_>) -> Option<usize> {
        let (leaf, first) = self.leaf_where(|entry| entry.compare(score, record.key()).is_le());
        leaf.iter().position(|member| member.0 == record.raw()).map(|at| first + at)
    }

    /// The number of entries for which `before` holds; it must hold for a prefix of the order.
    pub fn rank_where(&self, before: impl Fn(Entry) -> bool) -> usize {
        let (leaf, first) = self.leaf_where(&before);
        first + partition(leaf, before)
    }

    /// The last leaf for whose first entry `before` holds, or else the first leaf, with the rank of that entry.
    fn leaf_where(&self, before: impl Fn(Entry) -> bool) -> (&[Member], usize) {
        let (mut node, mut rank) = (&self.root, 0);
        loop {
            match node {
                Node::Leaf(leaf) => return (leaf, rank),
                Node::Inner(children) => {
                    let after = children.partition_point(|child| before(child.first));
                    let at = after.saturating_sub(1);
                    rank += children[..at].iter().map(|child| child.count).sum::<usize>();
                    node = &children[at].node;
                }
            }
        }
    }

    pub fn record_at(&self, rank: usize) -> Option<RecordRef<'_>> {
        self.leaf_at(rank).map(|(leaf, at)| leaf[at].record())
    }

    /// The leaf that holds a rank, and where in it.
    fn leaf_at(&self, mut rank: usize) -> Option<(&[Member], usize)> {
        let mut node = &self.root;
        if rank >= self.len {
            return None;
        }
        loop {
            match node {
                Node::Leaf(leaf) => return Some((leaf, rank)),
                Node::Inner(children) => {
                    for child in children.iter() {
                        node = &child.node;
                        if rank < child.count {
                            break;
                        }
                        rank -= child.count;
                    }
                }
            }
        }
    }

    /// The entries with these ranks, from either end.
    pub fn range(&self, range: Range<usize>) -> Entries<'_> {
        let end = range.end.min(self.len);
        Entries { tree: self, start: range.start.min(end), end, front: &[], back: &[] }
    }

    /// Takes the entries with these ranks out, and passes each to `seen`. It reads none of their records, so `seen` may free them.
    pub fn remove_range(&mut self, range: Range<usize>, mut seen: impl FnMut(Member)) {
        let range = range.start.min(self.len)..range.end.min(self.len);
        if range.is_empty() {
            return;
        }
        self.len -= range.len();
        if self.len == 0 {
            self.root.visit(&mut seen);
            self.root = Node::Leaf(Leaf::new_in(Heap));
            return;
        }
        self.root.remove_range(range, &mut seen);
        while let Node::Inner(children) = &mut self.root {
            if children.len() > 1 {
                break;
            }
            let Some(only) = children.pop() else { break };
            self.root = only.node;
        }
    }

    /// Frees the last leaf, without mending counts: the tree can only be felled further or dropped after that. False
    /// when none was left. Looks at no record.
    pub fn fell(&mut self) -> bool {
        let none_left = self.len == 0;
        if self.root.fell() {
            self.len = 0;
        }
        !none_left
    }

    /// Bytes held on the heap.
    pub fn memory_usage(&self) -> usize {
        self.root.size()
    }

    #[cfg(test)]
    fn check(&self) {
        fn walk(node: &Node, is_root: bool) -> (usize, usize) {
            match node {
                Node::Leaf(leaf) => {
                    assert!((is_root || !leaf.is_empty()) && leaf.len() <= LEAF);
                    assert!(
                        leaf.is_sorted_by(|a, b| a
                            .entry()
                            .compare(b.entry().score, b.key())
                            .is_lt())
                    );
                    (leaf.len(), 1)
                }
                Node::Inner(children) => {
                    assert!(!children.is_empty() && children.len() <= INNER);
                    let mut heights = Vec::new();
                    let mut count = 0;
                    for child in children.iter() {
                        let first = child.node.first().unwrap();
                        assert!(
                            first.member == child.first.member && first.score == child.first.score
                        );
                        let (len, height) = walk(&child.node, false);
                        assert_eq!(len, child.count);
                        count += len;
                        heights.push(height);
                    }
                    assert!(heights.windows(2).all(|w| w[0] == w[1]));
                    (count, heights[0] + 1)
                }
            }
        }
        assert_eq!(walk(&self.root, true).0, self.len);
    }
}

/// The keys and scores in a range of ranks.
pub(in crate::value) struct Entries<'a> {
    tree: &'a Ordered,
    start: usize,
    end: usize,
    front: &'a [Member],
    back: &'a [Member],
}

impl<'a> Iterator for Entries<'a> {
    type Item = (&'a [u8], f64);

    fn next(&mut self) -> Option<Self::Item> {
        if self.start >= self.end {
            return None;
        }
        if self.front.is_empty() {
            let (leaf, at) = self.tree.leaf_at(self.start)?;
            self.front = &leaf[at..];
            self.front.iter().take(self.end - self.start).for_each(Member::prefetch);
        }
        let (member, rest) = self.front.split_first()?;
        self.front = rest;
        self.start += 1;
        Some((member.key(), member.entry().score))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.end - self.start, Some(self.end - self.start))
    }
}

impl DoubleEndedIterator for Entries<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.start >= self.end {
            return None;
        }
        if self.back.is_empty() {
            let (leaf, at) = self.tree.leaf_at(self.end - 1)?;
            self.back = &leaf[..=at];
            self.back.iter().rev().take(self.end - self.start).for_each(Member::prefetch);
        }
        let (member, rest) = self.back.split_last()?;
        self.back = rest;
        self.end -= 1;
        Some((member.key(), member.entry().score))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::record::Record;
    use crate::value::indexed::scored_record;

    #[test]
    fn a_tree_of_three_levels_grows_and_shrinks_in_any_order() {
        let mut rng = larder_base::Rng::new(1);
        let count = if cfg!(miri) { 200 } else { 10_000_u32 };
        let mut records: Vec<Record> =
            (0..count).map(|n| scored_record(&n.to_le_bytes(), rng.below(500) as f64)).collect();
        let mut tree = Ordered::default();
        for record in records.iter().map(Record::as_ref) {
            // SAFETY: each record is dropped after its entry is removed.
            tree.insert(unsafe { Entry::new(score_of(record), record) });
        }
        while let Some(record) = records.pop() {
            assert!(tree.remove(score_of(record.as_ref()), record.as_ref()));
            if records.len().is_multiple_of(100) {
                tree.check();
            }
        }
        assert_eq!(tree.len(), 0);
    }

    proptest! {
        #[test]
        fn behaves_as_a_sorted_map(steps in prop::collection::vec((0u8..8, 0i32..40, 0u16..600), 1..1500), ascending in any::<bool>()) {
            let mut model: BTreeMap<(i32, u16), Record> = BTreeMap::new();
            let mut tree = Ordered::default();
            for (step, (what, score, n)) in steps.into_iter().enumerate() {
                let score = if ascending { i32::try_from(step).unwrap() } else { score };
                let record = scored_record(format!("m{n:03}").as_bytes(), f64::from(score));
                match what {
                    0..=5 if model.contains_key(&(score, n)) => {}
                    0..=5 => {
                        // SAFETY: the model keeps the record until its entry is removed.
                        tree.insert(unsafe { Entry::new(f64::from(score), record.as_ref()) });
                        model.insert((score, n), record);
                    }
                    6 => {
                        prop_assert!(!tree.remove(f64::from(score), record.as_ref()));
                        if let Some(key) = model.keys().nth(usize::from(n)).copied() {
                            prop_assert!(tree.remove(f64::from(key.0), model[&key].as_ref()));
                            model.remove(&key);
                        }
                    }
                    _ => {
                        let from = usize::from(n) % (model.len() + 1);
                        let to = (from + usize::from(n) / if step % 40 == 0 { 4 } else { 200 }).min(model.len());
                        let gone: Vec<_> = model.keys().skip(from).take(to - from).copied().collect();
                        let mut seen = Vec::new();
                        tree.remove_range(from..to, |entry| seen.push(entry.key().to_vec()));
                        let keys: Vec<_> = gone.iter().map(|(_, n)| format!("m{n:03}").into_bytes()).collect();
                        prop_assert_eq!(seen, keys);
                        gone.iter().for_each(|key| { model.remove(key); });
                    }
                }
                tree.check();
                prop_assert_eq!(tree.len(), model.len());
            }
            let all: Vec<f64> = tree.range(0..usize::MAX).map(|(_, score)| score).collect();
            let expected: Vec<f64> = model.keys().map(|(score, _)| f64::from(*score)).collect();
            prop_assert_eq!(&all, &expected);
            let mut back: Vec<f64> = tree.range(0..usize::MAX).rev().map(|(_, score)| score).collect();
            back.reverse();
            prop_assert_eq!(&all, &back);
            for (rank, ((score, _), record)) in model.iter().enumerate() {
                prop_assert_eq!(tree.rank(f64::from(*score), record.as_ref()), Some(rank));
            }
            for score in -1..42 {
                let below = model.keys().filter(|(other, _)| *other < score).count();
                prop_assert_eq!(tree.rank_where(|entry| entry.score < f64::from(score)), below);
            }
        }
    }
}
