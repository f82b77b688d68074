//! SETTINGS UNSAVED, FILEGET and FILEPASS: what the node's own files say, for the plans of `larder cluster`. It changes nothing.

use std::collections::BTreeSet;

use larder_acl::Users;
use larder_commands::CommandError;
use larder_settings::{Key, Kind};

use crate::config::{self, Config};
use crate::dispatch::runner::Call;
use crate::server::held_settings::{options, users};
use crate::server::{Server, acl_file};
use crate::system::descriptors::clients_possible;

/// Lists the users and options that a restart with the same arguments would change.
pub fn unsaved(call: &mut Call<'_, '_, '_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    let (config, all) = after_restart(server).map_err(|reason| {
        let reason: Vec<&str> = reason.split_whitespace().collect();
        CommandError::new(format!("BADFILES {}", reason.join(" ")))
    })?;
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

/// Replies with the value to which unsetting an option returns, or with null for a secret or an unknown name.
pub fn option(call: &mut Call<'_, '_, '_>, name: &[u8]) -> Result<(), CommandError> {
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
    passwords.retain(|password| !password.is_empty());
    passwords.dedup();
    let mut reply = call.reply();
    reply.array(passwords.len());
    passwords.iter().for_each(|password| reply.bulk(password.as_bytes()));
    Ok(())
}

/// Reads the files as they are now, and applies the settings as a start does.
fn after_restart(server: &Server) -> Result<(Config, Users), String> {
    let (held, catalog) = (server.held_settings(), server.users.catalog);
    let raw = server.sources.read_again().map_err(|error| error.to_string())?;
    let files = raw.parse().map_err(|error| error.to_string())?;
    let mut all = acl_file::check_lines(catalog, &raw, &files)?;
    if let Some(path) = &files.aclfile {
        all = acl_file::read(catalog, &files, path, all.default_user())?;
    }
    let (state, mut config) = (held.state(), files);
    let applied = state.stored.map.iter().filter(|(key, entry)| {
        let is_unset = key.kind == Kind::OPTION && entry.value.is_none();
        !is_unset && !held.is_ignored() && !held.origins().pinned.contains(key)
    });
    for (key, _) in applied {
        if let Ok(changed) = options::with_entry(&config, held.origins(), &state.stored.map, key) {
            config = changed.config;
        }
    }
    Ok((config, users::over_files(server, all)))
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
