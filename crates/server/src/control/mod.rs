//! The server's own commands: connection, server, pub/sub, transactions. A row and a function each, in
//! the file of their theme; they see the session and, in the exclusive section, everybody's.

pub mod acl;
pub mod client;
pub mod cluster;
pub mod command;
pub mod config;
pub mod connection;
pub mod debug;
mod docs;
mod functions;
pub mod latency;
pub mod memory;
mod migrate;
mod modules;
pub mod observe;
pub mod persistence;
pub mod pubsub;
pub mod replication;
mod scripting;
pub mod server;
mod valkey_fields;

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, LazyLock};

use larder_base::time::Millis;
use larder_commands::{Args, Command, CommandError};
use larder_engine::registry::{Entry, Registry};
use larder_protocol::reply::Reply;
use larder_store::keyspace::Located;
use larder_store::{DbIndex, View};

pub use self::scripting::answer_beside_script;
use crate::blocking::Waiter;
use crate::client::Client;
use crate::dispatch::{self, CommandRunner, Others, Verdict};
use crate::durability::record::Transaction;
use crate::pubsub::Address;
use crate::server::{Server, now};

/// The tips of a command that a cluster client is to send to every node.
const ON_ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

/// The surroundings of one control command.
pub struct Session<'s, 'w, 'g> {
    /// The worker's part.
    pub runner: &'s mut CommandRunner<'w>,
    /// The client that asks.
    pub client: &'s mut Client,
    /// The client's token on this worker.
    pub token: u64,
    /// All workers' states, in the exclusive section; the asking client is not in them.
    pub others: Option<&'s mut Others<'g>>,
    /// It is part of a transaction, more of which may follow.
    pub in_exec: bool,
    /// What the commands of a transaction or a script have done, in the exclusive section.
    pub transaction: Option<Transaction<'w>>,
    /// Messages for the replicas, encoded, that follow the effects of the script which runs under the locks of its slots.
    pub postponed: Option<Vec<Vec<u8>>>,
    /// Whether the command was run after all, or must come again.
    pub verdict: Verdict,
}

impl<'w> Session<'_, 'w, '_> {
    /// The reply being written.
    pub fn reply(&mut self) -> Reply<'_> {
        Reply::new(&mut self.client.out, self.client.version)
    }

    /// Locks the slots of these keys. `None` if somebody holds one of them for long: the command then comes again, and others of its
    /// worker are served meanwhile.
    pub fn lock<'v>(
        &mut self,
        keys: impl IntoIterator<Item = (DbIndex, Located)>,
    ) -> Option<View<'v>>
    where
        'w: 'v,
    {
        let server: &'w Server = self.runner.server;
        let mut view = server.keyspace.view_none(&server.settings, self.client.db, self.runner.now);
        // Within a transaction there is no way back, and no script that could hold them.
        if self.others.is_none() && !self.in_exec {
            view.limit_wait(dispatch::patience);
        }
        view.lock_many(keys);
        if view.has_given_up() {
            dispatch::note_barred();
            self.verdict = Verdict::Barred;
            return None;
        }
        self.runner.now = view.keep_time(now);
        Some(view)
    }

    /// Lets the client hear what is on its way to it. Whoever published that has counted it as received: it comes before
    /// the client stops listening, or it would not be told any more.
    pub fn hear_first(&mut self) {
        if self.client.subscription_count() == 0 {
            return;
        }
        let Some(worker) = self.runner.server.workers.get(self.runner.worker) else { return };
        for message in worker.messages_for(self.token) {
            self.client.push_message(&message);
        }
    }
}

/// The function behind a control command.
pub type ControlFn =
    for<'s, 'w, 'g, 'x, 'b> fn(&'x mut Session<'s, 'w, 'g>, Args<'b>) -> Result<(), CommandError>;

/// A control command: its row, its function, and whether it runs in the exclusive section.
pub struct ControlCommand {
    /// The row.
    pub command: Command,
    /// The function.
    pub run: ControlFn,
    /// Whether a request needs the exclusive section.
    pub exclusive: fn(Args<'_>) -> bool,
    /// Whether a request reads metrics, so that the reports of the workers must be collected first.
    pub reads_metrics: fn(Args<'_>) -> bool,
}

impl ControlCommand {
    /// One that runs on its own worker alone.
    pub const fn new(command: Command, run: ControlFn) -> ControlCommand {
        ControlCommand { command, run, exclusive: |_| false, reads_metrics: |_| false }
    }

    /// One that runs in the exclusive section.
    pub const fn exclusive(command: Command, run: ControlFn) -> ControlCommand {
        ControlCommand { command, run, exclusive: |_| true, reads_metrics: |_| false }
    }

    /// One of which only some requests run in the exclusive section.
    pub const fn sometimes_exclusive(
        command: Command,
        run: ControlFn,
        exclusive: fn(Args<'_>) -> bool,
    ) -> ControlCommand {
        ControlCommand { command, run, exclusive, reads_metrics: |_| false }
    }

    /// One of which some or all requests read metrics.
    pub const fn reading_metrics(
        command: Command,
        run: ControlFn,
        reads_metrics: fn(Args<'_>) -> bool,
    ) -> ControlCommand {
        ControlCommand { command, run, exclusive: |_| false, reads_metrics }
    }
}

/// All control commands.
pub fn commands() -> impl Iterator<Item = &'static ControlCommand> {
    [
        acl::COMMANDS,
        connection::COMMANDS,
        cluster::COMMANDS,
        client::COMMANDS,
        server::COMMANDS,
        command::COMMANDS,
        debug::COMMANDS,
        modules::COMMANDS,
        functions::COMMANDS,
        latency::COMMANDS,
        memory::COMMANDS,
        migrate::COMMANDS,
        observe::COMMANDS,
        persistence::COMMANDS,
        pubsub::COMMANDS,
        replication::COMMANDS,
        scripting::COMMANDS,
        crate::transactions::COMMANDS,
    ]
    .into_iter()
    .flatten()
}

/// The server's own commands, in the order that [`RegisteredCommand::control`] counts them.
static OWN: LazyLock<Vec<&'static ControlCommand>> = LazyLock::new(|| commands().collect());

/// All commands by name, some under other names (`rename-command`).
pub fn registry(renamed: &[(String, String)]) -> Registry {
    Registry::new(commands().map(|control| &control.command), renamed)
}

/// The server's function for a command; `None` for data commands.
#[inline]
pub fn control_of(entry: Entry) -> Option<&'static ControlCommand> {
    OWN.get(entry.control?).copied()
}

/// The full names of all commands and subcommands, whatever the configuration calls them, each at its position in per-command
/// statistics.
pub fn table() -> impl Iterator<Item = (String, &'static Command)> {
    let own = commands().map(|control| &control.command);
    larder_commands::families().chain(own).flat_map(|command| {
        let sub = |sub: &'static Command| (format!("{}|{}", command.name, sub.name), sub);
        std::iter::once((command.name.to_owned(), command))
            .chain(command.subcommands.iter().map(sub))
    })
}

/// What a RESP2 connection may do while it is subscribed.
pub fn allowed_when_subscribed(name: &str) -> bool {
    matches!(
        name,
        "subscribe"
            | "unsubscribe"
            | "psubscribe"
            | "punsubscribe"
            | "ssubscribe"
            | "sunsubscribe"
            | "ping"
            | "quit"
            | "reset"
    )
}

/// Runs a control command; what is wrong with the choice of a subcommand is found here, for all of them.
///
/// # Errors
/// The command's own, and those of an unknown subcommand and of its number of arguments.
pub fn run(
    session: &mut Session<'_, '_, '_>,
    control: &'static ControlCommand,
    args: Args<'_>,
) -> Result<(), CommandError> {
    let command = &control.command;
    if !command.subcommands.is_empty() && args.len() > 1 {
        let Some((_, sub)) = command.subcommand(args) else {
            return Err(unknown_subcommand(args));
        };
        if !sub.fits(args.len()) {
            return Err(CommandError::arity(&format!("{}|{}", command.name, sub.name)));
        }
        let is_off = command.name == "cluster" && !session.runner.server.cluster.is_on();
        if sub.name == "help" && !is_off {
            help(session, command);
            return Ok(());
        }
    }
    (control.run)(session, args)
}

/// A client begins to wait for something other than a key.
fn waiter(
    session: &mut Session<'_, '_, '_>,
    entry: Entry,
    args: Args<'_>,
    deadline: Option<Millis>,
) -> Arc<Waiter> {
    let waiter = Arc::new(Waiter {
        address: Address { worker: session.runner.worker, token: session.token },
        entry,
        args: dispatch::owned(args),
        db: session.client.db,
        version: session.client.version,
        deadline,
        worked: AtomicU64::new(0),
        unheard: AtomicBool::new(false),
        ended: AtomicBool::new(false),
        serving: parking_lot::Mutex::default(),
        keys: Vec::new(),
        group: None,
    });
    session.client.waiting = Some(Arc::clone(&waiter));
    waiter
}

/// The name of the subcommand that a request chose; `run` has seen that there is one.
fn named(args: Args<'_>, rows: &'static [Command]) -> &'static str {
    rows.iter().find(|row| args.is(1, row.name)).map_or("", |row| row.name)
}

/// The error for a subcommand that does not exist.
fn unknown_subcommand(args: Args<'_>) -> CommandError {
    let name = String::from_utf8_lossy(args.at(0)).to_ascii_uppercase();
    let sub: String = String::from_utf8_lossy(args.at(1)).chars().take(128).collect();
    CommandError::new(format!("ERR unknown subcommand '{sub}'. Try {name} HELP."))
}

/// The error for a subcommand with words it does not take.
fn bad_subcommand(args: Args<'_>) -> CommandError {
    let name = String::from_utf8_lossy(args.at(0)).to_ascii_uppercase();
    let sub: String = String::from_utf8_lossy(args.at(1)).chars().take(128).collect();
    CommandError::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{sub}'. Try {name} HELP."
    ))
}

/// The answer to HELP: the subcommands with their arguments and what they are for.
fn help(session: &mut Session<'_, '_, '_>, command: &Command) {
    let subs = command.subcommands.iter().filter(|sub| sub.name != "help");
    help_of(session, command.name, subs.map(|sub| (sub.name, sub.usage, sub.summary)));
}

/// The same for subcommands that are no rows of the table: name, arguments, purpose.
fn help_of(
    session: &mut Session<'_, '_, '_>,
    name: &str,
    subs: impl Iterator<Item = (&'static str, &'static str, &'static str)> + Clone,
) {
    let name = name.to_ascii_uppercase();
    let mut reply = session.reply();
    reply.array(subs.clone().count() * 2 + 3);
    reply.simple(&format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    for (sub, usage, summary) in subs {
        reply.simple(format!("{} {usage}", sub.to_ascii_uppercase()).trim_end());
        reply.simple(&format!("    {summary}"));
    }
    reply.simple("HELP");
    reply.simple("    Print this help.");
}
