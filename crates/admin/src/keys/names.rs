//! The names of keys as people read and type them. Documents have the [`printable`](super::printable) form, which is exact. People
//! see the [`readable`] form, and what they type has up to three [`readings`].

/// A printable name or prefix as it is shown. Its backslashes stay doubled only if it has other escapes. The page's `keyName` does
/// the same.
#[must_use]
pub fn readable(printable: &str) -> String {
    let has_escapes = printable.replace(r"\\", "").replace(r"\*", "").contains('\\');
    if has_escapes { printable.to_owned() } else { printable.replace(r"\\", r"\") }
}

/// The names that a typed or pasted text may mean, the most literal first: the text itself, the text without its escapes, and both
/// without the spaces around them.
#[must_use]
pub fn readings(text: &[u8]) -> Vec<Vec<u8>> {
    let mut names = Vec::new();
    for text in [text, text.trim_ascii()] {
        let unescaped = std::str::from_utf8(text).ok().map(name_of);
        for name in [text.to_vec()].into_iter().chain(unescaped) {
            if names.is_empty() || !name.is_empty() && !names.contains(&name) {
                names.push(name);
            }
        }
    }
    names
}

/// The bytes that [`printable`](super::printable) has turned into this name.
#[must_use]
pub fn name_of(text: &str) -> Vec<u8> {
    unescape(text, b"\\")
}

/// The same for a glob pattern, in which a literal backslash stays escaped.
#[must_use]
pub fn pattern_of(text: &str) -> Vec<u8> {
    unescape(text, b"\\\\")
}

/// A backslash that begins no known escape stays as it is.
fn unescape(mut text: &str, backslash: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    while let Some((before, after)) = text.split_once('\\') {
        bytes.extend_from_slice(before.as_bytes());
        let (meant, rest) = escape(after, backslash).unwrap_or((b"\\".to_vec(), after));
        bytes.extend(meant);
        text = rest;
    }
    bytes.extend_from_slice(text.as_bytes());
    bytes
}

/// The bytes for the escape that `text` begins with after its backslash, and the rest of the text.
fn escape<'t>(text: &'t str, backslash: &[u8]) -> Option<(Vec<u8>, &'t str)> {
    let (kind, rest) = text.split_at_checked(1)?;
    let bytes: &[u8] = match kind {
        "\\" => backslash,
        "n" => b"\n",
        "r" => b"\r",
        "t" => b"\t",
        "0" => b"\0",
        "x" => {
            let (digits, rest) = rest.split_at_checked(2)?;
            return Some((vec![u8::from_str_radix(digits, 16).ok()?], rest));
        }
        "u" => {
            let digits = rest.strip_prefix('{')?;
            let length = digits.bytes().take_while(u8::is_ascii_hexdigit).count();
            let (digits, rest) = digits.split_at_checked(length)?;
            let letter = char::from_u32(u32::from_str_radix(digits, 16).ok()?)?;
            return Some((letter.to_string().into_bytes(), rest.strip_prefix('}')?));
        }
        _ => return None,
    };
    Some((bytes.to_vec(), rest))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::printable;
    use super::*;

    #[test]
    fn a_name_has_escapes_only_if_it_needs_them() {
        assert_eq!(readable(&printable(br"App\Models\user\new")), r"App\Models\user\new");
        assert_eq!(readable(&printable(b"a\\b\n")), r"a\\b\n");
        assert_eq!(readings(br"a\n "), [&br"a\n "[..], b"a\n ", br"a\n", b"a\n"]);
    }

    #[test]
    fn a_pattern_keeps_the_escapes_of_globs() {
        assert_eq!(pattern_of(r"a\*\\\n\xff*"), b"a\\*\\\\\n\xff*");
    }

    proptest! {
        #[test]
        fn every_name_survives_the_page(bytes in any::<Vec<u8>>(), text in r"(\\[xun0{}\\]|.){0,12}") {
            for name in [bytes, text.clone().into_bytes()] {
                prop_assert!(readings(readable(&printable(&name)).as_bytes()).contains(&name));
                prop_assert_eq!(name_of(&printable(&name)), name);
            }
            prop_assert!(name_of(&text).len() <= text.len());
        }
    }
}
