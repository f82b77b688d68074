//! This server as a node of a cluster. What nodes tell each other and who owns which slot, `larder_cluster` knows; here is what
//! connects that to the data, the clients and the disk:
//!
//! - [`host`]: what this runtime needs from the rest of the server;
//! - [`bus`]: the thread that drives the core, with its connections to the other nodes, whose host names `resolver` looks up;
//! - [`outbox`]: published messages that wait for it;
//! - [`migrate`]: keys that go to another server, over a connection of [`peer`], and are [`in_flight`] meanwhile;
//! - [`moves`]: replicas hear of slots on the move before that begins;
//! - [`coverage`]: the slots for which this node can answer a search;
//! - [`databases`]: unsharded databases stay with slot 0;
//! - [`judge`]: where a blocked client is to go when its slot has moved;
//! - [`slot_export`], [`slot_import`]: slots that move whole, with [`slot_jobs`], the list of them, and [`slot_stream`] and
//!   [`slot_words`], what is said;
//! - [`shard_functions`]: a new shard gets the functions with its first slots;
//! - [`slots`]: what happens to data and clients when slots leave;
//! - [`handover`]: a replica takes over before this node ends;
//! - [`operators`]: balancing waits while an operator's command is connected;
//! - `held_settings`: the members, as the settings' state machine needs them;
//! - [`no_loss`]: keepers and no-loss mode;
//! - [`sentinel`]: the events and figures of the Sentinel port;
//! - [`conf_file`]: nodes.conf on disk, which the thread of `saver` writes.

mod breaks;
pub mod bus;
pub mod conf_file;
pub mod connections;
pub mod coverage;
pub mod databases;
pub mod disk;
pub mod handover;
mod held_settings;
pub mod host;
pub mod in_flight;
pub mod judge;
pub mod link;
mod mark_moves;
pub mod migrate;
pub mod moves;
mod next_table;
pub mod no_loss;
pub mod operators;
pub mod outbox;
pub mod peer;
mod region_moves;
pub mod reporting;
pub mod resolver;
mod saver;
pub mod sentinel;
pub mod settings;
pub mod shard_functions;
pub mod slot_export;
pub mod slot_import;
pub mod slot_jobs;
pub mod slot_stream;
pub mod slot_words;
pub mod slots;
#[cfg(test)]
pub mod testing;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use larder_base::time::Millis;
use larder_base::{AtomicSlotSet, DatabaseSet, Slot};
use larder_cluster::SlotSet;
use larder_cluster::membership::{
    Command, CommandError, Core, Event, LinkId, PrimaryStatus, Query, SlotChange, SyncRefusal,
    Value,
};
use larder_cluster::routing::{ClusterState, Role, RoutingTable};
use larder_cluster::{SlotImport, fence, policy};
use larder_config::Config;
use larder_forward::line::Line;
use larder_forward::losses::Losses;
use larder_net::Mailbox;
use parking_lot::{Mutex, RwLock};

use self::connections::Connections;
use self::in_flight::InFlight;
use self::link::LINK_BYTES;
use self::operators::Operators;
use self::outbox::{Outbox, Published};
use self::slot_jobs::SlotJobs;
use crate::blocking::Waiter;
use crate::client::session::PortRole;
use crate::system::clock::{now, uptime};
use crate::system::watchdog::Watchdog;

/// What workers ask of the bus thread.
pub enum Request {
    /// A subcommand of CLUSTER that changes something; its client waits for the answer.
    Command(Command, Arc<Waiter>),
    /// SETSLOT: its slot, what is to be done, and how long replicas may take to confirm that they know.
    SetSlot(u16, SlotChange, Duration, Arc<Waiter>),
    /// SETSLOT was done within a transaction: the replicas are to know.
    TellReplicas(u16, SlotChange),
    /// The same from a thread that waits for the answer.
    Ask(Command, SyncSender<Result<String, String>>),
    /// The state of the data has changed in a way that matters to the core.
    Look,
    /// The core has something to announce at once.
    Announce,
    /// A client waits for the replicas, which may be applying their stream in batches.
    WakeReplicas,
}

/// See the head of this file.
pub struct Cluster {
    on: bool,
    /// The slots whose requests are served without a closer look: all of them outside of a cluster.
    open: AtomicSlotSet,
    /// The slots that the reader port reads from this replica's copy.
    copied: AtomicSlotSet,
    /// What the clients of the Sentinel port have been told.
    announcements: sentinel::Announcements,
    table: RwLock<Arc<RoutingTable>>,
    /// The core's latest table. It becomes `table` once nodes.conf is written.
    newest: RwLock<Arc<RoutingTable>>,
    /// The last table with other nodes' slots, while this node is removed.
    before_removal: RwLock<Option<Arc<RoutingTable>>>,
    /// See [`Cluster::is_resizing`].
    is_resizing: AtomicBool,
    /// The state machine, once the data is loaded. The lock is a leaf: it is never held while anything else is locked.
    core: Mutex<Option<Core>>,
    /// The state machine that votes until then, and the sign for it to end.
    voter: Mutex<Option<Core>>,
    has_loaded: AtomicBool,
    inbox: OnceLock<Mailbox<Request>>,
    outbox: Outbox,
    /// By the system's clock: from this moment on reads and writes are refused until the core has run again.
    deadline: AtomicI64,
    /// When a deadline that had passed was last renewed.
    doubt_ended: AtomicI64,
    /// A client's write has been admitted since the start.
    written: AtomicBool,
    /// Writes are paused for a failover up to this moment of the core's clock.
    paused_until: AtomicI64,
    /// Blocking pops wait up to this moment.
    drains_until: AtomicI64,
    /// See [`Core::holds_writes`].
    holds_writes: AtomicBool,
    /// The core wants to know when this offset is applied.
    awaited_offset: AtomicU64,
    /// Connections to the servers that keys were moved to, kept for the next MIGRATE.
    pub migrations: Connections,
    /// The keys that MIGRATE is moving.
    pub in_flight: InFlight,
    /// Slots that move whole.
    pub slot_jobs: SlotJobs,
    /// The connections of running `larder cluster` commands.
    pub operators: Operators,
    /// The databases that take no writes, because they are about to change their kind.
    pub closed_databases: Mutex<DatabaseSet>,
    /// The forwarded requests that wait for an owner.
    pub line: Arc<Line>,
    /// When primaries may have lost the writes of forwarding clients.
    pub losses: Losses,
    /// Until when proxies are told that this node is leaving, or 0.
    leaving_until: AtomicI64,
    /// Bytes that wait to be sent, by link, where there are any.
    backlogs: Mutex<BTreeMap<LinkId, usize>>,
    /// How many connections there are.
    links: AtomicUsize,
    saver: Arc<saver::Saver>,
    /// The bus thread waits for nodes.conf, and at most answers pings meanwhile.
    saving: Watchdog,
    /// Writes are refused because the AOF or the last snapshot has failed.
    disk_error: Watchdog,
    /// The bus thread wants to hear of acknowledgements.
    awaits_replicas: AtomicBool,
    /// When the core's clock began.
    began: (Millis, Duration),
}

impl Cluster {
    /// The state of a server that has not started yet.
    pub fn new(on: bool) -> Cluster {
        let open = if on { SlotSet::new() } else { SlotSet::all() };
        Cluster {
            on,
            open: AtomicSlotSet::new(&open),
            copied: AtomicSlotSet::new(&SlotSet::new()),
            announcements: sentinel::Announcements::default(),
            table: RwLock::new(Arc::new(RoutingTable::empty())),
            newest: RwLock::new(Arc::new(RoutingTable::empty())),
            before_removal: RwLock::default(),
            is_resizing: AtomicBool::new(false),
            core: Mutex::default(),
            voter: Mutex::default(),
            has_loaded: AtomicBool::new(false),
            inbox: OnceLock::new(),
            outbox: Outbox::default(),
            deadline: AtomicI64::new(if on { 0 } else { i64::MAX }),
            doubt_ended: AtomicI64::new(0),
            written: AtomicBool::new(false),
            paused_until: AtomicI64::new(0),
            drains_until: AtomicI64::new(0),
            holds_writes: AtomicBool::new(false),
            awaited_offset: AtomicU64::new(u64::MAX),
            migrations: Connections::default(),
            in_flight: InFlight::default(),
            slot_jobs: SlotJobs::default(),
            operators: Operators::default(),
            closed_databases: Mutex::default(),
            line: Arc::default(),
            losses: Losses::default(),
            leaving_until: AtomicI64::new(0),
            backlogs: Mutex::default(),
            links: AtomicUsize::new(0),
            saver: Arc::default(),
            saving: Watchdog::default(),
            disk_error: Watchdog::default(),
            awaits_replicas: AtomicBool::new(false),
            began: (now(), uptime()),
        }
    }

    /// Whether this server is a node of a cluster.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on
    }

    /// Whether requests for a slot are served without a closer look.
    #[inline]
    pub fn is_open(&self, slot: u16) -> bool {
        self.open.contains(slot)
    }

    /// Whether that holds for all slots.
    pub fn are_all_open(&self) -> bool {
        self.open.is_full()
    }

    /// Whether a port reads a slot from this replica's copy without a closer look.
    #[inline]
    pub fn is_copy_open(&self, port: PortRole, slot: u16) -> bool {
        port == PortRole::Reader && self.copied.contains(slot)
    }

    /// Whether a port serves a slot from this node's data, as a primary or as a replica.
    #[inline]
    pub fn is_open_to(&self, port: PortRole, slot: u16) -> bool {
        self.is_open(slot) || self.is_copy_open(port, slot)
    }

    /// Whether that holds for all slots.
    pub fn are_all_open_to(&self, port: PortRole) -> bool {
        self.are_all_open() || port == PortRole::Reader && self.copied.is_full()
    }

    /// Whether reads and writes may be answered at this moment of the system's clock. After a process pause or a partition
    /// another node may own the slots.
    #[inline]
    pub fn is_before_deadline(&self, now: Millis) -> bool {
        now.0 < self.deadline.load(Ordering::Relaxed)
    }

    /// Whether the deadline has passed at some time between `since` and now.
    pub fn has_doubted(&self, since: Millis, now: Millis) -> bool {
        !self.is_before_deadline(now) || self.doubt_ended.load(Ordering::Relaxed) > since.0
    }

    /// Whether this process has been paused, and is about to learn from the other nodes if it still has its role.
    pub fn is_waking(&self) -> bool {
        let states = [self.table().state, self.newest.read().state];
        // The bus thread replaces a deadline that has passed as soon as it runs.
        let is_noticed = self.deadline.load(Ordering::Relaxed) == i64::MIN;
        policy::is_waking(states, is_noticed, self.saving.lasts(0))
    }

    /// See [`Core::may_hold_lost_writes`].
    pub fn may_hold_lost_writes(&self) -> bool {
        self.core.lock().as_ref().is_some_and(Core::may_hold_lost_writes)
    }

    /// See [`Core::is_uncallable`].
    pub fn is_uncallable(&self) -> bool {
        self.core.lock().as_ref().is_some_and(Core::is_uncallable)
    }

    /// Whether another node has replaced this primary, which waits for the exclusive section to become its replica.
    pub fn is_demoted(&self) -> bool {
        self.deadline.load(Ordering::Relaxed) == i64::MIN
            && self.table().role == Role::Primary
            && self.newest.read().role != Role::Primary
    }

    /// See [`Core::primary_status`].
    pub fn primary_status(&self) -> Option<PrimaryStatus> {
        self.core.lock().as_ref()?.primary_status()
    }

    /// A write is admitted: from now on a replica with older data must not replace this node.
    #[inline]
    pub(crate) fn note_write(&self) {
        // A store on every write would move the cache line between the workers.
        if !self.written.load(Ordering::Relaxed) {
            self.written.store(true, Ordering::Relaxed);
        }
    }

    /// Applies what the core has just decided against serving, before its actions run: writing nodes.conf can take any time. Only
    /// the bus thread calls this.
    fn fence(&self, core: &Core) {
        let newest = core.routing();
        if !Arc::ptr_eq(&newest, &self.newest.read()) {
            let own = newest.own_slots.difference(&newest.frozen);
            *self.newest.write() = Arc::clone(&newest);
            self.open.retain(&own);
        }
        let installed = self.table();
        // The system's clock is read first, so that a pause between the two readings makes the deadline earlier.
        let moment = now();
        let left =
            policy::time_left_ms([&installed.role, &newest.role], core.deadline(), self.clock());
        // A worker compares with the time that it read before its request, which may be any time ago. So a deadline that
        // has passed must lie before every such reading, and not merely before this one.
        let deadline = left.map_or(i64::MIN, |ms| moment.saturating_add(ms).0);
        self.deadline.store(deadline, Ordering::Relaxed);
        // After the deadline, which must refuse the writes that were held until it passed.
        self.holds_writes.store(core.holds_writes(), Ordering::Release);
    }

    /// The table that decides about a slot.
    pub(crate) fn table_for(&self, slot: Slot) -> Arc<RoutingTable> {
        Arc::clone(fence::table_for(&self.table(), &self.newest.read(), slot))
    }

    /// The owners of the slots.
    pub fn table(&self) -> Arc<RoutingTable> {
        Arc::clone(&self.table.read())
    }

    /// The table in which to look up a node that a client names. It has every node that CLUSTER NODES has shown, even while
    /// nodes.conf is still being written.
    pub fn newest_table(&self) -> Arc<RoutingTable> {
        Arc::clone(&self.newest.read())
    }

    /// Whether a failover by hand, or the last step of a move of slots, holds writes back.
    pub fn pauses_writes(&self, now: Millis) -> bool {
        self.is_before(&self.paused_until) || self.slot_jobs.pauses_writes(now)
    }

    /// Whether blocking pops wait for a handover that is about to begin.
    pub fn is_draining(&self) -> bool {
        self.is_before(&self.drains_until)
    }

    /// Zero stands for no moment, and saves the reading of the clock.
    fn is_before(&self, moment: &AtomicI64) -> bool {
        let moment = moment.load(Ordering::Relaxed);
        moment != 0 && self.clock().0 < moment
    }

    /// Whether writes wait because this primary may be taken for crashed. Unlike a pause, this promises no final offset.
    pub fn holds_writes(&self) -> bool {
        self.holds_writes.load(Ordering::Acquire)
    }

    /// The core's clock, which never jumps.
    fn clock(&self) -> Millis {
        let (start, began) = self.began;
        start.saturating_add(
            i64::try_from(uptime().saturating_sub(began).as_millis()).unwrap_or(i64::MAX),
        )
    }

    /// Answers a question about the cluster. A primary that `is_stuck` does not serve, whatever its table says.
    ///
    /// # Errors
    /// The reason, without a code word.
    pub fn query(&self, query: &Query, is_stuck: bool) -> Result<Value, CommandError> {
        let backlogs = self.backlogs.lock().clone();
        let waiting = |link| backlogs.get(&link).copied().unwrap_or(0);
        let answer = match &*self.core.lock() {
            Some(core) => core.query(query, waiting),
            None => return Err(CommandError("The node is still starting".to_owned())),
        };
        // The core is ahead of the workers by a moment: nobody who reads `ok` may be refused right behind.
        let serves = self.table().state == ClusterState::Ok && !is_stuck;
        answer.map(|value| match value {
            Value::Verbatim(text) if *query == Query::Info && !serves => {
                Value::Verbatim(text.replacen("cluster_state:ok", "cluster_state:fail", 1))
            }
            value => value,
        })
    }

    /// Takes a changed configuration over at once: what CLUSTER NODES shows of this node is what CONFIG SET said just before.
    /// A replica that `is_unfit` does not stand for election.
    pub fn configure(&self, config: &Config, is_unfit: bool) {
        if !self.on {
            return;
        }
        let mut settings = settings::settings(config);
        settings.replica_no_failover |= is_unfit;
        let event = Event::Configure(Box::new(settings));
        let newer = self.core.lock().as_mut().map(|core| {
            core.handle(self.clock(), event);
            core.routing()
        });
        // Redirections follow at once, too. All else of the table is taken over in the exclusive section.
        if let Some(newer) = newer {
            Arc::make_mut(&mut *self.table.write()).take_endpoints(&newer);
        }
        self.send(Request::Look);
    }

    /// Lets the core know of something at once; the bus thread does what follows from it.
    pub fn tell(&self, event: Event) {
        if let Some(core) = &mut *self.core.lock() {
            core.handle(self.clock(), event);
        }
        self.send(Request::Look);
    }

    /// This replica has loaded a full copy, which notes the slots on the move: those that are open, and those that come whole.
    pub fn loaded_copy(&self, open_slots: &str, imports: &str) {
        if !self.on {
            return;
        }
        self.tell(Event::PrimaryOpenSlots(open_slots.to_owned()));
        for import in imports.split_whitespace().filter_map(SlotImport::parse) {
            self.tell(Event::PrimaryImports(import));
        }
        if let Some(slots) = RoutingTable::departed_in(imports) {
            self.tell(Event::PrimaryDeparted(slots));
        }
    }

    /// Has the core do something, and waits for its answer. Not for workers, nor for the thread of the bus itself.
    ///
    /// # Errors
    /// Its reason, or that there is no answer.
    pub fn ask(&self, command: Command) -> Result<String, String> {
        const PATIENCE: Duration = Duration::from_secs(10);
        let (sender, answer) = sync_channel(1);
        self.send(Request::Ask(command, sender));
        let answer = answer.recv_timeout(PATIENCE);
        answer.unwrap_or_else(|_| Err("The cluster bus does not answer".to_owned()))
    }

    /// Slots move in one of both ways at a time.
    ///
    /// # Errors
    /// A slot is open by SETSLOT.
    pub fn check_no_open_slots(&self) -> Result<(), CommandError> {
        self.core.lock().as_ref().map_or(Ok(()), Core::check_no_open_slots)
    }

    /// Whether these slots may begin to come here whole.
    ///
    /// # Errors
    /// Why not.
    pub fn check_import(&self, import: &SlotImport) -> Result<(), CommandError> {
        match &*self.core.lock() {
            Some(core) => core.check_import(import.source.as_str(), &import.slots).map(|_| ()),
            None => Err(CommandError("The node is still starting".to_owned())),
        }
    }

    /// A replica has confirmed something.
    pub fn note_acknowledged(&self) {
        if self.awaits_replicas.load(Ordering::Acquire) {
            self.send(Request::Look);
        }
    }

    /// This replica has applied its primary's stream up to `offset`. A manual failover may be waiting for that.
    pub fn note_applied(&self, offset: u64) {
        if offset >= self.awaited_offset.load(Ordering::SeqCst) {
            self.send(Request::Look);
        }
    }

    /// Whether the cluster bus runs. It starts when the data is loaded.
    pub fn is_started(&self) -> bool {
        self.inbox.get().is_some()
    }

    /// The number of open bus connections.
    pub fn link_count(&self) -> usize {
        self.links.load(Ordering::Relaxed)
    }

    /// Bytes of the connections to other nodes, and of what waits to be sent on them.
    pub fn link_bytes(&self) -> usize {
        let waiting: usize = self.backlogs.lock().values().sum();
        self.link_count() * LINK_BYTES + waiting + self.outbox.bytes()
    }

    /// The memory of the published messages that wait for other nodes. The links share their copies.
    pub fn queued_bytes(&self) -> usize {
        let longest = self.backlogs.lock().values().copied().max();
        longest.unwrap_or(0) + self.outbox.bytes()
    }

    /// Hands a request to the bus thread.
    pub fn send(&self, request: Request) {
        let Some(inbox) = self.inbox.get() else { return };
        inbox.push(request);
        inbox.wake();
    }

    /// Hands a message to the bus thread that the other nodes are to hear.
    pub fn publish(&self, published: Published) {
        if let Some(inbox) = self.inbox.get()
            && self.outbox.push(published)
        {
            inbox.wake();
        }
    }

    /// Checks whether a full sync from that server may replace the data here.
    ///
    /// # Errors
    /// Why not.
    pub fn check_full_sync(&self) -> Result<(), SyncRefusal> {
        self.core.lock().as_ref().map_or(Ok(()), Core::check_full_sync)
    }

    /// Whether this node has just started and a replica may have more data, which a sync would delete.
    pub fn is_recovering(&self) -> bool {
        self.on && self.core.lock().as_ref().is_none_or(Core::is_recovering)
    }

    /// Whether this node is about to become a replica, or is new and may have to.
    pub fn awaits_copy(&self) -> bool {
        let is_primary = self.table().role == Role::Primary;
        let awaits = |core: &Core| core.awaits_shard() || core.routing().role != Role::Primary;
        is_primary && self.core.lock().as_ref().is_some_and(awaits)
    }

    /// Whether published messages wait to be sent to other nodes.
    pub fn has_unsent_messages(&self) -> bool {
        self.outbox.bytes() > 0
    }

    /// Whether a tool has begun to change the set of shards, and has not finished. Every node keeps this in memory.
    pub fn is_resizing(&self) -> bool {
        self.is_resizing.load(Ordering::Relaxed)
    }

    /// CLUSTER RESIZING.
    pub fn set_resizing(&self, is_on: bool) {
        self.is_resizing.store(is_on, Ordering::Relaxed);
    }

    /// CLUSTER LEAVING. It ends by itself, because the tool that has sent it may fail.
    pub fn announce_removal(&self, now: Millis) {
        const LEAVING_MS: i64 = 30_000;
        self.leaving_until.store(now.saturating_add(LEAVING_MS).get(), Ordering::Relaxed);
    }

    /// Whether this node is about to be removed.
    pub fn is_leaving(&self) -> bool {
        let until = self.leaving_until.load(Ordering::Relaxed);
        until != 0 && now().get() < until
    }

    /// What this node last knew of the cluster from which it was removed; `None` once it is a member of any.
    pub fn table_before_removal(&self) -> Option<Arc<RoutingTable>> {
        self.before_removal.read().clone()
    }

    /// Lets requests for other shards follow a table that is yet to be installed. It must give this node the same duties.
    fn redirect_by(&self, table: &Arc<RoutingTable>) {
        self.replace_table(Arc::clone(table));
    }

    fn replace_table(&self, table: Arc<RoutingTable>) {
        let is_removed = table.is_removed();
        let former = std::mem::replace(&mut *self.table.write(), Arc::clone(&table));
        self.losses.follow(&former, &table, now());
        if !is_removed {
            *self.before_removal.write() = None;
        } else if former.nodes.len() > 1 && former.own_slots.is_empty() {
            *self.before_removal.write() = Some(former);
            self.set_resizing(false);
            self.leaving_until.store(0, Ordering::Relaxed);
        }
    }

    /// Takes a new routing table over. Only in the exclusive section: no request is between its judgement and its end then.
    fn install(&self, table: Arc<RoutingTable>) {
        let mut open = SlotSet::new();
        if table.state == ClusterState::Ok && table.role == Role::Primary {
            open = table
                .own_slots
                .difference(&table.frozen)
                .intersection(&self.newest.read().own_slots);
            let moving = table.migrating.keys().chain(table.importing.keys());
            for slot in moving.copied().filter_map(Slot::new) {
                open.remove(slot);
            }
        }
        self.open.store(&open);
        let has_copy =
            table.state == ClusterState::Ok && table.myself().is_some_and(|it| it.serves_copy);
        let slots = (0..).map_while(Slot::new).take_while(|_| has_copy);
        self.copied.store(&slots.filter(|slot| table.is_copy_readable(*slot)).collect());
        self.replace_table(table);
    }
}

#[cfg(test)]
mod tests {
    use larder_cluster::membership::{Settings, Start};

    use super::*;

    #[test]
    fn a_passed_deadline_also_stops_a_worker_that_read_the_clock_before_the_bus() {
        const HOUR_MS: i64 = 3_600_000;
        let cluster = Cluster::new(true);
        let settings = Settings { node_timeout_ms: 600_000, ..Settings::default() };
        let last_run_at = |at| Core::new(settings.clone(), Start::default(), at).unwrap();
        let read_by_worker = now().saturating_add(-10);
        cluster.fence(&last_run_at(cluster.clock()));
        assert!(cluster.is_before_deadline(read_by_worker));
        cluster.fence(&last_run_at(cluster.clock().saturating_add(-HOUR_MS)));
        assert!(!cluster.is_before_deadline(read_by_worker));
    }
}
