//! The session of a proxy's client on its way from one node to another. The cluster's secret signs it, so the proxy keeps no
//! password and can change nothing.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use larder_base::bytes::{Malformed, Reader, put_bytes, put_list};
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_cluster::bus::ClusterSecret;
use larder_cluster::replication::{Offset, Position, ReplicationId};

use crate::trunk::proxied::read_id;
use crate::trunk::scripts::Digest;
use crate::written::Unconfirmed;

/// Longer than a client waits in a proxy, with some room for the difference between two clocks.
pub(crate) const VALID_MS: u64 = 15_000;
/// A session with longer names and scripts does not move. The ticket shares an attachment with the requests that have not run.
pub const BYTES_MAX: usize = 640 << 10;

/// The last number of each node whose messages a subscriber has got.
pub type Heard = BTreeMap<NodeId, u64>;

/// All the state that may move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The time of day at which the stream was stopped.
    pub issued: Millis,
    /// The user; `None` if the client has only the rights of a new connection.
    pub user: Option<Vec<u8>>,
    /// The selected database.
    pub db: u8,
    /// RESP3, NO-TOUCH, NO-EVICT, READONLY and CAPA REDIRECT.
    pub switches: [bool; 5],
    /// The names of the client and of its library, and the library's version.
    pub names: [Vec<u8>; 3],
    /// The sources of the scripts that it has used. Clients send a source once per connection.
    pub scripts: Vec<Vec<u8>>,
    /// The node that has stopped the stream.
    pub origin: NodeId,
    /// The shard that it belonged to at the last write.
    pub shard: Option<NodeId>,
    /// Where the last write that ran there ended.
    pub last_write: Option<Position>,
    /// What a WAIT has yet to confirm.
    pub unconfirmed: Unconfirmed,
    /// The scripts whose sources travel beside the ticket. Release 0.8 ignores the fields from here on.
    pub digests: Vec<Digest>,
    /// A number that says which of the user's passwords it has given, and nothing about that password; 0 for none.
    pub password: u64,
    /// Its subscriptions, if it has any.
    pub listening: Option<Listening>,
}

/// What a subscriber takes along.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listening {
    /// Its channels.
    pub channels: Vec<Vec<u8>>,
    /// Its patterns.
    pub patterns: Vec<Vec<u8>>,
    /// The messages that it has got.
    pub heard: Heard,
}

impl Listening {
    fn encode(&self, out: &mut Vec<u8>) {
        for names in [&self.channels, &self.patterns] {
            put_list(out, names, |out, name| put_bytes(out, name));
        }
        put_list(out, &Vec::from_iter(&self.heard), |out, (node, number)| {
            out.extend_from_slice(node.as_bytes());
            out.extend_from_slice(&number.to_be_bytes());
        });
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Listening, Malformed> {
        Ok(Listening {
            channels: reader.list(name)?,
            patterns: reader.list(name)?,
            heard: Heard::from_iter(reader.list(|it| Ok((read_id(it)?, it.u64_be()?)))?),
        })
    }
}

fn name(reader: &mut Reader<'_>) -> Result<Vec<u8>, Malformed> {
    reader.bytes().map(<[u8]>::to_vec)
}

/// Why a node does not honour a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// It was altered, or comes from another cluster.
    #[error("its ticket was not issued by this cluster")]
    Forged,
    /// Its time is over.
    #[error("its ticket is too old, or the clocks of the nodes differ")]
    Expired,
}

impl Ticket {
    /// Its signed bytes; `None` if it is too long, or names a user and there is no secret.
    pub fn seal(&self, secret: Option<&ClusterSecret>) -> Option<Vec<u8>> {
        let mut out = self.issued.get().to_be_bytes().to_vec();
        put_list(&mut out, self.user.as_slice(), |out, name| put_bytes(out, name));
        out.push(self.db);
        out.extend(self.switches.map(u8::from));
        self.names.iter().for_each(|name| put_bytes(&mut out, name));
        put_list(&mut out, &self.scripts, |out, source| put_bytes(out, source));
        for ids in [&[self.origin], self.shard.as_slice(), &self.unconfirmed.nodes] {
            put_list(&mut out, ids, |out, id| out.extend_from_slice(id.as_bytes()));
        }
        put_list(&mut out, self.last_write.as_slice(), |out, position| {
            put_bytes(out, position.id.as_str().as_bytes());
            out.extend_from_slice(&position.offset.0.to_be_bytes());
        });
        out.push(self.unconfirmed.may_be_lost.into());
        put_list(&mut out, &self.digests, |out, digest| out.extend_from_slice(digest));
        out.extend_from_slice(&self.password.to_be_bytes());
        self.listening.iter().for_each(|it| it.encode(&mut out));
        let tag = secret.map(|secret| secret.sign_ticket(&out));
        out.extend_from_slice(&tag.unwrap_or_default());
        (out.len() <= BYTES_MAX && (tag.is_some() || self.user.is_none())).then_some(out)
    }

    /// A number that is equal for the tickets of equal sessions.
    pub fn session_digest(&self) -> u64 {
        let session = (&self.user, self.db, self.switches, &self.names);
        BuildHasherDefault::<DefaultHasher>::default().hash_one(session)
    }

    /// Reads such bytes. Without a secret, a ticket can claim nothing that a new client could not ask for.
    ///
    /// # Errors
    /// The ticket must not be honoured.
    pub fn open(
        bytes: &[u8],
        secret: Option<&ClusterSecret>,
        now: Millis,
    ) -> Result<Ticket, Invalid> {
        let (body, tag) = bytes.split_last_chunk().ok_or(Invalid::Forged)?;
        if bytes.len() > BYTES_MAX || secret.is_some_and(|it| !it.verifies_ticket(body, tag)) {
            return Err(Invalid::Forged);
        }
        let ticket = Ticket::decode(Reader(body)).map_err(|Malformed| Invalid::Forged)?;
        if secret.is_none() && ticket.user.is_some() {
            return Err(Invalid::Forged);
        }
        let age = now.get().abs_diff(ticket.issued.get());
        if age <= VALID_MS { Ok(ticket) } else { Err(Invalid::Expired) }
    }

    fn decode(mut reader: Reader<'_>) -> Result<Ticket, Malformed> {
        let position = |reader: &mut Reader<'_>| {
            let id = ReplicationId::parse(reader.bytes()?).ok_or(Malformed)?;
            Ok(Position { id, offset: Offset(reader.u64_be()?) })
        };
        let issued = Millis(i64::from_be_bytes(reader.array()?));
        let (user, db) = (reader.list(name)?.pop(), reader.byte()?);
        let switches = reader.array::<5>()?.map(|byte| byte != 0);
        let names = [name(&mut reader)?, name(&mut reader)?, name(&mut reader)?];
        let scripts = reader.list(name)?;
        let origin = reader.list(read_id)?.pop().ok_or(Malformed)?;
        let (shard, nodes) = (reader.list(read_id)?.pop(), reader.list(read_id)?);
        let last_write = reader.list(position)?.pop();
        let unconfirmed = Unconfirmed { nodes, may_be_lost: reader.flag()? };
        let digests = if reader.0.is_empty() { Vec::new() } else { reader.list(Reader::array)? };
        let password = if reader.0.is_empty() { 0 } else { reader.u64_be()? };
        let listening =
            (!reader.0.is_empty()).then(|| Listening::decode(&mut reader)).transpose()?;
        Ok(Ticket {
            issued,
            user,
            db,
            switches,
            names,
            scripts,
            origin,
            shard,
            last_write,
            unconfirmed,
            digests,
            password,
            listening,
        })
    }
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_an_unaltered_and_recent_ticket_of_this_cluster_gives_a_login(
            (user, name) in any::<(Vec<u8>, Vec<u8>)>(),
            (db, switches, offset) in any::<(u8, [bool; 5], u64)>(),
            place: prop::sample::Index,
            flipped in 1_u8..,
        ) {
            let (id, issued) = (NodeId::random(&mut Rng::new(offset)), Millis(1_000_000));
            let ticket = Ticket {
                issued,
                user: Some(user),
                db,
                switches,
                scripts: vec![name.clone(), Vec::new()],
                digests: vec![[db; 40]],
                password: offset,
                listening: switches[1].then(|| Listening {
                    channels: vec![name.clone()],
                    patterns: Vec::new(),
                    heard: Heard::from([(id, offset)]),
                }),
                names: [name, Vec::new(), b"1.0".to_vec()],
                origin: id,
                shard: Some(id),
                last_write: Some(Position { id: ReplicationId::from_bits([7; 20]), offset: Offset(offset) }),
                unconfirmed: Unconfirmed { nodes: vec![id, id], may_be_lost: switches[0] },
            };
            let (own, other) = (ClusterSecret::new("own"), ClusterSecret::new("other"));
            let mut bytes = ticket.seal(own.as_ref()).unwrap();
            prop_assert_eq!(ticket.seal(None), None);
            prop_assert_eq!(Ticket::open(&bytes, own.as_ref(), issued), Ok(ticket));
            prop_assert_eq!(Ticket::open(&bytes, own.as_ref(), Millis(1_016_000)), Err(Invalid::Expired));
            prop_assert_eq!(Ticket::open(&bytes, other.as_ref(), issued), Err(Invalid::Forged));
            prop_assert_eq!(Ticket::open(&bytes, None, issued), Err(Invalid::Forged));
            *place.get_mut(&mut bytes) ^= flipped;
            prop_assert_eq!(Ticket::open(&bytes, own.as_ref(), issued), Err(Invalid::Forged));
            prop_assert!(!Ticket::open(&bytes, None, issued).is_ok_and(|it| it.user.is_some()));
        }
    }
}
