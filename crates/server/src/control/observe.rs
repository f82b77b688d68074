//! SLOWLOG, COMMANDLOG and MONITOR: what operators look at while the server runs.

use larder_commands::rules::{Rules, Special};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group};

use super::named;
use crate::dispatch::listings;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::observe::key_scan;
use crate::pubsub::Address;
use crate::server::masks::Masks;
use crate::telemetry::commandlog::{CommandLog, Remarkable};

const ADMIN: Flags = Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE);
const BASE: Draft = Command { arity: -2, complexity: "Depends on subcommand.", ..SUB };
const SUB: Draft = Command { ..Command::control(Group::Server) };
const LOG: Draft = Command { flags: ADMIN, ..SUB };

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[
    ControlCommand::new(
        Command {
            name: "slowlog",
            since: "2.2.12",
            summary: "Groups the subcommands that read and clear the log of slow commands.",
            subcommands: SLOWLOG,
            ..BASE.with(Rules::LOCAL)
        },
        slowlog,
    ),
    ControlCommand::new(
        Command {
            name: "commandlog",
            since: "8.1.0",
            summary: "Groups the subcommands for the logs of slow commands, large requests and large replies.",
            subcommands: COMMANDLOG,
            ..BASE.with(Rules::LOCAL)
        },
        commandlog,
    ),
    ControlCommand::new(
        Command {
            name: "monitor",
            flags: ADMIN.or(Flags::NOSCRIPT),
            summary: "Streams every command that the server runs to this connection.",
            ..SUB.with(Rules::LOCAL.and(Special::Reveals))
        },
        monitor,
    ),
];

const SLOWLOG: &[Command] = &[
    Command::help(Group::Server, "6.2.0"),
    Command {
        name: "get",
        tips: &["request_policy:all_nodes", "nondeterministic_output"],
        arity: -2,
        since: "2.2.12",
        complexity: "O(N) where N is the number of entries returned",
        summary: "Returns the newest entries of the slow log, or the worst and the newest of its different commands.",
        usage: "[count [GROUPED]]",
        ..LOG.with(Rules::LOCAL.and(Special::Reveals))
    },
    Command {
        name: "len",
        tips: &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
        arity: 2,
        since: "2.2.12",
        summary: "Counts the entries of the slow log.",
        ..LOG.with(Rules::LOCAL)
    },
    Command {
        name: "reset",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        arity: 2,
        since: "2.2.12",
        complexity: "O(N) where N is the number of entries in the slowlog",
        summary: "Empties the slow log.",
        ..LOG.with(Rules::LOCAL)
    },
];

const COMMANDLOG: &[Command] = &[
    Command::help(Group::Server, "8.1.0"),
    Command {
        name: "get",
        arity: 4,
        since: "8.1.0",
        complexity: "O(N) where N is the number of entries returned",
        summary: "Returns the newest entries of one log.",
        usage: "count <SLOW | LARGE-REQUEST | LARGE-REPLY>",
        ..LOG.with(Rules::LOCAL.and(Special::Reveals))
    },
    Command {
        name: "len",
        arity: 3,
        since: "8.1.0",
        summary: "Counts the entries of one log.",
        usage: "<SLOW | LARGE-REQUEST | LARGE-REPLY>",
        ..LOG.with(Rules::LOCAL)
    },
    Command {
        name: "reset",
        arity: 3,
        since: "8.1.0",
        complexity: "O(N) where N is the number of entries in the commandlog",
        summary: "Empties one log.",
        usage: "<SLOW | LARGE-REQUEST | LARGE-REPLY>",
        ..LOG.with(Rules::LOCAL)
    },
];

fn slowlog(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let what = named(args, SLOWLOG);
    let count = match (what, args.len()) {
        ("get", 3) => count(args)?,
        ("get", 4) if args.is(3, "GROUPED") => {
            let [slow, ..] = &call.runner.server.logs;
            let groups = slow.grouped(count(args)?).into_iter();
            list(call, groups.map(|it| (it.worst, Some((it.count, it.last_s)))).collect());
            return Ok(());
        }
        ("get", 4..) => return Err(super::bad_subcommand(args)),
        _ => 10,
    };
    let [slow, ..] = &call.runner.server.logs;
    answer(call, slow, what, count);
    Ok(())
}

fn commandlog(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let what = named(args, COMMANDLOG);
    let (count, kind) = if what == "get" { (count(args)?, 3) } else { (0, 2) };
    let [slow, requests, replies] = &call.runner.server.logs;
    let log = if args.is(kind, "SLOW") {
        slow
    } else if args.is(kind, "LARGE-REQUEST") {
        requests
    } else if args.is(kind, "LARGE-REPLY") {
        replies
    } else {
        return Err(CommandError::text(
            "ERR type should be one of the following: slow, large-request, large-reply",
        ));
    };
    answer(call, log, what, count);
    Ok(())
}

fn count(args: Args<'_>) -> Result<usize, CommandError> {
    match args.i64(2) {
        Ok(-1) => Ok(usize::MAX),
        Ok(count) if count >= 0 => Ok(usize::try_from(count).unwrap_or(usize::MAX)),
        _ => Err(CommandError::text("ERR count should be greater than or equal to -1")),
    }
}

fn answer(call: &mut Call<'_, '_, '_>, log: &CommandLog, what: &str, count: usize) {
    match what {
        "len" => call.reply().count(log.len()),
        "reset" => {
            log.clear();
            call.reply().ok();
        }
        _ => list(call, log.newest(count).into_iter().map(|entry| (entry, None)).collect()),
    }
}

/// An entry that stands for a group goes on with the group's size and the time of its newest entry.
fn list(call: &mut Call<'_, '_, '_>, entries: Vec<(Remarkable, Option<(usize, i64)>)>) {
    let server = call.runner.server;
    let confined = listings::confined_user(server, call.session);
    let masks =
        confined.as_ref().and_then(|user| Masks::of(server, user, || key_scan::sample(server)));
    let hides_clients = confined.as_ref().is_some_and(|user| !server.users.may_list_clients(user));
    let mut reply = call.reply();
    reply.array(entries.len());
    for (mut entry, group) in entries {
        if let Some(user) = &confined {
            let words = entry.args.clone();
            listings::redact(user, &entry.subjects, &mut entry.args);
            for (at, masks) in entry.subjects.keys().filter_map(|at| Some((at, masks.as_ref()?))) {
                if let Some((shown, key)) = entry.args.get_mut(at).zip(words.get(at))
                    && shown != key
                {
                    *shown = masks.apply(key);
                }
            }
        }
        reply.array(if group.is_some() { 8 } else { 6 });
        reply.integer(entry.id);
        reply.integer(entry.at_s);
        reply.integer(entry.amount);
        reply.array(entry.args.len());
        entry.args.iter().for_each(|arg| reply.bulk(arg));
        reply.bulk(if hides_clients { b"(redacted)" } else { entry.peer.as_bytes() });
        // Observers leave their own commands out by their name.
        let is_named = !hides_clients || larder_diagnostics::observers::is_named(&entry.name);
        reply.bulk(if is_named { &entry.name } else { b"" });
        if let Some((count, last_s)) = group {
            reply.count(count);
            reply.integer(last_s);
        }
    }
}

fn monitor(call: &mut Call<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    if call.in_exec {
        // What it shows would stand among the replies.
        return Err(CommandError::text("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    if call.session.modes.monitor {
        // Redis ignores it, and does not answer.
        return Ok(());
    }
    let who = Address { worker: call.runner.worker, token: call.token };
    call.session.modes.monitor = true;
    let server = call.runner.server;
    server.node.monitors.add(who, listings::redactor(server, call.session));
    call.reply().ok();
    Ok(())
}
