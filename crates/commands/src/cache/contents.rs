//! What a cache entry holds, for people who look at it. Any client can write such a string, so nothing in it is trusted.

use larder_store::keyspace::tags::names::{
    self, FOLLOWED_ABSENT, FOLLOWED_VALUE, TAGGED_ABSENT, TAGGED_VALUE,
};

use super::body;
use crate::cache_entry::{ABSENT, CHUNKED, HEAD, Head, LOADING, TOMBSTONE, VALUE};

/// The bytes of each tag that the Rust crate keeps after the head.
const STAMP_BYTES: usize = 16;
/// Begins a value of Python or Node that plain JSON would change.
const TYPED: &[u8] = b"\0typed";

/// An entry taken apart. Times are milliseconds since 1970.
pub struct Contents {
    /// Why it has no value of its own, in words.
    pub absence: Option<&'static str>,
    /// When the value was stored.
    pub stored: u64,
    /// When it becomes stale.
    pub fresh_until: u64,
    /// The application's version of it, or 0.
    pub version: u64,
    /// The names of its indexed tags.
    pub tags: Vec<Vec<u8>>,
    /// The value without its compression; `None` if that is damaged, cut short or too large.
    pub value: Option<Vec<u8>>,
}

impl Contents {
    /// `None` if the string is no entry. No more than `limit` bytes are decompressed.
    pub fn of(entry: &[u8], limit: usize) -> Option<Contents> {
        let head = Head::read(entry)?;
        let absence = match head.kind {
            VALUE | TAGGED_VALUE | FOLLOWED_VALUE => None,
            ABSENT | TAGGED_ABSENT | FOLLOWED_ABSENT => Some("It records that there is no value."),
            LOADING => Some("Its value is being loaded."),
            TOMBSTONE => Some("It was invalidated."),
            CHUNKED => Some("Its value is stored in chunks under other keys."),
            _ => return None,
        };
        let start = if names::is_followed(entry) { HEAD + names::STAMP } else { HEAD };
        let rest = entry.get(start + usize::from(head.tags) * STAMP_BYTES..);
        let (tags, packed) = match rest {
            Some(rest) if matches!(head.kind, TAGGED_VALUE..=FOLLOWED_ABSENT) => {
                (names::of_body(rest).map(Vec::from).collect(), names::skip(rest))
            }
            _ => (Vec::new(), rest),
        };
        let value = packed.and_then(|packed| body::value(head.packing, packed, limit));
        let value = value.map(|value| value.strip_prefix(TYPED).unwrap_or(&value).to_vec());
        let Head { stored, fresh_until, version, .. } = head;
        Some(Contents { absence, stored, fresh_until, version, tags, value })
    }
}
