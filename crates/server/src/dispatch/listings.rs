//! What `acl-filter-listings` hides from a user, and when no key is listed at all. ACL rules cover only the keys and channels that a request names.

use std::sync::Arc;

use larder_acl::User;
use larder_cluster::routing::{ClusterState, DownReason};
use larder_commands::rules::{Route, Special};
use larder_commands::{Args, Flags, KeyFilter};
use larder_engine::registry::Entry;
use larder_settings::Standing;

use crate::client::session::Session;
use crate::request::Request;
use crate::server::Server;
use crate::server::users::{may_read_key, may_see_all_keys, may_see_key};
use crate::telemetry::commandlog::{self, ARG_BYTES_MAX};
use crate::telemetry::monitor::Redactor;
use crate::telemetry::subjects::{Subject, Subjects};

/// The session's user, if its listings are filtered. Masks would be in vain beside a slow log with whole names.
pub fn confined_user(server: &Server, session: &Session) -> Option<Arc<User>> {
    let user = session.login.user.as_ref().filter(|_| session.login.is_limited)?;
    (server.node.config().acl_filter_listings || server.users.sees_masks(user))
        .then(|| Arc::clone(user))
}

/// The keys of the selected database that a listing may show; `None` stands for all.
pub fn key_filter(server: &Server, session: &Session) -> Option<KeyFilter> {
    let db = Some(session.db);
    let user = confined_user(server, session).filter(|user| !may_see_all_keys(user, db))?;
    Some(Box::new(move |key| may_read_key(&user, db, key)))
}

/// That filter, if the request can list keys.
#[inline]
pub fn filter_for(server: &Server, session: &Session, request: &Request<'_>) -> Option<KeyFilter> {
    let lists = request.entry.command.flags.has(Flags::WHOLE_KEYSPACE);
    if lists { key_filter(server, session) } else { None }
}

/// Whether the session may track these prefixes. A broadcast names every changed key under them, so it is a listing.
pub fn may_broadcast(server: &Server, session: &Session, prefixes: &[Vec<u8>]) -> bool {
    confined_user(server, session).is_none_or(|user| match prefixes {
        [] => user.reads_prefix(b""),
        prefixes => prefixes.iter().all(|prefix| user.reads_prefix(prefix)),
    })
}

fn lists_keys(entry: Entry, args: Args<'_>) -> bool {
    let row = entry.command.row(args);
    row.rules.has(Special::NamesKeys)
        || entry.control.is_none() && row.flags.has(Flags::WHOLE_KEYSPACE.or(Flags::READONLY))
}

/// Whether a request lists the keys of the node that its client is connected to, so that no other node can answer it.
pub(super) fn lists_own_keys(entry: Entry, args: Args<'_>) -> bool {
    lists_keys(entry, args) && entry.command.row(args).rules.route == Route::Entry
}

/// Whether a request lists keys although the cluster's majority may have deleted its user. Such a request needs a node that serves reads.
pub(super) fn may_leak_names(server: &Server, request: &Request<'_>) -> bool {
    lists_keys(request.entry, request.args)
        && match server.held_settings().access().standing {
            Standing::Unconfirmed => true,
            // A node that only lacks the owner of some slot has its majority, and a repair may need its keys.
            Standing::Current | Standing::Diverged => {
                server.cluster.table().state != ClusterState::Down(DownReason::SlotsUncovered)
            }
            // The first has no users but those of its files, and the others refuse all data.
            Standing::Unused | Standing::Comparing | Standing::NoSecret => false,
        }
}

/// Whether the passwords among the options are hidden. They would let a user log in with more rights.
pub fn hides_passwords(server: &Server, session: &Session) -> bool {
    confined_user(server, session).is_some_and(|user| !server.users.may_handle_secret(&user))
}

/// Whether a confined user may see the name of a key or a channel in a log, where it may be shortened.
pub fn may_see(user: &User, subject: Subject, name: &[u8]) -> bool {
    match subject {
        Subject::Key(db) => may_see_key(user, db, name),
        _ if name.len() > ARG_BYTES_MAX => user.allows_channel(b"*", true),
        Subject::Channel => user.allows_channel(name, false),
        Subject::ChannelPattern => user.allows_channel(name, true),
    }
}

/// Replaces the arguments of a logged request that a confined user may not read.
pub fn redact(user: &User, subjects: &Subjects, words: &mut [Vec<u8>]) {
    subjects
        .redact(words, may_see_all_keys(user, None), |subject, name| may_see(user, subject, name));
}

/// Whether the session may not see the arguments of a request that can concern any key.
pub fn hides_foreign_arguments(server: &Server, session: &Session) -> bool {
    confined_user(server, session).is_some_and(|user| !may_see_all_keys(&user, None))
}

/// Redacts the lines of MONITOR for the session's user. The option and the rights can change while it watches, so each line gets
/// those of its moment.
pub fn redactor(server: &Server, session: &Session) -> Option<Redactor> {
    let name = session.username().to_vec();
    let server = Arc::downgrade(&server.myself()?);
    Some(Box::new(move |command, args, db| {
        let server = server.upgrade()?;
        let user = server.users.all().find(&name).cloned();
        let is_confined = server.node.config().acl_filter_listings
            || user.as_ref().is_some_and(|user| server.users.sees_masks(user));
        if !is_confined || user.as_ref().is_some_and(|user| user.is_unlimited()) {
            return None;
        }
        let subjects = Subjects::of(command, args, db, args.len());
        let mut words = commandlog::presentable(command, args);
        match user {
            Some(user) => redact(&user, &subjects, &mut words),
            None => subjects.redact(&mut words, false, |_, _| false),
        }
        Some(words)
    }))
}
