//! Lets replies leave without waiting for the replicas and the AOF, if all writes that they could show are there already. Readers
//! then do not queue behind the writers of other workers.
//!
//! Only replies to reads of named keys qualify, which depend on the last change of their slots. Any other output depends on the
//! journal's end. With one serving worker nothing is gained, so nothing is done.

use std::ops::Range;

use larder_cluster::replication::Offset;
use larder_commands::{Flags, Run};
use larder_engine::journal::Scope;
use larder_engine::request::Request;
use parking_lot::MutexGuard;
use smallvec::SmallVec;

use super::Worker;
use super::batch::Batch;
use crate::client::connection::Client;
use crate::node::client_slots::WorkerState;
use crate::server::Server;

/// The unsent replies of a connection that has only read.
pub(super) struct Replies {
    token: u64,
    /// All bytes that were ever written for the connection. Any further output changes this number.
    produced: u64,
    /// How much of the journal the replies can show.
    seen: Offset,
}

fn produced(client: &Client) -> u64 {
    client.session.totals.sent + client.session.unsent() as u64
}

impl Replies {
    fn may_leave(&self, state: &WorkerState, secured: Offset) -> bool {
        self.seen <= secured
            && state.peek(self.token).is_some_and(|it| produced(it) == self.produced)
    }
}

/// How much of the journal the replies to some requests of a piece can show. `None` unless all read named keys.
#[inline(never)]
pub(super) fn seen_by(
    server: &Server,
    batch: &Batch,
    piece: usize,
    requests: Range<usize>,
) -> Option<Offset> {
    let engine = &server.node.engine;
    requests.into_iter().try_fold(Offset(0), |seen, number| {
        let parsed = batch.requests.get(number)?;
        let entry = parsed.entry.filter(|entry| matches!(entry.command.run, Run::Data(_)))?;
        let flags = entry.command.flags;
        if !flags.has(Flags::READONLY) && !flags.has(Flags::HIT_ONLY_READS) {
            return None;
        }
        let end = match parsed.of_one_key().filter(|_| entry.is_simple || entry.has_fast_path) {
            Some((_, at)) => engine.journal.end_of_slot(at.slot),
            None => batch.with_args(piece, number, |_, args| {
                let request = || Request::resolve(&engine.keyspace, entry, args, None);
                entry
                    .command
                    .fits(args.len())
                    .then(|| engine.journal.end_of(&Scope::of(&request())))
            })??,
        };
        Some(seen.max(end))
    })
}

impl Worker {
    /// Whether it is worth finding out what the next replies of a connection depend on.
    #[inline(always)]
    pub(super) fn may_be_independent(&self, client: &Client) -> bool {
        self.server.spread.width() > 1
            && self.server.node.engine.journal.records_effects()
            && client.session.unsent() == 0
            // Its output also gets invalidations, or the replies of other nodes.
            && client.session.tracker.is_none()
            && client.connection.replies.is_empty()
    }

    /// Notes that all output of a connection depends on so much of the journal, if that is known.
    #[inline]
    pub(super) fn note_independent(&mut self, client: &Client, token: u64, seen: Option<Offset>) {
        if let Some(seen) = seen.filter(|_| client.connection.replies.is_empty()) {
            self.server.node.engine.journal.keep_slot_ends();
            self.queues.independent.push(Replies { token, produced: produced(client), seen });
        }
    }

    /// Whether the output of the connection that has just run may leave at once.
    pub(super) fn is_independent(&self, state: &WorkerState, token: u64) -> bool {
        let last = self.queues.independent.last().filter(|it| it.token == token);
        last.is_some_and(|it| it.may_leave(state, self.server.secured_end()))
    }

    /// Writes the connections that need not wait. Returns true if no other has output.
    #[inline(never)]
    pub(super) fn flush_independent(&mut self, state: &mut MutexGuard<'_, WorkerState>) -> bool {
        let secured = self.server.secured_end();
        let free = self.queues.independent.drain(..).filter(|it| it.may_leave(state, secured));
        let free: SmallVec<[u64; 64]> = free.map(|it| it.token).collect();
        // Both lists are in the order in which the connections ran.
        let mut unmatched = free.iter().peekable();
        self.queues.dirty.retain(|token| unmatched.next_if_eq(&token).is_none());
        self.write_each(state, &free);
        self.queues.dirty.is_empty()
    }
}
