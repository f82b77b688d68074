//! MIGRATE: reads what is asked for; `cluster::migrate` moves the keys.

use std::sync::Arc;
use std::time::Duration;

use larder_commands::rules::{Route, Rules, Secrets, Special};
use larder_commands::{Args, Command, CommandError, Flags, Group, KeySpec};

use super::nested::{self, Part};
use crate::cluster::migrate::{self, Wanted};
use crate::cluster::peer::Auth;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::node::worker_messages::WorkerMessage;
use crate::request::Request;
use crate::system::threads;

/// Milliseconds where none are given.
const TIMEOUT_MS: i64 = 1000;

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[ControlCommand::new(
    Command {
        name: "migrate",
        arity: -6,
        since: "2.6.0",
        flags: Flags::WRITE.or(Flags::MOVABLE_KEYS),
        categories: &["@dangerous"],
        keys: &[
            KeySpec::one(3, "RW access delete"),
            KeySpec::keywords("KEYS", -2, "RW access delete incomplete"),
        ],
        complexity: "The time of DUMP and DEL here and of RESTORE there, for each key.",
        summary: "Moves keys to another server.",
        usage: "host port <key | \"\"> destination-db timeout [COPY] [REPLACE] [AUTH password | AUTH2 username password] [KEYS key [key ...]]",
        tips: &["nondeterministic_output"],
        ..Command::control(Group::Generic)
            .with(Rules::at(Route::Owner).secrets(Secrets::TargetLogin).and(Special::Migrates))
    },
    run,
)];

fn run(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let wanted = read(args)?;
    let regions = &call.runner.server.node.engine.regions;
    if wanted.keys.iter().any(|key| regions.is_shared(call.session.db, key)) {
        return Err(CommandError::text(
            "ERR MIGRATE cannot move keys that are shared between regions: use DUMP and RESTORE",
        ));
    }
    if call.in_exec {
        return run_in_transaction(call, &wanted);
    }
    let server = call.runner.server;
    let Some(entry) = server.node.engine.registry.find(args.at(0)) else { return Ok(()) };
    let db = call.session.db;
    let Some(shared) = server.myself() else { return Ok(()) };
    let waiter = super::waiter(call, entry, args, None);
    let theirs = Arc::clone(&waiter);
    let started = threads::spawn("migrate", move || {
        let reply = migrate::run(&*shared, db, &wanted);
        if theirs.end() {
            let address = theirs.address;
            shared
                .node
                .post(address.worker, WorkerMessage::Served(address.token, reply.into(), None));
        }
        shared.node.wake_all();
        shared.node.engine.journal.wake();
    });
    if let Err(error) = started {
        call.session.waiting = None;
        return Err(CommandError::new(format!("ERR No thread to move keys: {error}")));
    }
    Ok(())
}

/// A transaction or script has the server to itself, and cannot wait aside.
fn run_in_transaction(call: &mut Call<'_, '_, '_>, wanted: &Wanted) -> Result<(), CommandError> {
    let (server, start) = (call.runner.server, call.session.out.len());
    let moved = migrate::run_alone(server, call.session.db, wanted, |key| {
        let Some(entry) = server.node.engine.registry.find_recorded(b"del") else { return };
        let words = [b"DEL", key];
        let request =
            Request::resolve(&server.node.engine.keyspace, entry, Args::new(&words), None);
        nested::run_alone(call, &request, Part::OfTransaction);
        call.session.out.truncate(start);
    });
    let moved = moved.map_err(|error| CommandError::new(error.to_string()))?;
    call.reply().simple(if moved { "OK" } else { "NOKEY" });
    Ok(())
}

fn read(args: Args<'_>) -> Result<Wanted, CommandError> {
    let mut wanted = Wanted { keys: vec![args.at(3).to_vec()], ..Wanted::default() };
    let mut at = 6;
    while at < args.len() {
        let more = args.len() - at - 1;
        if args.is(at, "COPY") {
            wanted.copy = true;
        } else if args.is(at, "REPLACE") {
            wanted.replace = true;
        } else if args.is(at, "AUTH") && more >= 1 {
            wanted.auth = Some(Auth { user: None, password: args.at(at + 1).to_vec() });
            at += 1;
        } else if args.is(at, "AUTH2") && more >= 2 {
            let user = Some(args.at(at + 1).to_vec());
            wanted.auth = Some(Auth { user, password: args.at(at + 2).to_vec() });
            at += 2;
        } else if args.is(at, "KEYS") {
            if !args.at(3).is_empty() {
                return Err(CommandError::text(
                    "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
                ));
            }
            wanted.keys = args.from(at + 1).iter().map(|key| key.to_vec()).collect();
            break;
        } else {
            return Err(CommandError::SYNTAX);
        }
        at += 1;
    }
    let timeout = args.i64(5)?;
    wanted.db = args.i64(4)?;
    let ms = if timeout <= 0 { TIMEOUT_MS } else { timeout };
    wanted.timeout = Duration::from_millis(ms.unsigned_abs());
    wanted.host = String::from_utf8_lossy(args.at(1)).into_owned();
    // What no port can be is not connected to.
    wanted.port = args.i64(2).ok().and_then(|port| u16::try_from(port).ok()).unwrap_or(0);
    Ok(wanted)
}
