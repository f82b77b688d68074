//! Full copies: replicas that wait for one at the same time share a snapshot, which a thread of its own writes. How
//! long the first waits for others is configured; beyond that a copy begins as soon as there is room for one more
//! snapshot. It knows no sockets: what is written goes to those who serve the replicas, piece by piece, and none is
//! more than a few pieces ahead of the slowest.

use std::collections::HashSet;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use larder_cluster::layout::WorkKind;
use larder_cluster::replication::Position;
use larder_persist::rdb::Options;
use larder_regions::Settings;
use larder_store::snapshot::Snapshot;
use parking_lot::Mutex;

use super::{changes, may_follow};
use crate::durability::cut::{Cut, cut};
use crate::durability::files::Temporary;
use crate::durability::journal::Reader;
use crate::durability::point::Point;
use crate::durability::rdb_file;
use crate::durability::save_state::SaveError;
use crate::node::budget::Transfer;
use crate::replication::gathering::{Piece, Recipe, SyncRequest, Ticket};
use crate::replication::history::keep_history;
use crate::replication::host::ReplicationHost;
use crate::replication::lifecycle::mark_full_sync;
use crate::system::clock::Instant;
use crate::system::log::{notice, warning};
use crate::system::thread_priority::{self, Share};
use crate::system::threads;
use crate::system::writeback::Flushing;

/// Bytes of a piece.
const PIECE: usize = 1 << 20;
/// Pieces that wait for one replica.
const AHEAD: usize = 3;

/// Dropped, the replica neither waits nor takes any more.
pub(super) struct Waiting<'s> {
    server: &'s dyn ReplicationHost,
    number: u64,
    gone: Arc<AtomicBool>,
    /// Where its ticket comes.
    pub tickets: Receiver<Ticket>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.gone.store(true, Ordering::Release);
        let number = self.number;
        self.server
            .replication()
            .gathering
            .requests
            .lock()
            .retain(|request| request.number != number);
    }
}

/// A replica begins to wait for a copy.
pub(super) fn wait(server: &dyn ReplicationHost, recipe: Recipe, is_larder: bool) -> Waiting<'_> {
    let gathering = &server.replication().gathering;
    let number = gathering.numbers.fetch_add(1, Ordering::Relaxed);
    let (answer, tickets) = sync_channel(1);
    let gone = Arc::new(AtomicBool::new(false));
    let (since, theirs) = (Instant::now(), Arc::clone(&gone));
    gathering.requests.lock().push(SyncRequest {
        number,
        recipe,
        is_larder,
        since,
        answer,
        gone: theirs,
    });
    Waiting { server, number, gone, tickets }
}

/// Begins a copy for those who have waited long enough, if there is room for one.
pub(super) fn begin_due(server: &Arc<dyn ReplicationHost>) {
    let gathering = &server.replication().gathering;
    let due = gathering.take_due(&server.node().config(), Instant::now());
    let Some(recipe) = due.first().map(|request| request.recipe) else { return };
    let made = server.node().exclusively(|_| {
        if !may_follow(&**server) {
            return None;
        }
        keep_history(&**server);
        mark_full_sync(&**server);
        changes::note_from_now(server.node(), due.iter().any(|request| request.is_larder));
        let id = server.replication().state().history.id;
        let taken = cut(server.node()).ok()?;
        // A reader each, from the same moment on.
        let readers = due.iter().map(|_| server.engine().journal.join(taken.offset).ok()).collect();
        Some((taken, id, readers))
    });
    let Some((taken, id, readers)) = made else { return gathering.put_back(due) };
    let readers: Vec<Option<Reader>> = readers;
    let Cut { snapshot, offset, database, reader } = taken;
    drop(reader);
    let position = Position { id, offset };
    let (mut takers, transfer) = (Vec::new(), server.node().budget.begin_transfer());
    for (request, reader) in due.into_iter().zip(readers) {
        let (sink, pieces) = sync_channel(AHEAD);
        let transfer = Arc::clone(&transfer);
        // A replica that has none, or is gone, finds out by itself.
        if let Some(reader) = reader
            && request.answer.send(Ticket { position, reader, pieces, transfer }).is_ok()
        {
            takers.push(Taker { sink, gone: request.gone });
        }
    }
    let copy = Copy {
        server: Arc::clone(server),
        recipe,
        position,
        database: database.map_or(0, |db| db.0),
        takers,
        transfer,
    };
    gathering.copies.fetch_add(1, Ordering::AcqRel);
    spawn(server, copy, snapshot);
}

fn spawn(server: &Arc<dyn ReplicationHost>, copy: Copy, snapshot: Snapshot) {
    let handed = Arc::new(Mutex::new(Some((copy, snapshot))));
    let taken = Arc::clone(&handed);
    let thread = threads::spawn("copy", move || {
        thread_priority::give_way(Share::Quarter);
        if let Some((copy, snapshot)) = taken.lock().take() {
            copy.run(snapshot);
        }
    });
    if let Err(error) = thread {
        warning(&format!("No thread to copy the data: {error}"));
        if let Some((_, snapshot)) = handed.lock().take() {
            rdb_file::finish(server.engine(), snapshot);
        }
        server.replication().gathering.copies.fetch_sub(1, Ordering::AcqRel);
    }
}

/// One who takes a copy.
struct Taker {
    sink: SyncSender<Piece>,
    gone: Arc<AtomicBool>,
}

impl Taker {
    fn is_gone(&self) -> bool {
        self.gone.load(Ordering::Acquire)
    }
}

/// A copy that is being written.
struct Copy {
    server: Arc<dyn ReplicationHost>,
    recipe: Recipe,
    position: Position,
    database: u8,
    takers: Vec<Taker>,
    transfer: Arc<Transfer>,
}

impl Copy {
    fn run(mut self, mut snapshot: Snapshot) {
        let (count, pid) = (self.takers.len(), std::process::id());
        notice(&format!("Background RDB transfer started by pid {pid}, for {count} replicas"));
        let written = match self.recipe.diskless {
            true => self.write_pieces(&mut snapshot),
            false => self.write_file(&mut snapshot),
        };
        rdb_file::finish(self.server.engine(), snapshot);
        let last = |_: &Taker| match &written {
            Ok(None) => Piece::End,
            Ok(Some(file)) => Piece::File(Arc::clone(file)),
            Err(error) => Piece::Failed(error.to_string()),
        };
        if let Err(error) = &written {
            self.server.durability().saves.note_failure(error);
        }
        self.takers.retain(|taker| !taker.is_gone() && taker.sink.send(last(taker)).is_ok());
        let left = self.takers.len();
        match written {
            // Tools look for these words.
            Ok(None) => notice(&format!(
                "Diskless rdb transfer, done reading from pipe, {left} replicas still up."
            )),
            Ok(Some(_)) => notice(&format!("The copy is written, {left} replicas take it")),
            Err(error) => notice(&format!("The copy for {count} replicas was given up: {error}")),
        }
        self.server.replication().gathering.copies.fetch_sub(1, Ordering::AcqRel);
    }

    fn write_pieces(
        &mut self,
        snapshot: &mut Snapshot,
    ) -> Result<Option<Arc<Temporary>>, SaveError> {
        let takers = std::mem::take(&mut self.takers);
        let watched: Vec<_> = takers.iter().map(|taker| Arc::clone(&taker.gone)).collect();
        let mut fan = Fan(takers);
        let written = self.write(snapshot, &watched, &mut fan);
        self.takers = fan.0;
        written.map(|()| None)
    }

    fn write_file(&mut self, snapshot: &mut Snapshot) -> Result<Option<Arc<Temporary>>, SaveError> {
        static NUMBERS: AtomicU64 = AtomicU64::new(0);
        let (pid, number) = (std::process::id(), NUMBERS.fetch_add(1, Ordering::Relaxed));
        let watched: Vec<_> = self.takers.iter().map(|taker| Arc::clone(&taker.gone)).collect();
        let file = Temporary::create(".", format!("temp-replica-{pid}-{number}.rdb"))?;
        let flushes = self.server.node().config().rdb_save_incremental_fsync;
        self.write(snapshot, &watched, &mut Flushing::new(file.file(), flushes))?;
        Ok(Some(Arc::new(file)))
    }

    fn write(
        &self,
        snapshot: &mut Snapshot,
        watched: &[Arc<AtomicBool>],
        sink: &mut dyn Write,
    ) -> Result<(), SaveError> {
        let config = self.server.node().config();
        let (offset, database) = (self.position.offset.to_string(), self.database.to_string());
        let table = self.server.routing_table();
        let (open_slots, imports) = (table.open_slots(), table.slot_imports());
        let origin = self.server.engine().regions.settings.origin().to_string();
        let ancestry = self.server.ancestry_at(self.position).map(|it| it.to_string());
        let mut notes = vec![
            ("repl-stream-db", &*database),
            ("repl-id", self.position.id.as_str()),
            ("repl-offset", &*offset),
        ];
        notes.extend(ancestry.as_deref().map(|text| (Point::ANCESTRY, text)));
        if self.recipe.without_region {
            // No replica may continue from this position, because the stream builds on the stamps.
            notes = vec![(Settings::BACKUP_NOTE, &origin)];
            snapshot.region_state = None;
        }
        if !open_slots.is_empty() {
            notes.push(("cluster-slot-states", &open_slots));
        }
        if !imports.is_empty() {
            notes.push(("larder-slot-imports", &imports));
        }
        let options = Options {
            version: self.recipe.version,
            compress: config.rdbcompression,
            checksum: config.rdbchecksum,
        };
        if self.recipe.without_data {
            let none = HashSet::new();
            return rdb_file::write_changes(
                &*self.server,
                snapshot,
                &none,
                options,
                &notes,
                sink,
                |_, _| {},
            );
        }
        let meter = self.server.node().long_work.begin(WorkKind::Sync);
        rdb_file::write(&*self.server, snapshot, options, &notes, sink, |seen, all| {
            self.transfer.advance(seen, all);
            meter.advance(seen as u64, all as u64);
            match watched.iter().all(|gone| gone.load(Ordering::Relaxed)) {
                true => Err(nobody()),
                false => Ok(()),
            }
        })
    }
}

fn nobody() -> io::Error {
    io::Error::other("the last replica is gone")
}

/// Writes to all who are there.
struct Fan(Vec<Taker>);

impl Write for Fan {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for piece in bytes.chunks(PIECE) {
            let piece: Arc<[u8]> = Arc::from(piece);
            // A replica that goes away while it is waited for takes its end of the channel along.
            self.0.retain(|taker| taker.sink.send(Piece::Bytes(Arc::clone(&piece))).is_ok());
            if self.0.is_empty() {
                return Err(nobody());
            }
        }
        Ok(bytes.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use larder_persist::rdb::Version;

    use super::*;
    use crate::config::Config;
    use crate::replication::gathering::Gathering;

    const DISKLESS: Recipe = Recipe {
        version: Version::DEFAULT,
        diskless: true,
        without_data: false,
        without_region: false,
    };
    const BY_FILE: Recipe = Recipe { diskless: false, ..DISKLESS };

    fn request(gathering: &Gathering, recipe: Recipe, since: Instant) -> Arc<AtomicBool> {
        let gone = Arc::new(AtomicBool::new(false));
        let number = gathering.numbers.fetch_add(1, Ordering::Relaxed);
        let (answer, _) = sync_channel(1);
        let theirs = Arc::clone(&gone);
        let request = SyncRequest { number, recipe, is_larder: false, since, answer, gone: theirs };
        gathering.requests.lock().push(request);
        gone
    }

    fn numbers(requests: &[SyncRequest]) -> Vec<u64> {
        requests.iter().map(|request| request.number).collect()
    }

    #[test]
    fn those_who_want_the_same_go_together_when_the_first_has_waited() {
        let set = |delay: &str, most: &str| {
            let pairs: &[(&[u8], &[u8])] = &[
                (b"repl-diskless-sync-delay", delay.as_bytes()),
                (b"repl-diskless-sync-max-replicas", most.as_bytes()),
            ];
            Config::default().set(pairs).expect("valid").0
        };
        let (gathering, begun) = (Gathering::default(), Instant::now());
        let second = Duration::from_secs(1);
        assert!(gathering.take_due(&set("0", "0"), begun).is_empty());
        request(&gathering, DISKLESS, begun);
        request(&gathering, BY_FILE, begun + second);
        let gone = request(&gathering, DISKLESS, begun + 2 * second);
        let config = set("5", "3");
        assert!(gathering.take_due(&config, begun + 4 * second).is_empty());
        let due = gathering.take_due(&config, begun + 5 * second);
        assert_eq!(numbers(&due), [0, 2]);
        gone.store(true, Ordering::Release);
        gathering.put_back(due);
        assert_eq!(numbers(&gathering.requests.lock()), [0, 1], "who is gone does not come back");
        assert_eq!(numbers(&gathering.take_due(&config, begun + 5 * second)), [0]);
        let due = gathering.take_due(&config, begun + second);
        assert_eq!(numbers(&due), [1], "a file is not waited with");
        // As many as are wanted are waited for no longer.
        request(&gathering, DISKLESS, begun);
        assert!(gathering.take_due(&set("5", "2"), begun).is_empty());
        request(&gathering, DISKLESS, begun);
        assert_eq!(gathering.take_due(&set("5", "2"), begun).len(), 2);
    }

    #[test]
    fn a_fan_forgets_who_goes_and_ends_with_the_last() {
        let taker = || {
            let (sink, pieces) = sync_channel(AHEAD);
            (Taker { sink, gone: Arc::new(AtomicBool::new(false)) }, pieces)
        };
        let ((one, of_one), (two, of_two)) = (taker(), taker());
        let mut fan = Fan(vec![one, two]);
        fan.write_all(b"abc").unwrap();
        drop(of_one);
        fan.write_all(b"def").unwrap();
        let text: Vec<u8> = of_two
            .try_iter()
            .flat_map(|piece| match piece {
                Piece::Bytes(bytes) => bytes.to_vec(),
                Piece::File(_) | Piece::End | Piece::Failed(_) => panic!("another piece"),
            })
            .collect();
        assert_eq!(text, b"abcdef");
        drop(of_two);
        assert!(fan.write_all(b"ghi").is_err());
    }
}
