//! The part of a job that needs the records: exact distances, and the fields of the rows.

use super::{Job, Mode, Rank, Round, Scope, Stage};
use crate::document::{Document, Extracted, Form, Matches, extract, load};
use crate::error::Error;
use crate::fields::too_large;
use crate::index::Index;
use crate::matching::Subject;
use crate::partial::Row;
use crate::query::Target;
use crate::request::{Output, SortBy, Source};
use crate::value::Value;

impl Job {
    /// Reads the key that [`Job::advance`] asked for. `document` is `None` if the key is gone.
    ///
    /// # Errors
    /// The result has grown too large.
    pub fn read(
        &mut self,
        index: &Index,
        scope: &Scope<'_>,
        document: Option<&dyn Document>,
    ) -> Result<(), Error> {
        let Some(mut round) = self.round.take() else { unreachable!("the job asked for a key") };
        self.read_first(&mut round, index, scope, document)?;
        self.round = Some(round);
        Ok(())
    }

    pub(super) fn read_first(
        &self,
        round: &mut Round,
        index: &Index,
        scope: &Scope<'_>,
        document: Option<&dyn Document>,
    ) -> Result<(), Error> {
        let Some((first, doc)) = round.queue.pop_first() else { unreachable!("a key is due") };
        round.queue_bytes -= first.size();
        let Some((subject, distances)) =
            self.check(round, index, scope, (doc, &first.key), document)
        else {
            round.dropped += 1;
            return Ok(());
        };
        if let (Stage::Nearest(neighbours), Some(Some(distance))) =
            (&mut round.stage, distances.last())
        {
            neighbours.search.accept(subject.doc, *distance);
        }
        self.add_row(round, subject, &distances, document)
    }

    /// Adds a document that matches to the result.
    pub(super) fn add_row(
        &self,
        round: &mut Round,
        subject: Subject<'_>,
        distances: &[Option<f64>],
        document: Option<&dyn Document>,
    ) -> Result<(), Error> {
        let mut row = Row {
            // Most rows of a large query are folded into groups, and need no copy of their key.
            key: Vec::new(),
            score: self.score(round, subject),
            distance: distances.last().copied().flatten().unwrap_or(0.0),
            sort: self.sort_value(subject, distances, document).unwrap_or_default(),
            fields: Vec::with_capacity(self.request.loads.len()),
        };
        if let (Mode::Every, Output::Pipeline(pipeline)) = (self.mode, &self.request.output) {
            self.load_fields(&mut row, subject, distances, document)?;
            if let Some(fields) = pipeline.begin(
                row.fields,
                &subject.entry.key,
                &mut round.result.groups,
                self.bytes_max,
            )? {
                let row = Row { key: subject.entry.key.to_vec(), fields, ..row };
                round.bytes += row.size();
                round.result.rows.push(row);
                round.result.total += 1;
                if pipeline.prune(&mut round.result.rows, |row| (&row.fields, &row.key)) {
                    round.bytes = round.result.rows.iter().map(Row::size).sum();
                }
            }
        } else {
            row.key = subject.entry.key.to_vec();
            round.result.total += u64::from(self.mode != Mode::Ranked);
            let value = match (self.mode, self.sort) {
                (Mode::Nearest, _) => Value::Number(row.distance),
                (_, Some(_)) => row.sort.clone(),
                (_, None) => Value::Number(row.score),
            };
            let rank = Rank { value, descends: self.descends(), key: row.key.clone() };
            if round.best.len() >= self.wanted {
                match round.best.last_entry() {
                    Some(last) if *last.key() > rank => round.bytes -= last.remove().size(),
                    _ => return Ok(()),
                }
            }
            self.load_fields(&mut row, subject, distances, document)?;
            round.bytes += row.size();
            round.best.insert(rank, row);
        }
        match round.bytes + round.result.groups.bytes > self.bytes_max {
            true => Err(too_large(self.bytes_max)),
            false => Ok(()),
        }
    }

    /// The entry of a key, and its distances, if the key still matches.
    fn check<'i>(
        &self,
        round: &Round,
        index: &'i Index,
        scope: &Scope<'_>,
        (selected, key): (u32, &[u8]),
        document: Option<&dyn Document>,
    ) -> Option<(Subject<'i>, Vec<Option<f64>>)> {
        // The key seldom has another number by now, and a lookup would miss the cache.
        let kept = index.entry(selected).filter(|entry| *entry.key == *key).map(|_| selected);
        let doc = kept.or_else(|| index.number_of(key));
        let doc = doc.filter(|_| document.is_some() || !self.needs_records)?;
        let entry = index.entry(doc).filter(|entry| self.may_see(entry, scope))?;
        let subject = Subject { index, doc, entry };
        let query = &self.request.query;
        let distance =
            |target: &Target| match extract(document?, index.schema.fields.get(target.field)?) {
                Ok(Extracted::Vector(vector)) => Some(target.vector.distance(&vector)),
                _ => None,
            };
        let mut distances: Vec<Option<f64>> = query.targets().map(distance).collect();
        for (distance, range) in distances.iter_mut().zip(&query.ranges) {
            distance.take_if(|distance| *distance > range.radius);
        }
        if entry.changed > round.began || !query.ranges.is_empty() {
            let within = |at: usize| distances.get(at).map(Option::is_some);
            subject.matches(&query.filter, &within).filter(|matches| *matches)?;
        }
        let lacks_vector = query.knn.is_some() && distances.last() == Some(&None);
        (!lacks_vector).then_some((subject, distances))
    }

    fn sort_value(
        &self,
        Subject { index, entry, .. }: Subject<'_>,
        distances: &[Option<f64>],
        document: Option<&dyn Document>,
    ) -> Option<Value> {
        match self.sort?.by {
            SortBy::Field(at) if Index::can_sort(&index.schema, at) => {
                Some(index.sort_value(entry, at))
            }
            SortBy::Field(at) => {
                let form = Form { has_numbers: false, matches: self.request.matches };
                Some(
                    load(document?, &index.schema.fields.get(at)?.identifier, form)?
                        .plain()
                        .clone(),
                )
            }
            SortBy::Distance(at) => number(distances.get(at)),
        }
    }

    fn load_fields(
        &self,
        row: &mut Row,
        Subject { index, entry, .. }: Subject<'_>,
        distances: &[Option<f64>],
        document: Option<&dyn Document>,
    ) -> Result<(), Error> {
        let Job { ref request, bytes_max, .. } = *self;
        let mut bytes = 0;
        for wanted in &request.loads {
            let value = match (&wanted.source, document) {
                (Source::Key, _) => Some(Value::Text(entry.key.to_vec())),
                (Source::Score, _) => Some(Value::Number(row.score)),
                (Source::Distance(at), _) => number(distances.get(*at)),
                (Source::Index(at), _) => {
                    Some(index.sort_value(entry, *at)).filter(|it| !it.is_null())
                }
                (Source::Document { identifier, form }, Some(document)) => {
                    load(document, identifier, *form)
                }
                (Source::Document { .. }, None) => unreachable!("the job reads records"),
            };
            let Some(value) = value else { continue };
            bytes += value.size();
            if bytes > bytes_max {
                return Err(too_large(bytes_max));
            }
            row.fields.push((wanted.name.clone(), value));
        }
        let loaded = row.fields.len();
        if let Some(document) = document.filter(|_| request.loads_all) {
            document.visit_all(&mut |name, value| {
                bytes += name.len() + value.len();
                if bytes <= bytes_max
                    && !row.fields.iter().take(loaded).any(|(it, _)| **it == *name)
                {
                    let value = if request.matches == Matches::All {
                        [b"[", value, b"]"].concat()
                    } else {
                        value.to_vec()
                    };
                    row.fields.push((name.into(), Value::Text(value)));
                }
            });
        }
        if bytes > bytes_max { Err(too_large(bytes_max)) } else { Ok(()) }
    }
}

fn number(distance: Option<&Option<f64>>) -> Option<Value> {
    distance.copied().flatten().map(Value::Number)
}
