//! Making room: at `maxmemory`, keys go before a command that needs memory runs, within a bounded time. Which
//! keys, `store::eviction` decides.

mod backlog;
mod credit;

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_engine::counts::Counts;
use larder_engine::reporting::{self, Ready};
use larder_engine::restrictions::Restriction;
use larder_store::RecordRef;
use larder_store::eviction::shares::Excess;
use larder_store::eviction::{Choice, NoVictim, Pool, SLOT_WAIT, Victim};

use self::backlog::{BACKLOG, Backlog};
use crate::node::evictions::{Ages, Evictor, TOLERATED};
use crate::node::{held_victims, reclaiming};
use crate::search::documents;
use crate::server::Server;
use crate::system::clock::Instant;
use crate::telemetry::stats::Stats;
use crate::tier::{ColdVictims, Runtime};

/// While all victims are in locked slots or not found yet, writes go on until memory exceeds `maxmemory` by this fraction of it.
const LOCKED_EXCESS_SHARE: usize = 32;
/// Beyond that, a request searches among kept keys for this long before it is refused.
const SEARCH_MAX: Duration = Duration::from_millis(50);
/// What the tables of a database's slots take once most of them have a key. In a small cache, that is much of the room.
const SLOT_TABLES: u64 = 4 << 20;

/// How long one command may be held up by eviction, as Redis reads `maxmemory-eviction-tenacity`.
fn patience(tenacity: u32) -> Duration {
    match tenacity {
        0..=10 => Duration::from_micros(50 * u64::from(tenacity)),
        // Grows by 15 % a step, to about two minutes at 99.
        11..=99 => {
            let steps = i32::try_from(tenacity - 10).unwrap_or(0);
            Duration::from_secs_f64(500e-6 * 1.15f64.powi(steps))
        }
        _ => Duration::MAX,
    }
}

/// How far below `maxmemory` eviction goes once it has begun. The next writes then fit, and their victims are chosen together,
/// which costs a fraction of choosing them one by one. It is a share of the room for data, because in a tiny cache the samples of a
/// large round would themselves displace many keys.
fn headroom(maxmemory: usize, empty_server: usize) -> usize {
    (maxmemory.saturating_sub(empty_server) / 2048).min(32 << 10)
}

/// The part of that headroom that the writes of about a millisecond need, if they have used `freed` bytes in the time `since`.
/// Under a light load, CPU time matters less than the wait of the one write that evicts for all.
fn paced(headroom: usize, freed: usize, since: Duration) -> usize {
    let micros = usize::try_from(since.as_micros()).unwrap_or(usize::MAX);
    freed.saturating_mul(1000).checked_div(micros).unwrap_or(headroom).clamp(headroom / 8, headroom)
}

/// The next victim, and the group whose `excess` it belongs to. Other keys go while that group has none at hand.
fn next_victim(
    [pool, excess_pool]: [&mut Pool; 2],
    choice: &Choice<'_>,
    excess: Option<Excess>,
    wanted: usize,
    rng: &mut Rng,
) -> Result<(Victim, Option<usize>), NoVictim> {
    let of_group = match excess.map(|it| excess_pool.victim(&choice.among(it), wanted, rng)) {
        Some(Ok(victim)) => return Ok((victim, excess.map(|it| it.group))),
        Some(Err(reason)) => reason,
        None => NoVictim::Exhausted,
    };
    let victim = pool.victim(choice, wanted, rng).map(|victim| (victim, None));
    victim.map_err(|reason| if reason == NoVictim::Exhausted { of_group } else { reason })
}

impl Server {
    /// The bytes that the shares of key groups refer to: what `maxmemory` leaves for keys, and the part of the storage tier that values may fill.
    pub fn room_for_shares(&self) -> u64 {
        let tier = self.tier.get().map_or(0, |tier| tier.storage.usage().limit / 5 * 4);
        let limit = self.node.config().maxmemory;
        let fixed = self.memory_marks.at_start.load(Ordering::Relaxed) as u64 + SLOT_TABLES;
        (limit - fixed.min(limit / 2)).saturating_add(tier)
    }

    /// The limit for a step that begins now, and how far it goes below that. `last` has the start and the yield of the former one.
    #[inline]
    fn limit_and_headroom(&self, last: Option<(Instant, usize)>, now: Instant) -> (usize, usize) {
        let resting = BACKLOG.get().and_then(|backlog| backlog.limit(now));
        let limit = self.node.maxmemory.load(Ordering::Relaxed).max(resting.unwrap_or(0));
        let most = headroom(limit, self.memory_marks.at_start.load(Ordering::Relaxed));
        let pace = |(at, freed)| paced(most, freed, now.saturating_duration_since(at));
        (limit, last.map_or(most, pace))
    }

    /// Evicts until as much has gone as memory was above the limit, and the `headroom`, or patience ends: then a later call goes on with
    /// it. What telling of that takes (invalidations, the journal) is nobody's reason to go. False if nothing more can
    /// go. While writes are held back the data stands still, and commands that may run go on; so it is while data is loading, of
    /// which what goes would come back in part. The caller holds no slot.
    pub fn make_room(
        &self,
        now: Millis,
        rng: &mut Rng,
        stats: &mut Stats,
        ready: &mut Vec<Ready>,
    ) -> bool {
        if self.node.engine.restrictions.has_any([Restriction::Loading, Restriction::LoadingBeside])
            || (self.node.engine.restrictions.has(Restriction::Paused) && self.is_paused(true, now))
        {
            return true;
        }
        if self.node.ledger.is_review_due(now) {
            self.review_working_memory();
            reclaiming::assist_after_evictions(&self.node, now);
            if !self.node.is_out_of_memory() {
                return true;
            }
        }
        if self.tier.makes_room(&self.node) {
            // The next writes wait for it.
            self.node.watch_budget();
            return true;
        }
        let Some(eviction) = self.node.engine.settings.eviction else { return false };
        if self.leaves_eviction_to_others(now) {
            return true;
        }
        let choice = Choice {
            keyspace: &self.node.engine.keyspace,
            settings: &self.node.engine.settings,
            eviction,
            now,
            spares: None,
            is_urgent: false,
            excess_of: None,
        };
        match self.tier.get() {
            None => self.evict(&choice, rng, stats, ready),
            Some(tier) => self.evict_beside_tier(tier, choice, rng, stats, ready),
        }
    }

    /// Whether the excess is small, and this thread has done more than its share of the eviction (`credit`).
    fn leaves_eviction_to_others(&self, now: Millis) -> bool {
        const HEADROOMS_MAX: usize = 4;
        if self.node.workers.len() < 2 {
            return false;
        }
        TOLERATED.set(0);
        let limit = self.node.maxmemory.load(Ordering::Relaxed);
        let headroom = headroom(limit, self.memory_marks.at_start.load(Ordering::Relaxed));
        let credit = credit::of_thread(larder_heap::own_balance(), now).saturating_sub(headroom);
        if credit == 0 {
            return false;
        }
        let tolerated = credit.min(HEADROOMS_MAX * headroom) + self.unseen_by_others(limit);
        if self.node.seems_above(limit.saturating_add(tolerated)) {
            return false;
        }
        TOLERATED.set(tolerated);
        true
    }

    /// The buffers of this worker's turn, while another worker is in a turn too. The other does not count them, so it would never
    /// meet the limit first.
    fn unseen_by_others(&self, limit: usize) -> usize {
        /// A turn's input and parsed requests take less. More than that is likely to be data.
        const BUFFERS_MAX: usize = 512 << 10;
        let busy = self.node.workers.iter().filter(|worker| worker.is_busy_since(Millis::MAX));
        if busy.take(2).count() < 2 {
            return 0;
        }
        (self.node.memory.own_in_progress)().min(BUFFERS_MAX).min(limit / LOCKED_EXCESS_SHARE)
    }

    /// When a worker that has just called [`Server::make_room`] should call it again, even if no request comes.
    pub fn next_eviction_step() -> Option<Instant> {
        let now = Instant::now();
        BACKLOG.get()?.limit(now).map(|_| now + backlog::REST)
    }

    /// Lets the calling thread's next eviction begin at once. This is for threads that serve no clients.
    pub(super) fn skip_eviction_rest() {
        BACKLOG.set(None);
        credit::forget();
    }

    /// Evicts for a thread that is no worker, and that holds no lock. Returns whether a key was evicted.
    pub fn make_room_in_background(&self) -> bool {
        let Some(mut state) = self.node.applier_state.try_lock() else { return false };
        let (now, before) = (crate::system::clock::now(), state.stats.evicted);
        let (mut rng, mut ready) = (Rng::new(now.0.unsigned_abs() ^ before), Vec::new());
        Server::skip_eviction_rest();
        self.make_room(now, &mut rng, &mut state.stats, &mut ready);
        self.node.serve_ready(&mut ready, now, &mut state.stats, &mut rng);
        let has_evicted = state.stats.evicted > before;
        drop(state);
        self.node.engine.journal.wake();
        self.node.wake_all();
        has_evicted
    }

    /// Spares the cold keys whose eviction would not help. If only those are left, writers wait for a while.
    fn evict_beside_tier(
        &self,
        tier: &Runtime,
        choice: Choice<'_>,
        rng: &mut Rng,
        stats: &mut Stats,
        ready: &mut Vec<Ready>,
    ) -> bool {
        let limit = self.node.maxmemory.load(Ordering::Relaxed);
        let for_data = limit.saturating_sub(self.memory_marks.at_start.load(Ordering::Relaxed));
        let indexes = match tier.cold_victims(&self.node, for_data) {
            ColdVictims::All => return self.evict(&choice, rng, stats, ready),
            ColdVictims::Indexed => self.search.all(),
            ColdVictims::None => Vec::new(),
        };
        let has_spared = Cell::new(false);
        let spares = |record: RecordRef<'_>| {
            let stays = record.is_cold()
                && !indexes.iter().any(|index| documents::is_covered(&index.schema, record));
            has_spared.set(has_spared.get() || stays);
            stays
        };
        if !tier.shortage.is_search_futile() {
            let has_room =
                self.evict(&Choice { spares: Some(&spares), ..choice }, rng, stats, ready);
            if !self.node.is_out_of_memory() {
                tier.shortage.end();
            }
            if has_room || !has_spared.get() {
                return has_room;
            }
            tier.shortage.note();
        }
        self.node.watch_budget();
        tier.shortage.holds_writes()
    }

    fn evict(
        &self,
        choice: &Choice<'_>,
        rng: &mut Rng,
        stats: &mut Stats,
        ready: &mut Vec<Ready>,
    ) -> bool {
        let (mut choice, now, begun) = (*choice, choice.now, Instant::now());
        let (config, held) = (self.node.config(), &self.node.budget.held_victims);
        let patience = patience(config.maxmemory_eviction_tenacity);
        // A thread that shares its shard may have the pool; fresh samples alone do nearly as well.
        let (mut kept, mut fresh) = (self.node.evictions.evictors.own().try_lock(), None);
        let Evictor { pool, excess_pool, usual_bytes, last } =
            &mut **kept.as_deref_mut().unwrap_or(&mut fresh).get_or_insert_default();
        let (mut looked, mut vain, mut found) = (0u32, 0u32, true);
        let (limit, headroom) = self.limit_and_headroom(*last, begun);
        let goal = limit - headroom;
        let wanted = match self.node.memory_above(limit) {
            0 => return true,
            excess => excess + headroom,
        };
        let (mut gone, mut ages) = (0usize, Ages::NONE);
        let shares = &self.node.evictions.shares;
        let excess = shares.excess(&choice, self.room_for_shares(), rng);
        let mut repaid = 0;
        while gone < wanted && self.node.seems_above(goal) && !self.tier.makes_room(&self.node) {
            let expected = (wanted - gone).div_ceil((*usual_bytes).max(1));
            let is_within = |share: usize| self.node.memory_excess() < limit / share;
            let owing = excess.filter(|it| repaid < it.bytes);
            let (victim, excess_of) =
                match next_victim([pool, excess_pool], &choice, owing, expected, rng) {
                    Ok(found) => found,
                    Err(NoVictim::Held(..)) if is_within(held_victims::EXCESS_SHARE) => break,
                    Err(NoVictim::Held(db, slot)) if held.wait_for(db, slot) => {
                        self.node.review_budget();
                        break;
                    }
                    Err(NoVictim::Held(..)) => {
                        choice.is_urgent = true;
                        continue;
                    }
                    Err(NoVictim::Unfinished) if is_within(LOCKED_EXCESS_SHARE) => break,
                    Err(NoVictim::Unfinished) if begun.elapsed() < SEARCH_MAX => continue,
                    Err(reason) => {
                        found = reason == NoVictim::Skipped
                            && choice.spares.is_none()
                            && is_within(LOCKED_EXCESS_SHARE);
                        break;
                    }
                };
            let (keyspace, at) = (&self.node.engine.keyspace, victim.at);
            let mut view = keyspace.view_none(&self.node.engine.settings, victim.db, now);
            view.limit_wait(|| SLOT_WAIT);
            view.lock_key(&victim.key, at);
            looked += 1;
            if view.has_given_up() {
                vain += 1;
            } else if let Some(bytes) = view.evict(&victim.key, excess_of) {
                if excess_of.is_some() {
                    repaid += (bytes + larder_store::table::BYTES_PER_KEY) as u64;
                    choice.age_by_victim();
                }
                gone = gone.saturating_add(bytes);
                *usual_bytes = *usual_bytes - *usual_bytes / 8 + bytes / 8;
                ages.add(victim.idle_ms);
                if self.node.key_stats.events.is_on() {
                    self.node.key_stats.events.count_eviction(victim.db, &victim.key);
                }
            } else if view.tally.expired == 0 {
                vain += 1;
            }
            stats.count(&view.tally);
            reporting::publish_changes(&self.node.engine, &mut view, 0, ready);
            drop(view);
            keyspace.free_if_unused(victim.db, at.slot);
            if vain > 1000 {
                found = false;
                break;
            }
            if looked.is_multiple_of(16) && begun.elapsed() >= patience {
                let used = limit + self.node.memory_above(limit);
                BACKLOG.set(Some(Backlog::after_step(BACKLOG.get(), used, Instant::now())));
                break;
            }
        }
        if gone > 0 {
            shares.note_evicted(gone as u64, excess.map(|it| Excess { bytes: repaid, ..it }), now);
            *last = Some((begun, gone));
            held.end_if_free(choice.keyspace);
        }
        self.node.evictions.note(config.maxmemory_policy, &ages);
        self.node.budget.reclaiming.note_freed(gone);
        let took = i64::try_from(begun.elapsed().as_millis()).unwrap_or(i64::MAX);
        self.node.latency.note("eviction-cycle", took, now);
        // Another worker may have made room meanwhile.
        found || !self.node.is_out_of_memory()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    use larder_net::{Mailbox, Reactor};
    use larder_store::DbIndex;

    use super::*;
    use crate::config::{Config, EvictionPolicy};
    use crate::durability::apply::tests::{play, server_with};
    use crate::node::evictions::{NAMED, eviction_of};
    use crate::node::worker_messages::WorkerHandle;

    #[test]
    fn slow_writes_evict_in_smaller_batches() {
        let after = |micros| paced(32_000, 32_000, Duration::from_micros(micros));
        assert_eq!([0, 100, 2000, 60_000_000].map(after), [32_000, 32_000, 16_000, 4000]);
    }

    #[test]
    fn nothing_is_evicted_while_data_is_loading() {
        let options: [(&[u8], &[u8]); 2] =
            [(b"maxmemory", b"1mb"), (b"maxmemory-policy", b"allkeys-lru")];
        let mut server = server_with(Config::default().set(&options).expect("options").0);
        server.node.memory.used = || 2 << 20;
        play(&server, &["SET a 1"]);
        let keys_after = |loads: bool| {
            server.node.engine.restrictions.set(Restriction::Loading, loads);
            let (rng, stats) = (&mut Rng::new(1), &mut Stats::default());
            let made = server.make_room(crate::system::clock::now(), rng, stats, &mut Vec::new());
            (made, server.node.engine.keyspace.len(DbIndex(0)))
        };
        assert_eq!([true, false].map(keys_after), [(true, 1), (false, 0)]);
    }

    #[test]
    fn nobody_is_refused_because_another_worker_made_room() {
        static ASKED: AtomicU64 = AtomicU64::new(0);
        let options: [(&[u8], &[u8]); 2] =
            [(b"maxmemory", b"1mb"), (b"maxmemory-policy", b"allkeys-lru")];
        let mut server = server_with(Config::default().set(&options).expect("options").0);
        play(&server, &["SET a 1"]);
        // There is room when it begins, and none when it is through.
        server.node.memory.used =
            || if ASKED.fetch_add(1, Ordering::Relaxed) == 0 { 0 } else { 2 << 20 };
        let (rng, stats) = (&mut Rng::new(1), &mut Stats::default());
        assert!(server.make_room(crate::system::clock::now(), rng, stats, &mut Vec::new()));
        assert_eq!(server.node.engine.keyspace.len(DbIndex(0)), 1);
    }

    #[test]
    fn a_worker_that_is_ahead_does_not_evict_for_its_own_buffers_while_another_is_busy() {
        let mut server =
            server_with(Config::default().set(&[(b"maxmemory", b"64mb")]).expect("options").0);
        let reactor = Reactor::new().expect("a reactor");
        server.node.workers =
            Arc::new((0..2).map(|_| WorkerHandle::new(Mailbox::new(reactor.waker()))).collect());
        server.node.memory.estimate = || (64 << 20) + 400_000;
        server.node.memory.own_in_progress = || 400_000;
        server.node.memory.used = server.node.memory.estimate;
        let now = Millis(1000);
        let leaves = |freed: isize, other_turn: Option<Millis>| {
            credit::forget();
            credit::of_thread(larder_heap::own_balance() + freed, now);
            server.node.workers[0].note_turn(Some(now));
            server.node.workers[1].note_turn(other_turn);
            let leaves = server.leaves_eviction_to_others(now);
            assert_eq!(server.node.must_make_room(), !leaves);
            leaves
        };
        assert!(leaves(100_000, Some(now)));
        assert!(!leaves(0, Some(now)), "it has not done its share");
        assert!(!leaves(100_000, None), "nobody else would evict");
    }

    #[test]
    fn the_headroom_is_a_small_share_of_the_room_for_data() {
        let limits = [1 << 20, (5 << 20) + 320_000, 1 << 30];
        assert_eq!(limits.map(|limit| headroom(limit, 5 << 20)), [0, 156, 32 << 10]);
    }

    #[test]
    fn every_policy_but_one_evicts() {
        assert_eq!(eviction_of(EvictionPolicy::NoEviction, 5), None);
        assert_eq!(NAMED.len(), EvictionPolicy::NAMES.len() - 1);
        assert!(patience(10) == Duration::from_micros(500) && patience(100) == Duration::MAX);
    }
}
