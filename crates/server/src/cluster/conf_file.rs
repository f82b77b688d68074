//! nodes.conf on disk: read at the start, replaced as a whole, and locked, so that no second process takes the same part in a
//! cluster. It knows nothing of what the text says.
//!
//! A change that must outlive the process but not a power cut is written over a second file, `nodes.conf.newest`, which takes a
//! fortieth of the time that a replacement does: moving a slot is several such changes. It counts as long as nodes.conf is the
//! one that it was written behind.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use larder_cluster::membership::Lasting;
use larder_persist::crc64::Crc64;

use crate::config::folder::{Draft, SHARED, sync_parent};

/// The extension that the second file adds to the name.
const NEWEST: &str = "newest";

/// The locked nodes.conf of this process.
pub struct ConfFile {
    path: PathBuf,
    /// Holds the lock of the present file.
    locked: File,
    /// The checksum of what that file says.
    sum: u64,
    newest: Option<File>,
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
        let sum = sum_of(&text);
        let mut conf = ConfFile { path, locked: file, sum, newest: None };
        let newest = newer_text(&conf.path, sum);
        conf.newest = OpenOptions::new().write(true).open(conf.newest_path()).ok();
        let text = newest.or_else(|| (!text.is_empty()).then_some(text));
        Ok((conf, text))
    }

    /// The text that [`ConfFile::open`] would return, without taking the lock. `None` if the file cannot be read.
    pub fn peek(path: &Path) -> Option<String> {
        let text = std::fs::read_to_string(path).ok()?;
        Some(newer_text(path, sum_of(&text)).unwrap_or(text))
    }

    /// Puts another text in its place.
    ///
    /// # Errors
    /// The system's; the old text stays then.
    pub fn replace(&mut self, text: &str, lasting: Lasting) -> io::Result<()> {
        if lasting == Lasting::Process {
            return self.write_newest(text);
        }
        let beside = self.beside(&format!(".tmp-{}", std::process::id()));
        self.write(&beside, text, lasting == Lasting::PowerCut)
    }

    /// Removes the second file. The caller has just replaced nodes.conf, so the second file is out of date.
    pub fn remove_newest(&mut self) {
        if self.newest.take().is_some() {
            // If it stays it is ignored.
            let _ = std::fs::remove_file(self.newest_path());
        }
    }

    fn beside(&self, ending: &str) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(ending);
        PathBuf::from(name)
    }

    fn newest_path(&self) -> PathBuf {
        self.path.with_added_extension(NEWEST)
    }

    fn write_newest(&mut self, text: &str) -> io::Result<()> {
        if self.newest.is_none() {
            let path = self.newest_path();
            let mut options = OpenOptions::new();
            self.newest = Some(options.write(true).create(true).truncate(false).open(path)?);
        }
        let Some(file) = &self.newest else { return Ok(()) };
        let (before, own, length) = (self.sum, sum_of(text), text.len());
        // What a longer text has left behind this one is not read.
        file.write_all_at(format!("{before:016x} {own:016x} {length}\n{text}").as_bytes(), 0)
    }

    fn write(&mut self, beside: &Path, text: &str, synced: bool) -> io::Result<()> {
        let draft = Draft::write(beside, SHARED, text.as_bytes())?;
        if synced {
            draft.file().sync_all()?;
        }
        // It is locked before it gets its name, so that no other process finds it unlocked.
        draft.file().lock()?;
        self.locked = draft.rename(&self.path)?;
        self.sum = sum_of(text);
        if let Some(newest) = &self.newest {
            // Should the file ever say again what it said before, this is not behind it.
            newest.write_all_at(b"-", 0)?;
        }
        if synced { sync_parent(&self.path) } else { Ok(()) }
    }
}

/// The text of the second file, if that is newer than the nodes.conf with this checksum.
fn newer_text(path: &Path, sum: u64) -> Option<String> {
    let newest = std::fs::read_to_string(path.with_added_extension(NEWEST)).ok()?;
    behind(sum, &newest).map(str::to_owned)
}

fn sum_of(text: &str) -> u64 {
    Crc64::of(text.as_bytes())
}

/// What the second file says, if it is whole and was written behind the text with this checksum.
fn behind(sum: u64, newest: &str) -> Option<&str> {
    let (head, rest) = newest.split_once('\n')?;
    let mut words = head.split(' ');
    let mut hex = || u64::from_str_radix(words.next()?, 16).ok();
    let (before, own) = (hex()?, hex()?);
    let text = rest.get(..words.next()?.parse().ok()?)?;
    (before == sum && own == sum_of(text)).then_some(text)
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
                file.replace(text, Lasting::PowerCut).unwrap();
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
            file.replace("whole\n", Lasting::File).unwrap();
            file.replace("a longer one\n", Lasting::Process).unwrap();
            file.replace("newest\n", Lasting::Process).unwrap();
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
                file.replace(text, Lasting::File).unwrap();
            }
            drop(file);
            assert_eq!(read(&path).as_deref(), Some("whole\n"));
        });
    }
}
