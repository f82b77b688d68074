//! The replica's side of a link: one thread that connects to the primary, takes its data over, and repeats its stream.
//! What is said, `cluster::replication::Link` knows; how requests are repeated, `durability::apply` knows.

mod applying;
mod copying;
mod deferred_ack;
mod draining;
mod watch;

use std::cell::Cell;
use std::io;
use std::net::ToSocketAddrs;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::bytes::Exactly;
use larder_cluster::membership::SyncRefusal;
use larder_cluster::replication::{
    ACK_GAP_MS, Link, LinkConfig, LinkError, Output, Phase, Position,
};
use larder_cluster::timers::Timers;
use larder_engine::restrictions::Restriction;
use larder_net::{ReadOutcome, Stream, Until};
use larder_protocol::request::RequestParser;
use larder_store::DbIndex;
use parking_lot::MutexGuard;

use super::batching::{self, Rhythm};
use super::host::ReplicationHost;
use super::primary::{Intake, LinkState, Primary};
use super::{State, failover, roles};
use crate::client::connection::Client;
use crate::client::session::Role;
use crate::durability::apply::{Applier, ApplyError, Crew};
use crate::durability::data_folder;
use crate::durability::received::SnapshotFile;
use crate::system::clock::{Instant, now, uptime_ms};
use crate::system::delays::{Passing, stretch};
use crate::system::log::{notice, warning};
use crate::system::{dialing, threads};
use copying::Copying;
use deferred_ack::DeferredAck;
use watch::{Futile, Watch};

/// How long the thread sleeps before it looks around.
const LOOK: Duration = Duration::from_millis(100);
/// How long it waits before it tries again.
const AGAIN: Duration = Duration::from_secs(1);
/// The same at most, when one copy after the other was refused.
const AGAIN_MAX: Duration = Duration::from_secs(60);

/// The first wait in no-loss mode, where the primary's replies may be waiting for this link. It doubles up to [`AGAIN`].
const AGAIN_SOON: Duration = Duration::from_millis(25);
/// How often a replica looks whether its AOF is synced, when the primary's replies wait for that.
const SYNC_LOOK: Duration = Duration::from_micros(200);

/// The most that is read at a time. An applier that is behind divides that much among its threads.
const READ_BYTES: usize = 1 << 20;

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error("there is another primary now")]
    Changed,
    #[error("the server ends")]
    Stopping,
    #[error("{0}")]
    Link(#[from] LinkError),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the primary closed the connection")]
    Closed,
    #[error("the stream makes no sense: {0}")]
    Stream(String),
    #[error(
        "a write of the primary cannot be run here: {0}. This replica is out of date, and takes over only by hand, until a full \
         sync has replaced its data. If this happens again, upgrade this replica or stop sending such writes"
    )]
    Differs(ApplyError),
    #[error("{0}")]
    Refused(#[from] SyncRefusal),
    #[error("{0}")]
    Futile(#[from] Futile),
    #[error("{0}")]
    Cluster(String),
    #[error("the snapshot is refused: {0}")]
    Snapshot(String),
}

/// Starts the thread; it sleeps while there is no primary.
///
/// # Errors
/// If there is no thread to be had.
pub fn start(server: &Arc<dyn ReplicationHost>) -> io::Result<()> {
    let server = Arc::clone(server);
    threads::spawn("follow", move || follow(&*server))?;
    Ok(())
}

fn follow(server: &dyn ReplicationHost) {
    let replication = server.replication();
    let mut applier =
        Applier::new(server, server.engine().journal.database().unwrap_or(DbIndex(0)));
    let (mut rest, mut soon, mut refusals) = (AGAIN, AGAIN_SOON, 0);
    while !server.node().stopping.load(Ordering::Acquire) {
        let mut state = replication.state();
        let Some(primary) = state.primary.clone() else {
            replication.wait_for_change(&mut state, AGAIN);
            continue;
        };
        let generation = state.generation;
        state.link = LinkState::Connecting;
        let database = state.stream_database.take();
        drop(state);
        if let Some(database) = database {
            applier = Applier::new(server, database);
        }
        stretch(Passing::Sync);
        let begun = Instant::now();
        let (end, was_connected) = std::thread::scope(|scope| {
            let crew = Crew::new(scope, server.node(), server.node().stage_threads());
            let mut call =
                Call { refusals, ..Call::new(server, &primary, generation, &mut applier) };
            call.crew = crew;
            let end = call.run();
            let was_connected = replication.state().link == LinkState::Connected;
            (call.finish().err().unwrap_or(end), was_connected)
        });
        applier.give_up_transaction();
        let differs = matches!(end, End::Differs(_));
        if differs {
            // A replica that was promoted meanwhile is the reference now.
            server.node().exclusively(|_| roles::set_differs(server, replication.is_replica()));
            data_folder::note_needs_sync(server, replication.is_replica());
        }
        if close_intake(server, generation) {
            continue;
        }
        if !matches!(end, End::Changed | End::Stopping) {
            let Primary { host, port } = &primary;
            let link = if was_connected { LinkState::Connected } else { replication.state().link };
            if let End::Link(LinkError::Timeout(_)) = end {
                // Tools look for these words.
                warning(match link {
                    LinkState::Sync => "Timeout receiving bulk data from PRIMARY",
                    LinkState::Connected => "PRIMARY timeout: no data nor PING received...",
                    LinkState::Connect | LinkState::Connecting | LinkState::Handshake => {
                        "Timeout connecting to the PRIMARY..."
                    }
                });
            }
            warning(&format!("The link to the primary {host}:{port} ended: {end}"));
        }
        rest = rest_after(&end, rest);
        let refuses = matches!(end, End::Link(LinkError::Protocol(_) | LinkError::Refused(_)));
        refusals += usize::from(refuses || matches!(end, End::Link(LinkError::NotReady(_))));
        let state = replication.state();
        if state.generation != generation {
            refusals = 0;
            soon = AGAIN_SOON;
            continue;
        }
        // Only a link that lived is worth an attempt at once.
        let worked = !differs && was_connected && begun.elapsed() > LOOK;
        let hands_over = state.asks_failover;
        note_link_down(server, state);
        if hands_over && refuses {
            failover::refused(server);
        }
        if rest == AGAIN && replication.no_loss.orders().followed_term.is_some() {
            soon = if worked { AGAIN_SOON } else { soon };
            rest = soon;
            soon = AGAIN.min(soon * 2);
        }
        let mut state = replication.state();
        if !worked && state.generation == generation {
            replication.wait_for_change(&mut state, rest);
        }
    }
}

fn note_link_down(server: &dyn ReplicationHost, mut state: MutexGuard<'_, State>) {
    if state.link == LinkState::Handshake {
        state.handshake_ended = Some(uptime_ms());
    }
    state.link = LinkState::Connect;
    state.down_since = state.down_since.or(Some(uptime_ms()));
    state.peer = None;
    drop(state);
    server.link_changed();
    server.replication().refresh(&server.node().config());
}

/// Notes that nothing of a link is left to apply. A promotion that has waited for that gets time to happen before the next
/// link is opened. Returns true if it has happened.
fn close_intake(server: &dyn ReplicationHost, generation: u64) -> bool {
    let replication = server.replication();
    let mut state = replication.state();
    if std::mem::replace(&mut state.intake, Intake::Idle) != Intake::Draining {
        return false;
    }
    replication.ring();
    if state.generation == generation {
        replication.wait_for_change(&mut state, AGAIN);
    }
    state.generation != generation
}

/// Whether a link of this generation is still wanted.
fn check_wanted(server: &dyn ReplicationHost, generation: u64) -> Result<(), End> {
    if server.node().stopping.load(Ordering::Acquire) {
        return Err(End::Stopping);
    }
    match server.replication().state().generation == generation {
        true => Ok(()),
        false => Err(End::Changed),
    }
}

/// How long to wait for the next link. A copy costs the primary much, and where one was refused or did not
/// last, the next mostly fares no better.
fn rest_after(end: &End, last: Duration) -> Duration {
    if matches!(end, End::Snapshot(_) | End::Differs(_)) {
        (last.max(AGAIN) * 2).min(AGAIN_MAX)
    } else {
        AGAIN
    }
}

/// One link, from its connection to its end.
struct Call<'s, 'a> {
    server: &'s dyn ReplicationHost,
    primary: &'a Primary,
    generation: u64,
    applier: &'a mut Applier<'s>,
    crew: Crew<'a>,
    /// Of the stream, not yet repeated.
    input: Vec<u8>,
    parser: RequestParser,
    /// The bytes that the last request of the input is known to lack.
    awaited_bytes: usize,
    /// What has come waits for the end of a pause.
    held_back: bool,
    copying: Option<Copying>,
    /// The snapshot that is being loaded, as the AOF is to adopt it.
    snapshot_file: Option<SnapshotFile>,
    /// How many earlier links were refused.
    refusals: usize,
    watch: Cell<Watch>,
}

/// A link and what it runs over.
struct Wire {
    link: Link,
    peer: Arc<Client>,
    buffer: Vec<u8>,
    /// The primary counts only what this replica has synced to disk.
    counts_synced: bool,
    /// The primary's replies wait for this replica's acknowledgements.
    is_awaited: bool,
    deferred: Option<DeferredAck>,
    rhythm: Rhythm,
}

impl<'s, 'a> Call<'s, 'a> {
    fn new(
        server: &'s dyn ReplicationHost,
        primary: &'a Primary,
        generation: u64,
        applier: &'a mut Applier<'s>,
    ) -> Call<'s, 'a> {
        let (input, parser) = (Vec::new(), RequestParser::default());
        let (held_back, copying) = (false, None);
        server.replication().held_back.store(0, Ordering::Relaxed);
        applier.serve_link(generation);
        Call {
            server,
            primary,
            generation,
            applier,
            crew: Crew::none(),
            input,
            parser,
            awaited_bytes: 0,
            held_back,
            copying,
            snapshot_file: None,
            refusals: 0,
            watch: Cell::default(),
        }
    }

    fn run(&mut self) -> End {
        let mut wire = match self.connect() {
            Ok(wire) => wire,
            Err(end) => return end,
        };
        let Err(end) = self.live(&mut wire);
        self.server.replication().batching.begin_wait(&wire.peer, false);
        let is_broken = matches!(
            end,
            End::Io(_) | End::Closed | End::Futile(_) | End::Link(LinkError::Timeout(_))
        );
        if is_broken && wire.link.phase() == Phase::Streaming {
            let drained = self.drain(&mut wire);
            wire.peer.connection.stream.shutdown();
            return drained.err().unwrap_or(end);
        }
        end
    }

    /// Applies what a pause has held back of an ended link, once the pause is over or a promotion needs it.
    fn finish(mut self) -> Result<(), End> {
        let (server, replication) = (self.server, self.server.replication());
        while self.held_back && self.check().is_ok() {
            if !self.is_paused() {
                self.apply_input(&mut false)?;
                continue;
            }
            let mut state = replication.state();
            if state.generation == self.generation && state.link == LinkState::Connected {
                note_link_down(server, state);
            } else if state.intake == Intake::Open {
                replication.wait_for_change(&mut state, LOOK);
            }
        }
        replication.held_back.store(0, Ordering::Relaxed);
        Ok(())
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.server.node().config().repl_timeout.into())
    }

    fn live(&mut self, wire: &mut Wire) -> Result<std::convert::Infallible, End> {
        loop {
            self.check()?;
            if self.is_draining() {
                return Err(End::Closed);
            }
            while let Some(output) = wire.link.poll() {
                self.obey(wire, output)?;
            }
            self.receive(wire)?;
            if self.held_back && !self.is_paused() {
                self.repeat(wire)?;
            }
            if wire.link.phase() == Phase::Streaming {
                // What has come to the disk meanwhile is news, too.
                wire.link.applied(
                    uptime_ms(),
                    self.server.engine().journal.end(),
                    self.server.durability().durable(),
                );
            }
            wire.link.set_timeout(i64::from(self.server.node().config().repl_timeout) * 1000);
            wire.link.tick(uptime_ms())?;
        }
    }

    /// A connection from the address that is configured, or from any if that one will not do, as in Redis.
    fn reach(&self, host: &str, port: u16, is_wanted: &dyn Fn() -> bool) -> io::Result<Stream> {
        // The primary's replies may be waiting for this replica, and TCP repeats its attempts less and less often.
        let is_awaited = self.server.replication().no_loss.orders().followed_term.is_some();
        let timeout = if is_awaited { AGAIN } else { self.timeout() };
        // A name may also stand for servers that cannot be followed, this one included, so each refusal moves on to the next.
        let mut addresses: Vec<_> = (host, port).to_socket_addrs()?.collect();
        let first = self.refusals % addresses.len().max(1);
        addresses.rotate_left(first);
        let config = self.server.node().config();
        dialing::connect_while(
            addresses.as_slice(),
            config.bind_source_addr.as_deref(),
            timeout,
            is_wanted,
        )
    }

    fn connect(&self) -> Result<Wire, End> {
        let (server, config) = (self.server, self.server.node().config());
        let Primary { host, port } = self.primary;
        notice(&format!("Connecting to the primary {host}:{port}"));
        let review = || self.check().and_then(|()| self.review_silence(Phase::Handshake));
        let explain = |error: io::Error| review().err().unwrap_or(End::Io(error));
        let is_wanted = || review().is_ok();
        let mut stream = self.reach(host, *port, &is_wanted).map_err(explain)?;
        if config.tls_replication {
            let tls = server.node().certificates.current();
            let tls = tls.ok_or_else(|| io::Error::other("there are no certificates for TLS"))?;
            stream = stream
                .connect_tls_while(&tls.for_host(host), self.timeout(), &is_wanted)
                .map_err(explain)?;
        }
        stream.set_keepalive(config.tcp_keepalive);
        let credentials = server.begin_link().map_err(End::Cluster)?;
        let id = server.node().connected.next_id();
        let mut client = Client::new(stream, id, true, now());
        client.session.replication.role = Role::Primary;
        let peer = Arc::new(client);
        let (position, failover) = {
            let mut state = server.replication().state();
            if state.generation != self.generation {
                return Err(End::Changed);
            }
            state.peer = Some(Arc::clone(&peer));
            state.link = LinkState::Handshake;
            let position = Position { id: state.history.id, offset: server.engine().journal.end() };
            ((state.synced && !state.differs).then_some(position), state.asks_failover)
        };
        let password = config.primaryauth.reveal();
        let auth =
            (!password.is_empty()).then(|| (config.primaryuser.clone(), password.to_owned()));
        let own_port = match config.replica_announce_port {
            0 if config.tls_replication && config.tls_port != 0 => config.tls_port,
            0 => config.port,
            announced => announced,
        };
        let link = Link::new(
            LinkConfig {
                auth,
                listening_port: own_port,
                announce_ip: config.replica_announce_ip.clone(),
                // An older one would get a snapshot without TTLs of hash fields, which Valkey 9 refuses to write.
                version: "9.1.0".to_owned(),
                timeout_ms: i64::from(config.repl_timeout) * 1000,
                position,
                failover,
                in_cluster: server.engine().settings.in_cluster,
                node: server.routing_table().myself().map(|node| node.id),
                is_never_promoted: server.forbids_promotion(),
                member: credentials.map(|own| (own.to_string(), own.is_fresh)),
            },
            uptime_ms(),
        );
        let counts_synced = credentials.is_some_and(|own| own.is_lasting);
        let is_awaited = credentials.is_some();
        let buffer =
            vec![0; if server.node().stage_threads() > 1 { READ_BYTES } else { READ_BYTES / 4 }];
        let mut wire = Wire {
            link,
            peer,
            buffer,
            counts_synced,
            is_awaited,
            deferred: None,
            rhythm: Rhythm::default(),
        };
        wire.link.connected(uptime_ms());
        Ok(wire)
    }

    /// Whether this link is still wanted.
    fn check(&self) -> Result<(), End> {
        check_wanted(self.server, self.generation)
    }

    /// Whether a link that has nothing to read is worth waiting for.
    fn review_silence(&self, phase: Phase) -> Result<(), End> {
        let Some(primary) = self.server.primary_status() else { return Ok(()) };
        let received = self.server.engine().journal.end().0;
        let timeout = Timers::new(self.server.node().config().cluster_node_timeout).timeout();
        let mut watch = self.watch.get();
        let result = watch.review(primary, (phase, received), uptime_ms(), timeout);
        self.watch.set(watch);
        Ok(result?)
    }

    /// Takes what has come, or waits a little for it.
    fn receive(&mut self, wire: &mut Wire) -> Result<(), End> {
        if !wire.link.wants_bytes() {
            return Ok(());
        }
        let server = self.server;
        let is_full =
            self.held_back && self.input.len() > server.node().config().client_query_buffer_limit;
        // Only the stream adds to what the log has yet to take. (And who hands over must hear that it may follow.)
        let adds = wire.link.phase() == Phase::Streaming;
        let is_throttled = adds && server.node().must_wait_for_budget();
        let must_wait = is_full
            || is_throttled
            || (adds && server.tier().holds_replication(server.node()))
            || (adds && server.durability().log_lags(&server.engine().journal));
        if must_wait {
            self.send_deferred(wire)?;
            // The rest stays on its way: memory would have to keep it. That is no silence of the primary.
            std::thread::sleep(if is_throttled { Duration::from_millis(1) } else { LOOK });
            return Ok(wire.link.received(uptime_ms(), &[])?);
        }
        match self.read(wire)? {
            ReadOutcome::Bytes(_) => {
                wire.rhythm.note_data();
                if wire.deferred.as_mut().is_some_and(|ack| ack.is_due_after_data(Instant::now())) {
                    self.send_deferred(wire)?;
                }
            }
            ReadOutcome::WouldBlock => {
                if wire.deferred.as_mut().is_some_and(|ack| ack.is_due_when_empty(Instant::now())) {
                    self.send_deferred(wire)?;
                }
                let is_dense = wire.rhythm.is_dense(Instant::now()) && adds && !wire.is_awaited;
                let at_most = if server.replication().batching.begin_wait(&wire.peer, is_dense) {
                    wire.deferred.iter_mut().for_each(|ack| ack.begin_batch(batching::PERIOD));
                    batching::PERIOD
                } else if wire.counts_synced && wire.link.awaits_disk() {
                    SYNC_LOOK
                } else if !wire.is_awaited
                    && let Some(ack) = &mut wire.deferred
                {
                    ack.begin_sleep()
                } else if wire.link.owes_acknowledgement() {
                    Duration::from_millis(ACK_GAP_MS.unsigned_abs())
                } else {
                    let until_ack = wire.link.until_acknowledgement(uptime_ms());
                    server.node().calm.pause(LOOK).min(until_ack.max(LOOK))
                };
                // A busy link leaves the bus's lock alone, and one that is paused has more than its offset shows.
                if self.silence() >= LOOK && !self.held_back {
                    self.review_silence(wire.link.phase())?;
                }
                wire.peer.connection.stream.wait(Until::Readable, at_most);
            }
            ReadOutcome::Closed => return Err(End::Closed),
            ReadOutcome::Failed(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn send_deferred(&self, wire: &mut Wire) -> Result<(), End> {
        let Some(deferred) = wire.deferred.take() else { return Ok(()) };
        Ok(wire.peer.connection.stream.write_all(&deferred.bytes, self.timeout())?)
    }

    /// Reads once. The stream goes straight into the input, because copying it would be a third of a busy applier's own work.
    /// The link's earlier outputs must have been obeyed.
    fn read(&mut self, wire: &mut Wire) -> Result<ReadOutcome, End> {
        let stream = &wire.peer.connection.stream;
        if wire.link.phase() == Phase::Streaming {
            self.input.reserve(wire.buffer.len());
            if let Some(outcome) = stream.read_appending(&mut self.input, usize::MAX) {
                if let ReadOutcome::Bytes(count) = outcome {
                    self.note_bytes(count);
                    wire.link.received_in_place(uptime_ms(), count);
                }
                return Ok(outcome);
            }
        }
        let outcome = stream.read(&mut wire.buffer);
        if let ReadOutcome::Bytes(count) = outcome {
            self.note_bytes(count);
            wire.link.received(uptime_ms(), wire.buffer.exactly(..count))?;
        }
        Ok(outcome)
    }

    fn note_bytes(&self, count: usize) {
        let replication = self.server.replication();
        replication.heard.store(uptime_ms().0, Ordering::Relaxed);
        self.watch.update(Watch::after_bytes);
        replication.counts.received.fetch_add(count as u64, Ordering::Relaxed);
    }

    fn obey(&mut self, wire: &mut Wire, output: Output) -> Result<(), End> {
        if matches!(output, Output::FullSync(_) | Output::Changes(_) | Output::Continue(_)) {
            self.server.note_primary_settings(wire.link.primary_holds_settings());
        }
        match output {
            Output::Send(bytes) if wire.link.phase() == Phase::Streaming && !wire.is_awaited => {
                let deferred =
                    wire.deferred.get_or_insert_with(|| DeferredAck::new(Instant::now()));
                deferred.bytes = bytes;
                deferred.is_urgent |= wire.link.take_urgency();
                Ok(())
            }
            Output::Send(bytes) => {
                Ok(wire.peer.connection.stream.write_all(&bytes, self.timeout())?)
            }
            Output::Source(source) => Ok(self.server.check_source(source)?),
            Output::FullSync(position) => {
                self.server.check_full_sync()?;
                self.accepted()?;
                self.begin_copy(position)
            }
            Output::Changes(position) => {
                self.accepted()?;
                self.begin_changes(position)
            }
            Output::Snapshot(bytes) => self.copy(wire, bytes),
            Output::SnapshotEnd => self.end_copy(wire),
            Output::Continue(id) => {
                let server = self.server;
                server.node().exclusively(|_| {
                    self.check()?;
                    roles::rename(server, id);
                    self.connected();
                    failover::succeeded(server);
                    Ok::<_, End>(())
                })?;
                notice("Successful partial resynchronization with the primary");
                Ok(())
            }
            Output::Stream(bytes) => {
                self.input.extend_from_slice(&bytes);
                self.repeat(wire)
            }
        }
    }

    /// Data is to come. Who was asked to lead does so from now on, whatever becomes of the copy.
    fn accepted(&self) -> Result<(), End> {
        self.server.node().exclusively(|_| {
            self.check()?;
            failover::succeeded(self.server);
            Ok(())
        })
    }

    /// The stream flows.
    fn connected(&self) {
        {
            let mut state = self.server.replication().state();
            state.link = LinkState::Connected;
            state.intake = Intake::Open;
            state.down_since = None;
            state.has_linked = true;
        }
        self.server.replication().batching.note_request();
        self.server.link_changed();
        self.server.replication().refresh(&self.server.node().config());
    }

    /// Whether the data is to stand still (CLIENT PAUSE), for the primary's writes as for anybody's.
    fn is_paused(&self) -> bool {
        let server = self.server;
        server.engine().restrictions.has(Restriction::Paused)
            && server.is_paused(true, now())
            && !server.is_shutting_down()
            && !self.is_draining()
    }

    /// Whether a promotion waits for the rest of the stream.
    fn is_draining(&self) -> bool {
        self.server.replication().state().intake == Intake::Draining
    }

    /// Repeats the whole requests that have come, up to the first that a pause holds back.
    fn repeat(&mut self, wire: &mut Wire) -> Result<(), End> {
        let server = self.server;
        let mut asked = false;
        let result = self.apply_input(&mut asked);
        wire.link.applied(
            uptime_ms(),
            server.engine().journal.end(),
            server.durability().durable(),
        );
        if asked {
            server.replication().batching.note_request();
            wire.link.acknowledge(uptime_ms());
        }
        result
    }

    /// The same without acknowledgements. `asked` is set if the primary asks for one.
    fn apply_input(&mut self, asked: &mut bool) -> Result<(), End> {
        let server = self.server;
        let result = self.repeat_input(asked);
        let waits = if self.held_back { self.input.len() } else { 0 };
        server.replication().held_back.store(waits, Ordering::Relaxed);
        server.node().wake_all();
        server.engine().journal.wake();
        server.note_applied();
        result
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use larder_cluster::replication::Offset;

    use super::*;
    use crate::durability::aof_state::LAG_BYTES_MAX;
    use crate::durability::apply::tests::server;
    use crate::durability::journal::Mode;

    #[test]
    fn what_the_log_has_no_time_for_stays_on_its_way() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("its address").port();
        let primary = Primary { host: "127.0.0.1".to_owned(), port };
        let server = server();
        server.set_journal(Mode::Follows, Some(Offset(LAG_BYTES_MAX + 1)));
        server.durability.gate.set_taken(Some(Offset(0)));
        let mut applier = Applier::new(&server, DbIndex(0));
        let generation = server.replication.state().generation;
        let mut call = Call::new(&server, &primary, generation, &mut applier);
        let mut wire = call.connect().expect("a link");
        let (mut stream, _) = listener.accept().expect("the same");
        let mut received_of = |bytes: &[u8]| {
            stream.write_all(bytes).expect("a connection");
            let before = server.replication.counts.received.load(Ordering::Relaxed);
            // The first may only wait for it.
            (0..2).for_each(|_| call.receive(&mut wire).expect("it lives"));
            server.replication.counts.received.load(Ordering::Relaxed) - before
        };
        let answers = b"+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+OK\r\n+CONTINUE\r\n";
        assert_eq!(received_of(answers), answers.len() as u64, "nothing of it is for the log");
        assert_eq!(received_of(b"*1\r\n$4\r\nPING\r\n"), 0);
        server.durability.gate.set_taken(Some(server.node.engine.journal.end()));
        assert_eq!(received_of(b""), 14);
    }

    #[test]
    fn a_copy_that_is_refused_over_and_over_is_asked_for_less_and_less_often() {
        let refused = End::Snapshot("it has streams".to_owned());
        let mut rest = AGAIN;
        let rests = [(); 7].map(|()| {
            rest = rest_after(&refused, rest);
            rest.as_secs()
        });
        assert_eq!(rests, [2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(rest_after(&End::Closed, rest), AGAIN);
    }
}
