//! What the connections of one user take of this node, measured against the user's limits. All workers share a user's
//! [`Usage`], and each session draws on it through a [`Meter`]. The callers supply the time.
//!
//! The rate is kept by the generic cell rate algorithm (GCRA): one number says up to which moment the user's requests are paid
//! for. A connection that finds nothing left reserves a later moment, so connections take turns in the order in which they came,
//! on whichever worker they are, and each wakes only when its requests may run.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use crate::config::user_limits::UserLimits;

const SECOND_NANOS: u64 = 1_000_000_000;
/// After a quiet time, a user may send at once what its rate allows in this time.
const BURST_NANOS: u64 = SECOND_NANOS / 10;
/// One reservation covers what the rate allows in this time, so a pipeline does not wake its worker for every request.
const RESERVATION_NANOS: u64 = SECOND_NANOS / 100;
/// The most requests in one reservation. Other users' requests wait while these run.
pub const RESERVED_MAX: u32 = 16;

/// The limits and the figures of one user.
#[derive(Default)]
pub struct Usage {
    max_connections: AtomicU32,
    max_rate: AtomicU32,
    /// The moment up to which requests have been admitted or reserved.
    paid_until: AtomicU64,
    /// The connections that count against `max-connections`.
    connections: AtomicU32,
    /// Requests that were answered. Sessions add theirs in batches.
    pub requests: AtomicU64,
    /// Requests that a gate refused.
    pub rejected_requests: AtomicU64,
    /// Connections that `max-connections` refused.
    pub rejected_connections: AtomicU64,
    /// How long connections have waited for `max-rate`, added up.
    pub throttled_nanos: AtomicU64,
}

impl Usage {
    /// The limits in force.
    pub fn limits(&self) -> UserLimits {
        UserLimits {
            max_connections: self.max_connections.load(Relaxed),
            max_rate: self.max_rate.load(Relaxed),
        }
    }

    /// Changes the limits. Reservations at another rate are void.
    pub fn set_limits(&self, limits: UserLimits) {
        self.max_connections.store(limits.max_connections, Relaxed);
        if self.max_rate.swap(limits.max_rate, Relaxed) != limits.max_rate {
            self.paid_until.store(0, Relaxed);
        }
    }

    /// The connections that count against `max-connections`.
    pub fn connections(&self) -> u32 {
        self.connections.load(Relaxed)
    }

    /// CONFIG RESETSTAT.
    pub fn reset_counts(&self) {
        let Usage { requests, rejected_requests, rejected_connections, throttled_nanos, .. } = self;
        for count in [requests, rejected_requests, rejected_connections, throttled_nanos] {
            count.store(0, Relaxed);
        }
    }
}

/// Requests that one connection has paid for in advance.
#[derive(Clone, Copy, Default)]
struct Credit {
    requests: u32,
    /// They may run from this moment on.
    from: u64,
    /// The rate at which they were paid.
    rate: u32,
}

/// One session's share in the [`Usage`] of its user. Dropping it gives back the connection's place and its unused credit.
pub struct Meter {
    usage: Arc<Usage>,
    has_place: bool,
    /// How many of the session's requests `usage` knows of. It is atomic because reports only read a session.
    reported: AtomicU64,
    credit: Credit,
    /// The request that was tried last has been charged.
    has_charged: bool,
}

impl Meter {
    /// A meter without a place, for a session that has run `requests` so far.
    pub fn new(usage: Arc<Usage>, requests: u64) -> Meter {
        let (reported, credit) = (AtomicU64::new(requests), Credit::default());
        Meter { usage, has_place: false, reported, credit, has_charged: false }
    }

    /// The figures of the user.
    pub fn usage(&self) -> &Usage {
        &self.usage
    }

    /// Counts the connection among those of its user, unless `max-connections` is reached. Returns whether it is counted.
    pub fn take_place(&mut self) -> bool {
        let most = self.usage.limits().max_connections;
        let one_more = |count: u32| (most == 0 || count < most).then(|| count + 1);
        self.has_place = self.has_place
            || self.usage.connections.fetch_update(Relaxed, Relaxed, one_more).is_ok();
        self.has_place
    }

    /// Whether the user has a `max-rate`.
    pub fn has_rate(&self) -> bool {
        self.usage.limits().max_rate > 0
    }

    /// Adds to the user's requests those that the session has run since the last call. `requests` is the session's total.
    pub fn report(&self, requests: u64) {
        let new = requests.saturating_sub(self.reported.swap(requests, Relaxed));
        if new > 0 {
            self.usage.requests.fetch_add(new, Relaxed);
        }
    }

    /// Leaves one command of the session's total out of the user's requests.
    pub fn skip(&mut self) {
        *self.reported.get_mut() += 1;
    }

    /// Lets a request pass without a charge.
    pub fn waive(&mut self) {
        self.has_charged = false;
    }

    /// Charges one request. Returns false if it has to wait; [`Meter::reserve`] then says for how long.
    pub fn charge(&mut self, now: u64) -> bool {
        self.has_charged = false;
        let Some(interval) = self.interval() else { return true };
        if self.credit.requests > 0 {
            self.has_charged = self.credit.from <= now;
            self.credit.requests -= u32::from(self.has_charged);
        } else {
            let pay = |paid_until| {
                let start = start_of_next(paid_until, now);
                (start <= now).then(|| start + interval)
            };
            self.has_charged = self.usage.paid_until.fetch_update(Relaxed, Relaxed, pay).is_ok();
        }
        self.has_charged
    }

    /// Takes back the charge for a request that has not begun and will be tried again.
    pub fn refund(&mut self) {
        self.credit.requests += u32::from(std::mem::take(&mut self.has_charged));
    }

    /// Reserves a turn for some of the connection's `waiting` requests, unless it has one. Returns when that turn comes.
    pub fn reserve(&mut self, waiting: usize, now: u64) -> u64 {
        let Some(interval) = self.interval() else { return now };
        if self.credit.requests == 0 {
            let wanted = (RESERVATION_NANOS / interval).min(waiting as u64);
            let requests = u32::try_from(wanted).unwrap_or(u32::MAX).clamp(1, RESERVED_MAX);
            let cost = interval * u64::from(requests);
            let pay = |paid_until| Some(start_of_next(paid_until, now).saturating_add(cost));
            let (Ok(before) | Err(before)) =
                self.usage.paid_until.fetch_update(Relaxed, Relaxed, pay);
            // They run together when the last of them may, so the user is never ahead of its rate.
            let from = start_of_next(before, now).saturating_add(cost - interval);
            self.credit = Credit { requests, from, ..self.credit };
        }
        self.credit.from
    }

    /// The nanoseconds that one request costs; `None` without a limit. It drops credit that was paid at another rate.
    fn interval(&mut self) -> Option<u64> {
        let rate = self.usage.limits().max_rate;
        if rate != self.credit.rate {
            self.credit = Credit { rate, ..Credit::default() };
        }
        (rate > 0).then(|| SECOND_NANOS.div_ceil(rate.into()))
    }
}

/// The moment from which the next request is paid. Time that went unused counts only up to the size of a burst.
fn start_of_next(paid_until: u64, now: u64) -> u64 {
    paid_until.max(now.saturating_sub(BURST_NANOS))
}

impl Drop for Meter {
    fn drop(&mut self) {
        if self.has_place {
            self.usage.connections.fetch_sub(1, Relaxed);
        }
        // Otherwise clients that give up and reconnect would push their user's next turn ever further away.
        if let Some(interval) = self.interval() {
            let unused = interval * u64::from(self.credit.requests);
            let give_back = |paid_until: u64| Some(paid_until.saturating_sub(unused));
            let _ = self.usage.paid_until.fetch_update(Relaxed, Relaxed, give_back);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 100 * SECOND_NANOS;

    fn usage(max_connections: u32, max_rate: u32) -> Arc<Usage> {
        let usage = Arc::new(Usage::default());
        usage.set_limits(UserLimits { max_connections, max_rate });
        usage
    }

    fn meter(usage: &Arc<Usage>) -> Meter {
        Meter::new(Arc::clone(usage), 0)
    }

    #[test]
    fn flooding_connections_share_the_rate_and_wake_seldom() {
        for (rate, count) in [(10_u32, 1), (1000, 1), (1000, 7), (50_000, 40)] {
            let usage = usage(0, rate);
            let mut connections: Vec<_> = (0..count).map(|_| (START, 0, meter(&usage))).collect();
            let mut wakes = 0;
            while let Some((due, ran, meter)) = connections.iter_mut().min_by_key(|it| it.0)
                && *due < START + 10 * SECOND_NANOS
            {
                while meter.charge(*due) {
                    *ran += 1;
                }
                *due = meter.reserve(usize::MAX, *due);
                wakes += 1;
            }
            let all: u32 = connections.iter().map(|it| it.1).sum();
            assert!((rate * 10..=rate * 10 + rate / 10 + 1).contains(&all), "{all} at {rate}");
            assert!(connections.iter().all(|it| it.1 >= rate * 9 / count), "each gets its share");
            assert!(wakes <= 1100.max(all / 15), "{wakes} wakes at {rate}");
        }
    }

    #[test]
    fn a_connection_that_leaves_gives_back_its_place_and_its_turn() {
        let usage = usage(1, 1);
        let (mut first, mut second) = (meter(&usage), meter(&usage));
        assert!(first.take_place() && first.take_place() && !second.take_place());
        assert!(first.charge(START) && !first.charge(START));
        let turn = first.reserve(5, START);
        assert_eq!(first.reserve(5, START), turn, "it has one turn at a time");
        assert!(!first.charge(turn - 1));
        drop(first);
        assert!(second.take_place());
        assert_eq!((usage.connections(), second.reserve(1, START)), (1, turn));
    }

    #[test]
    fn a_request_that_is_tried_again_is_charged_once() {
        let mut meter = meter(&usage(0, 1));
        for _ in 0..3 {
            assert!(meter.charge(START));
            meter.refund();
            meter.refund();
        }
        assert!(meter.charge(START) && !meter.charge(START));
    }

    #[test]
    fn a_new_rate_voids_the_turns_of_the_old_one() {
        let usage = usage(0, 1);
        let mut meter = meter(&usage);
        assert!(meter.charge(START) && meter.reserve(1, START) > START);
        usage.set_limits(UserLimits { max_connections: 0, max_rate: 2 });
        assert!(meter.charge(START) && !meter.charge(START));
        usage.set_limits(UserLimits::default());
        assert!((0..100).all(|_| meter.charge(START)));
    }
}
