//! Keeps what other nodes know of a client in step with its session: its user and database, its watches, its tracking and its
//! subscriptions. The commands themselves run on this node as they always do, and the difference is sent on afterwards.
//!
//! The errors of these commands, and their behaviour in MULTI, are therefore those of the usual port.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use larder_base::Slot;
use larder_cluster::NodeId;
use larder_commands::rules::{ClientsForm, Forwarding, Special};
use larder_commands::{Args, Flags, Group};
use larder_engine::registry::Entry;
use larder_forward::clients;
use larder_forward::join::{Join, Plan};
use larder_forward::link::Profile;
use larder_forward::part::{Absence, Lane, LinkId, Part, Target, Watched};
use larder_forward::request::Merge;
use larder_forward::subscriptions::{Subscriptions, Wanted, is_event_channel, may_match_events};
use larder_forward::{frame, info};
use larder_protocol::Version;

use super::links::Channel;
use super::network::ClientNetwork;
use super::{Forwarder, Turn};
use crate::client::connection::Client;
use crate::client::session::{PortRole, Session, Via};
use crate::node::client_slots::WorkerState;
use crate::tracking::{Mode, Tracker};

/// The longest time for which the reply to a command such as SUBSCRIBE waits for another node.
const GLANCE_MS: i64 = 3000;
const EVENTS_OPTION: &str = "notify-keyspace-events";

/// What has changed about the links on which a client listens.
#[derive(Default)]
struct Changes {
    /// A PING for each link whose change the client waits for.
    pings: Vec<Part>,
    /// The links for broadcast tracking that are not ready.
    opening: Vec<LinkId>,
}

impl Forwarder {
    /// Follows up a control command that ran on this node, and whose reply begins at `start`. The reply waits until the other nodes
    /// have done their part.
    pub fn mirror(
        &mut self,
        turn: Turn<'_>,
        (client, token): (&mut Client, u64),
        (entry, args): (Entry, Args<'_>),
        start: usize,
    ) {
        if !client.connection.replies.is_empty() || client.session.multi.is_some() {
            return;
        }
        self.end_watch(turn, client);
        let row = entry.command;
        let changes_session = match row.group {
            Group::Connection => !row.rules.has(Special::HealthCheck),
            _ => entry.is_exec || row.flags.has(Flags::PUBSUB.or(Flags::NOSCRIPT)),
        };
        if !changes_session
            && !matches!(row.rules.forwarding, Forwarding::SumKeyspace | Forwarding::SpreadEvents)
        {
            return;
        }
        self.refresh(turn);
        self.set_profile(turn, client, token);
        let glance = turn.now.saturating_add(GLANCE_MS.min(self.view.patience_ms));
        if let Some(mut plan) = self.seek_listener(&mut client.session, token, start) {
            plan.wait_for(self.listen(turn, client, token).pings);
            client.connection.replies.push_before(plan, start, glance);
            return self.touch(token);
        }
        let own = Some(row.rules.forwarding).filter(|it| *it != Forwarding::Plain);
        let (plan, deadline) = match own.unwrap_or(row.row(args).rules.forwarding) {
            Forwarding::Clients(form) => {
                (self.reach_clients(&mut client.session, form, args, start), glance)
            }
            Forwarding::SumKeyspace => (self.sum_keyspace(&mut client.session, start), glance),
            Forwarding::SpreadEvents => {
                (self.spread_events(&mut client.session, args, start), self.view.deadline(turn.now))
            }
            _ if self.listening.contains(&token) || may_listen(&client.session, entry, args) => {
                let pings = self.listen(turn, client, token).pings;
                ((!pings.is_empty()).then(|| Plan::alone(pings, Join::Nothing)), glance)
            }
            _ => return,
        };
        if let Some(plan) = plan {
            client.connection.replies.push_before(plan, start, deadline);
            self.touch(token);
        }
    }

    /// Gives a client its profile, or renews one that a command beside a slow script or on the usual port has outdated.
    pub(super) fn update_profile(&mut self, turn: Turn<'_>, client: &mut Client, token: u64) {
        let session = &client.session;
        let is_current = |profile: &Arc<Profile>| {
            profile.user.as_deref() == Some(session.username())
                && profile.is_resp3 == (session.version == Version::Resp3)
                && (profile.tracking.is_none() || session.tracker.is_some())
                && profile.db == session.db.0
                && profile.no_touch == session.modes.no_touch
        };
        if !client.connection.forwarding.profile.as_ref().is_some_and(is_current) {
            self.set_profile(turn, client, token);
        }
    }

    /// Adapts or closes the links that no longer fit the session. Returns whether its profile has changed.
    fn set_profile(&mut self, turn: Turn<'_>, client: &mut Client, token: u64) -> bool {
        let (profile, state) = (profile_of(&client.session), &mut client.connection.forwarding);
        if state.profile.as_deref() == Some(&profile) {
            return false;
        }
        let profile = Arc::new(profile);
        for id in self.links.of_client(token) {
            let Some(channel) = self.links.get(id) else { continue };
            let is_same_user = channel.key.profile.user == profile.user;
            let tracks_alike = channel.key.profile.tracking == profile.tracking;
            let has_keys =
                channel.watch.strong_count() > 0 || channel.tracker.is_some() && tracks_alike;
            let can_adapt =
                channel.link.is_stream() && channel.link.is_ready() && !channel.has_ended();
            match channel.key.lane {
                Lane::Redirect => {}
                Lane::Subscriptions if is_same_user => {}
                _ if is_same_user && has_keys && can_adapt => {
                    let old =
                        std::mem::replace(&mut channel.tracker, client.session.tracker.clone());
                    if let Some(old) = old.filter(|_| !tracks_alike) {
                        old.invalidate(&turn.server.node.engine, None);
                    }
                    // The next WATCH must find this stream again.
                    let is_usual = self.view.topology.is_one_shard && profile.tracking.is_none();
                    let lane = if is_usual { Lane::Shared } else { Lane::Private };
                    self.links.adapt(id, lane, &profile, turn.now);
                }
                _ => {
                    channel.report_loss(turn.server);
                    self.links.remove(id);
                }
            }
        }
        state.usual_links.clear();
        state.profile = Some(profile);
        true
    }

    /// Sends UNWATCH to the other nodes once the session watches nothing.
    pub(super) fn end_watch(&mut self, turn: Turn<'_>, client: &mut Client) {
        if client.session.watches.is_remote {
            return;
        }
        for place in
            client.connection.forwarding.watch.take().iter().flat_map(|watch| &watch.places)
        {
            if let Some(link) = self.links.for_sending(place.link) {
                link.tell(&[b"UNWATCH"], turn.now);
            }
        }
    }

    /// Opens the links that listening clients lack after a change of the cluster or a broken link.
    pub(super) fn refresh_listeners(&mut self, turn: Turn<'_>, state: &mut WorkerState) {
        for token in self.listening.clone() {
            match state.client(token) {
                Some(client) => {
                    for id in self.listen(turn, client, token).opening {
                        if let Some(channel) = self.links.get(id) {
                            channel.has_gap = true;
                        }
                    }
                }
                // Another thread runs its long request.
                None => self.are_listeners_stale = true,
            }
        }
    }

    /// Opens, changes and closes the links on which a client listens.
    fn listen(&mut self, turn: Turn<'_>, client: &mut Client, token: u64) -> Changes {
        let Client { connection, session } = client;
        let (listens, wanted) = self.subscriptions_of(session);
        for id in self.links.of_client(token) {
            let is_unwanted = |channel: &mut Channel| {
                channel.key.lane == Lane::Subscriptions && !wanted.contains_key(&channel.key.node)
            };
            if self.links.get(id).is_some_and(is_unwanted) {
                self.links.remove(id);
            }
        }
        let broadcasts = broadcasts(session);
        let tracked =
            self.other_primaries().filter(|_| broadcasts).map(|node| (node, Lane::Private, None));
        let subscribed =
            wanted.into_iter().map(|(node, names)| (node, Lane::Subscriptions, Some(names)));
        let needed: Vec<_> = tracked.chain(subscribed).collect();
        let state = &mut connection.forwarding;
        if listens || broadcasts {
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
                self.are_listeners_stale = true;
                continue;
            };
            let has_changed = names.is_some_and(|names| link.subscribe(names)) || !link.is_set_up();
            // The client does not wait for a node that only stands by, since that may hang.
            if has_changed && !link.is_for_standby() {
                changes.pings.push(Part::of_words(Target::Node(node), &[b"PING"]).on(lane));
            }
            changes.opening.extend(id.filter(|_| lane == Lane::Private && !link.is_ready()));
        }
        changes
    }

    /// Whether a session has subscriptions that can need other nodes, and those that it needs on each of them now.
    fn subscriptions_of(&self, session: &Session) -> (bool, BTreeMap<NodeId, Wanted>) {
        let [channels, patterns, shard_channels] = &session.subscriptions;
        let events = Subscriptions([
            channels.iter().filter(|name| is_event_channel(name)).cloned().collect(),
            patterns.iter().filter(|pattern| may_match_events(pattern)).cloned().collect(),
            Default::default(),
        ]);
        if events.is_empty() && shard_channels.is_empty() {
            return (false, BTreeMap::new());
        }
        let mut present: BTreeMap<_, _> =
            self.other_primaries().map(|node| (node, events.clone())).collect();
        let (table, mut all) = (&self.view.table, events);
        for name in shard_channels.iter() {
            let slot = Slot::of_key(name);
            // The bus brings the messages of an older node of this shard.
            let owner =
                table.owner(slot).filter(|it| it.services.is_some() || !table.is_copied(slot));
            let on_owner = owner.and_then(|it| present.get_mut(&it.id));
            for Subscriptions([.., names]) in on_owner.into_iter().chain([&mut all]) {
                names.insert(name.clone());
            }
        }
        let all = Arc::new(all);
        let others = table.nodes.iter().filter(|it| !it.is_failed && !self.view.is_myself(it.id));
        let wanted = others.filter_map(|node| {
            let present = present.remove(&node.id).unwrap_or_default();
            (!present.is_empty() || !self.links.is_plain(node.id, session.username()))
                .then(|| (node.id, Wanted { present, all: Arc::clone(&all) }))
        });
        (true, wanted.collect())
    }

    /// Whether a shard message from this link may also come over another one. A node that cannot stand by relays the messages
    /// of its whole shard, so where one is involved, only the owner's link counts.
    pub(super) fn may_be_doubled(&mut self, id: LinkId, channel: &[u8]) -> bool {
        let (table, slot) = (&self.view.table, Slot::of_key(channel));
        let Some((link, owner)) = self.links.get(id).zip(table.owner(slot)) else { return false };
        let owner_relays_shard = owner.services.is_none() && !table.is_copied(slot);
        link.key.node != owner.id && (!link.link.stands_by() || owner_relays_shard)
    }

    fn other_primaries(&self) -> impl Iterator<Item = NodeId> {
        let primaries = self.view.topology.shards.iter().map(|(node, _)| *node);
        primaries.filter(|node| !self.view.is_myself(*node))
    }

    pub(super) fn other_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.view.table.nodes.iter().map(|node| node.id).filter(|node| !self.view.is_myself(*node))
    }

    /// Takes the reply of a subcommand of CLIENT back, if it concerns the clients of other nodes too.
    fn reach_clients(
        &self,
        session: &mut Session,
        form: ClientsForm,
        args: Args<'_>,
        start: usize,
    ) -> Option<Plan> {
        let join = clients::join(form, args, session.out.get(start..)?, session.version)?;
        let absence = match form {
            ClientsForm::List => Absence::Ignored,
            ClientsForm::ById | ClientsForm::Kill => Absence::IgnoredIfFound,
        };
        session.out.truncate(start);
        Some(Plan::alone(
            self.other_nodes().map(|node| Part::for_node(node, args.all(), absence)),
            join,
        ))
    }

    /// Takes the reply of INFO back, if it lacks the keys of other shards.
    fn sum_keyspace(&self, session: &mut Session, start: usize) -> Option<Plan> {
        let ask = |node| Part::for_node(node, &[b"INFO", b"keyspace"], Absence::Ignored);
        let parts: Vec<Part> = self.other_primaries().map(ask).collect();
        if parts.is_empty() || !info::has_keyspace(session.out.get(start..)?) {
            return None;
        }
        let counts_own = parts.len() < self.view.topology.shards.len();
        let (own, version) = (session.out.split_off(start), session.version);
        Some(Plan::alone(parts, Join::Info { own, counts_own, version }))
    }

    /// Keyspace events come from every primary, present or future, so their option is set on all nodes.
    fn spread_events(&self, session: &mut Session, args: Args<'_>, start: usize) -> Option<Plan> {
        let at = (2..args.len()).step_by(2).find(|at| args.is(*at, EVENTS_OPTION))?;
        let reply = session.out.get(start..)?;
        if !args.is(1, "SET") || frame::is_error(reply) {
            return None;
        }
        let join = match reply {
            b"+OK\r\n" => {
                session.out.truncate(start);
                Join::All(Merge::AllSucceeded, 0)
            }
            _ => Join::Nothing,
        };
        let words = [args.at(0), args.at(1), args.at(at), args.at(at + 1)];
        Some(Plan::alone(
            self.other_nodes().map(|node| Part::for_node(node, &words, Absence::Fails)),
            join,
        ))
    }
}

/// A link has begun to watch keys for its client.
pub(super) fn note_watch(client: &mut Client, channel: &mut Channel, place: Watched) {
    let Some(watch) = &mut client.connection.forwarding.watch else { return };
    channel.watch = client.session.watches.changed.as_ref().map_or_else(Weak::new, Arc::downgrade);
    if !watch.places.contains(&place) {
        watch.places.push(place);
    }
}

/// Whether a command may have made a session listen to other nodes. It is cheaper than a look at all subscriptions.
fn may_listen(session: &Session, entry: Entry, args: Args<'_>) -> bool {
    let [.., shard_channels] = &session.subscriptions;
    let names_events = || entry.is_exec || args.from(1).iter().any(|name| may_match_events(name));
    broadcasts(session)
        || !shard_channels.is_empty()
        || session.subscription_count() > 0 && names_events()
}

fn broadcasts(session: &Session) -> bool {
    session.tracker.as_ref().is_some_and(|tracker| tracker.mode == Mode::Broadcast)
}

fn profile_of(session: &Session) -> Profile {
    let (user, is_resp3) = (Some(session.username().to_vec()), session.version == Version::Resp3);
    let no_touch = session.modes.no_touch;
    // On the usual port only searches and invalidations use links, and they need nothing else of the session.
    if session.via == Via::Direct {
        return Profile { user, db: session.db.0, is_resp3, no_touch, ..Profile::default() };
    }
    Profile {
        user,
        db: session.db.0,
        is_resp3,
        no_touch,
        is_reader: session.port == PortRole::Reader,
        tracking: session.tracker.as_deref().map(tracking_options),
    }
}

fn tracking_options(tracker: &Tracker) -> Vec<Vec<u8>> {
    let mode = match tracker.mode {
        Mode::Read => None,
        Mode::Broadcast => Some("BCAST"),
        Mode::OptIn => Some("OPTIN"),
        Mode::OptOut => Some("OPTOUT"),
    };
    let words = mode.into_iter().chain(tracker.noloop.then_some("NOLOOP")).map(Vec::from);
    // The empty prefix covers all others, and nodes refuse it beside them.
    let prefixes = tracker.prefixes.all();
    let prefixes = prefixes.iter().filter(|_| !prefixes.iter().any(Vec::is_empty));
    words.chain(prefixes.flat_map(|prefix| [b"PREFIX".to_vec(), prefix.clone()])).collect()
}
