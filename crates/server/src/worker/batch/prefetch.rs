//! Fetches the memory of a batch's next commands while the present ones run.

use std::sync::atomic::Ordering::Relaxed;

use larder_commands::Flags;
use larder_commands::Group;
use larder_engine::Engine;
use larder_engine::restrictions::Restriction;
use larder_store::DbIndex;
use larder_store::keyspace::{Ahead, Located};

use super::{Batch, Parsed};
use crate::server::Server;

/// Commands whose memory is fetched in one go: enough that the misses overlap, and not so many that they wait for each other.
const GROUP: usize = 4;
/// How many groups ahead, its own counted, a command's slot, bucket and record are fetched: each step needs what the one before
/// fetched.
const SLOTS_AHEAD: usize = 5;
const BUCKETS_AHEAD: usize = 4;
const RECORDS_AHEAD: usize = 3;
/// And the contents of collections, which lie apart from their records.
const VALUES_AHEAD: usize = 2;

impl Batch {
    /// Fetches memory for the commands that run after the one with this number.
    #[inline(always)]
    pub fn look_ahead(&self, server: &Server, running: usize) {
        if running >= self.next_fetch.load(Relaxed) {
            self.fetch(server, running);
        }
    }

    /// Whether many of its requests seem to name the same key.
    #[inline(always)]
    pub fn has_hot_key(&self) -> bool {
        self.hot.load(Relaxed) != 0
    }

    #[inline(never)]
    fn fetch(&self, server: &Server, running: usize) {
        let due = self.next_fetch.load(Relaxed);
        self.next_fetch.store(running + GROUP, Relaxed);
        let requests = self.requests.get(running..).filter(|_| self.requests.len() > 1);
        let Some(requests @ [first, ..]) = requests else { return };
        // Nearly all are of one database.
        let near = server.node.engine.keyspace.ahead(first.db);
        let keys = |parsed: &Parsed| {
            Some(if parsed.db == first.db { near } else { far(&server.node.engine, parsed.db) })
        };
        // At the start of a batch, and after requests that were left out, each step catches up.
        let is_steady = running == due && running > 0;
        if !is_steady {
            self.hot.store(hot_hash(requests).unwrap_or(0), Relaxed);
        }
        let hot = self.hot.load(Relaxed);
        match requests.first_chunk::<{ SLOTS_AHEAD * GROUP }>() {
            _ if hot != 0 => fetch_except(&server.node.engine, requests, is_steady, hot),
            // With constant bounds the loops are much shorter.
            Some(window) if is_steady => fetch_steps(steps(window, true), keys),
            _ => fetch_steps(steps(requests, is_steady), keys),
        }
        if server.node.engine.restrictions.has(Restriction::Region) {
            fetch_shadows(&server.node.engine, steps(requests, is_steady));
        }
    }
}

/// The requests whose slots, buckets, records and values are fetched now, of those that run next.
#[inline(always)]
fn steps(requests: &[Parsed], is_steady: bool) -> [&[Parsed]; 4] {
    let step = |groups: usize| {
        let from = if is_steady { (groups - 1) * GROUP } else { 0 };
        requests.get(from..requests.len().min(groups * GROUP)).unwrap_or_default()
    };
    [step(SLOTS_AHEAD), step(BUCKETS_AHEAD), step(RECORDS_AHEAD), step(VALUES_AHEAD)]
}

/// The hash of one of the first two keys, if a third of the first requests name it.
#[inline(never)]
fn hot_hash(requests: &[Parsed]) -> Option<u64> {
    const SAMPLE: usize = 12;
    let hashes =
        requests.first_chunk::<SAMPLE>()?.iter().filter_map(|parsed| Some(parsed.at?.hash));
    hashes.clone().take(2).find(|hash| hashes.clone().filter(|it| it == hash).count() >= SAMPLE / 3)
}

/// Leaves a hot key out. It is in the cache already, and each step would take its slot's lock from the other workers.
#[inline(never)]
fn fetch_except(engine: &Engine, requests: &[Parsed], is_steady: bool, hot: u64) {
    let keys = |parsed: &Parsed| (parsed.at?.hash != hot).then(|| engine.keyspace.ahead(parsed.db));
    fetch_steps(steps(requests, is_steady), keys);
}

#[cold]
fn far(engine: &Engine, db: DbIndex) -> Ahead<'_> {
    engine.keyspace.ahead(db)
}

/// In a region, a write also changes the key's record in the shadow database.
#[inline(never)]
fn fetch_shadows(engine: &Engine, steps: [&[Parsed]; 4]) {
    let shadow = engine.keyspace.ahead(DbIndex::SHADOW);
    fetch_steps(steps, |parsed| parsed.entry?.command.flags.has(Flags::WRITE).then_some(shadow));
}

/// Takes each of four groups of requests one step further, in the database that `keys` names for each request.
#[inline(always)]
fn fetch_steps<'k>(
    [slots, buckets, records, values]: [&[Parsed]; 4],
    keys: impl Fn(&Parsed) -> Option<Ahead<'k>>,
) {
    let place = |parsed: &Parsed| -> Option<(Ahead<'k>, Located)> {
        parsed.at.and_then(|at| Some((keys(parsed)?, at)))
    };
    let is_collection = |parsed: &Parsed| parsed.entry.is_some_and(|entry| entry.collection);
    for parsed in slots {
        if let Some((keys, at)) = place(parsed) {
            keys.slot(at);
        }
    }
    for parsed in buckets {
        let Some((keys, at)) = place(parsed) else { continue };
        keys.bucket(at);
        // It may bring a deadline: SET key value EX seconds, SETEX, EXPIRE.
        let is_generic = || parsed.entry.is_some_and(|entry| entry.command.group == Group::Generic);
        if parsed.count >= 3 && (parsed.count > 3 && !is_collection(parsed) || is_generic()) {
            keys.calendar(at);
        }
    }
    for parsed in records {
        if let Some((keys, at)) = place(parsed) {
            keys.record(at);
        }
    }
    for parsed in values {
        if is_collection(parsed)
            && let Some((keys, at)) = place(parsed)
        {
            keys.value(at);
        }
    }
}
