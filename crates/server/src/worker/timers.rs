//! What a worker does by the clock: waits that are over, pauses that end, idle connections.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::time::Millis;
use larder_engine::reporting::Ready;
use larder_engine::restrictions::Restriction;
use larder_protocol::reply::Reply;
use parking_lot::MutexGuard;

use super::Worker;
use crate::blocking::Waiter;
use crate::dispatch::recorder::CommandRecorder;
use crate::node::client_slots::{self, WorkerState};
use crate::observe::collect::Scope;
use crate::server::Server;
use crate::system::clock::{Instant, uptime_nanos};
use crate::telemetry::busy_clients::Tally;
use crate::telemetry::recent_rates::Activity;
use crate::telemetry::stats::Stats;

/// Rates are means of tenths of a second, however often there is a tick.
const BEAT: Duration = Duration::from_millis(90);

/// The deadlines of clients that wait, earliest first: one for each that waits, and for a moment some of waits that are
/// over.
#[derive(Default)]
pub struct Timers(BTreeSet<(Millis, u64)>);

impl Timers {
    /// A connection waits.
    pub fn start(&mut self, waiter: &Waiter, token: u64) {
        if let Some(when) = waiter.deadline {
            self.0.insert((when, token));
        }
    }

    /// It does no longer.
    pub fn cancel(&mut self, waiter: &Waiter, token: u64) {
        if let Some(when) = waiter.deadline {
            self.0.remove(&(when, token));
        }
    }

    fn next(&self) -> Option<(Millis, u64)> {
        self.0.first().copied()
    }
}

/// The pause between two checks of something whose end is not announced. It adds an eighth to the wait at most.
pub(super) fn backoff(since: Instant) -> Duration {
    (since.elapsed() / 8).clamp(Duration::from_millis(1), Duration::from_millis(100))
}

impl Worker {
    /// Many workers poll less often while writes wait for defragmentation, or they would take the cores from it.
    fn rest_factor(&self) -> u32 {
        const POLLS_PER_REST: usize = 4;
        let is_reclaiming = self.server.node.budget.reclaiming.holds_writes();
        let workers = if is_reclaiming { self.server.spread.width() } else { 1 };
        u32::try_from(workers.div_ceil(POLLS_PER_REST)).unwrap_or(1)
    }

    /// How long nothing is due but the tick.
    pub(super) fn until_deadline(&mut self) -> Duration {
        let mut next = self.timers.next().map(|(when, _)| when);
        if self.waits.has_restricted()
            && let Some((until, _)) = *self.server.pause.lock()
        {
            next = Some(next.map_or(until, |when| when.min(until)));
        }
        let mut rest = self.waits.rest().unwrap_or(Duration::MAX);
        // Nothing announces that memory has been released, so the worker checks once for all its waiters.
        let is_throttled = self.waits.has_restricted()
            && self
                .server
                .node
                .engine
                .restrictions
                .has_any([Restriction::Throttled, Restriction::Outrunning]);
        if is_throttled || self.queues.memory.is_awaited() {
            let since = *self.queues.short_since.get_or_insert_with(Instant::now);
            rest = rest.min(backoff(since) * self.rest_factor());
        } else {
            self.queues.short_since = None;
        }
        let eviction =
            self.queues.evict_again.map(|at| at.saturating_duration_since(Instant::now()));
        let rest = eviction.map_or(rest, |eviction| eviction.min(rest));
        let Some(when) = next else { return rest };
        let left = when.since(crate::system::clock::now());
        Duration::from_millis(u64::try_from(left).unwrap_or(0)).min(rest)
    }

    /// Ends the waits whose time is over, and looks at held connections when a pause has ended.
    pub(super) fn on_deadlines(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let now = self.now;
        while let Some((when, token)) = self.timers.next()
            && when <= now
        {
            self.timers.0.pop_first();
            let WorkerState { clients, stats, commands, .. } = &mut **state;
            let Some(client) = client_slots::find(clients, token) else { continue };
            // Looked for a second time, a wait may be over, and the next one has begun.
            let is_due = |waiter: &Arc<Waiter>| waiter.deadline.is_some_and(|when| when <= now);
            if !client.session.waiting.as_ref().is_some_and(is_due) {
                continue;
            }
            if let Some(waiter) = client.session.waiting.as_ref().filter(|it| it.starts_over) {
                self.server.node.engine.start_over(waiter);
                continue;
            }
            // A thread that ended the wait before has sent a message.
            if let Some(waiter) =
                client.session.waiting.take_if(|waiter| !self.is_postponed(waiter) && waiter.end())
            {
                self.server.node.engine.blocked.remove(&waiter);
                let start = client.session.out.len();
                let mut reply = Reply::new(&mut client.session.out, client.session.version);
                if !self.server.replication.waits.give_up(&*self.server, &waiter, &mut reply) {
                    reply.null_array();
                }
                let mut recorder =
                    CommandRecorder { server: &self.server, stats, commands, now: self.now };
                recorder.end_wait(&mut client.session, &waiter, start);
                self.queues.dirty.push(token);
                self.queues.again.push(token);
            } else {
                // Another thread is about to serve it, or finds that there is nothing for it after all.
                self.timers.0.insert((now.saturating_add(5), token));
            }
        }
        if self.waits.has_restricted() {
            self.review_restrictions(state);
        }
        if self.queues.evict_again.is_some_and(|at| at <= Instant::now()) {
            self.evict_unasked(state);
        }
        self.waits.expire(uptime_nanos);
    }

    /// What is due `hz` times a second: idle connections, expired keys.
    pub(super) fn tick(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        self.idling.load.judge();
        if self.server.node.switches.ticks_paused.load(Ordering::Relaxed) {
            return;
        }
        if self.accepting.accept_again.is_some_and(|when| when <= Instant::now()) {
            self.watch_listeners_or_later();
        }
        self.follow_cluster();
        self.review_doubt(state);
        self.dismiss_readers(state);
        self.review_relayed_caches(state);
        self.close_overdue(state);
        self.relieve_stalled(state);
        self.review_memory(state);
        self.rotate_streams();
        self.review_silences(state);
        if self.number == 0 {
            self.server.node.engine.tracking.keep_limit(&self.server.node.engine);
        }
        self.review_waits(state);
        self.offer_idle_entries(state);
        self.review_slow_departures(state);
        self.sweep(state);
        self.evict_unasked(state);
        if self.needs_ticks(state) {
            self.server.node.calm.stir();
        }
        if self.beaten.elapsed() >= BEAT {
            self.beaten = Instant::now();
            self.beat(state);
        }
        // The load is judged by what the kernel tells of the worker's own thread.
        if self.long_scripts.is_empty() && self.placement.is_older_than(BEAT) {
            self.place_connections(state);
            self.review_idling(state);
        }
    }

    /// Consumers that wait with CLAIM look again, since no write announces that an entry has become idle.
    fn offer_idle_entries(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        if state.clients.totals(false).blocked == 0
            || self.server.is_paused(true, self.now)
            || !self.server.cluster.is_before_deadline(self.now)
        {
            return;
        }
        let waiters = state.with_tokens().filter_map(|(_, client)| client.session.waiting.as_ref());
        let claiming = waiters.filter(|it| {
            it.group.is_some() && it.args.iter().any(|word| word.eq_ignore_ascii_case(b"CLAIM"))
        });
        let keys: BTreeSet<_> =
            claiming.flat_map(|it| it.keys.iter().map(|key| (it.db, key.clone()))).collect();
        if !keys.is_empty() {
            self.ready.extend(keys.into_iter().map(|(db, key)| Ready { db, key }));
            self.tell_waiting(state);
        }
    }

    /// One step of eviction that no request has asked for.
    fn evict_unasked(&mut self, state: &mut WorkerState) {
        self.queues.evict_again = None;
        if !self.server.node.is_out_of_memory() {
            return;
        }
        // The invalidations of keys that were evicted in this turn take memory until they are sent. Evicting for that memory
        // would cause more of them.
        if self.queues.dirty.is_empty() {
            self.server.make_room(self.now, &mut self.rng, &mut state.stats, &mut self.ready);
        }
        self.queues.evict_again = Server::next_eviction_step();
    }

    /// Keys that expired or were evicted may be waited for: consumers of a stream that went are told.
    pub(super) fn tell_waiting(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        if !self.ready.is_empty() {
            let mut ready = std::mem::take(&mut self.ready);
            self.server.node.serve_ready(&mut ready, self.now, &mut state.stats, &mut self.rng);
        }
        self.queue_postponed();
    }

    /// Notes the recent past, for those who ask.
    fn beat(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let buffers = state.clients.totals(false).largest;
        let Stats { commands, bytes_in, bytes_out, turns, turn_nanos, .. } = state.stats;
        let counts = Activity { commands, received: bytes_in, sent: bytes_out, turns, turn_nanos };
        state.recent_rates.beat(Instant::now(), counts, buffers);
        // Readers fall back on this report while the worker is busy.
        let scope = if state.recent_rates.is_tenth_beat() { Scope::All } else { Scope::Counters };
        self.server.report(self.number, state, scope);
        if scope == Scope::All && self.server.node.config().http_port != 0 {
            self.report_busy_clients(state);
        }
        if self.number == 0 {
            self.server.node.evictions.watch(self.server.node.is_out_of_memory(), Instant::now());
            self.server.note_memory();
            self.server.note_snapshot_memory();
            self.server.node.expire_messages(self.now);
            self.server.users.expire(self.now);
            self.server.watch_dials(self.now);
        }
    }

    fn report_busy_clients(&mut self, state: &mut WorkerState) {
        let Some(mut tally) = self.busy_clients.replace(Tally::default()) else { return };
        for client in state.clients.iter_mut().filter_map(|slot| slot.client.as_deref_mut()) {
            tally.count(&mut client.session, true);
        }
        self.server.busy_clients.report(self.number, tally);
    }
}

#[cfg(test)]
mod tests {
    use larder_net::{Interest, Reactor, Token};
    use parking_lot::Mutex;

    use super::*;
    use crate::config::Config;
    use crate::durability::apply::tests::server;
    use crate::node::listening::BoundListeners;
    use crate::system::clock::simulated::VirtualClock;

    #[test]
    fn a_listener_that_cannot_be_watched_now_is_watched_later() {
        let clock = VirtualClock::start();
        let mut server = server();
        let socket = std::env::temp_dir().join(format!("larder-watch-{}", std::process::id()));
        let mut config = Config::default();
        (config.port, config.unixsocket) = (0, Some(socket.display().to_string()));
        server.listeners = BoundListeners::open(&config, None).unwrap();
        let server = Arc::new(server);
        let mut worker = Worker::new(Arc::clone(&server), 0, Reactor::new().unwrap(), 1);
        let states = Mutex::new(WorkerState::default());
        let is_watched = || server.listeners.all().iter_mut().all(|bound| bound.watched);
        // The system refuses to watch twice what it watches already.
        for bound in server.listeners.all().iter_mut() {
            worker.reactor.register(&bound.listener, Token(0), Interest::Read).unwrap();
        }
        worker.accepting.accept_again = Some(Instant::now());
        worker.tick(&mut states.lock());
        assert!(!is_watched());
        for bound in server.listeners.all().iter_mut() {
            worker.reactor.deregister(&bound.listener);
        }
        clock.advance(super::super::accepting::ACCEPT_PAUSE);
        worker.tick(&mut states.lock());
        assert!(is_watched());
        std::fs::remove_file(socket).unwrap();
    }
}
