//! Runs data commands: for clients, transactions, scripts, clients whose wait for a key ends, slot
//! moves, and what an AOF or a primary replays. It knows no connection, no thread and no file.

use std::sync::Arc;

use larder_base::modules::Dialect;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_commands::omitted::Omitted;
use larder_commands::{
    CacheCounts, Command, CommandError, Context, Effects, Flags, KeyFilter, Outcome, Run,
};
use larder_protocol::reply::Reply;
use larder_store::key_history::{Author, Signature};
use larder_store::keyspace::Located;
use larder_store::view::DeferredCounts;
use larder_store::{DbIndex, ExpiryMode, View};
use smallvec::SmallVec;

use crate::Engine;
use crate::counts::Counts;
use crate::record::{self, Copies, Unit};
use crate::region_writes;
use crate::reporting::{self, Ready};
use crate::request::Request;
use crate::restrictions::Restriction;
use crate::tracking::Tracker;

/// Where the commands of an execution come from. It decides whether they may block and how they are journaled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin<'k> {
    /// A client's single command, which may block.
    Client,
    /// A blocked command that runs again.
    Unblocked {
        /// The key that became ready.
        key: &'k [u8],
        /// Its other keys whose new elements are for clients that have waited longer.
        reserved: &'k [&'k [u8]],
        /// Its client, for the history of keys.
        author: Author,
    },
    /// A transaction. Its effects are journaled as one unit.
    Transaction,
    /// A script. Its effects are journaled as one unit.
    Script,
    /// The server itself, such as MIGRATE when it deletes a key.
    Server,
    /// Another node that sends the keys of a slot. Expired keys stay until that node deletes them.
    Import,
    /// An AOF or a primary. Expired keys stay, and the caller journals the bytes as they came.
    Replay,
}

/// The client for which commands run.
pub struct Caller {
    /// Its number, or 0 if no client causes the commands.
    pub id: u64,
    /// Remembers the keys that the client reads, if it caches them.
    pub tracker: Option<Arc<Tracker>>,
    /// The length of output at which its connection is closed, so that a handler can stop writing there.
    pub reply_max: usize,
    /// Memory was full when its request was admitted.
    pub lacks_memory: bool,
    /// The error that its writes get at present, because they could be lost.
    pub write_refusal: Option<CommandError>,
    /// Whose JSON replies it expects.
    pub dialect: Dialect,
}

impl Caller {
    /// No client.
    pub const NONE: Caller = Caller {
        id: 0,
        tracker: None,
        reply_max: usize::MAX,
        lacks_memory: false,
        write_refusal: None,
        dialect: Dialect::Redis,
    };
}

/// Commands that run under one set of slot locks: [`begin`](Self::begin), [`call`](Self::call) for each command, and
/// [`commit`](Self::commit).
pub struct Execution<'e, 'a> {
    engine: &'e Engine,
    context: Context<'a>,
    origin: Origin<'a>,
    caller: Caller,
    /// The effects of a transaction or script that are not yet journaled.
    unit: Option<Unit<'e>>,
}

impl<'e, 'a> Execution<'e, 'a> {
    /// Begins on the slots of a view. More can be locked through [`keys`](Self::keys) before the first call.
    #[inline(always)]
    pub fn begin(
        engine: &'e Engine,
        origin: Origin<'a>,
        mut caller: Caller,
        reply: Reply<'a>,
        rng: &'a mut Rng,
        view: impl FnOnce() -> View<'a>,
    ) -> Execution<'e, 'a> {
        let records = origin != Origin::Replay && engine.journal.records_effects();
        let is_unit = matches!(origin, Origin::Transaction | Origin::Script);
        // The view comes from a function so that it is built in place: it is large, and every command has one.
        let mut keys = view();
        if is_unit {
            keys.count_at_end();
        }
        Execution {
            engine,
            context: Context {
                settings: keys.settings(),
                keys,
                reply,
                omitted: None,
                effects: Effects::new(records),
                rng,
                may_block: matches!(origin, Origin::Client | Origin::Unblocked { .. }),
                in_script: origin == Origin::Script,
                dialect: caller.dialect,
                ready: if let Origin::Unblocked { key, .. } = origin { Some(key) } else { None },
                reserved: if let Origin::Unblocked { reserved, .. } = origin {
                    reserved
                } else {
                    &[]
                },
                reply_max: caller.reply_max,
                lacks_memory: caller.lacks_memory,
                write_refusal: caller.write_refusal.take(),
                cache_counts: CacheCounts::default(),
                listable: None,
            },
            origin,
            caller,
            unit: is_unit.then(|| Unit::of(engine.effect_log())),
        }
    }

    /// Begins the next command of a client or a stream after a [`commit`](Self::commit), and locks the slot of its only key. This costs
    /// much less than a new execution. Returns false if another thread holds that slot.
    #[inline(always)]
    pub fn try_begin_again(&mut self, key: &[u8], at: Located) -> bool {
        debug_assert!(
            matches!(self.origin, Origin::Client | Origin::Replay),
            "the other origins commit once"
        );
        self.context.effects.clear();
        self.context.keys.try_begin_again(key, at)
    }

    /// Begins the next command of a batch, whose keys all lie in one [reserved](larder_store::view::Reservation) slot.
    #[inline]
    pub fn begin_reserved(&mut self, slot: (DbIndex, u16), request: &Request<'_>) {
        debug_assert!(self.origin == Origin::Replay, "only a stream is applied in batches");
        self.context.effects.clear();
        self.context.keys.begin_reserved(slot, request.keys.iter().map(|key| (key.name, key.at)));
    }

    /// As [`commit`](Self::commit) for such a command, whose slot stays reserved.
    #[inline]
    pub fn commit_reserved(
        &mut self,
        counts: &mut impl Counts,
        ready: &mut Vec<Ready>,
        deferred: &mut DeferredCounts,
    ) {
        reporting::report(self.engine, &mut self.context.keys, self.caller.id, ready);
        self.context.keys.end_reserved(deferred);
        self.commit(counts, ready);
    }

    /// The locked slots.
    #[inline]
    pub fn keys(&mut self) -> &mut View<'a> {
        &mut self.context.keys
    }

    /// The replies so far.
    #[inline]
    pub fn reply(&mut self) -> &mut Reply<'a> {
        &mut self.context.reply
    }

    /// Lets the following call leave large strings out of its reply.
    pub fn omit_into(&mut self, omitted: &'a mut Omitted) {
        self.context.omitted = Some(omitted);
    }

    /// Limits the keys that the following calls list.
    #[inline]
    pub fn set_listable(&mut self, filter: Option<KeyFilter>) {
        self.context.listable = filter;
    }

    /// Chooses the copies that get the effects of the following calls of a script.
    pub fn set_copies(&mut self, copies: Copies) {
        let Some(unit) = &mut self.unit else {
            unreachable!("{:?} cannot choose its copies", self.origin)
        };
        unit.copies = copies;
    }

    /// Says whether the following calls of a transaction come from one of its scripts.
    pub fn set_in_script(&mut self, in_script: bool) {
        self.context.in_script = in_script;
    }

    /// Adds an encoded message that a transaction has published to its effects.
    pub fn add_message(&mut self, bytes: &[u8]) {
        let Some(unit) = &mut self.unit else {
            unreachable!("{:?} journals each command at once", self.origin)
        };
        unit.add_message(bytes);
    }

    /// Runs one data command and records what it did. An error is also written as the reply. Keys that can serve blocked
    /// clients may be added to `ready`.
    ///
    /// # Errors
    /// The command's own error, or that it touched a key which it does not declare: nothing is stored under such a key.
    #[inline]
    pub fn call(
        &mut self,
        request: &Request<'_>,
        ready: &mut Vec<Ready>,
    ) -> Result<Outcome, CommandError> {
        self.call_as(request, ready, self.engine.restrictions.has(Restriction::Tiered))
    }

    /// The same for a caller that has seen under the lock that the command needs no cold value.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    #[inline]
    pub fn call_in_memory(
        &mut self,
        request: &Request<'_>,
        ready: &mut Vec<Ready>,
    ) -> Result<Outcome, CommandError> {
        self.call_as(request, ready, false)
    }

    #[inline(always)]
    fn call_as(
        &mut self,
        request: &Request<'_>,
        ready: &mut Vec<Ready>,
        may_be_cold: bool,
    ) -> Result<Outcome, CommandError> {
        let start = self.context.reply.len();
        let outcome = match may_be_cold {
            true => self.run_with_values(request),
            false => self.run_handler(request),
        };
        let Context { keys, reply, may_block, .. } = &mut self.context;
        match &outcome {
            Err(fault) => {
                reply.truncate(start);
                reply.error_bytes(fault.as_bytes());
            }
            // Where nothing may block, the timeout is over at once.
            Ok(Outcome::Wait(_)) if !*may_block => reply.null_array(),
            Ok(_) => {}
        }
        if let Some(tracker) = &self.caller.tracker {
            // Earlier changes, such as the expiry of this key, are reported first. Reported later, they would make the
            // tracking table forget what is read now.
            reporting::report(self.engine, keys, tracker.id, ready);
            reporting::remember(self.engine, tracker, keys, request);
        }
        outcome
    }

    /// Brings the cold values of the request's keys into memory first, so that a handler never begins without them.
    #[inline(never)]
    fn run_with_values(&mut self, request: &Request<'_>) -> Result<Outcome, CommandError> {
        let engine = self.engine;
        let lent = self.context.keys.lend(request.keys_with_values(engine).map(|key| key.name))?;
        let outcome = self.run_handler(request);
        // A merge may change values outside the handler.
        if !request.is_merged(engine) {
            self.context.keys.give_back(lent);
        }
        outcome
    }

    #[inline(always)]
    fn run_handler(&mut self, request: &Request<'_>) -> Result<Outcome, CommandError> {
        let Execution { engine, context, origin, unit, caller } = self;
        let command = request.entry.command;
        let Run::Data(handler) = command.run else { return Err(misplaced(request)) };
        let before = context.keys.tally.changes();
        context.keys.set_command(request.entry.own_number());
        let own = !matches!(origin, Origin::Import | Origin::Replay);
        context.keys.set_expiry_mode(match own {
            true => expiry_mode(engine, command),
            false => ExpiryMode::Keep,
        });
        let outcome =
            match engine.restrictions.has_any([Restriction::Region, Restriction::ImportGuard]) {
                true if own && command.flags.has(Flags::WRITE) => {
                    // The server's own deletions drop keys that have moved to another node.
                    let client = (*origin != Origin::Server).then_some(caller.id);
                    run_restricted_write(engine, context, unit.as_mut(), client, request)
                }
                _ => context.run(handler, request.args),
            };
        let ok = matches!(outcome, Ok(Outcome::Done));
        if context.effects.are_wanted() {
            if let Some(unit) = unit {
                unit.add_gone(&mut context.keys);
                let changes = context.keys.tally.changes() - before;
                unit.add(request, &mut context.effects, changes, ok);
            } else {
                record::record(engine.effect_log(), context, request, before, ok);
            }
            if *origin != Origin::Client {
                context.effects.clear();
            }
        } else if own && engine.keyspace.is_passive() {
            engine.own_deadlines.note(&mut context.keys, request);
        }
        if context.keys.take_strayed() {
            return Err(strayed(engine, request, &mut context.keys));
        }
        outcome
    }

    /// Takes the effects of a transaction or script that [`commit`](Self::commit) would journal, for a caller that
    /// journals them itself or discards them. No call may follow.
    pub fn take_unit(&mut self) -> Option<Unit<'e>> {
        self.unit.take()
    }

    /// Journals what is left, counts the work, notifies the clients that watch, cache or wait for the changed keys, and
    /// unlocks the slots. The history of keys records none of the removals, so this is for work that only repeats or moves data.
    #[inline(always)]
    pub fn commit(&mut self, counts: &mut (impl Counts + ?Sized), ready: &mut Vec<Ready>) {
        self.commit_signed(counts, ready, || None);
    }

    /// The same for a client's commands. `author` is called only if they have removed a key.
    #[inline(always)]
    pub fn commit_by(
        &mut self,
        counts: &mut (impl Counts + ?Sized),
        ready: &mut Vec<Ready>,
        author: impl FnOnce() -> Author,
    ) {
        self.commit_signed(counts, ready, || Some(Signature::of(author())));
    }

    /// The same with any signature, or none.
    #[inline(always)]
    pub fn commit_signed(
        &mut self,
        counts: &mut (impl Counts + ?Sized),
        ready: &mut Vec<Ready>,
        signature: impl FnOnce() -> Option<Signature>,
    ) {
        let keys = &mut self.context.keys;
        if keys.has_unsigned_removals() {
            let is_in_script = self.origin == Origin::Script;
            keys.sign_removals(signature().map(|it| Signature { is_in_script, ..it }));
        }
        if self.unit.is_some()
            && let Some(unit) = self.unit.take()
        {
            unit.record(keys.db());
        }
        counts.count(&keys.tally);
        if self.context.cache_counts != CacheCounts::default() {
            counts.count_cache(std::mem::take(&mut self.context.cache_counts));
        }
        reporting::publish_changes(self.engine, keys, self.caller.id, ready);
    }
}

/// Runs a write in a region or under an import guard. `client` is `None` for the server's own deletions.
#[inline(never)]
fn run_restricted_write(
    engine: &Engine,
    context: &mut Context<'_>,
    unit: Option<&mut Unit<'_>>,
    client: Option<u64>,
    request: &Request<'_>,
) -> Result<Outcome, CommandError> {
    let Run::Data(handler) = request.entry.command.run else { return Err(misplaced(request)) };
    if let Some(client) = client.filter(|_| engine.restrictions.has(Restriction::ImportGuard)) {
        engine.import_guards.admit(client, context.keys.db(), request, &engine.restrictions)?;
    }
    if engine.restrictions.has(Restriction::Region) {
        if client.is_some() {
            return region_writes::run(engine, context, unit, request, handler);
        }
        region_writes::expire_due(engine, &mut context.keys, unit, request);
    }
    context.run(handler, request.args)
}

/// The slots that one request needs, in the exclusive section: others are locked only by a command that says so of itself.
pub fn view_for<'s>(
    engine: &'s Engine,
    db: DbIndex,
    request: &Request<'_>,
    now: Millis,
) -> View<'s> {
    let (keyspace, settings) = (&engine.keyspace, &engine.settings);
    if request.entry.command.flags.has(Flags::WHOLE_KEYSPACE) {
        return keyspace.view_all(settings, db, now);
    }
    let places: SmallVec<[Located; 4]> = request.keys.iter().map(|key| key.at).collect();
    keyspace.view(settings, db, &places, now)
}

/// What becomes of what is due when a command meets it. While writes are held back nothing changes, not even by looking at
/// it, nor in a replica; but who writes into one begins with what it sees: nothing of what is due may live on in it.
#[inline]
pub fn expiry_mode(engine: &Engine, command: &Command) -> ExpiryMode {
    let stands_still = engine.keyspace.is_passive() || engine.restrictions.has(Restriction::Paused);
    match stands_still && !command.flags.has(Flags::WRITE) {
        true => ExpiryMode::Hide,
        false => ExpiryMode::Delete,
    }
}

#[cold]
fn misplaced(request: &Request<'_>) -> CommandError {
    CommandError::new(format!("ERR '{}' is not a data command", request.entry.command.name))
}

#[cold]
fn strayed(engine: &Engine, request: &Request<'_>, keys: &mut View<'_>) -> CommandError {
    if let Some(reason) = keys.take_unreadable() {
        return reason.into();
    }
    let name = request.entry.command.name;
    engine.host.warn(&format!(
        "The command '{name}' touched a key that it does not declare; it was refused. This is a fault of Larder."
    ));
    CommandError::new(format!("ERR '{name}' touched a key that it does not declare"))
}
