//! The quick failover after the crash of a primary's process.
//!
//! A refused connection alone may come from a firewall, of which the primary knows nothing. But the kernel of a crashed process
//! also closes its links in order, and a firewall does not. So after such a close the primary is either dead, or knows that it has
//! lost the link. A primary that announces the *short lease* then stops serving before the others suspect it:
//!
//! - It trusts a voter for at most [`SHORT_LEASE_MS`] after a link to that voter was lost, and no longer once the voter refuses a
//!   connection. That applies only while it has also lost a link to a replica. An answer to a later ping restores the full lease.
//! - While its majority depends on such voters, it holds writes back, because no replica may be receiving them.
//! - A voter suspects it [`CRASH_MS`] after the first refusal, if no replica has a stream, and one that was in sync reports the
//!   same signs.
//!
//! In every other case the longer times of `failure` apply.

use larder_base::time::Millis;

use crate::bus::{Kind, status};
use crate::membership::core::Core;
use crate::membership::event::LinkId;
use crate::membership::node::{Node, NodeKey};
use crate::timers::{CRASH_MS, SHORT_LEASE_MS};

/// A replica that lost its stream earlier than this before the crash was not in sync.
const STREAM_LOST_MS_MAX: i64 = 250;
/// The default node timeout. An operator who raises it wants fewer failovers, not quicker ones.
const TIMEOUT_MS_MAX: i64 = 15_000;

impl Core {
    /// Whether this node promises the short lease.
    ///
    /// A primary with `appendfsync always` does not, because it may restart with writes that no replica has. No-loss mode has leases of its own.
    /// In a large cluster, the replicas' reports would delay the many elections after the loss of a zone.
    pub(super) fn offers_short_lease(&self) -> bool {
        let saves_time = self.ended_from(Millis(0)) > Millis(CRASH_MS);
        saves_time
            && self.timeout() <= TIMEOUT_MS_MAX
            && !self.data.syncs
            && !self.is_guarded()
            && self.is_small()
    }

    /// Whether this node announces the short lease. While a replica lags, an AOF may have writes that
    /// a failover would discard. The node still obeys the lease then, because the news takes time.
    pub(in crate::membership) fn allows_quick_failover(&self) -> bool {
        self.offers_short_lease() && (!self.data.has_aof || self.data.replicas_keep_up)
    }

    /// Whether the short lease is in force: a replica may be reporting the crash of this node.
    pub(super) fn is_on_short_lease(&self) -> bool {
        self.offers_short_lease()
            && self.members.me.owns_slots()
            && self.members.others().any(|node| node.lost_as_replica)
    }

    /// Whether writes must wait, because a quick failover may be under way that would lose them. This ends when answers restore
    /// the full lease, or when [`Core::deadline`] has passed and writes are refused. It is independent of a manual failover's pause.
    #[must_use]
    pub fn holds_writes(&self) -> bool {
        let is_trusted =
            |node: &&Node| node.is_voter() && node.is_ok() && node.links_lost.is_none();
        self.is_on_short_lease()
            && self.members.all().filter(is_trusted).count() < self.members.quorum()
            && self.now < self.deadline()
    }

    /// When the short lease from a voter ends.
    pub(super) fn short_lease_from(voter: &Node) -> Millis {
        let Some((first, _)) = voter.links_lost else { return Millis::MAX };
        first.saturating_add(SHORT_LEASE_MS).min(voter.refused.unwrap_or(Millis::MAX))
    }

    /// The peer has closed a link in order.
    pub(in crate::membership) fn link_ended(&mut self, id: LinkId) {
        let link = self.links.get(id).map(|link| (link.node, link.created));
        self.link_closed(id);
        let Some((Some(key), created)) = link else { return };
        if let Some(node) = self.members.get_linked_mut(key) {
            node.hung_up.get_or_insert(self.now);
        }
        // Writes may be waiting for the answer or the refusal. A peer that closes every link waits for a tick.
        if self.offers_short_lease() && self.since(created) > CRASH_MS {
            self.connect(key);
        }
    }

    /// The loss of an inbound link leads to no ping by itself, and only an answer restores the full lease.
    pub(in crate::membership) fn ping_after_lost_links(&mut self, due: &[NodeKey]) {
        let is_unasked = |node: &Node| node.links_lost.is_some() && node.ping_sent.is_none();
        for key in due {
            if self.offers_short_lease() && self.members.get(*key).is_some_and(is_unasked) {
                self.send_ping(*key, Kind::Ping);
            }
        }
    }

    /// Whether this replica reports the crash of its primary.
    pub(in crate::membership) fn sees_crash(&self, primary: &Node) -> bool {
        let moments = primary.hung_up.zip(self.restart.stream_lost());
        looks_crashed(primary)
            && !self.election.lags_too_long()
            && moments.is_some_and(|(crash, lost)| crash.since(lost) <= STREAM_LOST_MS_MAX)
    }

    /// After which moment a primary is suspected, if all signs of a crash are there.
    pub(super) fn crashed_from(&self, primary: &Node) -> Option<Millis> {
        let refused = primary.refused.filter(|_| looks_crashed(primary))?;
        let replicas = || self.members.replicas_of(primary.key).filter(|node| is_running(node));
        let lacks_stream = |node: &Node| match node.key == self.members.me.key {
            true => !self.data.primary_link_up,
            false => node.reports(status::PRESENT) && !node.reports(status::REPLICATING),
        };
        // Without a majority there is no failover, and an early suspicion would only stop this node too.
        let voters = self.members.all().filter(|node| node.is_voter() && is_running(node));
        let is_certain = replicas().all(lacks_stream)
            && replicas().any(|node| saw_crash(node) && node.may_stand())
            && self.has_successor(primary)
            && voters.count() >= self.members.quorum();
        is_certain.then(|| refused.max(primary.hung_up.unwrap_or(refused)).saturating_add(CRASH_MS))
    }

    /// Whether all replicas of this shard have reported the crash, and with it their final offsets.
    pub(in crate::membership) fn are_offsets_final(&self) -> bool {
        saw_crash(&self.members.me) && self.rivals().filter(|node| is_running(node)).all(saw_crash)
    }
}

fn looks_crashed(node: &Node) -> bool {
    node.services.is_some_and(|notice| notice.has_short_lease)
        && node.hung_up.is_some()
        && node.inbound.is_none()
        && node.refused.is_some()
}

fn saw_crash(replica: &Node) -> bool {
    replica.services.is_some_and(|notice| notice.saw_crash)
}

fn is_running(node: &Node) -> bool {
    node.is_ok() && node.refused.is_none()
}
