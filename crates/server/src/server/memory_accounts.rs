//! Enters the holders of working memory into the ledger, and gives each its share. Clients and workers enter their own.

use std::sync::atomic::Ordering::Relaxed;

use larder_base::limits::MIB;
use larder_net::tls::session_memory;

use super::Server;
use crate::config::{Config, EvictionPolicy};
use crate::working_memory::{Account, budget_of};

/// This part of `maxmemory` is for working memory as far as it is needed, so that `used_memory` stays below `maxmemory` under
/// an ordinary load, as monitoring expects.
const TAKEN_PART: usize = 32;
const TAKEN_BYTES_MIN: usize = MIB;
/// The part of the budget for each cache whose entries can be made again: TLS sessions, and the scripts that EVAL brought.
const CACHE_PART: usize = 16;
/// The unused ends of the heap's arenas may be as large as this part of the budget. They count as fragmentation.
const ARENAS_PART: usize = 2;
/// A script's constants are in its source and in its code.
const SCRIPT_COPIES: usize = 2;

impl Server {
    /// Derives the budget from a configuration.
    pub(super) fn configure_working_memory(&self, config: &Config) {
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let (ledger, maxmemory) = (&self.node.ledger, size(config.maxmemory));
        let headroom = config.memory_headroom.resolve(config.maxmemory).filter(|_| maxmemory > 0);
        let budget = headroom.map(|headroom| budget_of(maxmemory, size(headroom)));
        let taken = match (budget, config.maxmemory_policy) {
            // Without a budget, only `maxmemory` bounds it.
            (None, _) => usize::MAX,
            (Some(_), EvictionPolicy::NoEviction) => 0,
            (Some(_), _) => (maxmemory / TAKEN_PART).max(TAKEN_BYTES_MIN),
        };
        ledger.configure(budget, taken);
        larder_heap::limit_arenas(ledger.part(ARENAS_PART));
        session_memory::limit(ledger.part(CACHE_PART));
        self.node.scripts.known.limit_source_bytes(ledger.part(CACHE_PART * SCRIPT_COPIES));
    }

    /// Brings the accounts up to date, and divides the budget again. The caller holds no slot.
    pub fn review_working_memory(&self) {
        let (node, engine, ledger) = (&self.node, &self.node.engine, &self.node.ledger);
        let interpreters = &node.scripts.interpreter_bytes;
        let scripts = SCRIPT_COPIES * node.scripts.known.statistics().evictable_bytes
            + interpreters.scripts.load(Relaxed)
            + interpreters.functions.load(Relaxed)
            + interpreters.spare.load(Relaxed);
        let tracking = engine.tracking.memory();
        // The lock is held while a cursor is read, and the last figure will do until then.
        if let Some(cursors) = self.search.cursors().try_lock() {
            ledger.set(Account::Cursors, cursors.bytes());
        }
        if let Some(charts) = self.history.try_lock() {
            let named = engine.keyspace.history().named.memory();
            let samples = charts.memory() + node.key_stats.events.memory() + named;
            if ledger.observers.samples.load(Relaxed) != samples {
                ledger.observers.samples.store(samples, Relaxed);
            }
        }
        ledger.set(Account::Observers, node.observed() + ledger.observers.samples.load(Relaxed));
        let kept = node.messages_bytes.load(Relaxed);
        ledger.set(Account::Transit, node.mail_bytes() + self.cluster.queued_bytes() + kept);
        ledger.set(Account::Tracking, tracking);
        ledger.set(Account::Scripts, scripts);
        ledger.set(Account::KeyHistory, engine.keyspace.history().memory());
        ledger.set(Account::TlsSessions, session_memory::used());
        ledger.set(Account::Storage, self.tier.read_bytes() + self.tier.write_bytes());
        ledger.set(Account::ChangedKeys, engine.changed.memory());
        ledger.set(Account::Journal, engine.journal.surplus());
        ledger.set(Account::Snapshots, node.snapshot_bytes());
        ledger.charge_deleted_values();
        ledger.divide();
        engine.tracking.limit_memory(ledger.share(tracking, [1, 3]));
    }
}
