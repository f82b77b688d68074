//! Starts the server's threads. architecture/server.md lists the main ones.

use std::io;
use std::thread::{Builder, JoinHandle, Scope, ScopedJoinHandle};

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
