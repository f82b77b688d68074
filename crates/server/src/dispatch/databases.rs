//! The part of the cluster's gate that concerns the kinds of database: no request joins a sharded and an unsharded one, and a
//! closed one takes no writes. `routing` decides where a request runs.

use larder_base::Slot;
use larder_commands::rules::{Special, Touches};
use larder_commands::{Args, CommandError, Flags};
use larder_engine::restrictions::Restriction;
use larder_store::DbIndex;

use super::queue;
use crate::client::session::{PortRole, Session};
use crate::request::Request;
use crate::server::Server;

/// The database in which a request will run. A queued one runs where its transaction has selected by then.
#[inline]
pub fn selected(session: &Session, request: &Request<'_>) -> DbIndex {
    let selected = session.multi.as_ref().and_then(|multi| multi.selected);
    selected.filter(|_| !request.entry.is_exec).unwrap_or(session.db)
}

/// Whether this node serves all keys of a database on this port.
pub fn is_whole_here(server: &Server, db: DbIndex, port: PortRole) -> bool {
    match server.node.engine.keyspace.is_unsharded(db) {
        true => server.cluster.is_open_to(port, Slot::HOME.get()),
        false => server.cluster.are_all_open_to(port),
    }
}

/// Checks a client's request, or a call of a script.
///
/// # Errors
/// The client's reply.
#[inline]
pub fn check(
    server: &Server,
    session: &Session,
    request: &Request<'_>,
    in_script: bool,
) -> Result<(), CommandError> {
    let restrictions = &server.node.engine.restrictions;
    match restrictions.has_any([Restriction::Unsharded, Restriction::ClosedDatabase]) {
        true => check_closely(server, session, request, in_script),
        false => Ok(()),
    }
}

#[inline(never)]
fn check_closely(
    server: &Server,
    session: &Session,
    request: &Request<'_>,
    in_script: bool,
) -> Result<(), CommandError> {
    let (engine, mut db) = (&server.node.engine, selected(session, request));
    let Some(multi) = session.multi.as_ref().filter(|_| request.entry.is_exec) else {
        return check_one(server, &mut db, request, in_script || session.multi.is_some());
    };
    // A database may have been closed, or have changed its kind, since the commands were queued.
    if multi.plan.needs_exclusive || engine.restrictions.has(Restriction::ClosedDatabase) {
        for words in &queue::words_of(multi) {
            check_one(server, &mut db, &queue::resolve_one(engine, words), true)?;
        }
    }
    Ok(())
}

/// Follows a SELECT in `db`. `is_nested`: the request is part of a script or transaction.
fn check_one(
    server: &Server,
    db: &mut DbIndex,
    request: &Request<'_>,
    is_nested: bool,
) -> Result<(), CommandError> {
    let (engine, command, args) = (&server.node.engine, request.entry.command, request.args);
    let named = |at| queue::database_at(engine, args, at);
    let (own, touches) = (*db, command.rules.touches);
    let other = match touches {
        Touches::NextDatabase if is_nested => named(1).inspect(|next| *db = *next),
        Touches::TargetDatabase => named(2),
        Touches::OptionalDatabase => {
            (3..args.len()).rfind(|at| args.is(*at, "DB")).and_then(|at| named(at + 1))
        }
        _ => None,
    };
    let is_unsharded = |db| engine.keyspace.is_unsharded(db);
    if let Some(other) = other.filter(|other| is_unsharded(*other) != is_unsharded(own)) {
        let [whole, spread] = if is_unsharded(own) { [own, other] } else { [other, own] };
        return Err(CommandError::new(format!(
            "ERR Database {} is unsharded and database {} is sharded, so their keys may be on different shards, and no command, \
             script or transaction can use both. Send separate requests, such as DUMP and RESTORE",
            whole.0, spread.0
        )));
    }
    if request.keys.is_empty() {
        return Ok(());
    }
    if command.rules.has(Special::Migrates)
        && is_unsharded(own)
        && named(4).is_some_and(is_unsharded)
        && names_member(server, args)
    {
        return Err(CommandError::new(format!(
            "ERR Database {} is unsharded, so its keys stay on the shard of slot 0, and cannot be migrated within the cluster",
            own.0
        )));
    }
    if engine.restrictions.has(Restriction::ClosedDatabase)
        && command.row(args).flags.has(Flags::WRITE)
    {
        let closed = *server.cluster.closed_databases.lock();
        if let Some(db) = [own].into_iter().chain(other).find(|db| closed.contains(db.0)) {
            return Err(CommandError::new(format!(
                "TRYAGAIN Database {} takes no writes while it changes between sharded and unsharded. If this lasts, run that \
                 'larder cluster database' command again",
                db.0
            )));
        }
    }
    Ok(())
}

/// Whether the target of MIGRATE is a node of this cluster. Under another name, that node refuses the keys itself.
fn names_member(server: &Server, args: Args<'_>) -> bool {
    let port = args.i64(2).ok().and_then(|port| u16::try_from(port).ok());
    server.cluster.table().nodes.iter().any(|node| {
        [&node.host, &node.hostname].iter().any(|host| host.as_bytes() == args.at(1))
            && port.is_some_and(|port| [node.ports.plain, node.ports.tls].contains(&port))
    })
}
