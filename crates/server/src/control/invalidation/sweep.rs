//! Deletes the selected keys of some slots, in turns. It holds one slot at a time and reads no value. The deletions are ordinary
//! UNLINKs, so replicas, the AOF, tracking and waiting clients need to know nothing of it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use larder_base::{Rng, Slot, SlotSet, glob, number};
use larder_commands::cache::selection::{Selection, is_write_queue, keeps_shared};
use larder_commands::{Args, CommandError};
use larder_engine::restrictions::Restriction;
use larder_protocol::{Reply, Version};
use larder_store::key_history::{MASS_KEYS_MIN, Reason, Signature};
use larder_store::keyspace::Located;
use larder_store::keyspace::tags::{GROUP_SLOTS, Invalidated, Position};
use larder_store::{ExpiryMode, Keyspace, RecordRef, View};
use parking_lot::Mutex;

use crate::client::author::identity;
use crate::client::flow::Wait;
use crate::control::all_slots::slot_of_pattern;
use crate::dispatch::outcome::Retry;
use crate::dispatch::runner::Call;
use crate::dispatch::running::caller;
use crate::execution::{Execution, Origin};
use crate::request::Request;
use crate::system::clock::Instant;

/// After each turn the request passes the gates again, and its worker sends the deletions to the replicas.
const TURN: Duration = Duration::from_millis(1);
/// About the most keys that are examined under one hold of a lock.
const STEP_KEYS: usize = 256;

/// An invalidation on this node.
pub(super) struct Sweep {
    /// The slots that this node has served in every turn so far.
    slots: SlotSet,
    /// All lower slots are finished.
    next: u16,
    search: Search,
    /// A key that stays although it has one of the tags.
    spared: Option<Vec<u8>>,
    tally: Option<Arc<Tally>>,
    deleted: i64,
    began: Instant,
    /// It has used up a whole turn.
    is_long: bool,
}

/// For the hash of each tag, the number of keys that a sweep has deleted, and the first of them.
#[derive(Default)]
pub(super) struct Tally(Mutex<HashMap<u64, (u64, Vec<u8>)>>);

impl Tally {
    /// Those of the tags that have deleted keys.
    pub(super) fn of<'t>(
        &self,
        keyspace: &Keyspace,
        tags: &[&'t [u8]],
    ) -> Vec<(&'t [u8], u64, Vec<u8>)> {
        let mut counts = self.0.lock();
        let take = |tag: &&'t [u8]| {
            counts.remove(&keyspace.hasher().hash(tag)).map(|(count, key)| (*tag, count, key))
        };
        tags.iter().filter_map(take).collect()
    }
}

enum Search {
    Pattern {
        pattern: Vec<u8>,
        keeps_shared: bool,
        /// The slot of all matches, if the pattern has a fixed hash tag.
        only: Option<Slot>,
        /// SCAN's cursor within the present slot, or 0 at its start.
        cursor: u64,
    },
    Tags {
        tags: Invalidated,
        /// Keys from the index that are yet to be deleted, sorted by slot.
        found: Vec<Located>,
        /// `None` at the end of the present group of slots.
        position: Option<Position>,
    },
}

impl Sweep {
    pub(super) fn begin(
        call: &Call<'_, '_, '_>,
        selection: Selection<'_>,
        words: &[&[u8]],
        slots: SlotSet,
    ) -> Sweep {
        let index = call.runner.server.node.engine.keyspace.tags();
        let search = match selection {
            Selection::Pattern(pattern) => Search::Pattern {
                pattern: pattern.to_vec(),
                keeps_shared: keeps_shared(words),
                only: slot_of_pattern(pattern),
                cursor: 0,
            },
            Selection::Tags(names) => Search::Tags {
                tags: index.invalidate(call.session.db, names, call.runner.now),
                found: Vec::new(),
                position: Some(Position::default()),
            },
        };
        let began = Instant::now();
        Sweep {
            slots,
            next: 0,
            search,
            spared: None,
            tally: None,
            deleted: 0,
            began,
            is_long: false,
        }
    }

    /// The same sweep of tags without one key. An entry may have its own name as a tag.
    pub(super) fn sparing(self, key: Option<&[u8]>) -> Sweep {
        Sweep { spared: key.map(<[u8]>::to_vec), ..self }
    }

    /// The same sweep of tags, and the counts that it will keep.
    pub(super) fn counting(self) -> (Sweep, Arc<Tally>) {
        let tally = Arc::<Tally>::default();
        (Sweep { tally: Some(Arc::clone(&tally)), ..self }, tally)
    }

    /// Gives up the slots that are no longer served. `None` if none is left.
    pub(super) fn within(self, served: &SlotSet) -> Option<Sweep> {
        let slots = self.slots.intersection(served);
        (!slots.is_empty()).then_some(Sweep { slots, ..self })
    }

    /// Works for one turn. Returns the finished slots and the number of deleted keys once all slots are finished, or some are and
    /// `limit` has passed. Otherwise the sweep stays in the session, and the request is dispatched again.
    pub(super) fn resume(
        mut self,
        call: &mut Call<'_, '_, '_>,
        limit: Duration,
    ) -> Result<Option<(SlotSet, i64)>, CommandError> {
        if self.is_long && call.can_leave() {
            call.retry = Some(Retry::Long);
        }
        let resumed = Instant::now();
        while call.retry.is_none() {
            let Some(slot) = Slot::new(self.next) else {
                call.runner.stats.cache_invalidations += 1;
                return Ok(Some((self.slots, self.deleted)));
            };
            self.step(call, slot)?;
            if call.retry.is_some() || resumed.elapsed() < TURN {
                continue;
            }
            if self.began.elapsed() >= limit {
                let done: SlotSet =
                    self.slots.iter().take_while(|it| it.get() < self.next).collect();
                if !done.is_empty() && done.len() < self.slots.len() {
                    return Ok(Some((done, self.deleted)));
                }
            }
            (self.is_long, call.retry) = (true, Some(Retry::After(Wait::Turn)));
        }
        call.session.running.unfinished = Some(Box::new(self));
        Ok(None)
    }

    /// Does a bounded amount of work. If a slot is busy, it only sets the call's `retry`.
    fn step(&mut self, call: &mut Call<'_, '_, '_>, slot: Slot) -> Result<(), CommandError> {
        let server = call.runner.server;
        match &mut self.search {
            Search::Pattern { pattern, keeps_shared, only, cursor } => {
                let (regions, db) = (&server.node.engine.regions, call.session.db);
                let is_wanted =
                    |it: Slot| only.is_none_or(|only| only == it) && self.slots.contains(it);
                if !is_wanted(slot) {
                    while Slot::new(self.next).is_some_and(|it| !is_wanted(it)) {
                        self.next += 1;
                    }
                    *cursor = 0;
                    return Ok(());
                }
                // An empty slot is locked too: the deletion of its last key may not be in the journal yet.
                self.deleted += unlink(call, slot.get(), Purpose::Sweep(self.deleted), |view| {
                    // UNLINK expires the keys that are due, and tells the replicas.
                    view.set_expiry_mode(ExpiryMode::Keep);
                    let matches = |it: RecordRef<'_>| {
                        (pattern[..] == *b"*" || glob::matches(pattern, it.key()))
                            && !is_write_queue(it.key())
                            && !(*keeps_shared && regions.is_shared(db, it.key()))
                    };
                    let (mut keys, from) = (Vec::new(), *cursor | u64::from(slot.get()));
                    *cursor = view.scan_until(slot.get(), from, STEP_KEYS, matches, |key| {
                        keys.push(key.to_vec())
                    });
                    self.next += u16::from(*cursor == 0);
                    keys
                })?;
            }
            Search::Tags { tags, found, position } => {
                let index = server.node.engine.keyspace.tags();
                if let Some(last) = found.last().map(|at| at.slot) {
                    let start = found.partition_point(|at| at.slot < last);
                    if !Slot::new(last).is_some_and(|it| self.slots.contains(it)) {
                        found.truncate(start);
                        return Ok(());
                    }
                    self.deleted += unlink(call, last, Purpose::Sweep(self.deleted), |view| {
                        // A key is found once for each of its tags.
                        let mut places = found.split_off(start);
                        places.dedup();
                        let keys = places.into_iter().filter_map(|at| {
                            let (tag, key) = (index.matching(tags, at)?, view.key_at(at)?.to_vec());
                            if let Some(tally) = &self.tally {
                                tally.0.lock().entry(tag).or_insert_with(|| (0, key.clone())).0 +=
                                    1;
                            }
                            Some(key)
                        });
                        keys.filter(|key| self.spared.as_ref() != Some(key)).collect()
                    })?;
                } else if let Some(from) = *position {
                    (*found, *position) = index.find(tags, slot.get(), from, STEP_KEYS);
                    found.sort_unstable_by_key(|at| (at.slot, at.hash));
                } else {
                    self.next += GROUP_SLOTS;
                    *position = Some(Position::default());
                }
            }
        }
        Ok(())
    }
}

/// Why keys are deleted.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    /// A sweep has found them, and has deleted so many before.
    Sweep(i64),
    /// A client has named the key, so the deletion is like its own UNLINK.
    Named,
}

/// Locks a slot, deletes the keys that `select` finds there, and returns how many existed. `select` is not called if the slot is busy.
pub(super) fn unlink(
    call: &mut Call<'_, '_, '_>,
    slot: u16,
    purpose: Purpose,
    select: impl FnOnce(&mut View<'_>) -> Vec<Vec<u8>>,
) -> Result<i64, CommandError> {
    let (mut out, mut ready, db) = (Vec::new(), Vec::new(), call.session.db);
    // UNLINK draws no random number.
    let mut rng = Rng::new(1);
    let Some(mut view) = call.lock_slots([(db, slot)]) else { return Ok(0) };
    let keys = select(&mut view);
    if keys.is_empty() {
        return Ok(0);
    }
    let runner = &mut *call.runner;
    let server = runner.server;
    let engine = &server.node.engine;
    let Some(entry) = engine.registry.find_recorded(b"unlink") else {
        unreachable!("a recorded command cannot be renamed away")
    };
    let words: Vec<&[u8]> =
        std::iter::once(&b"UNLINK"[..]).chain(keys.iter().map(Vec::as_slice)).collect();
    let request = Request::resolve(&engine.keyspace, entry, Args::new(&words), None);
    let (caller, reply) = (caller(server, call.session), Reply::new(&mut out, Version::Resp2));
    // Other regions get the invalidation itself, so only shared keys need a client's tombstones.
    let is_local = matches!(purpose, Purpose::Sweep(_))
        && engine.restrictions.has(Restriction::Region)
        && !engine.restrictions.has(Restriction::ImportGuard)
        && !keys.iter().any(|key| engine.regions.is_shared(db, key));
    let origin = if is_local { Origin::Server } else { Origin::Client };
    let mut execution = Execution::begin(engine, origin, caller, reply, &mut rng, || view);
    execution.keys().begin_command(request.keys.iter().map(|key| (key.name, key.at)));
    let outcome = execution.call(&request, &mut ready);
    let author = identity!(call.session).author(&engine.keyspace, runner.now);
    let mut signature = Signature::of(author);
    if let Purpose::Sweep(earlier) = purpose {
        // One record stands for the rest of a large invalidation, which would otherwise push all others out of the history.
        let all = call.session.totals.invalidated + earlier.unsigned_abs() + keys.len() as u64;
        let is_part_of_mass = all > MASS_KEYS_MIN;
        if is_part_of_mass {
            engine.keyspace.history().record_mass(db, Reason::Invalidated, author, runner.now);
        }
        signature = Signature { is_part_of_mass, ..signature }.because(Reason::Invalidated);
    }
    execution.commit_signed(runner.stats, &mut ready, || Some(signature));
    drop(execution);
    if !ready.is_empty() {
        server.node.serve_ready(&mut ready, runner.now, runner.stats, runner.rng);
    }
    outcome?;
    let Some(deleted) = out.trim_ascii_end().strip_prefix(b":").and_then(number::parse_i64) else {
        unreachable!("UNLINK answers an integer")
    };
    if matches!(purpose, Purpose::Sweep(_)) {
        runner.stats.cache_invalidated_keys += deleted.unsigned_abs();
    }
    Ok(deleted)
}
