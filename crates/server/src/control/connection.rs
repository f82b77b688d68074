//! Connection commands: PING, ECHO, AUTH, HELLO, SELECT, QUIT and RESET.

use larder_base::number;
use larder_commands::rules::{Replay, Rules, Secrets, Special, Touches};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group};
use larder_protocol::reply::{Reply, Version};
use larder_store::DbIndex;

use super::operator;
use crate::client::session::{PortRole, ReplyMode, Standing, Via};
use crate::dispatch::listings;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::dispatch::{limits, rights};
use crate::pubsub::{Address, Space};
use crate::server::{leaving, users};

const BASE: Draft = Command {
    flags: Flags::NOSCRIPT
        .or(Flags::LOADING)
        .or(Flags::STALE)
        .or(Flags::FAST)
        .or(Flags::NO_AUTH)
        .or(Flags::ALLOW_BUSY),
    ..Command::control(Group::Connection)
};

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[
    ControlCommand::new(
        Command {
            name: "ping",
            tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
            arity: -1,
            flags: Flags::FAST,
            summary: "Replies with PONG or the given message, to test the connection.",
            usage: "[message]",
            ..BASE.with(
                Rules::LOCAL
                    .and(Special::OnSentinelPort)
                    .replay(Replay::Heartbeat)
                    .and(Special::WhileSubscribed)
                    .and(Special::SelfContained)
                    .and(Special::HealthCheck),
            )
        },
        ping,
    ),
    ControlCommand::new(
        Command {
            name: "echo",
            arity: 2,
            flags: Flags::LOADING.or(Flags::STALE).or(Flags::FAST),
            summary: "Replies with the message that it was given.",
            usage: "message",
            ..BASE.with(Rules::LOCAL.and(Special::SelfContained))
        },
        echo,
    ),
    ControlCommand::new(
        Command {
            name: "auth",
            arity: -2,
            complexity: "O(N) where N is the number of passwords of the user",
            summary: "Logs the connection in, as the default user or as a named user.",
            usage: "[username] password",
            ..BASE.with(
                Rules::LOCAL
                    .and(Special::OnSentinelPort)
                    .secrets(Secrets::From(1))
                    .and(Special::BesideScript),
            )
        },
        auth,
    ),
    ControlCommand::new(
        Command {
            name: "hello",
            arity: -1,
            since: "6.0.0",
            summary: "Chooses the protocol version, and can log in and name the connection.",
            usage: "[protover [AUTH username password] [SETNAME clientname]]",
            ..BASE.with(
                Rules::LOCAL
                    .and(Special::OnSentinelPort)
                    .secrets(Secrets::Login)
                    .and(Special::BesideScript),
            )
        },
        hello,
    ),
    ControlCommand::new(
        Command {
            name: "select",
            arity: 2,
            flags: Flags::LOADING.or(Flags::STALE).or(Flags::FAST),
            summary: "Chooses the database of the connection.",
            usage: "index",
            ..BASE.with(Rules::LOCAL.touches(Touches::NextDatabase).replay(Replay::Select))
        },
        select,
    ),
    ControlCommand::new(
        Command {
            name: "quit",
            arity: -1,
            summary: "Asks the server to close this connection.",
            ..BASE.with(
                Rules::LOCAL
                    .and(Special::OnSentinelPort)
                    .and(Special::NotQueued)
                    .and(Special::WhileSubscribed)
                    .and(Special::BesideScript),
            )
        },
        quit,
    ),
    ControlCommand::new(
        Command {
            name: "reset",
            since: "6.2.0",
            summary: "Returns the connection to the state of a new one.",
            ..BASE.with(
                Rules::LOCAL
                    .and(Special::NotQueued)
                    .and(Special::WhileSubscribed)
                    .and(Special::Resets),
            )
        },
        reset,
    ),
];

fn ping(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if args.len() > 2 {
        return Err(CommandError::arity("ping"));
    }
    let subscribed =
        call.session.version == Version::Resp2 && call.session.subscription_count() > 0;
    let mut reply = call.reply();
    match (subscribed, args.get(1)) {
        (true, text) => {
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(text.unwrap_or(b""));
        }
        (false, Some(text)) => reply.bulk(text),
        (false, None) => reply.simple("PONG"),
    }
    Ok(())
}

fn echo(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    call.reply().bulk(args.at(1));
    Ok(())
}

/// Logs in as a user; `command` is the one that asks for it, as it was written.
fn authenticate(
    call: &mut Call<'_, '_, '_>,
    command: &[u8],
    user: &[u8],
    password: &[u8],
) -> Result<(), CommandError> {
    let (server, now) = (call.runner.server, call.runner.now);
    server.held_settings().check_login()?;
    if let Some(user) = server.users.log_in(user, password) {
        let mark =
            server.users.note_login(&user, password, call.session.remote.address.host(), now);
        limits::log_in(server, call.session, user)?;
        call.session.login.password = mark;
        operator::review(server, call.session);
        // What the former user began must not outlive that user's rights.
        if !super::user_changes::may_go_on_listening(server, call.session) {
            call.session.close();
        } else if call.session.modes.monitor {
            let who = Address { worker: call.runner.worker, token: call.token };
            server.node.monitors.add(who, listings::redactor(server, call.session));
        }
        return Ok(());
    }
    rights::note_wrong_password(server, call.client(), command, user, now);
    call.runner.stats.refused_passwords += 1;
    call.session.login.wrong_passwords = call.session.login.wrong_passwords.saturating_add(1);
    if call.session.login.wrong_passwords >= larder_base::limits::WRONG_PASSWORDS_MAX {
        call.session.close();
    }
    Err(CommandError::text("WRONGPASS invalid username-password pair or user is disabled."))
}

fn auth(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    match args.len() {
        2 if call.runner.server.users.default_user().needs_no_password() => {
            call.runner.server.held_settings().check_login()?;
            return Err(CommandError::text(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            ));
        }
        2 => authenticate(call, args.at(0), larder_acl::DEFAULT, args.at(1))?,
        3 => authenticate(call, args.at(0), args.at(1), args.at(2))?,
        _ => return Err(CommandError::SYNTAX),
    }
    call.reply().ok();
    Ok(())
}

/// Whether a connection may be called so.
pub fn valid_name(name: &[u8]) -> bool {
    name.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

/// The name cannot be used.
pub const BAD_NAME: CommandError =
    CommandError::text("ERR Client names cannot contain spaces, newlines or special characters.");

/// What HELLO asks for beside the protocol.
#[derive(Default)]
struct HelloOptions<'b> {
    name: Option<Vec<u8>>,
    /// User and password; the last ones count.
    login: Option<(&'b [u8], &'b [u8])>,
    /// What is wrong. Options behind it are not looked at.
    fault: Option<CommandError>,
}

fn hello_options(args: Args<'_>) -> HelloOptions<'_> {
    let mut options = HelloOptions::default();
    let mut at = 2;
    while at < args.len() && options.fault.is_none() {
        if args.is(at, "AUTH") && at + 2 < args.len() {
            options.login = Some((args.at(at + 1), args.at(at + 2)));
            at += 3;
        } else if args.is(at, "SETNAME") && at + 1 < args.len() {
            options.fault = (!valid_name(args.at(at + 1))).then_some(BAD_NAME);
            options.name = Some(args.at(at + 1).to_vec());
            at += 2;
        } else {
            let option = String::from_utf8_lossy(args.at(at)).into_owned();
            let text = format!("ERR Syntax error in HELLO option '{option}'");
            options.fault = Some(CommandError::new(text));
        }
    }
    options
}

fn hello(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let mut version = call.session.version;
    if args.len() > 1 {
        let wanted = number::parse_i64(args.at(1))
            .ok_or(CommandError::text("ERR Protocol version is not an integer or out of range"))?;
        version = match wanted {
            2 => Version::Resp2,
            3 => Version::Resp3,
            _ => return Err(CommandError::text("NOPROTO unsupported protocol version")),
        };
    }
    let HelloOptions { name, login, fault } = hello_options(args);
    if let Some(fault) = fault {
        return Err(fault);
    }
    if let Some((user, password)) = login {
        authenticate(call, args.at(0), user, password)?;
    }
    if !call.session.login.authenticated && !call.session.login.is_optional {
        return Err(CommandError::text(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
             <proto> AUTH <user> <pass> option can be used to authenticate the client and select the \
             RESP protocol version at the same time",
        ));
    }
    if let Some(name) = name {
        call.session.set_name(name);
        operator::review(call.runner.server, call.session);
    }
    call.session.version = version;
    let is_sentinel = call.session.port == PortRole::Sentinel;
    let (id, dialect) = (call.session.id, call.dialect());
    let mode = if call.sees_cluster() { "cluster" } else { "standalone" };
    let follows = call.session.port == PortRole::Reader
        || call.runner.server.replication.is_replica() && call.session.via != Via::Forwarding;
    let config = call.runner.server.node.config();
    let zone = if is_sentinel { "" } else { config.availability_zone.as_str() };
    let mut reply = call.reply();
    reply.map(6 + usize::from(!is_sentinel) + usize::from(!zone.is_empty()));
    let text = |reply: &mut Reply<'_>, name: &str, value: &str| {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    };
    text(&mut reply, "server", "redis");
    text(&mut reply, "version", config.hello_redis_version);
    reply.bulk(b"proto");
    reply.integer(if version == Version::Resp3 { 3 } else { 2 });
    reply.bulk(b"id");
    reply.integer(i64::try_from(id).unwrap_or(i64::MAX));
    if is_sentinel {
        text(&mut reply, "mode", "sentinel");
        reply.bulk(b"modules");
        reply.array(0);
        return Ok(());
    }
    text(&mut reply, "mode", mode);
    text(&mut reply, "role", if follows { "replica" } else { "master" });
    reply.bulk(b"modules");
    super::modules::list(dialect, &mut reply);
    if !zone.is_empty() {
        text(&mut reply, "availability_zone", zone);
    }
    Ok(())
}

fn select(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let index = args.i32(1)?;
    let server = call.runner.server;
    let count = server.node.engine.keyspace.databases();
    if server.cluster.is_on() && count == 1 && index != 0 {
        return Err(CommandError::text("ERR SELECT is not allowed in cluster mode"));
    }
    match u8::try_from(index) {
        Ok(db) if usize::from(db) < count => call.session.db = DbIndex(db),
        _ => return Err(CommandError::text("ERR DB index is out of range")),
    }
    call.reply().ok();
    Ok(())
}

fn quit(call: &mut Call<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    call.reply().ok();
    call.session.close();
    Ok(())
}

fn reset(call: &mut Call<'_, '_, '_>, _: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    let who = Address { worker: call.runner.worker, token: call.token };
    call.session.multi = None;
    leaving::forget_watches(&server.node.engine, call.session);
    let mut pubsub = server.node.engine.pubsub.write();
    for (space, names) in
        [Space::Channel, Space::Pattern, Space::Shard].into_iter().zip(&call.session.subscriptions)
    {
        names.iter().for_each(|name| pubsub.unsubscribe(space, name, who));
    }
    drop(pubsub);
    call.hear_first();
    let session = &mut *call.session;
    session.subscriptions = Default::default();
    session.db = DbIndex(0);
    session.version = Version::Resp2;
    session.set_name(Vec::new());
    session.modes.operator = None;
    session.modes.reply_mode = ReplyMode::On;
    session.modes.no_touch = false;
    session.modes.no_evict = false;
    session.modes.reads_here = false;
    session.modes.caching = None;
    session.relay = None;
    if let Some(tracker) = session.tracker.take() {
        server.node.engine.tracking.end(&tracker);
        server.node.observe();
    }
    if std::mem::take(&mut session.modes.monitor) {
        server.node.monitors.remove(who);
    }
    let user = server.users.default_user();
    session.login.authenticated = users::is_open(&user);
    session.log_in(user);
    session.set_standing(Standing::Unknown);
    session.login.unknown_since = call.runner.now;
    call.reply().simple("RESET");
    Ok(())
}
