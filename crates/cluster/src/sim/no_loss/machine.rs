//! One simulated machine: its disk, and the state of its process.

use larder_base::time::Millis;

use crate::SlotSet;
use crate::node_id::NodeId;
use crate::replication::{Link, Offset, Position, ReplicaState, ReplicationHistory, ReplicationId};
use crate::roster::{Agent, Credentials, Facts, Ledger, Request, Saved};
use crate::slot_import::SlotImport;

pub const TIMEOUT_MS: i64 = 600;
/// The slots that are used. Each holds one value.
pub const SLOTS: usize = 4;
/// The value of a slot to which a write was applied that was made on another value.
pub const GARBAGE: u32 = u32::MAX;
/// Bytes of a record in the stream.
pub const RECORD_BYTES: usize = 12;

/// A record of the journal: slot, previous value and new value. A value is the number of the write that made it. A previous
/// value of [`GARBAGE`] stands for any.
pub type Record = [u32; 3];

/// A journal, and the values that result from it.
#[derive(Clone, Debug, Default)]
pub struct Data {
    pub journal: Vec<Record>,
    pub values: [u32; SLOTS],
}

#[derive(Clone, Default)]
pub struct Disk {
    pub saved: Option<Saved>,
    pub primary: Option<NodeId>,
    pub imports: Vec<SlotImport>,
    pub data: Data,
    pub history: Option<ReplicationId>,
}

pub struct Machine {
    pub id: NodeId,
    pub zone: usize,
    /// It has `appendfsync always`.
    pub syncs: bool,
    /// It has `appendonly yes`.
    pub has_aof: bool,
    /// How much faster its clock runs, in thousandths.
    pub drift: i64,
    pub disk: Disk,
    /// The longest time that its disk takes.
    pub disk_ms: u64,
    /// Until then no sync of the AOF ends.
    pub aof_stalls_until: i64,
    pub process: Option<Process>,
    pub paused_until: i64,
    /// While the process is down, the machine refuses connections.
    pub refuses: bool,
}

/// A request whose reply waits at the gate.
#[derive(Clone, Copy, Debug)]
pub struct Waiting {
    pub slot: usize,
    pub is_write: bool,
    /// The value that it wrote or read.
    pub value: u32,
    pub seen: u64,
    /// The last value that had been acknowledged or shown when it began.
    pub floor: u32,
    /// The term in which it ran; 0 outside of no-loss mode.
    pub term: u64,
    pub began: i64,
}

/// The replica's end of a replication link.
pub struct Uplink {
    pub number: u64,
    pub to: usize,
    pub link: Link,
    pub snapshot: Option<(Position, Vec<u8>)>,
    /// When the last bytes that were sent will arrive.
    pub arrives: i64,
}

/// The primary's end.
pub struct Downlink {
    pub number: u64,
    pub to: usize,
    pub state: ReplicaState,
    pub credentials: Option<Credentials>,
    /// The number of records that were sent, once the stream flows.
    pub sent: Option<usize>,
    pub arrives: i64,
}

pub struct Process {
    pub number: u64,
    pub agent: Agent,
    /// The agent's thread waits for the disk. The data plane goes on under the old orders.
    pub is_saving: bool,
    pub request: Option<Request>,
    /// The node that the data plane replicates, or its own ID.
    pub primary: NodeId,
    /// The slots that the data plane serves.
    pub open: SlotSet,
    pub ledger: Ledger,
    pub history: ReplicationHistory,
    /// The data is a point of that history.
    pub is_synced: bool,
    pub data: Data,
    /// Where each slot was last changed.
    pub slot_ends: [u64; SLOTS],
    /// How much of the journal is on disk, and whether a sync is under way.
    pub durable: Option<u64>,
    pub is_syncing: bool,
    pub waiting: Vec<Waiting>,
    pub uplink: Option<Uplink>,
    /// The credentials of a link that is opened once they are saved.
    pub connecting: Option<Option<Credentials>>,
    pub downlinks: Vec<Downlink>,
    /// A slot whose writes are paused for a move, its target, and the end of the pause.
    pub export: Option<(SlotImport, usize, i64)>,
    /// Slots whose keys have come, and whether they were requested.
    pub imports: Vec<(SlotImport, bool)>,
    pub tick_at: i64,
}

impl Data {
    pub fn end(&self) -> u64 {
        (self.journal.len() * RECORD_BYTES) as u64
    }

    pub fn apply(&mut self, record: Record) {
        let [slot, previous, value] = record;
        let old = &mut self.values[slot as usize];
        *old = if previous == GARBAGE || previous == *old { value } else { GARBAGE };
        self.journal.push(record);
    }

    pub fn bytes_from(&self, first: usize) -> Vec<u8> {
        self.journal[first..].iter().flatten().flat_map(|word| word.to_le_bytes()).collect()
    }

    pub fn apply_bytes(&mut self, bytes: &[u8]) {
        for record in bytes.as_chunks::<RECORD_BYTES>().0 {
            let words = record.as_chunks::<4>().0;
            self.apply([0, 1, 2].map(|at| u32::from_le_bytes(words[at])));
        }
    }
}

impl Machine {
    pub const fn clock(&self, now: i64) -> Millis {
        Millis(1_000_000 + now + now * self.drift / 1000)
    }

    pub fn facts(&self, now: i64) -> Facts {
        let process = self.process.as_ref();
        Facts {
            now: self.clock(now),
            timeout_ms: TIMEOUT_MS,
            copies_min: 1,
            primary: process.map_or(self.disk.primary.unwrap_or(self.id), |p| p.agent.primary()),
            offset: process.map_or(0, |process| process.data.end()),
            history: process.map(|process| process.history.id),
            syncs: self.syncs,
            has_aof: self.has_aof && process.is_none_or(|process| process.durable.is_some()),
            is_fit: true,
            may_stand: true,
            ungranted: process.into_iter().flat_map(|it| it.agent.deposed()).collect(),
            request: process.and_then(|process| process.request.clone()),
        }
    }
}

impl Process {
    pub fn new(number: u64, agent: Agent, disk: &Disk, history: ReplicationHistory) -> Process {
        Process {
            number,
            primary: agent.primary(),
            agent,
            is_saving: false,
            request: None,
            open: SlotSet::new(),
            ledger: Ledger::default(),
            history,
            is_synced: true,
            data: disk.data.clone(),
            slot_ends: [disk.data.end(); SLOTS],
            durable: Some(disk.data.end()),
            is_syncing: false,
            waiting: Vec::new(),
            uplink: None,
            connecting: None,
            downlinks: Vec::new(),
            export: None,
            imports: disk.imports.iter().map(|about| (about.clone(), true)).collect(),
            tick_at: 0,
        }
    }

    pub fn position(&self) -> Position {
        Position { id: self.history.id, offset: Offset(self.data.end()) }
    }

    pub fn record(&mut self, record: Record) {
        self.data.apply(record);
        self.slot_ends[record[0] as usize] = self.data.end();
    }
}
