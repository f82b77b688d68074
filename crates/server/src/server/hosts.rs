//! The wiring between the runtimes: every call that a lower one makes to a higher one passes through here.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_cluster::SlotSet;
use larder_cluster::membership::{CommandError, Persistence, PrimaryStatus, SyncRefusal};
use larder_cluster::replication::{Ancestry, Offset, Position, ReplicationId, Source};
use larder_cluster::roster::Credentials;
use larder_cluster::routing::RoutingTable;
use larder_commands::Args;
use larder_engine::journal::Mode;
use larder_engine::reporting::Ready;
use larder_settings::{Kind, Machine, NodeName, Peer, Standing, Summary, View};

use super::Server;
use super::held_settings::Input;
use crate::cluster::host::ClusterHost;
use crate::cluster::{Cluster, moves, reporting};
use crate::config::Config;
use crate::durability::host::{Durability, DurabilityHost};
use crate::durability::point::Point;
use crate::node::client_slots::Others;
use crate::node::{Node, NodeHost};
use crate::regions::host::{RegionHost, RegionLinks};
use crate::replication::host::ReplicationHost;
use crate::replication::{Replication, history, roles};
use crate::search::{Indexes, SearchHost};
use crate::telemetry::stats::Stats;
use crate::tier::{Tier, TierHost};

impl NodeHost for Server {
    fn node(&self) -> &Node {
        &self.node
    }
}

impl TierHost for Server {
    fn tier(&self) -> &Tier {
        &self.tier
    }
}

impl SearchHost for Server {
    fn search(&self) -> &Indexes {
        &self.search
    }
}

impl DurabilityHost for Server {
    fn durability(&self) -> &Durability {
        &self.durability
    }

    fn save_region_settings(&self) {
        crate::regions::save(self);
    }

    fn set_journal(&self, mode: Mode, from: Option<Offset>) {
        Server::set_journal(self, mode, from);
    }

    fn refresh_pause(&self) {
        Server::refresh_pause(self);
    }

    fn is_replica(&self) -> bool {
        self.replication.is_replica()
    }

    fn idle_workers(&self) -> usize {
        // In the exclusive section all workers wait, whatever their last loads were.
        let busy = if self.node.exclusive.is_locked() { 0 } else { self.spread.busy_workers() };
        self.node.workers.len().saturating_sub(busy)
    }

    fn primary_generation(&self) -> u64 {
        self.replication.state().generation
    }

    fn needs_history(&self) -> bool {
        self.replication.kept.load(Ordering::Acquire) || self.replication.is_replica()
    }

    fn history_id(&self) -> ReplicationId {
        self.replication.state().history.id
    }

    fn history_point(&self) -> Option<Point> {
        history::point(self)
    }

    fn ancestry_at(&self, position: Position) -> Option<Ancestry> {
        history::ancestry_at(self, position)
    }

    fn node_id(&self) -> Option<String> {
        let table = self.cluster.is_on().then(|| self.cluster.table())?;
        table.myself().map(|node| node.id.to_string())
    }

    fn resume_history(&self, point: Point) {
        roles::resume(self, point);
    }

    fn disown_history(&self, states: &mut Others<'_>) {
        roles::disown(self, states);
    }

    fn cancel_full_syncs(&self) {
        self.replication.replicas.close_copied();
    }

    fn check_waits(&self) {
        self.replication.waits.check(self);
    }

    fn note_flush(&self) {
        self.cluster.slot_jobs.note_flush(&SlotSet::all());
    }

    fn replay_cluster_command(&self, args: Args<'_>) -> Result<(), CommandError> {
        moves::repeat(self, args)
    }
}

impl ReplicationHost for Server {
    fn replication(&self) -> &Replication {
        &self.replication
    }

    fn configure(&self, config: Config) {
        Server::configure(self, config);
    }

    fn name_history(&self) {
        Server::name_history(self);
    }

    fn is_paused(&self, writes: bool, now: Millis) -> bool {
        Server::is_paused(self, writes, now)
    }

    fn cluster_pauses_writes(&self, now: Millis) -> bool {
        self.cluster.pauses_writes(now)
    }

    fn forbids_promotion(&self) -> bool {
        let config = self.node.config();
        match config.cluster_enabled {
            true => crate::cluster::settings::forbids_promotion(&config),
            false => config.replica_priority == 0,
        }
    }

    fn is_shutting_down(&self) -> bool {
        self.shutdown.is_underway()
    }

    fn routing_table(&self) -> Arc<RoutingTable> {
        self.cluster.table()
    }

    fn loaded_copy(&self, open_slots: &str, imports: &str) {
        self.cluster.loaded_copy(open_slots, imports);
    }

    fn note_acknowledged(&self) {
        self.cluster.note_acknowledged();
    }

    fn note_applied(&self) {
        self.cluster.note_applied(self.node.engine.journal.end().0);
    }

    fn wake_replicas(&self) {
        self.cluster.send(crate::cluster::Request::WakeReplicas);
    }

    fn link_changed(&self) {
        reporting::replication_changed(self);
    }

    fn note_primary_settings(&self, are_held: bool) {
        self.held_settings().push(Input::PrimaryHolds(are_held));
    }

    fn begin_link(&self) -> Result<Option<Credentials>, String> {
        self.cluster.begin_link()
    }

    fn check_source(&self, source: Source) -> Result<(), SyncRefusal> {
        self.cluster.check_source(self, source)
    }

    fn check_full_sync(&self) -> Result<(), SyncRefusal> {
        self.cluster.check_full_sync()
    }

    fn primary_status(&self) -> Option<PrimaryStatus> {
        self.cluster.primary_status()
    }

    fn may_hold_lost_writes(&self) -> bool {
        self.cluster.may_hold_lost_writes()
    }
}

impl RegionHost for Server {
    fn links(&self) -> &RegionLinks {
        &self.region_links
    }
}

impl ClusterHost for Server {
    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn myself(&self) -> Option<Arc<dyn ClusterHost>> {
        Server::myself(self).map(|server| server as _)
    }

    fn has_compared_settings(&self) -> bool {
        matches!(self.held_settings().access().standing, Standing::Unused | Standing::Current)
    }

    fn stored_persistence(&self) -> Persistence {
        let state = self.held_settings().state();
        let value = |name: &str| state.stored.map.value(&Kind::OPTION.key(name.as_bytes()));
        if value("appendonly").is_some_and(|it| it.eq_ignore_ascii_case(b"yes")) {
            Persistence::Aof
        } else if value("save").is_some_and(|points| !points.trim_ascii().is_empty()) {
            Persistence::Snapshots
        } else {
            Persistence::None
        }
    }

    fn member_with_other_settings(&self) -> Option<NodeName> {
        self.held_settings().member_with_other_map(false)
    }

    fn first_settings_summary(&self) -> Summary {
        let has_secret = !self.node.config().cluster_secret.is_empty();
        Machine::first_summary(&self.held_settings().state().stored, has_secret)
    }

    fn observe_members(&self, view: View) {
        self.held_settings().observe(&self.node.engine.restrictions, view);
    }

    fn receive_settings(&self, from: NodeName, message: Vec<u8>) {
        self.held_settings().receive(Peer::Member(from), message);
    }

    fn discard_settings(&self) {
        self.held_settings().request_reset();
    }

    fn make_room(
        &self,
        now: Millis,
        rng: &mut Rng,
        stats: &mut Stats,
        ready: &mut Vec<Ready>,
    ) -> bool {
        Server::skip_eviction_rest();
        Server::find_room(self, now, rng, stats, ready)
    }
}
