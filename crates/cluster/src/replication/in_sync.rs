//! The definition of "in sync": a replica is connected, has what its primary had a second ago, and can write that to its disk. A
//! primary applies it to the acknowledgements of its replicas, and a replica to the offsets in its primary's heartbeats.

use std::collections::VecDeque;

use larder_base::time::Millis;

/// A replica that is in sync lacks no write that is older than this.
pub const LAG_MS_MAX: i64 = 1000;

/// Whether a replica is in sync, or why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncState {
    /// It is in sync.
    InSync,
    /// It does not receive its primary's stream.
    Disconnected,
    /// It lacks writes that are older than [`LAG_MS_MAX`].
    Lagging,
    /// Its disk hangs, fails or is full. A disk that is only slow does not count.
    BadDisk,
    /// Its AOF has no base yet, so a restart would bring back older data.
    IncompleteAof,
}

impl SyncState {
    /// The word in INFO.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            SyncState::InSync => "in-sync",
            SyncState::Disconnected => "disconnected",
            SyncState::Lagging => "lagging",
            SyncState::BadDisk => "bad-disk",
            SyncState::IncompleteAof => "incomplete-aof",
        }
    }

    /// The state with this word.
    #[must_use]
    pub fn named(name: &str) -> Option<SyncState> {
        use SyncState::{BadDisk, Disconnected, InSync, IncompleteAof, Lagging};
        [InSync, Disconnected, Lagging, BadDisk, IncompleteAof]
            .into_iter()
            .find(|state| state.name() == name)
    }
}

/// The offsets that a primary had during the last two seconds, each with the moment when it was first seen.
#[derive(Clone, Debug, Default)]
pub struct RecentOffsets(VecDeque<(Millis, u64)>);

impl RecentOffsets {
    /// Records the primary's present offset.
    pub fn note(&mut self, now: Millis, offset: u64) {
        // Another primary, or a restarted one, may have a lower offset.
        self.0.retain(|(_, earlier)| *earlier <= offset);
        if self.0.back().is_none_or(|(_, last)| *last < offset) {
            self.0.push_back((now, offset));
        }
        while self.0.get(1).is_some_and(|(at, _)| now.since(*at) > 2 * LAG_MS_MAX) {
            self.0.pop_front();
        }
    }

    /// The age of the oldest write that a replica at `offset` lacks. Beyond two seconds, it is a lower bound.
    #[must_use]
    pub fn lag_ms(&self, now: Millis, offset: u64) -> i64 {
        self.0.iter().find(|(_, later)| *later > offset).map_or(0, |(at, _)| now.since(*at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_the_age_of_the_oldest_missing_write() {
        let mut offsets = RecentOffsets::default();
        (0..=100_u8).for_each(|step| offsets.note(Millis(100 * i64::from(step)), step.into()));
        assert_eq!(
            [100, 98, 89, 0].map(|it| offsets.lag_ms(Millis(10_000), it)),
            [0, 100, 1000, 2100]
        );
        offsets.note(Millis(60_000), 100);
        assert_eq!([100, 99].map(|it| offsets.lag_ms(Millis(60_000), it)), [0, 50_000]);
        offsets.note(Millis(60_100), 5);
        assert_eq!(offsets.lag_ms(Millis(70_000), 5), 0, "the primary has restarted");
    }
}
