//! The one planner of slot moves, for `rebalance` and for every change of the set of shards. It must never do I/O.
//!
//! | State of the cluster | What is evened out |
//! |---|---|
//! | Unsharded data fills the home shard | Nothing: its sharded slots go to the others |
//! | A shard refuses writes | The bytes that cannot be evicted, over capacity |
//! | A shard evicts, and all have warm estimates | The pressure, as far as the predicted misses fall (`by_misses`) |
//! | A shard evicts, and an estimate is about to come | Nothing, because the bytes of a shard that is refilling would mislead |
//! | Any other | Bytes over capacity, and the load of busy nodes (`by_bytes`) |
//!
//! Every shard then gets its share of the empty slots (`empty_slots`).

use larder_cluster::NodeId;

use super::by_bytes::{self, BYTES, KEPT};
use super::by_misses::Predictor;
use super::draft::Draft;
use super::empty_slots;
use super::placement::{Sizes, place_replicas, spread_primaries};
use super::shares::{Shard, Weigh, push_moves};
use super::weights::{Estimate, Fullness, Weights};

/// Equal numbers of slots are easy to understand, and stay right when the data changes. They are preferred while their fullest shard
/// is at most so many times fuller than necessary, or their hit ratio lower by at most this much. Within the
/// first margin a rebalance moves nothing either.
const LEVEL_MARGIN: f64 = 1.1;
const HIT_MARGIN: f64 = 0.005;

/// What a rebalance has gone by.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Basis {
    /// What the slots hold now.
    Bytes,
    /// The predicted hit ratio, before and after.
    Misses(f64, f64),
    /// No slot moves, because the estimates are not warm yet.
    Warming,
}

fn highest(shards: &[Shard], weigh: Weigh) -> f64 {
    shards.iter().map(|shard| shard.level(weigh)).fold(0.0, f64::max)
}

fn has(weights: &Weights, fullness: Fullness) -> bool {
    weights.sources.iter().any(|source| source.fullness == fullness)
}

fn predictor(weights: &Weights) -> Option<Predictor<'_>> {
    let applies = has(weights, Fullness::Evicting) && !has(weights, Fullness::Refusing);
    Predictor::new(weights).filter(|_| applies)
}

/// Balances all working primaries, also those without slots. Replicas and roles change only where that cures a risk.
pub fn rebalance(draft: &mut Draft) -> Basis {
    let primaries = draft.layout.nodes.iter().filter(|node| node.is_primary());
    let working = primaries.filter(|node| !node.health.is_down() && !node.is_witness);
    let ids: Vec<NodeId> = working.map(|node| node.id).collect();
    draft.regroups = true;
    place_replicas(draft, &ids, &[], &[], Sizes::Similar);

    let weights = std::rc::Rc::clone(&draft.weights);
    let mut shards = Shard::all(draft, &ids, &[]);
    let present = shards.clone();
    let is_opening = shards.iter().any(|shard| shard.pieces.is_empty());
    let is_warming = weights.sources.iter().any(|it| matches!(it.estimate, Estimate::Warming));
    let basis = if let Some(predictor) = predictor(&weights) {
        let before = predictor.hit_ratio(&shards);
        shards = predictor.improved(&shards);
        Basis::Misses(before, predictor.hit_ratio(&shards))
    } else if draft.layout.home().is_some() && weights.is_full_of_unsharded_data() {
        by_bytes::vacate_home(&mut shards);
        Basis::Bytes
    } else if has(&weights, Fullness::Refusing) {
        by_bytes::even_out_kept(&mut shards);
        Basis::Bytes
    } else if is_warming && has(&weights, Fullness::Evicting) && !is_opening {
        Basis::Warming
    } else {
        if is_opening
            || highest(&shards, BYTES) > by_bytes::mean_level(&shards, BYTES) * LEVEL_MARGIN
        {
            by_bytes::even_out(&mut shards);
        }
        by_bytes::relieve_busy(&mut shards);
        Basis::Bytes
    };
    if basis != Basis::Warming {
        empty_slots::share(&mut shards, &present);
    }
    push_moves(draft, &shards);
    spread_primaries(draft);
    basis
}

/// Empties the `closing` shards, and gives all of `staying` their shares. `by_number` is the same plan with equal numbers of slots.
pub(super) fn resize(
    draft: &mut Draft,
    by_number: Draft,
    (staying, closing): (&[NodeId], &[NodeId]),
    leaving: &[NodeId],
) {
    let weights = std::rc::Rc::clone(&draft.weights);
    if weights.limits.is_empty() {
        *draft = by_number;
        return;
    }
    let (present, equal) =
        (Shard::all(draft, staying, leaving), Shard::all(&by_number, staying, leaving));
    let mut even = present.clone();
    for shard in Shard::all(draft, closing, leaving) {
        by_bytes::drain(shard, &mut even);
    }
    if closing.is_empty() {
        by_bytes::even_out(&mut even);
    }
    let is_near = |weigh| highest(&equal, weigh) <= highest(&even, weigh) * LEVEL_MARGIN;
    let (mut is_equal_good, fits_kept) =
        (is_near(BYTES), is_near(KEPT) || highest(&equal, KEPT) < 0.5);
    if let Some(predictor) = predictor(&weights) {
        even = predictor.improved(&even);
        // Starting from equal bytes mixes the slots of all shards, which is worse beside a flood of keys that nobody reads.
        let direct = closing.is_empty().then(|| predictor.improved(&present));
        let gain = |shards: &[Shard]| predictor.hit_ratio(shards) - predictor.hit_ratio(&even);
        let best = direct
            .filter(|it| it.iter().all(|shard| !shard.pieces.is_empty()) && gain(it) > HIT_MARGIN);
        even = best.unwrap_or(even);
        is_equal_good =
            predictor.hit_ratio(&equal) + HIT_MARGIN >= predictor.hit_ratio(&even) && fits_kept;
    }
    if is_equal_good || even.iter().any(|shard| shard.pieces.is_empty()) {
        *draft = by_number;
    } else {
        empty_slots::share(&mut even, &present);
        push_moves(draft, &even);
    }
}
