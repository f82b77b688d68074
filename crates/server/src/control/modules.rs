//! MODULE: what a server says of modules that has none. `redis-cli` and other tools ask.

use larder_commands::rules::Rules;
use larder_commands::{Command, Draft, Flags, Group};

use crate::dispatch::runner::ControlCommand;

const MODULES: Draft = Command { since: "4.0.0", ..Command::control(Group::Server) };

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[ControlCommand::new(
    Command {
        name: "module",
        arity: -2,
        complexity: "Depends on subcommand.",
        summary: "Modules: there are none.",
        subcommands: MODULE,
        ..MODULES.with(Rules::LOCAL)
    },
    |session, _| {
        session.reply().array(0);
        Ok(())
    },
)];

const MODULE: &[Command] = &[
    Command::help(Group::Server, "5.0.0"),
    Command {
        name: "list",
        arity: 2,
        flags: Flags::ADMIN.or(Flags::NOSCRIPT),
        complexity: "O(N) where N is the number of loaded modules.",
        summary: "The modules that are loaded.",
        tips: &["nondeterministic_output_order"],
        ..MODULES.with(Rules::LOCAL)
    },
];
