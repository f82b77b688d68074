//! The findings that leave the verdict healthy.

use super::availability::{is_effect, is_unready_replica};
use larder_base::{Slot, release};

use super::{Find, Kind, Verdict};
use crate::layout::{Crowd, Health, HotSlot, Layout, Node};

pub(super) const KINDS: &[Kind] = &[
    Kind {
        name: "idle_primary",
        verdict: Verdict::Healthy,
        meaning: "A primary has no slots.",
        cure: "Give it a role with `larder cluster apply`, or remove it.",
        find: Find::Many(|layout| {
            let answers = |node: &Node| matches!(node.health, Health::Up | Health::Unready);
            let is_idle = |node: &&Node| {
                node.is_primary() && node.slots.is_empty() && !node.is_witness && answers(node)
            };
            let idle = layout.nodes.iter().filter(is_idle).filter(|node| !is_effect(layout, node));
            idle.map(|node| format!("Primary {} has no slots.", node.name())).collect()
        }),
    },
    Kind {
        name: "replica_syncing",
        verdict: Verdict::Healthy,
        meaning: "A replica is not in sync with its primary at the moment.",
        cure: "Wait for the sync. If the notice stays, read the replica's log.",
        find: Find::Node(|node| {
            (is_unready_replica(node) && !node.has_never_synced)
                .then(|| format!("Replica {} is not in sync with its primary.", node.name()))
        }),
    },
    Kind {
        name: "no_loss_unsynced",
        verdict: Verdict::Healthy,
        meaning: "In no-loss mode, nodes do not sync every write. After a crash of all its nodes, a shard stays down until an operator accepts the loss.",
        cure: "Run `larder cluster config set appendonly yes appendfsync always`, or keep the faster writes.",
        find: Find::SharedField("no_loss_unsynced", |nodes, _| {
            format!(
                "After a crash of all its nodes, a shard waits for an operator, because the AOF is not synced for every write on {nodes}. `appendfsync always` changes that."
            )
        }),
    },
    Kind {
        name: "diverged_aof",
        verdict: Verdict::Healthy,
        meaning: "A former primary had writes that its successor may lack, and has kept its old AOF.",
        cure: "Recover what you need from the folder that the finding names. Then delete it with `larder discard-aof` on that node.",
        find: Find::Field("aof_diverged_copy", |node, folder| {
            format!(
                "Node {node} had writes that its new primary may lack, and has kept its former AOF in {}. Recover what you need, and delete that folder with `larder discard-aof` on that node.",
                folder.escape_debug()
            )
        }),
    },
    Kind {
        name: "unloaded_data",
        verdict: Verdict::Healthy,
        meaning: "A node has started without loading a data file, such as an AOF while `appendonly` is off.",
        cure: "`larder check` shows what the file holds. Start a single server on a copy to recover keys from it. Then delete it.",
        find: Find::Field("unloaded_data", |node, names| {
            format!(
                "Node {node} has not loaded this data in its folder: {}. Its log says why. Recover what you need, and delete it.",
                names.escape_debug()
            )
        }),
    },
    Kind {
        name: "open_move",
        verdict: Verdict::Healthy,
        meaning: "An atomic slot migration is running.",
        cure: "Wait. It ends by itself.",
        find: Find::Many(|layout| {
            let running = layout.moves.iter().filter(|it| it.is_atomic);
            running.map(|it| format!("{} is running.", it.subject(layout))).collect()
        }),
    },
    Kind {
        name: "crowded_zone",
        verdict: Verdict::Healthy,
        meaning: "With keepers, one zone holds more than its share of the primaries.",
        cure: "Wait until the cluster spreads them, or run `larder cluster rebalance`.",
        find: Find::Many(|layout| layout.crowds().iter().map(|it| it.sentence(layout)).collect()),
    },
    Kind {
        name: "shard_under_pressure",
        verdict: Verdict::Healthy,
        meaning: "A primary evicts keys, and its hit ratio is at least ten points below that of the other shards.",
        cure: "Run `larder cluster rebalance`. Otherwise give the shard more memory, or split its largest hash tags.",
        find: Find::Many(|layout| {
            let sentence = |owner: &Node| {
                let (own, others) = layout.pressure_on(owner)?;
                Some(format!(
                    "Primary {} evicts keys and hits {own} % of its reads, while the other shards hit {others} %. \
                     `larder cluster rebalance` moves slots if that raises the hit ratio. Otherwise give this shard more memory, or split its \
                     largest hash tags.",
                    owner.name()
                ))
            };
            layout.owners().filter_map(sentence).collect()
        }),
    },
    Kind {
        name: "hot_slot",
        verdict: Verdict::Healthy,
        meaning: "One key or hash tag gets a large part of a primary's requests.",
        cure: "If that node is busy, read from replicas, use client-side caching, or split the key or tag.",
        find: Find::Many(|layout| {
            let sentence = |owner: &Node| {
                let HotSlot { slot, per_second, percent, cause } =
                    owner.traffic.hot_slot.as_ref()?;
                // All requests to unsharded databases count for this slot.
                if *slot == Slot::HOME.get() && layout.home().is_some() {
                    return None;
                }
                Some(format!(
                    "Primary {} gets {percent} % of its requests, {per_second} a second, for {} in slot {slot}. No move can \
                     spread one slot. If that node is busy, read from replicas, use client-side caching, or split the key or tag.",
                    owner.name(),
                    cause.as_deref().unwrap_or("one key or hash tag")
                ))
            };
            layout.owners().filter(|_| layout.is_sharded()).filter_map(sentence).collect()
        }),
    },
    Kind {
        name: "resizing",
        verdict: Verdict::Healthy,
        meaning: "A change of the number of shards is running, or was interrupted.",
        cure: "If no `larder cluster` command is running, repeat the one that was interrupted.",
        find: Find::Once(|layout| {
            let sentence = "The number of shards is changing. If no `larder cluster` command is running, repeat the one \
                            that was interrupted.";
            let is_resizing = layout.nodes.iter().any(|node| node.is_resizing);
            (is_resizing && layout.is_sharded()).then(|| sentence.to_owned())
        }),
    },
    Kind {
        name: "long_work",
        verdict: Verdict::Healthy,
        meaning: "A node is busy with a load, a sync, a save or other long work.",
        cure: "Wait. The finding shows the progress.",
        find: Find::Many(Layout::long_work),
    },
    Kind {
        name: "no_keepers",
        verdict: Verdict::Healthy,
        meaning: "All nodes are Larder, but the cluster has no keepers, so it fails over only as Redis does.",
        cure: "Run `larder cluster keepers on`, unless you will add nodes of Redis or Valkey.",
        find: Find::Once(|layout| {
            let owner = layout.owners().next().filter(|_| !layout.is_standalone)?;
            (layout.suits_keepers() && !layout.has_keepers()).then(|| {
                format!(
                    "The cluster has no keepers, so a failover needs a majority of the primaries. Run `larder cluster keepers {} on`, \
                     unless you will add nodes of Redis or Valkey.",
                    owner.address
                )
            })
        }),
    },
    Kind {
        name: "open_bus",
        verdict: Verdict::Healthy,
        meaning: "Any host that reaches a node's bus port can join the cluster.",
        cure: "Give all nodes the same `cluster-secret` without `cluster-require-secret no`, or use TLS on the bus.",
        find: Find::SharedField("open_cluster_bus", |nodes, _| {
            format!(
                "Any host can join through the cluster bus of {nodes}. Give all nodes the same cluster-secret without cluster-require-secret no, or use TLS."
            )
        }),
    },
    Kind {
        name: "unencrypted_ports",
        verdict: Verdict::Healthy,
        meaning: "A node uses TLS, but not for the ports and links that the finding names.",
        cure: "Close those ports or turn on TLS for those links, unless you trust their network.",
        find: Find::SharedField("unencrypted_ports", |nodes, ports| {
            let ports = ports.replace(',', ", ");
            format!(
                "TLS is in use on {nodes}, but these stay unencrypted: {}.",
                ports.escape_debug()
            )
        }),
    },
    Kind {
        name: "old_program",
        verdict: Verdict::Healthy,
        meaning: "A node runs an older program than the one that is installed there, or than the tool.",
        cure: "Install the new program there, and run `larder cluster restart`.",
        find: Find::Once(|layout| {
            if let Some(nodes) = layout.names_of(|node| node.is_too_old) {
                let subject = format!("Part of the cluster ({nodes})");
                return Some(format!("{}.", release::refusal(&subject)));
            }
            let nodes = layout.names_of(|node| node.has_old_program)?;
            Some(format!(
                "An older program runs on {nodes}. Once the new one is installed there, `larder cluster restart` starts it."
            ))
        }),
    },
];

impl Layout {
    /// The sentences that say how far the nodes' long work is.
    #[must_use]
    pub fn long_work(&self) -> Vec<String> {
        let work = self.nodes.iter().flat_map(|node| node.work.iter().map(move |it| (node, it)));
        let long = work.filter(|(_, work)| work.is_long());
        long.map(|(node, work)| format!("Node {} is {work}.", node.name())).collect()
    }
}

impl Crowd {
    pub(crate) fn sentence(&self, layout: &Layout) -> String {
        format!(
            "Zone {} holds {} of the {} primaries, so its loss would interrupt that many shards. The cluster spreads them by \
             itself where replicas allow it, and `larder cluster rebalance` does so at once.",
            self.zone.escape_debug(),
            self.held,
            layout.owners().count()
        )
    }
}
