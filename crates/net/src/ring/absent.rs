//! The interface of `ring` for systems without io_uring, where no ring can exist.

use std::io;
use std::iter::Empty;

use crate::{ReadOutcome, Stream, WriteOutcome};

/// A type without values.
pub enum Ring {}

impl Ring {
    /// The most operations in one call.
    pub const CAPACITY: usize = 1;

    /// # Errors
    /// Always.
    pub fn new() -> io::Result<Ring> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Cannot be called.
    pub fn read<'a>(
        &mut self,
        _: &mut dyn Iterator<Item = (&'a Stream, &'a mut [u8])>,
    ) -> Empty<ReadOutcome> {
        match *self {}
    }

    /// Cannot be called.
    pub fn write<'a>(
        &mut self,
        _: &mut dyn Iterator<Item = (&'a Stream, &'a [u8])>,
    ) -> Empty<WriteOutcome> {
        match *self {}
    }
}
