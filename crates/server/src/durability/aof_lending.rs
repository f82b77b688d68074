//! Puts a write into the AOF before its reply leaves, with `appendfsync everysec` and `no`, so that a kill of the process loses nothing.
//!
//! The AOF's thread lends its `Log` to the workers while it sleeps. A worker then writes the journal itself, once in each turn, which
//! is much cheaper than waking the thread and waiting for it. While the thread needs the log, replies wait at the commit gate. A worker
//! never waits for the thread, because that may need the exclusive section.
//!
//! Where a replica could take over, a hanging disk must not stop the event loop. There a worker writes only while the disk is quick, and
//! only where a stand-in can take its loop over (`worker::own_appends`).
//!
//! A replica stands in for the file only while the disk *stalls*: from when a reply has waited for `STALL_MS`, until a write is quick again.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use larder_cluster::replication::Offset;
use parking_lot::Mutex;

use super::aof_log::{Log, Trouble, wake_waiting};
use super::host::DurabilityHost;
use crate::config::Config;
use crate::system::clock::{Instant, uptime_ms};

/// A write that takes this long during an fsync shows that the file system makes writes wait for syncs.
const STALL: Duration = Duration::from_millis(50);
/// The disk stalls once a reply has waited so long for the thread.
pub const STALL_MS: i64 = 100;
/// After a write of this length, the disk does not count as quick for so long. Each such write of a worker would delay reads too.
const SLUGGISH: Duration = Duration::from_millis(20);
const SLUGGISH_FOR_MS: i64 = 5000;
/// For so long after a write that has waited for an fsync, replies do not wait for writes during an fsync. Redis and Valkey never let them.
const POSTPONING_MS: i64 = 60_000;

/// The place where the workers find the log.
#[derive(Default)]
pub struct Lending {
    loan: Mutex<Loan>,
    /// A reply waits for the thread, which must therefore not pause.
    is_awaited: AtomicBool,
    /// Since when the oldest of those replies has waited, by [`uptime_ms`]; 0 if none waits.
    awaited_since: AtomicI64,
    is_stalled: AtomicBool,
    /// By [`uptime_ms`].
    postpones_until: AtomicI64,
    sluggish_until: AtomicI64,
}

#[derive(Default)]
struct Loan {
    log: Option<Log>,
    /// A worker's write has failed. Only the thread can deal with that.
    trouble: Option<Trouble>,
}

impl Lending {
    /// Makes the journal up to `goal` survive a kill of this process, or has the thread do so. The gate learns of it either way.
    pub fn secure(&self, server: &dyn DurabilityHost, goal: Offset, copies: Copies) {
        let (aof, journal) = (&server.durability().aof, &server.engine().journal);
        // A replica has acknowledged none of these writes.
        if copies.relied_on >= goal || !journal.records_effects() || self.is_postponing(server) {
            note_secured(server, goal);
        } else if (copies.must_stay_free || !self.write_borrowed(server, goal))
            && !self.is_awaited.swap(true, Ordering::SeqCst)
        {
            let _ = self.awaited_since.compare_exchange(
                0,
                uptime_ms().0.max(1),
                Ordering::SeqCst,
                Ordering::SeqCst,
            );
            // The lock orders this call with the thread's look at the flag.
            drop(aof.wish.lock());
            aof.ring(server);
        }
    }

    /// Whether the disk stalls, so that a replica may stand in for it.
    #[inline]
    pub fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    /// Whether a write is likely to return at once.
    #[inline]
    pub fn is_quick(&self) -> bool {
        let until = self.sluggish_until.load(Ordering::Relaxed);
        !self.is_stalled() && (until == 0 || uptime_ms().0 >= until)
    }

    /// A worker's own write has lasted for [`STALL_MS`].
    pub fn note_stall(&self) {
        self.is_stalled.store(true, Ordering::Relaxed);
    }

    /// Looks whether a stall has begun. Returns whether the disk stalls.
    pub fn review_stall(&self) -> bool {
        let since = self.awaited_since.load(Ordering::SeqCst);
        if since != 0 && uptime_ms().0 - since >= STALL_MS {
            self.is_stalled.store(true, Ordering::Relaxed);
        }
        self.is_stalled()
    }

    /// Lets the workers have the log during `sleep`.
    pub(super) fn during(
        &self,
        log: &mut Option<Log>,
        sleep: impl FnOnce(),
    ) -> Result<(), Trouble> {
        self.loan.lock().log = log.take();
        sleep();
        let loan = std::mem::take(&mut *self.loan.lock());
        *log = loan.log;
        loan.trouble.map_or(Ok(()), Err)
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.is_awaited.load(Ordering::SeqCst)
    }

    /// Writes all of the journal to the file, and lets the replies go that have waited for that.
    pub(super) fn write(
        &self,
        server: &dyn DurabilityHost,
        log: &mut Log,
        config: &Config,
    ) -> Result<(), Trouble> {
        let (begun, before, is_syncing) = (Instant::now(), log.position, log.is_syncing());
        log.drain(server, config, None)?;
        log.set.flush()?;
        let took = begun.elapsed();
        let is_slow = took >= STALL;
        if took >= SLUGGISH {
            self.sluggish_until.store(uptime_ms().0 + SLUGGISH_FOR_MS, Ordering::Relaxed);
        }
        if is_slow && is_syncing {
            self.postpones_until.store(uptime_ms().0 + POSTPONING_MS, Ordering::Relaxed);
        }
        if !is_slow && log.position > before && self.is_stalled() {
            self.is_stalled.store(false, Ordering::Relaxed);
        }
        self.awaited_since
            .store(if self.is_awaited() { uptime_ms().0 } else { 0 }, Ordering::SeqCst);
        note_secured(server, log.position);
        Ok(())
    }

    /// The thread is about to write all that there is.
    pub(super) fn begin_round(&self) {
        self.is_awaited.store(false, Ordering::SeqCst);
    }

    fn is_postponing(&self, server: &dyn DurabilityHost) -> bool {
        let until = self.postpones_until.load(Ordering::Relaxed);
        until != 0 && uptime_ms().0 < until && server.durability().aof.syncs.is_running()
    }

    /// Returns false if the log is not here, or fails.
    fn write_borrowed(&self, server: &dyn DurabilityHost, goal: Offset) -> bool {
        let Loan { log: Some(log), trouble: trouble @ None } = &mut *self.loan.lock() else {
            return false;
        };
        // Another worker may have written this one's commands too.
        if !server.durability().gate.is_secured(goal) {
            *trouble = self.write(server, log, &server.node().config()).err();
        }
        trouble.is_none()
    }
}

/// What a worker knows about the other copies of its writes.
#[derive(Clone, Copy, Debug)]
pub struct Copies {
    /// How far the socket of a replica that stands in for a stalled disk has taken the journal.
    pub relied_on: Offset,
    /// A replica would take over if the disk hung, and the handover needs the calling thread.
    pub must_stay_free: bool,
}

fn note_secured(server: &dyn DurabilityHost, offset: Offset) {
    if server.durability().gate.secure(offset) {
        wake_waiting(server.node(), &server.durability().gate);
    }
}
