//! The part of a job that needs only the index: finding the candidates, and ranking them.

use std::collections::BTreeMap;
use std::sync::Arc;

use larder_vector::{Filter, Goal, Search, Step};
use roaring::RoaringBitmap;

use super::{BATCH, Job, Mode, Rank, Round, Scope, Stage};
use crate::candidates::{Expansions, Finder};
use crate::error::Error;
use crate::index::Index;
use crate::index::entry::Entry;
use crate::limits::STEP_WORK;
use crate::matching::Subject;
use crate::partial::{Partial, Row};
use crate::query::Target;
use crate::request::{Output, Sort, SortBy};
use crate::scoring::Scoring;
use crate::value::Value;

/// The work of making one row of a pipeline from the index, besides its steps.
const ROW_WORK: usize = 8;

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
        let is_filtered = !index.column(target.field).present.is_subset(&round.candidates);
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
    pub(super) fn begin(&self, index: &Index) -> Round {
        assert!(Arc::ptr_eq(&self.request.schema, &index.schema), "the request is for this index");
        Round {
            began: index.clock,
            stage: match self.request.output {
                Output::Tags(field) => Stage::Tags { field, term: 0, doc: 0 },
                Output::Page(_) | Output::Pipeline(_) => self.find(index.clock),
            },
            candidates: RoaringBitmap::new(),
            scoring: None,
            fresh_scoring: None,
            near: Vec::new(),
            queue: BTreeMap::new(),
            queue_bytes: 0,
            is_truncated: false,
            dropped: 0,
            best: BTreeMap::new(),
            result: Partial::default(),
            bytes: 0,
        }
    }

    fn find(&self, began: u64) -> Stage {
        Stage::Find(Finder::new(&self.request.query.filter, self.request.only_keys.clone(), began))
    }

    /// The stage for the first range that has not been searched, if there is one.
    fn next_range(&self, round: &mut Round, index: &Index) -> Option<Stage> {
        let range = self.request.query.ranges.get(round.near.len())?;
        round.near.push(RoaringBitmap::new());
        let goal = Goal::Within { radius: range.radius, epsilon: range.epsilon };
        Some(Stage::Range(Neighbours::new(&range.target, goal, index, round)))
    }

    fn after_ranges(&self, round: &Round, index: &Index) -> Stage {
        self.request.query.knn.as_ref().map_or(Stage::Scan(0), |knn| {
            if knn.count == 0 {
                return Stage::Done;
            }
            let all = index.column(knn.target.field).vectors().len();
            let goal =
                Goal::Nearest { k: knn.count, ef: if knn.scans { all } else { knn.ef_runtime } };
            Stage::Nearest(Neighbours::new(&knn.target, goal, index, round))
        })
    }

    /// Does one step of the round's stage.
    pub(super) fn select(
        &self,
        round: &mut Round,
        index: &Index,
        scope: &Scope<'_>,
    ) -> Result<(), Error> {
        match &mut round.stage {
            Stage::Find(finder) => {
                if let Some(candidates) = finder.step(index, &round.near) {
                    round.candidates = candidates;
                    round.scoring = Some(self.scoring(index, &finder.expansions));
                    round.stage = self
                        .next_range(round, index)
                        .unwrap_or_else(|| self.after_ranges(round, index));
                }
            }
            Stage::Range(search) => {
                let Some(near) = round.near.last_mut() else {
                    unreachable!("each range has a set")
                };
                match search.step(index, &round.candidates) {
                    Step::Again => {}
                    // Their exact distances are computed when they are read.
                    Step::Check(docs) => near.extend(docs),
                    Step::Done => {
                        round.stage =
                            self.next_range(round, index).unwrap_or_else(|| self.find(round.began))
                    }
                }
            }
            Stage::Nearest(search) => match search.step(index, &round.candidates) {
                Step::Again => {}
                Step::Check(docs) => {
                    for (doc, place) in docs.into_iter().zip(0u32..) {
                        let Some(entry) = self.admit(round, index, scope, doc) else {
                            continue;
                        };
                        self.enqueue(round, Value::Number(place.into()), doc, &entry.key);
                    }
                }
                Step::Done => round.stage = Stage::Done,
            },
            &mut Stage::Scan(first) => round.stage = self.scan(round, first, index, scope)?,
            &mut Stage::Tags { field, term, doc } => {
                round.stage = self.list_tags(round, field, (term, doc), index, scope)
            }
            Stage::Done => unreachable!("the stage has work"),
        }
        Ok(())
    }

    /// Counts and ranks the candidates from `first` on.
    fn scan(
        &self,
        round: &mut Round,
        first: u32,
        index: &Index,
        scope: &Scope<'_>,
    ) -> Result<Stage, Error> {
        let docs = std::mem::take(&mut round.candidates);
        let scores = round.scoring.as_ref().is_some_and(Scoring::has_words);
        let steps =
            if let Output::Pipeline(pipeline) = &self.request.output { pipeline.cost() } else { 0 };
        let (mut work, mut next) = (0, Stage::Done);
        for doc in docs.range(first..) {
            if work >= STEP_WORK || self.mode == Mode::Every && round.queue.len() >= BATCH {
                next = Stage::Scan(doc);
                break;
            }
            let examined = index.entry(doc).filter(|entry| scores || entry.changed > round.began);
            work += 1 + examined.map_or(0, |entry| self.cost * (1 + entry.parts.len() / 128));
            let Some(entry) = self.admit(round, index, scope, doc) else { continue };
            let subject = Subject { index, doc, entry };
            if self.mode == Mode::Ranked {
                round.result.total += 1;
                if self.wanted > 0 {
                    let value = self.ranking_value(round, subject);
                    self.enqueue(round, value, doc, &entry.key);
                }
            } else if self.needs_records {
                self.enqueue(round, Value::Null, doc, &entry.key);
            } else {
                work +=
                    ROW_WORK + (steps + self.request.loads.len()) * (1 + entry.parts.len() / 1024);
                self.add_row(round, subject, &[], None)?;
            }
        }
        round.candidates = docs;
        Ok(next)
    }

    /// Makes a row of each tag that a visible document has. A tag of another user's keys must stay hidden.
    fn list_tags(
        &self,
        round: &mut Round,
        field: usize,
        (first, mut doc): (u32, u32),
        index: &Index,
        scope: &Scope<'_>,
    ) -> Stage {
        let mut work = 0;
        for (term, tag) in index.column(field).dictionary().numbered_from(first) {
            loop {
                if work >= STEP_WORK {
                    return Stage::Tags { field, term, doc };
                }
                work += 2;
                let Some((tag, next)) =
                    tag.and_then(|tag| Some((tag, tag.postings.first_from(doc)?)))
                else {
                    break;
                };
                if index.entry(next).is_some_and(|entry| self.may_see(entry, scope)) {
                    let row = Row { key: tag.text.to_vec(), ..Row::default() };
                    work += row.key.len() / 64;
                    round.bytes += row.size();
                    round.result.rows.push(row);
                    break;
                }
                doc = next + 1;
            }
            doc = 0;
        }
        Stage::Done
    }

    fn enqueue(&self, round: &mut Round, value: Value, doc: u32, key: &[u8]) {
        if self.mode == Mode::Ranked && round.queue.len() >= self.width {
            round.is_truncated = true;
            if round
                .queue
                .last_key_value()
                .is_some_and(|(last, _)| last.compare(&value, key).is_le())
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
        index: &'i Index,
        scope: &Scope<'_>,
        doc: u32,
    ) -> Option<&'i Entry> {
        // A later key with this number was absent at some moment of the query, and may have been seen under its old number.
        let entry =
            index.entry(doc).filter(|it| it.born <= round.began && self.may_see(it, scope))?;
        if entry.changed <= round.began {
            return Some(entry);
        }
        let within = |at: usize| round.near.get(at).filter(|it| !it.contains(doc)).map(|_| false);
        (Subject { index, doc, entry }.matches(&self.request.query.filter, &within) != Some(false))
            .then_some(entry)
    }

    pub(super) fn may_see(&self, entry: &Entry, scope: &Scope<'_>) -> bool {
        let is_named =
            |keys: &[Vec<u8>]| keys.binary_search_by(|it| it.as_slice().cmp(&entry.key)).is_ok();
        entry.deadline > scope.now
            && (scope.allows)(entry.slot, &entry.key)
            && self.request.only_keys.as_deref().is_none_or(is_named)
    }

    /// Whether greater values of a [`Rank`] come first.
    pub(super) fn descends(&self) -> bool {
        self.mode != Mode::Nearest && self.sort.is_none_or(|sort| sort.descends)
    }

    fn ranking_value(&self, round: &mut Round, subject: Subject<'_>) -> Value {
        match (self.sort, &self.request.output) {
            (Some(Sort { by: SortBy::Field(field), .. }), _) => {
                subject.index.sort_value(subject.entry, field)
            }
            (_, Output::Page(_)) => Value::Number(self.score(round, subject)),
            _ => Value::Null,
        }
    }

    fn scoring(&self, index: &Index, expansions: &Expansions) -> Scoring {
        Scoring::new(self.request.scorer, &self.request.query.filter, index, expansions)
    }

    pub(super) fn score(&self, round: &mut Round, subject: Subject<'_>) -> f64 {
        let Subject { index, entry, .. } = subject;
        match &round.scoring {
            Some(scoring) if entry.changed <= round.began || !scoring.has_words() => {
                scoring.score(subject)
            }
            _ => {
                round.fresh_scoring.take_if(|(clock, _)| *clock < entry.changed);
                let bind = || (index.clock, self.scoring(index, &Expansions::default()));
                round.fresh_scoring.get_or_insert_with(bind).1.score(subject)
            }
        }
    }
}
