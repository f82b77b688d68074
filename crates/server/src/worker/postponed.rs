//! Keys whose blocked clients can be served, but need a slot that another thread holds. Such a key
//! stands in the slot's queue like a request, so that long requests do not overtake its clients.

mod returns;

use std::collections::BTreeMap;

use larder_commands::Args;
use larder_engine::reporting::Ready;

use super::Worker;
use super::timers::backoff;
use crate::blocking::Waiter;
use crate::node::client_slots::WorkerState;
use crate::pubsub::Address;
use crate::request::Request;
use crate::scheduler::queues::{Position, Resource};
use crate::system::clock::Instant;

/// No connection has a token from here on.
const TOKENS: u64 = 1 << 63;

pub(super) fn is_token(token: u64) -> bool {
    token >= TOKENS
}

/// The keys that one worker has queued, by their tokens.
#[derive(Default)]
pub(super) struct Postponed {
    keys: BTreeMap<u64, Queued>,
    returns: BTreeMap<u64, returns::Return>,
    issued: u64,
}

impl Postponed {
    fn next_token(&mut self) -> u64 {
        self.issued += 1;
        TOKENS + self.issued
    }
}

struct Queued {
    ready: Ready,
    slot: u16,
    position: Position,
    since: Instant,
}

impl Queued {
    fn is_for(&self, ready: &Ready) -> bool {
        self.ready.db == ready.db && self.ready.key == ready.key
    }
}

impl Worker {
    /// Serves the clients of a key whose turn has come.
    pub(super) fn serve_postponed(&mut self, state: &mut WorkerState, token: u64) {
        if let Some(element) = self.postponed.returns.remove(&token) {
            return self.try_return(&mut state.stats, element);
        }
        let Some(queued) = self.postponed.keys.remove(&token) else { return };
        let ready = &mut vec![queued.ready.clone()];
        self.server.node.serve_ready(ready, self.now, &mut state.stats, &mut self.rng);
        self.requeue(Some(queued));
    }

    /// Queues the keys that any thread has failed to serve.
    #[inline]
    pub(super) fn queue_postponed(&mut self) {
        if self.server.node.engine.blocked.has_postponed() {
            self.requeue(None);
        }
    }

    /// The key that was just `tried` keeps its position if it is among them.
    #[cold]
    fn requeue(&mut self, mut tried: Option<Queued>) {
        for (ready, slot) in self.server.node.engine.blocked.take_postponed() {
            if self.postponed.keys.values().any(|it| it.slot == slot && it.is_for(&ready)) {
                continue;
            }
            let (position, since) = match tried.take_if(|it| it.is_for(&ready)) {
                Some(earlier) => (earlier.position, earlier.since),
                None => (self.server.node.scheduler.rules().next_position(), Instant::now()),
            };
            let address = Address { worker: self.number, token: self.postponed.next_token() };
            let resource = Resource::Slot(ready.db, slot);
            if !self.schedule(|rules, conditions| {
                rules.wait(position, address, resource, None, conditions)
            }) {
                self.waits.wake_after(address.token, backoff(since));
            }
            self.postponed.keys.insert(address.token, Queued { ready, slot, position, since });
        }
        if let Some(served) = tried {
            self.schedule(|rules, conditions| rules.leave(served.position, conditions));
        }
    }

    /// Whether a blocked client's element may have arrived, so that it must not time out yet.
    pub(super) fn is_postponed(&self, waiter: &Waiter) -> bool {
        let node = &self.server.node;
        if waiter.keys.is_empty() {
            return false;
        }
        let words: Vec<&[u8]> = waiter.args.iter().map(Vec::as_slice).collect();
        let request =
            Request::resolve(&node.engine.keyspace, waiter.entry, Args::new(&words), None);
        let rules = node.scheduler.rules();
        request.keys.iter().any(|key| {
            rules.queue(Resource::Slot(waiter.db, key.at.slot)).any(|it| is_token(it.token))
        })
    }
}
