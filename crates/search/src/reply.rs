//! Merges the parts of an answer, and writes it in the protocol and dialect of the client.

use larder_base::modules::Dialect;
use larder_protocol::Reply;

use crate::aggregate::{Groups, Pipeline, grown_size};
use crate::error::Error;
use crate::fields::{Fields, check_size, size_of_fields};
use crate::partial::{Partial, Row};
use crate::request::{Load, Output, Page, Request, Source};
use crate::value::Value;

/// The parts of all nodes together.
struct Merged {
    total: u64,
    rows: Vec<Row>,
    groups: Vec<Groups>,
}

impl Request {
    /// Writes the answer that these parts make. A lone server has one part.
    ///
    /// # Errors
    /// A part belongs to another query, or the pipeline's rows grow too large. Nothing is written then.
    pub fn reply(&self, parts: Vec<Partial>, reply: &mut Reply<'_>) -> Result<(), Error> {
        match &self.output {
            Output::Page(page) => {
                let Merged { total, rows, .. } = self.merge(parts, false);
                self.write_page(page, total, rows, reply);
            }
            Output::Pipeline(pipeline) => {
                let (total, rows) = self.run_pipeline(pipeline, parts)?;
                write_rows(total, &rows, self.reply_dialect, reply);
            }
            Output::Tags(_) => {
                let Merged { rows, .. } = self.merge(parts, true);
                begin_set(rows.len(), self.reply_dialect, reply);
                rows.iter().for_each(|row| reply.bulk(&row.key));
            }
        }
        Ok(())
    }

    fn merge(&self, parts: Vec<Partial>, sorts_by_key: bool) -> Merged {
        let (mut total, mut rows, mut groups) = (0u64, Vec::new(), Vec::new());
        let has_several = parts.len() > 1;
        for part in parts {
            total = total.saturating_add(part.total);
            rows.extend(part.rows);
            groups.push(part.groups);
        }
        if has_several || sorts_by_key {
            // A key that is on its way to another shard can be in two parts.
            let before = rows.len();
            rows.sort_by(|a, b| a.key.cmp(&b.key));
            rows.dedup_by(|a, b| a.key == b.key);
            total = total.saturating_sub((before - rows.len()) as u64);
        }
        if let Some(knn) = &self.query.knn {
            rows.sort_by(|a, b| a.distance.total_cmp(&b.distance).then_with(|| a.key.cmp(&b.key)));
            rows.truncate(knn.count);
            total = rows.len() as u64;
        }
        Merged { total, rows, groups }
    }

    fn write_page(&self, page: &Page, total: u64, mut rows: Vec<Row>, reply: &mut Reply<'_>) {
        match &page.sort {
            Some(sort) => rows.sort_by(|a, b| {
                a.sort.sort_order(&b.sort, sort.descends).then_with(|| a.key.cmp(&b.key))
            }),
            None if self.query.knn.is_some() => {}
            None => {
                rows.sort_by(|a, b| b.score.total_cmp(&a.score).then_with(|| a.key.cmp(&b.key)))
            }
        }
        let rows = rows.get(page.offset..).unwrap_or_default();
        let rows = rows.get(..page.count).unwrap_or(rows);
        let extras = [page.has_scores, page.has_sort_keys, page.has_content];
        let width = 1 + extras.into_iter().filter(|has| *has).count();
        let shape = Shape::of(self.reply_dialect, reply);
        // Haystack renames the distance in RETURN, but reads it under its own name, as Valkey sends it.
        let distance_name =
            self.returned_distance().filter(|_| self.reply_dialect == Dialect::Valkey);
        shape.write_results(reply, total, rows.len(), width, &mut |reply| {
            for row in rows {
                shape.begin_result(reply, width);
                shape.label(reply, "id");
                reply.bulk(&row.key);
                if page.has_scores {
                    shape.label(reply, "score");
                    reply.double(row.score);
                }
                if page.has_sort_keys {
                    shape.label(reply, "sortkey");
                    write_sort_key(&row.sort, reply);
                }
                if page.has_content {
                    let distance = distance_name.map(|name| (name, row.distance));
                    shape.write_fields(&row.fields, distance, reply);
                }
                shape.end_result(reply);
            }
        });
    }

    /// The own name of the distance of KNN, if the rows have that distance under any name.
    fn returned_distance(&self) -> Option<&[u8]> {
        let name = self.query.knn.as_ref()?.target.distance_name.as_deref();
        let is_of_knn = |load: &Load| matches!(load.source, Source::Distance(at) if at == self.query.ranges.len());
        name.filter(|_| self.loads.iter().any(is_of_knn))
    }

    /// The total that the reply names, and the rows.
    pub(crate) fn run_pipeline(
        &self,
        pipeline: &Pipeline,
        parts: Vec<Partial>,
    ) -> Result<(usize, Vec<Fields>), Error> {
        let Merged { total, rows, mut groups } = self.merge(parts, pipeline.depends_on_order());
        let pruned = usize::try_from(total).unwrap_or(usize::MAX).saturating_sub(rows.len());
        let rows: Vec<Fields> = rows.into_iter().map(|row| row.fields).collect();
        let rows = if self.query.knn.is_some() {
            // Only now is it known which rows are the nearest.
            let bytes_max = grown_size(&rows, self.growth_bytes_max);
            let (mut folded, mut kept, mut bytes) = (Groups::default(), Vec::new(), 0);
            for (place, row) in rows.into_iter().enumerate() {
                let row = pipeline.begin(row, &place.to_be_bytes(), &mut folded, bytes_max)?;
                bytes += row.as_ref().map_or(0, size_of_fields);
                check_size(bytes, bytes_max)?;
                kept.extend(row);
            }
            groups = vec![folded];
            kept
        } else {
            rows
        };
        pipeline.finish(rows, pruned, groups, self.growth_bytes_max)
    }
}

/// Begins a list of names in no order.
pub fn begin_set(count: usize, dialect: Dialect, reply: &mut Reply<'_>) {
    match Shape::of(dialect, reply) {
        Shape::Arrays => reply.array(count),
        Shape::Maps => reply.set(count),
    }
}

/// Writes the rows of a pipeline.
pub(crate) fn write_rows(total: usize, rows: &[Fields], dialect: Dialect, reply: &mut Reply<'_>) {
    let shape = Shape::of(dialect, reply);
    shape.write_results(reply, total as u64, rows.len(), 1, &mut |reply| {
        for row in rows {
            shape.begin_result(reply, 1);
            shape.write_fields(row, None, reply);
            shape.end_result(reply);
        }
    });
}

/// How a reply tells its elements apart.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// By their positions in arrays: RESP2, and Valkey's dialect in either protocol.
    Arrays,
    /// By their names in maps.
    Maps,
}

impl Shape {
    fn of(dialect: Dialect, reply: &Reply<'_>) -> Shape {
        if reply.is_resp3() && dialect != Dialect::Valkey { Shape::Maps } else { Shape::Arrays }
    }

    /// The frame around `count` results of `width` elements each.
    fn write_results(
        self,
        reply: &mut Reply<'_>,
        total: u64,
        count: usize,
        width: usize,
        write: &mut dyn FnMut(&mut Reply<'_>),
    ) {
        let total = i64::try_from(total).unwrap_or(i64::MAX);
        if self == Shape::Arrays {
            reply.array(1 + count * width);
            reply.integer(total);
            return write(reply);
        }
        reply.map(5);
        reply.simple("attributes");
        reply.array(0);
        reply.simple("total_results");
        reply.integer(total);
        reply.simple("format");
        reply.simple("STRING");
        reply.simple("results");
        reply.array(count);
        write(reply);
        reply.simple("warning");
        reply.array(0);
    }

    fn begin_result(self, reply: &mut Reply<'_>, width: usize) {
        if self == Shape::Maps {
            reply.map(width + 1);
        }
    }

    fn end_result(self, reply: &mut Reply<'_>) {
        if self == Shape::Maps {
            reply.simple("values");
            reply.array(0);
        }
    }

    fn label(self, reply: &mut Reply<'_>, name: &str) {
        if self == Shape::Maps {
            reply.simple(name);
        }
    }

    /// Writes the fields of a row, and a named distance unless they have that name.
    fn write_fields(self, fields: &Fields, distance: Option<(&[u8], f64)>, reply: &mut Reply<'_>) {
        let distance = distance.filter(|(name, _)| fields.iter().all(|(own, _)| **own != **name));
        let count = fields.len() + usize::from(distance.is_some());
        self.label(reply, "extra_attributes");
        match self {
            Shape::Arrays => reply.array(2 * count),
            Shape::Maps => reply.map(count),
        }
        if let Some((name, distance)) = distance {
            reply.bulk(name);
            Value::Number(distance).write(reply);
        }
        for (name, value) in fields {
            reply.bulk(name);
            value.write(reply);
        }
    }
}

fn write_sort_key(value: &Value, reply: &mut Reply<'_>) {
    let sign = if let Value::Number(_) = value { b"#" } else { b"$" };
    match value.to_text() {
        Some(text) => reply.bulk(&[sign, &*text].concat()),
        None => reply.null(),
    }
}
