//! Probes the idle links on which a client relies for invalidations, messages or an element. A
//! network that swallows packets breaks no connection, so such a client would otherwise wait for ever.

use larder_forward::part::Lane;

use super::Links;
use crate::forwarding::Turn;
use crate::forwarding::view::View;
use crate::node::worker_messages::WorkerMessage;

impl Links {
    /// Flushes the caches that depend on a silent node within a node timeout, and closes its
    /// subscribers and blocked clients after `forward-timeout`.
    pub fn probe_promises(&mut self, turn: Turn<'_>, view: &View, worker: usize) {
        let timeout = i64::try_from(view.config.cluster_node_timeout).unwrap_or(i64::MAX);
        let (node, now) = (&turn.server.node, turn.now);
        for (id, channel) in &mut self.channels {
            let link = &mut channel.link;
            let listens =
                link.blocks() || channel.key.lane == Lane::Subscriptions && !link.is_for_standby();
            if !listens && channel.tracker.is_none() {
                continue;
            }
            let trunk =
                channel.stream().and_then(|it| Some((it.trunk, self.trunks.get_mut(&it.trunk)?)));
            let silence = match trunk {
                Some((trunk_id, trunk)) => {
                    trunk.probe_after(timeout / 4, now, trunk_id, *id, &mut self.dirty_trunks)
                }
                None => {
                    self.dirty.extend(channel.link.probe_after(timeout / 4, now).then_some(*id));
                    channel.link.silent_for(now)
                }
            };
            if let Some(tracker) = &channel.tracker
                && silence.min(now.since(channel.flushed).abs()) >= timeout / 2
            {
                channel.flushed = now;
                tracker.invalidate(&node.engine, None);
            }
            if let Some(token) =
                channel.key.client.filter(|_| listens && silence > view.patience_ms)
            {
                node.post(worker, WorkerMessage::Close(token));
            }
        }
    }
}
