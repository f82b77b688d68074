//! The size that follows each element of a list, so that the list can be read backwards. Its last byte tells its form:
//!
//! ```text
//! 0..=223     the size itself
//! 224..=254   the high bits of a size below 7,936; the low byte precedes it
//! 255         a size of 4 bytes precedes it
//! ```

use larder_base::bytes::Exactly;

const TWO_BYTES: u8 = 224;
const FIVE_BYTES: u8 = 255;
const ONE_BYTE_MAX: usize = TWO_BYTES as usize - 1;
const TWO_BYTES_MAX: usize = (((FIVE_BYTES - TWO_BYTES) as usize) << 8) - 1;

/// The size of an element in its stored form.
pub(super) struct BackLength {
    bytes: [u8; 5],
    len: usize,
}

impl BackLength {
    /// Bytes that the back-length of an element of this size takes.
    #[inline]
    pub fn len_of(size: usize) -> usize {
        match size {
            ..=ONE_BYTE_MAX => 1,
            _ if size <= TWO_BYTES_MAX => 2,
            _ => 5,
        }
    }

    #[inline]
    pub fn of(size: usize) -> BackLength {
        let [a, b, c, d, ..] = size.to_le_bytes();
        let len = BackLength::len_of(size);
        let bytes = match len {
            1 => [a, 0, 0, 0, 0],
            2 => [a, TWO_BYTES | b, 0, 0, 0],
            _ => [a, b, c, d, FIVE_BYTES],
        };
        BackLength { bytes, len }
    }

    #[inline]
    pub fn bytes(&self) -> &[u8] {
        self.bytes.exactly(..self.len)
    }

    /// The size of the last element in `bytes`, including its back-length. `None` if there is no element.
    #[inline]
    pub fn size_of_last(bytes: &[u8]) -> Option<usize> {
        Some(match *bytes {
            [.., size @ 0..TWO_BYTES] => usize::from(size) + 1,
            [.., a, b, c, d, FIVE_BYTES] => u32::from_le_bytes([a, b, c, d]) as usize + 5,
            [.., low, high] => usize::from(u16::from_le_bytes([low, high - TWO_BYTES])) + 2,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::BackLength;

    #[test]
    fn every_size_is_read_back() {
        for size in (1..70_000).chain([1 << 24, (1 << 31) + 5]) {
            let back = BackLength::of(size);
            assert_eq!(BackLength::size_of_last(back.bytes()), Some(size + back.bytes().len()));
        }
    }
}
