//! The last resort before a write is refused for lack of memory. A region keeps an expired shared key until all other regions
//! have reported past its expiry time, which takes as long as a link is cut. Here such keys are deleted sooner.
//!
//! The deletion is an ordinary expiry: it leaves a tombstone that removes only what this region holds, so the regions converge.

use std::time::Duration;

use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_engine::counts::Counts;
use larder_engine::reporting::{self, Ready};
use larder_store::DbIndex;

use crate::server::Server;
use crate::system::clock::Instant;
use crate::telemetry::stats::Stats;

/// How long one command may be held up. The next one goes on.
const PATIENCE: Duration = Duration::from_micros(500);
/// Keys that are deleted under one lock.
const BATCH: usize = 1024;

impl Server {
    /// Evicts as [`Server::make_room`] does, and then deletes the expired keys that a region keeps. False if memory is still
    /// full and nothing more can go. The caller holds no slot.
    pub fn find_room(
        &self,
        now: Millis,
        rng: &mut Rng,
        stats: &mut Stats,
        ready: &mut Vec<Ready>,
    ) -> bool {
        self.make_room(now, rng, stats, ready) || self.expire_kept_keys(now, stats, ready)
    }

    fn expire_kept_keys(&self, now: Millis, stats: &mut Stats, ready: &mut Vec<Ready>) -> bool {
        if !self.node.engine.regions.is_on() || self.node.engine.keyspace.is_passive() {
            return false;
        }
        let (kept, begun, before) =
            (&self.node.engine.regions.kept_slots, Instant::now(), stats.expired);
        // The keys of a hidden slot are still those of the node that it comes from.
        for slot in
            kept.iter().filter(|slot| !self.node.engine.keyspace.is_hidden(DbIndex(0), *slot))
        {
            let mut view =
                self.node.engine.keyspace.view_none(&self.node.engine.settings, DbIndex(0), now);
            view.lock_free(&[slot]);
            if view.has_given_up() {
                continue;
            }
            let due = view.keys_due_by(slot, now);
            due.iter().take(BATCH).for_each(|key| view.expire_now(key));
            if due.len() <= BATCH {
                kept.remove(slot);
            }
            stats.count(&view.tally);
            reporting::publish_changes(&self.node.engine, &mut view, 0, ready);
            let is_late = stats.expired > before && begun.elapsed() >= PATIENCE;
            if is_late || due.len() > BATCH || !self.node.is_out_of_memory() {
                return true;
            }
        }
        !self.node.is_out_of_memory()
    }
}
