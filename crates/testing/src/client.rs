//! A blocking connection that fails on whatever its caller did not expect.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::str::FromStr;
use std::time::Duration;

use crate::info::Info;
use crate::reply::{Reply, decode};
use crate::request::{Request, blame};
use crate::wait::PATIENCE;
use crate::{or_fail, or_retry, passing};

/// A connection to one server.
///
/// | The reply | Send and read | Only read |
/// |---|---|---|
/// | Must not be or contain an error | [`Client::ask`] | [`Client::read`] |
/// | Must be an error | [`Client::ask_error`] | [`Client::read_error`] |
/// | May be either | [`Client::ask_any`] | [`Client::read_any`] |
///
/// All of them fail if the connection closes or stays silent. The `try_` forms report that as
/// [`ErrorKind::UnexpectedEof`] and [`ErrorKind::TimedOut`]. A push is returned like a reply, in the order of arrival.
/// For bytes that are not RESP, the client implements [`BufRead`] and [`Write`].
pub struct Client {
    stream: BufReader<Box<dyn Transport>>,
    timeout: Duration,
}

/// A blocking stream that a client can use, such as a socket or TLS over one.
pub trait Transport: Read + Write + Send {
    /// Limits the time for which one read or write may block.
    fn set_timeout(&mut self, limit: Duration) -> io::Result<()>;

    /// The stream as a TCP socket, if it is one.
    fn as_tcp(&self) -> Option<&TcpStream> {
        None
    }
}

/// Connections.
impl Client {
    /// Connects to a loopback port.
    #[track_caller]
    pub fn to(port: u16) -> Client {
        or_fail(Client::try_to(port))
    }

    /// Connects to a loopback port.
    pub fn try_to(port: u16) -> io::Result<Client> {
        Client::try_to_address(SocketAddr::from(([127, 0, 0, 1], port)), PATIENCE)
    }

    /// Connects to an address within a time limit.
    pub fn try_to_address(address: SocketAddr, limit: Duration) -> io::Result<Client> {
        let stream = TcpStream::connect_timeout(&address, limit).map_err(|error| {
            io::Error::new(error.kind(), format!("no connection to {address}: {error}"))
        })?;
        stream.set_nodelay(true)?;
        Client::over(stream)
    }

    /// Uses a stream that is already connected.
    pub fn over(mut stream: impl Transport + 'static) -> io::Result<Client> {
        stream.set_timeout(PATIENCE)?;
        Ok(Client { stream: BufReader::new(Box::new(stream)), timeout: PATIENCE })
    }

    /// Replaces [`PATIENCE`] as the longest silence that a read or a write accepts.
    pub fn set_timeout(&mut self, limit: Duration) -> io::Result<()> {
        self.timeout = limit;
        self.stream.get_mut().set_timeout(limit)
    }

    /// The socket of a connection that must be plain TCP, for example to close one direction.
    #[track_caller]
    pub fn socket(&self) -> &TcpStream {
        or_fail(self.stream.get_ref().as_tcp().ok_or("the connection is not plain TCP"))
    }
}

/// The forms for tests, which panic.
impl Client {
    /// Sends a command that must succeed, and returns its reply.
    #[track_caller]
    pub fn ask(&mut self, request: impl Request) -> Reply {
        or_retry(self.try_ask(request))
    }

    /// Sends a command that must be refused, and returns the error.
    #[track_caller]
    #[must_use = "check that it is the right error"]
    pub fn ask_error(&mut self, request: impl Request) -> String {
        or_fail(self.try_ask_error(request))
    }

    /// Sends a command, and returns its reply even if that is an error.
    #[track_caller]
    #[must_use = "the reply may be an error"]
    pub fn ask_any(&mut self, request: impl Request) -> Reply {
        or_fail(self.try_ask_any(request))
    }

    /// Sends a command after which the server must close the connection without a reply, as SHUTDOWN does.
    #[track_caller]
    pub fn ask_closing(&mut self, request: impl Request) {
        let outcome = self.exchange(&request).map_err(|error| error.kind());
        assert_eq!(outcome, Err(ErrorKind::UnexpectedEof), "the connection should close");
    }

    /// The next reply or push even if it is an error, or `None` if the server has closed the connection.
    #[track_caller]
    #[must_use = "the reply may be an error"]
    pub fn read_unless_closed(&mut self) -> Option<Reply> {
        match self.try_read_any() {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => None,
            outcome => Some(or_fail(outcome)),
        }
    }

    /// Sends commands that must succeed in one write, and returns their replies.
    #[track_caller]
    pub fn pipeline(&mut self, requests: impl IntoIterator<Item: Request>) -> Vec<Reply> {
        or_retry(self.try_pipeline(requests))
    }

    /// Sends commands in one write, and returns their replies, errors included.
    #[track_caller]
    #[must_use = "the replies may be errors"]
    pub fn pipeline_any(&mut self, requests: impl IntoIterator<Item: Request>) -> Vec<Reply> {
        or_fail(self.try_pipeline_any(requests))
    }

    /// Sends a command without waiting for its reply.
    #[track_caller]
    pub fn send(&mut self, request: impl Request) {
        or_fail(self.try_send(request));
    }

    /// Sends commands in one write without waiting, and returns their number.
    #[track_caller]
    pub fn send_all(&mut self, requests: impl IntoIterator<Item: Request>) -> usize {
        or_fail(self.try_send_all(requests))
    }

    /// Sends bytes as they are.
    #[track_caller]
    pub fn send_bytes(&mut self, bytes: impl AsRef<[u8]>) {
        or_fail(self.try_send_bytes(bytes.as_ref()));
    }

    /// The next reply or push, which must not be or contain an error.
    #[track_caller]
    pub fn read(&mut self) -> Reply {
        or_fail(self.try_read())
    }

    /// The next reply, which must be an error.
    #[track_caller]
    #[must_use = "check that it is the right error"]
    pub fn read_error(&mut self) -> String {
        or_fail(self.try_read_any().and_then(refused))
    }

    /// The next reply or push, even if it is an error.
    #[track_caller]
    #[must_use = "the reply may be an error"]
    pub fn read_any(&mut self) -> Reply {
        or_fail(self.try_read_any())
    }

    /// Whether the server closes the connection, within the timeout, before it sends anything more.
    #[must_use]
    pub fn is_closed(&mut self) -> bool {
        self.is_closed_within(self.timeout)
    }

    /// The same with another time limit.
    #[must_use]
    pub fn is_closed_within(&mut self, limit: Duration) -> bool {
        self.has_input_within(limit).is_err_and(|error| error.kind() == ErrorKind::UnexpectedEof)
    }

    /// Whether the connection stays open and nothing arrives for so long.
    #[must_use]
    pub fn is_silent_for(&mut self, time: Duration) -> bool {
        matches!(self.has_input_within(time), Ok(false))
    }

    /// The fields of these sections of INFO. An empty string asks for the default sections.
    #[track_caller]
    pub fn info(&mut self, sections: &str) -> Info {
        or_fail(self.try_info(sections))
    }

    /// A field of INFO, which must exist.
    #[track_caller]
    pub fn field(&mut self, name: &str) -> String {
        or_fail(self.try_field(name))
    }

    /// A field of INFO, which must be a whole number.
    #[track_caller]
    pub fn figure(&mut self, name: &str) -> u64 {
        or_fail(self.try_field(name))
    }
}

/// The forms for checks, which return errors.
impl Client {
    /// Sends a command that must succeed, and returns its reply.
    pub fn try_ask(&mut self, request: impl Request) -> io::Result<Reply> {
        accepted(self.exchange(&request)?).map_err(|error| blame(&request, error))
    }

    /// Sends a command that must be refused, and returns the error.
    pub fn try_ask_error(&mut self, request: impl Request) -> io::Result<String> {
        refused(self.exchange(&request)?).map_err(|error| blame(&request, error))
    }

    /// Sends a command, and returns its reply even if that is an error.
    pub fn try_ask_any(&mut self, request: impl Request) -> io::Result<Reply> {
        self.exchange(&request)
    }

    /// Sends commands that must succeed in one write. It reads all replies even if one is an error.
    pub fn try_pipeline(
        &mut self,
        requests: impl IntoIterator<Item: Request>,
    ) -> io::Result<Vec<Reply>> {
        let requests: Vec<_> = requests.into_iter().collect();
        let replies = self.try_pipeline_any(&requests)?.into_iter().zip(&requests);
        replies
            .map(|(reply, request)| accepted(reply).map_err(|error| blame(request, error)))
            .collect()
    }

    /// Sends commands in one write, and returns their replies, errors included.
    pub fn try_pipeline_any(
        &mut self,
        requests: impl IntoIterator<Item: Request>,
    ) -> io::Result<Vec<Reply>> {
        (0..self.try_send_all(requests)?).map(|_| self.try_read_any()).collect()
    }

    /// Sends a command without waiting for its reply.
    pub fn try_send(&mut self, request: impl Request) -> io::Result<()> {
        self.try_send_all([request]).map(drop)
    }

    /// Sends commands in one write without waiting, and returns their number.
    pub fn try_send_all(
        &mut self,
        requests: impl IntoIterator<Item: Request>,
    ) -> io::Result<usize> {
        let (mut bytes, mut count) = (Vec::new(), 0);
        for request in requests {
            request.encode_into(&mut bytes)?;
            count += 1;
        }
        self.try_send_bytes(&bytes).map(|()| count)
    }

    /// Sends bytes as they are.
    pub fn try_send_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes).and_then(|()| self.flush()).map_err(explain)
    }

    /// The next reply or push, which must not be or contain an error.
    pub fn try_read(&mut self) -> io::Result<Reply> {
        self.try_read_any().and_then(accepted)
    }

    /// The next reply or push, even if it is an error. After a failure the connection may be in the middle of a
    /// reply, so poll with [`Client::has_input_within`] instead of a short timeout.
    pub fn try_read_any(&mut self) -> io::Result<Reply> {
        self.try_read_frame(&mut Vec::new())
    }

    /// The same, and appends the exact bytes of the reply to `frame`.
    pub fn try_read_frame(&mut self, frame: &mut Vec<u8>) -> io::Result<Reply> {
        decode(&mut self.stream, frame).map_err(explain)
    }

    /// The next line of a text protocol, without its end.
    pub fn try_read_line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        self.read_until(b'\n', &mut line).map_err(explain)?;
        let line = line.strip_suffix(b"\n").ok_or_else(closed)?;
        Ok(String::from_utf8_lossy(line.strip_suffix(b"\r").unwrap_or(line)).into_owned())
    }

    /// Waits for input without consuming it. Fails if the connection closes.
    pub fn has_input_within(&mut self, limit: Duration) -> io::Result<bool> {
        if !self.stream.buffer().is_empty() {
            return Ok(true);
        }
        self.stream.get_mut().set_timeout(limit)?;
        let arrived = loop {
            match self.fill_buf().map_err(explain) {
                Ok([]) => return Err(closed()),
                Ok(_) => break true,
                Err(error) if error.kind() == ErrorKind::TimedOut => break false,
                // A read with a timeout is not restarted after a signal, such as that of a child that exits.
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        };
        self.set_timeout(self.timeout).map(|()| arrived)
    }

    /// The fields of these sections of INFO. An empty string asks for the default sections.
    pub fn try_info(&mut self, sections: &str) -> io::Result<Info> {
        self.try_ask(format!("INFO {sections}")).map(Info::from)
    }

    /// A field of any section of INFO, as a number or a string.
    pub fn try_field<T: FromStr>(&mut self, name: &str) -> io::Result<T> {
        // The default sections are much cheaper for the server, which matters to tests that poll.
        self.try_info("")?.parse(name).or_else(|_| self.try_info("everything")?.parse(name))
    }

    fn exchange(&mut self, request: &dyn Request) -> io::Result<Reply> {
        self.try_send(request)
            .and_then(|()| self.try_read_any())
            .map_err(|error| blame(request, error))
    }
}

impl Read for Client {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer)
    }
}

impl BufRead for Client {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.stream.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        self.stream.consume(count);
    }
}

impl Write for Client {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.get_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.get_mut().flush()
    }
}

impl Transport for TcpStream {
    fn set_timeout(&mut self, limit: Duration) -> io::Result<()> {
        self.set_read_timeout(Some(limit))?;
        self.set_write_timeout(Some(limit))
    }

    fn as_tcp(&self) -> Option<&TcpStream> {
        Some(self)
    }
}

impl Transport for UnixStream {
    fn set_timeout(&mut self, limit: Duration) -> io::Result<()> {
        self.set_read_timeout(Some(limit))?;
        self.set_write_timeout(Some(limit))
    }
}

pub(crate) fn accepted(reply: Reply) -> io::Result<Reply> {
    match reply.first_error() {
        Some(error) => {
            Err(io::Error::new(passing::kind_of(error), format!("unexpected error reply: {error}")))
        }
        None => Ok(reply),
    }
}

fn refused(reply: Reply) -> io::Result<String> {
    match reply {
        Reply::Error(error) => Ok(error),
        other => Err(io::Error::other(format!("expected an error, but the reply is {other:?}"))),
    }
}

/// Gives one kind of error to all the ways in which a connection ends, and one to timeouts.
fn explain(error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => closed(),
        ErrorKind::WouldBlock | ErrorKind::TimedOut => {
            io::Error::new(ErrorKind::TimedOut, "no reply in time")
        }
        _ => error,
    }
}

fn closed() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the server closed the connection")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_replies(replies: &str) -> (Client, UnixStream) {
        let (near, mut far) = UnixStream::pair().unwrap();
        far.write_all(replies.as_bytes()).unwrap();
        (Client::over(near).unwrap(), far)
    }

    #[test]
    fn an_error_reply_fails_unless_it_is_expected() {
        let (mut client, _far) =
            with_replies("-OOM a\r\n*1\r\n-ERR b\r\n+OK\r\n-ERR c\r\n+OK\r\n-ERR d\r\n");
        let error = client.try_ask("SET k v").unwrap_err();
        assert_eq!(error.to_string(), "SET k v: unexpected error reply: OOM a");
        let error = client.try_pipeline(["EXEC", "PING"]).unwrap_err();
        assert_eq!(error.to_string(), "EXEC: unexpected error reply: ERR b");
        assert_eq!(client.ask_error("GET"), "ERR c");
        assert!(client.try_ask_error("PING").is_err());
        assert!(client.ask_any("GET").is_error("ERR d"));
    }

    #[test]
    fn only_a_poll_outlasts_an_error_and_only_a_passing_one() {
        use std::panic::{AssertUnwindSafe, catch_unwind};
        let (mut client, _far) =
            with_replies("-LOADING a\r\n:0\r\n-CLUSTERDOWN b\r\n:1\r\n-ERR c\r\n-LOADING d\r\n");
        let mut poll = || crate::until("a key arrives", || client.ask("DBSIZE") == 1);
        poll();
        let inside = catch_unwind(AssertUnwindSafe(poll)).unwrap_err();
        assert!(inside.downcast::<String>().unwrap().ends_with("ERR c"));
        let outside = catch_unwind(AssertUnwindSafe(|| client.ask("DBSIZE"))).unwrap_err();
        assert!(outside.downcast::<String>().unwrap().ends_with("LOADING d"));
    }

    #[test]
    fn input_silence_and_a_closed_connection_are_told_apart() {
        let (mut client, far) = with_replies("+closed\r\n");
        let moment = Duration::from_millis(1);
        assert!(!client.is_closed() && !client.is_silent_for(moment));
        assert_eq!(client.read(), "closed");
        assert!(client.is_silent_for(moment) && !client.is_closed_within(moment));
        drop(far);
        assert!(client.is_closed() && !client.is_silent_for(moment));
        assert_eq!(client.try_ask_any("PING").unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }
}
