//! How a server becomes a region, changes its settings and leaves its group, and what a region refuses to do.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_commands::CommandError;
use larder_engine::regions::values;
use larder_regions::{Mark, Marks, Mode, Settings, Slots};
use larder_store::DbIndex;

use super::host::{Claim, RegionHost};
use super::{claim, file, primary, timekeeper};
use crate::durability::{databases, region_state};
use crate::node::Node;
use crate::replication::history::keep_history;
use crate::system::clock::now;
use crate::system::log::{notice, warning};
use crate::system::threads;

/// Starts the runtime once the server has settings, which may also come from its primary or with a slot. The main thread
/// calls this on its timer.
pub fn tick(server: &Arc<dyn RegionHost>) {
    if server.engine().regions.settings.epoch == 0
        || server.links().is_running.swap(true, Ordering::AcqRel)
    {
        return;
    }
    let theirs = Arc::clone(server);
    if let Err(error) = threads::spawn("regions", move || timekeeper::run(&theirs)) {
        warning(&format!("No thread for the links to other regions: {error}"));
        server.links().is_running.store(false, Ordering::Release);
    }
}

/// What a server that joins a running group does with its shared keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Join {
    /// It keeps those that the group lacks.
    Merge,
    /// It deletes them first.
    Drop,
}

/// Applies the settings that an operator has sent. `join` counts only if they make the server a region. Only in the exclusive section.
///
/// # Errors
/// Why this server cannot take them.
pub fn configure(server: &dyn RegionHost, text: &[u8], join: Option<Join>) -> Result<(), String> {
    let (settings, old) =
        (region_state::parse_settings(server.node(), text)?, &*server.engine().regions.settings);
    if server.is_replica() {
        return Err("this server is a replica, and gets its region from its primary".to_owned());
    }
    if settings == *old {
        confirm(server);
        return Ok(());
    }
    // A server that has left its region by itself still has the epoch of the group.
    if settings.epoch < old.epoch || (settings.epoch == old.epoch && old.own().is_some()) {
        return Err(format!("this server has other settings of epoch {}", old.epoch));
    }
    match (old.own(), settings.own()) {
        (Some(own), Some(_)) if old.identity() != settings.identity() => {
            return Err(format!(
                "this server is already region '{}': run `larder geo remove-region` first",
                own.name
            ));
        }
        (Some(_), Some(_)) if !old.has_same_keys(&settings) => {
            old.check_same_shared_keys(&settings.prefixes).map_err(|error| error.to_string())?;
            if !settings.is_changing() {
                return Err(
                    "this server has other prefixes: run `larder geo change-prefixes`".into()
                );
            }
        }
        (None, Some(_)) => check_fitness(server, &settings, join)?,
        (Some(_), _) | (None, None) => {}
    }
    check_sharded(server, &settings)?;
    file::write(server, Some(&settings))?;
    if settings.own().is_some() {
        keep_history(server);
    }
    let join = join.filter(|_| old.own().is_none() && settings.own().is_some());
    if join == Some(Join::Drop) {
        let count = claim::drop_keys(server.node(), DbIndex(0), |key| {
            settings.mode_of(key) == Some(Mode::Shared)
        });
        databases::tell_some_changed(server.engine());
        notice(&format!("Dropped {count} shared keys to join a group of regions"));
    }
    region_state::change_settings(server.node(), &settings);
    if join.is_some() {
        mark_as_joining(server);
    }
    // From this reply on, INFO must not show the links of the former settings.
    primary::refresh(server);
    confirm(server);
    notice(&describe(&settings));
    Ok(())
}

/// The first comparison of each slot then drops its `invalidate` keys and merges its shared ones, while clients are served.
fn mark_as_joining(server: &dyn RegionHost) {
    let slots = match server.cluster().is_on() {
        true => Slots::of_ranges(server.cluster().table().own_slots.ranges()),
        false => Slots::filled(true),
    };
    let update = server.engine().regions.update_of(slots, Marks::filled(Mark::JOINING));
    region_state::change_marks(server.node(), &update);
}

/// The operator's word ends any doubt about this server.
fn confirm(server: &dyn RegionHost) {
    *server.links().claim.lock() = Claim::Confirmed;
    file::save(server);
}

/// Links and tombstones follow the slots of the keys, and an unsharded database does not. A closed one may be about to become so.
fn check_sharded(server: &dyn RegionHost, settings: &Settings) -> Result<(), String> {
    let (unsharded, closed) =
        (server.engine().keyspace.unsharded(), *server.cluster().closed_databases.lock());
    let mut linked = settings.linked_databases().iter().filter(|_| settings.own().is_some());
    linked.find(|db| unsharded.contains(*db) || closed.contains(*db)).map_or(Ok(()), |db| {
        Err(format!("database {db} is unsharded or changing its kind, so its keys cannot travel between regions"))
    })
}

fn check_fitness(
    server: &dyn RegionHost,
    settings: &Settings,
    join: Option<Join>,
) -> Result<(), String> {
    for replica in server.replication().replicas.all() {
        let state = replica.replica_state.lock();
        if !state.is_larder && !state.snapshot_only {
            let (host, port) = (replica.host(&state), state.port);
            return Err(format!("the replica {host}:{port} is not Larder, which regions need"));
        }
    }
    let table = server.cluster().table();
    let is_moving = !table.migrating.is_empty() || !table.importing.is_empty();
    if is_moving || !table.imports.is_empty() {
        return Err("slots are being moved: try again when that has finished".to_owned());
    }
    let mut unmergeable = None;
    if join != Some(Join::Drop) && !settings.patterns(Mode::Shared).is_empty() {
        let mut view =
            server.engine().keyspace.view_all(&server.engine().settings, DbIndex(0), now());
        view.for_each_key(|key, record| {
            if unmergeable.is_none() && settings.mode_of(key) == Some(Mode::Shared) {
                unmergeable = values::obstacle(record)
                    .map(|what| (String::from_utf8_lossy(key).into_owned(), what));
            }
        });
    }
    unmergeable.map_or(Ok(()), |(key, what)| {
        Err(format!("the key '{key:.100}' is {what}, which cannot be shared: delete or rename it"))
    })
}

fn describe(settings: &Settings) -> String {
    let peers: Vec<&str> = settings.peers().map(|peer| &*peer.name).collect();
    match settings.own() {
        Some(own) => {
            format!("This is region '{}'; the others are [{}]", own.name, peers.join(", "))
        }
        None => "This server has left its group of regions".to_owned(),
    }
}

/// Refuses something that would make regions differ.
///
/// # Errors
/// The server is a region.
pub fn refuse_in_region(server: &Node, what: &str, cure: &str) -> Result<(), CommandError> {
    match server.engine.regions.is_on() {
        true => Err(CommandError::new(format!("ERR {what} is not allowed in a region: {cure}"))),
        false => Ok(()),
    }
}
