//! The syntax of the option `key-groups`, which names groups of keys by prefix or database. It must never know the keyspace.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use larder_base::key_rule::{Effect, KeyRule};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

use crate::user_limits::unescape;

/// The name of the option.
pub const OPTION: &str = "key-groups";

/// The option that keeps the known sessions and jobs under `volatile-adaptive`.
pub const KNOWN_OPTION: &str = "keep-sessions-and-jobs";
/// The option that lets a volatile policy evict memcached items without an expiry.
pub const ITEMS_OPTION: &str = "memcached-evict-items";

const KEEP: &str = "keep";
const EVICT: &str = "evict";
/// Eviction compares each sample with the rules, so their number is bounded.
const GROUPS_MAX: usize = 32;
const RULES_MAX: usize = 64;
const FORM: &str = "write a group's name and then its keys, as in: jobs prefix=bull: db=0 keep";

/// The keys that have one of the prefixes and are in one of the databases. An empty set stands for any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Group {
    /// Each with whether it may stand anywhere in a name.
    prefixes: BTreeSet<(Vec<u8>, bool)>,
    databases: BTreeSet<u8>,
    keeps: bool,
    /// The percentage of the memory up to which it keeps keys with a TTL.
    share: Option<u8>,
    /// Its strings can be evicted even without a TTL.
    evicts: bool,
}

impl Group {
    fn apply(&mut self, word: &str) -> Result<(), String> {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        match name.to_ascii_lowercase().as_str() {
            KEEP if name == word => self.keeps = true,
            EVICT if name == word => self.evicts = true,
            KEEP => {
                let percent = value.strip_suffix('%').and_then(|number| number.parse().ok());
                let percent = percent.filter(|percent| (1..100).contains(percent));
                self.share = Some(percent.ok_or("keep= needs a share from 1% to 99%")?);
                self.keeps = true;
            }
            "prefix" => {
                let text = value.strip_prefix('*').unwrap_or(value);
                if text.is_empty() {
                    return Err("prefix= needs at least one byte besides a leading *".into());
                }
                if text.contains(['*', '"', '\'']) {
                    return Err("a prefix is not a pattern and takes no quotes; only its first byte may be a *. Leave them out, or write such a byte as %XX".into());
                }
                let bytes = unescape(text).ok_or("write a % in a prefix as %25")?;
                self.prefixes.insert((bytes, text != value));
            }
            "db" => {
                let db = value.parse().map_err(|_| "db= needs a number from 0 to 255")?;
                self.databases.insert(db);
            }
            _ => {
                let word = word.escape_debug();
                return Err(format!(
                    "'{word}' is not a rule; use prefix=TEXT, db=N, keep, keep=N% or evict"
                ));
            }
        }
        Ok(())
    }

    /// One rule for each pair of prefix and database, without an effect.
    fn selections(&self) -> impl Iterator<Item = KeyRule<'_>> {
        let any_prefix = self.prefixes.is_empty().then_some((b"".as_slice(), false));
        let prefixes = self.prefixes.iter().map(|(text, anywhere)| (text.as_slice(), *anywhere));
        prefixes.chain(any_prefix).flat_map(|(prefix, is_anywhere)| {
            let any_db = self.databases.is_empty().then_some(None);
            let databases = self.databases.iter().copied().map(Some).chain(any_db);
            databases.map(move |db| KeyRule { prefix, is_anywhere, db, effect: Effect::None })
        })
    }

    fn effect<'a>(&self, name: &'a str) -> Effect<'a> {
        match self.share {
            Some(percent) => Effect::KeepShare { group: name, percent },
            None if self.keeps => Effect::Keep,
            None if self.evicts => Effect::Evict,
            None => Effect::None,
        }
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
        if let Some(mut known) = self.0.remove(name) {
            // The advice to add a prefix with `keep` must also work for a group that has a share.
            group.share = group.share.or(known.share).filter(|_| group.keeps);
            known.share = known.share.and(group.share);
            let form = |it: &Group| (it.effect(name), it.prefixes.is_empty(), it.databases.clone());
            if form(&known) != form(&group) {
                return Err(format!(
                    "the group '{name}' is defined twice, and a repeat may only add prefixes or change its share"
                ));
            }
            group.prefixes.extend(known.prefixes);
        }
        let room = RULES_MAX.saturating_sub(self.rules().len());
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

    /// One rule for each pair of prefix and database.
    pub fn rules(&self) -> Vec<KeyRule<'_>> {
        let rules = self.0.iter().flat_map(|(name, group)| {
            group.selections().map(|rule| KeyRule { effect: group.effect(name), ..rule })
        });
        rules.collect()
    }

    /// The names of the groups.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// These groups, and those of `others`, each of which replaces the group of its name.
    ///
    /// # Errors
    /// Two groups select the same keys, or there are too many rules.
    pub fn overlaid(mut self, others: &KeyGroups) -> Result<KeyGroups, String> {
        self.0.retain(|name, _| !others.has(name));
        others.0.iter().try_for_each(|(name, group)| self.add(name, group.clone()))?;
        Ok(self)
    }

    /// Whether a group has this name.
    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// One line of a configuration file for each group, without the option's name.
    pub(super) fn lines(&self) -> Vec<String> {
        let line = |(name, group): (&String, &Group)| {
            let mut words = vec![name.clone()];
            words
                .extend(group.prefixes.iter().map(|(text, anywhere)| prefix_word(text, *anywhere)));
            words.extend(group.databases.iter().map(|db| format!("db={db}")));
            let share = group.share.map(|percent| format!("={percent}%")).unwrap_or_default();
            words.extend(group.keeps.then(|| format!("{KEEP}{share}")));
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

/// The word of a rule that selects a prefix.
pub fn prefix_word(prefix: &[u8], is_anywhere: bool) -> String {
    format!("prefix={}{}", if is_anywhere { "*" } else { "" }, escape(prefix))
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
            let found: Vec<bool> =
                groups.rules().iter().map(|it| it.effect == Effect::Evict).collect();
            assert_eq!((found.as_slice(), groups.to_string().as_str()), (evicting, text));
        }
        assert!(KeyGroups::parse("a db=1 keep evict").unwrap_err().contains("both"));
    }

    #[test]
    fn a_share_and_a_leading_star_are_read_and_written() {
        let text = "web prefix=*:s prefix=%2Ax keep=30%";
        let groups = KeyGroups::parse(text).unwrap().with("web", &["prefix=y", "keep"]).unwrap();
        assert_eq!(groups.to_string(), "web prefix=%2Ax prefix=*:s prefix=y keep=30%");
        let effect = Effect::KeepShare { group: "web", percent: 30 };
        assert_eq!(
            groups.rules()[1],
            KeyRule { prefix: b":s", is_anywhere: true, db: None, effect }
        );
        for wrong in
            ["keep=0%", "keep=100%", "keep=30", "keep=", "prefix=*", "prefix=**a", "prefix=a*"]
        {
            assert!(KeyGroups::parse(&format!("web db=1 {wrong}")).is_err(), "{wrong}");
        }
    }

    #[test]
    fn any_prefix_survives_the_option_and_a_file() {
        let mut rng = Rng::new(78);
        for _ in 0..100 {
            let prefix = rng.next_u64().to_le_bytes();
            let text = format!("a prefix={} keep b db=2", escape(&prefix));
            let groups = KeyGroups::parse(&text).unwrap();
            let kept = KeyRule::new(&prefix, None, Effect::Keep);
            assert_eq!(groups.rules(), [kept, KeyRule::new(b"", Some(2), Effect::None)]);
            assert_eq!(groups.to_string(), text);
            let file = format!("key-groups {}", groups.lines().join("\nkey-groups "));
            let config = RawConfig::from_text("test", file.as_bytes()).unwrap().parse().unwrap();
            assert_eq!(config.key_groups, groups);
        }
    }
}
