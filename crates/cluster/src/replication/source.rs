//! What a replica in a cluster learns about the server that it has connected to, before it asks for data. An address proves
//! nothing: another node may have it by now, or the primary may have restarted with less data.

use std::fmt;

use larder_base::replication::{Offset, ReplicationId};

use super::era::{Era, Version};
use crate::node_id::NodeId;

/// The server at the other end of a replication link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// A primary that answers `REPLCONF larder-node`.
    Described(PrimaryDescription),
    /// Any other server. A field is `None` if the replication user may not run the command that reports it.
    Other {
        /// Its reply to `CLUSTER MYID`.
        node: Option<NodeId>,
        /// Its reply to `DBSIZE`.
        keys: Option<u64>,
    },
}

impl Source {
    /// The node ID of the server, if it has reported one.
    #[must_use]
    pub const fn node(&self) -> Option<NodeId> {
        match self {
            Source::Described(primary) => Some(primary.node),
            Source::Other { node, .. } => *node,
        }
    }
}

/// The reply to `REPLCONF larder-node`, a simple string: `NODE <node id> <replication id> <restart offset or -> FORKS [<era>:<offset> ...]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrimaryDescription {
    /// Its node ID.
    pub node: NodeId,
    /// Its present replication ID.
    pub history: ReplicationId,
    /// The offset of the data that it started with. `None` if it became primary while it was running.
    pub restarted_at: Option<Offset>,
    /// Where its history has left earlier ones.
    pub forks: Forks,
}

/// The last version of an earlier era that a history contains.
pub type Fork = Version;

/// The forks that a primary remembers, the latest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Forks([Option<Fork>; 4]);

impl Forks {
    /// Whether the primary's history contains a copy of an earlier era.
    #[must_use]
    pub fn contain(&self, copy: Version) -> bool {
        self.0.iter().flatten().any(|fork| fork.era == copy.era && copy.offset <= fork.offset)
    }
}

impl FromIterator<Fork> for Forks {
    fn from_iter<I: IntoIterator<Item = Fork>>(forks: I) -> Forks {
        let mut forks = forks.into_iter().fuse();
        Forks(std::array::from_fn(|_| forks.next()))
    }
}

fn parse_fork(word: &[u8]) -> Option<Fork> {
    let (era, offset) = str::from_utf8(word).ok()?.split_once(':')?;
    Some(Fork { era: Era(u64::from_str_radix(era, 16).ok()?), offset: offset.parse().ok()? })
}

impl PrimaryDescription {
    /// Reads the simple string without its `+`. Further words are ignored, so that later versions can add some.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<PrimaryDescription> {
        let mut words = text.strip_prefix(b"NODE ")?.split(|byte| *byte == b' ');
        let node = NodeId::parse(words.next()?)?;
        let history = ReplicationId::parse(words.next()?)?;
        let restarted_at = match words.next()? {
            b"-" => None,
            offset => Some(Offset::parse(offset)?),
        };
        let forks =
            (words.next() == Some(b"FORKS")).then(|| words.map_while(parse_fork).collect())?;
        Some(PrimaryDescription { node, history, restarted_at, forks })
    }
}

impl fmt::Display for PrimaryDescription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NODE {} {} ", self.node, self.history)?;
        match self.restarted_at {
            Some(offset) => offset.fmt(f)?,
            None => f.write_str("-")?,
        }
        f.write_str(" FORKS")?;
        self.forks
            .0
            .iter()
            .flatten()
            .try_for_each(|fork| write!(f, " {:x}:{}", fork.era.0, fork.offset))
    }
}

#[cfg(test)]
mod tests {
    use larder_base::Rng;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_description_is_read_back_and_a_truncated_id_is_refused(
            seed: u64,
            bits: [u8; 20],
            offset: Option<u32>,
            forks: Vec<(u64, u64)>,
            cut in 0..87usize,
        ) {
            let description = PrimaryDescription {
                node: NodeId::random(&mut Rng::new(seed)),
                history: ReplicationId::from_bits(bits),
                restarted_at: offset.map(|offset| Offset(offset.into())),
                forks: forks.into_iter().map(|(era, offset)| Fork { era: Era(era), offset }).collect(),
            };
            let text = description.to_string();
            prop_assert_eq!(PrimaryDescription::parse(text.as_bytes()), Some(description));
            prop_assert_eq!(PrimaryDescription::parse(&text.as_bytes()[..cut]), None);
        }
    }
}
