//! A keeper that has restarted as a replica votes while it loads its data, so that its load costs the cluster no majority.
//!
//! It does so with a core of its own, which is dropped when the data is loaded. The regular core then starts from nodes.conf, as after
//! a crash. Only that one judges the data: the first leaves the life, the shutdown note and the synced history as they are.
//!
//! A loading node is no copy. It does not lead, and it vouches for nobody. Because its own data may be newer, it does not answer a
//! primary that has restarted, and in its own shard it votes only for a replica that is known to have at least as much. Clients are told that it has failed.

use larder_base::time::Millis;

use super::Loading;
use crate::bus::{Header, status};
use crate::membership::action::Action;
use crate::membership::core::{Core, Start};
use crate::membership::node::{Node, NodeKey};
use crate::membership::settings::Settings;
use crate::nodes_conf::NodesConf;
use crate::roster::flaws::{self, Flaw};

impl Core {
    /// The core for the time of the load. `None` unless nodes.conf names this node a keeper and a replica: the replicas of a primary
    /// wait for it only while its port refuses connections.
    ///
    /// Drive it like any core, until the data is loaded or [`Core::has_stopped_voting`]. It asks only for saves, links and log lines.
    #[must_use]
    pub fn while_loading(settings: Settings, start: Start, now: Millis) -> Option<Core> {
        let conf = NodesConf::parse(start.nodes_conf.as_deref()?).ok()??;
        let core = Core::begin(settings, start, Some(conf), now, true);
        (!core.has_stopped_voting() && core.members.me.keeper == Some(true)).then_some(core)
    }

    /// Whether this loading node has learned of a role that needs its data. The runtime must then close the bus port.
    #[must_use]
    pub fn has_stopped_voting(&self) -> bool {
        self.restart.loading.is_some_and(|it| it.has_stopped)
    }

    pub(in crate::membership) const fn is_loading(&self) -> bool {
        self.restart.loading.is_some()
    }

    /// Ends an event of a loading node. If it must stop, it does so as if it had crashed before that event.
    pub(in crate::membership) fn restrict_actions(&mut self) {
        let Some(Loading { primary_version, has_stopped }) = self.restart.loading else { return };
        let has_stopped = has_stopped || !self.members.me.is_replica() || !self.has_keepers();
        // A primary that has restarted may have less than this node.
        let primary = self.followed_node().filter(|it| !it.reports(status::RECOVERING));
        let heard = primary.and_then(|primary| self.version_of(primary));
        self.restart.loading =
            Some(Loading { primary_version: primary_version.or(heard), has_stopped });
        if has_stopped {
            self.output.ready.clear();
        }
        self.output.ready.retain(|action| {
            matches!(
                action,
                Action::Persist { .. }
                    | Action::Connect { .. }
                    | Action::Resolve(_)
                    | Action::Close(_)
                    | Action::Send { .. }
                    | Action::Log(..)
            )
        });
    }

    /// A member has begun or ended its load.
    pub(in crate::membership) fn loading_changed(&mut self, key: NodeKey) {
        let shard = self.members.me.about.shard_id;
        let Some(node) = self.members.get_mut(key) else { return };
        let is_new_copy = !node.is_loading() && node.about.shard_id == shard;
        self.output.nodes_changed = true;
        self.push(Action::SettingsSummaryChanged);
        if is_new_copy && !self.election.manual().is_running() {
            // A candidate's wait for better copies may have run out while this one could not be compared.
            self.election.withdraw();
        }
    }

    /// Whether a ping gets no answer, because that would let a restarted primary serve without having seen this node's copy.
    pub(in crate::membership) fn withholds_answer(&self, header: &Header) -> bool {
        self.is_loading()
            && !header.is_loading()
            && header.status & status::RECOVERING != 0
            && !flaws::has(Flaw::LoadingNodeConfirmsRestart)
    }

    /// Whether a candidate for this loading node's own shard may lack writes that are in its files. Those end before the first
    /// version that it has heard from its primary. In no-loss mode, every member has all acknowledged writes.
    pub(in crate::membership) fn may_have_more_than(&self, sender: NodeKey) -> bool {
        let (Some(loading), Some(node)) = (self.restart.loading, self.members.get(sender)) else {
            return false;
        };
        let has_all = loading.primary_version.is_some_and(|it| self.version_of(node) >= Some(it));
        node.is_candidate()
            && node.about.shard_id == self.members.me.about.shard_id
            && !has_all
            && !self.is_guarded()
            && !flaws::has(Flaw::LoadingNodeVotesForAnyCopy)
    }

    /// Whether this loading node has seen no write of its primary.
    pub(super) fn has_missed_nothing(&self, primary: &Node) -> bool {
        let first = self.restart.loading.and_then(|it| it.primary_version);
        first.is_some() && first == self.version_of(primary)
    }

    /// Whether another member of this shard is loading a copy.
    pub(in crate::membership) fn has_loading_copy(&self) -> bool {
        let shard = self.members.me.about.shard_id;
        self.members.others().any(|it| it.is_loading() && it.is_ok() && it.about.shard_id == shard)
    }
}
