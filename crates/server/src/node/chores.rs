//! Threads that tend the data in the background, at low priority, for as long as the server runs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::NodeHost;
use crate::system::thread_priority::{self, Share};
use crate::system::threads;

/// A chore keeps a slot locked for about this long at most.
pub const HOLD: Duration = Duration::from_micros(100);

/// Starts a thread that calls `chore` with this pause in between. Unparking the thread ends a pause.
///
/// # Errors
/// If the system has no thread.
pub fn start<S: NodeHost>(
    name: &str,
    pause: Duration,
    server: &Arc<S>,
    mut chore: impl FnMut(&S) + Send + 'static,
) -> io::Result<()> {
    let server = Arc::downgrade(server);
    let work = move || {
        thread_priority::give_way(Share::Quarter);
        while let Some(server) =
            server.upgrade().filter(|server| !server.node().stopping.load(Relaxed))
        {
            chore(&server);
            drop(server);
            std::thread::park_timeout(pause);
        }
    };
    threads::spawn(name, work).map(drop)
}
