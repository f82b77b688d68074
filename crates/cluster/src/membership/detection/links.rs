//! The connections of the bus: one that this node opened to each peer, and one that each peer opened to it. Pings go out on
//! the first kind and are answered on the same link, so the answers on an outbound link can be counted.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use larder_base::time::Millis;
use rustc_hash::FxBuildHasher;

use crate::NodeId;
use crate::bus::{
    self, Body, Decoded, ExtensionSet, FrameReader, Introduction, Kind, Message, SenderState,
};
use crate::membership::action::{Action, Frame, Lane, LogLevel};
use crate::membership::core::Core;
use crate::membership::event::{Fault, LinkId};
use crate::membership::node::{Node, NodeKey};

/// Most inbound links whose sender is not known. Each may hold a frame of a megabyte.
const UNKNOWN_LINKS_MAX: usize = 256;

/// After a connection to a node has failed there is a pause, twice as long each time, until it gives a sign of life: if half of a
/// big cluster is gone, the others would otherwise do little else.
const PAUSE_MS: i64 = 100;
/// The longest pause is this part of the node timeout.
const PAUSE_SHARE: i64 = 4;

/// One connection.
#[derive(Clone, Debug)]
pub(in crate::membership) struct Link {
    /// The node at the other end, once it is known.
    pub node: Option<NodeKey>,
    /// The sender of the last full frame, if that was no member then.
    pub stranger: Option<NodeId>,
    pub established: bool,
    pub created: Millis,
    /// Both addresses of an inbound link: the peer's and the own one.
    pub addresses: Option<(IpAddr, IpAddr)>,
    reader: FrameReader,
    /// The peer has said on this link that it reads short heartbeats. After a restart it may be Redis or Valkey.
    reads_short: bool,
    /// The same for the numbers of published messages.
    pub reads_numbers: bool,
    /// Pings sent and answers received, on an outbound link.
    pub pings: u64,
    pub answers: u64,
    /// Answers up to this one are to pings from before the node began to rejoin.
    pub old_answers: u64,
}

#[derive(Clone, Debug, Default)]
pub(in crate::membership) struct Links {
    all: HashMap<LinkId, Link, FxBuildHasher>,
    /// Those whose node is not known.
    unknown: BTreeSet<LinkId>,
    last_outbound: u64,
}

impl Links {
    pub fn get(&self, id: LinkId) -> Option<&Link> {
        self.all.get(&id)
    }

    pub fn get_mut(&mut self, id: LinkId) -> Option<&mut Link> {
        self.all.get_mut(&id)
    }

    /// Ascending, so that a simulated run repeats.
    pub fn find(&self, fits: impl Fn(&Link) -> bool) -> Vec<LinkId> {
        let found = self.all.iter().filter(|(_, link)| fits(link));
        let mut ids: Vec<LinkId> = found.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }

    /// Links whose node is not known.
    pub fn unknown(&self) -> impl Iterator<Item = (LinkId, &Link)> {
        self.unknown.iter().filter_map(|id| Some((*id, self.all.get(id)?)))
    }

    /// Adds an outbound link to a seed, whose node is not known.
    pub fn add_call(&mut self, now: Millis) -> LinkId {
        self.last_outbound += 1;
        let id = LinkId::Outbound(self.last_outbound);
        self.add(id, None, now);
        id
    }

    fn add(&mut self, id: LinkId, node: Option<NodeKey>, now: Millis) -> &mut Link {
        if node.is_none() {
            self.unknown.insert(id);
        }
        self.all.entry(id).or_insert_with(|| Link {
            node,
            stranger: None,
            established: false,
            created: now,
            addresses: None,
            reader: FrameReader::default(),
            reads_short: false,
            reads_numbers: false,
            pings: 0,
            answers: 0,
            old_answers: 0,
        })
    }
}

impl Core {
    /// Opens the outbound link to a node.
    pub(in crate::membership) fn connect(&mut self, key: NodeKey) {
        let (now, pause_max) = (self.now, self.timeout() / PAUSE_SHARE);
        let Some(node) = self.members.get_linked_mut(key) else { return };
        if node.outbound.is_some() || !node.has_address() || self.detection.faults.no_reconnection {
            return;
        }
        let pause = PAUSE_MS.saturating_mul(1 << node.attempts.min(16));
        node.attempts = node.attempts.saturating_add(1);
        node.connect_from = now.saturating_add(pause.min(pause_max));
        self.links.last_outbound += 1;
        let link = LinkId::Outbound(self.links.last_outbound);
        node.outbound = Some(link);
        let (host, port) = (node.host.as_str().to_owned(), node.bus_port);
        // A machine without power never answers the attempt, and its silence must count from now.
        if !node.handshake {
            self.members.await_answer(key, now);
        }
        self.links.add(link, Some(key), now);
        self.push(Action::Connect { link, host, port });
    }

    /// An outbound link stands: greet the peer.
    pub(in crate::membership) fn link_connected(&mut self, id: LinkId) {
        let Some(link) = self.links.get_mut(id) else { return };
        link.established = true;
        let Some(key) = link.node else { return self.send_introduction(id, Introduction::Hello) };
        let greets = self.members.get(key).is_some_and(|node| node.meet);
        self.send_ping(key, if greets { Kind::Meet } else { Kind::Ping });
    }

    pub(in crate::membership) fn link_accepted(&mut self, id: LinkId, peer: IpAddr, local: IpAddr) {
        if matches!(id, LinkId::Outbound(_)) || self.links.unknown.len() >= UNKNOWN_LINKS_MAX {
            self.push(Action::Close(id));
            return;
        }
        let now = self.now;
        let link = self.links.add(id, None, now);
        link.established = true;
        link.addresses = Some((peer.to_canonical(), local.to_canonical()));
    }

    /// A link is gone without this node's doing.
    pub(in crate::membership) fn link_closed(&mut self, id: LinkId) {
        self.drop_link(id);
    }

    /// No process listens on a peer's port.
    pub(in crate::membership) fn link_refused(&mut self, id: LinkId) {
        let now = self.now;
        let key = self.links.get(id).and_then(|link| link.node);
        let node = key.and_then(|key| self.members.get(key));
        let replaceable = node.is_some_and(|node| !node.owns_slots() || self.has_successor(node));
        if let Some(node) = key.and_then(|key| self.members.get_linked_mut(key)) {
            node.refused.get_or_insert(now);
            node.replaceable = replaceable;
            self.keepers.refused_by(node.id);
        }
        self.drop_link(id);
    }

    /// Whether the outbound link to a node is established.
    pub(in crate::membership) fn is_linked(&self, node: &Node) -> bool {
        node.outbound.and_then(|id| self.links.get(id)).is_some_and(|link| link.established)
    }

    /// Whether a node answers promptly, whatever the cluster thinks of it.
    pub(in crate::membership) fn is_in_contact(&self, node: &Node) -> bool {
        self.is_linked(node) && node.ping_sent.is_none_or(|at| self.since(at) <= self.timeout() / 4)
    }

    /// Closes a link.
    pub(in crate::membership) fn close_link(&mut self, id: LinkId) {
        if self.drop_link(id) {
            self.push(Action::Close(id));
        }
    }

    fn drop_link(&mut self, id: LinkId) -> bool {
        let Some(link) = self.links.all.remove(&id) else { return false };
        self.links.unknown.remove(&id);
        let (now, me) = (self.now, self.members.me.key);
        if let Some(node) = link.node.and_then(|key| self.members.get_linked_mut(key)) {
            if link.established {
                node.links_lost = Some((node.links_lost.map_or(now, |(first, _)| first), now));
                node.lost_as_replica |= node.primary() == Some(me);
            }
            if node.outbound == Some(id) {
                node.outbound = None;
                // What was asked on this link is never answered: the time until the node counts as failing runs from now on.
                node.ping_sent.get_or_insert(now);
                let key = node.key;
                self.doubt_primary(key);
            } else if node.inbound == Some(id) {
                node.inbound = None;
            }
        }
        true
    }

    /// Binds an inbound link to the node that sends on it.
    pub(in crate::membership) fn identify_link(&mut self, id: LinkId, key: NodeKey) {
        let Some(link) = self.links.get_mut(id) else { return };
        if link.node == Some(key) || matches!(id, LinkId::Outbound(_)) {
            return;
        }
        let before = link.node.replace(key);
        self.links.unknown.remove(&id);
        if let Some(node) = before.and_then(|key| self.members.get_linked_mut(key))
            && node.inbound == Some(id)
        {
            node.inbound = None;
        }
        // A node that connects again has given up its older link.
        let older = self.members.get_linked_mut(key).and_then(|node| node.inbound.replace(id));
        if let Some(older) = older.filter(|older| *older != id) {
            self.close_link(older);
            if let Some(node) = self.members.get_linked_mut(key) {
                node.inbound = Some(id);
            }
        }
    }

    /// Binds a link whose sender has become a member since its last full frame. That node may already send light frames,
    /// which name no sender and would be dropped until its next ping.
    fn identify_former_stranger(&mut self, id: LinkId) {
        let stranger =
            self.links.get(id).filter(|link| link.node.is_none()).and_then(|link| link.stranger);
        let node = stranger.and_then(|sender| self.members.get(self.members.key_of(sender)?));
        if let Some(node) = node.filter(|node| !node.handshake && node.inbound.is_none()) {
            self.identify_link(id, node.key);
        }
    }

    /// Whether the node at the other end of a link is a member.
    fn sender_state(&self, id: LinkId) -> SenderState {
        let node = self.links.get(id).and_then(|link| self.members.get(link.node?));
        if node.is_some_and(|node| !node.handshake) {
            SenderState::Member
        } else {
            SenderState::Unknown
        }
    }

    /// The other end of a link, for the log.
    fn peer_of(&self, id: LinkId) -> String {
        let link = self.links.get(id);
        let node = link.and_then(|link| self.members.get(link.node?)).map(Node::title);
        node.or_else(|| Some(link?.addresses?.0.to_string())).unwrap_or_default()
    }

    /// Passes each message that these bytes complete to `take`, with the length of its full frame.
    pub(in crate::membership) fn read_link(
        &mut self,
        id: LinkId,
        bytes: Vec<u8>,
        take: impl Fn(&mut Core, Decoded, usize),
    ) {
        self.identify_former_stranger(id);
        let Some(link) = self.links.get_mut(id) else { return };
        // The reader is taken out, since a message may close the link.
        let mut reader = std::mem::take(&mut link.reader);
        reader.push(bytes);
        while self.links.get(id).is_some() {
            match reader.next(self.sender_state(id)) {
                Ok(Some(frame)) => match bus::decode(frame) {
                    Ok(message) => {
                        if let Decoded::Light(body) | Decoded::Full(Message { body, .. }) = &message
                        {
                            self.stats.bytes_received.count(kind_of(body), frame);
                        }
                        if let Decoded::Full(Message { header, .. }) = &message
                            && let Some(link) = self.links.get_mut(id)
                        {
                            link.reads_short = header.reads_short;
                            link.reads_numbers = header.release >= Some(bus::NUMBERS_SINCE);
                        }
                        take(self, message, bus::full_len(frame));
                    }
                    Err(malformed) => {
                        self.log(LogLevel::Warning, format!("{}: {malformed}", self.peer_of(id)));
                    }
                },
                Ok(None) => break,
                Err(bad) => {
                    let line =
                        format!("Closing the cluster bus link with {}: {bad}", self.peer_of(id));
                    self.log(LogLevel::Warning, line);
                    self.close_link(id);
                }
            }
        }
        if let Some(link) = self.links.get_mut(id) {
            reader.free();
            link.reader = reader;
        }
    }

    /// Sends a body to a node on its outbound link. `false` if there is none.
    pub(in crate::membership) fn send_to(&mut self, key: NodeKey, body: Body) -> bool {
        let Some(node) = self.members.get(key) else { return false };
        let set = node.extension_set();
        let Some(id) = node.outbound else { return false };
        if !self.links.get(id).is_some_and(|link| link.established) {
            return false;
        }
        self.send_on(id, body, set);
        true
    }

    /// Sends a body on a link.
    pub(in crate::membership) fn send_on(&mut self, id: LinkId, body: Body, set: ExtensionSet) {
        let kind = kind_of(&body);
        let bytes = bus::encode(&Message { header: self.header(), body }, set);
        self.send_frame(id, kind, bytes.into());
    }

    /// Sends an encoded frame on a link.
    pub(in crate::membership) fn send_frame(&mut self, link: LinkId, kind: Kind, bytes: Arc<[u8]>) {
        let peer = self.links.get(link).filter(|link| link.reads_short);
        let bytes = peer.and_then(|_| bus::shorten(&bytes)).map_or(bytes, Arc::from);
        self.stats.count_sent(kind);
        self.stats.bytes_sent.count(kind, &bytes);
        let lane = match kind {
            Kind::Publish | Kind::PublishShard => Lane::Messages,
            Kind::Ping
            | Kind::Pong
            | Kind::Meet
            | Kind::Fail
            | Kind::VoteRequest
            | Kind::Vote
            | Kind::Update
            | Kind::ManualFailover
            | Kind::Module
            | Kind::VoteRefused => Lane::Control,
        };
        self.push(Action::Send { link, frame: Frame { bytes, lane } });
    }

    /// Sends the same body to these nodes, as far as they are connected. Frames are shared by those who understand the same
    /// extensions.
    pub(in crate::membership) fn broadcast(&mut self, to: &[NodeKey], body: &Body) {
        let header = self.header();
        let kind = kind_of(body);
        let mut encoded: BTreeMap<ExtensionSet, Arc<[u8]>> = BTreeMap::new();
        for key in to {
            let Some(node) = self.members.get(*key) else { continue };
            let Some(id) = node.outbound.filter(|_| !node.handshake) else { continue };
            if !self.links.get(id).is_some_and(|link| link.established) {
                continue;
            }
            let set = node.extension_set();
            let bytes = encoded.entry(set).or_insert_with(|| {
                let message = Message { header: header.clone(), body: body.clone() };
                bus::encode(&message, set).into()
            });
            let bytes = Arc::clone(bytes);
            self.send_frame(id, kind, bytes);
        }
    }
}

fn kind_of(body: &Body) -> Kind {
    match body {
        Body::Heartbeat { kind, .. } => *kind,
        Body::Fail(_) => Kind::Fail,
        Body::Publish { sharded: false, .. } => Kind::Publish,
        Body::Publish { sharded: true, .. } => Kind::PublishShard,
        Body::VoteRequest => Kind::VoteRequest,
        Body::Vote => Kind::Vote,
        Body::Update { .. } => Kind::Update,
        Body::ManualFailover => Kind::ManualFailover,
        Body::Roster(_) | Body::Settings(_) | Body::MessageCount { .. } => Kind::Module,
        Body::Other(number) => Kind::from_number(*number).unwrap_or(Kind::Module),
    }
}

/// Faults that tests ask for.
impl Core {
    pub(in crate::membership) fn begin_fault(&mut self, fault: &Fault) {
        self.detection.faults.begin(fault);
        let Fault::Cut { node: id, to, from } = fault else { return };
        let all = id.eq_ignore_ascii_case("all");
        let nodes = self.members.others().filter(|node| all || node.id.as_str() == id);
        let links =
            nodes.flat_map(|node| [node.outbound.filter(|_| *to), node.inbound.filter(|_| *from)]);
        for link in links.flatten().collect::<Vec<_>>() {
            self.close_link(link);
        }
    }

    /// Whether a test wants this message lost.
    pub(in crate::membership) fn loses(&mut self, link: LinkId, body: &Body) -> bool {
        let is_lost = self.detection.faults.lose(body.kind_number());
        if is_lost {
            if let Some(kind) = Kind::from_number(body.kind_number()) {
                self.stats.count_received(kind);
            }
            if self.detection.faults.closes {
                self.close_link(link);
            }
        }
        is_lost
    }
}
