//! Clients, the journal that their writes go to, and the commit gate that holds their replies in no-loss mode. Clients send each
//! request to every node that would take it.

use super::journal::{Key, Write};
use super::pending::Reply;
use super::setup::Mode;
use super::world::World;
use crate::fence::Access;
use crate::roster::flaws::{self, Flaw};
use crate::roster::{Orders, Permit};

/// The time between two writes to a key, and between two reads.
const WRITE_MS: i64 = 50;
const READ_MS: i64 = 20;

impl World {
    /// Slots move only in the runs of no-loss mode. `sim::imports` moves them in the others.
    pub fn has_moves(&self) -> bool {
        self.setup.mode == Mode::NoLoss && self.setup.shards > 1
    }

    /// The keys that clients use on the nodes of a shard.
    pub fn keys_of(&self, shard: usize) -> impl Iterator<Item = Key> + use<> {
        [Key::Home(shard)].into_iter().chain(self.has_moves().then_some(Key::Moving))
    }

    pub fn serve_clients(&mut self, machine: usize) -> Result<(), String> {
        let this = &self.machines[machine];
        let Some(shard) = this.shard else { return Ok(()) };
        let writes = self.now % WRITE_MS == 0 && !this.gets_only_reads;
        if self.setup.mode != Mode::NoLoss {
            if writes && this.acknowledges(shard, self.now) {
                let write = self.write(machine, Key::Home(shard));
                self.check_write(machine, write)?;
            }
            return Ok(());
        }
        for key in self.keys_of(shard) {
            if self.now % READ_MS == 0 {
                self.request(machine, key, Access::Read);
            }
            if writes {
                self.request(machine, key, Access::Write);
            }
        }
        self.pass_gate(machine)
    }

    fn request(&mut self, machine: usize, key: Key, access: Access) {
        if !self.machines[machine].admits(key, access, self.now) {
            return;
        }
        let is_write = access == Access::Write;
        if is_write {
            self.write(machine, key);
        }
        let floor = self.audit.no_loss.confirmed(key);
        let began = self.now;
        let process = self.process_mut(machine);
        let is_gated = process.ledger.orders().is_gated;
        process.replies.push(Reply { key, is_write, last: process.last, floor, began, is_gated });
    }

    fn write(&mut self, machine: usize, key: Key) -> Write {
        self.append(machine, |record| record.setting(key, record.number))
    }

    /// Adds a record to a primary's journal. It is in the replicas' sockets at once, and in the AOF unless a replica has it.
    pub fn append(&mut self, machine: usize, change: impl FnOnce(Write) -> Write) -> Write {
        let shard = self.machines[machine].shard.expect("a witness has no journal");
        let write = change(self.process(machine).last.next(self.writes.len(), shard, self.now));
        self.writes.push(write);
        let is_sent = self.send_to_replicas(machine, write);
        let this = &mut self.machines[machine];
        let process = this.process.as_mut().expect("it runs");
        process.last = write;
        process.has_written = true;
        let has_aof =
            this.has_aof && this.disk_fault.is_none() && self.now >= process.rewrites_until;
        if has_aof && !(self.setup.batches && is_sent && !this.syncs) {
            this.files.aof = Some(process.aof());
        }
        // Without the gate, a reply leaves in this step, so the sync must take no time.
        if has_aof && this.syncs && !process.ledger.orders().is_gated {
            (this.synced.aof, process.fsync) = (this.files.aof, None);
        }
        write
    }

    /// Sends the replies that may leave.
    pub fn pass_gate(&mut self, machine: usize) -> Result<(), String> {
        if self.process(machine).replies.is_empty() {
            return Ok(());
        }
        let clock = self.machines[machine].clock(self.now);
        let synced = self.durable(machine).unwrap_or(0);
        let process = self.process_mut(machine);
        let orders = process.ledger.orders();
        let permit = Permit {
            replicated: process.ledger.watermark(),
            synced: orders.needs_disk.then_some(synced),
            lease: orders.lease,
        };
        let passes = |reply: &mut Reply| {
            let seen = reply.last.value(reply.key).offset;
            match reply.is_write {
                _ if !orders.is_gated => true,
                false if flaws::has(Flaw::ReadsSkipGate) => permit.passes(0, clock),
                false if flaws::has(Flaw::ReadsSkipLease) => seen <= permit.replicated,
                _ => permit.passes(seen, clock),
            }
        };
        let passed: Vec<Reply> = process.replies.extract_if(.., passes).collect();
        passed.into_iter().try_for_each(|reply| self.check_reply(machine, reply))
    }

    /// Executes `Action::Obey`.
    pub fn obey(&mut self, machine: usize, orders: Orders) {
        let process = self.process_mut(machine);
        let old = process.ledger.orders().clone();
        if old.failures != orders.failures {
            process.replies.clear();
        }
        process.ledger.obey(orders.clone());
        if old.followed_term != orders.followed_term {
            self.reconnect(machine);
        }
        if orders.term != old.term && orders.term != 0 {
            self.check_new_term(machine, orders.term);
        }
    }
}
