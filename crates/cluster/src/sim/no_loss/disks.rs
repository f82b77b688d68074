//! Runs in which a shard depends on its files: the crash of a sole member, and disks that lose the end of an AOF.

use super::machine::{Data, TIMEOUT_MS};
use super::tests::{assert_all_are_caught, form_with, recover};
use super::world::World;
use crate::roster::flaws::Flaw;
use crate::sim::scenarios::for_each_seed;

impl World {
    /// The members of the first shard, its primary first.
    fn first_shard(&self) -> Vec<usize> {
        let entry = &self.newest().unwrap().entries[0];
        let mut nodes: Vec<usize> = entry.members.iter().map(|it| self.index_of(it.node)).collect();
        nodes.sort_by_key(|node| self.machines[*node].id != entry.primary);
        nodes
    }

    /// The disk of a stopped node keeps only so many records.
    fn shorten(&mut self, node: usize, records: usize) {
        self.log(node, || format!("keeps {records} records"));
        let old = std::mem::take(&mut self.machines[node].disk.data);
        let data: &mut Data = &mut self.machines[node].disk.data;
        old.journal.into_iter().take(records).for_each(|record| data.apply(record));
        self.shortened.push(node);
    }

    /// Runs until the first shard has one member or, if not `is_sole`, several. It stops within a millisecond of that.
    fn await_members(&mut self, is_sole: bool) -> Result<(), String> {
        let end = self.now + 10 * TIMEOUT_MS;
        while (self.first_shard().len() == 1) != is_sole {
            if self.now > end || self.violation.is_some() {
                return Err(self.violation.take().unwrap_or("the members stay".to_owned()));
            }
            match self.now % self.pace_ms {
                0 => self.serve(1),
                _ => self.run_until(self.now + 1),
            }
        }
        Ok(())
    }

    /// Cuts the replication links of the first shard until its primary is the sole member. Returns that node.
    fn isolate_primary(&mut self) -> Result<usize, String> {
        let primary = self.first_shard()[0];
        self.machines[primary].disk_ms = 1 + self.rng.below(20);
        // The AOF is late for the drop, but not so late that the primary resigns.
        self.machines[primary].aof_stalls_until = self.now + TIMEOUT_MS / 2 + self.draw(200);
        self.paths.iter_mut().for_each(|to| to[primary].stream_cut = self.now + 3 * TIMEOUT_MS);
        self.await_members(true).map(|()| primary)
    }
}

/// Recovers without an operator who accepts a loss.
fn recover_by_itself(world: &mut World) -> Result<(), String> {
    let promised_from = world.promised_from;
    world.heal();
    recover(world)?;
    let is_kept = world.promised_from == promised_from;
    is_kept.then_some(()).ok_or(format!("at {} ms: no member was left", world.now))
}

/// A primary with `appendfsync everysec` crashes when it has just become the sole member, later, or when a replica has just
/// been added and does not know it yet.
fn sole_member_crashes(seed: u64, print: bool) -> Result<(), String> {
    let mut world = form_with(seed, print, |it| (it.has_aof, it.syncs) = (true, false))?;
    let primary = world.isolate_primary()?;
    let pause = world.draw(TIMEOUT_MS);
    match seed % 3 {
        0 => {}
        1 => world.serve(pause),
        _ => {
            let until = world.now + 10 * TIMEOUT_MS;
            world.paths.iter_mut().flatten().for_each(|path| path.loses_rosters = until);
            world.await_members(false)?;
            world.serve(pause / 4);
        }
    }
    for _ in 0..=world.rng.below(2) {
        world.stop(primary, true);
        let (down, up) = (world.draw(300), world.draw(300));
        world.serve(down);
        world.start(primary);
        world.serve(up);
    }
    recover_by_itself(&mut world)
}

/// A sole member returns with a file from the time when it had replicas. It must not serve that file.
fn sole_member_returns_with_an_older_file(seed: u64, print: bool) -> Result<(), String> {
    let mut world = form_with(seed, print, |it| it.has_aof = true)?;
    let acknowledged = world.machines[world.first_shard()[0]].disk.data.journal.len();
    world.serve(300);
    let primary = world.isolate_primary()?;
    world.stop(primary, true);
    world.shorten(primary, acknowledged);
    world.start(primary);
    world.serve(TIMEOUT_MS);
    world.heal();
    recover(&mut world)
}

/// All machines sync every write and lose power. All members of a shard but one may lose the end of their files.
fn files_are_shortened(seed: u64, print: bool) -> Result<(), String> {
    let mut world = form_with(seed, print, |it| (it.has_aof, it.syncs) = (true, true))?;
    world.serve(300);
    let mut members = world.first_shard();
    let mut stopped: Vec<usize> = (0..world.machines.len()).collect();
    stopped.iter().for_each(|node| world.stop(*node, seed.is_multiple_of(2)));
    members.swap_remove(world.rng.below_usize(members.len()));
    for node in members {
        let records = world.machines[node].disk.data.journal.len();
        let kept = world.rng.below_usize(2 * records);
        world.shorten(node, kept);
    }
    // The last machine starts within two node timeouts.
    let pause_max = 2 * TIMEOUT_MS / i64::try_from(stopped.len()).unwrap();
    while !stopped.is_empty() {
        let node = stopped.swap_remove(world.rng.below_usize(stopped.len()));
        world.start(node);
        let pause = world.draw(pause_max);
        world.serve(pause);
    }
    recover_by_itself(&mut world)
}

#[test]
fn a_sole_member_with_an_aof_recovers_from_a_crash() {
    for_each_seed(45, sole_member_crashes);
    let variants = [
        (Flaw::SoleMemberIsNotedUnsynced, 6),
        (Flaw::LastDropPrecedesNote, 0),
        (Flaw::SyncEndsBeforeJoinerKnows, 2),
    ];
    assert_all_are_caught(&variants, sole_member_crashes);
}

#[test]
fn a_sole_member_does_not_serve_an_older_file() {
    for_each_seed(10, sole_member_returns_with_an_older_file);
    assert_all_are_caught(&[(Flaw::OlderFileKeepsLife, 0)], sole_member_returns_with_an_older_file);
}

#[test]
fn the_member_with_the_longest_file_takes_over() {
    for_each_seed(45, files_are_shortened);
    let variants = [(Flaw::RestartSkipsComparison, 3), (Flaw::ComparisonIgnoresSilence, 3)];
    assert_all_are_caught(&variants, files_are_shortened);
}

#[test]
fn a_member_that_never_returns_delays_the_recovery_for_a_while_only() {
    for_each_seed(8, |seed, print| {
        let mut world = form_with(seed, print, |it| (it.has_aof, it.syncs) = (true, true))?;
        let (gone, count) = (*world.first_shard().last().unwrap(), world.machines.len());
        world.serve(300);
        (0..count).for_each(|node| world.stop(node, false));
        (0..count).filter(|node| *node != gone).for_each(|node| world.start(node));
        let since = world.now;
        let serves = world.serve_until(9, |world| world.written_at.iter().all(|at| *at > since));
        serves.then_some(()).ok_or(world.violation.unwrap_or("the shard stays down".to_owned()))
    });
}
