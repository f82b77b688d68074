//! The world's end of a connection to a server. It is a unix socket, because the kernel delivers
//! those bytes within the system call, and has no timers for them. TCP would make runs differ.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;

use super::Node;

/// How many loop turns each node has had. Only a turn can make a socket readable.
pub type Turns = [u64; 3];

pub struct Socket {
    stream: UnixStream,
    node: Node,
    /// The loop turns of that node at the last read.
    read_at: u64,
    pub unsent: VecDeque<u8>,
    /// The sending side is to be closed behind the unsent bytes.
    pub is_ending: bool,
    /// The server has closed the connection, and all its bytes have been read.
    pub is_closed: bool,
}

impl Socket {
    pub fn connect(node: Node, path: &Path) -> Socket {
        let stream = UnixStream::connect(path).unwrap();
        stream.set_nonblocking(true).unwrap();
        Socket {
            stream,
            node,
            read_at: 0,
            unsent: VecDeque::new(),
            is_ending: false,
            is_closed: false,
        }
    }

    /// Sends up to so many bytes. Returns whether anything happened.
    pub fn flush(&mut self, most: usize) -> bool {
        let before = self.unsent.len();
        if before > 0 {
            let (bytes, _) = self.unsent.as_slices();
            match self.stream.write(&bytes[..bytes.len().min(most)]) {
                Ok(count) => drop(self.unsent.drain(..count)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(_) => self.unsent.clear(),
            }
        }
        if self.is_ending && self.unsent.is_empty() {
            self.is_ending = false;
            // The server may have closed the connection first.
            _ = self.stream.shutdown(Shutdown::Write);
            return true;
        }
        self.unsent.len() < before
    }

    /// Appends the bytes that have arrived. Returns whether anything happened.
    pub fn receive(&mut self, input: &mut Vec<u8>, turns: &Turns) -> bool {
        if self.is_closed || self.read_at == turns[self.node.0] {
            return false;
        }
        self.read_at = turns[self.node.0];
        let before = input.len();
        let read = self.stream.read_to_end(input);
        self.is_closed = !read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        self.is_closed || input.len() > before
    }

    /// Ends both directions, as a TCP reset does.
    pub fn reset(&mut self) {
        _ = self.stream.shutdown(Shutdown::Both);
        self.is_closed = true;
    }
}
