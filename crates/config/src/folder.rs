//! Replacing a file in one step, so that a crash leaves its old or its new contents. A file that was renamed is safe only
//! once its folder is synced.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::io::Errno;

/// The permissions of a file that only its owner may read.
pub const PRIVATE: u32 = 0o600;
/// The permissions of a file that only the umask restricts.
pub const SHARED: u32 = 0o666;

/// The next contents of a file, under a temporary name. Dropping it removes the temporary file.
pub struct Draft<'p> {
    file: File,
    name: TemporaryName<'p>,
}

/// Removes its file, unless that has been renamed.
struct TemporaryName<'p> {
    path: &'p Path,
    is_renamed: bool,
}

impl<'p> Draft<'p> {
    /// Writes a new file with the permissions `mode`. No other thread may use the same temporary name meanwhile.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn write(path: &'p Path, mode: u32, contents: &[u8]) -> io::Result<Draft<'p>> {
        // A process that died may have left a file with other permissions. If it cannot be removed, the next step fails.
        let _ = fs::remove_file(path);
        let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
        let mut draft = Draft { file, name: TemporaryName { path, is_renamed: false } };
        draft.file.write_all(contents)?;
        Ok(draft)
    }

    /// The open file.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Replaces `target`, and returns when that would survive a power failure.
    ///
    /// # Errors
    /// Those of the file system. If only the sync of the folder fails, `target` has the new contents.
    pub fn commit(self, target: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        self.rename(target)?;
        sync_parent(target)
    }

    /// Replaces `target` without waiting for the disk, and returns the open file.
    ///
    /// # Errors
    /// Those of the file system; `target` is then untouched.
    pub fn rename(mut self, target: &Path) -> io::Result<File> {
        fs::rename(self.name.path, target)?;
        self.name.is_renamed = true;
        Ok(self.file)
    }
}

impl Drop for TemporaryName<'_> {
    fn drop(&mut self) {
        if !self.is_renamed {
            // The caller reports the error that led here.
            let _ = fs::remove_file(self.path);
        }
    }
}

/// Syncs the folder that holds `path`.
///
/// # Errors
/// As [`sync_folder`].
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    sync_folder(parent.unwrap_or(Path::new(".")))
}

/// Makes the names in a folder lasting. Some file systems, like the shared folders of virtual machines, cannot do that for
/// a folder and say so by these two errors. That is no failure of the disk: as in Redis, writes go on.
///
/// # Errors
/// As the disk has them.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    let synced = File::open(folder)?.sync_all();
    let error = synced.as_ref().err().and_then(Errno::from_io_error);
    if matches!(error, Some(Errno::INVAL | Errno::BADF)) { Ok(()) } else { synced }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_draft_replaces_its_target_or_leaves_nothing_behind() {
        let folder = std::env::temp_dir().join(format!("larder-draft-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let (temporary, target) = (folder.join("draft"), folder.join("target"));
        fs::write(&temporary, "left by a crash").unwrap();
        Draft::write(&temporary, PRIVATE, b"first").unwrap().commit(&target).unwrap();
        let draft = Draft::write(&temporary, PRIVATE, b"second").unwrap();
        assert!(draft.commit(&folder.join("missing/target")).is_err());
        assert_eq!(fs::read(&target).unwrap(), b"first");
        assert!(!temporary.exists());
        fs::remove_dir_all(folder).unwrap();
    }
}
