//! Sends a client's requests on the lanes to their owners, until one must go home.

use std::collections::BTreeMap;

use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_commands::Args;
use larder_forward::request::{Request, Route};
use larder_forward::split::Split;
use larder_forward::trunk::lanes::{Plain, REQUEST_BYTES_MAX, Signal};
use larder_forward::trunk::proxied::Opening;
use larder_forward::trunk::{Frame, STREAMS_MAX, Window, attach};
use larder_protocol::encode_command;
use larder_protocol::request::{ArgRange, RequestLimits, RequestParser, Step};
use smallvec::SmallVec;

use super::order::{Lane, Order, Parts, Pending, Shape, Way};
use super::replies::Replies;
use super::requests;
use super::table::Table;
use crate::trunks::Trunk;
use crate::{ClientId, TrunkId};

/// A client has at most so many requests under way. After a halt they go home one by one.
const PENDING_MAX: usize = 1024;
/// An older ticket opens no lane. It is valid for longer, to allow for the difference between the nodes' clocks.
const TICKET_MS_MAX: i64 = 5000;

/// Why no further request is sent now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// No whole one is left.
    Exhausted,
    /// The next one waits for replies, for credit, or for room in its trunk.
    Waits,
    /// The next one is for the home.
    Home,
}

/// What the proxy lends to one client.
pub(super) struct Network<'p> {
    pub client: ClientId,
    pub is_reader: bool,
    pub port: u16,
    pub table: &'p Table,
    pub trunks: &'p mut BTreeMap<TrunkId, Trunk>,
    pub unflushed: &'p mut Vec<TrunkId>,
    pub last_id: &'p mut u64,
    pub now: Millis,
}

/// What a client's lanes need of its session, and what its home must learn of them.
#[derive(Default)]
pub(super) struct Sender {
    pub session: u64,
    ticket: Vec<u8>,
    ticket_at: Millis,
    may_split_writes: bool,
    /// The version of the table by which the pending requests were sent.
    table: u64,
    parser: RequestParser,
    ranges: Vec<ArgRange>,
    /// The number of requests that have taken lanes since the home was last used.
    pub sent: usize,
    /// The nodes that they have written to.
    pub written: Vec<NodeId>,
    /// How many of those the home has been told of.
    pub reported: usize,
}

impl Sender {
    /// The state after a home has found its session plain, and so has taken all reports.
    pub fn new(plain: &Plain<'_>, now: Millis) -> Sender {
        Sender {
            session: plain.session,
            ticket: plain.ticket.to_vec(),
            ticket_at: now,
            may_split_writes: plain.may_split_writes,
            ..Sender::default()
        }
    }

    #[inline]
    pub fn send(&mut self, order: &mut Order, network: &mut Network<'_>) -> Stop {
        loop {
            if order.unsent().is_empty() {
                return Stop::Exhausted;
            }
            // Two requests for one key must not be on different lanes.
            if order.len() >= PENDING_MAX
                || self.table != network.table.version && !order.is_empty()
            {
                return Stop::Waits;
            }
            self.table = network.table.version;
            let mut lanes = std::mem::take(&mut order.lanes);
            let sent = self.send_first(order.unsent(), &mut lanes, network);
            order.lanes = lanes;
            match sent {
                Ok(pending) => order.push(pending),
                Err(stop) => return stop,
            }
            self.sent += 1;
        }
    }

    #[inline]
    fn send_first(
        &mut self,
        input: &[u8],
        lanes: &mut Vec<Lane>,
        network: &mut Network<'_>,
    ) -> Result<Pending, Stop> {
        // The home gives a malformed request the node's own error.
        let len = match self.parser.next(input, &RequestLimits::default(), &mut self.ranges) {
            Ok(Step::Request { consumed }) if consumed <= REQUEST_BYTES_MAX => consumed,
            Ok(Step::Incomplete { wanted }) if input.len() + wanted <= REQUEST_BYTES_MAX => {
                return Err(Stop::Exhausted);
            }
            Ok(_) | Err(_) => return Err(Stop::Home),
        };
        let words = requests::words_of(&self.ranges, input);
        let request = requests::resolve(Args::new(&words)).ok_or(Stop::Home)?;
        let writes = request.writes();
        let first =
            request.slots().next().filter(|_| !(writes && network.is_reader)).ok_or(Stop::Home)?;
        if request.slots().any(|slot| slot != first) {
            let shape = self.send_parts(&request, len, lanes, network)?;
            return Ok(Pending { len, writes, shape });
        }
        let trunk = network.table.trunk_of(first, network.is_reader).ok_or(Stop::Home)?;
        self.prepare(trunk, len, lanes, network)?;
        self.put(trunk, input.split_at(len).0, writes, lanes, network);
        Ok(Pending { len, writes, shape: Shape::Whole(Way::Lane(trunk), Some(first)) })
    }

    /// Sends a request with keys of several slots as one command for each shard. `len` bounds the length of each.
    fn send_parts(
        &mut self,
        request: &Request<'_>,
        len: usize,
        lanes: &mut Vec<Lane>,
        network: &mut Network<'_>,
    ) -> Result<Shape, Stop> {
        let Route::Split(merge) = request.route() else { return Err(Stop::Home) };
        let trunks = request.slots().map(|slot| network.table.trunk_of(slot, network.is_reader));
        let trunks: SmallVec<[TrunkId; 16]> = trunks.collect::<Option<_>>().ok_or(Stop::Home)?;
        let split = Split::by(request, &trunks).map_err(|_| Stop::Home)?;
        // MSETEX answers with a number, and its conditions concern all keys.
        let is_joined = !split.has_count() || merge.is_by_key();
        if !is_joined || request.writes() && !self.may_split_writes {
            return Err(Stop::Home);
        }
        split.commands().try_for_each(|(trunk, _)| self.prepare(trunk, len, lanes, network))?;
        let mut command = Vec::with_capacity(len);
        for (trunk, words) in split.commands() {
            command.clear();
            split.with_own_count(words, |words| encode_command(&mut command, words));
            self.put(trunk, &command, request.writes(), lanes, network);
        }
        Ok(Shape::Split(Box::new(Parts::new(merge, trunks.into_iter().map(Way::Lane)))))
    }

    /// Opens the lane on a trunk if necessary, and checks that it takes so many bytes now.
    #[inline]
    fn prepare(
        &self,
        id: TrunkId,
        len: usize,
        lanes: &mut Vec<Lane>,
        network: &mut Network<'_>,
    ) -> Result<(), Stop> {
        let trunk = network.trunks.get_mut(&id).ok_or(Stop::Home)?;
        if trunk.is_full() {
            trunk.starved.insert(network.client);
            return Err(Stop::Waits);
        }
        match lanes.iter().find(|lane| lane.trunk == id) {
            Some(lane) if lane.replies.end.is_some() => return Err(Stop::Home),
            Some(lane) => {
                return if lane.window.credit() < len { Err(Stop::Waits) } else { Ok(()) };
            }
            None => {}
        }
        if network.now.since(self.ticket_at) > TICKET_MS_MAX || trunk.lanes.len() >= STREAMS_MAX / 2
        {
            return Err(Stop::Home);
        }
        *network.last_id += 1;
        let stream = *network.last_id;
        let opening = Opening {
            is_reader: network.is_reader,
            // Its home has been admitted, and only the ticket's login opens a lane.
            is_remote: false,
            port: network.port,
            ticket: self.ticket.clone(),
        };
        let out = trunk.output(id, network.unflushed);
        attach(&opening.encode(), out);
        Frame::Lanes(Signal::Open).encode(stream, out);
        trunk.lanes.insert(stream, network.client);
        lanes.push(Lane {
            trunk: id,
            id: stream,
            window: Window::default(),
            replies: Replies::default(),
            used_at: network.now,
            has_written: false,
        });
        Ok(())
    }

    #[inline]
    fn put(
        &mut self,
        id: TrunkId,
        bytes: &[u8],
        writes: bool,
        lanes: &mut [Lane],
        network: &mut Network<'_>,
    ) {
        let lane = lanes.iter_mut().find(|lane| lane.trunk == id);
        let Some((lane, trunk)) = lane.zip(network.trunks.get_mut(&id)) else {
            unreachable!("the lane has just been prepared")
        };
        let sent = lane.window.send(lane.id, bytes, trunk.output(id, network.unflushed));
        assert_eq!(sent, bytes.len(), "it has credit for the whole request");
        lane.used_at = network.now;
        if writes
            && !std::mem::replace(&mut lane.has_written, true)
            && !self.written.contains(&trunk.node)
        {
            self.written.push(trunk.node);
        }
    }
}
