//! Runs what a memcached connection has sent. Each request becomes an internal command that passes dispatch, so rights, memory
//! limits, pauses, the commit gate and routing apply as they do to RESP.
//!
//! The worker decodes up to 16 requests at a time, and prefetches their keys. Each internal command stands for a Redis command
//! (`Registry::add_internal`) and needs that command's rights, so existing ACL rules cover both protocols.

mod commands;
mod fast_get;

use larder_base::limits::UNREAD_OWN_BYTES_MAX;
use larder_engine::Engine;
use larder_memcached::{Action, Decoder, Limits, Request};
use larder_store::DbIndex;
use larder_store::keyspace::Located;
use parking_lot::MutexGuard;
use smallvec::SmallVec;

use super::batch::{Batch, REQUESTS_MAX};
use super::execution::Advance;
use super::{HEAVY_MAX, Worker};
use crate::client::connection::Client;
use crate::client::flow::Wait;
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

/// How far a connection's bytes have run.
#[derive(Default)]
struct Run {
    used: usize,
    requests: usize,
    /// Why a request could not begin.
    wait: Option<Wait>,
    /// How many requests were decoded together with that one.
    decoded: usize,
    /// Whole requests may be left.
    has_more: bool,
}

impl Worker {
    /// Runs the piece of a memcached connection, until something stops it.
    pub(super) fn run_memcached(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        (batch, piece): (&mut Batch, usize),
        client: Box<Client>,
        token: u64,
    ) {
        let first = batch.pieces.get(piece).map_or(0, |piece| piece.requests.start);
        batch.look_ahead(&self.server, first);
        let mut run = Run::default();
        let Some(mut client) = self.run_windows(state, (batch, piece), (client, token), &mut run)
        else {
            return;
        };
        batch.return_input(piece, &mut client, run.used);
        client.session.count_commands(run.requests);
        let advance = Advance {
            has_run: run.requests > 0,
            wait: run.wait,
            left: run.decoded,
            has_more: run.has_more,
        };
        self.end_piece(state, client, token, advance);
    }

    /// Returns the connection, unless it was closed.
    fn run_windows(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        (batch, piece): (&Batch, usize),
        (mut client, token): (Box<Client>, u64),
        run: &mut Run,
    ) -> Option<Box<Client>> {
        let input = batch.bytes_of(piece);
        let mut first_at =
            batch.pieces.get(piece).and_then(|piece| batch.requests.get(piece.requests.start)?.at);
        let in_one_go = client.session.unsent().saturating_add(UNREAD_OWN_BYTES_MAX);
        // A request on the usual path may change the session, so it ends the pass.
        let mut pass = None;
        let mut window = SmallVec::new();
        run.has_more = true;
        'windows: while run.requests < REQUESTS_MAX || run.used < BYTES_MIN {
            let last = decode_window(
                &self.server.node.engine,
                &mut client,
                (input, run.used),
                first_at.take(),
                &mut window,
            );
            for (number, Decoded { request, at, end }) in window.iter().enumerate() {
                if client.session.is_closing() || self.heavy >= HEAVY_MAX {
                    break 'windows;
                }
                self.keep_time();
                let progress = if self.try_fast_item(state, &mut client, request, *at, &mut pass) {
                    Progress::Done
                } else {
                    pass = None;
                    if run.requests > 0 {
                        self.unpark(&mut client, token);
                    }
                    let progress;
                    (client, progress) =
                        self.run_action(Lent { state, batch, token }, client, request, *at)?;
                    progress
                };
                if matches!(progress, Progress::Held(_) | Progress::Unfinished) {
                    if let Progress::Held(wait) = progress {
                        (run.wait, run.decoded) = (Some(wait), window.len());
                    }
                    read_window_ahead(&self.server, &mut client, window.iter().skip(number + 1));
                    break 'windows;
                }
                let codec = client.connection.codec.memcached();
                (run.used, codec.decoder) = *end;
                run.requests += 1;
                if progress == Progress::Failed {
                    codec.decoder.abandon_keys();
                }
                if !codec.decoder.is_mid_request() {
                    client.connection.forwarding.get_deadline = None;
                }
                if client.session.waiting.is_some()
                    || client.session.unsent() > in_one_go
                    || !client.takes_replies(&self.server.node.ledger)
                {
                    break 'windows;
                }
                if progress == Progress::Failed {
                    continue 'windows;
                }
            }
            if let Some(decoder) = last {
                (client.connection.codec.memcached().decoder, run.has_more) = (decoder, false);
                break;
            }
        }
        Some(client)
    }
}

/// Starts the reads from the storage tier for the requests that follow a parked one.
#[cold]
fn read_window_ahead<'w>(
    server: &Server,
    client: &mut Client,
    rest: impl Iterator<Item = &'w Decoded<'w>>,
) {
    for decoded in rest {
        if let (Action::Item { key, .. }, Some(at)) = (&decoded.request.action, decoded.at)
            && !(client.session.must_park() && read_ahead(server, &mut client.session, key, at))
        {
            return;
        }
    }
}

/// Decodes the next requests from `used` on, and fetches the memory of their keys. If the input ends among them, returns the
/// decoder's state there. `first_at` is where the first key is, if that is known.
#[inline]
fn decode_window<'a>(
    engine: &Engine,
    client: &mut Client,
    (input, mut used): (&'a [u8], usize),
    mut first_at: Option<Located>,
    window: &mut SmallVec<[Decoded<'a>; WINDOW]>,
) -> Option<Decoder> {
    let (codec, is_authenticated) =
        (client.connection.codec.memcached(), client.session.login.authenticated);
    let limits = Limits { item_bytes_max: codec.item_bytes_max, is_authenticated };
    let (mut decoder, mut last) = (codec.decoder, None);
    window.clear();
    // A login changes how the next request is read.
    while window.len() < if is_authenticated { WINDOW } else { 1 } {
        let Some((request, len)) = decoder.next(input.get(used..).unwrap_or(&[]), &limits) else {
            last = Some(decoder);
            break;
        };
        used += len;
        let at = match (&request.action, first_at.take()) {
            (Action::Item { key, .. }, known) => {
                known.or_else(|| Some(engine.keyspace.locate(key)))
            }
            _ => None,
        };
        window.push(Decoded { request, at, end: (used, decoder) });
    }
    if window.len() > 1 {
        let (keys, places) =
            (engine.keyspace.ahead(DbIndex(0)), || window.iter().filter_map(|decoded| decoded.at));
        places().for_each(|at| keys.slot(at));
        places().for_each(|at| keys.bucket(at));
        places().for_each(|at| keys.record(at));
    }
    last
}
