//! Leases: the right to store a loaded value. A lease is short, and is renewed from the moment it is taken until the
//! value is stored.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::error::Result;
use crate::join::{beside, join_all};

use super::change::{Change, Changed};
use super::entry::{Entry, FAILED, Head, Kind, millis, now};
use super::store::{Store, set_new};

/// A lease lasts so long without a renewal: after a crash of its holder others wait no longer.
const LEASE: Duration = Duration::from_secs(3);
/// After a failed load others serve the old value for so long before they try.
pub(super) const FAILED_PAUSE: Duration = Duration::from_secs(1);
/// Renewals wait behind an entry on its connection. For an entry of this length the lease is extended beforehand.
const LARGE: usize = 1 << 20;
/// A renewal replaces the end of a lease, so a shared one must last as long as the other libraries expect by default.
const SHARED_LEASE: Duration = Duration::from_secs(10);
const RELEASE_RETRY: Duration = Duration::from_millis(250);
/// A load's token has the server's layout: the bits 01, random bits, and these low bits of the time at which the lease began.
const CLOCK_BITS: u64 = (1 << 22) - 1;
const AGE_MAX_MS: u64 = 3_600_000;

/// The lease of one key.
#[derive(Clone, Copy)]
pub(super) struct Held<'k> {
    pub(super) key: &'k [u8],
    pub(super) token: u64,
    /// The lease is another load's. This one may store under it, but does not release it.
    pub(super) is_shared: bool,
}

impl<'k> Held<'k> {
    pub(super) fn own(key: &'k [u8], token: u64) -> Self {
        Self { key, token, is_shared: false }
    }
}

/// A running lease, as other callers see it.
#[derive(Clone, Copy)]
pub(super) struct Holder {
    pub(super) token: u64,
    /// Zero if it is not known.
    pub(super) age: Duration,
    /// Further loads may store under it. That excludes a reservation for a write, whose token holds no time.
    is_shareable: bool,
}

impl Holder {
    pub(super) fn of(head: &Head, now: u64) -> Self {
        let (token, since_stored) = (head.lease, now.saturating_sub(head.stored));
        let age = age_ms(token, now);
        let (age, has_time) = match head.kind {
            Kind::Loading => (since_stored, age_ms(token, head.stored) == 0),
            _ if token >> 62 == 1 && age <= since_stored.min(AGE_MAX_MS) => (age, true),
            _ => (0, false),
        };
        Self { token, age: Duration::from_millis(age), is_shareable: has_time && token >> 62 == 1 }
    }

    pub(super) fn shared_token(self) -> Option<u64> {
        self.is_shareable.then_some(self.token)
    }
}

fn age_ms(token: u64, now: u64) -> u64 {
    now.wrapping_sub(token) & CLOCK_BITS
}

/// Leases that are released in the background if this is dropped with them, as after a cancellation or a lost connection.
pub(super) struct Unused<'s> {
    pub(super) store: &'s Store,
    pub(super) leases: Vec<(Vec<u8>, u64)>,
}

impl Drop for Unused<'_> {
    fn drop(&mut self) {
        if !self.leases.is_empty()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
            && let Ok(permit) = Arc::clone(&self.store.releases).try_acquire_owned()
        {
            let (store, leases) = (self.store.sibling(), std::mem::take(&mut self.leases));
            runtime.spawn(timeout(LEASE, async move {
                let _permit = permit;
                for (key, token) in leases {
                    while store.change(&key, &Change::Release { token, until: 0 }).await.is_err() {
                        sleep(RELEASE_RETRY).await;
                    }
                }
            }));
        }
    }
}

impl Store {
    /// A token for a load that begins now.
    pub(super) fn token(&self) -> u64 {
        (self.client.inner.random() >> 2 | 1 << 62) & !CLOCK_BITS | now() & CLOCK_BITS
    }

    /// A token that no load shares, and that is not the mark of a failure.
    pub(super) fn reservation_token(&self) -> u64 {
        (self.client.inner.random() | 1 << 63).min(FAILED - 1)
    }

    /// Releases a lease as soon as its server answers again.
    pub(super) fn abandon(&self, lease: Held<'_>) {
        if !lease.is_shared {
            drop(Unused { store: self, leases: vec![(lease.key.to_vec(), lease.token)] });
        }
    }

    /// Takes a lease. `seen` is the end of freshness of the entry that the caller saw, if there was one.
    pub(super) async fn take(&self, lease: Held<'_>, seen: Option<u64>) -> Result<Changed> {
        let (now, ttl) = (now(), millis(LEASE));
        let mut entry = Vec::new();
        let stored = now.saturating_sub(age_ms(lease.token, now));
        let head =
            Head { lease: lease.token, lease_until: now + ttl, stored, ..Head::new(Kind::Loading) };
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
            if lease.is_shared {
                // The owner may have died, and its lease may be about to end.
                self.renew(*lease, LEASE).await;
            }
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
    pub(super) async fn fill(
        &self,
        lease: Held<'_>,
        entry: Entry,
        ttl: u64,
        ticket: &[Vec<u8>],
    ) -> Result<Changed> {
        if entry.body.len() >= LARGE {
            self.renew(lease, LEASE + self.patience_for(entry.body.len())).await;
        }
        if entry.inherited.is_followed() {
            return self.fill_followed(lease, entry, ticket).await;
        }
        let has_names = entry.inherited.names().next().is_some();
        let entry = &entry.encode();
        let fill = |ticket| Change::Fill { entry, token: lease.token, ttl, ticket };
        match self.change(lease.key, &fill(ticket)).await? {
            // No script can check a ticket, but the lease suffices for a value that depends only on its key.
            Changed::No
                if !ticket.is_empty() && !has_names && !self.may_have_commands(lease.key) =>
            {
                self.change(lease.key, &fill(&[])).await
            }
            changed => Ok(changed),
        }
    }

    /// Lets others try: at once where there is nothing to serve, else after `pause`.
    pub(super) async fn release(&self, lease: Held<'_>, pause: Duration) {
        if lease.is_shared {
            return;
        }
        let until = if pause.is_zero() { 0 } else { now() + millis(pause) };
        let release = Change::Release { token: lease.token, until };
        if let Err(error) = self.change(lease.key, &release).await {
            tracing::debug!(%error, "cannot give a lease back yet");
            self.abandon(lease);
        }
    }

    async fn renew(&self, lease: Held<'_>, time: Duration) {
        let ttl = millis(if lease.is_shared { time.max(SHARED_LEASE) } else { time });
        let renew = Change::Renew { token: lease.token, until: now() + ttl, ttl };
        // A lost lease shows when the value is stored.
        let _ = self.change(lease.key, &renew).await;
    }
}
