//! One connection for each node, opened on demand and again after a failure. It must never know what is asked.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use larder_cluster::layout::Address;
use larder_protocol::response::Value;
use larder_remote::{Access, Cause, Connection, Error};

use crate::observers;

/// At most so many nodes are asked at the same time.
const THREADS_MAX: usize = 32;
/// The timeout for a node that is expected not to answer.
const SILENT_TIMEOUT: Duration = Duration::from_millis(500);

/// Connections to the nodes of one cluster.
pub struct Pool {
    dialer: Dialer,
    connections: BTreeMap<Address, Connection>,
    /// Each thread that asks a node calls it first.
    thread_start: fn(),
    /// The nodes that answered the last survey. The next one starts from them if its seed is gone.
    pub(crate) members: Vec<Address>,
    /// Whether a survey sends CLUSTER GETSLOTMIGRATIONS.
    pub(crate) asks_for_migrations: bool,
    /// The region that [`Pool::compare`] expects the cluster to be.
    pub expected_region: Option<crate::regions::ExpectedRegion>,
}

/// What is needed to open a connection.
#[derive(Clone)]
struct Dialer {
    access: Access,
    timeout: Duration,
    /// Tried in turn where the login of `access` is refused.
    other_logins: Vec<Access>,
    /// The nodes that are expected not to answer.
    silent: Vec<Address>,
    /// Given to every connection with CLIENT SETNAME.
    name: Option<String>,
    /// Tried where the address that a node announces cannot be reached.
    alternatives: BTreeMap<Address, Address>,
    /// If it is set, it replaces `access`.
    logins_for: Option<Arc<LoginsFor>>,
}

/// Names the logins that may be tried on a node, in their order.
pub type LoginsFor = Box<dyn Fn(&Address) -> Vec<Access> + Send + Sync>;

impl Pool {
    /// A pool without connections. `timeout` bounds each silence of a node.
    #[must_use]
    pub fn new(access: Access, timeout: Duration) -> Pool {
        let (other_logins, silent, alternatives) = (Vec::new(), Vec::new(), BTreeMap::new());
        let dialer = Dialer {
            access,
            timeout,
            other_logins,
            silent,
            name: None,
            alternatives,
            logins_for: None,
        };
        Pool {
            dialer,
            connections: BTreeMap::new(),
            thread_start: || (),
            members: Vec::new(),
            asks_for_migrations: true,
            expected_region: None,
        }
    }

    /// Another pool without connections, which logs in as this one does.
    pub(crate) fn with_same_logins(&self) -> Pool {
        Pool {
            dialer: self.dialer.clone(),
            ..Pool::new(self.access().clone(), self.dialer.timeout)
        }
    }

    /// Sets whether surveys ask for slot migrations. For a user without that right, each question would enter the ACL log.
    pub fn ask_for_migrations(&mut self, asks: bool) {
        self.asks_for_migrations = asks;
    }

    /// Makes the pool one for several clusters, each with a login of its own.
    pub fn set_logins_for(&mut self, logins_for: LoginsFor) {
        self.dialer.logins_for = Some(Arc::new(logins_for));
    }

    /// How it logs in.
    #[must_use]
    pub fn access(&self) -> &Access {
        &self.dialer.access
    }

    /// Sets a password to try on nodes that refuse the first one.
    pub fn set_second_password(&mut self, password: String) {
        self.add_login(self.access().user.clone(), Some(password));
    }

    /// Adds a login to try on nodes that refuse the earlier ones.
    pub(crate) fn add_login(&mut self, user: Option<String>, password: Option<String>) {
        let login = Access { user, password, ..self.access().clone() };
        self.dialer.other_logins.push(login);
    }

    /// Waits only briefly for these nodes to accept a connection and to answer its first request.
    pub(crate) fn expect_silence(&mut self, nodes: Vec<Address>) {
        self.dialer.silent = nodes;
    }

    /// Sets the client name of all connections. Open connections with another name are closed.
    pub fn set_name(&mut self, name: Option<&str>) {
        if self.dialer.name.as_deref() != name {
            self.dialer.name = name.map(str::to_owned);
            self.connections.clear();
        }
    }

    /// Names all connections as those of an observer, whose requests a node does not count as an application's.
    pub fn observe(&mut self) {
        self.set_name(Some(observers::TOOL));
    }

    /// Has each thread that asks a node call a function first.
    pub fn on_thread_start(&mut self, start: fn()) {
        self.thread_start = start;
    }

    /// Sets another way to reach the node at `address`.
    pub(crate) fn set_alternative(&mut self, address: Address, alternative: Address) {
        if address != alternative {
            self.dialer.alternatives.insert(address, alternative);
        }
    }

    /// Closes the connections to all but these nodes.
    pub fn retain(&mut self, is_kept: impl Fn(&Address) -> bool) {
        self.connections.retain(|address, _| is_kept(address));
    }

    /// The connection to a node.
    ///
    /// # Errors
    /// There is none, and none can be opened.
    pub fn connection(&mut self, address: &Address) -> Result<&mut Connection, Error> {
        let connection = self.dialer.reuse(address, self.connections.remove(address))?;
        Ok(self.connections.entry(address.clone()).or_insert(connection))
    }

    /// Sends one command to a node and returns its reply.
    ///
    /// # Errors
    /// The connection fails, or the reply is an error.
    pub fn call<W: AsRef<[u8]>>(&mut self, address: &Address, words: &[W]) -> Result<Value, Error> {
        self.connection(address)?.call(words)
    }

    /// Sends one command to a node and returns its reply as text.
    ///
    /// # Errors
    /// The connection fails, or the reply is an error or not text.
    pub fn text<W: AsRef<[u8]>>(
        &mut self,
        address: &Address,
        words: &[W],
    ) -> Result<String, Error> {
        self.connection(address)?.text(words)
    }

    /// Runs `ask` on the connections to many nodes at once. The results are in the order of `addresses`.
    pub fn each<T: Send>(
        &mut self,
        addresses: &[Address],
        ask: impl Fn(&mut Connection) -> Result<T, Error> + Sync,
    ) -> Vec<Result<T, Error>> {
        self.each_numbered(addresses, |_, connection| ask(connection))
    }

    /// Like [`Pool::each`], and tells `ask` the node's position in `addresses`. A connection's own address may be an alternative.
    pub fn each_numbered<T: Send>(
        &mut self,
        addresses: &[Address],
        ask: impl Fn(usize, &mut Connection) -> Result<T, Error> + Sync,
    ) -> Vec<Result<T, Error>> {
        let unasked = |address: &Address| Error { address: address.clone(), cause: Cause::Closed };
        let mut jobs: Vec<_> = addresses
            .iter()
            .map(|address| (address, self.connections.remove(address), Err(unasked(address))))
            .enumerate()
            .collect();
        let (dialer, ask) = (&self.dialer, &ask);
        std::thread::scope(|scope| {
            for part in jobs.chunks_mut(addresses.len().div_ceil(THREADS_MAX).max(1)) {
                let start = self.thread_start;
                scope.spawn(move || {
                    start();
                    for (number, (address, connection, result)) in part {
                        let opened = dialer.reuse(address, connection.take());
                        *result = opened.and_then(|opened| ask(*number, connection.insert(opened)));
                    }
                });
            }
        });
        let results = jobs.into_iter().map(|(_, (address, connection, result))| {
            self.connections.extend(connection.map(|connection| (address.clone(), connection)));
            result
        });
        results.collect()
    }
}

impl Dialer {
    fn reuse(&self, address: &Address, old: Option<Connection>) -> Result<Connection, Error> {
        if let Some(mut connection) = old
            && !connection.is_stale()
        {
            connection.set_timeout(self.timeout);
            return Ok(connection);
        }
        let mut connection = match (self.log_in(address), self.alternatives.get(address)) {
            (Err(error), Some(alternative)) if error.reply().is_none() => {
                self.log_in(alternative).map_err(|_| error)?
            }
            (result, _) => result?,
        };
        match self.name.as_deref() {
            // An observer goes on without its name if the user may not set one.
            Some(name) if observers::is_named(name.as_bytes()) => {
                connection.pipeline(&[vec!["CLIENT", "SETNAME", name]])?;
            }
            Some(name) => drop(connection.call(&["CLIENT", "SETNAME", name])?),
            None => {}
        }
        Ok(connection)
    }

    fn log_in(&self, address: &Address) -> Result<Connection, Error> {
        let is_silent = self.silent.contains(address);
        let open = |access: &Access| {
            let timeout = if is_silent { SILENT_TIMEOUT } else { self.timeout };
            let mut connection = Connection::open(address, access, timeout)?;
            // Without a password, only a command shows whether the node wants one, or answers at all.
            if is_silent || !self.other_logins.is_empty() {
                connection.call(&["INFO", "cluster"])?;
            }
            connection.set_timeout(self.timeout);
            Ok(connection)
        };
        let is_refused =
            |result: &Result<Connection, Error>| result.as_ref().is_err_and(Error::is_login);
        if let Some(logins) = self.logins_for.as_ref().map(|logins_for| logins_for(address)) {
            let cause = Cause::Io(std::io::Error::other("no profile lists this machine"));
            let mut result = Err(Error { address: address.clone(), cause });
            for login in &logins {
                // Only a failure of TLS suggests another cluster's CA.
                if matches!(result, Err(Error { cause: Cause::Io(_), .. })) {
                    result = open(login);
                }
            }
            return result;
        }
        let first = open(&self.access);
        if !is_refused(&first) {
            return first;
        }
        self.other_logins.iter().map(open).find(|result| !is_refused(result)).unwrap_or(first)
    }
}
