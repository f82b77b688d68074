//! The plans that close open slots and cover slots without an owner. It must never do I/O.

use std::collections::BTreeMap;

use larder_base::Slot;
use larder_cluster::nodes_conf::NodeLine;
use larder_cluster::{NodeId, SlotSet};

use super::draft::{Draft, Step};

/// Closes all key-by-key moves. `lines` are the primaries' own lines of CLUSTER NODES.
///
/// A source that is migrating has redirected clients to its target, which may hold their newest writes. Such a move is always
/// completed and never undone. Every other mark has had no effect on clients, and is removed afterwards.
pub fn close_open_slots(draft: &mut Draft, lines: &[&NodeLine]) {
    let layout = &draft.layout;
    let shard = |id: NodeId| layout.node(id).map(|node| node.primary().unwrap_or(node.id));
    let is_live = |id: &NodeId| lines.iter().any(|line| line.id == *id);
    let claimed = lines.iter().fold(SlotSet::new(), |all, line| all.union(&line.slots));
    let marks = |list: &[(u16, NodeId)]| -> Vec<(Slot, Option<NodeId>)> {
        let marks =
            list.iter().map(|(slot, other)| (Slot::new(*slot), shard(*other).filter(is_live)));
        marks.filter_map(|(slot, other)| Some((slot?, other))).collect()
    };
    let mut moves: BTreeMap<Slot, (NodeId, NodeId)> = BTreeMap::new();
    for line in lines {
        let owned = draft.slots(line.id).intersection(&line.slots);
        for (slot, to) in marks(&line.migrating) {
            if let Some(to) = to.filter(|to| *to != line.id && owned.contains(slot)) {
                moves.insert(slot, (line.id, to));
            }
        }
        // The source has let go of the slot, and the target has missed the last step.
        for (slot, from) in marks(&line.importing) {
            if let Some(from) = from.filter(|from| *from != line.id && !claimed.contains(slot)) {
                moves.entry(slot).or_insert((from, line.id));
            }
        }
    }
    let mut pairs: BTreeMap<(NodeId, NodeId), SlotSet> = BTreeMap::new();
    for (slot, pair) in &moves {
        pairs.entry(*pair).or_default().insert(*slot);
    }
    for ((from, to), slots) in pairs {
        draft.push(Step::Complete { from, to, slots });
    }
    for line in lines {
        let open =
            line.migrating.iter().chain(&line.importing).filter_map(|(slot, _)| Slot::new(*slot));
        let is_left =
            |slot: &Slot| moves.get(slot).is_none_or(|(from, to)| ![*from, *to].contains(&line.id));
        let slots: SlotSet = open.filter(is_left).collect();
        if !slots.is_empty() {
            draft.push(Step::Close { node: line.id, slots });
        }
    }
}

/// Gives each of the `unassigned` slots to the primary that holds keys of it (`holders`), or else to the smallest shard.
pub fn assign_unowned(draft: &mut Draft, unassigned: &SlotSet, holders: &BTreeMap<Slot, NodeId>) {
    let mut gains: BTreeMap<NodeId, SlotSet> = BTreeMap::new();
    let mut counts: Vec<_> =
        draft.layout.owners().map(|node| (node.id, node.slots.len(), 0)).collect();
    let mut empty = Vec::new();
    for slot in unassigned.iter() {
        if let Some(holder) = holders.get(&slot) {
            gains.entry(*holder).or_default().insert(slot);
        } else if let Some((_, _, gain)) =
            counts.iter_mut().min_by_key(|(_, held, gain)| held + gain)
        {
            *gain += 1;
            empty.push(slot);
        }
    }
    let mut empty = empty.into_iter();
    for (id, _, gain) in counts.into_iter().filter(|(_, _, gain)| *gain > 0) {
        gains.entry(id).or_default().extend(empty.by_ref().take(gain));
    }
    for (node, slots) in gains {
        draft.push(Step::Assign { node, slots });
    }
}
