//! What an entry on the server is worth to a caller now.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use crate::command::Command;
use crate::config::ReadFrom;
use crate::error::{Error, Result};
use crate::replicas::clock;
use crate::value::Value;

use super::entry::{Entry, FAILED, Kind, TagStamp, millis, name_hash, now, unpack};
use super::lease::Holder;
use super::near::Kept;
use super::parts::{Form, Inherited, Names};
use super::policy::Policy;
use super::table::{PREFIX, is_followed};
use super::tracking::{Guard, Tracker};
use super::waiting::{heir, is_in_loader};
use super::{Cache, Cached, Fetched, Shared, Source};

/// The head of an entry counts 65,535 places for tags, of which inherited ones may take more than half.
const TAGS_MAX: usize = 30_000;

/// An entry as a caller sees it.
pub(super) struct Seen<V> {
    pub(super) found: Option<Fetched<V>>,
    pub(super) worth: Worth,
    pub(super) lease: Lease,
    pub(super) holder: Option<Holder>,
    /// There is an entry, whatever it is worth: a lease goes into it, and not into a new one.
    there: bool,
    /// The end of its freshness, by which a lease knows that nobody has stored another one.
    fresh_until: u64,
    /// The server did not answer, has missed an invalidation, or holds something that is not ours.
    pub(super) unusable: bool,
}

/// What may be done with a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Worth {
    Fresh,
    /// Fresh, but time for a new one.
    Due,
    /// To be served while a new one is loaded.
    Revalidate,
    /// To be served only if the loader fails.
    OnError,
    Nothing,
}

/// Whether somebody is loading a new value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lease {
    Free,
    Held,
    /// A process tried just now and failed.
    Failed,
}

impl<V> Seen<V> {
    /// The end of the entry's freshness, if there is an entry.
    pub(super) fn entry(&self) -> Option<u64> {
        self.there.then_some(self.fresh_until)
    }

    fn nothing(there: bool, unusable: bool) -> Self {
        Self {
            found: None,
            worth: Worth::Nothing,
            lease: Lease::Free,
            holder: None,
            there,
            fresh_until: 0,
            unusable,
        }
    }
}

/// What the server answered for each key, and guards if it watches them.
struct Answer {
    values: Vec<Result<Value>>,
    guards: Vec<Guard>,
}

impl<V: Cached> Cache<V> {
    /// Reads an entry. `exact` asks the primary, whatever the policy allows.
    pub(super) async fn look(&self, key: &[u8], policy: &Policy, exact: bool) -> Seen<V> {
        let shared = &*self.shared;
        if shared.is_invalidated(key, policy) {
            return Seen::nothing(true, true);
        }
        if policy.tags.len() > TAGS_MAX {
            tracing::warn!(
                cache = &*shared.name,
                "a value with more than {TAGS_MAX} tags is not cached"
            );
            return Seen::nothing(true, true);
        }
        let tags = || policy.tags.iter().map(|tag| shared.tag_key(tag));
        let expects_stamps = shared.expects_stamps.load(Ordering::Relaxed);
        let keys = std::iter::once(key.to_vec()).chain(tags().take_while(|_| expects_stamps));
        let Answer { values, mut guards } = self.ask(keys.collect(), policy, exact).await;
        let mut values = values.into_iter();
        let entry = values.next().unwrap_or(Ok(Value::Null));
        let stamps: Result<Vec<Option<u64>>> = values.map(|stamp| stamp?.into()).collect();
        let entry = entry.and_then(|value| value.into::<Option<Bytes>>());
        let (bytes, mut stamps) = match entry.and_then(|entry| Ok((entry, stamps?))) {
            Ok((Some(bytes), stamps)) => (bytes, stamps),
            Ok((None, _)) => return Seen::nothing(false, false),
            Err(error) => {
                tracing::debug!(%error, "cannot read an entry");
                shared.counters.store_errors.add(1);
                return Seen::nothing(true, true);
            }
        };
        let Some(mut entry) = Entry::decode(&bytes) else {
            shared.counters.unreadable.add(1);
            tracing::warn!(
                cache = &*shared.name,
                "a key holds a value that is no entry of a cache"
            );
            return Seen::nothing(true, true);
        };
        let fresh_until = entry.head.fresh_until;
        if entry.inherited.is_followed() {
            let Ok(judged) = shared.store.peek_followed(key, entry.head, policy).await else {
                shared.counters.store_errors.add(1);
                return Seen::nothing(true, true);
            };
            entry = judged;
        }
        if shared.is_part_invalidated(&entry.inherited) {
            return Seen::nothing(true, true);
        }
        let current = if let Inherited::Named(names, _) = &entry.inherited {
            shared.note_named();
            shared.expect_stamps(false);
            shared.guard_names(names, &mut guards);
            // A loader replaces an entry whose tags it could not inherit.
            policy.tags.iter().all(|tag| names.contains(shared.tag_name(tag).as_bytes()))
                && heir(shared).is_none_or(|it| it.form != Form::Stamps)
        } else {
            if !expects_stamps && !policy.tags.is_empty() && !entry.tags.is_empty() {
                shared.expect_stamps(true);
                stamps = self.read_stamps(tags().collect(), policy, exact, &mut guards).await;
            }
            let mut stamps = stamps.into_iter();
            policy.tags.iter().all(|tag| {
                let stamp = stamps.next().flatten();
                stamp.is_some_and(|stamp| entry.tags.contains(&(name_hash(tag), stamp)))
            }) && self.are_current(&entry.inherited, policy, exact, &mut guards).await
        };
        let mut seen = self.judge(&entry, policy, current).await;
        seen.fresh_until = fresh_until;
        self.keep(key, policy, &mut seen, guards, bytes.len());
        seen
    }

    /// Whether inherited tags still have their stamps.
    async fn are_current(
        &self,
        inherited: &Inherited,
        policy: &Policy,
        exact: bool,
        guards: &mut Vec<Guard>,
    ) -> bool {
        let Inherited::Known(parts) = inherited else { return true };
        let stamps = self.read_stamps(parts.keys().cloned().collect(), policy, exact, guards).await;
        stamps.into_iter().eq(parts.values().copied().map(Some))
    }

    /// The value can be kept near only with a guard for each of its stamps.
    async fn read_stamps(
        &self,
        keys: Vec<Vec<u8>>,
        policy: &Policy,
        exact: bool,
        guards: &mut Vec<Guard>,
    ) -> Vec<Option<u64>> {
        let answer = self.ask(keys, policy, exact).await;
        if answer.guards.is_empty() {
            guards.clear();
        } else if !guards.is_empty() {
            guards.extend(answer.guards);
        }
        answer.values.into_iter().map(|it| it.ok()?.into::<Option<u64>>().ok()?).collect()
    }

    /// Whether a loaded value's inherited tags are as they were when its loader read them.
    pub(super) async fn is_intact(&self, inherited: &Inherited, policy: &Policy) -> bool {
        !self.shared.is_part_invalidated(inherited)
            && self.are_current(inherited, policy, true, &mut Vec::new()).await
    }

    /// Reads several keys in one go.
    async fn ask(&self, keys: Vec<Vec<u8>>, policy: &Policy, exact: bool) -> Answer {
        if let Some(max_stale) = policy.near
            && let Some(answer) = self.ask_tracked(&keys, millis(max_stale)).await
        {
            return answer;
        }
        let from = match policy.max_lag {
            Some(max_lag) if !exact && !is_in_loader() => ReadFrom::Replicas { max_lag },
            _ => ReadFrom::Primary,
        };
        let commands: Vec<Command> =
            keys.into_iter().map(|key| Command::read("GET", key).read_from(from.clone())).collect();
        let store = &self.shared.store;
        Answer { values: store.run_all(&commands, store.patience).await, guards: Vec::new() }
    }

    /// The same with the server watching. Nothing if it does not, now.
    async fn ask_tracked(&self, keys: &[Vec<u8>], max_stale: u64) -> Option<Answer> {
        let store = &self.shared.store;
        let tracker = store.client.inner.tracker.get_or_init(Tracker::new);
        let mut answer = Answer { values: Vec::new(), guards: Vec::new() };
        for key in keys {
            // The usual way finds out when a failing primary is back, without waiting for it at every call.
            if store.is_failing(key) {
                return None;
            }
            let (value, guard) = tracker.get(&store.client, key, max_stale, store.patience).await?;
            answer.values.push(value);
            answer.guards.push(guard);
        }
        Some(answer)
    }

    async fn judge(&self, entry: &Entry, policy: &Policy, current: bool) -> Seen<V> {
        let (head, now) = (&entry.head, now());
        let mut seen = Seen::nothing(true, false);
        seen.lease = match head.lease {
            _ if head.lease_until <= now => Lease::Free,
            FAILED => Lease::Failed,
            _ => Lease::Held,
        };
        seen.holder = (seen.lease == Lease::Held).then(|| Holder::of(head, now));
        if !current || now >= head.until {
            return seen;
        }
        let value = match head.kind {
            Kind::Loading | Kind::Buried => return seen,
            Kind::Absent => None,
            Kind::Value | Kind::Chunked => match self.decode(entry).await {
                Some(value) => Some(value),
                None => return seen,
            },
        };
        let over = Duration::from_millis(now.saturating_sub(head.fresh_until));
        let left = head.fresh_until.saturating_sub(now);
        seen.worth = match () {
            () if left > 0 && self.is_due(left, head.load_ms, policy) => Worth::Due,
            () if left > 0 => Worth::Fresh,
            () if over < policy.revalidate => Worth::Revalidate,
            () if over < policy.on_error => Worth::OnError,
            () => return seen,
        };
        seen.found = Some(Fetched {
            value: value.map(Into::into),
            source: if left > 0 { Source::Server } else { Source::Stale },
            version: head.version,
            age: Duration::from_millis(now.saturating_sub(head.stored)),
            fresh_for: Duration::from_millis(left),
            inherited: entry.inherited.clone(),
        });
        seen
    }

    /// Whether chance wants a refresh with `left` milliseconds to go.
    fn is_due(&self, left: u64, load_ms: u32, policy: &Policy) -> bool {
        millis_f64(left) <= self.early_by(load_ms, policy)
    }

    /// XFetch: how many milliseconds before the end of the TTL this reader wants a new value. The mean grows with
    /// the time that a load takes. Of very many readers one always wants it at once, so none gets it before the last
    /// quarter of the TTL.
    fn early_by(&self, load_ms: u32, policy: &Policy) -> f64 {
        let mean = f64::from(load_ms) * policy.early;
        let early = -(1.0 - self.shared.store.client.inner.unit()).ln() * mean;
        early.min(policy.ttl.as_secs_f64() * 250.0)
    }

    async fn decode(&self, entry: &Entry) -> Option<V> {
        let body = match entry.head.kind {
            Kind::Chunked => self.shared.store.gather(&entry.body).await?,
            _ => entry.body.clone(),
        };
        let (format, compression) = (entry.head.packing >> 4, entry.head.packing & 0xf);
        let value = unpack(compression, body).and_then(|bytes| {
            self.shared.encoding.decode(format, &bytes).map_err(|error| error.to_string())
        });
        match value {
            Ok(value) => Some(value),
            Err(cause) => {
                self.shared.counters.unreadable.add(1);
                tracing::warn!(
                    cache = &*self.shared.name,
                    cause,
                    "an entry is not of this cache's type"
                );
                None
            }
        }
    }

    /// Puts a fresh value into the near cache, if the server watches over it.
    fn keep(
        &self,
        key: &[u8],
        policy: &Policy,
        seen: &mut Seen<V>,
        guards: Vec<Guard>,
        bytes: usize,
    ) {
        if guards.is_empty() || seen.worth != Worth::Fresh {
            return;
        }
        if let Some(found) = &seen.found {
            // Early refreshes are decided with the server's answer, so this one must come in time for them.
            let fresh = found.fresh_for.min(policy.ttl);
            let until = clock().saturating_add(millis(fresh.mul_f64(0.9)).max(1));
            let found = Fetched { source: Source::Near, ..found.clone() };
            self.shared.near.insert(key, Kept { found, guards, until, bytes });
        }
    }
}

impl<V> Shared<V> {
    /// Whether an invalidation of the key, or of one of the policy's tags, has yet to reach its server.
    #[inline]
    pub(super) fn is_invalidated(&self, key: &[u8], policy: &Policy) -> bool {
        let backlog = &self.store.client.inner.backlog;
        backlog.is_used()
            && (backlog.holds(key) || policy.tags.iter().any(|it| backlog.holds(&self.tag_key(it))))
    }

    /// The same for the tags that a value has inherited.
    #[inline]
    pub(super) fn is_part_invalidated(&self, inherited: &Inherited) -> bool {
        let backlog = &self.store.client.inner.backlog;
        backlog.is_used()
            && (inherited.keys().any(|key| backlog.holds(key))
                || inherited.names().any(|name| backlog.holds_name(name)))
    }

    fn expect_stamps(&self, yes: bool) {
        if self.expects_stamps.load(Ordering::Relaxed) != yes {
            self.expects_stamps.store(yes, Ordering::Relaxed);
        }
    }

    /// The server's notice of a deleted entry may come after this process's own invalidation has returned.
    fn guard_names(&self, names: &Names, guards: &mut Vec<Guard>) {
        let Some((tracker, entry)) = self.store.client.inner.tracker.get().zip(guards.first())
        else {
            return;
        };
        // A writer's wait for the follower ends the guard of the prefix.
        let followed = names.iter().any(is_followed).then_some(PREFIX.as_bytes());
        match names
            .iter()
            .map(AsRef::as_ref)
            .chain(followed)
            .map(|name| tracker.guard_name(entry, name))
            .collect::<Option<Vec<_>>>()
        {
            Some(further) => guards.extend(further),
            None => guards.clear(),
        }
    }

    /// The stamps of the policy's tags, from their primaries. A tag without one gets a new one, which was never used.
    pub(super) async fn stamps(&self, policy: &Policy) -> Result<Vec<TagStamp>> {
        if policy.tags.len() > TAGS_MAX {
            return Err(Error::usage("an entry may have at most 30,000 tags"));
        }
        if policy.is_followed() {
            tracing::warn!(
                cache = &*self.name,
                "a followed value is not stored: that needs Larder 0.9, and the rights to its tags"
            );
            return Err(Error::usage("no stamp can stand for a tag of the follower"));
        }
        let mut stamps = Vec::new();
        for tag in policy.tags.iter() {
            let key = self.tag_key(tag);
            let get = Command::read("GET", &key).read_from(ReadFrom::Primary);
            let stamp = loop {
                if let Some(stamp) = self.store.run(&get).await?.into::<Option<u64>>()? {
                    break stamp;
                }
                self.store
                    .run(&Command::write("SET", &key).arg(self.new_stamp()).arg("NX"))
                    .await?;
            };
            stamps.push((name_hash(tag), stamp));
        }
        Ok(stamps)
    }

    /// A number that no tag has had before.
    pub(super) fn new_stamp(&self) -> u64 {
        // Positive as a signed number, which is how servers and scripts read it.
        self.store.client.inner.random() >> 1
    }
}

#[expect(clippy::cast_precision_loss, reason = "times lie far below 2^53")]
fn millis_f64(millis: u64) -> f64 {
    millis as f64
}
