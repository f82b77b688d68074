//! MULTI, EXEC, DISCARD, WATCH, UNWATCH: queueing, and running a queue as one. All keys of all queued
//! commands are locked at once, so a transaction is as atomic as one command.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_base::rng::Rng;
use larder_commands::{Args, Command, CommandError, Flags, Group, KeySpec, Run};
use larder_engine::registry::Entry;
use larder_protocol::reply::Reply;
use larder_store::{DbIndex, ExpiryMode, Interest, View};

use crate::by_slot;
use crate::client::{Client, Multi};
use crate::clock::Ticks;
use crate::control::control_of;
use crate::control::{ControlCommand, Session, persistence};
use crate::dispatch;
use crate::durability::record::{Copies, Transaction};
use crate::durability::save;
use crate::execution::{self, Execution, Origin};
use crate::recorder::CompletedCommand;
use crate::request::Request;
use crate::server::Server;
use crate::users;

const BASE: Command = Command {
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
            ..BASE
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
            ..BASE
        },
        exec,
    ),
    ControlCommand::new(
        Command { name: "discard", since: "2.0.0", summary: "Forgets what was queued.", ..BASE },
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
            ..BASE
        },
        watch,
    ),
    ControlCommand::new(
        Command { name: "unwatch", since: "2.2.0", summary: "Forgets all watched keys.", ..BASE },
        unwatch,
    ),
];

/// Commands that a transaction does not queue.
pub fn runs_at_once(name: &str) -> bool {
    matches!(name, "exec" | "discard" | "multi" | "watch" | "quit" | "reset")
}

/// Queues a request of a command with these flags.
pub fn queue(server: &Server, client: &mut Client, args: Args<'_>, flags: Flags) {
    if let Some(multi) = &mut client.multi {
        multi.needs_memory |= flags.has(Flags::DENYOOM);
        multi.writes |= flags.has(Flags::WRITE);
        multi.needs_loaded |= !flags.has(Flags::LOADING);
        multi.needs_settled |= flags.has(Flags::NO_ASYNC_LOADING);
        multi.needs_fresh |= !flags.has(Flags::STALE);
        if args.is(0, "SELECT") {
            let number = args.i64(1).ok().and_then(|number| u8::try_from(number).ok());
            // One that fails leaves the database as it is.
            let number = number.filter(|number| usize::from(*number) < server.keyspace.databases());
            multi.selected = number.map(DbIndex).or(multi.selected);
        }
        multi.bytes += dispatch::memory_of(args.all());
        multi.queue.push(dispatch::owned(args));
        Reply::new(&mut client.out, client.version).simple("QUEUED");
    }
}

/// Ends a transaction whose EXEC was refused.
pub fn abort(server: &Server, client: &mut Client, fault: &CommandError) -> CommandError {
    client.multi = None;
    forget_watches(server, client);
    let text = fault.as_bytes();
    let reason = text.strip_prefix(b"ERR ").unwrap_or(text);
    CommandError::quoting([b"EXECABORT Transaction discarded because of: ", reason].concat())
}

/// Whether the transaction of this client has a command that must run in the exclusive section.
pub fn needs_exclusive(server: &Server, client: &Client) -> bool {
    let queue = client.multi.as_ref().map_or(&[][..], |multi| &multi.queue);
    queue.iter().filter_map(|args| server.registry.find(args.first()?)).any(|entry| {
        entry.command.flags.has(Flags::WHOLE_KEYSPACE) || matches!(entry.command.run, Run::Control)
    })
}

/// Forgets a client's watched keys.
pub fn forget_watches(server: &Server, client: &mut Client) {
    let Some(flag) = client.watch.take() else { return };
    let mut watch = server.watch.lock();
    client.watched_bytes = 0;
    for (db, key) in std::mem::take(&mut client.watched).into_keys() {
        let name = by_slot::name(db, &key);
        if let Some(flags) = watch.get_mut(&name) {
            flags.retain(|other| !Arc::ptr_eq(other, &flag));
            if flags.is_empty() {
                watch.remove(&name);
            }
        }
    }
}

fn multi(session: &mut Session<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    if session.client.multi.is_some() {
        return Err(CommandError::text("ERR MULTI calls can not be nested"));
    }
    session.client.multi = Some(Multi::default());
    session.reply().ok();
    Ok(())
}

fn discard(session: &mut Session<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    if session.client.multi.take().is_none() {
        return Err(CommandError::text("ERR DISCARD without MULTI"));
    }
    forget_watches(session.runner.server, session.client);
    session.reply().ok();
    Ok(())
}

fn watch(session: &mut Session<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if session.client.multi.is_some() {
        return Err(CommandError::text("ERR WATCH inside MULTI is not allowed"));
    }
    let server = session.runner.server;
    let db = session.client.db;
    let flag = session.client.watch.get_or_insert_with(|| Arc::new(AtomicBool::new(false))).clone();
    for key in args.from(1) {
        let name = (db, Box::from(*key));
        if session.client.watched.contains_key(&name) {
            continue;
        }
        let at = server.keyspace.locate(key);
        // A key that is due already is gone before it is watched: its end is told to others, not to us.
        let Some(mut view) = session.lock([(db, at)]) else { return Ok(()) };
        view.contains(key);
        dispatch::publish_changes(server, &mut view, session.client.id, session.runner.ready);
        let Some(mut view) = session.lock([(db, at)]) else { return Ok(()) };
        view.set_expiry_mode(ExpiryMode::Hide);
        let there = view.contains(key);
        view.set_interest(key, Interest::WATCHED, true);
        server.watch.lock().entry(by_slot::name(db, key)).or_default().push(Arc::clone(&flag));
        drop(view);
        session.client.watched.insert(name, there);
        session.client.watched_bytes += key.len();
    }
    session.reply().ok();
    Ok(())
}

/// Shows a queued command to those who monitor.
fn show(server: &Server, client: &Client, request: &Request<'_>) {
    if dispatch::is_shown(request.entry.command, request.args) {
        server.monitors.show(server, client, request.entry.command, request.args);
    }
}

fn unwatch(session: &mut Session<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    forget_watches(session.runner.server, session.client);
    session.reply().ok();
    Ok(())
}

fn exec(session: &mut Session<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    let Some(multi) = session.client.multi.take() else {
        return Err(CommandError::text("ERR EXEC without MULTI"));
    };
    let flag = session.client.watch.clone();
    let server = session.runner.server;
    if multi.broken {
        forget_watches(server, session.client);
        return Err(CommandError::text(
            "EXECABORT Transaction discarded because of previous errors.",
        ));
    }
    if session.others.is_some() {
        session.in_exec = true;
        session.hear_first();
        run_exclusive(session, &multi, flag.as_deref());
        session.in_exec = false;
        let dirty = persistence::modifications(session);
        save::begin_scheduled(server, dirty);
    } else if !run_locked(session, &multi, flag.as_deref()) {
        session.client.multi = Some(multi);
        return Ok(());
    }
    forget_watches(server, session.client);
    Ok(())
}

/// Data commands only; false if the transaction was not begun, since somebody holds its slots for long.
fn run_locked(session: &mut Session<'_, '_, '_>, multi: &Multi, flag: Option<&AtomicBool>) -> bool {
    let words = words_of(multi);
    let requests = resolve(session.runner.server, &words);
    let Some(all) = run_queue(session, &requests, flag) else { return false };
    for (done, request) in all.iter().zip(&requests) {
        book(session, request.entry, request.args, done);
    }
    true
}

/// The queued requests as arguments.
pub fn words_of(multi: &Multi) -> Vec<Vec<&[u8]>> {
    multi.queue.iter().map(|owned| owned.iter().map(Vec::as_slice).collect()).collect()
}

/// Finds commands and keys of the queued requests.
pub fn resolve<'q>(server: &Server, words: &'q [Vec<&'q [u8]>]) -> Vec<Request<'q>> {
    let one = |words: &'q Vec<&'q [u8]>| {
        let entry = server.registry.find(words.first()?)?;
        Some(Request::resolve(&server.keyspace, entry, Args::new(words), None))
    };
    words.iter().filter_map(one).collect()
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
    session: &mut Session<'_, '_, '_>,
    requests: &[Request<'_>],
    flag: Option<&AtomicBool>,
) -> Option<Vec<Done>> {
    let server = session.runner.server;
    let db = session.client.db;
    let keys = requests.iter().flat_map(|request| &request.keys);
    let watched = session.client.watched.keys();
    let places: Vec<_> = keys
        .map(|key| (db, key.at))
        .chain(watched.map(|(db, key)| (*db, server.keyspace.locate(key))))
        .collect();
    let mut view = session.lock(places)?;
    let changed = has_changed(session.client, &mut view, flag);
    view.select(db);
    if changed {
        dispatch::publish_changes(server, &mut view, session.client.id, session.runner.ready);
        session.reply().null_array();
        return Some(Vec::new());
    }
    if !server.monitors.is_idle() {
        for request in requests {
            show(server, session.client, request);
        }
    }
    session.reply().array(requests.len());
    let client = &mut *session.client;
    let now = session.runner.now;
    let check = |request| users::check_queued(server, client, request, now).err();
    let refusals: Vec<Option<CommandError>> = match client.is_limited {
        true => requests.iter().map(check).collect(),
        false => Vec::new(),
    };
    let mut execution = begin(server, client, Origin::Transaction, view, session.runner.rng);
    let mut all = Vec::with_capacity(requests.len());
    for request in requests {
        let (begun, start) = (Ticks::now(), execution.reply().len());
        let failed = match refusals.get(all.len()) {
            Some(Some(fault)) => {
                execution.reply().error_bytes(fault.as_bytes());
                true
            }
            _ => execution.call(request, session.runner.ready).is_err(),
        };
        let nanos = Ticks::now().nanos_since(begun);
        all.push(Done { nanos, failed, reply: start..execution.reply().len() });
    }
    execution.commit(session.runner.stats, session.runner.ready);
    Some(all)
}

/// Begins the data commands of a client's transaction or script, whose replies go to the client's output.
fn begin<'e, 'a>(
    server: &'e Server,
    client: &'a mut Client,
    origin: Origin<'a>,
    mut keys: View<'a>,
    rng: &'a mut Rng,
) -> Execution<'e, 'a> {
    keys.no_touch = client.no_touch;
    let caller = dispatch::caller(server, client);
    Execution::begin(
        server,
        origin,
        caller,
        Reply::new(&mut client.out, client.version),
        rng,
        || keys,
    )
}

/// Whether a watched key changed since: one that was there then and is due by now counts as changed, even where what is
/// due stays for now (on a replica, during a pause).
fn has_changed(client: &Client, view: &mut View<'_>, flag: Option<&AtomicBool>) -> bool {
    let mut changed = flag.is_some_and(|flag| flag.load(Ordering::Acquire));
    for ((db, key), was_there) in &client.watched {
        view.select(*db);
        changed |= *was_there && !view.contains(key);
    }
    changed
}

fn book(session: &mut Session<'_, '_, '_>, entry: Entry, args: Args<'_>, done: &Done) {
    let client = &*session.client;
    let reply = client.out.get(done.reply.clone()).unwrap_or(&[]);
    let ran = CompletedCommand { entry, args, nanos: done.nanos, failed: done.failed, reply };
    session.runner.recorder().enter(client, &ran);
}

/// With control commands or such that touch undeclared keys: one by one, while nobody else runs.
fn run_exclusive(session: &mut Session<'_, '_, '_>, multi: &Multi, flag: Option<&AtomicBool>) {
    let server = session.runner.server;
    let db = session.client.db;
    let mut view = server.keyspace.view_all(&server.settings, db, session.runner.now);
    let changed = has_changed(session.client, &mut view, flag);
    dispatch::publish_changes(server, &mut view, session.client.id, session.runner.ready);
    drop(view);
    if changed {
        session.reply().null_array();
        return;
    }
    let words = words_of(multi);
    let requests = resolve(server, &words);
    session.reply().array(requests.len());
    session.transaction = Some(Transaction::of(server.effect_log()));
    for request in &requests {
        let (entry, args) = (request.entry, request.args);
        let (begun, start) = (Ticks::now(), session.client.out.len());
        let part = if requests.len() == 1 { Part::Whole } else { Part::OfTransaction };
        let failed = match users::check_queued(server, session.client, request, session.runner.now)
        {
            Ok(()) => run_alone(session, request, part),
            Err(fault) => {
                session.reply().error_bytes(fault.as_bytes());
                true
            }
        };
        let nanos = Ticks::now().nanos_since(begun);
        // After it ran, as outside transactions: SELECT is shown in the database that it chose.
        if !server.monitors.is_idle() {
            show(server, session.client, request);
        }
        let done = Done { nanos, failed, reply: start..session.client.out.len() };
        book(session, entry, args, &done);
    }
    if let Some(whole) = session.transaction.take() {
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
pub fn run_alone(session: &mut Session<'_, '_, '_>, request: &Request<'_>, part: Part) -> bool {
    let server = session.runner.server;
    let (entry, start) = (request.entry, session.client.out.len());
    if let Run::Data(_) = entry.command.run {
        let client = &mut *session.client;
        let view = execution::view_for(server, client.db, request, session.runner.now);
        let (origin, copies) = match part {
            Part::OfScript(copies) => (Origin::Script, copies),
            Part::OfTransaction | Part::Whole => (Origin::Transaction, Copies::All),
        };
        let mut execution = begin(server, client, origin, view, session.runner.rng);
        execution.set_copies(copies);
        let failed = execution.call(request, session.runner.ready).is_err();
        if let (Some(unit), Some(whole)) = (execution.take_unit(), &mut session.transaction) {
            whole.add(unit, execution.keys().db());
        }
        execution.commit(session.runner.stats, session.runner.ready);
        return failed;
    }
    let db = session.client.db;
    if let Some(whole) = &mut session.transaction {
        whole.make_way(entry.command.flags, db, part == Part::Whole);
    }
    let done = control_of(entry).map(|control| crate::control::run(session, control, request.args));
    if let Some(Err(fault)) = done {
        session.client.out.truncate(start);
        session.reply().error_bytes(fault.as_bytes());
        return true;
    }
    false
}
