//! What the Sentinel port needs from the cluster: the events for its subscribers, and the figures that are not in the routing table.
//!
//! These subscribers are not in the engine's registry. Clients follow an event blindly, so no PUBLISH must ever reach them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use larder_base::glob;
use larder_cluster::NodeId;
use larder_cluster::directory::{Approach, Directory, is_in_doubt};
use larder_cluster::membership::{Contact, Core, SwitchRefusal, Voters};
use larder_engine::pubsub::{Address, Broadcast, Message};

use super::host::ClusterHost;
use super::{Cluster, Request};
use crate::client::session::PortRole;
use crate::client::view::ClientView;
use crate::node::client_slots::Others;

impl Cluster {
    /// The present figures of a member; zeros if it has just left.
    pub fn contact(&self, node: NodeId) -> Contact {
        self.core.lock().as_ref().and_then(|core| core.contact(node)).unwrap_or_default()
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

/// Tells the subscribers what the table that was just installed has changed. A node in doubt catches up when the doubt ends.
pub(super) fn publish_events(server: &dyn ClusterHost, states: &Others<'_>) {
    let (table, config) = (server.cluster().table(), server.node().config());
    if is_in_doubt(&table) || Directory::of(&table, &Approach::default()).is_none() {
        return;
    }
    let Some(before) = server.cluster().announced.lock().replace(Arc::clone(&table)) else {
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
