//! Takes a long request out of a batch, so that another thread can run it. A large request is not copied.

use larder_base::bytes::Exactly;
use larder_protocol::request::RequestParser;

use super::{Batch, Parsed, Piece, Source};
use crate::client::connection::Client;
use crate::client::input::Input;

impl Batch {
    /// The input of a connection that follows one of its requests.
    pub fn after(&self, token: u64, request: &Parsed) -> &[u8] {
        let Some(piece) = self.pieces.iter().find(|piece| piece.token == token) else {
            unreachable!("the request is in the batch")
        };
        let end = request.end - piece.long.as_ref().map_or(0, |long| long.len());
        piece.source.bytes(&piece.own, &self.arena).get(end..).unwrap_or_default()
    }

    /// Moves a piece into a batch of its own, which ends with this request. What follows the request is parsed again later.
    pub fn detach(&mut self, piece: usize, request: usize, client: &mut Client) -> Batch {
        let is_last = piece + 1 == self.pieces.len();
        let Some(place) = self.pieces.get_mut(piece) else { unreachable!("the piece is running") };
        let mut piece =
            std::mem::replace(place, Piece::new(place.token, Source::Own, Input::default()));
        // The request before it shows where it begins.
        let first = request.saturating_sub(1).max(piece.requests.start);
        let mut requests = self.requests.exactly(first..=request).to_vec();
        let Some(long) = requests.last_mut() else { unreachable!("the request is in the batch") };
        let ranges = if is_last {
            std::mem::take(&mut self.ranges)
        } else {
            let first = std::mem::take(&mut long.first);
            self.ranges.exactly(first..first + long.count).to_vec()
        };
        if let Source::Arena(_) = piece.source {
            piece.own = piece.source.bytes(&[], &self.arena).to_vec().into();
            piece.source = Source::Own;
        }
        (piece.used, piece.wanted, piece.failure, piece.more) = (long.end, 0, None, true);
        piece.requests = 0..requests.len();
        client.connection.codec.resp().parser = RequestParser::default();
        Batch { ranges, requests, pieces: vec![piece], ..Batch::empty() }
    }
}
