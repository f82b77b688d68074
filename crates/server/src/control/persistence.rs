//! SAVE, BGSAVE, LASTSAVE, BGREWRITEAOF: the commands around the files of the data. How they are written, `durability`
//! knows.

use larder_commands::{Args, Command, CommandError, Flags, Group};

use super::{ControlCommand, Session};
use crate::durability::save;

const BASE: Command = Command { ..Command::control(Group::Server) };
const RARE: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_ASYNC_LOADING);

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[
    ControlCommand::new(
        Command {
            name: "bgrewriteaof",
            flags: RARE,
            summary: "Writes the append-only file anew, as short as it can be, while everybody goes on.",
            ..BASE
        },
        bgrewriteaof,
    ),
    ControlCommand::exclusive(
        Command {
            name: "bgsave",
            arity: -1,
            flags: RARE,
            summary: "Saves the data to disk, while everybody goes on.",
            usage: "[SCHEDULE | CANCEL]",
            ..BASE
        },
        bgsave,
    ),
    ControlCommand::new(
        Command {
            name: "lastsave",
            flags: Flags::LOADING.or(Flags::STALE).or(Flags::FAST),
            categories: &["@admin", "@dangerous"],
            summary: "When the data was last saved to disk, in Unix seconds.",
            tips: &["nondeterministic_output"],
            ..BASE
        },
        lastsave,
    ),
    ControlCommand::exclusive(
        Command {
            name: "save",
            flags: RARE.or(Flags::NO_MULTI),
            complexity: "O(N) where N is the total number of keys in all databases",
            summary: "Saves the data to disk; everybody waits.",
            ..BASE
        },
        save_command,
    ),
];

/// Modifications so far. Complete only in the exclusive section.
pub fn modifications(session: &Session<'_, '_, '_>) -> u64 {
    let others = session.others.iter().flat_map(|others| others.iter());
    session.runner.stats.dirty + others.map(|state| state.stats.dirty).sum::<u64>()
}

fn bgsave(session: &mut Session<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if args.len() == 2 && args.is(1, "CANCEL") {
        return cancel(session);
    }
    if args.len() > 2 || (args.len() == 2 && !args.is(1, "SCHEDULE")) {
        return Err(CommandError::SYNTAX);
    }
    let saves = &session.runner.server.saves;
    if session.in_exec && !saves.is_running() {
        // A save of this moment would have half of the transaction.
        saves.schedule();
        session.reply().simple("Background saving scheduled");
        return Ok(());
    }
    let dirty = modifications(session);
    save::begin(session.runner.server, dirty).map_err(|error| match error {
        save::SaveError::Busy => CommandError::text("ERR Background save already in progress"),
        other => CommandError::new(format!("ERR {other}")),
    })?;
    session.reply().simple("Background saving started");
    Ok(())
}

/// BGSAVE CANCEL. The old file stays, and a cancelled save does not count as a failed one.
fn cancel(session: &mut Session<'_, '_, '_>) -> Result<(), CommandError> {
    let saves = &session.runner.server.saves;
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
    session.reply().simple(answer);
    Ok(())
}

fn bgrewriteaof(session: &mut Session<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    let server = session.runner.server;
    if !server.aof.ask_rewrite(server) {
        return Err(CommandError::text(
            "ERR Background append only file rewriting already in progress",
        ));
    }
    let waits = session.in_exec || server.saves.is_running();
    session.reply().simple(match waits {
        true => "Background append only file rewriting scheduled",
        false => "Background append only file rewriting started",
    });
    Ok(())
}

fn save_command(session: &mut Session<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    let dirty = modifications(session);
    let server = session.runner.server;
    save::save_now(server, dirty).map_err(|error| match error {
        save::SaveError::Busy => CommandError::text("ERR Background save already in progress"),
        other => {
            let config = server.config();
            let (dir, file) = (&config.dir, &config.dbfilename);
            CommandError::new(format!("ERR The data can't be saved to {dir}/{file}: {other}"))
        }
    })?;
    session.reply().ok();
    Ok(())
}

fn lastsave(session: &mut Session<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    let at = session.runner.server.saves.last().at_s;
    session.reply().integer(at);
    Ok(())
}
