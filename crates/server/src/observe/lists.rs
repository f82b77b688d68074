//! Metrics with labels: one table each for listeners, commands, errors, databases, certificates and eviction policies.

use std::time::Duration;

use larder_store::DbIndex;

use crate::node::evictions::Evicted;
use crate::observe::metric::Unit::{Microseconds, Milliseconds, Number, Seconds};
use crate::observe::metric::Value::{
    self, Count, Decimal, Distribution, Signed, Text, Texts, Word,
};
use crate::observe::metric::{Column, Layout, Table};
use crate::observe::snapshot::Snapshot;
use crate::telemetry::stats::CommandStats;

/// A port on which clients are accepted.
pub struct Listener {
    number: usize,
    name: &'static str,
    hosts: Vec<String>,
    port: u16,
}

/// The plain TCP listener.
pub const LISTENERS: Table<Listener> = Table {
    items: |s| {
        vec![Listener {
            number: 0,
            name: "tcp",
            hosts: s.options.bind.clone(),
            port: s.options.port,
        }]
    },
    labels: |listener| vec![("listener", listener.name.to_owned())],
    line: |listener| format!("listener{}", listener.number),
    layout: Layout::Fields,
    columns: &[
        ("name", Column::text("listener_name", "The kind of listener.", |l| Word(l.name))),
        (
            "bind",
            Column::text("listener_bind", "The addresses of the listener.", |l| {
                Texts(l.hosts.clone())
            }),
        ),
        (
            "port",
            Column::gauge("listener_port", Number, "The port of the listener.", |l| {
                Count(l.port.into())
            }),
        ),
    ],
};

/// A command or subcommand that ran or was rejected.
pub struct UsedCommand {
    name: String,
    stats: CommandStats,
}

fn used_commands(snapshot: &Snapshot<'_>) -> Vec<UsedCommand> {
    let with_stats = |(name, number): &(String, usize)| {
        Some(UsedCommand { stats: snapshot.commands().get(*number)?.clone(), name: name.clone() })
    };
    snapshot.server.node.engine.registry.rows().iter().filter_map(with_stats).collect()
}

fn timed_commands(snapshot: &Snapshot<'_>) -> Vec<UsedCommand> {
    if !snapshot.options.latency_tracking {
        return Vec::new();
    }
    used_commands(snapshot).into_iter().filter(|command| command.stats.calls > 0).collect()
}

/// Calls and time by command.
pub const COMMANDS: Table<UsedCommand> = Table {
    items: used_commands,
    labels: |command| vec![("command", command.name.clone())],
    line: |command| format!("cmdstat_{}", command.name),
    layout: Layout::Fields,
    columns: &[
        (
            "calls",
            Column::counter("command_calls", Number, "Completed calls.", |c| Count(c.stats.calls)),
        ),
        (
            "usec",
            Column::counter("command_time", Microseconds, "Time of all calls.", |c| {
                Count(c.stats.nanos / 1000)
            }),
        ),
        (
            "usec_per_call",
            Column::gauge("command_mean_time", Microseconds, "Mean time of a call.", |c| {
                Decimal(c.stats.nanos as f64 / 1e3 / c.stats.calls.max(1) as f64, 2)
            }),
        ),
        (
            "rejected_calls",
            Column::counter(
                "command_rejected_calls",
                Number,
                "Requests that were refused before they ran.",
                |c| Count(c.stats.rejected),
            ),
        ),
        (
            "failed_calls",
            Column::counter("command_failed_calls", Number, "Calls that returned an error.", |c| {
                Count(c.stats.failed)
            }),
        ),
    ],
};

/// The distribution of run times by command, while `latency-tracking` is on.
pub const LATENCIES: Table<UsedCommand> = Table {
    items: timed_commands,
    labels: COMMANDS.labels,
    line: |command| format!("latency_percentiles_usec_{}", command.name),
    layout: Layout::Fields,
    columns: &[(
        "p",
        Column::histogram("command_latency", Microseconds, "Run times of calls.", |c| {
            Distribution(Box::new(c.stats.took.clone()))
        }),
    )],
};

/// Error replies by their first word.
pub const ERRORS: Table<(String, u64)> = Table {
    items: |s| s.server.errors.lock().clone().into_iter().collect(),
    labels: |(code, _)| vec![("error", code.clone())],
    // Scripts choose their own codes, and these characters structure INFO.
    line: |(code, _)| format!("errorstat_{}", code.replace([':', '#'], "_")),
    layout: Layout::Fields,
    columns: &[(
        "count",
        Column::counter("error_replies", Number, "Error replies with this code.", |(_, count)| {
            Count(*count)
        }),
    )],
};

/// A database that has keys.
pub struct Database {
    number: usize,
    keys: usize,
    expires: usize,
    mean_ttl_ms: i64,
    expiring_hashes: usize,
}

fn databases(snapshot: &Snapshot<'_>) -> Vec<Database> {
    let recent = |db, expires| {
        snapshot.server.mean_ttls.get(db, expires, snapshot.now, || mean_ttl_ms(snapshot, db))
    };
    let database = |(db, keys, expires): &(DbIndex, usize, usize)| Database {
        number: db.0.into(),
        keys: *keys,
        expires: *expires,
        mean_ttl_ms: if *expires > 0 { recent(*db, *expires) } else { 0 },
        expiring_hashes: snapshot.server.node.engine.keyspace.expiring_hashes(*db),
    };
    snapshot.databases.iter().map(database).collect()
}

/// Keys by database.
pub const DATABASES: Table<Database> = Table {
    items: databases,
    labels: |db| vec![("db", db.number.to_string())],
    line: |db| format!("db{}", db.number),
    layout: Layout::Fields,
    columns: &[
        ("keys", Column::gauge("db_keys", Number, "Keys.", |db| Value::of(db.keys))),
        (
            "expires",
            Column::gauge("db_keys_expiring", Number, "Keys with a TTL.", |db| {
                Value::of(db.expires)
            }),
        ),
        (
            "avg_ttl",
            Column::gauge("db_avg_ttl", Milliseconds, "The mean TTL of a sample of keys.", |db| {
                Signed(db.mean_ttl_ms)
            }),
        ),
        (
            "subexpiry",
            Column::gauge(
                "db_hashes_expiring",
                Number,
                "Hashes that have fields with a TTL.",
                |db| Value::of(db.expiring_hashes),
            ),
        ),
    ],
};

/// Estimates the mean TTL in milliseconds from a few keys. Slots that a long command holds are left out.
fn mean_ttl_ms(snapshot: &Snapshot<'_>, db: DbIndex) -> i64 {
    /// The most slots that are sampled.
    const SLOTS: usize = 512;
    /// A sample of this size is enough.
    const ENOUGH: i64 = 512;
    /// The most keys that are sampled in one slot.
    const KEYS: usize = 64;
    let server = snapshot.server;
    let (mut sum, mut count) = (0i64, 0i64);
    let mut patience: fn() -> Duration = || Duration::from_millis(1);
    let slots = server.node.engine.keyspace.occupied_slots(db);
    let step = slots.len().div_ceil(SLOTS).max(1);
    for slot in slots.into_iter().step_by(step) {
        let mut view =
            server.node.engine.keyspace.view_none(&server.node.engine.settings, db, snapshot.now);
        view.limit_wait(patience);
        view.lock_slots(&[slot]);
        if view.has_given_up() {
            // The same command may hold many more slots.
            patience = || Duration::ZERO;
            continue;
        }
        for deadline in view.deadlines(slot, KEYS) {
            sum = sum.saturating_add(deadline.since(snapshot.now).max(0));
            count += 1;
        }
        if count >= ENOUGH {
            break;
        }
    }
    if count == 0 { 0 } else { sum / count }
}

/// One of the three uses of a certificate, whether one is loaded or not.
pub struct Certificate {
    role: &'static str,
    serial: String,
    valid_for: Duration,
}

fn certificates(snapshot: &Snapshot<'_>) -> Vec<Certificate> {
    let tls = snapshot.server.node.certificates.current();
    let all = tls.map(|tls| tls.expiries().clone()).unwrap_or_default();
    let roles = [("server", all.own), ("client", all.towards_servers), ("ca", all.authority)];
    let certificates = roles.map(|(role, expiry)| match expiry {
        Some(expiry) => {
            // An expired certificate has no time left.
            let valid_for = expiry
                .until
                .duration_since(crate::system::clock::time_of_day())
                .unwrap_or_default();
            Certificate { role, serial: expiry.serial, valid_for }
        }
        None => Certificate { role, serial: "none".to_owned(), valid_for: Duration::ZERO },
    });
    certificates.into()
}

/// The certificates in use. INFO has Valkey's names for them.
pub const CERTIFICATES: Table<Certificate> = Table {
    items: certificates,
    labels: |certificate| vec![("certificate", certificate.role.to_owned())],
    line: |certificate| format!("tls_{}_cert_", certificate.role),
    layout: Layout::Lines,
    columns: &[
        (
            "serial",
            Column::text(
                "tls_cert_serial",
                "The serial number of the certificate, or none.",
                |c| Text(c.serial.clone()),
            ),
        ),
        (
            "expires_in_seconds",
            Column::gauge(
                "tls_cert_expires_in",
                Seconds,
                "Time until the certificate expires.",
                |c| Count(c.valid_for.as_secs()),
            ),
        ),
    ],
};

/// Evictions by policy.
pub const EVICTIONS: Table<Evicted> = Table {
    items: |s| s.server.node.evictions.by_policy(),
    labels: |evicted| vec![("policy", evicted.policy.to_owned())],
    line: |evicted| format!("evicted_{}", evicted.policy.replace('-', "_")),
    layout: Layout::Fields,
    columns: &[
        (
            "keys",
            Column::counter("policy_evicted_keys", Number, "Keys that the policy evicted.", |e| {
                Count(e.count)
            }),
        ),
        (
            "idle_ms_p50",
            Column::gauge(
                "policy_evicted_idle_p50",
                Milliseconds,
                "The median idle time of evicted keys.",
                |e| Count(e.ages_ms[0]),
            ),
        ),
        (
            "idle_ms_p99",
            Column::gauge(
                "policy_evicted_idle_p99",
                Milliseconds,
                "The 99th percentile of the idle time of evicted keys.",
                |e| Count(e.ages_ms[1]),
            ),
        ),
    ],
};
