//! What the cluster runtime does for keepers and no-loss mode: it carries the agent's orders to the data plane and the reports
//! back, gets credentials for the replication link, and notes an orderly shutdown.

use std::path::PathBuf;
use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_cluster::membership::{Command, Core, Event, RosterStatus};
use larder_cluster::nodes_conf::NodesConf;
use larder_cluster::replication::Position;
use larder_cluster::roster::{Credentials, Orders};

use super::Cluster;
use super::conf_file::ConfFile;
use super::host::ClusterHost;
use crate::durability::gate::{Promise, Watermark};
use crate::replication::history::keep_history;
use crate::replication::roles;
use crate::system::clock::uptime_ms;
use crate::system::log::warning;

impl Cluster {
    /// Whether keepers are on.
    pub fn has_keepers(&self) -> bool {
        self.core.lock().as_ref().is_some_and(Core::has_keepers)
    }

    /// The node that is switching the keepers on, while this one waits for it.
    pub fn awaited_founder(&self) -> Option<larder_cluster::NodeId> {
        self.core.lock().as_ref()?.awaited_founder()
    }

    /// The state of keepers and no-loss mode; `None` while keepers are off.
    pub fn roster_status(&self) -> Option<RosterStatus> {
        self.core.lock().as_ref()?.roster_status()
    }

    /// Whether the cluster is in no-loss mode.
    pub fn is_no_loss(&self) -> bool {
        self.roster_status().is_some_and(|status| status.is_no_loss)
    }

    /// The credentials for a new link to the primary, once they are on disk; `None` outside of no-loss mode.
    ///
    /// # Errors
    /// Why this node must not replicate.
    pub fn begin_link(&self) -> Result<Option<Credentials>, String> {
        if !self.core.lock().as_ref().is_some_and(Core::is_guarded) {
            return Ok(None);
        }
        Ok(Credentials::parse(self.ask(Command::BeginLink)?.as_bytes()))
    }
}

/// Executes [`Action::Obey`](larder_cluster::membership::Action::Obey).
pub(super) fn obey(server: &dyn ClusterHost, mut orders: Orders) {
    let (no_loss, gate) = (&server.replication().no_loss, &server.durability().gate);
    orders.lease = orders.lease.map(|lease| server.cluster().to_uptime(lease));
    let old = no_loss.orders();
    let role = |orders: &Orders| {
        (orders.is_gated, orders.term, orders.has_too_few, orders.failures, orders.followed_term)
    };
    if role(&old) == role(&orders) {
        no_loss.obey(server.node(), gate, orders);
        if old.needs_disk != gate.needs_disk() {
            // The AOF's thread may be asleep.
            server.engine().journal.ring();
        }
        return;
    }
    let is_shut =
        old.is_gated && orders.is_gated && orders.lease.is_none_or(|it| it <= uptime_ms());
    if is_shut && server.node().scripts.slow.busy().is_some() {
        // The script may never end, and the bus must learn of the successor that ends it. The old count stays, so the orders that
        // open the gate again first fail the replies of the commands that are running now.
        if old.failures != orders.failures {
            gate.fail_waits();
        }
        return no_loss.obey(server.node(), gate, Orders { failures: old.failures, ..orders });
    }
    // No command is between its admission and its end here.
    server.node().exclusively(|_| {
        if old.failures != orders.failures {
            gate.fail_waits();
        }
        if old.followed_term != orders.followed_term {
            roles::reconnect(server);
        }
        if orders.is_gated {
            keep_history(server);
            server.engine().journal.keep_slot_ends();
        }
        let promise = if orders.is_gated { Promise::All } else { Promise::Nothing };
        gate.promise(Watermark::Replicas, promise);
        no_loss.obey(server.node(), gate, orders);
        server.replication().refresh(&server.node().config());
    });
}

/// Whether a node in no-loss mode has loaded a snapshot for want of its AOF. The snapshot may be older, but of the same history.
pub(super) fn has_lost_its_aof(server: &dyn ClusterHost, nodes_conf: Option<&str>) -> bool {
    let roster = || NodesConf::parse(nodes_conf?).ok()??.roster;
    server.node().config().appendonly
        && server.durability().saves.began_from_snapshot.load(Ordering::Relaxed)
        && roster().is_some_and(|saved| saved.is_no_loss())
}

/// How far the replicas are, if this node's replies wait for them.
pub(super) fn report(server: &dyn ClusterHost) -> Option<Event> {
    server.replication().no_loss.with_ledger(|ledger| {
        ledger.orders().is_gated.then(|| {
            let synced = server.durability().gate.durable();
            Event::Report(ledger.report(server.engine().journal.end().0, synced.0))
        })
    })
}

impl Cluster {
    /// A moment of the core's clock by the clock of the commit gate, rounded down.
    fn to_uptime(&self, moment: Millis) -> Millis {
        let (start, began) = self.began;
        let began = i64::try_from(began.as_millis()).unwrap_or(i64::MAX);
        Millis(began).saturating_add(moment.since(start))
    }
}

/// Notes in nodes.conf where the data has ended. If the next process loads exactly that, it is still a member of its shard. The
/// workers and the bus have ended, and the data is saved.
pub fn note_orderly_end(server: &dyn ClusterHost) {
    if !server.cluster().is_no_loss() {
        return;
    }
    let position = server.node().exclusively(|_| {
        // The link must not acknowledge anything beyond the note.
        roles::reconnect(server);
        let state = server.replication().state();
        state
            .synced
            .then(|| Position { id: state.history.id, offset: server.engine().journal.end() })
    });
    let core = server.cluster().core.lock();
    let Some(text) = core.as_ref().and_then(|core| core.render_orderly_end(position?)) else {
        return;
    };
    let opened = ConfFile::open(PathBuf::from(&server.node().config().cluster_config_file));
    let written = opened.and_then(|(mut file, _)| {
        file.replace(&text).map(|()| file.remove_newest()).map_err(|error| error.to_string())
    });
    if let Err(error) = written {
        warning(&format!("Could not note the orderly shutdown in nodes.conf: {error}"));
    }
}
