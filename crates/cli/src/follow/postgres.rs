//! A connection to PostgreSQL: TLS, the login, simple queries, and the frames of a replication stream. `postgres-protocol` encodes and
//! decodes the messages. This file must never know what is asked.

use std::io;
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use fallible_iterator::FallibleIterator;
use larder_net::{ReadOutcome, Stream, Until};
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::backend::{DataRowBody, ErrorResponseBody, Header, Message};
use postgres_protocol::message::frontend;

use super::url::{DatabaseUrl, SslMode};

/// The longest silence of the server, unless the caller sets another.
const TIMEOUT: Duration = Duration::from_secs(20);
const READ_BYTES: usize = 128 << 10;
/// No message before the login is longer. Another program's greeting would otherwise pass for the start of a huge one.
const GREETING_BYTES_MAX: usize = 64 << 10;
const COPY_DATA: u8 = b'd';
/// The answer to START_REPLICATION, which `postgres-protocol` does not know.
const COPY_BOTH: u8 = b'W';

/// A row, with `None` for NULL.
pub type Row = Vec<Option<String>>;

/// Why a request has failed.
#[derive(Debug)]
pub enum Error {
    /// The network or the server is down, or the server makes no sense.
    Io(io::Error),
    /// The server has refused with this SQLSTATE and this message.
    Refused(String, String),
    /// This side cannot go on, for a reason that states its cure.
    Unfit(String),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Io(error)
    }
}

fn unexpected() -> Error {
    io::Error::other("it sends an unexpected message; is this PostgreSQL's port?").into()
}

/// What a replication stream has brought.
pub enum Frame {
    /// A message of the output plugin.
    Data(BytesMut),
    /// A sign of life.
    Keepalive,
}

/// An open connection.
pub struct Postgres {
    stream: Stream,
    received: BytesMut,
    scratch: Vec<u8>,
    message_bytes_max: usize,
    /// The longest silence that a request accepts.
    pub timeout: Duration,
}

impl Postgres {
    /// Connects and logs in, with these further parameters.
    pub fn connect(url: &DatabaseUrl, parameters: &[(&str, &str)]) -> Result<Postgres, Error> {
        let mut this = Postgres {
            stream: open(url)?,
            received: BytesMut::new(),
            scratch: vec![0; READ_BYTES],
            message_bytes_max: GREETING_BYTES_MAX,
            timeout: TIMEOUT,
        };
        let login =
            [("user", &*url.user), ("database", &url.database), ("client_encoding", "UTF8")];
        this.send(|out| frontend::startup_message(login.iter().chain(parameters).copied(), out))?;
        this.log_in(url)?;
        this.message_bytes_max = usize::MAX;
        this.rows()?;
        Ok(this)
    }

    fn log_in(&mut self, url: &DatabaseUrl) -> Result<(), Error> {
        const MISSING: &str = "it wants a password. Set PGPASSWORD, or give --password-file";
        let password =
            || url.password().and_then(|it| it.ok_or(MISSING.into())).map_err(Error::Unfit);
        loop {
            match self.receive()?.ok_or_else(unexpected)? {
                Message::AuthenticationOk => return Ok(()),
                Message::AuthenticationSasl(_) => self.prove(&password()?)?,
                Message::AuthenticationMd5Password(body) => {
                    let hash = md5_hash(url.user.as_bytes(), password()?.as_bytes(), body.salt());
                    self.send(|out| frontend::password_message(hash.as_bytes(), out))?;
                }
                Message::AuthenticationCleartextPassword
                    if self.stream.is_tls() || self.stream.peer().is_local() =>
                {
                    let password = password()?;
                    self.send(|out| frontend::password_message(password.as_bytes(), out))?;
                }
                _ => {
                    let cure = "it wants a kind of login that the follower does not offer on this connection. Use scram-sha-256 in pg_hba.conf, or TLS";
                    return Err(Error::Unfit(cure.into()));
                }
            }
        }
    }

    fn prove(&mut self, password: &str) -> Result<(), Error> {
        let mut scram = ScramSha256::new(password.as_bytes(), ChannelBinding::unsupported());
        self.send(|out| frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), out))?;
        let Some(Message::AuthenticationSaslContinue(body)) = self.receive()? else {
            return Err(unexpected());
        };
        scram.update(body.data())?;
        self.send(|out| frontend::sasl_response(scram.message(), out))?;
        let Some(Message::AuthenticationSaslFinal(body)) = self.receive()? else {
            return Err(unexpected());
        };
        Ok(scram.finish(body.data())?)
    }

    /// Runs statements, and returns the rows of all of them. START_REPLICATION has none, and turns the connection into a stream.
    pub fn query(&mut self, sql: &str) -> Result<Vec<Row>, Error> {
        self.begin_query(sql)?;
        self.rows()
    }

    /// Sends statements, whose result [`Postgres::rows`] reads.
    pub fn begin_query(&mut self, sql: &str) -> Result<(), Error> {
        self.send(|out| frontend::query(sql, out))
    }

    /// Reads the rows of the last statements. After an error, the connection must be dropped.
    pub fn rows(&mut self) -> Result<Vec<Row>, Error> {
        let mut rows = Vec::new();
        loop {
            match self.receive()? {
                Some(Message::DataRow(body)) => rows.push(row(&body)?),
                Some(Message::ReadyForQuery(_)) | None => return Ok(rows),
                Some(_) => {}
            }
        }
    }

    /// The next frame of a stream, if it has arrived.
    pub fn poll(&mut self) -> Result<Option<Frame>, Error> {
        /// The kind, two positions and a time.
        const DATA_HEAD: usize = 25;
        while let Some(mut frame) = self.next_frame()? {
            if frame.first() != Some(&COPY_DATA) {
                if let Some(Message::CopyDone | Message::CommandComplete(_)) = parse(frame)? {
                    return Err(io::Error::other("it has ended the stream").into());
                }
                continue;
            }
            frame.advance(5);
            return match frame.first() {
                Some(b'k') => Ok(Some(Frame::Keepalive)),
                Some(b'w') if frame.len() >= DATA_HEAD => {
                    frame.advance(DATA_HEAD);
                    Ok(Some(Frame::Data(frame)))
                }
                _ => Err(unexpected()),
            };
        }
        Ok(None)
    }

    /// Tells the server that it may drop its log up to a position, and asks for a sign of life.
    pub fn confirm(&mut self, position: u64) -> Result<(), Error> {
        // The positions that are written, flushed and applied, and a time, which only a view of the server shows.
        let numbers = [position, position, position, 0].map(u64::to_be_bytes);
        let update = [b"r", numbers.as_flattened(), &[1]].concat();
        self.send(|out| frontend::CopyData::new(&update[..]).map(|it| it.write(out)))
    }

    /// Waits until more bytes may have arrived.
    pub fn wait(&self, at_most: Duration) {
        self.stream.wait(Until::Readable, at_most);
    }

    /// Whether a whole message arrives within this time.
    pub fn answers_within(&mut self, at_most: Duration) -> Result<bool, Error> {
        let begun = Instant::now();
        while self.frame_bytes()?.is_none() {
            let Some(left) = at_most.checked_sub(begun.elapsed()) else { return Ok(false) };
            self.wait(left.min(TIMEOUT));
        }
        Ok(true)
    }

    fn send(&mut self, write: impl FnOnce(&mut BytesMut) -> io::Result<()>) -> Result<(), Error> {
        let mut out = BytesMut::new();
        write(&mut out)?;
        Ok(self.stream.write_all(&out, TIMEOUT)?)
    }

    /// Waits for the next message. `None` stands for the start of a stream.
    fn receive(&mut self) -> Result<Option<Message>, Error> {
        if !self.answers_within(self.timeout)? {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "it does not answer").into());
        }
        parse(self.next_frame()?.ok_or_else(unexpected)?)
    }

    fn next_frame(&mut self) -> Result<Option<BytesMut>, Error> {
        let Some(bytes) = self.frame_bytes()? else { return Ok(None) };
        let frame = self.received.split_to(bytes);
        if bytes > READ_BYTES {
            // The room of a large row goes with that row.
            self.received = BytesMut::from(&self.received[..]);
        }
        Ok(Some(frame))
    }

    /// Reads until a message is whole, and returns its length. `None` if the rest has not arrived.
    fn frame_bytes(&mut self) -> Result<Option<usize>, Error> {
        loop {
            let bytes =
                Header::parse(&self.received)?.map(|it| it.len().unsigned_abs() as usize + 1);
            match bytes {
                Some(bytes) if bytes > self.message_bytes_max => return Err(unexpected()),
                Some(bytes) if bytes <= self.received.len() => return Ok(Some(bytes)),
                _ => {}
            }
            match self.stream.read(&mut self.scratch) {
                ReadOutcome::Bytes(count) => {
                    self.received.extend_from_slice(self.scratch.get(..count).unwrap_or_default())
                }
                ReadOutcome::WouldBlock => return Ok(None),
                ReadOutcome::Closed => {
                    return Err(io::Error::other("it has closed the connection").into());
                }
                ReadOutcome::Failed(error) => return Err(error.into()),
            }
        }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // This only spares the server's log a line.
        let mut out = BytesMut::new();
        frontend::terminate(&mut out);
        let _ = self.stream.write(&out);
    }
}

/// Opens the socket, and encrypts it as the URL says.
fn open(url: &DatabaseUrl) -> Result<Stream, Error> {
    if url.is_unix_socket() {
        return Ok(Stream::connect_unix(&format!("{}/.s.PGSQL.{}", url.host, url.port))?);
    }
    let stream = Stream::connect(&url.host, url.port, None, TIMEOUT)?;
    stream.set_keepalive(30);
    if url.ssl_mode() == SslMode::Disable {
        return Ok(stream);
    }
    let mut request = BytesMut::new();
    let mut answer = [0];
    let begun = Instant::now();
    frontend::ssl_request(&mut request);
    stream.write_all(&request, TIMEOUT)?;
    // Only one byte is read, so that nothing unencrypted can pass for a part of the session.
    while matches!(stream.read(&mut answer), ReadOutcome::WouldBlock) && begun.elapsed() < TIMEOUT {
        stream.wait(Until::Readable, Duration::from_secs(1));
    }
    match answer {
        [b'S'] => stream.connect_tls(&url.tls().map_err(Error::Unfit)?, TIMEOUT).map_err(|error| {
            match error.to_string().contains("certificate") {
                true => Error::Unfit(format!(
                    "{error}. Name the database's CA with ?sslrootcert=FILE in the URL"
                )),
                false => error.into(),
            }
        }),
        [b'N'] if url.ssl_mode() == SslMode::Prefer => Ok(stream),
        [b'N'] => Err(Error::Unfit(
            "it offers no TLS. Turn on ssl there, or add ?sslmode=disable to the URL".into(),
        )),
        [0] => Err(io::Error::other("it does not answer; is this PostgreSQL's port?").into()),
        _ => Err(unexpected()),
    }
}

/// Decodes a whole message, and turns an error message into an error.
fn parse(mut frame: BytesMut) -> Result<Option<Message>, Error> {
    if frame.first() == Some(&COPY_BOTH) {
        return Ok(None);
    }
    match Message::parse(&mut frame)?.ok_or_else(unexpected)? {
        Message::ErrorResponse(body) => Err(refusal(&body)?),
        message => Ok(Some(message)),
    }
}

/// The details are left out, because they may quote a row.
fn refusal(body: &ErrorResponseBody) -> io::Result<Error> {
    let field = |kind: u8| {
        let found = body.fields().find(|it| Ok(it.type_() == kind))?;
        io::Result::Ok(
            String::from_utf8_lossy(found.as_ref().map_or(b"", |it| it.value_bytes())).into_owned(),
        )
    };
    Ok(Error::Refused(field(b'C')?, field(b'M')?))
}

fn row(body: &DataRowBody) -> io::Result<Row> {
    let text = |range| body.buffer().get(range).map(|it| String::from_utf8_lossy(it).into_owned());
    body.ranges().map(|range| Ok(range.and_then(text))).collect()
}
