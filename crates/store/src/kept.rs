//! The rules by which keys are exempt from eviction. They go by a key's name and database, so a record stores nothing for them.

use std::cmp::Reverse;

/// The rules of `key-groups`, of which at least one keeps keys.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Kept {
    /// The first rule that matches decides.
    rules: Vec<Rule>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Rule {
    prefix: Vec<u8>,
    db: Option<u8>,
    keeps: bool,
}

impl Kept {
    /// Takes rules of a prefix, a database and whether they keep. The longest prefix wins, and then a rule with a database.
    /// `None` if no rule keeps anything.
    pub fn new(rules: Vec<(&[u8], Option<u8>, bool)>) -> Option<Kept> {
        let rules = rules.into_iter();
        let mut rules: Vec<Rule> =
            rules.map(|(prefix, db, keeps)| Rule { prefix: prefix.to_vec(), db, keeps }).collect();
        rules.sort_unstable_by_key(|rule| Reverse((rule.prefix.len(), rule.db)));
        rules.iter().any(|rule| rule.keeps).then_some(Kept { rules })
    }

    fn rules_in(&self, db: u8) -> impl Iterator<Item = &Rule> {
        self.rules.iter().filter(move |rule| rule.db.is_none_or(|own| own == db))
    }

    /// Whether a key must never be evicted.
    pub fn has(&self, db: u8, key: &[u8]) -> bool {
        self.rules_in(db).find(|rule| key.starts_with(&rule.prefix)).is_some_and(|rule| rule.keeps)
    }

    /// Whether a database can have kept keys.
    pub(crate) fn has_some_of(&self, db: u8) -> bool {
        self.rules_in(db).any(|rule| rule.keeps)
    }

    /// Whether a database can have no other keys.
    pub(crate) fn has_all_of(&self, db: u8) -> bool {
        self.rules_in(db).take_while(|rule| rule.keeps).any(|rule| rule.prefix.is_empty())
    }
}
