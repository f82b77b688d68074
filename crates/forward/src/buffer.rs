//! A first-in, first-out buffer of bytes.

/// Bytes that are added at the end and taken from the front.
#[derive(Debug, Default)]
pub struct Buffer {
    bytes: Vec<u8>,
    taken: usize,
}

impl Buffer {
    /// The bytes that have not been taken.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        self.bytes.get(self.taken..).unwrap_or_default()
    }

    /// The bytes that it takes.
    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// The vector to append to.
    #[inline]
    pub fn end(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Drops `count` bytes from the front. An emptied buffer keeps at most `kept` bytes of capacity.
    #[inline]
    pub fn consume(&mut self, count: usize, kept: usize) {
        self.taken += count;
        if self.taken == self.bytes.len() {
            self.taken = 0;
            self.bytes.clear();
            self.bytes.shrink_to(kept);
        } else if self.taken > self.bytes.len() / 2 {
            // Moving the rest up costs less than what was taken.
            self.bytes.drain(..std::mem::take(&mut self.taken));
        }
    }
}
