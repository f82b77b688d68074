//! The links on which a client listens to other nodes: for shard channels, keyspace events and broadcast tracking.
//!
//! A command that names its channels changes only those. All of a client's subscriptions are compared with its links after a
//! change of the cluster, a lost link, or a command such as RESET.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use larder_base::Slot;
use larder_cluster::NodeId;
use larder_commands::rules::Special;
use larder_commands::{Args, Flags};
use larder_engine::registry::Entry;
use larder_forward::part::{Lane, LinkId, Part, Target};
use larder_forward::subscriptions::{Change, Push, Subscriptions, Wanted, may_match_events};

use super::links::Channel;
use super::network::ClientNetwork;
use super::{Forwarder, Turn, WAITING_LOOKS_MAX};
use crate::client::connection::Client;
use crate::client::session::Session;
use crate::node::client_slots::WorkerState;
use crate::tracking::Mode;

/// What has changed about the links on which a client listens.
#[derive(Default)]
pub(super) struct Changes {
    /// A PING for each link whose change the client waits for.
    pub pings: Vec<Part>,
    /// The links for broadcast tracking that are not ready.
    opening: Vec<LinkId>,
}

impl Forwarder {
    /// Opens the links that listening clients lack after a change of the cluster or a broken link.
    pub(super) fn refresh_listeners(&mut self, turn: Turn<'_>, state: &mut WorkerState) {
        let mut tokens = self.unlinked.take(WAITING_LOOKS_MAX);
        tokens.retain(|token| self.listening.contains(token));
        if std::mem::take(&mut self.are_listeners_stale) {
            self.unlinked = Default::default();
            tokens = self.listening.iter().copied().collect();
        }
        for token in tokens {
            match state.client(token) {
                Some(client) => {
                    for id in self.listen(turn, client, token).opening {
                        if let Some(channel) = self.links.get(id) {
                            channel.has_gap = true;
                        }
                    }
                }
                // Another thread runs its long request.
                None => self.unlinked.insert(token),
            }
        }
    }

    /// Opens, changes and closes the links on which a client listens.
    pub(super) fn listen(&mut self, turn: Turn<'_>, client: &mut Client, token: u64) -> Changes {
        let Client { connection, session } = client;
        let (all, wanted) = self.subscriptions_of(session);
        for id in self.links.of_client(token) {
            let is_unwanted = |channel: &mut Channel| {
                channel.key.lane == Lane::Subscriptions && !wanted.contains_key(&channel.key.node)
            };
            if self.links.get(id).is_some_and(is_unwanted)
                && let Some(channel) = self.links.remove(id)
            {
                for (_, ticket) in channel.link.into_unanswered() {
                    connection.replies.leave_out(ticket);
                    self.touch(token);
                }
            }
        }
        let broadcasts = broadcasts(session);
        let tracked =
            self.other_primaries().filter(|_| broadcasts).map(|node| (node, Lane::Private, None));
        let subscribed =
            wanted.into_iter().map(|(node, names)| (node, Lane::Subscriptions, Some(names)));
        let needed: Vec<_> = tracked.chain(subscribed).collect();
        let state = &mut connection.forwarding;
        state.subscribed = all;
        if state.subscribed.is_some() || broadcasts {
            self.listening.insert(token);
        } else {
            self.listening.remove(&token);
        }
        let (view, links, tracker) = (&self.view, &mut self.links, session.tracker.as_ref());
        let mut network = ClientNetwork { turn, view, links, token, state, tracker };
        let mut changes = Changes::default();
        for (node, lane, names) in needed {
            let id = network.open(lane, node).ok();
            let Some(link) = id.and_then(|id| network.links.for_sending(id)) else {
                self.unlinked.insert(token);
                continue;
            };
            let has_changed = names.is_some_and(|names| link.subscribe(names)) || !link.is_set_up();
            // The client does not wait for a node that only stands by, since that may hang.
            if has_changed && !link.is_for_standby() {
                changes.pings.push(ping(node, lane));
            }
            changes.opening.extend(id.filter(|_| lane == Lane::Private && !link.is_ready()));
        }
        changes
    }

    /// Passes on what a command has changed about these names, and returns the pings to wait for. `None` if there are no
    /// names, or the client has no relayed subscription yet.
    pub(super) fn amend_subscriptions(
        &mut self,
        turn: Turn<'_>,
        client: &mut Client,
        token: u64,
        names: &[&[u8]],
    ) -> Option<Vec<Part>> {
        let all = client.connection.forwarding.subscribed.as_mut().filter(|_| !names.is_empty())?;
        let mut links = BTreeMap::new();
        for id in self.links.of_client(token) {
            // A link that a repeated ping has opened has no subscriptions yet.
            if let Some(channel) = self.links.get(id)
                && channel.link.share_subscriptions(None).is_some()
            {
                links.insert(channel.key.node, id);
            }
        }
        let mut changes = Vec::new();
        for (space, own) in client.session.subscriptions.iter().enumerate() {
            let named =
                names.iter().map(|name| Change { space, name, is_added: own.contains(name) });
            changes.extend(named.filter(|it| it.is_relayed() && Arc::make_mut(all).apply(*it)));
        }
        let mut pinged = BTreeSet::new();
        for change in changes {
            let sources = self.sources_of(change);
            for (node, id) in &links {
                if let Some(link) = self.links.for_sending(*id) {
                    link.change_subscription(change, sources.contains(node));
                }
            }
            pinged.extend(sources);
        }
        for id in links.values() {
            if let Some(channel) = self.links.get(*id) {
                channel.link.share_subscriptions(Some(Arc::clone(all)));
            }
        }
        let is_retried = |node| self.unlinked.contains(token) && self.links.is_unreachable(node);
        pinged.retain(|node| links.contains_key(node) || !is_retried(*node));
        let is_complete = !all.is_empty() && pinged.iter().all(|node| links.contains_key(node));
        let mut pings = Vec::new();
        if !is_complete {
            pings = self.listen(turn, client, token).pings;
            pinged.retain(|node| links.get(node).is_some_and(|id| self.links.get(*id).is_some()));
        }
        pings.extend(pinged.into_iter().map(|node| ping(node, Lane::Subscriptions)));
        Some(pings)
    }

    /// The other working nodes on which the messages of a subscription originate now.
    fn sources_of(&self, change: Change<'_>) -> BTreeSet<NodeId> {
        let table = &self.view.table;
        if !change.is_sharded() {
            return self
                .other_primaries()
                .filter(|id| table.node(*id).is_some_and(|it| !it.is_failed))
                .collect();
        }
        let slot = Slot::of_key(change.name);
        // The bus brings the messages of a Redis or Valkey node of this shard.
        let owner = table.owner(slot).filter(|it| it.services.is_some() || !table.is_copied(slot));
        owner
            .filter(|it| !it.is_failed && !self.view.is_myself(it.id))
            .map(|it| it.id)
            .into_iter()
            .collect()
    }

    /// The subscriptions of a session that can need other nodes, if it has any, and those that it needs on each node now.
    fn subscriptions_of(
        &self,
        session: &Session,
    ) -> (Option<Arc<Subscriptions>>, BTreeMap<NodeId, Wanted>) {
        let (mut all, mut present) =
            (Subscriptions::default(), BTreeMap::<_, Subscriptions>::new());
        for (space, names) in session.subscriptions.iter().enumerate() {
            let changes = names.iter().map(|name| Change { space, name, is_added: true });
            for change in changes.filter(|it| it.is_relayed()) {
                all.apply(change);
                for node in self.sources_of(change) {
                    present.entry(node).or_default().apply(change);
                }
            }
        }
        if all.is_empty() {
            return (None, BTreeMap::new());
        }
        let (table, all) = (&self.view.table, Some(Arc::new(all)));
        let others = table.nodes.iter().filter(|it| !it.is_failed && !self.view.is_myself(it.id));
        let wanted = others.filter_map(|node| {
            let present = present.remove(&node.id).unwrap_or_default();
            (!present.is_empty() || !self.links.is_plain(node.id, session.username()))
                .then(|| (node.id, Wanted { present, all: all.clone() }))
        });
        (all.clone(), wanted.collect())
    }

    /// Whether the client gets this push by another way too.
    pub(super) fn is_repeated(&mut self, id: LinkId, push: &Push) -> bool {
        match push {
            Push::Shard(name, _) => self.may_be_doubled(id, name),
            // A split request opens a link to this node itself, whose changes a broadcasting client hears directly.
            Push::Invalidate(Some(_)) => self.links.get(id).is_some_and(|channel| {
                self.view.is_myself(channel.key.node)
                    && channel.tracker.as_ref().is_some_and(|it| it.mode == Mode::Broadcast)
            }),
            Push::Invalidate(None) | Push::Event(..) | Push::RedirectBroken(_) => false,
        }
    }

    /// Whether a shard message from this link may also come over another one. A node that cannot stand by relays the messages
    /// of its whole shard, so where one is involved, only the owner's link counts.
    fn may_be_doubled(&mut self, id: LinkId, channel: &[u8]) -> bool {
        let (table, slot) = (&self.view.table, Slot::of_key(channel));
        let Some((link, owner)) = self.links.get(id).zip(table.owner(slot)) else { return false };
        let owner_relays_shard = owner.services.is_none() && !table.is_copied(slot);
        link.key.node != owner.id && (!link.link.is_stream() || owner_relays_shard)
    }
}

/// Whether it is SUBSCRIBE, UNSUBSCRIBE or one of their variants.
pub(super) fn changes_subscriptions(entry: Entry) -> bool {
    entry.command.flags.has(Flags::PUBSUB.or(Flags::NOSCRIPT))
}

/// Whether a command that has just run may have changed the session's subscriptions.
#[inline]
pub fn may_change_subscriptions(session: &Session, entry: Entry) -> bool {
    entry.control.is_some()
        && (changes_subscriptions(entry)
            || entry.command.rules.has(Special::Resets)
            || entry.is_exec && session.subscription_count() > 0)
}

/// Its reply shows that the node has run what was sent before.
fn ping(node: NodeId, lane: Lane) -> Part {
    Part::of_words(Target::Node(node), &[b"PING"]).on(lane)
}

/// Whether a command may have made a session listen to other nodes. It is cheaper than a look at all subscriptions.
pub(super) fn may_listen(session: &Session, entry: Entry, args: Args<'_>) -> bool {
    let [.., shard_channels] = &session.subscriptions;
    let names_events = || entry.is_exec || args.from(1).iter().any(|name| may_match_events(name));
    broadcasts(session)
        || !shard_channels.is_empty()
        || session.subscription_count() > 0 && names_events()
}

fn broadcasts(session: &Session) -> bool {
    session.tracker.as_ref().is_some_and(|tracker| tracker.mode == Mode::Broadcast)
}
