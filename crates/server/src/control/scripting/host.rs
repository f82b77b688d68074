//! The server as one running script sees it: its commands, run under the locks of the script's slots or in the exclusive section, and
//! what becomes of a script that takes long.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_acl::User;
use larder_base::modules::Dialect;
use larder_commands::cost::LONG_NANOS;
use larder_commands::rules::Special;
use larder_commands::{Args, CommandError, Flags, Run};
use larder_engine::request::{self, may_write};
use larder_engine::restrictions::Restriction;
use larder_forward::topology::{is_one_shard, may_stay_home, needs_several_nodes};
use larder_heap::Provisional;
use larder_protocol::Reply;
use larder_script::Extent;
use larder_script::{Host, Interruption, LogLevel, ReplicationTargets, ScriptFlags, refusal};

use super::Code;
use super::busy_replies::BusyReplies;
use super::memory::MemoryBudget;
use crate::client::codec;
use crate::client::dialect::Audience;
use crate::client::rejection::{Redirect, Rejection, Unserved};
use crate::client::session::{PortRole, Via};
use crate::client::view::ClientView;
use crate::control::nested::{self, Locked, Part};
use crate::dispatch::gates;
use crate::dispatch::recorder::CompletedCommand;
use crate::dispatch::runner::Call;
use crate::dispatch::{databases, multi_slot, rights, routing};
use crate::durability::record::{Copies, Transaction};
use crate::node::functions;
use crate::node::slow_scripts::{BUSY_WITH_SCRIPT, SlowScript};
use crate::request::Request;
use crate::server::Server;
use crate::system::clock::{Instant, Ticks};
use crate::system::cpu_stopwatch;
use crate::system::log::warning;
use crate::telemetry::monitor;

/// After so much CPU time a script on an event loop leaves its worker to a stand-in, whose start costs about a tenth of that.
const LONG: Duration = Duration::from_millis(1);
/// The same by the wall clock, for a script that waits for a disk.
const STALLED: Duration = Duration::from_millis(20);
/// A script that has written nothing may hold up a change of the node's role for this long.
const ROLE_CHANGE_WAIT_MAX: Duration = Duration::from_millis(100);
/// How much longer a script may run that has written.
const PATIENCE_WITH_WRITERS: u32 = 10;
/// How often a long script answers the pings of nodes that forward requests.
const PINGS_PERIOD: Duration = Duration::from_millis(100);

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

/// Runs the commands that one script calls.
pub(super) struct ScriptHost<'h, 's, 'w, 'g, 'c> {
    call: &'h mut Call<'s, 'w, 'g>,
    /// Nothing in the exclusive section.
    locked: Option<&'h mut Locked<'c>>,
    /// The transaction of which the script is a part gets what it does.
    is_own: bool,
    is_read_only: bool,
    /// Memory was used up when the script began.
    is_short: bool,
    /// In a cluster: the only slot that it may touch, once that is known.
    slot: Option<u16>,
    keeps_to_slot: bool,
    /// It runs on the only shard, and has so far touched no key that a second shard could take out of its reach.
    needs_no_other_slot: bool,
    has_written: bool,
    /// It has set `AllScripts::is_explorer_long`.
    is_long_explorer: bool,
    /// The cluster has served one of its calls with keys. Those without keys also run while it is down.
    has_used_keys: bool,
    memory: MemoryBudget,
    copies: Copies,
    what: (&'h Code, Args<'h>),
    began: Ticks,
    /// When others are told that the server is busy.
    threshold: Duration,
    /// When it is ended; looked up once it has run for long.
    limit: Option<Duration>,
    /// Keeps the stand-in from evicting keys for its temporary values.
    provisional: Option<Provisional>,
    /// What other clients see of it, once they can.
    shown: Option<Arc<SlowScript>>,
    /// Answers other clients once the threshold has passed.
    busy_replies: Option<BusyReplies>,
    /// How long the script had run when it last answered the pings of other nodes.
    answered_pings: Duration,
}

impl<'h, 's, 'w, 'g, 'c> ScriptHost<'h, 's, 'w, 'g, 'c> {
    /// For code that runs for this request.
    pub(super) fn new(
        call: &'h mut Call<'s, 'w, 'g>,
        locked: Option<&'h mut Locked<'c>>,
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
        let mut memory = MemoryBudget::of(&server.node, call.runner.now);
        // Each argument counts with the framing that a reply would have: an empty one takes memory, too.
        memory.receive(what.1.from(3).iter().map(|argument| argument.len() + 6).sum());
        let takes_any_keys =
            server.cluster.is_on() && routing::takes_any_keys(server, call.session);
        let relies_on_one_shard =
            takes_any_keys && multi_slot::relies_on_one_shard(server, call.session);
        let db = call.session.db;
        let keeps_to_slot = server.cluster.is_on() && !crosses && !takes_any_keys;
        ScriptHost {
            call,
            locked,
            is_own,
            is_read_only: is_read_only || flags.has(ScriptFlags::NO_WRITES),
            is_short,
            slot: (has_keys && (keeps_to_slot || relies_on_one_shard))
                .then(|| server.node.engine.keyspace.routing_slot_of(db, declared).get()),
            keeps_to_slot,
            needs_no_other_slot: relies_on_one_shard,
            has_written: false,
            is_long_explorer: false,
            has_used_keys: false,
            memory,
            copies: Copies::All,
            what,
            began: Ticks::now(),
            threshold: unless_zero(threshold),
            limit: None,
            provisional: None,
            shown: None,
            busy_replies: None,
            answered_pings: Duration::ZERO,
        }
    }

    /// The script is over. The caller ends what it has locked.
    pub(super) fn end(self) {
        let is_abandoned = self.is_abandoned();
        let call = self.call;
        let server = call.runner.server;
        if is_abandoned {
            // Its writes stay in memory alone, until the full sync that this asks for.
            server.node.engine.restrictions.set(Restriction::Inconsistent, true);
            warning("A script was ended by the failover. Its writes are discarded by a full sync.");
        }
        // The client that ended the server in the middle of a script wants nothing of it.
        let is_cut_off = is_abandoned || self.busy_replies.is_some() && server.node.is_stopping();
        if self.is_long_explorer {
            server.node.scripts.is_explorer_long.store(false, Ordering::Release);
        }
        if let Some(kind) = call.session.running.timed_as.filter(|_| self.limit.is_some()) {
            server.node.scheduler.history.note_bytes(kind.get(), self.memory.likely_peak());
        }
        if let Some(shown) = &self.shown {
            server.node.scripts.slow.remove(shown);
        }
        if let Some(busy_replies) = self.busy_replies {
            busy_replies.end(server, call.runner.worker);
        }
        if let Some(locked) = self.locked {
            locked.is_cut_off |= is_cut_off;
        }
        if self.is_own
            && let Some(transaction) = call.transaction.take()
            && !is_cut_off
        {
            transaction.end();
        }
    }

    /// Whether this long script has written on a primary that another node has replaced meanwhile.
    fn is_abandoned(&self) -> bool {
        self.has_written && self.limit.is_some() && self.call.runner.server.cluster.is_demoted()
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
            return Err(gates::out_of_memory(self.call.runner.server));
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
        databases::check(server, session, request, true)?;
        let (keyspace, row) =
            (&server.node.engine.keyspace, request.entry.command.row(request.args));
        if session.via != Via::Direct
            && request.keys.is_empty()
            && !(keyspace.is_unsharded(session.db) && may_stay_home(row))
            && needs_several_nodes(row.rules.route, &server.cluster.table())
        {
            let refusal = partial_refusal(request);
            return Err(if may_stay_home(row) { self.with_cure(refusal) } else { refusal });
        }
        match routing::of_request(server, session, request, self.call.runner.now, true) {
            Ok(_) => {}
            // The cluster can go down beside a running script, which must not leave half of its writes. A fenced node does not
            // acknowledge them.
            Err(Rejection::Unserved(Unserved::Down | Unserved::DownForWrites))
                if self.has_written
                    && self.has_used_keys
                    && routing::has_own_keys(server, session.db, request) => {}
            Err(
                rejection @ (Rejection::Unserved(Unserved::CrossSlot)
                | Rejection::Elsewhere(Redirect::Moved(..))),
            ) => return Err(self.with_cure(cluster_refusal(&rejection, request))),
            Err(rejection) => return Err(cluster_refusal(&rejection, request)),
        }
        self.has_used_keys |= !request.keys.is_empty();
        if self.needs_no_other_slot
            && (request.keys.iter().any(|key| Some(key.at.slot) != self.slot)
                || multi_slot::covers_database(row))
        {
            self.needs_no_other_slot = false;
            multi_slot::note_script(server, session, self.what.1);
        }
        for key in request.keys.iter().filter(|_| self.keeps_to_slot) {
            let slot = key.at.slot & keyspace.routing_mask(session.db);
            if *self.slot.get_or_insert(slot) != slot {
                return Err(self.with_cure(CROSS_SLOT));
            }
        }
        Ok(())
    }

    /// Counts a refusal that several shards have caused. A client that sees one server also learns of the cure.
    #[cold]
    fn with_cure(&self, refusal: CommandError) -> CommandError {
        let (server, session) = (self.call.runner.server, &*self.call.session);
        if server.node.engine.keyspace.is_unsharded(session.db)
            || is_one_shard(&server.cluster.table())
        {
            return refusal;
        }
        let script = server.node.engine.registry.find(self.what.1.at(0));
        multi_slot::note_refusal(server, session, script.map_or("eval", |it| it.command.name));
        if session.via == Via::Direct {
            return refusal;
        }
        let text = String::from_utf8_lossy(refusal.as_bytes());
        CommandError::new(format!(
            "{}. {}.",
            text.trim_end_matches('.'),
            larder_base::databases::CURE
        ))
    }

    /// What other clients see of the script.
    fn shown(&mut self) -> Arc<SlowScript> {
        let (code, args) = self.what;
        Arc::clone(self.shown.get_or_insert_with(|| {
            let function = match code {
                Code::Function(_, function) => Some(function.name.clone()),
                Code::Script(_) => None,
            };
            let took = Duration::from_nanos(Ticks::now().nanos_since(self.began));
            Arc::new(SlowScript {
                function,
                request: request::owned(args),
                began: Instant::now().checked_sub(took).unwrap_or_else(Instant::now),
                has_written: false.into(),
                is_killed: false.into(),
                refusals: None.into(),
            })
        }))
    }

    /// The script has passed the threshold: lets others know, and serves those whom it holds up.
    #[cold]
    fn be_slow(&mut self) -> Option<Interruption> {
        let (server, script) = (self.call.runner.server, self.shown());
        script.has_written.store(self.has_written, Ordering::Release);
        let busy_replies = self.busy_replies.get_or_insert_with(|| {
            server.node.scripts.slow.add(&script);
            server.node.schedule(None, |rules, _| rules.wake_all());
            BusyReplies::new()
        });
        busy_replies.serve(self.call, &script);
        if !self.has_written && keeps_others_waiting(server, &script) {
            server.node.scripts.slow.acquit_writers();
            warning(
                "A script that has not written is ended, because other clients keep getting BUSY.",
            );
            return Some(Interruption::Busy);
        }
        let is_killed = script.is_killed.load(Ordering::Acquire);
        (is_killed || server.node.is_stopping()).then_some(Interruption::Killed)
    }

    /// Lets the event loop go on without the script. Returns the script's time limit.
    #[cold]
    fn become_long(&mut self) -> Duration {
        self.provisional = Provisional::begin();
        if let Some(locked) = &mut self.locked {
            locked.execution.keys().mark_as_long();
            let server = self.call.runner.server;
            self.is_long_explorer = self.what.0.extent(server) == Extent::Named;
            server.node.scripts.is_explorer_long.fetch_or(self.is_long_explorer, Ordering::AcqRel);
        }
        let Call { runner, session, .. } = &mut *self.call;
        let server = runner.server;
        if let Some(neighbours) = &mut runner.neighbours {
            let client = ClientView { session, connection: runner.connection.as_deref() };
            neighbours.call_stand_in(client, runner.stats, runner.commands);
        }
        if let Code::Function(..) = self.what.0 {
            server.node.scripts.slow.show_function(&self.shown());
        }
        *self.limit.insert(unless_zero(server.node.config().script_time_limit))
    }

    /// The script has taken so long that others would notice.
    #[cold]
    fn be_long(&mut self, took: Duration) -> Option<Interruption> {
        let limit = self.limit.unwrap_or_else(|| self.become_long());
        let patience = if self.has_written { PATIENCE_WITH_WRITERS } else { 1 };
        if took >= limit.saturating_mul(patience) {
            return Some(Interruption::TimeLimit);
        }
        if self.is_abandoned() {
            return Some(Interruption::Demotion);
        }
        let role_change = *self.call.runner.server.node.scheduler.role_change.lock();
        if !self.has_written && role_change.is_some_and(|it| it.elapsed() >= ROLE_CHANGE_WAIT_MAX) {
            return Some(Interruption::Failover);
        }
        let is_abandoned = &self.call.runner.server.node.scheduler.is_abandoned;
        if took >= self.threshold || is_abandoned.load(Ordering::Acquire) {
            return self.be_slow();
        }
        if took >= self.answered_pings + PINGS_PERIOD {
            self.answered_pings = took;
            super::busy_replies::answer_pings(self.call);
        }
        None
    }
}

/// Whether a cluster with keepers ends a script for the sake of its other clients.
fn keeps_others_waiting(server: &Server, script: &SlowScript) -> bool {
    let refusing_ms = script.refusing_ms().unsigned_abs();
    refusing_ms > 0 && {
        let config = server.node.config();
        refusing_ms >= config.cluster_node_timeout
            && config.cluster_end_busy_scripts
            && server.cluster.has_keepers()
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
    let ran = CompletedCommand {
        entry: request.entry,
        args: request.args,
        nanos,
        failed,
        reply,
        omitted: 0,
    };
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
            let took = Duration::from_nanos(Ticks::now().nanos_since(self.began));
            if took >= LONG && self.be_long(took).is_some() {
                return reply.error_bytes(BUSY_WITH_SCRIPT.as_bytes());
            }
        }
        if self.limit.is_none()
            && request.depends_on_values()
            && let Some(locked) = &mut self.locked
            && request.estimate_values(locked.execution.keys()).nanos >= LONG_NANOS
        {
            self.become_long();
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
        let audience =
            std::mem::replace(&mut call.session.audience, Audience::Fixed(Dialect::Redis));
        let failed = nested::run_alone(call, &request, Part::OfScript(self.copies));
        let said = std::mem::replace(&mut call.session.out, kept);
        (call.session.version, call.session.audience) = (version, audience);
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
        let is_long = took >= LONG
            && (self.limit.is_some()
                || took >= STALLED
                || Duration::from_nanos(cpu_stopwatch::nanos()) >= LONG);
        if is_long { self.be_long(took) } else { None }
    }

    fn memory_budget(&mut self) -> Option<usize> {
        Some(self.memory.bytes(self.has_written))
    }

    fn nanos(&mut self) -> u64 {
        Ticks::now().nanos()
    }
}
