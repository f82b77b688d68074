//! The snapshots of a backup: their checksums, and the keys and functions in them. It must never know servers.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};

use larder_base::DatabaseSet;
use larder_cluster::SlotSet;
use larder_persist::aof::halves;
use larder_persist::rdb::{Entry, Item, Reader};
use larder_store::{DbIndex, Thresholds};
use sha2::{Digest, Sha256};

use super::place::Place;
use crate::operation::Failure;

pub const BUFFER_BYTES: usize = 256 << 10;

/// An RDB file, and the slots whose keys count in it.
pub struct Snapshot {
    pub file: Place,
    pub slots: SlotSet,
    /// The unsharded databases of its cluster.
    pub unsharded: DatabaseSet,
    /// A plain RDB file has none.
    pub checksum: Option<Checksum>,
}

/// The size of a file, and its SHA-256 checksum in hexadecimal.
#[derive(Clone, PartialEq, Eq)]
pub struct Checksum {
    pub bytes: u64,
    pub sha256: String,
}

/// What a snapshot holds.
pub enum Content {
    Key(Entry),
    /// The source of a library of functions.
    Library(Vec<u8>),
    /// The encoded search indexes of a server outside a cluster.
    Indexes(Vec<u8>),
    /// The name of a module whose data is left out.
    Module(String),
    /// The file says that it is the base of an AOF.
    AofBase,
}

/// Why a file was not read to its end.
enum Stop {
    Unreadable(String),
    Visitor(Failure),
}

impl Snapshot {
    /// Reads the file as a stream. Its checksums are verified at the end, after `take` has seen all of it.
    pub fn visit(&self, take: impl FnMut(Content) -> Result<(), Failure>) -> Result<(), Failure> {
        let (file, count) = (&self.file, AtomicU64::new(0));
        let mut source = Summed::new(file.open().map_err(|it| file.failure("read", &it))?, &count);
        let unreadable =
            match self.decode(BufReader::with_capacity(BUFFER_BYTES, &mut source), take) {
                Ok(()) => None,
                Err(Stop::Unreadable(reason)) => Some(reason),
                Err(Stop::Visitor(failure)) => return Err(failure),
            };
        if self.checksum.is_some() && source.failure.is_none() {
            // The checksum tells damage from a format that we cannot read. `source` keeps any error.
            let _ = io::copy(&mut source, &mut io::sink());
        }
        if let Some(error) = &source.failure {
            return Err(file.failure("read", error));
        }
        if self.checksum.as_ref().is_some_and(|expected| *expected != source.checksum()) {
            let problem =
                format!("{file} is damaged: its size or checksum is not the recorded one.");
            return Err(Failure::new(problem).advise("Check the storage, and use another backup."));
        }
        unreadable.map_or(Ok(()), |reason| Err(Failure::new(format!("{file}: {reason}."))))
    }

    fn decode(
        &self,
        source: impl BufRead,
        mut take: impl FnMut(Content) -> Result<(), Failure>,
    ) -> Result<(), Stop> {
        fn unreadable(error: impl ToString) -> Stop {
            Stop::Unreadable(error.to_string())
        }
        let mut reader = Reader::new(source, &Thresholds::default()).map_err(unreadable)?;
        let (mut slots, mut is_region) = (self.slots.clone(), false);
        while let Some(item) = reader.next_item().map_err(unreadable)? {
            let content = match item {
                Item::Aux(name, value) if halves::marks_base(&name, &value) => Content::AofBase,
                Item::Aux(name, value) if name == larder_search::RDB_FIELD.as_bytes() => {
                    Content::Indexes(value)
                }
                Item::Aux(name, _) => {
                    is_region |= name == larder_regions::Settings::NOTE.as_bytes();
                    continue;
                }
                // A region keeps its stamps there. Restored keys are new writes, and get new ones.
                Item::Entry(entry) if is_region && entry.db == u64::from(DbIndex::SHADOW.0) => {
                    continue;
                }
                Item::Entry(entry)
                    if slots.contains(self.unsharded.routing_slot(entry.db, &entry.key)) =>
                {
                    Content::Key(entry)
                }
                Item::Function(source) => Content::Library(source),
                Item::ModuleAux(name) => Content::Module(name),
                Item::SlotImport { ranges, .. } => {
                    // An unfinished import is a partial copy of another shard's keys.
                    let slot = |number| u16::try_from(number).unwrap_or(u16::MAX).min(16_383);
                    for (first, last) in ranges {
                        slots = slots.difference(&SlotSet::of_range(slot(first)..=slot(last)));
                    }
                    continue;
                }
                _ => continue,
            };
            take(content).map_err(Stop::Visitor)?;
        }
        match halves::commands_follow(reader.into_source().map_err(unreadable)?)
            .map_err(unreadable)?
        {
            true => Err(unreadable(format!("{}. {}", halves::COMMANDS_FOLLOW, halves::CURE))),
            false => Ok(()),
        }
    }
}

/// A reader or a writer that keeps the checksum of what has passed it.
pub struct Summed<'a, T> {
    pub inner: T,
    sum: Sha256,
    /// The number of bytes, where another thread can see it.
    count: &'a AtomicU64,
    /// The error of a read. A decoder would turn it into text, without its cure.
    failure: Option<io::Error>,
}

impl<'a, T> Summed<'a, T> {
    pub fn new(inner: T, count: &'a AtomicU64) -> Summed<'a, T> {
        count.store(0, Ordering::Relaxed);
        Summed { inner, sum: Sha256::new(), count, failure: None }
    }

    pub fn checksum(&self) -> Checksum {
        Checksum {
            bytes: self.count.load(Ordering::Relaxed),
            sha256: hex::encode(self.sum.clone().finalize()),
        }
    }

    fn add(&mut self, bytes: &[u8], count: usize) -> usize {
        self.sum.update(bytes.get(..count).unwrap_or(bytes));
        self.count.fetch_add(count as u64, Ordering::Relaxed);
        count
    }
}

impl<T: Read> Read for Summed<'_, T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.inner.read(buffer) {
            Ok(count) => Ok(self.add(buffer, count)),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(error),
            Err(error) => Err(self.failure.insert(error).kind().into()),
        }
    }
}

impl<T: Write> Write for Summed<'_, T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.inner.write(bytes).map(|count| self.add(bytes, count))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
