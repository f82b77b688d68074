//! One machine: its files, and the process that runs a core on them.

use std::collections::VecDeque;
use std::sync::Arc;

use larder_base::time::Millis;
use larder_base::{Rng, Slot};

use crate::SlotSet;
use crate::fence::{self, Access, WhenDown};
use crate::membership::{Action, Core, DataReport, Event, Settings};
use crate::policy;
use crate::replication::{Offset, Position, ReplicationHistory, ReplicationId};
use crate::routing::{Role, RoutingTable};
use crate::timers::Timers;

/// The size of every write in the replication stream.
const WRITE_BYTES: u64 = 10;

/// An acknowledged write. All writes form a tree, and a copy of a shard is the path from the root to one of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Write {
    /// Its place in the world's list. The root stands for no data.
    pub number: usize,
    pub parent: usize,
    pub depth: u64,
    pub shard: usize,
    pub at: i64,
}

impl Write {
    pub const fn offset(self) -> Offset {
        Offset(self.depth * WRITE_BYTES)
    }
}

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
    /// A snapshot is on its way, and is followed by the writes since.
    Copying {
        source: (usize, u64),
        snapshot: Aof,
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
    /// Until then the AOF has no base, and the files keep their earlier content.
    pub rewrites_until: i64,
    /// The sync of the AOF that is running, and its end.
    pub fsync: Option<(Files, i64)>,
    /// The furthest write that a replica has acknowledged, and whether every replica's socket takes the stream.
    pub replicated: Write,
    pub replicas_keep_up: bool,
    pub has_unreplicated_writes: bool,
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
    pub fsync_ms: i64,
    pub disk_fault: Option<(DiskFault, i64)>,
    pub next_inbound: u64,
}

pub fn random_id(rng: &mut Rng) -> ReplicationId {
    ReplicationId::from_bits(std::array::from_fn(|_| rng.next_u64().to_le_bytes()[0]))
}

/// A slot that belongs to a shard, whatever the number of shards is.
pub fn slot_of(shard: usize) -> Slot {
    Slot::new(u16::try_from(shard * 1000).unwrap()).unwrap()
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
            rewrites_until: 0,
            fsync: None,
            replicated: last,
            replicas_keep_up: false,
            has_unreplicated_writes: false,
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

pub fn slots_of(last: Write) -> SlotSet {
    (last.depth > 0).then(|| slot_of(last.shard)).into_iter().collect()
}

impl Machine {
    pub fn new(settings: Settings, shard: Option<usize>, rate: i64, fsync_ms: i64) -> Machine {
        Machine {
            settings,
            shard,
            is_removed: false,
            rate,
            files: Files::default(),
            synced: Files::default(),
            process: None,
            life: 0,
            loads_until: None,
            has_power: true,
            is_frozen: false,
            lags: false,
            fsync_ms,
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

    /// Whether this node would acknowledge a write to a shard now.
    pub fn acknowledges(&self, shard: usize, now: i64) -> bool {
        let Some(process) = self.running() else { return false };
        let (slot, clock) = (slot_of(shard), self.clock(now));
        let table = fence::table_for(&process.table, &process.newest, slot);
        table.role == Role::Primary
            && table.is_own(slot)
            && fence::check(table, Access::Write, clock >= process.deadline, WhenDown::default())
                .is_ok()
            && clock >= process.paused_until
            && !process.holds_writes
            && (self.disk_fault.is_none() || clock < process.drains_until)
    }

    pub fn report(&self, now: i64, syncs: bool) -> DataReport {
        let Some(process) = &self.process else { return DataReport::default() };
        let disk = self.disk(now);
        if self.loads_until.is_some() {
            return DataReport::while_loading(disk.cannot_save(self.timers()));
        }
        DataReport {
            unsharded: None,
            slots_with_keys: slots_of(process.last),
            offset: process.last.offset().0,
            history: Some(process.history.id),
            ancestors: process.history.ancestors(),
            loaded: process.loaded,
            written: process.has_written,
            source: process.follows.map(|primary| (host(primary), 7000)),
            primary_link_up: process.is_linked(),
            primary_last_heard: process.last_heard,
            writes_paused: self.clock(now) < process.paused_until,
            operator_present: false,
            syncs,
            has_aof: now >= process.rewrites_until,
            lacks_aof_base: now < process.rewrites_until,
            is_disk_full: matches!(self.disk_fault, Some((DiskFault::Full, _))),
            disk_fault_ms: disk.fault_ms,
            replicas_keep_up: process.replicas_keep_up,
            has_unreplicated_writes: process.has_unreplicated_writes,
            primary_reached: process.primary_reached,
            has_stale_files: !self.files.has_marker,
            cannot_save: disk.cannot_save(self.timers()),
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
        let has_aof = fault.is_none() && now >= process.rewrites_until;
        if has_aof && is_due {
            self.files.aof = Some(process.aof());
        }
        if is_due {
            // An AOF fails only when there is something to write.
            let is_complete =
                now >= process.rewrites_until && self.files.aof == Some(process.aof());
            let has_aof = is_complete && process.core.has_keepers();
            let wanted =
                policy::wants_marker(process.core.sync_state(), process.is_linked(), has_aof);
            self.files.has_marker = wanted.unwrap_or(self.files.has_marker);
            self.synced.has_marker &= self.files.has_marker;
        }
        if let Some((files, _)) = process.fsync.take_if(|(_, ends)| now >= *ends) {
            self.synced.aof = files.aof;
            self.synced.has_marker = files.has_marker && self.files.has_marker;
            if self.fsync_ms == 0 || files.nodes_conf == self.files.nodes_conf {
                self.synced.nodes_conf.clone_from(&self.files.nodes_conf);
            }
        }
        process.fsync.get_or_insert_with(|| (self.files.clone(), now + 500 + self.fsync_ms));
    }
}

pub fn host(machine: usize) -> String {
    format!("10.0.0.{}", machine + 1)
}

pub fn machine_at(host: &str) -> usize {
    host.strip_prefix("10.0.0.").unwrap().parse::<usize>().unwrap() - 1
}
