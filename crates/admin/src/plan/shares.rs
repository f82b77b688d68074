//! Which shard holds which slots, while a planner tries out moves. It must never do I/O.

use std::collections::BTreeMap;

use larder_base::Slot;
use larder_base::sort::CompactSort;
use larder_cluster::{NodeId, SlotSet};

use super::draft::{Draft, Step};
use super::weights::{Fullness, Weights};

/// Every slot weighs so many bytes more than it holds, so that an empty cluster is balanced by numbers of slots.
const EMPTY_SLOT_BYTES: f64 = 64.0;
/// A slot that makes up more than this part of a transfer is chosen before its lighter neighbours.
const HEAVY_PART: f64 = 1.0 / 64.0;
/// Estimates are rough, so a move fills its target only up to this part with data that it must keep.
pub(super) const FILL_MAX: f64 = 0.9;
/// The part of its capacity that a home shard without room still counts for sharded data, so that its level stays finite.
const FREE_PART_MIN: f64 = 1e-6;
/// The capacity of all shards where no node has `maxmemory`.
const UNLIMITED: f64 = 1e18;

/// A slot with its measurements.
#[derive(Clone, Copy, Debug)]
pub(super) struct Piece {
    pub slot: Slot,
    pub bytes: f64,
    /// The bytes that cannot be evicted.
    pub kept: f64,
    pub load: f64,
    /// It holds the unsharded databases, and cannot move.
    pub is_pinned: bool,
    /// The index of its source, and its share of that source's bytes.
    pub source: Option<(usize, f64)>,
}

impl Piece {
    /// Whether the slot has neither keys nor requests, and can move.
    pub fn is_empty(&self) -> bool {
        self.bytes <= EMPTY_SLOT_BYTES && self.load <= 0.0 && !self.is_pinned
    }
}

/// One of a piece's measurements.
pub(super) type Weigh = fn(&Piece) -> f64;

/// A shard with the slots that it is to hold.
#[derive(Clone, Debug)]
pub(super) struct Shard {
    pub id: NodeId,
    /// Ascending by slot.
    pub pieces: Vec<Piece>,
    /// The room for sharded data of its smallest copy.
    pub capacity: f64,
    pub busy_load: f64,
    pub fullness: Fullness,
}

impl Shard {
    /// The shards of these primaries, as the draft has them so far. Nodes in `leaving` do not limit their capacity.
    pub fn all(draft: &Draft, ids: &[NodeId], leaving: &[NodeId]) -> Vec<Shard> {
        let (weights, layout) = (&*draft.weights, &draft.layout);
        let (pieces, has_home) = (pieces(weights), layout.home().is_some());
        let piece = |slot| {
            let (bytes, is_pinned) = (EMPTY_SLOT_BYTES, has_home && slot == Slot::HOME);
            let empty = Piece { slot, bytes, kept: 0.0, load: 0.0, is_pinned, source: None };
            match pieces.get(&slot) {
                // Its bytes are taken off the shard's capacity instead.
                Some(Piece { load, source, .. }) if is_pinned => {
                    Piece { load: *load, source: source.map(|(index, _)| (index, 0.0)), ..empty }
                }
                measured => measured.copied().unwrap_or(empty),
            }
        };
        // A node without a limit has no more memory than the others, as far as is known.
        let largest = weights.limits.values().filter_map(|it| it.capacity).max();
        let shard = |id: &NodeId| {
            let slots = draft.slots(*id);
            let copies = layout.replicas_of(*id).map(|node| node.id).chain([*id]);
            let limits =
                copies.filter(|it| !leaving.contains(it)).filter_map(|it| weights.limits.get(&it));
            let capacity = limits.filter_map(|it| it.capacity).min().or(largest);
            let own = weights
                .sources
                .iter()
                .find(|it| !it.slots.is_empty() && it.slots.difference(&slots).is_empty());
            let machine = layout.node(*id).and_then(|node| node.memory.room());
            let free_part = match has_home && slots.contains(Slot::HOME) {
                true if weights.is_full_of_unsharded_data() => FREE_PART_MIN,
                true => part_beside_unsharded(weights, capacity.or(machine)),
                false => 1.0,
            };
            Shard {
                id: *id,
                pieces: slots.iter().map(piece).collect(),
                capacity: free_part * capacity.map_or(UNLIMITED, |bytes| bytes.max(1) as f64),
                busy_load: weights.limits.get(id).map_or(f64::MAX, |it| it.busy_load),
                fullness: own.map_or(Fullness::Room, |source| source.fullness),
            }
        };
        ids.iter().map(shard).collect()
    }

    pub fn weight(&self, weigh: Weigh) -> f64 {
        self.pieces.iter().map(weigh).sum()
    }

    /// Its weight over its capacity.
    pub fn level(&self, weigh: Weigh) -> f64 {
        self.weight(weigh) / self.capacity
    }

    /// Its pieces in the order in which it gives away `amount`: heavy ones first, and then from the highest slot down, which keeps
    /// ranges whole.
    pub fn offer(&self, weigh: Weigh, amount: f64) -> Vec<Piece> {
        let movable = self.pieces.iter().rev().filter(|piece| !piece.is_pinned);
        let (mut heavy, light): (Vec<Piece>, Vec<Piece>) =
            movable.partition(|piece| weigh(piece) > amount * HEAVY_PART);
        heavy.compact_sort_by(|a, b| weigh(b).total_cmp(&weigh(a)));
        heavy.extend(light);
        heavy
    }

    /// Those of the offered pieces that fit into `amount` in their order. Kept keys must fit this shard, and it must not become busy.
    pub fn accept(&self, offered: &[Piece], weigh: Weigh, mut amount: f64) -> Vec<Piece> {
        let mut kept = (self.capacity * FILL_MAX - self.weight(|it| it.kept)).max(0.0);
        let mut load = (self.busy_load - self.weight(|it| it.load)).max(0.0);
        let fits = |piece: &Piece| {
            let weight = weigh(piece);
            let fits = weight > 0.0 && weight <= amount && piece.kept <= kept && piece.load <= load;
            if fits {
                (amount, kept, load) = (amount - weight, kept - piece.kept, load - piece.load);
            }
            fits
        };
        offered.iter().copied().filter(fits).collect()
    }

    pub fn give(&mut self, to: &mut Shard, pieces: &[Piece]) {
        let slots: SlotSet = pieces.iter().map(|piece| piece.slot).collect();
        self.pieces.retain(|piece| !slots.contains(piece.slot));
        to.pieces.extend(pieces);
        to.pieces.compact_sort_by_key(|piece| piece.slot);
    }
}

/// The part of the home shard's `room` that is left for sharded data. Counting the unsharded bytes as weight would drive a small
/// cache off that shard, however much room it has.
fn part_beside_unsharded(weights: &Weights, room: Option<u64>) -> f64 {
    let unsharded = weights.bytes.get(&Slot::HOME).copied().unwrap_or(0) as f64;
    room.map_or(1.0, |room| (1.0 - unsharded / room.max(1) as f64).max(FREE_PART_MIN))
}

fn pieces(weights: &Weights) -> BTreeMap<Slot, Piece> {
    let held = |slot| weights.bytes.get(&slot).copied().unwrap_or(0) as f64;
    let mut pieces = BTreeMap::new();
    for (index, source) in weights.sources.iter().enumerate() {
        let all: f64 = source.slots.iter().map(|slot| held(slot) + EMPTY_SLOT_BYTES).sum();
        for slot in source.slots.iter() {
            let (bytes, kept) = (held(slot) + EMPTY_SLOT_BYTES, held(slot) * source.kept_share);
            let load = weights.load.get(&slot).copied().unwrap_or(0.0);
            pieces.insert(
                slot,
                Piece {
                    slot,
                    bytes,
                    kept,
                    load,
                    is_pinned: false,
                    source: Some((index, bytes / all)),
                },
            );
        }
    }
    pieces
}

/// Adds the moves that give the shards their slots. Each slot moves at most once, however often the planner has tried it elsewhere.
pub(super) fn push_moves(draft: &mut Draft, shards: &[Shard]) {
    let mut moves = Vec::new();
    for shard in shards {
        let after: SlotSet = shard.pieces.iter().map(|piece| piece.slot).collect();
        let givers =
            draft.layout.owners().filter(|it| it.id != shard.id && it.slots.intersects(&after));
        moves.extend(givers.map(|giver| (giver.id, shard.id, giver.slots.intersection(&after))));
    }
    // A primary that gives its last slot away becomes a replica, so one that stays has to receive first.
    while let Some(at) = moves.iter().position(|(from, _, slots)| {
        draft.slots(*from) != *slots || shards.iter().all(|shard| shard.id != *from)
    }) {
        let (from, to, slots) = moves.remove(at);
        draft.push(Step::Move { from, to, slots });
    }
}
