//! One node's part in the roster: it learns rosters, answers as a keeper, and proposes the changes that its own node needs. A
//! node never proposes on another's behalf, so a node that hears nothing changes nothing.
//!
//! Call [`Agent::advance`] after every other input, and ten times a second. Then, in this order: send [`Agent::early_requests`], sync
//! [`Agent::saved`] to disk if [`Agent::must_save`], take the role and the slots from [`Agent::roster`], obey [`Agent::orders`], and send
//! the outputs.

mod comparing;
mod deciding;
mod founding;
mod lasting;
mod leading;
mod moving;
mod standing;

use std::collections::VecDeque;
use std::sync::Arc;

use larder_base::Rng;
use larder_base::time::Millis;

use self::comparing::Comparison;
use self::deciding::Deciding;
use self::founding::Founding;
use self::leading::Leading;
use self::moving::Moves;
use self::standing::Standing;
use super::facts::{Facts, Request};
use super::flaws::{self, Flaw};
use super::ledger::{Credentials, Orders};
use super::message::Message;
use super::paxos::Acceptor;
use super::record::{Entry, Member, Mode, Roster, Stamp};
use super::saved::{Life, Saved};
use crate::SlotSet;
use crate::node_id::NodeId;
use crate::replication::Position;

/// A longer gap between two calls is a pause of this process, and does not count as the others' silence.
const STEP_MS_MAX: i64 = 200;
/// Time between two calls while a decision is under way.
const HURRY_MS: i64 = 10;

/// What an agent wants done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a message to a node. It may get lost.
    Send(NodeId, Message),
    /// Send a message to all nodes.
    Broadcast(Message),
    /// Write a line to the log.
    Log(String),
}

/// The state machine. The module documentation describes how to drive it.
#[derive(Clone, Debug)]
pub struct Agent {
    me: NodeId,
    process: u64,
    rng: Rng,
    facts: Facts,
    /// Milliseconds for which this process has run. Timeouts use this clock, and leases use the real one.
    awake: i64,
    saved: Saved,
    /// Something other than a keeper's promise or acceptance has changed in `saved`.
    is_unsaved: bool,
    has_unsaved_vote: bool,
    deciding: Deciding,
    founding: Founding,
    /// Set while this process is the primary of a shard in no-loss mode.
    leading: Option<Leading>,
    /// Set while this node is in such a shard, and `leading` is not.
    standing: Option<Standing>,
    /// Set after a crash, until this member knows that its files lack nothing that another member has.
    comparison: Option<Comparison>,
    moves: Moves,
    /// This node is loading its data, so it acts only as a keeper.
    is_loading: bool,
    orders: Orders,
    outputs: VecDeque<Output>,
}

impl Agent {
    /// The agent of a process that starts. `loaded` is the position of the data that it has loaded.
    #[must_use]
    pub fn new(
        me: NodeId,
        saved: Option<Saved>,
        loaded: Option<Position>,
        facts: Facts,
        seed: u64,
    ) -> Agent {
        let mut rng = Rng::new(seed);
        let mut saved = saved.unwrap_or_default();
        let old = std::mem::take(&mut saved.life);
        let goes_on = old.goes_on(loaded, facts.has_aof);
        let id = if goes_on { old.id } else { rng.next_u64() };
        let is_primary = facts.primary == me;
        // A primary may be the sole member, and may crash again before it leads.
        let may_be_alone = goes_on && is_primary && facts.has_aof;
        // This also removes the note of an orderly shutdown, which is true for one start only. For a lasting life it remains
        // true that its files reach at least that far.
        saved.life = Life::new(id, may_be_alone || goes_on && facts.syncs);
        saved.life.ended_at = old.ended_at.filter(|_| may_be_alone);
        let has_crashed = goes_on && old.ended_at != loaded;
        let comparison = loaded
            .filter(|_| has_crashed && !flaws::has(Flaw::RestartSkipsComparison))
            .map(|loaded| Comparison::new(is_primary.then_some(loaded.offset.0)));
        if let Some(loaded) = loaded {
            saved.life.note_history(loaded.id);
        }
        let mut agent = Agent { comparison, ..Agent::with_state(me, saved, facts, rng) };
        agent.take_role(false);
        agent
    }

    /// The agent of a replica that is loading its data. It leaves its life as it is, for the next agent to judge.
    #[must_use]
    pub fn while_loading(me: NodeId, saved: Option<Saved>, facts: Facts, seed: u64) -> Agent {
        let agent = Agent::with_state(me, saved.unwrap_or_default(), facts, Rng::new(seed));
        Agent { is_loading: true, ..agent }
    }

    fn with_state(me: NodeId, saved: Saved, facts: Facts, mut rng: Rng) -> Agent {
        Agent {
            me,
            process: rng.next_u64(),
            rng,
            facts,
            awake: 0,
            deciding: Deciding::new(!saved.handed.is_empty()),
            saved,
            is_unsaved: true,
            has_unsaved_vote: false,
            founding: Founding::default(),
            leading: None,
            standing: None,
            comparison: None,
            moves: Moves::default(),
            is_loading: false,
            orders: Orders::default(),
            outputs: VecDeque::new(),
        }
    }

    /// Time has passed, or the node has changed.
    pub fn advance(&mut self, facts: Facts) {
        self.set_time(facts.now);
        let has_left = facts.primary != self.facts.primary;
        self.facts = Facts { now: self.facts.now, ..facts };
        if has_left {
            self.renew_life();
            self.take_role(false);
        }
        if self.is_loading {
            return self.advance_deciding();
        }
        self.review_life();
        self.advance_founding();
        self.advance_leading();
        self.advance_comparison();
        self.advance_standing();
        self.advance_moves();
        self.advance_deciding();
        self.write_orders();
    }

    /// Any message has come from a node with this stamp. Returns the roster that this node lacks, for the caller to send.
    #[must_use]
    pub fn update_for(&self, theirs: Stamp) -> Option<Message> {
        let roster = self.saved.roster.as_ref()?;
        let lacks = match roster.founding == theirs.founding {
            true => theirs.number < roster.number && theirs.is_active,
            false if theirs.is_active => (1..roster.number).contains(&theirs.number),
            false => roster.is_active(),
        };
        lacks.then(|| Message::Chosen(Arc::clone(roster)))
    }

    /// A message has come from an agent with this stamp. [`Message::Bind`] goes to [`Agent::bind`] instead.
    pub fn receive(&mut self, now: Millis, from: NodeId, theirs: Stamp, message: Message) {
        self.set_time(now);
        match message {
            Message::Chosen(roster) => self.offered(roster),
            Message::Bound { founding, epoch } => self.node_bound(from, founding, epoch),
            Message::Objects { founding, objection } => self.objected(from, founding, objection),
            Message::Unbind { founding } => self.unbind(founding),
            Message::Behind | Message::Bind { .. } | Message::WasInSync { .. } => {}
            _ if self.roster().is_none_or(|own| own.founding != theirs.founding) => {}
            // An echo or an offset would speak for data that has not been judged yet.
            Message::Beat { .. } | Message::Standing { .. } if self.is_loading => {}
            Message::Beat { term, sent, resigns } => self.beat_heard(from, term, sent, resigns),
            Message::Echo { term, sent, life } => {
                self.echo_heard(Member { node: from, life }, term, sent);
                self.note_informed(Member { node: from, life }, theirs.number);
            }
            Message::Standing { term, offset, answers } => {
                self.rival_heard(from, term, offset);
                if theirs == self.stamp() {
                    self.offset_heard(from, offset, answers);
                }
            }
            Message::Ready { name, version } => self.target_ready(from, name, version),
            Message::Declined { name } => self.abandon_import(name),
            Message::Prepare { .. }
            | Message::Promise { .. }
            | Message::Accept { .. }
            | Message::Accepted { .. }
            | Message::Outbid { .. } => self.paxos_heard(from, message),
        }
        let own = self.stamp();
        if own.founding == theirs.founding && own.number < theirs.number && own.is_active {
            self.send(from, Message::Behind);
        }
    }

    /// The port of a node refuses connections, so its process has ended.
    pub fn refused_by(&mut self, node: NodeId) {
        if let Some(leading) = &mut self.leading {
            leading.note_ended(node);
        }
        if let Some(standing) = self.standing.as_mut().filter(|_| node == self.facts.primary) {
            standing.is_vacant = true;
        }
    }

    /// This replica is about to connect to its primary. A replica that is no member takes a new life, because the link may
    /// bring a full sync: save before the credentials are used. `None` if the shard is not in no-loss mode.
    pub fn begin_link(&mut self) -> Option<Credentials> {
        let term = self.guarded_entry()?.term;
        // A proposal that names the present life may still be chosen.
        let is_fresh = !self.is_member() && !self.deciding.must_finish;
        if is_fresh {
            self.renew_life();
        }
        let is_fresh = is_fresh || flaws::has(Flaw::CopyKeepsLife);
        let is_lasting = self.saved.life.is_lasting;
        Some(Credentials { term, member: self.member(), is_lasting, is_fresh })
    }

    /// The next thing to do.
    pub fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Whether [`Agent::saved`] has changed since this was last asked.
    pub fn must_save(&mut self) -> bool {
        let has_voted = std::mem::take(&mut self.has_unsaved_vote);
        (std::mem::take(&mut self.is_unsaved) || has_voted) && self.saved().is_some()
    }

    /// The state for the disk; `None` if keepers were never on.
    #[must_use]
    pub fn saved(&self) -> Option<&Saved> {
        (self.saved.roster.is_some() || self.saved.bond.is_some()).then_some(&self.saved)
    }

    /// When [`Agent::advance`] is wanted before the next regular call.
    #[must_use]
    pub fn next_step(&self) -> Option<Millis> {
        let is_busy = self.deciding.is_busy
            || self.deciding.holds_value()
            || self.standing.as_ref().is_some_and(Standing::is_due)
            || self.is_securing();
        let soon = is_busy.then(|| self.facts.now.saturating_add(HURRY_MS));
        soon.or_else(|| self.leading.as_ref()?.next_beat())
    }

    /// The roster, while keepers are on.
    #[must_use]
    pub fn roster(&self) -> Option<&Arc<Roster>> {
        self.saved.roster.as_ref().filter(|roster| roster.is_active())
    }

    /// The newest roster, even if it has switched keepers off.
    #[must_use]
    pub const fn last_roster(&self) -> Option<&Arc<Roster>> {
        self.saved.roster.as_ref()
    }

    /// What this node's messages say about its roster.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        match self.founding_number() {
            Some(founding) => Stamp { founding, number: 0, is_active: true },
            None => self.saved.roster.as_deref().map(Roster::stamp).unwrap_or_default(),
        }
    }

    /// The node that this one is to replicate, or its own ID.
    #[must_use]
    pub const fn primary(&self) -> NodeId {
        self.facts.primary
    }

    /// The entry of this node's shard.
    #[must_use]
    pub fn entry(&self) -> Option<&Entry> {
        self.roster()?.led_by(self.facts.primary)
    }

    /// The same, if the shard is in no-loss mode.
    #[must_use]
    pub fn guarded_entry(&self) -> Option<&Entry> {
        self.entry().filter(|entry| entry.is_guarded())
    }

    /// This node with its present life.
    #[must_use]
    pub const fn member(&self) -> Member {
        Member { node: self.me, life: self.saved.life.id }
    }

    /// Whether this process has asked for its present term. Otherwise it may lack the data for which that term was given.
    #[must_use]
    pub fn has_asked_for_term(&self) -> bool {
        self.entry().is_some_and(|entry| entry.process == self.process)
    }

    /// Whether this node holds every acknowledged write of its shard.
    #[must_use]
    pub fn is_member(&self) -> bool {
        let own = self.member();
        self.entry().is_some_and(|entry| {
            entry.members.contains(&own)
                || flaws::has(Flaw::LivesAreNotCompared)
                    && entry.members.iter().any(|member| member.node == own.node)
        })
    }

    /// Whether this node is named as a primary in no-loss mode, and cannot confirm any reply: it has restarted, or its gate has
    /// been shut for the node timeout.
    #[must_use]
    pub fn is_unconfirmed(&self) -> bool {
        match &self.leading {
            Some(leading) => leading.is_stuck,
            None => self.standing.is_some() && self.facts.primary == self.me,
        }
    }

    /// What the data plane must obey, as of the last [`Agent::advance`].
    #[must_use]
    pub const fn orders(&self) -> &Orders {
        &self.orders
    }

    /// Whether a change that this node has proposed may still be chosen.
    #[must_use]
    pub const fn is_proposing(&self) -> bool {
        self.deciding.must_finish
    }

    /// For an agent that replaces another in the same process: [`Orders::failures`] goes on from here.
    pub const fn continue_failures(&mut self, failures: u64) {
        self.orders.failures = failures;
    }

    fn set_time(&mut self, now: Millis) {
        self.awake += now.since(self.facts.now).clamp(0, STEP_MS_MAX);
        self.facts.now = self.facts.now.max(now);
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.outputs.push_back(Output::Send(to, message));
    }

    fn log(&mut self, line: String) {
        self.outputs.push_back(Output::Log(line));
    }

    fn renew_life(&mut self) {
        if !flaws::has(Flaw::CopyKeepsLife) {
            self.is_unsaved |= self.saved.life.is_lasting || self.facts.syncs;
            self.saved.life = Life::new(self.rng.next_u64(), self.facts.syncs);
            self.comparison = None;
        }
    }

    /// Whether a roster has a keeper of the present one, and so cannot be that of another cluster.
    #[must_use]
    pub fn shares_keeper_with(&self, other: &Roster) -> bool {
        self.roster().is_some_and(|own| own.keepers.iter().any(|id| other.keepers.contains(id)))
    }

    /// Another node has sent a roster.
    fn offered(&mut self, roster: Arc<Roster>) {
        let own = self.stamp();
        let is_wanted = match own.founding == roster.founding {
            true => own.is_active && roster.number > own.number,
            // This node has missed a rescue.
            false if own.is_active => {
                roster.number > own.number && self.shares_keeper_with(&roster)
            }
            false => roster.is_active() && roster.number > own.number,
        };
        if is_wanted {
            self.learn(roster);
        }
    }

    fn learn(&mut self, roster: Arc<Roster>) {
        let before = self.entry().cloned();
        // The first roster names each shard after its primary.
        let first = self.saved.bond.map(|_| self.facts.primary);
        let shard = before.as_ref().map(|entry| entry.shard).or(first);
        // A replica stays in its shard, even if its former primary has another one by now.
        let entry = roster.led_by(self.me).or_else(|| roster.entry(shard?));
        self.facts.primary = entry.map_or(self.facts.primary, |entry| entry.primary);
        // The request may be about the old roster. The next call of `advance` brings the present one.
        self.facts.request = None;
        self.saved.roster = Some(roster);
        self.saved.acceptor = Acceptor::default();
        self.saved.handed = SlotSet::new();
        self.saved.bond = None;
        self.is_unsaved = true;
        self.end_decision();
        let was_serving = before.is_some_and(|old| old.primary == self.me && !old.is_guarded());
        self.take_role(was_serving);
    }

    /// Derives the role from the roster. `was_serving`: this node was the shard's primary before it entered no-loss mode.
    fn take_role(&mut self, was_serving: bool) {
        let entry = self.guarded_entry().cloned();
        let led = entry.as_ref().filter(|entry| {
            let is_own_term = entry.process == self.process || flaws::has(Flaw::RestartResumesTerm);
            entry.primary == self.me && is_own_term && self.may_lead()
        });
        let is_gated = self.orders.is_gated;
        let ended = self.leading.take_if(|old| led.is_none_or(|entry| entry.term != old.term));
        if is_gated && self.leading.is_none() {
            // The same term without members means that no-loss mode was switched off, and nobody has taken over.
            let own = self.saved.roster.as_ref().and_then(|roster| roster.led_by(self.me));
            let stays = own.zip(ended).is_some_and(|(entry, ended)| entry.term == ended.term);
            self.orders.failures += u64::from(!stays && !flaws::has(Flaw::RepliesOutliveTerm));
        }
        if let Some(entry) = led {
            self.comparison = None;
            self.lead(entry, was_serving);
        }
        let term =
            entry.map(|entry| entry.term).filter(|_| self.leading.is_none() && !self.is_loading);
        if self.standing.as_ref().map(|standing| standing.term) != term {
            self.standing = term.map(|term| Standing::new(term, self.awake));
        }
    }

    fn may_lead(&self) -> bool {
        self.is_member() || flaws::has(Flaw::RestartResumesTerm)
    }

    /// The next roster, if this node wants one. It is derived from the present roster each time, so no change can apply to
    /// another state than the one that it was meant for.
    fn wish(&mut self) -> Option<Roster> {
        let roster = Arc::clone(self.roster()?);
        let own = roster.led_by(self.facts.primary).and_then(|entry| {
            let wish = self.wish_term(&roster, entry);
            wish.or_else(|| self.wish_members(&roster, entry))
                .or_else(|| self.wish_move(&roster, entry))
        });
        own.or_else(|| self.wish_requested(&roster))
    }

    fn wish_requested(&mut self, roster: &Roster) -> Option<Roster> {
        let mut next = match self.facts.request.as_ref()? {
            Request::Mode(mode) => return (roster.mode != *mode).then(|| roster.with_mode(*mode)),
            Request::Keepers(keepers) if roster.keepers != *keepers => {
                return Some(Roster { keepers: keepers.clone(), ..roster.next() });
            }
            Request::Remove(node) if roster.led_by(*node)?.slots.is_empty() => {
                let mut next = roster.next();
                next.entries.retain(|entry| entry.primary != *node);
                return Some(next);
            }
            Request::Renew => return Some(roster.next()),
            Request::Enter if self.facts.primary == self.me && self.entry().is_none() => {
                roster.next()
            }
            Request::Keepers(_)
            | Request::Remove(_)
            | Request::Enter
            | Request::TakeOver { .. } => {
                return None;
            }
        };
        let entry = Entry::new(NodeId::random(&mut self.rng), self.me, next.number, SlotSet::new());
        next.entries.push(Entry { version: next.number, ..entry });
        Some(next)
    }

    fn is_no_loss(&self) -> bool {
        self.roster().is_some_and(|roster| roster.mode == Mode::NoLoss)
    }

    fn write_orders(&mut self) {
        let entry = self.guarded_entry();
        let is_gated = entry.is_some_and(|entry| entry.primary == self.me);
        let followed_term = entry.filter(|_| !is_gated).map(|entry| entry.term);
        let has_too_few =
            is_gated && entry.is_some_and(|e| e.members.len() < self.facts.copies_min);
        let leading = self.leading.as_ref();
        let term = leading.map_or(0, |leading| leading.term);
        let awaited = leading.map(|leading| leading.awaited(self)).unwrap_or_default();
        if leading.is_some() {
            let Some(entry) = entry.filter(|entry| is_gated && entry.term == term) else {
                unreachable!("a primary serves only in the term that the roster gives it")
            };
            let mut others = entry.members.iter().filter(|member| member.node != self.me);
            assert!(
                others.all(|member| awaited.contains(member))
                    || flaws::has(Flaw::DropEndsWaitAtOnce),
                "replies wait for every member"
            );
        }
        let needs_disk = is_gated
            && (self.saved.life.is_lasting || self.is_securing())
            && !flaws::has(Flaw::UnsyncedPrimaryCounts);
        // A crash would end the life of the only member.
        let is_exposed = self.is_securing()
            && !self.saved.life.is_lasting
            && entry.is_some_and(|entry| entry.members.len() == 1);
        let old = &self.orders;
        let is_new = term != old.term || awaited != old.awaited || needs_disk != old.needs_disk;
        self.orders = Orders {
            is_gated,
            term,
            serial: old.serial + u64::from(is_new),
            awaited,
            needs_disk,
            has_too_few,
            // The waiting writes would be acknowledged with too few copies.
            failures: old.failures + u64::from(has_too_few && !old.has_too_few && old.term != 0),
            lease: leading
                .and_then(|leading| leading.lease(self.facts.now))
                .filter(|_| !is_exposed),
            followed_term,
        };
    }
}
