//! The query of a URL, and the escapes with which the page writes names that are not plain text.

use percent_encoding::percent_decode_str;

/// The value of a parameter, if it is there and is UTF-8.
#[must_use]
pub fn parameter(query: &str, name: &str) -> Option<String> {
    let value = query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    percent_decode_str(&value.replace('+', " ")).decode_utf8().ok().map(String::from)
}

/// The bytes that `larder_admin::keys::printable` has turned into this name.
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
    use larder_admin::keys::printable;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parameters_are_found_by_their_whole_name() {
        let query = "dbs=1&db=2&name=a+b%2B%26&bad=%ff";
        assert_eq!(parameter(query, "db").as_deref(), Some("2"));
        assert_eq!(parameter(query, "name").as_deref(), Some("a b+&"));
        assert_eq!([parameter(query, "bad"), parameter(query, "d")], [None, None]);
    }

    #[test]
    fn a_pattern_keeps_the_escapes_of_globs() {
        assert_eq!(pattern_of(r"a\*\\\n\xff*"), b"a\\*\\\\\n\xff*");
    }

    proptest! {
        #[test]
        fn every_name_survives_the_page(bytes in any::<Vec<u8>>(), text in r"(\\[xun0{}\\]|.){0,12}") {
            for name in [bytes, text.clone().into_bytes()] {
                prop_assert_eq!(name_of(&printable(&name)), name);
            }
            prop_assert!(name_of(&text).len() <= text.len());
        }
    }
}
