//! The parts of the promises of failover that one node can check. Each relates state that this node has derived itself, so no
//! message can break one.

use larder_base::time::Millis;

use super::core::Core;
use crate::roster::flaws::{self, Flaw};
use crate::routing::ClusterState;

impl Core {
    /// Part of every event, after the state has been derived.
    pub(super) fn check_invariants(&self) {
        let is_serving = self.detection.state() == ClusterState::Ok;
        assert!(!(is_serving && self.is_removed_here()), "a removed node serves nothing");
        if !is_serving || !self.members.me.owns_slots() {
            return;
        }
        assert!(!self.is_cut_off(), "a primary serves only after a majority has confirmed it");
        assert!(!self.has_lost_data(), "a primary that has lost data serves nothing");
        // The simulator must catch that variant by its effects.
        let is_flawed = flaws::has(Flaw::UnresponsivePrimaryAcknowledges);
        if self.detection.has_released_lease() && !self.is_resigning() && !is_flawed {
            let pause = self.election.manual().paused_until().unwrap_or(Millis(i64::MIN));
            assert!(self.deadline() <= pause, "a primary without its lease writes nothing");
        }
    }
}
