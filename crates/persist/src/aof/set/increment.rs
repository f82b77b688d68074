//! The increment that is written to, and how far its bytes have come: gathered, written or on disk.

use std::io;

use crate::aof::log::checksum_line;
use crate::aof::manifest::LogFile;
use crate::aof::scan::SECTOR;
use crate::crc64::Crc64;
use crate::disk::DiskWriter;

/// A place in the file that is written to.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Point {
    pub len: u64,
    pub mark: u64,
    /// The sum since the last note.
    pub crc: Crc64,
    /// Bytes since the last note.
    pub unsummed: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    Sound,
    /// A write failed: what follows `written` is rubbish.
    Unwritten,
    /// A sync failed: nobody knows what of what follows `lasting` is on disk.
    Unsynced,
}

/// The increment that is written to.
pub(super) struct Current<W> {
    pub file: LogFile,
    /// Whether the manifest names it.
    pub listed: bool,
    pub writer: W,
    /// Gathered, up to `gathered`.
    pub pending: Vec<u8>,
    pub gathered: Point,
    pub written: Point,
    pub lasting: Point,
    pub health: Health,
    pub seed: Crc64,
    /// What the commands in it begin with, for which no mark stands, and at which byte.
    pub first: (u64, Vec<u8>),
}

impl Point {
    pub fn advance(&mut self, bytes: &[u8]) {
        self.len += bytes.len() as u64;
        self.unsummed += bytes.len() as u64;
        self.crc.update(bytes);
    }
}

impl<W: DiskWriter> Current<W> {
    /// What is there up to the point is on disk.
    pub fn new(file: LogFile, writer: W, point: Point, seed: Crc64) -> Current<W> {
        Current {
            file,
            listed: true,
            writer,
            pending: Vec::new(),
            gathered: point,
            written: point,
            lasting: point,
            health: Health::Sound,
            seed,
            first: (0, Vec::new()),
        }
    }

    pub fn gather(&mut self, bytes: &[u8]) {
        self.pending.extend_from_slice(bytes);
        self.gathered.advance(bytes);
    }

    /// Gathers the note of what was gathered since the last.
    pub fn note(&mut self) {
        let line = checksum_line(self.gathered.crc, self.lasting.len);
        self.gathered.len += line.len() as u64;
        self.gathered.crc = self.seed;
        self.gathered.unsummed = 0;
        self.pending.extend_from_slice(&line);
    }

    pub fn check_health(&self) -> io::Result<()> {
        match self.health {
            Health::Sound => Ok(()),
            _ => Err(io::Error::other("the AOF must be repaired first")),
        }
    }

    pub fn flush(&mut self) -> io::Result<()> {
        self.check_health()?;
        if let Err(error) = self.writer.write_all(&self.pending) {
            self.health = Health::Unwritten;
            return Err(error);
        }
        self.pending.clear();
        self.written = self.gathered;
        Ok(())
    }

    /// Writes the most of a huge command without gathering it, since a copy would take as much memory; returns the rest, to
    /// be gathered. Nothing may be pending. What is written so ends where a sector does: the file may end elsewhere only
    /// behind a note, or the scan could not tell whether a power cut left a hole.
    pub fn write_ahead<'b>(&mut self, bytes: &'b [u8]) -> io::Result<&'b [u8]> {
        assert!(self.pending.is_empty(), "commands are written in order");
        let beyond = (self.gathered.len + bytes.len() as u64) % SECTOR;
        let beyond = usize::try_from(beyond).unwrap_or(usize::MAX);
        let (most, rest) = bytes.split_at(bytes.len().saturating_sub(beyond));
        if let Err(error) = self.writer.write_all(most) {
            self.health = Health::Unwritten;
            return Err(error);
        }
        self.gathered.advance(most);
        Ok(rest)
    }

    pub fn sync(&mut self) -> io::Result<()> {
        // After a failure, a sync that succeeds says nothing about the bytes before it.
        assert!(self.health == Health::Sound && self.pending.is_empty(), "a flush precedes a sync");
        if let Err(error) = self.writer.sync() {
            self.health = Health::Unsynced;
            return Err(error);
        }
        self.lasting = self.written;
        Ok(())
    }
}
