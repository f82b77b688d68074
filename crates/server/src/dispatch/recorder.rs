//! What is kept of a command that ran: counts, statistics by command, the logs of remarkable ones, latency
//! events. The same for a command alone, in a transaction, and at the end of its wait. It runs nothing.

use larder_store::keyspace::Located;
use std::sync::atomic::Ordering;

use larder_base::Slot;
use larder_base::time::Millis;
use larder_commands::{Args, Flags, Group};
use larder_diagnostics::observers;
use larder_engine::registry::Entry;

use crate::blocking::Waiter;
use crate::client::session::{Session, Via};
use crate::dispatch::lookups;
use crate::request::Request;
use crate::server::Server;
use crate::telemetry::hot_keys;
use crate::telemetry::key_events::Kind;
use crate::telemetry::stats::{CommandStats, Stats};

/// Where it is written.
pub struct CommandRecorder<'b> {
    /// For the logs.
    pub server: &'b Server,
    /// The worker's counts.
    pub stats: &'b mut Stats,
    /// The worker's statistics by command.
    pub commands: &'b mut [CommandStats],
    /// The moment of this loop turn.
    pub now: Millis,
}

/// A command that ran.
#[derive(Clone, Copy)]
pub struct CompletedCommand<'r> {
    /// Which.
    pub entry: Entry,
    /// The request.
    pub args: Args<'r>,
    /// How long it took.
    pub nanos: u64,
    /// Its reply is an error.
    pub failed: bool,
    /// Its reply.
    pub reply: &'r [u8],
    /// The bytes that `reply` lacks, because they are sent from their records.
    pub omitted: usize,
}

impl CompletedCommand<'_> {
    /// The bytes of the request as it came, in RESP.
    fn wire_bytes(&self) -> usize {
        let head = |length: usize| length.checked_ilog10().unwrap_or(0) as usize + "*1\r\n".len();
        let words = self.args.all().iter().map(|word| head(word.len()) + word.len() + "\r\n".len());
        head(self.args.len()) + words.sum::<usize>()
    }

    /// The bytes of its arguments and of its reply.
    #[inline(always)]
    fn bytes(&self) -> [u64; 2] {
        // The arguments lie in memory, so the sum of their lengths cannot wrap.
        let asked = self.args.all().iter().fold(0, |sum: usize, arg| sum.wrapping_add(arg.len()));
        [asked as u64, (self.reply.len() + self.omitted) as u64]
    }
}

impl CommandRecorder<'_> {
    /// Enters a command of this client.
    pub fn enter(&mut self, session: &Session, ran: &CompletedCommand<'_>) {
        self.enter_inlined(session, ran);
    }

    /// [`CommandRecorder::enter`] without a call, for the loops of the short paths.
    #[inline(always)]
    pub fn enter_inlined(&mut self, session: &Session, ran: &CompletedCommand<'_>) {
        self.stats.commands += 1;
        let is_counted = !(session.is_observer || ran.entry.control.is_some())
            || self.count_monitoring(session, ran);
        if is_counted && self.server.node.key_stats.hot.looks_at(self.stats.command_number()) {
            self.count_keys(session, *ran);
        }
        if is_counted && let Some(stats) = self.commands.get_mut(ran.entry.number(ran.args)) {
            stats.note(ran.nanos, ran.failed, self.server.node.latency.is_tracking());
        }
        if ran.failed {
            self.count_error(session, ran.reply);
        }
        let [asked, answered] = ran.bytes();
        if asked.wrapping_add(answered) >= hot_keys::LARGE_BYTES && is_counted {
            self.count_large(session, *ran);
        }
        let sizes = [ran.nanos / 1000, asked, answered];
        let mut logs = self.server.logs.iter().zip(sizes);
        // A delay that is noted takes milliseconds.
        if (ran.nanos >= 1_000_000 || logs.any(|(log, amount)| log.wants(amount)))
            && !ran.entry.command.flags.has(Flags::SKIP_SLOWLOG)
        {
            self.enter_remarkable(session, *ran, sizes);
        }
    }

    /// Counts the bytes of a command that no application has sent. Returns false if it would pass for an application's request in
    /// the statistics of commands and keys, as an observer's SCAN would.
    #[inline(never)]
    fn count_monitoring(&mut self, session: &Session, ran: &CompletedCommand<'_>) -> bool {
        let is_request = observers::is_request(ran.entry.command.name);
        if session.via == Via::Link || is_request && !session.is_observer {
            return true;
        }
        self.stats.monitoring_bytes_in += ran.wire_bytes() as u64;
        // All output of an observer is counted when it is sent.
        if !session.is_observer {
            self.stats.monitoring_bytes_out += ran.reply.len() as u64;
        }
        !is_request
    }

    #[cold]
    fn count_error(&mut self, session: &Session, reply: &[u8]) {
        if !session.running.error_is_counted.swap(false, Ordering::Relaxed) {
            self.stats.errors += 1;
            self.server
                .count_error_of(session, &String::from_utf8_lossy(reply.get(1..).unwrap_or(&[])));
        }
    }

    /// Counts a command for the slot statistics, the hot keys, and the hits and misses by name. The commands that a script calls
    /// count in its place.
    #[cold]
    fn count_keys(&self, session: &Session, ran: CompletedCommand<'_>) {
        let (hot, events) = (&self.server.node.key_stats.hot, &self.server.node.key_stats.events);
        let only_lookup = if events.is_on() { lookups::only_lookup(self.stats) } else { None };
        let (is_sampled, by_slot) =
            (hot.samples(self.stats.command_number()), self.server.node.key_stats.slots.is_on());
        if !(is_sampled || by_slot) || ran.entry.command.group == Group::Scripting {
            return;
        }
        let request =
            Request::resolve(&self.server.node.engine.keyspace, ran.entry, ran.args, None);
        let mask = self.server.node.engine.keyspace.routing_mask(session.db);
        if is_sampled && !request.keys.is_empty() {
            if events.is_on() && !ran.failed {
                self.count_reads(
                    session,
                    &request,
                    &lookups::results(&request, only_lookup, ran.reply),
                );
            }
            let routed = |at: Located| Located { slot: at.slot & mask, ..at };
            let keys = request.keys.iter().map(|key| (key.name, routed(key.at)));
            hot.count(session.db, keys, ran.bytes().iter().sum());
        }
        if by_slot {
            self.count_for_slot(&ran, &request, mask);
        }
    }

    /// Counts a large request or reply for the bandwidth of its keys.
    #[cold]
    fn count_large(&self, session: &Session, ran: CompletedCommand<'_>) {
        let (node, bytes) = (&self.server.node, ran.bytes().iter().sum());
        if ran.entry.command.group != Group::Scripting
            && node.key_stats.hot.samples_large(self.stats.command_number(), bytes)
        {
            let request = Request::resolve(&node.engine.keyspace, ran.entry, ran.args, None);
            let keys = request.keys.iter().map(|key| (key.name, key.at));
            node.key_stats.hot.count_large(session.db, keys, bytes);
        }
    }

    /// Records the hits and misses of a sampled request, or of some of its keys if they are many.
    fn count_reads(&self, session: &Session, request: &Request<'_>, results: &[Kind]) {
        let stats = &self.server.node.key_stats;
        let step = results.len().div_ceil(hot_keys::KEYS_MAX).max(1);
        let first = usize::try_from(self.stats.command_number() % step as u64).unwrap_or(0);
        for (key, kind) in request.keys.iter().zip(results).skip(first).step_by(step) {
            stats.events.count_read(session.db, key.name, *kind, stats.hot.weight() * step as u64);
        }
    }

    /// Counts a command for the routing slot of its first key, or the slot of its channel.
    fn count_for_slot(&self, ran: &CompletedCommand<'_>, request: &Request<'_>, mask: u16) {
        let (server, command, args) = (self.server, ran.entry.command, ran.args);
        let slot = match request.keys.first() {
            Some(key) => key.at.slot & mask,
            None if command.rules.touches.has_shard_channels() => Slot::of_key(args.at(1)).get(),
            None => return,
        };
        let received = ran.wire_bytes();
        let writes = command.flags.has(Flags::WRITE) && !ran.failed;
        let copied = if writes { received * server.replication.replicas.len() } else { 0 };
        server.node.key_stats.slots.count(
            slot,
            ran.nanos,
            received,
            ran.reply.len() + ran.omitted + copied,
        );
    }

    /// Logs a command that took long, or wanted or answered much.
    #[cold]
    fn enter_remarkable(&self, session: &Session, ran: CompletedCommand<'_>, sizes: [u64; 3]) {
        let sizes = sizes.map(|amount| i64::try_from(amount).unwrap_or(i64::MAX));
        for (log, amount) in self.server.logs.iter().zip(sizes) {
            // On a busy machine, an observer's commands would push those of the applications out.
            if log.wants(amount.unsigned_abs()) && !session.is_observer {
                let short =
                    crate::telemetry::commandlog::logged(ran.entry.command, ran.args, session.db);
                let (peer, name) = session.real_client();
                log.add(self.now.0 / 1000, amount, short, peer, name);
            }
        }
        let fast = ran.entry.command.flags.has(Flags::FAST);
        let event = if fast { "fast-command" } else { "command" };
        let [usec, ..] = sizes;
        self.server.node.latency.note(event, usec / 1000, self.now);
    }

    /// Enters a command to which its user lost the right while it waited: it was refused, and has not run.
    fn enter_revoked(&mut self, ran: &CompletedCommand<'_>) {
        if let Some(stats) = self.commands.get_mut(ran.entry.number(ran.args)) {
            stats.rejected += 1;
        }
        self.stats.errors += 1;
        self.server.count_error(&String::from_utf8_lossy(ran.reply.get(1..).unwrap_or(&[])));
    }

    /// Enters a command whose wait is over; its reply begins at `start` of what is to be sent, and is taken back if
    /// nobody wants it. A wait is no delay that somebody would have to look into: idle workers of a queue would
    /// fill the log of slow commands.
    pub fn end_wait(&mut self, session: &mut Session, waiter: &Waiter, start: usize) {
        session.running.claim = None;
        session.note_confirmation(start);
        let slices: Vec<&[u8]> = waiter.args.iter().map(Vec::as_slice).collect();
        debug_assert!(start <= session.out.len(), "the reply was appended at `start`");
        let reply = session.out.get(start..).unwrap_or(&[]);
        let ran = CompletedCommand {
            entry: waiter.entry,
            args: Args::new(&slices),
            nanos: waiter.worked.load(Ordering::Relaxed),
            failed: reply.first() == Some(&b'-'),
            reply,
            omitted: 0,
        };
        if ran.reply.starts_with(b"-NOPERM") {
            self.enter_revoked(&ran);
        } else {
            self.enter(session, &ran);
        }
        if waiter.unheard.load(Ordering::Relaxed) {
            session.out.truncate(start);
        }
        session.totals.commands += 1;
        // As if it had just asked: it could not be idle.
        session.active = self.now;
    }
}
