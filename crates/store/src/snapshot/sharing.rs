//! Several threads can walk one snapshot. Each gets a [`Share`], which takes whole slots and shows their records and big
//! collections. The snapshot itself rests meanwhile. Afterwards it shows what only one thread can: flushed tables, and the last
//! records that writers have put aside.

use std::sync::Arc;

use super::{Item, Snapshot, Wants};
use crate::keyspace::Keyspace;

/// One thread's part of a snapshot's walk.
#[derive(Debug)]
pub struct Share(Snapshot);

impl Snapshot {
    /// Whether threads can share the rest of the walk at this point.
    pub fn can_be_shared(&self, keyspace: &Keyspace) -> bool {
        self.is_between_slots() && !self.unwalked.is_empty() && !self.has_flushed(keyspace)
    }

    /// A share for one thread. The snapshot must take no step until every share has [rejoined](Snapshot::rejoin) it.
    pub fn share(&self) -> Share {
        Share(Snapshot::in_lane(self.lane, Arc::clone(&self.unwalked), 0))
    }

    /// Takes back a share that is [between slots](Share::is_between_slots).
    pub fn rejoin(&mut self, Share(share): Share) {
        assert!(share.is_between_slots(), "a share finishes what it has begun");
        self.seen += share.seen;
    }

    fn is_between_slots(&self) -> bool {
        self.in_slot.is_none()
            && self.current.is_none()
            && self.waiting.is_empty()
            && self.showing.is_none()
            && self.cold.is_empty()
    }

    fn has_flushed(&self, keyspace: &Keyspace) -> bool {
        keyspace.snapshots().flushed.lock().get(self.lane).is_some_and(|it| !it.is_empty())
    }
}

impl Share {
    /// The number of keys that it has shown.
    pub fn seen(&self) -> usize {
        self.0.seen
    }

    /// As [`Snapshot::disturbs`].
    pub fn disturbs(&self) -> bool {
        self.0.disturbs
    }

    /// Whether it has finished all that it has begun, so that it may rest or end.
    pub fn is_between_slots(&self) -> bool {
        self.0.is_between_slots()
    }

    /// Whether there are slots for it to take. After a flush there are none: the snapshot must free that memory first, and can do so
    /// only when no share needs a collection in it.
    pub fn has_more(&self, keyspace: &Keyspace) -> bool {
        !self.0.unwalked.is_empty() && !self.0.has_flushed(keyspace)
    }

    /// As [`Snapshot::step_where`]. It takes another slot only if it is between slots.
    pub fn step(
        &mut self,
        keyspace: &Keyspace,
        budget: usize,
        wants: Wants<'_>,
        visit: &mut dyn FnMut(Item<'_>),
    ) {
        let walk = &mut self.0;
        if walk.step_begun(keyspace, budget, wants, visit) {
            return;
        }
        if walk.in_slot.is_none() && !walk.cold.is_empty() {
            walk.show_cold(budget, wants, visit);
        } else {
            walk.walk(keyspace, budget, visit);
        }
    }
}
