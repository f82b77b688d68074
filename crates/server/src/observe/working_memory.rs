//! The metrics of working memory: its budget, and one row for each account.

use std::sync::atomic::Ordering::Relaxed;

use crate::observe::metric::Unit::{Bytes, Number};
use crate::observe::metric::{Metric, Value};
use crate::observe::snapshot::Snapshot;
use crate::working_memory::Account;

/// These rows are part of the section Memory.
pub const WORKING_MEMORY: &[Metric] = &[
    Metric::gauge("working_memory", Bytes, "Bytes that grow with load and are not data.", |s| {
        Value::of(s.server.node.ledger.total())
    }),
    Metric::gauge(
        "working_memory_limit",
        Bytes,
        "The budget for working_memory; 0 if there is none.",
        |s| Value::of(s.server.node.ledger.budget().unwrap_or(0)),
    ),
    Metric::counter(
        "working_memory_waits",
        Number,
        "Times that a client waited for working memory.",
        |s| Value::Count(s.server.node.ledger.waits.load(Relaxed)),
    ),
    Metric::counter(
        "working_memory_disconnections",
        Number,
        "Clients that were closed to keep the budget.",
        |s| Value::Count(s.stats.closed_for_memory),
    ),
    Metric::gauge(
        "mem_working_requests",
        Bytes,
        "Bytes of requests that have not run, and of queued transactions.",
        |s| of(s, Account::Requests),
    ),
    Metric::gauge(
        "mem_working_replies",
        Bytes,
        "Bytes of unsent replies, and of the deleted values that they keep alive.",
        |s| of(s, Account::Replies),
    ),
    Metric::gauge(
        "mem_working_messages",
        Bytes,
        "Bytes of unsent output of subscribers, monitors and tracking clients.",
        |s| of(s, Account::Messages),
    ),
    Metric::gauge(
        "mem_working_connections",
        Bytes,
        "Bytes of the state of connections: TLS, subscriptions and watched keys.",
        |s| of(s, Account::Connections),
    ),
    Metric::gauge(
        "mem_working_transit",
        Bytes,
        "Bytes of messages on their way to a worker or to another node.",
        |s| of(s, Account::Transit),
    ),
    Metric::gauge("mem_working_workers", Bytes, "Bytes of the buffers of the workers.", |s| {
        of(s, Account::Workers)
    }),
    Metric::gauge(
        "mem_working_tracking",
        Bytes,
        "Bytes of the table of the keys that clients cache.",
        |s| of(s, Account::Tracking),
    ),
    Metric::gauge(
        "mem_working_scripts",
        Bytes,
        "Bytes of interpreters, and of the scripts that EVAL has cached.",
        |s| of(s, Account::Scripts),
    ),
    Metric::gauge(
        "mem_working_tls_sessions",
        Bytes,
        "Bytes of TLS sessions that can be resumed.",
        |s| of(s, Account::TlsSessions),
    ),
    Metric::gauge("mem_working_cursors", Bytes, "Bytes of the rows of search cursors.", |s| {
        of(s, Account::Cursors)
    }),
    Metric::gauge(
        "mem_working_storage",
        Bytes,
        "Bytes of values on their way to or from the storage tier.",
        |s| of(s, Account::Storage),
    ),
    Metric::gauge(
        "mem_working_key_history",
        Bytes,
        "Bytes of the records of removed keys and of misses.",
        |s| of(s, Account::KeyHistory),
    ),
    Metric::gauge(
        "mem_working_observers",
        Bytes,
        "Bytes of the HTTP port, and of the samples behind the status page and KEYSTATS.",
        |s| of(s, Account::Observers),
    ),
    Metric::gauge(
        "mem_working_changed_keys",
        Bytes,
        "Bytes of the list of changed keys for replicas.",
        |s| of(s, Account::ChangedKeys),
    ),
    Metric::gauge(
        "mem_working_backlog",
        Bytes,
        "Bytes by which the replication backlog has grown beyond repl-backlog-size.",
        |s| Value::of(grown_backlog(s)),
    ),
    Metric::gauge(
        "mem_working_journal",
        Bytes,
        "Bytes of writes that replicas or the AOF have yet to take.",
        |s| Value::of(s.server.node.ledger.of(Account::Journal).saturating_sub(grown_backlog(s))),
    ),
    Metric::gauge(
        "mem_working_snapshots",
        Bytes,
        "Bytes of the old values and buffers of snapshots.",
        |s| of(s, Account::Snapshots),
    ),
];

/// The journal's account includes it.
fn grown_backlog(snapshot: &Snapshot<'_>) -> usize {
    let grown = snapshot.memory.backlog.saturating_sub(snapshot.options.repl_backlog_size);
    grown.min(snapshot.server.node.ledger.of(Account::Journal))
}

fn of(snapshot: &Snapshot<'_>, account: Account) -> Value {
    Value::of(snapshot.server.node.ledger.of(account))
}
