//! Refuses to spread the keys of one shard over several without the operator's consent. It must never write.

use std::collections::BTreeMap;

use larder_admin::database_advice::{self, EvictionRules, Holdings};
use larder_admin::replies;
use larder_base::Slot;
use larder_config::key_groups;

use crate::databases;
use crate::selection::Selection;
use crate::side::{self, Shape, Side};
use crate::stop::Result;

/// Returns a warning if the operator has agreed.
pub fn check(
    (source, source_shape): (&mut Side, &Shape),
    (target, target_shape): (&mut Side, &Shape),
    selection: &Selection,
    has_consent: bool,
) -> Result<Option<String>> {
    let home = source_shape.shards.iter().find(|shard| shard.slots.contains(Slot::HOME));
    let (Some(home), [first, _, ..]) = (home, target_shape.shards.as_slice()) else {
        return Ok(None);
    };
    let whole: Vec<u64> = match source_shape.shards.len() {
        // A cluster of Redis refuses requests across slots even with one shard.
        1 if source_shape.is_cluster && !side::is_larder(&home.info) => Vec::new(),
        1 => databases::of(source.connection(home)?)?.into_iter().map(|(db, _)| db).collect(),
        _ => source_shape.unsharded().iter().map(u64::from).collect(),
    };
    let selected = whole.into_iter().filter(|db| selection.has_db(*db));
    let pairs = selected.filter_map(|db| Some((db, u8::try_from(selection.target_db(db)).ok()?)));
    let spread: Vec<(u64, u8)> =
        pairs.filter(|(_, db)| !target_shape.unsharded().contains(*db)).collect();
    let shards = target_shape.shards.len();
    if spread.is_empty() || has_consent {
        let databases = spread.iter().map(|(_, db)| *db).collect();
        return Ok((!spread.is_empty()).then(|| database_advice::spreading(databases, shards)));
    }
    let question = vec!["CONFIG", "GET", key_groups::OPTION];
    let reply = target.connection(first)?.pipeline(&[question])?.pop();
    let groups = reply.as_ref().and_then(|reply| replies::field(reply, key_groups::OPTION));
    // Without the key groups, any key may be a kept one.
    let policy = groups.map_or("noeviction", |_| first.info.text("maxmemory_policy"));
    let rules = EvictionRules::new(policy, groups.map_or("", replies::text));
    let mut holdings: BTreeMap<u8, Holdings> = BTreeMap::new();
    for pair in spread {
        let found = rules.scan(source.connection(home)?, pair, &|key| selection.has_name(key))?;
        holdings.insert(pair.1, found);
    }
    let seed = side::is_larder(&first.info).then_some(&first.address);
    Err(database_advice::refusal(&holdings, shards, seed).into())
}
