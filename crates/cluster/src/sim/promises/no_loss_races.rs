//! Races of no-loss mode that the storms draw too rarely. In each, the seed draws the moment at which a fault strikes.

use super::faults::{Fault, Kind};
use super::journal::Key;
use super::no_loss_rounds::quick_cluster;
use super::setup::Setup;
use super::world::{STEP_MS, World};
use crate::membership::{Command, FailoverKind};

const FORCE: Kind = Kind::Failover(FailoverKind::Force);

/// Two shards, whose primaries are the machines 0 and 1, on fast disks and links.
fn fast_cluster(seed: u64, print: bool, copies: usize) -> Result<World, String> {
    let fast = |drawn| Setup { shards: 2, copies, fsync_ms: 0, delay_ms_max: 1, ..drawn };
    quick_cluster(seed, print, fast)
}

const fn fault(at: i64, kind: Kind, machine: usize, ms: i64) -> Fault {
    Fault { at, kind, machine: Some(machine), ms }
}

impl World {
    fn play_and_heal(&mut self, plan: &[Fault]) -> Result<(), String> {
        self.play(plan, &self.images())?;
        self.heal()
    }
}

/// A primary that still answers reads is replaced, and its successor may move a slot away at once.
pub fn depose_a_primary(seed: u64, print: bool) -> Result<(), String> {
    let mut world = fast_cluster(seed, print, 2 + usize::from(seed % 4 == 3))?;
    let pause = world.draw(100);
    world.run(pause)?;
    let plan = world.draw_deposition(2);
    world.play_and_heal(&plan)
}

/// The replica of a move's target gets no data, while the source hands the slot over.
pub fn move_beside_a_lagging_replica(seed: u64, print: bool) -> Result<(), String> {
    let mut world = fast_cluster(seed, print, 2)?;
    let ms = 200 + world.draw(1000);
    let plan = [fault(0, Kind::Lag, 3, ms), fault(world.draw(100), Kind::Move, 0, 0)];
    world.play_and_heal(&plan)
}

/// A replica that has been dropped catches up, and its link stalls again while it joins.
pub fn stall_a_joining_replica(seed: u64, print: bool) -> Result<(), String> {
    let mut world = fast_cluster(seed, print, 2)?;
    let mut plan = vec![fault(0, Kind::Lag, 2, 1000)];
    let mut at = 1000;
    for _ in 0..4 {
        at += 10 + world.draw(120);
        let ms = 100 + world.draw(700);
        plan.push(fault(at, Kind::Lag, 2, ms));
        at += ms;
    }
    world.play_and_heal(&plan)
}

/// The cluster splits while a keeper proposes its own replacement or another's. The other side has most of the present keepers, and
/// forces failovers.
pub fn split_while_the_keepers_change(seed: u64, print: bool) -> Result<(), String> {
    let mut world = fast_cluster(seed, print, 2)?;
    let mut keepers = world.newest_roster().expect("keepers are on").keepers.clone();
    keepers.sort_unstable();
    let machine_with = |world: &World, id| world.members().find(|it| world.id_of(*it) == id);
    let proposer = machine_with(&world, keepers[0]).expect("all keepers run");
    let spare = world.members().find(|it| !keepers.contains(&world.id_of(*it)));
    let spare = spare.expect("four nodes have three keepers");
    // The only node in a zone is always a keeper.
    world.begin(Kind::Zone(2), spare);
    while !world.process(proposer).core.agent().is_proposing() && world.now < 20_000 {
        world.run(STEP_MS)?;
    }
    let mut plan =
        vec![fault(world.draw(20), Kind::Partition(1 << proposer | 1 << spare), 0, 1500)];
    plan.extend([2, 3].map(|replica| fault(30, FORCE, replica, 0)));
    world.play(&plan, &world.images())?;
    world.end(Kind::Zone(2), spare);
    world.heal()
}

/// A primary reaches its replicas, and hears the keepers of the other shard, but they do not get its pings.
pub fn cut_a_primary_from_the_keepers(seed: u64, print: bool) -> Result<(), String> {
    let mut world = fast_cluster(seed, print, 2)?;
    // This shard has only one of the three keepers.
    let roster = world.newest_roster().expect("keepers are on");
    let is_keeper = |it: &usize| roster.keepers.contains(&world.id_of(*it));
    let shard = usize::from([0, 2].iter().all(is_keeper));
    let others = [1 - shard, 3 - shard];
    others.into_iter().for_each(|other| world.begin(Kind::Cut(other), shard));
    world.run(world.setup.timeout + 500)?;
    let since = world.now;
    let is_written = |world: &World| {
        let at = world.audit.no_loss.written_at[&Key::Home(shard)];
        (at > since).then_some(()).ok_or("the primary refuses writes".to_owned())
    };
    world.run_until("a replica takes over", 3 * world.setup.timeout, is_written)?;
    world.end(Kind::Cut(others[0]), shard);
    world.heal()
}

/// All nodes crash, and an operator switches no-loss mode off. The primary learns of that after its replicas.
pub fn switch_off_beside_a_restarted_primary(seed: u64, print: bool) -> Result<(), String> {
    let plain = |drawn| Setup { shards: 1, copies: 3, syncs: false, mixes_syncs: false, ..drawn };
    let mut world = quick_cluster(seed, print, plain)?;
    let plan: Vec<Fault> = (0..3).map(|it| fault(0, Kind::Kill, it, 30)).collect();
    world.play(&plan, &world.images())?;
    world.begin(Kind::NoNews, 0);
    world.run(500)?;
    world.insist(1, &Command::NoLoss(false))?;
    world.run(1000)?;
    world.end(Kind::NoNews, 0);
    world.heal()
}

/// After a rescue the other nodes return, the former primary with less data than its replica. Only the survivor can call them.
pub fn rescue_beside_a_firewall(seed: u64, print: bool) -> Result<(), String> {
    let plain = |drawn| Setup {
        shards: 1,
        copies: 3,
        timeout: 3000,
        has_aof: true,
        syncs: false,
        mixes_syncs: false,
        ..drawn
    };
    let mut world = quick_cluster(seed, print, plain)?;
    [0, 2].into_iter().for_each(|machine| world.stop(machine, true));
    world.machines[0].files.aof = None;
    world.waive_all();
    world.run(2 * world.setup.timeout)?;
    world.insist(1, &Command::AbandonKeepers)?;
    world.order(1, Command::Failover(FailoverKind::Takeover))?;
    world.run(2000)?;
    let rescued = world.process(1).last;
    world.begin(Kind::Isolation, 1);
    for machine in [0, 2] {
        world.begin(Kind::Cut(1), machine);
        world.start(machine);
    }
    let apart = 1000 + world.draw(1000);
    world.run(apart)?;
    world.end(Kind::Isolation, 1);
    world.run(world.setup.timeout)?;
    [0, 2].into_iter().for_each(|machine| world.end(Kind::Cut(1), machine));
    world.heal()?;
    let is_kept = world.contains(world.audit.shards[0].last, rescued);
    is_kept.then_some(()).ok_or("the rescued node has lost".to_owned())
}
