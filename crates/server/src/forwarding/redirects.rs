//! CLIENT TRACKING with REDIRECT to a client of another node.
//!
//! The tracking client opens a link to every node, and each link tries to redirect to that ID. The one that succeeds then
//! carries the invalidations as `CLIENT TRACKING RELAY [key ...]`. If it ends or falls silent, the other node tells the listener
//! to drop its whole cache, and this node closes the tracking client.

use std::sync::atomic::Ordering;

use larder_forward::join::{Join, Plan};
use larder_forward::part::{Absence, Lane, LinkId, Part};

use super::{Forwarder, Turn};
use crate::client::connection::Client;
use crate::client::relay::Stage;
use crate::client::session::Session;
use crate::node::client_slots::WorkerState;

impl Forwarder {
    /// Takes the reply of CLIENT TRACKING back, if the listener has yet to be found.
    pub(super) fn seek_listener(
        &mut self,
        session: &mut Session,
        token: u64,
        start: usize,
    ) -> Option<Plan> {
        session.relay.as_mut().filter(|relay| relay.stage == Stage::New)?.stage = Stage::Asking;
        self.close_relays(token, None);
        self.relaying.insert(token);
        let id = session.tracker.as_ref()?.redirect?.to_string();
        let words: [&[u8]; 5] = [b"CLIENT", b"TRACKING", b"ON", b"REDIRECT", id.as_bytes()];
        let parts = self
            .other_nodes()
            .map(|node| Part::for_node(node, &words, Absence::IgnoredIfFound).on(Lane::Redirect));
        let join = match session.out.split_off(start.min(session.out.len())).is_empty() {
            true => Join::Nothing,
            false => Join::Listener,
        };
        Some(Plan::alone(parts, join))
    }

    /// Sends a client's queued invalidations, or ends its tracking if they have no way to go.
    pub fn serve_relay(&mut self, turn: Turn<'_>, Client { connection, session }: &mut Client) {
        let Some(relay) = &mut session.relay else { return };
        match relay.stage {
            Stage::Asking if connection.replies.is_empty() => {
                if session.relay.take().is_some_and(|relay| relay.replaces_tracking) {
                    session.close();
                }
                if let Some(tracker) = session.tracker.take() {
                    turn.server.node.engine.tracking.end(&tracker);
                    turn.server.node.observe();
                }
            }
            Stage::New | Stage::Asking => {}
            Stage::Found(id) => match self.links.for_sending(id) {
                Some(link) if link.has_room() => {
                    for keys in relay.take() {
                        let mut words: Vec<&[u8]> = vec![b"CLIENT", b"TRACKING", b"RELAY"];
                        words.extend(keys.iter().map(|key| &**key));
                        link.tell(&words, turn.now);
                    }
                    let period = self.view.config.cluster_node_timeout / 8;
                    link.probe_after(i64::try_from(period).unwrap_or(i64::MAX), turn.now);
                }
                Some(_) => {}
                None if session
                    .tracker
                    .as_ref()
                    .is_some_and(|it| it.broken.load(Ordering::Acquire)) =>
                {
                    session.relay = None
                }
                None => session.close(),
            },
        }
    }

    /// Sends the heartbeats of all relays, and closes the links that none needs.
    pub(super) fn review_relays(&mut self, turn: Turn<'_>, state: &mut WorkerState) {
        for token in self.relaying.clone() {
            let Some(client) = state.client(token) else { continue };
            self.serve_relay(turn, client);
            match client.session.relay.as_ref().map(|relay| relay.stage) {
                _ if client.session.is_closing() => self.touch(token),
                _ if !client.connection.replies.is_empty() => {}
                Some(Stage::Found(id)) => self.close_relays(token, Some(id)),
                Some(Stage::New | Stage::Asking) => {}
                None => {
                    self.close_relays(token, None);
                    self.relaying.remove(&token);
                }
            }
        }
    }

    fn close_relays(&mut self, token: u64, except: Option<LinkId>) {
        for id in self.links.of_client(token) {
            if Some(id) != except
                && self.links.get(id).is_some_and(|it| it.key.lane == Lane::Redirect)
            {
                self.links.remove(id);
            }
        }
    }
}

/// Takes note of a reply. While a client asks for its listener, it has no other request under way.
pub(super) fn note_reply(session: &mut Session, link: LinkId, reply: &[u8]) {
    if let Some(relay) = &mut session.relay
        && relay.stage == Stage::Asking
        && reply == b"+OK\r\n"
    {
        relay.stage = Stage::Found(link);
    }
}
