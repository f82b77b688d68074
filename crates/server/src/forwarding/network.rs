//! Chooses the link for each part of one client's requests.

use std::sync::Arc;

use larder_cluster::NodeId;
use larder_forward::link::Profile;
use larder_forward::part::{Lane, LinkId, Part, Target};
use larder_forward::queue::{Choice, Network, Ticket};

use super::Turn;
use super::links::{Key, Links, Unavailable};
use super::view::View;
use crate::client::forwarding::Forwarding;
use crate::tracking::Tracker;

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
            Lane::Urgent => {
                (lane, Arc::new(Profile { is_resp3: own.is_resp3, ..Profile::default() }))
            }
            Lane::Subscriptions => (
                lane,
                Arc::new(Profile { user: own.user.clone(), is_resp3: true, ..Profile::default() }),
            ),
        };
        let tracks = profile.tracking.is_some();
        let client = (lane != Lane::Shared).then_some(self.token);
        self.state.has_links |= client.is_some();
        let id = self.links.open(self.turn, self.view, Key { client, lane, node, profile })?;
        if tracks && let Some(channel) = self.links.get(id) {
            channel.tracker = self.tracker.cloned();
        }
        Ok(id)
    }

    fn find(&mut self, part: &Part, redirect: Option<NodeId>) -> Result<LinkId, Unavailable> {
        let node = match part.target {
            Target::Watched(place) => return Ok(place.link),
            Target::Node(node) => Some(node),
            Target::Slot(slot) => redirect.or_else(|| Some(self.view.table.owner(slot)?.id)),
        };
        self.open(part.lane, node.ok_or(Unavailable::Unreachable)?)
    }
}

impl Network for ClientNetwork<'_> {
    fn choose(&mut self, part: &Part, redirect: Option<NodeId>) -> Choice {
        let id = match self.find(part, redirect) {
            Ok(id) => id,
            Err(Unavailable::Unreachable) => return Choice::Unreachable,
            Err(Unavailable::Refused(text)) => return Choice::Refused(text),
        };
        match self.links.get(id) {
            None => Choice::Unreachable,
            Some(channel) if !channel.link.has_room() => Choice::Later,
            Some(channel) => match channel.link.check(part.needs) {
                Ok(()) => Choice::Link(id, channel.key.node),
                Err(text) => Choice::Refused(text),
            },
        }
    }

    fn send(&mut self, link: LinkId, ticket: Ticket, part: &Part, asks: bool) {
        let Some(link) = self.links.for_sending(link) else {
            unreachable!("the link was just chosen")
        };
        link.send((self.token, ticket), part, asks, self.turn.now);
    }
}
