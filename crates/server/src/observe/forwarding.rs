//! The metrics of forwarding. They apply only in a cluster.

use crate::observe::metric::Metric;
use crate::observe::metric::Unit::Number;
use crate::observe::metric::Value::{self, Absent, Count};
use crate::observe::snapshot::Snapshot;

/// The rows, which are part of the section Stats.
pub const FORWARDING: &[Metric] = &[
    Metric::counter(
        "reader_local_reads",
        Number,
        "Reads on the reader port that this node answered from its own data.",
        |s| in_cluster(s, s.stats.reader_local),
    ),
    Metric::counter(
        "reader_remote_reads",
        Number,
        "Reads on the reader port that this node forwarded.",
        |s| in_cluster(s, s.stats.reader_remote),
    ),
    Metric::counter("forwarded_requests", Number, "Requests that this node forwarded.", |s| {
        in_cluster(s, s.stats.forwarded)
    }),
    Metric::counter(
        "unforwarded_requests",
        Number,
        "Requests from the proxy, the forwarding port or the reader port that needed no second hop.",
        |s| in_cluster(s, s.stats.unforwarded),
    ),
    Metric::counter(
        "forward_retries",
        Number,
        "Times that a forwarded request was sent again after a refusal or a lost link.",
        |s| in_cluster(s, s.stats.forward_retries),
    ),
    Metric::counter(
        "forward_failures",
        Number,
        "Forwarded requests that failed because no node accepted them.",
        |s| in_cluster(s, s.stats.forward_failures),
    ),
    Metric::counter(
        "forward_unknown_outcomes",
        Number,
        "Forwarded writes without a reply that were answered with UNCERTAIN or closed their client.",
        |s| in_cluster(s, s.stats.forward_unknown_outcomes),
    ),
    Metric::counter(
        "forward_link_errors",
        Number,
        "Forwarding links that broke, timed out or could not be opened.",
        |s| in_cluster(s, s.stats.forward_link_errors),
    ),
];

fn in_cluster(snapshot: &Snapshot<'_>, count: u64) -> Value {
    if snapshot.server.cluster.is_on() { Count(count) } else { Absent }
}
