//! Building strings whose length a script chooses. Bytes are copied in pieces, with a look at memory and the host between two: to
//! fill 30 MB of fresh memory takes tens of milliseconds, and one call can name a long string thousands of times.

use std::ops::Range;

use larder_base::limits::KIB;

use super::{Raise, Vm};
use crate::host::Host;
use crate::lua::value::{Str, Value};

/// Bytes that are copied between two looks.
const PIECE: usize = 64 * KIB;
/// The whole of a string, however long.
pub const WHOLE: Range<usize> = 0..usize::MAX;

impl Vm {
    /// A part of a string, as a string of its own.
    pub fn substring(
        &mut self,
        host: &mut dyn Host,
        text: Str,
        range: Range<usize>,
    ) -> Result<Value, Raise> {
        let range = self.within(text, range);
        if range.len() < PIECE {
            self.charge(host, 1)?;
            return self.heap.substring(text, range);
        }
        let mut out = self.buffer(range.len())?;
        self.append(host, &mut out, text, range)?;
        self.heap.string_from(out.into())
    }

    /// A string so many times over.
    pub fn repeat(&mut self, host: &mut dyn Host, text: Str, times: usize) -> Result<Value, Raise> {
        let once = self.heap.strings.bytes(text).len();
        let len = once.saturating_mul(times);
        let mut out = self.buffer(len)?;
        self.append(host, &mut out, text, 0..len)?;
        while out.len() < len {
            let from = out.len() % once;
            let more = (out.len() - from).min(len - out.len()).min(PIECE);
            out.extend_from_within(from..from + more);
            if more == PIECE {
                self.look(host)?;
            }
        }
        self.heap.string_from(out.into())
    }

    /// A string from its end to its beginning.
    pub fn reverse(&mut self, host: &mut dyn Host, text: Str) -> Result<Value, Raise> {
        let len = self.heap.strings.bytes(text).len();
        let mut out = self.buffer(len)?;
        for start in (0..len).step_by(PIECE).rev() {
            let backwards = |out: &mut Vec<u8>, piece: &[u8]| out.extend(piece.iter().rev());
            self.append_as(host, &mut out, text, start..start + PIECE, backwards)?;
        }
        self.heap.string_from(out.into())
    }

    /// Room for a string of a known length.
    pub fn buffer(&self, len: usize) -> Result<Vec<u8>, Raise> {
        self.heap.check_room(len)?;
        Ok(Vec::with_capacity(len))
    }

    /// Appends as much of `range` as the string has.
    #[inline]
    pub fn append(
        &mut self,
        host: &mut dyn Host,
        out: &mut Vec<u8>,
        text: Str,
        range: Range<usize>,
    ) -> Result<(), Raise> {
        if range.is_empty() {
            return Ok(());
        }
        self.append_as(host, out, text, range, Vec::extend_from_slice)
    }

    /// The same, for bytes that `write` changes or escapes.
    #[inline]
    pub fn append_as(
        &mut self,
        host: &mut dyn Host,
        out: &mut Vec<u8>,
        text: Str,
        range: Range<usize>,
        write: impl Fn(&mut Vec<u8>, &[u8]),
    ) -> Result<(), Raise> {
        let Range { mut start, end } = self.within(text, range);
        while start < end {
            let len = (end - start).min(PIECE);
            write(out, self.heap.strings.bytes(text).get(start..start + len).unwrap_or_default());
            start += len;
            self.heap.check_room(out.len())?;
            self.heap.strings.charge_bytes(len);
            if len == PIECE { self.look(host) } else { self.charge(host, 1) }?;
        }
        Ok(())
    }

    fn within(&self, text: Str, range: Range<usize>) -> Range<usize> {
        range.start..range.end.min(self.heap.strings.bytes(text).len())
    }
}
