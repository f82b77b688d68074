//! CONFIG: shows and changes options of the running server. What an option is and which values it takes, the
//! table of `config` knows; what it does, those who read the configuration.

use std::ffi::OsStr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::sync::Arc;

use larder_commands::rules::{Rules, Secrets, Special};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group};
use larder_diagnostics::timeline::Event;
use larder_engine::restrictions::Restriction;
use larder_settings::Kind;

use super::{ON_ALL_NODES, user_changes};
use crate::config::{Config, OptionId, SetError, options};
use crate::dispatch::gates::LOADING;
use crate::dispatch::listings;
use crate::dispatch::runner::Call;
use crate::durability::aof_files::{self, reason_of};
use crate::durability::leftovers;
use crate::node::worker_messages::WorkerMessage;
use crate::node::{certificates, listening};
use crate::observe;
use crate::server::held_settings::options::is_secret;
use crate::server::{Server, acl_file};
use crate::system::descriptors;
use crate::telemetry::change_log;

const SUB: Draft = Command {
    flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE),
    ..Command::control(Group::Server)
};

const FOR_ALL_NODES: &str = "Use 'larder cluster config set'";

/// The subcommands' rows.
pub const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "get",
        arity: -3,
        since: "2.0.0",
        complexity: "O(N) when N is the number of configuration parameters provided",
        summary: "Returns the options that match a pattern, with their values.",
        usage: "parameter [parameter ...]",
        ..SUB.with(Rules::LOCAL)
    },
    Command::help(Group::Server, "5.0.0"),
    Command {
        name: "resetstat",
        tips: ON_ALL_NODES,
        arity: 2,
        since: "2.0.0",
        summary: "Resets the counters of INFO.",
        ..SUB.with(Rules::LOCAL)
    },
    Command {
        name: "rewrite",
        tips: ON_ALL_NODES,
        arity: 2,
        since: "2.8.0",
        summary: "Writes the current options to the configuration file.",
        ..SUB.with(Rules::LOCAL.one_node(FOR_ALL_NODES))
    },
    Command {
        name: "set",
        tips: ON_ALL_NODES,
        arity: -4,
        since: "2.0.0",
        complexity: "O(N) when N is the number of configuration parameters provided",
        summary: "Changes options while the server runs.",
        usage: "parameter value [parameter value ...]",
        ..SUB.with(
            Rules::LOCAL
                .one_node(FOR_ALL_NODES)
                .secrets(Secrets::OptionValues)
                .and(Special::Logged),
        )
    },
];

const CLUSTER_SECRET: &str = "cluster-secret";

/// CONFIG.
pub fn config(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    match super::named(args, SUBCOMMANDS) {
        "get" => get(call, args),
        "set" => return set(call, args),
        "rewrite" => return rewrite(call, false),
        _ => {
            observe::reset(call);
            call.reply().ok();
        }
    }
    Ok(())
}

fn get(call: &mut Call<'_, '_, '_>, args: Args<'_>) {
    let server = call.runner.server;
    let mut found = server.node.config().get(args.from(2));
    // The settings that this node lacks may have deleted the user.
    if !server.held_settings().access().serves() || listings::hides_passwords(server, call.session)
    {
        found.retain(|(name, _)| {
            options::find(name).is_none_or(|(_, row, _)| row.kind != options::Kind::Secret)
        });
    }
    if !may_handle_secret(call) {
        found
            .retain(|(name, value)| value.is_empty() || !name.eq_ignore_ascii_case(CLUSTER_SECRET));
    }
    let mut reply = call.reply();
    reply.map(found.len());
    for (name, value) in found {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

fn may_handle_secret(call: &Call<'_, '_, '_>) -> bool {
    call.session
        .login
        .user
        .as_ref()
        .is_none_or(|user| call.runner.server.users.may_handle_secret(user))
}

fn set(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::SYNTAX);
    }
    let folder = (2..args.len()).step_by(2).find(|at| args.is(*at, "dir"));
    let folder = folder.map(|at| absolute(args.at(at + 1)));
    let pairs: Vec<(&[u8], &[u8])> = args
        .from(2)
        .chunks_exact(2)
        .filter_map(|pair| match (pair, &folder) {
            ([name, _], Some(folder)) if name.eq_ignore_ascii_case(b"dir") => {
                Some((*name, &**folder))
            }
            ([name, value], _) => Some((*name, *value)),
            _ => None,
        })
        .collect();
    let server = call.runner.server;
    let loads = server.node.engine.restrictions.has(Restriction::Loading);
    // A log begins with the data that there is, in the folder where the server lives.
    let settled = |name: &[u8]| {
        [b"appendonly".as_slice(), b"dir"].iter().any(|of| name.eq_ignore_ascii_case(of))
    };
    if (loads || server.node.engine.restrictions.has(Restriction::LoadingBeside))
        && pairs.iter().any(|(name, _)| settled(name))
    {
        return Err(LOADING);
    }
    let local = call.session.is_local();
    let (fresh, mut changed) = server
        .node
        .config()
        .set_from(&pairs, local)
        .map_err(|error| CommandError::new(error.to_string()))?;
    if fresh.cluster_secret != server.node.config().cluster_secret && !may_handle_secret(call) {
        return Err(CommandError::text(
            "NOPERM Changing cluster-secret needs the right to SETTINGS SECRET",
        ));
    }
    let notices: Vec<_> = changed.iter().filter_map(|id| fresh.notice(*id)).collect();
    // Files may have changed under the same name: naming one again reads it again.
    for (name, _) in &pairs {
        if let Some((id, row, _)) = options::find(&String::from_utf8_lossy(name))
            && row.name.starts_with("tls-")
            && row.name.contains("-file")
            && !changed.contains(&id)
        {
            changed.push(id);
        }
    }
    if server.node.config().appendonly {
        server.durability.aof.note_last_change(super::persistence::modifications(call));
    }
    enact(server, fresh, &changed).map_err(|error| CommandError::new(error.to_string()))?;
    for row in changed.into_iter().filter_map(options::row) {
        let event = Event::option(row.name, "was set");
        server.note_event(event.by(change_log::cause(call.session)));
    }
    for line in notices {
        crate::system::log::notice(&line);
    }
    if pairs.iter().any(|(name, _)| name.eq_ignore_ascii_case(b"maxmemory-clients"))
        && let Some(others) = &mut call.others
    {
        crate::server::client_limits::enact(server, others);
    }
    if pairs.iter().any(|(name, _)| name.eq_ignore_ascii_case(b"requirepass")) {
        let config = server.node.config();
        user_changes::set_default_password(call, &config);
    }
    call.reply().ok();
    Ok(())
}

/// A folder by its whole path: a later start, which finds it in the file, begins elsewhere.
fn absolute(dir: &[u8]) -> Vec<u8> {
    let whole = std::path::absolute(OsStr::from_bytes(dir));
    // What is no path the system will refuse.
    whole.map_or(dir.to_vec(), |path| path.into_os_string().into_vec())
}

/// Lets a configuration take effect, or changes nothing.
pub(super) fn enact(server: &Server, fresh: Config, changed: &[OptionId]) -> Result<(), SetError> {
    let moves = changed.iter().any(|id| options::row(*id).is_some_and(|row| row.name == "dir"));
    if !moves {
        return enact_here(server, fresh, changed);
    }
    let refuse = |reason: String| SetError::Refused("dir".to_owned(), reason.into());
    let failed = |error| refuse(reason_of(&error));
    let before = std::env::current_dir().map_err(failed)?;
    let there = std::fs::canonicalize(&fresh.dir).map_err(failed)?;
    let writes = server.durability.gate.taken().is_some()
        || server.durability.aof.status().on
        || server.durability.aof.is_rewriting(server)
        || server.durability.saves.is_running()
        || server.replication.gathering.is_copying();
    if writes && there != before {
        return Err(refuse("Files are being written in the present directory".to_owned()));
    }
    if there != before && !server.held_settings().state().stored.map.is_empty() {
        return Err(refuse(
            "The stored settings would stay behind in the present directory".to_owned(),
        ));
    }
    std::env::set_current_dir(there).map_err(failed)?;
    enact_here(server, fresh, changed).inspect_err(|_| drop(std::env::set_current_dir(before)))?;
    leftovers::warn_unless_writable(&server.node.config().dir);
    Ok(())
}

fn warn_if_above_maxmemory(server: &Server) {
    let maxmemory = usize::try_from(server.node.config().maxmemory).unwrap_or(usize::MAX);
    let excess = server.node.memory_above(maxmemory);
    if excess > 0 {
        crate::system::log::warning(&format!(
            "WARNING: the new maxmemory ({maxmemory} bytes) is smaller than the current memory usage ({} bytes). \
             Depending on maxmemory-policy, keys may be evicted or writes refused",
            maxmemory + excess
        ));
    }
}

/// Whether this machine gives what the options ask for.
pub(super) fn check_here(server: &Server, fresh: &Config, names: &[&str]) -> Result<(), SetError> {
    check_no_loss(server, fresh, names)?;
    if names.contains(&"maxclients") {
        let possible = descriptors::clients_possible(fresh.maxclients, server.node.workers.len());
        if possible < fresh.maxclients {
            return Err(refuse(
                "maxclients",
                format!(
                    "The operating system is not able to handle the specified number of clients, try with {possible}"
                ),
            ));
        }
    }
    if names.contains(&"appendonly") && fresh.appendonly && !server.node.config().appendonly {
        // What can be told now is told now; the log itself begins in its thread.
        aof_files::check(fresh).map_err(|reason| {
            crate::system::log::warning(&format!("appendonly cannot be turned on: {reason}"));
            let reason = "Unable to turn on AOF. Check server logs.";
            refuse("appendonly", reason.to_owned())
        })?;
    }
    Ok(())
}

/// Refuses a change that would break the promise of no-loss mode.
fn check_no_loss(server: &Server, fresh: &Config, names: &[&str]) -> Result<(), SetError> {
    use crate::cluster::settings::{no_loss_conflict, syncs_every_write};
    if !server.cluster.is_no_loss() {
        return Ok(());
    }
    if let Some(name) = no_loss_conflict(fresh).filter(|name| names.contains(name)) {
        return Err(refuse(
            name,
            "No-loss mode needs the value yes. Switch the mode off first".to_owned(),
        ));
    }
    let weakens = syncs_every_write(&server.node.config()) && !syncs_every_write(fresh);
    match names.iter().find(|name| weakens && name.contains("append")) {
        Some(name) => Err(refuse(
            name,
            "In no-loss mode the cluster relies on this node's AOF. Restart the node with the new value".to_owned(),
        )),
        None => Ok(()),
    }
}

/// An option that cannot have this value here.
fn refuse(name: &str, reason: String) -> SetError {
    SetError::Refused(name.to_owned(), reason.into())
}

/// The same, in the present folder: some options need the system's consent.
fn enact_here(server: &Server, fresh: Config, changed: &[OptionId]) -> Result<(), SetError> {
    let names: Vec<&str> = changed.iter().filter_map(|id| Some(options::row(*id)?.name)).collect();
    let old = server.node.config();
    check_here(server, &fresh, &names)?;
    let of_tls = names.iter().find(|name| name.starts_with("tls-"));
    let of_listeners = names.iter().find(|name| listening::OPTIONS.contains(name));
    let mut seen = server.node.certificates.hold();
    let stamps = certificates::stamps(&fresh);
    let tls = match of_tls.or(of_listeners) {
        Some(name) => server.node.certificates.renewed(&fresh).map_err(|reason| {
            refuse(name, format!("Unable to update TLS configuration: {reason}"))
        })?,
        None => None,
    };
    let scored = names.iter().find(|name| name.starts_with("oom-score-adj"));
    if let Some(name) = scored
        && let Err(error) = server.node.oom_score.apply(&fresh)
    {
        crate::system::log::warning(&format!("Unable to write oom_score_adj: {error}"));
        let reason = "Failed to apply new oom_score_adj configuration, check server logs.";
        return Err(refuse(name, reason.to_owned()));
    }
    server.configure(fresh);
    if names.contains(&"maxmemory") {
        warn_if_above_maxmemory(server);
    }
    if let Some(name) = of_listeners {
        let fresh = server.node.config();
        if server.listeners.reopen(&old, &fresh, tls.as_ref()).is_err() {
            server.configure((*old).clone());
            let _ = server.node.oom_score.apply(&old);
            let reason = match *name {
                "bind" => "Failed to bind to specified addresses.",
                _ => "Unable to listen on this port. Check server logs.",
            };
            server.node.post(0, WorkerMessage::BoundListeners);
            return Err(refuse(name, reason.to_owned()));
        }
        server.node.post(0, WorkerMessage::BoundListeners);
    } else if let Some(tls) = &tls {
        server.listeners.set_tls(tls);
    }
    if of_tls.or(of_listeners).is_some() {
        server.node.certificates.set(&mut seen, stamps, tls);
    }
    drop(seen);
    // What can be refused no more comes last.
    if names.iter().any(|name| name.contains("appendfsync")) {
        server.durability.aof.heed(server);
    }
    let on = server.node.config().appendonly;
    if on != old.appendonly {
        server.durability.aof.turn(server, on);
    }
    Ok(())
}

/// The options in force, but with the files' own values for those that the cluster's settings hold, so that unsetting one still
/// returns to that value. Passwords are the exception: a retired one should leave the file.
fn without_held_options(server: &Server) -> Config {
    let held = server.held_settings();
    let (state, mut config) = (held.state(), (*server.node.config()).clone());
    let again = server.sources.read_again().and_then(|raw| raw.parse());
    let files = again.as_ref().unwrap_or(&held.origins().files);
    for (key, entry) in state.stored.map.iter().filter(|_| !held.is_ignored()) {
        if key.kind == Kind::OPTION && entry.value.is_some() && !is_secret(key) {
            config = config.with_value_of(files, &String::from_utf8_lossy(&key.name));
        }
    }
    config
}

/// Whether the cluster's settings decide this user, so that no file has to.
fn is_held(server: &Server, user: &str) -> bool {
    server.held_settings().state().stored.map.get(&Kind::USER.key(user.as_bytes())).is_some()
}

/// CONFIG REWRITE; `everything`: options that have their default are written, too.
pub fn rewrite(call: &mut Call<'_, '_, '_>, everything: bool) -> Result<(), CommandError> {
    let server = call.runner.server;
    let Some(path) = &server.sources.path else {
        return Err(CommandError::text("ERR The server is running without a config file"));
    };
    let outside = acl_file::declared_outside(server);
    let current = || {
        let config = Arc::new(without_held_options(server));
        let users = acl_file::lines_for_config(server, &config, &outside)?;
        Ok((config, users))
    };
    crate::config::rewrite::rewrite_file(path, current, everything).map_err(|error| {
        crate::system::log::warning(&format!("CONFIG REWRITE failed: {error}"));
        CommandError::new(format!("ERR Rewriting config file: {error}"))
    })?;
    // The rest is saved first, because a Sentinel relies on that and reads no error.
    if let Some(user) = outside.iter().find(|user| user.has_changed && !is_held(server, &user.name))
    {
        let acl_file::OutsideUser { name, source, .. } = user;
        let reason = format!(
            "The file was rewritten, but the change of user '{}' is not saved, because its declaration is in {source}. Change it \
             there, or with larder cluster user set",
            name.escape_debug()
        );
        crate::system::log::warning(&format!("CONFIG REWRITE: {reason}"));
        return Err(CommandError::new(format!("ERR {reason}")));
    }
    crate::system::log::notice("CONFIG REWRITE executed with success.");
    call.reply().ok();
    Ok(())
}
