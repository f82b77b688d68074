//! What each database holds, who uses it, and which of its requests need a single shard. It must never change a node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use larder_cluster::layout::{Node, TOOL_NAME_PREFIX};
use larder_remote::{Connection, Error};

use super::failure::Failure;
use super::measure;
use super::session::Session;
use crate::backup::counted;
use crate::info::Info;
use crate::memory::{SAMPLE, mib};

const NO_OPTION: &str = "none";

/// One database of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Database {
    /// Its number.
    pub number: u8,
    /// Whether it stays whole on the shard of slot 0.
    pub is_unsharded: bool,
    /// Whether it takes no writes, because its kind is changing.
    pub is_closed: bool,
    /// The number of its keys.
    pub keys: u64,
    /// Their size, estimated from a sample.
    pub bytes: u64,
    /// The users that are connected to it, or have sent one of `requests`.
    pub users: BTreeSet<String>,
    /// The requests of the last day that used keys of several slots while it was sharded, with their numbers.
    pub requests: BTreeMap<Request, u64>,
}

/// One kind of request with keys of several slots.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Request {
    /// The user that sent the request.
    pub user: String,
    /// The command, in upper case.
    pub command: String,
    /// The option that allows it on several shards, without atomicity.
    pub option: Option<String>,
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_unsharded { "unsharded" } else { "sharded" };
        let (keys, size) = (counted(self.keys, "key"), mib(self.bytes));
        write!(f, "Database {} is {kind}, and has {keys} in about {size}.", self.number)?;
        match Vec::from_iter(self.users.iter().map(String::as_str)).join(", ") {
            users if users.is_empty() => write!(f, " Nobody is connected to it."),
            users => write!(f, " Its users: {users}."),
        }
    }
}

/// The databases that have keys, clients or remembered requests, or that are unsharded.
///
/// # Errors
/// A node that has answered the survey fails.
pub fn list_databases(session: &mut Session) -> Result<Vec<Database>, Failure> {
    session.require_cluster()?;
    let (unsharded, closed) = (session.layout().unsharded(), session.layout().closed());
    let mut all: BTreeMap<u8, Database> =
        unsharded.iter().chain(closed.iter()).map(|db| (db, Database::default())).collect();
    // Replicas are asked too, because they may have been the primary, and have clients of their own.
    let nodes: Vec<Node> = session.survey().answering().into_iter().cloned().collect();
    for node in nodes {
        let connection = session.pool.connection(&node.address)?;
        add_requests(connection, &mut all)?;
        add_users(connection, &mut all)?;
        if node.owns_slots() {
            add_sizes(connection, &mut all)?;
        }
    }
    let complete = |(number, found): (u8, Database)| {
        let (is_unsharded, is_closed) = (unsharded.contains(number), closed.contains(number));
        let requests = if is_unsharded { BTreeMap::new() } else { found.requests };
        Database { number, is_unsharded, is_closed, requests, ..found }
    };
    Ok(all.into_iter().map(complete).collect())
}

fn add_requests(node: &mut Connection, all: &mut BTreeMap<u8, Database>) -> Result<(), Error> {
    let info = Info::parse(&node.text(&["INFO", "userstats"])?);
    for (number, count) in info.figures("multi_slot_", "count") {
        let line = format!("multi_slot_{number}");
        let part = |name| info.part(&line, name).unwrap_or("").escape_debug().to_string();
        let Ok(db) = part("db").parse() else { continue };
        let option = Some(part("option")).filter(|it| it != NO_OPTION);
        let request =
            Request { user: part("user"), command: part("command").to_uppercase(), option };
        let database = all.entry(db).or_default();
        database.users.insert(request.user.clone());
        *database.requests.entry(request).or_default() += count;
    }
    Ok(())
}

fn add_users(node: &mut Connection, all: &mut BTreeMap<u8, Database>) -> Result<(), Error> {
    let (own_id, list) =
        match (node.call(&["CLIENT", "ID"]), node.text(&["CLIENT", "LIST", "TYPE", "normal"])) {
            (Ok(id), Ok(list)) => (id.as_integer().unwrap_or(0).to_string(), list),
            // The names are only a courtesy, so a user without this right can still resize.
            (Err(error), _) | (_, Err(error)) => {
                return if error.reply().is_some() { Ok(()) } else { Err(error) };
            }
        };
    for line in list.lines() {
        let field = |name: &str| {
            line.split(' ').find_map(|it| it.strip_prefix(name)?.strip_prefix('=')).unwrap_or("")
        };
        let is_tool = field("id") == own_id || field("name").starts_with(TOOL_NAME_PREFIX);
        // Health checks and monitoring stay in database 0 without using it.
        let is_idle = ["NULL", "ping", "info", "role", "auth", "hello"].contains(&field("cmd"));
        if let (Ok(db), false) = (field("db").parse(), is_tool || is_idle && field("db") == "0") {
            all.entry(db).or_default().users.insert(field("user").escape_debug().to_string());
        }
    }
    Ok(())
}

fn add_sizes(node: &mut Connection, all: &mut BTreeMap<u8, Database>) -> Result<(), Error> {
    measure::in_each_database(node, |node, db| {
        let keys = measure::number(&node.call(&["DBSIZE"])?).unwrap_or(0);
        let (Ok(db), 1..) = (db.parse(), keys) else { return Ok(()) };
        let sample = node.pipeline(&vec![vec!["RANDOMKEY"]; SAMPLE])?;
        let sample = sample.iter().filter_map(|key| key.as_bytes());
        let questions: Vec<_> =
            sample.map(|key| vec![b"MEMORY".as_slice(), b"USAGE", key]).collect();
        let sizes: Vec<u64> =
            node.pipeline(&questions)?.iter().filter_map(measure::number).collect();
        let database = all.entry(db).or_default();
        database.keys += keys;
        database.bytes += keys * (sizes.iter().sum::<u64>() / sizes.len().max(1) as u64);
        Ok(())
    })
}
