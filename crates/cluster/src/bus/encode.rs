//! Messages to bytes.

use super::{
    Body, ExtensionSet, GOSSIP_BYTES, Gossip, HEADER_BYTES, Header, Kind, LIGHT,
    LIGHT_HEADER_BYTES, Message, SIGNATURE, VERSION,
};

/// Bytes of an address field, its NULs included.
const ADDRESS_FIELD_BYTES: usize = super::ADDRESS_BYTES_MAX + 1;

/// The frame of a message. `known` says which extensions the receiver understands.
#[must_use]
pub fn encode(message: &Message, known: ExtensionSet) -> Vec<u8> {
    let (kind, count) = kind_and_count(&message.body);
    let mut out = Vec::with_capacity(HEADER_BYTES + usize::from(count) * GOSSIP_BYTES + 128);
    write_header(&message.header, kind, count, &mut out);
    let extensions = write_body(&message.body, known, &mut out);
    patch(&mut out, 2214, &extensions.to_be_bytes());
    seal(out)
}

/// A published message for a peer that reads light headers.
#[must_use]
pub fn encode_light_publish(
    channel: &[u8],
    message: &[u8],
    sharded: bool,
    number: Option<u64>,
) -> Vec<u8> {
    let kind = if sharded { Kind::PublishShard } else { Kind::Publish };
    let count = number.map_or(0, |_| super::NUMBERED);
    let mut out = light_header(kind.number(), count, 16 + channel.len() + message.len());
    write_publish(channel, message, &mut out);
    out.extend(number.into_iter().flat_map(u64::to_be_bytes));
    seal(out)
}

/// The frame of a [`Body::MessageCount`].
#[must_use]
pub fn encode_message_count(base: u64, last: u64) -> Vec<u8> {
    let mut out = light_header(super::MESSAGE_COUNT, 0, 16);
    out.extend([base, last].into_iter().flat_map(u64::to_be_bytes));
    seal(out)
}

fn light_header(kind: u16, count: u16, body_bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(LIGHT_HEADER_BYTES + body_bytes);
    out.extend(SIGNATURE);
    out.extend([0; 4]);
    out.extend(VERSION.to_be_bytes());
    out.extend([0; 2]);
    out.extend((kind | LIGHT).to_be_bytes());
    out.extend(count.to_be_bytes());
    out
}

/// Enters the length of the frame. Nothing longer than a frame may be is ever encoded.
fn seal(mut out: Vec<u8>) -> Vec<u8> {
    let len = u32::try_from(out.len()).unwrap_or(u32::MAX);
    patch(&mut out, 4, &len.to_be_bytes());
    out
}

fn patch(out: &mut [u8], at: usize, bytes: &[u8]) {
    if let Some(field) = out.get_mut(at..at + bytes.len()) {
        field.copy_from_slice(bytes);
    }
}

impl Body {
    /// The number of its kind.
    #[must_use]
    pub const fn kind_number(&self) -> u16 {
        let kind = match self {
            Body::Heartbeat { kind, .. } => *kind,
            Body::Fail(_) => Kind::Fail,
            Body::Publish { sharded: false, .. } => Kind::Publish,
            Body::Publish { sharded: true, .. } => Kind::PublishShard,
            Body::VoteRequest => Kind::VoteRequest,
            Body::Vote => Kind::Vote,
            Body::Update { .. } => Kind::Update,
            Body::ManualFailover => Kind::ManualFailover,
            Body::MessageCount { .. } => return super::MESSAGE_COUNT,
            Body::Roster(_) => return super::ROSTER,
            Body::Settings(_) => return super::SETTINGS,
            Body::Other(number) => return *number,
        };
        kind.number()
    }
}

fn kind_and_count(body: &Body) -> (u16, u16) {
    let count = match body {
        Body::Heartbeat { gossip, .. } => u16::try_from(gossip.len()).unwrap_or(u16::MAX),
        _ => 0,
    };
    (body.kind_number(), count)
}

fn write_header(header: &Header, kind: u16, count: u16, out: &mut Vec<u8>) {
    out.extend(SIGNATURE);
    out.extend([0; 4]);
    out.extend(VERSION.to_be_bytes());
    out.extend(header.port.to_be_bytes());
    out.extend(kind.to_be_bytes());
    out.extend(count.to_be_bytes());
    out.extend(header.current_epoch.to_be_bytes());
    out.extend(header.config_epoch.to_be_bytes());
    out.extend(header.offset.to_be_bytes());
    out.extend(header.sender.as_bytes());
    out.extend_from_slice(&header.slots.to_bitmap());
    out.extend(header.replica_of.map_or([0; 40], |id| *id.as_bytes()));
    write_address(&header.ip, out);
    // The number of extensions, entered later, and thirty bytes that only Larder uses.
    out.extend([0; 2]);
    out.extend(header.roster.founding.to_be_bytes());
    out.extend(header.roster.number.to_be_bytes());
    out.push(header.roster.is_active.into());
    out.extend(header.settings);
    out.extend(header.other_port.to_be_bytes());
    out.extend(header.bus_port.to_be_bytes());
    out.extend(header.flags.to_be_bytes());
    out.push(u8::from(header.cluster_down));
    out.push(
        u8::from(header.paused)
            | u8::from(header.force_vote) << 1
            | u8::from(header.reads_extensions) << 2,
    );
    let release = header.release.map_or(0, |release| release.minor & 127);
    out.extend([u8::from(header.reads_short) << 7 | release, header.status]);
}

/// Writes the body and returns the number of extensions.
fn write_body(body: &Body, known: ExtensionSet, out: &mut Vec<u8>) -> u16 {
    match body {
        Body::Heartbeat { gossip, extensions, .. } => {
            for entry in gossip.iter().take(usize::from(u16::MAX)) {
                write_gossip(entry, out);
            }
            return extensions.encode(known, out);
        }
        Body::Fail(id) => out.extend(id.as_bytes()),
        Body::Roster(bytes) | Body::Settings(bytes) => out.extend(bytes),
        Body::Publish { channel, message, .. } => write_publish(channel, message, out),
        Body::Update { owner, config_epoch, slots } => {
            out.extend(config_epoch.to_be_bytes());
            out.extend(owner.as_bytes());
            out.extend_from_slice(&slots.to_bitmap());
        }
        Body::VoteRequest
        | Body::Vote
        | Body::ManualFailover
        | Body::MessageCount { .. }
        | Body::Other(_) => {}
    }
    0
}

fn write_publish(channel: &[u8], message: &[u8], out: &mut Vec<u8>) {
    for text in [channel, message] {
        out.extend(u32::try_from(text.len()).unwrap_or(u32::MAX).to_be_bytes());
    }
    out.extend(channel);
    out.extend(message);
}

fn write_gossip(entry: &Gossip, out: &mut Vec<u8>) {
    out.extend(entry.id.as_bytes());
    out.extend(entry.ping_sent_secs.to_be_bytes());
    out.extend(entry.pong_received_secs.to_be_bytes());
    out.extend_from_slice(&entry.ip.bytes);
    out.extend(entry.port.to_be_bytes());
    out.extend(entry.bus_port.to_be_bytes());
    out.extend(entry.flags.to_be_bytes());
    out.extend(entry.other_port.to_be_bytes());
    out.extend([0; 2]);
}

fn write_address(address: &str, out: &mut Vec<u8>) {
    let mut field = [0; ADDRESS_FIELD_BYTES];
    // One byte stays free: a NUL ends every address.
    for (to, from) in field.iter_mut().zip(address.bytes().take(ADDRESS_FIELD_BYTES - 1)) {
        *to = from;
    }
    out.extend(field);
}
