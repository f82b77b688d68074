//! The checks behind the gates of `admission`, and what is answered if one fails. Nothing here runs a command.

use std::sync::atomic::{AtomicI64, Ordering};

use larder_base::limits;
use larder_base::time::Millis;
use larder_commands::rules::Special;
use larder_commands::{Args, CommandError, Flags, Group};
use larder_engine::Engine;
use larder_engine::registry::Entry;
use larder_engine::restrictions::Restriction;
use larder_protocol::reply::Version;

use super::outcome::{Outcome, Retry};
use super::runner::CommandRunner;
use super::{listings, queue, rights, routing};
use crate::client::codec;
use crate::client::rejection::{Redirect, Rejection};
use crate::client::session::{Multi, PortRole, Session, Via};
use crate::node::worker_messages::WorkerMessage;
use crate::server::Server;
use crate::server::held_settings::needs_settings;

const NO_AUTH: CommandError = CommandError::text("NOAUTH Authentication required.");
/// Data is being loaded.
pub const LOADING: CommandError =
    CommandError::text("LOADING Redis is loading the dataset in memory");
const NOT_SAVED: CommandError = CommandError::text(
    "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. \
     Commands that may modify the data set are disabled, because this instance is configured to report \
     errors during writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). Please check \
     the Redis logs for details about the RDB error.",
);
const FULL_OF_KEPT_KEYS: CommandError = CommandError::text(
    "OOM command not allowed when used memory > 'maxmemory'. Memory is full of keys that 'key-groups' keeps: \
     raise 'maxmemory', delete keys, or narrow the groups.",
);
const FULL_OF_KEYS_WITHOUT_TTL: CommandError = CommandError::text(
    "OOM command not allowed when used memory > 'maxmemory'. The 'maxmemory-policy' cannot evict keys without a TTL: \
     give cache entries a TTL or a key group with 'evict', delete keys, or raise 'maxmemory'.",
);
const FULL_OF_UNCOUNTED_KEYS: CommandError = CommandError::text(
    "OOM command not allowed when used memory > 'maxmemory'. The remaining keys have no TTL or are kept, so the \
     'maxmemory-policy' cannot evict them: see 'larder cluster status', or raise 'maxmemory'.",
);

/// Memory is short, and the command would take more.
#[cold]
pub fn out_of_memory(server: &Server) -> CommandError {
    let settings = &server.node.engine.settings;
    // Cold keys also stay while a snapshot needs them.
    let spares_cold = server.tier.get().is_some() && server.node.engine.keyspace.has_snapshot();
    let Some(eviction) = settings.eviction.filter(|_| !spares_cold) else {
        return CommandError::OUT_OF_MEMORY;
    };
    let totals = *server.node.evictions.kept.lock();
    // The count lags behind a cache that has filled within seconds.
    let is_counted = totals.unevictable_bytes() > server.node.config().maxmemory / 3;
    match (eviction.volatile_only, settings.kept.is_some()) {
        (false, false) => CommandError::OUT_OF_MEMORY,
        (false, true) => FULL_OF_KEPT_KEYS,
        (true, true) if !is_counted => FULL_OF_UNCOUNTED_KEYS,
        (true, true) if totals.bytes >= totals.persistent_bytes => FULL_OF_KEPT_KEYS,
        (true, _) => FULL_OF_KEYS_WITHOUT_TTL,
    }
}

/// The restrictions under which reads may be refused, as well as writes.
pub(super) const REFUSING_READS: [Restriction; 5] = [
    Restriction::Loading,
    Restriction::LoadingBeside,
    Restriction::Stale,
    Restriction::Inconsistent,
    Restriction::Comparing,
];
/// The restrictions under which writes may be refused.
pub(super) const REFUSING_WRITES: [Restriction; 4] = [
    Restriction::ReadOnly,
    Restriction::TooFewReplicas,
    Restriction::SaveFailed,
    Restriction::AofFailing,
];

/// The flags of a request's subcommand, or else of its command.
#[inline]
pub(super) fn flags_of(entry: Entry, args: Args<'_>) -> Flags {
    entry.command.subcommand(args).map_or(entry.command.flags, |(_, sub)| sub.flags)
}

/// A client that has not authenticated may send only the commands that need no login.
#[inline]
pub fn check_login(session: &Session, entry: Entry, args: Args<'_>) -> Result<(), CommandError> {
    match session.login.authenticated
        || flags_of(entry, args).has(Flags::NO_AUTH)
        || is_public(session, entry, args)
    {
        true => Ok(()),
        false => Err(NO_AUTH),
    }
}

/// Whether `sentinel-anonymous` allows a request without a login, and therefore to every user.
#[inline]
pub(super) fn is_public(session: &Session, entry: Entry, args: Args<'_>) -> bool {
    session.login.is_optional && {
        let row = entry.command.row(args);
        row.rules.has(Special::OnSentinelPort) && !row.flags.has(Flags::ADMIN)
    }
}

/// Whether a connection is subscribed in RESP2, where replies could not be told from messages.
#[inline]
pub(super) fn only_listens(session: &Session) -> bool {
    session.version == Version::Resp2 && session.subscription_count() > 0
}

#[inline]
pub(super) fn check_subscription(
    session: &Session,
    entry: Entry,
    args: Args<'_>,
) -> Result<(), CommandError> {
    if !only_listens(session) || entry.command.rules.has(Special::WhileSubscribed) {
        return Ok(());
    }
    Err(CommandError::new(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        rights::full_name(entry, args)
    )))
}

/// Whether a request is refused while memory is full. EXEC is refused if one of its commands would be.
pub(super) fn needs_memory(session: &Session, entry: Entry, args: Args<'_>) -> bool {
    entry.command.flags.or(flags_of(entry, args)).has(Flags::DENYOOM)
        || ended(session, entry).is_some_and(|multi| multi.needs_memory && !multi.broken)
}

#[inline]
pub(super) fn check_monitor(
    session: &Session,
    entry: Entry,
    args: Args<'_>,
) -> Result<(), CommandError> {
    let data = [Flags::READONLY, Flags::WRITE, Flags::MAY_REPLICATE];
    match session.modes.monitor && data.iter().any(|flag| flags_of(entry, args).has(*flag)) {
        true => Err(CommandError::text("ERR Replica can't interact with the keyspace")),
        false => Ok(()),
    }
}

#[inline]
pub(super) fn check_transaction(
    session: &Session,
    entry: Entry,
    args: Args<'_>,
) -> Result<(), CommandError> {
    // After CLIENT REPLY, the reply to EXEC would have fewer elements than it announces.
    let is_barred = || {
        entry.command.flags.has(Flags::NO_MULTI)
            || entry.command.row(args).rules.has(Special::SetsReplyMode)
    };
    match session.multi.is_some() && is_barred() {
        true => Err(CommandError::text("ERR Command not allowed inside a transaction")),
        false => Ok(()),
    }
}

/// Checks the state of the server, which can change at any moment, so scripts ask for each of their calls. `flags` are those
/// of the subcommand, if there is one.
#[inline]
pub fn check_state(
    server: &Server,
    session: &Session,
    entry: Entry,
    flags: Flags,
) -> Result<(), Rejection> {
    let restrictions = server.node.engine.restrictions.current();
    let is_restricted =
        restrictions.has_any(REFUSING_READS) || restrictions.has_any(REFUSING_WRITES);
    // A Sentinel has no data, so it answers PING whatever the state of this node's is.
    if !session.modes.redirects && !is_restricted || session.port == PortRole::Sentinel {
        return Ok(());
    }
    // A replica forwards requests while it lacks its copy, so these ports are healthy.
    if session.via == Via::Forwarding
        && entry.command.rules.has(Special::HealthCheck)
        && restrictions.has_any(super::forwarding::LACKING_COPY)
        && server.replication.is_replica()
        && server.cluster.is_started()
    {
        return Ok(());
    }
    let ended = ended(session, entry);
    check_loaded(&server.node.engine, ended, flags)?;
    // XGROUP has the flags of all its subcommands, but its HELP writes nothing.
    let is_write = entry.command.flags.has(Flags::WRITE) && flags.has(Flags::WRITE);
    let stores =
        is_write && entry.command.flags.always_writes() || ended.is_some_and(|multi| multi.stores);
    if stores || entry.command.rules.has(Special::HealthCheck) {
        check_disk(server)?;
    }
    let writes = is_write || ended.is_some_and(|multi| multi.writes);
    let fresh = !flags.has(Flags::STALE) || ended.is_some_and(|multi| multi.needs_fresh);
    if fresh
        && restrictions.has_any([Restriction::Comparing])
        && !entry.command.rules.has(Special::HealthCheck)
    {
        return Err(server.held_settings().refusal().into());
    }
    routing::redirect(server, session, entry, writes)?;
    if stores {
        server.replication.check_replicas()?;
    }
    Ok(server.replication.check_role(fresh, writes)?)
}

/// Refuses what a stale replica would serve, but what shows data or secrets, while the node lacks its settings.
#[inline]
pub(super) fn check_settings(
    server: &Server,
    entry: Entry,
    args: Args<'_>,
) -> Result<(), CommandError> {
    match server.node.engine.restrictions.has(Restriction::Comparing)
        && needs_settings(entry.command.row(args))
    {
        true => Err(server.held_settings().refusal()),
        false => Ok(()),
    }
}

/// A starting node learns of its cluster only after it has loaded its data, so it cannot forward until then.
pub(super) fn check_cluster_known(server: &Server) -> Result<(), CommandError> {
    match server.node.engine.restrictions.has(Restriction::Loading) && !server.cluster.is_started()
    {
        true => Err(LOADING),
        false => Ok(()),
    }
}

/// Checks that the data is loaded, if the command or the transaction that it ends needs that.
fn check_loaded(engine: &Engine, ended: Option<&Multi>, flags: Flags) -> Result<(), CommandError> {
    if engine.restrictions.has(Restriction::Loading)
        && (!flags.has(Flags::LOADING) || ended.is_some_and(|multi| multi.needs_loaded))
    {
        return Err(LOADING);
    }
    if engine.restrictions.has(Restriction::LoadingBeside)
        && (flags.has(Flags::NO_ASYNC_LOADING) || ended.is_some_and(|multi| multi.needs_settled))
    {
        return Err(LOADING);
    }
    Ok(())
}

impl CommandRunner<'_> {
    /// Evicts; false if that was in vain.
    #[cold]
    pub(super) fn make_room(&mut self, session: &mut Session, token: u64) -> bool {
        let CommandRunner { server, now, rng, stats, ready, .. } = self;
        let gone = stats.evicted + stats.expired;
        let made = server.find_room(*now, rng, stats, ready);
        // It hears of what it cached before the reply of the command that made others go.
        if session.tracker.is_some()
            && stats.evicted + stats.expired > gone
            && let Some(own) = server.node.workers.get(self.worker)
        {
            let mut inbox = Vec::new();
            own.mailbox.drain_if(
                &mut inbox,
                |mail| matches!(mail, WorkerMessage::Deliver(to, ..) if *to == token),
            );
            for mail in inbox {
                if let WorkerMessage::Deliver(_, message, first) = mail {
                    own.hand_over(&message, first);
                    server.deliver(session, &message);
                }
            }
        }
        made
    }

    /// A browser was made to speak to us, by a page that somebody else wrote: it gets no answer, not even an error, and
    /// may send no second line.
    pub(super) fn dismiss_web_page(&mut self, session: &mut Session) {
        const LOG_EVERY_MS: i64 = 60_000;
        static LOGGED: AtomicI64 = AtomicI64::new(0);
        session.close();
        self.stats.errors += 1;
        let last = LOGGED.load(Ordering::Relaxed);
        if self.now.since(Millis(last)) >= LOG_EVERY_MS {
            LOGGED.store(self.now.0, Ordering::Relaxed);
            crate::system::log::warning(&format!(
                "Possible SECURITY ATTACK: a client at {} speaks HTTP, so a web page may be made to send commands \
                 here. The connection was closed; further ones are not logged for a minute.",
                session.remote.address
            ));
        }
    }

    /// Counts a request that did not pass, and fails its transaction.
    pub(super) fn refuse(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        mut rejection: Rejection,
    ) -> Outcome {
        // The slot was lost between two checks of the request.
        let is_of_cluster =
            !matches!(rejection, Rejection::Error(_) | Rejection::Elsewhere(Redirect::Primary(..)));
        let entry = self.server.node.engine.registry.find(args.at(0));
        if session.via == Via::Forwarding
            && is_of_cluster
            && !entry.is_some_and(|entry| listings::lists_own_keys(entry, args))
        {
            return Outcome::Retry(Retry::Forward);
        }
        if let Some(entry) = entry
            && let Some(stats) = self.commands.get_mut(entry.number(args))
        {
            stats.rejected += 1;
        }
        if entry.is_some_and(|entry| entry.is_exec) {
            // What cannot begin now will not begin later: the transaction is over. Cluster clients must see the cluster's own answer.
            let reason = codec::error_of(rejection.clone(), &session.remote);
            let aborted = queue::abort(self.server, session, &reason);
            if let Rejection::Error(_) | Rejection::Elsewhere(Redirect::Primary(..)) = rejection {
                rejection = aborted.into();
            }
        }
        self.stats.errors += 1;
        let is_probe = entry.is_some_and(|entry| {
            let command = entry.command;
            let is_unknown = !command.subcommands.is_empty() && command.subcommand(args).is_none();
            is_unknown && command.group == Group::Connection
        });
        self.stats.probes += u64::from(is_probe);
        let is_rejected = matches!(rejection, Rejection::Error(_)) && !is_probe;
        if let Some(meter) = session.meter().filter(|_| is_rejected) {
            meter.usage().rejected_requests.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(multi) = &mut session.multi {
            multi.broken = true;
        }
        let error = match rejection {
            Rejection::Error(error) => error,
            Rejection::Unserved(reason) => reason.into(),
            Rejection::Elsewhere(redirect) => {
                self.server.count_error(redirect.code());
                return Outcome::Elsewhere(redirect);
            }
        };
        let text = String::from_utf8_lossy(error.as_bytes());
        match is_probe {
            true => self.server.count_error(&text),
            false => self.server.count_error_of(session, &text),
        }
        Outcome::Refused(error)
    }
}

/// The error that writes get while a disk fails or too few replicas are connected.
#[inline]
pub fn write_refusal(server: &Server) -> Option<CommandError> {
    use Restriction::{AofFailing, SaveFailed, TooFewReplicas};
    if !server.node.engine.restrictions.has_any([SaveFailed, AofFailing, TooFewReplicas]) {
        return None;
    }
    check_disk(server).and_then(|()| server.replication.check_replicas()).err()
}

/// Nothing is changed that could not be kept.
fn check_disk(server: &Server) -> Result<(), CommandError> {
    if crate::cluster::disk::relies_on_replica(server) {
        return Ok(());
    }
    if server.durability.saves.have_failed() && server.stops_writes() {
        return Err(NOT_SAVED);
    }
    if server.durability.gate.is_failing() && !follows_without_log(server) {
        return Err(log_fails(server));
    }
    Ok(())
}

/// Checks that the request names a command, and has a valid number of arguments.
pub fn recognize(
    session: &Session,
    entry: Option<Entry>,
    args: Args<'_>,
) -> Result<Entry, CommandError> {
    let Some(entry) = entry else {
        if !session.login.authenticated {
            return Err(NO_AUTH);
        }
        return Err(unknown_command(args));
    };
    let sub = entry.command.subcommand(args).map(|(_, sub)| sub);
    if !entry.command.subcommands.is_empty() && sub.is_none() && args.len() > 1 {
        return Err(unknown_subcommand(args));
    }
    if !entry.command.fits(args.len()) || sub.is_some_and(|sub| !sub.fits(args.len())) {
        return Err(CommandError::arity(&rights::full_name(entry, args)));
    }
    Ok(entry)
}

/// The transaction that a command ends, if it is EXEC: it is judged by what it would run.
fn ended(session: &Session, entry: Entry) -> Option<&Multi> {
    session.multi.as_ref().filter(|_| entry.is_exec)
}

/// Whether the line is one that only HTTP has: no command is called so, and every request has a `Host`.
pub(super) fn is_web_request(args: Args<'_>) -> bool {
    args.is(0, "POST") || args.is(0, "Host:")
}

/// The reply to a command that does not exist on the client's port.
pub fn unknown_command(args: Args<'_>) -> CommandError {
    let name = cut(args.at(0), limits::ERROR_ECHO_BYTES_MAX);
    // Clients that probe for a module look for the words "unknown command".
    let is_of_search = name.get(..3).is_some_and(|start| start.eq_ignore_ascii_case(b"ft."));
    let missing = larder_base::modules::missing_command(name).map(|it| it.feature);
    if let Some(feature) = missing.or(is_of_search.then_some("this search command")) {
        let reason = format!("': Larder does not support {feature}");
        return CommandError::quoting([b"ERR unknown command '", name, reason.as_bytes()].concat());
    }
    let mut echoed = Vec::new();
    for arg in args.from(1) {
        if echoed.len() >= limits::ERROR_ECHO_BYTES_MAX {
            break;
        }
        let room = limits::ERROR_ECHO_BYTES_MAX - echoed.len();
        echoed.extend_from_slice(&[b"'", cut(arg, room), b"' "].concat());
    }
    let parts = [b"ERR unknown command '", name, b"', with args beginning with: ", &echoed];
    CommandError::quoting(parts.concat())
}

fn unknown_subcommand(args: Args<'_>) -> CommandError {
    let name = args.at(0).to_ascii_uppercase();
    let sub = cut(args.at(1), limits::ERROR_ECHO_BYTES_MAX);
    CommandError::quoting([b"ERR unknown subcommand '", sub, b"'. Try ", &name, b" HELP."].concat())
}

/// As many bytes as an error may quote; a zero byte ends a text, as it does for C.
fn cut(bytes: &[u8], room: usize) -> &[u8] {
    let bytes = bytes.get(..room).unwrap_or(bytes);
    bytes.split(|byte| *byte == 0).next().unwrap_or(bytes)
}

/// Whether this is a replica whose log has no base yet. What it takes is its primary's to keep, and as with Redis
/// only a log that there is makes a server count as down.
#[cold]
fn follows_without_log(server: &Server) -> bool {
    server.replication.is_replica() && server.durability.aof.status().begins
}

/// What is answered to whoever would add to a log that cannot be written.
pub fn log_fails(server: &Server) -> CommandError {
    CommandError::new(format!(
        "MISCONF Errors writing to the AOF file: {}",
        server.durability.gate.reason()
    ))
}
