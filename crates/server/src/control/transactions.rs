//! MULTI, EXEC, DISCARD, WATCH, UNWATCH: queueing, and running a queue as one. All keys of all queued
//! commands are locked at once, so a transaction is as atomic as one command.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_base::Slot;
use larder_base::rng::Rng;
use larder_commands::cost::Estimate;
use larder_commands::rules::{Commit, Forwarding, Replay, Route, Rules, Special};
use larder_commands::{
    Args, Begin, Command, CommandError, Draft, Find, Flags, Group, KeySpec, conditions,
};
use larder_engine::{Engine, reporting};
use larder_protocol::reply::Reply;
use larder_script::Extent;
use larder_store::{ExpiryMode, Interest, View};

use crate::client::author::identity;
use crate::client::queued::Queued;
use crate::client::session::{Multi, Session};
use crate::control::nested::{self, Locked, Part, run_alone};
use crate::control::persistence;
use crate::control::scripting::{self, Invocation};
use crate::dispatch::listings;
use crate::dispatch::outcome::Retry;
use crate::dispatch::queue::{broken, discarded, resolve_one};
use crate::dispatch::recorder::CompletedCommand;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::dispatch::{rights, running};
use crate::durability::record::{Copies, Transaction};
use crate::durability::save;
use crate::execution::{Execution, Origin};
use crate::node::Node;
use crate::request::Request;
use crate::server::Server;
use crate::server::leaving::forget_watches;
use crate::system::clock::Ticks;
use crate::telemetry::monitor;

const BASE: Draft = Command {
    flags: Flags::NOSCRIPT
        .or(Flags::LOADING)
        .or(Flags::STALE)
        .or(Flags::FAST)
        .or(Flags::ALLOW_BUSY),
    ..Command::control(Group::Transactions)
};

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[
    ControlCommand::new(
        Command {
            name: "multi",
            since: "1.2.0",
            summary: "Begins a transaction. Further commands are queued until EXEC.",
            ..BASE.with(
                Rules::LOCAL
                    .replay(Replay::Begin)
                    .and(Special::NotQueued)
                    .and(Special::BesideScript),
            )
        },
        |call, _| begin(call, false),
    ),
    ControlCommand::new(
        Command {
            name: "multi.inspect",
            // The category @transaction has the same commands as in Redis.
            group: Group::Server,
            since: "0.8.0",
            summary: "Internal: begins a transaction of reads for the status page. It needs only the rights of those reads.",
            ..BASE.with(
                Rules::LOCAL
                    .and(Special::NotQueued)
                    .and(Special::BesideScript)
                    .and(Special::NeedsNoRight),
            )
        },
        |call, _| begin(call, true),
    ),
    ControlCommand::new(
        Command {
            name: "exec",
            arity: -1,
            keys: &[KeySpec { flags: "RO access", begin: Begin::Conditions, find: Find::Unknown }],
            usage: "[IFEQ key value | IFNE key value | NX key | XX key] ...",
            since: "1.2.0",
            flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::SKIP_SLOWLOG),
            complexity: "Depends on commands in the transaction",
            summary: "Runs the queued commands of a transaction as one atomic step, if all conditions hold.",
            ..BASE.with(
                Rules::LOCAL
                    .commit(Commit::Transaction)
                    .replay(Replay::Commit)
                    .and(Special::NotQueued),
            )
        },
        exec,
    ),
    ControlCommand::new(
        Command {
            name: "discard",
            since: "2.0.0",
            summary: "Cancels a transaction, and drops its queued commands.",
            ..BASE.with(Rules::LOCAL.and(Special::NotQueued).and(Special::BesideScript))
        },
        discard,
    ),
    ControlCommand::new(
        Command {
            name: "watch",
            arity: -2,
            since: "2.2.0",
            keys: &[KeySpec::range(1, -1, 1, "RO")],
            complexity: "O(1) for every key.",
            summary: "Makes the next EXEC fail if one of these keys changes before it.",
            usage: "key [key ...]",
            ..BASE.with(
                Rules::at(Route::Owner)
                    .forwarding(Forwarding::Watch)
                    .and(Special::NotQueued)
                    .without_values(),
            )
        },
        watch,
    ),
    ControlCommand::new(
        Command {
            name: "unwatch",
            since: "2.2.0",
            summary: "Stops watching all keys of this connection.",
            ..BASE.with(Rules::LOCAL.and(Special::BesideScript))
        },
        unwatch,
    ),
];

fn begin(call: &mut Call<'_, '_, '_>, is_inspection: bool) -> Result<(), CommandError> {
    if call.session.multi.is_some() {
        return Err(CommandError::text("ERR MULTI calls can not be nested"));
    }
    call.session.multi = Some(Multi { is_inspection, ..Multi::default() });
    call.reply().ok();
    Ok(())
}

fn discard(call: &mut Call<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    if call.session.multi.take().is_none() {
        return Err(CommandError::text("ERR DISCARD without MULTI"));
    }
    forget_watches(&call.runner.server.node.engine, call.session);
    call.reply().ok();
    Ok(())
}

fn watch(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if call.session.multi.is_some() {
        return Err(CommandError::text("ERR WATCH inside MULTI is not allowed"));
    }
    let server = call.runner.server;
    let db = call.session.db;
    let flag = call
        .session
        .watches
        .changed
        .get_or_insert_with(|| Arc::new(AtomicBool::new(false)))
        .clone();
    for key in args.from(1) {
        let name = (db, Box::from(*key));
        if call.session.watches.keys.contains_key(&name) {
            continue;
        }
        let at = server.node.engine.keyspace.locate(key);
        // A key that is due already is gone before it is watched: its end is told to others, not to us.
        let Some(mut view) = call.lock([(db, at)]) else { return Ok(()) };
        view.contains(key);
        reporting::publish_changes(
            &server.node.engine,
            &mut view,
            call.session.id,
            call.runner.ready,
        );
        let Some(mut view) = call.lock([(db, at)]) else { return Ok(()) };
        view.set_expiry_mode(ExpiryMode::Hide);
        let there = view.contains(key);
        view.set_interest(key, Interest::WATCHED, true);
        server.node.engine.watch.add(db, key, &flag);
        drop(view);
        call.session.watches.keys.insert(name, there);
        call.session.watches.bytes += key.len();
    }
    call.reply().ok();
    Ok(())
}

/// Shows a queued command to those who monitor.
fn show(node: &Node, session: &Session, request: &Request<'_>) {
    if monitor::is_shown(request.entry.command, request.args) {
        node.monitors.show(&node.engine, session, request.entry.command, request.args);
    }
}

fn unwatch(call: &mut Call<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    forget_watches(&call.runner.server.node.engine, call.session);
    call.reply().ok();
    Ok(())
}

/// An inspection is no use of the cache, so it neither counts as hits or misses nor protects its keys from eviction.
fn exec(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if !call.session.multi.as_ref().is_some_and(|multi| multi.is_inspection) {
        return run_queue(call, args);
    }
    let counts = (call.runner.stats.hits, call.runner.stats.misses);
    let no_touch = std::mem::replace(&mut call.session.modes.no_touch, true);
    let result = run_queue(call, args);
    (call.runner.stats.hits, call.runner.stats.misses) = counts;
    call.session.modes.no_touch = no_touch;
    result
}

fn run_queue(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let Some(mut multi) = call.session.multi.take() else {
        return Err(CommandError::text("ERR EXEC without MULTI"));
    };
    let flag = call.session.watches.changed.clone();
    let server = call.runner.server;
    if multi.broken {
        forget_watches(&server.node.engine, call.session);
        return Err(broken(&multi));
    }
    let guards = Guards { watch: flag.as_deref(), conditions: args };
    let result = if let Err(fault) = conditions::check(args) {
        Err(fault)
    } else if call.others.is_some() {
        call.in_exec = true;
        call.hear_first();
        let result = run_exclusive(call, multi, guards);
        call.in_exec = false;
        let dirty = persistence::modifications(call);
        save::begin_scheduled(server, dirty);
        result
    } else {
        let has_ended = run_locked(call, &mut multi, guards);
        if matches!(has_ended, Ok(false)) {
            call.session.multi = Some(multi);
            return Ok(());
        }
        has_ended.map(drop)
    };
    forget_watches(&server.node.engine, call.session);
    result.map_err(|fault| discarded(&fault))
}

/// What can keep a transaction from running.
#[derive(Clone, Copy)]
struct Guards<'g> {
    /// It is set once a watched key has changed.
    watch: Option<&'g AtomicBool>,
    /// The request of EXEC.
    conditions: Args<'g>,
}

impl Guards<'_> {
    /// Whether the transaction may run. It leaves the view in the session's database.
    fn pass(self, session: &Session, view: &mut View<'_>) -> Result<bool, CommandError> {
        let changed = has_changed(session, view, self.watch);
        view.select(session.db);
        Ok(!changed && conditions::hold(self.conditions, view)?)
    }
}

/// Runs a queue with all its slots, and those of its guards, locked at once. Each command is freed once it has run. False if the
/// transaction has not begun, and is to be dispatched again.
fn run_locked(
    call: &mut Call<'_, '_, '_>,
    multi: &mut Multi,
    guards: Guards<'_>,
) -> Result<bool, CommandError> {
    let server = call.runner.server;
    let (engine, db) = (&server.node.engine, call.session.db);
    // Finding the scripts of a large queue is long work itself.
    let is_large = call.can_leave() && server.node.scheduler.is_long(multi.plan.estimate);
    let scripts =
        if multi.plan.has_scripts && !is_large { find_scripts(server, multi) } else { Vec::new() };
    let extent = scripts.iter().flatten().map(|script| script.extent(server)).max();
    if extent == Some(Extent::Everything) {
        multi.plan.needs_exclusive = true;
        call.retry = Some(Retry::Exclusive);
        return Ok(false);
    }
    let Some(_explorer) = scripting::explore(call, extent.unwrap_or(Extent::Declared)) else {
        return Ok(false);
    };
    let watched = call.session.watches.keys.keys();
    let watched = watched.map(|(db, key)| (*db, &**key));
    let compared = conditions::parse(guards.conditions).flatten().map(|it| (db, it.key));
    let guarded: Vec<_> =
        watched.chain(compared).map(|(db, key)| (db, Slot::of_key(key).get())).collect();
    let slots = multi.plan.slots.iter().map(|slot| (db, *slot)).chain(guarded);
    let (mut out, mut rng);
    let Some(mut view) = call.lock_slots(slots) else { return Ok(false) };
    let mut known = multi.plan.estimate;
    if let Some(script) = scripts.iter().flatten().next() {
        known = known
            .plus(call.estimate_by_history(script.kind() + u64::from(scripts.len().ilog2()) + 1));
    }
    let queue = if multi.plan.depends_on_values && !is_large { &*multi.queue } else { &[] };
    if call.leaves(&mut view, |view| known.plus(estimate_values(engine, queue, view))) {
        return Ok(false);
    }
    let passes = guards.pass(call.session, &mut view);
    if !matches!(passes, Ok(true)) {
        reporting::publish_changes(engine, &mut view, call.session.id, call.runner.ready);
        passes?;
        call.reply().null_array();
        return Ok(true);
    }
    call.reply().array(multi.queue.len());
    rng = Rng::new(call.runner.rng.next_u64());
    if multi.plan.has_control {
        out = Vec::new();
        let locked = Locked::begin(call, Origin::Transaction, view, (&mut out, &mut rng));
        run_mixed(call, multi, scripts, locked);
    } else {
        // With the output taken out, the session can be read while the execution writes replies.
        out = std::mem::take(&mut call.session.out);
        run_data(call, multi, view, (&mut out, &mut rng));
        call.session.out = out;
    }
    Ok(true)
}

/// The code of each queued script, in order. It is looked up once, so that what runs is what the locks were chosen for.
fn find_scripts(server: &Server, multi: &Multi) -> Vec<Result<Invocation, CommandError>> {
    let registry = &server.node.engine.registry;
    let is_script =
        |queued: &&Queued| registry.find(queued.name()).is_some_and(|it| it.runs_scripts);
    let find = |queued: &Queued| Invocation::find(server, Args::new(&queued.words()));
    multi.queue.iter().filter(is_script).map(find).collect()
}

/// The cost of the queued commands that depends on their values, as those are now.
fn estimate_values(engine: &Engine, queue: &[Queued], view: &View<'_>) -> Estimate {
    queue.iter().fold(Estimate::default(), |sum, queued| {
        let words = queued.words();
        let request = resolve_one(engine, &words);
        if request.depends_on_values() { sum.plus(request.estimate_values(view)) } else { sum }
    })
}

/// Runs a queue that has scripts, or commands such as PUBLISH which need no slot.
fn run_mixed(
    call: &mut Call<'_, '_, '_>,
    multi: &mut Multi,
    scripts: Vec<Result<Invocation, CommandError>>,
    mut locked: Locked<'_>,
) {
    let engine = &call.runner.server.node.engine;
    let mut scripts = scripts.into_iter();
    call.in_exec = true;
    for queued in multi.queue.drain(..) {
        let words = queued.words();
        let request = &resolve_one(engine, &words);
        let script = if request.entry.runs_scripts { scripts.next() } else { None };
        locked.execution.set_in_script(script.is_some());
        run_queued(call, request, |call| match script {
            Some(script) => {
                let start = call.session.out.len();
                let done = scripting::run_within(call, request.args, script, Some(&mut locked));
                locked.execution.reply().set_version(call.session.version);
                locked.execution.set_copies(Copies::All);
                nested::write_failure(call, start, done)
            }
            None if request.entry.control.is_some() => {
                run_alone(call, request, Part::OfTransaction)
            }
            None => {
                let failed = locked.run(call, request);
                call.reply().raw(locked.execution.reply().written_since(0));
                failed
            }
        });
        // Keyspace events and published messages keep their order, here and on the replicas.
        reporting::report(engine, locked.execution.keys(), call.session.id, call.runner.ready);
        for message in call.postponed.iter_mut().flat_map(|messages| messages.drain(..)) {
            locked.execution.add_message(&message);
        }
    }
    call.in_exec = false;
    locked.end(call);
}

/// Runs a queue of data commands, which write their replies directly to the client.
fn run_data<'v>(
    call: &mut Call<'_, '_, '_>,
    multi: &mut Multi,
    mut view: View<'v>,
    (out, rng): (&'v mut Vec<u8>, &'v mut Rng),
) {
    let server = call.runner.server;
    let engine = &server.node.engine;
    view.no_touch = call.session.modes.no_touch;
    let (caller, reply) =
        (running::caller(server, call.session), Reply::new(out, call.session.version));
    let mut execution = Execution::begin(engine, Origin::Transaction, caller, reply, rng, || view);
    for queued in multi.queue.drain(..) {
        let words = queued.words();
        let request = resolve_one(engine, &words);
        if !server.node.monitors.is_idle() {
            show(&server.node, call.session, &request);
        }
        execution.keys().begin_command(request.keys.iter().map(|key| (key.name, key.at)));
        execution.set_listable(listings::filter_for(server, call.session, &request));
        let (begun, start) = (Ticks::now(), execution.reply().len());
        let failed = match rights::check_queued(server, call.client(), &request, call.runner.now) {
            Ok(()) => execution.call(&request, call.runner.ready).is_err(),
            Err(fault) => {
                execution.reply().error_bytes(fault.as_bytes());
                true
            }
        };
        let (nanos, reply) =
            (Ticks::now().nanos_since(begun), execution.reply().written_since(start));
        let ran = CompletedCommand {
            entry: request.entry,
            args: request.args,
            nanos,
            failed,
            reply,
            omitted: 0,
        };
        call.runner.recorder().enter(call.session, &ran);
    }
    // The view knows keys by their addresses, and those of the last command are freed.
    execution.keys().begin_command(std::iter::empty());
    let (session, now) = (&*call.session, call.runner.now);
    let author = || identity!(session).author(&engine.keyspace, now);
    execution.commit_by(call.runner.stats, call.runner.ready, author);
}

/// Whether a watched key changed since: one that was there then and is due by now counts as changed, even where what is
/// due stays for now (on a replica, during a pause).
fn has_changed(session: &Session, view: &mut View<'_>, flag: Option<&AtomicBool>) -> bool {
    let mut changed = flag.is_some_and(|flag| flag.load(Ordering::Acquire));
    for ((db, key), was_there) in &session.watches.keys {
        view.select(*db);
        changed |= *was_there && !view.contains(key);
    }
    changed
}

/// With control commands or such that touch undeclared keys: one by one, while nobody else runs.
fn run_exclusive(
    call: &mut Call<'_, '_, '_>,
    multi: Multi,
    guards: Guards<'_>,
) -> Result<(), CommandError> {
    let server = call.runner.server;
    let db = call.session.db;
    let mut view =
        server.node.engine.keyspace.view_all(&server.node.engine.settings, db, call.runner.now);
    let passes = guards.pass(call.session, &mut view);
    reporting::publish_changes(&server.node.engine, &mut view, call.session.id, call.runner.ready);
    drop(view);
    if !passes? {
        call.reply().null_array();
        return Ok(());
    }
    call.reply().array(multi.queue.len());
    let part = if multi.queue.len() == 1 { Part::Whole } else { Part::OfTransaction };
    call.transaction = Some(Transaction::of(server.node.engine.effect_log()));
    for queued in multi.queue {
        let words = queued.words();
        let request = &resolve_one(&server.node.engine, &words);
        run_queued(call, request, |call| run_alone(call, request, part));
    }
    if let Some(whole) = call.transaction.take() {
        whole.end();
    }
    Ok(())
}

/// Checks the rights for a queued command, runs it and records it. `run` writes to the client, and returns whether that was an error.
fn run_queued(
    call: &mut Call<'_, '_, '_>,
    request: &Request<'_>,
    run: impl FnOnce(&mut Call<'_, '_, '_>) -> bool,
) {
    let server = call.runner.server;
    let (entry, args) = (request.entry, request.args);
    let (begun, start) = (Ticks::now(), call.session.out.len());
    let failed = match rights::check_queued(server, call.client(), request, call.runner.now) {
        Ok(()) => run(call),
        Err(fault) => {
            call.reply().error_bytes(fault.as_bytes());
            true
        }
    };
    let nanos = Ticks::now().nanos_since(begun);
    // After it ran, as outside transactions: SELECT is shown in the database that it chose.
    if !server.node.monitors.is_idle() {
        show(&server.node, call.session, request);
    }
    let reply = call.session.out.get(start..).unwrap_or(&[]);
    call.runner
        .recorder()
        .enter(call.session, &CompletedCommand { entry, args, nanos, failed, reply, omitted: 0 });
}
