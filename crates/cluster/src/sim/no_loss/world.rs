//! The network, the order of events, and how a process drives its agent.

use std::collections::BTreeMap;
use std::sync::Arc;

use larder_base::Rng;

use super::machine::{Disk, Machine, Process, SLOTS, TIMEOUT_MS};
use crate::SlotSet;
use crate::node_id::NodeId;
use crate::replication::{Offset, Position, ReplicationHistory, ReplicationId};
use crate::roster::{Agent, Message, Mode, Objection, Output, Roster, Stamp};
use crate::slot_import::SlotImport;

const TICK_MS: i64 = 100;
/// The usual time between two requests of clients.
pub const PACE_MS: i64 = 12;

/// Something that happens to a process.
#[derive(Clone, Debug)]
pub enum Event {
    Tick,
    /// The disk has taken the agent's state.
    Saved,
    /// The disk has synced the journal.
    Synced,
    /// From an agent; without a message it is a heartbeat.
    Bus(usize, Stamp, Option<Message>),
    Refused(usize),
    /// Bytes on a replication link; none mean that it is closed.
    Stream(usize, u64, Vec<u8>),
    /// The steps of a slot move: the value of the slot, its confirmation, and the source's grant.
    Keys(usize, SlotImport, u32),
    Prepared(NodeId),
    Granted(NodeId),
}

/// How the network treats what one node sends to another. Each field is the moment at which that trouble ends.
#[derive(Clone, Copy, Debug, Default)]
pub struct Path {
    pub cut: i64,
    pub slow: i64,
    pub stream_cut: i64,
    pub loses_rosters: i64,
}

pub struct World {
    pub now: i64,
    pub rng: Rng,
    pub machines: Vec<Machine>,
    pub paths: Vec<Vec<Path>>,
    pub pace_ms: i64,
    /// A node whose clients only read. A write that cannot be confirmed would hold back the reads behind it.
    pub only_read: Option<usize>,
    pub delay_ms_max: u64,
    /// Thousandths of the messages that are lost, and as many are doubled.
    pub loss: u64,
    /// How often a new primary is told to move a slot at once, in thousandths.
    pub hasty_moves: u64,
    /// The nodes whose disks have lost synced writes.
    pub shortened: Vec<usize>,
    pub print: bool,
    pub violation: Option<String>,
    /// Every roster that was chosen, and the process that has led in each term.
    pub rosters: BTreeMap<u64, Arc<Roster>>,
    leaders: BTreeMap<u64, u64>,
    /// For each write, the value that it replaced.
    pub previous: Vec<u32>,
    /// For each slot, the last value that was acknowledged or shown.
    pub safe: [u32; SLOTS],
    /// Terms below this one are from before the promise began, or before an operator accepted a loss.
    pub promised_from: [u64; SLOTS],
    /// For each slot, when the last write began that was acknowledged in no-loss mode.
    pub written_at: [i64; SLOTS],
    pub acknowledged: u64,
    queue: BTreeMap<(i64, u64), (usize, u64, Event)>,
    serial: u64,
}

impl World {
    pub fn new(rng: Rng, machines: Vec<Machine>, print: bool) -> World {
        World {
            now: 0,
            rng,
            paths: vec![vec![Path::default(); machines.len()]; machines.len()],
            machines,
            pace_ms: PACE_MS,
            only_read: None,
            delay_ms_max: 3,
            loss: 0,
            hasty_moves: 0,
            shortened: Vec::new(),
            print,
            violation: None,
            rosters: BTreeMap::new(),
            leaders: BTreeMap::new(),
            previous: vec![0],
            safe: [0; SLOTS],
            promised_from: [u64::MAX; SLOTS],
            written_at: [-1; SLOTS],
            acknowledged: 0,
            queue: BTreeMap::new(),
            serial: 0,
        }
    }

    pub fn log(&self, node: usize, line: impl FnOnce() -> String) {
        if self.print {
            let id = &self.machines[node].id.as_str()[..4];
            println!("{:>6} ms  node {node} {id}  {}", self.now, line());
        }
    }

    pub fn violate(&mut self, what: String) {
        self.violation.get_or_insert(format!("at {} ms: {what}", self.now));
    }

    pub fn draw(&mut self, below: i64) -> i64 {
        self.rng.below(below.cast_unsigned()).cast_signed()
    }

    pub fn index_of(&self, id: NodeId) -> usize {
        self.machines.iter().position(|machine| machine.id == id).expect("a node of this world")
    }

    pub fn process(&mut self, node: usize) -> &mut Process {
        self.machines[node].process.as_mut().expect("the process runs")
    }

    pub fn is_running(&self, node: usize) -> bool {
        self.machines[node].process.is_some() && self.machines[node].paused_until <= self.now
    }

    pub fn newest(&self) -> Option<&Arc<Roster>> {
        self.rosters.values().next_back()
    }

    pub fn fresh_history(&mut self) -> ReplicationId {
        ReplicationId::from_bits(std::array::from_fn(|_| self.rng.next_u64().to_le_bytes()[0]))
    }

    pub fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Schedules an event for the present process of a node.
    pub fn post(&mut self, at: i64, node: usize, event: Event) {
        if let Some(process) = self.machines[node].process.as_ref().map(|process| process.number) {
            let serial = self.next_serial();
            self.queue.insert((at, serial), (node, process, event));
        }
    }

    pub fn delay(&mut self, from: usize, to: usize) -> i64 {
        let slow = if self.paths[from][to].slow > self.now { 150 } else { 0 };
        1 + slow + self.rng.below(self.delay_ms_max).cast_signed()
    }

    /// Sends something that may be lost, doubled or overtaken.
    pub fn send(&mut self, from: usize, to: usize, event: Event) {
        let path = self.paths[from][to];
        let is_roster = matches!(event, Event::Bus(_, _, Some(Message::Chosen(_))));
        if path.cut > self.now || is_roster && path.loses_rosters > self.now {
            return;
        }
        let at = self.now + self.delay(from, to);
        if self.machines[to].process.is_none() && self.machines[to].refuses {
            return self.post(at, from, Event::Refused(to));
        }
        let chance = self.rng.below(1000);
        if (self.loss..2 * self.loss).contains(&chance) {
            let late = at + self.draw(200);
            self.post(late, to, event.clone());
        }
        if chance >= self.loss {
            self.post(at, to, event);
        }
    }

    pub fn start(&mut self, node: usize) {
        self.log(node, || "starts".to_owned());
        let (seed, number, fresh) = (self.rng.next_u64(), self.next_serial(), self.fresh_history());
        let machine = &mut self.machines[node];
        let (disk, facts) = (&machine.disk, machine.facts(self.now));
        let loaded = disk.history.map(|id| Position { id, offset: Offset(disk.data.end()) });
        let mut history = ReplicationHistory::new(disk.history.unwrap_or(fresh));
        if facts.primary == machine.id {
            history.promote(fresh, Offset(disk.data.end()));
        }
        let mut agent = Agent::new(machine.id, disk.saved.clone(), loaded, facts, seed);
        disk.imports.iter().for_each(|about| agent.inherit_import(about.clone()));
        machine.process = Some(Process::new(number, agent, disk, history));
        self.advance(node);
        self.check_members();
    }

    /// Ends a process. Its peers notice, unless the whole machine is gone.
    pub fn stop(&mut self, node: usize, refuses: bool) {
        if refuses {
            self.close_links(node);
        }
        let machine = &mut self.machines[node];
        (machine.process, machine.refuses, machine.paused_until) = (None, refuses, 0);
    }

    pub fn run_until(&mut self, end: i64) {
        while let Some(first) = self.queue.first_entry().filter(|first| first.key().0 <= end) {
            self.now = self.now.max(first.key().0);
            let ((_, serial), (node, number, event)) = first.remove_entry();
            let machine = &self.machines[node];
            let Some(process) = machine.process.as_ref().filter(|one| one.number == number) else {
                continue;
            };
            let is_for_data = matches!(event, Event::Saved | Event::Synced | Event::Stream(..));
            if machine.paused_until > self.now {
                // The old serial number keeps the bytes of a stream in order.
                self.queue.insert((machine.paused_until, serial), (node, number, event));
            } else if process.is_saving && !is_for_data {
                if let Event::Bus(from, _, Some(message)) = &event
                    && let Some((echo, stamp)) =
                        process.agent.answer_while_unsaved(self.machines[*from].id, message)
                {
                    self.send(node, *from, Event::Bus(node, stamp, Some(echo)));
                } else {
                    self.post(self.now + 3, node, event);
                }
            } else {
                self.happen(node, event);
            }
        }
        self.now = end;
    }

    fn happen(&mut self, node: usize, event: Event) {
        match event {
            Event::Tick if self.process(node).tick_at > self.now => return,
            Event::Tick => self.tick(node),
            Event::Saved => {
                self.save(node);
                return self.obey(node);
            }
            Event::Synced if self.machines[node].aof_stalls_until > self.now => {
                return self.post(self.machines[node].aof_stalls_until, node, event);
            }
            Event::Synced => return self.synced(node),
            Event::Stream(from, number, bytes) => return self.stream(node, from, number, &bytes),
            Event::Bus(from, stamp, message) => self.hear(node, from, stamp, message),
            Event::Refused(by) => {
                let id = self.machines[by].id;
                self.process(node).agent.refused_by(id);
            }
            Event::Keys(from, about, value) => self.keys_came(node, from, about, value),
            Event::Prepared(name) => self.target_prepared(node, name),
            Event::Granted(name) => self.move_granted(node, name),
        }
        self.advance(node);
    }

    fn tick(&mut self, node: usize) {
        let clock = self.machines[node].clock(self.now);
        let process = self.process(node);
        process.tick_at = 0;
        if process.ledger.orders().is_gated {
            let report = process.ledger.report(process.data.end(), process.durable.unwrap_or(0));
            process.agent.take_report(clock, &report);
        }
        // One heartbeat to the primary would show a refused port; the others spread the roster.
        let (stamp, primary) = (process.agent.stamp(), process.primary);
        let other = self.rng.below_usize(self.machines.len());
        let to = if other == node { self.index_of(primary) } else { other };
        if to != node {
            self.send(node, to, Event::Bus(node, stamp, None));
        }
        self.tend_uplink(node);
        let Machine { has_aof, syncs, .. } = self.machines[node];
        if has_aof && !syncs && self.rng.below(10) == 0 {
            self.post(self.now + 1, node, Event::Synced);
        }
    }

    fn hear(&mut self, node: usize, from: usize, stamp: Stamp, message: Option<Message>) {
        let (clock, sender) = (self.machines[node].clock(self.now), self.machines[from].id);
        let process = self.process(node);
        let before = process.agent.stamp();
        match message {
            Some(Message::Bind { founding, .. }) => {
                let is_idle = process.imports.is_empty();
                process.agent.bind(sender, founding, is_idle.then_some(0).ok_or(Objection::Moving));
            }
            Some(message) => process.agent.receive(clock, sender, stamp, message),
            None => {}
        }
        let own = process.agent.stamp();
        if own != before {
            process.request = None;
        } else if let Some(update) = process.agent.update_for(stamp) {
            self.send(node, from, Event::Bus(node, own, Some(update)));
        }
    }

    pub fn advance(&mut self, node: usize) {
        let facts = self.machines[node].facts(self.now);
        let process = self.process(node);
        process.agent.advance(facts);
        let stamp = process.agent.stamp();
        for (to, request) in process.agent.early_requests() {
            self.send(node, self.index_of(to), Event::Bus(node, stamp, Some(request)));
        }
        let process = self.process(node);
        process.is_saving = process.agent.must_save();
        if !process.is_saving {
            return self.obey(node);
        }
        let at = self.now + 1 + self.rng.below(self.machines[node].disk_ms).cast_signed();
        self.post(at, node, Event::Saved);
    }

    pub fn save(&mut self, node: usize) {
        let Machine { disk, process: Some(process), .. } = &mut self.machines[node] else { return };
        process.is_saving = false;
        let requested = process.imports.iter().filter(|(_, is_requested)| *is_requested);
        *disk = Disk {
            saved: process.agent.saved().cloned(),
            primary: Some(process.agent.primary()),
            imports: requested.map(|(about, _)| about.clone()).collect(),
            ..std::mem::take(disk)
        };
        if let Some(roster) = process.agent.last_roster().cloned() {
            self.note_roster(node, roster);
        }
    }

    /// Does what the server's bus thread does once the state is saved.
    fn obey(&mut self, node: usize) {
        let (id, clock, now) =
            (self.machines[node].id, self.machines[node].clock(self.now), self.now);
        let process = self.process(node);
        let entry = process.agent.last_roster().and_then(|roster| roster.led_by(id));
        let serves = process.agent.primary() == id && !process.agent.is_unconfirmed();
        process.open = entry.filter(|_| serves).map_or(SlotSet::new(), |entry| entry.slots.clone());
        let frozen = process.agent.frozen_slots();
        if !frozen.is_empty() {
            process.open = process.open.difference(&frozen);
        }
        let wait =
            process.agent.next_step().map_or(TICK_MS, |at| at.since(clock).clamp(1, TICK_MS));
        if process.tick_at == 0 || process.tick_at > now + wait {
            process.tick_at = now + wait;
            self.post(now + wait, node, Event::Tick);
        }
        let begins_term = self.take_orders(node);
        self.take_role(node);
        self.review_imports(node);
        while let Some(output) = self.process(node).agent.poll() {
            let stamp = self.process(node).agent.stamp();
            match output {
                Output::Send(to, message) => {
                    self.send(node, self.index_of(to), Event::Bus(node, stamp, Some(message)));
                }
                Output::Broadcast(message) => {
                    for to in (0..self.machines.len()).filter(|to| *to != node) {
                        self.send(node, to, Event::Bus(node, stamp, Some(message.clone())));
                    }
                }
                Output::Log(line) => self.log(node, || line),
            }
        }
        if begins_term && self.rng.below(1000) < self.hasty_moves {
            self.begin_move(node);
        }
    }

    /// True if the process begins to lead.
    fn take_orders(&mut self, node: usize) -> bool {
        let process = self.process(node);
        let (old, new) = (process.ledger.orders(), process.agent.orders());
        if old == new {
            return false;
        }
        let (new, number) = (new.clone(), process.number);
        let (term, reconnects) = (new.term, old.followed_term != new.followed_term);
        let begins_term = term != old.term && term != 0;
        let begins_to_sync = new.needs_disk && !old.needs_disk;
        if old.failures != new.failures {
            process.waiting.clear();
        }
        process.ledger.obey(new);
        if begins_term && *self.leaders.entry(term).or_insert(number) != number {
            self.violate(format!("two processes lead in term {term}"));
        }
        if begins_to_sync {
            self.feed(node);
        }
        if reconnects {
            self.close_uplink(node);
        }
        self.pass_gate(node);
        begins_term
    }

    fn note_roster(&mut self, node: usize, roster: Arc<Roster>) {
        if let Some(known) = self.rosters.get(&roster.number) {
            if *known != roster {
                self.violate(format!("there are two rosters of number {}", roster.number));
            }
            return;
        }
        self.log(node, || self.describe(&roster));
        for slot in 0..SLOTS {
            if roster.mode != Mode::NoLoss {
                (self.safe[slot], self.promised_from[slot]) = (0, u64::MAX);
            } else if self.promised_from[slot] == u64::MAX {
                self.promised_from[slot] = roster.number;
            }
        }
        self.rosters.insert(roster.number, roster);
        self.check_members();
    }

    fn describe(&self, roster: &Roster) -> String {
        let entries = roster.entries.iter().map(|entry| {
            let members: Vec<_> = entry.members.iter().map(|one| self.index_of(one.node)).collect();
            let primary = self.index_of(entry.primary);
            format!("{primary} in term {} with {members:?} has {:?}", entry.term, entry.slots)
        });
        let keepers: Vec<usize> = roster.keepers.iter().map(|id| self.index_of(*id)).collect();
        let entries = entries.collect::<Vec<_>>().join("; ");
        format!("roster {}, {:?}, keepers {keepers:?}: {entries}", roster.number, roster.mode)
    }

    /// Runs with clients until `is_done`, for at most so many node timeouts.
    pub fn serve_until(&mut self, timeouts: i64, is_done: impl Fn(&mut World) -> bool) -> bool {
        let end = self.now + timeouts * TIMEOUT_MS;
        while !is_done(self) {
            if self.now >= end || self.violation.is_some() {
                return false;
            }
            self.serve(50);
        }
        true
    }
}
