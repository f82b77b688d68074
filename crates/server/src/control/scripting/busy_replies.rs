//! Serves the connections that a slow script holds up: those of a worker without a stand-in, or of all while it has the server to itself.
//! They are told that the server is busy, and may end the script. So is who asks for its slots, or for what needs the server to itself.
//! Nothing here touches data, so no reply has to wait for a disk.

use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::bytes::Exactly;
use larder_base::limits::KIB;
use larder_commands::rules::{Forwarding, Special};
use larder_commands::{Args, CommandError};
use larder_engine::registry::Entry;
use larder_engine::request::OwnedArgs;
use larder_net::ReadOutcome;
use larder_protocol::Reply;
use larder_protocol::request::{ArgRange, RequestLimits, RequestParser, Step};

use crate::client::connection::Client;
use crate::client::session::{ReplyMode, Role, Session};
use crate::client::trunk::{Multiplexed, Trunk};
use crate::dispatch::runner::Scratch;
use crate::dispatch::runner::{Call, ControlTable, ReadAhead};
use crate::dispatch::{gates, queue};
use crate::durability::gate::Passage;
use crate::node::client_slots::ClientSlot;
use crate::node::slow_scripts::{BUSY_WITH_SCRIPT, SlowScript};
use crate::node::worker_messages::WorkerMessage;
use crate::request::Request;
use crate::server::shutdown_state::ShutdownOptions;
use crate::server::{Server, shutdown};
use crate::system::clock::{Instant, now};

/// Between two rounds over the connections, at least.
const REST: Duration = Duration::from_millis(5);
/// At most, because a pause of the process makes a round seem long.
const REST_MAX: Duration = Duration::from_secs(1);
/// The script gets so many times as long as a round takes.
const SHARE: u32 = 10;
/// How long the first worker may be busy before its new connections are let in here.
const STANDSTILL_MS: i64 = 500;
/// Bytes that are read of a connection at once, and that it may have sent without a whole request among them.
const READ_MAX: usize = 16 * KIB;
const INPUT_MAX: usize = 1024 * KIB;

/// Answers the connections that a slow script holds up.
pub(super) struct BusyReplies {
    next: Instant,
    /// Connections that came meanwhile.
    arrived: Vec<Client>,
    /// Streams that were opened meanwhile, each with the worker of its trunk.
    streams: Vec<(usize, Client)>,
}

impl BusyReplies {
    pub(super) fn new() -> BusyReplies {
        BusyReplies { next: Instant::now(), arrived: Vec::new(), streams: Vec::new() }
    }

    /// Serves everybody once, if it is time.
    pub(super) fn serve(&mut self, call: &mut Call<'_, '_, '_>, script: &SlowScript) {
        let begun = Instant::now();
        if begun < self.next {
            return;
        }
        let (server, own) = (call.runner.server, call.runner.worker);
        let (batch, controls) = (call.runner.read_ahead, call.runner.controls);
        let responder = |worker| Responder {
            server,
            worker,
            busy: script.busy(),
            batch: batch.filter(|_| worker == own),
            controls,
        };
        for (worker, state) in call.others.iter_mut().flat_map(|all| all.iter_mut()).enumerate() {
            responder(worker).serve_all(&mut state.clients, &mut self.streams);
        }
        let holds_up = call.runner.neighbours.as_mut().is_none_or(|neighbours| {
            neighbours.visit_held_up(&mut |all| responder(own).serve_all(all, &mut self.streams))
        });
        // The first worker, which accepts, may be in a command that cannot wait aside for the script.
        let long_ago = now().saturating_add(-STANDSTILL_MS);
        let stands_still =
            server.node.workers.first().is_some_and(|first| first.is_busy_since(long_ago));
        if call.others.is_some() || (holds_up && own == 0) || stands_still {
            // Another worker serves new connections as ever.
            let width = server.spread.width();
            let is_free = call.others.is_none() && width > 1;
            self.accept(server, own, is_free.then_some((own + 1) % width));
        }
        if let Some(handle) = server.node.workers.get(own).filter(|_| holds_up) {
            let mut inbox = Vec::new();
            let is_new = |mail: &WorkerMessage| matches!(mail, WorkerMessage::Accepted(..));
            handle.mailbox.drain_if(&mut inbox, is_new);
            for mail in inbox {
                if let WorkerMessage::Accepted(stream, admitted) = mail {
                    self.arrived.push(server.client_of(stream, admitted, now()));
                }
            }
        }
        for client in self.arrived.iter_mut().chain(self.streams.iter_mut().map(|(_, it)| it)) {
            responder(own).serve(client, 0);
        }
        self.next = Instant::now() + (begun.elapsed() * SHARE).clamp(REST, REST_MAX);
    }

    fn accept(&mut self, server: &Server, own: usize, to: Option<usize>) {
        for bound in server.listeners.all().iter_mut() {
            while let Ok(stream) = bound.listener.accept() {
                let Some(admitted) = server.admit(&stream, bound.service) else { continue };
                match to {
                    Some(worker) => server.assign(stream, admitted, worker),
                    None if stream.is_tls() => server.assign(stream, admitted, own),
                    None => self.arrived.push(server.client_of(stream, admitted, now())),
                }
            }
        }
        if to.is_some() {
            server.node.wake_all();
        }
    }

    /// The script is over: the new connections belong to its worker from now on.
    pub(super) fn end(self, server: &Server, worker: usize) {
        let arrived = self.arrived.into_iter().map(|client| (worker, client));
        for (worker, client) in arrived.chain(self.streams) {
            server.node.post(worker, WorkerMessage::Attended(Box::new(client)));
        }
    }
}

/// Answers the pings on the trunks that a long script holds up. Their nodes would otherwise give up the script and all that waits.
pub(super) fn answer_pings(call: &mut Call<'_, '_, '_>) {
    let mut visit = |client_slots: &mut [ClientSlot]| {
        for client in client_slots.iter().filter_map(|it| it.client.as_ref()) {
            if let Some(Multiplexed::Trunk(trunk)) = &client.connection.multiplexed {
                exchange_frames(trunk);
            }
        }
    };
    for state in call.others.iter_mut().flat_map(|all| all.iter_mut()) {
        visit(&mut state.clients);
    }
    if let Some(neighbours) = &mut call.runner.neighbours {
        neighbours.visit_held_up(&mut visit);
    }
}

fn exchange_frames(trunk: &Trunk) {
    // The worker finds a broken socket itself, but would not find a broken frame again.
    if trunk.receive(&mut [0; READ_MAX], now()).and_then(|()| trunk.flush()).is_err() {
        trunk.close();
    }
}

/// Answers a request that has to wait while a slow script runs on another thread; false if none does.
pub fn answer_beside_script(
    server: &Server,
    controls: &'static ControlTable,
    worker: usize,
    client: &mut Client,
    token: u64,
    args: Args<'_>,
) -> bool {
    let abandons = || abandons_long_work(server, &client.session, args).then_some(BUSY_WITH_SCRIPT);
    let Some(busy) = server.node.scripts.slow.busy().or_else(abandons) else { return false };
    if let Some(meter) = client.session.meter_mut() {
        // It passes the gates a second time.
        meter.refund();
    }
    Responder { server, worker, busy, batch: None, controls }.answer(client, token, args);
    true
}

/// Whether a request is a SHUTDOWN NOSAVE that should not wait for long work. Work that ends at once leaves time for an orderly shutdown.
fn abandons_long_work(server: &Server, session: &Session, args: Args<'_>) -> bool {
    const GRACE: Duration = Duration::from_millis(100);
    let shuts_down = |entry: Entry| {
        entry.command.rules.has(Special::ShutsDown) && is_served(session, entry, args)
    };
    server.node.engine.registry.find(args.at(0)).is_some_and(shuts_down)
        && server
            .node
            .scheduler
            .rules()
            .running()
            .first()
            .is_some_and(|it| it.since.elapsed() >= GRACE)
}

/// Where the connections of one worker are served meanwhile.
struct Responder<'s> {
    server: &'s Server,
    worker: usize,
    busy: CommandError,
    /// What its worker has read already, if that runs the script.
    batch: Option<&'s dyn ReadAhead>,
    controls: &'static ControlTable,
}

impl Responder<'_> {
    fn serve_all(&self, client_slots: &mut [ClientSlot], streams: &mut Vec<(usize, Client)>) {
        for (at, client_slot) in client_slots.iter_mut().enumerate() {
            let token = u64::from(client_slot.generation()) << 32 | at as u64;
            let Some(client) = &mut client_slot.client else { continue };
            let Some(Multiplexed::Trunk(trunk)) = &client.connection.multiplexed else {
                self.serve(client, token);
                continue;
            };
            exchange_frames(trunk);
            while let Some(stream) = trunk.accept() {
                let client = self.server.client_of_stream(client, stream, now());
                streams.extend(client.map(|client| (self.worker, client)));
            }
        }
    }

    /// Answers the requests of a connection that were read with the script; whether nothing else waits before what it sends now.
    fn answer_batch(&self, client: &mut Client, token: u64) -> bool {
        let found = self.batch.and_then(|batch| Some((batch, batch.piece_of(token)?)));
        let Some((batch, (piece, requests, is_whole))) = found else { return false };
        while client.connection.answered < requests.len() && !client.session.is_closing() {
            let request = requests.start + client.connection.answered;
            batch.visit_args(piece, request, &mut |args| self.answer(client, token, args));
            client.connection.answered += 1;
        }
        is_whole && !client.session.is_closing()
    }

    /// Answers what a connection sends now. One that has sent more before, which has yet to run, waits for its turn.
    fn serve(&self, client: &mut Client, token: u64) {
        let waits = client.session.waiting.is_some()
            || client.connection.is_held()
            || !client.connection.replies.is_empty()
            || client.connection.flow.awaits_commit();
        let has_sent = client.connection.flow.is_ready()
            || client.connection.flow.is_behind()
            || client.connection.codec.is_mid_request();
        let ends = client.session.is_gone()
            || client.session.is_closing()
            || client.connection.is_peer_gone()
            || client.connection.has_ended();
        let follows =
            client.connection.departs.is_some() || client.session.replication.role != Role::Client;
        // memcached's protocols have no word for BUSY, so their clients wait.
        if waits
            || has_sent
            || ends
            || follows
            || client.connection.codec.is_memcached()
            || !self.send(client)
        {
            return;
        }
        if client.connection.flow.is_running() {
            let goes_on = self.answer_batch(client, token);
            if !self.send(client) || !goes_on {
                return;
            }
        }
        let mut bytes = [0; READ_MAX];
        let ReadOutcome::Bytes(count) = client.connection.read(&mut bytes) else { return };
        client.session.totals.received += count as u64;
        client.session.active = now();
        client.connection.input.add(bytes.exactly(..count));
        self.answer_all(client, token);
        self.send(client);
        if client.session.is_closing() && token != 0 {
            self.server.node.post(self.worker, WorkerMessage::Close(token));
        }
    }

    /// Sends what a connection is owed; false if something is left. What data commands answered before may have to wait for the disk.
    fn send(&self, client: &mut Client) -> bool {
        if client.session.unsent() == 0 {
            return true;
        }
        self.server.secure_journal();
        let is_safe = self.server.durability.gate.passage(client.session.delivery.depends, now())
            == Passage::Open;
        if !is_safe || client.session.delivery.overflown || client.session.delivery.wrote {
            return false;
        }
        client.send_output(&self.server.node.ledger).is_ok() && client.session.unsent() == 0
    }

    /// Answers all whole requests that a connection has sent.
    fn answer_all(&self, client: &mut Client, token: u64) {
        let limits = RequestLimits {
            max_bulk: self.server.node.engine.settings.text_max,
            auth_required: !client.session.login.authenticated,
            ..RequestLimits::default()
        };
        let mut parser = RequestParser::default();
        client.connection.codec.resp().parser = RequestParser::default();
        let mut places: Vec<ArgRange> = Vec::new();
        while !client.session.is_closing() {
            let (used, text): (usize, &[u8]) =
                match parser.next(&client.connection.input, &limits, &mut places) {
                    Ok(Step::Request { consumed }) => (consumed, &client.connection.input),
                    Ok(Step::Inline { consumed }) => (consumed, parser.inline_text()),
                    Ok(Step::Incomplete { .. }) if client.connection.input.len() <= INPUT_MAX => {
                        return;
                    }
                    Ok(Step::Incomplete { .. }) => return client.session.close(),
                    Err(error) => {
                        let mut reply = Reply::new(&mut client.session.out, client.session.version);
                        reply.error_bytes(&error.reply_text());
                        return client.session.close();
                    }
                };
            let request: OwnedArgs = places.iter().map(|place| place.of(text).to_vec()).collect();
            client.connection.input.pass(used);
            let slices: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
            if !slices.is_empty() {
                self.answer(client, token, Args::new(&slices));
            }
        }
    }

    fn answer(&self, client: &mut Client, token: u64, args: Args<'_>) {
        if client.intercept(args) {
            return;
        }
        let (server, start) = (self.server, client.session.out.len());
        let reply_mode = client.session.modes.reply_mode;
        let entry = server.node.engine.registry.find(args.at(0));
        let done = gates::recognize(&client.session, entry, args).and_then(|entry| {
            let request = Request::resolve(&server.node.engine.keyspace, entry, args, None);
            let mut scratch = Scratch::new(client.session.id);
            let mut runner =
                scratch.runner(server, self.worker, self.controls, Some(&mut client.connection));
            runner.admit_beside_script(&mut client.session, token, &request, &self.busy)?;
            if entry.command.rules.forwarding == Forwarding::Watch && client.session.multi.is_none()
            {
                // The script may change the keys. After an error, a pipelined transaction would run without its guard.
                let session = &mut client.session;
                session.watches.changed.get_or_insert_default().store(true, Ordering::Release);
                Reply::new(&mut session.out, session.version).ok();
                return Ok(());
            }
            if !is_served(&client.session, entry, args) {
                server.node.scripts.slow.note_refusal();
                return Err(self.busy.clone());
            }
            self.run(&mut Call::new(&mut runner, &mut client.session, token, None), entry, args)
        });
        if let Err(mut fault) = done {
            if entry.is_some_and(|entry| entry.is_exec) && client.session.multi.is_some() {
                fault = queue::abort(server, &mut client.session, &fault);
            } else if let Some(multi) = &mut client.session.multi {
                multi.broken = true;
            }
            server.count_error(&String::from_utf8_lossy(fault.as_bytes()));
            client.session.out.truncate(start);
            Reply::new(&mut client.session.out, client.session.version)
                .error_bytes(fault.as_bytes());
        }
        if reply_mode != ReplyMode::On {
            client.session.out.truncate(start);
        }
        if client.session.modes.reply_mode == ReplyMode::SkipNext {
            client.session.modes.reply_mode = ReplyMode::On;
        }
    }

    fn run(
        &self,
        call: &mut Call<'_, '_, '_>,
        entry: Entry,
        args: Args<'_>,
    ) -> Result<(), CommandError> {
        if entry.command.rules.has(Special::ShutsDown) {
            crate::system::log::notice("User requested shutdown while a long request runs...");
            self.server.node.scheduler.is_abandoned.store(true, Ordering::Release);
            let wish = ShutdownOptions::of(|word| matches!(word, "nosave" | "now" | "force"));
            return shutdown::ask(self.server, wish, 0)
                .map_err(|_| CommandError::text(shutdown::REFUSAL));
        }
        self.controls
            .of(entry)
            .map_or(Ok(()), |control| crate::dispatch::subcommands::run(call, control, args))
    }
}

/// Whether a request is served while a script runs: it ends that, or tells who the client is. None of them takes a slot.
fn is_served(session: &Session, entry: Entry, args: Args<'_>) -> bool {
    let rules = &entry.command.row(args).rules;
    if session.multi.is_some() && !rules.has(Special::NotQueued) {
        return false;
    }
    rules.has(Special::BesideScript)
        || rules.has(Special::ShutsDown) && args.len() == 2 && args.is(1, "NOSAVE")
}
