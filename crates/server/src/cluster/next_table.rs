//! Installs routing tables, which needs the exclusive section. While long work or a script keeps that away, the bus must still answer pings,
//! report failures and vote. So a table that only brings news of other nodes waits, and the bus goes on. Redirects and
//! forwarding follow it meanwhile. Fencing does not depend on the installed table (`Cluster::fence`).

use std::sync::Arc;

use larder_cluster::membership::Action;
use larder_cluster::roster::Orders;
use larder_cluster::routing::{ClusterState, RoutingTable};

use super::host::ClusterHost;
use super::slots;

/// The newest table, if it is not installed yet.
#[derive(Default)]
pub(super) struct NextTable(Option<Arc<RoutingTable>>);

impl NextTable {
    /// Installs a table, or keeps it until long work has ended.
    pub(super) fn offer(&mut self, server: &dyn ClusterHost, table: Arc<RoutingTable>) {
        let may_wait = has_same_duties(&table, &server.cluster().table());
        self.0 = Some(table);
        match may_wait {
            true => _ = self.try_install(server),
            false => self.install(server),
        }
    }

    /// Returns false if a table is still waiting.
    pub(super) fn try_install(&mut self, server: &dyn ClusterHost) -> bool {
        let Some(table) = &self.0 else { return true };
        let node = server.node();
        if node
            .exclusively_or_next(|states| slots::reroute(server, states, Arc::clone(table)))
            .is_some()
        {
            self.0 = None;
            node.wake_all();
        } else if table.state == ClusterState::Ok && server.engine().tracking.is_idle() {
            // Clients that cache keys would have to be told of the new owners first.
            server.cluster().redirect_by(table);
        }
        self.0.is_none()
    }

    /// Installs a waiting table before an action that may rely on it.
    pub(super) fn install_before(&mut self, server: &dyn ClusterHost, action: &Action) {
        let is_independent = matches!(
            action,
            Action::Persist { .. }
                | Action::Connect { .. }
                | Action::Resolve(_)
                | Action::Close(_)
                | Action::Send { .. }
                | Action::Deliver { .. }
                | Action::CountMessages { .. }
                | Action::Log(..)
                | Action::Route(_)
                | Action::Obey(Orders { is_gated: true, .. })
                | Action::SettingsSummaryChanged
                | Action::SettingsReceived { .. }
        );
        if !is_independent {
            self.install(server);
        }
    }

    fn install(&mut self, server: &dyn ClusterHost) {
        if let Some(table) = self.0.take() {
            server.node().exclusively(|states| slots::reroute(server, states, table));
        }
    }
}

/// Whether this node has the same role and slots in both tables, and moves none.
fn has_same_duties(one: &RoutingTable, other: &RoutingTable) -> bool {
    let is_settled = |it: &RoutingTable| {
        it.migrating.is_empty()
            && it.importing.is_empty()
            && it.imports.is_empty()
            && it.frozen.is_empty()
    };
    (&one.role, &one.own_slots, &one.departed) == (&other.role, &other.own_slots, &other.departed)
        && is_settled(one)
        && is_settled(other)
}
