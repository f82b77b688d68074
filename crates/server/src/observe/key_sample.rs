//! Draws a uniform sample of this node's keys, from which the status page computes its tree of prefixes. Each slot contributes in
//! proportion to its keys, because a hash tag may put a whole prefix into one slot. It changes no key.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use larder_base::Slot;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_diagnostics::masks::SharedPrefixes;
use larder_engine::Engine;
use larder_store::settings::EvictionBits;
use larder_store::{DbIndex, ExpiryMode, RecordRef};

use crate::observe::snapshot::TABLE_BYTES_PER_KEY;
use crate::system::clock::now;
use crate::telemetry::big_keys::{BigKey, Sample, SampledKey};
use crate::telemetry::commandlog::shortened_argument;
use crate::telemetry::key_events::SAMPLE_MAX;

/// Keys that are visited while their slot is locked.
const STEP_KEYS: usize = 64;

/// A few keys of this size can outweigh all others, so they are counted one by one.
const LARGE_BYTES: usize = 64 << 10;

/// Draws up to [`SAMPLE_MAX`] keys, in random order, and measures the large ones among `big` again.
pub fn draw(engine: &Engine, big: &[BigKey]) -> Sample {
    let keyspace = &engine.keyspace;
    let databases = (0..=u8::MAX).take(keyspace.databases()).map(DbIndex);
    let population: usize = databases.clone().map(|db| keyspace.visible_len(db).0).sum();
    // A fixed seed keeps the page's figures steady while the keys stay the same.
    let (mut keys, mut rng) = (Vec::new(), Rng::new(0));
    // Each key earns `SAMPLE_MAX` credits, and a place in the sample costs `price`.
    let price = population.max(SAMPLE_MAX);
    for db in databases {
        for slot in
            keyspace.occupied_slots(db).into_iter().filter(|it| !keyspace.is_hidden(db, *it))
        {
            let Some(slot) = Slot::new(slot).filter(|_| keyspace.is_free_soon(db, slot)) else {
                continue;
            };
            // The random part rounds up or down without favouring any slot.
            let credit = keyspace.count_in_slot(db, slot) * SAMPLE_MAX + rng.below_usize(price);
            let quota = (credit / price).min(2 * SAMPLE_MAX - keys.len());
            let mut found = first_keys(engine, db, slot.get(), quota);
            // The order within a bucket depends on the age of the keys, so the choice must be random.
            for _ in 0..quota.min(found.len()) {
                keys.push(found.swap_remove(rng.below_usize(found.len())));
            }
        }
    }
    for last in (1..keys.len()).rev() {
        keys.swap(last, rng.below_usize(last + 1));
    }
    keys.truncate(SAMPLE_MAX);
    let prefixes =
        SharedPrefixes::of(&Vec::from_iter(keys.iter().map(|key| &*key.name)), population);
    let large = big.iter().filter(|key| key.bytes >= LARGE_BYTES);
    let large: Vec<SampledKey> = large.filter_map(|key| look_up(engine, key)).collect();
    let names: BTreeSet<(u8, &[u8])> = large.iter().map(|key| (key.db.0, &*key.name)).collect();
    keys.retain(|key| !names.contains(&(key.db.0, &*key.name)));
    Sample { keys, population: population.saturating_sub(large.len()), large, prefixes }
}

/// `None` if the key is gone or busy, or if its name was shortened.
fn look_up(engine: &Engine, BigKey { db, name, .. }: &BigKey) -> Option<SampledKey> {
    let (slot, now) = (engine.keyspace.locate(name).slot, now());
    let mut view = engine.keyspace.view_none(&engine.settings, *db, now);
    view.set_expiry_mode(ExpiryMode::Hide);
    view.limit_wait(|| Duration::from_millis(10));
    view.lock_slots(&[slot]);
    if view.has_given_up() {
        return None;
    }
    view.stored_record(name).map(|record| measure(engine, *db, record, now))
}

fn measure(engine: &Engine, db: DbIndex, record: RecordRef<'_>, now: Millis) -> SampledKey {
    let bits = engine.settings.eviction_bits;
    let idle_ms = || bits.idle_ms(record.eviction_bits(), engine.keyspace.moment(now));
    SampledKey {
        db,
        name: shortened_argument(record.key()),
        bytes: record.total_usage() + TABLE_BYTES_PER_KEY,
        has_ttl: record.deadline().is_some(),
        idle_seconds: (bits != EvictionBits::Frequency).then(|| idle_ms() / 1000),
    }
}

/// At least `count` keys of a slot, if it has so many. A table's order is that of a keyed hash, so they are a fair sample of it.
fn first_keys(engine: &Engine, db: DbIndex, slot: u16, count: usize) -> Vec<SampledKey> {
    let (keys, mut cursor) = (RefCell::new(Vec::new()), u64::from(slot));
    loop {
        let (missing, now) = (count.saturating_sub(keys.borrow().len()), now());
        if missing == 0 {
            break;
        }
        let mut view = engine.keyspace.view_none(&engine.settings, db, now);
        view.limit_wait(|| Duration::from_millis(10));
        view.lock_slots(&[slot]);
        if view.has_given_up() {
            break;
        }
        // No record is "wanted", because the scan would delete the expired ones among those.
        let visit = |record: RecordRef<'_>| {
            if record.deadline().is_none_or(|deadline| deadline > now) {
                keys.borrow_mut().push(measure(engine, db, record, now));
            }
            false
        };
        cursor = view.scan_until(slot, cursor, missing.min(STEP_KEYS), visit, |_| {});
        if cursor == 0 {
            break;
        }
    }
    keys.into_inner()
}
