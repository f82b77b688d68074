//! The mark that a restore or an import has begun on this node's data and has not ended. It is a small file beside the snapshot, with
//! the reason. It must never keep a server from starting.

use std::path::Path;
use std::{fs, io};

use larder_persist::disk::Disk;
use parking_lot::Mutex;

use super::files::FolderDisk;
use crate::config::folder::{Draft, SHARED};

const REASON_BYTES_MAX: usize = 256;

/// Why the data is incomplete, if it is.
#[derive(Debug, Default)]
pub struct Incomplete {
    reason: Mutex<Option<String>>,
    writing: Mutex<()>,
}

/// Servers that share a folder have snapshot files of different names.
fn file_name(dbfilename: &str) -> String {
    format!("{dbfilename}.incomplete")
}

/// A reason as it can stand in a line of INFO.
pub fn parse(text: &[u8]) -> Option<&str> {
    let is_plain = text.iter().all(|byte| byte.is_ascii_graphic() || *byte == b' ');
    let fits = (1..=REASON_BYTES_MAX).contains(&text.len()) && text != b"none" && text != b"0";
    str::from_utf8(text).ok().filter(|_| is_plain && fits)
}

impl Incomplete {
    /// The reason, while the mark is set.
    pub fn reason(&self) -> Option<String> {
        self.reason.lock().clone()
    }

    /// Reads the file in the present folder. One that cannot be read is a mark all the same.
    pub fn load(&self, dbfilename: &str) {
        let name = file_name(dbfilename);
        *self.reason.lock() = Path::new(&name).exists().then(|| {
            let text = fs::read(&name).unwrap_or_default();
            parse(text.trim_ascii()).unwrap_or("a restore or an import").to_owned()
        });
    }

    /// Sets the mark, and returns once it is on disk.
    ///
    /// # Errors
    /// The file cannot be written. The mark then holds until the server restarts.
    pub fn set(&self, reason: &str, dbfilename: &str) -> io::Result<()> {
        let _writing = self.writing.lock();
        *self.reason.lock() = Some(reason.to_owned());
        let name = file_name(dbfilename);
        let draft = Path::new(&name).with_added_extension("new");
        Draft::write(&draft, SHARED, format!("{reason}\n").as_bytes())?
            .commit(Path::new(&name))
            .map(drop)
    }

    /// Takes the mark away. That is not synced, because the last keys may not be either.
    ///
    /// # Errors
    /// The file cannot be deleted.
    pub fn clear(&self, dbfilename: &str) -> io::Result<()> {
        let _writing = self.writing.lock();
        let name = file_name(dbfilename);
        if Path::new(&name).exists() {
            FolderDisk::at(Path::new(".")).remove(&name)?;
        }
        *self.reason.lock() = None;
        Ok(())
    }
}
