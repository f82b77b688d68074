//! The search indexes of this node. They subscribe to the keyspace's changes for as long as there is one.
//!
//! A writer updates the indexes while it holds its key's slot, so the locks here come after the slots: first the list of
//! indexes, then one index. Only the lock of an index's scan comes before the slots.

mod batching;
pub mod cursors;
pub mod documents;
mod live;
pub mod rights;
pub mod stored;
pub mod upkeep;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::thread::Thread;

use larder_commands::CommandError;
use larder_search::{Cursor, Cursors, Definition, Index};
use larder_store::keyspace::subscribers::{BulkChange, Filter, KeyChange, Subscriber};
use larder_store::sharded::ReadMostly;
use larder_store::{DbIndex, Keyspace, Readable, RecordRef};
use parking_lot::Mutex;

use self::cursors::Owner;
pub use self::live::{LiveIndex, Progress};
use crate::system::clock::now;
use crate::tier::TierHost;

/// The only database that can have indexes.
pub const INDEXED: DbIndex = DbIndex(0);

/// Dropped indexes that wait to be freed in the background. Further ones are freed at once.
const RETIRED_MAX: usize = 16;

/// An error of the search crate as a command's reply.
pub fn fault(error: larder_search::Error) -> CommandError {
    CommandError::quoting(error.as_bytes().to_vec())
}

/// The server as search sees it: the node, the storage tier for cold documents, and the indexes.
pub trait SearchHost: TierHost {
    /// The indexes.
    fn search(&self) -> &Indexes;
}

/// All indexes of a node.
#[derive(Default)]
pub struct Indexes(Arc<Catalog>);

#[derive(Default)]
struct Catalog {
    /// Sorted by name.
    all: ReadMostly<Vec<(Definition, Arc<LiveIndex>)>>,
    retired: Mutex<Vec<Index>>,
    cursors: Arc<Mutex<Cursors<Owner>>>,
    /// The keys that are being loaded are not indexed ([`stored::defer_if_full`]).
    is_deferred: AtomicBool,
    /// The thread of [`upkeep`].
    thread: OnceLock<Thread>,
}

impl Indexes {
    /// The definitions, sorted by name.
    pub fn definitions(&self) -> Vec<Definition> {
        self.0.all.read().iter().map(|(definition, _)| definition.clone()).collect()
    }

    /// Whether there is an index to build or to free.
    pub fn needs_upkeep(&self) -> bool {
        !self.all().is_empty() || !self.0.retired.lock().is_empty()
    }

    /// The indexes, sorted by name.
    pub fn all(&self) -> Vec<Arc<LiveIndex>> {
        self.0.all.read().iter().map(|(_, index)| Arc::clone(index)).collect()
    }

    /// The open cursors. No other lock is taken under theirs.
    pub fn cursors(&self) -> &Arc<Mutex<Cursors<Owner>>> {
        &self.0.cursors
    }

    /// The index with this name or alias.
    pub fn find(&self, name: &[u8]) -> Option<Arc<LiveIndex>> {
        let all = self.0.all.read();
        all.iter().find(|(it, _)| it.is_called(name)).map(|(_, index)| Arc::clone(index))
    }

    /// Makes these the only indexes. One whose name and fields stay keeps its data. New indexes and fields are filled in
    /// the background. No other thread may be writing keys, so this runs in the exclusive section or while data is loading.
    pub fn set_all(&self, keyspace: &Keyspace, mut definitions: Vec<Definition>) {
        definitions.sort_by(|a, b| a.name.cmp(&b.name));
        let has_any = !definitions.is_empty();
        let mut all = self.0.all.write();
        let mut old = std::mem::take(&mut *all);
        let had_any = !old.is_empty();
        for definition in definitions {
            let is_same = |it: &Definition| {
                it.name == definition.name && definition.schema.extends(&it.schema)
            };
            let index =
                match old.iter().position(|(it, _)| is_same(it)).map(|at| old.swap_remove(at).1) {
                    Some(kept) if kept.schema == definition.schema => kept,
                    Some(earlier) => Arc::new(earlier.extended(&definition, keyspace)),
                    None => Arc::new(LiveIndex::new(&definition, keyspace)),
                };
            all.push((definition, index));
        }
        drop(all);
        old.iter().for_each(|(_, index)| self.0.retire(index.clear()));
        self.0.close_cursors(|cursor| old.iter().any(|(it, _)| it.name == cursor.index()));
        let subscriber: Arc<dyn Subscriber> = self.0.clone();
        match (had_any, has_any) {
            (false, true) => keyspace.subscribe(subscriber),
            (true, false) => keyspace.unsubscribe(&subscriber),
            _ => {}
        }
        self.0.wake();
    }

    /// Installs or alters one index, under the conditions of [`Indexes::set_all`].
    pub fn put(&self, keyspace: &Keyspace, definition: Definition) {
        let mut all = self.definitions();
        all.retain(|it| it.name != definition.name);
        all.push(definition);
        self.set_all(keyspace, all);
    }

    /// Drops one index, under the conditions of [`Indexes::set_all`].
    pub fn remove(&self, keyspace: &Keyspace, name: &[u8]) {
        let mut all = self.definitions();
        all.retain(|it| it.name != name);
        self.set_all(keyspace, all);
    }
}

impl Catalog {
    fn retire(&self, data: Index) {
        let mut retired = self.retired.lock();
        if retired.len() < RETIRED_MAX {
            retired.push(data);
        }
    }

    fn close_cursors(&self, is_closed: impl Fn(&Cursor<Owner>) -> bool) {
        let closed = self.cursors.lock().close_all(is_closed);
        // The rows are freed without the lock.
        drop(closed);
    }

    fn wake(&self) {
        self.thread.get().into_iter().for_each(Thread::unpark);
    }
}

impl Subscriber for Catalog {
    fn filter(&self) -> Filter {
        Filter::NonStrings
    }

    fn key_changed(
        &self,
        db: DbIndex,
        key: &[u8],
        change: KeyChange,
        record: Option<Readable<'_>>,
    ) {
        if db == INDEXED && !self.is_deferred.load(Relaxed) {
            let all = self.all.read();
            for (_, index) in all.iter().filter(|(_, index)| index.schema.covers(key)) {
                match (change, record) {
                    (KeyChange::Redated, Some(record)) => index.redate(key, record, now()),
                    _ => index.update(key, record, now()),
                }
            }
        }
    }

    fn cold_key_changed(&self, db: DbIndex, record: RecordRef<'_>) {
        let all = self.all.read();
        for (_, index) in
            all.iter().filter(|(_, it)| db == INDEXED && it.schema.covers(record.key()))
        {
            index.data.write().set_deadline(record.key(), record.deadline());
        }
    }

    fn bulk_changed(&self, change: BulkChange<'_>) {
        if let BulkChange::Flushed(INDEXED) = change {
            self.close_cursors(|_| true);
        }
        // The list is not held while a scan is waited for: the scan may wait for a slot whose writer needs the list.
        let all: Vec<_> = self.all.read().iter().map(|(_, index)| Arc::clone(index)).collect();
        for index in all {
            match change {
                BulkChange::Flushed(INDEXED) => self.retire(index.clear()),
                BulkChange::Swapped(INDEXED, _) | BulkChange::Swapped(_, INDEXED) => {
                    self.retire(index.start_over());
                }
                BulkChange::Hidden(_) => index.await_scan_step(),
                // The records are not in place yet. `stored::adopt` starts the scans when they are.
                BulkChange::Filled(_) | BulkChange::Flushed(_) | BulkChange::Swapped(..) => {}
            }
        }
        self.wake();
    }
}
