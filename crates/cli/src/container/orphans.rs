//! As process 1 of a container, the server becomes the parent of every orphan, such as the one that BusyBox's `timeout` leaves at
//! each probe. An orphan that has exited keeps its process ID and some memory until its parent collects it.

use std::time::Duration;

use rustix::process::{WaitOptions, wait};

/// A handler for SIGCHLD would interrupt the system calls of the server's threads, so the collector polls.
const PERIOD: Duration = Duration::from_secs(1);

/// Starts a thread that collects them, if this is process 1. The server never waits for a child of its own.
///
/// # Errors
/// The thread cannot be started.
pub fn collect() -> Result<(), String> {
    if std::process::id() != 1 {
        return Ok(());
    }
    let collector = std::thread::Builder::new().name("orphans".to_owned()).spawn(|| {
        loop {
            if !matches!(wait(WaitOptions::NOHANG), Ok(Some(_))) {
                std::thread::sleep(PERIOD);
            }
        }
    });
    collector.map(drop).map_err(|error| format!("Can't start a thread: {error}"))
}
