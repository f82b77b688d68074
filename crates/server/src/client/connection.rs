//! What carries a session over a socket: the stream, the codec, the input, and how the event loop stands with them. It knows
//! no command.

use std::io;
use std::sync::Arc;

use larder_base::time::Millis;
use larder_commands::Args;
use larder_forward::queue::Queue;
use larder_forward::sequence::Sender;
use larder_net::{Interest, Reactor, ReadOutcome, Stream, Token, WriteOutcome};

use super::codec::{Codec, RespCodec};
use super::flow::{Flow, Peer};
use super::forwarding::Forwarding;
use super::input::Input;
use super::session::{Remote, Session};
use super::trunk::{Multiplexed, TrunkStream};
use crate::working_memory::charge::Charge;

/// A session with the connection that it came over. Workers own these.
pub struct Client {
    /// The socket's side.
    pub connection: Connection,
    /// The commands' side.
    pub session: Session,
}

/// One socket, with the requests that arrived and the state of the replies that wait to leave.
pub struct Connection {
    /// The socket. The streams of a trunk share it, so a worker uses the methods of the connection for I/O.
    pub stream: Arc<Stream>,
    /// Whether the connection is a trunk or a stream of one.
    pub multiplexed: Option<Multiplexed>,
    /// The protocol, and how far the first request in `input` is decoded.
    pub codec: Codec,
    /// Bytes received and not yet consumed.
    pub input: Input,
    /// The replies that other nodes have yet to give, and the output that must follow them.
    pub replies: Queue,
    /// What else forwarding remembers.
    pub forwarding: Forwarding,
    /// The states of its input and output.
    pub flow: Flow,
    /// What the reactor watches for.
    pub interest: Interest,
    /// So many requests in that batch are answered already, since a script held them up.
    pub answered: usize,
    /// The client's part of the working memory.
    pub charge: Charge,
    /// When the unsent replies came above the soft limit.
    pub above_soft: Option<Millis>,
    /// Bytes counted for this client under `maxmemory-clients`.
    pub accounted: usize,
    /// The connection is counted among those that have yet to authenticate.
    pub unauthenticated: bool,
    /// Its certificate may name a user, and is to be looked at before the first request.
    pub shows_certificate: bool,
    /// The connection leaves the worker.
    pub departs: Option<Departure>,
}

/// Why a connection leaves its worker.
pub enum Departure {
    /// Threads of its own serve it.
    Threads(TakeOver),
    /// It becomes a trunk of another node, or of the proxy with this name.
    Trunk(Option<Vec<u8>>),
}

/// Takes a connection over that leaves its worker for threads of its own: a replica, or a node that brings slots.
pub type TakeOver = Box<dyn FnOnce(Client) + Send + Sync>;

/// What a listener offers to its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// RESP. In a cluster, a request for another node's keys is redirected.
    Resp,
    /// RESP. In a cluster, such a request is forwarded.
    Forwarding,
    /// Like `Forwarding`, but only reads, from the nearest copy.
    Reader,
    /// The commands of a Sentinel.
    Sentinel,
    /// memcached's protocols. In a cluster, requests are forwarded.
    Memcached,
}

impl Service {
    /// Whether its requests are forwarded in a cluster.
    pub fn forwards(self) -> bool {
        match self {
            Service::Resp | Service::Sentinel => false,
            Service::Forwarding | Service::Reader | Service::Memcached => true,
        }
    }
}

/// A connection that may stay.
#[derive(Clone, Copy, Debug)]
pub struct Admitted {
    /// Its number.
    pub id: u64,
    /// It has yet to show the password, and is counted as one of those.
    pub unauthenticated: bool,
    /// What its listener offers.
    pub service: Service,
    /// It gets only a place in the reserve, and this error unless it is an administrator's.
    pub refusal: Option<&'static str>,
    /// Its client has hung up while the node stood still.
    pub has_given_up: bool,
}

impl Client {
    /// A new connection with a new session.
    pub fn new(stream: Stream, id: u64, authenticated: bool, now: Millis) -> Client {
        Client::over(Arc::new(stream), id, authenticated, now)
    }

    /// The same for a socket that may be shared.
    pub fn over(stream: Arc<Stream>, id: u64, authenticated: bool, now: Millis) -> Client {
        let remote = Remote { address: stream.peer().clone(), is_tls: stream.is_tls() };
        Client {
            connection: Connection::new(stream),
            session: Session::new(id, remote, authenticated, now),
        }
    }

    /// Handles a request of a stream that must not run, and returns true then. See [`larder_forward::sequence`].
    #[inline]
    pub fn intercept(&mut self, args: Args<'_>) -> bool {
        let is_handled = self.connection.is_node_stream()
            && self.session.modes.sequence.intercept(args, &mut self.session.out);
        if is_handled && let Some(sender) = Sender::named_by(args) {
            self.session.sender = Some(Box::new(sender));
            self.session.author.forget();
        }
        is_handled
    }

    /// A client whose socket leads nowhere.
    #[cfg(test)]
    pub(crate) fn unconnected(since: Millis) -> Client {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (port, patience) =
            (listener.local_addr().unwrap().port(), std::time::Duration::from_secs(60));
        Client::new(Stream::connect("127.0.0.1", port, None, patience).unwrap(), 1, true, since)
    }
}

impl Connection {
    /// A connection over this socket.
    pub fn new(stream: Arc<Stream>) -> Connection {
        Connection {
            stream,
            multiplexed: None,
            codec: Codec::Resp(RespCodec::default()),
            input: Input::default(),
            replies: Queue::default(),
            forwarding: Forwarding::default(),
            flow: Flow::default(),
            interest: Interest::Arrivals,
            answered: 0,
            charge: Charge::default(),
            above_soft: None,
            accounted: 0,
            unauthenticated: false,
            shows_certificate: false,
            departs: None,
        }
    }

    /// Whether it is a stream of a trunk.
    #[inline]
    pub fn is_stream(&self) -> bool {
        matches!(self.multiplexed, Some(Multiplexed::Stream(_)))
    }

    /// Whether it is a stream of another node, which has admitted and counted the client behind it.
    #[inline]
    pub fn is_node_stream(&self) -> bool {
        matches!(&self.multiplexed, Some(Multiplexed::Stream(it)) if it.trunk.proxy.is_none())
    }

    /// Whether it counts as a client of this node. The client behind a node's stream or a lane is counted where its session is.
    #[inline]
    pub fn is_counted(&self) -> bool {
        !matches!(&self.multiplexed, Some(Multiplexed::Stream(it)) if it.is_lane || it.trunk.proxy.is_none())
    }

    /// Its stream, if it comes through a proxy.
    #[inline]
    pub fn proxied(&self) -> Option<&TrunkStream> {
        match &self.multiplexed {
            Some(Multiplexed::Stream(stream)) if stream.trunk.proxy.is_some() => Some(stream),
            _ => None,
        }
    }

    /// Whether bytes wait to be read.
    pub fn has_unread_data(&self) -> bool {
        if self.is_stream() { self.holds_input() } else { self.stream.has_unread_data() }
    }

    /// The number of bytes that were read and have not run.
    pub fn unrun_len(&self) -> usize {
        let Codec::Resp(RespCodec { split: Some(split), .. }) = &self.codec else {
            return self.input.len();
        };
        split.bytes.len() + self.input.len()
    }

    /// Puts a RESP request before those bytes. All are parsed again.
    pub fn unread(&mut self, mut request: Vec<u8>) {
        let split = std::mem::take(self.codec.resp()).split;
        request.extend_from_slice(split.as_ref().map_or(&[][..], |split| &split.bytes));
        request.extend_from_slice(&self.input);
        (self.input, self.charge.is_stale) = (request.into(), true);
    }

    /// Whether its bytes pass through a socket of its own unchanged.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.multiplexed.is_none() && !self.stream.is_tls()
    }

    /// Reads requests. A trunk has none of its own.
    #[inline]
    pub fn read(&self, buffer: &mut [u8]) -> ReadOutcome {
        match &self.multiplexed {
            None => self.stream.read(buffer),
            Some(Multiplexed::Stream(stream)) => stream.read(buffer),
            Some(Multiplexed::Trunk(_)) => ReadOutcome::WouldBlock,
        }
    }

    /// Writes as many of `bytes` as fit.
    #[inline]
    pub fn write(&self, bytes: &[u8]) -> WriteOutcome {
        match &self.multiplexed {
            None => self.stream.write(bytes),
            Some(Multiplexed::Stream(stream)) => stream.write(bytes),
            // A push for the trunk's own session, which would pass for a frame.
            Some(Multiplexed::Trunk(_)) => WriteOutcome::Bytes(bytes.len()),
        }
    }

    /// Whether the next read has bytes that no event will report.
    #[inline]
    pub fn holds_input(&self) -> bool {
        match &self.multiplexed {
            None => self.stream.holds_input(),
            Some(Multiplexed::Stream(stream)) => stream.holds_input(),
            Some(Multiplexed::Trunk(_)) => false,
        }
    }

    /// Has events reported for [`Connection::interest`].
    ///
    /// # Errors
    /// The system's.
    pub fn register(&self, reactor: &Reactor, token: u64) -> io::Result<()> {
        self.watch(token, || reactor.register(&self.stream, Token(token), self.interest))
    }

    /// Changes the interest of a registered connection.
    ///
    /// # Errors
    /// The system's.
    pub fn set_interest(
        &mut self,
        reactor: &Reactor,
        token: u64,
        interest: Interest,
    ) -> io::Result<()> {
        self.interest = interest;
        self.watch(token, || reactor.modify(&self.stream, Token(token), interest))
    }

    fn watch(&self, token: u64, watch_socket: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        match &self.multiplexed {
            None => return watch_socket(),
            Some(Multiplexed::Stream(stream)) => stream.watch(token),
            Some(Multiplexed::Trunk(_)) => {}
        }
        Ok(())
    }

    /// Stops the events of its socket, unless that belongs to a trunk of which it is only a stream.
    pub fn deregister(&self, reactor: &Reactor) {
        if !self.is_stream() {
            reactor.deregister(&self.stream);
        }
    }

    /// Whether anything holds the next request back.
    #[inline]
    pub fn is_held(&self) -> bool {
        self.flow.parked.is_some()
    }

    /// Whether the peer has sent all that it will, and still reads.
    #[inline]
    pub fn has_ended(&self) -> bool {
        self.flow.peer() == Peer::Ended
    }

    /// Whether the peer cannot read its replies any more.
    #[inline]
    pub fn is_peer_gone(&self) -> bool {
        self.flow.peer() == Peer::Gone
    }
}
