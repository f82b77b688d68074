//! The data plane of active-active regions: the settings and marks that belong to the data, and the states of keys in the
//! shadow database. The merge rules are in the crate `regions`, and the links are in the server.

mod effect;
mod shadow;
pub mod values;

use std::hash::{BuildHasher, RandomState};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use larder_base::time::Millis;
use larder_base::{AtomicSlotSet, Slot};
use larder_protocol::encode::encode_command;
use larder_regions::link::CLOCK_OFFSET_MS_MAX;
use larder_regions::{
    Clock, Head, Invalidations, Mark, Marks, MarksUpdate, Mode, Reading, Recall, Settings, Slots,
    Stamp, State, SteadyTime, Writer,
};
use larder_store::{DbIndex, View};
use parking_lot::RwLock;

pub use self::effect::{APPLY, Effect};
pub use self::shadow::KeyState;
use crate::versions::Versions;

/// What a server knows of its region.
pub struct Regions {
    /// The settings. They change only in the exclusive section, or while data is loading.
    pub settings: Versions<Settings>,
    /// The source of stamps.
    pub clock: Clock,
    /// The time that stamps are made from.
    pub time: SteadyTime,
    /// Reads a clock that never jumps. The server sets it before it confirms `time`.
    pub uptime: OnceLock<fn() -> Millis>,
    /// Memory is full and tombstones cannot be collected, so no more may be added for absent keys.
    pub refuses_tombstones: AtomicBool,
    /// The slots in which expired shared keys wait for another region, so that a full server finds them without a search. A
    /// slot is added and removed only under its lock, and may stay in the set after its keys are gone.
    pub kept_slots: AtomicSlotSet,
    /// The invalidations by tag or pattern that have not settled. They belong to the data as the marks do.
    pub invalidations: RwLock<Invalidations>,
    marks: RwLock<Marks>,
    resets: AtomicU64,
    /// The [`Writer::run`], and the stamp at which it began.
    run: AtomicU32,
    run_began: AtomicU64,
    /// The runs that cuts have begun since one was last complete.
    cuts: AtomicU32,
    /// The [`Recall::began`].
    writes_began: AtomicU64,
}

impl Default for Regions {
    fn default() -> Regions {
        Regions {
            settings: Versions::new(Settings::default()),
            clock: Clock::default(),
            time: SteadyTime::default(),
            uptime: OnceLock::new(),
            refuses_tombstones: AtomicBool::new(false),
            kept_slots: AtomicSlotSet::default(),
            invalidations: RwLock::default(),
            marks: RwLock::default(),
            resets: AtomicU64::new(0),
            run: AtomicU32::new(0),
            run_began: AtomicU64::new(0),
            cuts: AtomicU32::new(0),
            writes_began: AtomicU64::new(0),
        }
    }
}

impl Regions {
    /// Whether the server is a member of a group of regions.
    pub fn is_on(&self) -> bool {
        self.settings.own().is_some()
    }

    /// Whether every region may write this key.
    #[inline]
    pub fn is_shared(&self, db: DbIndex, key: &[u8]) -> bool {
        db == DbIndex(0) && self.settings.mode_of(key) == Some(Mode::Shared) && self.is_on()
    }

    /// Whether a key that is due must be kept, because another region's extension of its TTL may be on its way.
    pub(crate) fn keeps(&self, db: DbIndex, key: &[u8], deadline: Millis) -> bool {
        if !self.is_shared(db, key) {
            return false;
        }
        let slot = Slot::of_key(key).get();
        let keeps = self.mark(slot).have.time() < deadline;
        if keeps {
            self.kept_slots.insert(slot);
        }
        keeps
    }

    /// Leaves a tombstone for a shared key that has just expired or been evicted, and appends its effect. Returns false if
    /// the key's state is damaged, which its links report.
    pub(crate) fn expire(&self, keys: &mut View<'_>, key: &[u8], out: &mut Vec<u8>) -> bool {
        let now = keys.now();
        let mut state = KeyState::lock(keys, key, Mode::Shared);
        let Ok(head) = state.stored_head().map(Option::unwrap_or_default) else { return false };
        let delta = State::expiry(self.stamp(now, &head), &head);
        Effect::Own(&delta).requests(key, |words| encode_command(out, words));
        state.record_own(State { head, ..State::default() }, delta);
        true
    }

    /// The stamp for a write to a key with this head.
    pub fn stamp(&self, now: Millis, head: &Head) -> Stamp {
        let own = self.settings.own().map(|own| own.id).unwrap_or_default();
        self.clock.next(self.steady(now), own, head.made)
    }

    /// The time for stamps, when the wall clock shows `wall`.
    pub fn steady(&self, wall: Millis) -> Millis {
        self.uptime.get().map_or(wall, |uptime| self.time.at(Reading { wall, uptime: uptime() }))
    }

    /// Must be called before the first write to data that may lack some of this region's earlier writes: after a start, a
    /// promotion or the import of a slot. Increments then go into new shares until the other regions have compared.
    pub fn begin_run(&self, now: Millis) {
        self.begin_shares(now);
        // Data with marks may stem from another server, whose last stamps can be ahead of this clock.
        let offset_ms = if self.marks() == Marks::default() { 0 } else { CLOCK_OFFSET_MS_MAX };
        let began =
            Stamp(self.run_began.load(Ordering::Acquire)).time().saturating_add(offset_ms + 1);
        self.writes_began.store(Stamp::at(began).0, Ordering::Release);
    }

    /// Another region no longer gets the writes. Its deletions and evictions remove the shares that it knows, so later
    /// increments go into new ones. A link that keeps failing must not add shares without end.
    pub fn note_cut(&self, now: Millis) {
        const CUTS_MAX: u32 = 8;
        if self.marks().runs().any(|(_, mark)| self.writer(mark).is_complete) {
            self.cuts.store(0, Ordering::Relaxed);
        }
        if self.cuts.fetch_add(1, Ordering::Relaxed) < CUTS_MAX {
            self.begin_shares(now);
        }
    }

    fn begin_shares(&self, now: Millis) {
        let [a, b, c, d, ..] = RandomState::new().hash_one(now.0).to_le_bytes();
        self.run_began.store(self.stamp(now, &Head::default()).0, Ordering::Release);
        self.run.store(u32::from_le_bytes([a, b, c, d]), Ordering::Release);
    }

    /// How this server writes to a slot with these marks. A write of this run settles only after every other region has
    /// ended its links from the earlier run, and has compared the slot.
    pub fn writer(&self, mark: Mark) -> Writer {
        let is_complete = mark.settled.0 > self.run_began.load(Ordering::Acquire);
        Writer { run: self.run.load(Ordering::Acquire), is_complete }
    }

    /// What this server knows about the writes that a slot with these marks has held.
    pub fn recall(&self, mark: Mark) -> Recall {
        let own = self.settings.own().map(|own| own.id).unwrap_or_default();
        Recall { own, began: Stamp(self.writes_began.load(Ordering::Acquire)), mark }
    }

    /// The [`Head::exposed`] of a write to a key with this head. Only a volatile policy needs it.
    pub(crate) fn exposed(&self, store: &larder_store::Settings, key: &[u8], head: &Head) -> Stamp {
        let is_needed = head.top != Stamp::NONE
            && head.due_at().is_none()
            && store.eviction.is_some_and(|eviction| eviction.volatile_only);
        match is_needed {
            true => self.recall(self.mark(Slot::of_key(key).get())).exposed(head),
            false => Stamp::NONE,
        }
    }

    /// The marks of all slots.
    pub fn marks(&self) -> Marks {
        self.marks.read().clone()
    }

    /// The marks of one slot.
    pub fn mark(&self, slot: u16) -> Mark {
        self.marks.read().get(slot)
    }

    /// These marks for these slots, in the form in which they are stored and sent.
    pub fn update_of(&self, slots: Slots, marks: Marks) -> MarksUpdate {
        let invalidations = Invalidations::default();
        MarksUpdate { identity: self.settings.identity(), slots, marks, invalidations }
    }

    /// The present marks and invalidations of these slots, for a snapshot or a slot move.
    pub fn export(&self, slots: Slots) -> MarksUpdate {
        let invalidations = self.invalidations.read().within(&slots);
        MarksUpdate { invalidations, ..self.update_of(slots, self.marks()) }
    }

    /// Replaces marks and adds invalidations, unless they are those of another region.
    pub fn update_marks(&self, update: &MarksUpdate) {
        if update.identity == self.settings.identity() {
            let marks = update.marks.values_in(&update.slots);
            let newest = marks.map(|mark| mark.have.max(mark.evicted.with_ttl)).max();
            self.clock.observe(newest.unwrap_or_default());
            update.apply(&mut self.marks.write());
            if !update.invalidations.is_empty() {
                self.invalidations.write().merge(&update.invalidations);
            }
        }
    }

    /// Must be called before the data is dropped or replaced, since the marks would claim that nothing is missing.
    pub fn reset_marks(&self) {
        self.resets.fetch_add(1, Ordering::AcqRel);
        *self.marks.write() = Marks::default();
        *self.invalidations.write() = Invalidations::default();
    }

    /// How often the marks were reset.
    pub fn resets(&self) -> u64 {
        self.resets.load(Ordering::Acquire)
    }
}
