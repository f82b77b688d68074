//! Clients, the commit gate, and the invariants about data. Each write is made on the value that it finds, so the writes of a
//! slot form a tree. All that clients were told must lie on one path of it.

use larder_base::Slot;

use super::machine::{GARBAGE, SLOTS, Waiting};
use super::world::World;
use crate::roster::Permit;
use crate::roster::flaws::{self, Flaw};

pub fn slot_at(index: usize) -> Slot {
    Slot::new(u16::try_from(index).unwrap()).unwrap()
}

impl World {
    /// Lets time pass while clients send each request to every node that would take it.
    pub fn serve(&mut self, ms: i64) {
        let end = self.now + ms;
        while self.now < end && self.violation.is_none() {
            let (slot, is_write) = (self.rng.below_usize(SLOTS), self.rng.below(2) == 0);
            for node in 0..self.machines.len() {
                if self.is_running(node) {
                    self.request(node, slot, is_write && self.only_read != Some(node));
                }
            }
            self.run_until(end.min(self.now + self.pace_ms));
        }
    }

    fn request(&mut self, node: usize, slot: usize, is_write: bool) {
        let (floor, began) = (self.safe[slot], self.now);
        let number = u32::try_from(self.previous.len()).unwrap();
        let process = self.process(node);
        let is_paused = process
            .export
            .as_ref()
            .is_some_and(|(about, _, until)| about.slots.contains(slot_at(slot)) && began < *until);
        // A refused request ends here, before it has an effect.
        if !process.open.contains(slot_at(slot)) || is_write && is_paused {
            return;
        }
        let found = process.data.values[slot];
        if is_write {
            process.record([u32::try_from(slot).unwrap(), found, number]);
        }
        let (value, seen) = (process.data.values[slot], process.slot_ends[slot]);
        let term = process.ledger.orders().term;
        process.waiting.push(Waiting { slot, is_write, value, seen, floor, term, began });
        if is_write {
            self.previous.push(found);
            self.feed(node);
        }
        self.pass_gate(node);
    }

    /// Sends the replies that may leave.
    pub fn pass_gate(&mut self, node: usize) {
        let clock = self.machines[node].clock(self.now);
        let process = self.process(node);
        if process.waiting.is_empty() {
            return;
        }
        let orders = process.ledger.orders();
        let permit = Permit {
            replicated: process.ledger.watermark(),
            synced: orders.needs_disk.then(|| process.durable.unwrap_or(0)),
            lease: orders.lease,
        };
        let passes = |reply: &mut Waiting| match reply.is_write {
            _ if !orders.is_gated => true,
            false if flaws::has(Flaw::ReadsSkipGate) => permit.passes(0, clock),
            false if flaws::has(Flaw::ReadsSkipLease) => reply.seen <= permit.replicated,
            _ => permit.passes(reply.seen, clock),
        };
        let passed: Vec<Waiting> = process.waiting.extract_if(.., passes).collect();
        passed.into_iter().for_each(|reply| self.answered(node, reply));
    }

    fn answered(&mut self, node: usize, reply: Waiting) {
        let Waiting { slot, value, floor, .. } = reply;
        if reply.term < self.promised_from[slot] {
            return;
        }
        if !self.includes(value, floor) {
            self.violate(format!("node {node} answers {reply:?}, which lacks an earlier write"));
        } else if self.includes(value, self.safe[slot]) {
            if std::mem::replace(&mut self.safe[slot], value) != value {
                self.check_members();
            }
        } else if !self.includes(self.safe[slot], value) {
            self.violate(format!("node {node} answers {reply:?}, which forks the history"));
        }
        if reply.is_write {
            self.acknowledged += 1;
            self.written_at[slot] = self.written_at[slot].max(reply.began);
        }
    }

    /// Whether `value` results from the write `earlier`.
    fn includes(&self, mut value: u32, earlier: u32) -> bool {
        while value > earlier && value != GARBAGE {
            value = self.previous[value as usize];
        }
        value == earlier || earlier == 0
    }

    /// Each living member of a slot's shard holds all that clients were told of the slot, unless its disk has lost some of that
    /// and it still knows that it must compare.
    pub fn check_members(&mut self) {
        let Some(roster) = self.newest().cloned() else { return };
        for entry in &roster.entries {
            for member in &entry.members {
                let node = self.index_of(member.node);
                let process = self.machines[node].process.as_ref();
                let Some(process) = process.filter(|one| one.agent.member() == *member) else {
                    continue;
                };
                if self.shortened.contains(&node) && process.agent.is_comparing() {
                    continue;
                }
                let lacks = |slot: &usize| {
                    entry.slots.contains(slot_at(*slot))
                        && !self.includes(process.data.values[*slot], self.safe[*slot])
                };
                if let Some(slot) = (0..SLOTS).find(lacks) {
                    let write = self.safe[slot];
                    self.violate(format!("member {node} lacks write {write} of slot {slot}"));
                }
            }
        }
    }
}
