//! The target's side of a move of whole slots: the connection that brings them leaves its worker for a thread. What comes is applied
//! as from a primary, under slots that nobody is served from yet. The last step requests them on the bus.
//!
//! `Keyspace::hide` hides the imported keys from clients, expiry, eviction and keyspace events. The target waits for its
//! replicas before the last step. A flush on either side fails the move.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::Slot;
use larder_base::bytes::Exactly;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_cluster::membership::{Command, Event};
use larder_cluster::routing::Role;
use larder_cluster::{NodeId, SlotImport};
use larder_commands::{Args, Flags, Run};
use larder_engine::restrictions::Restriction;
use larder_net::{ReadOutcome, Until};
use larder_persist::limits::TEXT_BYTES_MAX;
use larder_protocol::encode::encode_command;
use larder_protocol::reply::{Reply, Version};
use larder_store::eviction::bits::History;
use larder_store::keyspace::Located;
use larder_store::{DbIndex, ExpiryMode, Settings};

use super::host::ClusterHost;
use super::slot_jobs::{SlotJob, Stage};
use super::slot_stream::{Garbled, Requests};
use super::slot_words::word;
use super::{moves, region_moves, slot_export, slots};
use crate::client::connection::Client;
use crate::config::AppendFsync;
use crate::durability::region_state;
use crate::execution::{Caller, Execution, Origin};
use crate::node::handed_over::{Buffered, HandedOver};
use crate::request::Request;
use crate::system::clock::{Instant, Ticks, now};
use crate::system::log::notice;
use crate::system::thread_priority::{Share, give_way};
use crate::system::threads;

/// How long the thread sleeps before it looks around.
const LOOK: Duration = Duration::from_millis(50);
/// Between two signs of life.
const BEAT: Duration = Duration::from_secs(1);
/// How long the thread sleeps while clients wait for it.
const HURRY: Duration = Duration::from_micros(200);
/// Clients wait this long at most for the source's decision, so that they are not redirected back and forth.
const DECISION_MS: i64 = 1000;
/// An import goes on evicting until memory is at most this far above `maxmemory`.
const EXCESS_BYTES_MAX: usize = 64 << 10;
/// Without an evicting policy, an import stops when less than this part of `maxmemory` is free, so that clients can still write.
const HEADROOM_SHARE: usize = 50;
/// Replicas that say a lower version do not know these words.
const FIRST_VERSION: u32 = 0x0009_0000;
const DEMOTED: &str = "A failover occurred during slot import";

/// Why it ends before the slots are here.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct End(String);

impl End {
    fn because<T>(text: impl Into<String>) -> Result<T, End> {
        Err(End(text.into()))
    }
}

impl From<Garbled> for End {
    fn from(_: Garbled) -> End {
        End("The source node sends what makes no sense".to_owned())
    }
}

/// Tells the replicas that all data of a move is here, or that the move has failed.
fn tell_end(server: &dyn ClusterHost, name: NodeId, complete: bool) {
    let state = if complete { "SUCCESS" } else { "FAILED" };
    let mut bytes = Vec::new();
    let words =
        ["CLUSTER", "SYNCSLOTS", "FINISH", "STATE", state, "NAME", name.as_str(), "MESSAGE", ""];
    encode_command(&mut bytes, &words);
    moves::put_into_stream(server, &bytes, FIRST_VERSION);
}

/// Takes a connection over that brings slots; it has left its worker.
pub fn take_over(server: &Arc<dyn ClusterHost>, client: Client, about: SlotImport) {
    let name = about.name;
    let request: &[&[u8]] = &[b"CLUSTER", b"SYNCSLOTS", b"ESTABLISH"];
    let (client, buffered) = server.node().connected.handed_over.add(client, request);
    let theirs = Arc::clone(server);
    let begun = threads::spawn("slot-import", move || {
        // Clients wait for the last step, where a long turn lost at a lock can cost seconds on a busy machine.
        give_way(Share::Third);
        Import::new(&theirs, client, about).serve(buffered);
        theirs.node().connected.open.fetch_sub(1, Ordering::AcqRel);
    });
    if let Err(error) = begun {
        notice(&format!("Slot migration {name}: no thread for it: {error}"));
        server.node().connected.open.fetch_sub(1, Ordering::AcqRel);
    }
}

struct Import<'s> {
    server: &'s Arc<dyn ClusterHost>,
    client: Arc<HandedOver>,
    job: Arc<SlotJob>,
    requests: Requests,
    db: DbIndex,
    settings: Settings,
    rng: Rng,
    /// When something was sent last.
    sent: Instant,
    /// The source has sent the settings of its region.
    has_named_region: bool,
}

impl<'s> Import<'s> {
    fn new(
        server: &'s Arc<dyn ClusterHost>,
        client: Arc<HandedOver>,
        about: SlotImport,
    ) -> Import<'s> {
        let me = server.cluster().table().myself().map_or(about.source, |node| node.id);
        // How long a text may be was decided elsewhere, perhaps by another `proto-max-bulk-len`.
        let mut settings = Settings::clone(&server.engine().settings);
        let longest = usize::try_from(TEXT_BYTES_MAX).unwrap_or(usize::MAX);
        settings.text_max = settings.text_max.max(longest);
        Import {
            server,
            client,
            job: Arc::new(SlotJob::new(about, me, false)),
            requests: Requests::default(),
            db: DbIndex(0),
            settings,
            rng: Rng::new(now().0.cast_unsigned()),
            sent: Instant::now(),
            has_named_region: false,
        }
    }

    fn serve(mut self, buffered: Buffered) {
        let server = self.server;
        let about = self.job.about.clone();
        // Keys that an earlier move left behind would mix with those that come.
        slots::delete(&**server, &about.slots);
        let name = about.name;
        if let Err(reason) = server.cluster().ask(Command::BeginImport(about.clone())) {
            // The other side closes.
            let _ = self.send(format!("-ERR {reason}\r\n").as_bytes());
            return;
        }
        server
            .cluster()
            .slot_jobs
            .add(Arc::clone(&self.job), server.node().config().cluster_slot_migration_log_max_len);
        moves::put_into_stream(&**server, &slot_export::establish(&about), FIRST_VERSION);
        notice(&format!(
            "Slot migration {name}: {} slots come from node {}",
            about.slots.len(),
            about.source
        ));
        match self.receive(buffered) {
            Ok(()) => {
                self.job.enter(Stage::Success);
                notice(&format!("Slot migration {name} is done: this node owns the slots"));
            }
            Err(end) => {
                self.job.end(Stage::Failed, end.to_string());
                notice(&format!("Slot migration {name} ends: {end}"));
                // It may be on its way already.
                let _ = server.cluster().ask(Command::DropImport(name));
            }
        }
    }

    fn receive(&mut self, Buffered { mut input, output }: Buffered) -> Result<(), End> {
        self.send(&[&output[..], b"+OK\r\n"].concat())?;
        let mut buffer = vec![0; 256 * 1024];
        loop {
            self.obey_all(&input)?;
            input.clear();
            if self.job.is_flushed() {
                return End::because("Data was flushed");
            }
            let is_held = self.server.node().switches.holds_imports.load(Ordering::Relaxed);
            if self.job.stage() == Stage::Granted && !is_held {
                return self.request_slots();
            }
            self.check()?;
            if self.client.is_closed() {
                return End::because("CLIENT KILL or a change of its user closed the connection");
            }
            match self.client.stream().read(&mut buffer) {
                ReadOutcome::Bytes(count) => {
                    self.job.heard();
                    input.extend_from_slice(buffer.exactly(..count));
                }
                ReadOutcome::WouldBlock => self.client.stream().wait(Until::Readable, LOOK),
                ReadOutcome::Closed | ReadOutcome::Failed(_) => {
                    return End::because(
                        "Connection lost to source. Check CLUSTER GETSLOTMIGRATIONS on the source node for more information.",
                    );
                }
            }
        }
    }

    /// Whether it may go on.
    fn check(&mut self) -> Result<(), End> {
        let (server, job) = (self.server, &self.job);
        if server.node().stopping.load(Ordering::Acquire) {
            return End::because("The server ends");
        }
        if server.replication().is_replica() || server.cluster().table().role != Role::Primary {
            return End::because(DEMOTED);
        }
        if job.is_cancelled() {
            return End::because("Slots are no longer owned by source node");
        }
        if job.silent_ms() > i64::from(server.node().config().repl_timeout) * 1000 {
            return End::because("Timed out after too long with no interaction (repl-timeout)");
        }
        if self.sent.elapsed() > BEAT && job.stage() != Stage::WaitingForAck {
            self.send(&word("ACK"))?;
        }
        Ok(())
    }

    fn obey_all(&mut self, bytes: &[u8]) -> Result<(), End> {
        let mut requests = std::mem::take(&mut self.requests);
        let result = requests.take(bytes, |args, _| self.obey(args));
        self.requests = requests;
        self.server.engine().journal.wake();
        self.server.node().wake_all();
        result
    }

    fn obey(&mut self, args: Args<'_>) -> Result<(), End> {
        if args.is(0, "CLUSTER") && args.is(1, "SYNCSLOTS") {
            return self.step(args);
        }
        if !matches!(self.job.stage(), Stage::ReceivingSnapshot | Stage::WaitingForPaused) {
            return End::because("The source node sends data out of turn");
        }
        if args.is(0, region_state::RECORD) {
            self.has_named_region = true;
            return region_moves::import(&**self.server, args, &self.job.about.slots).map_err(End);
        }
        if args.is(0, "SELECT") {
            let number = larder_base::number::parse_u64(args.at(1));
            let db = number.and_then(|number| u8::try_from(number).ok());
            let db = db.filter(|db| region_state::can_select(self.server.node(), *db));
            self.db = DbIndex(db.ok_or_else(|| {
                End("This node has fewer databases (cluster-databases)".to_owned())
            })?);
            return Ok(());
        }
        // Later, the writers of the source may be waiting.
        if self.job.stage() == Stage::ReceivingSnapshot {
            super::breaks::take_if_due();
        }
        self.apply(args)
    }

    /// The next step of both sides.
    fn step(&mut self, args: Args<'_>) -> Result<(), End> {
        let next = match self.job.stage() {
            Stage::WaitingForPaused if args.is(2, "ACK") => {
                super::mark_moves::import(&**self.server, args, &self.job.about.slots);
                return Ok(());
            }
            _ if args.is(2, "ACK") && self.job.stage() != Stage::WaitingForAck => return Ok(()),
            Stage::WaitingForAck if args.is(2, "ACK") => (Stage::ReceivingSnapshot, "ACK"),
            Stage::ReceivingSnapshot if args.is(2, "USAGE") => return self.take_usage(args),
            Stage::ReceivingSnapshot if args.is(2, "SNAPSHOT-EOF") => {
                region_moves::check_source(self.server.node(), self.has_named_region)
                    .map_err(End)?;
                // The changes behind the snapshot are a stream of their own. Valkey begins it in database 0 without a SELECT.
                self.db = DbIndex(0);
                // The source is not paused yet, so the bulk of the data has time to reach the replicas and the disk.
                let timeout = Duration::from_secs(self.server.node().config().repl_timeout.into());
                self.secure_data(timeout, true)?;
                (Stage::WaitingForPaused, "REQUEST-PAUSE")
            }
            Stage::WaitingForPaused if args.is(2, "PAUSED") => {
                self.prepare()?;
                (Stage::FailoverRequested, "REQUEST-FAILOVER")
            }
            Stage::FailoverRequested if args.is(2, "FAILOVER-GRANTED") => {
                self.job.enter(Stage::Granted);
                return Ok(());
            }
            _ => return End::because("The source node sends its words out of turn"),
        };
        self.job.enter(next.0);
        self.send(&word(next.1))
    }

    /// Gives the keys that have arrived the ages and use counts that they had at the source.
    fn take_usage(&self, args: Args<'_>) -> Result<(), End> {
        let (keyspace, _role) =
            (&self.server.engine().keyspace, self.server.node().applier_state.lock());
        for at in (3..args.len()).step_by(3) {
            let db = args.i64(at).ok().and_then(|db| u8::try_from(db).ok()).ok_or(Garbled)?;
            let history = args.i64(at + 2).ok().and_then(History::from_number).ok_or(Garbled)?;
            let key = args.at(at + 1);
            if usize::from(db) < keyspace.databases()
                && self.job.about.slots.contains(keyspace.routing_slot_of(DbIndex(db), key))
            {
                let mut view =
                    keyspace.view(&self.settings, DbIndex(db), &[keyspace.locate(key)], now());
                view.set_expiry_mode(ExpiryMode::Hide);
                view.set_history(key, history);
            }
        }
        Ok(())
    }

    /// Repeats what happened at the source.
    fn apply(&mut self, args: Args<'_>) -> Result<(), End> {
        let server = self.server;
        let entry = server.engine().registry.find_recorded(args.at(0));
        let entry = entry.filter(|entry| {
            matches!(entry.command.run, Run::Data(_)) && entry.command.fits(args.len())
        });
        let Some(entry) = entry else {
            let name = String::from_utf8_lossy(args.at(0)).into_owned();
            return End::because(format!("The command '{name}' cannot be applied here"));
        };
        let request = Request::resolve(&server.engine().keyspace, entry, args, None);
        let slots = &self.job.about.slots;
        let mask = server.engine().keyspace.routing_mask(self.db);
        let comes = |slot: u16| Slot::new(slot & mask).is_some_and(|slot| slots.contains(slot));
        if request.keys.is_empty() || !request.keys.iter().all(|key| comes(key.at.slot)) {
            return End::because("The source node sends keys of other slots");
        }
        self.wait_for_pause()?;
        if entry.command.flags.has(Flags::DENYOOM) {
            self.check_room(args.from(0).iter().map(|arg| arg.len()).sum())?;
        }
        let keys = request.keys_with_values(server.engine()).map(|key| (self.db, key.name));
        let _fetched = server
            .tier()
            .fetch_and_wait(&server.engine().keyspace, keys)
            .map_err(|reason| End(reason.to_string()))?;
        let begun = Ticks::now();
        let (mut ready, mut out) = (Vec::new(), Vec::new());
        let mut applier_state = server.node().applier_state.lock();
        // The role cannot change under this lock. A replica records nothing, so a partial resync would leave it the key for good.
        if server.is_replica() {
            return End::because(DEMOTED);
        }
        let places: Vec<Located> = request.keys.iter().map(|key| key.at).collect();
        let view = server.engine().keyspace.view(&self.settings, self.db, &places, now());
        let reply = Reply::new(&mut out, Version::Resp2);
        let mut execution = Execution::begin(
            server.engine(),
            Origin::Import,
            Caller::NONE,
            reply,
            &mut self.rng,
            || view,
        );
        let outcome = execution.call(&request, &mut ready);
        execution.commit(&mut applier_state.stats, &mut ready);
        drop(execution);
        let nanos = Ticks::now().nanos_since(begun);
        applier_state.count(
            entry.number(args),
            nanos,
            outcome.is_err(),
            server.node().latency.is_tracking(),
        );
        if !ready.is_empty() {
            server.node().serve_ready(&mut ready, now(), &mut applier_state.stats, &mut self.rng);
        }
        outcome.map(|_| ()).map_err(|fault| {
            let reason = String::from_utf8_lossy(fault.as_bytes()).into_owned();
            End(format!("'{}' failed here: {reason}", entry.command.name))
        })
    }

    /// Evicts the target's own keys as a client's write would. The imported ones cannot be evicted before the move is complete.
    fn make_room(&mut self) -> Result<(), End> {
        let server = self.server;
        while server.node().is_out_of_memory() {
            let (mut state, mut ready) = (server.node().applier_state.lock(), Vec::new());
            let has_room = server.make_room(now(), &mut self.rng, &mut state.stats, &mut ready);
            server.node().serve_ready(&mut ready, now(), &mut state.stats, &mut self.rng);
            drop(state);
            if !has_room {
                return End::because(
                    "OOM command not allowed when used memory > 'maxmemory'. The target has no key left to evict: raise its maxmemory, or move fewer slots.",
                );
            }
            if server.node().memory_excess() <= EXCESS_BYTES_MAX {
                break;
            }
            // The source's messages are not read meanwhile.
            self.job.heard();
            self.check()?;
            self.wait_for_pause()?;
        }
        Ok(())
    }

    /// Makes sure that a command of so many bytes may be applied.
    fn check_room(&mut self, bytes: usize) -> Result<(), End> {
        if self.server.engine().settings.eviction.is_some()
            || self.server.tier().makes_room(self.server.node())
        {
            return self.make_room();
        }
        let server = self.server;
        let limit = server.node().maxmemory.load(Ordering::Relaxed);
        if limit == 0 {
            return Ok(());
        }
        let used = (server.node().memory.used)().saturating_sub(server.node().uncounted());
        // The value is stored, and copied into the replication backlog.
        if used.saturating_add(bytes.saturating_mul(2)) > limit - limit / HEADROOM_SHARE {
            return End::because(
                "OOM command not allowed when used memory > 'maxmemory'. The policy is noeviction: raise maxmemory on the target, or move fewer slots.",
            );
        }
        Ok(())
    }

    /// While writes are held back here nothing changes.
    fn wait_for_pause(&mut self) -> Result<(), End> {
        while self.server.node().must_wait_for_budget()
            || (self.server.engine().restrictions.has(Restriction::Paused)
                && self.server.is_paused(true, now()))
        {
            std::thread::sleep(Duration::from_millis(1));
            self.check()?;
        }
        Ok(())
    }

    /// Waits until the replicas have all that was imported so far, and if `synced` the AOF too. The source deletes its copy next.
    fn secure_data(&mut self, timeout: Duration, synced: bool) -> Result<(), End> {
        let (server, begun) = (self.server, Instant::now());
        let applier_state = server.node().applier_state.lock();
        let end = server.engine().journal.end();
        server.replication().waits.ask(&**server, end);
        drop(applier_state);
        server.engine().journal.wake();
        loop {
            let behind = if server.replication().replicas.some_lag(end) {
                "A replica of the target node does not confirm the data"
            } else if synced && server.durability().durable().is_some_and(|durable| durable < end) {
                "The target node cannot write the data to its append-only file"
            } else {
                return Ok(());
            };
            if begun.elapsed() > timeout {
                return End::because(behind);
            }
            // The source's messages are not read meanwhile.
            self.job.heard();
            self.check()?;
            std::thread::sleep(HURRY);
        }
    }

    /// The source is paused and all data is here: gets ready to own the slots, whichever node of this shard survives.
    fn prepare(&mut self) -> Result<(), End> {
        let (server, name, begun) = (self.server, self.job.about.name, Instant::now());
        let config = server.node().config();
        let timeout = Duration::from_millis(config.cluster_manual_failover_timeout / 2);
        // Nodes that have only just met may need a moment for their bus link.
        while let Err(reason) = server.cluster().ask(Command::PrepareImport(name)) {
            if begun.elapsed() > timeout {
                return End::because(reason);
            }
            self.check()?;
            std::thread::sleep(LOOK);
        }
        // A replica that takes over after this moment knows that it may have to claim the slots.
        tell_end(&**server, name, true);
        self.secure_data(timeout, config.appendfsync == AppendFsync::Always)
    }

    /// The source has granted the move. It redirects its clients here a moment before this node learns of that, so they are held.
    fn request_slots(&mut self) -> Result<(), End> {
        let server = self.server;
        slots::pause_clients(&**server, &self.job, now().saturating_add(DECISION_MS));
        let requested = server.cluster().ask(Command::FinishImport(self.job.about.name));
        let result = requested.map_err(End).and_then(|_| self.await_decision());
        slots::pause_clients(&**server, &self.job, Millis(0));
        result
    }

    fn await_decision(&self) -> Result<(), End> {
        let (server, begun) = (self.server, Instant::now());
        let timeout = Duration::from_millis(server.node().config().cluster_manual_failover_timeout);
        loop {
            let table = server.cluster().table();
            if self.job.about.slots.iter().all(|slot| table.is_own(slot)) {
                return Ok(());
            }
            if self.job.is_cancelled() {
                return End::because("The source node has not released the slots");
            }
            if begun.elapsed() > timeout {
                return End::because(
                    "The source node does not answer on the cluster bus. The keys are kept until it does, and this node takes the slots if it has released them.",
                );
            }
            std::thread::sleep(HURRY);
        }
    }

    fn send(&mut self, bytes: &[u8]) -> Result<(), End> {
        if let Err(error) = self.client.stream().write_all(bytes, Duration::from_secs(5)) {
            return End::because(match error.kind() {
                std::io::ErrorKind::TimedOut => "The source node does not listen",
                _ => "Connection lost to source",
            });
        }
        self.sent = Instant::now();
        Ok(())
    }
}

/// Deletes what came with slots that are not to come any more, in a thread of its own: there may be many keys. The one that
/// brings them stops first.
pub fn discard(server: &Arc<dyn ClusterHost>, about: SlotImport) {
    let theirs = Arc::clone(server);
    slots::in_background(server.node(), move || {
        theirs.cluster().slot_jobs.stop_import(about.name);
        slots::delete_hidden(&*theirs, &about.slots);
        tell_end(&*theirs, about.name, false);
        theirs.cluster().tell(Event::ImportDropped(about.name));
    });
}

#[cfg(test)]
mod tests {
    use larder_cluster::SlotSet;

    use super::*;
    use crate::durability::apply::tests::server;
    use crate::replication::primary::Primary;

    #[test]
    fn a_demoted_target_applies_nothing_more() {
        let server: Arc<dyn ClusterHost> = Arc::new(server());
        let (client, _) =
            server.node().connected.handed_over.add(Client::unconnected(now()), &[b"CLUSTER"]);
        let name = NodeId::random(&mut Rng::new(1));
        let about = SlotImport { name, source: name, slots: SlotSet::all() };
        let mut import = Import::new(&server, client, about);
        import.apply(Args::new(&[b"SET", b"before", b"1"])).unwrap();
        server.replication().state().primary = Some(Primary { host: "heir".to_owned(), port: 1 });
        assert_eq!(import.apply(Args::new(&[b"SET", b"after", b"1"])).unwrap_err().0, DEMOTED);
        assert_eq!(server.engine().keyspace.len(DbIndex(0)), 1);
    }
}
