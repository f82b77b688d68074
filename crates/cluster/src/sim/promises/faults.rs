//! The faults of machines, disks and networks, and how a plan of them is played.

use super::machine::{DiskFault, Files};
use super::world::{STEP_MS, World};
use crate::membership::{Command, Event, FailoverKind, ShutdownStep};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Kill,
    PowerCut,
    /// A kill, and a start without files.
    EmptyFolder,
    /// A kill, and a start from the files of the round before.
    OlderFolder,
    /// An orderly shutdown, before which a primary hands over.
    Shutdown,
    Pause,
    Isolation,
    /// The machine cannot call this one, but can be called by it.
    Cut(usize),
    /// The machine can call no other.
    Firewall,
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
                self.begin(fault.kind, machine, &images[machine]);
                lasting.push((now + fault.ms, fault.kind, machine));
            }
            for (_, kind, machine) in &lasting {
                let process = self.machines[*machine].running();
                let has_handed_over =
                    |it: &super::machine::Process| it.is_ending && !it.core.is_handing_over();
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

    fn begin(&mut self, kind: Kind, machine: usize, image: &Files) {
        self.log(machine, &format!("== {kind:?} begins"));
        self.audit.changed_at = self.now;
        let (others, now) = (self.others(machine), self.now);
        match kind {
            Kind::Kill | Kind::PowerCut => self.stop(machine, kind == Kind::Kill),
            Kind::EmptyFolder => self.replace_files(machine, Files::default()),
            Kind::OlderFolder => {
                let roster = |files: &Files| {
                    let text = files.nodes_conf.as_deref()?.split_once(" roster ")?.1;
                    text.split_whitespace().next().map(str::to_owned)
                };
                // A node that has voted since the image forgets that vote.
                self.audit.has_forgotten_vote =
                    roster(image) != roster(&self.machines[machine].files);
                self.audit.members[machine].has_old_files = true;
                self.replace_files(machine, image.clone());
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
            Kind::Cut(other) => self.cuts.extend((other != machine).then_some((machine, other))),
            Kind::Firewall => self.cuts.extend(others.into_iter().map(|it| (machine, it))),
            Kind::Drop(other) => self.drops.extend((other != machine).then_some((machine, other))),
            Kind::Lag => self.machines[machine].lags = true,
            Kind::Disk(fault) => self.machines[machine].disk_fault = Some((fault, now)),
            Kind::SlowDisk(ms) => {
                self.machines[machine].fsync_ms = ms;
                self.audit.fsync_ms_max = self.audit.fsync_ms_max.max(ms);
            }
            Kind::Timeout(ms) => self.set_timeout(machine, ms),
            Kind::Failover(how) => {
                self.audit.has_consent |= how != FailoverKind::Coordinated;
                self.command(machine, Command::Failover(how));
            }
        }
    }

    fn end(&mut self, kind: Kind, machine: usize) {
        self.log(machine, &format!("== {kind:?} ends"));
        self.audit.changed_at = self.now;
        match kind {
            Kind::Kill | Kind::PowerCut | Kind::EmptyFolder | Kind::OlderFolder => {
                self.start(machine)
            }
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
            Kind::Cut(_) | Kind::Firewall => self.cuts.retain(|(from, _)| *from != machine),
            Kind::Lag => self.machines[machine].lags = false,
            Kind::Disk(_) => self.machines[machine].disk_fault = None,
            Kind::SlowDisk(_) => self.machines[machine].fsync_ms = self.setup.fsync_ms,
            Kind::Timeout(_) => self.set_timeout(machine, self.setup.timeout),
            Kind::Failover(_) => {}
        }
    }

    fn set_timeout(&mut self, machine: usize, ms: i64) {
        let this = &mut self.machines[machine];
        this.settings.node_timeout_ms = ms.unsigned_abs();
        let event = Event::Configure(Box::new(this.settings.clone()));
        self.tell(machine, Some(event));
    }

    fn shut_down(&mut self, machine: usize) {
        self.machines[machine].write_files(self.now, true);
        self.stop(machine, true);
        self.machines[machine].synced = self.machines[machine].files.clone();
    }

    pub fn replace_files(&mut self, machine: usize, files: Files) {
        self.stop(machine, true);
        (self.audit.members[machine].may_lead, self.audit.has_lost_folder) = (false, true);
        (self.machines[machine].files, self.machines[machine].synced) = (files.clone(), files);
    }
}
