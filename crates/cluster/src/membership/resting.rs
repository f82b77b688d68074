//! Lets an idle node of a healthy cluster tick only for its pings.

use larder_base::time::Millis;

use super::node::Node;
use super::{Core, TICK_MS};
use crate::replication::LAG_MS_MAX;
use crate::routing::ClusterState;

/// The longest time between two ticks of a node that rests.
const REST_MS_MAX: i64 = 1000;
/// A tick waits so long for the pings that are due next. That is less than they wait for a regular tick.
const GATHERING_MS: i64 = TICK_MS.cast_signed() / 2;

impl Core {
    /// Whether all members are healthy and linked, and nothing is under way.
    #[must_use]
    pub fn is_steady(&self) -> bool {
        let is_steady = |node: &Node| {
            node.is_ok()
                && !node.handshake
                && node.outbound.is_some()
                && node.inbound.is_some()
                && node.links_lost.is_none()
                && node.without_majority.is_none()
                && node.ping_sent.is_none_or(|at| self.since(at) < TICK_MS.cast_signed())
        };
        let has_caught_up =
            |primary: &Node| self.data.primary_link_up && primary.offset <= Some(self.data.offset);
        self.is_small()
            && self.detection.state() == ClusterState::Ok
            && self.members.others().all(is_steady)
            && self.followed_node().is_none_or(has_caught_up)
            && self.data.stall.is_none()
            && self.data.disk_fault_ms.is_none()
            && self.output.is_complete()
    }

    /// Replaces [`Core::next_tick`] while the core has been steady for some seconds, has asked for nothing but sends, and its data
    /// has not changed.
    #[must_use]
    pub fn next_tick_at_rest(&self) -> Millis {
        let ping_of = |node: &Node| match node.ping_sent {
            None => node.pong_received.unwrap_or(self.now).saturating_add(self.ping_interval()),
            Some(_) => self.last_tick,
        };
        let look_at_primary = self.followed_node().and_then(|it| it.data_received);
        let due = (self.members.others().map(ping_of))
            .chain(look_at_primary.map(|at| at.saturating_add(LAG_MS_MAX)))
            .fold(self.last_tick.saturating_add(REST_MS_MAX), Millis::min);
        let regular = self.last_tick.saturating_add(TICK_MS.cast_signed());
        self.next_step_before(regular.max(due.saturating_add(GATHERING_MS)))
    }

    /// Whether a job that is due once in so many regular ticks is due now.
    pub(super) const fn is_due_every(&self, ticks: u64) -> bool {
        self.has_rested || self.ticks.is_multiple_of(ticks)
    }
}
