//! Judges replicas and compares their copies. Elections, handovers, balancing and the keepers' lists all ask here, and the tools
//! read [`Core::sync_state`] in INFO.

use std::cmp::Ordering;

use crate::bus::status;
use crate::membership::core::Core;
use crate::membership::node::Node;
use crate::replication::{Era, SyncState, Version};

/// How fit a replica is to lead, apart from the age of its copy. A greater value is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::membership) struct Fitness {
    /// No option and no shutdown keeps it from taking over.
    pub is_willing: bool,
    /// See [`SyncState`].
    pub is_in_sync: bool,
    pub is_connected: bool,
    /// Its disk has worked for a while, and its AOF is complete. Redis and Valkey do not say.
    pub has_reliable_files: Option<bool>,
}

impl Core {
    /// Whether this replica is in sync; `None` on a primary.
    #[must_use]
    pub fn sync_state(&self) -> Option<SyncState> {
        self.members.me.is_replica().then(|| {
            if self.has_bad_disk() {
                SyncState::BadDisk
            } else if !self.data.primary_link_up {
                SyncState::Disconnected
            } else if self.election.lag.is_too_long {
                SyncState::Lagging
            } else if self.has_incomplete_aof() {
                SyncState::IncompleteAof
            } else {
                SyncState::InSync
            }
        })
    }

    pub(in crate::membership) fn has_incomplete_aof(&self) -> bool {
        self.data.lacks_aof_base
    }

    /// Judges this node by its state, and any other by what it has announced.
    pub(in crate::membership) fn fitness(&self, replica: &Node) -> Fitness {
        let is_me = replica.key == self.members.me.key;
        let is_connected =
            if is_me { self.data.primary_link_up } else { replica.reports(status::REPLICATING) };
        let is_ending =
            if is_me { self.election.is_ending } else { replica.reports(status::ENDING) };
        Fitness {
            is_willing: !replica.no_failover && !is_ending,
            is_in_sync: match is_me {
                true => self.sync_state() == Some(SyncState::InSync),
                false => is_connected && !replica.services.is_some_and(|it| it.is_behind),
            },
            is_connected,
            has_reliable_files: replica.services.and_then(|it| it.disk_works),
        }
    }

    pub(in crate::membership) fn is_in_sync(&self, replica: &Node) -> bool {
        self.fitness(replica).is_in_sync
    }

    /// The era of this node's data, if its history is one of this shard.
    pub(in crate::membership) fn own_era(&self) -> Option<Era> {
        Era::of(self.data.history?, self.members.me.about.shard_id?)
    }

    /// How new this node's copy is. A restarted primary reports the copy that it has loaded.
    pub(in crate::membership) fn own_version(&self) -> Option<Version> {
        if self.is_recovering() {
            return self.restart.loaded_version();
        }
        let version = Version { era: self.own_era()?, offset: self.data.offset };
        (version.offset > 0).then_some(version)
    }

    /// The version of a node's copy, where versions decide.
    pub(in crate::membership) fn version_of(&self, node: &Node) -> Option<Version> {
        match node.key == self.members.me.key {
            _ if !self.has_keepers() => None,
            true => self.own_version(),
            false => node.failover?.version,
        }
    }

    /// Orders the copies of two nodes of one shard. Without keepers, and beside Redis or Valkey, their offsets decide.
    pub(in crate::membership) fn compare_copies(&self, one: &Node, other: &Node) -> Ordering {
        let offset = |node: &Node| match node.key == self.members.me.key {
            true => self.shard_offset(),
            false => node.offset.unwrap_or(0),
        };
        match self.version_of(one).zip(self.version_of(other)) {
            Some((one, other)) => one.cmp(&other),
            None => offset(one).cmp(&offset(other)),
        }
    }

    /// Whether a node has a newer copy than this one.
    pub(in crate::membership) fn is_further(&self, node: &Node) -> bool {
        self.compare_copies(node, &self.members.me).is_gt()
    }

    /// Whether this replica is known to have been in sync when its shard last served.
    pub(in crate::membership) fn was_in_sync(&self) -> bool {
        self.members.me.is_replica()
            && !self.is_loading()
            && (self.has_recent_data() || self.may_revive_shard())
    }

    /// Whether this replica's copy is new enough to lead without an operator's consent. A copy that is at least as new as one that
    /// was in sync is as good as that one, whatever has happened to its process.
    pub(super) fn has_sufficient_copy(&self) -> bool {
        let replicas = self.members.me.primary().into_iter();
        let mut replicas = replicas.flat_map(|primary| self.members.replicas_of(primary));
        let own = self.version_of(&self.members.me);
        let is_matched = |node: &Node| {
            node.is_ok()
                && node.failover.is_some_and(|it| it.was_in_sync && node.key != self.members.me.key)
                && self.version_of(node).is_some_and(|version| Some(version) <= own)
        };
        self.was_in_sync() || own.is_some() && replicas.any(is_matched)
    }
}
