//! `restore`: writes the keys, functions and search indexes of a backup, or of plain RDB files, to the primaries that own their slots now,
//! and sets the backup's users and options. It must never write before the files and the target have been checked.
//!
//! Until it has ended, the target is marked as incomplete. A second run recognises the work of an interrupted one by comparing values.

mod checks;
mod comparison;
mod databases;
mod groups;
mod indexes;
mod options;
mod planned;
mod region;
mod room;
mod scope;
mod settings;
mod source;
mod spreading;
mod users;
pub mod values;
mod verify;
mod whole;

use std::collections::BTreeMap;

use larder_cluster::NodeId;
use larder_cluster::layout::{Address, Health};
use larder_persist::rdb::Entry;
use larder_remote::{Connection, Error};

use crate::backup::origin::Origin;
use crate::backup::settings::Map;
use crate::backup::{Place, age, counted, now, stamp, total};
use crate::incomplete::Mark;
use crate::info::Info;
use crate::memory::mib;
use crate::operation::{Consents, Failure, Harm, Outcome, Plan, Session, Task};
use crate::survey::Survey;
use scope::Scope;
use source::Source;
pub use verify::verify;

/// The most keys and bytes that wait for one primary, besides the last key.
const BATCH_KEYS: usize = 500;
const BATCH_BYTES: usize = 1 << 20;
/// How long the replicas get to confirm the last write.
const REPLICATION_WAIT_MS: &str = "10000";

/// What to do with the data that a target holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// Refuse the target, unless the files hold all of its data too.
    Refuse,
    /// Overwrite keys and libraries of the same name, and keep the others.
    Merge,
    /// Delete all keys and libraries first.
    Replace,
}

/// How many of a backup's users, or of its options, a restore sets. The plan names those that still differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent<'a> {
    /// None, and the plan does not compare them.
    Nothing,
    /// None, because `apply` sets exactly these.
    Declared(&'a [String]),
    /// The users that the target lacks, or the options that applications notice.
    Usual,
    /// All that do not belong to the target's machines or its set-up. The restore fails if the target refuses one.
    All,
}

/// What a restore brings back.
#[derive(Clone, Copy)]
pub struct Wanted<'a> {
    /// How to treat the target's data. `None` restores no keys and no functions.
    pub data: Option<Existing>,
    /// The target is a region, and only the keys that never leave it are written or deleted.
    pub only_own_keys: bool,
    /// If the target is a region, the keys that travel are written and deleted too.
    pub with_travelling_keys: bool,
    /// Only the keys of the shard of this node are written or deleted.
    pub only_shard: Option<&'a str>,
    /// Only the keys that match one of these patterns are, if there are any.
    pub only_matching: &'a [String],
    /// The restore begins even if the keys seem too large for the target.
    pub ignores_size: bool,
    /// Files without keys may replace the target's data.
    pub allows_empty_source: bool,
    /// The users of the backup, with their limits.
    pub users: Extent<'a>,
    /// The options of the backup, with its key groups.
    pub options: Extent<'a>,
    /// The backup's unsharded databases become unsharded in the target, where that deletes no key.
    pub adopts_unsharded: bool,
    /// The users of the target's set-up also accept their passwords of the backup.
    pub old_logins: bool,
    /// Whether the target's profile holds the password of a user.
    pub is_in_profile: &'a dyn Fn(&str) -> bool,
    /// Whether the cluster file of the target's profile has a part, which is `users` or `options`.
    pub is_declared_in_profile: &'a dyn Fn(&str) -> bool,
}

impl Wanted<'_> {
    /// Only the keys, functions and search indexes.
    #[must_use]
    pub fn keys(existing: Existing) -> Self {
        Wanted {
            data: Some(existing),
            only_own_keys: false,
            with_travelling_keys: false,
            only_shard: None,
            only_matching: &[],
            ignores_size: false,
            allows_empty_source: false,
            users: Extent::Nothing,
            options: Extent::Nothing,
            old_logins: false,
            adopts_unsharded: true,
            is_in_profile: &|_| false,
            is_declared_in_profile: &|_| false,
        }
    }

    fn compares_users(&self) -> bool {
        self.users != Extent::Nothing || self.old_logins
    }

    fn insists_on_users(&self) -> bool {
        self.users == Extent::All || self.old_logins
    }
}

/// Restores backups, folders of RDB files or single RDB files into a cluster or a standalone server.
///
/// # Errors
/// A file is damaged or the target is unfit, and nothing was written; or the target fails meanwhile.
pub fn restore(
    session: &mut Session,
    places: &[Place],
    wanted: Wanted<'_>,
) -> Result<Outcome, Failure> {
    let source = &open(session, places, wanted)?;
    session.lock()?;
    if wanted.data.is_some() {
        stamp::await_steady(session)?;
        session.require_inspected(|_| true)?;
    }
    // No key of the target stays that the backup's options could expose. Its users are what a restore is to bring back.
    let is_whole =
        wanted.data.is_some_and(|it| it != Existing::Merge) && !source.scope.is_partial();
    let implied = Consents::default().with(Harm::OpenAccess, true).with(Harm::Eviction, is_whole);
    let settings::Steps { before_keys, after_keys, early_options } =
        session.with_consents(implied, |session| settings::plan(session, source, wanted))?;
    let mut plan = match wanted.data {
        Some(existing) => {
            let mut early = databases::plan(session, source, wanted)?;
            early.tasks.extend(before_keys.tasks);
            early.warnings.extend(before_keys.warnings);
            plan_data(session, source, (existing, wanted), early, &early_options)?
        }
        None => before_keys,
    };
    let Plan { tasks, warnings } = after_keys;
    plan.tasks.extend(tasks);
    plan.warnings.extend(warnings);
    if plan.tasks.is_empty() {
        plan.warnings.iter().for_each(|text| session.operator.note(&format!("Warning: {text}")));
    }
    session.execute(&plan)
}

/// Verifies the files alone, for a dry run whose target does not exist yet.
pub(crate) fn check_files(
    session: &mut Session,
    places: &[Place],
    wanted: Wanted<'_>,
) -> Result<(), Failure> {
    open(session, places, wanted).map(drop)
}

fn open(session: &mut Session, places: &[Place], wanted: Wanted<'_>) -> Result<Source, Failure> {
    session.operator.progress("Verifying the files.");
    let survey = session.survey().clone();
    let unsharded = &|saved| databases::of_target(&survey, wanted, saved);
    let (scope, origin) = (Scope::of(session, wanted)?, Origin::of(&survey));
    let places = (places, Some(&origin));
    let source = match wanted.data {
        Some(_) => {
            let progress = &mut |text: &str| session.operator.progress(text);
            Source::verify(places, scope, now(), unsharded, progress)
        }
        None => Source::without_data(places),
    };
    let source = source.map_err(|it| it.or_advise("Name a sound backup, or sound RDB files."))?;
    for backup in &source.backups {
        let (folder, age) = (&backup.folder, age::of(&backup.manifest));
        session.operator.note(&format!("The backup in {folder} is {age} old."));
    }
    Ok(source)
}

/// `settings` are the steps that set the unsharded databases and the `planned` options before the keys arrive.
fn plan_data<'a>(
    session: &mut Session,
    source: &'a Source,
    (existing, wanted): (Existing, Wanted<'_>),
    settings: Plan<'static>,
    planned: &Map,
) -> Result<Plan<'a>, Failure> {
    let evictions = checks::require_fit(session, source, existing, planned, wanted.ignores_size)?;
    let region_warnings = region::check(session, source, existing, wanted.with_travelling_keys)?;
    if existing == Existing::Refuse {
        let checked = checks::require_nothing_else(session, source);
        checked.map_err(|failure| region::offer_own_keys(session, source, failure))?;
    }
    let (terms, evicted) =
        (terms(session.survey()), total(session.survey(), |info| info.number("evicted_keys")));
    let held = source.scope.held(session)?;
    let shards = if wanted.only_shard.is_some() { 1 } else { terms.len() as u64 };
    let shards = counted(shards, "shard");
    if !wanted.allows_empty_source {
        checks::require_keys(source, existing, held)?;
        if existing == Existing::Replace {
            checks::require_file_of_each_shard(session, source)?;
        }
    }

    let mut plan = Plan { tasks: Vec::new(), warnings: region_warnings };
    plan.warnings.extend(source.warnings.iter().cloned());
    plan.warnings.extend(evictions);
    if wanted.only_shard.is_none() {
        plan.warnings.extend(spreading::check(session, source, planned)?);
    }
    plan.warnings.extend(warnings_about_ttls(source));
    if existing == Existing::Replace {
        let text = format!(
            "Delete {}{} of the target, which holds {}",
            if source.scope.is_selection() { "" } else { "all functions and " },
            source.scope.subject(),
            counted(held, "key")
        );
        plan.tasks.push(Task::new(text, |session| flush(session, &source.scope)));
    }
    plan.tasks.extend(settings.tasks);
    plan.warnings.extend(settings.warnings);
    // Before the keys, because a full node refuses FUNCTION LOAD.
    if !source.libraries.is_empty() {
        let names = source
            .libraries
            .keys()
            .map(|name| name.escape_debug().to_string())
            .collect::<Vec<_>>()
            .join(", ");
        let text = format!(
            "Load these function libraries on {}: {names}",
            wanted.only_shard.map_or("each primary", |_| "the shard's primary")
        );
        plan.tasks.push(Task::new(text, |session| load_libraries(session, source)));
    }
    if !source.scope.is_selection() {
        let indexes = indexes::plan(session, source, existing)?;
        plan.tasks.extend(indexes.tasks);
        plan.warnings.extend(indexes.warnings);
    }
    let keys = counted(source.keys - source.expired, "key");
    let overwriting = if existing == Existing::Merge { ", over keys of the same name" } else { "" };
    let text = format!(
        "Write {keys} from {} to {shards}{overwriting}; they take about {}",
        counted(source.files() as u64, "file"),
        mib(source.memory_bytes())
    );
    plan.tasks.push(Task::new(text, move |session| {
        // Clients may have written while the operator read the plan.
        source.scope.require_unchanged(session)?;
        if existing == Existing::Refuse && source.scope.held(session)? > held {
            checks::require_nothing_else(session, source)?;
        }
        write_keys(session, source, existing)
    }));
    let reason = match source.scope.is_partial() {
        true => format!("a restore of {}", source.scope.subject()),
        false => "a restore".to_owned(),
    };
    let mark = Mark::new(&reason, existing != Existing::Merge && !source.scope.is_partial());
    let to_set = mark.clone();
    let text = "Wait for the replicas, and check that no primary has changed meanwhile";
    plan.tasks.push(Task::new(text, move |session| {
        confirm(session, &terms, evicted)?;
        databases::require_unchanged(session, source)?;
        crate::saving::save_shards(session)?;
        mark.clear(session)
    }));
    let first = plan.tasks.remove(0);
    plan.tasks.insert(0, first.after(move |session| to_set.set(session)));
    Ok(plan)
}

fn warnings_about_ttls(source: &Source) -> Vec<String> {
    let mut warnings = Vec::new();
    if source.expired > 0 {
        warnings.push(format!(
            "Left out because their TTL has passed, or because they are followed entries: {}.",
            counted(source.expired, "key")
        ));
    }
    if !source.slots_with_ttl.is_empty() {
        warnings.push(
            "Cached values that were invalidated after the files were written come back, and are served until their TTL ends.".to_owned(),
        );
    }
    warnings
}

/// Each shard's primary, with a text that changes when it restarts or is promoted again.
fn terms(survey: &Survey) -> Vec<(NodeId, String)> {
    let term = |id| {
        survey
            .info(id)
            .map(|info| format!("{} {}", info.text("run_id"), info.text("second_repl_offset")))
    };
    survey.layout.owners().map(|node| (node.id, term(node.id).unwrap_or_default())).collect()
}

/// The primaries that answer, also those without slots.
fn primaries(survey: &Survey) -> Vec<Address> {
    let nodes = survey
        .layout
        .nodes
        .iter()
        .filter(|node| node.is_primary() && survey.info(node.id).is_some());
    nodes.map(|node| node.address.clone()).collect()
}

/// The connection to a node, patient enough for commands that move much data.
fn connection<'s>(
    session: &'s mut Session,
    address: &Address,
) -> Result<&'s mut Connection, Error> {
    let node = session.layout().nodes.iter().find(|node| node.address == *address);
    let patience = node.map_or(session.options.timeout, |node| session.patience_for(node.id));
    let connection = session.pool.connection(address)?;
    connection.set_timeout(patience);
    Ok(connection)
}

fn flush(session: &mut Session, scope: &Scope) -> Result<(), Failure> {
    scope.require_unchanged(session)?;
    for address in scope.primaries(session) {
        let connection = connection(session, &address)?;
        // The memory must be free before the new keys arrive.
        match Info::parse(&connection.text(&["INFO"])?).is_region() {
            _ if scope.is_partial() => scope.flush(connection)?,
            true => region::flush(connection)?,
            false => drop(connection.call(&["FLUSHALL", "SYNC"])?),
        }
        if !scope.is_selection() {
            connection.call(&["FUNCTION", "FLUSH"])?;
        }
    }
    Ok(())
}

fn load_libraries(session: &mut Session, source: &Source) -> Result<(), Failure> {
    for address in source.scope.primaries(session) {
        for code in source.libraries.values() {
            connection(session, &address)?.call(&[
                b"FUNCTION".as_slice(),
                b"LOAD",
                b"REPLACE",
                code,
            ])?;
        }
    }
    Ok(())
}

/// Tells each primary that cached values may arrive which were built from its keys. A guard that is never armed does only that.
fn announce_keys(session: &mut Session) -> Result<(), Failure> {
    for address in primaries(session.survey()) {
        // A server that refuses the command is no Larder, or predates nested values.
        connection(session, &address)?.pipeline(&[vec![
            "CLIENT",
            "IMPORT-GUARD",
            "JOIN",
            "restore",
        ]])?;
    }
    Ok(())
}

fn write_keys(session: &mut Session, source: &Source, existing: Existing) -> Result<(), Failure> {
    let begun = now();
    announce_keys(session)?;
    in_batches(session, source, "Written", |connection, entries| {
        let (mut commands, mut keys, mut checks) = (Vec::new(), Vec::new(), BTreeMap::new());
        for entry in entries {
            let has_expired = values::has_expired(entry, begun);
            if !source.scope.may_delete(entry.db, &entry.key) {
                let restore = (!has_expired).then(|| values::whole(entry));
                commands.extend(restore.transpose().map_err(Failure::new)?);
            } else if !has_expired {
                let own = values::commands(entry).map_err(Failure::new)?;
                if let Some(check) =
                    values::LengthCheck::among(&own, entry).map_err(Failure::new)?
                {
                    checks.insert(commands.len() + check.position, check.length);
                }
                commands.extend(own);
            } else if existing == Existing::Refuse {
                // An interrupted run may have written it without its TTL.
                commands.push(vec![b"UNLINK".to_vec(), entry.key.clone()]);
            }
            keys.resize(commands.len(), &entry.key);
        }
        let replies = connection.pipeline(&commands)?;
        for (position, length) in checks {
            let found = replies.get(position).and_then(|reply| reply.as_integer());
            let is_short = found.is_some_and(|found| found.unsigned_abs() < length as u64);
            // The key was evicted between two pieces, and must not stay with only the later ones.
            if let Some(key) = keys.get(position).filter(|_| is_short) {
                connection.call(&[b"UNLINK".as_slice(), key])?;
            }
        }
        for (reply, key) in replies.into_iter().zip(keys) {
            connection.checked(reply).map_err(|error| {
                let problem =
                    format!("The key '{}' was refused by {error}", crate::replies::shown(key));
                Failure { problem, ..error.into() }
            })?;
        }
        Ok(())
    })
}

/// Keys of one database that wait for one primary.
#[derive(Default)]
struct Batch {
    entries: Vec<Entry>,
    bytes: usize,
}

/// Passes all keys to `send` in portions, each with the connection to its primary and with its database selected.
fn in_batches(
    session: &mut Session,
    source: &Source,
    verb: &str,
    mut send: impl FnMut(&mut Connection, &[Entry]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let owners: Vec<_> = session.layout().owners().cloned().collect();
    let mut done = 0;
    let mut hand_over = |address: &Address, batch: Batch| -> Result<(), Failure> {
        let Some(db) = batch.entries.first().map(|entry| entry.db) else { return Ok(()) };
        let connection = connection(session, address)?;
        // Redis refuses SELECT in a cluster, and other users of the connection expect database 0.
        let select = |connection: &mut Connection, number: u64| match db {
            0 => Ok(()),
            _ => connection.call(&["SELECT", &number.to_string()]).map(drop),
        };
        select(connection, db)?;
        send(connection, &batch.entries)?;
        select(connection, 0)?;
        done += batch.entries.len();
        session.operator.progress(&format!("{verb} {done} of {} keys.", source.keys));
        Ok(())
    };
    let mut batches: Vec<_> = owners.iter().map(|owner| (owner, Batch::default())).collect();
    source.each_key(|entry| {
        // A database may hold nothing but expired keys, and the target may lack it.
        if !source.databases.contains(&entry.db) {
            return Ok(());
        }
        let slot = source.unsharded.routing_slot(entry.db, &entry.key);
        let found = batches.iter_mut().find(|(owner, _)| owner.slots.contains(slot));
        let (owner, batch) = found
            .ok_or_else(|| Failure::passing(format!("Slot {} has no primary.", slot.get())))?;
        let is_other_db = batch.entries.first().is_some_and(|first| first.db != entry.db);
        if is_other_db || batch.entries.len() >= BATCH_KEYS || batch.bytes >= BATCH_BYTES {
            hand_over(&owner.address, std::mem::take(batch))?;
        }
        batch.bytes += entry.key.len() + values::Size::of(&entry).map_err(Failure::new)?.bytes;
        batch.entries.push(entry);
        Ok(())
    })?;
    batches.into_iter().try_for_each(|(owner, batch)| hand_over(&owner.address, batch))
}

/// Replication is asynchronous, so a failover may have dropped keys that a primary had accepted.
fn confirm(
    session: &mut Session,
    before: &[(NodeId, String)],
    evicted: u64,
) -> Result<(), Failure> {
    let layout = session.layout().clone();
    for owner in layout.owners() {
        let replicas =
            layout.replicas_of(owner.id).filter(|node| node.health == Health::Up).count();
        let reply = connection(session, &owner.address)?.call(&[
            "WAIT",
            &replicas.to_string(),
            REPLICATION_WAIT_MS,
        ])?;
        if reply.as_integer().and_then(|count| usize::try_from(count).ok()) < Some(replicas) {
            session
                .operator
                .note(&format!("A replica of {} has not received all keys yet.", owner.address));
        }
    }
    stamp::await_steady(session)?;
    session.require_inspected(|_| true)?;
    if terms(session.survey()) != before {
        return Err(Failure::passing(
            "A primary has changed during the restore, so keys may be missing.",
        ));
    }
    let count = total(session.survey(), |info| info.number("evicted_keys")).saturating_sub(evicted);
    if count > 0 {
        let keys = counted(count, "key");
        session
            .operator
            .note(&format!("The target is at maxmemory: it has evicted {keys} meanwhile."));
    }
    Ok(())
}
