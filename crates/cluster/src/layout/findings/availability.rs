//! The findings about slots that are not served, and about losses that the cluster would not survive.

use super::{Find, Kind, Verdict, slots_text};
use crate::NodeId;
use crate::layout::{Domain, Health, Layout, Loss, Node, Share, WorkKind};

pub(super) const KINDS: &[Kind] = &[
    Kind {
        name: "unassigned_slots",
        verdict: Verdict::Down,
        meaning: "No node owns some slots.",
        cure: "Run `larder cluster fix`. If the cluster is new, form it with `larder cluster apply`.",
        find: Find::Once(|layout| {
            let slots = layout.unassigned();
            (!layout.is_standalone && !slots.is_empty())
                .then(|| format!("No node owns {}.", slots_text(&slots)))
        }),
    },
    Kind {
        name: "no_majority",
        verdict: Verdict::Down,
        meaning: "Too few keepers answer, or too few primaries in a cluster without keepers. No failover is possible.",
        cure: "Start the missing nodes. If they are gone for good, run `larder cluster fix`, as [Recovery](../operate/recovery.md) describes.",
        find: Find::Once(Layout::lost_majority),
    },
    Kind {
        name: "shard_down",
        verdict: Verdict::Down,
        meaning: "A primary does not answer, is loading or refuses requests, and no replica has taken over.",
        cure: "Wait for the failover or the load. If the shard stays down, start its nodes, or run `larder cluster fix`.",
        find: Find::Many(|layout| {
            let down = layout
                .owners()
                .filter(|node| !node.health.is_working() && !is_effect(layout, node));
            down.map(|node| layout.shard_down(node.id)).collect()
        }),
    },
    Kind {
        name: "node_down",
        verdict: Verdict::AtRisk,
        meaning: "A node without slots, such as a replica, does not answer.",
        cure: "Start the node, or replace it with `larder cluster apply`.",
        find: Find::Node(|node| {
            (node.health.is_down() && !node.owns_slots()).then(|| absence(node))
        }),
    },
    Kind {
        name: "node_unknown",
        verdict: Verdict::AtRisk,
        meaning: "A node could not be inspected.",
        cure: "Check that your login works on that node, and that you can reach its address.",
        find: Find::Node(|node| {
            (node.health == Health::Unknown)
                .then(|| format!("Node {} could not be inspected.", node.name()))
        }),
    },
    Kind {
        name: "stuck_worker",
        verdict: Verdict::AtRisk,
        meaning: "A worker of a node has not answered for a node timeout, so its clients get no replies.",
        cure: "With keepers, a replica that is in sync takes over from such a primary. Look for a hanging disk or for swapping, and restart the node.",
        find: Find::Field("stuck_worker_ms", |node, ms| {
            format!("A worker of node {node} has not answered for {} ms.", ms.escape_debug())
        }),
    },
    Kind {
        name: "busy_script",
        verdict: Verdict::AtRisk,
        meaning: "A script has had other clients refused with `BUSY` for a node timeout.",
        cure: "`SCRIPT KILL` ends a script that has not written. Otherwise `larder cluster failover --force` discards its writes.",
        find: Find::Field("busy_script_ms", |node, ms| {
            format!(
                "A script on node {node} has had other clients refused with BUSY for {} ms.",
                ms.escape_debug()
            )
        }),
    },
    Kind {
        name: "uncallable",
        verdict: Verdict::AtRisk,
        meaning: "The calls of a node get out, but most keepers and all its replicas cannot call it.",
        cure: "Open its ports in the firewall.",
        find: Find::Field("cluster_uncallable", |node, _| {
            format!(
                "The other nodes cannot call node {node}. Check the firewall in front of its ports."
            )
        }),
    },
    Kind {
        name: "replica_never_synced",
        verdict: Verdict::AtRisk,
        meaning: "A replica has not synced with its primary since it started.",
        cure: "If no load or sync is running, read its log. Check `masterauth`, TLS and the firewall.",
        find: Find::Node(|node| {
            (is_unready_replica(node) && node.has_never_synced).then(|| {
                format!(
                    "Replica {} has not synced with its primary since it started. If no load or sync is running, its log tells why.",
                    node.name()
                )
            })
        }),
    },
    Kind {
        name: "one_copy",
        verdict: Verdict::AtRisk,
        meaning: "In no-loss mode, a primary has no replica in sync.",
        cure: "Start or add a replica of that shard.",
        find: Find::Many(|layout| {
            if !layout.is_no_loss || is_down(layout) {
                return Vec::new();
            }
            let is_copy = |node: &Node| node.is_member && !node.health.is_down();
            let alone = layout.owners().filter(|owner| !layout.replicas_of(owner.id).any(is_copy));
            alone.map(|owner| format!("The shard of {} rests on one copy.", owner.name())).collect()
        }),
    },
    Kind {
        name: "node_loss",
        verdict: Verdict::AtRisk,
        meaning: "The cluster would not survive the loss of this node: no replica could take over, or no majority would be left.",
        cure: "Add a replica, or bring the existing one back. A majority needs at least three nodes.",
        find: Find::Loss(|domain| matches!(domain, Domain::Node(_))),
    },
    Kind {
        name: "machine_loss",
        verdict: Verdict::AtRisk,
        meaning: "One machine holds every usable copy of a shard, or too many of the voting nodes.",
        cure: "Run `larder cluster rebalance`, or add nodes on other machines.",
        find: Find::Loss(|domain| matches!(domain, Domain::Machine(_))),
    },
    Kind {
        name: "zone_loss",
        verdict: Verdict::AtRisk,
        meaning: "One zone holds every usable copy of a shard, or too many of the voting nodes.",
        cure: "Run `larder cluster rebalance`, or add nodes until the cluster spans three zones.",
        find: Find::Loss(|domain| matches!(domain, Domain::Zone(_))),
    },
    Kind {
        name: "broken_path",
        verdict: Verdict::AtRisk,
        meaning: "A node cannot reach other nodes, although they are running.",
        cure: "Check the network and the firewalls between them, and whether a slow disk stalls one of them.",
        find: Find::Many(|layout| {
            let sentence = |node: &Node| {
                format!(
                    "Node {} cannot reach {}, although both ends are running. Check the network and the firewalls between them, and whether a slow disk stalls one of them.",
                    node.name(),
                    layout.names(&node.unreached)
                )
            };
            layout.nodes.iter().filter(|node| !node.unreached.is_empty()).map(sentence).collect()
        }),
    },
    Kind {
        name: "disagreement",
        verdict: Verdict::AtRisk,
        meaning: "Some nodes name other owners for some slots.",
        cure: "Wait a few seconds after a failover or a slot move. If it lasts, check the links between the nodes, and run `larder cluster fix`.",
        find: Find::Once(|layout| {
            let nodes = layout.names_of(|node| node.disagrees)?;
            Some(format!("Some slots have other owners in the view of {nodes}."))
        }),
    },
];

fn is_loading(node: &Node) -> bool {
    node.work.iter().any(|work| work.kind == WorkKind::Load)
}

/// The finding `long_work` has the progress of a load.
fn absence(node: &Node) -> String {
    let state = if is_loading(node) {
        "serves nothing until it has loaded its data"
    } else {
        "does not answer"
    };
    format!("Node {} {state}.", node.name())
}

/// Whether some slots are not served.
pub(super) fn is_down(layout: &Layout) -> bool {
    has_cause(layout) || layout.owners().any(|node| node.health == Health::Unready)
}

/// While some slots are down, the other primaries refuse requests too. Only the cause is worth a sentence.
pub(super) fn is_effect(layout: &Layout, node: &Node) -> bool {
    node.is_primary() && node.health == Health::Unready && has_cause(layout)
}

fn has_cause(layout: &Layout) -> bool {
    (!layout.is_standalone && !layout.unassigned().is_empty())
        || layout.lost_majority().is_some()
        || layout.owners().any(|node| node.health.is_down())
}

pub(super) fn is_unready_replica(node: &Node) -> bool {
    node.health == Health::Unready && !node.is_primary() && !node.is_witness
}

impl Layout {
    /// The sentence of the finding `no_majority`, if too few voters answer to serve or to elect.
    #[must_use]
    pub fn lost_majority(&self) -> Option<String> {
        let Share { held, of } = self.reachable_voters();
        if self.is_standalone || of == 0 || held > of / 2 {
            return None;
        }
        let advice = match self.has_keepers() {
            _ if self.nodes.iter().any(|node| node.health.is_down() && is_loading(node)) => {
                " Wait for the nodes that are loading their data."
            }
            true => {
                " Start the others. Only if the other machines are off, `larder cluster fix ADDRESS --accept-loss` serves without them."
            }
            false => "",
        };
        Some(format!("No majority of the {} answers: {held} of {of}.{advice}", self.voters_name()))
    }

    /// The sentences of the finding `shard_down` for a primary: its state, and what `fix` would do.
    fn shard_down(&self, id: NodeId) -> String {
        let state = self.shard_state(id);
        let answers = |node: &&Node| !node.health.is_down() && node.health != Health::Unknown;
        let is_gone = self.node(id).is_some_and(|node| node.health.is_down() && !is_loading(node));
        let Some(seed) = self.nodes.iter().find(answers).filter(|_| !self.is_standalone) else {
            return state;
        };
        let fix = format!("`larder cluster fix {} --accept-loss`", seed.name());
        match self.replicas_of(id).find(answers) {
            None if is_gone => format!(
                "{state} No node of its shard answers. Start one with its files, or give up its keys with {fix}."
            ),
            _ if self.lacks_members(id) => {
                format!("{state} Start one that has, or give up the missing writes with {fix}.")
            }
            Some(_) if is_gone => format!(
                "{state} If no replica takes over, start it, or give up its latest writes with {fix}."
            ),
            _ => state,
        }
    }

    /// Says why a primary does not serve.
    #[must_use]
    pub fn shard_state(&self, id: NodeId) -> String {
        let node = self.node(id);
        let state = match node.is_some_and(|node| node.health == Health::Unready) {
            _ if self.lacks_members(id) => {
                "does not serve, and no node that answers has all its acknowledged writes"
            }
            true => "is loading or refuses requests",
            false => "does not answer",
        };
        match node.filter(|_| !self.is_standalone) {
            Some(node) => {
                format!("Primary {} of {} {state}.", self.name(id), slots_text(&node.slots))
            }
            None => format!("Primary {} {state}.", self.name(id)),
        }
    }
}

impl Loss {
    /// The loss and its reasons in plain words.
    #[must_use]
    pub fn sentence(&self, layout: &Layout) -> String {
        let (lost, is_node) = match &self.domain {
            Domain::Node(id) => (format!("node {}", layout.name(*id)), true),
            Domain::Machine(host) => (format!("machine {host}"), false),
            Domain::Zone(zone) => (format!("zone {zone}"), false),
        };
        let voters = layout.voters_name();
        let majority = self.majority.map(|Share { held, of }| match (is_node, of) {
            (_, 1) => "no other primary could vote for a failover".to_owned(),
            (true, _) => format!("no majority of the {of} {voters} would be left"),
            (false, _) => format!("it holds {held} of the {of} {voters}"),
        });
        let shards = match (self.shards.as_slice(), is_node) {
            ([], _) => None,
            (_, true) => Some("no replica is ready to take over its shard".to_owned()),
            ([one], false) => {
                Some(format!("it holds every usable copy of the shard of {}", layout.name(*one)))
            }
            (all, false) => {
                Some(format!("it holds every usable copy of the shards of {}", layout.names(all)))
            }
        };
        let reasons: Vec<String> = majority.into_iter().chain(shards).collect();
        format!("The cluster would not survive the loss of {lost}: {}.", reasons.join(", and "))
    }
}
