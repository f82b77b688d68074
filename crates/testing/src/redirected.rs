//! A client of a cluster on loopback that follows redirections.

use std::collections::btree_map::{BTreeMap, Entry};
use std::io;
use std::time::Duration;

use crate::client::{Client, accepted};
use crate::reply::Reply;
use crate::request::{Request, blame};
use crate::{or_fail, or_retry};

/// A command that is redirected or postponed more often than this has failed.
const ATTEMPTS_MAX: usize = 100;

/// Follows MOVED and ASK, and repeats a command for about a second after TRYAGAIN and CLUSTERDOWN. It never repeats
/// a command whose connection broke, because that command may have run.
pub struct ClusterClient {
    connect: Box<dyn Fn(u16) -> io::Result<Client> + Send>,
    clients: BTreeMap<u16, Client>,
    /// Where MOVED last sent commands with this first argument, which is usually their key.
    places: BTreeMap<Vec<u8>, u16>,
    seed: u16,
    last_port: u16,
}

impl ClusterClient {
    /// Starts at the node on this port.
    pub fn to(seed: u16) -> ClusterClient {
        ClusterClient::with(seed, Client::try_to)
    }

    /// The same with a function that connects to a port, for example with TLS or a login.
    pub fn with(
        seed: u16,
        connect: impl Fn(u16) -> io::Result<Client> + Send + 'static,
    ) -> ClusterClient {
        let (clients, places) = (BTreeMap::new(), BTreeMap::new());
        ClusterClient { connect: Box::new(connect), clients, places, seed, last_port: seed }
    }

    /// The port of the node that gave the last reply.
    pub fn last_port(&self) -> u16 {
        self.last_port
    }

    /// Sends a command that must succeed, and returns its reply.
    #[track_caller]
    pub fn ask(&mut self, request: impl Request) -> Reply {
        or_retry(self.try_ask(request))
    }

    /// Sends a command, and returns its last reply even if that is an error.
    #[track_caller]
    #[must_use = "the reply may be an error"]
    pub fn ask_any(&mut self, request: impl Request) -> Reply {
        or_fail(self.try_ask_any(request))
    }

    /// Sends a command that must succeed, and returns its reply.
    pub fn try_ask(&mut self, request: impl Request) -> io::Result<Reply> {
        accepted(self.try_ask_any(&request)?).map_err(|error| blame(&request, error))
    }

    /// Sends a command, and returns its last reply even if that is an error.
    pub fn try_ask_any(&mut self, request: impl Request) -> io::Result<Reply> {
        let words = request.words()?;
        let key = words.get(1).cloned().unwrap_or_default();
        let mut reply = self.ask_at(self.place(&key), &words)?;
        for _ in 1..ATTEMPTS_MAX {
            let Some((code, rest)) = reply.as_error().and_then(|error| error.split_once(' '))
            else {
                break;
            };
            let port = match (code, rest.rsplit_once(':').and_then(|(_, port)| port.parse().ok())) {
                ("MOVED", Some(port)) => {
                    self.places.insert(key.clone(), port);
                    port
                }
                ("ASK", Some(port)) => {
                    accepted(self.ask_at(port, &"ASKING")?)?;
                    port
                }
                ("TRYAGAIN" | "CLUSTERDOWN", _) => {
                    std::thread::sleep(Duration::from_millis(10));
                    // That node may have been removed from the cluster.
                    self.places.remove(&key);
                    self.seed
                }
                _ => break,
            };
            reply = self.ask_at(port, &words)?;
        }
        Ok(reply)
    }

    fn place(&self, key: &[u8]) -> u16 {
        self.places.get(key).copied().unwrap_or(self.seed)
    }

    fn ask_at(&mut self, port: u16, request: &dyn Request) -> io::Result<Reply> {
        self.last_port = port;
        let client = match self.clients.entry(port) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(entry) => (self.connect)(port).map(|client| entry.insert(client)),
        };
        let reply = client.and_then(|client| client.try_ask_any(request));
        if reply.is_err() {
            self.clients.remove(&port);
            self.places.retain(|_, place| *place != port);
        }
        reply
    }
}
