//! Replication: which history of changes this server writes or follows, who follows it, and what that forbids its
//! clients. The bytes of the stream are the journal's; what is said on a link, `cluster::replication` knows.
//!
//! The part that a server plays changes in the exclusive section only. The locks here are leaves.

pub mod failover;
pub mod feeding;
pub mod lag;
pub mod own_deadlines;
pub mod primary_link;
pub mod replicas;
pub mod roles;
pub mod show;
pub mod waiting;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use larder_base::number;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_cluster::replication::{Offset, Position, ReplicationHistory, ReplicationId};
use larder_commands::CommandError;
use larder_engine::restrictions::{Restriction, Restrictions};
use larder_store::DbIndex;
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::client::Client;
use crate::config::Config;
use crate::durability::journal::Mode;
use crate::durability::rdb_file::Loaded;
use crate::server::{Server, now};

/// The primary that is followed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Primary {
    /// Its host.
    pub host: String,
    /// Its port.
    pub port: u16,
}

/// How the link to the primary is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// Not begun, or to be begun again.
    Connect,
    /// Being connected.
    Connecting,
    /// Introducing itself, or waiting for what the primary says to that.
    Handshake,
    /// Taking over a snapshot.
    Sync,
    /// Following the stream.
    Connected,
}

impl LinkState {
    /// The word for it in ROLE.
    pub fn name(self) -> &'static str {
        match self {
            LinkState::Connect => "connect",
            LinkState::Connecting => "connecting",
            LinkState::Handshake => "handshake",
            LinkState::Sync => "sync",
            LinkState::Connected => "connected",
        }
    }
}

/// What may change; see [`Replication::state`].
pub struct State {
    /// The history that the journal holds.
    pub history: ReplicationHistory,
    /// The data is a point of that history: whoever holds the same point may continue.
    pub synced: bool,
    /// The server that is followed; `None`: this is a primary.
    pub primary: Option<Primary>,
    /// Grows with every change of the primary: a link of an older one ends.
    pub generation: u64,
    /// How the link is.
    pub link: LinkState,
    /// Since when it is not connected.
    pub down_since: Option<Millis>,
    /// The connection to the primary.
    pub peer: Option<Arc<Client>>,
    /// Bytes of a snapshot received, and of all that is announced.
    pub sync_bytes: [u64; 2],
    /// The hand-over of FAILOVER is asked for with the next PSYNC.
    pub asks_failover: bool,
    /// The point that the data was loaded at, if its file named one.
    pub loaded: Option<Point>,
    /// The next link continues a stream that is in this database.
    pub stream_database: Option<DbIndex>,
}

/// A point of a history, as files and snapshots note it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The history, and how much of it.
    pub position: Position,
    /// The database that its stream is in.
    pub database: DbIndex,
}

impl Point {
    /// What is written beside the data.
    pub fn notes(&self) -> [(&'static str, String); 3] {
        [
            ("repl-stream-db", self.database.0.to_string()),
            ("repl-id", self.position.id.to_string()),
            ("repl-offset", self.position.offset.to_string()),
        ]
    }

    /// What was written beside the data.
    pub fn noted(loaded: &Loaded, databases: usize) -> Option<Point> {
        let id = ReplicationId::parse(loaded.note("repl-id")?)?;
        let offset = Offset::parse(loaded.note("repl-offset")?)?;
        let database = number::parse_u64(loaded.note("repl-stream-db")?)?;
        let database = u8::try_from(database).ok().filter(|db| usize::from(*db) < databases)?;
        Some(Point { position: Position { id, offset }, database: DbIndex(database) })
    }
}

/// The point of a history that the data is now. Only in the exclusive section.
pub fn point(server: &Server) -> Option<Point> {
    let (id, synced) = {
        let state = server.replication.state();
        (state.history.id, state.synced)
    };
    if !synced || !server.replication.kept.load(Ordering::Acquire) {
        return None;
    }
    if server.journal.records_effects() {
        // A replica that goes on from here knows no database.
        server.journal.forget_database();
    }
    let database = server.journal.database().unwrap_or(DbIndex(0));
    Some(Point { position: Position { id, offset: server.journal.end() }, database })
}

/// Counts since the start or CONFIG RESETSTAT.
#[derive(Default)]
pub struct Counts {
    /// Replicas that took all data.
    pub full: AtomicU64,
    /// Replicas that went on where they were.
    pub partial: AtomicU64,
    /// Replicas that were sent the changed keys alone.
    pub changes: AtomicU64,
    /// Replicas that could not.
    pub refused: AtomicU64,
    /// Bytes received from the primary.
    pub received: AtomicU64,
    /// Bytes sent to replicas.
    pub sent: AtomicU64,
    /// Requests of the primary that failed here.
    pub failed: AtomicU64,
}

/// See the head of this file.
pub struct Replication {
    state: Mutex<State>,
    /// Rung when the primary changes.
    bell: Condvar,
    /// Those who wait for a copy of the data.
    pub gathering: feeding::Gathering,
    /// Those who follow.
    pub replicas: replicas::Replicas,
    /// Clients that wait for acknowledgements.
    pub waits: waiting::Waits,
    /// The hand-over that runs.
    pub failover: failover::Failover,
    /// Counters for INFO.
    pub counts: Counts,
    restrictions: Restrictions,
    /// When something came from the primary last.
    pub heard: AtomicI64,
    /// Bytes of the primary's stream that wait for the end of a pause.
    pub held_back: AtomicUsize,
    /// The history is kept for those who come back.
    pub kept: AtomicBool,
    /// The server ends without waiting for replicas (SHUTDOWN NOW).
    pub hurries: AtomicBool,
    /// The server ends, and nothing is recorded any more.
    pub over: AtomicBool,
    /// When the last replica left.
    alone_since: AtomicI64,
    pinged: AtomicI64,
}

impl Replication {
    /// A primary without replicas.
    pub fn new(restrictions: Restrictions) -> Replication {
        let state = State {
            history: ReplicationHistory::new(fresh_id()),
            synced: true,
            primary: None,
            generation: 0,
            link: LinkState::Connect,
            down_since: None,
            peer: None,
            sync_bytes: [0; 2],
            asks_failover: false,
            loaded: None,
            stream_database: None,
        };
        Replication {
            state: Mutex::new(state),
            bell: Condvar::new(),
            gathering: feeding::Gathering::default(),
            replicas: replicas::Replicas::default(),
            waits: waiting::Waits::default(),
            failover: failover::Failover::default(),
            counts: Counts::default(),
            restrictions,
            heard: AtomicI64::new(0),
            held_back: AtomicUsize::new(0),
            kept: AtomicBool::new(false),
            hurries: AtomicBool::new(false),
            over: AtomicBool::new(false),
            alone_since: AtomicI64::new(now().0),
            pinged: AtomicI64::new(now().0),
        }
    }
}

/// A random name for a history that begins.
pub fn fresh_id() -> ReplicationId {
    let mut bits = [0; 20];
    if getrandom::fill(&mut bits).is_err() {
        // A name that is unlikely twice is better than no server.
        let mut rng = Rng::new(now().0.cast_unsigned());
        bits.fill_with(|| rng.next_u64().to_le_bytes()[0]);
    }
    ReplicationId::from_bits(bits)
}

impl Replication {
    /// What may change. A leaf: nothing is locked while it is held.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Tells the thread that follows that the primary changed.
    pub fn ring(&self) {
        self.bell.notify_all();
    }

    /// Sleeps until the primary changes, or the time is over.
    pub fn wait_for_change(&self, state: &mut MutexGuard<'_, State>, at_most: Duration) {
        let _ = self.bell.wait_for(state, at_most);
    }

    /// Whether another server is followed.
    pub fn is_replica(&self) -> bool {
        self.state.lock().primary.is_some()
    }

    /// The journal begins to record: what was changed before is in no history that anybody could continue.
    pub fn begin_history(&self) {
        let mut state = self.state.lock();
        state.history.replace(fresh_id());
        state.synced = true;
    }

    /// What configuration and part in replication forbid from now on.
    pub fn refresh(&self, config: &Config) {
        let near = self.replicas.near(config.min_replicas_max_lag, now());
        // Held to the end: whoever sees a new part says last what it forbids.
        let state = self.state.lock();
        let (follows, connected) = (state.primary.is_some(), state.link == LinkState::Connected);
        self.restrictions.set(Restriction::ReadOnly, follows && config.replica_read_only);
        self.restrictions
            .set(Restriction::Stale, follows && !connected && !config.replica_serve_stale_data);
        let wanted = config.min_replicas_to_write;
        let counts = wanted > 0 && config.min_replicas_max_lag > 0;
        self.restrictions.set(Restriction::TooFewReplicas, counts && !follows && near < wanted);
    }

    /// Judges a request while something is forbidden; `fresh`: it may not run without a link to the primary;
    /// `writes`: it may change data.
    ///
    /// # Errors
    /// Redis's, for what is forbidden.
    #[cold]
    pub fn admit(&self, fresh: bool, writes: bool) -> Result<(), CommandError> {
        const STARVED_FAULT: CommandError =
            CommandError::text("NOREPLICAS Not enough good replicas to write.");
        const READ_ONLY_FAULT: CommandError =
            CommandError::text("READONLY You can't write against a read only replica.");
        const STALE_FAULT: CommandError = CommandError::text(
            "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
        );
        if writes && self.restrictions.has(Restriction::TooFewReplicas) {
            return Err(STARVED_FAULT);
        }
        if writes && self.restrictions.has(Restriction::ReadOnly) {
            return Err(READ_ONLY_FAULT);
        }
        if fresh && self.restrictions.has(Restriction::Stale) {
            return Err(STALE_FAULT);
        }
        Ok(())
    }

    /// Forgets the counters.
    pub fn reset_counts(&self) {
        let Counts { full, partial, changes, refused, received, sent, failed } = &self.counts;
        for count in [full, partial, changes, refused, received, sent, failed] {
            count.store(0, Ordering::Relaxed);
        }
    }
}

/// Bytes of a sign of life.
const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

/// Says whom this server is to follow, from the first moment on: nothing is followed yet, but whoever asks while the data is
/// loaded must not take it for a primary.
pub fn prepare(server: &Server) {
    let config = server.config();
    let primary = config.replicaof.clone().map(|(host, port)| Primary { host, port });
    server.replication.state().primary = primary;
    server.replication.refresh(&config);
    server.refresh_pause();
}

/// Plays the part that the configuration says; the data is loaded. Nobody is served before it is played.
///
/// # Errors
/// If there is no thread to be had.
pub fn begin(server: &Arc<Server>) -> std::io::Result<()> {
    server.exclusively(|states| {
        // As yet it was said and not done.
        let primary = server.replication.state().primary.take();
        if let Some(primary) = primary {
            let database = server.journal.database();
            roles::follow(server, states, primary, false);
            if let Some(database) = database {
                // The stream goes on where the file ended.
                server.journal.append_raw(database, &[]);
            }
        }
        server.restrictions.set(Restriction::Loading, false);
        server.refresh_pause();
    });
    primary_link::start(server)
}

/// What replication does by the clock: to be called about ten times a second, with no lock held.
pub fn tick(server: &Server) {
    let replication = &server.replication;
    let only = server.exclusive.lock();
    // Read under the lock: nobody sets another meanwhile.
    let (config, now) = (server.config(), now());
    replication.refresh(&config);
    drop(only);
    replication.waits.check(server);
    if server.restrictions.has(Restriction::Paused) {
        // One that is over ends, whether anybody asks or not.
        server.is_paused(false, now);
    }
    own_deadlines::tick(server, now);
    failover::tick(server, now);
    let follows = replication.is_replica();
    let count = replication.replicas.len();
    if count > 0 {
        replication.alone_since.store(now.0, Ordering::Relaxed);
        let period = i64::from(config.repl_ping_replica_period) * 1000;
        let last = replication.pinged.load(Ordering::Relaxed);
        // A last time that is still to come was told by a clock that was set back since.
        let is_due = !(0..period).contains(&(now.0 - last));
        // Nothing is added to a history that is about to be handed over.
        if !follows && is_due && !replication.failover.is_running() {
            replication.pinged.store(now.0, Ordering::Relaxed);
            ping(server);
        }
        return;
    }
    // The first of them hears the first sign of life a period after it came.
    replication.pinged.store(now.0, Ordering::Relaxed);
    if !follows && replication.kept.load(Ordering::Relaxed) && config.repl_backlog_ttl > 0 {
        let alone = now.since(Millis(replication.alone_since.load(Ordering::Relaxed))) / 1000;
        if u64::try_from(alone).unwrap_or(0) >= config.repl_backlog_ttl {
            forget_history(server);
        }
    }
}

fn ping(server: &Server) {
    // Under a lock of the exclusive section: nobody may turn the journal into another's meanwhile.
    server.exclusively(|_| {
        // The data may have been saved for the end meanwhile: who has more than the file could not go on behind it.
        let ends = server.stopping.load(Ordering::Acquire);
        if server.journal.records_effects() && !ends {
            server.journal.append_stream_only(PING);
        }
    });
    server.journal.wake();
}

/// No replica came back for long: the past is not kept any more. One that comes later takes all data.
fn forget_history(server: &Server) {
    server.exclusively(|_| {
        let replication = &server.replication;
        if !replication.replicas.is_empty() || replication.is_replica() {
            return;
        }
        replication.kept.store(false, Ordering::Release);
        server.journal.set_backlog(0);
        replication.begin_history();
        server.name_history();
        if !server.journal.has_readers() {
            server.set_journal(Mode::Off, None);
        }
    });
    crate::log::notice(
        "Replication backlog freed: no replica was connected for repl-backlog-ttl seconds",
    );
}

/// From now on the history is kept for those who come back. Only in the exclusive section.
pub fn keep_history(server: &Server) {
    if !server.replication.kept.swap(true, Ordering::AcqRel) {
        server.journal.set_backlog(server.config().repl_backlog_size);
    }
    if !server.journal.is_active() {
        server.set_journal(Mode::Own, None);
    }
}

/// Advances the offset before a full sync in a cluster, where nodes compare their data by offsets. Writes from before the first
/// replica have no offset, so that replica would otherwise rank with a node that has no data. Only in the exclusive section.
fn mark_full_sync(server: &Server) {
    let cluster = &server.cluster;
    if cluster.is_on() && server.journal.records_effects() && !cluster.pauses_writes(now()) {
        server.journal.append_stream_only(PING);
    }
}

/// Lets replicas have what is still on its way to them, so that they can go on when this server comes back; the workers
/// have ended.
pub fn finish(server: &Server) {
    let timeout_s = server.config().shutdown_timeout;
    let until = now().saturating_add(i64::from(timeout_s) * 1000);
    let lag = || server.replication.replicas.some_lag(server.journal.end());
    // A replica that is not waited for is not asked either: the question would lie behind what was saved.
    if timeout_s == 0 || server.replication.hurries.load(Ordering::Acquire) || !lag() {
        return;
    }
    server.exclusively(|_| server.replication.waits.ask(server, server.journal.end()));
    server.replication.over.store(true, Ordering::Release);
    server.journal.wake();
    while now() < until && lag() {
        std::thread::sleep(Duration::from_millis(10));
    }
    if lag() {
        crate::log::warning(
            "Some replicas do not have everything yet: the server ends nevertheless",
        );
    }
}

#[cfg(test)]
mod tests {
    use larder_cluster::replication::ReplicaState;

    use super::*;
    use crate::dispatch::tests::client;
    use crate::durability::apply::tests::server_with;

    #[test]
    fn nothing_is_said_to_replicas_behind_the_last_save() {
        let config = Config::default().set(&[(b"shutdown-timeout", b"0")]).expect("an option").0;
        let server = server_with(config);
        let mut replica_state = ReplicaState::new(now());
        replica_state.stage = larder_cluster::replication::Stage::Online;
        server
            .replication
            .replicas
            .add(Arc::new(replicas::Replica::new(client(now()), replica_state)));
        server.set_journal(Mode::Own, Some(Offset(1000)));
        server.stop();
        ping(&server);
        assert!(server.replication.replicas.some_lag(server.journal.end()));
        finish(&server);
        assert_eq!(server.journal.end(), Offset(1000));
    }

    #[test]
    fn replicas_hear_of_an_idle_primary_after_the_clock_was_set_back() {
        let server = server_with(Config::default());
        let replica = replicas::Replica::new(client(now()), ReplicaState::new(now()));
        server.replication.replicas.add(Arc::new(replica));
        server.set_journal(Mode::Own, Some(Offset(1000)));
        server.replication.pinged.store(now().0 + 7_200_000, Ordering::Relaxed);
        (0..2).for_each(|_| tick(&server));
        assert_eq!(server.journal.end().since(Offset(1000)), PING.len() as u64, "once");
    }
}
