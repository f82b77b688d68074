//! The wire format of the cluster bus: frames of Redis 4 to 8 and Valkey 7.2 to 9. Only bytes and values; what a message
//! means is decided in [`crate::membership`].
//!
//! A frame is a header of [`HEADER_BYTES`] and a body. Published messages among newer nodes have a light header instead. All
//! numbers are big-endian.
//!
//! Larder nodes report their state in the last byte of the header (`status`), which other servers ignore. A node that leaves
//! the byte empty is treated as Redis.

mod decode;
mod encode;
mod extensions;
mod failover;
mod introduction;
mod reader;
mod screen;
mod services;
mod short;
mod upkeep;

pub use decode::{Malformed, decode};
pub use encode::{encode, encode_light_publish, encode_message_count};
pub use extensions::{ExtensionSet, Extensions};
pub use failover::FailoverNotice;
pub use introduction::{ClusterSecret, Identity, Introduction, Nonces, Token};
pub use reader::{BadStream, FrameReader, SenderState};
pub use screen::Screen;
pub use services::ServiceNotice;
pub use short::{full_len, shorten};
pub use upkeep::UpkeepNotice;

use std::fmt;

use larder_base::limits::MIB;
use larder_base::release::Release;

use crate::SlotSet;
use crate::node_id::NodeId;
use crate::roster::Stamp;

/// Length of the full header.
pub const HEADER_BYTES: usize = 2256;
/// Length of the light header.
pub const LIGHT_HEADER_BYTES: usize = 16;
/// Length of one gossip entry.
pub const GOSSIP_BYTES: usize = 104;
/// Longest address on the bus, without the NUL behind it.
pub const ADDRESS_BYTES_MAX: usize = 45;
/// Longest host name, node name or zone.
pub const NAME_BYTES_MAX: usize = 255;
/// Longest frame from a sender that is not known yet.
pub const UNKNOWN_SENDER_BYTES_MAX: usize = MIB;
/// Longest frame without a published message.
pub const CONTROL_FRAME_BYTES_MAX: usize = 8 * MIB;
/// Longest frame with a published message.
pub const PUBLISH_FRAME_BYTES_MAX: usize = 513 * MIB;

const SIGNATURE: &[u8; 4] = b"RCmb";
const VERSION: u16 = 1;
/// The type of [`Body::Roster`], far from the numbers of Redis and Valkey.
const ROSTER: u16 = 0x4C10;
/// The type of [`Body::Settings`].
const SETTINGS: u16 = 0x4C11;
/// The type of a heartbeat in its short form.
const SHORT: u16 = 0x4C12;
/// The type of [`Body::MessageCount`], which has a light header.
const MESSAGE_COUNT: u16 = 0x4C13;
/// The count field of a light published message that ends with its number.
const NUMBERED: u16 = 1;
/// The first release that reads both.
pub const NUMBERS_SINCE: Release = Release::new(0, 9);
/// Bit of the type field that announces a light header.
const LIGHT: u16 = 0x8000;

const _: () = assert!(
    Release::CURRENT.major == 0 && Release::CURRENT.minor < 128,
    "the header holds only the minor number of a release: give this one a greater number there"
);

/// The summary of a node's settings. Servers without settings send zeros.
pub type SettingsSummary = [u8; 13];

/// Flags of a node, as they stand in headers and gossip entries.
pub mod flags {
    /// It is a primary.
    pub const PRIMARY: u16 = 1;
    /// It is a replica.
    pub const REPLICA: u16 = 2;
    /// The sender thinks that it does not answer.
    pub const PFAIL: u16 = 4;
    /// The cluster agrees that it does not answer.
    pub const FAIL: u16 = 8;
    /// It is the sender itself.
    pub const MYSELF: u16 = 16;
    /// Its id is not known yet.
    pub const HANDSHAKE: u16 = 32;
    /// Its address is not known.
    pub const NOADDR: u16 = 64;
    /// It is to be greeted with MEET.
    pub const MEET: u16 = 128;
    /// Other shards' spare replicas may move to it.
    pub const MIGRATE_TO: u16 = 256;
    /// It does not take part in elections.
    pub const NOFAILOVER: u16 = 512;
    /// It reads ping extensions (Redis 8, Valkey 7.2 and later).
    pub const EXTENSIONS: u16 = 1024;
    /// It reads published messages with a light header (Valkey 8.0).
    pub const LIGHT_PUBLISH: u16 = 2048;
    /// It reads module messages with a light header, and answers a repeated MEET (Valkey 9.0).
    pub const LIGHT_MODULE: u16 = 4096;
    /// It is a replica whose primary has failed (Valkey 9.1).
    pub const PRIMARY_FAILED: u16 = 8192;
}

/// Bits of the last byte of the header, in which a Larder node reports its state. Redis and Valkey
/// send 0 there and ignore it.
pub mod status {
    /// The sender fills this byte in.
    pub const PRESENT: u8 = 1;
    /// A replica whose replication link is up.
    pub const REPLICATING: u8 = 2;
    /// A replica that stands for election if its primary has failed.
    pub const ELIGIBLE: u8 = 4;
    /// A replica that has more data than its primary restarted with.
    pub const AHEAD: u8 = 8;
    /// A primary that has restarted and does not serve yet, or a replica that only votes because it is loading its data.
    pub const RECOVERING: u8 = 16;
    /// A primary that has accepted a write since it started.
    pub const WRITTEN: u8 = 32;
    /// A primary that asks to be replaced.
    pub const RESIGNING: u8 = 64;
    /// The sender is shutting down or loading, and so takes no role.
    pub const ENDING: u8 = 128;
}

/// Numbers of message types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Heartbeat that wants a PONG.
    Ping,
    /// Answer to PING and MEET, or an unasked heartbeat.
    Pong,
    /// A PING that also asks for membership.
    Meet,
    /// A node has failed.
    Fail,
    /// A published message.
    Publish,
    /// A replica asks for a vote.
    VoteRequest,
    /// The vote.
    Vote,
    /// The owner of slots that the receiver wrongly claims.
    Update,
    /// A replica asks its primary to pause for a manual failover.
    ManualFailover,
    /// A message among modules.
    Module,
    /// A published message for one shard.
    PublishShard,
    /// A refused vote (Valkey 9.2).
    VoteRefused,
}

impl Kind {
    /// All kinds, in the order of their numbers.
    pub const ALL: [Kind; 12] = [
        Kind::Ping,
        Kind::Pong,
        Kind::Meet,
        Kind::Fail,
        Kind::Publish,
        Kind::VoteRequest,
        Kind::Vote,
        Kind::Update,
        Kind::ManualFailover,
        Kind::Module,
        Kind::PublishShard,
        Kind::VoteRefused,
    ];

    /// The kind with this number.
    #[must_use]
    pub fn from_number(number: u16) -> Option<Kind> {
        Kind::ALL.get(usize::from(number)).copied()
    }

    /// Its number.
    #[must_use]
    pub const fn number(self) -> u16 {
        self as u16
    }

    /// Its name in CLUSTER INFO.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Kind::Ping => "ping",
            Kind::Pong => "pong",
            Kind::Meet => "meet",
            Kind::Fail => "fail",
            Kind::Publish => "publish",
            Kind::VoteRequest => "auth-req",
            Kind::Vote => "auth-ack",
            Kind::Update => "update",
            Kind::ManualFailover => "mfstart",
            Kind::Module => "module",
            Kind::PublishShard => "publishshard",
            Kind::VoteRefused => "auth-nack",
        }
    }
}

/// What every full message says of its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// Greatest epoch that the sender has seen.
    pub current_epoch: u64,
    /// Epoch of the slot configuration: its own, or its primary's if it is a replica.
    pub config_epoch: u64,
    /// Replication offset.
    pub offset: u64,
    /// Id of the sender.
    pub sender: NodeId,
    /// Slots that the sender, or its primary, claims.
    pub slots: SlotSet,
    /// The primary that the sender follows.
    pub replica_of: Option<NodeId>,
    /// Announced address, or empty: that of the connection counts.
    pub ip: String,
    /// Client port of the cluster's own kind (with TLS if the bus has it).
    pub port: u16,
    /// The other client port, or 0.
    pub other_port: u16,
    /// Bus port.
    pub bus_port: u16,
    /// See [`flags`].
    pub flags: u16,
    /// Whether the sender sees the cluster as failed.
    pub cluster_down: bool,
    /// The sender's writes are paused for a manual failover: the offset is final.
    pub paused: bool,
    /// Vote even if the primary has not failed.
    pub force_vote: bool,
    /// The sender reads extensions.
    pub reads_extensions: bool,
    /// The sender reads [short](shorten) heartbeats. It says so in a byte that other servers leave empty and ignore.
    pub reads_short: bool,
    /// The sender's release, in the other seven bits of that byte. Redis and Valkey leave them empty.
    pub release: Option<Release>,
    /// See [`status`].
    pub status: u8,
    /// The sender's roster, in bytes that other servers leave empty and ignore.
    pub roster: Stamp,
    /// The summary of the sender's settings, in such bytes too.
    pub settings: SettingsSummary,
}

impl Header {
    /// Whether the sender only votes, because it is loading its data.
    #[must_use]
    pub const fn is_loading(&self) -> bool {
        self.replica_of.is_some() && self.status & status::RECOVERING != 0
    }
}

/// The text of an address, held in place: a heartbeat of a large cluster has hundreds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Address {
    /// Zeros behind the text.
    bytes: [u8; ADDRESS_BYTES_MAX + 1],
}

impl Address {
    /// Takes over a text; `None` if it is no [address](is_address).
    #[must_use]
    pub fn new(text: &str) -> Option<Address> {
        let mut bytes = [0; ADDRESS_BYTES_MAX + 1];
        bytes.get_mut(..text.len())?.copy_from_slice(text.as_bytes());
        is_address(text).then_some(Address { bytes })
    }

    /// Reads a field of a message: the text ends at the first NUL.
    fn from_field(mut bytes: [u8; ADDRESS_BYTES_MAX + 1]) -> Option<Address> {
        let end = bytes.iter().position(|byte| !is_in_address(*byte))?;
        let rest = bytes.get_mut(end..).filter(|rest| rest.first() == Some(&0))?;
        rest.fill(0);
        Some(Address { bytes })
    }

    /// The text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        let text = self.bytes.split(|byte| *byte == 0).next().unwrap_or_default();
        std::str::from_utf8(text).unwrap_or_default()
    }

    /// Whether there is no text.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.bytes[0] == 0
    }
}

impl From<std::net::IpAddr> for Address {
    fn from(ip: std::net::IpAddr) -> Address {
        Address::new(&ip.to_string()).unwrap_or_default()
    }
}

impl Default for Address {
    fn default() -> Self {
        Address { bytes: [0; ADDRESS_BYTES_MAX + 1] }
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

/// What a heartbeat says of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gossip {
    /// The node.
    pub id: NodeId,
    /// When the sender pinged it (Unix seconds); 0 if no answer is awaited.
    pub ping_sent_secs: u32,
    /// When it last answered the sender (Unix seconds).
    pub pong_received_secs: u32,
    /// Its address.
    pub ip: Address,
    /// Client port of the cluster's own kind.
    pub port: u16,
    /// Bus port.
    pub bus_port: u16,
    /// See [`flags`].
    pub flags: u16,
    /// The other client port, or 0.
    pub other_port: u16,
}

/// The part behind the header.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "most messages are heartbeats")]
pub enum Body {
    /// PING, PONG or MEET.
    Heartbeat {
        /// Which of the three.
        kind: Kind,
        /// Some other nodes.
        gossip: Vec<Gossip>,
        /// More about the sender.
        extensions: Extensions,
    },
    /// This node has failed.
    Fail(NodeId),
    /// A published message.
    Publish {
        /// The channel.
        channel: Vec<u8>,
        /// The message.
        message: Vec<u8>,
        /// For one shard only.
        sharded: bool,
        /// Its place among the sender's messages for all nodes. Only a light frame can have one.
        number: Option<u64>,
    },
    /// How far the sender's published messages have come, so that the receiver knows whether it has missed any.
    MessageCount {
        /// The numbers of its present run follow this one.
        base: u64,
        /// The last number that it has sent.
        last: u64,
    },
    /// A request for a vote.
    VoteRequest,
    /// A vote.
    Vote,
    /// The owner of slots that the receiver claims with an older epoch.
    Update {
        /// The owner.
        owner: NodeId,
        /// Epoch of its claim.
        config_epoch: u64,
        /// All slots that it claims.
        slots: SlotSet,
    },
    /// Start of a manual failover.
    ManualFailover,
    /// An encoded [`roster::Message`](crate::roster::Message). Only Larder nodes get one.
    Roster(Vec<u8>),
    /// A message in the exchange of settings. Only nodes that send a summary get one.
    Settings(Vec<u8>),
    /// A kind that asks nothing of this node: a module's message, a refused vote, or one that is not known.
    Other(u16),
}

/// A message with its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// About the sender.
    pub header: Header,
    /// The content.
    pub body: Body,
}

/// What a frame holds.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "most frames have a full header")]
pub enum Decoded {
    /// A message with a full header.
    Full(Message),
    /// A body with a light header: its sender is the node at the other end of the link.
    Light(Body),
    /// A step of the handshake with a seed.
    Introduction(Introduction),
    /// Another version of the protocol, to be ignored.
    OtherVersion,
}

/// Whether `text` is safe as an address: it goes into nodes.conf and CLUSTER NODES, where a space or a comma would
/// begin another field.
#[must_use]
pub fn is_address(text: &str) -> bool {
    text.len() <= ADDRESS_BYTES_MAX && text.bytes().all(is_in_address)
}

const fn is_in_address(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b':' | b'-' | b'_' | b'%')
}

/// Whether `text` is safe as a host name, node name or zone, for the same reason.
#[must_use]
pub fn is_name(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX
        && text
            .bytes()
            .all(|b| b.is_ascii_graphic() && !matches!(b, b',' | b'=' | b'"' | b'\'' | b'\\'))
}

#[cfg(test)]
mod tests;
