//! Finds the entries that are not in force on this node, and why.

use std::sync::Arc;

use larder_acl::Users;
use larder_settings::{Key, Kind, Map};
use parking_lot::Mutex;

use super::{State, options, users};
use crate::config::Config;
use crate::server::Server;
use crate::system::log::warning;

/// Why an entry is not in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The command line overrides it, or will at the next start.
    CommandLine,
    /// This node cannot apply it.
    Refused,
    /// A local command has changed the user or option since.
    Local,
}

impl Cause {
    /// Its name in SETTINGS CONFLICTS.
    pub const fn name(self) -> &'static str {
        match self {
            Cause::CommandLine => "command-line",
            Cause::Refused => "refused",
            Cause::Local => "local",
        }
    }
}

/// An entry that is not in force.
pub struct Conflict {
    /// The entry.
    pub key: Key,
    /// The reason.
    pub cause: Cause,
    /// A sentence for the operator, without any value.
    pub text: String,
}

/// The last result, because INFO asks often and the answer changes seldom.
#[derive(Default)]
pub(super) struct Cache(Mutex<Option<Found>>);

struct Found {
    state: Arc<State>,
    config: Arc<Config>,
    users: Arc<Users>,
    conflicts: Arc<[Conflict]>,
}

/// The sentence for an entry that the command line overrides.
pub fn overridden(key: &Key) -> String {
    format!(
        "The command line sets the {key}, and overrides the settings at each start. Remove it there"
    )
}

fn refusal(key: &Key, reason: &str) -> String {
    format!("This node cannot apply the {key}. {reason}")
}

/// Whether an entry differs from what the node's files and command line say.
pub fn differs_from_start(server: &Server, map: &Map, key: &Key) -> bool {
    let held = server.held_settings();
    let users = held.file_users.lock().clone();
    users.is_some_and(|users| !is_in(server, &held.origins().files, &users, map, key))
}

/// Whether these options and users are as an entry says.
fn is_in(server: &Server, config: &Config, users: &Users, map: &Map, key: &Key) -> bool {
    if key.kind != Kind::USER {
        let changed = options::with_entry(config, server.held_settings().origins(), map, key);
        return changed.is_ok_and(|changed| changed.config == *config);
    }
    let (catalog, mut wanted) = (server.users.catalog, Users::new(server.users.catalog));
    let describe = |users: &Users| Some(users.find(&key.name)?.describe(catalog));
    users::apply_entry(server, &mut wanted, config, map, key).is_ok()
        && describe(&wanted) == describe(users)
}

/// All conflicts. A node that ignores its settings has none.
pub fn find(server: &Server) -> Arc<[Conflict]> {
    let held = server.held_settings();
    let (state, config, users) = (held.state(), server.node.config(), server.users.all());
    if let Some(found) = &*held.conflicts.0.lock()
        && Arc::ptr_eq(&found.state, &state)
        && Arc::ptr_eq(&found.config, &config)
        && Arc::ptr_eq(&found.users, &users)
    {
        return Arc::clone(&found.conflicts);
    }
    let entries = state.stored.map.iter().filter(|_| !held.is_ignored());
    let entries = entries.filter(|(key, entry)| entry.value.is_some() || key.kind != Kind::OPTION);
    let conflict = |key: &Key| {
        let map = &state.stored.map;
        let is_overridden =
            held.origins().pinned.contains(key) && differs_from_start(server, map, key);
        let (cause, text) = match state.refused.get(key) {
            None if is_overridden => (Cause::CommandLine, overridden(key)),
            Some(reason) if key.kind == Kind::INDEX || key.kind == Kind::DATABASE => {
                (Cause::Refused, refusal(key, reason))
            }
            _ if is_in(server, &config, &users, map, key) => return None,
            Some(reason) => (Cause::Refused, refusal(key, reason)),
            None => (
                Cause::Local,
                format!("The {key} was changed on this node alone, until it restarts"),
            ),
        };
        Some(Conflict { key: key.clone(), cause, text })
    };
    let conflicts: Arc<[Conflict]> = entries.map(|(key, _)| key).filter_map(conflict).collect();
    let found = Found { state, config, users, conflicts: Arc::clone(&conflicts) };
    *held.conflicts.0.lock() = Some(found);
    conflicts
}

/// Logs the conflicts of these entries.
pub fn log(server: &Server, is_wanted: impl Fn(&Key) -> bool) {
    for conflict in find(server).iter().filter(|conflict| is_wanted(&conflict.key)) {
        warning(&format!("WARNING: {}", conflict.text));
    }
}
