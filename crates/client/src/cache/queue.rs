//! The durable log of writes that the database has yet to get: files of records, synced before a write is
//! acknowledged. Knows no cache and no types.
//!
//! A record is its length (4 bytes), a checksum (8), its number (8) and its bytes. Numbers rise by one. A file is named
//! after its first number.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use larder_base::KeyHasher;

/// A new file begins beyond this length.
const FILE_BYTES: u64 = 16 << 20;
const HEAD: usize = 20;
/// The number up to which everything is applied, twice, in turn: one is always whole.
const POSITION: &str = "applied";

/// A record and its number.
pub type Record = (u64, Vec<u8>);

/// Where writes wait durably. Called from a thread of its own, so it may block.
///
/// [`FileLog`] is the usual one; a message broker can stand in for it.
pub trait DurableLog: Send + 'static {
    /// Records that were appended and not forgotten, in their order, and the highest number that was ever appended.
    /// Numbers go on from there, since what has one up to a forgotten one counts as done.
    fn recover(&mut self) -> io::Result<(Vec<Record>, u64)>;
    /// Appends records; once this returns they survive a crash. An error of the kind `WouldBlock` says that the log is
    /// full until records are forgotten: the writes are tried again.
    fn append(&mut self, records: &[Record]) -> io::Result<()>;
    /// Records up to this number are done. It does not matter if a crash undoes that: they are applied again.
    fn forget(&mut self, through: u64) -> io::Result<()>;
}

/// A log in a folder of the local disk.
#[derive(Debug)]
pub struct FileLog {
    folder: PathBuf,
    /// Held for the sake of its lock.
    position: File,
    applied: u64,
    /// First numbers of the files, the last one being written.
    files: Vec<u64>,
    open: Option<File>,
    written: u64,
}

impl FileLog {
    /// Opens the log in `folder`, which is made if need be. One process at a time may have it open.
    pub fn open(folder: impl Into<PathBuf>) -> io::Result<Self> {
        let folder = folder.into();
        fs::create_dir_all(&folder)?;
        let path = folder.join(POSITION);
        let mut position =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path)?;
        position.try_lock().map_err(|_| {
            io::Error::new(
                io::ErrorKind::WouldBlock,
                format!("{} is in use by another process", folder.display()),
            )
        })?;
        let mut slots = Vec::new();
        position.read_to_end(&mut slots)?;
        let applied = slots.chunks_exact(16).filter_map(|slot| {
            let (number, sum) = slot.split_at_checked(8)?;
            (checksum(number).to_be_bytes() == sum).then(|| word(number))?
        });
        let applied = applied.max().unwrap_or(0);
        let mut files = Vec::new();
        for entry in fs::read_dir(&folder)? {
            let name = entry?.file_name();
            let number = name.to_str().and_then(|name| name.strip_suffix(".log"));
            files.extend(number.and_then(|number| u64::from_str_radix(number, 16).ok()));
        }
        files.sort_unstable();
        Ok(Self { folder, position, applied, files, open: None, written: 0 })
    }

    fn path(&self, first: u64) -> PathBuf {
        self.folder.join(format!("{first:016x}.log"))
    }

    /// Opens the file that gets the next records, and makes its name durable.
    fn begin(&mut self, first: u64) -> io::Result<()> {
        self.open = Some(OpenOptions::new().create(true).append(true).open(self.path(first))?);
        self.written = 0;
        if self.files.last() != Some(&first) {
            self.files.push(first);
        }
        const EBADF: i32 = 9;
        match File::open(&self.folder)?.sync_all() {
            // Some file systems cannot sync a folder, and say so by EINVAL or EBADF. The disk has not failed.
            Err(error)
                if error.kind() == io::ErrorKind::InvalidInput
                    || error.raw_os_error() == Some(EBADF) =>
            {
                Ok(())
            }
            synced => synced,
        }
    }
}

impl DurableLog for FileLog {
    fn recover(&mut self) -> io::Result<(Vec<Record>, u64)> {
        let mut records = Vec::new();
        for (at, first) in self.files.iter().enumerate() {
            let path = self.path(*first);
            let bytes = fs::read(&path)?;
            let (mut found, good) = parse(&bytes);
            if good < bytes.len() {
                if at + 1 < self.files.len() {
                    return Err(damaged(&path, good));
                }
                // The end of the last file was never acknowledged: the crash came before the sync.
                let file = OpenOptions::new().write(true).open(&path)?;
                file.set_len(u64::try_from(good).unwrap_or(u64::MAX))?;
                file.sync_all()?;
            }
            records.append(&mut found);
        }
        let last = records.last().map_or(0, |(number, _)| *number).max(self.applied);
        records.retain(|(number, _)| *number > self.applied);
        Ok((records, last))
    }

    fn append(&mut self, records: &[Record]) -> io::Result<()> {
        let Some((first, _)) = records.first() else { return Ok(()) };
        if self.open.is_none() || self.written > FILE_BYTES {
            self.begin(*first)?;
        }
        let mut bytes = Vec::new();
        for (number, record) in records {
            let body = [&number.to_be_bytes()[..], record].concat();
            let len = u32::try_from(record.len())
                .map_err(|_| io::Error::other("a record beyond 4 GiB"))?;
            bytes.extend_from_slice(&len.to_be_bytes());
            bytes.extend_from_slice(&checksum(&body).to_be_bytes());
            bytes.extend_from_slice(&body);
        }
        let Some(file) = &mut self.open else { return Err(io::Error::other("no file is open")) };
        let done = file.write_all(&bytes).and_then(|()| file.sync_data());
        if done.is_err() {
            // What of it is on disk is unknown. A repeated append must not stand behind half a record.
            let keep = file.set_len(self.written).and_then(|()| file.sync_all());
            if keep.is_err() {
                self.open = None;
            }
            return done;
        }
        self.written += u64::try_from(bytes.len()).unwrap_or(0);
        Ok(())
    }

    fn forget(&mut self, through: u64) -> io::Result<()> {
        if through <= self.applied {
            return Ok(());
        }
        self.applied = through;
        let number = through.to_be_bytes();
        let slot = [number, checksum(&number).to_be_bytes()].concat();
        self.position.seek(SeekFrom::Start((through % 2) * 16))?;
        self.position.write_all(&slot)?;
        // A file is done when the next one begins at or below what follows.
        while let [first, next, ..] = self.files.as_slice()
            && next.saturating_sub(1) <= through
        {
            fs::remove_file(self.path(*first))?;
            self.files.remove(0);
        }
        Ok(())
    }
}

/// The whole records at the beginning of a file, and where they end.
fn parse(bytes: &[u8]) -> (Vec<Record>, usize) {
    let (mut records, mut at) = (Vec::new(), 0);
    while let Some(head) = bytes.get(at..at + HEAD) {
        let (len, rest) = head.split_at(4);
        let len = len.iter().fold(0_usize, |sum, byte| sum << 8 | usize::from(*byte));
        let Some(body) = bytes.get(at + 12..(at + HEAD).saturating_add(len)) else { break };
        if rest.get(..8) != Some(&checksum(body).to_be_bytes()[..]) {
            break;
        }
        let (number, record) = body.split_at(8);
        records.extend(word(number).map(|number| (number, record.to_vec())));
        at += HEAD + len;
    }
    (records, at)
}

fn word(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}

fn checksum(bytes: &[u8]) -> u64 {
    KeyHasher::new(0x006c_6172_6465_7200, 0x0071_7565_7565_0000).hash(bytes)
}

fn damaged(path: &Path, at: usize) -> io::Error {
    let text = format!(
        "{} is damaged at byte {at}; the files behind it hold newer writes",
        path.display()
    );
    io::Error::new(io::ErrorKind::InvalidData, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(name: &str) -> PathBuf {
        let folder =
            std::env::temp_dir().join(format!("larder-client-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&folder);
        folder
    }

    fn record(number: u64) -> Record {
        (number, format!("record {number}").into_bytes())
    }

    #[test]
    fn what_was_appended_comes_back() {
        let folder = folder("log");
        let mut log = FileLog::open(&folder).unwrap();
        assert_eq!(log.recover().unwrap(), (vec![], 0));
        log.append(&[record(1), record(2)]).unwrap();
        log.append(&[record(3)]).unwrap();
        log.forget(1).unwrap();
        assert!(FileLog::open(&folder).unwrap_err().to_string().contains("in use"));
        drop(log);
        let mut log = FileLog::open(&folder).unwrap();
        assert_eq!(log.recover().unwrap(), (vec![record(2), record(3)], 3));
        log.append(&[record(4)]).unwrap();
        log.forget(3).unwrap();
        assert_eq!(log.files, [4], "the first file is done");
        drop(log);
        let mut log = FileLog::open(&folder).unwrap();
        assert_eq!(log.recover().unwrap(), (vec![record(4)], 4));
        log.forget(4).unwrap();
        drop(log);
        let mut log = FileLog::open(&folder).unwrap();
        assert_eq!(log.recover().unwrap(), (vec![], 4), "the next number is a new one");
        fs::remove_dir_all(folder).unwrap();
    }

    #[test]
    fn a_torn_end_is_cut_and_damage_before_it_refused() {
        let folder = folder("torn");
        let mut log = FileLog::open(&folder).unwrap();
        log.append(&[record(1), record(2)]).unwrap();
        let path = log.path(1);
        drop(log);
        let whole = fs::read(&path).unwrap();
        for len in 0..whole.len() {
            fs::write(&path, &whole[..len]).unwrap();
            let (found, _) = FileLog::open(&folder).unwrap().recover().unwrap();
            assert_eq!(found.len(), usize::from(len >= whole.len() / 2), "cut at {len}");
        }
        fs::write(&path, &whole).unwrap();
        let mut log = FileLog::open(&folder).unwrap();
        log.recover().unwrap();
        log.append(&[record(3)]).unwrap();
        drop(log);
        fs::write(&path, &whole[..whole.len() - 1]).unwrap();
        let error = FileLog::open(&folder).unwrap().recover().unwrap_err().to_string();
        assert!(error.contains("damaged at byte"), "{error}");
        fs::remove_dir_all(folder).unwrap();
    }
}
