//! Gives each worker its io_uring queue, and remembers whether the system has refused one.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use larder_net::Ring;

static IS_REFUSED: AtomicBool = AtomicBool::new(false);

/// A new queue, unless the system refuses it. In a debug build, `LARDER_REFUSE_IO_URING` simulates that for whole test suites.
pub fn open() -> Option<Ring> {
    let ring = match cfg!(debug_assertions) && std::env::var_os("LARDER_REFUSE_IO_URING").is_some()
    {
        true => Err(io::ErrorKind::PermissionDenied.into()),
        false => Ring::new(),
    };
    if let Err(error) = &ring
        && !IS_REFUSED.swap(true, Relaxed)
    {
        super::log::notice(&format!(
            "io_uring is not available, so each connection takes its own system calls: {error}"
        ));
    }
    ring.ok()
}

/// The state for INFO, given the option `io-uring`.
pub fn state(is_wanted: bool) -> &'static str {
    match (is_wanted, IS_REFUSED.load(Relaxed)) {
        (false, _) => "off",
        (true, true) => "refused",
        (true, false) => "on",
    }
}
