//! The words and tags of a query, and which terms each stands for.

use memchr::memmem;

use crate::text::stem;

/// A prefix or a suffix with fewer bytes matches nothing, as in Redis.
const AFFIX_BYTES_MIN: usize = 2;

/// One word or tag of a query.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Pattern {
    Exact(Vec<u8>),
    /// Every word with the same stem.
    Stemmed {
        word: Vec<u8>,
        stem: Vec<u8>,
    },
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    Wildcard(Vec<Symbol>),
    /// Every word up to this Levenshtein distance.
    Fuzzy {
        word: String,
        edits: u32,
    },
}

/// One element of `w'...'`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Symbol {
    Byte(u8),
    AnyCharacter,
    AnyText,
}

/// The set of ASCII characters in a text. Comparing these rules out most terms without reading them.
#[derive(Clone, Copy)]
pub(crate) struct Letters(u64);

impl Letters {
    pub fn of(text: &[u8]) -> Letters {
        // Digits and small letters get a bit each.
        let bit = |byte: &u8| 1 << (if *byte < 64 { *byte } else { byte % 32 });
        Letters(
            text.iter().filter(|byte| byte.is_ascii()).map(bit).fold(0, |all, bit: u64| all | bit),
        )
    }

    fn count_absent_from(self, other: Letters) -> u32 {
        (self.0 & !other.0).count_ones()
    }
}

impl Pattern {
    /// The pattern of a word with a `*` before it, behind it, both or neither. `None` matches nothing.
    pub fn of_affix(word: Vec<u8>, is_suffix: bool, is_prefix: bool) -> Option<Pattern> {
        match (is_suffix, is_prefix) {
            (false, false) => Some(Pattern::Exact(word)),
            _ if word.len() < AFFIX_BYTES_MIN => None,
            (false, true) => Some(Pattern::Prefix(word)),
            (true, false) => Some(Pattern::Suffix(word)),
            (true, true) => Some(Pattern::Infix(word)),
        }
    }

    pub fn of_wildcard(text: &[u8]) -> Pattern {
        let mut bytes = text.iter().copied();
        let symbols = std::iter::from_fn(|| {
            Some(match bytes.next()? {
                b'\\' => Symbol::Byte(bytes.next().unwrap_or(b'\\')),
                b'?' => Symbol::AnyCharacter,
                b'*' => Symbol::AnyText,
                byte => Symbol::Byte(byte),
            })
        });
        let mut symbols: Vec<Symbol> = symbols.collect();
        symbols.dedup_by(|a, b| *a == Symbol::AnyText && a == b);
        Pattern::Wildcard(symbols)
    }

    pub fn stemmed(word: Vec<u8>) -> Pattern {
        Pattern::Stemmed { stem: stem(&word).unwrap_or_else(|| word.clone()), word }
    }

    /// The strings that each of its terms contains. The terms begin with the first, which may be empty.
    pub fn pieces(&self) -> Vec<Vec<u8>> {
        match self {
            Pattern::Exact(text) | Pattern::Prefix(text) => vec![text.clone()],
            Pattern::Suffix(text) | Pattern::Infix(text) => vec![Vec::new(), text.clone()],
            Pattern::Wildcard(symbols) => {
                let byte =
                    |it: &Symbol| if let Symbol::Byte(byte) = it { Some(*byte) } else { None };
                symbols
                    .split(|it| byte(it).is_none())
                    .map(|run| run.iter().filter_map(byte).collect())
                    .collect()
            }
            Pattern::Stemmed { .. } | Pattern::Fuzzy { .. } => vec![Vec::new()],
        }
    }

    /// A quick test that the letters of each of its terms pass.
    pub fn sieve(&self) -> impl Fn(Letters) -> bool {
        let (own, edits) = match self {
            Pattern::Fuzzy { word, edits } => (Letters::of(word.as_bytes()), *edits),
            _ => (Letters::of(&self.pieces().concat()), 0),
        };
        move |term| match edits {
            0 => own.count_absent_from(term) == 0,
            _ => own.count_absent_from(term) <= edits && term.count_absent_from(own) <= edits,
        }
    }

    /// About the work of [`Pattern::fits`] for a short term.
    pub fn cost(&self) -> usize {
        if let Pattern::Fuzzy { word, .. } = self { 2 + word.len() * word.len() / 16 } else { 1 }
    }

    pub fn fits(&self, term: &[u8]) -> bool {
        match self {
            Pattern::Exact(word) => term == word,
            Pattern::Prefix(prefix) => term.starts_with(prefix),
            Pattern::Suffix(suffix) => term.ends_with(suffix),
            Pattern::Infix(infix) => memmem::find(term, infix).is_some(),
            Pattern::Wildcard(symbols) => fits_wildcard(symbols, term),
            Pattern::Fuzzy { word, edits } => std::str::from_utf8(term).is_ok_and(|term| {
                term.chars().count().abs_diff(word.chars().count()) <= *edits as usize
                    && strsim::levenshtein(term, word) <= *edits as usize
            }),
            Pattern::Stemmed { .. } => unreachable!("the dictionary lists the words of a stem"),
        }
    }
}

/// After a mismatch only the last `*` needs to take more, since it can take whatever an earlier one could.
fn fits_wildcard(mut symbols: &[Symbol], mut text: &[u8]) -> bool {
    let mut last_star = None;
    loop {
        (symbols, text) = match (symbols, text) {
            ([], []) | ([Symbol::AnyText], _) => return true,
            ([Symbol::AnyText, rest @ ..], _) => *last_star.insert((rest, text)),
            (_, []) => return false,
            ([Symbol::AnyCharacter, rest @ ..], _) => (rest, after_character(text)),
            ([Symbol::Byte(wanted), rest @ ..], [byte, later @ ..]) if wanted == byte => {
                (rest, later)
            }
            _ => match last_star {
                Some((rest, from)) => *last_star.insert((rest, after_character(from))),
                None => return false,
            },
        };
    }
}

fn after_character(text: &[u8]) -> &[u8] {
    let continuation = text.iter().skip(1).take_while(|byte| **byte & 0xc0 == 0x80).count();
    text.get(1 + continuation..).unwrap_or_default()
}
