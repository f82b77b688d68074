//! The small file by which a restarted import knows that the target's keys are its own. It also keeps two imports of the same keys
//! on this machine apart. It must never hold a position to go on from, because a restarted import copies everything again.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::hash::{Hash, Hasher};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use larder_admin::Address;
use larder_admin::operation::Failure;
use twox_hash::XxHash3_64;

use crate::selection::Selection;
use crate::side::Shape;

const GUARD_PREFIX: &str = "guard ";

/// The record of one import. It names the target's processes, so that it does not vouch for another server at that address.
pub struct Record {
    /// `Err`: why there is no file.
    file: io::Result<File>,
    path: PathBuf,
    /// The run IDs, and the name of the guard if all primaries have one.
    lines: Vec<String>,
    is_forgotten: bool,
}

impl Record {
    pub fn open(
        folder: &Path,
        addresses: [&Address; 2],
        selection: &Selection,
    ) -> Result<Record, Failure> {
        let mut hasher = XxHash3_64::new();
        (addresses, &selection.patterns, selection.only_db).hash(&mut hasher);
        let path = folder.join(format!("import-{:016x}", hasher.finish()));
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let (mut file, mut text) =
            (fs::create_dir_all(folder).and_then(|()| options.open(&path)), String::new());
        if let Ok(file) = &mut file {
            if let Err(TryLockError::WouldBlock) = file.try_lock() {
                return Err(Failure::new("The same import is already running on this machine.")
                    .advise("Let that one go on, or stop it first. Two imports would apply writes twice."));
            }
            // A damaged record vouches for nothing.
            let _ = file.read_to_string(&mut text);
        }
        Ok(Record {
            file,
            path,
            lines: text.lines().map(str::to_owned).collect(),
            is_forgotten: false,
        })
    }

    /// Whether an import that did not end has written to this target.
    pub fn knows(&self, target: &Shape) -> bool {
        target.identities().any(|id| self.lines.contains(&id))
    }

    pub fn guard(&self) -> Option<&str> {
        self.lines.iter().find_map(|line| line.strip_prefix(GUARD_PREFIX))
    }

    pub fn warning(&self) -> Option<String> {
        let error = self.file.as_ref().err()?;
        Some(format!(
            "{} cannot be written ({error}), so a restart of this import needs --replace. XDG_STATE_HOME names another folder.",
            self.path.display()
        ))
    }

    pub fn remember(&mut self, target: &Shape, guard: Option<&str>) {
        if self.is_forgotten {
            return;
        }
        let guard = guard.map(|name| format!("{GUARD_PREFIX}{name}"));
        let lines: Vec<String> = guard.into_iter().chain(target.identities()).collect();
        if let Ok(file) = &self.file
            && lines != self.lines
        {
            let text = lines.join("\n");
            // Without the record a restart is refused, with the cure.
            let _ = file
                .write_all_at(text.as_bytes(), 0)
                .and_then(|()| file.set_len(text.len() as u64))
                .and_then(|()| file.sync_all());
        }
        self.lines = lines;
    }

    /// From now on the target's keys may be those of its clients.
    pub fn forget(&mut self) {
        if let Ok(file) = &self.file {
            let _ = file.set_len(0);
        }
        self.lines.clear();
        self.is_forgotten = true;
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        if self.lines.is_empty() {
            let _ = fs::remove_file(&self.path);
        }
    }
}
