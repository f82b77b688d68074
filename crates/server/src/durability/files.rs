//! The real disk behind the seam of `persist`: files in the folder of the data (`dir`). It is the only module
//! that renames or deletes a data file, which `cargo xtask tidy` checks. It knows no format.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::config::folder::sync_folder;
use larder_base::sort::CompactSort;
use larder_persist::disk::{Disk, DiskWriter, Entry, Tree};
use rustix::fs::{FlockOperation, flock};

/// What is written to see whether there is room.
const TRIAL_BYTES: usize = 64 << 10;

/// A file of this size is deleted in the background.
const LARGE_BYTES: u64 = 64 << 20;

/// A folder of the file system.
#[derive(Clone, Debug)]
pub struct FolderDisk {
    folder: PathBuf,
}

/// An open file in it, to write.
#[derive(Debug)]
pub struct FolderFile {
    pub(super) file: File,
}

/// A file under a temporary name. Dropping it deletes the file, unless that has been renamed.
#[derive(Debug)]
pub struct Temporary {
    file: File,
    disk: FolderDisk,
    name: String,
}

impl Temporary {
    /// Makes an empty file in a folder. While it is open no other server takes it for a leftover, not even one in another container,
    /// which cannot see this process.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn create(folder: &str, name: String) -> io::Result<Temporary> {
        let disk = FolderDisk::at(Path::new(folder));
        let mut options = File::options();
        let file =
            options.read(true).write(true).create(true).truncate(true).open(disk.path(&name)?)?;
        // Some file systems have no locks.
        let _ = lock(&file);
        Ok(Temporary { file, disk, name })
    }

    /// The open file.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Its name in its folder.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Opens it once more, to be read from its beginning.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn open(&self) -> io::Result<File> {
        self.disk.read(&self.name)
    }

    /// Makes its contents last.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    /// Moves it into another folder, under another temporary name.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn move_to(&self, folder: &str, name: String) -> io::Result<Temporary> {
        let (file, disk) = (self.file.try_clone()?, FolderDisk::at(Path::new(folder)));
        self.disk.move_to(&self.name, &disk, &name)?;
        Ok(Temporary { file, disk, name })
    }

    /// One whose writes fail, as on a full disk.
    #[cfg(test)]
    pub fn full() -> Temporary {
        let file = File::options().write(true).open("/dev/full").expect("a device");
        Temporary { file, disk: FolderDisk::at(Path::new(".")), name: "test-no-file".to_owned() }
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        // It may have another name by now.
        let _ = self.disk.remove(&self.name);
    }
}

/// Takes the lock by which the writer of a temporary file shows that it lives.
pub(super) fn lock(file: &File) -> rustix::io::Result<()> {
    flock(file, FlockOperation::NonBlockingLockExclusive)
}

/// Runs work that may take its name from a file.
fn unlinking(path: &Path, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let is_large = fs::metadata(path).is_ok_and(|it| it.len() >= LARGE_BYTES);
    let open = is_large.then(|| File::open(path));
    work()?;
    if let Some(Ok(file)) = open {
        // Closing it frees its blocks. For gigabytes that takes seconds, in which the AOF's disk would seem to hang. If
        // no thread can be had, the file is closed here.
        let _ = crate::system::threads::spawn("unlink", move || drop(file));
    }
    Ok(())
}

impl FolderDisk {
    /// The disk that is this folder, which need not exist.
    pub fn at(folder: &Path) -> FolderDisk {
        FolderDisk { folder: folder.to_path_buf() }
    }

    /// The disk that is this folder; made if it is not there.
    ///
    /// # Errors
    /// If the folder can neither be found nor made.
    pub fn new(folder: &Path) -> io::Result<FolderDisk> {
        fs::create_dir_all(folder)?;
        Ok(FolderDisk::at(folder))
    }

    /// Whether the disk takes anything: a small file of this name is forced to it, and deleted.
    ///
    /// # Errors
    /// As the disk has them.
    pub fn try_out(&self, name: &str) -> io::Result<()> {
        let written = self.create(name).and_then(|mut file| {
            file.write_all(&[b'.'; TRIAL_BYTES])?;
            file.sync()
        });
        // What is left of it goes at the next start, at the latest.
        let _ = self.remove(name);
        written
    }

    /// Where a file lies. Names from a manifest must not lead out of the folder.
    fn path(&self, name: &str) -> io::Result<PathBuf> {
        if name.is_empty() || name == "." || name == ".." || name.contains(['/', '\0']) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "a file name that is a path"));
        }
        Ok(self.folder.join(name))
    }
}

impl Disk for FolderDisk {
    type Writer = FolderFile;
    type Reader = File;

    fn create(&self, name: &str) -> io::Result<FolderFile> {
        Ok(FolderFile { file: File::create(self.path(name)?)? })
    }

    fn append(&self, name: &str) -> io::Result<FolderFile> {
        // As Redis has it, whatever the mask lets through: who may change the log may change the data.
        let mode = 0o644;
        let file =
            OpenOptions::new().append(true).create(true).mode(mode).open(self.path(name)?)?;
        Ok(FolderFile { file })
    }

    fn read(&self, name: &str) -> io::Result<File> {
        File::open(self.path(name)?)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.move_to(from, self, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.path(name)?;
        unlinking(&path, || fs::remove_file(&path))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            let entry = entry?;
            // Names that are no text are none of ours.
            if let Ok(name) = entry.file_name().into_string()
                && entry.file_type()?.is_file()
            {
                names.push(name);
            }
        }
        names.compact_sort();
        Ok(names)
    }

    fn sync_folder(&self) -> io::Result<()> {
        sync_folder(&self.folder)
    }
}

impl Tree for FolderDisk {
    fn entry(&self, name: &str) -> io::Result<Option<Entry>> {
        use io::ErrorKind::{NotADirectory, NotFound};
        let Ok(path) = self.path(name) else { return Ok(None) };
        match fs::metadata(&path) {
            Ok(found) if !found.is_dir() => Ok(Some(Entry::File)),
            Ok(_) if path.is_symlink() => Ok(Some(Entry::LinkedFolder)),
            Ok(_) => Ok(Some(Entry::Folder)),
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn subfolder(&self, name: &str) -> FolderDisk {
        FolderDisk { folder: self.folder.join(name) }
    }

    fn create_folder(&self, name: &str) -> io::Result<()> {
        fs::create_dir_all(self.path(name)?)
    }

    fn remove_folder(&self, name: &str) -> io::Result<()> {
        self.entry(name)?.map_or(Ok(()), |_| fs::remove_dir_all(self.path(name)?))
    }

    fn move_to(&self, name: &str, target: &FolderDisk, new_name: &str) -> io::Result<()> {
        let (from, to) = (self.path(name)?, target.path(new_name)?);
        unlinking(&to, || fs::rename(from, &to))
    }

    fn link_into(&self, name: &str, target: &FolderDisk, new_name: &str) -> io::Result<()> {
        fs::hard_link(self.path(name)?, target.path(new_name)?)
    }
}

impl Write for FolderFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl DiskWriter for FolderFile {
    fn sync(&mut self) -> io::Result<()> {
        // The length is written too, where it changed; times are not worth a second write.
        self.file.sync_data()
    }

    fn truncate(&mut self, len: u64) -> io::Result<()> {
        self.file.set_len(len)?;
        self.file.seek(SeekFrom::End(0)).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;
    use larder_persist::disk::replace;

    #[test]
    fn a_folder_that_cannot_be_synced_is_no_failure() {
        let folder = Path::new("/proc");
        let refused = File::open(folder).unwrap().sync_all().unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::InvalidInput, "else this test shows nothing");
        sync_folder(folder).unwrap();
        assert!(sync_folder(Path::new("/proc/none")).is_err(), "one that is not there");
    }

    #[test]
    fn a_folder_keeps_its_files_and_lets_no_name_lead_out() {
        let folder = std::env::temp_dir().join(format!("larder-files-{}", std::process::id()));
        let disk = FolderDisk::new(&folder).unwrap();
        replace(&disk, "manifest", b"old").unwrap();
        replace(&disk, "manifest", b"new").unwrap();
        let mut log = disk.append("log").unwrap();
        log.write_all(b"one two").unwrap();
        log.truncate(3).unwrap();
        log.write_all(b" three").unwrap();
        log.sync().unwrap();
        let read = |name: &str| {
            let mut bytes = Vec::new();
            disk.read(name).unwrap().read_to_end(&mut bytes).unwrap();
            bytes
        };
        assert_eq!(read("manifest"), b"new");
        assert_eq!(read("log"), b"one three");
        assert_eq!(disk.list().unwrap(), ["log", "manifest"]);
        disk.remove("log").unwrap();
        assert_eq!(disk.read("log").unwrap_err().kind(), io::ErrorKind::NotFound);
        assert!(disk.create("../manifest").is_err());
        assert!(disk.rename("manifest", "a/b").is_err());
        fs::remove_dir_all(&folder).unwrap();
    }
}
