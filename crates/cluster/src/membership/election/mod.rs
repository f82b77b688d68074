//! How a replica takes the place of its primary. A failover starts in `Core::pursue_election`, in `voting`.
//!
//! | State of this node | Module |
//! |---|---|
//! | A replica that abstains, because it is unfit or may not stand | `candidacy`, `fitness` |
//! | A replica that lags, and waits for its crashed primary to restart | `lag` |
//! | A candidate that waits for its turn, or has asked for votes or for the keepers' decision | `voting` |
//! | A voter, which gives one vote per epoch | `voting` |
//! | A paused primary, or the replica that catches up with it, in a planned failover | `manual_failover` |
//! | A primary that hands over because it shuts down | `shutdown_handover` |
//! | A primary that hands over because its disk is bad | `disk_handover` |

mod candidacy;
mod disk_handover;
mod fitness;
pub(super) mod lag;
pub(super) mod log_phrases;
mod manual_failover;
pub(super) mod shutdown_handover;
mod voting;

use larder_base::time::Millis;

use self::manual_failover::{Handover, ManualFailover};
use self::voting::{Abstention, Election};
use crate::nodes_conf::NodesConf;
use crate::replication::RecentOffsets;

/// This node's part in failovers.
#[derive(Clone, Debug, Default)]
pub(super) struct Elections {
    /// The election in which this node is the candidate.
    own: Option<Election>,
    lost_in_a_row: u32,
    /// With keepers: since when this replica wants to replace its primary.
    candidate_since: Option<Millis>,
    /// Why this replica does not stand for election, and when that was logged.
    abstained: Option<(Abstention, Millis)>,
    /// Epoch of the last vote given.
    last_vote_epoch: u64,
    manual: ManualFailover,
    /// The epoch of this primary's predecessor, if that had paused for the failover.
    inherited_term: Option<u64>,
    /// The server is shutting down or loading, and so takes no role.
    is_ending: bool,
    handover: Option<Handover>,
    disk: Disk,
    lag: Lag,
}

/// What `disk_handover` remembers.
#[derive(Clone, Copy, Debug, Default)]
struct Disk {
    /// When a fault was last reported.
    faulty_at: Option<Millis>,
    /// For how many ticks in a row a fault has been reported.
    faulty_ticks: u32,
    /// When this primary asked a replica to take over because of it.
    asked_at: Option<Millis>,
}

/// What the module `lag` remembers.
#[derive(Clone, Debug, Default)]
struct Lag {
    /// The offsets in the primary's heartbeats.
    announced: RecentOffsets,
    is_too_long: bool,
    /// When this node was last a replica, it may have lacked more than a second of writes.
    was_behind: bool,
    /// This node has owned slots, and has not synced with another primary since.
    was_primary: bool,
    /// When the primary crashed with unreplicated writes, and until when this replica waits for it.
    restart: Option<(Millis, Millis)>,
}

impl Elections {
    pub fn new(is_loading: bool) -> Elections {
        Elections { is_ending: is_loading, ..Elections::default() }
    }

    /// When this candidate asks next; `None` if it holds no election.
    pub fn next_step(&self) -> Option<Millis> {
        self.own.as_ref().map(|election| election.next_step)
    }

    /// Whether voters are to vote for this node although its primary has not failed.
    pub fn is_forced(&self) -> bool {
        self.own.as_ref().is_some_and(|election| election.forced)
    }

    /// Ends the running election.
    pub fn abandon(&mut self) {
        self.own = None;
    }

    /// Ends the candidacy too, so that a later one starts afresh.
    pub fn withdraw(&mut self) {
        self.own = None;
        self.lost_in_a_row = 0;
        self.candidate_since = None;
    }

    pub const fn manual(&self) -> &ManualFailover {
        &self.manual
    }

    pub const fn is_ending(&self) -> bool {
        self.is_ending
    }

    pub fn has_resigned_for_shutdown(&self) -> bool {
        self.handover.is_some_and(|handover| handover.resigned)
    }

    pub const fn lags_too_long(&self) -> bool {
        self.lag.is_too_long
    }

    pub const fn inherited_term(&self) -> Option<u64> {
        self.inherited_term
    }

    pub const fn was_behind(&self) -> bool {
        self.lag.was_behind
    }

    pub const fn was_primary(&self) -> bool {
        self.lag.was_primary
    }

    pub const fn set_was_primary(&mut self, was_primary: bool) {
        self.lag.was_primary = was_primary;
    }

    pub const fn last_vote_epoch(&self) -> u64 {
        self.last_vote_epoch
    }

    /// Only for a node that takes a new ID.
    pub const fn forget_vote(&mut self) {
        self.last_vote_epoch = 0;
    }

    pub const fn restore(&mut self, conf: &NodesConf) {
        self.last_vote_epoch = conf.last_vote_epoch;
    }
}
