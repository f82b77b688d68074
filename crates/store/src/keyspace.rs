//! The keyspace: databases of 16384 slots, each a small table behind its own lock. It knows which slot
//! a key belongs to, how many keys there are and which slots have any; what happens to the records
//! inside a slot is `view`'s business.
//!
//! Lock order: slots ascending by (database, slot). Whoever runs in the server's exclusive section may
//! take them in any order, since nobody else takes any.

mod counting;
mod evictable;
mod history;
mod placement;
mod slots;
pub mod subscribers;
pub mod tags;

use std::collections::BTreeSet;
use std::sync::atomic::{
    AtomicBool, AtomicI64, AtomicU8, AtomicU16, AtomicU64, AtomicUsize, Ordering,
};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use larder_base::AtomicSlotSet;
use larder_base::hash::KeyHasher;
use larder_base::rng::Rng;
use larder_base::slot::Slot;
use larder_base::time::Millis;
use parking_lot::Mutex;

pub use self::slots::spare_slot_bytes;
use self::slots::{DENSE_BYTES, Found, Slots};
use self::subscribers::{BulkChange, Subscriber};
use self::tags::Tags;
pub use crate::db_index::DbIndex;
use crate::eviction::adaptive::Adaptive;
use crate::eviction::bits::Moment;
use crate::eviction::giants::Giants;
use crate::eviction::reads::Reads;
use crate::eviction::sampling::Sampler;
use crate::expiry::{Calendar, Tick};
use crate::lock::{Brief, BriefGuard};
use crate::per_thread::{Padded, PerThread};
use crate::record::RecordRef;
use crate::sharded::ReadMostly;
use crate::snapshot::{Aside, Lanes, Snapshots};
use crate::table::Table;
use crate::trash::Trash;

/// The kinds of readers that want the changes in a slot, or in all slots (bits).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Interest(pub u8);

impl Interest {
    /// A transaction watches a key here.
    pub const WATCHED: Interest = Interest(1);
    /// A client caches a key from here.
    pub const TRACKED: Interest = Interest(2);
    /// A client waits for a key here.
    pub const BLOCKED: Interest = Interest(4);
    /// Keyspace notifications or broadcast tracking are on.
    pub(crate) const OBSERVED: Interest = Interest(8);
    /// A [`Subscriber`] wants the change, whatever the key holds.
    pub(crate) const SUBSCRIBED: Interest = Interest(16);
    /// A subscriber wants all types but strings.
    pub(crate) const NON_STRINGS: Interest = Interest(32);
    /// A subscriber wants cache entries with tags.
    pub(crate) const TAGGED_ENTRIES: Interest = Interest(64);

    #[inline]
    pub(crate) fn is_any(self) -> bool {
        self.0 != 0
    }

    #[inline]
    pub(crate) fn has(self, other: Interest) -> bool {
        self.0 & other.0 != 0
    }
}

/// The contents of one slot of one database.
#[derive(Default)]
pub struct SlotData {
    pub(crate) table: Table,
    /// Records with a deadline (for collections with expiring members: the collection counts).
    pub(crate) volatile: u32,
    pub(crate) interest: u8,
    /// Counts what chance decided for its records, so that it decides anew each time.
    pub(crate) draws: u16,
    /// When its groups are due, as soon as anything in it is.
    pub(crate) calendar: Option<Box<Calendar>>,
    /// What snapshots still have to save of records that changed.
    pub(crate) aside: Option<Box<Aside>>,
}

impl SlotData {
    /// Whether it is as good as a new one.
    fn is_vacant(&self) -> bool {
        self.table.is_unused() && self.interest == 0 && self.aside.is_none()
    }

    /// Counts a record that has gained a deadline, or lost it. Returns the difference.
    pub(crate) fn count_deadline(&mut self, is_gained: bool) -> i64 {
        self.volatile = if is_gained { self.volatile + 1 } else { self.volatile - 1 };
        if is_gained { 1 } else { -1 }
    }
}

pub(crate) type SlotGuard<'k> = BriefGuard<'k, SlotData>;

/// For how long a slot is waited for where another would do: commands hold one for microseconds, scripts for as long as they run.
const BRIEFLY: Duration = Duration::from_micros(200);

#[derive(Default)]
struct Counter {
    keys: counting::Part,
    volatile: counting::Part,
}

/// One database.
#[derive(Default)]
struct Database {
    slots: Slots,
    /// The slots that have keys.
    occupied: OnceLock<Box<AtomicSlotSet>>,
    counters: OnceLock<PerThread<Counter>>,
    /// Number of hashes that have fields with a deadline.
    expiring_hashes: AtomicI64,
    /// The tick at which a slot is due has changed since `earliest` was taken.
    has_new_due: AtomicBool,
    /// The minimum of those ticks, which spares the timer reading all of them ten times a second.
    earliest: Mutex<Option<Tick>>,
    /// The same for writers; 0 while it is unknown. A deadline after it changes nothing, and most new ones are.
    known_earliest: AtomicI64,
    /// The giants by all keys, and by the keys with a deadline.
    giants: Padded<[Brief<Option<Arc<Giants>>>; 2]>,
}

impl Database {
    /// `None` if nothing in it has had a deadline.
    fn next_due(&self) -> Option<Tick> {
        let mut earliest = self.earliest.lock();
        if self.has_new_due.load(Ordering::SeqCst) {
            self.has_new_due.store(false, Ordering::SeqCst);
            self.known_earliest.store(0, Ordering::SeqCst);
            *earliest = self.slots.earliest();
            self.known_earliest.store(earliest.map_or(0, |tick| tick.0), Ordering::SeqCst);
        }
        *earliest
    }

    /// The first slot at or after `from` that has keys.
    fn occupied_from(&self, from: u16) -> Option<u16> {
        self.occupied.get()?.first_from(from)
    }
}

/// A key's place: slot and hash, computed once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Located {
    /// The slot.
    pub slot: u16,
    /// The keyed hash.
    pub hash: u64,
}

/// Decides whether a key that is due must be kept, from its database, its name and its deadline.
pub type ExpiryGuard = Box<dyn Fn(DbIndex, &[u8], Millis) -> bool + Send + Sync>;

/// All databases of a server.
pub struct Keyspace {
    hasher: KeyHasher,
    /// Which physical database a logical one is: SWAPDB exchanges two entries.
    order: Vec<AtomicU8>,
    databases: Vec<Database>,
    /// How many of them, apart from the first, have their slots in the dense form.
    further_dense: AtomicUsize,
    /// How many databases clients see. The shadow database lies behind them.
    visible: usize,
    /// The [`Interest`] in all slots.
    interest: AtomicU8,
    pub(crate) subscribers: ReadMostly<Vec<Arc<dyn Subscriber>>>,
    pub(crate) tags: Arc<Tags>,
    /// Copies of the data are told what goes of itself.
    journaled: AtomicBool,
    /// Nothing expires by itself: see [`Keyspace::suspend_expiry`].
    passive: AtomicBool,
    expiry_guard: OnceLock<ExpiryGuard>,
    /// Held by whoever locks slots as it comes to them, and keeps them.
    explorer: Mutex<()>,
    /// Held while slots are reserved for a batch, and taken before them.
    pub(crate) batch: Mutex<()>,
    /// For each database: see [`Keyspace::routing_mask`].
    routing_masks: [AtomicU16; 256],
    /// Bit per slot: see [`Keyspace::hide`].
    hidden: AtomicSlotSet,
    /// Spares DBSIZE and INFO a search through `hidden` on a server that never imported a slot.
    has_ever_hidden: AtomicBool,
    snapshots: Snapshots,
    adaptive: Adaptive,
    sampler: Sampler,
    reads: Reads,
    history: crate::key_history::KeyHistory,
    /// The heat of an encoded record has risen.
    heated: AtomicBool,
}

impl Keyspace {
    /// An empty keyspace with this many databases (at most 256). The hasher's key must be random per process.
    pub fn new(hasher: KeyHasher, databases: usize) -> Keyspace {
        let visible = databases.min(256);
        let physical = |db: u8| match DbIndex(db) {
            _ if usize::from(db) < visible => db,
            DbIndex::SHADOW => u8::try_from(visible).unwrap_or(db),
            // Beyond the last physical database.
            _ => u8::MAX,
        };
        Keyspace {
            hasher,
            order: (0..=u8::MAX).map(physical).map(AtomicU8::new).collect(),
            databases: (0..=u8::MAX).take(visible + 1).map(|_| Database::default()).collect(),
            further_dense: AtomicUsize::new(0),
            visible,
            interest: AtomicU8::new(0),
            subscribers: ReadMostly::default(),
            tags: Arc::new(Tags::new(hasher)),
            journaled: AtomicBool::new(false),
            passive: AtomicBool::new(false),
            expiry_guard: OnceLock::new(),
            explorer: Mutex::default(),
            batch: Mutex::default(),
            routing_masks: std::array::from_fn(|_| AtomicU16::new(placement::SHARDED)),
            hidden: AtomicSlotSet::default(),
            has_ever_hidden: AtomicBool::new(false),
            snapshots: Snapshots::default(),
            adaptive: Adaptive::default(),
            sampler: Sampler::default(),
            reads: Reads::default(),
            history: Default::default(),
            heated: AtomicBool::new(false),
        }
    }

    /// The keyed hash function of all tables.
    pub fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    /// Number of databases.
    pub fn databases(&self) -> usize {
        self.visible
    }

    /// Whether there is room for [`DbIndex::SHADOW`].
    pub fn has_shadow(&self) -> bool {
        self.databases.len() > self.visible
    }

    /// All databases that can hold records, the shadow database last.
    pub fn stored_databases(&self) -> impl Iterator<Item = DbIndex> + Clone + use<> {
        let shadow = self.has_shadow().then_some(DbIndex::SHADOW);
        (0..=u8::MAX).take(self.visible).map(DbIndex).chain(shadow)
    }

    /// Slot and hash of a key.
    #[inline]
    pub fn locate(&self, key: &[u8]) -> Located {
        Located { slot: Slot::of_key(key).get(), hash: self.hasher.hash(key) }
    }

    /// Number of keys, expired but not yet deleted ones included.
    pub fn len(&self, db: DbIndex) -> usize {
        self.sum(db, |counter| &counter.keys)
    }

    /// Whether a database has no key.
    pub fn is_empty(&self, db: DbIndex) -> bool {
        self.len(db) == 0
    }

    /// Number of keys with a deadline.
    pub fn volatile_len(&self, db: DbIndex) -> usize {
        self.sum(db, |counter| &counter.volatile)
    }

    /// Number of hashes that have fields with a deadline.
    pub fn expiring_hashes(&self, db: DbIndex) -> usize {
        let count = self.expiring_hashes_counter(db).map(|count| count.load(Ordering::Relaxed));
        count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0)
    }

    #[inline]
    pub(crate) fn expiring_hashes_counter(&self, db: DbIndex) -> Option<&AtomicI64> {
        self.database(db).map(|database| &database.expiring_hashes)
    }

    /// Reports every change from now on (keyspace notifications, broadcast tracking), or only those in
    /// slots with an interest.
    pub fn observe_all(&self, on: bool) {
        self.set_interest(Interest::OBSERVED, on);
    }

    pub(crate) fn set_interest(&self, interest: Interest, on: bool) {
        match on {
            true => self.interest.fetch_or(interest.0, Ordering::Release),
            false => self.interest.fetch_and(!interest.0, Ordering::Release),
        };
    }

    /// The readers that want the changes in a slot.
    #[inline(always)]
    pub(crate) fn interest_in(&self, slot: &SlotData) -> Interest {
        Interest(slot.interest | self.interest.load(Ordering::Relaxed))
    }

    /// Views report the keys that go of themselves, or no longer. Only in the exclusive section.
    pub fn set_journaled(&self, on: bool) {
        self.journaled.store(on, Ordering::Release);
    }

    /// A copy that follows another keyspace deletes nothing of itself: what is due is hidden from views until the
    /// other one says that it goes. Only in the exclusive section.
    pub fn suspend_expiry(&self, on: bool) {
        self.passive.store(on, Ordering::Release);
    }

    /// Lets a guard delay the deletion of keys that are due. Such a key is hidden, and only eviction, a write to it and
    /// [`View::expire_now`](crate::View::expire_now) delete it.
    pub fn guard_expiry(&self, guard: ExpiryGuard) {
        assert!(self.expiry_guard.set(guard).is_ok(), "a keyspace has one expiry guard");
    }

    /// Whether the guard keeps a record that is due.
    pub(crate) fn keeps_due(&self, db: DbIndex, record: RecordRef<'_>) -> bool {
        let guarded = self.expiry_guard.get().zip(record.deadline());
        guarded.is_some_and(|(keeps, deadline)| keeps(db, record.key(), deadline))
    }

    /// Whether it follows another keyspace.
    #[inline]
    pub fn is_passive(&self) -> bool {
        self.passive.load(Ordering::Relaxed)
    }

    /// Exchanges two databases. Only in the exclusive section. Who waits for keys or watches them means the
    /// database's number, so that stays where it is.
    pub fn swap(&self, a: DbIndex, b: DbIndex) {
        if a == b {
            return;
        }
        self.swap_interest(a, b);
        let [one, other] = [a, b].map(|db| self.order.get(usize::from(db.0)));
        let Some((one, other)) = one.zip(other) else { unreachable!("every number has an entry") };
        one.store(other.swap(one.load(Ordering::Acquire), Ordering::AcqRel), Ordering::Release);
        self.raise(BulkChange::Swapped(a, b));
    }

    fn swap_interest(&self, a: DbIndex, b: DbIndex) {
        let wanted = |db| {
            let has_interest =
                move |slot: &u16| self.lock(db, *slot).is_some_and(|it| it.interest != 0);
            self.slot_numbers(db).filter(has_interest)
        };
        for slot in wanted(a).chain(wanted(b)).collect::<BTreeSet<_>>() {
            let lock = |db| Some(self.slot_for_command(db, slot)?.with(Brief::lock));
            if let (Some(mut one), Some(mut other)) = (lock(a), lock(b)) {
                std::mem::swap(&mut one.interest, &mut other.interest);
                // Caches know keys without databases.
                let cached = (one.interest | other.interest) & Interest::TRACKED.0;
                one.interest |= cached;
                other.interest |= cached;
            }
        }
    }

    /// Empties a database and returns what was in it, to be dropped off the hot path. Only in the
    /// exclusive section.
    pub fn flush(&self, db: DbIndex) -> Trash {
        let take = |slot| {
            let mut guard = self.lock(db, slot)?;
            // What lies aside stays: snapshots come for it.
            let (keys, volatile) = (guard.table.len(), guard.volatile);
            (guard.volatile, guard.calendar) = (0, None);
            self.count(db, slot, -signed(keys), -i64::from(volatile), true);
            Some((slot, std::mem::take(&mut guard.table)))
        };
        if let Some(count) = self.expiring_hashes_counter(db) {
            count.store(0, Ordering::Relaxed);
        }
        let slots = self.occupied_slots(db);
        let take_all = || slots.into_iter().filter_map(take).collect();
        let trash = self.snapshots.flush(self.physical(db), take_all);
        self.raise(BulkChange::Flushed(db));
        trash
    }

    /// The slots of a database, to fetch from them what is needed soon.
    #[inline]
    pub fn ahead(&self, db: DbIndex) -> Ahead<'_> {
        Ahead { slots: self.database(db).map_or(&[], |it| it.slots.dense()) }
    }

    /// Fetches all of a slot's head into the cache.
    #[inline]
    pub fn prefetch_head(&self, db: DbIndex, slot: u16) {
        if let Some(slot) = self.dense_slot(db, slot) {
            prefetch_ends(slot);
        }
    }

    /// Locks a slot if it is free at once; `None` also if it is not in use.
    #[inline(always)]
    pub(crate) fn try_lock(&self, db: DbIndex, slot: u16) -> Option<SlotGuard<'_>> {
        match self.dense_slot(db, slot) {
            Some(place) => place.try_lock(),
            None => self.try_lock_sparse(db, slot),
        }
    }

    #[cold]
    fn try_lock_sparse(&self, db: DbIndex, slot: u16) -> Option<SlotGuard<'_>> {
        self.find(db, slot)?.with(Brief::try_lock)
    }

    /// Locks a slot; `None` if it is not in use.
    #[inline]
    pub(crate) fn lock(&self, db: DbIndex, slot: u16) -> Option<SlotGuard<'_>> {
        Some(self.find(db, slot)?.with(Brief::lock))
    }

    /// From now on the caller may lock slots in any order, keep them and wait for the next ([`View::lock_further`](crate::View::lock_further)),
    /// which only one can do at a time; `None` if another does so for longer than that.
    pub fn explore(&self, patience: Option<Duration>) -> Option<impl Drop + use<'_>> {
        match patience {
            Some(patience) => self.explorer.try_lock_for(patience.max(BRIEFLY)),
            None => Some(self.explorer.lock()),
        }
    }

    /// Whether somebody does.
    #[inline]
    pub(crate) fn is_explored(&self) -> bool {
        self.explorer.is_locked()
    }

    /// Whether long work holds a slot.
    pub fn is_held_long(&self, db: DbIndex, slot: u16) -> bool {
        self.find(db, slot).is_some_and(|found| found.with(crate::lock::is_held_long))
    }

    /// Whether a slot is free, or will be as soon as a command has ended.
    pub fn is_free_soon(&self, db: DbIndex, slot: u16) -> bool {
        let is_free =
            |place: &Brief<_>| !place.is_locked() || place.try_lock_for(BRIEFLY).is_some();
        self.find(db, slot).is_none_or(|found| found.with(is_free))
    }

    /// A slot to lock, which is created if need be.
    #[inline]
    pub(crate) fn slot_for_command(&self, db: DbIndex, slot: u16) -> Option<Found<'_>> {
        self.physical_slot(self.physical(db), slot)
    }

    #[inline]
    fn physical_slot(&self, db: DbIndex, slot: u16) -> Option<Found<'_>> {
        let database = self.databases.get(usize::from(db.0))?;
        database.slots.find_or_create(slot, || {
            // All at once: whoever looks at the memory in use sees one step, not one more at the first key.
            database.counters.get_or_init(PerThread::default);
            // Most servers use database 0 and at most one other.
            let order = Ordering::Relaxed;
            db.0 == 0 || self.further_dense.compare_exchange(0, 1, order, order).is_ok()
        })
    }

    /// Frees a slot of a small database at once if it holds nothing. Its memory may exceed that of the key that was evicted from it.
    #[inline]
    pub fn free_if_unused(&self, db: DbIndex, slot: u16) {
        if let Some(database) = self.database(db).filter(|it| it.slots.dense().is_empty()) {
            database.slots.remove_if_vacant(slot);
        }
    }

    /// Frees the unused slots of small databases. Large and busy ones get the dense form, for which all but the first may take
    /// `bytes_max` together. One thread calls this about once a second, and holds no slot.
    pub fn review_slots(&self, bytes_max: usize) {
        for Database { slots, occupied, .. } in &self.databases {
            let is_worth_it = slots.review(occupied.get().map_or(0, |it| it.count()));
            let has_room = self.further_dense.load(Ordering::Relaxed) < bytes_max / DENSE_BYTES;
            if is_worth_it && has_room && slots.make_dense() {
                self.further_dense.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    #[inline]
    pub(crate) fn adaptive(&self) -> &Adaptive {
        &self.adaptive
    }

    /// The sample of keys from which the hit ratio at other sizes is estimated.
    #[inline]
    pub fn sampler(&self) -> &Sampler {
        &self.sampler
    }

    /// The keys that clients have read, for other regions.
    #[inline]
    pub fn reads(&self) -> &Reads {
        &self.reads
    }

    #[inline]
    pub(crate) fn note_heated(&self) {
        // A store on every read would move the cache line between the workers.
        if !self.heated.load(Ordering::Relaxed) {
            self.heated.store(true, Ordering::Relaxed);
        }
    }

    /// Whether a string that is or was compressed has been read since the last call.
    pub fn take_heated(&self) -> bool {
        self.heated.swap(false, Ordering::Relaxed)
    }

    /// The present, as eviction bits hold it.
    #[inline]
    pub fn moment(&self, now: Millis) -> Moment<'_> {
        Moment { now, adaptive: &self.adaptive }
    }

    pub(crate) fn snapshots(&self) -> &Snapshots {
        &self.snapshots
    }

    /// The state of the snapshots, as every write must know it.
    #[inline]
    pub(crate) fn lanes(&self) -> Lanes {
        self.snapshots.lanes()
    }

    /// The physical database behind a logical one.
    pub(crate) fn physical(&self, db: DbIndex) -> DbIndex {
        let order = self.order.get(usize::from(db.0));
        DbIndex(order.map_or(db.0, |order| order.load(Ordering::Relaxed)))
    }

    /// As [`Keyspace::occupied_from`], of a physical database.
    pub(crate) fn physical_occupied_from(&self, db: DbIndex, from: u16) -> Option<u16> {
        self.databases.get(usize::from(db.0))?.occupied_from(from)
    }

    /// Locks a slot of a physical database, and creates it if need be.
    pub(crate) fn lock_physical(&self, db: DbIndex, slot: u16) -> Option<SlotGuard<'_>> {
        Some(self.physical_slot(db, slot)?.with(Brief::lock))
    }

    /// Locks a slot of a physical database, unless it is not in use, or is held for longer than commands take.
    pub(crate) fn lock_physical_soon(&self, db: DbIndex, slot: u16) -> Option<SlotGuard<'_>> {
        let found = self.databases.get(usize::from(db.0))?.slots.find(slot)?;
        found.with(|place| place.try_lock_for(BRIEFLY))
    }

    #[inline]
    pub(crate) fn journaled(&self) -> bool {
        self.journaled.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn observed(&self) -> bool {
        Interest(self.interest.load(Ordering::Relaxed)).has(Interest::OBSERVED)
    }

    /// Counts keys that came or went, under the slot's lock. `empty`: the slot has none left.
    #[inline]
    pub(crate) fn count(&self, db: DbIndex, slot: u16, keys: i64, volatile: i64, empty: bool) {
        let database = self.locked_database(db);
        let counter = database.counters.get_or_init(PerThread::default).own();
        counter.keys.add(keys);
        counter.volatile.add(volatile);
        let occupied = database.occupied.get_or_init(Box::default);
        if empty {
            occupied.remove(slot);
        } else {
            occupied.insert(slot);
        }
    }

    /// Something in a slot, a key with this hash or a member of it, is due at this moment; under the slot's
    /// lock.
    #[inline]
    pub(crate) fn note_due(
        &self,
        (db, slot): (DbIndex, u16),
        data: &mut SlotData,
        hash: u64,
        when: Millis,
        now: Millis,
    ) {
        let database = self.locked_database(db);
        let (tick, now) = (Tick::after(when.max(now)), Tick::begun(now));
        let [group, ..] = hash.to_le_bytes();
        let calendar = data.calendar.get_or_insert_with(|| Box::new(Calendar::EMPTY));
        calendar.note(1 << (group % 32), tick, now);
        if database.slots.find(slot).is_some_and(|it| tick.0 < it.due().load(Ordering::Relaxed)) {
            self.set_due(db, slot, tick);
        }
    }

    /// Nothing in a slot is due before this tick. Under the slot's lock.
    pub(crate) fn set_due(&self, db: DbIndex, slot: u16, tick: Tick) {
        let database = self.locked_database(db);
        let before = database.slots.find(slot).map(|it| it.due().swap(tick.0, Ordering::SeqCst));
        // A reader that has yet to withdraw this value will see the tick.
        let earliest = database.known_earliest.load(Ordering::SeqCst);
        if earliest != 0 && tick.0 >= earliest && before > Some(earliest) {
            return;
        }
        // A store for every deadline would move the cache line between the workers. If the flag is still set, the reader has
        // yet to clear it, and then sees the tick.
        if !database.has_new_due.load(Ordering::SeqCst) {
            database.has_new_due.store(true, Ordering::SeqCst);
        }
    }

    /// When something in a slot is to be looked at.
    pub(crate) fn due(&self, db: DbIndex, slot: u16) -> Tick {
        self.find(db, slot).map_or(Tick::NEVER, |it| Tick(it.due().load(Ordering::Relaxed)))
    }

    /// The slots at or after `from` that may hold something to be looked at by this tick, ascending.
    pub fn due_from(&self, db: DbIndex, from: u16, cut: Tick) -> impl Iterator<Item = u16> {
        self.database(db).into_iter().flat_map(move |it| it.slots.due_from(from, cut))
    }

    /// The tick at which something is to be looked at next, in any database.
    pub fn next_due(&self) -> Tick {
        let databases = self.databases.iter().take(self.visible);
        databases.filter_map(Database::next_due).min().unwrap_or(Tick::NEVER)
    }

    /// The first slot at or after `from` that has keys.
    pub fn occupied_from(&self, db: DbIndex, from: u16) -> Option<u16> {
        self.database(db)?.occupied_from(from)
    }

    /// All slots that have keys, ascending.
    pub fn occupied_slots(&self, db: DbIndex) -> Vec<u16> {
        self.occupied(db).into_iter().flat_map(AtomicSlotSet::iter).collect()
    }

    /// How many slots have keys.
    pub(crate) fn occupied_count(&self, db: DbIndex) -> usize {
        self.occupied(db).map_or(0, AtomicSlotSet::count)
    }

    fn occupied(&self, db: DbIndex) -> Option<&AtomicSlotSet> {
        self.database(db)?.occupied.get().map(Box::as_ref)
    }

    /// How many keys a slot has in a database.
    pub fn count_in_slot(&self, db: DbIndex, slot: Slot) -> usize {
        self.lock(db, slot.get()).map_or(0, |slot| slot.table.len())
    }

    /// Up to `max` keys of a slot in a database.
    pub fn keys_in_slot(&self, db: DbIndex, slot: Slot, max: usize) -> Vec<Vec<u8>> {
        let Some(slot) = self.lock(db, slot.get()) else { return Vec::new() };
        slot.table.iter().take(max).map(|record| record.key().to_vec()).collect()
    }

    /// A random slot that has keys.
    pub fn random_occupied(&self, db: DbIndex, rng: &mut Rng) -> Option<u16> {
        let occupied = self.occupied(db)?;
        let mut draw = || u16::try_from(rng.below_usize(Slot::COUNT)).ok();
        for _ in 0..64 {
            let slot = draw()?;
            if occupied.contains(slot) {
                return Some(slot);
            }
        }
        occupied.first_from(draw()?).or_else(|| occupied.first_from(0))
    }

    fn sum(&self, db: DbIndex, field: impl Fn(&Counter) -> &counting::Part) -> usize {
        let Some(counters) = self.database(db).and_then(|it| it.counters.get()) else { return 0 };
        usize::try_from(counting::total(|| counters.used().map(&field))).unwrap_or(usize::MAX)
    }

    /// The slots that are in use, ascending. They may be empty.
    pub(crate) fn slot_numbers(&self, db: DbIndex) -> impl Iterator<Item = u16> {
        self.database(db).into_iter().flat_map(|it| it.slots.numbers())
    }

    /// A slot, if it is in use.
    #[inline]
    pub(crate) fn find(&self, db: DbIndex, slot: u16) -> Option<Found<'_>> {
        self.database(db)?.slots.find(slot)
    }

    /// A slot, if its database has the dense form.
    #[inline(always)]
    pub(crate) fn dense_slot(&self, db: DbIndex, slot: u16) -> Option<&Brief<SlotData>> {
        self.database(db)?.slots.dense().get(usize::from(slot))
    }

    #[inline]
    fn database(&self, db: DbIndex) -> Option<&Database> {
        let physical = self.order.get(usize::from(db.0))?.load(Ordering::Relaxed);
        self.databases.get(usize::from(physical))
    }

    /// The database of a slot that the caller has locked.
    #[inline]
    fn locked_database(&self, db: DbIndex) -> &Database {
        self.database(db).unwrap_or_else(|| unreachable!("a locked slot is in a database"))
    }
}

/// Fetches into the cache what a command will touch: each step needs what the one before fetched, and finds nothing while
/// somebody holds the slot, or in a sparse database.
#[derive(Clone, Copy)]
pub struct Ahead<'k> {
    slots: &'k [Brief<SlotData>],
}

impl<'k> Ahead<'k> {
    /// The slot's head.
    #[inline]
    pub fn slot(self, at: Located) {
        if let Some(slot) = self.slots.get(usize::from(at.slot)) {
            prefetch_ends(slot);
        }
    }

    /// The bucket of a key.
    #[inline(always)]
    pub fn bucket(self, at: Located) {
        if let Some(guard) = self.try_lock(at) {
            guard.table.prefetch_bucket(at.hash);
        }
    }

    /// What a new deadline of a key is noted in.
    #[inline]
    pub fn calendar(self, at: Located) {
        if let Some(guard) = self.try_lock(at)
            && let Some(calendar) = guard.calendar.as_deref()
        {
            calendar.prefetch();
        }
    }

    /// The record of a key.
    #[inline(always)]
    pub fn record(self, at: Located) {
        if let Some(guard) = self.try_lock(at) {
            guard.table.prefetch_record(at.hash);
        }
    }

    /// What the record of a key points to.
    #[inline]
    pub fn value(self, at: Located) {
        if let Some(guard) = self.try_lock(at) {
            guard.table.prefetch_value(at.hash);
        }
    }

    #[inline(always)]
    pub(crate) fn try_lock(self, at: Located) -> Option<SlotGuard<'k>> {
        self.slots.get(usize::from(at.slot))?.try_lock()
    }
}

fn signed(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// The head of a slot may lie in two lines of the cache.
#[inline]
fn prefetch_ends(slot: &Brief<SlotData>) {
    let at = std::ptr::from_ref(slot).cast::<u8>();
    crate::table::prefetch(at);
    crate::table::prefetch(at.wrapping_add(size_of_val(slot) - 1));
}
