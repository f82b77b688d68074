//! Finds the commands in bytes of a log that are known to be whole, and follows the notes between them. It copies nothing.

use std::ops::Range;

use larder_protocol::ArgRange;
use larder_protocol::framing::{Frame, Framer};

use super::log::{ANCESTRY, Checkpoint, NOTE, Place, is_in_transaction_after, parse_place};
use crate::limits::TEXT_BYTES_MAX;

/// The commands of one file. The loader passes it on with one buffer of that file at a time.
pub struct Commands {
    framer: Framer,
    /// The offset of the buffer in the file, and the position of the next item in the buffer.
    base: u64,
    at: usize,
    read: Counted,
    /// The same before the open transaction, and where that begins.
    before_transaction: Option<(Counted, u64)>,
    checksums: u64,
    /// The last checksum note outside of a transaction.
    checkpoint: Option<Checkpoint>,
    is_malformed: bool,
    /// The text of the last note with the ancestry.
    pub(super) ancestry: Option<Vec<u8>>,
}

/// What the commands so far add up to.
#[derive(Clone, Default)]
pub(super) struct Counted {
    pub commands: u64,
    /// Where in which history they end, according to the notes.
    pub place: Option<Place>,
    /// A note of this file has given the place.
    is_place_noted: bool,
    /// Commands follow the last checksum. They may come from another program, and then the place is wrong.
    pub is_unsealed: bool,
}

impl Commands {
    /// For a log that begins at an offset of its file. `before` is where the previous file has ended.
    pub(super) fn new(offset: u64, before: Option<Place>) -> Commands {
        Commands {
            framer: Framer::new(TEXT_BYTES_MAX),
            base: offset,
            at: 0,
            read: Counted { place: before, ..Counted::default() },
            before_transaction: None,
            checksums: 0,
            checkpoint: None,
            is_malformed: false,
            ancestry: None,
        }
    }

    /// Returns the place of the next command in the buffer, and appends the places of its arguments to `words`. `None` if the
    /// buffer has no further whole command.
    #[inline]
    pub fn next(&mut self, buffer: &[u8], words: &mut Vec<ArgRange>) -> Option<Range<usize>> {
        while buffer.get(self.at) == Some(&b'#') {
            self.take_note(buffer)?;
        }
        let (start, name) = (self.at, words.len());
        self.at = match self.framer.frame(buffer, start, words) {
            Frame::Whole(end) => end,
            Frame::Incomplete => return None,
            Frame::Other => {
                self.is_malformed = true;
                return None;
            }
        };
        let was_open = self.before_transaction.is_some();
        if is_in_transaction_after(words.get(name)?.of(buffer), was_open) != was_open {
            self.before_transaction =
                (!was_open).then(|| (self.read.clone(), self.base + start as u64));
        }
        let read = &mut self.read;
        (read.commands, read.is_unsealed) = (read.commands + 1, true);
        match &mut read.place {
            Some(place) if read.is_place_noted => {
                place.offset = place.offset.saturating_add((self.at - start) as u64);
            }
            // A file's first command may be one that the history lacks: it selects a database.
            place => *place = None,
        }
        Some(start..self.at)
    }

    fn take_note(&mut self, buffer: &[u8]) -> Option<()> {
        let rest = buffer.get(self.at..)?;
        let line = rest.get(..=memchr::memchr(b'\n', rest)?)?;
        self.at += line.len();
        if line.starts_with(NOTE) {
            (self.checksums, self.read.is_unsealed) = (self.checksums + 1, false);
            if self.before_transaction.is_none() {
                let (offset, commands) = (self.offset(), self.read.commands);
                self.checkpoint = Some(Checkpoint { offset, checksums: self.checksums, commands });
            }
        } else if let Some(text) = line.strip_prefix(ANCESTRY) {
            self.ancestry = Some(text.trim_ascii_end().to_vec());
        } else if let Some(place) =
            line.strip_suffix(b"\r\n").and_then(|it| parse_place(it.get(1..)?))
        {
            (self.read.place, self.read.is_place_noted) = (Some(place), true);
        }
        Some(())
    }

    /// The offset of the next item in the file.
    pub(super) fn offset(&self) -> u64 {
        self.base + self.at as u64
    }

    /// The offset of the buffer in the file.
    pub(super) fn base(&self) -> u64 {
        self.base
    }

    /// Lets the buffer begin with the next item, and returns the number of bytes before that.
    pub(super) fn rebase(&mut self) -> usize {
        self.base = self.offset();
        std::mem::take(&mut self.at)
    }

    pub(super) fn checkpoint(&self) -> Option<Checkpoint> {
        self.checkpoint
    }

    /// Whether the next item is neither a command nor a note.
    pub(super) fn is_malformed(&self) -> bool {
        self.is_malformed
    }

    /// What the log adds up to without its open transaction, and where it ends then.
    pub(super) fn finish(self) -> (Counted, u64) {
        let end = self.offset();
        self.before_transaction.unwrap_or((self.read, end))
    }
}
