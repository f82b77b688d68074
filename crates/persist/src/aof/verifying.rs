//! Finds out how far the checksums of a log hold, without parsing its commands.
//!
//! It searches for lines that look like checksum notes. A value may contain such a line too, but cannot hold the right sum, because
//! the sums of a file begin with a random number.

use std::io::{self, Read, Seek, SeekFrom};

use memchr::memmem::Finder;

use larder_base::bytes::Exactly;

use super::log::{NOTE, NOTE_BYTES_MAX, parse_checksum};
use crate::crc64::Crc64;

const BUFFER_BYTES: u64 = 256 << 10;

/// The check of one file.
pub(super) struct Verifier {
    finder: Finder<'static>,
    seed: Crc64,
    /// The sum of the bytes from `verified_to` up to `summed_to`.
    crc: Crc64,
    summed_to: u64,
    /// The end of the last note with the right sum.
    verified_to: u64,
    buffer: Vec<u8>,
}

impl Verifier {
    /// Begins with the log at an offset of its file. `None` if its first line gives no random number.
    pub fn begin(source: &mut (impl Read + Seek), offset: u64) -> io::Result<Option<Verifier>> {
        let mut buffer = Vec::new();
        source.seek(SeekFrom::Start(offset))?;
        source.take(NOTE_BYTES_MAX as u64).read_to_end(&mut buffer)?;
        let first = note_at(&buffer).filter(|(seed, _)| *seed != Crc64::new());
        Ok(first.map(|(seed, len)| {
            let end = offset + len as u64;
            let finder = Finder::new(NOTE);
            Verifier { finder, seed, crc: seed, summed_to: end, verified_to: end, buffer }
        }))
    }

    /// The number that the sums begin with.
    pub fn seed(&self) -> Crc64 {
        self.seed
    }

    /// Everything before this offset is as it was written.
    pub fn verified_to(&self) -> u64 {
        self.verified_to
    }

    /// How far the file has been read.
    pub fn position(&self) -> u64 {
        self.summed_to
    }

    /// Checks the next buffer. Returns false at the end of the file.
    pub fn advance(&mut self, source: &mut (impl Read + Seek)) -> io::Result<bool> {
        let start = source.seek(SeekFrom::Start(self.summed_to))?;
        self.buffer.clear();
        self.buffer.reserve(usize::try_from(BUFFER_BYTES).unwrap_or(0));
        let has_more =
            source.take(BUFFER_BYTES).read_to_end(&mut self.buffer)? as u64 == BUFFER_BYTES;
        // A note that begins in the last bytes may be incomplete, so those are read again.
        let end = self.buffer.len() - if has_more { NOTE_BYTES_MAX } else { 0 };
        let mut summed = 0;
        for at in self.finder.find_iter(&self.buffer).take_while(|at| *at < end) {
            let (before, rest) = self.buffer.split_at(at);
            let Some((sum, len)) = note_at(rest) else { continue };
            self.crc.update(before.split_at(summed).1);
            summed = at;
            if self.crc == sum {
                (self.crc, summed) = (self.seed, at + len);
                self.verified_to = start + summed as u64;
            }
        }
        // The last note may reach into those bytes.
        let end = end.max(summed);
        self.crc.update(self.buffer.exactly(summed..end));
        self.summed_to = start + end as u64;
        Ok(has_more)
    }
}

/// The sum and the length of the checksum note that some bytes begin with.
fn note_at(bytes: &[u8]) -> Option<(Crc64, usize)> {
    let len = memchr::memchr(b'\n', bytes.get(..NOTE_BYTES_MAX).unwrap_or(bytes))? + 1;
    let text = bytes.get(..len)?.strip_prefix(NOTE)?.strip_suffix(b"\r\n")?;
    parse_checksum(text).map(|(sum, _)| (sum, len))
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;
    use crate::aof::checksum_line;

    #[test]
    fn a_note_counts_at_every_offset_around_the_end_of_a_buffer() {
        let (seed, size) = (Crc64::continued(7), usize::try_from(BUFFER_BYTES).unwrap());
        for first in size - 3 * NOTE_BYTES_MAX..size + NOTE_BYTES_MAX {
            let mut file = checksum_line(seed, 0);
            for len in [first, 10, 1000] {
                let (stretch, mut sum) = (vec![b'v'; len], seed);
                sum.update(&stretch);
                file.extend([stretch, checksum_line(sum, 0)].concat());
            }
            let mut source = Cursor::new(&file);
            let mut verifier = Verifier::begin(&mut source, 0).unwrap().unwrap();
            while verifier.advance(&mut source).unwrap() {}
            assert_eq!(verifier.verified_to(), file.len() as u64, "{first}");
        }
    }
}
