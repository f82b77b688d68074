//! One query, in steps between which the index may change.
//!
//! A *pass* collects the candidates with the smallest lower bounds, by a scan or by a walk through
//! the graph. Its *horizon* is a distance that no other vector undercuts. The caller then checks
//! candidates, the most promising first. The search is over when neither a candidate nor the
//! horizon can improve the answer. Otherwise a wider pass follows.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeSet, BinaryHeap};

use crate::centre::{Centre, Probe};
use crate::codes::Codes;
use crate::graph::{Graph, Walk};
use crate::index::Index;
use crate::ranking::{Nearest, Ranked};
use crate::space::Vector;

/// The bytes of codes that one step of a scan compares.
const SCAN_BYTES: usize = 1 << 20;
/// The most candidates in one [`Step::Check`].
const CHECK_MAX: usize = 256;
const PREFETCH_AHEAD: usize = 4;

/// The ids that a query may return.
pub trait Filter {
    /// The number of ids. It only guides the choice between a scan and the graph.
    fn count(&self) -> usize;
    /// Whether `id` is one of them.
    fn contains(&self, id: u32) -> bool;
    /// Appends the ids from `first` on in ascending order, and stops after `limit` of them.
    fn ids_from(&self, first: u32, limit: usize, ids: &mut Vec<u32>);
}

/// What a query asks for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Goal {
    /// The nearest vectors.
    Nearest {
        /// How many.
        k: usize,
        /// The candidates that a walk through the graph keeps. More improve the recall.
        ef: usize,
    },
    /// All vectors up to a distance.
    Within {
        /// The largest distance.
        radius: f64,
        /// How far beyond the radius a walk through the graph looks, as a share of the radius.
        epsilon: f64,
    },
}

/// What the caller of [`Search::step`] does next.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// It lets writers in, and takes another step.
    Again,
    /// It passes the originals of these ids to [`Search::check`], and takes another step. It skips
    /// the ids that must not be returned. No id is handed out twice.
    Check(Vec<u32>),
    /// It takes the answer.
    Done,
}

/// One vector of an answer.
#[derive(Clone, Copy, Debug)]
pub struct Hit {
    /// The id that the vector was inserted with.
    pub id: u32,
    /// The exact distance from the query.
    pub distance: f64,
}

impl Ord for Hit {
    fn cmp(&self, other: &Hit) -> Ordering {
        self.distance.total_cmp(&other.distance).then(self.id.cmp(&other.id))
    }
}

impl PartialOrd for Hit {
    fn partial_cmp(&self, other: &Hit) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Hit {
    fn eq(&self, other: &Hit) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Hit {}

/// A query in progress. It considers every vector that is in the index from its first step to its
/// last.
pub struct Search {
    query: Vector,
    probe: Probe,
    goal: Goal,
    hits: Nearest<Hit>,
    handed_out: BTreeSet<u32>,
    /// How many candidates the next pass collects.
    width: usize,
    /// Whether a walk has failed, so that only scans remain.
    must_scan: bool,
    phase: Phase,
}

enum Phase {
    Starting,
    Collecting(Pass),
    Checking { candidates: BinaryHeap<Reverse<Ranked>>, horizon: Option<f64> },
}

struct Pass {
    source: Source,
    /// Ids by the lower bounds of their distances.
    kept: Nearest<Ranked>,
    /// The share of the rounding errors that the bounds allow for.
    caution: f64,
}

/// What a pass has yet to look at. Places and the list of unlinked vectors are scanned from the
/// end, because their entries only move to the front and so cannot escape the scan.
enum Source {
    Places { below: u32 },
    FilteredIds { from: u32 },
    UnlinkedThenGraph { below: u32 },
}

impl Search {
    /// Prepares a query. The vector must belong to the space of the index.
    pub fn new(query: Vector, goal: Goal) -> Search {
        let (k, width) = match goal {
            // A few candidates beyond the k-th usually show that no wider pass is needed.
            Goal::Nearest { k, ef } => (k, ef.max(k.saturating_add(k / 4 + 4))),
            Goal::Within { .. } => (usize::MAX, crate::DEFAULT_EF_RUNTIME),
        };
        Search {
            probe: Centre::Origin.probe(&query),
            query,
            goal,
            hits: Nearest::new(k),
            handed_out: BTreeSet::new(),
            width,
            must_scan: false,
            phase: Phase::Starting,
        }
    }

    /// Does a bounded amount of work. Every step must get the same index.
    pub fn step(&mut self, index: &Index, filter: Option<&dyn Filter>) -> Step {
        assert_eq!(self.query.space(), index.space(), "the query belongs to another field");
        if !index.centre.fits(&self.probe) {
            self.probe = index.centre.probe(&self.query);
        }
        self.phase = match std::mem::replace(&mut self.phase, Phase::Starting) {
            Phase::Starting => self.collect(self.begin_pass(index, filter), index, filter),
            Phase::Collecting(pass) => self.collect(pass, index, filter),
            checking @ Phase::Checking { .. } => checking,
        };
        self.hand_out(index, filter)
    }

    /// Takes the original of a candidate. Returns its distance if it is part of the answer so far.
    pub fn check(&mut self, id: u32, original: &Vector) -> Option<f64> {
        let distance = self.query.distance(original);
        self.accept(id, distance).then_some(distance)
    }

    /// Takes the exact distance of a candidate. Returns whether it is part of the answer so far.
    pub fn accept(&mut self, id: u32, distance: f64) -> bool {
        match self.goal {
            Goal::Within { radius, .. } if distance > radius => false,
            Goal::Within { .. } | Goal::Nearest { .. } => self.hits.offer(Hit { id, distance }),
        }
    }

    /// The answer, nearest first.
    pub fn into_hits(self) -> Vec<Hit> {
        self.hits.into_sorted()
    }

    /// Only a vector nearer than this can improve the answer.
    fn limit(&self) -> f64 {
        match self.goal {
            Goal::Nearest { k: 0, .. } => f64::NEG_INFINITY,
            Goal::Nearest { .. } => self.hits.worst().map_or(f64::INFINITY, |hit| hit.distance),
            Goal::Within { radius, .. } => radius.next_up(),
        }
    }

    fn begin_pass(&self, index: &Index, filter: Option<&dyn Filter>) -> Pass {
        let admitted = filter.map_or(usize::MAX, Filter::count).min(index.len());
        // The answer to a range query has no fixed size.
        let is_range = matches!(self.goal, Goal::Within { .. });
        let kept = Nearest::new(if is_range { usize::MAX } else { self.width });
        if index.graph.as_ref().is_some_and(|graph| self.walk_pays(index, graph, admitted)) {
            // Rounding errors point in no particular direction, so only one part in the root of
            // the dimensions affects a distance. This allows for three standard deviations.
            let caution = (3.0 / (index.space().dimensions() as f64).sqrt()).min(1.0);
            return Pass { source: Source::UnlinkedThenGraph { below: u32::MAX }, kept, caution };
        }
        let source = if admitted < index.len() / 2 {
            Source::FilteredIds { from: 0 }
        } else {
            Source::Places { below: u32::MAX }
        };
        Pass { source, kept, caution: 1.0 }
    }

    /// Whether a walk is likely to stay within its budget, and to cost less than a scan.
    fn walk_pays(&self, index: &Index, graph: &Graph, admitted: usize) -> bool {
        let per_candidate = graph.options().m().min(16) * index.len() / admitted.max(1);
        let comparisons = self.width.saturating_mul(per_candidate);
        !self.must_scan
            && index.unlinked() < admitted / 2
            && comparisons < Walk::budget(&index.codes).min(admitted / 2)
    }

    /// Continues a pass for one step.
    fn collect(&mut self, mut pass: Pass, index: &Index, filter: Option<&dyn Filter>) -> Phase {
        let codes = &index.codes;
        let (places, is_last) = pass.source.next_places(index, filter);
        self.compare(&mut pass, codes, &places, filter);
        if !is_last {
            return Phase::Collecting(pass);
        }
        let mut horizon = None;
        if let (Source::UnlinkedThenGraph { .. }, Some(graph)) = (&pass.source, &index.graph) {
            horizon = self.walk(&mut pass, graph, codes, filter);
            if horizon.is_none() {
                self.must_scan = true;
                return Phase::Starting;
            }
        }
        if let Some(worst) = pass.kept.worst() {
            horizon = Some(horizon.unwrap_or(f64::INFINITY).min(worst.distance().into()));
        }
        let candidates = pass.kept.into_unsorted().into_iter().map(Reverse).collect();
        Phase::Checking { candidates, horizon }
    }

    /// Adds what a walk finds to the pass, and returns its horizon. A walk fails if it runs out of
    /// budget, or out of vectors that it can reach.
    fn walk(
        &self,
        pass: &mut Pass,
        graph: &Graph,
        codes: &Codes,
        filter: Option<&dyn Filter>,
    ) -> Option<f64> {
        let (target, metric) = (self.probe.code.code(), self.query.space().metric());
        let walk = Walk { graph, codes, target, metric };
        let admits = |place| filter.is_none_or(|filter| filter.contains(codes.id(place)));
        let found = walk.explore(0, walk.descend(0)?, self.width, &admits);
        let farthest = found.places.last().filter(|_| found.is_complete)?.number();
        let places: Vec<u32> = found.places.iter().map(|it| it.number()).collect();
        self.compare(pass, codes, &places, None);
        let horizon = f64::from(target.lower_bound(
            codes.code(farthest),
            metric,
            pass.caution,
            self.probe.shift,
        ));
        Some(match self.goal {
            Goal::Nearest { .. } => horizon,
            Goal::Within { radius, epsilon } => horizon - radius.abs() * epsilon.max(0.0),
        })
    }

    /// Keeps those of `places` that may improve the answer.
    fn compare(&self, pass: &mut Pass, codes: &Codes, places: &[u32], filter: Option<&dyn Filter>) {
        let (target, metric, limit) =
            (self.probe.code.code(), self.query.space().metric(), self.limit());
        for (at, place) in places.iter().enumerate() {
            if let Some(ahead) = places.get(at + PREFETCH_AHEAD) {
                codes.prefetch(*ahead);
            }
            let bound =
                target.lower_bound(codes.code(*place), metric, pass.caution, self.probe.shift);
            if f64::from(bound) < limit && pass.kept.worst().is_none_or(|it| bound < it.distance())
            {
                let id = codes.id(*place);
                if filter.is_none_or(|it| it.contains(id)) && !self.handed_out.contains(&id) {
                    pass.kept.offer(Ranked::new(bound, id));
                }
            }
        }
    }

    /// Hands out the next candidates, or decides whether another pass is needed.
    fn hand_out(&mut self, index: &Index, filter: Option<&dyn Filter>) -> Step {
        let limit = self.limit();
        let Phase::Checking { candidates, horizon } = &mut self.phase else { return Step::Again };
        // Small batches let each exact distance rule out further candidates.
        let batch = self.hits.room().max(self.handed_out.len() / 4).clamp(1, CHECK_MAX);
        let mut ids = Vec::with_capacity(batch);
        for _ in 0..batch {
            match candidates.pop() {
                Some(Reverse(next)) if f64::from(next.distance()) < limit => {
                    ids.push(next.number())
                }
                _ => candidates.clear(),
            }
        }
        if ids.is_empty() {
            if !horizon.is_some_and(|horizon| horizon < limit) {
                return Step::Done;
            }
            self.width = self.width.saturating_mul(4);
            self.phase = Phase::Starting;
        }
        ids.retain(|id| {
            index.contains(*id)
                && filter.is_none_or(|filter| filter.contains(*id))
                && self.handed_out.insert(*id)
        });
        if ids.is_empty() { Step::Again } else { Step::Check(ids) }
    }
}

impl Source {
    /// The places for one step, and whether they are the last.
    fn next_places(&mut self, index: &Index, filter: Option<&dyn Filter>) -> (Vec<u32>, bool) {
        let count = index.codes.count_in(SCAN_BYTES);
        let take = |below: &mut u32, len: u32| {
            let end = len.min(*below);
            *below = end.saturating_sub(u32::try_from(count).unwrap_or(u32::MAX));
            *below..end
        };
        match (self, &index.graph, filter) {
            (Source::Places { below }, _, _) => {
                (take(below, index.codes.len()).collect(), *below == 0)
            }
            (Source::UnlinkedThenGraph { below }, Some(graph), _) => {
                let positions = take(below, graph.unlinked_len());
                (positions.map(|it| graph.unlinked_at(it)).collect(), *below == 0)
            }
            (Source::FilteredIds { from }, _, Some(filter)) => {
                let mut ids = Vec::new();
                filter.ids_from(*from, count, &mut ids);
                let next =
                    ids.last().and_then(|id| id.checked_add(1)).filter(|_| ids.len() >= count);
                *from = next.unwrap_or(u32::MAX);
                (ids.into_iter().filter_map(|id| index.codes.place(id)).collect(), next.is_none())
            }
            (Source::UnlinkedThenGraph { .. }, None, _) | (Source::FilteredIds { .. }, _, None) => {
                unreachable!("a search got another index, or lost its filter")
            }
        }
    }
}
