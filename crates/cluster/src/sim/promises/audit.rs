//! What the checks remember during a run.

use super::machine::Write;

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
    /// It was in sync at its shard's last write, and has kept its files.
    pub may_lead: bool,
    /// It has started from an older folder in this round.
    pub has_old_files: bool,
    pub disk_fault_at: Option<i64>,
    /// When its lease was last seen to be valid, or its state to say that it has none.
    pub honest_at: i64,
}

#[derive(Clone, Debug, Default)]
pub struct Audit {
    pub shards: Vec<Shard>,
    pub members: Vec<Member>,
    /// When a fault last began or ended.
    pub changed_at: i64,
    /// The faults of this round must lose no write.
    pub is_lossless: bool,
    /// An operator has accepted a loss.
    pub has_consent: bool,
    /// Promise 1 does not apply, because a rescue is under way.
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
