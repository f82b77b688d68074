//! The part of a job that needs only the index: finding the candidates, and ranking them.

use std::collections::BTreeMap;
use std::sync::Arc;

use larder_vector::{Filter, Goal, Search, Step};
use roaring::RoaringBitmap;

use super::{BATCH, Job, Mode, Plan, Rank, Round, Scope, Stage};
use crate::index::Index;
use crate::index::entry::Entry;
use crate::partial::Partial;
use crate::query::Target;
use crate::request::{Output, Page, Sort, SortBy};
use crate::value::Value;

/// The work of one step, in checks of one condition. Writers wait for a step.
const STEP_WORK: usize = 4096;

struct Among<'a>(&'a RoaringBitmap);

impl Filter for Among<'_> {
    fn count(&self) -> usize {
        usize::try_from(self.0.len()).unwrap_or(usize::MAX)
    }

    fn contains(&self, id: u32) -> bool {
        self.0.contains(id)
    }

    fn ids_from(&self, first: u32, limit: usize, ids: &mut Vec<u32>) {
        ids.extend(self.0.range(first..).take(limit));
    }
}

/// A search for vectors among the candidates.
pub(super) struct Neighbours {
    pub search: Search,
    field: usize,
    /// Some vectors were no candidates when it began.
    is_filtered: bool,
}

impl Neighbours {
    fn new(target: &Target, goal: Goal, index: &Index, round: &Round) -> Neighbours {
        let is_filtered = !index.column(target.field).present.is_subset(&round.candidates.docs);
        Neighbours {
            search: Search::new(target.vector.clone(), goal),
            field: target.field,
            is_filtered,
        }
    }

    fn step(&mut self, index: &Index, candidates: &RoaringBitmap) -> Step {
        let filter = Among(candidates);
        let filter = self.is_filtered.then_some(&filter as &dyn Filter);
        self.search.step(index.column(self.field).vectors(), filter)
    }
}

impl Job {
    pub(super) fn begin(&mut self, index: &Index) -> Round {
        assert!(Arc::ptr_eq(&self.request.schema, &index.schema), "the request is for this index");
        let mut round = Round {
            began: index.clock,
            stage: Stage::Done,
            candidates: self.plan(index).condition.candidates(index, &[]),
            near: Vec::new(),
            queue: BTreeMap::new(),
            queue_bytes: 0,
            is_truncated: false,
            dropped: 0,
            best: BTreeMap::new(),
            result: Partial::default(),
            bytes: 0,
        };
        round.stage = self.next_range(&mut round, index);
        round
    }

    /// The stage for the first range that has not been searched, or the one that follows the ranges.
    fn next_range(&mut self, round: &mut Round, index: &Index) -> Stage {
        if let Some(range) = self.request.query.ranges.get(round.near.len()) {
            round.near.push(RoaringBitmap::new());
            let goal = Goal::Within { radius: range.radius, epsilon: range.epsilon };
            return Stage::Range(Neighbours::new(&range.target, goal, index, round));
        }
        if !round.near.is_empty() {
            round.candidates = self.plan(index).condition.candidates(index, &round.near);
        }
        match self.mode {
            Mode::Nearest if round.candidates.are_exact => self.after_scan(round, index),
            _ => Stage::Scan(0),
        }
    }

    fn after_scan(&self, round: &Round, index: &Index) -> Stage {
        let knn = self.request.query.knn.as_ref().filter(|knn| knn.count > 0);
        knn.map_or(Stage::Done, |knn| {
            let all = index.column(knn.target.field).vectors().len();
            let goal =
                Goal::Nearest { k: knn.count, ef: if knn.scans { all } else { knn.ef_runtime } };
            Stage::Nearest(Neighbours::new(&knn.target, goal, index, round))
        })
    }

    /// Does one step of the round's stage.
    pub(super) fn select(&mut self, round: &mut Round, index: &Index, scope: &Scope<'_>) {
        match &mut round.stage {
            Stage::Range(search) => {
                let Some(near) = round.near.last_mut() else {
                    unreachable!("each range has a set")
                };
                match search.step(index, &round.candidates.docs) {
                    Step::Again => {}
                    // Their exact distances are computed when they are read.
                    Step::Check(docs) => near.extend(docs),
                    Step::Done => round.stage = self.next_range(round, index),
                }
            }
            Stage::Nearest(search) => match search.step(index, &round.candidates.docs) {
                Step::Again => {}
                Step::Check(docs) => {
                    let plan = self.plan(index);
                    for (doc, place) in docs.into_iter().zip(0u32..) {
                        let Some(entry) = self.admit(round, &plan, index, scope, doc) else {
                            continue;
                        };
                        self.enqueue(round, Value::Number(place.into()), doc, &entry.key);
                    }
                }
                Step::Done => round.stage = Stage::Done,
            },
            Stage::Scan(first) => {
                let first = *first;
                round.stage = self.scan(round, first, index, scope);
            }
            Stage::Done => unreachable!("the stage has work"),
        }
    }

    /// Checks the candidates from `first` on. For KNN it only removes those that do not match.
    fn scan(&mut self, round: &mut Round, first: u32, index: &Index, scope: &Scope<'_>) -> Stage {
        let plan = self.plan(index);
        let mut docs = std::mem::take(&mut round.candidates.docs);
        let (mut work, mut rejected, mut next) = (0, Vec::new(), None);
        for doc in docs.range(first..) {
            if work >= STEP_WORK || self.mode == Mode::Every && round.queue.len() >= BATCH {
                next = Some(Stage::Scan(doc));
                break;
            }
            let is_examined = plan.has_words || !round.candidates.are_exact;
            let entry = index.entry(doc).filter(|_| is_examined);
            work += 1 + entry.map_or(0, |entry| plan.cost * (1 + entry.parts.len() / 128));
            match (self.admit(round, &plan, index, scope, doc), self.mode) {
                (None, Mode::Nearest) => rejected.push(doc),
                (None, _) | (_, Mode::Nearest) => {}
                (Some(entry), Mode::Every) => self.enqueue(round, Value::Null, doc, &entry.key),
                (Some(entry), Mode::Ranked) => {
                    round.result.total += 1;
                    if self.wanted > 0 {
                        let value = self.ranking_value(&plan, index, doc, entry);
                        self.enqueue(round, value, doc, &entry.key);
                    }
                }
            }
        }
        docs -= RoaringBitmap::from_iter(rejected);
        round.candidates.docs = docs;
        next.unwrap_or_else(|| self.after_scan(round, index))
    }

    fn enqueue(&self, round: &mut Round, value: Value, doc: u32, key: &[u8]) {
        if self.mode == Mode::Ranked && round.queue.len() >= self.width {
            round.is_truncated = true;
            if round.queue.keys().next_back().is_some_and(|last| last.compare(&value, key).is_le())
            {
                return;
            }
            round.queue_bytes -= round.queue.pop_last().map_or(0, |(last, _)| last.size());
        }
        let rank = Rank { value, descends: self.descends(), key: key.to_vec() };
        round.queue_bytes += rank.size();
        round.queue.insert(rank, doc);
    }

    /// The entry of a candidate that the query may see, and that matches as far as the index can tell.
    fn admit<'i>(
        &self,
        round: &Round,
        plan: &Plan,
        index: &'i Index,
        scope: &Scope<'_>,
        doc: u32,
    ) -> Option<&'i Entry> {
        // A later key with this number was absent at some moment of the query, and may have been seen under its old number.
        let entry =
            index.entry(doc).filter(|it| it.born <= round.began && self.may_see(it, scope))?;
        if round.candidates.are_exact && entry.changed <= round.began {
            return Some(entry);
        }
        let within = |at: usize| round.near.get(at).filter(|it| !it.contains(doc)).map(|_| false);
        (plan.condition.matches(index, (doc, entry), &within) != Some(false)).then_some(entry)
    }

    pub(super) fn may_see(&self, entry: &Entry, scope: &Scope<'_>) -> bool {
        let is_named =
            |keys: &Vec<Vec<u8>>| keys.binary_search_by(|it| it.as_slice().cmp(&entry.key)).is_ok();
        entry.deadline > scope.now
            && (scope.allows)(entry.slot, &entry.key)
            && self.request.only_keys.as_ref().is_none_or(is_named)
    }

    pub(super) fn sort(&self) -> Option<&Sort> {
        match &self.request.output {
            Output::Page(Page { sort, .. }) => sort.as_ref(),
            Output::Pipeline(_) => None,
        }
    }

    /// Whether greater values of a [`Rank`] come first.
    pub(super) fn descends(&self) -> bool {
        self.mode != Mode::Nearest && self.sort().is_none_or(|sort| sort.descends)
    }

    fn ranking_value(&self, plan: &Plan, index: &Index, doc: u32, entry: &Entry) -> Value {
        match self.sort() {
            Some(Sort { by: SortBy::Field(field), .. }) => index.sort_value(entry, *field),
            _ => Value::Number(self.score(plan, index, doc, entry)),
        }
    }

    pub(super) fn score(&self, plan: &Plan, index: &Index, doc: u32, entry: &Entry) -> f64 {
        match plan.has_words {
            true => self.request.scorer.score(&plan.condition, index, doc, entry),
            false => index.schema.score,
        }
    }
}
