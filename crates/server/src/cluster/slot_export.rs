//! The source's side of a move of whole slots (CLUSTER MIGRATESLOTS): a thread connects to the target as any client would, sends the
//! keys as of one moment and then what happens to them, holds writes back for the last step, and hands the slots over. The target
//! requests them on the bus, and this node releases them there. Until then it answers for them.
//!
//! The source reports success once the target has announced the slots. If the source fails before that, its replica may keep
//! the slots and their keys.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::bytes::Exactly;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_base::{DatabaseSet, Slot};
use larder_cluster::SlotSet;
use larder_cluster::layout::WorkKind;
use larder_cluster::membership::Command;
use larder_cluster::replication::Offset;
use larder_cluster::routing::Role;
use larder_cluster::{NodeId, SlotImport};
use larder_commands::CommandError;
use larder_net::{ReadOutcome, Stream, Until, WriteOutcome};
use larder_protocol::encode::encode_command;

use super::host::ClusterHost;
use super::peer::{Peer, PeerError};
use super::slot_jobs::{SlotJob, Stage};
use super::slot_stream::{Garbled, Requests, Selection, Unfit};
use super::slot_words::word;
use super::{databases, mark_moves, shard_functions, slots};
use crate::durability::cut::{Cut, cut};
use crate::durability::journal::{OutOfReach, Reader};
use crate::durability::{aof_base, rdb_file};
use crate::replication::history::keep_history;
use crate::replication::lag::Lag;
use crate::system::clock::uptime_ms;
use crate::system::clock::{Instant, now};
use crate::system::log::notice;
use crate::system::thread_priority::{Share, give_way};
use crate::system::threads;

/// For so long the target may take to connect, and to answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long the thread sleeps before it looks around.
const LOOK: Duration = Duration::from_millis(5);
/// Bytes taken from the journal at a time.
const PORTION: usize = 1 << 20;
/// Between two signs of life.
const BEAT: Duration = Duration::from_secs(1);
/// After the grant, a request on the bus may still come for this long when the target's connection has closed.
const CLOSED: Duration = Duration::from_secs(1);
/// Reads wait this long at most for the keepers' decision. Afterwards those of the moving slots get TRYAGAIN.
const DECISION_MS: i64 = 1000;
/// While writes are paused, the target may be silent for at least this long.
const SILENT_MS_MIN: i64 = 2000;

/// Why it ends before the slots have moved.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error("Cancelled by a user")]
    Cancelled,
    #[error("{0}")]
    Failed(String),
}

impl End {
    fn failed<T>(text: impl Into<String>) -> Result<T, End> {
        Err(End::Failed(text.into()))
    }
}

impl From<Garbled> for End {
    fn from(_: Garbled) -> End {
        End::Failed("The target node sends what makes no sense".to_owned())
    }
}

impl From<OutOfReach> for End {
    fn from(_: OutOfReach) -> End {
        End::Failed("The replication history began anew".to_owned())
    }
}

impl From<Unfit> for End {
    fn from(error: Unfit) -> End {
        End::Failed(error.to_string())
    }
}

/// Slots and the node that is to have them.
pub type SlotMove = (SlotSet, NodeId);

/// Begins to move slots away, or none of them.
///
/// # Errors
/// Why not, in Valkey's words.
pub fn begin(
    server: &Arc<dyn ClusterHost>,
    slot_moves: Vec<SlotMove>,
) -> Result<Vec<Arc<SlotJob>>, CommandError> {
    let table = server.cluster().table();
    let Some(me) = table.myself().map(|node| node.id) else { return Ok(Vec::new()) };
    let fail = |text: String| Err(CommandError::new(format!("ERR {text}")));
    if table.role != Role::Primary {
        return fail("Slot migration can only be used on primary nodes.".to_owned());
    }
    for (slots, target) in &slot_moves {
        databases::keep_home(&**server, slots.contains(Slot::HOME))?;
        let own = slots.iter().filter(|slot| table.is_own(*slot)).count();
        match own {
            0 => return fail("Slots are not served by this node.".to_owned()),
            own if own < slots.len() => {
                return fail("Requested slots span multiple shards".to_owned());
            }
            _ => {}
        }
        if *target == me {
            return fail("Target node can not be this node.".to_owned());
        }
        match server.cluster().newest_table().node(*target) {
            None => return fail(format!("Unknown node name: {target}")),
            Some(node) if node.is_replica => {
                return fail("Target node is not a primary node.".to_owned());
            }
            Some(_) => {}
        }
        if let Some(slot) = server.cluster().slot_jobs.leaving(slots) {
            return fail(format!("I am already migrating slot {}.", slot.get()));
        }
    }
    server
        .cluster()
        .check_no_open_slots()
        .map_err(|error| CommandError::new(format!("ERR {error}")))?;
    let mut rng = Rng::new(getrandom::u64().unwrap_or_else(|_| now().0.cast_unsigned()));
    let mut jobs = Vec::new();
    for (slots, target) in slot_moves {
        let about = SlotImport { name: NodeId::random(&mut rng), source: me, slots };
        let job = Arc::new(SlotJob::new(about, target, true));
        server
            .cluster()
            .slot_jobs
            .add(Arc::clone(&job), server.node().config().cluster_slot_migration_log_max_len);
        let (server, own) = (Arc::clone(server), Arc::clone(&job));
        if let Err(error) = threads::spawn("slot-export", move || run(&server, &own)) {
            job.end(Stage::Failed, format!("No thread for it: {error}"));
        }
        jobs.push(job);
    }
    Ok(jobs)
}

fn run(server: &Arc<dyn ClusterHost>, job: &SlotJob) {
    // Clients wait for the last step, where a long turn lost at a lock can cost seconds on a busy machine.
    give_way(Share::Third);
    let (name, count) = (job.about.name, job.about.slots.len());
    notice(&format!("Slot migration {name}: {count} slots go to node {}", job.target));
    let result = Export::connect(server, job).and_then(|mut export| {
        let result = export.run().or_else(|end| export.call_off(end));
        slots::pause_clients(&**server, job, Millis(0));
        result
    });
    match &result {
        Ok(()) => {
            await_claim(&**server, job);
            job.enter(Stage::Success);
        }
        Err(End::Cancelled) => job.enter(Stage::Cancelled),
        Err(End::Failed(reason)) => job.end(Stage::Failed, reason.clone()),
    }
    match result {
        Ok(()) => notice(&format!("Slot migration {name} is done")),
        Err(end) => notice(&format!("Slot migration {name} ends: {end}. The slots stay here")),
    }
}

/// Waits until the target has announced the slots: only then does the move survive a failure of this node. Writes go on meanwhile.
fn await_claim(server: &dyn ClusterHost, job: &SlotJob) {
    let begun = Instant::now();
    let is_open = || {
        server
            .cluster()
            .core
            .lock()
            .as_ref()
            .is_some_and(|core| core.awaits_claim(&job.about.slots))
    };
    while is_open() && begun.elapsed() < PATIENCE {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// What the target wants next.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Wants {
    pause: bool,
    slots: bool,
}

struct Export<'s> {
    server: &'s Arc<dyn ClusterHost>,
    job: &'s SlotJob,
    stream: Stream,
    heard: Requests,
    wants: Wants,
    /// When something was sent last.
    sent: Instant,
    /// When the target closed the connection after the grant.
    closed: Option<Instant>,
    /// When writes must resume, once they are held back.
    pause_ends: Option<Millis>,
    /// The target takes the slots only after this node has released them.
    awaits_release: bool,
    /// The keepers decide the move, and this node has stopped serving the slots.
    is_offered: bool,
    /// It changes with this node's role.
    generation: u64,
    lag: Lag,
    /// The revision of the functions when they were last offered to the target.
    functions: Option<u64>,
    /// The databases whose keys are left out.
    unsharded: DatabaseSet,
}

impl<'s> Export<'s> {
    fn connect(server: &'s Arc<dyn ClusterHost>, job: &'s SlotJob) -> Result<Export<'s>, End> {
        let unsharded = server.engine().keyspace.unsharded();
        databases::await_members(&**server).map_err(End::Failed)?;
        let (config, table) = (server.node().config(), server.cluster().newest_table());
        let Some(node) = table.node(job.target) else {
            return End::failed("The target node is not known any more");
        };
        let (host, port) = (node.host.clone(), node.ports.choose(config.tls_replication));
        let failed = |error: PeerError| {
            End::Failed(match error {
                PeerError::Connect | PeerError::Exchange(_) => {
                    format!("Unable to connect to target node {host}:{port}, or it does not answer")
                }
                PeerError::Refused(reason) => format!("Failed to AUTH to target node: {reason}"),
            })
        };
        let mut peer = Peer::to_member(server.node(), node, PATIENCE).map_err(failed)?;
        job.enter(Stage::SendingEstablish);
        let (_, refusal) = peer.restore("0", vec![Some(establish(&job.about))]).map_err(failed)?;
        if let Some(reason) = refusal {
            return End::failed(format!("The target node refuses: {reason}"));
        }
        job.heard();
        Ok(Export {
            server,
            job,
            stream: peer.into_stream(),
            heard: Requests::default(),
            wants: Wants::default(),
            sent: Instant::now(),
            closed: None,
            pause_ends: None,
            awaits_release: false,
            is_offered: false,
            generation: server.primary_generation(),
            lag: Lag::default(),
            functions: None,
            unsharded,
        })
    }

    fn run(&mut self) -> Result<(), End> {
        // The target is silent until it has heard this.
        self.send(&word("ACK"))?;
        self.share_functions();
        self.send(&super::region_moves::settings_record(self.server.node()))?;
        let reader = self.send_snapshot()?;
        self.send(&word("SNAPSHOT-EOF"))?;
        self.job.enter(Stage::Replicating);
        self.follow(&reader)
    }

    /// Gives a new shard the functions, and again if they have changed during the move.
    fn share_functions(&mut self) {
        let revision = self.server.node().functions.revision();
        if self.functions.replace(revision) != Some(revision) {
            shard_functions::copy_if_missed(&**self.server, self.job.target);
        }
    }

    /// Sends the keys as they are at one moment; a reader of what happens since.
    fn send_snapshot(&mut self) -> Result<Reader, End> {
        self.job.enter(Stage::WaitingToSnapshot);
        let server = self.server;
        let Cut { mut snapshot, reader, .. } = loop {
            let taken = server.node().exclusively(|_| {
                keep_history(&**server);
                cut(server.node())
            });
            match taken {
                Ok(taken) => break taken,
                // Others run: a save, a copy for a replica.
                Err(_) => std::thread::sleep(LOOK),
            }
            self.beat()?;
        };
        self.job.enter(Stage::Snapshotting);
        let slots = self.job.about.slots.clone();
        let core = &server.cluster().core;
        let sends_usage =
            core.lock().as_ref().is_some_and(|it| it.takes_key_usage(self.job.target));
        let from = reader.as_ref().map_or(Offset(0), Reader::position);
        let transfer = server.node().budget.begin_transfer();
        let set_budgeted = |is| reader.iter().for_each(|reader| reader.set_budgeted(is));
        set_budgeted(true);
        let mut wire = Wire { export: self, from, end: None };
        let meter = server.node().long_work.begin(WorkKind::Move);
        let progress = |seen, all| {
            transfer.advance(seen, all);
            meter.advance(seen as u64, all as u64);
        };
        let written = aof_base::write_slots(
            server.node(),
            &mut snapshot,
            (&slots, sends_usage),
            &mut wire,
            progress,
        );
        let end = wire.end.take();
        set_budgeted(false);
        reader.iter().for_each(Reader::set_paced);
        server.engine().journal.trim();
        rdb_file::finish(server.engine(), snapshot);
        written.map_err(|error| end.unwrap_or_else(|| End::Failed(error.to_string())))?;
        reader.ok_or_else(|| End::Failed("Nothing is recorded here".to_owned()))
    }

    /// Sends what happens to the slots, until they are the target's.
    fn follow(&mut self, reader: &Reader) -> Result<(), End> {
        let (server, job) = (self.server, self.job);
        let journal = &server.engine().journal;
        let mut selection = Selection::new(&**server, &job.about.slots);
        let mut out = Vec::new();
        // Where the journal stood when writes were held back.
        let mut paused_at: Option<Offset> = None;
        loop {
            let parts = reader.read(journal, PORTION)?;
            for part in &parts {
                selection.read(part.bytes(), &mut out)?;
                reader.advance(part.end());
            }
            self.send(&out)?;
            out.clear();
            self.beat()?;
            self.check_lag(reader.position())?;
            let behind = journal.end().since(reader.position());
            job.note_left(behind);
            match job.stage() {
                Stage::Replicating if self.wants.pause => job.enter(Stage::WaitingToPause),
                Stage::WaitingToPause
                    if server.node().switches.holds_exports.load(Ordering::Relaxed) => {}
                Stage::WaitingToPause if self.is_near(behind, &parts) => {
                    notice(&format!(
                        "Pausing writes (remaining_repl_size is {behind}) to allow slot migration {}",
                        job.about.name
                    ));
                    paused_at = Some(self.hold_writes());
                    self.share_functions();
                    job.enter(Stage::Paused);
                    // The time that this has taken is not the silence of the target.
                    self.beat()?;
                }
                Stage::Paused => {
                    if paused_at.take_if(|end| reader.position() >= *end).is_some() {
                        self.send_late(&mut selection)?;
                        self.send(&super::region_moves::marks_record(
                            server.node(),
                            &job.about.slots,
                        ))?;
                        self.send(&mark_moves::message(&**server, &job.about.slots, job.target))?;
                        self.send(&word("PAUSED"))?;
                    }
                    if server.engine().keyspace.unsharded() != self.unsharded {
                        return End::failed("The list of unsharded databases has changed");
                    }
                    if self.wants.slots {
                        self.grant()?;
                    }
                }
                Stage::Granted if self.is_taken() => return Ok(()),
                Stage::Granted if self.is_offered && !self.is_frozen() && !self.is_taken() => {
                    return End::failed("The keepers have not decided the move");
                }
                _ => {}
            }
            self.check_pause()?;
            match job.stage() {
                // Every moment counts: writes are held back.
                Stage::Paused => self.stream.wait(Until::Readable, Duration::from_millis(1)),
                Stage::Granted => std::thread::sleep(Duration::from_micros(200)),
                _ if parts.is_empty() => reader.wait(journal, LOOK),
                _ => {}
            }
        }
    }

    fn send_late(&mut self, selection: &mut Selection<'_>) -> Result<(), End> {
        let mut out = Vec::new();
        while selection.write_late(&mut out)? {
            if out.len() >= PORTION {
                self.send(&std::mem::take(&mut out))?;
                self.beat()?;
                self.check_pause()?;
            }
        }
        self.send(&out)
    }

    /// Whether so little is left to be sent that writes may be held back for it.
    fn is_near(&self, behind: u64, parts: &[crate::durability::journal::Part]) -> bool {
        let read: usize = parts.iter().map(|part| part.bytes().len()).sum();
        match u64::try_from(self.server.node().config().slot_migration_max_failover_repl_bytes) {
            // Whatever is left.
            Err(_) => true,
            // What came while the last portion was sent is about as much as will come once more.
            Ok(0) => read < PORTION,
            Ok(most) => behind <= most,
        }
    }

    /// `cluster-manual-failover-timeout`, by which the last step is timed.
    fn failover_ms(&self) -> i64 {
        i64::try_from(self.server.node().config().cluster_manual_failover_timeout)
            .unwrap_or(i64::MAX)
    }

    /// Lets no client write to this node any more; where the journal ends then.
    fn hold_writes(&mut self) -> Offset {
        let (server, job) = (self.server, self.job);
        self.pause_ends = Some(now().saturating_add(self.failover_ms().saturating_mul(2)));
        // In the exclusive section: no write is between its judgement and its end.
        server.node().exclusively(|_| {
            // This thread ends the pause, not the clock: a granted move must be called off before writes resume.
            slots::pause_clients(&**server, job, Millis::MAX);
            server.engine().journal.end()
        })
    }

    /// Ends the move if the pause has lasted too long, or the target seems to be gone: all writers of this node wait meanwhile.
    fn check_pause(&self) -> Result<(), End> {
        let Some(pause_ends) = self.pause_ends else { return Ok(()) };
        if now() >= pause_ends {
            return End::failed("Unpaused before migration completed");
        }
        // A target that claims the slots by itself may still do so: resuming early would risk writes.
        if self.job.stage() == Stage::Granted && !self.awaits_release {
            return Ok(());
        }
        if self.closed.is_some_and(|at| at.elapsed() > CLOSED) {
            return End::failed("Connection lost to target");
        }
        // A working target sends something every second.
        if self.job.silent_ms() > (self.failover_ms() / 2).max(SILENT_MS_MIN) {
            return End::failed("The target node went silent while writes were paused");
        }
        Ok(())
    }

    /// From now on the target may request the slots at any moment.
    fn grant(&mut self) -> Result<(), End> {
        if !self.owns_all() {
            return End::failed("Slots are no longer owned by myself");
        }
        let core = &self.server.cluster().core;
        self.awaits_release =
            core.lock().as_ref().is_some_and(|core| core.awaits_release(self.job.target));
        self.job.enter(Stage::Granted);
        if self.job.is_cancelled() {
            return Err(End::Cancelled);
        }
        if self.server.cluster().has_keepers() {
            self.offer()?;
        } else {
            let (server, job) = (self.server, self.job);
            let offer = Command::OfferSlots { about: job.about.clone(), target: job.target };
            server.cluster().command_at_once(&**server, offer).or_else(|why| End::failed(why.0))?;
        }
        self.send(&word("FAILOVER-GRANTED"))
    }

    /// Stops serving the slots until the keepers have decided. That holds even after the pause of writes has ended.
    fn offer(&mut self) -> Result<(), End> {
        let (server, job) = (self.server, self.job);
        job.hold_reads(now().saturating_add(DECISION_MS));
        slots::pause_clients(&**server, job, Millis::MAX);
        self.is_offered = true;
        let offer = Command::OfferSlots { about: job.about.clone(), target: job.target };
        server.cluster().ask(offer).map_err(End::Failed)?;
        if server.primary_generation() != self.generation {
            return End::failed("A failover occurred during slot export");
        }
        Ok(())
    }

    fn is_frozen(&self) -> bool {
        self.server.cluster().table().frozen.intersects(&self.job.about.slots)
    }

    /// Makes sure that a granted move cannot succeed any more, unless it just has.
    fn call_off(&self, end: End) -> Result<(), End> {
        let (server, job) = (self.server, self.job);
        if job.stage() != Stage::Granted {
            return Err(end);
        }
        let keep = Command::KeepSlots { target: job.target, slots: job.about.slots.clone() };
        let is_kept = server.cluster().command_at_once(&**server, keep).is_ok();
        if self.is_offered {
            // What was proposed may still be chosen. The other slots are served meanwhile.
            slots::pause_clients(&**server, job, Millis(0));
            while self.is_frozen() && !server.node().stopping.load(Ordering::Acquire) {
                std::thread::sleep(LOOK);
            }
            return if self.is_taken() { Ok(()) } else { Err(end) };
        }
        if is_kept {
            return Err(end);
        }
        // The workers' routing table follows the core by a moment.
        while self.owns_all() && !server.node().stopping.load(Ordering::Acquire) {
            std::thread::sleep(LOOK);
        }
        if self.is_taken() { Ok(()) } else { Err(end) }
    }

    fn owns_all(&self) -> bool {
        let table = self.server.cluster().table();
        self.job.about.slots.iter().all(|slot| table.is_own(slot))
    }

    /// Whether another node has claimed the slots.
    fn is_taken(&self) -> bool {
        let table = self.server.cluster().table();
        let theirs = |slot| table.owner(slot).is_some_and(|node| node.id == self.job.target);
        let has_left = |slot| self.is_offered && table.departed.contains(slot);
        self.job.about.slots.iter().all(|slot| theirs(slot) || has_left(slot))
    }

    /// Hears the target, shows it signs of life, and looks whether the move may go on.
    fn beat(&mut self) -> Result<(), End> {
        let (server, job) = (self.server, self.job);
        if job.is_cancelled() {
            return Err(End::Cancelled);
        }
        if server.node().stopping.load(Ordering::Acquire) {
            return End::failed("The server ends");
        }
        // With its last slot gone it may follow the target.
        if server.replication().is_replica() && job.stage() != Stage::Granted {
            return End::failed("Slots are no longer owned by myself");
        }
        let mut buffer = [0; 4096];
        match self.stream.read(&mut buffer) {
            ReadOutcome::Bytes(count) => {
                job.heard();
                self.hear(buffer.exactly(..count))?;
            }
            ReadOutcome::WouldBlock => {}
            // What was granted is decided on the bus.
            _ if job.stage() == Stage::Granted => {
                self.closed.get_or_insert_with(Instant::now);
                return Ok(());
            }
            ReadOutcome::Closed | ReadOutcome::Failed(_) => {
                return End::failed("Connection lost to target");
            }
        }
        if job.silent_ms() > i64::from(server.node().config().repl_timeout) * 1000 {
            return End::failed("Timed out after too long with no interaction (repl-timeout)");
        }
        if self.sent.elapsed() > BEAT && job.stage() != Stage::Granted {
            self.send(&word("ACK"))?;
        }
        Ok(())
    }

    /// The journal keeps what is yet to be sent: no more of it than for a replica.
    fn check_lag(&mut self, from: Offset) -> Result<(), End> {
        self.check_budget(Duration::ZERO)?;
        if self.job.stage() != Stage::Snapshotting
            && self.lag.exceeds_budget(self.server.node(), from)
        {
            return End::failed("The target node is too slow (memory-headroom)");
        }
        let behind = self.server.engine().journal.end().since(from);
        match self.lag.is_too_long(self.server.node(), behind, uptime_ms()) {
            true => End::failed("The target node is too slow (client-output-buffer-limit replica)"),
            false => Ok(()),
        }
    }

    /// Ends a move whose snapshot keeps writes waiting. The target has taken nothing for `stalled`.
    fn check_budget(&self, stalled: Duration) -> Result<(), End> {
        match self.job.stage() == Stage::Snapshotting && self.server.node().drops_transfer(stalled)
        {
            true => End::failed("The target node is too slow (snapshot-memory-limit)"),
            false => Ok(()),
        }
    }

    fn hear(&mut self, bytes: &[u8]) -> Result<(), End> {
        let wants = &mut self.wants;
        self.heard.take(bytes, |args, _| {
            if !args.is(0, "CLUSTER") || !args.is(1, "SYNCSLOTS") {
                return Err(Garbled.into());
            }
            if args.is(2, "REQUEST-PAUSE") {
                wants.pause = true;
            } else if args.is(2, "REQUEST-FAILOVER") {
                wants.slots = true;
            } else if !args.is(2, "ACK") {
                return Err(Garbled.into());
            }
            Ok(())
        })
    }

    fn send(&mut self, bytes: &[u8]) -> Result<(), End> {
        let mut rest = bytes;
        let mut moved = Instant::now();
        while !rest.is_empty() {
            match self.stream.write(rest) {
                WriteOutcome::Bytes(0) => {
                    self.stream.wait(Until::Writable, LOOK);
                    let patience =
                        Duration::from_secs(u64::from(self.server.node().config().repl_timeout));
                    if self.job.is_cancelled() {
                        return Err(End::Cancelled);
                    }
                    self.check_pause()?;
                    self.check_budget(moved.elapsed())?;
                    if moved.elapsed() > patience {
                        return End::failed("The target node takes nothing (repl-timeout)");
                    }
                }
                WriteOutcome::Bytes(count) => {
                    rest = rest.exactly(count..);
                    (moved, self.sent) = (Instant::now(), Instant::now());
                }
                WriteOutcome::Failed(_) => return End::failed("Connection lost to target"),
            }
        }
        Ok(())
    }
}

/// A snapshot on its way into the socket.
struct Wire<'e, 's> {
    export: &'e mut Export<'s>,
    /// Where the journal was at its moment.
    from: Offset,
    end: Option<End>,
}

impl Wire<'_, '_> {
    fn note(&mut self, result: Result<(), End>) -> io::Result<()> {
        result.map_err(|end| {
            self.end = Some(end);
            io::Error::other("the move of the slots has ended")
        })
    }
}

impl Write for Wire<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let result = self.export.send(bytes);
        self.note(result).map(|()| bytes.len())
    }

    /// After each step: only whole commands were written, so a sign of life may follow.
    fn flush(&mut self) -> io::Result<()> {
        super::breaks::take_if_due();
        let result = self.export.beat().and_then(|()| self.export.check_lag(self.from));
        self.note(result)
    }
}

/// What begins the move at the target, and tells its replicas of it.
pub fn establish(about: &SlotImport) -> Vec<u8> {
    let ranges: Vec<(String, String)> = about
        .slots
        .ranges()
        .map(|range| (range.start().to_string(), range.end().to_string()))
        .collect();
    let mut words = vec!["CLUSTER", "SYNCSLOTS", "ESTABLISH"];
    words.extend(["SOURCE", about.source.as_str(), "NAME", about.name.as_str(), "SLOTSRANGE"]);
    words.extend(ranges.iter().flat_map(|(first, last)| [first.as_str(), last.as_str()]));
    let mut bytes = Vec::new();
    encode_command(&mut bytes, &words);
    bytes
}
