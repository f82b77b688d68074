//! The runs: random faults, single losses, and the broken variants.

use std::cell::Cell;

use larder_base::{Rng, Slot};

use super::clients::slot_at;
use super::faults::{FAULTS, Fault};
use super::machine::{Disk, Machine, SLOTS, TIMEOUT_MS};
use super::world::World;
use crate::node_id::NodeId;
use crate::roster::flaws::{CURRENT, Flaw};
use crate::roster::{Entry, Mode, Request};
use crate::sim::scenarios::{for_each_seed, variable};

/// The seeds that must catch every broken variant.
const SEEDS: u64 = 500;

/// One or two shards in three zones, in no-loss mode, with all replicas in sync.
fn form(seed: u64, print: bool) -> Result<World, String> {
    // Half of the seeds give the machines that do not sync every write an AOF too.
    form_with(seed, print, |machine| machine.has_aof = machine.syncs || seed % 2 == 1)
}

/// The same, where `equip` chooses what each machine does with its disk.
pub fn form_with(seed: u64, print: bool, equip: impl Fn(&mut Machine)) -> Result<World, String> {
    let mut rng = Rng::new(seed);
    let (shards, count) = [(1, 3), (2, 4), (2, 6), (2, 5)][rng.below_usize(4)];
    let ids: Vec<NodeId> = (0..count).map(|_| NodeId::random(&mut rng)).collect();
    let syncing = rng.below(3);
    let machines = ids.iter().enumerate().map(|(index, id)| Machine {
        id: *id,
        zone: index % 3,
        syncs: rng.below(2) < syncing,
        has_aof: false,
        drift: rng.below(90).cast_signed() - 45,
        disk: Disk { primary: Some(ids[index % shards]), ..Disk::default() },
        disk_ms: 4,
        aof_stalls_until: 0,
        process: None,
        paused_until: 0,
        refuses: true,
    });
    let mut machines: Vec<Machine> = machines.collect();
    machines.iter_mut().for_each(equip);
    let mut world = World::new(rng, machines, print);
    world.heal();
    let entries = ids.iter().take(shards).enumerate().map(|(shard, id)| {
        Entry::new(*id, *id, 0, (shard..SLOTS).step_by(shards).map(slot_at).collect())
    });
    world.found(0, entries.collect());
    recover(&mut world)?;
    Ok(world)
}

/// Waits until no-loss mode is on, every node is a member, and every slot takes writes.
pub fn recover(world: &mut World) -> Result<(), String> {
    let since = world.now;
    let lost_in: [Cell<Option<NodeId>>; SLOTS] = Default::default();
    let is_done = world.serve_until(20, |world| {
        let Some(roster) = world.newest().cloned() else { return false };
        if roster.mode != Mode::NoLoss && world.is_running(0) {
            world.switch_on(0);
        }
        let lives = |member| {
            let mut processes = world.machines.iter().flat_map(|machine| &machine.process);
            processes.any(|process| process.agent.member() == member)
        };
        let living = |entry: &Entry| entry.members.iter().filter(|one| lives(**one)).count();
        let members: usize = roster.entries.iter().map(living).sum();
        let lost = roster.entries.iter().find(|entry| entry.is_guarded() && living(entry) == 0);
        if let Some(entry) = lost {
            for slot in entry.slots.iter() {
                world.safe[slot.index()] = 0;
                world.promised_from[slot.index()] = entry.term + 1;
                lost_in[slot.index()].set(Some(entry.shard));
            }
            world.ask(world.index_of(entry.primary), Request::TakeOver { accept_loss: true });
        }
        // A move that was proposed before the loss can still take a slot to another shard, whose term may be lower.
        for entry in &roster.entries {
            for slot in entry.slots.iter().map(Slot::index) {
                if lost_in[slot].get().is_some_and(|shard| shard != entry.shard) {
                    lost_in[slot].set(None);
                    world.promised_from[slot] = entry.term;
                }
            }
        }
        members == world.machines.len() && world.written_at.iter().all(|at| *at > since)
    });
    match world.violation.take() {
        Some(violation) => Err(violation),
        None => is_done.then_some(()).ok_or_else(|| "the cluster does not recover".to_owned()),
    }
}

/// Returns the number of acknowledged writes.
fn random_faults(seed: u64, print: bool) -> Result<u64, String> {
    let mut world = form(seed, print)?;
    let kinds = 2 + world.rng.below_usize(4);
    let mut faults: Vec<Fault> =
        (0..kinds).map(|_| FAULTS[world.rng.below_usize(FAULTS.len())]).collect();
    world.loss = [0, 0, 10, 80][world.rng.below_usize(4)];
    world.delay_ms_max = [3, 10, 40][world.rng.below_usize(3)];
    if world.rng.below(3) == 0 {
        world.hasty_moves = 700;
        faults.push(Fault::Move);
    }
    world.log(0, || format!("{faults:?}, loss {}, delay {}", world.loss, world.delay_ms_max));
    let end = world.now + 7 * TIMEOUT_MS;
    while world.now < end && world.violation.is_none() {
        let fault = faults[world.rng.below_usize(faults.len())];
        world.inject(fault);
        let pause = world.draw(300);
        world.serve(pause);
        for node in 0..world.machines.len() {
            if world.machines[node].process.is_none() && world.rng.below(2) == 0 {
                world.start(node);
            }
        }
    }
    world.log(0, || "the faults end".to_owned());
    world.heal();
    recover(&mut world).map(|()| world.acknowledged)
}

/// One node or one zone is lost, or one link is cut in one direction.
fn one_loss(seed: u64, print: bool) -> Result<(), String> {
    let mut world = form(seed, print)?;
    // A replica cannot take over before it has learned that it is a member.
    let all_know = |world: &mut World| {
        world.machines.iter().flat_map(|machine| &machine.process).all(|one| one.agent.is_member())
    };
    world.serve_until(3, all_know).then_some(()).ok_or("a member does not learn the roster")?;
    let count = world.machines.len();
    let (node, other) = (world.rng.below_usize(count), world.rng.below_usize(count));
    let (kind, since) = (world.rng.below(5), world.now);
    let (zone, until) = (world.machines[node].zone, since + 4 * TIMEOUT_MS);
    world.log(node, || format!("loss of kind {kind} (node {other})"));
    match kind {
        0 | 1 => world.stop(node, kind == 0),
        2 => world.machines[node].paused_until = until,
        3 => world.cut_off(until, |_, other| other == zone),
        _ => world.paths[node][other].cut = until,
    }
    let resumes = world.serve_until(3, |world| world.written_at.iter().all(|at| *at > since));
    let took = world.now - since;
    if !resumes || kind < 4 && took > TIMEOUT_MS + 1000 {
        return Err(world.violation.unwrap_or(format!("writes stop for {took} ms or longer")));
    }
    world.heal();
    recover(&mut world)
}

#[test]
fn no_loss_survives_random_faults() {
    for_each_seed(SEEDS / 2, |seed, print| random_faults(seed, print).map(drop));
}

#[test]
fn no_loss_survives_one_loss_with_a_short_pause() {
    for_each_seed(SEEDS / 8, one_loss);
}

#[test]
fn a_seed_repeats_its_run() {
    assert_eq!(random_faults(1, false), random_faults(1, false));
    assert!(random_faults(1, false).unwrap() > 0);
}

#[test]
fn every_broken_variant_is_caught() {
    use Flaw::*;
    // Each search begins at the seed that caught the variant last time, which keeps the test short.
    let variants = [
        (KeeperForgetsPromise, 1),
        (ProposerIgnoresAccepted, 59),
        (NewKeepersDecide, 83),
        (ChangeIgnoresVersion, 41),
        (OneAcknowledgementIsEnough, 1),
        (DropEndsWaitAtOnce, 2),
        (OldTermIsAcknowledged, 66),
        (ContinuesByOffsetAlone, 5),
        (JoinerIsAwaitedLate, 2),
        (JoinerIsAddedBehind, 311),
        (NonMemberLeads, 1),
        (LivesAreNotCompared, 6),
        (RestartResumesTerm, 3),
        (RepliesOutliveTerm, 11),
        (CopyKeepsLife, 8),
        (UnsyncedReplicaCounts, 84),
        (UnsyncedPrimaryCounts, 121),
        (ReadsSkipGate, 0),
        (ReadsSkipLease, 0),
        (LeaseCountsFromAcknowledgement, 36),
        (NewPrimaryServesAtOnce, 36),
        (NewPrimaryMovesAtOnce, 303),
        (TargetIsReadyEarly, 42),
        (SourceResumesByTimer, 328),
    ];
    assert_all_are_caught(&variants, |seed, print| random_faults(seed, print).map(drop));
}

/// Searches for a violation with each variant, from its seed on.
pub fn assert_all_are_caught(variants: &[(Flaw, u64)], run: fn(u64, bool) -> Result<(), String>) {
    let seeds = variable("LARDER_SIM_SEEDS").unwrap_or(SEEDS);
    let is_missed = |(flaw, first): &(Flaw, u64)| {
        CURRENT.set(Some(*flaw));
        // A cluster that merely fails to recover does not count.
        let caught = (*first..first + seeds).map(|seed| seed % seeds).find_map(|seed| {
            Some((seed, run(seed, false).err().filter(|why| why.starts_with("at "))?))
        });
        println!("{flaw:?}: {caught:?}");
        caught.is_none()
    };
    let only = std::env::var("LARDER_SIM_FLAWS").ok();
    let is_chosen = |(flaw, _): &(Flaw, u64)| {
        only.as_ref().is_none_or(|names| names.contains(&format!("{flaw:?}")))
    };
    let missed: Vec<_> = variants.iter().copied().filter(is_chosen).filter(is_missed).collect();
    CURRENT.set(None);
    assert!(missed.is_empty(), "not caught: {missed:?}");
}
