//! Clients that wait for keys. Whoever makes a key ready serves those who wait for it, in the order in
//! which they began to wait, by running their commands again; the replies go to their workers by message.
//!
//! A blocking handler returns `Outcome::Wait`. Its request is queued while its slots are still locked, and the command that
//! makes a key ready runs it again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_commands::rules::Undo;
use larder_commands::{Args, Outcome};
use larder_protocol::reply::{Reply, Version};
use larder_protocol::response::{self, Value};
use larder_store::key_history::{Author, Signature};
use larder_store::keyspace::Located;
use larder_store::sharded::Sharded;
use larder_store::{DbIndex, Interest};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::Engine;
use crate::by_slot::{self, BySlot};
use crate::counts::Counts;
use crate::execution::{Caller, Execution, Origin};
use crate::pubsub::Address;
use crate::registry::Entry;
use crate::reporting::{self, Ready};
use crate::request::{OwnedArgs, Request, memory_of};

/// One waiting command.
pub struct Waiter {
    /// The client that waits.
    pub address: Address,
    /// That client, as the history of keys names it if the command takes a last element.
    pub author: Author,
    /// The command.
    pub entry: Entry,
    /// Its arguments.
    pub args: OwnedArgs,
    /// Its database.
    pub db: DbIndex,
    /// Its protocol version.
    pub version: Version,
    /// Nanoseconds that it was worked on: a wait is nobody's delay.
    pub worked: AtomicU64,
    /// Its reply is not wanted (CLIENT REPLY).
    pub unheard: AtomicBool,
    /// When it gives up; `None` = never.
    pub deadline: Option<Millis>,
    /// Served, timed out or gone: set by whoever ends the wait, once; and while somebody tries to serve it.
    pub ended: AtomicBool,
    /// Held by whoever tries to serve it, before any slot is locked. Another key of it may become ready meanwhile: who
    /// made that ready must neither take it for served nor pass it over, since it may wait on.
    pub serving: Mutex<()>,
    /// Keys waited for.
    pub keys: Vec<Vec<u8>>,
    /// Of a consumer of a stream: its group, see [`larder_commands::Wait::group`].
    pub group: Option<Vec<u8>>,
    /// See [`larder_commands::Wait::starts_over`]. Its worker is told so by an empty answer.
    pub starts_over: bool,
    /// Tells whether its client has left. The client's own worker may be busy, and notice that only after another one has served it.
    pub has_left: Option<Departed>,
}

/// A test of whether a client has closed its connection.
pub type Departed = Box<dyn Fn() -> bool + Send + Sync>;

impl Waiter {
    /// Bytes that it takes: its keys are in the queues, too.
    pub fn memory(&self) -> usize {
        memory_of(&self.args) + 2 * memory_of(&self.keys)
    }

    /// Ends the wait; false if somebody else did before.
    pub fn end(&self) -> bool {
        !self.ended.swap(true, Ordering::AcqRel)
    }
}

/// All waiters by key.
#[derive(Default)]
pub struct Blocked {
    queues: Sharded<BySlot<VecDeque<Arc<Waiter>>>>,
    /// Keys that became ready while a script held what it takes to serve those who wait for them, and whether there are any.
    postponed: Mutex<Vec<(Ready, u16)>>,
    has_postponed: AtomicBool,
}

impl Blocked {
    /// How many keys somebody waits for.
    pub fn keys(&self) -> usize {
        self.queues.each().map(|queues| queues.len()).sum()
    }

    /// How many of them a consumer of a group waits for.
    pub fn keys_of_consumers(&self) -> usize {
        let has_consumer =
            |queue: &&VecDeque<Arc<Waiter>>| queue.iter().any(|it| it.group.is_some());
        self.queues.each().map(|queues| queues.values().filter(has_consumer).count()).sum()
    }

    /// Adds a waiter to the queues of its keys.
    pub fn add(&self, waiter: &Arc<Waiter>) {
        for key in &waiter.keys {
            let name = by_slot::name(waiter.db, key);
            let mut queues = self.queues.lock(by_slot::shard(&name));
            queues.entry(name).or_default().push_back(Arc::clone(waiter));
        }
        // Such a waiter is ended without the locks of its slots, so that may have happened between two of its keys.
        if waiter.starts_over && waiter.ended.load(Ordering::Acquire) {
            self.remove(waiter);
        }
    }

    /// Takes a waiter out of all its queues.
    pub fn remove(&self, waiter: &Arc<Waiter>) {
        for key in &waiter.keys {
            let name = by_slot::name(waiter.db, key);
            let mut queues = self.queues.lock(by_slot::shard(&name));
            if let Some(queue) = queues.get_mut(&name) {
                // It is there once, and most often first.
                if let Some(at) = queue.iter().position(|other| Arc::ptr_eq(other, waiter)) {
                    queue.remove(at);
                }
                if queue.is_empty() {
                    queues.remove(&name);
                }
            }
        }
    }

    /// Whether those who wait for some key are to be served later.
    pub fn has_postponed(&self) -> bool {
        self.has_postponed.load(Ordering::Acquire)
    }

    /// Those keys, each with the slot that was held. The caller must serve them.
    pub fn take_postponed(&self) -> Vec<(Ready, u16)> {
        let mut postponed = self.postponed.lock();
        self.has_postponed.store(false, Ordering::Release);
        std::mem::take(&mut postponed)
    }

    fn postpone(&self, db: DbIndex, key: &[u8], held: u16) {
        let mut postponed = self.postponed.lock();
        if !postponed
            .iter()
            .any(|(other, slot)| *slot == held && other.db == db && other.key == key)
        {
            postponed.push((Ready { db, key: key.to_vec() }, held));
        }
        self.has_postponed.store(true, Ordering::Release);
    }

    /// Whether somebody waits for any key of the slot in which this one is.
    fn has_slot_of(&self, db: DbIndex, key: &[u8]) -> bool {
        by_slot::has_slot_of(&self.queues.lock(by_slot::shard(&by_slot::name(db, key))), db, key)
    }

    /// All keys of a database that somebody waits for, as if they had become ready.
    pub fn waited_for(&self, db: DbIndex) -> Vec<Ready> {
        let mut ready = Vec::new();
        for queues in self.queues.each() {
            let keys = queues.keys().filter(|(of, ..)| *of == db);
            ready.extend(keys.map(|(.., key)| Ready { db, key: key.to_vec() }));
        }
        ready
    }

    /// All who wait for keys of a database, once for each of those keys.
    pub fn waiters_in(&self, db: DbIndex) -> Vec<Arc<Waiter>> {
        let mut waiters = Vec::new();
        for queues in self.queues.each() {
            waiters.extend(queues.values().flatten().filter(|waiter| waiter.db == db).cloned());
        }
        waiters
    }

    /// The client that has waited longest for a key.
    fn first(&self, db: DbIndex, key: &[u8]) -> Option<Arc<Waiter>> {
        let name = by_slot::name(db, key);
        self.queues.lock(by_slot::shard(&name)).get(&name)?.front().cloned()
    }

    /// Those who wait for a key, first come first.
    fn waiters(&self, db: DbIndex, key: &[u8]) -> Vec<Arc<Waiter>> {
        let name = by_slot::name(db, key);
        self.queues
            .lock(by_slot::shard(&name))
            .get(&name)
            .map(|queue| queue.iter().cloned().collect())
            .unwrap_or_default()
    }
}

impl Engine {
    /// Serves those who wait for keys that became ready; those for whom a script holds a slot, later. The caller holds no slot.
    pub fn serve_ready(
        &self,
        ready: &mut Vec<Ready>,
        now: Millis,
        counts: &mut dyn Counts,
        rng: &mut Rng,
    ) {
        let mut at = 0;
        while let Some(Ready { db, key }) = ready.get(at).cloned() {
            at += 1;
            let slot = self.keyspace.locate(&key).slot;
            if !self.keyspace.is_free_soon(db, slot) {
                self.blocked.postpone(db, &key, slot);
            } else if self.blocked.has_slot_of(db, &key) {
                self.serve_key(db, &key, now, counts, rng, ready);
            } else {
                self.lose_interest(db, &key, now);
            }
        }
        ready.clear();
    }

    /// Ends the wait of a request that starts over, unless somebody else has ended it.
    pub fn start_over(&self, waiter: &Arc<Waiter>) {
        debug_assert!(waiter.starts_over, "an empty answer would be no reply");
        if waiter.end() {
            self.blocked.remove(waiter);
            self.host.answer(waiter, Vec::new());
        }
    }

    /// Serves those who wait for a key, as long as there is anything: thousands may wait for the next element.
    fn serve_key(
        &self,
        db: DbIndex,
        key: &[u8],
        now: Millis,
        counts: &mut dyn Counts,
        rng: &mut Rng,
        ready: &mut Vec<Ready>,
    ) {
        if !self.is_there(db, key, now, counts, ready) {
            // Consumers hear that their stream is gone; all others wait for the next one.
            for waiter in self.blocked.waiters(db, key) {
                let hears = waiter.group.is_some() || waiter.starts_over;
                if hears && self.serve(&waiter, key, now, counts, rng, ready) {
                    self.blocked.remove(&waiter);
                }
            }
            return;
        }
        while let Some(first) = self.blocked.first(db, key)
            && self.is_there(db, key, now, counts, ready)
        {
            if self.serve(&first, key, now, counts, rng, ready) {
                self.blocked.remove(&first);
                continue;
            }
            // It waits for a value of another type, or for another entry; others may not.
            let mut idle: Vec<Option<Vec<u8>>> = Vec::new();
            for waiter in self.blocked.waiters(db, key) {
                if waiter.group.is_some() && idle.contains(&waiter.group) {
                    continue;
                }
                if self.serve(&waiter, key, now, counts, rng, ready) {
                    self.blocked.remove(&waiter);
                } else if waiter.group.is_some() {
                    idle.push(waiter.group.clone());
                } else if !self.is_there(db, key, now, counts, ready) {
                    break;
                }
            }
            break;
        }
    }

    fn is_there(
        &self,
        db: DbIndex,
        key: &[u8],
        now: Millis,
        counts: &mut dyn Counts,
        ready: &mut Vec<Ready>,
    ) -> bool {
        let at = self.keyspace.locate(key);
        let mut view = self.keyspace.view(&self.settings, db, &[at], now);
        let there = view.contains(key);
        // It may have been due, and be gone now.
        counts.count(&view.tally);
        reporting::publish_changes(self, &mut view, 0, ready);
        there
    }

    /// Lets the slot of a key report no more what nobody waits for.
    fn lose_interest(&self, db: DbIndex, key: &[u8], now: Millis) {
        let at = self.keyspace.locate(key);
        let mut view = self.keyspace.view(&self.settings, db, &[at], now);
        // A client begins to wait for a key of this slot under its lock only.
        if !self.blocked.has_slot_of(db, key) {
            view.set_interest(key, Interest::BLOCKED, false);
        }
    }

    /// Runs a waiter's command again for the sake of a key; true if it is over.
    fn serve(
        &self,
        waiter: &Arc<Waiter>,
        key: &[u8],
        now: Millis,
        counts: &mut dyn Counts,
        rng: &mut Rng,
        ready: &mut Vec<Ready>,
    ) -> bool {
        if waiter.starts_over {
            self.start_over(waiter);
            return true;
        }
        let slices: Vec<&[u8]> = waiter.args.iter().map(Vec::as_slice).collect();
        let args = Args::new(&slices);
        let (entry, db, version) = (waiter.entry, waiter.db, waiter.version);
        let needs = Request::resolve(&self.keyspace, entry, args, None).keys;
        if let Some(held) = needs.iter().find(|it| !self.keyspace.is_free_soon(db, it.at.slot)) {
            self.blocked.postpone(db, key, held.at.slot);
            return false;
        }
        let _one = waiter.serving.lock();
        if !waiter.end() || waiter.has_left.as_ref().is_some_and(|has_left| has_left()) {
            return true;
        }
        let begun = self.host.nanos();
        let answer = &mut |reply: &[u8]| {
            waiter.worked.fetch_add(self.host.nanos().saturating_sub(begun), Ordering::Relaxed);
            self.tracking.note_answer();
            self.host.answer(waiter, reply.to_vec());
        };
        let reserved = self.reserved_keys(waiter, key, ready);
        let origin = Origin::Unblocked { key, reserved: &reserved, author: waiter.author };
        if !self.run_waiter(entry, db, version, args, origin, now, counts, rng, answer, ready) {
            // Nothing for it after all: it waits on, in its old place.
            waiter.ended.store(false, Ordering::Release);
            return false;
        }
        true
    }

    /// The other keys of a waiter for which another client is first in line. If such a key has an element, and this command did
    /// not add it, then another worker did and is about to serve that client.
    fn reserved_keys<'w>(
        &self,
        waiter: &'w Arc<Waiter>,
        key: &[u8],
        ready: &[Ready],
    ) -> SmallVec<[&'w [u8]; 2]> {
        let is_reserved = |other: &&[u8]| {
            *other != key
                && self
                    .blocked
                    .first(waiter.db, other)
                    .is_some_and(|first| !Arc::ptr_eq(&first, waiter))
                && !ready.iter().any(|own| own.db == waiter.db && own.key == *other)
        };
        waiter.keys.iter().map(Vec::as_slice).filter(is_reserved).collect()
    }

    /// Puts back what a command took for a client that is gone: its reply never left. Moves (BLMOVE) need
    /// nothing, since what they took lies at its new place.
    pub fn give_back(
        &self,
        waiter: &Waiter,
        reply: &[u8],
        now: Millis,
        counts: &mut dyn Counts,
        rng: &mut Rng,
        ready: &mut Vec<Ready>,
    ) {
        let Some(request) = undoing(waiter.entry.command.rules.undo, &waiter.args, reply) else {
            return;
        };
        let slices: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
        let Some(entry) = self.registry.find(slices.first().copied().unwrap_or(b"")) else {
            return;
        };
        let db = waiter.db;
        let args = Args::new(&slices);
        let unheard = &mut |_: &[u8]| {};
        self.run_waiter(
            entry,
            db,
            waiter.version,
            args,
            Origin::Server,
            now,
            counts,
            rng,
            unheard,
            ready,
        );
        let mut served = std::mem::take(ready);
        self.serve_ready(&mut served, now, counts, rng);
        *ready = served;
    }

    /// Runs a data command outside of any connection; false if it would wait on. Its reply goes to `answer` before
    /// anybody is told what it changed: who gets it may cache that.
    #[expect(clippy::too_many_arguments, reason = "what a command needs comes from several owners")]
    pub fn run_waiter(
        &self,
        entry: Entry,
        db: DbIndex,
        version: Version,
        args: Args<'_>,
        origin: Origin<'_>,
        now: Millis,
        counts: &mut dyn Counts,
        rng: &mut Rng,
        answer: &mut dyn FnMut(&[u8]),
        ready: &mut Vec<Ready>,
    ) -> bool {
        let request = Request::resolve(&self.keyspace, entry, args, None);
        let located: SmallVec<[Located; 4]> = request.keys.iter().map(|key| key.at).collect();
        let mut out = Vec::new();
        let reply = Reply::new(&mut out, version);
        let view = || self.keyspace.view(&self.settings, db, &located, now);
        let mut execution = Execution::begin(self, origin, Caller::NONE, reply, rng, view);
        let over = !matches!(execution.call(&request, ready), Ok(Outcome::Wait(_)));
        if over {
            answer(execution.reply().written_since(0));
        }
        execution.commit_signed(counts, ready, || match origin {
            Origin::Unblocked { author, .. } => Some(Signature::of(author)),
            _ => None,
        });
        over
    }
}

/// The request that undoes what a command took, told from its reply.
fn undoing(undo: Undo, args: &[Vec<u8>], reply: &[u8]) -> Option<OwnedArgs> {
    let (Value::Array(parts), _) = response::parse(reply).ok()?? else { return None };
    let bytes = |value: &Value| match value {
        Value::Bulk(text) | Value::Double(text) => Some(text.clone()),
        _ => None,
    };
    let key = bytes(parts.first()?)?;
    let mut request = vec![Vec::new(), key];
    let verb: &[u8] = match (undo, parts.get(1)?) {
        (Undo::Head, element) => {
            request.push(bytes(element)?);
            b"LPUSH"
        }
        (Undo::Tail, element) => {
            request.push(bytes(element)?);
            b"RPUSH"
        }
        // A member that was added again since keeps its new score.
        (Undo::Member, member) => {
            request.push(b"NX".to_vec());
            request.push(bytes(parts.get(2)?)?);
            request.push(bytes(member)?);
            b"ZADD"
        }
        (Undo::Members, Value::Array(rows)) => {
            request.push(b"NX".to_vec());
            for row in rows {
                let Value::Array(row) = row else { return None };
                request.push(bytes(row.get(1)?)?);
                request.push(bytes(row.first()?)?);
            }
            b"ZADD"
        }
        (Undo::Elements, Value::Array(elements)) => {
            // Taken from one end, the last taken goes back first.
            for element in elements.iter().rev() {
                request.push(bytes(element)?);
            }
            let keys: usize = std::str::from_utf8(args.get(2)?).ok()?.parse().ok()?;
            let end = args.get(keys.checked_add(3)?)?;
            if end.eq_ignore_ascii_case(b"LEFT") { b"LPUSH" } else { b"RPUSH" }
        }
        _ => return None,
    };
    request.first_mut()?.extend_from_slice(verb);
    Some(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_taken_goes_back_where_it_was() {
        let undo = |sent: &str, reply: &str| {
            let args: OwnedArgs = sent.split(' ').map(|word| word.as_bytes().to_vec()).collect();
            let name = sent.split(' ').next().unwrap().to_lowercase();
            let command = larder_commands::families().find(|row| row.name == name).unwrap();
            let words = undoing(command.rules.undo, &args, reply.as_bytes())?;
            Some(String::from_utf8(words.join(&b' ')).unwrap())
        };
        let pair = "*2\r\n$1\r\nk\r\n$1\r\na\r\n";
        assert_eq!(undo("BLPOP k 0", pair).unwrap(), "LPUSH k a");
        assert_eq!(undo("BRPOP k 0", pair).unwrap(), "RPUSH k a");
        let many = "*2\r\n$1\r\nk\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n";
        assert_eq!(undo("BLMPOP 0 1 k LEFT COUNT 2", many).unwrap(), "LPUSH k b a");
        assert_eq!(undo("BLMPOP 0 2 j k RIGHT", many).unwrap(), "RPUSH k b a");
        let scored = "*3\r\n$1\r\nk\r\n$1\r\nm\r\n$3\r\n1.5\r\n";
        assert_eq!(undo("BZPOPMIN k 0", scored).unwrap(), "ZADD k NX 1.5 m");
        let resp3 = "*3\r\n$1\r\nk\r\n$1\r\nm\r\n,1.5\r\n";
        assert_eq!(undo("BZPOPMAX k 0", resp3).unwrap(), "ZADD k NX 1.5 m");
        let rows = "*2\r\n$1\r\nk\r\n*1\r\n*2\r\n$1\r\nm\r\n$1\r\n2\r\n";
        assert_eq!(undo("BZMPOP 0 1 k MIN", rows).unwrap(), "ZADD k NX 2 m");
        assert_eq!(undo("BLMOVE a b LEFT LEFT 0", "$1\r\na\r\n"), None);
        assert_eq!(undo("BLPOP k 0", "-WRONGTYPE x\r\n"), None);
    }
}
