//! Changes of whole databases, for a client's command and for a stream that repeats one: emptying, exchanging and replacing,
//! with all that watchers, waiters and caches must hear of it. Everything here runs in the exclusive section. It
//! knows no client.
//!
//! A keyspace that was loaded beside the served one (`repl-diskless-load swapdb`) replaces it atomically.

use std::collections::HashSet;

use larder_base::time::Millis;
use larder_engine::Engine;
use larder_engine::reporting::{self, Ready};
use larder_regions::Mode;
use larder_store::view::{Change, View, What};
use larder_store::{DbIndex, Keyspace};

use super::host::DurabilityHost;
use super::{definitions, region_state};
use crate::node::Node;

/// Empties a database; what was in it is freed in the background, or `at_once`. Returns how many keys it had.
pub fn flush(server: &dyn DurabilityHost, db: DbIndex, now: Millis, at_once: bool) -> u64 {
    touch_watchers(server.engine(), db, db, now);
    if !server.engine().keyspace.is_unsharded(db) {
        server.note_flush();
    }
    let bytes = share_of(server, db);
    let trash = server.engine().keyspace.flush(db);
    definitions::database_flushed(server, db);
    let keys = trash.len() as u64;
    server.node().background.free_tables(trash, bytes, at_once);
    server.node().budget.reclaiming.note_freed(bytes);
    keys
}

/// Runs a client's flush of a database. In a region, it leaves the shared keys alone, and the indexes that cover them.
pub fn flush_unshared(server: &dyn DurabilityHost, db: DbIndex, now: Millis, at_once: bool) -> u64 {
    let engine = server.engine();
    if !has_shared_keys(engine, db) {
        return flush(server, db, now, at_once);
    }
    touch_watchers(engine, db, db, now);
    server.note_flush();
    let mut keys = 0;
    for slot in engine.keyspace.occupied_slots(db) {
        let mut view = engine.keyspace.view_slots(&engine.settings, db, &[slot], now);
        keys += view.remove_where(slot, |key| !engine.regions.is_shared(db, key)) as u64;
        view.release();
        server.node().background.free(std::mem::take(&mut view.events.trash));
    }
    keys
}

/// Whether a database can hold shared keys.
pub fn has_shared_keys(engine: &Engine, db: DbIndex) -> bool {
    db == DbIndex(0)
        && engine.regions.is_on()
        && engine.regions.settings.may_have(Mode::Shared, b"")
}

/// About how much memory a database takes, as if all keys were alike: nobody keeps sums. What is new must not be refused,
/// or go, for what was flushed and is yet to be freed.
fn share_of(server: &dyn DurabilityHost, db: DbIndex) -> usize {
    let numbers =
        (0..server.engine().keyspace.databases()).filter_map(|number| u8::try_from(number).ok());
    let all: usize = numbers.map(|number| server.engine().keyspace.len(DbIndex(number))).sum();
    let known = server.node().uncounted() + server.node().background.waiting_bytes();
    let used = (server.node().memory.used)().saturating_sub(known);
    match server.engine().keyspace.len(db) {
        0 => 0,
        keys if keys == all => used,
        keys => used / all.max(1) * keys,
    }
}

/// Empties all databases. Returns how many keys there were.
pub fn flush_all(server: &dyn DurabilityHost, now: Millis, at_once: bool) -> u64 {
    region_state::flush(server.node(), at_once);
    super::marks::sources(server.node()).clear(|_| true);
    let numbers =
        (0..server.engine().keyspace.databases()).filter_map(|number| u8::try_from(number).ok());
    let keys = numbers.map(|number| flush(server, DbIndex(number), now, at_once)).sum();
    server.engine().keyspace.history().begin(now, keys > 0);
    tell_flushed(server.engine());
    keys
}

/// Puts what was gathered beside in the place of all that there is; the old is freed in the background, or `at_once`.
pub fn replace(server: &dyn DurabilityHost, with: &Keyspace, now: Millis, at_once: bool) {
    flush_all(server, now, at_once);
    server.engine().keyspace.adopt(with);
    definitions::keyspace_replaced(server);
    for number in
        (0..server.engine().keyspace.databases()).filter_map(|number| u8::try_from(number).ok())
    {
        touch_watchers(server.engine(), DbIndex(number), DbIndex(number), now);
    }
}

/// Lets go what was gathered beside and is not wanted.
pub fn give_up(node: &Node, beside: &Keyspace) {
    for db in beside.stored_databases() {
        node.background.free_tables(beside.flush(db), 0, false);
    }
}

/// Keys of any database changed, and nobody says which: caches forget everything, and what is watched counts as changed.
pub fn tell_some_changed(engine: &Engine) {
    for (db, _, key) in engine.watch.names() {
        engine.touch_watchers(db, &key);
    }
    tell_flushed(engine);
}

/// Caches hear that a database was emptied: they forget everything.
pub fn tell_flushed(engine: &Engine) {
    if !engine.tracking.is_idle() {
        engine.tracking.flushed(engine);
    }
}

/// Exchanges two databases; what somebody waits for may be there now.
pub fn swap(engine: &Engine, a: DbIndex, b: DbIndex, now: Millis, ready: &mut Vec<Ready>) {
    if a == b {
        // Nothing changes, so no transaction fails for it.
        return;
    }
    touch_watchers(engine, a, a, now);
    touch_watchers(engine, b, b, now);
    engine.keyspace.swap(a, b);
    // Copies of the data hear of the exchange only after this.
    touch_watchers(engine, a, b, now);
    touch_watchers(engine, b, a, now);
    tell_flushed(engine);
    for db in [a, b] {
        ready.extend(engine.blocked.waited_for(db));
    }
}

/// What went of a database that only came is no change of what was watched in its place. Caches hear of it all the same.
fn forget_modified(engine: &Engine, view: &mut View<'_>) {
    let is_modified = |change: &mut Change| change.what == What::Modified;
    let gone: Vec<_> =
        view.events.changes.extract_if(.., is_modified).map(|change| change.key).collect();
    if !gone.is_empty() && !engine.tracking.is_idle() {
        engine.tracking.changed(engine, &gone, &HashSet::new(), 0);
    }
}

/// Watched keys of a database that goes away, or came: those that exist count as changed. What is due goes: a change of
/// what was watched, but none where it only came. `known_as` is the number by which copies of the data know the database
/// as yet.
fn touch_watchers(engine: &Engine, db: DbIndex, known_as: DbIndex, now: Millis) {
    for (.., key) in engine.watch.names().into_iter().filter(|(at, ..)| *at == db) {
        let mut view = engine.keyspace.view_all(&engine.settings, db, now);
        let there = view.contains(&key);
        view.events.gone.iter_mut().for_each(|gone| gone.db = known_as);
        if db != known_as {
            forget_modified(engine, &mut view);
        }
        reporting::publish_changes(engine, &mut view, 0, &mut Vec::new());
        drop(view);
        if there {
            engine.touch_watchers(db, &key);
        }
    }
}
