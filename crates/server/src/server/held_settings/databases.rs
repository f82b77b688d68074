//! The unsharded databases as settings of a cluster. Each entry is named after a database's number, and holds its `Mode`.
//!
//! A database changes its kind only while that changes the place of no key: with one shard, or while it is closed and empty. The
//! list has a copy in nodes.conf, which holds for a database without an entry, as after the loss of the settings file.

use std::hash::{BuildHasher, RandomState};

use larder_base::DatabaseSet;
use larder_cluster::nodes_conf::NodesConf;
use larder_engine::restrictions::Restriction;
use larder_settings::map::ClusterId;
use larder_settings::{Edit, Key, Kind, Map};
use larder_store::DbIndex;

use super::State;
use crate::cluster::conf_file::ConfFile;
use crate::cluster::{Request, slots};
use crate::node::client_slots::Others;
use crate::server::Server;
use crate::system::clock::now;

/// What an entry says about its database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Mode {
    is_unsharded: bool,
    is_closed: bool,
}

/// A deleted entry stands for the default mode.
const MODES: [(&[u8], Mode); 3] = [
    (b"unsharded", Mode { is_unsharded: true, is_closed: false }),
    (b"unsharded closed", Mode { is_unsharded: true, is_closed: true }),
    (b"sharded closed", Mode { is_unsharded: false, is_closed: true }),
];

impl Mode {
    fn parse(value: Option<&[u8]>) -> Option<Mode> {
        let Some(value) = value else { return Some(Mode::default()) };
        MODES.iter().find(|(text, _)| *text == value).map(|(_, mode)| *mode)
    }

    fn value(self) -> Option<Vec<u8>> {
        MODES.iter().find(|(_, mode)| *mode == self).map(|(text, _)| text.to_vec())
    }
}

fn number(name: &[u8]) -> Option<u8> {
    u8::try_from(larder_base::number::parse_u64(name)?).ok()
}

/// The settings of a new cluster with these unsharded databases.
pub fn first_map(unsharded: DatabaseSet) -> Map {
    if unsharded.is_empty() {
        return Map::default();
    }
    let value = Mode { is_unsharded: true, is_closed: false }.value();
    let edit =
        |db: u8| Edit { key: Kind::DATABASE.key(db.to_string().as_bytes()), value: value.clone() };
    let random = u32::try_from(RandomState::new().hash_one(0) >> 32).ok();
    let id = random.and_then(ClusterId::new).unwrap_or(ClusterId::MIN);
    Map::default().edited(unsharded.iter().map(edit).collect(), [b'0'; 40], now().0, id)
}

/// Puts the entries in force before the workers serve.
pub fn install_at_start(server: &Server, state: &mut State) {
    if server.cluster.is_on() {
        let text = ConfFile::peek(server.node.config().cluster_config_file.as_ref());
        // The bus refuses a file that cannot be read.
        let conf = text.and_then(|text| NodesConf::parse(&text).ok()?);
        install_over(server, None, state, conf.map(|it| it.unsharded).unwrap_or_default());
    }
}

/// The same in the exclusive section.
pub fn install(server: &Server, others: &mut Others<'_>, state: &mut State) {
    if server.cluster.is_on() {
        install_over(server, Some(others), state, server.node.engine.keyspace.unsharded());
    }
}

fn install_over(
    server: &Server,
    others: Option<&mut Others<'_>>,
    state: &mut State,
    mut unsharded: DatabaseSet,
) {
    let mut closed = DatabaseSet::EMPTY;
    for (key, entry) in state.stored.map.iter().filter(|(key, _)| key.kind == Kind::DATABASE) {
        match number(&key.name).zip(Mode::parse(entry.value.as_deref())) {
            Some((db, mode)) => {
                unsharded.set(db, mode.is_unsharded);
                closed.set(db, mode.is_closed);
            }
            None => _ = state.refused.insert(key.clone(), "It is of a later release".to_owned()),
        }
    }
    enact(server, others, unsharded, closed);
}

/// Puts both sets in force. `states` are the workers in the exclusive section, and `None` before they serve.
fn enact(
    server: &Server,
    states: Option<&mut Others<'_>>,
    unsharded: DatabaseSet,
    closed: DatabaseSet,
) {
    let engine = &server.node.engine;
    *server.cluster.closed_databases.lock() = closed;
    engine.restrictions.set(Restriction::ClosedDatabase, !closed.is_empty());
    engine.restrictions.set(Restriction::Unsharded, !unsharded.is_empty());
    if engine.keyspace.unsharded() != unsharded {
        engine.keyspace.set_unsharded(unsharded);
        states.into_iter().for_each(|states| slots::reroute_databases(server, states));
        // The core records the list in nodes.conf.
        server.cluster.send(Request::Look);
    }
}

/// Forgets the list, because the node has left its cluster.
pub fn discard(server: &Server) {
    server.node.exclusively_unless(&server.node.stopping, |others| {
        enact(server, Some(others), DatabaseSet::EMPTY, DatabaseSet::EMPTY);
    });
}

/// The entry after SETTINGS CHANGE DATABASE `name` `word`.
///
/// # Errors
/// Why this node refuses the change. A reason that passes by itself begins with TRYAGAIN.
pub fn edit(
    server: &Server,
    map: &Map,
    name: &[u8],
    word: &[u8],
) -> Result<(Key, Option<Vec<u8>>), String> {
    let keyspace = &server.node.engine.keyspace;
    if !server.cluster.is_on() {
        return Err("Only a cluster has sharded and unsharded databases".to_owned());
    }
    let count = keyspace.databases();
    let db = number(name).filter(|db| usize::from(*db) < count).ok_or_else(|| {
        format!(
            "This node has the databases 0 to {}. Name one, or raise cluster-databases",
            count - 1
        )
    })?;
    let key = Kind::DATABASE.key(db.to_string().as_bytes());
    let is_unsharded = keyspace.is_unsharded(DbIndex(db));
    let stored = map.get(&key).and_then(|entry| Mode::parse(entry.value.as_deref()));
    let before = stored.unwrap_or(Mode { is_unsharded, is_closed: false });
    let after = match word.to_ascii_lowercase().as_slice() {
        b"unsharded" => Mode { is_unsharded: true, ..before },
        b"sharded" => Mode { is_unsharded: false, ..before },
        b"closed" => Mode { is_closed: true, ..before },
        b"open" => Mode { is_closed: false, ..before },
        _ => return Err("A database is UNSHARDED, SHARDED, CLOSED or OPEN".to_owned()),
    };
    if after.is_unsharded && !before.is_unsharded || after.is_closed && !before.is_closed {
        check_support(server, db)?;
    }
    if after.is_unsharded != before.is_unsharded {
        check_places(server, db, before)?;
    }
    Ok((key, after.value()))
}

fn check_support(server: &Server, db: u8) -> Result<(), String> {
    let regions = &server.node.engine.regions;
    if regions.is_on() && regions.settings.linked_databases().contains(db) {
        return Err(format!(
            "The keys of database {db} travel between regions, so it must stay sharded"
        ));
    }
    server.cluster.foreign_member(false).map_or(Ok(()), |id| {
        Err(format!(
            "TRYAGAIN The node {id} is not known to run Larder, which unsharded databases need. Start, replace or remove it"
        ))
    })
}

/// Refuses a change of kind that could leave a key on the wrong shard. The tool checks that the other shards are empty too.
fn check_places(server: &Server, db: u8, before: Mode) -> Result<(), String> {
    let table = server.cluster.table();
    let is_settled = table.migrating.is_empty()
        && table.importing.is_empty()
        && table.imports.is_empty()
        && server.cluster.slot_jobs.check_idle().is_ok();
    if !is_settled {
        return Err("TRYAGAIN Slots are moving, so no database can change its kind".to_owned());
    }
    if table.own_slots.len() == larder_base::Slot::COUNT {
        return Ok(());
    }
    if !before.is_closed || !server.node.engine.keyspace.is_empty(DbIndex(db)) {
        return Err(format!(
            "Database {db} can change its kind only on the primary of a single shard, or while it is closed and empty. Use \
             'larder cluster database'"
        ));
    }
    server.held_settings().member_with_other_map(true).map_or(Ok(()), |id| {
        Err(format!(
            "TRYAGAIN The node {} is not known to have closed database {db}",
            id.escape_ascii()
        ))
    })
}
