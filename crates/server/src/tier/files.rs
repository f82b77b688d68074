//! The real disk of the storage tier: its folder, the lock on that, and direct I/O. It knows no entry.
//!
//! Direct I/O keeps cold values out of the page cache, which would count against a container's memory limit.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use larder_store::cold::SHARED_BYTES_MIN;
use larder_tier::disk::{Disk, File};
use larder_tier::entry::BLOCK;

const LOCK_NAME: &str = "larder-tier.lock";
/// Bytes that are copied to an aligned buffer at a time.
const WRITE_BYTES: usize = 1 << 20;
#[cfg(target_os = "linux")]
const DIRECT: i32 = libc::O_DIRECT;
#[cfg(not(target_os = "linux"))]
const DIRECT: i32 = 0;

/// A fault of the disk that DEBUG STORAGE FAULT imitates.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The disk works.
    None,
    /// Reads fail.
    ReadError,
    /// Writes fail.
    WriteError,
    /// Writes find no space.
    Full,
    /// Reads do not return.
    HangReads,
    /// Writes do not return.
    HangWrites,
    /// Each read and write takes 20 ms.
    Slow,
}

impl Fault {
    /// All of them, with their names.
    pub const NAMED: [(&'static str, Fault); 7] = [
        ("none", Fault::None),
        ("read-error", Fault::ReadError),
        ("write-error", Fault::WriteError),
        ("full", Fault::Full),
        ("hang-reads", Fault::HangReads),
        ("hang-writes", Fault::HangWrites),
        ("slow", Fault::Slow),
    ];
}

/// The folder of the segments, locked against other servers. Its clones share the lock.
#[derive(Clone)]
pub struct Folder(Arc<Shared>);

struct Shared {
    path: PathBuf,
    lock: fs::File,
    device: u64,
    is_direct: bool,
    fault: AtomicU8,
}

struct Segment {
    file: fs::File,
    folder: Folder,
}

/// The name of a segment's file.
pub fn name_of(serial: u64) -> String {
    format!("segment-{serial:08}.tier")
}

impl Folder {
    /// Creates the folder if need be, locks it, and deletes the segments of an earlier process.
    ///
    /// # Errors
    /// If another server uses it, or it cannot be written.
    pub fn open(name: &str) -> Result<Folder, String> {
        let unusable = |error: io::Error| {
            format!("The storage folder '{name}' cannot be used: {error}. Check 'storage-provider'")
        };
        fs::create_dir_all(name).map_err(unusable)?;
        // CONFIG SET dir must not move it.
        let path = fs::canonicalize(name).map_err(unusable)?;
        let lock = options(false).open(path.join(LOCK_NAME)).map_err(unusable)?;
        lock.try_lock().map_err(|error| match error {
            fs::TryLockError::WouldBlock => format!(
                "The storage folder '{name}' is in use by another server. Give each server its own 'storage-provider'"
            ),
            fs::TryLockError::Error(error) => unusable(error),
        })?;
        remove_segments(&path).map_err(unusable)?;
        let probe = path.join(name_of(0));
        let is_direct = DIRECT != 0
            && options(true).open(&probe).and_then(|it| write_aligned(&it, 0, &[0; BLOCK])).is_ok();
        remove_segments(&path).map_err(unusable)?;
        let device = lock.metadata().map_err(unusable)?.dev();
        Ok(Folder(Arc::new(Shared { path, lock, device, is_direct, fault: AtomicU8::new(0) })))
    }

    /// Whether reads and writes bypass the page cache.
    pub fn is_direct(&self) -> bool {
        self.0.is_direct
    }

    /// Whether snapshots and the AOF, which go to the working directory, are in the same file system.
    pub fn shares_disk_with_dir(&self) -> bool {
        fs::metadata(".").is_ok_and(|dir| dir.dev() == self.0.device)
    }

    /// The room that is left in the file system, if that is known.
    pub fn free_bytes(&self) -> Option<u64> {
        let found = rustix::fs::fstatvfs(&self.0.lock).ok().filter(|it| it.f_blocks > 0)?;
        Some(found.f_bavail.saturating_mul(found.f_frsize))
    }

    /// Deletes all segments at the end of the process. Those that are open stay readable.
    ///
    /// # Errors
    /// The disk's.
    pub fn clear(&self) -> io::Result<()> {
        remove_segments(&self.0.path)
    }

    /// Imitates a fault from now on.
    pub fn imitate(&self, fault: Fault) {
        self.0.fault.store(fault as u8, Relaxed);
    }

    fn has(&self, fault: Fault) -> bool {
        self.0.fault.load(Relaxed) == fault as u8
    }

    fn suffer(&self, hang: Fault, error: Fault) -> io::Result<()> {
        const SLOW: Duration = Duration::from_millis(20);
        while self.has(hang) {
            std::thread::sleep(SLOW);
        }
        if self.has(Fault::Slow) {
            std::thread::sleep(SLOW);
        }
        if self.has(error) { Err(io::Error::from_raw_os_error(libc::EIO)) } else { Ok(()) }
    }
}

impl Disk for Folder {
    fn create(&self, serial: u64) -> io::Result<Box<dyn File>> {
        let path = self.0.path.join(name_of(serial));
        let file = options(self.0.is_direct).truncate(true).open(path)?;
        Ok(Box::new(Segment { file, folder: self.clone() }))
    }

    fn remove(&self, serial: u64) -> io::Result<()> {
        fs::remove_file(self.0.path.join(name_of(serial)))
    }
}

impl File for Segment {
    fn read_at(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        self.folder.suffer(Fault::HangReads, Fault::ReadError)?;
        let skipped = usize::try_from(offset % BLOCK as u64).map_err(io::Error::other)?;
        let (first, wanted) = (offset - skipped as u64, skipped + len);
        let mut buffer = vec![0; wanted.next_multiple_of(BLOCK) + BLOCK];
        let (room, mut filled) = (aligned(&mut buffer, wanted.next_multiple_of(BLOCK)), 0);
        // A read that ends within a block has reached the end of the file.
        while filled < wanted && filled.is_multiple_of(BLOCK) {
            match self.file.read_at(room.split_at_mut(filled).1, first + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        let value = skipped.min(filled)..filled.min(wanted);
        if len < SHARED_BYTES_MIN {
            return Ok(room.get(value).unwrap_or_default().to_vec());
        }
        let start = room.as_ptr().addr() - buffer.as_ptr().addr();
        buffer.truncate(start + value.end);
        buffer.drain(..start + value.start);
        Ok(buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.folder.suffer(Fault::HangWrites, Fault::WriteError)?;
        if self.folder.has(Fault::Full) {
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        write_aligned(&self.file, offset, bytes)
    }
}

/// The files hold users' data, so only the owner may read them.
fn options(is_direct: bool) -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).mode(0o600);
    options.custom_flags(if is_direct { DIRECT } else { 0 });
    options
}

/// The first `len` bytes of a buffer from a block boundary on. The buffer is one block longer.
fn aligned(buffer: &mut [u8], len: usize) -> &mut [u8] {
    let start = buffer.as_ptr().addr().wrapping_neg() % BLOCK;
    buffer.split_at_mut(start).1.split_at_mut(len).0
}

fn write_aligned(file: &fs::File, mut offset: u64, bytes: &[u8]) -> io::Result<()> {
    let mut buffer = vec![0; bytes.len().min(WRITE_BYTES) + BLOCK];
    for part in bytes.chunks(WRITE_BYTES) {
        let room = aligned(&mut buffer, part.len());
        room.copy_from_slice(part);
        file.write_all_at(room, offset)?;
        offset += part.len() as u64;
    }
    Ok(())
}

/// Leaves all files alone that are not named like segments.
fn remove_segments(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        let serial =
            name.to_str().and_then(|it| it.strip_prefix("segment-")?.strip_suffix(".tier"));
        if serial.is_some_and(|serial| serial.parse::<u64>().is_ok()) {
            fs::remove_file(path.join(name))?;
        }
    }
    Ok(())
}
