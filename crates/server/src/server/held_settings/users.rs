//! The users that result from the entries for users and for `requirepass`. It changes no server.

use larder_acl::{Catalog, DEFAULT, Defaults, SetError, User, Users, declare};
use larder_settings::{Key, Kind, Map};

use crate::config::Config;
use crate::server::Server;
use crate::server::users::with_default_password;

/// The key of the option that sets the default user's password.
pub fn requirepass() -> Key {
    Kind::OPTION.key(b"requirepass")
}

/// The key of the option with the password for replication.
pub fn masterauth() -> Key {
    Kind::OPTION.key(b"masterauth")
}

/// Defines a user by the value of its entry.
///
/// # Errors
/// The first rule that this node does not know.
pub fn define(
    users: &mut Users,
    catalog: &Catalog,
    name: &[u8],
    value: &[u8],
) -> Result<(), SetError> {
    let rules: Vec<&[u8]> = value.split(|byte| *byte == b' ').filter(|it| !it.is_empty()).collect();
    declare(users, catalog, Defaults::default(), name, &rules)
}

/// Applies what `map` says about one key to `users`, whether or not the command line overrides it. `config` has the options of
/// `map` already.
///
/// # Errors
/// Why this node refuses the entry. The user is then switched off, since its former rights may be wider.
pub fn apply_entry(
    server: &Server,
    users: &mut Users,
    config: &Config,
    map: &Map,
    key: &Key,
) -> Result<(), String> {
    let (held, catalog) = (server.held_settings(), server.users.catalog);
    let restore = |users: &mut Users, name: &[u8]| match held
        .file_users
        .lock()
        .as_ref()
        .and_then(|files| files.find(name))
    {
        Some(user) => users.put(User::clone(user)),
        None => drop(users.remove(name)),
    };
    let default = Kind::USER.key(DEFAULT);
    // As in a file, a definition of the default user takes the place of `requirepass`.
    if *key == requirepass()
        && map.get(&default).is_none()
        && !held.origins().pinned.contains(&default)
    {
        match map.value(key) {
            Some(_) => *users = with_default_password(users.clone(), catalog, config),
            None => restore(users, DEFAULT),
        }
    } else if key.kind == Kind::USER {
        match map.get(key).map(|entry| entry.value.as_deref()) {
            Some(Some(value)) => define(users, catalog, &key.name, value).map_err(|error| {
                users.put(User::new(&key.name, catalog, Defaults::default()));
                format!("{error}. The user is switched off")
            })?,
            Some(None) => drop(users.remove(&key.name)),
            None => {
                restore(users, &key.name);
                if *key == default && !held.origins().pinned.contains(&requirepass()) {
                    apply_entry(server, users, config, map, &requirepass())?;
                }
            }
        }
    }
    Ok(())
}

/// Puts the settings on top of users that were just read from a file, so that reading it again revives no deleted user.
pub fn over_files(server: &Server, mut users: Users) -> Users {
    let held = server.held_settings();
    let (state, config) = (held.state(), server.node.config());
    let map = &state.stored.map;
    let is_in_force = |key: &Key| !held.is_ignored() && !held.origins().pinned.contains(key);
    for (key, entry) in map.iter().filter(|(key, _)| is_in_force(key)) {
        if key.kind == Kind::USER || entry.value.is_some() {
            // The reason was recorded when the entry was first applied.
            let _ = apply_entry(server, &mut users, &config, map, key);
        }
    }
    users
}
