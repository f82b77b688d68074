//! The findings about sharded and unsharded databases.

use super::{Find, Kind, Verdict};
use crate::layout::Health;

/// Unsharded data is near the limit from this percentage of its node's room on.
const FULL_PERCENT: u64 = 70;

pub(super) const KINDS: &[Kind] = &[
    Kind {
        name: "crossslot_errors",
        verdict: Verdict::AtRisk,
        meaning: "Clients keep getting `CROSSSLOT` or a similar error, because their requests use keys of several slots.",
        cure: "Run `larder cluster database list` to see who is refused, and give that program an unsharded database. A common hash \
               tag may do too.",
        find: Find::Once(|layout| {
            let nodes = layout.names_of(|node| node.traffic.refuses_cross_slot);
            let nodes = nodes.filter(|_| layout.is_sharded())?;
            Some(format!(
                "Clients of {nodes} keep getting CROSSSLOT errors, because their requests use keys of several slots at once. `larder \
                 cluster database list` shows who. Give that program an unsharded database, or give its keys a common hash tag."
            ))
        }),
    },
    Kind {
        name: "unsharded_data_large",
        verdict: Verdict::AtRisk,
        meaning: "Keys of the unsharded databases that cannot be evicted take 70 % of their shard's room, or much of a shard that is full. More shards cannot relieve them.",
        cure: "Give that shard larger machines, or move the cache's entries to a sharded database. `larder cluster rebalance` moves \
               sharded keys away from it.",
        find: Find::Once(|layout| {
            let home = layout.home()?;
            let (databases, room) = (home.databases?, home.memory.room()?);
            // A cache that is full and evicts is in its normal state.
            let bytes =
                databases.unsharded_bytes.min(databases.unevictable_bytes.unwrap_or(u64::MAX));
            // Buffers and tables take part of the room, so a shard can be full at a lower percentage.
            let percent = if home.is_full { FULL_PERCENT / 2 } else { FULL_PERCENT };
            (bytes >= room / 100 * percent).then(|| {
                format!(
                    "The unsharded databases ({}) take {} MiB of the {} MiB of primary {}, and more shards cannot relieve them. Give \
                     that shard more memory, or move the cache's entries to a sharded database. `larder cluster rebalance` moves \
                     sharded keys away from it.",
                    layout.unsharded(),
                    bytes >> 20,
                    room >> 20,
                    home.name()
                )
            })
        }),
    },
    Kind {
        name: "database_closed",
        verdict: Verdict::AtRisk,
        meaning: "A database takes no writes, because its change between sharded and unsharded is running or was interrupted.",
        cure: "Run `larder cluster database shard` or `unshard` for it. Either of them opens it again.",
        find: Find::Many(|layout| {
            let sentence = |db| {
                format!(
                    "Database {db} takes no writes while it changes between sharded and unsharded. If that command was interrupted, \
                     run `larder cluster database shard` or `unshard` for it."
                )
            };
            layout.closed().iter().map(sentence).collect()
        }),
    },
    Kind {
        name: "databases_differ",
        verdict: Verdict::AtRisk,
        meaning: "Some nodes do not know all unsharded databases, so no slot can move.",
        cure: "Replace those nodes by Larder, or cure the finding about their settings.",
        find: Find::Once(|layout| {
            let all = layout.unsharded();
            let nodes = layout.names_of(|node| {
                node.health == Health::Up && node.databases.unwrap_or_default().unsharded != all
            })?;
            Some(format!(
                "Not all of the unsharded databases ({all}) are known on {nodes}. Those nodes need Larder and the cluster's settings."
            ))
        }),
    },
];
