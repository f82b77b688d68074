//! Predicts the misses of a full shard that holds parts of several former shards. It must never do I/O.
//!
//! *Pressure* is evicted bytes per second over bytes held, and zero in a shard with room. Full shards all hold as much as they can,
//! so their bytes say nothing about what they lack. Instead each part holds fewer bytes the higher the pressure is, and a shard
//! settles at the one pressure at which its parts fill it.

/// The range in which a shard's pressure is searched: between turning over in thirty years and in a millisecond.
const PRESSURES: (f64, f64) = (1e-9, 1e3);
const HALVINGS: usize = 24;

/// A shard's estimate for one size.
#[derive(Clone, Copy, Debug)]
pub struct Point {
    /// The bytes that it would hold.
    pub bytes: f64,
    /// The bytes that it would evict per second.
    pub evicted: f64,
    /// The reads that it would miss per second.
    pub misses: f64,
}

/// The bytes and the misses of a shard at any pressure.
#[derive(Clone, Debug)]
pub struct Curve {
    /// By falling pressure. Only the last can have none.
    points: Vec<(f64, Point)>,
    /// Reads per second.
    pub(super) reads: f64,
}

/// The state in which a shard settles.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settled {
    pub pressure: f64,
    /// Misses per second.
    pub misses: f64,
}

impl Curve {
    /// The curve through estimates for rising sizes. The shard now holds `held` bytes, and gets `reads` per second.
    #[must_use]
    pub fn new(estimates: &[Point], held: f64, reads: f64) -> Curve {
        let mut points: Vec<(f64, Point)> = Vec::new();
        for estimate in estimates {
            let (mut point, mut pressure) = (*estimate, estimate.evicted / estimate.bytes.max(1.0));
            let has_room = pressure < PRESSURES.0;
            if has_room {
                // The estimate knows only the keys that were used while it ran.
                (point.bytes, pressure) = (point.bytes.max(held), 0.0);
            }
            point.bytes = point.bytes.max(1.0);
            // Noise must not make more memory look worse.
            if let Some((higher, smaller)) = points.last() {
                pressure = pressure.min(higher * 0.99);
                point.bytes = point.bytes.max(smaller.bytes);
                point.misses = point.misses.min(smaller.misses);
            }
            points.push((pressure, point));
            if has_room {
                break;
            }
        }
        Curve { points, reads }
    }

    /// The bytes that the shard would hold if it evicted nothing. They are huge if the estimates do not reach that far.
    pub(super) fn bytes_with_room(&self) -> f64 {
        self.at(0.0).0
    }

    /// The bytes held and the misses per second. Between two estimates the pressure is taken to be linear in the inverse of the
    /// bytes, which is exact for even reads and for keys that are never read.
    fn at(&self, pressure: f64) -> (f64, f64) {
        let above = self.points.iter().rfind(|(it, _)| *it > pressure);
        let below = self.points.iter().find(|(it, _)| *it <= pressure);
        match (above, below) {
            (Some((high, small)), Some((low, large))) => {
                let way = (high - pressure) / (high - low);
                let bytes = 1.0 / ((1.0 - way) / small.bytes + way / large.bytes);
                let grown = (bytes - small.bytes) / (large.bytes - small.bytes).max(1.0);
                (bytes, small.misses + grown * (large.misses - small.misses))
            }
            // Beyond the largest size, no further gain is assumed.
            (Some((low, largest)), None) => {
                (largest.bytes * low / pressure.max(PRESSURES.0), largest.misses)
            }
            (None, Some((high, smallest))) => {
                let part = if *high > 0.0 { high / pressure } else { 1.0 };
                let hits = (self.reads - smallest.misses).max(0.0);
                (smallest.bytes * part, smallest.misses + hits * (1.0 - part))
            }
            (None, None) => (0.0, 0.0),
        }
    }
}

/// Where a shard of this capacity settles if it holds these shares of the curves.
pub(super) fn settle(shares: &[f64], curves: &[&Curve], capacity: f64) -> Settled {
    let parts: Vec<_> = shares.iter().zip(curves).filter(|(share, _)| **share > 1e-12).collect();
    let at = |pressure| {
        parts.iter().fold((0.0, 0.0), |sum, (share, curve)| {
            let (bytes, misses) = curve.at(pressure);
            (sum.0 + *share * bytes, sum.1 + *share * misses)
        })
    };
    if at(0.0).0 <= capacity {
        return Settled { pressure: 0.0, misses: at(0.0).1 };
    }
    let (mut low, mut high) = PRESSURES;
    for _ in 0..HALVINGS {
        let middle = (low * high).sqrt();
        *if at(middle).0 > capacity { &mut low } else { &mut high } = middle;
    }
    Settled { pressure: high, misses: at(high).1 }
}
