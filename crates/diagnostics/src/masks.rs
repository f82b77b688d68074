//! The form of a masked key name, such as `session:(hidden 9f86d081884c7d65)`, and the prefixes that it may show. It must never know
//! users, or the key of the digests.

use std::collections::{HashMap, HashSet};

use larder_admin::keys::plain_prefixes;

/// A prefix is shown only if so many keys of a sample have it.
const SAMPLED_MIN: usize = 16;
/// A later segment can be the name or the token of one user, so it needs more keys than a user is likely to have.
const KEYS_MIN: usize = 1000;
/// A place in the names that has more different segments holds data, such as the names of users, however many keys one of them has.
const SIBLINGS_MAX: usize = 32;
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
    /// Finds them in a sample of different keys, which was drawn from `population` keys.
    #[must_use]
    pub fn of(names: &[&[u8]], population: usize) -> SharedPrefixes {
        let mut counts: HashMap<(&[u8], &[u8]), usize> = HashMap::new();
        let mut children: HashMap<&[u8], HashSet<&[u8]>> = HashMap::new();
        for name in names {
            let mut parent: &[u8] = &[];
            for prefix in plain_prefixes(name) {
                *counts.entry((parent, prefix)).or_default() += 1;
                children.entry(std::mem::replace(&mut parent, prefix)).or_default().insert(prefix);
            }
            children.entry(parent).or_default().insert(name);
        }
        // A parent sorts before its children.
        let mut candidates = Vec::from_iter(counts.into_iter().filter(|it| it.1 >= SAMPLED_MIN));
        candidates.sort_unstable();
        let mut shared = HashSet::new();
        for ((parent, prefix), count) in candidates {
            let is_large = count.saturating_mul(population) >= KEYS_MIN.saturating_mul(names.len());
            let is_word = children.get(parent).is_some_and(|all| all.len() <= SIBLINGS_MAX);
            let is_first = parent.iter().all(u8::is_ascii_punctuation);
            let is_safe = if is_first { is_word || is_large } else { is_word && is_large };
            if is_safe && (parent.is_empty() || shared.contains(parent)) {
                shared.insert(prefix.to_vec());
            }
        }
        SharedPrefixes(shared)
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

    /// Each name stands for `weight` keys.
    fn shared(names: &[String], weight: usize) -> SharedPrefixes {
        let names: Vec<&[u8]> = names.iter().map(String::as_bytes).collect();
        SharedPrefixes::of(&names, names.len() * weight)
    }

    #[test]
    fn the_name_of_a_user_with_many_keys_stays_hidden() {
        let letters = |number: u8| [b'g' + number / 10, b'g' + number % 10].map(char::from);
        for (start, wanted) in [("cart:", "cart:"), ("/reset/", "/reset/")] {
            let own = |count| (0..count).map(|at| format!("{start}carol:items:{at}"));
            let others = (0..40).map(|at| format!("{start}{}:1", String::from_iter(letters(at))));
            for names in [Vec::from_iter(own(900)), own(3000).chain(others).collect()] {
                let name = format!("{start}carol:items:1");
                assert_eq!(shared(&names, 1).longest_of(name.as_bytes()), wanted.as_bytes());
            }
        }
        let carts = (0..40).flat_map(|user| {
            (0..20).map(move |at| format!("{}:cart:{at}", String::from_iter(letters(user))))
        });
        assert_eq!(shared(&Vec::from_iter(carts), 1).longest_of(b"gg:cart:1"), b"");
    }

    #[test]
    fn only_a_prefix_of_many_keys_is_shown_and_never_an_id() {
        let session = "session:0b6f3c1e-beef-4ace-face-1c2d3e4f5a6b:";
        let mut names = vec!["reset:alice:token".to_owned()];
        for number in 0..50 {
            names.extend([format!("{session}{number}"), format!("app:user:{number}")]);
        }
        let shared = shared(&names, 100);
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
