//! Elements as Redis packs them (a listpack): the blocks of a stream are kept in the form in which files, replicas and
//! DUMP have them, so that they are written and read as they are, and end where Redis would end them. It knows no stream.
//!
//! Six bytes of head (length of all, number of elements; 65535 = more than can be told), the elements, 0xFF. An element is
//! a tag with its text or number, then its size, to be read backwards.

use larder_base::bytes::Exactly;
use larder_base::number;

use super::super::Text;

/// Bytes before the first element.
pub(super) const HEAD: usize = 6;
const END: u8 = 0xff;

/// One without elements.
pub(super) fn empty() -> Vec<u8> {
    vec![7, 0, 0, 0, 0, 0, END]
}

/// Adds elements at the end: opens it, lets `add` push them, and closes it again.
pub(super) fn extend(bytes: &mut Vec<u8>, elements: usize, add: impl FnOnce(&mut Vec<u8>)) {
    bytes.pop();
    add(bytes);
    bytes.push(END);
    let count = usize::from(u16::from_le_bytes(array(bytes, 4))).saturating_add(elements);
    set_head(bytes, count);
}

fn set_head(bytes: &mut [u8], count: usize) {
    let len = u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_le_bytes();
    let count = u16::try_from(count).unwrap_or(u16::MAX).to_le_bytes();
    for (to, from) in bytes.iter_mut().zip(len.into_iter().chain(count)) {
        *to = from;
    }
}

fn array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes.get(at..).and_then(|rest| rest.first_chunk()).copied().unwrap_or([0; N])
}

/// Adds the element that a text is; a canonical integer becomes one.
pub(super) fn push_text(bytes: &mut Vec<u8>, text: &[u8]) {
    let maybe_number = text.len() <= 20 && text.first().is_some_and(|b| !b.is_ascii_alphabetic());
    if maybe_number && let Some(value) = number::parse_i64(text) {
        return push_integer(bytes, value);
    }
    let [a, b, c, d, ..] = text.len().to_le_bytes();
    let start = bytes.len();
    match text.len() {
        0..64 => bytes.push(0x80 | a),
        64..4096 => bytes.extend_from_slice(&[0xe0 | b, a]),
        _ => bytes.extend_from_slice(&[0xf0, a, b, c, d]),
    }
    bytes.extend_from_slice(text);
    push_size(bytes, start);
}

/// The element that an integer is, its size included: every entry has several, so none takes an allocation.
struct Integer {
    bytes: [u8; 10],
    len: usize,
}

impl Integer {
    fn new(value: i64) -> Integer {
        let [a, b, c, d, e, f, g, h] = value.to_le_bytes();
        let fits = |bits: u32| (value << (64 - bits)) >> (64 - bits) == value;
        let (bytes, len) = match value {
            0..128 => ([a, 1, 0, 0, 0, 0, 0, 0, 0, 0], 2),
            -4096..4096 => ([0xc0 | b & 0x1f, a, 2, 0, 0, 0, 0, 0, 0, 0], 3),
            _ if fits(16) => ([0xf1, a, b, 3, 0, 0, 0, 0, 0, 0], 4),
            _ if fits(24) => ([0xf2, a, b, c, 4, 0, 0, 0, 0, 0], 5),
            _ if fits(32) => ([0xf3, a, b, c, d, 5, 0, 0, 0, 0], 6),
            _ => ([0xf4, a, b, c, d, e, f, g, h, 9], 10),
        };
        Integer { bytes, len }
    }

    fn as_bytes(&self) -> &[u8] {
        self.bytes.exactly(..self.len)
    }
}

pub(super) fn push_integer(bytes: &mut Vec<u8>, value: i64) {
    bytes.extend_from_slice(Integer::new(value).as_bytes());
}

/// How many bytes tell a size: the borders are one less than seven bits a byte allow, but for the first.
fn size_len(size: usize) -> usize {
    match size {
        0..=127 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}

fn push_size(bytes: &mut Vec<u8>, start: usize) {
    let size = bytes.len() - start;
    let len = size_len(size);
    for group in (0..len).rev() {
        let [part, ..] = (size >> (7 * group)).to_le_bytes();
        bytes.push(part & 0x7f | if group + 1 == len { 0 } else { 0x80 });
    }
}

/// Whether another integer takes as many bytes as what is at `at`.
pub(super) fn keeps_size(bytes: &[u8], at: usize, value: i64) -> bool {
    skip(bytes, at) == Some(at + Integer::new(value).len)
}

/// Replaces the integer at `at` by one that takes as many bytes.
pub(super) fn overwrite(bytes: &mut [u8], at: usize, value: i64) {
    let element = Integer::new(value);
    if let Some(place) = bytes.get_mut(at..at + element.len) {
        place.copy_from_slice(element.as_bytes());
    }
}

/// Replaces the integer at `at`.
pub(super) fn set_integer(bytes: &mut Vec<u8>, at: usize, value: i64) {
    if keeps_size(bytes, at, value) {
        return overwrite(bytes, at, value);
    }
    let Some(next) = skip(bytes, at) else { return };
    bytes.splice(at..next, Integer::new(value).as_bytes().iter().copied());
    let count = usize::from(u16::from_le_bytes(array(bytes, 4)));
    set_head(bytes, count);
}

/// Where the element behind the one at `at` begins; `None` at the end.
#[inline]
pub(super) fn skip(bytes: &[u8], at: usize) -> Option<usize> {
    let rest = bytes.get(at..)?;
    let (tag, rest) = rest.split_first()?;
    let size = match *tag {
        0..0x80 => return Some(at + 2),
        0x80..0xc0 => 1 + usize::from(tag & 0x3f),
        0xc0..0xe0 => 2,
        0xe0..0xf0 => 2 + (usize::from(tag & 0x0f) << 8 | usize::from(*rest.first()?)),
        0xf0 => 5 + usize::try_from(u32::from_le_bytes(*rest.first_chunk()?)).ok()?,
        0xf1 => 3,
        0xf2 => 4,
        0xf3 => 5,
        0xf4 => 9,
        _ => return None,
    };
    Some(at + size + size_len(size))
}

/// The element at `at` and where the next one begins; `None` at the end.
#[inline]
pub(super) fn next(bytes: &[u8], at: usize) -> Option<(Text<'_>, usize)> {
    let rest = bytes.get(at..)?;
    let (tag, rest) = rest.split_first()?;
    let short = |len: usize, head: usize| {
        let text = rest.get(head - 1..)?.get(..len)?;
        Some((Text::Bytes(text), head + len))
    };
    let (element, size) = match *tag {
        0..0x80 => (Text::Int(i64::from(*tag)), 1),
        0x80..0xc0 => short(usize::from(tag & 0x3f), 1)?,
        0xc0..0xe0 => {
            let value = i64::from(tag & 0x1f) << 8 | i64::from(*rest.first()?);
            (Text::Int(if value >= 1 << 12 { value - (1 << 13) } else { value }), 2)
        }
        0xe0..0xf0 => short(usize::from(tag & 0x0f) << 8 | usize::from(*rest.first()?), 2)?,
        0xf0 => short(usize::try_from(u32::from_le_bytes(*rest.first_chunk()?)).ok()?, 5)?,
        0xf1 => (Text::Int(i64::from(i16::from_le_bytes(*rest.first_chunk()?))), 3),
        0xf2 => {
            let [a, b, c] = *rest.first_chunk()?;
            (Text::Int(i64::from(i32::from_le_bytes([0, a, b, c]) >> 8)), 4)
        }
        0xf3 => (Text::Int(i64::from(i32::from_le_bytes(*rest.first_chunk()?))), 5),
        0xf4 => (Text::Int(i64::from_le_bytes(*rest.first_chunk()?)), 9),
        _ => return None,
    };
    Some((element, at + size + size_len(size)))
}

/// The integer at `at`, and where the next element begins.
#[inline]
pub(super) fn next_integer(bytes: &[u8], at: usize) -> Option<(i64, usize)> {
    if let Some(small @ 0..0x80) = bytes.get(at) {
        return Some((i64::from(*small), at + 2));
    }
    let (element, next) = next(bytes, at)?;
    Some((element.to_i64()?, next))
}

/// Where the element begins that ends at `at`; `None` at the front.
pub(super) fn before(bytes: &[u8], at: usize) -> Option<usize> {
    let ahead = bytes.get(HEAD..at)?;
    let (mut size, mut len) = (0, 0);
    for byte in ahead.iter().rev().take(5) {
        size |= usize::from(byte & 127) << (7 * len);
        len += 1;
        if byte & 128 == 0 {
            return at.checked_sub(size + len).filter(|start| *start >= HEAD);
        }
    }
    None
}

/// Foreign bytes as a whole listpack in the usual form, if they are one.
pub(super) fn checked(bytes: Vec<u8>) -> Option<Vec<u8>> {
    if is_whole(&bytes) { Some(bytes) } else { with_usual_sizes(&bytes).filter(|it| is_whole(it)) }
}

/// Valkey 9.1.0 to 9.1.2 and Redis 8.8.0 to 8.10.2 write the sizes at the borders of [`size_len`] without their leading zero, which
/// earlier releases cannot read. This adds it.
fn with_usual_sizes(bytes: &[u8]) -> Option<Vec<u8>> {
    if usize::try_from(u32::from_le_bytes(array(bytes, 0))) != Ok(bytes.len()) {
        return None;
    }
    let (mut usual, mut at) = (bytes.get(..HEAD)?.to_vec(), HEAD);
    while let Some(after) = skip(bytes, at) {
        let border = [16_383, 2_097_151, 268_435_455].into_iter().find(|size| {
            at + size + size_len(*size) == after && bytes.get(at + size) == Some(&0x7f)
        });
        if let Some(size) = border {
            usual.extend_from_slice(bytes.get(at..at + size)?);
            usual.extend_from_slice(&[0, 0xff]);
            usual.extend_from_slice(bytes.get(at + size + 1..after - 1)?);
            at = after - 1;
        } else {
            usual.extend_from_slice(bytes.get(at..after)?);
            at = after;
        }
    }
    usual.extend_from_slice(bytes.get(at..)?);
    set_head(&mut usual, u16::from_le_bytes(array(bytes, 4)).into());
    Some(usual)
}

/// Whether foreign bytes are a whole listpack, readable in both directions.
pub(super) fn is_whole(bytes: &[u8]) -> bool {
    let told = u32::from_le_bytes(array(bytes, 0));
    if usize::try_from(told) != Ok(bytes.len()) || bytes.last() != Some(&END) {
        return false;
    }
    let (mut at, mut count) = (HEAD, 0);
    while let Some((_, after)) = next(bytes, at) {
        if after >= bytes.len() || before(bytes, after) != Some(at) {
            return false;
        }
        (at, count) = (after, count + 1);
    }
    let written = u16::from_le_bytes(array(bytes, 4));
    at + 1 == bytes.len() && (written == u16::MAX || usize::from(written) == count)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// What is pushed is read in both directions.
        #[test]
        fn elements_come_back(
            texts in prop::collection::vec(
                prop_oneof![
                    any::<i64>().prop_map(|value| value.to_string().into_bytes()),
                    (-70_000i64..70_000).prop_map(|value| value.to_string().into_bytes()),
                    prop::collection::vec(any::<u8>(), 0..200),
                    (0usize..20_000).prop_map(|len| vec![b'x'; len]),
                ],
                0..20,
            )
        ) {
            let mut bytes = empty();
            extend(&mut bytes, texts.len(), |bytes| {
                texts.iter().for_each(|text| push_text(bytes, text));
            });
            prop_assert!(is_whole(&bytes));
            let (mut at, mut places) = (HEAD, Vec::new());
            for text in &texts {
                places.push(at);
                let (element, after) = next(&bytes, at).unwrap();
                prop_assert_eq!(&element.to_vec(), text);
                prop_assert_eq!(skip(&bytes, at), Some(after));
                at = after;
            }
            prop_assert_eq!((next(&bytes, at), skip(&bytes, at)), (None, None));
            for place in places.into_iter().rev() {
                at = before(&bytes, at).unwrap();
                prop_assert_eq!(at, place);
            }
            prop_assert_eq!(before(&bytes, at), None);
        }
    }

    #[test]
    fn a_size_without_its_leading_zero_gets_one() {
        for size in [16_383, 2_097_151] {
            let mut usual = empty();
            extend(&mut usual, 2, |bytes| {
                push_text(bytes, &vec![b'v'; size - 5]);
                push_integer(bytes, 7);
            });
            let mut short = usual.clone();
            short.splice(HEAD + size..HEAD + size + 2, [0x7f]);
            assert_eq!(checked(short.clone()), None, "its head has another length");
            set_head(&mut short, 2);
            assert!(checked(short.clone()) == Some(usual));
            short[HEAD + size + 1] = 0xfe;
            assert_eq!(checked(short), None);
        }
    }

    #[test]
    fn a_number_may_change_its_size() {
        let mut bytes = empty();
        extend(&mut bytes, 2, |bytes| {
            push_integer(bytes, 127);
            push_text(bytes, b"next");
        });
        for value in [128, 4095, 1 << 20, 3] {
            set_integer(&mut bytes, HEAD, value);
            assert!(is_whole(&bytes));
            let (read, after) = next_integer(&bytes, HEAD).unwrap();
            assert_eq!(read, value);
            assert!(next(&bytes, after).unwrap().0.is(b"next"));
        }
    }
}
