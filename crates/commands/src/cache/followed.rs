//! The check of a followed entry at a hit: it is fresh for the bound after it was last known to be current.

use larder_store::keyspace::tags::Sources;
use larder_store::keyspace::tags::names::{
    self, FOLLOWED_ABSENT, FOLLOWED_VALUE, STAMP, Stamp, TAGGED_ABSENT, TAGGED_VALUE,
};
use larder_store::{DbIndex, Keyspace, Readable, Text};

use crate::cache_entry::Head;
use crate::context::Context;

/// Where an entry is stored.
#[derive(Clone, Copy)]
pub struct Place<'k> {
    /// The keyspace.
    pub keyspace: &'k Keyspace,
    /// The database.
    pub db: DbIndex,
    /// The key's own slot.
    pub slot: u16,
}

/// An entry as a reader must see it.
#[derive(Clone, Copy)]
pub(super) struct Entry<'e> {
    /// A followed entry has the kind of a tagged one here, and its shortened times.
    pub(super) head: Head,
    pub(super) body: &'e [u8],
    /// The end of the TTL that it was stored with.
    pub(super) ttl_end: u64,
    /// When a followed entry was last known to be current.
    pub(super) confirmed: Option<u64>,
}

impl<'e> Entry<'e> {
    /// Checks an entry against its slot's mark, if it is followed. A damaged one keeps its kind, which no reader serves.
    #[inline(always)]
    pub(super) fn checked<'k>(
        head: Head,
        body: &'e [u8],
        place: impl FnOnce() -> Place<'k>,
    ) -> Self {
        let plain = Entry { head, body, ttl_end: head.fresh_until, confirmed: None };
        let kind = match head.kind {
            FOLLOWED_VALUE => TAGGED_VALUE,
            FOLLOWED_ABSENT => TAGGED_ABSENT,
            _ => return plain,
        };
        let Some((stamp, body)) = body.split_first_chunk::<STAMP>() else { return plain };
        let (Stamp { loaded, source_id }, Place { keyspace, db, slot }) =
            (Stamp::read(stamp), place());
        let sources: &Sources = keyspace.tags().sources();
        let confirmed = loaded.max(sources.time(db, source_id, slot));
        let cut = head.fresh_until.saturating_sub(confirmed.saturating_add(sources.bound_ms()));
        let (fresh_until, until) = (head.fresh_until - cut, head.until.saturating_sub(cut));
        Entry {
            head: Head { kind, fresh_until, until, ..head },
            body,
            confirmed: Some(confirmed),
            ..plain
        }
    }

    /// The head by which to decide on a refresh. While the follower keeps an entry fresh, only its own TTL is a reason.
    #[inline]
    pub(super) fn refresh_head(&self, now: u64) -> Head {
        match now < self.head.fresh_until {
            true => Head { fresh_until: self.ttl_end, ..self.head },
            false => self.head,
        }
    }
}

/// Makes sure that no mark extends what a command has just copied or moved to a key. It may have missed an invalidation on its way.
/// Replicas and the AOF run the same command, and so need no effect for this.
pub(crate) fn detach_copy(ctx: &mut Context<'_>, key: &[u8]) {
    let text = ctx.keys.record(key).and_then(Readable::text_value);
    if matches!(text, Some(Text::Bytes(text)) if names::is_followed(text)) {
        let edited = ctx.keys.edit_string(key, |entry| names::detach(entry));
        assert!(edited.is_ok(), "the key holds a string");
    }
}
