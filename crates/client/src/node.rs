//! One server: its connections by purpose, opened when they are needed and again after they broke.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};

use crate::command::{Command, cmd};
use crate::config::{Config, Credentials};
use crate::connection::{Connection, Event, Limits, OnEvent, Reply};
use crate::error::{Error, Result, ServerError};
use crate::stats::Counters;
use crate::value::Value;

/// The pause after a first failure to connect; it doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
const KEEPALIVE: Duration = Duration::from_secs(15);

/// A server and the connections to it.
pub(crate) struct Node {
    pub(crate) address: Arc<str>,
    /// Told by the configuration or, later, by the server.
    pub(crate) zone: OnceLock<Arc<str>>,
    config: Arc<Config>,
    counters: Arc<Counters>,
    /// For everything that may share a connection.
    shared: Vec<Lane>,
    /// For reads that a replica may answer.
    reading: Vec<Lane>,
    /// Idle connections for one caller at a time.
    idle: Mutex<Vec<Arc<Connection>>>,
    exclusive: Arc<Semaphore>,
    /// Outside of a cluster a server that was demoted goes on answering reads: a new connection looks.
    must_lead: AtomicBool,
    /// The server said at the last login that it runs in cluster mode.
    in_cluster: AtomicBool,
    /// A shared connection that carried writes has ended, and no `WAIT` has reported that yet.
    lost_writer: AtomicBool,
    /// The position among `Config::certificate_names` of the name that the server's certificate had last.
    #[cfg(feature = "tls")]
    certificate_name: std::sync::atomic::AtomicUsize,
    /// This replica has all writes made before this moment, in milliseconds of `replicas::clock`.
    pub(crate) covered: AtomicU64,
    /// It refused Larder's own commands, and is not asked for them before this moment of `replicas::clock`.
    pub(crate) leaseless_until: AtomicU64,
    /// The same for CACHE.TICKET.
    pub(crate) ticketless_until: AtomicU64,
    /// The same for `REGION.INVALIDATE`, which is younger than the lease commands.
    pub(crate) regionless_until: AtomicU64,
}

/// A place for one connection.
#[derive(Default)]
struct Lane {
    /// Changes only while `opening` is locked. A connection that is replaced here is closed, with all commands on it.
    current: ArcSwapOption<Connection>,
    opening: Mutex<Opening>,
}

#[derive(Default)]
struct Opening {
    /// Set while a task connects.
    outcome: Option<watch::Receiver<Option<Result<Arc<Connection>>>>>,
    failures: u32,
    last: Option<(Instant, Error)>,
}

/// Which of a node's connections a command takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Shared,
    Reading,
}

impl Node {
    pub(crate) fn new(
        address: Arc<str>,
        config: Arc<Config>,
        counters: Arc<Counters>,
    ) -> Arc<Self> {
        let lanes = || (0..config.connections).map(|_| Lane::default()).collect();
        Arc::new(Self {
            zone: config.known_zone(&address).map(OnceLock::from).unwrap_or_default(),
            address,
            counters,
            shared: lanes(),
            reading: lanes(),
            idle: Mutex::default(),
            exclusive: Arc::new(Semaphore::new(config.exclusive_max)),
            must_lead: AtomicBool::new(false),
            in_cluster: AtomicBool::new(false),
            lost_writer: AtomicBool::new(false),
            #[cfg(feature = "tls")]
            certificate_name: std::sync::atomic::AtomicUsize::new(0),
            covered: AtomicU64::new(0),
            leaseless_until: AtomicU64::new(0),
            ticketless_until: AtomicU64::new(0),
            regionless_until: AtomicU64::new(0),
            config,
        })
    }

    pub(crate) fn set_must_lead(&self, yes: bool) {
        self.must_lead.store(yes, Ordering::Relaxed);
    }

    pub(crate) fn must_lead(&self) -> bool {
        self.must_lead.load(Ordering::Relaxed)
    }

    pub(crate) fn in_cluster(&self) -> bool {
        self.in_cluster.load(Ordering::Relaxed)
    }

    /// The shared and idle connections on which callers have written. Fails once after the loss of a shared one,
    /// unless a later write stands in for those that it carried.
    pub(crate) fn writers(&self) -> Result<Vec<Arc<Connection>>> {
        let shared = self.shared.iter().filter_map(|lane| lane.current.load_full());
        let mut writers: Vec<_> = shared.filter(|it| it.has_written()).collect();
        if self.lost_writer.swap(false, Ordering::Relaxed) && writers.is_empty() {
            let cause = "it carried the writes that WAIT was to confirm; repeat them".into();
            return Err(Error::Disconnected { address: self.address.clone(), cause, sent: false });
        }
        let idle = self.idle.lock();
        writers.extend(idle.iter().filter(|it| it.has_written() && it.closed().is_none()).cloned());
        Ok(writers)
    }

    /// Whether a connection is shared or idle, and not in the hands of one caller.
    pub(crate) fn may_use(&self, connection: &Arc<Connection>) -> bool {
        let is_it = |other: &Arc<Connection>| Arc::ptr_eq(other, connection);
        self.shared.iter().any(|lane| lane.current.load().as_ref().is_some_and(is_it))
            || self.idle.lock().iter().any(is_it)
    }

    /// Whether a shared connection is open.
    pub(crate) fn is_open(&self) -> bool {
        self.shared.iter().any(|lane| lane.current.load().is_some())
    }

    /// Commands that wait on shared connections.
    pub(crate) fn load(&self) -> usize {
        let lanes = self.shared.iter().chain(&self.reading);
        lanes.filter_map(|lane| Some(lane.current.load().as_ref()?.load())).sum()
    }

    /// Queues a command on an open connection, if there is one.
    pub(crate) fn try_send(
        &self,
        purpose: Purpose,
        command: &Command,
        deadline: Instant,
    ) -> Option<Result<Reply<Value>>> {
        let connection = self.lane(purpose)?.current.load();
        let connection = connection.as_ref()?;
        connection.note_use(command);
        Some(connection.send(command, deadline))
    }

    /// A connection that others use, too.
    pub(crate) async fn connection(
        self: &Arc<Self>,
        purpose: Purpose,
        deadline: Instant,
    ) -> Result<Arc<Connection>> {
        let at = self.lane_index();
        let Some(lane) = self.lanes(purpose).get(at) else {
            return Err(Error::connect(&self.address, "no connection is configured"));
        };
        if let Some(connection) = lane.current.load_full() {
            return Ok(connection);
        }
        let mut outcome = self.opening(lane, purpose, at)?;
        let opened = timeout_at(deadline, outcome.wait_for(Option::is_some)).await;
        match opened {
            Ok(Ok(result)) => match &*result {
                Some(result) => result.clone(),
                None => Err(Error::connect(&self.address, "no outcome")),
            },
            Ok(Err(_)) => {
                lane.opening.lock().outcome = None;
                Err(Error::connect(&self.address, "the runtime that was connecting has shut down"))
            }
            Err(_) => Err(Error::connect(&self.address, "still connecting")),
        }
    }

    /// A connection for one caller alone.
    pub(crate) async fn exclusive(self: Arc<Self>, deadline: Instant) -> Result<Exclusive> {
        let Ok(Ok(permit)) = timeout_at(deadline, self.exclusive.clone().acquire_owned()).await
        else {
            return Err(Error::Overloaded { address: self.address.clone() });
        };
        let idle = {
            let mut idle = self.idle.lock();
            idle.retain(|connection| connection.closed().is_none());
            idle.pop()
        };
        let connection = match idle {
            Some(connection) => connection,
            None => Arc::new(self.open_until(deadline, Purpose::Shared, Box::new(|_| ())).await?),
        };
        Ok(Exclusive { node: self, connection, finished: false, _permit: permit })
    }

    /// Connects for one caller, who waits no longer than until `deadline`.
    pub(crate) async fn open_until(
        &self,
        deadline: Instant,
        purpose: Purpose,
        on_event: OnEvent,
    ) -> Result<Connection> {
        let opened = timeout_at(deadline, self.open(purpose, &[], on_event)).await;
        opened.unwrap_or_else(|_| Err(Error::connect(&self.address, "still connecting")))
    }

    /// Connects and logs in. `more` is sent behind the login and must succeed.
    pub(crate) async fn open(
        &self,
        purpose: Purpose,
        more: &[Command],
        on_event: OnEvent,
    ) -> Result<Connection> {
        let patience = self.config.connect_timeout;
        self.counters.connects.add(1);
        let opened = timeout(patience, self.connect(purpose, more, on_event)).await;
        let opened = opened.unwrap_or_else(|_| {
            Err(Error::connect(&self.address, format!("not ready within {patience:?}")))
        });
        if let Err(error) = &opened {
            self.counters.connect_failures.add(1);
            tracing::debug!(server = &*self.address, %error, "cannot connect");
        }
        opened
    }

    async fn connect(
        &self,
        purpose: Purpose,
        more: &[Command],
        on_event: OnEvent,
    ) -> Result<Connection> {
        let connection = self.start(on_event).await?;
        let replies = self.log_in(&connection, more).await?;
        if let Some(refusal) = replies.iter().find_map(refusal) {
            return Err(self.login_error(refusal));
        }
        let said = |name| replies.first()?.field(name)?.as_bytes();
        self.in_cluster.store(said("mode") == Some(b"cluster"), Ordering::Relaxed);
        if purpose == Purpose::Shared && self.must_lead() && said("role") != Some(b"master") {
            return Err(Error::connect(&self.address, "it is no primary any more"));
        }
        Ok(connection)
    }

    /// Sends `HELLO`, `SELECT` and `more`, with one login after the other until the server accepts one. Returns the
    /// replies of the last try.
    async fn log_in(&self, connection: &Connection, more: &[Command]) -> Result<Vec<Value>> {
        let deadline = Instant::now() + self.config.connect_timeout;
        let select = (self.config.database != 0).then(|| cmd("SELECT").arg(self.config.database));
        let mut logins = self.config.credentials().into_iter();
        loop {
            let login = logins.next();
            let hello = self.hello(login);
            let commands: Vec<_> = std::iter::once(&hello).chain(&select).chain(more).collect();
            let replies = connection.send_all(&commands, deadline)?.await?;
            match (replies.first().and_then(refusal), login) {
                (Some(refusal), _) if refusal.code() == "WRONGPASS" && logins.len() > 0 => continue,
                (None, Some(login)) => self.config.accepted(login),
                _ => {}
            }
            return Ok(replies);
        }
    }

    fn login_error(&self, refusal: &ServerError) -> Error {
        let login =
            |cause: &str| Error::Login { address: self.address.clone(), cause: cause.into() };
        match refusal.code() {
            "NOPROTO" => login("it does not speak RESP3 (Redis 6 and later do)"),
            "ERR" if refusal.text().contains("unknown command") => {
                // The rest of the text quotes the arguments, and with them the password.
                let name = refusal.text().split(',').next().unwrap_or_default();
                login(&format!("it lacks a command that this client needs: {name}"))
            }
            "LOADING" | "MASTERDOWN" | "BUSY" => Error::connect(&self.address, refusal),
            _ => login(refusal.text()),
        }
    }

    async fn dial(&self) -> Result<TcpStream> {
        let refused = |error: std::io::Error| Error::connect(&self.address, error);
        let stream = TcpStream::connect(&*self.address).await.map_err(refused)?;
        stream.set_nodelay(true).map_err(refused)?;
        // Finds a dead host even while a command may block for ever.
        let keepalive =
            socket2::TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE / 3);
        socket2::SockRef::from(&stream).set_tcp_keepalive(&keepalive).map_err(refused)?;
        Ok(stream)
    }

    async fn start(&self, on_event: OnEvent) -> Result<Connection> {
        let (address, limits) = (self.address.clone(), self.limits());
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.config.tls {
            return Ok(Connection::start(self.dial_tls(tls).await?, address, limits, on_event));
        }
        Ok(Connection::start(self.dial().await?, address, limits, on_event))
    }

    /// Tries each name that the server's certificate may have, beginning with the one that it had last.
    #[cfg(feature = "tls")]
    async fn dial_tls(&self, tls: &crate::tls::Tls) -> Result<crate::tls::Stream> {
        let names = match tls.fixed_name() {
            Some(name) => vec![name],
            None => self.config.certificate_names(&self.address),
        };
        let first = self.certificate_name.load(Ordering::Relaxed);
        let mut refused = None;
        for (at, name) in names.iter().enumerate().cycle().skip(first).take(names.len()) {
            match tls.connect(self.dial().await?, &self.address, name).await {
                Ok(stream) => {
                    self.certificate_name.store(at, Ordering::Relaxed);
                    return Ok(stream);
                }
                Err(error @ Error::Login { .. }) => refused = refused.or(Some(error)),
                Err(error) => return Err(error),
            }
        }
        Err(refused.unwrap_or_else(|| Error::config("TLS has no name to check")))
    }

    fn limits(&self) -> Limits {
        Limits {
            commands: self.config.queue_max,
            bytes: self.config.queue_bytes_max,
            reply: self.config.reply_max,
            silence: self.config.timeout.max(Duration::from_millis(250)) * 2,
        }
    }

    fn hello(&self, login: Option<Credentials<'_>>) -> Command {
        let mut hello = cmd("HELLO").arg(3_u64);
        if let Some(Credentials { user, password }) = login {
            hello = hello.arg("AUTH").arg(user).arg(password);
        }
        if let Some(name) = &self.config.name {
            hello = hello.arg("SETNAME").arg(&**name);
        }
        hello
    }

    fn lanes(&self, purpose: Purpose) -> &[Lane] {
        match purpose {
            Purpose::Shared => &self.shared,
            Purpose::Reading => &self.reading,
        }
    }

    fn lane(&self, purpose: Purpose) -> Option<&Lane> {
        self.lanes(purpose).get(self.lane_index())
    }

    /// Threads keep to one connection each, so that their commands gather in few buffers.
    fn lane_index(&self) -> usize {
        if self.config.connections == 1 {
            return 0;
        }
        thread_number() % self.config.connections
    }

    /// Joins the task that connects, or starts it. Right after a failure callers get its error at once.
    fn opening(
        self: &Arc<Self>,
        lane: &Lane,
        purpose: Purpose,
        at: usize,
    ) -> Result<watch::Receiver<Option<Result<Arc<Connection>>>>> {
        let mut opening = lane.opening.lock();
        if let Some(outcome) = &opening.outcome {
            return Ok(outcome.clone());
        }
        // That task may have finished since the caller looked.
        if let Some(connection) = lane.current.load_full() {
            return Ok(watch::channel(Some(Ok(connection))).1);
        }
        if let Some((when, error)) = &opening.last {
            let pause = (PAUSE_MIN * 2_u32.saturating_pow(opening.failures.min(8))).min(PAUSE_MAX);
            if when.elapsed() < pause {
                return Err(error.clone());
            }
        }
        let (sender, receiver) = watch::channel(None);
        opening.outcome = Some(receiver.clone());
        drop(opening);
        let node = self.clone();
        tokio::spawn(async move {
            let opened = node.open_lane(purpose, at).await;
            sender.send_replace(Some(opened));
        });
        Ok(receiver)
    }

    async fn open_lane(self: &Arc<Self>, purpose: Purpose, at: usize) -> Result<Arc<Connection>> {
        let node = Arc::downgrade(self);
        let on_event: OnEvent = Box::new(move |event| {
            if let (Event::Closed(error), Some(node)) = (event, node.upgrade()) {
                tracing::debug!(server = &*node.address, %error, "connection ended");
                let Some(lane) = node.lanes(purpose).get(at) else { return };
                let _opening = lane.opening.lock();
                // The lane may hold a newer one already.
                if let Some(ended) = lane.current.load_full().filter(|it| it.closed().is_some()) {
                    node.lost_writer.fetch_or(ended.has_written(), Ordering::Relaxed);
                    lane.current.store(None);
                }
            }
        });
        let mut opened = self.open(purpose, &[], on_event).await;
        if purpose == Purpose::Reading
            && self.in_cluster()
            && let Ok(connection) = &opened
            && let Err(error) = self.allow_replica_reads(connection).await
        {
            opened = Err(error);
        }
        let opened = opened.map(Arc::new);
        if let Some(lane) = self.lanes(purpose).get(at) {
            let mut opening = lane.opening.lock();
            opening.outcome = None;
            match &opened {
                Ok(connection) => {
                    (opening.failures, opening.last) = (0, None);
                    lane.current.store(Some(connection.clone()));
                    // It may have ended before it was stored.
                    if connection.closed().is_some() {
                        lane.current.store(None);
                    }
                }
                Err(error) => {
                    opening.failures = opening.failures.saturating_add(1);
                    opening.last = Some((Instant::now(), error.clone()));
                }
            }
        }
        opened
    }

    async fn allow_replica_reads(&self, connection: &Connection) -> Result<()> {
        let deadline = Instant::now() + self.config.connect_timeout;
        match connection.send(&cmd("READONLY"), deadline)?.await? {
            Value::Error(refusal) if refusal.code() == "NOPERM" => {
                Err(Error::missing_right(&self.address, "+readonly", &refusal))
            }
            _ => Ok(()),
        }
    }
}

fn refusal(reply: &Value) -> Option<&ServerError> {
    if let Value::Error(refusal) = reply { Some(refusal) } else { None }
}

/// A connection that belongs to one caller. It goes back to its node only by [`Exclusive::finish`]; dropped in
/// the middle of something it is closed.
pub(crate) struct Exclusive {
    node: Arc<Node>,
    connection: Arc<Connection>,
    finished: bool,
    _permit: OwnedSemaphorePermit,
}

impl Exclusive {
    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Keeps the connection for the next caller: nothing is open on it.
    pub(crate) fn finish(mut self) {
        self.finished = true;
        if self.connection.closed().is_none() {
            self.node.idle.lock().push(self.connection.clone());
        }
    }
}

impl Drop for Exclusive {
    fn drop(&mut self) {
        // A `WAIT` may still hold a reference, and an abandoned `BLPOP` must not go on until that is dropped.
        if !self.finished {
            let (address, cause) = (self.node.address.clone(), "closed by this client".into());
            self.connection.close(Error::Disconnected { address, cause, sent: true });
        }
    }
}

fn thread_number() -> usize {
    use std::cell::Cell;
    use std::sync::atomic::AtomicUsize;
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static OWN: Cell<usize> = Cell::new(NEXT.fetch_add(1, Ordering::Relaxed)));
    OWN.with(Cell::get)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_caller_that_just_missed_the_new_connection_does_not_replace_it() {
        let config = Arc::new(Config::new("redis://127.0.0.1:1").unwrap());
        let node = Node::new("127.0.0.1:1".into(), config, Arc::default());
        let (stream, _server) = tokio::io::duplex(64);
        let (address, limits) = (node.address.clone(), node.limits());
        let open = Arc::new(Connection::start(stream, address, limits, Box::new(|_| ())));
        let lane = node.lane(Purpose::Shared).unwrap();
        lane.current.store(Some(open.clone()));

        let mut outcome = node.opening(lane, Purpose::Shared, 0).unwrap();
        assert!(lane.opening.lock().outcome.is_none(), "nobody connects");
        let outcome = outcome.wait_for(Option::is_some).await.unwrap();
        assert!(matches!(&*outcome, Some(Ok(given)) if Arc::ptr_eq(given, &open)));
    }
}
