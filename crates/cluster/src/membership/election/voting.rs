//! Elections: a replica asks the primaries with slots for their votes to replace its failed primary. A voter gives one vote per
//! epoch, and has it on disk before it is sent.
//!
//! Votes look at epochs only, so the replica with the most data must ask first. That is what the rank is for.
//!
//! Shards that fail together hold their elections in turn, because only one candidate can win an epoch. A shard moves up in the
//! queue as soon as an earlier one has a new primary.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use larder_base::time::Millis;

use super::log_phrases::{
    ELECTION_DELAYED, ELECTION_STARTED, ELECTION_WON, VOTE_DENIED, VOTE_GRANTED,
};
use crate::bus::{Body, Header, Kind, flags, status};
use crate::membership::action::LogLevel;
use crate::membership::core::Core;
use crate::membership::node::{Health, Node, NodeKey};
use crate::roster::flaws::{self, Flaw};

/// The unit of all delays is the node timeout divided by this, at most [`DELAY_MS_MAX`].
const DELAY_SHARE: i64 = 30;
const DELAY_MS_MAX: i64 = 500;
/// The unit after a crash, when the replicas know each other's offsets already.
const CRASH_DELAY_MS_MAX: i64 = 100;
/// Redis and older Valkey replicas wait this long before they ask, so a replica with less data waits longer for them.
const SLOW_PEER_DELAY_MS: i64 = 1100;
/// An election without a majority begins anew after a node timeout, and at least this time.
const ELECTION_MS_MIN: i64 = 500;
/// Primaries that failed within so many node timeouts are being replaced at the same time.
const CONCURRENT_TIMEOUTS: i64 = 2;
/// After so many lost elections the random delay grows no more: it is about a node timeout then.
const LOSSES_MAX: u32 = 5;
/// A voter prefers a replica with data over one without for so many node timeouts.
const PREFERENCE_TIMEOUTS: i64 = 10;

/// An election in which this node is the candidate.
#[derive(Clone, Debug)]
pub(super) struct Election {
    /// Voters are to vote though the primary has not failed.
    pub forced: bool,
    /// When to ask, or to ask again.
    pub next_step: Millis,
    rank: i64,
    /// How many shards are to elect before this one, and when it may ask if there is none.
    shards_before: i64,
    ready: Millis,
    /// The epoch of the votes, once they are asked for.
    epoch: Option<u64>,
    ends: Millis,
    votes: BTreeSet<NodeKey>,
}

/// Why a replica does not stand for election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::membership) enum Abstention {
    Forbidden,
    ShuttingDown,
    Loading,
    OldData,
    NoData,
    NotMember,
    PrimaryIsBack,
    AwaitsRestart,
    CannotSave,
    Unresponsive,
}

impl Core {
    /// The replicas' ticks are further apart than the delays of their ranks, so those begin as soon as the primary has failed.
    pub(in crate::membership) fn begin_election(&mut self) {
        if self.election.own.is_none() && self.followed_node().is_some_and(Node::is_failed) {
            self.pursue_election();
        }
    }

    /// Goes on with an election, or begins one if the primary is to be replaced.
    pub(in crate::membership) fn pursue_election(&mut self) {
        let manual = self.election.manual.may_elect();
        if !self.holds_elections() || !self.wants_to_replace_primary(manual) {
            self.election.withdraw();
            return;
        }
        if self.election.own.as_ref().is_some_and(|election| self.now >= election.ends) {
            self.election.own = None;
            self.election.lost_in_a_row = self.election.lost_in_a_row.saturating_add(1);
        }
        if !manual {
            self.move_up();
        }
        let Some(election) = &self.election.own else {
            self.schedule_election(manual);
            return;
        };
        let (due, epoch) = (self.now >= election.next_step, election.epoch);
        match epoch {
            _ if !due => {}
            // A greater epoch means that others were elected meanwhile: votes for this one can no longer come.
            Some(epoch) if epoch < self.current_epoch => {
                self.election.lost_in_a_row = self.election.lost_in_a_row.saturating_add(1);
                self.schedule_election(manual);
            }
            Some(_) => self.ask_for_votes(),
            None if !manual && (self.postpone_for_last_writes() || self.rank_has_worsened()) => {}
            None if self.has_keepers() => {
                // The agent proposes the change, and no epoch is used up.
                if let Some(election) = &mut self.election.own {
                    (election.epoch, election.next_step) = (Some(u64::MAX), election.ends);
                }
            }
            None => {
                self.current_epoch = self.current_epoch.saturating_add(1);
                let epoch = self.current_epoch;
                if let Some(election) = &mut self.election.own {
                    election.epoch = Some(epoch);
                }
                self.save_epochs();
                self.log(LogLevel::Warning, format!("{ELECTION_STARTED} {epoch}."));
                self.ask_for_votes();
            }
        }
    }

    /// While keepers are on: whether this replica wants them to make it the primary now.
    pub(in crate::membership) fn asks_for_shard(&self) -> bool {
        let manual = self.election.manual.may_elect();
        let is_due = self.election.own.as_ref().is_some_and(|election| election.epoch.is_some());
        if self.is_guarded() { manual } else { is_due && self.wants_to_replace_primary(manual) }
    }

    /// The order among the replicas of one primary, best first.
    fn order(&self, one: &Node, other: &Node) -> Ordering {
        // Working primaries in the same zone: the fewer, the better is the cluster spread afterwards.
        let crowding = |node: &Node| {
            let zone = &node.about.zone;
            let working =
                self.members.all().filter(|other| other.owns_slots() && !other.is_failed());
            working.filter(|other| !zone.is_empty() && other.about.zone == *zone).count()
        };
        let has_bad_files = |node: &Node| self.fitness(node).has_reliable_files == Some(false);
        let rest = |node: &Node| (has_bad_files(node), crowding(node), node.id);
        self.order_by_data(one, other).then_with(|| rest(one).cmp(&rest(other)))
    }

    /// A primary that resigns for a late replica has written nothing in its new era, so that era counts for nothing.
    fn order_by_data(&self, one: &Node, other: &Node) -> Ordering {
        let resigns = self.has_keepers() && self.followed_node().is_some_and(Node::is_resigning);
        let is_late = |node: &Node| match node.key == self.members.me.key {
            true => resigns && self.is_ahead_of_primary(),
            false => resigns && node.reports(status::AHEAD),
        };
        is_late(other).cmp(&is_late(one)).then_with(|| self.compare_copies(other, one))
    }

    /// With keepers, a head start is not enough: a candidate waits, for a bounded time, until each running rival has reported its
    /// copy, and while one has a better copy and can take over.
    fn awaits_rivals(&self) -> bool {
        let Some(since) = self.election.candidate_since.filter(|_| self.has_keepers()) else {
            return false;
        };
        let (waited, timers) = (self.since(since), self.timers());
        let mut running = self.rivals().filter(|node| node.refused.is_none());
        running.any(|node| {
            let is_better = self.order_by_data(node, &self.members.me).is_lt()
                && self.fitness(node).is_willing
                && (node.may_stand()
                    || self.version_of(node).is_some()
                        && node.failover.is_some_and(|it| it.can_vote));
            node.pong_received < Some(since) && waited < timers.rival_report()
                || is_better && waited < timers.better_copy()
        })
    }

    /// How many replicas are to ask before this one, and how long it waits for them.
    fn rank(&self) -> (i64, i64) {
        let better = self.rivals().filter(|node| self.order(node, &self.members.me).is_lt());
        better.fold((0, 0), |(rank, ms), node| {
            let slow = node.peer_flags & flags::LIGHT_MODULE == 0;
            let more_data = self.is_further(node);
            let wait = match (more_data, slow) {
                (true, true) => SLOW_PEER_DELAY_MS,
                (true, false) => 2 * self.full_delay_unit(),
                (false, _) => 2 * self.delay_unit(),
            };
            (rank + 1, ms + wait)
        })
    }

    fn delay_unit(&self) -> i64 {
        let full = self.full_delay_unit();
        if self.are_offsets_final() { full.min(CRASH_DELAY_MS_MAX) } else { full }
    }

    fn full_delay_unit(&self) -> i64 {
        (self.timeout() / DELAY_SHARE).clamp(1, DELAY_MS_MAX)
    }

    /// Shards that fail together take turns: only one election can win an epoch.
    fn failed_primary_rank(&self) -> i64 {
        let mine = self.members.me.primary();
        let Some(id) = mine.and_then(|key| self.members.get(key)).map(|node| node.id) else {
            return 0;
        };
        let before = self.members.others().filter(|node| {
            let recent = matches!(node.health, Health::Failed(at)
                if self.since(at) < self.timeout() * CONCURRENT_TIMEOUTS);
            node.owns_slots() && recent && node.had_replicas && node.id < id
        });
        i64::try_from(before.count()).unwrap_or(0)
    }

    fn schedule_election(&mut self, manual: bool) {
        let forced = manual || self.outranks_primary();
        let unit = self.delay_unit();
        let (rank, wait) = if manual { (0, 0) } else { self.rank() };
        // Candidates of several shards could outbid each other for ever, so each loss makes the draw wider.
        let range = (unit << self.election.lost_in_a_row.min(LOSSES_MAX)).cast_unsigned();
        let jitter = i64::try_from(self.rng.below(range)).unwrap_or(0);
        let shards_before = if manual { 0 } else { self.failed_primary_rank() };
        let own_delay = if manual { 0 } else { unit + jitter + wait };
        let delay = own_delay + shards_before * unit;
        let start = self.now.saturating_add(delay);
        self.election.own = Some(Election {
            forced,
            next_step: start,
            rank,
            shards_before,
            ready: self.now.saturating_add(own_delay),
            epoch: None,
            ends: start.saturating_add(self.election_ms()),
            votes: BTreeSet::new(),
        });
        let line = format!(
            "{ELECTION_DELAYED} {delay} milliseconds (rank #{rank}, offset {}).",
            self.shard_offset()
        );
        self.log(LogLevel::Warning, line);
        if !manual
            && self.election.lost_in_a_row == 0
            && self.restart.last_in_sync().is_none()
            && self.may_revive_shard()
        {
            let line = format!(
                "The primary has not returned after a restart of its shard. This replica was in sync, and stands for election. Writes beyond offset {} will be lost.",
                self.data.offset
            );
            self.log(LogLevel::Warning, line);
        }
        // The other replicas compare their offsets with this one.
        let to: Vec<NodeKey> = self.rivals().map(|node| node.key).collect();
        let body = self.heartbeat(Kind::Pong, None);
        self.broadcast(&to, &body);
        if self.has_keepers() && !manual && self.election.candidate_since.is_none() {
            self.election.candidate_since = Some(self.now);
            to.into_iter().for_each(|rival| self.send_ping(rival, Kind::Ping));
        }
        // A primary that still runs stops serving when it gets this ping, and reports its last offset.
        if let Some(primary) = self.members.me.primary().filter(|_| !manual) {
            self.send_ping(primary, Kind::Ping);
        }
        if delay == 0 {
            self.pursue_election();
        }
    }

    fn election_ms(&self) -> i64 {
        // Keepers with slow disks need longer, and a new election would discard their promises.
        let grows = self.has_keepers() && !flaws::has(Flaw::CandidatesOutbidEachOther);
        let doublings = if grows { self.election.lost_in_a_row.min(LOSSES_MAX) } else { 0 };
        self.timeout().max(ELECTION_MS_MIN).saturating_mul(1 << doublings)
    }

    /// A shard that was to elect first has done so: those behind it need not wait for the rest of its time. Where hundreds of primaries
    /// are gone, that is most of the time without them.
    fn move_up(&mut self) {
        let (unit, lasts) = (self.delay_unit(), self.election_ms());
        let waits = |election: &Election| election.epoch.is_none() && election.shards_before > 0;
        if !self.election.own.as_ref().is_some_and(waits) {
            return;
        }
        let (now, before) = (self.now, self.failed_primary_rank());
        let Some(election) = self.election.own.as_mut().filter(|e| before < e.shards_before) else {
            return;
        };
        election.shards_before = before;
        // From now on, not from the beginning: all that have waited long enough would ask at once otherwise.
        let turn = now.saturating_add(before * unit).max(election.ready);
        election.next_step = election.next_step.min(turn);
        election.ends = election.next_step.saturating_add(lasts);
    }

    fn postpone_for_last_writes(&mut self) -> bool {
        let (waits, unit) = (self.awaits_last_writes() || self.awaits_rivals(), self.delay_unit());
        if let Some(election) = self.election.own.as_mut().filter(|_| waits) {
            election.next_step = self.now.saturating_add(unit);
            election.ends = election.ends.saturating_add(unit);
        }
        waits
    }

    /// Offsets of other replicas may have come since the delay was chosen.
    fn rank_has_worsened(&mut self) -> bool {
        let (rank, wait) = self.rank();
        let Some(election) = &mut self.election.own else { return false };
        if rank <= election.rank {
            return false;
        }
        election.rank = rank;
        election.next_step = self.now.saturating_add(wait);
        election.ends = election.ends.saturating_add(wait);
        let line = format!(
            "Another replica turns out to be better placed. This one now has rank #{rank} and waits {wait} ms longer."
        );
        self.log(LogLevel::Warning, line);
        true
    }

    /// Asks those who have not voted. The request is repeated, since a voter refuses while it does not know of the failure yet,
    /// and a second request for one epoch can do no harm.
    fn ask_for_votes(&mut self) {
        let again = self.now.saturating_add((self.timeout() / 10).clamp(20, 1000));
        let Some(election) = &mut self.election.own else { return };
        election.next_step = again;
        let votes = &election.votes;
        // The others are asked too: a node may not know yet that one of them owns slots.
        let missing = self.members.others().filter(|node| !votes.contains(&node.key));
        let to: Vec<NodeKey> = missing.map(|node| node.key).collect();
        self.broadcast(&to, &Body::VoteRequest);
    }

    pub(in crate::membership) fn vote_received(&mut self, voter: NodeKey, voter_epoch: u64) {
        // The primary serves again as soon as this replica has reported that it no longer stands.
        let counts = self.members.get(voter).is_some_and(Node::is_voter)
            && self.wants_to_replace_primary(self.election.manual.may_elect());
        let quorum = self.members.quorum();
        let Some(election) = &mut self.election.own else { return };
        let Some(epoch) = election.epoch.filter(|epoch| counts && voter_epoch >= *epoch) else {
            return;
        };
        election.votes.insert(voter);
        if election.votes.len() < quorum {
            return;
        }
        self.members.me.config_epoch = epoch;
        let line =
            format!("{ELECTION_WON}: this node is now the primary, with config epoch {epoch}.");
        self.log(LogLevel::Warning, line);
        self.replace_primary();
    }

    /// A replica asks for this node's vote.
    pub(in crate::membership) fn vote_requested(&mut self, candidate: NodeKey, request: &Header) {
        if !self.members.me.is_voter() || !self.may_vote() {
            return;
        }
        let Some(node) = self.members.get(candidate) else { return };
        let id = node.id;
        if let Err(reason) = self.check_candidate(node, request) {
            self.log(LogLevel::Warning, format!("{VOTE_DENIED} {id}: {reason}"));
            // Its primary may have taken a new epoch just before it was gone: then this node is the one to tell it.
            self.correct(candidate, request);
            return;
        }
        self.election.last_vote_epoch = self.current_epoch;
        self.save_epochs();
        if let Some(node) = self.members.get_linked_mut(candidate) {
            node.voted_for = Some(self.now);
        }
        self.send_to(candidate, Body::Vote);
        let line = format!("{VOTE_GRANTED} {id} for epoch {}", self.current_epoch);
        self.log(LogLevel::Warning, line);
    }

    fn check_candidate(&self, node: &Node, request: &Header) -> Result<(), String> {
        let (asked, current) = (request.current_epoch, self.current_epoch);
        if asked < current {
            return Err(format!(
                "it asks for epoch {asked}, and the cluster has reached epoch {current}"
            ));
        }
        if self.election.last_vote_epoch == current {
            return Err(format!("this node has given its one vote of epoch {current}"));
        }
        if node.is_primary() {
            return Err("only a replica can be elected".to_owned());
        }
        let Some(primary) = node.primary().and_then(|key| self.members.get(key)) else {
            return Err("its primary is not known here".to_owned());
        };
        let resigned = primary.key == self.members.me.key && self.is_resigning();
        if !primary.is_failed() && !request.force_vote && !resigned {
            return Err("its primary has not failed".to_owned());
        }
        // Two winners in successive epochs would both serve until they hear of each other.
        let may_have_won = |rival: &Node| {
            rival.key != node.key
                && rival.voted_for.is_some_and(|at| self.since(at) < self.timeout() / 2)
        };
        if self.members.replicas_of(primary.key).any(may_have_won) {
            return Err("this node has just voted for another replica of its primary".to_owned());
        }
        if request.offset == 0 && !request.force_vote && self.knows_better(node, primary) {
            return Err("another replica has the data".to_owned());
        }
        for slot in request.slots.iter() {
            let owner = self.members.owner(slot).and_then(|key| self.members.get(key));
            let epoch = owner.map_or(0, |owner| owner.config_epoch);
            if epoch > request.config_epoch && !self.members.unclaimed.contains(slot) {
                let (slot, asked) = (slot.get(), request.config_epoch);
                return Err(format!(
                    "it claims slot {slot} with epoch {asked}, and the owner has epoch {epoch}"
                ));
            }
        }
        Ok(())
    }

    /// Whether a replica with data can take the place of `primary`, so that `candidate` without data need not.
    fn knows_better(&self, candidate: &Node, primary: &Node) -> bool {
        let recent = matches!(primary.health, Health::Failed(at)
            if self.since(at) < self.timeout() * PREFERENCE_TIMEOUTS);
        recent
            && self.members.replicas_of(primary.key).any(|node| {
                node.key != candidate.key
                    && node.is_ok()
                    && !node.no_failover
                    && node.offset.is_some_and(|offset| offset > 0)
            })
    }
}
