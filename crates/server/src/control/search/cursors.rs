//! FT.CURSOR, which reads the further rows of an FT.AGGREGATE. Another node's cursor is read over the forwarding links.

use larder_cluster::NodeId;
use larder_commands::{Args, CommandError};

use crate::client::session::Via;
use crate::control::all_slots;
use crate::dispatch::outcome::Retry;
use crate::dispatch::runner::Call;
use crate::search::cursors::{Owner, may_hold};
use crate::server::Server;

/// The reply for a cursor that has ended, or that belongs to another user. Clients match this text.
pub const NOT_FOUND: CommandError = CommandError::text("Cursor not found");

/// The ID of this node, in a cluster.
pub(super) fn own_id(server: &Server) -> Option<NodeId> {
    server.cluster.is_on().then(|| server.cluster.table().myself().map(|node| node.id)).flatten()
}

/// The ID names the cursor. The index is not looked up, because its alias may have moved.
pub(super) fn run(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let is = |at: usize, word: &str| args.at(at).eq_ignore_ascii_case(word.as_bytes());
    let id = args.i64(3).map_err(|_| CommandError::text("Bad cursor ID"))?;
    let reads = is(1, "READ");
    let count = match args.from(4) {
        _ if !reads && !is(1, "DEL") => return Err(CommandError::text("Unknown subcommand")),
        [] => None,
        [_, _] if reads && is(4, "COUNT") => {
            let count = args.i64(5).ok().and_then(|count| usize::try_from(count).ok());
            Some(count.ok_or(CommandError::text("Bad value for COUNT"))?)
        }
        _ => return Err(CommandError::SYNTAX),
    };
    let (server, owner, now) = (call.runner.server, Owner::of(call.session), call.runner.now);
    let cursors = server.search.cursors();
    let found = if reads {
        let batch = cursors.lock().read(id, &owner, count, now);
        batch.map(|batch| batch.write(call.dialect(), &mut call.reply())).ok_or(NOT_FOUND)
    } else {
        let closed = cursors.lock().close(id, &owner, now);
        closed.map(|_| call.reply().ok()).ok_or(CommandError::text("Cursor does not exist"))
    };
    let is_elsewhere = |own: NodeId| {
        server.cluster.table().nodes.iter().any(|node| node.id != own && may_hold(&node.id, id))
    };
    if found.is_ok() || call.session.via == Via::Link || !own_id(server).is_some_and(is_elsewhere) {
        return found;
    }
    if call.in_exec {
        return Err(all_slots::not_nested(args, "needs the cursor of another node"));
    }
    call.retry = Some(Retry::Forward);
    Ok(())
}
