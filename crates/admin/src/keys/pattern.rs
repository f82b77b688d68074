//! Splits a key's name into the segments of its prefixes, with `*` in place of everything that looks like an ID. The segments are
//! printable text, whatever the name contains.

use std::fmt::Write;

/// The most segments of a name. The last one stands for all further ones.
pub const DEPTH_MAX: usize = 8;
/// Only the start of a name counts. A Larder server reports no more of it to the status page.
const NAME_BYTES_MAX: usize = 128;
const SEPARATORS: [u8; 3] = *b":/|";
/// These split only a name without any other separator, because they also occur inside words such as `rate_limit:`.
const WEAK_SEPARATORS: [u8; 3] = *b"_-.";

/// The segments of a name. Each ends with its separator, except for the last.
pub fn segments(name: &[u8]) -> Vec<String> {
    let start = name.get(..NAME_BYTES_MAX).unwrap_or(name);
    let is_separator = |byte: &u8| SEPARATORS.contains(byte);
    let mut segments: Vec<String> = match start.iter().any(is_separator) {
        true => start.split_inclusive(is_separator).map(without_ids).collect(),
        false => {
            let whole = without_ids(start);
            whole.split_inclusive(WEAK_SEPARATORS.map(char::from)).map(str::to_owned).collect()
        }
    };
    if segments.len() > DEPTH_MAX || start.len() < name.len() {
        segments.truncate(DEPTH_MAX);
        segments.pop();
        segments.push("*".to_owned());
    }
    if segments.is_empty() {
        segments.push(String::new());
    }
    segments
}

/// The segment that stands for this one and all its rare siblings. It keeps the separator, so that their subtrees can merge.
pub fn wildcard(segment: &str, is_last: bool) -> String {
    match segment.chars().next_back().filter(|_| !is_last) {
        Some(separator) => format!("*{separator}"),
        None => "*".to_owned(),
    }
}

/// The prefixes of a name that end with a separator and contain no ID, the shortest first.
pub fn plain_prefixes(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (mut segments, mut end) = (segments(name), 0);
    segments.pop();
    segments.into_iter().map_while(move |segment| {
        end += segment.len();
        name.get(..end).filter(|prefix| prefix.ends_with(segment.as_bytes()))
    })
}

/// Whether a key is counted in the row with this [`prefix`](super::Row::prefix) and these [`beside`](super::Row::beside).
#[must_use]
pub fn belongs_to(name: &[u8], prefix: &str, beside: &[String]) -> bool {
    let (segments, mut rest) = (segments(name), prefix);
    for (at, segment) in segments.iter().enumerate() {
        let is_last = at + 1 == segments.len();
        let after = |part: &str| rest.strip_prefix(part).filter(|it| !is_last || it.is_empty());
        let own_row = format!("{}{segment}", prefix.strip_suffix(rest).unwrap_or_default());
        let folded = || after(&wildcard(segment, is_last)).filter(|_| !beside.contains(&own_row));
        match after(segment).or_else(folded) {
            Some("") => return true,
            Some(more) => rest = more,
            None => return false,
        }
    }
    false
}

fn without_ids(segment: &[u8]) -> String {
    let (mut rest, separator) = match segment.split_last() {
        Some((last, body)) if SEPARATORS.contains(last) => (body, Some(char::from(*last))),
        _ => (segment, None),
    };
    let mut text = String::with_capacity(segment.len());
    if is_email(rest) {
        rest = b"";
        text.push('*');
    }
    while let Some(first) = rest.first() {
        let length = rest.iter().take_while(|byte| is_word(**byte) == is_word(*first)).count();
        let (token, after) =
            rest.split_at(if starts_with_uuid(rest) { UUID_BYTES } else { length });
        rest = after;
        match Token::of(token) {
            Token::Text => push_literal(&mut text, token),
            Token::Numbered { letters } => {
                push_literal(&mut text, token.get(..letters).unwrap_or_default());
                push_wildcard(&mut text);
            }
            // Base64 contains - and _, so the rest of the segment belongs to the ID.
            Token::Random => {
                push_wildcard(&mut text);
                text.extend(rest.ends_with(b"}").then_some('}'));
                break;
            }
        }
    }
    text.extend(separator);
    text
}

/// What a run of letters and digits, or of other bytes, is taken for.
enum Token {
    Text,
    /// A number, a hash or a UUID, possibly after a word as in `user42`.
    Numbered {
        letters: usize,
    },
    Random,
}

impl Token {
    fn of(token: &[u8]) -> Token {
        let count = |test: fn(&u8) -> bool| token.iter().filter(|byte| test(byte)).count();
        let digits = count(u8::is_ascii_digit);
        let letters = token.iter().take_while(|byte| !byte.is_ascii_digit()).count();
        let is_hash = count(u8::is_ascii_hexdigit) == token.len()
            && token.len() >= if digits > 0 { 8 } else { 16 };
        let is_version = token.first() == Some(&b'v') && letters == 1 && token.len() <= 3;
        // Words in camel case have few capitals, and random letters have about half.
        let capitals = count(u8::is_ascii_uppercase);
        let is_jumbled = token.len() >= 16 && (30..=75).contains(&(capitals * 100 / token.len()));
        match digits {
            _ if is_hash || starts_with_uuid(token) => Token::Numbered { letters: 0 },
            _ if is_jumbled => Token::Random,
            0 => Token::Text,
            _ if is_version => Token::Text,
            _ if letters + digits == token.len() => Token::Numbered { letters },
            // Such as `i18n`, `2fa` and `oauth2token`.
            _ if token.len() < 8 || (digits == 1 && token.len() < 16) => Token::Text,
            _ => Token::Random,
        }
    }
}

const UUID_BYTES: usize = 36;

fn starts_with_uuid(bytes: &[u8]) -> bool {
    bytes.get(..UUID_BYTES).is_some_and(|uuid| {
        uuid.iter().enumerate().all(|(at, byte)| match at {
            8 | 13 | 18 | 23 => *byte == b'-',
            _ => byte.is_ascii_hexdigit(),
        })
    })
}

fn is_email(bytes: &[u8]) -> bool {
    bytes.iter().skip(1).skip_while(|byte| **byte != b'@').any(|byte| *byte == b'.')
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || !byte.is_ascii()
}

/// Dates, IP addresses and other runs of IDs become one `*`.
fn push_wildcard(text: &mut String) {
    let before = text.strip_suffix(WEAK_SEPARATORS.map(char::from)).unwrap_or(text);
    match before.ends_with('*') && !before.ends_with("\\*") {
        true => text.truncate(before.len()),
        false => text.push('*'),
    }
}

fn push_literal(text: &mut String, bytes: &[u8]) {
    if bytes.iter().all(u8::is_ascii_alphanumeric) {
        text.extend(bytes.iter().copied().map(char::from));
    } else {
        text.push_str(&printable(bytes).replace('*', "\\*"));
    }
}

/// Whether a character that is invisible alone shapes the one before it, as the vowels of Hindi and the parts of an emoji do.
fn joins(last: char, letter: char) -> bool {
    // Within a string, only combining marks lose their escape.
    let is_mark = || String::from_iter([last, letter]).escape_debug().last() == Some(letter);
    match last.is_ascii() {
        true => last.is_ascii_alphabetic() && ('\u{300}'..='\u{33f}').contains(&letter),
        false => matches!(letter, '\u{200c}' | '\u{200d}') || (!letter.is_ascii() && is_mark()),
    }
}

/// Any bytes as text that shows all of them. Control characters and those that reorder or hide text are escaped.
#[must_use]
pub fn printable(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        let mut last = None;
        for letter in chunk.valid().chars() {
            let is_plain = matches!(letter, '"' | '\'')
                || letter.escape_debug().len() == 1
                || last.is_some_and(|last| joins(last, letter));
            match is_plain {
                true => text.push(letter),
                false => text.extend(letter.escape_debug()),
            }
            last = is_plain.then_some(letter);
        }
        for byte in chunk.invalid() {
            // Writing to a string cannot fail.
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}
