//! The steps that change a cluster's layout, and a plan under construction. It must never do I/O.

use std::rc::Rc;

use larder_cluster::layout::{Health, Layout, Node, Role, ranges_text};
use larder_cluster::{NodeId, SlotSet};

use super::weights::Weights;

/// One change of the layout. Taking a step twice does no harm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Gives a primary slots that have no owner.
    Assign {
        /// The new owner.
        node: NodeId,
        /// The slots.
        slots: SlotSet,
    },
    /// Introduces these nodes and the other members to each other.
    Join(Vec<NodeId>),
    /// Makes a node without slots a replica.
    Replicate {
        /// The replica.
        node: NodeId,
        /// Its new primary.
        primary: NodeId,
    },
    /// Makes a replica an empty primary, so that it can begin a new shard.
    Detach(NodeId),
    /// Moves slots with their keys to another shard.
    Move {
        /// The source.
        from: NodeId,
        /// The target.
        to: NodeId,
        /// The slots.
        slots: SlotSet,
    },
    /// Completes a key-by-key move that was interrupted.
    Complete {
        /// The source.
        from: NodeId,
        /// The target.
        to: NodeId,
        /// The open slots.
        slots: SlotSet,
    },
    /// Closes slots on a node that takes no part in their move. Keys that it holds go to the owner.
    Close {
        /// The node with the leftover marks.
        node: NodeId,
        /// The open slots.
        slots: SlotSet,
    },
    /// Makes a replica the primary of its shard.
    FailOver(NodeId, FailoverMode),
    /// Makes all other nodes forget these.
    Forget(Vec<NodeId>),
}

/// The forms of CLUSTER FAILOVER.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverMode {
    /// The primary pauses writes until the replica has all of them.
    Coordinated,
    /// An election without the primary.
    Force,
    /// No election.
    Takeover,
}

/// Steps, and the layout that they lead to.
#[derive(Clone, Debug)]
pub struct Draft {
    /// The layout after all steps.
    pub layout: Layout,
    /// The steps in their order.
    pub steps: Vec<Step>,
    /// What is known about the slots and the nodes.
    pub weights: Rc<Weights>,
    /// A change of the set of shards may have been interrupted, so unequal shares need not be intended.
    pub is_resizing: bool,
    /// Working replicas may change shards if they are too small for their primaries.
    pub regroups: bool,
}

impl Draft {
    /// A plan without steps.
    #[must_use]
    pub fn new(layout: Layout) -> Draft {
        let is_resizing = layout.nodes.iter().any(|node| node.is_resizing);
        Draft { layout, steps: Vec::new(), weights: Rc::default(), is_resizing, regroups: false }
    }

    /// Whether a step moves slots.
    #[must_use]
    pub fn has_moves(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Move { .. }))
    }

    /// Appends a step.
    pub fn push(&mut self, step: Step) {
        step.apply(&mut self.layout);
        self.steps.push(step);
    }

    /// The slots of a node after the steps so far.
    #[must_use]
    pub fn slots(&self, id: NodeId) -> SlotSet {
        self.layout.node(id).map(|node| node.slots.clone()).unwrap_or_default()
    }

    /// The primaries that own slots after the steps so far.
    #[must_use]
    pub fn owners(&self) -> Vec<NodeId> {
        self.layout.owners().map(|node| node.id).collect()
    }
}

impl Step {
    /// Changes a layout as the step changes the cluster.
    pub fn apply(&self, layout: &mut Layout) {
        match self {
            Step::Assign { node, slots } => give(layout, *node, slots),
            Step::Move { to, slots, .. } | Step::Complete { to, slots, .. } => {
                give(layout, *to, slots);
                close(layout, slots);
            }
            Step::Close { slots, .. } => close(layout, slots),
            // The new nodes get the cluster's settings.
            Step::Join(ids) => {
                let unsharded = layout.unsharded();
                let new = layout.nodes.iter_mut().filter(|node| ids.contains(&node.id));
                for databases in new.filter_map(|node| node.databases.as_mut()) {
                    databases.unsharded = unsharded;
                }
            }
            Step::Replicate { node, primary } => {
                layout.set_primary(*node, *primary);
                if let Some(node) = layout.node_mut(*node) {
                    node.health = Health::Up;
                }
            }
            Step::Detach(node) => {
                if let Some(node) = layout.node_mut(*node) {
                    (node.role, node.health, node.is_full) = (Role::Primary, Health::Up, false);
                    node.unevictable = None;
                }
            }
            Step::FailOver(replica, _) => layout.fail_over(*replica),
            Step::Forget(ids) => layout.nodes.retain(|node| !ids.contains(&node.id)),
        }
    }

    /// The step as an order in plain words. `layout` provides addresses and zones.
    #[must_use]
    pub fn describe(&self, layout: &Layout) -> String {
        let name = |id: &NodeId| match layout.node(*id).and_then(|node| node.zone.as_ref()) {
            Some(zone) => format!("{} ({zone})", layout.name(*id)),
            None => layout.name(*id),
        };
        let count = |slots: &SlotSet| match slots.len() {
            1 => format!("slot {}", ranges_text(slots)),
            count => format!("{count} slots ({})", ranges_text(slots)),
        };
        match self {
            Step::Assign { node, slots } => format!("Assign {} to {}", count(slots), name(node)),
            Step::Join(ids) => format!("Join {} to the cluster", layout.names(ids)),
            Step::Replicate { node, primary } => {
                format!("Make {} a replica of {}", name(node), name(primary))
            }
            Step::Detach(node) => format!("Make the replica {} an empty primary", name(node)),
            Step::Move { from, to, slots } => {
                format!("Move {} from {} to {}", count(slots), name(from), name(to))
            }
            Step::Complete { from, to, slots } => {
                format!("Complete the move of {} from {} to {}", count(slots), name(from), name(to))
            }
            Step::Close { node, slots } => {
                format!("Close {} on {}, keeping all keys", count(slots), name(node))
            }
            Step::FailOver(replica, mode) => {
                let how = match mode {
                    FailoverMode::Coordinated => "",
                    FailoverMode::Force => ", without waiting for the old primary",
                    FailoverMode::Takeover => ", without an election",
                };
                format!("Make {} the primary of its shard{how}", name(replica))
            }
            Step::Forget(ids) => format!("Remove {} from the cluster", layout.names(ids)),
        }
    }
}

/// Whether a node will be there to hold data.
pub(super) fn stays(node: &Node, old: &[NodeId]) -> bool {
    !old.contains(&node.id) && !node.health.is_down() && !node.is_witness
}

fn give(layout: &mut Layout, owner: NodeId, slots: &SlotSet) {
    for node in &mut layout.nodes {
        if node.id == owner {
            node.slots = node.slots.union(slots);
        } else if node.slots.intersects(slots) {
            node.slots = node.slots.difference(slots);
            (node.is_full, node.unevictable) = (false, None);
        }
    }
}

fn close(layout: &mut Layout, slots: &SlotSet) {
    layout.moves.retain_mut(|open| {
        open.slots = open.slots.difference(slots);
        !open.slots.is_empty()
    });
}
