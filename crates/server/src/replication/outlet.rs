//! The sending end of a replica's stream, which the workers and the replica's own thread share.
//!
//! While the replica keeps up, a worker writes the journal to its socket before it sends replies. The kernel then delivers
//! every acknowledged write even if this process is killed. A worker never waits for the socket: when that is full, the
//! replica's thread takes over until the replica has caught up. Each send takes the writes of all workers, and a worker
//! whose writes another one has sent goes on without the lock. This module knows no commands and no timeouts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use larder_base::modules;
use larder_cluster::replication::{Offset, ReplicaState};
use larder_net::{Stream, WriteOutcome};
use memchr::memmem;
use parking_lot::Mutex;

use crate::durability::journal::{Journal, Reader};
use crate::search;
use crate::system::log::warning;

/// Bytes that are taken from the journal, and given to the socket, at a time.
const PORTION_BYTES: usize = 1 << 20;
/// One push stops after so many bytes, so that a huge value does not hold a worker up.
const PUSH_BYTES_MAX: u64 = 4 << 20;
/// How often a worker yields while another one sends, before it sleeps. A short send ends sooner than a sleeper wakes.
const YIELDS: usize = 32;

/// Why [`Outlet::push`] stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pushed {
    /// The socket has all that the journal held when the call began.
    All,
    /// The call has written its limit.
    Some,
    /// The socket is full.
    Full,
    /// The connection is broken, or the stream is not open.
    Broken,
    /// The journal has begun a new history.
    OutOfReach,
}

/// The part of the journal that one replica has yet to get.
#[derive(Default)]
pub struct Outlet {
    /// Held only for writes that do not block.
    flow: Mutex<Option<Flow>>,
    /// Whether the last push left nothing behind.
    keeps_up: AtomicBool,
    sent: AtomicU64,
}

struct Flow {
    reader: Arc<Reader>,
    field_ttls: FieldTtlWarning,
    module_types: ModuleTypeWarning,
}

impl Outlet {
    /// Begins the stream at the reader's position.
    pub fn open(
        &self,
        reader: Arc<Reader>,
        field_ttls: FieldTtlWarning,
        module_types: ModuleTypeWarning,
    ) {
        *self.flow.lock() = Some(Flow { reader, field_ttls, module_types });
    }

    /// Ends the stream, so that the journal keeps nothing for it.
    pub fn close(&self) {
        let mut flow = self.flow.lock();
        *flow = None;
        self.keeps_up.store(false, Ordering::Release);
    }

    /// Whether workers write to this replica.
    pub fn keeps_up(&self) -> bool {
        self.keeps_up.load(Ordering::Acquire)
    }

    /// Whether a thread is sending.
    pub fn is_busy(&self) -> bool {
        self.flow.is_locked()
    }

    /// The end of what was sent.
    pub fn sent(&self) -> Offset {
        Offset(self.sent.load(Ordering::Acquire))
    }

    /// Records where the stream will begin, or how far it has been sent.
    pub fn note_sent(&self, offset: Offset) {
        self.sent.store(offset.0, Ordering::Release);
    }

    /// Writes as much of the journal as the socket takes without blocking, and adds the bytes to `counter`.
    pub fn push(&self, journal: &Journal, stream: &Stream, counter: &AtomicU64) -> Pushed {
        self.push_locked(&mut self.flow.lock(), journal, stream, counter)
    }

    /// The same for a worker whose replies depend on the journal up to `goal`. `None` if another thread has sent that much, or
    /// if the replica does not keep up.
    pub fn push_up_to(
        &self,
        goal: Offset,
        journal: &Journal,
        stream: &Stream,
        counter: &AtomicU64,
    ) -> Option<Pushed> {
        let is_due = || self.keeps_up() && self.sent() < goal;
        for _ in 0..YIELDS {
            if !is_due() || !self.flow.is_locked() {
                break;
            }
            std::thread::yield_now();
        }
        let mut flow = is_due().then(|| self.flow.lock())?;
        is_due().then(|| self.push_locked(&mut flow, journal, stream, counter))
    }

    fn push_locked(
        &self,
        flow: &mut Option<Flow>,
        journal: &Journal,
        stream: &Stream,
        counter: &AtomicU64,
    ) -> Pushed {
        let Some(flow) = flow else { return Pushed::Broken };
        let before = flow.reader.position();
        let pushed = flow.push(journal, stream);
        let after = flow.reader.position();
        counter.fetch_add(after.since(before), Ordering::Relaxed);
        self.note_sent(after);
        self.keeps_up.store(pushed == Pushed::All, Ordering::Release);
        pushed
    }
}

impl Flow {
    fn push(&mut self, journal: &Journal, stream: &Stream) -> Pushed {
        // Other workers go on appending, and they push their own writes.
        let goal = journal.end();
        let limit = self.reader.position().plus(PUSH_BYTES_MAX);
        loop {
            let Ok(parts) = self.reader.read(journal, PORTION_BYTES) else {
                return Pushed::OutOfReach;
            };
            self.module_types.log_if_due(stream);
            for part in &parts {
                let bytes = part.bytes().get(..PORTION_BYTES).unwrap_or(part.bytes());
                let WriteOutcome::Bytes(count) = stream.write(bytes) else { return Pushed::Broken };
                self.field_ttls.look_in(bytes.get(..count).unwrap_or(bytes), stream);
                self.reader.advance(part.start.plus(count as u64));
                if count < bytes.len() {
                    return Pushed::Full;
                }
                if self.reader.position() >= limit {
                    return Pushed::Some;
                }
                if self.reader.position() < part.end() {
                    break;
                }
            }
            if self.reader.position() >= goal {
                return Pushed::All;
            }
        }
    }
}

/// Whether TTLs of hash fields have gone to a replica that may ignore them.
static HAS_SENT_FIELD_TTLS: AtomicBool = AtomicBool::new(false);

/// What this process has held that Redis and Valkey need a module for.
fn used_types() -> impl Iterator<Item = &'static str> {
    let indexes = search::stored::has_had_any().then_some("search indexes");
    modules::used().map(|it| it.plural).chain(indexes)
}

/// Whether a replica may be one that has no TTLs of hash fields: Redis before 7.4, which does not say its version, or
/// Valkey before 9.
pub fn may_lack_field_ttl(replica_state: &ReplicaState) -> bool {
    !replica_state.is_larder && replica_state.version < 0x0009_0000
}

/// The kinds of writes that a replica may have dropped without telling its primary.
pub fn droppable_writes(replica: &ReplicaState) -> Vec<&'static str> {
    let ttls = may_lack_field_ttl(replica) && HAS_SENT_FIELD_TTLS.load(Ordering::Relaxed);
    used_types()
        .filter(|_| !replica.is_larder)
        .chain(ttls.then_some("TTLs of hash fields"))
        .collect()
}

/// Warns once before JSON documents, Bloom filters or search indexes go to a replica that may be unable to read them.
#[derive(Clone, Copy, Default)]
pub struct ModuleTypeWarning {
    /// The warning is needed, and has not been logged.
    is_pending: bool,
}

impl ModuleTypeWarning {
    /// The warning for this replica. Redis and Valkey do not tell their primary which modules they have.
    pub fn of(replica: &ReplicaState) -> ModuleTypeWarning {
        ModuleTypeWarning { is_pending: !replica.is_larder && !replica.snapshot_only }
    }

    /// Logs the warning if it is pending and this node has had such a value.
    pub fn log_if_due(&mut self, stream: &Stream) {
        if self.is_pending && used_types().next().is_some() {
            self.is_pending = false;
            let types = used_types().collect::<Vec<_>>().join(" and ");
            warning(&format!(
                "Replica {} may be sent {types}. Unless it has a module that reads them, it cannot stay in sync",
                stream.peer()
            ));
        }
    }
}

/// Warns once when TTLs of hash fields go to a replica that may ignore them without an error.
#[derive(Default)]
pub struct FieldTtlWarning {
    /// Finds such TTLs in the stream. `None` if the warning is not needed, or has been logged.
    finder: Option<memmem::Finder<'static>>,
}

impl FieldTtlWarning {
    /// A warning that has yet to be logged.
    pub fn pending() -> FieldTtlWarning {
        FieldTtlWarning { finder: Some(memmem::Finder::new(b"\r\n$10\r\nHPEXPIREAT\r\n")) }
    }

    /// Logs the warning if it is still pending.
    pub fn log(&mut self, stream: &Stream) {
        if self.finder.take().is_some() {
            HAS_SENT_FIELD_TTLS.store(true, Ordering::Relaxed);
            let peer = stream.peer();
            warning(&format!(
                "Hash fields have TTLs, which Redis before 7.4 and Valkey before 9.0 do not know. If replica {peer} is one of \
                 these, it refuses a full copy, and fields never expire once it leads"
            ));
        }
    }

    fn look_in(&mut self, bytes: &[u8], stream: &Stream) {
        if self.finder.as_ref().is_some_and(|finder| finder.find(bytes).is_some()) {
            self.log(stream);
        }
    }
}
