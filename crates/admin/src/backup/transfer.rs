//! Fetches a snapshot from a server the way that a replica does. It must never know files or the format of the snapshot.

use std::io::{self, BufRead, BufReader, Read};

use larder_remote::{Cause, Connection, Error};

use super::files::BUFFER_BYTES;
use crate::info::Info;

/// Longer than any line that precedes a snapshot.
const LINE_BYTES_MAX: u64 = 1024;

/// A point in a primary's stream of writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub history: String,
    pub offset: u64,
}

impl Position {
    /// How far a primary has written, or a replica has applied.
    pub fn of(info: &Info) -> Position {
        let offset = info.number("slave_repl_offset").or(info.number("master_repl_offset"));
        Position { history: info.text("master_replid").to_owned(), offset: offset.unwrap_or(0) }
    }

    /// Whether it includes all writes up to `other`.
    pub fn has_reached(&self, other: &Position) -> bool {
        self.history == other.history && self.offset >= other.offset
    }
}

/// A snapshot that is arriving. Reading it ends where the snapshot ends.
pub struct Incoming<R> {
    /// The position that the snapshot shows.
    pub position: Position,
    /// Why a read has failed, if the server was the cause.
    pub failure: Option<Cause>,
    source: R,
    /// A snapshot is announced with its length, or with a random mark that follows it.
    left: usize,
    mark: Vec<u8>,
    /// Bytes that have arrived, of which the first `given` have been read. The last ones may be the mark.
    held: Vec<u8>,
    given: usize,
}

/// Asks a server for a snapshot. `info` is the server's.
pub fn begin(
    mut connection: Connection,
    info: &Info,
) -> Result<Incoming<BufReader<Connection>>, Error> {
    let mut options = vec![vec!["REPLCONF", "capa", "eof"], vec!["REPLCONF", "rdb-only", "1"]];
    if info.product().starts_with("Valkey") {
        // Valkey sends the TTLs of hash fields only to a replica that announces this version.
        options.push(vec!["REPLCONF", "version", "9.0.0"]);
    }
    // Without rdb-only the server would count this connection as a replica, and send writes after the snapshot.
    let replies = connection.pipeline(&options)?;
    replies.into_iter().take(2).try_for_each(|reply| connection.checked(reply).map(drop))?;
    connection.send(&["PSYNC", "?", "-1"])?;
    let address = connection.address().clone();
    Incoming::new(BufReader::with_capacity(BUFFER_BYTES, connection))
        .map_err(|cause| Error { address, cause })
}

impl<R: BufRead> Incoming<R> {
    fn new(mut source: R) -> Result<Incoming<R>, Cause> {
        let unexpected = |line: &str| Cause::Unexpected(line.escape_debug().to_string());
        let line = next_line(&mut source)?;
        let position = match line.split(' ').collect::<Vec<_>>().as_slice() {
            ["+FULLRESYNC", history, offset] => Position {
                history: (*history).to_owned(),
                offset: offset.parse().map_err(|_| unexpected(&line))?,
            },
            _ => return Err(unexpected(&line)),
        };
        let line = next_line(&mut source)?;
        let (left, mark) = match (line.strip_prefix("$EOF:"), line.strip_prefix('$')) {
            (Some(mark), _) if !mark.is_empty() => (usize::MAX, mark.as_bytes().to_vec()),
            (_, Some(length)) => (length.parse().map_err(|_| unexpected(&line))?, Vec::new()),
            _ => return Err(unexpected(&line)),
        };
        Ok(Incoming { position, failure: None, source, left, mark, held: Vec::new(), given: 0 })
    }

    /// Waits for bytes that certainly belong to the snapshot. There are none at its end.
    fn available(&mut self) -> Result<&[u8], Cause> {
        while self.held.len() - self.given <= self.mark.len() {
            self.held.drain(..std::mem::take(&mut self.given));
            if self.left == 0 || (!self.mark.is_empty() && self.held == self.mark) {
                return Ok(&[]);
            }
            let part = self.source.fill_buf()?;
            let part = part.get(..self.left).unwrap_or(part);
            let count = part.len();
            if count == 0 {
                return Err(Cause::Closed);
            }
            self.held.extend_from_slice(part);
            self.source.consume(count);
            self.left -= count;
        }
        Ok(self.held.get(self.given..self.held.len() - self.mark.len()).unwrap_or_default())
    }
}

impl<R: BufRead> Read for Incoming<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = match self.available() {
            Ok(mut bytes) => bytes.read(buffer)?,
            Err(cause) => return Err(io::Error::other(self.failure.insert(cause).to_string())),
        };
        self.given += count;
        Ok(count)
    }
}

/// A server sends empty lines while it prepares the snapshot.
fn next_line(source: &mut impl BufRead) -> Result<String, Cause> {
    loop {
        let mut line = Vec::new();
        if source.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
            return Err(Cause::Closed);
        }
        let line = String::from_utf8_lossy(line.trim_ascii()).into_owned();
        if let Some(error) = line.strip_prefix('-') {
            return Err(Cause::Reply(error.to_owned()));
        }
        if !line.is_empty() {
            return Ok(line);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_snapshot_arrives_whole_in_any_pieces_or_not_at_all(
            snapshot: Vec<u8>, has_mark: bool, piece in 1..100_usize, cut: prop::sample::Index,
        ) {
            let mark = if has_mark { "0123456789".repeat(4) } else { String::new() };
            let head = if has_mark { format!("EOF:{mark}") } else { snapshot.len().to_string() };
            let head = format!("\n+FULLRESYNC id 7\r\n\n\n${head}\r\n");
            let wire = [head.as_bytes(), &snapshot, mark.as_bytes()].concat();
            let mut sink = Vec::new();
            let mut incoming = Incoming::new(BufReader::with_capacity(piece, &*wire)).unwrap();
            incoming.read_to_end(&mut sink).unwrap();
            let position = incoming.position;
            prop_assert_eq!((position.history.as_str(), position.offset, &sink), ("id", 7, &snapshot));
            let cut = &wire[..cut.index(wire.len())];
            let is_whole = Incoming::new(cut).is_ok_and(|mut it| it.read_to_end(&mut sink).is_ok());
            prop_assert!(snapshot.is_empty() || !is_whole);
        }
    }
}
