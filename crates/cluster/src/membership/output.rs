//! The order in which actions leave the core: first what must be on disk, then the role of the data plane and the routing
//! table, then everything else.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use larder_base::Slot;
use larder_base::time::Millis;

use super::action::{Action, Lasting};
use super::core::Core;
use super::node::NodeKey;
use crate::node_id::NodeId;
use crate::routing::{NOBODY, Role, RoutingNode, RoutingTable};

/// Changes that the cluster would tell again after a restart are saved this often.
const SAVE_MS: i64 = 1000;
/// And no more often than this for each node: the file names them all.
const SAVE_MS_PER_NODE: i64 = 5;
/// The same for the routing table, where commands are routed as before: among many nodes one that fails, or comes, is seldom alone.
const TABLE_MS_PER_NODE: i64 = 1;
/// Where slots of others have a new owner, clients are sent astray until then, so that waits for this part of the time.
const OWNERS_SHARE: i64 = 4;
/// Clusters up to this size have each change in it at once.
const SMALL_CLUSTER: usize = 100;

/// How urgently nodes.conf must be written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Save {
    #[default]
    No,
    /// Addresses, names and suspicions.
    Soon,
    /// Slots that an operator moves: before anything else happens. A power cut may take it back.
    Written,
    /// Epochs and votes: on disk before anything else happens.
    Synced,
}

#[derive(Clone, Debug)]
pub(super) struct Output {
    /// Actions that may be polled.
    pub ready: VecDeque<Action>,
    /// Actions of the present event.
    pub pending: Vec<Action>,
    /// The routing table may have changed.
    pub table_changed: bool,
    /// What it says of the nodes besides may have changed.
    pub nodes_changed: bool,
    /// Slots that are none of this shard's have another owner.
    owners_changed: bool,
    /// When it was last derived.
    table_derived: Option<Millis>,
    save: Save,
    /// An epoch or a vote of this node alone is to be remembered, which does not change the nodes' lines.
    save_epochs: bool,
    saved: Option<Millis>,
    /// The nodes' lines as they were last written: to vote is to write the file, and elections come by the hundreds where a zone is gone.
    saved_nodes: String,
    table: Arc<RoutingTable>,
    /// The shard for which this process has given its history an era.
    pub named_for: Option<NodeId>,
    /// What the data plane was last told to follow.
    pub follows: Option<(NodeId, String, u16)>,
}

impl Default for Output {
    fn default() -> Self {
        Output {
            ready: VecDeque::new(),
            pending: Vec::new(),
            table_changed: true,
            nodes_changed: false,
            owners_changed: false,
            table_derived: None,
            save: Save::No,
            save_epochs: false,
            saved: None,
            saved_nodes: String::new(),
            table: Arc::new(RoutingTable::empty()),
            named_for: None,
            follows: None,
        }
    }
}

impl Output {
    /// Whether nodes.conf and the routing table have all changes.
    pub fn is_complete(&self) -> bool {
        self.save == Save::No && !self.table_changed && !self.nodes_changed
    }
}

impl Core {
    /// The newest routing table.
    #[must_use]
    pub fn routing(&self) -> Arc<RoutingTable> {
        Arc::clone(&self.output.table)
    }

    /// What was changed must not be forgotten by a restart, nor known to others before it is on disk.
    pub(super) fn save_now(&mut self) {
        self.output.save = Save::Synced;
    }

    /// The same for the greatest epoch and the last vote.
    pub(super) fn save_epochs(&mut self) {
        self.output.save_epochs = true;
    }

    /// The same for what a power cut may take back: moving a slot takes several steps, and a sync for each would be most of
    /// the time.
    pub(super) fn save_unsynced(&mut self) {
        self.output.save = self.output.save.max(Save::Written);
    }

    /// The same for what others tell this node again after a restart.
    pub(super) fn save_soon(&mut self) {
        self.output.save = self.output.save.max(Save::Soon);
    }

    /// Something about the nodes was changed that nodes.conf and the routing table show.
    pub(super) fn topology_changed(&mut self) {
        self.output.save = self.output.save.max(Save::Soon);
        self.output.table_changed = true;
    }

    /// A node has failed, works again, or is new. Where its slots go, and whether all have an owner, is another change.
    pub(super) fn nodes_changed(&mut self) {
        self.output.save = self.output.save.max(Save::Soon);
        self.output.nodes_changed = true;
    }

    /// A node is new. A primary that restarts without knowing the others asks no replica for newer data, so in a small cluster
    /// they are saved at once. In a large one the nodes that are saved already tell it about the rest.
    pub(super) fn node_joined(&mut self) {
        self.nodes_changed();
        if self.members.len() <= SMALL_CLUSTER {
            self.save_unsynced();
        }
    }

    /// Slots have moved among other shards.
    pub(super) fn owners_changed(&mut self) {
        self.output.save = self.output.save.max(Save::Soon);
        self.output.owners_changed = true;
    }

    /// Ends an event: derives what follows from the new state, and releases the actions.
    pub(super) fn settle(&mut self) {
        self.begin_election();
        self.advance_agent();
        self.review_imports();
        self.review_departed();
        self.update_state();
        self.check_invariants();
        self.review_services();
        self.review_failover_notice();
        self.persist();
        self.publish_orders(true);
        let changed = self.replication_source() != self.followed();
        if changed && self.replication_source().is_none() {
            let history = self.next_history();
            self.output.ready.push_back(Action::BecomePrimary { history });
        } else if self.must_name_history()
            && let Some(history) = self.next_history()
        {
            self.output.ready.push_back(Action::NameHistory(history));
        }
        self.publish_table();
        if changed {
            let follows = self.replication_source();
            let follows = follows.map(|(primary, host, port)| (primary, host.to_owned(), port));
            if let Some((primary, host, port)) = follows.clone() {
                self.output.ready.push_back(Action::Follow { primary, host, port });
            }
            self.output.follows = follows;
        }
        self.publish_orders(false);
        self.output.ready.extend(self.output.pending.drain(..));
        self.restrict_actions();
    }

    /// Whether the actions of the present event must wait for nodes.conf.
    pub(super) fn awaits_save(&self) -> bool {
        self.output.save_epochs || self.output.save > Save::Soon || self.output.saved.is_none()
    }

    /// Has nodes.conf written if it is time.
    fn persist(&mut self) {
        let (due, is_awaited) = (self.due_save(), self.awaits_save());
        let epochs = std::mem::take(&mut self.output.save_epochs);
        let lasting = match due {
            _ if epochs => Lasting::PowerCut,
            // A file that replaces a synced one without a sync could lose a keeper's promise in a power cut.
            Some(Lasting::File) if self.has_promised() => Lasting::PowerCut,
            Some(lasting) => lasting,
            None => return,
        };
        if due.is_some() || self.output.saved_nodes.is_empty() {
            if due == Some(Lasting::Process) {
                self.output.save = Save::Soon;
            } else {
                self.output.save = Save::No;
                self.output.saved = Some(self.now);
            }
            self.output.saved_nodes = self.nodes_conf().render_nodes();
        }
        let text = format!("{}{}", self.output.saved_nodes, self.variables().render());
        self.output.ready.push_back(Action::Persist { text, lasting, is_awaited });
    }

    /// How nodes.conf is to be written now, if it is.
    fn due_save(&self) -> Option<Lasting> {
        let interval = SAVE_MS.max(self.per_node(SAVE_MS_PER_NODE));
        let is_old = self.output.saved.is_none_or(|at| self.since(at) >= interval);
        match self.output.save {
            Save::No => None,
            Save::Soon | Save::Written if is_old => Some(Lasting::File),
            Save::Soon => None,
            Save::Written => Some(Lasting::Process),
            Save::Synced => Some(Lasting::PowerCut),
        }
    }

    /// Where this replica copies from. While the primary's address is not known, the old source stays, so that no other node
    /// becomes it.
    fn replication_source(&self) -> Option<(NodeId, &str, u16)> {
        let primary = self.members.get(self.members.me.primary()?)?;
        if primary.has_address() {
            let port = primary.ports(&self.settings).choose(self.settings.tls_replication);
            Some((primary.id, primary.host.as_str(), port))
        } else {
            self.followed()
        }
    }

    fn followed(&self) -> Option<(NodeId, &str, u16)> {
        self.output.follows.as_ref().map(|(id, host, port)| (*id, &**host, *port))
    }

    pub(super) fn per_node(&self, ms: i64) -> i64 {
        i64::try_from(self.members.len()).unwrap_or(i64::MAX).saturating_mul(ms)
    }

    /// Whether the routing table is to be derived anew now.
    fn is_table_due(&self) -> bool {
        let output = &self.output;
        let pause = self.per_node(TABLE_MS_PER_NODE);
        let is_old = |pause: i64| {
            self.members.len() <= SMALL_CLUSTER
                || output.table_derived.is_none_or(|last| self.since(last) >= pause)
        };
        output.table_changed
            || output.owners_changed && is_old(pause / OWNERS_SHARE)
            || output.nodes_changed && is_old(pause)
    }

    fn publish_table(&mut self) {
        if !self.is_table_due() {
            return;
        }
        let output = &mut self.output;
        (output.table_changed, output.owners_changed, output.nodes_changed) = (false, false, false);
        self.output.table_derived = Some(self.now);
        let shown = self.members.show(&self.settings);
        let mut table = self.routing_table(shown);
        table.version = self.output.table.version;
        if table != *self.output.table {
            table.version += 1;
            self.output.table = Arc::new(table);
            self.output.ready.push_back(Action::Route(self.routing()));
        }
    }

    fn routing_table(&self, shown: Vec<(usize, Arc<RoutingNode>)>) -> RoutingTable {
        let mut table = RoutingTable::empty();
        table.state = self.detection.state();
        let mut indexes = vec![NOBODY; self.members.len()];
        let index_of = |indexes: &[u16], key: NodeKey| {
            self.members.place(key).and_then(|place| indexes.get(place)).copied()
        };
        for ((place, _), index) in shown.iter().zip(0u16..) {
            if let Some(place) = indexes.get_mut(*place) {
                *place = index;
            }
        }
        table.nodes = shown.into_iter().map(|(_, node)| node).collect();
        let mut rest = table.owners.entries_mut();
        for run in self.members.owners().chunk_by(|one, next| one == next) {
            let index = run.first().and_then(|key| index_of(&indexes, (*key)?));
            rest.split_off_mut(..run.len()).unwrap_or_default().fill(index.unwrap_or(NOBODY));
        }
        let me = &self.members.me;
        table.myself = index_of(&indexes, me.key).unwrap_or(0);
        let open = |open: &BTreeMap<Slot, NodeKey>| {
            let nodes = open.iter();
            nodes.filter_map(|(slot, key)| Some((slot.get(), index_of(&indexes, *key)?))).collect()
        };
        table.migrating = open(&self.members.migrating);
        table.importing = open(&self.members.importing);
        table.imports = self.slots.imports().iter().map(|import| import.about.clone()).collect();
        table.departed = self.slots.departed().clone();
        table.has_left = self.joining.has_left();
        table.shards = self.members.all().filter(|node| node.owns_slots()).count();
        table.frozen = self.keepers.frozen().clone();
        match me.primary().and_then(|key| self.members.get(key)) {
            Some(primary) => table.role = Role::Replica { primary: primary.id },
            None => table.own_slots = me.slots.clone(),
        }
        table
    }
}
