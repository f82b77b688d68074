//! The rules by which keys are exempt from eviction. They go by a key's name and database, so a record stores nothing for them.

mod filter;
pub mod known;

use std::cmp::Reverse;

use larder_base::key_rule::{Effect, KeyRule};

use self::filter::Filter;

/// The rules of `key-groups` and the built-in ones, of which at least one keeps keys.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Kept {
    /// The first rule that matches decides. If it does not keep the key, `known` may.
    own: Vec<Rule>,
    /// The same for the built-in rules, and the user's rules that overrule one of them.
    known: Vec<Rule>,
    shares: Vec<Share>,
    filter: Filter,
}

/// A group whose keys with a TTL are kept only up to a share of the memory.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Share {
    /// The group's name.
    pub group: String,
    /// The share.
    pub percent: u8,
}

/// How a key is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Keeping {
    /// It is never evicted.
    Always,
    /// It belongs to the group at this position of [`Kept::shares`].
    InShare(usize),
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Rule {
    prefix: Vec<u8>,
    is_anywhere: bool,
    db: Option<u8>,
    keeping: Option<Keeping>,
}

impl Rule {
    /// Orders rules so that the longest prefix wins, then one at the start of the name, and then a rule with a database.
    fn ranked(rules: &[KeyRule<'_>], shares: &mut Vec<Share>) -> Vec<Rule> {
        let mut rules: Vec<Rule> = rules.iter().map(|rule| Rule::new(rule, shares)).collect();
        rules.sort_by_key(|it| Reverse((it.prefix.len(), !it.is_anywhere, it.db)));
        rules
    }

    fn new(rule: &KeyRule<'_>, shares: &mut Vec<Share>) -> Rule {
        let keeping = match rule.effect {
            Effect::None | Effect::Evict => None,
            Effect::Keep => Some(Keeping::Always),
            Effect::KeepShare { group, percent } => {
                let position = shares.iter().position(|share| share.group == group);
                Some(Keeping::InShare(position.unwrap_or_else(|| {
                    shares.push(Share { group: group.to_owned(), percent });
                    shares.len() - 1
                })))
            }
        };
        Rule { prefix: rule.prefix.to_vec(), is_anywhere: rule.is_anywhere, db: rule.db, keeping }
    }

    fn is_in(&self, db: u8) -> bool {
        self.db.is_none_or(|own| own == db)
    }
}

/// Whether a name has a prefix, or has it anywhere.
fn selects(prefix: &[u8], is_anywhere: bool, key: &[u8]) -> bool {
    match prefix.first().filter(|_| is_anywhere) {
        Some(first) => {
            key.windows(prefix.len()).any(|it| it.first() == Some(first) && it == prefix)
        }
        None => key.starts_with(prefix),
    }
}

impl Kept {
    /// Takes the rules of `key-groups`. `with_known` adds the built-in ones below them. `None` if no rule keeps anything.
    pub fn new(rules: &[KeyRule<'_>], with_known: bool) -> Option<Kept> {
        // `keep` wins over `evict`.
        let own: Vec<_> = rules.iter().filter(|it| it.effect != Effect::Evict).copied().collect();
        // A group such as `db=2 evict` is not about the sessions in that database. Only one that names them releases them.
        let names_known = |rule: &&KeyRule<'_>| {
            !rule.keeps()
                && known::rules().any(|it| selects(it.prefix, it.is_anywhere, rule.prefix))
        };
        let mut known: Vec<KeyRule<'_>> = Vec::new();
        if with_known {
            let built_in: Vec<KeyRule<'_>> = known::rules().collect();
            known.extend(rules.iter().filter(names_known).chain(&built_in));
        }
        let keeping: Vec<_> = own.iter().chain(&known).copied().filter(KeyRule::keeps).collect();
        let mut shares = Vec::new();
        let own = Rule::ranked(&own, &mut shares);
        let mut known = Rule::ranked(&known, &mut shares);
        known.sort_by_key(|rule| rule.keeping.is_some());
        (!keeping.is_empty()).then(|| Kept { own, known, shares, filter: Filter::new(&keeping) })
    }

    /// Whether a key is kept, if only within its group's share.
    #[inline]
    pub fn has(&self, db: u8, key: &[u8]) -> bool {
        self.keeping(db, key).is_some()
    }

    /// How a key is kept, if it is.
    #[inline]
    pub fn keeping(&self, db: u8, key: &[u8]) -> Option<Keeping> {
        if self.filter.may_select(key) { self.search(db, key) } else { None }
    }

    #[inline(never)]
    fn search(&self, db: u8, key: &[u8]) -> Option<Keeping> {
        let first = |rules: &[Rule]| {
            let matches = |it: &&Rule| it.is_in(db) && selects(&it.prefix, it.is_anywhere, key);
            rules.iter().find(matches)?.keeping
        };
        first(&self.own).or_else(|| first(&self.known))
    }

    /// The groups that have a share.
    pub fn shares(&self) -> &[Share] {
        &self.shares
    }

    /// Whether a database can have kept keys.
    pub(crate) fn has_some_of(&self, db: u8) -> bool {
        !self.known.is_empty() || self.own.iter().any(|it| it.is_in(db) && it.keeping.is_some())
    }

    /// Whether a database can have no other keys.
    pub(crate) fn has_all_of(&self, db: u8) -> bool {
        let rules = self.own.iter().filter(|rule| rule.is_in(db));
        rules.take_while(|rule| rule.keeping.is_some()).any(|rule| rule.prefix.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_known_keys_are_kept_below_the_groups() {
        let rules = [
            KeyRule::new(b"", Some(2), Effect::Evict),
            KeyRule::new(b"sess:guest:", None, Effect::None),
            KeyRule::new(b"session:", None, Effect::Keep),
            KeyRule::new(
                b"login:",
                None,
                Effect::KeepShare { group: known::SESSIONS, percent: 30 },
            ),
        ];
        let kept = Kept::new(&rules, true).unwrap();
        let shared = Some(Keeping::InShare(0));
        for (key, expected) in [
            ("sess:a", shared),
            ("login:a", shared),
            ("shop:1:django.contrib.sessions.cacheabc", shared),
            ("shop:_session_id:2::abc", shared),
            ("session:a", Some(Keeping::Always)),
            ("arq:job:1", Some(Keeping::Always)),
            ("sess:guest:a", None),
            ("page:sess:a", None),
            ("", None),
        ] {
            assert_eq!(kept.keeping(2, key.as_bytes()), expected, "{key}");
        }
        assert_eq!(kept.shares(), [Share { group: known::SESSIONS.to_owned(), percent: 30 }]);
        assert!(!Kept::new(&rules, false).unwrap().has(0, b"sess:a"));
    }

    proptest! {
        #[test]
        fn the_filter_hides_no_selected_key(
            texts in prop::collection::vec(("[ab:]{1,9}", any::<bool>()), 1..4),
            around in ("[ab:]{0,12}", "[ab:]{0,3}"),
        ) {
            let rules = Vec::from_iter(texts.iter().map(|(text, is_anywhere)| KeyRule {
                is_anywhere: *is_anywhere,
                ..KeyRule::new(text.as_bytes(), None, Effect::Keep)
            }));
            let key = format!("{}{}{}", around.0, texts[0].0, around.1);
            let is_selected = |(text, is_anywhere): &(String, bool)| match is_anywhere {
                true => key.contains(text),
                false => key.starts_with(text),
            };
            let kept = Kept::new(&rules, false).unwrap();
            prop_assert_eq!(kept.has(0, key.as_bytes()), texts.iter().any(is_selected));
        }
    }
}
