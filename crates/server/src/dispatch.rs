//! From a parsed request to its reply: the gates, then the command, then those who are to hear of it. It knows
//! neither sockets nor how requests arrive.

mod gates;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_commands::{Args, Command, CommandError, Flags, Outcome, Run, Wait};
use larder_engine::counts::Counts;
use larder_engine::registry::Entry;
use larder_engine::restrictions::Restriction;
use larder_persist::rdb::{DumpError, restore_unsummed};
use larder_protocol::reply::{Reply, Version};
use larder_store::keyspace::Located;
use larder_store::{DbIndex, Interest, Settings, View};

use crate::blocking::Waiter;
use crate::client::{Client, ReplyMode};
use crate::clock::Ticks;
use crate::cluster::judge;
use crate::control::control_of;
use crate::control::{self, Session};
use crate::execution::{Caller, Execution, Origin};
use crate::pubsub::Address;
use crate::recorder::{CommandRecorder, CompletedCommand};
use crate::request::Request;
use crate::script_flags::declares_writes;
use crate::server::{Server, now};
use crate::stats::{CommandStats, Stats};
use crate::users;
use crate::worker::{Batch, ClientSlot};

pub use gates::{LOADING, OUT_OF_MEMORY, log_fails, recognize};
pub use larder_engine::execution::expiry_mode;
pub use larder_engine::reporting::{Ready, publish_changes, remember, report};
pub use larder_engine::request::{memory_of, owned};

/// Adds a view's counts to a worker's.
#[inline]
pub fn tally(stats: &mut Stats, view: &View<'_>) {
    stats.count(&view.tally);
}

/// A client as the engine sees it.
#[inline]
pub fn caller(server: &Server, client: &Client) -> Caller {
    Caller { id: client.id, tracker: client.caches().cloned(), reply_max: server.reply_max(client) }
}

/// What a worker lends to the commands that it runs.
pub struct CommandRunner<'w> {
    /// The server.
    pub server: &'w Server,
    /// Which worker this is.
    pub worker: usize,
    /// The moment of what runs now.
    pub now: Millis,
    /// The worker's randomness.
    pub rng: &'w mut Rng,
    /// The worker's counters.
    pub stats: &'w mut Stats,
    /// The worker's counters per command.
    pub commands: &'w mut Vec<CommandStats>,
    /// Keys that became ready in this command.
    pub ready: &'w mut Vec<Ready>,
    /// When the command before ended: one reading of the clock a command.
    pub clock: &'w mut Ticks,
    /// Only for a script, and not in the exclusive section, where all connections are in [`Others`].
    pub neighbours: Option<&'w mut dyn Neighbours>,
    /// What the worker has read and will run after this.
    pub batch: &'w Batch,
}

/// The other connections of a worker, for a script that takes long.
pub trait Neighbours {
    /// Has another thread serve them until the script of this client is over, if there may be one. Once at most.
    /// `stats` and `commands` are the counters that the script writes to.
    fn call_stand_in(&mut self, client: &Client, stats: &Stats, commands: &[CommandStats]);

    /// Gives them to `visit`; false if another thread serves them.
    fn visit_held_up(&mut self, visit: &mut dyn FnMut(&mut [ClientSlot])) -> bool;
}

/// What became of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Answered (or queued, or waiting).
    Done,
    /// Not begun: it must run in the exclusive section.
    NeedsExclusive,
    /// Not begun: the reports of the workers must be collected first.
    NeedsReports,
    /// Not begun: somebody holds a slot that it needs for long.
    Barred,
}

impl CommandRunner<'_> {
    /// Runs one request of a client; `entry` is what its name says.
    pub fn run(
        &mut self,
        client: &mut Client,
        token: u64,
        entry: Option<Entry>,
        args: Args<'_>,
        at: Option<Located>,
    ) -> Verdict {
        let entry = match gates::recognize(client, entry, args) {
            Ok(entry) => entry,
            Err(fault) => return self.turn_away(client, args, &fault),
        };
        let request = Request::resolve(&self.server.keyspace, entry, args, at);
        // Before it is judged: a refusal is entered into ACL LOG with it.
        client.last_command = (entry.command.name, "");
        if !entry.command.subcommands.is_empty() {
            let sub = entry.command.subcommand(args);
            client.last_command.1 = sub.map_or("", |(_, sub)| sub.name);
        }
        let verdict = match self.admit(client, token, &request) {
            Ok(verdict) => verdict,
            Err(fault) => return self.turn_away(client, args, &fault),
        };
        let queues =
            client.multi.is_some() && !crate::transactions::runs_at_once(entry.command.name);
        if queues {
            let sub = entry.command.subcommand(args).map(|(_, sub)| sub.flags);
            let (start, wanted) = (client.out.len(), takes_reply(client));
            let mut flags = sub.unwrap_or(entry.command.flags);
            // EXEC is judged like a write, then.
            if declares_writes(&self.server.scripts.known, &self.server.functions, args)
                == Some(true)
            {
                flags = flags.or(Flags::WRITE);
            }
            crate::transactions::queue(self.server, client, args, flags);
            if !wanted {
                client.out.truncate(start);
            }
            return Verdict::Done;
        }
        if verdict == judge::Verdict::Alone
            || needs_other_workers(entry, args)
            || (entry.is_exec && crate::transactions::needs_exclusive(self.server, client))
        {
            let reads = control_of(entry).is_some_and(|control| (control.reads_metrics)(args));
            return if reads { Verdict::NeedsReports } else { Verdict::NeedsExclusive };
        }
        self.execute(client, token, &request, None)
    }

    /// Answers a request that is not run.
    #[cold]
    fn turn_away(&mut self, client: &mut Client, args: Args<'_>, fault: &CommandError) -> Verdict {
        if gates::is_web_request(args) {
            self.dismiss_web_page(client);
        } else {
            self.refuse(client, args, fault);
        }
        Verdict::Done
    }

    /// Runs one request of a client in the exclusive section; false if a pause holds it back. It was admitted before,
    /// but who had the section first may have closed a gate: this may be a replica now.
    pub fn run_exclusive(
        &mut self,
        client: &mut Client,
        token: u64,
        args: Args<'_>,
        others: &mut Others<'_>,
    ) -> bool {
        self.resume(client, token, args, Some(others))
    }

    /// Runs an admitted request after its worker has let go of its state for a while, and checks the gates again. Returns
    /// false if a pause holds the request back.
    pub fn resume(
        &mut self,
        client: &mut Client,
        token: u64,
        args: Args<'_>,
        others: Option<&mut Others<'_>>,
    ) -> bool {
        let Some(entry) = self.server.registry.find(args.at(0)) else { return true };
        if self.server.restrictions.has(Restriction::Paused)
            && self.server.holds(client, Some(entry), args, self.now)
        {
            return false;
        }
        let sub = entry.command.subcommand(args).map(|(_, sub)| sub.flags);
        let request = Request::resolve(&self.server.keyspace, entry, args, None);
        let allowed = users::check_request(self.server, client, &request, self.now);
        let judge = |()| judge::of_request(self.server, client, &request, self.now, true);
        match allowed
            .and_then(judge)
            .and_then(|_| self.check_times(client, entry, sub.unwrap_or(entry.command.flags)))
        {
            Ok(()) => {
                self.execute(client, token, &request, others);
            }
            Err(fault) => self.refuse(client, args, &fault),
        }
        true
    }

    /// Runs an admitted command, whatever its kind, and keeps the statistics.
    fn execute(
        &mut self,
        client: &mut Client,
        token: u64,
        request: &Request<'_>,
        others: Option<&mut Others<'_>>,
    ) -> Verdict {
        let (entry, args) = (request.entry, request.args);
        let reply_mode = client.reply_mode;
        let (mut start, heard) = (client.out.len(), client.heard);
        let was_off = client.reply_mode == ReplyMode::Off;
        let wanted = takes_reply(client);
        if others.is_some() {
            *self.clock = Ticks::now();
        }
        let reply_max = self.server.reply_max(client);
        if self.server.cluster.is_on() {
            client.note_write(request);
        }
        let ran = match entry.command.run {
            Run::Data(_) => {
                let outcome = self.run_data(client, token, request, others.is_some());
                outcome.map(|outcome| outcome.is_err()).ok_or(Verdict::Barred)
            }
            Run::Control => self.run_control(client, token, request, others, start),
        };
        let failed = match ran {
            Ok(failed) => failed,
            Err(verdict) => {
                client.reply_mode = reply_mode;
                return verdict;
            }
        };
        // What it let the client hear first is no part of its reply.
        start += client.heard - heard;
        // After it ran: EXEC comes behind the commands that it ran.
        if !self.server.monitors.is_idle() && is_shown(entry.command, args) {
            self.server.monitors.show(self.server, client, entry.command, args);
        }
        if self.server.journal.records_effects() && may_record(entry) {
            client.last_write_end = self.server.journal.end();
        }
        self.account(client, entry, args, failed, start);
        // What subscriptions answer are messages, not replies.
        let message = entry.command.flags.has(Flags::PUBSUB.or(Flags::NOSCRIPT)) && !failed;
        if !wanted && !message && !switches_replies_on(entry, args, was_off) {
            client.out.truncate(start);
            if let Some(waiter) = &client.waiting {
                waiter.unheard.store(true, Ordering::Relaxed);
            }
        } else if client.out.len() > reply_max {
            // It may have ended early, so nobody is to read it; and what follows must not build on it.
            client.overflown = true;
            client.closing = true;
        }
        client.end_what_held_once(entry.command.name);
        self.serve_waiting();
        Verdict::Done
    }

    /// A control command of a client, whose reply begins at `start`; whether it answered an error.
    ///
    /// # Errors
    /// If it was not begun.
    fn run_control(
        &mut self,
        client: &mut Client,
        token: u64,
        request: &Request<'_>,
        others: Option<&mut Others<'_>>,
        start: usize,
    ) -> Result<bool, Verdict> {
        let heard = client.heard;
        let mut session = Session {
            runner: self,
            client,
            token,
            others,
            in_exec: false,
            transaction: None,
            postponed: None,
            verdict: Verdict::Done,
        };
        let control = control_of(request.entry);
        let result = control.map(|control| control::run(&mut session, control, request.args));
        if session.verdict != Verdict::Done {
            return Err(session.verdict);
        }
        let Some(Err(fault)) = result else { return Ok(false) };
        client.out.truncate(start + client.heard - heard);
        Reply::new(&mut client.out, client.version).error_bytes(fault.as_bytes());
        Ok(true)
    }

    /// Serves those who waited for keys that the last command has filled.
    fn serve_waiting(&mut self) {
        if !self.ready.is_empty() {
            let mut ready = std::mem::take(self.ready);
            self.server.serve_ready(&mut ready, self.now, self.stats, self.rng);
            *self.ready = ready;
            // What others were served is not of the next command, which must notice how late it is.
            *self.clock = Ticks::now();
        }
    }

    /// Counts, times and logs a command that ran; its reply begins at `start`.
    fn account(
        &mut self,
        client: &Client,
        entry: Entry,
        args: Args<'_>,
        failed: bool,
        start: usize,
    ) {
        let now = Ticks::now();
        let nanos = now.nanos_since(*self.clock);
        *self.clock = now;
        if let Some(waiter) = &client.waiting {
            // It is not over: who ends its wait enters it.
            waiter.worked.fetch_add(nanos, Ordering::Relaxed);
            return;
        }
        let reply = client.out.get(start..).unwrap_or(&[]);
        self.recorder().enter(client, &CompletedCommand { entry, args, nanos, failed, reply });
    }

    /// Where commands are entered that ran.
    pub fn recorder(&mut self) -> CommandRecorder<'_> {
        let CommandRunner { server, stats, commands, now, .. } = self;
        CommandRecorder { server, stats, commands, now: *now }
    }

    /// A data command of a client outside transactions. `Err` = it answered an error, `None` = it was not begun, since somebody
    /// holds its slots for long.
    fn run_data(
        &mut self,
        client: &mut Client,
        token: u64,
        request: &Request<'_>,
        exclusive: bool,
    ) -> Option<Result<(), ()>> {
        let (server, keyspace) = (self.server, &self.server.keyspace);
        let caller = caller(server, client);
        // Looked up before the view is made: in between, it would have to be moved.
        let settings: &Settings = &server.settings;
        let (db, now_before) = (client.db, self.now);
        let reply = Reply::new(&mut client.out, client.version);
        let view = || keyspace.view_none(settings, db, now_before);
        let mut execution = Execution::begin(server, Origin::Client, caller, reply, self.rng, view);
        let keys = execution.keys();
        if exclusive && request.entry.command.flags.has(Flags::WHOLE_KEYSPACE) {
            *keys = keyspace.view_all(settings, db, self.now);
        } else {
            if !exclusive {
                keys.limit_wait(patience);
            }
            lock_keys(keys, request);
            if keys.has_given_up() {
                note_barred();
                return None;
            }
        }
        self.now = keys.keep_time(now);
        keys.serve(client.no_touch, client.offered.as_ref());
        let start = execution.reply().len();
        let outcome = execution.call(request, self.ready);
        // One that locks slots as it goes has come to one that is held: what it answers lacks that.
        let is_cut_short = execution.keys().has_given_up();
        if is_cut_short {
            execution.reply().truncate(start);
        }
        if let Ok(Outcome::Wait(wait)) = &outcome {
            let at = Address { worker: self.worker, token };
            let waiter = waiter(db, client.version, at, request, wait, self.now);
            for key in &waiter.keys {
                execution.keys().set_interest(key, Interest::BLOCKED, true);
            }
            // Queued while the slots of its keys are still locked: nothing can be missed.
            server.blocked.add(&waiter);
            client.waiting = Some(waiter);
        }
        execution.commit(self.stats, self.ready);
        if is_cut_short {
            note_barred();
            return None;
        }
        Some(match outcome {
            Ok(_) => Ok(()),
            Err(_) => {
                explain_refusal(server, request.entry.command, request.args);
                Err(())
            }
        })
    }
}

thread_local! {
    /// When a request of this worker last found a slot held for long.
    static BARRED: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// How long a request waits for a slot before it lets others go first.
pub const PATIENCE: Duration = Duration::from_millis(2);

/// The same at this moment. While some slot is held for long, many requests may come
/// that need it: not each of them may hold its worker up.
pub fn patience() -> Duration {
    let is_recent = |barred: Instant| barred.elapsed() < 20 * PATIENCE;
    if BARRED.get().is_some_and(is_recent) { Duration::ZERO } else { PATIENCE }
}

/// A request has waited in vain for a slot.
#[cold]
pub fn note_barred() {
    BARRED.set(Some(Instant::now()));
}

/// Tells the operator what is wrong with a payload, if that is why it was refused.
#[cold]
fn explain_refusal(server: &Server, command: &Command, args: Args<'_>) {
    use std::error::Error as _;
    if command.name != "restore" {
        return;
    }
    let payload = restore_unsummed(args.at(3), &server.settings.thresholds);
    if let Err(error @ DumpError::Format(_)) = payload {
        let reason = error.source().map_or(String::new(), ToString::to_string);
        // Tools look for these words.
        crate::log::verbose(&format!("A payload is refused, its integrity check failed: {reason}"));
    }
}

fn waiter(
    db: DbIndex,
    version: Version,
    address: Address,
    request: &Request<'_>,
    wait: &Wait,
    now: Millis,
) -> Arc<Waiter> {
    let (entry, args) = (request.entry, request.args);
    let deadline =
        wait.timeout_ms.map(|ms| now.saturating_add(i64::try_from(ms).unwrap_or(i64::MAX)));
    let mut keys: Vec<Vec<u8>> = wait.keys.iter().map(|at| args.at(*at).to_vec()).collect();
    keys.sort();
    keys.dedup();
    Arc::new(Waiter {
        address,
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
    })
}

/// The other workers' states, in the exclusive section; the own one is lent apart.
pub type Others<'g> = [parking_lot::MutexGuard<'g, crate::worker::WorkerState>];

/// Locks the slots of all keys of a request; a command that names none may find some.
#[inline]
fn lock_keys(view: &mut View<'_>, request: &Request<'_>) {
    if request.entry.command.flags.has(Flags::LOCKS_INCREMENTALLY) {
        return view.roam();
    }
    match request.keys.as_slice() {
        [only] => view.lock_key(only.name, only.at),
        keys => view.lock_each(keys.iter().map(|key| (key.name, key.at))),
    }
}

/// Whether MONITOR shows a request: not those for administrators, which may hold secrets.
pub fn is_shown(command: &Command, args: Args<'_>) -> bool {
    let shown = |flags: Flags| !flags.has(Flags::ADMIN) && !flags.has(Flags::SKIP_MONITOR);
    shown(command.flags) && command.subcommand(args).is_none_or(|(_, sub)| shown(sub.flags))
}

/// Whether a command may have put something into the journal.
#[inline]
fn may_record(entry: Entry) -> bool {
    let flags = entry.command.flags;
    flags.has(Flags::WRITE) || flags.has(Flags::MAY_REPLICATE) || entry.is_exec
}

/// Whether the reply of the command that begins now is wanted; moves CLIENT REPLY SKIP on.
fn takes_reply(client: &mut Client) -> bool {
    match client.reply_mode {
        ReplyMode::On => true,
        ReplyMode::Off => false,
        ReplyMode::SkipNext => {
            client.reply_mode = ReplyMode::On;
            false
        }
    }
}

/// Whether a command is answered although no reply was wanted when it came: it switches them on.
fn switches_replies_on(entry: Entry, args: Args<'_>, were_off: bool) -> bool {
    match entry.command.name {
        "client" => args.is(1, "REPLY") && args.is(2, "ON"),
        // CLIENT REPLY SKIP holds for it as for any other.
        "reset" => were_off,
        _ => false,
    }
}

/// Whether a request needs the exclusive section or the reports of all workers.
fn needs_other_workers(entry: Entry, args: Args<'_>) -> bool {
    let flags = entry.command.flags;
    (flags.has(Flags::WHOLE_KEYSPACE) && !flags.has(Flags::LOCKS_INCREMENTALLY))
        || control_of(entry)
            .is_some_and(|control| (control.exclusive)(args) || (control.reads_metrics)(args))
}

/// Whether the server is to end.
pub fn is_stopping(server: &Server) -> bool {
    server.stopping.load(Ordering::Acquire)
}

#[cfg(test)]
#[path = "dispatch_tests.rs"]
pub(crate) mod tests;
