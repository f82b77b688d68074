//! What keeps a full cache a cache: reads are reported to the other regions, and the tombstones of evictions are dropped once they
//! take too much memory. `larder_regions::Recall` says why that is safe. The timekeeper drives both.

use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::time::Millis;
use larder_regions::link::Sender;
use larder_regions::{Head, Mode, Slots, Stamp};
use larder_store::DbIndex;

use super::host::RegionHost;
use super::primary::{self, Primary};
use crate::system::clock::{Instant, now, uptime_ms};

/// A key is reported at most once in this time.
const PERIOD_MS: u64 = 500;
/// A link that is slower than so many ticks misses reports.
const BATCHES_MAX: usize = 8;

/// The tombstones of evictions may take this fraction of `maxmemory`. The program itself takes a part of that limit, and
/// more tombstones arrive during a pass, so it is well below the tenth of the keys that the manual promises.
const BUDGET_SHARE: usize = 48;
/// The memory of a tombstone beside its name.
const TOMBSTONE_BYTES: usize = 56;
/// No sample is taken while tombstones of this size would fit.
const LARGE_BYTES: usize = 1024;
const SAMPLE_KEYS: usize = 256;
/// The pause after a sample that has found the tombstones within their budget.
const REST: Duration = Duration::from_millis(100);
/// The time that dropping may take in one tick.
const DROPPING: Duration = Duration::from_millis(150);

/// Collects the keys that were read since the last tick.
pub(super) fn collect_reads(server: &dyn RegionHost) {
    let (settings, reads) = (&*server.engine().regions.settings, server.engine().keyspace.reads());
    let peers = server.links().peers.lock().clone();
    let is_linked = peers.iter().any(|peer| !peer.state.lock().links.is_empty());
    if !is_linked || !settings.may_have(Mode::Shared, b"") {
        return reads.close();
    }
    let keys = reads.take(uptime_ms().0.unsigned_abs() / PERIOD_MS);
    if !keys.is_empty() {
        let mut reports = server.links().reads.lock();
        if reports.batches.len() == BATCHES_MAX {
            reports.batches.pop_front();
        }
        reports.batches.push_back(keys.into());
        reports.count += 1;
    }
}

/// Sends the batches after the first `sent` ones.
pub(super) fn send_reads(
    server: &dyn RegionHost,
    sender: &Sender,
    sent: &mut usize,
    out: &mut Vec<u8>,
) {
    let reports = server.links().reads.lock();
    let unsent = reports.count - std::mem::replace(sent, reports.count);
    let batches: Vec<_> = reports.batches.iter().rev().take(unsent).cloned().collect();
    drop(reports);
    sender.report_reads(batches.iter().flat_map(|batch| batch.iter()).map(|key| &**key), out);
}

/// Keeps the tombstones of evictions within their budget. Each pass drops the older half.
pub(super) struct TombstoneLimit {
    /// The next slot of the present pass.
    pass: Option<u16>,
    /// The slot at which the next sample begins.
    sample_from: u16,
    rests_until: Instant,
}

impl TombstoneLimit {
    pub fn new() -> TombstoneLimit {
        TombstoneLimit { pass: None, sample_from: 0, rests_until: Instant::now() }
    }

    pub fn tick(&mut self, server: &dyn RegionHost) {
        let (engine, begun) = (server.engine(), Instant::now());
        let budget = server.node().maxmemory.load(Ordering::Relaxed) / BUDGET_SHARE;
        let may_exceed = || {
            let count = engine.keyspace.volatile_len(DbIndex::SHADOW);
            budget > 0 && count.saturating_mul(LARGE_BYTES) > budget && begun >= self.rests_until
        };
        let is_due = self.pass.is_some() || may_exceed();
        let Some(eviction) = engine.settings.eviction.filter(|_| is_due) else { return };
        let owned = server.links().ledger.lock().owned().clone();
        if owned.is_empty() || primary::is_paused(server) {
            return;
        }
        let mut data = Primary::new(server);
        if self.pass.is_none() {
            let floor = self.sample(server, &data, &owned, (budget, eviction.volatile_only));
            match floor.map(|floor| data.raise_evicted(floor, !eviction.volatile_only)) {
                Some(Ok(())) => self.pass = Some(0),
                Some(Err(_)) | None => self.rests_until = Instant::now() + REST,
            }
        }
        while let Some(from) = self.pass.filter(|_| begun.elapsed() < DROPPING) {
            let slot = engine.keyspace.occupied_from(DbIndex::SHADOW, from);
            self.pass = slot.map(|slot| slot + 1);
            // The next pass meets whatever this one could not drop.
            let _ = slot.filter(|slot| owned.get(*slot)).map(|slot| data.drop_evictions(slot));
        }
        engine.journal.wake();
        server.node().wake_all();
    }

    /// The median floor of the tombstones that could be dropped, if a sample shows that they exceed the budget.
    fn sample(
        &mut self,
        server: &dyn RegionHost,
        data: &Primary<'_>,
        owned: &Slots,
        (budget, volatile_only): (usize, bool),
    ) -> Option<Stamp> {
        let engine = server.engine();
        let slots = engine.keyspace.occupied_slots(DbIndex::SHADOW);
        let (before, after) =
            slots.split_at(slots.partition_point(|slot| *slot < self.sample_from));
        let (mut floors, mut seen, mut bytes) = (Vec::new(), 0, 0);
        // A stamp that is ahead of the clock would let the mark evict writes that are yet to be made.
        let present = Stamp::at(engine.regions.steady(now()));
        for slot in after.iter().chain(before).copied().filter(|slot| owned.get(*slot)) {
            let settled = engine.regions.mark(slot).settled;
            let can_go =
                |it: &Head| it.floor < present && (!volatile_only || it.exposed <= settled);
            for key in data.tombstones(slot, Millis::MAX).iter().take(SAMPLE_KEYS) {
                seen += 1;
                if let Some(head) = data.eviction(key).filter(can_go) {
                    floors.push(head.floor);
                    bytes += key.len() + TOMBSTONE_BYTES;
                }
            }
            self.sample_from = slot + 1;
            if seen >= SAMPLE_KEYS {
                break;
            }
        }
        let count = engine.keyspace.volatile_len(DbIndex::SHADOW);
        floors.sort_unstable();
        floors
            .get(floors.len() / 2)
            .copied()
            .filter(|_| count.saturating_mul(bytes) / seen > budget)
    }
}
