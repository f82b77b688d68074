//! Sends commands to the target's primaries in pipelined batches, and follows redirections without changing the order of a key's
//! commands. It must never know where a command came from.
//!
//! One batch is on its way while the next one is filled. Routes change only between batches. Once the fence has closed,
//! commands are dropped.

use std::collections::{BTreeSet, HashSet};
use std::io::BufRead;
use std::time::{Duration, Instant};

use larder_admin::operation::{Failure, Remedy};
use larder_admin::replies::shown;
use larder_admin::{Address, Connection, Error, Value};
use larder_base::DatabaseSet;
use larder_persist::rdb::{self, DumpError, Reason};
use larder_protocol::{encode_command, response};

use crate::fence::{Closure, Fence, GUARDED, Permit};
use crate::headroom::{self, Headroom, WhenFull};
use crate::room::Room;
use crate::selection::Key;
use crate::side::{Endpoint, Shape};
use crate::stop::{Result, Stop};
use crate::wire;
use crate::worker::Job;

/// How long a command is repeated that the target cannot run for the moment.
const PATIENCE: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The codes of refusals that end without a change of primaries.
const BRIEF_CODES: [&str; 5] = ["TRYAGAIN", "CLUSTERDOWN", "BUSY", "NOREPLICAS", "LOADING"];
const OK: &[u8] = b"+OK\r\n";

/// How connections to the target are opened.
#[derive(Clone, Copy)]
struct Dialer<'a> {
    endpoint: &'a Endpoint,
    /// `None` while the import removes a staging key of its own after the fence has closed.
    fence: Option<&'a Fence>,
}

#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    items: Vec<Item>,
}

#[derive(Clone, Copy)]
struct Item {
    /// Where its bytes end.
    end: usize,
    db: u64,
    is_select: bool,
}

/// The way to one node.
struct Lane {
    address: Address,
    connection: Option<Connection>,
    /// A refused SELECT inside a batch would let the next commands run in another database, so each is tried first.
    tried_databases: BTreeSet<u64>,
    queued: Batch,
    sent: Batch,
    headroom: Headroom,
}

/// A command that a node has not run.
struct Refused {
    db: u64,
    words: Vec<Vec<u8>>,
    error: Error,
}

pub struct Writer<'a> {
    dialer: Dialer<'a>,
    /// Held while a batch is on its way.
    permit: Option<Permit<'a>>,
    is_cluster: bool,
    lanes: Vec<Lane>,
    /// For each slot, the position of its lane.
    owners: Vec<usize>,
    unsharded: DatabaseSet,
    /// The lane of each queued command.
    order: Vec<usize>,
    queued_bytes: usize,
    /// Batches are smaller while the target's free memory is unknown or low.
    batch_bytes: usize,
    batch_bytes_max: usize,
    uses_databases: bool,
    /// The number of workers that may send a batch at the same time.
    headroom_shares: usize,
    when_full: WhenFull,
    room: Option<Room<'a>>,
}

impl<'a> Writer<'a> {
    pub fn new(job: &'a Job, shape: &Shape, room: Option<Room<'a>>) -> Writer<'a> {
        // With a storage tier, full memory is the usual state.
        let has_tier = shape.shards.iter().any(|shard| shard.info.storage().is_some());
        Writer {
            dialer: Dialer { endpoint: &job.target, fence: Some(&job.fence) },
            headroom_shares: job.workers,
            when_full: if job.allows_eviction || has_tier {
                WhenFull::Proceed
            } else if room.is_some() && job.selection.is_everything() {
                WhenFull::Overwrite
            } else {
                WhenFull::Stop
            },
            room,
            permit: None,
            is_cluster: shape.is_cluster,
            lanes: shape.shards.iter().map(|shard| Lane::to(shard.address.clone())).collect(),
            owners: shape.owners(),
            unsharded: shape.unsharded(),
            order: Vec::new(),
            queued_bytes: 0,
            batch_bytes: 0,
            batch_bytes_max: job.piece_bytes / 2,
            uses_databases: false,
        }
    }

    /// Writes a command whose only key is its first argument. It has run when [`Writer::settle`] returns.
    pub fn write(&mut self, db: u64, words: &[&[u8]]) -> Result<()> {
        self.prepare(db)?;
        self.queue(db, words.get(1).copied().unwrap_or_default(), words);
        if self.queued_bytes >= self.batch_bytes { self.advance() } else { Ok(()) }
    }

    /// Waits until all commands have run.
    pub fn settle(&mut self) -> Result<()> {
        self.advance()?;
        self.collect()
    }

    /// The same at the end of a sweep, after which no old key is left to make room.
    pub fn settle_sweep(&mut self) -> Result<()> {
        self.settle()?;
        self.room.iter_mut().for_each(Room::finish);
        Ok(())
    }

    /// Runs one such command after all others, and returns its reply. `None` if it was dropped.
    pub fn call(&mut self, db: u64, words: &[&[u8]]) -> Result<Option<Value>> {
        self.prepare(db)?;
        self.settle()?;
        let words: Vec<Vec<u8>> = words.iter().map(|word| word.to_vec()).collect();
        self.insist(db, &words, None)
    }

    /// Drops all queued commands, and deletes a staging key. Nothing may be written afterwards.
    pub fn end_by_deleting(&mut self, db: u64, key: &[u8]) -> Result<()> {
        self.abandon();
        if self.call(db, &[b"UNLINK", key])?.is_none() {
            self.dialer.fence = None;
            self.lanes.iter_mut().for_each(|lane| lane.connection = None);
            self.call(db, &[b"UNLINK", key])?;
        }
        Ok(())
    }

    /// A batch that is still on its way must not run after the writes of the next worker.
    fn abandon(&mut self) {
        for lane in &mut self.lanes {
            if lane.connection.as_ref().is_some_and(|connection| !connection.is_broken()) {
                // The next worker copies these keys again, whatever the replies are.
                let _ = lane.receive(&mut Vec::new());
            }
            lane.forget_sent();
            lane.queued = Batch::default();
        }
        self.permit = None;
    }

    /// Makes a database ready for [`Writer::queue`].
    pub fn prepare(&mut self, db: u64) -> Result<()> {
        if db == 0 || self.lanes.iter().all(|lane| lane.tried_databases.contains(&db)) {
            return Ok(());
        }
        self.settle()?;
        self.uses_databases = true;
        // A node that a redirection has named, and that has left since, must not stop the others.
        let in_use: BTreeSet<usize> = self.owners.iter().copied().collect();
        for (position, lane) in self.lanes.iter_mut().enumerate() {
            if in_use.contains(&position) {
                let selected = lane.connection(self.dialer)?.call(&["SELECT", &db.to_string()]);
                selected.map_err(|error| no_database(db, error))?;
            }
            lane.tried_databases.insert(db);
        }
        Ok(())
    }

    /// Adds a command for the owner of `key` to the batch.
    pub fn queue(&mut self, db: u64, key: &[u8], words: &[&[u8]]) {
        let position = self.lane_of(db, key);
        let Some(Lane { queued, .. }) = self.lanes.get_mut(position) else {
            unreachable!("each owner has a lane")
        };
        let before = queued.bytes.len();
        if self.uses_databases && queued.items.last().is_none_or(|last| last.db != db) {
            encode_command(&mut queued.bytes, &["SELECT", &db.to_string()]);
            queued.items.push(Item { end: queued.bytes.len(), db, is_select: true });
        }
        encode_command(&mut queued.bytes, words);
        queued.items.push(Item { end: queued.bytes.len(), db, is_select: false });
        self.queued_bytes += queued.bytes.len() - before;
        self.order.push(position);
    }

    /// Sends the queued commands once, and returns their replies in order, errors and redirections included. The writer must have
    /// been settled before they were queued. `None` if they were dropped.
    pub fn exchange(&mut self) -> Result<Option<Vec<Value>>> {
        let order = self.order.clone();
        if !self.send()? {
            return Ok(None);
        }
        let mut by_lane = Vec::new();
        for lane in &mut self.lanes {
            let mut replies = Vec::new();
            for item in lane.sent.items.clone() {
                let connection = lane.connection(self.dialer)?;
                let reply = connection.receive()?;
                match item.is_select {
                    true => drop(connection.checked(reply)?),
                    false => replies.push(reply),
                }
            }
            lane.forget_sent();
            by_lane.push(replies.into_iter());
        }
        self.permit = None;
        let reply = |position: usize| by_lane.get_mut(position).and_then(Iterator::next);
        Ok(Some(order.into_iter().filter_map(reply).collect()))
    }

    fn lane_of(&self, db: u64, key: &[u8]) -> usize {
        if self.is_cluster {
            self.owners
                .get(self.unsharded.routing_slot(db, key).index())
                .copied()
                .unwrap_or_else(|| unreachable!("each slot has an owner"))
        } else {
            0
        }
    }

    fn advance(&mut self) -> Result<()> {
        self.collect()?;
        self.send()?;
        // Such a permit keeps all other workers waiting.
        if matches!(self.permit, Some(Permit::Polled { .. })) { self.collect() } else { Ok(()) }
    }

    /// Returns false if the batch was dropped.
    fn send(&mut self) -> Result<bool> {
        self.order.clear();
        if std::mem::take(&mut self.queued_bytes) > 0
            && let Some(fence) = self.dialer.fence
        {
            if !fence.is_closed() {
                self.require_headroom()?;
            }
            self.permit = fence.permit(self.lanes.iter().map(|lane| lane.queued.bytes.as_slice()));
            if self.permit.is_none() {
                self.abandon();
                return Ok(false);
            }
        }
        for lane in self.lanes.iter_mut().filter(|lane| !lane.queued.items.is_empty()) {
            assert!(
                lane.sent.items.is_empty(),
                "a batch was sent before the last one was answered"
            );
            lane.connection(self.dialer)?;
            std::mem::swap(&mut lane.queued, &mut lane.sent);
            if let Some(connection) = &mut lane.connection {
                connection.write(&lane.sent.bytes)?;
            }
        }
        Ok(true)
    }

    fn require_headroom(&mut self) -> Result<()> {
        self.batch_bytes = self.batch_bytes_max;
        let shares = self.headroom_shares;
        for lane in self.lanes.iter_mut().filter(|lane| !lane.queued.items.is_empty()) {
            let bytes =
                shares * headroom::estimate(lane.queued.bytes.len(), lane.queued.items.len());
            lane.connection(self.dialer)?;
            if let Some(connection) = &mut lane.connection {
                lane.headroom.spend(
                    connection,
                    bytes as u64,
                    self.room.as_mut(),
                    self.when_full,
                )?;
            }
        }
        let limits = self.lanes.iter().filter_map(|lane| lane.headroom.batch_bytes_max());
        self.batch_bytes = limits.fold(self.batch_bytes, |least, limit| least.min(limit / shares));
        Ok(())
    }

    /// Reads the replies to the batch that is on its way, and repeats the commands that were refused.
    fn collect(&mut self) -> Result<()> {
        let mut refused = Vec::new();
        for lane in &mut self.lanes {
            let result = lane.receive(&mut refused);
            lane.forget_sent();
            result?;
        }
        self.permit = None;
        refused
            .into_iter()
            .try_for_each(|it| self.insist(it.db, &it.words, Some(it.error)).map(drop))
    }

    /// Sends one command until a node runs it.
    fn insist(
        &mut self,
        db: u64,
        words: &[Vec<u8>],
        mut refusal: Option<Error>,
    ) -> Result<Option<Value>> {
        let (key, begun) = (words.get(1).map_or(&[][..], Vec::as_slice), Instant::now());
        let mut attempts = 0;
        loop {
            let mut asked = None;
            if let Some(error) = refusal {
                if let Some(fence) = self.dialer.fence.filter(|_| error.has_code(GUARDED)) {
                    fence.close(Closure::ClientWrote);
                    return Ok(None);
                }
                let redirected = redirection(&error).map(|address| self.lane_to(address));
                if redirected.is_none() && !is_brief(&error) {
                    return Err(refusal_of(words, error));
                } else if begun.elapsed() > PATIENCE {
                    return Err(Stop::Gap(error.to_string()));
                } else if redirected.is_none() || attempts > 2 {
                    std::thread::sleep(RETRY_PAUSE);
                }
                // In an unsharded database, ASK names the owner.
                let is_lasting = error.has_code("MOVED") || self.unsharded.has(db);
                let slot = self.unsharded.routing_slot(db, key);
                match (redirected, self.owners.get_mut(slot.index())) {
                    (Some(lane), Some(owner)) if is_lasting => *owner = lane,
                    _ => asked = redirected,
                }
            }
            attempts += 1;
            let position = asked.unwrap_or(self.lane_of(db, key));
            let Some(lane) = self.lanes.get_mut(position) else {
                unreachable!("each owner has a lane")
            };
            let connection = lane.connection(self.dialer)?;
            if self.uses_databases {
                connection
                    .call(&["SELECT", &db.to_string()])
                    .map_err(|error| no_database(db, error))?;
            }
            if asked.is_some() {
                connection.call(&["ASKING"])?;
            }
            let reply = match self.dialer.fence {
                Some(fence) => fence.call(connection, words),
                None => connection.call(words).map(Some),
            };
            match reply {
                Err(error) if error.reply().is_some() => refusal = Some(error),
                reply => return Ok(reply?),
            }
        }
    }

    fn lane_to(&mut self, address: Address) -> usize {
        self.lanes.iter().position(|lane| lane.address == address).unwrap_or_else(|| {
            self.lanes.push(Lane::to(address));
            self.lanes.len() - 1
        })
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        self.abandon();
    }
}

impl Lane {
    fn to(address: Address) -> Lane {
        let (queued, sent) = (Batch::default(), Batch::default());
        Lane {
            address,
            connection: None,
            tried_databases: BTreeSet::new(),
            queued,
            sent,
            headroom: Headroom::default(),
        }
    }

    fn connection(&mut self, dialer: Dialer<'_>) -> Result<&mut Connection> {
        // The target may close a connection that has been idle, and nothing is lost by that.
        if self.sent.items.is_empty() {
            self.connection.take_if(Connection::is_stale);
        }
        match &mut self.connection {
            Some(connection) => Ok(connection),
            none => {
                let mut connection = dialer.endpoint.open(&self.address)?;
                dialer.fence.map_or(Ok(false), |fence| fence.join(&mut connection))?;
                Ok(none.insert(connection))
            }
        }
    }

    fn receive(&mut self, refused: &mut Vec<Refused>) -> Result<()> {
        let Some(connection) = &mut self.connection else { return Ok(()) };
        let (mut start, mut refused_keys, mut overtaken) = (0, HashSet::new(), false);
        for item in &self.sent.items {
            let bytes = self.sent.bytes.get(std::mem::replace(&mut start, item.end)..item.end);
            let reply = if connection.fill_buf().is_ok_and(|held| held.starts_with(OK)) {
                connection.consume(OK.len());
                Ok(())
            } else {
                let reply = connection.receive()?;
                connection.checked(reply).map(drop)
            };
            if item.is_select || (reply.is_ok() && refused_keys.is_empty()) {
                reply?;
                continue;
            }
            let parsed = response::parse(bytes.unwrap_or_default()).ok().flatten();
            let words =
                parsed.and_then(|(command, _)| wire::into_strings(command)).unwrap_or_default();
            let key = Key { db: item.db, name: words.get(1).cloned().unwrap_or_default() };
            match reply {
                Ok(()) => overtaken |= refused_keys.contains(&key),
                Err(error) => {
                    refused_keys.insert(key);
                    refused.push(Refused { db: item.db, words, error });
                }
            }
        }
        let is_lasting = |it: &Refused| {
            redirection(&it.error).is_none() && !is_brief(&it.error) && !it.error.has_code(GUARDED)
        };
        match refused.iter().position(is_lasting).map(|at| refused.swap_remove(at)) {
            Some(Refused { words, error, .. }) => Err(refusal_of(&words, error)),
            None if overtaken => {
                Err(Stop::Gap(format!("{} ran the commands of a key out of order", self.address)))
            }
            None => Ok(()),
        }
    }

    fn forget_sent(&mut self) {
        self.sent.items.clear();
        // With many lanes, the room for one full batch in each would add up. But a busy lane keeps its room, because growing it
        // again for each batch leaves freed pages of every size behind.
        let is_busy = self.queued.bytes.len() >= self.sent.bytes.capacity() / 4;
        self.sent.bytes.clear();
        if !is_busy {
            self.sent.bytes.shrink_to(64 << 10);
            self.queued.bytes.shrink_to(64 << 10);
        }
    }
}

fn is_brief(error: &Error) -> bool {
    BRIEF_CODES.iter().any(|code| error.has_code(code))
}

/// The node that MOVED or ASK names.
fn redirection(error: &Error) -> Option<Address> {
    let text = error.reply().filter(|_| error.has_code("MOVED") || error.has_code("ASK"))?;
    let (host, port) = text.rsplit(' ').next()?.rsplit_once(':')?;
    let host = if host.is_empty() { &error.address.host } else { host.trim_matches(['[', ']']) };
    Some(Address::new(host, port.parse().ok()?))
}

pub fn no_database(db: u64, error: Error) -> Stop {
    match Stop::from(error) {
        Stop::Failed(failure) => {
            let problem = format!("The target has no database {db}. {}", failure.problem);
            let advice = "Raise its option databases, or cluster-databases in a cluster. Or import one database, as in redis://SOURCE/2 redis://TARGET/0.";
            Failure { problem, ..failure }.or_advise(advice).into()
        }
        other => other,
    }
}

fn refusal_of(words: &[Vec<u8>], error: Error) -> Stop {
    let key = words.get(1).map_or(&[][..], Vec::as_slice);
    let decoded = words.get(3).map(|payload| rdb::restore(payload, &Default::default()));
    if let Some(Err(DumpError::Format(rdb::Error {
        reason: reason @ (Reason::Unsupported(_) | Reason::Unknown(_)),
        ..
    }))) = decoded
    {
        return Stop::unsupported(key, reason);
    }
    let is_full = error.has_code("OOM");
    let problem = format!("The key '{}' was refused by {error}", shown(key));
    match Stop::from(error) {
        Stop::Failed(_) if is_full => Failure::new(format!("The target is too small. {problem}"))
            .advise("Raise its maxmemory or add shards, or select fewer keys with --match. Then run the command again.")
            .into(),
        Stop::Failed(Failure { remedy: Remedy::Unknown, .. }) => Failure::new(problem)
            .advise("Use a target that supports such values, or leave the key out with --exclude PATTERN.")
            .into(),
        Stop::Failed(failure) => Failure { problem, ..failure }.into(),
        other => other,
    }
}
