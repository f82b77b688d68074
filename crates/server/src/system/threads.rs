//! Starts the server's threads, and asks the kernel about them. architecture/server.md lists the main ones.

use std::io;
use std::thread::{Builder, JoinHandle, Scope, ScopedJoinHandle};

use rustix::process::Pid;

/// Starts a thread with the name that `top -H` shows.
///
/// # Errors
/// If the system has no thread.
pub fn spawn<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    // The box lets all callers share one copy of the standard library's generic code.
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    Builder::new().name(name.to_owned()).spawn(work)
}

/// The same within a scope.
///
/// # Errors
/// If the system has no thread.
pub fn spawn_in<'s, T: Send + 's>(
    scope: &'s Scope<'s, '_>,
    name: &str,
    work: impl FnOnce() -> T + Send + 's,
) -> io::Result<ScopedJoinHandle<'s, T>> {
    Builder::new().name(name.to_owned()).spawn_scoped(scope, work)
}

/// The number by which /proc knows the calling thread. Only Linux has one.
pub fn own_id() -> Option<Pid> {
    #[cfg(target_os = "linux")]
    return Some(rustix::thread::gettid());
    #[cfg(not(target_os = "linux"))]
    None
}

/// The kernel's figures for a thread of this process, from its state on; see proc_pid_stat(5).
pub fn stat(thread: Pid) -> String {
    let text =
        std::fs::read_to_string(format!("/proc/self/task/{thread}/stat")).unwrap_or_default();
    // The name before them, in brackets, may contain anything.
    text.rsplit_once(") ").map_or("", |(_, rest)| rest).to_owned()
}

/// Whether a thread runs, or waits for a core.
pub fn is_runnable(thread: Pid) -> bool {
    stat(thread).starts_with('R')
}
