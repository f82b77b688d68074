//! The metrics from which `larder cluster status` learns that a node needs a restart or new certificates.

use crate::observe::metric::Unit::{Flag, Seconds};
use crate::observe::metric::Value::{Absent, Count};
use crate::observe::metric::{Metric, Value};
use crate::observe::snapshot::Snapshot;
use crate::system::clock::time_of_day;

/// The rows.
pub const UPKEEP: &[Metric] = &[
    Metric::gauge(
        "executable_replaced",
        Flag,
        "Whether the program's file was replaced or deleted after this process started.",
        |_| Value::flag(is_replaced()),
    ),
    Metric::gauge(
        "tls_expires_in_seconds",
        Seconds,
        "The time until the first of the certificates in use expires, if there are any.",
        |s| seconds_left(s).map_or(Absent, Count),
    ),
];

/// Linux marks the link of a program that has lost its name. Reading the link touches no disk.
fn is_replaced() -> bool {
    let link = std::fs::read_link("/proc/self/exe").unwrap_or_default();
    link.as_os_str().as_encoded_bytes().ends_with(b" (deleted)")
}

fn seconds_left(snapshot: &Snapshot<'_>) -> Option<u64> {
    let tls = snapshot.server.node.certificates.current()?;
    let all = tls.expiries();
    let ends = [&all.own, &all.towards_servers, &all.authority].into_iter().flatten();
    let left = ends.map(|it| it.until).min()?.duration_since(time_of_day()).unwrap_or_default();
    Some(left.as_secs())
}
