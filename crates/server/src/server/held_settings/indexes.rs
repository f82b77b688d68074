//! The definitions of search indexes as settings of a cluster. Each entry holds one index with its aliases. Outside a cluster the
//! journal carries definitions, and the settings have none.

use larder_commands::CommandError;
use larder_search::Definition;
use larder_settings::map::{ClusterId, MAP_BYTES_MAX};
use larder_settings::{Edit, Key, Kind, Map, NodeName};

use super::State;
use crate::search::documents;
use crate::search::rights::{Proposal, refusal};
use crate::server::Server;

/// Indexes may fill the settings up to this size. The rest is kept for the operator's users and options.
const FILLED_BYTES_MAX: usize = MAP_BYTES_MAX / 4 * 3;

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
    server.search.set_all(&server.node.engine.keyspace, definitions);
}

/// The edits of `map` that make a client's change.
///
/// # Errors
/// The reply to the client.
pub fn edits(map: &Map, proposal: &Proposal) -> Result<Vec<Edit>, CommandError> {
    let before: Vec<Definition> = entries(map).filter_map(|(_, it)| it.ok()).collect();
    if let Some(pattern) = proposal.missing_pattern(&before) {
        return Err(refusal(&pattern));
    }
    let mut after = before.clone();
    proposal.apply(&mut after)?;
    let edit = |name: &[u8], value| Edit { key: Kind::INDEX.key(name), value };
    let changed = after.iter().filter(|new| !before.contains(new));
    changed.clone().try_for_each(|new| documents::check(&new.schema))?;
    let dropped = before.iter().filter(|old| after.iter().all(|new| new.name != old.name));
    let changed = changed.map(|new| edit(&new.name, Some(new.encode())));
    let edits: Vec<Edit> = changed.chain(dropped.map(|old| edit(&old.name, None))).collect();
    let bytes = map.edited(edits.clone(), [0; 40], 0, ClusterId::MIN).encode().len();
    if bytes > FILLED_BYTES_MAX.max(map.encode().len()) {
        return Err(CommandError::new(format!(
            "ERR Indexes may fill the cluster's settings up to {} KiB, which includes the names of dropped indexes. Drop \
             an index, or use a former name again",
            FILLED_BYTES_MAX / 1024
        )));
    }
    Ok(edits)
}

/// The version of an index's entry on this node. It grows with each change of that index.
pub fn version(server: &Server, name: &[u8]) -> u64 {
    let state = server.held_settings().state();
    state.stored.map.get(&Kind::INDEX.key(name)).map_or(0, |entry| entry.counter)
}

/// Refuses a change early if a member cannot hold it. FT.DROPINDEX must know that before it deletes keys.
///
/// # Errors
/// The reply to the client.
pub fn check_members(server: &Server) -> Result<(), CommandError> {
    let member = server.held_settings().unsupported_member();
    member.map_or(Ok(()), |member| Err(CommandError::new(unsupported(&member))))
}

/// The reply to a change while this member belongs to the cluster.
pub fn unsupported(member: &NodeName) -> String {
    format!(
        "MIXED The node {} is Redis or Valkey, and cannot search. Replace or remove it first",
        member.escape_ascii()
    )
}

#[cfg(test)]
mod tests {
    use larder_base::modules::Dialect;
    use larder_search::{Change, Verb};

    use super::*;

    #[test]
    fn indexes_leave_room_for_users_and_can_always_be_dropped() {
        let change = |map: &Map, verb, line: &str| {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let edits = edits(
                map,
                &Proposal {
                    change: Change::parse(verb, &words).unwrap(),
                    author: None,
                    dialect: Dialect::Redis,
                },
            )
            .ok()?;
            Some(map.edited(edits, [0; 40], 0, ClusterId::MIN))
        };
        let small = change(&Map::default(), Verb::Create, "a SCHEMA f TAG").unwrap();
        let filler = Edit { key: Kind::USER.key(b"u"), value: Some(vec![0; FILLED_BYTES_MAX]) };
        let full = small.edited(vec![filler], [0; 40], 0, ClusterId::MIN);
        assert!(change(&small, Verb::Create, "b SCHEMA f TAG").is_some());
        assert!(change(&full, Verb::Create, "b SCHEMA f TAG").is_none());
        assert!(change(&full, Verb::DropIndex, "a").is_some());
    }
}
