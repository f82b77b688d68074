//! Runs Paxos for the next roster, as a keeper and as a proposer: when to begin, to repeat and to give way.

use std::sync::Arc;

use larder_base::time::Millis;

use super::{Agent, Output};
use crate::node_id::NodeId;
use crate::roster::flaws::{self, Flaw};
use crate::roster::message::Message;
use crate::roster::paxos::{Attempt, Ballot, Proposal};
use crate::roster::record::{Mode, Roster};
use crate::timers::Timers;

/// Keepers that have not answered are asked again after this time, with the same ballot: a slow disk must not restart the run.
const REPEAT_MS: i64 = 100;
/// The unit of the random delay after a lost attempt. It doubles with each further loss.
const BACKOFF_MS: u64 = 25;
const DOUBLINGS_MAX: u32 = 4;
/// A decision takes at most this many saves in a row: a promise and an acceptance, by the proposer and by the other keepers.
const SAVES: i64 = 4;
/// A rival gets at most so many node timeouts for them.
const YIELD_TIMEOUTS_MAX: i64 = 5;
/// The numbers that a roster without a decision skips. It then also replaces those that the lost keepers chose unnoticed.
const UNNOTICED_MAX: u64 = 1000;

#[derive(Clone, Debug, Default)]
pub(super) struct Deciding {
    attempt: Option<Attempt>,
    /// The highest round that this node has seen.
    round: u64,
    /// When to begin an attempt at the earliest, or to repeat its messages.
    due: i64,
    losses: u32,
    /// The latest request of a rival: its ballot, and whether it carried a value.
    rival: Option<(Ballot, bool)>,
    /// Until then this node leaves the decision to that rival.
    yields_until: i64,
    /// When the last attempt began. Unlike the other times, this one is on the real clock, which also runs during a save.
    begun: Millis,
    /// A value that this keeper accepts when the lease that it has given has ended: its proposer, and when that last asked.
    held: Option<(NodeId, Proposal, i64)>,
    /// When this keeper last saw a proposer at work: it accepted a value, or gave another node a new promise.
    voted_at: i64,
    /// This node has sent a value of its own, which may still be chosen. It goes on until it knows the next roster.
    pub must_finish: bool,
    /// An attempt is about to begin.
    pub is_busy: bool,
}

impl Deciding {
    pub const fn holds_value(&self) -> bool {
        self.held.is_some()
    }

    pub fn new(must_finish: bool) -> Deciding {
        Deciding { must_finish, ..Deciding::default() }
    }
}

impl Agent {
    /// The keepers that have not answered this node's present attempt.
    #[must_use]
    pub fn silent_keepers(&self) -> Vec<NodeId> {
        let Some((attempt, roster)) = self.deciding.attempt.as_ref().zip(self.roster()) else {
            return Vec::new();
        };
        attempt.keepers(roster).iter().filter(|id| !attempt.votes.contains(id)).copied().collect()
    }

    /// The primaries that this keeper has been asked to replace. That may be chosen at any moment, so they get no further lease.
    pub fn deposed(&self) -> impl Iterator<Item = NodeId> {
        let held = self.deciding.held.as_ref().map(|(_, proposal, _)| proposal);
        let proposals = held.into_iter().chain(&self.saved.acceptor.accepted);
        proposals.flat_map(|proposal| self.replaced_by(&proposal.roster))
    }

    /// Whether a node is among [`Agent::deposed`].
    #[must_use]
    pub fn deposes(&self, node: NodeId) -> bool {
        self.deposed().any(|it| it == node)
    }

    /// The primaries that the next roster would replace. No-loss mode has leases of its own.
    fn replaced_by(&self, next: &Roster) -> impl Iterator<Item = NodeId> {
        next.entries.iter().filter(|entry| entry.term == next.number).filter_map(|entry| {
            let present = self.roster()?.entry(entry.shard)?;
            (present.primary != entry.primary && !present.is_guarded()).then_some(present.primary)
        })
    }

    /// Accepts the value that was held back, or gives it up if its proposer has.
    fn review_held(&mut self, patience: i64) {
        let Some((from, proposal, asked_at)) = self.deciding.held.take() else { return };
        if self.replaced_by(&proposal.roster).all(|node| self.facts.ungranted.contains(&node)) {
            self.answer_as_keeper(from, proposal.ballot, Some(proposal));
        } else if self.awake - asked_at <= patience {
            self.deciding.held = Some((from, proposal, asked_at));
        }
    }

    /// Takes the requests to the other keepers out of the outputs, if the only unsaved change is this node's own vote. All keepers then save
    /// at the same time. The own vote still counts only once it is saved, because no answer is read before that.
    pub fn early_requests(&mut self) -> Vec<(NodeId, Message)> {
        let mut requests = Vec::new();
        if self.has_unsaved_vote && !self.is_unsaved {
            for output in std::mem::take(&mut self.outputs) {
                match output {
                    Output::Send(
                        to,
                        request @ (Message::Prepare { .. } | Message::Accept { .. }),
                    ) => {
                        requests.push((to, request));
                    }
                    output => self.outputs.push_back(output),
                }
            }
        }
        requests
    }

    /// Another replica of this shard has sent a message. If it is ahead with an attempt of its own, it gets a node timeout for each phase.
    /// On slow disks its saves take longer than the head start of a better rank, and the two would outbid each other.
    pub fn yield_to_rival(&mut self, message: &Message) {
        let (number, ballot, has_value) = match message {
            Message::Prepare { number, ballot } => (*number, *ballot, false),
            Message::Accept { number, proposal } => (*number, proposal.ballot, true),
            _ => return,
        };
        let is_ahead = number == self.stamp().number && ballot >= self.saved.acceptor.promised;
        let deciding = &mut self.deciding;
        let is_ahead = is_ahead && !flaws::has(Flaw::CandidatesOutbidEachOther);
        if is_ahead && Some((ballot, has_value)) > deciding.rival {
            (deciding.rival, deciding.attempt) = (Some((ballot, has_value)), None);
            deciding.yields_until = self.awake + self.facts.timeout_ms;
        }
    }

    /// Writes the last roster without a decision, on an operator's word that most keepers are gone for good.
    pub fn abandon_keepers(&mut self) {
        let Some(present) = self.roster() else { return };
        let number = present.number.saturating_add(UNNOTICED_MAX);
        let last = Arc::new(Roster { number, ..present.with_mode(Mode::Off) });
        self.outputs.push_back(Output::Broadcast(Message::Chosen(Arc::clone(&last))));
        self.learn(last);
    }

    pub(super) fn advance_deciding(&mut self) {
        let patience = match flaws::has(Flaw::AbandonedProposalLingers) {
            true => self.facts.timeout_ms * YIELD_TIMEOUTS_MAX,
            false => Timers::new(self.facts.timeout_ms.unsigned_abs()).abandoned_proposal(),
        };
        self.review_held(patience);
        // A value that its proposer has abandoned would otherwise take effect much later, with the next change.
        let lingers = self.saved.acceptor.accepted.is_some()
            && self.awake - self.deciding.voted_at > patience;
        let is_accepting = self.deciding.attempt.as_ref().is_some_and(|one| one.value.is_some());
        let is_wanted = self.roster().is_some()
            && (lingers || is_accepting || self.deciding.must_finish || self.wish().is_some());
        let deciding = &mut self.deciding;
        if !is_wanted {
            deciding.attempt = None;
        } else if self.awake >= deciding.due.max(deciding.yields_until) {
            if deciding.attempt.is_none() {
                let seen = deciding.round.max(self.saved.acceptor.promised.round);
                deciding.round = seen.saturating_add(1);
                let ballot = Ballot { round: deciding.round, process: self.process };
                deciding.attempt = Some(Attempt::new(ballot));
                deciding.begun = self.facts.now;
            }
            self.ask_keepers();
        }
        self.deciding.is_busy = is_wanted && self.deciding.attempt.is_none();
    }

    /// A roster was learned, so all that concerned its predecessor is over.
    pub(super) fn end_decision(&mut self) {
        let has_lost = self.deciding.attempt.is_some() || self.deciding.is_busy;
        let delay = if has_lost { self.rng.below(BACKOFF_MS).cast_signed() } else { 0 };
        self.deciding = Deciding { due: self.awake + delay, ..Deciding::default() };
    }

    fn ask_keepers(&mut self) {
        let Some(attempt) = &self.deciding.attempt else { return };
        let (number, ballot) = (self.stamp().number, attempt.ballot);
        let message = match attempt.value.clone() {
            Some(roster) => Message::Accept { number, proposal: Proposal { ballot, roster } },
            None => Message::Prepare { number, ballot },
        };
        self.deciding.due = self.awake + REPEAT_MS;
        for keeper in self.silent_keepers() {
            self.send_or_hear(keeper, message.clone());
        }
    }

    fn send_or_hear(&mut self, to: NodeId, message: Message) {
        if to == self.me { self.paxos_heard(to, message) } else { self.send(to, message) }
    }

    pub(super) fn paxos_heard(&mut self, from: NodeId, message: Message) {
        let Some(roster) = self.roster().cloned() else { return };
        let own = roster.number;
        let ours = self.deciding.attempt.as_ref().map(|attempt| attempt.ballot);
        match message {
            Message::Prepare { number, ballot } if number == own => {
                self.answer_as_keeper(from, ballot, None);
            }
            Message::Accept { number, proposal }
                if number == own && proposal.roster.follows(&roster) =>
            {
                let must_wait = proposal.ballot >= self.saved.acceptor.promised
                    && self.replaced_by(&proposal.roster).next().is_some();
                if !must_wait {
                    self.answer_as_keeper(from, proposal.ballot, Some(proposal));
                } else if self
                    .deciding
                    .held
                    .as_ref()
                    .is_none_or(|it| it.1.ballot <= proposal.ballot)
                {
                    self.deciding.held = Some((from, proposal, self.awake));
                }
            }
            Message::Promise { number, ballot, accepted }
                if (number, Some(ballot)) == (own, ours)
                    && accepted.as_ref().is_none_or(|it| it.roster.follows(&roster)) =>
            {
                self.promised(from, &roster, accepted);
            }
            Message::Accepted { number, ballot } if (number, Some(ballot)) == (own, ours) => {
                self.accepted(from, &roster);
            }
            Message::Outbid { number, ballot }
                if number == own && ours.is_some_and(|b| b < ballot) =>
            {
                self.give_way(ballot);
            }
            _ => {}
        }
    }

    fn answer_as_keeper(&mut self, to: NodeId, ballot: Ballot, proposal: Option<Proposal>) {
        let (number, before) = (self.stamp().number, self.saved.acceptor.clone());
        let acceptor = &mut self.saved.acceptor;
        let answer = match proposal {
            None => acceptor.promise(ballot).then(|| Message::Promise {
                number,
                ballot,
                accepted: acceptor.accepted.clone(),
            }),
            Some(proposal) => {
                // A proposer that is outbid must not make the keeper with the highest ballot give up its attempt too.
                let is_accepted = acceptor.accept(proposal);
                if is_accepted {
                    self.deciding.voted_at = self.awake;
                }
                is_accepted.then_some(Message::Accepted { number, ballot })
            }
        };
        let answer = answer.unwrap_or(Message::Outbid { number, ballot: acceptor.promised });
        let has_voted = *acceptor != before;
        self.has_unsaved_vote |= has_voted;
        // All keepers find a value abandoned at the same time. They leave it to the highest ballot, or they would outbid each other.
        if has_voted && to != self.me {
            self.deciding.voted_at = self.awake;
        }
        self.send_or_hear(to, answer);
    }

    fn promised(&mut self, keeper: NodeId, present: &Roster, accepted: Option<Proposal>) {
        let Some(attempt) = self.deciding.attempt.as_mut().filter(|one| one.value.is_none()) else {
            return;
        };
        attempt.note_accepted(accepted);
        if !attempt.count(keeper, present) {
            return;
        }
        match attempt.inherited().or_else(|| self.own_value(present)) {
            Some(value) => {
                if let Some(attempt) = &mut self.deciding.attempt {
                    attempt.propose(value);
                }
                self.ask_keepers();
            }
            None => self.deciding.attempt = None,
        }
    }

    /// The value to propose where the choice is free. From now on this node must allow for its being chosen.
    fn own_value(&mut self, present: &Roster) -> Option<Arc<Roster>> {
        let must_end = self.deciding.must_finish || self.saved.acceptor.accepted.is_some();
        let next = self.wish().or_else(|| must_end.then(|| present.next()))?;
        if !next.follows(present) || !next.is_consistent() {
            // No node could read it, not even this one from its own nodes.conf.
            self.log(format!(
                "BUG: the change to roster {} is invalid, and is not proposed",
                present.number
            ));
            return None;
        }
        self.deciding.must_finish = true;
        if let Some((old, new)) = present.led_by(self.me).zip(next.led_by(self.me)) {
            let handed = self.saved.handed.union(&old.slots.difference(&new.slots));
            self.is_unsaved |= handed != self.saved.handed;
            self.saved.handed = handed;
            if let Some(leading) = &mut self.leading {
                leading.note_proposed(&new.members);
            }
        }
        Some(Arc::new(next))
    }

    fn accepted(&mut self, keeper: NodeId, present: &Roster) {
        let Some(attempt) = &mut self.deciding.attempt else { return };
        let Some(value) = attempt.value.clone() else { return };
        if attempt.count(keeper, present) {
            assert!(value.follows(present), "a chosen roster is the next one");
            self.deciding.attempt = None;
            self.outputs.push_back(Output::Broadcast(Message::Chosen(Arc::clone(&value))));
            self.learn(value);
        }
    }

    fn give_way(&mut self, higher: Ballot) {
        let deciding = &mut self.deciding;
        let range = BACKOFF_MS << deciding.losses.min(DOUBLINGS_MAX);
        // On slow disks, two proposers would outbid each other for ever. The lost attempt shows how long a save takes. After
        // a first loss there may be no rival, but only an old promise.
        let has_rival = deciding.losses > 0 && !flaws::has(Flaw::CandidatesOutbidEachOther);
        let took = if has_rival { self.facts.now.since(deciding.begun) } else { 0 };
        let yielded = (took * SAVES).min(self.facts.timeout_ms.saturating_mul(YIELD_TIMEOUTS_MAX));
        deciding.attempt = None;
        deciding.round = deciding.round.max(higher.round);
        deciding.losses = deciding.losses.saturating_add(1);
        deciding.due = self.awake + yielded + (range + self.rng.below(range)).cast_signed();
    }
}
