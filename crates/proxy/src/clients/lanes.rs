//! With several shards, a client's requests go straight to their owners, on *lanes*. This module decides when a client uses them, and when
//! its bytes pass unread through its first stream, its *home*.
//!
//! The proxy knows nothing of a session. So after the home has been used, it asks that node whether the session is plain, and reads no
//! more from the client until the answer. Whenever a request is not for a lane, it goes home with all that follows it, once the lanes
//! have answered.

mod order;
mod replies;
mod requests;
mod sending;
mod table;
mod upkeep;

use larder_forward::trunk::lanes::{Plain, Signal};
use larder_forward::trunk::{Frame, TrunkError, WINDOW_BYTES};

use self::order::{Order, Outlets};
use self::replies::Broken;
use self::sending::{Network, Sender, Stop};
pub(crate) use self::table::Table;
use crate::clients::{Client, Place};
use crate::{Action, ClientId, Proxy, TrunkId};

/// A new client is read so often before its first probe, because lanes would only cost a short connection more.
const FIRST_PATIENCE: u16 = 4;
/// A client that gains nothing from lanes is probed once in so many reads.
const PATIENCE_MAX: u16 = 256;
/// Lanes have paid for their probe and their barrier after so many requests.
const WORTHWHILE_REQUESTS: usize = 3;
/// A client that does not read may have this share of the memory in requests. Beyond that, its node holds them.
const UNREAD_DIVISOR: usize = 8;

/// Where a client's next bytes go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    #[default]
    Home,
    /// Nowhere, until the home has answered a probe.
    Probed,
    Lanes,
}

pub(crate) struct Routing {
    pub mode: Mode,
    /// The reads since the last probe, and how many must precede the next one.
    reads: u16,
    patience: u16,
    /// It uses an unsharded database.
    pub is_unsharded: bool,
    /// `None` until its session has been plain.
    lanes: Option<Box<Lanes>>,
}

#[derive(Default)]
struct Lanes {
    order: Order,
    sender: Sender,
    /// No further request takes a lane.
    goes_home: bool,
    /// It is in [`Proxy::active`].
    is_listed: bool,
}

impl Default for Routing {
    fn default() -> Routing {
        Routing {
            mode: Mode::Home,
            reads: 0,
            patience: FIRST_PATIENCE,
            is_unsharded: false,
            lanes: None,
        }
    }
}

impl Routing {
    #[inline]
    pub fn held_bytes(&self) -> usize {
        self.lanes.as_ref().map_or(0, |it| it.order.held_bytes())
    }

    /// The bytes of its home, or of its lane on a trunk, that wait for their turn.
    #[inline]
    pub fn waiting_bytes(&self, lane: Option<TrunkId>) -> usize {
        let Some(order) = self.lanes.as_ref().map(|it| &it.order) else { return 0 };
        let own = order.lanes.iter().find(|it| Some(it.trunk) == lane);
        own.map_or(&order.home, |it| &it.replies).bytes.bytes().len()
    }

    /// Its stream has ended, and so has a probe on it.
    pub fn cancel_probe(&mut self) {
        if self.mode == Mode::Probed {
            self.mode = Mode::Home;
        }
    }

    fn return_home(&mut self, was_worthwhile: bool) {
        self.mode = Mode::Home;
        self.reads = 0;
        self.patience = if was_worthwhile { 0 } else { (2 * self.patience + 1).min(PATIENCE_MAX) };
    }
}

impl Client {
    /// How many bytes may be read while it uses lanes.
    #[inline]
    pub fn lane_room(&self, memory_max: usize) -> usize {
        let Some(lanes) = &self.routing.lanes else { return 0 };
        // A client may write its whole pipeline before it reads.
        let most = if self.is_stalled() { unread_input_max(memory_max) } else { WINDOW_BYTES };
        if lanes.order.unsent().len() < most { WINDOW_BYTES } else { 0 }
    }
}

fn unread_input_max(memory_max: usize) -> usize {
    (memory_max / UNREAD_DIVISOR).max(WINDOW_BYTES)
}

impl Proxy {
    /// A client's bytes have gone home. A probe travels with them, so a client that waits for its reply loses no time.
    #[inline]
    pub(crate) fn consider_probe(&mut self, id: ClientId) {
        if self.table.is_empty() || self.is_draining {
            return;
        }
        let Some(Client { place: Place::On(stream), routing, is_deaf: false, .. }) =
            self.clients.get_mut(&id)
        else {
            return;
        };
        routing.reads = routing.reads.saturating_add(1);
        if routing.reads > routing.patience
            && self.trunks.get(&stream.trunk).is_some_and(|it| it.growth.is_some())
        {
            routing.mode = Mode::Probed;
            self.frame_on(id, Frame::Lanes(Signal::Probe));
        }
    }

    /// Takes a signal on a client's home.
    pub(crate) fn take_signal(
        &mut self,
        id: ClientId,
        signal: Signal,
        attachment: &[u8],
    ) -> Result<(), TrunkError> {
        let Some(Client { routing, .. }) = self.clients.get_mut(&id) else { return Ok(()) };
        match (signal, routing.mode) {
            (Signal::Plain, Mode::Probed) => {
                let plain =
                    Plain::decode(attachment).map_err(|_| TrunkError("its answer is malformed"))?;
                self.begin_lanes(id, &plain);
            }
            (Signal::Busy, Mode::Probed) => {
                routing.return_home(false);
                self.feed(id);
            }
            (Signal::Revoke, _) => self.send_home(id),
            (Signal::Unsharded, _) => {
                routing.is_unsharded = true;
                self.abroad.insert(id);
            }
            _ => return Err(TrunkError("a frame is out of place")),
        }
        Ok(())
    }

    fn begin_lanes(&mut self, id: ClientId, plain: &Plain<'_>) {
        let earlier = self.clients.get(&id).and_then(|it| it.routing.lanes.as_ref());
        if earlier.is_some_and(|it| it.sender.session != plain.session) {
            self.close_lanes(id);
        }
        let Some(Client { routing, .. }) = self.clients.get_mut(&id) else { return };
        routing.mode = Mode::Lanes;
        let lanes = routing.lanes.get_or_insert_default();
        lanes.sender = Sender::new(plain, self.now);
        lanes.goes_home = false;
        lanes.order.lanes.iter_mut().for_each(|lane| lane.has_written = false);
        self.take_lane_request(id, plain.unrun);
    }

    /// Lets a client's further requests go home.
    pub(crate) fn send_home(&mut self, id: ClientId) {
        if let Some(lanes) = self.clients.get_mut(&id).and_then(|it| it.routing.lanes.as_mut()) {
            lanes.goes_home = true;
            self.advance(id);
        }
    }

    /// A client that uses lanes has read, so more of their replies may be due.
    #[inline]
    pub(crate) fn resume_lanes(&mut self, id: ClientId) {
        let waits = |it: &Client| {
            it.is_deaf || it.routing.lanes.as_ref().is_some_and(|it| !it.order.is_empty())
        };
        if self.clients.get(&id).is_some_and(waits) {
            self.advance(id);
        }
    }

    #[inline]
    pub(crate) fn take_lane_request(&mut self, id: ClientId, bytes: &[u8]) {
        if let Some(lanes) = self.clients.get_mut(&id).and_then(|it| it.routing.lanes.as_mut()) {
            lanes.order.input.end().extend_from_slice(bytes);
            self.held_bytes += bytes.len();
            self.advance(id);
        }
    }

    /// Takes bytes from the home of a client that uses lanes.
    pub(crate) fn take_repeated_reply(&mut self, id: ClientId, bytes: &[u8]) {
        if let Some(lanes) = self.clients.get_mut(&id).and_then(|it| it.routing.lanes.as_mut()) {
            lanes.order.home.bytes.end().extend_from_slice(bytes);
            self.held_bytes += bytes.len();
            self.advance(id);
        }
    }

    /// A client that uses lanes has timed out. Their nodes keep its requests from overwriting newer values, and no further one is sent.
    pub(crate) fn give_up_lanes(&mut self, id: ClientId) {
        self.frame_on_lanes(id, Frame::GivenUp, |_| true);
        self.frame_on_lanes(id, Frame::End, |_| true);
        if let Some(lanes) = self.clients.get_mut(&id).and_then(|it| it.routing.lanes.as_mut()) {
            lanes.order.is_given_up = true;
        }
        self.send_home(id);
    }

    /// Passes on a client's due replies, and sends its next requests.
    pub(crate) fn advance(&mut self, id: ClientId) {
        let Some(client) = self.clients.get_mut(&id).filter(|it| it.routing.mode == Mode::Lanes)
        else {
            return;
        };
        let before = client.held_bytes();
        let had_output = !client.output.bytes().is_empty();
        let is_stalled = client.is_stalled();
        let Some(lanes) = client.routing.lanes.as_deref_mut() else { return };
        let overflows =
            is_stalled && lanes.order.unsent().len() >= unread_input_max(self.settings.memory_max);
        lanes.goes_home |= overflows || client.is_deaf || self.is_draining;
        let room = if overflows || client.is_deaf { usize::MAX } else { WINDOW_BYTES };
        let room = room.saturating_sub(client.output.bytes().len());
        let out = client.output.end();
        let client_len_max = out.len().saturating_add(room);
        let delivered = lanes.order.deliver(&mut Outlets {
            client: out,
            client_len_max,
            home: client.returned.end(),
        });
        if delivered.is_ok() && !lanes.goes_home {
            let mut network = Network {
                client: id,
                is_reader: client.opening.is_reader,
                port: client.opening.port,
                table: &self.table,
                trunks: &mut self.trunks,
                unflushed: &mut self.unflushed,
                last_id: &mut self.last_id,
                now: self.now,
            };
            let stop = lanes.sender.send(&mut lanes.order, &mut network);
            lanes.goes_home = stop == Stop::Home || stop == Stop::Exhausted && client.has_ended;
        }
        if !std::mem::replace(&mut lanes.is_listed, true) {
            self.active.push(id);
        }
        let is_abandoned = client.is_deaf && lanes.order.abandon_reads();
        let is_over = lanes.goes_home && lanes.order.is_empty();
        let owes_credit =
            lanes.order.lanes.iter().any(|it| it.window.is_due(it.replies.bytes.bytes().len()));
        if client.is_deaf {
            client.output = Default::default();
        } else if !had_output && !client.output.bytes().is_empty() {
            client.progress_at = self.now;
            self.actions.push_back(Action::Write(id));
        }
        self.held_bytes = self.held_bytes - before + client.held_bytes();
        match delivered {
            Err(Broken) => self.dismiss(id),
            Ok(()) if is_over => self.leave_lanes(id, is_abandoned),
            Ok(()) => self.go_on_with_lanes(id, owes_credit),
        }
        self.hold(0);
    }

    #[inline]
    fn go_on_with_lanes(&mut self, id: ClientId, owes_credit: bool) {
        if owes_credit {
            self.grant_lanes(id);
        }
        let Some(client) = self.clients.get(&id) else { return };
        let wakes = client.is_starved && client.lane_room(self.settings.memory_max) > 0;
        if client.routing.lanes.as_ref().is_some_and(|it| it.goes_home) {
            // A request may have gone home.
            self.feed(id);
            self.grant_home(id);
        }
        if wakes {
            self.clients.entry(id).and_modify(|it| it.is_starved = false);
            self.actions.push_back(Action::Read(id));
        }
    }

    fn grant_lanes(&mut self, id: ClientId) {
        while let Some(lanes) = self.clients.get_mut(&id).and_then(|it| it.routing.lanes.as_mut())
            && let Some(lane) = lanes.order.lanes.iter_mut().find(|it| {
                it.replies.end.is_none() && it.window.is_due(it.replies.bytes.bytes().len())
            })
            && let Some(trunk) = self.trunks.get_mut(&lane.trunk)
        {
            let (trunk_id, stream) = (lane.trunk, lane.id);
            let out = trunk.output(trunk_id, &mut self.unflushed);
            let read = lane.window.grant(stream, lane.replies.bytes.bytes().len(), out);
            if let Some(size) = self.widen(trunk_id, stream, read)
                && let Some(lanes) =
                    self.clients.get_mut(&id).and_then(|it| it.routing.lanes.as_mut())
                && let Some(lane) = lanes.order.lane(trunk_id)
            {
                lane.window.note_resized(size);
            }
        }
    }

    /// All requests on the client's lanes are answered, or abandoned. The others go home.
    fn leave_lanes(&mut self, id: ClientId, is_abandoned: bool) {
        if is_abandoned {
            self.close_lanes(id);
        }
        self.grant_lanes(id);
        let Some(client) = self.clients.get_mut(&id) else { return };
        let before = client.held_bytes();
        let Some(lanes) = client.routing.lanes.as_deref_mut() else { return };
        if lanes.order.is_given_up && !lanes.order.unsent().is_empty() {
            return self.dismiss(id);
        }
        lanes.order.lanes.retain(|lane| lane.replies.end.is_none());
        client.returned.end().extend_from_slice(std::mem::take(&mut lanes.order.input).bytes());
        let was_worthwhile = lanes.sender.sent >= WORTHWHILE_REQUESTS;
        let is_given_up = lanes.order.is_given_up;
        client.routing.return_home(was_worthwhile);
        self.held_bytes = self.held_bytes - before + client.held_bytes();
        if is_given_up {
            self.close_lanes(id);
            self.frame_on(id, Frame::GivenUp);
        }
        self.report(id, false);
        self.report_deafness(id);
        self.grant_home(id);
        self.feed(id);
        let is_sent =
            |it: &Client| it.returned.bytes().is_empty() && !it.has_ended && it.is_flowing();
        if self.clients.get(&id).is_some_and(is_sent) {
            self.consider_probe(id);
        }
    }
}
