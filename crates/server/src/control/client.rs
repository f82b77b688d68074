//! CLIENT and its subcommands: what connections are, and what one may do to others. Those that look at
//! others run in the exclusive section.

mod filter;
mod holders;
mod import_guard;
mod listing;
mod tracking;

use larder_base::modules::Dialect;
use larder_commands::rules::{ClientsForm, Forwarding, Rules, Special};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group};
use larder_diagnostics::timeline::Event;
use larder_forward::trunk::{FINAL, Unblock};
use larder_protocol::reply::Reply;

use self::listing::{kill, list};
use self::tracking::{caching, tracking, tracking_info};
use super::connection::{BAD_NAME, valid_name};
use super::valkey_fields::client_line;
use super::{ON_ALL_NODES, named};
use crate::client::connection::Client;
use crate::client::dialect::{Audience, Library};
use crate::client::session::ReplyMode;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::node::worker_messages::WorkerMessage;
use crate::pubsub::Address;
use crate::server::Server;
use crate::telemetry::change_log;

/// The row.
pub const COMMANDS: &[ControlCommand] = &[ControlCommand::sometimes_exclusive(
    Command {
        name: "client",
        arity: -2,
        since: "2.4.0",
        complexity: "Depends on subcommand.",
        summary: "Groups the subcommands that inspect and control connections.",
        subcommands: CLIENT,
        ..Command::control(Group::Connection)
            .with(Rules::LOCAL.and(Special::Probe).and(Special::KeepsCaching))
    },
    client,
    looks_at_others,
)];

/// Requests that look at other connections; libraries send the rest of them whenever they connect, and
/// nobody is to be stopped for those.
fn looks_at_others(args: Args<'_>) -> bool {
    let redirects = || (3..args.len()).any(|at| args.is(at, "REDIRECT"));
    ["LIST", "KILL", "HOLDERS", "UNBLOCK", "PAUSE"].iter().any(|name| args.is(1, name))
        || (args.is(1, "TRACKING") && redirects())
}

const SUB: Draft = Command {
    flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE),
    ..Command::control(Group::Connection)
};

const ADMIN: Draft = Command {
    flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE),
    ..Command::control(Group::Connection)
};

/// Every condition may also be asked for in the contrary: `NOT-ID`, `NOT-TYPE` and so on.
const LIST_USAGE: &str = "[ID client-id [client-id ...]] [TYPE <NORMAL | MASTER | REPLICA | PUBSUB>] \
    [USER username] [ADDR ip:port] [LADDR ip:port] [IP ip] [SKIPME <YES | NO>] [MAXAGE seconds] \
    [IDLE seconds] [NAME name] [FLAGS flags] [LIB-NAME name] [LIB-VER version] [DB db] [CAPA letters]";
const KILL_USAGE: &str = "<ip:port | [ID client-id [client-id ...]] \
    [TYPE <NORMAL | MASTER | REPLICA | PUBSUB>] [USER username] [ADDR ip:port] [LADDR ip:port] [IP ip] \
    [SKIPME <YES | NO>] [MAXAGE seconds] [IDLE seconds] [NAME name] [FLAGS flags] [LIB-NAME name] \
    [LIB-VER version] [DB db] [CAPA letters]>";

const ON_EACH_PRIMARY: &str = "Send it to each primary";

const fn across_nodes(form: ClientsForm) -> Rules {
    Rules::LOCAL.forwarding(Forwarding::Clients(form))
}

const CLIENT: &[Command] = &[
    Command::help(Group::Connection, "5.0.0"),
    Command {
        name: "caching",
        arity: 3,
        since: "6.0.0",
        summary: "Chooses whether the keys of the next command are tracked.",
        usage: "<YES | NO>",
        ..SUB.with(Rules::LOCAL)
    },
    Command {
        name: "capa",
        arity: -3,
        since: "8.0.0",
        summary: "Announces capabilities of the client to the server.",
        usage: "capability [capability ...]",
        ..SUB.with(Rules::LOCAL.and(Special::OnSentinelPort).and(Special::Auxiliary))
    },
    super::forwarding::ROW,
    super::forwarding::PROXY,
    Command {
        name: "getname",
        arity: 2,
        since: "2.6.9",
        summary: "Returns the name that this connection was given.",
        ..SUB.with(Rules::LOCAL.and(Special::OnSentinelPort))
    },
    Command {
        name: "getredir",
        arity: 2,
        since: "6.0.0",
        summary: "Returns the ID of the connection that gets this connection's invalidation messages.",
        ..SUB.with(Rules::LOCAL)
    },
    holders::HOLDERS,
    Command {
        name: "id",
        arity: 2,
        since: "5.0.0",
        summary: "Returns the ID of this connection.",
        ..SUB.with(Rules::LOCAL.and(Special::OnSentinelPort))
    },
    import_guard::ROW,
    Command {
        name: "import-source",
        arity: 3,
        since: "8.1.0",
        summary: "Marks this connection as one that imports keys from another server.",
        usage: "<ON | OFF>",
        ..SUB.with(Rules::LOCAL)
    },
    Command {
        name: "info",
        tips: &["nondeterministic_output"],
        arity: 2,
        since: "6.2.0",
        summary: "Describes this connection.",
        ..SUB.with(Rules::LOCAL)
    },
    Command {
        name: "kill",
        arity: -3,
        since: "2.4.0",
        complexity: "O(N) where N is the number of client connections",
        summary: "Closes the connections that match a filter.",
        usage: KILL_USAGE,
        ..ADMIN.with(across_nodes(ClientsForm::Kill))
    },
    Command {
        name: "list",
        tips: &["nondeterministic_output"],
        arity: -2,
        since: "2.4.0",
        complexity: "O(N) where N is the number of client connections",
        summary: "Describes the open connections, one on each line.",
        usage: LIST_USAGE,
        ..ADMIN.with(across_nodes(ClientsForm::List))
    },
    Command {
        name: "no-evict",
        arity: 3,
        since: "7.0.0",
        summary: "Chooses whether this connection is exempt from client eviction.",
        usage: "<ON | OFF>",
        ..ADMIN.with(Rules::LOCAL)
    },
    Command {
        name: "no-touch",
        arity: 3,
        since: "7.2.0",
        summary: "Chooses whether this connection's reads count as accesses for eviction.",
        usage: "<ON | OFF>",
        ..SUB.with(Rules::LOCAL)
    },
    Command {
        name: "pause",
        arity: -3,
        since: "2.9.50",
        summary: "Pauses all commands of clients, or only their writes, for a time.",
        usage: "timeout [WRITE | ALL]",
        ..ADMIN.with(Rules::LOCAL.one_node(ON_EACH_PRIMARY))
    },
    holders::REDIAL,
    Command {
        name: "reply",
        arity: 3,
        since: "3.2.0",
        summary: "Turns the replies to this connection on or off, or skips the next one.",
        usage: "<ON | OFF | SKIP>",
        ..SUB.with(Rules::LOCAL.and(Special::SetsReplyMode))
    },
    Command {
        name: "setinfo",
        tips: ON_ALL_NODES,
        arity: 4,
        since: "7.2.0",
        summary: "Records the name or version of the client library.",
        usage: "<LIB-NAME libname | LIB-VER libver>",
        ..SUB.with(Rules::LOCAL.and(Special::OnSentinelPort))
    },
    Command {
        name: "setname",
        tips: ON_ALL_NODES,
        arity: 3,
        since: "2.6.9",
        summary: "Names this connection.",
        usage: "connection-name",
        ..SUB.with(Rules::LOCAL.and(Special::OnSentinelPort))
    },
    super::forwarding::SUBSCRIBERS,
    Command {
        name: "tracking",
        arity: -3,
        since: "6.0.0",
        complexity: "O(1). Some options may introduce additional complexity.",
        summary: "Turns invalidation messages for client-side caching on or off.",
        usage: "<ON | OFF> [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
        ..SUB.with(Rules::LOCAL.and(Special::OnSentinelPort))
    },
    Command {
        name: "trackinginfo",
        arity: 2,
        since: "6.2.0",
        summary: "Shows this connection's settings for client-side caching.",
        ..SUB.with(Rules::LOCAL)
    },
    Command {
        name: "unblock",
        arity: -3,
        since: "5.0.0",
        complexity: "O(log N) where N is the number of client connections",
        summary: "Ends the wait of a blocked connection.",
        usage: "client-id [TIMEOUT | ERROR]",
        ..ADMIN.with(across_nodes(ClientsForm::ById))
    },
    Command {
        name: "unpause",
        arity: 2,
        since: "6.2.0",
        complexity: "O(N) Where N is the number of paused clients",
        summary: "Ends a pause that CLIENT PAUSE began.",
        ..ADMIN.with(Rules::LOCAL.one_node(ON_EACH_PRIMARY).and(Special::EndsPause))
    },
];

fn client(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    match named(args, CLIENT) {
        "id" => {
            let id = i64::try_from(call.session.id).unwrap_or(i64::MAX);
            call.reply().integer(id);
        }
        "info" => {
            let line = call.client().describe(call.runner.now);
            let line = client_line(&call.runner.server.node, line) + "\n";
            call.reply().verbatim(line.as_bytes());
        }
        "getname" => {
            let name = call.session.name.clone();
            if name.is_empty() { call.reply().null() } else { call.reply().bulk(&name) }
        }
        "setname" => set_name(call, args.at(2))?,
        "forwarding" => super::forwarding::begin(call, args)?,
        "proxy" => super::forwarding::begin_proxy(call, args)?,
        "subscribers" => super::forwarding::take_subscribers(call, args)?,
        "setinfo" => set_info(call, args)?,
        "list" => list(call, args)?,
        "holders" => holders::holders(call, args)?,
        "redial" => holders::redial(call),
        "no-evict" => {
            call.session.modes.no_evict = on_off(args)?;
            call.reply().ok();
        }
        "pause" => pause(call, args)?,
        "unpause" => unpause(call),
        "tracking" => tracking(call, args)?,
        "trackinginfo" => tracking_info(call),
        "caching" => caching(call, args)?,
        "getredir" => {
            let redirect = match &call.session.tracker {
                None => -1,
                Some(tracker) => tracker.redirect.map_or(0, to_i64),
            };
            call.reply().integer(redirect);
        }
        "kill" => kill(call, args)?,
        "capa" => {
            // Capabilities that are not known yet are passed over, so that newer clients may name them.
            if (2..args.len()).any(|at| args.is(at, "REDIRECT")) {
                call.session.modes.redirects = true;
            }
            if let Audience::Fixed(dialect) = &mut call.session.audience {
                *dialect = Dialect::of_capability(args.at(2)).unwrap_or(*dialect);
            }
            call.reply().ok();
        }
        "import-guard" => import_guard::run(call, args)?,
        "import-source" => {
            if on_off(args)? {
                return Err(CommandError::text("ERR Server is not in import mode"));
            }
            call.reply().ok();
        }
        "reply" => reply_mode(call, args)?,
        "no-touch" => {
            call.session.modes.no_touch = on_off(args)?;
            call.reply().ok();
        }
        _ => unblock(call, args)?,
    }
    Ok(())
}

fn on_off(args: Args<'_>) -> Result<bool, CommandError> {
    match (args.is(2, "ON"), args.is(2, "OFF")) {
        (true, _) => Ok(true),
        (_, true) => Ok(false),
        _ => Err(CommandError::SYNTAX),
    }
}

fn set_name(call: &mut Call<'_, '_, '_>, name: &[u8]) -> Result<(), CommandError> {
    if !valid_name(name) {
        return Err(BAD_NAME);
    }
    call.session.set_name(name.to_vec());
    super::operator::review(call.runner.server, call.session);
    call.reply().ok();
    Ok(())
}

fn set_info(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let (name, value) = (args.at(2), args.at(3));
    let field = if args.is(2, "LIB-NAME") {
        &mut call.session.lib.0
    } else if args.is(2, "LIB-VER") {
        &mut call.session.lib.1
    } else {
        let name = String::from_utf8_lossy(name).into_owned();
        return Err(CommandError::new(format!("ERR Unrecognized option '{name}'")));
    };
    if !valid_name(value) {
        let name = String::from_utf8_lossy(name).into_owned();
        return Err(CommandError::new(format!(
            "ERR {name} cannot contain spaces, newlines or special characters."
        )));
    }
    *field = value.to_vec();
    if let Audience::Client(library) = &mut call.session.audience {
        *library = Library::named(&call.session.lib.0);
    }
    call.reply().ok();
    Ok(())
}

fn to_i64(id: u64) -> i64 {
    i64::try_from(id).unwrap_or(i64::MAX)
}

fn pause(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if args.len() > 4 {
        return Err(super::bad_subcommand(args));
    }
    let only_writes = match (args.len(), args.is(3, "WRITE"), args.is(3, "ALL")) {
        (3, ..) | (4, _, true) => false,
        (4, true, _) => true,
        _ => return Err(CommandError::text("ERR CLIENT PAUSE mode must be WRITE or ALL")),
    };
    let wanted = args
        .i64(2)
        .map_err(|_| CommandError::text("ERR timeout is not an integer or out of range"))?;
    if wanted < 0 {
        return Err(CommandError::text("ERR timeout is negative"));
    }
    let server = call.runner.server;
    let mut until = call.runner.now.saturating_add(wanted);
    let mut mode = only_writes;
    let before = *server.pause.lock();
    // A pause that lasts longer, or holds more back, is not weakened by another.
    if let Some((running, weaker)) = before
        && running > call.runner.now
    {
        until = until.max(running);
        mode = mode && weaker;
    }
    server.set_pause(Some((until, mode)));
    if wanted > 0 {
        let event = Event::pause(only_writes, wanted.unsigned_abs());
        server.note_event(event.by(change_log::cause(call.session)));
    }
    call.reply().ok();
    Ok(())
}

fn unpause(call: &mut Call<'_, '_, '_>) {
    let server = call.runner.server;
    server.set_pause(None);
    // The clients that it held back go on at once.
    server.node.workers.iter().for_each(|worker| worker.mailbox.wake());
    call.reply().ok();
}

fn reply_mode(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if args.is(2, "ON") {
        call.session.modes.reply_mode = ReplyMode::On;
        call.reply().ok();
    } else if args.is(2, "OFF") {
        call.session.modes.reply_mode = ReplyMode::Off;
    } else if args.is(2, "SKIP") {
        if call.session.modes.reply_mode == ReplyMode::On {
            call.session.modes.reply_mode = ReplyMode::SkipNext;
        }
    } else {
        return Err(CommandError::SYNTAX);
    }
    Ok(())
}

fn unblock(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if args.len() > 4 {
        return Err(super::bad_subcommand(args));
    }
    let how = match (args.len(), args.is(3, "ERROR"), args.is(3, "TIMEOUT")) {
        (3, ..) | (4, _, true) => Unblock::Timeout,
        (4, true, _) => Unblock::Error,
        _ => {
            return Err(CommandError::text("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
        }
    };
    let wanted = args.i64(2)?;
    let server = call.runner.server;
    let is_wanted = |client: &Client| i64::try_from(client.session.id).is_ok_and(|id| id == wanted);
    let mut has_ended = false;
    for (worker, state) in call.others.iter_mut().flat_map(|all| all.iter_mut()).enumerate() {
        let found =
            state.with_tokens().find(|(_, client)| is_wanted(client)).map(|(token, _)| token);
        let Some((token, client)) = found.and_then(|token| Some((token, state.client(token)?)))
        else {
            continue;
        };
        let forwarded = client.connection.replies.unblock(how, client.session.version);
        if forwarded.map_err(|error| CommandError::new(error.to_string()))? {
            server.node.post(worker, WorkerMessage::Interrupted(token));
            has_ended = true;
        }
        has_ended |= end_wait(server, client, how);
    }
    call.reply().integer(has_ended.into());
    Ok(())
}

/// Ends the wait of a client that is blocked on this node. Returns false if it does not wait.
pub fn end_wait(server: &Server, client: &Client, how: Unblock) -> bool {
    let Some(waiter) = client.session.waiting.as_ref().filter(|waiter| waiter.end()) else {
        return false;
    };
    server.node.engine.blocked.remove(waiter);
    let mut out = Vec::new();
    if how == Unblock::Error && client.connection.is_node_stream() {
        // Otherwise the entry node would take the error for the end of this node's role, and wait on.
        out.extend_from_slice(FINAL);
    }
    let mut reply = Reply::new(&mut out, client.session.version);
    if how == Unblock::Error {
        reply.error(Unblock::ERROR);
    } else if !server.replication.waits.give_up(server, waiter, &mut reply) {
        reply.null_array();
    }
    let Address { worker, token } = waiter.address;
    server.node.post(worker, WorkerMessage::Served(token, out.into(), None));
    true
}
