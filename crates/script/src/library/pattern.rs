//! The patterns of `string.find`, `match`, `gmatch` and `gsub`, by section 5.4.1 of the Lua 5.1 reference manual. A pattern is compiled
//! to a list of items ([`compile`]), which a backtracking matcher then runs ([`search`]). Neither recurses, and both report their work.
//! This module knows no interpreter.
//!
//! Compiled patterns are cached. A mistake in a pattern is reported only when a match reaches it, as in Redis.

mod compile;
mod search;
mod set;

use std::ops::Range;

use crate::lua::Raise;
use set::ByteSet;

pub use search::{Capture, Found, find_byte};

/// The number of patterns in a cache.
const CACHED_PATTERNS: usize = 32;
/// The longest pattern that a cache keeps.
const CACHED_BYTES_MAX: usize = 256;

/// Is told of work done, in instructions, and of the bytes that the pattern needs. An error stops the work.
pub type Meter<'m> = dyn FnMut(usize, usize) -> Result<(), Raise> + 'm;

/// Why a search gave no answer.
#[derive(Debug)]
pub enum Trouble {
    /// The pattern is wrong.
    Pattern(&'static str),
    /// The meter has stopped the search.
    Raise(Raise),
}

/// The meaning of `^` at the start of a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caret {
    Anchor,
    /// In `gmatch`.
    Literal,
}

/// A compiled pattern.
#[derive(Debug, Default)]
pub struct Pattern {
    is_anchored: bool,
    items: Vec<Item>,
    /// The bytes of all [`Item::Literal`].
    literals: Vec<u8>,
    /// The state of each capture after the last item.
    captures: Vec<CaptureKind>,
}

#[derive(Debug)]
enum Item {
    /// These bytes of [`Pattern::literals`].
    Literal(Range<usize>),
    /// At least `min` and at most `max` bytes of a set, as many as possible: a plain class, or one with `?`, `*` or `+`.
    Greedy {
        set: ByteSet,
        min: u8,
        max: u32,
        /// False if a shorter run cannot help the following items to match.
        backtracks: bool,
        /// The bytes at which the following items may match.
        follow: ByteSet,
    },
    /// Any number of bytes of a set, as few as possible: a class with `-`.
    Lazy {
        set: ByteSet,
        follow: ByteSet,
    },
    /// The start of the capture with this number.
    Open(usize),
    Close(usize),
    /// `%1` to `%9`.
    SameAs(usize),
    /// `%bxy`.
    Balanced(u8, u8),
    /// `%f[set]`.
    Frontier(ByteSet),
    /// `$`.
    End,
    /// The rest of the pattern is wrong. Redis reports that only when a match gets this far, and scripts may rely on it.
    Malformed(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CaptureKind {
    Unfinished,
    Text,
    /// `()`.
    Position,
}

/// Short patterns that were compiled recently. Each hash has one place.
#[derive(Debug, Default)]
pub struct Cache([Option<Box<Cached>>; CACHED_PATTERNS]);

#[derive(Debug)]
struct Cached {
    source: Box<[u8]>,
    caret: Caret,
    pattern: Pattern,
}

impl Cache {
    #[inline]
    pub fn get(&self, hash: u32, source: &[u8], caret: Caret) -> Option<&Pattern> {
        let cached = self.0.get(hash as usize % CACHED_PATTERNS)?.as_ref()?;
        // A pattern is too short to be worth a call of `memcmp`.
        (cached.caret == caret && cached.source.iter().eq(source)).then_some(&cached.pattern)
    }

    pub fn put(&mut self, hash: u32, source: &[u8], caret: Caret, pattern: Pattern) {
        if source.len() <= CACHED_BYTES_MAX
            && let Some(place) = self.0.get_mut(hash as usize % CACHED_PATTERNS)
        {
            *place = Some(Box::new(Cached { source: source.into(), caret, pattern }));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn find(text: &str, pattern: &str) -> Result<Option<Found>, Trouble> {
        let mut free = |_, _| Ok(());
        let pattern = Pattern::compile(pattern.as_bytes(), Caret::Anchor, &mut free).unwrap();
        let mut found = Found::default();
        Ok(pattern.find(text.as_bytes(), 0, &mut found, &mut free)?.then_some(found))
    }

    fn span(text: &str, pattern: &str) -> Option<(usize, usize)> {
        find(text, pattern).expect("a good pattern").map(|found| (found.from, found.to))
    }

    #[test]
    fn finds_what_lua_finds() {
        for (text, pattern, expected) in [
            ("hello", "l+", Some((2, 4))),
            ("hello", "^l", None),
            ("key = value", "%s*=%s*", Some((3, 6))),
            ("f(a(b)c)d", "%b()", Some((1, 8))),
            ("THE (quick) fox", "%f[%a]%a+%f[%A]", Some((0, 3))),
            ("aXb", "%u", Some((1, 2))),
            ("a]b", "[]]", Some((1, 2))),
            ("a-b", "[a%-]+", Some((0, 2))),
            ("", ".-", Some((0, 0))),
            ("abc", "b$", None),
            ("abab", "(ab)%1", Some((0, 4))),
        ] {
            assert_eq!(span(text, pattern), expected, "{pattern} in {text}");
        }
    }

    #[test]
    fn a_mistake_counts_only_when_a_match_reaches_it() {
        for pattern in ["a[", "a%", "a)", "a%1", "a%b", "a%f"] {
            assert_eq!(span("b", pattern), None, "{pattern}");
            assert!(matches!(find("a", pattern), Err(Trouble::Pattern(_))), "{pattern}");
        }
    }

    /// A class as it is written, the letters that it accepts, and a quantifier.
    type Piece = ((&'static str, &'static str), &'static str);

    /// Every position at which the pieces can end, in the order of preference that the manual gives.
    fn ends(text: &str, start: usize, pieces: &[Piece]) -> Vec<usize> {
        pieces.iter().fold(vec![start], |starts, &((_, accepted), quantifier)| {
            let from = |&at: &usize| {
                let run = text[at..].chars().take_while(|&c| accepted.contains(c)).count();
                let lengths: Vec<usize> = match quantifier {
                    "" => (1..=run.min(1)).collect(),
                    "?" => (0..=run.min(1)).rev().collect(),
                    "*" => (0..=run).rev().collect(),
                    "+" => (1..=run).rev().collect(),
                    _ => (0..=run).collect(),
                };
                lengths.into_iter().map(move |len| at + len)
            };
            starts.iter().flat_map(from).collect()
        })
    }

    fn piece() -> impl Strategy<Value = Piece> {
        let classes = vec![
            ("a", "a"),
            ("b", "b"),
            (".", "ab1"),
            ("%d", "1"),
            ("%D", "ab"),
            ("[^a]", "b1"),
            ("[%db-z]", "b1"),
        ];
        (prop::sample::select(classes), prop::sample::select(vec!["", "", "?", "*", "+", "-"]))
    }

    proptest! {
        #[test]
        fn the_match_is_the_first_of_all_possible_ones(
            text in "[ab1]{0,8}",
            pieces in prop::collection::vec(piece(), 0..6),
            to_the_end: bool,
        ) {
            let mut pattern: String = pieces.iter().flat_map(|&((class, _), more)| [class, more]).collect();
            pattern.extend(to_the_end.then_some('$'));
            let expected = (0..=text.len()).find_map(|start| {
                let mut ends = ends(&text, start, &pieces).into_iter();
                Some((start, ends.find(|&end| !to_the_end || end == text.len())?))
            });
            prop_assert_eq!(span(&text, &pattern), expected, "{}", pattern);
        }

        #[test]
        fn captures_lie_within_their_match(text in "[ab()]{0,8}", pattern in "[-abf12%()\\[\\]^$*+?.]{0,10}") {
            let Ok(Some(found)) = find(&text, &pattern) else { return Ok(()) };
            prop_assert!(found.from <= found.to && found.to <= text.len());
            for at in 0..found.capture_count() {
                let (from, to) = match found.capture(at) {
                    Ok(Capture::Text(from, to)) => (from, to),
                    Ok(Capture::Position(at)) => (at, at),
                    Err(_) => continue,
                };
                prop_assert!(found.from <= from && from <= to && to <= found.to);
            }
        }
    }
}
