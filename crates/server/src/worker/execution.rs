//! Running a turn's requests in order, and what becomes of their connections. It knows no command.

use std::ops::Range;
use std::sync::Arc;

use larder_commands::rules::Special;
use larder_commands::{Args, Flags};
use larder_engine::registry::Entry;
use larder_protocol::reply::Reply;
use larder_protocol::request::RequestParser;
use parking_lot::MutexGuard;

use super::batch::{Batch, Parsed};
use super::gating::{self, Before};
use super::serving::{Ran, Requests};
use super::{Worker, independent, large_values};
use crate::client::codec;
use crate::client::connection::Client;
use crate::client::connection::Connection;
use crate::client::flow::Peer;
use crate::client::flow::Wait;
use crate::client::session::{Place, PortRole, Session, Via};
use crate::control::scripting::busy_replies::answer_beside_script;
use crate::dispatch::admission::Pass;
use crate::dispatch::outcome::{Outcome, Retry};
use crate::dispatch::runner::CommandRunner;
use crate::forwarding::may_change_subscriptions;
use crate::node::client_slots::WorkerState;
use crate::scheduler::queues::Resource;
use crate::server::Server;
use crate::server::leaving::Reason;
use crate::system::clock::Ticks;
use crate::working_memory::charge::Need;

/// How far a connection's input has run in one go.
#[derive(Clone, Copy, Default)]
pub(super) struct Advance {
    /// At least one request has run.
    pub has_run: bool,
    /// Why the next one could not.
    pub wait: Option<Wait>,
    /// How many decoded requests are left.
    pub left: usize,
    /// Whole requests may be left.
    pub has_more: bool,
}

/// The state before a request.
#[derive(Clone, Copy)]
pub(super) struct Start {
    before: Before,
    /// Where its reply begins in the session's output.
    reply: usize,
}

/// The requests of a RESP connection, which the batch has parsed.
struct Resp<'b> {
    batch: &'b Batch,
    piece: usize,
    range: Range<usize>,
    next: usize,
}

impl Requests for Resp<'_> {
    #[inline(always)]
    fn has_next(&mut self, _: &Server, _: &mut Client) -> bool {
        self.next < self.range.end
    }

    #[inline(always)]
    fn count(&self) -> usize {
        self.next - self.range.start
    }

    fn last_entry(&self) -> Option<Entry> {
        self.batch.requests.get(self.next.checked_sub(1)?)?.entry
    }

    #[inline(always)]
    fn run_short(
        &mut self,
        worker: &mut Worker,
        state: &mut WorkerState,
        client: &mut Client,
        pass: &mut Option<Pass>,
    ) -> bool {
        let Resp { batch, piece, next: first, .. } = *self;
        batch.look_ahead(&worker.server, first);
        self.next = worker.run_short_paths(state, client, batch, piece, first, pass);
        if self.next == first && client.session.port == PortRole::Reader {
            self.next = worker.run_short_reads(state, client, batch, piece, first);
        }
        if client.session.via == Via::Forwarding {
            state.stats.unforwarded += (self.next - first) as u64;
        }
        self.next > first
    }

    #[inline(always)]
    fn dispatch(
        &mut self,
        worker: &mut Worker,
        state: &mut MutexGuard<'_, WorkerState>,
        mut client: Box<Client>,
        token: u64,
    ) -> Option<(Box<Client>, Ran)> {
        let Resp { batch, piece, next, .. } = *self;
        client.session.running.offered = batch.long(piece).cloned();
        client.session.running.place = Place::EventLoop;
        let (mut client, ran) = batch.with_args(piece, next, |parsed, args| {
            if parsed.entry.is_some_and(|entry| entry.command.rules.has(Special::OmitsValues)) {
                large_values::allow_omitting(&worker.server, &mut client);
            }
            worker.run_one(state, client, token, (parsed, batch), args)
        })??;
        if client.session.running.omitted.is_allowed {
            let values = std::mem::take(&mut client.session.running.omitted).values;
            if !values.is_empty() {
                large_values::send(&worker.server, &mut client, &mut state.stats, &values);
                worker.clock = Ticks::now();
            }
        }
        (client.session.running.offered, client.session.running.place) = (None, Place::Fixed);
        worker.heavy += batch.weight(piece, next);
        self.next += usize::from(ran.has_begun());
        Some((client, ran))
    }
}

impl Worker {
    /// Runs everything that was parsed.
    pub(super) fn execute(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        if self.batch.pieces.is_empty() {
            return;
        }
        let mut batch = std::mem::replace(&mut self.batch, Batch::empty());
        let begun = Ticks::now();
        self.clock = begun;
        for piece in 0..batch.pieces.len() {
            self.run_piece(state, &mut batch, piece);
            if std::mem::take(&mut self.long_scripts.is_back) {
                self.take_messages(state);
                break;
            }
        }
        // The last command's end is the end of all.
        state.stats.command_nanos += self.clock.nanos_since(begun);
        batch.clear();
        self.batch = batch;
    }

    /// Runs what one connection has sent, until something stops it.
    fn run_piece(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        batch: &mut Batch,
        number: usize,
    ) {
        let Some(piece) = batch.pieces.get(number) else { return };
        let (token, range) = (piece.token, piece.requests.clone());
        // It may have been closed by a command of another connection.
        let Some(mut client) = state.take(token) else { return };
        if client.session.out.capacity() == 0 {
            client.session.out = self.spare_out.pop().unwrap_or_default();
        }
        if client.connection.codec.is_memcached() {
            return self.run_memcached(state, (batch, number), client, token);
        }
        let next = range.start + std::mem::take(&mut client.connection.answered);
        let mut requests = Resp { batch, piece: number, range, next };
        let may_be_independent = self.may_be_independent(&client);
        let Some((mut client, last)) = self.run_requests(state, client, token, &mut requests)
        else {
            return;
        };
        let done = requests.next;
        if last == Ran::Long {
            let batch = batch.detach(number, done, &mut client);
            return self.start_long_request(state, (client, token), batch);
        }
        if may_be_independent {
            let seen = independent::seen_by(&self.server, batch, number, next..done);
            self.note_independent(&client, token, seen);
        }
        self.finish_piece(state, (batch, number), client, done, last.wait());
    }

    /// Gives a connection its input back from the request `done` on, which may have to `wait`, and says when it goes on.
    #[inline(always)]
    pub(super) fn finish_piece(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        (batch, number): (&mut Batch, usize),
        mut client: Box<Client>,
        done: usize,
        wait: Option<Wait>,
    ) {
        let Some(piece) = batch.pieces.get(number) else { unreachable!("the piece has just run") };
        let (token, requests) = (piece.token, piece.requests.clone());
        let (mut used, failure, mut more) = (piece.used, piece.failure, piece.more);
        // Bytes that are no request are answered when their turn comes, like one.
        let early =
            failure.is_some() && (client.session.is_closing() || client.session.waiting.is_some());
        if done < requests.end || early {
            // What follows is parsed again later.
            more = true;
            used = batch.end_of(requests.start..done);
            client.connection.codec.resp().parser = RequestParser::default();
        } else if let Some(error) = failure {
            Reply::new(&mut client.session.out, client.session.version)
                .error_bytes(&error.reply_text());
            client.session.close();
        }
        if wait.is_some() && client.session.must_park() {
            self.read_ahead(&mut client.session, batch, number, done + 1..requests.end);
        }
        batch.give_back(&self.server.node.ledger, number, &mut client, used);
        let advance = Advance {
            has_run: done > requests.start,
            wait,
            left: requests.end - done,
            has_more: more,
        };
        self.end_piece(state, client, token, advance);
    }

    /// Puts a connection back whose requests of this turn have run.
    #[inline]
    pub(super) fn end_piece(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        mut client: Box<Client>,
        token: u64,
        advance: Advance,
    ) {
        self.plan_next(&mut client, token, advance);
        self.greet(&mut client);
        let full = self.limits.input_exceeded(&client, client.connection.input.len());
        let follows = client.connection.departs.is_some();
        let holds_memory = client.has_uncharged_memory();
        state.put_back(token, client);
        if follows {
            self.hand_over(state, token);
        } else if full {
            self.close_for(state, token, Reason::Input);
        } else {
            self.queues.dirty.push(token);
            if holds_memory {
                self.limit_output(state, token);
            }
        }
    }

    /// Decides when a connection goes on with the rest of its input.
    #[inline(always)]
    fn plan_next(&mut self, client: &mut Client, token: u64, advance: Advance) {
        client.connection.flow.become_idle();
        if advance.has_run {
            self.unpark(client, token);
            if !matches!(advance.wait, Some(Wait::Output)) {
                client.connection.charge.end_reply_grant();
            }
        }
        if let Some(waiter) = &client.session.waiting {
            self.timers.start(waiter, token);
        } else if advance.has_more {
            self.plan_rest(client, token, advance);
        }
        let flow = &client.connection.flow;
        if let Some(claim) = &mut client.session.running.claim {
            // From now on only its reads put the wake-up off.
            claim.waiter = None;
            if flow.is_reading() || flow.wait() == Some(Wait::Pause) {
                claim.forget_ahead();
            }
        }
        if flow.peer() != Peer::Present {
            self.review_departure(client, token);
        }
    }

    #[inline(never)]
    fn plan_rest(&mut self, client: &mut Client, token: u64, advance: Advance) {
        let Client { connection, session } = &*client;
        if let Some(wait) = advance.wait.filter(|wait| *wait != Wait::Output) {
            let wait = if session.must_park() { Wait::Storage } else { wait };
            self.suspend(client, token, wait, advance.left);
        } else if connection.input.is_empty()
            || session.is_closing()
            || connection.departs.is_some()
        {
            self.unpark(client, token);
        } else if !client.takes_replies(&self.server.node.ledger) {
            self.unpark(client, token);
            client.connection.flow.suspend(Wait::Output);
        } else if client.connection.flow.wake() {
            match advance.has_run {
                true => self.leave_over(token),
                false => self.queues.first.push(token),
            }
        }
    }

    /// Lends this worker's state to a command of this connection.
    #[inline(always)]
    pub(super) fn runner<'w>(
        &'w mut self,
        state: &'w mut WorkerState,
        connection: &'w mut Connection,
    ) -> CommandRunner<'w> {
        CommandRunner {
            server: &self.server,
            worker: self.number,
            now: self.now,
            rng: &mut self.rng,
            stats: &mut state.stats,
            commands: &mut state.commands,
            ready: &mut self.ready,
            clock: &mut self.clock,
            neighbours: None,
            read_ahead: None,
            connection: Some(connection),
            controls: self.controls,
        }
    }

    /// Runs one request of a connection, which comes back unless it was closed.
    #[inline]
    pub(super) fn run_one(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        mut client: Box<Client>,
        token: u64,
        (parsed, batch): (&Parsed, &Batch),
        args: Args<'_>,
    ) -> Option<(Box<Client>, Ran)> {
        client.connection.charge.is_stale = true;
        match self.server.node.ledger.is_short() {
            true => self.run_sparingly(state, client, token, (parsed, batch), args),
            false => self.dispatch_one(state, client, token, (parsed, batch), args),
        }
    }

    /// The same, whatever room there is for its reply.
    #[inline]
    pub(super) fn dispatch_one(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        mut client: Box<Client>,
        token: u64,
        (parsed, batch): (&Parsed, &Batch),
        args: Args<'_>,
    ) -> Option<(Box<Client>, Ran)> {
        if client.intercept(args) {
            return Some((client, Ran::Here));
        }
        let pending = &client.connection.replies;
        if !pending.is_empty()
            && self.forwarder.must_wait(&self.server, &client, (parsed.entry, parsed.at), args)
        {
            return Some((client, Ran::Held(Wait::Forwarded)));
        }
        let start = self.start_of(&client);
        let runs_scripts = |entry: Entry| match &client.session.multi {
            Some(multi) => entry.is_exec && multi.plan.has_scripts,
            None => entry.runs_scripts,
        };
        let outcome = if let Some(entry) = parsed.entry.filter(|entry| runs_scripts(*entry)) {
            if client.session.is_lane && self.lacks_script(entry, args) {
                super::lanes::halt(&mut client);
                return Some((client, Ran::Forwarded));
            }
            self.run_script(state, (&mut client, token), (parsed, batch), args)
        } else {
            let mut runner = self.runner(state, &mut client.connection);
            let outcome = runner.run(&mut client.session, token, parsed.entry, args, parsed.at);
            // It may have waited for its keys: the next one comes no earlier.
            self.now = runner.now.max(self.now);
            outcome
        };
        self.conclude(state, (client, token), (parsed, batch), args, (outcome, start))
    }

    #[inline]
    pub(super) fn start_of(&self, client: &Client) -> Start {
        Start { before: Before::now(&self.server), reply: client.session.out.len() }
    }

    /// Does what follows from the outcome of a request.
    #[inline(always)]
    pub(super) fn conclude(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        (mut client, token): (Box<Client>, u64),
        (parsed, batch): (&Parsed, &Batch),
        args: Args<'_>,
        (outcome, Start { before, reply: start }): (Outcome, Start),
    ) -> Option<(Box<Client>, Ran)> {
        // A refusal shows no data, and must leave even while the commit gate is shut.
        let is_refused = matches!(outcome, Outcome::Refused(_) | Outcome::Elsewhere(_));
        if let Some(retry) = answer(&mut client.session, outcome) {
            let ran;
            (client, ran) = self.retry(state, (client, token), (args, batch), retry)?;
            if ran != Ran::Here {
                if let Some(meter) = client.session.meter_mut().filter(|_| ran.wait().is_some()) {
                    meter.refund();
                }
                return Some((client, ran));
            }
        }
        if client.session.via != Via::Direct
            && let Some(entry) = parsed.entry
        {
            state.stats.unforwarded += u64::from(client.session.via == Via::Forwarding);
            state.stats.reader_local +=
                u64::from(!is_refused && is_local_read(&client.session, entry));
            self.follow_up((&mut client, token), (entry, args), start);
        }
        if parsed.entry.is_some_and(|entry| may_change_subscriptions(&client.session, entry)) {
            self.forwarder.note_subscriptions();
        }
        if !is_refused {
            gating::note(&self.server, &mut client, parsed, args, before);
        }
        Some((client, Ran::Here))
    }

    /// Handles a request that has not begun. The connection comes back unless it was closed.
    #[cold]
    fn retry(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        (mut client, token): (Box<Client>, u64),
        (args, batch): (Args<'_>, &Batch),
        mut retry: Retry,
    ) -> Option<(Box<Client>, Ran)> {
        if self.drops_abandoned(&mut client, args, retry) {
            return Some((client, Ran::Here));
        }
        if retry == Retry::Long {
            match self.ask_for_thread(&mut client, args) {
                Ok(()) => return Some((client, Ran::Long)),
                Err(wait) => retry = Retry::After(wait),
            }
        }
        let may_be_busy = match retry {
            // At the first attempt, any short command of another worker may have had the slot.
            Retry::After(Wait::For(_) | Wait::Background | Wait::Throttle) => {
                client.connection.is_held()
            }
            retry => retry == Retry::Exclusive,
        };
        if may_be_busy
            && answer_beside_script(
                &self.server,
                self.controls,
                self.number,
                &mut client,
                token,
                args,
            )
        {
            let running = &mut client.session.running;
            (running.claim, running.unfinished, running.result_bytes) = (None, None, None);
            return Some((client, Ran::Here));
        }
        let ran = match retry {
            Retry::Exclusive => return self.run_exclusive(state, client, token, (args, batch)),
            Retry::Reports => return self.run_with_reports(state, client, token, args),
            Retry::Long => unreachable!("it has a thread or waits"),
            Retry::Forward => {
                client.session.running.unfinished = None;
                self.forward(state, (&mut client, token), args)
            }
            Retry::After(wait) => {
                if wait == Wait::Output {
                    let Some(size) = client.session.running.reply_room.take() else {
                        unreachable!("a reply that was taken back has left its size")
                    };
                    client.connection.charge.ask(&self.server.node.ledger, Need::Reply, size);
                }
                self.clock = Ticks::now();
                Ran::Held(wait)
            }
        };
        Some((client, ran))
    }

    /// Lets everybody leave their batch, runs one command, and goes on. Until its turn comes others run theirs, and see this
    /// connection and what this worker has counted. The request is held if a pause began meanwhile, or long work runs.
    #[cold]
    fn run_exclusive(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        client: Box<Client>,
        token: u64,
        (args, batch): (Args<'_>, &Batch),
    ) -> Option<(Box<Client>, Ran)> {
        let server = Arc::clone(&self.server);
        let mut retry = None;
        state.put_back(token, client);
        let begun = MutexGuard::unlocked(state, || {
            server.node.exclusively_if_soon(|others| {
                let Some(own) = others.get_mut(self.number) else {
                    unreachable!("the exclusive section has every worker's state")
                };
                let Some(mut client) = own.take(token) else { return };
                let mut counts = WorkerState::of_counts(
                    std::mem::take(&mut own.stats),
                    std::mem::take(&mut own.commands),
                );
                // The thread that had the section before may have taken long.
                self.take_time();
                // First evict clients above `maxmemory-clients`, so that this command no longer sees them.
                self.limits.evict(&server, others);
                let mut runner = self.runner(&mut counts, &mut client.connection);
                runner.read_ahead = Some(batch);
                // The client that was told of its end must not see it do anything more.
                if !client.session.is_closing() {
                    let outcome = runner.run_exclusive(&mut client.session, token, args, others);
                    retry = answer(&mut client.session, outcome);
                    debug_assert!(
                        !matches!(retry, Some(Retry::Exclusive | Retry::Reports)),
                        "the exclusive section has every worker's state"
                    );
                }
                let Some(own) = others.get_mut(self.number) else {
                    unreachable!("the exclusive section has every worker's state")
                };
                own.stats.add(&counts.stats);
                own.commands = counts.commands;
                own.put_back(token, client);
            })
        });
        let mut client = state.take(token)?;
        let ran = match retry {
            Some(Retry::Forward) => self.forward(state, (&mut client, token), args),
            None if begun.is_some() => Ran::Here,
            Some(Retry::After(wait)) => Ran::Held(wait),
            _ => Ran::Held(Wait::For(Resource::Exclusive)),
        };
        Some((client, ran))
    }
}

/// Whether a command that has just run on this node counts as a read of the reader port. A transaction counts once.
fn is_local_read(session: &Session, entry: Entry) -> bool {
    session.port == PortRole::Reader
        && session.via == Via::Forwarding
        && session.multi.is_none()
        && (entry.command.flags.has(Flags::READONLY) || entry.runs_scripts || entry.is_exec)
}

/// Writes the answer to a request that dispatch did not run. Returns when to try again, if the request has not begun.
#[inline]
pub(super) fn answer(session: &mut Session, outcome: Outcome) -> Option<Retry> {
    match outcome {
        Outcome::Done | Outcome::Waits => {}
        Outcome::Refused(error) => codec::write_error(session, &error),
        Outcome::Elsewhere(redirect) => codec::write_redirect(session, &redirect),
        Outcome::Retry(retry) => return Some(retry),
    }
    None
}
