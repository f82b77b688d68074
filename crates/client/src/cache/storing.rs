//! From a value to the entry that is sent to the server: encoding, compression, chunks and the head.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::error::{Error, Result as StoreResult};

use super::basis::Basis;
use super::change::Changed;
use super::entry::{Entry, Head, Kind, millis, now, pack};
use super::lease::{FAILED_PAUSE, Held};
use super::parts::Inherited;
use super::policy::{LAG_MAX, Policy};
use super::store::ttl_millis;
use super::{Cache, CacheError, Cached, Loaded};

/// A value as bytes, with what its entry says about it.
pub(super) struct Encoded {
    /// Nothing if the loader found no value.
    body: Option<Vec<u8>>,
    packing: u8,
    version: u64,
    ttl: Option<Duration>,
    pub(super) age: Duration,
    pub(super) inherited: Inherited,
}

impl Encoded {
    /// Takes over what the value depends on. Its load has begun at `started`.
    pub(super) fn inherit(&mut self, inherited: Inherited, started: Instant) {
        let age =
            inherited.as_of().map_or(Duration::ZERO, |it| started.saturating_duration_since(it));
        (self.age, self.inherited) = (age.min(LAG_MAX), inherited);
    }

    /// Whether the policy wants an entry for it.
    pub(super) fn is_wanted(&self, policy: &Policy) -> bool {
        (self.body.is_some() || policy.absent.is_some()) && self.inherited != Inherited::Unknown
    }
}

impl<V: Cached> Cache<V> {
    /// Encodes and compresses a value. Fails if a hit would not return the same value.
    pub(super) fn encode(
        &self,
        loaded: &Loaded<V>,
        policy: &Policy,
    ) -> Result<Encoded, CacheError> {
        let mut encoded = Encoded {
            body: None,
            packing: 0,
            version: loaded.version,
            ttl: loaded.ttl,
            age: Duration::ZERO,
            inherited: Inherited::Nothing,
        };
        if let Some(value) = &loaded.value {
            let (format, bytes) = self.shared.encoding.encode(value)?;
            let (compression, body) = pack(bytes, policy.compression, policy.compress_min);
            (encoded.packing, encoded.body) = (format << 4 | compression, Some(body));
        }
        Ok(encoded)
    }

    /// Runs `encode` on a thread for blocking work. A large value takes long, and its lease must be renewed meanwhile.
    pub(super) async fn aside<T: Send + 'static>(
        &self,
        policy: &Policy,
        encode: impl FnOnce(&Self, &Policy) -> T + Send + 'static,
    ) -> Result<T, CacheError> {
        let (cache, limit, policy) = (self.clone(), policy.timeout, policy.clone());
        let task = tokio::task::spawn_blocking(move || encode(&cache, &policy));
        let outcome = tokio::time::timeout(limit, task).await;
        outcome.map_err(|_| CacheError::Timeout(limit))?.map_err(panicked)
    }

    /// A value as it is stored, and for how long its key lives. Long ones go into chunks first.
    pub(super) async fn entry(
        &self,
        encoded: Encoded,
        policy: &Policy,
        basis: &Basis,
        load_time: Duration,
    ) -> StoreResult<(Entry, u64)> {
        let (tags, inherited) = match basis {
            Basis::Stamps(stamps) => (stamps.clone(), self.without_own(encoded.inherited, policy)),
            Basis::Ticket(_) => {
                match self.shared.names_to_store(policy, &encoded.inherited).await {
                    Some(names) => (Vec::new(), names.into()),
                    None => return Err(Error::usage("the server cannot index the value's tags")),
                }
            }
        };
        let fresh = match (&encoded.body, encoded.ttl, policy.absent) {
            (_, Some(ttl), _) | (None, None, Some(ttl)) => ttl,
            _ => policy.ttl,
        };
        let chance = self.shared.store.client.inner.unit();
        let fresh = fresh.mul_f64(1.0 - policy.jitter * chance);
        let life = fresh.saturating_add(policy.revalidate.max(policy.on_error));
        let now = now();
        let mut head = Head::new(if encoded.body.is_some() { Kind::Value } else { Kind::Absent });
        (head.packing, head.version) = (encoded.packing, encoded.version);
        head.fresh_until = now.saturating_add(millis(fresh).max(1));
        head.until = now.saturating_add(millis(life).max(1));
        head.load_ms = u32::try_from(load_time.as_millis()).unwrap_or(u32::MAX);
        let ttl = ttl_millis(life);
        let mut body = Bytes::from(encoded.body.unwrap_or_default());
        if body.len() > policy.chunk && !inherited.is_followed() {
            match self.shared.store.scatter(&body, policy.chunk, ttl).await {
                Ok(list) => (body, head.kind) = (list.into(), Kind::Chunked),
                // The chunks lie outside the prefix to which a user may be confined. The value is then stored whole.
                Err(error) if error.has_code("NOPERM") => {}
                Err(error) => return Err(error),
            }
        }
        Ok((Entry { head, tags, inherited, body }, ttl))
    }

    /// Leaves out the stamps of the policy's own tags, which are older and are checked anyway.
    fn without_own(&self, inherited: Inherited, policy: &Policy) -> Inherited {
        let Inherited::Known(parts) = inherited else { return inherited };
        let mut parts = Arc::unwrap_or_clone(parts);
        for tag in policy.tags.iter() {
            parts.remove(&self.shared.tag_key(tag));
        }
        parts.into()
    }

    /// Stores a loaded entry under its lease, and counts the outcome. Tells whether it was stored.
    pub(super) async fn fill(
        &self,
        lease: Held<'_>,
        entry: Entry,
        ttl: u64,
        ticket: &[Vec<u8>],
    ) -> bool {
        let counters = &self.shared.counters;
        match self.shared.store.fill(lease, entry, ttl, ticket).await {
            Ok(Changed::Yes) => return true,
            Ok(Changed::No | Changed::Foreign) => {
                counters.superseded.add(1);
                // The lease is still there if the value's version was too old.
                self.shared.store.release(lease, FAILED_PAUSE).await;
            }
            Err(error) => {
                tracing::debug!(%error, "cannot store a value");
                counters.store_errors.add(1);
                self.shared.store.abandon(lease);
            }
        }
        false
    }
}

/// The error for a task of the application's code that did not return.
pub(super) fn panicked(failure: tokio::task::JoinError) -> CacheError {
    let Ok(panic) = failure.try_into_panic() else {
        return CacheError::Panicked("its runtime has shut down".into());
    };
    let panic: &(dyn Any + Send) = &*panic;
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    CacheError::Panicked(Arc::from(text.unwrap_or_default()))
}
