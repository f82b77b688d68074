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
/// The most tags of one entry, and of one invalidation.
pub const TAGS_MAX: usize = 1024;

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
    matches!(text, [b'L', 1, TAGGED_VALUE | TAGGED_ABSENT, ..])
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
    of_body(text.get(HEAD..).filter(|_| is_tagged(text)).unwrap_or_default())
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
