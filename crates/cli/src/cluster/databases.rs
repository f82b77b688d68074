//! `larder cluster database`: its arguments and its table. It must never decide what happens to a database.

use clap::{Args, Subcommand};
use larder_admin::operation::{self, Database};
use larder_admin::{Access, Address};
use serde_json::{Value, json};

use super::Target;
use super::console::{self, say};
use crate::keys::bytes;

#[derive(Subcommand)]
pub enum Action {
    /// Show each database with its kind, its size, its users, and its requests that need one shard
    List {
        /// Any node of the cluster, as HOST:PORT or a redis:// URL
        address: Address,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Keep databases whole on one shard, where all scripts and transactions work
    Unshard(Change),
    /// Let databases spread over all shards again
    Shard(Change),
}

#[derive(Args)]
pub struct Change {
    #[command(flatten)]
    target: Target,
    /// The numbers of the databases
    #[arg(required = true, value_name = "DATABASE", value_delimiter = ',')]
    numbers: Vec<u8>,
    /// Delete their keys, which the change needs if the cluster has several shards
    #[arg(long)]
    accept_loss: bool,
}

impl Action {
    pub fn run(&self, access: Access) -> Result<(), String> {
        match self {
            Action::List { address, json } => list(access, address, *json),
            Action::Unshard(change) => change.run(access, true),
            Action::Shard(change) => change.run(access, false),
        }
    }
}

impl Change {
    fn run(&self, access: Access, is_unsharded: bool) -> Result<(), String> {
        let numbers = self.numbers.iter().copied().collect();
        self.target.conduct.run(access, &self.target.address, |session| {
            session.accept(operation::Harm::Loss, self.accept_loss);
            operation::set_databases(session, numbers, is_unsharded)
        })
    }
}

fn list(access: Access, address: &Address, as_json: bool) -> Result<(), String> {
    let databases = operation::list_databases(&mut console::open_to_read(access, address)?)
        .map_err(|failure| console::explain(&failure, "Nothing was listed."))?;
    if as_json {
        say(&format!("{:#}", Value::from_iter(databases.iter().map(json_of))));
    } else {
        let titles = ["DATABASE", "KIND", "KEYS", "SIZE", "USERS", "REQUESTS ACROSS SLOTS"];
        let rows: Vec<_> =
            [titles.map(str::to_owned)].into_iter().chain(databases.iter().map(row)).collect();
        say(console::table(&rows).trim_end());
    }
    Ok(())
}

fn row(database: &Database) -> [String; 6] {
    let list =
        |items: Vec<String>| if items.is_empty() { "-".to_owned() } else { items.join(", ") };
    let requests = database.requests.iter();
    let kind = if database.is_unsharded { "unsharded" } else { "sharded" };
    [
        database.number.to_string(),
        format!("{kind}{}", if database.is_closed { ", closed" } else { "" }),
        database.keys.to_string(),
        bytes(database.bytes),
        list(database.users.iter().cloned().collect()),
        list(
            requests.map(|(it, count)| format!("{count} {} by {}", it.command, it.user)).collect(),
        ),
    ]
}

fn json_of(database: &Database) -> Value {
    let requests = database.requests.iter().map(|(it, count)| {
        json!({ "user": it.user, "command": it.command, "option": it.option, "count": count })
    });
    json!({
        "database": database.number,
        "unsharded": database.is_unsharded,
        "closed": database.is_closed,
        "keys": database.keys,
        "bytes": database.bytes,
        "users": database.users,
        "requests_across_slots": Value::from_iter(requests),
    })
}
