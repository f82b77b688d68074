//! What views did, added up.

use larder_commands::CacheCounts;
use larder_store::view::Tally;

/// The one who adds up what views did: the counters of a worker, for example.
pub trait Counts {
    /// Adds the counts of one view.
    fn count(&mut self, tally: &Tally);

    /// Adds what CACHE commands did. Only workers run those, so others need not count them.
    fn count_cache(&mut self, _: CacheCounts) {}
}

impl Counts for Tally {
    fn count(&mut self, tally: &Tally) {
        self.hits += tally.hits;
        self.misses += tally.misses;
        self.expired += tally.expired;
        self.expired_members += tally.expired_members;
        self.evicted += tally.evicted;
        self.dirty += tally.dirty;
    }
}
