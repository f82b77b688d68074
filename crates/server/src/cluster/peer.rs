//! A connection to another server's client port, for MIGRATE: requests go out, replies come back, each within a time. It knows no
//! keys of its own.

use std::io;
use std::time::Duration;

use larder_cluster::layout::Address;
use larder_cluster::routing::RoutingNode;
use larder_net::{Stream, TlsConfig};
use larder_protocol::encode::encode_command;
use larder_protocol::response::Value;
use larder_remote::Connection;

use crate::node::Node;
use crate::system::dialing;
use crate::system::log::warning;

/// The arguments of AUTH.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Auth {
    /// `None`: the default user.
    pub user: Option<Vec<u8>>,
    /// The password.
    pub password: Vec<u8>,
}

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

/// A connection on which this server sends keys or asks questions, and reports failures as MIGRATE does.
pub struct Peer {
    connection: Connection,
    auth: Option<Auth>,
    /// The database that is selected there.
    selected: Option<String>,
    timeout: Duration,
}

impl Peer {
    /// Connects, with TLS if certificates for it are given.
    ///
    /// # Errors
    /// `Connect`.
    pub fn connect(
        server: &Node,
        address: &Address,
        auth: Option<Auth>,
        tls: Option<&TlsConfig>,
        timeout: Duration,
    ) -> Result<Peer, PeerError> {
        let source = server.config().bind_source_addr.clone();
        let connection = dialing::open(address, source.as_deref(), timeout).map_err(|error| {
            // Redis notices a refusal when it writes.
            match error.kind() {
                io::ErrorKind::ConnectionRefused => PeerError::Exchange("writing"),
                _ => PeerError::Connect,
            }
        })?;
        let connection = connection.encrypt(tls).map_err(|error| {
            let Address { host, port } = address;
            warning(&format!("No encrypted connection to {host}:{port}: {error}"));
            PeerError::Connect
        })?;
        Ok(Peer { connection, auth, selected: None, timeout })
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
        let auth = (!password.is_empty()).then(|| Auth {
            user: config.primaryuser.clone().map(String::into_bytes),
            password: password.into(),
        });
        let tls = server.certificates.current().filter(|_| config.tls_replication);
        let port = node.ports.choose(config.tls_replication);
        let address = Address::new(&node.host, port);
        let peer = Peer::connect(server, &address, auth, tls.as_ref(), timeout)?;
        // A new connection is in database 0, so the replication user needs no right to SELECT.
        Ok(Peer { selected: Some("0".to_owned()), ..peer })
    }

    /// Whether it goes there, with this password.
    pub fn is_for(&self, address: &Address, auth: Option<&Auth>) -> bool {
        self.connection.address() == address && self.auth.as_ref() == auth
    }

    /// Whether an idle connection is still open: the other side may have timed it out, or been restarted.
    pub fn is_open(&mut self) -> bool {
        !self.connection.is_stale()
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
        if let Some(Auth { user, password }) = &self.auth {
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
        self.connection.into_stream()
    }

    fn send(&self, bytes: &[u8]) -> Result<(), PeerError> {
        let sent = self.connection.stream().write_all(bytes, self.timeout);
        sent.map_err(|_| PeerError::Exchange("writing"))
    }

    /// The next reply, if it is an error.
    fn refusal(&mut self) -> Result<Option<String>, PeerError> {
        Ok(match self.reply(self.timeout)? {
            Value::Error(text) => Some(String::from_utf8_lossy(&text).into_owned()),
            _ => None,
        })
    }

    fn reply(&mut self, timeout: Duration) -> Result<Value, PeerError> {
        let reply = self.connection.receive_within(timeout, usize::MAX);
        reply.ok().flatten().ok_or(PeerError::Exchange("reading"))
    }
}
