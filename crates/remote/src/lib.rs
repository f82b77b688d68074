//! A blocking connection to another server, with host names, TLS, login and timeouts. It must never know what is asked.
//!
//! The tools use [`Connection::open`] and [`Connection::call`], whose timeout bounds each silence. A server takes the steps one
//! by one, because it reports each failure in its own words, and its time limits bound a whole request or reply.

use std::io;
use std::time::{Duration, Instant};

use larder_base::address::Address;
use larder_net::{ReadOutcome, Stream, TlsConfig, Until, WriteOutcome};
use larder_protocol::encode::encode_command;
use larder_protocol::response::{self, Value};
use larder_protocol::token::Framer;

const READ_BYTES: usize = 16 * 1024;

/// How servers are reached, and as which user. It has no `Debug`, so that the password cannot reach a log.
#[derive(Default, Clone)]
pub struct Access {
    /// `None`: the default user.
    pub user: Option<String>,
    /// `None`: no AUTH is sent.
    pub password: Option<String>,
    /// `None`: connections are not encrypted.
    pub tls: Option<TlsConfig>,
}

/// A request that failed, and the server that it was for.
#[derive(Debug, thiserror::Error)]
#[error("{address}: {cause}")]
pub struct Error {
    /// The server.
    pub address: Address,
    /// What went wrong.
    pub cause: Cause,
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    /// Nothing listens on the port.
    #[error("connection refused")]
    Refused,
    /// The server was silent for longer than the timeout.
    #[error("no answer in time")]
    TimedOut,
    /// The server closed the connection without giving a reason.
    #[error("connection closed")]
    Closed,
    /// Any other failure of the network, of name resolution or of TLS.
    #[error("{0}")]
    Io(io::Error),
    /// The server replied with this error.
    #[error("{0}")]
    Reply(String),
    /// The reply does not have the form that the request calls for.
    #[error("unexpected reply: {0}")]
    Unexpected(String),
}

/// An open connection.
pub struct Connection {
    address: Address,
    stream: Stream,
    timeout: Duration,
    received: Vec<u8>,
    /// The bytes at the start of `received` that have been handed out.
    consumed: usize,
    is_broken: bool,
}

impl Error {
    /// The text of the server's error reply, if it sent one.
    #[must_use]
    pub fn reply(&self) -> Option<&str> {
        match &self.cause {
            Cause::Reply(text) => Some(text),
            _ => None,
        }
    }

    /// Whether the server replied with this error code, such as `LOADING`.
    #[must_use]
    pub fn has_code(&self, code: &str) -> bool {
        self.reply().is_some_and(|text| text.split(' ').next() == Some(code))
    }

    /// Whether the server wants a password, or another one.
    #[must_use]
    pub fn is_login(&self) -> bool {
        self.has_code("NOAUTH") || self.has_code("WRONGPASS")
    }
}

impl From<io::Error> for Cause {
    fn from(error: io::Error) -> Cause {
        use io::ErrorKind as Kind;
        match error.kind() {
            Kind::WouldBlock | Kind::TimedOut => Cause::TimedOut,
            Kind::ConnectionRefused => Cause::Refused,
            // The TLS layer explains an early end in its own text.
            Kind::UnexpectedEof if error.get_ref().is_some() => Cause::Io(error),
            Kind::UnexpectedEof | Kind::ConnectionReset | Kind::BrokenPipe => Cause::Closed,
            _ => Cause::Io(error),
        }
    }
}

impl Connection {
    /// Connects and logs in. `timeout` bounds each silence of the server, here and in later requests.
    ///
    /// # Errors
    /// The server cannot be reached, a certificate is not accepted, or the login is refused.
    pub fn open(
        address: &Address,
        access: &Access,
        timeout: Duration,
    ) -> Result<Connection, Error> {
        Connection::begin(Connection::connect(address, timeout), address, access)
    }

    /// The same over the Unix socket whose path is the host of `address`.
    ///
    /// # Errors
    /// As [`Connection::open`].
    pub fn open_unix(
        address: &Address,
        access: &Access,
        timeout: Duration,
    ) -> Result<Connection, Error> {
        let stream = Stream::connect_unix(&address.host);
        Connection::begin(stream.map(|it| Connection::over(it, address, timeout)), address, access)
    }

    /// Starts TLS and logs in on a connection that was just made.
    ///
    /// # Errors
    /// As [`Connection::open`].
    pub fn begin(
        connected: io::Result<Connection>,
        address: &Address,
        access: &Access,
    ) -> Result<Connection, Error> {
        let mut connection = connected
            .and_then(|connection| connection.encrypt(access.tls.as_ref()))
            .map_err(|error| Error { address: address.clone(), cause: error.into() })?;
        if let Some(password) = &access.password {
            connection.log_in(access.user.as_deref().unwrap_or("default"), password)?;
        }
        Ok(connection)
    }

    fn log_in(&mut self, user: &str, password: &str) -> Result<Value, Error> {
        // In this form, a server without a password accepts any.
        match self.call(&["AUTH", user, password]) {
            // Servers before Redis 6 have no users. Later ones refuse a login with WRONGPASS.
            Err(error) if error.has_code("ERR") && user == "default" => self
                .call(&["AUTH", password])
                .map_err(|second| if second.reply().is_some() { second } else { error }),
            reply => reply,
        }
    }

    /// Connects to the first of the host's addresses that accepts, without TLS or a login.
    ///
    /// # Errors
    /// The name does not resolve, or no address accepts.
    pub fn connect(address: &Address, timeout: Duration) -> io::Result<Connection> {
        let stream = Stream::connect(&address.host, address.port, None, timeout)?;
        Ok(Connection::over(stream, address, timeout))
    }

    /// Uses a socket that the caller has connected to `address`.
    #[must_use]
    pub fn over(stream: Stream, address: &Address, timeout: Duration) -> Connection {
        let (address, received) = (address.clone(), Vec::new());
        Connection { address, stream, timeout, received, consumed: 0, is_broken: false }
    }

    /// Starts TLS on a new connection, if certificates are given.
    ///
    /// # Errors
    /// The handshake fails or times out.
    pub fn encrypt(self, tls: Option<&TlsConfig>) -> io::Result<Connection> {
        let Some(tls) = tls else { return Ok(self) };
        Ok(Connection {
            stream: self.stream.connect_tls(&tls.for_host(&self.address.host), self.timeout)?,
            ..self
        })
    }

    /// The socket, for its certificate and for requests that are already encoded.
    #[must_use]
    pub fn stream(&self) -> &Stream {
        &self.stream
    }

    /// Gives up the socket to another protocol. Bytes that arrived after the last reply are dropped.
    #[must_use]
    pub fn into_stream(self) -> Stream {
        self.stream
    }

    /// The address that it was opened with.
    #[must_use]
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// The address that the host name resolved to.
    #[must_use]
    pub fn peer(&self) -> Address {
        match self.stream.peer() {
            larder_net::PeerAddr::Tcp(address) => (*address).into(),
            larder_net::PeerAddr::Unix(_) => self.address.clone(),
        }
    }

    /// Sets the longest silence that later requests accept.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Whether a request has failed on it. Late replies would then be taken for those of other requests.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        self.is_broken
    }

    /// Whether an idle connection is of no more use: it is broken, or the server has closed it.
    pub fn is_stale(&mut self) -> bool {
        self.is_broken || !matches!(self.read_available(), Ok(0))
    }

    /// Sends one command and returns its reply.
    ///
    /// # Errors
    /// The connection fails, or the reply is an error.
    pub fn call<W: AsRef<[u8]>>(&mut self, words: &[W]) -> Result<Value, Error> {
        self.send(words)?;
        let reply = self.receive().inspect_err(|_| self.is_broken = true)?;
        self.checked(reply)
    }

    /// Sends one command and returns its reply as text.
    ///
    /// # Errors
    /// The connection fails, or the reply is an error or not text.
    pub fn text<W: AsRef<[u8]>>(&mut self, words: &[W]) -> Result<String, Error> {
        let reply = self.call(words)?;
        match reply.as_bytes() {
            Some(text) => Ok(String::from_utf8_lossy(text).into_owned()),
            None => Err(self.error(Cause::Unexpected("it is not text".to_owned()))),
        }
    }

    /// Sends commands in one pipeline and returns their replies, error replies included.
    ///
    /// # Errors
    /// The connection fails.
    pub fn pipeline<W: AsRef<[u8]>>(&mut self, commands: &[Vec<W>]) -> Result<Vec<Value>, Error> {
        let mut request = Vec::new();
        for command in commands {
            encode_command(&mut request, command);
        }
        self.write(&request)?;
        let replies: Result<Vec<Value>, Error> = commands.iter().map(|_| self.receive()).collect();
        replies.inspect_err(|_| self.is_broken = true)
    }

    /// Turns an error reply of a pipeline into an error.
    ///
    /// # Errors
    /// The reply is an error.
    pub fn checked(&self, reply: Value) -> Result<Value, Error> {
        match reply {
            Value::Error(text) | Value::BulkError(text) => {
                Err(self.error(Cause::Reply(String::from_utf8_lossy(&text).into_owned())))
            }
            reply => Ok(reply),
        }
    }

    /// Sends a command without waiting for its reply.
    ///
    /// # Errors
    /// The connection fails.
    pub fn send<W: AsRef<[u8]>>(&mut self, words: &[W]) -> Result<(), Error> {
        let mut request = Vec::new();
        encode_command(&mut request, words);
        self.write(&request)
    }

    /// Waits for the next reply or message, which may be an error reply. It may be called again after a timeout.
    ///
    /// # Errors
    /// The connection fails, or nothing arrives in time.
    pub fn receive(&mut self) -> Result<Value, Error> {
        let mut framer = Framer::default();
        loop {
            let cause = match self.take_reply(&mut framer) {
                Ok(Some(value)) => return Ok(value),
                Ok(None) => match self.wait_for_input(self.timeout) {
                    Ok(()) => continue,
                    Err(error) => error.into(),
                },
                Err(error) => Cause::Unexpected(error.to_string()),
            };
            self.is_broken |= !matches!(cause, Cause::TimedOut);
            return Err(self.error(cause));
        }
    }

    /// Waits for the next reply, with limits that also stop a server that keeps sending. Returns `None` if the bytes are not
    /// RESP, or if `bytes_max` of them are not a whole reply. Without a reply, the connection must be dropped.
    ///
    /// # Errors
    /// The system's; `TimedOut` after `at_most`; `UnexpectedEof` without a text if the server has closed the connection.
    pub fn receive_within(
        &mut self,
        at_most: Duration,
        bytes_max: usize,
    ) -> io::Result<Option<Value>> {
        let (begun, mut framer) = (Instant::now(), Framer::default());
        loop {
            match self.take_reply(&mut framer) {
                Ok(None) if self.unread().len() < bytes_max => {}
                reply => return Ok(reply.ok().flatten()),
            }
            self.wait_for_input(time_left(begun, at_most)?)?;
        }
    }

    /// The framer keeps its place between calls, so that a long reply is not built again for each part that arrives.
    fn take_reply(&mut self, framer: &mut Framer) -> Result<Option<Value>, response::Error> {
        if self.unread().len() >= READ_BYTES && framer.next(self.unread())?.is_none() {
            return Ok(None);
        }
        let Some((value, length)) = response::parse(self.unread())? else { return Ok(None) };
        self.consumed += length;
        Ok(Some(value))
    }

    /// An error that names this server.
    #[must_use]
    pub fn error(&self, cause: Cause) -> Error {
        Error { address: self.address.clone(), cause }
    }

    fn unread(&self) -> &[u8] {
        self.received.get(self.consumed..).unwrap_or_default()
    }

    /// Whether there are bytes to read within `at_most`.
    ///
    /// # Errors
    /// The connection fails.
    pub fn has_input(&mut self, at_most: Duration) -> Result<bool, Error> {
        if !self.unread().is_empty() {
            return Ok(true);
        }
        match self.wait_for_input(at_most) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => Ok(false),
            Err(error) => {
                self.is_broken = true;
                Err(self.error(error.into()))
            }
        }
    }

    /// Sends commands that are already encoded, without waiting for their replies.
    ///
    /// # Errors
    /// The connection fails.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if self.is_broken {
            return Err(self.error(Cause::Closed));
        }
        let result = self.write_all(bytes);
        self.is_broken = result.is_err();
        result.map_err(|error| self.error(error.into()))
    }

    fn write_all(&mut self, mut rest: &[u8]) -> io::Result<()> {
        let mut progress = Instant::now();
        while !rest.is_empty() {
            match self.stream.write(rest) {
                // A server may stop reading a long pipeline until its replies are taken.
                WriteOutcome::Bytes(0) if self.read_available()? > 0 => progress = Instant::now(),
                WriteOutcome::Bytes(0) if progress.elapsed() > self.timeout => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                WriteOutcome::Bytes(0) => {
                    self.stream.wait(Until::Writable, Duration::from_millis(10));
                }
                WriteOutcome::Bytes(count) => {
                    rest = rest.get(count..).unwrap_or_default();
                    progress = Instant::now();
                }
                WriteOutcome::Failed(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn wait_for_input(&mut self, timeout: Duration) -> io::Result<()> {
        let begun = Instant::now();
        while self.read_available()? == 0 {
            let left = time_left(begun, timeout)?;
            self.stream.wait(Until::Readable, left.min(Duration::from_secs(60)));
        }
        Ok(())
    }

    /// Reads what has arrived, at most doubling the buffer, so that a fast sender cannot fill the memory.
    fn read_available(&mut self) -> io::Result<usize> {
        self.received.drain(..std::mem::take(&mut self.consumed));
        let (before, mut part) = (self.received.len(), [0; READ_BYTES]);
        while self.received.len() <= 2 * before {
            match self.stream.read(&mut part) {
                ReadOutcome::Bytes(count) => {
                    self.received.extend_from_slice(part.get(..count).unwrap_or_default());
                }
                ReadOutcome::WouldBlock => break,
                // The last reply comes first; the next read reports the end.
                _ if self.received.len() > before => break,
                ReadOutcome::Closed => return Err(io::ErrorKind::UnexpectedEof.into()),
                ReadOutcome::Failed(error) => return Err(error),
            }
        }
        Ok(self.received.len() - before)
    }
}

fn time_left(begun: Instant, timeout: Duration) -> io::Result<Duration> {
    Ok(timeout.checked_sub(begun.elapsed()).ok_or(io::ErrorKind::TimedOut)?)
}

/// The bytes that follow the last reply, such as the snapshot after SYNC. A closed connection is an error, not an end.
impl io::Read for Connection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = io::BufRead::fill_buf(self)?.read(buffer)?;
        self.consumed += count;
        Ok(count)
    }
}

impl io::BufRead for Connection {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.unread().is_empty() {
            // Readers may ask again after an error, and must not wait for the timeout each time.
            let timeout = if self.is_broken { Duration::ZERO } else { self.timeout };
            self.wait_for_input(timeout).inspect_err(|_| self.is_broken = true)?;
        }
        Ok(self.unread())
    }

    fn consume(&mut self, count: usize) {
        self.consumed += count;
    }
}

#[cfg(test)]
mod tests;
