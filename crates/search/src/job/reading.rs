//! The part of a job that needs the records: exact distances, and the fields of the rows.

use super::{Job, Mode, Rank, Round, Scope, Stage};
use crate::document::{Document, Extracted, extract, load};
use crate::error::Error;
use crate::fields::too_large;
use crate::index::Index;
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
        &mut self,
        round: &mut Round,
        index: &Index,
        scope: &Scope<'_>,
        document: Option<&dyn Document>,
    ) -> Result<(), Error> {
        let Some((first, doc)) = round.queue.pop_first() else { unreachable!("a key is due") };
        round.queue_bytes -= first.size();
        let Some((mut row, distances)) =
            self.check(round, index, scope, (doc, first.key), document)
        else {
            round.dropped += 1;
            return Ok(());
        };
        if let (Mode::Every, Output::Pipeline(pipeline)) = (self.mode, &self.request.output) {
            self.load_fields(&mut row, &distances, document)?;
            if let Some(fields) = pipeline.begin(row.fields, &mut round.result.groups) {
                let row = Row { fields, ..row };
                round.bytes += row.size();
                round.result.rows.push(row);
                round.result.total += 1;
                if pipeline.prune(&mut round.result.rows, |row| &row.fields) {
                    round.bytes = round.result.rows.iter().map(Row::size).sum();
                }
            }
        } else {
            round.result.total += u64::from(self.mode != Mode::Ranked);
            let value = match (self.mode, self.sort()) {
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
            self.load_fields(&mut row, &distances, document)?;
            round.bytes += row.size();
            round.best.insert(rank, row);
        }
        match round.bytes + round.result.groups.bytes > self.bytes_max {
            true => Err(too_large(self.bytes_max)),
            false => Ok(()),
        }
    }

    /// The row of a key without its fields, and its distances, if the key still matches.
    fn check(
        &mut self,
        round: &mut Round,
        index: &Index,
        scope: &Scope<'_>,
        (selected, key): (u32, Vec<u8>),
        document: Option<&dyn Document>,
    ) -> Option<(Row, Vec<Option<f64>>)> {
        // The key seldom has another number by now, and a lookup would miss the cache.
        let kept = index.entry(selected).filter(|entry| *entry.key == *key).map(|_| selected);
        let doc = kept.or_else(|| index.number_of(&key));
        let doc = doc.filter(|_| document.is_some() || !self.needs_records)?;
        let entry = index.entry(doc).filter(|entry| self.may_see(entry, scope))?;
        let plan = self.plan(index);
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
            plan.condition.matches(index, (doc, entry), &within).filter(|matches| *matches)?;
        }
        let mut distance = 0.0;
        if let Stage::Nearest(neighbours) = &mut round.stage {
            distance = (*distances.last()?)?;
            neighbours.search.accept(doc, distance);
        }
        let sort = match self.sort().map(|sort| sort.by) {
            Some(SortBy::Field(at)) if Index::can_sort(&index.schema, at) => {
                index.sort_value(entry, at)
            }
            Some(SortBy::Field(at)) => {
                let field = index.schema.fields.get(at).zip(document);
                field.map_or(Value::Null, |(field, it)| load(it, &field.identifier, false))
            }
            Some(SortBy::Distance(at)) => number(distances.get(at)),
            None => Value::Null,
        };
        let score = self.score(&plan, index, doc, entry);
        Some((Row { key, score, distance, sort, fields: Vec::new() }, distances))
    }

    fn load_fields(
        &self,
        row: &mut Row,
        distances: &[Option<f64>],
        document: Option<&dyn Document>,
    ) -> Result<(), Error> {
        let Job { ref request, bytes_max, .. } = *self;
        let mut bytes = 0;
        for wanted in &request.loads {
            let value = match (&wanted.source, document) {
                (Source::Key, _) => Value::Text(row.key.clone()),
                (Source::Score, _) => Value::Number(row.score),
                (Source::Distance(at), _) => number(distances.get(*at)),
                (Source::Document { identifier, is_number: true }, Some(document)) => {
                    let value = load(document, identifier, false);
                    value.to_number().map_or(value, Value::Number)
                }
                (Source::Document { identifier, .. }, Some(document)) => {
                    load(document, identifier, request.loads_arrays)
                }
                (Source::Document { .. }, None) => unreachable!("the job reads records"),
            };
            bytes += value.size();
            if bytes > bytes_max {
                return Err(too_large(bytes_max));
            }
            if !value.is_null() {
                row.fields.push((wanted.name.clone(), value));
            }
        }
        let loaded = row.fields.len();
        if let Some(document) = document.filter(|_| request.loads_all) {
            document.visit_all(&mut |name, value| {
                bytes += name.len() + value.len();
                if bytes <= bytes_max && !row.fields.iter().take(loaded).any(|(it, _)| it == name) {
                    let value = if request.loads_arrays {
                        [b"[", value, b"]"].concat()
                    } else {
                        value.to_vec()
                    };
                    row.fields.push((name.to_vec(), Value::Text(value)));
                }
            });
        }
        if bytes > bytes_max { Err(too_large(bytes_max)) } else { Ok(()) }
    }
}

fn number(distance: Option<&Option<f64>>) -> Value {
    distance.copied().flatten().map_or(Value::Null, Value::Number)
}
