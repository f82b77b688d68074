//! What the links of one server share: which link may send for a slot, what each region has reported, and which slots are to
//! be compared again. The ledger is never saved. A server that restarts, changes its role or replaces its data starts a new one.
//!
//! Nothing settles during a comparison, or while two servers claim one region. In both cases a tombstone could be forgotten, or
//! a write be taken for dead, before it was delivered. Only one region at a time repairs a stale slot, because a second stale
//! region could bring back what the repair removed.

use std::collections::BTreeMap;

use larder_base::time::Millis;

use super::LinkError;
use crate::marks::{Evicted, Mark, Marks};
use crate::settings::Member;
use crate::slot_map::{SlotMap, Slots};
use crate::stamp::{RegionId, Stamp};
use crate::variant::Variant;

/// Another server of the same region may replace a link that has been silent for this long.
const TAKEOVER_MS: i64 = 2000;
/// After two servers claimed the same region, nothing settles for this long.
const CONTESTED_MS: i64 = 5000;

/// The link state of one server.
#[derive(Debug, Default)]
pub struct Ledger {
    incarnation: u64,
    owned: Slots,
    generation: u64,
    peers: BTreeMap<RegionId, Peer>,
    incoming: Vec<Incoming>,
    last_link: u64,
    contested_until: Millis,
}

#[derive(Debug, Default)]
struct Peer {
    /// The incarnation of the last sender for each slot; 0 if there was none.
    senders: SlotMap<u64>,
    heard: SlotMap<Heard>,
    /// The slots whose outgoing link is up and has nothing left to compare.
    delivered: Slots,
    recheck: Slots,
    /// The slots that the region has asked to have compared. That comparison asks for no further one.
    compare_back: Slots,
    /// Third regions may still deliver writes below these eviction marks of the region. Once they have, it compares back again.
    awaited: SlotMap<Stamp>,
    repaired_keys: u64,
}

/// The latest mark from a region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Heard {
    clock: Stamp,
    have: Stamp,
    /// When it arrived.
    at: Millis,
}

#[derive(Debug)]
struct Incoming {
    id: u64,
    region: RegionId,
    sender: u64,
    slots: Slots,
    last_input: Millis,
    /// The link repairs stale slots, so no other region may send for its slots.
    repairs: bool,
    has_marked: bool,
}

/// A moment at which every stamp that the server had issued was in its journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Beat {
    /// A stamp issued at that moment.
    pub clock: Stamp,
    /// The end of the journal.
    pub offset: u64,
    /// The `have` marks.
    pub have: SlotMap<Stamp>,
    /// The [`Ledger::generation`].
    pub generation: u64,
}

/// How far the exchange with one region is, over all slots that this server owns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerProgress {
    /// The slots for which no link from that region is open.
    pub unlinked_slots: usize,
    /// Whether every open link from that region has sent a mark, which it does after its comparison.
    pub is_streaming: bool,
    /// The time of the oldest of its latest marks, and when that mark arrived.
    pub heard: Option<(Millis, Millis)>,
    /// The keys that its comparisons have changed here.
    pub repaired_keys: u64,
}

impl Ledger {
    /// Starts again without links. `incarnation` is a random number other than 0.
    pub fn restart(&mut self, incarnation: u64, peers: impl Iterator<Item = RegionId>) {
        assert!(incarnation != 0, "0 stands for no sender, whose slots would resume uncompared");
        *self = Ledger {
            incarnation,
            generation: self.generation + 1,
            peers: peers.map(|id| (id, Peer::default())).collect(),
            last_link: self.last_link,
            ..Ledger::default()
        };
    }

    /// A number that changes whenever this server may have lost data.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// A number that changes whenever all links must end.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The slots that this server is the primary of.
    pub fn owned(&self) -> &Slots {
        &self.owned
    }

    /// Sets the owned slots. A change ends all links, which can then resume for the slots that stayed.
    pub fn set_owned(&mut self, owned: Slots) {
        if owned == self.owned {
            return;
        }
        let moved = owned.zip(&self.owned, |new, old| new != old);
        for peer in self.peers.values_mut() {
            peer.senders.set(&moved, 0);
            peer.heard.set(&moved, Heard::default());
            peer.recheck.set(&moved, true);
            peer.delivered = Slots::default();
        }
        self.incoming.clear();
        self.generation += 1;
        self.owned = owned;
    }

    /// The slots whose last link from a region came from this sender.
    pub fn known(&self, region: RegionId, sender: u64) -> Slots {
        let peer = self.peers.get(&region);
        peer.map(|peer| peer.senders.map(|known| known == sender)).unwrap_or_default()
    }

    /// Asks for these slots to be compared again with every region but `except`.
    pub fn recheck(&mut self, slots: &Slots, except: Option<RegionId>) {
        for (_, peer) in self.peers.iter_mut().filter(|(id, _)| Some(**id) != except) {
            peer.recheck.set(slots, true);
        }
    }

    /// The marks after what the links have heard. `clock` is that of the present [`Beat`], and tombstones outlast
    /// their delivery by `margin_ms`.
    pub fn advance(&self, marks: &Marks, clock: Stamp, margin_ms: u32, now: Millis) -> Marks {
        let reachable = Mark { have: clock, settled: clock, ..Mark::default() };
        let owned = |owned| if owned { reachable } else { Mark::default() };
        let mut reached = self.owned.map(owned);
        for peer in self.peers.values() {
            // A tombstone must not be forgotten between two rounds of a comparison.
            let heard = peer.heard.zip(&peer.delivered, |heard, delivered| {
                (heard.clock, if delivered { heard.have } else { Stamp::NONE })
            });
            reached = reached.zip(&heard, |mark, (heard, have)| Mark {
                have: mark.have.min(heard),
                settled: mark.settled.min(have),
                ..mark
            });
        }
        marks.zip(&reached, |old, new| {
            let have = old.have.max(new.have);
            if Variant::CollectByAge.is_on() {
                let settled = old.settled.max(clock.earlier_by(margin_ms));
                return Mark { have: have.max(settled), settled, ..old };
            }
            let everywhere = if Variant::CollectByOwnHave.is_on() { have } else { new.settled };
            let settled = match now < self.contested_until {
                true => old.settled,
                false => old.settled.max(everywhere.min(have).earlier_by(margin_ms)),
            };
            // A settled write that is not held is dead in any case.
            let evicted =
                if old.evicted.with_ttl > settled { old.evicted } else { Evicted::default() };
            Mark { have, settled, evicted }
        })
    }

    /// The figures for one region.
    pub fn progress(&self, region: RegionId) -> PeerProgress {
        let Some(peer) = self.peers.get(&region) else { return PeerProgress::default() };
        let links = self.incoming.iter().filter(|link| link.region == region);
        let oldest = peer.heard.values_in(&self.owned).min_by_key(|heard| heard.clock);
        PeerProgress {
            is_streaming: links.clone().all(|link| link.has_marked),
            unlinked_slots: links
                .fold(self.owned.clone(), |left, it| left.without(&it.slots))
                .len(),
            heard: oldest.filter(|it| it.clock != Stamp::NONE).map(|it| (it.clock.time(), it.at)),
            repaired_keys: peer.repaired_keys,
        }
    }

    /// Lets a sender send for these slots in place of any earlier one, and returns the number of the link.
    pub(super) fn admit(
        &mut self,
        from: &Member,
        sender: u64,
        (slots, resumed): (&Slots, &Slots),
        now: Millis,
    ) -> Result<u64, LinkError> {
        let known = self.known(from.id, sender);
        if !slots.without(&self.owned).is_empty() || !resumed.without(&known).is_empty() {
            return Err(LinkError::new("the slots of the server there have just changed"));
        }
        for link in self.incoming.iter().filter(|link| link.slots.overlaps(slots)) {
            if link.region != from.id && link.repairs {
                return Err(LinkError::new("the server there is being repaired by another region"));
            }
            let is_live = now.since(link.last_input) < TAKEOVER_MS;
            if link.region == from.id && link.sender != sender && is_live {
                // The writes of the refused server must not count as settled.
                self.contested_until = now.saturating_add(CONTESTED_MS);
                return Err(LinkError(format!(
                    "another server already sends these slots as region '{}': two regions must not have one name",
                    from.name
                )));
            }
        }
        let peer = self.peers.get_mut(&from.id).ok_or_else(LinkError::out_of_turn)?;
        // The new sender may lack what the old one sent after the last comparison with it.
        let replaced = peer.senders.map(|old| old != 0 && old != sender).and(slots);
        peer.recheck.set(&replaced, true);
        peer.heard.set(&replaced, Heard::default());
        peer.senders.set(slots, sender);
        self.incoming.retain(|link| link.region != from.id || !link.slots.overlaps(slots));
        self.last_link += 1;
        let (id, region, slots) = (self.last_link, from.id, slots.clone());
        let (last_input, repairs, has_marked) = (now, false, false);
        self.incoming.push(Incoming { id, region, sender, slots, last_input, repairs, has_marked });
        Ok(id)
    }

    /// Notes input on a link, unless the link must end.
    pub(super) fn note_input(&mut self, id: u64, now: Millis) -> Result<(), LinkError> {
        let link = self.incoming.iter_mut().find(|link| link.id == id);
        link.ok_or_else(|| LinkError::new("the server there restarts its links"))?.last_input = now;
        Ok(())
    }

    /// Ends the links of other regions for these slots, until this link's next mark. One of them could be stale too, and
    /// bring back what the repair has removed.
    pub(super) fn begin_repair(&mut self, id: u64, slots: &Slots) {
        self.incoming.retain_mut(|link| {
            link.repairs |= link.id == id;
            link.id == id || !link.slots.overlaps(slots)
        });
    }

    pub(super) fn note_mark(&mut self, id: u64, clock: Stamp, have: &SlotMap<Stamp>, at: Millis) {
        let Some(link) = self.incoming.iter_mut().find(|link| link.id == id) else { return };
        (link.repairs, link.has_marked) = (false, true);
        if let Some(peer) = self.peers.get_mut(&link.region) {
            let new = have.zip(&link.slots, |have, own| own.then_some(Heard { clock, have, at }));
            peer.heard = peer.heard.zip(&new, |old, new| new.unwrap_or(old));
        }
    }

    pub(super) fn note_repairs(&mut self, region: RegionId, keys: u64, recheck: &Slots) {
        if let Some(peer) = self.peers.get_mut(&region) {
            peer.repaired_keys += keys;
            peer.recheck.set(recheck, true);
        }
    }

    pub(super) fn close(&mut self, id: u64) {
        self.incoming.retain(|link| link.id != id);
    }

    /// Takes the slots that an outgoing link is to compare again.
    pub(super) fn take_recheck(&mut self, region: RegionId, slots: &Slots) -> Slots {
        let Some(peer) = self.peers.get_mut(&region) else { return Slots::default() };
        let taken = peer.recheck.and(slots);
        peer.recheck.set(slots, false);
        taken
    }

    pub(super) fn ask_to_compare_back(&mut self, region: RegionId, floors: &SlotMap<Stamp>) {
        let heard = self.heard_from_others(region);
        if let Some(peer) = self.peers.get_mut(&region) {
            peer.compare_back.set(&floors.map(|floor| floor != Stamp::NONE), true);
            let open =
                floors.zip(&heard, |floor, heard| if heard < floor { floor } else { Stamp::NONE });
            peer.awaited = peer.awaited.zip(&open, Stamp::max);
        }
    }

    /// Takes the slots that a region has asked an outgoing link to compare.
    pub(super) fn take_compare_back(&mut self, region: RegionId, slots: &Slots) -> Slots {
        let heard = self.heard_from_others(region);
        let Some(peer) = self.peers.get_mut(&region) else { return Slots::default() };
        let arrived =
            peer.awaited.zip(&heard, |floor, heard| floor != Stamp::NONE && heard >= floor);
        peer.awaited.set(&arrived, Stamp::NONE);
        peer.compare_back.set(&arrived, true);
        let taken = peer.compare_back.and(slots);
        peer.compare_back.set(slots, false);
        taken
    }

    /// The stamps up to which all regions but one have sent their writes.
    fn heard_from_others(&self, except: RegionId) -> SlotMap<Stamp> {
        let others = self.peers.iter().filter(|(id, _)| **id != except);
        others.fold(SlotMap::filled(Stamp(u64::MAX)), |least, (_, peer)| {
            least.zip(&peer.heard, |least, heard| least.min(heard.clock))
        })
    }

    pub(super) fn set_delivered(&mut self, region: RegionId, slots: &Slots, delivered: bool) {
        if let Some(peer) = self.peers.get_mut(&region) {
            peer.delivered.set(slots, delivered);
        }
    }
}
