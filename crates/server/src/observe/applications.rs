//! The proxies that are connected to this node, and the applications that are in trouble.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::client::trunk::Trunk;
use crate::config::user_limits::escape;
use crate::observe::metric::Unit::Number;
use crate::observe::metric::Value::{self, Absent, Count};
use crate::observe::metric::{Column, Layout, Metric, Table};
use crate::observe::snapshot::Snapshot;
use crate::system::clock::now;
use crate::telemetry::troubles::Troubles;

/// A proxy counts as silent during this part of its silence. A machine that is taken away cannot say goodbye, and TCP may take hours
/// to notice.
const SILENT_MS: std::ops::Range<i64> = 5000..300_000;
/// A proxy that is heard needs only a moment for a new connection, or one pause after a refusal.
const STRANDED_MS: i64 = 6000;
/// A line of INFO names at most so many.
const NAMED_MAX: usize = 10;

/// They are part of `INFO clients`.
pub const COUNTS: &[Metric] = &[
    Metric::gauge("proxy_trunks", Number, "Connections of `larder proxy`.", |s| {
        Count(s.server.node.connected.proxies.lock().len() as u64)
    }),
    Metric::gauge(
        "silent_proxies",
        Number,
        "Proxies that have fallen silent in the last five minutes without closing their connections.",
        |s| Value::of(silent(s).len()),
    ),
    Metric::text("silent_proxies_names", "Those proxies, as name@address.", |s| listed(silent(s))),
    Metric::gauge(
        "stranded_proxies",
        Number,
        "Proxies that are connected, but have failed to connect again after a change of their user or of the certificates.",
        |s| Value::of(stranded(s).len()),
    ),
    Metric::text("stranded_proxies_names", "Those proxies, as name@address.", |s| {
        listed(stranded(s))
    }),
    Metric::gauge(
        "refused_applications",
        Number,
        "Pairs of user and address whose logins have been refused for ten seconds or more.",
        |s| Value::of(s.server.users.refused.lasting().len()),
    ),
    Metric::text(
        "refused_applications_names",
        "Those pairs, as user@address. All names that no user has count as (unknown).",
        |s| named(&s.server.users.refused),
    ),
    Metric::gauge(
        "failing_applications",
        Number,
        "Pairs of user and address that have got at least 100 errors in ten seconds or more, without a pause of two seconds.",
        |s| Value::of(s.server.users.failing.lasting().len()),
    ),
    Metric::text("failing_applications_names", "Those pairs, as user@address.", |s| {
        named(&s.server.users.failing)
    }),
];

/// What the trunks of one proxy say together.
#[derive(Default)]
pub struct Proxy {
    clients: usize,
    is_heard: bool,
    /// The time since its last sign of life.
    silent_ms: Option<i64>,
    owes_dial: bool,
    /// It has owed the dial for too long.
    is_stranded: bool,
}

/// Each proxy that answers, as `name@address`.
pub const PROXIES: Table<(String, Proxy)> = Table {
    items: |snapshot| proxies(snapshot).into_iter().filter(|(_, it)| it.is_heard).collect(),
    labels: |(name, _)| vec![("proxy", name.clone())],
    line: |(name, _)| format!("proxy_{name}"),
    layout: Layout::Fields,
    columns: &[
        (
            "clients",
            Column::gauge(
                "proxy_clients",
                Number,
                "The proxy's clients on this node.",
                |(_, it)| Value::of(it.clients),
            ),
        ),
        (
            "owes_dial",
            Column::gauge(
                "proxy_owes_dial",
                Number,
                "1 if it has not connected again since CLIENT REDIAL or a change of the certificates.",
                |(_, it)| Value::flag(it.owes_dial),
            ),
        ),
    ],
};

/// An address without its port.
pub fn host_text(host: Option<IpAddr>) -> String {
    host.map_or_else(|| "localhost".to_owned(), |it| it.to_string())
}

/// The proxy at the other end of a trunk, as `name@address`.
pub fn proxy_name(trunk: &Trunk) -> String {
    let host = host_text(trunk.socket.peer().host());
    escape(&[trunk.proxy.as_deref().unwrap_or_default(), b"@", host.as_bytes()].concat())
}

fn proxies(snapshot: &Snapshot<'_>) -> BTreeMap<String, Proxy> {
    let mut all = BTreeMap::<String, Proxy>::new();
    let (node, now) = (&snapshot.server.node, now());
    let round = node.dial_round();
    for trunk in node.connected.proxies.lock().values() {
        let proxy = all.entry(proxy_name(trunk)).or_default();
        let silent_ms = trunk.pings(|it| it.heard()).map(|at| now.since(at));
        proxy.silent_ms = proxy.silent_ms.into_iter().chain(silent_ms).min();
        if trunk.pings(|it| it.is_heard(now)) {
            proxy.is_heard = true;
            proxy.clients += trunk.client_count();
            if trunk.is_upgraded() {
                let dial = trunk.last_dial.lock();
                proxy.owes_dial |= dial.round != round;
                proxy.is_stranded |= dial.owed_since.is_some_and(|at| now.since(at) > STRANDED_MS);
            }
        }
    }
    all
}

fn silent(snapshot: &Snapshot<'_>) -> Vec<String> {
    let is_silent = |it: &Proxy| it.silent_ms.is_some_and(|ms| SILENT_MS.contains(&ms));
    proxies(snapshot).into_iter().filter(|(_, it)| is_silent(it)).map(|(name, _)| name).collect()
}

fn stranded(snapshot: &Snapshot<'_>) -> Vec<String> {
    proxies(snapshot).into_iter().filter(|(_, it)| it.is_stranded).map(|(name, _)| name).collect()
}

fn named(troubles: &Troubles) -> Value {
    let name = |(user, host): (Option<Vec<u8>>, _)| {
        format!(
            "{}@{}",
            user.map_or_else(|| "(unknown)".to_owned(), |it| escape(&it)),
            host_text(host)
        )
    };
    listed(troubles.lasting().into_iter().map(name).collect())
}

fn listed(mut names: Vec<String>) -> Value {
    if names.len() > NAMED_MAX {
        names.splice(NAMED_MAX.., ["...".to_owned()]);
    }
    if names.is_empty() { Absent } else { Value::Text(names.join(",")) }
}
