//! Scans the keyspace for big keys, and draws samples of all keys, on a thread of its own. It runs only while somebody asks for
//! them, and changes no key.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::Duration;

use larder_engine::Engine;
use larder_store::{DbIndex, RecordRef};

use crate::node::Node;
use crate::observe::key_sample;
use crate::observe::snapshot::TABLE_BYTES_PER_KEY;
use crate::server::Server;
use crate::system::clock::{Instant, now};
use crate::system::log::warning;
use crate::system::threads;
use crate::telemetry::big_keys::{Sample, Sizes};

/// The scan ends when nobody has asked for this long.
const LINGER: Duration = Duration::from_secs(60);
/// Keys that are visited while their slot is locked.
const STEP_KEYS: usize = 64;
/// The scan works this long at a time, and then rests two hundred times as long as it has worked.
const BURST: Duration = Duration::from_micros(250);
const REST_FACTOR: u32 = 200;
/// A burst that the scheduler has interrupted must not cause a longer rest than this.
const REST_MAX: Duration = Duration::from_millis(250);
/// The time between two passes.
const PAUSE: Duration = Duration::from_secs(3);
/// A sample serves this long before another one is drawn.
const SAMPLE_AGE: Duration = Duration::from_secs(3);
/// The most memory that the scan takes beside its sample.
const SIZES_BYTES_MAX: usize = 384 << 10;

/// What the scan has found so far. It starts the scan if that is not running.
pub fn read(server: &Server) -> Arc<Sizes> {
    let mut state = server.node.key_stats.big.0.lock();
    if state.wanted.replace(Instant::now()).is_none()
        && let Some(server) = server.myself()
        && let Err(error) = threads::spawn("key-scan", move || run(&server.node))
    {
        warning(&format!("No thread to scan for big keys: {error}"));
        state.wanted = None;
    }
    Arc::clone(&state.found)
}

/// The latest sample of all keys, once there is one. It has the scan's thread renew the sample.
pub fn sample(server: &Server) -> Option<Arc<Sample>> {
    read(server);
    let mut state = server.node.key_stats.big.0.lock();
    state.wants_sample = true;
    state.sample.as_ref().map(|(sample, _)| Arc::clone(sample))
}

fn renew_sample(node: &Node) {
    let state = &node.key_stats.big.0;
    let is_due = {
        let state = state.lock();
        state.wants_sample && state.sample.as_ref().is_none_or(|(_, at)| at.elapsed() >= SAMPLE_AGE)
    };
    if is_due {
        let found = Arc::clone(&state.lock().found);
        let bound = &node.ledger.observers.scan_bound;
        bound.store(usize::MAX, Relaxed);
        let sample = Arc::new(key_sample::draw(&node.engine, &found.keys));
        let bytes = sample.memory();
        let mut state = state.lock();
        (state.wants_sample, state.sample) = (false, Some((sample, Instant::now())));
        bound.store(SIZES_BYTES_MAX + bytes, Relaxed);
    }
}

fn run(node: &Node) {
    node.ledger.observers.scan_bound.store(SIZES_BYTES_MAX, Relaxed);
    (node.memory.observe)();
    while let Some(sizes) = pass(node) {
        node.key_stats.big.0.lock().found = Arc::new(sizes);
        let ended = Instant::now();
        while ended.elapsed() < PAUSE {
            renew_sample(node);
            sleep(REST_MAX);
        }
        if !goes_on(node, None) {
            return;
        }
    }
}

/// Whether the scan is still wanted. It publishes a partial result until there is a complete one.
fn goes_on(node: &Node, partial: Option<&Sizes>) -> bool {
    let mut state = node.key_stats.big.0.lock();
    if state.wanted.is_none_or(|wanted| wanted.elapsed() > LINGER) || node.is_stopping() {
        *state = Default::default();
        node.ledger.observers.scan_bound.store(0, Relaxed);
        return false;
    }
    if let Some(partial) = partial.filter(|_| !state.found.is_complete) {
        state.found = Arc::new(partial.clone());
    }
    true
}

/// Visits every key once; `None` if the scan ends meanwhile.
fn pass(node: &Node) -> Option<Sizes> {
    let (sizes, mut began) = (RefCell::new(Sizes::default()), Instant::now());
    for db in (0..=u8::MAX).take(node.engine.keyspace.databases()).map(DbIndex) {
        for slot in node.engine.keyspace.occupied_slots(db) {
            let mut cursor = Some(u64::from(slot));
            while let Some(from) = cursor {
                cursor = step(&node.engine, (db, slot), from, &sizes);
                if began.elapsed() >= BURST {
                    goes_on(node, Some(&sizes.borrow())).then_some(())?;
                    sleep((began.elapsed() * REST_FACTOR).min(REST_MAX));
                    renew_sample(node);
                    began = Instant::now();
                }
            }
        }
    }
    Some(Sizes { is_complete: true, ..sizes.into_inner() })
}

/// Visits some keys of a slot, and returns the cursor of the rest. A slot that a long command holds is left out.
fn step(
    engine: &Engine,
    place: (DbIndex, u16),
    cursor: u64,
    sizes: &RefCell<Sizes>,
) -> Option<u64> {
    let ((db, slot), now) = (place, now());
    let mut view = engine.keyspace.view_none(&engine.settings, db, now);
    view.limit_wait(|| Duration::from_millis(10));
    view.lock_slots(&[slot]);
    if view.has_given_up() {
        return None;
    }
    // No record is "wanted", because the scan would delete the expired ones among those.
    let measure = |record: RecordRef<'_>| {
        if record.deadline().is_none_or(|deadline| deadline > now) {
            let bytes = record.total_usage() + TABLE_BYTES_PER_KEY;
            sizes.borrow_mut().add(place, record.key(), record.type_name(), bytes);
        }
        false
    };
    Some(view.scan_until(slot, cursor, STEP_KEYS, measure, |_| {})).filter(|next| *next != 0)
}
