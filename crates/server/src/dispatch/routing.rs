//! The gate of the cluster: whether this node serves a request, or where its client is to go. It runs nothing.

use larder_base::Slot;
use larder_base::time::Millis;
use larder_cluster::fence::{self, Access, Refusal, WhenDown};
use larder_cluster::routing::{ClusterState, DownReason, Role, RoutingTable};
use larder_commands::Flags;
use larder_commands::rules::{Forwarding, Route, SearchForm, Special, Touches};
use larder_engine::registry::Entry;
use larder_forward::topology::is_one_shard;
use larder_search::InfoScope;
use larder_store::view::OtherSlots;
use larder_store::{DbIndex, ExpiryMode};
use smallvec::SmallVec;

use super::forwarding::{self, Site};
use super::outcome::Stop;
use super::{databases, listings, multi_slot, queue};
use crate::client::flow::Wait;
use crate::client::rejection::{Redirect, Rejection, Unserved};
use crate::client::session::{PortRole, Session, Via};
use crate::cluster::judge::{self, DOWN, TRY_AGAIN, UNSERVED};
use crate::request::Request;
use crate::server::Server;

/// How a request that is served here is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// As any other.
    Served,
    /// In the exclusive section: its slot is on the move, and which keys are still here must not change in between.
    Alone,
    /// Not here: the session forwards it.
    Forwarded,
    /// It is part of a transaction that may be forwarded. The node that runs the transaction checks its own state.
    Deferred,
}

impl From<Site> for Verdict {
    fn from(site: Site) -> Verdict {
        match site {
            Site::Here => Verdict::Served,
            Site::Elsewhere => Verdict::Forwarded,
            Site::Undecided => Verdict::Deferred,
        }
    }
}

/// Judges a request of a client; `alone`: it is in the exclusive section already.
///
/// # Errors
/// Where the client is to go, or why it must wait.
#[inline]
pub fn of_request(
    server: &Server,
    session: &Session,
    request: &Request<'_>,
    now: Millis,
    alone: bool,
) -> Result<Verdict, Rejection> {
    if !server.cluster.is_on() {
        return Ok(Verdict::Served);
    }
    databases::check(server, session, request, false)?;
    let mask = server.node.engine.keyspace.routing_mask(databases::selected(session, request));
    let verdict = if let Some(first) = request.keys.first()
        && !request.entry.is_exec
        && server.cluster.is_open(first.at.slot & mask)
        && request.keys.iter().all(|key| (key.at.slot ^ first.at.slot) & mask == 0)
        && server.cluster.is_before_deadline(now)
        && !forwarding::may_overtake(server, session)
    {
        Verdict::Served
    } else if request.entry.is_exec
        && request.keys.is_empty()
        && is_open_transaction(server, session, now)
    {
        return Ok(Verdict::Served);
    } else {
        match look_closer(server, session, request, now, alone)? {
            verdict @ (Verdict::Forwarded | Verdict::Deferred) => return Ok(verdict),
            verdict => {
                check_listing(server, request, now)?;
                if !alone && multi_slot::relies_on_one_shard(server, session) {
                    multi_slot::note_request(server, session, request);
                }
                verdict
            }
        }
    };
    // Writes without keys also run while the node starts. A FUNCTION LOAD at start-up must not keep a replica from restoring the shard's keys.
    if request.entry.command.flags.has(Flags::WRITE)
        && (!request.keys.is_empty() || !server.cluster.is_recovering())
    {
        server.cluster.note_write();
    }
    Ok(verdict)
}

/// After a short pause of the process, a request waits for the round trip that confirms this node's role.
#[cold]
pub(super) fn wait_or_refuse(
    server: &Server,
    session: &Session,
    entry: Entry,
    rejection: Rejection,
) -> Stop {
    let is_down =
        matches!(rejection, Rejection::Unserved(Unserved::Down | Unserved::DownForWrites));
    if is_down
        && server.cluster.is_waking()
        && !forwarding::has_missed_primary(server, session, entry)
    {
        Stop::Wait(Wait::Background)
    } else if rejection == CROSS_SLOT {
        multi_slot::note_refusal(server, session, entry.command.name);
        match session.via {
            Via::Direct => rejection.into(),
            Via::Forwarding | Via::Link => larder_forward::plan::CROSS_SLOT.into(),
        }
    } else {
        rejection.into()
    }
}

/// Whether the session's transaction uses only keys of one slot that this node serves. A closer look at a large queue would be long.
fn is_open_transaction(server: &Server, session: &Session, now: Millis) -> bool {
    let Some(plan) = session.multi.as_ref().map(|multi| &multi.plan) else { return false };
    let is_open = match server.node.engine.keyspace.is_unsharded(session.db) {
        true => !plan.slots.is_empty() && server.cluster.is_open(Slot::HOME.get()),
        false => matches!(*plan.slots, [only] if server.cluster.is_open(only)),
    };
    is_open
        && !(plan.has_control || plan.needs_exclusive)
        && (session.via == Via::Direct
            || !session.watches.is_remote && session.watches.keys.is_empty())
        && server.cluster.is_before_deadline(now)
        && !forwarding::may_overtake(server, session)
}

/// Judges a script that says it may write: a replica sends its client to where that is possible.
///
/// # Errors
/// Where the client is to go.
pub fn of_writing_script(server: &Server, session: &Session, key: &[u8]) -> Result<(), Rejection> {
    let slot = server.node.engine.keyspace.routing_slot_of(session.db, key);
    if !server.cluster.is_on() || server.cluster.is_open(slot.get()) {
        return Ok(());
    }
    let table = server.cluster.table();
    if table.is_own(slot) || table.importing_from(slot).is_some() {
        return Ok(());
    }
    let redirect = |owner| judge::redirect(&server.node.engine, session, session.db, slot, owner);
    Err(table.owner(slot).map_or(UNSERVED, redirect))
}

/// Whether all keys of a request are in slots that this node owns and does not migrate, whatever the state of the cluster.
pub fn has_own_keys(server: &Server, db: DbIndex, request: &Request<'_>) -> bool {
    let (table, mask) = (server.cluster.table(), server.node.engine.keyspace.routing_mask(db));
    let mut slots = request.keys.iter().filter_map(|key| Slot::new(key.at.slot & mask));
    slots.all(|slot| table.is_own(slot) && table.migrating_to(slot).is_none())
}

/// Whether a session may use any keys of its database together here. With cluster support, it may only in an unsharded one.
pub fn takes_any_keys(server: &Server, session: &Session) -> bool {
    (session.via != Via::Direct || server.node.engine.keyspace.is_unsharded(session.db))
        && databases::is_whole_here(server, session.db, session.port)
}

/// The same for a command that follows names to further keys.
pub fn other_slots(server: &Server, session: &Session, request: &Request<'_>) -> OtherSlots {
    if !server.cluster.is_on() {
        return OtherSlots::Allowed;
    }
    multi_slot::note_patterns(server, session, request);
    match (takes_any_keys(server, session), session.via) {
        (true, _) => OtherSlots::Allowed,
        (false, Via::Direct) => OtherSlots::Refused,
        (false, Via::Forwarding | Via::Link) => OtherSlots::RefusedWithCure,
    }
}

/// What a request, or a transaction as a whole, wants.
#[derive(Default)]
pub(crate) struct Wanted<'b> {
    slots: SmallVec<[(Slot, DbIndex, &'b [u8]); 4]>,
    /// The database of the next command.
    pub(crate) db: DbIndex,
    /// It puts a key into another database, from where one of that name may have left already.
    crosses_databases: bool,
    pub(crate) writes: bool,
    /// It is about shard channels, which have slots as keys have.
    channels: bool,
    /// How many of `slots` are channels.
    channel_count: usize,
    /// It lists the keys of a slot: those that are here if it is on the move.
    lists: bool,
    asks: bool,
    migrates: bool,
}

impl<'b> Wanted<'b> {
    /// `queued` are the commands of the transaction if the request is EXEC.
    fn of(
        server: &Server,
        session: &Session,
        request: &'b Request<'_>,
        queued: &'b [Request<'_>],
    ) -> Wanted<'b> {
        let db = databases::selected(session, request);
        let mut wanted = Wanted { db, asks: session.modes.asking, ..Wanted::default() };
        wanted.add(server, request);
        for queued in queued {
            wanted.add(server, queued);
        }
        wanted
    }

    /// One key that is named several times is either here or not.
    fn has_several_keys(&self) -> bool {
        self.slots.iter().any(|key| Some(key) != self.slots.first())
    }

    fn add(&mut self, server: &Server, request: &'b Request<'_>) {
        let (command, args, keys, db) =
            (request.entry.command, request.args, &request.keys, self.db);
        self.writes |= command.flags.has(Flags::WRITE);
        self.asks |= command.flags.has(Flags::ASKING);
        self.migrates |= command.rules.has(Special::Migrates);
        let keyspace = &server.node.engine.keyspace;
        let routed = |slot| Slot::new(slot & keyspace.routing_mask(db));
        let located = keys.iter().filter_map(|key| Some((routed(key.at.slot)?, db, key.name)));
        self.slots.extend(located);
        let channels = match command.rules.touches {
            Touches::NextDatabase => {
                let number = args.i64(1).ok().and_then(|number| u8::try_from(number).ok());
                let is_there =
                    |number: &u8| usize::from(*number) < server.node.engine.keyspace.databases();
                self.db = number.filter(is_there).map_or(db, DbIndex);
                return;
            }
            Touches::TargetDatabase => {
                self.crosses_databases = true;
                return;
            }
            Touches::OptionalDatabase => {
                let names_other = |at| {
                    args.is(at, "DB") && args.i64(at + 1).is_ok_and(|to| to != i64::from(db.0))
                };
                self.crosses_databases |= (3..args.len()).any(names_other);
                return;
            }
            Touches::SlotOfCursor => {
                self.lists = true;
                self.slots.push((keyspace.routing_slot_of(db, args.at(1)), db, args.at(1)));
                return;
            }
            Touches::ShardChannels | Touches::FormerShardChannels => args.from(1),
            Touches::ShardChannel => args.span(1, 1),
            _ => return,
        };
        self.channels = true;
        self.channel_count += channels.len();
        self.slots.extend(channels.iter().map(|channel| (Slot::of_key(channel), db, *channel)));
    }
}

/// Whether it is FT.INFO with LOCAL, which needs no other node.
fn is_local_info(request: &Request<'_>) -> bool {
    request.entry.command.rules.forwarding == Forwarding::Search(SearchForm::Info)
        && InfoScope::parse(request.args.from(2), true) == Ok(InfoScope::Local)
}

#[cold]
fn look_closer(
    server: &Server,
    session: &Session,
    request: &Request<'_>,
    now: Millis,
    alone: bool,
) -> Result<Verdict, Rejection> {
    if session.via == Via::Forwarding && !alone {
        return Ok(
            forwarding::of_request(server, session, (request.entry, request.args), now).into()
        );
    }
    if request.entry.command.rules.route == Route::EverySlot
        && session.via == Via::Direct
        && session.multi.is_none()
        && !alone
        && !is_local_info(request)
    {
        let site = forwarding::of_request(server, session, (request.entry, request.args), now);
        return Ok(site.into());
    }
    // A relay subscribes before this node gets the channel's slot, so that it misses no message.
    let touches = request.entry.command.rules.touches;
    if session.via == Via::Link
        && matches!(touches, Touches::ShardChannels | Touches::FormerShardChannels)
    {
        return Ok(Verdict::Served);
    }
    // Shard channels keep their own slots in an unsharded database.
    if session.via != Via::Direct
        && server.cluster.are_all_open_to(session.port)
        && server.cluster.is_before_deadline(now)
    {
        return Ok(Verdict::Served);
    }
    let multi = session.multi.as_ref().filter(|_| request.entry.is_exec);
    let words = multi.map(queue::words_of).unwrap_or_default();
    let queued = queue::resolve(&server.node.engine, &words);
    let wanted = Wanted::of(server, session, request, &queued);
    let Some((slot, db, _)) = wanted.slots.first().copied() else {
        if wanted.writes || request.entry.command.row(request.args).flags.has(Flags::WRITE) {
            check_not_fenced(server, now)?;
        }
        if forwarding::has_missed_primary(server, session, request.entry) {
            return Err(DOWN);
        }
        return of_keyless(server, request);
    };
    let table = server.cluster.table_for(slot);
    let owner = table.owner(slot).ok_or_else(|| without_owner(server, slot))?;
    let is_cross_slot = wanted.slots.iter().any(|(other, ..)| *other != slot);
    if is_cross_slot && (session.via == Via::Direct || !is_one_shard(&table)) {
        return Err(CROSS_SLOT);
    }
    check_state(server, &table, &wanted, now)?;
    let own = table.is_own(slot);
    if wanted.slots.iter().any(|(slot, ..)| table.frozen.contains(*slot)) {
        return Err(TRY_AGAIN);
    }
    // A replica knows of the slots that its primary moves, and reads from it are judged as there.
    let reads_copy = session.modes.reads_here && !wanted.writes;
    let acts = table.role == Role::Primary || reads_copy;
    let leaves = table.migrating_to(slot).filter(|_| own || (reads_copy && table.is_copied(slot)));
    let comes = table.importing_from(slot).filter(|_| acts);
    // A tool that moves the slot names this node's keys. A forwarding client names a key wherever it is.
    if wanted.migrates && session.via == Via::Direct && (leaves.is_some() || comes.is_some()) {
        return Ok(Verdict::Served);
    }
    let is_moving = leaves.is_some() || (comes.is_some() && wanted.asks);
    if is_moving && wanted.lists {
        return Ok(Verdict::Served);
    }
    if is_moving && !wanted.channels {
        if wanted.crosses_databases {
            return Err(TRY_AGAIN);
        }
        if !alone {
            return Ok(Verdict::Alone);
        }
        let missing = count_missing(server, session, &wanted, now);
        return match leaves {
            Some(to) if missing == wanted.slots.len() => Err(Rejection::ask(slot, to)),
            Some(_) if missing > 0 => Err(TRY_AGAIN),
            None if missing > 0 && wanted.has_several_keys() => Err(TRY_AGAIN),
            Some(_) | None => Ok(Verdict::Served),
        };
    }
    let is_readable = |(slot, ..): &(Slot, DbIndex, &[u8])| table.is_copy_readable(*slot);
    if own || session.port == PortRole::Reader && wanted.slots.iter().all(is_readable) {
        return Ok(Verdict::Served);
    }
    // Messages to a shard reach all its nodes.
    if (session.modes.reads_here || wanted.channels) && table.is_copied(slot) && !wanted.writes {
        return Ok(Verdict::Served);
    }
    Err(match wanted.channels {
        true => Rejection::moved(slot, owner),
        false => judge::redirect(&server.node.engine, session, db, slot, owner),
    })
}

/// A removed node sends its clients to the last owner that it knew. Some would never look for the cluster after an error.
fn without_owner(server: &Server, slot: Slot) -> Rejection {
    let former = server.cluster.table_before_removal();
    let owner = former.as_ref().and_then(|table| table.owner(slot));
    owner.map_or(UNSERVED, |owner| Rejection::moved(slot, owner))
}

/// A primary that may have been replaced refuses writes without keys too, because the failover would undo them.
fn check_not_fenced(server: &Server, now: Millis) -> Result<(), Rejection> {
    let cluster = &server.cluster;
    let is_fenced = !cluster.is_before_deadline(now)
        && !cluster.table().own_slots.is_empty()
        && !cluster.is_recovering();
    if is_fenced { Err(DOWN) } else { Ok(()) }
}

/// Any other request without keys runs in any state, unless its reply would wait at a commit gate that cannot open. On a removed node,
/// publishers and subscribers would miss each other without noticing.
fn of_keyless(server: &Server, request: &Request<'_>) -> Result<Verdict, Rejection> {
    let flags = request.entry.command.flags;
    let is_shut = server.durability.gate.awaits_replicas()
        && [Flags::READONLY, Flags::WRITE, Flags::MAY_REPLICATE]
            .iter()
            .any(|flag| flags.has(*flag))
        && server.cluster.table().state == ClusterState::Down(DownReason::Unconfirmed);
    let is_stranded = flags.has(Flags::PUBSUB) && server.cluster.table_before_removal().is_some();
    if is_shut || is_stranded { Err(DOWN) } else { Ok(Verdict::Served) }
}

/// Refuses a request that lists keys on a node which serves no reads.
///
/// # Errors
/// The reason.
pub fn check_listing(server: &Server, request: &Request<'_>, now: Millis) -> Result<(), Rejection> {
    match server.cluster.is_on() && listings::may_leak_names(server, request) {
        true => check_access(server, &server.cluster.table(), Access::Read, now),
        false => Ok(()),
    }
}

/// Whether the cluster is in a state in which this may be served.
fn check_state(
    server: &Server,
    table: &RoutingTable,
    wanted: &Wanted<'_>,
    now: Millis,
) -> Result<(), Rejection> {
    // A transaction may use both channels and keys.
    let access = match (wanted.writes, wanted.channel_count == wanted.slots.len()) {
        (true, _) => Access::Write,
        (false, true) => Access::Channel,
        (false, false) => Access::Read,
    };
    check_access(server, table, access, now)
}

fn check_access(
    server: &Server,
    table: &RoutingTable,
    access: Access,
    now: Millis,
) -> Result<(), Rejection> {
    let config = server.node.config();
    let allowed = WhenDown {
        reads: config.cluster_allow_reads_when_down,
        channels: config.cluster_allow_pubsubshard_when_down,
    };
    let expired = !server.cluster.is_before_deadline(now);
    fence::check(table, access, expired, allowed).map_err(|refusal| match refusal {
        Refusal::Down => DOWN,
        Refusal::ReadsOnly => DOWN_FOR_WRITES,
    })
}

/// How many of the keys are not here.
fn count_missing(server: &Server, session: &Session, wanted: &Wanted<'_>, now: Millis) -> usize {
    let mut view =
        server.node.engine.keyspace.view_all(&server.node.engine.settings, session.db, now);
    view.set_expiry_mode(ExpiryMode::Hide);
    let missing = wanted.slots.iter().filter(|(_, db, key)| {
        view.select(*db);
        !view.contains(key) && !server.cluster.in_flight.holds(*db, key)
    });
    missing.count()
}

const CROSS_SLOT: Rejection = Rejection::Unserved(Unserved::CrossSlot);

const DOWN_FOR_WRITES: Rejection = Rejection::Unserved(Unserved::DownForWrites);

/// Sends a client that follows redirections from a replica to its primary, for all writes, and for reads unless it said
/// READONLY.
///
/// # Errors
/// `REDIRECT host:port`.
pub fn redirect(
    server: &Server,
    session: &Session,
    entry: Entry,
    writes: bool,
) -> Result<(), Rejection> {
    let reads = entry.command.flags.has(Flags::READONLY) && !session.modes.reads_here;
    if !session.modes.redirects || !(reads || writes) {
        return Ok(());
    }
    // Until the other one leads, it would send them back.
    if server.replication.failover.is_running() {
        return Ok(());
    }
    match &server.replication.state().primary {
        Some(primary) => {
            Err(Rejection::Elsewhere(Redirect::Primary(primary.host.as_str().into(), primary.port)))
        }
        None => Ok(()),
    }
}
