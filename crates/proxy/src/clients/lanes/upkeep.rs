//! The frames and the end of single lanes, and what the proxy does for lanes by the clock.

use larder_base::Slot;
use larder_cluster::NodeId;
use larder_forward::trunk::lanes::{Signal, encode_nodes};
use larder_forward::trunk::{Frame, Step, TrunkError, attach};

use super::Routing;
use super::replies::End;
use crate::clients::{Client, Place};
use crate::{ClientId, Proxy, TICK_MS, TrunkId};

/// A home hears so often that its client is active, which is twice within the shortest `timeout`.
const REPORT_MS: i64 = 500 - TICK_MS / 2;
/// A lane that was not used for so long is closed.
const IDLE_MS_MAX: i64 = 60_000;
/// All lanes are looked at so often.
const SWEEP_MS: i64 = 10_000;

impl Proxy {
    /// Takes a frame of a client's lane on this trunk.
    #[inline]
    pub(crate) fn take_lane_frame(
        &mut self,
        id: ClientId,
        trunk: TrunkId,
        frame: Frame<'_>,
    ) -> Result<(), TrunkError> {
        let Some(client) = self.clients.get_mut(&id) else { return Ok(()) };
        let Some(lane) = client.routing.lanes.as_mut().and_then(|it| it.order.lane(trunk)) else {
            unreachable!("a trunk lists only open lanes")
        };
        match frame {
            Frame::Data(bytes) => {
                lane.window.receive(bytes.len())?;
                lane.replies.bytes.end().extend_from_slice(bytes);
                client.unanswered_since = None;
                self.held_bytes += bytes.len();
            }
            Frame::Credit(bytes) => lane.window.add_credit(bytes)?,
            Frame::Resize(bytes) => lane.window.resize(bytes),
            Frame::Lanes(Signal::Halt) => self.end_lane(id, trunk, End::Halted),
            Frame::Close => self.end_lane(id, trunk, End::Lost),
            _ => return Err(TrunkError("a frame is out of place")),
        }
        self.advance(id);
        Ok(())
    }

    /// No more replies come on a lane. The caller must [advance](Proxy::advance) the client.
    fn end_lane(&mut self, id: ClientId, trunk: TrunkId, end: End) {
        let Some(lanes) = self.clients.get_mut(&id).and_then(|it| it.routing.lanes.as_mut()) else {
            return;
        };
        let is_used = lanes.order.uses(trunk);
        let Some(lane) = lanes.order.lane(trunk) else { return };
        self.trunks.entry(trunk).and_modify(|it| _ = it.lanes.remove(&lane.id));
        lane.replies.end = Some(end);
        if is_used {
            lanes.goes_home = true;
        } else {
            self.held_bytes -= lane.replies.bytes.bytes().len();
            lanes.order.lanes.retain(|it| it.trunk != trunk);
        }
    }

    /// The same when the proxy decides that. The node drops the requests that it has not run.
    fn close_lane(&mut self, id: ClientId, trunk: TrunkId) {
        self.frame_on_lanes(id, Frame::Close, |it| it == trunk);
        self.end_lane(id, trunk, End::Lost);
    }

    /// Sends a frame on the client's open lanes on these trunks.
    pub(super) fn frame_on_lanes(
        &mut self,
        id: ClientId,
        frame: Frame<'_>,
        is_meant: impl Fn(TrunkId) -> bool,
    ) {
        let lanes = self.clients.get(&id).and_then(|it| it.routing.lanes.as_ref());
        for lane in lanes.iter().flat_map(|it| &it.order.lanes) {
            if let Some(trunk) = self.trunks.get_mut(&lane.trunk)
                && lane.replies.end.is_none()
                && is_meant(lane.trunk)
            {
                frame.encode(lane.id, trunk.output(lane.trunk, &mut self.unflushed));
            }
        }
    }

    /// Closes all lanes of a client, whatever they have under way.
    pub(crate) fn close_lanes(&mut self, id: ClientId) {
        self.frame_on_lanes(id, Frame::Close, |_| true);
        let lanes = self.clients.get_mut(&id).and_then(|it| it.routing.lanes.as_mut());
        for lane in lanes.into_iter().flat_map(|it| it.order.lanes.drain(..)) {
            self.trunks.entry(lane.trunk).and_modify(|it| _ = it.lanes.remove(&lane.id));
            self.held_bytes -= lane.replies.bytes.bytes().len();
        }
    }

    /// A client is being closed, and runs nothing more.
    pub(crate) fn forget_lanes(&mut self, id: ClientId) {
        self.close_lanes(id);
        if let Some(client) = self.clients.get_mut(&id) {
            self.held_bytes -= std::mem::take(&mut client.routing).held_bytes();
        }
    }

    /// A trunk has broken.
    pub(crate) fn lose_lanes(
        &mut self,
        trunk: TrunkId,
        clients: impl IntoIterator<Item = ClientId>,
    ) {
        for id in clients {
            self.end_lane(id, trunk, End::Lost);
            self.advance(id);
        }
    }

    /// Closes the lanes that are not needed any more, and those of a silent trunk whose requests can go home instead.
    pub(crate) fn review_lanes(&mut self) {
        let sweeps = self.now.since(self.swept_at) >= SWEEP_MS;
        if sweeps {
            self.swept_at = self.now;
        }
        let mut unwanted = Vec::new();
        for (&id, trunk) in &self.trunks {
            let is_listed = self.table.has(id);
            for &client in
                trunk.lanes.values().take(if is_listed && !sweeps { 0 } else { usize::MAX })
            {
                let Some(Client {
                    routing: Routing { lanes: Some(lanes), .. },
                    unanswered_since,
                    ..
                }) = self.clients.get(&client)
                else {
                    continue;
                };
                let mut own = lanes.order.lanes.iter().filter(|it| it.trunk == id);
                let is_unwanted = match lanes.order.uses(id) {
                    false => !is_listed || own.any(|it| self.now.since(it.used_at) >= IDLE_MS_MAX),
                    true if trunk.is_silent(self.now) => {
                        lanes.order.could_repeat(id)
                            || trunk.liveness.has_cut_off(*unanswered_since)
                    }
                    true => false,
                };
                unwanted.extend(is_unwanted.then_some((client, id)));
            }
        }
        for (client, trunk) in unwanted {
            self.close_lane(client, trunk);
            self.advance(client);
        }
    }

    /// Tells the homes of the clients that have used their lanes, or `timeout` would close them.
    pub(crate) fn report_activity(&mut self) {
        if self.now.since(self.reported_at) < REPORT_MS {
            return;
        }
        self.reported_at = self.now;
        for id in std::mem::take(&mut self.active) {
            if let Some(lanes) = self.clients.get_mut(&id).and_then(|it| it.routing.lanes.as_mut())
            {
                lanes.is_listed = false;
                self.report(id, true);
            }
        }
    }

    /// Tells a client's home of the nodes that it has written to, which WAIT must know.
    pub(super) fn report(&mut self, id: ClientId, is_due: bool) {
        let Some(Client { place: Place::On(stream), routing, .. }) = self.clients.get_mut(&id)
        else {
            return;
        };
        let trunk = self
            .trunks
            .get_mut(&stream.trunk)
            .filter(|it| it.growth.is_some() && !stream.is_stopped);
        let Some((trunk, lanes)) = trunk.zip(routing.lanes.as_mut()) else { return };
        let sender = &mut lanes.sender;
        let unreported = sender.written.get(sender.reported..).unwrap_or_default();
        if !is_due && unreported.is_empty() {
            return;
        }
        let out = trunk.output(stream.trunk, &mut self.unflushed);
        if !unreported.is_empty() {
            attach(&encode_nodes(unreported), out);
        }
        Frame::Lanes(Signal::Activity).encode(stream.id, out);
        sender.reported = sender.written.len();
    }

    /// A client has a new home. The former one may have stopped before it read the last report.
    pub(crate) fn report_again(&mut self, id: ClientId) {
        if let Some(lanes) = self.clients.get_mut(&id).and_then(|it| it.routing.lanes.as_mut()) {
            lanes.sender.reported = 0;
            self.report(id, false);
        }
    }

    /// The shard that has the unsharded databases.
    pub(crate) fn home_shard(&self) -> Option<NodeId> {
        self.trunks.get(&self.table.trunk_of(Slot::HOME, false)?)?.directory.as_ref()?.shard
    }

    /// Moves the sessions of unsharded databases to that shard. A connection for a single request is gone before that.
    pub(crate) fn gather_unsharded(&mut self) {
        let Some(shard) = self.home_shard() else { return };
        for id in std::mem::take(&mut self.abroad) {
            let Some(Client { place: Place::On(stream), .. }) = self.clients.get(&id) else {
                continue;
            };
            if self.trunks.get(&stream.trunk).and_then(|it| it.directory.as_ref()?.shard)
                != Some(shard)
            {
                if stream.may_be_asked(self.now) {
                    self.ask(id, Step::Ask, false);
                }
                self.abroad.insert(id);
            }
        }
    }
}
