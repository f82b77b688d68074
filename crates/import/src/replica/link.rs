//! The connection on which a shard sends its snapshot and then its writes. It must never know what a write means.
//!
//! It always acknowledges offset 0. So it never satisfies a client's WAIT, and FAILOVER never chooses it.

use std::ops::Range;
use std::time::{Duration, Instant};

use larder_admin::{Address, Cause};

use crate::side::Endpoint;
use crate::stop::{Result, Stop};
use crate::wire::{Head, Wire};
use crate::worker::Status;

const ACK_PERIOD: Duration = Duration::from_millis(500);
const MARK_BYTES: usize = 40;
/// An argument of this length is kept even in a command that is too large, because it may be a key.
const SHORT_BYTES: usize = 256;
/// A batch holds at most so many times its usual bytes.
const EXCESS: usize = 64;

pub struct Link {
    pub wire: Wire,
    history: String,
    /// The end of the last whole command that was read.
    pub offset: u64,
    /// The random bytes that follow the snapshot, if its length was not announced.
    mark: Vec<u8>,
    acknowledged: Option<Instant>,
}

/// Commands of the stream, in one buffer.
#[derive(Default)]
pub struct Batch {
    bytes: Vec<u8>,
    /// `None`: the argument was too long to keep.
    arguments: Vec<Option<Range<usize>>>,
    commands: Vec<Extent>,
}

struct Extent {
    arguments: Range<usize>,
    offset: u64,
}

/// A command, and the offset of its end.
pub struct Received<'a> {
    /// An argument that was not kept is [`LEFT_OUT`].
    pub words: Vec<&'a [u8]>,
    pub is_whole: bool,
    pub offset: u64,
}

/// Stands for an argument that was too long to keep.
pub const LEFT_OUT: &[u8] = b"larder-import: an argument that was left out";

impl Link {
    /// Asks for a snapshot, and waits until it begins.
    pub fn open(endpoint: &Endpoint, address: &Address, status: &Status) -> Result<Link> {
        let mut link = Link::request(endpoint, address, "?", "-1")?;
        let line = link.next_line(status)?;
        let ["+FULLRESYNC", history, offset] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(Stop::NoStream(format!("{address} gave an unexpected reply to PSYNC")));
        };
        link.offset = offset.parse().map_err(|_| link.wire.unexpected("PSYNC gave no offset"))?;
        history.clone_into(&mut link.history);
        if let Some(mark) = link.next_line(status)?.strip_prefix("$EOF:") {
            link.mark = mark.as_bytes().to_vec();
        }
        Ok(link)
    }

    /// Replaces a lost connection with one that goes on at the same offset. Fails if the node no longer has those writes.
    pub fn resume(&mut self, endpoint: &Endpoint, status: &Status) -> Result<()> {
        let address = self.wire.connection.address().clone();
        let mut link =
            Link::request(endpoint, &address, &self.history, &(self.offset + 1).to_string())?;
        match link.next_line(status)?.split(' ').collect::<Vec<_>>()[..] {
            ["+CONTINUE", history] if history == self.history => {}
            _ => {
                return Err(Stop::Gap(format!(
                    "The link to {address} broke, and writes are missing"
                )));
            }
        }
        (self.wire, self.acknowledged) = (link.wire, None);
        Ok(())
    }

    fn request(
        endpoint: &Endpoint,
        address: &Address,
        history: &str,
        offset: &str,
    ) -> Result<Link> {
        let mut connection = endpoint.open(address)?;
        // Valkey sends the TTLs of hash fields only to a replica that announces this version. Redis refuses that option.
        connection.pipeline(&[
            vec!["REPLCONF", "capa", "eof", "capa", "psync2"],
            vec!["REPLCONF", "version", "9.0.0"],
        ])?;
        connection.send(&["PSYNC", history, offset])?;
        Ok(Link {
            wire: Wire::new(connection),
            history: String::new(),
            offset: 0,
            mark: Vec::new(),
            acknowledged: None,
        })
    }

    /// A node sends empty lines while it prepares the snapshot.
    fn next_line(&mut self, status: &Status) -> Result<String> {
        loop {
            status.check()?;
            let line = String::from_utf8_lossy(self.wire.line()?.0).into_owned();
            if let Some(text) = line.strip_prefix('-') {
                return Err(
                    match self.wire.connection.error(Cause::Reply(text.to_owned())).into() {
                        Stop::Failed(failure) => Stop::NoStream(failure.problem),
                        other => other,
                    },
                );
            }
            if !line.is_empty() {
                return Ok(line);
            }
        }
    }

    /// Reads what follows the snapshot.
    pub fn end_snapshot(&mut self) -> Result<()> {
        let mut found = Vec::new();
        self.wire.append(self.mark.len().min(MARK_BYTES), &mut found)?;
        if found == self.mark {
            Ok(())
        } else {
            Err(self.wire.unexpected("the snapshot lacks its end mark"))
        }
    }

    /// Fills the batch with the commands that have arrived, up to about `bytes_max`. After an error, the batch holds the whole
    /// commands before it.
    pub fn read(
        &mut self,
        batch: &mut Batch,
        mut patience: Duration,
        bytes_max: usize,
    ) -> Result<()> {
        batch.bytes.clear();
        batch.arguments.clear();
        batch.commands.clear();
        if self.acknowledged.is_none_or(|time| time.elapsed() >= ACK_PERIOD) {
            self.wire.connection.send(&["REPLCONF", "ACK", "0"])?;
            self.acknowledged = Some(Instant::now());
        }
        while batch.weight() < bytes_max
            && self.wire.connection.has_input(std::mem::take(&mut patience))?
        {
            let first = batch.arguments.len();
            self.offset += self.read_command(batch, bytes_max)?;
            batch
                .commands
                .push(Extent { arguments: first..batch.arguments.len(), offset: self.offset });
        }
        Ok(())
    }

    /// Returns the bytes that the command took in the stream.
    fn read_command(&mut self, batch: &mut Batch, bytes_max: usize) -> Result<u64> {
        let (Head::Array(count), mut taken) = self.wire.sized_head()? else {
            return Err(Stop::NoStream(
                "The replication stream holds something that is no command".to_owned(),
            ));
        };
        for _ in 0..count {
            let (Head::Bulk(len), head_bytes) = self.wire.sized_head()? else {
                return Err(Stop::NoStream(
                    "A command in the replication stream is malformed".to_owned(),
                ));
            };
            let start = batch.bytes.len();
            if batch.weight() > EXCESS * bytes_max {
                return Err(Stop::NoStream(
                    "A command in the replication stream is too large".to_owned(),
                ));
            } else if len <= SHORT_BYTES || start.saturating_add(len) <= EXCESS / 8 * bytes_max {
                self.wire.append(len, &mut batch.bytes)?;
                batch.arguments.push(Some(start..start + len));
            } else {
                self.wire.skip(len)?;
                batch.arguments.push(None);
            }
            self.wire.end_bulk()?;
            taken += head_bytes + len + 2;
        }
        Ok(taken as u64)
    }
}

impl Batch {
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub fn commands(&self) -> impl Iterator<Item = Received<'_>> {
        self.commands.iter().map(|extent| {
            let arguments = self.arguments.get(extent.arguments.clone()).unwrap_or_default();
            let word = |range: &Option<Range<usize>>| {
                range.clone().and_then(|it| self.bytes.get(it)).unwrap_or(LEFT_OUT)
            };
            Received {
                words: arguments.iter().map(word).collect(),
                is_whole: arguments.iter().all(Option::is_some),
                offset: extent.offset,
            }
        })
    }

    fn weight(&self) -> usize {
        self.bytes.len() + size_of_val(self.arguments.as_slice())
    }
}
