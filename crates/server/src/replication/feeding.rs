//! The primary's side of a link: a connection that asked to follow leaves its worker for two threads of its own. One
//! sends what it lacks (a snapshot, or nothing) and then those parts of the journal that the workers do not send
//! (`outlet`). The other reads its acknowledgements. They know no command but REPLCONF.

mod changes;
mod relief;
mod sharing;

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use larder_base::bytes::Exactly;
use larder_base::time::Millis;
use larder_cluster::replication::{Decision, Offset, ReplicaState, Stage, SyncRequest};
use larder_commands::rules::Special;
use larder_commands::{Args, Run};
use larder_engine::Engine;
use larder_net::{ReadOutcome, Until, WriteOutcome};
use larder_persist::rdb::Version;
use larder_protocol::request::{RequestLimits, RequestParser, Step};

use super::gathering::{Piece, Recipe, Ticket};
use super::host::ReplicationHost;
use super::lag::Lag;
use super::outlet::{FieldTtlWarning, ModuleTypeWarning, Pushed, may_lack_field_ttl};
use super::primary::LinkState;
use super::replicas::Replica;
use crate::client::connection::Client;
use crate::client::session::Role;
use crate::durability::journal::{OutOfReach, Reader};
use crate::durability::save_state::SaveError;
use crate::node::budget::Transfer;
use crate::system::clock::{Instant, uptime_ms};
use crate::system::log::{notice, warning};
use crate::system::threads;
use sharing::Waiting;

/// How long a thread sleeps before it looks around.
const LOOK: Duration = Duration::from_millis(100);
/// The same for a thread that is woken whenever it is needed.
const LOOK_SELDOM: Duration = Duration::from_secs(1);
/// The same while the journal grows for a replica that takes nothing.
const LOOK_SOON: Duration = Duration::from_millis(3);
/// What threads other than the workers record within this time is sent together.
const PAUSE: Duration = Duration::from_micros(500);
/// Between two signs of life to one who waits.
const SIGN_OF_LIFE: Duration = Duration::from_secs(1);

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error("the connection was closed")]
    Gone,
    #[error("it was silent for too long (repl-timeout)")]
    Silent,
    #[error("it is too far behind (client-output-buffer-limit replica)")]
    Behind,
    #[error("it is far behind, and has not gained ground for a minute")]
    FallsBehind,
    #[error("its sync keeps writes waiting for memory (snapshot-memory-limit)")]
    OverBudget,
    #[error("it does not keep up, and its lag has used up its working memory (memory-headroom)")]
    OutOfMemory,
    #[error("it was dropped repeatedly for its lag, and must wait before its next sync")]
    TooSlow,
    #[error("its buffered data cannot be read: {0}")]
    Spool(io::Error),
    #[error("the history began anew")]
    OutOfReach,
    #[error("this server has lost its own primary")]
    NoPrimary,
    #[error("the snapshot failed: {0}")]
    Snapshot(String),
    #[error("it has the snapshot that it wanted")]
    Done,
    #[error("it names a term in which this node is not the primary")]
    OtherTerm,
    #[error("it needs a full sync, and must leave the in-sync members first")]
    StillMember,
    #[error("the server ends")]
    Stopping,
}

impl From<OutOfReach> for End {
    fn from(_: OutOfReach) -> End {
        End::OutOfReach
    }
}

/// Takes a connection over that asked to follow; it has left its worker.
pub fn take_over(server: &Arc<dyn ReplicationHost>, mut client: Client, request: SyncRequest) {
    let mut replica_state = client
        .session
        .replication
        .replica_state
        .take()
        .map_or_else(|| ReplicaState::new(uptime_ms()), |told| *told);
    replica_state.stage = Stage::Waiting;
    client.session.replication.role = Role::Replica;
    let input = std::mem::take(&mut client.connection.input).into_bytes();
    let before = client.take_output();
    if server.node().config().repl_disable_tcp_nodelay {
        client.connection.stream.set_nodelay(false);
    }
    let replica = Arc::new(Replica::new(client, replica_state));
    server.replication().replicas.add(Arc::clone(&replica));
    let hearing = {
        let (server, replica) = (Arc::clone(server), Arc::clone(&replica));
        threads::spawn("replica-in", move || listen(&*server, &replica, input))
    };
    let feeding = {
        let (server, replica) = (Arc::clone(server), Arc::clone(&replica));
        threads::spawn("replica-out", move || {
            let end = ReplicaSender::new(&server, &replica).run(&request, &before);
            let peer = replica.client.connection.stream.peer().to_string();
            notice(&format!("Connection with replica {peer} ends: {end}"));
            leave(&*server, &replica);
        })
    };
    if let (Err(error), _) | (_, Err(error)) = (hearing, feeding) {
        warning(&format!("No thread for a replica: {error}"));
        leave(&**server, &replica);
    }
}

/// Where one thread could not start, the other one comes here, too.
fn leave(server: &dyn ReplicationHost, replica: &Arc<Replica>) {
    replica.close();
    if server.replication().replicas.remove(replica) {
        server.node().connected.open.fetch_sub(1, Ordering::AcqRel);
    }
    server.replication().refresh(&server.node().config());
}

/// Whether this server has what others may follow. Only in the exclusive section.
fn may_follow(server: &dyn ReplicationHost) -> bool {
    let state = server.replication().state();
    state.synced && (state.primary.is_none() || state.link == LinkState::Connected)
}

/// The thread that sends.
struct ReplicaSender<'s> {
    server: &'s Arc<dyn ReplicationHost>,
    replica: &'s Replica,
    lag: Lag,
    relief: relief::Relief,
    /// When something could be sent last.
    moved: Instant,
    field_ttls: FieldTtlWarning,
    module_types: ModuleTypeWarning,
    /// Set from the cut of a snapshot until the replica has loaded it.
    transfer: Option<Arc<Transfer>>,
}

impl<'s> ReplicaSender<'s> {
    fn new(server: &'s Arc<dyn ReplicationHost>, replica: &'s Replica) -> ReplicaSender<'s> {
        let field_ttls = match may_lack_field_ttl(&replica.replica_state.lock()) {
            true => FieldTtlWarning::pending(),
            false => FieldTtlWarning::default(),
        };
        let module_types = ModuleTypeWarning::of(&replica.replica_state.lock());
        ReplicaSender {
            server,
            replica,
            lag: Lag::default(),
            relief: relief::Relief::default(),
            moved: Instant::now(),
            field_ttls,
            module_types,
            transfer: None,
        }
    }

    fn run(&mut self, request: &SyncRequest, before: &[u8]) -> End {
        let (replication, link) = (self.server.replication(), self.replica.credentials);
        let attaches = |link| {
            !replication.is_replica() && replication.no_loss.with_ledger(|it| it.attach(&link))
        };
        if !link.is_none_or(attaches) {
            return self.turn_away(End::OtherTerm);
        }
        let Err(end) = self.serve(request, before);
        if matches!(end, End::Behind | End::FallsBehind | End::OverBudget | End::OutOfMemory)
            && !self.replica.replica_state.lock().snapshot_only
        {
            replication.replicas.drops.note(self.address());
        }
        if let Some(link) = link {
            replication.no_loss.with_ledger(|ledger| ledger.detach(&link));
        }
        end
    }

    /// Tells the replica why it must ask again.
    fn turn_away(&mut self, end: End) -> End {
        let line = format!("-NOMASTERLINK This replica is refused for now: {end}\r\n");
        self.send(line.as_bytes(), None).err().unwrap_or(end)
    }

    fn serve(
        &mut self,
        request: &SyncRequest,
        before: &[u8],
    ) -> Result<std::convert::Infallible, End> {
        self.send(before, None)?;
        let member = self.replica.credentials.filter(|link| !link.is_fresh);
        let reader = match (self.continued(request)?, member) {
            (Some(reader), _) => reader,
            (None, Some(link)) => {
                self.server.replication().no_loss.with_ledger(|it| it.note_needs_copy(&link));
                return Err(self.turn_away(End::StillMember));
            }
            (None, None) if self.server.replication().replicas.drops.must_wait(&self.address()) => {
                return Err(self.turn_away(End::TooSlow));
            }
            (None, None) => match self.changes(request)? {
                Some(reader) => reader,
                None => self.full_sync(request)?,
            },
        };
        if self.relief.has_gap {
            return Err(End::OutOfMemory);
        }
        reader.set_budgeted(false);
        reader.set_paced();
        self.transfer = None;
        self.server.engine().journal.trim();
        let mut replica_state = self.replica.replica_state.lock();
        replica_state.stage = Stage::Online;
        // It counts as near from now on.
        replica_state.acked_at = uptime_ms();
        drop(replica_state);
        // While it received a copy it had nothing to say.
        self.replica.note_heard(uptime_ms());
        self.server.replication().refresh(&self.server.node().config());
        let reader = Arc::new(reader);
        self.replica.outlet.open(
            Arc::clone(&reader),
            std::mem::take(&mut self.field_ttls),
            self.module_types,
        );
        let ended = self.stream(&reader);
        self.replica.outlet.close();
        ended
    }

    /// A reader from where the replica stands, if it can go on from there.
    fn continued(&mut self, request: &SyncRequest) -> Result<Option<Reader>, End> {
        let server = self.server;
        let replica_state = self.replica.replica_state.lock().clone();
        let joined = server.node().exclusively(|_| {
            let history = server.replication().state().history;
            let journal = &server.engine().journal;
            if !may_follow(&**server) {
                // A moment later it might, and would send everything for nothing: the replica shall ask again.
                return Err(End::NoPrimary);
            }
            if !journal.is_active() {
                return Ok(None);
            }
            Ok(match replica_state.decide(request, &history, journal.first(), journal.end()) {
                Decision::Continue { from, line } => {
                    changes::note_from_now(server.node(), replica_state.is_larder);
                    journal.join(from).ok().map(|reader| (reader, from, line))
                }
                Decision::Full => None,
            })
        })?;
        let counts = &server.replication().counts;
        let Some((reader, from, line)) = joined else {
            return Ok(None);
        };
        counts.partial.fetch_add(1, Ordering::Relaxed);
        let peer = self.replica.client.connection.stream.peer();
        notice(&format!("Partial resynchronization of {peer} from offset {from}"));
        self.replica.outlet.note_sent(from);
        self.replica.is_past_sync.store(true, Ordering::Relaxed);
        self.send(line.as_bytes(), None)?;
        Ok(Some(reader))
    }

    /// Sends all data as of a moment; returns a reader of what happens since.
    fn full_sync(&mut self, request: &SyncRequest) -> Result<Reader, End> {
        let server = self.server;
        let replica_state = self.replica.replica_state.lock().clone();
        let recipe = Recipe {
            version: version_for(&**server, &replica_state),
            diskless: replica_state.capabilities.eof && server.node().config().repl_diskless_sync,
            without_data: replica_state.without_data,
            without_region: replica_state.snapshot_only && server.engine().regions.is_on(),
        };
        if recipe.version == Version::REDIS_FIELD_TTL {
            self.field_ttls.log(&self.replica.client.connection.stream);
        }
        let waiting = sharing::wait(&**server, recipe, replica_state.is_larder);
        let Ticket { position, reader, pieces, transfer } = self.wait_for_copy(&waiting)?;
        self.module_types.log_if_due(&self.replica.client.connection.stream);
        self.transfer = Some(transfer);
        reader.set_budgeted(true);
        if replica_state.snapshot_only {
            reader.release();
        }
        server.replication().counts.full.fetch_add(1, Ordering::Relaxed);
        if let Some(asked) = request.position {
            notice(&format!(
                "Replica {} cannot continue from offset {} of {}",
                self.address(),
                asked.offset,
                asked.id
            ));
            server.replication().counts.refused.fetch_add(1, Ordering::Relaxed);
        }
        let peer = self.replica.client.connection.stream.peer();
        notice(&format!("Full resynchronization of {peer} from offset {}", position.offset));
        self.replica.outlet.note_sent(position.offset);
        self.send(ReplicaState::full_sync_line(request, position).as_bytes(), Some(&reader))?;
        match recipe.diskless {
            true => self.send_pieces(&pieces, &reader)?,
            false => self.send_file(&pieces, &reader)?,
        }
        self.drain(|it| &mut it.snapshot, &reader)?;
        notice(&format!("Synchronization with replica {peer} succeeded"));
        drop(waiting);
        if replica_state.snapshot_only {
            return Err(End::Done);
        }
        if recipe.diskless && !request.old {
            self.wait_until_loaded(&reader)?;
        }
        Ok(reader)
    }

    /// Waits until a copy begins, alone or with others.
    fn wait_for_copy(&mut self, waiting: &Waiting<'_>) -> Result<Ticket, End> {
        let mut told = Instant::now();
        loop {
            sharing::begin_due(self.server);
            match waiting.tickets.recv_timeout(LOOK) {
                Ok(ticket) => return Ok(ticket),
                Err(RecvTimeoutError::Timeout) => {
                    self.moved = Instant::now();
                    self.judge(None)?;
                }
                Err(RecvTimeoutError::Disconnected) => return Err(End::OutOfReach),
            }
            if told.elapsed() > SIGN_OF_LIFE {
                told = Instant::now();
                // A server that hangs must not seem alive.
                if !self.server.node().exclusively(|_| may_follow(&**self.server)) {
                    return Err(End::NoPrimary);
                }
                self.send(b"\n", None)?;
            }
        }
    }

    /// The copy as it is written.
    fn send_pieces(&mut self, pieces: &Receiver<Piece>, reader: &Reader) -> Result<(), End> {
        let mark = mark();
        self.send(&[b"$EOF:", &mark[..], b"\r\n"].concat(), Some(reader))?;
        loop {
            match self.next_piece(pieces, reader)? {
                Some(Piece::Bytes(bytes)) => self.send(&bytes, Some(reader))?,
                Some(Piece::End) => {
                    // Until then it is at the pace of the copy that it waits.
                    self.replica.replica_state.lock().stage = Stage::Sending;
                    return self.send(&mark, Some(reader));
                }
                Some(Piece::Failed(reason)) => return Err(End::Snapshot(reason)),
                Some(Piece::File(_)) | None => {}
            }
        }
    }

    /// For those who must know the length before: through a file.
    fn send_file(&mut self, pieces: &Receiver<Piece>, reader: &Reader) -> Result<(), End> {
        let mut told = Instant::now();
        let path = loop {
            match self.next_piece(pieces, reader)? {
                Some(Piece::File(path)) => break path,
                Some(Piece::Failed(reason)) => return Err(End::Snapshot(reason)),
                Some(Piece::Bytes(_) | Piece::End) | None => {}
            }
            if told.elapsed() > SIGN_OF_LIFE {
                told = Instant::now();
                self.send(b"\n", Some(reader))?;
            }
        };
        self.replica.replica_state.lock().stage = Stage::Sending;
        let io_failed = |error: io::Error| End::Snapshot(error.to_string());
        let mut file = path.open().map_err(io_failed)?;
        let length = file.metadata().map_err(io_failed)?.len();
        self.send(format!("${length}\r\n").as_bytes(), Some(reader))?;
        let mut buffer = vec![0; 1 << 18];
        let mut left = length;
        while left > 0 {
            let count = file.read(&mut buffer).map_err(io_failed)?;
            if count == 0 {
                return Err(End::Snapshot("the file ended early".to_owned()));
            }
            self.send(buffer.exactly(..count), Some(reader))?;
            left = left.saturating_sub(count as u64);
        }
        Ok(())
    }

    /// The next piece, if there is one soon.
    fn next_piece(
        &mut self,
        pieces: &Receiver<Piece>,
        reader: &Reader,
    ) -> Result<Option<Piece>, End> {
        match pieces.recv_timeout(LOOK_SOON) {
            Ok(piece) => Ok(Some(piece)),
            Err(RecvTimeoutError::Timeout) => {
                // It is not the replica that holds things up.
                self.moved = Instant::now();
                self.judge(Some(reader)).map(|()| None)
            }
            Err(RecvTimeoutError::Disconnected) => Err(End::Snapshot("it was given up".to_owned())),
        }
    }

    /// One that reads a snapshot of unknown length wants nothing behind it before it says that it has it.
    fn wait_until_loaded(&mut self, reader: &Reader) -> Result<(), End> {
        while !self.replica.acknowledged.load(Ordering::Acquire) {
            std::thread::sleep(Duration::from_millis(2));
            self.judge(Some(reader))?;
        }
        Ok(())
    }

    /// Sends the journal as it grows, for as long as the link lives. While the replica keeps up, the workers send their own
    /// writes, and this thread sends only what other threads record.
    fn stream(&mut self, reader: &Reader) -> Result<std::convert::Infallible, End> {
        let (journal, replication) = (&self.server.engine().journal, self.server.replication());
        let (outlet, stream) = (&self.replica.outlet, &self.replica.client.connection.stream);
        let mut looked = Instant::now();
        while !self.replica.is_gone() {
            self.drain(|it| &mut it.stream, reader)?;
            let before = reader.position();
            match outlet.push(journal, stream, &replication.counts.sent) {
                Pushed::All if reader.position() == before => {
                    if replication.over.load(Ordering::Acquire) && !self.replica.lags(journal.end())
                    {
                        return Err(End::Stopping);
                    }
                    let is_steady = self.replica.keeping_up.lasts(2000).is_some()
                        && !self.server.node().is_stopping();
                    journal.stand_by(before, if is_steady { LOOK_SELDOM / 2 } else { LOOK });
                }
                // In no-loss mode, replies may be waiting for the next bytes.
                Pushed::All if self.replica.credentials.is_none() => std::thread::sleep(PAUSE),
                Pushed::All => {}
                Pushed::Some => self.judge(Some(reader))?,
                Pushed::Full => {
                    self.judge(Some(reader))?;
                    stream.wait(Until::Writable, LOOK_SOON);
                }
                Pushed::Broken => break,
                Pushed::OutOfReach => return Err(End::OutOfReach),
            }
            if looked.elapsed() > LOOK {
                looked = Instant::now();
                self.judge(Some(reader))?;
            }
        }
        Err(End::Gone)
    }

    fn send(&mut self, bytes: &[u8], reader: Option<&Reader>) -> Result<(), End> {
        let mut rest = bytes;
        while !rest.is_empty() {
            let count = match self.relief.snapshot.len() {
                0 => self.write(rest)?,
                _ => self.send_spooled(|it| &mut it.snapshot).map(|_| 0)?,
            };
            rest = rest.split_at(count).1;
            // The receiver of a backup hangs up as soon as it has the last byte.
            if count == 0 || !self.may_throttle() {
                self.judge(reader)?;
            }
            if count == 0 {
                if self.spool_snapshot(rest)? {
                    break;
                }
                self.replica.client.connection.stream.wait(Until::Writable, LOOK_SOON);
                self.check_budget(self.moved.elapsed())?;
            }
        }
        Ok(())
    }

    /// Gives the socket what it takes at once.
    fn write(&mut self, bytes: &[u8]) -> Result<usize, End> {
        let WriteOutcome::Bytes(count) = self.replica.client.connection.stream.write(bytes) else {
            return Err(End::Gone);
        };
        if count > 0 {
            self.moved = Instant::now();
            self.server.replication().counts.sent.fetch_add(count as u64, Ordering::Relaxed);
        }
        Ok(count)
    }

    /// Ends a sync that keeps writes waiting. The replica has taken nothing for `stalled`.
    fn check_budget(&self, stalled: Duration) -> Result<(), End> {
        match self.transfer.is_some()
            && self.may_throttle()
            && self.server.node().drops_transfer(stalled)
        {
            true => Err(End::OverBudget),
            false => Ok(()),
        }
    }

    /// Whether the link may go on.
    fn judge(&mut self, reader: Option<&Reader>) -> Result<(), End> {
        if self.replica.is_gone() {
            return Err(End::Gone);
        }
        self.check_budget(Duration::ZERO)?;
        let (config, moment) = (self.server.node().config(), uptime_ms());
        if let Some(reader) = reader {
            let behind = self.server.engine().journal.end().since(reader.position())
                + self.relief.stream.len();
            if self.lag.is_too_long(self.server.node(), behind, moment) {
                return Err(End::Behind);
            }
            if self.transfer.is_none()
                && !self.server.node().has_fixed_lag_limit(&config)
                && self.lag.keeps_growing(config.maxmemory, behind, uptime_ms())
            {
                return Err(End::FallsBehind);
            }
            if self.relief.stream.len() > 0 {
                let spooled = self.relief.stream.len();
                self.replica.outlet.note_sent(Offset(reader.position().0.saturating_sub(spooled)));
            }
            self.review_pace();
            if !self.may_throttle() {
                self.relieve(reader)?;
            } else if self.transfer.is_none()
                && self.lag.exceeds_budget(self.server.node(), reader.position())
            {
                return Err(End::OutOfMemory);
            }
        }
        let most = i64::from(config.repl_timeout) * 1000;
        let (stage, old) = {
            let replica_state = self.replica.replica_state.lock();
            (
                replica_state.stage,
                !replica_state.capabilities.psync2 && replica_state.acked == Offset(0),
            )
        };
        let heard = self.replica.heard();
        let silent = stage == Stage::Online && !old && moment.since(heard) > most;
        let stuck = i64::try_from(self.moved.elapsed().as_millis()).unwrap_or(i64::MAX) > most;
        // While a copy is written as it is sent, all who share it wait: signs of life are not enough then.
        let holds_up = stage == Stage::Waiting || moment.since(heard) > most;
        let lost = stage != Stage::Online && stuck && holds_up;
        if silent || lost {
            // Tools look for these words.
            let what = if silent { "streaming sync" } else { "full sync" };
            let peer = self.replica.client.connection.stream.peer();
            warning(&format!("Disconnecting timedout replica ({what}): {peer}"));
            return Err(End::Silent);
        }
        Ok(())
    }
}

/// A snapshot on its way into the socket.
struct Wire<'f, 's> {
    feed: &'f mut ReplicaSender<'s>,
    reader: &'f Reader,
    end: Option<End>,
}

impl Write for Wire<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.feed.send(bytes, Some(self.reader)).map_err(|end| {
            self.end = Some(end);
            io::Error::other("the replica is gone")
        })?;
        Ok(bytes.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn failed(server: &dyn ReplicationHost, error: &SaveError) -> End {
    server.durability().saves.note_failure(error);
    End::Snapshot(error.to_string())
}

/// The version that a replica can read.
fn version_for(server: &dyn ReplicationHost, replica_state: &ReplicaState) -> Version {
    let saves = &server.durability().saves;
    saves.note_field_deadlines(&server.engine().keyspace);
    match replica_state.version {
        // Its snapshot becomes the base of its AOF, which Redis 7.0 and Valkey are to load too.
        _ if replica_state.is_larder && saves.needs_newer_version() => Version::REDIS_FIELD_TTL,
        _ if replica_state.is_larder => Version::DEFAULT,
        // A build of a branch, of whatever age: what every Valkey reads.
        0x00ff_ffff => Version::Redis(11),
        0x0009_0000.. => Version::VALKEY_FIELD_TTL,
        0x0008_0000.. => Version::Redis(11),
        // A backup, such as that of `redis-cli --rdb`, should load wherever the server's own file does.
        _ if replica_state.snapshot_only => saves.version(&server.node().config()),
        // A Redis does not say which it is: what 7.0 reads, if that can hold the data.
        _ if saves.needs_newer_version() => Version::REDIS_FIELD_TTL,
        _ => Version::DEFAULT,
    }
}

/// What ends a snapshot of unknown length.
fn mark() -> [u8; 40] {
    let mut mark = [b'0'; 40];
    mark.copy_from_slice(
        super::fresh_id().as_str().as_bytes().first_chunk().unwrap_or(&[b'0'; 40]),
    );
    mark
}

/// The thread that hears: acknowledgements, and nothing else.
fn listen(server: &dyn ReplicationHost, replica: &Replica, input: Vec<u8>) {
    /// More than any acknowledgement.
    const INPUT_MAX: usize = 64 * 1024;
    let mut input = input;
    let mut parser = RequestParser::default();
    let mut buffer = vec![0; 16 * 1024];
    while !replica.is_gone() {
        if hear(server, replica, &mut parser, &mut input).is_err() || input.len() > INPUT_MAX {
            break;
        }
        match replica.client.connection.stream.read(&mut buffer) {
            ReadOutcome::Bytes(count) => {
                replica.note_heard(uptime_ms());
                input.extend_from_slice(buffer.exactly(..count));
            }
            ReadOutcome::WouldBlock => {
                replica.client.connection.stream.wait(Until::Readable, LOOK_SELDOM);
            }
            ReadOutcome::Closed | ReadOutcome::Failed(_) => break,
        }
    }
    replica.close();
    server.engine().journal.ring();
}

/// It says what none has to say.
struct Disobeys;

fn hear(
    server: &dyn ReplicationHost,
    replica: &Replica,
    parser: &mut RequestParser,
    input: &mut Vec<u8>,
) -> Result<(), Disobeys> {
    let limits = RequestLimits::default();
    let (mut ranges, mut used, mut news) = (Vec::new(), 0, false);
    loop {
        let text = input.exactly(used..);
        let consumed = match parser.next(text, &limits, &mut ranges).map_err(|_| Disobeys)? {
            Step::Request { consumed } => {
                let words: Vec<&[u8]> = ranges.iter().map(|range| range.of(text)).collect();
                if asks(server.engine(), replica, Args::new(&words)) {
                    return Err(Disobeys);
                }
                news |= take(server, replica, &words, uptime_ms());
                consumed
            }
            // An empty line is a sign of life.
            Step::Inline { consumed } => consumed,
            Step::Incomplete { .. } => break,
        };
        used += consumed;
    }
    input.drain(..used);
    if news {
        server.replication().waits.check(server);
        server.note_acknowledged();
    }
    Ok(())
}

/// Whether it sends a command that would be answered: it has nothing to ask, and where the answer would be, it reads the
/// stream.
fn asks(engine: &Engine, replica: &Replica, args: Args<'_>) -> bool {
    let peer = replica.client.connection.stream.peer();
    // An unknown command would be answered, too: with an error.
    let command = engine.registry.find(args.at(0)).map(|entry| entry.command);
    let name = command.map_or("<unset>", |command| command.name);
    if args.len() == 0 || command.is_some_and(|command| command.rules.has(Special::FromReplica)) {
        return false;
    }
    let sub = command.and_then(|command| command.subcommand(args));
    let sub = sub.map_or(String::new(), |(_, sub)| format!("|{}", sub.name));
    if command.is_some_and(|command| matches!(command.run, Run::Data(_))) {
        warning(&format!(
            "== CRITICAL == This primary is sending an error to its replica: 'Replica can't interact with the \
             keyspace' after processing the command '{name}'"
        ));
    }
    // Tools look for these words.
    warning(&format!(
        "Replica generated a reply to command '{name}{sub}', disconnecting it: {peer}"
    ));
    true
}

/// Takes what a replica tells; true if it is an acknowledgement.
fn take(server: &dyn ReplicationHost, replica: &Replica, words: &[&[u8]], now: Millis) -> bool {
    let Some((name, rest)) = words.split_first() else { return false };
    if !name.eq_ignore_ascii_case(b"REPLCONF") {
        return false;
    }
    let mut replica_state = replica.replica_state.lock();
    if replica_state.replconf(now, rest).is_err() {
        return false;
    }
    // No replica has what there is not yet.
    let end = server.engine().journal.end();
    replica_state.acked = replica_state.acked.min(end);
    replica_state.durable = replica_state.durable.map(|durable| durable.min(end));
    let acknowledges = rest.first().is_some_and(|word| word.eq_ignore_ascii_case(b"ACK"));
    let (applied, synced) = (replica_state.acked, replica_state.durable);
    drop(replica_state);
    if let Some(link) = replica.credentials.as_ref().filter(|_| acknowledges) {
        let place = (server.node(), &server.durability().gate);
        server.replication().no_loss.acknowledge(place, link, applied, synced);
    }
    if acknowledges {
        replica.acknowledged.store(true, Ordering::Release);
        replica.note_lag(end.since(applied));
    }
    acknowledges
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durability::apply::tests::server;

    #[test]
    fn a_replica_is_counted_off_once() {
        let server = server();
        let replica =
            Arc::new(Replica::new(Client::unconnected(Millis(0)), ReplicaState::new(uptime_ms())));
        server.replication.replicas.add(Arc::clone(&replica));
        server.node.connected.open.store(5, Ordering::Release);
        (0..2).for_each(|_| leave(&server, &replica));
        assert_eq!(server.node.connected.open.load(Ordering::Acquire), 4);
    }
}
