//! Finds out what the source allows and holds, and what the target accepts, before anything is copied. It must never change
//! either side: a write is only ever queued in a transaction that is then discarded.

use std::collections::BTreeSet;

use larder_admin::operation::Failure;
use larder_admin::replies::shown;
use larder_admin::{Connection, Error, Info, Value, replies};

use crate::abilities::Abilities;
use crate::compatibility::FIELD_TTLS;
use crate::pages::Pager;
use crate::piece::KeyRef;
use crate::plan::{self, Amount, Lacks, Method, Offers};
use crate::selection::Selection;
use crate::side::{self, Endpoint, Shape, Shard, Side};
use crate::stop::Result;
use crate::walk::Walk;
use crate::wire::{self, Wire};
use crate::{databases, notifications, writer};

/// The keys of each shard whose names and types stand for all.
const SAMPLE_KEYS: usize = 2000;
/// The same for the fields of each of these hashes.
const SAMPLE_FIELDS: &[u8] = b"16";
/// The classes of keyspace events that `A` stands for.
const EVENT_CLASSES: &str = "g$lshzxet";

/// What the source's shards allow. They may differ, so the result is the least.
pub fn offers(source: &Endpoint, shape: &Shape, selection: &Selection) -> Result<Offers> {
    let mut all: Option<Offers> = None;
    for shard in shape.shards.iter().map(Shard::read_from) {
        let mut connection = source.open(&shard.address)?;
        let key = selection.trial_key();
        require(
            &mut connection,
            &[
                vec![b"SCAN", b"0", b"COUNT", b"1"],
                vec![b"TYPE", &key],
                vec![b"EXISTS", &key],
                vec![b"PTTL", &key],
            ],
        )?;
        let abilities = Abilities::of(&mut connection, &shard.info, selection)?;
        let events = events(source.open(&shard.address)?, selection)?;
        let tracking = refusal(notifications::subscribe(
            &mut source.open(&shard.address)?,
            Method::Tracking,
            selection,
        ))?;
        let own = Offers {
            replica: replica(&mut connection, &shard.info, abilities)?,
            tracking,
            events,
            abilities,
        };
        all = Some(match all {
            None => own,
            Some(all) => Offers {
                replica: all.replica.and(own.replica),
                tracking: all.tracking.and(own.tracking),
                events: all.events.zip(own.events).map(|(a, b)| a.and(b)),
                ..all
            },
        });
    }
    Ok(all.ok_or_else(|| Failure::new("The source has no primary."))?)
}

fn require(connection: &mut Connection, trials: &[Vec<&[u8]>]) -> Result<()> {
    for reply in connection.pipeline(trials)? {
        if !wire::is_served(connection, reply.clone()) {
            connection.checked(reply)?;
        }
    }
    Ok(())
}

/// The text of an error reply. Any other error remains one.
fn refusal<T>(result: Result<T, Error>) -> Result<Result<(), String>> {
    match result {
        Ok(_) => Ok(Ok(())),
        Err(error) => match error.reply() {
            Some(text) => Ok(Err(text.split(", with args").next().unwrap_or(text).to_owned())),
            None => Err(error.into()),
        },
    }
}

fn replica(
    connection: &mut Connection,
    info: &Info,
    abilities: Abilities,
) -> Result<Result<(), String>> {
    if info.is_region() {
        return Ok(Err("only a region's own replicas can apply its stream".to_owned()));
    }
    if side::is_active_replica(info) || side::is_dragonfly(info) {
        return Ok(Err("the source has a replication protocol of its own".to_owned()));
    }
    let listed = connection.pipeline(&[vec!["COMMAND", "INFO", "PSYNC"]])?.pop();
    if listed
        .as_ref()
        .and_then(Value::as_array)
        .is_some_and(|rows| rows.iter().all(|row| row.as_array().is_none()))
    {
        return Ok(Err("the source has no PSYNC".to_owned()));
    }
    if !abilities.dump {
        return Ok(Err("the source forbids DUMP, which settles writes across slots".to_owned()));
    }
    for trial in [&["REPLCONF", "capa", "eof"][..], &["ROLE"], &["MULTI"], &["EXEC"]] {
        if let Err(reason) = refusal(connection.call(trial))? {
            return Ok(Err(reason));
        }
    }
    // The right is checked before the arguments. Servers before Redis 7 would take these for the request of a snapshot.
    match (side::major_version(info) >= Some(7)).then(|| connection.call(&["PSYNC", "?", "none"])) {
        Some(Err(error)) if error.has_code("NOPERM") => refusal::<()>(Err(error)),
        _ => Ok(Ok(())),
    }
}

fn events(mut connection: Connection, selection: &Selection) -> Result<Option<Result<(), String>>> {
    let setting = connection.pipeline(&[vec!["CONFIG", "GET", "notify-keyspace-events"]])?.pop();
    if let Err(reason) =
        refusal(notifications::subscribe(&mut connection, Method::Events, selection))?
    {
        return Ok(Some(Err(reason)));
    }
    let Some([_, flags]) = setting.as_ref().map(replies::items) else { return Ok(None) };
    let flags = replies::text(flags);
    let is_enough = flags.contains(['K', 'E'])
        && (flags.contains('A') || EVENT_CLASSES.chars().all(|it| flags.contains(it)));
    Ok(Some(if is_enough {
        Ok(())
    } else {
        Err(format!("notify-keyspace-events is '{flags}', and KEA is needed"))
    }))
}

/// Estimates the selected data from the first keys of each database, and notes the types that not every server has.
pub fn sample(
    source: &Endpoint,
    shape: &Shape,
    selection: &Selection,
    target: &Shape,
    lacks: &mut Lacks,
) -> Result<Amount> {
    let (mut amount, mut unsharded_bytes) = (Amount::default(), 0);
    for shard in &shape.shards {
        let bytes_per_key = plan::data_bytes(&shard.info) / shard.info.keys().max(1);
        for (db, count) in
            databases::listed(&shard.info).into_iter().filter(|(db, _)| selection.has_db(*db))
        {
            let mut keys = if side::is_memcached(&shard.info) {
                Vec::new()
            } else {
                first_keys(source, shard.read_from(), db)?
            };
            let seen = keys.len() as u64;
            keys.retain(|key| selection.has_name(key));
            let selected = (count * keys.len() as u64).checked_div(seen).unwrap_or(count);
            amount.keys += selected;
            amount.bytes += selected * bytes_per_key;
            if target.unsharded().has(selection.target_db(db)) {
                unsharded_bytes += selected * bytes_per_key;
            }
            amount.unsharded_per_mille = unsharded_bytes * 1000 / amount.bytes.max(1);
            if !keys.is_empty() {
                note_types(Wire::new(source.open(&shard.read_from().address)?), db, &keys, lacks)?;
            }
        }
    }
    Ok(amount)
}

fn first_keys(source: &Endpoint, shard: &Shard, db: u64) -> Result<Vec<Vec<u8>>> {
    let mut walk = Walk::new(
        Wire::new(source.open(&shard.address)?),
        vec![db],
        &Selection::default(),
        u64::MAX,
    );
    let mut keys = Vec::new();
    while keys.len() < SAMPLE_KEYS
        && let Some(page) = walk.next_page()?
    {
        keys.extend(page.keys);
    }
    Ok(keys)
}

fn note_types(mut wire: Wire, db: u64, keys: &[Vec<u8>], lacks: &mut Lacks) -> Result<()> {
    wire.select(db)?;
    let questions: Vec<_> = keys.iter().map(|key| vec![b"TYPE".as_slice(), key]).collect();
    let mut hashes = Vec::new();
    for (name, reply) in keys.iter().zip(wire.connection.pipeline(&questions)?) {
        if let Err(error) = wire.connection.checked(reply.clone()) {
            // A key may be on its way to another shard.
            if wire::is_served(&wire.connection, reply) {
                continue;
            } else {
                return Err(error.into());
            }
        }
        let type_name = replies::text(&reply);
        let is_common = type_name == "none" || Pager::new(KeyRef { db, name }, type_name).is_some();
        if type_name == "hash" {
            hashes.push(name.as_slice());
        } else if !is_common {
            lacks.types.entry(type_name.to_owned()).or_insert_with(|| shown(name));
        }
    }
    note_field_ttls(&mut wire.connection, &hashes, lacks)
}

/// A source that does not know these commands has no TTLs of fields to copy.
fn note_field_ttls(connection: &mut Connection, hashes: &[&[u8]], lacks: &mut Lacks) -> Result<()> {
    let questions: Vec<_> =
        hashes.iter().map(|key| vec![b"HRANDFIELD".as_slice(), key, SAMPLE_FIELDS]).collect();
    let samples = connection.pipeline(&questions)?;
    let questions: Vec<_> = hashes
        .iter()
        .zip(samples)
        .map(|(key, fields)| {
            let fields = wire::into_strings(fields).unwrap_or_default();
            let count = fields.len().to_string();
            let head = [b"HPEXPIRETIME".as_slice(), key, b"FIELDS", count.as_bytes()];
            head.map(<[u8]>::to_vec).into_iter().chain(fields).collect::<Vec<_>>()
        })
        .collect();
    for (key, times) in hashes.iter().zip(connection.pipeline(&questions)?) {
        if replies::items(&times).iter().any(|time| time.as_integer() > Some(0)) {
            lacks.types.entry(FIELD_TTLS.to_owned()).or_insert_with(|| shown(key));
        }
    }
    Ok(())
}

/// The names of a side's users, unless the list is forbidden.
pub fn users(side: &mut Side, shape: &Shape) -> Result<Option<BTreeSet<String>>> {
    let Some(shard) = shape.shards.first() else { return Ok(None) };
    let names = side
        .connection(shard)?
        .pipeline(&[vec!["ACL", "USERS"]])?
        .pop()
        .and_then(wire::into_strings);
    Ok(names.map(|names| names.iter().map(|name| shown(name)).collect()))
}

/// How far a side's clock is ahead of ours, in milliseconds.
pub fn clock_offset(side: &mut Side, shape: &Shape) -> Result<Option<i64>> {
    let Some(shard) = shape.shards.first() else { return Ok(None) };
    let reply = side.connection(shard)?.pipeline(&[vec!["TIME"]])?.pop().unwrap_or(Value::Null);
    let [seconds, micros] = replies::items(&reply) else { return Ok(None) };
    let parts =
        replies::text(seconds).parse::<i64>().ok().zip(replies::text(micros).parse::<i64>().ok());
    Ok(parts.map(|(seconds, micros)| {
        seconds.saturating_mul(1000).saturating_add(micros / 1000).saturating_sub(side::now().0)
    }))
}

/// Refuses a target that lacks one of the source's databases, or a command that every import needs.
pub fn require_writable(
    target: &Endpoint,
    shape: &Shape,
    source: &Shape,
    selection: &Selection,
) -> Result<()> {
    let databases =
        source.shards.iter().flat_map(|shard| databases::listed(&shard.info)).map(|(db, _)| db);
    let databases: BTreeSet<u64> =
        databases.filter(|db| selection.has_db(*db)).map(|db| selection.target_db(db)).collect();
    let key = selection.trial_key();
    for shard in &shape.shards {
        let mut connection = target.open(&shard.address)?;
        for db in databases.iter().filter(|db| **db != 0) {
            connection
                .call(&["SELECT", &db.to_string()])
                .map_err(|error| writer::no_database(*db, error))?;
        }
        // Without a transaction, the trials would be real writes.
        if refusal(connection.call(&["MULTI"]))?.is_ok() {
            let trials: [Vec<&[u8]>; 4] = [
                vec![b"SET", &key, b""],
                vec![b"RESTORE", &key, b"0", b""],
                vec![b"UNLINK", &key],
                vec![b"RENAME", &key, &key],
            ];
            for reply in connection.pipeline(&trials)? {
                match connection.checked(reply) {
                    Err(error) if error.has_code("NOPERM") || error.has_code("ERR") => {
                        return Err(error.into());
                    }
                    _ => {}
                }
            }
        }
    }
    Ok(())
}
