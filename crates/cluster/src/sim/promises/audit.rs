//! What the checks remember during a run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::journal::{Key, Write};
use crate::roster::Roster;

/// What the checks remember about a shard.
#[derive(Clone, Debug, Default)]
pub struct Shard {
    /// The last acknowledged write, its node, and that node's term.
    pub last: Write,
    pub primary: usize,
    pub term: u64,
    /// Every later write must rest on this one.
    pub safe: Write,
}

/// What the checks remember about a machine.
#[derive(Clone, Debug, Default)]
pub struct Member {
    /// Since when it has been without a fault.
    pub healthy_since: Option<i64>,
    pub in_sync_since: Option<i64>,
    /// When its process last ran.
    pub ran_at: i64,
    /// It was in sync at its shard's last write, and has kept its files.
    pub may_lead: bool,
    /// It has started from an older folder in this round.
    pub has_old_files: bool,
    /// Its disk has lost synced writes in this round.
    pub has_short_aof: bool,
    /// The last roster that it was seen to have.
    pub roster: Option<Arc<Roster>>,
    pub disk_fault_at: Option<i64>,
    /// When its lease was last seen to be valid, or its state to say that it has none.
    pub honest_at: i64,
}

/// What the checks remember about no-loss mode.
#[derive(Clone, Debug, Default)]
pub struct NoLoss {
    /// Its promises hold for the requests from this moment on; `None` while the mode is off.
    pub since: Option<i64>,
    /// The keys for which they do not hold in this round, for example because an operator has accepted a loss.
    pub waived: BTreeSet<Key>,
    /// The last value of each key that was acknowledged or shown under the promises.
    pub values: BTreeMap<Key, usize>,
    /// When each key's last acknowledged write began.
    pub written_at: BTreeMap<Key, i64>,
    /// The machine and the process that have led in each term.
    pub leaders: BTreeMap<u64, (usize, u64)>,
}

impl NoLoss {
    pub fn confirmed(&self, key: Key) -> usize {
        self.values.get(&key).copied().unwrap_or(0)
    }

    /// Whether the promises hold for a request that began at this moment.
    pub fn covers(&self, key: Key, began: i64) -> bool {
        self.since.is_some_and(|since| began > since) && !self.waived.contains(&key)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Audit {
    pub shards: Vec<Shard>,
    pub members: Vec<Member>,
    /// Every roster that was chosen, by its number and its founding.
    pub rosters: BTreeMap<(u64, u64), Arc<Roster>>,
    pub no_loss: NoLoss,
    /// When a fault last began or ended.
    pub changed_at: i64,
    /// The faults of this round must lose no write.
    pub is_lossless: bool,
    /// An operator has accepted a loss.
    pub has_consent: bool,
    /// Promise 1 does not apply, because of a rescue, or of a manual failover without keepers.
    pub may_split: bool,
    /// A node has started from files that lack one of its votes.
    pub has_forgotten_vote: bool,
    pub has_lost_folder: bool,
    /// The longest time of a sync in this round.
    pub fsync_ms_max: i64,
    pub failure: Option<String>,
}

impl Audit {
    pub fn new(shards: usize) -> Audit {
        Audit { shards: vec![Shard::default(); shards], ..Audit::default() }
    }

    pub fn add_machine(&mut self) {
        self.members.push(Member::default());
    }

    pub fn fail(&mut self, why: String) {
        self.failure.get_or_insert(why);
    }
}
