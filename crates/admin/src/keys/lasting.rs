//! Samples the strings that have no TTL, to show which of them a key group with `evict` would make evictable.

use std::collections::BTreeMap;

use larder_remote::{Connection, Error};
use larder_store::expendable::Expendable;
use larder_store::kept::Kept;

use crate::operation::in_each_database;
use crate::replies;

/// The keys that are drawn from each database.
const SAMPLE: usize = 256;

/// A sampled string without a TTL.
pub(crate) struct Lasting {
    pub db: u8,
    pub name: Vec<u8>,
    /// The bytes of the keys that it stands for.
    bytes: u64,
}

impl Lasting {
    /// Samples all databases of a node, and leaves out the `kept` keys.
    pub(crate) fn sample(
        node: &mut Connection,
        kept: Option<&Kept>,
    ) -> Result<Vec<Lasting>, Error> {
        let mut found = Vec::new();
        in_each_database(node, |node, db| {
            let Ok(db) = db.parse::<u8>() else { return Ok(()) };
            let count = node.call(&["DBSIZE"])?.as_integer().unwrap_or(0).unsigned_abs();
            let names = node.pipeline(&vec![vec!["RANDOMKEY"]; SAMPLE])?;
            let names = names.iter().filter(|it| !it.is_error()).filter_map(|it| it.as_bytes());
            let names = names.filter(|name| !kept.is_some_and(|it| it.has(db, name)));
            let questions = names.clone().flat_map(|name| {
                [
                    vec![b"TYPE".as_slice(), name],
                    vec![b"PTTL", name],
                    vec![b"MEMORY", b"USAGE", name],
                ]
            });
            let answers = node.pipeline(&questions.collect::<Vec<_>>())?;
            for (name, [kind, ttl, size]) in names.zip(answers.as_chunks().0) {
                if replies::text(kind) == "string" && ttl.as_integer() == Some(-1) {
                    let size = size.as_integer().unwrap_or(0).unsigned_abs();
                    let bytes = size.saturating_mul(count) / SAMPLE as u64;
                    found.push(Lasting { db, name: name.to_vec(), bytes });
                }
            }
            Ok(())
        })?;
        Ok(found)
    }

    pub(crate) fn is_in(&self, rules: Option<&Expendable>) -> bool {
        rules.is_some_and(|rules| rules.has_string(self.db, &self.name))
    }

    /// The first part of its name, up to and including a separator.
    pub(crate) fn prefix(&self) -> Option<&[u8]> {
        self.name.get(..=self.name.iter().position(|byte| b":/".contains(byte))?)
    }
}

/// The rules of a group that would make most of `bytes` evictable, if the sample shows one. A cache in a database of its own may use
/// any names. Database 0 is usually shared, so it is never proposed as a whole.
pub(super) fn propose(sample: &[Lasting], bytes: u64) -> Option<String> {
    let mut sums: BTreeMap<String, u64> = BTreeMap::new();
    // The proposal is pasted into a shell, and clients choose the names.
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b":/_-.".contains(byte);
    for key in sample {
        let rules = match (key.db, key.prefix().filter(|it| it.iter().all(is_plain))) {
            (0, Some(prefix)) => format!("prefix={} db=0", String::from_utf8_lossy(prefix)),
            (0, None) => continue,
            (db, _) => format!("db={db}"),
        };
        let sum = sums.entry(rules).or_default();
        *sum = sum.saturating_add(key.bytes);
    }
    let (rules, sum) = sums.into_iter().max_by_key(|(_, sum)| *sum)?;
    (sum > bytes / 4).then_some(rules)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_or_a_plain_prefix_is_proposed_if_it_matters() {
        let proposal = |keys: &[(u8, &str, u64)]| {
            let key = |(db, name, bytes): &(u8, &str, u64)| Lasting {
                db: *db,
                name: name.bytes().collect(),
                bytes: *bytes,
            };
            propose(&keys.iter().map(key).collect::<Vec<_>>(), 100)
        };
        assert_eq!(proposal(&[(1, "a", 30), (1, "b:1", 30), (0, "c:1", 40)]).unwrap(), "db=1");
        assert_eq!(proposal(&[(0, "views/a:1", 90), (1, "a", 10)]).unwrap(), "prefix=views/ db=0");
        assert_eq!(proposal(&[(0, "$(x):1", 50), (0, "plain", 45), (0, "stat:1", 5)]), None);
    }
}
