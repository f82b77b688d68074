//! One client: its bytes in both directions, and the steps by which its stream ends or moves.

pub(crate) mod lanes;

use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_forward::buffer::Buffer;
use larder_forward::trunk::proxied::{Opening, Remains, Standing};
use larder_forward::trunk::scripts::Sources;
use larder_forward::trunk::{Frame, Step, StreamId, TrunkError, WINDOW_BYTES, Window, attach};

use self::lanes::{Mode, Routing};
use crate::trunks::{Direct, Trunk};
use crate::{Action, ClientId, Proxy, TrunkId};

/// The capacity that an empty buffer keeps.
const KEPT_BYTES: usize = 512;
/// A shorter piece of a reply shares a system call with those of other clients.
const DIRECT_BYTES_MIN: usize = 16 << 10;
/// A client that hangs up after waiting so long for a reply has timed out, and may have sent newer values since. An earlier end
/// may only say that no further request follows.
const TIMEOUT_MS_MIN: i64 = 50;
/// A stream that could not move is asked again after this time.
const ASK_AGAIN_MS: i64 = 2000;
/// A client whose stream has ended is closed when it has read nothing for so long.
const LINGER_MS_MAX: i64 = 30_000;

/// Such a node would take the client for one on the proxy's machine, which may need no password.
const NEEDS_UPGRADE: &[u8] =
    b"-DENIED The proxy serves other addresses than loopback only through nodes of Larder 0.9 or later\r\n";

pub(crate) struct Client {
    /// Its ticket is set only between two streams.
    pub opening: Opening,
    /// The scripts that its ticket names.
    sources: Sources,
    pub place: Place,
    pub routing: Routing,
    /// Replies that its socket has not taken.
    pub output: Buffer,
    /// Requests that a node has returned. They precede those in its socket.
    pub returned: Buffer,
    /// Its socket has no further requests.
    pub has_ended: bool,
    /// Its replies are dropped.
    pub is_deaf: bool,
    /// It was not read, for lack of room.
    pub is_starved: bool,
    /// When it last sent something, unless a reply has come since.
    pub unanswered_since: Option<Millis>,
    /// When its output last began or shrank.
    pub progress_at: Millis,
}

pub(crate) enum Place {
    /// For a node, preferably of the shard `home`.
    Waiting {
        since: Millis,
        home: Option<NodeId>,
    },
    On(Stream),
    /// It only gets the rest of its output.
    Closing,
}

pub(crate) struct Stream {
    pub trunk: TrunkId,
    pub id: StreamId,
    window: Window,
    /// Its node was a primary when it was opened.
    pub began_on_owner: bool,
    /// When its node was last asked to stop it.
    asked_at: Option<Millis>,
    /// It moves to balance the primaries, and so has no shard to return to.
    pub is_surplus: bool,
    /// Nothing more may be sent on it.
    pub is_stopped: bool,
    has_sent_end: bool,
}

impl Stream {
    pub fn may_be_asked(&self, now: Millis) -> bool {
        self.asked_at.is_none_or(|at| now.since(at) >= ASK_AGAIN_MS)
    }
}

impl Client {
    #[inline]
    pub fn held_bytes(&self) -> usize {
        self.output.bytes().len()
            + self.returned.bytes().len()
            + self.luggage_bytes()
            + self.routing.held_bytes()
    }

    /// Whether it has a window of unread replies.
    #[inline]
    pub fn is_stalled(&self) -> bool {
        self.output.bytes().len() >= WINDOW_BYTES
    }

    /// Whether its stream takes bytes.
    pub fn is_flowing(&self) -> bool {
        matches!(&self.place, Place::On(stream) if !stream.is_stopped)
    }

    fn luggage_bytes(&self) -> usize {
        self.opening.ticket.len() + self.sources.own_bytes
    }
}

impl Proxy {
    /// Takes a new client. One on a Unix socket has the port 0, and gets a number in its place.
    pub fn accept(&mut self, mut opening: Opening) -> ClientId {
        let id = self.next_id();
        if opening.port == 0 {
            let [.., high, low] = id.to_be_bytes();
            opening.port = u16::from_be_bytes([high, low]).max(1);
        }
        let client = Client {
            opening,
            sources: Sources::default(),
            routing: Routing::default(),
            place: Place::Waiting { since: self.now, home: None },
            output: Buffer::default(),
            returned: Buffer::default(),
            has_ended: false,
            is_deaf: false,
            is_starved: false,
            unanswered_since: None,
            progress_at: self.now,
        };
        self.clients.insert(id, client);
        self.place(id);
        id
    }

    /// Sends a frame on the client's stream, if it has one.
    #[inline]
    pub(crate) fn frame_on(&mut self, id: ClientId, frame: Frame<'_>) {
        if let Some(Client { place: Place::On(stream), .. }) = self.clients.get(&id)
            && let Some(trunk) = self.trunks.get_mut(&stream.trunk)
        {
            frame.encode(stream.id, trunk.output(stream.trunk, &mut self.unflushed));
        }
    }

    /// How many bytes may be read from a client that has some. After 0, an [`Action::Read`] follows when there is room.
    #[inline]
    pub fn room(&mut self, id: ClientId) -> usize {
        let Some(client) = self.clients.get_mut(&id).filter(|it| !it.has_ended) else { return 0 };
        let room = match &client.place {
            _ if client.routing.mode == Mode::Lanes => client.lane_room(self.settings.memory_max),
            _ if client.routing.mode == Mode::Probed => 0,
            Place::On(stream) if !stream.is_stopped && client.returned.bytes().is_empty() => {
                match self
                    .trunks
                    .get_mut(&stream.trunk)
                    .filter(|it| !it.has_room_for(&stream.window))
                {
                    Some(trunk) => {
                        trunk.starved.insert(id);
                        0
                    }
                    None => stream.window.credit().min(WINDOW_BYTES),
                }
            }
            Place::On(_) | Place::Waiting { .. } | Place::Closing => 0,
        };
        client.is_starved = room == 0;
        if client.is_starved {
            client.unanswered_since.get_or_insert(self.now);
        }
        room
    }

    /// Takes at most as many bytes as [`Proxy::room`] has just allowed.
    #[inline]
    pub fn take_request(&mut self, id: ClientId, bytes: &[u8]) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        client.unanswered_since = Some(self.now);
        if client.routing.mode == Mode::Lanes {
            return self.take_lane_request(id, bytes);
        }
        if let Place::On(stream) = &mut client.place
            && let Some(trunk) = self.trunks.get_mut(&stream.trunk)
        {
            let out = trunk.output(stream.trunk, &mut self.unflushed);
            let sent = stream.window.send(stream.id, bytes, out);
            assert_eq!(sent, bytes.len(), "the runtime reads no more than there is room for");
            self.consider_probe(id);
        }
    }

    /// The client has closed its side. Its socket may still hold requests, which run unless it has timed out on earlier ones.
    pub fn note_hangup(&mut self, id: ClientId) {
        let Some(client) = self.clients.get(&id) else { return };
        if client.unanswered_since.is_none_or(|at| self.now.since(at) < TIMEOUT_MS_MIN) {
            return;
        }
        match &client.place {
            // One that was not read has had no chance to say earlier that it has finished.
            _ if client.routing.mode == Mode::Lanes && client.is_starved => {}
            _ if client.routing.mode == Mode::Lanes => self.give_up_lanes(id),
            Place::On(stream) if !stream.is_stopped => self.frame_on(id, Frame::GivenUp),
            Place::On(_) | Place::Waiting { .. } => self.close(id),
            Place::Closing => {}
        }
    }

    /// All of the client's requests have been read. It may still read replies.
    pub fn end_input(&mut self, id: ClientId) {
        self.clients.entry(id).and_modify(|client| client.has_ended = true);
        self.feed(id);
        self.advance(id);
    }

    /// Sends what a node has returned, and then the end of the input, or lets the socket be read again.
    pub(crate) fn feed(&mut self, id: ClientId) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let Place::On(stream) = &mut client.place else { return };
        let Some(trunk) = self.trunks.get_mut(&stream.trunk).filter(|_| !stream.is_stopped) else {
            return;
        };
        if !client.returned.bytes().is_empty() {
            let out = trunk.output(stream.trunk, &mut self.unflushed);
            let sent = stream.window.send(stream.id, client.returned.bytes(), out);
            client.returned.consume(sent, 0);
            self.held_bytes -= sent;
        }
        if !client.returned.bytes().is_empty() {
            // No credit may follow that would call this again.
            trunk.starved.extend(stream.window.has_credit().then_some(id));
            return;
        }
        if client.routing.mode != Mode::Home {
            return;
        }
        if client.has_ended && !std::mem::replace(&mut stream.has_sent_end, true) {
            Frame::End.encode(stream.id, trunk.output(stream.trunk, &mut self.unflushed));
        } else if std::mem::take(&mut client.is_starved) {
            self.actions.push_back(Action::Read(id));
        }
    }

    /// The bytes that wait to be written to a client.
    #[inline]
    pub fn output(&self, id: ClientId) -> &[u8] {
        self.clients.get(&id).map_or(&[], |client| client.output.bytes())
    }

    /// So many of them have been written.
    #[inline]
    pub fn note_written(&mut self, id: ClientId, count: usize) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        client.output.consume(count, KEPT_BYTES);
        self.held_bytes -= count;
        if count > 0 {
            client.progress_at = self.now;
        }
        let unread = client.output.bytes().len();
        match &client.place {
            Place::Closing if unread == 0 => self.close(id),
            _ if client.routing.mode == Mode::Lanes => self.resume_lanes(id),
            Place::On(stream) if stream.window.is_due(unread) => self.grant_home(id),
            Place::On(_) | Place::Waiting { .. } | Place::Closing => {}
        }
    }

    /// Gives a client's own stream the credit that it is due.
    pub(crate) fn grant_home(&mut self, id: ClientId) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let unread = client.output.bytes().len() + client.routing.waiting_bytes(None);
        let Place::On(stream @ Stream { is_stopped: false, .. }) = &mut client.place else {
            return;
        };
        let Some(trunk) =
            self.trunks.get_mut(&stream.trunk).filter(|_| stream.window.is_due(unread))
        else {
            return;
        };
        let (trunk_id, stream_id) = (stream.trunk, stream.id);
        let read =
            stream.window.grant(stream_id, unread, trunk.output(trunk_id, &mut self.unflushed));
        if !client.is_deaf
            && let Some(size) = self.widen(trunk_id, stream_id, read)
            && let Some(Client { place: Place::On(stream), .. }) = self.clients.get_mut(&id)
        {
            stream.window.note_resized(size);
        }
    }

    /// Widens the window of a stream whose client has read so many bytes, if it was limited by that. Returns the new size.
    pub(crate) fn widen(&mut self, trunk: TrunkId, stream: StreamId, read: usize) -> Option<usize> {
        let Trunk { growth, streams, lanes, output, .. } = self.trunks.get_mut(&trunk)?;
        let unread_of = |stream| {
            let client = self.clients.get(streams.get(&stream).or_else(|| lanes.get(&stream))?)?;
            let lane = lanes.contains_key(&stream).then_some(trunk);
            Some(client.output.bytes().len() + client.routing.waiting_bytes(lane))
        };
        growth.as_mut()?.note_read((stream, read), self.now, unread_of, output)
    }

    /// The client cannot read any more. Its requests still run, as they do on a server.
    pub fn note_deaf(&mut self, id: ClientId) {
        self.clients.entry(id).and_modify(|client| client.is_deaf = true);
        self.report_deafness(id);
        self.note_written(id, self.output(id).len());
    }

    pub(crate) fn report_deafness(&mut self, id: ClientId) {
        if let Some(Client { place: Place::On(stream), is_deaf: true, routing, .. }) =
            self.clients.get(&id)
            && routing.mode != Mode::Lanes
            && !stream.is_stopped
            && self.trunks.get(&stream.trunk).is_some_and(|it| it.growth.is_some())
        {
            self.frame_on(id, Frame::Deaf);
        }
    }

    #[inline]
    pub(crate) fn take_reply(
        &mut self,
        id: ClientId,
        bytes: &[u8],
        direct: Direct<'_>,
    ) -> Result<(), TrunkError> {
        let Some(client) = self.clients.get_mut(&id) else { return Ok(()) };
        let Place::On(stream) = &mut client.place else { return Ok(()) };
        stream.window.receive(bytes.len())?;
        client.unanswered_since = None;
        if client.routing.mode == Mode::Lanes {
            self.take_repeated_reply(id, bytes);
            return Ok(());
        }
        let is_first = client.output.bytes().is_empty();
        let taken = match client.is_deaf {
            true => bytes.len(),
            false if is_first && bytes.len() >= DIRECT_BYTES_MIN => direct(id, bytes),
            false => 0,
        };
        self.add_output(id, bytes.split_at(taken).1);
        if taken > 0 {
            self.note_written(id, 0);
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn add_output(&mut self, id: ClientId, bytes: &[u8]) {
        let Some(client) = self.clients.get_mut(&id).filter(|_| !bytes.is_empty()) else { return };
        if client.output.bytes().is_empty() {
            client.progress_at = self.now;
            self.actions.push_back(Action::Write(id));
        }
        client.output.end().extend_from_slice(bytes);
        self.hold(bytes.len());
    }

    /// Counts bytes, and closes the clients that have not read for longest while there are too many.
    #[inline]
    pub(crate) fn hold(&mut self, bytes: usize) {
        self.held_bytes += bytes;
        while self.held_bytes > self.settings.memory_max {
            let holders = self.clients.iter().filter(|(_, client)| client.held_bytes() > 0);
            let Some((&id, client)) = holders.min_by_key(|(id, client)| (client.progress_at, **id))
            else {
                unreachable!("the bytes are held by clients")
            };
            self.actions.push_back(Action::Warning(format!(
                "The clients' buffers exceed --maxmemory, so the client with the port {} is closed. It has not read {} bytes.",
                client.opening.port,
                client.held_bytes()
            )));
            self.close(id);
        }
    }

    pub(crate) fn take_credit(&mut self, id: ClientId, bytes: usize) -> Result<(), TrunkError> {
        if let Some(Client { place: Place::On(stream), .. }) = self.clients.get_mut(&id) {
            stream.window.add_credit(bytes)?;
        }
        self.feed(id);
        Ok(())
    }

    pub(crate) fn take_size(&mut self, id: ClientId, bytes: usize) {
        if let Some(Client { place: Place::On(stream), .. }) = self.clients.get_mut(&id) {
            stream.window.resize(bytes);
        }
        self.feed(id);
    }

    /// A node is about to stop a stream whose session has these scripts.
    pub(crate) fn take_scripts(&mut self, id: ClientId, sources: Sources) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let bytes = sources.own_bytes;
        self.held_bytes -= std::mem::replace(&mut client.sources, sources).own_bytes;
        self.hold(bytes);
    }

    /// Gives a waiting client a stream.
    pub(crate) fn open(&mut self, id: ClientId, trunk_id: TrunkId) {
        let stream_id = self.next_id();
        let Some((client, trunk)) = self.clients.get_mut(&id).zip(self.trunks.get_mut(&trunk_id))
        else {
            return;
        };
        if client.opening.is_remote && trunk.growth.is_none() {
            self.add_output(id, NEEDS_UPGRADE);
            return self.end_stream(id);
        }
        self.held_bytes -= client.luggage_bytes();
        let sources = std::mem::take(&mut client.sources).scripts;
        if trunk.growth.is_some() {
            let scripts: Vec<_> = sources.iter().map(|(digest, it)| (*digest, &**it)).collect();
            trunk.sent_scripts.send(stream_id, &scripts, &mut trunk.output);
        }
        let out = trunk.output(trunk_id, &mut self.unflushed);
        attach(&client.opening.encode(), out);
        Frame::Open.encode(stream_id, out);
        trunk.streams.insert(stream_id, id);
        client.opening.ticket = Vec::new();
        client.place = Place::On(Stream {
            trunk: trunk_id,
            id: stream_id,
            window: Window::default(),
            began_on_owner: trunk.standing() == Some(Standing::Owner),
            asked_at: None,
            is_surplus: false,
            is_stopped: false,
            has_sent_end: false,
        });
        self.report_deafness(id);
        self.report_again(id);
        self.feed(id);
    }

    /// Asks a client's node to stop its stream.
    pub(crate) fn ask(&mut self, id: ClientId, step: Step, is_surplus: bool) {
        if let Some(Client { place: Place::On(stream), .. }) = self.clients.get_mut(&id)
            && !stream.is_stopped
        {
            (stream.asked_at, stream.is_surplus) = (Some(self.now), is_surplus);
            self.frame_on(id, Frame::Move(step));
        }
    }

    pub(crate) fn confirm_stop(&mut self, id: ClientId) {
        if let Some(Client { place: Place::On(stream), .. }) = self.clients.get_mut(&id)
            && !std::mem::replace(&mut stream.is_stopped, true)
        {
            self.frame_on(id, Frame::Move(Step::Confirm));
        }
    }

    /// A stopped stream is over, and its client goes on elsewhere.
    pub(crate) fn take_remains(
        &mut self,
        id: ClientId,
        remains: Remains<'_>,
    ) -> Result<(), TrunkError> {
        let home_shard = self.home_shard();
        let Some(client) = self.clients.get_mut(&id) else { return Ok(()) };
        let Place::On(stream @ Stream { is_stopped: true, .. }) = &client.place else {
            return Err(TrunkError("it returns a stream that it has not stopped"));
        };
        let directory =
            leave(self.trunks.get_mut(&stream.trunk), stream).and_then(|it| it.directory.as_ref());
        let home = directory.and_then(|it| it.shard).filter(|_| !stream.is_surplus);
        let home = home_shard.filter(|_| client.routing.is_unsharded).or(home);
        client.routing.cancel_probe();
        // Part of what an earlier node has returned may not have been sent yet.
        let rest = std::mem::take(&mut client.returned);
        *client.returned.end() = [remains.unrun, rest.bytes()].concat();
        client.opening.ticket = remains.ticket.to_vec();
        client.place = Place::Waiting { since: self.now, home };
        self.hold(remains.unrun.len() + remains.ticket.len());
        self.place(id);
        Ok(())
    }

    /// Closes a client after the replies that it has got. Its node knows that the stream is over, or is gone.
    pub(crate) fn end_stream(&mut self, id: ClientId) {
        self.forget_lanes(id);
        let Some(client) = self.clients.get_mut(&id) else { return };
        if let Place::On(stream) = std::mem::replace(&mut client.place, Place::Closing) {
            leave(self.trunks.get_mut(&stream.trunk), &stream);
        }
        self.note_written(id, 0);
    }

    /// The same when the proxy decides that.
    pub(crate) fn dismiss(&mut self, id: ClientId) {
        self.frame_on(id, Frame::Close);
        self.end_stream(id);
    }

    /// Forgets a client at once.
    pub fn close(&mut self, id: ClientId) {
        self.forget_lanes(id);
        self.frame_on(id, Frame::Close);
        let Some(client) = self.clients.remove(&id) else { return };
        if let Place::On(stream) = &client.place {
            leave(self.trunks.get_mut(&stream.trunk), stream);
        }
        self.held_bytes -= client.held_bytes();
        self.actions.push_back(Action::Close(id));
    }

    pub(crate) fn review_clients(&mut self) {
        if self.held_bytes == 0 {
            return;
        }
        let is_over = |client: &Client| {
            matches!(client.place, Place::Closing)
                && self.now.since(client.progress_at) >= LINGER_MS_MAX
        };
        let over: Vec<ClientId> =
            self.clients.iter().filter(|it| is_over(it.1)).map(|it| *it.0).collect();
        over.into_iter().for_each(|id| self.close(id));
    }
}

fn leave<'t>(trunk: Option<&'t mut Trunk>, stream: &Stream) -> Option<&'t Trunk> {
    let trunk = trunk?;
    if let Some(client) = trunk.streams.remove(&stream.id) {
        trunk.starved.remove(&client);
    }
    Some(trunk)
}
