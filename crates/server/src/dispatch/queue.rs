//! The queue of an open transaction. `control::transactions` has the commands that begin and run it.

use larder_commands::rules::{Special, Touches};
use larder_commands::{Args, Command, CommandError, Flags};
use larder_engine::Engine;
use larder_protocol::reply::Reply;
use larder_store::DbIndex;

use crate::client::queued::Queued;
use crate::client::session::{Multi, Plan, Session};
use crate::request::Request;
use crate::server::Server;
use crate::server::leaving::forget_watches;

/// The reply to EXEC after a command was refused.
pub fn broken(multi: &Multi) -> CommandError {
    const BROKEN: CommandError =
        CommandError::text("EXECABORT Transaction discarded because of previous errors.");
    multi.refusal.as_deref().map_or(BROKEN, discarded)
}

/// The reply to an EXEC that this error has kept from running.
pub fn discarded(fault: &CommandError) -> CommandError {
    const DISCARDED: &[u8] = b"EXECABORT Transaction discarded because of: ";
    let text = fault.as_bytes();
    let reason = text.strip_prefix(b"ERR ").or(text.strip_prefix(DISCARDED)).unwrap_or(text);
    CommandError::quoting([DISCARDED, reason].concat())
}

/// Whether a request selects the database `db`. StackExchange.Redis queues such a SELECT of the current one after each script.
pub fn selects(engine: &Engine, (row, args): (&Command, Args<'_>), db: DbIndex) -> bool {
    matches!(row.rules.touches, Touches::NextDatabase) && database_at(engine, args, 1) == Some(db)
}

/// The reply to a command that an inspection may not contain.
pub const NOT_A_READ: CommandError =
    CommandError::text("ERR Only commands that read keys may follow MULTI.INSPECT");

/// Queues a request, which has these flags.
pub fn queue(engine: &Engine, session: &mut Session, request: &Request<'_>, flags: Flags) {
    let (entry, args) = (request.entry, request.args);
    let Some(multi) = &mut session.multi else { unreachable!("only an open transaction queues") };
    multi.needs_memory |= flags.has(Flags::DENYOOM);
    multi.writes |= flags.has(Flags::WRITE);
    multi.stores |= flags.always_writes();
    multi.needs_loaded |= !flags.has(Flags::LOADING);
    multi.needs_settled |= flags.has(Flags::NO_ASYNC_LOADING);
    multi.needs_fresh |= !flags.has(Flags::STALE);
    if let Touches::NextDatabase = entry.command.rules.touches {
        // One that fails leaves the database as it is.
        multi.selected = database_at(engine, args, 1).or(multi.selected);
    }
    add_to_plan(&mut multi.plan, request, selects(engine, (entry.command, args), session.db));
    let queued = Queued::new(args);
    multi.bytes += queued.memory();
    multi.queue.push(queued);
    Reply::new(&mut session.out, session.version).simple("QUEUED");
}

fn add_to_plan(plan: &mut Plan, request: &Request<'_>, changes_nothing: bool) {
    let (entry, args) = (request.entry, request.args);
    for key in &request.keys {
        if plan.slots.last() != Some(&key.at.slot) {
            plan.slots.push(key.at.slot);
        }
    }
    plan.estimate = plan.estimate.plus(entry.cost.of_arguments(args));
    plan.depends_on_values |= request.depends_on_values();
    plan.has_control |= entry.control.is_some();
    plan.has_scripts |= entry.runs_scripts;
    plan.needs_exclusive |= match entry.control {
        Some(_) if changes_nothing => false,
        Some(_) => !entry.runs_scripts && !entry.command.rules.has(Special::SelfContained),
        None => entry.command.needs_whole_keyspace(args),
    };
}

/// The database that an argument names, if there is such a database.
pub fn database_at(engine: &Engine, args: Args<'_>, at: usize) -> Option<DbIndex> {
    let number = u8::try_from(args.i64(at).ok()?).ok()?;
    (usize::from(number) < engine.keyspace.databases()).then_some(DbIndex(number))
}

/// Ends a transaction whose EXEC was refused.
pub fn abort(server: &Server, session: &mut Session, fault: &CommandError) -> CommandError {
    session.multi = None;
    forget_watches(&server.node.engine, session);
    discarded(fault)
}

/// The queued requests as arguments.
pub fn words_of(multi: &Multi) -> Vec<Vec<&[u8]>> {
    multi.queue.iter().map(|queued| queued.words().into_vec()).collect()
}

/// Finds commands and keys of the queued requests.
pub fn resolve<'q>(engine: &Engine, words: &'q [Vec<&'q [u8]>]) -> Vec<Request<'q>> {
    words.iter().map(|words| resolve_one(engine, words)).collect()
}

/// Finds the command and the keys of one queued request.
pub fn resolve_one<'q>(engine: &Engine, words: &'q [&'q [u8]]) -> Request<'q> {
    let args = Args::new(words);
    let Some(entry) = engine.registry.find(args.at(0)) else {
        unreachable!("only known commands are queued")
    };
    Request::resolve(&engine.keyspace, entry, args, None)
}
