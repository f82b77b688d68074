//! Runs FT.SEARCH, FT.AGGREGATE and FT.TAGVALS on this node's keys.
//!
//! A query holds the index's lock only for one step, and one slot at a time. If its first turn is not enough, it leaves its
//! state in the session and goes on as a long request. It pauses in the same way for a busy slot, a cold value or other work.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_acl::{CommandId, KeyUse, User};
use larder_base::Rng;
use larder_base::limits::MIB;
use larder_base::modules::Dialect;
use larder_base::slot::Slot;
use larder_base::time::Millis;
use larder_cluster::SlotSet;
use larder_commands::cost::Estimate;
use larder_commands::{Args, CommandError};
use larder_engine::request::{self, OwnedArgs};
use larder_search::limits::RESULT_BYTES_MAX;
use larder_search::{Error, Job, Kind, Next, Partial, Request, Scope, shown};
use larder_store::keyspace::{Ahead, Located};
use larder_store::{ExpiryMode, Keyspace, RecordRef};
use smallvec::SmallVec;

use crate::client::flow::Wait;
use crate::client::session::{Place, Session};
use crate::control::all_slots;
use crate::dispatch::outcome::Retry;
use crate::dispatch::runner::Call;
use crate::node::disk_wait;
use crate::search::cursors::{Opening, Owner};
use crate::search::rights::acl_call;
use crate::search::{INDEXED, LiveIndex, Progress, documents, fault};
use crate::server::Server;
use crate::system::clock::Instant;

/// How long a request works on the event loop, and between two checks of its timeout.
pub(super) const TURN: Duration = Duration::from_millis(1);
/// How long a query keeps its thread of the pool while other work waits.
const POOL_TURN: Duration = Duration::from_millis(5);

/// A query that has begun.
struct Query {
    index: Arc<LiveIndex>,
    generation: u64,
    request: Arc<Request>,
    /// How many of the fields it waits for.
    fields: usize,
    began: Instant,
    /// The job and its moment, once the index has caught up.
    job: Option<(Job, Millis)>,
    /// The keys whose values were last asked of the storage tier.
    fetched: Vec<Vec<u8>>,
    /// It has used up a whole turn.
    is_long: bool,
}

/// A query between two turns, with what it was asked.
struct Paused {
    query: Query,
    words: OwnedArgs,
    slots: Option<SlotSet>,
}

/// Why a turn has ended.
enum Stop {
    Done(Partial),
    Pause(Retry),
}

/// Answers a query from this node's keys alone.
pub(super) fn answer(
    call: &mut Call<'_, '_, '_>,
    kind: Kind,
    args: Args<'_>,
) -> Result<(), CommandError> {
    if !all_slots::has_all_keys(call, INDEXED, args)? {
        return Ok(());
    }
    match run_local(call, kind, args.at(1), args.from(1), None)? {
        Some((request, partial)) if request.has_cursor() => {
            let server = call.runner.server;
            let index = server
                .search
                .find(args.at(1))
                .ok_or_else(|| no_such_index(kind, args.at(1), call.dialect()))?;
            let opening = opening(server, call.session, &index, call.runner.rng.next_u64());
            opening.reply(&request, vec![partial], &mut call.reply()).map_err(fault)
        }
        Some((request, partial)) => request.reply(vec![partial], &mut call.reply()).map_err(fault),
        None => Ok(()),
    }
}

/// Parses a query and its options, and gives it this node's limit of memory and the session's dialect.
///
/// # Errors
/// As [`Request::parse`].
pub fn parse(
    server: &Server,
    session: &Session,
    kind: Kind,
    index: &LiveIndex,
    words: &[&[u8]],
    dialect: usize,
) -> Result<Request, CommandError> {
    let reply_dialect = server.dialects.of(session.audience);
    let read = |dialect| Request::parse(kind, &index.schema, words, dialect);
    let parsed = match read(dialect) {
        // Valkey has only dialect 2. Other clients keep the syntax errors of Redis.
        Err(error) if dialect == 1 && reply_dialect != Dialect::Redis => read(2).or(Err(error)),
        parsed => parsed,
    };
    let mut request = parsed.map_err(fault)?;
    request.growth_bytes_max = result_bytes_max(server);
    request.reply_dialect = reply_dialect;
    Ok(request)
}

/// The grammar of a session's queries that name none. Valkey has only dialect 2, so a client that gets its replies gets that too.
pub fn default_dialect(server: &Server, session: &Session) -> usize {
    let configured = server.node.config().search_default_dialect;
    match server.dialects.of(session.audience) {
        Dialect::Valkey => configured.max(2),
        Dialect::Redis | Dialect::Mixed => configured,
    }
}

/// Prepares a cursor for a session's query on an index.
pub fn opening(server: &Server, session: &Session, index: &LiveIndex, random: u64) -> Opening {
    Opening {
        cursors: Arc::clone(server.search.cursors()),
        index: index.name.clone(),
        owner: Owner::of(session),
        node: super::cursors::own_id(server),
        rng: Rng::new(random),
        bytes_max: result_bytes_max(server),
    }
}

/// Runs a query on the keys of some slots, or of all. `words` are the client's name for the index, which may be an
/// alias of `name`, the query and the options.
///
/// Returns `None` if the query has not finished. The request is then dispatched again, and must call this again.
///
/// # Errors
/// The query is refused, has timed out, or has too large a result.
pub fn run_local(
    call: &mut Call<'_, '_, '_>,
    kind: Kind,
    name: &[u8],
    words: &[&[u8]],
    slots: Option<&SlotSet>,
) -> Result<Option<(Arc<Request>, Partial)>, CommandError> {
    let (server, words) = (call.runner.server, Args::new(words));
    let paused = call.session.running.take_unfinished::<Paused>();
    let paused = paused.filter(|it| it.words == words.all() && it.slots.as_ref() == slots);
    let index =
        server.search.find(name).ok_or_else(|| no_such_index(kind, words.at(0), call.dialect()))?;
    let (earlier, kept_words) = paused.map(|it| (it.query, it.words)).unzip();
    let mut query = match earlier {
        Some(query) if Arc::ptr_eq(&query.index, &index) => query,
        earlier => {
            // The entry node of a cluster names the dialect of the query in each part, unless that is 1.
            let dialect = if slots.is_some() { 1 } else { default_dialect(server, call.session) };
            let request = parse(server, call.session, kind, &index, words.from(1), dialect)?;
            index.count_query(call.runner.now);
            let began = earlier.map_or_else(Instant::now, |query| query.began);
            Query {
                generation: index.generation(),
                index,
                fields: request.fields_needed(),
                request: Arc::new(request),
                began,
                job: None,
                fetched: Vec::new(),
                is_long: server.node.scheduler.is_long(Estimate::default()),
            }
        }
    };
    let rights = KeyRights::of(call, kind, words.at(0));
    let allows = |slot: Slot, key: &[u8]| {
        slots.is_none_or(|slots| slots.contains(slot))
            && !server.node.engine.keyspace.is_hidden(INDEXED, slot.get())
            && rights.allow(key)
    };
    let resumed = Instant::now();
    let should_yield = || {
        resumed.elapsed() >= POOL_TURN && server.node.scheduler.rules().is_contended(Instant::now())
    };
    loop {
        let stop = match query.is_long && call.can_leave() {
            true => Stop::Pause(Retry::Long),
            false => query.turn(call, &allows)?,
        };
        let retry = match stop {
            Stop::Done(partial) => {
                if kind != Kind::TagValues {
                    touch(call, &partial);
                }
                return Ok(Some((query.request, partial)));
            }
            Stop::Pause(retry) => retry,
        };
        query.check_timeout(server)?;
        query.is_long |= retry == Retry::After(Wait::Turn);
        let goes_on = retry == Retry::After(Wait::Turn)
            && match call.session.running.place {
                Place::Fixed => false,
                Place::EventLoop => true,
                Place::Pool => !should_yield(),
            };
        if may_pause(call) && !goes_on {
            let words = kept_words.unwrap_or_else(|| request::owned(words));
            let paused = Paused { query, words, slots: slots.cloned() };
            call.session.running.unfinished = Some(Box::new(paused));
            call.retry = Some(retry);
            return Ok(None);
        }
    }
}

/// The reply of a query for a missing index. Clients match this text.
pub fn no_such_index(kind: Kind, name: &[u8], dialect: Dialect) -> CommandError {
    let text = match kind {
        Kind::TagValues => "Unknown Index name".to_owned(),
        Kind::Search | Kind::Aggregate => format!("{}: no such index", shown(name)),
    };
    fault(Error::missing_index(text, name).in_dialect(dialect))
}

impl Query {
    fn turn(
        &mut self,
        call: &mut Call<'_, '_, '_>,
        allows: &dyn Fn(Slot, &[u8]) -> bool,
    ) -> Result<Stop, CommandError> {
        let (server, begun) = (call.runner.server, Instant::now());
        // The data is only thrown away between two turns.
        if std::mem::replace(&mut self.generation, self.index.generation()) != self.generation {
            self.job = None;
        }
        let mut prefetched: usize = 0;
        while begun.elapsed() < TURN {
            let Some((job, now)) = &mut self.job else {
                match self.index.catch_up(server, self.fields, call.runner.now, !may_pause(call)) {
                    Progress::Partial => {}
                    Progress::Barred => return Ok(Stop::Pause(Retry::After(Wait::Background))),
                    Progress::LacksMemory => {
                        return await_memory(call, may_pause(call)).map(Stop::Pause);
                    }
                    Progress::Complete => {
                        let job = Job::new(Arc::clone(&self.request), result_bytes_max(server));
                        self.job = Some((job, call.runner.now));
                    }
                }
                continue;
            };
            let scope = Scope { now: *now, allows };
            let next = job.advance(&self.index.data.read(), &scope).map_err(fault)?;
            match next {
                Next::Step => prefetched = 0,
                Next::Read(key) => {
                    if prefetched == 0 {
                        prefetched = prefetch(&server.node.engine.keyspace, job);
                    }
                    prefetched -= 1;
                    if let Some(retry) =
                        read(call, &self.index, job, &scope, &key, &mut self.fetched)?
                    {
                        return Ok(Stop::Pause(retry));
                    }
                }
                Next::Done => {
                    let Some((job, _)) = self.job.take() else { unreachable!("it has just run") };
                    return Ok(Stop::Done(job.finish()));
                }
            }
        }
        Ok(Stop::Pause(Retry::After(Wait::Turn)))
    }

    fn check_timeout(&self, server: &Server) -> Result<(), CommandError> {
        let limit = self.request.timeout_ms.unwrap_or_else(|| server.node.config().search_timeout);
        if limit == 0 || self.began.elapsed() < Duration::from_millis(limit) {
            return Ok(());
        }
        let cause = match self.job {
            Some(_) => "Narrow the query".to_owned(),
            None => {
                let percent = 100.0 * self.index.summary().progress();
                format!("The index has read {percent:.0} % of the existing keys. Try again later")
            }
        };
        Err(CommandError::new(format!(
            "Timeout limit was reached after {limit} ms. {cause}, or raise TIMEOUT or 'search-timeout'"
        )))
    }
}

/// When to try again for an index whose build lacks memory.
///
/// # Errors
/// If the request cannot wait, or neither eviction nor the storage tier makes room.
pub(super) fn await_memory(call: &Call<'_, '_, '_>, may_wait: bool) -> Result<Retry, CommandError> {
    let server = call.runner.server;
    let evicts =
        server.node.engine.settings.eviction.is_some() && !call.session.running.lacks_memory;
    match may_wait && (evicts || server.tier.makes_room(&server.node)) {
        true => Ok(Retry::After(Wait::Background)),
        false => Err(CommandError::text(
            "OOM The index is incomplete, because used memory > 'maxmemory'. Raise 'maxmemory', delete keys, or drop the index without DD",
        )),
    }
}

/// A transaction or a script cannot be left and resumed.
fn may_pause(call: &Call<'_, '_, '_>) -> bool {
    call.others.is_none() && !call.in_exec
}

/// Prefetches the records that a job reads next, so that their cache misses overlap. Returns their number.
fn prefetch(keyspace: &Keyspace, job: &Job) -> usize {
    const GROUP: usize = 16;
    let places: SmallVec<[Located; GROUP]> =
        job.upcoming().take(GROUP).map(|key| keyspace.locate(key)).collect();
    for stage in [Ahead::slot, Ahead::bucket, Ahead::record, Ahead::value] {
        places.iter().for_each(|at| stage(keyspace.ahead(INDEXED), *at));
    }
    places.len()
}

/// Gives a job the document that it asked for, or says when to try again.
fn read(
    call: &mut Call<'_, '_, '_>,
    index: &LiveIndex,
    job: &mut Job,
    scope: &Scope<'_>,
    key: &[u8],
    fetched: &mut Vec<Vec<u8>>,
) -> Result<Option<Retry>, CommandError> {
    let at = call.runner.server.node.engine.keyspace.locate(key);
    let mut is_fetched = false;
    loop {
        let Some(mut view) = call.lock([(INDEXED, at)]) else { return Ok(call.retry.take()) };
        view.select(INDEXED);
        // The job goes by the deadline in the index, and by its own moment.
        view.set_expiry_mode(ExpiryMode::Keep);
        if is_fetched || !view.stored_record(key).is_some_and(RecordRef::is_cold) {
            let _excused = is_fetched.then(disk_wait::allow);
            let read = documents::with(&index.schema, view.record(key), scope.now, |document| {
                job.read(&index.data.read(), scope, document)
            });
            return match view.take_unreadable() {
                Some(reason) => Err(reason.into()),
                None => read.map(|()| None).map_err(fault),
            };
        }
        drop(view);
        is_fetched = if fetched.iter().any(|it| it == key) {
            call.fetch([(INDEXED, key)])?
        } else {
            // A long query must not keep every value that it has read.
            let may_release = may_pause(call);
            if let Some(claim) = call.session.running.claim.as_mut().filter(|_| may_release) {
                claim.end_request();
            }
            *fetched = job.upcoming().map(<[u8]>::to_vec).collect();
            call.fetch(fetched.iter().map(|key| (INDEXED, &**key)))?
        };
        if !is_fetched {
            return Ok(call.retry.take());
        }
    }
}

/// A large result must not evict much of a cache.
pub(super) fn result_bytes_max(server: &Server) -> usize {
    match server.node.maxmemory.load(Ordering::Relaxed) {
        0 => RESULT_BYTES_MAX,
        limit => (limit / 8).clamp(8 * MIB, RESULT_BYTES_MAX),
    }
}

/// Counts the first keys of a result as read, so that eviction keeps the entries of a cache that are found.
fn touch(call: &Call<'_, '_, '_>, partial: &Partial) {
    const TOUCHED_MAX: usize = 100;
    let server = call.runner.server;
    for key in partial.keys().take(if call.session.modes.no_touch { 0 } else { TOUCHED_MAX }) {
        let mut view = server.node.engine.keyspace.view_none(
            &server.node.engine.settings,
            INDEXED,
            call.runner.now,
        );
        view.set_expiry_mode(ExpiryMode::Hide);
        if view.try_begin_again(key, server.node.engine.keyspace.locate(key)) {
            view.read_kind(key);
        }
    }
}

/// The keys that a client may read through a query.
pub struct KeyRights<'a> {
    /// The user and the command, unless the user may read all keys with it.
    limited: Option<(Arc<User>, CommandId)>,
    index: &'a [u8],
}

impl<'a> KeyRights<'a> {
    /// The rights of the calling client for this kind of query on the index with this name.
    pub fn of(call: &Call<'_, '_, '_>, kind: Kind, index: &'a [u8]) -> KeyRights<'a> {
        let login = &call.session.login;
        let limited = login.user.as_ref().filter(|_| login.is_limited).map(|user| {
            let name: &[u8] = match kind {
                Kind::Search => b"ft.search",
                Kind::Aggregate => b"ft.aggregate",
                Kind::TagValues => b"ft.tagvals",
            };
            let Some(entry) = call.runner.server.node.engine.registry.find_recorded(name) else {
                unreachable!("a recorded command cannot be renamed away")
            };
            (Arc::clone(user), CommandId(entry.number(Args::new(&[name]))))
        });
        let mut rights = KeyRights { limited, index };
        rights
            .limited
            .take_if(|(user, command)| user.reads_all_keys(&acl_call(*command, index, &[])));
        rights
    }

    /// Whether the client may read a key.
    pub fn allow(&self, key: &[u8]) -> bool {
        self.limited.as_ref().is_none_or(|(user, command)| {
            let keys = [KeyUse { name: key, reads: true, writes: false }];
            user.judge(&acl_call(*command, self.index, &keys)).is_ok()
        })
    }
}
