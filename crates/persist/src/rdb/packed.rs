//! The packed forms in which files hold small collections: ziplist, listpack, intset, zipmap. Each function
//! checks a whole one and hands its elements on one by one: a list of them all could take many times the memory of
//! their bytes. It knows no type of the store and no file.

use larder_store::Text;

/// What is wrong.
type Wrong = &'static str;

/// The function that is handed the elements.
pub(super) type Taker<'t, 'a> = &'t mut dyn FnMut(Text<'a>) -> Result<(), Wrong>;

/// Reads from the front of some bytes.
struct Cursor<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Cursor<'a> {
    #[inline]
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let taken = self.bytes.get(self.at..)?.get(..len)?;
        self.at += len;
        Some(taken)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.first_chunk().copied()
    }

    fn byte(&mut self) -> Option<u8> {
        self.array().map(|[byte]: [u8; 1]| byte)
    }

    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    /// A text whose length may be a wide one.
    fn text(&mut self, len: u32) -> Option<Text<'a>> {
        self.take(usize::try_from(len).ok()?).map(Text::Bytes)
    }
}

/// An integer of N little-endian bytes, N at most 8, sign extended.
#[inline]
fn integer<const N: usize>(bytes: [u8; N]) -> Text<'static> {
    let mut value = 0i64;
    for byte in bytes.iter().rev() {
        value = value << 8 | i64::from(*byte);
    }
    let unused = 64u32.saturating_sub(8 * u32::try_from(N).unwrap_or(8));
    Text::Int(value << unused >> unused)
}

/// Whether a written number of elements can be that of `count`: 65535 says nothing.
fn agrees(written: u16, count: usize) -> bool {
    written == u16::MAX || usize::from(written) == count
}

/// The elements of a ziplist (Redis 2.6 to 6.2).
pub(super) fn ziplist<'a>(bytes: &'a [u8], take: Taker<'_, 'a>) -> Result<(), Wrong> {
    const WRONG: Wrong = "invalid ziplist";
    let mut cursor = Cursor { bytes, at: 0 };
    let total = cursor.u32().ok_or(WRONG)?;
    let tail = cursor.u32().ok_or(WRONG)?;
    let written = u16::from_le_bytes(cursor.array().ok_or(WRONG)?);
    if usize::try_from(total) != Ok(bytes.len()) {
        return Err("ziplist of another length than it says");
    }
    let (mut count, mut before, mut last) = (0, 0, cursor.at);
    loop {
        let start = cursor.at;
        let back = match cursor.byte().ok_or(WRONG)? {
            0xff => break,
            0xfe => cursor.u32().ok_or(WRONG)?,
            short => u32::from(short),
        };
        if usize::try_from(back) != Ok(before) {
            return Err("ziplist whose elements do not follow each other");
        }
        take(ziplist_element(&mut cursor).ok_or(WRONG)?)?;
        count += 1;
        before = cursor.at - start;
        last = start;
    }
    let whole = cursor.at == bytes.len() && agrees(written, count);
    if !whole || usize::try_from(tail) != Ok(last) {
        return Err("ziplist that ends elsewhere than it says");
    }
    Ok(())
}

fn ziplist_element<'a>(cursor: &mut Cursor<'a>) -> Option<Text<'a>> {
    let first = cursor.byte()?;
    match first {
        0..0x40 => cursor.text(u32::from(first)),
        0x40..0x80 => {
            let len = u32::from(first & 0x3f) << 8 | u32::from(cursor.byte()?);
            cursor.text(len)
        }
        0x80 => {
            let len = cursor.array().map(u32::from_be_bytes)?;
            cursor.text(len)
        }
        0xc0 => cursor.array::<2>().map(integer),
        0xd0 => cursor.array::<4>().map(integer),
        0xe0 => cursor.array::<8>().map(integer),
        0xf0 => cursor.array::<3>().map(integer),
        0xfe => cursor.array::<1>().map(integer),
        0xf1..=0xfd => Some(Text::Int(i64::from(first & 0x0f) - 1)),
        _ => None,
    }
}

const INVALID_LISTPACK: Wrong = "invalid listpack";

/// A reader of the elements of a listpack (Redis 7.0 on). The listpack is valid once `next` has returned `None`.
pub(super) struct Listpack<'a> {
    rest: &'a [u8],
    /// The number of elements that its head names.
    written: u16,
    count: usize,
}

impl<'a> Listpack<'a> {
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Result<Listpack<'a>, Wrong> {
        let (&[a, b, c, d, low, high], rest) = bytes.split_first_chunk().ok_or(INVALID_LISTPACK)?;
        if usize::try_from(u32::from_le_bytes([a, b, c, d])) != Ok(bytes.len()) {
            return Err("listpack of another length than it says");
        }
        Ok(Listpack { rest, written: u16::from_le_bytes([low, high]), count: 0 })
    }

    #[inline(always)]
    pub fn next(&mut self) -> Result<Option<Text<'a>>, Wrong> {
        let (element, rest) = match common_listpack_entry(self.rest) {
            Some(entry) => entry,
            None => match self.rest {
                [0xff] if agrees(self.written, self.count) => return Ok(None),
                [0xff, ..] => return Err("listpack that ends elsewhere than it says"),
                rest => any_listpack_entry(rest)?,
            },
        };
        // Each element takes bytes, so the count cannot wrap.
        (self.rest, self.count) = (rest, self.count.wrapping_add(1));
        Ok(Some(element))
    }
}

/// The first element and the bytes behind its back-length, if it is a valid short text or integer of up to 32 bits.
#[inline(always)]
fn common_listpack_entry(bytes: &[u8]) -> Option<(Text<'_>, &[u8])> {
    let (&tag, rest) = bytes.split_first()?;
    if tag & 0xc0 == 0x80 {
        let len = tag & 0x3f;
        let (text, rest) = rest.split_at_checked(usize::from(len))?;
        let (&back, rest) = rest.split_first()?;
        return (back == len + 1).then_some((Text::Bytes(text), rest));
    }
    let (value, rest) = match (tag, rest) {
        (0..0x80, [1, rest @ ..]) => (i32::from(tag), rest),
        (0xc0..0xe0, [low, 2, rest @ ..]) => {
            (i32::from_le_bytes([0, 0, *low, tag]) << 3 >> 19, rest)
        }
        (0xf1, [a, b, 3, rest @ ..]) => (i32::from(i16::from_le_bytes([*a, *b])), rest),
        (0xf2, [a, b, c, 4, rest @ ..]) => (i32::from_le_bytes([0, *a, *b, *c]) >> 8, rest),
        (0xf3, [a, b, c, d, 5, rest @ ..]) => (i32::from_le_bytes([*a, *b, *c, *d]), rest),
        _ => return None,
    };
    Some((Text::Int(value.into()), rest))
}

/// The same for an element of any form.
#[inline(never)]
fn any_listpack_entry(bytes: &[u8]) -> Result<(Text<'_>, &[u8]), Wrong> {
    let mut cursor = Cursor { bytes, at: 0 };
    let first = cursor.byte().ok_or(INVALID_LISTPACK)?;
    let element = listpack_element(&mut cursor, first).ok_or(INVALID_LISTPACK)?;
    skip_back_length(&mut cursor, 0).ok_or("listpack element of another length than it says")?;
    Ok((element, bytes.get(cursor.at..).ok_or(INVALID_LISTPACK)?))
}

fn listpack_element<'a>(cursor: &mut Cursor<'a>, first: u8) -> Option<Text<'a>> {
    match first {
        0..0x80 => Some(Text::Int(i64::from(first))),
        0x80..0xc0 => cursor.text(u32::from(first & 0x3f)),
        0xc0..0xe0 => {
            let value = i64::from(first & 0x1f) << 8 | i64::from(cursor.byte()?);
            Some(Text::Int(if value >= 1 << 12 { value - (1 << 13) } else { value }))
        }
        0xe0..0xf0 => {
            let len = u32::from(first & 0x0f) << 8 | u32::from(cursor.byte()?);
            cursor.text(len)
        }
        0xf0 => {
            let len = cursor.u32()?;
            cursor.text(len)
        }
        0xf1 => cursor.array::<2>().map(integer),
        0xf2 => cursor.array::<3>().map(integer),
        0xf3 => cursor.array::<4>().map(integer),
        0xf4 => cursor.array::<8>().map(integer),
        _ => None,
    }
}

/// The length of the element that began at `start` follows, to be read backwards, seven bits a byte.
fn skip_back_length(cursor: &mut Cursor<'_>, start: usize) -> Option<()> {
    let len = cursor.at - start;
    let mut groups = len.max(1).ilog2() / 7 + 1;
    // Most releases write a leading zero before the largest length of two, three or four bytes. Valkey 9.1.0 to 9.1.2 and Redis
    // 8.8.0 to 8.10.2 do not.
    if matches!(len, 16_383 | 2_097_151 | 268_435_455) && cursor.bytes.get(cursor.at) == Some(&0) {
        groups += 1;
    }
    for group in (0..groups).rev() {
        let part = len >> (7 * group) & 0x7f;
        let mark = if group + 1 == groups { 0 } else { 0x80 };
        if usize::from(cursor.byte()?) != part | mark {
            return None;
        }
    }
    Some(())
}

/// The integers of an intset, ascending.
pub(super) fn intset(
    bytes: &[u8],
    mut take: impl FnMut(Text<'_>) -> Result<(), Wrong>,
) -> Result<(), Wrong> {
    const WRONG: Wrong = "invalid intset";
    let mut cursor = Cursor { bytes, at: 0 };
    let width = cursor.u32().ok_or(WRONG)?;
    let count = cursor.u32().ok_or(WRONG)?;
    let size = u64::from(width) * u64::from(count);
    if ![2, 4, 8].contains(&width) || (bytes.len() as u64).checked_sub(8) != Some(size) {
        return Err("intset of another length than it says");
    }
    let mut last = None;
    for _ in 0..count {
        let element = match width {
            2 => cursor.array::<2>().map(integer),
            4 => cursor.array::<4>().map(integer),
            _ => cursor.array::<8>().map(integer),
        };
        let Some(Text::Int(value)) = element else { return Err(WRONG) };
        if last.replace(value).is_some_and(|last| last >= value) {
            return Err("intset whose integers do not ascend");
        }
        take(Text::Int(value))?;
    }
    Ok(())
}

/// The fields and values of a zipmap (Redis 2.4 and before, still found in files of 2.6).
pub(super) fn zipmap<'a>(bytes: &'a [u8], take: Taker<'_, 'a>) -> Result<(), Wrong> {
    const WRONG: Wrong = "invalid zipmap";
    let mut cursor = Cursor { bytes, at: 0 };
    let written = cursor.byte().ok_or(WRONG)?;
    let mut count = 0;
    while let Some(len) = zipmap_length(&mut cursor).ok_or(WRONG)? {
        take(cursor.text(len).ok_or(WRONG)?)?;
        let len = zipmap_length(&mut cursor).flatten().ok_or(WRONG)?;
        let free = cursor.byte().ok_or(WRONG)?;
        take(cursor.text(len).ok_or(WRONG)?)?;
        cursor.take(usize::from(free)).ok_or(WRONG)?;
        count += 1;
    }
    let counted = written >= 254 || usize::from(written) == count;
    if cursor.at != bytes.len() || !counted {
        return Err("zipmap that ends elsewhere than it says");
    }
    Ok(())
}

/// A length; inner `None` at the end of the zipmap.
fn zipmap_length(cursor: &mut Cursor<'_>) -> Option<Option<u32>> {
    Some(match cursor.byte()? {
        255 => None,
        254 => Some(cursor.u32()?),
        short => Some(u32::from(short)),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{any_listpack_entry, common_listpack_entry};

    proptest! {
        #[test]
        fn the_short_path_reads_what_the_general_one_reads(
            mut bytes in proptest::collection::vec(any::<u8>(), 70), back in 1u8..66,
        ) {
            for back in (1..6).chain([back]) {
                bytes[usize::from(back)] = back;
                for tag in 0..=u8::MAX {
                    bytes[0] = tag;
                    if let Some(entry) = common_listpack_entry(&bytes) {
                        prop_assert_eq!(any_listpack_entry(&bytes), Ok(entry));
                    }
                }
            }
        }
    }
}
