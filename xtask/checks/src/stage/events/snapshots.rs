//! The bound on the memory that snapshots add to a full cache.

use anyhow::{Result, ensure};

use super::super::features::FULL;
use super::super::shared::HOME;
use super::super::world::{Shard, World};
use crate::check::together::memory::{ROOM, peak_resident};

/// Reports every node whose snapshots have taken more than their limit, whatever has caused them, and every node
/// that has needed more room above `maxmemory` than the manual asks for.
pub fn check_bound(world: &World) -> Result<()> {
    for port in world.ports(HOME).into_iter().filter(|_| world.features.has_any(FULL)) {
        let info = world.info(port, "memory")?;
        let limit: u64 = info.parse("snapshot_memory_limit")?;
        let peak: u64 = info.parse("snapshot_memory_peak")?;
        if limit > 0 && peak > limit {
            let text = format!("the snapshots of node {port} took {peak} of {limit} bytes");
            world.stage.report("snapshot-outgrows-bound", text);
        }
        let resident = peak_resident(&world.info(port, "server")?.parse::<String>("process_id")?)?;
        let maxmemory: u64 = info.parse("maxmemory")?;
        let was_limited = world.stage.state().maxmemory_changes == 0;
        if was_limited && resident > maxmemory + ROOM {
            let text = format!("node {port} took {resident} bytes with maxmemory {maxmemory}");
            world.stage.report("memory-outgrows-limit", text);
        }
    }
    Ok(())
}

/// Every node saves to a slow disk while the clients go on, so that evicted and overwritten values must be kept.
pub fn slow(world: &mut World) -> Result<()> {
    let shards = world.heal()?;
    let nodes =
        shards.into_iter().flat_map(|Shard { primary, replicas }| [vec![primary], replicas]);
    let ports: Vec<u16> = nodes.flatten().collect();
    for port in &ports {
        world.ask(*port, "CONFIG SET rdb-key-save-delay 3000")?;
        // A save point or a rewrite may have begun a snapshot already, which serves as well.
        world.stage.admin(*port)?.try_ask_any("BGSAVE")?;
    }
    for port in &ports {
        // A running save keeps its pace.
        world.eventually("save-does-not-end", |world| {
            let info = world.info(*port, "persistence")?;
            let has_begun = !info.has("current_save_keys_processed", "0");
            ensure!(has_begun || info.has("rdb_bgsave_in_progress", "0"), "node {port}");
            Ok(())
        })?;
        world.ask(*port, "CONFIG SET rdb-key-save-delay 0")?;
    }
    world.eventually("save-does-not-end", |world| {
        for port in &ports {
            let info = world.info(*port, "persistence")?;
            ensure!(info.has("rdb_bgsave_in_progress", "0"), "node {port} still saves");
        }
        Ok(())
    })
}
