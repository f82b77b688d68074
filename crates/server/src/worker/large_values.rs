//! Sends large strings from their records, without copying them into a client's output.

use larder_base::number;
use larder_commands::omitted::OmittedValue;
use larder_engine::restrictions::Restriction;
use larder_net::{Interest, WriteOutcome};
use smallvec::SmallVec;

use crate::client::connection::Client;
use crate::client::output;
use crate::server::Server;
use crate::telemetry::stats::Stats;

/// Lets the client's next request leave large values out of its reply, if [`send`] can follow directly.
pub(super) fn allow_omitting(server: &Server, Client { connection, session }: &mut Client) {
    if connection.replies.is_empty() {
        let omitted = &mut session.running.omitted;
        omitted.is_allowed = server.node.ledger.room_for_values() > 0;
        // A value from the storage tier belongs to the reply alone, and is charged only at the next review.
        let is_tiered = server.node.engine.restrictions.has(Restriction::Tiered);
        omitted.value_bytes_min = if is_tiered { larder_store::cold::SHARED_BYTES_MIN } else { 0 };
    }
}

/// Puts values in the place of their placeholders. If nothing holds the client's output back, it goes to the socket at once.
/// What the socket does not take of a value stays shared with its record.
#[inline(never)]
pub(super) fn send(
    server: &Server,
    client: &mut Client,
    stats: &mut Stats,
    values: &[OmittedValue],
) {
    let out = std::mem::take(&mut client.session.out);
    let total = out.len() + values.iter().map(OmittedValue::growth).sum::<usize>();
    let mut tail = out.as_slice();
    // For each value: the output since the previous one, and the digits of its length.
    let mut heads = SmallVec::<[_; 1]>::with_capacity(values.len());
    for value in values {
        let (before, rest) = tail.split_at(value.placeholder.start - (out.len() - tail.len()));
        heads.push((before, number::decimal(value.bytes().len() as u64)));
        tail = rest.split_at(value.placeholder.len()).1;
    }
    let parts = heads
        .iter()
        .zip(values)
        .map(|((before, digits), value)| [before, digits.as_bytes(), b"\r\n", value.bytes()]);

    let mut sent = 0;
    if may_leave(server, client) {
        server.secure_journal();
        let offered =
            output::limited(parts.clone().flatten().chain([tail]), output::turn_bytes(total));
        // The write at the end of the turn meets a failure again, and deals with it.
        if let Some(WriteOutcome::Bytes(count)) = client.connection.stream.write_parts(&offered) {
            sent = count;
            stats.bytes_out += count as u64;
            stats.writes += 1;
            client.session.totals.sent += count as u64;
        }
    }
    if sent == total {
        return client.drop_output();
    }

    let ledger = &server.node.ledger;
    for ([head @ .., bytes], value) in parts.zip(values) {
        client.session.out = head.concat();
        let of_value = sent.saturating_sub(client.session.out.len());
        client.move_to_backlog(ledger, sent);
        client.session.delivery.backlog.push_value(ledger, &value.stored, value.start + of_value);
        sent = of_value.saturating_sub(bytes.len());
    }
    client.session.out.extend_from_slice(tail.split_at(sent).1);
}

fn may_leave(server: &Server, Client { connection, session }: &Client) -> bool {
    !server.durability.gate.is_closing()
        && !session.delivery.wrote
        && !session.delivery.overflown
        && session.delivery.backlog.is_empty()
        && connection.replies.is_empty()
        && connection.forwarding.owed.is_empty()
        && connection.multiplexed.is_none()
        && connection.interest == Interest::Arrivals
}
