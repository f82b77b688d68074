//! What becomes of a key whose value is damaged in the storage tier for good. It must go, or no snapshot could succeed.
//!
//! | The node | What it does |
//! |---|---|
//! | A primary | Deletes the key, and journals that |
//! | A primary in no-loss mode, while its shard has another member | Hands the shard over, and so becomes a replica |
//! | A replica | Gives up its place in the stream, and with that its membership, and takes a full sync |

use std::sync::atomic::Ordering::Relaxed;

use larder_base::rng::Rng;
use larder_engine::counts::Counts;
use larder_engine::reporting;
use larder_engine::restrictions::Restriction;
use larder_store::DbIndex;

use crate::cluster::handover;
use crate::node::Node;
use crate::node::slot_wait;
use crate::replication::roles;
use crate::server::Server;
use crate::system::clock::now;
use crate::system::log::warning;
use crate::tier::{Damage, Runtime, files, micros};

/// Ends the reads that hang, and deals with the damage that was found. The main thread calls it ten times a second.
pub fn tick(server: &Server) {
    let Some(tier) = server.tier.get() else { return };
    tier.fail_overdue_reads();
    if is_resigning(server, tier)
        || tier.damage.lock().is_empty()
        || server.node.engine.restrictions.has(Restriction::Loading)
    {
        return;
    }
    let mut damage = std::mem::take(&mut *tier.damage.lock());
    // A write or an expiry may have removed the value meanwhile.
    damage.retain(|it| {
        tier.storage.has(&it.location)
            && server.node.engine.keyspace.refers_to(&it.key, it.location.address)
    });
    if damage.is_empty() {
        return;
    }
    let has_other_member =
        || server.cluster.roster_status().is_some_and(|it| it.is_no_loss && it.members.len() > 1);
    if server.replication.is_replica() {
        sync_again(server, tier, &damage);
    } else if has_other_member() {
        warning(
            "A value is damaged in the storage tier. This node hands its shard to a member that has it. Check the disk",
        );
        tier.resigned_at.store(micros(), Relaxed);
        handover::begin(server, true);
        tier.damage.lock().append(&mut damage);
    } else if !delete_keys(&server.node, tier, &damage) {
        tier.damage.lock().append(&mut damage);
    }
}

/// Whether a handover is under way, or has failed too recently for the next try.
fn is_resigning(server: &Server, tier: &Runtime) -> bool {
    const AGAIN_MICROS: u64 = 3_000_000;
    let since = tier.resigned_at.load(Relaxed);
    if since == 0 || server.shutdown.is_wanted() {
        return server.shutdown.is_wanted();
    }
    let goes_on = handover::is_running(server)
        || (!server.replication.is_replica() && micros() - since < AGAIN_MICROS);
    if !goes_on {
        tier.resigned_at.store(0, Relaxed);
        // The cluster took the handover for the beginning of a shutdown.
        handover::abort(server);
    }
    goes_on
}

/// A replica may not delete its primary's keys, so it needs them again.
fn sync_again(server: &Server, tier: &Runtime, damage: &[Damage]) {
    if server.replication.state().differs {
        return;
    }
    tier.counts.damaged.fetch_add(damage.len() as u64, Relaxed);
    warning(
        "A value is damaged in the storage tier. This replica asks for a full sync. Check the disk",
    );
    server.node.exclusively(|_| {
        roles::set_differs(server, server.replication.is_replica());
        roles::reconnect(server);
    });
}

/// Deletes the keys as eviction would, so that replicas and the AOF follow. False if the data must not change now.
fn delete_keys(node: &Node, tier: &Runtime, damage: &[Damage]) -> bool {
    let Some(mut state) = node.applier_state.try_lock_for(slot_wait::PATIENCE) else {
        return false;
    };
    if node.engine.keyspace.is_passive() {
        return false;
    }
    let (mut ready, mut deleted, mut file) = (Vec::new(), 0, 0);

    for Damage { key, location } in damage {
        for db in (0..=u8::MAX).take(node.engine.keyspace.databases()).map(DbIndex) {
            if node.engine.keyspace.is_empty(db) {
                continue;
            }
            let mut view = node.engine.keyspace.view_none(&node.engine.settings, db, now());
            // If a script holds the slot, compaction finds the damage again.
            view.limit_wait(slot_wait::patience);
            view.lock_key(key, node.engine.keyspace.locate(key));
            if !view.has_given_up()
                && tier.storage.has(location)
                && view.remove_damaged(key, location.address)
            {
                (deleted, file) = (deleted + 1, location.id().0);
            }
            state.stats.count(&view.tally);
            reporting::publish_changes(&node.engine, &mut view, 0, &mut ready);
        }
    }
    node.serve_ready(&mut ready, now(), &mut state.stats, &mut Rng::new(1));
    drop(state);
    node.wake_all();
    node.engine.journal.wake_sleepers();
    if deleted > 0 {
        tier.counts.damaged.fetch_add(deleted, Relaxed);
        warning(&format!(
            "Deleted {deleted} keys whose values were damaged in the storage tier, the last in {}. Check the disk",
            files::name_of(file)
        ));
    }
    true
}
