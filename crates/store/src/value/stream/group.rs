//! A consumer group: its position in the stream, its consumers, and the pending entries list (PEL): ids that were delivered
//! and not acknowledged. This module knows no entry contents.

use std::borrow::Borrow;
use std::sync::Arc;

use larder_base::time::Millis;

use super::StreamId;
use super::block::Place;
use super::tree::{Keyed, Tree};

/// The consumer that holds the entries which XNACK has released. Replies show these entries without an owner. Files and replicas
/// get an ordinary consumer, which servers without XNACK can keep too.
pub const RELEASED: &[u8] = b"larder:nacked";

/// The name of a consumer or a group, reference counted: every pending entry refers to its consumer by it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name(Arc<Vec<u8>>);

impl Name {
    /// A new one.
    pub fn new(name: &[u8]) -> Name {
        Name(Arc::new(name.to_vec()))
    }

    /// Its bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn memory(&self) -> usize {
        self.0.len() + 40
    }
}

impl Borrow<[u8]> for Name {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

/// One item of the PEL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The entry; it may be deleted by now.
    pub id: StreamId,
    /// When it was delivered last.
    pub delivered: Millis,
    /// How often.
    pub count: u64,
    /// The consumer that owns it.
    pub consumer: Name,
}

impl Pending {
    /// Whether it waits for any consumer to claim it, however briefly it has been idle.
    pub fn is_released(&self) -> bool {
        self.consumer.as_bytes() == RELEASED
    }

    /// The name of its consumer in replies; empty if it is released.
    pub fn owner(&self) -> &[u8] {
        if self.is_released() { b"" } else { self.consumer.as_bytes() }
    }

    /// The count after one more delivery. It stays within what XCLAIM can pass to a replica.
    pub fn next_count(count: u64) -> u64 {
        count.saturating_add(1).min(i64::MAX.cast_unsigned())
    }
}

impl Keyed for Pending {
    type Key = StreamId;
    type Mark = StreamId;
    fn key(&self) -> &StreamId {
        &self.id
    }
    fn mark(&self) -> StreamId {
        self.id
    }
}

impl Keyed for StreamId {
    type Key = StreamId;
    type Mark = StreamId;
    fn key(&self) -> &StreamId {
        self
    }
    fn mark(&self) -> StreamId {
        *self
    }
}

/// A consumer of the group.
#[derive(Clone)]
pub struct Consumer {
    name: Name,
    /// When it last ran a command.
    pub seen: Millis,
    /// When an entry last became pending for it; `None` if none ever did.
    pub active: Option<Millis>,
    /// The entries that are pending for it.
    pending: Tree<StreamId>,
}

impl Consumer {
    /// Its name.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// Number of entries that are pending for it.
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Their ids, from one on.
    pub fn pending_from(&self, start: StreamId) -> impl Iterator<Item = StreamId> + '_ {
        self.pending.from(&start).copied()
    }
}

impl Keyed for Consumer {
    type Key = [u8];
    type Mark = Name;
    fn key(&self) -> &[u8] {
        self.name.as_bytes()
    }
    fn mark(&self) -> Name {
        self.name.clone()
    }
}

/// See the head of this file.
#[derive(Clone)]
pub struct Group {
    name: Name,
    /// The last entry that was delivered as a new one.
    pub last_id: StreamId,
    /// Where the stream was read up to that one: the next reader need not look for it.
    pub place: Option<Place>,
    /// How many entries the stream ever got up to that one; `None` if that cannot be told.
    pub entries_read: Option<u64>,
    pending: Tree<Pending>,
    consumers: Tree<Consumer>,
}

impl Keyed for Group {
    type Key = [u8];
    type Mark = Name;
    fn key(&self) -> &[u8] {
        self.name.as_bytes()
    }
    fn mark(&self) -> Name {
        self.name.clone()
    }
}

impl Group {
    /// One without consumers.
    pub fn new(name: &[u8], last_id: StreamId, entries_read: Option<u64>) -> Group {
        Group {
            name: Name::new(name),
            last_id,
            place: None,
            entries_read,
            pending: Tree::default(),
            consumers: Tree::default(),
        }
    }

    /// Its name.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// Number of entries that were delivered and not acknowledged.
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    /// The PEL from an id on.
    pub fn pending_from(&self, start: StreamId) -> impl Iterator<Item = &Pending> {
        self.pending.from(&start)
    }

    /// The first and the last id of the PEL.
    pub fn pending_ends(&self) -> Option<(StreamId, StreamId)> {
        Some((self.pending.first()?.id, self.pending.last()?.id))
    }

    /// One item of the PEL.
    pub fn pending_at(&self, id: StreamId) -> Option<&Pending> {
        self.pending.get(&id)
    }

    /// Number of consumers.
    pub fn consumers_len(&self) -> usize {
        self.consumers.len()
    }

    /// All consumers, by name.
    pub fn consumers(&self) -> impl Iterator<Item = &Consumer> {
        self.consumers.iter()
    }

    /// The consumers that replies show: all but [`RELEASED`].
    pub fn real_consumers(&self) -> impl Iterator<Item = &Consumer> {
        self.consumers().filter(|consumer| consumer.name.as_bytes() != RELEASED)
    }

    /// The number of these consumers.
    pub fn real_consumers_len(&self) -> usize {
        self.consumers.len() - usize::from(self.consumer(RELEASED).is_some())
    }

    /// Makes an entry pending for no real consumer.
    pub fn release(&mut self, id: StreamId, count: u64, now: Millis) {
        self.add_consumer(RELEASED, now);
        self.set_active(RELEASED, Some(now));
        if let Some(consumer) = self.hear(RELEASED, now) {
            self.assign(Pending { id, delivered: Millis(0), count, consumer });
        }
    }

    /// A consumer.
    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.consumers.get(name)
    }

    /// Updates the time at which a consumer was last seen; `None` if there is none of this name.
    pub fn hear(&mut self, name: &[u8], now: Millis) -> Option<Name> {
        let consumer = self.consumers.get_mut(name)?;
        consumer.seen = now;
        Some(consumer.name.clone())
    }

    /// Records when an entry last became pending for a consumer.
    pub fn set_active(&mut self, name: &[u8], when: Option<Millis>) {
        if let Some(consumer) = self.consumers.get_mut(name) {
            consumer.active = when;
        }
    }

    /// Adds a consumer; false if there is one of this name.
    pub fn add_consumer(&mut self, name: &[u8], now: Millis) -> bool {
        if self.consumers.get(name).is_some() {
            return false;
        }
        let consumer =
            Consumer { name: Name::new(name), seen: now, active: None, pending: Tree::default() };
        self.consumers.insert(consumer);
        true
    }

    /// Removes a consumer with what is pending for it; how much that was, or `None` if there is none of this name.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let consumer = self.consumers.remove(name)?;
        for id in consumer.pending.iter() {
            self.pending.remove(id);
        }
        Some(consumer.pending.len())
    }

    /// Makes an entry pending for a consumer, and for no other.
    pub fn assign(&mut self, pending: Pending) {
        let (id, name) = (pending.id, pending.consumer.clone());
        let old = self.pending.insert(pending);
        if let Some(old) = old {
            if old.consumer == name {
                return;
            }
            if let Some(consumer) = self.consumers.get_mut(old.consumer.as_bytes()) {
                consumer.pending.remove(&id);
            }
        }
        if let Some(consumer) = self.consumers.get_mut(name.as_bytes()) {
            consumer.pending.insert(id);
        }
    }

    /// An entry was delivered again, or its delivery is told otherwise.
    pub fn redeliver(&mut self, id: StreamId, delivered: Millis, count: u64) {
        if let Some(pending) = self.pending.get_mut(&id) {
            (pending.delivered, pending.count) = (delivered, count);
        }
    }

    /// An entry is no longer pending; false if it was not.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(pending) = self.pending.remove(&id) else { return false };
        if let Some(consumer) = self.consumers.get_mut(pending.consumer.as_bytes()) {
            consumer.pending.remove(&id);
        }
        true
    }

    pub(super) fn memory(&self, owners: usize) -> usize {
        let consumers = self.consumers.memory(owners, |consumer| {
            consumer.name.memory() + consumer.pending.memory(owners, |_| 0)
        });
        self.name.memory() + self.pending.memory(owners, |_| 0) + consumers
    }

    /// About how many allocations it is.
    pub(super) fn deep_len(&self) -> usize {
        1 + self.pending.len() / 32 + self.consumers.len()
    }

    /// Frees about a leaf of what it holds; false when nothing is left.
    pub(super) fn free_some(&mut self) -> bool {
        if self.pending.free_leaf() > 0 {
            return true;
        }
        let Some(name) = self.consumers.last().map(Keyed::mark) else { return false };
        let last = self.consumers.get_mut(name.as_bytes());
        if last.is_none_or(|last| last.pending.free_leaf() == 0) {
            self.consumers.remove(name.as_bytes());
        }
        true
    }
}
