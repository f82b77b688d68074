//! The sockets of a worker's links: opening, reading, writing and closing them. It knows no client's state.
//!
//! Clients with the same user, database and protocol version share a link. The link takes on that state once, in its handshake,
//! so a request is sent as it came. Blocking commands, WATCH, tracking and subscriptions get private links.
//!
//! A node also has links to itself. The local parts of a split request, a migrating slot and a redirect back to this node then
//! need no second way to run a command.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_cluster::membership::LinkId as LookupId;
use larder_forward::link::{Event as LinkEvent, Link, LinkError, Profile};
use larder_forward::part::{Lane, LinkId};
use larder_net::{Event, Interest, Reactor, ReadOutcome, Stream, Token, WriteOutcome};

use super::Turn;
use super::view::{Endpoint, View};
use crate::cluster::resolver::{Attempt, Resolver};
use crate::system::log::warning;
use crate::tracking::Tracker;

/// The reactor's tokens of links start here, above those of clients and listeners.
pub const TOKENS: u64 = 3 << 62;
/// The bytes of one read, and the reads of one link in one turn.
const READ_BYTES: usize = 64 << 10;
const READS_MAX: usize = 16;
/// After a failed attempt, the next link to that node is opened this much later.
const BACKOFF_MS: i64 = 50;
/// A link that has nothing to do is closed after this long.
const IDLE_MS_MAX: i64 = 60_000;
/// The time between two warnings about links.
const WARN_EVERY_MS: i64 = 10_000;

/// What tells one link from the others.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The client of a private link.
    pub client: Option<u64>,
    pub lane: Lane,
    pub node: NodeId,
    pub profile: Arc<Profile>,
}

/// A link with its socket.
pub struct Channel {
    pub key: Key,
    pub link: Link,
    /// The tracker that hears the link's invalidations.
    pub tracker: Option<Arc<Tracker>>,
    /// The flag that aborts the transaction whose keys the link watches.
    pub watch: Weak<AtomicBool>,
    endpoint: Endpoint,
    socket: Socket,
}

enum Socket {
    Resolving,
    /// With the addresses that are left.
    Connecting(Stream, Attempt),
    Open(Stream, Interest),
}

/// Why a link cannot be had now.
pub enum Unavailable {
    Unreachable,
    /// The node refused the handshake with this error.
    Refused(String),
}

/// All links of one worker.
pub struct Links {
    channels: BTreeMap<LinkId, Channel>,
    by_key: BTreeMap<Key, LinkId>,
    /// The links of each client that has private ones.
    by_client: BTreeMap<u64, Vec<LinkId>>,
    /// Nodes whose last attempt failed, with the time of the next one.
    unreachable: BTreeMap<NodeId, Millis>,
    /// Recent refusals of the handshake, with their time.
    refusals: BTreeMap<Key, (Millis, String)>,
    /// Links with bytes to send.
    dirty: Vec<LinkId>,
    /// Links to be closed, with the reason.
    broken: Vec<(LinkId, Fault)>,
    resolver: Resolver,
    /// Whether a link may wait for the resolver.
    resolves: bool,
    next: u64,
    buffer: Vec<u8>,
    warned: Millis,
}

#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("{0}")]
    Other(&'static str),
}

impl Links {
    pub fn new(reactor: &Reactor) -> Links {
        Links {
            channels: BTreeMap::new(),
            by_key: BTreeMap::new(),
            by_client: BTreeMap::new(),
            unreachable: BTreeMap::new(),
            refusals: BTreeMap::new(),
            dirty: Vec::new(),
            broken: Vec::new(),
            resolver: Resolver::new(reactor.waker()),
            resolves: false,
            next: 0,
            buffer: Vec::new(),
            warned: Millis(0),
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.channels.is_empty()
    }

    pub fn get(&mut self, id: LinkId) -> Option<&mut Channel> {
        self.channels.get_mut(&id)
    }

    /// A link that is about to be given bytes to send.
    pub fn for_sending(&mut self, id: LinkId) -> Option<&mut Link> {
        let link = &mut self.channels.get_mut(&id)?.link;
        if link.unsent().is_empty() {
            self.dirty.push(id);
        }
        Some(link)
    }

    pub fn of_client(&self, token: u64) -> Vec<LinkId> {
        self.by_client.get(&token).cloned().unwrap_or_default()
    }

    /// Finds the link with this key, or begins to open it.
    pub fn open(&mut self, turn: Turn<'_>, view: &View, key: Key) -> Result<LinkId, Unavailable> {
        if let Some(id) = self.by_key.get(&key) {
            return Ok(*id);
        }
        let is_recent = |at: Millis| turn.now.since(at).abs() < BACKOFF_MS;
        if let Some((_, text)) = self.refusals.get(&key).filter(|(at, _)| is_recent(*at)) {
            return Err(Unavailable::Refused(text.clone()));
        }
        let endpoint = view.endpoint(key.node).ok_or(Unavailable::Unreachable)?;
        // One link at a time probes a node that was unreachable.
        match self.unreachable.get_mut(&key.node) {
            Some(tried) if is_recent(*tried) => return Err(Unavailable::Unreachable),
            Some(tried) => *tried = turn.now,
            None => {}
        }
        let id = LinkId(self.next);
        self.next += 1;
        let attempt =
            self.resolver.resolve(LookupId::Outbound(id.0), endpoint.host.clone(), endpoint.port);
        let link = Link::new(key.node, &view.login(), &key.profile, turn.now);
        self.by_key.insert(key.clone(), id);
        if let Some(token) = key.client {
            self.by_client.entry(token).or_default().push(id);
        }
        let (tracker, watch, socket) = (None, Weak::new(), Socket::Resolving);
        self.channels.insert(id, Channel { key, link, tracker, watch, endpoint, socket });
        match attempt {
            Some(attempt) => self.connect(turn, id, attempt, None),
            None => self.resolves = true,
        }
        Ok(id)
    }

    /// Connects the links whose host names have been resolved.
    pub fn take_resolved(&mut self, turn: Turn<'_>) {
        if !self.resolves {
            return;
        }
        // Only lookups of seeds cause events for the bus.
        for attempt in self.resolver.take_resolved(&mut Vec::new()) {
            if let LookupId::Outbound(id) = attempt.link {
                self.connect(turn, LinkId(id), attempt, None);
            }
        }
        self.resolves = self.channels.values().any(|one| matches!(one.socket, Socket::Resolving));
    }

    /// Tries the next address. `error` is why the last one failed.
    fn connect(
        &mut self,
        turn: Turn<'_>,
        id: LinkId,
        mut attempt: Attempt,
        mut error: Option<io::Error>,
    ) {
        let Some(channel) = self.channels.get_mut(&id) else { return };
        let source =
            turn.server.config().bind_source_addr.as_ref().and_then(|text| text.parse().ok());
        while let Some(address) = attempt.next_address() {
            let connected = Stream::begin_connect(address, source).and_then(|mut stream| {
                if channel.endpoint.is_tls {
                    let tls = turn.server.certificates.current();
                    let tls =
                        tls.ok_or_else(|| io::Error::other("there are no certificates for TLS"))?;
                    stream = stream.begin_tls(&tls)?;
                }
                turn.reactor.register(&stream, Token(TOKENS + id.0), Interest::Write)?;
                Ok(stream)
            });
            match connected {
                Ok(stream) => return channel.socket = Socket::Connecting(stream, attempt),
                Err(failed) => error = Some(failed),
            }
        }
        self.broken
            .push((id, error.map_or(Fault::Other("its host name has no address"), Fault::Io)));
    }

    /// Handles an event of a link's socket, and reports what arrived.
    pub fn on_event(
        &mut self,
        turn: Turn<'_>,
        id: LinkId,
        event: Event,
        report: &mut dyn FnMut(LinkEvent<'_>),
    ) {
        let Some(channel) = self.channels.get_mut(&id) else { return };
        if let Socket::Connecting(..) = channel.socket
            && let Socket::Connecting(stream, attempt) =
                std::mem::replace(&mut channel.socket, Socket::Resolving)
        {
            if let Err(error) = stream.take_error() {
                return self.connect(turn, id, attempt, Some(error));
            }
            stream.set_keepalive(turn.server.config().tcp_keepalive);
            channel.socket = Socket::Open(stream, Interest::Write);
        }
        self.buffer.resize(READ_BYTES, 0);
        let was_ready = channel.link.is_ready();
        if let Err(fault) = channel.read(&mut self.buffer, turn.now, event, report) {
            return self.broken.push((id, fault));
        }
        if !was_ready && channel.link.is_ready() {
            self.unreachable.remove(&channel.key.node);
        }
        if !was_ready || event.writable {
            self.dirty.push(id);
        }
    }

    /// Writes each link that has something to send, once.
    pub fn flush(&mut self, turn: Turn<'_>) {
        for id in self.dirty.drain(..) {
            if let Some(Err(fault)) =
                self.channels.get_mut(&id).map(|one| one.write(turn.reactor, id))
            {
                self.broken.push((id, fault));
            }
        }
    }

    /// Marks the links to nodes that have failed, left the cluster or changed their address.
    pub fn check_nodes(&mut self, view: &View) {
        for (id, channel) in &self.channels {
            if view.endpoint(channel.key.node).as_ref() != Some(&channel.endpoint) {
                self.broken.push((*id, Fault::Other("the node has failed, left or moved")));
            }
        }
        self.unreachable.retain(|node, _| view.table.node(*node).is_some());
    }

    /// Marks the links whose node does not answer, and closes those that nobody needs.
    pub fn keep_up(&mut self, now: Millis, patience_ms: i64) {
        let mut idle = Vec::new();
        for (id, channel) in &self.channels {
            let is_needed = channel.tracker.is_some() || channel.watch.strong_count() > 0;
            if channel.link.silent_for(now) > patience_ms {
                self.broken.push((*id, Fault::Other("it does not answer within forward-timeout")));
            } else if !is_needed && channel.link.idle_for(now) > IDLE_MS_MAX {
                idle.push(*id);
            }
        }
        for id in idle {
            self.remove(id);
        }
        self.refusals.retain(|_, (at, _)| now.since(*at).abs() < BACKOFF_MS);
    }

    /// Closes the next link that is marked as broken.
    pub fn take_broken(&mut self, now: Millis) -> Option<Channel> {
        let (channel, fault) = loop {
            let (id, fault) = self.broken.pop()?;
            if let Some(channel) = self.remove(id) {
                break (channel, fault);
            }
        };
        if now.since(self.warned).abs() >= WARN_EVERY_MS {
            self.warned = now;
            let Endpoint { host, port, .. } = &channel.endpoint;
            warning(&format!("The forwarding link to {host}:{port} failed: {fault}"));
        }
        if let Fault::Link(LinkError::Refused(text)) = fault {
            self.unreachable.remove(&channel.key.node);
            self.refusals.insert(channel.key.clone(), (now, text));
        } else if !channel.link.is_ready() {
            self.unreachable.insert(channel.key.node, now);
        }
        Some(channel)
    }

    /// Takes a link out. Dropping it closes its socket.
    pub fn remove(&mut self, id: LinkId) -> Option<Channel> {
        let channel = self.channels.remove(&id)?;
        self.resolver.cancel(LookupId::Outbound(id.0));
        self.by_key.remove(&channel.key);
        if let Some(token) = channel.key.client
            && let Some(ids) = self.by_client.get_mut(&token)
        {
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                self.by_client.remove(&token);
            }
        }
        Some(channel)
    }
}

impl Channel {
    fn read(
        &mut self,
        buffer: &mut [u8],
        now: Millis,
        event: Event,
        report: &mut dyn FnMut(LinkEvent<'_>),
    ) -> Result<(), Fault> {
        const CLOSED: Fault = Fault::Other("the node closed the connection");
        let Socket::Open(stream, _) = &self.socket else { return Ok(()) };
        if !self.link.is_ready() && stream.is_handshaking() {
            return match stream.shake() {
                ReadOutcome::Bytes(_) | ReadOutcome::WouldBlock => Ok(()),
                ReadOutcome::Closed => Err(CLOSED),
                ReadOutcome::Failed(error) => Err(error.into()),
            };
        }
        // The reactor reports again what stays in the socket, but not what TLS has decrypted already.
        let (mut reads, mut has_more) = (0, event.readable);
        while has_more && reads < READS_MAX || stream.holds_input() {
            let count = match stream.read(buffer) {
                ReadOutcome::Bytes(count) => count,
                ReadOutcome::WouldBlock => break,
                ReadOutcome::Closed => return Err(CLOSED),
                ReadOutcome::Failed(error) => return Err(error.into()),
            };
            self.link.receive(buffer.get(..count).unwrap_or_default(), now, report)?;
            (reads, has_more) = (reads + 1, count == buffer.len() || event.ended);
        }
        Ok(())
    }

    fn write(&mut self, reactor: &Reactor, id: LinkId) -> Result<(), Fault> {
        let Socket::Open(stream, interest) = &mut self.socket else { return Ok(()) };
        let shakes = !self.link.is_ready() && stream.is_handshaking();
        if !shakes && !self.link.unsent().is_empty() {
            match stream.write(self.link.unsent()) {
                WriteOutcome::Bytes(count) => self.link.note_sent(count),
                WriteOutcome::Failed(error) => return Err(error.into()),
            }
        }
        let wanted =
            if shakes || self.link.unsent().is_empty() { Interest::Read } else { Interest::Both };
        if std::mem::replace(interest, wanted) != wanted {
            reactor.modify(&*stream, Token(TOKENS + id.0), wanted)?;
        }
        Ok(())
    }
}
