//! Suspends a connection whose next request cannot run, and wakes it. The request stays in the
//! connection's input, and passes admission again. [`Worker::suspend`] says what ends each wait.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_engine::restrictions::Restriction;
use parking_lot::MutexGuard;

use super::shares::TURN_NANOS;
use super::timers::backoff;
use super::{HEAVY_MAX, Worker, postponed};
use crate::client::connection::Client;
use crate::client::flow::{Flow, Parked, Wait};
use crate::node::client_slots::WorkerState;
use crate::pubsub::Address;
use crate::scheduler::queues::Resource;
use crate::scheduler::rules::{Conditions, Rules};
use crate::system::clock::{Instant, Ticks, uptime_nanos};

/// The waiting requests of one worker.
#[derive(Default)]
pub(super) struct Waits {
    /// The requests whose turn in the scheduler has come, or whose timer has expired.
    woken: VecDeque<u64>,
    /// Nanoseconds of uptime, with tokens.
    timers: BTreeSet<(u64, u64)>,
    /// The connections that a pause or the throttle holds, in their order.
    restricted: Vec<u64>,
}

impl Waits {
    /// Lets a request try again in this turn or the next.
    pub fn wake(&mut self, token: u64) {
        self.woken.push_back(token);
    }

    /// The same after some time. Returns the moment.
    pub fn wake_after(&mut self, token: u64, time: Duration) -> u64 {
        let moment = uptime_nanos().saturating_add(nanos_of(time));
        self.timers.insert((moment, token));
        moment
    }

    #[inline]
    pub fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    #[inline]
    pub fn has_restricted(&self) -> bool {
        !self.restricted.is_empty()
    }

    /// The time until the first timer expires.
    #[inline]
    pub fn rest(&self) -> Option<Duration> {
        self.timers
            .first()
            .map(|(moment, _)| Duration::from_nanos(moment.saturating_sub(uptime_nanos())))
    }

    /// Wakes the requests whose timers expire by this moment.
    #[inline]
    pub fn expire(&mut self, now: impl Fn() -> u64) {
        while let Some(&(moment, token)) = self.timers.first()
            && moment <= now()
        {
            self.timers.pop_first();
            self.wake(token);
        }
    }
}

fn nanos_of(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// The record of a connection's next request, which is made at its first failed attempt.
pub(super) fn parked(flow: &mut Flow, wait: Wait) -> &mut Parked {
    flow.parked.get_or_insert_with(|| {
        Box::new(Parked { wait, since: Instant::now(), position: None, timer: None })
    })
}

impl Worker {
    /// Changes the scheduler's state; see `Node::schedule`.
    pub(super) fn schedule<R>(
        &mut self,
        change: impl FnOnce(&mut Rules, Conditions<'_>) -> R,
    ) -> R {
        let (result, tokens) = self.server.node.schedule(Some(self.number), change);
        self.waits.woken.extend(tokens);
        result
    }

    /// Lets a connection wait that has at least so many whole requests left.
    #[cold]
    pub(super) fn suspend(&mut self, client: &mut Client, token: u64, wait: Wait, requests: usize) {
        let keeps_record = match (client.connection.flow.held_by(), wait) {
            (Some(Wait::For(_)), Wait::For(_)) => true,
            (before, _) => before == Some(wait) && wait != Wait::Rate,
        };
        if !keeps_record {
            self.unpark(client, token);
        }
        let Client { connection, session } = client;
        connection.flow.suspend(wait);
        let is_first = connection.flow.parked.is_none();
        let parked = parked(&mut connection.flow, wait);
        parked.wait = wait;
        let mut timeout = None;
        match wait {
            Wait::For(resource) => {
                let address = Address { worker: self.number, token };
                let bytes = session.running.result_bytes.take();
                let sleeps = self.schedule(|rules, conditions| {
                    let position = *parked.position.get_or_insert_with(|| rules.next_position());
                    rules.wait(position, address, resource, bytes, conditions)
                });
                // Beside a slow script, the second attempt ends with BUSY.
                if !sleeps || self.server.node.scripts.slow.busy().is_some() {
                    timeout = Some(if is_first { Duration::ZERO } else { backoff(parked.since) });
                }
            }
            Wait::Turn => self.queues.again.extend(connection.flow.wake().then_some(token)),
            Wait::Background => timeout = Some(backoff(parked.since)),
            Wait::Pause | Wait::Throttle => self.waits.restricted.push(token),
            Wait::Rate => {
                let now = uptime_nanos();
                let until = session.meter_mut().map_or(now, |meter| meter.reserve(requests, now));
                timeout = Some(Duration::from_nanos(until.saturating_sub(now)));
                // The wait must not use up the time that a memcached `get` has for other nodes.
                connection.forwarding.get_deadline = None;
            }
            // The tier sends a message, the forwarder reports the replies, and the trunk's events end the last.
            Wait::Storage | Wait::Forwarded | Wait::Proxy => {}
            Wait::Output => unreachable!("a connection that waits for its output is not parked"),
        }
        if let Some(parked) = &mut connection.flow.parked {
            if let Some(earlier) = parked.timer {
                self.waits.timers.remove(&(earlier, token));
            }
            parked.timer = timeout.map(|time| self.waits.wake_after(token, time));
        }
    }

    /// Ends the wait of a request that has run, has lost its client, or waits for something else.
    #[inline]
    pub(super) fn unpark(&mut self, client: &mut Client, token: u64) {
        if client.connection.is_held() {
            self.remove_parked(client, token);
        }
    }

    #[cold]
    fn remove_parked(&mut self, client: &mut Client, token: u64) {
        let Some(parked) = client.connection.flow.parked.take() else { return };
        client.session.active = self.now;
        if let Some(moment) = parked.timer {
            self.waits.timers.remove(&(moment, token));
        }
        if let Some(position) = parked.position {
            self.schedule(|rules, conditions| rules.leave(position, conditions));
        }
        if let Some(meter) = client.session.meter().filter(|_| parked.wait == Wait::Rate) {
            meter
                .usage()
                .throttled_nanos
                .fetch_add(nanos_of(parked.since.elapsed()), Ordering::Relaxed);
        }
    }

    /// Puts a connection into the run queue, unless it is there.
    pub(super) fn wake(&mut self, client: &mut Client, token: u64) {
        self.queues.again.extend(client.connection.flow.wake().then_some(token));
    }

    /// The same for a connection with input that only its output has held back.
    pub(super) fn resume_input(&mut self, client: &mut Client, token: u64) {
        if !client.connection.input.is_empty() && client.connection.flow.is_reading() {
            self.wake(client, token);
        }
    }

    /// Runs woken requests, each of which may wake the next, for as long as the turn has taken so far.
    #[cold]
    pub(super) fn serve_woken(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let begun = Ticks::now();
        let nanos = begun.nanos_since(self.begun).max(TURN_NANOS);
        while self.heavy < HEAVY_MAX
            && let Some(token) = self.waits.woken.pop_front()
        {
            if postponed::is_token(token) {
                self.serve_postponed(state, token);
            } else if state
                .client(token)
                .is_some_and(|it| it.connection.is_held() && it.connection.flow.wake())
            {
                self.on_again(state, [token]);
                self.execute(state);
            }
            if Ticks::now().nanos_since(begun) >= nanos {
                break;
            }
        }
    }

    /// Wakes the connections that a pause or the throttle has held, once both are over.
    #[cold]
    pub(super) fn review_restrictions(&mut self, state: &mut WorkerState) {
        let node = &self.server.node;
        let is_paced = || {
            node.engine.restrictions.has(Restriction::Outrunning)
                && self.server.replication.pacing.holds_worker()
        };
        if !self.server.is_paused(true, self.now)
            && !node.is_throttled()
            && !is_paced()
            && !self.server.cluster.is_draining()
            && !node.engine.restrictions.has_any([
                Restriction::BrieflyComparing,
                Restriction::Parting,
                Restriction::AwaitingReplica,
            ])
        {
            self.queues.short_since = None;
            self.wake_restricted(state);
        }
    }

    fn wake_restricted(&mut self, state: &mut WorkerState) {
        for token in std::mem::take(&mut self.waits.restricted) {
            if let Some(client) = state.client(token)
                && matches!(client.connection.flow.wait(), Some(Wait::Pause | Wait::Throttle))
            {
                self.wake(client, token);
            }
        }
    }

    /// Catches up at each tick with what only time changes, or what nothing announces: a weaker
    /// pause, more room for results, or the moment from which SHUTDOWN NOSAVE abandons long work.
    pub(super) fn review_waits(&mut self, state: &mut WorkerState) {
        self.wake_restricted(state);
        let own = self.number;
        self.schedule(|rules, conditions| {
            rules.advance_all(conditions);
            let exclusive: Vec<_> =
                rules.queue(Resource::Exclusive).filter(|it| it.worker == own).collect();
            rules.woken.extend(exclusive);
        });
    }
}
