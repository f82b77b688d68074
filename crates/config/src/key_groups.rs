//! The syntax of the option `key-groups`, which names groups of keys by prefix or database. It must never know the keyspace.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

use crate::user_limits::unescape;

/// The name of the option.
pub const OPTION: &str = "key-groups";

const KEEP: &str = "keep";
const EVICT: &str = "evict";
/// Eviction compares each sample with the rules, so their number is bounded.
const GROUPS_MAX: usize = 32;
const RULES_MAX: usize = 64;
const FORM: &str = "write a group's name and then its keys, as in: jobs prefix=bull: db=0 keep";

/// The keys that have one of the prefixes and are in one of the databases. An empty set stands for any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Group {
    prefixes: BTreeSet<Vec<u8>>,
    databases: BTreeSet<u8>,
    keeps: bool,
    /// Its strings can be evicted even without a TTL.
    evicts: bool,
}

impl Group {
    fn apply(&mut self, word: &str) -> Result<(), String> {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        match name.to_ascii_lowercase().as_str() {
            KEEP if name == word => self.keeps = true,
            EVICT if name == word => self.evicts = true,
            "prefix" if value.is_empty() => return Err("prefix= needs at least one byte".into()),
            "prefix" if value.contains(['*', '"', '\'']) => {
                return Err("a prefix is not a pattern and takes no quotes. Leave them out, or write such a byte as %XX".into());
            }
            "prefix" => {
                self.prefixes.insert(unescape(value).ok_or("write a % in a prefix as %25")?);
            }
            "db" => {
                let db = value.parse().map_err(|_| "db= needs a number from 0 to 255")?;
                self.databases.insert(db);
            }
            _ => {
                let word = word.escape_debug();
                return Err(format!(
                    "'{word}' is not a rule; use prefix=TEXT, db=N, keep or evict"
                ));
            }
        }
        Ok(())
    }

    fn selections(&self) -> impl Iterator<Item = (&[u8], Option<u8>)> {
        let any_prefix = self.prefixes.is_empty().then_some(b"".as_slice());
        self.prefixes.iter().map(Vec::as_slice).chain(any_prefix).flat_map(|prefix| {
            let any_db = self.databases.is_empty().then_some(None);
            self.databases.iter().copied().map(Some).chain(any_db).map(move |db| (prefix, db))
        })
    }
}

/// The value of the option.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyGroups(BTreeMap<String, Group>);

impl KeyGroups {
    /// Reads a text such as `jobs prefix=bull: keep sessions db=2 keep`.
    ///
    /// # Errors
    /// For a bad word, a group that selects nothing or the same as another, and too many rules.
    pub fn parse(text: &str) -> Result<KeyGroups, String> {
        KeyGroups::default().extended(&text.split_ascii_whitespace().collect::<Vec<_>>())
    }

    /// The same groups and one more. For a known name, `rules` may only add prefixes.
    ///
    /// # Errors
    /// Those of [`KeyGroups::parse`], or the rules hold the name of a further group.
    pub fn with(mut self, name: &str, rules: &[&str]) -> Result<KeyGroups, String> {
        check_name(name)?;
        let mut group = Group::default();
        rules.iter().try_for_each(|word| group.apply(word))?;
        self.add(name, group).map(|()| self)
    }

    /// Removes a group, and returns whether there was one with this name.
    pub fn remove(&mut self, name: &str) -> bool {
        self.0.remove(name).is_some()
    }

    /// Adds the groups of one line. A line without words removes all groups.
    pub(super) fn extended(mut self, words: &[&str]) -> Result<KeyGroups, String> {
        let words: Vec<&str> = words.iter().copied().filter(|word| !word.is_empty()).collect();
        if words.is_empty() {
            return Ok(KeyGroups::default());
        }
        let mut rest = words.as_slice();
        while let [name, after @ ..] = rest {
            let mut count = after.iter().take_while(|word| is_rule(word)).count();
            // `evict` ends a group. Before a rule it is the name of the next group, as it was in earlier releases.
            if after.get(count).is_some_and(|word| word.eq_ignore_ascii_case(EVICT))
                && !after.get(count + 1).is_some_and(|word| is_rule(word))
            {
                count += 1;
            }
            let (rules, following) = after.split_at(count);
            (self, rest) = (self.with(name, rules)?, following);
        }
        Ok(self)
    }

    fn add(&mut self, name: &str, mut group: Group) -> Result<(), String> {
        if group.prefixes.is_empty() && group.databases.is_empty() {
            return Err(format!("the group '{name}' has neither prefix= nor db=; {FORM}"));
        }
        if group.keeps && group.evicts {
            return Err(format!("the group '{name}' cannot have both keep and evict"));
        }
        if let Some(known) = self.0.remove(name) {
            let form =
                |it: &Group| (it.keeps, it.evicts, it.prefixes.is_empty(), it.databases.clone());
            if form(&known) != form(&group) {
                return Err(format!(
                    "the group '{name}' is defined twice, and a repeat may only add prefixes"
                ));
            }
            group.prefixes.extend(known.prefixes);
        }
        let room = RULES_MAX.saturating_sub(self.evict_rules().len());
        if self.0.len() == GROUPS_MAX || group.selections().nth(room).is_some() {
            return Err(format!(
                "at most {GROUPS_MAX} groups and {RULES_MAX} pairs of prefix and database are allowed"
            ));
        }
        for (other, known) in &self.0 {
            if known.selections().any(|theirs| group.selections().any(|ours| ours == theirs)) {
                return Err(format!("the groups '{other}' and '{name}' select the same keys"));
            }
        }
        self.0.insert(name.to_owned(), group);
        Ok(())
    }

    /// Each prefix with its database, if it has one, and whether its keys are kept. Groups with `evict` are left out, because `keep`
    /// wins over them.
    pub fn rules(&self) -> Vec<(&[u8], Option<u8>, bool)> {
        let groups = self.0.values().filter(|group| !group.evicts);
        groups.flat_map(|it| it.selections().map(|(prefix, db)| (prefix, db, it.keeps))).collect()
    }

    /// The prefixes and databases of all groups, and whether their strings can be evicted without a TTL.
    pub fn evict_rules(&self) -> Vec<(&[u8], Option<u8>, bool)> {
        let groups = self.0.values();
        groups.flat_map(|it| it.selections().map(|(prefix, db)| (prefix, db, it.evicts))).collect()
    }

    /// Whether a group has this name.
    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// One line of a configuration file for each group, without the option's name.
    pub(super) fn lines(&self) -> Vec<String> {
        let line = |(name, group): (&String, &Group)| {
            let mut words = vec![name.clone()];
            words.extend(group.prefixes.iter().map(|it| format!("prefix={}", escape(it))));
            words.extend(group.databases.iter().map(|db| format!("db={db}")));
            words.extend(group.keeps.then(|| KEEP.to_owned()));
            words.extend(group.evicts.then(|| EVICT.to_owned()));
            words.join(" ")
        };
        self.0.iter().map(line).collect()
    }
}

impl fmt::Display for KeyGroups {
    /// The value of the option, as [`KeyGroups::parse`] reads it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.lines().join(" "))
    }
}

fn is_rule(word: &str) -> bool {
    word.contains('=') || word.eq_ignore_ascii_case(KEEP)
}

fn check_name(name: &str) -> Result<(), String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    match name.is_empty() || is_rule(name) || !name.bytes().all(is_plain) {
        true => Err(format!("'{}' is not a name; {FORM}", name.escape_debug())),
        false => Ok(()),
    }
}

/// A prefix as it is written after `prefix=`.
pub fn escape(prefix: &[u8]) -> String {
    const ESCAPED: &AsciiSet =
        &CONTROLS.add(b' ').add(b'%').add(b'*').add(b'"').add(b'\'').add(b'\\');
    percent_encode(prefix, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;

    use super::*;
    use crate::RawConfig;

    #[test]
    fn evict_ends_a_group_and_may_still_be_the_name_of_one() {
        for (text, evicting) in [
            ("a db=1 evict", [true].as_slice()),
            ("a db=1 evict b db=2 keep", &[true, false]),
            ("a db=1 keep evict db=2", &[false, false]),
            ("a db=1 evict evict db=2 evict", &[true, true]),
        ] {
            let groups = KeyGroups::parse(text).unwrap();
            let found: Vec<bool> = groups.evict_rules().iter().map(|rule| rule.2).collect();
            assert_eq!((found.as_slice(), groups.to_string().as_str()), (evicting, text));
        }
        assert!(KeyGroups::parse("a db=1 keep evict").unwrap_err().contains("both"));
    }

    #[test]
    fn any_prefix_survives_the_option_and_a_file() {
        let mut rng = Rng::new(78);
        for _ in 0..100 {
            let prefix = rng.next_u64().to_le_bytes();
            let text = format!("a prefix={} keep b db=2", escape(&prefix));
            let groups = KeyGroups::parse(&text).unwrap();
            assert_eq!(groups.rules(), [(&prefix[..], None, true), (&[][..], Some(2), false)]);
            assert_eq!(groups.to_string(), text);
            let file = format!("key-groups {}", groups.lines().join("\nkey-groups "));
            let config = RawConfig::from_text("test", file.as_bytes()).unwrap().parse().unwrap();
            assert_eq!(config.key_groups, groups);
        }
    }
}
