//! One simulated machine: its disk, its process, and how the process executes the actions of its core.

use std::collections::HashMap;
use std::sync::Arc;

use larder_base::Rng;
use larder_base::time::Millis;
use rustc_hash::FxBuildHasher;

use super::data::Data;
use crate::membership::{Core, DataReport, LinkId, Settings, Start};
use crate::replication::Position;
use crate::routing::{Role, RoutingTable};

/// Nodes whose addresses share their first three numbers.
const HOSTS: usize = 250;

/// A link of a process, as the network sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct End {
    pub node: usize,
    /// Which process of the node: a restarted one has other links.
    pub life: u64,
    pub link: LinkId,
}

#[derive(Clone)]
pub struct SimNode {
    pub index: usize,
    /// The number of its address, see [`SimNode::host`].
    pub address: usize,
    pub settings: Settings,
    /// `None` while the process is down.
    pub core: Option<Core>,
    pub life: u64,
    /// The nodes.conf on disk.
    pub disk: Option<String>,
    /// Until when nodes.conf cannot be written.
    pub disk_full_until: i64,
    /// How long each save of nodes.conf takes.
    pub save_ms: i64,
    /// While the bus thread waits for that: the core's table and deadline, as the workers were last told.
    pub stalled: Option<(Arc<RoutingTable>, Millis)>,
    /// The table of the last [`Action::Route`](crate::membership::Action::Route).
    pub table: Arc<RoutingTable>,
    /// While the process is down: its machine runs and refuses connections.
    pub refuses: bool,
    /// Like Redis and Valkey, it neither sends nor reads service notices.
    pub is_old: bool,
    pub has_aof: bool,
    pub replicas_keep_up: bool,
    pub has_unreplicated_writes: bool,
    pub has_stale_files: bool,
    /// While the process is down for the bus: it has started, and loads its files.
    pub is_loading: bool,
    pub primary_reached: Option<Millis>,
    /// The nodes.conf that the full disk has not taken yet.
    pub unsaved: Option<String>,
    /// Since when its AOF has failed, if it does until `disk_full_until`.
    pub disk_fault_since: Option<i64>,
    pub data: Data,
    /// The position of the data when the process started.
    pub loaded: Option<Position>,
    /// The process has answered a write.
    pub written: bool,
    /// Where the data plane copies from.
    pub follows: Option<String>,
    /// A number that all nodes share that have the same slots, those that are down or not yet back in their place, too.
    pub shard: usize,
    pub link_up: bool,
    /// The link stays up, but nothing is applied.
    pub lags: bool,
    /// Which process of its primary the replication link leads to.
    pub source_life: u64,
    /// When that link may be opened again.
    pub connect_from: i64,
    /// It outlives the process, so that every slot is covered in the end. A real server does not know it after a restart: if its primary
    /// is gone for good then, a user decides (CLUSTER FAILOVER TAKEOVER), as with Redis, since the data may be old.
    pub last_heard: Option<Millis>,
    pub paused_until: Option<i64>,
    /// The end of its last `Action::Drain`.
    pub drains_until: i64,
    /// A `larder cluster` command is connected.
    pub operator_present: bool,
    /// Until when the whole process stands still.
    pub frozen_until: i64,
    /// The other end of each link.
    pub peers: HashMap<LinkId, End, FxBuildHasher>,
    pub next_inbound: u64,
    /// Difference of this node's clock, and its drift in millionths.
    pub skew: i64,
    pub drift: i64,
}

impl SimNode {
    pub fn new(index: usize, settings: Settings, rng: &mut Rng) -> SimNode {
        SimNode {
            index,
            address: index,
            settings,
            core: None,
            life: 0,
            disk: None,
            disk_full_until: 0,
            save_ms: 0,
            stalled: None,
            table: Arc::new(RoutingTable::empty()),
            refuses: false,
            is_old: false,
            has_aof: false,
            replicas_keep_up: true,
            has_unreplicated_writes: false,
            has_stale_files: false,
            is_loading: false,
            primary_reached: None,
            unsaved: None,
            disk_fault_since: None,
            data: Data::empty(rng),
            loaded: None,
            written: false,
            follows: None,
            shard: index,
            link_up: false,
            lags: false,
            source_life: 0,
            connect_from: 0,
            last_heard: None,
            paused_until: None,
            drains_until: 0,
            operator_present: false,
            frozen_until: 0,
            peers: HashMap::default(),
            next_inbound: 0,
            skew: rng.below(2000).cast_signed() - 1000,
            drift: rng.below(200).cast_signed() - 100,
        }
    }

    /// This node's clock.
    pub fn clock(&self, now: i64) -> Millis {
        Millis(1_800_000_000_000 + now + self.skew + now * self.drift / 1_000_000)
    }

    pub fn start(&mut self, now: i64, seed: u64) {
        self.life += 1;
        (self.unsaved, self.stalled, self.is_loading) = (None, None, false);
        self.follows = None;
        self.link_up = false;
        self.paused_until = None;
        self.frozen_until = 0;
        (self.written, self.connect_from) = (false, 0);
        self.loaded = Some(self.data.position());
        let nonce_key = std::array::from_fn(|at| seed.to_be_bytes()[at % 8]);
        let start =
            Start { nodes_conf: self.disk.clone(), data: self.report(now), seed, nonce_key };
        let core = Core::new(self.settings.clone(), start, self.clock(now));
        let core = core.expect("the node has written its nodes.conf itself");
        if core.routing().role == Role::Primary {
            self.data.promote(&mut Rng::new(!seed));
        }
        self.core = Some(core);
    }

    pub fn answers_while_stalled(&self, now: i64) -> bool {
        self.stalled.is_some()
            && now < self.disk_full_until
            && !self.is_old
            && self.core.as_ref().is_some_and(Core::answers_while_unsaved)
    }

    pub fn is_up(&self, now: i64) -> bool {
        self.core.is_some() && now >= self.frozen_until
    }

    pub fn report(&self, now: i64) -> DataReport {
        DataReport {
            slots_with_keys: self.data.slots(),
            offset: self.data.offset,
            history: Some(self.data.position().id),
            loaded: self.loaded,
            written: self.written,
            source: self.follows.clone().map(|host| (host, 7000)),
            primary_link_up: self.link_up,
            primary_last_heard: self.last_heard,
            writes_paused: self.paused_until.is_some_and(|until| now < until),
            operator_present: self.operator_present,
            syncs: false,
            has_aof: self.has_aof,
            replicas_keep_up: self.replicas_keep_up,
            has_unreplicated_writes: self.has_unreplicated_writes,
            has_stale_files: self.has_stale_files,
            primary_reached: self.primary_reached,
            cannot_save: self.unsaved.is_some() && self.save_ms == 0,
            disk_fault_ms: self
                .disk_fault_since
                .filter(|_| now < self.disk_full_until)
                .map(|since| now - since),
            ..DataReport::default()
        }
    }

    pub fn host(index: usize) -> String {
        format!("10.0.{}.{}", index / HOSTS, index % HOSTS + 1)
    }

    /// The number of an address.
    pub fn at(host: &str) -> Option<usize> {
        let (net, number) = host.strip_prefix("10.0.")?.split_once('.')?;
        let number = number.parse::<usize>().ok()?.checked_sub(1)?;
        Some(net.parse::<usize>().ok()? * HOSTS + number)
    }
}
