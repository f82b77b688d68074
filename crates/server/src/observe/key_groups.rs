//! How much `key-groups` keeps, and the thread that measures it.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use larder_store::eviction::census::{Census, KeptTotals};

use crate::node::chores;
use crate::observe::metric::Metric;
use crate::observe::metric::Unit::{Bytes, Number};
use crate::observe::metric::Value::Count;
use crate::server::Server;

const STEP_PAUSE: Duration = Duration::from_millis(100);
const WALK_PAUSE: Duration = Duration::from_secs(1);

/// Starts the thread, which ends with the server.
///
/// # Errors
/// If the system has no thread.
pub fn start(server: &Arc<Server>) -> io::Result<()> {
    let (mut census, mut rules, mut due) = (Census::default(), None, Instant::now());
    chores::start("census", STEP_PAUSE, server, move |server| {
        let engine = &server.node.engine;
        if rules != engine.settings.kept {
            (census, rules, due) =
                (Census::default(), engine.settings.kept.clone(), Instant::now());
        }
        let totals = match &rules {
            None => Some(KeptTotals::default()),
            Some(_) if Instant::now() < due => None,
            Some(kept) => census.step(&engine.keyspace, kept),
        };
        if let Some(totals) = totals {
            *server.node.evictions.kept.lock() = totals;
            due = Instant::now() + WALK_PAUSE;
        }
    })
}

fn totals(server: &Server) -> KeptTotals {
    *server.node.evictions.kept.lock()
}

/// They are part of `INFO memory`.
pub const KEPT: &[Metric] = &[
    Metric::gauge(
        "kept_keys",
        Number,
        "Keys that key-groups exempts from eviction, as last counted.",
        |s| Count(totals(s.server).keys),
    ),
    Metric::gauge(
        "kept_keys_with_ttl",
        Number,
        "Keys that are exempt from eviction and have a TTL.",
        |s| Count(totals(s.server).volatile_keys),
    ),
    Metric::gauge(
        "kept_data",
        Bytes,
        "The size of the keys that are exempt from eviction, in memory and in the storage tier.",
        |s| Count(totals(s.server).bytes),
    ),
    Metric::gauge(
        "kept_data_with_ttl",
        Bytes,
        "The size of the keys that are exempt from eviction and have a TTL.",
        |s| Count(totals(s.server).volatile_bytes),
    ),
];
