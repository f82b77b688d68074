//! The risks that a node reports of itself: its memory, disks, replicas, links and certificates.

use super::{Find, Kind, Verdict, slots_text};
use crate::layout::{Health, Layout, Node, OpenMove, RegionFault, StorageFault};
use crate::replication::SyncState;

/// A certificate with fewer days left is a risk.
const CERTIFICATE_DAYS_MIN: u64 = 30;

pub(super) const KINDS: &[Kind] = &[
    Kind {
        name: "data_incomplete",
        verdict: Verdict::AtRisk,
        meaning: "A restore or an import is running, or was interrupted, so keys are missing. No backup replaces another meanwhile.",
        cure: "Run that command again to its end. `larder cluster fix --accept-loss` accepts the data as it is.",
        find: Find::SharedField("data_incomplete", |nodes, reason| {
            format!(
                "The data of {nodes} is incomplete, because {} has not ended. If it was interrupted, run it again, or accept the \
                 data as it is with `larder cluster fix --accept-loss`.",
                reason.replace(char::is_control, " ")
            )
        }),
    },
    Kind {
        name: "node_full",
        verdict: Verdict::AtRisk,
        meaning: "A primary has reached `maxmemory` and has no key that it may evict, so it refuses writes.",
        cure: "Raise `maxmemory`, delete keys, or make keys evictable with a TTL or a key group.",
        find: Find::Node(|node| {
            (is_serving(node) && node.is_full).then(|| {
                format!(
                    "Primary {} has reached maxmemory and refuses writes.{}",
                    node.name(),
                    unevictable(node)
                )
            })
        }),
    },
    Kind {
        name: "mostly_kept",
        verdict: Verdict::AtRisk,
        meaning: "A primary is filling with keys that it cannot evict, and will then refuse writes.",
        cure: "The finding names their prefixes. Give those keys a TTL, change their key group, or raise `maxmemory`.",
        find: Find::Node(|node| {
            (is_serving(node) && !node.is_full && node.unevictable.is_some()).then(|| {
                format!(
                    "Primary {} is filling with keys that it cannot evict, and will then refuse writes.{}",
                    node.name(),
                    unevictable(node)
                )
            })
        }),
    },
    Kind {
        name: "share_exceeded",
        verdict: Verdict::AtRisk,
        meaning: "A key group has more than its share of the memory, so a full cache evicts its keys. The built-in group `sessions` has half.",
        cure: "Store sessions only when they hold data, shorten their TTL, raise `maxmemory`, or give the group a larger share.",
        find: Find::SharedField("key_groups_over_share_names", |nodes, groups| {
            format!(
                "The key group {} has exceeded its share of the memory on {nodes}, so a full cache evicts its least used keys. \
                 Store fewer of them or shorten their TTL, raise maxmemory, or give the group a larger share with keep=N%.",
                groups.replace(',', " and ").escape_debug()
            )
        }),
    },
    Kind {
        name: "small_replica",
        verdict: Verdict::AtRisk,
        meaning: "A replica has outgrown its `maxmemory`, or will when its larger primary fills up. Replicas do not evict, so it can run out of memory.",
        cure: "Replace it by a machine of its primary's size, or set a `maxmemory` that fits all nodes of the shard.",
        find: Find::Many(|layout| {
            layout.nodes.iter().filter_map(|node| small_replica(layout, node)).collect()
        }),
    },
    Kind {
        name: "writes_refused",
        verdict: Verdict::AtRisk,
        meaning: "A primary refuses all writes, with the error code that the finding names.",
        cure: "For `MISCONF` or `DISKHANG`, repair the disk or promote a replica. For `NOREPLICAS`, start or add replicas. For `PAUSED`, send `CLIENT UNPAUSE`.",
        find: Find::Node(|node| {
            let code = node.write_refusal.as_ref().filter(|_| is_serving(node))?;
            Some(refuses_writes(&node.name(), code))
        }),
    },
    Kind {
        name: "bad_disk",
        verdict: Verdict::AtRisk,
        meaning: "The disk of a node without slots hangs, fails or is full.",
        cure: "Repair or replace the disk.",
        find: Find::Node(|node| {
            (has_bad_disk(node) && node.slots.is_empty()).then(|| {
                format!(
                    "The disk of {} hangs, fails or is full. Repair or replace it.",
                    node.name()
                )
            })
        }),
    },
    Kind {
        name: "slow_disk",
        verdict: Verdict::AtRisk,
        meaning: "The fsyncs of a node's AOF are slow.",
        cure: "Raise the limits of its volume, or use a faster one.",
        find: Find::Node(|node| {
            let ms = node.slow_fsync_ms.filter(|_| !has_bad_disk(node))?;
            Some(format!(
                "The disk of {} is slow: an fsync takes {ms} ms. Raise the limits of its volume, or use a faster one.",
                node.name()
            ))
        }),
    },
    Kind {
        name: "replica_too_slow",
        verdict: Verdict::AtRisk,
        meaning: "A replica cannot keep up with its primary, and was dropped repeatedly.",
        cure: "Give it a faster link or machine, add shards, or set `repl-throttle-writes`.",
        find: Find::Field("replicas_too_slow", |node, replicas| {
            format!(
                "Replica {} cannot keep up with {node}, and was dropped repeatedly. Give it a faster link or machine, add shards, or set repl-throttle-writes.",
                replicas.escape_debug()
            )
        }),
    },
    Kind {
        name: "replicas_outrun",
        verdict: Verdict::AtRisk,
        meaning: "No replica keeps up with a primary, even when its writes are slowed. They run at their full rate, so a failover would lose many.",
        cure: "Check the replicas' CPU, disk and network, and give them as many `workers` as the primary.",
        find: Find::Field("replicas_outrun", |node, _| {
            format!(
                "No replica keeps up with {node}, even when its writes are slowed, so a failover would lose many writes. Check the replicas' CPU, disk and network."
            )
        }),
    },
    Kind {
        name: "writes_paced",
        verdict: Verdict::Healthy,
        meaning: "Writes arrive faster than the replicas apply them, so the primary slows them to the best replica's rate.",
        cure: "Nothing, during a bulk load. If it lasts, give the replicas more cores, add shards, or set `repl-pace-writes no` and accept that a failover loses more.",
        find: Find::Field("repl_paced_seconds", |node, seconds| {
            format!(
                "{node} has slowed its writes to the rate of its best replica for {} s. If this is no bulk load, give the replicas more cores or add shards.",
                seconds.escape_debug()
            )
        }),
    },
    Kind {
        name: "replica_lagging",
        verdict: Verdict::AtRisk,
        meaning: "A replica is more than a second behind, so a failover to it would lose writes.",
        cure: "Check its network, CPU and disk.",
        find: Find::Node(|node| {
            let replicas = node.lagging_replicas.as_ref()?.replace(',', ", ");
            Some(format!(
                "These replicas are more than a second behind {}: {}. A failover to one of them would lose writes. Check their network, CPU and disk.",
                node.name(),
                replicas.escape_debug()
            ))
        }),
    },
    Kind {
        name: "storage_failing",
        verdict: Verdict::AtRisk,
        meaning: "Reads or writes of the storage tier's disk fail.",
        cure: "Read the error in the node's log. Fail over to a replica, and repair the disk.",
        find: Find::Node(|node| {
            (node.storage_fault == Some(StorageFault::Failing)).then(|| {
                format!(
                    "The storage disk of node {} is failing. The node's log has the error.",
                    node.name()
                )
            })
        }),
    },
    Kind {
        name: "storage_full",
        verdict: Verdict::AtRisk,
        meaning: "The storage tier is full, and the node cannot evict.",
        cure: "Raise `maxstorage`, or free space on its disk.",
        find: Find::Node(|node| {
            (node.storage_fault == Some(StorageFault::Full)).then(|| {
                format!(
                    "The storage tier of node {} is full, and the node cannot evict. Raise maxstorage, or free space on its disk.",
                    node.name()
                )
            })
        }),
    },
    Kind {
        name: "storage_damaged",
        verdict: Verdict::AtRisk,
        meaning: "A node has found damaged values on the storage tier's disk.",
        cure: "Check or replace the disk. `CONFIG RESETSTAT` then clears the finding.",
        find: Find::Node(|node| {
            let Some(StorageFault::Damaged(count)) = node.storage_fault else { return None };
            Some(format!(
                "Node {} has found {count} damaged {} on its storage disk. Check the disk; CONFIG RESETSTAT clears this finding.",
                node.name(),
                if count == 1 { "value" } else { "values" }
            ))
        }),
    },
    Kind {
        name: "region_link_down",
        verdict: Verdict::AtRisk,
        meaning: "A link with another region is down, so writes and invalidations do not travel.",
        cure: "Remove the cause that the finding names. `larder geo status` shows all links.",
        find: Find::Many(|layout| {
            let sentence = |(node, fault): (&Node, &RegionFault)| {
                let error = fault.error.as_ref()?.replace(char::is_control, " ");
                Some(format!(
                    "The link of {} with region {} is down: {error}. Writes and invalidations do not travel. `larder geo status` shows all links.",
                    node.name(),
                    fault.region.escape_debug()
                ))
            };
            region_faults(layout).filter_map(sentence).collect()
        }),
    },
    Kind {
        name: "region_not_linked",
        verdict: Verdict::AtRisk,
        meaning: "The profile records a group of regions, but the cluster is not linked with it, as after a rebuild. It can serve invalidated values. Only commands that have the profile can find this.",
        cure: "Run the command that the finding names, usually `larder geo refresh`. The applications can keep running.",
        find: Find::Once(|layout| layout.unlinked_region.clone()),
    },
    Kind {
        name: "region_prefixes_changing",
        verdict: Verdict::AtRisk,
        meaning: "A change of the prefixes of a group of regions is running, or was interrupted.",
        cure: "If no command is changing them, run `larder geo change-prefixes` without prefixes.",
        find: Find::SharedField("region_prefixes_changing", |nodes, _| {
            format!(
                "A change of the regions' prefixes is unfinished on {nodes}; `larder geo change-prefixes` completes it."
            )
        }),
    },
    Kind {
        name: "region_link_lagging",
        verdict: Verdict::AtRisk,
        meaning: "The writes of another region take over 10 seconds to arrive.",
        cure: "Check the network between the regions, and the load of the receiving primary.",
        find: Find::Many(|layout| {
            let sentence = |(node, fault): (&Node, &RegionFault)| {
                format!(
                    "The writes of region {} reach {} only after {} s. Check the network between the regions, and `larder geo status`.",
                    fault.region.escape_debug(),
                    node.name(),
                    fault.lag_ms.unwrap_or(0) / 1000
                )
            };
            region_faults(layout).filter(|(_, fault)| fault.error.is_none()).map(sentence).collect()
        }),
    },
    Kind {
        name: "open_move",
        verdict: Verdict::AtRisk,
        meaning: "A key-by-key slot move is running, or was interrupted.",
        cure: "If no command is moving slots, run `larder cluster fix`.",
        find: Find::Many(|layout| {
            let open = layout.moves.iter().filter(|it| !it.is_atomic);
            open.map(|it| {
                format!("{} is open; `larder cluster fix` completes it.", it.subject(layout))
            })
            .collect()
        }),
    },
    Kind {
        name: "certificate_expiring",
        verdict: Verdict::AtRisk,
        meaning: "A certificate expires within 30 days. `INFO tls` shows which.",
        cure: "Run `larder init PROFILE --renew` and copy the folders, or replace your own certificate files.",
        find: Find::Once(|layout| {
            let days = |node: &Node| node.certificate_days.filter(|it| *it < CERTIFICATE_DAYS_MIN);
            let nodes = layout.names_of(|node| days(node).is_some())?;
            let when = match layout.nodes.iter().filter_map(days).min()? {
                0 => "within a day, or has expired".to_owned(),
                1 => "in 1 day".to_owned(),
                days => format!("in {days} days"),
            };
            Some(format!(
                "Certificates of {nodes} must be renewed: the first expires {when}. `INFO tls` shows which. With a profile, run \
                 `larder init PROFILE --renew`, and copy the folders."
            ))
        }),
    },
];

fn is_serving(node: &Node) -> bool {
    node.health == Health::Up && node.owns_slots()
}

fn has_bad_disk(node: &Node) -> bool {
    matches!(node.write_refusal.as_deref(), Some("DISKHANG" | "MISCONF"))
        || node.sync_state == Some(SyncState::BadDisk)
}

fn region_faults(layout: &Layout) -> impl Iterator<Item = (&Node, &RegionFault)> {
    layout.nodes.iter().flat_map(|node| node.region_faults.iter().map(move |fault| (node, fault)))
}

/// Further sentences on the keys that fill a node, and on the cure. Empty if nothing is known of them.
fn unevictable(node: &Node) -> String {
    let Some(keys) = &node.unevictable else {
        return String::new();
    };
    let (cause, cure) = match keys.lacks_ttl {
        true => ("they have no TTL", "Give cache entries a TTL and delete the old ones"),
        false => ("key-groups keeps them", "Shorten their TTLs, narrow key-groups"),
    };
    let largest = match keys.prefixes.as_slice() {
        [] => "`larder keys --all` shows their prefixes".to_owned(),
        prefixes => format!("Largest prefixes: {}", prefixes.join(", ")),
    };
    let proposal = keys.group.as_ref().map_or_else(String::new, |group| {
        let address = node.name();
        format!(" If they are cache entries, `larder cluster key-group add {address} {group} --allow-eviction` makes them evictable as they are.")
    });
    format!(
        " Unevictable keys take {} % of its room, mostly because {cause}. {largest}. {cure}, or raise maxmemory.{proposal}",
        keys.percent
    )
}

fn refuses_writes(primary: &str, code: &str) -> String {
    let cure = match code {
        "MISCONF" => {
            "It cannot write its AOF or its snapshot. Free space on its disk, or promote a replica."
        }
        "NOREPLICAS" => "Start or add replicas, or lower min-replicas-to-write or no-loss-copies.",
        "DISKHANG" => "Its disk hangs. Repair the disk, or promote a replica.",
        "PAUSED" => "CLIENT UNPAUSE ends the pause.",
        _ => "The reply to a write has the reason.",
    };
    format!("Primary {primary} accepts no writes ({}). {cure}", code.escape_debug())
}

impl OpenMove {
    pub(super) fn subject(&self, layout: &Layout) -> String {
        let (from, to) = (layout.name(self.from), layout.name(self.to));
        format!("The move of {} from {from} to {to}", slots_text(&self.slots))
    }
}

fn small_replica(layout: &Layout, node: &Node) -> Option<String> {
    let (own, primary) = (&node.memory, layout.node(node.primary()?)?);
    let mib = |bytes: u64| bytes >> 20;
    // During a full sync, a replica may hold its old data beside the new.
    let state = if node.health == Health::Up && own.is_outgrown() {
        format!(
            "has outgrown its maxmemory of {} MiB, and holds {} MiB",
            mib(own.limit?),
            mib(own.used)
        )
    } else if own.is_too_small_for(&primary.memory) {
        format!(
            "is too small: it has room for {} MiB, and its primary may fill {} MiB",
            mib(own.room()?),
            mib(primary.memory.room()?)
        )
    } else {
        return None;
    };
    Some(format!(
        "Replica {} {state}. Replicas do not evict, so it can run out of memory. Give it the size of its primary {}, or set that node's \
         maxmemory to {}mb.",
        node.name(),
        primary.name(),
        mib(own.room()? - own.disk)
    ))
}
