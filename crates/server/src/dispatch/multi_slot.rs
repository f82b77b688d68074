//! Counts the requests that one shard serves and a second would refuse, so that a plan for more shards can name them, and those
//! that several shards have refused. Requests on one key never come here.

use larder_base::Slot;
use larder_commands::rules::{Forwarding, Route, Special, Touches};
use larder_commands::{Args, Command};

use super::queue;
use crate::client::session::{Session, Via};
use crate::request::Request;
use crate::server::Server;
use crate::system::clock::uptime_ms;
use crate::telemetry::cross_slot::NO_OPTION;

/// Whether a session may use any keys together only because the cluster has a single shard.
pub fn relies_on_one_shard(server: &Server, session: &Session) -> bool {
    session.via != Via::Direct
        && server.cluster.are_all_open_to(session.port)
        && !server.node.engine.keyspace.is_unsharded(session.db)
}

/// Whether a command looks at the whole database, which a script or transaction can do only on one shard.
pub fn covers_database(row: &Command) -> bool {
    row.rules.route == Route::Scan || row.rules.has(Special::WholeDatabase)
}

/// Counts a request of a session that may use any keys together, if the request depends on that.
pub(super) fn note_request(server: &Server, session: &Session, request: &Request<'_>) {
    let row = request.entry.command.row(request.args);
    let option = if let Some(multi) = session.multi.as_ref().filter(|_| request.entry.is_exec) {
        let watched = session.watches.keys.keys().map(|(_, key)| Slot::of_key(key).get());
        let is_wide = |words: &Vec<&[u8]>| {
            covers_database(queue::resolve_one(&server.node.engine, words).entry.command)
        };
        if (multi.plan.needs_exclusive || multi.plan.has_control)
            && queue::words_of(multi).iter().any(is_wide)
        {
            return note(server, session, (request.entry.command.name, NO_OPTION));
        }
        let compared = request.keys.iter().map(|key| key.at.slot);
        if !differ(multi.plan.slots.iter().copied().chain(watched).chain(compared)) {
            return;
        }
        if session.watches.keys.is_empty() && request.keys.is_empty() {
            "forward-split-transactions"
        } else {
            NO_OPTION
        }
    } else {
        let is_queued = session.multi.is_some();
        let option = match (row.rules.route_of(request.args), row.rules.forwarding) {
            (Route::Owner, Forwarding::Combine(_) | Forwarding::PopsFirst) if !is_queued => return,
            (Route::Owner, Forwarding::Rename { .. }) if !is_queued => {
                "forward-rename-across-slots"
            }
            (Route::Owner, _) => NO_OPTION,
            _ => return,
        };
        if !differ(request.keys.iter().map(|key| key.at.slot)) {
            return;
        }
        option
    };
    note(server, session, (request.entry.command.name, option));
}

/// Counts a script that has touched a key outside the slot of its first declared one, unless its declared keys have counted already.
pub fn note_script(server: &Server, session: &Session, args: Args<'_>) {
    let Some(entry) = server.node.engine.registry.find(args.at(0)) else { return };
    let request = Request::resolve(&server.node.engine.keyspace, entry, args, None);
    if !differ(request.keys.iter().map(|key| key.at.slot)) {
        note(server, session, (entry.command.name, NO_OPTION));
    }
}

/// Counts a SORT whose patterns lead into other slots.
pub(super) fn note_patterns(server: &Server, session: &Session, request: &Request<'_>) {
    let (command, args) = (request.entry.command, request.args);
    let leaves = |at: usize| {
        let pattern = args.at(at + 1);
        (args.is(at, "BY") || args.is(at, "GET"))
            && pattern.contains(&b'*')
            && Slot::of_key(pattern) != Slot::of_key(args.at(1))
    };
    if !matches!(command.rules.touches, Touches::KeysByPatterns)
        || server.node.engine.keyspace.is_unsharded(session.db)
        || !(2..args.len()).any(leaves)
    {
        return;
    }
    match relies_on_one_shard(server, session) {
        true => note(server, session, (command.name, NO_OPTION)),
        false => note_refusal(server, session, command.name),
    }
}

/// Counts a request that was refused because its keys may be on several shards.
pub fn note_refusal(server: &Server, session: &Session, command: &'static str) {
    server.node.key_stats.cross_slot.note_error(uptime_ms());
    // A client with cluster support gets the same refusal from a single shard.
    if session.via != Via::Direct {
        note(server, session, (command, NO_OPTION));
    }
}

fn note(server: &Server, session: &Session, kind: (&'static str, &'static str)) {
    let user = session.login.user.as_ref().map_or(&b"default"[..], |user| user.name());
    server.node.key_stats.cross_slot.note_use(user, session.db.0, kind, uptime_ms());
}

fn differ(mut slots: impl Iterator<Item = u16>) -> bool {
    slots.next().is_some_and(|first| slots.any(|slot| slot != first))
}
