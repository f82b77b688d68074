//! The gate of a session that forwards: whether a request runs on this node. `forwarding` sends the others on.

use std::cell::OnceCell;

use larder_base::Slot;
use larder_base::time::Millis;
use larder_cluster::routing::Role;
use larder_commands::rules::Forwarding;
use larder_commands::{Args, Command, CommandError};
use larder_engine::Engine;
use larder_engine::registry::Entry;
use larder_engine::restrictions::Restriction;
use larder_forward::plan::needs_one_shard;
use larder_forward::request::{Request, Route};
use larder_forward::scan;
use larder_forward::sequence::Sequence;
use larder_forward::topology::{may_stay_home, message_slot};
use larder_forward::transaction::{Outlook, Setting, only_publishes};
use larder_protocol::Version;
use larder_script::ScriptDigest;

use super::{multi_slot, queue};
use crate::client::rejection::Unserved;
use crate::client::session::{Multi, PortRole, ReplicationPart, Session, Via};
use crate::server::Server;
use crate::system::clock;

/// The restrictions under which a replica has no copy to serve.
pub(super) const LACKING_COPY: [Restriction; 3] =
    [Restriction::Loading, Restriction::Stale, Restriction::Inconsistent];

/// Where a request runs.
pub(super) enum Site {
    Here,
    Elsewhere,
    /// It belongs to a transaction, whose EXEC decides.
    Undecided,
}

/// Whether a request that runs here at once could overtake others, which have waited for this node to become their owner.
/// A session that watches keys here has passed them already, and forwarding its transaction would abort it.
#[inline]
pub(super) fn may_overtake(server: &Server, session: &Session) -> bool {
    session.via == Via::Forwarding
        && !server.cluster.line.is_empty()
        && session.port != PortRole::Reader
        && session.watches.keys.is_empty()
}

/// Decides where a request runs. A slot that is migrating counts as another node's: its requests follow the redirects over links.
pub(super) fn of_request(
    server: &Server,
    session: &Session,
    (entry, args): (Entry, Args<'_>),
    now: Millis,
) -> Site {
    // Later gates refuse every data command of these sessions.
    if session.modes.monitor
        || session.version == Version::Resp2 && session.subscription_count() > 0
    {
        return Site::Here;
    }
    let here = Here::of(server, session, now);
    let is_here = match &session.multi {
        Some(multi) if entry.is_exec && !multi.broken => here.runs_transaction(
            session,
            multi,
            &Request::new(entry.command, args, here.is_unsharded),
        ),
        Some(_) if here.has_all_slots() => true,
        Some(_) => return Site::Undecided,
        None if entry.command.rules.forwarding == Forwarding::Publish => publishes_here(server),
        // Only a forwarded request can wait for that.
        None if entry.command.rules.forwarding == Forwarding::Confirms
            && awaits_successor(server, &session.replication, now) =>
        {
            false
        }
        None => {
            let request = Request::new(entry.command, args, here.is_unsharded);
            here.runs(&request)
                && !(request.changes_replicas() && server.cluster.table().nodes.len() > 1)
        }
    };
    if is_here { Site::Here } else { Site::Elsewhere }
}

/// Refuses a command that is about to be queued, if its transaction could then not run. `remote` has the slots of the keys that
/// the session watches on other nodes.
pub(super) fn foresee(
    server: &Server,
    session: &mut Session,
    (entry, args): (Entry, Args<'_>),
    (remote, now): (&[Slot], Millis),
) -> Result<(), CommandError> {
    // A client that gives up at the first error may never send EXEC, and would take QUEUED for the success of its later writes.
    if let Some(refusal) = session.multi.as_ref().and_then(|multi| multi.refusal.as_deref()) {
        return Err(refusal.clone());
    }
    let engine = &server.node.engine;
    // The line of waiting requests may be empty again at EXEC.
    let here = Here { may_overtake: false, ..Here::of(server, session, now) };
    if here.has_all_slots() && !session.watches.is_remote
        || queue::selects(engine, (entry.command, args), session.db)
    {
        return Ok(());
    }
    let Session { multi, watches, .. } = session;
    let Some(multi) = multi.as_mut().filter(|multi| !multi.broken) else { return Ok(()) };
    let outlook = multi.outlook.get_or_insert_with(|| {
        let own = watches.keys.keys().map(|(db, key)| engine.keyspace.routing_slot_of(*db, key));
        Box::new(Outlook::new(own.chain(remote.iter().copied()), watches.is_remote))
    });
    let (table, request) =
        (server.cluster.table(), Request::new(entry.command, args, here.is_unsharded));
    let setting = Setting {
        is_one_shard: table.shards <= 1 && table.migrating.is_empty() && table.importing.is_empty(),
        is_unsharded: here.is_unsharded,
        splits: server.node.config().forward_split_transactions,
        watches: watches.changed.is_some(),
    };
    let Err(refusal) = outlook.add(&request, !here.runs_queued(&request), setting) else {
        return Ok(());
    };
    multi.refusal = Some(Box::new(refusal.clone()));
    if needs_one_shard(&refusal) {
        multi_slot::note_refusal(server, session, "exec");
    }
    Err(refusal)
}

/// Whether a script or message without keys was forwarded to the only primary, which this node no longer is. The script could
/// not write here, and the message would lose its order. After a refusal the entry node sends it to the new primary.
pub(super) fn has_missed_primary(server: &Server, session: &Session, entry: Entry) -> bool {
    session.modes.sequence == Sequence::On
        && session.port != PortRole::Reader
        && (entry.runs_scripts || entry.command.rules.forwarding == Forwarding::Publish)
        && lacks_session_shard(server, session)
}

/// Whether this node is not the primary that gets a session's requests without keys: the home shard's for an unsharded database,
/// or else any.
pub fn lacks_session_shard(server: &Server, session: &Session) -> bool {
    let table = server.cluster.table();
    match server.node.engine.keyspace.is_unsharded(session.db) {
        true => !table.is_own(Slot::HOME),
        false => table.own_slots.is_empty(),
    }
}

/// Whether a message is published here instead of on the node that orders all messages. Messages need no data, so they go on
/// while that node is known to be gone and has no replica to take over.
pub fn publishes_here(server: &Server) -> bool {
    let slot = message_slot();
    if server.cluster.is_open(slot.get()) || server.cluster.table().is_own(slot) {
        // After a standstill, another node may have the slot, and may have published newer messages.
        return server.cluster.is_before_deadline(clock::now());
    }
    let table = server.cluster.table();
    let has_replica = |id| table.nodes.iter().any(|it| it.primary == Some(id) && !it.is_failed);
    table.owner(slot).is_none_or(|it| it.is_failed && !has_replica(it.id))
}

/// The error of a node that cannot serve its own keys. To a client without cluster support, a lone shard that is away looks like a
/// server that restarts.
pub(super) fn outage(server: &Server, session: &Session) -> CommandError {
    let has_one_shard =
        server.cluster.table().shards == 1 || server.node.engine.keyspace.is_unsharded(session.db);
    match session.via == Via::Forwarding && has_one_shard {
        true => CommandError::text("LOADING The shard of this database is changing its primary"),
        false => Unserved::Down.into(),
    }
}

/// Refuses the WAIT of a forwarding client whose writes may be lost. No-loss mode loses none that it has answered.
pub fn check_written(server: &Server, part: &mut ReplicationPart) -> Result<(), CommandError> {
    match server.cluster.is_no_loss() {
        true => Ok(()),
        false => part.written.check(part.last_write_end, &server.cluster.losses, clock::now()),
    }
}

/// Whether that answer depends on news from a new primary, which is on its way.
pub fn awaits_successor(server: &Server, part: &ReplicationPart, now: Millis) -> bool {
    !server.cluster.is_no_loss() && part.written.is_undecided(&server.cluster.losses, now)
}

/// This node, at one moment.
struct Here<'s> {
    server: &'s Server,
    /// The kind of the session's database.
    is_unsharded: bool,
    port: PortRole,
    is_serving: bool,
    may_overtake: bool,
}

impl<'s> Here<'s> {
    fn of(server: &'s Server, session: &Session, now: Millis) -> Here<'s> {
        // The routing table learns a moment later that a sync has begun.
        let lacks_copy = server.node.engine.restrictions.has_any(LACKING_COPY);
        Here {
            server,
            is_unsharded: server.node.engine.keyspace.is_unsharded(session.db),
            port: if lacks_copy { PortRole::General } else { session.port },
            is_serving: server.cluster.is_before_deadline(now),
            may_overtake: may_overtake(server, session),
        }
    }

    fn has_slot(&self, slot: Slot) -> bool {
        self.is_serving
            && self.server.cluster.is_open_to(self.port, slot.get())
            && !(self.may_overtake && self.server.cluster.line.holds(slot))
    }

    fn has_all_slots(&self) -> bool {
        self.is_serving && self.server.cluster.are_all_open_to(self.port)
    }

    fn has_home(&self) -> bool {
        self.is_serving && self.server.cluster.is_open_to(self.port, Slot::HOME.get())
    }

    /// Keys that merely happen to share this node do not count: the next slot move would break the program that relies on it.
    fn has_together(&self, mut slots: impl Iterator<Item = Slot>) -> bool {
        let Some(first) = slots.next() else { return true };
        let has_all = OnceCell::new();
        let goes_with_first =
            |slot| *has_all.get_or_init(|| self.has_all_slots()) && self.has_slot(slot);
        self.has_slot(first) && slots.all(|slot| slot == first || goes_with_first(slot))
    }

    fn runs(&self, request: &Request<'_>) -> bool {
        match request.route() {
            Route::Entry => true,
            Route::Scan if request.is_for_home() => {
                self.has_home() && !scan::is_tagged(request.args.at(1))
            }
            Route::Primary | Route::All { .. } | Route::EverySlot if request.is_for_home() => {
                self.has_home()
            }
            Route::Owner => self.has_together(request.slots()),
            Route::Split(_) => request.slots().all(|slot| self.has_slot(slot)),
            Route::All { .. } => self.has_all_slots() || self.knows_scripts_of(request),
            Route::Nodes(_) => self.server.cluster.table().nodes.len() <= 1,
            Route::Scan => self.has_all_slots() && !scan::is_tagged(request.args.at(1)),
            Route::EverySlot => self.has_all_slots(),
            Route::Primary => {
                let table = self.server.cluster.table();
                table.role == Role::Primary && !table.own_slots.is_empty()
                    || self.port == PortRole::Reader
                        && table.myself().is_some_and(|it| it.serves_copy)
            }
        }
    }

    /// Whether it is SCRIPT EXISTS for scripts that this node knows. EVALSHA works for those on every node.
    fn knows_scripts_of(&self, request: &Request<'_>) -> bool {
        let known = &self.server.node.scripts.known;
        let is_known =
            |text: &&[u8]| ScriptDigest::parse(text).is_some_and(|one| known.contains(&one));
        request.row.rules.forwarding == Forwarding::KnownScripts
            && request.args.from(2).iter().all(is_known)
    }

    fn runs_transaction(&self, session: &Session, multi: &Multi, exec: &Request<'_>) -> bool {
        if session.watches.is_remote {
            return false;
        }
        if self.port != PortRole::Reader && self.has_all_slots() && !self.may_overtake {
            return true;
        }
        let words = queue::words_of(multi);
        let requests = requests_of(&self.server.node.engine, session, &words);
        if only_publishes(&requests) && session.watches.keys.is_empty() && exec.keys.is_empty() {
            return publishes_here(self.server);
        }
        let keyspace = &self.server.node.engine.keyspace;
        let watched =
            session.watches.keys.keys().map(|(db, key)| keyspace.routing_slot_of(*db, key));
        self.has_together(
            requests.iter().flat_map(Request::slots).chain(watched).chain(exec.slots()),
        ) && requests.iter().all(|it| self.runs_queued(it))
    }

    fn runs_queued(&self, request: &Request<'_>) -> bool {
        let is_whole = self.is_unsharded && self.port != PortRole::Reader && self.has_home();
        is_whole && may_stay_home(request.row) || self.runs(request)
    }
}

/// The queued commands of a session's transaction, with their routes, but without its [`idle_selects`]. Any other SELECT among them
/// keeps the kind of the database.
pub fn requests_of<'q>(
    engine: &Engine,
    session: &Session,
    words: &'q [Vec<&'q [u8]>],
) -> Vec<Request<'q>> {
    let is_unsharded = engine.keyspace.is_unsharded(session.db);
    let commands = words.iter().map(|words| command_of(engine, words));
    let sent = commands.filter(|command| !queue::selects(engine, *command, session.db));
    sent.map(|(row, args)| Request::new(row, args, is_unsharded)).collect()
}

/// The positions of the queued commands that select the current database. The entry node answers them itself.
pub fn idle_selects(engine: &Engine, session: &Session, words: &[Vec<&[u8]>]) -> Vec<usize> {
    let is_idle = |words| queue::selects(engine, command_of(engine, words), session.db);
    words.iter().enumerate().filter(|(_, words)| is_idle(words)).map(|(at, _)| at).collect()
}

fn command_of<'q>(engine: &Engine, words: &'q [&'q [u8]]) -> (&'static Command, Args<'q>) {
    let args = Args::new(words);
    let Some(entry) = engine.registry.find(args.at(0)) else {
        unreachable!("only known commands are queued")
    };
    (entry.command, args)
}
