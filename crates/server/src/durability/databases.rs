//! Changes of whole databases, for a client's command and for a stream that repeats one: emptying, exchanging and replacing,
//! with all that watchers, waiters and caches must hear of it. Everything here runs in the exclusive section. It
//! knows no client.
//!
//! A keyspace that was loaded beside the served one (`repl-diskless-load swapdb`) replaces it atomically.

use std::collections::HashSet;

use larder_base::time::Millis;
use larder_engine::reporting::{self, Ready};
use larder_store::view::{Change, View, What};
use larder_store::{DbIndex, Keyspace};

use super::host::DurabilityHost;
use super::region_state;
use crate::node::search;

/// Empties a database; what was in it is freed in the background, or `at_once`. Returns how many keys it had.
pub fn flush(server: &dyn DurabilityHost, db: DbIndex, now: Millis, at_once: bool) -> u64 {
    touch_watchers(server, db, db, now);
    server.note_flush();
    let bytes = share_of(server, db);
    let trash = server.keyspace.flush(db);
    if db == search::INDEXED {
        // As in Redis, the indexes go with the keys.
        search::stored::load(server, &[]);
    }
    let keys = trash.len() as u64;
    server.background.free_tables(trash, bytes, at_once);
    keys
}

/// About how much memory a database takes, as if all keys were alike: nobody keeps sums. What is new must not be refused,
/// or go, for what was flushed and is yet to be freed.
fn share_of(server: &dyn DurabilityHost, db: DbIndex) -> usize {
    let numbers = (0..server.keyspace.databases()).filter_map(|number| u8::try_from(number).ok());
    let all: usize = numbers.map(|number| server.keyspace.len(DbIndex(number))).sum();
    let known = server.uncounted() + server.background.waiting_bytes();
    let used = (server.memory.used)().saturating_sub(known);
    match server.keyspace.len(db) {
        0 => 0,
        keys if keys == all => used,
        keys => used / all.max(1) * keys,
    }
}

/// Empties all databases. Returns how many keys there were.
pub fn flush_all(server: &dyn DurabilityHost, now: Millis, at_once: bool) -> u64 {
    region_state::flush(server, at_once);
    let numbers = (0..server.keyspace.databases()).filter_map(|number| u8::try_from(number).ok());
    let keys = numbers.map(|number| flush(server, DbIndex(number), now, at_once)).sum();
    tell_flushed(server);
    keys
}

/// Puts what was gathered beside in the place of all that there is; the old is freed in the background, or `at_once`.
pub fn replace(server: &dyn DurabilityHost, with: &Keyspace, now: Millis, at_once: bool) {
    flush_all(server, now, at_once);
    server.keyspace.adopt(with);
    search::stored::adopt(server);
    for number in (0..server.keyspace.databases()).filter_map(|number| u8::try_from(number).ok()) {
        touch_watchers(server, DbIndex(number), DbIndex(number), now);
    }
}

/// Lets go what was gathered beside and is not wanted.
pub fn give_up(server: &dyn DurabilityHost, beside: &Keyspace) {
    for db in beside.stored_databases() {
        server.background.free_tables(beside.flush(db), 0, false);
    }
}

/// Keys of any database changed, and nobody says which: caches forget everything, and what is watched counts as changed.
pub fn tell_some_changed(server: &dyn DurabilityHost) {
    let watched: Vec<_> = server.watch.lock().keys().cloned().collect();
    for (db, _, key) in watched {
        server.touch_watchers(db, &key);
    }
    tell_flushed(server);
}

/// Caches hear that a database was emptied: they forget everything.
pub fn tell_flushed(server: &dyn DurabilityHost) {
    if !server.tracking.is_idle() {
        server.tracking.flushed(server);
    }
}

/// Exchanges two databases; what somebody waits for may be there now.
pub fn swap(
    server: &dyn DurabilityHost,
    a: DbIndex,
    b: DbIndex,
    now: Millis,
    ready: &mut Vec<Ready>,
) {
    if a == b {
        // Nothing changes, so no transaction fails for it.
        return;
    }
    touch_watchers(server, a, a, now);
    touch_watchers(server, b, b, now);
    server.keyspace.swap(a, b);
    // Copies of the data hear of the exchange only after this.
    touch_watchers(server, a, b, now);
    touch_watchers(server, b, a, now);
    for db in [a, b] {
        ready.extend(server.blocked.waited_for(db));
    }
}

/// What went of a database that only came is no change of what was watched in its place. Caches hear of it all the same.
fn forget_modified(server: &dyn DurabilityHost, view: &mut View<'_>) {
    let is_modified = |change: &mut Change| change.what == What::Modified;
    let gone: Vec<_> =
        view.events.changes.extract_if(.., is_modified).map(|change| change.key).collect();
    if !gone.is_empty() && !server.tracking.is_idle() {
        server.tracking.changed(server, &gone, &HashSet::new(), 0);
    }
}

/// Watched keys of a database that goes away, or came: those that exist count as changed. What is due goes: a change of
/// what was watched, but none where it only came. `known_as` is the number by which copies of the data know the database
/// as yet.
fn touch_watchers(server: &dyn DurabilityHost, db: DbIndex, known_as: DbIndex, now: Millis) {
    let watched: Vec<Box<[u8]>> = {
        let watch = server.watch.lock();
        watch.keys().filter(|(at, ..)| *at == db).map(|(.., key)| key.clone()).collect()
    };
    for key in watched {
        let mut view = server.keyspace.view_all(&server.settings, db, now);
        let there = view.contains(&key);
        view.events.gone.iter_mut().for_each(|gone| gone.db = known_as);
        if db != known_as {
            forget_modified(server, &mut view);
        }
        reporting::publish_changes(server, &mut view, 0, &mut Vec::new());
        drop(view);
        if there {
            server.touch_watchers(db, &key);
        }
    }
}
