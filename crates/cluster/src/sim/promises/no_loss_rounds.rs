//! The rounds that only no-loss mode has: storms of short faults among moves and switches, and single losses with a bound on the pause.
//! Each storm has only some kinds of faults, so that rare combinations of them are frequent in some runs.

use super::faults::{Fault, Kind};
use super::journal::Key;
use super::setup::{Mode, Setup, pick};
use super::world::{STEP_MS, World};
use crate::membership::{Command, FailoverKind};
use crate::roster;

const FORCE: Kind = Kind::Failover(FailoverKind::Force);
/// A storm lasts for so many node timeouts.
const STORM_TIMEOUTS: i64 = 7;

/// What happens in a storm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    /// One of the faults that end a process.
    Crash,
    /// All machines lose power at once.
    Blackout,
    Pause,
    /// One of the faults of the network.
    Cut,
    Lag,
    /// Messages come late, or new rosters not at all.
    SlowLinks,
    SlowDisk,
    /// Several replicas force a failover at once.
    Contention,
    /// A forced failover while the primary is being cut off, so that it does not learn of it.
    Deposition,
    Move,
    /// A machine is given another zone, so that other nodes become keepers, and the cluster splits.
    Rezoning,
    /// An operator switches no-loss mode or the keepers.
    Switch,
}

const TROUBLES: [Trouble; 14] = [
    Trouble::Crash,
    Trouble::Crash,
    Trouble::Blackout,
    Trouble::Pause,
    Trouble::Cut,
    Trouble::Cut,
    Trouble::Lag,
    Trouble::SlowLinks,
    Trouble::SlowDisk,
    Trouble::Contention,
    Trouble::Deposition,
    Trouble::Move,
    Trouble::Rezoning,
    Trouble::Switch,
];

/// A cluster whose short timeout and small data let much happen in a short run.
pub fn quick_cluster(
    seed: u64,
    print: bool,
    adjust: impl FnOnce(Setup) -> Setup,
) -> Result<World, String> {
    let (shards, copies) = [(1, 3), (2, 2), (2, 3), (2, 2)][usize::try_from(seed % 4).unwrap()];
    World::in_mode(Mode::NoLoss, seed, print, |drawn| {
        adjust(Setup {
            shards,
            copies,
            has_witness: false,
            timeout: 1000,
            fsync_ms: drawn.fsync_ms.min(20),
            load_ms: 50,
            full_sync_ms: 100,
            rewrite_ms: drawn.rewrite_ms.min(300),
            ..drawn
        })
    })
}

pub fn run_storm(seed: u64, print: bool) -> Result<(), String> {
    let mut world = quick_cluster(seed, print, |drawn| drawn)?;
    world.play_storm()?;
    world.heal()
}

/// One machine or one zone is lost, or one link is cut in one direction.
pub fn run_one_loss(seed: u64, print: bool) -> Result<(), String> {
    let mut world = quick_cluster(seed, print, |drawn| Setup { copies: 3, ..drawn })?;
    let machine = world.any_member();
    let other = world.any_member();
    let zone = world.setup.zone_of(machine);
    let in_zone = world.members().filter(|it| world.setup.zone_of(*it) == zone);
    let zone_cut = Kind::Partition(in_zone.map(|it| 1 << it).sum());
    let kinds = [Kind::Kill, Kind::PowerCut, Kind::Pause, zone_cut, Kind::Drop(other)];
    let kind = pick(&mut world.rng, &kinds);
    let timeout = world.setup.timeout;
    let pause_max = if kind == Kind::Drop(other) { 3 * timeout } else { timeout + 1000 };
    world.audit.is_lossless = true;
    world.begin(kind, machine);
    let since = world.now + 5 * STEP_MS;
    world.run_until("writes resume", pause_max, |world| world.check_written_after(since))?;
    world.run(2 * timeout)?;
    world.end(kind, machine);
    world.heal()
}

impl World {
    /// Every key has taken a write that began after this moment.
    pub fn check_written_after(&self, since: i64) -> Result<(), String> {
        let mut keys = (0..self.setup.shards).flat_map(|shard| self.keys_of(shard));
        let is_late =
            |key: &Key| self.audit.no_loss.written_at.get(key).is_none_or(|at| *at <= since);
        keys.find(is_late).map_or(Ok(()), |key| Err(format!("{key:?} takes no write")))
    }

    pub fn play_storm(&mut self) -> Result<(), String> {
        let count = 2 + self.rng.below_usize(4);
        let mut troubles: Vec<Trouble> =
            (0..count).map(|_| pick(&mut self.rng, &TROUBLES)).collect();
        if self.rng.below(3) == 0 {
            troubles.extend([Trouble::Move; 2]);
        }
        self.log(0, &format!("== a storm of {troubles:?}"));
        let mut plan = Vec::new();
        let mut at = 0;
        while at < STORM_TIMEOUTS * self.setup.timeout {
            let trouble = pick(&mut self.rng, &troubles);
            let faults = self.draw_faults(trouble);
            plan.extend(faults.into_iter().map(|fault| Fault { at: at + fault.at, ..fault }));
            at += self.draw(self.setup.timeout / 2);
        }
        self.play(&plan, &self.images())?;
        // The last switch may still be waiting for the keepers.
        self.run(if troubles.contains(&Trouble::Switch) { 2000 } else { 0 })
    }

    pub fn draw(&mut self, below: i64) -> i64 {
        self.rng.below(below.cast_unsigned()).cast_signed()
    }

    fn draw_faults(&mut self, trouble: Trouble) -> Vec<Fault> {
        let machine = Some(self.any_member());
        let other = self.any_member();
        let members: Vec<usize> = self.members().collect();
        let split = Kind::Partition(self.rng.below(1 << self.machines.len()));
        let ms = 20 + self.draw(2 * self.setup.timeout);
        let short_ms = self.draw(600);
        let one = |kind, ms| Fault { at: 0, kind, machine, ms };
        match trouble {
            Trouble::Crash => {
                let kinds = [Kind::Kill, Kind::PowerCut, Kind::Shutdown, Kind::LostData];
                vec![one(pick(&mut self.rng, &kinds), short_ms)]
            }
            Trouble::Blackout => {
                let cut = |it| Fault { at: 100, machine: Some(it), ..one(Kind::PowerCut, 30) };
                members.into_iter().map(cut).chain([one(Kind::SlowDisk(60), 100)]).collect()
            }
            Trouble::Pause => vec![one(Kind::Pause, ms)],
            Trouble::Cut => {
                let kinds =
                    [Kind::Isolation, Kind::Rejection, Kind::Drop(other), Kind::Cut(other), split];
                vec![one(pick(&mut self.rng, &kinds), ms)]
            }
            Trouble::Lag => vec![one(Kind::Lag, ms)],
            Trouble::SlowLinks => {
                vec![one(pick(&mut self.rng, &[Kind::SlowLinks(150), Kind::NoNews]), ms)]
            }
            Trouble::SlowDisk => vec![one(Kind::SlowDisk(self.draw(120)), ms)],
            Trouble::Contention => {
                let force = |it| Fault { at: self.draw(50), machine: Some(it), ..one(FORCE, 0) };
                members.into_iter().map(force).collect()
            }
            Trouble::Deposition => self.draw_deposition(other),
            Trouble::Move => vec![one(Kind::Move, 0)],
            Trouble::Rezoning => {
                let zone = Kind::Zone(self.rng.below_usize(4));
                vec![one(zone, 2 * ms), Fault { at: self.draw(200), ..one(split, ms) }]
            }
            Trouble::Switch => vec![one(Kind::Switch, 0)],
        }
    }

    /// A write that cannot be confirmed would hold back the reads behind it, so the primary gets only reads.
    pub fn draw_deposition(&mut self, successor: usize) -> Vec<Fault> {
        let ms = 2 * self.setup.timeout;
        let on_primary = |at, kind, ms| Fault { at, kind, machine: None, ms };
        let cut = pick(
            &mut self.rng,
            &[Kind::Isolation, Kind::Rejection, Kind::NoNews, Kind::SlowLinks(800)],
        );
        let cut_at = 400 + self.draw(80);
        let mut plan = vec![
            on_primary(0, Kind::OnlyReads, ms),
            Fault { at: 400, kind: FORCE, machine: Some(successor), ms: 0 },
            on_primary(cut_at, cut, ms),
        ];
        if self.rng.below(2) == 0 {
            // Late answers are still on their way when the cut begins.
            plan.push(on_primary(50, Kind::SlowLinks(150), cut_at - 60));
        }
        if self.rng.below(2) == 0 {
            let attempts = (400..600).step_by(10);
            plan.extend(attempts.map(|at| Fault {
                at,
                kind: Kind::Move,
                machine: Some(successor),
                ms: 0,
            }));
        }
        plan
    }

    /// The command with which an operator switches a mode off, or takes the next step back to no-loss mode.
    pub fn draw_switch(&mut self, machine: usize) -> Command {
        let goes_further = self.rng.below(3) == 0;
        let process = self.machines[machine].process.as_ref();
        match process.and_then(|it| it.core.roster_status()) {
            Some(status) if status.is_no_loss => Command::NoLoss(false),
            Some(_) if goes_further => Command::Keepers(false),
            Some(_) => Command::NoLoss(true),
            None => Command::Keepers(true),
        }
    }

    /// Does what the manual asks of an operator after the faults: switches no-loss mode on again, and accepts the loss in a shard
    /// that has no member left.
    pub fn restore_no_loss(&mut self) -> Result<(), String> {
        let end = self.now + 2 * self.healing_ms();
        self.audit.changed_at = self.now;
        while self.now < end && self.check_whole().is_err() {
            self.run(300)?;
            if self.members().any(|it| self.machines[it].running().is_none()) {
                continue;
            }
            let machine = self.any_member();
            let switch = match self.newest_roster().map(|roster| roster.mode) {
                Some(roster::Mode::NoLoss) => None,
                Some(roster::Mode::Keepers) => Some(Command::NoLoss(true)),
                Some(roster::Mode::Off) | None => Some(Command::Keepers(true)),
            };
            if let Some(switch) = switch {
                self.command(machine, switch);
            }
            (0..self.setup.shards).try_for_each(|shard| self.accept_loss_if_needed(shard))?;
        }
        Ok(())
    }

    pub fn heal(&mut self) -> Result<(), String> {
        let healed = self.restore_no_loss().and_then(|()| self.await_healing());
        healed.inspect_err(|_| self.log_nodes())
    }

    fn accept_loss_if_needed(&mut self, shard: usize) -> Result<(), String> {
        let Some(entry) = self.entry_of(shard).filter(|entry| entry.is_guarded()) else {
            return Ok(());
        };
        if !self.living_members(shard).is_empty() {
            return Ok(());
        }
        if self.audit.is_lossless && self.setup.has_aof {
            return Err(format!(
                "shard {shard} has no member left, which these faults must not cause"
            ));
        }
        let is_in_shard = |it: &usize| self.process(*it).core.agent().entry() == Some(entry);
        let best = self.members().filter(is_in_shard).max_by_key(|it| self.process(*it).last.at);
        if let Some(best) = best {
            self.waive(shard);
            self.command(best, Command::Failover(FailoverKind::AcceptLoss));
        }
        Ok(())
    }
}
