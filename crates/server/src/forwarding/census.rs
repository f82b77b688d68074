//! Reports this worker's subscribers to the nodes that count the receivers of a message (`larder_forward::census`).
//!
//! Channels and patterns go to the shard that publishes all messages, and shard channels to this node's own. Replicas get them
//! too, so that the counts are right from the moment of a failover.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_cluster::NodeId;
use larder_cluster::routing::RoutingNode;
use larder_forward::census::{self, Difference};
use larder_forward::link::Profile;
use larder_forward::part::{Absence, Lane, LinkId, Needs, Part};
use larder_forward::topology::message_slot;

use super::links::Key;
use super::view::View;
use super::{Forwarder, Turn};

/// A link that falls this far behind is replaced by one that begins with the whole state.
const BACKLOG_BYTES_MAX: usize = 16 << 20;
/// Links stay open for this long after the worker's last subscriber, since subscribers often come and go.
const IDLE_MS_MAX: i64 = 10_000;

/// The state of a worker's reports.
#[derive(Default)]
pub(super) struct Reports {
    links: BTreeMap<NodeId, Report>,
    /// The subscriptions, the links or the cluster may have changed.
    pub is_due: bool,
    /// There is something to report, even if no node can be reached.
    pub is_active: bool,
}

struct Report {
    id: LinkId,
    /// Whether the node gets each name space.
    spaces: [bool; 3],
    /// The most unsent bytes; `None` until the link has got the whole state.
    unsent_max: Option<usize>,
}

impl Reports {
    /// Some link of the worker has become ready, which may be one that waits for the whole state.
    pub(super) fn note_ready_link(&mut self) {
        self.is_due |= self.links.values().any(|report| report.unsent_max.is_none());
    }
}

/// The key of the link to a node. The link keeps its own user.
pub(super) fn key(view: &View, node: NodeId) -> Key {
    let profile = Arc::new(Profile { user: Some(view.login().user), ..Profile::default() });
    Key { client: None, lane: Lane::Census, node, profile }
}

/// The nodes that count this one's subscribers, each with its name spaces. Without forwarding clients, there are none.
fn recipients(view: &View, has_met_proxy: bool) -> Vec<(NodeId, [bool; 3])> {
    let (config, table) = (&view.config, &view.table);
    let ports =
        [config.forward_port, config.forward_tls_port, config.reader_port, config.reader_tls_port];
    let Some(myself) = table.myself().filter(|_| has_met_proxy || ports != [0; 4]) else {
        return Vec::new();
    };
    let are_together = |one: &RoutingNode, other: &RoutingNode| {
        one.primary.unwrap_or(one.id) == other.primary.unwrap_or(other.id)
            || one.shard.is_some() && one.shard == other.shard
    };
    let publisher = table.owner(message_slot());
    let others = table
        .nodes
        .iter()
        .filter(|it| it.id != myself.id && !it.is_failed && it.services.is_some());
    let recipients = others.map(|node| {
        let publishes = publisher.is_some_and(|publisher| are_together(node, publisher));
        (node.id, [publishes, publishes, are_together(node, myself)])
    });
    recipients.filter(|(_, spaces)| spaces.contains(&true)).collect()
}

impl Forwarder {
    /// A client's subscriptions may have changed.
    pub fn note_subscriptions(&mut self) {
        self.reports.is_due = true;
    }

    /// Opens and closes the links, and gives them what has changed.
    pub(super) fn report_subscribers(&mut self, turn: Turn<'_>) {
        let (pubsub, worker) = (&turn.server.node.engine.pubsub, self.worker);
        self.reports.is_due = false;
        let recipients =
            recipients(&self.view, turn.server.node.has_met_proxy.load(Ordering::Relaxed));
        if !self.reports.is_active && (recipients.is_empty() || !pubsub.read().has_reported(worker))
        {
            return;
        }
        // Nothing may change between taking the differences and reading the whole state.
        let mut pubsub = pubsub.write();
        let (has_subscribers, changes) = (pubsub.has_reported(worker), pubsub.take_changes(worker));
        let changes: Vec<_> =
            changes.iter().map(|((space, name), it)| (*space, &name[..], *it)).collect();
        let mut former = std::mem::take(&mut self.reports.links);
        self.reports.is_active = has_subscribers && !recipients.is_empty();
        for (node, spaces) in recipients {
            let kept =
                former.remove(&node).filter(|it| self.keeps(turn, it, spaces, has_subscribers));
            let opened = || {
                let id = self.links.open(turn, &self.view, key(&self.view, node)).ok()?;
                Some(Report { id, spaces, unsent_max: None })
            };
            let Some(mut report) = kept.or_else(|| has_subscribers.then(opened)?) else { continue };
            match report.unsent_max {
                Some(_) => _ = self.send_report(turn, &report, &changes),
                None if self.links.get(report.id).is_some_and(|it| it.link.is_ready()) => {
                    let unsent = self.send_report(turn, &report, &pubsub.reported(worker));
                    report.unsent_max = Some(unsent + BACKLOG_BYTES_MAX);
                }
                None => {}
            }
            self.reports.links.insert(node, report);
        }
        for report in former.into_values() {
            self.links.remove(report.id);
        }
        self.reports.is_active |= !self.reports.links.is_empty();
        if !self.reports.is_active {
            pubsub.end_changes(worker);
        }
    }

    /// Whether a link goes on. It is closed otherwise.
    fn keeps(
        &mut self,
        turn: Turn<'_>,
        report: &Report,
        spaces: [bool; 3],
        has_subscribers: bool,
    ) -> bool {
        let is_kept = self.links.get(report.id).is_some_and(|channel| {
            report.spaces == spaces
                && report.unsent_max.is_none_or(|most| channel.link.unsent().len() <= most)
                && (has_subscribers || channel.link.idle_for(turn.now) <= IDLE_MS_MAX)
        });
        if !is_kept {
            self.links.remove(report.id);
        }
        is_kept
    }

    /// Queues the differences that a node gets, and returns the link's unsent bytes.
    fn send_report(&mut self, turn: Turn<'_>, report: &Report, all: &[Difference<'_>]) -> usize {
        let wanted: Vec<_> =
            all.iter().filter(|it| report.spaces.get(it.0) == Some(&true)).copied().collect();
        let myself = self.view.table.myself().filter(|_| !wanted.is_empty());
        let Some((myself, link)) =
            myself.and_then(|it| Some((it.id, self.links.for_sending(report.id)?)))
        else {
            return 0;
        };
        if link.check(Needs::Forwarding("to report subscribers")).is_ok() {
            census::encode((myself, self.worker), &wanted, &mut |words| link.tell(words, turn.now));
        }
        link.unsent().len()
    }

    /// Reports a client's change of its subscriptions. Returns the part whose reply shows that the next PUBLISH counts it.
    pub(super) fn confirm_report(&mut self, turn: Turn<'_>) -> Option<Part> {
        self.report_subscribers(turn);
        let (myself, publisher) =
            (self.view.table.myself()?.id, self.view.table.owner(message_slot())?.id);
        self.reports.links.get(&publisher)?;
        let mut part = None;
        census::encode((myself, self.worker), &[], &mut |words| {
            part = Some(Part::for_node(publisher, words, Absence::Ignored).on(Lane::Census));
        });
        part
    }
}
