//! FUNCTION and FCALL. The libraries are `crate::node::functions`; a function runs as a script does.

use larder_commands::rules::{Merge, Replay, Rules, Special};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group, scripts};

use super::scripting::{eval, forget_old_libraries, kill};
use super::{bad_subcommand, named};
use crate::dispatch::listings;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::durability::record;
use crate::node::functions::FunctionRegistry;

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[
    ControlCommand::new(scripts::FCALL, eval),
    ControlCommand::new(scripts::FCALL_RO, eval),
    ControlCommand::sometimes_exclusive(
        Command {
            name: "function",
            arity: -2,
            since: "7.0.0",
            flags: Flags::MAY_REPLICATE,
            complexity: "Depends on subcommand.",
            summary: "Groups the subcommands that manage function libraries.",
            subcommands: FUNCTION,
            ..Command::control(Group::Scripting).with(Rules::PRIMARY.replay(Replay::Functions))
        },
        function,
        FunctionRegistry::is_change,
    ),
];

const SUB: Draft =
    Command { since: "7.0.0", flags: Flags::NOSCRIPT, ..Command::control(Group::Scripting) };
const CHANGE: Draft = Command {
    flags: Flags::NOSCRIPT.or(Flags::WRITE),
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    ..SUB
};
const ADDITION: Draft =
    Command { arity: -3, flags: Flags::NOSCRIPT.or(Flags::WRITE).or(Flags::DENYOOM), ..CHANGE };

const FUNCTION: &[Command] = &[
    Command {
        name: "delete",
        arity: 3,
        summary: "Removes a function library.",
        usage: "library-name",
        ..CHANGE.with(Rules::on_shards(Merge::AllSucceeded))
    },
    Command {
        name: "dump",
        arity: 2,
        complexity: "O(N) where N is the number of functions",
        summary: "Serializes all libraries, in the format that FUNCTION RESTORE reads.",
        ..SUB.with(Rules::PRIMARY)
    },
    Command {
        name: "flush",
        arity: -2,
        complexity: "O(N) where N is the number of functions deleted",
        summary: "Removes all function libraries.",
        usage: "[ASYNC | SYNC]",
        ..CHANGE.with(Rules::on_shards(Merge::AllSucceeded))
    },
    Command {
        rules: Rules::PRIMARY.and(Special::Help),
        ..Command::help(Group::Scripting, "7.0.0")
    },
    Command {
        name: "kill",
        arity: 2,
        flags: Flags::NOSCRIPT.or(Flags::ALLOW_BUSY),
        summary: "Stops the running function, unless it has written.",
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        ..SUB.with(Rules::on_shards(Merge::OneSucceeded).and(Special::BesideScript))
    },
    Command {
        name: "list",
        arity: -2,
        complexity: "O(N) where N is the number of functions",
        summary: "Describes the libraries and their functions.",
        usage: "[LIBRARYNAME library-name-pattern] [WITHCODE]",
        tips: &["nondeterministic_output_order"],
        ..SUB.with(Rules::PRIMARY)
    },
    Command {
        name: "load",
        complexity: "O(1) (considering compilation time is redundant)",
        summary: "Loads a function library from its source code.",
        usage: "[REPLACE] function-code",
        ..ADDITION.with(Rules::on_shards(Merge::AllSucceeded))
    },
    Command {
        name: "restore",
        complexity: "O(N) where N is the number of functions on the payload",
        summary: "Loads the libraries from the output of FUNCTION DUMP.",
        usage: "serialized-value [FLUSH | APPEND | REPLACE]",
        ..ADDITION.with(Rules::on_shards(Merge::AllSucceeded))
    },
    Command {
        name: "stats",
        arity: 2,
        flags: Flags::NOSCRIPT.or(Flags::ALLOW_BUSY),
        summary: "Reports the running function, and the numbers of libraries and functions.",
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        ..SUB.with(Rules::PRIMARY.and(Special::BesideScript))
    },
];

fn function(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    match named(args, FUNCTION) {
        "flush" if args.len() > 3 => return Err(bad_subcommand(args)),
        "restore" if args.len() > 4 => return Err(bad_subcommand(args)),
        "load" | "delete" | "flush" | "restore" => return change(call, args),
        "dump" => {
            let payload = server.node.functions.read(larder_script::Functions::dump);
            call.reply().bulk(&payload);
        }
        "list" => {
            let (pattern, with_code) = list_options(args)?;
            let mut reply = call.reply();
            server.node.functions.read(|all| all.write_list(pattern, with_code, &mut reply));
        }
        "stats" => {
            let is_redacted = listings::hides_foreign_arguments(server, call.session);
            let write_running = server.node.scripts.slow.write_running(is_redacted)?;
            let (libraries, functions) =
                server.node.functions.read(larder_script::Functions::counts);
            let mut reply = call.reply();
            reply.map(2);
            reply.bulk(b"running_script");
            write_running(&mut reply);
            reply.bulk(b"engines");
            reply.map(1);
            reply.bulk(b"LUA");
            reply.map(2);
            reply.bulk(b"libraries_count");
            reply.count(libraries);
            reply.bulk(b"functions_count");
            reply.count(functions);
        }
        _ => kill(call, true)?,
    }
    Ok(())
}

fn change(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    server.replication.admit(false, true)?;
    let name = server.node.functions.change(args)?;
    forget_old_libraries(server);
    call.runner.stats.dirty += 1;
    let db = call.session.db;
    if let Some(transaction) = &mut call.transaction {
        transaction.make_way(Flags::WRITE, db, true);
    }
    record::record_request(server.node.engine.effect_log(), db, args);
    match name {
        Some(name) => call.reply().bulk(&name),
        None => call.reply().ok(),
    }
    Ok(())
}

/// The pattern of FUNCTION LIST, and whether it shows sources.
fn list_options<'a>(args: Args<'a>) -> Result<(Option<&'a [u8]>, bool), CommandError> {
    let (mut pattern, mut with_code, mut at) = (None, false, 2);
    while at < args.len() {
        if !with_code && args.is(at, "WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && args.is(at, "LIBRARYNAME") {
            at += 1;
            if at >= args.len() {
                return Err(CommandError::text("ERR library name argument was not given"));
            }
            pattern = Some(args.at(at));
        } else {
            return Err(CommandError::quoting([b"ERR Unknown argument ", args.at(at)].concat()));
        }
        at += 1;
    }
    Ok((pattern, with_code))
}
