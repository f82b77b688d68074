//! Slots that move whole, and what becomes of them when a node dies on the way. The copying itself is the data plane's: here the
//! target simply has the writes.

use larder_base::Slot;

use super::node::SimNode;
use super::scenarios::{for_each_seed, form, settings, variable};
use super::world::World;
use crate::SlotSet;
use crate::membership::{Command, Event, FailoverKind, SlotChange};
use crate::node_id::NodeId;
use crate::routing::RoutingTable;
use crate::slot_import::SlotImport;

const SOURCE: usize = 0;
const TARGET: usize = 1;
/// The replica of the source.
const SOURCE_HEIR: usize = 3;
/// The replica of the target.
const HEIR: usize = 4;

fn id(world: &World, node: usize) -> NodeId {
    world.nodes[node].core.as_ref().unwrap().my_id()
}

fn run(world: &mut World, ms: i64) {
    world.run_until(world.now + ms);
}

fn moved_slots() -> SlotSet {
    (0..10).filter_map(Slot::new).collect()
}

fn import_from(source: NodeId, name: NodeId) -> SlotImport {
    SlotImport { name, source, slots: moved_slots() }
}

fn grant(world: &mut World, target: usize, name: NodeId) {
    let (about, target) = (import_from(id(world, SOURCE), name), id(world, target));
    world.command(SOURCE, Command::OfferSlots { about, target });
}

/// Begins to move the slots 0 to 9 from node 0 to node 1, and tells the replica of that one, node 4.
fn begin(world: &mut World) -> NodeId {
    let name = NodeId::parse(&[b'7'; 40]).unwrap();
    let import = import_from(id(world, SOURCE), name);
    world.command(TARGET, Command::BeginImport(import.clone()));
    world.handle(HEIR, Event::PrimaryImports(import));
    run(world, 20);
    let data = world.nodes[SOURCE].data.writes.get(&0).copied().unwrap_or(0);
    assert!(data > 0);
    for node in [TARGET, HEIR] {
        world.nodes[node].data.writes.insert(0, data);
        let table = world.nodes[node].core.as_ref().unwrap().routing();
        assert_eq!(table.imports.len(), 1);
    }
    assert!(world.serves(SOURCE, 0) && !world.serves(TARGET, 0));
    name
}

/// The source pauses its writes, the last of them reach the target's shard, and the source grants the move.
fn complete(world: &mut World, name: NodeId) {
    prepare(world, name);
    grant(world, TARGET, name);
}

/// The same without the grant.
fn prepare(world: &mut World, name: NodeId) {
    world.nodes[SOURCE].paused_until = Some(i64::MAX);
    run(world, 40);
    let writes = writes(world, SOURCE);
    for node in [TARGET, HEIR] {
        world.nodes[node].data.writes.insert(0, writes);
    }
    world.command(TARGET, Command::PrepareImport(name));
    world.handle(HEIR, Event::PrimaryEndsImport { name, complete: true });
}

/// The source stops waiting for the target, and resumes its writes.
fn resume(world: &mut World, target: NodeId) {
    world.command(SOURCE, Command::KeepSlots { target, slots: moved_slots() });
    world.nodes[SOURCE].paused_until = None;
}

/// How many writes to slot 0 a node holds.
fn writes(world: &World, node: usize) -> u64 {
    world.nodes[node].data.writes.get(&0).copied().unwrap_or(0)
}

/// Runs until the source has released the slots. Its answer is still on its way then.
fn run_until_released(world: &mut World) {
    let end = world.now + 100;
    while world.nodes[SOURCE].core.as_ref().unwrap().routing().own_slots.intersects(&moved_slots())
    {
        assert!(world.now < end, "the source keeps the slots");
        run(world, 1);
    }
}

/// The primary of the second shard that has replaced node 1.
fn replace_target(world: &mut World) {
    world.stop(TARGET, true);
    run(world, 3000);
    assert!(world.serves(HEIR, 5500));
}

fn has_data(world: &World, node: usize) -> bool {
    world.nodes[node].data.writes.contains_key(&0)
}

fn no_imports(world: &World) -> bool {
    let cores = world.nodes.iter().filter_map(|node| node.core.as_ref());
    cores.into_iter().all(|core| core.routing().imports.is_empty())
}

#[test]
fn slots_arrive_whole() {
    let mut world = form(31, 3, 6, false);
    let name = begin(&mut world);
    complete(&mut world, name);
    world.command(TARGET, Command::FinishImport(name));
    run(&mut world, 200);
    world.nodes[SOURCE].paused_until = None;
    assert!(world.serves(TARGET, 0) && world.serves(TARGET, 9) && world.serves(SOURCE, 10));
    assert!(!has_data(&world, SOURCE), "they are another node's");
    world.check_agreement().unwrap();
    run(&mut world, 200);
    assert!(no_imports(&world));
    assert_eq!(world.refused, Vec::<String>::new());
}

#[test]
fn what_has_not_arrived_goes_with_the_target() {
    // Its process starts again, or its replica takes over.
    for restarts in [true, false] {
        let mut world = form(32, 3, 6, false);
        begin(&mut world);
        let target = if restarts {
            world.stop(TARGET, false);
            world.start(TARGET);
            TARGET
        } else {
            replace_target(&mut world);
            HEIR
        };
        run(&mut world, 2000);
        assert!(world.serves(SOURCE, 0) && has_data(&world, SOURCE));
        assert!(!has_data(&world, target), "restarts: {restarts}");
        assert!(world.nodes[target].core.as_ref().unwrap().routing().imports.is_empty());
        assert_eq!(world.refused, Vec::<String>::new());
    }
}

#[test]
fn the_source_decides_who_has_slots_whose_target_died_at_the_last_step() {
    // The source had released them, and the target died before it learned of that.
    let mut world = form(33, 3, 6, false);
    let name = begin(&mut world);
    complete(&mut world, name);
    world.command(TARGET, Command::FinishImport(name));
    run_until_released(&mut world);
    assert!(has_data(&world, SOURCE), "the source keeps its copy until the slots are claimed");
    world.nodes[SOURCE].paused_until = None;
    replace_target(&mut world);
    run(&mut world, 1000);
    assert!(world.serves(HEIR, 0) && has_data(&world, HEIR) && !has_data(&world, SOURCE));
    world.check_coverage().unwrap();

    // It had not: the source goes on with them.
    let mut world = form(34, 3, 6, false);
    let (name, target) = (begin(&mut world), id(&world, TARGET));
    complete(&mut world, name);
    replace_target(&mut world);
    resume(&mut world, target);
    assert!(world.serves(SOURCE, 0) && has_data(&world, HEIR), "nothing is decided yet");
    run(&mut world, 31_000);
    assert!(world.serves(SOURCE, 0) && has_data(&world, SOURCE));
    assert!(!has_data(&world, HEIR) && no_imports(&world));
}

/// What goes wrong in the last step of a move.
#[derive(Clone, Copy, Debug)]
enum Mishap {
    /// The node's process ends, and starts again later.
    Crash(usize),
    /// The target's last messages are lost, then its machine fails. It starts again later.
    TargetCrashesUnheard,
    /// The target's process is paused before it requests the slots.
    TargetPauses,
    /// Nothing passes between source and target.
    Cut,
    /// Nothing passes from the source to the target.
    AnswersLost,
}

/// Watches slot 0: one node at most serves it, and that node has every write that a whole shard has held.
#[derive(Default)]
struct Watch {
    replicated: u64,
}

impl Watch {
    fn run(&mut self, world: &mut World, ms: i64) -> Result<(), String> {
        let end = world.now + ms;
        while world.now < end {
            run(world, 10.min(end - world.now));
            let serving: Vec<usize> = (0..6).filter(|node| world.serves(*node, 0)).collect();
            match serving[..] {
                [] => {}
                [node] if writes(world, node) >= self.replicated => {
                    let both = writes(world, node).min(writes(world, (node + 3) % 6));
                    self.replicated = self.replicated.max(both);
                }
                [node] => return Err(format!("node {node} serves the slot without some writes")),
                _ => return Err(format!("nodes {serving:?} serve the slot")),
            }
        }
        Ok(())
    }
}

fn last_step(mut world: World, mishap: Mishap) -> Result<(), String> {
    let (name, target) = (begin(&mut world), id(&world, TARGET));
    complete(&mut world, name);
    let mut watch = Watch { replicated: writes(&world, SOURCE) };
    let all_but_target = (0..6).filter(|node| *node != TARGET);
    match mishap {
        Mishap::TargetCrashesUnheard => {
            world.weather.cuts.extend(all_but_target.map(|node| (TARGET, node)));
        }
        Mishap::TargetPauses => {
            // Shorter than a standstill that the target would notice.
            world.nodes[TARGET].frozen_until = world.now + 400;
            watch.run(&mut world, 100)?;
            resume(&mut world, target);
            watch.run(&mut world, 299)?;
        }
        Mishap::Cut => world.weather.cuts.extend([(SOURCE, TARGET), (TARGET, SOURCE)]),
        Mishap::AnswersLost => world.weather.cuts.extend([(SOURCE, TARGET)]),
        Mishap::Crash(_) => {}
    }
    world.command(TARGET, Command::FinishImport(name));
    let moment = world.rng.below(8).cast_signed();
    watch.run(&mut world, moment)?;
    let (crashed, silently) = match mishap {
        Mishap::Crash(node) => (Some(node), world.rng.below(2) == 0),
        Mishap::TargetCrashesUnheard => (Some(TARGET), true),
        Mishap::TargetPauses | Mishap::Cut | Mishap::AnswersLost => (None, false),
    };
    if let Some(node) = crashed {
        world.stop(node, silently);
    }
    watch.run(&mut world, 100)?;
    let has_moved = world.serves(TARGET, 0);
    resume(&mut world, target);
    if matches!(mishap, Mishap::TargetPauses) && has_moved {
        return Err("the source accepted a request after it had resumed its writes".to_owned());
    }
    let away = world.rng.below(4000).cast_signed();
    watch.run(&mut world, away)?;
    world.weather.cuts.clear();
    if let Some(node) = crashed {
        world.start(node);
    }
    watch.run(&mut world, 6000)?;
    world.check_coverage()?;
    world.check_agreement()?;
    let owner = (0..6).find(|node| world.serves(*node, 0)).unwrap();
    let is_foreign = |node: &usize| world.nodes[*node].shard != world.nodes[owner].shard;
    match [SOURCE, SOURCE_HEIR].into_iter().filter(is_foreign).find(|node| has_data(&world, *node))
    {
        Some(node) => Err(format!("node {node} keeps the keys of a slot that has moved")),
        None => Ok(()),
    }
}

#[test]
fn no_write_is_lost_when_the_last_step_goes_wrong() {
    let mishaps = [
        Mishap::Crash(TARGET),
        Mishap::Crash(SOURCE),
        Mishap::TargetCrashesUnheard,
        Mishap::TargetPauses,
        Mishap::Cut,
        Mishap::AnswersLost,
    ];
    let first = variable("LARDER_SIM_FIRST").unwrap_or(0);
    let mut failed = Vec::new();
    for seed in first..first + variable("LARDER_SIM_SEEDS").unwrap_or(10) {
        let world = form(seed, 3, 6, false);
        for mishap in mishaps {
            if let Err(error) = last_step(world.clone(), mishap) {
                failed.push(format!("seed {seed}, {mishap:?}: {error}"));
            }
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn a_request_counts_only_while_the_move_is_granted() {
    // The request's link stays open in every case, so the grant alone decides.
    let voids: [fn(&mut World, NodeId); 3] = [
        |_, _| {},
        |world, name| {
            grant(world, TARGET, name);
            world.command(SOURCE_HEIR, Command::Failover(FailoverKind::Coordinated));
            run(world, 300);
            assert!(world.serves(SOURCE_HEIR, 0));
        },
        |world, name| {
            grant(world, TARGET, name);
            let other = id(world, 2);
            resume(world, other);
        },
    ];
    let formed = form(40, 3, 6, false);
    for (case, void) in voids.into_iter().enumerate() {
        let mut world = formed.clone();
        let name = begin(&mut world);
        prepare(&mut world, name);
        void(&mut world, name);
        world.command(TARGET, Command::FinishImport(name));
        run(&mut world, 2000);
        assert!(!world.serves(TARGET, 0) && !has_data(&world, TARGET), "case {case}");
        assert!(has_data(&world, SOURCE) && has_data(&world, SOURCE_HEIR), "case {case}");
        world.check_agreement().unwrap();
    }
}

#[test]
fn a_late_request_takes_nothing_from_a_source_that_was_just_met() {
    for_each_seed(20, |seed, print| {
        let mut world = World::new(seed, 2, &settings(), print);
        world.command(SOURCE, Command::AddSlots(vec![(0, 8191)]));
        world.command(TARGET, Command::AddSlots(vec![(8192, 16_383)]));
        let host = SimNode::host(SOURCE);
        world.command(TARGET, Command::Meet { host, port: 7000, bus_port: None });
        while !world.serves(SOURCE, 0) || !world.serves(TARGET, 9000) {
            run(&mut world, 1);
        }
        let (name, target) = (NodeId::parse(&[b'7'; 40]).unwrap(), id(&world, TARGET));
        world.command(TARGET, Command::BeginImport(import_from(id(&world, SOURCE), name)));
        world.command(TARGET, Command::PrepareImport(name));
        while !std::mem::take(&mut world.refused).is_empty() && world.now < 5000 {
            run(&mut world, 1);
            world.command(TARGET, Command::PrepareImport(name));
        }
        grant(&mut world, TARGET, name);
        resume(&mut world, target);
        world.command(TARGET, Command::FinishImport(name));
        run(&mut world, 2000);
        let is_kept = world.serves(SOURCE, 0) && no_imports(&world);
        is_kept.then_some(()).ok_or("the source has lost the slots".to_owned())
    });
}

#[test]
fn a_former_target_does_not_take_slots_that_have_gone_to_a_third_node() {
    const THIRD: usize = 2;
    let formed = form(41, 3, 6, false);
    for is_whole in [true, false] {
        let mut world = formed.clone();
        let source = id(&world, SOURCE);
        if is_whole {
            // The replica of the target inherits a complete import that the source has given up.
            let (name, target) = (begin(&mut world), id(&world, TARGET));
            complete(&mut world, name);
            replace_target(&mut world);
            resume(&mut world, target);
        } else {
            world.command(TARGET, Command::SetSlot(0, SlotChange::Importing(source.to_string())));
        }
        let former = if is_whole { HEIR } else { TARGET };
        let name = NodeId::parse(&[b'8'; 40]).unwrap();
        world.command(THIRD, Command::BeginImport(import_from(source, name)));
        run(&mut world, 50);
        world.command(THIRD, Command::PrepareImport(name));
        grant(&mut world, THIRD, name);
        // It hears of the release long before it hears of the new owner.
        world.weather.cuts.extend([(THIRD, former)]);
        world.command(THIRD, Command::FinishImport(name));
        run(&mut world, 900);
        world.weather.cuts.clear();
        run(&mut world, 3000);
        assert!(world.serves(THIRD, 0) && !world.serves(former, 0), "whole: {is_whole}");
        assert_eq!(world.refused, Vec::<String>::new());
    }
}

#[test]
fn a_failover_of_the_source_in_the_last_step_leaves_one_owner() {
    let formed = form(42, 3, 6, false);
    for delay in 0..16 {
        let mut world = formed.clone();
        let name = begin(&mut world);
        complete(&mut world, name);
        let mut watch = Watch { replicated: writes(&world, SOURCE) };
        world.command(SOURCE_HEIR, Command::Failover(FailoverKind::Coordinated));
        run(&mut world, delay);
        world.command(TARGET, Command::FinishImport(name));
        for _ in 0..50 {
            watch.run(&mut world, 1).unwrap();
        }
        watch.run(&mut world, 1500).unwrap();
        world.check_agreement().unwrap();
    }
}

#[test]
fn a_replica_completes_the_setslot_of_a_target_that_died_unheard() {
    let mut world = form(39, 3, 6, false);
    let [source, target] = [SOURCE, TARGET].map(|node| id(&world, node).to_string());
    world.command(SOURCE, Command::SetSlot(0, SlotChange::Migrating(target.clone())));
    world.weather.cuts.extend((0..6).map(|node| (TARGET, node)));
    for change in [SlotChange::Importing(source), SlotChange::Node(target)] {
        world.handle(HEIR, Event::PrimarySetSlot(0, change.clone()));
        world.command(TARGET, Command::SetSlot(0, change));
    }
    replace_target(&mut world);
    world.weather.cuts.clear();
    world.start(TARGET);
    for _ in 0..300 {
        run(&mut world, 10);
        assert!(!world.serves(TARGET, 0), "it lacks what its replica has taken meanwhile");
    }
    assert!(world.serves(HEIR, 0));
    world.check_agreement().unwrap();
}

#[test]
fn a_target_keeps_a_complete_import_while_the_source_is_silent() {
    let mut world = form(36, 3, 6, false);
    let name = begin(&mut world);
    complete(&mut world, name);
    world.command(TARGET, Command::FinishImport(name));
    run_until_released(&mut world);
    world.stop(TARGET, false);
    world.weather.cuts.extend([(SOURCE, TARGET), (SOURCE, HEIR)]);
    world.start(TARGET);
    run(&mut world, 35_000);
    world.weather.cuts.clear();
    run(&mut world, 3000);
    assert!(world.serves(TARGET, 0) && has_data(&world, TARGET));
}

#[test]
fn moved_keys_are_deleted_after_a_restart_or_a_failover_of_the_source() {
    for restarts in [true, false] {
        let mut world = form(37, 3, 6, false);
        let name = begin(&mut world);
        complete(&mut world, name);
        world.command(TARGET, Command::FinishImport(name));
        run(&mut world, 50);
        assert!(world.serves(TARGET, 0));
        let for_full_sync = world.nodes[SOURCE].core.as_ref().unwrap().routing().slot_imports();
        assert_eq!(RoutingTable::departed_in(&for_full_sync), Some(moved_slots()));
        // The source dies in the middle of the deletion, and its replica restarts too.
        for node in [SOURCE, SOURCE_HEIR] {
            world.stop(node, false);
            world.nodes[node].data.writes.insert(0, 1);
        }
        world.start(SOURCE_HEIR);
        if restarts {
            world.start(SOURCE);
        } else {
            run(&mut world, 200);
            world.command(SOURCE_HEIR, Command::Failover(FailoverKind::Force));
        }
        run(&mut world, 5000);
        let primary = if restarts { SOURCE } else { SOURCE_HEIR };
        assert!(world.serves(primary, 10) && !has_data(&world, primary), "restarts: {restarts}");
        let table = world.nodes[primary].core.as_ref().unwrap().routing();
        assert!(table.importing.is_empty() && table.departed.is_empty());
    }
}

#[test]
fn keys_of_a_slot_that_the_shard_never_owned_are_kept() {
    let mut world = form(38, 3, 6, false);
    world.nodes[TARGET].data.writes.insert(0, 1);
    run(&mut world, 100);
    replace_target(&mut world);
    run(&mut world, 3000);
    assert!(has_data(&world, HEIR), "an interrupted MIGRATE may have left the only copy");
}

#[test]
fn imports_are_refused_where_they_make_no_sense() {
    let mut world = form(35, 3, 6, false);
    begin(&mut world);
    let slots = |from: u16| (from..from + 5).filter_map(Slot::new).collect();
    let check = |world: &World, node: usize, source: &str, from: u16| {
        let core = world.nodes[node].core.as_ref().unwrap();
        core.check_import(source, &slots(from)).map_err(|error| error.0)
    };
    let (source, stranger) = (id(&world, SOURCE).to_string(), "9".repeat(40));
    assert!(check(&world, TARGET, &source, 20).is_ok());
    let refused = [
        (
            TARGET,
            &*source,
            5,
            "Slot is already being imported on the target by a different migration",
        ),
        (TARGET, &source, 6000, "Target node does not agree about current slot ownership"),
        (TARGET, &stranger, 20, "Target node does not know the source node"),
        (HEIR, &source, 20, "Slot migration can only be used on primary nodes."),
    ];
    for (node, source, from, reason) in refused {
        assert_eq!(check(&world, node, source, from), Err(reason.to_owned()));
    }
    world.command(TARGET, Command::SetSlot(5, SlotChange::Stable));
    assert_eq!(world.refused, ["Slot import in progress."]);
}
