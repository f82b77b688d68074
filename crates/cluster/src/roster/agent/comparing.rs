//! A member whose life has outlasted a crash cannot tell from its AOF whether the end of that file is missing. So it takes no
//! term before it has compared its offset with those of the other members, and it leaves the term to a member that is further.
//!
//! The offsets of members can be compared: every acknowledged write lies on the part of the history that they share.

use std::collections::BTreeMap;

use super::Agent;
use crate::node_id::NodeId;
use crate::roster::flaws::{self, Flaw};
use crate::roster::message::Message;

/// Time between two questions to the other members.
const ASK_MS: i64 = 100;
/// A silent member is waited for so many node timeouts, because it may never return.
const ALONE_TIMEOUTS: i64 = 5;
/// The same once another member has confirmed the offset.
const CONFIRMED_TIMEOUTS: i64 = 2;

#[derive(Clone, Debug)]
pub(super) struct Comparison {
    /// On a former primary: the offset that it has loaded. Its journal grows beyond that when keys expire.
    loaded: Option<u64>,
    /// The lowest offset that each node has reported; 0 if it has lost its life.
    offsets: BTreeMap<NodeId, u64>,
    /// Since when this node reaches the keepers.
    fit_since: i64,
    asked_at: i64,
    is_logged: bool,
}

impl Comparison {
    pub const fn new(loaded: Option<u64>) -> Comparison {
        let offsets = BTreeMap::new();
        Comparison { loaded, offsets, fit_since: 0, asked_at: -ASK_MS, is_logged: false }
    }
}

impl Agent {
    /// Whether this member has crashed, and does not know yet that its files have every acknowledged write.
    #[must_use]
    pub const fn is_comparing(&self) -> bool {
        self.comparison.is_some()
    }

    pub(super) fn is_behind_a_member(&self) -> bool {
        self.further_member().is_some()
    }

    /// How much of the shard's history this node vouches for.
    fn vouched_offset(&self) -> u64 {
        let loaded = self.comparison.as_ref().and_then(|comparison| comparison.loaded);
        if self.is_member() { loaded.unwrap_or(self.facts.offset) } else { 0 }
    }

    /// The other members, with the offsets that they have reported.
    fn compared_members(&self) -> impl Iterator<Item = (NodeId, Option<u64>)> {
        let members = self.guarded_entry().into_iter().flat_map(|entry| &entry.members);
        let offset = |node| self.comparison.as_ref()?.offsets.get(&node).copied();
        members.filter(|one| one.node != self.me).map(move |one| (one.node, offset(one.node)))
    }

    fn further_member(&self) -> Option<NodeId> {
        let own = Some(self.vouched_offset());
        self.compared_members().find(|(_, offset)| *offset > own).map(|(node, _)| node)
    }

    /// A node with the same roster asks for this node's offset, or `answers` with its own.
    pub(super) fn offset_heard(&mut self, from: NodeId, offset: u64, answers: bool) {
        let shard = self.guarded_entry();
        let Some(entry) = shard.filter(|it| it.members.iter().any(|one| one.node == from)) else {
            return;
        };
        let term = entry.term;
        if let Some(comparison) = &mut self.comparison {
            // Later offsets may count writes that only this node's acknowledgement could confirm.
            let lowest = comparison.offsets.entry(from).or_insert(offset);
            *lowest = offset.min(*lowest);
        }
        if !answers {
            let offset = self.vouched_offset();
            self.send(from, Message::Standing { term, offset, answers: true });
        }
    }

    pub(super) fn advance_comparison(&mut self) {
        let (awake, term) = (self.awake, self.guarded_entry().map(|entry| entry.term));
        let Some(term) = term.filter(|_| self.is_comparing() && self.is_member()) else {
            self.comparison = None;
            return;
        };
        let (further, offset) = (self.further_member(), self.vouched_offset());
        let members: Vec<_> = self.compared_members().collect();
        let Some(comparison) = &mut self.comparison else { return };
        let is_replica = self.facts.primary != self.me;
        comparison.loaded.take_if(|loaded| is_replica && *loaded == self.facts.offset);
        if !self.facts.is_fit {
            comparison.fit_since = awake;
        }
        let is_confirmed = members.iter().any(|(_, offset)| *offset > Some(0));
        let timeouts = if is_confirmed { CONFIRMED_TIMEOUTS } else { ALONE_TIMEOUTS };
        let has_waited = awake - comparison.fit_since > self.facts.timeout_ms * timeouts
            || flaws::has(Flaw::ComparisonIgnoresSilence);
        let silent = members.iter().find(|(_, offset)| offset.is_none());
        if further.is_none() && (silent.is_none() || has_waited) {
            self.comparison = None;
            if let Some((node, _)) = silent {
                self.log(format!(
                    "Member {node} has not reported its offset. This node relies on its own AOF"
                ));
            }
            return;
        }
        let unlogged = further.filter(|_| !std::mem::replace(&mut comparison.is_logged, true));
        if awake - comparison.asked_at >= ASK_MS {
            comparison.asked_at = awake;
            for (node, _) in members {
                self.send(node, Message::Standing { term, offset, answers: false });
            }
        }
        if let Some(node) = unlogged {
            self.log(format!(
                "This node has restarted with less data than member {node} has, and does not take over before it has caught up. \
                 If the shard stays down, send CLUSTER FAILOVER FORCE to that member"
            ));
        }
    }
}
