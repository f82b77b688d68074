//! The tags that a value inherits from the cached values that its loader reads. Knows no value types.
//!
//! Each is the key of a tag's stamp, with the stamp from before that read. The value is current while all stamps are.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::client::Client;

/// The most tags that a value inherits. Each hit reads their stamps.
const PARTS_MAX: usize = 1024;
/// A tag's key may have this length, so that the most parts still fit into an entry.
const KEY_BYTES_MAX: usize = 512;

/// The stamps of inherited tags by their keys.
pub(super) type Parts = BTreeMap<Vec<u8>, u64>;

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

    pub(super) fn finish(&self) -> Inherited {
        match self.parts.lock().take() {
            Some(parts) => Inherited::from(parts),
            None => Inherited::Unknown,
        }
    }
}

/// The inherited tags of a value.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum Inherited {
    #[default]
    Nothing,
    Known(Arc<Parts>),
    /// They are too many, or a stamp is missing. Neither this value nor one that is built from it may be stored.
    Unknown,
}

impl From<Parts> for Inherited {
    fn from(parts: Parts) -> Self {
        if parts.is_empty() { Self::Nothing } else { Self::Known(Arc::new(parts)) }
    }
}

impl Inherited {
    pub(super) fn parts(&self) -> Option<&Parts> {
        static NONE: Parts = Parts::new();
        match self {
            Self::Nothing => Some(&NONE),
            Self::Known(parts) => Some(parts),
            Self::Unknown => None,
        }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.parts().into_iter().flat_map(Parts::keys)
    }

    /// Each key follows its length in two bytes, and precedes its stamp.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (key, stamp) in self.parts().into_iter().flatten() {
            out.extend_from_slice(&u16::try_from(key.len()).unwrap_or(u16::MAX).to_be_bytes());
            out.extend_from_slice(key);
            out.extend_from_slice(&stamp.to_be_bytes());
        }
        out
    }

    /// Undoes [`Inherited::encode`]. `None` if the bytes are damaged.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut parts = Parts::new();
        while !bytes.is_empty() {
            let (len, rest) = bytes.split_first_chunk()?;
            let (key, rest) = rest.split_at_checked(u16::from_be_bytes(*len).into())?;
            let (stamp, rest) = rest.split_first_chunk()?;
            parts.insert(key.to_vec(), u64::from_be_bytes(*stamp));
            bytes = rest;
        }
        Some(parts.into())
    }
}
