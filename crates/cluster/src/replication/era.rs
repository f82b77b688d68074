//! Orders the histories of a shard. Offsets alone cannot: after a failover, two nodes count different writes from the same point.
//!
//! A primary writes its *era* into the replication ID. Every snapshot and AOF records that ID together with the data, so a copy
//! shows its own place in the order, whatever has happened to nodes.conf. Other servers see a random ID.
//!
//! | Digits | Content |
//! |---|---|
//! | 2 | `e7` |
//! | 8 | The first digits of the shard's ID |
//! | 8 | The primary's config epoch, which is its term while keepers are on |
//! | 3 | The number of earlier histories in that epoch |
//! | 5 | Random, so that two histories never share an era |
//! | 14 | Random |

use larder_base::Rng;
use larder_base::replication::ReplicationId;

use crate::node_id::NodeId;

const TAG: &str = "e7";
const SHARD_END: usize = 10;
const ERA_END: usize = 26;
const EPOCH_SHIFT: u32 = 32;
const RANDOM_BITS: u32 = 20;

/// The place of a history among those of its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Era(pub(crate) u64);

/// How new a copy of a shard's data is: the later era wins, and then the higher offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    /// The era of its history.
    pub era: Era,
    /// Its replication offset.
    pub offset: u64,
}

impl Era {
    /// The era of a history of this shard. `None` for other shards, other servers and IDs that were stored without one.
    #[must_use]
    pub fn of(history: ReplicationId, shard: NodeId) -> Option<Era> {
        let digits = history.as_str().strip_prefix(&Era::prefix(shard))?;
        u64::from_str_radix(digits.get(..ERA_END - SHARD_END)?, 16).ok().map(Era)
    }

    /// The era for a new history in this epoch. It is later than `latest`.
    pub(crate) fn after(latest: Option<Era>, epoch: u64, rng: &mut Rng) -> Era {
        let first = epoch.min(u32::MAX.into()) << EPOCH_SHIFT;
        let next = latest.map_or(0, |era| (era.0 | ((1 << RANDOM_BITS) - 1)).saturating_add(1));
        Era(first.max(next) | rng.below(1 << RANDOM_BITS))
    }

    /// A new replication ID of this era.
    pub(crate) fn name(self, shard: NodeId, rng: &mut Rng) -> Option<ReplicationId> {
        let text = format!("{}{:016x}{:014x}", Era::prefix(shard), self.0, rng.next_u64() >> 8);
        ReplicationId::parse(text.as_bytes())
    }

    /// The ID `fresh`, with the era of `history` if that has one. It is for a node that must change its ID before it knows its role.
    #[must_use]
    pub fn inherit(history: ReplicationId, fresh: ReplicationId) -> ReplicationId {
        let kept = history.as_str().get(..ERA_END).filter(|it| it.starts_with(TAG));
        let parts = kept.zip(fresh.as_str().get(ERA_END..));
        parts
            .and_then(|(era, rest)| ReplicationId::parse([era, rest].concat().as_bytes()))
            .unwrap_or(fresh)
    }

    fn prefix(shard: NodeId) -> String {
        [TAG, shard.as_str().get(..SHARD_END - TAG.len()).unwrap_or_default()].concat()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_era_is_later_and_is_read_back_only_in_its_shard(
            seed: u64,
            epochs in proptest::collection::vec(0..50_u64, 1..20),
            bits: [u8; 20],
        ) {
            let rng = &mut larder_base::Rng::new(seed);
            let (shard, other) = (NodeId::random(rng), NodeId::random(rng));
            let (fresh, mut latest) = (ReplicationId::from_bits(bits), None);
            for epoch in epochs {
                let era = Era::after(latest, epoch, rng);
                prop_assert!(Some(era) > latest && era.0 >> EPOCH_SHIFT >= epoch);
                let id = era.name(shard, rng).unwrap();
                prop_assert_eq!([Era::of(id, shard), Era::of(id, other)], [Some(era), None]);
                prop_assert_eq!(Era::of(Era::inherit(id, fresh), shard), Some(era));
                latest = Some(era);
            }
            prop_assert_eq!(Era::of(fresh, shard), None);
            prop_assert_eq!(Era::inherit(ReplicationId::NONE, fresh), fresh);
        }
    }
}
