//! After a failover outside a cluster, the former replicas bring the old primary up to date when it returns. It would otherwise
//! accept deleted users, and after a rotation no Sentinel could log in to demote it.
//!
//! A server that was split off for staging must never change the original. So a node does this only for a primary that was down
//! when it left, and keeps the addresses in memory, where no copy of its folder finds them.

use std::collections::BTreeMap;

use super::{Host, Machine, Peer};
use crate::map::Map;
use crate::view::Place;

/// The oldest former primary gives way.
const FORMER_MAX: usize = 4;

/// The primaries that this process has left, and has not reached since.
#[derive(Default)]
pub(super) struct Succession {
    /// The present primary has proved the secret, and had all of this replica's entries.
    pub agrees_with_primary: bool,
    former: BTreeMap<u64, Former>,
    count: u64,
}

struct Former {
    address: String,
    was_down: bool,
}

impl Succession {
    pub fn note_move(&mut self, from: &Place, to: &Place) {
        if let (true, Place::Replica(address)) =
            (std::mem::take(&mut self.agrees_with_primary), from)
        {
            self.count += 1;
            self.former.insert(self.count, Former { address: address.clone(), was_down: false });
        }
        if let Place::Replica(address) = to {
            self.former.retain(|_, former| former.address != *address);
        }
        if self.former.len() > FORMER_MAX {
            self.former.pop_first();
        }
    }

    pub fn peers(&self) -> impl Iterator<Item = Peer> {
        self.former.keys().copied().map(Peer::Former)
    }

    pub fn forget(&mut self, number: u64) {
        self.former.remove(&number);
    }
}

impl Machine {
    /// The address of a [`Peer::Former`], as it was in [`Place::Replica`].
    #[must_use]
    pub fn former_primary(&self, number: u64) -> Option<&str> {
        self.succession.former.get(&number).map(|former| former.address.as_str())
    }

    /// A former primary has not answered.
    pub fn former_primary_is_down(&mut self, host: &mut dyn Host, number: u64) {
        if let Some(Former { address, was_down: was_down @ false }) =
            self.succession.former.get_mut(&number)
        {
            *was_down = true;
            host.warn(&format!(
                "The former primary {address} is down. It gets this node's settings when it returns"
            ));
        }
        self.call_soon(Peer::Former(number));
    }

    /// Handles a former primary's map, which is `None` if it equals this node's. Returns the content of an offer, if one is due.
    pub(super) fn update_former(
        &mut self,
        host: &mut dyn Host,
        number: u64,
        theirs: Option<Map>,
    ) -> Option<Vec<u8>> {
        let (former, own) = (self.succession.former.get(&number)?, &self.stored.map);
        match theirs {
            // This node has left a primary that runs, so it may no longer belong to that group.
            _ if !former.was_down => self.succession.former.retain(|other, _| *other > number),
            Some(map) if map.includes(own) => {}
            Some(map) if own.includes(&map) => return Some(own.encode()),
            Some(_) => host.warn(&format!(
                "The former primary {} has returned with other settings. Make it a replica, and run 'larder cluster settings keep'",
                former.address
            )),
            None => {}
        }
        self.succession.forget(number);
        None
    }
}
