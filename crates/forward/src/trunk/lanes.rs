//! What a proxy and a node say about lanes. A *lane* is a further stream of a client, on which a node runs the requests for its own
//! slots. The client's first stream, its *home*, has the session, and takes all other requests.

use larder_base::bytes::{Malformed, Reader, put_bytes};
use larder_cluster::NodeId;

use super::WINDOW_BYTES;
use super::proxied::read_id;

/// A longer request goes home. It is below half a window, so a lane that is being read soon has credit for a whole one.
pub const REQUEST_BYTES_MAX: usize = WINDOW_BYTES / 2 - (8 << 10);

/// One message about lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// From the proxy, with an [`Opening`](super::proxied::Opening) that has the ticket of a [`Plain`]: a lane begins.
    Open,
    /// From the node, after a lane's last reply: no further request has run on it, and it is over.
    Halt,
    /// From the proxy, which sends nothing more on this home until the answer: may the session use lanes?
    Probe,
    /// It may, and all its requests are answered. A [`Plain`] is attached.
    Plain,
    /// It may not, or still has requests here.
    Busy,
    /// From the proxy: the client has used its lanes. The [nodes that it has written to](encode_nodes) may be attached.
    Activity,
    /// From the node: its last [`Plain`] no longer holds.
    Revoke,
    /// From the node: the session uses an unsharded database, so it belongs on the owner of slot 0.
    Unsharded,
}

impl Signal {
    /// In the order of their numbers.
    pub(super) const ALL: [Signal; 8] = [
        Signal::Open,
        Signal::Halt,
        Signal::Probe,
        Signal::Plain,
        Signal::Busy,
        Signal::Activity,
        Signal::Revoke,
        Signal::Unsharded,
    ];
}

/// A session whose requests depend on nothing that a ticket cannot hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plain<'b> {
    /// It changes with the session, whose open lanes are then outdated.
    pub session: u64,
    /// Its user has the same rights for all keys, so no shard refuses its part of a write that another one runs.
    pub may_split_writes: bool,
    /// It opens lanes.
    pub ticket: &'b [u8],
    /// The beginning of a request, which the node has dropped.
    pub unrun: &'b [u8],
}

impl Plain<'_> {
    /// Its bytes.
    pub fn encode(self) -> Vec<u8> {
        let mut out = self.session.to_be_bytes().to_vec();
        out.push(self.may_split_writes.into());
        put_bytes(&mut out, self.ticket);
        out.extend_from_slice(self.unrun);
        out
    }

    /// Reads them.
    ///
    /// # Errors
    /// They are too few.
    pub fn decode(bytes: &[u8]) -> Result<Plain<'_>, Malformed> {
        let mut reader = Reader(bytes);
        Ok(Plain {
            session: reader.u64_be()?,
            may_split_writes: reader.flag()?,
            ticket: reader.bytes()?,
            unrun: reader.0,
        })
    }
}

/// The attachment of [`Signal::Activity`].
pub fn encode_nodes(nodes: &[NodeId]) -> Vec<u8> {
    nodes.iter().flat_map(|node| node.as_bytes()).copied().collect()
}

pub(super) fn decode_nodes(bytes: &[u8]) -> Result<Vec<NodeId>, Malformed> {
    bytes.chunks(NodeId::LEN).map(|id| read_id(&mut Reader(id))).collect()
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn attachments_are_read_back_and_any_bytes_cause_no_panic(session: u64, ticket: Vec<u8>, unrun: Vec<u8>) {
            let plain = Plain { session, may_split_writes: session > 7, ticket: &ticket, unrun: &unrun };
            let encoded = plain.encode();
            prop_assert_eq!(Plain::decode(&encoded), Ok(plain));
            let nodes = vec![NodeId::random(&mut Rng::new(session)); ticket.len() % 4];
            prop_assert_eq!(decode_nodes(&encode_nodes(&nodes)), Ok(nodes));
            let _ = (Plain::decode(&unrun), decode_nodes(&unrun));
        }
    }
}
