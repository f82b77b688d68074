//! The pieces of memcached connections. They are decoded when they run, because one request may become many commands.

use larder_engine::registry::Entry;
use larder_memcached::{Action, Limits};
use larder_store::DbIndex;
use larder_store::keyspace::Located;

use super::{Batch, Parsed, Piece, Source};
use crate::client::input::Input;
use crate::client::memcached::MemcachedCodec;
use crate::server::Server;

/// Input up to this length is looked into for its first key.
const PEEK_BYTES_MAX: usize = 4096;

impl Parsed {
    /// A command that the server makes for a request in another protocol.
    pub fn internal(entry: Option<Entry>, db: DbIndex, at: Option<Located>) -> Parsed {
        Parsed { entry, at, db, first: 0, count: 0, end: 0 }
    }
}

impl Batch {
    /// Adds what a memcached connection has sent. Its only entry among the requests has the first key, so that this key's
    /// memory is fetched together with that of other connections.
    pub(super) fn push_memcached(
        &mut self,
        server: &Server,
        (codec, token): (&MemcachedCodec, u64),
        (source, own): (Source, Input),
    ) {
        let input = source.bytes(&own, &self.arena);
        let limits = Limits { item_bytes_max: codec.item_bytes_max, is_authenticated: true };
        let mut decoder = codec.decoder;
        let first = (input.len() <= PEEK_BYTES_MAX).then(|| decoder.next(input, &limits)).flatten();
        let at = first.and_then(|(request, _)| match request.action {
            Action::Item { key, .. } => Some(server.node.engine.keyspace.locate(&key)),
            _ => None,
        });
        let from = self.requests.len();
        self.requests.push(Parsed::internal(None, DbIndex(0), at));
        self.pieces.push(Piece { requests: from..from + 1, ..Piece::new(token, source, own) });
    }

    /// All bytes of a piece.
    pub fn bytes_of(&self, piece: usize) -> &[u8] {
        self.pieces.get(piece).map_or(&[], |piece| piece.source.bytes(&piece.own, &self.arena))
    }
}
