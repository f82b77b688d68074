//! MULTI, EXEC, DISCARD, WATCH, UNWATCH: queueing, and running a queue as one. All keys of all queued
//! commands are locked at once, so a transaction is as atomic as one command.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_base::rng::Rng;
use larder_commands::rules::{Commit, Forwarding, Replay, Route, Rules, Special};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group, KeySpec, Run};
use larder_engine::registry::Entry;
use larder_engine::reporting;
use larder_protocol::reply::Reply;
use larder_store::{ExpiryMode, Interest, View};

use crate::by_slot;
use crate::client::session::{Multi, Session};
use crate::control::persistence;
use crate::dispatch::queue::{BROKEN, resolve, words_of};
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
    let Some(multi) = call.session.multi.take() else {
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
        run_exclusive(call, &multi, flag.as_deref());
        call.in_exec = false;
        let dirty = persistence::modifications(call);
        save::begin_scheduled(server, dirty);
    } else if !run_locked(call, &multi, flag.as_deref()) {
        call.session.multi = Some(multi);
        return Ok(());
    }
    forget_watches(&server.node.engine, call.session);
    Ok(())
}

/// Data commands only; false if the transaction was not begun, since somebody holds its slots for long.
fn run_locked(call: &mut Call<'_, '_, '_>, multi: &Multi, flag: Option<&AtomicBool>) -> bool {
    let words = words_of(multi);
    let requests = resolve(&call.runner.server.node.engine, &words);
    let Some(all) = run_queue(call, &requests, flag) else { return false };
    for (done, request) in all.iter().zip(&requests) {
        book(call, request.entry, request.args, done);
    }
    true
}

/// One command of a transaction that ran.
struct Done {
    nanos: u64,
    failed: bool,
    /// Where its reply is, of what is to be sent.
    reply: Range<usize>,
}

/// Runs a queue with all its slots, and those of the watched keys, locked at once; `None` if they could not be.
fn run_queue(
    call: &mut Call<'_, '_, '_>,
    requests: &[Request<'_>],
    flag: Option<&AtomicBool>,
) -> Option<Vec<Done>> {
    let server = call.runner.server;
    let db = call.session.db;
    let keys = requests.iter().flat_map(|request| &request.keys);
    let watched = call.session.watches.keys.keys();
    let places: Vec<_> = keys
        .map(|key| (db, key.at))
        .chain(watched.map(|(db, key)| (*db, server.node.engine.keyspace.locate(key))))
        .collect();
    let mut view = call.lock(places)?;
    let changed = has_changed(call.session, &mut view, flag);
    view.select(db);
    if changed {
        reporting::publish_changes(
            &server.node.engine,
            &mut view,
            call.session.id,
            call.runner.ready,
        );
        call.reply().null_array();
        return Some(Vec::new());
    }
    if !server.node.monitors.is_idle() {
        for request in requests {
            show(&server.node, call.session, request);
        }
    }
    call.reply().array(requests.len());
    let session = &mut *call.session;
    let now = call.runner.now;
    let check =
        |request| rights::check_queued(server, call.runner.view(session), request, now).err();
    let refusals: Vec<Option<CommandError>> = match session.login.is_limited {
        true => requests.iter().map(check).collect(),
        false => Vec::new(),
    };
    let mut execution = begin(server, session, Origin::Transaction, view, call.runner.rng);
    let mut all = Vec::with_capacity(requests.len());
    for request in requests {
        let (begun, start) = (Ticks::now(), execution.reply().len());
        let failed = match refusals.get(all.len()) {
            Some(Some(fault)) => {
                execution.reply().error_bytes(fault.as_bytes());
                true
            }
            _ => execution.call(request, call.runner.ready).is_err(),
        };
        let nanos = Ticks::now().nanos_since(begun);
        all.push(Done { nanos, failed, reply: start..execution.reply().len() });
    }
    execution.commit(call.runner.stats, call.runner.ready);
    Some(all)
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

fn book(call: &mut Call<'_, '_, '_>, entry: Entry, args: Args<'_>, done: &Done) {
    let session = &*call.session;
    let reply = session.out.get(done.reply.clone()).unwrap_or(&[]);
    let ran = CompletedCommand { entry, args, nanos: done.nanos, failed: done.failed, reply };
    call.runner.recorder().enter(session, &ran);
}

/// With control commands or such that touch undeclared keys: one by one, while nobody else runs.
fn run_exclusive(call: &mut Call<'_, '_, '_>, multi: &Multi, flag: Option<&AtomicBool>) {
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
    let words = words_of(multi);
    let requests = resolve(&server.node.engine, &words);
    call.reply().array(requests.len());
    call.transaction = Some(Transaction::of(server.node.engine.effect_log()));
    for request in &requests {
        let (entry, args) = (request.entry, request.args);
        let (begun, start) = (Ticks::now(), call.session.out.len());
        let part = if requests.len() == 1 { Part::Whole } else { Part::OfTransaction };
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
        let done = Done { nanos, failed, reply: start..call.session.out.len() };
        book(call, entry, args, &done);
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
