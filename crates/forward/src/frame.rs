//! Finds where a RESP reply ends without decoding it, so that a forwarded reply is copied as it came.

use larder_base::number::parse_i64;

/// Bytes that are not RESP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// The search for the end of one reply. It resumes where it stopped, so a long reply is scanned only once.
#[derive(Debug, Default)]
pub struct Framer {
    /// Where the next value begins.
    at: usize,
    /// How far the line at `at` is known to have no end.
    searched: usize,
    /// Values that must follow the next one.
    further: u64,
}

impl Framer {
    /// The length of the reply at the beginning of `input`, or `None` if it is incomplete. After `None`, the next call must get
    /// the same bytes again, followed by more.
    ///
    /// # Errors
    /// No further bytes can make the input a reply.
    pub fn next(&mut self, input: &[u8]) -> Result<Option<usize>, Malformed> {
        loop {
            let from = self.at.max(self.searched);
            let Some(found) = memchr::memchr(b'\n', input.get(from..).ok_or(Malformed)?) else {
                self.searched = input.len();
                return Ok(None);
            };
            let Some([kind, text @ .., b'\r']) = input.get(self.at..from + found) else {
                return Err(Malformed);
            };
            let mut end = from + found + 1;
            let children = match (kind, text) {
                (b'+' | b'-' | b':' | b',' | b'#' | b'(' | b'_', _) | (b'$' | b'*', b"-1") => 0,
                (b'$' | b'=' | b'!', _) => {
                    let len = usize::try_from(length(text)?).map_err(|_| Malformed)?;
                    end =
                        end.checked_add(len).and_then(|end| end.checked_add(2)).ok_or(Malformed)?;
                    match input.get(end - 2..end) {
                        Some(b"\r\n") => 0,
                        Some(_) => return Err(Malformed),
                        None => return Ok(None),
                    }
                }
                (b'*' | b'~' | b'>', _) => length(text)?,
                (b'%', _) => length(text)? * 2,
                // An attribute stands before the value that it describes.
                (b'|', _) => length(text)? * 2 + 1,
                _ => return Err(Malformed),
            };
            let Some(further) = self.further.checked_add(children).ok_or(Malformed)?.checked_sub(1)
            else {
                *self = Framer::default();
                return Ok(Some(end));
            };
            (self.at, self.further) = (end, further);
        }
    }
}

/// A length is below 2^63, so it can be doubled.
fn length(text: &[u8]) -> Result<u64, Malformed> {
    parse_i64(text).and_then(|len| u64::try_from(len).ok()).ok_or(Malformed)
}

/// Whether a whole reply is an error.
pub fn is_error(reply: &[u8]) -> bool {
    matches!(reply.first(), Some(b'-' | b'!'))
}

/// The elements of a whole reply, if it is an array.
pub(crate) fn elements(reply: &[u8]) -> Option<Vec<&[u8]>> {
    let (count, mut rest) = first_line(reply.strip_prefix(b"*")?)?;
    let mut elements = Vec::new();
    for _ in 0..length(count).ok()? {
        let element;
        (element, rest) = rest.split_at_checked(Framer::default().next(rest).ok()??)?;
        elements.push(element);
    }
    Some(elements)
}

/// The value of a whole reply, if it is an integer.
pub(crate) fn integer(reply: &[u8]) -> Option<i64> {
    parse_i64(reply.strip_prefix(b":")?.strip_suffix(b"\r\n")?)
}

/// The bytes of a whole reply, if it is a bulk or verbatim string.
pub(crate) fn string(reply: &[u8]) -> Option<&[u8]> {
    let (head, rest) = first_line(reply)?;
    match head.first()? {
        b'$' => rest.strip_suffix(b"\r\n"),
        b'=' => rest.strip_suffix(b"\r\n")?.get("txt:".len()..),
        _ => None,
    }
}

fn first_line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (line, rest) = bytes.split_at_checked(memchr::memchr(b'\n', bytes)? + 1)?;
    Some((line.strip_suffix(b"\r\n")?, rest))
}

/// An error reply.
pub(crate) fn error(text: &str) -> Vec<u8> {
    [b"-", text.as_bytes(), b"\r\n"].concat()
}

/// The error for a reply that does not have its command's form.
pub(crate) fn unexpected() -> Vec<u8> {
    error("ERR Another node sent an unexpected reply to a forwarded request")
}

/// An array of whole replies.
pub(crate) fn array(elements: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", elements.len()).into_bytes();
    elements.iter().for_each(|element| out.extend_from_slice(element.as_ref()));
    out
}
