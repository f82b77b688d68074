//! Samples this node for the charts of the status page, and stores the samples and the timeline.
//!
//! A node that keeps its data on disk appends its samples to a file while it has requests. So the minutes before a crash are still there
//! after the restart, and an idle node writes none. The timeline's file is replaced after each event.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use larder_cluster::replication::Stage;
use larder_diagnostics::history::{STEP_MS, Sample};
use larder_diagnostics::timeline::{Event, Kind, STANDSTILL_MS_MIN, Sight};
use larder_store::DbIndex;

use super::sharing::Sharer;
use crate::config::folder::{Draft, PRIVATE, SHARED};
use crate::observe::past;
use crate::observe::replication_status::ReplicationStatus;
use crate::server::Server;
use crate::system::clock::{Instant, now};
use crate::system::threads;

/// At this size, the file is replaced by the last hour.
const FILE_BYTES_MAX: u64 = 1_200_000;
/// Samples that may wait for a slow disk. Further ones stay only in memory.
const UNWRITTEN_MAX: usize = 32;
/// The samples are stored until this long after the last request, so that a lull does not look like missing samples.
const LULL_MS: u64 = 60_000;
/// A shutdown waits so long until it is recorded.
const PARTING: Duration = Duration::from_millis(500);
/// The codes of the errors with which writes are refused, and their causes.
const REFUSALS: [(&str, &str); 3] = [
    ("OOM", "memory was full"),
    ("NOREPLICAS", "too few replicas were in sync"),
    ("MISCONF", "the disk failed"),
];

/// What the thread with the files has to do.
enum Job {
    Append(Box<Sample>),
    /// It drops the sender when it is done.
    StoreTimeline(Option<SyncSender<()>>),
}

/// Takes a sample every two seconds.
pub struct Recorder {
    server: Arc<Server>,
    /// The counters at the last sample, its step, and its exact time.
    counters: Sample,
    step_ms: u64,
    taken: Instant,
    /// The replication offset at that time.
    stream_end: u64,
    /// The time of the last sample that had requests.
    busy_ms: u64,
    /// How long a worker has been stuck so far.
    stuck_ms: u64,
    /// The counts of the [`REFUSALS`] at the last sample.
    refused: [u64; REFUSALS.len()],
    sharer: Option<Sharer>,
    files: SyncSender<Job>,
}

/// Has the replay of the AOF counted before the first sample begins, or it would pass for requests. To be called after the load.
pub fn skip_replay(server: &Server) {
    let asked = Instant::now();
    while server.node.config().http_port != 0 && !server.try_collect(asked) {}
}

impl Recorder {
    /// Returns `None` on a node without an HTTP port.
    pub fn start(server: &Arc<Server>) -> Option<Recorder> {
        if server.node.config().http_port == 0 {
            return None;
        }
        let (files, jobs) = sync_channel(UNWRITTEN_MAX);
        let theirs = Arc::clone(server);
        // Without the thread, the past only does not outlive this process.
        drop(threads::spawn("charts", move || keep_files(&theirs, &jobs)));
        Some(Recorder {
            server: Arc::clone(server),
            counters: past::counters(server),
            step_ms: present_step_ms(),
            taken: Instant::now(),
            stream_end: 0,
            busy_ms: 0,
            stuck_ms: 0,
            refused: Default::default(),
            sharer: Sharer::start(server),
            files,
        })
    }

    /// To be called ten times a second.
    pub fn tick(&mut self) {
        self.watch_workers();
        if self.server.timeline.lock().is_unsaved {
            let _ = self.files.try_send(Job::StoreTimeline(None));
        }
        self.sharer.iter_mut().for_each(|sharer| sharer.tick(&self.server));
        let step_ms = present_step_ms();
        if std::mem::replace(&mut self.step_ms, step_ms) == step_ms {
            return;
        }
        self.watch_refusals();
        let sample = self.take_sample();
        self.server.history.lock().add(&sample);
        if sample.requests + sample.applied > 0 {
            self.busy_ms = sample.time_ms;
        }
        if sample.time_ms < self.busy_ms + LULL_MS && keeps_data(&self.server) {
            let _ = self.files.try_send(Job::Append(Box::new(sample)));
        }
    }

    fn watch_workers(&mut self) {
        match self.server.node.stalls.of_workers() {
            Some(stall) => self.stuck_ms = self.stuck_ms.max(stall.lasted_ms.unsigned_abs()),
            None if self.stuck_ms >= STANDSTILL_MS_MIN => {
                let event =
                    Event::standstill("A worker of node", std::mem::take(&mut self.stuck_ms));
                self.server.note_event(event);
            }
            None => self.stuck_ms = 0,
        }
    }

    fn watch_refusals(&mut self) {
        let before = std::mem::replace(&mut self.refused, refusals(&self.server));
        for (((code, cause), before), count) in REFUSALS.into_iter().zip(before).zip(self.refused) {
            // CONFIG RESETSTAT begins the count again.
            let requests = count.checked_sub(before).unwrap_or(count);
            if requests > 0 {
                self.server.note_event(Event::refusal(code, cause, requests));
            }
        }
    }

    fn take_sample(&mut self) -> Sample {
        let server = &*self.server;
        let before = std::mem::replace(&mut self.counters, past::counters(server));
        let elapsed = std::mem::replace(&mut self.taken, Instant::now()).elapsed();
        let (replication, keyspace) = (ReplicationStatus::of(server), &server.node.engine.keyspace);
        let databases = (0..=u8::MAX).take(keyspace.databases()).map(DbIndex);
        let earlier_end = std::mem::replace(&mut self.stream_end, replication.end.0);
        let nodes = match server.cluster.is_on() {
            true => server.cluster.table().nodes.len(),
            false => 1 + replication.replicas.len() + usize::from(replication.link.is_some()),
        };
        let memory = server.note_memory();
        Sample {
            time_ms: self.step_ms,
            elapsed_ms: u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX).max(1),
            replica: replication.link.is_some().into(),
            nodes: nodes as u64,
            memory: memory.used as u64,
            uncounted: memory.uncounted as u64,
            limit: server.node.config().maxmemory,
            keys: databases.map(|db| keyspace.visible_len(db).0 as u64).sum(),
            connections: server.reports.totals(server.applier_number()).0.clients.applications
                as u64,
            lag: lag(&replication, earlier_end),
            ..self.counters.since(&before)
        }
    }
}

/// The next run tells a shutdown from a crash by this event.
impl Drop for Recorder {
    fn drop(&mut self) {
        self.server.note_event(Event::new(Kind::Stop, "Node {node} was shut down.".to_owned()));
        let (done, wait) = sync_channel(0);
        self.sharer.iter().for_each(|sharer| sharer.part(done.clone()));
        let _ = self.files.try_send(Job::StoreTimeline(Some(done)));
        let _ = wait.recv_timeout(PARTING);
    }
}

fn refusals(server: &Server) -> [u64; REFUSALS.len()] {
    let errors = server.errors.lock();
    REFUSALS.map(|(code, _)| errors.get(code).copied().unwrap_or(0))
}

fn present_step_ms() -> u64 {
    u64::try_from(now().0).unwrap_or(0) / STEP_MS * STEP_MS
}

fn keeps_data(server: &Server) -> bool {
    let config = server.node.config();
    config.appendonly || !config.save.is_empty()
}

/// Replicas acknowledge only once a second. So the lag is what they lack of the stream as it was at the last sample.
fn lag(replication: &ReplicationStatus, earlier_end: u64) -> u64 {
    let online = replication.replicas.iter().filter(|replica| replica.stage == Stage::Online);
    online.map(|replica| earlier_end.saturating_sub(replica.acked.0)).max().unwrap_or(0)
}

/// Runs on a thread of its own, because a disk may hang. Its errors only cost charts and events, and the AOF or the next save reports
/// a bad disk.
fn keep_files(server: &Server, jobs: &Receiver<Job>) {
    // Servers that share a folder have snapshot files of different names.
    let [charts, timeline] = ["charts", "timeline"]
        .map(|end| PathBuf::from(format!("{}.{end}", server.node.config().dbfilename)));
    let events = read(&timeline);
    server.timeline.lock().restore(&events, server.started.0.unsigned_abs());
    let stored = read(&charts);
    server.history.lock().restore(&stored);
    // A line that a crash has cut short must not get an end.
    let mut is_whole = stored.is_empty() || stored.ends_with('\n');
    drop((events, stored));
    for job in jobs {
        match job {
            Job::Append(sample) => is_whole = append(server, &charts, &sample, is_whole).is_ok(),
            Job::StoreTimeline(_done) => drop(store_timeline(server, &timeline)),
        }
    }
}

fn read(path: &Path) -> String {
    let mut bytes = Vec::new();
    let _ = File::open(path).and_then(|file| file.take(2 * FILE_BYTES_MAX).read_to_end(&mut bytes));
    String::from_utf8_lossy(&bytes).into_owned()
}

fn append(server: &Server, path: &Path, sample: &Sample, is_whole: bool) -> io::Result<()> {
    let mut file = OpenOptions::new().create(true).append(true).mode(SHARED).open(path)?;
    if is_whole && file.metadata()?.len() < FILE_BYTES_MAX {
        return file.write_all(format!("{sample}\r\n").as_bytes());
    }
    let text = server.history.lock().text();
    replace(path, SHARED, &text)
}

/// A cluster node has a folder for nodes.conf, even if it keeps no data.
fn store_timeline(server: &Server, path: &Path) -> io::Result<()> {
    let has_folder = keeps_data(server) || server.cluster.is_on();
    let mut timeline = server.timeline.lock();
    if !(std::mem::take(&mut timeline.is_unsaved) && has_folder) {
        return Ok(());
    }
    let text = timeline.text(Sight::ALL) + &timeline.copies_text(Sight::ALL);
    drop(timeline);
    replace(path, PRIVATE, &text)
}

fn replace(path: &Path, mode: u32, text: &str) -> io::Result<()> {
    Draft::write(&path.with_added_extension("new"), mode, text.as_bytes())?.rename(path).map(drop)
}
