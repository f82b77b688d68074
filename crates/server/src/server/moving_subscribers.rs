//! The subscribers that move between nodes with their proxy. `larder_forward::messages` has the argument that they miss nothing.

use larder_base::glob;
use larder_base::time::Millis;
use larder_forward::messages::Gap;
use larder_forward::subscriptions::Change;
use larder_forward::ticket::{Heard, Listening};

use super::Server;
use crate::client::names::Names;
use crate::client::session::Session;
use crate::pubsub::{Address, Message, Space, Subscriber};
use crate::system::clock;

impl Server {
    /// Whether all members read the tickets of this release, so that a session may go to any of them.
    pub(super) fn all_read_long_tickets(&self) -> bool {
        self.cluster.table().nodes.iter().all(|node| node.reads_long_tickets || node.is_failed)
    }

    /// Whether a session's next node can tell that it misses no message. Keyspace events and shard messages have no numbers.
    pub fn can_move_subscriptions(&self, session: &Session, now: Millis) -> bool {
        let has_events = !self.node.config().notify_keyspace_events.is_silent();
        let is_relayed = |(space, names): (usize, &Names)| {
            let mut changes = names.iter().map(|name| Change { space, name, is_added: true });
            changes.any(|it| it.is_sharded() || has_events && it.is_relayed())
        };
        if session.subscriptions.iter().enumerate().any(is_relayed) || !self.all_read_long_tickets()
        {
            return false;
        }
        let history = self.node.messages.lock();
        history.is_numbered(now) && !history.has_missed_since(session.since)
    }

    /// Subscribes a session that has moved here, and gives it the messages that were published on its way.
    ///
    /// # Errors
    /// It is not subscribed.
    pub fn resume_subscriptions(
        &self,
        (session, address): (&mut Session, Address),
        listening: &Listening,
        now: Millis,
    ) -> Result<(), Gap> {
        let table = self.cluster.table();
        let me = table.myself().ok_or(Gap::Lost)?.id;
        let is_alive = |id| table.node(id).is_some_and(|node| !node.is_failed);
        let history = self.node.messages.lock();
        let missed = history.after(&listening.heard, me, is_alive, now)?;
        let mut pubsub = self.node.engine.pubsub.write();
        let [channels, patterns, _] = &mut session.subscriptions;
        for (space, own, names) in [
            (Space::Channel, channels, &listening.channels),
            (Space::Pattern, patterns, &listening.patterns),
        ] {
            for name in names.iter().filter(|name| own.insert(name)) {
                pubsub.subscribe_as(Subscriber::Forwarding, space, name, address);
            }
        }
        drop(pubsub);
        // What this node has missed so far does not concern the session.
        session.since = clock::now();
        for kept in missed {
            let (channel, payload) = (&kept.channel, &kept.payload);
            if session.subscriptions.first().is_some_and(|own| own.contains(channel)) {
                self.deliver(session, &Message::Channel(channel.to_vec(), payload.to_vec()));
            }
            let matches = |pattern: &&Vec<u8>| *pattern == b"*" || glob::matches(pattern, channel);
            for pattern in listening.patterns.iter().filter(matches) {
                let message = Message::Pattern(pattern.clone(), channel.to_vec(), payload.to_vec());
                self.deliver(session, &message);
            }
        }
        Ok(())
    }
}

/// The subscriptions of a session that has got these messages, if it has any.
pub(super) fn listening_of(session: &Session, heard: Option<&Heard>) -> Option<Listening> {
    let [channels, patterns, _] = &session.subscriptions;
    Some(Listening {
        heard: heard.filter(|_| session.subscription_count() > 0)?.clone(),
        channels: channels.iter().cloned().collect(),
        patterns: patterns.iter().cloned().collect(),
    })
}

/// Whether a session's user may still have these subscriptions.
pub(super) fn are_allowed(session: &Session, listening: &Listening) -> bool {
    session.login.user.as_ref().is_none_or(|user| {
        listening.channels.iter().all(|name| user.allows_channel(name, false))
            && listening.patterns.iter().all(|name| user.allows_channel(name, true))
    })
}
