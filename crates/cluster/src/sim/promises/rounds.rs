//! The rounds that a seed draws. Each begins with a whole cluster, which must be whole again at its end.

use super::faults::{Fault, Kind};
use super::journal::slot_of;
use super::machine::{DiskFault, Files};
use super::network::host;
use super::setup::{Mode, pick};
use super::world::World;
use crate::membership::{Command, FailoverKind};
use crate::roster::flaws::{self, Flaw};
use crate::routing::{ClusterState, DownReason, Role};

const ROUNDS: usize = 3;
/// The number of the lossless scene in which a replica is killed during its planned failover.
const DYING_CANDIDATE: u64 = 5;
const PLANNED: Kind = Kind::Failover(FailoverKind::Coordinated);

pub fn run(mode: Mode, seed: u64, print: bool) -> Result<(), String> {
    let mut world = World::new(mode, seed, print)?;
    play_rounds(&mut world).inspect_err(|_| world.log_nodes())
}

/// Plays only that scene. A late decision needs a primary that is no keeper, and a kill just after the proposal, which the mixed
/// rounds draw too rarely.
pub fn run_dying_candidates(seed: u64, print: bool) -> Result<(), String> {
    let mut world = World::new(Mode::Keepers, seed, print)?;
    let played = (0..ROUNDS).try_for_each(|_| {
        world.play_without_loss(&world.images(), Some(DYING_CANDIDATE))?;
        world.await_healing()
    });
    played.inspect_err(|_| world.log_nodes())
}

pub fn play_rounds(world: &mut World) -> Result<(), String> {
    let mut images = world.images();
    for _ in 0..ROUNDS {
        let older = std::mem::replace(&mut images, world.images());
        let is_no_loss = world.setup.mode == Mode::NoLoss;
        match world.rng.below(12) {
            0 => world.replace_a_machine()?,
            1 if world.members().count() == 3 => world.rescue_a_survivor()?,
            2..=4 => world.play_without_loss(&images, None)?,
            5..=7 if is_no_loss => world.play_storm()?,
            _ => {
                let plan = world.draw_plan();
                world.play(&plan, if older.len() == images.len() { &older } else { &images })?;
                if !is_no_loss {
                    world.promote_if_no_replica_may_lead()?;
                }
            }
        }
        match world.setup.mode {
            Mode::Votes => world.discard_diverged_copies()?,
            Mode::Keepers => {}
            Mode::NoLoss => world.restore_no_loss()?,
        }
        world.await_healing()?;
    }
    Ok(())
}

impl World {
    pub fn images(&self) -> Vec<Files> {
        self.machines.iter().map(|machine| machine.files.clone()).collect()
    }

    pub fn any_member(&mut self) -> usize {
        let members: Vec<usize> = self.members().collect();
        pick(&mut self.rng, &members)
    }

    /// The primary of the first shard, and its replicas.
    pub fn first_shard(&self) -> (usize, Vec<usize>) {
        let primary = self.primary_of(0).expect("the cluster is whole");
        let is_replica = |it: &usize| *it != primary && self.machines[*it].shard == Some(0);
        (primary, self.members().filter(is_replica).collect())
    }

    /// A time that is drawn in thirtieths of the node timeout.
    pub fn span(&mut self, choices: &[i64]) -> i64 {
        let ms = pick(&mut self.rng, choices) * self.setup.timeout / 30;
        ms + self.rng.below(100).cast_signed()
    }

    /// Up to four faults, which often overlap. At most one loses a folder, because two can take the files of the majority.
    pub fn draw_plan(&mut self) -> Vec<Fault> {
        let (mut plan, mut at) = (Vec::<Fault>::new(), 0);
        for _ in 0..=self.rng.below(4) {
            let [one, other] = [(); 2].map(|()| self.any_member());
            let slow = Kind::SlowDisk(pick(&mut self.rng, &[300, 1200, 2500]));
            let kinds = [
                &[Kind::Kill, Kind::PowerCut, Kind::Pause].repeat(3)[..],
                &[
                    Kind::EmptyFolder,
                    Kind::OlderFolder,
                    Kind::OlderFolder,
                    Kind::Shutdown,
                    Kind::Lag,
                ],
                &[Kind::Isolation, Kind::Cut(other), Kind::Firewall, Kind::Drop(other), slow],
                &[Kind::Disk(DiskFault::Full), Kind::Disk(DiskFault::Hangs)],
                &[PLANNED, PLANNED, Kind::Failover(FailoverKind::Force)],
            ];
            let loses_folder = |kind: Kind| [Kind::EmptyFolder, Kind::OlderFolder].contains(&kind);
            let mut kind = pick(&mut self.rng, &kinds.concat());
            if loses_folder(kind) && plan.iter().any(|fault| loses_folder(fault.kind)) {
                kind = Kind::Kill;
            }
            let is_for_primary = self.rng.below(2) == 0 && !matches!(kind, Kind::Failover(_));
            let ms = self.span(&[1, 10, 20, 40, 70, 120, 500]);
            plan.push(Fault { at, kind, machine: (!is_for_primary).then_some(one), ms });
            // The same fault strikes all machines, or they all crash beside it.
            let spread = match kind {
                Kind::Kill | Kind::PowerCut | Kind::SlowDisk(_) | Kind::Disk(_) | Kind::Lag => kind,
                _ => Kind::Kill,
            };
            if self.rng.below(4) == 0 {
                for machine in self.members().collect::<Vec<_>>() {
                    let (at, ms) = (at + self.span(&[0, 0, 3]), self.span(&[5, 10, 30, 30, 140]));
                    plan.push(Fault { at, kind: spread, machine: Some(machine), ms });
                }
            }
            at += self.span(&[0, 1, 7, 12, 20, 35, 60]);
        }
        // Without keepers, further faults can leave an empty node's shard to an operator, while another shard takes that node.
        if self.setup.mode == Mode::Votes && plan.len() > 1 {
            let emptied = plan.iter_mut().filter(|fault| fault.kind == Kind::EmptyFolder);
            emptied.for_each(|fault| fault.kind = Kind::LostData);
        }
        plan
    }

    /// Promise 3: faults that must lose no acknowledged write.
    fn play_without_loss(&mut self, images: &[Files], scene: Option<u64>) -> Result<(), String> {
        let (primary, replicas) = self.first_shard();
        let (replica, ms) = (pick(&mut self.rng, &replicas), self.span(&[1, 10, 25, 120, 500]));
        let fault = |at, kind, machine, ms| Fault { at, kind, machine: Some(machine), ms };
        let fsync_ms = pick(&mut self.rng, &[self.setup.fsync_ms, 300, 1200, 2500, 4000]);
        // A save that takes longer counts as failed.
        let fsync_ms = fsync_ms.min(self.machines[0].timers().hanging_save() - 500);
        // Without keepers, the three saves of a planned failover must fit into its pause, and those of an election into the
        // wait of a restarted primary.
        let save_ms_max = (self.setup.timeout / 3).min(1200);
        let fsync_ms =
            if self.setup.mode == Mode::Votes { fsync_ms.min(save_ms_max) } else { fsync_ms };
        let slow = |it| fault(0, Kind::SlowDisk(fsync_ms), it, 40 * fsync_ms);
        let slow: Vec<Fault> = self.members().map(slow).collect();
        let during_decision = self.rng.below(3 * fsync_ms.unsigned_abs() + 150).cast_signed();
        let scene = scene.unwrap_or_else(|| self.rng.below(7));
        let plan = match scene {
            0 => vec![fault(0, Kind::Kill, self.any_member(), ms)],
            1 => [slow, vec![fault(0, Kind::Kill, primary, ms)]].concat(),
            2 => vec![fault(0, Kind::Shutdown, primary, ms + 5000)],
            3 => vec![fault(
                0,
                Kind::Disk(pick(&mut self.rng, &[DiskFault::Full, DiskFault::Hangs])),
                primary,
                ms,
            )],
            4 => [slow, vec![fault(0, PLANNED, replica, 0)]].concat(),
            DYING_CANDIDATE => [
                slow,
                vec![
                    fault(0, PLANNED, replica, 0),
                    fault(during_decision, Kind::Kill, replica, ms),
                ],
            ]
            .concat(),
            // No replica has the last writes, and the primary starts again within the node timeout.
            _ => {
                let lags = replicas.iter().map(|it| fault(0, Kind::Lag, *it, 3050));
                lags.chain([fault(3000, Kind::Kill, primary, self.setup.timeout / 2)]).collect()
            }
        };
        // Without keepers, a former primary cannot compare its copy with that of a successor which has crashed at once.
        self.audit.is_lossless = self.setup.mode != Mode::Votes || scene != DYING_CANDIDATE;
        self.play(&plan, images)
    }

    /// A shard needs an operator only if its primary's files are gone, and no other member was in sync.
    pub fn promote_if_no_replica_may_lead(&mut self) -> Result<(), String> {
        for shard in 0..self.setup.shards {
            let members: Vec<usize> =
                self.members().filter(|it| self.machines[*it].shard == Some(shard)).collect();
            let serves = |world: &World| world.primary_of(shard).map(drop).ok_or(String::new());
            let patience = 12 * self.setup.timeout + 20_000;
            if !self.audit.has_lost_folder
                || members.iter().any(|it| self.audit.members[*it].may_lead)
            {
                continue;
            }
            let end = self.now + patience;
            while serves(self).is_err() && self.now < end {
                self.run(100)?;
            }
            let copy = |it: &usize| {
                let process = self.machines[*it].running();
                // A replica follows nobody once another node has taken the address of its primary.
                process.filter(|it| it.table.role != Role::Primary).map(|it| it.last.at)
            };
            if let Some(best) = members
                .into_iter()
                .max_by_key(copy)
                .filter(|it| copy(it).is_some() && serves(self).is_err())
            {
                self.audit.has_consent = true;
                self.insist(best, &Command::Failover(FailoverKind::Force))?;
            }
        }
        Ok(())
    }

    /// A machine dies, an operator replaces it, and later it boots again with its files or without.
    fn replace_a_machine(&mut self) -> Result<(), String> {
        let (primary, replicas) = self.first_shard();
        let old = pick(&mut self.rng, &[primary, primary, replicas[0]]);
        let (id, timeout, has_power) =
            (self.id_of(old), self.setup.timeout, self.rng.below(2) == 0);
        self.log(old, "== dies, and is replaced");
        self.stop(old, has_power);
        (self.machines[old].is_removed, self.audit.changed_at) = (true, self.now);
        self.run(5 * timeout)?;
        let primary = self.primary_of(0).ok_or("no replica has taken over")?;
        let new = self.add_machine(Some(0));
        self.start(new);
        self.run(100)?;
        self.insist(primary, &Command::Meet { host: host(new), port: 7000, bus_port: None })?;
        self.insist(new, &Command::Replicate(self.id_of(primary).to_string()))?;
        // `larder init` writes the new list of seeds.
        for machine in self.members().collect::<Vec<_>>() {
            let seeds = &mut self.machines[machine].settings.upkeep.seeds;
            seeds.iter_mut().filter(|it| it.host == host(old)).for_each(|it| it.host = host(new));
            let knows = |world: &World| {
                world.machines[machine].running().is_some_and(|it| it.table.node(id).is_some())
            };
            if knows(self) {
                // As the tool does, this accepts a node that has forgotten the old one by itself meanwhile.
                let result = self.insist(machine, &Command::Forget(id.to_string()));
                result.or_else(|error| if knows(self) { Err(error) } else { Ok(()) })?;
            }
        }
        self.await_healing()?;
        // Only a cluster with keepers remembers the address of a removed machine.
        if self.rng.below(3) == 0 && self.setup.mode != Mode::Votes {
            self.replace_files(old, Files::default());
        }
        self.start(old);
        self.run(self.setup.load_ms + 3 * timeout + 5000)?;
        let table = &self.machines[old].process.as_ref().expect("it runs").table;
        if table.state != ClusterState::Down(DownReason::Removed) && !table.is_removed() {
            return Err(format!("the removed node {old} is {:?}", table.state));
        }
        self.check_members()?;
        self.stop(old, false);
        Ok(())
    }

    /// Two of three machines lose power, an operator rescues the third, and the two boot again by themselves.
    fn rescue_a_survivor(&mut self) -> Result<(), String> {
        let (primary, replicas) = self.first_shard();
        let (survivor, timeout) =
            (pick(&mut self.rng, &[primary, replicas[0]]), self.setup.timeout);
        let others: Vec<usize> = self.members().filter(|it| *it != survivor).collect();
        let ids: Vec<String> = others.iter().map(|it| self.id_of(*it).to_string()).collect();
        self.log(survivor, "== survives alone, and is rescued");
        others.iter().for_each(|it| self.stop(*it, false));
        (self.audit.has_consent, self.audit.may_split, self.audit.changed_at) =
            (true, true, self.now);
        self.run(2 * timeout)?;
        self.waive_all();
        self.insist(survivor, &Command::AbandonKeepers)?;
        if survivor != primary {
            self.order(survivor, Command::Failover(FailoverKind::Takeover))?;
        }
        for id in ids.into_iter().filter(|_| flaws::has(Flaw::RescueForgetsSilentNodes)) {
            self.order(survivor, Command::Forget(id))?;
        }
        let serves = |world: &World| world.primary_of(0).map(drop).ok_or(String::new());
        self.run_until("the survivor serves", 3 * timeout, serves)?;
        self.run(1000)?;
        let rescued = self.audit.shards[0].last;
        let isolation = Fault {
            at: 0,
            kind: Kind::Isolation,
            machine: Some(survivor),
            ms: self.span(&[0, 0, 300]),
        };
        others.iter().for_each(|it| self.start(*it));
        self.play(&[isolation], &self.images())?;
        // They meet with the next attempt to connect.
        self.run(self.setup.load_ms + 1000 + 2 * timeout)?;
        if others
            .iter()
            .any(|it| self.machines[*it].running().is_some_and(|it| it.table.is_own(slot_of(0))))
        {
            return Err("the split has outlasted the meeting".to_owned());
        }
        self.await_healing()?;
        let is_kept = self.contains(self.audit.shards[0].last, rescued);
        is_kept.then_some(()).ok_or("the rescued node has lost".to_owned())
    }
}
