//! The loops for what a cache is asked most. Hits of GET and CACHE.GET are answered without a view. Other commands on one key
//! take the short path of `dispatch::simple`. A loop ends at the first request that needs more, which has not begun then.

use larder_base::limits::UNREAD_OWN_BYTES_MAX;
use larder_commands::{Args, Flags, cache, string};
use larder_engine::registry::Entry;
use larder_engine::reporting::Ready;
use larder_engine::restrictions::Restriction;
use larder_protocol::reply::Reply;
use larder_store::keyspace::Located;
use larder_store::{FastReads, Text};

use super::batch::{Batch, Ordinary};
use super::{TIME_AGE_MAX_NANOS, Worker, gating};
use crate::client::connection::Client;
use crate::client::session::Session;
use crate::dispatch::recorder::{CommandRecorder, CompletedCommand};
use crate::dispatch::simple::{self, SimpleRun};
use crate::node::client_slots::WorkerState;
use crate::node::worker_messages::WorkerHandle;
use crate::server::Server;
use crate::system::clock::Ticks;

/// Requests with more arguments take the usual path.
const ARGS_MAX: usize = 12;

/// Whether the short paths are open to a client. See [`simple::is_at_ease`].
pub(super) fn fast_path_allowed(server: &Server, client: &Client) -> bool {
    client.connection.replies.is_empty() && simple::is_at_ease(server, &client.session)
}

/// A client's consecutive requests on a short path.
struct Streak<'s> {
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
    /// Records the command that has just run, and whose reply begins at `start`. Returns whether another one may follow.
    #[inline(always)]
    fn finish(
        &mut self,
        session: &mut Session,
        (entry, args): (Entry, Args<'_>),
        failed: bool,
        (output, start): (&Reply<'_>, usize),
    ) -> bool {
        let ended = Ticks::now();
        let nanos = ended.nanos_since(std::mem::replace(&mut self.clock, ended));
        let reply = output.written_since(start);
        session.last_command = (entry.command.name, "");
        self.recorder
            .enter_inlined(session, &CompletedCommand { entry, args, nanos, failed, reply });
        self.next += 1;
        if nanos >= self.nanos_left || self.next >= self.end || output.len() > self.output_max {
            return false;
        }
        self.nanos_left -= nanos;
        self.batch.look_ahead(self.recorder.server, self.next);
        true
    }
}

impl Worker {
    /// Runs the requests of a piece from `first` on for as long as they stay on one short path, and returns the number of the
    /// first that did not run. `at_ease` remembers [`fast_path_allowed`].
    pub(super) fn run_short_paths(
        &mut self,
        state: &mut WorkerState,
        client: &mut Client,
        batch: &Batch,
        (piece, first): (usize, usize),
        at_ease: &mut Option<bool>,
    ) -> usize {
        let (server, now) = (&*self.server, self.now);
        let entry = batch.requests.get(first).and_then(|parsed| parsed.entry);
        let Some(entry) = entry.filter(|entry| entry.is_simple || entry.has_fast_path) else {
            return first;
        };
        let (Some(requests), Some(own)) = (batch.ordinary(piece), batch.pieces.get(piece)) else {
            return first;
        };
        if !*at_ease.get_or_insert_with(|| fast_path_allowed(server, client)) {
            return first;
        }
        let WorkerState { stats, commands, .. } = state;
        let mut streak = Streak {
            batch,
            requests,
            next: first,
            end: own.requests.end,
            recorder: CommandRecorder { server, stats, commands, now },
            clock: self.clock,
            nanos_left: TIME_AGE_MAX_NANOS.saturating_sub(self.clock.nanos_since(self.timed)),
            output_max: client.session.delivery.sent.saturating_add(UNREAD_OWN_BYTES_MAX),
        };
        // With the output taken out, a reply can borrow it while the session is read and changed.
        let mut out = std::mem::take(&mut client.session.out);
        if entry.has_fast_path {
            run_gets(&mut streak, &mut client.session, &mut out);
        }
        if streak.next == first && entry.is_simple {
            let run =
                &mut SimpleRun::begin(server, &mut client.session, &mut out, &mut self.rng, now);
            run_simple(&mut streak, client, run, (&mut self.ready, self.number));
        }
        client.session.out = out;
        let next;
        (next, self.clock) = (streak.next, streak.clock);
        if !self.ready.is_empty() {
            server.serve_ready(&mut self.ready, now, stats, &mut self.rng);
            // Serving other clients is no part of the next command's time.
            self.clock = Ticks::now();
        }
        next
    }
}

/// Answers hits of GET and CACHE.GET.
#[inline(never)]
fn run_gets(streak: &mut Streak<'_>, session: &mut Session, out: &mut Vec<u8>) {
    let (server, batch) = (streak.recorder.server, streak.batch);
    let reads = server.keyspace.fast_reads(&server.settings, session.db, streak.recorder.now);
    let mut room = [&b""[..]; ARGS_MAX];
    let mut reply = Reply::new(out, session.version);
    while let Some(parsed) = batch.requests.get(streak.next)
        && let Some((entry, at)) = parsed.of_one_key().filter(|(entry, _)| entry.has_fast_path)
        && let Some(args) = streak.requests.args(parsed, &mut room)
    {
        let start = reply.len();
        if !try_get(streak, &reads, session, (entry, at, args), &mut reply)
            || !streak.finish(session, (entry, args), false, (&reply, start))
        {
            break;
        }
    }
}

/// Answers one hit. Returns false if there is more to the request: then nothing has happened.
#[inline(always)]
fn try_get(
    streak: &mut Streak<'_>,
    reads: &FastReads<'_>,
    session: &mut Session,
    (entry, at, args): (Entry, Located, Args<'_>),
    reply: &mut Reply<'_>,
) -> bool {
    let (server, now) = (streak.recorder.server, streak.recorder.now);
    if !server.cluster.is_open(at.slot) || !server.cluster.is_before_deadline(now) {
        return false;
    }
    let is_cache_get = entry.command.flags.has(Flags::WRITE);
    let see = |text: Text<'_>| {
        if is_cache_get {
            // The usual path refuses it on a replica, and for a key that regions share.
            let may_be_refused = server.keyspace.is_passive()
                || server.restrictions.has(Restriction::Region)
                    && server.engine.regions.is_shared(session.db, args.at(1));
            return !may_be_refused && cache::answer_hit(reply, args, text, now);
        }
        string::answer(reply, text);
        true
    };
    if reads.get(at, args.at(1), see) != Some(true) {
        return false;
    }
    if server.durability.gate.is_closing() {
        let seen = server.journal.end_of_slot(at.slot);
        server.durability.gate.depend(&mut session.delivery.depends, seen);
    }
    streak.recorder.stats.hits += 1;
    if is_cache_get {
        streak.recorder.stats.cache_loads_saved += 1;
    }
    true
}

/// Runs simple commands, up to the next GET. `worker` is the number of this worker.
#[inline(never)]
fn run_simple(
    streak: &mut Streak<'_>,
    client: &mut Client,
    run: &mut SimpleRun<'_>,
    (ready, worker): (&mut Vec<Ready>, usize),
) {
    let (server, batch, first) = (streak.recorder.server, streak.batch, streak.next);
    let (own, mut room) = (server.workers.get(worker), [&b""[..]; ARGS_MAX]);
    while let Some(parsed) = batch.requests.get(streak.next)
        && let Some((entry, at)) = parsed.of_one_key().filter(|(entry, _)| entry.is_simple)
        && (!entry.has_fast_path || streak.next == first)
        && let Some(args) = streak.requests.args(parsed, &mut room)
    {
        let (before, start) = (gating::Before::now(server), run.output().len());
        let session = &mut client.session;
        let Some(failed) = run.run(session, (entry, at, args), streak.recorder.stats, ready) else {
            break;
        };
        let may_go_on = streak.finish(session, (entry, args), failed, (run.output(), start));
        gating::note(server, client, parsed, args, before);
        if !may_go_on || !ready.is_empty() || own.is_some_and(WorkerHandle::has_much_to_tell) {
            break;
        }
    }
}
