//! Leases: the right to store a loaded value. A lease is short, and is renewed from the moment it is taken until the
//! value is stored.

use std::time::Duration;

use tokio::time::sleep;

use crate::error::Result;
use crate::join::{beside, join_all};

use super::change::{Change, Changed};
use super::entry::{FAILED, Head, Kind, millis, now};
use super::store::{Store, set_new};

/// A lease lasts so long without a renewal: after a crash of its holder others wait no longer.
const LEASE: Duration = Duration::from_secs(3);
/// After a failed load others serve the old value for so long before they try.
pub(super) const FAILED_PAUSE: Duration = Duration::from_secs(1);
/// Renewals wait behind an entry on its connection. For an entry of this length the lease is extended beforehand.
const LARGE: usize = 1 << 20;

/// The lease of one key.
#[derive(Clone, Copy)]
pub(super) struct Held<'k> {
    pub(super) key: &'k [u8],
    pub(super) token: u64,
}

impl Store {
    /// A token for a new lease: neither zero nor the mark of a failure.
    pub(super) fn token(&self) -> u64 {
        self.client.inner.random().clamp(1, FAILED - 1)
    }

    /// Takes a lease. `seen` is the end of freshness of the entry that the caller saw, if there was one.
    pub(super) async fn take(&self, lease: Held<'_>, seen: Option<u64>) -> Result<Changed> {
        let (now, ttl) = (now(), millis(LEASE));
        let mut entry = Vec::new();
        let head = Head { lease: lease.token, lease_until: now + ttl, ..Head::new(Kind::Loading) };
        head.encode(&mut entry);
        let Some(seen) = seen else {
            // The common case needs no script.
            let created: bool = self.run(&set_new(lease.key, &entry, ttl)).await?.into()?;
            return Ok(if created { Changed::Yes } else { Changed::No });
        };
        self.change(lease.key, &Change::Take { entry: &entry, now, ttl, seen }).await
    }

    /// Renews leases for as long as `work` takes.
    pub(super) async fn holding<F: Future>(&self, leases: &[Held<'_>], work: F) -> F::Output {
        let renewals = leases.iter().map(|lease| async move {
            loop {
                sleep(LEASE / 3).await;
                self.renew(*lease, LEASE).await;
            }
        });
        // Each lease has its own loop, so that a primary that hangs does not delay the leases of others.
        let background = async {
            join_all(renewals).await;
            std::future::pending().await
        };
        beside(work, background).await
    }

    /// Stores an entry, if the lease is still there.
    pub(super) async fn fill(&self, lease: Held<'_>, entry: &[u8], ttl: u64) -> Result<Changed> {
        if entry.len() >= LARGE {
            self.renew(lease, LEASE + self.patience_for(entry.len())).await;
        }
        self.change(lease.key, &Change::Fill { entry, token: lease.token, ttl }).await
    }

    /// Lets others try: at once where there is nothing to serve, else after `pause`.
    pub(super) async fn release(&self, lease: Held<'_>, pause: Duration) {
        let until = if pause.is_zero() { 0 } else { now() + millis(pause) };
        let release = Change::Release { token: lease.token, until };
        if let Err(error) = self.change(lease.key, &release).await {
            tracing::debug!(%error, "cannot give a lease back; it will run out");
        }
    }

    async fn renew(&self, lease: Held<'_>, time: Duration) {
        let ttl = millis(time);
        let renew = Change::Renew { token: lease.token, until: now() + ttl, ttl };
        // A lost lease shows when the value is stored.
        let _ = self.change(lease.key, &renew).await;
    }
}
