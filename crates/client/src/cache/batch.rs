//! Many keys at once: batch loads, and filling a cold cache at a bounded rate.

use std::borrow::Cow;
use std::collections::HashMap;
use std::error::Error as StdError;
use std::hash::Hash;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, sleep_until, timeout};

use crate::bounds::bounded;
use crate::join::join_all;

use super::basis::Basis;
use super::change::Changed;
use super::flight::Flight;
use super::inheritance::Inheritance;
use super::lease::{FAILED_PAUSE, Held, Holder, Unused};
use super::loading::loader_error;
use super::parts::{Form, Inherited};
use super::policy::Policy;
use super::reading::{Lease, Seen};
use super::storing::{Encoded, panicked};
use super::waiting::{Permit, Wait};
use super::{Cache, CacheError, Cached, Loaded};

/// Reads that are on their way together.
const READS: usize = 256;
const POLL: Duration = Duration::from_millis(10);

/// A key that is not cached, as a batch load sees it.
struct Missing {
    /// Its place among the keys.
    at: usize,
    /// Its key on the server.
    whole: Vec<u8>,
    /// The token under which a value may be stored.
    token: Option<u64>,
    /// Another caller has the lease.
    is_contended: bool,
}

impl Missing {
    fn lease(&self) -> Option<Held<'_>> {
        Some(Held { key: &self.whole, token: self.token?, is_shared: self.is_contended })
    }
}

/// The keys of a batch, and what is known of them so far.
struct Batch<'k, K, V> {
    keys: &'k [K],
    whole: Vec<Vec<u8>>,
    /// The call's policy with the tags of each key.
    policies: Vec<Cow<'k, Policy>>,
    values: Vec<Option<Arc<V>>>,
    /// The wait of a key that has not been looked at.
    start: Wait,
    waits: HashMap<usize, Wait>,
    /// The load whose loader reads this batch.
    heir: Option<Arc<Inheritance>>,
}

/// The right of a batch to load keys whose leases others hold.
type Turn<V> = Vec<Flight<V>>;

impl<V: Cached> Cache<V> {
    /// The values of several keys in their order. `load` gets those that are not cached, all at once, and returns a
    /// value for each that it finds. Keys that somebody else is loading are waited for; after [`Policy::max_wait`]
    /// `load` is called again for them.
    ///
    /// ```no_run
    /// # use std::{collections::HashMap, io::Error, time::Duration};
    /// # use larder_client::cache::{Cache, CacheError, Policy};
    /// # async fn names_of(ids: Vec<String>) -> Result<HashMap<String, String>, Error> { Ok(HashMap::new()) }
    /// # async fn example(users: Cache<String>) -> Result<(), CacheError> {
    /// let ids = ["3".to_owned(), "5".to_owned()];
    /// let names = users.get_many_or_load(&ids, &Policy::new(Duration::from_secs(60)), names_of).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get_many_or_load<K, F, L, E>(
        &self,
        keys: &[K],
        policy: &Policy,
        load: impl Fn(Vec<K>) -> F,
    ) -> Result<Vec<Option<Arc<V>>>, CacheError>
    where
        K: AsRef<[u8]> + Clone + Eq + Hash,
        F: Future<Output = Result<HashMap<K, L>, E>> + Send + 'static,
        HashMap<K, L>: Send + 'static,
        L: Into<Loaded<V>>,
        E: Into<Box<dyn StdError + Send + Sync>> + Send + 'static,
    {
        let work = self.many_in_time(keys, policy, load);
        timeout(policy.timeout, work).await.unwrap_or(Err(CacheError::Timeout(policy.timeout)))
    }

    async fn many_in_time<K, F, L, E>(
        &self,
        keys: &[K],
        policy: &Policy,
        load: impl Fn(Vec<K>) -> F,
    ) -> Result<Vec<Option<Arc<V>>>, CacheError>
    where
        K: AsRef<[u8]> + Clone + Eq + Hash,
        F: Future<Output = Result<HashMap<K, L>, E>> + Send + 'static,
        HashMap<K, L>: Send + 'static,
        L: Into<Loaded<V>>,
        E: Into<Box<dyn StdError + Send + Sync>> + Send + 'static,
    {
        let (shared, mut has_waited) = (&*self.shared, false);
        let whole: Vec<_> = keys.iter().map(|key| shared.key(key.as_ref(), 0)).collect();
        let policies: Vec<_> =
            keys.iter().map(|it| shared.policy_of(it.as_ref(), policy)).collect();
        let heir = shared.bequeath(&whole, policy).await;
        for own in policies.iter().filter(|_| heir.is_some() && shared.declares_tags()) {
            shared.bequeath(&[] as &[&[u8]], own).await;
        }
        let mut batch = Batch {
            start: Wait::new(policy, Instant::now()),
            waits: HashMap::new(),
            heir,
            keys,
            whole,
            policies,
            values: keys.iter().map(|key| self.queued(key.as_ref(), policy)?.value).collect(),
        };
        let unknown = batch.values.iter().enumerate().filter(|(_, value)| value.is_none());
        let mut open: Vec<usize> = unknown.map(|(at, _)| at).collect();
        while !open.is_empty() {
            let seen = self.look_many(&batch.whole, &batch.policies, &open).await;
            let missed = self.take_hits(&mut batch, open, seen);
            let mut unused = Unused { store: &shared.store, leases: Vec::new() };
            let mut missing = self.lease_many(&mut batch, missed, &mut unused).await;
            // Loading its own keys before it waits keeps two overlapping batches from waiting for each other.
            let turn = self.turn(&batch, &missing, policy);
            let awaited = missing.extract_if(.., |it| it.is_contended && turn.is_none());
            open = awaited.map(|it| it.at).collect();
            let leases: Vec<_> = missing.iter().filter_map(Missing::lease).collect();
            let own = leases.iter().filter(|it| !it.is_shared);
            unused.leases = own.map(|it| (it.key.to_vec(), it.token)).collect();
            if !missing.is_empty() {
                if unused.leases.len() < missing.len() {
                    shared.counters.fallbacks.add(1);
                }
                let is_unleased = leases.is_empty();
                let permit = if is_unleased { batch.start.permit(shared).await } else { None };
                let work = self.load_many(&mut batch, &missing, policy, permit, &load);
                let outcome = shared.store.holding(&leases, work).await;
                unused.leases.clear();
                outcome?;
            } else if !open.is_empty() {
                if !std::mem::replace(&mut has_waited, true) {
                    shared.counters.waits.add(1);
                }
                sleep(POLL).await;
            }
        }
        Ok(batch.values)
    }

    /// Decides whether a batch stops waiting. It then takes all its keys along, because a load for each in turn would add up.
    fn turn<K>(
        &self,
        batch: &Batch<'_, K, V>,
        missing: &[Missing],
        policy: &Policy,
    ) -> Option<Turn<V>> {
        let (shared, began) = (&*self.shared, batch.start.began);
        let mut flights = Vec::new();
        for key in missing {
            let Some(wait) = batch.waits.get(&key.at) else { continue };
            if key.is_contended {
                wait.warn_if_long(shared);
            }
            if wait.gives_up() {
                flights.extend(shared.flights.crowd(&key.whole).lead(Some(began)));
            }
        }
        flights.iter().for_each(|flight| flight.begin_shared_load(policy, true));
        (!flights.is_empty()).then_some(flights)
    }

    /// Takes over the values that may be served, and returns the other places.
    fn take_hits<K>(
        &self,
        batch: &mut Batch<'_, K, V>,
        open: Vec<usize>,
        seen: Vec<Seen<V>>,
    ) -> Vec<(usize, Seen<V>)> {
        let mut missed = Vec::new();
        for (at, seen) in open.into_iter().zip(seen) {
            match (seen.servable(), batch.values.get_mut(at)) {
                (Some(found), Some(place)) => {
                    self.shared.counters.hits.add(1);
                    *place = found.value;
                    batch.bequeath(&found.inherited);
                }
                _ => missed.push((at, seen)),
            }
        }
        missed
    }

    /// Tries to get the leases of all keys. They are in `unused` before they are asked for, because the call may be cancelled.
    async fn lease_many<K>(
        &self,
        batch: &mut Batch<'_, K, V>,
        missed: Vec<(usize, Seen<V>)>,
        unused: &mut Unused<'_>,
    ) -> Vec<Missing> {
        let (store, mut leases) = (&self.shared.store, Vec::new());
        for (at, seen) in missed {
            let Some(whole) = batch.whole.get(at).cloned() else { continue };
            batch.waits.entry(at).or_insert_with(|| batch.start.clone()).observe(seen.holder);
            let is_usable = !seen.unusable && !batch.start.is_nested(&self.shared, &whole);
            let token = (is_usable && seen.lease != Lease::Held).then(|| store.token());
            unused.leases.extend(token.map(|token| (whole.clone(), token)));
            leases.push(async move {
                let Some(token) = token else {
                    let token = seen.holder.filter(|_| is_usable).and_then(Holder::shared_token);
                    return Missing { at, whole, token, is_contended: is_usable };
                };
                let taken = store.take(Held::own(&whole, token), seen.entry()).await.ok();
                if taken.is_none() {
                    store.abandon(Held::own(&whole, token));
                }
                let token = (taken == Some(Changed::Yes)).then_some(token);
                Missing { at, whole, token, is_contended: taken == Some(Changed::No) }
            });
        }
        join_all(leases).await
    }

    /// Reads several entries, many at a time.
    async fn look_many(
        &self,
        whole: &[Vec<u8>],
        policies: &[Cow<'_, Policy>],
        open: &[usize],
    ) -> Vec<Seen<V>> {
        let mut all = Vec::with_capacity(open.len());
        for group in open.chunks(READS) {
            let keys = group.iter().filter_map(|at| whole.get(*at).zip(policies.get(*at)));
            let looks = keys.map(|(key, policy)| {
                let (cache, key, policy) = (self.clone(), key.clone(), Policy::clone(policy));
                async move { cache.look(&key, &policy, false).await }
            });
            all.extend(join_all(looks).await);
        }
        all
    }

    async fn load_many<K, F, L, E>(
        &self,
        batch: &mut Batch<'_, K, V>,
        missing: &[Missing],
        policy: &Policy,
        permit: Option<Permit>,
        load: &impl Fn(Vec<K>) -> F,
    ) -> Result<(), CacheError>
    where
        K: Clone + Eq + Hash,
        F: Future<Output = Result<HashMap<K, L>, E>> + Send + 'static,
        HashMap<K, L>: Send + 'static,
        L: Into<Loaded<V>>,
        E: Into<Box<dyn StdError + Send + Sync>> + Send + 'static,
    {
        let shared = &*self.shared;
        shared.counters.misses.add(u64::try_from(missing.len()).unwrap_or(0));
        shared.counters.loads.add(1);
        let own = |it: &Missing| batch.policies.get(it.at).cloned();
        let policies: Vec<_> = missing.iter().filter_map(own).collect();
        let (form, bases) = self.bases(missing, &policies, batch.start.may_name(shared)).await;
        let wholes = missing.iter().map(|it| it.whole.clone()).collect();
        let outer = batch.start.load_of(shared, wholes, permit, form);
        let started = Instant::now();
        let keys =
            missing.iter().filter_map(|missing| batch.keys.get(missing.at).cloned()).collect();
        let inheritance = outer.inheritance.clone();
        let outcome = outer.spawn(load(keys)).await.map_err(panicked);
        let load_time = started.elapsed();
        let loaded = outcome.and_then(|found| found.map_err(|error| loader_error(error.into())));
        let loaded = loaded.map(|found| batch.take_loaded(missing, found));
        let age = loaded.iter().flatten().map(|it| it.age).max().unwrap_or_default();
        let inherited =
            inheritance.finish(started, age, policies.iter().any(|it| it.is_followed()));
        batch.bequeath(&inherited);
        let encoded = match loaded {
            Ok(all) => {
                let encode = move |cache: &Self, policy: &Policy| {
                    all.iter().map(|loaded| cache.encode(loaded, policy)).collect()
                };
                self.aside::<Result<Vec<_>, _>>(policy, encode).await.flatten()
            }
            Err(error) => Err(error),
        };
        let encoded = match encoded {
            Ok(encoded) => encoded,
            Err(error) => {
                shared.counters.load_errors.add(1);
                let leases = missing.iter().filter_map(Missing::lease);
                join_all(leases.map(|lease| shared.store.release(lease, FAILED_PAUSE))).await;
                return Err(error);
            }
        };
        let mut stores = Vec::new();
        for (((missing, mut encoded), policy), basis) in
            missing.iter().zip(encoded).zip(&policies).zip(bases)
        {
            encoded.inherit(inherited.clone(), started);
            let store = |lease| self.store_one(lease, encoded, policy, basis, load_time);
            stores.extend(missing.lease().map(store));
        }
        join_all(stores).await;
        Ok(())
    }

    /// The basis of each key that may be stored. All have the same form, because one loader reads the parts for all.
    async fn bases(
        &self,
        missing: &[Missing],
        policies: &[Cow<'_, Policy>],
        may_name: bool,
    ) -> (Form, Vec<Option<Basis>>) {
        let (shared, mut tickets) = (&*self.shared, Vec::new());
        for (key, policy) in missing.iter().zip(policies) {
            tickets.push(async move {
                key.token?;
                shared.ticket(&key.whole, policy, may_name).await.ok()
            });
        }
        let tickets = join_all(tickets).await;
        if may_name && !tickets.contains(&Some(None)) {
            let bases = tickets.into_iter().map(|it| it.flatten().map(Basis::Ticket));
            return (Form::Names, bases.collect());
        }
        let mut bases: Vec<Option<Basis>> = Vec::new();
        for policy in policies {
            bases.push(match bases.last() {
                Some(same) if shared.key_tags.is_none() => same.clone(),
                _ => shared.stamps(policy).await.ok().map(Basis::Stamps),
            });
        }
        (Form::Stamps, bases)
    }

    async fn store_one(
        &self,
        lease: Held<'_>,
        encoded: Encoded,
        policy: &Policy,
        basis: Option<Basis>,
        load_time: Duration,
    ) {
        let age = encoded.age;
        if let Some(basis) = basis.filter(|_| encoded.is_wanted(policy))
            && let Ok((entry, ttl)) = self.entry(encoded, policy, &basis, load_time).await
        {
            self.fill(lease, entry, ttl, &basis.options(age, policy.holdoff)).await;
        } else {
            self.shared.store.release(lease, FAILED_PAUSE).await;
        }
    }
}

impl<K, V> Batch<'_, K, V> {
    fn bequeath(&self, inherited: &Inherited) {
        if let Some(heir) = &self.heir {
            heir.add(inherited);
        }
    }
}

impl<K: Eq + Hash, V> Batch<'_, K, V> {
    /// Takes over what the loader found, and returns it in the order of `missing`. A key may be missing twice.
    fn take_loaded(
        &mut self,
        missing: &[Missing],
        found: HashMap<K, impl Into<Loaded<V>>>,
    ) -> Vec<Loaded<V>> {
        let found: HashMap<K, Loaded<V>> =
            found.into_iter().map(|(key, loaded)| (key, loaded.into())).collect();
        let take = |missing: &Missing| {
            let loaded = match self.keys.get(missing.at).and_then(|key| found.get(key)) {
                Some(loaded) => Loaded { value: loaded.value.clone(), ..*loaded },
                None => Loaded::of(None),
            };
            if let Some(place) = self.values.get_mut(missing.at) {
                place.clone_from(&loaded.value);
            }
            loaded
        };
        missing.iter().map(take).collect()
    }
}

/// How a warm-up stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WarmProgress {
    /// Keys done so far.
    pub done: u64,
    /// Groups whose loader failed; their keys count as done.
    pub failed: u64,
}

/// What a warm-up came to.
#[derive(Clone, Debug, Default)]
pub struct WarmReport {
    /// Keys and failures.
    pub progress: WarmProgress,
    /// How long it took.
    pub took: Duration,
    /// The last failure.
    pub error: Option<CacheError>,
}

impl<V: Cached> Cache<V> {
    /// Fills the cache before it is needed: `keys` in groups of `group`, at most `rate` keys a second. `load` gets the
    /// keys of a group that are not cached yet. `progress` is called after each group, and ends the warm-up by
    /// `false`.
    pub async fn warm<K, F, L, E>(
        &self,
        keys: impl IntoIterator<Item = K>,
        policy: &Policy,
        (group, rate): (usize, f64),
        load: impl Fn(Vec<K>) -> F,
        mut progress: impl FnMut(WarmProgress) -> bool,
    ) -> WarmReport
    where
        K: AsRef<[u8]> + Clone + Eq + Hash,
        F: Future<Output = Result<HashMap<K, L>, E>> + Send + 'static,
        HashMap<K, L>: Send + 'static,
        L: Into<Loaded<V>>,
        E: Into<Box<dyn StdError + Send + Sync>> + Send + 'static,
    {
        let (began, mut report) = (Instant::now(), WarmReport::default());
        let mut keys = keys.into_iter();
        let policy = &policy.clone().holdoff(Duration::ZERO);
        loop {
            let next: Vec<K> = keys.by_ref().take(group.max(1)).collect();
            if next.is_empty() {
                break;
            }
            // The pace holds for the start of each group: slow loads take nothing from the rate, and lost time is
            // not made up for by a burst.
            let pace = Duration::try_from_secs_f64(as_f64(next.len()) / rate.max(0.001));
            let pace =
                tokio::time::Instant::now() + pace.map_or(Duration::from_secs(3600), bounded);
            if let Err(error) = self.get_many_or_load(&next, policy, &load).await {
                report.progress.failed += 1;
                report.error = Some(error);
            }
            report.progress.done += u64::try_from(next.len()).unwrap_or(0);
            if !progress(report.progress) {
                break;
            }
            sleep_until(pace).await;
        }
        report.took = began.elapsed();
        report
    }
}

fn as_f64(keys: usize) -> f64 {
    f64::from(u32::try_from(keys).unwrap_or(u32::MAX))
}
