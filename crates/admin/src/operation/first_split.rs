//! What a second shard will break, and which databases to leave unsharded so that it breaks nothing. It must never change a node.

use std::collections::BTreeMap;

use larder_base::DatabaseSet;

use super::consent::{Harm, Risk};
use super::database_usage::{Database, Request, list_databases};
use super::failure::Failure;
use super::session::Session;
use super::settings::Change;
use crate::backup::{age, counted};
use crate::database_advice::{self, CROSS_SLOT_WARNING, Holdings, SPLIT_OPTION};
use crate::eviction_rules::EvictionRules;
use crate::info::Info;
use crate::memory::mib;
use crate::plan::Draft;

/// How long the nodes remember a request.
const RECORD_SECONDS: u64 = 86_400;

/// The databases with requests that a second shard would refuse.
#[derive(Default)]
struct Broken {
    all: DatabaseSet,
    /// Split transactions would not allow all of their requests.
    beyond_splitting: DatabaseSet,
}

/// Refuses a first split that would break requests of the last day. Returns the warnings otherwise.
pub(super) fn check(
    session: &mut Session,
    draft: &Draft,
    changes: &[Change],
) -> Result<Vec<String>, Failure> {
    if session.layout().owners().count() != 1
        || draft.layout.owners().count() == 1
        || !draft.has_moves()
    {
        return Ok(Vec::new());
    }
    let mut databases = list_databases(session)?;
    let (mut lines, mut broken) = (Vec::new(), Broken::default());
    for database in &mut databases {
        database.is_unsharded = draft.layout.unsharded().contains(database.number);
        lines.push(database.to_string());
        for (request, count) in database.requests.iter().filter(|_| !database.is_unsharded) {
            let Request { user, command, option } = request;
            let db = database.number;
            let seen = format!(
                "User {user} has sent {command} with keys of several slots in database {db}, {}.",
                counted(*count, "time")
            );
            let is_allowed =
                option.as_ref().is_some_and(|it| is_in_force(session, draft, it, changes));
            match option.as_ref().filter(|_| is_allowed) {
                Some(option) => lines.push(format!(
                    "{seen} With {option}, that goes on working, but is no longer atomic."
                )),
                None => {
                    broken.all.set(db, true);
                    if option.as_deref() != Some(SPLIT_OPTION) {
                        broken.beyond_splitting.set(db, true);
                    }
                    lines.push(format!("This will get CROSSSLOT: {seen}"));
                }
            }
        }
    }
    lines.push(observation(session));
    if !broken.all.is_empty() {
        let problem = format!(
            "A second shard would answer CROSSSLOT to requests that the nodes have seen.\n  - {}",
            lines.join("\n  - ")
        );
        let subject = format!("shards={}", draft.layout.owners().count());
        if let Err(refusal) =
            session.require_consent([Risk::new(Harm::CrossSlot, subject, problem)])
        {
            let holdings = holdings(session, broken.all, changes)?;
            let cure = proposal(session, &databases, &broken, &holdings);
            let advice = format!("{cure}\n{}", refusal.advice());
            return Err(refusal.advise(advice));
        }
    }
    let unsharded = draft.layout.unsharded();
    lines.extend((!unsharded.is_empty()).then(|| gain(&databases, unsharded)));
    lines.push(format!("{CROSS_SLOT_WARNING} {LATER}"));
    lines.push(FURTHER_DIFFERENCES.to_owned());
    Ok(lines)
}

/// These are the same for every application, so the manual has the details.
const FURTHER_DIFFERENCES: &str = "In a sharded database, commands such as MSET and DEL are no longer atomic. \
    docs/reference/forwarding.md has all differences from one shard.";

const KEPT_KEYS_STAY: &str = " A move would leave the database's kept keys behind, so move the program only when none of them are its own.";

const LATER: &str =
    "Decide now: with several shards, changing the kind of a database means emptying it.";

fn observation(session: &Session) -> String {
    let survey = session.survey();
    let uptime =
        survey.layout.owners().filter_map(|node| survey.info(node.id)?.number("uptime_in_seconds"));
    format!(
        "The primary has observed requests for {}, or since CONFIG RESETSTAT if that was later. It cannot know of rarer ones.",
        age::text(uptime.min().unwrap_or(0).min(RECORD_SECONDS))
    )
}

fn bytes_in(databases: &[Database], is_counted: impl Fn(u8) -> bool) -> u64 {
    databases.iter().filter(|it| is_counted(it.number)).map(|it| it.bytes).sum()
}

fn gain(databases: &[Database], unsharded: DatabaseSet) -> String {
    let (spread, all) =
        (bytes_in(databases, |db| !unsharded.contains(db)), bytes_in(databases, |_| true));
    format!(
        "New shards share only the sharded databases, which hold {} % of the data, about {}.",
        spread * 100 / all.max(1),
        mib(spread)
    )
}

/// The way to a growth that breaks nothing. Only the operator knows the programs, so nothing of it happens by itself.
fn proposal(
    session: &Session,
    databases: &[Database],
    broken: &Broken,
    holdings: &BTreeMap<u8, Holdings>,
) -> String {
    let with = |is_so: fn(&Holdings) -> bool| -> DatabaseSet {
        holdings.iter().filter(|(_, it)| is_so(it)).map(|(db, _)| *db).collect()
    };
    let whole: DatabaseSet =
        broken.beyond_splitting.iter().chain(with(|it| it.has_lasting).iter()).collect();
    let mut lines = unsharding(session, databases, whole, with(|it| it.has_kept));
    let caches = broken.all.iter().filter(|db| !whole.contains(*db));
    lines.extend(caches.map(|db| database_advice::splitting(session.seed(), db)));
    lines.join("\n")
}

/// Reads the keys of these databases on the only primary, and judges them by the options that the plan leaves in force.
fn holdings(
    session: &mut Session,
    databases: DatabaseSet,
    changes: &[Change],
) -> Result<BTreeMap<u8, Holdings>, Failure> {
    let Some(primary) = session.layout().owners().next().cloned() else {
        return Ok(BTreeMap::new());
    };
    let rules = EvictionRules::of(|name| match declared(changes, name) {
        Some(value) => value.map(str::to_owned),
        None => session.option(primary.id, name).ok().flatten(),
    });
    let connection = session.pool.connection(&primary.address)?;
    let scan = |db: u8| Ok((db, rules.scan(connection, (db.into(), db), &|_| true)?));
    databases.iter().map(scan).collect()
}

/// `kept` are the databases that hold kept keys.
fn unsharding(
    session: &Session,
    databases: &[Database],
    broken: DatabaseSet,
    kept: DatabaseSet,
) -> Vec<String> {
    let survey = session.survey();
    let linked = survey.info(survey.seed).map(Info::region_databases).unwrap_or_default();
    let bound = broken.iter().filter(|db| linked.contains(*db));
    let mut lines: Vec<String> =
        bound.map(|db| out_of_group(databases, linked, db, kept.contains(db))).collect();
    let broken: DatabaseSet = broken.iter().filter(|db| !linked.contains(*db)).collect();
    let unsharded = databases.iter().filter(|it| it.is_unsharded).map(|it| it.number);
    let list: DatabaseSet = unsharded.chain(broken.iter()).collect();
    if !broken.is_empty() {
        lines.push(database_advice::unsharding(session.seed(), broken));
        lines.push(format!(
            "In a cluster file or the chart, that is unshardedDatabases: [{list}]. {} {LATER}",
            gain(databases, list)
        ));
    }
    let largest =
        databases.iter().filter(|it| broken.contains(it.number)).max_by_key(|it| it.bytes);
    let holds_most = |it: &&Database| 2 * it.bytes >= bytes_in(databases, |_| true);
    if let Some(shared) = largest.filter(holds_most) {
        lines.push(separation(session, databases, shared.number, kept.contains(shared.number)));
        lines.extend((!linked.is_empty()).then(|| {
            "This cluster is a region. Before a cache moves, add its new database with `larder geo change-prefixes --invalidate-databases`, \
             or its invalidations reach no other region."
                .to_owned()
        }));
    }
    lines
}

/// The first database above 0 that nothing uses.
fn free_database(databases: &[Database], taken: DatabaseSet) -> u8 {
    let is_free = |db: &u8| !taken.contains(*db) && databases.iter().all(|it| it.number != *db);
    (1..=u8::MAX).find(is_free).unwrap_or(1)
}

/// The way out for a program that needs one shard, and works in a database whose keys travel between regions.
fn out_of_group(databases: &[Database], linked: DatabaseSet, db: u8, has_kept: bool) -> String {
    let (free, caveat) =
        (free_database(databases, linked), if has_kept { KEPT_KEYS_STAY } else { "" });
    format!(
        "Database {db} must stay sharded, because its keys travel between regions. Let the program that needs one shard finish its work, \
         and move it to database {free} by ending its URL in /{free}. Then unshard that database, and clear the record with CONFIG RESETSTAT \
         on each node.{caveat}"
    )
}

/// Which side can leave a database that the cache may share with a program that needs one shard.
fn separation(session: &Session, databases: &[Database], db: u8, has_kept: bool) -> String {
    let free = free_database(databases, DatabaseSet::EMPTY);
    let survey = session.survey();
    let any_node_has = |field| {
        survey
            .answering()
            .iter()
            .any(|node| survey.info(node.id).and_then(|it| it.number(field)) > Some(0))
    };
    let features = [
        ("search_number_of_indexes", "search indexes"),
        ("memcached_cmd_set", "memcached clients"),
    ];
    let bound: Vec<&str> = features
        .into_iter()
        .filter(|(field, _)| db == 0 && any_node_has(field))
        .map(|it| it.1)
        .collect();
    let url = format!("by ending its URL in /{free}");
    let caveat = if has_kept { KEPT_KEYS_STAY } else { "" };
    match bound.as_slice() {
        [] if has_kept => format!(
            "Database {db} holds kept keys, such as sessions or jobs, so the programs that use them must stay there. To spread a cache \
             that shares it, give only the cache's entries a connection of their own to database {free}, {url}."
        ),
        [] => format!(
            "If the cache shares database {db} with such a program, move the cache to database {free} first, {url}. Cached values \
             are loaded again, but sessions and other keys that exist only there are left behind. Only search indexes and memcached clients cannot move, because they need database 0."
        ),
        bound => format!(
            "If the cache shares database 0 with such a program, the cache's {} cannot move, because they need database 0. To \
             spread them, let the program finish its work and move it to database {free}, {url}. Then unshard that database instead, \
             and clear the record with CONFIG RESETSTAT on each node.{caveat}",
            bound.join(" and ")
        ),
    }
}

/// The value that the changes give an option: `Some(None)` if they unset it.
fn declared<'c>(changes: &'c [Change], option: &str) -> Option<Option<&'c str>> {
    changes.iter().rev().find_map(|change| match change {
        Change::SetOption { name, value } if name.eq_ignore_ascii_case(option) => {
            Some(Some(value.as_str()))
        }
        Change::UnsetOption { name } if name.eq_ignore_ascii_case(option) => Some(None),
        _ => None,
    })
}

fn is_in_force(session: &mut Session, draft: &Draft, option: &str, changes: &[Change]) -> bool {
    let is_yes = |value: Option<&str>| value.is_some_and(|it| it.eq_ignore_ascii_case("yes"));
    let declared = declared(changes, option).map(is_yes);
    let mut entries =
        draft.layout.nodes.iter().filter(|node| !node.health.is_down() && !node.is_witness);
    declared.unwrap_or_else(|| {
        entries.all(|node| {
            session.option(node.id, option).is_ok_and(|value| value.as_deref() == Some("yes"))
        })
    })
}
