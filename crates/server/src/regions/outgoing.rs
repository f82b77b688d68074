//! The thread `region-out`, one for each outgoing link. It reads the journal, and drives the link's sender.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use larder_cluster::replication::Offset;
use larder_engine::journal::Reader;
use larder_engine::regions::Effect;
use larder_net::Stream;
use larder_regions::RegionId;
use larder_regions::link::{Beat, LinkError, Message, Sender, Welcome};

use super::host::{BEAT, Peer, RegionHost};
use super::primary::{self, Primary};
use super::wire::Wire;
use crate::cluster::slot_stream::{Garbled, Requests};
use crate::replication::lag::Lag;
use crate::system::clock::now;
use crate::system::log::notice;

/// The bytes that are taken from the journal at a time.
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
        let reader = server.journal.join(server.journal.end()).map_err(|_| changed())?;
        let (sender, lag) = (Sender::new(region, reader.position().0), Lag::default());
        Ok(Session { sender, incarnation, generation: 0, reader, lag, alive: Instant::now() })
    }

    /// Whether the journal may be kept any longer for this session.
    pub fn can_resume(&mut self, server: &dyn RegionHost) -> bool {
        let behind = server.journal.end().since(self.reader.position());
        self.alive.elapsed() < PARKED
            && self.reader.is_current(&server.journal)
            && !self.lag.is_too_long(&server.config(), behind, now())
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
struct Progress {
    offset: Offset,
    requests: Requests,
    /// The beat that is to be sent once the journal has been sent up to it.
    beat: Option<Arc<Beat>>,
    last_beat: Arc<Beat>,
    pinged: Instant,
}

impl Link {
    /// Sends until the connection ends, and returns the session.
    pub fn run(self, stream: &Stream, mut session: Session, start: Vec<u8>) -> Session {
        if let Err(error) = self.send(&mut Wire::new(stream, &[]), &mut session, start) {
            self.peer.note_failure(format!("{}: {error}", self.address));
        }
        session.sender.stop(&mut self.server.links().ledger.lock());
        self.peer.state.lock().links.remove(&self.receiver);
        session
    }

    fn send(
        &self,
        wire: &mut Wire<'_>,
        session: &mut Session,
        mut out: Vec<u8>,
    ) -> Result<(), LinkError> {
        let (server, mut data) = (&*self.server, Primary::new(&*self.server));
        let mut progress = Progress {
            offset: session.reader.position(),
            requests: Requests::default(),
            beat: None,
            last_beat: Arc::default(),
            pinged: Instant::now(),
        };
        let mut shown = None;
        while !self.stop.load(Ordering::Acquire) && !server.is_stopping() {
            let has_read = self.read_journal(session, &mut progress, &mut out)?;
            let is_busy = session.sender.poll(&mut data, &mut out)?;
            if is_busy {
                // Keys that have left or were flushed meanwhile must not be reported as absent.
                primary::refresh(server);
                if server.links().ledger.lock().generation() != session.generation {
                    return Err(changed());
                }
                data.check()?;
            }
            wire.send(&mut out)?;
            while let Some(frame) = wire.receive()? {
                session.sender.handle(&frame, &mut data)?;
                session.reader.advance(Offset(session.sender.acknowledged()).min(progress.offset));
                session.alive = Instant::now();
            }
            let left = session.sender.slots_to_compare();
            wire.check_silence(if left == 0 { SILENCE[0] } else { SILENCE[1] })?;
            if !session.can_resume(server) {
                return Err(LinkError::new(
                    "the link lags by more than 'client-output-buffer-limit replica'",
                ));
            }
            if session.sender.is_accepted() && shown.replace(left) != Some(left) {
                self.show(session, left);
            }
            self.peer.sent_bytes.fetch_add(std::mem::take(&mut wire.traffic)[0], Ordering::Relaxed);
            let is_behind = server.journal.end().since(progress.offset) >= PORTION as u64;
            match () {
                () if is_busy || is_behind => {}
                () if left > 0 || !session.sender.is_accepted() => wire.wait(GATHER),
                () if has_read => std::thread::sleep(GATHER),
                () => server.journal.wait_beyond(progress.offset, IDLE),
            }
        }
        Ok(())
    }

    /// Hands this region's deltas and the next beat to the sender. Returns whether the journal had anything new.
    fn read_journal(
        &self,
        session: &mut Session,
        progress: &mut Progress,
        out: &mut Vec<u8>,
    ) -> Result<bool, LinkError> {
        let (journal, links) = (&self.server.journal, self.server.links());
        let latest = Arc::clone(&links.beat.lock());
        if !Arc::ptr_eq(&latest, &progress.last_beat) && latest.generation == session.generation {
            progress.beat.get_or_insert_with(|| Arc::clone(&latest));
            progress.last_beat = latest;
        }
        let parts = session.reader.read_from(journal, progress.offset, PORTION);
        let parts = parts.map_err(|_| changed())?;
        for part in &parts {
            let read = progress.requests.take(part.bytes(), |args, _| {
                if let Some((key, delta)) = Effect::own_delta(args) {
                    session.sender.change(key, delta, out);
                }
                Ok::<(), Garbled>(())
            });
            read.map_err(|_| LinkError::new("the journal cannot be read"))?;
            progress.offset = part.end();
        }
        if let Some(beat) = progress.beat.take_if(|beat| beat.offset <= progress.offset.0) {
            session.sender.beat(&beat, &mut links.ledger.lock(), out);
            progress.pinged = Instant::now();
        } else if progress.pinged.elapsed() > BEAT * 2 {
            // There are no beats while writes are paused or a script runs.
            Message::Ping(session.sender.acknowledged()).encode(out);
            progress.pinged = Instant::now();
        }
        Ok(!parts.is_empty())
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
