//! The data of a simulated node: how often each slot was written, and the place in a replication history.

use std::collections::BTreeMap;

use larder_base::{Rng, Slot};

use crate::SlotSet;
use crate::replication::{Offset, Position, ReplicationId};

/// A write that a client was told of, and its place in the history of the node that took it.
#[derive(Clone, Copy, Debug)]
pub struct Answered {
    pub slot: u16,
    pub by: usize,
    pub history: u64,
    pub offset: u64,
}

/// All writes that were answered.
#[derive(Clone, Debug, Default)]
pub struct Account {
    /// Those that a replica still lacks.
    pub pending: Vec<Answered>,
    /// Those that no failover may lose.
    pub safe: Vec<Answered>,
    /// Number of those whose node lost its part before all others had them.
    pub at_risk: usize,
}

/// What a node holds in memory.
#[derive(Clone, Debug, Default)]
pub struct Data {
    /// Number of writes to each slot.
    pub writes: BTreeMap<u16, u64>,
    /// Name of the history, and those before it, each with the offset where the next one began.
    pub history: u64,
    pub past: Vec<(u64, u64)>,
    pub offset: u64,
}

impl Data {
    pub fn empty(rng: &mut Rng) -> Data {
        Data { history: rng.next_u64(), ..Data::default() }
    }

    pub fn write(&mut self, slot: u16) {
        *self.writes.entry(slot).or_default() += 1;
        self.offset += 100;
    }

    /// A promoted replica or a restarted primary begins a history of its own.
    pub fn promote(&mut self, rng: &mut Rng) {
        self.past.push((self.history, self.offset));
        self.history = rng.next_u64();
    }

    /// Whether a replica that stands here can go on from `primary` without a full copy.
    pub fn continues(&self, primary: &Data) -> bool {
        let same = self.history == primary.history && self.offset <= primary.offset;
        // A server remembers one history besides its own.
        let older = primary
            .past
            .last()
            .is_some_and(|(history, fork)| self.history == *history && self.offset <= *fork);
        same || older
    }

    /// Whether an answered write is part of this data.
    pub fn holds(&self, write: &Answered) -> bool {
        let reaches = |(history, end): (u64, u64)| history == write.history && write.offset <= end;
        self.writes.contains_key(&write.slot)
            && (reaches((self.history, self.offset)) || self.past.iter().copied().any(reaches))
    }

    pub fn position(&self) -> Position {
        let mut bits = [0; 20];
        bits[..8].copy_from_slice(&self.history.to_be_bytes());
        Position { id: ReplicationId::from_bits(bits), offset: Offset(self.offset) }
    }

    pub fn slots(&self) -> SlotSet {
        self.writes.keys().filter_map(|slot| Slot::new(*slot)).collect()
    }
}
