//! How much memory the data needs: the estimated hit ratio at other sizes, with the thread that keeps it up to date, and what
//! compression saves.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use larder_store::eviction::estimate::{Conditions, Estimator, SIZES};
use larder_store::value::SharedNames;

use crate::node::chores;
use crate::observe::metric::Unit::{Bytes, Number, Ratio};
use crate::observe::metric::Value::{Count, Decimal};
use crate::observe::metric::{Column, Layout, Metric, Table};
use crate::server::Server;
use crate::system::clock::Instant;

const TURN: Duration = Duration::from_millis(100);
const IDLE_AFTER: Duration = Duration::from_secs(10);
/// At about 0.4 microseconds each, these take 1 % of a core.
const ACCESSES_PER_TURN: usize = 2500;
/// Below this limit the estimator's own memory would matter.
const MAXMEMORY_MIN: usize = 16 << 20;
/// The tables of a database's slots, which it has from its first key on, and the statistics by command.
const TABLES: usize = 2 << 20;
/// A worker's buffer for input.
const WORKER_BYTES: usize = 1 << 20;

/// Starts the thread that estimates, which ends with the server.
///
/// # Errors
/// If the system has no thread.
pub fn start(server: &Arc<Server>) -> io::Result<()> {
    let (mut estimator, mut reads_before) = (None::<Estimator>, [0; 2]);
    let (mut active, mut turned, mut slots) = ((0, Instant::now()), Instant::now(), 0);
    chores::start("estimate", server, move |server| {
        let (maxmemory, sampler) =
            (server.node.maxmemory.load(Relaxed), server.node.engine.keyspace.sampler());
        let seconds = std::mem::replace(&mut turned, Instant::now()).elapsed().as_secs_f64();
        if maxmemory < MAXMEMORY_MIN {
            if estimator.take().is_some() {
                sampler.stop();
                *server.node.evictions.hit_ratios.lock() = None;
                *server.node.evictions.recent.lock() = None;
            }
            return chores::IDLE;
        }
        let (totals, _) = server.reports.totals(server.applier_number());
        let reads = [totals.stats.hits, totals.stats.misses];
        let before = std::mem::replace(&mut reads_before, reads);
        let before = if estimator.is_some() { before } else { reads };
        let estimator = estimator.get_or_insert_default();
        let ([hits, misses], [hits_before, misses_before]) = (reads, before);
        if hits < hits_before || misses < misses_before {
            // CONFIG RESETSTAT.
            estimator.reset();
        }
        let before = std::mem::replace(&mut slots, server.cluster.table().own_slots.len());
        if ![0, slots].contains(&before) {
            estimator.note_other_slots();
        }
        let fixed = TABLES + server.node.workers.len() * WORKER_BYTES;
        let overhead = server.memory_marks.at_start.load(Relaxed) + totals.clients.bytes + fixed;
        if server.tier.get().is_none() {
            let counted = (server.node.memory.estimate)().saturating_sub(server.node.uncounted());
            estimator.note_data(counted.saturating_sub(overhead));
        }
        let conditions = Conditions {
            settings: &server.node.engine.settings,
            room: SIZES.map(|percent| {
                let memory = (maxmemory / 100 * percent).saturating_sub(overhead);
                server.tier.get().map_or(memory, |tier| tier.capacity(memory, percent))
            }),
            keys_wanted: (maxmemory >> 15).clamp(1024, 4096),
            accesses_max: ACCESSES_PER_TURN,
            seconds,
        };
        let new = [hits.saturating_sub(hits_before), misses.saturating_sub(misses_before)];
        estimator.turn(sampler, new, conditions);
        *server.node.evictions.hit_ratios.lock() = estimator.hit_ratios();
        *server.node.evictions.recent.lock() = estimator.recent();
        let accesses = hits + misses + totals.stats.dirty;
        if accesses != active.0 {
            active = (accesses, Instant::now());
        }
        let is_active = active.1.elapsed() < IDLE_AFTER && !server.node.calm.is_calm();
        if is_active { TURN } else { chores::IDLE }
    })
}

/// The estimate for one size.
pub struct Estimate {
    percent: usize,
    maxmemory: usize,
    hit_ratio: f64,
}

/// One line for each size, once there is an estimate.
pub const ESTIMATES: Table<Estimate> = Table {
    items: |s| {
        let (ratios, maxmemory) =
            (*s.server.node.evictions.hit_ratios.lock(), s.server.node.maxmemory.load(Relaxed));
        let estimate = |(percent, hit_ratio)| Estimate {
            percent,
            maxmemory: maxmemory / 4 * (percent / 25),
            hit_ratio,
        };
        SIZES.into_iter().zip(ratios.into_iter().flatten()).map(estimate).collect()
    },
    labels: |estimate| vec![("memory_percent", estimate.percent.to_string())],
    line: |estimate| format!("estimate_at_{}_percent", estimate.percent),
    layout: Layout::Fields,
    columns: &[
        (
            "maxmemory",
            Column::gauge(
                "estimate_maxmemory",
                Bytes,
                "A memory limit for which the hit ratio is estimated.",
                |e| Count(e.maxmemory as u64),
            ),
        ),
        (
            "hit_ratio",
            Column::gauge(
                "estimate_hit_ratio",
                Ratio,
                "The share of recent reads that would have hit with this much memory.",
                |e| Decimal(e.hit_ratio, 3),
            ),
        ),
    ],
};

/// They are part of `INFO memory`.
pub const COMPRESSION: &[Metric] = &[
    Metric::gauge(
        "shared_field_name_lists",
        Number,
        "Lists of field names that hashes can share.",
        |_| Count(SharedNames::totals().lists.into()),
    ),
    Metric::gauge(
        "shared_field_name_memory",
        Bytes,
        "The memory of the field names that hashes share.",
        |_| Count(SharedNames::totals().bytes as u64),
    ),
    Metric::gauge("compressed_values", Number, "Strings that are compressed in memory.", |s| {
        Count(s.compression().values as u64)
    }),
    Metric::gauge(
        "compressed_values_original",
        Bytes,
        "Bytes of the compressed strings before compression.",
        |s| Count(s.compression().original_bytes as u64),
    ),
    Metric::gauge(
        "compressed_values_stored",
        Bytes,
        "Bytes of the compressed strings in memory.",
        |s| Count(s.compression().compressed_bytes as u64),
    ),
    Metric::gauge(
        "compression_dictionaries",
        Number,
        "Dictionaries for value compression in memory.",
        |s| Count(s.compression().dictionaries as u64),
    ),
];
