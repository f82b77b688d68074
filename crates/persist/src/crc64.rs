//! The checksum of RDB files, DUMP payloads and the AOF: CRC-64 with the Jones polynomial, reflected, beginning with 0.
//! It knows no file.

use crc_fast::CrcAlgorithm::Crc64Redis;
use crc_fast::Digest;

/// A checksum that grows with its bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Crc64(u64);

impl Crc64 {
    /// Of no bytes.
    pub fn new() -> Crc64 {
        Crc64(0)
    }

    /// One that goes on from this value.
    pub fn continued(value: u64) -> Crc64 {
        Crc64(value)
    }

    /// Of these bytes.
    pub fn of(bytes: &[u8]) -> u64 {
        crc_fast::checksum(Crc64Redis, bytes)
    }

    /// Adds bytes. Each call has a fixed cost of a few dozen bytes, so callers pass whole buffers.
    pub fn update(&mut self, bytes: &[u8]) {
        // This CRC has no final XOR, so its value is also its state.
        let mut digest = Digest::new_with_init_state(Crc64Redis, self.0);
        digest.update(bytes);
        self.0 = digest.finalize();
    }

    /// The checksum so far.
    pub fn value(self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::Crc64;

    /// The definition, one bit at a time. The constant is the polynomial 0xad93d23594c935a9 with its bits reversed.
    fn bit_by_bit(start: u64, bytes: &[u8]) -> u64 {
        bytes.iter().fold(start, |crc, &byte| {
            (0..8).fold(crc ^ u64::from(byte), |crc, _| {
                (crc >> 1) ^ ((crc & 1) * 0x95ac_9329_ac4b_c9b5)
            })
        })
    }

    #[test]
    fn the_check_values_of_the_polynomial_come_out() {
        assert_eq!(Crc64::of(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(Crc64::of(b""), 0);
    }

    #[test]
    fn any_split_gives_the_checksum_of_the_definition() {
        let bytes: Vec<u8> = (0..1500usize).map(|n| (n * n % 253).to_le_bytes()[0]).collect();
        for start in [0, 7, u64::MAX - 12345] {
            let expected = bit_by_bit(start, &bytes);
            for split in 0..=bytes.len() {
                let mut crc = Crc64::continued(start);
                crc.update(&bytes[..split]);
                crc.update(&bytes[split..]);
                assert_eq!(crc.value(), expected, "split at {split}");
            }
        }
    }
}
