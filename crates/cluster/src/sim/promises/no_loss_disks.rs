//! Runs of no-loss mode in which a shard depends on its files: the crash of a sole member, and disks that lose the end of an AOF.

use super::faults::Kind;
use super::machine::Aof;
use super::no_loss_rounds::quick_cluster;
use super::setup::Setup;
use super::world::{STEP_MS, World};

fn cluster_with_aofs(seed: u64, print: bool, syncs: bool) -> Result<World, String> {
    quick_cluster(seed, print, |drawn| Setup { has_aof: true, syncs, mixes_syncs: false, ..drawn })
}

impl World {
    /// The AOF of a stopped node keeps only so many records.
    fn shorten(&mut self, machine: usize, depth: u64) {
        self.log(machine, &format!("keeps {depth} records"));
        let aof = self.machines[machine].files.aof.expect("it has written");
        let mut last = aof.last;
        while last.depth > depth {
            last = self.writes[last.parent];
        }
        let this = &mut self.machines[machine];
        this.files.aof = Some(Aof { last, ..aof });
        this.synced.aof = this.files.aof;
        self.audit.members[machine].has_short_aof = true;
    }

    /// Runs until the first shard has one member or, if not `is_sole`, several. It stops in the step of that decision.
    fn await_members(&mut self, is_sole: bool) -> Result<(), String> {
        let end = self.now + 10 * self.setup.timeout;
        while self.entry_of(0).is_some_and(|entry| (entry.members.len() == 1) != is_sole) {
            if self.now > end {
                return Err("waiting until the members change".to_owned());
            }
            self.run(STEP_MS)?;
        }
        Ok(())
    }

    /// Stalls the replication links of the first shard until its primary is the sole member. Returns its replicas.
    fn lose_replicas(&mut self) -> Result<Vec<usize>, String> {
        let replicas = self.living_members(0).split_off(1);
        let pause = self.draw(500);
        self.run(pause)?;
        // The AOF is late for the drop, but not so late that the primary resigns.
        self.machines[0].aof_stalls_until = self.now + self.setup.timeout / 2 + self.draw(400);
        replicas.iter().for_each(|replica| self.begin(Kind::Lag, *replica));
        self.await_members(true).map(|()| replicas)
    }
}

/// A primary with `appendfsync everysec` crashes when it has just become the sole member, later, or when a replica has just been
/// added and does not know it yet.
pub fn crash_a_sole_member(seed: u64, print: bool) -> Result<(), String> {
    let mut world = cluster_with_aofs(seed, print, false)?;
    let replicas = world.lose_replicas()?;
    let pause = world.draw(world.setup.timeout);
    match seed % 3 {
        0 => {}
        1 => world.run(pause)?,
        _ => {
            world.end(Kind::Lag, replicas[0]);
            world.begin(Kind::SlowLinks(300), replicas[0]);
            world.await_members(false)?;
            world.run(pause / 8)?;
        }
    }
    for _ in 0..=world.rng.below(2) {
        let has_power = world.rng.below(2) == 0;
        world.stop(0, has_power);
        let down = world.draw(100);
        world.run(down)?;
        world.start(0);
        let up = world.draw(300);
        world.run(up)?;
    }
    for replica in replicas {
        world.end(Kind::Lag, replica);
        world.end(Kind::SlowLinks(300), replica);
    }
    world.audit.is_lossless = true;
    world.heal()
}

/// A sole member returns with a file from the time when it had replicas. It must not serve that file.
pub fn return_with_an_older_aof(seed: u64, print: bool) -> Result<(), String> {
    let mut world = cluster_with_aofs(seed, print, seed.is_multiple_of(3))?;
    let older = world.process(0).last.depth;
    world.run(300)?;
    let replicas = world.lose_replicas()?;
    world.stop(0, true);
    world.shorten(0, older);
    world.start(0);
    world.run(world.setup.timeout)?;
    replicas.into_iter().for_each(|replica| world.end(Kind::Lag, replica));
    world.heal()
}

/// All machines sync every write and crash. All members of a shard but one may lose the end of their files.
pub fn shorten_most_files(seed: u64, print: bool) -> Result<(), String> {
    let mut world = cluster_with_aofs(seed, print, true)?;
    let mut members = world.living_members(0);
    let mut stopped: Vec<usize> = world.members().collect();
    let depth = world.process(0).last.depth;
    stopped.iter().for_each(|machine| world.stop(*machine, seed % 8 < 4));
    members.swap_remove(world.rng.below_usize(members.len()));
    for machine in members {
        let kept = 1 + world.rng.below(2 * depth);
        world.shorten(machine, kept);
    }
    // The last machine starts within two node timeouts.
    let pause_max = 2 * world.setup.timeout / i64::try_from(stopped.len()).unwrap();
    while !stopped.is_empty() {
        let machine = stopped.swap_remove(world.rng.below_usize(stopped.len()));
        world.start(machine);
        let pause = world.draw(pause_max);
        world.run(pause)?;
    }
    world.audit.is_lossless = true;
    world.heal()
}

/// All machines sync every write and lose power, and one never returns.
pub fn restart_without_a_member(seed: u64, print: bool) -> Result<(), String> {
    let mut world = cluster_with_aofs(seed, print, true)?;
    let gone = world.living_members(0).pop();
    let machines: Vec<usize> = world.members().collect();
    machines.iter().for_each(|machine| world.stop(*machine, false));
    machines.iter().filter(|it| Some(**it) != gone).for_each(|machine| world.start(*machine));
    let since = world.now;
    world.run_until("writes resume", 9 * world.setup.timeout, |it| it.check_written_after(since))
}
