//! SETTINGS: the users and options that the cluster holds. `larder cluster` sends these subcommands, and replicas outside a
//! cluster send EXCHANGE. Whatever needs the disk or other nodes goes to the thread in [`runtime`].

mod applying;
mod changes;
mod consequences;
mod files;
mod lockout;
mod peers;
pub mod runtime;

use larder_commands::rules::{Rules, Secrets, Special};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group};
use larder_settings::exchange::{Message, PIECE_BYTES, Step};
use larder_settings::{ChangeError, Secret, Standing};

use super::{bad_subcommand, named};
use crate::dispatch::runner::{Call, ControlCommand};
use crate::server::held_settings::{Caller, Input, Request, conflicts, options};
use crate::telemetry::change_log;

const ADMIN: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::STALE).or(Flags::NO_MULTI);
const BASE: Draft = Command { since: "0.2.0", ..Command::control(Group::Server) };
const WITH_SECRETS: Rules = Rules::LOCAL.secrets(Secrets::From(2));
/// The largest message that a client without a login can make the thread hold.
const EXCHANGE_BYTES_MAX: usize = PIECE_BYTES + 64;
/// The holder of the secret can read and change all users and options.
const EVERYTHING: &[&str] = &["acl|list", "acl|setuser", "acl|deluser", "config|get", "config|set"];
const BUSY: &str = "TRYAGAIN Too many requests for the settings are waiting";

/// The rows. The command is Larder's own, and `since` is its version.
pub const COMMANDS: &[ControlCommand] = &[ControlCommand::new(
    Command {
        name: "settings",
        arity: -2,
        complexity: "Depends on subcommand.",
        summary: "Groups the subcommands for the users and options that the cluster stores.",
        subcommands: SETTINGS,
        ..BASE.with(WITH_SECRETS)
    },
    run,
)];

const SETTINGS: &[Command] = &[
    Command {
        name: "change",
        arity: -4,
        flags: ADMIN,
        complexity: "O(N) where N is the size of the settings.",
        summary: "Changes users and options on all nodes, and returns the new digest once a majority has stored them.",
        usage: "change [change ...]",
        ..BASE.with(WITH_SECRETS.stands_for(&["acl|setuser", "acl|deluser", "config|set"]))
    },
    Command {
        name: "check",
        arity: -4,
        flags: ADMIN,
        complexity: "O(N) where N is the size of the settings.",
        summary: "Checks changes on this node without making them, and returns warnings.",
        usage: "change [change ...]",
        ..BASE.with(WITH_SECRETS.stands_for(&["acl|setuser", "acl|deluser", "config|set"]))
    },
    Command {
        name: "conflicts",
        arity: 2,
        flags: ADMIN.or(Flags::LOADING),
        complexity: "O(N) where N is the size of the settings.",
        summary: "Lists the settings that are not in force on this node.",
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "dump",
        arity: -2,
        since: "0.3.0",
        flags: ADMIN,
        complexity: "O(N) where N is the size of the settings.",
        summary: "Returns all settings with the secret, or a copy of them with a new ID.",
        usage: "[RENEW [secret]]",
        ..BASE.with(WITH_SECRETS.and(Special::Reveals).stands_for(EVERYTHING))
    },
    Command {
        name: "exchange",
        arity: 3,
        flags: ADMIN.or(Flags::NO_AUTH).or(Flags::LOADING),
        summary: "Internal: a replica or a loading node proves the secret and compares settings.",
        usage: "message",
        ..BASE.with(WITH_SECRETS)
    },
    Command {
        name: "fileget",
        arity: 3,
        since: "0.3.0",
        flags: ADMIN,
        summary: "Returns the value that an option has on this node if the settings do not hold it.",
        usage: "option",
        ..BASE.with(Rules::LOCAL.stands_for(&["config|get"]))
    },
    Command {
        name: "filepass",
        arity: 2,
        flags: ADMIN,
        summary: "Returns requirepass and masterauth as the node was started with them.",
        ..BASE.with(Rules::LOCAL.and(Special::Reveals).stands_for(&["config|get"]))
    },
    Command::help(Group::Server, "0.2.0"),
    Command {
        name: "list",
        arity: -2,
        flags: ADMIN.or(Flags::LOADING),
        complexity: "O(N) where N is the size of the settings.",
        summary: "Lists the settings with their versions.",
        usage: "[WITHSECRETS]",
        ..BASE.with(Rules::LOCAL.and(Special::Reveals).stands_for(&["acl|list", "config|get"]))
    },
    Command {
        name: "restore",
        arity: 3,
        since: "0.3.0",
        flags: ADMIN,
        complexity: "O(N) where N is the size of the settings.",
        summary: "Replaces this node's settings and stored secret with a reply of SETTINGS DUMP.",
        usage: "payload",
        ..BASE.with(WITH_SECRETS.and(Special::Reveals).stands_for(EVERYTHING))
    },
    Command {
        name: "secret",
        arity: -2,
        flags: ADMIN.or(Flags::LOADING),
        summary: "Returns or stores the secret that nodes prove before they exchange settings.",
        usage: "[secret [REPLACE]]",
        ..BASE.with(WITH_SECRETS.stands_for(EVERYTHING))
    },
    Command {
        name: "unsaved",
        arity: 2,
        flags: ADMIN,
        complexity: "O(N) where N is the size of the configuration files.",
        summary: "Lists the users and options that a restart would change.",
        ..BASE.with(Rules::LOCAL.stands_for(&["config|get"]))
    },
];

fn run(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if call.in_exec {
        return Err(CommandError::text("ERR Command not allowed inside a transaction"));
    }
    match (named(args, SETTINGS), args.len()) {
        ("change", _) => {
            // A syntax error must not wait for a majority.
            changes::parse(args)?;
            let caller = caller(call);
            hand_over(call, args, Request::Change(caller))
        }
        ("check", _) => check(call, args),
        ("conflicts", _) => list_conflicts(call),
        ("dump", 2) => hand_over(call, args, Request::Dump),
        ("dump", 3 | 4) if args.is(2, "RENEW") => hand_over(call, args, Request::Dump),
        ("exchange", _) if args.at(2).len() <= EXCHANGE_BYTES_MAX => {
            match Message::decode(args.at(2)).filter(|message| message.step == Step::Return) {
                Some(message) => take_returned_secret(call, args, &message),
                None => hand_over(call, args, Request::Exchange),
            }
        }
        ("fileget", _) => files::option(call, args.at(2)),
        ("filepass", _) => files::passwords(call),
        ("list", 2) => list(call, false),
        ("list", 3) if args.is(2, "WITHSECRETS") => list(call, true),
        ("restore", _) => hand_over(call, args, Request::Restore(caller(call))),
        ("secret", 2) => show_secret(call),
        ("secret", 3) => hand_over(call, args, Request::Secret(caller(call))),
        ("secret", 4) if args.is(3, "REPLACE") => {
            hand_over(call, args, Request::Secret(caller(call)))
        }
        ("unsaved", _) => files::unsaved(call),
        _ => Err(bad_subcommand(args)),
    }
}

/// Runs SETTINGS SECRET for a replica whose own user may not, and which proves `requirepass` instead.
fn take_returned_secret(
    call: &mut Call<'_, '_, '_>,
    args: Args<'_>,
    message: &Message<'_>,
) -> Result<(), CommandError> {
    let (server, login) = (call.runner.server, &call.session.login);
    // Other clients must not get a way to try passwords that the log does not show.
    let is_expected = login.authenticated
        && login
            .user
            .as_deref()
            .is_some_and(|user| lockout::may_run(server, user, &[b"PSYNC", b"?", b"-1"]))
        && !server.cluster.is_on()
        && server.held_settings().state().stored.secret.is_none();
    let secret = is_expected.then(|| lockout::Setup::of(server)).and_then(|setup| {
        Secret::open_with(setup.administrator_password(server)?.as_bytes(), message)
    });
    let Some(secret) = secret else {
        return Err(CommandError::text(
            "NOPERM Only a replica with the same requirepass can return a lost secret. Use 'larder cluster settings keep'",
        ));
    };
    let (words, caller) = ([args.at(0), b"SECRET", secret.reveal()], caller(call));
    hand_over(call, Args::new(&words), Request::Secret(caller))
}

fn caller(call: &Call<'_, '_, '_>) -> Caller {
    Caller {
        user: call.session.username().to_vec(),
        address: call.session.remote.address.clone(),
        actor: change_log::actor(call.session),
        cause: change_log::cause(call.session),
    }
}

/// Lets the client wait for the thread's answer.
pub(super) fn hand_over(
    call: &mut Call<'_, '_, '_>,
    args: Args<'_>,
    request: Request,
) -> Result<(), CommandError> {
    let server = call.runner.server;
    let Some(entry) = server.node.engine.registry.find(args.at(0)) else {
        return Err(bad_subcommand(args));
    };
    let waiter = super::waiter(call, entry, args, None);
    if server.held_settings().push(Input::Request(request, waiter)) {
        return Ok(());
    }
    call.session.waiting = None;
    Err(CommandError::text(BUSY))
}

fn check(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    if let Some(name) = server.held_settings().unsupported_member() {
        return Err(CommandError::new(runtime::explain(&ChangeError::Unsupported(name))));
    }
    let state = server.held_settings().state();
    let plan = changes::plan(server, &state.stored.map, args, &caller(call))?;
    let mut reply = call.reply();
    reply.array(plan.warnings.len());
    plan.warnings.iter().for_each(|warning| reply.bulk(warning.as_bytes()));
    Ok(())
}

fn list(call: &mut Call<'_, '_, '_>, with_secrets: bool) -> Result<(), CommandError> {
    let state = call.runner.server.held_settings().state();
    let mut reply = call.reply();
    reply.array(state.stored.map.iter().len());
    for (key, entry) in state.stored.map.iter() {
        reply.array(5);
        reply.bulk(key.kind.as_str().as_bytes());
        reply.bulk(&key.name);
        match &entry.value {
            Some(_) if options::is_secret(key) && !with_secrets => reply.bulk(b"(redacted)"),
            Some(value) => reply.bulk(value),
            None => reply.null(),
        }
        reply.count(usize::try_from(entry.counter).unwrap_or(usize::MAX));
        reply.bulk(&entry.writer);
    }
    Ok(())
}

fn list_conflicts(call: &mut Call<'_, '_, '_>) -> Result<(), CommandError> {
    let conflicts = conflicts::find(call.runner.server);
    let mut reply = call.reply();
    reply.array(conflicts.len());
    for conflict in &*conflicts {
        reply.array(4);
        reply.bulk(conflict.key.kind.as_str().as_bytes());
        reply.bulk(&conflict.key.name);
        reply.bulk(conflict.cause.name().as_bytes());
        reply.bulk(conflict.text.as_bytes());
    }
    Ok(())
}

fn show_secret(call: &mut Call<'_, '_, '_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    let stored = || server.held_settings().state().stored.secret.clone();
    // Whatever such a node has is not its cluster's secret, and its users may be outdated.
    let is_valid = server.held_settings().access().standing != Standing::NoSecret;
    match runtime::configured_secret(server).or_else(stored).filter(|_| is_valid) {
        Some(secret) => call.reply().bulk(secret.reveal()),
        None => call.reply().null(),
    }
    Ok(())
}
