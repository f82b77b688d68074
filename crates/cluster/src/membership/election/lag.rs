//! How far a replica lags, and what follows when a primary crashes while all its replicas do.
//!
//! A replica measures its lag by the offsets in its primary's heartbeats, which do not wait behind the replication stream. A primary
//! announces when its AOF has writes that no replica has received for a second. An election would discard those. So after a crash
//! its replicas wait a whole node timeout for it, and longer if it is loading by then.

use super::Lag;
use crate::bus::Kind;
use crate::membership::core::Core;
use crate::membership::node::Node;
use crate::replication::LAG_MS_MAX;

/// A replica tries to reach its primary once a second, so it waits at least this long for the next sign of a load.
pub(in crate::membership) const LOAD_SIGN_MS_MIN: i64 = 2500;

fn has_unreplicated_writes(primary: &Node) -> bool {
    primary.services.is_some_and(|it| it.has_unreplicated_writes)
}

impl Core {
    /// Whether this replica gives its crashed primary time to return.
    pub(super) fn awaits_restart(&self) -> bool {
        self.election.lag.restart.is_some_and(|(_, until)| self.now < until)
    }

    pub(in crate::membership) fn tick_lag(&mut self) {
        let Some(primary) = self.followed_node() else {
            let (was_primary, was_behind) =
                (self.members.me.owns_slots(), self.election.lag.was_behind);
            self.election.lag = Lag { was_primary, was_behind, ..Lag::default() };
            return;
        };
        let (key, announced) = (primary.key, primary.offset.unwrap_or(0));
        let is_old = primary.data_received.is_some_and(|at| self.since(at) >= LAG_MS_MAX);
        let is_ahead = has_unreplicated_writes(primary);
        if is_old && primary.ping_sent.is_none() && (self.has_reader_port() || self.data.has_aof) {
            self.send_ping(key, Kind::Ping);
        }
        self.election.lag.announced.note(self.now, announced);
        self.election.lag.is_too_long =
            self.election.lag.announced.lag_ms(self.now, self.data.offset) > LAG_MS_MAX;
        self.election.lag.was_primary &= !self.data.primary_link_up;
        self.election.lag.was_behind =
            is_ahead || self.election.lag.is_too_long || !self.has_synced();
        self.review_restart();
    }

    fn review_restart(&mut self) {
        let Some(primary) = self.followed_node() else { return };
        let Some(refused) = primary.refused else {
            // Until then, this replica may not know that the primary has returned with more data.
            if primary.is_ok() {
                self.election.lag.restart = None;
            }
            return;
        };
        let patience = self.settings.restart_wait_ms.cast_signed();
        if patience == 0 || !has_unreplicated_writes(primary) {
            return;
        }
        let timeout = self.timeout();
        let crashed = primary.hung_up.or(primary.data_received).unwrap_or(refused);
        let (since, until) =
            self.election.lag.restart.get_or_insert((crashed, crashed.saturating_add(timeout)));
        // A node opens its client port before it loads, and its bus port afterwards.
        if let Some(loading) = self.data.primary_reached.filter(|at| *at > refused) {
            let next_sign = loading.saturating_add(LOAD_SIGN_MS_MIN);
            *until = (*until).max(next_sign.min(since.saturating_add(patience)));
        }
    }
}
