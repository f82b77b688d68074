//! Any bytes of a value as the page shows them.

use larder_admin::keys::printable;
use serde::Serialize;

/// A string or an element, as `Cell` in the page's `types.d.ts`.
#[derive(Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Cell {
    /// All of a text, as it is.
    Whole(String),
    /// A value that was too large to be read.
    Omitted { omitted_bytes: u64 },
    /// Anything else.
    Other {
        text: String,
        /// It is no text, so its bytes are shown with escapes.
        is_escaped: bool,
        is_cut: bool,
    },
}

impl Cell {
    /// Shows up to `limit` bytes. `goes_on`: the bytes are only the beginning of something. Also returns how many are shown.
    pub fn of(bytes: &[u8], limit: usize, goes_on: bool) -> (Cell, usize) {
        let start = bytes.get(..limit).unwrap_or(bytes);
        let is_cut = goes_on || start.len() < bytes.len();
        let text = match std::str::from_utf8(start) {
            // The cut may have gone through a character.
            Err(error) if is_cut && error.error_len().is_none() => {
                start.utf8_chunks().next().map(|chunk| chunk.valid())
            }
            result => result.ok(),
        };
        match text.filter(|text| !text.contains(is_misleading)) {
            Some(text) if !is_cut => (Cell::Whole(text.to_owned()), text.len()),
            Some(text) => {
                (Cell::Other { text: text.into(), is_escaped: false, is_cut }, text.len())
            }
            None => (Cell::Other { text: printable(start), is_escaped: true, is_cut }, start.len()),
        }
    }
}

/// Control characters are invisible, and the others reverse the text around them.
fn is_misleading(letter: char) -> bool {
    (letter.is_control() && !matches!(letter, '\n' | '\r' | '\t'))
        || matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_as_it_is_and_is_cut_between_characters() {
        let text = "नमस्ते ❤️\n{\"a\": \"\\\"b\\\"\"}";
        assert_eq!(Cell::of(text.as_bytes(), 99, false).0, Cell::Whole(text.to_owned()));
        let other =
            |text: &str, is_escaped, is_cut| Cell::Other { text: text.into(), is_escaped, is_cut };
        assert_eq!(Cell::of("größe".as_bytes(), 3, false), (other("gr", false, true), 2));
        assert_eq!(Cell::of(b"a\0\xff", 9, false), (other(r"a\0\xff", true, false), 3));
    }
}
