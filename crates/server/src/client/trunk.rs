//! A trunk from another node or from a proxy, and its streams, as the connections of this node's clients use them.
//!
//! The trunk stays a client that runs no command, so CLIENT KILL and changes of its user apply to it. Each stream
//! is a further client on the same worker, which reads and writes memory instead of a socket. The state is behind a lock because
//! the thread of a slow script holds one of these clients while another thread serves the rest.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_base::bytes::Exactly;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_forward::trunk::lanes::Signal;
use larder_forward::trunk::pings::Pings;
use larder_forward::trunk::scripts::{Digest, Sources};
use larder_forward::trunk::served::{Readiness, Streams};
use larder_forward::trunk::{StreamId, UNSENT_BYTES_MAX};
use larder_net::{ReadOutcome, Stream, WriteOutcome};
use parking_lot::Mutex;

/// The reads of one trunk in one turn.
const READS_MAX: usize = 16;

/// The numbers of the trunks that a worker must look at, because they have news or output.
pub type Agenda = Arc<Mutex<Vec<u64>>>;

/// What a connection has to do with a trunk.
pub enum Multiplexed {
    /// It is the trunk.
    Trunk(Arc<Trunk>),
    /// It is one of the streams.
    Stream(TrunkStream),
}

/// A connection that a proxy has made.
#[derive(Clone, Default)]
pub struct Dial {
    /// The node's [round](crate::node::Node::dial_round) at that time.
    pub round: u64,
    /// The password that it has given.
    pub password: Option<larder_acl::PasswordMark>,
    /// Its user, as last seen. After a change, a new connection must prove that the login still works.
    pub user: Option<Arc<larder_acl::User>>,
    /// Since when a newer connection is due.
    pub owed_since: Option<larder_base::time::Millis>,
}

/// The owner's end of a trunk.
pub struct Trunk {
    /// The ID of its client.
    pub number: u64,
    /// Its connection.
    pub socket: Arc<Stream>,
    /// The name of the proxy, if it comes from one.
    pub proxy: Option<Vec<u8>>,
    /// That proxy's latest connection to this node, which may have been only a test.
    pub last_dial: Mutex<Dial>,
    streams: Mutex<Streams>,
    agenda: Agenda,
    is_on_agenda: AtomicBool,
    /// A stream of this entry node has waited for a job that cannot be put back, so its silence must be known beforehand.
    is_probed: AtomicBool,
}

impl Trunk {
    /// A trunk whose connection has yet to send `handshake`.
    pub fn new(
        (number, proxy): (u64, Option<Vec<u8>>),
        socket: Arc<Stream>,
        handshake: &[u8],
        agenda: Agenda,
    ) -> Arc<Trunk> {
        let mut streams = Streams::after(handshake);
        if proxy.is_some() {
            streams.serve_proxy();
            socket.limit_unsent(UNSENT_BYTES_MAX);
        }
        let (streams, is_on_agenda) = (Mutex::new(streams), AtomicBool::new(false));
        let (is_probed, last_dial) = (AtomicBool::new(false), Mutex::default());
        let trunk =
            Trunk { number, socket, proxy, last_dial, streams, agenda, is_on_agenda, is_probed };
        trunk.put_on_agenda();
        Arc::new(trunk)
    }

    /// Has the worker look at the trunk before it sleeps.
    pub fn put_on_agenda(&self) {
        if !self.is_on_agenda.swap(true, Ordering::AcqRel) {
            self.agenda.lock().push(self.number);
        }
    }

    /// The worker has taken the trunk's number from the agenda.
    pub fn note_off_agenda(&self) {
        self.is_on_agenda.store(false, Ordering::Release);
    }

    /// Reads the socket, and hands the bytes to their streams.
    ///
    /// # Errors
    /// The trunk must be closed.
    pub fn receive(&self, buffer: &mut [u8], now: Millis) -> io::Result<()> {
        // The reactor reports again what stays in the socket, but not what TLS has decrypted already.
        let (mut reads, mut has_more) = (0, true);
        while has_more && reads < READS_MAX || self.socket.holds_input() {
            let count = match self.socket.read(buffer) {
                ReadOutcome::Bytes(count) => count,
                ReadOutcome::WouldBlock => break,
                ReadOutcome::Closed => return Err(io::ErrorKind::UnexpectedEof.into()),
                ReadOutcome::Failed(error) => return Err(error),
            };
            self.put_on_agenda();
            let bytes = buffer.exactly(..count);
            let mut streams = self.streams.lock();
            streams.note_arrival(now);
            streams.receive(bytes).map_err(io::Error::other)?;
            (reads, has_more) = (reads + 1, count == buffer.len());
        }
        Ok(())
    }

    /// See [`Streams::ping`].
    pub fn ping(&self, now: Millis) -> u64 {
        self.put_on_agenda();
        self.streams.lock().ping(now)
    }

    /// Whether the other end should have sent something by now. A proxy pings by itself.
    pub fn is_silent(&self, now: Millis) -> bool {
        self.pings(|it| it.is_overdue(now) || self.proxy.is_some() && it.is_quiet(now))
    }

    /// Lets [`Trunk::probe`] ping from now on.
    pub fn begin_probing(&self) {
        self.is_probed.store(true, Ordering::Relaxed);
    }

    /// Pings an entry node that has been quiet, if that was asked for.
    pub fn probe(&self, now: Millis) {
        if self.is_probed.load(Ordering::Relaxed)
            && self.pings(|it| it.is_quiet(now) && it.are_answered())
        {
            self.ping(now);
        }
    }

    /// The tokens of its streams' clients.
    pub fn tokens(&self) -> Vec<u64> {
        self.streams.lock().tokens()
    }

    /// See [`Streams::is_full`].
    pub fn is_full(&self) -> bool {
        self.streams.lock().is_full()
    }

    /// See [`Streams::is_upgraded`].
    pub fn is_upgraded(&self) -> bool {
        self.streams.lock().is_upgraded()
    }

    /// See [`Streams::announce`].
    pub fn announce(&self, directory: Vec<u8>) {
        self.streams.lock().announce(directory);
        self.put_on_agenda();
    }

    /// The number of its streams.
    pub fn count(&self) -> usize {
        self.streams.lock().count()
    }

    /// The same without lanes.
    pub fn client_count(&self) -> usize {
        self.streams.lock().client_count()
    }

    /// Looks at the state of its pings.
    pub fn pings<R>(&self, look: impl FnOnce(&Pings) -> R) -> R {
        look(&self.streams.lock().pings)
    }

    /// Gives the socket as much output as it takes. Returns whether some is left.
    ///
    /// # Errors
    /// The trunk must be closed.
    pub fn flush(&self) -> io::Result<bool> {
        self.send(&mut self.streams.lock())
    }

    fn send(&self, streams: &mut Streams) -> io::Result<bool> {
        if !streams.unsent().is_empty() {
            match self.socket.write(streams.unsent()) {
                WriteOutcome::Bytes(count) => streams.note_sent(count),
                WriteOutcome::Failed(error) => return Err(error),
            }
        }
        Ok(!streams.unsent().is_empty())
    }

    /// The next stream that needs a client.
    pub fn accept(self: &Arc<Self>) -> Option<TrunkStream> {
        let mut streams = self.streams.lock();
        let id = streams.accept()?;
        Some(TrunkStream { trunk: Arc::clone(self), id, is_lane: streams.is_lane(id) })
    }

    /// The next stream that has changed.
    pub fn poll(&self) -> Option<Readiness> {
        self.streams.lock().poll()
    }

    /// Whether [`Trunk::accept`] or [`Trunk::poll`] may have something.
    pub fn has_news(&self) -> bool {
        self.streams.lock().has_news()
    }

    /// Whether output waits for room in the socket.
    pub fn has_unsent(&self) -> bool {
        !self.streams.lock().unsent().is_empty()
    }

    /// See [`Streams::rotate`].
    pub fn rotate(&self) {
        if self.streams.lock().rotate() {
            self.put_on_agenda();
        }
    }

    /// Ends the connection, and cancels all streams.
    pub fn close(&self) {
        self.socket.shutdown();
        self.streams.lock().cancel_all();
        self.put_on_agenda();
    }
}

/// One stream of a trunk. Dropping it closes it.
pub struct TrunkStream {
    /// The trunk.
    pub trunk: Arc<Trunk>,
    /// The number that the entry node has given it.
    pub id: StreamId,
    /// It is a further stream of a proxy's client, whose home is counted and listed.
    pub is_lane: bool,
}

impl TrunkStream {
    /// As [`Stream::read`].
    pub fn read(&self, buffer: &mut [u8]) -> ReadOutcome {
        let count = self.trunk.streams.lock().read(self.id, buffer);
        // Reading may grant credit.
        self.trunk.put_on_agenda();
        match count {
            None => ReadOutcome::Closed,
            Some(0) => ReadOutcome::WouldBlock,
            Some(count) => ReadOutcome::Bytes(count),
        }
    }

    /// As [`Stream::write`]. The bytes leave with those of the other streams at the end of the turn, or when the trunk is full.
    pub fn write(&self, bytes: &[u8]) -> WriteOutcome {
        self.trunk.put_on_agenda();
        let mut streams = self.trunk.streams.lock();
        if streams.is_full()
            && let Err(error) = self.trunk.send(&mut streams)
        {
            return WriteOutcome::Failed(error);
        }
        match streams.write(self.id, bytes) {
            Some(count) => WriteOutcome::Bytes(count),
            None => WriteOutcome::Failed(io::ErrorKind::ConnectionReset.into()),
        }
    }

    /// Whether bytes wait to be read. No event reports them again.
    pub fn holds_input(&self) -> bool {
        self.trunk.streams.lock().has_input(self.id)
    }

    /// See [`Streams::take_opening`].
    pub fn take_opening(&self) -> (Vec<u8>, Sources) {
        self.trunk.streams.lock().take_opening(self.id)
    }

    /// See [`Streams::has_given_up`].
    pub fn has_given_up(&self) -> bool {
        self.trunk.streams.lock().has_given_up(self.id)
    }

    /// See [`Streams::take_lane_news`].
    pub fn take_lane_news(&self) -> (bool, Option<Vec<NodeId>>) {
        self.trunk.streams.lock().take_lane_news(self.id)
    }

    /// See [`Streams::is_drained`].
    pub fn is_drained(&self) -> bool {
        self.trunk.streams.lock().is_drained(self.id)
    }

    /// See [`Streams::signal`].
    pub fn signal(&self, signal: Signal, attachment: &[u8]) {
        self.trunk.streams.lock().signal(self.id, signal, attachment);
        self.trunk.put_on_agenda();
    }

    /// See [`Streams::pause`].
    pub fn pause(&self, is_paused: bool) {
        let mut streams = self.trunk.streams.lock();
        streams.pause(self.id, is_paused);
        let has_news = streams.has_news();
        drop(streams);
        if has_news {
            self.trunk.put_on_agenda();
        }
    }

    /// See [`Streams::stop`]. Its client must be closed next.
    pub fn stop(&self, ticket: Vec<u8>, scripts: &[(Digest, &[u8])], unrun: Vec<u8>) {
        self.trunk.streams.lock().stop(self.id, ticket, scripts, unrun);
    }

    /// Has the stream reported for the client with this token, once now and then after each change.
    pub fn watch(&self, token: u64) {
        self.trunk.streams.lock().watch(self.id, token);
        self.trunk.put_on_agenda();
    }
}

impl Drop for TrunkStream {
    fn drop(&mut self) {
        self.trunk.streams.lock().close(self.id);
        self.trunk.put_on_agenda();
    }
}
