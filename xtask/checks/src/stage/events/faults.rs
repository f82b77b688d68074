//! Processes of the home site that die, pause, lose files or get another time.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};

use super::super::features::{AOF_ALWAYS, NO_LOSS};
use super::super::ledger::Keeps;
use super::super::replies::{elements, number};
use super::super::shared::{HOME, NODE_TIMEOUT, Pace, nap};
use super::super::world::{Shard, World};
use crate::check::faults::control::{CHANGES, Fault, LASTING};

/// Longer than the others wait for a silent node.
pub const LONG_PAUSE_MS: u64 = NODE_TIMEOUT.as_millis() as u64 * 3 / 2;

/// Long enough for a primary to doubt its role, and too short for a failover.
const DOUBT_MS: u64 = NODE_TIMEOUT.as_millis() as u64 * 3 / 5;

/// A random shard of the healthy home site.
pub fn any_shard(world: &mut World) -> Result<Shard> {
    let shards = world.heal()?;
    world.pick(&shards)
}

/// Starts a primary again that has ended: at once, or after a replica has taken over.
fn bring_back(world: &mut World, shard: &Shard, shards: usize) -> Result<()> {
    world.damage.has_crashed = true;
    if !world.is_cluster(HOME) {
        let replica = *shard.replicas.first().context("no replica")?;
        world.eventually("link-stays-up", |world| {
            ensure!(world.info(replica, "replication")?.has("master_link_status", "down"));
            Ok(())
        })?;
        world.appoint(replica)?;
    } else if (world.has_keepers() || shards >= 3) && world.toss() {
        world.eventually("no-failover", |world| {
            let is_primary = |port: &u16| {
                world.info(*port, "replication").is_ok_and(|it| it.has("role", "master"))
            };
            // After a stall, the replica may rightly not be allowed to take over.
            let has_stalled = world.stage.state().has_stalled;
            ensure!(
                has_stalled || shard.replicas.iter().any(is_primary),
                "none of {:?} takes over",
                shard.replicas
            );
            Ok(())
        })?;
    }
    world.start(&[shard.primary])
}

/// Kills a primary under load, lets `damage` act on its files, and starts it again. Its replicas have kept up, so no
/// acknowledged write may be lost in any mode.
fn crash_primary(world: &mut World, damage: fn(&mut World, u16) -> Result<()>) -> Result<()> {
    let shards = world.heal()?;
    let shard = world.pick(&shards)?;
    world.kill_in_a_rush(shard.primary)?;
    damage(world, shard.primary)?;
    bring_back(world, &shard, shards.len())
}

fn crash_replica(world: &mut World, damage: fn(&mut World, u16) -> Result<()>) -> Result<()> {
    let shard = any_shard(world)?;
    let replica = world.pick(&shard.replicas)?;
    world.kill_in_a_rush(replica)?;
    damage(world, replica)?;
    nap(world.pick(&[0, 1200])?);
    world.start(&[replica])
}

fn lose_data(world: &mut World, port: u16) -> Result<()> {
    world.node(port)?.lose_data()
}

fn shorten_aof(world: &mut World, port: u16) -> Result<()> {
    let percent = 30 + world.rng.below(69);
    world.node(port)?.shorten_aof(percent)
}

/// A primary dies, and returns with its files.
pub fn kill_primary(world: &mut World) -> Result<()> {
    crash_primary(world, |_, _| Ok(()))
}

/// A replica dies, and returns with its files.
pub fn kill_replica(world: &mut World) -> Result<()> {
    crash_replica(world, |_, _| Ok(()))
}

/// A node dies, and returns without its data.
pub fn restart_without_data(world: &mut World) -> Result<()> {
    if world.rng.below(3) == 0 {
        crash_replica(world, lose_data)
    } else {
        crash_primary(world, lose_data)
    }
}

/// A node dies, and returns without the end of its AOF. Where the other members' files have every acknowledged write,
/// they die with it.
pub fn restart_with_short_aof(world: &mut World) -> Result<()> {
    if !(world.features.has(NO_LOSS) && world.features.has(AOF_ALWAYS)) {
        return if world.rng.below(3) == 0 {
            crash_replica(world, shorten_aof)
        } else {
            crash_primary(world, shorten_aof)
        };
    }
    let shard = any_shard(world)?;
    world.damage.has_crashed = true;
    world.kill(&shard.nodes())?;
    shorten_aof(world, shard.primary)?;
    let mut nodes = shard.nodes();
    nodes.sort_by_cached_key(|_| world.rng.next_u64());
    nodes.iter().try_for_each(|node| world.start(&[*node]))
}

/// A primary loses its replicas, gets some more requests, and dies.
pub fn kill_cut_off_primary(world: &mut World) -> Result<()> {
    let shards = world.heal()?;
    let shard = world.pick(&shards)?;
    world.risk_latest_writes();
    // Held clients do not wait for the paused replicas, so each sends its next write after the cut.
    world.set_pace(Pace::Held);
    nap(150);
    let begun = std::time::Instant::now();
    world.pause(&shard.replicas)?;
    world.ask(shard.primary, "CLIENT KILL TYPE replica")?;
    world.set_pace(Pace::Steady);
    nap(300);
    world.kill(&[shard.primary])?;
    world.resume(&shard.replicas)?;
    if world.has_keepers() && shards.len() > 1 {
        // The keepers may have dropped the replicas already, and the primary was then the only copy.
        world.stage.state().has_stalled |= begun.elapsed() > NODE_TIMEOUT * 2 / 5;
    }
    bring_back(world, &shard, shards.len())
}

/// In no-loss mode a primary goes on alone, and then its process dies. With an AOF it must recover by itself.
pub fn kill_sole_member(world: &mut World) -> Result<()> {
    // The loss of two replicas could be the loss of most keepers.
    let shards: Vec<Shard> =
        world.heal()?.into_iter().filter(|it| it.replicas.len() == 1).collect();
    let shard = world.pick(&shards)?;
    world.kill(&shard.replicas)?;
    world.eventually("member-not-dropped", |world| {
        ensure!(world.info(shard.primary, "cluster")?.has("no_loss_members", "1"));
        Ok(())
    })?;
    world.kill_in_a_rush(shard.primary)?;
    world.start(&shard.nodes())
}

/// All processes of the site die at once. Only `appendfsync always` promises anything then.
pub fn kill_all(world: &mut World) -> Result<()> {
    world.heal()?;
    let nodes = world.ports(HOME);
    world.kill(&nodes)?;
    world.damage.has_crashed = true;
    if !world.features.has(AOF_ALWAYS) {
        world.weaken(Keeps::Nothing);
        world.damage.may_need_operator = world.features.has(NO_LOSS);
    }
    world.start(&nodes)
}

/// A node stops for a moment, or for so long that the others give up on it.
pub fn pause(world: &mut World) -> Result<()> {
    let shard = any_shard(world)?;
    let node = if world.toss() { shard.primary } else { world.pick(&shard.replicas)? };
    if node == shard.primary && world.is_cluster(HOME) {
        world.risk_latest_writes();
    }
    world.pause(&[node])?;
    nap(world.pick(&[300, DOUBT_MS, LONG_PAUSE_MS, LONG_PAUSE_MS])?);
    world.resume(&[node])
}

/// The disk of a primary, or those of its whole shard, hang for longer than a handover takes.
pub fn hang_disk(world: &mut World) -> Result<()> {
    let shard = any_shard(world)?;
    let nodes = if world.toss() { vec![shard.primary] } else { shard.nodes() };
    let fault =
        Fault { mask: CHANGES, first: 1, count: LASTING, error: 0, cut: false, part: "!/log" };
    world.risk_latest_writes();
    for node in &nodes {
        world.node(*node)?.disk.as_ref().context("no disk")?.arm(&fault)?;
    }
    nap(2 * LONG_PAUSE_MS);
    nodes.iter().try_for_each(|node| world.node(*node)?.disk.as_ref().context("no disk")?.disarm())
}

/// The fsyncs of a primary, or those of its whole shard, are slow. No write may be lost.
pub fn slow_disk(world: &mut World) -> Result<()> {
    let shard = any_shard(world)?;
    let nodes = if world.toss() { vec![shard.primary] } else { shard.nodes() };
    let ms = world.pick(&[50, 500, 1200, 2500])?;
    for node in &nodes {
        world.node(*node)?.disk.as_ref().context("no disk")?.slow_down(ms)?;
    }
    nap(2000 + ms);
    nodes.iter().try_for_each(|node| world.node(*node)?.disk.as_ref().context("no disk")?.disarm())
}

/// The replicas of a shard keep their links, but apply no write for a while.
pub fn lag(world: &mut World) -> Result<()> {
    let shard = any_shard(world)?;
    let ms = world.pick(&[500, 1500, 3000])?;
    for replica in &shard.replicas {
        world.ask(*replica, &format!("CLIENT PAUSE {ms} WRITE"))?;
    }
    nap(ms);
    Ok(())
}

/// A primary gets SIGTERM, and is started again.
pub fn shut_down(world: &mut World) -> Result<()> {
    let shards = world.heal()?;
    let shard = world.pick(&shards)?;
    world.shut_down(shard.primary)?;
    bring_back(world, &shard, shards.len())
}

/// `FAILOVER` outside a cluster.
pub fn swap_roles(world: &mut World) -> Result<()> {
    let shard = any_shard(world)?;
    let replica = world.pick(&shard.replicas)?;
    world.ask(shard.primary, &format!("FAILOVER TO 127.0.0.1 {replica}"))?;
    world.eventually("no-failover", |world| {
        ensure!(world.shards(HOME)?.iter().all(|shard| shard.primary == replica));
        Ok(())
    })?;
    world.appoint(replica)
}

/// The clock of a node is wrong by less than the regions tolerate.
pub fn clock_step(world: &mut World) -> Result<()> {
    let seconds = world.pick(&[-2, 2])?;
    step_clock(world, seconds)
}

/// The clock of a node is an hour ahead for a moment.
pub fn clock_jump(world: &mut World) -> Result<()> {
    step_clock(world, 3600)
}

fn step_clock(world: &mut World, seconds: i64) -> Result<()> {
    let shard = any_shard(world)?;
    let node = if world.rng.below(4) > 0 { shard.primary } else { world.pick(&shard.replicas)? };
    for offset in [seconds, 0] {
        world.log(&format!("the clock of {node} is {offset} s ahead"));
        world.node(node)?.set_clock(offset)?;
        world.eventually("clock-does-not-step", |world| {
            let time = elements(&world.ask(node, "TIME")?).first().and_then(number);
            let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() as i64;
            ensure!(
                time.is_some_and(|time| (time - now - offset).abs() <= 1),
                "TIME is {time:?} at {now}"
            );
            Ok(())
        })?;
        nap(if offset == 0 { 0 } else { 1200 });
    }
    Ok(())
}
