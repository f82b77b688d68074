//! What is counted for each application.

use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Count {
    Requests,
    Errors,
    Misses,
    StaleValues,
    LostSessions,
    LostJobs,
    /// Runs of a job beyond the number of times that its library pushed it.
    DoubledJobs,
    /// Further runs of a job that its library pushed more than once.
    ResentJobs,
    /// Workers that took no more jobs until they were restarted.
    StuckWorkers,
}

pub const COLUMNS: [(Count, &str); 9] = [
    (Count::Requests, "Requests"),
    (Count::Errors, "Errors"),
    (Count::Misses, "Misses"),
    (Count::StaleValues, "Stale values"),
    (Count::LostSessions, "Lost sessions"),
    (Count::LostJobs, "Lost jobs"),
    (Count::DoubledJobs, "Jobs delivered twice"),
    (Count::ResentJobs, "Jobs pushed twice"),
    (Count::StuckWorkers, "Stuck workers"),
];

#[derive(Clone, Default)]
pub struct Tally {
    counts: BTreeMap<Count, usize>,
    /// The first case of each kind.
    pub examples: BTreeMap<Count, String>,
    pub slowest: Duration,
}

/// The tallies of one site, by application.
pub type Tallies = BTreeMap<&'static str, Tally>;

impl Tally {
    pub fn sum<'t>(parts: impl IntoIterator<Item = &'t Tally>) -> Tally {
        let mut sum = Tally::default();
        for part in parts {
            part.counts.iter().for_each(|(count, number)| sum.add(*count, *number));
            sum.slowest = sum.slowest.max(part.slowest);
        }
        sum
    }

    pub fn get(&self, count: Count) -> usize {
        self.counts.get(&count).copied().unwrap_or(0)
    }

    pub fn add(&mut self, count: Count, number: usize) {
        *self.counts.entry(count).or_default() += number;
    }

    pub fn note(&mut self, count: Count, case: impl Into<String>) {
        self.add(count, 1);
        self.examples.entry(count).or_insert_with(|| case.into());
    }
}
