//! nodes.conf on disk: read at the start, replaced as a whole, and locked, so that no second process takes the same part in a
//! cluster. It knows nothing of what the text says.
//!
//! A second file, `nodes.conf.newest`, takes the changes for which a replacement would be too slow. It holds a chain of texts, each with
//! the checksum of its predecessor, and counts as long as nodes.conf is the first text's predecessor.
//!
//! - A change that must outlive the process but not a power cut overwrites the end of the chain. That takes a fortieth of the time of a
//!   replacement, and moving a slot is several such changes.
//! - On a slow disk, a change that must outlive a power cut extends the chain. That takes one sync instead of two, and a failover waits for
//!   several such changes in a row. A change that nothing waits for is not synced at first, because the next vote would wait behind it.
//! - A full disk has no room for a replacement. The file is therefore filled with zeros in advance, and the chain overwrites them. That
//!   lets the node vote, which may be what its shard needs for a failover.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use larder_cluster::membership::Lasting;
use larder_persist::crc64::Crc64;
use larder_persist::disk::is_disk_full;

use crate::config::folder::{Draft, SHARED, sync_parent};
use crate::system::clock::Instant;

/// The extension that the second file adds to the name.
const NEWEST: &str = "newest";
/// A sync of this length makes the disk slow.
const SLOW_SYNC: Duration = Duration::from_millis(400);
/// A longer chain is ended by a replacement, however slow the disk is.
const CHAIN_BYTES_MAX: u64 = 4 << 20;

/// The room that the second file keeps for a full disk. It takes some hundred texts of a small cluster.
const RESERVED_BYTES: u64 = 256 << 10;

/// The locked nodes.conf of this process.
pub struct ConfFile {
    path: PathBuf,
    /// Holds the lock of the present file.
    locked: File,
    newest: Option<File>,
    /// The part of the second file that must not be overwritten.
    chain: Chain,
    /// How much of the second file may hold texts.
    used_bytes: u64,
    anchor: Anchor,
    is_slow: bool,
    /// The last replacement has found the disk full.
    is_full: bool,
    /// The text behind the chain is yet to be synced.
    has_deferred: bool,
}

/// What is known about nodes.conf, at which the chain begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Anchor {
    /// It and the names of both files are synced, so a synced chain survives a power cut.
    Synced,
    Unsynced,
    /// A failure may or may not have ended the chain, so the next save must be a replacement.
    Unknown,
}

/// The end of a chain of texts.
#[derive(Clone, Copy)]
struct Chain {
    bytes: u64,
    /// The checksum of the last text, which is that of nodes.conf if the chain is empty.
    sum: u64,
}

impl ConfFile {
    /// Opens the file, or creates it. Its text, if there was one.
    ///
    /// # Errors
    /// What to tell the operator.
    pub fn open(path: PathBuf) -> Result<(ConfFile, Option<String>), String> {
        let shown = path.display().to_string();
        let opened =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path);
        let mut file = opened
            .map_err(|error| format!("Can't open {shown} in order to acquire a lock: {error}"))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(format!(
                    "Sorry, the cluster configuration file {shown} is already used by a different node. Please make sure \
                     that different nodes use different cluster configuration files."
                ));
            }
            Err(TryLockError::Error(error)) => {
                return Err(format!("Impossible to lock {shown}: {error}"));
            }
        }
        let mut text = String::new();
        file.read_to_string(&mut text).map_err(|error| format!("Can't read {shown}: {error}"))?;
        let (chain, newer) = newer_text(&path, &text);
        let newest = OpenOptions::new().write(true).open(path.with_added_extension(NEWEST)).ok();
        let used_bytes = newest.as_ref().and_then(|it| it.metadata().ok()).map_or(0, |it| it.len());
        let conf = ConfFile {
            path,
            locked: file,
            newest,
            chain,
            used_bytes,
            anchor: Anchor::Unsynced,
            is_slow: false,
            is_full: false,
            has_deferred: false,
        };
        Ok((conf, newer.or_else(|| (!text.is_empty()).then_some(text))))
    }

    /// The text that [`ConfFile::open`] would return, without taking the lock. `None` if the file cannot be read.
    pub fn peek(path: &Path) -> Option<String> {
        let text = std::fs::read_to_string(path).ok()?;
        Some(newer_text(path, &text).1.unwrap_or(text))
    }

    /// Notes that the disk has been slow for other files.
    pub fn expect_slow_sync(&mut self) {
        self.is_slow = true;
    }

    /// Whether nodes.conf lacks a text that is to outlive a power cut. [`ConfFile::replace`] gives it that.
    pub fn is_behind(&self) -> bool {
        self.chain.bytes > 0 || self.has_deferred
    }

    /// Whether the disk had no room for the last replacement.
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    fn may_extend(&self) -> bool {
        self.is_slow && self.anchor == Anchor::Synced && self.chain.bytes < CHAIN_BYTES_MAX
    }

    /// Like [`ConfFile::save`], for a text that nothing waits for. A slow disk syncs it only with a later one.
    ///
    /// # Errors
    /// The same.
    pub fn save_in_time(&mut self, text: &str, lasting: Lasting) -> io::Result<()> {
        if !self.may_extend() {
            return self.save(text, lasting);
        }
        self.has_deferred = true;
        self.write_newest(text).map(drop)
    }

    /// Saves a text in the quickest way that makes it last as demanded.
    ///
    /// # Errors
    /// The system's. A start then finds this text or the one before.
    pub fn save(&mut self, text: &str, lasting: Lasting) -> io::Result<()> {
        let result = match lasting {
            _ if self.is_behind() && self.anchor != Anchor::Synced => self.replace(text),
            Lasting::Process => self.write_newest(text).map(drop),
            Lasting::File if !self.is_behind() => self.write(text, false),
            Lasting::File | Lasting::PowerCut if self.may_extend() => self.extend_chain(text),
            Lasting::File | Lasting::PowerCut => self.replace(text),
        };
        match result {
            Err(_) if self.is_full && self.anchor != Anchor::Unknown => self.extend_chain(text),
            result => result,
        }
    }

    /// Puts a text into nodes.conf itself, and syncs it.
    ///
    /// # Errors
    /// The system's. A start then finds this text or the one before.
    pub fn replace(&mut self, text: &str) -> io::Result<()> {
        self.write(text, true)
    }

    /// Removes the second file. The caller has just replaced nodes.conf, so the second file is out of date.
    pub fn remove_newest(&mut self) {
        if self.newest.take().is_some() {
            // If it stays it is ignored.
            let _ = std::fs::remove_file(self.newest_path());
        }
    }

    fn newest_path(&self) -> PathBuf {
        self.path.with_added_extension(NEWEST)
    }

    /// The second file, which is created if necessary.
    fn newest(&mut self) -> io::Result<&File> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false);
        let file = self.newest.take().map_or_else(|| options.open(self.newest_path()), Ok)?;
        Ok(self.newest.insert(file))
    }

    /// Writes a text behind the chain, and returns the chain that includes it.
    fn write_newest(&mut self, text: &str) -> io::Result<Chain> {
        let (Chain { bytes: start, sum: before }, sum) = (self.chain, sum_of(text));
        let record = format!("{before:016x} {sum:016x} {}\n{text}", text.len());
        // What a longer text has left behind this one is not read.
        let bytes = start + record.len() as u64;
        self.used_bytes = self.used_bytes.max(bytes);
        self.newest()?.write_all_at(record.as_bytes(), start)?;
        Ok(Chain { bytes, sum })
    }

    fn extend_chain(&mut self, text: &str) -> io::Result<()> {
        if std::mem::replace(&mut self.anchor, Anchor::Unknown) == Anchor::Unsynced {
            self.locked.sync_all()?;
            sync_parent(&self.path)?;
        }
        let (chain, begun) = (self.write_newest(text)?, Instant::now());
        self.newest()?.sync_data()?;
        (self.chain, self.anchor, self.is_slow) =
            (chain, Anchor::Synced, begun.elapsed() >= SLOW_SYNC);
        Ok(())
    }

    fn write(&mut self, text: &str, synced: bool) -> io::Result<()> {
        let beside = self.path.with_added_extension(format!("tmp-{}", std::process::id()));
        let draft = self.draft(&beside, text, synced);
        self.is_full = draft.as_ref().is_err_and(is_disk_full);
        let draft = draft?;
        self.anchor = Anchor::Unknown;
        self.locked = draft.rename(&self.path)?;
        if synced {
            sync_parent(&self.path)?;
        }
        // Only now, because a power cut could have undone the renaming. It must not stay: nodes.conf may get an earlier text again.
        self.clear_newest()?;
        self.chain = Chain { bytes: 0, sum: sum_of(text) };
        self.anchor = if synced { Anchor::Synced } else { Anchor::Unsynced };
        self.has_deferred = false;
        Ok(())
    }

    fn draft<'p>(&mut self, beside: &'p Path, text: &str, synced: bool) -> io::Result<Draft<'p>> {
        let draft = Draft::write(beside, SHARED, text.as_bytes())?;
        if synced {
            let begun = Instant::now();
            draft.file().sync_all()?;
            self.is_slow = begun.elapsed() >= SLOW_SYNC;
        }
        self.newest()?;
        // It is locked before it gets its name, so that no other process finds it unlocked.
        draft.file().lock()?;
        Ok(draft)
    }

    /// Overwrites the texts of the second file with zeros, and reserves its room.
    fn clear_newest(&mut self) -> io::Result<()> {
        let zeros =
            |bytes: u64| usize::try_from(bytes).map(|len| vec![0; len]).map_err(io::Error::other);
        let used_bytes = self.used_bytes;
        let file = self.newest()?;
        let len = file.metadata()?.len();
        file.write_all_at(&zeros(used_bytes.min(len))?, 0)?;
        if len < RESERVED_BYTES {
            // The next replacement tries again.
            let _ = file.write_all_at(&zeros(RESERVED_BYTES - len)?, len);
        }
        self.used_bytes = 0;
        Ok(())
    }
}

/// The chain that follows this text of nodes.conf in the second file, and its last text.
fn newer_text(path: &Path, text: &str) -> (Chain, Option<String>) {
    let newest = std::fs::read(path.with_added_extension(NEWEST)).unwrap_or_default();
    let (mut rest, mut sum, mut last) = (newest.as_slice(), sum_of(text), None);
    while let Some((text, after)) = behind(sum, rest) {
        (rest, sum, last) = (after, sum_of(text), Some(text));
    }
    (Chain { bytes: (newest.len() - rest.len()) as u64, sum }, last.map(str::to_owned))
}

fn sum_of(text: &str) -> u64 {
    Crc64::of(text.as_bytes())
}

/// The first text of these bytes and what follows it, if it is whole and was written behind the text with this checksum.
fn behind(sum: u64, bytes: &[u8]) -> Option<(&str, &[u8])> {
    let (head, rest) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n')? + 1);
    let mut words = str::from_utf8(head).ok()?.split_whitespace();
    let mut hex = || u64::from_str_radix(words.next()?, 16).ok();
    let (before, own) = (hex()?, hex()?);
    let (text, rest) = rest.split_at_checked(words.next()?.parse().ok()?)?;
    let text = str::from_utf8(text).ok()?;
    (before == sum && own == sum_of(text)).then_some((text, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file of its own, in a folder that is removed at the end.
    fn in_folder(name: &str, check: impl FnOnce(PathBuf)) {
        let folder = std::env::temp_dir().join(format!("larder-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        check(folder.join("nodes.conf"));
        std::fs::remove_dir_all(folder).unwrap();
    }

    fn read(path: &Path) -> Option<String> {
        let text = ConfFile::open(path.to_owned()).unwrap().1;
        assert_eq!(ConfFile::peek(path).filter(|text| !text.is_empty()), text);
        text
    }

    #[test]
    fn a_second_process_is_refused_also_after_the_file_was_replaced() {
        in_folder("nodes", |path| {
            let (mut file, text) = ConfFile::open(path.clone()).unwrap();
            assert_eq!(text, None);
            for text in ["one\n", "two\n"] {
                file.save(text, Lasting::PowerCut).unwrap();
                let error = ConfFile::open(path.clone()).map(|_| ()).unwrap_err();
                assert!(error.contains("already used by a different node"), "{error}");
            }
            drop(file);
            assert_eq!(read(&path).as_deref(), Some("two\n"));
        });
    }

    #[test]
    fn the_newest_text_counts_while_it_is_whole_and_nothing_newer_came() {
        in_folder("newest", |path| {
            let (mut file, _) = ConfFile::open(path.clone()).unwrap();
            file.save("whole\n", Lasting::File).unwrap();
            file.save("a longer one\n", Lasting::Process).unwrap();
            file.save("newest\n", Lasting::Process).unwrap();
            drop(file);
            assert_eq!(read(&path).as_deref(), Some("newest\n"));

            let newest = path.with_extension("conf.newest");
            let bytes = std::fs::read(&newest).unwrap();
            let torn: Vec<u8> =
                bytes.iter().map(|byte| if *byte == b'w' { 0 } else { *byte }).collect();
            std::fs::write(&newest, torn).unwrap();
            assert_eq!(read(&path).as_deref(), Some("whole\n"));

            std::fs::write(&newest, bytes).unwrap();
            let (mut file, _) = ConfFile::open(path.clone()).unwrap();
            for text in ["later\n", "whole\n"] {
                file.save(text, Lasting::File).unwrap();
            }
            drop(file);
            assert_eq!(read(&path).as_deref(), Some("whole\n"));
        });
    }

    #[test]
    fn a_slow_disk_gets_a_chain_that_survives_a_cut_at_any_byte() {
        in_folder("chain", |path| {
            let (mut file, _) = ConfFile::open(path.clone()).unwrap();
            let newest = path.with_extension("conf.newest");
            let mut ends = Vec::new();
            for text in ["first\n", "promised\n", "accepted ä\n"] {
                file.save("a longer text that need not last\n", Lasting::Process).unwrap();
                file.expect_slow_sync();
                file.save(text, Lasting::PowerCut).unwrap();
                ends.push((file.chain.bytes, text));
            }
            assert_eq!(std::fs::read_to_string(&path).unwrap(), "first\n");
            drop(file);
            let bytes = std::fs::read(&newest).unwrap();
            assert_eq!(bytes.len() as u64, RESERVED_BYTES);
            for cut in 0..=bytes.iter().position(|byte| *byte == 0).unwrap() {
                std::fs::write(&newest, &bytes[..cut]).unwrap();
                let last = ends.iter().rfind(|(end, _)| *end <= cut as u64).unwrap().1;
                assert_eq!(read(&path).as_deref(), Some(last));
            }

            let (mut file, _) = ConfFile::open(path.clone()).unwrap();
            assert!(file.is_behind());
            file.save("caught up\n", Lasting::File).unwrap();
            assert!(file.anchor == Anchor::Synced && !file.is_behind());
            assert_eq!(std::fs::read_to_string(&path).unwrap(), "caught up\n");
            assert!(std::fs::read(&newest).unwrap().iter().all(|byte| *byte == 0));

            file.expect_slow_sync();
            file.save_in_time("suspected\n", Lasting::PowerCut).unwrap();
            assert!(file.is_behind() && file.chain.bytes == 0);
            assert_eq!(ConfFile::peek(&path).as_deref(), Some("suspected\n"));
        });
    }
}
