//! The AOF as it is written: what of the journal the files were handed, with the notes between, and how much of it is on
//! disk. When that is done, and what happens where it fails, the thread decides.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use larder_base::time::Millis;
use larder_cluster::replication::{Ancestry, Offset, Position, ReplicationId};
use larder_persist::aof::set::{LogSet, RunningSync};
use larder_persist::aof::timestamp_line;

use super::files::FolderDisk;
use super::fsync::Syncer;
use super::host::DurabilityHost;
use super::journal::OutOfReach;
use crate::config::Config;
use crate::durability::aof_files::Started;
use crate::durability::gate::Watermark;
use crate::durability::journal::{Marks, Part, Reader};
use crate::node::Node;
use crate::system::clock::{Instant, now};

/// From this age on replies wait. A tenth of the second is for the way of a reply that has passed: its worker looks at the
/// clock once in each turn.
const LATE_AFTER_MS: i64 = 900;
/// Bytes of the journal taken at once.
const TAKE_BYTES: usize = 4 << 20;

/// The AOF that is written, and how far it is.
pub struct Log {
    pub set: LogSet<FolderDisk>,
    pub(super) reader: Reader,
    /// Up to where the files were handed the journal.
    pub(super) position: Offset,
    /// Bytes of the files before the one that is written to.
    pub before: u64,
    /// Its first base is not there yet.
    pub begins: bool,
    /// Since when there is something that is not on disk.
    pub(super) unsynced: Option<Instant>,
    /// A moment, by both clocks: what was recorded up to then is on disk.
    clean: (Instant, i64),
    /// The same: what was recorded up to then was handed to the files.
    handed: (Instant, i64),
    /// How long the last sync took.
    took: Duration,
    /// The second of the last timestamp.
    timestamp: i64,
    /// The note that everything is on disk was written.
    pub(super) confirmed: bool,
    /// When everything was forced to disk last.
    pub(super) synced: Instant,
    /// The history that the last note of a place names; `None`: there is none that holds.
    pub(super) told: Option<ReplicationId>,
    /// Bytes of the journal were passed over since that note.
    pub(super) gap: bool,
    syncer: Option<Syncer>,
    /// The sync that it runs, with `handed` as it was at its start.
    running: Option<(RunningSync, (Instant, i64))>,
}

impl Log {
    pub(super) fn new(started: Started, server: &dyn DurabilityHost) -> Log {
        let Started { set, reader, before } = started;
        reader.set_budgeted(true);
        let position = reader.position();
        server.durability().gate.reach(Watermark::Disk, position);
        server.durability().gate.reach(Watermark::File, position);
        let begun = (Instant::now(), now().0);
        let mut log = Log {
            set,
            reader,
            position,
            before,
            begins: false,
            unsynced: None,
            clean: begun,
            handed: begun,
            took: Duration::ZERO,
            timestamp: 0,
            confirmed: false,
            synced: begun.0,
            told: None,
            gap: false,
            syncer: None,
            running: None,
        };
        log.note_clean(server);
        // The journal may be far from where an earlier log took it to: nobody is to be held back for that.
        log.publish(server);
        log
    }

    /// What was handed over is on disk. The gate hears of it even where nothing happens: it closes by itself once this thread is
    /// held up, by whatever it is.
    pub(super) fn note_clean(&mut self, server: &dyn DurabilityHost) {
        self.note_clean_until(server, self.handed);
    }

    fn note_clean_until(&mut self, server: &dyn DurabilityHost, moment: (Instant, i64)) {
        self.clean = moment;
        server.durability().gate.late_from(Millis(self.clean.1 + LATE_AFTER_MS));
    }

    /// Hands over what the journal has, up to an offset if one is given.
    pub(super) fn drain(
        &mut self,
        server: &dyn DurabilityHost,
        config: &Config,
        to: Option<Offset>,
    ) -> Result<(), Trouble> {
        // Before it looks how much there is: what comes later counts as not handed over.
        let begun = to.is_none().then(|| (Instant::now(), now().0));
        let to = to.unwrap_or_else(|| server.engine().journal.end());
        while self.position < to {
            let parts =
                self.reader.read_from(&server.engine().journal, self.position, TAKE_BYTES)?;
            if parts.is_empty() {
                return Ok(());
            }
            self.note_time(config)?;
            let marks = self.reader.marks(&server.engine().journal, self.position)?;
            for part in &parts {
                for (bytes, end) in pieces(part, &marks, to) {
                    if !bytes.is_empty() {
                        self.note_place(server, &marks)?;
                    }
                    self.gap |= end.since(self.position) != bytes.len() as u64;
                    self.set.append(bytes, end.0)?;
                    self.position = end;
                }
            }
            self.confirmed = false;
            // It came at some time since everything was on disk.
            self.unsynced.get_or_insert(self.clean.0);
        }
        self.handed = begun.unwrap_or(self.handed);
        Ok(())
    }

    /// Says where in which history the AOF is, unless the last note and what follows it do: a replica that starts from
    /// it goes on from there, and those who follow a primary may, too.
    fn note_place(&mut self, server: &dyn DurabilityHost, marks: &Marks) -> io::Result<()> {
        let Some(id) = marks.name_at(self.position) else { return Ok(()) };
        if self.told != Some(id) || self.gap {
            self.set.place(id.as_str(), self.position.0)?;
            if self.told != Some(id) {
                self.note_ancestry(server.ancestry_at(Position { id, offset: self.position }))?;
            }
            (self.told, self.gap) = (Some(id), false);
        }
        Ok(())
    }

    /// Records the past of the history, if there is something to say.
    pub(super) fn note_ancestry(&mut self, ancestry: Option<Ancestry>) -> io::Result<()> {
        ancestry.map_or(Ok(()), |it| self.set.ancestry(&it.to_string(), self.position.0))
    }

    /// Says so at an end, or in a pause that may be one.
    pub(super) fn note_rest(&mut self, server: &dyn DurabilityHost) -> Result<(), Trouble> {
        let marks = self.reader.marks(&server.engine().journal, self.position)?;
        Ok(self.note_place(server, &marks)?)
    }

    /// Writes the replication position into an increment that has none yet. A base does not record it, so this must precede
    /// a new base: a restart would otherwise need a full sync until the next write.
    pub(super) fn note_before_base(&mut self, server: &dyn DurabilityHost) -> Result<(), Trouble> {
        self.note_rest(server)?;
        Ok(self.set.flush()?)
    }

    /// Puts the files in order after a failure: what is not in them is handed over again.
    pub(super) fn mend(&mut self) -> io::Result<()> {
        self.abandon_sync();
        self.position = Offset(self.set.mend()?);
        // The last note may be gone.
        self.told = None;
        Ok(())
    }

    fn note_time(&mut self, config: &Config) -> io::Result<()> {
        let second = now().0 / 1000;
        if config.aof_timestamp_enabled && second != self.timestamp {
            self.timestamp = second;
            self.set.append(&timestamp_line(second), self.position.0)?;
        }
        Ok(())
    }

    /// Forces everything that was handed over to disk.
    pub(super) fn sync(&mut self, server: &dyn DurabilityHost) -> io::Result<()> {
        self.collect_sync(server, |syncer| Some(syncer.wait()))?;
        let begun = Instant::now();
        let mark = server.durability().aof.syncs.measure(|| self.set.sync())?;
        self.took = begun.elapsed();
        self.note_synced(server, mark, self.handed);
        Ok(())
    }

    /// The same on another thread, so that writes go on meanwhile.
    pub(super) fn begin_sync(&mut self, server: &Arc<dyn DurabilityHost>) -> io::Result<()> {
        if self.syncer.is_none() {
            let (times, theirs) = (Arc::clone(&server.durability().aof.syncs), Arc::clone(server));
            self.syncer = Syncer::start(times, move || theirs.engine().journal.ring()).ok();
        }
        let (sync, writer) = self.set.begin_sync()?;
        if self.syncer.as_ref().is_none_or(|syncer| syncer.begin(&writer.file).is_err()) {
            // A lack of threads or descriptors is no fault of the disk.
            return self.sync(&**server);
        }
        self.running = Some((sync, self.handed));
        Ok(())
    }

    pub(super) fn is_syncing(&self) -> bool {
        self.running.is_some()
    }

    /// Takes the result of the running sync, if `take` has one.
    pub(super) fn collect_sync(
        &mut self,
        server: &dyn DurabilityHost,
        take: fn(&Syncer) -> Option<io::Result<()>>,
    ) -> io::Result<()> {
        if let Some(result) = self.syncer.as_ref().filter(|_| self.is_syncing()).and_then(take)
            && let Some((sync, handed)) = self.running.take()
        {
            let mark = self.set.end_sync(sync, result)?;
            self.note_synced(server, mark, handed);
        }
        Ok(())
    }

    /// Waits for the running sync without moving the gate, because the files are about to be repaired or replaced.
    pub(super) fn abandon_sync(&mut self) {
        if let Some(((sync, _), syncer)) = self.running.take().zip(self.syncer.as_ref()) {
            // The set remembers a failure.
            let _ = self.set.end_sync(sync, syncer.wait());
        }
    }

    /// The journal is on disk up to `mark`, which includes all that was recorded until `handed`.
    fn note_synced(&mut self, server: &dyn DurabilityHost, mark: u64, handed: (Instant, i64)) {
        let late = Duration::from_millis(LATE_AFTER_MS.unsigned_abs());
        if self.unsynced.is_some_and(|since| since.elapsed() > late) {
            server.durability().aof.note(|status| status.delayed += 1);
        }
        self.synced = Instant::now();
        self.unsynced = (self.position.0 > mark).then_some(handed.0);
        self.reader.advance(self.reader.position().max(Offset(mark)));
        self.note_clean_until(server, handed);
        server.engine().journal.trim();
        self.publish(server);
        server.durability().gate.secure(Offset(mark));
        if server.durability().gate.reach(Watermark::Disk, Offset(mark)) {
            wake_waiting(server.node(), &server.durability().gate);
        }
        server.check_waits();
    }

    pub(super) fn publish(&self, server: &dyn DurabilityHost) {
        server.durability().gate.set_taken(Some(self.reader.position()));
        let size = self.before + self.set.len();
        server.durability().aof.note(|status| status.size = size);
    }

    /// Waits a little for those who are about to write, so that one sync serves more of them.
    pub(super) fn gather(&self, server: &dyn DurabilityHost) {
        let (begun, budget) = (Instant::now(), (self.took / 4).min(Duration::from_micros(500)));
        let mut end = server.engine().journal.end();
        let mut quiet = 0;
        while quiet < 3 && begun.elapsed() < budget {
            std::thread::yield_now();
            let next = server.engine().journal.end();
            quiet = if next == end { quiet + 1 } else { 0 };
            end = next;
        }
    }
}

/// The bytes of a part that the AOF is to have, each with the offset where it ends, up to an offset. Where it is to have
/// none, they are empty; none crosses a place where the history is named anew.
fn pieces<'p>(part: &'p Part, marks: &'p Marks, to: Offset) -> Vec<(&'p [u8], Offset)> {
    let (mut at, end) = (part.start, part.end().min(to));
    if at >= end {
        return Vec::new();
    }
    let place = |offset: Offset| usize::try_from(offset.since(part.start)).unwrap_or(usize::MAX);
    let hidden = marks.hidden.iter().map(|range| (range.start, range.start.plus(range.len)));
    let bounds = hidden.flat_map(|(from, until)| [from, until]);
    let names = marks.names.iter().map(|named| named.from);
    let mut bounds: Vec<Offset> =
        bounds.chain(names).filter(|bound| at < *bound && *bound < end).collect();
    bounds.push(end);
    bounds.sort_unstable();
    bounds.dedup();
    let mut hidden = marks.hidden.iter().peekable();
    let mut pieces = Vec::with_capacity(bounds.len());
    for bound in bounds {
        while hidden.next_if(|range| range.start.plus(range.len) <= at).is_some() {}
        let bytes = match hidden.peek().filter(|range| range.start <= at) {
            Some(range) => range.for_aof.as_deref(),
            None => part.bytes().get(place(at)..place(bound)),
        };
        pieces.push((bytes.unwrap_or(&[]), bound));
        at = bound;
    }
    pieces
}

/// What keeps the thread from going on.
pub(super) enum Trouble {
    /// The disk fails.
    Disk(io::Error),
    /// The journal has started again, so the AOF must start again too.
    Lost,
}

impl From<io::Error> for Trouble {
    fn from(error: io::Error) -> Trouble {
        Trouble::Disk(error)
    }
}

impl From<OutOfReach> for Trouble {
    fn from(_: OutOfReach) -> Trouble {
        Trouble::Lost
    }
}

pub(super) fn wake_workers(node: &Node) {
    for worker in node.workers.iter() {
        worker.mailbox.wake();
    }
}

/// Wakes the workers whose connections wait at the gate.
pub fn wake_waiting(node: &Node, gate: &super::gate::CommitGate) {
    let waiting = node.workers.iter().enumerate().filter(|(number, _)| gate.has_waiting(*number));
    waiting.for_each(|(_, worker)| worker.mailbox.wake());
}
