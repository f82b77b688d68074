//! A view: the locked slots of one command (or of one transaction), at one moment. It is the only way
//! to records, so every mutation passes here: expiry on access, eviction bits, change reports, counts
//! and the snapshot hook hang here and nowhere else. It knows no client and no protocol.
//!
//! This file holds the view, reading, and the few functions that every change ends in; see `locking` for its locks,
//! `writing` for the changes themselves, `walk` for many keys at once, `sweep` for what is due, `changes` for
//! what it reports, `edit` for collections that are changed in place.

mod changes;
mod cold;
mod counts;
mod edit;
mod fast_get;
mod hashes;
mod history;
mod items;
mod json;
mod listing;
mod locking;
mod long_work;
mod payload;
mod reserved;
mod sweep;
mod usage;
mod walk;
mod writing;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use larder_base::time::Millis;
use smallvec::SmallVec;

pub use self::changes::{
    Change, Deadline, EventClass, Events, Gone, GoneMembers, Impact, Report, Tally, What, WrongType,
};
pub use self::cold::Lent;
pub use self::edit::Edit;
pub use self::fast_get::FastReads;
pub use self::hashes::HashMut;
pub use self::items::FastRead;
use self::locking::locked;
pub use self::long_work::{HeldSlots, Stored};
pub use self::reserved::{DeferredCounts, Depth, Reservation};
pub use self::sweep::{SWEPT_TOGETHER, Stop};
pub use self::walk::{SLOT_BITS, ScanLimits};
use crate::cold::Unreadable;
use crate::eviction::sampling::Access;
use crate::expiry;
use crate::key_history::Reason;
use crate::keyspace::subscribers::KeyChange;
use crate::keyspace::{DbIndex, Interest, Keyspace, Located, SlotData, SlotGuard};
use crate::record::{Readable, Record, RecordMut, RecordRef};
use crate::settings::Settings;
use crate::table::Place;
pub use crate::value::Text;
use crate::value::{Kind, List, Typed, ValueRef};

/// Texts up to this many bytes lie inside their record.
pub const INLINE_TEXT_MAX: usize = 60 << 10;
/// Values that take more allocations than this are freed by the background.
const FREE_COST_MAX: usize = 64;

/// Where a key of the command is. The key is known by its place in the request, which stays for as long as the
/// command runs.
struct Hint {
    address: usize,
    len: usize,
    at: Located,
}

impl Hint {
    #[inline]
    fn new(key: &[u8], at: Located) -> Hint {
        Hint { address: key.as_ptr().addr(), len: key.len(), at }
    }

    #[inline]
    fn is_of(&self, key: &[u8]) -> bool {
        self.address == key.as_ptr().addr() && self.len == key.len()
    }
}

#[derive(Clone, Copy)]
struct Spot {
    guard: usize,
    place: Place,
    hash: u64,
}

/// What a view does with what is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryMode {
    /// It is deleted, and reported as expired.
    Delete,
    /// It is not shown, and stays: somebody else decides when it goes (a replica's clients).
    Hide,
    /// It is shown as if it lived for ever: what is repeated here happened when it did live.
    Keep,
}

/// A locked slot: its database, its number and its contents.
type Locked<'k> = (DbIndex, u16, SlotGuard<'k>);

/// Whether a command on a node of a cluster may use keys that it does not name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherSlots {
    /// This node has all keys of the database.
    Allowed,
    /// The client has cluster support, and gets the error of Redis.
    Refused,
    /// The client sees one server, so the error names the cure.
    RefusedWithCure,
}

/// The locked slots of one command or transaction, through which it reads and changes records.
pub struct View<'k> {
    keyspace: &'k Keyspace,
    settings: &'k Settings,
    db: DbIndex,
    now: Millis,
    guards: SmallVec<[Locked<'k>; 2]>,
    positions: locking::Positions,
    /// Slots may be locked on demand, in any order.
    exclusive: bool,
    /// Slots are locked on demand, upwards.
    roams: bool,
    /// The locked slots are in ascending order.
    ordered: bool,
    /// Another thread held one of the slots.
    has_waited: bool,
    /// A key was touched whose slot is not locked.
    strayed: bool,
    /// A record was not stored for that reason, and no caller has turned that into an error yet.
    has_refused_write: bool,
    /// See [`View::take_met_hidden`].
    has_met_hidden: bool,
    /// See [`View::take_unreadable`].
    unreadable: Option<Unreadable>,
    /// The greatest impact of the command's writes.
    impact: Impact,
    /// How long it waits for a slot; `None` = for as long as it takes.
    patience: Option<fn() -> Duration>,
    /// It has waited in vain.
    missed: Option<(DbIndex, u16)>,
    /// See [`View::count_at_end`].
    uncounted: counts::Uncounted,
    unsigned: history::Unsigned,
    expiry_mode: ExpiryMode,
    /// The command's keys, located already.
    hints: SmallVec<[Hint; 1]>,
    /// The hint that was right last.
    hinted: Cell<usize>,
    /// The records of so many hints have been prefetched.
    fetched: Cell<usize>,
    /// Reads leave the eviction bits alone (CLIENT NO-TOUCH).
    pub no_touch: bool,
    /// Whether a command on a node of a cluster may follow names into other slots.
    pub other_slots: OtherSlots,
    /// A text among the command's arguments that may become a value without being copied.
    offered: Option<Arc<Vec<u8>>>,
    /// The decompressed copy of the record that was lent last.
    decompressed: Option<Record>,
    /// Counts for the statistics.
    pub tally: Tally,
    /// What it leaves behind.
    pub events: Events,
}

impl Keyspace {
    /// Locks the slots of these keys, in ascending order. Keys that are not named here are not there for
    /// the view.
    #[inline]
    pub fn view<'k>(
        &'k self,
        settings: &'k Settings,
        db: DbIndex,
        keys: &[Located],
        now: Millis,
    ) -> View<'k> {
        let mut view = View::new(self, settings, db, now, false);
        view.lock_keys(keys);
        view
    }

    /// A view of nothing yet: `lock_key` or `lock_keys` follows, once.
    #[inline]
    pub fn view_none<'k>(&'k self, settings: &'k Settings, db: DbIndex, now: Millis) -> View<'k> {
        View::new(self, settings, db, now, false)
    }

    /// A view that locks what it touches as it goes. Only in the exclusive section.
    pub fn view_all<'k>(&'k self, settings: &'k Settings, db: DbIndex, now: Millis) -> View<'k> {
        View::new(self, settings, db, now, true)
    }

    /// A view of a few whole slots, ascending, for a sweep.
    pub fn view_slots<'k>(
        &'k self,
        settings: &'k Settings,
        db: DbIndex,
        slots: &[u16],
        now: Millis,
    ) -> View<'k> {
        let mut view = View::new(self, settings, db, now, false);
        view.lock_slots(slots);
        view
    }

    /// Locks the slots of keys in several databases (a transaction with SELECT inside).
    pub fn view_many<'k>(
        &'k self,
        settings: &'k Settings,
        db: DbIndex,
        keys: &[(DbIndex, Located)],
        now: Millis,
    ) -> View<'k> {
        let mut view = View::new(self, settings, db, now, false);
        view.lock_many(keys.iter().copied());
        view
    }
}

impl<'k> View<'k> {
    #[inline]
    fn new(
        keyspace: &'k Keyspace,
        settings: &'k Settings,
        db: DbIndex,
        now: Millis,
        exclusive: bool,
    ) -> View<'k> {
        View {
            keyspace,
            settings,
            db,
            now,
            guards: SmallVec::new(),
            positions: locking::Positions::default(),
            exclusive,
            roams: false,
            ordered: !exclusive,
            has_waited: false,
            strayed: false,
            has_refused_write: false,
            has_met_hidden: false,
            unreadable: None,
            impact: Impact::Unchanged,
            patience: None,
            missed: None,
            uncounted: counts::Uncounted::default(),
            unsigned: history::Unsigned::default(),
            expiry_mode: if keyspace.is_passive() { ExpiryMode::Hide } else { ExpiryMode::Delete },
            hints: SmallVec::new(),
            hinted: Cell::new(0),
            fetched: Cell::new(0),
            no_touch: false,
            other_slots: OtherSlots::Refused,
            offered: None,
            decompressed: None,
            tally: Tally::default(),
            events: Events::default(),
        }
    }

    /// Makes room for about so many keys in a locked slot that has none yet.
    pub fn expect_keys(&mut self, at: Located, keys: usize) {
        if let Some(guard) = self.guard(at.slot)
            && let Some((_, _, data)) = self.guards.get_mut(guard)
        {
            data.table.expect(keys);
        }
    }

    /// From now on a slot is locked when the view comes to it, though others lock some, too. What lies behind is let go if
    /// it turns back: only who goes upwards may change anything.
    pub fn roam(&mut self) {
        self.roams = true;
    }

    /// Lets the slots go; what the view has to report stays.
    #[inline]
    pub fn release(&mut self) {
        self.deliver();
        self.guards.clear();
    }

    /// Whether a key was touched since the last call that the command had not declared: it was taken for absent, and nothing was
    /// stored under it.
    #[inline]
    pub fn take_strayed(&mut self) -> bool {
        if !self.strayed {
            return false;
        }
        (self.strayed, self.has_refused_write) = (false, false);
        true
    }

    /// The moment of the command.
    pub fn now(&self) -> Millis {
        self.now
    }

    /// What has a deadline up to this moment is gone for this view: the moment of the command, or the beginning of
    /// time if it keeps what is due.
    #[inline]
    pub fn gone_by(&self) -> Millis {
        match self.expiry_mode {
            ExpiryMode::Keep => Millis(i64::MIN),
            ExpiryMode::Delete | ExpiryMode::Hide => self.now,
        }
    }

    /// Whether it repeats what was judged elsewhere: by a primary, or before it was written to the append-only file.
    pub fn repeats(&self) -> bool {
        self.expiry_mode == ExpiryMode::Keep
    }

    /// Whether it deletes what is due.
    pub fn deletes_due(&self) -> bool {
        self.expiry_mode == ExpiryMode::Delete
    }

    /// What the view does with what is due.
    pub fn expiry_mode(&self) -> ExpiryMode {
        self.expiry_mode
    }

    /// Says what is to become of what is due; of itself a view deletes, or hides if its keyspace is passive.
    pub fn set_expiry_mode(&mut self, expiry_mode: ExpiryMode) {
        self.expiry_mode = expiry_mode;
    }

    /// What the command's client asks of it: whether its reads leave no trace, and a long text among its arguments that may
    /// become a value without being copied.
    #[inline]
    pub fn serve(&mut self, no_touch: bool, offered: Option<&Arc<Vec<u8>>>) {
        self.no_touch = no_touch;
        self.offered = offered.cloned();
    }

    /// The selected database.
    pub fn db(&self) -> DbIndex {
        self.db
    }

    /// Selects another database. Its keys are there only if they were locked, or in the exclusive section.
    pub fn select(&mut self, db: DbIndex) {
        self.db = db;
        self.hints.clear();
    }

    /// The keyspace below.
    pub fn keyspace(&self) -> &'k Keyspace {
        self.keyspace
    }

    /// The settings of this moment.
    pub fn settings(&self) -> &'k Settings {
        self.settings
    }

    /// Remembers where the first key is, so that it is not hashed again.
    #[inline]
    pub fn set_hint(&mut self, key: &[u8], at: Located) {
        self.hints.push(Hint::new(key, at));
    }

    /// Tells that somebody wants to hear of changes to a key (or no longer).
    pub fn set_interest(&mut self, key: &[u8], interest: Interest, on: bool) {
        let at = self.locate(key);
        if let Some(index) = self.guard(at.slot)
            && let Some((_, _, data)) = self.guards.get_mut(index)
        {
            if on {
                data.interest |= interest.0;
            } else {
                data.interest &= !interest.0;
            }
        }
    }

    /// No client watches or caches keys of the slot of this key any more.
    pub fn lose_interest(&mut self, db: DbIndex, key: &[u8]) {
        let slot = self.keyspace.locate(key).slot;
        let held = self.held(db, slot);
        if let Some((_, _, data)) = held.and_then(|at| self.guards.get_mut(at)) {
            data.interest &= !(Interest::WATCHED.0 | Interest::TRACKED.0);
        }
    }

    // ---- reading ----

    /// The collection at a key, as a read: counted as hit or miss, and the key touched.
    ///
    /// # Errors
    /// `WrongType` if the key holds another type.
    #[inline]
    pub fn read<T: Typed>(&mut self, key: &[u8]) -> Result<Option<&T>, WrongType> {
        let Some(spot) = self.live_read(key) else { return Ok(None) };
        self.typed(spot)
    }

    /// The string at a key, as a read.
    ///
    /// # Errors
    /// `WrongType` if the key holds another type.
    #[inline]
    pub fn read_string(&mut self, key: &[u8]) -> Result<Option<Text<'_>>, WrongType> {
        let Some(spot) = self.live_read(key) else { return Ok(None) };
        self.text_at(spot).map(Some)
    }

    /// The type of a key, as a read.
    pub fn read_kind(&mut self, key: &[u8]) -> Option<Kind> {
        let spot = self.live_read(key)?;
        self.at(spot).map(RecordRef::kind)
    }

    /// The head of a key's record, as a read that asks about it and does not use it: counted, and the key not touched.
    pub fn consult(&mut self, key: &[u8]) -> Option<RecordRef<'_>> {
        let quiet = std::mem::replace(&mut self.no_touch, true);
        let spot = self.live_read(key);
        self.no_touch = quiet;
        self.at(spot?)
    }

    /// The collections at several keys at once, each as a read: commands that combine keys look from one
    /// into the others without copying. A key that is named twice is lent twice.
    ///
    /// # Errors
    /// `WrongType` if a key holds a string.
    pub fn read_all(&mut self, keys: &[&[u8]]) -> Result<Vec<Option<ValueRef<'_>>>, WrongType> {
        if self.exclusive {
            // All at once: none may go while their records are lent.
            let places: Vec<Located> = keys.iter().map(|key| self.locate(key)).collect();
            self.guards.clear();
            self.ordered = true;
            self.lock_keys(&places);
        }
        for key in keys {
            if let Some(spot) = self.live_read(key) {
                self.warm(spot)?;
            }
        }
        // All slots are held: the second look changes nothing, but must hide what the first did not delete.
        let gone_by = self.gone_by();
        let find = |key: &&[u8]| {
            let at = self.locate(key);
            let (_, _, data) = self.guards.get(self.held(self.db, at.slot)?)?;
            let record = data.table.at(data.table.find(at.hash, key)?);
            (!is_due(record, gone_by)).then(|| record.readable_collection().ok_or(WrongType))
        };
        keys.iter().map(find).map(Option::transpose).collect()
    }

    /// The record of a live key with its value readable, without counting or touching.
    pub fn record(&mut self, key: &[u8]) -> Option<Readable<'_>> {
        let spot = self.live(key)?;
        self.plain_at(spot)
    }

    /// The head of a live key's record, without counting or touching. It costs less than `record` if the value is compressed.
    pub fn stored_record(&mut self, key: &[u8]) -> Option<RecordRef<'_>> {
        let spot = self.live(key)?;
        self.at(spot)
    }

    /// The collection at a key, without counting or touching (write commands look first).
    ///
    /// # Errors
    /// `WrongType` if the key holds another type.
    pub fn peek<T: Typed>(&mut self, key: &[u8]) -> Result<Option<&T>, WrongType> {
        let Some(spot) = self.live(key) else { return Ok(None) };
        self.typed(spot)
    }

    /// Whether there is a live key, without counting or touching.
    pub fn contains(&mut self, key: &[u8]) -> bool {
        self.live(key).is_some()
    }

    /// The deadline of a key: outer `None` = no such key, inner = it never expires.
    pub fn deadline(&mut self, key: &[u8]) -> Option<Option<Millis>> {
        let spot = self.live(key)?;
        self.at(spot).map(RecordRef::deadline)
    }

    // ---- inside ----

    #[inline(never)]
    fn live(&mut self, key: &[u8]) -> Option<Spot> {
        let at = self.locate(key);
        let guard = self.guard(at.slot)?;
        let (_, _, data) = self.guards.get(guard)?;
        let place = data.table.find(at.hash, key)?;
        let spot = Spot { guard, place, hash: at.hash };
        if data.volatile > 0 && is_due(data.table.at(spot.place), self.gone_by()) {
            if self.expiry_mode == ExpiryMode::Delete {
                self.expire_unless_kept(spot, key);
            }
            return None;
        }
        Some(spot)
    }

    #[inline]
    fn live_read(&mut self, key: &[u8]) -> Option<Spot> {
        match self.live(key) {
            Some(spot) => {
                self.tally.hits += 1;
                self.touch(spot);
                if !self.no_touch {
                    self.keyspace.reads().note(self.db.0, spot.hash, key);
                }
                self.sample(spot.hash, || self.at(spot).map(Access::Hit));
                Some(spot)
            }
            None => {
                self.tally.misses += 1;
                let hash = self.locate(key).hash;
                self.sample(hash, || Some(Access::Miss));
                self.note_miss(hash, key);
                self.notify(key, EventClass::KeyMiss, "keymiss");
                None
            }
        }
    }

    /// Tells the estimator of the hit ratio, if the key is in its sample.
    #[inline]
    fn sample<'r>(&self, hash: u64, access: impl FnOnce() -> Option<Access<RecordRef<'r>>>) {
        let sampler = self.keyspace.sampler();
        if sampler.has(hash)
            && usize::from(self.db.0) < self.keyspace.databases()
            && let Some(access) = access()
        {
            sampler.note(self.settings, self.db, hash, self.now, access);
        }
    }

    #[inline(always)]
    fn at(&self, spot: Spot) -> Option<RecordRef<'_>> {
        self.guards.get(spot.guard).map(|(_, _, data)| data.table.at(spot.place))
    }

    #[inline(always)]
    fn at_mut(&mut self, spot: Spot) -> RecordMut<'_> {
        locked(&mut self.guards, spot.guard).2.table.at_mut(spot.place)
    }

    #[inline]
    fn typed<T: Typed>(&mut self, spot: Spot) -> Result<Option<&T>, WrongType> {
        self.warm(spot)?;
        let collection = self.at(spot).and_then(RecordRef::readable_collection);
        collection.and_then(T::of).map(Some).ok_or(WrongType)
    }

    #[inline]
    fn plain_at(&mut self, spot: Spot) -> Option<Readable<'_>> {
        if self.at(spot)?.is_cold() {
            return self.plain_copy(spot);
        }
        let record = self.guards.get(spot.guard)?.2.table.at(spot.place);
        Some(record.readable(&mut self.decompressed))
    }

    #[inline]
    fn text_at(&mut self, spot: Spot) -> Result<Text<'_>, WrongType> {
        self.plain_at(spot).and_then(Readable::text_value).ok_or(WrongType)
    }

    fn replace(&mut self, spot: Spot, mut record: Record, impact: Impact) {
        self.preserve(spot);
        self.raise_with(spot.guard, spot.place, KeyChange::Changed, impact, |it| {
            it.needs(record.as_ref())
        });
        if let Some(compression) = self.settings.compression {
            record = compression.on_write(record, self.at(spot));
        }
        self.sample(spot.hash, || Some(Access::Write(record.as_ref())));
        let (db, now, keyspace, settings) = (self.db, self.now, self.keyspace, self.settings);
        let (when, wake) = (record.deadline(), wake(record.as_ref()));
        if wake.is_some() {
            self.count_hash(record.as_ref(), 1);
        }
        let (_, slot, data) = locked(&mut self.guards, spot.guard);
        let old = data.table.at(spot.place).eviction_bits();
        let (meaning, moment) = (settings.eviction_bits, keyspace.moment(now));
        let bits = meaning.replaced(old, moment, settings, &mut data.draws);
        record.as_mut().set_eviction_bits(bits);
        record.as_mut().set_lanes(keyspace.lanes().saved());
        if let Some(wake) = wake {
            keyspace.note_due((db, *slot), data, spot.hash, wake, now);
        }
        let old = data.table.replace(spot.place, record, expiry::mark(wake, now));
        if when.is_some() != old.deadline().is_some() {
            keyspace.count(db, *slot, 0, data.count_deadline(when.is_some()), false);
            let slot = *slot;
            self.note_redated(spot, slot);
        }
        self.count_hash(old.as_ref(), -1);
        self.discard(old);
    }

    /// Stores a record whose key is absent. `None` if its slot is not locked: see [`View::take_strayed`].
    /// `key` is the caller's copy of the key, whose place is usually known without hashing it again.
    fn add(&mut self, key: &[u8], mut record: Record, impact: Impact) -> Option<Spot> {
        debug_assert!(key == record.key(), "a record is stored under its own key");
        if self.has_met_hidden {
            self.expire_now(key);
        }
        let at = self.locate(key);
        let Some(guard) = self.guard(at.slot) else {
            (self.strayed, self.has_refused_write) = (true, true);
            return None;
        };
        if let Some(compression) = self.settings.compression {
            record = compression.on_write(record, None);
        }
        self.sample(at.hash, || Some(Access::Write(record.as_ref())));
        let bits = self.fresh_bits(at, record.as_ref());
        record.as_mut().set_eviction_bits(bits);
        record.as_mut().set_lanes(self.keyspace.lanes().saved());
        if self.keyspace.observed() {
            self.notify(key, EventClass::New, "new");
        }
        let (db, now, keyspace) = (self.db, self.now, self.keyspace);
        let (when, wake) = (record.deadline(), wake(record.as_ref()));
        if wake.is_some() {
            self.count_hash(record.as_ref(), 1);
        }
        let (_, slot, data) = locked(&mut self.guards, guard);
        if let Some(wake) = wake {
            keyspace.note_due((db, *slot), data, at.hash, wake, now);
        }
        let place = data.table.insert(at.hash, record, expiry::mark(wake, now), keyspace.hasher());
        let volatile = u32::from(when.is_some());
        data.volatile += volatile;
        self.uncounted.count(keyspace, (db, *slot), (1, i64::from(volatile)), false);
        self.raise(guard, place, KeyChange::Added, impact);
        Some(Spot { guard, place, hash: at.hash })
    }

    fn remove_at(&mut self, spot: Spot, key: &[u8], reason: Reason) {
        let record = self.take_at(spot);
        self.note_removal(spot.hash, key, reason);
        self.note_departure(spot, record.as_ref(), false);
        self.discard(record);
    }

    fn take_at(&mut self, spot: Spot) -> Record {
        self.preserve(spot);
        self.take_preserved(spot)
    }

    fn take_preserved(&mut self, spot: Spot) -> Record {
        self.raise(spot.guard, spot.place, KeyChange::Removed, Impact::Changed);
        let (db, keyspace) = (self.db, self.keyspace);
        let (_, slot, data) = locked(&mut self.guards, spot.guard);
        let record = data.table.remove(spot.place);
        let volatile = u32::from(record.deadline().is_some());
        data.volatile -= volatile;
        self.uncounted.count(
            keyspace,
            (db, *slot),
            (-1, -i64::from(volatile)),
            data.table.is_empty(),
        );
        if data.table.is_empty() {
            data.calendar = None;
        }
        self.count_hash(record.as_ref(), -1);
        record
    }

    fn discard(&mut self, record: Record) {
        // A snapshot may be in the middle of a collection, even of one that is empty by now.
        let record = if self.keyspace.lanes().are_idle() {
            record
        } else {
            match self.keyspace.snapshots().bury(record) {
                Ok(()) => return,
                Err(record) => record,
            }
        };
        if let Some(value) = record.as_ref().value()
            && value.free_cost() > FREE_COST_MAX
        {
            self.events.trash.push(record);
        }
    }

    /// Every change of a record, and every removal, passes here first: a snapshot that has not saved it yet
    /// keeps it as it is.
    #[inline]
    fn preserve(&mut self, spot: Spot) {
        if !self.keyspace.lanes().are_idle() {
            self.preserve_now(spot, true);
        }
    }

    /// The same, where the record may go on to hold what it shares with the snapshot: a long text, or chunks of a list.
    #[inline]
    fn preserve_shared(&mut self, spot: Spot) {
        if !self.keyspace.lanes().are_idle() {
            self.preserve_now(spot, false);
        }
    }

    /// The same for a collection that is to be changed. A list in one piece shares it no longer then.
    #[inline]
    fn preserve_changed(&mut self, spot: Spot) {
        if !self.keyspace.lanes().are_idle() {
            let list = self.at(spot).and_then(|record| record.get::<List>());
            let goes = list.is_some_and(|list| list.deep_len() == 1);
            self.preserve_now(spot, goes);
        }
    }

    #[cold]
    fn preserve_now(&mut self, spot: Spot, goes: bool) {
        let keyspace = self.keyspace;
        let (db, slot, data) = locked(&mut self.guards, spot.guard);
        let SlotData { table, aside, .. } = &mut **data;
        let record = table.at_mut(spot.place);
        let at = Located { slot: *slot, hash: spot.hash };
        keyspace.snapshots().preserve(aside, keyspace.physical(*db), at, record, goes);
    }

    #[inline]
    fn touch(&mut self, spot: Spot) {
        if self.no_touch {
            return;
        }
        if let Some((_, _, data)) = self.guards.get_mut(spot.guard) {
            let SlotData { table, draws, .. } = &mut **data;
            fast_get::touch(
                table.at_mut(spot.place),
                draws,
                self.now,
                self.keyspace,
                self.settings,
            );
        }
    }

    /// Lets `write` change a preserved record where it lies, and touches the record if it does. Returns whether it did.
    #[inline(always)]
    fn overwrite(&mut self, spot: Spot, write: impl FnOnce(&mut RecordMut<'_>) -> bool) -> bool {
        let (db, _, data) = locked(&mut self.guards, spot.guard);
        let interest = self.keyspace.interest_in(data);
        let SlotData { table, draws, .. } = &mut **data;
        let mut record = table.at_mut(spot.place);
        // As `raise`, without a second look-up of the slot: most SETs end here.
        if interest.is_any() {
            let old_passes = interest.needs(record.as_ref());
            if !write(&mut record) {
                return false;
            }
            let interest = interest.filtered(old_passes || interest.needs(record.as_ref()));
            if interest.is_any() {
                let key = record.as_ref().key();
                self.events.raise(interest, *db, key, KeyChange::Changed, Impact::Changed);
            }
        } else if !write(&mut record) {
            return false;
        }
        self.impact = Impact::Changed;
        if !self.no_touch {
            fast_get::touch(record, draws, self.now, self.keyspace, self.settings);
        }
        true
    }
}

/// When a sweep must look at a record: its deadline, or the earliest of its members'.
#[inline]
pub(crate) fn wake(record: RecordRef<'_>) -> Option<Millis> {
    let own = record.deadline();
    match record.value() {
        Some(ValueRef::Hash(hash)) => own.into_iter().chain(hash.earliest_expiry()).min(),
        _ => own,
    }
}

fn is_due(record: RecordRef<'_>, now: Millis) -> bool {
    record.deadline().is_some_and(|when| when <= now)
}

#[cfg(test)]
mod tests;
