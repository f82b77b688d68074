//! What replication does at start-up, on its timer and at shutdown.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::time::Millis;
use larder_cluster::replication::LAG_MS_MAX;
use larder_engine::restrictions::Restriction;

use super::history::forget_history;
use super::host::ReplicationHost;
use super::primary::Primary;
use super::{failover, own_deadlines, primary_link, roles};
use crate::durability::aof_log::wake_waiting;
use crate::durability::data_folder;
use crate::system::clock::{now, uptime_ms};

/// Bytes of a sign of life.
pub(super) const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

/// Says whom this server is to follow, from the first moment on: nothing is followed yet, but a client that asks while the data is
/// loaded must not take it for a primary.
pub fn prepare(server: &dyn ReplicationHost) {
    let config = server.node().config();
    let primary = config.replicaof.clone().map(|(host, port)| Primary { host, port });
    server.replication().state().primary = primary;
    server.replication().refresh(&config);
    server.refresh_pause();
}

/// Takes the configured role once the data is loaded. No client is served before that.
///
/// # Errors
/// If there is no thread to be had.
pub fn begin(server: &Arc<dyn ReplicationHost>) -> std::io::Result<()> {
    server.node().exclusively(|states| {
        // As yet it was said and not done.
        let primary = server.replication().state().primary.take();
        if let Some(primary) = primary {
            let database = server.engine().journal.database();
            roles::follow(&**server, states, primary, false);
            if let Some(database) = database {
                // The stream goes on where the file ended.
                server.engine().journal.append_raw(database, &[]);
            }
        }
        server.engine().keyspace.begin_history(crate::system::clock::now());
        server.engine().restrictions.set(Restriction::Loading, false);
        server.refresh_pause();
    });
    primary_link::start(server)
}

/// What replication does by the clock: to be called about ten times a second, with no lock held.
pub fn tick(server: &dyn ReplicationHost) {
    let replication = server.replication();
    review_replicas(server);
    note_needs_sync(server);
    let only = server.node().exclusive.lock();
    // Read under the lock: nobody sets another meanwhile.
    let (config, now) = (server.node().config(), now());
    replication.refresh(&config);
    drop(only);
    replication.waits.check(server);
    replication.review_pacing(server.node());
    if server.engine().restrictions.has(Restriction::Paused) {
        // One that is over ends, whether anybody asks or not.
        server.is_paused(false, now);
    }
    own_deadlines::tick(server, now);
    failover::tick(server, now);
    let (follows, now) = (replication.is_replica(), uptime_ms());
    let count = replication.replicas.len();
    if count > 0 {
        replication.alone_since.store(now.0, Ordering::Relaxed);
        let period = i64::from(config.repl_ping_replica_period) * 1000;
        let last = replication.pinged.load(Ordering::Relaxed);
        let is_due = now.0 - last >= period;
        // Nothing is added to a history that is about to be handed over.
        if !follows && is_due && !replication.failover.is_running() {
            replication.pinged.store(now.0, Ordering::Relaxed);
            ping(server);
        }
        return;
    }
    // The first of them hears the first sign of life a period after it came.
    replication.pinged.store(now.0, Ordering::Relaxed);
    if !follows
        && !server.durability().gate.awaits_replicas()
        && replication.kept.load(Ordering::Relaxed)
        && config.repl_backlog_ttl > 0
    {
        let alone = now.since(Millis(replication.alone_since.load(Ordering::Relaxed))) / 1000;
        if u64::try_from(alone).unwrap_or(0) >= config.repl_backlog_ttl {
            forget_history(server);
        }
    }
}

/// Lets the next start know whether this replica has diverged. It may wait for the disk, so no lock may be held.
pub fn note_needs_sync(server: &dyn ReplicationHost) {
    let differs = server.replication().state().differs;
    data_folder::note_needs_sync(server, differs);
}

/// Finds the replicas that are in sync, and lets them stand in for the fsync if that is configured.
fn review_replicas(server: &dyn ReplicationHost) {
    let (replication, durability, node) =
        (server.replication(), server.durability(), server.node());
    let (follows, moment, end) = (replication.is_replica(), now(), node.engine.journal.end());
    let mut in_sync = replication.in_sync.lock();
    if follows {
        in_sync.note_following(end);
    }
    let time_left = in_sync.review(&replication.replicas, end, uptime_ms());
    drop(in_sync);
    // The replicas' disks may hang too, and then a write would not even survive the end of the processes.
    let time_left = time_left.filter(|_| durability.aof.hangs_ms().is_none());
    // A replica shows only writes that its primary has too.
    let time_left = if follows { Some(LAG_MS_MAX) } else { time_left };
    let time_left = time_left.filter(|_| node.config().aof_rely_on_replicas);
    let until = time_left.map_or(Millis(0), |ms| moment.saturating_add(ms));
    if durability.gate.rely_on_replica_until(until) {
        wake_waiting(node, &durability.gate);
    }
    let is_backlog_full = durability.log_lags(&node.engine.journal) || node.are_writes_waiting();
    durability.aof.syncs.set_awaited(time_left.is_none() || is_backlog_full);
}

pub(super) fn ping(server: &dyn ReplicationHost) {
    let node = server.node();
    // The lock keeps the role and the journal's mode as they are. Entering the section would wait for long work, and hold back more.
    let only = node.exclusive.lock();
    // The data may have been saved for the end meanwhile: who has more than the file could not go on behind it.
    let ends = node.stopping.load(Ordering::Acquire);
    // The winner of a planned failover would miss it, and the other nodes would then need a full sync.
    let is_final = server.cluster_pauses_writes(now());
    if node.engine.journal.records_effects() && !ends && !is_final {
        node.engine.journal.append_stream_only(PING);
    }
    drop(only);
    node.engine.journal.wake();
}

/// Advances the offset before a full sync in a cluster, where nodes compare their data by offsets. Writes from before the first
/// replica have no offset, so that replica would otherwise rank with a node that has no data. Only in the exclusive section.
pub(super) fn mark_full_sync(server: &dyn ReplicationHost) {
    if server.engine().settings.in_cluster
        && server.engine().journal.records_effects()
        && !server.cluster_pauses_writes(now())
    {
        server.engine().journal.append_stream_only(PING);
    }
}

/// Lets replicas have what is still on its way to them, so that they can go on when this server comes back; the workers
/// have ended.
pub fn finish(server: &dyn ReplicationHost) {
    let timeout_s = server.node().config().shutdown_timeout;
    let until = uptime_ms().saturating_add(i64::from(timeout_s) * 1000);
    let lag = || server.replication().replicas.some_lag(server.engine().journal.end());
    // A replica that is not waited for is not asked either: the question would lie behind what was saved.
    if timeout_s == 0 || server.replication().hurries.load(Ordering::Acquire) || !lag() {
        return;
    }
    server
        .node()
        .exclusively(|_| server.replication().waits.ask(server, server.engine().journal.end()));
    server.replication().over.store(true, Ordering::Release);
    server.engine().journal.wake();
    while uptime_ms() < until && lag() {
        std::thread::sleep(Duration::from_millis(10));
    }
    if lag() {
        crate::system::log::warning(
            "Some replicas do not have everything yet: the server ends nevertheless",
        );
    }
}

#[cfg(test)]
mod tests {
    use larder_cluster::replication::{Offset, ReplicaState};

    use super::*;
    use crate::client::connection::Client;
    use crate::config::Config;
    use crate::durability::apply::tests::server_with;
    use crate::durability::journal::Mode;
    use crate::replication::replicas;

    #[test]
    fn the_offset_stays_final_during_a_planned_failover() {
        let server = server_with(Config::default());
        server.set_journal(Mode::Own, Some(Offset(1000)));
        let ends = [true, false].map(|is_paused| {
            crate::cluster::testing::pause_writes(&server, is_paused);
            ping(&server);
            server.node.engine.journal.end()
        });
        assert_eq!(ends, [Offset(1000), Offset(1014)]);
    }

    #[test]
    fn nothing_is_said_to_replicas_behind_the_last_save() {
        let config = Config::default().set(&[(b"shutdown-timeout", b"0")]).expect("an option").0;
        let server = server_with(config);
        let mut replica_state = ReplicaState::new(uptime_ms());
        replica_state.stage = larder_cluster::replication::Stage::Online;
        server
            .replication
            .replicas
            .add(Arc::new(replicas::Replica::new(Client::unconnected(now()), replica_state)));
        server.set_journal(Mode::Own, Some(Offset(1000)));
        server.node.stop();
        ping(&server);
        assert!(server.replication.replicas.some_lag(server.node.engine.journal.end()));
        finish(&server);
        assert_eq!(server.node.engine.journal.end(), Offset(1000));
    }

    #[test]
    fn replicas_hear_of_an_idle_primary_once_in_a_period_of_the_monotonic_clock() {
        let server = server_with(Config::default());
        let replica =
            replicas::Replica::new(Client::unconnected(now()), ReplicaState::new(uptime_ms()));
        server.replication.replicas.add(Arc::new(replica));
        server.set_journal(Mode::Own, Some(Offset(1000)));
        server.replication.pinged.store(uptime_ms().0 - 7_200_000, Ordering::Relaxed);
        (0..2).for_each(|_| tick(&server));
        assert_eq!(server.node.engine.journal.end().since(Offset(1000)), PING.len() as u64, "once");
    }
}
