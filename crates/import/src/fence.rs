//! Ends the import's writes for good when a client writes to a selected key of the target. Every write needs its permit. It must
//! never open again.
//!
//! Larder checks each write under the lock of its key (CLIENT IMPORT-GUARD), from the import's first write on. The fence is armed
//! before a switch is called safe, and from then on a lost guard closes it too. Other servers are then asked before and after each
//! batch whether they have run more writes than the import has sent, so a client's very first write can lose to that one batch.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::OnceLock;

use larder_admin::{Connection, Info, replies};
use larder_protocol::response;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};

use crate::plan::Method;
use crate::replay::CommandTable;
use crate::selection::Selection;
use crate::side::{Endpoint, Shape, Shard, Side};
use crate::stop::{Result, Stop};
use crate::{notifications, wire};

/// The code with which Larder refuses the import's writes after a client's.
pub const GUARDED: &str = "GUARDED";

/// Why the import writes no more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Closure {
    ClientWrote,
    /// The target has no way to show the writes of clients.
    Blind,
    /// A client's write may have gone unnoticed, for this reason.
    Unsure(String),
}

pub struct Fence {
    /// The secret name of the guard. `None` if no guard is used.
    guard: Option<String>,
    selection: Selection,
    commands: CommandTable,
    /// Writes hold this for reading until it is true, so that none is on its way while the first counters are read.
    is_armed: RwLock<bool>,
    closure: OnceLock<Closure>,
    primaries: Mutex<Vec<Primary>>,
}

/// The right to send one batch. It must be kept until the replies have arrived.
pub enum Permit<'a> {
    Unarmed { _hold: RwLockReadGuard<'a, bool> },
    Guarded,
    Polled { fence: &'a Fence, primaries: MutexGuard<'a, Vec<Primary>>, own: OwnWrites },
}

/// What the import has sent since the last poll.
#[derive(Default)]
pub struct OwnWrites {
    calls: u64,
    /// All arguments, among which are the keys.
    words: HashSet<Vec<u8>>,
}

/// A primary of the target.
pub struct Primary {
    connection: Connection,
    has_guard: bool,
    /// Its calls of write commands at the last poll, if it counts them.
    calls: Option<u64>,
    /// Reports the names of changed keys, where the number of calls says too little.
    tracking: Option<Connection>,
    /// A write between the two questions of a poll is named in that poll, and counted in the next.
    has_named_key: bool,
}

/// A name for a guard that no other client can guess.
pub fn new_guard_name() -> String {
    let random = RandomState::new();
    format!("{:016x}{:016x}", random.hash_one(0), random.hash_one(1))
}

/// Whether the guard of an earlier run is still armed on every primary, which proves that no client has written since.
pub fn is_guard_intact(name: &str, target: &mut Side, shape: &Shape) -> Result<bool> {
    for shard in &shape.shards {
        let states =
            target.connection(shard)?.pipeline(&[vec!["CLIENT", "IMPORT-GUARD", "JOIN", name]])?;
        if states.iter().any(|state| replies::text(state) != "armed") {
            return Ok(false);
        }
    }
    Ok(true)
}

impl Fence {
    pub fn new(guard: Option<String>, selection: &Selection, commands: &CommandTable) -> Fence {
        Fence {
            guard,
            selection: selection.clone(),
            commands: commands.clone(),
            is_armed: RwLock::new(false),
            closure: OnceLock::new(),
            primaries: Mutex::default(),
        }
    }

    /// Marks a connection as the import's own, and arms the guard of its node. Returns false if the node has none for it.
    pub fn join(&self, connection: &mut Connection) -> Result<bool> {
        let Some(name) = &self.guard else { return Ok(false) };
        let Selection { patterns, only_db, .. } = &self.selection;
        let db = only_db.map(|it| it.target.to_string());
        let mut words: Vec<&[u8]> = vec![b"CLIENT", b"IMPORT-GUARD", b"ARM", name.as_bytes()];
        words.extend(db.iter().flat_map(|db| [b"DB", db.as_bytes()]));
        words.extend(patterns.matching.iter().flat_map(|it| [b"MATCH", it.as_slice()]));
        words.extend(patterns.excluded.iter().flat_map(|it| [b"EXCLUDE", it.as_slice()]));
        match connection.call(&words) {
            Ok(state) => {
                if replies::text(&state) == "tripped" {
                    self.close(Closure::ClientWrote);
                }
                Ok(true)
            }
            Err(error) if error.has_code("ERR") || error.has_code("NOPERM") => Ok(false),
            // After a passing refusal, this connection's writes would count as a client's.
            Err(error) => Err(error.into()),
        }
    }

    /// Arms and asks the guard of each primary, new ones included. Returns the guard's name if all of them have it.
    pub fn join_all(&self, target: &mut Side, shape: &Shape) -> Result<Option<&str>> {
        let mut is_complete = true;
        for shard in &shape.shards {
            is_complete &= self.join(target.connection(shard)?)?;
        }
        Ok(self.guard.as_deref().filter(|_| is_complete))
    }

    /// Begins to look out for clients before each write. Returns whether all primaries check that atomically.
    pub fn arm(&self, target: &Endpoint, shape: &Shape) -> Result<bool> {
        let mut is_armed = self.is_armed.write();
        let primaries: Vec<Primary> =
            shape.shards.iter().map(|shard| self.arm_on(target, shard)).collect::<Result<_>>()?;
        if primaries.iter().any(|it| !it.has_guard && it.calls.is_none() && it.tracking.is_none()) {
            self.close(Closure::Blind);
        }
        let is_atomic = primaries.iter().all(|it| it.has_guard);
        (*self.primaries.lock(), *is_armed) = (primaries, true);
        Ok(is_atomic)
    }

    fn arm_on(&self, target: &Endpoint, shard: &Shard) -> Result<Primary> {
        let mut connection = target.open(&shard.address)?;
        let has_guard = self.join(&mut connection)?;
        let (calls, mut tracking) = (self.write_calls(&mut connection)?, None);
        if !has_guard && (calls.is_none() || !self.selection.is_everything()) {
            let mut reports = target.open(&shard.address)?;
            tracking = notifications::subscribe(&mut reports, Method::Tracking, &self.selection)
                .is_ok()
                .then_some(reports);
        }
        Ok(Primary { connection, has_guard, calls, tracking, has_named_key: false })
    }

    pub fn is_armed(&self) -> bool {
        *self.is_armed.read_recursive()
    }

    /// Only the first reason is kept.
    pub fn close(&self, closure: Closure) {
        self.closure.get_or_init(|| closure);
    }

    pub fn closure(&self) -> Option<&Closure> {
        self.closure.get()
    }

    pub fn is_closed(&self) -> bool {
        self.closure().is_some()
    }

    /// Asks the target whether a client has written.
    pub fn check(&self) {
        self.poll(&mut self.primaries.lock(), &OwnWrites::default());
    }

    /// The permit for these encoded commands. `None` if they must be dropped.
    pub fn permit<'b>(&self, batches: impl Iterator<Item = &'b [u8]>) -> Option<Permit<'_>> {
        let is_armed = self.is_armed.read();
        if !*is_armed {
            return (!self.is_closed()).then_some(Permit::Unarmed { _hold: is_armed });
        }
        // Guards are asked too, because a key that a client wrote may since have moved to another node.
        let mut primaries = self.primaries.lock();
        self.poll(&mut primaries, &OwnWrites::default());
        if self.is_closed() {
            return None;
        } else if primaries.iter().all(|it| it.has_guard) {
            return Some(Permit::Guarded);
        }
        let mut own = OwnWrites::default();
        for mut rest in batches {
            while let Ok(Some((command, len))) = response::parse(rest) {
                let words = wire::into_strings(command)
                    .unwrap_or_else(|| unreachable!("a batch holds commands"));
                own.calls += u64::from(self.commands.is_write_request(&words));
                own.words.extend(words);
                rest = rest.split_at(len).1;
            }
        }
        Some(Permit::Polled { fence: self, primaries, own })
    }

    /// Sends one command under a permit. `None` if it was dropped.
    pub fn call<W: AsRef<[u8]>>(
        &self,
        connection: &mut Connection,
        words: &[W],
    ) -> Result<Option<larder_admin::Value>, larder_admin::Error> {
        let mut bytes = Vec::new();
        larder_protocol::encode_command(&mut bytes, words);
        self.permit([bytes.as_slice()].into_iter())
            .map(|_permit| connection.call(words))
            .transpose()
    }

    fn poll(&self, primaries: &mut [Primary], own: &OwnWrites) {
        if self.is_closed() {
            return;
        }
        match self.has_client_written(primaries, own) {
            Ok(false) => {}
            Ok(true) => self.close(Closure::ClientWrote),
            Err(stop) => self.close(Closure::Unsure(stop.into_failure().problem)),
        }
    }

    fn has_client_written(&self, primaries: &mut [Primary], own: &OwnWrites) -> Result<bool> {
        let (mut new_calls, mut may_be_selected) = (0_u64, false);
        for primary in primaries {
            if let Some(name) = self.guard.as_ref().filter(|_| primary.has_guard) {
                match replies::text(&primary.connection.call(&[
                    "CLIENT",
                    "IMPORT-GUARD",
                    "JOIN",
                    name,
                ])?) {
                    "armed" => continue,
                    "tripped" => return Ok(true),
                    _ => {
                        return Err(Stop::Gap("The target has lost the import's guard".to_owned()));
                    }
                }
            }
            let calls = self.write_calls(&mut primary.connection)?;
            let before = std::mem::replace(&mut primary.calls, calls);
            new_calls = new_calls.saturating_add(
                calls.zip(before).map_or(u64::MAX, |(now, before)| now.abs_diff(before)),
            );
            let is_foreign =
                |name: &[u8]| self.selection.has_name(name) && !own.words.contains(name);
            let has_named_key = primary
                .tracking
                .as_mut()
                .map_or(Ok(true), |it| notifications::has_reported(it, is_foreign))?;
            may_be_selected |=
                std::mem::replace(&mut primary.has_named_key, has_named_key) || has_named_key;
        }
        Ok(may_be_selected && new_calls > own.calls)
    }

    fn write_calls(&self, connection: &mut Connection) -> Result<Option<u64>> {
        let statistics = match connection.text(&["INFO", "commandstats"]) {
            Err(error) if error.has_code("ERR") => return Ok(None),
            text => Info::parse(&text?),
        };
        let counts = statistics.figures("cmdstat_", "calls");
        Ok(counts
            .map(|(name, count)| if self.commands.may_write(name) { count } else { 0 })
            .reduce(u64::saturating_add))
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        if let Permit::Polled { fence, primaries, own } = self {
            fence.poll(primaries, own);
        }
    }
}
