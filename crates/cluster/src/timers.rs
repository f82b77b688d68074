//! The timers on which the promises of failover rest. `architecture/failover.md` has the argument, and the test below has the
//! inequalities. Timers that only pace retries or logs stay in their modules.

use crate::replication::LAG_MS_MAX;

/// How long a primary trusts a voter after a link to it was lost: time enough to connect again, and to get an answer.
pub(crate) const SHORT_LEASE_MS: i64 = 400;
/// How long a port must refuse connections after an orderly close before the process counts as ended.
pub(crate) const CRASH_MS: i64 = 600;
/// A shorter disk fault is waited out, whatever the node timeout.
const DISK_FAULT_MS_MIN: i64 = 2000;
/// A save of nodes.conf that takes less may only be slow.
pub(crate) const SLOW_SAVE_MS_MAX: i64 = 3000;
/// The default pause of a planned failover is 5 s. Keepers complete an abandoned proposal before that has ended.
const ABANDONED_PROPOSAL_MS_MAX: i64 = 3000;

/// The unit of the patience with a stall that returns after a failover.
const RELAPSE_MS_MIN: i64 = 3000;

/// The timers that follow from a node timeout. All are in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Timers(i64);

impl Timers {
    /// The timers of a node with this `cluster-node-timeout`.
    #[must_use]
    pub fn new(node_timeout_ms: u64) -> Timers {
        Timers(i64::try_from(node_timeout_ms).unwrap_or(i64::MAX).clamp(1, i64::MAX / 1000))
    }

    /// The node timeout. A node that is silent for so long is suspected.
    #[must_use]
    pub const fn timeout(self) -> i64 {
        self.0
    }

    /// The time between two pings in a cluster of up to 100 nodes.
    pub(crate) const fn ping(self) -> i64 {
        self.0 / 4
    }

    /// How long an answer lets a primary serve, from the moment when its ping was sent.
    pub(crate) const fn lease(self) -> i64 {
        self.0 - self.0 / 10
    }

    /// How long a keeper that has answered a primary accepts no successor.
    pub(crate) const fn grant(self) -> i64 {
        self.0
    }

    /// A process that has not run for longer asks the majority before it serves again.
    pub(crate) const fn standstill(self) -> i64 {
        self.0 / 2
    }

    /// A node whose port refuses connections is suspected after this time.
    pub(crate) const fn refusal(self) -> i64 {
        self.0 / 3
    }

    /// A primary is suspected when it has reported for so long that it lacks a majority.
    pub(crate) const fn without_majority(self) -> i64 {
        self.0 / 4
    }

    /// How long a candidate waits for another replica to report its copy.
    pub(crate) const fn rival_report(self) -> i64 {
        self.0 / 2
    }

    /// How long a candidate waits for a replica with a better copy to take over.
    pub(crate) const fn better_copy(self) -> i64 {
        self.0 * 2
    }

    /// How long a restarted replica waits after its primary's failure, while that primary loads or another replica is missing.
    /// Finding the failure has taken a further node timeout.
    pub(crate) const fn revival(self) -> i64 {
        self.0 * 4
    }

    /// A keeper completes a proposal that its proposer has abandoned after this time.
    pub(crate) fn abandoned_proposal(self) -> i64 {
        self.0.min(ABANDONED_PROPOSAL_MS_MAX)
    }

    /// A primary hands over when its disk has been bad for so long.
    pub(crate) fn disk_fault(self) -> i64 {
        (self.0 * 2 / 3).max(DISK_FAULT_MS_MIN)
    }

    /// A save of nodes.conf that takes so long counts as failed, and a handover for a bad disk is over by then.
    pub(crate) fn hanging_save(self) -> i64 {
        self.0.max(SLOW_SAVE_MS_MAX)
    }

    /// A node gets no role by a handover for so long after a disk fault, so that roles do not flap.
    pub(crate) const fn probation(self) -> i64 {
        self.0 * 10
    }

    /// A primary steps down when it has been stalled for so long. `earlier` primaries have just been replaced for that, so each
    /// further one gets eight times as long, and a cause that follows the role makes at most three failovers in ten minutes.
    pub(crate) fn stall(self, earlier: u8) -> i64 {
        match earlier {
            0 => self.0,
            _ => self.0.max(RELAPSE_MS_MIN).saturating_mul(8_i64.saturating_pow(earlier.into())),
        }
    }

    /// A keeper takes a replica off its list when the primary has gone on without it for so long.
    pub(crate) fn out_of_sync(self) -> i64 {
        self.0.max(LAG_MS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::Settings;

    #[test]
    fn the_inequalities_of_the_promises_hold() {
        let pause = Settings::default().manual_failover_timeout_ms.cast_signed();
        const { assert!(SHORT_LEASE_MS * 11 / 10 < CRASH_MS) };
        for timers in [100, 1000, 3000, 15_000, 600_000].map(Timers::new) {
            assert!(timers.lease() * 11 / 10 <= timers.grant(), "clocks may differ by a tenth");
            assert!(timers.grant() <= timers.timeout(), "a silent primary costs no further wait");
            assert!(timers.ping() + timers.standstill() < timers.lease());
            assert!(timers.timeout() < timers.better_copy(), "that replica must see the failure");
            assert!(timers.abandoned_proposal() < pause);
            assert!(timers.disk_fault() < timers.hanging_save());
            assert!((1..=3).map(|earlier| timers.stall(earlier)).sum::<i64>() > 600_000);
        }
    }
}
