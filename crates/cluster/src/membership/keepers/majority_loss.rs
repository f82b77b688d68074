//! The rescue of a cluster whose keepers have no majority. It switches the keepers off with a roster that outranks all that the
//! missing nodes can have chosen. Those nodes stay members, so they learn of it when they return. The node that made the rescue
//! then switches the keepers on again, and no-loss mode if that was on.

use super::authority::Authority;
use crate::bus::status;
use crate::membership::action::LogLevel;
use crate::membership::commands::{Reply, fail, ok};
use crate::membership::core::Core;
use crate::membership::node::Node;
use crate::roster::Mode;

impl Core {
    /// CLUSTER KEEPERS ACCEPT-LOSS.
    pub(super) fn abandon_keepers(&mut self) -> Reply {
        let Some(roster) = self.keepers.agent.roster() else { return fail("Keepers are off") };
        let answers = |node: &&Node| {
            node.key == self.members.me.key || (node.is_ok() && self.is_in_contact(node))
        };
        let keepers = self.members.all().filter(|node| node.is_voter());
        if keepers.filter(answers).count() >= self.lease_quorum() {
            return fail(
                "Most keepers have answered lately, so no loss needs to be accepted. Try again if they have just failed",
            );
        }
        self.keepers.rescued_mode = Some(roster.mode);
        self.keepers.agent.abandon_keepers();
        self.apply_roster();
        ok()
    }

    /// Takes the next step back to the mode from before a rescue.
    pub(in crate::membership) fn review_rescue(&mut self) {
        let Some(mode) = self.keepers.rescued_mode else { return };
        match (self.authority(), self.keepers.agent.roster().map(|roster| roster.mode)) {
            (Authority::Votes, _) if !self.is_busy() && self.have_all_returned() => {
                self.keepers.agent.take_founding_failure();
                if let Ok(draft) = self.draft() {
                    let line =
                        "All nodes have returned after the rescue. Switching the keepers on again.";
                    self.log(LogLevel::Notice, line.to_owned());
                    self.keepers.agent.found(draft);
                }
            }
            (_, Some(present)) if present == mode || present == Mode::NoLoss => self.end_rescue(),
            (_, Some(_)) => {
                if let Err(Some(request)) = self.switch_no_loss(true) {
                    self.keepers.chore = Some(request);
                }
            }
            (_, None) => {}
        }
    }

    pub(super) fn end_rescue(&mut self) {
        if self.keepers.rescued_mode.take().is_some() {
            self.save_soon();
        }
    }

    /// A node that has not synced yet may have a copy that would win the next election.
    fn have_all_returned(&self) -> bool {
        let has_synced = |node: &Node| !node.is_replica() || self.fitness(node).is_connected;
        self.members.all().all(has_synced)
            && self.members.others().all(|node| {
                self.is_reached(node)
                    && !node.stamp.is_active
                    && !node.is_candidate()
                    && !node.reports(status::RECOVERING)
            })
    }
}
