//! What a node knows about the other nodes, and the summary of its settings that it puts into every message on the bus.

use crate::bytes::Reader;
use crate::map::{ClusterId, Map, NodeName};

const BEHIND: u16 = 0x8000;
const PUBLIC: u16 = 0x4000;
const VOTERS_MAX: u16 = PUBLIC - 2;

/// The beginning of a map's digest.
pub(crate) type ShortDigest = [u8; 7];

/// What gossip carries instead of the settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The ID of the sender's map, if that has entries.
    pub id: Option<ClusterId>,
    pub(crate) digest: ShortDigest,
    /// The number of voters that the sender knows. A node that joins may not have met them all yet.
    pub(crate) voters: u16,
    /// The sender has just become a voter and may lack what its predecessor stored, so it does not count for a majority yet.
    pub(crate) is_behind: bool,
    /// The sender exchanges its map without the secret.
    pub(crate) is_public: bool,
}

impl Summary {
    /// Its length on the bus.
    pub const BYTES: usize = 13;

    pub(crate) fn of(map: &Map) -> Summary {
        let digest = map.digest().0.first_chunk().copied().unwrap_or_default();
        Summary { id: map.id(), digest, ..Summary::default() }
    }

    /// Its bytes. They are never all zeros, which is what other servers send in their place.
    #[must_use]
    pub fn encode(&self) -> [u8; Summary::BYTES] {
        let flag = |is_set: bool, bit: u16| if is_set { bit } else { 0 };
        let flags = flag(self.is_behind, BEHIND) | flag(self.is_public, PUBLIC);
        let word = (self.voters.min(VOTERS_MAX) + 1) | flags;
        let id = self.id.map_or(0, ClusterId::get);
        let mut bytes = word.to_be_bytes().into_iter().chain(id.to_be_bytes()).chain(self.digest);
        std::array::from_fn(|_| bytes.next().unwrap_or(0))
    }

    /// Reads a summary; `None` if the sender does not support settings.
    #[must_use]
    pub fn decode(bytes: &[u8; Summary::BYTES]) -> Option<Summary> {
        let mut reader = Reader(bytes);
        let word = reader.u16_be().ok()?;
        Some(Summary {
            voters: (word & !(BEHIND | PUBLIC)).checked_sub(1)?,
            is_behind: word & BEHIND != 0,
            is_public: word & PUBLIC != 0,
            id: ClusterId::new(reader.u32_be().ok()?),
            digest: reader.array().ok()?,
        })
    }
}

/// What a member has said about its settings since this process started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// No message has arrived from it.
    Nothing,
    /// It is Redis, Valkey, or a release without settings.
    Unsupported,
    /// The summary in its last message.
    Summary(Summary),
}

/// Another node of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its ID.
    pub name: NodeName,
    /// It is a keeper, or a primary with slots while keepers are off.
    pub is_voter: bool,
    /// It has a link and is not suspected of failure.
    pub is_reachable: bool,
    /// The node that it replicates.
    pub primary: Option<NodeName>,
    /// What it has said about its settings.
    pub heard: Heard,
}

impl Member {
    pub(crate) fn summary(&self) -> Summary {
        match self.heard {
            Heard::Summary(summary) => summary,
            Heard::Nothing | Heard::Unsupported => Summary::default(),
        }
    }
}

/// The cluster as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// This node's ID.
    pub me: NodeName,
    /// This node is a voter.
    pub is_voter: bool,
    /// The other members.
    pub others: Vec<Member>,
}

impl View {
    /// Whether any other member holds settings.
    #[must_use]
    pub fn shows_settings(&self) -> bool {
        self.others.iter().any(|member| member.summary().id.is_some())
    }

    /// A member that cannot hold settings.
    #[must_use]
    pub fn unsupported_member(&self) -> Option<NodeName> {
        self.others
            .iter()
            .find(|member| member.heard == Heard::Unsupported)
            .map(|member| member.name)
    }

    /// The members that are not known to hold exactly this map.
    pub fn members_without(&self, map: &Map) -> impl Iterator<Item = &Member> {
        let digest = Summary::of(map).digest;
        self.others.iter().filter(move |member| member.summary().digest != digest)
    }

    pub(crate) fn other_voters(&self) -> impl Iterator<Item = &Member> {
        self.others.iter().filter(|member| member.is_voter)
    }

    pub(crate) fn voters(&self) -> usize {
        self.other_voters().count() + usize::from(self.is_voter)
    }

    /// The size of a majority, by the largest number of voters that this node or a reachable member knows.
    pub(crate) fn quorum(&self) -> usize {
        let reachable = self.others.iter().filter(|member| member.is_reachable);
        let reported = reachable.map(|member| usize::from(member.summary().voters));
        reported.fold(self.voters(), usize::max) / 2 + 1
    }
}

/// Where a node stands among others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A member of a cluster.
    Cluster(View),
    /// A primary outside a cluster, with its run ID.
    Primary(NodeName),
    /// A replica outside a cluster, with the address of its primary.
    Replica(String),
    /// A member of a cluster that loads its data. Its bus is still closed, so it reads from the other voters' client ports.
    Loading {
        /// The other voters in its nodes.conf.
        voters: Vec<NodeName>,
        /// This node is a voter too.
        is_voter: bool,
    },
}
