//! Cuts a stream into batches. Each request is parsed once. While a batch is cut, its commands are also divided into lanes by
//! their slots, so that one thread can apply each lane.
//!
//! The commands of one slot stay in one lane and in order, and commands of different slots commute. MSET, DEL and UNLINK are
//! split by key. Any other command on several slots or on none is a *barrier*: the division ends before it, or before its
//! transaction.

use std::ops::Range;

use larder_base::bytes::Exactly;
use larder_base::slot::Slot;
use larder_commands::rules::{Replay, Route};
use larder_commands::{Args, Begin, Find, Flags, KeySpec, Run};
use larder_engine::registry::Entry;
use larder_protocol::request::ArgRange;
use larder_store::DbIndex;
use smallvec::SmallVec;

use super::{Applied, Applier, link_message};

/// The requests whose memory is prefetched together. A batch that is not divided has about so many.
pub(super) const WINDOW: usize = 32;
/// So many bytes cost about as much as one command.
const BYTES_PER_WEIGHT: usize = 512;
/// A batch may exceed its weight by this much to reach the end of a transaction.
const TRANSACTION_WEIGHT_MAX: usize = 4096;
/// A command with more words or bytes is long, and runs alone.
const WORDS_MAX: usize = 2048;
const BYTES_MAX: usize = 1 << 20;

/// The arguments of one command.
pub(super) type Words<'i> = SmallVec<[&'i [u8]; 8]>;

/// One bit for each slot. A `SlotSet` is shared, so each insertion would take an atomic operation.
type SlotBits = [u64; Slot::COUNT / 64];

/// Finds the requests of some input.
pub trait Requests {
    /// Returns the place of the next request, and appends the places of its arguments to `words`. It has at least one.
    fn next(&mut self, input: &[u8], words: &mut Vec<ArgRange>) -> Option<Range<usize>>;
}

/// The next requests of a stream. It holds only places in the input.
#[derive(Default)]
pub(super) struct Batch {
    pub requests: Vec<Parsed>,
    words: Vec<ArgRange>,
    /// So many requests at its beginning are divided into lanes. They end outside of a transaction.
    pub divided: usize,
    /// The work of those requests, in commands.
    pub weight: usize,
    /// The steps of each lane, in the order of the stream.
    pub lanes: Vec<Vec<Step>>,
    /// The steps whose time depends on what their keys hold.
    pub uncertain: Vec<Step>,
    /// The slots of all steps, ascending by database.
    slots: Vec<(DbIndex, SlotBits)>,
}

/// One request.
pub(super) struct Parsed {
    pub bytes: Range<usize>,
    words: Range<usize>,
    pub entry: Option<Entry>,
    /// The following fields count only for a request that is divided. The database that the stream is in after it.
    pub db: DbIndex,
    pub role: Role,
    /// Whether a transaction is open after it.
    pub is_in_transaction: bool,
}

/// What a request needs apart from its steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Nothing.
    Plain,
    /// It is published after the batch.
    Message,
    /// It concerns only the link, and no AOF gets it.
    Link(Applied),
}

/// A command, or one key's part of it.
#[derive(Clone, Copy)]
pub(super) struct Step {
    /// The number of its request.
    pub request: u32,
    pub slot: u16,
    /// For a part: the position of its key among the request's words. Otherwise 0.
    pub key: u16,
}

/// How a batch is to be divided.
#[derive(Clone, Copy)]
pub(super) struct Division {
    pub lanes: usize,
    /// It ends when it has reached this weight.
    pub weight: usize,
}

impl Batch {
    /// The arguments of a request.
    #[inline(always)]
    pub fn words<'i>(&self, request: &Parsed, input: &'i [u8]) -> Words<'i> {
        self.ranges(request).iter().map(|range| range.of(input)).collect()
    }

    /// The places of those arguments.
    #[inline(always)]
    pub fn ranges(&self, request: &Parsed) -> &[ArgRange] {
        self.words.exactly(request.words.clone())
    }

    /// The request of a step, and its command.
    #[inline(always)]
    pub fn request_of(&self, step: Step) -> (&Parsed, Entry) {
        match self.requests.get(step.request as usize) {
            Some(request @ Parsed { entry: Some(entry), .. }) => (request, entry),
            _ => unreachable!("a step belongs to a command of its batch"),
        }
    }

    /// The arguments of a step.
    #[inline(always)]
    pub fn words_of<'i>(&self, step: Step, input: &'i [u8]) -> Words<'i> {
        let (request, entry) = self.request_of(step);
        if step.key == 0 {
            return self.words(request, input);
        }
        let ranges = self.ranges(request).iter();
        let part = ranges.clone().skip(step.key.into()).take(words_per_key(entry).unwrap_or(1));
        ranges.take(1).chain(part).map(|range| range.of(input)).collect()
    }

    /// The steps of a list that belong to these requests.
    pub fn within<'s>(steps: &'s [Step], requests: &Range<usize>) -> &'s [Step] {
        let position = |request| steps.partition_point(|step| (step.request as usize) < request);
        steps.exactly(position(requests.start)..position(requests.end))
    }

    /// The number of the request that begins the transaction of this one, or else its own.
    pub fn unit_of(&self, request: usize) -> usize {
        let before = self.requests.iter().take(request).rev();
        request - before.take_while(|it| it.is_in_transaction).count()
    }

    /// Replaces `out` with the slots of all steps, in the order of locks.
    pub fn list_slots(&self, out: &mut Vec<(DbIndex, u16)>) {
        out.clear();
        for (db, slots) in &self.slots {
            for (first, mut bits) in (0..).step_by(64).zip(slots.iter().copied()) {
                while bits != 0 {
                    out.push((*db, first + u16::try_from(bits.trailing_zeros()).unwrap_or(0)));
                    bits &= bits - 1;
                }
            }
        }
    }

    /// Releases the memory that an unusually large request has needed.
    pub fn shrink(&mut self) {
        const WORDS_KEPT: usize = 128 << 10;
        self.words.clear();
        self.words.shrink_to(WORDS_KEPT);
    }

    fn clear(&mut self, lanes: usize) {
        self.requests.clear();
        self.words.clear();
        (self.divided, self.weight) = (0, 0);
        self.lanes.resize_with(lanes.max(self.lanes.len()), Vec::new);
        self.lanes.iter_mut().take(lanes).for_each(Vec::clear);
        self.uncertain.clear();
        self.slots.clear();
    }

    #[inline(always)]
    fn add_step(&mut self, db: DbIndex, slot: Slot, key: u16, lanes: usize) -> Step {
        let request = u32::try_from(self.requests.len()).unwrap_or(u32::MAX);
        let step = Step { request, slot: slot.get(), key };
        // The locks of neighbouring slots share cache lines.
        let Some(lane) = self.lanes.get_mut(slot.index() / 4 % lanes) else {
            unreachable!("the batch has these lanes")
        };
        lane.push(step);
        let position = self.slots.partition_point(|(other, _)| *other < db);
        if self.slots.get(position).is_none_or(|(other, _)| *other != db) {
            self.slots.insert(position, (db, [0; _]));
        }
        let bits = self.slots.get_mut(position).and_then(|(_, all)| all.get_mut(slot.index() / 64));
        let Some(bits) = bits else { unreachable!("the database is listed, with all its slots") };
        *bits |= 1 << (slot.index() % 64);
        step
    }

    /// Adds the steps of a data command, and returns their number. `None` for a barrier.
    #[inline(always)]
    fn divide_data(&mut self, request: &Parsed, input: &[u8], lanes: usize) -> Option<usize> {
        let (entry, ranges) = (request.entry?, self.ranges(request));
        let count = ranges.len();
        let flags = entry.command.flags;
        // A command in a region also locks the slot of the shadow database.
        if request.db == DbIndex::SHADOW || flags.has(Flags::LOCKS_INCREMENTALLY) {
            return None;
        }
        let slot = match entry.one_key && !flags.has(Flags::WHOLE_KEYSPACE) {
            true => Slot::of_key(ranges.get(1)?.of(input)),
            false => {
                let words = self.words(request, input);
                if let Some(each) = words_per_key(entry)
                    && (count - 1).is_multiple_of(each)
                    && !(entry.command.rules.uses_values)(Args::new(&words))
                {
                    for (key, name) in (0..).zip(&words).skip(1).step_by(each) {
                        self.add_step(request.db, Slot::of_key(name), key, lanes);
                    }
                    return Some((count - 1) / each);
                }
                only_slot(entry, Args::new(&words))?
            }
        };
        let step = self.add_step(request.db, slot, 0, lanes);
        if count >= entry.cost.words_min {
            let words = self.words(request, input);
            let args = Args::new(&words);
            if (entry.command.row(args).rules.uses_values)(args) {
                self.uncertain.push(step);
            }
        }
        Some(1)
    }
}

/// A range of the input that is to be journaled. A load journals nothing, and passes no bytes.
#[inline]
pub fn journaled_part(journaled: &[u8], range: Range<usize>) -> &[u8] {
    if journaled.is_empty() { journaled } else { journaled.exactly(range) }
}

/// For a write that can be split by key: the words that belong to each key.
#[inline]
fn words_per_key(entry: Entry) -> Option<usize> {
    let command = entry.command;
    match (command.rules.route, command.keys) {
        (
            Route::Split(_),
            [
                KeySpec {
                    begin: Begin::Index(1), find: Find::Range { last: -1, step, .. }, ..
                },
            ],
        ) if command.flags.has(Flags::WRITE) => usize::try_from(*step).ok(),
        _ => None,
    }
}

/// The slot of a command whose keys all lie in one.
fn only_slot(entry: Entry, args: Args<'_>) -> Option<Slot> {
    let (mut found, mut is_one) = (None, !entry.command.needs_whole_keyspace(args));
    for spec in entry.command.key_specs(args) {
        spec.positions(args, |position| {
            let slot = Slot::of_key(args.at(position));
            is_one &= *found.get_or_insert(slot) == slot;
        });
    }
    found.filter(|_| is_one)
}

impl Applier<'_> {
    /// Replaces a batch with the next requests. Before them, the stream is in `db`, and perhaps in a transaction.
    pub(super) fn cut(
        &self,
        batch: &mut Batch,
        (input, requests): (&[u8], &mut dyn Requests),
        (mut db, mut is_in_transaction): (DbIndex, bool),
        division: Option<Division>,
    ) {
        let mut division = division.filter(|_| !is_in_transaction);
        let (registry, mut weight) = (&self.server.engine().registry, 0);
        batch.clear(division.map_or(0, |it| it.lanes));
        let mut last: (&[u8], _) = (&[], None);
        loop {
            let first = batch.words.len();
            let Some(bytes) = requests.next(input, &mut batch.words) else { return };
            let name = batch.words.get(first).map_or(&[][..], |it| it.of(input));
            // A bulk load repeats one command.
            if !name.iter().eq(last.0) {
                last = (name, registry.find_recorded(name));
            }
            let entry = last.1;
            let (words, role) = (first..batch.words.len(), Role::Plain);
            let mut request = Parsed { bytes, words, entry, db, role, is_in_transaction };
            match division.and_then(|it| self.divide(batch, &mut request, input, it.lanes)) {
                Some(steps) => weight += steps.max(1) + request.bytes.len() / BYTES_PER_WEIGHT,
                None => division = None,
            }
            match entry.map(|entry| entry.command.rules.replay) {
                Some(Replay::Begin) => is_in_transaction = true,
                Some(Replay::Commit) => is_in_transaction = false,
                _ => {}
            }
            (db, request.is_in_transaction) = (request.db, is_in_transaction);
            batch.requests.push(request);
            let count = batch.requests.len();
            let is_full = match division {
                Some(Division { weight: most, .. }) if is_in_transaction => {
                    weight >= most + TRANSACTION_WEIGHT_MAX
                }
                Some(Division { weight: most, .. }) => {
                    (batch.divided, batch.weight) = (count, weight);
                    weight >= most
                }
                // The next batch can be divided only if it begins outside of a transaction.
                None if is_in_transaction => count >= batch.divided + WINDOW * WINDOW,
                None => count >= WINDOW,
            };
            if is_full {
                return;
            }
        }
    }

    /// Adds the steps of the next request, sets its role and its database, and returns the number of steps. `None` for a
    /// barrier. Whatever is wrong with a request makes it one, so that the usual path reports that.
    #[inline(always)]
    fn divide(
        &self,
        batch: &mut Batch,
        request: &mut Parsed,
        input: &[u8],
        lanes: usize,
    ) -> Option<usize> {
        let (count, is_in_transaction) = (request.words.len(), request.is_in_transaction);
        if count > WORDS_MAX || request.bytes.len() > BYTES_MAX {
            return None;
        }
        let entry = request.entry.filter(|entry| entry.command.fits(count))?;
        match (entry.command.rules.replay, entry.command.run) {
            (Replay::Handler, Run::Data(_)) => {
                let steps = batch.divide_data(request, input, lanes);
                #[cfg(test)]
                let steps = steps.or_else(|| super::parallel_tests::without_barrier(request));
                return steps;
            }
            (Replay::Begin, _) if !is_in_transaction => {}
            (Replay::Commit | Replay::Heartbeat, _) if is_in_transaction => {}
            // It may bring marks, which must follow the deletions before them.
            (Replay::Heartbeat, _) if count > 1 => return None,
            (Replay::Heartbeat, _) => request.role = Role::Link(Applied::Ping),
            (Replay::Select, _) => {
                request.db = self.index(batch.ranges(request).get(1)?.of(input))?
            }
            (Replay::Publish | Replay::PublishToShard, _) => request.role = Role::Message,
            _ if is_in_transaction => return None,
            _ => request.role = Role::Link(link_message(Args::new(&batch.words(request, input)))?),
        }
        Some(0)
    }
}
