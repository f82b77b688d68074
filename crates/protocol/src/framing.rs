//! Finds whole requests in a stream that is already in memory, such as a primary's stream or an AOF. It keeps no state from
//! one request to the next, so a caller may start at any request.

use crate::request::{self, ArgRange, RequestLimits, RequestParser, Step};

/// What stands at a position of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame {
    /// A request with at least one argument, which ends at this position.
    Whole(usize),
    /// The beginning of a request, or nothing.
    Incomplete,
    /// An inline request, an empty one, or a protocol error.
    Other,
}

/// Frames requests within some limits.
#[derive(Debug)]
pub struct Framer {
    limits: RequestLimits,
    found: Vec<ArgRange>,
}

impl Framer {
    /// A framer for arguments of up to `max_bulk` bytes, and for any number of them.
    #[must_use]
    pub fn new(max_bulk: u64) -> Framer {
        let max_bulk = usize::try_from(max_bulk).unwrap_or(usize::MAX);
        let limits =
            RequestLimits { max_bulk, max_args: usize::MAX >> 2, ..RequestLimits::default() };
        Framer { limits, found: Vec::new() }
    }

    /// Its limits.
    #[must_use]
    pub fn limits(&self) -> &RequestLimits {
        &self.limits
    }

    /// Looks at the position `at`. For a whole request, it appends the places of the arguments in `stream` to `words`.
    #[inline]
    pub fn frame(&mut self, stream: &[u8], at: usize, words: &mut Vec<ArgRange>) -> Frame {
        let rest = stream.get(at..).unwrap_or_default();
        match request::ordinary(rest, at, &self.limits, words) {
            Some(len) => Frame::Whole(at + len),
            None => self.frame_unusual(rest, at, words),
        }
    }

    fn frame_unusual(&mut self, rest: &[u8], at: usize, words: &mut Vec<ArgRange>) -> Frame {
        if rest.first().is_some_and(|first| *first != b'*') {
            return Frame::Other;
        }
        match RequestParser::default().next(rest, &self.limits, &mut self.found) {
            Ok(Step::Request { consumed }) if !self.found.is_empty() => {
                let moved = |it: &ArgRange| ArgRange { start: at + it.start, end: at + it.end };
                words.extend(self.found.iter().map(moved));
                Frame::Whole(at + consumed)
            }
            Ok(Step::Incomplete { .. }) => Frame::Incomplete,
            Ok(Step::Request { .. } | Step::Inline { .. }) | Err(_) => Frame::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::encode::encode_command;

    proptest! {
        #[test]
        fn a_request_is_whole_only_with_its_last_byte(
            before in vec(any::<u8>(), 0..9),
            request in vec(vec(any::<u8>(), 0..120), 1..14),
        ) {
            let (mut stream, mut words, at) = (before.clone(), Vec::new(), before.len());
            encode_command(&mut stream, &request);
            let mut framer = Framer::new(1000);
            for end in at..stream.len() {
                prop_assert_eq!(framer.frame(&stream[..end], at, &mut words), Frame::Incomplete);
            }
            prop_assert_eq!(framer.frame(&stream, at, &mut words), Frame::Whole(stream.len()));
            let found: Vec<&[u8]> = words.iter().map(|word| word.of(&stream)).collect();
            prop_assert_eq!(found, request);
        }
    }

    #[test]
    fn anything_else_is_left_to_the_caller() {
        for stream in ["PING\r\n", "\n", "*0\r\n", "*1\r\n+OK\r\n", "*1\r\n$1001\r\n"] {
            let frame = Framer::new(1000).frame(stream.as_bytes(), 0, &mut Vec::new());
            assert_eq!(frame, Frame::Other, "{stream:?}");
        }
    }
}
