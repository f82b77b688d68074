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

/// The pause of a thread that has nothing to do.
pub const IDLE: Duration = Duration::from_secs(1);

/// Starts a thread that calls `chore` again and again, and pauses for as long as that returns. Unparking the thread ends a pause.
///
/// # Errors
/// If the system has no thread.
pub fn start<S: NodeHost>(
    name: &str,
    server: &Arc<S>,
    mut chore: impl FnMut(&S) -> Duration + Send + 'static,
) -> io::Result<()> {
    let server = Arc::downgrade(server);
    let work = move || {
        thread_priority::give_way(Share::Quarter);
        while let Some(server) =
            server.upgrade().filter(|server| !server.node().stopping.load(Relaxed))
        {
            let pause = chore(&server);
            drop(server);
            std::thread::park_timeout(pause);
        }
    };
    threads::spawn(name, work).map(drop)
}
