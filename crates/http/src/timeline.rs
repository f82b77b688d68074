//! Failovers, slot moves and failures as this node saw them. Events are the differences between two observations.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use larder_base::Slot;
use larder_cluster::layout::{Address, ranges_text};
use larder_cluster::routing::{ClusterState, RoutingNode, RoutingTable};
use larder_cluster::{NodeId, SlotSet};
use serde::Serialize;

/// Older events are forgotten.
const EVENTS_MAX: usize = 200;
/// Moves between the same nodes are one event while they follow each other within this time.
const SAME_MOVE_MS: u64 = 60_000;

/// Who serves what, at one moment.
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

/// One line of the timeline.
#[derive(Clone, Debug, Serialize)]
pub struct Event {
    time_ms: u64,
    kind: Kind,
    text: String,
    /// The source, the target and all slots of a move so far.
    #[serde(skip)]
    moved: Option<(NodeId, NodeId, SlotSet)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Failover,
    Move,
    Failure,
    Recovery,
    Change,
}

/// The events since the start of this node, newest first.
#[derive(Default)]
pub struct Timeline {
    last: Option<Topology>,
    events: VecDeque<Event>,
    time_ms: u64,
}

impl Timeline {
    /// All events, newest first.
    pub fn events(&self) -> Vec<Event> {
        self.events.iter().cloned().collect()
    }

    /// Records what has changed since the last observation.
    pub fn observe(&mut self, topology: Topology, time_ms: u64) {
        self.time_ms = time_ms;
        match (self.last.replace(topology.clone()), topology) {
            (None, _) => self.add(Kind::Change, "This node started.".to_owned()),
            // The table of a node that has not read nodes.conf yet is empty.
            (Some(Topology::Cluster(old)), Topology::Cluster(new)) => {
                if !Arc::ptr_eq(&old, &new) && !old.nodes.is_empty() {
                    self.compare_tables(&old, &new);
                }
            }
            (
                Some(Topology::Standalone { primary: old, replicas: before }),
                Topology::Standalone { primary: new, replicas: after },
            ) => {
                self.compare_primaries(old, new);
                for replica in before.iter().filter(|replica| !after.contains(replica)) {
                    self.add(Kind::Failure, format!("Replica {replica} disconnected."));
                }
                for replica in after.iter().filter(|replica| !before.contains(replica)) {
                    self.add(Kind::Recovery, format!("Replica {replica} is in sync."));
                }
            }
            (Some(_), _) => unreachable!("cluster mode cannot change while a server runs"),
        }
    }

    fn add(&mut self, kind: Kind, text: String) {
        self.push(Event { time_ms: self.time_ms, kind, text, moved: None });
    }

    fn push(&mut self, event: Event) {
        self.events.push_front(event);
        self.events.truncate(EVENTS_MAX);
    }

    fn compare_primaries(&mut self, old: Option<(Address, bool)>, new: Option<(Address, bool)>) {
        let (kind, text) = match (old, new) {
            (old, new) if old == new => return,
            (_, None) => (Kind::Failover, "This server became a primary.".to_owned()),
            (Some((old, _)), Some((new, true))) if old == new => {
                (Kind::Recovery, format!("This replica is in sync with {new}."))
            }
            (Some((old, _)), Some((new, false))) if old == new => {
                (Kind::Failure, format!("The link to the primary {new} broke."))
            }
            (_, Some((new, _))) => {
                (Kind::Failover, format!("This server became a replica of {new}."))
            }
        };
        self.add(kind, text);
    }

    /// Changes that fall into one observation are recorded in the order in which they cause each other.
    fn compare_tables(&mut self, old: &RoutingTable, new: &RoutingTable) {
        for node in &new.nodes {
            let (kind, what) = match old.node(node.id).map(|before| before.is_failed) {
                None => (Kind::Change, "joined the cluster"),
                Some(false) if node.is_failed => (Kind::Failure, "failed"),
                Some(true) if !node.is_failed => (Kind::Recovery, "is back"),
                Some(_) => continue,
            };
            self.add(kind, format!("Node {} {what}.", name(node)));
        }
        if old.state == ClusterState::Ok && new.state != ClusterState::Ok {
            self.add(Kind::Failure, "This node sees the cluster as down.".to_owned());
        }
        self.compare_owners(old, new);
        for node in &old.nodes {
            let what = match new.node(node.id) {
                None => "left the cluster",
                Some(after) if after.is_replica && !node.is_replica => "became a replica",
                Some(_) => continue,
            };
            self.add(Kind::Change, format!("Node {} {what}.", name(node)));
        }
        if old.state != ClusterState::Ok && new.state == ClusterState::Ok {
            self.add(Kind::Recovery, "This node sees the cluster as up.".to_owned());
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
            let was_replica = to.and_then(|id| old.node(id)).is_some_and(|node| node.is_replica);
            let which = slots_text(&slots);
            match (from.and_then(|id| old.node(id)), to.and_then(|id| new.node(id))) {
                (from, Some(to)) if was_replica => {
                    let from = from.map(|from| format!(" from {}", name(from))).unwrap_or_default();
                    self.add(Kind::Failover, format!("{} took over {which}{from}.", name(to)));
                }
                (Some(from), Some(to)) => self.add_move(from, to, slots),
                (None, Some(to)) => {
                    self.add(Kind::Change, format!("Node {} got {which}.", name(to)))
                }
                (_, None) => self.add(Kind::Failure, format!("No node owns {which} any more.")),
            }
        }
    }

    fn add_move(&mut self, from: &RoutingNode, to: &RoutingNode, mut slots: SlotSet) {
        let continued = self.events.iter().position(|event| {
            self.time_ms.saturating_sub(event.time_ms) <= SAME_MOVE_MS
                && event.moved.as_ref().is_some_and(|(a, b, _)| (*a, *b) == (from.id, to.id))
        });
        if let Some((_, _, earlier)) = continued.and_then(|at| self.events.remove(at)?.moved) {
            slots = slots.union(&earlier);
        }
        let text = format!("{} handed {} to {}.", name(from), slots_text(&slots), name(to));
        let moved = Some((from.id, to.id, slots));
        self.push(Event { time_ms: self.time_ms, kind: Kind::Move, text, moved });
    }
}

/// A node that has met no other does not know its own address.
fn name(node: &RoutingNode) -> String {
    let address = Address::new(&node.host, node.ports.choose(false));
    if address.is_known() { address.to_string() } else { format!("{:.8}", node.id.as_str()) }
}

fn slots_text(slots: &SlotSet) -> String {
    format!("{} {}", if slots.len() == 1 { "slot" } else { "slots" }, ranges_text(slots))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_links_of_a_standalone_server_are_recorded_and_old_events_forgotten() {
        let address = || Address::new("a", 1);
        let replica_of = |is_up: Option<bool>| Topology::Standalone {
            primary: is_up.map(|is_up| (address(), is_up)),
            replicas: Vec::new(),
        };
        let mut timeline = Timeline::default();
        for link in [None, None, Some(false), Some(true), Some(true), Some(false), None] {
            timeline.observe(replica_of(link), 0);
        }
        let kinds: Vec<Kind> = timeline.events.iter().rev().map(|event| event.kind).collect();
        assert_eq!(
            kinds,
            [Kind::Change, Kind::Failover, Kind::Recovery, Kind::Failure, Kind::Failover]
        );
        for round in 0..=EVENTS_MAX {
            let replicas = vec![address(); 1 - round % 2];
            timeline.observe(Topology::Standalone { primary: None, replicas }, 0);
        }
        assert_eq!(timeline.events.len(), EVENTS_MAX);
        assert_eq!(timeline.events[0].text, "Replica a:1 is in sync.");
    }
}
