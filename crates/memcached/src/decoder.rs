//! Finds the requests in a connection's bytes. The first byte chooses between the binary protocol and the two text protocols.

use crate::line::Line;
use crate::packet::REQUEST;
use crate::progress::{Decoded, Limits, Progress, State};
use crate::request::{Action, Request};
use crate::words::words;
use crate::{binary, text};

/// A line that has grown this long without an end closes the connection, unless it reads keys.
const LINE_BYTES_MAX: usize = 2048;
/// The same for a line that reads keys. Over 30,000 keys of the greatest length fit.
const KEYS_LINE_BYTES_MAX: usize = 8 << 20;

/// The protocols that a connection may speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// Its first byte decides.
    #[default]
    Any,
    /// The text and meta protocols.
    Text,
    /// The binary protocol.
    Binary,
}

/// The state between two requests. It is small, so a caller that may have to postpone a request decodes with a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Decoder {
    protocol: Protocol,
    progress: Progress,
}

impl Decoder {
    /// The decoder of a new connection.
    pub fn new(protocol: Protocol) -> Decoder {
        Decoder { protocol, ..Decoder::default() }
    }

    /// The next request and the number of bytes that it takes, which is never 0. `None` asks for more input behind the same
    /// bytes.
    #[inline]
    pub fn next<'a>(&mut self, input: &'a [u8], limits: &Limits) -> Option<(Request<'a>, usize)> {
        let first = *input.first()?;
        self.progress.wanted = 0;
        match self.progress.state {
            State::Keys { with_cas, exptime } => {
                text::next_key(&mut self.progress, input, with_cas, exptime)
            }
            State::Start { searched } => {
                if self.protocol == Protocol::Any {
                    self.protocol =
                        if first == REQUEST { Protocol::Binary } else { Protocol::Text };
                }
                match self.protocol {
                    Protocol::Binary => binary::decode(&mut self.progress, input, limits),
                    Protocol::Text | Protocol::Any => self.next_line(input, searched, limits),
                }
            }
            State::AbandonedKeys => {
                let end = memchr::memchr(b'\n', input)?;
                self.progress.state = State::default();
                Some((Request::silent(Action::Answer), end + 1))
            }
            State::Skip(left) => {
                let skipped = left.min(input.len());
                self.progress.skip(left - skipped);
                Some((Request::silent(Action::Answer), skipped))
            }
        }
    }

    /// An error has ended the reply to a `get`, so the remaining keys of its line get no reply.
    pub fn abandon_keys(&mut self) {
        if let State::Keys { .. } = self.progress.state {
            self.progress.state = State::AbandonedKeys;
        }
    }

    /// Bytes that the incomplete request still lacks, at least.
    pub fn wanted(&self) -> usize {
        self.progress.wanted
    }

    /// Whether the input does not begin with a request.
    pub fn is_mid_request(&self) -> bool {
        self.progress.state != State::default()
    }

    #[inline]
    fn next_line<'a>(&mut self, input: &'a [u8], searched: usize, limits: &Limits) -> Decoded<'a> {
        let Some(found) = memchr::memchr(b'\n', input.get(searched..)?) else {
            let command = input.get(..LINE_BYTES_MAX).and_then(|start| words(start).next());
            let reads_keys = matches!(command, Some(b"get" | b"gets" | b"gat" | b"gats"));
            if input.len() > if reads_keys { KEYS_LINE_BYTES_MAX } else { LINE_BYTES_MAX } {
                return Some((Request::silent(Action::Close), input.len()));
            }
            self.progress.state = State::Start { searched: input.len() };
            return None;
        };
        self.progress.state = State::default();
        let (line, rest) = input.split_at_checked(searched + found + 1)?;
        text::decode(&mut self.progress, &Line::new(line, rest), limits)
    }
}
