//! Lets nodes with unequal node timeouts agree on the length of a lease.
//!
//! Each answer states its *grant*: for how long its sender will accept no successor. A primary relies on no answer for longer than that,
//! and pings often enough for the shortest grant. A keeper saves the longest grant that may still be running, so it keeps its word
//! when its timeout is lowered, and after a restart.

use larder_base::time::Millis;

use crate::membership::core::Core;
use crate::membership::node::{Grant, Node, NodeKey};
use crate::roster::flaws::{self, Flaw};
use crate::timers::Timers;

impl Core {
    /// For how long this node honours each of its answers.
    pub(super) fn honoured_grant(&self) -> i64 {
        match flaws::has(Flaw::GrantIsForgotten) {
            true => self.timers().grant(),
            false => self.detection.availability.grants.longest,
        }
    }

    /// At the start. `saved` is the longest grant that an earlier process may have left running.
    pub(in crate::membership) fn resume_grants(&mut self, saved: Option<i64>) {
        let grant = saved.unwrap_or(self.timers().grant());
        let grants = &mut self.detection.availability.grants;
        (grants.stated, grants.longest, grants.shortest) = (grant, grant, i64::MAX);
        self.change_grant();
    }

    /// The node timeout may have changed. A shorter grant is stated at once, and a longer one when it is on disk.
    pub(in crate::membership) fn change_grant(&mut self) {
        let wanted = self.timers().grant();
        let grants = &mut self.detection.availability.grants;
        if wanted == grants.stated {
            return;
        }
        (grants.stated, grants.changed) = (grants.stated.min(wanted), (self.now, self.ticks));
        if wanted > grants.longest {
            grants.longest = wanted;
            self.save_epochs();
        }
    }

    pub(in crate::membership) fn tick_grants(&mut self) {
        let (wanted, (changed_at, tick)) =
            (self.timers().grant(), self.detection.availability.grants.changed);
        // Pings are answered during a save too. The first tick can come before that save has begun, but the second cannot.
        if self.ticks >= tick + 2 {
            self.detection.availability.grants.stated = wanted;
        }
        let longest = self.detection.availability.grants.longest;
        if longest > wanted && self.since(changed_at) > longest {
            self.detection.availability.grants.longest = wanted;
            self.save_soon();
        }
        // Only in a small cluster does a lease rest on each voter's answers.
        let voters = self.is_small().then(|| self.members.others().filter(|it| it.is_voter()));
        let grants = voters.into_iter().flatten().filter_map(|node| Some(node.grant?.ms));
        self.detection.availability.grants.shortest = grants.min().unwrap_or(i64::MAX);
    }

    /// The timers by which this node must ping, so that no grant runs out.
    pub(in crate::membership) fn ping_timers(&self) -> Timers {
        Timers::new(self.timeout().min(self.detection.availability.grants.shortest).unsigned_abs())
    }

    /// A node has answered a ping that was sent at `asked`.
    pub(super) fn take_grant(&mut self, key: NodeKey, asked: Millis) {
        let Some(node) = self.members.get_linked_mut(key) else { return };
        let notice = node.failover.filter(|_| !flaws::has(Flaw::LeaseIgnoresGrant));
        node.grant = notice.and_then(|it| it.grant_ms).map(|ms| {
            let timers = Timers::new(ms.get());
            let lease_ends = asked.saturating_add(timers.lease());
            // An earlier grant that was longer is still honoured.
            let lease_ends = node.grant.map_or(lease_ends, |it| it.lease_ends.max(lease_ends));
            Grant { ms: timers.grant(), lease_ends }
        });
    }

    /// When the lease from a voter ends at the latest, by that voter's own timeout.
    pub(super) fn granted_until(&self, voter: &Node) -> Millis {
        let Some(grant) = voter.grant.filter(|_| self.pings_everybody()) else {
            return Millis::MAX;
        };
        let refused = voter.refused.filter(|_| self.members.me.had_replicas);
        let refusal = Timers::new(grant.ms.unsigned_abs()).refusal();
        refused.map_or(grant.lease_ends, |at| grant.lease_ends.min(at.saturating_add(refusal)))
    }
}
