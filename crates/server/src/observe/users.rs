//! Metrics for each user: its connections and requests, and what its limits did to them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use larder_base::sort::CompactSort;

use crate::client::usage::Usage;
use crate::config::user_limits::escape;
use crate::observe::metric::Unit::{Microseconds, Number};
use crate::observe::metric::Value::{self, Count};
use crate::observe::metric::{Column, Layout, Table};
use crate::observe::snapshot::Snapshot;

/// The most users that are listed, so that a scrape stays small.
const LISTED_MAX: usize = 1000;

/// A user that has limits, or has had a connection.
pub struct ActiveUser {
    name: Vec<u8>,
    usage: Arc<Usage>,
}

fn active_users(snapshot: &Snapshot<'_>) -> Vec<ActiveUser> {
    let mut all = snapshot.server.users.usages();
    all.compact_sort_by_key(|(_, usage)| usage.limits().is_none());
    all.into_iter().take(LISTED_MAX).map(|(name, usage)| ActiveUser { name, usage }).collect()
}

/// The name as it is, unless it is no printable text.
fn label(name: &[u8]) -> String {
    let text = std::str::from_utf8(name).ok().filter(|text| !text.contains(char::is_control));
    text.map_or_else(|| escape(name), str::to_owned)
}

fn count(counter: &AtomicU64) -> Value {
    Count(counter.load(Ordering::Relaxed))
}

/// The figures of the users, those with limits first.
pub const USERS: Table<ActiveUser> = Table {
    items: active_users,
    labels: |user| vec![("user", label(&user.name))],
    line: |user| format!("userstat_{}", escape(&user.name)),
    layout: Layout::Fields,
    columns: &[
        (
            "connections",
            Column::gauge("user_connections", Number, "Open connections of the user.", |user| {
                Count(user.usage.connections().into())
            }),
        ),
        (
            "requests",
            Column::counter(
                "user_requests",
                Number,
                "Requests of the user's clients that this node has answered or forwarded.",
                |user| count(&user.usage.requests),
            ),
        ),
        (
            "rejected_requests",
            Column::counter(
                "user_rejected_requests",
                Number,
                "Requests of the user that were refused before they ran.",
                |user| count(&user.usage.rejected_requests),
            ),
        ),
        (
            "rejected_connections",
            Column::counter(
                "user_rejected_connections",
                Number,
                "Connections that the user's max-connections has refused.",
                |user| count(&user.usage.rejected_connections),
            ),
        ),
        (
            "throttled_usec",
            Column::counter(
                "user_throttled",
                Microseconds,
                "Time that the user's connections have waited for its max-rate, added up.",
                |user| Count(user.usage.throttled_nanos.load(Ordering::Relaxed) / 1000),
            ),
        ),
        (
            "max_connections",
            Column::gauge(
                "user_max_connections",
                Number,
                "The user's limit on connections; 0 = none.",
                |user| Count(user.usage.limits().max_connections.into()),
            ),
        ),
        (
            "max_rate",
            Column::gauge(
                "user_max_rate",
                Number,
                "The user's limit on requests a second; 0 = none.",
                |user| Count(user.usage.limits().max_rate.into()),
            ),
        ),
    ],
};
