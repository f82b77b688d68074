//! What caches do under the third rules: they drop the tombstones of evictions, and invalidate by pattern.

use larder_base::time::Millis;

use super::server::{BOARD, COUNTER, PAGE, SESSION, Server, slot_of};
use super::workload::CACHED;
use super::world::{MARGIN_MS, World};
use crate::link::{LinkError, Message};
use crate::rules::Rules;
use crate::{Invalidations, Kind, Mark, Recall, Selector, Stamp, State};

impl World {
    pub fn use_caches(&mut self) {
        let members = self.members();
        let at = members[self.rng.below_usize(members.len())];
        if self.servers[at].rules == Rules::Third && self.chance(12) {
            self.invalidate_all(at);
        }
        if self.servers[at].is_volatile {
            self.write_page();
        }
        for at in members {
            if self.servers[at].rules == Rules::Third && self.chance(3) {
                self.servers[at].drop_tombstones();
            }
        }
    }

    fn write_page(&mut self) {
        let (at, has_ttl) = (self.random_owner(PAGE), self.chance(2));
        let server = &mut self.servers[at];
        if server.rules < Rules::Third {
            return;
        }
        let before = server.data.states.get(PAGE).cloned().unwrap_or_default();
        let stamp = server.stamp(before.head.made);
        let delta = if before.head.due_at().is_some() {
            State::expiry(stamp, &before.head)
        } else {
            server.overwritten.extend(before.cells.values().map(|cell| cell.stamp));
            let value = [(Vec::new(), Some(b"1".to_vec()))];
            let mut delta = State::writing(stamp, Kind::String, value)
                .replacing(has_ttl.then_some(Millis::MAX));
            delta.head.exposed = server.recall(PAGE).exposed(&before.head);
            delta
        };
        self.commit(at, PAGE, delta, None);
    }

    fn invalidate_all(&mut self, at: usize) {
        self.log(format_args!("server {at} invalidates by pattern"));
        let server = &mut self.servers[at];
        let name = (server.settings.own().unwrap().id, Selector::Pattern(b"i*".to_vec()));
        let entry = server.data.log.entry(name, &server.owned, |above| server.stamp(above));
        server.run_invalidations(&entry).unwrap();
        let mut message = Vec::new();
        Message::Invalidate(entry).encode(&mut message);
        server.journal.push((Vec::new(), message));
        // Right after a failover, a lost invalidation with a higher stamp can hide this one.
        if self.now.since(server.lost_at) > 2000 {
            let own = CACHED.into_iter().filter(|key| server.owned.get(slot_of(key)));
            server.data.invalidated.extend(own.map(|key| (key.to_vec(), self.now)));
        }
    }
}

impl Server {
    /// Under a volatile policy, the counter and the board are safe only because they have no TTL.
    fn is_kept(&self, key: &[u8]) -> bool {
        match self.is_volatile {
            true => ![PAGE, COUNTER, BOARD].contains(&key),
            false => [SESSION, COUNTER, BOARD].contains(&key) || CACHED.contains(&key),
        }
    }

    fn recall(&self, key: &[u8]) -> Recall {
        Recall {
            own: self.settings.own().unwrap().id,
            began: Stamp::at(self.run.1.time().saturating_add(MARGIN_MS.into())),
            mark: self.mark(key),
        }
    }

    fn drop_tombstones(&mut self) {
        let states = self.data.states.iter();
        let tombstones = states.filter(|(key, it)| it.head.is_eviction() && !self.is_kept(key));
        let tombstones: Vec<_> = tombstones.map(|(key, it)| (key.clone(), it.head)).collect();
        let Some(floor) = tombstones.iter().map(|(_, head)| head.floor).max() else { return };
        self.data.marks = self.data.marks.zip(&self.owned, |mark, is_owned| match is_owned {
            true => Mark { evicted: mark.evicted.raised_to(floor, !self.is_volatile), ..mark },
            false => mark,
        });
        self.observe_marks();
        for (key, head) in tombstones {
            if self.recall(&key).covers(&head) {
                self.data.states.remove(&key);
            }
        }
    }

    /// Whether an incoming state is a tombstone that would be dropped at once.
    pub fn ignores(&self, key: &[u8], incoming: &State) -> bool {
        !self.is_kept(key)
            && !self.data.states.contains_key(key)
            && self.recall(key).covers(&incoming.head)
    }

    pub fn answer(&mut self, key: &[u8], incoming: &State) -> Result<(), LinkError> {
        let local = self.data.states.get(key).cloned().unwrap_or_default();
        let floor = self.recall(key).answer(&local, incoming).filter(|_| !self.is_kept(key));
        let Some(floor) = floor else { return Ok(()) };
        if [COUNTER, BOARD].contains(&key) && !self.may_lose_data {
            return Err(LinkError::new("the peer sent a key without a TTL, and it is evicted"));
        }
        let delta = State::eviction(self.stamp(local.head.made.max(incoming.head.made)), floor);
        self.record(key, &delta);
        self.reactions.push((key.to_vec(), delta));
        Ok(())
    }

    pub fn run_invalidations(&mut self, entries: &Invalidations) -> Result<(), LinkError> {
        for key in CACHED {
            let slot = slot_of(key);
            let stamp = entries.within(&crate::Slots::of_ranges([slot..=slot])).newest();
            if stamp != Stamp::NONE {
                self.data.cached.remove(key);
                if !self.swept.insert((slot, stamp)) && !self.may_lose_data {
                    return Err(LinkError::new("the peer sent an invalidation, and it ran twice"));
                }
            }
        }
        self.data.log.merge(entries);
        Ok(())
    }
}
