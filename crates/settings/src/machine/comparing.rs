//! When a node that starts or joins may serve, and when it gives up a map that is not its cluster's.
//!
//! The node has compared once its map contains those of a majority of the voters, by the summaries that they have sent since it
//! started. Every change that has succeeded is stored on one of them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{Host, Machine, Peer};
use crate::file::Stored;
use crate::map::{ClusterId, Map};
use crate::view::{Heard, Member, Place, View};

/// How long requests wait for the comparison, and how long that waits for members beyond the majority.
const PATIENCE_MS: i64 = 2000;
/// After this time a replica outside a cluster accepts logins again, so that Sentinel or an operator can give it another primary.
const ORPHAN_MS: i64 = 30_000;

/// Where a node stands with its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It holds no settings and knows of none.
    Unused,
    /// It holds settings and has compared them.
    Current,
    /// Newer settings may exist.
    Comparing,
    /// The cluster or the primary holds settings, but this node lacks the secret.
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
}

impl Access {
    /// Whether the node serves data and is ready.
    #[must_use]
    pub const fn serves(&self) -> bool {
        matches!(self.standing, Standing::Unused | Standing::Current)
    }
}

impl Machine {
    /// What clients may do at present.
    #[must_use]
    pub fn access(&self) -> Access {
        let is_alone = self.view().is_some_and(|view| view.voters() == 0 && !view.shows_settings());
        let waited = self.comparing.filter(|_| !is_alone).map(|since| self.now.since(since));
        let holds = !self.stored.map.is_empty();
        let standing = match waited {
            _ if self.lacks_secret() => Standing::NoSecret,
            Some(_)
                if holds || self.primary_holds || self.view().is_some_and(View::shows_settings) =>
            {
                Standing::Comparing
            }
            _ if holds => Standing::Current,
            _ => Standing::Unused,
        };
        let is_orphan = self.place == Place::Replica && waited >= Some(ORPHAN_MS);
        Access {
            standing,
            // A node with a secret and no settings may have been down during the first change.
            waits: waited.is_some_and(|waited| waited < PATIENCE_MS)
                && (self.secret().is_some() || standing == Standing::Comparing)
                && standing != Standing::NoSecret,
            accepts_logins: standing != Standing::Comparing || is_orphan,
        }
    }

    /// Whether the cluster or the primary holds settings that this node cannot get. A node that serves already believes that only from a
    /// majority, because any host can join the bus.
    fn lacks_secret(&self) -> bool {
        let refuses = |peer: Peer| {
            self.secret().is_none() || self.contacts.get(&peer).is_some_and(|it| it.has_refused)
        };
        let Some(view) = self.view() else { return self.primary_holds && refuses(Peer::Primary) };
        let is_closed = |member: &&Member| {
            let is_public = self.is_public() && member.summary().is_public;
            !is_public && !self.contains(member.summary()) && refuses(Peer::Member(member.name))
        };
        let closed = view.other_voters().filter(is_closed).count();
        match self.comparing {
            // With users or options of its own, the node may only have met a member that has the wrong secret.
            Some(_) if self.secret().is_none() || self.stored.map.is_public() => closed > 0,
            Some(_) => closed >= view.quorum(),
            None => self.stored.map.is_public() && closed >= view.quorum(),
        }
    }

    pub(super) fn compare(&mut self, host: &mut dyn Host) {
        let Some(view) = self.view() else {
            if self.place != Place::Replica || self.secret().is_none() {
                self.comparing = None;
            }
            return;
        };
        if view.voters() == 0 {
            (self.is_joining, self.comparing) = (true, Some(self.now));
            return;
        }
        if self.holds_foreign_map(view) {
            let empty = Stored { secret: self.stored.secret.clone(), map: Map::default() };
            let result = self.replace(host, empty);
            if self.check_stored(host, result).is_none() {
                return;
            }
            host.warn("This node's settings were not those of its cluster, and are discarded");
            self.comparing = Some(self.now);
        }
        let Some(view) = self.view() else { return };
        let (has_caught_up, has_compared) = (self.has_caught_up(view), self.has_compared(view));
        self.is_promoted &= !has_caught_up;
        if has_compared {
            (self.is_joining, self.comparing) = (false, None);
        }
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

    /// Whether the cluster's map has another ID than this node's. That happens to a node from another cluster, and when two first
    /// changes run at the same time. The ID of a majority wins. Without one, the most frequent ID wins once every voter has one.
    fn holds_foreign_map(&self, view: &View) -> bool {
        let Some(own) = self.stored.map.id() else { return false };
        let mut counts: BTreeMap<Option<ClusterId>, usize> = BTreeMap::new();
        let heard = view.other_voters().filter(|member| member.heard != Heard::Nothing);
        let ids = heard.map(|member| member.summary().id).chain(view.is_voter.then_some(Some(own)));
        ids.for_each(|id| *counts.entry(id).or_default() += 1);
        let is_complete = !counts.contains_key(&None)
            && counts.values().sum::<usize>() == view.voters()
            && view.voters() >= view.quorum();
        match counts.into_iter().max_by_key(|(id, count)| (*count, Reverse(*id))) {
            Some((None, count)) => self.hides_map() && count >= view.quorum(),
            Some((Some(id), count)) => id != own && (count >= view.quorum() || is_complete),
            None => false,
        }
    }
}
