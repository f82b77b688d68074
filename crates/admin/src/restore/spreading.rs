//! Refuses to spread the keys of one shard over several without the operator's consent. It must never write.

use std::collections::BTreeMap;

use larder_base::DatabaseSet;

use super::planned::eviction_rules;
use super::source::Source;
use super::{now, values};
use crate::backup::settings::Map;
use crate::database_advice::{self, Holdings};
use crate::operation::{Failure, Harm, Risk, Session, unable_member};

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
    let risk = Risk::new(
        Harm::CrossSlot,
        format!("shards={shards}"),
        database_advice::spreading(spread, shards),
    );
    let refusal = match session.require_consent([risk]) {
        Ok(mut warnings) => return Ok(warnings.pop()),
        Err(refusal) => refusal,
    };
    let survey = session.survey().clone();
    let rules = eviction_rules(session, planned, survey.seed);
    let mut holdings: BTreeMap<u8, Holdings> = BTreeMap::new();
    holdings.extend(spread.iter().map(|db| (db, Holdings::default())));
    let now = now();
    source.each_key(|entry| {
        if let Ok(db) = u8::try_from(entry.db)
            && let Some(found) = holdings.get_mut(&db).filter(|_| !values::has_expired(&entry, now))
        {
            rules.add(found, values::eviction_key(db, &entry));
        }
        Ok(())
    })?;
    let seed = session.seed().clone();
    let seed = unable_member(&survey, spread).is_none().then_some(&seed);
    Err(database_advice::refusal(&holdings, seed, refusal))
}
