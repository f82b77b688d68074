//! Puts back the elements that were popped for clients which can no longer get them. If long work
//! holds the slot, the element waits in its queue, because the event loop must not.

use std::sync::Arc;

use larder_base::Slot;
use larder_commands::rules::Undo;

use crate::blocking::Waiter;
use crate::node::disk_wait;
use crate::pubsub::Address;
use crate::scheduler::Ticket;
use crate::scheduler::queues::{Position, Resource};
use crate::scheduler::rules::Work;
use crate::telemetry::stats::Stats;
use crate::worker::Worker;

/// The reply of a pop that is yet to be undone. A blocked client leaves at most one.
pub(super) struct Return {
    waiter: Arc<Waiter>,
    reply: Vec<u8>,
    position: Position,
    /// Delays the exclusive section, so that no snapshot, slot move or shutdown misses the element.
    ticket: Ticket,
}

impl Worker {
    /// Undoes the pop that has this reply.
    #[cold]
    pub(in crate::worker) fn return_element(
        &mut self,
        stats: &mut Stats,
        waiter: Arc<Waiter>,
        reply: &[u8],
    ) {
        let command = waiter.entry.command;
        if command.rules.undo == Undo::Nothing {
            return;
        }
        if self.held_slot(&waiter).is_none() {
            return self.put_back(stats, &waiter, reply);
        }
        let scheduler = &self.server.node.scheduler;
        let ticket = scheduler.enter(Work { client: 0, command: command.name, is_script: false });
        let position = scheduler.rules().next_position();
        self.try_return(stats, Return { waiter, reply: reply.to_vec(), position, ticket });
    }

    pub(super) fn try_return(&mut self, stats: &mut Stats, element: Return) {
        let position = element.position;
        let Some(slot) = self.held_slot(&element.waiter) else {
            self.put_back(stats, &element.waiter, &element.reply);
            drop(element.ticket);
            return self.schedule(|rules, conditions| {
                rules.leave(position, conditions);
                rules.advance_all(conditions);
            });
        };
        let address = Address { worker: self.number, token: self.postponed.next_token() };
        if !self.schedule(|rules, conditions| rules.wait(position, address, slot, None, conditions))
        {
            self.waits.wake(address.token);
        }
        self.postponed.returns.insert(address.token, element);
    }

    fn held_slot(&self, waiter: &Waiter) -> Option<Resource> {
        let keyspace = &self.server.node.engine.keyspace;
        let mut slots = waiter.keys.iter().map(|key| Slot::of_key(key).get());
        let slot = slots.find(|slot| keyspace.is_held_long(waiter.db, *slot))?;
        Some(Resource::Slot(waiter.db, slot))
    }

    fn put_back(&mut self, stats: &mut Stats, waiter: &Waiter, reply: &[u8]) {
        let (rng, ready) = (&mut self.rng, &mut self.ready);
        let _excused = disk_wait::allow();
        self.server.node.engine.give_back(waiter, reply, self.now, stats, rng, ready);
    }
}
