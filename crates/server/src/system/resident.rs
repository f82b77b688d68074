//! The resident memory of the process, cheap enough to read every millisecond.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

/// The resident bytes; `None` if the system does not tell.
pub fn bytes() -> Option<usize> {
    static STATM: OnceLock<File> = OnceLock::new();
    let file = match STATM.get() {
        Some(file) => file,
        // A failure is not kept, because the process may only have been out of descriptors.
        None => File::open("/proc/self/statm").map(|file| STATM.get_or_init(|| file)).ok()?,
    };
    let mut line = [0; 64];
    let len = file.read_at(&mut line, 0).ok()?;
    // The second field, see proc(5).
    let pages: usize = str::from_utf8(line.get(..len)?).ok()?.split(' ').nth(1)?.parse().ok()?;
    Some(pages.saturating_mul(rustix::param::page_size()))
}
