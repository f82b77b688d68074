//! Sends this node's events to a few other nodes, so that their status pages still show them while this node is down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use larder_cluster::NodeId;
use larder_cluster::routing::{RoutingNode, RoutingTable};
use larder_diagnostics::timeline::COPY_OPTION;
use larder_protocol::encode::encode_command;

use crate::cluster::peer::Peer;
use crate::server::Server;
use crate::system::clock::Instant;
use crate::system::threads;

/// So many nodes get a copy. More would cost a large cluster memory and connections for little gain.
const HOLDERS: usize = 4;
/// A flood of events is sent no more often.
const GAP: Duration = Duration::from_millis(500);
const PATIENCE: Duration = Duration::from_secs(1);
/// The time between two looks for new holders, and the first pause after a failure.
const ROUND: Duration = Duration::from_secs(2);
/// A node may refuse every copy, as when its users differ.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// The thread drops it when it has sent the events.
type Receipt = Option<SyncSender<()>>;

/// Wakes the thread that sends.
pub struct Sharer {
    jobs: SyncSender<Receipt>,
    /// The timeline's revision at the last waking, and its time.
    woken: (u64, Instant),
}

/// What is known of one holder.
#[derive(Default)]
struct Holder {
    revision: u64,
    /// Its last failure, and the pause after that.
    failure: Option<(Instant, Duration)>,
}

impl Sharer {
    /// Returns `None` outside a cluster, or without a thread.
    pub fn start(server: &Arc<Server>) -> Option<Sharer> {
        let theirs = server.cluster.is_on().then(|| Arc::clone(server))?;
        let (jobs, receiver) = sync_channel(4);
        threads::spawn("timeline", move || share(&theirs, &receiver)).ok()?;
        Some(Sharer { jobs, woken: (0, Instant::now()) })
    }

    /// Has new events sent.
    pub fn tick(&mut self, server: &Server) {
        let revision = server.timeline.lock().revision();
        if revision != self.woken.0 && self.woken.1.elapsed() >= GAP {
            self.woken = (revision, Instant::now());
            let _ = self.jobs.try_send(None);
        }
    }

    /// Has the last events sent at once.
    pub fn part(&self, receipt: SyncSender<()>) {
        let _ = self.jobs.try_send(Some(receipt));
    }
}

fn share(server: &Server, jobs: &Receiver<Receipt>) {
    let mut known = BTreeMap::<NodeId, Holder>::new();
    loop {
        let job = jobs.recv_timeout(ROUND);
        if matches!(job, Err(RecvTimeoutError::Disconnected)) {
            return;
        }
        let (table, revision) = (server.cluster.table(), server.timeline.lock().revision());
        let Some(own) = table.myself() else { continue };
        let holders = holders(&table, own);
        known.retain(|id, _| holders.iter().any(|node| node.id == *id));
        for node in holders {
            let holder = known.entry(node.id).or_default();
            let rests = holder.failure.is_some_and(|(at, pause)| at.elapsed() < pause);
            if holder.revision == revision || rests {
                continue;
            }
            if send(server, own.id, node) {
                *holder = Holder { revision, failure: None };
            } else {
                let pause = holder.failure.map_or(ROUND, |(_, pause)| (2 * pause).min(PAUSE_MAX));
                holder.failure = Some((Instant::now(), pause));
            }
        }
    }
}

/// The working Larder nodes that follow this one in the order of their IDs.
fn holders<'t>(table: &'t RoutingTable, own: &RoutingNode) -> Vec<&'t RoutingNode> {
    let nodes = || table.nodes.iter().map(Arc::as_ref);
    let ring = nodes().filter(|it| it.id > own.id).chain(nodes().filter(|it| it.id < own.id));
    ring.filter(|node| !node.is_failed && node.services.is_some()).take(HOLDERS).collect()
}

/// Returns whether the node has taken the events.
fn send(server: &Server, own: NodeId, node: &RoutingNode) -> bool {
    let (config, mut request) = (server.node.config(), Vec::new());
    let text = server.timeline.lock().text_to_copy();
    encode_command(
        &mut request,
        &["REPLCONF", COPY_OPTION, own.as_str(), &text].map(str::as_bytes),
    );
    // A cluster without replicas often has only `requirepass`.
    let login = (config.primaryauth.is_empty() && !config.requirepass.is_empty()).then(|| {
        let mut login = Vec::new();
        encode_command(&mut login, &["AUTH", config.requirepass.reveal()].map(str::as_bytes));
        login
    });
    Peer::to_member(&server.node, node, PATIENCE)
        .and_then(|mut peer| peer.restore("0", vec![login, Some(request)]))
        .is_ok_and(|(succeeded, _)| succeeded.last() == Some(&true))
}
