//! The thread `region-out`, one for each outgoing link. It reads the journal, and drives the link's sender. Like a reply,
//! nothing leaves before the commit gate has confirmed the part of the journal that it depends on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use larder_base::bytes::Exactly;
use larder_cluster::replication::Offset;
use larder_engine::Engine;
use larder_engine::journal::Reader;
use larder_engine::regions::Effect;
use larder_net::Stream;
use larder_regions::link::{Beat, LinkError, Message, Sender, Welcome};
use larder_regions::{MarksUpdate, RegionId};

use super::host::{Peer, RegionHost};
use super::primary::{self, Primary};
use super::wire::Wire;
use super::{evictions, time};
use crate::cluster::slot_stream::{Garbled, Requests};
use crate::durability::region_state;
use crate::replication::lag::Lag;
use crate::system::clock::{Instant, now, uptime_ms};
use crate::system::log::notice;

/// The bytes that are taken from the journal or from a comparison at a time, so that a large key travels in many frames.
const PORTION: usize = 256 << 10;
/// Writes gather for this long, so that a busy link makes few system calls and compresses well.
const GATHER: Duration = Duration::from_millis(2);
const IDLE: Duration = Duration::from_millis(100);
/// How long the receiver may be silent while it only merges, and while it also lists keys.
const SILENCE: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(30)];
/// How long a session keeps its part of the journal without a connection.
const PARKED: Duration = Duration::from_secs(60);

/// What outlives a connection, so that the next one can resume at the offset that was acknowledged.
pub struct Session {
    pub sender: Sender,
    /// The incarnation of this server that the session belongs to.
    pub incarnation: u64,
    /// The ledger's generation when the connection started.
    generation: u64,
    /// The [`failures`](crate::durability::gate::CommitGate::failures) of the commit gate when the session began.
    failures: u32,
    reader: Reader,
    lag: Lag,
    /// When the receiver last answered.
    alive: Instant,
}

impl Session {
    /// A session that joins the journal at its end.
    pub fn new(
        server: &dyn RegionHost,
        region: RegionId,
        incarnation: u64,
    ) -> Result<Session, LinkError> {
        let failures = server.durability().gate.failures();
        let reader =
            server.engine().journal.join(server.engine().journal.end()).map_err(|_| changed())?;
        let (sender, lag) = (Sender::new(region, reader.position().0), Lag::default());
        let alive = Instant::now();
        Ok(Session { sender, incarnation, generation: 0, failures, reader, lag, alive })
    }

    /// Whether the journal may be kept any longer for this session.
    pub fn can_resume(&mut self, server: &dyn RegionHost) -> bool {
        self.alive.elapsed() < PARKED && self.check(server).is_ok()
    }

    /// Fails if the session cannot go on from its place in the journal.
    fn check(&mut self, server: &dyn RegionHost) -> Result<(), LinkError> {
        if !self.reader.is_current(&server.engine().journal) {
            return Err(changed());
        }
        if self.failures != server.durability().gate.failures() {
            return Err(LinkError::new("the members of this shard did not confirm its writes"));
        }
        let behind = server.engine().journal.end().since(self.reader.position());
        // No write waits for another region, so a slow link gets no more room than a stalled one.
        let backlog = server.node().config().repl_backlog_size;
        if server.node().lag_room().is_some_and(|room| behind > room.saturating_add(backlog) as u64)
        {
            return Err(LinkError::new(
                "the link lags by more than 'memory-headroom' has room for",
            ));
        }
        if self.lag.is_too_long(server.node(), behind, uptime_ms()) {
            return Err(LinkError::new(
                "the link lags by more than 'client-output-buffer-limit replica'",
            ));
        }
        Ok(())
    }

    /// How far the journal may leave this server.
    fn confirmed(&mut self, server: &dyn RegionHost) -> Result<Offset, LinkError> {
        let end = server.engine().journal.end().min(server.durability().gate.confirmed());
        // The gate of a deposed primary is open, but its journal may end in writes that its successor lacks.
        let no_loss = &server.replication().no_loss;
        let is_deposed = no_loss.with_ledger(|it| it.orders().followed_term.is_some());
        if is_deposed || !server.engine().journal.records_effects() {
            return Err(changed());
        }
        self.check(server).map(|()| end)
    }

    /// The first messages on a new connection.
    pub fn start(
        &mut self,
        server: &dyn RegionHost,
        welcome: &Welcome,
    ) -> Result<Vec<u8>, LinkError> {
        let (mut ledger, mut out) = (server.links().ledger.lock(), Vec::new());
        if ledger.incarnation() != self.incarnation {
            return Err(changed());
        }
        self.generation = ledger.generation();
        self.sender.start(&mut ledger, welcome, &mut out);
        Ok(out)
    }
}

fn changed() -> LinkError {
    LinkError::new("the role, the slots or the settings of this server changed")
}

/// One connection to a primary of another region.
pub struct Link {
    pub server: Arc<dyn RegionHost>,
    pub peer: Arc<Peer>,
    pub address: String,
    /// The incarnation of the receiver.
    pub receiver: u64,
    pub stop: Arc<AtomicBool>,
}

/// How far a connection has read the journal.
#[derive(Default)]
struct Progress {
    offset: Offset,
    requests: Requests,
    /// The end of the last whole request before `offset`, where a later connection can resume.
    parsed: Offset,
    /// The offset of the last `Ping`.
    pinged: Offset,
    /// The last read stopped inside a large write.
    is_mid_write: bool,
    /// The beat that is to be sent once the journal has been sent up to it.
    beat: Option<Arc<Beat>>,
    last_beat: Arc<Beat>,
}

/// The messages of one step of a comparison that have not been sent yet.
struct Step {
    messages: Vec<u8>,
    sent: usize,
    /// The end of the journal after the step had read the data.
    seen: Offset,
}

impl Step {
    /// Lets the sender take the next step of its comparison, if it has one.
    fn take(
        sender: &mut Sender,
        data: &mut Primary<'_>,
        engine: &Engine,
    ) -> Result<Option<Step>, LinkError> {
        let mut messages = Vec::new();
        let has_stepped = sender.poll(data, &mut messages)?;
        data.check()?;
        Ok(has_stepped.then(|| Step { messages, sent: 0, seen: engine.journal.end() }))
    }

    /// Appends some messages to `out`, and returns whether they were the last.
    fn send_portion(&mut self, out: &mut Vec<u8>) -> Result<bool, LinkError> {
        let unsent = self.messages.exactly(self.sent..);
        let (portion, rest) = Message::split(unsent, PORTION)?;
        out.extend_from_slice(portion);
        self.sent += portion.len();
        Ok(rest.is_empty())
    }
}

impl Link {
    /// Sends until the connection ends, and returns the session.
    pub fn run(self, stream: &Stream, mut session: Session, mut start: Vec<u8>) -> Session {
        let mut wire = Wire::new(stream, &[]);
        let sent = wire
            .send(&mut start)
            .and_then(|()| wire.keeping_alive(|wire| self.send(wire, &mut session)));
        if let (Err(error), false) = (sent, self.must_stop()) {
            self.peer.note_failure(format!("{}: {error}", self.address));
        }
        self.peer.sent_bytes.fetch_add(wire.sent, Ordering::Relaxed);
        session.sender.stop(&mut self.server.links().ledger.lock());
        // Writes are streamed during a comparison too, so the receiver may know the present shares after any link.
        self.server.engine().regions.note_cut(now());
        self.peer.state.lock().links.remove(&self.receiver);
        session
    }

    fn must_stop(&self) -> bool {
        self.stop.load(Ordering::Acquire) || self.server.node().is_stopping()
    }

    fn send(&self, wire: &mut Wire<'_>, session: &mut Session) -> Result<(), LinkError> {
        let (server, mut data) = (&*self.server, Primary::new(&*self.server));
        let offset = session.reader.position();
        let mut progress =
            Progress { offset, parsed: offset, pinged: offset, ..Progress::default() };
        let (mut step, mut out, mut shown) = (None, Vec::new(), None);
        let mut reported = 0;
        while !self.must_stop() {
            time::check(server.engine())?;
            if step.is_none() {
                step = Step::take(&mut session.sender, &mut data, server.engine())?;
            }
            let confirmed = session.confirmed(server)?;
            let has_read = self.read_journal(session, &mut progress, confirmed, &mut out)?;
            evictions::send_reads(server, &session.sender, &mut reported, &mut out);
            let ready = step.as_mut().filter(|step| step.seen <= confirmed);
            let is_busy = ready.is_some();
            if let Some(ready) = ready {
                // Keys that have left or were flushed meanwhile must not be reported as absent.
                primary::refresh(server);
                if ready.send_portion(&mut out)? {
                    step = None;
                }
            }
            if server.links().ledger.lock().generation() != session.generation {
                return Err(changed());
            }
            wire.send_while(&mut out, || match self.must_stop() {
                true => Err(changed()),
                false => session.check(server),
            })?;
            while let Some(frame) = wire.receive()? {
                session.sender.handle(&frame, &mut data)?;
                session.reader.advance(Offset(session.sender.acknowledged()).min(progress.parsed));
                session.alive = Instant::now();
            }
            let left = session.sender.slots_to_compare();
            wire.check_silence(if left == 0 { SILENCE[0] } else { SILENCE[1] })?;
            if session.sender.is_accepted() && shown.replace(left) != Some(left) {
                self.show(session, left);
            }
            // A write counts when all of it has been sent.
            if !progress.is_mid_write {
                let sent = std::mem::take(&mut wire.sent);
                self.peer.sent_bytes.fetch_add(sent, Ordering::Relaxed);
            }
            match () {
                () if is_busy || progress.offset < confirmed => {}
                () if left > 0 || !session.sender.is_accepted() => wire.wait(GATHER),
                () if has_read || confirmed < server.engine().journal.end() => {
                    std::thread::sleep(GATHER)
                }
                () => server.engine().journal.wait_beyond(progress.offset, IDLE),
            }
        }
        Ok(())
    }

    /// Hands a portion of this region's deltas before `confirmed`, and the next beat, to the sender. Returns whether the
    /// journal had anything new.
    fn read_journal(
        &self,
        session: &mut Session,
        progress: &mut Progress,
        confirmed: Offset,
        out: &mut Vec<u8>,
    ) -> Result<bool, LinkError> {
        let (journal, links) = (&self.server.engine().journal, self.server.links());
        let latest = Arc::clone(&links.beat.lock());
        if !Arc::ptr_eq(&latest, &progress.last_beat) && latest.generation == session.generation {
            progress.beat.get_or_insert_with(|| Arc::clone(&latest));
            progress.last_beat = latest;
        }
        let from = progress.offset;
        let end = confirmed.min(from.plus(PORTION as u64));
        let parts = if end > from {
            session.reader.read_from(journal, from, PORTION)
        } else {
            Ok(Vec::new())
        };
        for part in parts.map_err(|_| changed())?.iter().take_while(|part| part.start < end) {
            let wanted = usize::try_from(end.since(part.start)).unwrap_or(usize::MAX);
            let bytes = part.bytes().get(..wanted).unwrap_or(part.bytes());
            let read = progress.requests.take(bytes, |args, raw| {
                progress.parsed = progress.parsed.plus(raw.len() as u64);
                if let Some((name, delta)) = Effect::own_delta(args) {
                    // A slot move can bring a delta from before a change of prefixes.
                    if self.server.engine().regions.settings.received_mode_of(&name).is_some() {
                        session.sender.change(&name, delta, out);
                    }
                } else if args.is(0, region_state::RECORD)
                    && let Ok(update) = MarksUpdate::decode(args.at(2))
                    && let Some(own) = self.server.engine().regions.settings.own()
                {
                    session.sender.invalidate(&update.invalidations.of_region(own.id), out);
                }
                Ok::<(), Garbled>(())
            });
            read.map_err(|_| LinkError::new("the journal cannot be read"))?;
            progress.offset = part.start.plus(bytes.len() as u64);
            progress.is_mid_write =
                bytes.len() < part.bytes().len() && part.bytes().len() > PORTION / 2;
        }
        // The marks of a beat count the received writes before its offset, so these must be confirmed too.
        if let Some(beat) =
            progress.beat.take_if(|beat| beat.offset <= progress.offset.min(confirmed).0)
        {
            session.sender.beat(&beat, &mut links.ledger.lock(), out);
        }
        // The acknowledgement releases the journal and lets a later connection resume, also inside a large key.
        if progress.parsed.since(progress.pinged) >= PORTION as u64 {
            progress.pinged = progress.parsed;
            Message::Ping(progress.parsed.0).encode(out);
        }
        Ok(progress.offset > from)
    }

    fn show(&self, session: &Session, left: usize) {
        let (slots, mut state) = (session.sender.slots().clone(), self.peer.state.lock());
        let count = slots.len();
        if state.links.insert(self.receiver, (slots, left)).is_none() {
            drop(state);
            let (name, address) = (&self.peer.member.name, &self.address);
            notice(&format!(
                "Linked to region '{name}' at {address}: {count} slots, {left} to compare"
            ));
        }
    }
}
