//! Connections whose next request waits for the storage tier. Such a connection is not read, and its worker serves the others
//! until a message says that the values are in memory.

use std::ops::Range;

use larder_commands::Args;
use larder_engine::request::Request;

use super::Worker;
use super::batch::{Batch, Parsed};
use crate::client::flow::Wait;
use crate::client::session::Session;
use crate::dispatch::fetching::read_ahead;
use crate::node::client_slots::WorkerState;

impl Worker {
    /// Starts the reads for the requests that follow a parked one, so that a pipeline does not wait once for each key.
    #[cold]
    pub(super) fn read_ahead(
        &self,
        session: &mut Session,
        batch: &Batch,
        piece: usize,
        mut requests: Range<usize>,
    ) {
        let server = &*self.server;
        let mut start = |parsed: &Parsed, args: Args<'_>| {
            let entry = parsed.entry.filter(|entry| entry.command.fits(args.len()));
            let request = entry.map(|entry| {
                Request::resolve(&server.node.engine.keyspace, entry, args, parsed.at)
            });
            request.filter(Request::uses_values).is_none_or(|request| {
                request.keys.iter().all(|key| read_ahead(server, session, key.name, key.at))
            })
        };
        requests.all(|request| batch.with_args(piece, request, &mut start) == Some(true));
    }

    /// The values that a connection waits for are in memory, or have failed.
    pub(super) fn on_fetched(&mut self, state: &mut WorkerState, token: u64) {
        if let Some(client) = state.client(token)
            && client.connection.flow.wait() == Some(Wait::Storage)
        {
            self.wake(client, token);
        }
    }
}
