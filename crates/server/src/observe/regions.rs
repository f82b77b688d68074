//! The metrics of the section Regions.

use larder_regions::{Mark, RULES_VERSION};
use larder_store::DbIndex;

use crate::observe::metric::Unit::{Bytes, Flag, Milliseconds, Number};
use crate::observe::metric::Value::{self, Absent, Count, Signed, Text, Word};
use crate::observe::metric::{Column, Layout, Metric, Table};
use crate::observe::snapshot::Snapshot;
use crate::regions::status::{self, LinkState, PeerStatus};

/// A figure that only a region has.
fn of_region(snapshot: &Snapshot<'_>, value: impl FnOnce() -> Value) -> Value {
    if snapshot.server.node.engine.regions.is_on() { value() } else { Absent }
}

/// This region.
pub const REGION: &[Metric] = &[
    Metric::gauge("regions_enabled", Flag, "Whether this server is one of several regions.", |s| {
        Value::flag(s.server.node.engine.regions.is_on())
    }),
    Metric::text("region_name", "The name of this server's region.", |s| {
        of_region(s, || Text(s.server.node.engine.regions.settings.own_name.clone()))
    }),
    Metric::text("region_databases", "The databases whose keys travel between regions.", |s| {
        of_region(s, || Text(s.server.node.engine.regions.settings.linked_databases().to_string()))
    }),
    Metric::gauge(
        "region_confirmed",
        Flag,
        "Whether this server is sure to be its region. A possible copy sends nothing to other regions.",
        |s| of_region(s, || Value::flag(s.server.region_links.is_confirmed())),
    ),
    Metric::gauge("region_rules", Number, "The version of the merge rules in force.", |s| {
        of_region(s, || Count(RULES_VERSION.into()))
    }),
    Metric::gauge(
        "region_joining_slots",
        Number,
        "Slots that still hold their keys from before the region joined its group.",
        |s| {
            let marks = || s.server.node.engine.regions.marks();
            of_region(s, || Value::of(marks().map(Mark::is_joining).len()))
        },
    ),
    Metric::gauge(
        "region_prefixes_changing",
        Flag,
        "Whether a change of the group's prefixes is unfinished.",
        |s| of_region(s, || Value::flag(s.server.node.engine.regions.settings.is_changing())),
    ),
    Metric::gauge("region_shadow_keys", Number, "Keys that have stamps or tombstones.", |s| {
        of_region(s, || Value::of(s.server.node.engine.keyspace.len(DbIndex::SHADOW)))
    }),
    Metric::gauge(
        "region_tombstones",
        Number,
        "Keys with tombstones that are not yet collected.",
        |s| of_region(s, || Value::of(s.server.node.engine.keyspace.volatile_len(DbIndex::SHADOW))),
    ),
    Metric::gauge(
        "region_settled_age_ms",
        Milliseconds,
        "The age up to which tombstones are kept. It grows while a region is unreachable.",
        |s| status::settled_age_ms(s.server, s.now).map_or(Absent, Signed),
    ),
    Metric::counter(
        "region_stale_slots",
        Number,
        "Slots that another region repaired because their data was older than its tombstones.",
        |s| of_region(s, || Count(status::stale_slots(s.server))),
    ),
];

/// The other regions.
pub const PEERS: Table<PeerStatus> = Table {
    items: |s| status::peers(s.server, s.now),
    labels: |peer| vec![("region", peer.name.clone())],
    line: |peer| format!("region_peer{}", peer.number),
    layout: Layout::Fields,
    columns: &[
        (
            "name",
            Column::text("region_peer_name", "The name of another region.", |p| {
                Text(p.name.clone())
            }),
        ),
        (
            "state",
            Column::text(
                "region_link_state",
                "The state of the links with a region: up, syncing, down or standby.",
                |p| Word(p.state.name()),
            ),
        ),
        (
            "down",
            Column::gauge(
                "region_link_down",
                Flag,
                "Whether a link with a region is missing.",
                |p| Value::flag(p.state == LinkState::Down),
            ),
        ),
        (
            "lag_ms",
            Column::gauge(
                "region_lag_ms",
                Milliseconds,
                "How long the writes of a region take to arrive here.",
                |p| p.lag_ms.map_or(Absent, Signed),
            ),
        ),
        (
            "clock_offset_ms",
            Column::gauge(
                "region_clock_offset_ms",
                Milliseconds,
                "How far the clock of a region is ahead of this server's.",
                |p| p.clock_offset_ms.map_or(Absent, Signed),
            ),
        ),
        (
            "slots_to_compare",
            Column::gauge(
                "region_slots_to_compare",
                Number,
                "Slots that are still to be compared with a region.",
                |p| Value::of(p.slots_to_compare),
            ),
        ),
        (
            "repaired_keys",
            Column::counter(
                "region_repaired_keys",
                Number,
                "Keys that comparisons with a region have changed here.",
                |p| Count(p.repaired_keys),
            ),
        ),
        (
            "sent_bytes",
            Column::counter(
                "region_sent_bytes",
                Bytes,
                "Bytes sent to a region, after compression.",
                |p| Count(p.sent_bytes),
            ),
        ),
        (
            "received_bytes",
            Column::counter(
                "region_received_bytes",
                Bytes,
                "Bytes received from a region, before decompression.",
                |p| Count(p.received_bytes),
            ),
        ),
        (
            "nodes",
            Column::text("region_peer_nodes", "Further servers that a region has named.", |p| {
                if p.nodes.is_empty() { Absent } else { Text(p.nodes.join(";")) }
            }),
        ),
        (
            "error",
            Column::text("region_link_error", "Why a link with a region is down.", |p| {
                // The text may come from the peer, and must stay one field of one line.
                let printable =
                    |text: &String| text.replace(',', ";").replace(char::is_control, " ");
                p.error.as_ref().map(printable).map_or(Absent, Text)
            }),
        ),
    ],
};
