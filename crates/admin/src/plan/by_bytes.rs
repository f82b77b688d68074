//! Evens out shards by what their slots hold and cost now. That is right while they have room. It must never do I/O.

use larder_base::sort::CompactSort;

use super::shares::{FILL_MAX, Piece, Shard, Weigh};
use super::weights::Fullness;

/// A move is worthwhile if it is larger than this part of the smaller shard's fair weight. Shards thus end within twice as much.
const WORTHWHILE: f64 = 0.02;
pub(super) const BYTES: Weigh = |piece| piece.bytes;
pub(super) const KEPT: Weigh = |piece| piece.kept;
const LOAD: Weigh = |piece| piece.load;

/// Brings the shards to the same level of bytes. A full shard takes nothing, because it would evict for it.
pub(super) fn even_out(shards: &mut [Shard]) {
    while step(shards, BYTES, |taker| taker.fullness == Fullness::Room) {}
}

/// Brings the shards to the same level of bytes that cannot be evicted.
pub(super) fn even_out_kept(shards: &mut [Shard]) {
    while step(shards, KEPT, |taker| taker.fullness != Fullness::Refusing) {}
}

/// Takes the sharded slots off a home shard that its unsharded data has filled. Even a shard that evicts is a better place for them
/// than one that refuses their writes.
pub(super) fn vacate_home(shards: &mut [Shard]) {
    let is_home = |shard: &Shard| shard.pieces.iter().any(|piece| piece.is_pinned);
    let Some(home) = shards.iter().position(is_home) else { return };
    let takers = (0..shards.len()).filter(|at| *at != home);
    let takers: Vec<usize> = takers
        .filter(|at| shards.get(*at).is_some_and(|it| it.fullness != Fullness::Refusing))
        .collect();
    for (taker, remaining) in takers.iter().zip((1..=takers.len()).rev()) {
        let Ok([home, taker]) = shards.get_disjoint_mut([home, *taker]) else { continue };
        let amount = if remaining == 1 { f64::MAX } else { home.weight(BYTES) / remaining as f64 };
        let chosen = taker.accept(&home.offer(BYTES, amount), BYTES, amount);
        home.give(taker, &chosen);
    }
}

pub(super) fn mean_level(shards: &[Shard], weigh: Weigh) -> f64 {
    let capacity: f64 = shards.iter().map(|shard| shard.capacity).sum();
    shards.iter().map(|shard| shard.weight(weigh)).sum::<f64>() / capacity
}

/// Moves slots from a high shard to the lowest one. Each call that returns true lowers the sum of weight times level.
fn step(shards: &mut [Shard], weigh: Weigh, may_take: fn(&Shard) -> bool) -> bool {
    let mean = mean_level(shards, weigh);
    let mut levels: Vec<(usize, f64)> =
        shards.iter().map(|it| it.level(weigh)).enumerate().collect();
    levels.compact_sort_by(|a, b| a.1.total_cmp(&b.1));
    let lowest = levels.iter().find(|(at, _)| shards.get(*at).is_some_and(may_take));
    let Some(&(taker, low)) = lowest else { return false };
    for &(giver, _) in levels.iter().rev().take_while(|(_, level)| *level > low) {
        let Ok([giver, taker]) = shards.get_disjoint_mut([giver, taker]) else { continue };
        let chosen = choose(giver, taker, weigh, mean);
        if !chosen.is_empty() && chosen.len() < giver.pieces.len() {
            giver.give(taker, &chosen);
            return true;
        }
    }
    false
}

/// The slots that `giver` should hand to `taker`; none if the gain would be within the tolerance.
fn choose(giver: &Shard, taker: &Shard, weigh: Weigh, mean: f64) -> Vec<Piece> {
    let (high, low) = (giver.level(weigh), taker.level(weigh));
    let worthwhile = WORTHWHILE * mean * giver.capacity.min(taker.capacity);
    let to_equal = (high - low) / (1.0 / giver.capacity + 1.0 / taker.capacity);
    let to_mean = ((high - mean) * giver.capacity).min((mean - low) * taker.capacity);
    let amount = if to_mean > 2.0 * worthwhile { to_mean } else { to_equal };
    let offered = giver.offer(weigh, amount);
    let chosen = taker.accept(&offered, weigh, amount);
    if chosen.iter().map(weigh).sum::<f64>() > worthwhile {
        return chosen;
    }
    // No set of slots fits, but a single larger one may still narrow the gap.
    let gain = |piece: &Piece| weigh(piece).min(2.0 * to_equal - weigh(piece));
    let mut singles: Vec<Piece> = offered.into_iter().filter(|it| gain(it) > worthwhile).collect();
    singles.compact_sort_by(|a, b| gain(b).total_cmp(&gain(a)));
    let mut best = taker.accept(&singles, weigh, (high - low) * taker.capacity);
    best.truncate(1);
    best
}

/// Gives all slots of a closing shard to the others, each to the one that is lowest by then.
pub(super) fn drain(mut closing: Shard, shards: &mut [Shard]) {
    let capacity: f64 = shards.iter().map(|shard| shard.capacity).sum();
    let mean = mean_level(shards, BYTES) + closing.weight(BYTES) / capacity;
    let lowest = |a: &&mut Shard, b: &&mut Shard| a.level(BYTES).total_cmp(&b.level(BYTES));
    while !closing.pieces.is_empty()
        && let Some(taker) = shards.iter_mut().min_by(lowest)
    {
        let amount = (mean - taker.level(BYTES)) * taker.capacity;
        let offered = closing.offer(BYTES, amount);
        let mut chosen = taker.accept(&offered, BYTES, amount);
        if chosen.is_empty() {
            // The slots must go somewhere. The check of the plan refuses it if they cannot fit.
            let count = if offered.first().is_some_and(|it| it.bytes > amount) { 1 } else { 64 };
            chosen = offered.into_iter().take(count).collect();
        }
        closing.give(taker, &chosen);
    }
}

/// Moves load from busy shards to those that have room for it. No move can spread one slot, so a shard whose load is mostly that
/// of one slot keeps its other slots too.
pub(super) fn relieve_busy(shards: &mut [Shard]) {
    let count = shards.len();
    for pair in (0..count).flat_map(|giver| (0..count).map(move |taker| [giver, taker])) {
        let Ok([giver, taker]) = shards.get_disjoint_mut(pair) else { continue };
        let load = giver.weight(LOAD);
        if load <= giver.busy_load || giver.pieces.iter().any(|piece| piece.load > load / 2.0) {
            continue;
        }
        let amount = (load - taker.weight(LOAD)) / 2.0;
        let chosen = taker.accept(&giver.offer(LOAD, amount), LOAD, amount);
        let chosen = taker.accept(&chosen, BYTES, taker.capacity * FILL_MAX - taker.weight(BYTES));
        if taker.fullness == Fullness::Room
            && chosen.iter().map(LOAD).sum::<f64>() > load * 2.0 * WORTHWHILE
        {
            giver.give(taker, &chosen);
        }
    }
}
