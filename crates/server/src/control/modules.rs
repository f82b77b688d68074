//! MODULE: the modules whose commands are built in. Clients look for them before they use JSON or Bloom filters.

use larder_base::modules::{Dialect, PROVIDED};
use larder_commands::rules::Rules;
use larder_commands::{Command, Draft, Flags, Group};
use larder_protocol::reply::Reply;

use crate::dispatch::runner::ControlCommand;

const MODULES: Draft = Command { since: "4.0.0", ..Command::control(Group::Server) };

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[ControlCommand::new(
    Command {
        name: "module",
        arity: -2,
        complexity: "Depends on subcommand.",
        summary: "Groups the subcommands about the built-in modules.",
        subcommands: MODULE,
        ..MODULES.with(Rules::LOCAL)
    },
    |session, _| {
        list(session.dialect(), &mut session.reply());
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
        summary: "Lists the built-in modules.",
        tips: &["nondeterministic_output_order"],
        ..MODULES.with(Rules::LOCAL)
    },
];

/// Writes the list that MODULE LIST and HELLO share.
pub(super) fn list(dialect: Dialect, reply: &mut Reply<'_>) {
    reply.array(PROVIDED.len());
    for module in PROVIDED {
        reply.map(4);
        reply.bulk(b"name");
        let name = if dialect == Dialect::Valkey { module.valkey_name } else { module.name };
        reply.bulk(name.as_bytes());
        reply.bulk(b"ver");
        reply.integer(module.version);
        reply.bulk(b"path");
        reply.bulk(b"");
        reply.bulk(b"args");
        reply.array(0);
    }
}
