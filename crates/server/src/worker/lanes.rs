//! A node's part in the lanes of a proxy. A lane is a forwarding session that halts where it would forward, so its replies are those of
//! the forwarding port. A home says whether its session may use lanes, and learns what it has done on them.

use larder_base::Slot;
use larder_base::time::Millis;
use larder_commands::Args;
use larder_commands::rules::ScriptForm;
use larder_engine::registry::Entry;
use larder_forward::trunk::lanes::{Plain, REQUEST_BYTES_MAX, Signal};
use larder_script::ScriptDigest;

use super::Worker;
use super::proxied::{has_portable_state, is_between_requests};
use crate::client::connection::Client;
use crate::client::flow::Peer;
use crate::client::session::{PortRole, Session};
use crate::node::client_slots::WorkerState;

/// The proxy reads nothing from a client that it has probed, and that client may read only after it has sent its whole pipeline.
const PROBE_MS_MAX: i64 = 50;

impl Worker {
    /// Takes what a proxy has said on a home. That precedes the requests which have come with it.
    pub(super) fn take_lane_news(&mut self, client: &mut Client, token: u64) {
        let Some(stream) = client.connection.proxied() else { return };
        let (is_probed, activity) = stream.take_lane_news();
        if let Some(nodes) = activity {
            let session = &mut client.session;
            session.active = self.now;
            nodes.into_iter().for_each(|node| session.replication.written.note_write(node));
            // An operator may have changed its user or its database meanwhile.
            if !self.is_plain(session) {
                stream.signal(Signal::Revoke, &[]);
            }
        }
        self.proxied.probed.extend(is_probed.then_some((token, self.now)));
    }

    /// Answers the probes whose clients have come to rest, or will not. The replies of this turn have been written.
    pub(super) fn answer_probes(&mut self, state: &mut WorkerState) {
        // A client is away during a long request. Its proxy would wait for the answer for ever.
        for token in std::mem::take(&mut self.proxied.with_lane_news) {
            if let Some(client) = state.client(token) {
                self.take_lane_news(client, token);
            } else if state.is_lent(token) {
                self.proxied.with_lane_news.insert(token);
            }
        }
        let mut probed = std::mem::take(&mut self.proxied.probed);
        probed.retain(|&(token, since)| match state.client(token) {
            Some(client) => !self.answer_probe(client, since),
            None => state.is_lent(token),
        });
        self.proxied.probed = probed;
    }

    /// Returns whether it has answered.
    fn answer_probe(&self, client: &mut Client, since: Millis) -> bool {
        let Client { connection, session } = &*client;
        let Some(stream) = connection.proxied() else { return true };
        let may_become_plain = self.is_plain(session)
            && !session.is_closing()
            && session.waiting.is_none()
            && !connection.replies.blocks()
            && connection.flow.peer() == Peer::Present;
        let rests = stream.is_drained()
            && is_between_requests(client)
            && connection.replies.is_empty()
            && connection.flow.is_reading()
            && !connection.is_held();
        if may_become_plain && !rests && self.now.since(since).abs() < PROBE_MS_MAX {
            return false;
        }
        let is_ready = may_become_plain && rests && connection.unrun_len() <= REQUEST_BYTES_MAX;
        let Some((ticket, digest)) =
            is_ready.then(|| self.server.lane_ticket(session, self.now)).flatten()
        else {
            stream.signal(Signal::Busy, &[]);
            return true;
        };
        let Client { connection, session } = client;
        // Whatever the client writes on its lanes happens after this moment.
        session.replication.written.note_request(self.server.cluster.losses.now());
        let may_split_writes = session.may_split_writes();
        connection.forwarding.may_split_writes = may_split_writes;
        connection.unread(Vec::new());
        let unrun = std::mem::take(&mut connection.input).into_bytes();
        let plain = Plain { session: digest, may_split_writes, ticket: &ticket, unrun: &unrun };
        connection.proxied().into_iter().for_each(|it| it.signal(Signal::Plain, &plain.encode()));
        true
    }

    /// Whether another node would run a session's data commands just as this one does.
    fn is_plain(&self, session: &Session) -> bool {
        has_portable_state(session)
            && session.login.authenticated
            && session.subscription_count() == 0
            && !self.observes_node(session)
            // Only one node can keep a rate.
            && !session.has_rate()
            && !self.server.node.engine.keyspace.is_unsharded(session.db)
    }

    /// A proxy's request is being forwarded. In an unsharded database, all of that session's would be.
    pub(super) fn note_second_hop(&self, Client { connection, session }: &mut Client) {
        if self.server.node.engine.keyspace.is_unsharded(session.db)
            && session.port != PortRole::Reader
            && !self.server.cluster.table().is_own(Slot::HOME)
            && !std::mem::replace(&mut connection.forwarding.is_sent_home, true)
        {
            connection.proxied().into_iter().for_each(|it| it.signal(Signal::Unsharded, &[]));
        }
    }

    /// Whether a request names a script that only the session's home may know.
    pub(super) fn lacks_script(&self, entry: Entry, args: Args<'_>) -> bool {
        let is_known = |digest| self.server.node.scripts.known.contains(&digest);
        entry.command.rules.script == Some(ScriptForm::Digest)
            && !args.get(1).and_then(ScriptDigest::parse).is_some_and(is_known)
    }
}

/// Ends a lane before the request that it cannot run. The proxy sends that one and all later ones home.
#[cold]
pub(super) fn halt(Client { connection, session }: &mut Client) {
    connection.forwarding.halted_at = Some(session.totals.sent + session.unsent() as u64);
    session.close();
}

/// A client is being closed. A halt says that all requests which have run are answered, so it is reported only if that is true.
pub(super) fn report_halt(Client { connection, session }: &Client) {
    if connection.forwarding.halted_at == Some(session.totals.sent) {
        connection.proxied().into_iter().for_each(|lane| lane.signal(Signal::Halt, &[]));
    }
}
