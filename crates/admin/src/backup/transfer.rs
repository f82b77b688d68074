//! Fetches a snapshot from a server the way that a replica does. It must never know files or the format of the snapshot.

use std::io::{self, BufRead, BufReader, Read, Write};

use larder_remote::{Cause, Connection, Error};

use crate::info::Info;

/// Longer than any line that precedes a snapshot.
const LINE_BYTES_MAX: u64 = 1024;
const BUFFER_BYTES: usize = 256 << 10;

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

/// Why a transfer failed.
#[derive(Debug)]
pub enum Broken {
    /// Another node may do better.
    Server(Error),
    Sink(io::Error),
}

impl From<Error> for Broken {
    fn from(error: Error) -> Broken {
        Broken::Server(error)
    }
}

/// Writes a snapshot to `sink`, and returns the position that it shows. `info` is the server's.
pub fn fetch(
    mut connection: Connection,
    info: &Info,
    sink: &mut impl Write,
) -> Result<Position, Broken> {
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
    receive(&mut BufReader::with_capacity(BUFFER_BYTES, connection), sink).map_err(
        |stop| match stop {
            Stop::Source(cause) => Broken::Server(Error { address, cause }),
            Stop::Sink(error) => Broken::Sink(error),
        },
    )
}

#[derive(Debug)]
enum Stop {
    Source(Cause),
    Sink(io::Error),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Stop {
        Stop::Source(error.into())
    }
}

fn receive(source: &mut impl BufRead, sink: &mut impl Write) -> Result<Position, Stop> {
    let unexpected = |line: &str| Stop::Source(Cause::Unexpected(line.escape_debug().to_string()));
    let line = next_line(source)?;
    let position = match line.split(' ').collect::<Vec<_>>().as_slice() {
        ["+FULLRESYNC", history, offset] => Position {
            history: (*history).to_owned(),
            offset: offset.parse().map_err(|_| unexpected(&line))?,
        },
        _ => return Err(unexpected(&line)),
    };
    // The snapshot is announced with its length, or with a random mark that follows it.
    let line = next_line(source)?;
    let (mut left, mark) = match (line.strip_prefix("$EOF:"), line.strip_prefix('$')) {
        (Some(mark), _) if !mark.is_empty() => (usize::MAX, mark.as_bytes()),
        (_, Some(length)) => (length.parse().map_err(|_| unexpected(&line))?, &[][..]),
        _ => return Err(unexpected(&line)),
    };
    let mut held = Vec::new();
    while left > 0 && (mark.is_empty() || held != mark) {
        let part = source.fill_buf()?;
        let part = part.get(..left).unwrap_or(part);
        let count = part.len();
        if count == 0 {
            return Err(Stop::Source(Cause::Closed));
        }
        held.extend_from_slice(part);
        source.consume(count);
        left -= count;
        let tail = held.split_off(held.len().saturating_sub(mark.len()));
        sink.write_all(&held).map_err(Stop::Sink)?;
        held = tail;
    }
    Ok(position)
}

/// A server sends empty lines while it prepares the snapshot.
fn next_line(source: &mut impl BufRead) -> Result<String, Stop> {
    loop {
        let mut line = Vec::new();
        if source.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
            return Err(Stop::Source(Cause::Closed));
        }
        let line = String::from_utf8_lossy(line.trim_ascii()).into_owned();
        if let Some(error) = line.strip_prefix('-') {
            return Err(Stop::Source(Cause::Reply(error.to_owned())));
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
            let position = receive(&mut BufReader::with_capacity(piece, &*wire), &mut sink).unwrap();
            prop_assert_eq!((position.history.as_str(), position.offset, &sink), ("id", 7, &snapshot));
            let cut = &wire[..cut.index(wire.len())];
            prop_assert!(snapshot.is_empty() || receive(&mut &*cut, &mut Vec::new()).is_err());
        }
    }
}
