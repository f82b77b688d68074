//! SCAN over all shards, without state on any node.
//!
//! The low 14 bits of a node's cursor are a slot, and the bits above them a position in that slot's table. A position means nothing
//! on another node, so the client's cursor also carries a tag of the node that made it. The cursor stays below 2^53, because
//! JavaScript clients may keep it in a number.

use larder_base::Slot;
use larder_cluster::NodeId;
use larder_protocol::{Reply, Version, encode_command};

use crate::frame::{array, elements, string};
use crate::join::{Join, Plan};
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
    std::str::from_utf8(cursor).ok()?.parse().ok()
}

fn slot_of(cursor: u64) -> Option<Slot> {
    Slot::new(u16::try_from(cursor & SLOT_MASK).ok()?)
}

/// The plan for a SCAN; `None` if its cursor is no number.
pub(crate) fn plan(request: &Request<'_>) -> Option<Plan> {
    let cursor = parse(request.args.at(1))?;
    let slot = slot_of(cursor)?;
    let encoded = |cursor: u64| {
        let (text, mut bytes) = (cursor.to_string(), Vec::new());
        let words = [&[request.args.at(0), text.as_bytes()], request.args.from(2)].concat();
        encode_command(&mut bytes, &words);
        bytes
    };
    let part = Part {
        needs: Needs::SlotCursors,
        kind: Kind::Scan { tag: cursor >> TAG_SHIFT, restart: encoded(cursor & SLOT_MASK).into() },
        bytes: encoded(cursor & ((1 << TAG_SHIFT) - 1)),
        commands: 1,
        ..Part::empty(Target::Slot(slot))
    };
    Some(Plan::alone([part], Join::Scan(slot)))
}

/// The client's reply, from the reply of `node` to a SCAN that began in `slot`. The node skips slots that it does not own, so
/// everything behind its run of slots is cut off.
pub(crate) fn reply(
    reply: &[u8],
    slot: Slot,
    node: NodeId,
    topology: &Topology,
) -> Option<Vec<u8>> {
    let [cursor, keys] = *elements(reply)?.as_slice() else { return None };
    let (next, mut keys) = (parse(string(cursor)?)?, elements(keys)?);
    let end = topology.end_of_run(slot, node);
    keys.retain(|key| string(key).is_some_and(|key| Some(Slot::of_key(key)) <= end));
    let next = match end {
        // The slot has changed its owner meanwhile, and starts again. The tag keeps the cursor from being 0.
        None => 1 << TAG_SHIFT | u64::from(slot.get()),
        Some(end) if next == 0 || slot_of(next)? > end => (u64::from(end.get()) + 1) & SLOT_MASK,
        Some(_) if next <= SLOT_MASK => next,
        Some(_) if next >> TAG_SHIFT == 0 => tag_of(node) << TAG_SHIFT | next,
        Some(_) => return None,
    };
    let mut cursor = Vec::new();
    Reply::new(&mut cursor, Version::Resp2).bulk(next.to_string().as_bytes());
    Some(array(&[cursor, array(&keys)]))
}
