//! The proxies that are connected to this node.

use std::collections::BTreeMap;

use larder_net::PeerAddr;

use crate::config::user_limits::escape;
use crate::observe::metric::Unit::Number;
use crate::observe::metric::Value::Count;
use crate::observe::metric::{Column, Layout, Metric, Table};
use crate::observe::snapshot::Snapshot;
use crate::system::clock::now;

/// They are part of `INFO clients`.
pub const COUNTS: &[Metric] =
    &[Metric::gauge("proxy_trunks", Number, "Connections of `larder proxy`.", |s| {
        Count(s.server.node.connected.proxies.lock().len() as u64)
    })];

/// Each proxy as `name@address`, with the number of its clients here.
pub const PROXIES: Table<(String, usize)> = Table {
    items: proxies,
    labels: |(name, _)| vec![("proxy", name.clone())],
    line: |(name, _)| format!("proxy_{name}"),
    layout: Layout::Fields,
    columns: &[(
        "clients",
        Column::gauge(
            "proxy_clients",
            Number,
            "The proxy's clients on this node.",
            |(_, count)| Count(*count as u64),
        ),
    )],
};

fn proxies(snapshot: &Snapshot<'_>) -> Vec<(String, usize)> {
    let mut counts = BTreeMap::new();
    let trunks = snapshot.server.node.connected.proxies.lock();
    for trunk in trunks.values().filter(|trunk| trunk.pings(|it| it.is_heard(now()))) {
        let host = match trunk.socket.peer() {
            PeerAddr::Tcp(address) => address.ip().to_canonical().to_string(),
            PeerAddr::Unix(_) => "localhost".to_owned(),
        };
        let name = [trunk.proxy.as_deref().unwrap_or_default(), b"@", host.as_bytes()].concat();
        *counts.entry(escape(&name)).or_default() += trunk.client_count();
    }
    counts.into_iter().collect()
}
