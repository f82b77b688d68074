//! The table of all control commands, and what is derived from it: the registry, and the catalog that ACL rules refer to.

use std::sync::{LazyLock, OnceLock};

use larder_acl::{Catalog, CatalogRow};
use larder_commands::Command;
use larder_commands::items;
use larder_commands::list::across_slots;
use larder_commands::rules::Secrets;
use larder_engine::registry::Registry;

use super::{
    acl, client, cluster, command, connection, debug, functions, invalidation, key_history,
    key_stats, latency, memory, migrate, modules, observe, persistence, pubsub, regions,
    replication, scripting, search, sentinel, server, settings, transactions,
};
use crate::dispatch::runner::{ControlCommand, ControlTable};
use crate::server::CommandSet;

/// All control commands.
pub fn commands() -> impl Iterator<Item = &'static ControlCommand> {
    [
        acl::COMMANDS,
        connection::COMMANDS,
        cluster::COMMANDS,
        client::COMMANDS,
        server::COMMANDS,
        command::COMMANDS,
        debug::COMMANDS,
        modules::COMMANDS,
        functions::COMMANDS,
        invalidation::COMMANDS,
        key_history::COMMANDS,
        key_stats::COMMANDS,
        latency::COMMANDS,
        memory::COMMANDS,
        migrate::COMMANDS,
        observe::COMMANDS,
        persistence::COMMANDS,
        pubsub::COMMANDS,
        regions::COMMANDS,
        replication::COMMANDS,
        scripting::COMMANDS,
        search::COMMANDS,
        sentinel::COMMANDS,
        settings::COMMANDS,
        transactions::COMMANDS,
    ]
    .into_iter()
    .flatten()
}

/// The control commands, as dispatch needs them.
pub fn controls() -> &'static ControlTable {
    static TABLE: LazyLock<ControlTable> = LazyLock::new(|| {
        let internal = super::memcached::COMMANDS.iter().map(|(control, _)| control);
        ControlTable(commands().chain(internal).collect())
    });
    &TABLE
}

/// The commands as a server needs them, some under other names (`rename-command`).
pub fn command_set(renamed: &[(String, String)]) -> CommandSet {
    CommandSet { registry: registry(renamed), catalog: catalog() }
}

/// All commands by name, some under other names (`rename-command`).
pub fn registry(renamed: &[(String, String)]) -> Registry {
    let mut registry = Registry::new(commands().map(|control| &control.command), renamed);
    for (command, stands_for) in items::COMMANDS.iter().chain(across_slots::COMMANDS) {
        registry.add_internal(command, None, stands_for);
    }
    registry.add_internal(&larder_commands::algebra::READ_OPERAND, None, "dump");
    for (at, (control, stands_for)) in (commands().count()..).zip(super::memcached::COMMANDS) {
        registry.add_internal(&control.command, Some(at), stands_for);
    }
    registry
}

/// The full names of all commands and subcommands, whatever the configuration calls them, each at its position in per-command
/// statistics.
pub fn table() -> impl Iterator<Item = (String, &'static Command)> {
    let own = commands().map(|control| &control.command);
    larder_commands::families().chain(own).flat_map(|command| {
        let sub = |sub: &'static Command| (format!("{}|{}", command.name, sub.name), sub);
        std::iter::once((command.name.to_owned(), command))
            .chain(command.subcommands.iter().map(sub))
    })
}

/// Whether the row of a command, or of one of its subcommands, says that its arguments may hold a secret.
pub fn has_secret_arguments(name: &str) -> bool {
    let is_named =
        |full: &str| full.split('|').next().is_some_and(|it| it.eq_ignore_ascii_case(name));
    table().any(|(full, row)| is_named(&full) && row.rules.secrets != Secrets::None)
}

/// All commands as rules name them. A command's position is that of its statistics.
pub fn catalog() -> &'static Catalog {
    static CATALOG: OnceLock<Catalog> = OnceLock::new();
    CATALOG.get_or_init(|| {
        let rows = table();
        let mut catalog = Catalog::new(
            rows.map(|(name, command)| CatalogRow { name, categories: command.all_categories() }),
        );
        for (name, command) in table().filter(|(_, command)| !command.rules.stands_for.is_empty()) {
            catalog.add_equivalent(&name, command.rules.stands_for);
        }
        catalog
    })
}
