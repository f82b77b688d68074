//! The syntax of a user's limits, and of the option `user-limits`, which lists them for all users. Limits are not ACL rules,
//! so that Redis can read the ACL files. This module must never know connections or the clock.

use std::collections::BTreeMap;
use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// The name of the option.
pub const OPTION: &str = "user-limits";

const MAX_CONNECTIONS: &str = "max-connections";
const MAX_RATE: &str = "max-rate";

/// What one user may take of one node. 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UserLimits {
    /// Connections that are logged in as the user.
    pub max_connections: u32,
    /// Requests a second, over all those connections.
    pub max_rate: u32,
}

impl UserLimits {
    /// Whether a word among ACL rules is meant as a limit. No ACL rule begins like one.
    pub fn is_word(word: &[u8]) -> bool {
        word.get(..4).is_some_and(|start| start.eq_ignore_ascii_case(b"max-"))
    }

    /// Reads a text such as `max-connections=10 max-rate=1000`.
    ///
    /// # Errors
    /// As [`UserLimits::apply`], for the first bad word.
    pub fn parse(text: &str) -> Result<UserLimits, String> {
        let mut limits = UserLimits::default();
        text.split_ascii_whitespace().try_for_each(|word| limits.apply(word))?;
        Ok(limits)
    }

    /// Sets the limit that a word names, and keeps the other.
    ///
    /// # Errors
    /// If the word names no limit, or its value is not a whole number.
    pub fn apply(&mut self, word: &str) -> Result<(), String> {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        let (name, limit) = match name.to_ascii_lowercase().as_str() {
            MAX_CONNECTIONS => (MAX_CONNECTIONS, &mut self.max_connections),
            MAX_RATE => (MAX_RATE, &mut self.max_rate),
            _ => {
                let name = name.escape_debug();
                return Err(format!(
                    "'{name}' is not a limit; use {MAX_CONNECTIONS}=N or {MAX_RATE}=N"
                ));
            }
        };
        let number = value.parse().ok().filter(|_| !value.starts_with('+'));
        *limit = number.ok_or_else(|| {
            format!(
                "{name} needs a whole number up to {}, as in {name}=100; 0 removes the limit",
                u32::MAX
            )
        })?;
        Ok(())
    }

    /// Whether neither limit is set.
    pub fn is_none(self) -> bool {
        self == UserLimits::default()
    }
}

impl fmt::Display for UserLimits {
    /// The limits that are set, as [`UserLimits::parse`] reads them.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = [(MAX_CONNECTIONS, self.max_connections), (MAX_RATE, self.max_rate)];
        let set = all.iter().filter(|(_, limit)| *limit > 0);
        let words: Vec<String> = set.map(|(name, limit)| format!("{name}={limit}")).collect();
        f.write_str(&words.join(" "))
    }
}

/// The limits of all users that have some: the value of the option.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LimitsByUser(BTreeMap<Vec<u8>, UserLimits>);

impl LimitsByUser {
    /// Reads a text such as `alice max-connections=10 max-rate=1000 bob max-rate=5`.
    ///
    /// # Errors
    /// For a bad limit, a limit without a user, or a user without a limit.
    pub fn parse(text: &str) -> Result<LimitsByUser, String> {
        LimitsByUser::default().extended(&text.split_ascii_whitespace().collect::<Vec<_>>())
    }

    /// Adds the words of one line. A line without words removes all limits, as an empty `save` removes all save points.
    pub(super) fn extended(mut self, words: &[&str]) -> Result<LimitsByUser, String> {
        const FORM: &str = "write a user's name and then its limits, as in: alice max-connections=10 max-rate=1000";
        let words: Vec<&str> = words.iter().copied().filter(|word| !word.is_empty()).collect();
        if words.is_empty() {
            return Ok(LimitsByUser::default());
        }
        for group in words.chunk_by(|_, next| next.contains('=')) {
            let [name, limit_words @ ..] = group else { continue };
            if name.contains('=') || limit_words.is_empty() {
                return Err(FORM.to_owned());
            }
            let name = unescape(name).ok_or("a % in a user's name must be written as %25")?;
            let mut limits = self.get(&name);
            limit_words.iter().try_for_each(|word| limits.apply(word))?;
            self.set(&name, limits);
        }
        Ok(self)
    }

    /// The limits of a user.
    pub fn get(&self, name: &[u8]) -> UserLimits {
        self.0.get(name).copied().unwrap_or_default()
    }

    /// Replaces the limits of a user. Without any limit, the user leaves the list.
    pub fn set(&mut self, name: &[u8], limits: UserLimits) {
        if limits.is_none() || name.is_empty() {
            self.0.remove(name);
        } else {
            self.0.insert(name.to_vec(), limits);
        }
    }

    /// The users that have limits, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], UserLimits)> {
        self.0.iter().map(|(name, limits)| (name.as_slice(), *limits))
    }

    /// One line of a configuration file for each user, without the option's name.
    pub(super) fn lines(&self) -> Vec<String> {
        self.iter().map(|(name, limits)| format!("{} {limits}", escape(name))).collect()
    }
}

impl fmt::Display for LimitsByUser {
    /// The value of the option, as [`LimitsByUser::parse`] reads it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.lines().join(" "))
    }
}

/// A user's name as one plain word. Every byte that has a meaning in this option, a configuration file or INFO becomes `%XX`.
pub fn escape(name: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'_')
        .remove(b'.')
        .remove(b'@')
        .remove(b'/')
        .remove(b'+');
    percent_encode(name, ESCAPED).to_string()
}

/// `None` unless each `%` begins an escape, which makes the word two bytes shorter.
pub(crate) fn unescape(word: &str) -> Option<Vec<u8>> {
    let name: Vec<u8> = percent_decode_str(word).collect();
    (name.len() + 2 * word.matches('%').count() == word.len()).then_some(name)
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;

    use super::*;
    use crate::{Config, RawConfig};

    fn of_file(text: &str) -> Config {
        RawConfig::from_text("test", text.as_bytes()).unwrap().parse().unwrap()
    }

    #[test]
    fn limits_are_read_in_any_order_and_written_in_one() {
        let limits = UserLimits::parse(" MAX-RATE=1000  max-connections=10").unwrap();
        assert_eq!(limits, UserLimits { max_connections: 10, max_rate: 1000 });
        assert_eq!(limits.to_string(), "max-connections=10 max-rate=1000");
        assert!(UserLimits::parse("max-rate=5 max-rate=0").unwrap().is_none());
        for bad in ["max-rate", "max-rate=", "max-rate=-1", "max-rate=+1", "max-rate=4294967296"] {
            assert!(UserLimits::parse(bad).unwrap_err().contains("max-rate=100"), "{bad}");
        }
        assert!(UserLimits::parse("max-keys=1").unwrap_err().contains("use max-connections=N"));
        assert!(UserLimits::is_word(b"Max-keys=1") && !UserLimits::is_word(b">max-rate=1"));
    }

    #[test]
    fn lines_of_a_file_add_up_and_config_set_replaces_them() {
        let config = of_file(
            "user-limits b max-rate=5\nuser-limits a max-rate=1\nuser-limits b max-connections=2",
        );
        assert_eq!(config.user_limits.to_string(), "a max-rate=1 b max-connections=2 max-rate=5");
        let (set, _) = config.set(&[(b"user-limits", b"c max-rate=3")]).unwrap();
        assert_eq!(set.get(&[b"user-limits"])[0].1, "c max-rate=3");
        let removed = set.with_user_limits(b"c", UserLimits::default());
        assert_eq!(removed, Config::default());
        for bad in ["a", "max-rate=1", "a max-rate 1", "a b max-rate=1", "a% max-rate=1"] {
            assert!(config.set(&[(b"user-limits", bad.as_bytes())]).is_err(), "{bad}");
        }
    }

    #[test]
    fn any_name_survives_the_option_and_a_file() {
        let mut rng = Rng::new(47);
        for _ in 0..100 {
            let mut all = LimitsByUser::default();
            for _ in 0..3 {
                let [length, connections, rate, name @ ..] = rng.next_u64().to_le_bytes();
                let limits =
                    UserLimits { max_connections: u32::from(connections), max_rate: rate.into() };
                all.set(&name[..=usize::from(length) % name.len()], limits);
            }
            assert_eq!(LimitsByUser::parse(&all.to_string()).as_ref(), Ok(&all));
            let lines = all.lines().into_iter().map(|line| format!("user-limits {line}\n"));
            assert_eq!(of_file(&lines.collect::<String>()).user_limits, all);
        }
    }
}
