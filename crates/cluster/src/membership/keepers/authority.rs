//! The authority for roles and slots: the primaries' votes and claims, or the keepers' roster. The rest of the core asks
//! here wherever the two differ.

use super::state::not_in_transaction;
use crate::bus::Header;
use crate::membership::commands::Reply;
use crate::membership::core::Core;
use crate::membership::event::Command;
use crate::membership::node::Node;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Authority {
    Votes,
    /// Keepers are being switched on. Nothing changes until that has succeeded or failed.
    Nobody,
    Roster,
}

impl Core {
    pub(super) fn authority(&self) -> Authority {
        match self.keepers.agent.roster() {
            Some(_) => Authority::Roster,
            None if self.keepers.agent.founder().is_some() => Authority::Nobody,
            None => Authority::Votes,
        }
    }

    /// Whether keepers are on.
    #[must_use]
    pub fn has_keepers(&self) -> bool {
        self.authority() == Authority::Roster
    }

    /// The node that is switching the keepers on, while this one waits for it.
    #[must_use]
    pub fn awaited_founder(&self) -> Option<crate::NodeId> {
        self.keepers.agent.founder().filter(|_| self.authority() == Authority::Nobody)
    }

    /// Whether this node's shard is in no-loss mode. Any member may then take over, so offsets and the age of data decide
    /// nothing.
    #[must_use]
    pub fn is_guarded(&self) -> bool {
        self.keepers.agent.guarded_entry().is_some()
    }

    /// Whether the claims, corrections and votes in a message count. Those of a node that still goes by a roster may be old.
    pub(in crate::membership) fn heeds_claims(&self, header: &Header) -> bool {
        self.authority() == Authority::Votes && !header.roster.is_active
    }

    /// Whether a node is a primary whatever it says itself.
    pub(in crate::membership) fn is_appointed(&self, node: &Node) -> bool {
        self.keepers.agent.roster().is_some_and(|roster| roster.led_by(node.id).is_some())
    }

    /// Whether the replicas of this shard find their next primary by rank and election.
    pub(in crate::membership) fn holds_elections(&self) -> bool {
        self.authority() != Authority::Nobody && !self.is_guarded()
    }

    /// Looks after the imports when anything may have changed.
    pub(in crate::membership) fn review_imports(&mut self) {
        match self.authority() {
            Authority::Votes => self.review_imports_by_claims(),
            Authority::Nobody => {}
            Authority::Roster => self.review_imports_by_roster(),
        }
    }

    /// Runs a command that must be answered at once.
    pub(in crate::membership) fn execute_at_once(&mut self, command: Command) -> Reply {
        if let Command::Keepers(_) | Command::AbandonKeepers | Command::NoLoss(_) = command {
            return Err(not_in_transaction());
        }
        self.try_command(&command, 0).unwrap_or_else(|_| Err(not_in_transaction()))
    }
}
