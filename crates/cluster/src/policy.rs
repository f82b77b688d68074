//! What a server does about a doubtful role or a bad disk, as pure functions. The server and the simulator both decide here.

use larder_base::time::Millis;

use crate::replication::SyncState;
use crate::routing::{ClusterState, DownReason, Role};
use crate::timers::{SLOW_SAVE_MS_MAX, Timers};

/// A save that takes longer on a disk with other faults is not expected to end.
const FAULTY_SAVE_MS_MAX: i64 = 200;
/// Requests wait for a confirmation only while the bus thread has not been saving for longer.
const WAKING_SAVE_MS_MAX: i64 = 1000;

/// What a server knows about its disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disk {
    /// For how long the disk has kept writes from being acknowledged.
    pub fault_ms: Option<i64>,
    /// For how long the present attempt to save nodes.conf has run.
    pub saving_ms: Option<i64>,
    /// The last attempt has failed.
    pub has_save_failed: bool,
    /// For how long the bus thread has waited for nodes.conf.
    pub stalled_ms: Option<i64>,
}

impl Disk {
    /// Whether nodes.conf cannot be written, or not in time for an election.
    #[must_use]
    pub fn cannot_save(&self, timers: Timers) -> bool {
        self.has_save_failed || self.saving_ms >= Some(timers.hanging_save())
    }

    /// Whether the disk has failed so recently that a replica may still be about to take over.
    #[must_use]
    pub fn may_cause_handover(&self, timers: Timers) -> bool {
        self.fault_ms.is_some_and(|ms| ms < timers.hanging_save())
    }

    /// Whether the node has dropped out of its cluster. It learns of no failover, so its clients must go to another node.
    #[must_use]
    pub fn has_dropped_out(&self, is_before_deadline: bool) -> bool {
        let limit = if self.fault_ms.is_some() { FAULTY_SAVE_MS_MAX } else { SLOW_SAVE_MS_MAX };
        self.stalled_ms >= Some(limit) && !is_before_deadline
    }
}

/// The deadline for the workers; `None` if it has passed. `roles` are those of the installed table and of the newest one.
/// Writes that ran just before a demotion are lost, and must not be acknowledged.
#[must_use]
pub fn time_left_ms(roles: [&Role; 2], deadline: Millis, now: Millis) -> Option<i64> {
    let is_demoted = matches!(roles, [Role::Primary, Role::Replica { .. }]);
    Some(deadline.since(now)).filter(|ms| *ms > 0 && !is_demoted)
}

/// Whether a primary past its deadline is about to learn if it still has its role, so that requests wait instead of failing.
/// `is_noticed` says that the bus thread has seen the deadline pass.
#[must_use]
pub fn is_waking(states: [ClusterState; 2], is_noticed: bool, stalled_ms: Option<i64>) -> bool {
    let is_unnoticed = states == [ClusterState::Ok; 2] && !is_noticed;
    (is_unnoticed || states.contains(&ClusterState::Down(DownReason::StoodStill)))
        && stalled_ms < Some(WAKING_SAVE_MS_MAX)
}

/// Whether a node is to have the marker that lets it take over after a restart; `None` leaves the marker as it is.
/// `has_aof` says that keepers are on, and that the AOF is complete and works.
#[must_use]
pub fn wants_marker(state: Option<SyncState>, is_linked: bool, has_aof: bool) -> Option<bool> {
    match state {
        _ if !has_aof => Some(false),
        // Only the keepers know whether the primary goes on without this replica.
        Some(SyncState::Disconnected) => None,
        // Without a link no write arrives that the files could miss.
        Some(SyncState::BadDisk) if !is_linked => None,
        None | Some(SyncState::InSync) => Some(true),
        Some(SyncState::Lagging | SyncState::BadDisk | SyncState::IncompleteAof) => Some(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_disk_is_no_fault_until_the_node_timeout() {
        let saving = |ms| Disk { saving_ms: Some(ms), ..Disk::default() };
        let [short, long] = [1000, 15_000].map(Timers::new);
        assert_eq!([2999, 3000].map(|ms| saving(ms).cannot_save(short)), [false, true]);
        assert!(!saving(14_000).cannot_save(long));
        assert!(Disk { has_save_failed: true, ..Disk::default() }.cannot_save(long));
        let faulty = |ms| Disk { fault_ms: ms, ..Disk::default() }.may_cause_handover(short);
        assert_eq!([None, Some(2500), Some(3000)].map(faulty), [false, true, false]);
    }

    #[test]
    fn a_stalled_node_drops_out_only_past_its_deadline_and_sooner_with_a_fault() {
        let disk =
            |stalled, fault_ms| Disk { stalled_ms: Some(stalled), fault_ms, ..Disk::default() };
        assert!(
            disk(300, Some(0)).has_dropped_out(false) && disk(3000, None).has_dropped_out(false)
        );
        assert!(
            !disk(300, None).has_dropped_out(false) && !disk(9000, Some(9)).has_dropped_out(true)
        );
    }

    #[test]
    fn requests_wait_for_a_confirmation_but_not_in_a_minority_or_behind_a_disk() {
        let [doubt, minority] =
            [DownReason::StoodStill, DownReason::Minority].map(ClusterState::Down);
        let serving = [ClusterState::Ok; 2];
        assert!(
            is_waking(serving, false, None) && is_waking([ClusterState::Ok, doubt], true, Some(9))
        );
        assert!(!is_waking(serving, true, None) && !is_waking([minority; 2], true, None));
        assert!(!is_waking([doubt; 2], true, Some(1000)));
    }
}
