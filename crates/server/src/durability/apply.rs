//! Repeating what happened elsewhere: requests of a log or of a primary's stream, in order, on the data of this
//! server. Nothing is judged anew: what is due lives until the stream says that it goes, conditions and
//! limits were decided where the request was first run. It knows neither files nor links.
//!
//! The caller holds `Node::applier_state`, so that no cut falls between a change and its bytes in the journal. This file applies
//! one request of any kind. [`Applier::apply_all`] takes many at a time, and uses several threads when it is behind.

mod batch;
mod crew;
mod lane;
mod parallel;
#[cfg(test)]
mod parallel_tests;
mod serial;
mod stream;

use larder_base::rng::Rng;
use larder_commands::cost::{Estimate, LONG_NANOS};
use larder_commands::rules::Replay;
use larder_commands::{Args, CommandError, Flags, Run};
use larder_engine::Engine;
use larder_engine::record::note_keys;
use larder_engine::registry::Entry;
use larder_engine::reporting::Ready;
use larder_engine::request::{self, OwnedArgs};
use larder_persist::limits::TEXT_BYTES_MAX;
use larder_protocol::reply::{Reply, Version};
use larder_store::keyspace::Located;
use larder_store::{DbIndex, Settings, View};
use larder_tier::Claim;
use parking_lot::MutexGuard;
use smallvec::SmallVec;

pub use self::batch::Requests;
pub use self::crew::Crew;
pub use self::stream::{Progress, Source};
use super::host::DurabilityHost;
use super::{databases, marks, region_state};
use crate::durability::save;
use crate::execution::{Caller, Execution, Origin};
use crate::node::Node;
use crate::node::client_slots::WorkerState;
use crate::node::functions::FunctionRegistry;
use crate::request::Request;
use crate::scheduler::Ticket;
use crate::scheduler::rules::Work;
use crate::search;
use crate::system::clock::{Ticks, now};
use crate::tier;

/// Why a request cannot be repeated.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The command table has no such command.
    #[error("unknown command '{0}'")]
    Unknown(String),
    /// It is not one that changes data.
    #[error("command '{0}' has no place in a log or stream")]
    Misplaced(&'static str),
    /// It has too few or too many arguments, or they make no sense.
    #[error("bad arguments of '{0}'")]
    Arguments(&'static str),
    /// It was refused, though it had succeeded elsewhere: the copies differ.
    #[error("command '{name}' failed: {reason}")]
    Failed {
        /// The command.
        name: &'static str,
        /// Its error.
        reason: String,
    },
    /// It does not fit the data, where that is no fault of this server. It is recorded, and the stream can go on.
    #[error("command '{name}' failed: {reason}")]
    PassedOver {
        /// The command.
        name: &'static str,
        /// Its error.
        reason: String,
    },
    /// The link that it came over is not wanted any more; nothing was done.
    #[error("there is another primary now")]
    Outdated,
}

impl ApplyError {
    fn of(name: &'static str, fault: &CommandError, may_pass_over: bool) -> ApplyError {
        let reason = String::from_utf8_lossy(fault.as_bytes()).into_owned();
        match may_pass_over && fault.is_of_data() {
            true => ApplyError::PassedOver { name, reason },
            false => ApplyError::Failed { name, reason },
        }
    }
}

/// Whether a request has its place in the stream, and the next one may follow.
fn goes_on(result: &Result<(), ApplyError>) -> bool {
    matches!(result, Ok(()) | Err(ApplyError::PassedOver { .. }))
}

/// The error for a data command that failed. `generation` is that of the link, or `None` for an AOF.
#[cold]
fn failure(node: &Node, generation: Option<u64>, entry: Entry, fault: &CommandError) -> ApplyError {
    // The writer of an AOF would load the same: `redis.set_repl` can leave earlier writes out of the file. And the data of a
    // writable replica may differ on purpose.
    let may_pass_over = generation.is_none() || !node.config().replica_read_only;
    ApplyError::of(entry.command.name, fault, may_pass_over)
}

/// The settings without the limit on strings, which another `proto-max-bulk-len` may have decided.
fn replay_settings(engine: &Engine) -> Settings {
    let mut settings = Settings::clone(&engine.settings);
    settings.text_max =
        settings.text_max.max(usize::try_from(TEXT_BYTES_MAX).unwrap_or(usize::MAX));
    settings
}

/// What a request was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// A change, a part of a transaction, or a message: done or queued.
    Done,
    /// The primary is alive, nothing more.
    Ping,
    /// The primary wants to hear how far this server is.
    GetAck,
}

/// What a request is, if it concerns only the link.
fn link_message(args: Args<'_>) -> Option<Applied> {
    let kind = || if args.is(1, "GETACK") { Applied::GetAck } else { Applied::Ping };
    args.is(0, "REPLCONF").then(kind)
}

/// Room that is kept for the next answer.
const OUT_KEPT_BYTES: usize = 64 << 10;

/// A transaction that is being read.
struct Queue {
    /// The database that was selected when it began.
    begun: DbIndex,
    requests: Vec<(DbIndex, OwnedArgs)>,
    /// Its bytes, for the journal.
    raw: Vec<u8>,
}

/// Replays the requests of an AOF or of a primary's stream.
pub struct Applier<'s> {
    server: &'s dyn DurabilityHost,
    db: DbIndex,
    alone: bool,
    /// It only tries an AOF of some other server, which may have been a region or a node of a cluster.
    rehearses: bool,
    /// Which generation of links the requests come over, if they do.
    generation: Option<u64>,
    queue: Option<Queue>,
    rng: Rng,
    out: Vec<u8>,
    ready: Vec<Ready>,
}

/// Which slots a repetition locks.
#[derive(Clone, Copy)]
enum Slots {
    /// Those of the requests' keys.
    Declared,
    /// What it touches, in the exclusive section.
    All,
}

/// A state that is held while requests are repeated.
pub type ApplierGuard<'g> = MutexGuard<'g, WorkerState>;

impl<'s> Applier<'s> {
    /// One that begins in this database, outside of any transaction.
    pub fn new(server: &'s dyn DurabilityHost, db: DbIndex) -> Applier<'s> {
        let rng = Rng::new(now().0.cast_unsigned());
        let (out, ready) = (Vec::new(), Vec::new());
        Applier {
            server,
            db,
            alone: false,
            rehearses: false,
            generation: None,
            queue: None,
            rng,
            out,
            ready,
        }
    }

    /// What follows comes over a link of this generation, and counts only as long as that is wanted.
    pub fn serve_link(&mut self, generation: u64) {
        self.generation = Some(generation);
    }

    /// The same within the exclusive section, of what the journal knows already: it is not recorded, and nobody who
    /// waits for a key is served.
    pub fn alone(server: &'s dyn DurabilityHost) -> Applier<'s> {
        Applier { alone: true, ..Applier::new(server, DbIndex(0)) }
    }

    /// The same on a server that exists only to try an AOF.
    pub fn rehearsing(server: &'s dyn DurabilityHost) -> Applier<'s> {
        Applier { rehearses: true, ..Applier::alone(server) }
    }

    /// The database that is selected.
    pub fn database(&self) -> DbIndex {
        self.db
    }

    /// Whether a transaction has begun and not ended: its requests are not repeated yet.
    pub fn is_in_transaction(&self) -> bool {
        self.queue.is_some()
    }

    /// Repeats one request. `raw` is what it was in the stream; it is recorded with the change, if anything is
    /// recorded at all. The state is let go and taken again where the exclusive section is needed. Whoever
    /// calls this wakes workers (`Server::wake_all`) and readers of the journal afterwards.
    ///
    /// # Errors
    /// Why it cannot be repeated. Only what is `PassedOver` is recorded nevertheless. After any other error nothing
    /// more may be repeated, and a part of a transaction may have been run.
    pub fn apply(
        &mut self,
        applier_state: &mut ApplierGuard<'_>,
        args: Args<'_>,
        raw: &[u8],
    ) -> Result<Applied, ApplyError> {
        if let Some(message) = link_message(args).filter(|_| self.queue.is_none()) {
            self.record_stream_only(raw);
            return Ok(message);
        }
        let Some(entry) = self.server.engine().registry.find_recorded(args.at(0)) else {
            if args.is(0, region_state::RECORD) && self.queue.is_none() {
                return self.replay_region_state(applier_state, args, raw);
            }
            return Err(ApplyError::Unknown(String::from_utf8_lossy(args.at(0)).into_owned()));
        };
        let name = entry.command.name;
        if !entry.command.fits(args.len()) {
            return Err(ApplyError::Arguments(name));
        }
        let replay = entry.command.rules.replay;
        let selected = self.index(args.at(1)).filter(|_| replay == Replay::Select);
        match (replay, &mut self.queue) {
            (Replay::Begin, None) => {
                let (begun, raw) = (self.db, raw.to_vec());
                self.queue = Some(Queue { begun, requests: Vec::new(), raw });
            }
            (Replay::Begin, Some(_)) => return Err(ApplyError::Misplaced(name)),
            (Replay::Commit, _) => {
                let queue = self.queue.take().ok_or(ApplyError::Misplaced(name))?;
                self.run_transaction(applier_state, queue, raw)?;
            }
            (Replay::Select, queue) => {
                self.db = selected.ok_or(ApplyError::Arguments(name))?;
                match queue {
                    Some(queue) => queue.raw.extend_from_slice(raw),
                    None => self.record(raw),
                }
            }
            // It stands for what a script wrote for its primary's append-only file alone.
            (Replay::Heartbeat, Some(queue)) => queue.raw.extend_from_slice(raw),
            (_, Some(queue)) => {
                queue.raw.extend_from_slice(raw);
                queue.requests.push((self.db, request::owned(args)));
            }
            (Replay::Heartbeat, None) if let Some(updates) = marks::in_heartbeat(args) => {
                marks::replay(self.server.node(), updates);
                self.record(raw);
            }
            (Replay::Heartbeat, None) => {
                self.record_stream_only(raw);
                return Ok(Applied::Ping);
            }
            (_, None) => self.run(applier_state, entry, args, raw)?,
        }
        Ok(Applied::Done)
    }

    /// A transaction whose end was never read is forgotten, as if it had never begun; what it selected, too.
    pub fn give_up_transaction(&mut self) {
        if let Some(queue) = self.queue.take() {
            self.db = queue.begun;
        }
    }

    fn index(&self, text: &[u8]) -> Option<DbIndex> {
        let number = larder_base::number::parse_i64(text)?;
        let db = u8::try_from(number).ok()?;
        (self.rehearses || region_state::can_select(self.server.node(), db)).then_some(DbIndex(db))
    }

    fn replay_region_state(
        &mut self,
        applier_state: &mut ApplierGuard<'_>,
        args: Args<'_>,
        raw: &[u8],
    ) -> Result<Applied, ApplyError> {
        let replay = |this: &mut Self, _: &mut WorkerState| {
            region_state::replay(this.server.node(), args)
                .map_err(|reason| ApplyError::Failed { name: region_state::RECORD, reason })?;
            if this.generation.is_some() && !args.at(1).is_empty() {
                this.server.save_region_settings();
            }
            this.record(raw);
            Ok(())
        };
        // Marks alone change twice a second, and need no exclusive section.
        match args.at(1).is_empty() {
            true => replay(self, applier_state)?,
            false => self.exclusively(applier_state, replay)?,
        }
        Ok(Applied::Done)
    }

    fn records(&self) -> bool {
        !self.alone && self.server.engine().journal.is_active()
    }

    fn record(&self, raw: &[u8]) {
        if self.records() {
            self.server.engine().journal.append_raw(self.db, raw);
        }
    }

    fn record_stream_only(&self, raw: &[u8]) {
        if self.records() {
            self.server.engine().journal.append_stream_only(raw);
        }
    }

    /// One request outside of transactions.
    fn run(
        &mut self,
        applier_state: &mut ApplierGuard<'_>,
        entry: Entry,
        args: Args<'_>,
        raw: &[u8],
    ) -> Result<(), ApplyError> {
        let (server, db) = (self.server, self.db);
        if matches!(entry.command.run, Run::Control) {
            self.check_control(entry, args)?;
            let changes = entry.command.flags.has(Flags::WRITE)
                || entry.command.rules.replay == Replay::Functions;
            let change = |this: &mut Self, state: &mut WorkerState| {
                this.control(state, db, entry, args)?;
                if changes {
                    this.record(raw);
                } else {
                    // A message is heard once.
                    this.record_stream_only(raw);
                }
                Ok(())
            };
            let result = if changes {
                self.exclusively(applier_state, change)
            } else {
                change(self, applier_state)
            };
            self.serve(applier_state);
            return result;
        }
        let request = [(db, Request::resolve(&server.engine().keyspace, entry, args, None))];
        let _fetched = self.fetch(applier_state, &request)?;
        if entry.command.needs_whole_keyspace(args) {
            let result = self.exclusively(applier_state, |this, state| {
                this.repeat(state, Slots::All, &request, Some(raw))
            });
            self.serve(applier_state);
            return result;
        }
        let result = self.repeat(applier_state, Slots::Declared, &request, Some(raw));
        self.serve(applier_state);
        result
    }

    /// A whole transaction, of which nobody sees a part.
    fn run_transaction(
        &mut self,
        applier_state: &mut ApplierGuard<'_>,
        mut queue: Queue,
        raw: &[u8],
    ) -> Result<(), ApplyError> {
        queue.raw.extend_from_slice(raw);
        let server = self.server;
        let slices: Vec<(DbIndex, Vec<&[u8]>)> = queue
            .requests
            .iter()
            .map(|(db, words)| (*db, words.iter().map(Vec::as_slice).collect()))
            .collect();
        let mut requests = Vec::new();
        let mut needs_all = false;
        for (db, words) in &slices {
            let args = Args::new(words);
            let Some(entry) = server.engine().registry.find_recorded(args.at(0)) else {
                let name = String::from_utf8_lossy(args.at(0)).into_owned();
                return Err(ApplyError::Unknown(name));
            };
            if !entry.command.fits(args.len()) {
                return Err(ApplyError::Arguments(entry.command.name));
            }
            if matches!(entry.command.run, Run::Control) {
                self.check_control(entry, args)?;
                needs_all |=
                    !matches!(entry.command.rules.replay, Replay::Publish | Replay::PublishToShard);
            }
            needs_all |= entry.command.needs_whole_keyspace(args);
            requests.push((*db, Request::resolve(&server.engine().keyspace, entry, args, None)));
        }
        let _fetched =
            self.fetch(applier_state, &requests).inspect_err(|_| self.db = queue.begun)?;
        let result = if needs_all {
            self.exclusively(applier_state, |this, state| {
                let mut result = Ok(());
                for part in &requests {
                    let (db, Request { entry, args, .. }) = part;
                    let one = if matches!(entry.command.run, Run::Control) {
                        this.control(state, *db, entry, *args)
                    } else {
                        let whole = entry.command.flags.has(Flags::WHOLE_KEYSPACE);
                        let slots = if whole { Slots::All } else { Slots::Declared };
                        this.repeat(state, slots, std::slice::from_ref(part), None)
                    };
                    if !goes_on(&one) {
                        return one;
                    }
                    result = result.and(one);
                }
                this.record(&queue.raw);
                result
            })
        } else {
            // A subscriber must find the transaction's writes, so its messages come last.
            let messages: Vec<_> =
                requests.extract_if(.., |(_, it)| it.entry.control.is_some()).collect();
            let mut result =
                self.repeat(applier_state, Slots::Declared, &requests, Some(&queue.raw));
            for (db, Request { entry, args, .. }) in &messages {
                if goes_on(&result) {
                    result = result.and(self.control(applier_state, *db, entry, *args));
                }
            }
            result
        };
        if let Err(ApplyError::Outdated) = result {
            // As if it had never begun.
            self.db = queue.begun;
        }
        self.serve(applier_state);
        result
    }

    /// Reads the cold values of some requests. Its state is free meanwhile, so that a slow disk holds up no client.
    #[inline]
    fn fetch(
        &self,
        applier_state: &mut ApplierGuard<'_>,
        requests: &[(DbIndex, Request<'_>)],
    ) -> Result<Option<Claim>, ApplyError> {
        let server = self.server;
        let (Some(tier), Some((_, first))) = (server.tier().get(), requests.first()) else {
            return Ok(None);
        };
        let keys = requests.iter().flat_map(|(db, request)| {
            request.keys_with_values(server.engine()).map(|key| (*db, key.name))
        });
        let mut claim = Claim::new(&tier.reads);
        let reads = tier.claim_all(&mut claim, &server.engine().keyspace, keys);
        match self.generation.filter(|_| !reads.is_empty()) {
            Some(generation) => {
                MutexGuard::unlocked(applier_state, || tier.wait_for(&reads));
                if generation != server.primary_generation() {
                    return Err(ApplyError::Outdated);
                }
            }
            None => tier.wait_for(&reads),
        }
        match claim.failure().map(tier::unreadable) {
            Some(reason) => Err(ApplyError::of(first.entry.command.name, &reason.into(), false)),
            None => Ok(Some(claim)),
        }
    }

    /// Data commands, with all their slots locked. They run up to the first error that is not passed over.
    fn repeat(
        &mut self,
        state: &mut WorkerState,
        slots: Slots,
        requests: &[(DbIndex, Request<'_>)],
        raw: Option<&[u8]>,
    ) -> Result<(), ApplyError> {
        let records = self.records();
        let Applier { server, db: selected, generation, rng, out, ready, .. } = self;
        let settings = replay_settings(server.engine());
        let (keyspace, settings) = (&server.engine().keyspace, &settings);
        let db = requests.first().map_or(*selected, |(db, _)| *db);
        out.clear();
        let view = || match slots {
            Slots::Declared => {
                let keys = requests
                    .iter()
                    .flat_map(|(db, request)| request.keys.iter().map(|key| (*db, key.at)));
                let keys: SmallVec<[(DbIndex, Located); 4]> = keys.collect();
                keyspace.view_many(settings, db, &keys, now())
            }
            Slots::All => keyspace.view_all(settings, db, now()),
        };
        let reply = Reply::new(out, Version::Resp2);
        let mut execution =
            Execution::begin(server.engine(), Origin::Replay, Caller::NONE, reply, rng, view);
        execution.keys().count_at_end();
        let ticket = match slots {
            Slots::Declared => enter_if_long(server.node(), requests, execution.keys()),
            Slots::All => None,
        };
        let mut result = Ok(());
        let mut begun = Ticks::now();
        let tracks = server.node().latency.is_tracking();
        for (db, request) in requests {
            if execution.keys().db() != *db {
                execution.keys().select(*db);
            }
            let outcome = execution.call(request, ready);
            let failed = outcome.is_err();
            if let Err(fault) = outcome {
                result = Err(failure(server.node(), *generation, request.entry, &fault));
            }
            // No client reads the answers.
            execution.reply().truncate(0);
            let ended = Ticks::now();
            let nanos = ended.nanos_since(std::mem::replace(&mut begun, ended));
            state.count(request.entry.number(request.args), nanos, failed, tracks);
            if !goes_on(&result) {
                break;
            }
        }
        if let Some(raw) = raw.filter(|_| records && goes_on(&result)) {
            let end = server.engine().journal.append_raw(*selected, raw);
            requests
                .iter()
                .for_each(|(_, request)| note_keys(&server.engine().changed, end, request));
        }
        execution.commit(&mut state.stats, ready);
        drop(execution);
        if let Some(ticket) = ticket {
            drop(ticket);
            server.node().wake_waiters();
        }
        // Nor may a huge one hold memory.
        out.shrink_to(OUT_KEPT_BYTES);
        result
    }

    /// Which control commands a stream may hold. One that cannot be repeated must not be recorded: what is followed goes
    /// on behind that.
    fn check_control(&self, entry: Entry, args: Args<'_>) -> Result<(), ApplyError> {
        let has = |at| self.index(args.at(at)).is_some();
        let name = entry.command.name;
        match entry.command.rules.replay {
            Replay::Swap if !has(1) || !has(2) => Err(ApplyError::Arguments(name)),
            Replay::FlushDatabase | Replay::FlushAll | Replay::Swap => Ok(()),
            Replay::Publish | Replay::PublishToShard => Ok(()),
            Replay::Functions if FunctionRegistry::is_change(args) => Ok(()),
            Replay::Index(_) => Ok(()),
            Replay::Cluster if self.server.engine().settings.in_cluster || self.rehearses => Ok(()),
            _ => Err(ApplyError::Misplaced(name)),
        }
    }

    /// What changes no single key: databases as a whole, and messages.
    fn control(
        &mut self,
        state: &mut WorkerState,
        db: DbIndex,
        entry: Entry,
        args: Args<'_>,
    ) -> Result<(), ApplyError> {
        let (server, name) = (self.server, entry.command.name);
        let begun = Ticks::now();
        let stats = &mut state.stats;
        match entry.command.rules.replay {
            Replay::FlushDatabase => {
                stats.dirty += databases::flush_unshared(server, db, now(), false);
                databases::tell_flushed(server.engine());
            }
            Replay::FlushAll => {
                stats.dirty += databases::flush_all(server, now(), false);
                save::follow_flush(server);
            }
            Replay::Swap => {
                let (Some(a), Some(b)) = (self.index(args.at(1)), self.index(args.at(2))) else {
                    return Err(ApplyError::Arguments(name));
                };
                databases::swap(server.engine(), a, b, now(), &mut self.ready);
                stats.dirty += 1;
            }
            Replay::Functions => {
                server
                    .node()
                    .functions
                    .repeat(args)
                    .map_err(|fault| ApplyError::of(name, &fault, false))?;
                stats.dirty += 1;
            }
            Replay::Index(kind) => {
                search::stored::replay(server, kind, args);
                stats.dirty += 1;
            }
            Replay::Cluster if self.rehearses => {}
            Replay::Cluster => {
                // The end of an import can delete the keys of whole slots.
                server.engine().changed.forget(server.engine().journal.end().plus(1));
                server.replay_cluster_command(args).map_err(|_| ApplyError::Arguments(name))?
            }
            Replay::Publish => {
                server.engine().publish(args.at(1), args.at(2));
            }
            Replay::PublishToShard => {
                server.engine().publish_shard(args.at(1), args.at(2));
            }
            _ => return Err(ApplyError::Misplaced(name)),
        }
        let nanos = Ticks::now().nanos_since(begun);
        state.count(entry.number(args), nanos, false, server.node().latency.is_tracking());
        Ok(())
    }

    /// Those who wait for a key here (on a replica that takes writes).
    fn serve(&mut self, state: &mut WorkerState) {
        if !self.ready.is_empty() {
            let mut ready = std::mem::take(&mut self.ready);
            if !self.alone {
                self.server.node().serve_ready(&mut ready, now(), &mut state.stats, &mut self.rng);
            }
            ready.clear();
            self.ready = ready;
        }
    }

    /// Lets the own state go for the exclusive section, in which it is locked again. Until that begins this server may
    /// have become a primary, or follow another one.
    fn exclusively(
        &mut self,
        applier_state: &mut ApplierGuard<'_>,
        change: impl FnOnce(&mut Self, &mut WorkerState) -> Result<(), ApplyError>,
    ) -> Result<(), ApplyError> {
        if self.alone {
            return change(self, applier_state);
        }
        let server = self.server;
        let mut own = WorkerState::default();
        let result = MutexGuard::unlocked(applier_state, || {
            server.node().exclusively(|_| {
                let wanted = server.primary_generation();
                if self.generation.is_some_and(|generation| generation != wanted) {
                    return Err(ApplyError::Outdated);
                }
                let result = change(self, &mut own);
                // No list of keys describes a flush or a swap of databases.
                server.engine().changed.forget(server.engine().journal.end());
                result
            })
        });
        applier_state.add_counts(&own);
        result
    }
}

/// Enters long commands with the scheduler, so that no event loop waits for their slots or for the applier.
fn enter_if_long(
    node: &Node,
    requests: &[(DbIndex, Request<'_>)],
    view: &View<'_>,
) -> Option<Ticket> {
    let estimates = requests.iter().map(|(_, request)| request.estimate(view));
    let estimate = estimates.fold(Estimate::default(), Estimate::plus);
    (estimate.nanos >= LONG_NANOS).then(|| {
        view.mark_as_long();
        let command = match requests {
            [(_, only)] => only.entry.command.name,
            _ => "exec",
        };
        node.scheduler.enter(Work { client: 0, command, is_script: false })
    })
}

#[cfg(test)]
#[path = "apply_tests.rs"]
pub(crate) mod tests;
