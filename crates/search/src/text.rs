//! How text becomes terms and tags, in documents and in queries alike.

use rust_stemmers::{Algorithm, Stemmer};

/// The words that are not indexed unless the index names its own.
pub(crate) const STOP_WORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it",
    "no", "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these",
    "they", "this", "to", "was", "will", "with",
];

/// Shorter words are not stemmed, as in Redis. Longer ones are no words of a language.
pub(crate) const STEMMED_BYTES: std::ops::RangeInclusive<usize> = 4..=64;

/// Whether a byte belongs to a word without a backslash before it.
pub(crate) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

pub(crate) fn to_lower(bytes: &[u8]) -> Vec<u8> {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.is_ascii() => text.to_lowercase().into_bytes(),
        _ => bytes.to_ascii_lowercase(),
    }
}

/// Visits the words of a text in lower case. A backslash makes the next byte a part of the word.
pub(crate) fn for_each_word(text: &[u8], visit: &mut dyn FnMut(&[u8])) {
    let mut word = Vec::new();
    let mut end_word = |word: &mut Vec<u8>| {
        match word.is_ascii() {
            true if word.is_empty() => {}
            true => visit(word),
            false => visit(&to_lower(word)),
        }
        word.clear();
    };
    let mut bytes = text.iter().map(u8::to_ascii_lowercase);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => word.extend(bytes.next()),
            _ if is_word_byte(byte) => word.push(byte),
            _ => end_word(&mut word),
        }
    }
    end_word(&mut word);
}

/// The English stem of a word, if it differs from the word.
pub(crate) fn stem(word: &[u8]) -> Option<Vec<u8>> {
    let text = std::str::from_utf8(word).ok().filter(|text| STEMMED_BYTES.contains(&text.len()))?;
    let stem = Stemmer::create(Algorithm::English).stem(text);
    (stem != text).then(|| stem.into_owned().into_bytes())
}

/// A tag as it is stored and looked up.
pub(crate) fn normal_tag(tag: &[u8], is_case_sensitive: bool) -> Vec<u8> {
    if is_case_sensitive { tag.trim_ascii().to_vec() } else { to_lower(tag.trim_ascii()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctuation_splits_words_unless_it_is_escaped() {
        let mut words = Vec::new();
        for_each_word("Run a\\-b x_y it's 3.5 ÄÖ\\".as_bytes(), &mut |word| {
            words.push(String::from_utf8(word.to_vec()).unwrap());
        });
        assert_eq!(words, ["run", "a-b", "x_y", "it", "s", "3", "5", "äö"]);
    }

    #[test]
    fn stems_are_english() {
        assert_eq!(stem(b"running").unwrap(), b"run");
        assert_eq!(stem(b"run"), None);
        assert_eq!(stem(b"\xffing\xff"), None);
    }
}
