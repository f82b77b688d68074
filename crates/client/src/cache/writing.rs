//! Changes that the application makes: invalidation, versions, tags, writing through.

use std::error::Error as StdError;
use std::sync::Arc;
use std::time::Duration;

use crate::backlog::{Owed, Tombstone};
use crate::command::{Command, cmd};

use super::basis::Basis;
use super::change::{Change, Changed};
use super::entry::{Head, Kind, millis, now};
use super::invalidation::{Duty, Fate};
use super::lease::Held;
use super::loading::loader_error;
use super::policy::Policy;
use super::store::ttl_millis;
use super::storing::panicked;
use super::{Cache, CacheError, Cached, Fetched, Loaded};

impl<V: Cached> Cache<V> {
    /// The cached value, without a loader.
    pub async fn get(
        &self,
        key: impl AsRef<[u8]>,
        policy: &Policy,
    ) -> Result<Option<Fetched<V>>, CacheError> {
        let whole = self.shared.key(key.as_ref(), 0);
        let policy = &*self.shared.policy_of(key.as_ref(), policy);
        let heir = self.shared.bequeath(&[&whole], policy).await;
        let local = self.queued(key.as_ref(), policy).or_else(|| self.near_hit(&whole, policy));
        if let Some(found) = local {
            return Ok(Some(found));
        }
        let found = self.look(&whole, policy, false).await.found;
        if let Some((heir, found)) = heir.zip(found.as_ref()) {
            heir.add(&found.inherited);
        }
        Ok(found.filter(|found| !found.fresh_for.is_zero()))
    }

    /// Ends what is cached of a key, and on Larder the values whose loaders have read it. Call it after the database has changed: once it returns, no value loaded
    /// before is served or stored, wherever it was loaded. (Near caches and replicas follow within the bounds that
    /// their readers chose.)
    ///
    /// A plain `DEL name:key` by any other program ends the key too, but not those values; [copies](super::CacheOptions::copy_ttl) follow it
    /// within a second.
    ///
    /// After an error the client repeats the invalidation in the background, and until that succeeds it does not serve
    /// the key from the cache. Other processes may serve the old value meanwhile. The same holds for all other methods
    /// that end or replace values.
    pub async fn invalidate(&self, key: impl AsRef<[u8]>) -> Result<(), CacheError> {
        self.invalidate_all(&[key]).await
    }

    /// As [`Cache::invalidate`], for several keys at once.
    pub async fn invalidate_all<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<(), CacheError> {
        let duty = self.duty(keys, None);
        // The first copy goes first: the others are loaded from it.
        let firsts: Vec<_> = keys.iter().map(|key| self.shared.key(key.as_ref(), 0)).collect();
        self.announce(&firsts, Fate::Deleted).await?;
        let copies: Vec<_> =
            keys.iter().flat_map(|key| self.shared.copy_keys(key.as_ref())).collect();
        self.delete(&copies).await?;
        duty.done();
        Ok(())
    }

    /// Ends what is cached of a key if it is older than `version`, and keeps older values out for `remember`. For
    /// streams of changes that may arrive late or out of order, and loaders that read lagging databases.
    pub async fn invalidate_older(
        &self,
        key: impl AsRef<[u8]>,
        version: u64,
        remember: Duration,
    ) -> Result<(), CacheError> {
        let (key, tombstone) = (key.as_ref(), Tombstone { version, ttl: ttl_millis(remember) });
        let duty = self.duty(&[key], Some(tombstone));
        self.shared.store.bury(&self.shared.key(key, 0), tombstone).await?;
        self.delete(&self.shared.copy_keys(key)).await?;
        duty.done();
        Ok(())
    }

    /// Ends everything that bears a tag or was built from such a value, at once: in this cache, and in all that
    /// [share its tags](super::CacheOptions::tag_scope), in any language.
    pub async fn invalidate_tag(&self, tag: &str) -> Result<(), CacheError> {
        let (store, key) = (&self.shared.store, self.shared.tag_key(tag));
        // A tag without a stamp matches no entry. Unlike a new stamp, a deletion also reaches other regions.
        let (prefix, names) = (self.shared.tag_key(""), self.shared.tag_names(tag));
        let owed = Owed { prefix, delete: true, names: names.clone(), ..Owed::default() };
        let duty = Duty::keys(&store.client, vec![(key.clone(), owed)]);
        store.client.run(&Command::write("DEL", &key).repeatable()).await?;
        store.invalidate_indexed(&names).await?;
        store.forget(&key);
        duty.done();
        Ok(())
    }

    /// Caches a value of a known version (see [`Loaded::version`]), unless a newer one is there. Tells whether it was
    /// stored. A value without a version could overwrite a newer one: use [`Cache::write_through`] for those.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: V,
        version: u64,
        policy: &Policy,
    ) -> Result<bool, CacheError> {
        self.put_shared(key.as_ref(), Arc::new(value), version, policy).await
    }

    pub(super) async fn put_shared(
        &self,
        key: &[u8],
        value: Arc<V>,
        version: u64,
        policy: &Policy,
    ) -> Result<bool, CacheError> {
        let policy = &*self.shared.policy_of(key, policy);
        // If the new value is not stored, the old one must at least go.
        let tombstone = Tombstone { version, ttl: ttl_millis(policy.ttl) };
        let duty = self.duty(&[key], Some(tombstone));
        let whole = self.shared.key(key, 0);
        let encoded = self.encode(&Loaded::of(Some(value)).version(version), policy)?;
        let basis = self.basis_of_write(&whole, policy).await?;
        let (entry, ttl) = self.entry(encoded, policy, &basis, Duration::ZERO).await?;
        let changed =
            self.shared.store.change(&whole, &Change::Put { entry: &entry.encode(), ttl }).await?;
        self.forget(&whole);
        self.shared.store.bury_elsewhere(&whole, tombstone).await?;
        self.shared.store.announce(&[&whole], Fate::Replaced).await?;
        self.delete(&self.shared.copy_keys(key)).await?;
        duty.done();
        Ok(changed == Changed::Yes)
    }

    /// Writes to the database by `write`, then to the cache. While the write is under way nothing is cached for this
    /// key; if this process dies in the middle, the next reader loads what the database has.
    ///
    /// If the value cannot be cached or the cache server cannot be told beforehand, nothing is written. If `write` fails,
    /// the key is invalidated.
    pub async fn write_through<F, E>(
        &self,
        key: impl AsRef<[u8]>,
        value: V,
        policy: &Policy,
        write: impl FnOnce(Arc<V>) -> F + Send + 'static,
    ) -> Result<(), CacheError>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<Box<dyn StdError + Send + Sync>> + Send + 'static,
    {
        let (store, key, value) = (&self.shared.store, key.as_ref(), Arc::new(value));
        let (whole, policy) = (self.shared.key(key, 0), &*self.shared.policy_of(key, policy));
        let encoded = self.encode(&Loaded::of(Some(value.clone())), policy)?;
        let basis = self.basis_of_write(&whole, policy).await?;
        let ticket = basis.options(Duration::ZERO, Duration::ZERO);
        let lease = Held::own(&whole, store.reservation_token());
        self.reserve(lease, policy.timeout * 2).await?;

        let task = tokio::spawn(async move { write(value).await.map_err(Into::into) });
        // After a timeout the write may still happen: the reservation stays until it runs out.
        let written = tokio::time::timeout(policy.timeout, task).await;
        let written = written.map_err(|_| CacheError::Timeout(policy.timeout))?;
        let outcome = written.map_err(panicked).and_then(|done| done.map_err(loader_error));
        let duty = self.duty(&[key], None);
        let stored = outcome.is_ok()
            && match self.entry(encoded, policy, &basis, Duration::ZERO).await {
                Ok((entry, ttl)) => {
                    matches!(store.fill(lease, entry, ttl, &ticket).await, Ok(Changed::Yes))
                }
                Err(_) => false,
            };
        // Another write may have come in between, and nobody knows which one the database has last.
        if stored {
            store.invalidate_elsewhere(&whole, None).await?;
        }
        let fate = if stored { Fate::Replaced } else { Fate::Deleted };
        self.announce(std::slice::from_ref(&whole), fate).await?;
        self.forget(&whole);
        self.delete(&self.shared.copy_keys(key)).await?;
        duty.done();
        outcome
    }

    /// A written value has no parts, so without tags it needs no request.
    async fn basis_of_write(&self, whole: &[u8], policy: &Policy) -> Result<Basis, CacheError> {
        if policy.is_followed() {
            let cause = "a followed value can only be loaded, because nothing tells how old a written one is: write to the database alone";
            return Err(CacheError::Value(cause.into()));
        }
        Ok(self.shared.basis(whole, policy, !policy.tags.is_empty()).await?)
    }

    /// Puts a lease in the place of whatever a key holds, leases of loaders included.
    async fn reserve(&self, lease: Held<'_>, time: Duration) -> Result<(), CacheError> {
        let (mut entry, lease_until) = (Vec::new(), now() + millis(time));
        Head { lease: lease.token, lease_until, ..Head::new(Kind::Loading) }.encode(&mut entry);
        let set = Command::write("SET", lease.key).arg(entry).arg("PX").arg(ttl_millis(time));
        self.shared.store.client.run(&set.repeatable()).await?;
        self.forget(lease.key);
        Ok(())
    }

    /// The duty to end these keys and their copies: by a tombstone, or else by deletion.
    fn duty(&self, keys: &[impl AsRef<[u8]>], tombstone: Option<Tombstone>) -> Duty<'_> {
        let shared = &*self.shared;
        let owed = keys.iter().map(AsRef::as_ref).map(|key| {
            let (prefix, copies) = (shared.key(b"", 0), shared.copy_keys(key));
            let owed =
                Owed { prefix, delete: tombstone.is_none(), tombstone, copies, ..Owed::default() };
            (shared.key(key, 0), owed)
        });
        Duty::keys(&shared.store.client, owed.collect())
    }

    async fn announce(&self, keys: &[Vec<u8>], fate: Fate) -> Result<(), CacheError> {
        keys.iter().for_each(|key| self.shared.near.remove(key));
        Ok(self.shared.store.announce(keys, fate).await?)
    }

    async fn delete(&self, keys: &[Vec<u8>]) -> Result<(), CacheError> {
        keys.iter().for_each(|key| self.shared.near.remove(key));
        Ok(self.shared.store.delete(keys).await?)
    }

    /// What this process changed it does not serve from its own memory any more.
    fn forget(&self, key: &[u8]) {
        self.shared.store.forget(key);
        self.shared.near.remove(key);
    }

    /// Deletes all entries of this cache, page by page. Loads that are under way meanwhile may store theirs.
    pub async fn clear(&self) -> Result<(), CacheError> {
        let (store, prefix) = (&self.shared.store, self.shared.key(b"", 0));
        let duty = Duty::prefix(&store.client, prefix.clone());
        store.sweep(&prefix, |_| true).await?;
        duty.done();
        Ok(())
    }

    /// Whether the server has an entry for a key, of whatever kind. For tests and tools.
    pub async fn is_stored(&self, key: impl AsRef<[u8]>) -> Result<bool, CacheError> {
        let key = self.shared.key(key.as_ref(), 0);
        Ok(self.shared.store.client.query::<bool>(cmd("EXISTS").arg(key)).await?)
    }
}
