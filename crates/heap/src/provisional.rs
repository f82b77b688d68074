//! Memory that a long request has allocated while it still runs. Much of it may be temporary, so no key should be evicted for it yet.

use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::Relaxed;

/// On a cache line of its own, because it changes with each of those allocations.
#[repr(align(128))]
struct Total(AtomicIsize);

static TOTAL: Total = Total(AtomicIsize::new(0));

thread_local! {
    /// The thread's net allocations since they became provisional.
    static OWN: Cell<Option<isize>> = const { Cell::new(None) };
}

/// The calling thread's allocations are provisional for as long as this lives.
pub struct Provisional(PhantomData<*const ()>);

impl Provisional {
    /// `None` if they are provisional already.
    pub fn begin() -> Option<Provisional> {
        OWN.get().is_none().then(|| {
            OWN.set(Some(0));
            Provisional(PhantomData)
        })
    }

    /// The provisional bytes of all threads.
    #[inline]
    pub fn bytes() -> usize {
        TOTAL.0.load(Relaxed).unsigned_abs()
    }
}

impl Drop for Provisional {
    fn drop(&mut self) {
        TOTAL.0.fetch_sub(OWN.take().unwrap_or(0).max(0), Relaxed);
    }
}

#[inline]
pub(crate) fn count(bytes: isize) {
    if let Some(before) = OWN.get() {
        OWN.set(Some(before + bytes));
        TOTAL.0.fetch_add((before + bytes).max(0) - before.max(0), Relaxed);
    }
}
