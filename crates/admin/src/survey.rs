//! The state of a whole cluster at one moment: its layout, and what each node said. It must never know connections.

use std::collections::BTreeMap;

use larder_base::sort::CompactSort;
use larder_cluster::NodeId;
use larder_cluster::bus::flags;
use larder_cluster::layout::{Layout, Node};
use larder_cluster::nodes_conf::NodeLine;
use larder_remote::{Cause, Error};

use crate::info::{Info, SettingsState};
use crate::replies::Migration;

/// A cluster, or a standalone primary with its replicas. It serialises as the output of `larder cluster status --json`.
#[derive(Clone, Debug)]
pub struct Survey {
    /// Nodes, roles, slots and open moves. The nodes are sorted by address.
    pub layout: Layout,
    /// What each node of the layout said.
    pub states: BTreeMap<NodeId, NodeState>,
    /// The node that named the others.
    pub seed: NodeId,
}

/// What one node said about itself and the cluster.
#[derive(Clone, Debug, Default)]
pub struct NodeState {
    /// The default sections of INFO; `None` if the node did not answer.
    pub info: Option<Info>,
    /// The clients of each proxy, once [`crate::Pool::list_proxies`] has asked.
    pub proxies: BTreeMap<String, u64>,
    /// Why it did not answer.
    pub error: Option<String>,
    /// It runs, and refuses the login or the questions for good.
    pub is_refusing: bool,
    /// It accepts no login yet, because it loads its data or compares its settings.
    pub is_starting: bool,
    /// The INFO of a starting node, which can answer nothing else.
    pub starting_info: Option<Info>,
    /// It has neither answered nor refused the connection.
    pub is_silent: bool,
    /// Its reply to CLUSTER NODES.
    pub view: Vec<NodeLine>,
    /// Whether it reports `cluster_state:ok`.
    pub is_serving: bool,
    /// Whether it has CLUSTER MIGRATESLOTS.
    pub moves_whole_slots: bool,
    /// Its atomic slot migrations, running and ended.
    pub migrations: Vec<Migration>,
}

impl Survey {
    /// What a node said.
    #[must_use]
    pub fn state(&self, id: NodeId) -> Option<&NodeState> {
        self.states.get(&id)
    }

    /// The INFO of a node that answered.
    #[must_use]
    pub fn info(&self, id: NodeId) -> Option<&Info> {
        self.state(id)?.info.as_ref()
    }

    /// The nodes that answered, the owners of slots first.
    pub(crate) fn answering(&self) -> Vec<&Node> {
        let mut nodes: Vec<&Node> =
            self.layout.nodes.iter().filter(|node| self.info(node.id).is_some()).collect();
        nodes.compact_sort_by_key(|node| !node.owns_slots());
        nodes
    }

    /// `None` for a node that did not answer, or that cannot hold the cluster's settings.
    pub(crate) fn settings_state(&self, id: NodeId) -> Option<SettingsState> {
        self.info(id)?.settings_state()
    }

    /// How many bytes of its primary's stream a replica lacks; `None` unless both answered and share a history.
    #[must_use]
    pub fn lag(&self, id: NodeId) -> Option<u64> {
        let (replica, primary) = (self.info(id)?, self.info(self.layout.node(id)?.primary()?)?);
        if replica.text("master_replid") != primary.text("master_replid") {
            return None;
        }
        // They were not asked at the same instant, so the replica may be ahead.
        let applied = replica.number("slave_repl_offset")?;
        Some(primary.number("master_repl_offset")?.saturating_sub(applied))
    }
}

impl NodeState {
    /// The state of a node that could not be inspected.
    pub(crate) fn failed(error: &Error) -> NodeState {
        let is_starting = error.has_code("LOADING");
        let is_refusing = error.reply().is_some() && !is_starting;
        NodeState {
            error: Some(error.cause.to_string()),
            is_refusing,
            is_starting,
            is_silent: matches!(error.cause, Cause::TimedOut),
            ..NodeState::default()
        }
    }

    /// The node's own line of CLUSTER NODES.
    #[must_use]
    pub fn myself(&self) -> Option<&NodeLine> {
        self.view.iter().find(|line| line.flags & flags::MYSELF != 0)
    }

    /// What it knows of another node, once their handshake is complete.
    #[must_use]
    pub fn line(&self, id: NodeId) -> Option<&NodeLine> {
        self.view.iter().find(|line| line.id == id && line.flags & flags::HANDSHAKE == 0)
    }
}
