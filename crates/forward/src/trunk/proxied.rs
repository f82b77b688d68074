//! What a proxy and a node attach to their frames: how a stream opens, what it takes along when it moves, and the list of nodes.
//!
//! A connection becomes a proxy's trunk with `CLIENT PROXY name`. Each stream is then a client of the forwarding or reader port.

use larder_base::address::Address;
use larder_base::bytes::{Malformed, Reader, put_bytes, put_list, put_varint};
use larder_cluster::{NodeId, SlotSet};

use super::WINDOW_BYTES;

/// A node stops a stream only while it holds at most so many bytes that have not run. One window more may be on its way.
pub const UNRUN_BYTES_MAX: usize = WINDOW_BYTES;

/// The attachment of [`Frame::Open`](super::Frame::Open).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Opening {
    /// The stream is a client of the reader port.
    pub is_reader: bool,
    /// The client is on another machine or in a container, so it needs a password. Release 0.8 must not get this.
    pub is_remote: bool,
    /// The port in the client's address.
    pub port: u16,
    /// The [ticket](crate::ticket) of a stream that has moved; empty for a new client.
    pub ticket: Vec<u8>,
}

/// The attachment of [`Step::Done`](super::Step::Done).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remains<'b> {
    /// The session.
    pub ticket: &'b [u8],
    /// The bytes that the proxy has sent and that have not run.
    pub unrun: &'b [u8],
}

/// How well a node can serve, in its own opinion. The best comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// A primary with slots.
    Owner,
    /// A replica whose copy may be read.
    Copy,
    /// It forwards all requests.
    Relay,
    /// It is in contact with the majority, and refuses requests until all slots have an owner.
    Uncovered,
    /// It is cut off or in doubt, so its view of other nodes may be old.
    Doubtful,
    /// It is shutting down or was removed, and waits until its proxies have gone.
    Leaving,
}

/// The attachment of [`Frame::Directory`](super::Frame::Directory): the cluster as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Directory {
    /// The state of that node.
    pub standing: Standing,
    /// Its availability zone, or nothing.
    pub zone: String,
    /// The ID of its shard.
    pub shard: Option<NodeId>,
    /// All nodes, itself included.
    pub members: Vec<Member>,
    /// A number that is new after each start of that node. Release 0.8 sends none, and must get no [upgrade](super::Frame::Upgrade).
    pub run: Option<u64>,
    /// The slots for which it takes [lanes](super::lanes), as their owner or with its copy; `None` with one shard.
    pub slots: Option<SlotSet>,
    /// When this changes, the proxy dials the node again, to prove that it can and to learn its CAs.
    pub dial_round: u64,
}

/// One node of a [`Directory`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its ID.
    pub id: NodeId,
    /// Its client port.
    pub address: Address,
    /// The cluster agrees that it does not answer.
    pub is_failed: bool,
}

impl Opening {
    /// Its bytes.
    pub fn encode(&self) -> Vec<u8> {
        let kind = u8::from(self.is_reader) | u8::from(self.is_remote) << 1;
        [&[kind][..], &self.port.to_be_bytes(), &self.ticket].concat()
    }

    /// Reads them.
    ///
    /// # Errors
    /// They are too few.
    pub fn decode(bytes: &[u8]) -> Result<Opening, Malformed> {
        let mut reader = Reader(bytes);
        let kind = reader.byte()?;
        Ok(Opening {
            is_reader: kind & 1 != 0,
            is_remote: kind & 2 != 0,
            port: reader.u16_be()?,
            ticket: reader.0.to_vec(),
        })
    }
}

impl Remains<'_> {
    /// Its bytes.
    pub fn encode(self) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, self.ticket);
        out.extend_from_slice(self.unrun);
        out
    }

    /// Reads them.
    ///
    /// # Errors
    /// The ticket is incomplete.
    pub fn decode(bytes: &[u8]) -> Result<Remains<'_>, Malformed> {
        let mut reader = Reader(bytes);
        Ok(Remains { ticket: reader.bytes()?, unrun: reader.0 })
    }
}

impl Directory {
    /// Its bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.standing as u8];
        put_bytes(&mut out, self.zone.as_bytes());
        put_bytes(&mut out, self.shard.as_ref().map_or(&[][..], |id| id.as_bytes()));
        put_list(&mut out, &self.members, |out, member| {
            out.extend_from_slice(member.id.as_bytes());
            put_bytes(out, member.address.host.as_bytes());
            out.extend_from_slice(&member.address.port.to_be_bytes());
            put_varint(out, member.is_failed.into());
        });
        out.extend(self.run.into_iter().flat_map(u64::to_be_bytes));
        let bitmap = self.slots.as_ref().map(SlotSet::to_bitmap);
        self.run.iter().for_each(|_| put_bytes(&mut out, bitmap.as_ref().map_or(&[], |it| it)));
        out.extend(self.run.into_iter().flat_map(|_| self.dial_round.to_be_bytes()));
        out
    }

    /// Reads them. A later release may append further fields.
    ///
    /// # Errors
    /// They are no directory.
    pub fn decode(bytes: &[u8]) -> Result<Directory, Malformed> {
        use Standing::{Copy, Doubtful, Leaving, Owner, Relay, Uncovered};
        let mut reader = Reader(bytes);
        let standings = [Owner, Copy, Relay, Uncovered, Doubtful, Leaving];
        Ok(Directory {
            standing: *standings.get(usize::from(reader.byte()?)).ok_or(Malformed)?,
            zone: reader.text()?.to_owned(),
            shard: NodeId::parse(reader.bytes()?),
            members: reader.list(|reader| {
                Ok(Member {
                    id: read_id(reader)?,
                    address: Address::new(reader.text()?, reader.u16_be()?),
                    is_failed: reader.flag()?,
                })
            })?,
            run: reader.u64_be().ok(),
            slots: reader.bytes().ok().and_then(SlotSet::from_bitmap),
            dial_round: reader.u64_be().unwrap_or(0),
        })
    }
}

pub(crate) fn read_id(reader: &mut Reader<'_>) -> Result<NodeId, Malformed> {
    NodeId::parse(reader.take(NodeId::LEN)?).ok_or(Malformed)
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn attachments_are_read_back_and_damage_causes_no_panic(
            seed: u64,
            text: String,
            bytes: Vec<u8>,
            port: u16,
            place: prop::sample::Index,
            byte: u8,
        ) {
            let opening = Opening { is_reader: port.is_multiple_of(2), is_remote: port > 9999, port, ticket: bytes.clone() };
            prop_assert_eq!(Opening::decode(&opening.encode()), Ok(opening));
            let remains = Remains { ticket: text.as_bytes(), unrun: &bytes };
            let encoded = remains.encode();
            prop_assert_eq!(Remains::decode(&encoded), Ok(remains));

            let id = NodeId::random(&mut Rng::new(seed));
            let members = vec![Member { id, address: Address::new(&text, port), is_failed: true }];
            let directory =
                Directory { standing: Standing::Doubtful, zone: text, shard: Some(id), members, run: Some(seed), dial_round: seed / 2, slots: (port > 9999).then(SlotSet::all) };
            let mut encoded = directory.encode();
            prop_assert_eq!(Directory::decode(&encoded), Ok(directory));
            *place.get_mut(&mut encoded) = byte;
            if let Ok(other) = Directory::decode(&encoded) {
                prop_assert_eq!(Directory::decode(&other.encode()), Ok(other));
            }
        }
    }
}
