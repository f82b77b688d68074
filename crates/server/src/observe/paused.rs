//! Whether clients are held back now, why, in what, and how long yet. It holds nobody back.

use crate::observe::snapshot::Snapshot;

/// See the head of this file. The words are Valkey's.
pub struct Paused {
    /// Why.
    pub reason: &'static str,
    /// Which commands wait.
    pub actions: &'static str,
    /// Milliseconds until its end, if it has one; 0 = none.
    pub left_ms: i64,
}

impl Paused {
    /// As it is now; of several reasons the one that holds back more.
    pub fn now(snapshot: &Snapshot<'_>) -> Paused {
        let (server, now) = (snapshot.server, snapshot.now);
        let pause = server.pause.lock().filter(|(until, _)| *until > now);
        match pause {
            Some((until, only_writes)) => Paused {
                reason: "client_pause",
                actions: if only_writes { "write" } else { "all" },
                left_ms: until.since(now),
            },
            None if server.shutdown.is_underway() => Paused {
                reason: "shutdown_in_progress",
                actions: "write",
                left_ms: server.shutdown.left_ms(now).unwrap_or(0),
            },
            None if server.cluster.slot_jobs.pauses_writes(now) => {
                Paused { reason: "slot_migration_in_progress", actions: "write", left_ms: 0 }
            }
            None if server.replication.failover.is_running()
                || server.cluster.holds_writes()
                || server.cluster.pauses_writes(now) =>
            {
                Paused { reason: "failover_in_progress", actions: "write", left_ms: 0 }
            }
            None => Paused { reason: "none", actions: "none", left_ms: 0 },
        }
    }
}
