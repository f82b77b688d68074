//! Extensions behind the gossip entries of a heartbeat. Each has a length of four bytes that counts itself and is a multiple
//! of eight, a type of two bytes, two unused ones, and a payload padded with NULs.
//!
//! Type 4 is a client address in Valkey and a cluster secret in Redis 8. The payload tells them apart; the secret is ignored.

use super::failover::FailoverNotice;
use super::services::ServiceNotice;
use super::upkeep::UpkeepNotice;
use super::{ADDRESS_BYTES_MAX, NAME_BYTES_MAX, is_name};
use crate::node_id::NodeId;

const HOSTNAME: u16 = 0;
const NODENAME: u16 = 1;
const FORGOTTEN: u16 = 2;
const SHARD_ID: u16 = 3;
const CLIENT_IPV4: u16 = 4;
const CLIENT_IPV6: u16 = 5;
const CLIENT_PORT: u16 = 6;
const CLIENT_TLS_PORT: u16 = 7;
const ZONE: u16 = 8;
/// Larder's own types begin here, far from those of Redis and Valkey.
const UPKEEP: u16 = 0x4C00;
const REMOVED: u16 = 0x4C01;
const SERVICES: u16 = 0x4C02;
const MACHINE: u16 = 0x4C03;
const FAILOVER: u16 = 0x4C04;

/// Length of an extension without its payload.
const HEAD_BYTES: usize = 8;

/// What a heartbeat says of its sender besides the header. Empty texts and `None` mean that it has no such thing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extensions {
    /// Announced host name.
    pub hostname: String,
    /// Announced name for people.
    pub nodename: String,
    /// IPv4 address for clients.
    pub client_ipv4: String,
    /// IPv6 address for clients.
    pub client_ipv6: String,
    /// Client port without TLS, if clients are told another one.
    pub client_port: u16,
    /// Client port with TLS, if clients are told another one.
    pub client_tls_port: u16,
    /// Availability zone.
    pub zone: String,
    /// The machine, if the address does not tell it.
    pub machine: String,
    /// Nodes that the sender has forgotten, each with the seconds for which it must not come back.
    pub forgotten: Vec<(NodeId, u64)>,
    /// Id of the sender's shard.
    pub shard_id: Option<NodeId>,
    /// The sender's part in balancing and in the replacement of lost nodes.
    pub upkeep: Option<UpkeepNotice>,
    /// The forgotten nodes that an operator has removed.
    pub removed: Vec<NodeId>,
    /// The sender's further ports, and the state of its copy.
    pub services: Option<ServiceNotice>,
    /// The version of the sender's copy, and its part in leases.
    pub failover: Option<FailoverNotice>,
}

/// Which extensions a peer understands. Every version ignores others, but some log a warning for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExtensionSet {
    /// The host name alone: Redis 7.0.
    #[default]
    Hostname,
    /// Also node names, forgotten nodes and shards: Redis 7.2 and later, and Valkey 7.2.
    Shards,
    /// Also client addresses: Valkey 8.
    ClientAddresses,
    /// Also client ports and zones: Valkey 9.
    All,
    /// Also Larder's own extensions.
    Larder,
}

impl Extensions {
    /// Appends the extensions that a peer understands, and returns their number.
    pub(super) fn encode(&self, known: ExtensionSet, out: &mut Vec<u8>) -> u16 {
        let mut count = 0;
        let mut add = |wanted: ExtensionSet, kind: u16, payload: &[u8]| {
            if known >= wanted && !payload.is_empty() {
                write_one(kind, payload, out);
                count += 1;
            }
        };
        let port = |port: u16| if port == 0 { Vec::new() } else { port.to_be_bytes().to_vec() };
        add(ExtensionSet::Hostname, HOSTNAME, &terminated(&self.hostname));
        add(ExtensionSet::Shards, NODENAME, &terminated(&self.nodename));
        add(ExtensionSet::ClientAddresses, CLIENT_IPV4, &terminated(&self.client_ipv4));
        add(ExtensionSet::ClientAddresses, CLIENT_IPV6, &terminated(&self.client_ipv6));
        add(ExtensionSet::All, CLIENT_PORT, &port(self.client_port));
        add(ExtensionSet::All, CLIENT_TLS_PORT, &port(self.client_tls_port));
        add(ExtensionSet::All, ZONE, &terminated(&self.zone));
        add(ExtensionSet::Larder, MACHINE, &terminated(&self.machine));
        for (id, secs) in &self.forgotten {
            let payload = [&id.as_bytes()[..], &secs.to_be_bytes()].concat();
            add(ExtensionSet::Shards, FORGOTTEN, &payload);
        }
        if let Some(id) = self.shard_id {
            add(ExtensionSet::Shards, SHARD_ID, id.as_bytes());
        }
        if let Some(notice) = self.upkeep {
            add(ExtensionSet::Larder, UPKEEP, &notice.encode());
        }
        if let Some(notice) = self.services {
            add(ExtensionSet::Larder, SERVICES, &notice.encode());
        }
        if let Some(notice) = self.failover {
            add(ExtensionSet::Larder, FAILOVER, &notice.encode());
        }
        for id in &self.removed {
            add(ExtensionSet::Larder, REMOVED, id.as_bytes());
        }
        count
    }

    /// Reads `count` extensions that fill `bytes` exactly; `None` if they do not.
    pub(super) fn decode(count: u16, mut bytes: &[u8]) -> Option<Extensions> {
        let mut extensions = Extensions::default();
        for _ in 0..count {
            let (head, _) = bytes.split_first_chunk::<HEAD_BYTES>()?;
            let [a, b, c, d, high, low, _, _] = *head;
            let len = usize::try_from(u32::from_be_bytes([a, b, c, d])).ok()?;
            if len < HEAD_BYTES || !len.is_multiple_of(8) {
                return None;
            }
            let (extension, rest) = bytes.split_at_checked(len)?;
            extensions.take(u16::from_be_bytes([high, low]), extension.get(HEAD_BYTES..)?);
            bytes = rest;
        }
        bytes.is_empty().then_some(extensions)
    }

    fn take(&mut self, kind: u16, payload: &[u8]) {
        match kind {
            HOSTNAME => self.hostname = text(payload, NAME_BYTES_MAX),
            NODENAME => self.nodename = text(payload, NAME_BYTES_MAX),
            CLIENT_IPV4 => self.client_ipv4 = text(payload, ADDRESS_BYTES_MAX),
            CLIENT_IPV6 => self.client_ipv6 = text(payload, ADDRESS_BYTES_MAX),
            CLIENT_PORT => self.client_port = port(payload),
            CLIENT_TLS_PORT => self.client_tls_port = port(payload),
            ZONE => self.zone = text(payload, NAME_BYTES_MAX),
            MACHINE => self.machine = text(payload, NAME_BYTES_MAX),
            FORGOTTEN => self.forgotten.extend(forgotten(payload)),
            SHARD_ID => self.shard_id = payload.get(..NodeId::LEN).and_then(NodeId::parse),
            UPKEEP => self.upkeep = UpkeepNotice::decode(payload),
            SERVICES => self.services = ServiceNotice::decode(payload),
            FAILOVER => self.failover = FailoverNotice::decode(payload),
            REMOVED => self.removed.extend(payload.get(..NodeId::LEN).and_then(NodeId::parse)),
            _ => {}
        }
    }
}

fn write_one(kind: u16, payload: &[u8], out: &mut Vec<u8>) {
    let len = (HEAD_BYTES + payload.len()).next_multiple_of(8);
    // A payload is a name, an id or a port: the length always fits.
    out.extend(u32::try_from(len).unwrap_or(0).to_be_bytes());
    out.extend(kind.to_be_bytes());
    out.extend([0; 2]);
    out.extend(payload);
    out.resize(out.len() + len - HEAD_BYTES - payload.len(), 0);
}

/// The text with a NUL behind it, or nothing for an empty one.
fn terminated(text: &str) -> Vec<u8> {
    if text.is_empty() { Vec::new() } else { [text.as_bytes(), &[0]].concat() }
}

/// A text that a NUL ends. One without a NUL is the secret of Redis 8, and one with characters that would break nodes.conf
/// cannot be shown: both count as absent.
fn text(payload: &[u8], len_max: usize) -> String {
    let Some(end) = payload.iter().position(|b| *b == 0) else { return String::new() };
    let text = payload.get(..end).and_then(|text| std::str::from_utf8(text).ok());
    text.filter(|text| text.len() <= len_max && is_name(text)).unwrap_or_default().to_owned()
}

fn port(payload: &[u8]) -> u16 {
    payload.first_chunk().map_or(0, |bytes| u16::from_be_bytes(*bytes))
}

fn forgotten(payload: &[u8]) -> Option<(NodeId, u64)> {
    let (id, rest) = payload.split_at_checked(NodeId::LEN)?;
    Some((NodeId::parse(id)?, u64::from_be_bytes(*rest.first_chunk()?)))
}
