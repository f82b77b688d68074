//! Whether this node serves a request, or where its client is to go: MOVED, ASK, TRYAGAIN, CROSSSLOT, CLUSTERDOWN, as
//! redis-server 7.0 answers. It runs nothing.

use larder_base::Slot;
use larder_base::time::Millis;
use larder_cluster::fence::{self, Access, Refusal, WhenDown};
use larder_cluster::routing::{ClusterState, Role, RoutingNode, RoutingTable};
use larder_commands::{CommandError, Flags};
use larder_store::{DbIndex, ExpiryMode};
use smallvec::SmallVec;

use crate::blocking::Waiter;
use crate::client::Client;
use crate::dispatch::Ready;
use crate::request::Request;
use crate::server::Server;
use crate::transactions;

const CROSS_SLOT: CommandError =
    CommandError::text("CROSSSLOT Keys in request don't hash to the same slot");
const TRY_AGAIN: CommandError =
    CommandError::text("TRYAGAIN Multiple keys request during rehashing of slot");
const DOWN: CommandError = CommandError::text("CLUSTERDOWN The cluster is down");
const DOWN_FOR_WRITES: CommandError =
    CommandError::text("CLUSTERDOWN The cluster is down and only accepts read commands");
const UNSERVED: CommandError = CommandError::text("CLUSTERDOWN Hash slot not served");

/// How a request that is served here is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// As any other.
    Served,
    /// In the exclusive section: its slot is on the move, and which keys are still here must not change in between.
    Alone,
}

/// Judges a request of a client; `alone`: it is in the exclusive section already.
///
/// # Errors
/// Where the client is to go, or why it must wait.
#[inline]
pub fn of_request(
    server: &Server,
    client: &Client,
    request: &Request<'_>,
    now: Millis,
    alone: bool,
) -> Result<Verdict, CommandError> {
    if !server.cluster.is_on() {
        return Ok(Verdict::Served);
    }
    let verdict = if let Some(first) = request.keys.first()
        && server.cluster.is_open(first.at.slot)
        && request.keys.iter().all(|key| key.at.slot == first.at.slot)
        && server.cluster.is_before_deadline(now)
    {
        Verdict::Served
    } else {
        look_closer(server, client, request, now, alone)?
    };
    // Writes without keys run in any state. A FUNCTION LOAD at start-up must not keep a replica from restoring the shard's keys.
    if request.entry.command.flags.has(Flags::WRITE)
        && (!request.keys.is_empty() || !server.cluster.is_recovering())
    {
        server.cluster.note_write();
    }
    Ok(verdict)
}

/// Judges a script that says it may write: a replica sends its client to where that is possible.
///
/// # Errors
/// Where the client is to go.
pub fn of_writing_script(server: &Server, client: &Client, key: &[u8]) -> Result<(), CommandError> {
    let slot = Slot::of_key(key);
    if !server.cluster.is_on() || server.cluster.is_open(slot.get()) {
        return Ok(());
    }
    let table = server.cluster.table();
    if table.is_own(slot) || table.importing_from(slot).is_some() {
        return Ok(());
    }
    Err(table.owner(slot).map_or(UNSERVED, |owner| sent_to("MOVED", client, slot, owner)))
}

/// What a request, or a transaction as a whole, wants.
#[derive(Default)]
struct Wanted<'b> {
    slots: SmallVec<[(Slot, DbIndex, &'b [u8]); 4]>,
    /// The database of the next command.
    db: DbIndex,
    /// It puts a key into another database, from where one of that name may have left already.
    crosses_databases: bool,
    writes: bool,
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
    fn add(&mut self, server: &Server, request: &'b Request<'_>) {
        let (command, args, keys, db) =
            (request.entry.command, request.args, &request.keys, self.db);
        self.writes |= command.flags.has(Flags::WRITE);
        self.asks |= command.flags.has(Flags::ASKING);
        self.migrates |= command.name == "migrate";
        let located = keys.iter().filter_map(|key| Some((Slot::new(key.at.slot)?, db, key.name)));
        self.slots.extend(located);
        let channels = match command.name {
            "select" => {
                let number = args.i64(1).ok().and_then(|number| u8::try_from(number).ok());
                let is_there = |number: &u8| usize::from(*number) < server.keyspace.databases();
                self.db = number.filter(is_there).map_or(db, DbIndex);
                return;
            }
            "move" | "copy" => {
                let names_other = |at| {
                    args.is(at, "DB") && args.i64(at + 1).is_ok_and(|to| to != i64::from(db.0))
                };
                self.crosses_databases |=
                    command.name == "move" || (3..args.len()).any(names_other);
                return;
            }
            "clusterscan" => {
                self.lists = true;
                self.slots.push((Slot::of_key(args.at(1)), db, args.at(1)));
                return;
            }
            "ssubscribe" | "sunsubscribe" => args.from(1),
            "spublish" => args.span(1, 1),
            _ => return,
        };
        self.channels = true;
        self.channel_count += channels.len();
        self.slots.extend(channels.iter().map(|channel| (Slot::of_key(channel), db, *channel)));
    }
}

#[cold]
fn look_closer(
    server: &Server,
    client: &Client,
    request: &Request<'_>,
    now: Millis,
    alone: bool,
) -> Result<Verdict, CommandError> {
    let multi = client.multi.as_ref().filter(|_| request.entry.is_exec);
    let words = multi.map(transactions::words_of).unwrap_or_default();
    let queued = transactions::resolve(server, &words);
    // A request that is queued will run where the transaction has selected by then.
    let selected = client.multi.as_ref().and_then(|multi| multi.selected);
    let db = selected.filter(|_| !request.entry.is_exec).unwrap_or(client.db);
    let mut wanted = Wanted { db, asks: client.asking, ..Wanted::default() };
    wanted.add(server, request);
    for queued in &queued {
        wanted.add(server, queued);
    }
    let Some((slot, ..)) = wanted.slots.first().copied() else { return Ok(Verdict::Served) };
    let table = server.cluster.table_for(slot);
    let owner = table.owner(slot).ok_or(UNSERVED)?;
    if wanted.slots.iter().any(|(other, ..)| *other != slot) {
        return Err(CROSS_SLOT);
    }
    check_state(server, &table, &wanted, now)?;
    let own = table.is_own(slot);
    // A replica knows of the slots that its primary moves, and reads from it are judged as there.
    let reads_copy = client.reads_here && !wanted.writes;
    let acts = table.role == Role::Primary || reads_copy;
    let leaves = table.migrating_to(slot).filter(|_| own || (reads_copy && table.is_copied(slot)));
    let comes = table.importing_from(slot).filter(|_| acts);
    if wanted.migrates && (leaves.is_some() || comes.is_some()) {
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
        let missing = count_missing(server, client, &wanted, now);
        return match leaves {
            Some(to) if missing == wanted.slots.len() => Err(sent_to("ASK", client, slot, to)),
            Some(_) if missing > 0 => Err(TRY_AGAIN),
            None if missing > 0 && wanted.slots.len() > 1 => Err(TRY_AGAIN),
            Some(_) | None => Ok(Verdict::Served),
        };
    }
    if own {
        return Ok(Verdict::Served);
    }
    // Messages to a shard reach all its nodes.
    if (client.reads_here || wanted.channels) && table.is_copied(slot) && !wanted.writes {
        return Ok(Verdict::Served);
    }
    Err(sent_to("MOVED", client, slot, owner))
}

/// Whether the cluster is in a state in which this may be served.
fn check_state(
    server: &Server,
    table: &RoutingTable,
    wanted: &Wanted<'_>,
    now: Millis,
) -> Result<(), CommandError> {
    let config = server.config();
    let allowed = WhenDown {
        reads: config.cluster_allow_reads_when_down,
        channels: config.cluster_allow_pubsubshard_when_down,
    };
    // A transaction may use both channels and keys.
    let access = match (wanted.writes, wanted.channel_count == wanted.slots.len()) {
        (true, _) => Access::Write,
        (false, true) => Access::Channel,
        (false, false) => Access::Read,
    };
    let expired = !server.cluster.is_before_deadline(now);
    fence::check(table, access, expired, allowed).map_err(|refusal| match refusal {
        Refusal::Down => DOWN,
        Refusal::ReadsOnly => DOWN_FOR_WRITES,
    })
}

/// How many of the keys are not here.
fn count_missing(server: &Server, client: &Client, wanted: &Wanted<'_>, now: Millis) -> usize {
    let mut view = server.keyspace.view_all(&server.settings, client.db, now);
    view.set_expiry_mode(ExpiryMode::Hide);
    let missing = wanted.slots.iter().filter(|(_, db, key)| {
        view.select(*db);
        !view.contains(key) && !server.cluster.in_flight.holds(*db, key)
    });
    missing.count()
}

/// Whether a fault says where to go, or that the cluster does not serve: a transaction that meets it is over, and answered
/// by these very words.
pub fn is_redirection(fault: &CommandError) -> bool {
    let words: [&[u8]; 5] = [b"MOVED ", b"ASK ", b"CROSSSLOT ", b"TRYAGAIN ", b"CLUSTERDOWN "];
    words.iter().any(|word| fault.as_bytes().starts_with(word))
}

/// Judges a client that waits for keys in these slots, after the routing table has changed.
///
/// # Errors
/// As [`of_request`].
pub fn of_waiting(server: &Server, client: &Client, waiter: &Waiter) -> Result<(), CommandError> {
    let Some(slot) = waiter.keys.first().map(|key| Slot::of_key(key)) else { return Ok(()) };
    let table = server.cluster.table();
    let writes = waiter.entry.command.flags.has(Flags::WRITE);
    if let ClusterState::Down(_) = table.state {
        return Err(DOWN);
    }
    if table.is_own(slot) || (client.reads_here && !writes && table.is_copied(slot)) {
        return Ok(());
    }
    // A slot that is taken over is served to those who were sent here.
    if table.role == Role::Primary && table.importing_from(slot).is_some() {
        return Ok(());
    }
    Err(table.owner(slot).map_or(UNSERVED, |owner| sent_to("MOVED", client, slot, owner)))
}

/// The error for a client that waits for keys of which MIGRATE has moved those in `moved`; `None` if it may go on waiting.
pub fn of_waiting_for_moved(
    table: &RoutingTable,
    client: &Client,
    waiter: &Waiter,
    moved: &[Ready],
) -> Option<CommandError> {
    let is_moved = |key: &&Vec<u8>| moved.iter().any(|one| one.db == waiter.db && one.key == **key);
    let slot = Slot::of_key(waiter.keys.iter().find(is_moved)?);
    let target = table.migrating_to(slot)?;
    let are_all_moved = waiter.keys.iter().all(|key| is_moved(&key));
    Some(if are_all_moved { sent_to("ASK", client, slot, target) } else { TRY_AGAIN })
}

/// `MOVED slot host:port` and `ASK slot host:port`.
fn sent_to(word: &str, client: &Client, slot: Slot, node: &RoutingNode) -> CommandError {
    let ipv6 = client.stream.peer().is_ipv6();
    let endpoint = if ipv6 { &node.endpoint_ipv6 } else { &node.endpoint };
    let host = endpoint.as_deref().unwrap_or("");
    CommandError::new(format!(
        "{word} {} {host}:{}",
        slot.get(),
        node.client_ports.choose(client.stream.is_tls())
    ))
}
