//! The files of a backup: the lock on their folder, their checksums, and the keys and functions in them. It must never know
//! servers.

use std::fs::{self, File, TryLockError};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use larder_base::Slot;
use larder_cluster::SlotSet;
use larder_persist::aof::halves;
use larder_persist::rdb::{Entry, Item, Reader};
use larder_store::{DbIndex, Thresholds};
use sha2::{Digest, Sha256};

const BUFFER_BYTES: usize = 256 << 10;

/// An RDB file, and the slots whose keys count in it.
pub struct Snapshot {
    pub path: PathBuf,
    pub slots: SlotSet,
}

/// What a snapshot holds.
pub enum Content {
    Key(Entry),
    /// The source of a library of functions.
    Library(Vec<u8>),
    /// The name of a module whose data is left out.
    Module(String),
    /// The file says that it is the base of an AOF.
    AofBase,
}

impl Snapshot {
    /// Opens the file. Its checksum is verified when the iterator ends.
    pub fn read(&self) -> Result<impl Iterator<Item = Result<Content, String>>, String> {
        let named = |error: &dyn std::fmt::Display| format!("{}: {error}", self.path.display());
        let file = File::open(&self.path).map_err(|error| named(&error))?;
        let source = BufReader::with_capacity(BUFFER_BYTES, file);
        let reader = Reader::new(source, &Thresholds::default()).map_err(|error| named(&error))?;
        let (mut slots, mut is_region) = (self.slots.clone(), false);
        Ok(items(reader).filter_map(move |item| match item {
            Err(error) => Some(Err(named(&error))),
            Ok(Item::Aux(name, value)) if halves::marks_base(&name, &value) => {
                Some(Ok(Content::AofBase))
            }
            Ok(Item::Aux(name, _)) => {
                is_region |= name == larder_regions::Settings::NOTE.as_bytes();
                None
            }
            // A region keeps its stamps there. Restored keys are new writes, and get new ones.
            Ok(Item::Entry(entry)) if is_region && entry.db == u64::from(DbIndex::SHADOW.0) => None,
            Ok(Item::Entry(entry)) => {
                slots.contains(Slot::of_key(&entry.key)).then_some(Ok(Content::Key(entry)))
            }
            Ok(Item::Function(source)) => Some(Ok(Content::Library(source))),
            Ok(Item::ModuleAux(name)) => Some(Ok(Content::Module(name))),
            Ok(Item::SlotImport { ranges, .. }) => {
                // An unfinished import is a partial copy of another shard's keys.
                let slot = |number| u16::try_from(number).unwrap_or(u16::MAX).min(16_383);
                for (first, last) in ranges {
                    slots = slots.difference(&SlotSet::of_range(slot(first)..=slot(last)));
                }
                None
            }
            Ok(_) => None,
        }))
    }
}

/// The items of a file. They end with an error if the file goes on with the commands of an AOF.
fn items(reader: Reader<BufReader<File>>) -> impl Iterator<Item = Result<Item, String>> {
    let mut reader = Some(reader);
    let mut next = move || -> Result<Option<Item>, Box<dyn std::error::Error>> {
        let Some(mut open) = reader.take() else { return Ok(None) };
        if let Some(item) = open.next_item()? {
            reader = Some(open);
            return Ok(Some(item));
        }
        match halves::commands_follow(open.into_source()?)? {
            true => Err(format!("{}. {}", halves::COMMANDS_FOLLOW, halves::CURE).into()),
            false => Ok(None),
        }
    };
    std::iter::from_fn(move || next().map_err(|error| error.to_string()).transpose())
}

/// The size of a file, and its SHA-256 checksum in hexadecimal.
pub fn checksum(path: &Path) -> Result<(u64, String), String> {
    let read = || -> io::Result<(u64, String)> {
        let mut source = BufReader::with_capacity(BUFFER_BYTES, File::open(path)?);
        let (mut sum, mut bytes) = (Sha256::new(), 0);
        while let part @ [_, ..] = source.fill_buf()? {
            let count = part.len();
            sum.update(part);
            source.consume(count);
            bytes += count as u64;
        }
        Ok((bytes, sum.finalize().iter().map(|byte| format!("{byte:02x}")).collect()))
    };
    read().map_err(|error| format!("{}: {error}", path.display()))
}

/// Locks a folder until the result is dropped. `try_lock` is that of [`File`] for writers, or the shared one for readers.
pub fn lock(
    folder: &Path,
    try_lock: fn(&File) -> Result<(), TryLockError>,
) -> Result<File, String> {
    let handle = File::open(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    match try_lock(&handle) {
        Err(TryLockError::WouldBlock) => {
            Err(format!("Another backup or restore is using {}", folder.display()))
        }
        // Some network file systems cannot lock a folder.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(handle),
    }
}

/// The names in a folder, sorted.
pub fn names_in(folder: &Path) -> Result<Vec<String>, String> {
    let name =
        |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
    let names: io::Result<Vec<String>> =
        fs::read_dir(folder).and_then(|entries| entries.map(name).collect());
    let mut names = names.map_err(|error| format!("{}: {error}", folder.display()))?;
    names.sort();
    Ok(names)
}
