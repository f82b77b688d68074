//! Samples this node for the charts of the status page. It reads the reports that the workers write on their timers, so it never wakes
//! or stops a worker.
//!
//! A node that keeps its data on disk also appends its samples to a file while it has requests. So the minutes before a crash are still there
//! after the restart, and an idle node writes nothing.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use larder_cluster::replication::Stage;
use larder_commands::Flags;
use larder_http::history::{self, STEP_MS, Sample};

use crate::config::folder::{Draft, SHARED};
use crate::observe::replication_status::ReplicationStatus;
use crate::server::Server;
use crate::system::clock::{Instant, now};
use crate::system::threads;

/// At this size, the file is replaced by the last hour.
const FILE_BYTES_MAX: u64 = 1_000_000;
/// Samples that may wait for a slow disk. Further ones stay only in memory.
const UNWRITTEN_MAX: usize = 32;

/// The samples are stored until this long after the last request, so that a lull does not look like missing samples.
const LULL_MS: u64 = 60_000;

/// Takes a sample every two seconds.
pub struct Recorder {
    /// The counters at the last sample, and its time.
    totals: Sample,
    taken: Instant,
    /// The replication offset at that time.
    stream_end: u64,
    /// The time of the last sample that had requests.
    busy_ms: u64,
    file: SyncSender<Sample>,
}

impl Recorder {
    /// Returns `None` on a node without an HTTP port.
    pub fn start(server: &Arc<Server>) -> Option<Recorder> {
        if server.node.config().http_port == 0 {
            return None;
        }
        let (file, samples) = sync_channel(UNWRITTEN_MAX);
        let theirs = Arc::clone(server);
        // Without the thread, the samples only do not outlive this process.
        drop(threads::spawn("charts", move || keep_file(&theirs, &samples)));
        Some(Recorder {
            totals: totals(server),
            taken: Instant::now(),
            stream_end: 0,
            busy_ms: 0,
            file,
        })
    }

    /// To be called ten times a second.
    pub fn tick(&mut self, server: &Server) {
        if present_step_ms() == self.totals.time_ms {
            return;
        }
        let before = std::mem::replace(&mut self.totals, totals(server));
        let elapsed = std::mem::replace(&mut self.taken, Instant::now()).elapsed();
        // CONFIG RESETSTAT makes the counters begin again.
        let growth = |before: u64, after: u64| after.checked_sub(before).unwrap_or(after);
        let (after, replication) = (&self.totals, ReplicationStatus::of(server));
        let latency = after.latency.iter().map(|(bound, count)| {
            (*bound, growth(before.latency.get(bound).copied().unwrap_or(0), *count))
        });
        let sample = Sample {
            time_ms: after.time_ms,
            elapsed_ms: u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX).max(1),
            replica: replication.link.is_some().into(),
            requests: growth(before.requests, after.requests),
            applied: growth(before.applied, after.applied),
            hits: growth(before.hits, after.hits),
            misses: growth(before.misses, after.misses),
            evictions: growth(before.evictions, after.evictions),
            errors: growth(before.errors, after.errors),
            oom_errors: growth(before.oom_errors, after.oom_errors),
            memory: server.note_memory() as u64,
            lag: lag(&replication, self.stream_end),
            latency: latency.collect(),
        };
        self.stream_end = replication.end.0;
        server.history.lock().add(&sample);
        let config = server.node.config();
        if sample.requests > 0 {
            self.busy_ms = sample.time_ms;
        }
        if sample.time_ms < self.busy_ms + LULL_MS && (config.appendonly || !config.save.is_empty())
        {
            let _ = self.file.try_send(sample);
        }
    }
}

fn present_step_ms() -> u64 {
    u64::try_from(now().0).unwrap_or(0) / STEP_MS * STEP_MS
}

/// Replicas acknowledge only once a second. So the lag is what they lack of the stream as it was at the last sample.
fn lag(replication: &ReplicationStatus, earlier_end: u64) -> u64 {
    let online = replication.replicas.iter().filter(|replica| replica.stage == Stage::Online);
    online.map(|replica| earlier_end.saturating_sub(replica.acked.0)).max().unwrap_or(0)
}

/// The counters since the start.
fn totals(server: &Server) -> Sample {
    let (registry, applier) = (&server.node.engine.registry, server.applier_number());
    let stats = server.reports.totals(applier).0.stats;
    let served = server.reports.commands_of(|state| state != applier);
    let replicated = server.reports.commands_of(|state| state == applier);
    let (mut requests, mut applied, mut latency) = (0, 0, BTreeMap::new());
    for (name, number) in registry.rows() {
        if let Some(command) = served.get(*number).filter(|_| history::is_request(name)) {
            requests += command.calls;
            let mut below = 0;
            for (bound, count) in command.took.by_doubling() {
                *latency.entry(bound).or_default() += count - std::mem::replace(&mut below, count);
            }
        }
        let is_write = || {
            registry.find_row(name.as_bytes()).is_some_and(|(_, row)| row.flags.has(Flags::WRITE))
        };
        applied += replicated.get(*number).filter(|_| is_write()).map_or(0, |it| it.calls);
    }
    let errors = server.errors.lock();
    let errors = |code| errors.get(code).copied().unwrap_or(0);
    Sample {
        time_ms: present_step_ms(),
        requests,
        applied,
        hits: stats.hits,
        misses: stats.misses,
        evictions: stats.evicted,
        errors: stats.errors.saturating_sub(errors("MOVED") + errors("ASK")),
        oom_errors: errors("OOM"),
        latency,
        ..Sample::default()
    }
}

/// Runs on a thread of its own, because a disk may hang. Its errors only cost charts, and the AOF or the next save reports a bad disk.
fn keep_file(server: &Server, samples: &Receiver<Sample>) {
    // Servers that share a folder have snapshot files of different names.
    let path = PathBuf::from(format!("{}.charts", server.node.config().dbfilename));
    let mut stored = Vec::new();
    let _ =
        File::open(&path).and_then(|file| file.take(2 * FILE_BYTES_MAX).read_to_end(&mut stored));
    server.history.lock().restore(&String::from_utf8_lossy(&stored));
    // A line that a crash has cut short must not get an end.
    let mut is_whole = stored.is_empty() || stored.ends_with(b"\n");
    drop(stored);
    for sample in samples {
        is_whole = store(server, &path, &sample, is_whole).is_ok();
    }
}

fn store(server: &Server, path: &Path, sample: &Sample, is_whole: bool) -> io::Result<()> {
    let mut file = OpenOptions::new().create(true).append(true).mode(SHARED).open(path)?;
    if is_whole && file.metadata()?.len() < FILE_BYTES_MAX {
        return file.write_all(format!("{sample}\r\n").as_bytes());
    }
    let text = server.history.lock().text();
    Draft::write(&path.with_added_extension("new"), SHARED, text.as_bytes())?.rename(path).map(drop)
}
