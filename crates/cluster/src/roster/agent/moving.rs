//! The last step of a slot move. The source stops serving the slots, the target reports that all its members hold the keys, and
//! the source proposes one change of both entries. No timer frees either side while that change may still be chosen.
//!
//! A proposer recomputes its change from the current roster. Only the target's "ready" names a version, so a change of members
//! delays a move but does not end it. `SETSLOT MIGRATING` moves the slot whole, because a move key by key would need a commit
//! in two shards for each key.

use super::Agent;
use crate::SlotSet;
use crate::node_id::NodeId;
use crate::roster::flaws::{self, Flaw};
use crate::roster::message::Message;
use crate::roster::record::{Entry, Roster};
use crate::slot_import::SlotImport;

/// Time between two reports of a target that is ready.
const REPEAT_MS: i64 = 100;

#[derive(Clone, Debug, Default)]
pub(super) struct Moves {
    exports: Vec<Export>,
    imports: Vec<Import>,
}

#[derive(Clone, Debug)]
struct Export {
    about: SlotImport,
    target: NodeId,
    /// The version of the target's entry for which it has reported to be ready.
    ready_at: Option<u64>,
    until: i64,
}

#[derive(Clone, Debug)]
struct Import {
    about: SlotImport,
    /// The journal holds all keys up to this offset.
    end: u64,
    /// The version of this node's entry for which it has reported to be ready, and when it last did.
    ready: Option<(u64, i64)>,
    /// From then on this node wants the move to fail.
    until: i64,
}

impl Agent {
    /// On the source, once the target has been sent every write: stops serving the slots. If nothing is proposed within
    /// `patience_ms`, it serves them again.
    pub fn offer_slots(&mut self, about: SlotImport, target: NodeId, patience_ms: i64) {
        let until = self.awake.saturating_add(patience_ms);
        self.moves.exports.push(Export { about, target, ready_at: None, until });
    }

    /// On the source: proposes the move of these slots no more. What has been proposed may still be chosen.
    pub fn withdraw_slots(&mut self, slots: &SlotSet) {
        self.moves.exports.retain(|export| !export.about.slots.intersects(slots));
    }

    /// The slots that this node must neither read nor write, although the roster may still give them to it.
    #[must_use]
    pub fn frozen_slots(&self) -> SlotSet {
        let forgets = flaws::has(Flaw::SourceResumesByTimer);
        let handed = if forgets { SlotSet::new() } else { self.saved.handed.clone() };
        self.moves.exports.iter().fold(handed, |all, export| all.union(&export.about.slots))
    }

    /// On the target, once the source has stopped serving: all keys are in the journal up to `end`.
    pub fn request_slots(&mut self, about: SlotImport, end: u64, patience_ms: i64) {
        let until = self.awake.saturating_add(patience_ms);
        self.moves.imports.push(Import { about, end, ready: None, until });
    }

    /// On a target that has restarted: an earlier process may have reported to be ready for this move.
    pub fn inherit_import(&mut self, about: SlotImport) {
        let ready = self.entry().map(|entry| (entry.version, 0));
        self.moves.imports.push(Import { about, end: 0, ready, until: i64::MIN });
    }

    /// On the target: gives a move up.
    pub fn abandon_import(&mut self, name: NodeId) {
        for import in self.moves.imports.iter_mut().filter(|import| import.about.name == name) {
            import.until = i64::MIN;
        }
    }

    /// Whether the move may still succeed, so that the target must keep its keys.
    #[must_use]
    pub fn awaits_slots(&self, name: NodeId) -> bool {
        self.moves.imports.iter().any(|import| import.about.name == name)
    }

    pub(super) fn target_ready(&mut self, from: NodeId, name: NodeId, version: u64) {
        let mut exports = self.moves.exports.iter_mut();
        match exports.find(|export| export.about.name == name && export.target == from) {
            Some(export) => export.ready_at = export.ready_at.max(Some(version)),
            None => self.send(from, Message::Declined { name }),
        }
    }

    pub(super) fn advance_moves(&mut self) {
        if self.moves.exports.is_empty() && self.moves.imports.is_empty() {
            return;
        }
        let awake = self.awake;
        let Some(entry) = self.entry().filter(|entry| entry.primary == self.me).cloned() else {
            self.moves = Moves::default();
            return;
        };
        self.moves.exports.retain(|export| {
            awake < export.until && export.about.slots.difference(&entry.slots).is_empty()
        });
        self.moves.imports.retain(|import| {
            let is_bound = import.ready.is_some_and(|(version, _)| version == entry.version);
            !entry.slots.intersects(&import.about.slots) && (awake < import.until || is_bound)
        });
        let safe = match &self.leading {
            Some(_) if flaws::has(Flaw::TargetIsReadyEarly) => u64::MAX,
            Some(leading) if entry.members.len() >= self.facts.copies_min => leading.safe,
            _ if self.is_no_loss() => return,
            _ => u64::MAX,
        };
        let mut reports = Vec::new();
        for import in &mut self.moves.imports {
            let is_due = import
                .ready
                .is_none_or(|(version, at)| version != entry.version || awake - at >= REPEAT_MS);
            if is_due && awake < import.until && safe >= import.end {
                import.ready = Some((entry.version, awake));
                reports.push((import.about.source, import.about.name));
            }
        }
        for (source, name) in reports {
            self.send(source, Message::Ready { name, version: entry.version });
        }
    }

    pub(super) fn wish_move(&self, roster: &Roster, entry: &Entry) -> Option<Roster> {
        if entry.primary != self.me {
            return None;
        }
        // A new version voids what the source may propose, and frees the target to delete the keys.
        if self.moves.imports.iter().any(|import| self.awake >= import.until) {
            return Some(roster.next().edit(entry.shard, |_| {}));
        }
        // An earlier primary could still answer reads of the slots while the target accepts writes.
        let may_move = match &self.leading {
            Some(leading) => {
                leading.is_settled(self.facts.now) || flaws::has(Flaw::NewPrimaryMovesAtOnce)
            }
            None => !self.is_no_loss(),
        };
        self.moves.exports.iter().filter(|_| may_move).find_map(|export| {
            let (slots, version) = (&export.about.slots, export.ready_at?);
            let ignores = flaws::has(Flaw::ChangeIgnoresVersion);
            let target =
                roster.led_by(export.target).filter(|to| to.version == version || ignores)?;
            slots.difference(&entry.slots).is_empty().then(|| {
                let next = roster.next().edit(entry.shard, |from| {
                    from.slots = from.slots.difference(slots);
                });
                next.edit(target.shard, |to| to.slots = to.slots.union(slots))
            })
        })
    }
}
