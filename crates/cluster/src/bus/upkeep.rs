//! The heartbeat extension in which Larder nodes coordinate balancing and the replacement of lost nodes.
//!
//! | Bytes | Content |
//! |---|---|
//! | 0 | Flags |
//! | 1 | Unused |
//! | 2..4 | The migration barrier |
//! | 4..44 | The ID of the invited node, or zeros |
//!
//! Later versions may append fields.

use crate::node_id::NodeId;

const BALANCES: u8 = 1;
const BUSY: u8 = 2;
const SEEKS_SHARD: u8 = 4;
const MAY_MIGRATE: u8 = 8;

/// What a node announces about its part in the upkeep of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UpkeepNotice {
    /// The node takes part in balancing.
    pub balances: bool,
    /// An operator, a slot migration, a failover or a shutdown is at work on the node.
    pub busy: bool,
    /// The node has seeds and neither data nor a role. It becomes the replica of a primary that invites it.
    pub seeks_shard: bool,
    /// The number of replicas that its shard must keep if it leaves. `None` if it never leaves by itself.
    pub barrier: Option<u16>,
    /// The node that this primary wants as a replica.
    pub invites: Option<NodeId>,
}

impl UpkeepNotice {
    pub(super) fn encode(&self) -> Vec<u8> {
        let bits = [
            (BALANCES, self.balances),
            (BUSY, self.busy),
            (SEEKS_SHARD, self.seeks_shard),
            (MAY_MIGRATE, self.barrier.is_some()),
        ];
        let flags = bits.iter().filter(|(_, is_set)| *is_set).fold(0, |all, (bit, _)| all | bit);
        let mut payload = vec![flags, 0];
        payload.extend(self.barrier.unwrap_or(0).to_be_bytes());
        payload.extend(self.invites.map_or([0; NodeId::LEN], |id| *id.as_bytes()));
        payload
    }

    pub(super) fn decode(payload: &[u8]) -> Option<UpkeepNotice> {
        let (&[flags, _, high, low], rest) = payload.split_first_chunk()?;
        Some(UpkeepNotice {
            balances: flags & BALANCES != 0,
            busy: flags & BUSY != 0,
            seeks_shard: flags & SEEKS_SHARD != 0,
            barrier: (flags & MAY_MIGRATE != 0).then_some(u16::from_be_bytes([high, low])),
            invites: NodeId::parse(rest.get(..NodeId::LEN)?),
        })
    }
}
