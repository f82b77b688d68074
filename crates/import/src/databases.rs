//! Finds the databases of a node that hold keys. It must never take a missing section of INFO for an empty node.

use larder_admin::{Cause, Connection, Info};
use larder_base::sort::CompactSort;

use crate::stop::Result;

/// Ends the search on a server that accepts every SELECT.
const PROBED_MAX: u64 = 1024;

/// The databases with keys that INFO lists, in ascending order, each with the number of its keys.
pub fn listed(info: &Info) -> Vec<(u64, u64)> {
    let numbered = |(db, keys): (&str, u64)| Some((db.parse().ok()?, keys));
    let mut all: Vec<_> =
        info.figures("db", "keys").filter_map(numbered).filter(|(_, keys)| *keys > 0).collect();
    all.compact_sort();
    all
}

/// The same for a node, also if its INFO has no such section. The connection must have database 0 selected, and keeps it.
pub fn of(connection: &mut Connection) -> Result<Vec<(u64, u64)>> {
    match connection.text(&["INFO", "keyspace"]) {
        Ok(text) if text.contains("# Keyspace") => Ok(listed(&Info::parse(&text))),
        Err(error) if !error.has_code("ERR") => Err(error.into()),
        _ => probe(connection),
    }
}

/// The same without INFO, by selecting each database in turn.
pub fn probe(connection: &mut Connection) -> Result<Vec<(u64, u64)>> {
    let (mut found, mut db) = (Vec::new(), 0);
    loop {
        // A database that cannot be counted has to be walked.
        found.extend(Some((db, size(connection)?.unwrap_or(1))).filter(|(_, keys)| *keys > 0));
        match connection.call(&["SELECT", &(db + 1).to_string()]) {
            Ok(_) if db < PROBED_MAX => db += 1,
            Ok(_) => break,
            Err(error) if error.has_code("ERR") || error.has_code("NOPERM") => break,
            Err(error) => return Err(error.into()),
        }
    }
    if db != 0 {
        connection.call(&["SELECT", "0"])?;
    }
    Ok(found)
}

/// The number of keys without a TTL in all databases that INFO lists.
pub fn keys_without_ttl(info: &Info) -> u64 {
    info.keys().saturating_sub(info.figures("db", "expires").map(|(_, count)| count).sum())
}

/// The keys in the selected database. `None` if the node refuses to count them.
pub fn size(connection: &mut Connection) -> Result<Option<u64>> {
    match connection.call(&["DBSIZE"]) {
        Ok(reply) => Ok(reply.as_integer().map(i64::unsigned_abs)),
        Err(error) if matches!(error.cause, Cause::Reply(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
