//! What a value depends on besides its own key: its tags, and the cached values that its loader has read. Knows no value types.
//!
//! Larder indexes *names*, and deletes the entry when one is invalidated. On other servers each tag has a *stamp* in a key of its
//! own, and the value is current while all stamps are as they were before its load.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::table::is_followed;

/// The stamps of inherited tags by their keys.
pub(super) type Parts = BTreeMap<Vec<u8>, u64>;
/// Tags with their scopes, and the keys of parts.
pub(super) type Names = BTreeSet<Bytes>;

/// What a load inherits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Stamps,
    Names,
    /// A copy is deleted with its original, so it needs only that one's names, and is no reason for broadcasts.
    NamesOfCopy,
}

/// The inherited tags of a value.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum Inherited {
    #[default]
    Nothing,
    Known(Arc<Parts>),
    /// The server indexes them. Those of an entry include its own tags. The time is that of its oldest data, if that matters.
    Named(Arc<Names>, Option<Instant>),
    /// They are too many, or a stamp is missing. Neither this value nor one that is built from it may be stored.
    Unknown,
}

impl From<Parts> for Inherited {
    fn from(parts: Parts) -> Self {
        if parts.is_empty() { Self::Nothing } else { Self::Known(Arc::new(parts)) }
    }
}

impl From<Names> for Inherited {
    fn from(names: Names) -> Self {
        if names.is_empty() { Self::Nothing } else { Self::Named(Arc::new(names), None) }
    }
}

impl Inherited {
    pub(super) fn parts(&self) -> Option<&Parts> {
        static NONE: Parts = Parts::new();
        match self {
            Self::Nothing => Some(&NONE),
            Self::Known(parts) => Some(parts),
            Self::Named(..) | Self::Unknown => None,
        }
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &Bytes> {
        let names = if let Self::Named(names, _) = self { Some(&**names) } else { None };
        names.into_iter().flatten()
    }

    /// Data that is as old as this time.
    pub(super) fn from_time(time: Option<Instant>) -> Self {
        time.map_or(Self::Unknown, |time| Self::Named(Arc::default(), Some(time)))
    }

    pub(super) fn as_of(&self) -> Option<Instant> {
        if let Self::Named(_, time) = self { *time } else { None }
    }

    /// Whether `larder follow` invalidates one of the names.
    pub(super) fn is_followed(&self) -> bool {
        self.names().any(is_followed)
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
