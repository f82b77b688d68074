//! Replays a log from its files. A stretch is replayed as soon as its checksum holds, so it is parsed only once. The rest of a
//! file is scanned first, so that nothing is replayed that does not count. It knows neither what a command does nor how a
//! snapshot is taken in.

use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::sync::Arc;

use larder_base::bytes::Exactly;

use super::commands::Commands;
use super::log::{LogError, LogReason, Place};
use super::scan::{Scan, Start, scan, scan_from};
use super::set::LogSet;
use super::verifying::Verifier;
use crate::disk::Disk;

const BUFFER_BYTES: usize = 256 << 10;
/// About so many bytes are replayed together, which is enough to divide among threads.
const REPLAYED_BYTES: u64 = 1 << 20;
/// An interrupted write ends at a multiple of this, which may happen to be the end of a command.
const PAGE_BYTES: u64 = 4096;

/// What repeats a log.
pub trait Repeat {
    /// Takes in the data in RDB form that the source begins with; returns its length.
    ///
    /// # Errors
    /// Why it is refused, and where.
    fn snapshot<R: BufRead>(&mut self, name: &str, source: &mut R) -> Result<u64, String>;

    /// Replays all commands that `commands` finds in the buffer. Other threads may read the buffer until it returns.
    ///
    /// # Errors
    /// Where a refused command begins in the buffer, and the reason.
    fn commands(
        &mut self,
        buffer: &Arc<Vec<u8>>,
        commands: &mut Commands,
    ) -> Result<(), (usize, String)>;

    /// The AOF is cut behind this: a transaction that has begun is forgotten.
    fn give_up_transaction(&mut self);

    /// So much of a file was checked. This is reported while no commands can be replayed.
    fn scanned(&mut self, _read: u64, _len: u64) {}

    /// So much of a file was read.
    fn progress(&mut self, name: &str, read: u64);
}

/// Why a log is refused.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// A file cannot be read.
    #[error("{0} cannot be read: {1}")]
    Io(String, io::Error),
    /// A file breaks.
    #[error("{0}: {1}")]
    Log(String, LogError),
    /// A file's end is missing, but what others hold follows it.
    #[error("{0}: {1}, and it is not the last file of the log")]
    TornInside(String, LogError),
    /// The end is missing, and that is not accepted (`aof-load-truncated no`).
    #[error("{0}: {1}, and aof-load-truncated is off")]
    Torn(String, LogError),
    /// Its snapshot is refused.
    #[error("{0}: {1}")]
    Snapshot(String, String),
    /// A command is refused.
    #[error("{0}, at byte {1}: {2}")]
    Command(String, u64, String),
}

impl LoadError {
    /// Whether the files are at fault, and not the disk, the options or the commands that this server knows.
    pub fn is_damage(&self) -> bool {
        match self {
            LoadError::Io(_, error) => error.kind() == io::ErrorKind::NotFound,
            LoadError::Log(_, error) => !matches!(error.reason, LogReason::Io(_)),
            LoadError::TornInside(..) | LoadError::Snapshot(..) => true,
            LoadError::Torn(..) | LoadError::Command(..) => false,
        }
    }
}

/// What was loaded.
#[derive(Debug, Default)]
pub struct Loaded {
    /// Commands repeated.
    pub commands: u64,
    /// Bytes of the base, and of all files.
    pub bytes: [u64; 2],
    /// How the last increment stands.
    pub last: Option<Scan>,
    /// A file with a missing end, and the length to which it is to be cut.
    pub cut: Option<(String, u64)>,
    /// What was said about it.
    pub warning: Option<String>,
    /// Where in which history its end is: known if the notes say so, and their sums vouch for every byte since.
    pub place: Option<Place>,
    /// The same if the last write was interrupted, so that its commands have no sum. It is right only if no other program has
    /// written to the log.
    pub torn_place: Option<Place>,
    /// The text of the last note with the ancestry.
    pub ancestry: Option<Vec<u8>>,
}

/// Repeats all of it. `accepts_torn`: an end that is missing is accepted.
///
/// # Errors
/// Why it is refused; a part of it may have been repeated.
pub fn load<D: Disk>(
    set: &LogSet<D>,
    accepts_torn: bool,
    repeat: &mut impl Repeat,
) -> Result<Loaded, LoadError> {
    let io = |name: &str| {
        let name = name.to_owned();
        move |error| LoadError::Io(name, error)
    };
    let mut loaded = Loaded::default();
    let files = set.files().map_err(io("manifest"))?;
    let has_base = set.manifest().base.is_some();
    for (number, name) in files.iter().enumerate() {
        loaded.last = None;
        let mut file = set.disk().read(name).map_err(io(name))?;
        let len = file.seek(SeekFrom::End(0)).map_err(io(name))?;
        file.rewind().map_err(io(name))?;
        let mut source = BufReader::with_capacity(BUFFER_BYTES, file);
        let mut offset = 0;
        if matches!(first_byte(&mut source).map_err(io(name))?, Some(b'R' | b'V')) {
            offset = repeat
                .snapshot(name, &mut source)
                .map_err(|reason| LoadError::Snapshot(name.clone(), reason))?;
        }
        let commands = Commands::new(offset, loaded.place.take());
        let mut replay = Replay { name, len, source, commands, buffer: Arc::default() };
        let start = replay.verified_part(repeat)?;
        let report = |read| repeat.scanned(read, len);
        let mut watched = Watched { source: &mut replay.source, at: offset, report };
        let found =
            scan_from(&mut watched, start).map_err(|error| LoadError::Log(name.clone(), error))?;
        if let Some(torn) = &found.cut {
            if is_followed(set, files.exactly(number + 1..))? {
                return Err(LoadError::TornInside(name.clone(), copy(torn)));
            }
            if !accepts_torn {
                return Err(LoadError::Torn(name.clone(), copy(torn)));
            }
            loaded.warning = Some(format!("{name}: {torn}; what follows is cut off"));
            loaded.cut = Some((name.clone(), found.end));
        }
        replay.up_to(found.end, repeat)?;
        loaded.ancestry = replay.commands.ancestry.take().or(loaded.ancestry);
        let (counted, end) = replay.commands.finish();
        if end != found.end {
            return Err(malformed(name, end));
        }
        let is_torn = found.cut.is_some() || found.end.is_multiple_of(PAGE_BYTES);
        loaded.commands += counted.commands;
        loaded.torn_place = counted.place.clone().filter(|_| is_torn);
        loaded.place = counted.place.filter(|_| !counted.is_unsealed);
        repeat.give_up_transaction();
        let [base, all] = &mut loaded.bytes;
        *all += found.end;
        if number == 0 && has_base {
            *base = found.end;
        } else {
            loaded.last = Some(found);
        }
    }
    Ok(loaded)
}

/// A source that reports its position once for each buffer.
struct Watched<R, F> {
    source: R,
    at: u64,
    report: F,
}

impl<R, F: FnMut(u64)> Watched<R, F> {
    fn advance(&mut self, count: usize) {
        let before = self.at / BUFFER_BYTES as u64;
        self.at += count as u64;
        if self.at / BUFFER_BYTES as u64 != before {
            (self.report)(self.at);
        }
    }
}

impl<R: io::Read, F: FnMut(u64)> io::Read for Watched<R, F> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.source.read(out).inspect(|count| self.advance(*count))
    }
}

impl<R: BufRead, F: FnMut(u64)> BufRead for Watched<R, F> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.source.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        self.source.consume(count);
        self.advance(count);
    }
}

impl<R: Seek, F> Seek for Watched<R, F> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.source.seek(to).inspect(|at| self.at = *at)
    }
}

/// The replay of one file's commands.
struct Replay<'n, R> {
    name: &'n str,
    len: u64,
    source: R,
    commands: Commands,
    /// The bytes that have been read and not replayed.
    buffer: Arc<Vec<u8>>,
}

impl<R: Read + Seek> Replay<'_, R> {
    /// Replays the file as far as its checksums hold. Returns where the scan of the rest begins.
    fn verified_part(&mut self, repeat: &mut impl Repeat) -> Result<Start, LoadError> {
        let (name, first) = (self.name, Start::First(self.commands.offset()));
        let failed = |error| LoadError::Io(name.to_owned(), error);
        let verifier = Verifier::begin(&mut self.source, self.commands.offset());
        let Some(mut verifier) = verifier.map_err(failed)? else { return Ok(first) };
        loop {
            let has_more = verifier.advance(&mut self.source).map_err(failed)?;
            if !has_more || verifier.verified_to() >= self.read_to() + REPLAYED_BYTES {
                self.up_to(verifier.verified_to(), repeat)?;
            } else if verifier.position() > verifier.verified_to() + REPLAYED_BYTES {
                repeat.scanned(verifier.position(), self.len);
            }
            if !has_more {
                let checkpoint = self.commands.checkpoint();
                return Ok(checkpoint.map_or(first, |it| Start::After(it, verifier.seed())));
            }
        }
    }

    fn read_to(&self) -> u64 {
        self.commands.base() + self.buffer.len() as u64
    }

    /// Replays the commands that end before an offset of the file.
    fn up_to(&mut self, end: u64, repeat: &mut impl Repeat) -> Result<(), LoadError> {
        let name = self.name;
        let failed = |error| LoadError::Io(name.to_owned(), error);
        while self.read_to() < end {
            // The buffer doubles for a huge command, so that it is not parsed again for each piece.
            let wanted =
                (end - self.read_to()).min((2 * REPLAYED_BYTES).max(self.buffer.len() as u64));
            self.source.seek(SeekFrom::Start(self.read_to())).map_err(failed)?;
            let buffer = Arc::make_mut(&mut self.buffer);
            buffer.reserve_exact(usize::try_from(wanted).unwrap_or(0));
            if (&mut self.source).take(wanted).read_to_end(buffer).map_err(failed)? as u64 != wanted
            {
                // The file has become shorter since it was checked.
                return Err(failed(io::ErrorKind::UnexpectedEof.into()));
            }
            let base = self.commands.base();
            let refused =
                |(at, reason)| LoadError::Command(name.to_owned(), base + at as u64, reason);
            repeat.commands(&self.buffer, &mut self.commands).map_err(refused)?;
            if self.commands.is_malformed() {
                return Err(malformed(name, self.commands.offset()));
            }
            Arc::make_mut(&mut self.buffer).drain(..self.commands.rebase());
            repeat.progress(name, self.commands.offset());
        }
        Ok(())
    }
}

/// The error for bytes that are no log, although their checksum holds.
fn malformed(name: &str, offset: u64) -> LoadError {
    let reason = LogReason::Format("neither a command nor a note");
    LoadError::Log(name.to_owned(), LogError { offset, whole: offset, reason })
}

/// Whether one of these files holds a command. One that was begun when the disk failed may hold none.
fn is_followed<D: Disk>(set: &LogSet<D>, files: &[String]) -> Result<bool, LoadError> {
    for name in files {
        let file = set.disk().read(name).map_err(|error| LoadError::Io(name.clone(), error))?;
        let found = scan(&mut BufReader::new(file), 0);
        if found.map_err(|error| LoadError::Log(name.clone(), error))?.commands > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

fn copy(error: &LogError) -> LogError {
    LogError { offset: error.offset, whole: error.whole, reason: error.reason.copy() }
}

fn first_byte(source: &mut impl BufRead) -> io::Result<Option<u8>> {
    loop {
        match source.fill_buf() {
            Ok(held) => return Ok(held.first().copied()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
