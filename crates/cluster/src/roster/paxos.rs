//! Single-decree Paxos: how the keepers of one roster choose the next. It knows neither time nor what a roster says.

use std::sync::Arc;

use super::flaws::{self, Flaw};
use super::record::Roster;
use super::words::{Reader, Writer};
use crate::node_id::NodeId;

/// Orders the attempts to choose one roster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    pub(super) round: u64,
    /// The proposing process. A restarted node thus never repeats a ballot, and need not save its rounds.
    pub(super) process: u64,
}

/// A value that a keeper has accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    pub(super) ballot: Ballot,
    pub(super) roster: Arc<Roster>,
}

/// A keeper's part. It must be on disk before an answer is sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Acceptor {
    pub promised: Ballot,
    pub accepted: Option<Proposal>,
}

/// A proposer's part: one attempt, with one ballot.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub ballot: Ballot,
    /// The value that the keepers are asked to accept; `None` while promises are collected.
    pub value: Option<Arc<Roster>>,
    /// The keepers that have answered in the present phase.
    pub votes: Vec<NodeId>,
    /// The latest value that a promise has reported.
    latest: Option<Proposal>,
}

impl Ballot {
    pub(super) fn write(&self, out: &mut Writer) {
        out.word(self.round).word(self.process);
    }

    pub(super) fn read(words: &mut Reader<'_>) -> Option<Ballot> {
        Some(Ballot { round: words.number()?, process: words.number()? })
    }
}

impl Proposal {
    pub(super) fn write(&self, out: &mut Writer) {
        self.ballot.write(out);
        self.roster.write(out);
    }

    pub(super) fn read(words: &mut Reader<'_>) -> Option<Proposal> {
        Some(Proposal { ballot: Ballot::read(words)?, roster: Arc::new(Roster::read(words)?) })
    }
}

impl Acceptor {
    /// Promises to accept nothing below `ballot`; false if a higher one has been promised.
    pub fn promise(&mut self, ballot: Ballot) -> bool {
        let is_allowed = ballot >= self.promised;
        if is_allowed && !flaws::has(Flaw::KeeperForgetsPromise) {
            self.promised = ballot;
        }
        is_allowed
    }

    /// False if a higher ballot has been promised.
    pub fn accept(&mut self, proposal: Proposal) -> bool {
        let is_allowed = self.promise(proposal.ballot);
        if is_allowed {
            self.accepted = Some(proposal);
        }
        is_allowed
    }
}

impl Attempt {
    pub const fn new(ballot: Ballot) -> Attempt {
        Attempt { ballot, value: None, votes: Vec::new(), latest: None }
    }

    /// The nodes whose answers count.
    pub fn keepers<'a>(&'a self, present: &'a Roster) -> &'a [NodeId] {
        match &self.value {
            Some(value) if flaws::has(Flaw::NewKeepersDecide) => &value.keepers,
            _ => &present.keepers,
        }
    }

    /// Counts an answer of the present phase; true once a majority has answered.
    pub fn count(&mut self, keeper: NodeId, present: &Roster) -> bool {
        if self.keepers(present).contains(&keeper) && !self.votes.contains(&keeper) {
            self.votes.push(keeper);
        }
        self.votes.len() > self.keepers(present).len() / 2
    }

    /// Notes what a keeper had accepted before its promise.
    pub fn note_accepted(&mut self, accepted: Option<Proposal>) {
        let ballot = |proposal: &Option<Proposal>| proposal.as_ref().map(|one| one.ballot);
        if ballot(&accepted) > ballot(&self.latest) && !flaws::has(Flaw::ProposerIgnoresAccepted) {
            self.latest = accepted;
        }
    }

    /// A value that may have been chosen already, and must therefore be proposed again.
    pub fn inherited(&self) -> Option<Arc<Roster>> {
        self.latest.as_ref().map(|proposal| Arc::clone(&proposal.roster))
    }

    /// Begins the second phase.
    pub fn propose(&mut self, value: Arc<Roster>) {
        assert!(self.value.is_none(), "a ballot has one value");
        self.value = Some(value);
        self.votes.clear();
    }
}
