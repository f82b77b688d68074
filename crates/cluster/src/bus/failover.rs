//! The heartbeat extension on which the promises of failover rest.
//!
//! | Bytes | Content |
//! |---|---|
//! | 0..2 | Flags |
//! | 2..10 | The era of the sender's copy |
//! | 10..18 | Its offset |
//! | 18..26 | The number of its roster, or 0 |
//! | 26..34 | A digest of that roster |
//! | 34..42 | Its grant in milliseconds |
//! | 42..50 | For how many milliseconds the receiver has not answered it, since 0.8 |
//!
//! Later versions may append fields.

use std::num::NonZeroU64;

use crate::replication::{Era, Version};

const HAS_VERSION: u16 = 1;
const CAN_VOTE: u16 = 2;
const WAS_IN_SYNC: u16 = 4;
const LACKS_MAJORITY: u16 = 8;
const HAS_RELEASED_LEASE: u16 = 16;
const WITHHOLDS_LEASE: u16 = 32;
/// The two bits of `stalls` follow the others.
const STALLS_SHIFT: u16 = 6;

/// What a node announces about its copy and about leases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FailoverNotice {
    /// How new its copy is, if that is known.
    pub version: Option<Version>,
    /// It can save a vote.
    pub can_vote: bool,
    /// It is a replica that is known to have been in sync when its shard last served.
    pub was_in_sync: bool,
    /// It is a primary that acknowledges nothing, because most keepers do not answer its pings, or because it steps down.
    pub lacks_majority: bool,
    /// It is a primary that acknowledges no write before a majority has answered a later ping.
    pub has_released_lease: bool,
    /// It is a keeper that has been asked to replace the receiver, so its answers give no lease.
    pub withholds_lease: bool,
    /// The number of its roster, and a digest of the content.
    pub roster: (u64, u64),
    /// For how long it accepts no successor after an answer.
    pub grant_ms: Option<NonZeroU64>,
    /// For how long its pings to the receiver have had no answer; 0 unless that is unusually long.
    pub unanswered_ms: u64,
    /// It is a primary that steps down for a stall, and so many primaries of its shard in a row have, up to three.
    pub stalls: u8,
}

impl FailoverNotice {
    pub(super) fn encode(&self) -> Vec<u8> {
        let bits = [
            (HAS_VERSION, self.version.is_some()),
            (CAN_VOTE, self.can_vote),
            (WAS_IN_SYNC, self.was_in_sync),
            (LACKS_MAJORITY, self.lacks_majority),
            (HAS_RELEASED_LEASE, self.has_released_lease),
            (WITHHOLDS_LEASE, self.withholds_lease),
        ];
        let flags = bits.iter().filter(|(_, is_set)| *is_set).fold(0, |all, (bit, _)| all | bit);
        let flags = flags | u16::from(self.stalls) << STALLS_SHIFT;
        let (era, offset) = self.version.map_or((0, 0), |it| (it.era.0, it.offset));
        let grant = self.grant_ms.map_or(0, NonZeroU64::get);
        let words = [era, offset, self.roster.0, self.roster.1, grant, self.unanswered_ms]
            .map(u64::to_be_bytes);
        [&flags.to_be_bytes()[..], words.as_flattened()].concat()
    }

    pub(super) fn decode(payload: &[u8]) -> Option<FailoverNotice> {
        let (flags, rest) = payload.split_first_chunk()?;
        let (known, later) = rest.as_chunks().0.split_first_chunk()?;
        let [era, offset, number, digest, grant] = known.map(u64::from_be_bytes);
        let has = |bit: u16| u16::from_be_bytes(*flags) & bit != 0;
        Some(FailoverNotice {
            version: has(HAS_VERSION).then_some(Version { era: Era(era), offset }),
            can_vote: has(CAN_VOTE),
            was_in_sync: has(WAS_IN_SYNC),
            lacks_majority: has(LACKS_MAJORITY),
            has_released_lease: has(HAS_RELEASED_LEASE),
            withholds_lease: has(WITHHOLDS_LEASE),
            roster: (number, digest),
            grant_ms: NonZeroU64::new(grant),
            unanswered_ms: later.first().map_or(0, |word| u64::from_be_bytes(*word)),
            stalls: flags[1] >> STALLS_SHIFT,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_notice_is_read_back_and_a_short_one_is_refused(
            payload in proptest::collection::vec(any::<u8>(), 0..60),
        ) {
            let notice = FailoverNotice::decode(&payload);
            prop_assert_eq!(notice.is_some(), payload.len() >= 42);
            prop_assert_eq!(notice.and_then(|it| FailoverNotice::decode(&it.encode())), notice);
        }
    }
}
