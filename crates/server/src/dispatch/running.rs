//! The path of a request: through the gates, into its command, and into the statistics.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use larder_base::time::Millis;
use larder_commands::cost::{Estimate, LONG_NANOS};
use larder_commands::omitted::Omitted;
use larder_commands::rules::Special;
use larder_commands::{Args, Command, CommandError, Flags, Run};
use larder_engine::Engine;
use larder_engine::blocking::Departed;
use larder_engine::registry::Entry;
use larder_engine::request::owned;
use larder_persist::rdb::{DumpError, restore_unsummed};
use larder_protocol::reply::{Reply, Version};
use larder_store::key_history::Author;
use larder_store::keyspace::Located;
use larder_store::{DbIndex, INLINE_TEXT_MAX, Interest, Settings, View};

use super::admission::Attempt;
use super::outcome::{Outcome, Retry, Stop};
use super::recorder::CompletedCommand;
use super::runner::{Call, CommandRunner, ControlTable};
use super::{fetching, forwarding, gates, limits, long, queue, routing, subcommands};
use crate::blocking::Waiter;
use crate::client::author::identity;
use crate::client::connection::Connection;
use crate::client::flow::Wait;
use crate::client::session::{ReplyMode, Running, Session, Via};
use crate::execution::{Caller, Execution, Origin};
use crate::node::client_slots::Others;
use crate::node::disk_wait;
use crate::node::script_flags::declares_writes;
use crate::node::slot_wait::{missed_by, patience};
use crate::pubsub::Address;
use crate::request::Request;
use crate::server::Server;
use crate::system::clock::{Ticks, now};
use crate::system::cpu_stopwatch;
use crate::telemetry::change_log;
use crate::telemetry::monitor::is_shown;
use crate::tier::Deferral;

impl CommandRunner<'_> {
    /// Runs one request of a client; `entry` is what its name says.
    pub fn run(
        &mut self,
        session: &mut Session,
        token: u64,
        entry: Option<Entry>,
        args: Args<'_>,
        at: Option<Located>,
    ) -> Outcome {
        let outcome = self.admit_and_run(session, token, entry, args, at);
        fetching::settle(session, &outcome);
        outcome
    }

    #[inline(always)]
    fn admit_and_run(
        &mut self,
        session: &mut Session,
        token: u64,
        entry: Option<Entry>,
        args: Args<'_>,
        at: Option<Located>,
    ) -> Outcome {
        let entry = match gates::recognize(session, entry, args) {
            Ok(entry) => entry,
            Err(fault) => return self.turn_away_unknown(session, args, fault),
        };
        let request = Request::resolve(&self.server.node.engine.keyspace, entry, args, at);
        // Before it is judged: a refusal is entered into ACL LOG with it.
        session.last_command = (entry.command.name, "");
        if !entry.command.subcommands.is_empty() {
            let sub = entry.command.subcommand(args);
            session.last_command.1 = sub.map_or("", |(_, sub)| sub.name);
        }
        let verdict = match self.admit(session, token, &request, Attempt::First) {
            Ok(routing::Verdict::Forwarded) => {
                // The nodes that run it see only this node's address.
                if entry.command.rules.has(Special::Logged) {
                    change_log::record_request(session, entry.command, args);
                }
                return Outcome::Retry(Retry::Forward);
            }
            Ok(verdict) => verdict,
            Err(stop) => return self.turn_away(session, args, stop),
        };
        let queues = session.multi.is_some() && !entry.command.rules.has(Special::NotQueued);
        if queues {
            if session.via == Via::Forwarding {
                let watch = self.connection.as_ref().and_then(|it| it.forwarding.watch.as_ref());
                let place = (watch.map_or(&[][..], |watch| &watch.slots), self.now);
                if let Err(fault) = forwarding::foresee(self.server, session, (entry, args), place)
                {
                    return self.refuse(session, args, fault.into());
                }
            }
            let mut flags = gates::flags_of(entry, args);
            if !flags.has(Flags::READONLY)
                && session.multi.as_ref().is_some_and(|multi| multi.is_inspection)
            {
                return self.turn_away(session, args, queue::NOT_A_READ.into());
            }
            let (start, wanted) = (session.out.len(), session.takes_reply());
            // EXEC is judged like a write, then.
            if declares_writes(
                &self.server.node.scripts.known,
                &self.server.node.functions,
                entry.command,
                args,
            ) == Some(true)
            {
                flags = flags.or(Flags::WRITE);
            }
            queue::queue(&self.server.node.engine, session, &request, flags);
            if !wanted {
                session.out.truncate(start);
            }
            return Outcome::Done;
        }
        if verdict == routing::Verdict::Alone
            || (needs_other_workers(self.controls, entry, args)
                && !(entry.command.rules.has(Special::Walks) && long::walks(self.server, session)))
            || (entry.is_exec && session.multi.as_ref().is_some_and(|it| it.plan.needs_exclusive))
        {
            let reads =
                self.controls.of(entry).is_some_and(|control| (control.reads_metrics)(args));
            return Outcome::Retry(if reads { Retry::Reports } else { Retry::Exclusive });
        }
        self.execute(session, token, &request, None)
    }

    /// The outcome of a request that is not run.
    #[cold]
    fn turn_away(&mut self, session: &mut Session, args: Args<'_>, stop: Stop) -> Outcome {
        // The next request must not go on where this one paused.
        (session.running.unfinished, session.running.earlier_nanos) = (None, 0);
        match stop {
            Stop::Wait(wait) => Outcome::Retry(Retry::After(wait)),
            Stop::Rejected(_) if gates::is_web_request(args) => {
                self.dismiss_web_page(session);
                Outcome::Done
            }
            Stop::Rejected(rejection) => self.refuse(session, args, rejection),
        }
    }

    /// The outcome of a request that is no valid command. It counts against the limits too, because its error takes work.
    #[cold]
    fn turn_away_unknown(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        fault: CommandError,
    ) -> Outcome {
        let stop = limits::claim(self.server, session, None).err();
        self.turn_away(session, args, stop.unwrap_or_else(|| fault.into()))
    }

    /// Runs an admitted request in the exclusive section. The thread that had the section before may have closed a gate.
    pub fn run_exclusive(
        &mut self,
        session: &mut Session,
        token: u64,
        args: Args<'_>,
        others: &mut Others<'_>,
    ) -> Outcome {
        // SAVE and DEBUG read keys that they do not declare, and a transaction cannot begin again.
        let _excused = disk_wait::allow();
        self.resume(session, token, args, Some(others))
    }

    /// Runs an admitted request on a thread for long requests. There has been no exclusive section since it was admitted.
    pub fn run_long(
        &mut self,
        session: &mut Session,
        token: u64,
        entry: Entry,
        args: Args<'_>,
    ) -> Outcome {
        cpu_stopwatch::start();
        let keyspace = &self.server.node.engine.keyspace;
        let outcome =
            self.execute(session, token, &Request::resolve(keyspace, entry, args, None), None);
        long::release(keyspace, &mut session.running);
        fetching::settle(session, &outcome);
        outcome
    }

    /// Runs an admitted request after its worker has let go of its state for a while, and checks the gates again.
    pub fn resume(
        &mut self,
        session: &mut Session,
        token: u64,
        args: Args<'_>,
        others: Option<&mut Others<'_>>,
    ) -> Outcome {
        let Some(entry) = self.server.node.engine.registry.find(args.at(0)) else {
            unreachable!("only an admitted request is resumed");
        };
        let request = Request::resolve(&self.server.node.engine.keyspace, entry, args, None);
        let outcome = match self.admit(session, token, &request, Attempt::Resumed) {
            Ok(_) => self.execute(session, token, &request, others),
            Err(stop) => self.turn_away(session, args, stop),
        };
        fetching::settle(session, &outcome);
        outcome
    }

    /// Runs an admitted command, whatever its kind, and keeps the statistics.
    fn execute(
        &mut self,
        session: &mut Session,
        token: u64,
        request: &Request<'_>,
        others: Option<&mut Others<'_>>,
    ) -> Outcome {
        let (entry, args) = (request.entry, request.args);
        let reply_mode = session.modes.reply_mode;
        let (mut start, heard) = (session.out.len(), session.delivery.heard);
        let was_off = session.modes.reply_mode == ReplyMode::Off;
        let wanted = session.takes_reply();
        if others.is_some() {
            *self.clock = Ticks::now();
        }
        let reply_max = self.server.reply_max(session);
        if self.server.cluster.is_on() {
            session.note_write(request);
        }
        let reads = (self.stats.hits, self.stats.misses);
        let ran = match entry.command.run {
            Run::Data(_) => self.run_data(session, token, request, others.is_some()),
            Run::Control => self.run_control(session, token, request, others, start),
        };
        if session.is_observer && entry.control.is_none() {
            (self.stats.hits, self.stats.misses) = reads;
        }
        if ran != Ok(false) || !wanted {
            // The reply that had their placeholders is not sent.
            session.running.omitted = Omitted::default();
        }
        let failed = match ran {
            Ok(failed) => failed,
            Err(retry) => {
                session.modes.reply_mode = reply_mode;
                self.note_unfinished(&mut session.running, retry);
                return Outcome::Retry(retry);
            }
        };
        // What it let the client hear first is no part of its reply.
        start += session.delivery.heard - heard;
        // After it ran: EXEC comes behind the commands that it ran.
        if !self.server.node.monitors.is_idle() && is_shown(entry.command, args) {
            self.server.node.monitors.show(&self.server.node.engine, session, entry.command, args);
        }
        if self.server.node.engine.journal.records_effects() && may_record(entry) {
            session.replication.last_write_end = self.server.node.engine.journal.end();
        }
        self.account(session, entry, args, failed, start);
        // What subscriptions answer are messages, not replies.
        let message = entry.command.flags.has(Flags::PUBSUB.or(Flags::NOSCRIPT)) && !failed;
        if !wanted && !message && !switches_replies_on(entry, args, was_off) {
            session.out.truncate(start);
            if let Some(waiter) = &session.waiting {
                waiter.unheard.store(true, Ordering::Relaxed);
            }
        } else if session.out.len() + session.running.omitted.bytes > reply_max {
            // It may have ended early, so nobody is to read it; and what follows must not build on it.
            session.delivery.overflown = true;
            session.close();
        }
        session.end_what_held_once(&entry.command.rules);
        self.serve_waiting();
        if session.waiting.is_some() { Outcome::Waits } else { Outcome::Done }
    }

    /// A control command of a client, whose reply begins at `start`; whether it answered an error.
    ///
    /// # Errors
    /// If it was not begun.
    fn run_control(
        &mut self,
        session: &mut Session,
        token: u64,
        request: &Request<'_>,
        others: Option<&mut Others<'_>>,
        start: usize,
    ) -> Result<bool, Retry> {
        let heard = session.delivery.heard;
        let Some(control) = self.controls.of(request.entry) else {
            unreachable!("every control command has a function");
        };
        let mut call = Call::new(self, session, token, others);
        let result = subcommands::run(&mut call, control, request.args);
        if let Some(retry) = call.retry {
            return Err(retry);
        }
        let Err(fault) = result else { return Ok(false) };
        session.out.truncate(start + session.delivery.heard - heard);
        Reply::new(&mut session.out, session.version).error_bytes(fault.as_bytes());
        Ok(true)
    }

    /// Serves those who waited for keys that the last command has filled.
    fn serve_waiting(&mut self) {
        if !self.ready.is_empty() {
            let mut ready = std::mem::take(self.ready);
            self.server.node.serve_ready(&mut ready, self.now, self.stats, self.rng);
            *self.ready = ready;
            // What others were served is not of the next command, which must notice how late it is.
            *self.clock = Ticks::now();
        }
    }

    /// Keeps the time of a command that goes on later from where it has stopped.
    #[cold]
    fn note_unfinished(&mut self, running: &mut Running, retry: Retry) {
        running.timed_as.take_if(|_| retry != Retry::Long);
        running.earlier_nanos = match running.unfinished.is_some() && retry != Retry::Forward {
            true => running.earlier_nanos + Ticks::now().nanos_since(*self.clock),
            false => 0,
        };
    }

    /// Counts, times and logs a command that ran; its reply begins at `start`.
    fn account(
        &mut self,
        session: &mut Session,
        entry: Entry,
        args: Args<'_>,
        failed: bool,
        start: usize,
    ) {
        let now = Ticks::now();
        let nanos =
            now.nanos_since(*self.clock) + std::mem::take(&mut session.running.earlier_nanos);
        *self.clock = now;
        if let Some(kind) = session.running.timed_as.take() {
            // A thread that has lost its core for a while must not make the request look long.
            let cost =
                if nanos < LONG_NANOS as u64 { nanos } else { nanos.min(cpu_stopwatch::nanos()) };
            self.server.node.scheduler.history.note(kind.get(), cost);
        }
        if let Some(waiter) = &session.waiting {
            // It is not over: who ends its wait enters it.
            waiter.worked.fetch_add(nanos, Ordering::Relaxed);
            return;
        }
        debug_assert!(start <= session.out.len(), "a command leaves earlier replies alone");
        let reply = session.out.get(start..).unwrap_or(&[]);
        let omitted = session.running.omitted.bytes;
        self.recorder()
            .enter(session, &CompletedCommand { entry, args, nanos, failed, reply, omitted });
    }

    /// A data command of a client outside transactions; whether it answered an error.
    ///
    /// # Errors
    /// If it must run again, since somebody holds its slots for long or it has found cold values.
    fn run_data(
        &mut self,
        session: &mut Session,
        token: u64,
        request: &Request<'_>,
        exclusive: bool,
    ) -> Result<bool, Retry> {
        let (server, keyspace) = (self.server, &self.server.node.engine.keyspace);
        let caller = caller(server, session);
        // Looked up before the view is made: in between, it would have to be moved.
        let settings: &Settings = &server.node.engine.settings;
        let (db, now_before) = (session.db, self.now);
        let takes_all = exclusive && request.entry.command.flags.has(Flags::WHOLE_KEYSPACE);
        let other_slots = takes_all.then(|| routing::other_slots(server, session, request));
        // Other workers can reach the output before the exclusive section ends.
        let omits_values = !exclusive && session.running.omitted.is_allowed;
        let listable = super::listings::filter_for(server, session, request);
        let reply = Reply::new(&mut session.out, session.version);
        let view = || keyspace.view_none(settings, db, now_before);
        let mut execution =
            Execution::begin(&server.node.engine, Origin::Client, caller, reply, self.rng, view);
        let (keys, mut expected) = (execution.keys(), Estimate::default());
        if let Some(other_slots) = other_slots {
            *keys = keyspace.view_all(settings, db, self.now);
            keys.other_slots = other_slots;
        } else {
            if !exclusive {
                keys.limit_wait(patience);
            }
            lock_keys(keys, request, &mut session.running);
            if let Some(wait) = missed_by(keys) {
                return Err(Retry::After(wait));
            }
            let (scheduler, running) = (&server.node.scheduler, &mut session.running);
            let estimate = |view: &View<'_>| {
                expected = long::estimate(request, view, omits_values);
                expected
            };
            if !exclusive && long::leaves(scheduler, running, keys, estimate) {
                return Err(Retry::Long);
            }
        }
        self.now = keys.keep_time(now);
        keys.serve(session.modes.no_touch, session.running.offered.as_ref());
        execution.set_listable(listable);
        if omits_values {
            execution.omit_into(&mut session.running.omitted);
            reserve_for_values(execution.reply(), request.keys.len(), expected);
        }
        let start = execution.reply().len();
        let deferral = may_find_cold_keys(server, request).then(Deferral::begin);
        let outcome = execution.call(request, self.ready);
        let cold_keys = deferral.map(Deferral::finish).filter(|keys| !keys.is_empty());
        // One that locks slots as it goes has come to one that is held: what it answers lacks that.
        let missed = missed_by(execution.keys());
        let size = execution.reply().len() - start;
        let room = session.running.reply_room.filter(|room| size > *room && !exclusive);
        let is_too_large = room.is_some() && can_run_twice(request.entry);
        if missed.is_some() || cold_keys.is_some() || is_too_large {
            execution.reply().truncate(start);
            execution.keys().forget_reads();
        }
        if let Ok(larder_commands::Outcome::Wait(wait)) = &outcome {
            let at = Address { worker: self.worker, token };
            let author = identity!(session).author(keyspace, self.now);
            let waiter = waiter(
                db,
                session.version,
                (at, author),
                self.connection.as_deref(),
                request,
                wait,
                self.now,
            );
            enqueue(&server.node.engine, execution.keys(), &waiter);
            session.waiting = Some(waiter);
        }
        execution
            .commit_by(self.stats, self.ready, || identity!(session).author(keyspace, self.now));
        if let Some(wait) = missed {
            return Err(Retry::After(wait));
        }
        if let Some(keys) = cold_keys {
            drop(execution);
            match self.fetch_found(session, token, &keys) {
                Ok(retry) => return Err(retry),
                Err(fault) => {
                    Reply::new(&mut session.out, session.version).error_bytes(fault.as_bytes())
                }
            }
        } else if is_too_large {
            drop(execution);
            session.out.shrink_to_fit();
            session.running.reply_room = Some(size);
            return Err(Retry::After(Wait::Output));
        } else if outcome.is_err() {
            explain_refusal(&server.node.engine, request.entry.command, request.args);
        }
        Ok(outcome.is_err())
    }
}

/// Allocates a reply of so many strings at once, because each growth would copy them again. Large strings need no room in it.
fn reserve_for_values(reply: &mut Reply<'_>, count: usize, expected: Estimate) {
    /// The estimate also counts values of other types, which the reply will not have.
    const BYTES_MAX: usize = 2 << 20;
    if expected.bytes <= BYTES_MAX.min(count * INLINE_TEXT_MAX) {
        reply.reserve(expected.bytes);
    }
}

/// Queues a blocked command while the slots of its keys are still locked, so that it misses no change.
fn enqueue(engine: &Engine, keys: &mut View<'_>, waiter: &Arc<Waiter>) {
    for key in &waiter.keys {
        keys.set_interest(key, Interest::BLOCKED, true);
    }
    engine.blocked.add(waiter);
}

/// Whether a command only reads the keys that it names, so that its reply can be dropped and made again later.
pub fn can_run_twice(entry: Entry) -> bool {
    let flags = entry.command.flags;
    entry.control.is_none() && flags.has(Flags::READONLY) && !flags.has(Flags::WHOLE_KEYSPACE)
}

/// Whether a command may meet values on disk under keys that it does not name.
#[inline]
fn may_find_cold_keys(server: &Server, request: &Request<'_>) -> bool {
    server.tier.get().is_some() && request.entry.command.rules.has(Special::FindsKeys)
}

/// A client as the engine sees it.
#[inline]
pub fn caller(server: &Server, session: &Session) -> Caller {
    Caller {
        id: session.id,
        tracker: session.caches().cloned(),
        reply_max: server.reply_max(session),
        lacks_memory: session.running.lacks_memory,
        write_refusal: gates::write_refusal(server),
        dialect: server.dialects.of(session.audience),
    }
}

/// Tells the operator what is wrong with a payload, if that is why it was refused.
#[cold]
fn explain_refusal(engine: &Engine, command: &Command, args: Args<'_>) {
    use std::error::Error as _;
    if !command.rules.has(Special::LogsBadPayload) {
        return;
    }
    let payload = restore_unsummed(args.at(3), &engine.settings.thresholds);
    if let Err(error @ DumpError::Format(_)) = payload {
        let reason = error.source().map_or(String::new(), ToString::to_string);
        // Tools look for these words.
        crate::system::log::verbose(&format!(
            "A payload is refused, its integrity check failed: {reason}"
        ));
    }
}

fn waiter(
    db: DbIndex,
    version: Version,
    (address, author): (Address, Author),
    connection: Option<&Connection>,
    request: &Request<'_>,
    wait: &larder_commands::Wait,
    now: Millis,
) -> Arc<Waiter> {
    let (entry, args) = (request.entry, request.args);
    let deadline =
        wait.timeout_ms.map(|ms| now.saturating_add(i64::try_from(ms).unwrap_or(i64::MAX)));
    let mut keys: Vec<Vec<u8>> = wait.keys.iter().map(|at| args.at(*at).to_vec()).collect();
    keys.sort();
    keys.dedup();
    let takes = entry.command.flags.has(Flags::WRITE);
    // A strong reference would keep the socket open.
    let stream = connection.filter(|_| takes).map(|it| Arc::downgrade(&it.stream));
    let has_left = stream.map(|stream| -> Departed {
        Box::new(move || stream.upgrade().is_none_or(|it| it.has_hung_up()))
    });
    Arc::new(Waiter {
        address,
        author,
        entry,
        args: wait.args.clone().unwrap_or_else(|| owned(args)),
        db,
        version,
        deadline,
        worked: AtomicU64::new(0),
        ended: AtomicBool::new(false),
        serving: parking_lot::Mutex::default(),
        unheard: AtomicBool::new(false),
        keys,
        group: wait.group.clone(),
        starts_over: wait.starts_over,
        has_left,
    })
}

/// Locks the slots of all keys of a request; a command that names none may find some.
#[inline]
fn lock_keys(view: &mut View<'_>, request: &Request<'_>, running: &mut Running) {
    if request.entry.command.flags.has(Flags::LOCKS_INCREMENTALLY) {
        return view.roam();
    }
    if request.keys.len() > 1 && request.entry.command.flags.has(Flags::WRITE) {
        view.count_at_end();
    }
    if let Some(handover) = running.handover.take() {
        view.take_over(handover.slots);
        return view.begin_command(request.keys.iter().map(|key| (key.name, key.at)));
    }
    match request.keys.as_slice() {
        [only] => view.lock_key(only.name, only.at),
        keys => view.lock_each(keys.iter().map(|key| (key.name, key.at))),
    }
}

/// Whether a command may have put something into the journal.
#[inline]
fn may_record(entry: Entry) -> bool {
    let flags = entry.command.flags;
    flags.has(Flags::WRITE) || flags.has(Flags::MAY_REPLICATE) || entry.is_exec
}

/// Whether a command is answered although no reply was wanted when it came: it switches them on.
fn switches_replies_on(entry: Entry, args: Args<'_>, were_off: bool) -> bool {
    let rules = &entry.command.row(args).rules;
    // CLIENT REPLY SKIP holds for RESET as for any other.
    rules.has(Special::SetsReplyMode) && args.is(2, "ON") || rules.has(Special::Resets) && were_off
}

/// Whether a request needs the exclusive section or the reports of all workers.
fn needs_other_workers(controls: &ControlTable, entry: Entry, args: Args<'_>) -> bool {
    let flags = entry.command.flags;
    (entry.command.needs_whole_keyspace(args) && !flags.has(Flags::LOCKS_INCREMENTALLY))
        || controls
            .of(entry)
            .is_some_and(|control| (control.exclusive)(args) || (control.reads_metrics)(args))
}
