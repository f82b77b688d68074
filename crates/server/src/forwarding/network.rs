//! Chooses the link for each part of one client's requests.

mod reader;

use std::sync::Arc;

use larder_base::Slot;
use larder_cluster::NodeId;
use larder_forward::link::Profile;
use larder_forward::part::{Absence, Lane, LinkId, Needs, Part, Target};
use larder_forward::queue::{Choice, Network, Sending, Transport};
use larder_forward::trunk::Unblock;
use larder_store::DbIndex;

use super::Turn;
use super::links::{Key, Links, Unavailable};
use super::view::View;
use crate::client::forwarding::Forwarding;
use crate::tracking::Tracker;

/// A node that takes longer to accept a link counts as unreachable meanwhile, so that overdue requests do not wait for it.
const OPENING_MS_MAX: i64 = 250;
/// However long a request has waited for an owner, that owner gets this long to answer.
const ANSWER_MS_MIN: i64 = 1000;

/// A worker's links, as one client uses them.
pub struct ClientNetwork<'a> {
    pub turn: Turn<'a>,
    pub view: &'a View,
    pub links: &'a mut Links,
    pub token: u64,
    pub state: &'a mut Forwarding,
    pub tracker: Option<&'a Arc<Tracker>>,
}

impl ClientNetwork<'_> {
    /// Finds the client's link of this kind to a node, or begins to open it.
    pub fn open(&mut self, lane: Lane, node: NodeId) -> Result<LinkId, Unavailable> {
        let Some(own) = &self.state.profile else {
            unreachable!("a client gets its profile before a link")
        };
        let (lane, profile) = match lane {
            // Invalidations name no client, so a client that tracks keys shares no link.
            Lane::Shared if own.tracking.is_none() => (lane, Arc::clone(own)),
            Lane::Shared | Lane::Private => (Lane::Private, Arc::clone(own)),
            Lane::Waiting(_) => (lane, Arc::new(Profile { tracking: None, ..Profile::clone(own) })),
            Lane::Census => {
                return self.links.open(self.turn, self.view, super::census::key(self.view, node));
            }
            Lane::Trunk => unreachable!("no part travels outside the streams of a trunk"),
            Lane::Urgent => {
                (lane, Arc::new(Profile { is_resp3: own.is_resp3, ..Profile::default() }))
            }
            Lane::Subscriptions | Lane::Redirect => (
                lane,
                Arc::new(Profile { user: own.user.clone(), is_resp3: true, ..Profile::default() }),
            ),
        };
        let tracks = profile.tracking.is_some();
        let client = Some(self.token);
        let id = self.links.open(self.turn, self.view, Key { client, lane, node, profile })?;
        if tracks && let Some(channel) = self.links.get(id) {
            channel.tracker = self.tracker.cloned();
        }
        Ok(id)
    }

    /// Whether all keys of the client's database are on one shard.
    fn uses_one_shard(&self) -> bool {
        let db = self.state.profile.as_ref().map(|profile| DbIndex(profile.db));
        self.view.topology.is_one_shard
            || db.is_some_and(|db| self.turn.server.node.engine.keyspace.is_unsharded(db))
    }

    fn find(&mut self, part: &Part, redirect: Option<NodeId>) -> Result<LinkId, Unavailable> {
        let node = match part.target {
            Target::Watched(place) => return Ok(place.link),
            Target::Node(node)
                if part.absence == Absence::Ignored && self.links.is_silent(node) =>
            {
                None
            }
            Target::Node(node) => Some(node),
            Target::Slot(slot) => redirect.or_else(|| Some(self.view.table.owner(slot)?.id)),
        };
        let node = node.ok_or(Unavailable::Unreachable)?;
        // The only shard gets all of a client's requests on one stream, so it sees one session.
        if part.lane == Lane::Private && self.uses_one_shard() {
            let id = self.find_on(Lane::Shared, node)?;
            if self.links.get(id).is_some_and(|it| it.link.is_stream()) {
                return Ok(id);
            }
        }
        self.find_on(part.lane, node)
    }

    fn find_on(&mut self, lane: Lane, node: NodeId) -> Result<LinkId, Unavailable> {
        // Looking a link up by its key would take a good part of a pipelined request's time.
        let (way, usual) = ((lane, node), &mut self.state.usual_links);
        if let Some(at) = usual.iter().position(|(other, _)| *other == way) {
            match usual
                .get(at)
                .filter(|(_, id)| self.links.get(*id).is_some_and(|it| !it.has_ended()))
            {
                Some((_, id)) => return Ok(*id),
                None => drop(usual.swap_remove(at)),
            }
        }
        let id = self.open(lane, node)?;
        if matches!(lane, Lane::Shared | Lane::Private) {
            self.state.usual_links.push((way, id));
        }
        Ok(id)
    }

    fn choose_link(&mut self, part: &Part, redirect: Option<NodeId>) -> Choice {
        let id = match self.find(part, redirect) {
            Ok(id) => id,
            Err(Unavailable::Unreachable) => return Choice::Unreachable,
            Err(Unavailable::Refused(text)) => return Choice::Refused(text),
        };
        match self.links.get(id) {
            None => Choice::Unreachable,
            Some(channel) if !channel.link.is_ready() && matches!(part.target, Target::Slot(_)) => {
                let is_slow = self.turn.now.since(channel.opened) > OPENING_MS_MAX;
                match is_slow || channel.link.is_connecting() {
                    true => Choice::Connecting { is_slow },
                    false => Choice::Later,
                }
            }
            Some(channel) if !channel.link.has_room() => Choice::Later,
            Some(channel) => match channel.link.check(part.needs) {
                Ok(()) => Choice::Link(id, channel.key.node),
                Err(text) => Choice::Refused(text),
            },
        }
    }
}

impl Network for ClientNetwork<'_> {
    fn choose(&mut self, part: &Part, redirect: Option<NodeId>) -> Choice {
        match self.state.profile.as_ref().is_some_and(|profile| profile.is_reader) {
            true => self.choose_for_reader(part, redirect),
            false => self.choose_link(part, redirect),
        }
    }

    fn send(&mut self, link: LinkId, sending: Sending<'_>) -> Transport {
        let Sending { ticket, part, asks, deadline } = sending;
        let uses_one_shard = self.uses_one_shard();
        let Some(link) = self.links.for_sending(link) else {
            unreachable!("the link was just chosen")
        };
        // The time that the request has spent counts as silence, unless that would fail other clients' requests too.
        // A query that reaches its TIMEOUT on the owner must still be able to say so.
        let grace = if part.needs == Needs::Search { ANSWER_MS_MIN } else { 0 };
        let left = deadline.since(self.turn.now).saturating_add(grace).max(ANSWER_MS_MIN);
        let spent =
            if link.is_stream() { self.view.patience_ms.saturating_sub(left).max(0) } else { 0 };
        let carries_requests = matches!(part.lane, Lane::Shared | Lane::Private);
        link.want_sequence(uses_one_shard && carries_requests);
        if let Some(sender) = &self.state.sender {
            link.set_sender(sender);
        }
        link.send((self.token, ticket), part, asks, self.turn.now.saturating_add(-spent));
        self.state.uses_plain_links |=
            !link.is_stream() && !matches!(part.lane, Lane::Urgent | Lane::Census);
        link.transport()
    }

    fn unblock(&mut self, link: LinkId, how: Unblock) {
        self.links.unblock(link, how);
    }

    fn leaves_out(&mut self, node: NodeId, link: Option<LinkId>) -> bool {
        let is_answering =
            link.and_then(|id| self.links.get(id)).is_some_and(|it| it.link.partial_bytes() > 0);
        if is_answering || self.view.is_myself(node) {
            return false;
        }
        self.links.note_silent(node, self.turn.now);
        true
    }

    fn has_one_shard(&self) -> bool {
        self.view.table.shards == 1 || self.uses_one_shard()
    }

    fn is_hopeless(&self, slot: Slot) -> bool {
        self.view.is_hopeless(slot, self.turn.now)
    }
}
