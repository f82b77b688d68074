//! The TLS handshakes of clients. A handshake costs as much CPU time as a hundred requests, so it runs on a thread of reduced
//! priority, and a worker gets only the finished connection. This module knows no protocol above TLS.
//!
//! Each thread has its own event loop, so a slow or silent peer delays no other handshake. A connection is admitted before it
//! comes here. `maxclients` and the reserve therefore bound the queue.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::limits::{HANDSHAKE_MS_MAX, KIB, RESERVE_LOGIN_MS_MAX};
use larder_net::{Interest, Mailbox, Reactor, ReadOutcome, Stream, Token, Wait};
use parking_lot::Mutex;

use super::Server;
use crate::client::connection::Admitted;
use crate::client::reserve::Guest;
use crate::node::worker_messages::WorkerMessage;
use crate::system::clock::{Instant, now};
use crate::system::log::warning;
use crate::system::thread_priority::{Share, give_way};
use crate::system::threads;
use crate::working_memory::charge::{Charge, Holding};

/// There is one thread for every two workers, up to this number.
const THREADS_MAX: usize = 8;
/// An estimate of the keys, certificates and messages that a handshake holds beyond the state of an idle connection.
const HANDSHAKE_BYTES: usize = 8 * KIB;
/// The time between two checks for overdue handshakes.
const CHECK_EVERY: Duration = Duration::from_millis(250);
const LOG_EVERY: Duration = Duration::from_mins(1);

/// The handshake threads. Each starts with its first connection, because CONFIG SET can turn TLS on.
pub(super) struct Handshakes {
    queues: Mutex<Vec<Option<Arc<Mailbox<Handshake>>>>>,
    /// When a failure was last logged.
    logged: Mutex<Option<Instant>>,
}

/// An admitted connection whose handshake is not complete.
struct Handshake {
    stream: Arc<Stream>,
    admitted: Admitted,
    /// The worker that serves it afterwards.
    worker: usize,
    begun: Instant,
    interest: Interest,
    /// The handshake has failed. The socket stays open until the peer has read the reason.
    is_refused: bool,
    guest: Option<Guest>,
    _charge: Charge,
}

enum Progress {
    Pending,
    Complete,
    Failed,
}

impl Handshakes {
    pub(super) fn new(workers: usize) -> Handshakes {
        let threads = (workers / 2).clamp(1, THREADS_MAX);
        Handshakes { queues: Mutex::new(vec![None; threads]), logged: Mutex::default() }
    }

    /// The queue for the client with this ID.
    fn queue(&self, server: &Server, id: u64) -> io::Result<Arc<Mailbox<Handshake>>> {
        let mut queues = self.queues.lock();
        let number = usize::try_from(id).unwrap_or(0) % queues.len();
        let Some(place) = queues.get_mut(number) else { unreachable!("the number is a remainder") };
        match place {
            Some(queue) => Ok(Arc::clone(queue)),
            None => Ok(Arc::clone(place.insert(HandshakeLoop::start(server, number)?))),
        }
    }

    /// Logs why a handshake has failed, because the client learns little of the reason.
    fn report(&self, stream: &Stream, error: &io::Error) {
        let mut logged = self.logged.lock();
        if logged.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            *logged = Some(Instant::now());
            warning(&format!(
                "A client at {} was refused by the TLS port: {error}. Further ones are not logged for a minute.",
                stream.peer()
            ));
        }
    }
}

impl Server {
    /// Sends an admitted connection to a worker, after its TLS handshake if it needs one.
    pub fn assign(&self, stream: Stream, admitted: Admitted, worker: usize) {
        if !stream.is_tls() {
            return self.node.post(worker, WorkerMessage::Accepted(stream, admitted));
        }
        match self.handshakes.queue(self, admitted.id) {
            Ok(queue) => {
                queue.push(Handshake::new(self, stream, admitted, worker));
                queue.wake();
            }
            Err(error) => {
                self.handshakes.report(&stream, &error);
                self.abandon(admitted);
            }
        }
    }
}

impl Handshake {
    fn new(server: &Server, stream: Stream, admitted: Admitted, worker: usize) -> Handshake {
        let (stream, mut charge) = (Arc::new(stream), Charge::default());
        let state = stream.state_bytes() + HANDSHAKE_BYTES;
        charge.enter(&server.node.ledger, Holding { state, ..Holding::default() });
        let reserve = &server.node.connected.reserve;
        Handshake {
            guest: admitted.refusal.map(|text| reserve.enter(admitted.id, &stream, text, now())),
            stream,
            admitted,
            worker,
            begun: Instant::now(),
            interest: Interest::Read,
            is_refused: false,
            _charge: charge,
        }
    }

    /// Processes what the peer has sent.
    fn advance(&mut self, server: &Server, reactor: &Reactor) -> Progress {
        let outcome = if self.is_refused { self.stream.read(&mut []) } else { self.stream.shake() };
        match outcome {
            ReadOutcome::Failed(error) if !self.is_refused => {
                server.handshakes.report(&self.stream, &error);
                self.is_refused = true;
                if !self.stream.refuse() {
                    return Progress::Failed;
                }
            }
            ReadOutcome::Failed(_) | ReadOutcome::Closed => return Progress::Failed,
            _ if self.is_refused || self.stream.is_handshaking() => {}
            ReadOutcome::Bytes(_) | ReadOutcome::WouldBlock => return Progress::Complete,
        }
        // A long certificate chain may not fit into the socket at once.
        let writes = !self.is_refused && self.stream.holds_output();
        let wanted = if writes { Interest::Both } else { Interest::Read };
        if std::mem::replace(&mut self.interest, wanted) != wanted
            && reactor.modify(&self.stream, Token(self.admitted.id), wanted).is_err()
        {
            return Progress::Failed;
        }
        Progress::Pending
    }

    /// Passes the connection to its worker.
    fn finish(self, server: &Server) {
        let Handshake { stream, mut admitted, worker, guest, .. } = self;
        // The worker gives it a new place in the reserve. Another reference means that the reserve is closing it.
        drop(guest);
        let Some(stream) = Arc::into_inner(stream) else { return server.abandon(admitted) };
        // CLIENT KILL cannot reach a connection here, so a password that was set meanwhile must apply to it.
        if !admitted.unauthenticated && server.protected.load(Ordering::Acquire) {
            admitted.unauthenticated = true;
            server.node.connected.unauthenticated.fetch_add(1, Ordering::Relaxed);
        }
        server.node.post(worker, WorkerMessage::Accepted(stream, admitted));
        server.node.wake_all();
    }
}

/// The event loop of one thread.
struct HandshakeLoop {
    server: Arc<Server>,
    reactor: Reactor,
    /// By client ID, so the oldest comes first.
    pending: BTreeMap<u64, Handshake>,
}

impl HandshakeLoop {
    /// Starts a thread that ends with the process, and returns its queue.
    fn start(server: &Server, number: usize) -> io::Result<Arc<Mailbox<Handshake>>> {
        let server = server.myself().ok_or(io::ErrorKind::NotConnected)?;
        let mut own = HandshakeLoop { server, reactor: Reactor::new()?, pending: BTreeMap::new() };
        let queue = Arc::new(Mailbox::new(own.reactor.waker()));
        let arrivals = Arc::clone(&queue);
        threads::spawn(&format!("handshake-{number}"), move || {
            give_way(Share::Third);
            if let Err(error) = own.run(&arrivals) {
                warning(&format!("The event loop for TLS handshakes failed: {error}"));
                own.server.node.stop();
            }
        })?;
        Ok(queue)
    }

    fn run(&mut self, arrivals: &Mailbox<Handshake>) -> io::Result<()> {
        let mut events = Vec::new();
        while !self.server.node.is_stopping() {
            let wait =
                if self.pending.is_empty() { Wait::Forever } else { Wait::AtMost(CHECK_EVERY) };
            self.reactor.poll(wait, &mut events)?;
            for event in &events {
                self.advance(event.token.0);
            }
            let mut arrived = Vec::new();
            arrivals.drain(&mut arrived);
            for handshake in arrived {
                let id = handshake.admitted.id;
                match self.reactor.register(&handshake.stream, Token(id), handshake.interest) {
                    Ok(()) => drop(self.pending.insert(id, handshake)),
                    Err(_) => self.server.abandon(handshake.admitted),
                }
            }
            self.close_overdue();
        }
        Ok(())
    }

    fn advance(&mut self, id: u64) {
        let Some(mut handshake) = self.pending.remove(&id) else { return };
        match handshake.advance(&self.server, &self.reactor) {
            Progress::Pending => drop(self.pending.insert(id, handshake)),
            Progress::Failed => self.server.abandon(handshake.admitted),
            Progress::Complete => {
                self.reactor.deregister(&handshake.stream);
                handshake.finish(&self.server);
            }
        }
    }

    /// Closes the handshakes that take too long. They get less time while they keep other clients out.
    fn close_overdue(&mut self) {
        let has_room = self.server.has_room_for_client();
        let limit = if has_room { HANDSHAKE_MS_MAX } else { RESERVE_LOGIN_MS_MAX };
        while let Some(oldest) = self.pending.first_entry()
            && oldest.get().begun.elapsed() > Duration::from_millis(limit.unsigned_abs())
        {
            self.server.abandon(oldest.remove().admitted);
        }
    }
}
