//! Splits RESP2 and RESP3 replies into tokens, without copying or allocating. Every reader of replies builds on it:
//! `response` makes values of them, [`Framer`] finds the end of a reply, and scripts make Lua tables.

use larder_base::number::parse_i64;

/// One scalar, or the header of an aggregate. The first field is RESP's type byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token<'b> {
    /// The unchecked text of a one-line value (`+-:,#(_`), or of RESP2's nulls `$-1` and `*-1`.
    Line(u8, &'b [u8]),
    /// The bytes of a string with a length (`$=!`). Those of a verbatim string begin with its format.
    String(u8, &'b [u8]),
    /// The number of elements (`*~>`) or of pairs (`%|`) that follow. It is below 2^63, so it can be doubled.
    Aggregate(u8, u64),
}

/// Why the input does not begin with a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// More bytes are needed.
    Incomplete,
    /// No further bytes can make it a token.
    Broken(Error),
}

/// Why bytes are no reply. The connection they came from is of no more use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// A reply begins with a byte that names no kind.
    UnknownKind(u8),
    /// A length, an integer or a truth value is not one.
    BadLine,
    /// A string is not followed by the end of a line, or a verbatim text has no format.
    BadString,
    /// Aggregates nest deeper than [`larder_base::limits::RESPONSE_DEPTH_MAX`].
    TooDeep,
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::UnknownKind(byte) => write!(f, "no reply begins with byte {byte:#04x}"),
            Self::BadLine => f.write_str("malformed number or length in a reply"),
            Self::BadString => f.write_str("malformed string in a reply"),
            Self::TooDeep => f.write_str("reply nests too deep"),
        }
    }
}

impl std::error::Error for Error {}

/// Takes the first token from `input`.
///
/// # Errors
/// The token is incomplete or malformed. `input` is then unchanged.
#[inline]
pub fn take<'b>(input: &mut &'b [u8]) -> Result<Token<'b>, Stop> {
    let (&kind, rest) = input.split_first().ok_or(Stop::Incomplete)?;
    let line = || split_line(rest);
    let (token, rest) = match (kind, rest) {
        (b'+' | b'-' | b':' | b',' | b'#' | b'(' | b'_', _)
        | (b'$' | b'*', [b'-', b'1', b'\r', ..]) => {
            line().map(|(text, rest)| (Token::Line(kind, text), rest))?
        }
        (b'$' | b'=' | b'!', _) => {
            let (text, rest) = line()?;
            let (bytes, rest) = split_at_crlf(rest, length(text)?, Error::BadString)?;
            (Token::String(kind, bytes), rest)
        }
        (b'*' | b'~' | b'>' | b'%' | b'|', _) => {
            let (text, rest) = line()?;
            (Token::Aggregate(kind, length(text)?), rest)
        }
        _ => return Err(Stop::Broken(Error::UnknownKind(kind))),
    };
    *input = rest;
    Ok(token)
}

/// The first line of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Head<'b> {
    /// The line is the whole token.
    Whole(Token<'b>),
    /// A string with this type byte and length follows, and then CRLF.
    String(u8, usize),
}

/// Takes only the first line of a token, for a reader that passes long strings on as they arrive.
///
/// # Errors
/// The line is incomplete or malformed. `input` is then unchanged.
#[inline]
pub fn take_head<'b>(input: &mut &'b [u8]) -> Result<Head<'b>, Stop> {
    match *input {
        [kind @ (b'$' | b'=' | b'!'), rest @ ..] if !rest.starts_with(b"-") => {
            let (text, rest) = split_line(rest)?;
            let head = Head::String(*kind, length(text)?);
            *input = rest;
            Ok(head)
        }
        _ => take(input).map(Head::Whole),
    }
}

#[inline]
fn split_line(input: &[u8]) -> Result<(&[u8], &[u8]), Stop> {
    let end = memchr::memchr(b'\r', input).ok_or(Stop::Incomplete)?;
    split_at_crlf(input, end, Error::BadLine)
}

/// The first `len` bytes, and the bytes after the CRLF that must follow them.
#[inline]
fn split_at_crlf(input: &[u8], len: usize, error: Error) -> Result<(&[u8], &[u8]), Stop> {
    match input.split_at_checked(len) {
        Some((text, [b'\r', b'\n', rest @ ..])) => Ok((text, rest)),
        None | Some((_, [] | [b'\r'])) => Err(Stop::Incomplete),
        Some(_) => Err(Stop::Broken(error)),
    }
}

#[inline]
fn length<N: TryFrom<i64>>(text: &[u8]) -> Result<N, Stop> {
    parse_i64(text).and_then(|len| N::try_from(len).ok()).ok_or(Stop::Broken(Error::BadLine))
}

/// The search for the end of one reply. It resumes where it stopped, so a long reply is scanned only once.
#[derive(Debug, Default)]
pub struct Framer {
    /// Where the next token begins.
    at: usize,
    /// How far the line at `at` is known to have no end.
    searched: usize,
    /// The values that must follow the next one.
    further: u64,
}

impl Framer {
    /// Lets the caller remove the whole tokens of an incomplete reply from its input, apart from the first `kept` bytes. Returns where
    /// they end, or `None` if there are none.
    pub fn forget_after(&mut self, kept: usize) -> Option<usize> {
        let removed = self.at.checked_sub(kept).filter(|count| *count > 0)?;
        self.searched = self.searched.saturating_sub(removed);
        Some(std::mem::replace(&mut self.at, kept))
    }

    /// The length of the reply at the beginning of `input`, or `None` if it is incomplete. After `None`, the next call must get
    /// the same bytes again, followed by more.
    ///
    /// # Errors
    /// No further bytes can make the input a reply.
    pub fn next(&mut self, input: &[u8]) -> Result<Option<usize>, Error> {
        let from = |at| input.get(at..).ok_or(Error::BadLine);
        if self.searched > self.at && memchr::memchr(b'\r', from(self.searched)?).is_none() {
            self.searched = input.len();
            return Ok(None);
        }
        let mut rest = from(self.at)?;
        loop {
            let children = match take(&mut rest) {
                Ok(Token::Line(..) | Token::String(..)) => 0,
                Ok(Token::Aggregate(b'%', pairs)) => pairs * 2,
                // An attribute stands before the value that it describes.
                Ok(Token::Aggregate(b'|', pairs)) => pairs * 2 + 1,
                Ok(Token::Aggregate(_, len)) => len,
                Err(Stop::Broken(error)) => return Err(error),
                Err(Stop::Incomplete) => {
                    let is_in_line = !rest.is_empty() && memchr::memchr(b'\r', rest).is_none();
                    self.searched = if is_in_line { input.len() } else { 0 };
                    return Ok(None);
                }
            };
            self.at = input.len() - rest.len();
            match self.further.checked_add(children).ok_or(Error::BadLine)?.checked_sub(1) {
                Some(further) => self.further = further,
                None => return Ok(Some(std::mem::take(self).at)),
            }
        }
    }
}
