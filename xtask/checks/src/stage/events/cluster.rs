//! The commands of `larder cluster` under load. None may lose a write, and one that reports success has succeeded.

use anyhow::{Context, Result, ensure};
use larder_base::Slot;

use super::super::features::{NO_LOSS, REGIONS, VOTES};
use super::super::replies::{elements, string};
use super::super::shared::{HOME, Port, TAGS, nap};
use super::super::world::{Shard, World, address, addresses};
use super::faults::{LONG_PAUSE_MS, any_shard};
use super::regions;

const KEEPERS: &str = "keepers";

/// Reports a command whose success was not true.
fn verify(world: &World, holds: bool, what: &str) {
    if !holds {
        world.stage.report("false-success", what.to_owned());
    }
}

fn id(world: &World, port: u16) -> Result<String> {
    world.ask(port, "CLUSTER MYID").map(|reply| reply.text())
}

/// Adds a shard with one replica, and returns all shards.
fn add_shard(world: &mut World) -> Result<Vec<Shard>> {
    let (before, seed) = (world.heal()?.len(), world.address(HOME));
    let new = world.add_nodes(HOME, 2)?;
    world.tool(&format!("cluster add {seed} {} --replicas 1", addresses(&new, " ")))?;
    world.publish();
    let shards = world.heal()?;
    verify(world, shards.len() == before + 1, "add has made no new shard");
    Ok(shards)
}

/// Adds a replica to a random shard, and returns the nodes of that shard.
pub fn add_replica(world: &mut World) -> Result<Vec<u16>> {
    let (shard, seed) = (any_shard(world)?, world.address(HOME));
    let new = world.add_nodes(HOME, 1)?[0];
    world.tool(&format!(
        "cluster add {seed} {} --replica-of {}",
        address(new),
        address(shard.primary)
    ))?;
    world.publish();
    let nodes = world.heal()?.iter().map(Shard::nodes).find(|nodes| nodes.contains(&new));
    let nodes = nodes.context("the new node is in no shard")?;
    verify(world, nodes.contains(&shard.primary), "add has put the replica into another shard");
    Ok(nodes)
}

/// `add`, of a shard or of a replica.
pub fn add(world: &mut World) -> Result<()> {
    if world.toss() { add_shard(world).map(drop) } else { add_replica(world).map(drop) }
}

/// `remove`, of a shard or of one node. A removed node is empty, belongs to no region, and is not ready.
pub fn remove(world: &mut World) -> Result<()> {
    let mut shards = world.heal()?;
    let old = if matches!(shards.len(), 1 | 3) && world.toss() {
        let nodes = add_replica(world)?;
        vec![world.pick(&nodes)?]
    } else {
        if matches!(shards.len(), 1 | 3) {
            shards = add_shard(world)?;
        }
        // A shard with two replicas stays, because keepers need three nodes.
        shards.retain(|shard| shard.replicas.len() == 1 || world.sites[HOME].len() > 5);
        world.pick(&shards)?.nodes()
    };
    let seed =
        world.ports(HOME).into_iter().find(|port| !old.contains(port)).context("no node stays")?;
    // `remove` waits until clients stop asking the old nodes.
    world.stage.state().sites[HOME].entries.retain(|port| !old.contains(port));
    world.tool(&format!("cluster remove {} {}", address(seed), addresses(&old, " ")))?;
    for port in old {
        let info = world.info(port, "keyspace regions")?;
        verify(world, info.get("db0").is_none(), "a removed node has keys");
        if info.has("regions_enabled", "1") {
            world.stage.report("removed-node-is-region", format!("node {port}"));
        }
        if (0..10).all(|_| {
            nap(50);
            world.stage.readiness(port).is_ok_and(|status| status == 200)
        }) {
            world.stage.report("removed-node-is-ready", format!("node {port}"));
        }
        world.discard(port);
    }
    if world.features.has(REGIONS) {
        world.heal()?;
        regions::announce_home(world)?;
    }
    Ok(())
}

/// A slot that clients use, with its owner and another primary.
struct Move {
    slot: u16,
    source: u16,
    target: u16,
}

fn any_move(world: &mut World) -> Result<Move> {
    let mut shards = world.heal()?;
    if shards.len() == 1 {
        shards = add_shard(world)?;
    }
    let tag = world.pick(&TAGS)?;
    let primaries = shards.iter().map(|shard| shard.primary);
    // A channel follows its slot, which a key of an unsharded database does not.
    let (owners, others): (Vec<u16>, Vec<u16>) =
        primaries.partition(|port| world.ask(*port, &format!("SPUBLISH {tag} x")).is_ok());
    match owners[..] {
        [source] => Ok(Move {
            slot: Slot::of_key(tag.as_bytes()).get(),
            source,
            target: world.pick(&others)?,
        }),
        // The roles have just changed.
        _ => any_move(world),
    }
}

/// Begins to move a slot whole. The move may be refused, or fail later, for lack of memory or of a healthy target.
fn begin_move(world: &mut World) -> Result<Move> {
    let Move { slot, source, target } = any_move(world)?;
    let command =
        format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", id(world, target)?);
    let reply = world.stage.admin(source)?.try_ask_any(&command)?;
    world.log(&format!("slot {slot} moves from {source} to {target}: {}", reply.text()));
    Ok(Move { slot, source, target })
}

fn await_move(world: &mut World, source: u16) -> Result<()> {
    world.eventually("move-does-not-end", |world| {
        let moves = world.ask(source, "CLUSTER GETSLOTMIGRATIONS")?;
        for fields in elements(&moves).iter().map(elements) {
            let state = fields.chunks(2).find(|pair| pair[0].as_bytes() == Some(b"state"));
            let state = state.context("a move has no state")?[1].text();
            ensure!(["success", "failed", "cancelled"].contains(&&*state), "a move is {state}");
        }
        Ok(())
    })
}

/// Runs `meanwhile` once a slot has begun to move, and waits for the end of that move.
pub fn beside_move(
    world: &mut World,
    meanwhile: impl FnOnce(&mut World) -> Result<()>,
) -> Result<()> {
    let source = begin_move(world)?.source;
    meanwhile(world)?;
    await_move(world, source)
}

/// The source or the target of a slot move is paused until the other gives up.
pub fn pause_in_slot_move(world: &mut World) -> Result<()> {
    let Move { source, target, .. } = begin_move(world)?;
    let node = world.pick(&[source, target, target])?;
    world.risk_latest_writes();
    nap(world.rng.below(20));
    world.pause(&[node])?;
    nap(LONG_PAUSE_MS - 1000 + world.rng.below(1000));
    world.resume(&[node])?;
    await_move(world, source)
}

/// `rebalance`, after a busy slot has moved.
pub fn rebalance(world: &mut World) -> Result<()> {
    let source = begin_move(world)?.source;
    await_move(world, source)?;
    world.heal()?;
    world.tool(&format!("cluster rebalance {}", world.address(HOME))).map(drop)
}

/// `fix`, after a key-by-key move was begun. With keepers or regions, slots move only whole, and nothing is open.
pub fn fix(world: &mut World) -> Result<()> {
    if world.features.has(VOTES) && !world.features.has(REGIONS) {
        let Move { slot, source, target } = any_move(world)?;
        for (node, state, other) in [(target, "IMPORTING", source), (source, "MIGRATING", target)] {
            let command = format!("CLUSTER SETSLOT {slot} {state} {}", id(world, other)?);
            let reply = world.stage.admin(node)?.try_ask_any(&command)?;
            world.log(&format!("{node}: {command}: {}", reply.text()));
        }
        nap(200);
    }
    world.tool(&format!("cluster fix {}", world.address(HOME))).map(drop)
}

/// `failover`.
pub fn failover(world: &mut World) -> Result<()> {
    let shard = any_shard(world)?;
    let replica = world.pick(&shard.replicas)?;
    world.tool(&format!("cluster failover {} {}", world.address(HOME), address(replica)))?;
    let is_primary = world.info(replica, "replication")?.has("role", "master");
    let has_stalled = world.stage.state().has_stalled;
    verify(world, is_primary || has_stalled, "failover has not promoted the replica");
    Ok(())
}

/// `restart`.
pub fn restart(world: &mut World) -> Result<()> {
    let run_ids = |world: &mut World| -> Result<Vec<String>> {
        world.heal()?;
        let id = |port| Ok(world.info(port, "server")?.parse("run_id")?);
        world.ports(HOME).into_iter().map(id).collect()
    };
    let before = run_ids(world)?;
    world.damage.has_crashed = true;
    world.tool(&format!("cluster restart {}", world.address(HOME)))?;
    let is_new = run_ids(world)?.iter().all(|id| !before.contains(id));
    verify(world, is_new, "restart has passed over a node");
    Ok(())
}

/// Switches `keepers` or `no-loss`, and lets the clients work in the new mode.
fn switch(world: &mut World, mode: &str, is_on: bool) -> Result<()> {
    world.heal()?;
    world.stage.state().is_no_loss = false;
    let state = if is_on { "on" } else { "off" };
    world.tool(&format!("cluster {mode} {} {state}", world.address(HOME)))?;
    world.stage.state().is_no_loss = mode == NO_LOSS && is_on;
    nap(200);
    Ok(())
}

/// `keepers`, away from the round's mode and back.
pub fn keepers(world: &mut World) -> Result<()> {
    world.damage.has_switched = true;
    if world.features.has(NO_LOSS) {
        switch(world, NO_LOSS, false)?;
    }
    let has_keepers = world.has_keepers();
    switch(world, KEEPERS, !has_keepers)?;
    switch(world, KEEPERS, has_keepers)?;
    if world.features.has(NO_LOSS) { switch(world, NO_LOSS, true) } else { Ok(()) }
}

/// `no-loss`, away from the round's mode and back.
pub fn no_loss(world: &mut World) -> Result<()> {
    world.damage.has_switched = true;
    let is_on = world.features.has(NO_LOSS);
    switch(world, NO_LOSS, !is_on)?;
    switch(world, NO_LOSS, is_on)?;
    if world.has_keepers() { Ok(()) } else { switch(world, KEEPERS, false) }
}

/// `config set`. The settings that it stores must work at later restarts.
pub fn config(world: &mut World) -> Result<()> {
    let limit = (8 + world.rng.below(100)).to_string();
    world.tool(&format!(
        "cluster config set {} hash-max-listpack-entries {limit}",
        world.address(HOME)
    ))?;
    for port in world.ports(HOME) {
        let reply = world.ask(port, "CONFIG GET hash-max-listpack-entries")?;
        let value = elements(&reply).get(1).and_then(string);
        verify(world, value.as_ref() == Some(&limit), "config set has passed over a node");
    }
    Ok(())
}

/// `rotate-password` of the clients' user, in every region.
pub fn rotate_password(world: &mut World) -> Result<()> {
    rotate_password_around(world, |_| Ok(()))
}

/// The same, with something to do while both passwords work.
pub fn rotate_password_around(
    world: &mut World,
    between: fn(&mut World) -> Result<()>,
) -> Result<()> {
    let (old, new) =
        (world.stage.state().app_password.clone(), format!("app-{}", world.rng.next_u64()));
    let user = world.stage.app_user;
    let step = |world: &mut World, option: &str| {
        (0..world.sites.len()).try_for_each(|site| {
            let seed = world.address(site);
            let line = format!(
                "cluster rotate-password {seed} --for-user {user} --new-pass {new} {option}"
            );
            world.tool(&line).map(drop)
        })
    };
    step(world, "--keep-old")?;
    world.stage.state().app_password.clone_from(&new);
    between(world)?;
    // Some clients, such as subscribers, never log in again.
    step(world, "--close-holders")?;
    for port in world.ports(HOME) {
        let reply =
            world.stage.open(port, Port::Usual)?.try_ask_any(format!("AUTH {user} {old}"))?;
        verify(world, reply.is_error("WRONGPASS"), "a node accepts the old password");
    }
    Ok(())
}
