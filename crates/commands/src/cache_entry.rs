//! The head of a cache entry, as `larder-client` writes it and architecture/formats.md describes it. It knows no command.

/// The first bytes of every entry: a letter and the format's version.
pub(crate) const MAGIC: &[u8] = b"L\x01";
/// Bytes of a head.
pub(crate) const HEAD: usize = larder_store::keyspace::tags::names::HEAD;
/// Where the lease stands: its token, and then its end.
pub(crate) const LEASE_AT: usize = 4;
pub(crate) const VERSION_AT: usize = 20;
const STORED_AT: usize = 28;
pub(crate) const FRESH_AT: usize = 36;
const LOAD_TIME_AT: usize = 44;
/// The number of tags in two bytes, then the end of the entry in six.
const TAGS_AT: usize = 48;

/// The kind of an entry whose body is the value.
pub(crate) const VALUE: u8 = 0;
/// The kind of an entry that records that there is no value.
pub(crate) const ABSENT: u8 = 1;
/// The kind of an entry that has no value yet.
pub(crate) const LOADING: u8 = 2;
/// The kind of an entry that was invalidated up to a version.
pub(crate) const TOMBSTONE: u8 = 3;
/// The kind of an entry whose value is stored under other keys.
pub(crate) const CHUNKED: u8 = 4;

/// The latest end that a head can hold.
pub(crate) const NEVER: u64 = (1 << 48) - 1;

/// The fields of a head. Times are milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) kind: u8,
    /// The body's format in the upper four bits, and its compression in the lower four.
    pub(crate) packing: u8,
    pub(crate) token: u64,
    pub(crate) lease_until: u64,
    pub(crate) version: u64,
    pub(crate) stored: u64,
    pub(crate) fresh_until: u64,
    /// How long the load took.
    pub(crate) load_ms: u32,
    pub(crate) tags: u16,
    /// The value is not served from then on, even if a lease keeps its key alive.
    pub(crate) until: u64,
}

impl Head {
    /// `None` if the bytes are not an entry.
    #[inline]
    pub(crate) fn read(entry: &[u8]) -> Option<Head> {
        let head = entry.first_chunk::<HEAD>().filter(|head| head.starts_with(MAGIC))?;
        let word = |at: usize| head.get(at..)?.first_chunk().copied().map(u64::from_be_bytes);
        let [_, _, kind, packing, ..] = *head;
        Some(Head {
            kind,
            packing,
            token: word(LEASE_AT)?,
            lease_until: word(LEASE_AT + 8)?,
            version: word(VERSION_AT)?,
            stored: word(STORED_AT)?,
            fresh_until: word(FRESH_AT)?,
            load_ms: u32::from_be_bytes(*head.get(LOAD_TIME_AT..)?.first_chunk()?),
            tags: u16::from_be_bytes(*head.get(TAGS_AT..)?.first_chunk()?),
            until: word(TAGS_AT)? & NEVER,
        })
    }

    /// A whole entry with this head.
    pub(crate) fn with_body(&self, body: &[u8]) -> Vec<u8> {
        self.with_names_and_value(b"", body)
    }

    /// The same for a body that begins with the encoded names of tags.
    pub(crate) fn with_names_and_value(&self, names: &[u8], value: &[u8]) -> Vec<u8> {
        let mut entry = Vec::with_capacity(HEAD + names.len() + value.len());
        entry.extend_from_slice(MAGIC);
        entry.extend_from_slice(&[self.kind, self.packing]);
        for word in [self.token, self.lease_until, self.version, self.stored, self.fresh_until] {
            entry.extend_from_slice(&word.to_be_bytes());
        }
        entry.extend_from_slice(&self.load_ms.to_be_bytes());
        let last = u64::from(self.tags) << 48 | self.until.min(NEVER);
        entry.extend_from_slice(&last.to_be_bytes());
        entry.extend_from_slice(names);
        entry.extend_from_slice(value);
        entry
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_head_is_written_as_it_was_read(rest in any::<[u8; HEAD - 2]>(), len in 0..=HEAD) {
            let entry = [MAGIC, &rest].concat();
            let head = Head::read(&entry[..len]);
            prop_assert_eq!(head.map(|head| head.with_body(b"")), (len == HEAD).then_some(entry));
        }
    }
}
