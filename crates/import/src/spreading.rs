//! Refuses to spread the keys of one shard over several without the operator's consent. It must never write.

use std::collections::BTreeMap;

use larder_admin::database_advice::{self, Holdings};
use larder_admin::eviction_rules::EvictionRules;
use larder_admin::operation::{Consents, Harm, Risk};
use larder_base::Slot;

use crate::databases;
use crate::selection::Selection;
use crate::side::{self, Shape, Side};
use crate::stop::Result;

/// Returns a warning if the operator has agreed.
pub fn check(
    (source, source_shape): (&mut Side, &Shape),
    (target, target_shape): (&mut Side, &Shape),
    selection: &Selection,
    consents: Consents,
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
    if spread.is_empty() {
        return Ok(None);
    }
    let problem = database_advice::spreading(spread.iter().map(|(_, db)| *db).collect(), shards);
    let refusal = match consents.require(None, [Risk::of_all(Harm::CrossSlot, Vec::new(), problem)])
    {
        Ok(mut warnings) => return Ok(warnings.pop()),
        Err(refusal) => refusal,
    };
    // Without the key groups, any key may be a kept one.
    let rules = EvictionRules::read(target.connection(first)?)?
        .unwrap_or_else(|| EvictionRules::of(|_| None));
    let mut holdings: BTreeMap<u8, Holdings> = BTreeMap::new();
    for pair in spread {
        let found = rules.scan(source.connection(home)?, pair, &|key| selection.has_name(key))?;
        holdings.insert(pair.1, found);
    }
    let seed = side::is_larder(&first.info).then_some(&first.address);
    Err(database_advice::refusal(&holdings, seed, refusal).into())
}
