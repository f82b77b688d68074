//! A primary that has lost its slots, by a failover or by moving the last of them, becomes a replica of their new owner. A third
//! node may hear of that before it hears the new owner's claim. It must not take the slots for unserved in between, because
//! its clients would get `CLUSTERDOWN` during a planned change.

use crate::bus::{Header, Kind};
use crate::membership::core::Core;
use crate::membership::node::{Node, NodeKey};

impl Core {
    /// Whether the sender's new role has to wait for the claim of the replica that has replaced it. The sender redirects
    /// clients meanwhile. The wait ends when that replica is heard or suspected.
    pub(in crate::membership) fn awaits_heir(&mut self, sender: NodeKey, header: &Header) -> bool {
        let is_unheard = |heir: &&Node| {
            heir.primary() == Some(sender) && heir.config_epoch < header.config_epoch
        };
        let Some(heir) = self.heir_of(sender, header).filter(is_unheard) else { return false };
        if heir.ping_sent.is_none() {
            self.send_ping(heir.key, Kind::Ping);
        }
        true
    }

    /// Binds the sender's last slots to the primary that it says has them, until any node claims them.
    pub(in crate::membership) fn pass_slots_to_heir(&mut self, sender: NodeKey, header: &Header) {
        let own_shard = self.members.my_primary().map(|node| node.key);
        // The two shards that take part learn the outcome from the claim alone.
        let is_other = |heir: &&Node| ![Some(sender), Some(heir.key)].contains(&own_shard);
        let heir = self.heir_of(sender, header).filter(|heir| heir.is_primary()).filter(is_other);
        let (Some(heir), Some(former)) = (heir.map(|heir| heir.key), self.members.get(sender))
        else {
            return;
        };
        for slot in former.slots.intersection(&header.slots).iter() {
            if !self.members.importing.contains_key(&slot) {
                self.members.assign(slot, Some(heir));
                self.members.unclaimed.insert(slot);
            }
        }
    }

    /// The working node that the sender replicates, if the header credits it with slots that are the sender's here.
    fn heir_of(&self, sender: NodeKey, header: &Header) -> Option<&Node> {
        let heir = self.members.get(self.members.key_of(header.replica_of?)?)?;
        let has_passed = self.members.get(sender)?.slots.intersects(&header.slots);
        (has_passed && heir.is_ok() && heir.key != self.members.me.key).then_some(heir)
    }
}
