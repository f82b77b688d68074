//! Invalidations by tag or pattern, and flushes, between regions. A command runs in its own region as on any server, and then
//! enters the log (`larder_regions::Invalidations`), which links read from the journal. Receivers delete only `invalidate` keys.

use std::sync::atomic::Ordering;

use larder_base::SlotSet;
use larder_base::time::Millis;
use larder_commands::CommandError;
use larder_commands::cache::selection::{Selection, literal_prefix};
use larder_regions::{Head, Invalidations, Marks, Mode, Selector, Slots, has_name, name_of};
use larder_store::DbIndex;

use super::host::RegionHost;
use crate::durability::region_state;
use crate::node::Node;

const DB: DbIndex = DbIndex(0);
/// A log with fewer entries takes no memory to speak of, so a full cache can still be invalidated during a cut.
const SMALL_LOG: usize = 1024;

const NO_ROOM: CommandError = CommandError::text(
    "OOM memory is full, and invalidations must be kept while a region is unreachable. Restore the link, raise 'maxmemory', or run `larder geo remove-region`.",
);

/// Whether other regions can hold keys that this selection deletes.
pub fn travels(node: &Node, db: DbIndex, selection: Selection<'_>) -> bool {
    let start = match selection {
        Selection::Pattern(pattern) => literal_prefix(pattern),
        Selection::Tags(_) => Vec::new(),
    };
    let regions = &node.engine.regions;
    regions.is_on()
        && regions.settings.databases.contains(db.0)
        && regions.settings.may_have(Mode::Invalidate, &start)
}

/// Refuses an invalidation that could not reach the other regions.
///
/// # Errors
/// The client's reply.
pub fn check(node: &Node, db: DbIndex, selection: Selection<'_>) -> Result<(), CommandError> {
    if !travels(node, db, selection) {
        return Ok(());
    }
    let regions = &node.engine.regions;
    let is_full = regions.refuses_tombstones.load(Ordering::Relaxed);
    if is_full && regions.invalidations.read().len() >= SMALL_LOG { Err(NO_ROOM) } else { Ok(()) }
}

/// Refuses a flush of a database that could not reach the other regions.
///
/// # Errors
/// The client's reply.
pub fn check_flush(node: &Node, db: DbIndex, is_nested: bool) -> Result<(), CommandError> {
    // Replicas take an entry of the log only outside a transaction.
    match is_nested && travels(node, db, Selection::Pattern(b"*")) {
        true => Err(CommandError::text(
            "ERR A flush that reaches other regions cannot run in a transaction or a script. Send it by itself",
        )),
        false => Ok(()),
    }
}

/// Sends an invalidation that has run in these slots to the other regions.
pub fn record(node: &Node, db: DbIndex, selection: Selection<'_>, slots: &SlotSet, now: Millis) {
    let regions = &node.engine.regions;
    let is_sent = travels(node, db, selection) && node.engine.journal.records_effects();
    let Some(own) = regions.settings.own().filter(|_| is_sent) else { return };
    let name = |bytes: &[u8]| has_name(db.0, bytes).then(|| name_of(db.0, bytes).into_owned());
    let selectors: Vec<_> = match selection {
        Selection::Pattern(pattern) => name(pattern).map(Selector::Pattern).into_iter().collect(),
        Selection::Tags(tags) => {
            tags.iter().filter_map(|tag| name(tag)).map(Selector::Tag).collect()
        }
    };
    let (slots, mut entries) = (Slots::of_ranges(slots.ranges()), Invalidations::default());
    for selector in selectors {
        let stamp = |made| regions.stamp(now, &Head { made, ..Head::default() });
        entries.merge(&regions.invalidations.read().entry((own.id, selector), &slots, stamp));
    }
    add_to_log(node, entries);
}

/// Sends a flush of this node's part of a database to the other regions.
pub fn record_flush(server: &dyn RegionHost, db: DbIndex, now: Millis) {
    let cluster = server.cluster();
    let slots = if cluster.is_on() { cluster.table().own_slots.clone() } else { SlotSet::all() };
    record(server.node(), db, Selection::Pattern(b"*"), &slots, now);
}

pub(super) fn add_to_log(node: &Node, entries: Invalidations) {
    let regions = &node.engine.regions;
    let mut update = regions.update_of(Slots::default(), Marks::default());
    update.invalidations = entries;
    regions.update_marks(&update);
    node.engine.journal.append(DB, &region_state::record([b"", &update.encode()]));
}
