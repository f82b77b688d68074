//! All that the HTTP port needs from the server.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use larder_admin::Value;
use larder_cluster::NodeId;
use larder_diagnostics::timeline::{Sight, Silence, Timeline, Topology};
use larder_net::TlsConfig;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::metrics::Sample;

/// The server. These methods run on the thread that answers probes, so none of them may wait for a worker.
pub trait Host: Send + Sync + 'static {
    /// The value of the option `bind`. The sockets are opened again when it changes.
    fn bind(&self) -> Vec<String>;

    /// Opens the listening sockets.
    ///
    /// # Errors
    /// The address that could not be opened, and why.
    fn listen(&self) -> Result<Vec<TcpListener>, String>;

    /// The rules for connections and requests that are in force now.
    fn policy(&self) -> Policy;

    /// Whether the configuration gives the node this host name or IP address, which is in lower case.
    fn is_named(&self, name: &str) -> bool;

    /// The user who makes a request; `None` if the login fails.
    fn log_in(&self, login: &Login<'_>) -> Option<Box<dyn Viewer>>;

    /// False while the node does not know its users yet.
    fn checks_logins(&self) -> bool;

    /// Lets `update` change the node's timeline.
    fn update_timeline(&self, update: &mut dyn FnMut(&mut Timeline));

    /// Whether clients should be sent to this node.
    ///
    /// # Errors
    /// The reason, for anybody to read.
    fn readiness(&self, duty: Duty<'_>) -> Result<(), &'static str>;

    /// Whether the process should keep running.
    ///
    /// # Errors
    /// Why a restart would help.
    fn liveness(&self) -> Result<(), &'static str>;

    /// The node ID, or the run ID of a server that is not in a cluster.
    fn id(&self) -> Option<NodeId>;

    /// The current assignment of slots to nodes.
    fn topology(&self) -> Topology;

    /// The nodes that do not answer this one.
    fn silence(&self) -> Silence;

    /// The client port that people know this node by.
    fn client_port(&self) -> u16;

    /// The client port at which other nodes reach this one, with the certificates for that if they use TLS.
    fn peer_port(&self) -> Option<(u16, Option<TlsConfig>)>;

    /// Whether a primary sends this command to its replicas. A subcommand is named like `xgroup|create`.
    fn is_replicated(&self, command: &str) -> bool;

    /// The number of databases.
    fn databases(&self) -> usize;

    /// The function that each thread of this port calls first, so that no key is evicted for its memory.
    fn thread_start(&self) -> fn();

    /// States the most memory that those threads hold from now on.
    fn bound_memory(&self, bytes: usize);

    /// Writes a warning to the log.
    fn warn(&self, text: &str);
}

/// The server as one user may see it. These methods may wait briefly for workers.
pub trait Viewer: Send + Sync {
    /// How the request proved who its user is.
    fn proof(&self) -> Proof;

    /// The user's name.
    fn name(&self) -> &[u8];

    /// The names that the user may list.
    fn sight(&self) -> Sight;

    /// Whether the user may run a command, given with its subcommand.
    fn may_run(&self, command: &[&str]) -> bool;

    /// The current value of every metric that the user may read.
    fn samples(&self) -> Vec<Sample>;

    /// The reply of this node to a command that only reads; `None` if the user may not run it, or it fails.
    fn read(&self, command: &[&str]) -> Option<Value>;

    /// Whether the user may see the name of a key, or this mask of a name.
    fn may_see_key(&self, db: u8, name: &[u8]) -> bool;

    /// Whether the samples that the user gets stand for all keys.
    fn may_count_all_keys(&self) -> bool;

    /// Whether the user may read a key, whose name is known in full.
    fn may_read_key(&self, db: u8, name: &[u8]) -> bool;

    /// For each word of an entry of the slow log, whether the user may see it.
    fn visible_words(&self, words: &[&[u8]]) -> Vec<bool>;
}

/// How a request proved who its user is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The user needs no password.
    Nothing,
    /// By a password.
    Password,
    /// By a client certificate.
    Certificate,
}

/// The rules that the HTTP port shares with the client ports.
pub struct Policy {
    /// The certificates for HTTPS, if the server offers TLS to clients.
    pub tls: Option<Arc<ServerConfig>>,
    /// Whether clients may connect without TLS.
    pub allows_plain: bool,
    /// Whether the default user needs a password.
    pub needs_password: bool,
    /// The option `protected-mode`.
    pub protected_mode: bool,
    /// Whether protected mode lets private addresses in.
    pub admits_private: bool,
}

/// What a request offers as proof of its user.
pub struct Login<'r> {
    /// The contents of the Authorization header.
    pub credentials: Option<&'r Credentials>,
    /// The client's certificate, which the handshake has verified.
    pub certificate: Option<&'r CertificateDer<'static>>,
    /// The client's address.
    pub peer: SocketAddr,
}

/// A user name and a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The name; `default` if the request left it empty.
    pub user: Vec<u8>,
    /// The password.
    pub password: Vec<u8>,
}

/// What a readiness probe asks about.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Duty<'q> {
    /// `/readyz`: the node serves, and has a current copy of its shard.
    Data,
    /// `/readyz?forwarding`: the node can forward requests, or hold them until a failover ends.
    Forwarding,
    /// `/readyz?member`: both, for an orchestrator whose one probe routes clients and paces restarts.
    Member,
    /// `/readyz?primary`: the node can forward requests, and is a primary. In a cluster, it also has slots.
    Primary,
    /// `/readyz?zone=NAME`: the node can forward requests, and is in this availability zone.
    Zone(&'q str),
}
