//! The handshake in which a node and one of its seeds prove to each other that they know `cluster-secret`.
//!
//! | Sender | Message | Content |
//! |---|---|---|
//! | Caller | `Hello` | |
//! | Seed | `Challenge` | The seed's nonce |
//! | Caller | `Proof` | The caller's nonce, and an HMAC-SHA-256 of both nonces |
//! | Seed | `Welcome` or `Refused` | The seed's identity, and an HMAC of both nonces and that identity |
//!
//! The nonces make a recorded handshake useless. The caller proves first, so a stranger who connects to the bus gets nothing
//! to test guesses against offline. The identity includes the seed's address, so a host that relays the handshake does not
//! attract the caller.
//!
//! The frames have a protocol version of their own and the length of a full header. Other servers skip them silently.

use std::fmt;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use super::{ADDRESS_BYTES_MAX, Address, HEADER_BYTES, LIGHT_HEADER_BYTES, SIGNATURE};
use crate::node_id::NodeId;

/// The protocol version of these frames.
pub(super) const INTRODUCTION_VERSION: u16 = 0x4C01;

/// A nonce or an authentication tag.
pub type Token = [u8; 32];

/// The secret that the nodes of a cluster share. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret(Vec<u8>);

const TICKET_ROLE: &[u8] = b"larder ticket";

impl ClusterSecret {
    /// Returns `None` for an empty text.
    #[must_use]
    pub fn new(text: &str) -> Option<ClusterSecret> {
        (!text.is_empty()).then(|| ClusterSecret(text.as_bytes().to_vec()))
    }

    /// The caller's tag if `seed` is `None`, and otherwise the tag of the seed with that identity.
    #[must_use]
    pub fn sign(&self, nonces: &Nonces, seed: Option<&Identity>) -> Token {
        self.mac(nonces, seed).finalize().into_bytes().into()
    }

    /// Compares a tag with that of [`ClusterSecret::sign`] in constant time.
    #[must_use]
    pub fn verifies(&self, nonces: &Nonces, seed: Option<&Identity>, tag: &Token) -> bool {
        self.mac(nonces, seed).verify_slice(tag).is_ok()
    }

    /// The tag of a session that moves between two nodes.
    #[must_use]
    pub fn sign_ticket(&self, ticket: &[u8]) -> Token {
        self.mac_of(&[TICKET_ROLE, ticket]).finalize().into_bytes().into()
    }

    /// Compares a tag with that of [`ClusterSecret::sign_ticket`] in constant time.
    #[must_use]
    pub fn verifies_ticket(&self, ticket: &[u8], tag: &Token) -> bool {
        self.mac_of(&[TICKET_ROLE, ticket]).verify_slice(tag).is_ok()
    }

    fn mac_of(&self, parts: &[&[u8]]) -> Hmac<Sha256> {
        let Ok(mac) = Hmac::<Sha256>::new_from_slice(&self.0) else {
            unreachable!("HMAC accepts keys of any length")
        };
        parts.iter().fold(mac, Mac::chain_update)
    }

    fn mac(&self, nonces: &Nonces, seed: Option<&Identity>) -> Hmac<Sha256> {
        let role: &[u8] = if seed.is_some() { b"larder seed" } else { b"larder caller" };
        let identity = seed.map(Identity::encode).unwrap_or_default();
        self.mac_of(&[role, &nonces.seed, &nonces.caller, &identity])
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("****")
    }
}

/// The nonces of one handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nonces {
    /// The one that the seed chose.
    pub seed: Token,
    /// The one that the caller chose.
    pub caller: Token,
}

/// What a seed reports about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Its node ID.
    pub id: NodeId,
    /// The address at which other nodes reach it.
    pub host: Address,
    /// Client port of the cluster's own kind.
    pub port: u16,
    /// The other client port, or 0.
    pub other_port: u16,
    /// Bus port.
    pub bus_port: u16,
    /// Its cluster exists, and a new node may join it now.
    pub admits: bool,
}

impl Identity {
    fn encode(&self) -> Vec<u8> {
        let mut out = [&self.id.as_bytes()[..], &self.host.bytes].concat();
        out.extend([self.port, self.other_port, self.bus_port].map(u16::to_be_bytes).concat());
        out.push(self.admits.into());
        out
    }

    fn decode(bytes: &[u8]) -> Option<Identity> {
        let (id, rest) = bytes.split_at_checked(NodeId::LEN)?;
        let (host, rest) = rest.split_first_chunk::<{ ADDRESS_BYTES_MAX + 1 }>()?;
        let &[a, b, c, d, e, f, admits] = rest.first_chunk()?;
        let [port, other_port, bus_port] = [[a, b], [c, d], [e, f]].map(u16::from_be_bytes);
        let (id, host) = (NodeId::parse(id)?, Address::from_field(*host)?);
        Some(Identity { id, host, port, other_port, bus_port, admits: admits != 0 })
    }
}

/// One message of the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Introduction {
    /// The caller asks for a challenge.
    Hello,
    /// The seed's nonce.
    Challenge(Token),
    /// The caller proves the secret.
    Proof {
        /// The caller's nonce.
        nonce: Token,
        /// The caller's tag.
        tag: Token,
    },
    /// The seed proves the secret.
    Welcome {
        /// The seed's identity.
        identity: Identity,
        /// The seed's tag.
        tag: Token,
    },
    /// The seed has another secret, or none.
    Refused,
}

impl Introduction {
    /// The whole frame.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = SIGNATURE.to_vec();
        out.extend(u32::try_from(HEADER_BYTES).unwrap_or(u32::MAX).to_be_bytes());
        out.extend(INTRODUCTION_VERSION.to_be_bytes());
        out.resize(LIGHT_HEADER_BYTES, 0);
        out.extend(match self {
            Introduction::Hello => vec![0],
            Introduction::Challenge(nonce) => [&[1][..], nonce].concat(),
            Introduction::Proof { nonce, tag } => [&[2][..], tag, nonce].concat(),
            Introduction::Welcome { identity, tag } => [&[3][..], tag, &identity.encode()].concat(),
            Introduction::Refused => vec![4],
        });
        out.resize(HEADER_BYTES, 0);
        out
    }

    pub(super) fn decode(frame: &[u8]) -> Option<Introduction> {
        let (kind, rest) = frame.get(LIGHT_HEADER_BYTES..)?.split_first()?;
        let (&token, rest) = rest.split_first_chunk()?;
        Some(match kind {
            0 => Introduction::Hello,
            1 => Introduction::Challenge(token),
            2 => Introduction::Proof { tag: token, nonce: *rest.first_chunk()? },
            3 => Introduction::Welcome { tag: token, identity: Identity::decode(rest)? },
            4 => Introduction::Refused,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use larder_base::Rng;
    use proptest::prelude::*;

    use super::*;
    use crate::bus::{Decoded, decode};

    fn identity() -> Identity {
        let (id, host) = (NodeId::random(&mut Rng::new(1)), Address::new("10.0.0.1").unwrap());
        Identity { id, host, port: 1, other_port: 2, bus_port: 3, admits: true }
    }

    fn messages() -> [Introduction; 5] {
        [
            Introduction::Hello,
            Introduction::Challenge([1; 32]),
            Introduction::Proof { nonce: [2; 32], tag: [3; 32] },
            Introduction::Welcome { identity: identity(), tag: [4; 32] },
            Introduction::Refused,
        ]
    }

    #[test]
    fn every_message_is_read_back() {
        for message in messages() {
            assert_eq!(decode(&message.encode()), Ok(Decoded::Introduction(message)));
        }
    }

    #[test]
    fn a_tag_depends_on_the_secret_the_role_both_nonces_and_the_identity() {
        let secret = ClusterSecret::new("one").unwrap();
        let (nonces, seed) = (Nonces { seed: [1; 32], caller: [2; 32] }, identity());
        let tag = secret.sign(&nonces, Some(&seed));
        assert!(secret.verifies(&nonces, Some(&seed), &tag));
        assert!(!ClusterSecret::new("two").unwrap().verifies(&nonces, Some(&seed), &tag));
        assert!(!secret.verifies(&nonces, None, &tag));
        assert!(!secret.verifies(&Nonces { seed: [3; 32], ..nonces }, Some(&seed), &tag));
        assert!(!secret.verifies(&Nonces { caller: [3; 32], ..nonces }, Some(&seed), &tag));
        let elsewhere = Identity { host: Address::new("10.0.0.2").unwrap(), ..seed };
        assert!(!secret.verifies(&nonces, Some(&elsewhere), &tag));
        assert_eq!(format!("{secret:?}"), "****");
    }

    proptest! {
        #[test]
        fn a_damaged_frame_is_refused_or_read_consistently(
            which in 0..5usize,
            changes in prop::collection::vec((0..160usize, any::<u8>()), 0..6),
        ) {
            let mut frame = messages()[which].encode();
            for (at, byte) in changes {
                frame[at] = byte;
            }
            if let Ok(Decoded::Introduction(message)) = decode(&frame) {
                prop_assert_eq!(decode(&message.encode()), Ok(Decoded::Introduction(message)));
            }
        }
    }
}
