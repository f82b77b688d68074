//! Counts the requests that one shard serves and a second would refuse, so that a plan for more shards can name them. Requests on
//! one key never come here.

use larder_base::Slot;
use larder_commands::Args;
use larder_commands::rules::{Forwarding, Route};

use crate::client::session::Session;
use crate::request::Request;
use crate::server::Server;
use crate::system::clock::uptime_ms;
use crate::telemetry::cross_slot::NO_OPTION;

/// Counts a request of a session that may use any keys together, if the request depends on that.
pub(super) fn note_request(server: &Server, session: &Session, request: &Request<'_>) {
    let row = request.entry.command.row(request.args);
    let option = if let Some(multi) = session.multi.as_ref().filter(|_| request.entry.is_exec) {
        let watched = session.watches.keys.keys().map(|(_, key)| Slot::of_key(key).get());
        if !differ(multi.plan.slots.iter().copied().chain(watched)) {
            return;
        }
        if session.watches.keys.is_empty() { "forward-split-transactions" } else { NO_OPTION }
    } else {
        let is_queued = session.multi.is_some();
        let option = match (row.rules.route, row.rules.forwarding) {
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

fn note(server: &Server, session: &Session, kind: (&'static str, &'static str)) {
    let user = session.login.user.as_ref().map_or(&b"default"[..], |user| user.name());
    server.node.key_stats.cross_slot.note_use(user, session.db.0, kind, uptime_ms());
}

fn differ(mut slots: impl Iterator<Item = u16>) -> bool {
    slots.next().is_some_and(|first| slots.any(|slot| slot != first))
}
