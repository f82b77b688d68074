//! The one seam for file work: what persistence asks of a disk. Names are relative to the folder of the data. The real
//! disk is the server's; here is a simulated one, for tests, that loses what a real one may lose. It knows no
//! format.

pub mod simulated;

use std::io::{self, Read, Seek, Write};

/// A folder on a disk.
pub trait Disk {
    /// An open file, to write.
    type Writer: DiskWriter;
    /// An open file, to read from its beginning.
    type Reader: Read + Seek;

    /// A new file, empty; what had the name is emptied.
    ///
    /// # Errors
    /// As the disk has them.
    fn create(&self, name: &str) -> io::Result<Self::Writer>;

    /// A file to be continued at its end; made if it is not there.
    ///
    /// # Errors
    /// As the disk has them.
    fn append(&self, name: &str) -> io::Result<Self::Writer>;

    /// A file to read.
    ///
    /// # Errors
    /// As the disk has them.
    fn read(&self, name: &str) -> io::Result<Self::Reader>;

    /// Gives a file another name; a file that had it is gone. Lasting only after [`Disk::sync_folder`].
    ///
    /// # Errors
    /// As the disk has them.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Deletes a file. Lasting only after [`Disk::sync_folder`].
    ///
    /// # Errors
    /// As the disk has them.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// The names of all files, sorted.
    ///
    /// # Errors
    /// As the disk has them.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Makes creations, renames and deletions lasting.
    ///
    /// # Errors
    /// As the disk has them.
    fn sync_folder(&self) -> io::Result<()>;
}

/// A folder that has subfolders, as the data folder does. [`Disk::rename`] renames those too.
pub trait Tree: Disk + Sized {
    /// What has this name, after following links. A name that no file can have yields `None`.
    ///
    /// # Errors
    /// As the disk has them.
    fn entry(&self, name: &str) -> io::Result<Option<Entry>>;

    /// A subfolder, which need not exist.
    #[must_use]
    fn subfolder(&self, name: &str) -> Self;

    /// Makes a subfolder, unless it exists.
    ///
    /// # Errors
    /// As the disk has them.
    fn create_folder(&self, name: &str) -> io::Result<()>;

    /// Deletes a subfolder with its files, if it exists.
    ///
    /// # Errors
    /// As the disk has them.
    fn remove_folder(&self, name: &str) -> io::Result<()>;

    /// Moves a file into another folder, under a name that may differ.
    ///
    /// # Errors
    /// As the disk has them.
    fn move_to(&self, name: &str, target: &Self, new_name: &str) -> io::Result<()>;

    /// Makes a hard link to a file, in this folder or another one.
    ///
    /// # Errors
    /// As the disk has them.
    fn link_into(&self, name: &str, target: &Self, new_name: &str) -> io::Result<()>;
}

/// What a name in a folder stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// A file.
    File,
    /// A subfolder.
    Folder,
    /// A symbolic link to a folder.
    LinkedFolder,
}

/// An open file to write.
pub trait DiskWriter: Write {
    /// Makes what was written lasting. After an error nobody knows what is: the file must be written anew.
    ///
    /// # Errors
    /// As the disk has them.
    fn sync(&mut self) -> io::Result<()>;

    /// Cuts the file.
    ///
    /// # Errors
    /// As the disk has them.
    fn truncate(&mut self, len: u64) -> io::Result<()>;
}

/// Whether an error says that the disk, or the user's quota on it, has no room.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Puts a whole file in place of another such that at every moment, power cuts included, either the old or the new one
/// is there: written beside, synced, renamed, and the folder synced.
///
/// # Errors
/// As the disk has them; the old file is still there, or its replacement is complete.
pub fn replace<D: Disk>(disk: &D, name: &str, bytes: &[u8]) -> io::Result<()> {
    let beside = format!("temp-{name}");
    let written = disk.create(&beside).and_then(|mut file| {
        file.write_all(bytes)?;
        file.flush()?;
        file.sync()
    });
    if let Err(error) = written.and_then(|()| disk.rename(&beside, name)) {
        // What lies beside is rubbish either way; that it cannot be deleted changes nothing.
        let _ = disk.remove(&beside);
        return Err(error);
    }
    disk.sync_folder()
}
