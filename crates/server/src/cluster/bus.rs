//! The bus thread: drives the core by time, by what comes over its connections, and by what clients ask, and does what the core
//! wants done, in its order. It judges nothing itself.

mod saving;
mod screening;
mod starting;

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::SyncSender;
use std::thread::JoinHandle;
use std::time::Duration;

use larder_base::bytes::Exactly;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_cluster::bus::Screen;
use larder_cluster::membership::{
    Action, Command, Core, Event, Frame, Lane, LinkId, LogLevel, SendQueue,
};
use larder_engine::restrictions::Restriction;
use larder_net::{
    AcceptError, Interest, Listener, PeerAddr, Reactor, ReadOutcome, Stream, TlsConfig, Token,
    Wait, WriteOutcome,
};
use larder_protocol::reply::Reply;
use parking_lot::Mutex;

use super::conf_file::ConfFile;
use super::disk::{hold_pops, release_replies};
use super::host::ClusterHost;
use super::link::Link;
use super::moves::{self, Events, Moves};
use super::next_table::NextTable;
use super::outbox::Published;
use super::reporting::report;
use super::resolver::{Attempt, Resolver};
use super::{Cluster, Request, held_settings, no_loss, slot_import, slots};
use crate::blocking::Waiter;
use crate::durability::aof_log::wake_waiting;
use crate::node::worker_messages::WorkerMessage;
use crate::replication::primary::Primary;
use crate::replication::roles;
use crate::system::clock::{Instant, now};
use crate::system::delays::{Passing, stretch};
use crate::system::log::{notice, warning};

pub use starting::{Voter, start, start_voter};

/// Tokens below are listeners.
const LISTENERS_MAX: u64 = 1 << 10;
/// Connections accepted in one turn.
const ACCEPTED_MAX: usize = 100;
/// Published messages times links in one turn.
const MESSAGE_SENDS_MAX: usize = 8192;
/// A peer that takes longer to agree on how to encrypt is no node.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// See the head of this file.
pub struct Bus {
    server: Arc<dyn ClusterHost>,
    /// It drives the core that votes during the load, which the rest of the server does not see.
    is_voter: bool,
    reactor: Reactor,
    listeners: Vec<Listener>,
    links: HashMap<u64, Link>,
    tokens: HashMap<LinkId, u64>,
    next_token: u64,
    resolver: Resolver,
    /// The nodes that the log has named as too old.
    rejected: HashSet<NodeId>,
    saver: JoinHandle<ConfFile>,
    /// The bus waits for nodes.conf, and only answers pings.
    is_saving: bool,
    waiters: HashMap<u64, Waiting>,
    next_ticket: u64,
    moves: Moves,
    /// `cluster-link-sendbuf-limit`, as the links know it.
    queue_max: usize,
    /// What happened while actions were executed, for the core to hear next.
    events: Vec<Event>,
    buffer: Vec<u8>,
    /// Links that have more to read than was read.
    left: Vec<u64>,
    /// Links with published messages that wait for more, to be written together.
    gathering: HashSet<u64>,
    /// When a refused link was logged last.
    refused: Option<Instant>,
    /// The server ends without having written nodes.conf, so no further action may be executed.
    is_unsaved: bool,
    /// A routing table that waits for long work to end.
    next_table: NextTable,
    /// The replication offset at the last tick.
    ticked_offset: u64,
}

/// The client or thread that waits for the answer to a command.
enum Waiting {
    Client(Arc<Waiter>),
    Thread(SyncSender<Result<String, String>>),
}

impl Bus {
    fn core<'c>(&self, cluster: &'c Cluster) -> &'c Mutex<Option<Core>> {
        if self.is_voter { &cluster.voter } else { &cluster.core }
    }

    fn is_ending(&self) -> bool {
        self.server.node().is_stopping()
            || self.is_voter && self.server.cluster().has_loaded.load(Ordering::Acquire)
    }

    fn run(mut self) {
        let (mut happened, mut requests) = (Vec::new(), Vec::new());
        while !self.server.node().stopping.load(Ordering::Acquire) {
            let server = Arc::clone(&self.server);
            let cluster = server.cluster();
            let next = self.next_tick();
            let wait = u64::try_from(next.since(cluster.clock())).unwrap_or(0);
            let wait = if self.left.is_empty() && cluster.outbox.bytes() == 0 { wait } else { 0 };
            let wait = if self.next_table.try_install(&*server) { wait } else { wait.min(2) };
            self.poll(Duration::from_millis(wait), &mut happened);
            if !happened.is_empty() {
                server.replication().batching.note_bus_packet();
            }
            if let Some(inbox) = cluster.inbox.get() {
                inbox.drain(&mut requests);
            }
            for request in requests.drain(..) {
                self.take(request);
            }
            for attempt in self.resolver.take_resolved(&mut self.events) {
                self.connect(attempt);
            }
            if server.node().calm.is_calm() && server.engine().journal.end().0 != self.ticked_offset
            {
                // The primary's pings advance the offset, which this node's heartbeats must show.
                self.tell(Event::Data(report(&*server)));
            }
            self.serve_links(&mut happened);
            self.keep_up();
            self.go_on_with_moves();
            if cluster.clock() >= next {
                self.ticked_offset = server.engine().journal.end().0;
                self.limit_queues();
                self.close_silent();
                self.events.extend(no_loss::report(&*server));
                self.tell(Event::Data(report(&*server)));
                self.tell(Event::Tick);
                held_settings::observe(&*server);
            }
            self.send_messages();
            server.node().wake_all();
        }
        self.save_at_shutdown();
    }

    /// When the core needs its next tick. Whatever it is busy with keeps the node from becoming calm.
    fn next_tick(&self) -> Millis {
        let (cluster, calm) = (self.server.cluster(), &self.server.node().calm);
        // The commit gate of no-loss mode depends on the reports at each tick.
        let is_no_loss = cluster.is_no_loss();
        let Some(core) = &*cluster.core.lock() else { return Millis(0) };
        if is_no_loss || !core.is_steady() {
            calm.stir();
        }
        if calm.is_calm() { core.next_tick_at_rest() } else { core.next_tick() }
    }

    fn poll(&mut self, at_most: Duration, happened: &mut Vec<larder_net::Event>) {
        if let Err(error) = self.reactor.poll(Wait::AtMost(at_most), happened) {
            warning(&format!("The event loop of the cluster bus failed: {error}"));
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn serve_links(&mut self, happened: &mut Vec<larder_net::Event>) {
        for event in happened.drain(..) {
            let token = event.token.0;
            if token < LISTENERS_MAX {
                self.accept(token);
                continue;
            }
            if event.writable {
                self.finish_connecting(token);
                self.flush(token);
            }
            if event.readable {
                self.read(token);
            }
        }
        for token in std::mem::take(&mut self.left) {
            self.read(token);
        }
    }

    /// Sends a portion of the published messages, and does whatever else the core wants.
    fn send_messages(&mut self) {
        let portion =
            self.server.cluster().outbox.take(1 + MESSAGE_SENDS_MAX / self.links.len().max(1));
        for Published { channel, message, sharded, number } in portion {
            self.events.push(Event::Publish { channel, message, sharded, number });
        }
        self.obey();
        for token in std::mem::take(&mut self.gathering) {
            self.flush(token);
        }
        // A link may have broken.
        self.obey();
    }

    /// Writes a frame, or lets a published message wait for those that follow in this turn.
    fn send(&mut self, id: LinkId, frame: Frame) {
        let Some(token) = self.tokens.get(&id).copied() else { return };
        let is_control = frame.lane == Lane::Control;
        if self.links.get(&token).is_some_and(|link| !link.queue.has_room(&frame)) {
            self.flush(token);
        }
        let Some(link) = self.links.get_mut(&token) else { return };
        if link.screen.is_rejected() {
            return;
        }
        if link.queue.push(frame).is_err() {
            self.close(id);
            self.events.push(Event::Overflowed(id));
        } else if is_control {
            self.flush(token);
        } else {
            self.gathering.insert(token);
        }
    }

    /// Ends a pause that is over, and lets the core know of an offset that it waits for.
    fn keep_up(&mut self) {
        let paused_until = self.server.cluster().paused_until.load(Ordering::Relaxed);
        if paused_until != 0 && paused_until <= self.server.cluster().clock().0 {
            self.server.cluster().paused_until.store(0, Ordering::Relaxed);
            self.server.refresh_pause();
        }
        let drains_until = self.server.cluster().drains_until.load(Ordering::Relaxed);
        if drains_until != 0 && drains_until <= self.server.cluster().clock().0 {
            hold_pops(&*self.server, None);
        }
        let awaited = &self.server.cluster().awaited_offset;
        if self.server.engine().journal.end().0 >= awaited.load(Ordering::Relaxed) {
            awaited.store(u64::MAX, Ordering::Relaxed);
            self.tell(Event::Data(report(&*self.server)));
        }
    }

    fn take(&mut self, request: Request) {
        match request {
            Request::Look => self.obey(),
            Request::Announce => self.tell(Event::Data(report(&*self.server))),
            Request::WakeReplicas => self.tell(Event::WakeReplicas),
            Request::Command(command, waiter) => self.command(command, Waiting::Client(waiter)),
            Request::Ask(command, sender) => self.command(command, Waiting::Thread(sender)),
            Request::SetSlot(slot, change, patience, waiter) => {
                let refused = self.server.cluster().check_slot_change(&*self.server, slot, &change);
                match refused {
                    Ok(()) => self.moves.add(slot, change, patience, waiter),
                    Err(error) => self.answer(&waiter, Err(format!("ERR {error}"))),
                }
            }
            Request::TellReplicas(slot, change) => moves::tell_done(&*self.server, slot, &change),
        }
    }

    fn command(&mut self, command: Command, waiter: Waiting) {
        self.next_ticket += 1;
        let ticket = self.next_ticket;
        self.waiters.insert(ticket, waiter);
        self.events.extend(no_loss::report(&*self.server));
        self.tell(Event::Data(report(&*self.server)));
        self.tell(Event::Command { ticket, command });
    }

    /// Does what all replicas know of by now.
    fn go_on_with_moves(&mut self) {
        for told in self.moves.go_on(&*Arc::clone(&self.server)) {
            match told {
                Events::Ready(command, waiter) => self.command(command, Waiting::Client(waiter)),
                Events::Late(waiter) => self.answer(&waiter, Err(moves::NO_REPLICAS.to_owned())),
            }
        }
    }

    /// A changed `cluster-link-sendbuf-limit` holds for all links.
    fn limit_queues(&mut self) {
        let wanted = self.server.node().bus_queue_max();
        if std::mem::replace(&mut self.queue_max, wanted) == wanted {
            return;
        }
        let links = self.links.values_mut();
        let full = links.filter_map(|link| link.queue.limit(wanted).is_err().then_some(link.id));
        for link in full.collect::<Vec<_>>() {
            self.close(link);
            self.events.push(Event::Overflowed(link));
        }
    }

    /// Tells the core something, and does what it wants done about that.
    fn tell(&mut self, event: Event) {
        self.events.push(event);
        self.obey();
    }

    /// Executes what the core wants, until there is nothing more. The core is not locked meanwhile: workers ask it, too.
    fn obey(&mut self) {
        if self.is_saving {
            return self.answer_pings();
        }
        let server = Arc::clone(&self.server);
        let cluster = server.cluster();
        loop {
            let mut actions = Vec::new();
            let events = std::mem::take(&mut self.events);
            let nothing_new = events.is_empty();
            let held_writes = cluster.holds_writes();
            let was_in_doubt = !cluster.is_before_deadline(now());
            {
                let mut core = self.core(cluster).lock();
                let Some(core) = &mut *core else { return };
                for event in events {
                    core.handle(cluster.clock(), event);
                }
                actions.extend(std::iter::from_fn(|| core.poll()));
                if !self.is_voter {
                    cluster.fence(core);
                    hold_scripts(&*server, core);
                }
            }
            if cluster.holds_writes() != held_writes {
                server.refresh_pause();
            }
            if was_in_doubt && cluster.is_before_deadline(now()) {
                cluster.doubt_ended.store(now().0, Ordering::Relaxed);
                wake_waiting(server.node(), &server.durability().gate);
            }
            if nothing_new && actions.is_empty() {
                return;
            }
            for action in actions {
                if self.is_unsaved {
                    return;
                }
                self.execute(action);
            }
        }
    }

    fn execute(&mut self, action: Action) {
        if !matches!(action, Action::Send { .. } | Action::CountMessages { .. }) {
            self.server.node().calm.stir();
        }
        let may_change_role = matches!(
            action,
            Action::BecomePrimary { .. }
                | Action::Follow { .. }
                | Action::Obey(_)
                | Action::Route(_)
        );
        if !(may_change_role && self.server.is_replica()) {
            return self.carry_out(action);
        }
        // Scripts that keep the exclusive section from a promotion end themselves.
        *self.server.node().scheduler.role_change.lock() = Some(Instant::now());
        self.carry_out(action);
        *self.server.node().scheduler.role_change.lock() = None;
    }

    fn carry_out(&mut self, action: Action) {
        let server = Arc::clone(&self.server);
        self.next_table.install_before(&*server, &action);
        if matches!(action, Action::Follow { .. } | Action::BecomePrimary { .. }) {
            stretch(Passing::RoleChange);
        }
        let wall_time =
            |at: Millis| now().saturating_add(at.since(server.cluster().clock()).max(0));
        match action {
            Action::Persist { text, lasting, is_awaited } => {
                let is_disk_slow = server.durability().aof.syncs.slow_ms().is_some();
                server.cluster().saver.submit(&text, lasting, is_awaited, is_disk_slow);
                if is_awaited {
                    server.cluster().saving.during(true, || self.await_save());
                }
            }
            Action::Connect { link, host, port } => {
                if let Some(attempt) = self.resolver.resolve(link, host, port) {
                    self.connect(attempt);
                }
            }
            Action::Resolve(name) => self.resolver.resolve_seed(name),
            Action::Close(link) => self.close(link),
            Action::Send { link, frame } => self.send(link, frame),
            Action::Follow { host, port, .. } => follow(&*server, Primary { host, port }),
            Action::BecomePrimary { history } => roles::drain_and_lead(&*server, history),
            Action::NameHistory(id) => server.node().exclusively(|_| roles::name(&*server, id)),
            Action::Obey(orders) => no_loss::obey(&*server, orders),
            Action::DeleteSlots(gone) => {
                let theirs = Arc::clone(&server);
                slots::in_background(server.node(), move || slots::delete(&*theirs, &gone));
            }
            Action::DropImport(about) => slot_import::discard(&server, about),
            Action::DeleteAll => slots::delete_all(&*server),
            Action::LeaveRegion => {
                server.node().exclusively(|_| crate::durability::region_state::leave(&*server));
                // Only a reset leaves the region, and with it the cluster that was backed up.
                server.durability().last_backup.forget(&server.node().config().dbfilename);
                // A mark that stays is reported, and `larder cluster fix` then shows the error.
                let _ = server.durability().incomplete.clear(&server.node().config().dbfilename);
                held_settings::observe(&*server);
                server.discard_settings();
            }
            Action::SettingsSummaryChanged => held_settings::observe(&*server),
            Action::SettingsReceived { from, bytes } => {
                server.receive_settings(*from.as_bytes(), bytes);
            }
            Action::Drain { until } => {
                hold_pops(&*server, Some(until));
                release_replies(&*server, wall_time(until));
            }
            Action::PauseWrites { until } => {
                // In the exclusive section: no write is between its judgement and its end.
                server.node().exclusively(|_| {
                    server.cluster().paused_until.store(until.0, Ordering::Relaxed);
                    server.refresh_pause();
                });
                release_replies(&*server, wall_time(until));
                self.events.push(Event::Data(report(&*server)));
            }
            Action::ResumeWrites => {
                hold_pops(&*server, None);
                server.durability().gate.hand_over_until(Millis(0));
                server.cluster().paused_until.store(0, Ordering::Relaxed);
                server.refresh_pause();
            }
            Action::AwaitOffset(offset) => {
                server.cluster().awaited_offset.store(offset, Ordering::SeqCst);
            }
            Action::Deliver { is_relayed, channel, message, sharded: true, .. } => {
                server.engine().deliver_to_shard(&channel, &message, is_relayed);
            }
            Action::Deliver { channel, message, from, number, .. } => {
                deliver(&*server, (from, number), &channel, &message);
            }
            Action::CountMessages { from, base, last } => {
                count_messages(&*server, from, base, last)
            }
            Action::Log(level, line) => log(level, &line),
            Action::Route(table) => {
                // First, so that a node which lacks the settings never serves by the new table.
                held_settings::observe(&*server);
                self.next_table.offer(&*server, table);
            }
            Action::Reply { ticket, result } => {
                match self.waiters.remove(&ticket) {
                    Some(Waiting::Client(waiter)) => {
                        self.answer(&waiter, result.map_err(|error| format!("ERR {error}")));
                    }
                    // One that has given up hears nothing.
                    Some(Waiting::Thread(sender)) => {
                        drop(sender.try_send(result.map_err(|error| error.0)));
                    }
                    None => {}
                }
            }
        }
    }

    fn answer(&self, waiter: &Waiter, result: Result<String, String>) {
        if !waiter.end() {
            return;
        }
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, waiter.version);
        match result {
            Ok(text) => reply.simple(&text),
            Err(error) => reply.error(&error),
        }
        let address = waiter.address;
        self.server
            .node()
            .post(address.worker, WorkerMessage::Served(address.token, out.into(), None));
        self.server.node().wake_all();
    }

    /// Begins to connect to the next address of a peer, or reports that none is left.
    fn connect(&mut self, mut attempt: Attempt) {
        let source = self.server.node().config().bind_source_addr.clone();
        let source = source.and_then(|text| text.parse().ok());
        while let Some(address) = attempt.next_address() {
            let stream = Stream::begin_connect(address, source);
            let begin =
                |stream: Stream, tls: &TlsConfig| stream.begin_tls(&tls.for_host(&attempt.host));
            match stream.and_then(|stream| self.encrypt(stream, begin)) {
                Ok(stream) => return self.add(attempt.link, stream, Some(attempt)),
                Err(error) => {
                    crate::system::log::verbose(&format!(
                        "Unable to connect to {address}: {error}"
                    ));
                    attempt.note_failure(&error);
                }
            }
        }
        self.events.push(attempt.failure());
    }

    /// The same connection with TLS, if the bus is to have it: one of both ways to begin it.
    fn encrypt(
        &self,
        stream: Stream,
        begin: impl FnOnce(Stream, &TlsConfig) -> io::Result<Stream>,
    ) -> io::Result<Stream> {
        if !self.server.node().config().tls_cluster {
            return Ok(stream);
        }
        let tls = self.server.node().certificates.current();
        begin(stream, &tls.ok_or_else(|| io::Error::other("there are no certificates for TLS"))?)
    }

    fn add(&mut self, id: LinkId, stream: Stream, attempt: Option<Attempt>) {
        let begun = attempt.is_some();
        let token = self.next_token;
        self.next_token += 1;
        let watches = if begun { Interest::Write } else { Interest::Read };
        if let Err(error) = self.reactor.register(&stream, Token(token), watches) {
            warning(&format!("A connection of the cluster bus cannot be watched: {error}"));
            self.events.push(Event::Closed(id));
            return;
        }
        let queue = SendQueue::new(self.queue_max);
        let (shakes, since) = (stream.is_handshaking(), Instant::now());
        let link = Link {
            id,
            stream,
            queue,
            begun,
            shakes,
            since,
            watches,
            attempt,
            screen: Screen::default(),
        };
        self.links.insert(token, link);
        self.tokens.insert(id, token);
        self.server.cluster().links.store(self.links.len(), Ordering::Relaxed);
    }

    fn close(&mut self, id: LinkId) {
        self.resolver.cancel(id);
        if let Some(token) = self.tokens.remove(&id) {
            self.links.remove(&token);
            self.server.cluster().links.store(self.links.len(), Ordering::Relaxed);
            self.server.cluster().backlogs.lock().remove(&id);
        }
    }

    fn fail(&mut self, token: u64) {
        if let Some(id) = self.links.get(&token).map(|link| link.id) {
            self.close(id);
            self.events.push(Event::Closed(id));
        }
    }

    fn accept(&mut self, token: u64) {
        for _ in 0..ACCEPTED_MAX {
            let listener = usize::try_from(token).ok().and_then(|at| self.listeners.get(at));
            let stream = match listener.map(Listener::accept) {
                Some(Ok(stream)) => stream,
                Some(Err(AcceptError::WouldBlock)) | None => return,
                Some(Err(error)) => {
                    warning(&format!("A node could not be let in: {error:?}"));
                    return;
                }
            };
            let local = stream.local().parse::<SocketAddr>().map(|address| address.ip());
            let (PeerAddr::Tcp(peer), Ok(local)) = (stream.peer().clone(), local) else { continue };
            let stream = match self.encrypt(stream, Stream::accept_server) {
                Ok(stream) => stream,
                Err(error) => {
                    warning(&format!("A node at {peer} could not be let in: {error}"));
                    continue;
                }
            };
            stream.set_keepalive(self.server.node().config().tcp_keepalive);
            let link = LinkId::Inbound(self.next_token);
            self.add(link, stream, None);
            self.events.push(Event::Accepted { link, peer: peer.ip(), local });
        }
    }

    fn read(&mut self, token: u64) {
        /// Of one connection in one turn: the others come to speak, too.
        const READS_MAX: usize = 16;
        /// Likewise: messages for many subscribers take long to deliver.
        const TIME_MAX: Duration = Duration::from_millis(5);
        if !self.shake(token) {
            return;
        }
        let begun = Instant::now();
        for _ in (0..READS_MAX).take_while(|reads| *reads == 0 || begun.elapsed() < TIME_MAX) {
            let Some(link) = self.links.get(&token).filter(|link| !link.begun) else { return };
            match link.stream.read(&mut self.buffer) {
                ReadOutcome::Bytes(count) => {
                    // The socket is watched for its level, so a short read needs no further one to find it empty.
                    let is_drained = count < self.buffer.len() && !link.stream.holds_input();
                    let bytes = self.buffer.exactly(..count).to_vec();
                    self.screen(token, bytes);
                    if is_drained {
                        return;
                    }
                }
                ReadOutcome::WouldBlock => return,
                ReadOutcome::Closed => {
                    let id = link.id;
                    self.close(id);
                    return self.events.push(Event::Ended(id));
                }
                ReadOutcome::Failed(_) => return self.fail(token),
            }
        }
        if self.links.get(&token).is_some_and(|link| link.stream.holds_input()) {
            // No event tells of what was decrypted already.
            self.left.push(token);
        }
    }

    /// Goes on with the handshake of a link that is to be encrypted; true once there is nothing left of it.
    fn shake(&mut self, token: u64) -> bool {
        let Some(link) = self.links.get_mut(&token).filter(|link| !link.begun) else {
            return false;
        };
        if !link.shakes {
            return true;
        }
        let (id, peer) = (link.id, link.stream.peer().clone());
        let reason = match link.stream.shake() {
            ReadOutcome::Failed(error) => error.to_string(),
            ReadOutcome::Closed => "it closed the connection".to_owned(),
            ReadOutcome::Bytes(_) | ReadOutcome::WouldBlock if link.stream.is_handshaking() => {
                return false;
            }
            ReadOutcome::Bytes(_) | ReadOutcome::WouldBlock => {
                link.shakes = false;
                if !matches!(id, LinkId::Inbound(_)) {
                    self.events.push(Event::Connected(id));
                }
                return true;
            }
        };
        self.refuse(peer, &reason);
        self.fail(token);
        false
    }

    /// Says why a node is not spoken with, at most once a minute: it is tried all the time.
    fn refuse(&mut self, peer: PeerAddr, reason: &str) {
        const LOG_EVERY: Duration = Duration::from_secs(60);
        if self.refused.is_none_or(|at| at.elapsed() > LOG_EVERY) {
            self.refused = Some(Instant::now());
            warning(&format!(
                "No encrypted link of the cluster bus with {peer}: {reason}. Further ones are not logged for a minute."
            ));
        }
    }

    /// Closes links whose peers do not get through the handshake.
    fn close_silent(&mut self) {
        let is_late = |link: &Link| link.shakes && link.since.elapsed() > HANDSHAKE_MAX;
        let late = self.links.iter().filter(|(_, link)| is_late(link)).map(|(token, _)| *token);
        for token in late.collect::<Vec<_>>() {
            self.fail(token);
        }
    }

    /// A connection that was begun stands now, or has failed.
    fn finish_connecting(&mut self, token: u64) {
        let Some(link) = self.links.get_mut(&token).filter(|link| link.begun) else { return };
        if let Some(mut attempt) = link.attempt.take()
            && let Err(error) = link.stream.take_error()
        {
            attempt.note_failure(&error);
            self.close(attempt.link);
            return self.connect(attempt);
        }
        link.begun = false;
        if link.shakes {
            let interest = Interest::Read;
            if self.reactor.modify(&link.stream, Token(token), interest).is_ok() {
                link.watches = interest;
            }
            self.shake(token);
            return;
        }
        let id = link.id;
        self.events.push(Event::Connected(id));
    }

    fn flush(&mut self, token: u64) {
        let is_open = |link: &&mut Link| !link.begun && !link.shakes;
        let Some(link) = self.links.get_mut(&token).filter(is_open) else { return };
        while let Some(bytes) = link.queue.front() {
            match link.stream.write(bytes) {
                WriteOutcome::Bytes(0) => break,
                WriteOutcome::Bytes(count) => link.queue.advance(count),
                WriteOutcome::Failed(_) => return self.fail(token),
            }
        }
        let (id, waiting) = (link.id, link.queue.len());
        let wanted = if waiting == 0 { Interest::Read } else { Interest::Both };
        if link.watches != wanted && self.reactor.modify(&link.stream, Token(token), wanted).is_ok()
        {
            link.watches = wanted;
        }
        let mut backlogs = self.server.cluster().backlogs.lock();
        match waiting {
            0 => backlogs.remove(&id),
            _ => backlogs.insert(id, waiting),
        };
    }
}

/// The client of an endless script may repeat it on the successor, and no replica could attach beside it.
fn hold_scripts(server: &dyn ClusterHost, core: &Core) {
    let holds = core.has_just_succeeded_a_stall() && !server.replication().replicas.has_successor();
    server.engine().restrictions.set(Restriction::AwaitingReplica, holds);
}

/// Follows another primary, unless it is followed already.
fn follow(server: &dyn ClusterHost, primary: Primary) {
    if server.replication().state().primary.as_ref() == Some(&primary) {
        return;
    }
    server.node().exclusively(|states| roles::follow(server, states, primary, false));
}

fn deliver(
    server: &dyn ClusterHost,
    origin: (NodeId, Option<u64>),
    channel: &[u8],
    message: &[u8],
) {
    server.node().change_messages(|history| {
        history.receive(origin, channel, message, now());
        server.engine().publish(channel, message);
    });
}

fn count_messages(server: &dyn ClusterHost, from: NodeId, base: u64, last: u64) {
    let table = server.cluster().table();
    let has_restarted = server.node().change_messages(|history| {
        history.retain(|id| table.node(id).is_some());
        history.note_count(from, base, last, now())
    });
    // The clients that write to it on lanes need no link from here, whose end would tell.
    if has_restarted {
        server.cluster().losses.note_disconnection(from);
    }
}

fn log(level: LogLevel, line: &str) {
    match level {
        LogLevel::Debug => crate::system::log::line(crate::system::log::Level::Debug, line),
        LogLevel::Verbose => crate::system::log::verbose(line),
        LogLevel::Notice => notice(line),
        LogLevel::Warning => warning(line),
    }
}
