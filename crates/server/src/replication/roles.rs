//! Becoming a replica, and a primary again. The role changes only in the exclusive section.

use std::sync::Arc;
use std::time::Duration;

use larder_cluster::replication::{Era, Position, ReplicationHistory, ReplicationId};
use larder_commands::Flags;
use larder_engine::restrictions::Restriction;

use super::fresh_id;
use super::history::keep_history;
use super::host::ReplicationHost;
use super::primary::{Intake, LinkState, Primary};
use crate::blocking::Waiter;
use crate::client::connection::Client;
use crate::client::session::{PortRole, Via};
use crate::durability::journal::Mode;
use crate::durability::point::Point;
use crate::node::Node;
use crate::node::client_slots::Others;
use crate::node::worker_messages::WorkerMessage;
use crate::system::clock::{Instant, uptime_ms};
use crate::system::log::warning;

/// Follows a primary from now on. What this server holds stays until the primary sends all of its data; if it
/// holds a part of the primary's history, it goes on from there.
pub fn follow(
    server: &dyn ReplicationHost,
    others: &mut Others<'_>,
    primary: Primary,
    asks_failover: bool,
) {
    let replication = server.replication();
    let recorded = server.engine().journal.is_active();
    let was_primary = {
        let mut state = replication.state();
        let was_primary = state.primary.replace(primary).is_none();
        state.generation += 1;
        state.link = LinkState::Connect;
        state.down_since = Some(uptime_ms());
        state.has_linked = false;
        state.asks_failover = asks_failover;
        state.synced = state.synced && recorded;
        // A script was cut off on this primary.
        state.differs |= server.engine().restrictions.has(Restriction::Inconsistent);
        if let Some(peer) = state.peer.take() {
            peer.connection.stream.shutdown();
        }
        was_primary
    };
    if was_primary {
        server.set_journal(Mode::Follows, None);
        return_to_loaded_history(server);
        keep_history(server);
        dismiss_waiting(server.node(), others);
    }
    enact(server);
}

/// Closes the link to the primary, so that a new one is opened.
pub fn reconnect(server: &dyn ReplicationHost) {
    let mut state = server.replication().state();
    if state.primary.is_some() {
        state.generation += 1;
        state.link = LinkState::Connect;
        state.down_since = state.down_since.or(Some(uptime_ms()));
        if let Some(peer) = state.peer.take() {
            peer.connection.stream.shutdown();
        }
        server.replication().ring();
    }
}

/// A cluster node learns its role only after loading, so [`resume`] has begun a new history. If that one is still empty, the node
/// returns to the loaded one, which its primary can continue with a partial resync.
fn return_to_loaded_history(server: &dyn ReplicationHost) {
    let end = server.engine().journal.end();
    let mut state = server.replication().state();
    let is_unchanged =
        |point: &Point| point.position == Position { id: state.history.previous, offset: end };
    let Some(point) =
        state.loaded.filter(is_unchanged).filter(|_| server.engine().settings.in_cluster)
    else {
        return;
    };
    state.history = ReplicationHistory::resumed(point.position.id, point.ancestry.as_ref());
    state.stream_database = Some(point.database);
    drop(state);
    server.name_history();
    server.engine().journal.append_raw(point.database, &[]);
}

/// Prepares a promotion: ends the link, so that its thread applies the writes that are on their way. The primary may have
/// acknowledged them. Returns true once none is left.
pub fn drain_link(server: &dyn ReplicationHost) -> bool {
    let mut state = server.replication().state();
    if state.intake == Intake::Open {
        state.intake = Intake::Draining;
        if let Some(peer) = &state.peer {
            peer.connection.stream.half_close();
        }
        server.replication().ring();
    }
    state.intake == Intake::Idle
}

/// Applies the writes that have arrived, and then becomes a primary. Call it outside of the exclusive section.
pub fn drain_and_lead(server: &dyn ReplicationHost, history: Option<ReplicationId>) {
    /// The caller is the cluster bus, which must not fall silent. A socket holds far less work than this.
    const DRAIN_MAX: Duration = Duration::from_secs(1);
    let replication = server.replication();
    if !drain_link(server) {
        let until = Instant::now() + DRAIN_MAX;
        let mut state = replication.state();
        while state.intake != Intake::Idle && Instant::now() < until {
            replication
                .wait_for_change(&mut state, until.saturating_duration_since(Instant::now()));
        }
    }
    server.node().exclusively(|_| lead_as(server, history.unwrap_or_else(fresh_id)));
}

/// Is a primary from now on: what it followed stays known, so that those who followed the same can go on here.
pub fn lead(server: &dyn ReplicationHost) {
    lead_as(server, fresh_id());
}

fn lead_as(server: &dyn ReplicationHost, id: ReplicationId) {
    let replication = server.replication();
    let was_synced;
    {
        let mut state = replication.state();
        if state.primary.take().is_none() {
            return;
        }
        state.generation += 1;
        state.link = LinkState::Connect;
        state.down_since = None;
        state.asks_failover = false;
        if let Some(peer) = state.peer.take() {
            peer.connection.stream.shutdown();
        }
        // The link may not have reported its failure yet.
        let was_inconsistent = server.engine().restrictions.set(Restriction::Inconsistent, false);
        was_synced = !std::mem::take(&mut state.differs) && state.synced && !was_inconsistent;
        if was_synced {
            state.history.promote(id, server.engine().journal.end());
        } else {
            state.history.replace(id);
        }
        state.synced = true;
    }
    // What a copy that failed left behind is in no log: it begins anew.
    let anew = (!was_synced).then(|| server.engine().journal.end());
    server.set_journal(Mode::Own, anew);
    server.engine().keyspace.begin_history(crate::system::clock::now());
    keep_history(server);
    // They learn the new name of the history when they come back.
    replication.replicas.close_all();
    enact(server);
}

/// Gives this primary's history the ID that its cluster has chosen. Only in the exclusive section.
pub fn name(server: &dyn ReplicationHost, id: ReplicationId) {
    let replication = server.replication();
    if replication.is_replica() {
        return;
    }
    let (end, is_unseen) = (server.engine().journal.end(), replication.replicas.is_empty());
    replication.state().history.rename(id, end, is_unseen);
    server.name_history();
    // They learn the new ID when they come back.
    replication.replicas.close_all();
}

/// The data that a start finds is this point of a history, and nothing was recorded since. One that is to follow goes
/// on from there, if its primary still can. One that leads begins a history of its own there, which those who hold no
/// more than this may go over to.
pub fn resume(server: &dyn ReplicationHost, point: Point) {
    let Position { id, offset } = point.position;
    let follows = server.node().config().replicaof.is_some();
    server.set_journal(if follows { Mode::Follows } else { Mode::Own }, Some(offset));
    {
        let mut state = server.replication().state();
        state.loaded = Some(point);
        state.history = ReplicationHistory::resumed(id, point.ancestry.as_ref());
        if !follows {
            state.history.promote(Era::inherit(id, fresh_id()), offset);
        }
        state.synced = true;
    }
    server.name_history();
    if follows {
        server.engine().journal.append_raw(point.database, &[]);
    } else {
        keep_history(server);
        if server.engine().settings.in_cluster {
            // Its replicas may be loading too, and return long after its first writes.
            server.node().log_changed_keys(&server.node().config());
        }
    }
    // A replica that has stopped earlier may lack only heartbeats.
    if let Some(ancestry) = point.ancestry {
        server.engine().changed.reach_back(ancestry.quiet_since);
    }
}

/// The data is no longer what the history says: who follows this server takes all of it anew, and so does this
/// server, if it follows another.
pub fn disown(server: &dyn ReplicationHost, others: &mut Others<'_>) {
    let replication = server.replication();
    let primary = {
        let mut state = replication.state();
        state.synced = false;
        state.primary.clone()
    };
    replication.replicas.close_all();
    if let Some(primary) = primary {
        leave_history(server);
        follow(server, others, primary, false);
    } else if server.engine().journal.is_active() {
        replication.begin_history();
        server.set_journal(Mode::Own, Some(server.engine().journal.end()));
    }
}

/// Records whether this replica lacks a write that it could not run. It keeps its place in the history meanwhile, because the
/// cluster compares that place with a restarted primary's before the data is given up.
pub fn set_differs(server: &dyn ReplicationHost, differs: bool) {
    let replication = server.replication();
    if !differs {
        server.engine().restrictions.set(Restriction::Inconsistent, false);
    }
    if std::mem::replace(&mut replication.state().differs, differs) == differs {
        return;
    }
    if differs {
        replication.state().link = LinkState::Connect;
        replication.replicas.close_all();
    }
    enact(server);
}

/// The data is no point of the history any more: a log that begins with it must not say so, or a start would go on from there.
pub fn leave_history(server: &dyn ReplicationHost) {
    server.replication().state().history.replace(fresh_id());
    server.name_history();
}

/// The primary gave the history another name, or goes on under the known one.
pub fn rename(server: &dyn ReplicationHost, id: ReplicationId) {
    let mut state = server.replication().state();
    if state.history.id != id {
        let end = server.engine().journal.end();
        state.history.continue_as(id, end);
        drop(state);
        server.name_history();
        server.replication().replicas.close_all();
    }
}

/// Lets configuration and gates follow the part that is played.
fn enact(server: &dyn ReplicationHost) {
    let replication = server.replication();
    let primary = replication.state().primary.clone();
    let config =
        server.node().config().with_primary(primary.map(|Primary { host, port }| (host, port)));
    if let Err(error) = server.node().oom_score.apply(&config) {
        warning(&format!("Unable to write oom_score_adj: {error}"));
    }
    server.configure(config);
    // A replica does not learn which tags its primary invalidates.
    server.engine().keyspace.tags().refuse_all_loads();
    replication.ring();
}

/// Clients that wait for a key wait in vain on a replica: they are told, and may look for the new primary.
fn dismiss_waiting(node: &Node, others: &mut Others<'_>) {
    const REASON: &[u8] = b"-UNBLOCKED force unblock from blocking operation, instance state \
        changed (master -> replica?)\r\n";
    // In a cluster the new routing table has sent on all but the READONLY readers, whom a replica can serve.
    let stays = |client: &Client, flags: Flags| {
        node.engine.settings.in_cluster
            && client.session.modes.reads_here
            && !flags.has(Flags::WRITE)
    };
    for client in others
        .iter_mut()
        .flat_map(|state| state.clients.iter_mut())
        .filter_map(|client_slot| client_slot.client.as_deref_mut())
    {
        let waits = |waiter: &&Arc<Waiter>| {
            let flags = waiter.entry.command.flags;
            flags.has(Flags::BLOCKING) && !stays(client, flags)
        };
        if let Some(waiter) = client.session.waiting.as_ref().filter(|it| it.starts_over) {
            // It is redirected like a new request.
            node.engine.start_over(waiter);
        } else if let Some(waiter) =
            client.session.waiting.as_ref().filter(waits).filter(|waiter| waiter.end())
        {
            node.engine.blocked.remove(waiter);
            let address = waiter.address;
            let is_wait = waiter.keys.is_empty() && client.session.port != PortRole::Reader;
            match client.session.via {
                // The new primary answers it.
                Via::Forwarding if is_wait => {
                    node.post(address.worker, WorkerMessage::Rerouted(address.token));
                    continue;
                }
                Via::Link if is_wait => {}
                Via::Direct | Via::Forwarding | Via::Link => client.session.close(),
            }
            node.post(
                address.worker,
                WorkerMessage::Served(address.token, REASON.to_vec().into(), None),
            );
        }
    }
}
