//! Taking over all data of the primary: received into a file, loaded as it comes, or loaded as it comes beside the old data. The
//! old data goes when the new was found to be whole, but where the configuration says that it may go before. Beside the old,
//! the new takes memory of its own; the old is served meanwhile if it is of the same history, and stays if the link
//! breaks. From a file or in place of the old, until all is loaded there is no history that others could follow.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use larder_base::bytes::Exactly;
use larder_cluster::layout::WorkKind;
use larder_cluster::replication::{Ancestry, Output, Position, ReplicationHistory};
use larder_engine::restrictions::Restriction;
use larder_persist::rdb::Reader;
use larder_store::{DbIndex, Keyspace};

use super::{Call, End, Wire, check_wanted};
use crate::client::connection::Client;
use crate::config::DisklessLoad;
use crate::durability::apply::Applier;
use crate::durability::data_folder::{self, diverged, restart};
use crate::durability::files::Temporary;
use crate::durability::journal::Mode;
use crate::durability::point::Point;
use crate::durability::rdb_file::{self, Due, Loaded};
use crate::durability::received::{Received, SnapshotFile};
use crate::durability::{databases, region_state, save};
use crate::node::Node;
use crate::node::client_slots::Others;
use crate::replication::host::ReplicationHost;
use crate::replication::primary::LinkState;
use crate::replication::{fresh_id, roles};
use crate::system::clock::now;
use crate::system::clock::uptime_ms;
use crate::system::delays::{Passing, stretch};
use crate::system::log::notice;
use crate::system::writeback;

/// Between two signs of life to a primary that hears nothing else.
const SIGN_OF_LIFE: Duration = Duration::from_secs(1);

/// Where what comes goes.
enum Place {
    /// Into a file first.
    File(Temporary),
    /// Into the place of the old data.
    Direct,
    /// Beside the old data.
    Beside,
}

/// What is being received.
pub struct Copying {
    /// The point in the primary's history that it is; `None`: an old primary does not say.
    position: Option<Position>,
    /// Where it is kept meanwhile.
    place: Place,
    /// It holds only the keys that changed since our position: the others stay.
    changes: bool,
}

impl Copying {
    /// Its file, if that has all data.
    fn whole_file(&self) -> Option<&Temporary> {
        match &self.place {
            Place::File(file) if !self.changes => Some(file),
            Place::File(_) | Place::Direct | Place::Beside => None,
        }
    }
}

/// The snapshot as it comes from the link.
struct Incoming<'x, 's, 'a> {
    call: &'x mut Call<'s, 'a>,
    wire: &'x mut Wire,
    part: Vec<u8>,
    at: usize,
    /// The AOF's copy of what has come.
    kept: Option<SnapshotFile>,
    ended: bool,
    failed: Option<End>,
}

impl Incoming<'_, '_, '_> {
    fn fill(&mut self) -> Result<(), End> {
        while self.at == self.part.len() && !self.ended {
            match self.wire.link.poll() {
                Some(Output::Snapshot(bytes)) => {
                    self.kept = self.kept.take().and_then(|file| file.append(&bytes));
                    (self.part, self.at) = (bytes, 0);
                }
                Some(Output::SnapshotEnd) => self.ended = true,
                Some(Output::Send(bytes)) => {
                    self.wire.peer.connection.stream.write_all(&bytes, self.call.timeout())?;
                }
                Some(_) => {}
                None => {
                    self.call.check()?;
                    self.call.receive(self.wire)?;
                    self.wire.link.tick(uptime_ms())?;
                }
            }
        }
        Ok(())
    }
}

impl Read for Incoming<'_, '_, '_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if let Err(end) = self.fill() {
            let text = end.to_string();
            self.failed = Some(end);
            return Err(io::Error::other(text));
        }
        let rest = self.part.exactly(self.at..);
        let count = rest.len().min(out.len());
        if let (Some(to), Some(from)) = (out.get_mut(..count), rest.get(..count)) {
            to.copy_from_slice(from);
        }
        self.at += count;
        Ok(count)
    }
}

/// A received snapshot. Its load goes on if the primary fails, because it may be the last copy, and ends once there is another primary.
struct WhileWanted<'f> {
    file: &'f File,
    server: &'f dyn ReplicationHost,
    generation: u64,
}

impl Read for WhileWanted<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        check_wanted(self.server, self.generation)
            .map_err(|end| io::Error::other(end.to_string()))?;
        self.file.read(out)
    }
}

impl<'s> Call<'s, '_> {
    pub(super) fn begin_copy(&mut self, position: Option<Position>) -> Result<(), End> {
        let server = self.server;
        let config = server.node().config();
        let databases = 0..server.engine().keyspace.databases();
        let is_empty = databases
            .filter_map(|number| u8::try_from(number).ok())
            .all(|number| server.engine().keyspace.len(DbIndex(number)) == 0);
        let place = match config.repl_diskless_load {
            DisklessLoad::SwapDb => Place::Beside,
            DisklessLoad::FlushBeforeLoad => Place::Direct,
            DisklessLoad::OnEmptyDb if is_empty => Place::Direct,
            DisklessLoad::Disabled | DisklessLoad::OnEmptyDb => fresh_file().map_err(no_file)?,
        };
        {
            let mut state = server.replication().state();
            state.link = LinkState::Sync;
            state.sync_bytes = [0; 2];
        }
        notice(match &position {
            Some(_) => "Full resync from the primary",
            None => "Full resync from a primary that knows no history",
        });
        self.copying = Some(Copying { position, place, changes: false });
        stretch(Passing::Sync);
        Ok(())
    }

    pub(super) fn begin_changes(&mut self, position: Position) -> Result<(), End> {
        let place = fresh_file().map_err(no_file)?;
        {
            let mut state = self.server.replication().state();
            state.link = LinkState::Sync;
            state.sync_bytes = [0; 2];
        }
        notice("The primary sends what changed");
        self.copying = Some(Copying { position: Some(position), place, changes: true });
        Ok(())
    }

    pub(super) fn copy(&mut self, wire: &mut Wire, bytes: Vec<u8>) -> Result<(), End> {
        let read = {
            let mut state = self.server.replication().state();
            let [read, total] = &mut state.sync_bytes;
            *read += bytes.len() as u64;
            *total = (*total).max(*read);
            *read
        };
        match &mut self.copying {
            None => Ok(()),
            Some(Copying { place: Place::File(temporary), .. }) => {
                let mut file = temporary.file();
                file.write_all(&bytes).map_err(no_file)?;
                writeback::keep_up(file, read - bytes.len() as u64..read).map_err(no_file)
            }
            Some(Copying { place: Place::Direct | Place::Beside, .. }) => {
                let Some(copying) = self.copying.take() else { return Ok(()) };
                let primary = Arc::clone(&wire.peer);
                with_signs_of_life(&primary, || self.load_as_it_comes(wire, &copying, bytes))
            }
        }
    }

    fn load_as_it_comes(
        &mut self,
        wire: &mut Wire,
        copying: &Copying,
        part: Vec<u8>,
    ) -> Result<(), End> {
        let server = self.server;
        self.keep_lost_writes(copying);
        // How much comes is not known.
        server.durability().load_progress.begin(0);
        let beside = match copying.place {
            Place::Beside => Some(server.engine().keyspace.beside()),
            Place::Direct | Place::File(..) => None,
        };
        match &beside {
            Some(_) => self.begin_beside(copying)?,
            None => self.empty(false)?,
        }
        let kept =
            SnapshotFile::create(&server.node().config()).and_then(|file| file.append(&part));
        let mut incoming =
            Incoming { call: self, wire, part, at: 0, kept, ended: false, failed: None };
        let source = BufReader::new(&mut incoming);
        let loaded = match &beside {
            Some(beside) => rdb_file::load_beside(server, beside, source),
            None => rdb_file::load(server, source, Due::Keep),
        };
        let mut failed = incoming.failed.take();
        if loaded.is_ok() && failed.is_none() {
            // What is behind the data is read, too: the end must be seen.
            failed = io::copy(&mut incoming, &mut io::sink()).err().map(End::Io);
        }
        let is_whole = loaded.is_ok() && failed.is_none();
        self.snapshot_file = incoming.kept.filter(|_| is_whole).and_then(SnapshotFile::finish);
        let result = self.take_over(wire, copying, beside.as_ref(), loaded, failed);
        if let Some(beside) = beside {
            databases::give_up(server.node(), &beside);
        }
        result
    }

    /// The old data stays for now. Whoever asks for it is served, unless it is of another history.
    fn begin_beside(&self, copying: &Copying) -> Result<(), End> {
        let server = self.server;
        notice("MASTER <-> REPLICA sync: Loading DB in memory");
        server.node().exclusively(|_| {
            self.check()?;
            let same = {
                let state = server.replication().state();
                let id = copying.position.map(|position| position.id);
                state.synced && id == Some(state.history.id)
            };
            let state = if same { Restriction::LoadingBeside } else { Restriction::Loading };
            server.engine().restrictions.set(state, true);
            Ok(())
        })
    }

    pub(super) fn end_copy(&mut self, wire: &mut Wire) -> Result<(), End> {
        let Some(copying) = self.copying.take() else { return Ok(()) };
        let primary = Arc::clone(&wire.peer);
        with_signs_of_life(&primary, || self.load_file(wire, &copying))
    }

    fn load_file(&mut self, wire: &mut Wire, copying: &Copying) -> Result<(), End> {
        let Place::File(received) = &copying.place else {
            // What is loaded as it comes was taken when its first byte came.
            return Err(End::Snapshot("it is empty".to_owned()));
        };
        let server = self.server;
        let file = received.open().map_err(no_file)?;
        let len = file.metadata().map_err(no_file)?.len();
        let generation = self.generation;
        let source =
            || BufReader::with_capacity(1 << 20, WhileWanted { file: &file, server, generation });
        let verified = verify(server.node(), source(), len);
        self.check()?;
        verified.map_err(End::Snapshot)?;
        // Nothing may fail between the end of the old data and `take_over`.
        (&file).rewind().map_err(no_file)?;
        self.keep_lost_writes(copying);
        self.snapshot_file = SnapshotFile::take(&server.node().config(), received, len);
        server.durability().load_progress.begin(len);
        self.empty(copying.changes)?;
        let loaded = match copying.changes {
            true => rdb_file::load_changes(server, source()),
            false => rdb_file::load(server, source(), Due::Keep),
        };
        self.take_over(wire, copying, None, loaded, self.check().err())
    }

    fn keep_lost_writes(&self, copying: &Copying) {
        if !copying.changes && self.server.may_hold_lost_writes() {
            diverged::set_aside(self.server);
        }
    }

    /// The old data goes, or is about to be changed.
    fn empty(&mut self, stays: bool) -> Result<(), End> {
        let server = self.server;
        notice("MASTER <-> REPLICA sync: Loading DB in memory");
        let at_once = !server.node().config().replica_lazy_flush;
        server.node().exclusively(|_| {
            self.check()?;
            server.engine().restrictions.set(Restriction::Loading, true);
            server.replication().state().synced = false;
            server.replication().replicas.close_all();
            if !stays {
                databases::flush_all(server, now(), at_once);
            }
            Ok(())
        })
    }

    /// The new data is there, or not.
    fn take_over(
        &mut self,
        wire: &mut Wire,
        copying: &Copying,
        beside: Option<&Keyspace>,
        loaded: Result<Loaded, String>,
        failed: Option<End>,
    ) -> Result<(), End> {
        let server = self.server;
        let at_once = !server.node().config().replica_lazy_flush;
        let has_file = self.snapshot_file.is_some();
        let is_saved = loaded.as_ref().is_ok_and(|loaded| {
            let received = copying.whole_file().filter(|_| !has_file);
            failed.is_none() && data_folder::synced(server, loaded.keys + loaded.expired, received)
        });
        let result = server.node().exclusively(|states| {
            let result = match (&loaded, failed) {
                (_, Some(end)) => Err(end),
                (Err(reason), None) => Err(End::Snapshot(reason.clone())),
                (Ok(loaded), None) => self.check().and_then(|()| {
                    if let Some(beside) = beside {
                        server.replication().replicas.close_all();
                        databases::replace(server, beside, now(), at_once);
                        loaded.definitions.keys_loaded(server);
                        loaded.load_marks(server.node());
                        region_state::load(server.node(), loaded.region_notes())
                            .map_err(End::Snapshot)?;
                    }
                    self.adopt(copying, loaded);
                    Ok(())
                }),
            };
            if result.is_err() && beside.is_none() {
                // Part of the data is worse than none.
                databases::flush_all(server, now(), false);
                roles::leave_history(server);
            }
            if copying.changes {
                databases::tell_some_changed(server.engine());
            }
            server.engine().restrictions.set(Restriction::Loading, false);
            server.engine().restrictions.set(Restriction::LoadingBeside, false);
            if let (Ok(()), Ok(loaded)) = (&result, &loaded) {
                count_as_change(server, states, loaded.keys, is_saved);
            }
            // This server may lead by now: what is due goes again.
            server.refresh_pause();
            result
        });
        server.node().wake_all();
        self.snapshot_file = None;
        result?;
        if has_file {
            server.engine().journal.ring();
            server.durability().aof.await_adoption();
        }
        let keys = loaded.as_ref().map_or(0, |loaded| loaded.keys);
        let what = if copying.changes { "changed keys" } else { "full copy" };
        notice(&format!("MASTER <-> REPLICA sync: Finished with success ({what}: {keys} keys)"));
        self.copying = None;
        wire.link.loaded(uptime_ms(), Ok(()))?;
        Ok(())
    }

    /// The data is a point of the primary's history now.
    fn adopt(&mut self, copying: &Copying, loaded: &Loaded) {
        let server = self.server;
        let database = loaded
            .note("repl-stream-db")
            .and_then(larder_base::number::parse_u64)
            .and_then(|number| u8::try_from(number).ok())
            .filter(|number| usize::from(*number) < server.engine().keyspace.databases())
            .map_or(DbIndex(0), DbIndex);
        let (id, offset) = match copying.position {
            Some(Position { id, offset }) => (id, offset),
            None => (fresh_id(), larder_cluster::replication::Offset(0)),
        };
        let changes_since = copying.changes.then(|| server.engine().journal.end());
        server.set_journal(Mode::Follows, Some(offset));
        server.engine().journal.append_raw(database, &[]);
        if let Some(file) = self.snapshot_file.take()
            && let Ok(reader) = server.engine().journal.join(offset)
        {
            server.durability().aof.offer(Received {
                file,
                changes_since,
                history: id,
                database,
                reader,
            });
        }
        {
            let mut state = server.replication().state();
            // A former primary may return to an ancestor, and must be able to go on from there if this node leads by then.
            let ancestry = loaded.note(Point::ANCESTRY).and_then(Ancestry::parse);
            let ancestry = ancestry.and_then(|it| it.applied_to(Position { id, offset }));
            state.history = ReplicationHistory::resumed(id, ancestry.as_ref());
            state.synced = true;
        }
        roles::set_differs(server, false);
        server.name_history();
        server.save_region_settings();
        let open_slots = loaded.note("cluster-slot-states").unwrap_or_default();
        let imports = loaded.note("larder-slot-imports").unwrap_or_default();
        let text = String::from_utf8_lossy;
        server.loaded_copy(&text(open_slots), &text(imports));
        *self.applier = Applier::new(server, database);
        self.applier.serve_link(self.generation);
        self.connected();
    }
}

/// Makes the loaded keys count for save points, and begins the save that the sync has scheduled. `is_saved`: the snapshot on disk is
/// that of the sync.
fn count_as_change(
    server: &dyn ReplicationHost,
    states: &mut Others<'_>,
    keys: usize,
    is_saved: bool,
) {
    if let Some(state) = states.last_mut() {
        state.stats.dirty += keys.max(1) as u64;
        restart::notice_write(server, state);
    }
    let dirty = states.iter().map(|state| state.stats.dirty).sum();
    if is_saved {
        server.durability().saves.note_current(dirty);
    }
    save::begin_scheduled(server, dirty);
}

/// Does what may take long, and lets the primary know meanwhile that there is somebody: after `repl-timeout` without a
/// word it would give this replica up, and have to begin from the start.
fn with_signs_of_life<R>(primary: &Client, work: impl FnOnce() -> R) -> R {
    let (done, over) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while over.recv_timeout(SIGN_OF_LIFE) == Err(RecvTimeoutError::Timeout) {
                // Where it does not arrive, the link is dead, which shows when it is used next.
                let _ = primary.connection.stream.write(b"\n");
            }
        });
        let result = work();
        drop(done);
        result
    })
}

/// A file for what comes.
fn fresh_file() -> io::Result<Place> {
    Temporary::create(".", format!("temp-primary-{}.rdb", std::process::id())).map(Place::File)
}

/// The file of a copy fails, mostly for want of room. That is no fault of the link: the next copy would fail, too.
fn no_file(error: io::Error) -> End {
    End::Snapshot(format!("its file fails: {error}"))
}

/// Reads all of it and keeps nothing: whether it is whole.
fn verify(node: &Node, source: impl BufRead, len: u64) -> Result<(), String> {
    let refuse = |error: larder_persist::rdb::Error| error.to_string();
    let mut reader = Reader::new(source, &node.engine.settings.thresholds).map_err(refuse)?;
    let meter = node.long_work.begin(WorkKind::Check);
    while reader.next_item().map_err(refuse)?.is_some() {
        meter.advance(reader.offset(), len);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use larder_cluster::replication::Offset;

    use super::*;
    use crate::durability::apply::tests::server;
    use crate::replication::primary::Primary;

    #[test]
    fn no_log_takes_what_a_broken_copy_leaves_for_a_point_of_the_old_history() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("its address").port();
        let primary = Primary { host: "127.0.0.1".to_owned(), port };
        let server = server();
        server.set_journal(Mode::Follows, Some(Offset(100)));
        let before = server.replication.state().history.id;
        let mut applier = Applier::new(&server, DbIndex(0));
        let generation = server.replication.state().generation;
        let mut call = Call::new(&server, &primary, generation, &mut applier);
        let mut wire = call.connect().expect("a link");
        let named = || {
            let end = server.node.engine.journal.end();
            let reader = server.node.engine.journal.join(end).expect("the end");
            reader.marks(&server.node.engine.journal, end).expect("the same").name_at(end)
        };
        assert_eq!(named(), Some(before));
        let copying = Copying { position: None, place: Place::Direct, changes: false };
        let copied = call.load_as_it_comes(&mut wire, &copying, b"no snapshot".to_vec());
        assert!(matches!(copied, Err(End::Snapshot(_))));
        assert_ne!(named(), Some(before));
        assert!(!server.replication.state().synced);
    }

    /// See `rest_after`: each attempt costs the primary a snapshot.
    #[test]
    fn a_copy_that_finds_no_room_counts_as_refused() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("its address").port();
        let primary = Primary { host: "127.0.0.1".to_owned(), port };
        let server = server();
        let mut applier = Applier::new(&server, DbIndex(0));
        let generation = server.replication.state().generation;
        let mut call = Call::new(&server, &primary, generation, &mut applier);
        let mut wire = call.connect().expect("a link");
        let place = Place::File(Temporary::full());
        call.copying = Some(Copying { position: None, place, changes: false });
        let copied = call.copy(&mut wire, b"REDIS0011".to_vec());
        assert!(matches!(copied, Err(End::Snapshot(_))), "{copied:?}");
    }
}
