//! Metrics: typed rows with labels that any thread can read without stopping the workers.
//!
//! Workers count in their own states. `collect` copies those figures into `reports`, and a `snapshot` sums the reports.
//! The rows that `sections` lists turn a snapshot into samples (`metric`), and `info` is one way to print them.

pub mod applications;
mod caching;
pub mod collect;
mod definitions;
mod exposure;
mod following;
mod forwarding;
pub mod info;
mod key_sample;
pub mod key_scan;
pub mod lists;
mod long_requests;
pub mod memcached;
pub mod memory;
pub mod metric;
pub mod metrics;
mod miss_causes;
mod modules;
mod no_loss;
pub mod past;
mod paused;
pub mod persistence;
mod regions;
pub mod replication;
pub mod replication_status;
pub mod sampled;
mod search;
pub mod sections;
mod settings;
mod shards;
pub mod sizing;
pub mod snapshot;
mod storage;
#[cfg(test)]
mod tests;
pub mod turns;
pub mod unevictable;
mod upkeep;
mod users;
mod working_memory;

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::dispatch::runner::Call;
use crate::observe::collect::Scope;
use crate::observe::snapshot::Snapshot;
use crate::server::Server;
use crate::system::clock::Instant;
use crate::telemetry::recent_rates::Activity;
use crate::telemetry::reports::Lent;
use crate::telemetry::stats::CommandStats;

impl Server {
    /// Notes how much memory is used: the most, and what it was when the server had just started. Returns
    /// what it is now.
    pub fn note_memory(&self) -> snapshot::MemoryUse {
        let observed = self.node.observed();
        let used = (self.node.memory.used)() + observed;
        self.memory_marks.peak.fetch_max(used, Ordering::Relaxed);
        // Only the first call of all finds nothing there.
        let first = Ordering::Relaxed;
        let _ = self.memory_marks.at_start.compare_exchange(0, used, first, Ordering::Relaxed);
        snapshot::MemoryUse { used, uncounted: self.node.uncounted() + observed }
    }

    /// Notes what saves cost; to be called ten times a second.
    pub fn note_snapshot_memory(&self) {
        let bytes = self.node.engine.keyspace.snapshot_bytes();
        let mut memory = self.memory_marks.of_snapshots.lock();
        memory.of_save.watch(self.durability.saves.is_running(), bytes);
        memory.of_rewrite.watch(self.durability.aof.is_rewriting(self), bytes);
    }

    /// Notes the recent past of replication, in the applier's state; to be called ten times a second, with no lock held.
    pub fn sample_applier_rates(&self) {
        /// The applier of a stream lets others in between. A beat that is left out does no harm: rates heed the time.
        const PATIENCE: Duration = Duration::from_millis(20);
        let Some(mut applier_state) = self.node.applier_state.try_lock_for(PATIENCE) else {
            return;
        };
        let counts = &self.replication.counts;
        let [received, sent] =
            [&counts.received, &counts.sent].map(|count| count.load(Ordering::Relaxed));
        let commands = applier_state.stats.commands;
        let counts = Activity { commands, received, sent, ..Activity::default() };
        applier_state.recent_rates.beat(Instant::now(), counts, [0; 2]);
        self.report(self.applier_number(), &applier_state, Scope::Counters);
    }
}

/// The snapshot for a command that reads metrics. Its worker has collected the reports, unless the command is part of a
/// transaction or script in the exclusive section.
pub fn snapshot<'w>(call: &Call<'_, 'w, '_>) -> Snapshot<'w> {
    report_if_exclusive(call);
    let server = call.runner.server;
    let mut snapshot = Snapshot::of_reports(server, call.runner.now);
    snapshot.shows_valkey_version = server.dialects.shows_valkey_version(call.session.audience);
    snapshot
}

fn report_if_exclusive(call: &Call<'_, '_, '_>) {
    let (Some(states), runner) = (&call.others, &call.runner) else { return };
    let lent = Lent::new(call.client(), runner.stats, runner.commands);
    runner.server.report_all(states, Some((runner.worker, &lent)));
}

/// CONFIG RESETSTAT: counts begin anew; what is there now stays.
pub fn reset(call: &mut Call<'_, '_, '_>) {
    let server = call.runner.server;
    report_if_exclusive(call);
    let mut counted = server.counted_before_reset.lock();
    counted.add(&past::since_reset(server));
    call.runner.stats.reset();
    call.runner.commands.fill(CommandStats::default());
    server.errors.lock().clear();
    server.node.key_stats.cross_slot.reset();
    server.node.connected.rejected.store(0, Ordering::Relaxed);
    server.node.connected.reserve.closed.store(0, Ordering::Relaxed);
    server.replication.reset_counts();
    server.node.key_stats.slots.reset();
    server.cluster.tell(larder_cluster::membership::Event::ResetStats);
    server.node.evictions.reset();
    server.node.engine.keyspace.history().reset_counts();
    server.node.budget.reset();
    server.node.ledger.waits.store(0, Ordering::Relaxed);
    server.tier.get().into_iter().for_each(|tier| tier.counts.reset());
    server.node.background.reset();
    server.node.defragmentation.reset();
    server.users.log.reset_counts();
    for state in call.others.iter_mut().flat_map(|others| others.iter_mut()) {
        state.stats.reset();
        state.commands.fill(CommandStats::default());
        state.recent_rates.reset();
    }
    report_if_exclusive(call);
    drop(counted);
    // After the reports, with which the sessions have handed in their requests.
    call.session.report_requests();
    server.users.usages().iter().for_each(|(_, usage)| usage.reset_counts());
}
