//! Choosing the neighbours of a new vector, and repairing the graph where a vector leaves.

use super::{Graph, Walk};
use crate::codes::Codes;
use crate::ranking::Ranked;
use crate::space::Metric;

/// After a removal, each neighbour is compared with at most this many of the others.
const REPAIR_WINDOW: usize = 31;
const LAYERS_MAX: usize = 16;

/// The neighbours that a vector should get on each layer, from the lowest. They are named by id,
/// because places may change before the plan is applied.
pub(crate) struct Plan(Vec<Choice>);

#[derive(Default)]
struct Choice {
    /// Near vectors that lie in different directions.
    diverse: Vec<u32>,
    /// Further near vectors, for a vector that would otherwise have few links.
    spare: Vec<u32>,
}

impl Graph {
    /// Searches the neighbours of an unlinked place. This is the costly part of linking.
    pub fn plan(&self, codes: &Codes, place: u32) -> Plan {
        // A vector that only lost links keeps its layers.
        let is_new = self.links(0, place).is_empty() && self.height(place) == 1;
        let height = if is_new { self.draw_height() } else { 1 };
        let mut choices: Vec<Choice> = (0..height).map(|_| Choice::default()).collect();
        let walk = Walk { graph: self, codes, target: codes.code(place), metric: Metric::L2 };
        let ef = self.options.ef_construction.max(self.options.m);
        if let Some(mut start) = walk.descend(height - 1) {
            for layer in (0..height.min(self.layers.len())).rev() {
                let found = walk.explore(layer, start, ef, &|other| other != place).places;
                start = found.first().copied().unwrap_or(start);
                choices[layer] = self.choose(codes, layer, &found);
            }
        }
        Plan(choices)
    }

    /// Each layer holds one in M of the vectors of the layer below it.
    fn draw_height(&self) -> usize {
        // Multiples of the golden ratio spread evenly, so each layer gets its share without chance.
        let draw = self.draws.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut share = u64::MAX / self.options.m as u64;
        let mut height = 1;
        while draw < share && height <= self.layers.len() && height < LAYERS_MAX {
            share /= self.options.m as u64;
            height += 1;
        }
        // Walks need an upper layer to begin in.
        if self.layers.len() == 1 { 2 } else { height }
    }

    /// Takes each candidate unless a chosen one is nearer to it than the new vector is.
    fn choose(&self, codes: &Codes, layer: usize, candidates: &[Ranked]) -> Choice {
        let mut chosen = Vec::new();
        let mut choice = Choice::default();
        let mut budget = Walk::budget(codes);
        for candidate in candidates {
            if chosen.len() == self.degree_max(layer) || budget == 0 {
                break;
            }
            let (code, id) = (codes.code(candidate.number()), codes.id(candidate.number()));
            // Copies of one vector count as one direction, or they would link only to each other.
            let is_covered = chosen.iter().any(|other| {
                budget = budget.saturating_sub(1);
                let gap = code.gap(*other);
                gap < candidate.distance() || gap <= 0.0
            });
            if !is_covered {
                chosen.push(code);
                choice.diverse.push(id);
            } else if choice.spare.len() < self.degree_max(layer) {
                choice.spare.push(id);
            }
        }
        choice
    }

    /// Gives an unlinked place the planned neighbours that still exist.
    pub fn apply(&mut self, codes: &Codes, place: u32, plan: &Plan) {
        self.draws += 1;
        for (layer, choice) in plan.0.iter().enumerate() {
            if self.height(place) == layer {
                self.raise(place);
            }
            let wishes =
                [(&choice.diverse, self.degree_max(layer)), (&choice.spare, self.degree_min())];
            for (ids, degree) in wishes {
                for other in ids.iter().filter_map(|id| codes.place(*id)) {
                    if self.links(layer, place).len() >= degree {
                        break;
                    }
                    if other != place
                        && self.height(other) > layer
                        && !self.links(layer, place).contains(&other)
                        && self.make_room(codes, layer, other, place)
                    {
                        self.connect(layer, place, other);
                    }
                }
            }
        }
        // If all planned neighbours have gone meanwhile, no walk would find the vector.
        let is_stale = || plan.0[0].diverse.iter().any(|id| codes.place(*id).is_none());
        if !(self.links(0, place).is_empty() && is_stale()) {
            self.delist(place);
        }
    }

    /// The degree below which a vector takes any near neighbour, and is spared the loss of a link.
    fn degree_min(&self) -> usize {
        (self.options.m / 2).max(2)
    }

    /// Returns whether `host` has room for a link to `guest`, after it has dropped a worse link.
    fn make_room(&mut self, codes: &Codes, layer: usize, host: u32, guest: u32) -> bool {
        if !self.is_full(layer, host) {
            return true;
        }
        let links = self.links(layer, host);
        for link in links {
            codes.prefetch(*link);
            self.prefetch_links(*link);
        }
        let (host_code, guest_code) = (codes.code(host), codes.code(guest));
        // The best link to drop has a well-linked far end, which the guest is nearer to.
        let rated = links.iter().map(|link| {
            let (code, degree) = (codes.code(*link), self.links(layer, *link).len());
            let gap = host_code.gap(code);
            (
                degree > self.degree_min(),
                degree > 1,
                guest_code.gap(code) < gap,
                Ranked::new(gap, *link),
            )
        });
        let Some((is_well_linked, has_others, is_covered, victim)) = rated.max() else {
            unreachable!("a full row has links")
        };
        let guest_degree = self.links(layer, guest).len();
        let is_better = is_covered || host_code.gap(guest_code) < victim.distance();
        let drops =
            is_well_linked && (is_better || guest_degree < self.degree_min()) || guest_degree == 0;
        if drops {
            self.disconnect(layer, host, victim.number());
            if !has_others {
                self.connect(layer, guest, victim.number());
            }
        }
        drops
    }

    /// Takes all links from a place, and links its neighbours with each other instead.
    pub fn detach(&mut self, codes: &Codes, place: u32) {
        for layer in (0..self.height(place)).rev() {
            let neighbours = self.links(layer, place).to_vec();
            for neighbour in &neighbours {
                codes.prefetch(*neighbour);
                self.prefetch_links(*neighbour);
            }
            for neighbour in &neighbours {
                self.disconnect(layer, place, *neighbour);
            }
            self.repair(codes, layer, &neighbours);
            if layer > 0 {
                self.lower(layer, place);
                continue;
            }
            for neighbour in neighbours {
                if self.links(0, neighbour).len() <= self.degree_min() / 2 {
                    self.enlist(neighbour);
                }
            }
        }
    }

    /// Pairs up vectors that have each lost a link, the nearest pairs first.
    fn repair(&mut self, codes: &Codes, layer: usize, bereft: &[u32]) {
        let rounded: Vec<_> = bereft.iter().map(|it| codes.code(*it)).collect();
        let mut pairs = Vec::new();
        for (a, code) in (0u32..).zip(&rounded) {
            let links = self.links(layer, bereft[a as usize]);
            for (b, other) in (0u32..).zip(&rounded).skip(a as usize + 1).take(REPAIR_WINDOW) {
                if !links.contains(&bereft[b as usize]) {
                    pairs.push(Ranked::new(code.gap(*other), a << 16 | b));
                }
            }
        }
        pairs.sort_unstable();
        let mut is_paired = vec![false; bereft.len()];
        for pair in pairs {
            let (a, b) = ((pair.number() >> 16) as usize, (pair.number() & 0xffff) as usize);
            if !is_paired[a] && !is_paired[b] {
                (is_paired[a], is_paired[b]) = (true, true);
                self.connect(layer, bereft[a], bereft[b]);
            }
        }
    }
}
