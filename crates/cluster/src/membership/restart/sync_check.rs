//! Protects the data of a replica. A full sync deletes that data, so the replica first needs proof that the server at the other end
//! is its primary, and that this primary has not restarted with less data.
//!
//! A primary of this version gives the proof on the replication link ([`Source::Described`]). For any other primary the offset in
//! its answers on the bus is the proof.

use larder_base::time::Millis;

use crate::bus::{Header, Kind, status};
use crate::membership::action::LogLevel;
use crate::membership::core::Core;
use crate::membership::event::{DataReport, LinkId, Persistence};
use crate::membership::node::{Node, NodeKey};
use crate::node_id::NodeId;
use crate::replication::{Era, PrimaryDescription, ReplicationId, Source, Version};
use crate::roster::flaws::{self, Flaw};

/// The offset of data that belongs to this shard but cannot be compared: it outranks an empty node and nothing else.
const SOME_DATA: u64 = 1;

/// Why a replica does not sync with the server that it has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyncRefusal {
    /// Another node has the primary's address.
    #[error("node {0} answers at this address, and it is not the primary of this replica")]
    WrongNode(NodeId),
    /// The primary has lost data that this replica has.
    #[error(
        "the primary has restarted with less data than this replica has, so this replica keeps its data. If no failover follows, \
         send CLUSTER FAILOVER FORCE to this replica to serve its data, or CLUSTER REPLICATE with the primary's ID to discard it"
    )]
    PrimaryBehind,
    /// This node is no member any more.
    #[error("an operator has removed this node from the cluster")]
    Removed,
    /// The proof has not arrived yet.
    #[error(
        "the full sync is postponed until the cluster bus confirms that the primary has its data"
    )]
    Unconfirmed,
}

/// How the primary's data compares with this replica's since the replication link broke.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Comparison {
    #[default]
    Unknown,
    /// The primary has everything that this replica has.
    Complete,
    /// It has restarted with less.
    Behind,
    /// It has restarted with less and has accepted writes since. Only an operator can choose between the two.
    Diverged,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Following {
    /// The replication ID under which this replica was last in sync with its present primary. It is saved in nodes.conf.
    pub history: Option<ReplicationId>,
    /// When the replication stream last brought something.
    pub last_in_sync: Option<Millis>,
    /// When the stream from the present primary ended, while there is no new one.
    pub stream_lost: Option<Millis>,
    /// Until the next sync, only so much of the offset is known to be part of the primary's history.
    offset_max: Option<u64>,
    /// A failover or an operator has chosen the present primary, and this replica has not synced with it yet.
    reassigned: bool,
    comparison: Comparison,
    /// When the primary was found to be behind.
    behind_since: Option<Millis>,
    /// The server that the replication link has reached last.
    source: Option<Source>,
    /// The same for an earlier primary. Its link ends only when the change is saved, and may load a snapshot until then.
    former_source: Option<Source>,
    /// Answers on this link count only from this number on: older ones are to pings from before the link broke.
    doubt: Option<(LinkId, u64)>,
    /// Since when the primary has to show that it has its data.
    pub doubted: Option<Millis>,
}

impl Core {
    /// This node has a new primary, or none. `common` is the offset up to which both are known to have the same data.
    pub(in crate::membership) fn begin_following(&mut self, common: Option<u64>) {
        self.restart.following = Following {
            history: Some(ReplicationId::NONE),
            last_in_sync: self.restart.following.last_in_sync,
            offset_max: Some(common.unwrap_or(SOME_DATA)),
            reassigned: true,
            former_source: self.restart.following.source.or(self.restart.following.former_source),
            ..Following::default()
        };
    }

    /// At the start of a replica: the loaded offset counts only if the file is from the history that nodes.conf names. An older
    /// file may be from another shard, or from a time when this node was a primary and took writes that nobody else has.
    pub(in crate::membership) fn resume_following(&mut self) {
        let Some(primary) = self.followed_node() else { return };
        let keys = &self.data.slots_with_keys;
        let is_foreign = !keys.is_empty() && !keys.intersects(&primary.slots);
        let is_current = |id| self.restart.following.history.is_none_or(|saved| saved == id);
        self.restart.following.offset_max = Some(match self.data.loaded {
            Some(loaded) if !is_foreign && is_current(loaded.id) => loaded.offset.0.max(SOME_DATA),
            _ if is_foreign || keys.is_empty() => 0,
            _ => SOME_DATA,
        });
        self.restart.following.last_in_sync = self.data.primary_last_heard;
    }

    /// CLUSTER REPLICATE names the present primary: the operator gives up the data that this replica was keeping.
    pub(in crate::membership) fn give_up_kept_data(&mut self) {
        if matches!(self.restart.following.comparison, Comparison::Behind | Comparison::Diverged) {
            self.begin_following(Some(0));
            self.save_epochs();
        }
    }

    /// The primary of this replica.
    pub(in crate::membership) fn followed_node(&self) -> Option<&Node> {
        self.members.get(self.members.me.primary()?)
    }

    /// How far this node is in the history of its shard, as elections count it.
    pub(in crate::membership) fn shard_offset(&self) -> u64 {
        if !self.members.me.is_replica() {
            return self.recovery_offset().unwrap_or(self.data.offset);
        }
        self.data.offset.min(self.restart.following.offset_max.unwrap_or(u64::MAX))
    }

    /// Whether this process has been in sync with its present primary.
    pub(in crate::membership) const fn has_synced(&self) -> bool {
        self.restart.following.offset_max.is_none()
    }

    /// Whether this replica's data is known to be a state of its shard.
    pub(super) fn has_comparable_data(&self) -> bool {
        self.shard_offset() > SOME_DATA
    }

    fn has_data_to_keep(&self) -> bool {
        self.shard_offset() > 0 && !self.data.slots_with_keys.is_empty()
    }

    /// Whether this replica may send PSYNC to the server of the last [`Event::Source`](crate::membership::Event::Source).
    ///
    /// # Errors
    /// Why it must close the link and try again later.
    pub fn check_source(&self) -> Result<(), SyncRefusal> {
        let expected = self.followed_node().map(|node| node.id);
        let reached = self.restart.following.source.and_then(|source| source.node());
        if let Some(other) = reached.filter(|id| Some(*id) != expected) {
            return Err(SyncRefusal::WrongNode(other));
        }
        if self.is_removed_here() {
            return Err(SyncRefusal::Removed);
        }
        let keeps = match self.restart.following.comparison {
            Comparison::Unknown | Comparison::Complete => false,
            _ if self.has_lost_to_primary() => false,
            Comparison::Behind | Comparison::Diverged => self.has_data_to_keep(),
        };
        if keeps && !self.is_guarded() && self.may_a_replica_take_over() {
            return Err(SyncRefusal::PrimaryBehind);
        }
        Ok(())
    }

    /// Whether this replica's further writes have lost, because its restarted primary has gone on. It then sets its files aside and
    /// syncs. Without keepers, or while an AOF is incomplete, an operator chooses between the two copies.
    fn has_lost_to_primary(&self) -> bool {
        let is_overdue = |since| self.since(since) > self.timers().better_copy();
        let goes_on = self.restart.following.comparison == Comparison::Diverged
            || self.restart.following.behind_since.is_some_and(is_overdue)
                && self.followed_node().is_some_and(|it| it.is_ok() && !it.is_resigning());
        goes_on
            && self.has_keepers()
            && (self.data.has_aof || self.data.persistence != Persistence::Aof)
    }

    /// Whether a full sync would delete writes that the primary lacks, or may lack.
    #[must_use]
    pub fn may_hold_lost_writes(&self) -> bool {
        // Without keepers, and for a history without an era, flags stand in for the comparison.
        let by_flags = || {
            let notice = self.followed_node().and_then(|it| it.services);
            self.election.was_primary() && notice.is_some_and(|it| it.took_over_behind)
                || self.is_ahead_of_restarted_successor()
                || self.has_lost_to_primary()
        };
        !self.data.slots_with_keys.is_empty() && self.is_beyond_fork().unwrap_or_else(by_flags)
    }

    /// Whether this copy is no part of the primary's history, as far as the primary remembers that. `None` if eras do not decide.
    /// In no-loss mode, a copy that is ahead has only writes that were never acknowledged.
    fn is_beyond_fork(&self) -> Option<bool> {
        let source = self.restart.following.source.or(self.restart.following.former_source);
        let Some(Source::Described(primary)) = source else { return None };
        let applies = self.keepers.agent().last_roster().is_some()
            && !self.is_guarded()
            && !flaws::has(Flaw::LostWritesAreJudgedByFlags);
        let (forks, own) = (primary.forks, self.own_version().filter(|_| applies)?);
        // Heartbeats, and a handover between them, are no writes.
        let needed = self.data.quiet_since.map_or(own.offset, |since| since.min(own.offset));
        let shared = self.data.ancestors.iter().filter(|ended| ended.offset.0 >= needed);
        let shard = self.members.me.about.shard_id;
        let mut eras = shared.filter_map(|ended| Era::of(ended.id, shard?)).chain([own.era]);
        let is_contained = eras.any(|era| forks.contain(Version { era, offset: needed }));
        Some(self.data.history != Some(primary.history) && !is_contained)
    }

    /// Whether the data here may be replaced by a full sync from that server.
    ///
    /// # Errors
    /// As [`Core::check_source`].
    pub fn check_full_sync(&self) -> Result<(), SyncRefusal> {
        self.check_source()?;
        if self.is_guarded() {
            // The link's credentials say whether a full sync may come.
            return Ok(());
        }
        let is_identified =
            self.restart.following.source.is_some_and(|source| source.node().is_some());
        let needs_no_more = self.restart.following.reassigned || !self.has_data_to_keep();
        if self.restart.following.comparison == Comparison::Unknown
            && !(is_identified && needs_no_more)
        {
            return Err(SyncRefusal::Unconfirmed);
        }
        Ok(())
    }

    /// Whether some replica could replace a primary that is behind. If none can, the primary's data is all that the shard will
    /// ever serve.
    fn may_a_replica_take_over(&self) -> bool {
        let Some(primary) = self.followed_node().filter(|node| node.owns_slots()) else {
            return false;
        };
        // A Redis primary that has loaded its AOF reports offset 0 with all its data. So the offset alone is not enough to let
        // a replica with old data prevail.
        let has_keys =
            matches!(self.restart.following.source, Some(Source::Other { keys: Some(1..), .. }));
        let may_stand = !self.settings.replica_no_failover && (!has_keys || self.has_recent_data());
        may_stand || self.rivals().any(|node| node.may_stand() && node.offset > primary.offset)
    }

    /// Whether this replica has more data than its restarted primary, which is to be replaced although it answers.
    pub(in crate::membership) fn outranks_primary(&self) -> bool {
        let Some(primary) = self.followed_node() else { return false };
        // Other kinds of primaries do not resign. The replica decides, unless its data is old and the primary has some.
        let is_empty =
            matches!(self.restart.following.source, Some(Source::Other { keys: Some(0), .. }));
        let decides = !primary.reports(status::PRESENT)
            && self.is_ahead_of_primary()
            && (is_empty || self.has_recent_data());
        (primary.is_resigning() || decides)
            && primary.offset.is_some()
            && self.compare_copies(primary, &self.members.me).is_lt()
    }

    pub(in crate::membership) fn is_ahead_of_primary(&self) -> bool {
        self.restart.following.comparison == Comparison::Behind
    }

    /// Whether a new primary has restarted with a lower offset than this node has, by a measure that no election can rely on.
    fn is_ahead_of_restarted_successor(&self) -> bool {
        let Some(Source::Described(primary)) = self.restart.following.source else { return false };
        self.restart.following.reassigned
            && self.restart.following.offset_max == Some(SOME_DATA)
            && primary.restarted_at.is_some_and(|at| at.0 < self.data.offset)
    }

    /// The replication link has reached a server.
    pub(in crate::membership) fn source_reached(&mut self, source: Source) {
        // A description proves something about one connection only.
        if let Some(Source::Described(_)) = self.restart.following.source.replace(source)
            && self.restart.following.comparison == Comparison::Complete
        {
            self.restart.following.comparison = Comparison::Unknown;
        }
        let Some(primary) = self.followed_node() else { return };
        let key = primary.key;
        match source {
            Source::Described(description) if description.node == primary.id => {
                self.compare_with(&description);
            }
            Source::Described(_) => {}
            Source::Other { .. } => self.send_ping(key, Kind::Ping),
        }
    }

    fn compare_with(&mut self, primary: &PrimaryDescription) {
        if self.restart.following.comparison == Comparison::Diverged {
            return;
        }
        self.restart.following.doubted = None;
        // Each start gives a primary a new ID. A replica has one too if it has dropped expired keys while it loaded its file.
        let is_same_history =
            [self.data.history, self.restart.following.history].contains(&Some(primary.history));
        let lower = primary.restarted_at.filter(|at| at.0 < self.shard_offset());
        match lower.filter(|_| !is_same_history && self.has_data_to_keep()) {
            Some(offset) => self.primary_is_behind(offset.0),
            None => self.restart.following.comparison = Comparison::Complete,
        }
    }

    fn primary_is_behind(&mut self, offset: u64) {
        if std::mem::replace(&mut self.restart.following.comparison, Comparison::Behind)
            == Comparison::Behind
        {
            return;
        }
        self.restart.following.behind_since = Some(self.now);
        let line = format!(
            "The primary has restarted with less data (offset {offset}) than this replica has (offset {}).",
            self.shard_offset()
        );
        self.log(LogLevel::Warning, line);
        // The primary resigns when it sees the status in this ping.
        if let Some(key) = self.members.me.primary() {
            self.send_ping(key, Kind::Ping);
        }
    }

    pub(in crate::membership) fn replication_reported(&mut self, before: &DataReport) {
        let Some(primary) = self.members.me.primary() else { return };
        let is_up = self.data.primary_link_up;
        // Bytes of a handshake say nothing about the age of the data.
        if is_up || before.primary_link_up {
            self.restart.following.last_in_sync = self.data.primary_last_heard;
        }
        if is_up {
            if self.restart.following.history != self.data.history {
                self.save_epochs();
            }
            let (history, last_in_sync) = (self.data.history, self.restart.following.last_in_sync);
            self.restart.following = Following { history, last_in_sync, ..Following::default() };
        } else if before.primary_link_up {
            self.restart.following.stream_lost = self.has_synced().then_some(self.now);
            self.doubt_primary(primary);
        }
        if is_up != before.primary_link_up {
            self.send_ping(primary, Kind::Ping);
        }
    }

    /// The replication link or the bus link to the primary broke.
    pub(in crate::membership) fn doubt_primary(&mut self, key: NodeKey) {
        if self.members.me.primary() != Some(key) {
            return;
        }
        let link = self.members.get(key).and_then(|node| node.outbound);
        let pings = link.and_then(|id| Some((id, self.links.get(id)?.pings)));
        self.restart.following.doubt = pings;
        self.restart.following.doubted = Some(self.now);
        let is_described = matches!(self.restart.following.source, Some(Source::Described(_)));
        if self.restart.following.comparison == Comparison::Complete && !is_described {
            self.restart.following.comparison = Comparison::Unknown;
        }
    }

    /// The primary answered a ping.
    pub(in crate::membership) fn primary_answered(
        &mut self,
        id: LinkId,
        key: NodeKey,
        header: &Header,
    ) {
        let answers = self.links.get(id).map_or(0, |link| link.answers);
        let stale = matches!(self.restart.following.doubt, Some((link, pings)) if link == id && answers <= pings);
        let still_primary = header.replica_of.is_none();
        if self.members.me.primary() != Some(key) || stale || !still_primary {
            return;
        }
        self.restart.following.doubted = None;
        if self.data.primary_link_up {
            return;
        }
        let is_own_kind = header.status & status::PRESENT != 0;
        // The link is down, so the own offset is constant, and a primary is never behind its replicas.
        let has_all = header.offset >= self.shard_offset() || !self.has_data_to_keep();
        match self.restart.following.comparison {
            Comparison::Complete | Comparison::Diverged => {}
            Comparison::Behind if is_own_kind => {
                if header.status & status::WRITTEN != 0 {
                    self.restart.following.comparison = Comparison::Diverged;
                    self.restart.following.offset_max = Some(SOME_DATA);
                }
            }
            Comparison::Unknown | Comparison::Behind => {
                if has_all || self.restart.following.reassigned {
                    self.restart.following.comparison = Comparison::Complete;
                } else if !is_own_kind {
                    self.primary_is_behind(header.offset);
                }
            }
        }
    }
}
