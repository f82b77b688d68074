//! Whether this thread may wait for a value on disk. An event loop must not, because all its clients would wait with it.

use std::cell::Cell;

thread_local! {
    /// Whether this thread runs an event loop, and nothing excuses a wait for the disk.
    static MUST_NOT_WAIT: Cell<bool> = const { Cell::new(false) };
}

struct Restore(bool);

impl Drop for Restore {
    fn drop(&mut self) {
        MUST_NOT_WAIT.set(self.0);
    }
}

/// Marks the thread as a worker. A debug build ends the server if a worker waits for the disk.
pub fn forbid() -> impl Drop {
    Restore(MUST_NOT_WAIT.replace(true))
}

/// Excuses a worker for as long as the result lives, because it cannot know its keys in advance.
pub fn allow() -> impl Drop {
    Restore(MUST_NOT_WAIT.replace(false))
}

/// Whether this thread may wait now.
pub fn is_allowed() -> bool {
    !MUST_NOT_WAIT.get()
}
