//! The metrics of the section Replication. Sentinels and other tools depend on these names.

use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_cluster::replication::Stage;

use crate::observe::metric::Unit::{Bytes, Flag, Number, Percentage, Seconds};
use crate::observe::metric::Value::{self, Absent, Count, Decimal, Signed, Text, Word};
use crate::observe::metric::{Column, Layout, Metric, Table};
use crate::observe::replication_status::{Link, ReplicaStatus};
use crate::observe::snapshot::Snapshot;
use crate::replication::pacing::Pace;
use crate::replication::primary::LinkState;
use crate::system::clock::uptime_ms;

/// A figure that only a replica has.
fn of_link(snapshot: &Snapshot<'_>, value: impl FnOnce(&Link) -> Value) -> Value {
    snapshot.replication().link.as_ref().map_or(Absent, value)
}

/// A figure that a replica has only during a full sync, from the bytes read and the bytes announced.
fn of_sync(snapshot: &Snapshot<'_>, value: impl FnOnce([u64; 2]) -> Value) -> Value {
    of_link(snapshot, |link| match link.state == LinkState::Sync {
        true => value(link.sync_bytes),
        false => Absent,
    })
}

fn seconds_since(then: Millis) -> Value {
    Signed(uptime_ms().since(then).max(0) / 1000)
}

fn good_replicas(snapshot: &Snapshot<'_>) -> Value {
    let (needed, lag) =
        (snapshot.options.min_replicas_to_write, snapshot.options.min_replicas_max_lag);
    if snapshot.replication().link.is_some() || needed == 0 || lag == 0 {
        return Absent;
    }
    Value::of(snapshot.server.replication.replicas.near(lag, uptime_ms()))
}

/// The role, and the link to the primary.
pub const ROLE: &[Metric] = &[
    Metric::text("role", "master or slave.", |s| {
        Word(if s.replication().link.is_some() { "slave" } else { "master" })
    }),
    Metric::text("master_host", "The host of the primary.", |s| {
        of_link(s, |link| Text(link.primary.host.clone()))
    }),
    Metric::gauge("master_port", Number, "The port of the primary.", |s| {
        of_link(s, |link| Count(link.primary.port.into()))
    }),
    Metric::text("master_link_status", "The state of the link to the primary: up or down.", |s| {
        of_link(s, |link| Word(if link.is_up() { "up" } else { "down" }))
    }),
    Metric::gauge(
        "master_last_io_seconds_ago",
        Seconds,
        "Time since the primary last sent data; -1 while the link is down.",
        |s| of_link(s, |link| if link.is_up() { seconds_since(link.heard) } else { Signed(-1) }),
    ),
    Metric::gauge("master_sync_in_progress", Flag, "Whether a full sync is being received.", |s| {
        of_link(s, |link| Value::flag(link.state == LinkState::Sync))
    }),
    Metric::gauge("slave_read_repl_offset", Bytes, "The offset received from the primary.", |s| {
        let waiting = s.server.replication.held_back.load(Ordering::Relaxed);
        of_link(s, |_| Count(s.replication().end.plus(waiting as u64).0))
    }),
    Metric::gauge("slave_repl_offset", Bytes, "The offset that this replica has applied.", |s| {
        of_link(s, |_| Count(s.replication().end.0))
    }),
    Metric::gauge(
        "master_sync_total_bytes",
        Bytes,
        "The size of the full sync; 0 if unknown.",
        |s| of_sync(s, |[_, total]| Count(total)),
    ),
    Metric::gauge(
        "master_sync_read_bytes",
        Bytes,
        "Bytes of the full sync that were received.",
        |s| of_sync(s, |[read, _]| Count(read)),
    ),
    Metric::gauge(
        "master_sync_left_bytes",
        Bytes,
        "Bytes of the full sync that are missing.",
        |s| of_sync(s, |[read, total]| Count(total.saturating_sub(read))),
    ),
    Metric::gauge("master_sync_perc", Percentage, "The progress of the full sync.", |s| {
        of_sync(s, |[read, total]| {
            Decimal(if total == 0 { 0.0 } else { read as f64 * 100.0 / total as f64 }, 2)
        })
    }),
    Metric::gauge(
        "master_sync_last_io_seconds_ago",
        Seconds,
        "Time since data of the full sync last arrived.",
        |s| of_link(s, |link| of_sync(s, |_| seconds_since(link.heard))),
    ),
    Metric::gauge(
        "master_link_down_since_seconds",
        Seconds,
        "Time since the link to the primary broke; -1 if it was never up.",
        |s| {
            of_link(s, |link| match link.down_since {
                _ if link.is_up() => Absent,
                Some(then) => seconds_since(then),
                None => Signed(-1),
            })
        },
    ),
    Metric::gauge(
        "replica_never_synced",
        Flag,
        "Whether the link to the present primary has never been up.",
        |s| of_link(s, |link| Value::flag(!link.has_linked)),
    ),
    Metric::gauge(
        "replica_diverged",
        Flag,
        "Whether this replica could not run a write of its primary, and awaits a full sync.",
        |s| of_link(s, |link| Value::flag(link.differs)),
    ),
    Metric::gauge(
        "slave_priority",
        Number,
        "The option replica-priority; 0 while the replica has diverged, so that no Sentinel promotes it.",
        |s| {
            of_link(s, |link| {
                let is_unfit = link.differs || !s.server.held_settings().access().is_electable;
                Count(if is_unfit { 0 } else { s.options.replica_priority.into() })
            })
        },
    ),
    Metric::gauge("slave_read_only", Flag, "Whether this replica refuses writes.", |s| {
        of_link(s, |_| Value::flag(s.options.replica_read_only))
    }),
    Metric::gauge("replica_announced", Flag, "Whether Sentinels may name this replica.", |s| {
        of_link(s, |_| Value::flag(s.options.replica_announced))
    }),
    Metric::gauge("connected_slaves", Number, "Connected replicas.", |s| {
        Value::of(s.replication().replicas.len())
    }),
    Metric::gauge(
        "min_slaves_good_slaves",
        Number,
        "Replicas within min-replicas-max-lag.",
        good_replicas,
    ),
];

/// The connected replicas.
pub const REPLICAS: Table<ReplicaStatus> = Table {
    items: |s| s.replication().replicas.clone(),
    labels: |replica| {
        vec![
            ("replica", replica.number.to_string()),
            ("ip", replica.host.clone()),
            ("port", replica.port.to_string()),
        ]
    },
    line: |replica| format!("slave{}", replica.number),
    layout: Layout::Fields,
    columns: &[
        ("ip", Column::text("replica_ip", "The host of the replica.", |r| Text(r.host.clone()))),
        (
            "port",
            Column::gauge("replica_port", Number, "The port of the replica.", |r| {
                Count(r.port.into())
            }),
        ),
        (
            "state",
            Column::text("replica_state", "The stage of the sync.", |r| Word(r.stage.name())),
        ),
        (
            "offset",
            Column::gauge("replica_offset", Bytes, "The acknowledged offset.", |r| {
                Count(r.acked.0)
            }),
        ),
        (
            "lag",
            Column::gauge("replica_lag", Seconds, "Time since the last acknowledgement.", |r| {
                Signed(r.lag_s)
            }),
        ),
        (
            "type",
            Column::text(
                "replica_type",
                "replica, or rdb-only for a client that fetches a snapshot.",
                |r| Word(if r.snapshot_only { "rdb-only" } else { "replica" }),
            ),
        ),
    ],
};

/// The replication history and the backlog.
pub const HISTORY: &[Metric] = &[
    Metric::gauge(
        "replicas_waiting_psync",
        Number,
        "Replicas that wait for a full sync to start.",
        |s| {
            Value::of(s.replication().replicas.iter().filter(|r| r.stage == Stage::Waiting).count())
        },
    ),
    Metric::gauge(
        "replicas_lagging",
        Number,
        "Connected replicas that are more than a second behind.",
        |s| Value::of(s.server.replication.in_sync.lock().lagging.len()),
    ),
    Metric::text(
        "replicas_lagging_addresses",
        "The addresses of the replicas that are more than a second behind, or none.",
        |s| match s.server.replication.in_sync.lock().lagging.as_slice() {
            [] => Word("none"),
            all => Text(all.join(",")),
        },
    ),
    Metric::text(
        "repl_pace",
        "free; limited while writes wait because no replica keeps up; or lifted if waiting did not help.",
        |s| Word(s.server.replication.pacing.status().0.name()),
    ),
    Metric::gauge(
        "repl_paced_seconds",
        Seconds,
        "For how long writes have been slowed to the replicas' rate, once that has lasted five seconds; otherwise 0.",
        |s| match s.server.replication.pacing.status() {
            (Pace::Limited, millis @ 5000..) => Signed(millis / 1000),
            _ => Signed(0),
        },
    ),
    Metric::gauge(
        "replicas_outrun",
        Flag,
        "Whether no replica keeps up even with slowed writes, which therefore run at their full rate.",
        |s| Value::flag(s.server.replication.pacing.status().0 == Pace::Lifted),
    ),
    Metric::counter(
        "repl_paced_writes",
        Number,
        "Times that a write waited because no replica kept up.",
        |s| Count(s.server.replication.pacing.waits.load(Ordering::Relaxed)),
    ),
    Metric::text(
        "replica_sync_state",
        "On a replica in a cluster: in-sync, disconnected, lagging, bad-disk or incomplete-aof.",
        |s| crate::cluster::disk::sync_state(s.server).map_or(Absent, |state| Word(state.name())),
    ),
    Metric::text("master_failover_state", "The stage of a FAILOVER command.", |s| {
        Word(s.server.replication.failover.name())
    }),
    Metric::text("master_replid", "The replication ID.", |s| {
        Text(s.replication().history.id.to_string())
    }),
    Metric::text("master_replid2", "The previous replication ID.", |s| {
        Text(s.replication().history.previous.to_string())
    }),
    Metric::gauge("master_repl_offset", Bytes, "The replication offset.", |s| {
        Count(s.replication().end.0)
    }),
    Metric::gauge(
        "second_repl_offset",
        Bytes,
        "The offset up to which the previous replication ID is valid; -1 without one.",
        |s| s.replication().history.fork.map_or(Signed(-1), |fork| Count(fork.0)),
    ),
    Metric::gauge("repl_backlog_active", Flag, "Whether a backlog is kept.", |s| {
        Value::flag(s.replication().backlog_start.is_some())
    }),
    Metric::gauge("repl_backlog_size", Bytes, "The configured size of the backlog.", |s| {
        Value::of(s.options.repl_backlog_size)
    }),
    Metric::gauge(
        "repl_backlog_first_byte_offset",
        Bytes,
        "The offset of the oldest byte in the backlog, counted from 1.",
        |s| Count(s.replication().backlog_start.map_or(0, |start| start.plus(1).0)),
    ),
    Metric::gauge("repl_backlog_histlen", Bytes, "Bytes in the backlog.", |s| {
        let status = s.replication();
        Count(status.backlog_start.map_or(0, |start| status.end.since(start)))
    }),
];
