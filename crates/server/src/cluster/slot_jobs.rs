//! Moves of whole slots (CLUSTER MIGRATESLOTS, Valkey 9) that this node takes part in, and those that have ended, for CLUSTER
//! GETSLOTMIGRATIONS. It moves nothing itself.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use larder_base::Slot;
use larder_base::time::Millis;
use larder_cluster::SlotSet;
use larder_cluster::{NodeId, SlotImport};
use larder_commands::CommandError;
use larder_protocol::reply::Reply;
use parking_lot::Mutex;

use crate::system::clock::now;

/// How far a move is, in the words of Valkey. The source has more to do than the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Source.
    Connecting,
    /// Source.
    SendingAuth,
    /// Source.
    SendingEstablish,
    /// Source: other snapshots run.
    WaitingToSnapshot,
    /// Source.
    Snapshotting,
    /// Source: what happens since the snapshot follows.
    Replicating,
    /// Source: the target has the snapshot, and the source is to hold writes back.
    WaitingToPause,
    /// Source: writes are held back.
    Paused,
    /// Both: the target may claim the slots.
    Granted,
    /// Target.
    WaitingForAck,
    /// Target.
    ReceivingSnapshot,
    /// Target: it has asked for the pause.
    WaitingForPaused,
    /// Target: it has all data, and asks for the slots.
    FailoverRequested,
    /// The slots have moved.
    Success,
    /// They have not.
    Failed,
    /// Nor have they: a user did not want it any more.
    Cancelled,
}

impl Stage {
    fn name(self) -> &'static str {
        match self {
            Stage::Connecting => "connecting",
            Stage::SendingAuth => "sending-auth-command",
            Stage::SendingEstablish => "sending-establish-command",
            Stage::WaitingToSnapshot => "waiting-to-snapshot",
            Stage::Snapshotting => "snapshotting",
            Stage::Replicating => "replicating",
            Stage::WaitingToPause => "waiting-to-pause",
            Stage::Paused => "failover-paused",
            Stage::Granted => "failover-granted",
            Stage::WaitingForAck => "waiting-for-ack",
            Stage::ReceivingSnapshot => "receiving-snapshot",
            Stage::WaitingForPaused => "waiting-for-paused",
            Stage::FailoverRequested => "failover-requested",
            Stage::Success => "success",
            Stage::Failed => "failed",
            Stage::Cancelled => "cancelled",
        }
    }

    fn is_end(self) -> bool {
        matches!(self, Stage::Success | Stage::Failed | Stage::Cancelled)
    }
}

struct Progress {
    stage: Stage,
    message: String,
    updated: Millis,
}

/// One move.
pub struct SlotJob {
    /// Its name, source and slots.
    pub about: SlotImport,
    /// The node that gets the slots.
    pub target: NodeId,
    /// This node is the source.
    pub is_export: bool,
    created: Millis,
    progress: Mutex<Progress>,
    /// When the other side was heard last.
    acked: AtomicI64,
    /// Bytes that wait to be sent, since the snapshot.
    left: AtomicU64,
    /// An import is to stop.
    cancelled: AtomicBool,
    /// Keys that it had brought were deleted by a user.
    flushed: AtomicBool,
    /// Writes to this node are held back for it up to this moment.
    paused_until: AtomicI64,
    /// Up to this moment its pause holds reads back too, although it is an export.
    frozen_until: AtomicI64,
}

impl SlotJob {
    /// One that begins now.
    pub fn new(about: SlotImport, target: NodeId, is_export: bool) -> SlotJob {
        let now = now();
        let stage = if is_export { Stage::Connecting } else { Stage::WaitingForAck };
        SlotJob {
            about,
            target,
            is_export,
            created: now,
            progress: Mutex::new(Progress { stage, message: String::new(), updated: now }),
            acked: AtomicI64::new(now.0),
            left: AtomicU64::new(0),
            cancelled: AtomicBool::new(false),
            flushed: AtomicBool::new(false),
            paused_until: AtomicI64::new(0),
            frozen_until: AtomicI64::new(0),
        }
    }

    /// How far it is.
    pub fn stage(&self) -> Stage {
        self.progress.lock().stage
    }

    /// It goes on.
    pub fn enter(&self, stage: Stage) {
        self.end(stage, String::new());
    }

    /// It goes on or ends, with a reason for users.
    pub fn end(&self, stage: Stage, message: String) {
        let mut progress = self.progress.lock();
        // What was cancelled stays so, and what was granted is decided on the bus.
        if !matches!(
            (progress.stage, stage),
            (Stage::Cancelled, _) | (Stage::Granted | Stage::Success, Stage::Cancelled)
        ) {
            *progress = Progress { stage, message, updated: now() };
        }
    }

    /// Lets the next pause of an export hold reads back too, up to this moment.
    pub fn hold_reads(&self, until: Millis) {
        self.frozen_until.store(until.0, Ordering::Relaxed);
    }

    /// Waits for its end.
    ///
    /// # Errors
    /// Why the slots have not moved.
    pub fn outcome(&self) -> Result<(), String> {
        while !self.stage().is_end() {
            std::thread::sleep(Duration::from_micros(200));
        }
        let progress = self.progress.lock();
        match progress.stage {
            Stage::Success => Ok(()),
            stage => Err(format!("Slot migration {}. {}", stage.name(), progress.message)),
        }
    }

    /// The other side was heard.
    pub fn heard(&self) {
        self.acked.store(now().0, Ordering::Relaxed);
    }

    /// Milliseconds since the other side was heard.
    pub fn silent_ms(&self) -> i64 {
        now().0.saturating_sub(self.acked.load(Ordering::Relaxed))
    }

    /// So many bytes wait to be sent.
    pub fn note_left(&self, bytes: u64) {
        self.left.store(bytes, Ordering::Relaxed);
    }

    /// Whether its thread is to stop.
    pub fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Acquire) || self.stage() == Stage::Cancelled
    }

    /// Whether keys that it had brought were deleted: the source has the only whole copy then.
    pub fn is_flushed(&self) -> bool {
        self.flushed.load(Ordering::Acquire)
    }

    fn write(&self, reply: &mut Reply<'_>) {
        let progress = self.progress.lock();
        let ranges = self.about.slots.ranges();
        let ranges: Vec<String> =
            ranges.map(|range| format!("{}-{}", range.start(), range.end())).collect();
        let left = i64::try_from(self.left.load(Ordering::Relaxed)).unwrap_or(i64::MAX);
        text(reply, "name", self.about.name.as_str());
        text(reply, "operation", if self.is_export { "EXPORT" } else { "IMPORT" });
        text(reply, "slot_ranges", &ranges.join(" "));
        text(reply, "target_node", self.target.as_str());
        text(reply, "source_node", self.about.source.as_str());
        number(reply, "create_time", self.created.0 / 1000);
        number(reply, "last_update_time", progress.updated.0 / 1000);
        number(reply, "last_ack_time", self.acked.load(Ordering::Relaxed) / 1000);
        text(reply, "state", progress.stage.name());
        text(reply, "message", &progress.message);
        // Nothing forks here.
        number(reply, "cow_size", 0);
        number(reply, "remaining_repl_size", left);
    }
}

fn text(reply: &mut Reply<'_>, name: &str, value: &str) {
    reply.bulk(name.as_bytes());
    reply.bulk(value.as_bytes());
}

fn number(reply: &mut Reply<'_>, name: &str, value: i64) {
    reply.bulk(name.as_bytes());
    reply.integer(value);
}

/// All of them, the newest first.
#[derive(Default)]
pub struct SlotJobs {
    all: Mutex<VecDeque<Arc<SlotJob>>>,
    /// Until when writes are held back for any of them.
    paused_until: AtomicI64,
    /// Until when reads are held back as well, for the last step of an import.
    reads_paused_until: AtomicI64,
}

impl SlotJobs {
    /// Adds one. Of those that have ended so many are remembered.
    pub fn add(&self, job: Arc<SlotJob>, remembered_max: usize) {
        self.all.lock().push_front(job);
        self.trim(remembered_max);
    }

    fn trim(&self, remembered_max: usize) {
        let mut ended = 0;
        self.all.lock().retain(|job| {
            ended += usize::from(job.stage().is_end());
            !job.stage().is_end() || ended <= remembered_max
        });
    }

    fn under_way(&self, is_export: bool) -> Vec<Arc<SlotJob>> {
        let all = self.all.lock();
        let jobs = all.iter().filter(|job| job.is_export == is_export && !job.stage().is_end());
        jobs.cloned().collect()
    }

    /// A slot that is on its way to another node already.
    pub fn leaving(&self, slots: &SlotSet) -> Option<Slot> {
        let jobs = self.under_way(true);
        slots.iter().find(|slot| jobs.iter().any(|job| job.about.slots.contains(*slot)))
    }

    /// A node moves slots in one way at a time.
    ///
    /// # Errors
    /// Whole slots are on their way from here or to here.
    pub fn check_idle(&self) -> Result<(), CommandError> {
        match (self.under_way(false).is_empty(), self.under_way(true).is_empty()) {
            (false, _) => Err(CommandError::text("ERR Slot import in progress.")),
            (_, false) => Err(CommandError::text("ERR Slot export in progress.")),
            _ => Ok(()),
        }
    }

    /// Keys of these slots are being deleted: imports of them must fail.
    pub fn note_flush(&self, slots: &SlotSet) {
        for job in self.under_way(false).iter().filter(|job| job.about.slots.intersects(slots)) {
            job.flushed.store(true, Ordering::Release);
        }
    }

    /// Ends an import, and waits until its thread does nothing more.
    pub fn stop_import(&self, name: NodeId) {
        let jobs = self.under_way(false);
        for job in jobs.iter().filter(|job| job.about.name == name) {
            job.cancelled.store(true, Ordering::Release);
            while !job.stage().is_end() {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }

    /// Ends all exports; false if there is none.
    pub fn cancel(&self) -> bool {
        let jobs = self.under_way(true);
        jobs.iter().for_each(|job| job.enter(Stage::Cancelled));
        !jobs.is_empty()
    }

    /// Holds writes back for a job up to a moment, and reads too for an import; 0: not any more. The caller lets clients know
    /// (`Server::refresh_pause`).
    pub fn pause(&self, job: &SlotJob, until: Millis) {
        let all = self.all.lock();
        job.paused_until.store(until.0, Ordering::Relaxed);
        let latest = |is_export: bool| {
            let jobs = all.iter().filter(|job| job.is_export == is_export);
            jobs.map(|job| job.paused_until.load(Ordering::Relaxed)).max().unwrap_or(0)
        };
        self.paused_until.store(latest(true).max(latest(false)), Ordering::Relaxed);
        let frozen = all.iter().map(|job| {
            job.frozen_until.load(Ordering::Relaxed).min(job.paused_until.load(Ordering::Relaxed))
        });
        self.reads_paused_until.store(frozen.fold(latest(false), i64::max), Ordering::Relaxed);
    }

    /// Whether reads are held back.
    pub fn pauses_reads(&self, now: Millis) -> bool {
        now.0 < self.reads_paused_until.load(Ordering::Relaxed)
    }

    /// Whether writes are held back.
    pub fn pauses_writes(&self, now: Millis) -> bool {
        now.0 < self.paused_until.load(Ordering::Relaxed)
    }

    /// CLUSTER GETSLOTMIGRATIONS.
    pub fn write(&self, reply: &mut Reply<'_>, remembered_max: usize) {
        const FIELDS: usize = 12;
        self.trim(remembered_max);
        let all: Vec<Arc<SlotJob>> = self.all.lock().iter().cloned().collect();
        reply.array(all.len());
        for job in all {
            reply.map(FIELDS);
            job.write(reply);
        }
    }
}
