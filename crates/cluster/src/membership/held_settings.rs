//! Carries the settings that the cluster holds over the bus: a summary in every header, and the messages of the exchange. The
//! crate `settings` gives these bytes their meaning.

use super::action::{Action, Frame, Lane};
use super::core::Core;
use super::node::{Node, NodeKey};
use crate::bus::{self, Address, Body, ExtensionSet, Header, SettingsSummary};
use crate::node_id::NodeId;

/// Another member, as far as it matters for the settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SettingsPeer {
    /// Its ID.
    pub id: NodeId,
    /// It counts for a majority.
    pub is_voter: bool,
    /// It has a link and is not suspected of failure.
    pub is_reachable: bool,
    /// The node that it replicates.
    pub primary: Option<NodeId>,
    /// The summary in its last message; `None` until one has arrived.
    pub summary: Option<SettingsSummary>,
}

impl Core {
    /// Whether this node counts for a majority.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.members.me.is_voter()
    }

    /// The other members, and the nodes that have sent a MEET with a summary.
    pub fn settings_peers(&self) -> impl Iterator<Item = SettingsPeer> {
        let is_known = |node: &&Node| !node.handshake || node.settings_summary.is_some();
        self.members.others().filter(is_known).map(|node| SettingsPeer {
            id: node.id,
            is_voter: node.is_voter(),
            is_reachable: node.is_ok() && self.is_linked(node) && !node.is_loading(),
            primary: node.primary().and_then(|key| self.members.get(key)).map(|node| node.id),
            summary: node.settings_summary,
        })
    }

    /// A member that is not known to be Larder. With `skips_failed`, one that has failed does not count.
    #[must_use]
    pub fn foreign_member(&self, skips_failed: bool) -> Option<NodeId> {
        let members = self.members.others().filter(|node| !node.handshake);
        let mut members = members.filter(|node| !(skips_failed && node.is_failed()));
        members.find(|node| node.upkeep.is_none()).map(|node| node.id)
    }

    pub(super) fn announce_summary(&mut self, summary: SettingsSummary, is_urgent: bool) {
        self.members.me.settings_summary = Some(summary);
        if is_urgent {
            self.broadcast_pong();
        }
    }

    pub(super) fn summary_received(&mut self, key: NodeKey, header: &Header) {
        let summary = Some(header.settings);
        if self.members.get(key).is_some_and(|node| node.settings_summary != summary)
            && !header.is_loading()
            && let Some(node) = self.members.get_linked_mut(key)
        {
            node.settings_summary = summary;
            self.push(Action::SettingsSummaryChanged);
        }
    }

    /// The sender of a MEET counts this node as a member from its answer on, so its summary must count before the handshake ends.
    pub(super) fn greeter_summary_received(&mut self, host: Address, header: &Header) {
        let is_it =
            |node: &&Node| node.handshake && (node.host, node.bus_port) == (host, header.bus_port);
        let key = self.members.others().find(is_it).map(|node| node.key);
        if let Some(key) = key.filter(|_| header.settings != SettingsSummary::default()) {
            self.summary_received(key, header);
        }
    }

    /// Sends on either link: after a restart of the other node, only the link from it may exist yet.
    pub(super) fn send_settings(&mut self, to: NodeId, bytes: Vec<u8>) {
        let Some(node) = self.members.key_of(to).and_then(|key| self.members.get(key)) else {
            return;
        };
        if let Some(link) = node.outbound.filter(|_| self.is_linked(node)).or(node.inbound) {
            let message = bus::Message { header: self.header(), body: Body::Settings(bytes) };
            let bytes = bus::encode(&message, ExtensionSet::default()).into();
            self.push(Action::Send { link, frame: Frame { bytes, lane: Lane::Control } });
        }
    }
}
