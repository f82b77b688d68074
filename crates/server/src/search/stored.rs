//! Definitions as a part of the data: in the journal, in snapshots and in the AOF. That holds outside a cluster only, because
//! a cluster keeps them in its settings.

use std::sync::atomic::{AtomicBool, Ordering};

use larder_commands::rules::IndexChange;
use larder_commands::{Args, CommandError};
use larder_engine::record;
use larder_search::{Change, Definition, Verb, shown};

use super::{INDEXED, SearchHost, documents, fault};
use crate::node::Node;
use crate::system::log::warning;

static HAS_HAD_ANY: AtomicBool = AtomicBool::new(false);

/// Whether the data of this process has included a definition, which a replica must then be able to read.
pub fn has_had_any() -> bool {
    HAS_HAD_ANY.load(Ordering::Acquire)
}

fn install(server: &dyn SearchHost, definitions: Vec<Definition>) {
    HAS_HAD_ANY.fetch_or(!definitions.is_empty(), Ordering::Release);
    server.search().set_all(&server.engine().keyspace, definitions);
}

/// The definitions that a snapshot holds.
pub fn definitions(server: &dyn SearchHost) -> Vec<Definition> {
    if server.engine().settings.in_cluster { Vec::new() } else { server.search().definitions() }
}

/// Reads the definitions in a snapshot.
///
/// # Errors
/// They are damaged.
pub fn decode(node: &Node, bytes: &[u8]) -> Result<Vec<Definition>, String> {
    let all = Definition::decode_all(bytes).map_err(|error| error.to_string())?;
    for definition in all.iter().filter(|_| node.engine.settings.in_cluster) {
        let name = shown(&definition.name);
        warning(&format!(
            "Skipped the search index '{name}' of a lone server. Create it in the cluster with FT.CREATE"
        ));
    }
    Ok(all)
}

/// Takes over the definitions of a snapshot, or none after a flush.
pub fn load(server: &dyn SearchHost, definitions: &[Definition]) {
    if !server.engine().settings.in_cluster {
        install(server, definitions.to_vec());
    }
}

/// The keyspace has taken over another's records, which the indexes that outlived the flush must read.
pub fn adopt(server: &dyn SearchHost) {
    server.search().all().iter().for_each(|index| server.search().0.retire(index.start_over()));
    server.search().0.wake();
}

/// Stops indexing the keys of a snapshot as they arrive, if memory is full. The index may have been incomplete for that reason
/// when the snapshot was written. The load must call [`resume`] when it ends.
pub fn defer_if_full(server: &dyn SearchHost) {
    let (indexes, node) = (server.search(), server.node());
    if !server.tier().makes_room(node) && indexes.all().iter().any(|index| index.lacks_memory(node))
    {
        indexes.0.is_deferred.store(true, Ordering::Relaxed);
        indexes.all().iter().for_each(|index| drop(index.clear()));
    }
}

/// Builds the indexes in the background, if a load has deferred them.
pub fn resume(server: &dyn SearchHost) {
    if server.search().0.is_deferred.swap(false, Ordering::Relaxed) {
        adopt(server);
    }
}

/// Parses a command whose row says that it changes indexes.
///
/// # Errors
/// It is malformed.
pub fn parse(kind: IndexChange, args: Args<'_>) -> Result<Change, CommandError> {
    let verb = match kind {
        IndexChange::Create => Verb::Create,
        IndexChange::Alter => Verb::Alter,
        IndexChange::DropIndex => Verb::DropIndex,
        IndexChange::Drop => Verb::Drop,
        IndexChange::AddAlias => Verb::AddAlias,
        IndexChange::UpdateAlias => Verb::UpdateAlias,
        IndexChange::DeleteAlias => Verb::DeleteAlias,
    };
    Change::parse(verb, args.from(1)).map_err(fault)
}

/// The definitions as they would be after a change.
///
/// # Errors
/// The change does not fit them.
pub fn plan(server: &dyn SearchHost, change: &Change) -> Result<Vec<Definition>, CommandError> {
    let mut all = server.search().definitions();
    change.apply(&mut all).map_err(fault)?;
    if let Change::Create(Definition { name, .. }) | Change::Alter { name, .. } = change {
        let changed = all.iter().find(|definition| definition.is_called(name));
        changed.map_or(Ok(()), |definition| documents::check(&definition.schema))?;
    }
    Ok(all)
}

/// Makes a change and journals it. Only in the exclusive section.
///
/// # Errors
/// As [`plan`].
pub fn commit(server: &dyn SearchHost, change: &Change) -> Result<(), CommandError> {
    install(server, plan(server, change)?);
    record::record_request(server.engine().effect_log(), INDEXED, Args::new(&change.effect()));
    Ok(())
}

/// Replays a change from the AOF or from a primary, in the exclusive section.
///
/// An index holds no data of its own, so one that Larder cannot build does not stop the stream. A Redis primary may have fields
/// for places, for example. Deleted keys follow as commands of their own.
pub fn replay(server: &dyn SearchHost, kind: IndexChange, args: Args<'_>) {
    let replayed = parse(kind, args).and_then(|change| {
        if server.engine().settings.in_cluster {
            return Err(CommandError::text(
                "in a cluster, indexes are defined by the cluster's settings",
            ));
        }
        if !change.is_done(&server.search().definitions()) {
            install(server, plan(server, &change)?);
        }
        Ok(())
    });
    if let Err(error) = replayed {
        let (command, name) = (shown(args.at(0)), shown(args.at(1)));
        let reason = String::from_utf8_lossy(error.as_bytes());
        warning(&format!("Skipped {command} for the search index '{name}': {reason}"));
    }
}
