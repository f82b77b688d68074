//! The thread `regions`: it keeps one dialer for each other region and regions.conf up to date, advances the marks, collects
//! tombstones, and has all slots compared once an hour.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::rng::Rng;
use larder_regions::link::{BEAT, Beat};
use larder_regions::{Slots, Stamp};
use larder_store::DbIndex;

use super::evictions::{self, TombstoneLimit};
use super::host::{Peer, RegionHost};
use super::primary::{self, Primary};
use super::{claim, dialer, file, time};
use crate::durability::region_state;
use crate::system::clock::{Instant, now};
use crate::system::log::warning;
use crate::system::threads;

const TICK: Duration = Duration::from_millis(50);
/// The share of a tick that collecting may take.
const COLLECTING: Duration = Duration::from_millis(25);
/// The least time between the starts of two passes over the shadow database.
const PASS: Duration = Duration::from_secs(1);
/// So many slots are compared again at a time, which covers all of them in an hour.
const AUDIT_SLOTS: u16 = 256;
const AUDIT: Duration = Duration::from_secs(56);
/// Tombstones pile up once the marks are this much older than usual.
const STALLED_MS: i64 = 3000;

struct Timekeeper<'s> {
    server: &'s Arc<dyn RegionHost>,
    beaten: Instant,
    /// The next slot of the present pass of collecting, and when that pass began.
    pass: (Option<u16>, Instant),
    /// The first slot of the next audit, and when the last one began.
    audit: (u16, Instant),
}

/// Runs until the server shuts down.
pub fn run(server: &Arc<dyn RegionHost>) {
    let begun = Instant::now();
    let (pass, audit) = ((None, begun), (0, begun));
    let mut keeper = Timekeeper { server, beaten: begun, pass, audit };
    let mut tombstone_limit = TombstoneLimit::new();
    while !server.node().is_stopping() {
        primary::refresh(&**server);
        time::watch(&**server);
        claim::review(&**server);
        keeper.keep_dialers();
        if keeper.beaten.elapsed() >= BEAT {
            keeper.beaten = Instant::now();
            keeper.beat();
            file::save(&**server);
            // Replicas forget by the same marks, so this needs no record in the journal.
            let (regions, marks) = (&server.engine().regions, server.engine().regions.marks());
            regions.invalidations.write().forget(&marks);
        }
        evictions::collect_reads(&**server);
        if server.engine().regions.is_on() {
            keeper.watch_memory();
            keeper.collect();
            tombstone_limit.tick(&**server);
            keeper.audit();
        }
        std::thread::sleep(if server.engine().regions.is_on() { TICK } else { BEAT });
    }
}

impl Timekeeper<'_> {
    fn keep_dialers(&self) {
        let (server, settings) = (self.server, &*self.server.engine().regions.settings);
        server.links().peers.lock().retain(|peer| {
            let stays = settings.peers().any(|member| *member == peer.member);
            peer.is_dropped.store(!stays, Ordering::Release);
            stays
        });
        for member in settings.peers().filter(|it| server.links().peer(&it.name).is_none()) {
            let peer = Arc::new(Peer::new(member.clone(), file::seen(&**server, &member.name)));
            let (theirs, own) = (Arc::clone(server), Arc::clone(&peer));
            match threads::spawn("region-dial", move || dialer::run(&theirs, &own)) {
                Ok(_) => server.links().peers.lock().push(peer),
                Err(error) => warning(&format!("No thread to dial '{}': {error}", member.name)),
            }
        }
    }

    fn beat(&self) {
        let (server, links) = (&**self.server, self.server.links());
        if links.ledger.lock().owned().is_empty() {
            return;
        }
        // In the exclusive section no command is between taking a stamp and journaling its delta.
        server.node().exclusively_unless(&server.node().stopping, |_| {
            primary::refresh(server);
            let is_paused = primary::is_paused(server);
            let (regions, ledger) = (&server.engine().regions, links.ledger.lock());
            let Some(own) = regions.settings.own() else { return };
            if is_paused || ledger.owned().is_empty() {
                return;
            }
            let margin_ms = server.node().config().region_tombstone_margin * 1000;
            let (now, old) = (regions.steady(now()), regions.marks());
            if regions.time.is_confirmed() {
                let have = old.runs().map(|(_, mark)| mark.have).max();
                regions.clock.rewind(now, have.unwrap_or_default());
            }
            let clock = regions.clock.next(now, own.id, Stamp::NONE);
            let marks = ledger.advance(&old, clock, margin_ms, now);
            let have = marks.map(|mark| mark.have);
            if marks != old {
                let update = regions.update_of(ledger.owned().clone(), marks);
                region_state::change_marks(server.node(), &update);
            }
            let (offset, generation) = (server.engine().journal.end().0, ledger.generation());
            *links.beat.lock() = Arc::new(Beat { clock, offset, have, generation });
        });
        server.engine().journal.ring();
    }

    /// Refuses new tombstones while they can neither be collected nor be given room.
    fn watch_memory(&self) {
        let server = self.server;
        let is_full =
            server.node().is_out_of_memory() && server.engine().journal.records_effects() && {
                let (mut state, mut rng) =
                    (server.node().applier_state.lock(), Rng::new(now().0.unsigned_abs()));
                !server.make_room(now(), &mut rng, &mut state.stats, &mut Vec::new())
            };
        let is_stalled = || {
            let owned = server.links().ledger.lock().owned().clone();
            let usual_ms = i64::from(server.node().config().region_tombstone_margin) * 1000;
            let mut marks = server.engine().regions.marks().values_in(&owned);
            marks.any(|mark| now().since(mark.settled.time()) > usual_ms + STALLED_MS)
        };
        server
            .engine()
            .regions
            .refuses_tombstones
            .store(is_full && is_stalled(), Ordering::Relaxed);
    }

    fn collect(&mut self) {
        let (server, begun) = (&**self.server, Instant::now());
        let has_tombstones = server.engine().keyspace.volatile_len(DbIndex::SHADOW) > 0;
        if self.pass.0.is_none() && self.pass.1.elapsed() >= PASS && has_tombstones {
            self.pass = (Some(0), begun);
        }
        if self.pass.0.is_none() || primary::is_paused(server) {
            return;
        }
        let (mut data, owned) =
            (Primary::new(server), server.links().ledger.lock().owned().clone());
        while let Some(from) = self.pass.0.filter(|_| begun.elapsed() < COLLECTING) {
            let slot = server.engine().keyspace.occupied_from(DbIndex::SHADOW, from);
            self.pass.0 = slot.filter(|_| !owned.is_empty()).map(|slot| slot + 1);
            // The next pass meets whatever this one could not collect.
            let _ = slot.filter(|slot| owned.get(*slot)).map(|slot| data.collect(slot));
        }
        server.engine().journal.wake();
        server.node().wake_all();
    }

    fn audit(&mut self) {
        let (first, last_time) = self.audit;
        if last_time.elapsed() >= AUDIT {
            let slots = Slots::of_ranges([first..=first + (AUDIT_SLOTS - 1)]);
            self.server.links().ledger.lock().recheck(&slots, None);
            self.audit = ((first + AUDIT_SLOTS) % 16_384, Instant::now());
        }
    }
}
