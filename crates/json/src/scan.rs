//! Scans canonical text, and spells strings. The text is known to be valid, so nothing here reports an error.
//!
//! The *entries* of an array or object are its text without the brackets: elements or members, separated by commas.

use std::borrow::Cow;

const ONES: u64 = u64::from_le_bytes([1; 8]);
const HIGH_BITS: u64 = ONES * 0x80;

/// The bytes between two positions that a scan has found.
#[inline]
pub(crate) fn part(text: &[u8], from: usize, to: usize) -> &[u8] {
    text.get(from..to).unwrap_or_else(|| unreachable!("a scan stays within its text"))
}

/// The text without its brackets or quotes.
#[inline]
pub(crate) fn inner(text: &[u8]) -> &[u8] {
    part(text, 1, text.len() - 1)
}

/// The position of the next quote, backslash or control character, or the end. Most strings are short, so testing eight bytes
/// at a time is faster than a call of `memchr`.
#[inline]
pub(crate) fn next_special(text: &[u8], mut at: usize) -> usize {
    let below = |word: u64, bound: u64| word.wrapping_sub(ONES * bound) & !word & HIGH_BITS;
    while let Some(chunk) = text.get(at..).and_then(<[u8]>::first_chunk) {
        let word = u64::from_le_bytes(*chunk);
        let found =
            below(word, 0x20) | below(word ^ (ONES * 0x22), 1) | below(word ^ (ONES * 0x5c), 1);
        if found != 0 {
            return at + found.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    while text.get(at).is_some_and(|byte| !matches!(byte, b'"' | b'\\' | ..0x20)) {
        at += 1;
    }
    at
}

/// The position behind the string whose opening quote is at `start`.
#[inline]
fn string_end(text: &[u8], start: usize) -> usize {
    let mut at = next_special(text, start + 1);
    while text.get(at) == Some(&b'\\') {
        at = next_special(text, at + 2);
    }
    at + 1
}

/// The position behind the value that begins at `at`.
#[inline]
fn value_end(text: &[u8], mut at: usize) -> usize {
    match text.get(at) {
        Some(b'"') => string_end(text, at),
        Some(b'[' | b'{') => container_end(text, at),
        _ => {
            while text.get(at).is_some_and(|byte| *byte != b',') {
                at += 1;
            }
            at
        }
    }
}

fn container_end(text: &[u8], mut at: usize) -> usize {
    let mut depth = 0_u32;
    while let Some(byte) = text.get(at) {
        if *byte == b'"' {
            at = string_end(text, at);
            continue;
        }
        at += 1;
        // Square and curly brackets differ in this one bit.
        match byte | 0x20 {
            b'{' => depth += 1,
            b'}' if depth == 1 => break,
            b'}' => depth -= 1,
            _ => {}
        }
    }
    at
}

/// One element or member.
#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    /// With its quotes; empty in an array.
    pub name: &'a [u8],
    pub value: &'a [u8],
    /// The name, the colon and the value.
    pub whole: &'a [u8],
}

/// Iterates over entries.
#[derive(Clone, Copy, Default)]
pub(crate) struct Entries<'a> {
    /// The entries that are still to come.
    pub rest: &'a [u8],
    pub is_object: bool,
}

impl<'a> Entries<'a> {
    /// The entries of a value. A scalar has none.
    #[inline]
    pub fn of(text: &'a [u8]) -> Entries<'a> {
        match text.first() {
            Some(open @ (b'[' | b'{')) => Entries { rest: inner(text), is_object: *open == b'{' },
            _ => Entries::default(),
        }
    }

    /// Skips up to `count` entries, and returns their text.
    pub fn take_text(&mut self, count: usize) -> &'a [u8] {
        let all = self.rest;
        // There are fewer entries than bytes, so an append needs no scan.
        if count >= all.len() {
            self.rest = &[];
        }
        self.by_ref().take(count).for_each(drop);
        let comma = usize::from(!self.rest.is_empty());
        part(all, 0, (all.len() - self.rest.len()).saturating_sub(comma))
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        let text = self.rest;
        text.first()?;
        let name_end = if self.is_object { string_end(text, 0) } else { 0 };
        let start = name_end + usize::from(self.is_object);
        let end = value_end(text, start);
        self.rest = text.get(end + 1..).unwrap_or_default();
        Some(Entry {
            name: part(text, 0, name_end),
            value: part(text, start, end),
            whole: part(text, 0, end),
        })
    }
}

/// Appends entries to those that `out` holds from `start` on.
#[inline]
pub(crate) fn join(out: &mut Vec<u8>, start: usize, entries: &[u8]) {
    if out.len() > start && !entries.is_empty() {
        out.push(b',');
    }
    out.extend_from_slice(entries);
}

/// Appends a member's name and its colon. An element has no name.
#[inline]
pub(crate) fn label(out: &mut Vec<u8>, name: &[u8]) {
    if !name.is_empty() {
        out.extend_from_slice(name);
        out.push(b':');
    }
}

/// Appends the canonical JSON string for UTF-8 bytes.
pub fn quote(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    bytes.iter().for_each(|byte| escape(out, *byte));
    out.push(b'"');
}

/// Appends one byte of a string in its canonical spelling.
pub(crate) fn escape(out: &mut Vec<u8>, byte: u8) {
    let hex = |digit: u8| if digit < 10 { b'0' + digit } else { b'a' + digit - 10 };
    match byte {
        b'"' | b'\\' => out.extend([b'\\', byte]),
        8 => out.extend(b"\\b"),
        9 => out.extend(b"\\t"),
        10 => out.extend(b"\\n"),
        12 => out.extend(b"\\f"),
        13 => out.extend(b"\\r"),
        _ if byte < 0x20 => out.extend([b'\\', b'u', b'0', b'0', hex(byte >> 4), hex(byte & 15)]),
        _ => out.push(byte),
    }
}

/// The byte that a backslash and this letter stand for.
pub(crate) fn unescaped(letter: u8) -> Option<u8> {
    match letter {
        b'"' | b'\\' | b'/' => Some(letter),
        b'b' => Some(8),
        b't' => Some(9),
        b'n' => Some(10),
        b'f' => Some(12),
        b'r' => Some(13),
        _ => None,
    }
}

/// The value of hexadecimal digits.
pub(crate) fn hex_value(digits: &[u8]) -> Option<u32> {
    digits.iter().try_fold(0, |sum, digit| Some(sum << 4 | char::from(*digit).to_digit(16)?))
}

/// The bytes of a canonical JSON string.
pub fn unquote(string: &[u8]) -> Cow<'_, [u8]> {
    let mut rest = inner(string);
    let mut out = Vec::new();
    while let Some(at) = memchr::memchr(b'\\', rest) {
        out.extend_from_slice(part(rest, 0, at));
        let (byte, len) = match rest.get(at + 1).copied().and_then(unescaped) {
            Some(byte) => (byte, 2),
            None => match hex_value(part(rest, at + 2, at + 6)).map(u8::try_from) {
                Some(Ok(control)) => (control, 6),
                _ => unreachable!("canonical text has \\u only for control characters"),
            },
        };
        out.push(byte);
        rest = part(rest, at + len, rest.len());
    }
    if out.is_empty() {
        return Cow::Borrowed(rest);
    }
    out.extend_from_slice(rest);
    Cow::Owned(out)
}
