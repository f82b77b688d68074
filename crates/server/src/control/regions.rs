//! REGION: the settings of active-active regions, and the start of a link. `larder geo` and other regions send these.

use larder_commands::rules::{Rules, Special};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group};
use larder_regions::link::PROTOCOL;

use super::named;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::regions::incoming;
use crate::regions::setup::{self, Join};

const ADMIN: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::STALE).or(Flags::NO_MULTI);
const BASE: Draft = Command { since: "0.1.0", ..Command::control(Group::Server) };

/// The rows. The command is Larder's own, and `since` is its version.
pub const COMMANDS: &[ControlCommand] = &[ControlCommand::sometimes_exclusive(
    Command {
        name: "region",
        arity: -2,
        complexity: "Depends on subcommand.",
        summary: "Groups the subcommands that configure and link active-active regions.",
        subcommands: REGION,
        ..BASE.with(Rules::LOCAL)
    },
    run,
    |args| args.is(1, "CONFIGURE"),
)];

const REGION: &[Command] = &[
    Command {
        name: "configure",
        arity: -3,
        flags: ADMIN.or(Flags::MAY_REPLICATE),
        complexity: "O(N) where N is the number of keys, when the server joins a group.",
        summary: "Sets the regions and prefixes of this server's group of regions.",
        usage: "settings [MERGE | DROP]",
        ..BASE.with(
            Rules::LOCAL
                .one_node("Use 'larder geo'")
                .and(Special::Logged)
                .and(Special::Reveals)
                .stands_for(&["replicaof"]),
        )
    },
    Command::help(Group::Server, "0.1.0"),
    Command {
        name: "link",
        arity: 3,
        flags: ADMIN,
        summary: "Turns the connection into a link from another region.",
        usage: "protocol",
        ..BASE.with(Rules::LOCAL.and(Special::Reveals).stands_for(&["psync", "restore"]))
    },
    Command {
        name: "settings",
        arity: 2,
        flags: ADMIN,
        summary: "Returns the regions and prefixes of this server's group of regions.",
        ..BASE.with(Rules::LOCAL)
    },
];

fn run(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    if call.in_exec {
        return Err(CommandError::text("ERR Command not allowed inside a transaction"));
    }
    match named(args, REGION) {
        "configure" => {
            let refused = |reason| CommandError::new(format!("ERR {reason}"));
            let join = match args.len() {
                3 => None,
                4 if args.is(3, "MERGE") => Some(Join::Merge),
                4 if args.is(3, "DROP") => Some(Join::Drop),
                _ => return Err(CommandError::text("ERR syntax error")),
            };
            setup::configure(server, args.at(2), join).map_err(refused)?;
            call.runner.stats.dirty += 1;
            call.reply().ok();
        }
        "link" => {
            if !args.is(2, PROTOCOL) {
                return Err(CommandError::new(format!(
                    "ERR this server speaks version {PROTOCOL} of the link protocol"
                )));
            }
            if let Some(shared) = server.myself() {
                call.depart(Box::new(move |client| incoming::take_over(&(shared as _), client)))?;
            }
            call.reply().ok();
        }
        _ if server.node.engine.regions.settings.epoch == 0 => call.reply().null(),
        _ => call.reply().bulk(server.node.engine.regions.settings.without_rules().as_bytes()),
    }
    Ok(())
}
