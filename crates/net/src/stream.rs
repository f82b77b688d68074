//! One connection: a non-blocking TCP or unix stream. It moves bytes and knows nothing of what they mean.

use std::fmt;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendAncillaryBuffer, sockopt};

use crate::outcome::{ReadOutcome, WriteOutcome};
use crate::socket;
use crate::tls::{CertificateField, TlsConfig, TlsState};

/// How often a blocked write is tried again: a socket has room before it is reported as writable.
const RETRY: Duration = Duration::from_millis(100);
/// A blocking connect asks this often whether it is still wanted.
const WANTED_LOOK: Duration = Duration::from_millis(100);

/// The address of the other end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerAddr {
    /// TCP.
    Tcp(SocketAddr),
    /// A unix socket, by the path of the listener.
    Unix(String),
}

impl PeerAddr {
    /// Its address without the port; `None` for a Unix socket.
    pub fn host(&self) -> Option<IpAddr> {
        if let PeerAddr::Tcp(address) = self { Some(address.ip().to_canonical()) } else { None }
    }

    /// Whether the peer is on this machine.
    pub fn is_local(&self) -> bool {
        match self {
            PeerAddr::Tcp(addr) => match addr.ip() {
                IpAddr::V4(ip) => ip.is_loopback(),
                IpAddr::V6(ip) => {
                    ip.is_loopback() || ip.to_ipv4_mapped().is_some_and(|ip| ip.is_loopback())
                }
            },
            PeerAddr::Unix(_) => true,
        }
    }

    /// Whether the peer is on this machine, or has an address that the internet does not route.
    pub fn is_private(&self) -> bool {
        let PeerAddr::Tcp(addr) = self else { return true };
        match addr.ip().to_canonical() {
            IpAddr::V4(ip) => {
                // Container networks and VPNs also use 100.64.0.0/10.
                let is_shared = matches!(ip.octets(), [100, 64..=127, ..]);
                ip.is_loopback() || ip.is_private() || ip.is_link_local() || is_shared
            }
            IpAddr::V6(ip) => {
                ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local()
            }
        }
    }

    /// Whether it came over IPv6.
    pub fn is_ipv6(&self) -> bool {
        matches!(self, PeerAddr::Tcp(addr) if addr.ip().to_canonical().is_ipv6())
    }
}

impl fmt::Display for PeerAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerAddr::Tcp(addr) => write!(f, "{addr}"),
            PeerAddr::Unix(path) => write!(f, "{path}:0"),
        }
    }
}

/// What [`Stream::wait`] waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// There is something to read, or the peer is done.
    Readable,
    /// There is room for what is to be sent.
    Writable,
}

/// A TCP or unix connection, with or without TLS. Only the methods that take a time limit block.
pub struct Stream {
    fd: OwnedFd,
    peer: PeerAddr,
    local: String,
    /// Locked, since one thread may read a connection while another writes it.
    tls: Option<Box<Mutex<TlsState>>>,
}

impl Stream {
    pub(crate) fn new(fd: OwnedFd, peer: PeerAddr, local: String) -> Stream {
        if let PeerAddr::Tcp(_) = peer {
            // Replies are written once a turn: waiting for more would only delay them.
            let _ = sockopt::set_tcp_nodelay(&fd, true);
        }
        Stream { fd, peer, local, tls: None }
    }

    /// The same connection, on which the client has to speak TLS from its first byte on.
    ///
    /// # Errors
    /// These certificates are not for clients.
    pub fn with_tls(self, config: &TlsConfig) -> io::Result<Stream> {
        Ok(self.encrypted(TlsState::of_client(config)?))
    }

    /// The same for another server that has connected: it has to show a certificate of a trusted authority.
    ///
    /// # Errors
    /// These certificates are not for links between servers.
    pub fn accept_server(self, config: &TlsConfig) -> io::Result<Stream> {
        Ok(self.encrypted(TlsState::of_server(config)?))
    }

    /// The same for a connection that this side has begun: what is read and written from now on goes by TLS. The handshake
    /// takes place while the stream is read ([`Stream::is_handshaking`]).
    ///
    /// # Errors
    /// These certificates are not for links between servers.
    pub fn begin_tls(self, config: &TlsConfig) -> io::Result<Stream> {
        let PeerAddr::Tcp(address) = &self.peer else {
            return Err(io::Error::other("a unix socket is not encrypted"));
        };
        let state = TlsState::to_server(config, address.ip())?;
        Ok(self.encrypted(state))
    }

    /// The same, and waits in the calling thread until the two sides have agreed.
    ///
    /// # Errors
    /// The peer is not accepted, does not accept this side, or takes too long.
    pub fn connect_tls(self, config: &TlsConfig, at_most: Duration) -> io::Result<Stream> {
        self.connect_tls_while(config, at_most, &|| true)
    }

    /// The same, but it also times out as soon as it is no longer wanted.
    ///
    /// # Errors
    /// As [`Stream::connect_tls`].
    pub fn connect_tls_while(
        self,
        config: &TlsConfig,
        at_most: Duration,
        is_wanted: &dyn Fn() -> bool,
    ) -> io::Result<Stream> {
        let stream = self.begin_tls(config)?;
        let until = Instant::now() + at_most;
        while stream.is_handshaking() {
            match stream.shake() {
                ReadOutcome::Bytes(_) | ReadOutcome::WouldBlock => {}
                ReadOutcome::Closed => {
                    let text = "the connection was closed while it was to be encrypted; is it a port for TLS?";
                    return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
                }
                ReadOutcome::Failed(error) => return Err(error),
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || !is_wanted() {
                let text = "the peer does not answer in TLS";
                return Err(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            if stream.is_handshaking() {
                stream.wait(Until::Readable, left.min(WANTED_LOOK));
            }
        }
        Ok(stream)
    }

    /// Goes on with a handshake that was begun. Nothing of what comes behind it is read.
    pub fn shake(&self) -> ReadOutcome {
        self.tls.as_ref().map_or(ReadOutcome::WouldBlock, |tls| tls.lock().shake(&self.fd))
    }

    /// Ends this side of a handshake that has failed. True: the peer may still read why, and the stream is to be kept until it
    /// reads as closed.
    pub fn refuse(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.lock().refuse(&self.fd))
    }

    fn encrypted(mut self, state: TlsState) -> Stream {
        self.tls = Some(Box::new(Mutex::new(state)));
        self
    }

    /// What the certificate that the peer has shown says there; nothing if it has shown none.
    pub fn certificate_names(&self, field: CertificateField) -> Option<Vec<String>> {
        self.tls.as_ref()?.lock().names(field)
    }

    /// Whether the peer has shown a certificate that lists this host name or IP address.
    pub fn certificate_is_for(&self, host: &str) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.lock().is_issued_for(host))
    }

    /// Whether what it carries is encrypted.
    pub fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// About how many bytes the state of TLS takes while the connection is idle.
    pub fn state_bytes(&self) -> usize {
        const TLS_STATE_BYTES: usize = 10 * 1024;
        if self.is_tls() { TLS_STATE_BYTES } else { 0 }
    }

    /// Bytes that TLS keeps until the socket takes them.
    pub fn buffered_output(&self) -> usize {
        self.tls.as_ref().map_or(0, |tls| tls.lock().buffered_output())
    }

    /// Whether TLS records, such as those of a handshake, wait for room in the socket.
    pub fn holds_output(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.lock().holds_output())
    }

    /// Whether it is encrypted and the two sides have not agreed on how yet.
    pub fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.lock().is_handshaking())
    }

    /// Whether the next read has something to tell though the socket may be empty: no event will report that.
    #[inline]
    pub fn holds_input(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.lock().holds_input())
    }

    /// Connects to a TCP port, from an address of this machine if one is given. The calling thread waits, at most so
    /// long for each address of the host.
    ///
    /// # Errors
    /// The system's, for the last address that was tried.
    pub fn connect(
        host: &str,
        port: u16,
        source: Option<IpAddr>,
        at_most: Duration,
    ) -> io::Result<Stream> {
        Stream::connect_to_any((host, port).to_socket_addrs()?, source, at_most)
    }

    /// The same for the first of these addresses that accepts the connection.
    ///
    /// # Errors
    /// The system's, for the last address.
    pub fn connect_to_any(
        addresses: impl IntoIterator<Item = SocketAddr>,
        source: Option<IpAddr>,
        at_most: Duration,
    ) -> io::Result<Stream> {
        Stream::connect_while(addresses, source, at_most, &|| true)
    }

    /// The same, but an attempt also times out as soon as it is no longer wanted.
    ///
    /// # Errors
    /// The system's, for the last address.
    pub fn connect_while(
        addresses: impl IntoIterator<Item = SocketAddr>,
        source: Option<IpAddr>,
        at_most: Duration,
        is_wanted: &dyn Fn() -> bool,
    ) -> io::Result<Stream> {
        let mut failed = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
        for address in addresses {
            match connect_to(address, source, at_most, is_wanted) {
                Ok(fd) => {
                    let local = TcpStream::from(fd.try_clone()?).local_addr()?.to_string();
                    return Ok(Stream::new(fd, PeerAddr::Tcp(address), local));
                }
                Err(error) => failed = error,
            }
        }
        Err(failed)
    }

    /// Connects to a Unix socket.
    ///
    /// # Errors
    /// The system's.
    pub fn connect_unix(path: &str) -> io::Result<Stream> {
        let socket = std::os::unix::net::UnixStream::connect(path)?;
        socket.set_nonblocking(true)?;
        Ok(Stream::new(socket.into(), PeerAddr::Unix(path.to_owned()), String::new()))
    }

    /// Begins to connect to a TCP port and does not wait: the stream shows as writable once that is done, or has failed
    /// ([`Stream::take_error`]).
    ///
    /// # Errors
    /// The system's, where it refuses at once.
    pub fn begin_connect(address: SocketAddr, source: Option<IpAddr>) -> io::Result<Stream> {
        let (fd, _) = open_connection(address, source)?;
        Ok(Stream::new(fd, PeerAddr::Tcp(address), String::new()))
    }

    /// What went wrong with a connection that was begun, if anything did.
    ///
    /// # Errors
    /// The reason.
    pub fn take_error(&self) -> io::Result<()> {
        Ok(sockopt::socket_error(&self.fd)??)
    }

    /// Waits in the calling thread, for those that have one connection only. Spurious ends are possible.
    pub fn wait(&self, until: Until, at_most: Duration) {
        if until == Until::Readable && self.holds_input() {
            return;
        }
        let flags = match until {
            Until::Readable => PollFlags::IN,
            Until::Writable => PollFlags::OUT,
        };
        // Whatever ends the wait, the next read or write says how the connection is.
        let _ = poll(&mut [PollFd::new(&self.fd, flags)], Some(&timespec(at_most)));
    }

    /// Whether the peer has closed its side, even if nobody has read that far. Any thread may ask.
    pub fn has_hung_up(&self) -> bool {
        // Other systems report only a connection that is closed in both directions.
        #[cfg(not(target_os = "linux"))]
        const ENDED: PollFlags = PollFlags::HUP;
        #[cfg(target_os = "linux")]
        const ENDED: PollFlags = PollFlags::RDHUP;
        poll(&mut [PollFd::new(&self.fd, ENDED)], Some(&timespec(Duration::ZERO))) == Ok(1)
    }

    /// Whether application data waits to be read. TLS's closing alert does not count.
    pub fn has_unread_data(&self) -> bool {
        const ALERT_BYTES_MAX: u64 = 31;
        let ignored = if self.is_tls() { ALERT_BYTES_MAX } else { 0 };
        self.holds_input() || rustix::io::ioctl_fionread(&self.fd).is_ok_and(|it| it > ignored)
    }

    /// Ends the connection for both sides, while others may still hold it.
    pub fn shutdown(&self) {
        // One that is broken already has ended, too.
        let _ = rustix::net::shutdown(&self.fd, rustix::net::Shutdown::Both);
    }

    /// Tells the peer that nothing follows the bytes written so far. Unlike closing, it causes no reset when more input arrives.
    pub fn end_output(&self) {
        if let Some(tls) = &self.tls {
            tls.lock().close(&self.fd);
        }
        self.half_close();
    }

    /// The same without the closing alert of TLS. The socket of a process that has died answers any byte with a reset.
    pub fn half_close(&self) {
        // A broken connection has ended already.
        let _ = rustix::net::shutdown(&self.fd, rustix::net::Shutdown::Write);
    }

    /// Whether small packets are sent at once (the usual way) or gathered.
    pub fn set_nodelay(&self, on: bool) {
        if let PeerAddr::Tcp(_) = &self.peer {
            let _ = sockopt::set_tcp_nodelay(&self.fd, on);
        }
    }

    /// Lets the kernel queue only so many bytes beyond those in flight. A connection that carries several streams can then still
    /// choose their order. Only Linux does this.
    pub fn limit_unsent(&self, bytes: usize) {
        #[cfg(target_os = "linux")]
        if let (PeerAddr::Tcp(_), Ok(bytes)) = (&self.peer, u32::try_from(bytes)) {
            // Without it, small replies only wait longer.
            let _ = socket2::SockRef::from(&self.fd).set_tcp_notsent_lowat(bytes);
        }
        #[cfg(not(target_os = "linux"))]
        let _ = bytes;
    }

    /// Lets [`Stream::wait`] sleep on until so many bytes have arrived, or the connection ends. Any thread may lower the number, which
    /// on Linux also ends a wait that has enough. Returns whether the system has accepted it.
    pub fn wake_reader_at(&self, bytes: u16) -> bool {
        crate::low_water::set(self.fd.as_fd(), bytes)
    }

    /// The peer.
    pub fn peer(&self) -> &PeerAddr {
        &self.peer
    }

    /// Our own address, as text.
    pub fn local(&self) -> &str {
        &self.local
    }

    /// Probes a silent peer after this time (0 = never), as redis.conf's `tcp-keepalive` says.
    pub fn set_keepalive(&self, idle_s: u32) {
        if let (PeerAddr::Tcp(_), true) = (&self.peer, idle_s > 0) {
            // A peer that cannot be probed is only found out later: not worth refusing it.
            let _ = sockopt::set_socket_keepalive(&self.fd, true);
            let _ = sockopt::set_tcp_keepidle(&self.fd, Duration::from_secs(idle_s.into()));
            let gap = Duration::from_secs((idle_s / 3).max(1).into());
            let _ = sockopt::set_tcp_keepintvl(&self.fd, gap);
            let _ = sockopt::set_tcp_keepcnt(&self.fd, 3);
        }
    }

    /// Reads into a buffer.
    pub fn read(&self, buffer: &mut [u8]) -> ReadOutcome {
        if let Some(tls) = &self.tls {
            return tls.lock().read(&self.fd, buffer);
        }
        outcome_of_read(rustix::net::recv(&self.fd, buffer, RecvFlags::empty()))
    }

    /// Reads up to `most` bytes into the spare capacity of a buffer, which must have some. `None` with TLS, which needs initialised memory.
    pub fn read_appending(&self, buffer: &mut Vec<u8>, most: usize) -> Option<ReadOutcome> {
        if self.tls.is_some() {
            return None;
        }
        let count = crate::appending::receive(&self.fd, buffer, most);
        Some(outcome_of_read(count.map(|count| ((), count))))
    }

    /// Like [`Stream::write`] for the concatenation of `parts`, which is not made. `None` with TLS, which copies anyway.
    pub fn write_parts(&self, parts: &[IoSlice<'_>]) -> Option<WriteOutcome> {
        if self.tls.is_some() {
            return None;
        }
        let no_control = &mut SendAncillaryBuffer::default();
        Some(outcome_of_write(rustix::net::sendmsg(&self.fd, parts, no_control, socket::SEND)))
    }

    /// Writes as much as fits. What was not taken has to be given again, beginning with the same bytes: with TLS some of it
    /// may be encrypted already.
    pub fn write(&self, bytes: &[u8]) -> WriteOutcome {
        if let Some(tls) = &self.tls {
            return tls.lock().write(&self.fd, bytes);
        }
        outcome_of_write(rustix::net::send(&self.fd, bytes, socket::SEND))
    }

    /// Writes all of `bytes`, and waits for room in the calling thread.
    ///
    /// # Errors
    /// The system's, or `TimedOut` if the peer has not taken them within `at_most`.
    pub fn write_all(&self, mut bytes: &[u8], at_most: Duration) -> io::Result<()> {
        let begun = Instant::now();
        while !bytes.is_empty() {
            match self.write(bytes) {
                WriteOutcome::Bytes(0) => {
                    let left = at_most.checked_sub(begun.elapsed());
                    self.wait(Until::Writable, left.ok_or(io::ErrorKind::TimedOut)?.min(RETRY));
                }
                WriteOutcome::Bytes(count) => bytes = bytes.get(count..).unwrap_or_default(),
                WriteOutcome::Failed(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[inline]
pub(crate) fn outcome_of_read<B>(result: Result<(B, usize), Errno>) -> ReadOutcome {
    match result {
        Ok((_, 0)) => ReadOutcome::Closed,
        Ok((_, count)) => ReadOutcome::Bytes(count),
        Err(Errno::AGAIN | Errno::INTR) => ReadOutcome::WouldBlock,
        Err(error) => ReadOutcome::Failed(error.into()),
    }
}

#[inline]
pub(crate) fn outcome_of_write(result: Result<usize, Errno>) -> WriteOutcome {
    match result {
        Ok(count) => WriteOutcome::Bytes(count),
        Err(Errno::AGAIN | Errno::INTR) => WriteOutcome::Bytes(0),
        Err(error) => WriteOutcome::Failed(error.into()),
    }
}

/// A connected socket that does not block.
fn connect_to(
    address: SocketAddr,
    source: Option<IpAddr>,
    at_most: Duration,
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<OwnedFd> {
    let (fd, connects) = open_connection(address, source)?;
    if !connects {
        return Ok(fd);
    }
    let until = Instant::now() + at_most;
    loop {
        let left = until.saturating_duration_since(Instant::now());
        match poll(&mut [PollFd::new(&fd, PollFlags::OUT)], Some(&timespec(left.min(WANTED_LOOK))))
        {
            Ok(0) if left > WANTED_LOOK && is_wanted() => {}
            Ok(0) => return Err(io::ErrorKind::TimedOut.into()),
            Ok(_) => break,
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    sockopt::socket_error(&fd)??;
    Ok(fd)
}

/// A socket that does not block, and whether it is still connecting.
fn open_connection(address: SocketAddr, source: Option<IpAddr>) -> io::Result<(OwnedFd, bool)> {
    let family = if address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let fd = socket::open(family)?;
    if let Some(source) = source {
        // The port is the system's choice all the same.
        rustix::net::bind(&fd, &SocketAddr::new(source, 0))?;
    }
    match rustix::net::connect(&fd, &address) {
        Ok(()) => Ok((fd, false)),
        Err(Errno::INPROGRESS) => Ok((fd, true)),
        Err(error) => Err(error.into()),
    }
}

fn timespec(time: Duration) -> Timespec {
    Timespec {
        tv_sec: i64::try_from(time.as_secs()).unwrap_or(i64::MAX),
        tv_nsec: time.subsec_nanos().into(),
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        if let Some(tls) = &mut self.tls {
            tls.get_mut().close(&self.fd);
        }
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
