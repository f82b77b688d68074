//! Client-side caching: who caches which keys, and who is told when they change. It knows no command.
//!
//! The keys are sharded by their hash. A shard reserves its part of the limits a little ahead, so that a read seldom writes a
//! counter that all workers share.

mod broadcasting;
mod by_prefix;

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use larder_store::sharded::{ReadMostly, SHARDS, Sharded};
use parking_lot::Mutex;

use self::by_prefix::ByPrefix;
use crate::Engine;
use crate::pubsub::{Address, Broadcast, Message};

/// How a connection wants to be told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Of every key that it read.
    Read,
    /// Of keys read by commands after CLIENT CACHING yes.
    OptIn,
    /// Of keys read, but not by commands after CLIENT CACHING no.
    OptOut,
    /// Of every key with one of its prefixes.
    Broadcast,
}

/// The beginnings of keys that one connection is told of, and what they hold of memory: it may name many, and is
/// charged for them whenever its memory is looked at.
#[derive(Default)]
pub struct Prefixes {
    list: Vec<Vec<u8>>,
    memory: usize,
}

impl Prefixes {
    /// These, which are in order and do not overlap, but for the empty one.
    pub fn new(list: Vec<Vec<u8>>) -> Prefixes {
        let texts: usize = list.iter().map(Vec::capacity).sum();
        let in_index = texts + list.len() * by_prefix::ENTRY_BYTES;
        Prefixes { memory: texts + list.capacity() * size_of::<Vec<u8>>() + in_index, list }
    }

    /// One by one.
    pub fn all(&self) -> &[Vec<u8>] {
        &self.list
    }

    /// Bytes that they hold.
    pub fn memory(&self) -> usize {
        self.memory
    }
}

/// One connection as the keys that it cached name it, from when it begins to track until it ends that. It may begin
/// anew with other wishes in between: what it has read before still goes out of date.
pub struct Reader {
    way: Mutex<Way>,
    ended: AtomicBool,
}

/// How news reach a connection.
#[derive(Clone, Copy)]
pub struct Way {
    /// The connection that is told.
    pub to: Address,
    /// That is the tracking connection itself, which passes the news on to another node.
    pub is_relayed: bool,
    /// The number of the connection whose changes are no news.
    pub but_by: Option<u64>,
}

impl Reader {
    /// That of a connection which tracks from now on, or does so already and wants to be told otherwise.
    pub fn of(old: Option<&Tracker>, way: Way) -> Arc<Reader> {
        let Some(old) = old else {
            return Arc::new(Reader { way: Mutex::new(way), ended: AtomicBool::new(false) });
        };
        *old.reader.way.lock() = way;
        Arc::clone(&old.reader)
    }

    /// Whether what this connection changes is no news for it.
    fn ignores(&self, by: u64) -> bool {
        self.way.lock().but_by == Some(by)
    }

    fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Tells it of what this connection (0 = none) changed, unless it is over or does not want to know.
    fn tell(&self, engine: &Engine, by: u64, news: &mut Broadcast) {
        // The lock is held while sending, so that the message cannot go to an address that the connection has left.
        let way = self.way.lock();
        if !self.has_ended() && way.but_by != Some(by) {
            match way.is_relayed {
                true => news.relayed().send(engine, way.to),
                false => news.send(engine, way.to),
            }
        }
    }
}

/// One connection that tracks, and what it wishes.
pub struct Tracker {
    /// What the keys that it cached name.
    pub reader: Arc<Reader>,
    /// The connection.
    pub owner: Mutex<Address>,
    /// Its number.
    pub id: u64,
    /// The number of the connection that is told in its place.
    pub redirect: Option<u64>,
    /// See there.
    pub mode: Mode,
    /// It is not told of its own changes.
    pub noloop: bool,
    /// The connection reads only from primaries, and has links on which they report their changes.
    pub hears_primaries: AtomicBool,
    /// Broadcast prefixes, the empty one for every key.
    pub prefixes: Prefixes,
    /// The connection that it redirects to is gone.
    pub broken: AtomicBool,
}

impl Tracker {
    /// Passes on an invalidation from another node; `None` stands for all keys.
    pub fn invalidate(&self, engine: &Engine, keys: Option<Vec<Box<[u8]>>>) {
        self.reader.tell(engine, 0, &mut Broadcast::new(Message::Invalidate(keys)));
    }

    /// Whether the changes of this node only repeat those that its primary broadcasts to the connection.
    fn hears_twice(&self, engine: &Engine) -> bool {
        self.mode == Mode::Broadcast
            && self.hears_primaries.load(Ordering::Acquire)
            && engine.journal.follows()
    }
}

/// How much tracking remembers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    /// Connections that track.
    pub trackers: usize,
    /// Keys that they cache.
    pub keys: usize,
    /// Pairs of key and connection.
    pub items: usize,
    /// Prefixes that they broadcast.
    pub prefixes: usize,
}

/// The clients that cache a key, by place in memory: thousands may read the same one anew after each change.
type Readers = Vec<Arc<Reader>>;

/// The keys that connections cache, and in which order they came to be known.
#[derive(Default)]
struct Cached {
    readers: HashMap<Arc<[u8]>, Readers>,
    /// Oldest first, each with the time when it was added. One that nobody else holds is not in the map any more.
    order: VecDeque<(u64, Arc<[u8]>)>,
    /// Pairs of key and connection.
    items: usize,
    /// Bytes of the names in `order`, and of the lists of readers.
    bytes: usize,
    /// What this shard has reserved of the two limits.
    reserved_keys: usize,
    reserved_bytes: usize,
}

/// A limit on a sum over all shards.
#[derive(Default)]
struct Limit {
    /// 0 is no limit.
    max: AtomicUsize,
    /// At least the sum, and less than 1 % above it.
    reserved: AtomicUsize,
}

impl Limit {
    /// Adjusts what a shard has reserved to what it uses.
    fn reserve(&self, own: &mut usize, used: usize) {
        if !(used..=used + used / 128).contains(own) {
            let old = std::mem::replace(own, used + used / 256);
            self.reserved.fetch_add(own.wrapping_sub(old), Ordering::Relaxed);
        }
    }

    fn is_exceeded(&self) -> bool {
        (1..self.reserved.load(Ordering::Relaxed)).contains(&self.max.load(Ordering::Relaxed))
    }
}

/// What a name takes with its two counts.
fn name_bytes(key: &[u8]) -> usize {
    (key.len() + 2 * size_of::<usize>()).next_multiple_of(16)
}

fn list_bytes(readers: &Readers) -> usize {
    readers.capacity() * size_of::<Arc<Reader>>()
}

impl Cached {
    const MAP_ENTRY_BYTES: usize = size_of::<(Arc<[u8]>, Readers)>() * 8 / 7 + 2;
    const ORDER_ENTRY_BYTES: usize = size_of::<(u64, Arc<[u8]>)>();

    fn memory(&self) -> usize {
        self.bytes
            + self.readers.capacity() * Self::MAP_ENTRY_BYTES
            + self.order.capacity() * Self::ORDER_ENTRY_BYTES
    }

    /// The memory that these entries can come to take. Unlike [`Cached::memory`], it falls with each entry that is removed.
    fn memory_after_growth(&self) -> usize {
        self.bytes
            + 3 * self.readers.len() * Self::MAP_ENTRY_BYTES
            + 2 * self.order.len() * Self::ORDER_ENTRY_BYTES
    }

    /// Drops the names of keys that have changed.
    fn compact(&mut self) {
        self.order.retain(|(_, key)| {
            let is_cached = Arc::strong_count(key) > 1;
            self.bytes -= if is_cached { 0 } else { name_bytes(key) };
            is_cached
        });
    }

    fn add(&mut self, reader: &Arc<Reader>, key: &[u8], now: impl FnOnce() -> u64) {
        if !self.readers.contains_key(key) {
            let key: Arc<[u8]> = Arc::from(key);
            self.bytes += name_bytes(&key);
            self.order.push_back((now(), Arc::clone(&key)));
            self.readers.insert(key, Vec::new());
            if self.order.len() > 2 * self.readers.len() + 4 {
                self.compact();
            }
        }
        let Some(readers) = self.readers.get_mut(key) else { return };
        if readers.binary_search_by_key(&Arc::as_ptr(reader), Arc::as_ptr).is_ok() {
            return;
        }
        let before = readers.len();
        if before == readers.capacity() {
            // As many must come again before all are looked at again.
            readers.retain(|other| !other.has_ended());
            self.bytes -= list_bytes(readers);
            readers.reserve_exact(readers.len() + 1);
            self.bytes += list_bytes(readers);
        }
        let at = readers.partition_point(|other| Arc::as_ptr(other) < Arc::as_ptr(reader));
        readers.insert(at, Arc::clone(reader));
        self.items = self.items + readers.len() - before;
    }

    fn remove(&mut self, key: &[u8]) -> Option<Readers> {
        let readers = self.readers.remove(key)?;
        self.items -= readers.len();
        self.bytes -= list_bytes(&readers);
        Some(readers)
    }

    /// When the oldest key was added.
    fn oldest(&mut self) -> Option<u64> {
        loop {
            let (added, key) = self.order.front()?;
            if Arc::strong_count(key) > 1 {
                return Some(*added);
            }
            self.bytes -= name_bytes(key);
            self.order.pop_front();
        }
    }

    /// Forgets the key that is known longest.
    fn remove_oldest(&mut self) -> Option<(Arc<[u8]>, Readers)> {
        self.oldest()?;
        let (_, key) = self.order.pop_front()?;
        self.bytes -= name_bytes(&key);
        self.remove(&key).map(|readers| (key, readers))
    }
}

/// Trackers by the connection that they redirect to, and by their place in memory.
type Trackers = BTreeMap<(Option<u64>, usize), Arc<Tracker>>;

fn key_of(tracker: &Arc<Tracker>) -> (Option<u64>, usize) {
    (tracker.redirect, Arc::as_ptr(tracker).addr())
}

fn redirecting_to(trackers: &Trackers, id: u64) -> impl Iterator<Item = &Arc<Tracker>> {
    trackers.range((Some(id), 0)..=(Some(id), usize::MAX)).map(|(_, tracker)| tracker)
}

/// All trackers and the keys that they cache.
#[derive(Default)]
pub struct Tracking {
    keys: Sharded<Cached>,
    key_limit: Limit,
    byte_limit: Limit,
    /// Those that are told of what they read.
    readers: ReadMostly<Trackers>,
    /// Those with prefixes.
    broadcasters: ReadMostly<Trackers>,
    by_prefix: ReadMostly<ByPrefix<Tracker, broadcasting::Latest>>,
    /// Counts the replies to blocked clients.
    answers: AtomicU64,
    count: AtomicUsize,
    broadcasts: AtomicUsize,
    redirects: AtomicUsize,
    /// Locked while the events that the keyspace reports are changed; see `Server::observe`.
    pub judged: Mutex<()>,
}

impl Tracking {
    /// Whether nobody tracks anything.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.count.load(Ordering::Relaxed) == 0
    }

    /// Whether some tracker must hear of every key.
    pub fn broadcasts(&self) -> bool {
        self.broadcasts.load(Ordering::Acquire) > 0
    }

    /// How much there is to remember.
    pub fn figures(&self) -> Figures {
        let prefixes = self.by_prefix.read().prefixes();
        let sizes = self.keys.each().map(|keys| (keys.readers.len(), keys.items));
        let (keys, items) = sizes.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        Figures { trackers: self.count.load(Ordering::Relaxed), keys, items, prefixes }
    }

    /// Adds a tracker.
    pub fn begin(&self, tracker: Arc<Tracker>) {
        self.count.fetch_add(1, Ordering::AcqRel);
        if tracker.mode == Mode::Broadcast {
            self.broadcasts.fetch_add(1, Ordering::AcqRel);
            let mut index = self.by_prefix.write();
            tracker.prefixes.all().iter().for_each(|prefix| index.add(prefix, &tracker));
        }
        if tracker.redirect.is_some() {
            self.redirects.fetch_add(1, Ordering::AcqRel);
        }
        self.list_of(&tracker).write().insert(key_of(&tracker), tracker);
    }

    fn list_of(&self, tracker: &Tracker) -> &ReadMostly<Trackers> {
        match tracker.mode {
            Mode::Broadcast => &self.broadcasters,
            Mode::Read | Mode::OptIn | Mode::OptOut => &self.readers,
        }
    }

    /// Removes a tracker; the keys that it cached are forgotten as they change.
    pub fn end(&self, tracker: &Arc<Tracker>) {
        if !tracker.reader.ended.swap(true, Ordering::AcqRel) {
            self.replaced(tracker);
        }
    }

    /// Removes a tracker in whose place the same connection has begun another.
    pub fn replaced(&self, tracker: &Arc<Tracker>) {
        self.count.fetch_sub(1, Ordering::AcqRel);
        if tracker.mode == Mode::Broadcast {
            self.broadcasts.fetch_sub(1, Ordering::AcqRel);
            let mut index = self.by_prefix.write();
            tracker.prefixes.all().iter().for_each(|prefix| index.remove(prefix, tracker));
        }
        if tracker.redirect.is_some() {
            self.redirects.fetch_sub(1, Ordering::AcqRel);
        }
        self.list_of(tracker).write().remove(&key_of(tracker));
        // Checked under each lock, because another tracker may begin and remember keys meanwhile.
        self.keys.each().take_while(|_| self.is_idle()).for_each(|mut keys| self.clear(&mut keys));
    }

    fn clear(&self, keys: &mut Cached) {
        self.key_limit.reserve(&mut keys.reserved_keys, 0);
        self.byte_limit.reserve(&mut keys.reserved_bytes, 0);
        *keys = Cached::default();
    }

    /// Changes the shard of this hash, and keeps its reservations up to date.
    fn change<R>(&self, hash: u64, change: impl FnOnce(&mut Cached) -> R) -> R {
        let keys = &mut *self.keys.lock(hash);
        let (result, bytes) = (change(keys), keys.memory_after_growth());
        self.key_limit.reserve(&mut keys.reserved_keys, keys.readers.len());
        self.byte_limit.reserve(&mut keys.reserved_bytes, bytes);
        result
    }

    /// Changes how many keys are remembered at most; 0 = no limit.
    pub fn configure(&self, limit: usize) {
        self.key_limit.max.store(limit, Ordering::Relaxed);
    }

    /// Bounds the memory of the remembered keys.
    pub fn limit_memory(&self, bytes: usize) {
        self.byte_limit.max.store(bytes, Ordering::Relaxed);
    }

    /// The bytes that the remembered keys take.
    pub fn memory(&self) -> usize {
        if self.is_idle() { 0 } else { self.keys.each().map(|keys| keys.memory()).sum() }
    }

    /// A tracker read a key. Called under the key's slot lock. Above the limit the keys that are known
    /// longest are forgotten: those who cache them are told so, as if they had changed.
    pub fn remember(&self, engine: &Engine, tracker: &Arc<Tracker>, key: &[u8]) {
        let hash = engine.keyspace.hasher().hash(key);
        self.change(hash, |keys| keys.add(&tracker.reader, key, || engine.host.nanos()));
        // A limit that was lowered is reached step by step.
        self.trim(engine, hash, 4);
    }

    /// Forgets some of the keys that a lowered limit leaves no room for, whether or not anybody reads.
    pub fn keep_limit(&self, engine: &Engine) {
        const PER_SHARD: usize = 16;
        if self.is_idle() {
            return;
        }
        for shard in 0..SHARDS {
            self.change(shard, |keys| {
                if keys.readers.capacity() > 8 * keys.readers.len() + PER_SHARD {
                    keys.compact();
                    keys.readers.shrink_to_fit();
                    keys.order.shrink_to_fit();
                }
            });
            self.trim(engine, shard, PER_SHARD);
        }
    }

    /// Forgets up to `at_once` old keys while a limit is exceeded.
    fn trim(&self, engine: &Engine, hash: u64, at_once: usize) {
        for _ in 0..at_once {
            if !self.key_limit.is_exceeded() && !self.byte_limit.is_exceeded() {
                break;
            }
            let Some(shard) = self.shard_to_trim(hash) else { break };
            // Sent under the lock: a writer that no longer finds the key relies on the invalidation having been posted.
            self.change(shard, |keys| {
                let Some((key, readers)) = keys.remove_oldest() else { return };
                let mut news = Broadcast::new(Message::Invalidate(Some(vec![Box::from(&*key)])));
                readers.iter().for_each(|reader| reader.tell(engine, 0, &mut news));
            });
        }
    }

    /// The shard of this hash if it has enough keys for its oldest to be old, or else the shard with the oldest key of all.
    fn shard_to_trim(&self, hash: u64) -> Option<u64> {
        const SAMPLE_MIN: u64 = 8;
        let mean = self.key_limit.reserved.load(Ordering::Relaxed) as u64 / SHARDS;
        if self.keys.lock(hash).readers.len() as u64 > SAMPLE_MIN.max(mean / 2) {
            return Some(hash);
        }
        let ages =
            (0..SHARDS).filter_map(|shard| Some((self.change(shard, Cached::oldest)?, shard)));
        ages.min().map(|(_, shard)| shard)
    }

    /// Tells of changed keys. `by`: the number of the connection that changed them, 0 = none. Which of them `expired` is
    /// news even for that one if it is told of all keys; if it is told of what it read, it has seen that the key is gone.
    pub fn changed(
        &self,
        engine: &Engine,
        changed: &[Box<[u8]>],
        expired: &HashSet<Box<[u8]>>,
        by: u64,
    ) {
        for key in changed {
            let hash = engine.keyspace.hasher().hash(key);
            let Some(readers) = self.change(hash, |keys| keys.remove(key)) else { continue };
            let mut news = Broadcast::new(Message::Invalidate(Some(vec![key.clone()])));
            readers.iter().for_each(|reader| reader.tell(engine, by, &mut news));
        }
        if self.broadcasts() {
            self.broadcast(engine, changed, expired, by);
        }
    }

    /// Everything is gone: all trackers are told so.
    pub fn flushed(&self, engine: &Engine) {
        self.keys.each().for_each(|mut keys| self.clear(&mut keys));
        let mut news = Broadcast::new(Message::Invalidate(None));
        for list in [&self.readers, &self.broadcasters] {
            for tracker in list.read().values().filter(|it| !it.hears_twice(engine)) {
                tracker.reader.tell(engine, 0, &mut news);
            }
        }
    }

    /// The connection of this number, which may track itself, is elsewhere now.
    pub fn readdress(&self, own: Option<&Tracker>, id: u64, to: Address) {
        if let Some(own) = own {
            *own.owner.lock() = to;
            let mut way = own.reader.way.lock();
            if own.redirect.is_none() || way.is_relayed {
                way.to = to;
            }
        }
        if self.redirects.load(Ordering::Acquire) == 0 {
            return;
        }
        for list in [&self.readers, &self.broadcasters] {
            for tracker in redirecting_to(&list.read(), id) {
                tracker.reader.way.lock().to = to;
            }
        }
    }

    /// Whether some tracker redirects its invalidations to this connection.
    pub fn is_target(&self, id: u64) -> bool {
        let has_one =
            |list: &ReadMostly<Trackers>| redirecting_to(&list.read(), id).next().is_some();
        self.redirects.load(Ordering::Acquire) > 0
            && (has_one(&self.readers) || has_one(&self.broadcasters))
    }

    /// A connection closed: those that redirect to it are told.
    pub fn closed(&self, engine: &Engine, id: u64) {
        if self.redirects.load(Ordering::Acquire) == 0 {
            return;
        }
        for list in [&self.readers, &self.broadcasters] {
            for tracker in redirecting_to(&list.read(), id) {
                if !tracker.broken.swap(true, Ordering::AcqRel) {
                    Broadcast::new(Message::RedirectBroken(id)).send(engine, *tracker.owner.lock());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    fn reader(id: u64) -> Arc<Reader> {
        Reader::of(
            None,
            Way { to: Address { worker: 0, token: id }, is_relayed: false, but_by: None },
        )
    }

    #[test]
    fn the_oldest_key_goes_first_and_pairs_are_counted() {
        let (one, two) = (reader(1), reader(2));
        let mut cached = Cached::default();
        for key in [b"a", b"b", b"c"] {
            cached.add(&one, key, || 0);
            cached.add(&one, key, || 0);
            cached.add(&two, key, || 0);
        }
        assert_eq!((cached.readers.len(), cached.items), (3, 6));
        assert!(cached.remove(b"a").is_some() && cached.remove(b"a").is_none());
        cached.add(&two, b"a", || 0);
        assert_eq!(cached.items, 5);
        let oldest = || cached.remove_oldest().map(|(key, readers)| (key.to_vec(), readers.len()));
        let order: Vec<_> = std::iter::from_fn(oldest).collect();
        assert_eq!(order, [(b"b".to_vec(), 2), (b"c".to_vec(), 2), (b"a".to_vec(), 1)]);
        assert_eq!((cached.items, cached.order.len()), (0, 0));
    }

    #[test]
    fn connections_that_ended_take_no_room_from_others() {
        let mut cached = Cached::default();
        for id in 0..1000 {
            let reader = reader(id);
            cached.add(&reader, b"key", || 0);
            reader.ended.store(true, Ordering::Release);
        }
        assert!(cached.items < 10, "{}", cached.items);
    }

    /// All of them wait for each other meanwhile.
    #[test]
    #[ignore = "measures time"]
    fn timed_many_may_cache_the_same_key() {
        const MANY: usize = 50_000;
        let readers: Vec<_> = (0..MANY as u64).map(reader).collect();
        let (mut cached, begun) = (Cached::default(), Instant::now());
        for reader in readers.iter().rev().chain(&readers) {
            cached.add(reader, b"key", || 0);
        }
        assert_eq!(cached.items, MANY);
        assert!(begun.elapsed() < Duration::from_secs(3), "{:?}", begun.elapsed());
    }

    #[test]
    fn the_order_does_not_outgrow_the_keys() {
        let (reader, mut cached) = (reader(1), Cached::default());
        for round in 0..10_000u32 {
            cached.add(&reader, &round.to_le_bytes(), || 0);
            cached.remove(&round.to_le_bytes());
        }
        assert!(cached.order.len() <= 66, "{}", cached.order.len());
    }

    #[test]
    fn who_begins_while_the_last_one_ends_is_not_forgotten() {
        let tracking = Tracking::default();
        let tracker = |id| {
            Arc::new(Tracker {
                reader: reader(id),
                owner: Mutex::new(Address { worker: 0, token: id }),
                id,
                redirect: None,
                mode: Mode::Read,
                noloop: false,
                hears_primaries: AtomicBool::new(false),
                prefixes: Prefixes::default(),
                broken: AtomicBool::new(false),
            })
        };
        let (last, new) = (tracker(1), tracker(2));
        tracking.begin(Arc::clone(&last));
        let mut keys = tracking.keys.lock(0);
        std::thread::scope(|scope| {
            scope.spawn(|| tracking.end(&last));
            while !tracking.is_idle() {
                std::thread::yield_now();
            }
            // By now it mostly waits for the keys. If it does not, this shows nothing, and is right nevertheless.
            std::thread::sleep(std::time::Duration::from_millis(20));
            tracking.begin(Arc::clone(&new));
            keys.add(&new.reader, b"key", || 0);
            drop(keys);
        });
        assert_eq!(tracking.figures().keys, 1);
    }
}
