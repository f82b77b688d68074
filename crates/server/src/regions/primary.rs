//! The data of this server as links see it. Every change checks that the server is still the primary of the slot, and is
//! journaled under the slot's lock, as a client's write is.

mod selecting;

use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::Slot;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_cluster::routing::ClusterState;
use larder_engine::counts::Counts;
use larder_engine::regions::{Effect, KeyState};
use larder_engine::reporting;
use larder_engine::restrictions::Restriction;
use larder_protocol::encode::encode_command;
use larder_regions::link::{Arrival, Ledger, LinkError, Node};
use larder_regions::{
    Head, Invalidations, Malformed, Mark, Marks, Mode, Received, SlotMap, Slots, Stamp, State,
    key_of,
};
use larder_store::key_history::{Reason, Signature};
use larder_store::{DbIndex, ExpiryMode, View};
use parking_lot::MutexGuard;

use super::host::{RegionHost, Situation};
use super::invalidations;
use crate::durability::region_state;
use crate::node::client_slots::WorkerState;
use crate::system::clock::now;

const DB: DbIndex = DbIndex(0);

/// Takes the effects of a change, for the journal.
type Recorder<'r> = dyn FnMut(Effect<'_>) + 'r;

/// One thread's access to the data.
pub struct Primary<'s> {
    server: &'s dyn RegionHost,
    situation: Situation,
    /// A key whose state could not be read. Nothing that was concluded since may be sent.
    damaged: Option<LinkError>,
    rng: Rng,
    effects: Vec<u8>,
}

/// Brings the ledger up to date with the role, the data and the slots of the server.
pub fn refresh(server: &dyn RegionHost) -> Situation {
    let links = server.links();
    let mut known = links.situation.lock();
    let (situation, owned) = (situation(server), owned_slots(server));
    let mut ledger = links.ledger.lock();
    if known.replace(situation) != Some(situation) {
        let random = getrandom::u64().unwrap_or_else(|_| now().0.cast_unsigned());
        ledger.restart(random.max(1), server.engine().regions.settings.peers().map(|peer| peer.id));
    }
    ledger.set_owned(owned);
    situation
}

/// Whether writes are held back, so that the journal must not grow.
pub fn is_paused(server: &dyn RegionHost) -> bool {
    server.engine().restrictions.has(Restriction::Paused) && server.is_paused(true, now())
}

fn situation(server: &dyn RegionHost) -> Situation {
    let (epoch, resets) =
        (server.engine().regions.settings.epoch, server.engine().regions.resets());
    Situation { epoch, primary_generation: server.primary_generation(), resets }
}

/// Whether the server is a primary that may change its data.
pub fn is_serving(server: &dyn RegionHost) -> bool {
    server.engine().journal.records_effects()
        && server.cluster().is_before_deadline(now())
        && !server.engine().restrictions.has(Restriction::Loading)
        && !server.node().is_stopping()
}

fn owned_slots(server: &dyn RegionHost) -> Slots {
    let is_serving = is_serving(server) && server.engine().regions.is_on();
    if !is_serving || !server.cluster().is_on() {
        return Slots::filled(is_serving);
    }
    let table = server.cluster().table();
    Slots::of_ranges(table.own_slots.ranges().filter(|_| table.state == ClusterState::Ok))
}

impl<'s> Primary<'s> {
    pub fn new(server: &'s dyn RegionHost) -> Primary<'s> {
        let (situation, rng) = (refresh(server), Rng::new(now().0.cast_unsigned()));
        Primary { server, situation, damaged: None, rng, effects: Vec::new() }
    }

    /// Fails if a state that was read was damaged.
    pub fn check(&mut self) -> Result<(), LinkError> {
        self.damaged.take().map_or(Ok(()), Err)
    }

    /// Whether the role, the data and the settings are still those of the moment when this access began.
    pub fn is_current(&self) -> bool {
        situation(self.server) == self.situation
    }

    /// Forgets the tombstones of a slot that have settled.
    pub fn collect(&mut self, slot: u16) -> Result<(), LinkError> {
        let settled = self.server.engine().regions.mark(slot).settled;
        let due = self.tombstones(slot, settled.time());
        due.iter().try_for_each(|name| {
            let (db, key) = self.place(name);
            self.change(db, key, |keys, record| {
                if KeyState::lock(keys, key, Mode::Shared).forget(settled)? {
                    record(Effect::Forget(settled));
                }
                Ok(())
            })
        })
    }

    /// The database and the key of a name. A tombstone can outlast its database, and is then still found by its name in database 0.
    fn place<'n>(&self, name: &'n [u8]) -> (DbIndex, &'n [u8]) {
        match key_of(name) {
            (db, key) if usize::from(db) < self.server.engine().keyspace.databases() => {
                (DbIndex(db), key)
            }
            _ => (DB, name),
        }
    }

    /// The names in a slot whose tombstones can be collected once this time has settled.
    pub fn tombstones(&self, slot: u16, until: Millis) -> Vec<Vec<u8>> {
        let (keyspace, settings) = (&self.server.engine().keyspace, &self.server.engine().settings);
        keyspace.view_slots(settings, DbIndex::SHADOW, &[slot], now()).keys_due_by(slot, until)
    }

    /// The head of a key's tombstone, if it is that of an eviction and may be dropped early.
    pub fn eviction(&self, key: &[u8]) -> Option<Head> {
        let engine = self.server.engine();
        let mut keys = engine.keyspace.view_none(&engine.settings, DB, Millis(0));
        keys.lock_key(key, engine.keyspace.locate(key));
        KeyState::lock(&mut keys, key, Mode::Shared).eviction().ok().flatten()
    }

    /// Raises the eviction marks of all owned slots. One floor for all keeps the marks small.
    pub fn raise_evicted(&self, floor: Stamp, evicts_without_ttl: bool) -> Result<(), LinkError> {
        let (server, regions) = (self.server, &self.server.engine().regions);
        let Some(first) = owned_slots(server).ranges().flatten().next() else { return Ok(()) };
        let _applier_state = self.enter(first)?;
        let raised =
            |it: Mark| Mark { evicted: it.evicted.raised_to(floor, evicts_without_ttl), ..it };
        let update = regions.update_of(owned_slots(server), regions.marks().map(raised));
        region_state::change_marks(server.node(), &update);
        Ok(())
    }

    /// Forgets the tombstones of a slot that its eviction mark covers.
    pub fn drop_evictions(&mut self, slot: u16) -> Result<(), LinkError> {
        let regions = &self.server.engine().regions;
        let is_covered = |head: &Head| regions.recall(regions.mark(slot)).covers(head);
        for key in self.tombstones(slot, Millis::MAX) {
            if !self.eviction(&key).as_ref().is_some_and(is_covered) {
                continue;
            }
            self.change(DB, &key, |keys, record| {
                let mut state = KeyState::lock(keys, &key, Mode::Shared);
                if let Some(head) = state.eviction()?.filter(is_covered)
                    && state.forget(head.made)?
                {
                    record(Effect::Forget(head.made));
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    fn has_shared_keys(&self) -> bool {
        self.server.engine().regions.settings.prefixes.iter().any(|(_, mode)| *mode == Mode::Shared)
    }

    /// Evicts keys for a value from another region. If that fails, a part more than `maxmemory` is still taken: the marks
    /// that let tombstones be collected come behind the values.
    fn make_room(&mut self, key: &[u8]) -> Result<(), LinkError> {
        const OVERDRAFT_SHARE: usize = 4;
        let (server, mut state) = (self.server, self.enter(Slot::of_key(key).get())?);
        let has_room = server.make_room(now(), &mut self.rng, &mut state.stats, &mut Vec::new());
        let overdraft = server.node().maxmemory.load(Ordering::Relaxed) / OVERDRAFT_SHARE;
        match has_room || server.node().memory_excess() <= overdraft {
            true => Ok(()),
            false => Err(LinkError(format!(
                "the memory of region '{}' is full: raise 'maxmemory' there, or delete keys",
                server.engine().regions.settings.own_name
            ))),
        }
    }

    /// The applier's state, once writes are not paused, if this server may still change the slot.
    fn enter(&self, slot: u16) -> Result<MutexGuard<'s, WorkerState>, LinkError> {
        let server = self.server;
        loop {
            let state = server.node().applier_state.lock();
            let is_own = is_serving(server) && server.cluster().is_open(slot);
            if !is_own || situation(server) != self.situation {
                return Err(LinkError::new("the server there is no longer the primary of a slot"));
            }
            if !is_paused(server) {
                return Ok(state);
            }
            drop(state);
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Runs `work` on a locked key, journals the effects that it records, and notifies the key's clients.
    fn change<R>(
        &mut self,
        db: DbIndex,
        key: &[u8],
        work: impl FnOnce(&mut View<'_>, &mut dyn FnMut(Effect<'_>)) -> Result<R, Malformed>,
    ) -> Result<R, LinkError> {
        let (server, at) = (self.server, self.server.engine().keyspace.locate(key));
        let fetched = self.fetch(db, key)?;
        let mut state = self.enter(at.slot)?;
        let (moment, mut ready) = (now(), Vec::new());
        let mut keys = server.engine().keyspace.view_none(&server.engine().settings, db, moment);
        keys.lock_key(key, at);
        let lent = keys.lend(fetched.iter().map(|_| key)).map_err(unreadable)?;
        let effects = &mut self.effects;
        let result = work(&mut keys, &mut |effect| {
            effect.requests(key, |words| encode_command(effects, words));
        });
        keys.give_back(lent);
        if !effects.is_empty() {
            server.cluster().note_write();
            server.engine().effect_log().append_for_key(db, key, effects);
            keys.tally.dirty = keys.tally.dirty.max(1);
            effects.clear();
            effects.shrink_to(64 << 10);
        }
        keys.sign_removals(Some(Signature::default().because(Reason::Region)));
        state.stats.count(&keys.tally);
        reporting::publish_changes(server.engine(), &mut keys, 0, &mut ready);
        if !ready.is_empty() {
            server.node().serve_ready(&mut ready, moment, &mut state.stats, &mut self.rng);
        }
        result.map_err(|_| damaged(key))
    }

    /// Reads the value of a key from the storage tier, before any lock is taken.
    fn fetch(&self, db: DbIndex, key: &[u8]) -> Result<Option<larder_tier::Claim>, LinkError> {
        self.server
            .tier()
            .fetch_and_wait(&self.server.engine().keyspace, [(db, key)])
            .map_err(unreadable)
    }

    /// Deletes the chosen ones among the `invalidate` keys of a slot, here only.
    fn drop_cached(
        &mut self,
        (db, slot): (DbIndex, Slot),
        is_chosen: impl Fn(&[u8]) -> bool,
    ) -> Result<(), LinkError> {
        let keys = self.server.engine().keyspace.keys_in_slot(db, slot, usize::MAX);
        let mut chosen = keys.iter().filter(|key| is_chosen(key));
        chosen.try_for_each(|key| self.delete_cached(db, key, true))
    }

    /// Each of these slots in each database of the group.
    fn parts(&self, slots: &Slots) -> Vec<(DbIndex, Slot)> {
        let databases = self.server.engine().regions.settings.linked_databases();
        let slots = || slots.ranges().flatten().filter_map(Slot::new);
        databases.iter().flat_map(|db| slots().map(move |slot| (DbIndex(db), slot))).collect()
    }

    /// Whether `key-groups` keeps a key.
    fn is_kept(&self) -> impl Fn(DbIndex, &[u8]) -> bool + use<'s> {
        let kept = &self.server.engine().settings.kept;
        move |db, key| kept.as_ref().is_some_and(|kept| kept.has(db.0, key))
    }

    /// Merges a state from another region by means of `merge`, once there is room for it.
    fn take_in(
        &mut self,
        name: &[u8],
        new: State,
        merge: impl FnOnce(
            &mut KeyState<'_, '_>,
            State,
            &mut Recorder<'_>,
        ) -> Result<Received, Malformed>,
    ) -> Result<Received, LinkError> {
        let (engine, (db, key)) = (self.server.engine(), self.place(name));
        while self.server.node().must_wait_for_budget() && is_serving(self.server) {
            std::thread::sleep(Duration::from_millis(1));
        }
        if self.server.node().is_out_of_memory() && new.has_value() {
            self.make_room(key)?;
        }
        self.change(db, key, |keys, record| {
            let received = merge(&mut KeyState::lock(keys, key, new.mode()), new, record)?;
            if received.changed && engine.restrictions.has(Restriction::ImportGuard) {
                engine.import_guards.note_write(db, Some(key));
            }
            Ok(received)
        })
    }

    /// Deletes a key here only, if it has an `invalidate` prefix. The history of keys gets one record for all keys of a mass removal.
    fn delete_cached(
        &mut self,
        db: DbIndex,
        key: &[u8],
        is_part_of_mass: bool,
    ) -> Result<(), LinkError> {
        let engine = self.server.engine();
        if !engine.regions.settings.is_cached(db.0, key) {
            return Ok(());
        }
        encode_command(&mut self.effects, &[&b"UNLINK"[..], key]);
        self.change(db, key, |keys, _| {
            keys.set_expiry_mode(ExpiryMode::Keep);
            if keys.delete(key) && is_part_of_mass {
                let signature = Signature { is_part_of_mass, ..Signature::default() };
                let history = engine.keyspace.history();
                history.record_mass(db, Reason::Invalidated, signature.author, keys.now());
                keys.sign_removals(Some(signature));
            }
            if engine.restrictions.has(Restriction::ImportGuard) {
                engine.import_guards.note_write(db, Some(key));
            }
            Ok(())
        })
    }
}

fn unreadable(reason: larder_store::Unreadable) -> LinkError {
    LinkError(reason.to_string())
}

/// The error is logged and sent to the other region, so it names the slot and not the key.
fn damaged(key: &[u8]) -> LinkError {
    LinkError(format!("the region data of a key in slot {} is damaged", Slot::of_key(key).get()))
}

impl Node for Primary<'_> {
    fn now(&self) -> Millis {
        self.server.engine().regions.steady(now())
    }

    fn ledger<R>(&mut self, work: impl FnOnce(&mut Ledger) -> R) -> R {
        work(&mut self.server.links().ledger.lock())
    }

    fn marks(&self) -> Marks {
        self.server.engine().regions.marks()
    }

    fn next_occupied(&self, from: u16) -> Option<u16> {
        let databases = [DbIndex::SHADOW].into_iter().chain(self.has_shared_keys().then_some(DB));
        databases.filter_map(|db| self.server.engine().keyspace.occupied_from(db, from)).min()
    }

    /// Every key with a state either has a value or is a tombstone.
    fn keys(&mut self, slot: u16) -> Vec<Vec<u8>> {
        let server = self.server;
        let all = Slot::new(slot).filter(|_| self.has_shared_keys());
        let mut keys = all
            .map(|it| server.engine().keyspace.keys_in_slot(DB, it, usize::MAX))
            .unwrap_or_default();
        keys.retain(|key| server.engine().regions.is_shared(DB, key));
        let mut tombstones = self.tombstones(slot, Millis::MAX);
        // Those of former prefixes stay until they have settled, but no region takes them any longer.
        tombstones.retain(|key| server.engine().regions.settings.received_mode_of(key).is_some());
        if !tombstones.is_empty() {
            keys.extend(tombstones);
            keys.sort_unstable();
            keys.dedup();
        }
        keys
    }

    fn state(&mut self, name: &[u8]) -> State {
        let (db, key) = self.place(name);
        let (server, at) = (self.server, self.server.engine().keyspace.locate(key));
        let _fetched = match self.fetch(db, key) {
            Ok(fetched) => fetched,
            Err(error) => {
                self.damaged = Some(error);
                return State::default();
            }
        };
        let mut keys = server.engine().keyspace.view_none(&server.engine().settings, db, Millis(0));
        keys.lock_key(key, at);
        let mode = server.engine().regions.settings.mode_of(name).unwrap_or(Mode::Invalidate);
        let state = KeyState::lock(&mut keys, key, mode).read();
        if let Some(reason) = keys.take_unreadable() {
            self.damaged = Some(unreadable(reason));
        }
        state.unwrap_or_else(|_| {
            self.damaged = Some(damaged(key));
            State::default()
        })
    }

    fn observe(&mut self, stamp: Stamp) {
        self.server.engine().regions.clock.observe(stamp);
    }

    fn receive(&mut self, key: &[u8], new: State, how: Arrival) -> Result<Received, LinkError> {
        let regions = &self.server.engine().regions;
        self.take_in(key, new, |state, new, record| state.receive(new, how, regions, record))
    }

    fn join(&mut self, key: &[u8], group: State) -> Result<Received, LinkError> {
        let regions = &self.server.engine().regions;
        self.take_in(key, group, |state, group, record| state.join(group, regions, record))
    }

    fn prune(&mut self, key: &[u8], settled: Stamp, parts: &[u64]) -> Result<bool, LinkError> {
        if !self.server.engine().regions.is_shared(DB, key) {
            return Ok(false);
        }
        self.change(DB, key, |keys, record| {
            let is_changed = KeyState::lock(keys, key, Mode::Shared).prune(settled, parts)?;
            if is_changed {
                record(Effect::Prune(settled, parts));
            }
            Ok(is_changed)
        })
    }

    fn count_use(&mut self, key: &[u8]) {
        let engine = self.server.engine();
        let mut keys = engine.keyspace.view_none(&engine.settings, DB, now());
        // A report may be lost, so it does not wait behind a long command.
        keys.limit_wait(|| Duration::from_micros(200));
        keys.set_expiry_mode(ExpiryMode::Hide);
        keys.lock_key(key, engine.keyspace.locate(key));
        if !keys.has_given_up() {
            keys.count_use(key);
        }
    }

    fn invalidations<R>(&self, work: impl FnOnce(&Invalidations) -> R) -> R {
        work(&self.server.engine().regions.invalidations.read())
    }

    fn invalidate(&mut self, entries: Invalidations) -> Result<(), LinkError> {
        let server = self.server;
        selecting::run(server, self, &entries)?;
        let slots = entries.slots();
        let Some(first) = slots.ranges().flatten().next() else { return Ok(()) };
        let _applier_state = self.enter(first)?;
        invalidations::add_to_log(server.node(), entries.within(&owned_slots(server)));
        Ok(())
    }

    fn drop_newly_invalidated(&mut self, slots: &Slots) -> Result<(), LinkError> {
        let (settings, is_kept) = (&*self.server.engine().regions.settings, self.is_kept());
        self.parts(slots).into_iter().try_for_each(|(db, slot)| {
            self.drop_cached((db, slot), |key| {
                settings.starts_to_invalidate(db.0, key) && !is_kept(db, key)
            })
        })
    }

    fn recover(&mut self, slots: &Slots, settled: &SlotMap<Stamp>) -> Result<(), LinkError> {
        let (server, is_kept) = (self.server, self.is_kept());
        for (db, slot) in self.parts(slots) {
            // Kept keys from old files may have been deleted since. Those of a slot that has only just begun are in use, and
            // each further region may repair that slot once more.
            let is_old = server.engine().regions.mark(slot.get()).has_advanced();
            self.drop_cached((db, slot), |key| is_old || !is_kept(db, key))?;
        }
        let Some(first) = slots.ranges().flatten().next() else { return Ok(()) };
        let _applier_state = self.enter(first)?;
        let slots = slots.and(&owned_slots(server));
        server.links().stale_slots.fetch_add(slots.len() as u64, Ordering::Relaxed);
        let marks = server.engine().regions.marks().zip(settled, Mark::raised_to);
        region_state::change_marks(server.node(), &server.engine().regions.update_of(slots, marks));
        Ok(())
    }
}
