//! The recent misses and evictions of the estimator's miniatures, as rates. A planner of slot moves compares shards by them, so they
//! must follow the load within a minute, and must not describe slots that have left.

/// The counts are halved when they cover so many seconds and sampled reads, or after the longer time with fewer reads.
const WINDOWS: [(f64, usize); 2] = [(20.0, 10_000), (600.0, 2 * WARM_READS)];
/// With fewer sampled reads the rates at other sizes are too noisy to move slots by.
const WARM_READS: usize = 2000;
/// With fewer reads of any keys, nothing is reported.
const READS_MIN: f64 = 200.0;
/// After a change of slots, a cache with room is trusted again after the first time. A full one first has to replace the keys of
/// the slots that have left, for at most the second.
const SETTLING_SECONDS: (f64, f64) = (15.0, 300.0);
/// A cache with too few reads stops promising an estimate after this time.
const WARMING_SECONDS_MAX: f64 = 600.0;

/// What the reads and writes of some time have done to `N` miniatures.
#[derive(Clone, Copy)]
pub(super) struct Tally<const N: usize> {
    pub seconds: f64,
    /// All reads, sampled or not. Dividing by this number, instead of the weighted reads of the sample, keeps the estimate from
    /// depending on whether the sample has the hottest keys.
    pub reads: f64,
    /// The real cache's misses, and those in the sample by their weights. Their ratio shows whether the sample has more or fewer
    /// than its share of the keys that miss.
    pub real_misses: [f64; 2],
    pub sampled_reads: usize,
    /// Misses of each miniature, each weighted by the number of keys that its key stands for.
    pub misses: [f64; N],
    /// Their evicted bytes, weighted alike.
    pub evicted: [f64; N],
}

impl<const N: usize> Default for Tally<N> {
    fn default() -> Self {
        Tally {
            seconds: 0.0,
            reads: 0.0,
            real_misses: [0.0; 2],
            sampled_reads: 0,
            misses: [0.0; N],
            evicted: [0.0; N],
        }
    }
}

impl<const N: usize> Tally<N> {
    pub fn add(&mut self, other: &Tally<N>) {
        let add = |sums: &mut [f64], more: &[f64]| {
            sums.iter_mut().zip(more).for_each(|(sum, it)| *sum += it)
        };
        (self.seconds, self.reads) = (self.seconds + other.seconds, self.reads + other.reads);
        self.sampled_reads += other.sampled_reads;
        add(&mut self.real_misses, &other.real_misses);
        add(&mut self.misses, &other.misses);
        add(&mut self.evicted, &other.evicted);
    }

    pub fn halve(&mut self) {
        let counts = [&mut self.real_misses[..], &mut self.misses, &mut self.evicted];
        for count in counts.into_iter().flatten().chain([&mut self.seconds, &mut self.reads]) {
            *count /= 2.0;
        }
        self.sampled_reads /= 2;
    }

    /// The misses of each miniature, corrected by the real cache's. A few misses say little about the sample, so the correction
    /// begins at 1, with the weight `prior`.
    pub fn corrected_misses(&self, prior: f64) -> [f64; N] {
        let [all, sampled] = self.real_misses;
        self.misses.map(|misses| misses * (all + prior) / (sampled + prior))
    }
}

/// What a cache of one size would do.
#[derive(Clone, Copy, Debug)]
pub struct Rates {
    /// The bytes that it would hold.
    pub bytes: f64,
    /// Evicted bytes per second.
    pub evicted: f64,
    /// Misses per second.
    pub misses: f64,
}

/// The recent reads of the real cache, and the estimates for `N` sizes.
#[derive(Clone, Copy, Debug)]
pub struct Recent<const N: usize> {
    /// Reads per second.
    pub reads: f64,
    /// The share of them that has hit.
    pub hit_ratio: f64,
    /// The estimates, if they are warm.
    pub sizes: Option<[Rates; N]>,
    /// They are not warm yet, but will probably be so within minutes.
    pub is_warming: bool,
}

#[derive(Default)]
pub(super) struct Window<const N: usize> {
    tally: Tally<N>,
    is_settling: bool,
}

impl<const N: usize> Window<N> {
    /// The cache has got other slots.
    pub fn unsettle(&mut self) {
        *self = Window { tally: Tally::default(), is_settling: true };
    }

    /// `full` is the index of the miniature of the real size, with the bytes that it stands for, if it is full.
    pub fn add(&mut self, turn: &Tally<N>, full: Option<(usize, f64)>) {
        let tally = &mut self.tally;
        tally.add(turn);
        let has_settled = match full {
            Some((real, bytes)) => {
                tally.evicted.get(real) >= Some(&bytes) || tally.seconds > SETTLING_SECONDS.1
            }
            None => tally.seconds > SETTLING_SECONDS.0,
        };
        if self.is_settling {
            if has_settled {
                *self = Window::default();
            }
        } else if WINDOWS
            .iter()
            .any(|(seconds, reads)| tally.seconds > *seconds && tally.sampled_reads > *reads)
        {
            tally.halve();
        }
    }

    /// `bytes` are those that the miniatures stand for.
    pub fn recent(&self, bytes: [f64; N], prior: f64) -> Option<Recent<N>> {
        let tally = &self.tally;
        let is_warm = !self.is_settling && tally.sampled_reads >= WARM_READS;
        let mut sizes = bytes.map(|bytes| Rates { bytes, evicted: 0.0, misses: 0.0 });
        for ((size, misses), evicted) in
            sizes.iter_mut().zip(tally.corrected_misses(prior)).zip(tally.evicted)
        {
            (size.misses, size.evicted) = (misses / tally.seconds, evicted / tally.seconds);
        }
        (tally.reads >= READS_MIN && tally.seconds > 0.0).then(|| Recent {
            reads: tally.reads / tally.seconds,
            hit_ratio: 1.0 - tally.real_misses[0] / tally.reads,
            sizes: is_warm.then_some(sizes),
            is_warming: !is_warm && tally.seconds < WARMING_SECONDS_MAX,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(misses: f64) -> Tally<1> {
        Tally {
            seconds: 1.0,
            reads: 1000.0,
            real_misses: [misses; 2],
            sampled_reads: 1000,
            misses: [misses],
            evicted: [100.0 * misses],
        }
    }

    #[test]
    fn the_rates_follow_the_load_and_wait_for_a_turnover_after_a_change_of_slots() {
        let (mut window, full) = (Window::default(), Some((0, 200_000.0)));
        (0..600).for_each(|_| window.add(&second(900.0), full));
        (0..90).for_each(|_| window.add(&second(100.0), full));
        let [rates] = window.recent([200_000.0], 1.0).unwrap().sizes.unwrap();
        assert!(
            (rates.misses - 100.0).abs() < 5.0 && (rates.evicted - 10_000.0).abs() < 500.0,
            "{rates:?}"
        );

        window.unsettle();
        (0..19).for_each(|_| window.add(&second(100.0), full));
        assert!(window.recent([200_000.0], 1.0).unwrap().is_warming);
        (0..3).for_each(|_| window.add(&second(100.0), full));
        assert!(window.recent([200_000.0], 1.0).unwrap().sizes.is_some());
    }
}
