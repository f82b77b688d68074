//! Which trunk leads to each slot. Each node names only the slots that it serves itself, so no node's view of another one matters.

use larder_base::Slot;
use larder_cluster::SlotSet;
use larder_forward::trunk::proxied::Standing;

use crate::{Proxy, TrunkId};

/// The trunks that take lanes, with their slots.
#[derive(Default)]
pub(crate) struct Table {
    /// It grows with each change.
    pub version: u64,
    offers: Vec<Offer>,
    /// For writers and for readers, the position in `offers` of each slot.
    positions: [Vec<u16>; 2],
}

#[derive(PartialEq, Eq)]
struct Offer {
    trunk: TrunkId,
    is_owner: bool,
    is_remote: bool,
    slots: SlotSet,
}

const NOWHERE: u16 = u16::MAX;

impl Table {
    /// Whether no node offers lanes, as with one shard.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.offers.is_empty()
    }

    pub fn has(&self, trunk: TrunkId) -> bool {
        self.offers.iter().any(|offer| offer.trunk == trunk)
    }

    #[inline]
    pub fn trunk_of(&self, slot: Slot, is_reader: bool) -> Option<TrunkId> {
        let position = self.positions.get(usize::from(is_reader))?.get(slot.index())?;
        self.offers.get(usize::from(*position)).map(|offer| offer.trunk)
    }

    fn replace(&mut self, mut offers: Vec<Offer>) {
        // The best copy comes last: a replica nearby, the primary nearby, the primary, any replica.
        offers.sort_by_key(|it| (!it.is_remote, it.is_owner == it.is_remote));
        if offers == self.offers {
            return;
        }
        let mut writers = vec![NOWHERE; Slot::COUNT];
        let mut readers = writers.clone();
        let (mut claimed, mut disputed) = (SlotSet::new(), SlotSet::new());
        for (offer, position) in offers.iter().zip(0..NOWHERE) {
            fill(&mut readers, &offer.slots, position);
            if offer.is_owner {
                disputed = disputed.union(&claimed.intersection(&offer.slots));
                claimed = claimed.union(&offer.slots);
                fill(&mut writers, &offer.slots, position);
            }
        }
        // One of two claims is old, and the nodes know which.
        fill(&mut writers, &disputed, NOWHERE);
        *self = Table { version: self.version + 1, offers, positions: [writers, readers] };
    }
}

fn fill(positions: &mut [u16], slots: &SlotSet, position: u16) {
    for range in slots.ranges() {
        let range = usize::from(*range.start())..=usize::from(*range.end());
        positions.get_mut(range).unwrap_or_default().fill(position);
    }
}

impl Proxy {
    pub(crate) fn review_table(&mut self) {
        let offers = self.trunks.iter().filter_map(|(id, trunk)| {
            let directory = trunk.directory.as_ref()?;
            let slots = directory.slots.as_ref().filter(|_| self.is_usable(trunk))?;
            Some(Offer {
                trunk: *id,
                is_owner: directory.standing == Standing::Owner,
                is_remote: self.is_remote(directory),
                slots: slots.clone(),
            })
        });
        let offers = offers.collect();
        self.table.replace(offers);
    }
}
