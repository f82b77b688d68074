//! One thread of the proxy: it moves bytes between sockets and the state machine, and decides nothing. A turn reads all that is
//! ready and then writes each socket once, so it never waits to fill a batch.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use larder_admin::Address;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_net::{
    AcceptError, Event, Interest, Mailbox, PeerAddr, Reactor, ReadOutcome, Ring, SpareDescriptor,
    Stream, Token, Wait, WriteOutcome,
};
use larder_proxy::{
    Action, ByNumber, ClientId, Failure, Opening, Proxy, Settings, TICK_MS, TrunkId,
};
use larder_server::system::clock::uptime_ms;
use larder_server::system::log::{notice, warning};

use super::crew::{Crew, Member};
use super::dialing::{Dialer, Opened};
use super::entrances::{Entrance, Purpose};
use super::known_nodes::KnownNodes;

/// The tokens of trunks and of entrances start here. Those of clients are their numbers.
const TRUNKS: u64 = 1 << 62;
const ENTRANCES: u64 = 1 << 63;
/// The room of each client in a read of several, and of one that has filled that.
const PORTION_BYTES: usize = 8 << 10;
const BULK_BYTES: usize = 128 << 10;
const ACCEPTS_MAX: usize = 64;
const KEEPALIVE_S: u32 = 300;
/// Clients that are still in a transaction or have not read their replies are closed after this time.
const DRAIN_MS_MAX: i64 = 3000;

struct Socket {
    stream: Stream,
    interest: Interest,
    /// The end of its input is known to come, and no further event will report it.
    has_hung_up: bool,
    /// It is not read for now.
    is_paused: bool,
}

type Dialed = (Address, Result<Opened, Failure>);

pub struct EventLoop {
    proxy: Proxy,
    crew: Arc<Crew>,
    /// Its place in the crew.
    number: usize,
    reactor: Reactor,
    ring: Option<Ring>,
    /// `None` during the drain.
    entrances: Option<Arc<Vec<Entrance>>>,
    spare: SpareDescriptor,
    is_out_of_descriptors: bool,
    dialer: Arc<Dialer>,
    dialed: Arc<Mailbox<Dialed>>,
    /// Leads to the thread that writes the file of the known nodes.
    memory: Option<mpsc::Sender<BTreeMap<NodeId, Address>>>,
    clients: ByNumber<Socket>,
    trunks: ByNumber<Socket>,
    /// Clients with new input, those whose last read has left some, and those with output.
    readable: Vec<ClientId>,
    unfinished: Vec<ClientId>,
    writable: Vec<ClientId>,
    buffer: Vec<u8>,
}

impl EventLoop {
    pub fn new(
        (crew, number, reactor): (Arc<Crew>, usize, Reactor),
        settings: Settings,
        members: BTreeMap<NodeId, Address>,
        (entrances, dialer, known): (Arc<Vec<Entrance>>, Arc<Dialer>, Option<KnownNodes>),
    ) -> io::Result<EventLoop> {
        for (token, entrance) in
            (ENTRANCES..).zip(entrances.iter()).filter(|it| it.1.purpose != Purpose::Http)
        {
            reactor.register(&entrance.listener, Token(token), Interest::Read)?;
        }
        Ok(EventLoop {
            proxy: Proxy::new(settings, members, uptime_ms()),
            // The ring would bypass TLS.
            ring: Ring::new().ok().filter(|_| crew.tls.is_none()),
            crew,
            number,
            entrances: Some(entrances),
            spare: SpareDescriptor::new(),
            is_out_of_descriptors: false,
            dialer,
            dialed: Arc::new(Mailbox::new(reactor.waker())),
            memory: known.map(remember).transpose()?,
            reactor,
            clients: ByNumber::default(),
            trunks: ByNumber::default(),
            readable: Vec::new(),
            unfinished: Vec::new(),
            writable: Vec::new(),
            buffer: vec![0; Ring::CAPACITY * PORTION_BYTES],
        })
    }

    /// Serves until the crew is ending, and drains. An error ends the other loops too.
    pub fn run(mut self) -> Result<(), String> {
        let result = self.serve();
        self.crew.is_ending.store(true, Ordering::Relaxed);
        result
    }

    fn member(&self) -> &Member {
        let Some(member) = self.crew.members.get(self.number) else {
            unreachable!("each loop has a place")
        };
        member
    }

    fn serve(&mut self) -> Result<(), String> {
        let (mut events, mut now) = (Vec::new(), uptime_ms());
        let (mut next_tick, mut deadline) = (now, Millis(i64::MAX));
        while now < deadline && (self.entrances.is_some() || self.proxy.client_count() > 0) {
            let is_idle = self.readable.is_empty() && self.unfinished.is_empty();
            let rest = Duration::from_millis(next_tick.since(now).try_into().unwrap_or(0));
            self.reactor
                .poll(if is_idle { Wait::AtMost(rest) } else { Wait::Now }, &mut events)
                .map_err(|error| format!("Can't wait for the sockets: {error}"))?;
            now = uptime_ms();
            self.proxy.set_time(now);
            events.iter().for_each(|event| self.on_event(*event));
            if !self.member().arrivals.is_empty() {
                let mut arrivals = Vec::new();
                self.member().arrivals.drain(&mut arrivals);
                arrivals.into_iter().for_each(|(stream, is_reader)| self.adopt(stream, is_reader));
            }
            if !self.dialed.is_empty() {
                self.take_dialed();
                if self.proxy.is_refused_everywhere() {
                    self.carry_out_actions();
                    return Err("No node accepts the proxy. The lines above say why.".to_owned());
                }
            }
            if now >= next_tick {
                next_tick = now.saturating_add(TICK_MS);
                self.proxy.tick();
                self.member().report(self.proxy.figures(), now);
            }
            if self.crew.is_ending.load(Ordering::Relaxed)
                && let Some(entrances) = self.entrances.take()
            {
                notice("The proxy closes its clients once their requests are answered, and ends.");
                entrances.iter().for_each(|it| self.reactor.deregister(&it.listener));
                deadline = now.saturating_add(DRAIN_MS_MAX);
                self.proxy.drain();
            }
            self.read_clients();
            while self.carry_out_actions() | self.write_clients() | self.flush_trunks() {}
        }
        Ok(())
    }

    fn on_event(
        &mut self,
        Event { token: Token(token), readable, ended, writable, closed }: Event,
    ) {
        match token {
            ENTRANCES.. => self.accept(token - ENTRANCES),
            TRUNKS.. => {
                if readable || closed {
                    self.read_trunk(token - TRUNKS);
                }
                if writable {
                    self.flush_trunk(token - TRUNKS);
                }
            }
            _ => {
                if (ended || closed)
                    && let Some(socket) = self.clients.get_mut(&token)
                    && !std::mem::replace(&mut socket.has_hung_up, true)
                {
                    self.proxy.note_hangup(token);
                }
                self.readable.extend((readable || closed).then_some(token));
                self.writable.extend((writable || closed).then_some(token));
            }
        }
    }

    fn accept(&mut self, number: u64) {
        let (entrances, crew) = (self.entrances.clone(), Arc::clone(&self.crew));
        let entrances = entrances.iter().flat_map(|all| all.iter());
        let Some((_, entrance)) = (0..).zip(entrances).find(|(at, _)| *at == number) else {
            return;
        };
        for _ in 0..ACCEPTS_MAX {
            let stream = match entrance.listener.accept() {
                Ok(stream) => stream,
                Err(AcceptError::WouldBlock) => return,
                Err(AcceptError::Failed(error)) => {
                    return warning(&format!("Can't accept a client: {error}"));
                }
                Err(AcceptError::OutOfDescriptors) => {
                    self.spare.turn_away(&entrance.listener);
                    return self.note_refusal();
                }
            };
            let stream = match crew.tls.as_ref().filter(|_| stream.peer().host().is_some()) {
                Some(tls) => stream.with_tls(&tls.current()),
                None => Ok(stream),
            };
            let Ok(stream) = stream else { continue };
            let Some((number, member)) = crew.assign(self.number) else {
                return self.note_refusal();
            };
            self.is_out_of_descriptors = false;
            let is_reader = entrance.purpose == Purpose::Reads;
            if number == self.number {
                self.adopt(stream, is_reader);
            } else {
                member.arrivals.push((stream, is_reader));
                member.arrivals.wake();
            }
        }
    }

    fn note_refusal(&mut self) {
        if !std::mem::replace(&mut self.is_out_of_descriptors, true) {
            warning(
                "New clients are refused, because no descriptor is left. Raise the limit of open files.",
            );
        }
    }

    fn adopt(&mut self, stream: Stream, is_reader: bool) {
        let port = if let PeerAddr::Tcp(peer) = stream.peer() { peer.port() } else { 0 };
        let is_remote = !stream.peer().is_local();
        let id = self.proxy.accept(Opening { is_reader, is_remote, port, ticket: Vec::new() });
        // Otherwise a client whose machine has gone would stay for ever.
        stream.set_keepalive(if is_remote { KEEPALIVE_S } else { 0 });
        match Socket::watch(&self.reactor, stream, id, Interest::Arrivals) {
            Ok(socket) => drop(self.clients.insert(id, socket)),
            Err(_) => self.proxy.close(id),
        }
        // Its first request has often arrived already, and then shares a packet with the opening of its stream.
        self.readable.push(id);
    }

    fn take_dialed(&mut self) {
        let mut results = Vec::new();
        self.dialed.drain(&mut results);
        for (address, result) in results {
            let Opened { stream, node, round_trip } = match result {
                Ok(found) => found,
                Err(failure) => {
                    self.proxy.failed(&address, failure);
                    continue;
                }
            };
            let Some(id) = self.proxy.connected(&address, node, round_trip) else { continue };
            match Socket::watch(&self.reactor, stream, TRUNKS + id, Interest::Read) {
                Ok(socket) => drop(self.trunks.insert(id, socket)),
                Err(error) => self.proxy.lose(id, &error.to_string()),
            }
        }
    }

    /// Returns whether there were any.
    fn carry_out_actions(&mut self) -> bool {
        let mut has_some = false;
        while let Some(action) = self.proxy.next_action() {
            has_some = true;
            match action {
                Action::Write(id) => self.writable.push(id),
                Action::Read(id) => self.unfinished.push(id),
                Action::Close(id) => {
                    self.member().clients.fetch_sub(1, Ordering::Relaxed);
                    // Unread input would cause a reset, which can destroy the last replies.
                    if let Some(socket) = self.clients.remove(&id).filter(|it| !it.has_hung_up) {
                        drop(socket.stream.read(&mut self.buffer));
                    }
                }
                Action::HangUp(id) => drop(self.trunks.remove(&id)),
                Action::Dial(address) => self.dial(&address),
                Action::Remember(members) => drop(self.memory.as_ref().map(|it| it.send(members))),
                Action::Notice(text) => notice(&text),
                Action::Warning(text) => warning(&text),
            }
        }
        has_some
    }

    fn dial(&mut self, address: &Address) {
        let (dialer, dialed, own) =
            (Arc::clone(&self.dialer), Arc::clone(&self.dialed), address.clone());
        let spawned = std::thread::Builder::new().name("dial".to_owned()).spawn(move || {
            let result = dialer.dial(&own);
            dialed.push((own, result));
            dialed.wake();
        });
        if let Err(error) = spawned {
            self.proxy
                .failed(address, Failure::Passing(format!("no thread can be started: {error}.")));
        }
    }

    fn read_trunk(&mut self, id: TrunkId) {
        let Some(Socket { stream, .. }) = self.trunks.get(&id) else { return };
        let mut direct =
            |client, bytes: &[u8]| match self.clients.get(&client).map(|it| it.stream.write(bytes))
            {
                Some(WriteOutcome::Bytes(count)) => count,
                Some(WriteOutcome::Failed(_)) | None => 0,
            };
        // The reactor reports again what stays in the socket, but not what TLS has decrypted already.
        loop {
            match stream.read(&mut self.buffer) {
                ReadOutcome::Bytes(count) => {
                    self.proxy.receive(id, self.buffer.split_at(count).0, &mut direct)
                }
                ReadOutcome::WouldBlock => return,
                ReadOutcome::Closed => return self.proxy.lose(id, "it has closed the connection"),
                ReadOutcome::Failed(error) => return self.proxy.lose(id, &error.to_string()),
            }
            if !stream.holds_input() {
                return;
            }
        }
    }

    /// Returns whether any had output.
    fn flush_trunks(&mut self) -> bool {
        let mut has_some = false;
        while let Some(id) = self.proxy.next_unflushed() {
            has_some = true;
            self.flush_trunk(id);
        }
        has_some
    }

    fn flush_trunk(&mut self, id: TrunkId) {
        let Some(socket) = self.trunks.get_mut(&id) else { return };
        let result = match socket.stream.write(self.proxy.unsent(id)) {
            WriteOutcome::Bytes(count) => {
                self.proxy.note_sent(id, count);
                let wanted =
                    if self.proxy.unsent(id).is_empty() { Interest::Read } else { Interest::Both };
                socket.set_interest(&self.reactor, TRUNKS + id, wanted)
            }
            WriteOutcome::Failed(error) => Err(error),
        };
        if let Err(error) = result {
            self.proxy.lose(id, &error.to_string());
        }
    }

    fn read_clients(&mut self) {
        let (mut readable, unfinished) =
            (std::mem::take(&mut self.readable), std::mem::take(&mut self.unfinished));
        // A client's room must not be given out twice in one read of several.
        let mut group: Vec<(ClientId, usize)> = Vec::new();
        for &id in &readable {
            if self.ring.is_none() || readable.len() == 1 {
                self.read_client(id);
            } else if group.iter().all(|(other, _)| *other != id) {
                group.extend(self.room(id).map(|room| (id, room.min(PORTION_BYTES))));
            }
            if group.len() == Ring::CAPACITY {
                self.read_together(&std::mem::take(&mut group));
            }
        }
        self.read_together(&group);
        unfinished.into_iter().for_each(|id| self.read_client(id));
        readable.clear();
        self.readable = readable;
    }

    /// How many bytes may be read from a client, if any.
    fn room(&mut self, id: ClientId) -> Option<usize> {
        let (socket, room) = (self.clients.get_mut(&id)?, self.proxy.room(id));
        if std::mem::replace(&mut socket.is_paused, room == 0) != (room == 0) {
            self.watch_client(id);
        }
        (room > 0).then_some(room)
    }

    fn read_client(&mut self, id: ClientId) {
        let Some(room) = self.room(id).map(|room| room.min(BULK_BYTES)) else { return };
        let Some(socket) = self.clients.get(&id) else { return };
        let outcome = socket.stream.read(self.buffer.split_at_mut(room).0);
        self.end_read(id, (0, room), outcome);
    }

    fn read_together(&mut self, group: &[(ClientId, usize)]) {
        let Some(ring) = self.ring.as_mut().filter(|_| !group.is_empty()) else { return };
        let portions = group.iter().zip(self.buffer.chunks_exact_mut(PORTION_BYTES));
        let outcomes = ring.read(&mut portions.map(|((id, room), portion)| {
            (stream_of(&self.clients, *id), portion.split_at_mut(*room).0)
        }));
        for (number, (&(id, room), outcome)) in group.iter().zip(outcomes).enumerate() {
            self.end_read(id, (number * PORTION_BYTES, room), outcome);
        }
    }

    /// Takes the outcome of a read into the buffer at `at`.
    fn end_read(&mut self, id: ClientId, (at, room): (usize, usize), outcome: ReadOutcome) {
        match outcome {
            ReadOutcome::Bytes(count) => {
                self.proxy.take_request(id, self.buffer.split_at(at).1.split_at(count).0);
                // With TLS, a short read does not show that the socket is empty.
                let may_have_more = |it: &Socket| it.has_hung_up || it.stream.is_tls();
                if count == room || self.clients.get(&id).is_some_and(may_have_more) {
                    self.unfinished.push(id);
                }
            }
            ReadOutcome::WouldBlock => {}
            ReadOutcome::Closed | ReadOutcome::Failed(_) => {
                self.proxy.end_input(id);
                self.clients
                    .entry(id)
                    .and_modify(|it| (it.has_hung_up, it.is_paused) = (true, true));
                self.watch_client(id);
            }
        }
    }

    /// Returns whether any had output.
    fn write_clients(&mut self) -> bool {
        let mut writable = std::mem::take(&mut self.writable);
        writable.sort_unstable();
        writable.dedup();
        writable.retain(|id| self.clients.contains_key(id) && !self.proxy.output(*id).is_empty());
        for group in writable.chunks(Ring::CAPACITY) {
            let mut writes =
                group.iter().map(|id| (stream_of(&self.clients, *id), self.proxy.output(*id)));
            let outcomes: Vec<WriteOutcome> = match self.ring.as_mut().filter(|_| group.len() > 1) {
                Some(ring) => ring.write(&mut writes).collect(),
                None => writes.map(|(stream, bytes)| stream.write(bytes)).collect(),
            };
            for (&id, outcome) in group.iter().zip(outcomes) {
                match outcome {
                    WriteOutcome::Bytes(count) => self.proxy.note_written(id, count),
                    WriteOutcome::Failed(_) => self.proxy.note_deaf(id),
                }
                self.watch_client(id);
            }
        }
        let has_some = !writable.is_empty();
        writable.clear();
        self.writable = writable;
        has_some
    }

    /// Only arrivals are reported once. The other interests would spin on input that stays unread.
    fn watch_client(&mut self, id: ClientId) {
        let Some(socket) = self.clients.get_mut(&id) else { return };
        let wanted = match (self.proxy.output(id).is_empty(), socket.is_paused) {
            (true, _) => Interest::Arrivals,
            (false, true) => Interest::Write,
            (false, false) => Interest::Both,
        };
        if socket.set_interest(&self.reactor, id, wanted).is_err() {
            self.proxy.close(id);
        }
    }
}

impl Socket {
    fn watch(
        reactor: &Reactor,
        stream: Stream,
        token: u64,
        interest: Interest,
    ) -> io::Result<Socket> {
        reactor.register(&stream, Token(token), interest)?;
        Ok(Socket { stream, interest, has_hung_up: false, is_paused: false })
    }

    fn set_interest(&mut self, reactor: &Reactor, token: u64, wanted: Interest) -> io::Result<()> {
        if std::mem::replace(&mut self.interest, wanted) == wanted {
            return Ok(());
        }
        reactor.modify(&self.stream, Token(token), wanted)
    }
}

fn stream_of(clients: &ByNumber<Socket>, id: ClientId) -> &Stream {
    let Some(socket) = clients.get(&id) else { unreachable!("only an action removes a client") };
    &socket.stream
}

/// Starts the thread that writes the file, because a slow disk must delay no client.
fn remember(known: KnownNodes) -> io::Result<mpsc::Sender<BTreeMap<NodeId, Address>>> {
    let (sender, lists) = mpsc::channel();
    std::thread::Builder::new().name("remember".to_owned()).spawn(move || {
        while let Ok(first) = lists.recv() {
            let newest = lists.try_iter().last().unwrap_or(first);
            known.write(&newest).unwrap_or_else(|reason| warning(&reason));
        }
    })?;
    Ok(sender)
}
