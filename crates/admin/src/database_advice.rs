//! The advice on databases whose keys are about to be spread over several shards, for `apply`, `restore` and `import`. It must never
//! change a node.
//!
//! Unsharding breaks nothing, so it is the usual advice. `forward-split-transactions` is proposed only for a cache, whose keys may be
//! evicted anyway. `forward-rename-across-slots` is never proposed, because a RENAME is what a lock or a queue relies on.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use larder_base::DatabaseSet;
use larder_remote::{Connection, Error};

use crate::Address;
use crate::eviction_rules::{EvictionRules, Key, ValueKind};
use crate::info::{Evicts, Info};
use crate::operation::Failure;
use crate::replies::{items, text};

/// The option that allows transactions across slots.
pub const SPLIT_OPTION: &str = "forward-split-transactions";
/// What a further shard breaks.
pub const CROSS_SLOT_WARNING: &str = "With more than one shard, transactions, scripts and atomic commands such as RENAME get CROSSSLOT in a \
    sharded database if their keys are in several slots, also on the forwarding port. Programs that need them, such as job queues, \
    need an unsharded database (`larder cluster database unshard`).";

/// A database that cannot be read within this time is taken to hold keys that must stay.
const SCAN_TIME: Duration = Duration::from_secs(20);

/// What a database holds besides keys that may be evicted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holdings {
    /// It has keys that are never evicted.
    pub has_lasting: bool,
    /// A key group keeps some of them.
    pub has_kept: bool,
}

impl EvictionRules {
    /// Counts a key.
    pub fn add(&self, to: &mut Holdings, key: Key<'_>) {
        to.has_kept |= self.keeps(key.db, key.name);
        to.has_lasting |= !self.may_evict(key);
    }

    /// Reads the selected keys of a node's database `from`, and judges them as keys of database `db`. The connection must have
    /// database 0 selected, and keeps it.
    ///
    /// # Errors
    /// The connection fails.
    pub fn scan(
        &self,
        node: &mut Connection,
        (from, db): (u64, u8),
        is_selected: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Holdings, Error> {
        let mut read = || {
            let info = Info::parse(&node.text(&["INFO", "keyspace"])?);
            let count = |name| info.part(&format!("db{from}"), name);
            let all_have_ttl = count("keys").is_some() && count("keys") == count("expires");
            if from != 0 {
                node.call(&["SELECT", &from.to_string()])?;
            }
            let found = self.scan_selected(node, db, all_have_ttl, is_selected);
            if from != 0 {
                node.call(&["SELECT", "0"])?;
            }
            found
        };
        let unknown = Holdings { has_lasting: true, has_kept: self.kept.is_some() };
        match read() {
            Err(error) if error.reply().is_some() => Ok(unknown),
            found => Ok(found?.unwrap_or(unknown)),
        }
    }

    /// `None` if the time was too short.
    fn scan_selected(
        &self,
        node: &mut Connection,
        db: u8,
        all_have_ttl: bool,
        is_selected: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Option<Holdings>, Error> {
        let (begun, mut cursor, mut found) = (Instant::now(), "0".to_owned(), Holdings::default());
        let mut is_empty = true;
        while begun.elapsed() < SCAN_TIME {
            let page = node.call(&["SCAN", &cursor, "COUNT", "1000"])?;
            let [next, names] = items(&page) else { return Ok(None) };
            let names = items(names).iter().filter_map(|name| name.as_bytes());
            let names: Vec<&[u8]> = names.filter(|name| is_selected(name)).collect();
            is_empty &= names.is_empty();
            if self.evicts == Evicts::KeysWithTtl && !all_have_ttl && !found.has_lasting {
                let ask = |name: &_| [vec![&b"PTTL"[..], *name], vec![b"TYPE", *name]];
                let answers = node.pipeline(&names.iter().flat_map(ask).collect::<Vec<_>>())?;
                for (name, [ttl, kind]) in names.iter().zip(answers.as_chunks().0) {
                    let has_ttl = ttl.as_integer().is_some_and(|ttl| ttl != -1);
                    self.add(
                        &mut found,
                        Key { db, name, has_ttl, kind: ValueKind::of_type(text(kind)) },
                    );
                }
            } else {
                let key = |name| Key { db, name, has_ttl: true, kind: ValueKind::String };
                names.iter().for_each(|name| self.add(&mut found, key(name)));
            }
            text(next).clone_into(&mut cursor);
            if cursor == "0" || found.has_kept || (found.has_lasting && self.kept.is_none()) {
                // A healthy job queue is often empty.
                found.has_lasting |= is_empty && self.evicts != Evicts::AnyKey;
                return Ok(Some(found));
            }
        }
        Ok(None)
    }
}

/// The command that leaves these databases unsharded, in a paragraph of its own.
#[must_use]
pub fn unsharding(seed: &Address, databases: DatabaseSet) -> String {
    format!(
        "To keep such programs working, leave their databases unsharded, and then run this command again:\n\n    \
         larder cluster database unshard {seed} {}\n",
        databases.to_string().replace(',', " ")
    )
}

/// The advice for a database whose keys may all be evicted.
#[must_use]
pub fn splitting(seed: &Address, db: u8) -> String {
    format!(
        "All keys of database {db} may be evicted, so it can be spread if no script uses keys of several slots, as those of Django \
         Channels and of cache tags do. For transactions such as Django's set_many, run `larder cluster config set {seed} \
         {SPLIT_OPTION} yes`. Transactions across slots then lose their atomicity in every sharded database."
    )
}

/// The sentence for keys that come from one shard, and whose programs are unknown.
#[must_use]
pub fn spreading(databases: DatabaseSet, shards: usize) -> String {
    let noun = if databases.iter().count() == 1 { "database" } else { "databases" };
    format!(
        "The keys of {noun} {databases} were on one shard, and the target spreads them over {shards}. {CROSS_SLOT_WARNING}"
    )
}

/// Refuses to spread such keys. `seed` is the target's address, unless the target has no unsharded databases to offer.
#[must_use]
pub fn refusal(
    databases: &BTreeMap<u8, Holdings>,
    seed: Option<&Address>,
    lacking: Failure,
) -> Failure {
    let with = |has_lasting| -> DatabaseSet {
        databases
            .iter()
            .filter(|(_, it)| it.has_lasting == has_lasting)
            .map(|(db, _)| *db)
            .collect()
    };
    let (lasting, mut lines) = (with(true), Vec::new());
    if let Some(seed) = seed {
        lines.extend((!lasting.is_empty()).then(|| unsharding(seed, lasting)));
        lines.extend(with(false).iter().map(|db| splitting(seed, db)));
    }
    lines.push(lacking.advice().to_owned());
    lacking.advise(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_database_whose_keys_may_all_be_evicted_gets_the_option() {
        let groups = "web prefix=session: keep cache db=2 evict";
        for (policy, db, key, has_ttl, is_string, is_cache) in [
            ("volatile-lru", 0, "page", true, false, true),
            ("volatile-lru", 0, "page", false, true, false),
            ("volatile-lru", 2, "page", false, true, true),
            ("volatile-lru", 2, "jobs", false, false, false),
            ("allkeys-lru", 0, "jobs", false, false, true),
            ("allkeys-lru", 0, "session:1", true, true, false),
            ("noeviction", 0, "page", true, true, false),
        ] {
            let option = |name: &str| match name {
                "maxmemory-policy" => Some(policy.to_owned()),
                "key-groups" => Some(groups.to_owned()),
                _ => None,
            };
            let (rules, mut found) = (EvictionRules::of(option), Holdings::default());
            let kind = if is_string { ValueKind::String } else { ValueKind::Other };
            rules.add(&mut found, Key { db, name: key.as_bytes(), has_ttl, kind });
            let failure =
                refusal(&[(db, found)].into(), Some(&Address::new("a", 1)), Failure::new(""));
            let said = ["every sharded database", "database unshard a:1", "forward-rename"]
                .map(|phrase| failure.advice().contains(phrase));
            assert_eq!(said, [is_cache, !is_cache, false], "{policy} {db} {key}");
        }
    }
}
