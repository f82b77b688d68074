//! All nodes and the owner of each slot. Every change of an owner passes [`Members::assign`], so that the owners and the
//! slots of the nodes always agree.
//!
//! The core visits a node only when it has changed or its timer is due (`Members::in_turn`), and updates its totals
//! incrementally. Among a thousand nodes, each receives hundreds of messages a second, and half of the others may fail at once.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroU32;
use std::sync::Arc;

use larder_base::time::Millis;
use larder_base::{Slot, SlotTable};

use super::node::{Node, NodeKey, NodeRole};
use super::overview::{Overview, Shares};
use super::settings::Settings;
use crate::SlotSet;
use crate::bus::{FailoverNotice, Header};
use crate::node_id::NodeId;
use crate::routing::RoutingNode;

/// Most nodes that are known at once. Clusters of Redis end at 1,000 and those of Valkey at 2,000 nodes.
pub(super) const NODES_MAX: usize = 10_000;

/// When a node is to be looked at by the clock: at once if it has changed.
#[derive(Clone, Copy, Debug)]
struct Turn {
    key: NodeKey,
    at: Millis,
}

const AT_ONCE: Millis = Millis(i64::MIN);

#[derive(Clone, Debug)]
pub(super) struct Members {
    /// This node. It stands apart so that it is always there.
    pub me: Node,
    /// Ascending by key, and `turns`, `row` and `shown` in the same order. Those stand apart, so that a tick and a message read little memory.
    others: Vec<Node>,
    turns: Vec<Turn>,
    /// Fingerprints of the ids.
    row: Vec<u64>,
    /// How clients are told of each node, until it changes.
    shown: Vec<Option<Arc<RoutingNode>>>,
    ids: HashMap<NodeId, NodeKey>,
    /// All nodes, ascending by id.
    by_id: Vec<NodeKey>,
    next_key: NonZeroU32,
    owners: SlotTable<Option<NodeKey>>,
    /// Of the other nodes, until one of them changes.
    overview: OnceCell<Overview>,
    shares: RefCell<Shares>,
    orphans: OnceCell<Vec<NodeKey>>,
    /// Slots whose owner has stopped to claim them. It stays their owner until another node claims them.
    pub unclaimed: SlotSet,
    /// Slots that this node hands over, with the node that gets them.
    pub migrating: BTreeMap<Slot, NodeKey>,
    /// Slots that this node takes over, with the node that they come from.
    pub importing: BTreeMap<Slot, NodeKey>,
}

impl Members {
    pub fn new(my_id: NodeId, now: Millis) -> Members {
        let key = NodeKey(NonZeroU32::MIN);
        let mut me = Node::new(key, my_id, now);
        me.role = NodeRole::Primary;
        Members {
            me,
            others: Vec::new(),
            turns: Vec::new(),
            row: Vec::new(),
            shown: Vec::new(),
            ids: HashMap::from([(my_id, key)]),
            by_id: vec![key],
            next_key: NonZeroU32::MIN.saturating_add(1),
            owners: SlotTable::filled(None),
            overview: OnceCell::new(),
            shares: RefCell::default(),
            orphans: OnceCell::new(),
            unclaimed: SlotSet::new(),
            migrating: BTreeMap::new(),
            importing: BTreeMap::new(),
        }
    }

    pub const fn len(&self) -> usize {
        self.others.len() + 1
    }

    /// Adds a node with this id; `None` if there is no room or the id is taken.
    pub fn add(&mut self, id: NodeId, now: Millis) -> Option<&mut Node> {
        if self.len() >= NODES_MAX || self.ids.contains_key(&id) {
            return None;
        }
        let key = NodeKey(self.next_key);
        self.next_key = self.next_key.checked_add(1)?;
        self.enter_id(id, key);
        self.forget_share(self.others.len());
        self.shown.push(None);
        self.turns.push(Turn { key, at: AT_ONCE });
        self.row.push(id.fingerprint());
        self.others.push(Node::new(key, id, now));
        self.others.last_mut()
    }

    /// Removes a node other than this one, with all that refers to it.
    pub fn remove(&mut self, key: NodeKey) -> Option<Node> {
        let index = self.index_of(key)?;
        self.turns.remove(index);
        self.row.remove(index);
        let node = self.others.remove(index);
        self.shown.remove(index);
        self.ids.remove(&node.id);
        self.by_id.retain(|other| *other != key);
        for owner in self.owners.entries_mut().iter_mut().filter(|owner| **owner == Some(key)) {
            *owner = None;
        }
        for slot in node.slots.iter() {
            self.unclaimed.remove(slot);
        }
        self.migrating.retain(|_, to| *to != key);
        self.importing.retain(|_, from| *from != key);
        self.forget_overview();
        for (about, _) in &node.reports {
            if let Some(about) = self.index_of(*about).and_then(|index| self.others.get_mut(index))
            {
                about.reporters = about.reporters.saturating_sub(1);
            }
        }
        for other in self.others.iter_mut().chain([&mut self.me]) {
            other.reports.retain(|(about, _)| *about != key);
            if other.role == NodeRole::Replica(Some(key)) {
                other.role = NodeRole::Replica(None);
            }
        }
        Some(node)
    }

    /// Gives a node its true id. `false` if another node has it.
    pub fn rename(&mut self, key: NodeKey, id: NodeId) -> bool {
        if self.ids.contains_key(&id) {
            return false;
        }
        let Some(node) = self.get_mut(key) else { return false };
        let old = std::mem::replace(&mut node.id, id);
        if let Some(known) = self.index_of(key).and_then(|index| self.row.get_mut(index)) {
            *known = id.fingerprint();
        }
        self.ids.remove(&old);
        self.by_id.retain(|other| *other != key);
        self.enter_id(id, key);
        true
    }

    fn enter_id(&mut self, id: NodeId, key: NodeKey) {
        self.ids.insert(id, key);
        let is_before = |other: &NodeKey| self.get(*other).is_some_and(|node| node.id < id);
        self.by_id.insert(self.by_id.partition_point(is_before), key);
    }

    fn index_of(&self, key: NodeKey) -> Option<usize> {
        // Numbers follow one another where no node has gone.
        let guess = (key.0.get().checked_sub(self.turns.first()?.key.0.get())?) as usize;
        if self.turns.get(guess).is_some_and(|turn| turn.key == key) {
            return Some(guess);
        }
        self.turns.binary_search_by_key(&key, |turn| turn.key).ok()
    }

    pub fn get(&self, key: NodeKey) -> Option<&Node> {
        if key == self.me.key { Some(&self.me) } else { self.others.get(self.index_of(key)?) }
    }

    /// A node that changes. Signs of life have functions of their own: they come by the hundreds each second, and what follows from
    /// a change is not derived anew for them.
    pub fn get_mut(&mut self, key: NodeKey) -> Option<&mut Node> {
        if key == self.me.key {
            return Some(&mut self.me);
        }
        let index = self.index_of(key)?;
        self.forget_share(index);
        *self.shown.get_mut(index)? = None;
        self.in_turn_at_once(key)
    }

    /// The members as clients are told of them, ascending by id, each with its [place](Members::place).
    pub fn show(&mut self, settings: &Settings) -> Vec<(usize, Arc<RoutingNode>)> {
        let mut all = std::mem::take(&mut self.shown);
        let show = |node: &Node| {
            let primary = node.primary().and_then(|key| self.get(key)).map(|primary| primary.id);
            (!node.handshake).then(|| Arc::new(node.for_clients(settings, primary)))
        };
        for (shown, node) in all.iter_mut().zip(&self.others) {
            if shown.is_none() {
                *shown = show(node);
            }
        }
        // This node itself is changed anywhere.
        let me = show(&self.me);
        self.shown = all;
        let places = self.by_id.iter().filter_map(|key| self.place(*key));
        places.filter_map(|at| Some((at, self.shown.get(at).unwrap_or(&me).clone()?))).collect()
    }

    /// A place among all nodes, which is that of another node later.
    pub fn place(&self, key: NodeKey) -> Option<usize> {
        if key == self.me.key { Some(self.others.len()) } else { self.index_of(key) }
    }

    /// A node whose links change: what the nodes are together stays.
    pub fn get_linked_mut(&mut self, key: NodeKey) -> Option<&mut Node> {
        if key == self.me.key { Some(&mut self.me) } else { self.in_turn_at_once(key) }
    }

    fn in_turn_at_once(&mut self, key: NodeKey) -> Option<&mut Node> {
        let index = self.index_of(key)?;
        self.turns.get_mut(index)?.at = AT_ONCE;
        self.others.get_mut(index)
    }

    /// Something came from a node.
    pub fn hear(&mut self, key: NodeKey, now: Millis) {
        let Some(index) = self.index_of(key) else { return };
        let Some(node) = self.others.get_mut(index) else { return };
        node.data_received = Some(now);
        (node.refused, node.hung_up) = (None, None);
        if node.attempts > 0 {
            (node.attempts, node.connect_from) = (0, now);
            self.set_turn(key, AT_ONCE);
        }
    }

    /// A node reported its replication offset and its status.
    pub fn take_status(&mut self, key: NodeKey, header: &Header) {
        if let Some(node) = self.index_of(key).and_then(|index| self.others.get_mut(index)) {
            node.offset = Some(header.offset);
            node.status = header.status;
            node.stamp = header.roster;
            if header.replica_of.is_some() {
                node.replica_offset = node.offset;
            }
        }
    }

    /// See [`Node::granted`].
    pub fn set_granted(&mut self, key: NodeKey, granted: Option<Millis>) {
        if let Some(node) = self.index_of(key).and_then(|index| self.others.get_mut(index)) {
            node.granted = granted;
        }
    }

    /// A node has sent its notice. Its offset changes all the time, and gives a tick nothing to do.
    pub fn take_failover_notice(
        &mut self,
        key: NodeKey,
        notice: Option<FailoverNotice>,
        now: Millis,
    ) {
        let Some(node) = self.index_of(key).and_then(|index| self.others.get_mut(index)) else {
            return;
        };
        node.failover = notice;
        let lacks_majority = notice.is_some_and(|it| it.lacks_majority);
        if lacks_majority != node.without_majority.is_some() {
            node.without_majority = lacks_majority.then_some(now);
            self.set_turn(key, AT_ONCE);
        }
    }

    /// Another node has heard from this one later than anybody that was known.
    pub fn take_report_of_life(&mut self, key: NodeKey, at: Millis) {
        if let Some(node) = self.index_of(key).and_then(|index| self.others.get_mut(index)) {
            node.pong_received = Some(at);
        }
    }

    /// A node reports that another one is failing, or that it is not. Returns whether it said otherwise before.
    pub fn take_report(
        &mut self,
        about: NodeKey,
        reporter: NodeKey,
        failing: Option<Millis>,
    ) -> bool {
        let Some(about_index) = self.index_of(about) else { return false };
        let reporter = self.index_of(reporter).and_then(|index| self.others.get_mut(index));
        let Some(reports) = reporter.map(|node| &mut node.reports) else { return false };
        let more = match (reports.binary_search_by_key(&about, |(about, _)| *about), failing) {
            (Ok(index), Some(now)) => {
                if let Some((_, at)) = reports.get_mut(index) {
                    *at = now;
                }
                return false;
            }
            (Err(_), None) => return false,
            (Ok(index), None) => {
                reports.remove(index);
                -1
            }
            (Err(index), Some(now)) => {
                reports.insert(index, (about, now));
                1
            }
        };
        if let Some(node) = self.others.get_mut(about_index) {
            if let (0, Some(now)) = (node.reporters, failing) {
                node.reported_since = now;
            }
            node.reporters = node.reporters.saturating_add_signed(more);
        }
        true
    }

    /// When each node that reports this one as failing last did.
    pub fn reports_about(&self, key: NodeKey) -> impl Iterator<Item = Millis> {
        self.others.iter().filter_map(move |node| {
            let index = node.reports.binary_search_by_key(&key, |(about, _)| *about).ok()?;
            node.reports.get(index).map(|(_, at)| *at)
        })
    }

    /// Forgets the reports of a node's failure that are older than `oldest`.
    pub fn forget_reports(&mut self, about: NodeKey, oldest: Millis) {
        if self.get(about).is_none_or(|node| node.reported_since >= oldest) {
            return;
        }
        let mut gone = 0;
        for node in &mut self.others {
            if let Ok(index) = node.reports.binary_search_by_key(&about, |(about, _)| *about)
                && node.reports.get(index).is_some_and(|(_, at)| *at < oldest)
            {
                node.reports.remove(index);
                gone += 1;
            }
        }
        if let Some(node) = self.index_of(about).and_then(|index| self.others.get_mut(index)) {
            node.reporters = node.reporters.saturating_sub(gone);
        }
    }

    /// A node was asked for a sign of life.
    pub fn await_answer(&mut self, key: NodeKey, now: Millis) {
        if let Some(node) = self.in_turn_at_once(key) {
            node.ping_sent.get_or_insert(now);
        }
    }

    /// A node has answered. `confirms`: a ping that was sent after this node began to rejoin, and without an objection.
    pub fn take_answer(&mut self, key: NodeKey, now: Millis, confirms: bool) {
        if self.get(key).is_some_and(|node| node.heard != confirms)
            && let Some(index) = self.index_of(key)
        {
            self.forget_share(index);
        }
        if let Some(node) = self.in_turn_at_once(key) {
            node.heard = confirms;
            node.meet = false;
            node.ping_sent = None;
            node.has_answered_here = true;
            node.pong_received = Some(now);
        }
    }

    /// The nodes that are to be looked at until `end`: those that have changed, and those whose time comes.
    pub fn in_turn(&self, end: Millis) -> impl Iterator<Item = &Node> {
        let due = self.turns.iter().zip(&self.others).filter(move |(turn, _)| turn.at <= end);
        due.map(|(_, node)| node)
    }

    /// A node need not be looked at before `at` unless it changes.
    pub fn set_turn(&mut self, key: NodeKey, at: Millis) {
        if let Some(turn) = self.index_of(key).and_then(|index| self.turns.get_mut(index)) {
            turn.at = at;
        }
    }

    /// All nodes are to be looked at: what their time depends on has changed.
    pub fn all_in_turn(&mut self) {
        self.turns.iter_mut().for_each(|turn| turn.at = AT_ONCE);
    }

    fn forget_share(&mut self, index: usize) {
        self.shares.get_mut().forget(index);
        self.overview.take();
        self.orphans.take();
    }

    fn forget_overview(&mut self) {
        self.shares.take();
        self.overview.take();
        self.orphans.take();
    }

    /// Other primaries that no other node replicates any more.
    pub fn orphans(&self) -> &[NodeKey] {
        let find = || self.shares.borrow_mut().orphans(&self.others, |key| self.index_of(key));
        self.orphans.get_or_init(find)
    }

    /// What the other nodes are together.
    pub fn overview(&self) -> &Overview {
        self.overview.get_or_init(|| {
            let sum = self.shares.borrow_mut().sum(&self.others).clone();
            debug_assert_eq!(sum, *Shares::default().sum(&self.others));
            sum
        })
    }

    /// The nodes that every heartbeat tells of.
    pub fn lost(&self) -> impl Iterator<Item = &Node> {
        self.overview().lost.iter().filter_map(|place| self.others.get(*place))
    }

    pub fn key_of(&self, id: NodeId) -> Option<NodeKey> {
        self.ids.get(&id).copied()
    }

    /// The same for one id after the other, which mostly have the order of the nodes here: `place` is behind the one before.
    pub fn next_key_of(&self, id: NodeId, place: &mut usize) -> Option<NodeKey> {
        /// So many are cheaper to compare than one is to look up.
        const NEAR: usize = 16;
        let fingerprint = id.fingerprint();
        let mut near = self.row.iter().skip(*place).take(NEAR);
        let index = near.position(|known| *known == fingerprint).map(|distance| *place + distance);
        let node = index.and_then(|index| self.others.get(index)).filter(|node| node.id == id);
        if let (Some(index), Some(node)) = (index, node) {
            *place = index + 1;
            return Some(node.key);
        }
        let key = self.key_of(id)?;
        *place = self.index_of(key).map_or(*place, |index| index + 1);
        Some(key)
    }

    /// The node with this id, as a user typed it.
    pub fn find(&self, id: &str) -> Option<&Node> {
        self.get(self.key_of(NodeId::parse(id.as_bytes())?)?)
    }

    /// All nodes, ascending by id.
    pub fn by_id(&self) -> impl Iterator<Item = &Node> {
        self.by_id.iter().filter_map(|key| self.get(*key))
    }

    /// All others, in an order that does not change.
    pub fn others(&self) -> impl ExactSizeIterator<Item = &Node> + Clone {
        self.others.iter()
    }

    pub fn others_mut(&mut self) -> impl Iterator<Item = &mut Node> {
        self.forget_overview();
        self.all_in_turn();
        self.shown.fill(None);
        self.others.iter_mut()
    }

    pub fn other_keys(&self) -> Vec<NodeKey> {
        self.turns.iter().map(|turn| turn.key).collect()
    }

    pub fn all(&self) -> impl Iterator<Item = &Node> {
        std::iter::once(&self.me).chain(&self.others)
    }

    /// The replicas of a node, ascending by id: clients and redis-cli compare what several nodes answer.
    pub fn replicas_of(&self, primary: NodeKey) -> impl Iterator<Item = &Node> {
        let mut replicas = self.shares.borrow_mut().replicas(&self.others, primary);
        replicas.extend(Some(&self.me).filter(|me| me.primary() == Some(primary)));
        replicas.sort_unstable_by_key(|node| node.id);
        replicas.into_iter()
    }

    /// The primary of this node's shard: itself, or the node that it follows.
    pub fn my_primary(&self) -> Option<&Node> {
        if self.me.is_primary() { Some(&self.me) } else { self.get(self.me.primary()?) }
    }

    pub fn owner(&self, slot: Slot) -> Option<NodeKey> {
        self.owners[slot]
    }

    /// The owner of each slot.
    pub fn owners(&self) -> &[Option<NodeKey>] {
        self.owners.entries()
    }

    /// Makes `new` the owner of `slot`, or leaves it without one.
    pub fn assign(&mut self, slot: Slot, new: Option<NodeKey>) {
        if let Some(old) = self.owner(slot)
            && let Some(node) = self.get_mut(old)
        {
            node.slots.remove(slot);
        }
        let new = new.filter(|key| self.get(*key).is_some());
        self.owners[slot] = new;
        if let Some(node) = new.and_then(|key| self.get_mut(key)) {
            node.slots.insert(slot);
        }
        self.unclaimed.remove(slot);
    }

    /// Takes all slots from a node.
    pub fn release_slots(&mut self, key: NodeKey) {
        let Some(node) = self.get(key) else { return };
        for slot in node.slots.iter().collect::<Vec<_>>() {
            self.assign(slot, None);
        }
    }

    /// Number of voters.
    pub fn voters(&self) -> usize {
        self.overview().voters + usize::from(self.me.is_voter())
    }

    /// Votes that make a majority.
    pub fn quorum(&self) -> usize {
        self.voters() / 2 + 1
    }

    /// The greatest epoch of any node.
    pub fn epoch_max(&self) -> u64 {
        self.all().map(|node| node.config_epoch).max().unwrap_or(0)
    }
}
