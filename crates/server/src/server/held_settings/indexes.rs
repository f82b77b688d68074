//! The definitions of search indexes as settings of a cluster. Each entry holds one index with its aliases. Outside a cluster the
//! journal carries definitions, and the settings have none.

use larder_commands::CommandError;
use larder_search::{Change, Definition};
use larder_settings::{Edit, Key, Kind, Map, NodeName};

use super::State;
use crate::node::search::fault;
use crate::server::Server;

/// Each index of the map, or the reason why this release cannot read it.
fn entries(map: &Map) -> impl Iterator<Item = (&Key, Result<Definition, larder_search::Error>)> {
    let indexes = map.iter().filter(|(key, _)| key.kind == Kind::INDEX);
    indexes.filter_map(|(key, entry)| Some((key, Definition::decode(entry.value.as_ref()?))))
}

/// Makes the node's indexes those of the settings. Call it in the exclusive section, or before the workers serve.
pub fn install(server: &Server, state: &mut State) {
    if !server.cluster.is_on() {
        return;
    }
    let mut definitions = Vec::new();
    for (key, definition) in entries(&state.stored.map) {
        match definition {
            Ok(definition) => definitions.push(definition),
            Err(error) => {
                let reason = String::from_utf8_lossy(error.as_bytes()).into_owned();
                state.refused.insert(key.clone(), reason);
            }
        }
    }
    server.search.set_all(&server.keyspace, definitions);
}

/// The edits of `map` that make a client's change.
///
/// # Errors
/// The reply to the client.
pub fn edits(map: &Map, change: &Change) -> Result<Vec<Edit>, CommandError> {
    let before: Vec<Definition> = entries(map).filter_map(|(_, it)| it.ok()).collect();
    let mut after = before.clone();
    change.apply(&mut after).map_err(fault)?;
    let edit = |name: &[u8], value| Edit { key: Kind::INDEX.key(name), value };
    let changed = after.iter().filter(|new| !before.contains(new));
    let dropped = before.iter().filter(|old| after.iter().all(|new| new.name != old.name));
    let changed = changed.map(|new| edit(&new.name, Some(new.encode())));
    Ok(changed.chain(dropped.map(|old| edit(&old.name, None))).collect())
}

/// The version of an index's entry on this node. It grows with each change of that index.
pub fn version(server: &Server, name: &[u8]) -> u64 {
    let state = server.held_settings().state();
    state.stored.map.get(&Kind::INDEX.key(name)).map_or(0, |entry| entry.counter)
}

/// The reply to a change while this member belongs to the cluster.
pub fn unsupported(member: &NodeName) -> String {
    format!(
        "MIXED The node {} is Redis, Valkey or Larder 0.1, and cannot search. Upgrade or remove it first",
        member.escape_ascii()
    )
}
