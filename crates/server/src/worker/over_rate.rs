//! Connections that wait for their user's `max-rate`. Such a connection is not read, so its further requests stay in the socket
//! and TCP holds the client back. The worker does nothing for it until its turn comes.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Worker;
use crate::client::connection::{Client, Hold};
use crate::node::client_slots::WorkerState;
use crate::system::clock::uptime_nanos;

/// One wait, in nanoseconds of uptime.
#[derive(Clone, Copy)]
struct Wait {
    since: u64,
    until: u64,
}

/// The waiting connections of one worker.
#[derive(Default)]
pub(super) struct OverRate {
    by_token: HashMap<u64, Wait>,
    /// The ends of the waits with their tokens, the earliest first.
    by_end: BTreeSet<(u64, u64)>,
}

impl OverRate {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.by_end.is_empty()
    }

    /// The time until the first wait ends.
    #[cold]
    pub(super) fn rest(&self) -> Duration {
        let left = |(until, _): &(u64, u64)| until.saturating_sub(uptime_nanos());
        self.by_end.first().map_or(Duration::MAX, |first| Duration::from_nanos(left(first)))
    }

    /// Ends a connection's wait, if it has one, and counts the time for its user.
    pub(super) fn end(&mut self, token: u64, client: &Client) {
        let Some(wait) = self.by_token.remove(&token) else { return };
        self.by_end.remove(&(wait.until, token));
        if let Some(meter) = client.session.meter() {
            let nanos = uptime_nanos().saturating_sub(wait.since);
            meter.usage().throttled_nanos.fetch_add(nanos, Ordering::Relaxed);
        }
    }
}

impl Worker {
    /// Lets a connection wait whose next request found its user's rate used up. It has sent `waiting` whole requests at least.
    #[cold]
    pub(super) fn await_turn(&mut self, client: &mut Client, token: u64, waiting: usize) {
        let waits = &mut self.queues.over_rate;
        let since = uptime_nanos();
        let until = client.session.meter_mut().map_or(since, |meter| meter.reserve(waiting, since));
        let earlier = waits.by_token.insert(token, Wait { since, until });
        debug_assert!(earlier.is_none(), "a connection runs nothing while it waits");
        waits.by_end.insert((until, token));
        client.connection.pending = true;
        // The wait must not use up the time that the keys of one memcached `get` have for other nodes.
        client.connection.forwarding.get_deadline = None;
    }

    /// Resumes the connections whose waits end by `moment`.
    #[cold]
    pub(super) fn resume_turns(&mut self, state: &mut WorkerState, moment: u64) {
        while let Some(&(until, token)) = self.queues.over_rate.by_end.first()
            && until <= moment
        {
            let Some(client) = state.client(token) else {
                unreachable!("a connection stays with its worker until its wait has ended")
            };
            self.queues.over_rate.end(token, client);
            (client.connection.hold, client.session.active) = (Hold::None, self.now);
            self.queues.again.push(token);
            // No event reports again what has arrived meanwhile.
            self.queues.unfinished.push((token, true));
        }
    }
}
