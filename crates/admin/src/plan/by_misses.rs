//! Moves slots between full shards so that the predicted misses fall. It must never do I/O.
//!
//! The prediction takes a slot for a typical part of its shard, and is wrong where it is not. So there is a floor: a slot moves only
//! to lower pressure, only if that does not reverse the order of the two shards, and only if the misses fall. Simply evening out the
//! evictions would let keys that nobody reads displace popular ones everywhere.

use larder_base::sort::CompactSort;

use super::by_bytes::{self, BYTES};
use super::pressure::{Curve, Settled, settle};
use super::shares::{Piece, Shard};
use super::weights::{Estimate, Fullness, Weights};

/// The least rise of the hit ratio for which slots move at all, and the least for one step.
const GAIN_MIN: f64 = 0.01;
const STEP_GAIN_MIN: f64 = 0.0002;
/// The estimates are noisy, so this part of the misses must be saved on top of that.
const NOISE: f64 = 0.025;
/// The parts of a shard's bytes that one step tries to move.
const PARTS: [f64; 7] = [0.5, 0.3, 0.18, 0.1, 0.05, 0.025, 0.012];
/// Bounds on the search, which would otherwise grow with the cube of the number of shards.
const TAKERS_MAX: usize = 4;
const STEPS_PER_SHARD: usize = 16;

/// The curve of each source.
pub(super) struct Predictor<'a> {
    curves: Vec<&'a Curve>,
    reads: f64,
}

impl<'a> Predictor<'a> {
    /// `None` unless every shard has a warm estimate.
    pub fn new(weights: &'a Weights) -> Option<Predictor<'a>> {
        let curves = weights.sources.iter().map(|source| match &source.estimate {
            Estimate::Warm(curve) => Some(curve),
            Estimate::Missing | Estimate::Warming => None,
        });
        let curves: Vec<&Curve> = curves.collect::<Option<_>>()?;
        let reads: f64 = curves.iter().map(|curve| curve.reads).sum();
        (reads > 0.0).then_some(Predictor { curves, reads })
    }

    /// The share of each source that these pieces have.
    fn shares(&self, pieces: &[Piece]) -> Vec<f64> {
        let mut shares = vec![0.0; self.curves.len()];
        for (source, share) in pieces.iter().filter_map(|piece| piece.source) {
            shares.get_mut(source).into_iter().for_each(|sum| *sum += share);
        }
        shares
    }

    fn settled(&self, shard: &Shard) -> Settled {
        settle(&self.shares(&shard.pieces), &self.curves, shard.capacity)
    }

    pub fn hit_ratio(&self, shards: &[Shard]) -> f64 {
        1.0 - shards.iter().map(|shard| self.settled(shard).misses).sum::<f64>() / self.reads
    }

    /// The shards after all worthwhile moves, or as they are if those would gain too little.
    pub fn improved(&self, shards: &[Shard]) -> Vec<Shard> {
        let mut better = shards.to_vec();
        for _ in 0..STEPS_PER_SHARD * shards.len() {
            if !self.step(&mut better) {
                break;
            }
        }
        let before = self.hit_ratio(shards);
        if self.hit_ratio(&better) - before < GAIN_MIN + NOISE * (1.0 - before) {
            return shards.to_vec();
        }
        self.with_equal_room(&better).unwrap_or(better)
    }

    /// If all data will fit, the shards with equal shares of it. The next rebalance would otherwise even them out.
    fn with_equal_room(&self, shards: &[Shard]) -> Option<Vec<Shard>> {
        let mut grown = shards.to_vec();
        for piece in grown.iter_mut().flat_map(|shard| &mut shard.pieces) {
            let (source, share) = piece.source?;
            piece.bytes = share * self.curves.get(source)?.bytes_with_room();
        }
        grown.iter_mut().for_each(|shard| shard.fullness = Fullness::Room);
        let capacity: f64 = grown.iter().map(|shard| shard.capacity).sum();
        (grown.iter().map(|shard| shard.weight(BYTES)).sum::<f64>() <= capacity).then_some(())?;
        by_bytes::even_out(&mut grown);
        (self.hit_ratio(&grown) >= self.hit_ratio(shards) - STEP_GAIN_MIN).then_some(grown)
    }

    fn step(&self, shards: &mut [Shard]) -> bool {
        let pressures = shards.iter().map(|shard| self.settled(shard).pressure);
        let mut order: Vec<(usize, f64)> = pressures.enumerate().collect();
        order.compact_sort_by(|a, b| a.1.total_cmp(&b.1));
        for &(giver, high) in order.iter().rev() {
            let takers = order.iter().take(TAKERS_MAX).take_while(|(_, low)| *low < high);
            let moves = takers.filter_map(|(taker, _)| {
                Some((*taker, self.best_move(shards.get(giver)?, shards.get(*taker)?)?))
            });
            if let Some((taker, (_, pieces))) = moves.max_by(|a, b| a.1.0.total_cmp(&b.1.0))
                && let Ok([giver, taker]) = shards.get_disjoint_mut([giver, taker])
            {
                giver.give(taker, &pieces);
                return true;
            }
        }
        false
    }

    /// The slots whose move saves the most misses, with that saving.
    fn best_move(&self, giver: &Shard, taker: &Shard) -> Option<(f64, Vec<Piece>)> {
        let (given, taken) = (self.shares(&giver.pieces), self.shares(&taker.pieces));
        let after = |moved: &[f64]| {
            [(giver, &given, -1.0), (taker, &taken, 1.0)].map(|(shard, shares, sign)| {
                let shares: Vec<f64> =
                    shares.iter().zip(moved).map(|(own, it)| own + sign * it).collect();
                settle(&shares, &self.curves, shard.capacity)
            })
        };
        let before: f64 = after(&self.shares(&[])).iter().map(|it| it.misses).sum();
        let bytes = giver.weight(BYTES);
        let moves = PARTS.into_iter().filter_map(|part| {
            let pieces = taker.accept(&giver.offer(BYTES, part * bytes), BYTES, part * bytes);
            let [giver, taker] = after(&self.shares(&pieces));
            let saved = before - giver.misses - taker.misses;
            let is_good = taker.pressure <= giver.pressure && saved > STEP_GAIN_MIN * self.reads;
            is_good.then_some((saved, pieces))
        });
        moves.max_by(|a, b| a.0.total_cmp(&b.0))
    }
}
