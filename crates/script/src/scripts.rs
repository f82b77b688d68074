//! The cache of scripts, shared by all worker threads: what EVAL, EVALSHA and SCRIPT work on.
//!
//! Scripts that SCRIPT LOAD brought stay until SCRIPT FLUSH; of those that only EVAL brought the last 500 used are kept, since
//! applications that write values into the source would fill the memory.
//!
//! Each thread remembers the scripts that it has found until the cache changes, and finds them again without the lock. So only
//! a thread's first use of a script between two changes counts for the order of eviction.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use sha1::{Digest, Sha1};

use crate::error::{Cause, ScriptError};
use crate::lua::compile::{Compiled, SyntaxError, compile};
use crate::lua::op::Prototype;
use crate::lua::reach::Reach;
use crate::shebang::{ScriptFlags, script_head};

/// Scripts that EVAL brought and that are kept.
pub const EVAL_SCRIPTS_MAX: usize = 500;

/// How many scripts a thread remembers, and the bytes of their sources. An idle thread keeps them beyond a flush.
const RECENT_MAX: usize = 32;
const RECENT_BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// A version of the cache, and scripts that it had.
    static RECENT: RefCell<(u64, Vec<Arc<Script>>)> = const { RefCell::new((0, Vec::new())) };
}

/// A script that compiles.
#[derive(Clone, Debug)]
pub struct Script {
    digest: ScriptDigest,
    source: Arc<[u8]>,
    flags: ScriptFlags,
    reach: Arc<Reach>,
    pub(crate) prototype: Arc<Prototype>,
}

impl Script {
    /// Reads the shebang of `source` and compiles the rest.
    pub fn new(source: &[u8]) -> Result<Script, ScriptError> {
        let (flags, code) = script_head(source)?;
        let Compiled { prototype, tree } =
            compile(code, b"@user_script").map_err(|SyntaxError(message)| {
                let text = [b"ERR Error compiling script (new function): ", &message[..]].concat();
                ScriptError::new(Cause::Load, text)
            })?;
        Ok(Script {
            digest: ScriptDigest::of(source),
            source: source.into(),
            flags,
            reach: Arc::new(Reach::of_script(&tree)),
            prototype: Arc::new(prototype),
        })
    }

    /// The SHA1 of the source, by which EVALSHA names the script.
    #[must_use]
    pub fn digest(&self) -> &ScriptDigest {
        &self.digest
    }

    /// The source with its shebang, as it was sent.
    #[must_use]
    pub fn source(&self) -> &[u8] {
        &self.source
    }

    /// What the script can do to keys.
    #[must_use]
    pub fn reach(&self) -> &Reach {
        &self.reach
    }

    /// What the script promises: the server checks it before the run.
    #[must_use]
    pub fn flags(&self) -> ScriptFlags {
        self.flags
    }
}

/// A SHA1 as 40 lower-case hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ScriptDigest([u8; 40]);

impl ScriptDigest {
    /// The digest of `bytes`.
    #[must_use]
    pub fn of(bytes: &[u8]) -> ScriptDigest {
        ScriptDigest::from_sha1(Sha1::new_with_prefix(bytes))
    }

    /// The digest of what was put into `sha1`.
    pub(crate) fn from_sha1(sha1: Sha1) -> ScriptDigest {
        let mut text = [0; 40];
        for (digits, byte) in text.chunks_exact_mut(2).zip(sha1.finalize()) {
            for (digit, nibble) in digits.iter_mut().zip([byte >> 4, byte & 15]) {
                *digit = if nibble < 10 { b'0' + nibble } else { b'a' + nibble - 10 };
            }
        }
        ScriptDigest(text)
    }

    /// The digest that a client wrote, in upper or lower case; `None` if it cannot be one.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<ScriptDigest> {
        let mut digest: [u8; 40] = text.try_into().ok()?;
        digest.make_ascii_lowercase();
        Some(ScriptDigest(digest))
    }

    /// The digits, as an array.
    #[must_use]
    pub fn digits(&self) -> [u8; 40] {
        self.0
    }

    /// The digits.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// The scripts of a server.
#[derive(Debug, Default)]
pub struct Scripts {
    cache: Mutex<Cache>,
    /// Changes under the lock whenever scripts may come or go. It is 0 only while the cache is empty.
    version: AtomicU64,
}

#[derive(Debug, Default)]
struct Cache {
    scripts: HashMap<ScriptDigest, Cached>,
    /// Scripts that may go, by their last use.
    evictable: BTreeMap<u64, ScriptDigest>,
    uses: u64,
    evicted: u64,
    source_bytes: usize,
    evictable_bytes: usize,
    evictable_bytes_max: Option<usize>,
}

#[derive(Debug)]
struct Cached {
    script: Arc<Script>,
    /// The key in `evictable`, unless SCRIPT LOAD brought the script.
    last_use: Option<u64>,
}

impl Scripts {
    /// An empty cache.
    #[must_use]
    pub fn new() -> Scripts {
        Scripts::default()
    }

    /// The script of that source, for EVAL: from the cache, or compiled now.
    pub fn eval(&self, source: &[u8]) -> Result<Arc<Script>, ScriptError> {
        let digest = ScriptDigest::of(source);
        if let Some(script) = self.find(&digest) {
            return Ok(script);
        }
        // Other threads run on while this one compiles; if two compile the same, one result is dropped.
        let script = Arc::new(Script::new(source)?);
        self.lock_for_change().insert(Arc::clone(&script), false);
        Ok(script)
    }

    /// Keeps the script of that source until the next flush, for SCRIPT LOAD.
    pub fn load(&self, source: &[u8]) -> Result<Arc<Script>, ScriptError> {
        let digest = ScriptDigest::of(source);
        let known = self.find(&digest);
        let script = match known {
            Some(script) => script,
            None => Arc::new(Script::new(source)?),
        };
        self.lock_for_change().insert(Arc::clone(&script), true);
        Ok(script)
    }

    /// The script of that digest, for EVALSHA; this counts as a use.
    #[must_use]
    pub fn find(&self, digest: &ScriptDigest) -> Option<Arc<Script>> {
        RECENT.with_borrow_mut(|(seen, recent)| {
            let version = self.version.load(Ordering::Acquire);
            if std::mem::replace(seen, version) != version || version == 0 {
                recent.clear();
            }
            if let Some(script) = recent.iter().find(|script| script.digest == *digest) {
                return Some(Arc::clone(script));
            }
            let script = self.cache.lock().find(digest)?;
            let bytes: usize = recent.iter().chain([&script]).map(|it| it.source.len()).sum();
            if recent.len() < RECENT_MAX && bytes <= RECENT_BYTES_MAX {
                // The copy has a reference count that no other thread writes.
                recent.push(Arc::new(Script::clone(&script)));
            }
            Some(script)
        })
    }

    fn lock_for_change(&self) -> MutexGuard<'_, Cache> {
        /// A thread may use several caches, so their versions differ.
        static NEXT_VERSION: AtomicU64 = AtomicU64::new(1);
        let cache = self.cache.lock();
        self.version.store(NEXT_VERSION.fetch_add(1, Ordering::Relaxed), Ordering::Release);
        cache
    }

    /// Whether there is a script of that digest, for SCRIPT EXISTS.
    #[must_use]
    pub fn contains(&self, digest: &ScriptDigest) -> bool {
        self.cache.lock().scripts.contains_key(digest)
    }

    /// Forgets all scripts, for SCRIPT FLUSH. What is returned is to be dropped wherever it holds nobody up.
    pub fn flush(&self) -> Vec<Arc<Script>> {
        let mut cache = self.lock_for_change();
        let old = std::mem::take(&mut *cache);
        cache.evictable_bytes_max = old.evictable_bytes_max;
        drop(cache);
        old.scripts.into_values().map(|cached| cached.script).collect()
    }

    /// Bounds the sources of the scripts that only EVAL brought. The latest one is kept in any case.
    pub fn limit_source_bytes(&self, bytes: usize) {
        self.cache.lock().evictable_bytes_max = Some(bytes);
    }

    /// How much the cache holds.
    #[must_use]
    pub fn statistics(&self) -> ScriptStatistics {
        let cache = self.cache.lock();
        ScriptStatistics {
            scripts: cache.scripts.len(),
            source_bytes: cache.source_bytes,
            evictable_bytes: cache.evictable_bytes,
            evicted: cache.evicted,
        }
    }
}

/// Figures of the cache for INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptStatistics {
    /// `number_of_cached_scripts`.
    pub scripts: usize,
    /// Bytes of their sources.
    pub source_bytes: usize,
    /// The part of that which only EVAL brought.
    pub evictable_bytes: usize,
    /// `evicted_scripts`: those that made room for later ones.
    pub evicted: u64,
}

impl Cache {
    fn find(&mut self, digest: &ScriptDigest) -> Option<Arc<Script>> {
        let cached = self.scripts.get_mut(digest)?;
        if let Some(last_use) = &mut cached.last_use {
            self.evictable.remove(last_use);
            self.uses += 1;
            *last_use = self.uses;
            self.evictable.insert(self.uses, *digest);
        }
        Some(Arc::clone(&cached.script))
    }

    fn insert(&mut self, script: Arc<Script>, keep: bool) {
        let digest = script.digest;
        let bytes = script.source.len();
        if let Some(cached) = self.scripts.get_mut(&digest) {
            if keep && let Some(last_use) = cached.last_use.take() {
                self.evictable.remove(&last_use);
                self.evictable_bytes -= bytes;
            }
            return;
        }
        let room = self.evictable_bytes_max.unwrap_or(usize::MAX).saturating_sub(bytes);
        while !keep && (self.evictable.len() >= EVAL_SCRIPTS_MAX || self.evictable_bytes > room) {
            self.evict_oldest();
        }
        self.uses += 1;
        let last_use = (!keep).then_some(self.uses);
        if let Some(last_use) = last_use {
            self.evictable.insert(last_use, digest);
            self.evictable_bytes += bytes;
        }
        self.source_bytes += bytes;
        self.scripts.insert(digest, Cached { script, last_use });
    }

    fn evict_oldest(&mut self) {
        if let Some((_, digest)) = self.evictable.pop_first()
            && let Some(cached) = self.scripts.remove(&digest)
        {
            self.source_bytes -= cached.script.source.len();
            self.evictable_bytes -= cached.script.source.len();
            self.evicted += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_loaded_scripts_and_the_last_500_others() {
        let scripts = Scripts::new();
        let loaded = scripts.load(b"return 'loaded'").expect("valid");
        let promoted = scripts.eval(b"return 'promoted'").expect("valid");
        scripts.load(b"return 'promoted'").expect("valid");
        let used = scripts.eval(b"return 'used'").expect("valid");
        for n in 0..2 * EVAL_SCRIPTS_MAX {
            scripts.eval(format!("return {n}").as_bytes()).expect("valid");
            assert!(scripts.find(used.digest()).is_some(), "used all the time");
        }
        assert!(scripts.contains(loaded.digest()) && scripts.contains(promoted.digest()));
        assert!(!scripts.contains(&ScriptDigest::of(b"return 0")));
        let statistics = scripts.statistics();
        assert_eq!(statistics.scripts, EVAL_SCRIPTS_MAX + 2);
        assert_eq!(statistics.evicted, EVAL_SCRIPTS_MAX as u64 + 1);
        assert_eq!(scripts.flush().len(), EVAL_SCRIPTS_MAX + 2);
        assert_eq!(scripts.statistics(), ScriptStatistics::default());
    }

    #[test]
    fn a_thread_forgets_what_another_has_flushed_or_evicted() {
        let flush: fn(&Scripts) = |scripts| drop(scripts.flush());
        for remove in [flush, |scripts| drop(scripts.eval(b"return 2"))] {
            let scripts = Scripts::new();
            scripts.limit_source_bytes(10);
            let digest = *scripts.eval(b"return 1").expect("valid").digest();
            assert!(scripts.find(&digest).is_some() && Scripts::new().find(&digest).is_none());
            assert!(scripts.find(&digest).is_some());
            std::thread::scope(|scope| drop(scope.spawn(|| remove(&scripts))));
            assert!(scripts.find(&digest).is_none());
        }
    }

    #[test]
    fn digests_are_those_of_sha1() {
        let digest = ScriptDigest::of(b"return 1");
        assert_eq!(digest.as_bytes(), b"e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(ScriptDigest::parse(b"E0E1F9FABFC9D4800C877A703B823AC0578FF8DB"), Some(digest));
        assert_eq!(ScriptDigest::parse(b"e0"), None);
    }
}
