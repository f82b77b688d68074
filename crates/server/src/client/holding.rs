//! What a client holds of the working memory, and whether it may have more.

use std::sync::Arc;

use larder_base::limits::KIB;
use larder_base::time::Millis;
use larder_forward::trunk::served::STREAM_BYTES;

use super::connection::Client;
use super::names::Names;
use crate::working_memory::charge::{Holding, Need};
use crate::working_memory::victims::Holder;
use crate::working_memory::{Ledger, SMALL_BYTES};

/// Smaller amounts are not entered, so that an ordinary request writes no counter that the workers share.
pub const CHARGED_BYTES_MIN: usize = 2 * KIB;

impl Client {
    /// Whether the client may hold something else than its charge says, after its requests have run.
    #[inline]
    pub fn has_uncharged_memory(&self) -> bool {
        self.connection.charge.is_stale
            || self.session.out.len() >= CHARGED_BYTES_MIN
            || self.connection.input.capacity() > 0
    }

    /// Enters what the client holds into the ledger.
    #[inline(never)]
    pub fn charge(&mut self, ledger: &Arc<Ledger>) {
        let Client { connection, session } = &*self;
        let significant = |bytes| if bytes < CHARGED_BYTES_MIN { 0 } else { bytes };
        let backlog = &session.delivery.backlog;
        let buffered = if backlog.is_empty() { 0 } else { connection.stream.buffered_output() };
        let is_brief = backlog.is_empty() && session.out.len() < CHARGED_BYTES_MIN;
        let output = if is_brief { 0 } else { session.out.capacity() + buffered };
        let messages = if session.delivery.heard > 0 { output } else { 0 };
        let forwarded = match connection.replies.is_empty() {
            true => 0,
            // A request is also in its link's buffer, and the buffer of a reply has room to grow.
            false => 2 * (connection.replies.memory() + connection.forwarding.partial_bytes),
        };
        let queued = session.multi.as_ref().map_or(0, |multi| match multi.needs_memory {
            true => multi.bytes.min(ledger.queued_writes_max()),
            false => multi.bytes,
        });
        let (requests, input_needed) = match connection.flow.is_running() {
            // The batch has its input for the moment.
            true => (connection.charge.held().requests, connection.charge.held().input_needed),
            false => (
                significant(connection.input.capacity() + connection.codec.memory() + queued),
                self.input_needed(),
            ),
        };
        let holding = Holding {
            requests,
            replies: output - messages + significant(forwarded),
            gathered: if backlog.is_empty() { significant(forwarded) } else { 0 },
            messages,
            state: self.state_bytes(),
            input_needed,
            largest_piece: backlog.largest(),
            is_listener: session.delivery.heard > 0 && !backlog.is_empty(),
        };
        self.connection.charge.enter(ledger, holding);
        // Replies of other nodes arrive without a request of the client running.
        self.connection.charge.is_stale |= forwarded > 0;
    }

    fn state_bytes(&self) -> usize {
        let Client { connection, session } = self;
        let names = session.subscriptions.iter().map(Names::memory).sum::<usize>()
            + session.watches.keys.len() * Names::EACH
            + session.watches.bytes;
        // The server's tables hold each name a second time.
        size_of::<Client>()
            + 2 * names
            + connection.replies.kept_bytes()
            + connection.forwarding.memory()
            + session.name.capacity()
            + session.waiting.as_ref().map_or(0, |waiter| waiter.memory())
            + session.tracker.as_ref().map_or(0, |tracker| tracker.prefixes.memory())
            + if connection.is_stream() { STREAM_BYTES } else { connection.stream.state_bytes() }
    }

    fn input_needed(&self) -> usize {
        let Client { connection, session } = self;
        let begun = match connection.input.is_empty() && !connection.codec.is_split() {
            true => 0,
            false => connection.input.len() + connection.codec.wanted(),
        };
        begun + session.multi.as_ref().map_or(0, |multi| multi.bytes)
    }

    /// Whether there is room to read more of its requests. If not, the client waits for that room.
    #[inline]
    pub fn has_room_for_input(&mut self, ledger: &Arc<Ledger>) -> bool {
        self.connection.charge.held().input_needed <= SMALL_BYTES || self.ask_for_input(ledger)
    }

    /// The same for a client whose input has changed since it was charged.
    #[cold]
    pub fn ask_for_input(&mut self, ledger: &Arc<Ledger>) -> bool {
        let needed = self.input_needed();
        self.connection.charge.ask(ledger, Need::Input, needed)
    }

    /// Whether the client takes its replies quickly enough to get more of them.
    #[inline]
    pub fn takes_replies(&self, ledger: &Ledger) -> bool {
        let Client { connection, session } = self;
        // A backlog and a wait for room both keep the charge stale.
        (session.out.len() <= SMALL_BYTES && !connection.charge.is_stale)
            || self.has_room_for_replies(ledger)
    }

    #[inline(never)]
    fn has_room_for_replies(&self, ledger: &Ledger) -> bool {
        let (charge, unsent) = (&self.connection.charge, self.session.unsent());
        let keeps_up = unsent <= SMALL_BYTES && self.session.delivery.backlog.is_empty();
        // Running a long pipeline of writes takes less memory than letting it wait.
        let saves_memory = ledger.budget().is_some() && unsent <= charge.held().requests / 4;
        !charge.awaits(Need::Reply)
            && (keeps_up || saves_memory || ledger.has_room_for_unread(unsent))
    }

    /// The client as a candidate for being closed, unless it holds nothing or has sent CLIENT NO-EVICT.
    pub fn as_holder(&self, token: u64, now: Millis) -> Option<Holder> {
        let Client { connection, session } = self;
        let (charge, backlog) = (&connection.charge, &session.delivery.backlog);
        if !charge.is_stale || (session.modes.no_evict && !connection.is_node_stream()) {
            return None;
        }
        let awaits_reply = charge.awaits(Need::Reply) || !connection.replies.is_empty();
        let waits_for_server = charge.awaits(Need::Input)
            || connection.flow.is_ready()
            || connection.flow.awaits_commit()
            || (backlog.is_empty() && (awaits_reply || !connection.flow.is_reading()));
        let unread = session.unsent().min(session.delivery.heard);
        Some(Holder {
            token,
            bytes: charge.traffic() + backlog.share(),
            unread_messages: if backlog.is_empty() {
                0
            } else {
                unread.saturating_sub(backlog.largest())
            },
            stalled_ms: if waits_for_server { 0 } else { now.since(session.active) },
            has_backlog: !backlog.is_empty(),
            overdraws: charge.overdraws(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::flow::Wait;

    #[test]
    fn a_client_with_unread_replies_has_not_stalled_while_it_is_in_the_run_queue() {
        let (ledger, mut client) = (Arc::new(Ledger::default()), Client::unconnected(Millis(0)));
        client.session.delivery.backlog.push_value(&ledger, &Arc::new(vec![0; 100 * KIB]), 0);
        client.charge(&ledger);
        let stalled_ms = |client: &Client| client.as_holder(1, Millis(6000)).unwrap().stalled_ms;
        client.connection.flow.suspend(Wait::Output);
        assert_eq!(stalled_ms(&client), 6000);
        client.connection.flow.wake();
        assert_eq!(stalled_ms(&client), 0);
    }
}
