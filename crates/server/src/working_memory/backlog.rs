//! The output of one client that its socket has not taken, as a queue of shared pieces. It is never copied to grow or to shrink.

use std::collections::VecDeque;
use std::sync::Arc;

use super::shared::Piece;
use super::{Account, Ledger};

/// Unsent output, the oldest first.
#[derive(Default)]
pub struct Backlog {
    /// Each piece, and where its unsent part begins.
    pieces: VecDeque<(Arc<Piece>, usize)>,
    len: usize,
    largest: usize,
}

impl Backlog {
    /// The number of unsent bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether all is sent.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The size of the largest piece since it was last empty.
    pub fn largest(&self) -> usize {
        self.largest
    }

    /// Its share of the memory of its pieces.
    pub fn share(&self) -> usize {
        self.pieces.iter().map(|(piece, _)| piece.charged() / Arc::strong_count(piece)).sum()
    }

    /// The unsent bytes, in order.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        self.pieces.iter().filter_map(|(piece, from)| piece.bytes().get(*from..))
    }

    /// Appends a stored value, apart from its first `sent` bytes.
    pub fn push_value(&mut self, ledger: &Arc<Ledger>, value: &Arc<Vec<u8>>, sent: usize) {
        if sent < value.len() {
            self.push(Piece::of_value(ledger, value), sent);
        }
    }

    /// Appends output for a client of `user`, apart from its first `sent` bytes.
    pub fn push_output(
        &mut self,
        ledger: &Arc<Ledger>,
        account: Account,
        user: &[u8],
        bytes: Vec<u8>,
        sent: usize,
    ) {
        let Some(rest) = bytes.get(sent..).filter(|rest| !rest.is_empty()) else { return };
        if let Some((piece, common)) = Piece::find(ledger, user, rest) {
            let (own, _) = rest.split_at(rest.len() - common);
            if !own.is_empty() {
                self.push(Piece::private(ledger, account, own.to_vec()), 0);
            }
            let from = piece.bytes().len() - common;
            self.push(piece, from);
        } else if rest.len() < bytes.len() / 2 {
            self.push(Piece::offered(ledger, account, rest.to_vec(), user), 0);
        } else {
            self.push(Piece::offered(ledger, account, bytes, user), sent);
        }
    }

    fn push(&mut self, piece: Arc<Piece>, from: usize) {
        self.len += piece.bytes().len() - from;
        self.largest = self.largest.max(piece.bytes().len());
        self.pieces.push_back((piece, from));
    }

    /// Removes up to `count` bytes that were sent. Returns the rest of `count`.
    pub fn advance(&mut self, mut count: usize) -> usize {
        while let Some((piece, from)) = self.pieces.front_mut() {
            let taken = count.min(piece.bytes().len() - *from);
            *from += taken;
            self.len -= taken;
            count -= taken;
            if *from < piece.bytes().len() {
                return 0;
            }
            self.pieces.pop_front();
        }
        *self = Backlog::default();
        count
    }
}
