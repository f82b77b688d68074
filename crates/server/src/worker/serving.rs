//! The loop that runs one connection's requests of a turn, in any protocol. It alone decides when the connection must stop, and
//! when its pass and its position in a queue end.

use parking_lot::MutexGuard;

use super::{HEAVY_MAX, Worker};
use crate::client::connection::Client;
use crate::client::flow::Wait;
use crate::client::session::Session;
use crate::dispatch::admission::Pass;
use crate::node::client_slots::WorkerState;
use crate::node::worker_messages::WorkerHandle;
use crate::server::Server;
use larder_base::limits::UNREAD_OWN_BYTES_MAX;
use larder_engine::registry::Entry;

/// What became of a request that a worker tried to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ran {
    /// It ran on this node or was refused. Its reply is in the session's output, unless it blocks.
    Here,
    /// It went to another node, and its reply is pending.
    Forwarded,
    /// It has not begun, and must be tried again in a later turn.
    Held(Wait),
    /// It is long, and has got a thread. Its client must follow at once, because its slots are locked.
    Long,
}

impl Ran {
    #[inline]
    pub fn has_begun(self) -> bool {
        matches!(self, Ran::Here | Ran::Forwarded)
    }

    pub fn wait(self) -> Option<Wait> {
        if let Ran::Held(wait) = self { Some(wait) } else { None }
    }
}

/// The requests that one connection has sent.
pub(super) trait Requests {
    /// Whether another request can run in this turn.
    fn has_next(&mut self, server: &Server, client: &mut Client) -> bool;

    /// How many have run.
    fn count(&self) -> usize;

    /// The row of the last one, unless all requests of the protocol take constant time.
    fn last_entry(&self) -> Option<Entry>;

    /// Runs requests on a short path, and returns whether any could. `pass` caches the verdict of the gates.
    fn run_short(
        &mut self,
        worker: &mut Worker,
        state: &mut WorkerState,
        client: &mut Client,
        pass: &mut Option<Pass>,
    ) -> bool;

    /// Sends the next request through dispatch. The connection comes back unless it was closed.
    fn dispatch(
        &mut self,
        worker: &mut Worker,
        state: &mut MutexGuard<'_, WorkerState>,
        client: Box<Client>,
        token: u64,
    ) -> Option<(Box<Client>, Ran)>;
}

impl Worker {
    /// Runs requests in order, until something stops the connection. Returns it with the fate of its last request, unless it was closed.
    #[inline(always)]
    pub(super) fn run_requests(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        mut client: Box<Client>,
        token: u64,
        requests: &mut impl Requests,
    ) -> Option<(Box<Client>, Ran)> {
        let (mut last, mut counted, mut since, mut pass) = (Ran::Here, 0, self.clock, None);
        // However many replies may wait, no more of them are made in one go: others wait, too.
        let produced = |session: &Session| session.totals.sent + session.unsent() as u64;
        let in_one_go = produced(&client.session) + UNREAD_OWN_BYTES_MAX as u64;
        // Another connection's command may have killed it since it was read.
        while requests.has_next(&self.server, &mut client)
            && !client.session.is_closing()
            && self.heavy < HEAVY_MAX
            && !self.has_had_share(&mut since, || requests.last_entry())
        {
            self.keep_time();
            if !requests.run_short(self, state, &mut client, &mut pass) {
                // The request may change the session, and even its user, to whom the earlier ones belong.
                pass = None;
                client.session.totals.commands += (requests.count() - counted) as u64;
                counted = requests.count();
                if counted > 0 {
                    // Only the request that has waited may use its position in a queue.
                    self.unpark(&mut client, token);
                }
                (client, last) = requests.dispatch(self, state, client, token)?;
            }
            if self.server.node.workers.get(self.number).is_some_and(WorkerHandle::has_much_to_tell)
            {
                // Subscribers get their messages before more are published.
                self.heavy = HEAVY_MAX;
            }
            if !last.has_begun()
                || client.session.waiting.is_some()
                || client.connection.departs.is_some()
                || produced(&client.session) > in_one_go
                || !client.takes_replies(&self.server.node.ledger)
            {
                break;
            }
        }
        client.session.count_commands(requests.count() - counted);
        if requests.count() > 0 {
            // A client is neither idle nor stalled while its requests run.
            self.keep_time();
            client.session.active = self.now;
        }
        Some((client, last))
    }
}
