//! What a connection has sent and the server has not run yet. It knows no protocol.
//!
//! An argument that is too long for a record gets its own buffer. The socket is read into it, and it becomes the stored value.

use std::ops::Deref;

use larder_base::bytes::Exactly;
use larder_net::{ReadOutcome, Stream};

/// Bytes that go from the front as they run. The others do not move up each time: a client may have sent very much behind
/// a command that waits, and a turn runs little of it.
#[derive(Clone, Default)]
pub struct Input {
    bytes: Vec<u8>,
    /// So many of them have run.
    ran: usize,
}

impl Input {
    /// Puts more behind it.
    pub fn add(&mut self, more: &[u8]) {
        self.bytes.extend_from_slice(more);
    }

    /// Reads up to `most` bytes into its [room](Input::room), unless the stream cannot do that.
    pub fn read_from(&mut self, stream: &Stream, most: usize) -> Option<ReadOutcome> {
        stream.read_appending(&mut self.bytes, most)
    }

    /// The first bytes have run. What is left moves up when that costs less than what has run.
    pub fn pass(&mut self, count: usize) {
        self.ran = self.bytes.len().min(self.ran + count);
        if self.ran > self.bytes.len() / 2 {
            self.bytes.drain(..self.ran);
            self.ran = 0;
        }
    }

    /// All that is left, for whom it must begin where its memory does.
    pub fn into_bytes(mut self) -> Vec<u8> {
        self.bytes.drain(..self.ran);
        self.bytes
    }

    /// How much more fits without a move.
    pub fn room(&self) -> usize {
        self.bytes.capacity() - self.bytes.len()
    }

    /// Makes room for just so much more.
    pub fn reserve(&mut self, count: usize) {
        self.bytes.reserve_exact(count);
    }

    /// Bytes of memory that it takes.
    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }
}

impl Deref for Input {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        debug_assert!(self.ran <= self.bytes.len(), "only received bytes have run");
        self.bytes.exactly(self.ran..)
    }
}

impl From<Vec<u8>> for Input {
    fn from(bytes: Vec<u8>) -> Input {
        Input { bytes, ran: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_moves_seldom() {
        let mut input = Input::default();
        (0..100u8).for_each(|byte| input.add(&[byte]));
        let places: Vec<*const u8> = (0..50)
            .map(|_| {
                input.pass(1);
                input.as_ptr()
            })
            .collect();
        assert!(places.windows(2).all(|pair| pair[0] != pair[1]), "it stays where it is");
        assert_eq!((input.len(), input[0]), (50, 50));
        input.pass(1);
        assert_eq!((input.len(), input[0], input.ran), (49, 51, 0));
        input.pass(9);
        input.add(b"x");
        assert_eq!(input.into_bytes(), [&(60..100).collect::<Vec<u8>>()[..], b"x"].concat());
    }
}
