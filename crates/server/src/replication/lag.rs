//! How far a reader of the journal may be behind: `client-output-buffer-limit replica`, and its share of the working memory.
//! It knows no connection.

use larder_base::replication::Offset;
use larder_base::time::Millis;

use crate::config::Config;
use crate::node::Node;
use crate::system::clock::uptime_ms;

/// A reader that is behind has stalled if it does not take so many bytes in so much time.
const PROGRESS_BYTES: u64 = 1 << 20;
const PROGRESS_MS: i64 = 1_000;
/// Writes slow down for a reader for at most this long.
const PACED_MS_MAX: i64 = 60_000;
/// A replica is far behind if it lags by this part of `maxmemory`, and by so many bytes. Below that, a new sync would cost more.
const FAR_PART: u64 = 4;
const FAR_BYTES_MIN: u64 = 64 << 20;
/// The time between two comparisons of such a lag.
const TREND_MS: i64 = 60_000;

/// Keeps the times for the limits.
#[derive(Default)]
pub struct Lag {
    above_soft: Option<Millis>,
    /// Where the reader was when it last made progress, and when.
    progress: Option<(Offset, Millis)>,
    /// Since when it has filled half of its room.
    paced: Option<Millis>,
    /// While it is far behind: its lag at the last comparison, and when that was.
    far: Option<(u64, Millis)>,
}

impl Lag {
    /// Whether a reader at `position` must be dropped to keep the budget for working memory. It lags by `bytes`, and writes wait
    /// when that exceeds `room`. A stalled reader is dropped before they do.
    pub fn exceeds_room(&mut self, room: u64, position: Offset, bytes: u64, now: Millis) -> bool {
        let (last, moved) = self.progress.get_or_insert((position, now));
        if bytes < PROGRESS_BYTES || position.since(*last) >= PROGRESS_BYTES {
            (*last, *moved) = (position, now);
        }
        self.paced = (bytes >= room / 2).then(|| self.paced.unwrap_or(now));
        let is_too_slow = self.paced.is_some_and(|since| now.since(since) > PACED_MS_MAX);
        bytes >= room / 8 * 7 && (is_too_slow || now.since(*moved) >= PROGRESS_MS)
    }

    /// The same by the node's present figures.
    pub fn exceeds_budget(&mut self, node: &Node, position: Offset) -> bool {
        let Some(room) = node.lag_room() else { return false };
        // The backlog is kept anyway.
        let room = (room as u64).max(node.config().repl_backlog_size as u64 / 7 * 8);
        self.exceeds_room(room, position, node.engine.journal.end().since(position), uptime_ms())
    }

    /// Whether it is further behind than `client-output-buffer-limit replica` allows.
    pub fn is_too_long(&mut self, node: &Node, bytes: u64, now: Millis) -> bool {
        let config = node.config();
        node.has_fixed_lag_limit(&config) && self.exceeds_limit(&config, bytes, now)
    }

    /// Whether a replica that is online has been far behind for a minute without gaining ground, and so would fill any disk.
    pub fn keeps_growing(&mut self, maxmemory: u64, bytes: u64, now: Millis) -> bool {
        if bytes < FAR_BYTES_MIN.max(maxmemory / FAR_PART) {
            self.far = None;
            return false;
        }
        let (before, since) = *self.far.get_or_insert((bytes, now));
        if now.since(since) < TREND_MS {
            return false;
        }
        self.far = Some((bytes, now));
        bytes >= before
    }

    /// What the backlog keeps anyway is never too far.
    fn exceeds_limit(&mut self, config: &Config, bytes: u64, now: Millis) -> bool {
        let limit = config.client_output_buffer_limit.replica;
        let kept = config.repl_backlog_size as u64;
        if limit.hard > 0 && bytes >= limit.hard.max(kept) {
            return true;
        }
        if limit.soft == 0 || bytes < limit.soft.max(kept) {
            self.above_soft = None;
            return false;
        }
        let since = *self.above_soft.get_or_insert(now);
        u64::try_from(now.since(since) / 1000).unwrap_or(0) > limit.soft_seconds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_that_fills_its_room_stays_while_it_advances_but_not_for_ever() {
        const ROOM: u64 = 20 << 20;
        let dropped_at = |bytes: u64, speed: u64| {
            let mut lag = Lag::default();
            (0..100u8).find(|second| {
                lag.exceeds_room(
                    ROOM,
                    Offset(speed * u64::from(*second)),
                    bytes,
                    Millis(1000 * i64::from(*second)),
                )
            })
        };
        assert_eq!(dropped_at(ROOM / 2, 0), None);
        assert_eq!(dropped_at(ROOM, 1000), Some(1));
        assert_eq!(dropped_at(ROOM, 50 << 20), Some(61));
    }

    #[test]
    fn a_replica_may_be_far_behind_for_as_long_as_it_gains_ground() {
        let dropped_at = |megabytes: fn(u64) -> u64| {
            let mut lag = Lag::default();
            (0..900_u64).find(|it| {
                lag.keeps_growing(1000 << 20, megabytes(*it) << 20, Millis(1000 * it.cast_signed()))
            })
        };
        assert_eq!(dropped_at(|second| 5000 - second), None);
        assert_eq!(dropped_at(|_| 249), None);
        assert_eq!(dropped_at(|second| second), Some(310));
    }

    #[test]
    fn the_hard_limit_holds_at_once_and_the_soft_one_after_a_while() {
        let set = |limits: &str| {
            let pairs: &[(&[u8], &[u8])] = &[
                (b"client-output-buffer-limit", limits.as_bytes()),
                (b"repl-backlog-size", b"100"),
            ];
            Config::default().set(pairs).expect("valid").0
        };
        let config = set("replica 2000 1000 5");
        let mut lag = Lag::default();
        assert!(!lag.exceeds_limit(&config, 1999, Millis(0)));
        assert!(!lag.exceeds_limit(&config, 1000, Millis(5_900)));
        assert!(lag.exceeds_limit(&config, 1000, Millis(6_000)));
        assert!(!lag.exceeds_limit(&config, 999, Millis(7_000)));
        assert!(!lag.exceeds_limit(&config, 1000, Millis(8_000)), "it was below meanwhile");
        assert!(lag.exceeds_limit(&config, 2000, Millis(8_000)));
        let config = set("replica 50 50 0");
        assert!(!lag.exceeds_limit(&config, 99, Millis(9_000)), "the backlog holds as much");
        assert!(lag.exceeds_limit(&config, 100, Millis(9_000)));
    }
}
