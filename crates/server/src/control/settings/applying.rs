//! Puts a stored map in force on the running server. Only entries that have changed are applied, so a local CONFIG SET of another
//! option stays.

use std::sync::Arc;

use larder_acl::{User, Users};
use larder_settings::{Key, Kind, Map, Stored};

use crate::client::session::Session;
use crate::control::{config, user_changes};
use crate::node::client_slots::Others;
use crate::server::held_settings::start::names_for_log;
use crate::server::held_settings::{State, conflicts, indexes, options, users};
use crate::server::{Server, client_limits};
use crate::system::log::notice;

/// Applies `map` and publishes it. With `is_first`, clients that may have logged in with an outdated password are disconnected.
pub fn apply(server: &Server, map: &Map, is_first: bool) {
    let held = server.held_settings();
    let before = held.state();
    let mut keys: Vec<&Key> = map.differences(&before.stored.map).collect();
    // Options sort before users, which depend on `requirepass`.
    keys.sort();
    let stored = Stored { secret: before.stored.secret.clone(), map: map.clone() };
    let mut state = State { stored, refused: before.refused.clone() };
    // Indexes lock nobody out, so a node that ignores its settings still has them.
    keys.retain(|key| key.kind == Kind::INDEX || !held.is_ignored());
    if keys.is_empty() {
        return held.set_state(state);
    }
    server.node.exclusively_unless(&server.node.stopping, |others| {
        let mut all = Users::clone(&server.users.all());
        // The command line wins when the node starts or joins. A later change takes effect, as CONFIG SET does.
        let is_overridden = |key: &Key| is_first && held.origins().pinned.contains(key);
        for key in keys.iter().copied().filter(|key| !is_overridden(key)) {
            let applied = apply_option(server, map, key).and_then(|()| {
                users::apply_entry(server, &mut all, &server.node.config(), map, key)
            });
            match applied {
                Ok(()) => state.refused.remove(key),
                Err(reason) => state.refused.insert(key.clone(), reason),
            };
        }
        if keys.iter().any(|key| key.kind == Kind::OPTION) {
            client_limits::enact(server, others);
        }
        enact_users(server, others, all, is_first);
        if keys.iter().any(|key| key.kind == Kind::INDEX) {
            indexes::install(server, &mut state);
        }
        held.set_state(state);
    });
    server.node.wake_all();
    let names = names_for_log(keys.iter().copied());
    notice(&match map.version() {
        0 => format!("The settings are discarded, and the configuration files hold again: {names}"),
        version => format!("Version {version} of the settings is stored and applied: {names}"),
    });
    conflicts::log(server, |key| keys.binary_search(&key).is_ok());
}

fn apply_option(server: &Server, map: &Map, key: &Key) -> Result<(), String> {
    if !options::is_option(key) {
        return Ok(());
    }
    let changed =
        options::with_entry(&server.node.config(), server.held_settings().origins(), map, key)?;
    config::enact(server, changed.config, &changed.options).map_err(options::explain)
}

fn enact_users(server: &Server, others: &mut Others<'_>, all: Users, is_first: bool) {
    let all = Arc::new(all);
    let is_outdated = |session: &Session| {
        let old = session.login.user.as_ref().filter(|_| is_first && session.login.authenticated);
        old.is_some_and(|old| all.find(old.name()).is_some_and(|new| has_lost_a_login(old, new)))
    };
    user_changes::enact_for(server, Some(others), &all, is_outdated);
}

/// Whether some way to log in as this user has stopped working.
fn has_lost_a_login(old: &User, new: &User) -> bool {
    (old.is_enabled() && !new.is_enabled())
        || (old.needs_no_password() && !new.needs_no_password())
        || old.passwords().iter().any(|password| !new.admits(password))
}
