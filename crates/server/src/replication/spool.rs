//! A queue of bytes in temporary files, for what a slow replica has yet to take. The files have no
//! names, so a crash leaves nothing behind.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::atomic::{AtomicU64, Ordering};

/// Space returns to the disk in such steps.
const SEGMENT_BYTES: u64 = 16 << 20;
/// This much of the disk stays free for the AOF, and at least as much as the spool takes.
const FREE_BYTES_MIN: u64 = 256 << 20;
const READ_BYTES: usize = 128 << 10;

#[derive(Default)]
pub(super) struct Spool {
    /// The files with their lengths.
    segments: VecDeque<(File, u64)>,
    /// How much of the first one has been read.
    read: u64,
    /// What has been read and not yet consumed.
    front: VecDeque<u8>,
    len: u64,
}

impl Spool {
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Appends all of the bytes, or none. A large spool leaves `reserve` bytes of the disk free.
    pub fn push(&mut self, bytes: &[u8], reserve: impl FnOnce() -> u64) -> io::Result<()> {
        if self.segments.back().is_none_or(|(_, len)| *len >= SEGMENT_BYTES) {
            let reserve = if self.len >= FREE_BYTES_MIN { reserve() } else { 0 };
            self.segments.push_back((create(self.len.max(reserve))?, 0));
        }
        let Some((file, len)) = self.segments.back_mut() else {
            unreachable!("there is a segment")
        };
        file.write_all_at(bytes, *len)?;
        crate::system::writeback::keep_up(file, *len..*len + bytes.len() as u64)?;
        *len += bytes.len() as u64;
        self.len += bytes.len() as u64;
        Ok(())
    }

    /// The oldest bytes; none only if the spool is empty.
    pub fn front(&mut self) -> io::Result<&[u8]> {
        if self.front.is_empty()
            && let Some((file, len)) = self.segments.front()
        {
            let mut bytes = vec![
                0;
                usize::try_from(len - self.read)
                    .map_or(READ_BYTES, |left| left.min(READ_BYTES))
            ];
            file.read_exact_at(&mut bytes, self.read)?;
            self.read += bytes.len() as u64;
            if self.read == *len {
                self.segments.pop_front();
                self.read = 0;
            }
            self.front = bytes.into();
        }
        Ok(self.front.as_slices().0)
    }

    /// Removes so many of the bytes that [`Spool::front`] has returned.
    pub fn consume(&mut self, count: usize) {
        self.front.drain(..count);
        self.len -= count as u64;
    }
}

fn create(free_bytes: u64) -> io::Result<File> {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let disk = rustix::fs::statvfs(".")?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN.max(free_bytes) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    #[cfg(target_os = "linux")]
    if i128::from(rustix::fs::statfs(".")?.f_type) == i128::from(libc::TMPFS_MAGIC) {
        return Err(io::Error::other("the folder is in memory"));
    }
    let path =
        format!("temp-spool-{}-{}", std::process::id(), NUMBER.fetch_add(1, Ordering::Relaxed));
    let file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&path)?;
    std::fs::remove_file(path)?;
    Ok(file)
}
