//! The thread that probes the workers, and whether a supervisor should restart this process.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use larder_cluster::routing::Role;

use super::Server;
use crate::node::stalls::Prober;
use crate::system::clock::{Instant, now};
use crate::system::log::warning;
use crate::system::supervisor::Supervisor;
use crate::system::threads;

/// A worker that is stuck for so long is not expected to go on.
const HOPELESS_MS: i64 = 60_000;
/// The time between two looks at a late worker.
const SAMPLE: Duration = Duration::from_millis(100);
const PERIOD_MAX: Duration = Duration::from_secs(2);

/// For how long a worker has been stuck, if that is a node timeout or more.
pub fn stuck_ms(server: &Server) -> Option<i64> {
    let timeout = server.node.config().cluster_node_timeout;
    let lasted = server.node.stalls.of_workers()?.lasted_ms;
    (lasted.unsigned_abs() >= timeout && !server.node.is_stopping()).then_some(lasted)
}

/// Whether this primary is stuck and has lost its lease. Its routing table may not say so, because the bus waits for every
/// worker before a pause or a change of its role.
pub fn is_stuck_without_lease(server: &Server) -> bool {
    stuck_ms(server).is_some()
        && !server.replication.is_replica()
        && !server.cluster.is_before_deadline(now())
}

/// Whether a restart would help, and would lose nothing: another node leads this shard, or the AOF is complete.
pub fn needs_restart(server: &Server) -> bool {
    let is_led_elsewhere = || {
        server.replication.is_replica()
            || server.cluster.is_on() && server.cluster.newest_table().role != Role::Primary
    };
    let has_aof = || server.durability.durable().is_some() && !server.durability.gate.is_failing();
    stuck_ms(server) >= Some(HOPELESS_MS) && (is_led_elsewhere() || has_aof())
}

/// Starts the thread, unless no cluster, probe or watchdog could act on its findings. The workers must be running.
///
/// # Errors
/// The system has no thread.
pub fn start(server: &Arc<Server>, supervisor: Supervisor) -> io::Result<()> {
    let watchdog = supervisor.watchdog_period();
    if !server.cluster.is_on() && server.node.config().http_port == 0 && watchdog.is_none() {
        return Ok(());
    }
    let server = Arc::clone(server);
    threads::spawn("probe", move || probe(&server, supervisor, watchdog)).map(drop)
}

/// Runs until the process ends, because the watchdog also watches a long shutdown.
fn probe(server: &Server, supervisor: Supervisor, watchdog: Option<Duration>) {
    let (mut prober, mut elapsed, mut was_stuck) =
        (Prober::new(&server.node), Duration::ZERO, false);
    loop {
        let loaded = server.durability.load_progress.figures().loaded;
        let is_late = !server.node.is_stopping() && prober.round(&server.node, elapsed, loaded);
        let stuck = stuck_ms(server);
        match (std::mem::replace(&mut was_stuck, stuck.is_some()), stuck) {
            (false, Some(ms)) => warning(&format!("A worker has not answered for {ms} ms.")),
            (true, None) => warning("All workers answer again."),
            (true, Some(_)) | (false, None) => {}
        }
        if watchdog.is_some() && !needs_restart(server) {
            supervisor.feed_watchdog();
        }
        let timeout = Duration::from_millis(server.node.config().cluster_node_timeout);
        let period = (timeout / 8).min(watchdog.unwrap_or(PERIOD_MAX)).clamp(SAMPLE, PERIOD_MAX);
        let (began, pause) = (Instant::now(), if is_late { SAMPLE } else { period });
        if is_late || watchdog.is_some_and(|it| it < PERIOD_MAX) {
            server.node.calm.stir();
        }
        let longest = server.node.calm.pause(pause);
        server.node.calm.sleep(pause, pause);
        // A pause of the whole process is no fault of a worker.
        elapsed = began.elapsed().min(2 * longest);
    }
}
