//! Which nodes become primaries, and which primary each replica gets, so that the cluster survives the loss of a zone or a
//! machine. Among placements that are equally safe, nodes of equal size share a shard. It must never do I/O.

use std::cmp::Reverse;

use larder_base::sort::CompactSort;
use larder_cluster::NodeId;
use larder_cluster::layout::{Health, Layout, Node};

use super::draft::{Draft, FailoverMode, Step};
use super::sizes::{self, WantedSizes};

// The costs of a shard. Moving a working replica takes a full sync, so little but a fatal loss outweighs it.
const NO_REPLICA: usize = 1_000_000;
const ON_ONE_MACHINE: usize = 20_000;
const IN_ONE_ZONE: usize = 10_000;
const MOVED_REPLICA: usize = 100;
/// Multiplied by the square of the number of replicas, which favours equal numbers.
const SIZE: usize = 30;
/// Takes the place of `SIZE` where the numbers must be equal. It outweighs the zones and machines of two shards.
const EQUAL_SIZE: usize = 100_000;
const PAIR_ON_A_MACHINE: usize = 6;
const PAIR_IN_A_ZONE: usize = 4;
/// Multiplies all those costs, so that the sizes of the machines decide only among equals.
const SCALE: usize = 1 << 12;

/// Pairs of failovers are tried only among so many replicas.
const PAIR_SEARCH_MAX: usize = 64;
/// The search for a primary whose size suits the further ones looks at so many candidates at most.
const SIZE_SEARCH_MAX: usize = 4096;

/// How alike the shards have to be.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Sizes {
    /// A small difference is not worth a full sync.
    #[default]
    Similar,
    /// All have the same number of replicas.
    Equal,
}

fn same_zone(a: &Node, b: &Node) -> bool {
    a.zone.is_some() && a.zone == b.zone
}

fn same_machine(a: &Node, b: &Node) -> bool {
    a.machine.is_some() && a.machine == b.machine
}

/// How many of `others` share the node's zone, and how many its machine.
fn company<'a>(node: &Node, others: impl Iterator<Item = &'a Node>) -> (usize, usize) {
    others.filter(|other| other.id != node.id).fold((0, 0), |(zone, machine), other| {
        (
            zone + usize::from(same_zone(node, other)),
            machine + usize::from(same_machine(node, other)),
        )
    })
}

fn nodes_of<'a>(layout: &'a Layout, ids: &[NodeId]) -> Vec<&'a Node> {
    ids.iter().filter_map(|id| layout.node(*id)).collect()
}

/// Chooses up to `count` of the candidates, each where the fewest primaries are so far, and of a size that still needs a primary.
pub(super) fn choose_primaries(
    layout: &Layout,
    primaries: &[NodeId],
    candidates: &[NodeId],
    count: usize,
    mut wanted: WantedSizes,
) -> Vec<NodeId> {
    let (mut all, mut rest) = (nodes_of(layout, primaries), nodes_of(layout, candidates));
    let mut chosen = Vec::new();
    while chosen.len() < count {
        let (options, mut budget) = (next_primaries(&all, &rest, &wanted), SIZE_SEARCH_MAX);
        let mut fitting = options.iter().filter(|_| !wanted.is_empty());
        let fitting = fitting.find(|it| meets_sizes(it, &all, &rest, &wanted, &mut budget));
        let Some(&best) = fitting.or(options.first()) else { break };
        rest.retain(|node| node.id != best.id);
        wanted.take(best);
        all.push(best);
        chosen.push(best.id);
    }
    chosen
}

/// The candidates whose places have the fewest primaries, the best first.
fn next_primaries<'a>(all: &[&Node], rest: &[&'a Node], wanted: &WantedSizes) -> Vec<&'a Node> {
    let crowding = |node: &Node| company(node, all.iter().copied());
    let least = rest.iter().map(|node| crowding(node)).min();
    let mut options: Vec<&Node> =
        rest.iter().copied().filter(|node| Some(crowding(node)) == least).collect();
    // Among equals, the place with the most candidates leaves the best choice of replicas.
    options.sort_by_cached_key(|node| {
        (wanted.rank(node, rest), Reverse(company(node, rest.iter().copied())))
    });
    options
}

/// Whether, with this node as the next primary, the further ones can have all the wanted sizes and still spread evenly. A zone may
/// lack a size, so its primary has to be of another.
fn meets_sizes(
    node: &Node,
    all: &[&Node],
    rest: &[&Node],
    wanted: &WantedSizes,
    budget: &mut usize,
) -> bool {
    let mut wanted = wanted.clone();
    *budget = budget.saturating_sub(rest.len());
    if *budget == 0 || !wanted.take(node) {
        return false;
    }
    let all = [all, &[node]].concat();
    let rest: Vec<&Node> = rest.iter().copied().filter(|it| it.id != node.id).collect();
    wanted.is_empty()
        || next_primaries(&all, &rest, &wanted)
            .iter()
            .any(|next| meets_sizes(next, &all, &rest, &wanted, budget))
}

/// Distributes `spares` and the present replicas of `primaries` over those primaries. Nodes in `ignored` do not count.
pub(super) fn place_replicas(
    draft: &mut Draft,
    primaries: &[NodeId],
    spares: &[NodeId],
    ignored: &[NodeId],
    sizes: Sizes,
) {
    let layout = draft.layout.clone();
    let is_counted = |node: &&Node| !node.health.is_down() && !ignored.contains(&node.id);
    let shard_of = |primary| Shard {
        primary,
        size_cost: if sizes == Sizes::Equal { EQUAL_SIZE } else { SIZE },
        replicas: layout.replicas_of(primary.id).filter(is_counted).collect(),
    };
    let mut shards: Vec<Shard<'_>> =
        nodes_of(&layout, primaries).into_iter().map(shard_of).collect();
    for spare in nodes_of(&layout, spares) {
        // Costs are unsigned, and a first replica lowers them.
        let rise = |shard: &&mut Shard<'_>| {
            shard.cost_with(None, Some(spare)) + 2 * NO_REPLICA * SCALE
                - shard.cost_with(None, None)
        };
        let rank = |shard: &&mut Shard<'_>| {
            (sizes::differ(&shard.primary.memory, &spare.memory), rise(shard))
        };
        if let Some(shard) = shards.iter_mut().min_by_key(rank) {
            shard.replicas.push(spare);
        }
    }
    // Each size is settled by itself first, because single swaps cannot always separate sizes that are mixed.
    while improve(&mut shards, |a, b| !sizes::differ(&a.memory, &b.memory)) {}
    while improve(&mut shards, |_, _| true) {}
    while draft.regroups && regroup(&mut shards) {}

    let pairs =
        shards.iter().flat_map(|shard| shard.replicas.iter().map(|node| (*node, shard.primary.id)));
    let mut changes: Vec<_> =
        pairs.filter(|(node, primary)| node.primary() != Some(*primary)).collect();
    // Spares go first, and then the replicas that their shards miss least.
    while !changes.is_empty() {
        let siblings = |node: &Node| match node.primary().filter(|_| !spares.contains(&node.id)) {
            Some(primary) => draft.layout.replicas_of(primary).filter(is_counted).count(),
            None => usize::MAX,
        };
        changes.compact_sort_by_key(|(node, _)| Reverse(siblings(node)));
        let (node, primary) = changes.remove(0);
        draft.push(Step::Replicate { node: node.id, primary });
    }
}

struct Shard<'a> {
    primary: &'a Node,
    size_cost: usize,
    replicas: Vec<&'a Node>,
}

impl<'a> Shard<'a> {
    /// The replicas if one left and another came.
    fn replicas_with(&self, gone: Option<&Node>, come: Option<&'a Node>) -> Vec<&'a Node> {
        let kept =
            self.replicas.iter().copied().filter(|node| Some(node.id) != gone.map(|it| it.id));
        kept.chain(come).collect()
    }

    /// The cost of the zones and machines that the primary and these replicas share.
    fn exposure(&self, replicas: &[&'a Node]) -> usize {
        let members = || replicas.iter().copied().chain([self.primary]);
        let pairs = members().map(|node| company(node, members()));
        let pairs: usize =
            pairs.map(|(zone, machine)| zone * PAIR_IN_A_ZONE + machine * PAIR_ON_A_MACHINE).sum();
        let (zone, machine) = company(self.primary, members());
        usize::from(zone == replicas.len()) * IN_ONE_ZONE
            + usize::from(machine == replicas.len()) * ON_ONE_MACHINE
            + pairs / 2
    }

    /// The cost if one replica left and another came.
    fn cost_with(&self, gone: Option<&Node>, come: Option<&'a Node>) -> usize {
        let replicas = self.replicas_with(gone, come);
        if replicas.is_empty() {
            return NO_REPLICA * SCALE;
        }
        let moved = replicas.iter().filter_map(|node| node.primary());
        let cost = self.exposure(&replicas)
            + moved.filter(|primary| *primary != self.primary.id).count() * MOVED_REPLICA
            + replicas.len().pow(2) * self.size_cost;
        cost * SCALE + sizes::mismatch(self.primary, &replicas).min(SCALE / 2 - 1)
    }

    fn is_too_small(&self, replica: &Node) -> bool {
        replica.memory.is_too_small_for(&self.primary.memory)
    }

    /// Whether `come` could replace `gone` without being too small, and without sharing more zones or machines.
    fn accepts(&self, gone: &Node, come: &'a Node) -> bool {
        let after = self.replicas_with(Some(gone), Some(come));
        !self.is_too_small(come) && self.exposure(&after) <= self.exposure(&self.replicas)
    }

    fn exchange(&mut self, gone: Option<&Node>, come: Option<&'a Node>) {
        self.replicas.retain(|node| Some(node.id) != gone.map(|it| it.id));
        self.replicas.extend(come);
    }
}

/// Moves or swaps replicas between pairs of shards wherever that lowers the cost, if `is_tried` holds for their primaries. Returns
/// whether anything changed.
fn improve(shards: &mut [Shard<'_>], is_tried: fn(&Node, &Node) -> bool) -> bool {
    let mut changed = false;
    let count = shards.len();
    for pair in (0..count).flat_map(|a| (a + 1..count).map(move |b| [a, b])) {
        let Ok([a, b]) = shards.get_disjoint_mut(pair) else { continue };
        if !is_tried(a.primary, b.primary) {
            continue;
        }
        let from_a = std::iter::once(None).chain(a.replicas.iter().copied().map(Some));
        let from_b = std::iter::once(None).chain(b.replicas.iter().copied().map(Some));
        let options = from_a.flat_map(|x| from_b.clone().map(move |y| (x, y)));
        // The first of equal options wins, and the first one changes nothing.
        let best = options.min_by_key(|(x, y)| a.cost_with(*x, *y) + b.cost_with(*y, *x));
        if let Some((x, y)) = best.filter(|(x, y)| x.is_some() || y.is_some()) {
            a.exchange(x, y);
            b.exchange(y, x);
            changed = true;
        }
    }
    changed
}

/// Swaps replicas that are too small for their primaries with others that fit. That is worth two full syncs, but no safety.
/// Returns whether anything changed.
fn regroup(shards: &mut [Shard<'_>]) -> bool {
    let mut changed = false;
    let count = shards.len();
    for pair in (0..count).flat_map(|a| (0..count).map(move |b| [a, b])) {
        let Ok([a, b]) = shards.get_disjoint_mut(pair) else { continue };
        let small = a.replicas.iter().copied().filter(|node| a.is_too_small(node));
        let mut swaps = small.flat_map(|x| b.replicas.iter().map(move |y| (x, *y)));
        if let Some((x, y)) = swaps.find(|(x, y)| a.accepts(x, y) && b.accepts(y, x)) {
            a.exchange(Some(x), Some(y));
            b.exchange(Some(y), Some(x));
            changed = true;
        }
    }
    changed
}

/// The replica that should replace a primary: one that is in sync and of the right size, where the fewest other primaries are.
#[must_use]
pub fn best_heir(layout: &Layout, primary: NodeId, ignored: &[NodeId]) -> Option<NodeId> {
    let others = layout.owners().filter(|node| node.id != primary);
    let answers = |node: &&Node| matches!(node.health, Health::Up | Health::Unready);
    let candidates = layout.replicas_of(primary).filter(answers);
    candidates
        .filter(|node| !ignored.contains(&node.id))
        .min_by_key(|node| {
            (
                node.health != Health::Up,
                !node.may_fail_over,
                node.is_behind(),
                sizes::harm_as_heir(layout, node, ignored),
                company(node, others.clone()),
            )
        })
        .map(|node| node.id)
}

/// Adds the failovers that take the majority of primaries away from a zone or machine, or with keepers relieve a crowded zone.
pub fn spread_primaries(draft: &mut Draft) {
    let risks = |layout: &Layout| {
        let surplus: usize = layout.crowds().iter().map(|crowd| crowd.held - crowd.share).sum();
        surplus + layout.losses().iter().filter(|loss| loss.majority.is_some()).count()
    };
    let (mut layout, mut pending) = (draft.layout.clone(), Vec::new());
    while risks(&layout) > 0
        && let Some(replicas) = less_crowded(&layout)
    {
        replicas.iter().for_each(|replica| layout.fail_over(*replica));
        pending.extend(replicas);
        if risks(&layout) < risks(&draft.layout) {
            for replica in pending.drain(..) {
                draft.push(Step::FailOver(replica, FailoverMode::Coordinated));
            }
        }
    }
}

/// One failover, or else two, after which fewer primaries share a zone or machine.
fn less_crowded(layout: &Layout) -> Option<Vec<NodeId>> {
    let owners: Vec<&Node> = layout.owners().collect();
    let crowding = |heirs: &[&Node]| -> usize {
        let kept =
            owners.iter().filter(|node| heirs.iter().all(|heir| heir.primary() != Some(node.id)));
        let all = kept.chain(heirs).copied();
        all.clone()
            .map(|node| company(node, all.clone()))
            .map(|(zone, machine)| zone + machine)
            .sum()
    };
    let is_fit = |node: &&Node| node.health == Health::Up && node.may_fail_over;
    let shards = owners.iter().filter(|node| node.health == Health::Up);
    let mut heirs: Vec<&Node> =
        shards.flat_map(|node| layout.replicas_of(node.id).filter(is_fit)).collect();
    heirs.sort_by_cached_key(|node| sizes::harm_as_heir(layout, node, &[]));
    let few = || heirs.iter().copied().take(PAIR_SEARCH_MAX);
    let pairs =
        few().flat_map(|a| few().filter(move |b| a.role != b.role).map(move |b| vec![a, b]));
    let now = crowding(&[]);
    let found =
        heirs.iter().map(|heir| vec![*heir]).chain(pairs).find(|set| crowding(set) < now)?;
    Some(found.iter().map(|node| node.id).collect())
}
