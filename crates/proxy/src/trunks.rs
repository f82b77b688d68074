//! The proxy's end of its trunks: their frames, their pings, and their end.

use std::collections::BTreeSet;

use larder_base::address::Address;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_forward::buffer::Buffer;
use larder_forward::trunk::proxied::{Directory, Remains, Standing};
use larder_forward::trunk::{Decoder, Frame, Step, TrunkError, UNSENT_BYTES_MAX, WINDOW_BYTES};

use crate::{Action, ByNumber, ClientId, Proxy, TICK_MS, TrunkId};

/// A node doubts the requests that end a silence of a second, which costs a round trip.
const PING_MS: i64 = 500 - TICK_MS / 2;
/// A trunk that owes an answer for so long gets no new streams.
const SILENT_MS: i64 = 1000;
/// A node that accepts connections and that its cluster has not given up may be in a long command, such as SAVE.
const BUSY_MS_MAX: i64 = 60_000;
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
    /// Clients that wait for room in the output.
    pub starved: BTreeSet<ClientId>,
    decoder: Decoder,
    output: Buffer,
    is_unflushed: bool,
    pinged_at: Millis,
    /// When the first ping was sent after which nothing has arrived.
    owed_since: Option<Millis>,
    /// When its node answered a new connection during that silence.
    bypassed_at: Option<Millis>,
}

impl Trunk {
    pub fn is_silent(&self, now: Millis) -> bool {
        self.owed_since.is_some_and(|since| now.since(since) >= SILENT_MS)
    }

    pub fn standing(&self) -> Option<Standing> {
        self.directory.as_ref().map(|it| it.standing)
    }

    pub fn is_full(&self) -> bool {
        self.output.bytes().len() >= DATA_BYTES_MAX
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
    pub fn connected(&mut self, address: &Address, node: NodeId) -> Option<TrunkId> {
        self.nodes.note_answer(address, node);
        if let Some(trunk) = self.trunks.values_mut().find(|it| it.node == node) {
            trunk.bypassed_at = trunk.bypassed_at.or(trunk.is_silent(self.now).then_some(self.now));
            return None;
        }
        let mut trunk = Trunk {
            node,
            address: address.clone(),
            directory: None,
            changed_at: self.now,
            streams: ByNumber::default(),
            starved: BTreeSet::new(),
            decoder: Decoder::default(),
            output: Buffer::default(),
            is_unflushed: false,
            pinged_at: self.now,
            owed_since: Some(self.now),
            bypassed_at: None,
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
            std::mem::take(&mut trunk.starved).into_iter().for_each(|it| self.feed(it));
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
        while let Some(trunk) = self.trunks.get_mut(&id) {
            (trunk.owed_since, trunk.bypassed_at) = (None, None);
            let Some((stream, frame)) = trunk.decoder.next(&mut bytes)? else { break };
            // Frames may cross the one with which this side closed the stream.
            match (frame, trunk.streams.get(&stream).copied()) {
                (Frame::Data(bytes), Some(client)) => self.take_reply(client, bytes, direct)?,
                (Frame::Credit(bytes), Some(client)) => self.take_credit(client, bytes)?,
                (Frame::Close, Some(client)) => self.end_stream(client),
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
                (Frame::Pong | Frame::Data(_) | Frame::Credit(_) | Frame::Close, _)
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
        trunk.directory = Some(directory);
        if before != Some(standing) {
            trunk.changed_at = self.now;
            self.note_standing(&address, standing);
        }
        self.review_members();
        self.drop_failed_nodes();
        self.dial();
        self.place_waiting();
        if standing == Standing::Leaving {
            self.review_places();
        }
    }

    /// Whether the cluster has given a node up. Its own word counts for more while it has the majority, because the others may
    /// not have heard of its return.
    pub(crate) fn is_declared_failed(&self, trunk: &Trunk) -> bool {
        let is_witness = |it: &Trunk| {
            !it.is_silent(self.now) && it.standing().is_some_and(|it| it < Standing::Doubtful)
        };
        let views = self.trunks.values().filter(|it| is_witness(it)).flat_map(|it| &it.directory);
        !is_witness(trunk)
            && views.flat_map(|it| &it.members).any(|it| it.id == trunk.node && it.is_failed)
    }

    fn drop_failed_nodes(&mut self) {
        let is_lost = |it: &Trunk| !it.streams.is_empty() && self.is_declared_failed(it);
        let lost: Vec<TrunkId> =
            self.trunks.iter().filter(|it| is_lost(it.1)).map(|it| *it.0).collect();
        lost.into_iter().for_each(|id| self.lose(id, "the cluster has declared it failed"));
    }

    pub(crate) fn review_trunks(&mut self) {
        self.drop_failed_nodes();
        let now = self.now;
        for id in self.trunks.keys().copied().collect::<Vec<_>>() {
            let Some(trunk) = self.trunks.get_mut(&id) else { continue };
            let has_lasted =
                |since: Option<Millis>, ms| since.is_some_and(|at| now.since(at) >= ms);
            if has_lasted(trunk.owed_since, BUSY_MS_MAX)
                || has_lasted(trunk.bypassed_at, 2 * SILENT_MS)
            {
                self.lose(id, "it does not answer");
                continue;
            }
            if now.since(trunk.pinged_at) >= PING_MS {
                (trunk.pinged_at, trunk.owed_since) = (now, trunk.owed_since.or(Some(now)));
                Frame::Ping.encode(0, trunk.output(id, &mut self.unflushed));
            }
            self.release_if_unused(id);
        }
    }

    /// No new connection reaches this address.
    pub(crate) fn give_up_silent_trunk(&mut self, address: &Address) {
        let is_cut = |it: &Trunk| it.address == *address && it.is_silent(self.now);
        if let Some((id, _)) = self.trunks.iter().find(|it| is_cut(it.1)) {
            self.lose(*id, "it cannot be reached");
        }
    }

    /// A node that leaves waits for this.
    fn release_if_unused(&mut self, id: TrunkId) {
        let is_unused =
            |it: &Trunk| it.standing() == Some(Standing::Leaving) && it.streams.is_empty();
        if self.trunks.get(&id).is_some_and(is_unused) {
            self.hang_up(id);
        }
    }

    /// A trunk has broken. Its clients are closed, as by a server that dies, because nobody knows which requests have run.
    pub fn lose(&mut self, id: TrunkId, reason: &str) {
        let Some(Trunk { address, streams, .. }) = self.trunks.get(&id) else { return };
        let clients: Vec<ClientId> = streams.values().copied().collect();
        self.actions.push_back(Action::Warning(format!(
            "Lost the node {address}: {reason}. Clients closed: {}.",
            clients.len()
        )));
        clients.into_iter().for_each(|client| self.end_stream(client));
        self.hang_up(id);
    }

    fn hang_up(&mut self, id: TrunkId) {
        self.trunks.remove(&id);
        self.actions.push_back(Action::HangUp(id));
    }
}
