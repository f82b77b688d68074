//! Connections to the other nodes, kept for a viewer between two refreshes of the page.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use larder_admin::{Access, Pool, observers};

use crate::host::Viewer;

/// Pools of so many different logins are kept.
const POOLS_MAX: usize = 4;
/// A pool is closed at this age, so a password stays in memory only while it is in use, and new certificates take effect.
const AGE_MAX: Duration = Duration::from_secs(60);
/// A node that is silent for this long is shown as not answering.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// The pools of all viewers.
pub struct Pools {
    /// Each with the time of its creation.
    idle: Mutex<Vec<(Instant, Pool)>>,
    thread_start: fn(),
}

impl Pools {
    /// The threads of the pools call `thread_start` first.
    pub fn new(thread_start: fn()) -> Pools {
        Pools { idle: Mutex::default(), thread_start }
    }

    /// Whether no pool is kept.
    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// Lends a pool that logs in as `access` says.
    pub fn with<R>(
        &self,
        access: Access,
        viewer: &dyn Viewer,
        work: impl FnOnce(&mut Pool) -> R,
    ) -> R {
        let kept = {
            let mut pools = self.lock();
            let fits = |own: &Access| {
                (&own.user, &own.password, own.tls.is_some())
                    == (&access.user, &access.password, access.tls.is_some())
            };
            pools.iter().position(|(_, pool)| fits(pool.access())).map(|at| pools.remove(at))
        };
        let (created, mut pool) =
            kept.unwrap_or_else(|| (Instant::now(), Pool::new(access, TIMEOUT)));
        pool.set_name(
            Some(observers::PAGE).filter(|it| viewer.may_run(&["CLIENT", "SETNAME", it])),
        );
        pool.on_thread_start(self.thread_start);
        let result = work(&mut pool);
        let mut pools = self.lock();
        pools.insert(0, (created, pool));
        pools.truncate(POOLS_MAX);
        result
    }

    /// Closes the pools that are too old.
    pub fn expire(&self) {
        self.lock().retain(|(created, _)| created.elapsed() < AGE_MAX);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(Instant, Pool)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
