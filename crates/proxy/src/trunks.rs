//! The proxy's end of its trunks: their frames and their end.

use std::collections::BTreeSet;
use std::time::Duration;

use larder_base::address::Address;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_forward::buffer::Buffer;
use larder_forward::trunk::proxied::{Directory, Remains, Standing};
use larder_forward::trunk::{
    Decoder, Frame, Growth, Step, TrunkError, UNSENT_BYTES_MAX, WINDOW_BYTES, Window, scripts,
};

use crate::liveness::Liveness;
use crate::{Action, ByNumber, ClientId, Proxy, TrunkId};

/// A node gets a further trunk for each silence that the earlier ones have not recovered from.
const TRUNKS_PER_NODE_MAX: usize = 8;
/// The windows of one trunk may grow by this share of the clients' memory.
const GROWTH_DIVISOR: usize = 4;
/// One client's window must leave room for the others.
const DATA_BYTES_MAX: usize = 4 * UNSENT_BYTES_MAX;
/// Only a node that asks for answers without reading them gets this far.
const OVERDUE_BYTES_MAX: usize = 32 << 20;

/// Writes a piece of a reply to a client's socket at once, and returns how many bytes that has taken.
pub(crate) type Direct<'d> = &'d mut dyn FnMut(ClientId, &[u8]) -> usize;

pub(crate) struct Trunk {
    pub node: NodeId,
    pub address: Address,
    /// `None` until the first one has come.
    pub directory: Option<Directory>,
    /// When its node's standing last changed.
    pub changed_at: Millis,
    /// The client of each stream.
    pub streams: ByNumber<ClientId>,
    /// The client of each lane.
    pub lanes: ByNumber<ClientId>,
    /// Clients that wait for room in the output.
    pub starved: BTreeSet<ClientId>,
    decoder: Decoder,
    pub output: Buffer,
    is_unflushed: bool,
    pub liveness: Liveness,
    round_trip: Duration,
    /// `None` unless its node knows the frames from [`Frame::Upgrade`] on.
    pub growth: Option<Growth>,
    pub sent_scripts: scripts::Sent,
    received_scripts: scripts::Received,
}

impl Trunk {
    pub fn is_silent(&self, now: Millis) -> bool {
        self.liveness.is_silent(now)
    }

    pub fn is_used(&self) -> bool {
        !self.streams.is_empty() || !self.lanes.is_empty()
    }

    pub fn standing(&self) -> Option<Standing> {
        self.directory.as_ref().map(|it| it.standing)
    }

    pub fn is_full(&self) -> bool {
        self.output.bytes().len() >= DATA_BYTES_MAX
    }

    /// Whether it takes requests from a stream with this window. One that has grown waits behind the others.
    #[inline]
    pub fn has_room_for(&self, window: &Window) -> bool {
        self.output.bytes().len() < if window.is_bulk() { UNSENT_BYTES_MAX } else { DATA_BYTES_MAX }
    }

    /// The buffer for further frames. The trunk, whose number is `id`, is entered in `unflushed`.
    #[inline]
    pub fn output(&mut self, id: TrunkId, unflushed: &mut Vec<TrunkId>) -> &mut Buffer {
        if !std::mem::replace(&mut self.is_unflushed, true) {
            unflushed.push(id);
        }
        &mut self.output
    }
}

impl Proxy {
    /// A dial has found this node. Returns the number of the new trunk, or `None` if the connection is not needed.
    pub fn connected(
        &mut self,
        address: &Address,
        node: NodeId,
        round_trip: Duration,
    ) -> Option<TrunkId> {
        self.nodes.note_answer(address, node);
        let mut others = self.trunks.values().filter(|it| it.node == node);
        if others.clone().count() >= TRUNKS_PER_NODE_MAX || others.any(|it| !it.is_silent(self.now))
        {
            return None;
        }
        let mut trunk = Trunk {
            node,
            address: address.clone(),
            directory: None,
            changed_at: self.now,
            streams: ByNumber::default(),
            lanes: ByNumber::default(),
            starved: BTreeSet::new(),
            decoder: Decoder::default(),
            output: Buffer::default(),
            is_unflushed: false,
            liveness: Liveness::new(self.now),
            round_trip,
            growth: None,
            sent_scripts: scripts::Sent::default(),
            received_scripts: scripts::Received::default(),
        };
        let id = self.next_id();
        Frame::AnswersPings.encode(0, trunk.output(id, &mut self.unflushed));
        self.trunks.insert(id, trunk);
        Some(id)
    }

    /// The next trunk that has got output.
    pub fn next_unflushed(&mut self) -> Option<TrunkId> {
        let id = self.unflushed.pop()?;
        self.trunks.entry(id).and_modify(|trunk| trunk.is_unflushed = false);
        Some(id)
    }

    /// The bytes that wait to be sent on a trunk.
    pub fn unsent(&self, id: TrunkId) -> &[u8] {
        self.trunks.get(&id).map_or(&[], |trunk| trunk.output.bytes())
    }

    /// So many of them have been sent.
    pub fn note_sent(&mut self, id: TrunkId, count: usize) {
        let Some(trunk) = self.trunks.get_mut(&id) else { return };
        trunk.output.consume(count, 2 * WINDOW_BYTES);
        if !trunk.is_full() && (!trunk.starved.is_empty() || !self.waiting.is_empty()) {
            for client in std::mem::take(&mut trunk.starved) {
                self.feed(client);
                self.advance(client);
            }
            self.place_waiting();
        }
    }

    /// Takes bytes from a node. Long pieces of replies are offered to `direct`, which saves their copy.
    pub fn receive(&mut self, id: TrunkId, bytes: &[u8], direct: Direct<'_>) {
        if let Err(error) = self.take_frames(id, bytes, direct) {
            self.lose(id, &error.to_string());
        }
    }

    fn take_frames(
        &mut self,
        id: TrunkId,
        mut bytes: &[u8],
        direct: Direct<'_>,
    ) -> Result<(), TrunkError> {
        self.trunks.entry(id).and_modify(|trunk| trunk.liveness.note_arrival(self.now));
        while let Some(trunk) = self.trunks.get_mut(&id) {
            let Some((stream, frame)) = trunk.decoder.next(&mut bytes)? else { break };
            // The frames of the trunk itself have other numbers in place of a stream.
            if !matches!(frame, Frame::Ping | Frame::Pong)
                && let Some(&client) = trunk.lanes.get(&stream)
            {
                self.take_lane_frame(client, id, frame)?;
                continue;
            }
            // Frames may cross the one with which this side closed the stream.
            match (frame, trunk.streams.get(&stream).copied()) {
                (Frame::Data(bytes), Some(client)) => self.take_reply(client, bytes, direct)?,
                (Frame::Credit(bytes), Some(client)) => self.take_credit(client, bytes)?,
                (Frame::Resize(bytes), Some(client)) => self.take_size(client, bytes),
                (Frame::Close, Some(client)) => self.end_stream(client),
                (Frame::Scripts, client) => {
                    let sources = trunk.received_scripts.take(&trunk.decoder.take_attachment())?;
                    if let Some(client) = client {
                        self.take_scripts(client, sources);
                    }
                }
                (Frame::Lanes(signal), client) => {
                    let attachment = trunk.decoder.take_attachment();
                    client
                        .map_or(Ok(()), |client| self.take_signal(client, signal, &attachment))?;
                }
                (Frame::Move(Step::Stop), Some(client)) => self.confirm_stop(client),
                (Frame::Move(Step::Done), client) => {
                    let attachment = trunk.decoder.take_attachment();
                    let remains = Remains::decode(&attachment)
                        .map_err(|_| TrunkError("the remains of a stream are malformed"))?;
                    client.map_or(Ok(()), |client| self.take_remains(client, remains))?;
                }
                (Frame::Ping, _) if trunk.output.bytes().len() > OVERDUE_BYTES_MAX => {
                    return Err(TrunkError("it does not read"));
                }
                (Frame::Ping, _) => {
                    Frame::Pong.encode(stream, trunk.output(id, &mut self.unflushed))
                }
                (Frame::Directory, _) => {
                    let directory = Directory::decode(&trunk.decoder.take_attachment())
                        .map_err(|_| TrunkError("its list of nodes is malformed"))?;
                    self.take_directory(id, directory);
                }
                (
                    Frame::Pong
                    | Frame::Data(_)
                    | Frame::Credit(_)
                    | Frame::Resize(_)
                    | Frame::Close,
                    _,
                )
                | (Frame::Move(Step::Stop), None) => {}
                _ => return Err(TrunkError("a frame is out of place")),
            }
        }
        self.release_if_unused(id);
        Ok(())
    }

    fn take_directory(&mut self, id: TrunkId, directory: Directory) {
        let Some(trunk) = self.trunks.get(&id) else { return };
        let (address, before, standing) =
            (trunk.address.clone(), trunk.standing(), directory.standing);
        if before.is_none() && !self.admits(&address, &directory) {
            return self.hang_up(id);
        }
        let Some(trunk) = self.trunks.get_mut(&id) else { return };
        let (node, run) = (trunk.node, directory.run);
        if run.is_some() && trunk.growth.is_none() {
            let micros = trunk.round_trip.min(Duration::from_secs(1)).as_micros();
            let micros = usize::try_from(micros).unwrap_or(0);
            trunk.growth = Some(Growth::new(micros, self.settings.memory_max / GROWTH_DIVISOR));
            Frame::Upgrade(micros).encode(0, trunk.output(id, &mut self.unflushed));
        }
        let round = directory.dial_round;
        if trunk.directory.replace(directory).is_some_and(|it| it.dial_round != round) {
            self.nodes.redial(node);
        }
        if before != Some(standing) {
            trunk.changed_at = self.now;
            self.note_standing(&address, standing);
        }
        self.drop_earlier_runs(node, run);
        self.review_members();
        self.drop_failed_nodes();
        self.review_table();
        self.dial();
        self.review_outage();
        self.place_waiting();
        if standing == Standing::Leaving {
            self.review_places();
            self.review_lanes();
        }
    }

    /// Closes a trunk without streams that is not needed. A node that leaves waits for this.
    pub(crate) fn release_if_unused(&mut self, id: TrunkId) {
        let is_unused = |it: &Trunk| {
            !it.is_used() && (it.standing() == Some(Standing::Leaving) || self.is_spare(it))
        };
        if self.trunks.get(&id).is_some_and(is_unused) {
            self.hang_up(id);
        }
    }

    /// A trunk has broken. Its clients are closed, as by a server that dies, because nobody knows which requests have run.
    pub fn lose(&mut self, id: TrunkId, reason: &str) {
        let Some(Trunk { address, streams, lanes, .. }) = self.trunks.get(&id) else { return };
        let with_lanes: Vec<ClientId> = lanes.values().copied().collect();
        let clients: Vec<ClientId> = streams.values().copied().collect();
        self.actions.push_back(Action::Warning(format!(
            "Lost the node {address}: {reason}. Clients closed: {}.",
            clients.len()
        )));
        self.lost_clients += clients.len();
        clients.into_iter().for_each(|client| self.end_stream(client));
        self.hang_up(id);
        self.lose_lanes(id, with_lanes);
    }

    fn hang_up(&mut self, id: TrunkId) {
        let starved = self.trunks.remove(&id).map(|trunk| trunk.starved);
        self.review_table();
        starved.into_iter().flatten().for_each(|client| self.send_home(client));
        self.actions.push_back(Action::HangUp(id));
    }
}
