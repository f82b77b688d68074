//! The trunks that other nodes and proxies have opened to this worker. It reads and writes their sockets, and turns what happens to a stream
//! into the event that a socket would cause, so the rest of the worker serves a stream like any connection.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_forward::trunk::served::Readiness;
use larder_net::{Event, Interest, Token};
use parking_lot::MutexGuard;

use super::Worker;
use super::held_pops::HeldPop;
use super::silent_trunks::Silence;
use crate::client::connection::Client;
use crate::client::trunk::{Agenda, Dial, Multiplexed, Trunk};
use crate::control::client::end_wait;
use crate::durability::gate::Passage;
use crate::node::client_slots::WorkerState;
use crate::node::worker_messages::WorkerMessage;
use crate::system::log::warning;

/// The reactor's tokens of trunks start here, between those of listeners and of links.
pub(super) const TOKENS: u64 = 5 << 61;
const READ_BYTES: usize = 64 << 10;
/// Delayed replies get this long to leave the socket, because the end of the process may reset the connection.
const LINGER_MS: i64 = 250;

/// A worker's trunks.
#[derive(Default)]
pub(super) struct Trunks {
    by_number: BTreeMap<u64, Served>,
    agenda: Agenda,
    /// A copy of the agenda, for its capacity.
    due: Vec<u64>,
    /// What sockets are read into. It is allocated on first use.
    pub(super) buffer: Vec<u8>,
    /// How many trunks this worker has dealt out.
    dealt: usize,
    /// Makes a shutdown wait until this worker has found that its streams owe no replies.
    presence: Option<Arc<()>>,
    /// When they last owed some during a drain.
    owed_at: Option<Millis>,
    /// In the order in which their elements were taken.
    pub(super) held_pops: Vec<HeldPop>,
}

struct Served {
    trunk: Arc<Trunk>,
    /// Its client; `None` once that is closed, until its streams are too.
    token: Option<u64>,
    interest: Interest,
    silence: Silence,
}

impl Trunks {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.by_number.is_empty()
    }

    /// Whether the worker must not sleep.
    #[inline]
    pub(super) fn are_due(&self) -> bool {
        !self.is_empty() && !self.agenda.lock().is_empty()
    }

    /// The open trunks of proxies.
    pub(super) fn of_proxies(&self) -> impl Iterator<Item = &Arc<Trunk>> {
        let open = self.by_number.values().filter(|served| served.token.is_some());
        open.map(|served| &served.trunk).filter(|trunk| trunk.proxy.is_some())
    }

    /// The open trunks, each with what is remembered of its silence.
    pub(super) fn silences(&mut self) -> impl Iterator<Item = (&Arc<Trunk>, &mut Silence)> {
        let open = self.by_number.values_mut().filter(|served| served.token.is_some());
        open.map(|served| (&served.trunk, &mut served.silence))
    }

    pub(super) fn silence_of(&mut self, number: u64) -> Option<&mut Silence> {
        self.by_number.get_mut(&number).map(|served| &mut served.silence)
    }

    /// The client of a trunk has been released.
    pub(super) fn close(&mut self, trunk: &Trunk) {
        trunk.close();
        if let Some(served) = self.by_number.get_mut(&trunk.number) {
            served.token = None;
        }
    }
}

impl Worker {
    /// Passes on a connection that becomes a trunk. A trunk cannot follow the load as other connections do, because its streams
    /// would have to move with it, so trunks are dealt out among all workers.
    pub(super) fn deal_trunk(&mut self, mut client: Box<Client>, proxy: Option<Vec<u8>>) {
        client.connection.accounted = 0;
        // It may have come to the forwarding port, whose drain must not close it.
        client.connection.forwarding.presence = None;
        self.server.reports.note_admitted();
        self.trunks.dealt += 1;
        let worker = (self.number + self.trunks.dealt - 1) % self.server.node.workers.len();
        self.server.node.post(worker, WorkerMessage::Trunk(client, proxy));
    }

    /// Begins to serve a trunk.
    pub(super) fn adopt_trunk(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        mut client: Box<Client>,
        proxy: Option<Vec<u8>>,
    ) {
        self.server.reports.note_arrived(self.number);
        self.make_counts(state);
        let Client { connection, session } = &mut *client;
        // The user may have changed while no worker had the connection.
        let user = self.server.users.all().find(session.username()).cloned();
        let is_sound = user.is_some()
            && connection.input.is_empty()
            && self.server.durability.gate.passage(session.delivery.depends, self.now)
                == Passage::Open;
        let Some(user) = user.filter(|_| is_sound) else {
            let token = state.add_client(client);
            return self.close(state, token);
        };
        session.log_in(Arc::clone(&user));
        let dial = Dial {
            round: self.server.node.dial_round(),
            password: session.login.password,
            user: Some(user),
            owed_since: None,
        };
        let (number, socket) = (session.id, Arc::clone(&connection.stream));
        let trunk = Trunk::new(
            (number, proxy),
            socket,
            &client.take_output(),
            Arc::clone(&self.trunks.agenda),
        );
        if trunk.proxy.is_some() {
            let mut all = self.server.node.connected.proxies.lock();
            all.insert(number, Arc::clone(&trunk));
            let is_own = |it: &&Arc<Trunk>| {
                it.proxy == trunk.proxy && it.socket.peer().host() == trunk.socket.peer().host()
            };
            all.values().filter(is_own).for_each(|it| it.last_dial.lock().clone_from(&dial));
            drop(all);
            trunk.announce(self.server.directory_for(&trunk).encode());
        }
        client.connection.multiplexed = Some(Multiplexed::Trunk(Arc::clone(&trunk)));
        self.server.node.connected.trunks.fetch_add(1, Ordering::AcqRel);
        let (token, interest) = (state.add_client(client), Interest::Read);
        let watched = self.reactor.register(&trunk.socket, Token(TOKENS + number), interest);
        let served = Served { trunk, token: Some(token), interest, silence: Silence::default() };
        self.trunks.by_number.insert(number, served);
        self.trunks.presence = Some(self.server.shutdown.drain.presence());
        if let Err(error) = watched {
            self.fail_trunk(state, number, &error);
        }
    }

    /// Handles an event of a trunk's socket.
    pub(super) fn on_trunk_event(&mut self, state: &mut MutexGuard<'_, WorkerState>, event: Event) {
        let number = event.token.0 - TOKENS;
        let Some(Served { trunk, .. }) = self.trunks.by_number.get(&number) else { return };
        let trunk = Arc::clone(trunk);
        trunk.put_on_agenda();
        self.trunks.buffer.resize(READ_BYTES, 0);
        if event.readable
            && let Err(error) = trunk.receive(&mut self.trunks.buffer, crate::system::clock::now())
        {
            self.fail_trunk(state, number, &error);
        }
        self.serve_streams(state, number);
        self.resume_requests(state, &trunk);
    }

    /// Serves the streams that have changed without an event of their trunk.
    pub(super) fn serve_trunks(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let mut due = std::mem::take(&mut self.trunks.due);
        due.extend(self.trunks.agenda.lock().iter());
        for number in due.drain(..) {
            self.serve_streams(state, number);
        }
        self.trunks.due = due;
        self.review_held_pops(state);
    }

    /// Takes one change at a time: reading may run a slow script, whose stand-in then finds the other changes.
    fn serve_streams(&mut self, state: &mut MutexGuard<'_, WorkerState>, number: u64) {
        let Some(served) = self.trunks.by_number.get(&number) else { return };
        let (trunk, own) = (Arc::clone(&served.trunk), served.token);
        while let Some(stream) = trunk.accept() {
            let parent = own.and_then(|token| state.client(token));
            if let Some(client) =
                parent.and_then(|it| self.server.client_of_stream(it, stream, self.now))
            {
                let token = self.add_admitted(state, Box::new(client));
                self.await_messages(state, token);
            }
        }
        while let Some(readiness) = trunk.poll() {
            self.on_readiness(state, readiness);
        }
    }

    fn on_readiness(&mut self, state: &mut MutexGuard<'_, WorkerState>, readiness: Readiness) {
        let Readiness {
            token,
            has_input,
            has_ended,
            has_room,
            is_cancelled,
            unblock,
            wish,
            has_lane_news,
        } = readiness;
        // A client that runs a slow script is watched again when it returns.
        let Some(client) = state.client(token) else {
            if has_ended || is_cancelled {
                self.on_hangup_while_away(token, has_input);
            }
            self.proxied.with_lane_news.extend(has_lane_news.then_some(token));
            return;
        };
        if is_cancelled {
            return self.close(state, token);
        }
        if has_lane_news {
            self.take_lane_news(client, token);
        }
        if let Some(step) = wish {
            self.proxied.ask(token, step, self.now);
        }
        if let Some(how) = unblock {
            end_wait(&self.server, client, how);
        }
        let (readable, writable) = match client.connection.interest {
            Interest::Read | Interest::Arrivals => (has_input || has_ended, false),
            Interest::Both => (has_input || has_ended, has_room),
            Interest::Write => (false, has_room),
            Interest::End => (has_ended, false),
            Interest::Hangup => (false, false),
        };
        let ended = readable && has_ended;
        self.on_event(
            state,
            Event { token: Token(token), readable, ended, writable, closed: false },
        );
    }

    /// Holds a shutdown back while streams have replies to send, or requests behind those. Outside a drain, any trunk may.
    pub(super) fn review_owed_replies(&mut self, state: &WorkerState, is_draining: bool) {
        let owes = |Client { connection, session }: &Client| {
            connection.is_stream() && (session.unsent() > 0 || connection.flow.is_behind())
        };
        let trunks = &mut self.trunks;
        if state.with_tokens().any(|(_, client)| owes(client))
            || !trunks.held_pops.is_empty()
            // A proxy closes its trunk when it has moved its clients, and has no new one on the way.
            || trunks.of_proxies().any(|trunk| trunk.pings(|it| it.is_heard(self.now)))
            || trunks.by_number.values().any(|served| served.trunk.has_unsent())
        {
            trunks.owed_at = Some(self.now);
        }
        let is_recent = trunks.owed_at.is_some_and(|at| self.now.since(at).abs() < LINGER_MS);
        let is_awaited = !trunks.is_empty() && (is_recent || !is_draining);
        trunks.presence = is_awaited.then(|| self.server.shutdown.drain.presence());
    }

    /// Lets the streams of each trunk take turns with their long replies.
    pub(super) fn rotate_streams(&self) {
        self.trunks.by_number.values().for_each(|served| served.trunk.rotate());
    }

    /// Writes each trunk that has something to send, once.
    pub(super) fn flush_trunks(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let mut due = std::mem::take(&mut self.trunks.due);
        due.append(&mut self.trunks.agenda.lock());
        for number in due.drain(..) {
            if let Err(error) = self.flush_trunk(number) {
                self.fail_trunk(state, number, &error);
            }
        }
        self.trunks.due = due;
    }

    fn flush_trunk(&mut self, number: u64) -> io::Result<()> {
        let Some(Served { trunk, token, interest, .. }) = self.trunks.by_number.get_mut(&number)
        else {
            return Ok(());
        };
        trunk.note_off_agenda();
        if token.is_some() {
            let wanted = if trunk.flush()? { Interest::Both } else { Interest::Read };
            if std::mem::replace(interest, wanted) != wanted {
                self.reactor.modify(&trunk.socket, Token(TOKENS + number), wanted)?;
            }
        }
        if trunk.has_news() {
            trunk.put_on_agenda();
        } else if token.is_none() && Arc::strong_count(trunk) == 1 {
            self.trunks.by_number.remove(&number);
            if self.trunks.is_empty() {
                self.trunks.presence = None;
            }
        }
        Ok(())
    }

    fn fail_trunk(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        number: u64,
        error: &io::Error,
    ) {
        let Some(Served { trunk, token: Some(token), .. }) = self.trunks.by_number.get(&number)
        else {
            return;
        };
        // The other node closes trunks that it does not need.
        if error.kind() == io::ErrorKind::Other {
            warning(&format!("The forwarding link from {} failed: {error}", trunk.socket.peer()));
        }
        self.close(state, *token);
    }
}
