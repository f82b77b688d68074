//! Slots that come and go: what becomes of their data, of clients that wait for their keys, and of those that listen to their
//! channels.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_base::Slot;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_cluster::SlotSet;
use larder_cluster::routing::RoutingTable;
use larder_commands::Args;
use larder_engine::reporting::Ready;
use larder_protocol::reply::{Reply, Version};
use larder_store::DbIndex;

use super::host::ClusterHost;
use super::slot_jobs::SlotJob;
use super::{databases, judge};
use crate::blocking::Waiter;
use crate::client::codec;
use crate::client::connection::Client;
use crate::client::rejection::Rejection;
use crate::client::session::{Demotion, PortRole, Via};
use crate::node::Node;
use crate::node::client_slots::Others;
use crate::node::worker_messages::WorkerMessage;
use crate::pubsub::Address;
use crate::system::clock::now;
use crate::system::log::warning;
use crate::system::thread_priority::{Share, give_way};
use crate::system::threads;

/// Keys that are deleted at one go.
const TOGETHER: usize = 64;

/// Runs what may take long in a thread of its own: the bus must go on meanwhile.
pub fn in_background(node: &Node, work: impl FnOnce() + Send + 'static) {
    let work = || {
        give_way(Share::Quarter);
        work();
    };
    if let Err(error) = threads::spawn("slot-delete", work)
        && !node.stopping.load(Ordering::Acquire)
    {
        warning(&format!("No thread to delete the keys of slots that have left: {error}"));
    }
}

/// Deletes the keys of slots that belong to others now. Replicas and client-side caches learn of it as of any deletion. Keyspace
/// events are not raised while the slots are hidden.
pub fn delete(server: &dyn ClusterHost, gone: &SlotSet) {
    if server.engine().keyspace.occupied_anywhere().intersects(gone)
        && !databases::await_list(server)
    {
        return;
    }
    let is_foreign = |table: &RoutingTable, slot: Slot| {
        let comes = table.imports.iter().any(|import| import.slots.contains(slot));
        !table.is_own(slot) && !comes && table.importing_from(slot).is_none()
    };
    delete_while(server, gone, is_foreign);
}

/// The same of slots that came whole, and are not to come any more.
pub fn delete_hidden(server: &dyn ClusterHost, gone: &SlotSet) {
    delete_while(server, gone, |table, slot| !table.is_own(slot));
}

/// Deletes the keys of slots because a user wants it.
pub fn delete_all_in(server: &dyn ClusterHost, slots: &SlotSet) {
    // Before each portion: an import may begin meanwhile.
    delete_while(server, slots, |_, _| {
        server.cluster().slot_jobs.note_flush(slots);
        true
    });
}

/// Deletes the keys of slots, a few at a time, as long as the slots may go.
fn delete_while(
    server: &dyn ClusterHost,
    gone: &SlotSet,
    may_go: impl Fn(&RoutingTable, Slot) -> bool,
) {
    let table = server.cluster().table();
    super::mark_moves::forget(server, &gone.iter().filter(|slot| !table.is_own(*slot)).collect());
    for slot in gone.iter() {
        if server.engine().regions.is_on() {
            let _applier_state = server.node().applier_state.lock();
            if !server.is_replica() && may_go(&server.cluster().table(), slot) {
                crate::durability::region_state::reset_slot(server.node(), slot.get());
            }
        }
        for db in server.engine().keyspace.stored_databases() {
            delete_in(server, db, slot, &may_go);
        }
    }
}

fn delete_in(
    server: &dyn ClusterHost,
    db: DbIndex,
    slot: Slot,
    may_go: &impl Fn(&RoutingTable, Slot) -> bool,
) {
    loop {
        // Unsharded keys stay even if their routing slot has gone, because no move has copied them.
        let stays = || server.engine().keyspace.is_unsharded(db);
        let keys = server.engine().keyspace.keys_in_slot(db, slot, TOGETHER);
        if keys.is_empty() || stays() {
            return;
        }
        super::breaks::take_if_due();
        // With the state of the applier, so that no snapshot is cut between the change and its record, nor does the slot come
        // back meanwhile.
        let mut applier_state = server.node().applier_state.lock();
        if server.replication().is_replica() || stays() || !may_go(&server.cluster().table(), slot)
        {
            return;
        }
        let (mut ready, mut rng) = (Vec::new(), Rng::new(1));
        let keys = keys.iter().map(Vec::as_slice);
        let words: Vec<&[u8]> = std::iter::once(&b"UNLINK"[..]).chain(keys).collect();
        let Some(entry) = server.engine().registry.find_recorded(b"unlink") else { return };
        let (args, stats) = (Args::new(&words), &mut applier_state.stats);
        let unheard = &mut |_: &[u8]| {};
        server.engine().run_waiter(
            entry,
            db,
            Version::Resp2,
            args,
            larder_engine::execution::Origin::Server,
            now(),
            stats,
            &mut rng,
            unheard,
            &mut ready,
        );
    }
}

/// Deletes all data of a node that leaves its cluster.
pub fn delete_all(server: &dyn ClusterHost) {
    server.node().exclusively(|states| {
        let removed = crate::durability::databases::flush_all(server, now(), false);
        // Neither the append-only file nor a snapshot may bring the keys back at the next start.
        let words: [&[u8]; 1] = [b"FLUSHALL"];
        larder_engine::record::record_request(
            server.engine().effect_log(),
            DbIndex(0),
            Args::new(&words),
        );
        server.durability().saves.give_up();
        if !server.node().config().save.is_empty() {
            server.durability().saves.schedule();
        }
        if let Some(applier_state) = states.last_mut() {
            applier_state.stats.dirty += removed;
        }
    });
}

/// Holds clients back for the last step of a move until a moment; 0 lets them go on at once.
pub fn pause_clients(server: &dyn ClusterHost, job: &SlotJob, until: Millis) {
    server.cluster().slot_jobs.pause(job, until);
    server.refresh_pause();
}

/// Takes a new routing table over, and tells clients which it concerns. In the exclusive section.
pub fn reroute(server: &dyn ClusterHost, states: &mut Others<'_>, table: Arc<RoutingTable>) {
    let arriving = table.imports.iter().map(|import| &import.slots);
    let hidden = arriving.fold(table.departed.clone(), |sum, slots| sum.union(slots));
    server.engine().keyspace.hide(&hidden);
    if server.node().key_stats.slots.is_on() {
        let before = server.cluster().table();
        let all = (0..).map_while(Slot::new);
        all.filter(|slot| before.is_own(*slot) != table.is_own(*slot))
            .for_each(|slot| server.node().key_stats.slots.forget(slot));
    }
    flush_forwarded_caches(server, states, &table);
    // While a slot moves key by key, the other node removes some of its keys.
    let leaving: SlotSet = table.migrating.keys().copied().filter_map(Slot::new).collect();
    server.engine().keyspace.record_history_of(table.own_slots.difference(&leaving), now());
    let gained = gained(&server.cluster().table(), &table);
    review_nesting(server, &gained, &table);
    let gains_home =
        gained.contains(Slot::HOME) && !server.engine().keyspace.unsharded().is_empty();
    server.engine().keyspace.tags().refuse_loads_in(&if gains_home {
        SlotSet::all()
    } else {
        gained
    });
    let loses_slots = !server.cluster().table().own_slots.difference(&table.own_slots).is_empty();
    let is_replaced = loses_slots && !server.cluster().is_before_deadline(now());
    let is_demoted = loses_slots && table.own_slots.is_empty();
    let demotion = server.cluster().table().myself().filter(|_| is_demoted).map(|me| Demotion {
        node: me.id,
        shard: me.shard,
        history: server.replication().state().history.id,
        moment: server.cluster().losses.now(),
    });
    server.cluster().install(table);
    // Dormant workers must also learn when an outage began.
    server.node().workers.iter().for_each(|worker| worker.mailbox.wake());
    super::sentinel::publish_events(server, states);
    for state in states.iter_mut() {
        for client in
            state.clients.iter_mut().filter_map(|client_slot| client_slot.client.as_deref_mut())
        {
            redirect_waiting(server, client);
            // What it wrote may not have reached the new primary.
            if let Some(demotion) = demotion {
                client.session.replication.note_demotion(demotion);
            }
            client.session.delivery.overflown |=
                client.session.delivery.wrote && (is_replaced || server.replication().is_replica());
        }
    }
    end_shard_subscriptions(server, states);
}

/// Outer values may have been built from the keys of gained slots, unless the cluster is only being created.
fn review_nesting(server: &dyn ClusterHost, gained: &SlotSet, table: &RoutingTable) {
    let (tags, before) = (server.engine().keyspace.tags(), server.cluster().table());
    // The first table of a process has the slots of its earlier run.
    let are_new = || {
        tags.nesting().is_founding()
            && !before.nodes.is_empty()
            && tags.index_bytes() == 0
            && gained.iter().all(|slot| before.owner(slot).is_none())
    };
    if !gained.is_empty() && !are_new() {
        tags.doubt_nesting();
    }
    if tags.nesting().is_founding()
        && (0..).map_while(Slot::new).all(|it| table.owner(it).is_some())
    {
        tags.nesting().end_founding();
    }
}

/// Tells clients that a database has changed its kind, and so may be on other nodes now. In the exclusive section.
pub fn reroute_databases(server: &dyn ClusterHost, states: &mut Others<'_>) {
    server.engine().keyspace.tags().refuse_loads_in(&SlotSet::all());
    server.engine().keyspace.begin_history(now());
    for state in states.iter_mut() {
        for client in state.clients.iter_mut().filter_map(|place| place.client.as_deref_mut()) {
            redirect_waiting(server, client);
            client.session.tracker.iter().for_each(|it| it.invalidate(server.engine(), None));
        }
    }
}

/// The slots in which this node begins to take writes, as their owner or as the target of single keys.
fn gained(before: &RoutingTable, table: &RoutingTable) -> SlotSet {
    let importing = table.importing.keys().filter(|slot| !before.importing.contains_key(*slot));
    let importing: SlotSet = importing.copied().filter_map(Slot::new).collect();
    table.own_slots.difference(&before.own_slots).union(&importing)
}

/// A slot's new owner does not know what clients have cached, and a forwarding client sees no redirect from which it could
/// learn of the move. Deleting the moved keys is not enough, because clients also cache that a key is missing.
///
/// The former owner tells its links, and the entry node tells its clients, since the former owner may be of another version.
fn flush_forwarded_caches(server: &dyn ClusterHost, states: &Others<'_>, table: &RoutingTable) {
    if server.engine().tracking.is_idle() {
        return;
    }
    let before = server.cluster().table();
    // While a slot migrates key by key, new keys are created on the target.
    let gives_away = !before.own_slots.difference(&table.own_slots).is_empty()
        || table.migrating.keys().any(|slot| !before.migrating.contains_key(slot));
    let has_copy = |table: &RoutingTable| table.myself().is_some_and(|it| it.serves_copy);
    let has_lost_copy = has_copy(&before) && !has_copy(table);
    let owner = |table: &RoutingTable, slot| table.owner(slot).map(|node| node.id);
    let has_moved =
        (0..).map_while(Slot::new).any(|slot| owner(&before, slot) != owner(table, slot));
    for (_, Client { session, .. }) in states.iter().flat_map(|state| state.with_tokens()) {
        let is_concerned = match session.via {
            _ if has_lost_copy && session.port == PortRole::Reader => true,
            Via::Direct => false,
            Via::Link => gives_away,
            Via::Forwarding => gives_away || has_moved,
        };
        if let Some(tracker) = session.tracker.as_ref().filter(|_| is_concerned) {
            tracker.invalidate(server.engine(), None);
        }
    }
}

/// A client that waits for keys of a slot which this node does not serve any more would wait for ever.
fn redirect_waiting(server: &dyn ClusterHost, client: &mut Client) {
    let Some(waiter) = &client.session.waiting else { return };
    if let Err(fault) = judge::of_waiting(server, &client.session, waiter)
        && unblock(server.node(), client, waiter, fault)
        && client.session.unsent() == 0
        && client.connection.replies.is_empty()
    {
        // Its command has had no effect, so the redirect need not pass the commit gate.
        client.session.delivery.depends = Default::default();
    }
}

/// Redirects the clients that wait for keys which MIGRATE has moved out of a migrating slot. The caller holds no lock.
pub fn redirect_waiting_for(server: &dyn ClusterHost, moved: &[Ready]) {
    server.node().exclusively(|states| {
        let table = server.cluster().table();
        let client_slots = states.iter().flat_map(|state| state.clients.iter());
        for client in client_slots.filter_map(|client_slot| client_slot.client.as_deref()) {
            if let Some(waiter) = &client.session.waiting
                && let Some(fault) = judge::of_waiting_for_moved(&table, waiter, moved)
            {
                unblock(server.node(), client, waiter, fault);
            }
        }
    });
    server.node().wake_all();
}

/// False if the wait had ended already.
fn unblock(node: &Node, client: &Client, waiter: &Arc<Waiter>, rejection: Rejection) -> bool {
    let fault = codec::error_of(rejection, &client.session.remote);
    let is_waiting = waiter.end();
    if is_waiting {
        node.engine.blocked.remove(waiter);
        let address = waiter.address;
        if client.session.via == Via::Forwarding {
            node.post(address.worker, WorkerMessage::Rerouted(address.token));
            return true;
        }
        let mut out = Vec::new();
        Reply::new(&mut out, client.session.version).error_bytes(fault.as_bytes());
        node.post(address.worker, WorkerMessage::Served(address.token, out.into(), None));
    }
    is_waiting
}

/// Listeners to the channels of a slot that left are told that they listen no more, and may look for the new owner.
fn end_shard_subscriptions(server: &dyn ClusterHost, states: &mut Others<'_>) {
    let table = server.cluster().table();
    let is_gone = |channel: &[u8]| {
        let slot = Slot::of_key(channel);
        !table.is_own(slot) && !table.is_copied(slot)
    };
    let gone = server.engine().pubsub.write().take_shard_channels(is_gone);
    for (channel, listeners) in gone {
        for Address { worker, token } in listeners {
            let client = states.get_mut(worker).and_then(|state| state.client(token));
            let Some(client) = client else { continue };
            let [_, _, shards] = &mut client.session.subscriptions;
            shards.remove(&channel);
            let left = shards.len();
            let mut out = Vec::new();
            let mut reply = Reply::new(&mut out, client.session.version);
            reply.push(3);
            reply.bulk(b"sunsubscribe");
            reply.bulk(&channel);
            reply.count(left);
            server.node().post(worker, WorkerMessage::Served(token, out.into(), None));
        }
    }
}
