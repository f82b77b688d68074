//! How a value is cached. Policies are plain values: made once, cloned and varied cheaply.

use std::sync::Arc;
use std::time::Duration;

use crate::bounds::{bounded, fraction};

use super::parts::Form;
use super::table::is_followed;

/// The default of [`Policy::max_wait`].
pub(super) const MAX_WAIT: Duration = Duration::from_secs(2);
const HOLDOFF: Duration = Duration::from_secs(5);
pub(super) const LAG_MAX: Duration = Duration::from_secs(3600);
const TIMEOUT: Duration = Duration::from_secs(10);

/// How to cache: how long a value counts as fresh, what may be served after that, and who loads it.
///
/// Only the TTL must be chosen. The rest is set so that a popular key costs one load for each TTL, with nobody
/// waiting for it.
///
/// ```
/// use std::time::Duration;
/// use larder_client::cache::Policy;
///
/// let policy = Policy::new(Duration::from_secs(60))
///     .stale_while_revalidate(Duration::from_secs(30))
///     .stale_if_error(Duration::from_secs(3600))
///     .absent(Duration::from_secs(5))
///     .near(Duration::from_secs(1));
/// # let _ = policy;
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Policy {
    pub(super) ttl: Duration,
    pub(super) jitter: f64,
    pub(super) holdoff: Duration,
    pub(super) early: f64,
    pub(super) revalidate: Duration,
    pub(super) on_error: Duration,
    pub(super) absent: Option<Duration>,
    pub(super) near: Option<Duration>,
    pub(super) tags: Arc<[Box<str>]>,
    pub(super) compression: Compression,
    pub(super) compress_min: usize,
    pub(super) chunk: usize,
    pub(super) timeout: Duration,
    has_timeout: bool,
    max_wait: Option<Duration>,
    pub(super) max_lag: Option<Duration>,
    is_for_copies: bool,
}

/// How large values are compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// Not at all.
    #[default]
    None,
    /// Snappy: light and fast.
    #[cfg(feature = "snappy")]
    Snappy,
    /// LZ4: light and fast.
    #[cfg(feature = "lz4")]
    Lz4,
    /// Zstandard: smaller, at several times the work.
    #[cfg(feature = "zstd")]
    Zstd,
}

impl Policy {
    /// Values are fresh for `ttl`, less up to a tenth: keys that were loaded together do not expire together.
    pub fn new(ttl: Duration) -> Self {
        Self {
            ttl: bounded(ttl),
            holdoff: HOLDOFF,
            jitter: 0.1,
            early: 1.0,
            revalidate: Duration::ZERO,
            on_error: Duration::ZERO,
            absent: None,
            near: None,
            tags: Arc::default(),
            compression: Compression::None,
            compress_min: 1024,
            chunk: 8 << 20,
            timeout: TIMEOUT,
            has_timeout: false,
            max_wait: None,
            max_lag: None,
            is_for_copies: false,
        }
    }

    /// On Larder, a value whose load begins within this time after an invalidation of its key, a tag or a part is cached
    /// only until that time ends, because the commit may come late. Default: five seconds, and at most an hour.
    pub fn holdoff(mut self, time: Duration) -> Self {
        self.holdoff = time.min(LAG_MAX);
        self
    }

    /// The share of the TTL that chance may take off: 0 to 1. Default: 0.1.
    pub fn jitter(mut self, share: f64) -> Self {
        self.jitter = fraction(share);
        self
    }

    /// How eagerly a value is loaded again in the background before it expires (XFetch): the chance rises towards
    /// the end, the earlier the longer loads take, and begins with the last quarter of the TTL. 1 is the default, 2 is
    /// earlier, 0 never.
    pub fn early_refresh(mut self, beta: f64) -> Self {
        self.early = beta.max(0.0);
        self
    }

    /// For so long after the TTL the old value is served while a new one is loaded in the background.
    pub fn stale_while_revalidate(mut self, window: Duration) -> Self {
        self.revalidate = bounded(window);
        self
    }

    /// For so long after the TTL the old value is served if the loader fails.
    pub fn stale_if_error(mut self, window: Duration) -> Self {
        self.on_error = bounded(window);
        self
    }

    /// Remembers for so long that the loader found nothing. By default it is asked each time.
    pub fn absent(mut self, ttl: Duration) -> Self {
        self.absent = Some(bounded(ttl));
        self
    }

    /// Keeps values in this process, too. The server tells of changes; a value that it cannot vouch for is never
    /// served longer than `max_stale`, not even through a lost connection.
    pub fn near(mut self, max_stale: Duration) -> Self {
        self.near = Some(max_stale);
        self
    }

    /// Ties values to tags; [`Cache::invalidate_tag`](super::Cache::invalidate_tag) ends all of a tag at once.
    /// An entry that lacks one of its reader's tags is loaded again. [`CacheOptions::tags`](super::CacheOptions::tags) gives each
    /// key tags of its own.
    pub fn tags<T: AsRef<str>>(mut self, tags: &[T]) -> Self {
        self.tags = tags.iter().map(|tag| tag.as_ref().into()).collect();
        self
    }

    /// Compresses values of `min` bytes and more, where that saves a tenth.
    pub fn compress(mut self, how: Compression, min: usize) -> Self {
        (self.compression, self.compress_min) = (how, min);
        self
    }

    /// Longer values are stored in pieces of this size, under keys of their own. Default: 8 MiB.
    pub fn chunk(mut self, bytes: usize) -> Self {
        self.chunk = bytes.max(1024);
        self
    }

    /// How long a call may take in all, the loader included. Default: 10 seconds. `Duration::MAX` means no limit.
    /// Below 6 seconds, it shortens the default of [`Policy::max_wait`] to a third of itself.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        (self.timeout, self.has_timeout) = (bounded(timeout), true);
        self
    }

    /// How long callers wait for another caller's load, counted from its start. Then the waiters of this process share a load
    /// of their own, and start one more after twice that time, and so on. Default: 2 seconds. The default timeout grows with it.
    pub fn max_wait(mut self, max_wait: Duration) -> Self {
        self.max_wait = Some(bounded(max_wait));
        if !self.has_timeout {
            self.timeout = bounded(max_wait.saturating_mul(5)).max(TIMEOUT);
        }
        self
    }

    /// The timeout must leave time for both waits and a load.
    pub(super) fn wait_limit(&self) -> Duration {
        self.max_wait.unwrap_or(MAX_WAIT.min(self.timeout / 3))
    }

    /// The time until the next load of a key while this many further ones are running. Its bound leaves each caller the time for a load.
    pub(super) fn pause_after(&self, further: usize) -> Duration {
        let factor = 2_u32.saturating_pow(u32::try_from(further).unwrap_or(u32::MAX));
        let wait = self.wait_limit();
        wait.saturating_mul(factor).min(wait.max(self.timeout / 2))
    }

    /// Reads from replicas that lag no more than this: an invalidation is seen that much later at worst.
    pub fn read_replicas(mut self, max_lag: Duration) -> Self {
        self.max_lag = Some(max_lag);
        self
    }

    /// For copies of a hot key: the first one is served stale, its copies are not, lest they outlive it.
    pub(super) fn for_copies(mut self) -> Self {
        (self.revalidate, self.on_error, self.jitter) = (Duration::ZERO, Duration::ZERO, 0.0);
        self.is_for_copies = true;
        self
    }

    pub(super) fn is_followed(&self) -> bool {
        self.tags.iter().any(|tag| is_followed(&**tag))
    }

    /// What a load under this policy inherits.
    pub(super) fn form(&self, has_names: bool) -> Form {
        match (has_names, self.is_for_copies) {
            (false, _) => Form::Stamps,
            (true, false) => Form::Names,
            (true, true) => Form::NamesOfCopy,
        }
    }
}
