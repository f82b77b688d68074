//! The heartbeat extension in which a Larder node announces its further ports, and the state of its copy.
//!
//! | Bytes | Content |
//! |---|---|
//! | 0..2 | Flags |
//! | 2..14 | The forwarding, reader and Sentinel ports, each without and with TLS |
//!
//! Later versions may append fields.

use crate::routing::{Ports, ServicePorts};

const SERVES_COPY: u16 = 1;

/// What a node announces about its services.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServiceNotice {
    /// Its further ports, as clients reach them.
    pub ports: ServicePorts,
    /// It is a replica with a reader port, and neither lags nor syncs.
    pub serves_copy: bool,
}

impl ServiceNotice {
    pub(super) fn encode(&self) -> Vec<u8> {
        let bits = [(SERVES_COPY, self.serves_copy)];
        let flags = bits.iter().filter(|(_, is_set)| *is_set).fold(0, |all, (bit, _)| all | bit);
        let ServicePorts { forward, reader, sentinel } = self.ports;
        let ports = [forward, reader, sentinel].into_iter().flat_map(|it| [it.plain, it.tls]);
        std::iter::once(flags).chain(ports).flat_map(u16::to_be_bytes).collect()
    }

    pub(super) fn decode(payload: &[u8]) -> Option<ServiceNotice> {
        let mut words = payload.as_chunks().0.iter().copied().map(u16::from_be_bytes);
        let flags = words.next()?;
        let mut pair = || Some(Ports { plain: words.next()?, tls: words.next()? });
        Some(ServiceNotice {
            ports: ServicePorts { forward: pair()?, reader: pair()?, sentinel: pair()? },
            serves_copy: flags & SERVES_COPY != 0,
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
