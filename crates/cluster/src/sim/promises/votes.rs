//! What only clusters without keepers need: an operator who chooses between two copies, and scenes in which claims replace a roster.

use super::setup::{Mode, Setup};
use super::world::World;
use crate::membership::{Command, SlotChange, SyncRefusal};

impl World {
    /// Without keepers, a replica keeps the writes that its restarted primary has gone on without, until an operator gives them up.
    pub fn discard_diverged_copies(&mut self) -> Result<(), String> {
        let end = self.now + self.healing_ms();
        self.audit.changed_at = self.now;
        while self.now < end && self.check_whole().is_err() {
            self.run(4 * self.setup.timeout)?;
            for machine in self.members().collect::<Vec<_>>() {
                let Some(process) = self.machines[machine].running() else { continue };
                let primary = self.machines[machine].shard.and_then(|it| self.primary_of(it));
                let keeps = process.core.check_source() == Err(SyncRefusal::PrimaryBehind);
                if let Some(primary) = primary.filter(|it| keeps && process.follows == Some(*it)) {
                    self.command(machine, Command::Replicate(self.id_of(primary).to_string()));
                }
            }
        }
        Ok(())
    }
}

/// Two replicas stand at nearly the same time, so the winner's messages from before and after its promotion cross.
pub fn lose_a_primary_without_keepers(seed: u64, print: bool) -> Result<(), String> {
    let quick = |drawn| Setup { copies: 3, timeout: 1000, fsync_ms: 0, ..drawn };
    let mut world = World::in_mode(Mode::Votes, seed, print, quick)?;
    world.stop(0, true);
    let is_followed = |world: &World| {
        let primary = world.primary_of(0).ok_or("shard 0 is down")?;
        let follows = [3, 6].map(|replica| world.process(replica).follows);
        follows.contains(&Some(primary)).then_some(()).ok_or(format!("they follow {follows:?}"))
    };
    world.run(3000)?;
    world.run_until("the other replica follows the winner", 10_000, is_followed)
}

/// A primary gets a slot, and a power cut takes that back. It returns after a failover, and must replicate its successor.
pub fn return_with_fewer_slots(seed: u64, print: bool) -> Result<(), String> {
    let mut world =
        World::in_mode(Mode::Votes, seed, print, |drawn| Setup { timeout: 1000, ..drawn })?;
    let older = world.machines[0].files.nodes_conf.clone();
    let take = Command::SetSlot(2500, SlotChange::Node(world.id_of(0).to_string()));
    world.order(0, Command::BumpEpoch)?;
    world.order(0, take)?;
    world.run(3000)?;
    world.stop(0, false);
    world.machines[0].files.nodes_conf = older;
    await_successor(&mut world)?;
    world.start(0);
    world.await_healing()
}

/// All nodes crash just after a failover, and all but the successor return. The former primary must not serve again.
pub fn restart_without_the_successor(seed: u64, print: bool) -> Result<(), String> {
    let quick = |drawn| Setup { copies: 2, timeout: 1000, fsync_ms: 0, ..drawn };
    let mut world = World::in_mode(Mode::Votes, seed, print, quick)?;
    world.stop(0, true);
    await_successor(&mut world)?;
    world.run(100)?;
    let machines: Vec<usize> = world.members().collect();
    machines.iter().for_each(|machine| world.stop(*machine, true));
    machines.iter().filter(|it| **it != 3).for_each(|machine| world.start(*machine));
    world.run(world.setup.load_ms + 5000)?;
    world.start(3);
    world.await_healing()
}

fn await_successor(world: &mut World) -> Result<(), String> {
    let serves = |world: &World| world.primary_of(0).map(drop).ok_or(String::new());
    world.run_until("a replica takes over", 10_000, serves)
}
