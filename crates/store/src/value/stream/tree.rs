//! An ordered tree whose copies share its nodes until one of them changes: a copy costs one count, and a change after it
//! copies one node a level. So a snapshot can keep a stream of any size at once. It knows nothing of what it holds.

use std::borrow::Borrow;
use std::slice;
use std::sync::Arc;

use smallvec::SmallVec;

use larder_base::bytes::Exactly;

/// Items of a leaf, and children of a branch.
const NODE_MAX: usize = 64;
/// A node with fewer is joined with a neighbour if both together are at most half a node.
const NODE_FEW: usize = NODE_MAX / 4;

/// What the tree can hold: items in the order of their keys.
pub(in crate::value) trait Keyed: Clone {
    /// What items are ordered by.
    type Key: Ord + ?Sized;
    /// An owned key, cheap to copy.
    type Mark: Borrow<Self::Key> + Clone;
    fn key(&self) -> &Self::Key;
    fn mark(&self) -> Self::Mark;
}

#[derive(Clone)]
pub(in crate::value) struct Tree<T: Keyed> {
    root: Option<Arc<Node<T>>>,
    len: usize,
}

/// All leaves are equally deep. No node is empty but a small one that is alone: what is pending often comes and goes one by one.
#[derive(Clone)]
enum Node<T: Keyed> {
    Leaf(Vec<T>),
    Branch(Vec<Child<T>>),
}

#[derive(Clone)]
struct Child<T: Keyed> {
    /// No key below it is less, and none of the child before reaches it.
    from: T::Mark,
    node: Arc<Node<T>>,
}

impl<T: Keyed> Default for Tree<T> {
    fn default() -> Tree<T> {
        Tree { root: None, len: 0 }
    }
}

impl<T: Keyed> Tree<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, key: &T::Key) -> Option<&T> {
        let mut node = self.root.as_deref()?;
        loop {
            match node {
                Node::Leaf(items) => {
                    let at = items.binary_search_by(|item| item.key().cmp(key)).ok()?;
                    return items.get(at);
                }
                Node::Branch(children) => node = &children.get(child_of(children, key))?.node,
            }
        }
    }

    /// The item with this key, to change anything but its key.
    pub fn get_mut(&mut self, key: &T::Key) -> Option<&mut T> {
        let mut node = Arc::make_mut(self.root.as_mut()?);
        loop {
            match node {
                Node::Leaf(items) => {
                    let at = items.binary_search_by(|item| item.key().cmp(key)).ok()?;
                    return items.get_mut(at);
                }
                Node::Branch(children) => {
                    let at = child_of(children, key);
                    node = Arc::make_mut(&mut children.get_mut(at)?.node);
                }
            }
        }
    }

    /// Like `get_mut`, but it copies no node: `None` if a copy of the tree shares the item.
    pub fn get_unshared(&mut self, key: &T::Key) -> Option<&mut T> {
        let mut node = Arc::get_mut(self.root.as_mut()?)?;
        loop {
            match node {
                Node::Leaf(items) => {
                    let at = items.binary_search_by(|item| item.key().cmp(key)).ok()?;
                    return items.get_mut(at);
                }
                Node::Branch(children) => {
                    let at = child_of(children, key);
                    node = Arc::get_mut(&mut children.get_mut(at)?.node)?;
                }
            }
        }
    }

    /// Adds an item, in the place of the one with the same key, which is returned.
    pub fn insert(&mut self, item: T) -> Option<T> {
        let Some(root) = &mut self.root else {
            self.root = Some(Arc::new(Node::Leaf(vec![item])));
            self.len = 1;
            return None;
        };
        let (old, upper) = Arc::make_mut(root).insert(item);
        if let Some(upper) = upper
            && let Some(from) = root.first_mark()
        {
            let lower = Child { from, node: Arc::clone(root) };
            *root = Arc::new(Node::Branch(vec![lower, upper]));
        }
        self.len += usize::from(old.is_none());
        old
    }

    pub fn remove(&mut self, key: &T::Key) -> Option<T> {
        // A search that finds nothing copies nothing.
        self.get(key)?;
        let root = self.root.as_mut()?;
        let removed = Arc::make_mut(root).remove(key)?;
        self.len -= 1;
        let only = match &**root {
            Node::Branch(children) if children.len() == 1 => {
                children.first().map(|child| Arc::clone(&child.node))
            }
            Node::Leaf(_) | Node::Branch(_) => None,
        };
        if let Some(only) = only {
            *root = only;
        }
        if self.len == 0 && !root.is_small() {
            self.root = None;
        }
        Some(removed)
    }

    pub fn first(&self) -> Option<&T> {
        self.iter().next()
    }

    pub fn last(&self) -> Option<&T> {
        let mut node = self.root.as_deref()?;
        loop {
            match node {
                Node::Leaf(items) => return items.last(),
                Node::Branch(children) => node = &children.last()?.node,
            }
        }
    }

    /// All items, ascending.
    pub fn iter(&self) -> Walk<'_, T, false> {
        let mut walk = Walk::default();
        if let Some(root) = &self.root {
            walk.enter(root);
        }
        walk
    }

    /// Items from a key on, ascending.
    pub fn from(&self, key: &T::Key) -> Walk<'_, T, false> {
        let mut walk = Walk::default();
        let mut next = self.root.as_deref();
        while let Some(node) = next {
            next = match node {
                Node::Leaf(items) => {
                    let at = items.partition_point(|item| item.key() < key);
                    walk.leaf = items.exactly(at..).iter();
                    None
                }
                Node::Branch(children) => {
                    let at = child_of(children, key);
                    walk.above.push(children.exactly(at + 1..).iter());
                    children.get(at).map(|child| &*child.node)
                }
            };
        }
        walk
    }

    /// Items up to a key, it included, descending.
    pub fn back_from(&self, key: &T::Key) -> Walk<'_, T, true> {
        let mut walk = Walk::default();
        let mut next = self.root.as_deref();
        while let Some(node) = next {
            next = match node {
                Node::Leaf(items) => {
                    let end = items.partition_point(|item| item.key() <= key);
                    walk.leaf = items.exactly(..end).iter();
                    None
                }
                Node::Branch(children) => {
                    let at = child_of(children, key);
                    walk.above.push(children.exactly(..at).iter());
                    children.get(at).map(|child| &*child.node)
                }
            };
        }
        walk
    }

    /// Frees one leaf, without counting; returns how many items it had, 0 when there was none. Nodes that a copy still has
    /// are let go at once, as if they had one.
    pub fn free_leaf(&mut self) -> usize {
        let Some(root) = self.root.as_mut().filter(|root| root.len() > 0) else { return 0 };
        let (freed, is_empty) = root.shed();
        if is_empty {
            *self = Tree::default();
        }
        freed
    }

    /// Bytes held, without the nodes that more than so many owners share; `size` is what an item holds besides itself.
    /// Estimated from a few dozen items.
    pub fn memory(&self, owners: usize, size: impl Fn(&T) -> usize) -> usize {
        self.root.as_ref().map_or(0, |root| weigh(root, owners, &size))
    }
}

/// The child below which a key belongs.
fn child_of<T: Keyed>(children: &[Child<T>], key: &T::Key) -> usize {
    children.partition_point(|child| child.from.borrow() <= key).saturating_sub(1)
}

/// Puts something into a row; if that was full, returns its upper part.
fn put<E>(row: &mut Vec<E>, at: usize, item: E) -> Option<Vec<E>> {
    if row.len() < NODE_MAX {
        row.insert(at, item);
        return None;
    }
    if at == row.len() {
        // What comes in order fills every node.
        return Some(vec![item]);
    }
    let mut upper = row.split_off(NODE_MAX / 2);
    match at.checked_sub(row.len()) {
        Some(at) if at > 0 => upper.insert(at, item),
        Some(_) | None => row.insert(at, item),
    }
    Some(upper)
}

impl<T: Keyed> Node<T> {
    fn len(&self) -> usize {
        match self {
            Node::Leaf(items) => items.len(),
            Node::Branch(children) => children.len(),
        }
    }

    /// Whether it is a leaf for a few items at most.
    fn is_small(&self) -> bool {
        matches!(self, Node::Leaf(items) if items.capacity() <= 4)
    }

    fn first_mark(&self) -> Option<T::Mark> {
        match self {
            Node::Leaf(items) => items.first().map(Keyed::mark),
            Node::Branch(children) => children.first().map(|child| child.from.clone()),
        }
    }

    /// The old item, and the upper half if the node had to be split.
    fn insert(&mut self, item: T) -> (Option<T>, Option<Child<T>>) {
        let upper = match self {
            Node::Leaf(items) => {
                let at = match items.binary_search_by(|other| other.key().cmp(item.key())) {
                    Ok(at) => {
                        let old = items.get_mut(at).map(|old| std::mem::replace(old, item));
                        return (old, None);
                    }
                    Err(at) => at,
                };
                put(items, at, item).map(Node::Leaf)
            }
            Node::Branch(children) => {
                let at = child_of(children, item.key());
                let Some(child) = children.get_mut(at) else { return (None, None) };
                if item.key() < child.from.borrow() {
                    child.from = item.mark();
                }
                let (old, upper) = Arc::make_mut(&mut child.node).insert(item);
                let Some(upper) = upper else { return (old, None) };
                put(children, at + 1, upper).map(Node::Branch)
            }
        };
        let upper = upper.and_then(|node| {
            let from = node.first_mark()?;
            Some(Child { from, node: Arc::new(node) })
        });
        (None, upper)
    }

    fn remove(&mut self, key: &T::Key) -> Option<T> {
        match self {
            Node::Leaf(items) => {
                let at = items.binary_search_by(|item| item.key().cmp(key)).ok()?;
                Some(items.remove(at))
            }
            Node::Branch(children) => {
                let at = child_of(children, key);
                let child = children.get_mut(at)?;
                let removed = Arc::make_mut(&mut child.node).remove(key)?;
                let len = child.node.len();
                if len == 0 {
                    children.remove(at);
                } else if len < NODE_FEW && !join(children, at) && at > 0 {
                    join(children, at - 1);
                }
                Some(removed)
            }
        }
    }

    fn append(&mut self, other: Node<T>) {
        match (self, other) {
            (Node::Leaf(items), Node::Leaf(mut more)) => items.append(&mut more),
            (Node::Branch(children), Node::Branch(mut more)) => children.append(&mut more),
            // Neighbours are equally deep.
            (Node::Leaf(_), Node::Branch(_)) | (Node::Branch(_), Node::Leaf(_)) => {}
        }
    }
}

/// Joins a child with the next one if they are small; false if not.
fn join<T: Keyed>(children: &mut Vec<Child<T>>, at: usize) -> bool {
    let Some([left, right]) = children.get(at..at + 2) else { return false };
    if left.node.len() + right.node.len() > NODE_MAX / 2 {
        return false;
    }
    let right = children.remove(at + 1);
    if let Some(left) = children.get_mut(at) {
        Arc::make_mut(&mut left.node).append(Arc::unwrap_or_clone(right.node));
    }
    true
}

trait Shed {
    /// Frees one leaf below; how many items it had, and whether nothing else is left that would take long to free.
    fn shed(&mut self) -> (usize, bool);
}

impl<T: Keyed> Shed for Arc<Node<T>> {
    fn shed(&mut self) -> (usize, bool) {
        match Arc::get_mut(self) {
            Some(Node::Branch(children)) => {
                let (freed, is_empty) =
                    children.last_mut().map_or((1, true), |last| last.node.shed());
                if is_empty {
                    children.pop();
                }
                (freed, children.is_empty())
            }
            Some(Node::Leaf(items)) => (items.len().max(1), true),
            None => (1, true),
        }
    }
}

fn weigh<T: Keyed>(node: &Arc<Node<T>>, owners: usize, size: &impl Fn(&T) -> usize) -> usize {
    /// Two counts before the node.
    const COUNTS: usize = 16;
    if Arc::strong_count(node) > owners {
        return 0;
    }
    let held = match &**node {
        Node::Leaf(items) => items.capacity() * size_of::<T>() + sampled(items, size),
        Node::Branch(children) => {
            let below = sampled(children, |child| weigh(&child.node, owners, size));
            children.capacity() * size_of::<Child<T>>() + below
        }
    };
    COUNTS + size_of::<Node<T>>() + held
}

/// The sum over a row, judged by a few of it.
fn sampled<E>(row: &[E], size: impl Fn(&E) -> usize) -> usize {
    const SAMPLE: usize = 4;
    let stride = row.len().div_ceil(SAMPLE).max(1);
    let (mut seen, mut sum) = (0, 0);
    for item in row.iter().step_by(stride) {
        (seen, sum) = (seen + 1, sum + size(item));
    }
    (sum * row.len()).checked_div(seen).unwrap_or(0)
}

/// Items of a tree in order; from behind if `BACK`.
pub(in crate::value) struct Walk<'a, T: Keyed, const BACK: bool> {
    leaf: slice::Iter<'a, T>,
    /// What is still to be walked of the nodes above, the lowest last.
    above: SmallVec<[slice::Iter<'a, Child<T>>; 4]>,
}

impl<T: Keyed, const BACK: bool> Default for Walk<'_, T, BACK> {
    fn default() -> Self {
        Walk { leaf: [].iter(), above: SmallVec::new() }
    }
}

impl<T: Keyed, const BACK: bool> Clone for Walk<'_, T, BACK> {
    fn clone(&self) -> Self {
        Walk { leaf: self.leaf.clone(), above: self.above.clone() }
    }
}

fn step<'a, E, const BACK: bool>(row: &mut slice::Iter<'a, E>) -> Option<&'a E> {
    if BACK { row.next_back() } else { row.next() }
}

impl<'a, T: Keyed, const BACK: bool> Walk<'a, T, BACK> {
    fn enter(&mut self, mut node: &'a Node<T>) {
        loop {
            match node {
                Node::Leaf(items) => {
                    self.leaf = items.iter();
                    return;
                }
                Node::Branch(children) => {
                    let mut row = children.iter();
                    let Some(first) = step::<_, BACK>(&mut row) else { return };
                    self.above.push(row);
                    node = &first.node;
                }
            }
        }
    }
}

impl<'a, T: Keyed, const BACK: bool> Iterator for Walk<'a, T, BACK> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        loop {
            if let Some(item) = step::<_, BACK>(&mut self.leaf) {
                return Some(item);
            }
            match step::<_, BACK>(self.above.last_mut()?) {
                Some(child) => self.enter(&child.node),
                None => drop(self.above.pop()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    impl Keyed for (u16, u8) {
        type Key = u16;
        type Mark = u16;
        fn key(&self) -> &u16 {
            &self.0
        }
        fn mark(&self) -> u16 {
            self.0
        }
    }

    fn same(tree: &Tree<(u16, u8)>, model: &BTreeMap<u16, u8>, from: u16) {
        assert_eq!(tree.len(), model.len());
        assert!(tree.iter().copied().eq(model.iter().map(|(key, value)| (*key, *value))));
        assert!(tree.from(&from).map(|item| item.0).eq(model.range(from..).map(|(key, _)| *key)));
        let back = tree.back_from(&from).map(|item| item.0);
        assert!(back.eq(model.range(..=from).rev().map(|(key, _)| *key)));
        assert_eq!(tree.last().map(|item| item.0), model.keys().next_back().copied());
    }

    proptest! {
        /// It holds what a map holds, and a copy stays as it was.
        #[test]
        fn it_is_a_map_and_its_copies_are_others(
            steps in prop::collection::vec((any::<bool>(), 0u16..1000, any::<u8>()), 0..3000),
            ascending in 0u16..500,
        ) {
            let (mut tree, mut model) = (Tree::default(), BTreeMap::new());
            for key in 0..ascending {
                prop_assert_eq!(tree.insert((key, 0)), None);
                model.insert(key, 0);
            }
            let mut kept = None;
            for (at, (adds, key, value)) in steps.iter().copied().enumerate() {
                if at == steps.len() / 2 {
                    kept = Some((tree.clone(), model.clone()));
                }
                if adds {
                    let old = tree.insert((key, value));
                    prop_assert_eq!(old.map(|item| item.1), model.insert(key, value));
                } else {
                    prop_assert_eq!(tree.remove(&key).map(|item| item.1), model.remove(&key));
                }
                let changed = tree.get_mut(&(key / 2)).map(|item| { item.1 ^= 1; item.1 });
                let expected = model.get_mut(&(key / 2)).map(|value| { *value ^= 1; *value });
                prop_assert_eq!(changed, expected);
                prop_assert_eq!(tree.get(&key).map(|item| item.1), model.get(&key).copied());
            }
            same(&tree, &model, 300);
            if let Some((copy, model)) = kept {
                same(&copy, &model, 999);
                // While the copy has the nodes, there is little to free.
                let mut other = copy.clone();
                prop_assert!(other.is_empty() || other.free_leaf() > 0);
                same(&copy, &model, 0);
            }
            let mut leaves = 0;
            while tree.free_leaf() > 0 {
                leaves += 1;
            }
            prop_assert!(leaves <= model.len());
        }
    }
}
