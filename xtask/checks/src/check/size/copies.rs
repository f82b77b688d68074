//! Fills the nodes of the check `size`, and compares their copies. Those are too large for the stage's comparison key by key.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use larder_testing::Client;

use super::writer;
use crate::stage::shared::HOME;
use crate::stage::world::World;

/// The primary of the first shard.
pub fn primary(world: &mut World) -> Result<u16> {
    Ok(world.heal()?[0].primary)
}

/// Writes until the shard evicts.
pub fn fill(world: &mut World) -> Result<()> {
    let primary = primary(world)?;
    let mut client = world.stage.admin(primary)?;
    while client.try_field::<u64>("evicted_keys")? == 0 {
        writer::fill(&mut client, 2 << 20)?;
        client.try_ask("WAIT 2 10000")?;
    }
    await_rewrites(world)
}

pub fn await_rewrites(world: &mut World) -> Result<()> {
    world.eventually("rewrite-does-not-end", |world| {
        world
            .ports(HOME)
            .into_iter()
            .try_for_each(|port| require_no_rewrite(&mut world.stage.admin(port)?))
    })
}

pub fn require_no_rewrite(node: &mut Client) -> Result<()> {
    let info = node.try_info("persistence")?;
    let is_idle =
        info.has("aof_rewrite_in_progress", "0") && info.has("aof_rewrite_scheduled", "0");
    ensure!(is_idle, "a rewrite runs");
    Ok(())
}

/// Evicts keys until a tenth of each primary's memory is free.
pub fn make_room(world: &mut World, limit: u64) -> Result<()> {
    for shard in world.heal()? {
        world.ask(shard.primary, &format!("CONFIG SET maxmemory {}", limit / 10 * 8))?;
        world.eventually("stays-full", |world| {
            let used: u64 = world.info(shard.primary, "memory")?.parse("used_memory")?;
            ensure!(used < limit / 10 * 9, "it uses {used} bytes");
            Ok(())
        })?;
        world.ask(shard.primary, &format!("CONFIG SET maxmemory {limit}"))?;
    }
    Ok(())
}

/// Fails unless the copies of each shard are equal. Returns the shards' digests.
pub fn compare(world: &mut World, limit: u64) -> Result<BTreeSet<String>> {
    await_rewrites(world)?;
    let shards = world.heal()?;
    // A full primary evicts even for the buffers of a new connection, which would change the data between two digests.
    world.set_maxmemory(&(2 * limit).to_string())?;
    for shard in &shards {
        // A node that has given slots away deletes their keys in the background.
        let mut last = None;
        world.eventually("copies-differ", |world| {
            let info = world.info(shard.primary, "replication keyspace")?;
            let keys = info.get("db0").map(|it| it.split(',').take(1).collect::<String>());
            let end = format!("offset={},", info.parse::<u64>("master_repl_offset")?);
            ensure!(last.replace(keys.clone()) == Some(keys), "keys are still being deleted");
            ensure!(info.numbered("slave").all(|it| it.contains(&end)), "a replica lags");
            Ok(())
        })?;
    }
    let stage = &*world.stage;
    let digest = |port| Ok(stage.admin(port)?.try_ask("DEBUG DIGEST")?.text());
    // Each takes a core for about 15 seconds per gigabyte.
    let digests = std::thread::scope(|scope| {
        let spawn = |port| scope.spawn(move || digest(port));
        let threads: Vec<_> = world.ports(HOME).into_iter().map(spawn).collect();
        let results = threads.into_iter().map(|it| it.join().ok().context("a digest panicked")?);
        results.collect::<Result<BTreeSet<_>>>()
    })?;
    ensure!(digests.len() == shards.len(), "the copies differ: {digests:?}");
    world.set_maxmemory(&limit.to_string())?;
    world.heal().map(|_| digests)
}
