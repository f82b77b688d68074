//! What the Sentinel port needs from the cluster: the events for its subscribers, and the figures that are not in the routing table.
//!
//! These subscribers are not in the engine's registry. Clients follow an event blindly, so no PUBLISH must ever reach them.
//!
//! A client that learns of another primary closes its connections, and repeats their unanswered requests. So while the former primary
//! may still run those (its [`Intake`]), this node keeps to the table that it has announced last.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use larder_base::glob;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_cluster::directory::{Approach, Directory, has_sentinels, is_in_doubt};
use larder_cluster::membership::{Contact, Core, SwitchRefusal, Voters};
use larder_cluster::routing::{Intake, RoutingTable};
use larder_engine::pubsub::{Address, Broadcast, Message};
use parking_lot::Mutex;

use super::host::ClusterHost;
use super::{Cluster, Request};
use crate::client::session::PortRole;
use crate::client::view::ClientView;
use crate::config::Config;
use crate::node::client_slots::Others;
use crate::system::clock::now;

/// The longest wait for a former primary, apart from the time that it gives a load balancer. It covers that node's pause of the
/// pops, and its grace for open transactions.
const INTAKE_MS_MAX: i64 = 3000;

/// What the clients of the Sentinel port have been told.
#[derive(Default)]
pub(super) struct Announcements {
    last: Mutex<Announced>,
    /// See [`Cluster::unplanned_promotion`].
    promoted: AtomicI64,
}

#[derive(Default)]
struct Announced {
    table: Option<Arc<RoutingTable>>,
    /// Since when the cluster has had another primary than that table.
    outdated: Option<Millis>,
}

/// How far the switch from the announced primary to another one has come.
enum Switch {
    /// There is none, or the former primary has closed its clients.
    Done,
    /// The former primary has failed, or does not finish, so it has told its clients nothing.
    Unplanned,
    /// The former primary is still that of the announced table.
    Waits(Intake, Arc<RoutingTable>),
}

/// The table from which the Sentinel port answers.
pub struct Listed {
    /// The table.
    pub table: Arc<RoutingTable>,
    /// `Over`, unless the table's primary has been replaced and is still closing its clients.
    pub predecessor: Intake,
}

fn primary_of(table: &RoutingTable) -> Option<NodeId> {
    Directory::of(table, &Approach::default()).map(|directory| directory.primary.node.id)
}

impl Cluster {
    /// What Sentinel clients may be told now.
    pub fn listed(&self, config: &Config) -> Listed {
        let table = self.table();
        match self.switch_to(&table, config) {
            Switch::Waits(predecessor, table) => Listed { table, predecessor },
            Switch::Done | Switch::Unplanned => Listed { table, predecessor: Intake::Over },
        }
    }

    fn switch_to(&self, table: &RoutingTable, config: &Config) -> Switch {
        let (former, before, since) = {
            let mut last = self.announcements.last.lock();
            let former = last.table.as_deref().and_then(primary_of);
            let former = former.filter(|id| primary_of(table).is_some_and(|new| new != *id));
            let Some((former, before)) = former.zip(last.table.clone()) else {
                last.outdated = None;
                return Switch::Done;
            };
            (former, before, *last.outdated.get_or_insert_with(|| self.clock()))
        };
        let is_overdue =
            self.clock().since(since) >= INTAKE_MS_MAX + config.forward_check_interval * 3 / 2;
        match table.node(former) {
            Some(node) if node.is_failed => Switch::Unplanned,
            // A process that has ended cannot say that it has no clients.
            Some(node) if node.intake != Intake::Over && self.contact(former).is_linked => {
                if is_overdue {
                    Switch::Unplanned
                } else {
                    Switch::Waits(node.intake, before)
                }
            }
            Some(_) | None => Switch::Done,
        }
    }

    /// Lets the other nodes know whether this one may run writes of Sentinel clients.
    pub fn set_intake(&self, intake: Intake) {
        if self.core.lock().as_mut().is_some_and(|core| core.set_intake(intake)) {
            self.send(Request::Announce);
        }
    }

    /// When the Sentinel ports last came to name this node after an unplanned failover, or 0. It then closes its readers, because
    /// a client whose Sentinel has failed with the primary notices nothing else.
    pub fn unplanned_promotion(&self) -> Millis {
        Millis(self.announcements.promoted.load(Ordering::Relaxed))
    }

    /// The present figures of a member; zeros if it has just left.
    pub fn contact(&self, node: NodeId) -> Contact {
        self.core.lock().as_ref().and_then(|core| core.contact(node)).unwrap_or_default()
    }

    /// The nodes that do not answer, each with whether a majority agrees.
    pub fn silent_nodes(&self) -> Vec<(NodeId, bool)> {
        self.core.lock().as_ref().map(|core| core.silent_nodes().collect()).unwrap_or_default()
    }

    /// Whether Sentinel clients must ask another node. Some do that only if their greeting fails.
    pub fn lacks_directory(&self) -> bool {
        let table = self.table();
        !self.is_started() || table.nodes.len() > 1 && is_in_doubt(&table)
    }

    /// The nodes that decide a failover; none while this node loads its data.
    pub fn voters(&self) -> Voters {
        self.core.lock().as_ref().map(Core::voters).unwrap_or_default()
    }

    /// Begins a planned failover of `primary`.
    ///
    /// # Errors
    /// Why nothing has begun.
    pub fn switch_over(&self, primary: NodeId) -> Result<(), SwitchRefusal> {
        let begun = self.core.lock().as_mut().map(|core| core.switch_over(self.clock(), primary));
        self.send(Request::Look);
        begun.unwrap_or(Err(SwitchRefusal::WrongNode))
    }
}

/// How a client has reached this node.
pub fn approach_of(client: ClientView<'_>) -> Approach {
    let local = client.connection.and_then(|it| it.stream.local().parse::<SocketAddr>().ok());
    Approach {
        is_tls: client.session.remote.is_tls,
        is_ipv6: client.session.remote.address.is_ipv6(),
        local_ip: local.map(|address| address.ip().to_string()).unwrap_or_default(),
    }
}

/// Announces a switch whose wait has ended without a new table.
pub fn review_switch(server: &dyn ClusterHost) {
    let cluster = server.cluster();
    if cluster.announcements.last.lock().outdated.is_some()
        && !is_in_doubt(&cluster.table())
        && cluster.listed(&server.node().config()).predecessor == Intake::Over
    {
        server.node().exclusively_or_next(|states| publish_events(server, states));
        server.node().wake_all();
    }
}

/// Tells the subscribers what the table that was just installed has changed. A node in doubt catches up when the doubt ends.
pub(super) fn publish_events(server: &dyn ClusterHost, states: &Others<'_>) {
    let (table, config) = (server.cluster().table(), server.node().config());
    let Some(primary) = primary_of(&table).filter(|_| !is_in_doubt(&table)) else { return };
    let announcements = &server.cluster().announcements;
    let is_named = has_sentinels(&table) && table.myself().is_some_and(|it| it.id == primary);
    match server.cluster().switch_to(&table, &config) {
        Switch::Waits(..) => return,
        Switch::Unplanned if is_named => announcements.promoted.store(now().0, Ordering::Relaxed),
        Switch::Unplanned | Switch::Done => {}
    }
    let announced = Announced { table: Some(Arc::clone(&table)), outdated: None };
    let Some(before) = std::mem::replace(&mut *announcements.last.lock(), announced).table else {
        return;
    };
    let events_for = |approach: &Approach| {
        let both = Directory::of(&table, approach).zip(Directory::of(&before, approach));
        let Some((new, old)) = both else { return Vec::new() };
        let names = config.sentinel_names.split_whitespace();
        names.flat_map(|name| new.events_since(&old, name)).collect()
    };
    let mut events = BTreeMap::new();
    for (worker, state) in states.iter().enumerate() {
        for (token, client) in state.with_tokens() {
            if client.session.port != PortRole::Sentinel || client.session.subscription_count() == 0
            {
                continue;
            }
            let [channels, patterns, _] = &client.session.subscriptions;
            let send =
                |message| Broadcast::new(message).send(server.engine(), Address { worker, token });
            for (channel, text) in
                &*events.entry(approach_of(client.view())).or_insert_with_key(events_for)
            {
                let (channel, text) = (channel.as_bytes(), text.as_bytes());
                if channels.contains(channel) {
                    send(Message::Channel(channel.to_vec(), text.to_vec()));
                }
                for pattern in patterns.iter().filter(|pattern| glob::matches(pattern, channel)) {
                    send(Message::Pattern(pattern.clone(), channel.to_vec(), text.to_vec()));
                }
            }
        }
    }
}
