//! Reading cold values: the reader threads, the store's [`Source`], and what follows from a read that fails.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use larder_base::hash::KeyHasher;
use larder_store::cold::{Footprint, Presence, Source};
use larder_store::{DbIndex, Keyspace, Unreadable};
use larder_tier::{Address, Claim, Location, Read, ReadError, Waiter};

use super::{PATIENCE_MICROS, Runtime, Tier, micros, wake};
use crate::node::disk_wait;
use crate::node::slot_wait::PATIENCE;
use crate::system::log::warning;

/// Damaged values that wait for the deletion of their keys. Any further one is found again later.
const DAMAGE_MAX: usize = 4096;
/// The most that one read of neighbouring entries takes.
const RUN_BYTES_MAX: u32 = 512 << 10;
/// Threads among which a snapshot divides its reads.
const SNAPSHOT_READERS: usize = 4;

thread_local! {
    /// The keys that [`Deferral`] collects, while there is one.
    static DEFERRED: RefCell<Option<Vec<Box<[u8]>>>> = const { RefCell::new(None) };
}

/// A value that is damaged for good.
pub struct Damage {
    /// Its key.
    pub key: Box<[u8]>,
    /// Its entry.
    pub location: Location,
}

/// Tells an unreadable sector from a disk that fails as a whole. An entry counts as damaged if it has failed three times
/// over ten seconds, while other reads have succeeded in between.
#[derive(Default)]
pub(super) struct BadSectors {
    /// By entry: its first failure, the number of successes at its last one, and how many counted.
    failures: HashMap<(u64, u32), (u64, u64, u32)>,
    successes: u64,
}

impl BadSectors {
    fn is_lasting(&mut self, id: (u64, u32), now: u64) -> bool {
        if self.failures.len() >= DAMAGE_MAX {
            self.failures.clear();
        }
        let (first, successes, count) = self.failures.entry(id).or_insert((now, self.successes, 1));
        *count += u32::from(std::mem::replace(successes, self.successes) != self.successes);
        *count >= 3 && now.saturating_sub(*first) >= 2 * PATIENCE_MICROS
    }

    fn note_success(&mut self, id: (u64, u32)) {
        self.successes += 1;
        if !self.failures.is_empty() {
            self.failures.remove(&id);
        }
    }
}

/// While this lives, its thread does not wait for a value that was not fetched. The value counts as unreadable instead.
pub struct Deferral(());

impl Deferral {
    /// Begins to collect the keys of such values.
    pub fn begin() -> Deferral {
        DEFERRED.set(Some(Vec::new()));
        Deferral(())
    }

    /// The keys that were collected.
    pub fn finish(self) -> Vec<Box<[u8]>> {
        DEFERRED.take().unwrap_or_default()
    }

    /// Collects a key, if the thread has a deferral.
    fn takes(key: &[u8]) -> bool {
        DEFERRED.with_borrow_mut(|keys| keys.as_mut().map(|keys| keys.push(key.into())).is_some())
    }
}

impl Drop for Deferral {
    fn drop(&mut self) {
        DEFERRED.set(None);
    }
}

/// What a client is told of a failed read.
pub fn unreadable(error: &ReadError) -> Unreadable {
    match error {
        ReadError::Disk(_) => Unreadable::Disk,
        ReadError::Damaged => Unreadable::Damaged,
    }
}

impl Tier {
    /// Pins keys and reads their cold values in parallel, for a thread that may wait. The keys need no disk for as long as
    /// the result lives. The caller holds no slot.
    ///
    /// # Errors
    /// If a value is not available.
    pub fn fetch_and_wait<'k>(
        &self,
        keyspace: &Keyspace,
        keys: impl IntoIterator<Item = (DbIndex, &'k [u8])>,
    ) -> Result<Option<Claim>, Unreadable> {
        let Some(tier) = self.get() else { return Ok(None) };
        let mut claim = Claim::new(&tier.reads);
        let reads = tier.claim_all(&mut claim, keyspace, keys);
        tier.wait_for(&reads);
        claim.failure().map(unreadable).map_or(Ok(Some(claim)), Err)
    }
}

impl Runtime {
    /// Pins keys and starts the reads of their cold values. Returns those that are unfinished.
    pub fn claim_all<'k>(
        &self,
        claim: &mut Claim,
        keyspace: &Keyspace,
        keys: impl IntoIterator<Item = (DbIndex, &'k [u8])>,
    ) -> Vec<Arc<Read>> {
        let start = |(db, key): (DbIndex, &[u8])| {
            let at = keyspace.locate(key);
            claim.pin(at.hash);
            // The value of a busy slot is read when it is used.
            match keyspace.presence(db, at, key, PATIENCE, |it| self.storage.locate(it)) {
                Presence::Disk(location) => Some(claim.read(location, key, micros())),
                Presence::Memory | Presence::Busy => None,
            }
        };
        keys.into_iter().filter_map(start).filter(|read| read.result().is_none()).collect()
    }

    /// Waits until these reads have finished or timed out.
    pub fn wait_for(&self, reads: &[Arc<Read>]) {
        if reads.is_empty() {
            return;
        }
        debug_assert!(disk_wait::is_allowed(), "a worker waits for the storage tier");
        let (sender, receiver) = channel::<()>();
        let waiter: Waiter = Arc::new(sender);
        reads.iter().for_each(|read| read.add_waiter(&waiter));
        drop(waiter);
        while receiver.recv_timeout(Duration::from_millis(100)) == Err(RecvTimeoutError::Timeout) {
            self.fail_overdue_reads();
        }
    }

    /// Ends the waits for a disk that does not answer.
    pub fn fail_overdue_reads(&self) {
        let failed = self.reads.fail_overdue(micros(), PATIENCE_MICROS);
        if failed > 0 {
            self.note_read_errors(failed, "the disk does not answer");
        }
    }

    /// The loop of a reader thread.
    pub(super) fn serve_reads(&self) {
        loop {
            let read = self.reads.next(micros);
            let result = self.check(&read.location, &read.key, read.location.read(&read.key));
            let now = micros();
            let took = now.saturating_sub(read.asked);
            self.counts.read_micros.fetch_add(took, Relaxed);
            self.counts.read_latency.lock().record(took);
            read.finish(result, now);
        }
    }

    /// Counts the result of a read, and has the key of a damaged value deleted.
    pub(super) fn check(
        &self,
        location: &Location,
        key: &[u8],
        result: Result<Vec<u8>, ReadError>,
    ) -> Result<Vec<u8>, ReadError> {
        match &result {
            Ok(_) => {
                self.bad_sectors.lock().note_success(location.id());
                self.read_failed_at.store(0, Relaxed);
                return result;
            }
            Err(ReadError::Disk(reason)) => {
                self.note_read_errors(1, reason);
                if !self.bad_sectors.lock().is_lasting(location.id(), micros()) {
                    return result;
                }
            }
            Err(ReadError::Damaged) => {}
        }
        let mut damage = self.damage.lock();
        if damage.len() < DAMAGE_MAX && damage.iter().all(|it| it.location.id() != location.id()) {
            damage.push(Damage { key: key.into(), location: location.clone() });
        }
        wake(&self.compactor);
        Err(ReadError::Damaged)
    }

    fn note_read_errors(&self, count: usize, reason: &str) {
        self.counts.read_errors.fetch_add(count as u64, Relaxed);
        if !self.fails_reads() {
            warning(&format!("The storage tier cannot read values: {reason}"));
        }
        self.read_failed_at.store(micros(), Relaxed);
    }

    fn read_run(&self, run: &[(Location, &[u8])]) -> Vec<Result<Vec<u8>, Unreadable>> {
        let results = Location::read_run(run).into_iter().zip(run);
        let checked = results.map(|(result, (location, key))| self.check(location, key, result));
        checked.map(|result| result.map_err(|error| unreadable(&error))).collect()
    }
}

impl Source for Runtime {
    fn retain(&self, address: Address, footprint: Footprint) {
        self.storage.retain(address);
        self.stubs.add(footprint);
    }

    fn release(&self, address: Address, footprint: Footprint) {
        self.storage.release(address);
        self.stubs.remove(footprint);
    }

    fn count_as_copy(&self, address: Address, footprint: Footprint, is_copy: bool) {
        self.storage.count_as_copy(address, is_copy);
        if is_copy { self.stubs.remove(footprint) } else { self.stubs.add(footprint) }
    }

    fn read(
        &self,
        key: &[u8],
        address: Address,
        take: &mut dyn FnMut(&Arc<Vec<u8>>),
    ) -> Result<(), Unreadable> {
        let location = self.storage.locate(address);
        let fetched = self.reads.find(&location);
        if fetched.is_none() && Deferral::takes(key) {
            return Err(Unreadable::Disk);
        }
        let read = fetched.unwrap_or_else(|| {
            self.counts.blocking_reads.fetch_add(1, Relaxed);
            let read = self.reads.start(location, key, micros());
            self.wait_for(std::slice::from_ref(&read));
            read
        });
        let Some(result) = read.result() else { unreachable!("the read was waited for") };
        result.as_ref().map(take).map_err(unreadable)
    }

    fn read_sorted(&self, entries: &[(&[u8], Address)]) -> Vec<Result<Vec<u8>, Unreadable>> {
        let located: Vec<_> =
            entries.iter().map(|(key, at)| (self.storage.locate(*at), *key)).collect();
        let window = |location: &Location| location.address.offset / RUN_BYTES_MAX;
        let runs: Vec<_> =
            located.chunk_by(|(a, _), (b, _)| a.is_near(b) && window(a) == window(b)).collect();
        let read = |runs: &[&[(Location, &[u8])]]| -> Vec<_> {
            runs.iter().flat_map(|run| self.read_run(run)).collect()
        };
        if runs.len() < SNAPSHOT_READERS {
            return read(&runs);
        }
        std::thread::scope(|scope| {
            let start = |share| {
                let thread = std::thread::Builder::new().name("read-snapshot".to_owned());
                (share, thread.spawn_scoped(scope, move || read(share)))
            };
            let shares: Vec<_> =
                runs.chunks(runs.len().div_ceil(SNAPSHOT_READERS)).map(start).collect();
            let results = shares.into_iter().flat_map(|(share, thread)| {
                thread.ok().and_then(|thread| thread.join().ok()).unwrap_or_else(|| read(share))
            });
            results.collect()
        })
    }

    fn hasher(&self) -> KeyHasher {
        self.hasher
    }

    fn has_room(&self) -> bool {
        !self.spills_all.load(Relaxed) && !self.is_pressed.load(Relaxed)
    }

    fn count_use(&self, hits: u64, returned: u64) {
        self.counts.disk_hits.fetch_add(hits, Relaxed);
        self.counts.returned.fetch_add(returned, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sector_that_fails_alone_and_for_long_is_damaged() {
        let (mut sectors, long) = (BadSectors::default(), 2 * PATIENCE_MICROS);
        assert!((0..9).all(|at| !sectors.is_lasting((1, 0), at * long)), "the whole disk fails");
        sectors.note_success((1, 0));
        for (now, is_lasting) in [(0, false), (1, false), (2, false), (long, true)] {
            sectors.note_success((2, 0));
            assert_eq!(sectors.is_lasting((1, 0), now), is_lasting);
        }
    }
}
