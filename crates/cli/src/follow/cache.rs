//! The follower's connection to Larder. Any node takes its requests, so it turns to another one after a failure.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use larder_admin::{Access, Address, Cause, Error};
use larder_follow::{Request, names};
use larder_marks::{Outcome, request};
use larder_protocol::Value;
use larder_remote::Connection;

use super::fault::Fault;
use crate::login;

const TIMEOUT_MIN: Duration = Duration::from_secs(1);
const TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// The list of nodes is read again after this time.
const NODES_TIME: Duration = Duration::from_secs(60);
const WAIT_KEY_MS: &str = "60000";

/// Gives the login and the certificates for each new connection.
pub type LoginSource = Box<dyn Fn() -> Result<Access, String> + Send>;

/// The state of a source in the cache.
pub struct Report {
    /// The age of the oldest mark; `None` if a slot has none.
    pub delay: Option<Duration>,
    pub resets: u64,
    pub losses: Vec<Loss>,
}

/// The entries that the tags of one name have deleted.
pub struct Loss {
    pub name: String,
    pub by_value: u64,
    pub whole: u64,
    pub sample: Vec<u8>,
}

/// A server or a cluster.
pub struct Cache {
    login: LoginSource,
    access: Access,
    db: u8,
    source: String,
    /// The given addresses, and then the cluster's other nodes.
    nodes: Vec<Address>,
    given: usize,
    nodes_read: Option<Instant>,
    /// The position in `nodes` of the one in use.
    current: usize,
    connections: HashMap<Address, Connection>,
    /// `cache-follow-bound`, as last reported.
    pub bound: Duration,
}

fn number(value: &Value) -> Option<u64> {
    match value {
        Value::Integer(number) => u64::try_from(*number).ok(),
        _ => larder_base::number::parse_u64(value.as_bytes()?),
    }
}

fn elements<const N: usize>(value: &Value) -> Option<&[Value; N]> {
    let Value::Array(all) = value else { return None };
    all.first_chunk()
}

impl Cache {
    /// A cache that is not connected yet. `nodes` is not empty.
    pub fn new(nodes: Vec<Address>, login: LoginSource, db: u8, source: &str) -> Cache {
        Cache {
            login,
            access: Access::default(),
            db,
            source: source.to_owned(),
            given: nodes.len(),
            nodes,
            nodes_read: None,
            current: 0,
            connections: HashMap::new(),
            bound: Duration::from_secs(10),
        }
    }

    /// The node in use.
    pub fn address(&self) -> Address {
        self.nodes
            .get(self.current)
            .cloned()
            .unwrap_or_else(|| unreachable!("it is a position in the list"))
    }

    /// The node's clock in milliseconds.
    pub fn time(&mut self) -> Result<u64, Fault> {
        let time = self.call(&["TIME"], |reply| {
            let [seconds, micros] = elements(reply)?;
            number(seconds)?.checked_mul(1000)?.checked_add(number(micros)? / 1000)
        })?;
        if self.nodes_read.is_none_or(|it| it.elapsed() > NODES_TIME) {
            self.read_nodes();
        }
        Ok(time)
    }

    /// Sends CACHE.MARK.
    pub fn mark(&mut self, Request { advance, tags }: &Request) -> Result<Outcome, Fault> {
        let mut words = request::words(&self.source, advance, tags.iter().map(String::as_str));
        words.insert(0, "CACHE.MARK".into());
        let [lowest, bound_ms, lacks_names, has_reset] = self.call(&words, |reply| {
            let [lowest, bound_ms, lacks_names, has_reset] =
                elements(reply)?.each_ref().map(number);
            Some([lowest?, bound_ms?, lacks_names?, has_reset?])
        })?;
        self.bound = Duration::from_millis(bound_ms);
        Ok(Outcome { lowest, lacks_names: lacks_names != 0, has_reset: has_reset != 0 })
    }

    /// Asks all shards for the state of the source.
    pub fn report(&mut self) -> Result<Report, Fault> {
        let loss = |row: &Value| {
            let [name, by_value, whole, sample] = elements(row)?;
            let (name, sample) = (
                String::from_utf8_lossy(name.as_bytes()?).into_owned(),
                sample.as_bytes()?.to_vec(),
            );
            Some(Loss { name, by_value: number(by_value)?, whole: number(whole)?, sample })
        };
        let (bound_ms, report) =
            self.call(&["CACHE.MARK", &self.source.clone(), "REPORT"], |reply| {
                let [bound_ms, delay_ms, resets, Value::Array(rows)] = elements(reply)? else {
                    return None;
                };
                let (delay, losses) = (
                    number(delay_ms).map(Duration::from_millis),
                    rows.iter().map(loss).collect::<Option<_>>()?,
                );
                Some((number(bound_ms)?, Report { delay, resets: number(resets)?, losses }))
            })?;
        self.bound = Duration::from_millis(bound_ms);
        Ok(report)
    }

    /// Ends the waits of these writers.
    pub fn wake(&mut self, writers: &[String]) -> Result<(), Fault> {
        let keys: Vec<String> =
            writers.iter().map(|id| names::wait_key(&self.source, id)).collect();
        let mut result = Ok(());
        for (owner, keys) in self.push(&self.address(), &keys)? {
            result = result.and(self.push(&owner, &keys).map(drop));
        }
        result
    }

    /// Pushes to some keys on one node, and returns those that belong to others.
    fn push(
        &mut self,
        node: &Address,
        keys: &[String],
    ) -> Result<HashMap<Address, Vec<String>>, Fault> {
        let pairs = keys
            .iter()
            .flat_map(|key| [vec!["RPUSH", key, "1"], vec!["PEXPIRE", key, WAIT_KEY_MS]]);
        self.with(node, |connection| {
            let mut moved = HashMap::<_, Vec<_>>::new();
            let replies = connection.pipeline(&pairs.collect::<Vec<_>>())?;
            for (key, pair) in keys.iter().zip(replies.chunks(2)) {
                let failure = pair.iter().find_map(|reply| connection.checked(reply.clone()).err());
                let Some(error) = failure else { continue };
                let owner = error
                    .reply()
                    .filter(|_| error.has_code("MOVED"))
                    .and_then(|it| it.rsplit(' ').next()?.parse().ok());
                moved.entry(owner.ok_or(error)?).or_default().push(key.clone());
            }
            Ok(moved)
        })
    }

    /// Learns the other nodes of a cluster. A single server names none.
    fn read_nodes(&mut self) {
        self.nodes_read = Some(Instant::now());
        let current = self.address();
        let Ok(Value::Array(ranges)) = self.with(&current, |it| it.call(&["CLUSTER", "SLOTS"]))
        else {
            return;
        };
        let address = |node: &Value| {
            let [host, port] = elements(node)?;
            let host = str::from_utf8(host.as_bytes()?).ok().filter(|it| !it.is_empty())?;
            Some(Address::new(host, u16::try_from(number(port)?).ok()?))
        };
        let members = ranges
            .iter()
            .filter_map(|range| if let Value::Array(it) = range { it.get(2..) } else { None });
        self.nodes.truncate(self.given);
        for node in members.flatten().filter_map(address) {
            if !self.nodes.contains(&node) {
                self.nodes.push(node);
            }
        }
        self.current = self.nodes.iter().position(|it| *it == current).unwrap_or(0);
        self.connections.retain(|address, _| self.nodes.contains(address));
    }

    fn call<T>(
        &mut self,
        words: &[impl AsRef<[u8]>],
        read: impl FnOnce(&Value) -> Option<T>,
    ) -> Result<T, Fault> {
        let result = self.with(&self.address(), |connection| {
            read(&connection.call(words)?)
                .ok_or_else(|| connection.error(Cause::Unexpected("it has the wrong form".into())))
        });
        result.inspect_err(|_| self.current = (self.current + 1) % self.nodes.len())
    }

    /// Works with the connection to a node, which is opened if need be, and dropped if it breaks.
    fn with<T>(
        &mut self,
        node: &Address,
        work: impl FnOnce(&mut Connection) -> Result<T, Error>,
    ) -> Result<T, Fault> {
        // The other shards must get their marks within the bound while one does not answer. A repeated deletion goes on where it was.
        let timeout = (self.bound / 4).clamp(TIMEOUT_MIN, TIMEOUT_MAX);
        let mut connection = match self.connections.remove(node) {
            Some(connection) => connection,
            None => {
                self.access = (self.login)().map_err(Fault::lasting)?;
                self.open(node, timeout).map_err(|it| self.explain(&it))?
            }
        };
        connection.set_timeout(timeout);
        let result = work(&mut connection);
        if !connection.is_broken() {
            self.connections.insert(node.clone(), connection);
        }
        result.map_err(|it| self.explain(&it))
    }

    fn open(&self, node: &Address, timeout: Duration) -> Result<Connection, Error> {
        let mut connection = Connection::open(node, &self.access, timeout)?;
        if self.db != 0 {
            connection.call(&["SELECT", &self.db.to_string()])?;
        }
        Ok(connection)
    }

    fn explain(&self, error: &Error) -> Fault {
        let cure = match error.reply().unwrap_or_default() {
            _ if error.has_code("NOPERM") => {
                format!(
                    "; the user needs ~{}/* +cache.mark +time +rpush +pexpire +select +cluster|slots",
                    self.source
                )
            }
            _ if error.has_code("READONLY") => {
                "; give the follower the primary's address".to_owned()
            }
            text if text.starts_with("ERR unknown command") => {
                "; following needs Larder 0.9 or later".to_owned()
            }
            _ => login::hint(error, &self.access).to_owned(),
        };
        let is_certificate =
            matches!(&error.cause, Cause::Io(it) if it.to_string().contains("certificate"));
        let needs_operator =
            error.is_login() || error.has_code("NOPERM") || error.has_code("ERR") || is_certificate;
        Fault { text: format!("Can't use Larder at {error}{cure}"), needs_operator }
    }
}
