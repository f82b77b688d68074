//! Writes large files to the disk as they grow. Left to itself, the kernel collects gigabytes in its cache. The last fsync then takes
//! minutes without a sign of progress, and the AOF's fsyncs queue behind it. This promises no durability.
#![allow(unsafe_code)]

use std::fs::File;
use std::io::{self, Write};

/// At most twice this much is on its way to the disk, which is what an fsync of the AOF may have to wait for.
const STEP_BYTES: usize = 1 << 20;

/// A file that is written from its start to its end.
pub struct Flushing<'f> {
    file: &'f File,
    is_on: bool,
    unflushed: usize,
}

impl<'f> Flushing<'f> {
    /// Without `is_on`, it only passes the bytes on.
    pub fn new(file: &'f File, is_on: bool) -> Flushing<'f> {
        Flushing { file, is_on, unflushed: 0 }
    }
}

impl Write for Flushing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_on && self.unflushed >= STEP_BYTES {
            self.unflushed = 0;
            write_back(self.file, true)?;
        }
        let count = self.file.write(bytes.get(..STEP_BYTES).unwrap_or(bytes))?;
        self.unflushed += count;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends a growing file to the disk in steps without waiting for it, for a writer whose input would pile up in memory. `written` is
/// the part that was just appended.
///
/// # Errors
/// The disk's.
pub fn keep_up(file: &File, written: std::ops::Range<u64>) -> io::Result<()> {
    let step = STEP_BYTES as u64;
    if written.start / step == written.end / step { Ok(()) } else { write_back(file, false) }
}

/// Sends the pages that were written since the last call to the disk. If it `waits`, the earlier ones arrive first. Unlike an fsync, this
/// waits neither for the file system's journal nor for the disk's cache.
#[cfg(target_os = "linux")]
fn write_back(file: &File, waits: bool) -> io::Result<()> {
    use std::os::fd::AsRawFd;
    let flags =
        libc::SYNC_FILE_RANGE_WRITE | if waits { libc::SYNC_FILE_RANGE_WAIT_BEFORE } else { 0 };
    // SAFETY: the descriptor is open, and the call takes no pointer.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } == 0 {
        return Ok(());
    }
    // The kernel reports a failed write only once, so the last fsync would miss it.
    let error = io::Error::last_os_error();
    match error.raw_os_error() {
        Some(libc::ENOSYS | libc::EPERM | libc::EINVAL | libc::ESPIPE | libc::EOPNOTSUPP) => Ok(()),
        _ => Err(error),
    }
}

#[cfg(not(target_os = "linux"))]
fn write_back(file: &File, waits: bool) -> io::Result<()> {
    if waits { Ok(rustix::fs::fsync(file)?) } else { Ok(()) }
}
