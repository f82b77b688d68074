//! The replies that have arrived on one stream. They are passed on in pieces, so a reply of any size takes no more than a window.

use larder_base::number::parse_i64;
use larder_forward::buffer::Buffer;
use larder_protocol::token::Framer;

/// The capacity that an empty buffer keeps.
const KEPT_BYTES: usize = 512;
/// No line with a length or a count is longer.
const HEADER_BYTES_MAX: usize = 32;

/// The client must be closed after the output that it has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Broken;

/// How a lane has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Its unanswered requests have not run.
    Halted,
    /// They may have.
    Lost,
}

/// What has become of a stream's next reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Awaited,
    Begun,
    Missing(End),
}

#[derive(Default)]
pub(super) struct Replies {
    pub bytes: Buffer,
    pub end: Option<End>,
    /// The values of the one that is being passed on which have not begun.
    values: u64,
    rest: Rest,
}

/// What is left of the value that has begun.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Rest {
    #[default]
    Nothing,
    Bytes(usize),
    Line,
}

impl Replies {
    /// No value may be under way.
    #[inline]
    pub fn next(&mut self) -> Next {
        let Some(end) = self.end else {
            return if self.bytes.bytes().is_empty() { Next::Awaited } else { Next::Begun };
        };
        if matches!(Framer::default().next(self.bytes.bytes()), Ok(Some(_))) {
            return Next::Begun;
        }
        // A reply that has arrived in part shows that its request has run.
        let end = if self.bytes.bytes().is_empty() { end } else { End::Lost };
        self.bytes = Buffer::default();
        self.end = Some(end);
        Next::Missing(end)
    }

    /// The first line, with its end, once it is whole.
    pub fn line(&self) -> Option<&[u8]> {
        let bytes = self.bytes.bytes();
        bytes.get(..=memchr::memchr(b'\n', bytes)?)
    }

    pub fn skip(&mut self, count: usize) {
        self.bytes.consume(count, KEPT_BYTES);
    }

    /// Moves what has arrived of the next value to `out`, or drops it. Returns whether that was all of it.
    #[inline]
    pub fn pass(&mut self, out: Option<&mut Vec<u8>>) -> Result<bool, Broken> {
        if self.values == 0 && self.rest == Rest::Nothing {
            self.values = 1;
        }
        let all = self.bytes.bytes();
        let mut unseen = all;
        while self.values > 0 || self.rest != Rest::Nothing {
            let (count, rest) = match self.rest {
                _ if unseen.is_empty() => break,
                Rest::Bytes(left) if left > unseen.len() => {
                    (unseen.len(), Rest::Bytes(left - unseen.len()))
                }
                Rest::Bytes(left) => (left, Rest::Nothing),
                Rest::Line => match memchr::memchr(b'\n', unseen) {
                    Some(end) => (end + 1, Rest::Nothing),
                    None => (unseen.len(), Rest::Line),
                },
                Rest::Nothing => {
                    let Some((count, rest, children)) = begin_value(unseen)? else { break };
                    self.values = (self.values - 1).checked_add(children).ok_or(Broken)?;
                    (count, rest)
                }
            };
            unseen = unseen.split_at(count).1;
            self.rest = rest;
        }
        let count = all.len() - unseen.len();
        out.into_iter().for_each(|out| out.extend_from_slice(all.split_at(count).0));
        self.skip(count);
        let is_whole = self.values == 0 && self.rest == Rest::Nothing;
        if is_whole || self.end.is_none() { Ok(is_whole) } else { Err(Broken) }
    }
}

/// The length of a value's header, what follows that, and the number of the values within it; `None` if the header is incomplete.
#[inline]
fn begin_value(bytes: &[u8]) -> Result<Option<(usize, Rest, u64)>, Broken> {
    let Some(kind @ (b'$' | b'=' | b'!' | b'*' | b'~' | b'>' | b'%' | b'|')) =
        bytes.first().copied()
    else {
        return Ok(Some((1, Rest::Line, 0)));
    };
    let Some(end) = bytes.iter().take(HEADER_BYTES_MAX).position(|byte| *byte == b'\n') else {
        return if bytes.len() < HEADER_BYTES_MAX { Ok(None) } else { Err(Broken) };
    };
    let number = bytes.get(1..end - 1).and_then(parse_i64).ok_or(Broken)?;
    let (rest, children) = match (kind, u64::try_from(number)) {
        // A null of RESP2.
        (_, Err(_)) => (Rest::Nothing, 0),
        (b'$' | b'=' | b'!', Ok(len)) => {
            (Rest::Bytes(usize::try_from(len + 2).map_err(|_| Broken)?), 0)
        }
        (b'%', Ok(pairs)) => (Rest::Nothing, 2 * pairs),
        // An attribute stands before the value that it describes.
        (b'|', Ok(pairs)) => (Rest::Nothing, 2 * pairs + 1),
        (_, Ok(len)) => (Rest::Nothing, len),
    };
    Ok(Some((end + 1, rest, children)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn value() -> impl Strategy<Value = String> {
        let leaf = prop_oneof![
            "[+,(:-][a-z0-9 ]{0,50}\r\n",
            "_\r\n|#t\r\n|\\$-1\r\n|\\*-1\r\n",
            ("[$=!]", "[a-z*$\r\n]{0,20}")
                .prop_map(|(kind, text)| format!("{kind}{}\r\n{text}\r\n", text.len())),
        ];
        leaf.prop_recursive(3, 30, 4, |inner| {
            ("[*~%|]", prop::collection::vec(inner, 7), 0..4_usize).prop_map(
                |(kind, values, len)| {
                    let count =
                        if "%|".contains(&kind) { 2 * len + usize::from(kind == "|") } else { len };
                    format!("{kind}{len}\r\n{}", values[..count].concat())
                },
            )
        })
    }

    proptest! {
        #[test]
        fn values_are_passed_on_one_by_one_however_they_arrive(
            values in prop::collection::vec(value(), 1..4),
            step in 1..40_usize,
        ) {
            let mut replies = Replies::default();
            let mut passed = vec![Vec::new()];
            for piece in values.concat().as_bytes().chunks(step) {
                replies.bytes.end().extend_from_slice(piece);
                while replies.pass(passed.last_mut()).unwrap() {
                    passed.push(Vec::new());
                }
            }
            passed.pop();
            prop_assert_eq!(passed, Vec::from_iter(values.into_iter().map(String::into_bytes)));
        }

        #[test]
        fn any_bytes_cause_no_panic(bytes in "[*$%|+0-9\r\n-]{0,60}") {
            let mut replies = Replies::default();
            replies.bytes.end().extend_from_slice(bytes.as_bytes());
            while replies.pass(None) == Ok(true) {}
        }
    }
}
