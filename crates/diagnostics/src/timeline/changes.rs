//! Failovers, slot moves and failures, as the differences between two observations.

use std::collections::BTreeMap;
use std::sync::Arc;

use larder_base::Slot;
use larder_cluster::layout::{Address, ranges_text};
use larder_cluster::routing::{ClusterState, RoutingNode, RoutingTable};
use larder_cluster::{NodeId, SlotSet};

use super::{Event, Kind, Timeline};

/// Moves between the same nodes are one event while they follow each other within this time.
const SAME_MOVE_MS: u64 = 60_000;
const HEALTH: &str = "health";

/// The roles of the nodes and the owners of the slots, at one moment.
#[derive(Clone, Debug)]
pub enum Topology {
    /// The routing table of a cluster node.
    Cluster(Arc<RoutingTable>),
    /// The links of a server that is not in cluster mode.
    Standalone {
        /// Its primary, and whether it is in sync with it.
        primary: Option<(Address, bool)>,
        /// The replicas that are in sync with it.
        replicas: Vec<Address>,
    },
}

/// The nodes that do not answer this one. The routing table lacks those that are only suspected, and counts loading ones as failed.
#[derive(Default)]
pub struct Silence {
    /// Each with whether a majority agrees that it has failed.
    pub nodes: Vec<(NodeId, bool)>,
    /// This node reaches a majority, which will soon decide on a suspected node.
    pub has_majority: bool,
}

/// The aspect of the events in which a node fails and comes back.
pub(super) fn health_of(node: NodeId) -> String {
    format!("{HEALTH} {node}")
}

impl Timeline {
    /// Records what has changed since the last observation.
    pub fn observe(&mut self, topology: Topology, silence: &Silence, now_ms: u64) {
        let last = self.last.replace(topology.clone());
        let mut changes = Changes { timeline: self, now_ms };
        match (last, topology) {
            // The table of a node that has not read nodes.conf yet is empty.
            (Some(Topology::Cluster(old)), Topology::Cluster(new)) if !old.nodes.is_empty() => {
                changes.compare_health(&old, &new, silence);
                if !Arc::ptr_eq(&old, &new) {
                    changes.compare_tables(&old, &new);
                }
            }
            (_, Topology::Cluster(new)) => {
                let failed = new.nodes.iter().filter(|node| node.is_failed);
                self.down = failed.map(|node| node.id).collect();
            }
            (None, _) => {}
            (
                Some(Topology::Standalone { primary: old, replicas: before }),
                Topology::Standalone { primary: new, replicas: after },
            ) => {
                changes.compare_primaries(old, new);
                for replica in before.iter().filter(|replica| !after.contains(replica)) {
                    changes.add(Kind::Failure, format!("Replica {replica} disconnected."));
                }
                for replica in after.iter().filter(|replica| !before.contains(replica)) {
                    changes.add(Kind::Recovery, format!("Replica {replica} connected."));
                }
            }
            (Some(_), _) => unreachable!("cluster mode cannot change while a server runs"),
        }
    }
}

/// The changes of one observation.
struct Changes<'t> {
    timeline: &'t mut Timeline,
    now_ms: u64,
}

impl Changes<'_> {
    fn add(&mut self, kind: Kind, text: String) {
        self.timeline.add(Event::new(kind, text), self.now_ms);
    }

    /// Adds an event that the other nodes record too. `aspect` of `subject` has got a new `state`.
    fn add_fact(&mut self, kind: Kind, text: String, [aspect, subject, state]: [&str; 3]) {
        let fact = Some((format!("{aspect} {subject}"), state.to_owned()));
        self.timeline.add(Event { fact, ..Event::new(kind, text) }, self.now_ms);
    }

    fn add_of_node(&mut self, kind: Kind, node: &RoutingNode, aspect: &str, what: &str) {
        let text = format!("Node {} {what}.", name(node));
        self.add_fact(kind, text, [aspect, node.id.as_str(), what]);
    }

    fn compare_primaries(&mut self, old: Option<(Address, bool)>, new: Option<(Address, bool)>) {
        let (kind, what) = match (old, new) {
            (old, new) if old == new => return,
            (_, None) => (Kind::Failover, "became a primary".to_owned()),
            (Some((old, _)), Some((new, true))) if old == new => {
                (Kind::Recovery, format!("is in sync with {new}"))
            }
            (Some((old, _)), Some((new, false))) if old == new => {
                (Kind::Failure, format!("lost its link to the primary {new}"))
            }
            (_, Some((new, _))) => (Kind::Failover, format!("became a replica of {new}")),
        };
        self.add(kind, format!("Node {{node}} {what}."));
    }

    /// Without a majority no node is ever declared as failed, so this node's own suspicion counts then.
    fn compare_health(&mut self, old: &RoutingTable, new: &RoutingTable, silence: &Silence) {
        self.timeline.down.retain(|id| new.node(*id).is_some());
        for node in &new.nodes {
            let is_agreed = silence.nodes.iter().find(|it| it.0 == node.id).map(|it| it.1);
            match (self.timeline.down.contains(&node.id), is_agreed) {
                (true, None) if !node.is_failed => {
                    self.timeline.down.remove(&node.id);
                    self.add_of_node(Kind::Recovery, node, HEALTH, "is back");
                }
                (false, Some(is_agreed)) if is_agreed || !silence.has_majority => {
                    self.timeline.down.insert(node.id);
                    let text = match is_agreed {
                        true => format!("Node {} failed.", name(node)),
                        false => format!("Node {} stopped answering {{node}}.", name(node)),
                    };
                    // A node that joins later learns of old failures.
                    if old.node(node.id).is_some() {
                        self.add_fact(Kind::Failure, text, [HEALTH, node.id.as_str(), "failed"]);
                    }
                }
                _ => {}
            }
        }
    }

    /// Changes that fall into one observation are recorded in the order in which they cause each other.
    fn compare_tables(&mut self, old: &RoutingTable, new: &RoutingTable) {
        for node in new.nodes.iter().filter(|node| old.node(node.id).is_none()) {
            self.add_of_node(Kind::Change, node, "member", "joined the cluster");
        }
        if old.state == ClusterState::Ok && new.state != ClusterState::Ok {
            let text = "Node {node} sees the cluster as down.".to_owned();
            self.add_fact(Kind::Failure, text, ["state", "cluster", "down"]);
        }
        self.compare_owners(old, new);
        for node in &old.nodes {
            let (aspect, what) = match new.node(node.id) {
                None => ("member", "left the cluster"),
                Some(after) if after.is_replica && !node.is_replica => ("role", "became a replica"),
                Some(_) => continue,
            };
            self.add_of_node(Kind::Change, node, aspect, what);
        }
        if old.state != ClusterState::Ok && new.state == ClusterState::Ok {
            let text = "Node {node} sees the cluster as up.".to_owned();
            self.add_fact(Kind::Recovery, text, ["state", "cluster", "up"]);
        }
    }

    fn compare_owners(&mut self, old: &RoutingTable, new: &RoutingTable) {
        let mut changes: BTreeMap<_, SlotSet> = BTreeMap::new();
        for slot in (0..).map_while(Slot::new) {
            let [from, to] = [old, new].map(|table| table.owner(slot).map(|owner| owner.id));
            if from != to {
                changes.entry((from, to)).or_default().insert(slot);
            }
        }
        for ((from, to), slots) in changes {
            let which = slots_text(&slots);
            match (from.and_then(|id| old.node(id)), to.and_then(|id| new.node(id))) {
                (from, Some(to)) if is_failover(old, from, to) => {
                    let from = from.map(|from| format!(" from {}", name(from))).unwrap_or_default();
                    let text = format!("{} took over {which}{from}.", name(to));
                    self.add_fact(Kind::Failover, text, ["role", to.id.as_str(), "primary"]);
                }
                (Some(from), Some(to)) => self.add_move(from, to, slots),
                (None, Some(to)) => {
                    self.add_of_node(Kind::Change, to, "slots", &format!("got {which}"));
                }
                (_, None) => {
                    let text = format!("No node owns {which} any more.");
                    self.add_fact(Kind::Failure, text, ["owner", &which, "none"]);
                }
            }
        }
    }

    fn add_move(&mut self, from: &RoutingNode, to: &RoutingNode, mut slots: SlotSet) {
        let events = &mut self.timeline.events;
        let continued = events.iter().rposition(|event| {
            self.now_ms.saturating_sub(event.time_ms) <= SAME_MOVE_MS
                && event.moved.as_ref().is_some_and(|(a, b, _)| (*a, *b) == (from.id, to.id))
        });
        if let Some((_, _, earlier)) = continued.and_then(|at| events.remove(at)?.moved) {
            slots = slots.union(&earlier);
        }
        let text = format!("{} handed {} to {}.", name(from), slots_text(&slots), name(to));
        let fact = Some((format!("move {} {}", from.id, to.id), String::new()));
        let moved = Some((from.id, to.id, Box::new(slots)));
        self.timeline.add(Event { fact, moved, ..Event::new(Kind::Move, text) }, self.now_ms);
    }
}

/// Whether `to` has succeeded the owner of some slots, which was `from` in the `old` table. News of a replica's promotion can arrive
/// before its claim to the slots, so its former role alone does not tell.
fn is_failover(old: &RoutingTable, from: Option<&RoutingNode>, to: &RoutingNode) -> bool {
    let shard = from.and_then(|from| from.shard);
    let before = old.node(to.id);
    before.is_some_and(|node| node.is_replica)
        || shard.is_some() && (shard == to.shard || shard == before.and_then(|node| node.shard))
}

/// A node that has met no other does not know its own address.
fn name(node: &RoutingNode) -> String {
    let address = Address::new(&node.host, node.ports.choose(false));
    if address.is_known() { address.to_string() } else { format!("{:.8}", node.id.as_str()) }
}

/// Scattered slots are only counted, because their list could take kilobytes.
fn slots_text(slots: &SlotSet) -> String {
    const RANGES_MAX: usize = 8;
    match slots.len() {
        1 => format!("slot {}", ranges_text(slots)),
        count if slots.ranges().count() > RANGES_MAX => format!("{count} slots"),
        _ => format!("slots {}", ranges_text(slots)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_links_of_a_standalone_server_are_recorded() {
        let replica_of = |is_up: Option<bool>| Topology::Standalone {
            primary: is_up.map(|is_up| (Address::new("a", 1), is_up)),
            replicas: Vec::new(),
        };
        let mut timeline = Timeline::default();
        for link in [None, None, Some(false), Some(true), Some(true), Some(false), None] {
            timeline.observe(replica_of(link), &Silence::default(), 0);
        }
        let kinds: Vec<Kind> = timeline.events.iter().map(|event| event.kind).collect();
        assert_eq!(kinds, [Kind::Failover, Kind::Recovery, Kind::Failure, Kind::Failover]);
    }
}
