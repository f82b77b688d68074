//! What a connection may hold: input, output, memory of all together, and how long an unauthenticated client may stay. Each
//! worker keeps the configured figures, so that nothing is looked up while nobody is near a limit. It
//! knows no command.

use std::sync::atomic::Ordering;

use larder_base::limits::{
    HANDSHAKE_MS_MAX, UNAUTHENTICATED_INPUT_BYTES_MAX, UNAUTHENTICATED_MS_MAX,
    UNAUTHENTICATED_OUTPUT_BYTES_MAX,
};
use larder_base::time::Millis;
use larder_net::Interest;
use parking_lot::MutexGuard;

use super::{Worker, WorkerState};
use crate::client::Client;
use crate::config::values::{OutputLimit, OutputLimits};
use crate::pubsub::Address;
use crate::server::Server;

/// The configured figures.
#[derive(Default)]
pub struct Limits {
    revision: u64,
    query_buffer: usize,
    output: OutputLimits,
    /// Less unsent output than this breaks no limit.
    output_watch: usize,
    /// `maxmemory-clients`, if any.
    clients: Option<usize>,
    idle_ms: i64,
}

impl Limits {
    /// Takes over a configuration that changed.
    pub fn refresh(&mut self, server: &Server) -> bool {
        let revision = server.revision.load(Ordering::Acquire);
        if revision == self.revision {
            return false;
        }
        let config = server.config();
        self.revision = revision;
        self.query_buffer = config.client_query_buffer_limit;
        self.output = config.client_output_buffer_limit;
        let OutputLimits { normal, replica, pubsub } = self.output;
        let all = [normal, replica, pubsub].into_iter().flat_map(|of| [of.hard, of.soft]);
        let least = all.filter(|bytes| *bytes > 0).min().unwrap_or(u64::MAX);
        let least = usize::try_from(least).unwrap_or(usize::MAX);
        self.output_watch = least.min(UNAUTHENTICATED_OUTPUT_BYTES_MAX);
        let clients = config.maxmemory_clients.resolve(config.maxmemory);
        self.clients = clients.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        self.idle_ms = i64::try_from(config.timeout.saturating_mul(1000)).unwrap_or(i64::MAX);
        true
    }

    /// Whether a connection has sent more than may wait to be run: `input` bytes that have not run yet.
    #[inline]
    pub fn input_exceeded(&self, client: &Client, input: usize) -> bool {
        let most = if client.authenticated {
            self.query_buffer
        } else {
            self.query_buffer.min(UNAUTHENTICATED_INPUT_BYTES_MAX)
        };
        input > most || client.multi.as_ref().is_some_and(|m| m.bytes + input > most)
    }

    /// Whether a connection that does not read its replies may send more requests, which wait until it does. It may have sent them
    /// all before it reads: it would never come to that if it were held back. Half of what closes it is left for what it sends then.
    #[cold]
    pub fn may_ask_on(&self, server: &Server, client: &mut Client) -> bool {
        let waiting = client.input.len();
        !client.ended
            && !self.input_exceeded(client, 2 * waiting)
            && client.unrun.take(&server.unrun, waiting)
    }

    /// Whether a connection has more output waiting than it may. Notes when it came above the soft limit.
    #[inline]
    pub fn output_exceeded(&self, client: &mut Client, now: Millis) -> bool {
        client.unsent() > self.output_watch && self.judge_output(client, now)
    }

    #[cold]
    fn judge_output(&self, client: &mut Client, now: Millis) -> bool {
        if !client.authenticated && client.unsent() > UNAUTHENTICATED_OUTPUT_BYTES_MAX {
            return true;
        }
        let OutputLimits { normal, replica, pubsub } = self.output;
        let mut used = client.output_memory();
        let OutputLimit { hard, soft, soft_seconds } = match client.kind() {
            "pubsub" => pubsub,
            _ if client.monitor => replica,
            // It asks for its replies, and gets no more of them while it does not read. What others change it is told unasked.
            _ if client.heard > 0 && (normal.hard, normal.soft) == (0, 0) => {
                used = used.min(client.heard);
                replica
            }
            _ => normal,
        };
        let used = used as u64;
        if hard > 0 && used >= hard {
            return true;
        }
        if soft == 0 || used < soft {
            client.above_soft = None;
            return false;
        }
        let since = *client.above_soft.get_or_insert(now);
        let seconds = u64::try_from(now.since(since) / 1000).unwrap_or(0);
        seconds > soft_seconds
    }

    /// Whether a connection that has sent a part of its output is above the soft limit still.
    pub fn is_above_soft(&self, client: &mut Client) -> bool {
        if client.unsent() <= self.output_watch {
            client.above_soft = None;
        }
        client.above_soft.is_some()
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
        self.clients.is_some_and(|limit| server.clients_memory.load(Ordering::Relaxed) > limit)
    }

    /// Chooses those that hold most until the others hold no more than they may; their workers close them. A connection whose
    /// command runs meanwhile is in no state: nobody else goes for what it holds, and it is judged once it has its reply.
    pub fn evict(&self, server: &Server, states: &mut [MutexGuard<'_, WorkerState>]) {
        let Some(limit) = self.clients.filter(|_| self.clients_exceed(server)) else { return };
        let (mut total, mut held) = (0, Vec::new());
        for (worker, state) in states.iter().enumerate() {
            for (at, client_slot) in state.clients.iter().enumerate() {
                let Some(client) = &client_slot.client else { continue };
                total += client.accounted;
                if !client.no_evict {
                    held.push((client.accounted, worker, at));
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
            let Some(client_slot) = state.clients.get_mut(at) else { continue };
            let generation = client_slot.generation();
            if let Some(client) = &mut client_slot.client {
                let token = u64::from(generation) << 32 | at as u64;
                super::dismiss(server, Address { worker, token }, client);
                state.stats.evicted_clients += 1;
            }
        }
    }

    /// Whether a connection has been idle, or an unauthenticated client, for too long.
    pub fn overstays(&self, client: &Client, now: Millis) -> bool {
        if !client.authenticated && now.since(client.unknown_since) > UNAUTHENTICATED_MS_MAX {
            return true;
        }
        // Nothing was received: it may be in the middle of a handshake.
        if client.shows_certificate
            && now.since(client.since) > HANDSHAKE_MS_MAX
            && client.stream.is_handshaking()
        {
            return true;
        }
        self.idle_ms > 0
            && client.waiting.is_none()
            && !client.held
            && client.subscription_count() == 0
            && !client.monitor
            && now.since(client.active) > self.idle_ms
    }
}

impl Worker {
    /// Takes over a changed configuration, at the beginning of a turn.
    pub(super) fn refresh_limits(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        if self.limits.refresh(&self.server) && self.limits.clients.is_some() {
            for client in
                state.clients.iter_mut().filter_map(|client_slot| client_slot.client.as_mut())
            {
                account(&self.server, client);
            }
        }
    }

    /// Stops counting a client as unauthenticated once it has logged in.
    #[inline]
    pub(super) fn greet(&self, client: &mut Client) {
        if client.unauthenticated && client.authenticated {
            client.unauthenticated = false;
            self.server.connected.unauthenticated.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Closes those that hold most while all together hold too much. The caller holds no state.
    pub(super) fn evict_clients(&mut self) {
        if self.limits.clients_exceed(&self.server) && !self.is_put_off() {
            let server = &self.server;
            let done = server.exclusively_if_soon(|states| self.limits.evict(server, states));
            self.note_exclusive(done.is_some());
            self.server.wake_all();
        }
    }

    /// Looks again at those who are not read: others, who took the room for what waits, may have left them some. They may write
    /// all that they have to say before they read, and no event tells of them then.
    pub(super) fn relieve_stalled(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        self.stalled.sort_unstable();
        self.stalled.dedup();
        let stays = |client: &mut Client| client.interest == Interest::Write;
        self.stalled.retain(|token| state.client(*token).is_some_and(stays));
        self.dirty.extend(&self.stalled);
    }

    /// Closes those whose time is over: a share of the connections at each tick, all once a second; and
    /// those above a soft limit.
    pub(super) fn close_overdue(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        const SHARES: usize = 10;
        let unauthenticated = self.server.protected.load(Ordering::Relaxed);
        let encrypted = self.server.certificates.are_shown();
        if self.limits.idle_ms > 0 || unauthenticated || encrypted {
            self.share = (self.share + 1) % SHARES;
            for token in state.tokens_from(self.share, SHARES) {
                if state.client(token).is_some_and(|c| self.limits.overstays(c, self.now)) {
                    self.close(state, token);
                }
            }
        }
        for token in std::mem::take(&mut self.above_soft) {
            if let Some(client) = state.client(token)
                && client.above_soft.is_some()
            {
                // Written again, and judged then.
                self.dirty.push(token);
                self.above_soft.push(token);
            }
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

fn account(server: &Server, client: &mut Client) {
    if client.gone {
        return;
    }
    let bytes = client.memory();
    if bytes >= client.accounted {
        server.clients_memory.fetch_add(bytes - client.accounted, Ordering::Relaxed);
    } else {
        server.clients_memory.fetch_sub(client.accounted - bytes, Ordering::Relaxed);
    }
    client.accounted = bytes;
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::Duration;

    use larder_net::Stream;
    use larder_protocol::reply::Version;
    use parking_lot::Mutex;

    use super::*;
    use crate::config::Config;
    use crate::durability::apply::tests::server_with;
    use crate::pubsub::Message;

    fn client() -> Client {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let stream = Stream::connect("127.0.0.1", port, None, Duration::from_secs(60)).unwrap();
        Client::new(stream, 1, true, Millis(0))
    }

    #[test]
    fn what_a_client_is_told_unasked_is_bounded_and_its_replies_are_not() {
        let replica = OutputLimit { hard: 1 << 20, ..OutputLimit::default() };
        let output = OutputLimits { replica, ..OutputLimits::default() };
        let limits = Limits { output, output_watch: 50_000, ..Limits::default() };
        let mut client = client();
        client.version = Version::Resp3;
        client.out = vec![0; 4 << 20];
        let message = Message::Invalidate(Some(vec![Box::from(&[b'k'; 1000][..])]));
        let mut hears = |times| {
            assert!((0..times).all(|_| client.push_message(&message)));
            limits.output_exceeded(&mut client, Millis(0))
        };
        assert_eq!([0, 1000, 1000].map(&mut hears), [false, false, true]);
    }

    #[test]
    fn nobody_goes_for_what_the_connection_that_asks_holds() {
        let config = Config::default().set(&[(b"maxmemory-clients", b"5000000")]).unwrap().0;
        let (server, states) = (server_with(config), Mutex::new(WorkerState::default()));
        let mut all = [states.lock()];
        let client = |bytes| Client { out: vec![0; bytes], ..client() };
        let others = [1_000_000, 2_000_000].map(|bytes| all[0].add_client(Box::new(client(bytes))));
        let mut asking = client(4_000_000);
        account(&server, &mut asking);
        let gone = |all: &mut [MutexGuard<'_, WorkerState>; 1], tokens: &[u64]| {
            enact(&server, all);
            tokens.iter().map(|token| all[0].client(*token).unwrap().gone).collect::<Vec<_>>()
        };
        assert_eq!(gone(&mut all, &others), [false, false]);
        let asking = all[0].add_client(Box::new(asking));
        assert_eq!(gone(&mut all, &[others[0], others[1], asking]), [false, false, true]);
    }

    #[test]
    fn time_above_a_soft_limit_ends_below_it() {
        let mut client = client();
        let normal = OutputLimit { hard: 0, soft: 100_000, soft_seconds: 5 };
        let output = OutputLimits { normal, ..OutputLimits::default() };
        let limits = Limits { output, output_watch: 50_000, ..Limits::default() };
        client.out = vec![0; 200_000];
        assert!(!limits.output_exceeded(&mut client, Millis(0)));
        client.sent = 10_000;
        assert!(limits.is_above_soft(&mut client));
        client.sent = 190_000;
        assert!(!limits.is_above_soft(&mut client));
        client.sent = 0;
        assert!(!limits.output_exceeded(&mut client, Millis(10_000)));
        assert!(limits.output_exceeded(&mut client, Millis(16_000)));
    }
}
