//! Large clusters at the worst of times: `cargo test --release -p larder-cluster large_cluster -- --include-ignored --nocapture` with
//! `LARDER_SIM_NODES=1000`, from `LARDER_SIM_FIRST` on, `LARDER_SIM_SEEDS` times. A thousand nodes take minutes and 8 GB.

use larder_base::{Rng, Slot};

use super::node::SimNode;
use super::scenarios::variable;
use super::world::World;
use crate::bus::flags;
use crate::membership::{Command, Settings};
use crate::node_id::NodeId;
use crate::nodes_conf::{ExtraFields, NodeLine, NodesConf};

/// How many nodes there are.
#[derive(Clone, Copy)]
pub struct Size {
    pub nodes: usize,
    pub primaries: usize,
    /// Nodes that join later, all at once.
    pub late: usize,
}

impl Size {
    /// Each shard has two nodes, so an odd number is rounded down.
    pub fn whole(nodes: usize) -> Size {
        Size { nodes: nodes / 2 * 2, primaries: nodes / 2, late: 0 }
    }

    fn growing(nodes: usize) -> Size {
        let primaries = (nodes - nodes / 10) / 2;
        Size { nodes, primaries, late: nodes - 2 * primaries }
    }
}

const TIMEOUT_MS: i64 = 15_000;
/// Messages take up to this long, and a millisecond or two more.
const STEP_MS: i64 = 10;

/// A user has it join by way of a node that works.
fn meet(world: &mut World, node: usize) {
    let first = world.rng.below_usize(7);
    let works = |other: &usize| world.nodes[*other].core.is_some();
    let host = SimNode::host((first..node).find(works).unwrap());
    world.command(node, Command::Meet { host, port: 7000, bus_port: None });
}

/// The line of a node; the replica of primary 0 is the first one behind the primaries.
fn line(ids: &[NodeId], node: usize, myself: bool) -> NodeLine {
    let primaries = ids.len() / 2;
    let primary = node.checked_sub(primaries);
    let share = |node: usize| u16::try_from(node * Slot::COUNT / primaries).unwrap();
    let own = if primary.is_none() { share(node)..share(node + 1) } else { 0..0 };
    NodeLine {
        id: ids[node],
        host: SimNode::host(node),
        port: 7000,
        bus_port: 17_000,
        hostname: String::new(),
        extra: ExtraFields { shard_id: Some(ids[primary.unwrap_or(node)]), ..Default::default() },
        flags: if primary.is_some() { flags::REPLICA } else { flags::PRIMARY }
            | if myself { flags::MYSELF } else { 0 },
        primary: primary.map(|primary| ids[primary]),
        ping_sent: 0,
        pong_received: 0,
        config_epoch: primary.unwrap_or(node) as u64 + 1,
        connected: true,
        slots: own.filter_map(Slot::new).collect(),
        migrating: Vec::new(),
        importing: Vec::new(),
    }
}

/// All nodes but the late ones, in shards of two, which know each other from the start: to get to know a thousand others takes
/// a thousand nodes long.
pub fn form(seed: u64, size: Size) -> World {
    let mut world = World::new(seed, size.nodes, &Settings::default(), false);
    world.step_ms = STEP_MS;
    let ids: Vec<NodeId> =
        (0..2 * size.primaries).map(|_| NodeId::random(&mut world.rng)).collect();
    for node in 0..ids.len() {
        let nodes = (0..ids.len()).map(|other| line(&ids, other, other == node)).collect();
        let conf =
            NodesConf { nodes, current_epoch: size.primaries as u64, ..NodesConf::default() };
        world.stop(node, false);
        world.nodes[node].disk = Some(conf.render());
        world.start(node);
    }
    world.run_until(10_000);
    world
}

/// Every slot is served again within five node timeouts.
fn recover(world: &mut World, what: &str) -> Result<(), String> {
    let begun = world.now;
    loop {
        let result = world.check_coverage();
        if result.is_ok() {
            println!(
                "  {what}: all slots are served after {} ms; {} messages and {} connections so far",
                world.now - begun,
                world.frames,
                world.connects
            );
            return world.check_owners();
        }
        if world.now - begun > 5 * TIMEOUT_MS {
            world.explains = true;
            return world.check_coverage().map_err(|error| format!("{what}: {error}"));
        }
        world.run_until(world.now + 250);
    }
}

/// One less than half of the primaries goes, so that the others can decide. Returns them.
fn kill_half(world: &mut World, size: Size) -> Vec<usize> {
    let mut primaries: Vec<usize> = (0..size.primaries).collect();
    primaries.sort_by_cached_key(|_| world.rng.next_u64());
    primaries.truncate(size.primaries / 2 - 1);
    primaries.iter().for_each(|node| world.stop(*node, true));
    primaries
}

fn cut_off_a_fifth(world: &mut World) -> Result<(), String> {
    world.weather.sides = (0..world.nodes.len()).map(|_| world.rng.below(5) == 0).collect();
    world.run_until(world.now + 2 * TIMEOUT_MS);
    world.check_owners()?;
    world.weather.sides.clear();
    recover(world, "a fifth was cut off")
}

fn restart_in_turn(world: &mut World) -> Result<(), String> {
    let mut nodes: Vec<usize> = (0..world.nodes.len()).collect();
    nodes.sort_by_cached_key(|_| world.rng.next_u64());
    for group in nodes.chunks(nodes.len() / 20) {
        group.iter().for_each(|node| world.stop(*node, false));
        world.run_until(world.now + 300);
        group.iter().for_each(|node| world.start(*node));
        world.run_until(world.now + 700);
    }
    recover(world, "all were started again in turn")
}

/// Lets the same go wrong with each seed. The cluster is formed once, which takes a good part of a run.
fn with_each_seed(size: fn(usize) -> Size, run: fn(&mut World, Size) -> Result<(), String>) {
    let size = size(variable("LARDER_SIM_NODES").map_or(60, |count| count.try_into().unwrap()));
    let first = variable("LARDER_SIM_FIRST").unwrap_or(0);
    let mut formed = form(0, size);
    recover(&mut formed, "formed").unwrap();
    for seed in first..first + variable("LARDER_SIM_SEEDS").unwrap_or(1) {
        let mut world = formed.clone();
        world.rng = Rng::new(seed);
        let result = run(&mut world, size).and_then(|()| world.check_members());
        result.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        println!("seed {seed}: no violation");
    }
}

#[test]
fn a_large_cluster_loses_half_of_its_primaries() {
    with_each_seed(Size::whole, |world, size| {
        kill_half(world, size);
        recover(world, "half of the primaries are gone")
    });
}

/// The replica receives neither the suspicions nor the FAIL message, and afterwards few heartbeats mention its primary.
#[test]
#[ignore = "slow: the step `simulator` of the gate runs it"]
fn a_large_cluster_loses_a_primary_while_its_replica_is_cut_off() {
    with_each_seed(Size::whole, |world, size| {
        let primary = world.rng.below_usize(size.primaries);
        let replica = size.primaries + primary;
        world.stop(primary, true);
        world.weather.sides = (0..size.nodes).map(|node| node == replica).collect();
        world.run_until(world.now + 2 * TIMEOUT_MS);
        world.weather.sides.clear();
        recover(world, "the replica of a failed primary is back")
    });
}

#[test]
#[ignore = "slow: the step `simulator` of the gate runs it"]
fn a_large_cluster_is_partitioned() {
    with_each_seed(Size::whole, |world, _| cut_off_a_fifth(world));
}

#[test]
#[ignore = "slow: the step `simulator` of the gate runs it"]
fn a_large_cluster_is_restarted() {
    with_each_seed(Size::whole, |world, _| restart_in_turn(world));
}

#[test]
fn a_large_cluster_grows() {
    with_each_seed(Size::growing, |world, size| {
        let begun = world.now;
        (size.nodes - size.late..size.nodes).for_each(|node| meet(world, node));
        while world.check_members().is_err() && world.now - begun < 5 * TIMEOUT_MS {
            world.run_until(world.now + 250);
            world.check_coverage()?;
        }
        recover(world, &format!("a tenth of all nodes joined within {} ms", world.now - begun))
    });
}

/// Each fault meets what the one before has left behind.
#[test]
#[ignore = "slow: the step `simulator` of the gate runs it"]
fn a_large_cluster_meets_all_faults() {
    with_each_seed(Size::growing, |world, size| {
        let killed = kill_half(world, size);
        (size.nodes - size.late..size.nodes).for_each(|node| meet(world, node));
        recover(world, "half of the primaries are gone, and a tenth of all nodes joins")?;
        killed.iter().for_each(|node| world.start(*node));
        world.run_until(world.now + TIMEOUT_MS);
        cut_off_a_fifth(world)?;
        restart_in_turn(world)
    });
}
