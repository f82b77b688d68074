//! What goes wrong in a run, and what operators do meanwhile. Each run has only some kinds of faults, so that rare combinations
//! of them are frequent in some runs.

use super::machine::{Data, TIMEOUT_MS};
use super::world::{Event, PACE_MS, Path, World};
use crate::node_id::NodeId;
use crate::roster::{Candidate, Draft, Entry, Mode, Request, place_keepers};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The process is killed. A machine that syncs its writes loses the unsynced tail, and the others all since their last save.
    Crash,
    /// The same, and the data files are lost.
    Wipe,
    /// All machines crash, and start again at once.
    PowerCut,
    Shutdown,
    Pause,
    Isolation,
    ZoneCut,
    OneWayCut,
    StreamCut,
    SlowLink,
    SlowDisk,
    /// A node gets every message except new rosters.
    NoNews,
    /// An operator forces a failover.
    Force,
    /// The same while the primary is being cut off, so that it does not learn of it.
    Depose,
    Move,
    /// Several nodes want other keepers at once.
    Contention,
    /// An operator switches no-loss mode or the keepers on or off.
    Switch,
}

pub const FAULTS: [Fault; 17] = [
    Fault::Crash,
    Fault::Wipe,
    Fault::PowerCut,
    Fault::Shutdown,
    Fault::Pause,
    Fault::Isolation,
    Fault::ZoneCut,
    Fault::OneWayCut,
    Fault::StreamCut,
    Fault::SlowLink,
    Fault::SlowDisk,
    Fault::NoNews,
    Fault::Force,
    Fault::Depose,
    Fault::Move,
    Fault::Contention,
    Fault::Switch,
];

impl World {
    /// Begins a fault at a random node. A node that is down is started again by the caller.
    pub fn inject(&mut self, fault: Fault) {
        let count = self.machines.len();
        let (node, other) = (self.rng.below_usize(count), self.rng.below_usize(count));
        let until = self.now + 20 + self.draw(2 * TIMEOUT_MS);
        if !self.is_running(node) {
            return;
        }
        let primary = self.process(node).primary;
        let primary = self.index_of(primary);
        self.log(node, || format!("{fault:?} (node {other}, until {until})"));
        match fault {
            Fault::Crash | Fault::Wipe | Fault::Shutdown => self.end_process(node, fault),
            Fault::PowerCut => {
                self.machines[node].disk_ms = 60;
                self.serve(50);
                (0..count).for_each(|node| self.stop(node, false));
                (0..count).for_each(|node| self.start(node));
            }
            Fault::Pause => self.machines[node].paused_until = until,
            Fault::Isolation => self.cut_off(until, |index, _| index == node),
            Fault::ZoneCut => self.cut_off(until, |_, zone| zone == node % 3),
            Fault::OneWayCut => self.paths[node][other].cut = until,
            Fault::StreamCut => self.paths[node][primary].stream_cut = until,
            Fault::SlowLink => self.paths[node][other].slow = until,
            Fault::SlowDisk => self.machines[node].disk_ms = 1 + self.rng.below(80),
            Fault::NoNews => self.paths.iter_mut().for_each(|to| to[primary].loses_rosters = until),
            Fault::Force => self.ask(node, Request::TakeOver { accept_loss: false }),
            Fault::Depose => self.depose(primary, node),
            Fault::Move if self.is_running(primary) => self.begin_move(primary),
            Fault::Move => {}
            Fault::Contention => self.contend(),
            Fault::Switch => self.switch(node),
        }
    }

    pub fn cut_off(&mut self, until: i64, is_inside: impl Fn(usize, usize) -> bool) {
        for (from, paths) in self.paths.iter_mut().enumerate() {
            for (to, path) in paths.iter_mut().enumerate() {
                if is_inside(from, self.machines[from].zone)
                    != is_inside(to, self.machines[to].zone)
                {
                    path.cut = until;
                }
            }
        }
    }

    /// Ends all trouble of the network and the disks.
    pub fn heal(&mut self) {
        self.paths.iter_mut().flatten().for_each(|path| *path = Path::default());
        (self.loss, self.delay_ms_max, self.hasty_moves) = (0, 3, 0);
        for node in 0..self.machines.len() {
            self.machines[node].disk_ms = 4;
            match &mut self.machines[node].process {
                Some(process) => process.request = None,
                None => self.start(node),
            }
        }
    }

    pub fn ask(&mut self, node: usize, request: Request) {
        if let Some(process) = &mut self.machines[node].process {
            process.request = Some(request);
            if !process.is_saving && self.is_running(node) {
                self.advance(node);
            }
        }
    }

    fn end_process(&mut self, node: usize, fault: Fault) {
        if fault == Fault::Shutdown && !self.process(node).is_saving {
            self.synced(node);
            let position = self.process(node).position();
            let disk = &mut self.machines[node].disk;
            disk.saved = disk.saved.take().map(|saved| saved.ended_at(position));
        }
        let refuses = self.rng.below(3) != 0;
        self.stop(node, refuses);
        if fault == Fault::Wipe {
            let disk = &mut self.machines[node].disk;
            (disk.data, disk.history) = (Data::default(), None);
        }
    }

    fn depose(&mut self, primary: usize, successor: usize) {
        self.only_read = Some(primary);
        self.serve(30);
        if self.rng.below(2) == 0 {
            // Late answers are still on their way when the cut begins.
            let until = self.now + 300;
            self.paths.iter_mut().for_each(|to| to[primary].slow = until);
            self.serve(300);
        }
        let until = self.now + 2 * TIMEOUT_MS;
        match self.rng.below(3) {
            0 => self.paths.iter_mut().for_each(|to| to[primary].loses_rosters = until),
            _ => self.cut_off(until, |index, _| index == primary),
        }
        // A firewall that rejects connections makes a running primary look dead at once.
        for node in (0..self.machines.len()).filter(|node| *node != primary) {
            (0..3).for_each(|nth| self.post(self.now + 4 * nth, node, Event::Refused(primary)));
        }
        self.serve(5);
        self.ask(successor, Request::TakeOver { accept_loss: false });
        self.pace_ms = 3;
        self.serve(500);
        (self.pace_ms, self.only_read) = (PACE_MS, None);
    }

    fn contend(&mut self) {
        for node in 0..self.machines.len() {
            let mut ids: Vec<NodeId> = self.machines.iter().map(|machine| machine.id).collect();
            let keepers =
                (0..3).map(|_| ids.swap_remove(self.rng.below_usize(ids.len()))).collect();
            self.ask(node, Request::Keepers(keepers));
            let pause = self.draw(8);
            self.serve(pause);
        }
    }

    fn switch(&mut self, node: usize) {
        let goes_back = self.rng.below(3) == 0;
        match self.process(node).agent.roster().map(|roster| roster.mode) {
            Some(Mode::NoLoss) => self.ask(node, Request::Mode(Mode::Keepers)),
            Some(Mode::Keepers) if goes_back => self.ask(node, Request::Mode(Mode::Off)),
            Some(Mode::Keepers | Mode::Off) | None => self.switch_on(node),
        }
    }

    /// Takes the next step towards no-loss mode.
    pub fn switch_on(&mut self, node: usize) {
        let agent = &self.process(node).agent;
        let Some(last) = agent.last_roster().cloned() else { return };
        if last.is_active() {
            return self.ask(node, Request::Mode(Mode::NoLoss));
        }
        let renamed =
            |old: &Entry| Entry::new(old.primary, old.primary, old.term, old.slots.clone());
        self.found(node, last.entries.iter().map(renamed).collect());
    }

    pub fn found(&mut self, node: usize, entries: Vec<Entry>) {
        let candidates = self.machines.iter().map(|machine| Candidate {
            id: machine.id,
            domain: ["a", "b", "c"][machine.zone],
            is_keeper: false,
            owns_slots: entries.iter().any(|entry| entry.primary == machine.id),
        });
        let keepers = place_keepers(&candidates.collect::<Vec<_>>()).unwrap();
        let ids = self.machines.iter().map(|machine| machine.id);
        let others = ids.filter(|id| *id != self.machines[node].id).collect();
        self.process(node).agent.found(Draft { entries, keepers, others, epoch: 0 });
    }
}
