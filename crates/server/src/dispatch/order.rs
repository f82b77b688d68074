//! The gate that keeps a write behind the writes of clients that have hung up while they waited.

use larder_commands::{Args, Flags};
use larder_engine::Engine;

use super::outcome::Stop;
use crate::client::flow::Wait;
use crate::client::session::Session;
use crate::node::Node;
use crate::request::Request;
use crate::scheduler::departed::Writes;
use crate::scheduler::queues::Resource;

#[cold]
pub(super) fn check(node: &Node, session: &Session, request: &Request<'_>) -> Result<(), Stop> {
    let mut writes = Writes::default();
    if request.entry.is_exec {
        writes = queued_writes(&node.engine, session);
    } else if session.multi.is_none() {
        add_writes(&node.engine, request.args, &mut writes);
    }
    match node.scheduler.rules().departed.ahead_of(session.id, session.stream, &writes) {
        Some(client) => Err(Stop::Wait(Wait::For(Resource::Departed(client)))),
        None => Ok(()),
    }
}

/// The keys that a session's open transaction would write.
pub fn queued_writes(engine: &Engine, session: &Session) -> Writes {
    let mut writes = Writes::default();
    for queued in session.multi.iter().flat_map(|multi| &multi.queue) {
        add_writes(engine, Args::new(&queued.words()), &mut writes);
    }
    writes
}

/// Adds the keys that a request may write. A script may write any, because it need not declare them.
pub fn add_writes(engine: &Engine, args: Args<'_>, writes: &mut Writes) {
    let Some(entry) = engine.registry.find(args.at(0)).filter(|it| it.command.fits(args.len()))
    else {
        return;
    };
    let flags = entry.command.row(args).flags;
    if entry.runs_scripts && !flags.has(Flags::READONLY) {
        *writes = Writes::Unknown;
    } else if flags.has(Flags::WRITE) {
        let request = Request::resolve(&engine.keyspace, entry, args, None);
        writes.add(request.keys.iter().map(|key| key.at.hash));
    }
}
