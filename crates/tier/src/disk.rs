//! What the tier asks of a disk: positional reads and writes in numbered files. The real disk is the server's.

pub mod simulated;

use std::io;

/// A folder for segments.
pub trait Disk: Send + Sync {
    /// Creates the empty file of the segment with this serial number.
    ///
    /// # Errors
    /// The disk's.
    fn create(&self, serial: u64) -> io::Result<Box<dyn File>>;

    /// Deletes that file. It stays readable for as long as it is open.
    ///
    /// # Errors
    /// The disk's.
    fn remove(&self, serial: u64) -> io::Result<()>;
}

/// An open segment.
pub trait File: Send + Sync {
    /// Reads `len` bytes, or fewer at the end of the file.
    ///
    /// # Errors
    /// The disk's.
    fn read_at(&self, offset: u64, len: usize) -> io::Result<Vec<u8>>;

    /// Writes all bytes. Their offset and their length are multiples of [`BLOCK`](crate::entry::BLOCK).
    ///
    /// # Errors
    /// The disk's. Any part of the bytes may have been written then.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
}
