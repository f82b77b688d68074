//! The loops for what a cache is asked most. Hits of GET and CACHE.GET are answered without a view. Other commands on one key
//! take the short path of `dispatch::simple`. Both ask only the client's pass (`dispatch::admission`), and no gate.
//! A loop ends at the first request that needs more, which has not begun then.

mod hot_key;

use std::sync::Arc;

use larder_base::time::Millis;
use larder_commands::omitted::OmittedValue;
use larder_commands::{Flags, cache, string};
use larder_engine::Engine;
use larder_engine::reporting::Ready;
use larder_engine::restrictions::Restriction;
use larder_protocol::reply::Reply;
use larder_store::{DbIndex, FastReads, INLINE_TEXT_MAX, Text};

use super::batch::{Batch, Ordinary};
use super::{TIME_AGE_MAX_NANOS, Worker, gating, large_values};
use crate::client::connection::Client;
use crate::client::session::{PortRole, Session, Via};
use crate::dispatch::admission::{OneKey, Pass};
use crate::dispatch::audit::Audit;
use crate::dispatch::recorder::{CommandRecorder, CompletedCommand};
use crate::dispatch::simple::SimpleRun;
use crate::node::client_slots::WorkerState;
use crate::node::worker_messages::WorkerHandle;
use crate::server::Server;
use crate::system::clock::Ticks;
use crate::working_memory::SMALL_BYTES;

/// Requests with more arguments take the usual path.
const ARGS_MAX: usize = 12;

/// The pass of a client, which `cached` remembers. `None` if its requests must take the usual path.
#[inline]
pub(super) fn pass_of(server: &Server, client: &Client, cached: &mut Option<Pass>) -> Option<Pass> {
    // A short path writes its reply at once, so it would overtake the replies that other nodes still owe. Nor can it wait
    // for room for a reply.
    if !client.connection.replies.is_empty() || server.node.ledger.is_short() {
        return None;
    }
    let pass = *cached.get_or_insert_with(|| Pass::issue(server, &client.session));
    pass.is_open().then_some(pass)
}

/// A client's consecutive requests on a short path.
struct Streak<'s> {
    pass: Pass,
    batch: &'s Batch,
    requests: Ordinary<'s>,
    /// The request that runs next, and the first one of another client.
    next: usize,
    end: usize,
    recorder: CommandRecorder<'s>,
    /// When the last command ended.
    clock: Ticks,
    /// How long commands may still run before the worker reads the time of day again.
    nanos_left: u64,
    /// Beyond this length of the output, the worker must check the client's budget for replies.
    output_max: usize,
}

impl Streak<'_> {
    /// Records the command that has just run, whose reply begins at `start`. Returns whether another one may follow.
    #[inline(always)]
    fn finish(
        &mut self,
        session: &mut Session,
        OneKey { entry, args, .. }: OneKey<'_>,
        failed: bool,
        output: &Reply<'_>,
        (start, omitted): (usize, usize),
    ) -> bool {
        let reply = output.written_since(start);
        let ended = Ticks::now();
        let nanos = ended.nanos_since(std::mem::replace(&mut self.clock, ended));
        session.last_command = (entry.command.name, "");
        self.recorder.enter_inlined(
            session,
            &CompletedCommand { entry, args, nanos, failed, reply, omitted },
        );
        self.next += 1;
        if nanos >= self.nanos_left || self.next >= self.end || output.len() > self.output_max {
            return false;
        }
        self.nanos_left -= nanos;
        self.batch.look_ahead(self.recorder.server, self.next);
        true
    }

    #[cold]
    fn finish_large(
        &mut self,
        session: &mut Session,
        request: OneKey<'_>,
        output: &Reply<'_>,
        start: usize,
        value: &OmittedValue,
    ) {
        self.finish(session, request, false, output, (start, value.growth()));
    }
}

impl Worker {
    /// [`Worker::run_short_paths`] for a client of the reader port, which has a pass of its own and counts its reads.
    #[inline(never)]
    pub(super) fn run_short_reads(
        &mut self,
        state: &mut WorkerState,
        client: &mut Client,
        batch: &Batch,
        piece: usize,
        first: usize,
    ) -> usize {
        let pass = Pass::on_port(&self.server, &client.session, PortRole::Reader);
        let next = self.run_short_paths(state, client, batch, piece, first, &mut Some(pass));
        if client.session.via == Via::Forwarding {
            state.stats.reader_local += (next - first) as u64;
        }
        next
    }

    /// Runs the requests of a piece from `first` on for as long as they stay on one short path, and returns the number of the
    /// first that did not run. `pass` caches the verdict of the gates.
    #[inline(always)]
    pub(super) fn run_short_paths(
        &mut self,
        state: &mut WorkerState,
        client: &mut Client,
        batch: &Batch,
        piece: usize,
        first: usize,
        pass: &mut Option<Pass>,
    ) -> usize {
        let (server, now) = (&*self.server, self.now);
        let entry = batch.requests.get(first).and_then(|parsed| parsed.entry);
        let Some(entry) = entry.filter(|entry| entry.is_simple || entry.has_fast_path) else {
            return first;
        };
        let (Some(requests), Some(own)) = (batch.ordinary(piece), batch.pieces.get(piece)) else {
            return first;
        };
        let Some(pass) = pass_of(server, client, pass) else { return first };
        let WorkerState { stats, commands, .. } = state;
        let mut streak = Streak {
            pass,
            batch,
            requests,
            next: first,
            end: own.requests.end,
            recorder: CommandRecorder { server, stats, commands, now },
            clock: self.clock,
            nanos_left: TIME_AGE_MAX_NANOS.saturating_sub(self.clock.nanos_since(self.timed)),
            output_max: client.session.out.len() + SMALL_BYTES,
        };
        // With the output taken out, a reply can borrow it while the session is read and changed.
        let mut out = std::mem::take(&mut client.session.out);
        let large = match entry.has_fast_path {
            true if batch.has_hot_key() => hot_key::run(&mut streak, &mut client.session, &mut out),
            true => run_gets(&mut streak, &mut client.session, &mut out),
            false => None,
        };
        if streak.next == first && entry.is_simple {
            let run = &mut SimpleRun::begin(
                server,
                &mut client.session,
                pass,
                &mut out,
                &mut self.rng,
                now,
            );
            run_simple(&mut streak, client, run, &mut self.ready, self.number);
        }
        client.session.out = out;
        let next;
        (next, self.clock) = (streak.next, streak.clock);
        if let Some(value) = large {
            large_values::send(server, client, stats, std::slice::from_ref(&value));
            self.clock = Ticks::now();
        }
        if !self.ready.is_empty() {
            server.node.serve_ready(&mut self.ready, now, stats, &mut self.rng);
            // Serving other clients is no part of the next command's time.
            self.clock = Ticks::now();
        }
        next
    }
}

/// Answers hits of GET and CACHE.GET. It stops after a large value, and returns the value instead of copying it.
#[inline(never)]
fn run_gets(
    streak: &mut Streak<'_>,
    session: &mut Session,
    out: &mut Vec<u8>,
) -> Option<Box<OmittedValue>> {
    let (server, batch, now) = (streak.recorder.server, streak.batch, streak.recorder.now);
    let reads =
        server.node.engine.keyspace.fast_reads(&server.node.engine.settings, session.db, now);
    let mut room = [&b""[..]; ARGS_MAX];
    let (mut reply, mut large) = (Reply::new(out, session.version), None);
    while let Some(parsed) = batch.requests.get(streak.next)
        && let Some((entry, at)) = parsed.of_one_key().filter(|(entry, _)| entry.has_fast_path)
        && let Some(args) = streak.requests.args(parsed, &mut room)
    {
        let (request, start) = (OneKey { entry, args, at }, reply.len());
        if !streak.pass.admits(server, session, request, now)
            || !read_hit(
                &server.node.engine,
                &reads,
                session.db,
                request,
                now,
                &mut reply,
                &mut large,
            )
        {
            break;
        }
        if cfg!(debug_assertions) && large.is_some() {
            Audit { server, session, request, now }.check_gates();
        } else if cfg!(debug_assertions) {
            let read_again = || {
                let mut out = Vec::new();
                let reply = &mut Reply::new(&mut out, session.version);
                read_hit(&server.node.engine, &reads, session.db, request, now, reply, &mut None)
                    .then_some(out)
            };
            let audit = Audit { server, session, request, now };
            audit.check_read(reply.written_since(start), |reply| reply, read_again);
        }
        gating::note_read(server, session, at);
        streak.recorder.stats.hits += 1;
        if entry.command.flags.has(Flags::WRITE) {
            streak.recorder.stats.cache_loads_saved += 1;
        }
        if let Some(value) = &large {
            streak.finish_large(session, request, &reply, start, value);
            break;
        }
        if !streak.finish(session, request, false, &reply, (start, 0)) {
            break;
        }
    }
    large
}

/// Answers one hit, and puts a large value into `large`. Returns false if there is more to the request: then nothing has happened.
#[inline(always)]
fn read_hit(
    engine: &Engine,
    reads: &FastReads<'_>,
    db: DbIndex,
    OneKey { entry, args, at }: OneKey<'_>,
    now: Millis,
    reply: &mut Reply<'_>,
    large: &mut Option<Box<OmittedValue>>,
) -> bool {
    let see = |text: Text<'_>, shared: Option<&Arc<Vec<u8>>>| {
        if !entry.command.flags.has(Flags::WRITE) {
            match shared {
                Some(value) if value.len() > INLINE_TEXT_MAX => {
                    *large = Some(omit(reply, value, value.len()))
                }
                _ => string::answer(reply, text),
            }
            return true;
        }
        // A write command on a shared key is the engine's business, even where it would change nothing.
        let is_shared = engine.restrictions.has(Restriction::Region)
            && engine.regions.is_shared(db, args.at(1));
        let write_value = move |reply: &mut Reply<'_>, value: &[u8]| match shared {
            Some(stored) if value.len() > INLINE_TEXT_MAX => {
                *large = Some(omit(reply, stored, value.len()))
            }
            _ => reply.bulk(value),
        };
        let place = cache::Place { keyspace: &engine.keyspace, db, slot: at.slot };
        !is_shared && cache::answer_hit(reply, args, text, place, now, write_value)
    };
    reads.get(at, args.at(1), see) == Some(true)
}

/// Boxed, the value takes only one register in the loop of GET.
#[cold]
#[inline(never)]
#[expect(clippy::unnecessary_box_returns, reason = "the allocation must stay out of that loop")]
fn omit(reply: &mut Reply<'_>, stored: &Arc<Vec<u8>>, len: usize) -> Box<OmittedValue> {
    Box::new(OmittedValue::write(reply, stored, len))
}

/// Runs simple commands, up to the next GET. `worker` is the number of this worker.
#[inline(never)]
fn run_simple(
    streak: &mut Streak<'_>,
    client: &mut Client,
    run: &mut SimpleRun<'_>,
    ready: &mut Vec<Ready>,
    worker: usize,
) {
    let (server, batch, first) = (streak.recorder.server, streak.batch, streak.next);
    let (own, mut room) = (server.node.workers.get(worker), [&b""[..]; ARGS_MAX]);
    let mut dependencies = gating::OfStreak::begin(server);
    while let Some(parsed) = batch.requests.get(streak.next)
        && let Some((entry, at)) = parsed.of_one_key().filter(|(entry, _)| entry.is_simple)
        && (!entry.has_fast_path || streak.next == first)
        && let Some(args) = streak.requests.args(parsed, &mut room)
    {
        let start = run.output().len();
        let (session, request) = (&mut client.session, OneKey { entry, args, at });
        let Some(failed) = run.run(session, request, streak.recorder.stats, ready) else { break };
        let output = run.output();
        let may_go_on = streak.finish(session, request, failed, output, (start, 0));
        dependencies.add(server, session, request);
        if !may_go_on || !ready.is_empty() || own.is_some_and(WorkerHandle::has_much_to_tell) {
            break;
        }
    }
    dependencies.end(server, &mut client.session);
}
