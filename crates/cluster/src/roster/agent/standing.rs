//! How a node gets a term: a member replaces a silent primary, a restarted primary asks again, an operator forces a failover, or a
//! primary puts its shard into no-loss mode.
//!
//! Members compare offsets briefly before one takes over, so that the others need no full sync. Each primary switches its own
//! shard to no-loss mode, as its sole member, because only it knows its life.

use larder_base::time::Millis;

use super::Agent;
use crate::node_id::NodeId;
use crate::roster::facts::Request;
use crate::roster::flaws::{self, Flaw};
use crate::roster::message::Message;
use crate::roster::record::{Entry, Roster, Stamp};

/// Time for the other members to report their offsets.
const COMPARE_MS: i64 = 40;
/// A member with a higher offset gets this head start. Any member is a safe choice, but those that are ahead of the new
/// primary need a full sync.
const HEAD_START_MS: i64 = 350;
/// Time between two calls of a restarted primary for a successor.
const CALL_MS: i64 = 100;

#[derive(Clone, Debug)]
pub(super) struct Standing {
    pub term: u64,
    /// When the primary last sent a beat.
    heard_at: i64,
    /// Its process has ended, or it asks to be replaced.
    pub is_vacant: bool,
    /// Since when this member wants to take over.
    since: Option<i64>,
    /// The primary that it wants to replace.
    pub replaces: Option<NodeId>,
    has_better_rival: bool,
    /// When a restarted primary last called for a successor, and when it last closed the connections at its gate.
    called_at: i64,
    failed_at: i64,
}

impl Standing {
    pub const fn new(term: u64, awake: i64) -> Standing {
        Standing {
            term,
            heard_at: awake,
            is_vacant: false,
            since: None,
            replaces: None,
            has_better_rival: false,
            called_at: awake - CALL_MS,
            failed_at: awake,
        }
    }

    pub const fn is_due(&self) -> bool {
        self.since.is_some()
    }
}

impl Agent {
    /// Whether this member's primary sends beats, and does not ask to be replaced.
    #[must_use]
    pub fn hears_primary(&self) -> bool {
        self.standing.as_ref().is_some_and(|standing| {
            !standing.is_vacant && self.awake - standing.heard_at <= self.facts.timeout_ms
        })
    }

    /// The answer to a message that arrives during a save, and the stamp to send with it. Only a beat gets one, because the primary
    /// would drop a silent member, and each change of the members causes another save. The stamp does not claim the newest roster.
    #[must_use]
    pub fn answer_while_unsaved(
        &self,
        from: NodeId,
        message: &Message,
    ) -> Option<(Message, Stamp)> {
        let Message::Beat { term, sent, .. } = *message else { return None };
        let stamp = Stamp { number: self.stamp().number.saturating_sub(1), ..self.stamp() };
        (self.is_current_term(from, term) && !self.is_loading)
            .then(|| (self.echo(term, sent), stamp))
    }

    fn is_current_term(&self, primary: NodeId, term: u64) -> bool {
        let entry = self.roster().and_then(|roster| roster.led_by(primary));
        entry.is_some_and(|entry| entry.is_guarded() && entry.term == term)
    }

    /// An echo promises that this node will not serve before the lease of that beat has run out. It keeps the promise because
    /// it has not learned a later term yet, and waits when it does.
    const fn echo(&self, term: u64, sent: Millis) -> Message {
        Message::Echo { term, sent, life: self.saved.life.id }
    }

    pub(super) fn beat_heard(&mut self, from: NodeId, term: u64, sent: Millis, resigns: bool) {
        let is_current = self.is_current_term(from, term);
        if is_current || flaws::has(Flaw::OldTermIsAcknowledged) {
            self.send(from, self.echo(term, sent));
        }
        let is_own = is_current && from == self.facts.primary;
        if let Some(standing) = self.standing.as_mut().filter(|_| is_own) {
            (standing.heard_at, standing.is_vacant) = (self.awake, resigns);
        }
    }

    pub(super) fn rival_heard(&mut self, from: NodeId, term: u64, offset: u64) {
        let is_better = (offset, self.me) > (self.facts.offset, from) && from != self.facts.primary;
        if let Some(standing) = self.standing.as_mut().filter(|standing| standing.term == term) {
            standing.has_better_rival |= is_better;
        }
    }

    fn is_eligible(&self) -> bool {
        self.is_member() || flaws::has(Flaw::NonMemberLeads)
    }

    fn may_stand(&self) -> bool {
        self.is_eligible() && !self.is_comparing() && self.facts.may_stand && self.facts.is_fit
    }

    pub(super) fn advance_standing(&mut self) {
        if self.standing.is_none() {
            return;
        }
        let (awake, primary) = (self.awake, self.facts.primary);
        let needs_successor = !self.is_eligible() || self.is_behind_a_member();
        let stands = self.may_stand() && !self.hears_primary();
        let Some(standing) = &mut self.standing else { return };
        let term = standing.term;
        let message = if primary == self.me {
            if awake - standing.failed_at > self.facts.timeout_ms {
                standing.failed_at = awake;
                self.orders.failures += 1;
            }
            if !needs_successor || awake - standing.called_at < CALL_MS {
                return;
            }
            standing.called_at = awake;
            Message::Beat { term, sent: self.facts.now, resigns: true }
        } else {
            let begins = stands && standing.since.is_none();
            standing.since = standing.since.or(Some(awake)).filter(|_| stands);
            standing.replaces = stands.then_some(primary);
            standing.has_better_rival &= stands && !begins;
            if !begins {
                return;
            }
            Message::Standing { term, offset: self.facts.offset, answers: false }
        };
        let members = self.entry().map(|entry| entry.members.clone()).unwrap_or_default();
        for member in members {
            if member.node != self.me && member.node != primary {
                self.send(member.node, message.clone());
            }
        }
    }

    pub(super) fn wish_term(&self, roster: &Roster, entry: &Entry) -> Option<Roster> {
        let is_primary = entry.primary == self.me;
        let (is_asked, accepts_loss) = match self.facts.request {
            Some(Request::TakeOver { accept_loss }) => (true, accept_loss),
            _ => (false, false),
        };
        // Whether this node becomes the only member.
        let alone = match &self.standing {
            None if entry.is_guarded() => return None,
            None if is_primary => (self.is_no_loss() && self.facts.is_fit).then_some(true)?,
            None => is_asked.then_some(false)?,
            Some(_) if !self.is_eligible() => accepts_loss.then_some(true)?,
            Some(_) if self.is_comparing() => accepts_loss.then_some(false)?,
            Some(standing) => {
                let wait = COMPARE_MS + if standing.has_better_rival { HEAD_START_MS } else { 0 };
                let is_due = standing.since.is_some_and(|since| self.awake - since >= wait);
                (is_primary || is_asked || is_due).then_some(false)?
            }
        };
        let own = self.member();
        Some(roster.next().edit(entry.shard, |entry| {
            (entry.term, entry.primary, entry.process) = (entry.version, self.me, self.process);
            if alone {
                entry.members = vec![own];
            } else if flaws::has(Flaw::NonMemberLeads) && entry.is_guarded() {
                entry.members.retain(|member| member.node != own.node);
                entry.members.push(own);
            }
        }))
    }
}
