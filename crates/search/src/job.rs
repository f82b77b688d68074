//! One query on one index, in bounded steps between which the index may change.
//!
//! A job *selects* candidates from the index alone, and then *reads* them one by one while the caller holds the key's slot. A
//! document that changed since the job began is checked again when it is read. If so many candidates have gone that the result
//! would be short, the job begins another round and selects more of them.

mod reading;
mod selection;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use larder_base::slot::Slot;
use larder_base::time::Millis;
use roaring::RoaringBitmap;

use self::selection::Neighbours;
use crate::candidates::Finder;
use crate::error::Error;
use crate::fields::too_large;
use crate::index::Index;
use crate::partial::{Partial, Row};
use crate::request::{Output, Request, Sort, SortBy, Source};
use crate::scoring::Scoring;
use crate::value::Value;

/// Candidates beyond those that are wanted, to replace some that go.
const SPARE: usize = 16;
/// Rounds of a job that has looked at every candidate, and is short because keys came and went meanwhile.
const ROUNDS_MAX: usize = 3;
/// Candidates that are selected together where all of them are read.
const BATCH: usize = 128;

/// The keys that a query may see.
pub struct Scope<'a> {
    /// Keys that expire up to this moment are gone.
    pub now: Millis,
    /// Whether the key is served here and the user may read it.
    pub allows: &'a dyn Fn(Slot, &[u8]) -> bool,
}

/// What a job needs next.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// Another call of [`Job::advance`].
    Step,
    /// A call of [`Job::read`] with this key's document, while its slot is locked.
    Read(Vec<u8>),
    /// Nothing: [`Job::finish`] has the result.
    Done,
}

/// How the candidates are chosen.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// The index knows the order of the results, so only the first are read.
    Ranked,
    /// The search for neighbours names the documents to read.
    Nearest,
    /// Every document that may match is read.
    Every,
}

/// The place of a document in a queue or in the result. The lesser comes first.
#[derive(Clone, PartialEq, Eq)]
struct Rank {
    value: Value,
    descends: bool,
    key: Vec<u8>,
}

impl Rank {
    fn size(&self) -> usize {
        size_of::<Rank>() + self.key.len() + self.value.size()
    }

    fn compare(&self, value: &Value, key: &[u8]) -> Ordering {
        self.value.sort_order(value, self.descends).then_with(|| self.key.as_slice().cmp(key))
    }
}

impl Ord for Rank {
    fn cmp(&self, other: &Rank) -> Ordering {
        self.compare(&other.value, &other.key)
    }
}

impl PartialOrd for Rank {
    fn partial_cmp(&self, other: &Rank) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A query that is running.
pub struct Job {
    request: Arc<Request>,
    mode: Mode,
    /// How many rows are kept.
    wanted: usize,
    /// How many ranked candidates are kept.
    width: usize,
    needs_records: bool,
    bytes_max: usize,
    rounds: usize,
    /// The order of the rows, unless it is that of their scores or keys.
    sort: Option<Sort>,
    /// About the work of matching or scoring one short document.
    cost: usize,
    round: Option<Box<Round>>,
}

/// What the selection does next. The stages come in this order, and a query skips those that it does not need.
enum Stage {
    /// Finds the candidates. It runs again after the vector ranges.
    Find(Finder),
    /// Searches the next vector range.
    Range(Neighbours),
    /// Goes through the candidates, from this document on.
    Scan(u32),
    Nearest(Neighbours),
    /// For FT.TAGVALS, looks for a visible document of each tag, from this term and this document on.
    Tags {
        field: usize,
        term: u32,
        doc: u32,
    },
    Done,
}

/// One attempt at the result.
struct Round {
    /// The index's clock at its beginning.
    began: u64,
    stage: Stage,
    candidates: RoaringBitmap,
    /// For the documents that have not changed since the beginning, once the candidates are known.
    scoring: Option<Scoring>,
    /// For the others, with the index's clock at which it holds.
    fresh_scoring: Option<(u64, Scoring)>,
    /// For each range, the documents that may be within it.
    near: Vec<RoaringBitmap>,
    /// The candidates to read, each with the number that it had when it was selected.
    queue: BTreeMap<Rank, u32>,
    queue_bytes: usize,
    /// There were more ranked candidates than the queue holds.
    is_truncated: bool,
    /// Candidates that had gone or no longer matched when they were read.
    dropped: u64,
    /// The rows that compete for the first places.
    best: BTreeMap<Rank, Row>,
    result: Partial,
    bytes: usize,
}

impl Job {
    /// A job whose result may take `bytes_max` bytes. It must run on an index with the schema of the request.
    pub fn new(request: Arc<Request>, bytes_max: usize) -> Job {
        let query = &request.query;
        let loads = request.loads.iter().any(|it| matches!(it.source, Source::Document { .. }));
        let mut needs_records = loads || request.loads_all || query.targets().next().is_some();
        let mut sort = if let Output::Page(page) = &request.output { page.sort } else { None };
        let (mode, wanted) = match (&query.knn, &request.output) {
            (Some(knn), _) => (Mode::Nearest, knn.count),
            (None, Output::Tags(_)) => (Mode::Every, usize::MAX),
            (None, Output::Pipeline(pipeline)) => match request.ranking(pipeline) {
                Some((wanted, order)) => {
                    sort = order;
                    (Mode::Ranked, wanted)
                }
                None => (Mode::Every, usize::MAX),
            },
            (None, Output::Page(page)) => {
                let wanted = if page.count == 0 { 0 } else { page.offset + page.count };
                let knows_order = page.sort.as_ref().is_none_or(|sort| {
                    matches!(sort.by, SortBy::Field(at) if Index::can_sort(&request.schema, at))
                });
                let is_ranked = query.ranges.is_empty() && (knows_order || wanted == 0);
                needs_records |= !is_ranked;
                (if is_ranked { Mode::Ranked } else { Mode::Every }, wanted)
            }
        };
        let width = wanted.saturating_add(SPARE);
        let mut cost = 0;
        query.filter.for_each_leaf(&mut |leaf| cost += leaf.fields.len());
        Job {
            request,
            mode,
            wanted,
            width,
            needs_records,
            bytes_max,
            rounds: 0,
            sort,
            cost,
            round: None,
        }
    }

    /// Does a bounded amount of work.
    ///
    /// # Errors
    /// The result has grown too large.
    pub fn advance(&mut self, index: &Index, scope: &Scope<'_>) -> Result<Next, Error> {
        let Some(mut round) = self.round.take() else {
            self.round = Some(Box::new(self.begin(index)));
            return Ok(Next::Step);
        };
        let is_selected = matches!(round.stage, Stage::Done);
        let reads = self.mode != Mode::Ranked || is_selected && round.best.len() < self.wanted;
        let next = match round.queue.keys().next().filter(|_| reads) {
            Some(first) if self.needs_records => Next::Read(first.key.clone()),
            Some(_) => {
                for _ in 0..round
                    .queue
                    .len()
                    .min(self.wanted - round.best.len())
                    .min(BATCH / (1 + self.cost))
                    .max(1)
                {
                    self.read_first(&mut round, index, scope, None)?;
                }
                Next::Step
            }
            None if !is_selected => {
                self.select(&mut round, index, scope)?;
                if round.queue_bytes.max(round.bytes) > self.bytes_max {
                    return Err(too_large(self.bytes_max));
                }
                Next::Step
            }
            None if self.must_repeat(&round, index) => return Ok(Next::Step),
            None => Next::Done,
        };
        self.round = Some(round);
        Ok(next)
    }

    /// Decides at the end of a round whether another is needed, and prepares it.
    fn must_repeat(&mut self, round: &Round, index: &Index) -> bool {
        if self.mode == Mode::Every || round.best.len() >= self.wanted {
            return false;
        }
        if round.is_truncated {
            self.width = self.width.saturating_mul(4);
            return true;
        }
        self.rounds += 1;
        index.removed > round.began && self.rounds < ROUNDS_MAX
    }

    /// The keys that will probably be read next, for a caller that has to fetch records.
    pub fn upcoming(&self) -> impl Iterator<Item = &[u8]> {
        self.round.iter().flat_map(move |round| {
            let missing = self.wanted.saturating_sub(round.best.len());
            let likely = if self.mode == Mode::Ranked { missing.clamp(1, BATCH) } else { BATCH };
            round.queue.keys().take(likely).map(|rank| &*rank.key)
        })
    }

    /// The result, after [`Next::Done`].
    pub fn finish(self) -> Partial {
        let Some(round) = self.round else { unreachable!("the job is done") };
        let Round { mut result, best, dropped, .. } = *round;
        result.rows.extend(best.into_values());
        if self.mode == Mode::Ranked {
            result.total -= dropped;
        }
        result
    }
}
