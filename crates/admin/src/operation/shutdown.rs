//! `shutdown`: stops all nodes with equal data, for changes that cannot be made node by node. It must never stop a node before
//! every replica has every acknowledged write, because any of them may be elected after the start.

use std::time::{Duration, Instant};

use larder_cluster::layout::Address;
use larder_remote::Cause;

use super::conditions;
use super::failure::Failure;
use super::restart_risks::{self, Order};
use super::session::{Outcome, Plan, Session, Task};
use crate::survey::Survey;

/// The longest wait for the replicas while writes are paused.
const CATCH_UP: Duration = Duration::from_secs(20);
/// Writes resume after this time if the command is interrupted.
const PAUSE: Duration = Duration::from_secs(120);

/// Pauses writes, waits for the replicas, and has all nodes save and exit.
///
/// # Errors
/// A node is down or would not start again, a replica does not catch up, or a node cannot save.
pub fn shutdown(session: &mut Session) -> Result<Outcome, Failure> {
    // Stopping all nodes is the way to upgrade from any release.
    session.accepts_any_release = true;
    session.require_cluster()?;
    session.lock()?;
    if let Some(problem) = conditions::all_answer(session.survey()) {
        return Err(Failure::new(problem)
            .advise("Start that node, or take it out with `larder cluster remove`."));
    }
    let nodes = session.layout().nodes.clone();
    let addresses: Vec<Address> = nodes.iter().map(|node| node.address.clone()).collect();
    let mut warnings = restart_risks::check(session, &nodes, Order::AllAtOnce)?;
    warnings
        .push("The cluster is down until you or a supervisor start the nodes again.".to_owned());
    let tasks = vec![
        Task::new("Pause writes, and wait until the replicas have them all", |session| {
            pause(session, &addresses).inspect_err(|_| {
                // The pause of a node that cannot be reached ends by itself.
                session.pool.each(&addresses, |node| node.call(&["CLIENT", "UNPAUSE"]));
            })
        }),
        Task::new("Save the data, and stop all nodes", |session| stop(session, &addresses)),
    ];
    session.execute(&Plan { tasks, warnings })
}

fn pause(session: &mut Session, nodes: &[Address]) -> Result<(), Failure> {
    let unrest = |survey: &Survey| {
        conditions::all_answer(survey)
            .or_else(|| conditions::no_migration(survey))
            .or_else(|| conditions::calm(survey, &[]))
    };
    session.wait_until(unrest)?;
    let primaries = |survey: &Survey| -> Vec<Address> {
        survey
            .layout
            .nodes
            .iter()
            .filter(|it| it.is_primary())
            .map(|it| it.address.clone())
            .collect()
    };
    let (begun, paused) = (Instant::now(), primaries(session.survey()));
    pause_writes(session, &paused)?;
    let lagging = |survey: &Survey| {
        let mut replicas = survey.layout.nodes.iter().filter(|node| !node.is_primary());
        let replica = replicas.find(|node| survey.lag(node.id) != Some(0))?;
        Some(format!("Replica {} lacks some writes.", replica.address))
    };
    if let Some(problem) =
        session.wait_at_most(CATCH_UP, |survey| unrest(survey).or_else(|| lagging(survey)))
    {
        return Err(Failure::passing(problem));
    }
    // A replica may be promoted while the others stop. It is paused only now, because a paused replica applies no writes.
    pause_writes(session, nodes)?;
    session.refresh()?;
    if begun.elapsed() > PAUSE / 2 || primaries(session.survey()) != paused {
        return Err(Failure::passing("A failover or a full sync came in between."));
    }
    Ok(())
}

fn pause_writes(session: &mut Session, nodes: &[Address]) -> Result<(), Failure> {
    let millis = PAUSE.as_millis().to_string();
    let replies =
        session.pool.each(nodes, |node| node.call(&["CLIENT", "PAUSE", &millis, "WRITE"]));
    Ok(replies.into_iter().try_for_each(|reply| reply.map(drop))?)
}

fn stop(session: &mut Session, nodes: &[Address]) -> Result<(), Failure> {
    let patience = session.layout().nodes.iter().map(|node| session.patience_for(node.id));
    let timeout = patience.fold(session.options.timeout, Duration::max);
    let replies = session.pool.each(nodes, |node| {
        node.set_timeout(timeout);
        // NOW leaves out the handover, for which no replica would remain.
        match node.call(&["SHUTDOWN", "SAVE", "NOW"]) {
            Err(error) if matches!(error.cause, Cause::Closed | Cause::Io(_)) => Ok(()),
            reply => reply.map(drop),
        }
    });
    replies.into_iter().collect::<Result<(), _>>().map_err(|error| {
        Failure::from(error).advise(
            "That node may still run. Read its log, and stop it before you start the others.",
        )
    })
}
