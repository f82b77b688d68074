//! Whether a target can take the data, and whether a restore would destroy anything there. It must never write.

use larder_base::{SlotTable, modules};
use larder_cluster::layout::Node;
use larder_persist::rdb;
use larder_remote::Connection;
use larder_store::Thresholds;

use super::planned::{eviction_rules, option};
use super::room::Demand;
use super::source::{Source, memory_of};
use super::{Existing, in_batches, now, values};
use crate::backup::counted;
use crate::backup::settings::Map;
use crate::eviction_rules::{EvictionRules, Exposed};
use crate::info::Info;
use crate::operation::{Failure, Harm, Risk, Session};
use crate::{module_types, replies};

/// Refuses a target that would reject some of the keys, once it has the `planned` options. Returns a warning for each primary that
/// will evict keys.
pub fn require_fit(
    session: &mut Session,
    source: &Source,
    existing: Existing,
    planned: &Map,
    ignores_size: bool,
) -> Result<Vec<String>, Failure> {
    let (survey, mut warnings) = (session.survey().clone(), Vec::new());
    // A server that refuses CONFIG still refuses kept keys that do not fit.
    let EvictionRules { kept: rules, expendable, .. } =
        eviction_rules(session, planned, survey.seed);
    let grouped = match (&rules, &expendable) {
        (None, None) => SlotTable::default(),
        _ => source.grouped_bytes(rules.as_ref(), expendable.as_ref(), now())?,
    };
    let mut demand = Demand { source, grouped, planned, existing, ignores_size, overwritten: None };
    for owner in survey.layout.owners() {
        let address = &owner.address;
        if survey.layout.is_standalone && survey.seed != owner.id {
            let failure =
                Failure::new(format!("Server {} is a replica of {address}.", session.seed()));
            return Err(
                failure.advise("Name the primary, or promote the replica with REPLICAOF NO ONE.")
            );
        }
        warnings.extend(demand.require_room(session, owner)?);
        require_lengths(session, source, owner, planned)?;
        require_features(session.pool.connection(address)?, source)?;
        survey.info(owner.id).map_or(Ok(()), |info| require_types(owner, info, source))?;
    }
    warnings.extend(require_protection(session, source, planned)?);
    Ok(warnings)
}

/// Refuses keys that their source has protected from eviction, and that the target could evict. A plain RDB file does not tell the
/// options of its source, so all its keys count as protected.
fn require_protection(
    session: &mut Session,
    source: &Source,
    planned: &Map,
) -> Result<Vec<String>, Failure> {
    let survey = session.survey().clone();
    let is_limited =
        |node: &&Node| survey.info(node.id).is_some_and(|it| it.memory_limit().is_some());
    let Some(limited) = survey.layout.owners().find(is_limited) else { return Ok(Vec::new()) };
    let target = eviction_rules(session, planned, limited.id);
    let of_backup = |options: Option<&Map>| {
        let saved = |name: &str| options?.get(name).cloned();
        EvictionRules::of(saved).with_limit(saved("maxmemory").is_some_and(|limit| limit != "0"))
    };
    let saved = source.backups.iter().map(|it| it.manifest.settings.options.as_ref());
    let listed: usize = source.backups.iter().map(|it| it.manifest.shards.len()).sum();
    let sources: Vec<_> =
        saved.chain((listed < source.files()).then_some(None)).map(of_backup).collect();
    if sources.iter().all(|former| target.may_expose(former) == [false; 2]) {
        return Ok(Vec::new());
    }
    let memory = survey.layout.owners().filter_map(|it| survey.info(it.id)?.memory_limit()).sum();
    let (mut exposed, now) = (Exposed::default(), now());
    session.operator.progress("Looking for keys that the target could evict.");
    source.each_key(|entry| {
        let Ok(db) = u8::try_from(entry.db) else { return Ok(()) };
        let key = values::eviction_key(db, &entry);
        if target.may_evict(key)
            && !values::has_expired(&entry, now)
            && sources.iter().any(|it| !it.may_evict(key))
        {
            exposed.add(db, key.name);
        } else if let Some(share) = sources.iter().find_map(|it| target.limits(it, key))
            && !values::has_expired(&entry, now)
        {
            let name = entry.key.clone();
            exposed.add_to_share((db, &name), memory_of(entry), share, memory);
        }
        Ok(())
    })?;
    let [problem, cure] = exposed.problem_and_cure(true);
    let risk = Risk::new(Harm::Eviction, "restoreFrom", problem).unless(cure);
    session.require_consent(Some(risk).filter(|_| !exposed.is_empty()))
}

/// Refuses to replace the `held` keys by none, and a selection that finds none.
pub fn require_keys(source: &Source, existing: Existing, held: u64) -> Result<(), Failure> {
    if source.keys > source.expired
        || !(source.scope.is_selection() || (existing == Existing::Replace && held > 0))
    {
        return Ok(());
    }
    let problem = match source.scope.is_selection() {
        true => "The files hold no such key that has not expired.".to_owned(),
        false => format!(
            "The files hold no key that has not expired, and the target would lose its {}.",
            counted(held, "key")
        ),
    };
    Err(Failure::new(problem).advise("Name the subfolder of an older backup. If that is what you want, add --allow-empty-source."))
}

/// Refuses to empty a shard because its file was not named. Only a backup says which slots its files stand for.
pub fn require_file_of_each_shard(session: &Session, source: &Source) -> Result<(), Failure> {
    const KEYS_MIN: u64 = 100;
    let is_emptied = |owner: &&Node| {
        session.survey().info(owner.id).is_some_and(|info| info.keys() >= KEYS_MIN)
            && owner.slots.iter().all(|slot| source.slot_bytes[slot].all == 0)
    };
    let applies = source.backups.is_empty() && !source.scope.is_partial();
    let Some(owner) = session.layout().owners().filter(|_| applies).find(is_emptied) else {
        return Ok(());
    };
    let problem = format!(
        "The files hold no key of the shard of {}, which would lose its own.",
        owner.address
    );
    Err(Failure::new(problem).advise(
        "Name a file for each shard, or restore one shard with --shard. If that is what you want, add --allow-empty-source.",
    ))
}

fn require_lengths(
    session: &mut Session,
    source: &Source,
    owner: &Node,
    planned: &Map,
) -> Result<(), Failure> {
    let address = &owner.address;
    let (longest, key) = (source.longest.0, crate::replies::shown(&source.longest.1));
    for name in ["proto-max-bulk-len", "client-query-buffer-limit"] {
        // A server may refuse CONFIG. It then reports a string that is too long when the string arrives.
        let limit = option(session, planned, owner.id, name);
        if limit.and_then(|text| text.parse::<usize>().ok()).is_some_and(|limit| limit < longest) {
            let problem = format!(
                "The key '{key}' needs {longest} bytes in one piece, more than {address} accepts."
            );
            let advice = format!("Raise {name}, for example with `larder cluster config set`.");
            return Err(Failure::new(problem).advise(advice));
        }
    }
    Ok(())
}

fn require_types(owner: &Node, info: &Info, source: &Source) -> Result<(), Failure> {
    let mut kinds = source.types.iter().filter_map(|name| modules::value_type(name));
    let Some(kind) = kinds.find(|kind| !module_types::reads(info, kind)) else { return Ok(()) };
    let problem = format!("The files have {}, which {} cannot read.", kind.plural, owner.address);
    Err(Failure::new(problem).advise("Restore into Larder, or load the module for that type."))
}

fn require_features(connection: &mut Connection, source: &Source) -> Result<(), Failure> {
    let address = connection.address().clone();
    // An empty payload is always refused, but only after the user's rights have been checked.
    let probe = vec![b"RESTORE".as_slice(), &source.longest.1, b"0", b""];
    let replies = connection.pipeline(&[probe])?;
    let refusal = replies.first().map_or("", replies::text);
    if source.keys > source.expired
        && (refusal.starts_with("NOPERM") || refusal.contains("unknown command"))
    {
        let problem = format!("{address} refuses the command that writes the keys: {refusal}");
        return Err(Failure::new(problem).advise("Log in as a user that may run RESTORE."));
    }
    if let Some(db) = source.databases.last().filter(|db| **db != 0) {
        let replies =
            connection.pipeline(&[vec!["SELECT", &db.to_string()], vec!["SELECT", "0"]])?;
        if let Some(refusal) = replies.first().filter(|reply| reply.is_error()).map(replies::text) {
            let problem =
                format!("The files have keys in database {db}, and {address} replies: {refusal}");
            let advice = "Raise its option databases, or cluster-databases in a cluster.";
            return Err(Failure::new(problem).advise(advice));
        }
    }
    if source.has_field_ttl {
        let found = connection.call(&["COMMAND", "INFO", "HPEXPIREAT"])?;
        if replies::items(&found).iter().all(|command| command.as_array().is_none()) {
            let problem =
                format!("Hash fields in the files have TTLs, which {address} does not support.");
            let advice = "Restore into Larder, Redis 7.4 or Valkey 9, or a later version.";
            return Err(Failure::new(problem).advise(advice));
        }
    }
    Ok(())
}

/// Refuses a target that holds a key, a value or a library which the files do not hold.
pub fn require_nothing_else(session: &mut Session, source: &Source) -> Result<(), Failure> {
    let occupied = |what: String| {
        Failure::new(format!("The target holds other data: {what}."))
            .advise(source.scope.ways_to_overwrite())
    };
    for address in
        source.scope.primaries(session).into_iter().filter(|_| !source.libraries.is_empty())
    {
        let libraries = session.pool.call(&address, &["FUNCTION", "LIST", "WITHCODE"])?;
        for library in replies::items(&libraries) {
            let name = replies::field_text(library, "library_name");
            let code = replies::field(library, "library_code").and_then(|code| code.as_bytes());
            if source.libraries.get(name).is_some_and(|ours| Some(ours.as_slice()) != code) {
                return Err(occupied(format!(
                    "its function library {} differs",
                    name.escape_debug()
                )));
            }
        }
    }
    let mut recognised = 0;
    if (1..=source.keys).contains(&source.scope.held(session)?) {
        in_batches(session, source, "Compared", |connection, entries| {
            let asks: Vec<_> =
                entries.iter().map(|entry| vec![b"DUMP".as_slice(), &entry.key]).collect();
            for (reply, entry) in connection.pipeline(&asks)?.into_iter().zip(entries) {
                let reply = connection.checked(reply)?;
                let Some(payload) = reply.as_bytes() else { continue };
                match rdb::restore(payload, &Thresholds::default()) {
                    Ok(found)
                        if values::is_restored_from(&found, entry).map_err(Failure::new)? =>
                    {
                        recognised += 1
                    }
                    _ => {
                        return Err(occupied(format!(
                            "its key '{}' has another value",
                            crate::replies::shown(&entry.key)
                        )));
                    }
                }
            }
            Ok(())
        })?;
        // Counted again, because keys have expired meanwhile.
        session.refresh()?;
    }
    match source.scope.held(session)? {
        held if held <= recognised => Ok(()),
        held => Err(occupied(format!(
            "it has {}, and not all of them are in the files",
            counted(held, "key")
        ))),
    }
}
