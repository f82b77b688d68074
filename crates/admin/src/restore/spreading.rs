//! Refuses to spread the keys of one shard over several without the operator's consent. It must never write.

use std::collections::BTreeMap;

use larder_base::DatabaseSet;
use larder_config::key_groups;
use larder_store::ValueRef;

use super::planned::{option, with_policy};
use super::source::Source;
use super::{now, values};
use crate::backup::settings::Map;
use crate::database_advice::{self, EvictionRules, Holdings};
use crate::operation::{Failure, Session, unable_member};

/// Returns a warning if the operator has agreed. The target has the `planned` options when the keys arrive.
pub fn check(
    session: &mut Session,
    source: &Source,
    planned: &Map,
) -> Result<Option<String>, Failure> {
    let was_one_shard =
        source.files() == 1 || source.backups.iter().any(|it| it.manifest.shards.len() == 1);
    let was_whole = |db: &u8| was_one_shard || source.saved_unsharded().contains(*db);
    let databases = source.databases.iter().filter_map(|db| u8::try_from(*db).ok());
    let spread: DatabaseSet =
        databases.filter(was_whole).filter(|db| !source.unsharded.contains(*db)).collect();
    let shards = session.layout().owners().count();
    if shards < 2 || spread.is_empty() {
        return Ok(None);
    }
    if session.options.allows_cross_slot {
        return Ok(Some(database_advice::spreading(spread, shards)));
    }
    let survey = session.survey().clone();
    let info = survey.info(survey.seed).map(|info| with_policy(info, planned)).unwrap_or_default();
    let groups = option(session, planned, survey.seed, key_groups::OPTION).unwrap_or_default();
    let rules = EvictionRules::new(info.text("maxmemory_policy"), &groups);
    let mut holdings: BTreeMap<u8, Holdings> = BTreeMap::new();
    holdings.extend(spread.iter().map(|db| (db, Holdings::default())));
    let now = now();
    source.each_key(|entry| {
        if let Ok(db) = u8::try_from(entry.db)
            && let Some(found) = holdings.get_mut(&db).filter(|_| !values::has_expired(&entry, now))
        {
            let is_string = matches!(entry.value.as_ref(), ValueRef::Text(_));
            rules.add(found, (db, &entry.key), entry.deadline.is_some(), is_string);
        }
        Ok(())
    })?;
    let seed = session.seed().clone();
    let seed = unable_member(&survey, spread).is_none().then_some(&seed);
    Err(database_advice::refusal(&holdings, shards, seed))
}
