//! The proxy as a state machine. Each client is a stream on a trunk to a node, which serves it like a connection of its own. Only with
//! several shards does the proxy read requests, to send them to their owners on further streams (`clients::lanes`). It must never know sockets or the clock.
//!
//! The runtime reports what has happened to its sockets, and carries out the [`Action`]s. The proxy keeps no copy of what it has sent on
//! that first stream, so only a node can let a stream go on elsewhere, by returning the bytes that have not run.

mod clients;
mod liveness;
mod nodes;
mod placement;
mod silence;
#[cfg(test)]
mod simulation;
mod trunks;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use larder_base::address::Address;
use larder_base::time::Millis;
use larder_cluster::NodeId;
pub use larder_forward::trunk::UNSENT_BYTES_MAX;
pub use larder_forward::trunk::proxied::Opening;
use larder_forward::trunk::proxied::Standing;
use rustc_hash::FxBuildHasher;

use self::clients::Client;
use self::clients::lanes::Table;
pub use self::nodes::Failure;
use self::nodes::Nodes;
use self::trunks::Trunk;

/// The runtime calls [`Proxy::tick`] so often.
pub const TICK_MS: i64 = 250;

/// The number of a client. None is used twice.
pub type ClientId = u64;
/// The number of a trunk. None is used twice.
pub type TrunkId = u64;

/// A map for such numbers. They are not chosen by a peer, so a weak hash is safe.
pub type ByNumber<V> = HashMap<u64, V, FxBuildHasher>;

/// What the operator has chosen.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The nodes that were named.
    pub seeds: Vec<Address>,
    /// The zone whose nodes the readers prefer, or nothing.
    pub zone: String,
    /// The bytes that all clients together may hold.
    pub memory_max: usize,
}

/// What the runtime must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The client has [room](Proxy::room) again.
    Read(ClientId),
    /// It has [output](Proxy::output).
    Write(ClientId),
    /// It is forgotten.
    Close(ClientId),
    /// Open a trunk, and report the result to [`Proxy::connected`] or [`Proxy::failed`].
    Dial(Address),
    /// The trunk is forgotten.
    HangUp(TrunkId),
    /// The cluster has these nodes now. They are the `known` ones at the next start.
    Remember(BTreeMap<NodeId, Address>),
    /// A line for the log.
    Notice(String),
    /// A line for the log about a fault.
    Warning(String),
}

/// What probes and metrics show.
#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    /// A node that takes requests answers.
    pub can_serve: bool,
    /// The nodes that answer.
    pub nodes: usize,
    /// The open connections.
    pub clients: usize,
    /// Those without a node.
    pub waiting: usize,
    /// The open lanes.
    pub lanes: usize,
    /// The bytes that the clients hold.
    pub held_bytes: usize,
    /// The clients that were closed with their trunks since the start.
    pub lost_clients: usize,
}

/// The clients and trunks of one event loop.
pub struct Proxy {
    settings: Settings,
    nodes: Nodes,
    trunks: BTreeMap<TrunkId, Trunk>,
    clients: ByNumber<Client>,
    /// The clients without a stream, the oldest first. Some may have gone.
    waiting: VecDeque<ClientId>,
    table: Table,
    /// The clients that have used lanes since their homes were last told, and that moment.
    active: Vec<ClientId>,
    reported_at: Millis,
    /// When all lanes were last looked at.
    swept_at: Millis,
    /// The sessions of unsharded databases that are not on the shard of those.
    abroad: BTreeSet<ClientId>,
    /// The trunks that have got output.
    unflushed: Vec<TrunkId>,
    actions: VecDeque<Action>,
    /// The last number that a client, a stream or a trunk has got.
    last_id: u64,
    /// The sum of what the clients hold.
    held_bytes: usize,
    /// Until then, clients move from the fuller primaries to a new one.
    spreads_until: Millis,
    /// Since when no node can take a client.
    outage_since: Option<Millis>,
    lost_clients: usize,
    is_draining: bool,
    now: Millis,
}

impl Proxy {
    /// A proxy that also tries the nodes which it has `known` before.
    pub fn new(settings: Settings, known: BTreeMap<NodeId, Address>, now: Millis) -> Proxy {
        Proxy {
            nodes: Nodes::new(&settings.seeds, known),
            settings,
            trunks: BTreeMap::new(),
            clients: ByNumber::default(),
            waiting: VecDeque::new(),
            table: Table::default(),
            active: Vec::new(),
            reported_at: now,
            swept_at: now,
            abroad: BTreeSet::new(),
            unflushed: Vec::new(),
            actions: VecDeque::new(),
            last_id: 0,
            held_bytes: 0,
            spreads_until: now,
            outage_since: Some(now),
            lost_clients: 0,
            is_draining: false,
            now,
        }
    }

    /// What is reported from here on happens at this time, which never goes back.
    pub fn set_time(&mut self, now: Millis) {
        self.now = now;
    }

    /// Does what depends on time. Call it after the sockets were read, so that a pause of this process blames no node.
    pub fn tick(&mut self) {
        self.review_trunks();
        self.review_table();
        self.review_lanes();
        self.report_activity();
        self.gather_unsharded();
        self.dial();
        self.review_outage();
        self.place_waiting();
        self.review_places();
        self.review_clients();
    }

    /// The next thing to do.
    pub fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Closes each client once all its requests that have run are answered. It can safely repeat the others.
    pub fn drain(&mut self) {
        self.is_draining = true;
        Vec::from_iter(self.clients.keys().copied()).into_iter().for_each(|id| self.advance(id));
        self.place_waiting();
        self.review_places();
    }

    /// Its present state.
    pub fn figures(&self) -> Figures {
        let usable = self.trunks.values().filter(|it| self.is_usable(it));
        Figures {
            can_serve: usable.clone().any(|it| it.standing() <= Some(Standing::Relay)),
            nodes: usable.count(),
            clients: self.clients.len(),
            waiting: self.waiting.len(),
            lanes: self.trunks.values().map(|it| it.lanes.len()).sum(),
            held_bytes: self.held_bytes,
            lost_clients: self.lost_clients,
        }
    }

    /// The number of clients.
    pub fn client_count(&self) -> usize {
        self.clients.len()
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}
