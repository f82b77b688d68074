//! Switching keepers on. Votes and a roster must never decide side by side, so the founder first binds every node: a bound node
//! neither votes nor stands. Only the founder ends a bond, with the first roster or by giving up.

use std::sync::Arc;

use super::{Agent, Output};
use crate::node_id::NodeId;
use crate::roster::facts::Draft;
use crate::roster::message::{Message, Objection};
use crate::roster::record::{Mode, Roster};
use crate::roster::saved::Bond;

/// Time between two reminders, in either direction.
const REPEAT_MS: i64 = 200;
/// No failover happens while nodes are bound, so the founder does not wait long.
const PATIENCE_MS: i64 = 3000;

#[derive(Clone, Debug, Default)]
pub(super) struct Founding {
    /// On the founder. It is not saved: a founder that restarts has given up.
    attempt: Option<Attempt>,
    failure: Option<(NodeId, Objection)>,
    due: i64,
}

#[derive(Clone, Debug)]
struct Attempt {
    founding: u64,
    /// `others` holds the nodes that are not bound yet.
    draft: Draft,
    until: i64,
}

impl Agent {
    /// Begins to switch keepers on, unless this node has a roster or is bound.
    pub fn found(&mut self, mut draft: Draft) {
        let own = self.stamp();
        if !own.is_active {
            draft.epoch = draft.epoch.max(own.number);
            let (founding, until) = (self.rng.next_u64().max(1), self.awake + PATIENCE_MS);
            let attempt = Some(Attempt { founding, draft, until });
            self.founding = Founding { attempt, failure: None, due: self.awake };
        }
    }

    /// The node because of which the last founding has failed.
    pub const fn take_founding_failure(&mut self) -> Option<(NodeId, Objection)> {
        self.founding.failure.take()
    }

    /// The founder that this node waits for.
    #[must_use]
    pub fn founder(&self) -> Option<NodeId> {
        let own = self.founding.attempt.as_ref().map(|_| self.me);
        own.or(self.saved.bond.map(|bond| bond.founder))
    }

    /// Answers a [`Message::Bind`]. `verdict` is the greatest epoch that this node has seen, or why it is not ready.
    pub fn bind(&mut self, founder: NodeId, founding: u64, verdict: Result<u64, Objection>) {
        let own = self.stamp();
        if own.founding == founding {
            return;
        }
        match if own.is_active { Err(Objection::Bound) } else { verdict } {
            Ok(epoch) => {
                self.saved.bond = Some(Bond { founder, founding, epoch: epoch.max(own.number) });
                self.is_unsaved = true;
                self.founding.due = self.awake;
            }
            Err(objection) => self.send(founder, Message::Objects { founding, objection }),
        }
    }

    /// Ends the bond without the founder's word. Only an operator can know that the founder is gone for good.
    pub fn break_bond(&mut self) {
        self.saved.bond = None;
        self.is_unsaved = true;
    }

    pub(super) fn founding_number(&self) -> Option<u64> {
        let own = self.founding.attempt.as_ref().map(|attempt| attempt.founding);
        own.or(self.saved.bond.map(|bond| bond.founding))
    }

    pub(super) fn advance_founding(&mut self) {
        if self.awake < self.founding.due {
            return;
        }
        self.founding.due = self.awake + REPEAT_MS;
        if let Some(Bond { founder, founding, epoch }) = self.saved.bond {
            self.send(founder, Message::Bound { founding, epoch });
        }
        let Some(Attempt { founding, draft, until }) = self.founding.attempt.clone() else {
            return;
        };
        let layout = Draft::digest(&draft.entries);
        for node in draft.others {
            if self.awake > until {
                return self.objected(node, founding, Objection::Silent);
            }
            self.send(node, Message::Bind { founding, layout });
        }
    }

    pub(super) fn node_bound(&mut self, node: NodeId, founding: u64, epoch: u64) {
        let Some(attempt) = self.founding.attempt.as_mut().filter(|one| one.founding == founding)
        else {
            if self.saved.roster.as_ref().is_none_or(|roster| roster.founding != founding) {
                self.send(node, Message::Unbind { founding });
            }
            return;
        };
        attempt.draft.others.retain(|other| *other != node);
        attempt.draft.epoch = attempt.draft.epoch.max(epoch);
        let Some(attempt) = self.founding.attempt.take_if(|one| one.draft.others.is_empty()) else {
            return;
        };
        // Terms serve as config epochs, so they continue above those.
        let Draft { mut entries, keepers, epoch, .. } = attempt.draft;
        let number = epoch.saturating_add(1);
        entries.iter_mut().for_each(|entry| entry.version = number);
        let roster = Arc::new(Roster { founding, number, mode: Mode::Keepers, keepers, entries });
        self.outputs.push_back(Output::Broadcast(Message::Chosen(Arc::clone(&roster))));
        self.learn(roster);
    }

    pub(super) fn objected(&mut self, node: NodeId, founding: u64, objection: Objection) {
        if self.founding.attempt.take_if(|attempt| attempt.founding == founding).is_some() {
            self.founding.failure = Some((node, objection));
            self.outputs.push_back(Output::Broadcast(Message::Unbind { founding }));
        }
    }

    pub(super) fn unbind(&mut self, founding: u64) {
        if self.saved.bond.is_some_and(|bond| bond.founding == founding) {
            self.break_bond();
        }
    }
}
