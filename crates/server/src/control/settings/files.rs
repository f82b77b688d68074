//! SETTINGS UNSAVED, FILEGET and FILEPASS: what the node's own files say, for the plans of `larder cluster`. It changes nothing.

use std::collections::BTreeSet;

use larder_acl::Users;
use larder_commands::CommandError;
use larder_settings::{Key, Kind};

use crate::cluster;
use crate::config::{self, Config};
use crate::dispatch::listings;
use crate::dispatch::runner::Call;
use crate::server::held_settings::{options, users};
use crate::server::{Server, validation};
use crate::system::descriptors::clients_possible;

/// Lists the users and options that a restart with the same arguments would change.
pub fn unsaved(call: &mut Call<'_, '_, '_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    let error = |code: &str, reason: String| {
        CommandError::new(format!(
            "{code} {}",
            reason.split_whitespace().collect::<Vec<_>>().join(" ")
        ))
    };
    // A newer program may understand lines that this one does not, but it needs the same ports and certificates.
    let (config, files, declared) =
        after_restart(server).map_err(|reason| error("BADFILES", reason))?;
    check_start(server, &config).map_err(|reason| error("CANTSTART", reason))?;
    let dir = server.sources.starting_folder().join(&config.dir);
    let all = validation::users(server.users.catalog, &files, &dir, declared);
    let all = users::over_files(server, all.map_err(|reason| error("BADFILES", reason))?);
    let keys = [other_users(server, &all), other_options(server, &config)].concat();
    let mut reply = call.reply();
    reply.array(keys.len());
    for key in keys {
        reply.array(2);
        reply.bulk(key.kind.as_str().as_bytes());
        reply.bulk(&key.name);
    }
    Ok(())
}

/// Replies with the value to which unsetting an option returns, or with null for a secret or an unknown name. For the
/// directive `user`, it replies with the names of the files' users, separated by spaces. `nopass` names those that need no password.
pub fn option(call: &mut Call<'_, '_, '_>, name: &[u8]) -> Result<(), CommandError> {
    if name == b"user" || name == b"nopass" {
        let users = call.runner.server.held_settings().file_users.lock();
        let all = users.iter().flat_map(|all| all.iter());
        let asked = all.filter(|user| name == b"user" || crate::server::users::is_open(user));
        let names: Vec<&[u8]> = asked.map(|user| user.name()).collect();
        call.reply().bulk(&names.join(&b' '));
        return Ok(());
    }
    let files = &call.runner.server.held_settings().origins().files;
    let is_public = larder_config::options::find(&String::from_utf8_lossy(name))
        .is_some_and(|(_, row, _)| row.kind != larder_config::options::Kind::Secret);
    match is_public.then(|| files.get(&[name]).pop()).flatten() {
        Some((_, value)) => call.reply().bulk(value.as_bytes()),
        None => call.reply().null(),
    }
    Ok(())
}

/// Lists `requirepass` and `masterauth` as the node was started with them. CONFIG GET showed them until settings replaced them.
pub fn passwords(call: &mut Call<'_, '_, '_>) -> Result<(), CommandError> {
    let files = &call.runner.server.held_settings().origins().files;
    let mut passwords = vec![files.requirepass.reveal(), files.primaryauth.reveal()];
    let are_hidden = listings::hides_passwords(call.runner.server, call.session);
    passwords.retain(|password| !password.is_empty() && !are_hidden);
    passwords.dedup();
    let mut reply = call.reply();
    reply.array(passwords.len());
    passwords.iter().for_each(|password| reply.bulk(password.as_bytes()));
    Ok(())
}

/// Reads the files as they are now, and returns the options with and without the settings, and the users of the `user` lines.
fn after_restart(server: &Server) -> Result<(Config, Config, Users), String> {
    let (held, catalog) = (server.held_settings(), server.users.catalog);
    let raw = server.sources.read_again().map_err(|error| error.to_string())?;
    let (files, declared) = validation::parse(&raw, &server.node.engine.registry, catalog)?;
    let (state, mut config) = (held.state(), files.clone());
    let applied = state.stored.map.iter().filter(|(key, entry)| {
        let is_unset = key.kind == Kind::OPTION && entry.value.is_none();
        !is_unset && !held.is_ignored() && !held.origins().pinned.contains(key)
    });
    for (key, _) in applied {
        if let Ok(changed) = options::with_entry(&config, held.origins(), &state.stored.map, key) {
            config = changed.config;
        }
    }
    Ok((config, files, declared))
}

fn check_start(server: &Server, after: &Config) -> Result<(), String> {
    validation::check_options(after)?;
    validation::check_machine(after, &server.sources.starting_folder().join(&after.dir))?;
    let now = server.node.config();
    match cluster::settings::port(&now) {
        Ok(port)
            if now.cluster_enabled
                && now.tls_cluster != after.tls_cluster
                && cluster::settings::port(after) != Ok(port) =>
        {
            Err(format!(
                "tls-cluster would move the bus port, so the nodes would not find each other. Add 'cluster-port {port}'"
            ))
        }
        _ => Ok(()),
    }
}

fn other_users(server: &Server, after: &Users) -> Vec<Key> {
    let (now, catalog) = (server.users.all(), server.users.catalog);
    let names: BTreeSet<&[u8]> = now.iter().chain(after.iter()).map(|user| user.name()).collect();
    let rules = |users: &Users, name: &[u8]| users.find(name).map(|user| user.describe(catalog));
    let others = names.into_iter().filter(|name| rules(&now, name) != rules(after, name));
    others.map(|name| Kind::USER.key(name)).collect()
}

fn other_options(server: &Server, after: &Config) -> Vec<Key> {
    let now = server.node.config();
    // A start makes the folder's path absolute, and lowers `maxclients` to what the system allows.
    let mut after = after.with_value_of(&now, "dir");
    if after.maxclients > now.maxclients
        && clients_possible(after.maxclients, server.node.workers.len()) <= now.maxclients
    {
        after = after.with_value_of(&now, "maxclients");
    }
    let others = config::options::all()
        .filter(|(id, row)| now.file_lines(*id, row) != after.file_lines(*id, row));
    others.map(|(_, row)| Kind::OPTION.key(row.name.as_bytes())).collect()
}
