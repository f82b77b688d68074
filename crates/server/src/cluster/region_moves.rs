//! What a move of whole slots carries between the nodes of a region: the settings before the keys, and the marks after them.

use larder_cluster::SlotSet;
use larder_commands::Args;
use larder_regions::{MarksUpdate, Slots};

use super::host::ClusterHost;
use crate::durability::region_state;
use crate::node::Node;
use crate::replication::history::keep_history;
use crate::system::clock::now;

/// The record that makes the target a node of this region; nothing if this is no region.
pub fn settings_record(server: &Node) -> Vec<u8> {
    let record = |[settings, _]: [Vec<u8>; 2]| region_state::record([&settings, b""]);
    region_state::of(server).map(record).unwrap_or_default()
}

/// The record with the marks of these slots; nothing if this is no region.
pub fn marks_record(server: &Node, slots: &SlotSet) -> Vec<u8> {
    let regions = &server.engine.regions;
    if !regions.is_on() {
        return Vec::new();
    }
    let update = regions.export(Slots::of_ranges(slots.ranges()));
    region_state::record([b"", &update.encode()])
}

/// Applies either record on the target of a move of these slots.
///
/// # Errors
/// The record is malformed, or the target belongs to another region.
pub fn import(server: &dyn ClusterHost, args: Args<'_>, slots: &SlotSet) -> Result<(), String> {
    let demoted = || Err("A failover occurred during slot import".to_owned());
    if args.at(1).is_empty() {
        let mut update = MarksUpdate::decode(args.at(2)).map_err(|error| error.to_string())?;
        update.slots = update.slots.and(&Slots::of_ranges(slots.ranges()));
        let _applier_state = server.node().applier_state.lock();
        if server.is_replica() {
            return demoted();
        }
        region_state::change_marks(server.node(), &update);
        server.engine().regions.begin_run(now());
        return Ok(());
    }
    let settings = region_state::parse_settings(server.node(), args.at(1))?;
    server.node().exclusively(|_| {
        let own = &*server.engine().regions.settings;
        if server.is_replica() {
            return demoted();
        }
        if own.own().is_some() && own.identity() != settings.identity() {
            return Err(format!("This node belongs to another region, '{}'", own.own_name));
        }
        if own.own().is_none() || own.epoch < settings.epoch {
            keep_history(server);
            region_state::change_settings(server.node(), &settings);
            server.save_region_settings();
        }
        Ok(())
    })
}

/// Refuses slots from a source that has not named its region, if this node has one. Their keys would enter the region.
///
/// # Errors
/// The source is not a node of this region.
pub fn check_source(server: &Node, has_named_region: bool) -> Result<(), String> {
    match server.engine.regions.settings.own().filter(|_| !has_named_region) {
        Some(own) => Err(format!("This node is region '{}', and the source is not", own.name)),
        None => Ok(()),
    }
}
