//! When a node that starts or joins may serve, and when it gives up a map that is not its cluster's.
//!
//! The node has compared once its map contains those of a majority of the voters, by the summaries that they have sent since it
//! started. Every change that has succeeded is stored on one of them. A node that cannot compare goes by its stored settings after a
//! moment, like a running node that is cut off: the command that brings the majority back needs a login.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::following::Divergence;
use super::{Host, Machine};
use crate::map::{ClusterId, Map};
use crate::view::{Heard, Member, Place, View};

/// How long requests wait for the comparison.
const WAIT_MS: i64 = 3000;
/// How long a node that reaches its majority may take to fetch newer settings from it, before it counts as cut off. It refuses
/// logins meanwhile, because it knows that its users are outdated. That blocks no repair: the majority is up.
const FETCH_MS: i64 = 30_000;
/// How long the comparison waits for members beyond the majority.
const PATIENCE_MS: i64 = 2000;
/// With [`Policy::Require`], a replica outside a cluster accepts logins after this time, so that it can get another primary.
const ORPHAN_MS: i64 = 30_000;

/// What a node does until it has compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// It waits for a moment, and then goes by its stored settings.
    Compare,
    /// It refuses logins.
    Require,
    /// It serves at once, even if it knows of settings that it cannot get.
    Trust,
}

/// Where a node stands with its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It holds no settings and knows of none.
    Unused,
    /// It holds settings and has compared them.
    Current,
    /// Newer settings may exist.
    Comparing,
    /// It could not compare, and goes by its stored settings meanwhile.
    Unconfirmed,
    /// Outside a cluster: a replica holds settings that its primary lacks.
    Diverged,
    /// The cluster or the primary holds settings that this node could not get, as a rule for lack of the secret.
    NoSecret,
}

/// What clients may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Access {
    /// The reason.
    pub standing: Standing,
    /// Logins and commands on data should wait, because the comparison usually ends in a moment.
    pub waits: bool,
    /// Logins are checked, and not refused outright.
    pub accepts_logins: bool,
    /// The node may become a primary.
    pub is_electable: bool,
    /// The settings that are in force are on the disk too.
    pub is_stored: bool,
}

impl Access {
    /// Whether the node serves data and is ready.
    #[must_use]
    pub const fn serves(&self) -> bool {
        !matches!(self.standing, Standing::Comparing | Standing::NoSecret)
    }
}

impl Machine {
    /// What clients may do at present.
    #[must_use]
    pub fn access(&self) -> Access {
        let comparing = self.comparing.filter(|_| !self.is_alone() && self.policy != Policy::Trust);
        let waited = comparing.map(|since| self.now.since(since));
        let holds = !self.stored.map.is_empty();
        let are_used = holds || self.primary_holds || self.view().is_some_and(View::shows_settings);
        let standing = match waited {
            _ if self.stored.notes.is_missing => Standing::NoSecret,
            _ if self.divergence.is_some() => Standing::Diverged,
            Some(_) if are_used && self.has_opened => Standing::Unconfirmed,
            Some(_) if are_used => Standing::Comparing,
            _ if holds => Standing::Current,
            _ => Standing::Unused,
        };
        let is_orphan = self.is_replica() && waited >= Some(ORPHAN_MS);
        Access {
            standing,
            // A node with a secret and no settings may have been down during the first change.
            waits: waited.is_some_and(|waited| waited < WAIT_MS)
                && (self.secret().is_some() || are_used),
            accepts_logins: standing != Standing::Comparing || is_orphan,
            is_electable: standing != Standing::NoSecret
                && (self.divergence != Some(Divergence::Apart) || self.policy == Policy::Trust),
            is_stored: self.unstored.is_none(),
        }
    }

    /// Whether this is a cluster node that has nobody to compare with yet.
    pub(super) fn is_alone(&self) -> bool {
        self.view().is_some_and(|view| view.voters() == 0 && !view.shows_settings())
    }

    pub(super) fn compare_again(&mut self) {
        (self.comparing, self.has_opened) = (Some(self.now), false);
    }

    pub(super) fn compare(&mut self, host: &mut dyn Host) {
        let has_compared = match &self.place {
            Place::Cluster(_) => self.compare_in_cluster(host),
            Place::Primary(_) => true,
            _ if self.secret().is_none() => true,
            Place::Replica(_) => false,
            Place::Loading { voters, is_voter } => {
                let own = usize::from(*is_voter);
                voters.is_empty() || 2 * (self.read_voters.len() + own) > voters.len() + own
            }
        };
        self.comparing.take_if(|_| has_compared);
        let Some(since) = self.comparing.filter(|_| !self.has_opened) else { return };
        let is_fetching = self.view().is_some_and(|view| self.is_fetching(view));
        if self.policy != Policy::Require
            && self.now.since(since) >= if is_fetching { FETCH_MS } else { WAIT_MS }
        {
            self.has_opened = true;
            // The files alone would revive the users that the cluster has deleted.
            let has_users = |it: &Member| !it.summary().is_public && !self.contains(it.summary());
            if self.has_only_files()
                && self.view().is_some_and(|view| view.other_voters().any(has_users))
            {
                self.change_notes(host, |notes| notes.is_missing = true);
            }
        }
    }

    fn compare_in_cluster(&mut self, host: &mut dyn Host) -> bool {
        let Some(view) = self.view() else { return false };
        if view.voters() == 0 {
            // A member that has only lost its voters may hold the last copy of the settings.
            if !self.stored.map.is_empty()
                && !view.shows_settings()
                && (view.others.is_empty() || !self.has_seen_voters)
            {
                self.change_notes(host, |notes| notes.is_joining = true);
            }
            if self.is_alone() {
                self.compare_again();
            }
            return false;
        }
        self.has_seen_voters = true;
        self.review_id(host);
        let Some(view) = self.view() else { return false };
        let (has_caught_up, has_compared) = (self.has_caught_up(view), self.has_compared(view));
        self.is_promoted &= !has_caught_up || self.unstored.is_some();
        if has_compared {
            self.change_notes(host, |notes| notes.is_joining = false);
        }
        has_compared
    }

    /// Notices a map that is not the cluster's. If both hold users, it stays in force until the other has arrived.
    fn review_id(&mut self, host: &mut dyn Host) {
        self.prevailing_id = None;
        let Some(view) = self.view().filter(|_| self.restored.is_none()) else { return };
        let Some(id) = self.id_of_others(view) else { return };
        let has_users =
            |it: &Member| id.is_some() && it.summary().id == id && !it.summary().is_public;
        if !self.stored.map.is_public() && view.other_voters().any(has_users) {
            self.prevailing_id = id;
        } else {
            self.replace(host, Map::default());
        }
    }

    /// Whether the node reaches its majority, and is about to get newer settings from it.
    fn is_fetching(&self, view: &View) -> bool {
        let reached =
            || view.other_voters().filter(|it| it.is_reachable && it.heard != Heard::Nothing);
        reached().count() + usize::from(view.is_voter) >= view.quorum()
            && reached().any(|it| self.lacks_settings_of(it) && !self.is_closed(it))
    }

    /// Whether a member has sent a summary, and this node has all that it stands for.
    fn agrees_with(&self, member: &Member) -> bool {
        member.heard != Heard::Nothing && self.contains(member.summary())
    }

    fn has_compared(&self, view: &View) -> bool {
        let Some(since) = self.comparing else { return true };
        let counts = |member: &&Member| self.agrees_with(member) && !member.summary().is_behind;
        let own = usize::from(view.is_voter && !self.is_promoted);
        // This node's list of voters may be outdated: one of its replicas may have replaced it, for example.
        let may_know_more = |member: &Member| {
            self.lacks_settings_of(member)
                || (member.primary == Some(view.me) && member.heard == Heard::Nothing)
        };
        view.other_voters().filter(counts).count() + own >= view.quorum()
            && (self.now.since(since) >= PATIENCE_MS || !view.others.iter().any(may_know_more))
    }

    /// Whether a new voter has every change that a majority with its predecessor has stored. The messages that made it a voter
    /// have brought it the summaries.
    fn has_caught_up(&self, view: &View) -> bool {
        let ahead = || view.other_voters().filter(|member| self.lacks_settings_of(member));
        let agreeing = view.other_voters().filter(|member| self.agrees_with(member)).count();
        ahead().next().is_none()
            || (agreeing + view.quorum() > view.voters() && ahead().all(|it| !it.is_reachable))
    }

    /// The ID of the cluster's map, or its lack of one, if this node's map has another. That happens to a node from another cluster, and when two first
    /// changes run at the same time. The ID of a majority wins. Without one, the most frequent ID wins once every voter has one.
    fn id_of_others(&self, view: &View) -> Option<Option<ClusterId>> {
        let own = self.stored.map.id()?;
        let mut counts: BTreeMap<Option<ClusterId>, usize> = BTreeMap::new();
        let heard = view.other_voters().filter(|member| member.heard != Heard::Nothing);
        let ids = heard.map(|member| member.summary().id).chain(view.is_voter.then_some(Some(own)));
        ids.for_each(|id| *counts.entry(id).or_default() += 1);
        let is_complete = !counts.contains_key(&None)
            && counts.values().sum::<usize>() == view.voters()
            && view.voters() >= view.quorum();
        let (id, count) = counts.into_iter().max_by_key(|(id, count)| (*count, Reverse(*id)))?;
        let prevails = match id {
            None => self.hides_map() && count >= view.quorum(),
            Some(id) => id != own && (count >= view.quorum() || is_complete),
        };
        prevails.then_some(id)
    }
}
