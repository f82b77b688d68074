//! Bytes to messages. Every length is checked before it is used, and must agree with the length of the frame.

use thiserror::Error;

use larder_base::bytes::Reader;
use larder_base::release::Release;

use super::extensions::Extensions;
use super::introduction::{INTRODUCTION_VERSION, Introduction};
use super::{
    Address, Body, Decoded, GOSSIP_BYTES, Gossip, Header, Kind, LIGHT, LIGHT_HEADER_BYTES,
    MESSAGE_COUNT, Message, NUMBERED, ROSTER, SETTINGS, SHORT, SIGNATURE, VERSION, short,
};
use crate::SlotSet;
use crate::node_id::NodeId;
use crate::roster::Stamp;

/// The frame is not what its header says. It is dropped; the link may stay.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("malformed message on the cluster bus")]
pub struct Malformed;

/// Reads one whole frame.
pub fn decode(frame: &[u8]) -> Result<Decoded, Malformed> {
    read(frame).ok_or(Malformed)
}

fn read(frame: &[u8]) -> Option<Decoded> {
    let mut bytes = Reader(frame);
    let signature = bytes.take(4).ok()?;
    let len = usize::try_from(bytes.u32_be().ok()?).ok()?;
    if signature != SIGNATURE || len != frame.len() {
        return None;
    }
    match bytes.u16_be().ok()? {
        VERSION => {}
        INTRODUCTION_VERSION => return Introduction::decode(frame).map(Decoded::Introduction),
        _ => return Some(Decoded::OtherVersion),
    }
    let port = bytes.u16_be().ok()?;
    let kind = bytes.u16_be().ok()?;
    let count = bytes.u16_be().ok()?;
    if kind == SHORT | LIGHT {
        return read(&short::expand(frame)?).filter(|full| matches!(full, Decoded::Full(_)));
    }
    if kind & LIGHT != 0 {
        let body = Reader(frame.get(LIGHT_HEADER_BYTES..)?);
        return Some(Decoded::Light(read_light_body(kind & !LIGHT, count, body)?));
    }
    let (header, extensions) = read_header(port, &mut bytes)?;
    let body = read_body(kind, count, extensions, bytes)?;
    Some(Decoded::Full(Message { header, body }))
}

/// Reads the header from the epochs on. Also returns the number of extensions.
fn read_header(port: u16, bytes: &mut Reader<'_>) -> Option<(Header, u16)> {
    let current_epoch = bytes.u64_be().ok()?;
    let config_epoch = bytes.u64_be().ok()?;
    let offset = bytes.u64_be().ok()?;
    let sender = read_id(bytes)?;
    let slots = SlotSet::from_bitmap(bytes.take(SlotSet::BYTES).ok()?)?;
    let replica_of = match bytes.take(NodeId::LEN).ok()? {
        zeros if zeros.iter().all(|b| *b == 0) => None,
        id => Some(NodeId::parse(id)?),
    };
    let ip = Address::from_field(bytes.array().ok()?)?.as_str().to_owned();
    let extensions = bytes.u16_be().ok()?;
    let roster = Stamp {
        founding: bytes.u64_be().ok()?,
        number: bytes.u64_be().ok()?,
        is_active: bytes.array().ok()? == [1],
    };
    let settings = bytes.array().ok()?;
    let other_port = bytes.u16_be().ok()?;
    let bus_port = bytes.u16_be().ok()?;
    let flags = bytes.u16_be().ok()?;
    let &[state, marks, forms, status] = bytes.take(4).ok()? else { return None };
    let header = Header {
        current_epoch,
        config_epoch,
        offset,
        sender,
        slots,
        replica_of,
        ip,
        port,
        other_port,
        bus_port,
        flags,
        cluster_down: state != 0,
        paused: marks & 1 != 0,
        force_vote: marks & 2 != 0,
        reads_extensions: marks & 4 != 0,
        reads_short: forms & 128 != 0,
        release: (forms & 127 != 0).then_some(Release::new(0, forms & 127)),
        status,
        roster,
        settings,
    };
    // The count means something only to those who know extensions.
    let extensions = if header.reads_extensions { extensions } else { 0 };
    Some((header, extensions))
}

fn read_body(kind: u16, count: u16, extensions: u16, mut bytes: Reader<'_>) -> Option<Body> {
    if kind == ROSTER {
        return Some(Body::Roster(bytes.0.to_vec()));
    }
    if kind == SETTINGS {
        return Some(Body::Settings(bytes.0.to_vec()));
    }
    let Some(known) = Kind::from_number(kind) else { return Some(Body::Other(kind)) };
    let body = match known {
        Kind::Ping | Kind::Pong | Kind::Meet => {
            let mut entries = Reader(bytes.take(usize::from(count) * GOSSIP_BYTES).ok()?);
            let mut gossip = Vec::with_capacity(count.into());
            for _ in 0..count {
                gossip.push(read_gossip(&mut entries)?);
            }
            let extensions = Extensions::decode(extensions, bytes.0)?;
            return Some(Body::Heartbeat { kind: known, gossip, extensions });
        }
        Kind::Publish => return read_publish(false, false, bytes),
        Kind::PublishShard => return read_publish(true, false, bytes),
        Kind::Module | Kind::VoteRefused => return Some(Body::Other(kind)),
        Kind::Fail => Body::Fail(read_id(&mut bytes)?),
        Kind::VoteRequest => Body::VoteRequest,
        Kind::Vote => Body::Vote,
        Kind::ManualFailover => Body::ManualFailover,
        Kind::Update => {
            let config_epoch = bytes.u64_be().ok()?;
            let owner = read_id(&mut bytes)?;
            let slots = SlotSet::from_bitmap(bytes.take(SlotSet::BYTES).ok()?)?;
            Body::Update { owner, config_epoch, slots }
        }
    };
    bytes.0.is_empty().then_some(body)
}

fn read_light_body(kind: u16, count: u16, mut bytes: Reader<'_>) -> Option<Body> {
    if kind == MESSAGE_COUNT {
        return Some(Body::MessageCount { base: bytes.u64_be().ok()?, last: bytes.u64_be().ok()? });
    }
    match Kind::from_number(kind)? {
        Kind::Publish => read_publish(false, count == NUMBERED, bytes),
        Kind::PublishShard => read_publish(true, false, bytes),
        Kind::Module => Some(Body::Other(kind)),
        Kind::Ping
        | Kind::Pong
        | Kind::Meet
        | Kind::Fail
        | Kind::VoteRequest
        | Kind::Vote
        | Kind::Update
        | Kind::ManualFailover
        | Kind::VoteRefused => None,
    }
}

fn read_publish(sharded: bool, is_numbered: bool, mut bytes: Reader<'_>) -> Option<Body> {
    let channel_len = bytes.u32_be().ok()?;
    let message_len = bytes.u32_be().ok()?;
    let channel = bytes.take(channel_len).ok()?.to_vec();
    let message = bytes.take(message_len).ok()?.to_vec();
    // Redis and Valkey do not define the count field of a light header.
    let number = if is_numbered && !bytes.0.is_empty() { Some(bytes.u64_be().ok()?) } else { None };
    bytes.0.is_empty().then_some(Body::Publish { channel, message, sharded, number })
}

fn read_gossip(bytes: &mut Reader<'_>) -> Option<Gossip> {
    let entry = Gossip {
        id: read_id(bytes)?,
        ping_sent_secs: bytes.u32_be().ok()?,
        pong_received_secs: bytes.u32_be().ok()?,
        ip: Address::from_field(bytes.array().ok()?)?,
        port: bytes.u16_be().ok()?,
        bus_port: bytes.u16_be().ok()?,
        flags: bytes.u16_be().ok()?,
        other_port: bytes.u16_be().ok()?,
    };
    bytes.take(2).ok()?;
    Some(entry)
}

fn read_id(bytes: &mut Reader<'_>) -> Option<NodeId> {
    NodeId::parse(bytes.take(NodeId::LEN).ok()?)
}
