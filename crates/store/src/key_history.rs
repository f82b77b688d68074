//! The history of keys that are gone: why each was removed, and why reads miss. It knows keys only by their keyed hashes, apart from
//! the sample of names (`named`) that the status page asks for.
//!
//! The records are divided into shards by hash. A view writes to a shard while it holds the key's slot, so the records of one key are
//! in their true order. Each shard has `rings` of removals, and the tables of `misses` that give a miss its cause. A flush or a
//! large invalidation is one record for all its keys (`periods`), and a filter tells which keys it may
//! have had (`invalidated`). A shard's lock is a leaf, and may be taken under that of the periods.

mod authors;
mod invalidated;
mod misses;
mod named;
mod periods;
mod rings;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use larder_base::time::Millis;
use larder_base::{Slot, SlotSet};
use parking_lot::Mutex;

use self::authors::Authors;
pub use self::authors::{Author, Client};
use self::invalidated::Invalidated;
pub use self::misses::{Cause, MissCounts};
use self::misses::{Minute, Misses};
pub use self::named::{NamedMiss, NamedMisses};
use self::periods::{Mass, Periods};
use self::rings::{Entry, Kind, Rings, Stamp};
use crate::db_index::DbIndex;
use crate::lock::Brief;
use crate::per_thread::Padded;

/// An invalidation that deletes fewer keys of a node is everyday work, and each of its keys is recorded.
pub const MASS_KEYS_MIN: u64 = 100;

const SHARDS: usize = 32;
/// The history takes this part of `maxmemory`.
const MAXMEMORY_PART: usize = 500;
const BYTES_MIN: usize = 1 << 20;
/// How it divides that memory. The mass removals have the rest.
const RINGS_PERCENT: usize = 71;
const INVALIDATED_PERCENT: usize = 6;
const MISSES_PERCENT: usize = 17;
const AUTHORS_PERCENT: usize = 5;
const REVIEW_MS: i64 = 10_000;
/// The time that [`KeyHistory::recent_misses`] covers.
const RECENT_MS: i64 = 300_000;

/// Why a key was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// Its TTL ended.
    Expired,
    /// The TTL of its last field ended.
    FieldsExpired,
    /// Memory was full.
    Evicted,
    /// Its value on disk had a wrong checksum.
    Damaged,
    /// A command deleted it.
    Deleted,
    /// A command removed its last element.
    Emptied,
    /// It got another name or another database.
    Renamed,
    /// MIGRATE sent it to another server.
    Migrated,
    /// It had an invalidated tag, or matched an invalidated pattern.
    Invalidated,
    /// Another region removed or invalidated it, or this server joined a group of regions.
    Region,
    /// Its database was emptied.
    Flushed,
    /// Its database was exchanged with another.
    Swapped,
}

impl Reason {
    /// All reasons, each at the position of its number.
    pub const ALL: [Reason; 12] = [
        Reason::Expired,
        Reason::FieldsExpired,
        Reason::Evicted,
        Reason::Damaged,
        Reason::Deleted,
        Reason::Emptied,
        Reason::Renamed,
        Reason::Migrated,
        Reason::Invalidated,
        Reason::Region,
        Reason::Flushed,
        Reason::Swapped,
    ];

    /// Its name in replies.
    pub fn name(self) -> &'static str {
        match self {
            Reason::Expired => "expired",
            Reason::FieldsExpired => "fields-expired",
            Reason::Evicted => "evicted",
            Reason::Damaged => "damaged",
            Reason::Deleted => "deleted",
            Reason::Emptied => "emptied",
            Reason::Renamed => "renamed",
            Reason::Migrated => "migrated",
            Reason::Invalidated => "invalidated",
            Reason::Region => "region",
            Reason::Flushed => "flushed",
            Reason::Swapped => "swapped",
        }
    }

    /// The cause of the misses that follow such a removal.
    #[inline]
    fn cause(self) -> Cause {
        match self {
            Reason::Expired | Reason::FieldsExpired => Cause::Expired,
            Reason::Evicted => Cause::Evicted,
            Reason::Damaged => Cause::Unknown,
            _ => Cause::Deleted,
        }
    }
}

/// What the caller of a view knows about the removals of its commands.
#[derive(Clone, Copy, Debug, Default)]
pub struct Signature {
    /// The client.
    pub author: Author,
    /// A script has called the commands.
    pub is_in_script: bool,
    /// Replaces the reason and the command, if the server ran that command as a step of something else.
    pub reason: Option<Reason>,
    /// A [mass removal](KeyHistory::record_mass) stands for these keys, so they get no records of their own.
    pub is_part_of_mass: bool,
}

impl Signature {
    /// The signature of a client's own commands.
    pub fn of(author: Author) -> Signature {
        Signature { author, ..Signature::default() }
    }

    /// The same signature with another reason.
    #[must_use]
    pub fn because(self, reason: Reason) -> Signature {
        Signature { reason: Some(reason), ..self }
    }
}

/// One removal, as a question gets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removal {
    /// When it happened.
    pub time: Millis,
    /// Why it happened.
    pub reason: Reason,
    /// The number of the command that the client sent.
    pub command: Option<usize>,
    /// A script has called that command.
    pub is_in_script: bool,
    /// The client, unless there was none or it is forgotten.
    pub client: Option<Client>,
    /// The port of the client's connection, or 0.
    pub port: u16,
}

/// What a server knows about one key.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The newest removal of the key that is still recorded.
    pub removal: Option<Removal>,
    /// The records are complete from that removal on.
    pub is_last: bool,
    /// Flushes since then, and large invalidations whose filter has the key, the newest first. It may not have been among their keys.
    pub mass_removals: Vec<Removal>,
    /// When this server began to record the key's slot.
    pub since: Millis,
    /// The records are complete from this time on.
    pub reach: Millis,
}

#[derive(Default)]
struct Shard {
    /// The newest stamp. Each thread reads the clock once for many commands, so times alone do not order the records.
    clock: Stamp,
    rings: Rings,
    misses: Misses,
    invalidated: Invalidated,
    /// Its part of [`KeyHistory::bytes`].
    bytes: usize,
}

impl Shard {
    #[cold]
    fn count_memory(&mut self, total: &AtomicUsize) {
        let bytes = self.rings.memory() + self.misses.memory() + self.invalidated.memory();
        if bytes != self.bytes {
            total.fetch_add(bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes)), Relaxed);
        }
    }
}

/// The counts of misses at earlier reviews, the oldest first.
#[derive(Default)]
struct Reviews {
    counts: VecDeque<(Millis, MissCounts)>,
    number: usize,
}

/// The history of one keyspace. It is off, and takes no memory to speak of, until it is configured.
pub struct KeyHistory {
    is_on: AtomicBool,
    shards: Box<[Padded<Brief<Shard>>; SHARDS]>,
    /// The memory of the shards.
    bytes: AtomicUsize,
    authors: Authors,
    periods: Mutex<Periods>,
    reviews: Mutex<Reviews>,
    /// Some recent misses with the names of their keys.
    pub named: NamedMisses,
}

impl Default for KeyHistory {
    fn default() -> KeyHistory {
        KeyHistory {
            is_on: AtomicBool::new(false),
            shards: Box::new(std::array::from_fn(|_| Padded::default())),
            bytes: AtomicUsize::new(0),
            authors: Authors::default(),
            periods: Mutex::default(),
            reviews: Mutex::default(),
            named: NamedMisses::default(),
        }
    }
}

/// Makes the hashes of one name differ between databases.
#[inline]
fn in_database(db: DbIndex, hash: u64) -> u64 {
    hash ^ u64::from(db.0).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl KeyHistory {
    /// Whether removals and misses are recorded.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Switches the history on for a cache of `maxmemory` bytes, or off with `None`. `has_keys` is as for [`begin`](Self::begin).
    pub fn configure(&self, maxmemory: Option<usize>, now: Millis, has_keys: bool) {
        let was_on = self.is_on.swap(maxmemory.is_some(), Relaxed);
        let budget = maxmemory.map_or(0, |bytes| (bytes / MAXMEMORY_PART).max(BYTES_MIN));
        let part = |percent: usize| budget / 100 * percent;
        self.authors.limit(part(AUTHORS_PERCENT));
        self.each_shard(|shard| {
            shard.rings.limit(part(RINGS_PERCENT) / SHARDS);
            shard.invalidated.limit(part(INVALIDATED_PERCENT) / SHARDS, shard.clock);
            shard.misses.limit(part(MISSES_PERCENT) / SHARDS);
        });
        if was_on != self.is_on() {
            self.periods.lock().forget_mass_removals();
            self.begin(now, has_keys);
        }
    }

    /// The bytes that it takes.
    pub fn memory(&self) -> usize {
        self.bytes.load(Relaxed) + self.authors.memory()
    }

    #[inline]
    fn shard(&self, hash: u64) -> &Brief<Shard> {
        let [low, ..] = hash.to_le_bytes();
        let shard = self.shards.get(usize::from(low) % SHARDS);
        shard.unwrap_or_else(|| unreachable!("the remainder is below SHARDS"))
    }

    fn each_shard(&self, mut change: impl FnMut(&mut Shard)) {
        for shard in self.shards.iter() {
            let mut shard = shard.lock();
            change(&mut shard);
            shard.count_memory(&self.bytes);
        }
    }

    /// A stamp after all present records, and before all later ones.
    fn stamp_for_all(&self, now: Millis) -> Stamp {
        let newest = self.shards.iter().map(|shard| shard.lock().clock).max();
        let stamp = newest.unwrap_or_default().next(now);
        self.each_shard(|shard| shard.clock = shard.clock.max(stamp));
        stamp
    }

    /// Keys may have been removed without a record until now, as before a start or on a replica. A server that begins without keys
    /// has seen all that it will ever hold.
    pub fn begin(&self, now: Millis, has_keys: bool) {
        self.periods.lock().begin(self.stamp_for_all(now));
        self.each_shard(|shard| shard.misses.begin(shard.clock, has_keys));
    }

    /// Says which routing slots this node serves as their only primary. The records of a further slot are complete only from now on.
    pub fn serve(&self, slots: SlotSet, now: Millis, has_keys: bool) {
        if self.periods.lock().serve(slots, || self.stamp_for_all(now)) {
            self.each_shard(|shard| shard.misses.begin(shard.clock, has_keys));
        }
    }

    /// The short form of a client, for its signatures.
    pub fn author(&self, client: Client, port: u16, now: Millis) -> Author {
        self.authors.find_or_add(client, port, now)
    }

    /// Whether an author that the caller has kept still stands for its client.
    #[inline]
    pub fn knows(&self, author: Author) -> bool {
        self.authors.knows(author)
    }

    /// Records a removal that no command has caused. Kept keys have their own ring, which evictions cannot fill.
    #[inline(always)]
    pub(crate) fn record(
        &self,
        db: DbIndex,
        hash: u64,
        reason: Reason,
        is_kept: bool,
        now: Millis,
    ) {
        let hash = in_database(db, hash);
        let kind = if is_kept { Kind::Kept } else { Kind::Other };
        self.write(db, hash, reason, now, |shard| {
            shard.rings.push(kind, Entry::new(shard.clock, reason, hash))
        });
    }

    /// Records the removal of a key by the command with this number.
    pub(crate) fn record_signed(
        &self,
        (db, hash): (DbIndex, u64),
        (reason, command): (Reason, usize),
        signature: Signature,
        now: Millis,
    ) {
        let hash = in_database(db, hash);
        let command = signature.reason.is_none().then_some(command);
        let reason = signature.reason.unwrap_or(reason);
        let author = Some(signature.author).filter(|it| self.knows(*it)).unwrap_or_default();
        self.write(db, hash, reason, now, |shard| {
            if signature.is_part_of_mass {
                return shard.invalidated.add(hash, signature.author, shard.clock);
            }
            let entry = Entry::new(shard.clock, reason, hash);
            shard.rings.push(Kind::Command, entry.by(author, command, signature.is_in_script))
        });
    }

    /// `push` returns whether the memory of the shard may have changed.
    #[inline(always)]
    fn write(
        &self,
        db: DbIndex,
        hash: u64,
        reason: Reason,
        now: Millis,
        push: impl FnOnce(&mut Shard) -> bool,
    ) {
        let shard = &mut *self.shard(hash).lock();
        shard.clock = shard.clock.next(now);
        if push(shard) | shard.misses.note_removal(db, hash, reason.cause()) {
            shard.count_memory(&self.bytes);
        }
    }

    /// Records that many keys of a database are being removed. A long removal calls this at each of its steps.
    pub fn record_mass(&self, db: DbIndex, reason: Reason, author: Author, now: Millis) {
        if !self.is_on() {
            return;
        }
        let mut periods = self.periods.lock();
        let stamp = self.stamp_for_all(now);
        periods.add(Mass { db, reason, author, began: stamp, stamp });
        // An invalidation still reports each of its keys to the tables of misses.
        if reason != Reason::Invalidated {
            self.each_shard(|shard| shard.misses.forget(db, shard.clock));
        }
    }

    /// Counts a miss. `cause` is for a caller that knows it.
    #[inline(never)]
    pub(crate) fn count_miss(&self, db: DbIndex, hash: u64, key: &[u8], cause: Option<Cause>) {
        let hash = in_database(db, hash);
        let mut guard = self.shard(hash).lock();
        let shard = &mut *guard;
        if shard.misses.prepare() {
            shard.count_memory(&self.bytes);
        }
        let counted = shard.misses.count(db, hash, cause, &shard.rings);
        if self.named.is_wanted()
            && let Some((cause, weight)) = counted
        {
            let ticket = shard.misses.ticket(hash);
            drop(guard);
            self.named.offer(db, key, (cause, weight), ticket);
        }
    }

    /// What is known about the key with this hash and this routing slot. It searches one shard.
    pub fn ask(&self, db: DbIndex, hash: u64, slot: Slot) -> Answer {
        let hash = in_database(db, hash);
        let (found, forgotten) = {
            let shard = self.shard(hash).lock();
            (shard.rings.find(hash, usize::MAX), shard.rings.forgotten())
        };
        let periods = self.periods.lock();
        let since = periods.since(slot);
        let mut reach = since.max(forgotten).max(periods.forgotten());
        let stamp = found.map_or(Stamp::default(), |(_, entry)| entry.stamp());
        let removal = found.map(|(kind, entry)| {
            let (author, port) = if kind == Kind::Command { entry.author() } else { (0, 0) };
            Removal {
                time: stamp.time(),
                reason: entry.reason(),
                command: entry.command(),
                is_in_script: entry.is_in_script(),
                client: self.authors.by_id(author, stamp.time()),
                port,
            }
        });
        let describe = |mass: &Mass| Removal {
            time: mass.stamp.time(),
            reason: mass.reason,
            command: None,
            is_in_script: false,
            client: self.authors.client(mass.author),
            port: mass.author.port(),
        };
        let mut mass_removals = Vec::new();
        for mass in periods.mass_removals(db, slot, stamp) {
            let filter = &self.shard(hash).lock().invalidated;
            if mass.reason != Reason::Invalidated || filter.may_have(hash, mass.author) {
                mass_removals.push(mass);
            } else if mass.began <= filter.forgotten() {
                // The filter has lost keys of this invalidation, which is a gap in the records and no cause.
                reach = reach.max(filter.forgotten());
            }
        }
        Answer {
            removal,
            is_last: stamp > reach,
            mass_removals: mass_removals.into_iter().map(describe).collect(),
            since: since.time(),
            reach: reach.time(),
        }
    }

    /// The misses since the start, or since [`reset_counts`](Self::reset_counts).
    pub fn misses(&self) -> MissCounts {
        let mut sum = MissCounts::default();
        self.shards.iter().for_each(|shard| sum.add(shard.lock().misses.counts()));
        sum
    }

    /// The misses of about the last five minutes, given the result of [`misses`](Self::misses).
    pub fn recent_misses(&self, all: &MissCounts) -> MissCounts {
        self.reviews.lock().counts.front().map_or(*all, |(_, earlier)| all.since(earlier))
    }

    /// CONFIG RESETSTAT.
    pub fn reset_counts(&self) {
        let mut reviews = self.reviews.lock();
        reviews.counts.clear();
        self.each_shard(|shard| shard.misses.reset_counts());
    }

    /// Ages the tables of misses. Call it about once a second.
    pub fn review(&self, now: Millis) {
        let mut reviews = self.reviews.lock();
        let is_recent = |(at, _): &(Millis, MissCounts)| (0..REVIEW_MS).contains(&now.since(*at));
        if !self.is_on() || reviews.counts.back().is_some_and(is_recent) {
            return;
        }
        // The misses before the first review are recent too.
        let counts = if reviews.counts.is_empty() { MissCounts::default() } else { self.misses() };
        reviews.counts.retain(|(at, _)| (0..=RECENT_MS).contains(&now.since(*at)));
        reviews.counts.push_back((now, counts));
        reviews.number += 1;
        self.each_shard(|shard| shard.misses.age(Minute::of(now)));
        // One shard at a time, because this reads all of its sample.
        if let Some(shard) = self.shards.get(reviews.number % SHARDS) {
            shard.lock().misses.widen_sample();
        }
        self.named.review(now);
    }
}
