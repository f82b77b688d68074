//! An operator's change, in two rounds. In the first, this node and a majority of the voters merge their maps until they are
//! equal. The change then builds on every change that has succeeded, and no change that failed can get a higher counter than a
//! later one. In the second round a majority stores the result. Changes run one at a time, in their order.

use std::collections::VecDeque;

use larder_base::time::Millis;

use super::{Host, Machine, Peer};
use crate::file::{Notes, Stored};
use crate::map::{MAP_BYTES_MAX, NodeName};
use crate::view::{Member, Place, Summary};

/// The time that a change may take, from its request on.
pub const CHANGE_MS: i64 = 8000;

/// Why a change did not succeed. Nothing has changed, unless it is `Uncertain`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeError {
    /// This node has no secret.
    NoSecret,
    /// This member cannot hold settings.
    Unsupported(NodeName),
    /// This node is a replica outside a cluster.
    Replica,
    /// A replica holds settings that this primary lacks.
    Diverged,
    /// The cluster has no voters yet.
    NoVoters,
    /// The majority did not answer in time.
    NoMajority,
    /// The map would exceed [`MAP_BYTES_MAX`].
    TooLarge,
    /// This node cannot write its file.
    Disk(String),
    /// This node has stored the change, but the majority has not confirmed it in time. It may still spread.
    Uncertain,
}

/// What a change concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// Users, their limits, or options. The change needs the secret.
    Administration,
    /// Only search indexes. The client may ask any node next, so the change also waits for all members that can be reached.
    Indexes,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Reading,
    Writing,
}

/// The changes that wait, and the state of the oldest one.
#[derive(Default)]
pub(super) struct Changes {
    waiting: VecDeque<(Subject, Millis)>,
    phase: Option<Phase>,
    rounds: u64,
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether the oldest change concerns users or options.
    pub fn needs_secret(&self) -> bool {
        self.subject() == Some(Subject::Administration)
    }

    fn subject(&self) -> Option<Subject> {
        self.waiting.front().map(|(subject, _)| *subject)
    }

    /// The map that the running change was made in is gone, so the change must be made again.
    pub fn start_over(&mut self) {
        self.phase = None;
    }

    /// The number of the round that is running.
    pub fn round(&self) -> Option<u64> {
        self.phase.map(|_| self.rounds)
    }
}

impl Machine {
    /// Queues a change. It ends with [`Host::finish`], or with a refusal by [`Host::prepare`].
    pub fn request_change(&mut self, subject: Subject, now: Millis) {
        self.changes.waiting.push_back((subject, now.saturating_add(CHANGE_MS)));
    }

    /// Whether the running round still needs an exchange with this member.
    pub(super) fn awaits_confirmation(&self, member: &Member) -> bool {
        (member.is_voter || self.reaches_all())
            && self.changes.phase.is_some()
            && !self.has_confirmed(member)
    }

    /// Whether the running round stores a change on all members.
    fn reaches_all(&self) -> bool {
        self.changes.phase == Some(Phase::Writing) && !self.changes.needs_secret()
    }

    /// Whether a member that could confirm the running change has yet to do so.
    fn has_stragglers(&self) -> bool {
        let straggles = |member: &Member| {
            let contact = self.contacts.get(&Peer::Member(member.name));
            member.is_reachable
                && !self.has_confirmed(member)
                && !contact.is_some_and(|contact| contact.has_refused)
                && self.key(self.calls_in_public(member)).is_some()
        };
        self.reaches_all() && self.view().is_some_and(|view| view.others.iter().any(straggles))
    }

    fn has_confirmed(&self, member: &Member) -> bool {
        let contact = self.contacts.get(&Peer::Member(member.name));
        contact.and_then(|contact| contact.confirmed).is_some_and(|confirmed| {
            confirmed.round == self.changes.rounds
                && (self.changes.phase == Some(Phase::Writing)
                    || confirmed.digest == self.stored.map.digest())
        })
    }

    fn has_majority(&self) -> bool {
        let Some(view) = self.view() else { return true };
        let counts = |member: &&Member| self.has_confirmed(member) && !member.summary().is_behind;
        let own = usize::from(view.is_voter && !self.is_promoted);
        view.other_voters().filter(counts).count() + own >= view.quorum()
    }

    pub(super) fn advance_changes(&mut self, host: &mut dyn Host) {
        while let Some((_, deadline)) = self.changes.waiting.front().copied() {
            let is_late = deadline <= self.now;
            let result = match (self.changes.phase, self.writer()) {
                (Some(Phase::Writing), _) if !is_late && self.has_stragglers() => return,
                (Some(Phase::Writing), _) if self.has_majority() => Some(Ok(())),
                (Some(Phase::Writing), _) if is_late => Some(Err(ChangeError::Uncertain)),
                (Some(Phase::Writing), _) => return,
                (_, Err(error)) => Some(Err(error)),
                (_, Ok(_)) if is_late => Some(Err(ChangeError::NoMajority)),
                (None, Ok(_)) if self.comparing.is_none() => {
                    self.begin_round(Phase::Reading);
                    continue;
                }
                (Some(Phase::Reading), Ok(writer)) if self.has_majority() => {
                    match self.write(host, writer) {
                        Ok(true) => continue,
                        Ok(false) => None,
                        Err(error) => Some(Err(error)),
                    }
                }
                (None | Some(Phase::Reading), Ok(_)) => return,
            };
            self.changes.waiting.pop_front();
            self.changes.phase = None;
            if let Some(result) = result {
                host.finish(result);
            }
        }
    }

    /// The name under which this node writes, if it may make a change.
    fn writer(&self) -> Result<NodeName, ChangeError> {
        let name = match &self.place {
            Place::Replica(_) => return Err(ChangeError::Replica),
            Place::Loading { .. } => return Err(ChangeError::NoMajority),
            Place::Primary(_) if self.stored.notes.is_missing => return Err(ChangeError::NoSecret),
            Place::Primary(_) if self.divergence.is_some() => return Err(ChangeError::Diverged),
            Place::Primary(name) => *name,
            Place::Cluster(view) if view.voters() == 0 => return Err(ChangeError::NoVoters),
            Place::Cluster(view) => match view.unsupported_member() {
                Some(name) => return Err(ChangeError::Unsupported(name)),
                None => view.me,
            },
        };
        let is_public = self.is_public() && !self.changes.needs_secret();
        self.key(is_public).map(|_| name).ok_or(ChangeError::NoSecret)
    }

    fn begin_round(&mut self, phase: Phase) {
        self.changes.phase = Some(phase);
        self.changes.rounds += 1;
        self.restart_calls();
    }

    /// Makes the change on this node and begins the second round. Returns false if the host has refused the change.
    fn write(&mut self, host: &mut dyn Host, writer: NodeName) -> Result<bool, ChangeError> {
        let Some(edits) = host.prepare(&self.stored.map) else { return Ok(false) };
        let id = self.draw_id();
        let map = self.stored.map.edited(edits, writer, host.wall_clock(), id);
        // A map that merging has made too large may still shrink.
        if map.encode().len() > MAP_BYTES_MAX.max(self.stored.map.encode().len()) {
            return Err(ChangeError::TooLarge);
        }
        let before = Summary::of(&self.stored.map);
        let stored = Stored { secret: self.stored.secret.clone(), map, notes: Notes::default() };
        host.store(&stored).map_err(ChangeError::Disk)?;
        self.unstored = None;
        self.enact(host, stored);
        self.note_contained(before);
        self.announce(host, true);
        self.begin_round(Phase::Writing);
        Ok(true)
    }
}
