//! Collects the tags of the cached values that a running loader reads.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::client::Client;

use super::Shared;
use super::parts::{Inherited, Parts};
use super::policy::Policy;

/// The most tags that a value inherits. Each hit reads their stamps.
const PARTS_MAX: usize = 1024;
/// A tag's key may have this length, so that the most parts still fit into an entry.
const KEY_BYTES_MAX: usize = 512;

/// What a running load has inherited so far.
pub(super) struct Inheritance {
    client: Client,
    /// `None` once a tag could not be recorded. The value is then not stored.
    parts: Mutex<Option<Parts>>,
}

impl Inheritance {
    pub(super) fn new(client: &Client) -> Arc<Self> {
        Arc::new(Self { client: client.clone(), parts: Mutex::new(Some(Parts::new())) })
    }

    /// Whether the stamps of that client's caches can be read where this load's value is stored.
    pub(super) fn reaches(&self, client: &Client) -> bool {
        let (own, other) = (&self.client.inner.config, &client.inner.config);
        own.database == other.database && own.servers.iter().any(|it| other.servers.contains(it))
    }

    /// Of two stamps of one tag the first stays, because the value holds data from that time.
    pub(super) fn add(&self, more: Option<&Parts>) {
        let mut parts = self.parts.lock();
        *parts = parts.take().zip(more).and_then(|(mut parts, more)| {
            for (key, stamp) in more {
                parts.entry(key.clone()).or_insert(*stamp);
            }
            let fits = parts.len() <= PARTS_MAX && more.keys().all(|it| it.len() <= KEY_BYTES_MAX);
            fits.then_some(parts)
        });
    }

    /// Leaves out the tags of the load's own policy, whose stamps are older and are checked anyway.
    pub(super) fn finish<V>(&self, shared: &Shared<V>, policy: &Policy) -> Inherited {
        let Some(mut parts) = self.parts.lock().take() else { return Inherited::Unknown };
        for tag in policy.tags.iter() {
            parts.remove(&shared.tag_key(tag));
        }
        parts.into()
    }
}
