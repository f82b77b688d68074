//! Which of this node's messages a client gets from this node.

use larder_forward::subscriptions::is_event_channel;

use super::Server;
use crate::client::session::{Session, Via};
use crate::pubsub::Message;

impl Server {
    /// Writes a message from a worker's mailbox to its client, and returns whether the client has new output.
    ///
    /// A forwarding client would get two kinds twice: a replica's keyspace event also comes from the primary, and an ordinary
    /// message that matches a relay's pattern also comes over the cluster bus.
    #[inline]
    pub fn deliver(&self, session: &mut Session, message: &Message) -> bool {
        let is_relayed = match message {
            _ if session.via == Via::Direct => false,
            Message::Channel(name, _) | Message::Pattern(_, name, _) if is_event_channel(name) => {
                self.replication.is_replica()
            }
            Message::Pattern(..) => session.via == Via::Link,
            _ => false,
        };
        !is_relayed && session.push_message(message)
    }
}
