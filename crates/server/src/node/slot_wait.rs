//! How long a thread waits for a slot that another thread holds, before it lets other requests go first.
//!
//! A command does not wait for a slot that long work holds. For any other it waits 2 ms, since the holder may have lost its core.
//! After a failure its worker only polls busy slots for a while. A
//! background thread that locks a slot again and again marks each step (`lock::mark_as_step`), so that workers wait up to 2 ms
//! more for it instead of polling in vain.

use std::cell::Cell;
use std::time::Duration;

use larder_store::View;

use crate::client::flow::Wait;
use crate::scheduler::queues::Resource;
use crate::system::clock::Instant;

thread_local! {
    /// When a request of this worker last found a slot held for long.
    static GAVE_UP: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// How long a request waits for a slot before it lets others go first.
pub const PATIENCE: Duration = Duration::from_millis(2);

/// The same at this moment. While some slot is held for long, many requests may come
/// that need it: not each of them may hold its worker up.
pub fn patience() -> Duration {
    let is_recent = |since: Instant| since.elapsed() < 20 * PATIENCE;
    if GAVE_UP.get().is_some_and(is_recent) { Duration::ZERO } else { PATIENCE }
}

/// Notes that a request has waited in vain for a lock, and returns its reason to park.
#[cold]
pub fn give_up(resource: Resource) -> Wait {
    GAVE_UP.set(Some(Instant::now()));
    Wait::For(resource)
}

/// The same for the slot that a view could not lock, if there is one.
#[inline]
pub fn missed_by(view: &View<'_>) -> Option<Wait> {
    view.missed_slot().map(|(db, slot)| give_up(Resource::Slot(db, slot)))
}
