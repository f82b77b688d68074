//! The trunks that a worker has opened to other nodes, and the links that are streams on them.
//!
//! A trunk begins as a link of its own, which connects and logs in. Streams can be opened on it meanwhile, and become ready with
//! it. If the node accepts no trunk, they become plain links instead.

use std::sync::Arc;

use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_forward::buffer::Buffer;
use larder_forward::link::{Event as LinkEvent, Link, Profile};
use larder_forward::part::{Lane, LinkId};
use larder_forward::trunk::{
    Decoder, Frame, STREAMS_MAX, TRUNK_KEPT_BYTES, TrunkError, UNSENT_BYTES_MAX, Unblock, Window,
};
use larder_net::Event;

use super::socket::Socket;
use super::{Arrival, Carrier, Channel, Fault, IDLE_MS_MAX, Key, Links, Unavailable};
use crate::forwarding::Turn;
use crate::forwarding::view::{Endpoint, View};

/// A trunk whose handshake is complete.
pub(super) struct Trunk {
    pub key: Key,
    pub endpoint: Endpoint,
    socket: Socket,
    decoder: Decoder,
    output: Buffer,
    streams: usize,
    /// Streams that found the output full.
    stalled: Vec<LinkId>,
    /// When the node last sent anything.
    active: Millis,
    /// When it was probed, if it has sent nothing since.
    probed: Option<Millis>,
    /// The owner's last ping. It is answered at the end of the turn, behind the news of clients that have left.
    pinged: Option<u64>,
    /// It is in [`Links::dirty_trunks`].
    is_dirty: bool,
    /// The owner has sent [`Frame::OffersSequence`].
    offers_sequence: bool,
}

/// A link's place on a trunk. The link's number is that of its stream.
pub(super) struct Stream {
    pub trunk: LinkId,
    window: Window,
    /// The credit that is due was left to the link's client to grant.
    is_owed: bool,
    /// It is in [`Trunk::stalled`].
    is_stalled: bool,
    /// The client has ended its input. `true` once the owner has been told.
    end: Option<bool>,
}

impl Key {
    /// The key of the trunk that carries this link.
    fn of_trunk(&self) -> Key {
        let Profile { user, is_resp3, .. } = &*self.profile;
        let profile = Profile { user: user.clone(), is_resp3: *is_resp3, ..Profile::default() };
        Key { client: None, lane: Lane::Trunk, node: self.node, profile: Arc::new(profile) }
    }
}

impl Trunk {
    pub(super) fn memory(&self) -> usize {
        size_of::<Trunk>() + self.output.capacity()
    }

    /// Sends a ping once the node has been silent for so long. Returns for how long a ping has gone unanswered.
    pub(super) fn probe_after(
        &mut self,
        idle_ms: i64,
        now: Millis,
        own: LinkId,
        stream: LinkId,
        dirty: &mut Vec<LinkId>,
    ) -> i64 {
        if self.probed.is_none() && now.since(self.active).abs() >= idle_ms {
            self.probed = Some(now);
            self.put(own, stream, Frame::Ping, dirty);
        }
        self.probed.map_or(0, |at| now.since(at))
    }

    fn put(&mut self, id: LinkId, stream: LinkId, frame: Frame<'_>, dirty: &mut Vec<LinkId>) {
        frame.encode(stream.0, &mut self.output);
        self.mark_dirty(id, dirty);
    }

    fn mark_dirty(&mut self, id: LinkId, dirty: &mut Vec<LinkId>) {
        if !std::mem::replace(&mut self.is_dirty, true) {
            dirty.push(id);
        }
    }
}

impl Channel {
    pub(super) fn stream(&mut self) -> Option<&mut Stream> {
        match &mut self.carrier {
            Carrier::Stream(stream) => Some(stream),
            Carrier::Resolving | Carrier::Connecting(_) | Carrier::Open(_) => None,
        }
    }

    /// Whether its client has ended its input, so that the node closes it rather than block.
    pub fn has_ended(&self) -> bool {
        matches!(&self.carrier, Carrier::Stream(stream) if stream.end.is_some())
    }

    /// Whether its node cannot send, because the client has no room for more replies.
    pub(super) fn is_held_back(&self) -> bool {
        matches!(&self.carrier, Carrier::Stream(stream) if stream.is_owed)
    }
}

impl Links {
    /// Opens a link as a stream. `None` if the node accepts no trunk for it.
    pub(super) fn open_stream(
        &mut self,
        turn: Turn<'_>,
        view: &View,
        key: &Key,
    ) -> Result<Option<LinkId>, Unavailable> {
        let trunk_key = key.of_trunk();
        if self.plain.contains_key(&trunk_key) {
            return Ok(None);
        }
        let trunk = self.open(turn, view, trunk_key)?;
        if self.trunks.get(&trunk).is_some_and(|trunk| trunk.streams >= STREAMS_MAX) {
            let text = format!("ERR Too many clients forward requests to node {}", key.node);
            return Err(Unavailable::Refused(text));
        }
        let endpoint = view.endpoint(key.node).ok_or(Unavailable::Unreachable)?;
        let link = Link::stream(key.node, &key.profile, turn.now);
        let stream = Stream {
            trunk,
            window: Window::default(),
            is_owed: false,
            is_stalled: false,
            end: None,
        };
        let opened = self.channels.get(&trunk).map_or(turn.now, |opening| opening.opened);
        let id =
            self.add(Channel::new(key.clone(), link, endpoint, Carrier::Stream(stream), opened));
        self.attach(id, trunk);
        Ok(Some(id))
    }

    /// Tells the owner of a stream, if the trunk is ready.
    fn attach(&mut self, id: LinkId, trunk_id: LinkId) {
        if let Some((channel, trunk)) =
            self.channels.get_mut(&id).zip(self.trunks.get_mut(&trunk_id))
        {
            trunk.streams += 1;
            trunk.put(trunk_id, id, Frame::Open, &mut self.dirty_trunks);
            channel.link.attach();
            if trunk.offers_sequence {
                channel.link.offer_sequence();
            }
            if !channel.link.unsent().is_empty() {
                self.dirty.push(id);
            }
        }
    }

    pub(super) fn streams_of(&self, trunk: LinkId) -> Vec<LinkId> {
        let is_on_it = |channel: &Channel| matches!(&channel.carrier, Carrier::Stream(stream) if stream.trunk == trunk);
        self.channels.iter().filter(|(_, channel)| is_on_it(channel)).map(|(id, _)| *id).collect()
    }

    /// The handshake of a trunk is complete.
    pub(super) fn establish(&mut self, id: LinkId, now: Millis) {
        let Some(Channel { key, endpoint, carrier: Carrier::Open(socket), .. }) =
            self.channels.remove(&id).map(|it| *it)
        else {
            unreachable!("the handshake took place on an open socket")
        };
        let (decoder, output, stalled) = Default::default();
        let mut trunk = Trunk {
            key,
            endpoint,
            socket,
            decoder,
            output,
            streams: 0,
            stalled,
            active: now,
            probed: None,
            pinged: None,
            is_dirty: false,
            offers_sequence: false,
        };
        trunk.put(id, id, Frame::AnswersPings, &mut self.dirty_trunks);
        self.trunks.insert(id, trunk);
        for stream in self.streams_of(id) {
            self.attach(stream, id);
        }
    }

    /// The node accepts no trunk. The streams that waited for it get connections of their own, or share one.
    pub(super) fn fall_back(&mut self, turn: Turn<'_>, view: &View, trunk: LinkId) {
        let Some(Channel { key, .. }) = self.remove(trunk) else { return };
        self.unreachable.remove(&key.node);
        self.plain.insert(key, turn.now);
        for id in self.streams_of(trunk) {
            let is_private =
                |it: &&mut Channel| it.key.lane != Lane::Shared && !it.link.is_for_standby();
            match self.channels.get_mut(&id).map(Box::as_mut).filter(is_private) {
                Some(Channel { key, link, carrier, .. }) => {
                    link.replace_by(Link::new(key.node, &view.login(), &key.profile, turn.now));
                    *carrier = Carrier::Resolving;
                    self.dial(turn, id);
                }
                None => drop(self.remove(id)),
            }
        }
    }

    /// Handles an event of a trunk's socket.
    pub(super) fn on_trunk_event(
        &mut self,
        now: Millis,
        id: LinkId,
        event: Event,
        report: &mut dyn FnMut(Arrival<'_>),
    ) {
        let Links { trunks, channels, dirty, dirty_trunks, broken, buffer, silent, .. } = self;
        let Some(trunk) = trunks.get_mut(&id) else { return };
        if event.readable {
            silent.remove(&trunk.key.node);
        }
        let Trunk { socket, decoder, output, active, probed, pinged, offers_sequence, .. } = trunk;
        let read = socket.read(buffer, event, &mut |mut bytes| {
            (*active, *probed) = (now, None);
            while let Some((number, frame)) = decoder.next(&mut bytes)? {
                if frame == Frame::Ping {
                    *pinged = Some(number);
                    continue;
                }
                if frame == Frame::OffersSequence && !std::mem::replace(offers_sequence, true) {
                    for channel in channels.values_mut() {
                        if channel.stream().is_some_and(|stream| stream.trunk == id) {
                            channel.link.offer_sequence();
                        }
                    }
                    continue;
                }
                // Frames may cross the one with which this side closed the stream.
                let link = LinkId(number);
                let Some(channel) = channels.get_mut(&link) else { continue };
                if frame == Frame::Pong {
                    channel.link.note_pong(now);
                    continue;
                }
                if channel.stream().is_none_or(|stream| stream.trunk != id) {
                    return Err(TrunkError("a frame is for another trunk").into());
                }
                match channel.take_frame(link, frame, now, output, report) {
                    Ok(()) if channel.link.unsent().is_empty() => {}
                    Ok(()) => dirty.push(link),
                    Err(fault @ Fault::Trunk(_)) => return Err(fault),
                    Err(fault) => broken.push((link, fault)),
                }
            }
            Ok(())
        });
        match read {
            Ok(()) if trunk.output.bytes().is_empty() && trunk.pinged.is_none() => {}
            Ok(()) => trunk.mark_dirty(id, dirty_trunks),
            Err(fault) => broken.push((id, fault)),
        }
    }

    /// Moves as much of a stream's output to its trunk as both take.
    pub(super) fn write_stream(&mut self, id: LinkId) {
        let Some(Channel { link, carrier: Carrier::Stream(stream), .. }) =
            self.channels.get_mut(&id).map(Box::as_mut)
        else {
            return;
        };
        let Some(trunk) = self.trunks.get_mut(&stream.trunk) else { return };
        trunk.mark_dirty(stream.trunk, &mut self.dirty_trunks);
        if trunk.output.bytes().len() >= UNSENT_BYTES_MAX {
            if !std::mem::replace(&mut stream.is_stalled, true) {
                trunk.stalled.push(id);
            }
            return;
        }
        link.note_sent(stream.window.send(id.0, link.unsent(), &mut trunk.output));
        if stream.end == Some(false) && link.unsent().is_empty() {
            stream.end = Some(true);
            Frame::End.encode(id.0, &mut trunk.output);
        }
    }

    /// Writes each trunk that has something to send, once.
    pub(super) fn flush_trunks(&mut self, turn: Turn<'_>) {
        for id in self.dirty_trunks.drain(..) {
            let Some(trunk) = self.trunks.get_mut(&id) else { continue };
            trunk.is_dirty = false;
            if let Some(ping) = trunk.pinged.take() {
                Frame::Pong.encode(ping, &mut trunk.output);
            }
            match trunk.socket.write(turn.reactor, id, trunk.output.bytes()) {
                Ok(count) => trunk.output.consume(count, TRUNK_KEPT_BYTES),
                Err(fault) => self.broken.push((id, fault)),
            }
            if trunk.output.bytes().len() < UNSENT_BYTES_MAX {
                for id in trunk.stalled.drain(..) {
                    if let Some(stream) = self.channels.get_mut(&id).and_then(|it| it.stream()) {
                        stream.is_stalled = false;
                        self.dirty.push(id);
                    }
                }
            }
        }
    }

    /// Sends a frame about a stream. It does nothing to a plain link.
    fn signal(&mut self, id: LinkId, frame: Frame<'_>) {
        let Some(stream) = self.channels.get_mut(&id).and_then(|it| it.stream()) else { return };
        if let Some(trunk) = self.trunks.get_mut(&stream.trunk) {
            trunk.put(stream.trunk, id, frame, &mut self.dirty_trunks);
        }
    }

    /// Asks the owner to end the wait of a stream's request.
    pub fn unblock(&mut self, id: LinkId, how: Unblock) {
        self.signal(id, Frame::Unblock(how));
    }

    /// Tells the owner that a stream's client has ended its input. Later requests of that client get another stream.
    pub fn end_input(&mut self, id: LinkId) {
        let Some(channel) = self.channels.get_mut(&id) else { return };
        if let Some(stream) = channel.stream().filter(|stream| stream.end.is_none()) {
            stream.end = Some(false);
            self.by_key.remove(&channel.key);
            self.dirty.push(id);
        }
    }

    /// The same for a client that has timed out.
    pub fn give_up(&mut self, id: LinkId) {
        self.signal(id, Frame::GivenUp);
        self.end_input(id);
    }

    /// The clients whose streams wait for credit.
    pub fn held_back_clients(&self) -> impl Iterator<Item = u64> {
        self.channels.values().filter(|it| it.is_held_back()).filter_map(|it| it.key.client)
    }

    /// Lets the owner send more over a stream that was reported as [`Arrival::Owed`].
    pub fn grant(&mut self, id: LinkId, now: Millis) {
        let Some(Channel { link, carrier: Carrier::Stream(stream), .. }) =
            self.channels.get_mut(&id).map(Box::as_mut)
        else {
            return;
        };
        if let Some(trunk) = self.trunks.get_mut(&stream.trunk) {
            stream.is_owed = false;
            stream.window.grant(id.0, 0, &mut trunk.output);
            trunk.mark_dirty(stream.trunk, &mut self.dirty_trunks);
            link.excuse_silence(now);
        }
    }

    /// A stream has been taken out. The owner cancels what it has not run.
    pub(super) fn close_stream(&mut self, id: LinkId, stream: &Stream) {
        if let Some(trunk) = self.trunks.get_mut(&stream.trunk) {
            trunk.streams -= 1;
            trunk.put(stream.trunk, id, Frame::Close, &mut self.dirty_trunks);
        }
    }

    /// A stream has long been silent. A pong shows that only its request waits, and that its trunk works.
    pub(super) fn probe(&mut self, id: LinkId) {
        self.signal(id, Frame::Ping);
    }

    /// Further questions for all nodes leave this one out until it sends something. A ping gives it a reason to.
    pub fn note_silent(&mut self, node: NodeId, now: Millis) {
        if self.silent.insert(node, now).is_none() {
            for (id, trunk) in self.trunks.iter_mut().filter(|(_, it)| it.key.node == node) {
                trunk.put(*id, *id, Frame::Ping, &mut self.dirty_trunks);
            }
        }
    }

    /// See [`Links::note_silent`].
    pub fn is_silent(&self, node: NodeId) -> bool {
        self.silent.contains_key(&node)
    }

    /// A stream has timed out. If its trunk has not answered the probes either, the node gets no more requests over that trunk.
    /// Blocked requests stay, because their outcome would be unknown otherwise and the node may only be slow.
    pub(super) fn retire_if_silent(&mut self, id: LinkId, now: Millis, patience_ms: i64) {
        let Some(trunk_id) =
            self.channels.get_mut(&id).and_then(|it| it.stream()).map(|it| it.trunk)
        else {
            return;
        };
        let is_silent = |trunk: &&Trunk| now.since(trunk.active) > patience_ms - patience_ms / 3;
        let Some(trunk) = self.trunks.get(&trunk_id).filter(is_silent) else { return };
        if self.by_key.get(&trunk.key) != Some(&trunk_id) {
            return;
        }
        self.by_key.remove(&trunk.key);
        for stream in self.streams_of(trunk_id) {
            if self.channels.get(&stream).is_some_and(|channel| !channel.link.blocks()) {
                self.broken.push((stream, Fault::WithTrunk));
            }
        }
    }

    /// Closes the trunks that have no streams, at once if they are retired.
    pub(super) fn close_idle_trunks(&mut self, now: Millis) {
        let by_key = &mut self.by_key;
        self.trunks.retain(|id, trunk| {
            let is_listed = by_key.get(&trunk.key) == Some(id);
            let is_kept = trunk.streams > 0 || is_listed && now.since(trunk.active) <= IDLE_MS_MAX;
            if is_listed && !is_kept {
                by_key.remove(&trunk.key);
            }
            is_kept
        });
    }
}

impl Channel {
    fn take_frame(
        &mut self,
        id: LinkId,
        frame: Frame<'_>,
        now: Millis,
        output: &mut Buffer,
        report: &mut dyn FnMut(Arrival<'_>),
    ) -> Result<(), Fault> {
        let Channel { key, link, carrier: Carrier::Stream(stream), .. } = self else {
            unreachable!("the caller has checked the stream")
        };
        match frame {
            Frame::Data(bytes) => {
                stream.window.receive(bytes.len())?;
                link.receive(bytes, now, &mut |event| report(Arrival::Link(id, event)))?;
            }
            Frame::Credit(count) => {
                stream.window.add_credit(count)?;
                link.excuse_silence(now);
                report(Arrival::Link(id, LinkEvent::Ready));
            }
            Frame::Close => return Err(Fault::Other("the node closed the connection")),
            Frame::Open
            | Frame::End
            | Frame::Unblock(_)
            | Frame::Ping
            | Frame::Pong
            | Frame::AnswersPings
            | Frame::OffersSequence
            | Frame::Move(_)
            | Frame::Directory
            | Frame::Upgrade(_)
            | Frame::Resize(_)
            | Frame::Deaf
            | Frame::Scripts
            | Frame::Lanes(_)
            | Frame::GivenUp => {
                return Err(TrunkError("a frame is out of place").into());
            }
        }
        if stream.window.is_due(0) && !stream.is_owed {
            // Pushes are not held back. The client's own output limit applies to them, as on a lone server.
            match key.client.filter(|_| link.is_busy()) {
                Some(token) => {
                    stream.is_owed = true;
                    report(Arrival::Owed(id, token));
                }
                None => _ = stream.window.grant(id.0, 0, output),
            }
        }
        Ok(())
    }
}
