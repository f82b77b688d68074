//! How a cache entry holds the names of its tags. Its body begins with their number in two bytes, and then each name follows its
//! length in one byte. Any client can write such a string, so nothing in it is trusted.

use larder_base::number;
use larder_base::time::Millis;

const CHANGE: &[u8] = b"\0changed:";
/// The bytes of an entry before its body.
pub const HEAD: usize = 56;
/// The kind of an entry with tags and a value.
pub const TAGGED_VALUE: u8 = 5;
/// The kind of an entry with tags that records that there is no value.
pub const TAGGED_ABSENT: u8 = 6;
/// The kind of an entry with a value and a followed tag. A [`Stamp`] precedes its tags.
pub const FOLLOWED_VALUE: u8 = 7;
/// The same without a value.
pub const FOLLOWED_ABSENT: u8 = 8;
/// The bytes of a [`Stamp`].
pub const STAMP: usize = 16;
/// The most tags of one entry, and of one invalidation.
pub const TAGS_MAX: usize = 1024;

/// What a followed entry records about its load.
#[derive(Clone, Copy)]
pub struct Stamp {
    /// The time of its data.
    pub loaded: u64,
    /// The source whose marks extend it, or 0.
    pub source_id: u64,
}

impl Stamp {
    /// Reads the start of a body.
    #[inline]
    pub fn read(bytes: &[u8; STAMP]) -> Stamp {
        let word = |bytes: Option<&[u8; 8]>| bytes.copied().map_or(0, u64::from_be_bytes);
        Stamp { loaded: word(bytes.first_chunk()), source_id: word(bytes.last_chunk()) }
    }

    /// The start of a body.
    pub fn to_bytes(self) -> [u8; STAMP] {
        (u128::from(self.loaded) << 64 | u128::from(self.source_id)).to_be_bytes()
    }
}

/// Whether a follower invalidates one of these tags.
pub fn any_followed(tags: &[&[u8]]) -> bool {
    tags.iter().any(|tag| larder_marks::tags::is_followed(tag))
}

/// Whether a string begins like a followed entry.
pub fn is_followed(text: &[u8]) -> bool {
    matches!(text, [b'L', 1, FOLLOWED_VALUE | FOLLOWED_ABSENT, ..])
}

/// Makes sure that no mark extends a followed entry. A copy needs that, because it has missed invalidations on its way.
pub fn detach(entry: &mut [u8]) {
    if is_followed(entry)
        && let Some(stamp) = entry.get_mut(HEAD..).and_then(<[u8]>::first_chunk_mut)
    {
        *stamp = Stamp { source_id: 0, ..Stamp::read(stamp) }.to_bytes();
    }
}

/// The tag of the values that were built from a key.
pub fn of_key(key: &[u8]) -> &[u8] {
    key.get(..u8::MAX.into()).unwrap_or(key)
}

/// The tag that tells a node of a change at this time, which only the node of a part has logged.
pub fn of_change(time: Millis) -> Vec<u8> {
    [CHANGE, time.get().to_string().as_bytes()].concat()
}

/// Undoes [`of_change`].
pub(super) fn change_time(tag: &[u8]) -> Option<Millis> {
    number::parse_i64(tag.strip_prefix(CHANGE)?).map(Millis)
}

/// Whether a string begins like an entry with tags.
#[inline(always)]
pub(crate) fn is_tagged(text: &[u8]) -> bool {
    matches!(text, [b'L', 1, TAGGED_VALUE..=FOLLOWED_ABSENT, ..])
}

/// The start of a body with these tags. `None` if they are too many, or one is empty or too long.
pub fn encode(names: &[&[u8]]) -> Option<Vec<u8>> {
    let count = u16::try_from(names.len()).ok().filter(|_| names.len() <= TAGS_MAX)?;
    let mut bytes = count.to_be_bytes().to_vec();
    for name in names {
        bytes.push(u8::try_from(name.len()).ok().filter(|len| *len > 0)?);
        bytes.extend_from_slice(name);
    }
    Some(bytes)
}

/// What follows the names in a body. `None` if they are damaged.
pub fn skip(body: &[u8]) -> Option<&[u8]> {
    let (count, mut rest) = begin(body)?;
    (0..count).try_for_each(|_| next(&mut rest).map(|_| ()))?;
    Some(rest)
}

/// The tags of a string, as far as they are readable. A string that is not an entry with tags has none.
pub fn of_entry(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let start = if is_followed(text) { HEAD + STAMP } else { HEAD };
    of_body(text.get(start..).filter(|_| is_tagged(text)).unwrap_or_default())
}

/// The tags at the start of a body, as far as they are readable.
pub fn of_body(body: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (count, mut rest) = begin(body).unwrap_or_default();
    (0..count).map_while(move |_| next(&mut rest))
}

fn begin(body: &[u8]) -> Option<(usize, &[u8])> {
    let (count, rest) = body.split_first_chunk()?;
    let count = usize::from(u16::from_be_bytes(*count));
    (count <= TAGS_MAX).then_some((count, rest))
}

fn next<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
    let (len, rest) = bytes.split_first()?;
    let (name, rest) = rest.split_at_checked(usize::from(*len))?;
    *bytes = rest;
    Some(name)
}
