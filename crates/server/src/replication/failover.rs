//! FAILOVER: the hand-over of the primary's part to a replica that has everything. Writes pause, a replica catches up,
//! this server follows it and asks it to lead; if that fails, it leads again itself.

use std::sync::atomic::{AtomicBool, Ordering};

use larder_base::time::Millis;
use larder_cluster::replication::Stage;
use larder_commands::CommandError;
use parking_lot::Mutex;

use super::{Primary, roles};
use crate::dispatch::Others;
use crate::log::notice;
use crate::server::Server;

/// What is wanted.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The replica that is to lead; `None`: the first that has everything.
    pub target: Option<Primary>,
    /// It is to lead when the time is over, even if it lacks something.
    pub force: bool,
    /// Milliseconds; `None`: as long as it takes.
    pub timeout_ms: Option<i64>,
}

struct Run {
    wanted: Wanted,
    deadline: Option<Millis>,
    /// The replica was asked to lead.
    asked: bool,
}

/// See the head of this file.
#[derive(Default)]
pub struct Failover {
    run: Mutex<Option<Run>>,
    running: AtomicBool,
}

impl Failover {
    /// Whether one runs: nothing is changed meanwhile.
    pub fn is_running(&self) -> bool {
        self.running.load(Ordering::Acquire)
    }

    /// The word for it in INFO.
    pub fn name(&self) -> &'static str {
        match &*self.run.lock() {
            None => "no-failover",
            Some(run) if run.asked => "failover-in-progress",
            Some(_) => "waiting-for-sync",
        }
    }

    /// Whether a replica was asked to lead.
    pub fn has_asked(&self) -> bool {
        self.run.lock().as_ref().is_some_and(|run| run.asked)
    }
}

/// Begins one. Only in the exclusive section.
///
/// # Errors
/// Redis's, for what stands in the way.
pub fn begin(server: &Server, wanted: Wanted, now: Millis) -> Result<(), CommandError> {
    let replication = &server.replication;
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
pub fn abort(server: &Server) -> Result<(), CommandError> {
    if !server.replication.failover.is_running() {
        return Err(CommandError::text("ERR No failover in progress."));
    }
    give_up(server, "it was aborted");
    Ok(())
}

fn give_up(server: &Server, why: &str) {
    notice(&format!("FAILOVER given up: {why}"));
    if server.replication.failover.has_asked() {
        roles::lead(server);
    }
    end(server);
}

fn end(server: &Server) {
    let failover = &server.replication.failover;
    *failover.run.lock() = None;
    failover.running.store(false, Ordering::Release);
    server.refresh_pause();
}

/// The replica answers as one who leads. Only in the exclusive section.
pub fn succeeded(server: &Server) {
    server.replication.state().asks_failover = false;
    if server.replication.failover.has_asked() {
        notice("FAILOVER done: this server is a replica now");
        end(server);
    }
}

/// The replica refused.
pub fn refused(server: &Server) {
    if server.replication.failover.has_asked() {
        server.exclusively(|_| give_up(server, "Failover target rejected psync request"));
    }
}

fn stage_of(server: &Server, target: &Primary) -> Option<Stage> {
    server.replication.replicas.all().iter().find_map(|replica| {
        let replica_state = replica.replica_state.lock();
        let same = replica.host(&replica_state) == target.host && replica_state.port == target.port;
        same.then_some(replica_state.stage)
    })
}

/// A replica that has everything, if it is one that may lead.
fn caught_up(server: &Server, target: Option<&Primary>) -> Option<Primary> {
    let end = server.journal.end();
    server.replication.replicas.all().iter().find_map(|replica| {
        let replica_state = replica.replica_state.lock();
        let place = Primary { host: replica.host(&replica_state), port: replica_state.port };
        let fits = target.is_none_or(|target| *target == place);
        (fits && replica_state.stage == Stage::Online && replica_state.acked >= end)
            .then_some(place)
    })
}

/// Looks whether it can go on. Once a replica was asked to lead no time counts any more: it may lead already.
pub fn tick(server: &Server, now: Millis) {
    let failover = &server.replication.failover;
    let waiting = || {
        let run = failover.run.lock();
        let run = run.as_ref().filter(|run| !run.asked)?;
        Some((run.wanted.clone(), run.deadline.is_some_and(|deadline| deadline <= now)))
    };
    let Some((wanted, late)) = waiting() else { return };
    if late || caught_up(server, wanted.target.as_ref()).is_some() {
        server.exclusively(|states| {
            // Until now it may have been aborted, or a question to the replicas been added to the stream.
            if let Some((wanted, late)) = waiting() {
                go_on(server, states, wanted, late);
            }
        });
    }
}

fn go_on(server: &Server, states: &mut Others<'_>, wanted: Wanted, late: bool) {
    match (caught_up(server, wanted.target.as_ref()), wanted.target) {
        (Some(next), _) => ask(server, states, next),
        (None, _) if !late => {}
        (None, Some(target)) if wanted.force => {
            notice("FAILOVER: time out exceeded, failing over.");
            ask(server, states, target);
        }
        (None, _) => give_up(server, "no replica caught up in time"),
    }
}

fn ask(server: &Server, states: &mut Others<'_>, next: Primary) {
    notice(&format!("FAILOVER: asking {}:{} to lead", next.host, next.port));
    if let Some(run) = &mut *server.replication.failover.run.lock() {
        run.asked = true;
    }
    roles::follow(server, states, next, true);
}
