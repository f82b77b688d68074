//! SAVE, BGSAVE, LASTSAVE, BGREWRITEAOF, BACKUP.RECORD, DATA.INCOMPLETE: the commands around the files of the data. How they are
//! written, `durability` knows.

use larder_commands::rules::Rules;
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group};

use crate::dispatch::runner::{Call, ControlCommand};
use crate::durability::save_state::SaveError;
use crate::durability::{incomplete, save};
use crate::system::clock::now;

const BASE: Draft = Command { ..Command::control(Group::Server) };
const RARE: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_ASYNC_LOADING);

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[
    ControlCommand::new(
        Command {
            name: "backup.record",
            arity: 2,
            since: "0.2.0",
            flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE),
            summary: "Records the age of the last complete backup, for INFO and the metrics.",
            usage: "seconds",
            ..BASE.with(Rules::LOCAL)
        },
        record_backup,
    ),
    ControlCommand::new(
        Command {
            name: "data.incomplete",
            arity: -2,
            since: "0.9.0",
            flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE),
            summary: "Records that a restore or an import has begun on this node, or that it has ended.",
            usage: "<SET reason | CLEAR>",
            ..BASE.with(Rules::LOCAL)
        },
        mark_incomplete,
    ),
    ControlCommand::new(
        Command {
            name: "bgrewriteaof",
            flags: RARE,
            summary: "Compacts the append-only file in the background.",
            ..BASE.with(Rules::LOCAL.one_node("Send it to each node"))
        },
        bgrewriteaof,
    ),
    ControlCommand::exclusive(
        Command {
            name: "bgsave",
            arity: -1,
            flags: RARE,
            summary: "Saves an RDB snapshot in the background.",
            usage: "[SCHEDULE | CANCEL]",
            ..BASE.with(Rules::LOCAL.one_node("Use 'larder cluster backup'"))
        },
        bgsave,
    ),
    ControlCommand::new(
        Command {
            name: "lastsave",
            flags: Flags::LOADING.or(Flags::STALE).or(Flags::FAST),
            categories: &["@admin", "@dangerous"],
            summary: "Returns when the last snapshot was saved, in Unix seconds.",
            tips: &["nondeterministic_output"],
            ..BASE.with(Rules::LOCAL)
        },
        lastsave,
    ),
    ControlCommand::exclusive(
        Command {
            name: "save",
            flags: RARE.or(Flags::NO_MULTI),
            complexity: "O(N) where N is the total number of keys in all databases",
            summary: "Saves an RDB snapshot, and blocks all clients until it is done.",
            ..BASE.with(Rules::LOCAL.one_node("Use 'larder cluster backup'"))
        },
        save_command,
    ),
];

/// Modifications so far. Complete only in the exclusive section.
pub fn modifications(call: &Call<'_, '_, '_>) -> u64 {
    let others = call.others.iter().flat_map(|others| others.iter());
    call.runner.stats.dirty + others.map(|state| state.stats.dirty).sum::<u64>()
}

fn bgsave(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if args.len() == 2 && args.is(1, "CANCEL") {
        return cancel(call);
    }
    if args.len() > 2 || (args.len() == 2 && !args.is(1, "SCHEDULE")) {
        return Err(CommandError::SYNTAX);
    }
    let saves = &call.runner.server.durability.saves;
    if call.in_exec && !saves.is_running() {
        // A save of this moment would have half of the transaction.
        saves.schedule();
        call.reply().simple("Background saving scheduled");
        return Ok(());
    }
    let dirty = modifications(call);
    save::begin(call.runner.server, dirty).map_err(|error| match error {
        SaveError::Busy => CommandError::text("ERR Background save already in progress"),
        other => CommandError::new(format!("ERR {other}")),
    })?;
    call.reply().simple("Background saving started");
    Ok(())
}

/// BGSAVE CANCEL. The old file stays, and a cancelled save does not count as a failed one.
fn cancel(call: &mut Call<'_, '_, '_>) -> Result<(), CommandError> {
    let saves = &call.runner.server.durability.saves;
    let answer = if saves.is_running() {
        saves.give_up();
        "Background saving cancelled"
    } else if saves.unschedule() {
        "Scheduled background saving cancelled"
    } else {
        return Err(CommandError::text(
            "ERR Background saving is currently not in progress or scheduled",
        ));
    };
    call.reply().simple(answer);
    Ok(())
}

fn bgrewriteaof(call: &mut Call<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    if !server.durability.aof.ask_rewrite(server) {
        return Err(CommandError::text(
            "ERR Background append only file rewriting already in progress",
        ));
    }
    let waits = call.in_exec || server.durability.saves.is_running();
    call.reply().simple(match waits {
        true => "Background append only file rewriting scheduled",
        false => "Background append only file rewriting started",
    });
    Ok(())
}

fn save_command(call: &mut Call<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    let dirty = modifications(call);
    let server = call.runner.server;
    // `larder cluster` saves only before it restarts the node.
    server.durability.saves.set_for_restart(call.session.modes.operator.is_some());
    let saved = save::save_now(server, dirty);
    server.durability.saves.set_for_restart(false);
    saved.map_err(|error| match error {
        SaveError::Busy => CommandError::text("ERR Background save already in progress"),
        other => {
            let config = server.node.config();
            let (dir, file) = (&config.dir, &config.dbfilename);
            CommandError::new(format!("ERR The data can't be saved to {dir}/{file}: {other}"))
        }
    })?;
    call.reply().ok();
    Ok(())
}

fn record_backup(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let (server, age_s, now_s) = (call.runner.server, args.i64(1)?, now().0 / 1000);
    if !(0..now_s).contains(&age_s) {
        return Err(CommandError::text("ERR the age of the backup is out of range"));
    }
    let saved =
        server.durability.last_backup.record(now_s - age_s, &server.node.config().dbfilename);
    saved.map_err(|error| {
        CommandError::new(format!(
            "ERR the time is kept only until a restart, because dir cannot be written: {error}"
        ))
    })?;
    call.reply().ok();
    Ok(())
}

fn mark_incomplete(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let (mark, config) =
        (&call.runner.server.durability.incomplete, call.runner.server.node.config());
    let stored = match args.len() {
        3 if args.is(1, "SET") => {
            let wrong = CommandError::text("ERR the reason must be a short line of ASCII text");
            let stored = mark.set(incomplete::parse(args.at(2)).ok_or(wrong)?, &config.dbfilename);
            // Without persistence, the data does not outlast a restart either.
            stored.or_else(|error| {
                if config.appendonly || !config.save.is_empty() { Err(error) } else { Ok(()) }
            })
        }
        2 if args.is(1, "CLEAR") => mark.clear(&config.dbfilename),
        _ => return Err(CommandError::SYNTAX),
    };
    stored.map_err(|error| CommandError::new(format!("ERR dir cannot be written: {error}")))?;
    call.reply().ok();
    Ok(())
}

fn lastsave(call: &mut Call<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    let at = call.runner.server.durability.saves.last().at_s;
    call.reply().integer(at);
    Ok(())
}
