//! Threads that tend the data in the background, at low priority, for as long as the server runs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::NodeHost;
use super::calm::Calm;
use crate::system::thread_priority::{self, Share};
use crate::system::threads;

/// A chore keeps a slot locked for about this long at most.
pub const HOLD: Duration = Duration::from_micros(100);

/// The pause of a thread that has nothing to do.
pub const IDLE: Duration = Duration::from_secs(1);

/// The same while the node is calm.
const IDLE_WHEN_CALM: Duration = Duration::from_secs(5);

/// Parks the calling thread for a pause, and for longer if neither it nor the node has anything to do.
pub fn rest(calm: &Calm, pause: Duration) {
    if pause < IDLE { std::thread::park_timeout(pause) } else { calm.sleep(pause, IDLE_WHEN_CALM) }
}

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
            let calm = Arc::clone(&server.node().calm);
            drop(server);
            rest(&calm, pause);
        }
    };
    threads::spawn(name, work).map(drop)
}
