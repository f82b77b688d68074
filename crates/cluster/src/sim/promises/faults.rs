//! The faults of machines, disks and networks, and how a plan of them is played.

use super::machine::{DiskFault, Files, Process};
use super::setup::{Mode, zone_name};
use super::world::{STEP_MS, World};
use crate::membership::{Command, Event, FailoverKind, Persistence, Settings, ShutdownStep};
use crate::replication::Position;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Kill,
    PowerCut,
    /// A kill, and a start without files.
    EmptyFolder,
    /// A kill, and a start from the files of the round before.
    OlderFolder,
    /// A kill, and a start with nodes.conf but without data.
    LostData,
    /// An orderly shutdown, before which a primary hands over.
    Shutdown,
    Pause,
    Isolation,
    /// The machines whose bits are set are cut off from the others.
    Partition(u64),
    /// A firewall resets the machine's connections and refuses new ones, so that it looks dead at once.
    Rejection,
    /// Packets of the bus need so many more milliseconds to reach it.
    SlowLinks(i64),
    /// It gets every message except new rosters. The agent must allow for the loss of any message.
    NoNews,
    /// The machine cannot call this one, but can be called by it.
    Cut(usize),
    /// The machine can call no other.
    Firewall,
    /// No other machine can call it.
    Deaf,
    /// One of its workers is stuck.
    Stuck,
    /// Its packets do not reach this one.
    Drop(usize),
    /// Its replication link carries nothing.
    Lag,
    Disk(DiskFault),
    /// Each sync takes so many milliseconds.
    SlowDisk(i64),
    Failover(FailoverKind),
    /// Its node timeout is so many milliseconds.
    Timeout(i64),
    /// It announces this zone.
    Zone(usize),
    /// Its clients do not write.
    OnlyReads,
    /// An operator moves the moving key's slot away from it.
    Move,
    /// An operator switches no-loss mode or the keepers on or off.
    Switch,
}

#[derive(Clone, Copy, Debug)]
pub struct Fault {
    pub at: i64,
    pub kind: Kind,
    /// `None` stands for the node that has last been the primary of the first shard.
    pub machine: Option<usize>,
    pub ms: i64,
}

impl World {
    /// Plays faults from now on, and returns when the last one has ended. `images` are the older folders.
    pub fn play(&mut self, plan: &[Fault], images: &[Files]) -> Result<(), String> {
        self.log(0, &format!("plays {plan:?}"));
        let (began, mut waiting) = (self.now, plan.to_vec());
        let (mut lasting, mut primary) = (Vec::<(i64, Kind, usize)>::new(), 0);
        while !waiting.is_empty() || !lasting.is_empty() {
            primary = self.primary_of(0).unwrap_or(primary);
            let now = self.now;
            for fault in waiting.extract_if(.., |it| began + it.at <= now).collect::<Vec<_>>() {
                let machine = fault.machine.unwrap_or(primary);
                if fault.kind == Kind::OlderFolder {
                    self.restore_folder(machine, &images[machine]);
                }
                self.begin(fault.kind, machine);
                lasting.push((now + fault.ms, fault.kind, machine));
            }
            for (_, kind, machine) in &lasting {
                let process = self.machines[*machine].running();
                let has_handed_over = |it: &Process| it.is_ending && !it.core.is_handing_over();
                if *kind == Kind::Shutdown && process.is_some_and(has_handed_over) {
                    self.shut_down(*machine);
                }
            }
            for (_, kind, machine) in lasting.extract_if(.., |it| it.0 <= now).collect::<Vec<_>>() {
                self.end(kind, machine);
            }
            self.run(STEP_MS)?;
        }
        Ok(())
    }

    fn others(&self, machine: usize) -> Vec<usize> {
        (0..self.machines.len()).filter(|it| *it != machine).collect()
    }

    /// The pairs of machines on different sides of a partition.
    fn pairs_across(&self, side: u64) -> Vec<(usize, usize)> {
        let count = self.machines.len();
        let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        pairs.filter(|(from, to)| (side >> from) & 1 != (side >> to) & 1).collect()
    }

    fn restore_folder(&mut self, machine: usize, image: &Files) {
        if self.setup.mode == Mode::Votes {
            // Only a roster corrects the roles in an old nodes.conf.
            let files = Files { aof: image.aof, ..self.machines[machine].files.clone() };
            self.audit.members[machine].has_old_files = true;
            return self.replace_files(machine, files);
        }
        let roster = |files: &Files| {
            let text = files.nodes_conf.as_deref()?.split_once(" roster ")?.1;
            text.split_whitespace().next().map(str::to_owned)
        };
        // A node that has voted since the image forgets that vote.
        self.audit.has_forgotten_vote = roster(image) != roster(&self.machines[machine].files);
        self.audit.members[machine].has_old_files = true;
        self.replace_files(machine, image.clone());
    }

    /// Only [`World::play`] knows the older folders.
    pub fn begin(&mut self, kind: Kind, machine: usize) {
        self.log(machine, &format!("== {kind:?} begins"));
        self.audit.changed_at = self.now;
        let (others, now) = (self.others(machine), self.now);
        match kind {
            Kind::Kill | Kind::PowerCut => self.stop(machine, kind == Kind::Kill),
            Kind::EmptyFolder => self.replace_files(machine, Files::default()),
            Kind::OlderFolder => {}
            Kind::LostData => {
                // Only in no-loss mode does a node know that it has had data.
                self.audit.members[machine].has_old_files |= self.setup.mode != Mode::NoLoss;
                let files = Files { aof: None, ..self.machines[machine].synced.clone() };
                self.replace_files(machine, files);
            }
            Kind::Shutdown if self.machines[machine].running().is_some() => {
                self.tell(machine, Some(Event::Shutdown(ShutdownStep::HandOver)));
                self.machines[machine].process.as_mut().expect("it runs").is_ending = true;
            }
            Kind::Shutdown => {}
            Kind::Pause => {
                self.machines[machine].is_frozen = self.machines[machine].process.is_some()
            }
            Kind::Isolation => {
                self.drops.extend(others.into_iter().flat_map(|it| [(machine, it), (it, machine)]))
            }
            Kind::Partition(side) => self.drops.extend(self.pairs_across(side)),
            Kind::Rejection => self.machines[machine].rejects = true,
            Kind::NoNews => self.machines[machine].misses_rosters = true,
            Kind::SlowLinks(ms) => self.machines[machine].extra_delay_ms = ms,
            Kind::Cut(other) => self.cuts.extend((other != machine).then_some((machine, other))),
            Kind::Firewall => self.cuts.extend(others.into_iter().map(|it| (machine, it))),
            Kind::Deaf => self.cuts.extend(others.into_iter().map(|it| (it, machine))),
            Kind::Stuck => _ = self.machines[machine].stuck_since.get_or_insert(now),
            Kind::Drop(other) => self.drops.extend((other != machine).then_some((machine, other))),
            Kind::Lag => self.machines[machine].lags = true,
            Kind::Disk(fault) => self.machines[machine].disk_fault = Some((fault, now)),
            Kind::SlowDisk(ms) => {
                self.machines[machine].fsync_ms = ms;
                self.audit.fsync_ms_max = self.audit.fsync_ms_max.max(ms);
            }
            Kind::Timeout(ms) => {
                self.configure(machine, |it| it.node_timeout_ms = ms.unsigned_abs())
            }
            Kind::Zone(zone) => self.configure(machine, |it| it.zone = zone_name(zone)),
            Kind::OnlyReads => self.machines[machine].gets_only_reads = true,
            Kind::Move => self.begin_move(machine),
            Kind::Switch => {
                let command = self.draw_switch(machine);
                self.command(machine, command);
            }
            Kind::Failover(how) => {
                let is_forced = how != FailoverKind::Coordinated;
                self.audit.has_consent |= is_forced;
                // Only keepers wait for the end of the old primary's lease.
                self.audit.may_split |= is_forced && self.setup.mode == Mode::Votes;
                self.command(machine, Command::Failover(how));
            }
        }
    }

    pub fn end(&mut self, kind: Kind, machine: usize) {
        self.log(machine, &format!("== {kind:?} ends"));
        self.audit.changed_at = self.now;
        match kind {
            Kind::Kill
            | Kind::PowerCut
            | Kind::EmptyFolder
            | Kind::OlderFolder
            | Kind::LostData => self.start(machine),
            Kind::Shutdown => {
                if self.machines[machine].process.as_ref().is_some_and(|it| it.is_ending) {
                    self.shut_down(machine);
                }
                self.start(machine);
            }
            Kind::Pause => self.machines[machine].is_frozen = false,
            Kind::Isolation | Kind::Drop(_) => {
                self.drops.retain(|(from, to)| ![*from, *to].contains(&machine))
            }
            Kind::Partition(side) => {
                let pairs = self.pairs_across(side);
                self.drops.retain(|pair| !pairs.contains(pair));
            }
            Kind::Rejection => self.machines[machine].rejects = false,
            Kind::NoNews => self.machines[machine].misses_rosters = false,
            Kind::SlowLinks(_) => self.machines[machine].extra_delay_ms = 0,
            Kind::Cut(_) | Kind::Firewall => self.cuts.retain(|(from, _)| *from != machine),
            Kind::Deaf => self.cuts.retain(|(_, to)| *to != machine),
            Kind::Stuck => self.machines[machine].stuck_since = None,
            Kind::Lag => self.machines[machine].lags = false,
            Kind::Disk(_) => self.machines[machine].disk_fault = None,
            Kind::SlowDisk(_) => self.machines[machine].fsync_ms = self.setup.fsync_ms,
            Kind::Timeout(_) => {
                let ms = self.setup.timeout.unsigned_abs();
                self.configure(machine, |it| it.node_timeout_ms = ms);
            }
            Kind::Zone(_) => {
                let zone = zone_name(self.setup.zone_of(machine));
                self.configure(machine, |it| it.zone = zone);
            }
            Kind::OnlyReads => self.machines[machine].gets_only_reads = false,
            Kind::Failover(_) | Kind::Move | Kind::Switch => {}
        }
    }

    pub fn configure(&mut self, machine: usize, change: impl FnOnce(&mut Settings)) {
        let this = &mut self.machines[machine];
        change(&mut this.settings);
        let event = Event::Configure(Box::new(this.settings.clone()));
        self.tell(machine, Some(event));
    }

    fn shut_down(&mut self, machine: usize) {
        let this = &mut self.machines[machine];
        this.write_files(self.now, true);
        let saves = |it: &&Process| {
            this.disk_fault.is_none()
                && this.persistence != Persistence::None
                && it.save.is_none()
                && (!this.has_aof || self.now >= it.rewrites_until)
        };
        if let Some(process) = this.running().filter(saves) {
            let aof = process.aof();
            let note = process
                .core
                .render_orderly_end(Position { id: aof.history, offset: aof.last.offset() });
            this.files.aof = Some(aof);
            this.files.nodes_conf = note.or(this.files.nodes_conf.take());
        }
        self.stop(machine, true);
        self.machines[machine].synced = self.machines[machine].files.clone();
    }

    pub fn replace_files(&mut self, machine: usize, files: Files) {
        self.stop(machine, true);
        (self.audit.members[machine].may_lead, self.audit.has_lost_folder) = (false, true);
        (self.machines[machine].files, self.machines[machine].synced) = (files.clone(), files);
        for replica in 0..self.machines.len() {
            self.audit.members[replica].may_lead &= self.has_witnesses(replica, machine);
        }
    }

    /// Whether a majority of the keepers can still vouch for a replica. The machine `lost` has forgotten that it was in sync, and
    /// one that has been down for all that time never knew. No keeper vouches for a replica that has long lacked a write.
    fn has_witnesses(&self, replica: usize, lost: usize) -> bool {
        let this = &self.machines[replica];
        let Some((process, shard)) = this.running().zip(this.shard) else { return true };
        let last = self.audit.shards[shard].last;
        if process.last != last && self.now - last.at > this.timers().out_of_sync() {
            return false;
        }
        let roster = process.core.roster_status();
        let Some((roster, since)) = roster.zip(self.audit.members[replica].in_sync_since) else {
            return true;
        };
        let is_absent = |it: &usize| *it != lost && self.audit.members[*it].ran_at < since;
        let absent = self.members().filter(is_absent).count();
        absent == 0 || 2 * (absent + 1) < roster.keepers.len()
    }
}
