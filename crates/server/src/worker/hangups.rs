//! Clients that hang up while a request of theirs waits. Their writes still run, because a client
//! need not wait for replies. But it may also have timed out and sent a newer value over another
//! connection. So the worker finds out which keys are left to write, and `dispatch::order` holds
//! later writes to those keys back.

use std::collections::BTreeMap;

use larder_base::time::Millis;
use larder_commands::{Args, Flags};
use larder_engine::Engine;
use larder_engine::registry::Entry;
use larder_engine::restrictions::Restriction;
use larder_memcached::{Action, Limits};
use larder_net::ReadOutcome;
use larder_protocol::reply::Reply;
use larder_protocol::request::{RequestLimits, RequestParser, Step};
use parking_lot::MutexGuard;

use super::Worker;
use crate::client::codec::Codec;
use crate::client::connection::Client;
use crate::client::flow::{Peer, Wait};
use crate::client::session::Via;
use crate::dispatch::outcome::Retry;
use crate::dispatch::running::can_run_twice;
use crate::dispatch::{long, order};
use crate::node::client_slots::WorkerState;
use crate::scheduler::departed::{Departed, Writes};

/// Longer input is not searched for its keys, and counts as writing any.
pub(super) const SEARCHED_BYTES_MAX: usize = 256 << 10;
/// A departed client that is slow by its own doing holds up others for this long.
const SLOW_MS_MAX: i64 = 1000;

/// A worker's departed clients, by their tokens.
#[derive(Default)]
pub(super) struct Hangups(BTreeMap<u64, Hangup>);

impl Hangups {
    /// Whether this client is among them.
    pub fn has(&self, token: u64) -> bool {
        self.0.contains_key(&token)
    }
}

#[derive(Clone, Copy)]
struct Hangup {
    id: u64,
    seen: Millis,
    /// At the last tick, all its remaining requests had been forwarded.
    only_forwards: bool,
}

impl Worker {
    /// A client has closed its side of the connection.
    #[cold]
    pub(super) fn on_hangup(&mut self, state: &mut WorkerState, token: u64) {
        let Some(client) = state.client(token) else {
            return self.on_hangup_while_away(token, false);
        };
        if client.connection.flow.peer() == Peer::Present {
            self.forwarder.report_hangup(client, self.now);
        }
        let flow = &mut client.connection.flow;
        if flow.peer() == Peer::Present
            && matches!(flow.wait(), Some(Wait::For(_) | Wait::Throttle))
        {
            // A blocking pop must learn of this before it can run.
            self.waits.wake(token);
        }
        flow.note_peer(Peer::HungUp);
        if client.session.via == Via::Forwarding {
            self.forwarder.touch(token);
        }
        if !flow.is_running() {
            self.review_departure(client, token);
        }
    }

    /// The same for a client whose request runs on another thread. Its further input stays unread.
    pub(super) fn on_hangup_while_away(&mut self, token: u64, has_unread: bool) {
        let Some(absent) = self.long.absent(token).filter(|_| !self.hangups.has(token)) else {
            return;
        };
        let has_unread =
            has_unread || absent.socket.as_ref().is_some_and(|it| it.has_unread_data());
        let writes = match absent.rest.as_ref().filter(|_| !has_unread) {
            Some(rest) => resp_writes(&self.server.node.engine, rest, Writes::default()),
            None => Writes::Unknown,
        };
        self.begin_departure(token, absent.id, writes);
    }

    /// Enters or removes the remaining writes of a client that has hung up.
    #[cold]
    pub(super) fn review_departure(&mut self, client: &mut Client, token: u64) {
        let flow = &client.connection.flow;
        if client.session.waiting.is_some() || client.session.is_closing() {
            self.end_departure(token);
        } else if !self.hangups.has(token)
            && (flow.awaits_commit() || flow.held_by().is_some_and(Wait::orders_writes))
        {
            let writes = remaining_writes(&self.server.node.engine, client);
            client.charge(&self.server.node.ledger);
            self.begin_departure(token, client.session.id, writes);
        }
    }

    fn begin_departure(&mut self, token: u64, id: u64, writes: Writes) {
        self.hangups.0.insert(token, Hangup { id, seen: self.now, only_forwards: false });
        let streams = self.forwarder.streams_of(token);
        self.change_departed(|departed| {
            departed.add(id, writes);
            departed.set_streams(id, streams);
        });
    }

    /// A client that has hung up may have opened further streams. Call this before they are written.
    pub(super) fn note_departed_streams(&self, token: u64) {
        if let Some(Hangup { id, .. }) = self.hangups.0.get(&token) {
            let streams = self.forwarder.streams_of(token);
            self.server.node.scheduler.rules().departed.set_streams(*id, streams);
        }
    }

    /// Lets the writes run that have waited for this connection.
    pub(super) fn end_departure(&mut self, token: u64) {
        if let Some(Hangup { id, .. }) = self.hangups.0.remove(&token) {
            self.change_departed(|departed| departed.remove(id));
        }
    }

    fn change_departed(&mut self, change: impl FnOnce(&mut Departed)) {
        let restrictions = self.server.node.engine.restrictions.clone();
        self.schedule(|rules, conditions| {
            change(&mut rules.departed);
            restrictions.set(Restriction::Departed, !rules.departed.is_empty());
            rules.advance_all(conditions);
        });
    }

    /// Keeps a departed client's own rate or unread replies from holding up the writes of others.
    /// A peer that has closed both directions answers a reply with a reset. Any other still listens,
    /// and so has not given up.
    pub(super) fn review_slow_departures(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        for (token, Hangup { id, seen, only_forwards }) in self.hangups.0.clone() {
            let Some(Client { connection, session }) = state.client(token) else { continue };
            if connection.flow.peer() >= Peer::Ended && connection.input.is_empty() {
                // Its forwarded writes get one whole tick to come back. After that they may be
                // waiting for a silent owner, or in the line behind a write that waits for them.
                self.hangups.0.insert(token, Hangup { id, seen, only_forwards: true });
                if only_forwards {
                    self.end_departure(token);
                }
                continue;
            }
            let is_stalled = session.unsent() > 0
                && !connection.flow.awaits_commit()
                && self.now.since(session.active) >= SLOW_MS_MAX;
            let is_over_rate =
                connection.flow.held_by() == Some(Wait::Rate) && session.active > seen;
            if is_over_rate && !connection.is_stream() && connection.stream.take_error().is_err() {
                self.close(state, token);
            } else if is_stalled || is_over_rate && self.now.since(seen) >= SLOW_MS_MAX {
                self.change_departed(|departed| departed.remove(id));
            }
        }
    }

    /// Ends a waiting or long request that has lost its purpose because its client has left. Returns whether it did.
    pub(super) fn drops_abandoned(
        &self,
        client: &mut Client,
        args: Args<'_>,
        retry: Retry,
    ) -> bool {
        let (engine, Client { connection, session }) = (&self.server.node.engine, client);
        let waits = matches!(retry, Retry::After(Wait::For(_) | Wait::Throttle | Wait::Background));
        if connection.flow.peer() == Peer::Present
            || !(waits || retry == Retry::Long)
            || session.multi.is_some()
        {
            return false;
        }
        let is = |kind: fn(Entry) -> bool| engine.registry.find(args.at(0)).is_some_and(kind);
        // CACHE.GET may block and write too, but it takes nothing away.
        let pops = |it: Entry| {
            let flags = it.command.flags;
            flags.has(Flags::BLOCKING)
                && flags.has(Flags::WRITE)
                && !flags.has(Flags::HIT_ONLY_READS)
        };
        if waits && is(pops) {
            // It ends as if it had been blocked, or it would lose an element.
            session.close();
            return true;
        }
        // A read that may block decides whether the requests behind it run.
        let only_replies = |it: Entry| can_run_twice(it) && !it.command.flags.has(Flags::BLOCKING);
        let is_unread =
            connection.is_peer_gone() && !connection.codec.is_memcached() && is(only_replies);
        if is_unread {
            long::release(&engine.keyspace, &mut session.running);
            self.server.node.wake_waiters();
            session.running.claim = None;
            // The writes behind it still run, and all replies are dropped.
            Reply::new(&mut session.out, session.version).null_array();
        }
        is_unread
    }
}

/// Reads the rest of a client's input, and returns the keys that it writes.
fn remaining_writes(engine: &Engine, Client { connection, session }: &mut Client) -> Writes {
    let mut buffer = [0; 16 << 10];
    while connection.input.len() <= SEARCHED_BYTES_MAX
        && let ReadOutcome::Bytes(count) = connection.read(&mut buffer)
    {
        session.totals.received += count as u64;
        connection.input.add(buffer.split_at(count).0);
    }
    connection.flow.has_unread = true;
    let (mut input, mut writes) = (&*connection.input, order::queued_writes(engine, session));
    match &connection.codec {
        // Its requests cannot be trusted to be allowed, and must not delay others.
        _ if !session.login.authenticated => writes,
        _ if input.len() > SEARCHED_BYTES_MAX => Writes::Unknown,
        Codec::Resp(codec) => {
            let head = codec.split.as_ref().map_or(&[][..], |split| &split.bytes);
            resp_writes(engine, &[head, input].concat(), writes)
        }
        Codec::Memcached(codec) => {
            let limits = Limits { item_bytes_max: codec.item_bytes_max, is_authenticated: true };
            let mut decoder = codec.decoder;
            while let Some((request, len)) = decoder.next(input, &limits) {
                match &request.action {
                    Action::Item { key, .. } => {
                        writes.add([engine.keyspace.locate(key).hash].into_iter())
                    }
                    Action::Flush(_) | Action::TooLarge(_) => return Writes::Unknown,
                    Action::Close => break,
                    _ => {}
                }
                input = input.split_at(len).1;
            }
            writes
        }
    }
}

fn resp_writes(engine: &Engine, mut input: &[u8], mut writes: Writes) -> Writes {
    let (mut parser, mut ranges) = (RequestParser::default(), Vec::new());
    while !input.is_empty() {
        let (consumed, text) = match parser.next(input, &RequestLimits::default(), &mut ranges) {
            Ok(Step::Request { consumed }) => (consumed, input),
            Ok(Step::Inline { consumed }) => (consumed, parser.inline_text()),
            Ok(Step::Incomplete { .. }) | Err(_) => break,
        };
        let words: Vec<&[u8]> = ranges.iter().map(|range| range.of(text)).collect();
        order::add_writes(engine, Args::new(&words), &mut writes);
        input = input.split_at(consumed).1;
    }
    writes
}
