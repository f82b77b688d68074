//! The heartbeat extension in which a Larder node announces its further ports, the state of its copy, and its part in a
//! quick failover.
//!
//! | Bytes | Content |
//! |---|---|
//! | 0..2 | Flags |
//! | 2..14 | The forwarding, reader and Sentinel ports, each without and with TLS |
//! | 14..22 | One more than the inherited term, or 0; since 0.9 |
//!
//! Later versions may append fields.

use crate::routing::{Intake, Listing, Ports, ServicePorts};

const SERVES_COPY: u16 = 1;
const SHORT_LEASE: u16 = 2;
const PRIMARY_CRASHED: u16 = 4;
const HIDDEN: u16 = 8;
const NEVER_PROMOTED: u16 = 16;
const DISK_WORKS: u16 = 32;
const DISK_FAILS: u16 = 64;
const READS_LONG_TICKETS: u16 = 1 << 7;
const BEHIND: u16 = 1 << 10;
const UNREPLICATED_WRITES: u16 = 1 << 11;
const TOOK_OVER_BEHIND: u16 = 1 << 12;
const INTAKE_OPEN: u16 = 1 << 14;
const INTAKE_ENDING: u16 = 1 << 15;

/// What a node announces about its services.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServiceNotice {
    /// Its further ports, as clients reach them.
    pub ports: ServicePorts,
    /// It is a replica with a reader port, and neither lags nor syncs.
    pub serves_copy: bool,
    /// Whether it may run writes of Sentinel clients.
    pub intake: Intake,
    /// As a primary, it stops serving soon after its links have closed.
    pub has_short_lease: bool,
    /// It is a replica that was in sync until its primary's links closed and its port began to refuse connections.
    pub saw_crash: bool,
    /// Whether its disk has worked for a while. `None` until the node has said so.
    pub disk_works: Option<bool>,
    /// It is a replica that lags or has a bad disk, and so is not in sync even if its link is up.
    pub is_behind: bool,
    /// It is a primary whose AOF has writes that no replica has received for a second.
    pub has_unreplicated_writes: bool,
    /// It is a primary that was not known to be in sync when it took over.
    pub took_over_behind: bool,
    /// It is a primary that has taken over every write of the primary with this epoch.
    pub inherited_term: Option<u64>,
    /// It knows the subscriptions and shared scripts in the tickets of a proxy's clients.
    pub reads_long_tickets: bool,
}

impl ServiceNotice {
    pub(super) fn encode(&self) -> Vec<u8> {
        let ServicePorts { forward, reader, sentinel, listing } = self.ports;
        let bits = [
            (SERVES_COPY, self.serves_copy),
            (SHORT_LEASE, self.has_short_lease),
            (PRIMARY_CRASHED, self.saw_crash),
            (DISK_WORKS, self.disk_works == Some(true)),
            (DISK_FAILS, self.disk_works == Some(false)),
            (READS_LONG_TICKETS, self.reads_long_tickets),
            (BEHIND, self.is_behind),
            (UNREPLICATED_WRITES, self.has_unreplicated_writes),
            (TOOK_OVER_BEHIND, self.took_over_behind),
            (INTAKE_OPEN, self.intake == Intake::Open),
            (INTAKE_ENDING, self.intake == Intake::Ending),
            (HIDDEN, listing.is_hidden),
            (NEVER_PROMOTED, listing.is_never_promoted),
        ];
        let flags = bits.iter().filter(|(_, is_set)| *is_set).fold(0, |all, (bit, _)| all | bit);
        let ports = [forward, reader, sentinel].into_iter().flat_map(|it| [it.plain, it.tls]);
        let term = self.inherited_term.map_or(0, |term| term.wrapping_add(1)).to_be_bytes();
        std::iter::once(flags).chain(ports).flat_map(u16::to_be_bytes).chain(term).collect()
    }

    pub(super) fn decode(payload: &[u8]) -> Option<ServiceNotice> {
        let mut words = payload.as_chunks().0.iter().copied().map(u16::from_be_bytes);
        let flags = words.next()?;
        let mut pair = || Some(Ports { plain: words.next()?, tls: words.next()? });
        let listing = Listing {
            is_hidden: flags & HIDDEN != 0,
            is_never_promoted: flags & NEVER_PROMOTED != 0,
        };
        let term = payload.get(14..).and_then(<[u8]>::first_chunk).copied().map(u64::from_be_bytes);
        Some(ServiceNotice {
            inherited_term: term.and_then(|term| term.checked_sub(1)),
            reads_long_tickets: flags & READS_LONG_TICKETS != 0,
            ports: ServicePorts { forward: pair()?, reader: pair()?, sentinel: pair()?, listing },
            serves_copy: flags & SERVES_COPY != 0,
            intake: match flags & (INTAKE_OPEN | INTAKE_ENDING) {
                0 => Intake::Over,
                INTAKE_OPEN => Intake::Open,
                _ => Intake::Ending,
            },
            has_short_lease: flags & SHORT_LEASE != 0,
            is_behind: flags & BEHIND != 0,
            has_unreplicated_writes: flags & UNREPLICATED_WRITES != 0,
            took_over_behind: flags & TOOK_OVER_BEHIND != 0,
            saw_crash: flags & PRIMARY_CRASHED != 0,
            disk_works: (flags & (DISK_WORKS | DISK_FAILS) != 0).then_some(flags & DISK_FAILS == 0),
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
            payload in proptest::collection::vec(any::<u8>(), 0..32),
        ) {
            let notice = ServiceNotice::decode(&payload);
            prop_assert_eq!(notice.is_some(), payload.len() >= 14);
            prop_assert_eq!(notice.and_then(|it| ServiceNotice::decode(&it.encode())), notice);
        }
    }
}
