//! What the decoders of all protocols work with: their limits, and how far a request has come.

use crate::ITEM_OVERHEAD_BYTES;
use crate::request::Request;

/// The longest user name and password together.
pub const LOGIN_BYTES_MAX: usize = 16 * 1024;

/// What decoding depends on besides the bytes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The largest item, counted as memcached does: the key, the value and [`ITEM_OVERHEAD_BYTES`].
    pub item_bytes_max: usize,
    /// Without this, a client can only log in.
    pub is_authenticated: bool,
}

impl Limits {
    #[inline]
    pub(crate) fn fits(&self, key: &[u8], flags: u32, value_len: usize) -> bool {
        let flags_len = if flags == 0 { 0 } else { 4 };
        ITEM_OVERHEAD_BYTES + flags_len + key.len() + value_len <= self.item_bytes_max
    }
}

/// The state between two calls of a decoder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub state: State,
    /// Bytes that the incomplete request still lacks, at least.
    pub wanted: usize,
}

impl Progress {
    /// Discards the next bytes as they arrive.
    pub fn skip(&mut self, bytes: usize) {
        self.state = if bytes == 0 { State::default() } else { State::Skip(bytes) };
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The input begins with a request. So many of its bytes are known to hold no line end.
    Start { searched: usize },
    /// The input begins with the remaining keys of a line, which is complete and valid.
    Keys { with_cas: bool, exptime: Option<i64> },
    /// The same, but the keys are not read any more.
    AbandonedKeys,
    /// So many bytes of a refused value are still to come.
    Skip(usize),
}

impl Default for State {
    fn default() -> State {
        State::Start { searched: 0 }
    }
}

/// A request and the bytes that it took; `None` if it is incomplete.
pub type Decoded<'a> = Option<(Request<'a>, usize)>;
