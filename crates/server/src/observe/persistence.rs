//! The metrics of the section Persistence: one row each.

use larder_engine::restrictions::Restriction;

use crate::durability::aof_state::Status;
use crate::durability::progress::Figures;
use crate::observe::metric::Metric;
use crate::observe::metric::Unit::{
    Bytes, Flag, Microseconds, Milliseconds, Number, Percentage, Seconds,
};
use crate::observe::metric::Value::{self, Absent, Count, Decimal, Signed, Word};
use crate::observe::snapshot::Snapshot;
use crate::system::clock::now;
use crate::telemetry::snapshot_memory::SnapshotMemory;

fn running_save(snapshot: &Snapshot<'_>) -> [usize; 2] {
    if snapshot.server.durability.saves.is_running() {
        snapshot.server.durability.saves.progress()
    } else {
        [0, 0]
    }
}

fn seconds(seconds: Option<u64>) -> Value {
    Signed(seconds.and_then(|seconds| i64::try_from(seconds).ok()).unwrap_or(-1))
}

/// A figure that there is only while a log is written.
fn of_log(snapshot: &Snapshot<'_>, value: impl FnOnce(&Status) -> Value) -> Value {
    let status = snapshot.server.durability.aof.status();
    if status.on { value(&status) } else { Absent }
}

/// A figure that there is only while data is loading.
fn of_loading(snapshot: &Snapshot<'_>, value: impl FnOnce(&Figures) -> Value) -> Value {
    let server = snapshot.server;
    match server
        .node
        .engine
        .restrictions
        .has_any([Restriction::Loading, Restriction::LoadingBeside])
    {
        true => value(&server.durability.load_progress.figures()),
        false => Absent,
    }
}

/// Bytes of the journal that the log has not taken.
pub fn unwritten(snapshot: &Snapshot<'_>) -> u64 {
    let server = snapshot.server;
    server.durability.gate.taken().map_or(0, |taken| server.node.engine.journal.end().since(taken))
}

/// What is kept on disk.
pub const PERSISTENCE: &[Metric] = &[
    Metric::gauge("loading", Flag, "Whether data is loading.", |s| {
        Value::flag(s.server.node.engine.restrictions.has(Restriction::Loading))
    }),
    Metric::gauge(
        "async_loading",
        Flag,
        "Whether new data is being loaded while the old is served (repl-diskless-load swapdb).",
        |s| {
            Value::of(usize::from(
                s.server.node.engine.restrictions.has(Restriction::LoadingBeside),
            ))
        },
    ),
    Metric::gauge(
        "current_cow_peak",
        Bytes,
        "The most bytes that the running save has copied at one time.",
        |s| {
            let SnapshotMemory { of_save, of_rewrite } = *s.server.memory_marks.of_snapshots.lock();
            Value::of(of_save.current.max(of_rewrite.current))
        },
    ),
    Metric::gauge("current_cow_size", Bytes, "Bytes that the running save has copied.", |s| {
        Value::of(s.server.node.engine.keyspace.snapshot_bytes())
    }),
    Metric::gauge("current_cow_size_age", Seconds, "The age of current_cow_size.", |_| Count(0)),
    Metric::gauge("current_fork_perc", Percentage, "The progress of the running save.", |s| {
        let [seen, all] = running_save(s);
        Decimal(100.0 * seen as f64 / all.max(1) as f64, 2)
    }),
    Metric::gauge(
        "current_save_keys_processed",
        Number,
        "Keys that the running save has written.",
        |s| {
            let [seen, _] = running_save(s);
            Value::of(seen)
        },
    ),
    Metric::gauge(
        "current_save_keys_total",
        Number,
        "Keys that the running save has to write.",
        |s| {
            let [_, all] = running_save(s);
            Value::of(all)
        },
    ),
    Metric::gauge(
        "rdb_changes_since_last_save",
        Number,
        "Modifications since the last save, or the start.",
        |s| Count(s.stats.dirty.saturating_sub(s.server.durability.saves.last().dirty)),
    ),
    Metric::gauge(
        "rdb_bgsave_in_progress",
        Flag,
        "Whether a save or a full sync is running.",
        |s| {
            Value::flag(
                s.server.durability.saves.is_running()
                    || s.server.replication.gathering.is_copying(),
            )
        },
    ),
    Metric::gauge(
        "rdb_last_save_time",
        Seconds,
        "The Unix time of the last save, or else of the server's start.",
        |s| Signed(s.server.durability.saves.last().at_s),
    ),
    Metric::gauge(
        "backup_last_time",
        Seconds,
        "When the last complete backup of the cluster began; 0 if this node knows of none.",
        |s| Signed(s.server.durability.last_backup.time().unwrap_or(0)),
    ),
    Metric::gauge(
        "backup_age_seconds",
        Seconds,
        "The time since the last complete backup of the cluster began, if this node knows of one.",
        |s| {
            let time = s.server.durability.last_backup.time();
            time.map_or(Absent, |at_s| Signed((now().0 / 1000 - at_s).max(0)))
        },
    ),
    Metric::text(
        "data_incomplete",
        "The restore or import that has begun on this node and has not ended, or none.",
        |s| Value::Text(s.server.durability.incomplete.reason().unwrap_or_else(|| "none".into())),
    ),
    Metric::text("rdb_last_bgsave_status", "The result of the last save: ok or err.", |s| {
        Word(if s.server.durability.saves.last().ok { "ok" } else { "err" })
    }),
    Metric::gauge(
        "rdb_last_bgsave_time_sec",
        Seconds,
        "The duration of the last save; -1 if there was none.",
        |s| seconds(s.server.durability.saves.last().took_s),
    ),
    Metric::gauge(
        "rdb_current_bgsave_time_sec",
        Seconds,
        "The duration of the running save; -1 if there is none.",
        |s| {
            seconds(
                s.server
                    .durability
                    .saves
                    .last()
                    .running_since
                    .map(|since| since.elapsed().as_secs()),
            )
        },
    ),
    Metric::counter("rdb_saves", Number, "Saves.", |s| {
        Count(s.server.durability.saves.last().count)
    }),
    Metric::gauge(
        "rdb_last_cow_size",
        Bytes,
        "Most bytes copied by the last save at a time.",
        |s| Value::of(s.server.memory_marks.of_snapshots.lock().of_save.last),
    ),
    Metric::gauge(
        "rdb_last_load_keys_expired",
        Number,
        "Keys that had expired when the data was loaded.",
        |s| {
            let [_, expired] = s.server.durability.saves.loaded();
            Value::of(expired)
        },
    ),
    Metric::gauge("rdb_last_load_keys_loaded", Number, "Keys loaded at the start.", |s| {
        let [keys, _] = s.server.durability.saves.loaded();
        Value::of(keys)
    }),
    Metric::gauge("aof_enabled", Flag, "Whether the AOF is on.", |s| {
        Value::flag(s.server.durability.aof.status().on)
    }),
    Metric::gauge("aof_rewrite_in_progress", Flag, "Whether an AOF rewrite is running.", |s| {
        Value::flag(s.server.durability.aof.is_rewriting(s.server))
    }),
    Metric::gauge(
        "aof_rewrite_scheduled",
        Flag,
        "Whether an AOF rewrite waits for a running save.",
        |s| {
            Value::flag(
                s.server.durability.aof.status().scheduled
                    && s.server.durability.saves.is_running(),
            )
        },
    ),
    Metric::gauge(
        "aof_last_rewrite_time_sec",
        Seconds,
        "The duration of the last AOF rewrite; -1 if there was none.",
        |s| seconds(s.server.durability.aof.status().last_rewrite_s),
    ),
    Metric::gauge(
        "aof_current_rewrite_time_sec",
        Seconds,
        "The duration of the running AOF rewrite; -1 if there is none.",
        |s| {
            seconds(
                s.server.durability.aof.status().rewriting.map(|since| since.elapsed().as_secs()),
            )
        },
    ),
    Metric::text(
        "aof_last_bgrewrite_status",
        "The result of the last AOF rewrite: ok or err.",
        |s| Word(if s.server.durability.aof.status().last_rewrite_ok { "ok" } else { "err" }),
    ),
    Metric::counter("aof_rewrites", Number, "AOF rewrites.", |s| {
        Count(s.server.durability.aof.status().rewrites)
    }),
    Metric::gauge(
        "aof_rewrites_consecutive_failures",
        Number,
        "Failed AOF rewrites since the last success.",
        |s| Count(s.server.durability.aof.status().failures),
    ),
    Metric::text(
        "aof_last_write_status",
        "The result of the last write to the AOF: ok or err.",
        |s| Word(if s.server.durability.gate.is_failing() { "err" } else { "ok" }),
    ),
    Metric::gauge(
        "aof_disk_hangs",
        Flag,
        "1 while writes have waited for the disk of the AOF for 1.5 seconds, or an fsync has taken over a minute.",
        |s| Count(s.server.durability.aof.hangs_ms().is_some().into()),
    ),
    Metric::gauge(
        "aof_slow_fsync_ms",
        Milliseconds,
        "The time that an fsync of the AOF takes while the disk is slow, and 0 otherwise.",
        |s| Count(s.server.durability.aof.syncs.slow_ms().map_or(0, i64::unsigned_abs)),
    ),
    Metric::gauge(
        "aof_last_fsync_usec",
        Microseconds,
        "The time that the last fsync of the AOF took.",
        |s| Count(s.server.durability.aof.syncs.last_micros()),
    ),
    Metric::text(
        "aof_diverged_copy",
        "The folder with a former AOF whose last writes a failover may have lost, or none.",
        |s| {
            let copies = s.server.durability.aof.status().diverged_copies;
            crate::durability::data_folder::diverged::oldest_folder(&s.options, copies)
                .map_or(Word("none"), Value::Text)
        },
    ),
    Metric::text(
        "unloaded_data",
        "The files and folders in dir with data that a start has not loaded, or none.",
        |s| match s.server.durability.folder.unloaded().join(" ") {
            names if names.is_empty() => Word("none"),
            names => Value::Text(names),
        },
    ),
    Metric::gauge(
        "aof_last_cow_size",
        Bytes,
        "The most bytes that the last AOF rewrite kept at one time.",
        |s| Value::of(s.server.memory_marks.of_snapshots.lock().of_rewrite.last),
    ),
    Metric::gauge("aof_current_size", Bytes, "The size of the AOF.", |s| {
        of_log(s, |status| Count(status.size))
    }),
    Metric::gauge(
        "aof_base_size",
        Bytes,
        "The size of the AOF after the last rewrite or the start.",
        |s| of_log(s, |status| Count(status.base_size)),
    ),
    Metric::gauge("aof_pending_rewrite", Flag, "Whether an AOF rewrite is scheduled.", |s| {
        of_log(s, |status| Count(u64::from(status.scheduled)))
    }),
    Metric::gauge("aof_buffer_length", Bytes, "Bytes that wait to be written to the AOF.", |s| {
        of_log(s, |_| Count(unwritten(s)))
    }),
    Metric::gauge("aof_pending_bio_fsync", Number, "Queued fsync jobs; always 0.", |s| {
        of_log(s, |_| Count(0))
    }),
    Metric::counter(
        "aof_delayed_fsync",
        Number,
        "Fsyncs of the AOF that took so long that replies waited.",
        |s| of_log(s, |status| Count(status.delayed)),
    ),
    Metric::gauge(
        "aof_waiting_clients",
        Number,
        "Connections whose replies wait for the disk.",
        |s| of_log(s, |_| Count(s.server.durability.gate.waiting().into())),
    ),
    Metric::gauge(
        "module_fork_in_progress",
        Flag,
        "Whether a module runs a process; there are no modules.",
        |_| Count(0),
    ),
    Metric::gauge(
        "module_fork_last_cow_size",
        Bytes,
        "Bytes copied by a module's process; always 0.",
        |_| Count(0),
    ),
    Metric::gauge("loading_start_time", Seconds, "When the loading began.", |s| {
        of_loading(s, |figures| Signed(figures.started_s))
    }),
    Metric::gauge(
        "loading_total_bytes",
        Bytes,
        "Bytes that are to be loaded; 0 = not known.",
        |s| of_loading(s, |figures| Count(figures.total)),
    ),
    Metric::gauge(
        "loading_rdb_used_mem",
        Bytes,
        "Memory that the loading data used on the server that saved it.",
        |s| of_loading(s, |figures| Count(figures.used_mem)),
    ),
    Metric::gauge("loading_loaded_bytes", Bytes, "Bytes that were loaded.", |s| {
        of_loading(s, |figures| Count(figures.loaded))
    }),
    Metric::gauge(
        "loading_loaded_perc",
        Percentage,
        "The share of the data that was loaded.",
        |s| of_loading(s, |figures| Decimal(figures.percent(), 2)),
    ),
    Metric::gauge(
        "loading_eta_seconds",
        Seconds,
        "The estimated remaining time of the load.",
        |s| of_loading(s, |figures| Count(figures.left_s(s.now.0 / 1000))),
    ),
];
