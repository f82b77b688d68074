//! How much a batch reads and keeps. A worker's buffers grow with its load, so that many workers fit into a small memory.

use std::ops::Range;

use super::{ARENA, Batch, DIRECT_READ_MAX, Parsed, Piece, READ_MAX, reads_directly};
use crate::client::connection::Client;
use crate::server::Server;
use crate::working_memory::{Account, Ledger, SMALL_BYTES};

/// Bytes read at first from a connection that is likely to send a long argument, which has to be copied as far as it is in them.
const HEAD_READ_MAX: usize = 2048;
/// Bytes read at once while memory is short: a client that then has to wait keeps them.
const SHORT_READ_MAX: usize = SMALL_BYTES / 2;

impl Batch {
    /// Bytes that the next read from this connection takes at most.
    #[inline]
    pub fn room_for(&self, ledger: &Ledger, client: &Client) -> usize {
        let connection = &client.connection;
        if reads_directly(client) {
            return connection.input.room().min(DIRECT_READ_MAX);
        }
        let most = if connection.codec.last_long() > 0 && connection.input.is_empty() {
            HEAD_READ_MAX
        } else if ledger.is_short() && connection.charge.held().input_needed <= READ_MAX {
            SHORT_READ_MAX
        } else {
            READ_MAX
        };
        most.min(self.arena.len() - self.filled)
    }

    /// Leaves the bytes of a deep pipeline to a later turn if other deep pipelines are being served. Returns whether it did.
    #[cold]
    pub(super) fn defers(
        &self,
        server: &Server,
        client: &mut Client,
        bytes: Range<usize>,
        is_crowded: bool,
    ) -> bool {
        /// Input with so many lines in its first kilobyte consists of many small requests.
        const LINES_MIN: usize = 32;
        let bytes = self.arena.get(bytes).unwrap_or_default();
        let defers = server.node.scheduler.reorders()
            && (is_crowded || self.pieces.last().is_some_and(|piece| piece.more))
            && client.connection.input.len() < READ_MAX
            && !client.connection.codec.is_split()
            && bytes.iter().take(1024).filter(|byte| **byte == b'\n').count() >= LINES_MIN;
        if defers {
            client.connection.input.add(bytes);
            client.connection.flow.wake();
            client.charge(&server.node.ledger);
        }
        defers
    }

    /// Enlarges the arena of a batch that has proved too small. Returns whether it did.
    #[cold]
    pub fn grow(&mut self, ledger: &Ledger) -> bool {
        let has_room = self.arena.len() < ARENA && ledger.of(Account::Workers) < ledger.part(8);
        let grows = self.arena.is_empty() || has_room;
        if grows {
            self.arena.resize((2 * self.arena.len()).max(READ_MAX), 0);
        }
        grows
    }

    /// The bytes that it takes between two turns, apart from its spare buffers.
    pub fn memory(&self) -> usize {
        self.arena.capacity()
            + self.ranges.capacity() * size_of::<super::ArgRange>()
            + self.requests.capacity() * size_of::<Parsed>()
            + self.pieces.capacity() * size_of::<Piece>()
    }

    /// The bytes of the empty buffers that it keeps for connections.
    pub fn spare_bytes(&self) -> usize {
        self.spare.iter().map(Vec::capacity).sum()
    }

    /// Frees those buffers.
    pub fn drop_spares(&mut self) {
        self.spare.clear();
    }
}
