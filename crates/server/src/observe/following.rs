//! The followed sources, as this node's marks show them.

use larder_base::{Slot, SlotSet};
use larder_store::keyspace::tags::Source;

use crate::durability::marks::sources;
use crate::observe::metric::Unit::{Flag, Milliseconds, Number};
use crate::observe::metric::Value::{self, Absent, Count, Text};
use crate::observe::metric::{Column, Layout, Metric, Table};
use crate::observe::snapshot::Snapshot;

/// A source with marks on this node.
pub struct Followed {
    number: usize,
    source: Source,
    /// The age of its oldest mark.
    delay_ms: u64,
    has_lapsed: bool,
}

impl Followed {
    fn name(&self) -> String {
        String::from_utf8_lossy(&self.source.name).replace(char::is_control, "?")
    }
}

fn followed(snapshot: &Snapshot<'_>) -> Vec<Followed> {
    let (sources, now) =
        (sources(&snapshot.server.node), snapshot.now.get().max(0).cast_unsigned());
    let (cluster, keyspace) = (&snapshot.server.cluster, &snapshot.server.node.engine.keyspace);
    let describe = |(number, source): (usize, Source)| {
        // A node may still have the marks of slots that its shard has lost.
        let is_served = |slots: &SlotSet| {
            let first = if keyspace.is_unsharded(source.db) {
                Some(Slot::HOME)
            } else {
                slots.iter().next()
            };
            let table = cluster.is_on().then(|| cluster.table());
            table.zip(first).is_none_or(|(table, slot)| table.is_own(slot) || table.is_copied(slot))
        };
        let served = source.marks.groups().iter().filter(|(slots, _)| is_served(slots));
        let delay_ms = now.saturating_sub(served.map(|(_, mark)| mark.time).min()?);
        Some(Followed { number, source, delay_ms, has_lapsed: delay_ms >= sources.bound_ms() })
    };
    sources.list().into_iter().enumerate().filter_map(describe).collect()
}

/// The field that the finding reads.
pub const LAPSED: &[Metric] = &[Metric::text(
    "followers_lapsed",
    "The sources whose follower has been silent for longer than cache-follow-bound. Only primaries report them.",
    |s| {
        let lapsed = followed(s)
            .into_iter()
            .filter(|it| it.has_lapsed && !s.server.replication.is_replica());
        let names: Vec<_> =
            lapsed.map(|it| format!("{} in database {}", it.name(), it.source.db.0)).collect();
        if names.is_empty() { Absent } else { Text(names.join(" and ")) }
    },
)];

/// One line for each source.
pub const SOURCES: Table<Followed> = Table {
    items: followed,
    labels: |it| vec![("source", it.name()), ("db", it.source.db.0.to_string())],
    line: |it| format!("followed{}", it.number),
    layout: Layout::Fields,
    columns: &[
        (
            "source",
            Column::text("followed_source", "The name of a followed source.", |it| Text(it.name())),
        ),
        (
            "db",
            Column::text(
                "followed_database",
                "The database in which a source is followed.",
                |it| Text(it.source.db.0.to_string()),
            ),
        ),
        (
            "delay_ms",
            Column::gauge(
                "followed_delay_ms",
                Milliseconds,
                "The time since the entries of a source were last confirmed. Up to a tenth of cache-follow-bound is normal.",
                |it| Count(it.delay_ms),
            ),
        ),
        (
            "lapsed",
            Column::gauge(
                "followed_lapsed",
                Flag,
                "Whether the delay of a source exceeds cache-follow-bound, so that its entries live only that long.",
                |it| Value::flag(it.has_lapsed),
            ),
        ),
        (
            "resets",
            Column::counter(
                "followed_resets",
                Number,
                "Times that a follower dropped all entries of its source in some slots, as at its start.",
                |it| Count(it.source.resets),
            ),
        ),
        (
            "deleted",
            Column::counter(
                "followed_deleted_entries",
                Number,
                "Entries that the changed rows of a source have deleted.",
                |it| Count(it.source.losses.values().map(|loss| loss.by_value + loss.whole).sum()),
            ),
        ),
    ],
};
