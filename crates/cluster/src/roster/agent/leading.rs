//! A primary in no-loss mode: which replicas its replies wait for, when it drops and adds them, and its lease on reads.
//!
//! Beats travel on the bus, not in the replication stream. An idle shard then writes nothing to its journal and AOF, and
//! offsets mean what they mean in Redis.
//!
//! A dropped replica keeps its link, so it can be added again without a new handshake. A replica that is no member takes a new
//! life at each handshake, and the primary refuses a member a full sync. No full sync can thus replace the data of a life.
//!
//! With fewer members than `no-loss-copies`, reads go on. Waiting connections are closed, and writes are refused.

use larder_base::time::Millis;

use super::Agent;
use super::lasting::Securing;
use crate::node_id::NodeId;
use crate::roster::flaws::{self, Flaw};
use crate::roster::ledger::{Progress, Report};
use crate::roster::message::Message;
use crate::roster::record::{Entry, Member, Roster};

/// Time between two beats.
const BEAT_MS: i64 = 50;
/// A lease lasts this long from the moment when its beat was sent.
const LEASE_MS: i64 = 225;
/// A new primary confirms nothing for this long. The difference to the lease allows for clock rates that differ by 10 %.
const QUARANTINE_MS: i64 = 250;
/// A replica that lags by no more than this is near enough to be waited for.
const NEAR_MS: i64 = 400;

#[derive(Clone, Debug)]
pub(super) struct Leading {
    pub term: u64,
    /// Until then an earlier primary may hold a lease.
    serves_from: Millis,
    beat_at: Millis,
    replicas: Vec<Replica>,
    /// The offset that all awaited members hold.
    pub safe: u64,
    /// Set while this primary syncs its AOF in order to become the sole member.
    pub securing: Option<Securing>,
    /// How far the gate is behind the journal.
    gate: Lag,
    /// When the gate last had a lease, and when this node was last fit to serve.
    leased_at: i64,
    fit_at: i64,
    pub is_stuck: bool,
    /// When the connections at the gate were last closed.
    failed_at: i64,
}

/// Measures a lag in time: it notes the end of the journal, and waits for that offset to be reached.
#[derive(Clone, Copy, Debug)]
struct Lag {
    target: Option<u64>,
    since: i64,
    /// How long the last target took.
    last_ms: Option<i64>,
}

#[derive(Clone, Debug)]
struct Replica {
    member: Member,
    stage: Stage,
    /// When the last beat was sent that it has answered, or when replies began to wait for it.
    echoed: Option<Millis>,
    heard_at: Option<i64>,
    lag: Lag,
    /// Its process has ended, or has another life.
    has_ended: bool,
    needs_copy: bool,
    /// It has saved a roster that names it as a member. Until then it gives up its life when its link breaks.
    is_informed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// It replicates, and nothing waits for it.
    Connected,
    /// Replies wait for it, but it may lack earlier writes.
    Joining,
    /// It holds every acknowledged write.
    CaughtUp,
    /// The next roster may name it, so replies must wait for it until that roster is known.
    Proposed,
    Member,
}

impl Lag {
    const fn new(awake: i64) -> Lag {
        Lag { target: None, since: awake, last_ms: None }
    }

    fn measure(&mut self, reached: Option<u64>, end: u64, awake: i64) {
        let target = *self.target.get_or_insert(end);
        if reached >= Some(target) {
            let last_ms = if reached >= Some(end) { 0 } else { awake - self.since };
            *self = Lag { target: Some(end), since: awake, last_ms: Some(last_ms) };
        }
    }
}

impl Replica {
    const fn new(member: Member, stage: Stage, heard_at: Option<i64>, awake: i64) -> Replica {
        let (lag, echoed) = (Lag::new(awake), None);
        Replica {
            member,
            stage,
            echoed,
            heard_at,
            lag,
            has_ended: false,
            needs_copy: false,
            is_informed: false,
        }
    }

    /// Why replies should not wait for it.
    fn fault(&self, awake: i64, timeout_ms: i64) -> Option<&'static str> {
        if self.has_ended {
            Some("its process has ended, or it has left the shard")
        } else if self.needs_copy {
            Some("it needs a full sync")
        } else if self.heard_at.is_none_or(|at| awake - at > timeout_ms / 2) {
            Some("it does not answer")
        } else {
            (awake - self.lag.since > timeout_ms / 2).then_some("it does not acknowledge writes")
        }
    }

    fn take(&mut self, progress: &Progress, end: u64, awake: i64) {
        self.lag.measure(progress.acknowledged, end, awake);
        self.needs_copy = progress.needs_copy;
        let is_caught_up = progress.is_caught_up() || flaws::has(Flaw::JoinerIsAddedBehind);
        if self.stage == Stage::Joining && is_caught_up {
            self.stage = Stage::CaughtUp;
        }
    }
}

impl Leading {
    pub fn awaited(&self, agent: &Agent) -> Vec<Member> {
        let is_awaited = |replica: &&Replica| match replica.stage {
            Stage::Connected => false,
            Stage::Member if flaws::has(Flaw::DropEndsWaitAtOnce) => {
                replica.fault(agent.awake, agent.facts.timeout_ms).is_none()
            }
            Stage::CaughtUp | Stage::Proposed => !flaws::has(Flaw::JoinerIsAwaitedLate),
            Stage::Joining | Stage::Member => true,
        };
        self.replicas.iter().filter(is_awaited).map(|replica| replica.member).collect()
    }

    /// Any member may be the next primary, and waits out the lease after its last echo. So all of them must have answered.
    pub fn lease(&self, now: Millis) -> Option<Millis> {
        if !self.is_settled(now) && !flaws::has(Flaw::NewPrimaryServesAtOnce) {
            return None;
        }
        let awaited = self.replicas.iter().filter(|replica| replica.stage != Stage::Connected);
        let leases = awaited.map(|replica| Some(replica.echoed?.saturating_add(LEASE_MS)));
        leases.min().unwrap_or(Some(Millis::MAX))
    }

    /// Whether the leases of all earlier primaries have run out.
    pub fn is_settled(&self, now: Millis) -> bool {
        now >= self.serves_from
    }

    /// Whether another member works and, if `must_be_informed`, knows that it is one.
    pub fn has_backup(&self, agent: &Agent, must_be_informed: bool) -> bool {
        self.replicas.iter().any(|replica| {
            replica.stage == Stage::Member
                && replica.fault(agent.awake, agent.facts.timeout_ms).is_none()
                && (replica.is_informed || !must_be_informed)
        })
    }

    pub fn next_beat(&self) -> Option<Millis> {
        (!self.replicas.is_empty()).then_some(self.beat_at)
    }

    pub fn note_ended(&mut self, node: NodeId) {
        for replica in self.replicas.iter_mut().filter(|replica| replica.member.node == node) {
            replica.has_ended = true;
        }
    }

    pub fn note_proposed(&mut self, members: &[Member]) {
        for replica in &mut self.replicas {
            if replica.stage == Stage::CaughtUp && members.contains(&replica.member) {
                replica.stage = Stage::Proposed;
            }
        }
    }
}

impl Agent {
    /// Takes the data plane's report.
    pub fn take_report(&mut self, now: Millis, report: &Report) {
        self.set_time(now);
        let awake = self.awake;
        // An older report may describe a time in which replies did not wait for a replica.
        let is_current = |old: &&mut Leading| {
            report.serial == self.orders.serial && old.term == self.orders.term
        };
        let Some(leading) = self.leading.as_mut().filter(is_current) else { return };
        leading.safe = report.safe;
        if let Some(securing) = leading.securing.as_mut().filter(|_| self.orders.needs_disk) {
            securing.take(report);
        }
        leading.gate.measure(Some(report.safe), report.end, awake);
        let is_listed = |member| report.replicas.iter().any(|listed| listed.member == member);
        leading.replicas.retain(|one| one.stage != Stage::Connected || is_listed(one.member));
        for progress in &report.replicas {
            match leading.replicas.iter_mut().find(|one| one.member == progress.member) {
                Some(replica) => replica.take(progress, report.end, awake),
                None => {
                    let replica = Replica::new(progress.member, Stage::Connected, None, awake);
                    leading.replicas.push(replica);
                }
            }
        }
    }

    /// Begins the term of `entry`, or takes a new version of it.
    pub(super) fn lead(&mut self, entry: &Entry, was_serving: bool) {
        let (now, awake) = (self.facts.now, self.awake);
        let leading = self.leading.get_or_insert_with(|| Leading {
            term: entry.term,
            serves_from: now.saturating_add(if was_serving { 0 } else { QUARANTINE_MS }),
            beat_at: now,
            replicas: Vec::new(),
            safe: 0,
            securing: None,
            gate: Lag::new(awake),
            leased_at: awake + QUARANTINE_MS,
            fit_at: awake,
            is_stuck: false,
            failed_at: awake,
        });
        let mut lines = Vec::new();
        for replica in &mut leading.replicas {
            let node = replica.member.node;
            match (replica.stage, entry.members.contains(&replica.member)) {
                (Stage::Member, true) => {}
                (_, true) => {
                    (replica.stage, replica.is_informed) = (Stage::Member, false);
                    lines.push(format!("Replica {node} is in sync: replies wait for it"));
                }
                (Stage::Member, false) => {
                    replica.stage = Stage::Connected;
                    let fault = replica.fault(awake, self.facts.timeout_ms);
                    let why = fault.unwrap_or("it was late");
                    lines.push(format!("Replies no longer wait for replica {node}: {why}"));
                }
                (Stage::Proposed, false) => replica.stage = Stage::CaughtUp,
                (Stage::Connected | Stage::Joining | Stage::CaughtUp, false) => {}
            }
        }
        // The former primary has had its time already.
        let replaced = self.standing.as_ref().and_then(|standing| standing.replaces);
        for member in entry.members.iter().filter(|member| member.node != self.me) {
            if leading.replicas.iter().all(|replica| replica.member != *member) {
                let heard_at = (replaced != Some(member.node)).then_some(awake);
                leading.replicas.push(Replica::new(*member, Stage::Member, heard_at, awake));
            }
        }
        lines.into_iter().for_each(|line| self.log(line));
    }

    pub(super) fn echo_heard(&mut self, from: Member, term: u64, sent: Millis) {
        let Some(leading) = self.leading.as_mut().filter(|leading| leading.term == term) else {
            return;
        };
        let now = self.facts.now;
        let sent =
            if flaws::has(Flaw::LeaseCountsFromAcknowledgement) { now } else { sent.min(now) };
        for replica in leading.replicas.iter_mut().filter(|one| one.member.node == from.node) {
            replica.has_ended = replica.member != from;
            if replica.member == from {
                replica.heard_at = Some(self.awake);
                replica.echoed = replica.echoed.max(Some(sent));
            }
        }
    }

    /// A replica has answered a beat, and has the roster of this number.
    pub(super) fn note_informed(&mut self, from: Member, number: u64) {
        let is_informed = self.entry().is_some_and(|entry| number >= entry.version);
        let replicas = self.leading.iter_mut().flat_map(|leading| &mut leading.replicas);
        for replica in replicas.filter(|replica| replica.member == from) {
            replica.is_informed |= is_informed;
        }
    }

    pub(super) fn advance_leading(&mut self) {
        let (now, awake, timeout) = (self.facts.now, self.awake, self.facts.timeout_ms);
        let Some(leading) = &mut self.leading else { return };
        for replica in &mut leading.replicas {
            let is_sound = replica.fault(awake, timeout).is_none();
            let is_near = replica.lag.last_ms.is_some_and(|ms| ms <= NEAR_MS);
            match replica.stage {
                Stage::Connected if is_sound && is_near => {
                    // It cannot take over before it is a member, so the lease may count from now.
                    (replica.stage, replica.echoed) = (Stage::Joining, Some(now));
                }
                Stage::Joining | Stage::CaughtUp if !is_sound => replica.stage = Stage::Connected,
                _ => {}
            }
        }
        if leading.lease(now).is_some_and(|lease| now < lease) {
            leading.leased_at = awake;
        }
        if self.facts.is_fit {
            leading.fit_at = awake;
        }
        let is_stuck = awake - leading.leased_at.min(leading.gate.since) > timeout;
        let was_stuck = std::mem::replace(&mut leading.is_stuck, is_stuck);
        if is_stuck && (!was_stuck || awake - leading.failed_at > timeout) {
            leading.failed_at = awake;
            self.orders.failures += 1;
        }
        if now >= leading.beat_at {
            leading.beat_at = now.saturating_add(BEAT_MS);
            let resigns = is_stuck || awake - leading.fit_at > timeout / 2;
            let beat = Message::Beat { term: leading.term, sent: now, resigns };
            let nodes: Vec<NodeId> = leading.replicas.iter().map(|one| one.member.node).collect();
            nodes.into_iter().for_each(|node| self.send(node, beat.clone()));
        }
        if is_stuck && !was_stuck {
            let line = "No reply could be confirmed for the node timeout: an in-sync replica or this node's disk does not \
                        answer, and the keepers have not dropped it. The waiting connections are closed.";
            self.log(line.to_owned());
        }
    }

    /// Drops the members that hold replies up, and adds the replicas that have caught up.
    pub(super) fn wish_members(&self, roster: &Roster, entry: &Entry) -> Option<Roster> {
        let replicas = self.leading.as_ref()?.replicas.iter();
        let wanted = |replica: &&Replica| {
            matches!(replica.stage, Stage::CaughtUp | Stage::Proposed | Stage::Member)
                && replica.fault(self.awake, self.facts.timeout_ms).is_none()
        };
        if replicas.clone().all(|replica| wanted(&replica) == (replica.stage == Stage::Member)) {
            return None;
        }
        let drops = replicas.clone().any(|one| one.stage == Stage::Member && !wanted(&one));
        if drops && !self.may_drop_members() {
            return None;
        }
        let others = replicas.filter(wanted).map(|replica| replica.member);
        let members = std::iter::once(self.member()).chain(others).collect();
        Some(roster.next().edit(entry.shard, |entry| entry.members = members))
    }
}
