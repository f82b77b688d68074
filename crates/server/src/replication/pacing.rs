//! Slows writers down to the rate of the best replica while none keeps up, so that a failover loses little however many workers
//! the primary has (`repl-pace-writes`).
//!
//! Writers wait while every replica that may lead is far behind its full socket, and one of them advances. Together they keep a
//! floor of a quarter of one worker's time. If the lag grows even then, waiting protects nothing, and the limit is lifted until a
//! replica has caught up. `Pacer` has these rules, and knows neither clocks nor sockets.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use larder_base::time::Millis;
use larder_cluster::replication::Offset;
use larder_engine::restrictions::Restriction;
use parking_lot::Mutex;

use crate::node::Node;
use crate::system::clock::{uptime_ms, uptime_nanos};
use crate::system::log::{notice, warning};

/// A replica is behind if more than this waits beyond its socket.
pub(super) const BEHIND_BYTES: u64 = 1 << 20;
/// A replica that is behind advances if it takes so many bytes in so much time. The buffers of one that hangs take fewer.
const PROGRESS_BYTES: u64 = 256 << 10;
const PROGRESS_MS: i64 = 300;
/// The limit is lifted if the lag has grown over this time at the floor.
const FLOOR_MS: i64 = 2000;
/// Limits that follow each other within this time are reported as one.
const EPISODE_GAP_MS: i64 = 1000;
/// At the floor, writers get one part in so many of one worker's time.
const FLOOR_PARTS: u64 = 4;
/// Waiting workers wake up late, so this much unused time still counts for them.
const SLACK_NANOS: u64 = 4_000_000;
/// A longer turn has probably lost its core, and is not charged in full.
const TURN_NANOS_MAX: u64 = 25_000_000;

thread_local! {
    static TURN: Cell<Turn> = const { Cell::new(Turn::NotAsked) };
}

/// What a worker may do at the floor.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    NotAsked,
    /// Its writers wait until this uptime. Later turns of other workers do not put it off, so no worker starves.
    At(u64),
    /// It runs writes, and pays for its whole turn.
    Writing,
}

/// What the pacing does at present.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pace {
    /// Writers are free.
    #[default]
    Free,
    /// They follow the best replica.
    Limited,
    /// They are free, although no replica keeps up.
    Lifted,
}

impl Pace {
    /// Its name in INFO.
    pub fn name(self) -> &'static str {
        match self {
            Pace::Free => "free",
            Pace::Limited => "limited",
            Pace::Lifted => "lifted",
        }
    }
}

/// How a replica that may lead is doing.
#[derive(Clone, Copy, Debug)]
pub struct Standing {
    /// The bytes that wait beyond its socket; 0 if it keeps up.
    pub lag: u64,
    /// Whether it has advanced lately.
    pub is_advancing: bool,
}

/// Tells a replica that advances from one that hangs.
#[derive(Default)]
pub struct Progress {
    /// While it is behind: what had been sent when it last advanced.
    mark: Option<Offset>,
    advanced: Option<Millis>,
}

impl Progress {
    /// Takes what the replica's socket has taken so far, and the lag beyond that.
    pub fn observe(&mut self, sent: Offset, lag: u64, now: Millis) -> Standing {
        if lag <= BEHIND_BYTES {
            self.mark = None;
        } else if sent.since(*self.mark.get_or_insert(sent)) >= PROGRESS_BYTES {
            (self.mark, self.advanced) = (Some(sent), Some(now));
        }
        Standing { lag, is_advancing: self.advanced.is_some_and(|at| now.since(at) < PROGRESS_MS) }
    }
}

/// The rules.
#[derive(Default)]
struct Pacer {
    /// While the best replica is behind: what has happened since its lag was last judged.
    trial: Trial,
    is_lifted: bool,
    /// When the present series of limits began, and when one was last in force.
    episode: Option<(Millis, Millis)>,
}

/// The time for which writers were held at the floor, and what the lag did in that time.
#[derive(Default)]
struct Trial {
    held_ms: i64,
    /// The bytes by which the lag has grown, and those by which it has shrunk.
    grown: u64,
    shrunk: u64,
    /// The time and the lag of the last review, if that has limited the writers.
    last: Option<(Millis, u64)>,
}

impl Trial {
    /// Takes the lag of the best replica that advances, if one does. Returns true if the floor has proved too fast for it.
    fn fails(&mut self, lag: Option<u64>, now: Millis) -> bool {
        let last = std::mem::replace(&mut self.last, lag.map(|lag| (now, lag)));
        // After a longer gap, this process has been paused itself.
        if let Some(((then, before), lag)) =
            last.zip(lag).filter(|((then, _), _)| now.since(*then) <= PROGRESS_MS)
        {
            self.held_ms += now.since(then);
            self.grown += lag.saturating_sub(before);
            self.shrunk += before.saturating_sub(lag);
        }
        if self.held_ms < FLOOR_MS {
            return false;
        }
        let ended = std::mem::replace(self, Trial { last: self.last, ..Trial::default() });
        ended.grown > ended.shrunk
    }
}

impl Pacer {
    /// Returns whether writers are limited to the floor.
    fn review(&mut self, replicas: &[Standing], now: Millis) -> bool {
        let least = replicas.iter().map(|it| it.lag).min().unwrap_or(0);
        let advancing = replicas.iter().filter(|it| it.is_advancing).map(|it| it.lag).min();
        self.is_lifted &= least > 0;
        let is_behind = least > BEHIND_BYTES && !self.is_lifted;
        match is_behind {
            true => self.is_lifted = self.trial.fails(advancing, now),
            false => self.trial = Trial::default(),
        }
        let is_limited = is_behind && !self.is_lifted && advancing.is_some();
        self.episode.take_if(|(_, last)| now.since(*last) > EPISODE_GAP_MS);
        if is_limited || self.is_lifted {
            self.episode.get_or_insert((now, now)).1 = now;
        }
        is_limited
    }

    fn pace(&self) -> Pace {
        match self.episode {
            _ if self.is_lifted => Pace::Lifted,
            Some(_) => Pace::Limited,
            None => Pace::Free,
        }
    }
}

/// The pacing of a server.
#[derive(Default)]
pub struct Pacing {
    pacer: Mutex<Pacer>,
    /// No replica keeps up, so workers review the limit after each turn.
    is_watched: AtomicBool,
    /// The uptime until which writers have used up their floor.
    used_until: AtomicU64,
    /// Writes that had to wait.
    pub waits: AtomicU64,
}

impl Pacing {
    /// Whether workers must call [`Pacing::end_turn`] and review the limit.
    #[inline]
    pub fn is_watched(&self) -> bool {
        self.is_watched.load(Relaxed)
    }

    /// Starts or ends the limit, unless another thread is just doing that. `replicas` lists those that may lead.
    pub(super) fn review(&self, node: &Node, replicas: impl FnOnce(Millis) -> Vec<Standing>) {
        let Some(mut pacer) = self.pacer.try_lock() else { return };
        let (now, was_lifted) = (uptime_ms(), pacer.is_lifted);
        let is_on = node.config().repl_pace_writes && node.engine.journal.records_effects();
        let replicas = if is_on { replicas(now) } else { Vec::new() };
        let is_limited = pacer.review(&replicas, now);
        // Every request reads these cache lines.
        if node.engine.restrictions.has(Restriction::Outrunning) != is_limited {
            node.engine.restrictions.set(Restriction::Outrunning, is_limited);
        }
        let is_watched = !replicas.is_empty() && replicas.iter().all(|it| it.lag > 0);
        if self.is_watched() != is_watched {
            self.is_watched.store(is_watched, Relaxed);
        }
        match (was_lifted, pacer.is_lifted) {
            (false, true) => warning(
                "No replica keeps up, even with slowed writes, so writes run at their full rate again. A failover would lose those \
                 that no replica has. Check the replicas' processors, disks and network",
            ),
            (true, false) if !replicas.is_empty() => {
                notice("A replica has caught up with the writes")
            }
            _ => {}
        }
    }

    /// Whether a write on the calling worker must wait, while the limit is in force.
    pub fn holds_write(&self) -> bool {
        let must_wait = self.holds_worker();
        match must_wait {
            true => _ = self.waits.fetch_add(1, Relaxed),
            false => TURN.set(Turn::Writing),
        }
        must_wait
    }

    /// Whether the calling worker has yet to wait for its next turn at the floor.
    pub fn holds_worker(&self) -> bool {
        let due = match TURN.get() {
            Turn::Writing => return false,
            Turn::At(due) => due,
            Turn::NotAsked => self.used_until.load(Relaxed),
        };
        TURN.set(Turn::At(due));
        uptime_nanos() < due
    }

    /// Charges the calling worker's turn, if it ran writes at the floor. The turn's time includes reading, parsing and replying.
    pub fn end_turn(&self, nanos: u64) {
        if TURN.get() != Turn::Writing {
            return;
        }
        TURN.set(Turn::NotAsked);
        let nanos = nanos.min(TURN_NANOS_MAX);
        let earliest = uptime_nanos().saturating_sub(nanos + SLACK_NANOS);
        self.used_until.fetch_max(earliest, Relaxed);
        self.used_until.fetch_add(FLOOR_PARTS * nanos, Relaxed);
    }

    /// What it does, and for how many milliseconds writers have been outrunning the replicas.
    pub fn status(&self) -> (Pace, i64) {
        let pacer = self.pacer.lock();
        (pacer.pace(), pacer.episode.map_or(0, |(first, last)| last.since(first)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    /// Plays writers of 100 MB/s, whose floor is 10 MB/s, and replicas that take so many MB/s, one millisecond at a time. Returns
    /// the megabytes written, the final lag of the best replica in megabytes, and the pace.
    fn play(rates: &[u64], millis: i64) -> (u64, u64, Pace) {
        let (mut pacer, mut end, mut is_limited) = (Pacer::default(), 0, false);
        let mut replicas: Vec<_> =
            rates.iter().map(|rate| (rate, 0, Progress::default())).collect();
        for now in (0..millis).map(Millis) {
            end += if is_limited { 10 } else { 100 } * MB / 1000;
            let standings = replicas.iter_mut().map(|(rate, sent, progress)| {
                *sent = end.min(*sent + **rate * MB / 1000);
                progress.observe(Offset(*sent), end - *sent, now)
            });
            is_limited = pacer.review(&standings.collect::<Vec<_>>(), now);
        }
        let lag = replicas.iter().map(|(_, sent, _)| end - sent).min().unwrap_or(0);
        ((end + MB / 2) / MB, lag / MB, pacer.pace())
    }

    #[test]
    fn writers_follow_the_best_replica() {
        assert_eq!(play(&[20, 50, 0], 10_000), (501, 1, Pace::Limited));
        assert_eq!(play(&[20, 100], 10_000), (1000, 0, Pace::Free));
    }

    #[test]
    fn replicas_that_hang_slow_nobody() {
        assert_eq!(play(&[0, 0], 10_000), (1000, 999, Pace::Free));
        assert_eq!(play(&[], 10_000), (1000, 0, Pace::Free));
    }

    #[test]
    fn the_limit_is_lifted_after_two_seconds_if_the_floor_is_too_fast() {
        assert_eq!(play(&[5], 1900).2, Pace::Limited);
        let (written, _, pace) = play(&[5], 10_000);
        assert_eq!((written, pace), (820, Pace::Lifted));
    }

    #[test]
    fn a_lifted_limit_returns_only_after_a_replica_has_caught_up() {
        let mut pacer = Pacer::default();
        let mut review = |span: std::ops::RangeInclusive<i64>, lag| {
            let standing = [Standing { lag, is_advancing: true }];
            span.step_by(100).map(|ms| pacer.review(&standing, Millis(ms))).reduce(|_, last| last)
                == Some(true)
        };
        assert!(review(0..=1000, 9 * MB) && review(1100..=2000, 8 * MB), "it gains ground");
        assert!(
            !review(2100..=4000, 9 * MB)
                && !review(5000..=5000, MB / 2)
                && !review(6000..=6000, 2 * MB)
        );
        assert!(!review(7000..=7000, 0) && review(7001..=7001, 2 * MB));
    }

    #[test]
    fn a_stall_of_the_link_or_of_this_process_is_no_time_at_the_floor() {
        for (begin, is_paused) in (0..2500).step_by(250).flat_map(|ms| [(ms, false), (ms, true)]) {
            let (mut pacer, mut progress) = (Pacer::default(), Progress::default());
            let (mut sent, mut end, mut is_limited) = (0, 50 * MB, false);
            for now in 0..10_000 {
                let stalls = (begin..begin + 2500).contains(&now);
                end += if is_limited { 10 } else { 100 } * MB / 1000;
                sent += if stalls { 0 } else { 20 * MB / 1000 };
                if !(stalls && is_paused) {
                    let standing =
                        progress.observe(Offset(sent), end.saturating_sub(sent), Millis(now));
                    is_limited = pacer.review(&[standing], Millis(now));
                    assert_ne!(
                        pacer.pace(),
                        Pace::Lifted,
                        "at {now} ms, with a stall from {begin} ms"
                    );
                }
            }
        }
    }
}
