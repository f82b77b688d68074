//! The marks of all followed sources on this node. `larder_marks` has their rules; this file shares them between threads.
//!
//! A hit reads only the time of its slot, without a lock. The lock order is slot, sources, journal.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::{Arc, OnceLock};

use larder_base::{Slot, SlotSet};
use larder_marks::record::Update;
use larder_marks::{Advance, Change, Mark, Marks, Need, Outcome, tags};
use parking_lot::RwLock;

use crate::keyspace::DbIndex;

/// The most sources, over all databases. A further one replaces the one whose marks are oldest.
pub const SOURCES_MAX: usize = 64;
/// The names go into a record at least this often, for a replica that has lost them, as one of an earlier release does.
const NAMES_PERIOD_MS: u64 = 600_000;
const SAMPLE_BYTES_MAX: usize = 200;

/// The followed sources.
pub struct Sources {
    bound_ms: AtomicU64,
    /// One for each element of [`State::sources`].
    times: [Times; SOURCES_MAX],
    state: RwLock<State>,
}

/// The time of each slot's mark, or 0.
#[derive(Default)]
struct Times {
    owner: AtomicU64,
    of_slots: OnceLock<Box<[AtomicU64]>>,
}

#[derive(Default)]
struct State {
    sources: Vec<Source>,
    /// Counts the changes of marks that are no follower's work. They void the deletions of a running request.
    generation: u64,
}

/// One source in one database.
#[derive(Clone)]
pub struct Source {
    /// The database.
    pub db: DbIndex,
    /// Such as `pg/shop`.
    pub name: Vec<u8>,
    /// The marks of its slots.
    pub marks: Marks,
    /// The requests that have reset slots on this node.
    pub resets: u64,
    /// The deleted entries for each known name.
    pub losses: Arc<BTreeMap<Vec<u8>, Loss>>,
    /// Each request that is changing the names holds a copy.
    changing: Arc<()>,
}

/// The entries that the tags of one name have deleted.
#[derive(Clone, Default)]
pub struct Loss {
    /// By a tag with a value.
    pub by_value: u64,
    /// By the name itself.
    pub whole: u64,
    /// The start of one of their keys.
    pub sample: Vec<u8>,
}

/// A request between its plan and its commit.
pub struct Plan {
    /// The slots that it concerns.
    pub slots: SlotSet,
    /// What must be invalidated in them.
    pub need: Need,
    generation: u64,
    /// An entry that is stored behind the sweep would be judged by the old names. So none is extended while this exists.
    _changing: Option<Arc<()>>,
}

fn owner(db: DbIndex, source_id: u64) -> u64 {
    source_id ^ u64::from(db.0) << 1
}

impl State {
    fn position(&self, db: DbIndex, name: &[u8]) -> Option<usize> {
        self.sources.iter().position(|it| it.db == db && it.name == name)
    }

    fn find(&self, db: DbIndex, name: &[u8]) -> Option<&Source> {
        self.sources.get(self.position(db, name)?)
    }
}

impl Times {
    fn set(&self, slots: &SlotSet, time: u64) {
        let all =
            self.of_slots.get_or_init(|| (0..Slot::COUNT).map(|_| AtomicU64::new(0)).collect());
        for range in slots.ranges() {
            let times =
                all.iter().take(usize::from(*range.end()) + 1).skip((*range.start()).into());
            times.for_each(|it| it.store(time, Release));
        }
    }
}

impl Sources {
    pub(super) fn new() -> Sources {
        let times = std::array::from_fn(|_| Times::default());
        Sources { bound_ms: AtomicU64::new(0), times, state: RwLock::default() }
    }

    /// `cache-follow-bound`
    #[inline]
    pub fn bound_ms(&self) -> u64 {
        self.bound_ms.load(Relaxed)
    }

    /// Sets `cache-follow-bound`.
    pub fn set_bound_ms(&self, bound_ms: u64) {
        self.bound_ms.store(bound_ms, Relaxed);
    }

    /// The time of a slot's mark, or 0. The caller holds the slot's lock, so the mark has not passed the entry that it is reading.
    #[inline]
    pub fn time(&self, db: DbIndex, source_id: u64, slot: u16) -> u64 {
        let wanted = owner(db, source_id);
        for times in &self.times {
            let Some(of_slots) = times.of_slots.get() else { break };
            if times.owner.load(Acquire) == wanted {
                let time = of_slots.get(usize::from(slot)).map_or(0, |it| it.load(Acquire));
                // Another source may have taken this place meanwhile.
                return if times.owner.load(Acquire) == wanted { time } else { 0 };
            }
        }
        0
    }

    /// The ID of the source whose marks may extend an entry with these tags, or 0.
    pub fn extender(&self, db: DbIndex, slot: u16, all: &[&[u8]]) -> u64 {
        let mut followed = all.iter().filter(|tag| tags::is_followed(tag)).peekable();
        let Some(name) = followed.peek().map(|tag| tags::source_of(tag)) else { return 0 };
        let state = self.state.read();
        let source = state.find(db, name).filter(|it| Arc::strong_count(&it.changing) == 1);
        match source.and_then(|it| it.marks.of(Slot::new(slot)?)) {
            // Every known name begins with its source, so this also excludes a second source.
            Some(mark) if followed.all(|tag| mark.known.covers(tag)) => tags::source_id(name),
            _ => 0,
        }
    }

    /// The sources that have marks.
    pub fn list(&self) -> Vec<Source> {
        let state = self.state.read();
        state.sources.iter().filter(|it| !it.marks.groups().is_empty()).cloned().collect()
    }

    /// Finds or adds a source.
    fn enter<'s>(
        &self,
        state: &'s mut State,
        db: DbIndex,
        name: &[u8],
    ) -> (&'s mut Source, &Times) {
        let at = state.position(db, name).unwrap_or_else(|| {
            let (marks, losses, changing) = Default::default();
            let new = Source { db, name: name.to_vec(), marks, resets: 0, losses, changing };
            let newest = |it: &Source| it.marks.groups().iter().map(|(_, mark)| mark.time).max();
            let is_full = state.sources.len() == SOURCES_MAX;
            let oldest = state.sources.iter_mut().enumerate().min_by_key(|(_, it)| newest(it));
            if let Some((at, place)) = oldest.filter(|_| is_full) {
                *place = new;
                state.generation += 1;
                return at;
            }
            state.sources.push(new);
            state.sources.len() - 1
        });
        let Some((source, times)) = state.sources.get_mut(at).zip(self.times.get(at)) else {
            unreachable!("each source has its times")
        };
        let own = owner(db, tags::source_id(name));
        if times.owner.load(Relaxed) != own {
            times.set(&SlotSet::all(), 0);
            times.owner.store(own, Release);
        }
        (source, times)
    }

    /// Begins a request for some of these slots, usually for all.
    pub fn plan(&self, (db, name): (DbIndex, &[u8]), slots: &SlotSet, advance: &Advance) -> Plan {
        let mut state = self.state.write();
        let (source, _) = self.enter(&mut state, db, name);
        let (slots, need) = source.marks.plan(slots, advance);
        let changing = (need != Need::Tags).then(|| Arc::clone(&source.changing));
        Plan { slots, need, generation: state.generation, _changing: changing }
    }

    /// Moves the marks of the slots in which a plan has been carried out. `record` gets what copies of the data must learn.
    pub fn commit(
        &self,
        (db, name): (DbIndex, &[u8]),
        plan: &Plan,
        advance: &Advance,
        record: impl FnOnce(&[Update]),
    ) -> Outcome {
        let mut state = self.state.write();
        if state.generation != plan.generation {
            return Outcome::reaching(advance.from);
        }
        let (source, times) = self.enter(&mut state, db, name);
        let (outcome, changes) = source.marks.commit(&plan.slots, advance, &plan.need);
        source.resets += u64::from(outcome.has_reset);
        let mut updates = Vec::new();
        for Change { slots, old, new } in changes {
            let digest = new.known.digest();
            let old = old.filter(|it| it.known.digest() == digest && plan.need != Need::Reset);
            // A copy with an earlier position only makes the follower repeat more, so most commits need no record.
            if old.as_ref().is_some_and(|it| it.time == new.time) {
                continue;
            }
            times.set(&slots, new.time);
            let period = |mark: &Mark| mark.time / NAMES_PERIOD_MS;
            let same_names = old.filter(|it| period(it) == period(&new)).map(|_| digest);
            updates.push(Update {
                db: db.0,
                source: name.to_vec(),
                slots,
                mark: Some(new),
                same_names,
            });
        }
        if let Some(known) = advance.known.as_ref().filter(|_| plan.need != Need::Tags) {
            Arc::make_mut(&mut source.losses).retain(|name, _| known.has(name));
        }
        if !updates.is_empty() {
            record(&updates);
        }
        outcome
    }

    /// Counts the entries that some tags have deleted. Each tag comes with its count and one key.
    pub fn count(&self, (db, name): (DbIndex, &[u8]), deleted: &[(&[u8], u64, Vec<u8>)]) {
        let mut state = self.state.write();
        let (source, _) = self.enter(&mut state, db, name);
        for (tag, count, key) in deleted {
            let name = tags::name_of(tag);
            if source.marks.groups().iter().any(|(_, mark)| mark.known.has(name)) {
                let loss = Arc::make_mut(&mut source.losses).entry(name.to_vec()).or_default();
                *(if name == *tag { &mut loss.whole } else { &mut loss.by_value }) += count;
                loss.sample = key.get(..SAMPLE_BYTES_MAX).unwrap_or(key).to_vec();
            }
        }
    }

    /// The marks of some slots, with their names.
    pub fn export(&self, slots: &SlotSet) -> Vec<Update> {
        let mut updates = Vec::new();
        for Source { db, name, marks, .. } in &self.state.read().sources {
            for (slots, mark) in marks.within(slots).into_iter().filter(|(_, it)| it.is_some()) {
                let (source, mark) = (name.clone(), mark.cloned());
                updates.push(Update { db: db.0, source, slots, mark, same_names: None });
            }
        }
        updates
    }

    /// The updates that remove the marks of some slots from the chosen sources.
    pub fn removals(
        &self,
        slots: &SlotSet,
        is_chosen: impl Fn(DbIndex, &[u8]) -> bool,
    ) -> Vec<Update> {
        let chosen =
            self.export(slots).into_iter().filter(|it| is_chosen(DbIndex(it.db), &it.source));
        chosen.map(|it| Update { mark: None, ..it }).collect()
    }

    /// Sets marks that were made elsewhere, or removes marks. `record` runs before any other change of marks can.
    pub fn apply(&self, updates: &[Update], record: impl FnOnce(&[Update])) {
        if updates.is_empty() {
            return;
        }
        let mut state = self.state.write();
        state.generation += 1;
        for update in updates {
            let (source, times) = self.enter(&mut state, DbIndex(update.db), &update.source);
            let mark = update.mark_beside(&source.marks);
            times.set(&update.slots, mark.as_ref().map_or(0, |it| it.time));
            source.marks.set(&update.slots, mark);
        }
        record(updates);
    }

    /// Removes the marks of the chosen databases, whose keys are being replaced. Each copy of the data does that by itself.
    pub fn clear(&self, is_chosen: impl Fn(DbIndex) -> bool) {
        self.apply(&self.removals(&SlotSet::all(), |db, _| is_chosen(db)), |_| {});
    }
}
