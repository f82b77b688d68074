//! The metrics of long requests, and of what else keeps a node from keeping up.

use crate::observe::metric::Unit::{Milliseconds, Number};
use crate::observe::metric::Value::{Count, Word};
use crate::observe::metric::{Column, Layout, Metric, Table};
use crate::scheduler::queues::Resource;
use crate::scheduler::rules::Running;
use crate::server::liveness;
use crate::system::log;

/// How many there are.
pub const COUNTS: &[Metric] = &[
    Metric::gauge(
        "long_requests_running",
        Number,
        "Requests that run apart from the event loops.",
        |s| Count(s.server.node.scheduler.rules().running().len() as u64),
    ),
    Metric::gauge("long_requests_waiting", Number, "Long requests that wait to start.", |s| {
        Count(s.server.node.scheduler.rules().queue(Resource::Thread).count() as u64)
    }),
    Metric::gauge(
        "requests_waiting_for_slots",
        Number,
        "Requests that wait for the slots of long requests.",
        |s| Count(s.server.node.scheduler.rules().parked() as u64),
    ),
    Metric::counter(
        "long_requests_started",
        Number,
        "Long requests since the server started.",
        |s| Count(s.server.node.scheduler.rules().started()),
    ),
    Metric::gauge(
        "busy_script_ms",
        Milliseconds,
        "For how long a script has had other clients refused with BUSY; 0 below the node timeout.",
        |s| {
            let ms = s.server.node.scripts.slow.refusing_ms().unsigned_abs();
            Count(if ms >= s.options.cluster_node_timeout { ms } else { 0 })
        },
    ),
    Metric::gauge(
        "stuck_worker_ms",
        Milliseconds,
        "For how long a worker has not answered; 0 below the node timeout.",
        |s| Count(liveness::stuck_ms(s.server).map_or(0, i64::unsigned_abs)),
    ),
    Metric::counter(
        "log_lines_dropped",
        Number,
        "Lines that were dropped because the log took them too slowly.",
        |_| Count(log::dropped_lines()),
    ),
];

/// Those that run, the oldest first.
pub const RUNNING: Table<(usize, Running)> = Table {
    items: |s| s.server.node.scheduler.rules().running().iter().copied().enumerate().collect(),
    labels: |(number, _)| vec![("request", number.to_string())],
    line: |(number, _)| format!("long_request{number}"),
    layout: Layout::Fields,
    columns: &[
        (
            "id",
            Column::gauge(
                "long_request_client",
                Number,
                "The ID of its client; 0 for the primary.",
                |(_, it)| Count(it.work.client),
            ),
        ),
        (
            "cmd",
            Column::text("long_request_command", "Its command.", |(_, it)| Word(it.work.command)),
        ),
        (
            "age_ms",
            Column::gauge("long_request_age", Milliseconds, "How long it has run.", |(_, it)| {
                Count(u64::try_from(it.since.elapsed().as_millis()).unwrap_or(u64::MAX))
            }),
        ),
    ],
};
