//! `get_or_load`: who loads, who waits, and whose result may be stored.

use std::convert::Infallible;
use std::error::Error as StdError;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::error::Error;
use crate::join::{beside, either};

use super::basis::Basis;
use super::change::Changed;
use super::entry::millis;
use super::flight::{Crowd, Flight, Outcome, State};
use super::lease::{FAILED_PAUSE, Held, Holder};
use super::parts::{Form, Inherited};
use super::policy::Policy;
use super::reading::{Lease, Seen, Worth};
use super::storing::{Encoded, panicked};
use super::waiting::{Permit, Wait, is_in_loader};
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
    /// However many tasks and processes ask at once, one loads, unless it takes longer than [`Policy::max_wait`].
    /// `load` runs in a task of its own and finishes even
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
            shared.bequeath(&[shared.key(key, 0)], &shared.policy_of(key, policy)).await;
            return Ok(found);
        }
        let client = &shared.store.client.inner;
        let copy = match shared.copies {
            0 | 1 => 0,
            _ if is_in_loader() => 0,
            // The copies are invalidated only after the first one.
            _ if client.backlog.is_used() && client.backlog.holds(&shared.key(key, 0)) => 0,
            n => u32::try_from(client.chance()).unwrap_or(0) % n,
        };
        let whole = shared.key(key, copy);
        if let Some(found) = self.near_hit(&whole, policy) {
            return Ok(found);
        }
        let policy = &*shared.policy_of(key, policy);
        if copy == 0 {
            return self.fetch_one(whole, policy, load).await;
        }
        // A copy is loaded from the first one, and lives no longer than it.
        let (cache, first, inner_policy) = (self.clone(), shared.key(key, 0), policy.clone());
        let from_first = move || async move {
            let found = cache.fetch_one(first, &inner_policy, load).await?;
            let ttl = found.fresh_for.min(cache.shared.copy_ttl);
            let ttl = Some(ttl.max(Duration::from_millis(1)));
            Ok::<_, CacheError>(Loaded { version: found.version, ttl, ..Loaded::of(found.value) })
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
            inherited: Inherited::Nothing,
        })
    }

    pub(super) fn near_hit(&self, key: &[u8], policy: &Policy) -> Option<Fetched<V>> {
        let shared = &*self.shared;
        let max_stale = millis(policy.near?);
        // Before the lookup: a repeated invalidation ends the near entry first, and leaves the backlog afterwards.
        let may_be_listed = shared.store.client.inner.backlog.is_used() && shared.declares_tags();
        if may_be_listed || shared.is_invalidated(key, policy) || is_in_loader() {
            return None;
        }
        let kept = shared.near.get(&shared.store.client.inner, key, max_stale)?;
        if shared.is_part_invalidated(&kept.found.inherited) {
            return None;
        }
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
        let fetch = async {
            let heir = self.shared.bequeath(&[&key], policy).await;
            let found = self.fetch_in_time(&key, policy, load).await?;
            if let Some(heir) = heir {
                heir.add(&found.inherited);
            }
            Ok(found)
        };
        timeout(policy.timeout, fetch).await.unwrap_or(Err(CacheError::Timeout(policy.timeout)))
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
        let seen = self.look(key, policy, false).await;
        let Some(found) = seen.servable() else {
            counters.misses.add(1);
            let mut own = Box::new(Load::new(self, key, policy, seen, began));
            if let Some(result) = own.wait_in_process().await {
                return result;
            }
            let (caller, result) = oneshot::channel();
            let was_waiter = own.has_waited || own.seen.holder.is_some();
            let arrivals = was_waiter.then(|| own.crowd.state.subscribe());
            tokio::spawn(own.run(Some(caller), load));
            let ended = |_| Err(CacheError::Panicked("the task that loads has ended".into()));
            let loaded = async { result.await.unwrap_or_else(ended) };
            return either(loaded, first_value(arrivals, began)).await;
        };
        if found.source == Source::Stale { &counters.stale_hits } else { &counters.hits }.add(1);
        let is_overdue = |it: Holder| it.age >= policy.wait_limit();
        if matches!(seen.worth, Worth::Due | Worth::Revalidate) && seen.lease == Lease::Free
            || seen.worth == Worth::Revalidate && seen.holder.is_some_and(is_overdue)
        {
            let mut refresh = Box::new(Load::new(self, key, policy, seen, began));
            refresh.flight = refresh.crowd.lead(None);
            if refresh.flight.is_some() {
                counters.refreshes.add(1);
                tokio::spawn(refresh.run(None, load));
            }
        }
        Ok(found)
    }
}

/// A waiter that has started a load of its own still takes the first value that arrives. Without `arrivals`, this never ends.
async fn first_value<V>(
    arrivals: Option<watch::Receiver<State<V>>>,
    began: Instant,
) -> Result<Fetched<V>, CacheError> {
    if let Some(mut arrivals) = arrivals {
        while arrivals.changed().await.is_ok() {
            if let Some(value) = arrivals.borrow().value_for(began) {
                return value;
            }
        }
    }
    std::future::pending().await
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
    wait: Wait,
    has_waited: bool,
    crowd: Arc<Crowd<V>>,
    /// A call within a load of the same key has none.
    flight: Option<Flight<V>>,
    permit: Option<Permit>,
}

type Caller<V> = oneshot::Sender<Result<Fetched<V>, CacheError>>;

/// What a loader returned.
struct Finished<V> {
    found: Fetched<V>,
    encoded: Encoded,
    /// How long the loader ran.
    took: Duration,
}

/// Whether this process may store what it loads.
enum Right<V> {
    Lease {
        token: u64,
        is_shared: bool,
    },
    /// No lease is to be had; the value goes to the callers only.
    None,
    /// Another process has loaded meanwhile.
    Done(Outcome<V>),
}

impl<V: Cached> Load<V> {
    fn new(cache: &Cache<V>, key: &[u8], policy: &Policy, seen: Seen<V>, began: Instant) -> Self {
        let mut wait = Wait::new(policy, began);
        wait.observe(seen.holder);
        Self {
            cache: cache.clone(),
            policy: policy.clone(),
            seen,
            looked: began,
            wait,
            has_waited: false,
            crowd: cache.shared.flights.crowd(key),
            flight: None,
            permit: None,
        }
    }

    /// Waits for the other callers in this process. Returns their result, or `None` when it is this caller's turn.
    async fn wait_in_process(&mut self) -> Option<Result<Fetched<V>, CacheError>> {
        let (shared, began) = (self.cache.shared.clone(), self.wait.began);
        if self.wait.is_nested(&shared, &self.crowd.key) {
            self.seen.unusable = true;
            return None;
        }
        let mut changes = self.crowd.state.subscribe();
        loop {
            let now = Instant::now();
            let overdue_at = {
                let state = changes.borrow_and_update();
                if let Some(result) = state.result_for(began) {
                    return Some(result);
                }
                self.wait.is_voided |= state.voided_at > Some(began);
                state.next_overdue(now)
            };
            self.flight = self.crowd.lead(Some(began));
            if self.flight.is_some() {
                // The load that has made room may have left a result.
                return changes.borrow().result_for(began);
            }
            self.note_wait();
            let pause = overdue_at.map_or(self.policy.timeout, |at| at - now);
            let _ = timeout(pause, changes.changed()).await;
        }
    }

    fn note_wait(&mut self) {
        if !std::mem::replace(&mut self.has_waited, true) {
            self.cache.shared.counters.waits.add(1);
        }
        self.wait.warn_if_long(&self.cache.shared);
    }

    /// A refresh in the background has no caller.
    async fn run<F, L, E>(
        mut self: Box<Self>,
        caller: Option<Caller<V>>,
        load: impl FnOnce() -> F + Send + 'static,
    ) where
        F: Future<Output = Result<L, E>> + Send + 'static,
        L: Into<Loaded<V>> + Send + 'static,
        E: Into<Box<dyn StdError + Send + Sync>> + Send + 'static,
    {
        let crowd = self.crowd.clone();
        let outcome = match self.right(&crowd.key, caller.is_none()).await {
            Right::Done(outcome) => outcome,
            Right::Lease { token, is_shared } => {
                self.begin(is_shared);
                let lease = Held { key: &crowd.key, token, is_shared };
                self.cache.shared.store.holding(&[lease], self.load_and_store(lease, load)).await
            }
            Right::None => {
                let permit = timeout(self.policy.timeout, self.wait.permit(&self.cache.shared));
                // By then the caller has had its own timeout.
                let Ok(permit) = permit.await else { return };
                self.permit = permit;
                sleep(GATHER).await;
                self.begin(true);
                let started = Instant::now();
                let shared = &self.cache.shared;
                let has_names =
                    self.wait.may_name(shared) && shared.store.may_have_tickets(&crowd.key);
                match beside(self.load(load, self.policy.form(has_names)), self.watch(None)).await {
                    Ok(done) => Outcome { result: Ok(done.found), as_of: started },
                    Err(error) => self.failed(error, started),
                }
            }
        };
        // A load that outlives its caller may fail only because that caller's connections are closed.
        let is_abandoned = caller.as_ref().is_some_and(Caller::is_closed);
        let result = outcome.result.clone();
        let is_own_error = is_abandoned || matches!(result, Err(CacheError::Timeout(_)));
        if result.is_ok() || self.flight.is_some() && !is_own_error {
            crowd.publish(outcome);
        }
        // The caller's next call must not find this flight.
        drop(self);
        if let Some(caller) = caller {
            let _ = caller.send(result);
        }
    }

    fn begin(&self, is_fallback: bool) {
        if is_fallback {
            self.cache.shared.counters.fallbacks.add(1);
        }
        match &self.flight {
            Some(flight) if is_fallback => {
                flight.begin_shared_load(&self.policy, self.wait.gives_up());
            }
            Some(flight) => flight.begin_own_load(&self.policy),
            None => {}
        }
    }

    /// While the loader runs, tells its waiters of a value from elsewhere, and of the loss of the lease.
    async fn watch(&self, mut token: Option<u64>) -> Infallible {
        let Some(flight) = self.flight.as_ref().filter(|_| !self.seen.unusable) else {
            return std::future::pending().await;
        };
        loop {
            sleep(POLL_MAX).await;
            if self.crowd.state.receiver_count() == 0 {
                continue;
            }
            let as_of = Instant::now();
            let seen = self.cache.look(&self.crowd.key, &self.policy, true).await;
            let holder = seen.holder.map(|it| it.token);
            if let Some(found) = seen.servable() {
                self.crowd.publish(Outcome { result: Ok(found), as_of });
            } else if !seen.unusable && token.take_if(|it| holder != Some(*it)).is_some() {
                flight.lose_lease();
            }
        }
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
        let basis = shared.basis(lease.key, &self.policy, self.wait.may_name(shared)).await;
        let form = basis.as_ref().map_or(Form::Stamps, |it| it.form(&self.policy));
        let started = Instant::now();
        match (beside(self.load(load, form), self.watch(Some(lease.token))).await, basis) {
            (Ok(done), Ok(basis)) if done.encoded.is_wanted(&self.policy) => {
                let current = self.store(lease, done.encoded, &basis, done.took).await;
                if current.is_none() {
                    self.crowd.note_voided();
                }
                Outcome { result: Ok(done.found), as_of: current.unwrap_or(started) }
            }
            (done, _) => {
                shared.store.release(lease, FAILED_PAUSE).await;
                self.crowd.note_voided();
                match done {
                    Ok(done) => Outcome { result: Ok(done.found), as_of: started },
                    Err(error) => self.failed(error, started),
                }
            }
        }
    }

    /// Gets the lease, or waits until another process has loaded or has had its time.
    async fn right(&mut self, key: &[u8], is_refresh: bool) -> Right<V> {
        let (shared, mut has_given_up) = (self.cache.shared.clone(), false);
        loop {
            if self.has_waited
                && let Some(found) = self.look_again(key).await
            {
                return Right::Done(Outcome { result: Ok(found), as_of: self.looked });
            }
            if self.seen.unusable {
                return Right::None;
            }
            let lease = Held::own(key, shared.store.token());
            match shared.store.take(lease, self.seen.entry()).await {
                Ok(Changed::Yes) => return Right::Lease { token: lease.token, is_shared: false },
                Ok(Changed::Foreign) => return Right::None,
                Ok(Changed::No) => {}
                Err(error) => {
                    tracing::debug!(%error, "cannot take a lease");
                    shared.counters.store_errors.add(1);
                    if !matches!(error, Error::Server(_)) {
                        shared.store.abandon(lease);
                    }
                    return Right::None;
                }
            }
            if self.wait.gives_up() {
                self.wait.warn_if_long(&shared);
                if let Some(token) = self.seen.holder.and_then(Holder::shared_token) {
                    return Right::Lease { token, is_shared: true };
                }
                // Another look shows the token of a lease that was taken just now.
                if std::mem::replace(&mut has_given_up, true) {
                    return Right::None;
                }
            }
            if is_refresh && let Some(found) = self.seen.found.clone() {
                // Another process refreshes; the tasks that wait here look for themselves.
                return Right::Done(Outcome { result: Ok(found), as_of: self.looked });
            }
            // A holder that takes longer than this caller will wait gets company, whose value is not stored.
            let waited = self.wait.began.elapsed();
            if waited > self.policy.timeout / 2 {
                return Right::None;
            }
            self.note_wait();
            if !has_given_up {
                sleep((waited / POLL_SHARE).clamp(POLL_MIN, POLL_MAX)).await;
            }
        }
    }

    async fn look_again(&mut self, key: &[u8]) -> Option<Fetched<V>> {
        self.looked = Instant::now();
        self.seen = self.cache.look(key, &self.policy, true).await;
        let was_voided = self.wait.is_voided;
        self.wait.observe(self.seen.holder);
        if self.wait.is_voided && !was_voided {
            self.crowd.note_voided();
        }
        self.seen.servable()
    }

    /// Runs the loader. Its value is encoded even if it will not be stored: whether a call fails must not depend on the state
    /// of the cache server.
    async fn load<F, L, E>(
        &self,
        load: impl FnOnce() -> F + Send + 'static,
        form: Form,
    ) -> Result<Finished<V>, CacheError>
    where
        F: Future<Output = Result<L, E>> + Send + 'static,
        L: Into<Loaded<V>> + Send + 'static,
        E: Into<Box<dyn StdError + Send + Sync>> + Send + 'static,
    {
        self.cache.shared.counters.loads.add(1);
        // A little before the callers give up, so that they hear why or get the old value.
        let left = self.policy.timeout.mul_f64(0.9).saturating_sub(self.wait.began.elapsed());
        let task = async move { load().await.map(Into::into).map_err(|error| error.into()) };
        let keys = [self.crowd.key.to_vec()].into();
        let outer = self.wait.load_of(&self.cache.shared, keys, self.permit.clone(), form);
        let inheritance = outer.inheritance.clone();
        let (started, mut task) = (Instant::now(), AbortOnDrop(outer.spawn(task)));
        let Ok(loaded) = timeout(left, &mut task.0).await else {
            return Err(CacheError::Timeout(self.policy.timeout));
        };
        let loaded: Loaded<V> = loaded.map_err(panicked)?.map_err(loader_error)?;
        let (found, took) = (
            self.fetched(
                &loaded,
                inheritance.finish(started, loaded.age, self.policy.is_followed()),
            ),
            started.elapsed(),
        );
        let encode = move |cache: &Cache<V>, policy: &Policy| cache.encode(&loaded, policy);
        let mut encoded = self.cache.aside(&self.policy, encode).await??;
        encoded.inherit(found.inherited.clone(), started);
        Ok(Finished { found, encoded, took })
    }

    /// Stores a value under the lease. If that succeeds, returns a moment at which the value was still current.
    async fn store(
        &self,
        lease: Held<'_>,
        encoded: Encoded,
        basis: &Basis,
        load_time: Duration,
    ) -> Option<Instant> {
        let (shared, policy) = (&self.cache.shared, &self.policy);
        let (inherited, age) = (encoded.inherited.clone(), encoded.age);
        let (entry, ttl) = match self.cache.entry(encoded, policy, basis, load_time).await {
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
            || matches!(basis, Basis::Stamps(old) if shared.stamps(policy).await.ok().as_ref() != Some(old))
            || !self.cache.is_intact(&inherited, policy).await
        {
            shared.counters.superseded.add(1);
            shared.store.release(lease, Duration::ZERO).await;
            return None;
        }
        self.cache
            .fill(lease, entry, ttl, &basis.options(age, policy.holdoff))
            .await
            .then_some(checked)
    }

    fn fetched(&self, loaded: &Loaded<V>, inherited: Inherited) -> Fetched<V> {
        Fetched {
            value: loaded.value.clone(),
            source: Source::Loader,
            version: loaded.version,
            age: Duration::ZERO,
            fresh_for: loaded.ttl.unwrap_or(self.policy.ttl),
            inherited,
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
