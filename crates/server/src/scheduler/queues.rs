//! One queue for each resource, in the order of arrival. It does not know when a resource is free.
//!
//! A woken request keeps its position until it has run or waits again, and only then is the next one
//! woken. So a crowd of waiters costs one attempt each. A connection has at most one entry.

use std::collections::{BTreeMap, BTreeSet};

use larder_engine::pubsub::Address;
use larder_store::DbIndex;

/// Something for which requests queue up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// A locked slot.
    Slot(DbIndex, u16),
    /// The right of one script to lock undeclared keys.
    Explorer,
    /// A thread for long requests, and room for the result.
    Thread,
    /// The exclusive section.
    Exclusive,
    /// The remaining writes of the client with this ID, which has hung up.
    Departed(u64),
    /// The end of the request's own walk through the slots, during which it keeps its claims.
    Walk,
}

/// The rank of a request in the order of arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(u64);

pub(super) struct Waiter {
    pub address: Address,
    pub awaits: Resource,
    /// The queues that it stands in. It keeps its claim to each slot that it has waited for, because
    /// a request for several slots might otherwise never find them all free.
    claims: Vec<Resource>,
    /// The expected size of its result, if it is known to be long.
    pub bytes: Option<usize>,
    pub is_woken: bool,
}

impl Waiter {
    pub fn claimed_slots(&self) -> usize {
        self.claims.iter().filter(|it| matches!(it, Resource::Slot(..))).count()
    }
}

#[derive(Default)]
pub(super) struct Queues {
    waiters: BTreeMap<Position, Waiter>,
    queues: BTreeMap<Resource, BTreeSet<Position>>,
    arrivals: u64,
}

impl Queues {
    /// The position behind all present ones.
    pub fn next_position(&mut self) -> Position {
        self.arrivals += 1;
        Position(self.arrivals)
    }

    /// Lets a request wait for a resource. Returns the queues that have changed.
    pub fn enter(
        &mut self,
        position: Position,
        address: Address,
        awaits: Resource,
        bytes: Option<usize>,
    ) -> Vec<Resource> {
        let mut changed = self.leave(position);
        changed.retain(|it| *it != awaits);
        // What it waits for otherwise may itself need those slots.
        let keeps_slots = !matches!(awaits, Resource::Exclusive | Resource::Departed(_));
        let kept = changed.iter().filter(|it| keeps_slots && matches!(it, Resource::Slot(..)));
        let claims: Vec<Resource> = kept.copied().chain([awaits]).collect();
        for claim in &claims {
            self.queues.entry(*claim).or_default().insert(position);
        }
        self.waiters.insert(position, Waiter { address, awaits, claims, bytes, is_woken: false });
        changed.push(awaits);
        changed
    }

    /// Removes a request, if it is there. Returns the queues that it stood in.
    pub fn leave(&mut self, position: Position) -> Vec<Resource> {
        let claims = self.waiters.remove(&position).map_or_else(Vec::new, |it| it.claims);
        for claim in &claims {
            let Some(queue) = self.queues.get_mut(claim) else {
                unreachable!("a claim has its queue")
            };
            queue.remove(&position);
            if queue.is_empty() {
                self.queues.remove(claim);
            }
        }
        claims
    }

    /// Notes that a request's worker will try it again.
    pub fn wake(&mut self, position: Position) -> Address {
        let Some(waiter) = self.waiters.get_mut(&position) else {
            unreachable!("only a queued request is woken")
        };
        waiter.is_woken = true;
        waiter.address
    }

    /// The queue of a resource, the oldest request first.
    pub fn of(&self, resource: Resource) -> impl Iterator<Item = (Position, &Waiter)> {
        let positions = self.queues.get(&resource).into_iter().flatten();
        positions.filter_map(|position| Some((*position, self.waiters.get(position)?)))
    }

    /// The requests that are ahead of a position in that queue.
    pub fn before(&self, resource: Resource, position: Position) -> impl Iterator<Item = &Waiter> {
        self.of(resource).take_while(move |(other, _)| *other < position).map(|(_, it)| it)
    }

    pub fn get(&self, position: Position) -> Option<&Waiter> {
        self.waiters.get(&position)
    }

    pub fn resources(&self) -> Vec<Resource> {
        self.queues.keys().copied().collect()
    }

    pub fn waiters(&self) -> impl Iterator<Item = &Waiter> {
        self.waiters.values()
    }
}
