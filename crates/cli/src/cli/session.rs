//! A client's session across the nodes of a cluster. It follows redirects, and gives each new connection the login, database and
//! protocol of the old ones. It prints nothing, and never repeats a command that may have run.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fmt, io};

use larder_admin::{Access, Address, Cause, Connection, Error, Value};

use super::cluster::{self, Cluster, Entrance, Reach};

/// For connecting and sending, unless the user has set a timeout.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two looks at the interrupt flag, and before a retry after TRYAGAIN.
const STEP: Duration = Duration::from_millis(100);
const REDIRECTS_MAX: usize = 16;

/// Why a command ended without its reply.
pub enum Stop {
    Server(Error),
    Interrupted,
    /// Something that the command is made of cannot be read.
    Input(String),
    Output(io::Error),
    Unsupported(&'static str),
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Stop::Server(error) => error.fmt(f),
            Stop::Interrupted => f.write_str("Interrupted"),
            Stop::Input(reason) => f.write_str(reason),
            Stop::Output(error) => write!(f, "Can't write the reply: {error}"),
            Stop::Unsupported(reason) => f.write_str(reason),
        }
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Server(error)
    }
}

type Show<'s> = dyn FnMut(&Value) -> io::Result<()> + 's;

/// The connections and what they have in common.
pub struct Session {
    /// The node that gets the next command.
    pub address: Address,
    /// Set by a signal, to stop waiting.
    pub interrupted: Arc<AtomicBool>,
    access: Access,
    /// For connecting and sending.
    timeout: Duration,
    reply_timeout: Option<Duration>,
    /// The address that stands for a Unix socket. A redirect must never lead to one.
    socket: Option<Address>,
    follows_redirects: bool,
    connections: BTreeMap<Address, Connection>,
    /// The commands that a new connection repeats, the latest of each kind.
    setup: Vec<Vec<Vec<u8>>>,
    /// The number of commands since MULTI.
    queued: Option<usize>,
    is_watching: bool,
    /// The cluster that is meant if the user has named no node, and where it was last entered.
    cluster: Option<(Cluster, Entrance)>,
    /// Whether a connection stays open if the server wants a login before the setup, and whether that has happened.
    may_log_in_later: bool,
    lacks_setup: bool,
    has_had_reply: bool,
}

impl Session {
    pub fn new(
        address: Address,
        access: Access,
        timeout: Option<Duration>,
        follows_redirects: bool,
    ) -> Session {
        Session {
            address,
            interrupted: Arc::default(),
            access,
            timeout: timeout.unwrap_or(TIMEOUT),
            reply_timeout: timeout,
            socket: None,
            follows_redirects,
            connections: BTreeMap::new(),
            setup: Vec::new(),
            queued: None,
            is_watching: false,
            cluster: None,
            may_log_in_later: false,
            lacks_setup: false,
            has_had_reply: false,
        }
    }

    /// Sends the commands to this whole cluster. The present address is one of its nodes.
    pub fn use_cluster(&mut self, cluster: Cluster) {
        self.cluster = Some((cluster, Entrance { node: self.address.clone(), forwarding: None }));
    }

    /// Lets the user type AUTH before a database is selected or a name is set.
    pub fn allow_later_login(&mut self) {
        self.may_log_in_later = true;
    }

    /// Finds a way into the cluster, unless the present connection works. A transaction must not go on in a new one.
    fn enter(&mut self) {
        let is_bound = self.is_in_transaction();
        let Some((cluster, entrance)) = self.cluster.as_mut().filter(|_| !is_bound) else { return };
        if self.connections.get_mut(&self.address).is_some_and(|it| !it.is_stale()) {
            return;
        }
        self.connections.remove(&self.address);
        if let Some(found) = cluster.enter(&self.access, &entrance.node) {
            *entrance = found;
        }
        self.address = entrance.forwarding.as_ref().unwrap_or(&entrance.node).clone();
    }

    /// The servers that together have all keys that the user means.
    pub fn shards(&mut self) -> Result<Vec<Address>, Stop> {
        self.enter();
        let primaries = match &self.cluster {
            Some((_, Entrance { forwarding: None, .. })) => {
                cluster::primaries(self.own_connection()?)?
            }
            _ => Vec::new(),
        };
        Ok(if primaries.is_empty() { vec![self.address.clone()] } else { primaries })
    }

    /// A warning if a command with this reach has covered only one of several shards.
    pub fn warning(&mut self, reach: Reach) -> Option<String> {
        let cure = match (&self.cluster, reach) {
            (None, _) => {
                "To reach all, use a forwarding port, or name no node with a profile or after larder up."
            }
            (Some((_, Entrance { forwarding: None, .. })), Reach::Scan) => {
                "larder cli --scan lists all keys."
            }
            (Some(_), _) => return None,
        };
        let shards =
            cluster::shards(self.connection(&self.address.clone()).ok()?).filter(|it| *it > 1)?;
        Some(format!(
            "Note: this covers only the shard of {}, one of {shards}. {cure}",
            self.address
        ))
    }

    /// Sends the next command to a Unix socket.
    pub fn use_socket(&mut self, path: &str) {
        self.address = self.socket.insert(Address::new(path, 0)).clone();
    }

    /// Lets the timeout bound only connecting and sending.
    pub fn wait_for_replies_without_limit(&mut self) {
        self.reply_timeout = None;
    }

    /// Opens further connections without a login. Returns whether there was one.
    pub fn forget_login(&mut self) -> bool {
        self.access.password.take().is_some()
    }

    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Whether MULTI or WATCH binds the session to its connection.
    pub fn is_in_transaction(&self) -> bool {
        self.queued.is_some() || self.is_watching
    }

    /// Whether MULTI has succeeded, so that commands are queued.
    pub fn is_queueing(&self) -> bool {
        self.queued.is_some()
    }

    /// Whether a command has been answered, which proves that the options for connecting are right.
    pub fn has_had_reply(&self) -> bool {
        self.has_had_reply
    }

    /// The selected database, unless that is 0.
    pub fn db(&self) -> Option<String> {
        let select = self.setup.iter().find(|words| word(words, 0) == "SELECT")?;
        Some(word(select, 1)).filter(|db| db != "0")
    }

    /// Makes new connections begin with this command.
    pub fn remember(&mut self, words: &[Vec<u8>]) {
        let kind = |words: &[Vec<u8>]| word(words, 0).replace("READWRITE", "READONLY");
        self.setup.retain(|earlier| kind(earlier) != kind(words));
        // The login must come first.
        let is_login = kind(words) == "AUTH" || kind(words) == "HELLO" && word(words, 2) == "AUTH";
        self.setup.insert(if is_login { 0 } else { self.setup.len() }, words.to_vec());
        let is_kept = !(is_login && std::mem::take(&mut self.lacks_setup));
        self.connections.retain(|address, _| is_kept && *address == self.address);
    }

    /// Connects to the current node, unless that has happened.
    pub fn connect(&mut self) -> Result<(), Stop> {
        self.own_connection().map(drop)
    }

    /// The connection to the current node, for requests that are never redirected.
    pub fn own_connection(&mut self) -> Result<&mut Connection, Stop> {
        self.enter();
        self.connection_to(&self.address.clone())
    }

    /// The same connection, for a protocol that leaves it of no use to the session.
    pub fn take_own_connection(&mut self) -> Result<Connection, Stop> {
        self.own_connection()?;
        let connection = self.connections.remove(&self.address);
        connection.ok_or(Stop::Unsupported("The connection to the server is closed"))
    }

    /// The connection to any node.
    pub fn connection_to(&mut self, address: &Address) -> Result<&mut Connection, Stop> {
        let timeout = self.reply_timeout.unwrap_or(Duration::MAX);
        let connection = self.connection(address)?;
        connection.set_timeout(timeout);
        Ok(connection)
    }

    /// Sends a command, and shows its reply. After SUBSCRIBE or MONITOR it shows messages until something stops it.
    pub fn run(&mut self, words: &[Vec<u8>], show: &mut Show<'_>) -> Result<(), Stop> {
        match (word(words, 0).as_str(), word(words, 1).as_str()) {
            ("SYNC" | "PSYNC", _) => {
                return Err(Stop::Unsupported(
                    "larder cli is no replica; larder cluster backup fetches snapshots",
                ));
            }
            ("CLIENT", "REPLY") if word(words, 2) != "ON" => {
                return Err(Stop::Unsupported(
                    "larder cli waits for each reply, so replies must stay on",
                ));
            }
            _ => {}
        }
        let result = self.converse(words, show);
        if result.is_err() {
            // A late reply would be taken for that of the next command.
            self.connections.clear();
            (self.queued, self.is_watching) = (None, false);
        }
        match result {
            Err(Stop::Server(Error { cause: Cause::Closed, .. }))
                if word(words, 0) == "SHUTDOWN" =>
            {
                Ok(())
            }
            result => result,
        }
    }

    fn converse(&mut self, words: &[Vec<u8>], show: &mut Show<'_>) -> Result<(), Stop> {
        self.enter();
        let (target, reply) = match self.ask_cluster(words, show)? {
            Some(reply) => (self.address.clone(), reply),
            None => self.route(self.address.clone(), words, show)?,
        };
        self.has_had_reply = true;
        show(&reply).map_err(Stop::Output)?;
        let was_queued = self.queued.is_some();
        self.note(words, &reply);
        if reply.is_error() || was_queued {
            return Ok(());
        }
        let further = match word(words, 0).as_str() {
            "SUBSCRIBE" | "PSUBSCRIBE" | "SSUBSCRIBE" | "MONITOR" => usize::MAX,
            "UNSUBSCRIBE" | "PUNSUBSCRIBE" | "SUNSUBSCRIBE" => words.len().saturating_sub(2),
            _ => 0,
        };
        (0..further).try_for_each(|_| show(&self.receive(&target, None)?).map_err(Stop::Output))
    }

    /// The reply to a command that the present address cannot answer for the whole cluster; `None` for any other command.
    fn ask_cluster(
        &mut self,
        words: &[Vec<u8>],
        show: &mut Show<'_>,
    ) -> Result<Option<Value>, Stop> {
        let Some((_, entrance)) = self.cluster.as_ref().filter(|_| self.queued.is_none()) else {
            return Ok(None);
        };
        if entrance.forwarding.is_some() {
            // A forwarding port hides that there is a cluster.
            let (name, node) = (word(words, 0), entrance.node.clone());
            let is_for_node = name == "CLUSTER" || name == "INFO" && word(words, 1) == "CLUSTER";
            return is_for_node.then(|| Ok(self.route(node, words, show)?.1)).transpose();
        }
        let Some(Reach::AllShards(merge)) = Reach::of(words) else { return Ok(None) };
        let mut replies = Vec::new();
        for primary in self.shards()? {
            replies.push(self.route(primary, words, show)?.1);
        }
        Ok(replies.into_iter().reduce(|all, next| cluster::join(merge, all, next)))
    }

    /// Returns the node that has answered, and its reply.
    fn route(
        &mut self,
        mut target: Address,
        words: &[Vec<u8>],
        show: &mut Show<'_>,
    ) -> Result<(Address, Value), Stop> {
        let (mut is_asking, mut redirects) = (false, 0);
        loop {
            // The server may have closed an idle connection. A transaction must not go on in a new one.
            if !self.is_in_transaction()
                && self.connections.get_mut(&target).is_some_and(Connection::is_stale)
            {
                self.connections.remove(&target);
            }
            if is_asking {
                self.connection(&target)?.call(&["ASKING"])?;
            }
            self.connection(&target)?.send(words)?;
            let mut reply = self.receive(&target, self.reply_timeout)?;
            while matches!(reply, Value::Push(_)) && !word(words, 0).ends_with("SUBSCRIBE") {
                show(&reply).map_err(Stop::Output)?;
                reply = self.receive(&target, self.reply_timeout)?;
            }
            redirects += 1;
            let may_follow =
                self.follows_redirects && redirects <= REDIRECTS_MAX && !self.is_watching;
            match (Redirect::of(&reply, &target).filter(|_| may_follow), self.queued) {
                (Some(Redirect::Moved(owner)), None) => self.address = owner,
                // Nothing is queued yet, so the whole transaction can move.
                (Some(Redirect::Moved(owner)), Some(0)) if word(words, 0) != "EXEC" => {
                    self.connection(&target)?.call(&["DISCARD"])?;
                    self.connections.remove(&owner);
                    self.connection(&owner)?.call(&["MULTI"])?;
                    self.address = owner;
                }
                (Some(Redirect::Ask(importer)), None) if word(words, 0) != "WATCH" => {
                    (target, is_asking) = (importer, true);
                    continue;
                }
                (Some(Redirect::Again), None) => std::thread::sleep(STEP),
                _ => return Ok((target, reply)),
            }
            (target, is_asking) = (self.address.clone(), false);
        }
    }

    /// Keeps track of the state that a command has given the connection.
    fn note(&mut self, words: &[Vec<u8>], reply: &Value) {
        match (word(words, 0).as_str(), &mut self.queued) {
            ("EXEC" | "DISCARD", Some(_)) => (self.queued, self.is_watching) = (None, false),
            ("RESET", _) if !reply.is_error() => {
                (self.queued, self.is_watching) = (None, false);
                self.setup.clear();
                self.connections.retain(|address, _| *address == self.address);
            }
            // A command that was refused counts too, because it makes EXEC fail.
            (_, Some(count)) => *count += 1,
            _ if reply.is_error() => {}
            ("MULTI", _) => self.queued = Some(0),
            ("WATCH", _) => self.is_watching = true,
            ("UNWATCH", _) => self.is_watching = false,
            ("AUTH" | "SELECT" | "READONLY" | "READWRITE", _) => self.remember(words),
            ("HELLO", _) if words.len() > 1 => self.remember(words),
            ("CLIENT", _) if word(words, 1) == "SETNAME" => self.remember(words),
            _ => {}
        }
    }

    fn connection(&mut self, address: &Address) -> Result<&mut Connection, Error> {
        let timeout = self.timeout;
        let connection = match self.connections.entry(address.clone()) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(place) => {
                let is_socket = self.socket.as_ref() == Some(address);
                let open = if is_socket { Connection::open_unix } else { Connection::open };
                let mut connection = open(address, &self.access, timeout)?;
                match self.setup.iter().try_for_each(|words| connection.call(words).map(drop)) {
                    Err(error) if self.may_log_in_later && error.has_code("NOAUTH") => {
                        self.lacks_setup = true
                    }
                    result => result?,
                }
                place.insert(connection)
            }
        };
        connection.set_timeout(timeout);
        Ok(connection)
    }

    fn receive(&mut self, address: &Address, timeout: Option<Duration>) -> Result<Value, Stop> {
        let (begun, interrupted) = (Instant::now(), Arc::clone(&self.interrupted));
        let connection = self.connection(address)?;
        connection.set_timeout(STEP);
        while !interrupted.swap(false, Ordering::AcqRel) {
            match connection.receive() {
                Err(Error { cause: Cause::TimedOut, .. })
                    if timeout.is_none_or(|it| begun.elapsed() < it) => {}
                result => return Ok(result?),
            }
        }
        Err(Stop::Interrupted)
    }
}

/// A word of a command in upper case; empty if it is missing or too long for a keyword.
pub fn word(words: &[Vec<u8>], at: usize) -> String {
    let word = words.get(at).filter(|word| word.len() <= 64);
    word.map(|word| String::from_utf8_lossy(word).to_ascii_uppercase()).unwrap_or_default()
}

#[derive(Debug, PartialEq, Eq)]
enum Redirect {
    Moved(Address),
    Ask(Address),
    Again,
}

impl Redirect {
    fn of(reply: &Value, asked: &Address) -> Option<Redirect> {
        let Value::Error(text) = reply else { return None };
        let address = |text: &str| {
            let (host, port) = text.rsplit_once(':')?;
            let host = if host.is_empty() { &asked.host } else { host.trim_matches(['[', ']']) };
            Some(Address::new(host, port.parse().ok()?)).filter(|_| host != "?")
        };
        match str::from_utf8(text).ok()?.split(' ').collect::<Vec<_>>().as_slice() {
            ["MOVED" | "REDIRECT", .., place] => address(place).map(Redirect::Moved),
            ["ASK", _, place] => address(place).map(Redirect::Ask),
            ["TRYAGAIN", ..] => Some(Redirect::Again),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_are_read_in_all_their_forms() {
        let read = |text: &str| Redirect::of(&Value::Error(text.into()), &Address::new("asked", 1));
        assert_eq!(read("MOVED 5 ::1:7001"), Some(Redirect::Moved(Address::new("::1", 7001))));
        assert_eq!(read("ASK 5 :7001"), Some(Redirect::Ask(Address::new("asked", 7001))));
        assert_eq!(read("REDIRECT a.b:2"), Some(Redirect::Moved(Address::new("a.b", 2))));
        assert_eq!(read("TRYAGAIN Multiple keys"), Some(Redirect::Again));
        assert_eq!(
            [read("MOVED 5 ?:7001"), read("MOVED"), read("ERR MOVED 5 a:1")],
            [None, None, None]
        );
    }
}
