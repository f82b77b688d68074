//! A worker's links: opening, reading, writing and closing them. It knows no client's state.
//!
//! To a Larder node, each client has links of its own, which are streams of a trunk (see `trunks`). To any other node, clients with
//! the same user, database and protocol version share a connection, and only blocking commands, WATCH, tracking and subscriptions
//! get private ones. A link takes on its client's state once, in its handshake, so a request is sent as it came.
//!
//! A node also has links to itself. The local parts of a split request, a migrating slot and a redirect back to this node then
//! need no second way to run a command.

mod probing;
mod socket;
mod trunks;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_cluster::membership::LinkId as LookupId;
use larder_forward::link::{Event as LinkEvent, Link, LinkError, Profile};
use larder_forward::part::{Lane, LinkId};
use larder_forward::trunk::TrunkError;
use larder_net::{Event, Interest, Reactor, Stream, Token};
use rustc_hash::FxBuildHasher;

use self::socket::Socket;
use self::trunks::Trunk;
use super::Turn;
use super::view::{Endpoint, View};
use crate::cluster::resolver::{Attempt, Resolver};
use crate::system::dialing;
use crate::system::log::warning;
use crate::tracking::Tracker;

/// The reactor's tokens of links start here, above those of clients and listeners.
pub const TOKENS: u64 = 3 << 62;
/// After a failed attempt, the next link to that node is opened this much later.
const BACKOFF_MS: i64 = 50;
/// A link that has nothing to do is closed after this long, and a node that accepted no trunk is asked again.
const IDLE_MS_MAX: i64 = 60_000;
/// A stream is cheap to open again, but takes memory on both nodes. So it is closed sooner if the worker has many.
const CROWDED_IDLE_MS_MAX: i64 = 1000;
const CROWDED_LINKS_MIN: usize = 4096;
/// What a link takes with its entries in the tables, which are about half full.
const LINK_BYTES: usize = size_of::<Channel>() + 2 * size_of::<Key>() + 128;
/// A silent node is asked again after this long, because no link may be left on which it could answer.
const SILENT_MS_MAX: i64 = 3000;
/// The time between two warnings about links.
const WARN_EVERY_MS: i64 = 10_000;

/// What tells one link from the others.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The client, unless the link is shared.
    pub client: Option<u64>,
    pub lane: Lane,
    pub node: NodeId,
    pub profile: Arc<Profile>,
}

/// A link with what carries it.
pub struct Channel {
    pub key: Key,
    pub link: Link,
    /// The tracker that hears the link's invalidations.
    pub tracker: Option<Arc<Tracker>>,
    /// Changes go unreported until the link is ready, so the tracker's cache must be dropped then.
    pub has_gap: bool,
    /// The flag that aborts the transaction whose keys the link watches.
    pub watch: Weak<AtomicBool>,
    /// When the attempt to reach its node began.
    pub opened: Millis,
    /// When its node's silence last flushed the tracker's cache.
    flushed: Millis,
    endpoint: Endpoint,
    carrier: Carrier,
}

enum Carrier {
    Resolving,
    /// With the addresses that are left.
    Connecting(Box<(Stream, Attempt)>),
    Open(Socket),
    Stream(trunks::Stream),
}

/// What the links report.
pub enum Arrival<'b> {
    /// An event of this link. [`LinkEvent::Ready`] also says that it has room again.
    Link(LinkId, LinkEvent<'b>),
    /// The owner sends little more over this stream until [`Links::grant`] is called for the client with this token.
    Owed(LinkId, u64),
}

/// Why a link cannot be had now.
pub enum Unavailable {
    Unreachable,
    /// The node refused the handshake with this error.
    Refused(String),
}

/// All links of one worker.
pub struct Links {
    channels: HashMap<LinkId, Box<Channel>, FxBuildHasher>,
    trunks: BTreeMap<LinkId, Trunk>,
    /// The links and trunks that take new requests.
    by_key: BTreeMap<Key, LinkId>,
    /// The links of each client that has its own.
    by_client: BTreeMap<u64, Vec<LinkId>>,
    /// Nodes whose last attempt failed, with the time of the next one.
    unreachable: BTreeMap<NodeId, Millis>,
    /// Nodes that have sent nothing since they missed a question for all nodes, with the time of that.
    silent: BTreeMap<NodeId, Millis>,
    /// Recent refusals of the handshake, with their time.
    refusals: BTreeMap<Key, (Millis, String)>,
    /// The trunks that were not accepted, with the time of the attempt.
    plain: BTreeMap<Key, Millis>,
    /// Links and trunks with bytes to send.
    dirty: Vec<LinkId>,
    dirty_trunks: Vec<LinkId>,
    /// Links and trunks to be closed, with the reason.
    broken: Vec<(LinkId, Fault)>,
    resolver: Resolver,
    /// Whether a link may wait for the resolver.
    resolves: bool,
    next: u64,
    pub buffer: Vec<u8>,
    warned: Millis,
    failures: u64,
    /// The bytes of the buffers of all links and trunks at the last upkeep.
    buffered: usize,
}

#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Trunk(#[from] TrunkError),
    #[error("its trunk failed")]
    WithTrunk,
    #[error("{0}")]
    Other(&'static str),
}

impl Links {
    pub fn new(reactor: &Reactor, first_id: u64) -> Links {
        Links {
            channels: HashMap::default(),
            trunks: BTreeMap::new(),
            by_key: BTreeMap::new(),
            by_client: BTreeMap::new(),
            unreachable: BTreeMap::new(),
            silent: BTreeMap::new(),
            refusals: BTreeMap::new(),
            plain: BTreeMap::new(),
            dirty: Vec::new(),
            dirty_trunks: Vec::new(),
            broken: Vec::new(),
            resolver: Resolver::new(reactor.waker()),
            resolves: false,
            next: first_id,
            buffer: Vec::new(),
            warned: Millis(0),
            failures: 0,
            buffered: 0,
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.trunks.is_empty() && self.silent.is_empty()
    }

    /// Whether [`Links::flush`] or [`Links::take_broken`] has something to do.
    #[inline]
    pub fn are_due(&self) -> bool {
        !(self.dirty.is_empty() && self.dirty_trunks.is_empty() && self.broken.is_empty())
    }

    /// About the bytes that all links take.
    pub fn memory(&self) -> usize {
        self.channels.len() * LINK_BYTES + self.buffered
    }

    pub fn get(&mut self, id: LinkId) -> Option<&mut Channel> {
        self.channels.get_mut(&id).map(Box::as_mut)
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

    /// Whether a link of this client carries more than single requests.
    pub fn has_state_for(&self, token: u64) -> bool {
        let own = self.by_client.get(&token).into_iter().flatten();
        own.filter_map(|id| self.channels.get(id))
            .any(|it| it.tracker.is_some() || it.watch.strong_count() > 0)
    }

    /// Whether a node is known to accept no trunk for this user.
    pub fn is_plain(&self, node: NodeId, user: &[u8]) -> bool {
        self.plain.keys().any(|key| key.node == node && key.profile.user.as_deref() == Some(user))
    }

    /// Whether the last attempt to reach a node has failed.
    pub fn is_unreachable(&self, node: NodeId) -> bool {
        self.unreachable.contains_key(&node)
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
        // A node that runs a slow script accepts no new trunk, so an urgent link is always plain.
        if key.client.is_some() && key.lane != Lane::Urgent {
            if let Some(id) = self.open_stream(turn, view, &key)? {
                return Ok(id);
            }
            if key.lane == Lane::Shared {
                return self.open(turn, view, Key { client: None, ..key });
            }
        }
        let endpoint = view.endpoint(key.node).ok_or(Unavailable::Unreachable)?;
        // One link at a time probes a node that was unreachable.
        match self.unreachable.get_mut(&key.node) {
            Some(tried) if is_recent(*tried) => return Err(Unavailable::Unreachable),
            Some(tried) => *tried = turn.now,
            None => {}
        }
        let begin = if key.lane == Lane::Trunk { Link::trunk } else { Link::new };
        let link = begin(key.node, &view.login(), &key.profile, turn.now);
        let id = self.add(Channel::new(key, link, endpoint, Carrier::Resolving, turn.now));
        self.dial(turn, id);
        Ok(id)
    }

    fn add(&mut self, channel: Channel) -> LinkId {
        let id = LinkId(self.next);
        self.next += 1;
        self.by_key.insert(channel.key.clone(), id);
        if let Some(token) = channel.key.client {
            self.by_client.entry(token).or_default().push(id);
        }
        self.channels.insert(id, Box::new(channel));
        id
    }

    /// Gives a ready stream another lane and profile.
    pub fn adapt(&mut self, id: LinkId, lane: Lane, profile: &Arc<Profile>, now: Millis) {
        let Some(Channel { key, link, .. }) = self.get(id) else { return };
        link.adapt(&key.profile, profile, now);
        let new = Key { lane, profile: Arc::clone(profile), ..*key };
        let old = std::mem::replace(key, new.clone());
        self.unlist(&old, id);
        self.by_key.insert(new, id);
        self.dirty.push(id);
    }

    /// Begins to open the connection of a link.
    fn dial(&mut self, turn: Turn<'_>, id: LinkId) {
        let Some(Channel { endpoint, .. }) = self.channels.get(&id).map(Box::as_ref) else {
            return;
        };
        match self.resolver.resolve(LookupId::Outbound(id.0), endpoint.host.clone(), endpoint.port)
        {
            Some(attempt) => self.connect(turn, id, attempt, None),
            None => self.resolves = true,
        }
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
        self.resolves = self.channels.values().any(|one| matches!(one.carrier, Carrier::Resolving));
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
            turn.server.node.config().bind_source_addr.as_ref().and_then(|text| text.parse().ok());
        while let Some(address) = attempt.next_address() {
            let connected = dialing::begin_connect(address, source).and_then(|mut stream| {
                if channel.endpoint.is_tls {
                    let tls = turn.server.node.certificates.current();
                    let tls =
                        tls.ok_or_else(|| io::Error::other("there are no certificates for TLS"))?;
                    stream = stream.begin_tls(&tls.for_host(&attempt.host))?;
                }
                turn.reactor.register(&stream, Token(TOKENS + id.0), Interest::Write)?;
                Ok(stream)
            });
            match connected {
                Ok(stream) => {
                    return channel.carrier = Carrier::Connecting(Box::new((stream, attempt)));
                }
                Err(failed) => error = Some(failed),
            }
        }
        self.broken
            .push((id, error.map_or(Fault::Other("its host name has no address"), Fault::Io)));
    }

    /// Handles an event of a socket, and reports what arrived.
    pub fn on_event(
        &mut self,
        turn: Turn<'_>,
        id: LinkId,
        event: Event,
        report: &mut dyn FnMut(Arrival<'_>),
    ) {
        let Some(channel) = self.channels.get_mut(&id) else {
            return self.on_trunk_event(turn.now, id, event, report);
        };
        if let Carrier::Connecting(_) = channel.carrier
            && let Carrier::Connecting(connecting) =
                std::mem::replace(&mut channel.carrier, Carrier::Resolving)
        {
            let (stream, attempt) = *connecting;
            if let Err(error) = stream.take_error() {
                return self.connect(turn, id, attempt, Some(error));
            }
            stream.set_keepalive(turn.server.node.config().tcp_keepalive);
            channel.carrier = Carrier::Open(Socket::new(stream));
        }
        let Channel { key, link, carrier: Carrier::Open(socket), .. } = &mut **channel else {
            return;
        };
        let was_ready = link.is_ready();
        let report_link = &mut |event: LinkEvent<'_>| report(Arrival::Link(id, event));
        let take = &mut |bytes: &[u8]| Ok(link.receive(bytes, turn.now, report_link)?);
        if let Err(fault) = socket.read(&mut self.buffer, event, take) {
            return self.broken.push((id, fault));
        }
        if event.readable {
            self.silent.remove(&key.node);
        }
        if event.writable {
            report_link(LinkEvent::Ready);
        }
        if !was_ready && link.is_ready() {
            self.unreachable.remove(&key.node);
            if key.lane == Lane::Trunk {
                return self.establish(id, turn.now);
            }
        }
        if !was_ready || event.writable {
            self.dirty.push(id);
        }
    }

    /// Writes each link and trunk that has something to send, once.
    pub fn flush(&mut self, turn: Turn<'_>) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for id in dirty.drain(..) {
            match self.channels.get_mut(&id).map(Box::as_mut) {
                Some(Channel { link, carrier: Carrier::Open(socket), .. }) => {
                    match socket.write(turn.reactor, id, link.unsent()) {
                        Ok(count) => link.note_sent(count),
                        Err(fault) => self.broken.push((id, fault)),
                    }
                }
                _ => self.write_stream(id),
            }
        }
        self.dirty = dirty;
        self.flush_trunks(turn);
    }

    /// Marks the links to nodes that have failed, left the cluster or changed their address.
    pub fn check_nodes(&mut self, view: &View) {
        let plain = self.channels.iter().filter(|(_, channel)| !channel.link.is_stream());
        let plain = plain.map(|(id, channel)| (id, &channel.key, &channel.endpoint));
        let trunks = self.trunks.iter().map(|(id, trunk)| (id, &trunk.key, &trunk.endpoint));
        for (id, key, endpoint) in plain.chain(trunks) {
            if view.endpoint(key.node).as_ref() != Some(endpoint) {
                self.broken.push((*id, Fault::Other("the node has failed, left or moved")));
            }
        }
        self.unreachable.retain(|node, _| view.table.node(*node).is_some());
    }

    /// Marks the links whose node does not answer, and closes those that nobody needs.
    pub fn keep_up(&mut self, Turn { server, now, .. }: Turn<'_>, patience_ms: i64) {
        let bytes_max = server.node.ledger.part(4) / server.node.workers.len().max(1);
        let stream_idle_ms_max = match self.channels.len() {
            _ if self.memory() > bytes_max => super::UPKEEP_MS,
            // Clients in the line are about to need their streams.
            CROWDED_LINKS_MIN.. if server.cluster.line.is_empty() => CROWDED_IDLE_MS_MAX,
            _ => IDLE_MS_MAX,
        };
        self.buffered = self.trunks.values().map(Trunk::memory).sum();
        let (mut idle, mut silent) = (Vec::new(), Vec::new());
        for (id, channel) in &self.channels {
            self.buffered += channel.link.memory();
            if channel.is_held_back() {
                continue;
            }
            let is_cheap = channel.link.is_stream()
                && channel.link.is_ready()
                && channel.key.lane != Lane::Redirect;
            let idle_ms_max = if is_cheap { stream_idle_ms_max } else { IDLE_MS_MAX };
            let is_needed = channel.tracker.is_some()
                || channel.watch.strong_count() > 0
                || channel.key.lane == Lane::Census;
            let silence = channel.link.silent_for(now);
            if silence > patience_ms / 3 {
                silent.push((*id, silence));
            } else if !is_needed && channel.link.idle_for(now) > idle_ms_max {
                idle.push(*id);
            }
        }
        for (id, silence) in silent {
            if silence > patience_ms {
                self.retire_if_silent(id, now, patience_ms);
                self.broken.push((id, Fault::Other("it does not answer within forward-timeout")));
            } else {
                self.probe(id);
            }
        }
        for id in idle {
            self.remove(id);
        }
        self.channels.shrink_to(4 * self.channels.len());
        self.close_idle_trunks(now);
        self.silent.retain(|_, at| now.since(*at).abs() < SILENT_MS_MAX);
        self.refusals.retain(|_, (at, _)| now.since(*at).abs() < BACKOFF_MS);
        self.plain.retain(|_, at| now.since(*at).abs() < IDLE_MS_MAX);
    }

    /// Whether [`Links::take_broken`] has something to do.
    pub fn has_broken(&self) -> bool {
        !self.broken.is_empty()
    }

    /// Closes the next link that is marked as broken. A trunk takes its streams with it.
    pub fn take_broken(&mut self, turn: Turn<'_>, view: &View) -> Option<Channel> {
        let now = turn.now;
        let (channel, fault) = loop {
            let (id, fault) = self.broken.pop()?;
            if let Fault::Link(LinkError::NoTrunk) = fault {
                self.fall_back(turn, view, id);
                continue;
            }
            if let Some(trunk) = self.trunks.remove(&id) {
                // The node may be restarting, and may keep its slots without its last writes.
                turn.server.cluster.losses.note_disconnection(trunk.key.node);
                self.unlist(&trunk.key, id);
                self.note_failure(&trunk.endpoint, &fault, now);
                self.break_streams(id);
                continue;
            }
            let Some(channel) = self.remove(id) else { continue };
            if channel.key.lane == Lane::Trunk {
                self.break_streams(id);
            }
            break (channel, fault);
        };
        if channel.has_ended() || matches!(fault, Fault::WithTrunk) {
            return Some(channel);
        }
        self.note_failure(&channel.endpoint, &fault, now);
        let node = channel.key.node;
        if let Fault::Link(LinkError::Refused(text)) = fault {
            self.unreachable.remove(&node);
            self.refusals.insert(channel.key.clone(), (now, text));
        } else if !channel.link.is_ready() && !channel.link.is_stream() {
            self.unreachable.insert(node, now);
        } else if channel.key.client.is_none() {
            // The node may be restarting with a new version.
            if channel.key.lane == Lane::Shared {
                turn.server.cluster.losses.note_disconnection(node);
            }
            self.plain.retain(|key, _| key.node != node);
        }
        Some(channel)
    }

    fn break_streams(&mut self, trunk: LinkId) {
        let streams = self.streams_of(trunk).into_iter();
        self.broken.extend(streams.map(|stream| (stream, Fault::WithTrunk)));
    }

    fn note_failure(&mut self, Endpoint { host, port, .. }: &Endpoint, fault: &Fault, now: Millis) {
        self.failures += 1;
        if now.since(self.warned).abs() >= WARN_EVERY_MS {
            self.warned = now;
            warning(&format!("The forwarding link to {host}:{port} failed: {fault}"));
        }
    }

    /// How many connections and streams have failed since the last call. A trunk counts once.
    pub fn take_failures(&mut self) -> u64 {
        std::mem::take(&mut self.failures)
    }

    fn unlist(&mut self, key: &Key, id: LinkId) {
        if self.by_key.get(key) == Some(&id) {
            self.by_key.remove(key);
        }
    }

    /// Takes a link out. Dropping it closes its socket.
    pub fn remove(&mut self, id: LinkId) -> Option<Channel> {
        let channel = *self.channels.remove(&id)?;
        match &channel.carrier {
            Carrier::Stream(stream) => self.close_stream(id, stream),
            _ => self.resolver.cancel(LookupId::Outbound(id.0)),
        }
        self.unlist(&channel.key, id);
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
    fn new(key: Key, link: Link, endpoint: Endpoint, carrier: Carrier, opened: Millis) -> Channel {
        Channel {
            key,
            link,
            tracker: None,
            has_gap: false,
            watch: Weak::new(),
            opened,
            flushed: opened,
            endpoint,
            carrier,
        }
    }
}
