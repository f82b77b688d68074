//! SCAN over all shards, without state on any node.
//!
//! The low 14 bits of a node's cursor are a slot, and the bits above them a position in that slot's table. A position means nothing
//! on another node, so the client's cursor also carries a tag of the node that made it. The cursor stays below 2^53, because
//! JavaScript clients may keep it in a number.

use larder_base::Slot;
use larder_cluster::NodeId;
use larder_protocol::{Reply, Version, encode_command};

use crate::frame::{array, elements, error, is_error, string};
use crate::part::{Kind, Needs, Part, Target};
use crate::request::Request;
use crate::topology::Topology;

const SLOT_MASK: u64 = Slot::COUNT as u64 - 1;
const TAG_SHIFT: u32 = 40;
/// Tags are 1 to this number. A cursor without a tag has 0.
const TAGS: u64 = (1 << 13) - 1;

/// The tag of a node.
pub(crate) fn tag_of(node: NodeId) -> u64 {
    node.fingerprint() % TAGS + 1
}

/// Whether a cursor has a position that may come from another node.
pub fn is_tagged(cursor: &[u8]) -> bool {
    parse(cursor).is_some_and(|cursor| (1..=TAGS).contains(&(cursor >> TAG_SHIFT)))
}

fn parse(cursor: &[u8]) -> Option<u64> {
    // Redis accepts "-0".
    std::str::from_utf8(cursor).ok()?.parse::<i128>().ok()?.try_into().ok()
}

fn slot_of(cursor: u64) -> Option<Slot> {
    Slot::new(u16::try_from(cursor & SLOT_MASK).ok()?)
}

/// The part for a SCAN, and its slot; `None` if its cursor is no number.
pub(crate) fn part(request: &Request<'_>) -> Option<(Part, Slot)> {
    let cursor = parse(request.args.at(1))?;
    let slot = slot_of(cursor)?;
    let command = |cursor: u64| {
        let (text, mut bytes) = (cursor.to_string(), Vec::new());
        let words = [&[request.args.at(0), text.as_bytes()], request.args.from(2)].concat();
        encode_command(&mut bytes, &words);
        bytes
    };
    let part = Part {
        needs: Needs::SlotCursors,
        kind: Kind::Scan { tag: cursor >> TAG_SHIFT, restart: command(cursor & SLOT_MASK).into() },
        bytes: command(cursor & ((1 << TAG_SHIFT) - 1)),
        commands: 1,
        ..Part::empty(Target::Slot(slot))
    };
    Some((part, slot))
}

/// The client's reply, from the reply of `node` to a SCAN that began in `slot`.
pub(crate) fn reply(
    reply: &[u8],
    slot: Slot,
    node: NodeId,
    topology: &Topology,
) -> Option<Vec<u8>> {
    // If the slot has changed its owner meanwhile, it starts again. The tag keeps the cursor from being 0.
    let Some(end) = topology.end_of_run(slot, node) else {
        return Some(encoded(1 << TAG_SHIFT | u64::from(slot.get()), &[]));
    };
    tagged(reply, node, &|_| end)
}

/// The same in an unsharded database.
pub(crate) fn home_reply(reply: &[u8], node: NodeId) -> Option<Vec<u8>> {
    tagged(reply, node, &|reached| reached)
}

fn tagged(reply: &[u8], node: NodeId, end: &dyn Fn(Slot) -> Slot) -> Option<Vec<u8>> {
    let (next, keys) = cut_off(reply, end)?;
    match next {
        ..=SLOT_MASK => Some(encoded(next, &keys)),
        _ => (next >> TAG_SHIFT == 0).then(|| encoded(tag_of(node) << TAG_SHIFT | next, &keys)),
    }
}

/// The reply that a link gets for a SCAN from `cursor`, on the node that ran it; `None` leaves the reply as it is. The entry node's
/// routing table may be behind, so this node ends the step before the first slot that it does not serve.
pub fn bounded(reply: &[u8], cursor: &[u8], serves: &dyn Fn(Slot) -> bool) -> Option<Vec<u8>> {
    let first = slot_of(parse(cursor)?).filter(|_| !is_error(reply))?;
    if !serves(first) {
        return Some(error("TRYAGAIN Multiple keys request during rehashing of slot"));
    }
    let end = |reached: Slot| {
        let slots = (first.get()..=reached.get()).map_while(Slot::new);
        slots.take_while(|slot| serves(*slot)).last().unwrap_or(first)
    };
    cut_off(reply, &end).map(|(next, keys)| encoded(next, &keys))
}

/// A node skips the slots of other nodes. Drops what a reply has behind the last slot that counts, and returns the cursor and the
/// keys that are left. `end` gives that slot, from the slot that the node has reached.
fn cut_off<'r>(reply: &'r [u8], end: &dyn Fn(Slot) -> Slot) -> Option<(u64, Vec<&'r [u8]>)> {
    let [cursor, keys] = *elements(reply)?.as_slice() else { return None };
    let (next, mut keys) = (parse(string(cursor)?)?, elements(keys)?);
    let reached = slot_of(if next == 0 { SLOT_MASK } else { next })?;
    let end = end(reached);
    if reached <= end {
        return Some((next, keys));
    }
    keys.retain(|key| string(key).is_some_and(|key| Slot::of_key(key) <= end));
    Some((u64::from(end.get()) + 1, keys))
}

fn encoded(cursor: u64, keys: &[&[u8]]) -> Vec<u8> {
    let mut text = Vec::new();
    Reply::new(&mut text, Version::Resp2).bulk(cursor.to_string().as_bytes());
    array(&[text, array(keys)])
}
