//! MULTI, EXEC, DISCARD, WATCH, UNWATCH: queueing, and running a queue as one. All keys of all queued
//! commands are locked at once, so a transaction is as atomic as one command.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_base::rng::Rng;
use larder_commands::rules::{Commit, Forwarding, Replay, Route, Rules, Special};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group, KeySpec, Run};
use larder_engine::reporting;
use larder_protocol::reply::Reply;
use larder_store::{ExpiryMode, Interest, View};

use crate::by_slot;
use crate::client::session::{Multi, Session};
use crate::control::persistence;
use crate::dispatch::queue::{BROKEN, resolve_one};
use crate::dispatch::recorder::CompletedCommand;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::dispatch::{rights, routing, running, subcommands};
use crate::durability::record::{Copies, Transaction};
use crate::durability::save;
use crate::execution::{self, Execution, Origin};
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
            summary: "Begins a transaction: what follows is queued.",
            ..BASE.with(
                Rules::LOCAL
                    .replay(Replay::Begin)
                    .and(Special::NotQueued)
                    .and(Special::BesideScript),
            )
        },
        multi,
    ),
    ControlCommand::new(
        Command {
            name: "exec",
            since: "1.2.0",
            flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::SKIP_SLOWLOG),
            complexity: "Depends on commands in the transaction",
            summary: "Runs all that was queued, as one.",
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
            summary: "Forgets what was queued.",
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
            summary: "Lets the next EXEC fail if one of these keys changes before.",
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
            summary: "Forgets all watched keys.",
            ..BASE.with(Rules::LOCAL.and(Special::BesideScript))
        },
        unwatch,
    ),
];

fn multi(call: &mut Call<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    if call.session.multi.is_some() {
        return Err(CommandError::text("ERR MULTI calls can not be nested"));
    }
    call.session.multi = Some(Multi::default());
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
        server
            .node
            .engine
            .watch
            .lock()
            .entry(by_slot::name(db, key))
            .or_default()
            .push(Arc::clone(&flag));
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

fn exec(call: &mut Call<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    let Some(mut multi) = call.session.multi.take() else {
        return Err(CommandError::text("ERR EXEC without MULTI"));
    };
    let flag = call.session.watches.changed.clone();
    let server = call.runner.server;
    if multi.broken {
        forget_watches(&server.node.engine, call.session);
        return Err(BROKEN);
    }
    if call.others.is_some() {
        call.in_exec = true;
        call.hear_first();
        run_exclusive(call, multi, flag.as_deref());
        call.in_exec = false;
        let dirty = persistence::modifications(call);
        save::begin_scheduled(server, dirty);
    } else if !run_locked(call, &mut multi, flag.as_deref()) {
        call.session.multi = Some(multi);
        return Ok(());
    }
    forget_watches(&server.node.engine, call.session);
    Ok(())
}

/// Runs a queue of data commands with all its slots, and those of the watched keys, locked at once. Each command is freed once it
/// has run. False if the transaction was not begun, since another thread holds one of the slots for long.
fn run_locked(call: &mut Call<'_, '_, '_>, multi: &mut Multi, flag: Option<&AtomicBool>) -> bool {
    let server = call.runner.server;
    let (engine, db) = (&server.node.engine, call.session.db);
    let watched = call.session.watches.keys.keys();
    let mut places: Vec<_> = watched.map(|(db, key)| (*db, engine.keyspace.locate(key))).collect();
    for queued in &multi.queue {
        places.extend(resolve_one(engine, &queued.words()).keys.iter().map(|key| (db, key.at)));
    }
    let (mut out, mut rng);
    let Some(mut view) = call.lock(places) else { return false };
    let changed = has_changed(call.session, &mut view, flag);
    view.select(db);
    if changed {
        reporting::publish_changes(engine, &mut view, call.session.id, call.runner.ready);
        call.reply().null_array();
        return true;
    }
    call.reply().array(multi.queue.len());
    view.no_touch = call.session.modes.no_touch;
    // With the output taken out, the session can be read while the execution writes replies.
    (out, rng) = (std::mem::take(&mut call.session.out), Rng::new(call.runner.rng.next_u64()));
    let (caller, reply) =
        (running::caller(server, call.session), Reply::new(&mut out, call.session.version));
    let mut execution =
        Execution::begin(engine, Origin::Transaction, caller, reply, &mut rng, || view);
    for queued in multi.queue.drain(..) {
        let words = queued.words();
        let request = resolve_one(engine, &words);
        if !server.node.monitors.is_idle() {
            show(&server.node, call.session, &request);
        }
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
        let ran =
            CompletedCommand { entry: request.entry, args: request.args, nanos, failed, reply };
        call.runner.recorder().enter(call.session, &ran);
    }
    execution.commit(call.runner.stats, call.runner.ready);
    drop(execution);
    call.session.out = out;
    true
}

/// Begins the data commands of a client's transaction or script, whose replies go to the client's output.
fn begin<'e, 'a>(
    server: &'e Server,
    session: &'a mut Session,
    origin: Origin<'a>,
    mut keys: View<'a>,
    rng: &'a mut Rng,
) -> Execution<'e, 'a> {
    keys.no_touch = session.modes.no_touch;
    let caller = running::caller(server, session);
    Execution::begin(
        &server.node.engine,
        origin,
        caller,
        Reply::new(&mut session.out, session.version),
        rng,
        || keys,
    )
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
fn run_exclusive(call: &mut Call<'_, '_, '_>, multi: Multi, flag: Option<&AtomicBool>) {
    let server = call.runner.server;
    let db = call.session.db;
    let mut view =
        server.node.engine.keyspace.view_all(&server.node.engine.settings, db, call.runner.now);
    let changed = has_changed(call.session, &mut view, flag);
    reporting::publish_changes(&server.node.engine, &mut view, call.session.id, call.runner.ready);
    drop(view);
    if changed {
        call.reply().null_array();
        return;
    }
    call.reply().array(multi.queue.len());
    let part = if multi.queue.len() == 1 { Part::Whole } else { Part::OfTransaction };
    call.transaction = Some(Transaction::of(server.node.engine.effect_log()));
    for queued in multi.queue {
        let words = queued.words();
        let request = &resolve_one(&server.node.engine, &words);
        let (entry, args) = (request.entry, request.args);
        let (begun, start) = (Ticks::now(), call.session.out.len());
        let failed = match rights::check_queued(server, call.client(), request, call.runner.now) {
            Ok(()) => run_alone(call, request, part),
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
            .enter(call.session, &CompletedCommand { entry, args, nanos, failed, reply });
    }
    if let Some(whole) = call.transaction.take() {
        whole.end();
    }
}

/// Where a command belongs that runs in the exclusive section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// To a script, whose writes go to these copies.
    OfScript(Copies),
    /// To a transaction with others.
    OfTransaction,
    /// It is all of a transaction.
    Whole,
}

/// One command of a transaction or a script in the exclusive section, whatever its kind; true if it answered an error. Its effects
/// go to the session's transaction.
pub fn run_alone(call: &mut Call<'_, '_, '_>, request: &Request<'_>, part: Part) -> bool {
    let server = call.runner.server;
    let (entry, start) = (request.entry, call.session.out.len());
    if let Run::Data(_) = entry.command.run {
        let session = &mut *call.session;
        let mut view =
            execution::view_for(&server.node.engine, session.db, request, call.runner.now);
        view.takes_any_keys = routing::takes_any_keys(server, session);
        let (origin, copies) = match part {
            Part::OfScript(copies) => (Origin::Script, copies),
            Part::OfTransaction | Part::Whole => (Origin::Transaction, Copies::All),
        };
        let mut execution = begin(server, session, origin, view, call.runner.rng);
        execution.set_copies(copies);
        let failed = execution.call(request, call.runner.ready).is_err();
        if let (Some(unit), Some(whole)) = (execution.take_unit(), &mut call.transaction) {
            whole.add(unit, execution.keys().db());
        }
        execution.commit(call.runner.stats, call.runner.ready);
        return failed;
    }
    let db = call.session.db;
    if let Some(whole) = &mut call.transaction {
        whole.make_way(entry.command.flags, db, part == Part::Whole);
    }
    let Some(control) = call.runner.controls.of(entry) else {
        unreachable!("every control command has a function");
    };
    if let Err(fault) = subcommands::run(call, control, request.args) {
        call.session.out.truncate(start);
        call.reply().error_bytes(fault.as_bytes());
        return true;
    }
    false
}
