//! A line of the text or meta protocol, and the data block that may follow it.

use crate::progress::{Decoded, Progress};
use crate::reply::Form;
use crate::request::{Action, Request};
use crate::words::BAD_CHUNK;

/// A complete line and the input behind it.
pub struct Line<'a> {
    /// The line with its end.
    pub whole: &'a [u8],
    /// The line without its end.
    pub text: &'a [u8],
    rest: &'a [u8],
}

impl<'a> Line<'a> {
    #[inline]
    pub fn new(whole: &'a [u8], rest: &'a [u8]) -> Line<'a> {
        let text = whole.strip_suffix(b"\n").unwrap_or(whole);
        Line { whole, text: text.strip_suffix(b"\r").unwrap_or(text), rest }
    }

    /// A request that takes only this line.
    pub fn request(&self, request: Request<'a>) -> Decoded<'a> {
        Some((request, self.whole.len()))
    }

    /// A request that takes a data block too. `noreply` hides the error for a block of another length.
    #[inline]
    pub fn with_data(
        &self,
        progress: &mut Progress,
        (len, noreply): (usize, bool),
        request: impl FnOnce(&'a [u8]) -> Request<'a>,
    ) -> Decoded<'a> {
        let Some(block) = self.rest.get(..len + 2) else {
            progress.wanted = len + 2 - self.rest.len();
            return None;
        };
        let request = match block.strip_suffix(b"\r\n") {
            Some(value) => request(value),
            None => answer(BAD_CHUNK, noreply),
        };
        Some((request, self.whole.len() + block.len()))
    }

    /// Where a word of this line ends in it.
    pub fn end_of(&self, word: &[u8]) -> usize {
        word.as_ptr().addr() + word.len() - self.whole.as_ptr().addr()
    }
}

/// A request that only gets this line, unless `noreply` hides it.
pub fn answer<'a>(line: &'static str, noreply: bool) -> Request<'a> {
    Request { action: Action::Answer, form: Form::line(line, noreply) }
}
