//! Chooses the next step against a loss that a cluster would not survive, or against a crowded zone. The choice depends on the [`Layout`] alone, so all
//! nodes make the same one.
//!
//! Balancing always settles. A failover is planned only as part of a sequence that cures a zone or machine without endangering
//! another. A replica moves only if its new shard gains and its old shard loses nothing. Failovers do not change where a shard's
//! copies are, so they never undo a move.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use larder_base::sort::CompactSort;

use crate::layout::{Domain, Layout, Node};
use crate::node_id::NodeId;

/// A step, and the sentence of the finding that it works against.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cure {
    /// The replica that acts.
    pub replica: NodeId,
    /// The primary that it moves to. With `None` it replaces its own primary.
    pub moves_to: Option<NodeId>,
    pub reason: String,
}

/// For each replica that may leave its shard, the number of replicas that the shard must keep.
pub(super) type Barriers = BTreeMap<NodeId, usize>;

/// The next step, if any helps. Zones come before machines, and failovers before moves, which need a full sync.
pub(super) fn next_cure(layout: &Layout, barriers: &Barriers) -> Option<Cure> {
    let mut losses = layout.losses();
    losses.reverse();
    let shards = shards(layout);
    let failover = losses.iter().filter(|loss| loss.majority.is_some()).find_map(|loss| {
        // With keepers, no failover changes which nodes vote.
        let limit = (!layout.has_keepers()).then(|| majority_limit(&shards))?;
        let replica = first_failover(shards.clone(), &loss.domain, limit)?;
        Some(Cure { replica, moves_to: None, reason: loss.sentence(layout) })
    });
    let spreading = || {
        layout.crowds().into_iter().find_map(|crowd| {
            let zone = Domain::Zone(crowd.zone.clone());
            let replica = first_failover(shards.clone(), &zone, crowd.share)?;
            Some(Cure { replica, moves_to: None, reason: crowd.sentence(layout) })
        })
    };
    failover.or_else(spreading).or_else(|| {
        let mut spares = spares(&shards, barriers);
        spares.retain(|spare| spare.harm == 0);
        let mut exposed =
            losses.iter().flat_map(|loss| loss.shards.iter().map(move |id| (loss, *id)));
        exposed.find_map(|(loss, primary)| {
            let target = shards.iter().find(|shard| shard.primary.id == primary)?;
            let helps =
                |spare: &&Spare<'_>| spare.node.may_fail_over && !spare.node.is_in(&loss.domain);
            let replica = best_spare(spares.iter().filter(helps), target)?;
            Some(Cure { replica, moves_to: Some(primary), reason: loss.sentence(layout) })
        })
    })
}

/// The replica that should move to a primary that has lost all of its own.
pub(super) fn replica_for(layout: &Layout, barriers: &Barriers, orphan: NodeId) -> Option<NodeId> {
    let shards = shards(layout);
    let target = shards.iter().find(|shard| shard.primary.id == orphan)?;
    best_spare(spares(&shards, barriers).iter(), target)
}

/// The working nodes of a shard.
#[derive(Clone)]
struct Shard<'a> {
    primary: &'a Node,
    replicas: Vec<&'a Node>,
}

impl<'a> Shard<'a> {
    /// The nodes that serve the shard or could take it over.
    fn copies(&self) -> impl Iterator<Item = &'a Node> + Clone {
        let heirs = self.replicas.iter().copied().filter(|node| node.may_fail_over);
        std::iter::once(self.primary).chain(heirs)
    }
}

/// All shards, with their nodes in an order that does not depend on the layout's.
fn shards(layout: &Layout) -> Vec<Shard<'_>> {
    let shard = |primary| Shard { primary, replicas: Vec::new() };
    let mut shards: BTreeMap<_, _> = layout.owners().map(|node| (node.id, shard(node))).collect();
    let mut working: Vec<&Node> =
        layout.nodes.iter().filter(|node| node.health.is_working()).collect();
    working.compact_sort_by_key(|node| node.id);
    for node in working {
        if let Some(shard) = node.primary().and_then(|id| shards.get_mut(&id)) {
            shard.replicas.push(node);
        }
    }
    shards.into_values().collect()
}

/// Which kind of domain is being balanced.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Zone,
    Machine,
}

/// A zone or machine. A node without one is a place of its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place<'a> {
    Named(&'a str),
    Alone(NodeId),
}

impl Level {
    fn place(self, node: &Node) -> Place<'_> {
        let name = if self == Level::Zone { &node.zone } else { &node.machine };
        name.as_deref().map_or(Place::Alone(node.id), Place::Named)
    }
}

/// How many primaries each place of a level holds.
struct Loads<'a> {
    level: Level,
    held: BTreeMap<Place<'a>, usize>,
    /// The most that a place should hold.
    limit: usize,
}

impl<'a> Loads<'a> {
    fn new(shards: &[Shard<'a>], level: Level, limit: usize) -> Loads<'a> {
        let mut held = BTreeMap::new();
        for shard in shards {
            *held.entry(level.place(shard.primary)).or_default() += 1;
        }
        Loads { level, held, limit }
    }

    fn at(&self, place: Place<'a>) -> usize {
        self.held.get(&place).copied().unwrap_or(0)
    }

    fn beside(&self, node: &'a Node) -> usize {
        self.at(self.level.place(node))
    }
}

/// A place with more primaries would take the majority with it.
const fn majority_limit(shards: &[Shard<'_>]) -> usize {
    shards.len().saturating_sub(1) / 2
}

/// Plays through the failovers that relieve a domain, and returns the first one if they bring it down to `limit` primaries.
fn first_failover<'a>(
    mut shards: Vec<Shard<'a>>,
    domain: &'a Domain,
    limit: usize,
) -> Option<NodeId> {
    let (level, crowded) = match domain {
        Domain::Zone(name) => (Level::Zone, Place::Named(name)),
        Domain::Machine(name) => (Level::Machine, Place::Named(name)),
        Domain::Node(_) => return None,
    };
    let mut first = None;
    // Only one other place can be full without being over the limit, so each primary leaves within a few steps.
    for _ in 0..=3 * shards.len() {
        let loads = Loads::new(&shards, level, limit);
        if loads.at(crowded) <= loads.limit {
            return first;
        }
        let (index, heir) = next_failover(&shards, &loads, crowded)?;
        let shard = shards.get_mut(index)?;
        let place = shard.replicas.iter_mut().find(|node| node.id == heir.id)?;
        std::mem::swap(place, &mut shard.primary);
        first.get_or_insert(heir.id);
    }
    None
}

/// Searches breadth first for a chain of failovers from the crowded place, through full ones, to a place with room. Returns the
/// chain's last failover, as the index of the shard and its heir. Doing that one first makes room for the one before it, so no
/// place is ever overfilled.
fn next_failover<'a>(
    shards: &[Shard<'a>],
    loads: &Loads<'a>,
    crowded: Place<'a>,
) -> Option<(usize, &'a Node)> {
    let level = loads.level;
    let [zones, machines] =
        [Level::Zone, Level::Machine].map(|it| Loads::new(shards, it, loads.limit));
    let spares_zones = |primary: &'a Node, heir: &'a Node| {
        level == Level::Zone || heir.zone == primary.zone || zones.beside(heir) != zones.limit
    };
    let (mut queue, mut seen) = (VecDeque::from([crowded]), vec![crowded]);
    while let Some(from) = queue.pop_front() {
        let there =
            shards.iter().enumerate().filter(|(_, shard)| level.place(shard.primary) == from);
        let options: Vec<(usize, &Node)> = there
            .flat_map(|(index, shard)| {
                let heirs = shard.copies().skip(1).filter(|heir| spares_zones(shard.primary, heir));
                heirs.map(move |heir| (index, heir))
            })
            .collect();
        let with_room = options.iter().filter(|(_, heir)| loads.beside(heir) < loads.limit);
        let best =
            with_room.min_by_key(|(_, heir)| (loads.beside(heir), machines.beside(heir), heir.id));
        if let Some(best) = best {
            return Some(*best);
        }
        for place in options.iter().map(|(_, heir)| level.place(heir)) {
            if loads.limit > 0 && loads.at(place) == loads.limit && !seen.contains(&place) {
                seen.push(place);
                queue.push_back(place);
            }
        }
    }
    None
}

/// A replica that its barrier allows to leave.
struct Spare<'a> {
    node: &'a Node,
    /// The working replicas of its shard.
    siblings: usize,
    /// By how much its shard's exposure would grow.
    harm: u8,
}

fn spares<'a>(shards: &[Shard<'a>], barriers: &Barriers) -> Vec<Spare<'a>> {
    let mut spares = Vec::new();
    for shard in shards {
        let siblings = shard.replicas.len();
        let may_leave = |node: &&&Node| barriers.get(&node.id).is_some_and(|kept| siblings > *kept);
        spares.extend(shard.replicas.iter().filter(may_leave).map(|node| {
            let rest = shard.copies().filter(|copy| copy.id != node.id);
            Spare { node, siblings, harm: exposure(rest) - exposure(shard.copies()) }
        }));
    }
    spares
}

/// The spare whose shard misses it least, and among those the one that protects the target best.
fn best_spare<'a>(
    spares: impl Iterator<Item = &'a Spare<'a>>,
    target: &Shard<'a>,
) -> Option<NodeId> {
    let best = spares.min_by_key(|spare| {
        let added = Some(spare.node).filter(|node| node.may_fail_over);
        (spare.harm, exposure(target.copies().chain(added)), Reverse(spare.siblings), spare.node.id)
    });
    best.map(|spare| spare.node.id)
}

/// Weighs the losses that would take all of these copies. A smaller domain fails more often, so it weighs more.
fn exposure<'a>(mut copies: impl Iterator<Item = &'a Node> + Clone) -> u8 {
    let Some(first) = copies.next() else { return 0 };
    let shares = |level: Level| copies.clone().all(|copy| level.place(copy) == level.place(first));
    let is_alone = copies.clone().next().is_none();
    4 * u8::from(is_alone) + 2 * u8::from(shares(Level::Machine)) + u8::from(shares(Level::Zone))
}

#[cfg(test)]
mod tests;
