//! How the server is asked to end, by SHUTDOWN or by a signal, and what must be done before it may. While replicas lack
//! something, everybody is served on, but nothing is changed any more, and the end can be called off. It knows no
//! connections; what comes after the workers have ended is the start's to do, in its order (`startup`).
//!
//! A server that must save and cannot does not shut down.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::Slot;
use larder_cluster::directory::has_sentinels;
use larder_cluster::routing::ClusterState;
use larder_engine::restrictions::Restriction;
use larder_protocol::reply::Reply;

use super::drain::course::{Facts, Role, Scope, lead_ms};
use super::drain::{check_interval_ms, drain_ms_max};
use super::shutdown_state::{Handover, Phase, Run, ShutdownOptions};
use crate::blocking::Waiter;
use crate::client::connection::Service;
use crate::cluster::handover;
use crate::durability::data_folder::restart;
use crate::durability::save;
use crate::durability::save_state::SaveError;
use crate::node::worker_messages::WorkerMessage;
use crate::server::Server;
use crate::system::clock::now;
use crate::system::clock::uptime_ms;
use crate::system::log::{notice, warning};

/// A failover by hand takes a fraction of a second; a node that does not answer in this time will not.
const HANDOVER_MS: i64 = 5000;
/// Clients that waited for the new primary are sent there in this time.
const REDIRECT_MS: i64 = 300;

/// Why the server goes on.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The data is not safe.
    #[error("Error trying to save the DB, can't exit: {0}")]
    Unsaved(#[from] SaveError),
    /// A start would not find the log that is configured.
    #[error("Writing initial AOF, can't exit")]
    LogBegins,
    /// SAFE, and no replica has taken over.
    #[error("This node owns slots that no replica has taken over, can't exit safely")]
    OwnsSlots,
}

/// Asks for the end: it comes at once, or is underway afterwards, since replicas lack something. One that is underway
/// already goes on as it was asked for, unless it is to come now. Only in the exclusive section; `dirty` are all
/// modifications so far.
///
/// # Errors
/// Why the server goes on.
pub fn ask(server: &Server, options: ShutdownOptions, dirty: u64) -> Result<(), Refused> {
    let ending = &server.shutdown;
    if server.node.stopping.load(Ordering::Acquire) {
        return Ok(());
    }
    if ending.is_wanted() {
        return if options.now { come(server, options, dirty) } else { Ok(()) };
    }
    if handover::begin(server, options.failover || !options.now) {
        let (offset, until) = (server.node.engine.journal.end(), now().saturating_add(HANDOVER_MS));
        let phase = Phase::Handover(Handover { until, done: None });
        *ending.run.lock() = Some(Run { options, until, offset, phase, waiters: Vec::new() });
        return Ok(());
    }
    wait_for_clients(server, options, Vec::new(), dirty)
}

/// Other nodes may have run the requests of forwarding clients, so these clients get their replies first. So do the
/// clients of other nodes whose requests ran here.
fn wait_for_clients(
    server: &Server,
    options: ShutdownOptions,
    waiters: Vec<Arc<Waiter>>,
    dirty: u64,
) -> Result<(), Refused> {
    let wait_ms = drain_ms_max(&server.node.config());
    if options.now
        || wait_ms == 0
        || is_unsafe(server, options)
        || !server.shutdown.drain.has_clients()
    {
        return wait_for_replicas(server, options, waiters, dirty);
    }
    notice("Closing the forwarding clients before shutting down.");
    let wait_ms = wait_ms + lead_ms(check_interval_ms(&server.node.config()));
    let (offset, until) = (server.node.engine.journal.end(), now().saturating_add(wait_ms));
    *server.shutdown.run.lock() =
        Some(Run { options, until, offset, phase: Phase::Clients, waiters });
    Ok(())
}

/// Whether SAFE forbids the shutdown.
fn is_unsafe(server: &Server, options: ShutdownOptions) -> bool {
    options.safe && !options.force && !server.cluster.table().own_slots.is_empty()
}

/// The end comes once the replicas have everything.
fn wait_for_replicas(
    server: &Server,
    options: ShutdownOptions,
    waiters: Vec<Arc<Waiter>>,
    dirty: u64,
) -> Result<(), Refused> {
    let ending = &server.shutdown;
    let (offset, timeout_s) =
        (server.node.engine.journal.end(), server.node.config().shutdown_timeout);
    if options.now || timeout_s == 0 || !server.replication.replicas.some_lag(offset) {
        if !waiters.is_empty() {
            // They are told if nothing comes of it.
            let run = Run { options, until: now(), offset, phase: Phase::Replicas, waiters };
            *ending.run.lock() = Some(run);
        }
        return come(server, options, dirty);
    }
    notice("Waiting for replicas before shutting down.");
    let until = now().saturating_add(i64::from(timeout_s) * 1000);
    *ending.run.lock() = Some(Run { options, until, offset, phase: Phase::Replicas, waiters });
    ending.underway.store(true, Ordering::Release);
    server.refresh_pause();
    server.replication.waits.ask(server, offset);
    Ok(())
}

/// Asks for the end because a signal came, as configured for it.
pub fn ask_by_signal(server: &Server, signal: i32) {
    let config = server.node.config();
    let (name, words) = match signal {
        signal_hook::consts::SIGINT => ("SIGINT", &config.shutdown_on_sigint),
        _ => ("SIGTERM", &config.shutdown_on_sigterm),
    };
    notice(&format!("Received {name} scheduling shutdown..."));
    let underway = server.shutdown.run.lock().as_ref().map(|run| run.options);
    let options = match underway.filter(|_| signal == signal_hook::consts::SIGINT) {
        Some(options) => {
            notice("Asked once more: no replica is waited for any longer.");
            ShutdownOptions { now: true, by_signal: true, ..options }
        }
        None => {
            ShutdownOptions { by_signal: true, ..ShutdownOptions::of(|word| words.contains(&word)) }
        }
    };
    // Why it may not end is in the log.
    let _ = server.node.exclusively(|states| {
        ask(server, options, states.iter().map(|state| state.stats.dirty).sum())
    });
    server.node.engine.journal.wake();
    server.node.wake_all();
}

/// Lets an end come that has waited for replicas long enough.
pub fn tick(server: &Server) {
    let has_handed_over = hand_over(server);
    review_drain(server);
    if !has_handed_over || !close_clients(server) {
        return;
    }
    let is_due = || {
        let run = server.shutdown.run.lock();
        let run = run.as_ref().filter(|run| matches!(run.phase, Phase::Replicas));
        let waited = run.map(|run| (run.until, run.offset, run.options));
        waited.filter(|(until, offset, _)| {
            *until <= now() || !server.replication.replicas.some_lag(*offset)
        })
    };
    if is_due().is_none() {
        return;
    }
    server.node.exclusively(|states| {
        // It may have been called off meanwhile.
        if let Some((.., options)) = is_due() {
            let _ = come(server, options, states.iter().map(|state| state.stats.dirty).sum());
        }
    });
    server.node.wake_all();
}

/// Looks how a handover goes; false while it goes on.
fn hand_over(server: &Server) -> bool {
    let moment = now();
    if !server.shutdown.is_wanted() {
        return true;
    }
    let is_hopeless = !handover::is_running(server) && !handover::has_succeeded(server);
    let ended = {
        let mut run = server.shutdown.run.lock();
        let Some(Run { phase: Phase::Handover(handover), .. }) = &mut *run else {
            return true;
        };
        if handover.done.is_none() && server.replication.is_replica() {
            handover.done = Some(moment);
        }
        let gives_up = is_hopeless || handover.until <= moment;
        handover.done.map_or(gives_up, |done| moment.since(done) >= REDIRECT_MS)
    };
    if ended {
        go_on(server, wait_for_clients);
    }
    false
}

/// Looks whether the forwarding clients are closed, and their messages have left; false while that goes on.
fn close_clients(server: &Server) -> bool {
    let Some(Run { phase: Phase::Clients, until, .. }) = *server.shutdown.run.lock() else {
        return true;
    };
    if until <= now()
        || !(server.shutdown.drain.has_clients() || server.cluster.has_unsent_messages())
    {
        go_on(server, wait_for_replicas);
    }
    false
}

/// Begins the next phase. The run stays in place meanwhile, so that the node never looks ready in between.
fn go_on(
    server: &Server,
    next: impl FnOnce(&Server, ShutdownOptions, Vec<Arc<Waiter>>, u64) -> Result<(), Refused>,
) {
    server.node.exclusively(|states| {
        let offset = server.node.engine.journal.end();
        let taken = server.shutdown.run.lock().as_mut().map(|run| {
            run.offset = offset;
            (run.options, std::mem::take(&mut run.waiters))
        });
        // It may have been called off meanwhile.
        if let Some((options, waiters)) = taken {
            let _ = next(server, options, waiters, states.iter().map(|it| it.stats.dirty).sum());
        }
    });
    server.node.wake_all();
}

/// Takes the drain's next step. Its ports are closed, because a load balancer tries another node after a refused connection.
pub fn review_drain(server: &Server) {
    if !server.cluster.is_on() {
        return;
    }
    let facts = drain_facts(server);
    let (before, orders) = server.shutdown.drain.review(facts);
    let is_closed = |service: Service| match orders.closed_ports {
        Scope::Nothing | Scope::Earlier => false,
        Scope::Forwarding => service == Service::Forwarding,
        Scope::All => service.forwards(),
    };
    // This is repeated, because CONFIG SET may have opened the ports.
    if orders.closed_ports != Scope::Nothing {
        server.listeners.close_ports(is_closed);
    }
    server.cluster.set_intake(server.shutdown.drain.intake(facts));
    if orders == before {
        return;
    }
    server.node.engine.restrictions.set(Restriction::Parting, orders.pauses_pops);
    if orders.closed_ports < before.closed_ports {
        // CONFIG SET changes the listeners in the exclusive section too.
        server.node.exclusively(|_| {
            let (config, tls) = (server.node.config(), server.node.certificates.current());
            server
                .listeners
                .open_ports(&config, tls.as_ref(), |it| it.forwards() && !is_closed(it));
        });
        server.node.post(0, WorkerMessage::BoundListeners);
    }
    match (before.closed_ports, orders.closed_ports) {
        (Scope::Nothing | Scope::All, Scope::Forwarding) => notice(
            "This node closes its forwarding port for a moment, to send its clients to the primary (forward-follow-primary or sentinel-port).",
        ),
        (Scope::Forwarding, Scope::Nothing) => notice("The forwarding port is open again."),
        _ => {}
    }
    if orders.closed_clients == Scope::Earlier {
        notice(
            "The cluster has grown, so this primary closes its forwarding clients once to spread them (forward-follow-primary).",
        );
    }
    // An idle worker would not notice its orders before its next tick.
    server.node.workers.iter().for_each(|worker| worker.mailbox.wake());
}

/// Closes the ports that forward, and then their clients, which try another node when they are refused. The next review of the
/// drain opens the ports again if the cause has gone.
pub fn refuse_forwarding(server: &Server) {
    server.listeners.close_ports(Service::forwards);
    server.shutdown.drain.close_all();
}

fn drain_facts(server: &Server) -> Facts {
    let phase = server.shutdown.run.lock().as_ref().map(|run| run.phase);
    let table = server.cluster.table();
    let role = table.myself().map(|node| match node.is_replica {
        true => Role::Replica,
        false if table.own_slots.is_empty() => Role::Spare,
        false => Role::Owner,
    });
    Facts {
        role,
        is_down: table.state != ClusterState::Ok,
        interval_ms: check_interval_ms(&server.node.config()),
        has_clients: server.shutdown.drain.has_port_clients(),
        shards: table.shards,
        is_named: (table.owner(Slot::HOME).is_some() && has_sentinels(&table))
            .then(|| table.is_own(Slot::HOME)),
        is_changing: server.cluster.is_resizing() || server.cluster.operators.any(),
        is_stopping: matches!(phase, Some(Phase::Clients)),
        is_unfit: matches!(phase, Some(Phase::Replicas))
            || server.durability.saves.is_wanted_at_end()
            // A node that loads its files hears neither of failovers nor of messages yet.
            || !server.cluster.is_started()
            || table.is_removed()
            || crate::cluster::disk::has_dropped_out(server),
    }
}

/// Lets the main thread sleep. A running drain goes on meanwhile, so that a promotion opens the port at once.
pub fn sleep(server: &Server, time: Duration) {
    const STEPS: u32 = 20;
    if !server.shutdown.drain.is_running() {
        return std::thread::sleep(time);
    }
    for _ in 0..STEPS {
        std::thread::sleep(time / STEPS);
        if server.node.is_stopping() {
            return;
        }
        review_drain(server);
    }
}

/// Blocks until a removed node has closed its forwarding ports and clients, for at most about two seconds. A client that stays
/// longer only waits for replies.
pub fn await_drain(server: &Server) {
    for _ in 0..200 {
        if !server.listeners.has_forwarding() && !server.shutdown.drain.has_clients() {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Calls the end off that is underway; false if none is. Only in the exclusive section.
pub fn abort(server: &Server) -> bool {
    let underway = server.shutdown.is_wanted();
    if underway {
        notice("Shutdown manually aborted.");
        call_off(server);
    }
    underway
}

/// The end. What is to be saved is saved before anything ends: a server that cannot save goes on rather than lose what
/// it holds. While it loads there is nothing to save.
fn come(server: &Server, options: ShutdownOptions, dirty: u64) -> Result<(), Refused> {
    tell_of_replicas(server);
    let is_expected = restart::is_expected(server);
    let wanted = options.save.unwrap_or(is_expected || !server.node.config().save.is_empty());
    let saves =
        wanted && !server.node.engine.restrictions.has_any(crate::durability::cut::UNSAVABLE);
    server.durability.saves.ask_at_end(saves);
    server
        .durability
        .saves
        .set_for_restart(options.by_operator || (is_expected && options.save.is_none()));
    if saves && server.cluster.is_on() {
        // Nothing is served during the save.
        refuse_forwarding(server);
    }
    let prepared = match options.force {
        true => Ok(()),
        false if is_unsafe(server, options) => Err(Refused::OwnsSlots),
        false => prepare(server, options, saves, dirty),
    };
    if let Err(reason) = prepared {
        warning(&reason.to_string());
        warning("Errors trying to shut down the server. Check the logs for more information.");
        server.durability.saves.ask_at_end(false);
        server.durability.saves.set_for_restart(false);
        call_off(server);
        return Err(reason);
    }
    // Replicas that were waited for are not waited for again: nothing was changed since.
    let hurries = options.now || server.shutdown.is_underway();
    server.replication.hurries.store(hurries, Ordering::Release);
    if saves {
        // The workers finish their turns, and one more write would make the server save all its data again.
        server.shutdown.underway.store(true, Ordering::Release);
        server.refresh_pause();
    }
    server.node.stop();
    Ok(())
}

fn prepare(
    server: &Server,
    options: ShutdownOptions,
    saves: bool,
    dirty: u64,
) -> Result<(), Refused> {
    let log = server.durability.aof.status();
    if log.awaits_base() && !options.by_signal {
        return Err(Refused::LogBegins);
    }
    if saves {
        save::save_before_end(server, dirty)?;
    }
    Ok(())
}

/// Says which replicas have everything.
fn tell_of_replicas(server: &Server) {
    let waited = server.shutdown.run.lock().as_ref().map(|run| run.offset);
    let offset = waited.unwrap_or(server.node.engine.journal.end());
    let all = server.replication.replicas.all();
    let mut in_sync = 0;
    for replica in &all {
        if !replica.lags(offset) {
            in_sync += 1;
            continue;
        }
        let replica_state = replica.replica_state.lock().clone();
        notice(&format!(
            "Lagging replica {}:{} reported offset {} behind master, lag={}, state={}.",
            replica.host(&replica_state),
            replica_state.port,
            offset.since(replica_state.acked),
            replica_state.lag_s(uptime_ms()),
            replica_state.stage.name(),
        ));
    }
    if !all.is_empty() {
        let count = all.len();
        notice(&format!("{in_sync} of {count} replicas are in sync when shutting down."));
    }
}

/// The server goes on, and whoever waited for its end is told.
fn call_off(server: &Server) {
    handover::abort(server);
    let Some(run) = server.shutdown.run.lock().take() else { return };
    server.shutdown.underway.store(false, Ordering::Release);
    server.refresh_pause();
    for waiter in run.waiters.into_iter().filter(|waiter| waiter.end()) {
        let mut out = Vec::new();
        Reply::new(&mut out, waiter.version).error_bytes(REFUSAL.as_bytes());
        let address = waiter.address;
        server
            .node
            .post(address.worker, WorkerMessage::Served(address.token, out.into(), Some(waiter)));
    }
}

/// What SHUTDOWN answers where the server goes on; the log says why.
pub const REFUSAL: &str = "ERR Errors trying to SHUTDOWN. Check logs.";

#[cfg(test)]
mod tests {
    use larder_cluster::replication::{Offset, ReplicaState, Stage};
    use signal_hook::consts::{SIGINT, SIGTERM};

    use super::*;
    use crate::client::connection::Client;
    use crate::config::Config;
    use crate::durability::apply::tests::server_with;
    use crate::durability::journal::Mode;
    use crate::replication::replicas::Replica;

    #[test]
    fn a_second_interrupt_ends_the_wait_for_replicas() {
        let server = server_with(Config::default().set(&[(b"save", b"")]).expect("an option").0);
        let mut replica_state = ReplicaState::new(now());
        replica_state.stage = Stage::Online;
        server
            .replication
            .replicas
            .add(Arc::new(Replica::new(Client::unconnected(now()), replica_state)));
        server.set_journal(Mode::Own, Some(Offset(1000)));
        let stops = |signal| {
            ask_by_signal(&server, signal);
            assert!(server.shutdown.is_underway());
            server.node.stopping.load(Ordering::Acquire)
        };
        assert_eq!([SIGINT, SIGTERM, SIGINT].map(stops), [false, false, true]);
    }
}
