//! Which worker serves which connection. While one core is enough all are on the first worker: it runs what a program sent
//! in the order of sending, whatever connections that used, and no thread wakes another. Once a worker has had no rest for
//! some tenths of a second the busy connections are spread over twice as many, and they come back when one core is enough
//! for all again. Nothing here is done per command, and it knows none.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use larder_engine::Engine;
use larder_net::Interest;
use parking_lot::MutexGuard;

use super::Worker;
use crate::client::connection::Client;
use crate::client::session::Role;
use crate::node::Node;
use crate::node::client_slots::WorkerState;
use crate::node::worker_messages::WorkerMessage;
use crate::pubsub::{Address, Space};
use crate::system::clock::Ticks;

/// A worker is saturated when it worked for so many thousandths of the time,
const SATURATED: usize = 900;
/// at so many beats (tenths of a second) one behind the other. A single slow command is part of one beat.
const SATURATED_BEATS: u32 = 3;
/// All connections return to the first worker when all workers together worked for less than so many thousandths,
const CALM: usize = 600;
/// at so many beats.
const CALM_BEATS: u32 = 10;
/// Connections that are moved in one exclusive section, which holds everybody up.
const MOVES_MAX: usize = 128;

/// What a thread has done so far, in nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
struct Done {
    /// Turns of its event loop took so long.
    worked: u64,
    /// It had a core for so long.
    ran: u64,
    /// It was ready to run, and others had the cores.
    waited: u64,
}

impl Done {
    /// `worked` is known already; the rest the kernel tells, if only a part of it on some machines.
    fn with(worked: u64) -> Done {
        let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
        let mut numbers = text.split_ascii_whitespace().map_while(|number| number.parse().ok());
        if let (Some(ran @ 1..), Some(waited)) = (numbers.next(), numbers.next()) {
            return Done { worked, ran, waited };
        }
        let ran = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
        let [seconds, nanos] = [ran.tv_sec, ran.tv_nsec].map(|n| u64::try_from(n).unwrap_or(0));
        Done { worked, ran: seconds * 1_000_000_000 + nanos, waited: 0 }
    }
}

/// Whether so much work in this time is less than a hundredth of it.
fn is_idle(passed: Duration, worked: u64) -> bool {
    u128::from(worked) * 100 < passed.as_nanos()
}

/// What a worker knows of its load, and what it is about to move.
#[derive(Default)]
pub(super) struct Placement {
    /// The last beat, and what the thread had done by then.
    last: Option<(Instant, Done)>,
    saturated_beats: u32,
    calm_beats: u32,
    /// The width that its connections were last placed for.
    width: usize,
    /// Connections to be moved, and the workers that they go to.
    moves: Vec<(u64, usize)>,
    /// Nanoseconds since the last beat in which the thread waited for the work of a stand-in.
    stood_in: u64,
    /// The worker does not ask for the exclusive section before this moment, for purposes of its own.
    pub(super) put_off: Option<Instant>,
}

impl Placement {
    /// Thousandths of the time since the last beat that were spent on work. Beside busy neighbours turns take long because others
    /// have the cores, often since a reply woke its reader: only the time that the thread could have had counts. And while it
    /// looks for the next request instead of sleeping it runs, but does not work.
    fn share_worked(&mut self, now: Instant, done: Done) -> usize {
        let Some((then, before)) = self.last.replace((now, done)) else { return 0 };
        let passed = now.saturating_duration_since(then).as_nanos();
        let passed = u64::try_from(passed).unwrap_or(u64::MAX);
        let could_run = passed.saturating_sub(done.waited.saturating_sub(before.waited));
        // CONFIG RESETSTAT sets the count back.
        let worked = done.worked.saturating_sub(before.worked).saturating_mul(1000) / passed.max(1);
        let ran =
            done.ran.saturating_sub(before.ran).saturating_add(std::mem::take(&mut self.stood_in));
        let ran = ran.saturating_mul(1000) / could_run.max(1);
        usize::try_from(worked.min(ran)).unwrap_or(usize::MAX).min(1000)
    }

    /// What the thread has done until now. The kernel is asked only if it worked at all since the last beat: its answer costs an idle
    /// worker more than all the rest.
    fn look(&self, now: Instant, worked: u64) -> Done {
        match self.last {
            Some((then, before)) if is_idle(now - then, worked.saturating_sub(before.worked)) => {
                Done { worked, ..before }
            }
            _ => Done::with(worked),
        }
    }

    /// A stand-in worked for so long while the thread itself did not.
    pub(super) fn note_stand_in(&mut self, time: Duration) {
        self.stood_in += u64::try_from(time.as_nanos()).unwrap_or(0);
    }

    /// Whether the last beat was so long ago.
    pub(super) fn is_older_than(&self, time: Duration) -> bool {
        self.last.is_none_or(|(then, _)| then.elapsed() >= time)
    }

    /// Whether there is anything to move.
    pub(super) fn is_moving(&self) -> bool {
        !self.moves.is_empty()
    }
}

impl Worker {
    /// Looks at the load, ten times a second, and plans what is to be moved.
    pub(super) fn place_connections(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let server = Arc::clone(&self.server);
        let count = server.node.workers.len();
        let worked = state.stats.turn_nanos + Ticks::now().nanos_since(self.begun);
        let now = Instant::now();
        let done = self.placement.look(now, worked);
        let share = self.placement.share_worked(now, done);
        if let Some(own) = server.node.workers.get(self.number) {
            own.share_worked.store(share, Ordering::Relaxed);
        }
        if count < 2 {
            return;
        }
        let active = note_activity(state);
        let placement = &mut self.placement;
        let saturated = share >= SATURATED && active > 1;
        placement.saturated_beats = if saturated { placement.saturated_beats + 1 } else { 0 };
        if placement.saturated_beats >= SATURATED_BEATS {
            placement.saturated_beats = 0;
            let width = server.spread.width();
            if width < count {
                server.spread.widen(width, (2 * width).min(count));
            } else if shares(&server.node).min().is_some_and(|least| least < SATURATED / 2) {
                // The busy ones met on the same worker: they are dealt out once more.
                placement.width = 0;
            }
        }
        if self.number == 0 {
            self.judge_calm();
        }
        let width = server.spread.width();
        if self.placement.width != width || self.number >= width {
            self.plan(state, width);
        }
    }

    /// The first worker calls all connections back when it can serve them alone.
    fn judge_calm(&mut self) {
        let server = &self.server;
        if server.node.config().spread_connections {
            return server.spread.set(server.node.workers.len());
        }
        let calm = shares(&server.node).sum::<usize>() < CALM;
        let beats = if calm { self.placement.calm_beats + 1 } else { 0 };
        self.placement.calm_beats = beats;
        if beats >= CALM_BEATS && server.spread.width() > 1 {
            server.spread.set(1);
        }
    }

    /// Deals the busy connections out among the workers that serve now, the busiest first. Where this worker is none of them,
    /// all connections go.
    fn plan(&mut self, state: &mut MutexGuard<'_, WorkerState>, width: usize) {
        self.placement.width = width;
        let leaves = self.number >= width;
        let mut clients = Vec::new();
        for (token, client) in state.with_tokens() {
            if (leaves || client.session.totals.recent > 0) && may_move(client) {
                clients.push((Reverse(client.session.totals.recent), token));
            }
        }
        clients.sort_unstable();
        let number = self.number;
        let placed = clients.iter().enumerate();
        let placed = placed.map(|(at, (_, token))| (*token, (number + at) % width));
        self.placement.moves = placed.filter(|(_, to)| *to != number).collect();
    }

    /// A connection waits no longer. One that always waits, but for a moment now and then, could not be moved at any beat.
    pub(super) fn send_home(&mut self, token: u64) {
        let width = self.server.spread.width();
        if self.number >= width {
            self.placement.moves.push((token, self.number % width));
        }
    }

    /// Whether the exclusive section, which this worker wants for itself, was not to be had a moment ago: each try holds its connections up.
    pub(super) fn is_put_off(&self) -> bool {
        self.placement.put_off.is_some_and(|until| Instant::now() < until)
    }

    /// Whether it was to be had.
    pub(super) fn note_exclusive(&mut self, was_free: bool) {
        const REST: Duration = Duration::from_millis(100);
        self.placement.put_off = (!was_free).then(|| Instant::now() + REST);
    }

    /// Moves what was planned, some of it at a time. The caller holds no state.
    pub(super) fn move_connections(&mut self) {
        if !self.placement.is_moving() || self.is_put_off() {
            return;
        }
        let mut moves = std::mem::take(&mut self.placement.moves);
        let rest = moves.len().saturating_sub(MOVES_MAX);
        let server = Arc::clone(&self.server);
        let moved = server.node.exclusively_if_soon(|states| {
            for (token, to) in moves.drain(rest..) {
                self.move_one(states, token, to);
            }
            // Reports from before and after a move would count a connection twice or not at all.
            server.report_all(states, None);
        });
        self.placement.moves = moves;
        self.note_exclusive(moved.is_some());
        server.node.wake_all();
    }

    /// Hands a connection to another worker. Everybody who knows where it is learns the new place before anything else happens.
    fn move_one(&mut self, states: &mut [MutexGuard<'_, WorkerState>], token: u64, to: usize) {
        let server = &self.server;
        let Some(own) = server.node.workers.get(self.number) else { return };
        // The last of the states is no worker's.
        if to >= server.node.workers.len() || own.is_overrun(token) {
            return;
        }
        let Some(state) = states.get_mut(self.number) else { return };
        if !state.client(token).is_some_and(|client| may_move(client)) {
            return;
        }
        let Some(mut client) = state.remove(token) else { return };
        client.connection.deregister(&self.reactor);
        self.forwarder.forget(token);
        client.connection.forwarding.usual_links.clear();
        client.connection.forwarding.owed.clear();
        client.connection.pending = false;
        if is_told(&server.node.engine, &client) {
            for message in own.messages_for(token) {
                client.session.push_message(&message);
            }
        }
        let Some(state) = states.get_mut(to) else { return };
        let new = Address { worker: to, token: state.add_client(client) };
        if let Some(client) = state.client(new.token) {
            readdress(&server.node, client, Address { worker: self.number, token }, new);
        }
        server.node.post(to, WorkerMessage::Moved(new.token));
        let mut answers = Vec::new();
        let is_for_it =
            |mail: &WorkerMessage| matches!(mail, WorkerMessage::Served(at, ..) if *at == token);
        own.mailbox.drain_if(&mut answers, is_for_it);
        for mail in answers {
            if let WorkerMessage::Served(_, bytes, waiter) = mail {
                server.node.post(to, WorkerMessage::Served(new.token, bytes, waiter));
            }
        }
    }

    /// A connection has come from another worker, or back from a long script.
    pub(super) fn take_over(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64) {
        self.make_counts(state);
        let Some(client) = state.client(token) else { return };
        if client.connection.register(&self.reactor, token).is_err() {
            return self.close(state, token);
        }
        // This worker may have taken over new limits before the connection came.
        client.session.review_limits();
        // It may have been taken off the list of waiting clients while it was away.
        (client.connection.charge.is_listed, client.connection.charge.is_stale) = (false, true);
        if client.connection.holds_input() {
            // The socket does not tell of it.
            self.queues.unfinished.push((token, false));
        }
        if !client.connection.input.is_empty() {
            client.connection.pending = true;
            self.queues.again.push(token);
        }
        self.queues.dirty.push(token);
    }
}

/// The shares of their time that the workers spent on work.
fn shares(node: &Node) -> impl Iterator<Item = usize> {
    node.workers.iter().map(|worker| worker.share_worked.load(Ordering::Relaxed))
}

/// Counts for each connection what it ran since the last beat; how many ran anything.
fn note_activity(state: &mut WorkerState) -> usize {
    let mut active = 0;
    for client in state.clients.iter_mut().filter_map(|client_slot| client_slot.client.as_mut()) {
        let recent = client.session.totals.commands - client.session.totals.counted;
        // What did not change is not written: most connections are idle.
        if recent != client.session.totals.recent {
            client.session.totals.recent = recent;
        }
        if recent > 0 {
            client.session.totals.counted = client.session.totals.commands;
            active += 1;
        }
    }
    active
}

/// Whether a connection is between two requests, and nobody waits for anything of it: one that waits for a key or has replies
/// to read stays until that is over.
fn may_move(client: &Client) -> bool {
    let waits = client.session.waiting.is_some()
        || client.connection.is_held()
        || client.connection.awaiting_commit
        || client.connection.behind
        || client.connection.charge.is_listed
        || client.connection.charge.has_left_input
        || !client.connection.replies.is_empty()
        || client.connection.forwarding.has_links
        || client.connection.multiplexed.is_some();
    let ends = client.session.is_gone()
        || client.session.is_closing()
        || client.connection.is_peer_gone()
        || client.connection.has_ended();
    let follows =
        client.connection.departs.is_some() || client.session.replication.role != Role::Client;
    let idle = client.connection.interest == Interest::Arrivals && client.session.unsent() == 0;
    idle && !(waits || ends || follows || client.connection.batched)
}

/// Whether others may have something to tell a connection.
fn is_told(engine: &Engine, client: &Client) -> bool {
    client.session.subscription_count() > 0
        || client.session.modes.monitor
        || !engine.tracking.is_idle()
}

/// Tells everybody who sends messages to a connection where it is now.
fn readdress(node: &Node, client: &Client, old: Address, new: Address) {
    if client.session.subscription_count() > 0 {
        let mut pubsub = node.engine.pubsub.write();
        let spaces = [Space::Channel, Space::Pattern, Space::Shard];
        for (space, names) in spaces.into_iter().zip(&client.session.subscriptions) {
            names.iter().for_each(|name| pubsub.readdress(space, name, old, new));
        }
    }
    if client.session.modes.monitor {
        node.monitors.remove(old);
        node.monitors.add(new);
    }
    if !node.engine.tracking.is_idle() {
        node.engine.tracking.readdress(client.session.tracker.as_deref(), client.session.id, new);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The shares at beats of 100 ms, of which the thread worked, ran and waited for so many.
    fn shares(beats: &[[u64; 3]]) -> Vec<usize> {
        let (mut placement, mut now) = (Placement::default(), Instant::now());
        let mut done = Done::default();
        placement.share_worked(now, done);
        let mut beat = |[worked, ran, waited]: &[u64; 3]| {
            now += Duration::from_millis(100);
            done.worked += worked * 1_000_000;
            done.ran += ran * 1_000_000;
            done.waited += waited * 1_000_000;
            placement.share_worked(now, done)
        };
        beats.iter().map(&mut beat).collect()
    }

    #[test]
    fn a_thread_is_busy_when_it_works_whenever_it_can() {
        assert_eq!(shares(&[[45, 45, 0], [100, 100, 0], [0, 0, 0]]), [450, 1000, 0]);
        // Beside busy neighbours: under full load, and with turns that others make long.
        assert_eq!(shares(&[[100, 20, 80], [95, 10, 70]]), [1000, 333]);
        // It looks for the next request instead of sleeping.
        assert_eq!(shares(&[[30, 100, 0]]), [300]);
    }

    #[test]
    fn a_thread_knows_what_it_did() {
        let (begun, before) = (Instant::now(), Done::with(0));
        while begun.elapsed() < Duration::from_millis(50) {}
        let after = Done::with(7);
        let had = after.ran + after.waited - before.ran - before.waited;
        assert!(after.worked == 7 && had > 20_000_000, "{before:?} {after:?}");
    }
}
