//! ACL: shows, changes, loads and saves users, and tells who was refused what.

use larder_acl::{CATEGORIES, Catalog, CommandId, SetError, category};
use larder_commands::rules::{Rules, Secrets, Special};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group};
use larder_diagnostics::timeline::{Event, Kind};
use larder_protocol::reply::Reply;

use super::valkey_fields::client_line;
use super::{ON_ALL_NODES, bad_subcommand, named, user_changes};
use crate::dispatch::runner::{Call, ControlCommand};
use crate::dispatch::{listings, rights};
use crate::request::Request;
use crate::server::{Server, acl_file, users};
use crate::telemetry::change_log;
use crate::telemetry::subjects::{REDACTED, Subject};

const SUB: Draft = Command {
    flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE),
    ..Command::control(Group::Server)
};
const ADMIN: Draft = Command { flags: SUB.flags.or(Flags::ADMIN), ..SUB };

/// The row.
pub const COMMANDS: &[ControlCommand] = &[ControlCommand::sometimes_exclusive(
    Command {
        name: "acl",
        arity: -2,
        since: "6.0.0",
        complexity: "Depends on subcommand.",
        summary: "Groups the subcommands that manage users and their permissions.",
        subcommands: SUBCOMMANDS,
        ..Command::control(Group::Server).with(Rules::LOCAL)
    },
    acl,
    // Every connection follows its user at once.
    |args| ["SETUSER", "DELUSER", "LOAD"].iter().any(|name| args.is(1, name)),
)];

const FOR_ALL_NODES: &str = "Use 'larder cluster user set' or 'larder cluster user delete'";

const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "cat",
        arity: -2,
        since: "6.0.0",
        complexity: "O(1) since the categories and commands are a fixed set.",
        summary: "Lists the command categories, or the commands in one category.",
        usage: "[category]",
        ..SUB.with(Rules::LOCAL)
    },
    Command {
        name: "deluser",
        tips: ON_ALL_NODES,
        arity: -3,
        since: "6.0.0",
        complexity: "O(1) amortized time considering the typical user.",
        summary: "Deletes users, and closes their connections.",
        usage: "username [username ...]",
        ..ADMIN.with(Rules::LOCAL.one_node(FOR_ALL_NODES).and(Special::Logged))
    },
    Command {
        name: "dryrun",
        arity: -4,
        since: "7.0.0",
        summary: "Checks whether a user may run a command, without running it.",
        usage: "username command [arg [arg ...]]",
        ..ADMIN.with(Rules::LOCAL)
    },
    Command {
        name: "genpass",
        arity: -2,
        since: "6.0.0",
        summary: "Generates a secure random password.",
        usage: "[bits]",
        ..SUB.with(Rules::LOCAL)
    },
    Command {
        name: "getuser",
        arity: 3,
        since: "6.0.0",
        complexity: "O(N). Where N is the number of password, command and pattern rules that the user has.",
        summary: "Shows the permissions of a user.",
        usage: "username",
        ..ADMIN.with(Rules::LOCAL)
    },
    Command::help(Group::Server, "6.0.0"),
    Command {
        name: "list",
        arity: 2,
        since: "6.0.0",
        complexity: "O(N). Where N is the number of configured users.",
        summary: "Lists all users, as lines of an ACL file.",
        ..ADMIN.with(Rules::LOCAL)
    },
    Command {
        name: "load",
        arity: 2,
        since: "6.0.0",
        complexity: "O(N). Where N is the number of configured users.",
        summary: "Reloads the users from the ACL file.",
        ..ADMIN.with(Rules::LOCAL.one_node(FOR_ALL_NODES).and(Special::Logged))
    },
    Command {
        name: "log",
        arity: -2,
        since: "6.0.0",
        complexity: "O(N) with N being the number of entries shown.",
        summary: "Shows or clears the log of refused commands and logins.",
        usage: "[count | RESET]",
        ..ADMIN.with(Rules::LOCAL)
    },
    Command {
        name: "save",
        tips: ON_ALL_NODES,
        arity: 2,
        since: "6.0.0",
        complexity: "O(N). Where N is the number of configured users.",
        summary: "Writes the users to the ACL file.",
        ..ADMIN.with(Rules::LOCAL.one_node(FOR_ALL_NODES))
    },
    Command {
        name: "setuser",
        tips: ON_ALL_NODES,
        arity: -3,
        since: "6.0.0",
        complexity: "O(N). Where N is the number of rules provided.",
        summary: "Creates a user, or changes its passwords and permissions.",
        usage: "username [rule [rule ...]]",
        ..ADMIN.with(
            Rules::LOCAL.one_node(FOR_ALL_NODES).secrets(Secrets::UserRules).and(Special::Logged),
        )
    },
    Command {
        name: "users",
        arity: 2,
        since: "6.0.0",
        complexity: "O(N). Where N is the number of configured users.",
        summary: "Lists the names of all users.",
        ..ADMIN.with(Rules::LOCAL)
    },
    Command {
        name: "whoami",
        arity: 2,
        since: "6.0.0",
        summary: "Returns the user that this connection is logged in as.",
        ..SUB.with(Rules::LOCAL)
    },
];

fn acl(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let catalog = call.runner.server.users.catalog;
    let server = call.runner.server;
    match named(args, SUBCOMMANDS) {
        "cat" => return categories(call, args),
        "deluser" => return delete(call, args),
        "dryrun" => return dry_run(call, args),
        "genpass" => return password(call, args),
        "getuser" => user(call, args),
        "list" => {
            let lines = larder_acl::write_file(catalog, &server.users.all());
            let lines: Vec<&[u8]> = lines.split(|byte| *byte == b'\n').collect();
            // Behind the last line comes nothing.
            bulks(&mut call.reply(), lines.split_last().map_or(&[], |(_, lines)| lines));
        }
        "load" => return load(call),
        "log" => return log(call, args),
        "save" => return save(call),
        "setuser" => return set(call, args),
        "users" => {
            let users = server.users.all();
            let names: Vec<&[u8]> = users.iter().map(|user| user.name()).collect();
            bulks(&mut call.reply(), &names);
        }
        _ => {
            let name = call.session.username().to_vec();
            call.reply().bulk(&name);
        }
    }
    Ok(())
}

fn bulks(reply: &mut Reply<'_>, texts: &[&[u8]]) {
    reply.array(texts.len());
    texts.iter().for_each(|text| reply.bulk(text));
}

fn categories(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let catalog = call.runner.server.users.catalog;
    let names: Vec<&[u8]> = match args.get(2) {
        _ if args.len() > 3 => return Err(bad_subcommand(args)),
        None => CATEGORIES.iter().map(|name| name.as_bytes()).collect(),
        Some(name) => {
            let Some(category) = category(name) else {
                let name = String::from_utf8_lossy(name);
                return Err(CommandError::new(format!("ERR Unknown category '{name}'")));
            };
            let is_here = |id: &CommandId| id.0 < call.runner.server.node.engine.registry.numbers();
            let members = catalog.members(category).filter(is_here);
            members.map(|id| catalog.name(id).as_bytes()).collect()
        }
    };
    bulks(&mut call.reply(), &names);
    Ok(())
}

fn set(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let catalog = call.runner.server.users.catalog;
    let server = call.runner.server;
    let defaults = users::defaults(&server.node.config());
    // Redis gives every new user this flag. A user from a file is shown as the file has it.
    let flag = server.users.all().find(args.at(2)).is_none().then_some(&b"sanitize-payload"[..]);
    let rules: Vec<&[u8]> = flag.into_iter().chain(args.from(3).iter().copied()).collect();
    let set = server.users.edit(|all| all.set(catalog, defaults, args.at(2), &rules));
    set.map_err(|error| match error {
        SetError::Name => {
            CommandError::text("ERR Usernames can't contain spaces or null characters")
        }
        SetError::Unclosed(word) => CommandError::quoting(
            [b"ERR Unmatched parenthesis in acl selector starting at '", &*word, b"'."].concat(),
        ),
        SetError::Rule(rule, error) => {
            let reason = error.to_string();
            let parts: [&[u8]; 4] =
                [b"ERR Error in ACL SETUSER modifier '", &rule, b"': ", reason.as_bytes()];
            CommandError::quoting(parts.concat())
        }
    })?;
    user_changes::enact(call, server.users.all());
    note(call, Event::user("was set", args.at(2)));
    call.reply().ok();
    Ok(())
}

fn delete(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if args.from(2).contains(&larder_acl::DEFAULT) {
        return Err(CommandError::text("ERR The 'default' user cannot be removed"));
    }
    let users = &call.runner.server.users;
    let deleted: Vec<_> =
        users.edit(|all| args.from(2).iter().filter(|name| all.remove(name)).collect());
    if !deleted.is_empty() {
        user_changes::enact(call, users.all());
    }
    deleted.iter().for_each(|name| note(call, Event::user("was deleted", name)));
    call.reply().count(deleted.len());
    Ok(())
}

fn note(call: &Call<'_, '_, '_>, event: Event) {
    call.runner.server.note_event(event.by(change_log::cause(call.session)));
}

fn user(call: &mut Call<'_, '_, '_>, args: Args<'_>) {
    let catalog = call.runner.server.users.catalog;
    let users = call.runner.server.users.all();
    let mut reply = call.reply();
    let Some(user) = users.find(args.at(2)) else { return reply.null() };
    let limited = user.root().describe_databases().is_some();
    reply.map(if limited { 7 } else { 6 });
    reply.bulk(b"flags");
    let flags = user.flags();
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply.array(user.passwords().len());
    user.passwords().iter().for_each(|digest| reply.bulk(digest.to_string().as_bytes()));
    selector(catalog, &mut reply, user.root());
    reply.bulk(b"selectors");
    reply.array(user.selectors().len());
    for own in user.selectors() {
        reply.map(if own.describe_databases().is_some() { 4 } else { 3 });
        selector(catalog, &mut reply, own);
    }
}

/// The fields of a set of rights. Redis knows none for databases, so it is there only if it says something.
fn selector(catalog: &Catalog, reply: &mut Reply<'_>, selector: &larder_acl::Selector) {
    reply.bulk(b"commands");
    reply.bulk(&selector.describe_commands(catalog));
    reply.bulk(b"keys");
    reply.bulk(&selector.describe_keys());
    reply.bulk(b"channels");
    reply.bulk(&selector.describe_channels());
    if let Some(databases) = selector.describe_databases() {
        reply.bulk(b"databases");
        reply.bulk(databases.as_bytes());
    }
}

fn dry_run(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let catalog = call.runner.server.users.catalog;
    let server = call.runner.server;
    let text = |at: usize| String::from_utf8_lossy(args.at(at)).into_owned();
    let users = server.users.all();
    let Some(user) = users.find(args.at(2)) else {
        return Err(CommandError::new(format!("ERR User '{}' not found", text(2))));
    };
    let request = Args::new(args.from(3));
    let entry = server.node.engine.registry.find(request.at(0)).filter(|entry| {
        let command = entry.command;
        command.subcommands.is_empty() || request.len() < 2 || command.subcommand(request).is_some()
    });
    let Some(entry) = entry else {
        return Err(CommandError::new(format!("ERR Command '{}' not found", text(3))));
    };
    let sub = entry.command.subcommand(request).map(|(_, sub)| sub);
    if !entry.command.fits(request.len()) || sub.is_some_and(|sub| !sub.fits(request.len())) {
        return Err(CommandError::arity(catalog.name(CommandId(entry.number(request)))));
    }
    let request = Request::resolve(&server.node.engine.keyspace, entry, request, None);
    match rights::judge(user, &request, call.session.db) {
        Ok(()) => call.reply().ok(),
        Err(refusal) => call.reply().bulk(&refusal.explain(user)),
    }
    Ok(())
}

fn password(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    const BITS_MAX: usize = 4096;
    let bits = match args.get(2) {
        _ if args.len() > 3 => return Err(bad_subcommand(args)),
        None => 256,
        Some(_) => usize::try_from(args.i64(2)?)
            .ok()
            .filter(|bits| (1..=BITS_MAX).contains(bits))
            .ok_or(CommandError::text(
                "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
            ))?,
    };
    let mut bytes = vec![0; bits.div_ceil(8)];
    getrandom::fill(&mut bytes).map_err(|error| {
        CommandError::new(format!("ERR The system gives no randomness: {error}"))
    })?;
    let nibbles = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    let mut digits: String =
        nibbles.filter_map(|nibble| char::from_digit(nibble.into(), 16)).collect();
    digits.truncate(bits.div_ceil(4));
    call.reply().bulk(digits.as_bytes());
    Ok(())
}

fn log(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let (server, now) = (call.runner.server, call.runner.now);
    let count = match args.get(2) {
        _ if args.len() > 3 => return Err(bad_subcommand(args)),
        Some(word) if word.eq_ignore_ascii_case(b"RESET") => {
            server.users.log.clear();
            call.reply().ok();
            return Ok(());
        }
        // As many as none: a count below zero.
        Some(_) => usize::try_from(args.i64(2)?).unwrap_or(0),
        None => 10,
    };
    let entries = server.users.log.newest(count);
    let confined = listings::confined_user(server, call.session);
    let mut reply = call.reply();
    reply.array(entries.len());
    for logged in entries {
        let mut entry = logged.last;
        let subject = match entry.reason {
            "key" => Some(Subject::Key(None)),
            "channel" => Some(Subject::Channel),
            _ => None,
        };
        if let (Some(user), Some(subject)) = (&confined, subject)
            && !listings::may_see(user, subject, &entry.object)
        {
            entry.object = REDACTED.to_vec();
        }
        reply.map(10);
        reply.bulk(b"count");
        reply.integer(logged.count);
        let fields: [(&str, &[u8]); 4] = [
            ("reason", entry.reason.as_bytes()),
            ("context", entry.context.as_bytes()),
            ("object", &entry.object),
            ("username", &entry.username),
        ];
        for (name, value) in fields {
            reply.bulk(name.as_bytes());
            reply.bulk(value);
        }
        reply.bulk(b"age-seconds");
        reply.double(seconds(now.since(entry.at)));
        reply.bulk(b"client-info");
        reply.bulk(client_line(&server.node, entry.client).as_bytes());
        let numbers = [
            ("entry-id", logged.id),
            ("timestamp-created", logged.created.0),
            ("timestamp-last-updated", entry.at.0),
        ];
        for (name, value) in numbers {
            reply.bulk(name.as_bytes());
            reply.integer(value);
        }
    }
    Ok(())
}

/// Milliseconds as seconds.
fn seconds(ms: i64) -> f64 {
    f64::from(i32::try_from(ms).unwrap_or(i32::MAX)) / 1000.0
}

/// The path of the ACL file.
fn file(server: &Server) -> Result<String, CommandError> {
    server.node.config().aclfile.clone().ok_or(CommandError::text(
        "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the \
         ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) \
         in order to store users in the Redis configuration.",
    ))
}

fn load(call: &mut Call<'_, '_, '_>) -> Result<(), CommandError> {
    let catalog = call.runner.server.users.catalog;
    let server = call.runner.server;
    let path = file(server)?;
    let default = server.users.default_user();
    let loaded = acl_file::read(catalog, &server.node.config(), &path, &default);
    let all = loaded.map_err(|reason| {
        crate::system::log::warning(&format!("ACL LOAD changed nothing. {reason}"));
        CommandError::new(format!("ERR {reason}"))
    })?;
    server.held_settings().note_file_users(&all);
    user_changes::enact(call, crate::server::held_settings::users::over_files(server, all));
    note(call, Event::new(Kind::Users, "The users were loaded from their file.".to_owned()));
    call.reply().ok();
    Ok(())
}

fn save(call: &mut Call<'_, '_, '_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    let path = file(server)?;
    acl_file::save(server, &path).map_err(|error| {
        crate::system::log::warning(&format!("ACL SAVE could not write {path}: {error}"));
        CommandError::text(
            "ERR There was an error trying to save the ACLs. Please check the server logs for more information",
        )
    })?;
    call.reply().ok();
    Ok(())
}
