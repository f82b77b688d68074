//! `get_or_load`: who loads, who waits, and whose result may be stored.

use std::error::Error as StdError;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::change::Changed;
use super::entry::{TagStamp, millis};
use super::flight::{Flight, Outcome};
use super::lease::{FAILED_PAUSE, Held};
use super::policy::Policy;
use super::reading::{Lease, Seen, Worth};
use super::storing::{Encoded, panicked};
use super::{Cache, CacheError, Cached, Fetched, Loaded, Source};

/// A task that waits for another process's load looks again after a sixteenth of the time waited so far: nobody waits much
/// longer than the load takes, and long ones cost few looks.
const POLL_SHARE: u32 = 16;
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(50);
/// Where no lease can be had, callers gather for so long before a load that serves all of them.
const GATHER: Duration = Duration::from_millis(1);

impl<V: Cached> Cache<V> {
    /// The value of a key: from the cache, or from `load`, whose result is cached as `policy` says.
    ///
    /// However many tasks and processes ask at once, one loads. `load` runs in a task of its own and finishes even
    /// if its caller goes away. If the server cannot be reached, values come from `load` alone.
    ///
    /// A value that was loaded before an acknowledged invalidation is never stored after it. A value that a hit would
    /// not return unchanged, such as a NaN in JSON, is the error [`CacheError::Value`].
    ///
    /// `load` cannot borrow from its caller, since it may run in the background after this call has returned. Give it a
    /// clone of the pool or `Arc` that it needs: `let db = self.db.clone();`, then
    /// `move || async move { db.user(id).await }`.
    pub async fn get_or_load<F, L, E>(
        &self,
        key: impl AsRef<[u8]>,
        policy: &Policy,
        load: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Option<Arc<V>>, CacheError>
    where
        F: Future<Output = Result<L, E>> + Send + 'static,
        L: Into<Loaded<V>> + Send + 'static,
        E: Into<Box<dyn StdError + Send + Sync>> + Send + 'static,
    {
        self.fetch(key, policy, load).await.map(|found| found.value)
    }

    /// As [`Cache::get_or_load`], and tells where the value came from.
    pub async fn fetch<F, L, E>(
        &self,
        key: impl AsRef<[u8]>,
        policy: &Policy,
        load: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Fetched<V>, CacheError>
    where
        F: Future<Output = Result<L, E>> + Send + 'static,
        L: Into<Loaded<V>> + Send + 'static,
        E: Into<Box<dyn StdError + Send + Sync>> + Send + 'static,
    {
        let (shared, key) = (&*self.shared, key.as_ref());
        if let Some(found) = self.queued(key, policy) {
            return Ok(found);
        }
        let client = &shared.store.client.inner;
        let copy = match shared.copies {
            0 | 1 => 0,
            // The copies are invalidated only after the first one.
            _ if client.backlog.is_used() && client.backlog.holds(&shared.key(key, 0)) => 0,
            n => u32::try_from(client.chance()).unwrap_or(0) % n,
        };
        let whole = shared.key(key, copy);
        if let Some(found) = self.near_hit(&whole, policy) {
            return Ok(found);
        }
        if copy == 0 {
            return self.fetch_one(whole, policy, load).await;
        }
        // A copy is loaded from the first one, and lives no longer than it.
        let (cache, first, inner_policy) = (self.clone(), shared.key(key, 0), policy.clone());
        let from_first = move || async move {
            let found = cache.fetch_one(first, &inner_policy, load).await?;
            let ttl = found.fresh_for.min(cache.shared.copy_ttl);
            let ttl = Some(ttl.max(Duration::from_millis(1)));
            Ok::<_, CacheError>(Loaded { value: found.value, version: found.version, ttl })
        };
        self.fetch_one(whole, &policy.clone().for_copies(), from_first).await
    }

    /// A write that the database has yet to get is newer than anything else.
    pub(super) fn queued(&self, key: &[u8], policy: &Policy) -> Option<Fetched<V>> {
        let change = self.shared.queued.get()?.get(key)?;
        Some(Fetched {
            value: Some(change.value),
            source: Source::Near,
            version: change.version,
            age: Duration::ZERO,
            fresh_for: policy.ttl,
        })
    }

    pub(super) fn near_hit(&self, key: &[u8], policy: &Policy) -> Option<Fetched<V>> {
        let shared = &*self.shared;
        let max_stale = millis(policy.near?);
        // Before the lookup: a repeated invalidation ends the near entry first, and leaves the backlog afterwards.
        if shared.is_invalidated(key, policy) {
            return None;
        }
        let kept = shared.near.get(&shared.store.client.inner, key, max_stale)?;
        shared.counters.near_hits.add(1);
        Some(kept.found.clone())
    }

    async fn fetch_one<F, L, E>(
        &self,
        key: Vec<u8>,
        policy: &Policy,
        load: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Fetched<V>, CacheError>
    where
        F: Future<Output = Result<L, E>> + Send + 'static,
        L: Into<Loaded<V>> + Send + 'static,
        E: Into<Box<dyn StdError + Send + Sync>> + Send + 'static,
    {
        let fetched = timeout(policy.timeout, self.fetch_in_time(&key, policy, load)).await;
        fetched.unwrap_or(Err(CacheError::Timeout(policy.timeout)))
    }

    async fn fetch_in_time<F, L, E>(
        &self,
        key: &[u8],
        policy: &Policy,
        load: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Fetched<V>, CacheError>
    where
        F: Future<Output = Result<L, E>> + Send + 'static,
        L: Into<Loaded<V>> + Send + 'static,
        E: Into<Box<dyn StdError + Send + Sync>> + Send + 'static,
    {
        let counters = &self.shared.counters;
        let began = Instant::now();
        let mut load = Some(load);
        let mut exact = false;
        loop {
            let looked = Instant::now();
            let seen = self.look(key, policy, exact).await;
            if let Some(found) = seen.servable() {
                let stale = found.source == Source::Stale;
                if stale { &counters.stale_hits } else { &counters.hits }.add(1);
                if matches!(seen.worth, Worth::Due | Worth::Revalidate)
                    && seen.lease == Lease::Free
                    && let (_, Some(flight)) = self.shared.flights.join(key)
                    && let Some(load) = load.take()
                {
                    counters.refreshes.add(1);
                    tokio::spawn(Load::new(self, policy, (seen, looked), true).run(flight, load));
                }
                return Ok(found);
            }
            counters.misses.add(1);
            let (mut waiter, flight) = self.shared.flights.join(key);
            // A load of somebody else's leaves ours for the next round.
            if let Some(flight) = flight
                && let Some(load) = load.take()
            {
                tokio::spawn(Load::new(self, policy, (seen, looked), false).run(flight, load));
            }
            let Ok(outcome) = waiter.wait_for(Option::is_some).await.map(|outcome| outcome.clone())
            else {
                return Err(CacheError::Panicked("the task that loads has ended".into()));
            };
            match outcome {
                // A value from before this call began may be older than an invalidation that the caller knows of, and
                // an error from before says nothing about now.
                Some(outcome) if outcome.as_of >= began => return outcome.result,
                _ => exact = true,
            }
        }
    }
}

impl<V> Seen<V> {
    /// The value, if it may be served without a load.
    pub(super) fn servable(&self) -> Option<Fetched<V>> {
        let may = match self.worth {
            Worth::Fresh | Worth::Due | Worth::Revalidate => true,
            Worth::OnError => self.lease == Lease::Failed,
            Worth::Nothing => false,
        };
        if may { self.found.clone() } else { None }
    }
}

/// One load: lease, loader, storage.
struct Load<V> {
    cache: Cache<V>,
    policy: Policy,
    seen: Seen<V>,
    /// Just before the server was asked for `seen`: what it says may have changed since.
    looked: Instant,
    background: bool,
    token: u64,
    began: Instant,
}

/// What a loader returned.
struct Finished<V> {
    found: Fetched<V>,
    encoded: Encoded,
    /// How long the loader ran.
    took: Duration,
}

/// Whether this process may store what it loads.
enum Right<V> {
    Lease,
    /// No lease is to be had; the value goes to the callers only.
    None,
    /// Another process has loaded meanwhile.
    Done(Outcome<V>),
}

impl<V: Cached> Load<V> {
    fn new(
        cache: &Cache<V>,
        policy: &Policy,
        (seen, looked): (Seen<V>, Instant),
        background: bool,
    ) -> Self {
        Self {
            cache: cache.clone(),
            policy: policy.clone(),
            seen,
            looked,
            background,
            token: cache.shared.store.token(),
            began: Instant::now(),
        }
    }

    async fn run<F, L, E>(mut self, flight: Flight<V>, load: impl FnOnce() -> F + Send + 'static)
    where
        F: Future<Output = Result<L, E>> + Send + 'static,
        L: Into<Loaded<V>> + Send + 'static,
        E: Into<Box<dyn StdError + Send + Sync>> + Send + 'static,
    {
        let key = flight.key().to_vec();
        let outcome = match self.right(&key).await {
            Right::Done(outcome) => outcome,
            Right::Lease => {
                let lease = Held { key: &key, token: self.token };
                self.cache.shared.store.holding(&[lease], self.load_and_store(lease, load)).await
            }
            Right::None => {
                sleep(GATHER).await;
                let started = Instant::now();
                match self.load(load).await {
                    Ok(done) => Outcome { result: Ok(done.found), as_of: started },
                    Err(error) => self.failed(error, started),
                }
            }
        };
        flight.land(outcome);
    }

    async fn load_and_store<F, L, E>(
        &self,
        lease: Held<'_>,
        load: impl FnOnce() -> F + Send + 'static,
    ) -> Outcome<V>
    where
        F: Future<Output = Result<L, E>> + Send + 'static,
        L: Into<Loaded<V>> + Send + 'static,
        E: Into<Box<dyn StdError + Send + Sync>> + Send + 'static,
    {
        let shared = &self.cache.shared;
        // A tag that changes during the load ends what is loaded.
        let stamps = shared.stamps(&self.policy).await;
        let started = Instant::now();
        match (self.load(load).await, stamps) {
            (Ok(done), Ok(stamps)) if done.encoded.is_wanted(&self.policy) => {
                let current = self.store(lease, done.encoded, stamps, done.took).await;
                Outcome { result: Ok(done.found), as_of: current.unwrap_or(started) }
            }
            (done, _) => {
                shared.store.release(lease, FAILED_PAUSE).await;
                match done {
                    Ok(done) => Outcome { result: Ok(done.found), as_of: started },
                    Err(error) => self.failed(error, started),
                }
            }
        }
    }

    /// Gets the lease, or waits until somebody else has loaded.
    async fn right(&mut self, key: &[u8]) -> Right<V> {
        loop {
            if self.seen.unusable {
                return Right::None;
            }
            let lease = Held { key, token: self.token };
            match self.cache.shared.store.take(lease, self.seen.entry()).await {
                Ok(Changed::Yes) => return Right::Lease,
                Ok(Changed::Foreign) => return Right::None,
                Ok(Changed::No) => {}
                Err(error) => {
                    tracing::debug!(%error, "cannot take a lease");
                    self.cache.shared.counters.store_errors.add(1);
                    return Right::None;
                }
            }
            if self.background {
                // Another process refreshes; the tasks that wait here look for themselves.
                let result = match self.seen.found.clone() {
                    Some(found) => Ok(found),
                    None => Err(CacheError::Timeout(self.began.elapsed())),
                };
                return Right::Done(Outcome { result, as_of: self.looked });
            }
            // The holder renews its lease while it lives. One that takes longer than this caller will wait gets
            // company, whose value is not stored.
            if self.began.elapsed() > self.policy.timeout / 2 {
                return Right::None;
            }
            sleep((self.began.elapsed() / POLL_SHARE).clamp(POLL_MIN, POLL_MAX)).await;
            self.looked = Instant::now();
            self.seen = self.cache.look(key, &self.policy, true).await;
            if let Some(found) = self.seen.servable() {
                return Right::Done(Outcome { result: Ok(found), as_of: self.looked });
            }
        }
    }

    /// Runs the loader in a task of its own, so that a panic or a blocked thread stays there. Its value is encoded even
    /// if it will not be stored: whether a call fails must not depend on the state of the cache server.
    async fn load<F, L, E>(
        &self,
        load: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Finished<V>, CacheError>
    where
        F: Future<Output = Result<L, E>> + Send + 'static,
        L: Into<Loaded<V>> + Send + 'static,
        E: Into<Box<dyn StdError + Send + Sync>> + Send + 'static,
    {
        self.cache.shared.counters.loads.add(1);
        // A little before the callers give up, so that they hear why or get the old value.
        let left = self.policy.timeout.mul_f64(0.9).saturating_sub(self.began.elapsed());
        let task = async move { load().await.map(Into::into).map_err(|error| error.into()) };
        let (started, mut task) = (Instant::now(), AbortOnDrop(tokio::spawn(task)));
        let Ok(loaded) = timeout(left, &mut task.0).await else {
            return Err(CacheError::Timeout(self.policy.timeout));
        };
        let loaded: Loaded<V> = loaded.map_err(panicked)?.map_err(loader_error)?;
        let (found, took) = (self.fetched(&loaded), started.elapsed());
        let encode = move |cache: &Cache<V>, policy: &Policy| cache.encode(&loaded, policy);
        Ok(Finished { found, took, encoded: self.cache.aside(&self.policy, encode).await?? })
    }

    /// Stores a value under the lease. If that succeeds, returns a moment at which the value was still current.
    async fn store(
        &self,
        lease: Held<'_>,
        encoded: Encoded,
        stamps: Vec<TagStamp>,
        load_time: Duration,
    ) -> Option<Instant> {
        let (shared, policy) = (&self.cache.shared, &self.policy);
        let (entry, ttl) = match self.cache.entry(encoded, policy, stamps.clone(), load_time).await
        {
            Ok(entry) => entry,
            Err(error) => {
                tracing::warn!(%error, cache = &*shared.name, "cannot store a value");
                shared.counters.store_errors.add(1);
                shared.store.release(lease, FAILED_PAUSE).await;
                return None;
            }
        };
        // The lease survives the invalidation of a tag, and one that has not reached the server. Callers that joined
        // this load may know of either.
        let checked = Instant::now();
        if shared.is_invalidated(lease.key, policy)
            || shared.stamps(policy).await.ok() != Some(stamps)
        {
            shared.counters.superseded.add(1);
            shared.store.release(lease, Duration::ZERO).await;
            return None;
        }
        self.cache.fill(lease, &entry, ttl).await.then_some(checked)
    }

    fn fetched(&self, loaded: &Loaded<V>) -> Fetched<V> {
        Fetched {
            value: loaded.value.clone(),
            source: Source::Loader,
            version: loaded.version,
            age: Duration::ZERO,
            fresh_for: loaded.ttl.unwrap_or(self.policy.ttl),
        }
    }

    /// The old value, if the policy lets it stand in for a failed load.
    fn failed(&self, error: CacheError, started: Instant) -> Outcome<V> {
        self.cache.shared.counters.load_errors.add(1);
        let old = self.seen.found.clone().filter(|_| self.seen.worth != Worth::Nothing);
        match old {
            Some(found) if !self.policy.on_error.is_zero() => {
                tracing::warn!(%error, cache = &*self.cache.shared.name, "serving an old value");
                self.cache.shared.counters.stale_hits.add(1);
                let found = Fetched { source: Source::Stale, ..found };
                Outcome { result: Ok(found), as_of: self.looked }
            }
            _ => Outcome { result: Err(error), as_of: started },
        }
    }
}

/// A load that is given up does not go on.
struct AbortOnDrop<T>(tokio::task::JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// An error of ours comes back as it was: copies are loaded through the cache itself.
pub(super) fn loader_error(error: Box<dyn StdError + Send + Sync>) -> CacheError {
    match error.downcast::<CacheError>() {
        Ok(own) => *own,
        Err(error) => CacheError::Loader(error.into()),
    }
}
