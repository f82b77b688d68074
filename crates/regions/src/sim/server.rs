//! One simulated primary, with its data in memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use larder_base::Slot;
use larder_base::number::parse_i64;
use larder_base::time::Millis;

use crate::link::{Arrival, Beat, Ledger, LinkError, Node};
use crate::rules::Rules;
use crate::{
    Clock, Invalidations, Kind, Mark, Marks, Receipt, Received, Settings, SlotMap, Slots, Stamp,
    State, Writer,
};

pub type Key = Vec<u8>;

/// All that a failover or a restore rolls back, and that moves with a slot.
#[derive(Clone, Debug, Default)]
pub struct Data {
    pub states: BTreeMap<Key, State>,
    /// The `invalidate` keys that are cached, with the true time of their fill.
    pub cached: BTreeMap<Key, Millis>,
    pub marks: Marks,
    pub log: Invalidations,
    /// For the checks: the merge of this region's writes, which is never collected.
    pub written: BTreeMap<Key, State>,
    /// For the checks: the true time of this region's last invalidation.
    pub invalidated: BTreeMap<Key, Millis>,
}

pub struct Server {
    pub settings: Settings,
    pub data: Data,
    /// The data of the last few steps, of which a replica has one.
    pub recent: VecDeque<Data>,
    pub backup: Data,
    pub owned: Slots,
    pub clock: Clock,
    pub skew_ms: i64,
    /// The time on its own clock.
    pub now: Millis,
    /// The true time at which it last lost data.
    pub lost_at: Millis,
    pub ledger: Ledger,
    pub journal: Vec<(Key, Vec<u8>)>,
    pub beat: Beat,
    pub stale_repairs: usize,
    /// The rules that it writes by.
    pub rules: Rules,
    /// Its [`Writer::run`], and the stamp at which that began.
    pub run: (u32, Stamp),
    /// The deltas that it has written on receiving a state, for the history.
    pub reactions: Vec<(Key, State)>,
    /// Its eviction policy spares the keys without a TTL.
    pub is_volatile: bool,
    pub may_lose_data: bool,
    /// For the checks: the stamps of the pages that it has overwritten in this run.
    pub overwritten: BTreeSet<Stamp>,
    /// For the checks: the invalidations that it has run, by slot.
    pub swept: BTreeSet<(u16, Stamp)>,
}

/// `SET NX` and `INCR`: no write of another region lowers the count.
pub const COUNTER: &[u8] = b"s6";
/// `ZADD GT`: no write of another region lowers the score.
pub const BOARD: &[u8] = b"s7";
/// Created with a TTL, changed and deleted: it never lacks a TTL.
pub const SESSION: &[u8] = b"s8";
/// Written with and without a TTL, and evicted by a volatile policy: a region never sees again what it has overwritten.
pub const PAGE: &[u8] = b"s9";

/// The number that must never fall, if the key has one.
pub fn rising_number(key: &[u8], state: &State) -> Option<f64> {
    let cell = state.cells.values().next()?;
    match key {
        COUNTER => Some(i32::try_from(parse_i64(&cell.visible(Kind::String)?)?).ok()?.into()),
        BOARD => Some(cell.score()),
        _ => None,
    }
}

pub fn slot_of(key: &[u8]) -> u16 {
    Slot::of_key(key).get()
}

impl Data {
    /// Replaces these slots with those of another server.
    pub fn copy_slots(&mut self, from: &Data, slots: &Slots) {
        fn copy<V: Clone>(to: &mut BTreeMap<Key, V>, from: &BTreeMap<Key, V>, slots: &Slots) {
            to.retain(|key, _| !slots.get(slot_of(key)));
            let moved = from.iter().filter(|(key, _)| slots.get(slot_of(key)));
            to.extend(moved.map(|(key, value)| (key.clone(), value.clone())));
        }
        copy(&mut self.states, &from.states, slots);
        copy(&mut self.cached, &from.cached, slots);
        copy(&mut self.written, &from.written, slots);
        copy(&mut self.invalidated, &from.invalidated, slots);
        let (marks, invalidations) = (from.marks.clone(), from.log.within(slots));
        self.log = self.log.within(&slots.map(|chosen| !chosen));
        self.log.merge(&invalidations);
        crate::MarksUpdate { identity: 0, slots: slots.clone(), marks, invalidations }
            .apply(&mut self.marks);
    }
}

impl Server {
    pub fn new(settings: Settings, owned: Slots, skew_ms: i64) -> Server {
        Server {
            settings,
            data: Data::default(),
            recent: VecDeque::new(),
            backup: Data::default(),
            owned,
            clock: Clock::default(),
            skew_ms,
            now: Millis(0),
            lost_at: Millis(0),
            ledger: Ledger::default(),
            journal: Vec::new(),
            beat: Beat::default(),
            stale_repairs: 0,
            rules: Rules::First,
            run: (0, Stamp::NONE),
            reactions: Vec::new(),
            is_volatile: false,
            may_lose_data: false,
            overwritten: BTreeSet::new(),
            swept: BTreeSet::new(),
        }
    }

    pub fn restart_links(&mut self, incarnation: u64) {
        self.ledger.restart(incarnation, self.settings.peers().map(|peer| peer.id));
        self.ledger.set_owned(self.owned.clone());
    }

    /// The true time stands for a random number.
    pub fn begin_run(&mut self, now: Millis) {
        let newest = self.data.marks.runs().map(|(_, mark)| mark.have).max().unwrap_or_default();
        let run = u32::try_from(now.0).unwrap().max(self.run.0 + 1);
        self.run = (run, Stamp::at(self.now).max(newest));
        self.overwritten.clear();
    }

    pub fn writer(&self, key: &[u8]) -> Writer {
        let (run, began) = self.run;
        Writer { rules: self.rules, run, is_complete: self.mark(key).settled > began }
    }

    fn react(&mut self, key: &[u8], incoming: &State) {
        let (state, settled) = (self.state(key), self.mark(key).settled);
        let receipt =
            Receipt { now: self.now, settled, writer: self.writer(key), registers_of: |_| None };
        if self.rules >= Rules::Second && state.head.may_react(incoming, &receipt) {
            let stamp = self.stamp(state.head.made.max(incoming.head.made));
            if let Some(delta) = state.reaction(incoming, stamp, &receipt) {
                self.record(key, &delta);
                self.reactions.push((key.to_vec(), delta));
            }
        }
    }

    pub fn observe_marks(&self) {
        self.data
            .marks
            .runs()
            .for_each(|(_, mark)| self.clock.observe(mark.have.max(mark.evicted.with_ttl)));
    }

    pub fn stamp(&self, above: Stamp) -> Stamp {
        self.clock.next(self.now, self.settings.own().unwrap().id, above)
    }

    pub fn mark(&self, key: &[u8]) -> Mark {
        self.data.marks.get(slot_of(key))
    }

    /// Advances the marks and collects tombstones.
    pub fn beat(&mut self, margin_ms: u32) {
        let clock = self.stamp(Stamp::NONE);
        self.data.marks = self.ledger.advance(&self.data.marks, clock, margin_ms, self.now);
        let (have, generation) = (self.data.marks.map(|mark| mark.have), self.ledger.generation());
        self.beat = Beat { clock, offset: self.journal.len() as u64, have, generation };
        let Data { states, marks, log, .. } = &mut self.data;
        log.forget(marks);
        states.retain(|key, state| {
            state.forget(marks.get(slot_of(key)).settled);
            *state != State::default()
        });
    }

    /// Merges and journals the delta of a local write.
    pub fn record(&mut self, key: &[u8], delta: &State) {
        delta.encode_pieces(|piece| self.journal.push((key.to_vec(), piece.to_vec())));
        self.data.states.entry(key.to_vec()).or_default().merge(delta.clone());
    }
}

impl Node for Server {
    fn now(&self) -> Millis {
        self.now
    }

    fn ledger<R>(&mut self, work: impl FnOnce(&mut Ledger) -> R) -> R {
        work(&mut self.ledger)
    }

    fn marks(&self) -> Marks {
        self.data.marks.clone()
    }

    fn next_occupied(&self, from: u16) -> Option<u16> {
        self.data.states.keys().map(|key| slot_of(key)).filter(|slot| *slot >= from).min()
    }

    fn keys(&mut self, slot: u16) -> Vec<Key> {
        self.data.states.keys().filter(|key| slot_of(key) == slot).cloned().collect()
    }

    fn state(&mut self, key: &[u8]) -> State {
        self.data.states.get(key).cloned().unwrap_or_default()
    }

    fn observe(&mut self, stamp: Stamp) {
        self.clock.observe(stamp);
    }

    fn receive(&mut self, key: &[u8], mut new: State, how: Arrival) -> Result<Received, LinkError> {
        assert!(self.owned.get(slot_of(key)), "a link writes to a foreign slot");
        let (own, settled) = (self.settings.own().unwrap().id, self.mark(key).settled);
        let received = self.state(key).screen(&mut new, own, settled);
        if self.ignores(key, &new) {
            return Ok(Received::default());
        }
        self.answer(key, &new)?;
        self.react(key, &new);
        let state = self.data.states.entry(key.to_vec()).or_default();
        let before = state.clone();
        state.merge(new);
        let changed = *state != before;
        if self.lost_at == Millis(0) && rising_number(key, state) < rising_number(key, &before) {
            return Err(LinkError(format!(
                "the peer sent a lower number: {state:?} after {before:?}"
            )));
        }
        // A comparison may remove it again, but clients must never see it.
        let deleted = self.data.written.get(key).map(|own| own.head.floor).unwrap_or_default();
        let is_dead =
            |stamp| if key == PAGE { self.overwritten.contains(&stamp) } else { stamp < deleted };
        let is_back = |state: &State| {
            state.has_value()
                && state.cells.values().any(|it| it.value.is_some() && is_dead(it.stamp))
        };
        if is_back(state) && !is_back(&before) {
            return Err(LinkError::new(
                "the peer sent a value that was deleted here, and it is back",
            ));
        }
        if state.head.kind == Kind::Invalidation && (changed || how == Arrival::Streamed) {
            self.data.cached.remove(key);
        }
        Ok(Received { changed, ..received })
    }

    fn join(&mut self, _: &[u8], _: State) -> Result<Received, LinkError> {
        unreachable!("simulated regions join without keys")
    }

    fn drop_newly_invalidated(&mut self, _: &Slots) -> Result<(), LinkError> {
        unreachable!("simulated groups keep their prefixes")
    }

    fn prune(&mut self, key: &[u8], settled: Stamp, parts: &[u64]) -> Result<bool, LinkError> {
        let state = self.data.states.get_mut(key).unwrap();
        let before = state.clone();
        state.prune(settled, parts);
        Ok(*state != before)
    }

    fn count_use(&mut self, _: &[u8]) {}

    fn invalidations<R>(&self, work: impl FnOnce(&Invalidations) -> R) -> R {
        work(&self.data.log)
    }

    fn invalidate(&mut self, entries: Invalidations) -> Result<(), LinkError> {
        self.run_invalidations(&entries)
    }

    fn recover(&mut self, slots: &Slots, settled: &SlotMap<Stamp>) -> Result<(), LinkError> {
        self.stale_repairs += 1;
        self.data.cached.retain(|key, _| !slots.get(slot_of(key)));
        let mut settled = settled.clone();
        settled.set(&slots.map(|chosen| !chosen), Stamp::NONE);
        self.data.marks = self.data.marks.zip(&settled, Mark::raised_to);
        Ok(())
    }
}
