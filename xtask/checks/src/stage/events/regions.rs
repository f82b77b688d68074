//! The commands of `larder geo`, and faults between regions.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_testing::Relay;

use super::super::app::App;
use super::super::clients::memcached;
use super::super::features::{ALLKEYS_LRU, KEPT_KEYS};
use super::super::ledger::Keeps;
use super::super::replies::number;
use super::super::shared::{ABROAD, HOME, PASSWORD, Pace, Port, nap};
use super::super::world::{World, address, addresses};
use super::faults::any_shard;

/// The third region, which no client uses.
const THIRD: usize = 2;
/// The delay in each direction, so that writes in two regions are concurrent.
const DISTANCE: Duration = Duration::from_millis(15);

/// Starts the second region, and forms the group.
pub fn set_up(world: &mut World) -> Result<()> {
    let port = world.add_nodes(ABROAD, 1)?[0];
    world.relay = Some(Relay::to(port, DISTANCE)?);
    world.publish();
    world.tool(&create_line(world)?).map(drop)
}

fn relay(world: &World) -> Result<&Relay> {
    world.relay.as_ref().context("there is no second region")
}

fn create_line(world: &World) -> Result<String> {
    let (home, abroad) = (addresses(&world.ports(HOME), ","), address(relay(world)?.port));
    Ok(format!("geo create --shared s: --invalidate p: home={home} abroad={abroad}"))
}

/// Tells all regions the current addresses of the home site.
pub fn announce_home(world: &mut World) -> Result<()> {
    let home = addresses(&world.ports(HOME), ",");
    world.tool(&format!("geo add-region {} home={home}", world.address(HOME))).map(drop)
}

/// Dissolves the group and creates it again, over all data and some keys that conflict.
pub fn create_again(world: &mut World) -> Result<()> {
    const TWO_TYPES: &str = "s:{a}two-types";
    const ITEM: &str = "s:{a}item";
    let names = if world.sites.len() > THIRD { "home abroad third" } else { "home abroad" };
    world.tool(&format!("geo remove-region {} {names}", world.address(HOME)))?;
    if let Some(third) = world.sites.get(THIRD) {
        world.discard(third[0].port);
    }
    let stage = Arc::clone(&world.stage);
    let mut app = App::new(&stage, Port::Usual, 0);
    app.insist(HOME, TWO_TYPES, &format!("SET {TWO_TYPES} text"))?;
    app.insist(ABROAD, TWO_TYPES, &format!("HSET {TWO_TYPES} field 1"))?;
    stage.eventually("not-served", || {
        let reply =
            memcached::store(&mut memcached::connect(&stage, app.entry(HOME))?, ITEM, 7, "x")?;
        ensure!(reply == "STORED", "{reply}");
        Ok(())
    })?;
    let line = format!("{} --merge-shared --keep-elsewhere --accept-loss", create_line(world)?);
    let names_item = |output: &str| output.contains(ITEM) || output.contains("flags");
    let is_refused =
        !world.tool_unless(&line, |run| !run.is_success && names_item(&run.output))?.is_success;
    if is_refused {
        app.insist(HOME, ITEM, &format!("DEL {ITEM}"))?;
        world.tool(&line)?;
    }
    let contents = world.settle()?;
    if !world.features.has(ALLKEYS_LRU) {
        if !contents.contains_key(TWO_TYPES) {
            stage.report("create-damages-keys", format!("{TWO_TYPES} is gone in all regions"));
        }
        let item = memcached::fetch(&mut memcached::connect(&stage, app.entry(ABROAD))?, ITEM)?;
        if !is_refused && item != Some((7, "x".to_owned())) {
            stage.report(
                "create-changes-flags",
                format!("an item with the flags 7 arrives as {item:?}"),
            );
        }
    }
    Ok(())
}

/// `add-region`, of a server with keys. The comparison after the event shows that the new region has got every shared key.
pub fn add(world: &mut World) -> Result<()> {
    const BROUGHT: &str = "s:{a}brought";
    const CACHED: &str = "p:{a}missed";
    if world.sites.len() > THIRD {
        return announce_home(world);
    }
    let (port, home) = (world.add_nodes(THIRD, 1)?[0], world.address(HOME));
    world.ask(port, &format!("MSET {BROUGHT} 1 {CACHED} 1"))?;
    world.tool(&format!(
        "geo add-region {home} third={} --merge-shared --keep-elsewhere --accept-loss",
        address(port)
    ))?;
    world.publish();
    let stage = Arc::clone(&world.stage);
    let mut app = App::new(&stage, Port::Usual, 0);
    let left = number(&world.ask(port, &format!("EXISTS {CACHED}"))?);
    if left != Some(world.features.has(KEPT_KEYS).into()) {
        stage.report("join-drops-wrong-keys", format!("EXISTS {CACHED} gives {left:?}"));
    }
    let found = number(&app.insist(HOME, BROUGHT, &format!("EXISTS {BROUGHT}"))?);
    if found != Some(1) && !world.features.has(ALLKEYS_LRU) {
        stage.report("join-loses-keys", format!("{BROUGHT} has not reached the group"));
    }
    Ok(())
}

/// `change-prefixes`, there and back. The clients' audits show that none of their invalidations is lost meanwhile.
pub fn change_prefixes(world: &mut World) -> Result<()> {
    let command = format!("geo change-prefixes {}", world.address(HOME));
    world.tool(&format!("{command} --invalidate added: --local p:lock: --accept-loss"))?;
    world.tool(&format!("{command} --remove added: --remove p:lock: --accept-loss")).map(drop)
}

/// `remove-region`, of a region that runs or that is lost.
pub fn remove(world: &mut World) -> Result<()> {
    add(world)?;
    let (third, is_lost) = (world.sites[THIRD][0].port, world.toss());
    if is_lost {
        world.kill(&[third])?;
    }
    // No client writes to the third region.
    world.tool(&format!("geo remove-region {} third --keep-elsewhere", world.address(HOME)))?;
    if !is_lost && world.info(third, "regions")?.has("regions_enabled", "1") {
        world.stage.report("false-success", "a removed region is still a region".to_owned());
    }
    world.discard(third);
    Ok(())
}

/// The second region cannot be reached for longer than the clients' TTLs.
pub fn cut(world: &mut World) -> Result<()> {
    relay(world)?.set_cut(true);
    nap(2000);
    relay(world)?.set_cut(false);
    Ok(())
}

/// The second region restarts without its data, and gets requests before the others can repair it.
pub fn restart_empty(world: &mut World) -> Result<()> {
    let port = world.sites[ABROAD][0].port;
    world.damage.abroad = Keeps::Settled;
    if world.toss() {
        world.kill(&[port])?
    } else {
        world.shut_down(port)?
    }
    world.node(port)?.lose_data()?;
    relay(world)?.set_cut(true);
    world.start(&[port])?;
    world.rush();
    world.set_pace(Pace::Steady);
    nap(300);
    relay(world)?.set_cut(false);
    Ok(())
}

/// A replica of the home site replicates the second region for a while, and comes back.
pub fn lend_replica(world: &mut World) -> Result<()> {
    let shard = any_shard(world)?;
    let replica = world.pick(&shard.replicas)?;
    let abroad = world.sites[ABROAD][0].port;
    world.ask(replica, &format!("REPLICAOF 127.0.0.1 {abroad}"))?;
    world.eventually("does-not-heal", |world| {
        ensure!(world.info(replica, "replication")?.has("master_link_status", "up"));
        Ok(())
    })?;
    nap(300);
    world.appoint(shard.primary)
}

/// The second region deletes the user of the links. Writes must stop arriving until the user is back.
pub fn delete_link_user(world: &mut World) -> Result<()> {
    let (stage, abroad) = (Arc::clone(&world.stage), world.sites[ABROAD][0].port);
    let mut app = App::new(&stage, Port::Usual, 0);
    world.ask(abroad, "ACL DELUSER link")?;
    // The links close a moment after the reply, so one write that stays away is enough.
    let mut arrived = 0;
    while arrived < 5 {
        let key = format!("s:{{a}}unwanted-{arrived}");
        app.insist(HOME, &key, &format!("SET {key} 1"))?;
        nap(400);
        if number(&app.insist(ABROAD, &key, &format!("EXISTS {key}"))?) == Some(0) {
            break;
        }
        arrived += 1;
    }
    if arrived == 5 {
        stage.report("link-outlives-its-user", "writes arrive after ACL DELUSER".to_owned());
    }
    world.ask(abroad, &format!("ACL SETUSER link on >{PASSWORD} +region|link")).map(drop)
}
