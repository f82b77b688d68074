//! The form of a masked key name, such as `session:(hidden 9f86d081884c7d65)`, and the prefixes that it may show. It must never know
//! users, or the key of the digests.

use std::collections::{HashMap, HashSet};

use larder_admin::keys::plain_prefixes;

/// A prefix is shown if so many keys of a sample have it.
const SHARED_BY_MIN: usize = 16;
const OPENING: &str = "(hidden ";
const DIGITS: usize = 16;

/// A masked name.
#[must_use]
pub fn mask(prefix: &[u8], digest: u64) -> Vec<u8> {
    [prefix, format!("{OPENING}{digest:016x})").as_bytes()].concat()
}

/// The prefix and the digits of a masked name; `None` for any other name.
#[must_use]
pub fn parts(name: &[u8]) -> Option<(&[u8], &[u8])> {
    let (rest, digits) = name.strip_suffix(b")")?.split_last_chunk::<DIGITS>()?;
    let prefix = rest.strip_suffix(OPENING.as_bytes())?;
    digits.iter().all(u8::is_ascii_hexdigit).then_some((prefix, digits))
}

/// The prefixes that many keys share. None contains what looks like an ID, because one session can have many keys.
pub struct SharedPrefixes(HashSet<Vec<u8>>);

impl SharedPrefixes {
    /// Finds them among the names of different keys.
    pub fn of<'n>(names: impl Iterator<Item = &'n [u8]>) -> SharedPrefixes {
        let mut counts: HashMap<&[u8], usize> = HashMap::new();
        for prefix in names.flat_map(plain_prefixes) {
            *counts.entry(prefix).or_default() += 1;
        }
        let shared = counts.into_iter().filter(|(_, count)| *count >= SHARED_BY_MIN);
        SharedPrefixes(shared.map(|(prefix, _)| prefix.to_vec()).collect())
    }

    /// The longest of them that begins a name and is not all of it. It may be empty.
    #[must_use]
    pub fn longest_of<'n>(&self, name: &'n [u8]) -> &'n [u8] {
        let mut prefixes = (1..name.len()).rev().filter_map(|end| name.get(..end));
        let ends_segment = |prefix: &[u8]| prefix.last().is_some_and(u8::is_ascii_punctuation);
        prefixes.find(|prefix| ends_segment(prefix) && self.0.contains(*prefix)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_prefix_of_many_keys_is_shown_and_never_an_id() {
        let session = "session:0b6f3c1e-beef-4ace-face-1c2d3e4f5a6b:";
        let mut names = vec!["reset:alice:token".to_owned()];
        for number in 0..50 {
            names.extend([format!("{session}{number}"), format!("app:user:{number}")]);
        }
        let shared = SharedPrefixes::of(names.iter().map(String::as_bytes));
        for (name, prefix) in [
            (&*format!("{session}1"), "session:"),
            ("app:user:7", "app:user:"),
            ("app:secret:7", "app:"),
            ("app:", ""),
            ("reset:alice:token", ""),
        ] {
            assert_eq!(shared.longest_of(name.as_bytes()), prefix.as_bytes(), "{name}");
        }
        assert_eq!(parts(&mask(b"app:", 255)), Some((&b"app:"[..], &b"00000000000000ff"[..])));
        assert_eq!(parts(b"app:(hidden 1)"), None);
    }
}
