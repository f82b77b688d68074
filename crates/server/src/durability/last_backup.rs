//! When the last backup of this node's cluster was taken, as `larder cluster backup` has reported it. The time is kept in a small
//! file beside the snapshot. It must never keep a server from starting.

use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};
use std::{fs, io};

use larder_base::number;
use larder_persist::disk::Disk;
use parking_lot::Mutex;

use super::files::FolderDisk;
use crate::config::folder::{Draft, SHARED};
use crate::system::log::warning;

/// The time of the last backup.
#[derive(Debug, Default)]
pub struct LastBackup {
    /// Seconds since 1970, or 0 if no backup is known.
    at_s: AtomicI64,
    writing: Mutex<()>,
}

/// Servers that share a folder have snapshot files of different names.
fn file_name(dbfilename: &str) -> String {
    format!("{dbfilename}.last-backup")
}

impl LastBackup {
    /// Seconds since 1970.
    pub fn time(&self) -> Option<i64> {
        Some(self.at_s.load(Ordering::Relaxed)).filter(|at_s| *at_s > 0)
    }

    /// Reads the file in the present folder, if there is one.
    pub fn load(&self, dbfilename: &str) {
        let name = file_name(dbfilename);
        match fs::read(&name).map(|text| number::parse_i64(text.trim_ascii())) {
            Ok(Some(at_s)) => self.at_s.store(at_s, Ordering::Relaxed),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            _ => warning(&format!("Can't read {name}. The next backup replaces it.")),
        }
    }

    /// Sets the time. The file is not synced, so that no client waits for the disk: after a power failure the backup can only
    /// seem older than it is.
    ///
    /// # Errors
    /// The file cannot be written. The time then holds until the server restarts.
    pub fn record(&self, at_s: i64, dbfilename: &str) -> io::Result<()> {
        let _writing = self.writing.lock();
        self.at_s.store(at_s, Ordering::Relaxed);
        let name = file_name(dbfilename);
        let draft = Path::new(&name).with_added_extension("new");
        Draft::write(&draft, SHARED, format!("{at_s}\n").as_bytes())?
            .rename(Path::new(&name))
            .map(drop)
    }

    /// Forgets the time, because the node leaves the cluster that was backed up.
    pub fn forget(&self, dbfilename: &str) {
        let _writing = self.writing.lock();
        let name = file_name(dbfilename);
        if self.at_s.swap(0, Ordering::Relaxed) != 0
            && let Err(error) = FolderDisk::at(Path::new(".")).remove(&name)
        {
            warning(&format!("Can't delete {name}: {error}"));
        }
    }
}
