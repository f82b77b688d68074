//! When a call stops waiting for another caller's load, and what a nested call knows of the loads around it.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::sync::OwnedSemaphorePermit;

use super::Shared;
use super::inheritance::Inheritance;
use super::lease::Holder;
use super::parts::Form;
use super::policy::Policy;

tokio::task_local! {
    static OUTER: Arc<Outer>;
}

/// A running load, as the calls of its loader see it.
pub(super) struct Outer {
    parent: Option<Arc<Outer>>,
    /// The address of the cache.
    cache: usize,
    keys: HashSet<Vec<u8>>,
    /// How long this call and those around it have waited.
    waited: Duration,
    permit: Option<Permit>,
    pub(super) inheritance: Arc<Inheritance>,
}

/// One of `max_fallback_loads`. Nested loads share it, because the outer loads might hold them all.
pub(super) type Permit = Arc<OwnedSemaphorePermit>;

/// Whether a loader is calling. It must not read copies that may have missed an invalidation, because its result is stored for
/// a whole TTL.
#[inline]
pub(super) fn is_in_loader() -> bool {
    OUTER.try_with(|_| ()).is_ok()
}

/// The load that inherits the tags of what this call reads from a cache.
#[inline]
pub(super) fn heir<V>(shared: &Shared<V>) -> Option<Arc<Inheritance>> {
    let inheritance = OUTER.try_with(|outer| outer.inheritance.clone()).ok()?;
    inheritance.reaches(&shared.store.client).then_some(inheritance)
}

/// One call's wait for one key.
#[derive(Clone)]
pub(super) struct Wait {
    pub(super) began: Instant,
    max_wait: Duration,
    share_at: Instant,
    awaited: Option<u64>,
    pub(super) is_voided: bool,
    outer: Option<Arc<Outer>>,
}

impl Wait {
    pub(super) fn new(policy: &Policy, began: Instant) -> Self {
        let (outer, max_wait) = (OUTER.try_with(Arc::clone).ok(), policy.wait_limit());
        let waited = outer.as_ref().map_or(Duration::ZERO, |outer| outer.waited);
        let share_at = (began + max_wait).checked_sub(waited).unwrap_or(began);
        Self { began, max_wait, share_at, awaited: None, is_voided: false, outer }
    }

    /// Takes note of the key's lease. The first wait counts from the start of that lease.
    pub(super) fn observe(&mut self, holder: Option<Holder>) {
        let token = holder.map(|it| it.token);
        self.awaited = self.awaited.or(token);
        self.is_voided |= token != self.awaited;
        if let Some(holder) = holder {
            self.share_at =
                self.share_at.min(Instant::now() + self.max_wait.saturating_sub(holder.age));
        }
    }

    /// Whether the waiters of this process should share a load of their own.
    pub(super) fn gives_up(&self) -> bool {
        self.is_voided || Instant::now() >= self.share_at
    }

    /// Waits for the right to load without a lease.
    pub(super) async fn permit<V>(&self, shared: &Shared<V>) -> Option<Permit> {
        match self.outer_permit() {
            None => shared.fallback_loads.clone().acquire_owned().await.ok().map(Arc::new),
            outer => outer,
        }
    }

    fn outer_permit(&self) -> Option<Permit> {
        self.outer.as_ref()?.permit.clone()
    }

    /// Whether a load around this call is loading the key, and would wait for itself.
    pub(super) fn is_nested<V>(&self, shared: &Shared<V>, key: &[u8]) -> bool {
        std::iter::successors(self.outer.as_deref(), |it| it.parent.as_deref())
            .any(|it| it.cache == std::ptr::from_ref(shared).addr() && it.keys.contains(key))
    }

    fn heir<V>(&self, shared: &Shared<V>) -> Option<Arc<Inheritance>> {
        let inheritance = &self.outer.as_ref()?.inheritance;
        inheritance.reaches(&shared.store.client).then(|| inheritance.clone())
    }

    /// A value with stamps can inherit only stamps.
    pub(super) fn may_name<V>(&self, shared: &Shared<V>) -> bool {
        self.heir(shared).is_none_or(|it| it.form != Form::Stamps)
    }

    /// Describes the load that ends this wait.
    pub(super) fn load_of<V>(
        &self,
        shared: &Shared<V>,
        keys: HashSet<Vec<u8>>,
        permit: Option<Permit>,
        form: Form,
    ) -> Outer {
        let before = self.outer.as_ref().map_or(Duration::ZERO, |outer| outer.waited);
        Outer {
            parent: self.outer.clone(),
            cache: std::ptr::from_ref(shared).addr(),
            keys,
            waited: before + self.began.elapsed(),
            permit: permit.or_else(|| self.outer_permit()),
            inheritance: Inheritance::new(&shared.store.client, form, self.heir(shared)),
        }
    }

    /// Logs the first long wait of a cache.
    pub(super) fn warn_if_long<V>(&self, shared: &Shared<V>) {
        if Instant::now() >= self.share_at && !shared.warned_of_wait.swap(true, Ordering::Relaxed) {
            let advice = "Raise Policy::max_wait if your loads are this slow";
            tracing::warn!(
                cache = &*shared.name,
                "a load is slow, and other callers load too. {advice}"
            );
        }
    }
}

impl Outer {
    /// Runs a loader in a task of its own, so that a panic or a blocked thread stays there.
    pub(super) fn spawn<F>(self, loader: F) -> tokio::task::JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        tokio::spawn(OUTER.scope(Arc::new(self), loader))
    }
}
