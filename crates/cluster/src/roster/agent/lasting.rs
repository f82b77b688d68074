//! When a life outlasts a crash. With `appendfsync always` it can from its beginning. Any other primary with an AOF makes its
//! life lasting for as long as it is the sole member, in this order:
//!
//! 1. Its replies begin to wait for its disk.
//! 2. The AOF is synced past every earlier reply.
//! 3. It saves that its life is lasting, and how far the AOF reaches.
//! 4. It proposes to drop the last other member.
//!
//! It returns to its `appendfsync` when another node has learned that it is a member.

use super::Agent;
use crate::replication::{Offset, Position};
use crate::roster::flaws::{self, Flaw};
use crate::roster::ledger::Report;

/// The first two steps.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Securing {
    /// The end of the journal when replies began to wait for the disk.
    target: Option<u64>,
    is_synced: bool,
}

impl Securing {
    /// Takes a report from a time when replies waited for the disk.
    pub fn take(&mut self, report: &Report) {
        let target = *self.target.get_or_insert(report.end);
        self.is_synced = report.synced >= target || flaws::has(Flaw::SoleMemberIsNotedUnsynced);
    }
}

impl Agent {
    pub(super) fn is_securing(&self) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.securing.is_some())
    }

    /// Whether the members that hold replies up may be dropped now.
    pub(super) fn may_drop_members(&self) -> bool {
        !self.facts.has_aof
            || self.saved.life.ended_at.is_some()
            || self.leading.as_ref().is_some_and(|leading| leading.has_backup(self, false))
            || flaws::has(Flaw::LastDropPrecedesNote)
    }

    /// Whether this primary's AOF is, or may soon be, the only copy that survives the crash of its process.
    fn relies_on_aof(&self) -> bool {
        if !self.facts.has_aof || self.facts.primary != self.me {
            return false;
        }
        let Some(leading) = &self.leading else { return self.is_no_loss() };
        let life = &self.saved.life;
        let has_begun = life.ended_at.is_some() || life.is_lasting && !self.facts.syncs;
        let must_be_informed = has_begun && !flaws::has(Flaw::SyncEndsBeforeJoinerKnows);
        // A proposal to drop the others may still be chosen.
        has_begun && self.is_proposing() || !leading.has_backup(self, must_be_informed)
    }

    pub(super) fn review_life(&mut self) {
        let relies_on_aof = self.relies_on_aof();
        // A life that the roster names becomes lasting only by the steps above: its unsynced offsets have been counted.
        let may_begin = self.facts.primary == self.me && !self.is_member();
        let life = &mut self.saved.life;
        let before = (life.is_lasting, life.ended_at);
        life.is_lasting = (self.facts.syncs || relies_on_aof) && (life.is_lasting || may_begin);
        life.ended_at.take_if(|_| !relies_on_aof);
        if let Some(leading) = &mut self.leading {
            let synced = leading.securing.filter(|it| it.is_synced).and_then(|it| it.target);
            if let Some((id, offset)) = self.facts.history.zip(synced).filter(|_| relies_on_aof) {
                life.is_lasting = true;
                life.ended_at = Some(Position { id, offset: Offset(offset) });
            }
            let is_due = relies_on_aof && life.ended_at.is_none();
            leading.securing = is_due.then(|| leading.securing.unwrap_or_default());
        }
        self.is_unsaved |= (life.is_lasting, life.ended_at) != before;
        self.is_unsaved |= self.facts.history.is_some_and(|id| life.note_history(id));
    }
}
