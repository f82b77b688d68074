//! The encoding of definitions, partial results and summaries: a version byte, then varints and strings with a length.

use larder_base::bytes::{self, put_bytes, put_varint};

use crate::error::Error;

const VERSION: u8 = 1;

pub(crate) struct Writer(pub Vec<u8>);

impl Writer {
    pub fn new() -> Writer {
        Writer(vec![VERSION])
    }

    pub fn number(&mut self, number: u64) {
        put_varint(&mut self.0, number);
    }

    pub fn float(&mut self, number: f64) {
        self.0.extend_from_slice(&number.to_le_bytes());
    }

    pub fn bytes(&mut self, bytes: &[u8]) {
        put_bytes(&mut self.0, bytes);
    }

    pub fn list<T>(
        &mut self,
        items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        mut write: impl FnMut(&mut Writer, T),
    ) {
        let items = items.into_iter();
        self.number(items.len() as u64);
        items.for_each(|item| write(self, item));
    }
}

pub(crate) struct Reader<'a>(bytes::Reader<'a>);

impl<'a> Reader<'a> {
    /// Decodes all of `bytes` with `read`. `what` names them in the error.
    pub fn whole<T>(
        bytes: &'a [u8],
        what: &str,
        read: impl FnOnce(&mut Reader<'a>) -> Option<T>,
    ) -> Result<T, Error> {
        let decoded = bytes.strip_prefix(&[VERSION]).and_then(|rest| {
            let mut reader = Reader(bytes::Reader(rest));
            read(&mut reader).and_then(|value| reader.0.finish(value).ok())
        });
        decoded.ok_or_else(|| Error::new(format!("ERR {what} is damaged, or of a later release")))
    }

    pub fn number(&mut self) -> Option<u64> {
        self.0.varint().ok()
    }

    pub fn float(&mut self) -> Option<f64> {
        self.0.f64_le().ok()
    }

    pub fn bytes(&mut self) -> Option<Vec<u8>> {
        self.0.bytes().ok().map(<[u8]>::to_vec)
    }

    /// Every item takes at least one byte, so a false count ends with the input.
    pub fn list<T>(&mut self, mut read: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.number()?).map(|_| read(self)).collect()
    }
}
