//! The misses by cause, from the history of keys.

use larder_store::key_history::Cause;

use crate::observe::metric::Unit::Number;
use crate::observe::metric::Value::Count;
use crate::observe::metric::{Column, Layout, Table};
use crate::observe::snapshot::Snapshot;

/// The misses of one cause.
pub struct Misses {
    cause: Cause,
    total: u64,
    recent: u64,
}

fn by_cause(snapshot: &Snapshot<'_>) -> Vec<Misses> {
    let history = snapshot.server.node.engine.keyspace.history();
    if !history.is_on() {
        return Vec::new();
    }
    let all = history.misses();
    let counts = all.totals().into_iter().zip(history.recent_misses(&all).estimates());
    let rows = Cause::ALL.into_iter().zip(counts);
    rows.map(|(cause, (total, recent))| Misses { cause, total, recent }).collect()
}

/// One line of `INFO stats` for each cause, while `key-history` is on.
pub const MISS_CAUSES: Table<Misses> = Table {
    items: by_cause,
    labels: |misses| vec![("cause", misses.cause.name().to_owned())],
    line: |misses| format!("misses_{}", misses.cause.name()),
    layout: Layout::Fields,
    columns: &[
        (
            "total",
            Column::counter(
                "misses_by_cause",
                Number,
                "Estimated reads that missed for this cause.",
                |misses| Count(misses.total),
            ),
        ),
        (
            "recent",
            Column::gauge(
                "recent_misses_by_cause",
                Number,
                "Estimated reads that missed for this cause in the last five minutes.",
                |misses| Count(misses.recent),
            ),
        ),
    ],
};
