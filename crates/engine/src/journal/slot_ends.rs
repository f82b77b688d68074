//! Where in the journal each slot was last changed. A reply that saw only some slots depends on the journal up to
//! there, so it need not wait at the commit gate for writes to other slots.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use larder_base::replication::Offset;
use larder_base::slot::Slot;
use larder_commands::Flags;
use smallvec::SmallVec;

use crate::request::Request;

/// The slots that some effects change, in any database.
#[derive(Clone, Debug)]
pub enum Scope {
    /// No others than these.
    Slots(SmallVec<[u16; 8]>),
    /// Any slot. This is always safe to say.
    All,
}

impl Scope {
    /// No slot.
    #[must_use]
    pub fn none() -> Scope {
        Scope::Slots(SmallVec::new())
    }

    /// The slots that a request can read or change.
    #[must_use]
    pub fn of(request: &Request<'_>) -> Scope {
        let mut scope = Scope::none();
        scope.add_request(request);
        scope
    }

    /// Widens it by the slots that a request can read or change.
    pub fn add_request(&mut self, request: &Request<'_>) {
        let flags = request.entry.command.flags;
        let roams = flags.has(Flags::WHOLE_KEYSPACE) || flags.has(Flags::LOCKS_INCREMENTALLY);
        if roams || request.keys.is_empty() {
            *self = Scope::All;
        }
        request.keys.iter().for_each(|key| self.add(key.at.slot));
    }

    /// Widens it by the slot of a key.
    pub fn add_key(&mut self, key: &[u8]) {
        self.add(Slot::of_key(key).get());
    }

    fn add(&mut self, slot: u16) {
        /// The journal's lock is held while each slot is noted.
        const SLOTS_MAX: usize = 256;
        match self {
            Scope::Slots(slots) if slots.last() == Some(&slot) => {}
            Scope::Slots(slots) if slots.len() < SLOTS_MAX => slots.push(slot),
            Scope::Slots(_) | Scope::All => *self = Scope::All,
        }
    }
}

/// The offsets. They are written while the changed slots are still locked, under the lock of the journal or of a lane.
#[derive(Debug, Default)]
pub(super) struct SlotEnds {
    /// 128 KiB, allocated when a reply first has to wait.
    each: OnceLock<Box<[AtomicU64]>>,
    /// The end of the last effects whose scope was all slots.
    all: AtomicU64,
}

impl SlotEnds {
    pub(super) fn are_kept(&self) -> bool {
        self.each.get().is_some()
    }

    /// Starts to keep the offsets. Any slot may have changed up to `end`.
    pub(super) fn start(&self, end: Offset) {
        if !self.are_kept() {
            self.all.store(end.0, Ordering::Release);
            self.each.get_or_init(|| (0..Slot::COUNT).map(|_| AtomicU64::new(0)).collect());
        }
    }

    /// The journal starts again at `end`, so older offsets have no meaning any more.
    pub(super) fn reset(&self, end: Offset) {
        self.all.store(end.0, Ordering::Release);
        self.each.get().into_iter().flatten().for_each(|slot| slot.store(0, Ordering::Release));
    }

    /// Notes effects that end at `end`. Their scope is worked out only if the offsets are kept.
    #[inline]
    pub(super) fn note(&self, end: Offset, scope: impl FnOnce() -> Scope) {
        let Some(each) = self.each.get() else { return };
        // Lanes note their offsets in any order.
        let raise = |cell: &AtomicU64| _ = cell.fetch_max(end.0, Ordering::AcqRel);
        match scope() {
            Scope::Slots(slots) => slots.iter().for_each(|slot| raise(self.cell(each, *slot))),
            Scope::All => raise(&self.all),
        }
    }

    /// The end of the last effects on a slot; `None` if the offsets are not kept.
    #[inline]
    pub(super) fn of(&self, slot: u16) -> Option<Offset> {
        let own = self.cell(self.each.get()?, slot).load(Ordering::Acquire);
        Some(Offset(own.max(self.all.load(Ordering::Acquire))))
    }

    #[inline]
    fn cell<'e>(&'e self, each: &'e [AtomicU64], slot: u16) -> &'e AtomicU64 {
        debug_assert!(usize::from(slot) < Slot::COUNT, "slot {slot}");
        each.get(usize::from(slot)).unwrap_or(&self.all)
    }
}
