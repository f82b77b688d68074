//! How a worker applies `working_memory` to its clients: which of them wait for room, and which are closed.

use std::sync::atomic::Ordering::Relaxed;

use larder_base::KeyHasher;
use larder_base::limits::KIB;
use larder_base::time::Millis;
use larder_commands::{Args, Flags};
use larder_engine::registry::Entry;
use parking_lot::MutexGuard;

use super::Worker;
use super::batch::{Batch, Parsed};
use super::serving::Ran;
use crate::client::connection::Client;
use crate::client::flow::Wait;
use crate::dispatch::running::can_run_twice;
use crate::node::client_slots::WorkerState;
use crate::node::reclaiming;
use crate::server::leaving::Reason;
use crate::system::clock::Ticks;
use crate::working_memory::charge::Need;
use crate::working_memory::victims::Verdict;
use crate::working_memory::{Account, Ledger, SMALL_BYTES};

/// Between two ticks, the clients are judged again once their excess has grown by this much.
const EXCESS_STEP: usize = 256 * KIB;

/// A client that is not read, and that does not read for this long, is probably blocked in writing its pipeline.
const DEADLOCK_MS: i64 = 2_000;
/// The most kinds of request whose large replies a worker remembers.
const KINDS_MAX: usize = 64;
/// About what a worker that serves takes for its lists and its report, apart from the statistics of commands.
const LISTS_BYTES: usize = 24 * KIB;

/// What a worker remembers about working memory.
#[derive(Default)]
pub(super) struct MemoryQueue {
    /// The clients that wait for room, the oldest first.
    waiting: Vec<u64>,
    /// Whether any still waited after they had last asked.
    was_refused: bool,
    /// When they last asked again.
    asked: Option<Millis>,
    /// The excess after the clients were last judged.
    excess: usize,
    /// The commands that cannot run twice and whose last reply was large, by [`kind_of`], with the size of that reply. For EXEC it is
    /// the size per queued command.
    large_replies: Vec<(u64, usize)>,
    /// The worker's own bytes in the ledger.
    charged: usize,
    /// The bytes of its statistics of commands and its candidates for eviction at the last tick.
    tables: usize,
    charged_at: Option<Millis>,
    growth: Growth,
    /// The changes by its clients that the ledger knows of.
    writes: u64,
}

/// Decides when a worker checks the resident memory, which takes a system call.
#[derive(Default)]
struct Growth {
    /// The time that all its turns had taken at the last decision, and the moment of that.
    worked_nanos: u64,
    decided_at: Millis,
    /// The bytes that it had received at the last check.
    received: u64,
}

impl Growth {
    /// Touching new pages takes time or input. At a light load of small requests, the main thread's checks are soon enough.
    fn is_check_due(&mut self, worked_nanos: u64, received: u64, now: Millis) -> bool {
        const STEP_NANOS: u64 = 1_000_000;
        const STEP_BYTES: u64 = 256 << 10;
        /// A step of work within this time is a quarter of a core.
        const BUSY_MS: i64 = 4;
        let step = worked_nanos.abs_diff(self.worked_nanos);
        if step < STEP_NANOS {
            return false;
        }
        let is_due = step >= 2 * STEP_NANOS
            || now.since(self.decided_at) <= BUSY_MS
            || received.abs_diff(self.received) >= STEP_BYTES;
        (self.worked_nanos, self.decided_at) = (worked_nanos, now);
        if is_due {
            self.received = received;
        }
        is_due
    }
}

impl MemoryQueue {
    /// Whether a client waits.
    #[inline]
    pub(super) fn is_awaited(&self) -> bool {
        !self.waiting.is_empty()
    }
}

/// Whether a command's reply must be foreseen. Administrative commands never wait, because they are needed most then.
fn is_foreseen(entry: Entry) -> bool {
    let returns_data = entry.control.is_none()
        || entry.runs_scripts
        || entry.is_exec
        || entry.command.flags.has(Flags::READONLY);
    returns_data && !can_run_twice(entry)
}

/// Requests of one kind are expected to have similar replies. Each script, pattern and search index is a kind of its own.
fn kind_of(entry: Entry, args: Args<'_>) -> u64 {
    let subject =
        if entry.runs_scripts || entry.command.keys.is_empty() { args.at(1) } else { &[] };
    KeyHasher::new(entry.number(args) as u64, 0).hash(subject)
}

fn workers_hold_much(ledger: &Ledger) -> bool {
    ledger.of(Account::Workers) > ledger.part(4)
}

impl Worker {
    /// Runs a request while memory is short. A read whose reply turns out too large is taken back, and waits for room. Any other
    /// command waits if its last reply would be too large.
    #[cold]
    pub(super) fn run_sparingly(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        mut client: Box<Client>,
        token: u64,
        (parsed, batch): (&Parsed, &Batch),
        args: Args<'_>,
    ) -> Option<(Box<Client>, Ran)> {
        let multi = client.session.multi.as_ref();
        let entry = parsed.entry.filter(|it| is_foreseen(it) && (multi.is_none() || it.is_exec));
        let kind = entry.map(|entry| kind_of(entry, args));
        let commands = multi.map_or(1, |multi| multi.queue.len().max(1));
        if !client.connection.charge.has_reply_grant() && !client.connection.is_peer_gone() {
            let (ledger, known) = (&self.server.node.ledger, &self.queues.memory.large_replies);
            if let Some((_, size)) = known.iter().find(|(other, _)| Some(*other) == kind)
                && !client.connection.charge.ask(ledger, Need::Reply, size.saturating_mul(commands))
            {
                client.session.running.claim = None;
                return Some((client, Ran::Held(Wait::Output)));
            }
            client.session.running.reply_room = Some(ledger.largest_reply());
        }
        let before = client.session.out.len();
        let (mut client, ran) = self.dispatch_one(state, client, token, (parsed, batch), args)?;
        if ran != Ran::Long {
            let size = client.session.out.len().saturating_sub(before);
            self.end_sparing(&mut client, ran, entry.map(|entry| (entry, args)), (size, commands));
        }
        Some((client, ran))
    }

    /// Ends what [`Worker::run_sparingly`] has begun, and remembers the size of a large reply to so many commands.
    pub(super) fn end_sparing(
        &mut self,
        client: &mut Client,
        ran: Ran,
        request: Option<(Entry, Args<'_>)>,
        (size, commands): (usize, usize),
    ) {
        client.session.running.reply_room = None;
        if ran.wait().is_none() {
            client.connection.charge.end_reply_grant();
        }
        if let Some((entry, args)) = request.filter(|(entry, _)| is_foreseen(entry))
            && ran == Ran::Here
            && size > SMALL_BYTES
        {
            let (kind, known) = (kind_of(entry, args), &mut self.queues.memory.large_replies);
            known.retain(|(other, _)| *other != kind);
            known.truncate(KINDS_MAX - 1);
            known.insert(0, (kind, size / commands.max(1)));
        }
    }

    /// Charges a client whose output was just written, and lets it wait if it was refused room. False if it must be closed.
    #[inline(never)]
    pub(super) fn settle(&mut self, client: &mut Client, token: u64) -> bool {
        let ledger = &self.server.node.ledger;
        client.charge(ledger);
        let charge = &mut client.connection.charge;
        if client.connection.flow.is_behind()
            && self.now.since(client.session.active) >= DEADLOCK_MS
        {
            charge.outgrow();
        }
        if charge.is_waiting() && !std::mem::replace(&mut charge.is_listed, true) {
            ledger.waits.fetch_add(1, Relaxed);
            self.queues.memory.waiting.push(token);
        }
        !ledger.is_excessive_state(charge.held().state) || client.session.modes.no_evict
    }

    /// Grants waiting clients the room that has become free. Nothing announces that, so they ask up to once a millisecond.
    #[cold]
    pub(super) fn grant_memory(&mut self, state: &mut WorkerState) {
        let (ledger, queue) = (&self.server.node.ledger, &mut self.queues.memory);
        if queue.asked.replace(self.now) == Some(self.now) {
            return;
        }
        let is_newest_first = ledger.is_congested(self.now);
        if is_newest_first {
            queue.waiting.reverse();
        }
        queue.waiting.retain(|token| {
            let Some(Client { connection, session }) = state.client(*token) else { return false };
            if connection.charge.ask_again(ledger) {
                (session.active, self.queues.short_since) = (self.now, None);
                self.queues.dirty.push(*token);
                if !connection.forwarding.owed.is_empty() {
                    self.forwarder.touch(*token);
                }
            }
            connection.charge.is_listed = connection.charge.is_waiting();
            connection.charge.is_listed
        });
        if is_newest_first {
            queue.waiting.reverse();
        }
        let is_refused = queue.is_awaited();
        ledger
            .note_waiting_worker(std::mem::replace(&mut queue.was_refused, is_refused), is_refused);
        if is_refused {
            ledger.note_awaited(self.now);
        }
    }

    /// Closes clients if their excess keeps growing.
    #[inline]
    pub(super) fn stop_excess(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let ledger = &self.server.node.ledger;
        if ledger.is_short() && ledger.excess() > self.queues.memory.excess + EXCESS_STEP {
            self.close_victims(state);
        }
    }

    /// What is due after each turn while there is a budget.
    pub(super) fn end_limited_turn(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        self.stop_excess(state);
        if self.queues.memory.charged_at.replace(self.now) != Some(self.now) {
            let node = &self.server.node;
            if workers_hold_much(&node.ledger) {
                self.spare_out.clear();
                self.batch.drop_spares();
            }
            let worked = state.stats.turn_nanos + Ticks::now().nanos_since(self.begun);
            if self.queues.memory.growth.is_check_due(worked, state.stats.bytes_in, self.now) {
                reclaiming::assist(node, self.now);
            }
            self.charge_buffers();
            let writes = state.stats.dirty.wrapping_sub(state.stats.dirty_by_expiry);
            if std::mem::replace(&mut self.queues.memory.writes, writes) != writes {
                self.server.node.ledger.note_writes(self.now);
            }
        }
        (self.server.node.memory.set_working)(false);
    }

    /// What is due at each tick.
    pub(super) fn review_memory(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let ledger = &self.server.node.ledger;
        reclaiming::flush_cache_if_asked(&self.server.node);
        if ledger.is_short() || workers_hold_much(ledger) {
            self.drop_spare_buffers();
        }
        // The worker's report has a copy of each histogram.
        let histograms: usize = state.commands.iter().map(|one| 2 * one.took.memory()).sum();
        self.queues.memory.tables = size_of_val(state.commands.as_slice())
            + histograms
            + self.server.node.evictions.own_bytes();
        if !self.server.node.ledger.is_short() {
            self.queues.memory.large_replies.clear();
        }
        if self.number == 0 {
            self.server.review_working_memory();
            if self.server.node.memory_excess() == 0 {
                self.server.node.ledger.rest(self.now);
            }
        }
        self.charge_buffers();
        let ledger = &self.server.node.ledger;
        let is_awaited = ledger.is_awaited(self.now);
        self.queues.memory.excess = ledger.excess();
        if is_awaited || self.queues.memory.excess > 0 {
            // A socket is reported as writable only when megabytes are free, so only a write shows that a slow client reads.
            let readers =
                state.with_tokens().filter(|(_, it)| !it.session.delivery.backlog.is_empty());
            self.queues.dirty.extend(readers.map(|(token, _)| token));
            self.close_victims(state);
        }
    }

    /// Frees the buffers that hold nothing between two turns.
    pub(super) fn drop_spare_buffers(&mut self) {
        self.spare_out.clear();
        self.batch.drop_spares();
        self.trunks.buffer = Vec::new();
        *self.forwarder.read_buffer() = Vec::new();
    }

    /// Enters the worker's own buffers. The first worker's batch exists from the start, and counts like the rest of an empty server.
    pub(super) fn charge_buffers(&mut self) {
        let batch = match self.batch.memory() {
            bytes if bytes == 0 || self.number == 0 => 0,
            bytes => bytes + LISTS_BYTES + self.queues.memory.tables,
        };
        let spare = self.spare_out.iter().map(Vec::capacity).sum::<usize>()
            + self.batch.spare_bytes()
            + self.trunks.buffer.capacity()
            + self.forwarder.read_buffer().capacity();
        let old = std::mem::replace(&mut self.queues.memory.charged, batch + spare);
        self.server.node.ledger.change(Account::Workers, old, batch + spare);
    }

    #[cold]
    fn close_victims(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let ledger = &self.server.node.ledger;
        for client in state.clients.iter_mut().filter_map(|slot| slot.client.as_deref_mut()) {
            let charge = &mut client.connection.charge;
            if ledger.excess() > 0
                && ledger.is_huge(charge.held().largest_piece.max(charge.held().replies))
            {
                charge.overdraw(ledger);
            }
        }
        let holders = state.with_tokens().filter_map(|(token, it)| it.as_holder(token, self.now));
        for (token, verdict) in ledger.victims(holders.collect(), self.now) {
            let reason = match verdict {
                Verdict::BehindMessages => Reason::BehindMessages,
                Verdict::Stalled => Reason::Stalled,
            };
            self.close_for(state, token, reason);
        }
        self.queues.memory.excess = self.server.node.ledger.excess();
    }
}
