//! Puts a stored map in force on the running server. Only entries that have changed are applied, so a local CONFIG SET of another
//! option stays.

use std::collections::BTreeSet;
use std::sync::Arc;

use larder_acl::{User, Users};
use larder_settings::{Key, Kind, Map, Stored};

use crate::client::session::Session;
use crate::control::{config, user_changes};
use crate::node::client_slots::Others;
use crate::server::held_settings::start::names_for_log;
use crate::server::held_settings::{State, conflicts, databases, indexes, options, users};
use crate::server::{Server, client_limits};
use crate::system::log::notice;

/// Whether an entry decides who can log in. Only those are applied while the node loads its data.
pub fn concerns_logins(key: &Key) -> bool {
    key.kind == Kind::USER || *key == users::requirepass()
}

/// Applies these entries of `map` and publishes it. With `is_first`, clients that outdated users may have admitted or refused are
/// disconnected.
pub fn apply(server: &Server, map: &Map, mut keys: BTreeSet<Key>, is_first: bool) {
    let held = server.held_settings();
    let before = held.state();
    let stored = Stored { map: map.clone(), ..before.stored.clone() };
    let mut state = State { stored, refused: before.refused.clone() };
    // Indexes and databases lock nobody out, so a node that ignores its settings still has them.
    keys.retain(|key| key.kind == Kind::INDEX || key.kind == Kind::DATABASE || !held.is_ignored());
    if keys.is_empty() {
        return held.set_state(state);
    }
    server.node.exclusively_unless(&server.node.stopping, |others| {
        let mut all = Users::clone(&server.users.all());
        // The command line wins when the node starts or joins. A later change takes effect, as CONFIG SET does.
        let is_overridden = |key: &Key| is_first && held.origins().pinned.contains(key);
        let due: Vec<&Key> = keys.iter().filter(|key| !is_overridden(key)).collect();
        state.refused.retain(|key, _| due.binary_search(&key).is_err());
        if server.node.config().appendonly {
            server.durability.aof.note_last_change(others.iter().map(|it| it.stats.dirty).sum());
        }
        // Users depend on `requirepass`.
        apply_options(server, map, &due, &mut state);
        for key in due {
            if let Err(reason) =
                users::apply_entry(server, &mut all, &server.node.config(), map, key)
            {
                state.refused.insert(key.clone(), reason);
            }
        }
        if keys.iter().any(|key| key.kind == Kind::OPTION) {
            client_limits::enact(server, others);
        }
        enact_users(server, others, all, is_first);
        if keys.iter().any(|key| key.kind == Kind::INDEX) {
            indexes::install(server, &mut state);
        }
        if keys.iter().any(|key| key.kind == Kind::DATABASE) {
            databases::install(server, others, &mut state);
        }
        held.set_state(state);
    });
    server.node.wake_all();
    let names = names_for_log(keys.iter());
    notice(&match map.version() {
        0 => format!("The settings are discarded, and the configuration files hold again: {names}"),
        version => format!("Version {version} of the settings is applied: {names}"),
    });
    conflicts::log(server, |key| keys.contains(key));
}

/// Applies the options in one step, as CONFIG SET does. If this node refuses one, the others still take effect, but those of TLS only
/// together: a certificate needs its key.
fn apply_options(server: &Server, map: &Map, keys: &[&Key], state: &mut State) {
    let keys: Vec<&Key> = keys.iter().copied().filter(|key| options::is_option(key)).collect();
    if apply_together(server, map, &keys).is_ok() {
        return;
    }
    for group in keys.chunk_by(|a, b| options::is_of_tls(a) && options::is_of_tls(b)) {
        if let Err(reason) = apply_together(server, map, group) {
            state.refused.extend(group.iter().map(|key| (Key::clone(key), reason.clone())));
        }
    }
}

fn apply_together(server: &Server, map: &Map, keys: &[&Key]) -> Result<(), String> {
    if keys.is_empty() {
        return Ok(());
    }
    let (mut config, mut ids) = ((*server.node.config()).clone(), Vec::new());
    for key in keys {
        let changed = options::with_entry(&config, server.held_settings().origins(), map, key)?;
        config = changed.config;
        ids.extend(changed.options);
    }
    config::enact(server, config, &ids).map_err(options::explain)
}

fn enact_users(server: &Server, others: &mut Others<'_>, all: Users, is_first: bool) {
    let all = Arc::new(all);
    let is_outdated = |session: &Session| {
        let login = &session.login;
        if !login.authenticated {
            // It may have had the newer password. Sentinel logs in again only on a new connection.
            return is_first && login.wrong_passwords > 0;
        }
        let old = login.user.as_ref().filter(|_| is_first);
        old.is_some_and(|old| all.find(old.name()).is_some_and(|new| has_lost_a_login(old, new)))
    };
    user_changes::enact_for(server, Some(others), &all, is_outdated);
}

/// Whether some way to log in as this user has stopped working.
pub fn has_lost_a_login(old: &User, new: &User) -> bool {
    (old.is_enabled() && !new.is_enabled())
        || (old.needs_no_password() && !new.needs_no_password())
        || old.passwords().iter().any(|password| !new.admits(password))
}
