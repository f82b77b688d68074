//! Large strings that a reply refers to instead of copying them. The reply holds an empty bulk string in the place of each, so
//! it stays valid RESP. The server sends the value there, directly from its record.

use std::ops::Range;
use std::sync::Arc;

use larder_protocol::reply::Reply;

/// One value of a reply.
pub struct OmittedValue {
    /// The length line of its empty bulk string in the output, after the `$`.
    pub placeholder: Range<usize>,
    /// The stored string.
    pub stored: Arc<Vec<u8>>,
    /// Where the value begins in that string.
    pub start: usize,
}

impl OmittedValue {
    /// Writes the placeholder for the last `len` bytes of a stored string.
    #[cold]
    pub fn write(reply: &mut Reply<'_>, stored: &Arc<Vec<u8>>, len: usize) -> OmittedValue {
        let placeholder = reply.len() + "$".len()..reply.len() + "$0\r\n".len();
        reply.bulk(b"");
        OmittedValue { placeholder, stored: Arc::clone(stored), start: stored.len() - len }
    }

    /// The value.
    pub fn bytes(&self) -> &[u8] {
        self.stored.split_at(self.start).1
    }

    /// How much longer the reply is with the value than with its placeholder.
    pub fn growth(&self) -> usize {
        let len = self.bytes().len();
        len + len.checked_ilog10().unwrap_or(0) as usize
    }
}

/// The omitted values of one reply.
#[derive(Default)]
pub struct Omitted {
    /// The values, in the order of the reply.
    pub values: Vec<OmittedValue>,
    /// The sum of their [growth](OmittedValue::growth).
    pub bytes: usize,
    /// Values are copied unless this is set.
    pub is_allowed: bool,
    /// Shorter values are copied.
    pub value_bytes_min: usize,
}

impl Omitted {
    /// Answers a stored string, without a copy if that is allowed.
    pub fn answer(&mut self, reply: &mut Reply<'_>, stored: &Arc<Vec<u8>>) {
        if !self.is_allowed || stored.len() < self.value_bytes_min {
            return reply.bulk(stored);
        }
        let value = OmittedValue::write(reply, stored, stored.len());
        self.bytes += value.growth();
        self.values.push(value);
    }
}
