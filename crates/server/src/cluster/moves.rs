//! SETSLOT at a primary with replicas: they hear of it over the replication stream before it is done, as Valkey 8 has it, so that
//! the move of a slot goes on where one of them takes over. It judges no slot.
//!
//! Requests for a migrating slot run alone, because the set of local keys must not change between the check and the command.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_cluster::membership::{Command, CommandError, Event, SlotChange};
use larder_cluster::replication::{Offset, Stage};
use larder_commands::Args;
use larder_protocol::encode::encode_command;

use super::host::ClusterHost;
use super::{Request, slot_words};
use crate::blocking::Waiter;
use crate::system::clock::{Instant, now};

/// Replicas that say a lower version than this one know no SETSLOT: Redis says none, Valkey 7.2 its own.
const FIRST_VERSION: u32 = 0x0008_0000;

/// Not all replicas have confirmed it in time.
pub const NO_REPLICAS: &str = "NOREPLICAS Not enough good replicas to write.";

/// A SETSLOT on its way to the replicas.
pub struct Move {
    slot: u16,
    change: SlotChange,
    until: Instant,
    /// Where the stream tells it, once it does, and how many replicas are to confirm that.
    told: Option<(Offset, usize)>,
    waiter: Arc<Waiter>,
}

/// What becomes of one.
pub enum Events {
    /// It is to be done now.
    Ready(Command, Arc<Waiter>),
    /// It is not done.
    Late(Arc<Waiter>),
}

/// Those that wait for replicas. The bus thread has them.
#[derive(Default)]
pub struct Moves(Vec<Move>);

impl Moves {
    /// One more. It may wait for so long.
    pub fn add(&mut self, slot: u16, change: SlotChange, patience: Duration, waiter: Arc<Waiter>) {
        let until = Instant::now() + patience;
        self.0.push(Move { slot, change, until, told: None, waiter });
    }

    /// Tells the replicas what they do not know yet, and returns those of which they all know, or did not confirm in time.
    pub fn go_on(&mut self, server: &dyn ClusterHost) -> Vec<Events> {
        let mut ended = Vec::new();
        for mut one in std::mem::take(&mut self.0) {
            // The offset must not grow while a failover by hand waits for a replica to reach it.
            if one.told.is_none() && !server.cluster().pauses_writes(now()) {
                one.told = Some(tell(server, one.slot, &one.change));
            }
            let replicas = &server.replication().replicas;
            let is_known = |(offset, count)| count == 0 || replicas.have(offset) >= count;
            if one.told.is_some_and(is_known) {
                ended.push(Events::Ready(Command::SetSlot(one.slot, one.change), one.waiter));
            } else if one.until <= Instant::now() {
                if one.told.is_some() {
                    take_back(server, one.slot);
                }
                ended.push(Events::Late(one.waiter));
            } else {
                self.0.push(one);
            }
        }
        server.cluster().awaits_replicas.store(!self.0.is_empty(), Ordering::Release);
        ended
    }
}

/// How many replicas are to confirm: all that follow the stream already. `None` if there is no replica, or one that would not
/// understand. One that still takes its copy reads the stream behind it.
fn listeners(server: &dyn ClusterHost, first_version: u32) -> Option<usize> {
    let all = server.replication().replicas.all();
    let replica_states = all.iter().filter(|replica| !replica.is_gone());
    let replica_states: Vec<(Stage, u32)> = replica_states
        .map(|replica| {
            let replica_state = replica.replica_state.lock();
            (replica_state.stage, replica_state.version)
        })
        .collect();
    let understand = replica_states.iter().all(|(_, version)| *version >= first_version);
    let online = replica_states.iter().filter(|(stage, _)| *stage == Stage::Online).count();
    (!replica_states.is_empty() && understand).then_some(online)
}

/// Puts it into the stream; where, and for how many.
fn tell(server: &dyn ClusterHost, slot: u16, change: &SlotChange) -> (Offset, usize) {
    let slot = slot.to_string();
    let mut words: Vec<&[u8]> = vec![b"CLUSTER", b"SETSLOT", slot.as_bytes()];
    match change {
        SlotChange::Migrating(id) => words.extend([&b"MIGRATING"[..], id.as_bytes()]),
        SlotChange::Importing(id) => words.extend([&b"IMPORTING"[..], id.as_bytes()]),
        SlotChange::Node(id) => words.extend([&b"NODE"[..], id.as_bytes()]),
        SlotChange::Stable => words.push(b"STABLE"),
    }
    let mut bytes = Vec::new();
    encode_command(&mut bytes, &words);
    put_into_stream(server, &bytes, FIRST_VERSION)
}

/// Tells the replicas something about the cluster, if all of them say this version at least; where the stream tells it, and how many
/// are to confirm it.
pub fn put_into_stream(
    server: &dyn ClusterHost,
    bytes: &[u8],
    first_version: u32,
) -> (Offset, usize) {
    let Some(count) = listeners(server, first_version) else { return (Offset(0), 0) };
    if !server.engine().journal.records_effects() {
        return (Offset(0), 0);
    }
    // So that it does not fall into another's transaction.
    let applier_state = server.node().applier_state.lock();
    // The node may have been demoted while it waited for the lock.
    if server.is_replica() {
        return (Offset(0), 0);
    }
    let end = server.engine().journal.append_stream_only(bytes);
    server.replication().waits.ask(server, end);
    drop(applier_state);
    server.engine().journal.wake();
    (end, count)
}

/// What was not done here must not stay open at the replicas: they hear how the slot stands.
fn take_back(server: &dyn ClusterHost, slot: u16) {
    let table = server.cluster().table();
    let Some(at) = larder_base::Slot::new(slot) else { return };
    let change = match (table.migrating_to(at), table.importing_from(at)) {
        (Some(node), _) => SlotChange::Migrating(node.id.to_string()),
        (None, Some(node)) => SlotChange::Importing(node.id.to_string()),
        (None, None) => SlotChange::Stable,
    };
    tell(server, slot, &change);
}

/// Tells the replicas what was done within a transaction, whose answer waits for nobody.
pub fn tell_later(server: &dyn ClusterHost, command: &Command) {
    if let Command::SetSlot(slot, change) = command {
        server.cluster().send(Request::TellReplicas(*slot, change.clone()));
    }
}

/// The same, from the bus thread.
pub fn tell_done(server: &dyn ClusterHost, slot: u16, change: &SlotChange) {
    if !server.replication().is_replica() {
        tell(server, slot, change);
    }
}

/// A primary's stream tells something about the cluster: SETSLOT, or that this replica is to take over since the primary ends
/// (Valkey 9), or of slots that come whole.
///
/// # Errors
/// It makes no sense.
pub fn repeat(server: &dyn ClusterHost, args: Args<'_>) -> Result<(), CommandError> {
    let event = if args.is(1, "SETSLOT") {
        let (slot, change, _) = slot_words::set_slot_of(args).map_err(worded)?;
        Event::PrimarySetSlot(slot, change)
    } else if args.is(1, "FAILOVER") && args.is(3, "REPLICAID") && is_own_id(server, args.at(4)) {
        let kind = larder_cluster::membership::FailoverKind::Force;
        // No client waits for the answer.
        Event::Command { ticket: 0, command: Command::Failover(kind) }
    } else if args.is(1, "SYNCSLOTS") {
        let Some(event) = slot_words::told_by_primary(args).map_err(worded)? else {
            return Ok(());
        };
        event
    } else {
        return Ok(());
    };
    server.cluster().tell(event);
    Ok(())
}

fn worded(error: larder_commands::CommandError) -> CommandError {
    CommandError(String::from_utf8_lossy(error.as_bytes()).into_owned())
}

fn is_own_id(server: &dyn ClusterHost, id: &[u8]) -> bool {
    let table = server.cluster().table();
    table.myself().is_some_and(|node| node.id.as_str().as_bytes() == id)
}
