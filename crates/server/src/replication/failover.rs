//! FAILOVER: the hand-over of the primary's part to a replica that has everything. Writes pause, a replica catches up,
//! this server follows it and asks it to lead; if that fails, it leads again itself.

use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_cluster::replication::{ReplicaState, Stage};
use larder_commands::CommandError;

use super::failover_state::{Run, Wanted};
use super::host::ReplicationHost;
use super::outlet::droppable_writes;
use super::primary::Primary;
use super::roles;
use crate::node::client_slots::Others;
use crate::system::log::notice;

/// Begins one. Only in the exclusive section.
///
/// # Errors
/// Redis's, for what stands in the way.
pub fn begin(
    server: &dyn ReplicationHost,
    wanted: Wanted,
    now: Millis,
) -> Result<(), CommandError> {
    let replication = server.replication();
    if replication.failover.is_running() {
        return Err(CommandError::text("ERR FAILOVER already in progress."));
    }
    if replication.is_replica() {
        return Err(CommandError::text("ERR FAILOVER is not valid when server is a replica."));
    }
    if replication.replicas.is_empty() {
        return Err(CommandError::text("ERR FAILOVER requires connected replicas."));
    }
    if wanted.force && (wanted.timeout_ms.is_none() || wanted.target.is_none()) {
        return Err(CommandError::text(
            "ERR FAILOVER with force option requires both a timeout and target HOST and IP.",
        ));
    }
    if let Some(target) = &wanted.target {
        match stage_of(server, target) {
            None => {
                return Err(CommandError::text(
                    "ERR FAILOVER target HOST and PORT is not a replica.",
                ));
            }
            Some(Stage::Online) => {}
            Some(_) => {
                return Err(CommandError::text("ERR FAILOVER target replica is not online."));
            }
        }
    }
    if let Some(kinds) = dropped_by_all(server, &wanted) {
        return Err(CommandError::new(format!(
            "ERR The replica is no Larder, and may have dropped {kinds}. If it has them, or to give them up, add ACCEPT-LOSS"
        )));
    }
    notice("FAILOVER requested: writes pause until a replica has everything");
    let deadline = wanted.timeout_ms.map(|ms| now.saturating_add(ms));
    *replication.failover.run.lock() = Some(Run { wanted, deadline, asked: false });
    replication.failover.running.store(true, Ordering::Release);
    server.refresh_pause();
    Ok(())
}

/// Gives one up on request. Only in the exclusive section.
///
/// # Errors
/// If none runs.
pub fn abort(server: &dyn ReplicationHost) -> Result<(), CommandError> {
    if !server.replication().failover.is_running() {
        return Err(CommandError::text("ERR No failover in progress."));
    }
    give_up(server, "it was aborted");
    Ok(())
}

fn give_up(server: &dyn ReplicationHost, why: &str) {
    notice(&format!("FAILOVER given up: {why}"));
    if server.replication().failover.has_asked() {
        roles::lead(server);
    }
    end(server);
}

fn end(server: &dyn ReplicationHost) {
    let failover = &server.replication().failover;
    *failover.run.lock() = None;
    failover.running.store(false, Ordering::Release);
    server.refresh_pause();
}

/// The replica answers as one who leads. Only in the exclusive section.
pub fn succeeded(server: &dyn ReplicationHost) {
    server.replication().state().asks_failover = false;
    if server.replication().failover.has_asked() {
        notice("FAILOVER done: this server is a replica now");
        end(server);
    }
}

/// The replica refused.
pub fn refused(server: &dyn ReplicationHost) {
    if server.replication().failover.has_asked() {
        server.node().exclusively(|_| give_up(server, "Failover target rejected psync request"));
    }
}

fn stage_of(server: &dyn ReplicationHost, target: &Primary) -> Option<Stage> {
    server.replication().replicas.all().iter().find_map(|replica| {
        let replica_state = replica.replica_state.lock();
        let same = replica.host(&replica_state) == target.host && replica_state.port == target.port;
        same.then_some(replica_state.stage)
    })
}

/// The kinds of writes that a replica may have dropped, unless that is accepted.
fn dropped(replica: &ReplicaState, wanted: &Wanted) -> Vec<&'static str> {
    if wanted.accepts_loss { Vec::new() } else { droppable_writes(replica) }
}

/// What the wanted replica may have dropped; without a target, only if that holds for every replica.
fn dropped_by_all(server: &dyn ReplicationHost, wanted: &Wanted) -> Option<String> {
    let replicas = server.replication().replicas.all();
    let lists = replicas.iter().filter_map(|replica| {
        let state = replica.replica_state.lock();
        let place = Primary { host: replica.host(&state), port: state.port };
        wanted
            .target
            .as_ref()
            .is_none_or(|target| *target == place)
            .then(|| dropped(&state, wanted))
    });
    lists.min_by_key(Vec::len).filter(|kinds| !kinds.is_empty()).map(|kinds| kinds.join(" and "))
}

/// A replica that has everything, if it is one that may lead.
fn caught_up(server: &dyn ReplicationHost, wanted: &Wanted) -> Option<Primary> {
    let end = server.engine().journal.end();
    server.replication().replicas.all().iter().find_map(|replica| {
        let replica_state = replica.replica_state.lock();
        let place = Primary { host: replica.host(&replica_state), port: replica_state.port };
        let fits = match &wanted.target {
            Some(target) => *target == place,
            None => dropped(&replica_state, wanted).is_empty(),
        };
        (fits && replica_state.stage == Stage::Online && replica_state.acked >= end)
            .then_some(place)
    })
}

/// Looks whether it can go on. Once a replica was asked to lead no time counts any more: it may lead already.
pub fn tick(server: &dyn ReplicationHost, now: Millis) {
    let failover = &server.replication().failover;
    let waiting = || {
        let run = failover.run.lock();
        let run = run.as_ref().filter(|run| !run.asked)?;
        Some((run.wanted.clone(), run.deadline.is_some_and(|deadline| deadline <= now)))
    };
    let Some((wanted, late)) = waiting() else { return };
    if late || caught_up(server, &wanted).is_some() {
        server.node().exclusively(|states| {
            // Until now it may have been aborted, or a question to the replicas been added to the stream.
            if let Some((wanted, late)) = waiting() {
                go_on(server, states, wanted, late);
            }
        });
    }
}

fn go_on(server: &dyn ReplicationHost, states: &mut Others<'_>, wanted: Wanted, late: bool) {
    match (caught_up(server, &wanted), wanted.target) {
        (Some(next), _) => ask(server, states, next),
        (None, _) if !late => {}
        (None, Some(target)) if wanted.force => {
            notice("FAILOVER: time out exceeded, failing over.");
            ask(server, states, target);
        }
        (None, _) => give_up(server, "no replica caught up in time"),
    }
}

fn ask(server: &dyn ReplicationHost, states: &mut Others<'_>, next: Primary) {
    notice(&format!("FAILOVER: asking {}:{} to lead", next.host, next.port));
    if let Some(run) = &mut *server.replication().failover.run.lock() {
        run.asked = true;
    }
    roles::follow(server, states, next, true);
}
