//! Keeps what other nodes know of a client in step with its session: its user and database, its watches, its tracking and its
//! subscriptions. The commands themselves run on this node as they always do, and the difference is sent on afterwards.
//!
//! The errors of these commands, and their behaviour in MULTI, are therefore those of the usual port.

use std::sync::{Arc, Weak};

use larder_cluster::NodeId;
use larder_commands::rules::{ClientsForm, Forwarding, Special};
use larder_commands::{Args, Group};
use larder_engine::registry::Entry;
use larder_forward::clients;
use larder_forward::join::{Join, Plan};
use larder_forward::link::Profile;
use larder_forward::part::{Absence, Lane, Part, Watched};
use larder_forward::request::Merge;
use larder_forward::sequence::Sender;
use larder_forward::subscriptions::EVENTS_OPTION;
use larder_forward::transaction::script_flushes;
use larder_forward::{frame, info};
use larder_protocol::Version;

use super::links::Channel;
use super::listening::{changes_subscriptions, may_listen};
use super::{Forwarder, Turn};
use crate::client::connection::Client;
use crate::client::session::{PortRole, Session, Via};
use crate::tracking::{Mode, Tracker};

/// The longest time for which the reply to a command such as SUBSCRIBE waits for another node.
const GLANCE_MS: i64 = 3000;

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
        let pending = &client.connection.replies;
        if !(pending.is_empty() || pending.only_confirms()) || client.session.multi.is_some() {
            return;
        }
        self.end_watch(turn, client);
        let row = entry.command;
        let changes_session = match row.group {
            Group::Connection => !row.rules.has(Special::HealthCheck),
            _ => entry.is_exec || changes_subscriptions(entry),
        };
        if !changes_session
            && !matches!(row.rules.forwarding, Forwarding::SumKeyspace | Forwarding::SpreadEvents)
        {
            return;
        }
        self.refresh(turn);
        let has_new_profile = self.set_profile(turn, client, token);
        let glance = turn.now.saturating_add(GLANCE_MS.min(self.view.patience_ms));
        if changes_subscriptions(entry) {
            let mut pings = match self.amend_subscriptions(turn, client, token, args.from(1)) {
                Some(pings) => pings,
                None if self.listening.contains(&token)
                    || may_listen(&client.session, entry, args) =>
                {
                    self.listen(turn, client, token).pings
                }
                None => Vec::new(),
            };
            if !row.rules.touches.has_shard_channels() {
                pings.extend(self.confirm_report(turn));
            }
            if !pings.is_empty() {
                let Client { connection, session } = client;
                let reply = session.out.split_off(start.min(session.out.len()));
                connection.replies.push(Plan::confirming(pings), true, &mut session.out, glance);
                session.out.extend(reply);
                self.touch(token);
            }
            return;
        }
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
            _ if std::mem::take(&mut client.session.modes.owes_script_flush) => {
                let mut parts = script_flushes(self.other_nodes());
                parts.extend(self.listen(turn, client, token).pings);
                ((!parts.is_empty()).then(|| Plan::alone(parts, Join::Nothing)), glance)
            }
            // Of the other commands, only EXEC and RESET change subscriptions.
            _ if !has_new_profile && !entry.is_exec && client.session.subscription_count() > 0 => {
                return;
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

    /// Does for a subscriber that has moved here what its commands would have done.
    pub fn adopt_subscriber(&mut self, turn: Turn<'_>, client: &mut Client, token: u64) {
        self.refresh(turn);
        self.set_profile(turn, client, token);
        self.listen(turn, client, token);
        self.note_subscriptions();
    }

    /// Gives a client its profile, or renews one that a command beside a slow script or on the usual port has outdated.
    pub(super) fn update_profile(&mut self, turn: Turn<'_>, client: &mut Client, token: u64) {
        let (session, sender) = (&client.session, &mut client.connection.forwarding.sender);
        if !sender.as_ref().is_some_and(|it| it.is_named(&session.name)) {
            let address = session.remote.address.to_string();
            *sender = Some(Arc::new(Sender::new(address.as_bytes(), &session.name)));
        }
        let is_current = |profile: &Arc<Profile>| {
            profile.user.as_deref() == Some(session.username())
                && profile.is_resp3 == (session.version == Version::Resp3)
                && (profile.tracking.is_none() || session.tracker.is_some())
                && profile.db == session.db.0
                && profile.no_touch == session.modes.no_touch
                && profile.dialect == turn.server.dialects.of(session.audience)
        };
        if !client.connection.forwarding.profile.as_ref().is_some_and(is_current) {
            self.set_profile(turn, client, token);
            if self.listening.contains(&token) {
                self.unlinked.insert(token);
            }
        }
    }

    /// Adapts or closes the links that no longer fit the session. Returns whether its profile has changed.
    fn set_profile(&mut self, turn: Turn<'_>, client: &mut Client, token: u64) -> bool {
        let (profile, state) =
            (profile_of(turn, &client.session), &mut client.connection.forwarding);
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
                    let is_usual = profile.tracking.is_none()
                        && (self.view.topology.is_one_shard
                            || turn.server.node.engine.keyspace.is_unsharded(client.session.db));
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

    pub(super) fn other_primaries(&self) -> impl Iterator<Item = NodeId> {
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

fn profile_of(turn: Turn<'_>, session: &Session) -> Profile {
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
        dialect: turn.server.dialects.of(session.audience),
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
