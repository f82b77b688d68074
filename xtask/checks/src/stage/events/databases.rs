//! `larder cluster database` beside slot moves, failovers and a node that returns with its former settings.

use std::fs;

use anyhow::{Result, ensure};

use super::super::features::{ALLKEYS_LRU, MAXMEMORY, NOEVICTION};
use super::super::shared::{HOME, Port, TAGS};
use super::super::world::World;
use super::cluster::{beside_move, failover};
use super::faults::any_shard;

/// No client uses it.
const DB: u8 = 3;
const SETTINGS_FILE: &str = "settings.larder";

/// Sends a request to the database through the forwarding port of a random node, until it has the expected reply.
fn expect(world: &mut World, name: &'static str, request: &str, reply: &str) -> Result<()> {
    world.eventually(name, |world| {
        let node = world.pick(&world.ports(HOME))?;
        let mut wire = world.stage.admin_at(node, Port::Forwarding)?;
        wire.try_ask(format!("SELECT {DB}"))?;
        let found = wire.try_ask(request)?.text();
        ensure!(found == reply, "{request} on {node}: {found}");
        Ok(())
    })
}

/// Gives the database the other kind, and checks that the keys written afterwards stay in their place.
pub fn change_kind(world: &mut World) -> Result<()> {
    let shard = any_shard(world)?;
    let info = world.info(shard.primary, "cluster")?;
    let was_unsharded =
        info.get("unsharded_databases").is_some_and(|it| it.ends_with(&DB.to_string()));
    let returner = world.pick(&shard.replicas)?;
    let file = world.node(returner)?.folder.join(SETTINGS_FILE);
    let old_settings = fs::read(&file).ok();

    let verb = if was_unsharded { "shard" } else { "unshard" };
    let line = format!("cluster database {verb} {} {DB} --accept-loss", world.address(HOME));
    beside_move(world, |world| world.tool(&line).map(drop))?;
    let keys = TAGS.map(|tag| format!("{tag}kind")).join(" ");
    let refuses_writes = world.features.has(NOEVICTION);
    if refuses_writes {
        world.set_maxmemory("0")?;
    }
    expect(world, "not-served", &format!("MSET {} 1", keys.replace(' ', " 1 ")), "OK")?;
    if refuses_writes {
        world.set_maxmemory(MAXMEMORY)?;
    }

    // The former settings must not make it hide or delete keys when slots move, nor when it takes over.
    failover(world)?;
    let has_lost_role = world.heal()?.iter().all(|shard| shard.primary != returner);
    if has_lost_role {
        world.kill(&[returner])?;
        old_settings.map_or_else(|| fs::remove_file(&file), |old| fs::write(&file, old))?;
        world.start(&[returner])?;
    }
    beside_move(world, |_| Ok(()))?;
    world.heal()?;
    world.tool(&format!("cluster failover 127.0.0.1:{returner}"))?;
    world.heal()?;
    if !world.features.has(ALLKEYS_LRU) && !world.stage.state().has_stalled {
        expect(world, "database-lost-keys", &format!("EXISTS {keys}"), &TAGS.len().to_string())?;
    }
    expect(world, "not-served", "FLUSHDB", "OK")
}
