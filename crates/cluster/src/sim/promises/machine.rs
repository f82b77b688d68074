//! One machine: its files, and the process that runs a core on them.

use std::collections::VecDeque;
use std::sync::Arc;

use larder_base::Rng;
use larder_base::time::Millis;

use super::journal::{Key, Write};
use super::network::host;
use super::pending::{Downlink, Job, Message, Reply, Uplink};
use super::setup::Setup;
use crate::fence::{self, Access, WhenDown};
use crate::membership::{
    Action, Core, DataReport, Event, Persistence, Settings, Stall, StallCause,
};
use crate::policy;
use crate::replication::{Position, ReplicationHistory, ReplicationId};
use crate::roster::Ledger;
use crate::routing::{Role, RoutingTable};
use crate::timers::Timers;

/// The content of an AOF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aof {
    pub history: ReplicationId,
    pub last: Write,
}

#[derive(Clone, Debug, Default)]
pub struct Files {
    pub nodes_conf: Option<String>,
    pub aof: Option<Aof>,
    pub has_marker: bool,
}

/// What is wrong with a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// Files cannot grow, but the room for nodes.conf is allocated in advance.
    Full,
    Hangs,
}

/// A replica's link to its primary.
#[derive(Clone, Debug)]
pub enum Stream {
    Down {
        retry_at: i64,
    },
    /// In no-loss mode: it waits for the core's reply to this ticket, which has its credentials.
    Introducing {
        ticket: u64,
    },
    /// A snapshot is on its way, and is followed by the writes since.
    Copying {
        source: (usize, u64),
        snapshot: Aof,
        /// What the snapshot tells the replica's core.
        events: Vec<Event>,
        ends: i64,
    },
    /// The writes in the socket, each with the moment of its arrival.
    Up {
        source: (usize, u64),
        socket: VecDeque<(i64, Write)>,
        is_closed: bool,
    },
}

/// A save of nodes.conf that the bus thread waits for.
#[derive(Clone, Debug)]
pub struct Save {
    pub text: String,
    pub began: i64,
    pub ends: i64,
    pub has_answered: bool,
}

#[derive(Clone)]
pub struct Process {
    pub core: Core,
    pub has_ticked: bool,
    /// It has been asked to shut down.
    pub is_ending: bool,
    pub inbox: VecDeque<Event>,
    pub actions: VecDeque<Action>,
    pub save: Option<Save>,
    /// A text that nothing waits for, and since when a hanging disk has kept it.
    pub unsaved: Option<(String, i64)>,
    pub table: Arc<RoutingTable>,
    /// What the workers were last told, which may be ahead of `table`.
    pub newest: Arc<RoutingTable>,
    pub deadline: Millis,
    pub holds_writes: bool,
    pub paused_until: Millis,
    pub drains_until: Millis,
    pub awaited_offset: Option<u64>,
    pub history: ReplicationHistory,
    pub last: Write,
    pub loaded: Option<Position>,
    pub has_written: bool,
    pub follows: Option<usize>,
    pub stream: Stream,
    pub last_heard: Option<Millis>,
    pub primary_reached: Option<Millis>,
    pub replica_heard: Option<Millis>,
    /// Until then the AOF has no base, and the files keep their earlier content.
    pub rewrites_until: i64,
    /// The sync of the AOF that is running, and its end.
    pub fsync: Option<(Files, i64)>,
    /// The furthest write that a replica has acknowledged, and whether every replica's socket takes the stream.
    pub replicated: Write,
    pub replicas_keep_up: bool,
    pub has_unreplicated_writes: bool,
    pub ledger: Ledger,
    /// The replies that wait at the commit gate.
    pub replies: Vec<Reply>,
    pub uplink: Option<Uplink>,
    pub downlinks: Vec<Downlink>,
    pub export: Option<Job>,
    pub import: Option<Job>,
    pub move_messages: Vec<Message>,
}

#[derive(Clone)]
pub struct Machine {
    pub settings: Settings,
    /// The shard that it is meant for; `None` for a witness.
    pub shard: Option<usize>,
    /// An operator has removed it.
    pub is_removed: bool,
    /// The speed of its clock, in thousandths.
    pub rate: i64,
    /// `appendonly yes`, and `appendfsync always`.
    pub has_aof: bool,
    pub syncs: bool,
    pub persistence: Persistence,
    /// Since when one of its workers has been stuck. The others go on.
    pub stuck_since: Option<i64>,
    pub files: Files,
    /// The files that a power cut leaves.
    pub synced: Files,
    pub process: Option<Box<Process>>,
    /// Counts its processes.
    pub life: u64,
    /// When the process that is loading its files will have done so.
    pub loads_until: Option<i64>,
    pub has_power: bool,
    pub is_frozen: bool,
    /// Its replication link stays up, but carries nothing.
    pub lags: bool,
    /// Packets of the bus need so much longer to reach it.
    pub extra_delay_ms: i64,
    /// A firewall resets its connections, and refuses new ones.
    pub rejects: bool,
    /// The messages that announce a new roster do not reach it.
    pub misses_rosters: bool,
    pub gets_only_reads: bool,
    pub fsync_ms: i64,
    /// Until then no sync of the AOF ends.
    pub aof_stalls_until: i64,
    pub disk_fault: Option<(DiskFault, i64)>,
    pub next_inbound: u64,
}

pub fn random_id(rng: &mut Rng) -> ReplicationId {
    ReplicationId::from_bits(std::array::from_fn(|_| rng.next_u64().to_le_bytes()[0]))
}

impl Process {
    pub fn new(core: Core, history: ReplicationHistory, aof: Option<Aof>) -> Process {
        let table = Arc::new(RoutingTable::empty());
        let last = aof.map(|aof| aof.last).unwrap_or_default();
        Process {
            core,
            has_ticked: false,
            is_ending: false,
            inbox: VecDeque::new(),
            actions: VecDeque::new(),
            save: None,
            unsaved: None,
            newest: Arc::clone(&table),
            table,
            deadline: Millis(i64::MIN),
            holds_writes: false,
            paused_until: Millis(0),
            drains_until: Millis(0),
            awaited_offset: None,
            history,
            last,
            loaded: aof.map(|aof| Position { id: aof.history, offset: aof.last.offset() }),
            has_written: false,
            follows: None,
            stream: Stream::Down { retry_at: 0 },
            last_heard: None,
            primary_reached: None,
            replica_heard: None,
            rewrites_until: 0,
            fsync: None,
            replicated: last,
            replicas_keep_up: false,
            has_unreplicated_writes: false,
            ledger: Ledger::default(),
            replies: Vec::new(),
            uplink: None,
            downlinks: Vec::new(),
            export: None,
            import: None,
            move_messages: Vec::new(),
        }
    }

    /// Applies what the core has just decided against serving, before its actions run.
    pub fn fence(&mut self, clock: Millis) {
        self.actions.extend(std::iter::from_fn(|| self.core.poll()));
        self.newest = self.core.routing();
        let roles = [&self.table.role, &self.newest.role];
        let left = policy::time_left_ms(roles, self.core.deadline(), clock);
        self.deadline = left.map_or(Millis(i64::MIN), |ms| clock.saturating_add(ms));
        self.holds_writes = self.core.holds_writes();
    }

    pub const fn is_linked(&self) -> bool {
        matches!(self.stream, Stream::Up { .. })
    }

    pub const fn aof(&self) -> Aof {
        Aof { history: self.history.id, last: self.last }
    }
}

impl Machine {
    pub fn new(setup: &Setup, number: usize, shard: Option<usize>, rate: i64) -> Machine {
        Machine {
            settings: setup.settings(number, shard.is_none()),
            shard,
            is_removed: false,
            rate,
            has_aof: setup.has_aof,
            syncs: setup.syncs_on(number),
            persistence: setup.persistence,
            stuck_since: None,
            files: Files::default(),
            synced: Files::default(),
            process: None,
            life: 0,
            loads_until: None,
            has_power: true,
            is_frozen: false,
            lags: false,
            extra_delay_ms: 0,
            rejects: false,
            misses_rosters: false,
            gets_only_reads: false,
            fsync_ms: setup.fsync_ms,
            aof_stalls_until: 0,
            disk_fault: None,
            next_inbound: 0,
        }
    }

    pub const fn clock(&self, now: i64) -> Millis {
        Millis(1_800_000_000_000 + now * self.rate / 1000)
    }

    pub fn timers(&self) -> Timers {
        Timers::new(self.settings.node_timeout_ms)
    }

    /// The process, unless it is paused or loading.
    pub fn running(&self) -> Option<&Process> {
        self.process.as_deref().filter(|_| !self.is_frozen && self.loads_until.is_none())
    }

    pub fn hangs(&self) -> bool {
        matches!(self.disk_fault, Some((DiskFault::Hangs, _)))
    }

    pub fn disk(&self, now: i64) -> policy::Disk {
        let process = self.process.as_deref();
        let stalled_ms = process.and_then(|it| Some(now - it.save.as_ref()?.began));
        policy::Disk {
            fault_ms: self.disk_fault.map(|(_, since)| now - since),
            saving_ms: stalled_ms.max(process.and_then(|it| Some(now - it.unsaved.as_ref()?.1))),
            has_save_failed: false,
            stalled_ms,
        }
    }

    /// Whether this node would run a request now.
    pub fn admits(&self, key: Key, access: Access, now: i64) -> bool {
        let Some(process) = self.running() else { return false };
        let (slot, clock) = (key.slot(), self.clock(now));
        let table = fence::table_for(&process.table, &process.newest, slot);
        let may_write = || {
            clock >= process.paused_until
                && !process.holds_writes
                && (self.disk_fault.is_none() || clock < process.drains_until)
                && (key != Key::Moving || process.export.is_none())
        };
        table.role == Role::Primary
            && table.is_own(slot)
            && !table.frozen.contains(slot)
            && fence::check(table, access, clock >= process.deadline, WhenDown::default()).is_ok()
            && (access != Access::Write || may_write())
    }

    /// Whether this node has the lease of no-loss mode, and would answer a read.
    pub fn confirms_reads(&self, key: Key, now: i64) -> bool {
        let lease = self.running().and_then(|it| it.ledger.orders().lease);
        lease.is_some_and(|lease| self.clock(now) < lease) && self.admits(key, Access::Read, now)
    }

    /// Whether this node would acknowledge a write to a shard now, or in no-loss mode once its replicas have it.
    pub fn acknowledges(&self, shard: usize, now: i64) -> bool {
        let key = Key::Home(shard);
        let is_gated = self.running().is_some_and(|it| it.ledger.orders().is_gated);
        self.admits(key, Access::Write, now) && (!is_gated || self.confirms_reads(key, now))
    }

    pub fn report(&self, now: i64) -> DataReport {
        let Some(process) = &self.process else { return DataReport::default() };
        let disk = self.disk(now);
        if self.loads_until.is_some() {
            return DataReport::while_loading(disk.cannot_save(self.timers()));
        }
        DataReport {
            unsharded: None,
            slots_with_keys: process.last.slots_with_keys(),
            offset: process.last.offset().0,
            history: Some(process.history.id),
            ancestors: process.history.ancestors(),
            quiet_since: None,
            loaded: process.loaded,
            written: process.has_written,
            source: process.follows.map(|primary| (host(primary), 7000)),
            primary_link_up: process.is_linked(),
            primary_last_heard: process.last_heard,
            writes_paused: self.clock(now) < process.paused_until,
            operator_present: false,
            syncs: self.syncs,
            has_aof: self.has_aof && now >= process.rewrites_until,
            lacks_aof_base: self.has_aof && now < process.rewrites_until,
            is_disk_full: matches!(self.disk_fault, Some((DiskFault::Full, _))),
            disk_fault_ms: disk.fault_ms,
            replicas_keep_up: process.replicas_keep_up,
            has_unreplicated_writes: process.has_unreplicated_writes,
            primary_reached: process.primary_reached,
            has_stale_files: !self.files.has_marker,
            cannot_save: disk.cannot_save(self.timers()),
            persistence: self.persistence,
            stall: self.stuck_since.map(|since| Stall {
                cause: StallCause::Worker,
                age_ms: now - since,
                lasted_ms: now - since,
            }),
            replica_heard: process.replica_heard,
        }
    }

    /// The threads that write the AOF, nodes.conf and the marker do their work. `is_due` says that the AOF's batch is written now.
    pub fn write_files(&mut self, now: i64, is_due: bool) {
        let (fault, hangs) = (self.disk_fault, self.hangs());
        let Some(process) = self.process.as_deref_mut().filter(|_| !self.is_frozen) else { return };
        if hangs {
            return;
        }
        if let Some((text, _)) = process.unsaved.take() {
            self.files.nodes_conf = Some(text);
        }
        let has_aof = self.has_aof && fault.is_none() && now >= process.rewrites_until;
        let is_guarded = process.core.is_guarded();
        let syncs_at_once = process.ledger.orders().needs_disk
            || self.syncs && is_guarded && self.loads_until.is_none();
        // A member's life depends on the history that its AOF names, and an idle AOF names that of its last write.
        let is_idle = is_guarded && self.files.aof.is_some_and(|aof| aof.last == process.last);
        if has_aof && (is_due || syncs_at_once) && !is_idle {
            self.files.aof = Some(process.aof());
        }
        if is_due {
            // An AOF fails only when there is something to write, and a new history alone is not written.
            let is_complete = self.has_aof
                && now >= process.rewrites_until
                && self.files.aof.is_some_and(|aof| aof.last == process.last);
            let has_aof = is_complete && process.core.has_keepers();
            let wanted =
                policy::wants_marker(process.core.sync_state(), process.is_linked(), has_aof);
            self.files.has_marker = wanted.unwrap_or(self.files.has_marker);
            self.synced.has_marker &= self.files.has_marker;
        }
        if let Some((files, _)) =
            process.fsync.take_if(|(_, ends)| now >= self.aof_stalls_until.max(*ends))
        {
            self.synced.aof = files.aof;
            self.synced.has_marker = files.has_marker && self.files.has_marker;
            if self.fsync_ms == 0 || files.nodes_conf == self.files.nodes_conf {
                self.synced.nodes_conf.clone_from(&self.files.nodes_conf);
            }
        }
        let (_, ends) =
            process.fsync.get_or_insert_with(|| (self.files.clone(), now + 500 + self.fsync_ms));
        if syncs_at_once && self.files.aof != self.synced.aof {
            *ends = (now + self.fsync_ms).min(*ends);
        }
    }
}
