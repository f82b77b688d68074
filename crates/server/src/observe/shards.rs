//! The metrics by which the tools compare shards, and judge what another number of shards would do. They are absent outside a cluster.

use larder_base::DatabaseSet;
use larder_store::eviction::estimate::SIZES;
use larder_store::eviction::recent::{Rates, Recent};

use crate::config::user_limits::escape;
use crate::observe::metric::Unit::{Bytes, Flag, Number, PerSecond, Percentage, Seconds};
use crate::observe::metric::Value::{Absent, Count, Decimal, Text, Word};
use crate::observe::metric::{Column, Layout, Metric, Table, Value};
use crate::observe::snapshot::Snapshot;
use crate::system::clock::uptime_ms;
use crate::telemetry::cross_slot::Use;

fn recent(s: &Snapshot<'_>) -> Option<Recent<{ SIZES.len() }>> {
    (*s.server.node.evictions.recent.lock()).filter(|_| s.server.cluster.is_on())
}

fn busiest(s: &Snapshot<'_>, value: fn(usize, f64, f64) -> Value) -> Value {
    let busiest = s.server.node.key_stats.hot.busiest_slot().filter(|_| s.server.cluster.is_on());
    busiest.map_or(Absent, |(slot, rate, share)| value(slot, rate, share))
}

fn flag(s: &Snapshot<'_>, is_set: bool) -> Value {
    if s.server.cluster.is_on() { Value::flag(is_set) } else { Absent }
}

fn listed(databases: DatabaseSet) -> Value {
    if databases.is_empty() { Absent } else { Text(databases.to_string()) }
}

/// They are part of `INFO cluster`.
pub const TRAFFIC: &[Metric] = &[
    Metric::text(
        "unsharded_databases",
        "The databases that stay whole on the shard of slot 0, if there are any.",
        |s| listed(s.server.node.engine.keyspace.unsharded()),
    ),
    Metric::text(
        "closed_databases",
        "The databases that take no writes while they change between sharded and unsharded.",
        |s| listed(*s.server.cluster.closed_databases.lock()),
    ),
    Metric::gauge(
        "cluster_resizing",
        Flag,
        "Whether a change of the number of shards has begun and not ended.",
        |s| flag(s, s.server.cluster.is_resizing()),
    ),
    Metric::gauge(
        "crossslot_errors_steady",
        Flag,
        "Whether this node has kept refusing keys of several slots lately.",
        |s| flag(s, s.server.node.key_stats.cross_slot.has_steady_errors(uptime_ms())),
    ),
    Metric::gauge("recent_reads_per_sec", PerSecond, "Recent reads of keys.", |s| {
        recent(s).map_or(Absent, |it| Decimal(it.reads, 0))
    }),
    Metric::gauge(
        "recent_hit_percent",
        Percentage,
        "The share of recent reads that found their key.",
        |s| recent(s).map_or(Absent, |it| Decimal(100.0 * it.hit_ratio, 0)),
    ),
    Metric::text(
        "busiest_slot",
        "The slot with the most requests, while requests are sampled.",
        |s| busiest(s, |slot, _, _| Text(slot.to_string())),
    ),
    Metric::gauge("busiest_slot_per_sec", PerSecond, "Requests for the busiest slot.", |s| {
        busiest(s, |_, rate, _| Decimal(rate, 0))
    }),
    Metric::gauge(
        "busiest_slot_percent",
        Percentage,
        "The busiest slot's share of the requests with keys.",
        |s| busiest(s, |_, _, share| Decimal(100.0 * share, 0)),
    ),
];

/// It is part of `INFO eviction`.
pub const WARMING: &[Metric] = &[Metric::gauge(
    "recent_estimate_warming",
    Flag,
    "Whether the recent misses at other sizes will soon be known.",
    |s| recent(s).map_or(Absent, |it| Value::flag(it.is_warming)),
)];

/// One line for each size, once the estimates are warm.
pub const RATES: Table<(usize, Rates)> = Table {
    items: |s| {
        SIZES.into_iter().zip(recent(s).and_then(|it| it.sizes).into_iter().flatten()).collect()
    },
    labels: |(percent, _)| vec![("memory_percent", percent.to_string())],
    line: |(percent, _)| format!("recent_estimate_at_{percent}_percent"),
    layout: Layout::Fields,
    columns: &[
        (
            "bytes",
            Column::gauge(
                "recent_estimate_held",
                Bytes,
                "The data that this much memory would hold.",
                |(_, it)| Decimal(it.bytes, 0),
            ),
        ),
        (
            "evicted_bytes_per_sec",
            Column::gauge(
                "recent_estimate_eviction_rate",
                PerSecond,
                "The bytes a second that would be evicted with this much memory.",
                |(_, it)| Decimal(it.evicted, 0),
            ),
        ),
        (
            "misses_per_sec",
            Column::gauge(
                "recent_estimate_misses",
                PerSecond,
                "The reads that would miss with this much memory.",
                |(_, it)| Decimal(it.misses, 1),
            ),
        ),
    ],
};

/// The kinds of request of the last day that only one shard allows.
pub const MULTI_SLOT: Table<(usize, Use)> = Table {
    items: |s| {
        s.server.node.key_stats.cross_slot.uses(uptime_ms()).into_iter().enumerate().collect()
    },
    labels: |(_, it)| {
        vec![
            ("user", escape(&it.user)),
            ("db", it.db.to_string()),
            ("command", it.command.to_owned()),
            ("option", it.option.to_owned()),
        ]
    },
    line: |(number, _)| format!("multi_slot_{number}"),
    layout: Layout::Fields,
    columns: &[
        (
            "user",
            Column::text("multi_slot_user", "The user that has sent the requests.", |(_, it)| {
                Text(escape(&it.user))
            }),
        ),
        (
            "db",
            Column::text("multi_slot_db", "The database of the requests.", |(_, it)| {
                Text(it.db.to_string())
            }),
        ),
        (
            "command",
            Column::text("multi_slot_command", "The command of the requests.", |(_, it)| {
                Word(it.command)
            }),
        ),
        (
            "option",
            Column::text(
                "multi_slot_option",
                "The option that allows the requests with several shards.",
                |(_, it)| Word(it.option),
            ),
        ),
        (
            "count",
            Column::counter(
                "multi_slot_requests",
                Number,
                "Requests with keys of several slots that need one shard, or an option.",
                |(_, it)| Count(it.count),
            ),
        ),
        (
            "age",
            Column::gauge(
                "multi_slot_age",
                Seconds,
                "The time since the last such request.",
                |(_, it)| Value::Signed(uptime_ms().since(it.last) / 1000),
            ),
        ),
    ],
};
