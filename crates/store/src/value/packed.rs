//! Packed elements: texts and numbers one after the other in a single thin allocation. The small form of
//! every collection, and the chunks of long lists. It knows no collection and no threshold.
//!
//! An element starts with a tag byte; numbers are little endian:
//!
//! ```text
//! 0..=127     text of that many bytes          0xE5  f64 (scores only)
//! 128..=191   integer 0..=63                   0xE6  text, u16 length
//! 192..=223   integer 64..=8255, with a byte   0xE7  text, u32 length
//! 0xE0..=0xE4 integer of 2, 3, 4, 6, 8 bytes   0xE8  3 bytes of hundredths (scores only)
//! 0xF0..=0xFF text of 128..=4223 bytes, with a byte
//! ```
//!
//! Every text has one encoding only (canonical decimal integers are stored as integers), so equal
//! texts are equal bytes. In the list flavour (`BACK`) each element is followed by its size, to be read
//! backwards (`back_length`).

mod back_length;
mod blob;
mod gathered;
mod numeric;
mod one_word;

use larder_base::bytes::Exactly;
use larder_base::number;

pub(in crate::value) use blob::Blob;
pub(in crate::value) use gathered::Gathered;
pub(in crate::value) use one_word::{Form, FormMut, OneWord, Small};

use self::back_length::BackLength;
use self::numeric::Numeric;
use super::Text;

const SMALL_TEXT_MAX: usize = 127;
const TINY_INT: u8 = 128;
const SHORT_INT: u8 = 192;
const SHORT_INT_BASE: i64 = 64;
const SHORT_INT_MAX: i64 = SHORT_INT_BASE + (32 << 8) - 1;
const INT_2: u8 = 0xE0;
const INT_3: u8 = 0xE1;
const INT_4: u8 = 0xE2;
const INT_6: u8 = 0xE3;
const INT_8: u8 = 0xE4;
const DOUBLE: u8 = 0xE5;
const TEXT_2: u8 = 0xE6;
const TEXT_4: u8 = 0xE7;
const HUNDREDTHS: u8 = 0xE8;
const MEDIUM_TEXT: u8 = 0xF0;
const MEDIUM_TEXT_MIN: usize = SMALL_TEXT_MAX + 1;
const MEDIUM_TEXT_MAX: usize = MEDIUM_TEXT_MIN + (16 << 8) - 1;

/// The integer that a text is the canonical form of.
#[inline(always)]
fn canonical_integer(text: &[u8]) -> Option<i64> {
    let maybe_number =
        text.len() <= 20 && text.first().is_some_and(|b| b.is_ascii_digit() || *b == b'-');
    if maybe_number { number::parse_i64(text) } else { None }
}

/// An element in its stored form: up to 9 bytes of our own and the text that it borrows.
#[derive(Clone, Copy)]
pub(in crate::value) struct Encoded<'a> {
    head: [u8; 9],
    head_len: u8,
    tail: &'a [u8],
}

impl<'a> Encoded<'a> {
    /// A text; a canonical integer becomes one.
    #[inline]
    pub fn text(text: &'a [u8]) -> Encoded<'a> {
        if let Some(value) = canonical_integer(text) {
            return Encoded::integer(value);
        }
        let len = text.len().to_le_bytes();
        let [a, b, c, d, ..] = len;
        match text.len() {
            0..=SMALL_TEXT_MAX => Encoded::head(&[a], text),
            MEDIUM_TEXT_MIN..=MEDIUM_TEXT_MAX => {
                let [low, high, ..] = (text.len() - MEDIUM_TEXT_MIN).to_le_bytes();
                Encoded::head(&[MEDIUM_TEXT | high, low], text)
            }
            len if len <= 0xffff => Encoded::head(&[TEXT_2, a, b], text),
            _ => Encoded::head(&[TEXT_4, a, b, c, d], text),
        }
    }

    /// A text that is known to be an integer, or not known.
    #[inline]
    pub fn of(text: Text<'a>) -> Encoded<'a> {
        match text {
            Text::Int(value) => Encoded::integer(value),
            Text::Bytes(text) => Encoded::text(text),
        }
    }

    /// An integer.
    #[inline]
    pub fn integer(value: i64) -> Encoded<'static> {
        Encoded::numeric(Numeric::integer(value))
    }

    /// A score, in the shortest form that gives back the very same double.
    #[inline]
    pub fn score(score: f64) -> Encoded<'static> {
        Encoded::numeric(Numeric::score(score))
    }

    /// Size as stored, without the back-length.
    #[inline]
    pub fn size(&self) -> usize {
        usize::from(self.head_len) + self.tail.len()
    }

    /// Size as stored in the list flavour.
    #[inline]
    pub fn size_with_back(&self) -> usize {
        self.size() + BackLength::len_of(self.size())
    }

    /// Its bytes, in two pieces.
    #[inline]
    pub fn parts(&self) -> [&[u8]; 2] {
        [self.head_bytes(), self.tail]
    }

    #[inline]
    fn head_bytes(&self) -> &[u8] {
        self.head.exactly(..usize::from(self.head_len))
    }

    #[inline]
    fn head(bytes: &[u8], tail: &'a [u8]) -> Encoded<'a> {
        let mut head = [0; 9];
        let mut head_len = 0;
        for (to, from) in head.iter_mut().zip(bytes) {
            *to = *from;
            head_len += 1;
        }
        Encoded { head, head_len, tail }
    }

    #[inline]
    fn numeric(number: Numeric) -> Encoded<'static> {
        let [a, b, c, d, e, f, g, h] = number.rest.to_le_bytes();
        Encoded { head: [number.tag, a, b, c, d, e, f, g, h], head_len: number.size, tail: b"" }
    }

    /// The last byte: names of the same length mostly differ there.
    #[inline]
    fn last(&self) -> Option<&u8> {
        self.tail.last().or_else(|| self.head_bytes().last())
    }

    #[inline]
    fn is_at(&self, bytes: &[u8]) -> bool {
        bytes.strip_prefix(self.head_bytes()) == Some(self.tail)
    }
}

/// Sizes of elements by tag; 0 where the length follows the tag. A table, because a mix of texts and
/// numbers would defeat the prediction of branches.
static SIZES: [u8; 256] = sizes();

#[expect(clippy::indexing_slicing, reason = "evaluated by the compiler, in bounds")]
const fn sizes() -> [u8; 256] {
    let mut sizes = [0; 256];
    let mut tag = 0u8;
    loop {
        sizes[tag as usize] = match tag {
            0..TINY_INT => 1 + tag,
            TINY_INT..SHORT_INT => 1,
            SHORT_INT..INT_2 => 2,
            INT_2 => 3,
            INT_3 | HUNDREDTHS => 4,
            INT_4 => 5,
            INT_6 => 7,
            INT_8 | DOUBLE => 9,
            TEXT_2 | TEXT_4 | 0xE9.. => 0,
        };
        if tag == u8::MAX {
            return sizes;
        }
        tag += 1;
    }
}

/// Size of the element that starts `bytes`, without back-length; 0 at the end.
#[inline]
fn size_of_first(bytes: &[u8]) -> usize {
    let Some(tag) = bytes.first() else { return 0 };
    match SIZES.get(usize::from(*tag)) {
        None | Some(0) => size_of_long(bytes),
        Some(size) => usize::from(*size),
    }
}

#[cold]
fn size_of_long(bytes: &[u8]) -> usize {
    match bytes {
        [tag @ MEDIUM_TEXT..=u8::MAX, low, ..] => {
            2 + MEDIUM_TEXT_MIN + (usize::from(tag & 15) << 8 | usize::from(*low))
        }
        [TEXT_2, a, b, ..] => 3 + usize::from(u16::from_le_bytes([*a, *b])),
        [TEXT_4, a, b, c, d, ..] => 5 + u32::from_le_bytes([*a, *b, *c, *d]) as usize,
        _ => 0,
    }
}

/// The integer of 2, 3, 4, 6 or 8 little-endian bytes, sign extended.
#[inline]
fn integer_of(bytes: &[u8]) -> i64 {
    match *bytes {
        [a, b] => i16::from_le_bytes([a, b]).into(),
        [a, b, c] => (i32::from_le_bytes([0, a, b, c]) >> 8).into(),
        [a, b, c, d] => i32::from_le_bytes([a, b, c, d]).into(),
        [a, b, c, d, e, f] => i64::from_le_bytes([0, 0, a, b, c, d, e, f]) >> 16,
        [a, b, c, d, e, f, g, h] => i64::from_le_bytes([a, b, c, d, e, f, g, h]),
        _ => unreachable!("the tag of an integer gives it one of these sizes"),
    }
}

/// What `element`, the exact bytes of one, holds.
#[inline]
fn decode(element: &[u8]) -> Text<'_> {
    let Some((tag, rest)) = element.split_first() else {
        unreachable!("an element begins with its tag")
    };
    match *tag {
        0..TINY_INT => Text::Bytes(rest),
        TINY_INT..SHORT_INT => Text::Int(i64::from(tag & 63)),
        SHORT_INT..INT_2 => {
            let low = rest.first().copied().unwrap_or(0);
            Text::Int(SHORT_INT_BASE + (i64::from(tag & 31) << 8) + i64::from(low))
        }
        MEDIUM_TEXT.. => Text::Bytes(rest.exactly(1..)),
        TEXT_2 => Text::Bytes(rest.exactly(2..)),
        TEXT_4 => Text::Bytes(rest.exactly(4..)),
        _ => Text::Int(integer_of(rest)),
    }
}

/// Packed elements behind one word; empty ones own no allocation. Positions are byte offsets, valid
/// until the next change: 0 is the first element, [`Packed::end`] is past the last one.
#[repr(transparent)]
#[derive(Clone)]
pub(in crate::value) struct Packed<const BACK: bool>(Blob);

#[expect(unsafe_code, reason = "a promise about the layout")]
// SAFETY: a transparent wrapper.
unsafe impl<const BACK: bool> Small for Packed<BACK> {}

/// Elements to be read in one direction only.
pub(in crate::value) type Plain = Packed<false>;
/// Elements to be read in both directions.
pub(in crate::value) type Linked = Packed<true>;

impl<const BACK: bool> Packed<BACK> {
    /// No elements.
    pub const fn new() -> Self {
        Packed(Blob::new())
    }

    /// The elements in a blob that was filled by another `Packed` of this flavour.
    pub fn from_blob(blob: Blob) -> Self {
        Packed(blob)
    }

    /// The blob, to be told apart by its form.
    pub fn into_blob(self) -> Blob {
        self.0
    }

    /// The elements in a blob of this flavour.
    #[inline]
    pub fn view(blob: &Blob) -> PackedView<'_, BACK> {
        PackedView { bytes: blob.bytes(), count: blob.count() }
    }

    /// To read.
    #[inline]
    pub fn as_view(&self) -> PackedView<'_, BACK> {
        Self::view(&self.0)
    }

    /// Number of elements.
    #[inline]
    pub fn count(&self) -> usize {
        self.0.count()
    }

    /// Bytes of the elements; also the position past the last one.
    #[inline]
    pub fn end(&self) -> usize {
        self.0.len()
    }

    /// What the owner noted about the elements; 0 when empty.
    #[inline]
    pub fn form(&self) -> u32 {
        self.0.form()
    }

    /// Notes something about the elements (below 16). Without effect on an empty one.
    #[inline]
    pub fn set_form(&mut self, form: u32) {
        self.0.set_count(self.0.count(), form);
    }

    /// Bytes held on the heap.
    pub fn memory_usage(&self) -> usize {
        self.0.memory_usage()
    }

    /// Moves them if the heap asks for that.
    pub fn relocate(&mut self) {
        self.0.relocate();
    }

    /// Puts elements before the one at `at`.
    #[inline]
    pub fn insert(&mut self, at: usize, elements: &[Encoded<'_>]) {
        self.replace(at, 0, elements);
    }

    /// Adds elements at the end.
    #[inline]
    pub fn push(&mut self, elements: &[Encoded<'_>]) {
        self.replace(self.end(), 0, elements);
    }

    /// Takes `removed` elements from `at` on.
    pub fn remove(&mut self, at: usize, removed: usize) {
        self.replace(at, removed, &[]);
    }

    /// Replaces `removed` elements from `at` on by others (at most two).
    pub fn replace(&mut self, at: usize, removed: usize, elements: &[Encoded<'_>]) {
        let until = self.as_view().skip(at, removed);
        let count = (self.count() + elements.len()).saturating_sub(removed);
        match elements {
            [] => self.0.splice(at, until - at, &[]),
            [one] => {
                let back = BackLength::of(one.size());
                let back = if BACK { back.bytes() } else { b"" };
                self.0.splice(at, until - at, &[one.head_bytes(), one.tail, back]);
            }
            [one, two, ..] => {
                let (back_one, back_two) = (BackLength::of(one.size()), BackLength::of(two.size()));
                let (back_one, back_two) =
                    if BACK { (back_one.bytes(), back_two.bytes()) } else { (&b""[..], &b""[..]) };
                let (head_one, head_two) = (one.head_bytes(), two.head_bytes());
                let pieces = [head_one, one.tail, back_one, head_two, two.tail, back_two];
                self.0.splice(at, until - at, &pieces);
            }
        }
        self.0.set_count(count, self.0.form());
    }

    /// Moves the elements that lie from `from` to `until` before the one at `to`, which must not be
    /// among them.
    pub fn move_before(&mut self, from: usize, until: usize, to: usize) {
        let bytes = self.0.bytes_mut();
        if to >= until {
            if let Some(span) = bytes.get_mut(from..to) {
                span.rotate_left(until - from);
            }
        } else if let Some(span) = bytes.get_mut(to..until) {
            span.rotate_right(until - from);
        }
    }

    /// Cuts the elements from `at` on off and returns them.
    pub fn split_off(&mut self, at: usize) -> Self {
        let view = self.as_view();
        let moved = view.from(at).count();
        let mut rest = Blob::new();
        rest.splice(0, 0, &[view.bytes.exactly(at..)]);
        rest.set_count(moved, 0);
        let kept = self.count() - moved;
        self.0.splice(at, self.end() - at, &[]);
        self.0.set_count(kept, 0);
        Packed(rest)
    }

    /// Adds all elements of another one at the end.
    pub fn append(&mut self, other: &Self) {
        let count = self.count() + other.count();
        self.0.splice(self.end(), 0, &[other.0.bytes()]);
        self.0.set_count(count, 0);
    }
}

impl Plain {
    /// Puts up to four elements before the one at `at`.
    pub fn insert_few(&mut self, at: usize, elements: &[Encoded<'_>]) {
        let mut pieces = [&b""[..]; 8];
        for (place, element) in pieces.as_chunks_mut::<2>().0.iter_mut().zip(elements) {
            *place = [element.head_bytes(), element.tail];
        }
        let (count, form) = (self.count() + elements.len(), self.form());
        self.0.splice(at, 0, &pieces);
        self.0.set_count(count, form);
    }
}

/// Packed elements, to read.
#[derive(Clone, Copy)]
pub(in crate::value) struct PackedView<'a, const BACK: bool> {
    bytes: &'a [u8],
    count: usize,
}

impl<'a, const BACK: bool> PackedView<'a, BACK> {
    /// So many elements, which [`PackedView::bytes`] has given.
    #[inline]
    pub fn of(bytes: &'a [u8], count: usize) -> Self {
        PackedView { bytes, count }
    }

    /// The elements as they are stored.
    pub fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// Number of elements.
    #[inline]
    pub fn count(self) -> usize {
        self.count
    }

    #[inline]
    fn rest(self, at: usize) -> &'a [u8] {
        self.bytes.exactly(at..)
    }

    /// The bytes of the element at `at`, and where the next one starts.
    #[inline(always)]
    fn step(self, at: usize) -> Option<(&'a [u8], usize)> {
        let rest = self.rest(at);
        let size = size_of_first(rest);
        let element = rest.get(..size).filter(|element| !element.is_empty())?;
        let back = if BACK { BackLength::len_of(size) } else { 0 };
        // The element lies within the bytes, so the sum cannot wrap.
        Some((element, at.wrapping_add(size).wrapping_add(back)))
    }

    /// The element at `at`; `None` past the end.
    #[inline]
    pub fn get(self, at: usize) -> Option<Text<'a>> {
        self.step(at).map(|(element, _)| decode(element))
    }

    /// The element at `at` and the position of the next one.
    #[inline]
    pub fn next(self, at: usize) -> Option<(Text<'a>, usize)> {
        self.step(at).map(|(element, next)| (decode(element), next))
    }

    /// The score at `at` and the position of the next element. 0 for what is no score.
    #[inline(always)]
    pub fn next_score(self, at: usize) -> (f64, usize) {
        let Some((element, next)) = self.step(at) else { return (0.0, at) };
        let score = match element {
            [DOUBLE, a, b, c, d, e, f, g, h] => {
                f64::from_le_bytes([*a, *b, *c, *d, *e, *f, *g, *h])
            }
            [HUNDREDTHS, rest @ ..] => integer_of(rest) as f64 / 100.0,
            _ => match decode(element) {
                Text::Int(value) => value as f64,
                Text::Bytes(_) => 0.0,
            },
        };
        (score, next)
    }

    /// The position `n` elements after `at`, or the end.
    #[inline]
    pub fn skip(self, mut at: usize, n: usize) -> usize {
        for _ in 0..n {
            match self.step(at) {
                Some((_, next)) => at = next,
                None => return self.bytes.len(),
            }
        }
        at
    }

    /// Bytes of the elements; also the position past the last one.
    #[inline]
    pub fn end(self) -> usize {
        self.bytes.len()
    }

    /// Whether the element at `at` equals `needle`, and the position of the next one.
    #[inline]
    pub fn compare(self, at: usize, needle: &Encoded<'_>) -> Option<(bool, usize)> {
        let (element, next) = self.step(at)?;
        let may_be = element.len() == needle.size() && element.last() == needle.last();
        Some((may_be && needle.is_at(element), next))
    }

    /// The first element from `at` on that equals `needle`, looking at every `stride`th one.
    #[inline]
    pub fn find(self, needle: &Encoded<'_>, mut at: usize, stride: usize) -> Option<usize> {
        let size = needle.size();
        let last = needle.last();
        while let Some((element, next)) = self.step(at) {
            if element.len() == size && element.last() == last && needle.is_at(element) {
                return Some(at);
            }
            at = match stride {
                1 => next,
                2 => self.step(next).map_or(self.bytes.len(), |(_, after)| after),
                _ => self.skip(next, stride - 1),
            };
        }
        None
    }

    /// Elements from a position on.
    #[inline]
    pub fn from(self, at: usize) -> Elements<'a, BACK> {
        Elements { view: self, at }
    }

    /// All elements.
    #[inline]
    pub fn iter(self) -> Elements<'a, BACK> {
        self.from(0)
    }
}

impl PackedView<'_, false> {
    /// The integer at `at`, which is not negative, and the position of the next element. 0 for what is no such integer.
    #[inline]
    pub fn size(self, at: usize) -> (usize, usize) {
        match *self.rest(at) {
            [tag @ TINY_INT..SHORT_INT, ..] => (usize::from(tag & 63), at + 1),
            [tag @ SHORT_INT..INT_2, low, ..] => {
                let high = usize::from(tag & 31) << 8;
                (64 + high + usize::from(low), at + 2)
            }
            _ => match self.next(at) {
                Some((Text::Int(size), next)) => (usize::try_from(size).unwrap_or(0), next),
                Some((Text::Bytes(_), next)) => (0, next),
                None => (0, at),
            },
        }
    }
}

impl<'a> PackedView<'a, true> {
    /// The position of the element before `at`; `None` at the front.
    #[inline]
    pub fn before(self, at: usize) -> Option<usize> {
        at.checked_sub(BackLength::size_of_last(self.bytes.get(..at)?)?)
    }

    /// The position of the element with this index, from the nearer end.
    #[inline]
    pub fn position(self, index: usize) -> usize {
        let behind = self.count.saturating_sub(index);
        if behind > index {
            return self.skip(0, index);
        }
        let mut at = self.bytes.len();
        for _ in 0..behind {
            at = self.before(at).unwrap_or(0);
        }
        at
    }
}

/// An iterator over packed elements.
#[derive(Clone)]
pub(in crate::value) struct Elements<'a, const BACK: bool> {
    view: PackedView<'a, BACK>,
    at: usize,
}

impl<'a, const BACK: bool> Iterator for Elements<'a, BACK> {
    type Item = Text<'a>;

    #[inline]
    fn next(&mut self) -> Option<Text<'a>> {
        let (element, next) = self.view.next(self.at)?;
        self.at = next;
        Some(element)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn texts() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            prop::collection::vec(any::<u8>(), 0..20),
            any::<i64>().prop_map(|n| n.to_string().into_bytes()),
            (-9000i64..9000).prop_map(|n| n.to_string().into_bytes()),
            (any::<i64>(), 0u32..64).prop_map(|(n, by)| (n >> by).to_string().into_bytes()),
            prop::sample::select(vec!["007", "-0", "+1", "", "-", "9223372036854775808", "1 "])
                .prop_map(|text| text.as_bytes().to_vec()),
            prop::sample::select(vec![
                126usize, 127, 128, 221, 222, 300, 4223, 4224, 7932, 7933, 65535, 65536
            ])
            .prop_map(|len| vec![b'x'; len]),
        ]
    }

    fn compare<const BACK: bool>(packed: &Packed<BACK>, model: &[Vec<u8>]) {
        assert_eq!(packed.count(), model.len());
        let texts: Vec<Vec<u8>> = packed.as_view().iter().map(|text| text.to_vec()).collect();
        assert_eq!(texts, model);
    }

    proptest! {
        #[test]
        fn behaves_as_a_vector(steps in prop::collection::vec((0u8..4, any::<u16>(), texts()), 1..60)) {
            let (mut plain, mut linked) = (Plain::new(), Linked::new());
            let mut model: Vec<Vec<u8>> = Vec::new();
            for (what, place, text) in steps {
                let place = usize::from(place) % (model.len() + 1);
                let element = Encoded::text(&text);
                let (at, at_linked) =
                    (plain.as_view().skip(0, place), linked.as_view().position(place));
                match what {
                    0 | 1 => {
                        plain.insert(at, &[element]);
                        linked.insert(at_linked, &[element]);
                        model.insert(place, text.clone());
                    }
                    2 if place < model.len() => {
                        plain.replace(at, 1, &[element]);
                        linked.replace(at_linked, 1, &[element]);
                        model[place] = text.clone();
                    }
                    _ => {
                        let n = 3.min(model.len() - place);
                        plain.remove(at, n);
                        linked.remove(at_linked, n);
                        model.drain(place..place + n);
                    }
                }
                compare(&plain, &model);
                compare(&linked, &model);
                let found = plain.as_view().find(&Encoded::text(&text), 0, 1);
                let index = model.iter().position(|other| *other == text);
                prop_assert_eq!(found, index.map(|index| plain.as_view().skip(0, index)));
            }
            let mut backwards = Vec::new();
            let mut at = linked.end();
            while let Some(before) = linked.as_view().before(at) {
                backwards.push(linked.as_view().get(before).unwrap().to_vec());
                at = before;
            }
            backwards.reverse();
            prop_assert_eq!(&backwards, &model);
            let half = linked.as_view().position(model.len() / 2);
            let rest = linked.split_off(half);
            compare(&linked, &model[..model.len() / 2]);
            compare(&rest, &model[model.len() / 2..]);
            linked.append(&rest);
            compare(&linked, &model);
            compare(&linked.clone(), &model);
        }

        #[test]
        fn scores_come_back_bit_for_bit(bits in any::<u64>(), hundredths in -2_000_000_000i64..2_000_000_000) {
            for score in [f64::from_bits(bits), hundredths as f64 / 100.0, hundredths as f64, -0.0, 0.0,
                f64::INFINITY, f64::NEG_INFINITY, 2f64.powi(53), 2f64.powi(63), -(2f64.powi(63)), 1e300]
            {
                if score.is_nan() { continue; }
                let mut packed = Plain::new();
                packed.push(&[Encoded::score(score)]);
                let (back, _) = packed.as_view().next_score(0);
                prop_assert_eq!(back.to_bits(), score.to_bits());
            }
        }
    }

    #[test]
    fn small_numbers_take_few_bytes() {
        let size = |text: &str| Encoded::text(text.as_bytes()).size();
        assert_eq!([size("5"), size("12"), size("8255"), size("12345")], [1, 1, 2, 3]);
        assert_eq!([size("-1"), size("hello"), size("9223372036854775807")], [3, 6, 9]);
        assert_eq!([Encoded::score(17.0).size(), Encoded::score(3.25).size()], [1, 4]);
        assert_eq!([-0.07, 83_886.07, 0.001].map(|score| Encoded::score(score).size()), [4, 4, 9]);
    }

    #[test]
    fn a_list_element_has_no_more_overhead_than_in_a_listpack() {
        let overhead = |len: usize| Encoded::text(&vec![b'x'; len]).size_with_back() - len;
        assert_eq!([20, 127, 128, 221, 222, 4223].map(overhead), [2, 2, 3, 3, 4, 4]);
    }
}
