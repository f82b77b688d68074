//! Caching patterns: a cache of values of one type, filled by loaders.
//!
#![doc = include_str!("../../docs/patterns.md")]

mod basis;
mod batch;
mod bequeathing;
mod breaker;
mod change;
mod chunks;
mod codec;
mod entry;
mod fingerprint;
mod flight;
mod following;
mod inheritance;
mod invalidation;
mod lease;
mod loading;
mod near;
mod parts;
mod policy;
mod queue;
#[cfg(feature = "rabbitmq")]
mod rabbit;
mod reading;
mod store;
mod storing;
mod table;
mod tag_names;
pub(crate) mod tracking;
mod waiting;
mod write_behind;
mod writing;

use std::borrow::Cow;
use std::error::Error as StdError;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;

use crate::bounds::bounded;
use crate::client::Client;
use crate::error::Error;
use crate::stats::{Hook, counters};

pub use batch::{WarmProgress, WarmReport};
pub use codec::{Codec, CodecError};
pub use policy::{Compression, Policy};
pub use queue::{DurableLog, FileLog, Record};
#[cfg(feature = "rabbitmq")]
pub use rabbit::RabbitLog;
pub use table::Table;
pub use write_behind::{Change as QueuedChange, QueueOptions, Refused, WriteBehind};

use codec::Encoding;
use flight::Flights;
use near::Near;
use parts::Inherited;
use store::Store;
use write_behind::Pending;

/// Values of one type under a name of their own.
///
/// ```no_run
/// # async fn example(client: larder_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use larder_client::cache::{Cache, Policy};
///
/// # async fn load_user(id: u64) -> Result<Option<String>, std::io::Error> { Ok(None) }
/// let users: Cache<String> = Cache::new(&client, "user");
/// let policy = Policy::new(Duration::from_secs(60)).stale_while_revalidate(Duration::from_secs(30));
///
/// let name = users.get_or_load("7", &policy, move || load_user(7)).await?;
/// // After the database has changed:
/// users.invalidate("7").await?;
/// # Ok(())
/// # }
/// ```
pub struct Cache<V> {
    shared: Arc<Shared<V>>,
}

/// What clones of a cache share.
struct Shared<V> {
    name: Box<str>,
    tag_scope: Box<str>,
    /// The wider scope in which the server's tags are invalidated too.
    shared_scope: Option<Box<str>>,
    policy: Policy,
    key_tags: Option<KeyTags>,
    /// It has stored or read an entry whose tags the server indexes.
    has_names: AtomicBool,
    /// The last entry with tags had stamps, so the next read asks for those at once.
    expects_stamps: AtomicBool,
    /// When the servers are next asked whether they invalidate names, and until when they count as refusing it, by `clock`.
    next_probe: AtomicU64,
    unindexed_until: AtomicU64,
    copies: u32,
    copy_ttl: Duration,
    encoding: Encoding<V>,
    store: Store,
    flights: Arc<Flights<V>>,
    fallback_loads: Arc<Semaphore>,
    warned_of_wait: AtomicBool,
    near: Near<V>,
    /// Writes that the database has yet to get.
    queued: OnceLock<Arc<Pending<V>>>,
    counters: CacheCounters,
}

/// Gives the tags of a key.
#[derive(Clone)]
struct KeyTags(Arc<TagsOfKey>);

type TagsOfKey = dyn Fn(&str) -> Vec<String> + Send + Sync;

impl fmt::Debug for KeyTags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyTags")
    }
}

/// A type that can be cached.
pub trait Cached: Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Cached for T {}

/// How a cache is set up. All processes that use one must agree on name, copies, tag scope and codec.
#[derive(Clone, Debug)]
#[must_use]
pub struct CacheOptions<V> {
    name: Box<str>,
    tag_scope: Box<str>,
    shared_scope: Option<Box<str>>,
    policy: Policy,
    key_tags: Option<KeyTags>,
    copies: u32,
    copy_ttl: Duration,
    near_bytes: usize,
    scripts: bool,
    patience: Duration,
    max_fallback_loads: usize,
    on_event: Option<Hook>,
    encoding: Encoding<V>,
}

impl<V: Cached> CacheOptions<V> {
    /// Entries lie under `name:key`.
    pub fn new(name: &str) -> Self {
        Self {
            name: name.into(),
            tag_scope: name.into(),
            shared_scope: Some(tag_names::shared_scope(name).into()),
            policy: Policy::new(Duration::from_secs(300)),
            key_tags: None,
            copies: 1,
            copy_ttl: Duration::from_secs(1),
            near_bytes: 64 << 20,
            scripts: true,
            patience: Duration::from_millis(500),
            max_fallback_loads: Semaphore::MAX_PERMITS,
            on_event: None,
            encoding: Encoding(None),
        }
    }

    /// Declares how this kind of value is cached. [`Cache::policy`] returns it for the calls. Its tags also apply to calls with
    /// another policy. Default: a TTL of five minutes.
    pub fn policy(mut self, policy: Policy) -> Self {
        self.policy = policy;
        self
    }

    /// Gives each key tags of its own. Every way to store gets them: loads, batches, `warm`, `put`, write-through and write-behind.
    pub fn tags(mut self, of_key: impl Fn(&str) -> Vec<String> + Send + Sync + 'static) -> Self {
        self.key_tags = Some(KeyTags(Arc::new(of_key)));
        self
    }

    /// Spreads each key over so many copies on different nodes, for few but very hot keys; each reader takes any
    /// of them. They are loaded from the first one, and invalidated with it.
    pub fn copies(mut self, n: u32) -> Self {
        self.copies = n.clamp(1, 256);
        self
    }

    /// How long a copy lives before it is read again from the first one. A plain `DEL name:key` by another program
    /// removes only the first, so it takes effect this much later. Default: one second.
    pub fn copy_ttl(mut self, ttl: Duration) -> Self {
        self.copy_ttl = ttl;
        self
    }

    /// Shares tags with the caches of this scope, and with no others. By default on Larder, a cache named `shop:user` shares them
    /// with `shop` and `shop:...`, and one without a colon with all such caches of the database. On other servers it shares none.
    pub fn tag_scope(mut self, scope: &str) -> Self {
        self.tag_scope = scope.into();
        self.shared_scope = None;
        self
    }

    /// Stores values in another format. By default `Vec<u8>`, `Box<[u8]>`, `Arc<[u8]>` and `Bytes` are stored as they
    /// are, and all other types as JSON. Values and queued writes in these two formats stay readable.
    pub fn codec(mut self, codec: impl Codec<V>) -> Self {
        self.encoding = Encoding(Some(Arc::new(codec)));
        self
    }

    /// How much [`Policy::near`] may keep in this process. Default: 64 MiB.
    pub fn near_bytes(mut self, bytes: usize) -> Self {
        self.near_bytes = bytes;
        self
    }

    /// How long to wait for the cache server before the loader is asked instead. Default: 500 ms.
    pub fn patience(mut self, patience: Duration) -> Self {
        self.patience = bounded(patience);
        self
    }

    /// Whether to use Larder's commands or Lua scripts where the server has them (the default), or always `WATCH`.
    /// Without those commands, `put`, `write_through` and `invalidate_older` do not reach other regions.
    pub fn scripts(mut self, yes: bool) -> Self {
        self.scripts = yes;
        self
    }

    /// The most loads that run at one time without a lease, as while the server is unavailable. Default: no limit.
    pub fn max_fallback_loads(mut self, loads: usize) -> Self {
        self.max_fallback_loads = loads.clamp(1, Semaphore::MAX_PERMITS);
        self
    }

    /// Calls `hook` with the name of a field of [`CacheStats`] and its increment, whenever it grows. It must not block or panic.
    pub fn on_event(mut self, hook: impl Fn(&'static str, u64) + Send + Sync + 'static) -> Self {
        self.on_event = Some(Hook(Arc::new(hook)));
        self
    }

    /// The cache.
    #[must_use]
    pub fn open(self, client: &Client) -> Cache<V> {
        let shared = Shared {
            name: self.name,
            tag_scope: self.tag_scope,
            shared_scope: self.shared_scope,
            policy: self.policy,
            key_tags: self.key_tags,
            has_names: AtomicBool::new(false),
            expects_stamps: AtomicBool::new(false),
            next_probe: AtomicU64::new(0),
            unindexed_until: AtomicU64::new(0),
            copies: self.copies,
            copy_ttl: self.copy_ttl,
            encoding: self.encoding,
            store: Store::new(client.clone(), self.scripts, self.patience),
            flights: Arc::default(),
            fallback_loads: Arc::new(Semaphore::new(self.max_fallback_loads)),
            warned_of_wait: AtomicBool::new(false),
            near: Near::new(self.near_bytes),
            queued: OnceLock::new(),
            counters: self.on_event.map(CacheCounters::from).unwrap_or_default(),
        };
        Cache { shared: Arc::new(shared) }
    }
}

impl<V> Clone for Cache<V> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

/// What a loader found, with what it knows about it. A plain value or an `Option` of one converts by itself.
#[derive(Clone, Debug)]
#[must_use]
pub struct Loaded<V> {
    value: Option<Arc<V>>,
    version: u64,
    ttl: Option<Duration>,
    age: Duration,
}

impl<V> Loaded<V> {
    /// The version of the value in its database, such as a counter or the time of its last change. It must rise
    /// with each change: an older value never replaces a newer one.
    pub fn version(mut self, version: u64) -> Self {
        self.version = version;
        self
    }

    /// A TTL for this value instead of the policy's.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(bounded(ttl));
        self
    }

    /// The data may be this much older than the load, as in an open transaction or on a standby that lags. Larder then refuses
    /// the value if it was invalidated within that time. At most an hour.
    pub fn age(mut self, age: Duration) -> Self {
        self.age = age.min(policy::LAG_MAX);
        self
    }

    fn of(value: Option<Arc<V>>) -> Self {
        Self { value, version: 0, ttl: None, age: Duration::ZERO }
    }
}

impl<V> From<V> for Loaded<V> {
    fn from(value: V) -> Self {
        Self::of(Some(Arc::new(value)))
    }
}

impl<V> From<Option<V>> for Loaded<V> {
    fn from(value: Option<V>) -> Self {
        Self::of(value.map(Arc::new))
    }
}

/// A value as a cache gave it.
#[derive(Debug)]
pub struct Fetched<V> {
    /// The value; nothing if there is none in the database.
    pub value: Option<Arc<V>>,
    /// Where it came from.
    pub source: Source,
    /// Its version, zero if it has none.
    pub version: u64,
    /// How long ago it was stored.
    pub age: Duration,
    /// How long it is still fresh.
    pub fresh_for: Duration,
    inherited: Inherited,
}

impl<V> Clone for Fetched<V> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), inherited: self.inherited.clone(), ..*self }
    }
}

/// Where a value came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// This process's memory.
    Near,
    /// The cache server.
    Server,
    /// The cache server, after the TTL: a new one is being loaded, or the loader failed.
    Stale,
    /// The loader.
    Loader,
}

/// Why there is no value, or why a change was not acknowledged.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum CacheError {
    /// The loader or writer failed.
    Loader(Arc<dyn StdError + Send + Sync>),
    /// The loader or writer panicked, with this message.
    Panicked(Arc<str>),
    /// The loader or writer, or another process's, did not finish in time.
    Timeout(Duration),
    /// The cache server could not be told.
    Store(Error),
    /// The value cannot be stored so that it is read back unchanged, or the queue's log failed.
    Value(Arc<str>),
    /// Writes of a [`WriteBehind`] queue have not reached the database.
    #[non_exhaustive]
    Queue {
        /// The name of the queue, which is that of its cache.
        queue: Arc<str>,
        /// What became of the writes.
        problem: Arc<str>,
        /// The last error of the function that saves them, if it has failed.
        cause: Option<Arc<dyn StdError + Send + Sync>>,
    },
}

impl fmt::Display for CacheError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Loader(error) => write!(f, "the loader failed: {error}"),
            Self::Panicked(message) => write!(f, "the loader panicked: {message}"),
            Self::Timeout(timeout) => write!(f, "the loader did not finish within {timeout:?}"),
            Self::Store(error) => write!(f, "the cache server was not told: {error}"),
            Self::Value(cause) => f.write_str(cause),
            Self::Queue { queue, problem, cause } => {
                write!(f, "write-behind queue {queue:?}: {problem}")?;
                cause.iter().try_for_each(|cause| write!(f, ": {cause}"))
            }
        }
    }
}

impl StdError for CacheError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match self {
            Self::Loader(error) => Some(&**error),
            Self::Store(error) => Some(error),
            Self::Queue { cause, .. } => cause.as_deref().map(|cause| cause as _),
            Self::Panicked(_) | Self::Timeout(_) | Self::Value(_) => None,
        }
    }
}

impl From<Error> for CacheError {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

counters! { CacheCounters, CacheStats, "larder_cache_", "What a cache has done since it was made.";
    /// Values from this process's memory.
    near_hits
    /// Fresh values from the server.
    hits
    /// Values served after their TTL.
    stale_hits
    /// Calls that found no value they could use.
    misses
    /// Loaders run.
    loads
    /// Loaders that failed, panicked or took too long.
    load_errors
    /// Calls that waited for another caller's load.
    waits
    /// Loaders run without a lease of their own, after a wait or in an outage.
    fallbacks
    /// Loads begun in the background before or after the end of a TTL.
    refreshes
    /// Loaded values not stored because the key was invalidated or changed meanwhile.
    superseded
    /// Calls to the server that failed; the loader was asked instead.
    store_errors
    /// Entries that could not be read as this cache's type, and were loaded anew.
    unreadable
}

impl<V: Cached> Cache<V> {
    /// A cache with the usual options.
    #[must_use]
    pub fn new(client: &Client, name: &str) -> Self {
        CacheOptions::new(name).open(client)
    }

    /// The policy that [`CacheOptions::policy`] has declared.
    pub fn policy(&self) -> &Policy {
        &self.shared.policy
    }

    /// What the cache has done so far.
    #[must_use]
    pub fn stats(&self) -> CacheStats {
        self.shared.counters.snapshot()
    }
}

impl<V> Shared<V> {
    fn declares_tags(&self) -> bool {
        self.key_tags.is_some() || !self.policy.tags.is_empty()
    }

    /// A call's policy with the tags that the cache declares for a key.
    fn policy_of<'p>(&self, key: &[u8], policy: &'p Policy) -> Cow<'p, Policy> {
        if !self.declares_tags() {
            return Cow::Borrowed(policy);
        }
        let own = self.key_tags.iter().flat_map(|it| it.0(&String::from_utf8_lossy(key)));
        let common = policy.tags.iter().chain(&*self.policy.tags).map(ToString::to_string);
        let mut tags: Vec<String> = common.chain(own).collect();
        tags.sort_unstable();
        tags.dedup();
        Cow::Owned(policy.clone().tags(&tags))
    }

    /// The server's key for the copy `copy` of a key.
    fn key(&self, key: &[u8], copy: u32) -> Vec<u8> {
        let mut whole = Vec::with_capacity(self.name.len() + key.len() + 8);
        whole.extend_from_slice(self.name.as_bytes());
        whole.push(b':');
        whole.extend_from_slice(key);
        if copy > 0 {
            // No key typed by a person ends like this.
            whole.extend_from_slice(format!("\0copy{copy}").as_bytes());
        }
        whole
    }

    /// The server's keys for all copies of a key but the first.
    fn copy_keys(&self, key: &[u8]) -> Vec<Vec<u8>> {
        (1..self.copies).map(|copy| self.key(key, copy)).collect()
    }

    /// The name under which the server indexes a tag. It has the form of a key, so that the same ACL pattern covers both.
    fn tag_name(&self, tag: &str) -> String {
        if table::is_followed(tag) { tag.into() } else { format!("{}:{tag}", self.tag_scope) }
    }

    /// That name, and then the one in the shared scope.
    fn tag_names(&self, tag: &str) -> Vec<String> {
        let shared = self
            .shared_scope
            .iter()
            .filter(|_| !table::is_followed(tag))
            .map(|scope| format!("{scope}:{tag}"));
        std::iter::once(self.tag_name(tag)).chain(shared).collect()
    }

    fn tag_key(&self, tag: &str) -> Vec<u8> {
        format!("{}\0tag:{tag}", self.tag_scope).into_bytes()
    }
}
