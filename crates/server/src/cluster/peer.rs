//! A connection to another server's client port, for MIGRATE: requests go out, replies come back, each within a time. It knows no
//! keys of its own.

use std::io;
use std::time::{Duration, Instant};

use larder_cluster::routing::RoutingNode;
use larder_net::{ReadOutcome, Stream, TlsConfig, Until, WriteOutcome};
use larder_protocol::encode::encode_command;
use larder_protocol::response::{self, Value};

use crate::node::Node;
use crate::system::log::warning;

/// User and password.
pub type Auth = Option<(Option<Vec<u8>>, Vec<u8>)>;

/// Why keys did not move, in Redis's words.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// There is no connection to be had.
    #[error("IOERR error or timeout connecting to the client")]
    Connect,
    /// It broke, or took too long.
    #[error("IOERR error or timeout {0} to target instance")]
    Exchange(&'static str),
    /// The target refused.
    #[error("ERR Target instance replied with error: {0}")]
    Refused(String),
}

/// See the head of this file.
pub struct Peer {
    stream: Stream,
    host: String,
    port: u16,
    auth: Auth,
    /// The database that is selected there.
    selected: Option<String>,
    timeout: Duration,
    input: Vec<u8>,
}

impl Peer {
    /// Connects, with TLS if certificates for it are given.
    ///
    /// # Errors
    /// `Connect`.
    pub fn connect(
        host: &str,
        port: u16,
        auth: Auth,
        tls: Option<&TlsConfig>,
        timeout: Duration,
    ) -> Result<Peer, PeerError> {
        let stream = Stream::connect(host, port, None, timeout).map_err(|error| {
            // Redis notices a refusal when it writes.
            match error.kind() {
                io::ErrorKind::ConnectionRefused => PeerError::Exchange("writing"),
                _ => PeerError::Connect,
            }
        })?;
        let stream = match tls {
            Some(tls) => stream.connect_tls(tls, timeout).map_err(|error| {
                warning(&format!("No encrypted connection to {host}:{port}: {error}"));
                PeerError::Connect
            })?,
            None => stream,
        };
        let (host, input) = (host.to_owned(), Vec::new());
        Ok(Peer { stream, host, port, auth, selected: None, timeout, input })
    }

    /// Connects to another node of the cluster as a replica would: with `masteruser`, `masterauth` and `tls-replication`.
    ///
    /// # Errors
    /// As [`Peer::connect`].
    pub fn to_member(
        server: &Node,
        node: &RoutingNode,
        timeout: Duration,
    ) -> Result<Peer, PeerError> {
        let config = server.config();
        let password = config.primaryauth.reveal();
        let auth = (!password.is_empty()).then(|| {
            (config.primaryuser.clone().map(String::into_bytes), password.as_bytes().to_vec())
        });
        let tls = server.certificates.current().filter(|_| config.tls_replication);
        let port = node.ports.choose(config.tls_replication);
        Peer::connect(&node.host, port, auth, tls.as_ref(), timeout)
    }

    /// Whether it goes there, with this password.
    pub fn is_for(&self, host: &str, port: u16, auth: &Auth) -> bool {
        self.host == host && self.port == port && self.auth == *auth
    }

    /// Whether an idle connection is still open: the other side may have timed it out, or been restarted.
    pub fn is_open(&self) -> bool {
        matches!(self.stream.read(&mut [0]), ReadOutcome::WouldBlock)
    }

    /// Sends requests of one reply each (ASKING before one does not count); which of them succeeded, and the first refusal.
    ///
    /// # Errors
    /// The connection broke: what became of the requests is unknown.
    pub fn restore(
        &mut self,
        db: &str,
        requests: Vec<Option<Vec<u8>>>,
    ) -> Result<(Vec<bool>, Option<String>), PeerError> {
        let mut out = Vec::new();
        let mut before = 0;
        // Each time: the password may have changed since this connection was used.
        if let Some((user, password)) = &self.auth {
            let words = [Some(&b"AUTH"[..]), user.as_deref(), Some(password)];
            encode_command(&mut out, &words.into_iter().flatten().collect::<Vec<_>>());
            before += 1;
        }
        if self.selected.as_deref() != Some(db) {
            encode_command(&mut out, &[&b"SELECT"[..], db.as_bytes()]);
            before += 1;
        }
        for request in requests.iter().flatten() {
            out.extend_from_slice(request);
        }
        self.send(&out)?;
        let mut refusal = None;
        for _ in 0..before {
            if let Some(text) = self.refusal()? {
                return Err(PeerError::Refused(text));
            }
        }
        self.selected = Some(db.to_owned());
        let mut succeeded = Vec::with_capacity(requests.len());
        for request in &requests {
            let Some(request) = request else {
                succeeded.push(false);
                continue;
            };
            if request.starts_with(b"*1\r\n$6\r\nASKING\r\n") {
                self.refusal()?;
            }
            let refused = self.refusal()?;
            succeeded.push(refused.is_none());
            refusal = refusal.or(refused);
        }
        Ok((succeeded, refusal))
    }

    /// Waits until the server's connected replicas have what was written on this connection; false if one does not in time. A server
    /// that refuses ROLE or WAIT cannot be asked, and counts as one without replicas.
    ///
    /// # Errors
    /// The connection broke.
    pub fn replicas_confirm(&mut self) -> Result<bool, PeerError> {
        let Value::Array(role) = self.ask(&["ROLE"], self.timeout)? else { return Ok(true) };
        // Only a primary has a list in this place.
        let count = match role.get(2) {
            Some(Value::Array(replicas)) if !replicas.is_empty() => replicas.len(),
            _ => return Ok(true),
        };
        let words = ["WAIT", &count.to_string(), &self.timeout.as_millis().to_string()];
        Ok(match self.ask(&words, self.timeout.saturating_mul(2))? {
            Value::Integer(confirmed) => usize::try_from(confirmed).is_ok_and(|n| n >= count),
            _ => true,
        })
    }

    /// Sends one request, and waits for its reply.
    ///
    /// # Errors
    /// The connection broke.
    pub fn ask(&mut self, words: &[&str], timeout: Duration) -> Result<Value, PeerError> {
        let mut request = Vec::new();
        encode_command(&mut request, words);
        self.send(&request)?;
        self.reply(timeout)
    }

    /// The connection as it is, for whoever speaks otherwise on it from now on.
    pub fn into_stream(self) -> Stream {
        self.stream
    }

    fn send(&self, bytes: &[u8]) -> Result<(), PeerError> {
        const FAILED: PeerError = PeerError::Exchange("writing");
        let (mut rest, begun) = (bytes, Instant::now());
        while !rest.is_empty() {
            match self.stream.write(rest) {
                WriteOutcome::Bytes(0) if begun.elapsed() > self.timeout => return Err(FAILED),
                WriteOutcome::Bytes(0) => self.stream.wait(Until::Writable, self.timeout),
                WriteOutcome::Bytes(count) => rest = rest.get(count..).unwrap_or(&[]),
                WriteOutcome::Failed(_) => return Err(FAILED),
            }
        }
        Ok(())
    }

    /// The next reply, if it is an error.
    fn refusal(&mut self) -> Result<Option<String>, PeerError> {
        Ok(match self.reply(self.timeout)? {
            Value::Error(text) => Some(String::from_utf8_lossy(&text).into_owned()),
            _ => None,
        })
    }

    fn reply(&mut self, timeout: Duration) -> Result<Value, PeerError> {
        const FAILED: PeerError = PeerError::Exchange("reading");
        let begun = Instant::now();
        let mut buffer = [0; 4096];
        loop {
            match response::parse(&self.input) {
                Ok(Some((value, used))) => {
                    self.input.drain(..used);
                    return Ok(value);
                }
                Ok(None) => {}
                Err(_) => return Err(FAILED),
            }
            if begun.elapsed() > timeout {
                return Err(FAILED);
            }
            match self.stream.read(&mut buffer) {
                ReadOutcome::Bytes(count) => {
                    self.input.extend_from_slice(buffer.get(..count).unwrap_or(&[]));
                }
                ReadOutcome::WouldBlock => self.stream.wait(Until::Readable, timeout),
                ReadOutcome::Closed | ReadOutcome::Failed(_) => return Err(FAILED),
            }
        }
    }
}
