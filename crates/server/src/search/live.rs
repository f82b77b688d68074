//! One index of this node, with its lock, and the scan that reads the keys which existed before it.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize};

use larder_base::slot::Slot;
use larder_base::time::Millis;
use larder_cluster::SlotSet;
use larder_search::{Definition, Index, Prepared, Schema, Summary};
use larder_store::cold::Unreadable;
use larder_store::{ExpiryMode, Keyspace, Readable, RecordRef, View};
use parking_lot::Mutex;

use super::batching::BatchedIndex;
use super::{INDEXED, documents};
use crate::node::disk_wait;
use crate::node::{Node, slot_wait};
use crate::system::clock::now;
use crate::tier::TierHost;

/// Records that one step of a scan looks at under the lock of a slot.
const STEP_KEYS: usize = 8;
/// Values that a scan reads from the storage tier in parallel.
const COLD_KEYS: usize = 64;
/// It reads fewer if they take more bytes than this.
const COLD_BYTES: usize = 1 << 20;
/// A smaller index is built however full the memory is.
const SMALL_BYTES: u64 = 1 << 20;

/// An index that follows the keyspace.
pub struct LiveIndex {
    /// Its name.
    pub name: Vec<u8>,
    /// What it covers.
    pub schema: Arc<Schema>,
    /// Its data.
    pub data: BatchedIndex,
    /// Counts how often the data was thrown away. A running query begins again then.
    generation: AtomicU64,
    scan: Mutex<Scan>,
    /// Copies of the scan's counts, for threads that must not wait for it.
    slots_left: AtomicUsize,
    slots_to_scan: AtomicUsize,
    /// So many fields, counted from the first, have all keys even while the scan runs. FT.ALTER has added the others.
    fields_ready: AtomicUsize,
    uses: AtomicU64,
    /// Counts the writes that have asked for the lock of the data.
    writes: AtomicU64,
    /// When it was last queried or written, in milliseconds.
    used: AtomicI64,
}

struct Scan {
    left: SlotSet,
    /// The slot that is partly read, and the cursor in it.
    position: Option<(Slot, u64)>,
    /// Keys that were passed over, because their values are on disk.
    cold: Vec<Vec<u8>>,
    cold_bytes: usize,
}

/// What a step of catching up has achieved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The index has every key that clients can see.
    Complete,
    /// More steps are needed.
    Partial,
    /// Nothing, because another thread holds a slot or the scan, or the next step needs the disk.
    Barred,
    /// Nothing, because memory is full.
    LacksMemory,
}

impl LiveIndex {
    pub(super) fn new(definition: &Definition, keyspace: &Keyspace) -> LiveIndex {
        let mut left = SlotSet::new();
        for slot in keyspace.occupied_slots(INDEXED).into_iter().filter_map(Slot::new) {
            left.insert(slot);
        }
        LiveIndex {
            name: definition.name.clone(),
            schema: Arc::clone(&definition.schema),
            data: BatchedIndex::new(Index::new(Arc::clone(&definition.schema), *keyspace.hasher())),
            generation: AtomicU64::new(0),
            slots_left: AtomicUsize::new(left.len()),
            slots_to_scan: AtomicUsize::new(left.len()),
            scan: Mutex::new(Scan { left, position: None, cold: Vec::new(), cold_bytes: 0 }),
            fields_ready: AtomicUsize::new(0),
            uses: AtomicU64::new(0),
            writes: AtomicU64::new(0),
            used: AtomicI64::new(now().0),
        }
    }

    /// Hands its data to an index with further fields, which reads all keys again for them.
    pub(super) fn extended(&self, definition: &Definition, keyspace: &Keyspace) -> LiveIndex {
        let is_complete = self.slots_left.load(Acquire) == 0;
        let ready =
            if is_complete { self.schema.fields.len() } else { self.fields_ready.load(Acquire) };
        let mut data = self.clear();
        data.extend(Arc::clone(&definition.schema));
        LiveIndex {
            data: BatchedIndex::new(data),
            fields_ready: AtomicUsize::new(ready),
            uses: AtomicU64::new(self.uses.load(Relaxed)),
            ..LiveIndex::new(definition, keyspace)
        }
    }

    /// Takes over a key's new expiry time. The caller holds the key's slot.
    pub(super) fn redate(&self, key: &[u8], record: Readable<'_>, now: Millis) {
        if self.data.may_contain(key) {
            self.writes.fetch_add(1, Relaxed);
            self.note_use(now);
            let deadline = documents::deadline(record);
            self.data.write().set_deadline(key, deadline);
        }
    }

    /// Indexes what a key holds now. The caller holds the key's slot.
    pub(super) fn update(&self, key: &[u8], record: Option<Readable<'_>>, now: Millis) {
        let prepared = documents::with(&self.schema, record, now, |document| {
            let deadline = record.and_then(documents::deadline);
            document.map(|document| Prepared::new(&self.schema, document, deadline))
        });
        // An index without a prefix hears of every string. Those writes must not wait for links and queries.
        if prepared.is_none() && !self.data.may_contain(key) {
            return;
        }
        self.writes.fetch_add(1, Relaxed);
        match prepared {
            Some(prepared) => {
                self.note_use(now);
                self.data.put(key, prepared);
            }
            None => self.data.write().remove(key),
        }
    }

    /// Empties the index, because its keys are gone or it is dropped. Returns the old data.
    pub(super) fn clear(&self) -> Index {
        self.reset(SlotSet::new())
    }

    /// Empties the index, and has all keys read again. Returns the old data.
    pub(super) fn start_over(&self) -> Index {
        self.reset(SlotSet::all())
    }

    fn reset(&self, left: SlotSet) -> Index {
        let mut scan = self.scan.lock();
        self.fields_ready.store(0, Release);
        self.slots_left.store(left.len(), Release);
        self.slots_to_scan.store(left.len(), Relaxed);
        *scan = Scan { left, position: None, cold: Vec::new(), cold_bytes: 0 };
        self.generation.fetch_add(1, Release);
        self.data.write().take()
    }

    /// Waits for the step that is running, so that no slot is hidden and shown again within one step.
    pub(super) fn await_scan_step(&self) {
        drop(self.scan.lock());
    }

    /// A number that changes whenever the data is thrown away.
    pub fn generation(&self) -> u64 {
        self.generation.load(Acquire)
    }

    /// A number that grows with every write, even one that still waits for the lock.
    pub(super) fn writes(&self) -> u64 {
        self.writes.load(Relaxed)
    }

    /// Counts a query.
    pub fn count_query(&self, now: Millis) {
        self.uses.fetch_add(1, Relaxed);
        self.note_use(now);
    }

    fn note_use(&self, now: Millis) {
        if self.schema.temporary.is_some() {
            self.used.store(now.0, Relaxed);
        }
    }

    /// Whether it is TEMPORARY, and has not been used for that long.
    pub fn is_abandoned(&self, now: Millis) -> bool {
        let idle_seconds = now.since(Millis(self.used.load(Relaxed))).max(0).cast_unsigned() / 1000;
        self.schema.temporary.is_some_and(|seconds| idle_seconds >= seconds)
    }

    /// The figures for FT.INFO and the metrics.
    pub fn summary(&self) -> Summary {
        Summary {
            uses: self.uses.load(Relaxed),
            slots_left: self.slots_left.load(Acquire) as u64,
            slots_to_scan: self.slots_to_scan.load(Relaxed) as u64,
            ..self.data.read().summary()
        }
    }

    /// Does one step of what must precede a query at `now`: reading the existing keys, and hashes whose fields have expired.
    /// The query uses the first `fields` fields. Only a caller that `may_wait` reads values from the storage tier.
    pub fn catch_up(
        &self,
        server: &dyn TierHost,
        fields: usize,
        now: Millis,
        may_wait: bool,
    ) -> Progress {
        let is_ready = fields <= self.fields_ready.load(Acquire);
        let scanned =
            if is_ready { Progress::Complete } else { self.scan_step(server, now, may_wait) };
        if scanned != Progress::Complete {
            return scanned;
        }
        let Some(key) = self.data.read().outdated_key(now).map(<[u8]>::to_vec) else {
            return Progress::Complete;
        };
        let Some(mut view) = lock(server.node(), Slot::of_key(&key), now) else {
            return Progress::Barred;
        };
        // A hash whose fields expire is never cold, so a cold one was written and indexed meanwhile.
        if !view.stored_record(&key).is_some_and(RecordRef::is_cold) {
            self.update(&key, view.record(&key), now);
        }
        Progress::Partial
    }

    /// Reads a few of the existing keys.
    pub(super) fn scan_step(&self, server: &dyn TierHost, now: Millis, may_wait: bool) -> Progress {
        if self.slots_left.load(Acquire) == 0 {
            return Progress::Complete;
        }
        let scan = if may_wait {
            self.scan.try_lock_for(slot_wait::PATIENCE)
        } else {
            self.scan.try_lock()
        };
        let Some(mut scan) = scan else { return Progress::Barred };
        // The keys of a hidden slot cannot be listed. It stays in the set until it is shown.
        let is_visible = |slot: &Slot| !server.engine().keyspace.is_hidden(INDEXED, slot.get());
        let begun = scan.position.filter(|(slot, _)| is_visible(slot));
        let first = || scan.left.iter().find(is_visible).map(|slot| (slot, u64::from(slot.get())));
        let takes_more = scan.cold.len() < COLD_KEYS && scan.cold_bytes < COLD_BYTES;
        let progress = match begun.or_else(first).filter(|_| takes_more) {
            None if scan.cold.is_empty() => Progress::Complete,
            _ if self.lacks_memory(server.node()) => Progress::LacksMemory,
            Some((slot, cursor)) => self.read_slot(server.node(), &mut scan, slot, cursor, now),
            None if may_wait => self.read_cold(server, &mut scan.cold, now),
            None => Progress::Barred,
        };
        if scan.cold.is_empty() {
            scan.cold_bytes = 0;
        }
        self.slots_left.store(scan.left.len().max(usize::from(!scan.cold.is_empty())), Release);
        progress
    }

    /// Whether no more of the existing keys may be indexed. Writers keep a full cache at `maxmemory`, so a build may go a
    /// little beyond that. A replica may go further, because it must wait for the evictions of its primary.
    pub(super) fn lacks_memory(&self, node: &Node) -> bool {
        let (maxmemory, share) = match node.maxmemory.load(Relaxed) {
            0 => (usize::try_from(node.config().maxmemory).unwrap_or(usize::MAX), 8),
            maxmemory => (maxmemory, 32),
        };
        node.memory_above(maxmemory) > maxmemory / share
            && self.data.read().summary().bytes() > SMALL_BYTES
    }

    fn read_slot(
        &self,
        node: &Node,
        scan: &mut Scan,
        slot: Slot,
        cursor: u64,
        now: Millis,
    ) -> Progress {
        let Some(mut view) = lock(node, slot, now) else { return Progress::Barred };
        let mut keys = Vec::new();
        let is_covered = |record: RecordRef<'_>| documents::is_covered(&self.schema, record);
        let next = view
            .scan_until(slot.get(), cursor, STEP_KEYS, is_covered, |key| keys.push(key.to_vec()));
        for key in keys {
            match view.stored_record(&key).filter(|it| it.is_cold()).map(RecordRef::cold_bytes) {
                Some(bytes) => {
                    scan.cold_bytes += bytes;
                    scan.cold.push(key);
                }
                None => self.update(&key, view.record(&key), now),
            }
        }
        scan.position = Some((slot, next)).filter(|_| next != 0);
        if next == 0 && !node.engine.keyspace.is_hidden(INDEXED, slot.get()) {
            scan.left.remove(slot);
        }
        Progress::Partial
    }

    /// Indexes keys whose values are on disk. While the disk fails, the index stays incomplete.
    fn read_cold(&self, server: &dyn TierHost, keys: &mut Vec<Vec<u8>>, now: Millis) -> Progress {
        let _excused = disk_wait::allow();
        let fetched = server
            .tier()
            .fetch_and_wait(&server.engine().keyspace, keys.iter().map(|key| (INDEXED, &**key)));
        if matches!(fetched, Err(Unreadable::Disk)) {
            return Progress::Barred;
        }
        while let Some(key) = keys.last() {
            let Some(mut view) = lock(server.node(), Slot::of_key(key), now) else {
                return Progress::Barred;
            };
            self.update(key, view.record(key), now);
            // The tier deletes the key of a damaged value.
            if matches!(view.take_unreadable(), Some(Unreadable::Disk)) {
                return Progress::Barred;
            }
            keys.pop();
        }
        Progress::Partial
    }
}

/// Locks a slot without waiting long. The view shows keys that are due: the index knows their deadlines, and deletes none.
fn lock(node: &Node, slot: Slot, now: Millis) -> Option<View<'_>> {
    let mut view = node.engine.keyspace.view_none(&node.engine.settings, INDEXED, now);
    view.set_expiry_mode(ExpiryMode::Keep);
    view.limit_wait(slot_wait::patience);
    view.lock_slots(&[slot.get()]);
    (!view.has_given_up()).then_some(view)
}
