//! Connects the scheduler's rules with the real locks, the memory budget and the workers' mailboxes.

use std::sync::atomic::Ordering;

use super::Node;
use super::worker_messages::WorkerMessage;
use crate::scheduler::queues::Resource;
use crate::scheduler::rules::{Conditions, Rules};
use crate::system::clock::Instant;

impl Node {
    /// Changes the scheduler's state, and wakes the requests whose turn has come. For those of the
    /// worker `own`, it returns the tokens instead.
    pub fn schedule<R>(
        &self,
        own: Option<usize>,
        change: impl FnOnce(&mut Rules, Conditions<'_>) -> R,
    ) -> (R, Vec<u64>) {
        let keyspace = &self.engine.keyspace;
        let is_locked = &|resource| match resource {
            Resource::Slot(db, slot) => keyspace.is_held_long(db, slot),
            Resource::Explorer => self.scripts.is_explorer_long.load(Ordering::Acquire),
            Resource::Thread | Resource::Exclusive | Resource::Departed(_) | Resource::Walk => {
                unreachable!("the rules keep track of {resource:?}")
            }
        };
        let room = if self.ledger.is_short() { 0 } else { self.ledger.part(8) };
        let mut rules = self.scheduler.rules();
        let result = change(&mut rules, Conditions { is_locked, room, now: Instant::now() });
        let woken = std::mem::take(&mut rules.woken);
        drop(rules);
        let mut tokens = Vec::new();
        for address in woken {
            if Some(address.worker) == own {
                tokens.push(address.token);
            } else if let Some(worker) = self.workers.get(address.worker) {
                worker.post(WorkerMessage::Wake(address.token));
                worker.mailbox.wake();
            }
        }
        (result, tokens)
    }

    /// Wakes the next request for every resource that is free.
    pub fn wake_waiters(&self) {
        self.schedule(None, Rules::advance_all);
    }
}
