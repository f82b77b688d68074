//! The limits on what a client may hold and how long it may idle, and the eviction of clients under `maxmemory-clients`.

use std::sync::LazyLock;
use std::sync::atomic::Ordering;

use larder_base::limits::{
    RESERVE_LOGIN_MS_MAX, UNAUTHENTICATED_INPUT_BYTES_MAX, UNAUTHENTICATED_MS_MAX,
    UNAUTHENTICATED_OUTPUT_BYTES_MAX,
};
use larder_base::time::Millis;
use parking_lot::MutexGuard;

use super::Server;
use super::leaving::{Reason, dismiss};
use crate::client::connection::Client;
use crate::client::session::{Session, Via};
use crate::config::machine;
use crate::config::values::{OutputLimit, OutputLimits};
use crate::node::client_slots::WorkerState;
use crate::pubsub::Address;

/// Less input cannot have a list of arguments that counts against `client-query-buffer-limit`.
const LARGE_INPUT_BYTES: usize = 4 << 20;
/// The part of that list which is free of charge. It holds a million arguments, also after it has doubled its capacity.
const ARGUMENT_LIST_BYTES_FREE: usize = 32 << 20;

/// A lower `maxmemory-clients` would close every connection, also the one that comes to raise it.
pub const CLIENTS_BYTES_MIN: u64 = 128 * 1024;

/// The configured figures.
#[derive(Default)]
pub struct Limits {
    revision: u64,
    query_buffer: usize,
    output: OutputLimits,
    /// Less unsent output than this breaks no limit.
    output_watch: usize,
    /// `maxmemory-clients`, if any.
    pub(crate) clients: Option<usize>,
    pub(crate) idle_ms: i64,
    /// Working memory has a budget.
    pub(crate) has_budget: bool,
}

impl Limits {
    /// Takes over a configuration that changed.
    pub fn refresh(&mut self, server: &Server) -> bool {
        let revision = server.node.revision.load(Ordering::Acquire);
        if revision == self.revision {
            return false;
        }
        let config = server.node.config();
        self.revision = revision;
        self.has_budget = server.node.ledger.budget().is_some();
        self.query_buffer = config.client_query_buffer_limit;
        self.output = config.client_output_buffer_limit;
        let OutputLimits { normal, replica, pubsub } = self.output;
        let all = [normal, replica, pubsub].into_iter().flat_map(|of| [of.hard, of.soft]);
        let least = all.filter(|bytes| *bytes > 0).min().unwrap_or(u64::MAX);
        let least = usize::try_from(least).unwrap_or(usize::MAX);
        self.output_watch = least.min(UNAUTHENTICATED_OUTPUT_BYTES_MAX);
        let clients =
            config.maxmemory_clients.resolve(config.maxmemory).map(|it| it.max(CLIENTS_BYTES_MIN));
        self.clients = clients.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        self.idle_ms = i64::try_from(config.timeout.saturating_mul(1000)).unwrap_or(i64::MAX);
        true
    }

    /// Whether a connection has sent more than may wait to be run: `input` bytes that have not run yet.
    #[inline]
    pub fn input_exceeded(&self, client: &Client, input: usize) -> bool {
        let most = if client.session.login.authenticated {
            self.query_buffer
        } else {
            self.query_buffer.min(UNAUTHENTICATED_INPUT_BYTES_MAX)
        };
        let input =
            if input > LARGE_INPUT_BYTES { with_argument_list(client, input) } else { input };
        input > most || client.session.multi.as_ref().is_some_and(|m| m.bytes + input > most)
    }

    /// Whether a connection that does not read its replies may send more requests, which wait until it does. It may have sent them
    /// all before it reads: it would never come to that if it were held back. Half of what closes it is left for what it sends then.
    #[cold]
    pub fn may_ask_on(&self, server: &Server, client: &Client) -> bool {
        let waiting = client.connection.input.len();
        let (ledger, charge) = (&server.node.ledger, &client.connection.charge);
        let has_room = !self.input_exceeded(client, 2 * waiting)
            && ledger.has_room_for_unrun(waiting, charge.held().requests);
        !client.connection.has_ended() && (has_room || charge.outgrows())
    }

    /// Whether a pipeline that has outgrown the budget must end, before the kernel kills the server.
    #[cold]
    pub fn is_endless(&self, server: &Server, client: &Client) -> bool {
        static MACHINE: LazyLock<Option<u64>> = LazyLock::new(machine::memory);
        let is_above = |all: u64| {
            client.connection.input.len() as u64
                > all.saturating_sub(server.node.config().maxmemory) / 2
        };
        client.connection.charge.outgrows() && MACHINE.is_some_and(is_above)
    }

    /// Whether a connection has more output waiting than it may. Notes when it came above the soft limit.
    #[inline]
    pub fn output_exceeded(&self, client: &mut Client, now: Millis) -> bool {
        client.session.unsent() > self.output_watch && self.judge_output(client, now)
    }

    /// A cheap test that rules most clients out.
    #[inline]
    pub fn may_exceed_output(&self, client: &Client) -> bool {
        client.session.unsent() > self.output_watch || client.session.delivery.overflown
    }

    #[cold]
    fn judge_output(&self, client: &mut Client, now: Millis) -> bool {
        if !client.session.login.authenticated
            && client.session.unsent() > UNAUTHENTICATED_OUTPUT_BYTES_MAX
        {
            return true;
        }
        let OutputLimits { normal, replica, pubsub } = self.output;
        let mut used = client.session.output_memory();
        let OutputLimit { hard, soft, soft_seconds } = match client.session.kind() {
            "pubsub" => pubsub,
            _ if client.session.modes.monitor => replica,
            // The node at the other end applies the limit to each of the link's clients.
            _ if client.session.via == Via::Link && client.session.delivery.heard == 0 => {
                return false;
            }
            // It asks for its replies, and gets no more of them while it does not read. What others change it is told unasked.
            _ if client.session.delivery.heard > 0 && (normal.hard, normal.soft) == (0, 0) => {
                used = used.min(client.session.delivery.heard);
                replica
            }
            _ => normal,
        };
        let used = used as u64;
        if hard > 0 && used >= hard {
            return true;
        }
        if soft == 0 || used < soft {
            client.connection.above_soft = None;
            return false;
        }
        let since = *client.connection.above_soft.get_or_insert(now);
        let seconds = u64::try_from(now.since(since) / 1000).unwrap_or(0);
        seconds > soft_seconds
    }

    /// Whether a connection that has sent a part of its output is above the soft limit still.
    pub fn is_above_soft(&self, client: &mut Client) -> bool {
        if client.session.unsent() <= self.output_watch {
            client.connection.above_soft = None;
        }
        client.connection.above_soft.is_some()
    }

    /// Notes what a connection holds, if there is a limit for all together.
    #[inline]
    pub fn weigh(&self, server: &Server, client: &mut Client) {
        if self.clients.is_some() {
            account(server, client);
        }
    }

    /// Whether all connections together hold more than they may.
    #[inline]
    pub fn clients_exceed(&self, server: &Server) -> bool {
        self.clients.is_some_and(|limit| server.client_bytes.load(Ordering::Relaxed) > limit)
    }

    /// Chooses those that hold most until the others hold no more than they may; their workers close them. A connection whose
    /// command runs meanwhile is in no state: nobody else goes for what it holds, and it is judged once it has its reply.
    pub fn evict(&self, server: &Server, states: &mut [MutexGuard<'_, WorkerState>]) {
        let Some(limit) = self.clients.filter(|_| self.clients_exceed(server)) else { return };
        let (mut total, mut held) = (0, Vec::new());
        for (worker, state) in states.iter().enumerate() {
            for (at, client_slot) in state.clients.iter().enumerate() {
                let Some(client) = &client_slot.client else { continue };
                total += client.connection.accounted;
                if !client.session.modes.no_evict {
                    held.push((client.connection.accounted, worker, at));
                }
            }
        }
        held.sort_unstable();
        while total > limit
            && let Some((bytes, worker, at)) = held.pop()
            && bytes > 0
        {
            total -= bytes;
            let Some(state) = states.get_mut(worker) else { continue };
            let WorkerState { clients, stats, .. } = &mut **state;
            let Some(client_slot) = clients.get_mut(at) else { continue };
            let generation = client_slot.generation();
            if let Some(client) = &mut client_slot.client {
                let token = u64::from(generation) << 32 | at as u64;
                Reason::Evicted.report(client, stats);
                dismiss(server, Address { worker, token }, client);
            }
        }
    }

    /// Whether a connection has been idle, or an unauthenticated client, for too long.
    pub fn overstays(&self, client: &Client, now: Millis, crowding: Crowding) -> bool {
        if !client.session.login.authenticated && crowding.ousts(&client.session, now) {
            return true;
        }
        self.idle_ms > 0
            && client.session.waiting.is_none()
            && !client.connection.is_held()
            && !client.connection.flow.is_ready()
            && !client.connection.charge.is_waiting()
            && client.connection.replies.is_empty()
            && client.session.via != Via::Link
            && !client.session.is_lane
            && client.session.subscription_count() == 0
            && !client.session.modes.monitor
            && now.since(client.session.active) > self.idle_ms
    }
}

/// How short the server is of room for connections.
#[derive(Clone, Copy)]
pub struct Crowding {
    /// It is full, or nearly so.
    pub is_tight: bool,
    /// For how long connections without a login have kept others out.
    pub blocked_ms: Option<i64>,
}

impl Crowding {
    /// Whether a connection without a login must go.
    fn ousts(self, session: &Session, now: Millis) -> bool {
        let age = now.since(session.login.unknown_since);
        match (session.login.is_optional, self.blocked_ms) {
            (false, None) => age > UNAUTHENTICATED_MS_MAX,
            (false, Some(_)) => age > RESERVE_LOGIN_MS_MAX,
            // A Sentinel's subscriber waits for the next failover, so it goes only if closing all the others has not helped.
            (true, blocked_ms) if session.subscription_count() > 0 => {
                blocked_ms > Some(2 * RESERVE_LOGIN_MS_MAX)
            }
            (true, _) => self.is_tight && now.since(session.active) > RESERVE_LOGIN_MS_MAX,
        }
    }
}

/// Lets a changed limit for all connections together take effect before anybody is told that it is set: who asks next finds
/// no more than it allows. The states are all workers'.
pub fn enact(server: &Server, states: &mut [MutexGuard<'_, WorkerState>]) {
    let mut limits = Limits::default();
    limits.refresh(server);
    if limits.clients.is_none() {
        return;
    }
    let client_slots = states.iter_mut().flat_map(|state| state.clients.iter_mut());
    for client in client_slots.filter_map(|client_slot| client_slot.client.as_mut()) {
        account(server, client);
    }
    limits.evict(server, states);
}

pub(crate) fn account(server: &Server, client: &mut Client) {
    if client.session.is_gone() {
        return;
    }
    let bytes = client.view().memory();
    if bytes >= client.connection.accounted {
        server.client_bytes.fetch_add(bytes - client.connection.accounted, Ordering::Relaxed);
    } else {
        server.client_bytes.fetch_sub(client.connection.accounted - bytes, Ordering::Relaxed);
    }
    client.connection.accounted = bytes;
}

/// Short arguments take more memory in the parser's list than in the input, so the limit on input covers both.
#[cold]
fn with_argument_list(client: &Client, input: usize) -> usize {
    input + client.connection.codec.argument_list_bytes().saturating_sub(ARGUMENT_LIST_BYTES_FREE)
}

#[cfg(test)]
mod tests {

    use larder_protocol::reply::Version;
    use parking_lot::Mutex;

    use super::*;
    use crate::config::Config;
    use crate::durability::apply::tests::server_with;
    use crate::pubsub::Message;

    #[test]
    fn what_a_client_is_told_unasked_is_bounded_and_its_replies_are_not() {
        let replica = OutputLimit { hard: 1 << 20, ..OutputLimit::default() };
        let output = OutputLimits { replica, ..OutputLimits::default() };
        let limits = Limits { output, output_watch: 50_000, ..Limits::default() };
        let mut client = Client::unconnected(Millis(0));
        client.session.version = Version::Resp3;
        client.session.out = vec![0; 4 << 20];
        let message = Message::Invalidate(Some(vec![Box::from(&[b'k'; 1000][..])]));
        let mut hears = |times| {
            assert!((0..times).all(|_| client.session.push_message(&message)));
            limits.output_exceeded(&mut client, Millis(0))
        };
        assert_eq!([0, 1000, 1000].map(&mut hears), [false, false, true]);
    }

    #[test]
    fn nobody_goes_for_what_the_connection_that_asks_holds() {
        let config = Config::default().set(&[(b"maxmemory-clients", b"5000000")]).unwrap().0;
        let (server, states) = (server_with(config), Mutex::new(WorkerState::default()));
        let mut all = [states.lock()];
        let client = |bytes| {
            let mut client = Client::unconnected(Millis(0));
            client.session.out = vec![0; bytes];
            client
        };
        let others = [1_000_000, 2_000_000].map(|bytes| all[0].add_client(Box::new(client(bytes))));
        let mut asking = client(4_000_000);
        account(&server, &mut asking);
        let gone = |all: &mut [MutexGuard<'_, WorkerState>; 1], tokens: &[u64]| {
            enact(&server, all);
            tokens
                .iter()
                .map(|token| all[0].client(*token).unwrap().session.is_gone())
                .collect::<Vec<_>>()
        };
        assert_eq!(gone(&mut all, &others), [false, false]);
        let asking = all[0].add_client(Box::new(asking));
        assert_eq!(gone(&mut all, &[others[0], others[1], asking]), [false, false, true]);
    }

    #[test]
    fn time_above_a_soft_limit_ends_below_it() {
        let mut client = Client::unconnected(Millis(0));
        let normal = OutputLimit { hard: 0, soft: 100_000, soft_seconds: 5 };
        let output = OutputLimits { normal, ..OutputLimits::default() };
        let limits = Limits { output, output_watch: 50_000, ..Limits::default() };
        client.session.out = vec![0; 200_000];
        assert!(!limits.output_exceeded(&mut client, Millis(0)));
        client.session.out.truncate(190_000);
        assert!(limits.is_above_soft(&mut client));
        client.session.out.truncate(10_000);
        assert!(!limits.is_above_soft(&mut client));
        client.session.out.resize(200_000, 0);
        assert!(!limits.output_exceeded(&mut client, Millis(10_000)));
        assert!(limits.output_exceeded(&mut client, Millis(16_000)));
    }
}
