//! Runs what a memcached connection has sent. Each request becomes an internal command that passes dispatch, so rights, memory
//! limits, pauses, the commit gate and routing apply as they do to RESP.
//!
//! The worker decodes up to 16 requests at a time, and prefetches their keys. Each internal command stands for a Redis command
//! (`Registry::add_internal`) and needs that command's rights, so existing ACL rules cover both protocols.

mod commands;
mod fast_get;

use larder_cluster::replication::Offset;
use larder_engine::registry::Entry;
use larder_memcached::{Action, Decoder, Limits, Request};
use larder_store::DbIndex;
use larder_store::keyspace::Located;
use parking_lot::MutexGuard;
use smallvec::SmallVec;

use super::Worker;
use super::batch::{Batch, REQUESTS_MAX};
use super::execution::Advance;
use super::serving::Ran;
use super::serving::Requests;
use crate::client::connection::Client;
use crate::dispatch::admission::Pass;
use crate::dispatch::fetching::read_ahead;
use crate::node::client_slots::WorkerState;
use crate::server::Server;
use commands::{Lent, Progress};

/// Requests that are decoded before they run, so that the memory of their keys is fetched together.
const WINDOW: usize = 16;
/// A connection may run more than [`REQUESTS_MAX`] requests in a turn within so many bytes, as with RESP.
const BYTES_MIN: usize = 16 * 1024;

/// A request that is decoded and has not run.
struct Decoded<'a> {
    request: Request<'a>,
    /// Where its key is.
    at: Option<Located>,
    /// Where it ends in the connection's bytes, and the decoder's state there.
    end: (usize, Decoder),
}

/// The requests of a memcached connection, which are decoded a window at a time.
struct Windows<'b> {
    batch: &'b Batch,
    input: &'b [u8],
    /// Where the first key is, if the batch has found that out.
    first_at: Option<Located>,
    window: SmallVec<[Decoded<'b>; WINDOW]>,
    /// The position of the next request in the window.
    next: usize,
    /// The decoder's state at the end of the input, if the window reaches that.
    end: Option<Decoder>,
    /// The bytes of the requests that have run.
    used: usize,
    count: usize,
    /// Whole requests may be left.
    has_more: bool,
    /// The next request has done a part of its work, and continues in the next turn.
    is_unfinished: bool,
    /// How much of the journal the replies so far can show, while that is worth knowing and is known.
    seen: Option<Offset>,
}

impl Worker {
    /// Runs the piece of a memcached connection, until something stops it.
    #[inline(never)]
    pub(super) fn run_memcached(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        (batch, piece): (&mut Batch, usize),
        client: Box<Client>,
        token: u64,
    ) {
        let first = batch.pieces.get(piece).map_or(0, |piece| piece.requests.start);
        batch.look_ahead(&self.server, first);
        let mut requests = Windows {
            batch,
            input: batch.bytes_of(piece),
            first_at: batch.requests.get(first).and_then(|parsed| parsed.at),
            window: SmallVec::new(),
            next: 0,
            end: None,
            used: 0,
            count: 0,
            has_more: true,
            is_unfinished: false,
            seen: self.may_be_independent(&client).then_some(Offset(0)),
        };
        let Some((mut client, last)) = self.run_requests(state, client, token, &mut requests)
        else {
            return;
        };
        let Windows { used, count, has_more, seen, .. } = requests;
        self.note_independent(&client, token, seen);
        let advance = Advance {
            has_run: count > 0,
            wait: last.wait(),
            left: requests.window.len(),
            has_more,
        };
        drop(requests);
        batch.return_input(piece, &mut client, used);
        self.end_piece(state, client, token, advance);
    }
}

impl Requests for Windows<'_> {
    #[inline]
    fn has_next(&mut self, server: &Server, client: &mut Client) -> bool {
        while self.next == self.window.len() {
            if let Some(decoder) = self.end {
                (client.connection.codec.memcached().decoder, self.has_more) = (decoder, false);
                return false;
            }
            if self.count >= REQUESTS_MAX && self.used >= BYTES_MIN {
                return false;
            }
            self.decode(server, client);
        }
        !self.is_unfinished
    }

    fn count(&self) -> usize {
        self.count
    }

    fn last_entry(&self) -> Option<Entry> {
        None
    }

    #[inline]
    fn run_short(
        &mut self,
        worker: &mut Worker,
        state: &mut WorkerState,
        client: &mut Client,
        pass: &mut Option<Pass>,
    ) -> bool {
        let Decoded { request, at, .. } = self.current();
        let has_run = worker.try_fast_item(state, client, request, *at, pass);
        if has_run {
            let journal = &worker.server.node.engine.journal;
            self.seen = self.seen.zip(*at).map(|(seen, at)| seen.max(journal.end_of_slot(at.slot)));
            self.advance(client, Progress::Done);
        }
        has_run
    }

    #[inline]
    fn dispatch(
        &mut self,
        worker: &mut Worker,
        state: &mut MutexGuard<'_, WorkerState>,
        client: Box<Client>,
        token: u64,
    ) -> Option<(Box<Client>, Ran)> {
        self.seen = None;
        let Decoded { request, at, .. } = self.current();
        let (mut client, progress) =
            worker.run_action(Lent { state, batch: self.batch, token }, client, request, *at)?;
        self.is_unfinished = progress == Progress::Unfinished;
        match progress {
            Progress::Held(_) | Progress::Unfinished => {
                self.read_ahead(&worker.server, &mut client)
            }
            _ => self.advance(&mut client, progress),
        }
        Some((
            client,
            if let Progress::Held(wait) = progress { Ran::Held(wait) } else { Ran::Here },
        ))
    }
}

impl<'b> Windows<'b> {
    #[inline]
    fn current(&self) -> &Decoded<'b> {
        self.window
            .get(self.next)
            .unwrap_or_else(|| unreachable!("the loop has asked for the next request"))
    }

    /// Moves past a request that has run.
    #[inline]
    fn advance(&mut self, client: &mut Client, progress: Progress) {
        let codec = client.connection.codec.memcached();
        (self.used, codec.decoder) = self.current().end;
        self.count += 1;
        self.next += 1;
        if progress == Progress::Failed {
            // What follows is decoded again, without the remaining keys of this request.
            codec.decoder.abandon_keys();
            (self.next, self.end) = (self.window.len(), None);
        }
        if !codec.decoder.is_mid_request() {
            client.connection.forwarding.get_deadline = None;
        }
    }

    /// Starts the reads from the storage tier for the requests that follow a parked one.
    #[cold]
    fn read_ahead(&self, server: &Server, client: &mut Client) {
        for decoded in self.window.iter().skip(self.next + 1) {
            if let (Action::Item { key, .. }, Some(at)) = (&decoded.request.action, decoded.at)
                && !(client.session.must_park() && read_ahead(server, &mut client.session, key, at))
            {
                return;
            }
        }
    }

    /// Decodes the next window, and fetches the memory of its keys.
    #[inline]
    fn decode(&mut self, server: &Server, client: &mut Client) {
        let (keyspace, window) = (&server.node.engine.keyspace, &mut self.window);
        let (codec, is_authenticated) =
            (client.connection.codec.memcached(), client.session.login.authenticated);
        let limits = Limits { item_bytes_max: codec.item_bytes_max, is_authenticated };
        let (mut decoder, mut used) = (codec.decoder, self.used);
        window.clear();
        self.next = 0;
        // A login changes how the next request is read.
        while window.len() < if is_authenticated { WINDOW } else { 1 } {
            let Some((request, len)) = decoder.next(self.input.get(used..).unwrap_or(&[]), &limits)
            else {
                self.end = Some(decoder);
                break;
            };
            used += len;
            let at = match (&request.action, self.first_at.take()) {
                (Action::Item { key, .. }, known) => known.or_else(|| Some(keyspace.locate(key))),
                _ => None,
            };
            window.push(Decoded { request, at, end: (used, decoder) });
        }
        if window.len() > 1 {
            let (keys, places) =
                (keyspace.ahead(DbIndex(0)), || window.iter().filter_map(|decoded| decoded.at));
            places().for_each(|at| keys.slot(at));
            places().for_each(|at| keys.bucket(at));
            places().for_each(|at| keys.record(at));
        }
    }
}
