//! Published messages on their way to the other nodes.

use std::sync::Arc;

use super::action::{Action, Frame, Lane};
use super::core::Core;
use super::event::LinkId;
use super::node::{Node, NodeKey};
use crate::bus::{self, Body, Kind, flags};

impl Core {
    /// This node's messages have numbers that follow `base`.
    pub fn number_messages(&mut self, base: u64) {
        self.message_count = Some((base, base));
    }

    /// An outbound link has got an answer. The peer skips light frames until it knows this node, so the count is repeated, ever
    /// more seldom.
    pub(super) fn send_message_count(&mut self, link: LinkId) {
        if self.links.get(link).is_some_and(|it| it.reads_numbers && it.answers.is_power_of_two())
            && let Some(count) = self.message_count
        {
            self.send_count(link, count);
        }
    }

    fn send_count(&mut self, link: LinkId, (base, last): (u64, u64)) {
        let bytes = bus::encode_message_count(base, last).into();
        self.push(Action::Send { link, frame: Frame { bytes, lane: Lane::Messages } });
    }

    /// Sends a message to all nodes, or to those of this shard. Newer nodes get it without the full header.
    pub(super) fn publish(
        &mut self,
        channel: &[u8],
        message: &[u8],
        sharded: bool,
        number: Option<u64>,
    ) {
        let before_first =
            self.message_count.filter(|(base, last)| base == last && number.is_some());
        if let Some(((_, last), number)) = self.message_count.as_mut().zip(number) {
            *last = number;
        }
        let shard = self.members.my_primary().map(|node| node.key);
        let addressed = |node: &&Node| {
            !sharded || Some(node.key) == shard || (shard.is_some() && node.primary() == shard)
        };
        // A peer that has not answered on this link may not know this node yet, and a light header would not tell it.
        let reads_light = |node: &&Node| {
            let answers = node.outbound.and_then(|id| self.links.get(id)).map_or(0, |l| l.answers);
            node.peer_flags & flags::LIGHT_PUBLISH != 0 && answers > 0
        };
        let nodes = self.members.others().filter(addressed);
        let (light, full): (Vec<&Node>, Vec<&Node>) = nodes.partition(reads_light);
        let light: Vec<_> = light.into_iter().filter_map(|node| node.outbound).collect();
        let full: Vec<NodeKey> = full.into_iter().map(|node| node.key).collect();
        let reads_numbers = |id: &LinkId| self.links.get(*id).is_some_and(|it| it.reads_numbers);
        let (numbered, plain): (Vec<LinkId>, _) = light.into_iter().partition(reads_numbers);
        // A peer that has skipped all counts so far would take the first number for a gap, and close its subscribers at their next move.
        if let Some(count) = before_first {
            for link in &numbered {
                self.send_count(*link, count);
            }
        }
        for (links, number) in [(numbered, number), (plain, None)] {
            if links.is_empty() {
                continue;
            }
            let frame: Arc<[u8]> =
                bus::encode_light_publish(channel, message, sharded, number).into();
            let kind = if sharded { Kind::PublishShard } else { Kind::Publish };
            for link in links {
                self.send_frame(link, kind, Arc::clone(&frame));
            }
        }
        if !full.is_empty() {
            let body = Body::Publish {
                channel: channel.to_vec(),
                message: message.to_vec(),
                sharded,
                number: None,
            };
            self.broadcast(&full, &body);
        }
    }
}
