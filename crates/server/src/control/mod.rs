//! The server's own commands: connection, server, pub/sub, transactions. A row and a function each, in
//! the file of their theme; `table` lists them. They see the caller's session and, in the exclusive section, all clients.

pub mod acl;
mod all_slots;
pub mod client;
pub mod cluster;
pub mod command;
pub mod config;
pub mod connection;
pub mod debug;
mod docs;
mod forwarding;
mod functions;
pub mod invalidation;
mod key_history;
pub mod key_stats;
pub mod latency;
mod lone_primary;
pub mod memcached;
pub mod memory;
mod migrate;
mod modules;
mod nested;
pub mod observe;
mod operator;
pub mod persistence;
pub mod pubsub;
mod reader;
mod regions;
pub mod replication;
pub mod scripting;
pub mod search;
mod sentinel;
pub mod server;
pub mod settings;
pub mod table;
pub mod transactions;
pub mod user_changes;
mod valkey_fields;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use larder_base::time::Millis;
use larder_commands::{Args, Command, CommandError};
use larder_engine::registry::Entry;
use larder_engine::request;

use crate::blocking::Waiter;
use crate::dispatch::runner::Call;
use crate::pubsub::Address;

/// The tips of a command that a cluster client is to send to every node.
const ON_ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

/// A client begins to wait for something other than a key.
fn waiter(
    call: &mut Call<'_, '_, '_>,
    entry: Entry,
    args: Args<'_>,
    deadline: Option<Millis>,
) -> Arc<Waiter> {
    let waiter = Arc::new(Waiter {
        address: Address { worker: call.runner.worker, token: call.token },
        author: Default::default(),
        entry,
        args: request::owned(args),
        db: call.session.db,
        version: call.session.version,
        deadline,
        worked: AtomicU64::new(0),
        unheard: AtomicBool::new(false),
        has_left: None,
        ended: AtomicBool::new(false),
        serving: parking_lot::Mutex::default(),
        keys: Vec::new(),
        group: None,
        starts_over: false,
    });
    call.session.waiting = Some(Arc::clone(&waiter));
    waiter
}

/// The name of the subcommand that a request chose; dispatch has seen that there is one.
fn named(args: Args<'_>, rows: &'static [Command]) -> &'static str {
    rows.iter().find(|row| args.is(1, row.name)).map_or("", |row| row.name)
}

/// The error for a subcommand with words it does not take.
fn bad_subcommand(args: Args<'_>) -> CommandError {
    let name = String::from_utf8_lossy(args.at(0)).to_ascii_uppercase();
    let sub: String = String::from_utf8_lossy(args.at(1)).chars().take(128).collect();
    CommandError::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{sub}'. Try {name} HELP."
    ))
}
