//! Shares out the slots that hold nothing. A few large hash tags can balance today's bytes with any numbers of slots, but later keys
//! spread by those numbers. It must never move a key, or do I/O.

use std::cmp::Reverse;

use larder_cluster::SlotSet;

use super::shares::{Piece, Shard, Weigh};
use super::weights::Fullness;

const SLOTS: Weigh = |_| 1.0;
/// Empty slots move only if some shard lacks more than this part of its share, because each move can split a range.
const TOLERANCE: f64 = 0.1;

/// Brings each of the planned `shards` to a number of slots that matches its capacity, as far as empty slots allow. `present` are
/// the same shards before the plan.
pub(super) fn share(shards: &mut [Shard], present: &[Shard]) {
    let pairs = || shards.iter().zip(present);
    // A plan that evens out bytes takes empty slots along, even if it finds no key to move.
    let is_new =
        |(after, before): (&Shard, &Shard)| before.pieces.is_empty() && !after.pieces.is_empty();
    let opens = pairs().any(is_new);
    // The slots of a closing shard are not among the present ones, and must move even if they are empty.
    let count = |shards: &[Shard]| shards.iter().map(|shard| shard.pieces.len()).sum::<usize>();
    let closes = count(shards) > count(present);
    if !opens && !closes && pairs().all(|(after, before)| occupied(after).eq(occupied(before))) {
        shards.clone_from_slice(present);
    }
    let shares = shares(shards);
    let has_room = present.iter().any(|shard| shard.fullness == Fullness::Room);
    let goals = shards.iter().zip(present).zip(&shares);
    let goals: Vec<f64> =
        goals.map(|((after, before), share)| goal(after, before, *share, has_room)).collect();
    let is_short = |(shard, goal): (&Shard, &f64)| shard.weight(SLOTS) < goal * (1.0 - TOLERANCE);
    if !opens && !shards.iter().zip(&goals).any(is_short) {
        return;
    }
    // Slots that return to their present owner need no move at all, so they go first.
    for only_returning in [true, false] {
        for (taker, (goal, before)) in goals.iter().zip(present).enumerate() {
            let own: SlotSet = before.pieces.iter().map(|piece| piece.slot).collect();
            for (giver, share) in shares.iter().enumerate() {
                let Ok([giver, taker]) = shards.get_disjoint_mut([giver, taker]) else { continue };
                let count = (giver.weight(SLOTS) - share).min(goal - taker.weight(SLOTS));
                if count >= 1.0 {
                    let mut offered = offer(giver);
                    offered.retain(|piece| !only_returning || own.contains(piece.slot));
                    let chosen = taker.accept(&offered, SLOTS, count);
                    giver.give(taker, &chosen);
                }
            }
        }
    }
}

fn occupied(shard: &Shard) -> impl Iterator<Item = u16> {
    shard.pieces.iter().filter(|piece| !piece.is_empty()).map(|piece| piece.slot.get())
}

/// The number of slots that matches each shard's capacity.
fn shares(shards: &[Shard]) -> Vec<f64> {
    let capacity: f64 = shards.iter().map(|shard| shard.capacity).sum();
    let slots: f64 = shards.iter().map(|shard| shard.weight(SLOTS)).sum();
    shards.iter().map(|shard| slots * shard.capacity / capacity).collect()
}

/// The number of slots up to which a shard takes empty ones. A full shard only keeps as many as it has, because it would evict or
/// refuse the keys that another shard could hold.
fn goal(after: &Shard, before: &Shard, share: f64, others_have_room: bool) -> f64 {
    let is_worse_off = match before.fullness {
        Fullness::Room => false,
        Fullness::Evicting => others_have_room,
        Fullness::Refusing => true,
    };
    let empty_before = before.pieces.iter().filter(|piece| piece.is_empty()).count();
    if is_worse_off { share.min((occupied(after).count() + empty_before) as f64) } else { share }
}

/// A shard's empty slots, beginning with the longest ranges.
fn offer(shard: &Shard) -> Vec<Piece> {
    let empty: Vec<Piece> = shard.pieces.iter().rev().copied().filter(Piece::is_empty).collect();
    let mut ranges: Vec<&[Piece]> =
        empty.chunk_by(|a, b| a.slot.get() == b.slot.get() + 1).collect();
    ranges.sort_by_key(|range| Reverse(range.len()));
    ranges.concat()
}
