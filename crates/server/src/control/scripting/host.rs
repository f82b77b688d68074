//! The server as one running script sees it: its commands, run under the locks of the script's slots or in the exclusive section, and
//! what becomes of a script that takes long.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use larder_acl::User;
use larder_base::rng::Rng;
use larder_commands::rules::Special;
use larder_commands::{Args, CommandError, Flags, Run};
use larder_engine::execution::{Execution, Origin};
use larder_engine::request::{self, may_write};
use larder_forward::topology::needs_several_nodes;
use larder_protocol::Reply;
use larder_script::{Host, Interruption, LogLevel, ReplicationTargets, ScriptFlags, refusal};

use super::Code;
use super::attendant::Attendant;
use super::memory::MemoryBudget;
use crate::client::codec;
use crate::client::rejection::{Rejection, Unserved};
use crate::client::session::{PortRole, Via};
use crate::client::view::ClientView;
use crate::control::transactions;
use crate::dispatch::gates::{self, OUT_OF_MEMORY};
use crate::dispatch::recorder::CompletedCommand;
use crate::dispatch::runner::Call;
use crate::dispatch::{rights, routing, running};
use crate::durability::record::{Copies, Transaction};
use crate::node::disk_wait;
use crate::node::functions;
use crate::node::slow_scripts::{BUSY_WITH_SCRIPT, SlowScript};
use crate::request::Request;
use crate::server::Server;
use crate::system::clock::Ticks;
use crate::telemetry::monitor;

/// After so long a script leaves its worker to a stand-in, whose start costs a few hundredths of that.
const LONG: Duration = Duration::from_millis(10);
/// The same for another node's client. All of that node's streams share the script's worker, and cannot be moved to another.
const LONG_ON_LINK: Duration = Duration::from_millis(3);
/// How much longer a script may run that has written.
const PATIENCE_WITH_WRITERS: u32 = 10;

const CROSS_SLOT: CommandError =
    CommandError::text("ERR Script attempted to access keys that do not hash to the same slot");
const NOT_LOCAL: CommandError =
    CommandError::text("ERR Script attempted to access a non local key in a cluster node");
const STALE: CommandError =
    CommandError::text("ERR Can not execute the command on a stale replica");

/// What a script is told instead of the error with which the cluster refuses a request.
#[cold]
fn cluster_refusal(rejection: &Rejection, request: &Request<'_>) -> CommandError {
    match rejection {
        Rejection::Unserved(Unserved::Down) => CommandError::text(
            "ERR Script attempted to execute a command while the cluster is down",
        ),
        Rejection::Unserved(Unserved::NoOwner) => {
            CommandError::text("ERR Script attempted to access a slot not served")
        }
        Rejection::Unserved(Unserved::CrossSlot) => CommandError::new(format!(
            "ERR Command '{}' in script attempted to access keys that don't hash to the same slot",
            request.entry.command.name
        )),
        Rejection::Unserved(Unserved::DownForWrites)
        | Rejection::Elsewhere(_)
        | Rejection::Error(_) => NOT_LOCAL,
    }
}

/// What a forwarding client's script is told about a command that would miss the other nodes.
#[cold]
fn partial_refusal(request: &Request<'_>) -> CommandError {
    CommandError::new(format!(
        "ERR Command '{}' in a script would cover only one node of the cluster. \
         Send it as a request of its own, and pass its result as arguments.",
        rights::full_name(request.entry, request.args)
    ))
}

/// The slots of a script's declared keys, locked, and what it has done to them.
pub(super) struct Locked<'c> {
    execution: Execution<'c, 'c>,
}

impl<'c> Locked<'c> {
    /// Locks the slots; `None` if somebody holds one of them for long. Replies of commands are written to `said`.
    pub(super) fn slots_of<'w: 'c>(
        call: &mut Call<'_, 'w, '_>,
        keys: &[&[u8]],
        said: &'c mut Vec<u8>,
        rng: &'c mut Rng,
    ) -> Option<Self> {
        let server: &'w Server = call.runner.server;
        let db = call.session.db;
        let mut view =
            call.lock(keys.iter().map(|key| (db, server.node.engine.keyspace.locate(key))))?;
        call.postponed = Some(Vec::new());
        view.no_touch = call.session.modes.no_touch;
        let caller = running::caller(server, call.session);
        let reply = Reply::new(said, call.session.version);
        let execution =
            Execution::begin(&server.node.engine, Origin::Script, caller, reply, rng, || view);
        Some(Locked { execution })
    }

    /// Locks the slots of a command's keys that the script did not declare; false if one is not to be had yet.
    fn explore(&mut self, request: &Request<'_>) -> bool {
        const LOOK: Duration = Duration::from_millis(1);
        request.keys.iter().all(|key| self.execution.keys().lock_further(key.at, LOOK))
    }

    /// Runs a data command; whether it answered an error.
    fn run(&mut self, call: &mut Call<'_, '_, '_>, request: &Request<'_>) -> bool {
        self.execution.reply().truncate(0);
        self.execution.keys().begin_command(request.keys.iter().map(|key| (key.name, key.at)));
        // A script cannot begin again, so it waits for the cold value of a key that it has not declared.
        let _excused = disk_wait::allow();
        self.execution.call(request, call.runner.ready).is_err()
    }

    /// What was done goes to the journal as one, and to all who are to hear of it.
    fn end(self, call: &mut Call<'_, '_, '_>, is_cut_off: bool) {
        let Locked { mut execution } = self;
        let server = call.runner.server;
        // Journaled here, since the messages that the script published must follow its writes.
        if let Some(unit) = execution.take_unit().filter(|_| !is_cut_off) {
            unit.record(execution.keys().db());
        }
        for message in call.postponed.take().into_iter().flatten() {
            server.node.engine.journal.append_stream_only(&message);
        }
        execution.commit(call.runner.stats, call.runner.ready);
    }
}

/// Runs the commands that one script calls.
pub(super) struct ScriptHost<'h, 's, 'w, 'g, 'c> {
    call: &'h mut Call<'s, 'w, 'g>,
    /// Nothing in the exclusive section.
    locked: Option<Locked<'c>>,
    /// The transaction of which the script is a part gets what it does.
    is_own: bool,
    is_read_only: bool,
    /// Memory was used up when the script began.
    is_short: bool,
    /// In a cluster: the only slot that it may touch, once that is known.
    slot: Option<u16>,
    keeps_to_slot: bool,
    has_written: bool,
    memory: MemoryBudget,
    copies: Copies,
    what: (&'h Code, Args<'h>),
    began: Ticks,
    /// When others are told that the server is busy.
    threshold: Duration,
    /// When it is ended; looked up once it has run for long.
    limit: Option<Duration>,
    slow: Option<Slow>,
}

/// What a script has that takes long.
struct Slow {
    script: Arc<SlowScript>,
    attendant: Attendant,
}

impl<'h, 's, 'w, 'g, 'c> ScriptHost<'h, 's, 'w, 'g, 'c> {
    /// For code that runs for this request.
    pub(super) fn new(
        call: &'h mut Call<'s, 'w, 'g>,
        locked: Option<Locked<'c>>,
        what: (&'h Code, Args<'h>),
        is_read_only: bool,
    ) -> Self {
        let server = call.runner.server;
        let flags = what.0.flags();
        call.session.running.has_run_script = true;
        let is_own = locked.is_none() && call.transaction.is_none();
        if is_own {
            call.transaction = Some(Transaction::of(server.node.engine.effect_log()));
        }
        let threshold = server.node.scripts.slow.threshold_ms.load(Ordering::Relaxed);
        let crosses =
            flags.has(ScriptFlags::COMPATIBLE) || flags.has(ScriptFlags::ALLOW_CROSS_SLOT_KEYS);
        let is_short = call.session.running.lacks_memory && !flags.has(ScriptFlags::ALLOW_OOM);
        let declared = what.1.at(3);
        let has_keys = !what.1.is(2, "0");
        let mut memory = MemoryBudget::of(&server.node);
        // Each argument counts with the framing that a reply would have: an empty one takes memory, too.
        memory.receive(what.1.from(3).iter().map(|argument| argument.len() + 6).sum());
        let keeps_to_slot =
            server.cluster.is_on() && !crosses && !routing::takes_any_keys(server, call.session);
        ScriptHost {
            call,
            locked,
            is_own,
            is_read_only: is_read_only || flags.has(ScriptFlags::NO_WRITES),
            is_short,
            slot: (has_keys && keeps_to_slot)
                .then(|| server.node.engine.keyspace.locate(declared).slot),
            keeps_to_slot,
            has_written: false,
            memory,
            copies: Copies::All,
            what,
            began: Ticks::now(),
            threshold: unless_zero(threshold),
            limit: None,
            slow: None,
        }
    }

    /// The script is over: what it did goes to the journal as one, and to all who are to hear of it.
    pub(super) fn end(self) {
        let call = self.call;
        let server = call.runner.server;
        // The client that ended the server in the middle of a script wants nothing of it.
        let is_cut_off = self.slow.is_some() && server.node.is_stopping();
        if let Some(slow) = self.slow {
            server.node.scripts.slow.remove(&slow.script);
            slow.attendant.end(server, call.runner.worker);
        }
        if let Some(locked) = self.locked {
            locked.end(call, is_cut_off);
        }
        if self.is_own
            && let Some(transaction) = call.transaction.take()
            && !is_cut_off
        {
            transaction.end();
        }
    }

    /// Finds a command that scripts may run, with the keys that it names.
    fn admit<'b>(&mut self, args: Args<'b>) -> Result<Request<'b>, CommandError> {
        let server = self.call.runner.server;
        let entry = server.node.engine.registry.find(args.at(0));
        let entry = entry.ok_or(CommandError::text(refusal::UNKNOWN_COMMAND))?;
        let command = entry.command;
        let sub = command.subcommand(args).map(|(_, sub)| sub);
        if !command.subcommands.is_empty() && sub.is_none() && args.len() > 1 {
            return Err(CommandError::text(refusal::UNKNOWN_COMMAND));
        }
        if !command.fits(args.len()) || sub.is_some_and(|sub| !sub.fits(args.len())) {
            return Err(CommandError::text(refusal::WRONG_ARITY));
        }
        let flags = sub.map_or(command.flags, |sub| sub.flags.or(command.flags));
        let probes = server.node.switches.scripts_probe.load(Ordering::Relaxed)
            && command.rules.has(Special::Probe);
        if flags.has(Flags::NOSCRIPT) && !probes {
            return Err(CommandError::text(refusal::NOT_ALLOWED));
        }
        let at = entry.one_key.then(|| server.node.engine.keyspace.locate(args.at(1)));
        let request = Request::resolve(&server.node.engine.keyspace, entry, args, at);
        let now = self.call.runner.now;
        rights::check_script_call(server, self.call.client(), &request, now)?;
        // PUBLISH and PFCOUNT, too: such a script runs while writes are paused, when the journal must not grow.
        if may_write(flags) && self.is_read_only {
            return Err(CommandError::text(refusal::WRITE_IN_READ_ONLY));
        }
        // What has begun to write is not cut short by a state of the server: that would leave half of it.
        let goes_on = flags.has(Flags::WRITE) && self.has_written;
        if flags.has(Flags::DENYOOM) && self.is_short && !goes_on {
            return Err(OUT_OF_MEMORY);
        }
        let at_hard_times = sub.map_or(command.flags, |sub| sub.flags);
        if self.call.session.port == PortRole::Reader && at_hard_times.has(Flags::WRITE) {
            return Err(crate::replication::READ_ONLY_FAULT);
        }
        let admitted = match goes_on {
            true => Ok(()),
            false => {
                gates::check_state(self.call.runner.server, self.call.session, entry, at_hard_times)
            }
        };
        let admitted =
            admitted.map_err(|rejection| codec::error_of(rejection, &self.call.session.remote));
        admitted.map_err(|fault| match fault.as_bytes().starts_with(b"MASTERDOWN ") {
            true => STALE,
            false => fault,
        })?;
        self.check_slots(&request)?;
        // A hit that is served while writes are refused must not open the gates for the script's later writes.
        self.has_written |= flags.always_writes()
            || flags.has(Flags::WRITE) && gates::write_refusal(server).is_none();
        if server.cluster.is_on() {
            self.call.session.note_write(&request);
        }
        Ok(request)
    }

    /// A call that was not allowed counts as refused, and the error as answered.
    #[cold]
    fn count_refusal(&mut self, args: Args<'_>, fault: &CommandError) {
        let runner = &mut *self.call.runner;
        let entry = runner.server.node.engine.registry.find(args.at(0));
        if let Some(stats) = entry.and_then(|entry| runner.commands.get_mut(entry.number(args))) {
            stats.rejected += 1;
        }
        runner.stats.errors += 1;
        runner.server.count_error(&String::from_utf8_lossy(fault.as_bytes()));
    }

    /// In a cluster: whether the keys are here, and in the slot of the others.
    fn check_slots(&mut self, request: &Request<'_>) -> Result<(), CommandError> {
        let (server, session) = (self.call.runner.server, &*self.call.session);
        if !server.cluster.is_on() {
            return Ok(());
        }
        if session.via != Via::Direct && request.keys.is_empty() {
            let route = request.entry.command.row(request.args).rules.route;
            if needs_several_nodes(route, &server.cluster.table()) {
                return Err(partial_refusal(request));
            }
        }
        let judged = routing::of_request(server, session, request, self.call.runner.now, true);
        judged.map_err(|rejection| cluster_refusal(&rejection, request))?;
        for key in request.keys.iter().filter(|_| self.keeps_to_slot) {
            if *self.slot.get_or_insert(key.at.slot) != key.at.slot {
                return Err(CROSS_SLOT);
            }
        }
        Ok(())
    }

    /// The script takes long: lets others know, and serves those whom it holds up.
    #[cold]
    fn be_slow(&mut self) -> Option<Interruption> {
        let server = self.call.runner.server;
        let slow = self.slow.get_or_insert_with(|| {
            let (code, args) = self.what;
            let function = match code {
                Code::Function(_, function) => Some(function.name.clone()),
                Code::Script(_) => None,
            };
            let began = Instant::now().checked_sub(self.threshold);
            let script = Arc::new(SlowScript {
                function,
                request: request::owned(args),
                began: began.unwrap_or_else(Instant::now),
                has_written: false.into(),
                is_killed: false.into(),
            });
            server.node.scripts.slow.add(&script);
            Slow { script, attendant: Attendant::new() }
        });
        slow.script.has_written.store(self.has_written, Ordering::Release);
        slow.attendant.look(self.call, &slow.script);
        let is_killed = slow.script.is_killed.load(Ordering::Acquire);
        (is_killed || server.node.is_stopping()).then_some(Interruption::Killed)
    }

    /// The script has taken so long that others would notice.
    #[cold]
    fn be_long(&mut self, took: Duration) -> Option<Interruption> {
        let Call { runner, session, .. } = &mut *self.call;
        let limit = *self.limit.get_or_insert_with(|| {
            if let Some(neighbours) = &mut runner.neighbours {
                let client = ClientView { session, connection: runner.connection.as_deref() };
                neighbours.call_stand_in(client, runner.stats, runner.commands);
            }
            unless_zero(runner.server.node.config().script_time_limit)
        });
        let patience = if self.has_written { PATIENCE_WITH_WRITERS } else { 1 };
        if took >= limit.saturating_mul(patience) {
            return Some(Interruption::TimeLimit);
        }
        if took >= self.threshold { self.be_slow() } else { None }
    }
}

/// The time of an option for which 0 means never.
fn unless_zero(millis: u64) -> Duration {
    if millis == 0 { Duration::MAX } else { Duration::from_millis(millis) }
}

/// Enters a command of the script in the statistics, and shows it to MONITOR.
fn enter(
    call: &mut Call<'_, '_, '_>,
    request: &Request<'_>,
    begun: Ticks,
    failed: bool,
    reply: &[u8],
) {
    let nanos = Ticks::now().nanos_since(begun);
    let ran = CompletedCommand { entry: request.entry, args: request.args, nanos, failed, reply };
    call.runner.recorder().enter(call.session, &ran);
    call.session.count_script_call();
    let (server, command) = (call.runner.server, request.entry.command);
    if !server.node.monitors.is_idle() && monitor::is_shown(command, request.args) {
        server.node.monitors.show_from(
            &server.node.engine,
            call.session.db,
            &"lua",
            command,
            request.args,
        );
    }
}

impl Host for ScriptHost<'_, '_, '_, '_, '_> {
    fn call(&mut self, args: &[&[u8]], reply: &mut Reply<'_>) {
        let request = match self.admit(Args::new(args)) {
            Ok(request) => request,
            Err(fault) => {
                self.count_refusal(Args::new(args), &fault);
                return reply.error_bytes(fault.as_bytes());
            }
        };
        let begun = Ticks::now();
        while self.locked.as_mut().is_some_and(|locked| !locked.explore(&request)) {
            // Another script may hold it for long; this one then ends right after this call.
            if self.interruption().is_some() {
                return reply.error_bytes(BUSY_WITH_SCRIPT.as_bytes());
            }
        }
        let call = &mut *self.call;
        if let (Some(locked), Run::Data(_)) = (&mut self.locked, request.entry.command.run) {
            locked.execution.reply().set_version(reply.version());
            locked.execution.set_copies(self.copies);
            let failed = locked.run(call, &request);
            let said = locked.execution.reply().written_since(0);
            enter(call, &request, begun, failed, said);
            self.memory.receive(said.len());
            return reply.raw(said);
        }
        // Commands write to the client: what they say to a script is taken from there.
        let kept = std::mem::take(&mut call.session.out);
        let version = std::mem::replace(&mut call.session.version, reply.version());
        let failed =
            transactions::run_alone(call, &request, transactions::Part::OfScript(self.copies));
        let said = std::mem::replace(&mut call.session.out, kept);
        call.session.version = version;
        enter(call, &request, begun, failed, &said);
        self.memory.receive(said.len());
        reply.raw(&said);
    }

    fn may_run(&mut self, args: &[&[u8]]) -> Option<bool> {
        let (server, session) = (self.call.runner.server, &*self.call.session);
        let entry = server.node.engine.registry.find(args.first()?)?;
        if !entry.command.fits(args.len()) {
            return None;
        }
        let request = Request::resolve(&server.node.engine.keyspace, entry, Args::new(args), None);
        let allows = |user: &Arc<User>| rights::judge(user, &request, session.db).is_ok();
        Some(session.login.user.as_ref().is_none_or(allows))
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        functions::log(level, message);
    }

    fn set_replication(&mut self, targets: ReplicationTargets) {
        self.copies = match (targets.replicas, targets.aof) {
            (true, true) => Copies::All,
            (true, false) => Copies::Replicas,
            (false, true) => Copies::Aof,
            (false, false) => Copies::None,
        };
    }

    fn must_replicate(&mut self) -> bool {
        self.call.runner.server.durability.gate.awaits_replicas()
    }

    fn interruption(&mut self) -> Option<Interruption> {
        let took = Duration::from_nanos(Ticks::now().nanos_since(self.began));
        let long = if self.call.session.via == Via::Link { LONG_ON_LINK } else { LONG };
        if took >= long.min(self.threshold) { self.be_long(took) } else { None }
    }

    fn memory_budget(&mut self) -> Option<usize> {
        Some(self.memory.bytes(self.has_written))
    }

    fn nanos(&mut self) -> u64 {
        Ticks::now().nanos()
    }
}
