//! The client: sends each command to the node that has its key, and repeats it where that is safe and may help.

use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use larder_base::{Rng, Slot};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use crate::backlog::Backlog;
use crate::cache::tracking::Tracker;
use crate::command::Command;
use crate::config::{Config, ReadFrom};
use crate::connection::Reply;
use crate::discovery::HostNames;
use crate::error::{Error, Result, ServerError, UNCERTAIN};
use crate::node::{Node, Purpose};
use crate::routing::Manners;
use crate::stats::{Counters, Stats};
use crate::topology::Topology;
use crate::value::Value;

/// Redirects followed without a pause; more mean that nodes disagree.
const REDIRECTS_MAX: u32 = 5;
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// A client of one server, of a primary with replicas, or of a cluster.
///
/// Clones share everything. Callers need not pipeline by hand: what tasks send at the same time goes out in one
/// write.
///
/// ```no_run
/// # async fn example() -> larder_client::Result<()> {
/// use larder_client::{Client, Config, cmd};
///
/// let client = Client::connect(Config::new("redis://127.0.0.1:6379")?).await?;
/// client.set("greeting", "hello").await?;
/// let greeting: Option<String> = client.get("greeting").await?;
/// let length: u64 = client.query(cmd("STRLEN").arg("greeting")).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
}

/// What clones of a client share.
pub(crate) struct Inner {
    pub(crate) config: Arc<Config>,
    pub(crate) topology: ArcSwap<Topology>,
    pub(crate) counters: Arc<Counters>,
    /// Handles by address, so that connections outlast a change of the map.
    pub(crate) nodes: Mutex<Vec<Arc<Node>>>,
    /// Asks for a refresh of the map.
    pub(crate) wanted: Notify,
    /// The number of refreshes, and the error of the last one.
    pub(crate) refreshed: watch::Sender<(u64, Option<Error>)>,
    /// Bumped whenever a slot gets another primary: what was read before is not watched over any more.
    pub(crate) slot_changes: Box<[AtomicU32]>,
    /// The least lag that a read asked for, and when one was last asked, for the lag monitor.
    pub(crate) lag: AtomicU64,
    pub(crate) lag_asked: AtomicU64,
    /// Set once a near cache is used.
    pub(crate) tracker: OnceLock<Tracker>,
    /// Invalidations that have failed and are being repeated, of all caches.
    pub(crate) backlog: Backlog,
    pub(crate) host_names: Mutex<HostNames>,
    budget: AtomicI64,
    rng: Mutex<Rng>,
}

/// What is sent: a command or, where there is a batch, a whole transaction whose first command it is.
#[derive(Clone, Copy)]
pub(crate) struct Work<'w> {
    pub(crate) command: &'w Command,
    pub(crate) batch: &'w [&'w Command],
}

/// Where the next attempt goes.
#[derive(Clone, Default)]
pub(crate) enum Aim {
    /// Where the map says.
    #[default]
    Map,
    /// To the primary, though a replica might do.
    Primary,
    /// Where a redirect said.
    Node(Arc<Node>),
    /// The same, for this one command.
    Ask(Arc<Node>),
}

/// What to do after a failure.
enum Verdict {
    Fail(Error),
    /// Go there at once.
    Redirect(Aim),
    /// Try again after a pause.
    Later,
}

/// The course of one call through redirects and pauses.
#[derive(Default)]
pub(crate) struct Attempts {
    pub(crate) aim: Aim,
    tries: u32,
    redirects: u32,
    /// The last failure.
    cause: Option<Error>,
}

impl Attempts {
    /// Prepares the next attempt after a refusal or a failure, with a pause if one is due. Returns the caller's error
    /// if there is to be none.
    pub(crate) async fn after(
        &mut self,
        inner: &Inner,
        command: &Command,
        error: Error,
        (deadline, timeout): (Instant, Duration),
    ) -> Result<()> {
        let verdict = match error {
            Error::Server(refusal) => {
                inner.judge_refusal(command, refusal, &self.aim, &mut self.cause)
            }
            error => inner.judge_failure(command, error, &mut self.cause),
        };
        match verdict {
            Verdict::Fail(error) => {
                inner.counters.errors.add(1);
                return Err(within(error, timeout, self.cause.take()));
            }
            Verdict::Redirect(to) => {
                self.aim = to;
                self.redirects += 1;
                if self.redirects <= REDIRECTS_MAX {
                    return Ok(());
                }
            }
            Verdict::Later => {
                self.aim = if matches!(self.aim, Aim::Map) { Aim::Primary } else { Aim::Map };
            }
        }
        let error = self.cause.clone().unwrap_or_else(|| Error::usage("redirected in circles"));
        let next = Instant::now() + inner.pause(self.tries);
        self.tries += 1;
        if next >= deadline || !inner.spend() {
            inner.counters.errors.add(1);
            return Err(if next >= deadline { overdue(error, timeout) } else { error });
        }
        sleep_until(next).await;
        Ok(())
    }
}

impl Client {
    /// Connects, and finds out whether it talks to a cluster.
    pub async fn connect(config: Config) -> Result<Self> {
        let client = Self::lazy(config);
        let deadline =
            Instant::now() + client.inner.config.connect_timeout + Duration::from_secs(1);
        client.known(deadline).await?;
        Ok(client)
    }

    /// A client that connects when it is first used, for applications that start without their cache. Must be
    /// called within a tokio runtime.
    #[must_use]
    pub fn lazy(config: Config) -> Self {
        let mut seed = [0; 8];
        // Without the system's randomness the clients' pauses are merely alike.
        let _ = getrandom::fill(&mut seed);
        let reserve = i64::from(config.retry_reserve) * 1000;
        let config = Arc::new(config);
        let inner = Arc::new(Inner {
            topology: ArcSwap::from_pointee(Topology::empty()),
            counters: Arc::default(),
            nodes: Mutex::default(),
            wanted: Notify::new(),
            refreshed: watch::Sender::new((0, None)),
            slot_changes: (0..Slot::COUNT).map(|_| AtomicU32::new(0)).collect(),
            lag: AtomicU64::new(u64::MAX),
            lag_asked: AtomicU64::new(0),
            tracker: OnceLock::new(),
            backlog: Backlog::default(),
            host_names: Mutex::default(),
            budget: AtomicI64::new(reserve),
            rng: Mutex::new(Rng::new(u64::from_le_bytes(seed))),
            config,
        });
        crate::upkeep::start(&inner);
        Self { inner }
    }

    /// Sends a command and converts its reply.
    pub async fn query<T: crate::FromValue>(&self, command: Command) -> Result<T> {
        self.run(&command.resolved()).await?.into()
    }

    /// Sends a command. A refusal by the server is an error.
    pub async fn run(&self, command: &Command) -> Result<Value> {
        let timeout = command.limit(self.inner.config.timeout);
        self.run_until(command, Instant::now() + timeout, timeout).await
    }

    /// What the client has done so far.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.inner.counters.snapshot()
    }

    /// Commands that wait for a connection or a reply at this moment.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.inner.nodes.lock().iter().map(|node| node.load()).sum()
    }

    pub(crate) async fn run_until(
        &self,
        command: &Command,
        deadline: Instant,
        timeout: Duration,
    ) -> Result<Value> {
        match command.route().manners {
            Manners::Shared => {}
            Manners::Splits(join) => {
                // Before the first answer nobody knows whether this must be split.
                self.known(deadline).await?;
                if self.inner.topology.load().cluster {
                    return self.run_split(command, join, deadline, timeout).await;
                }
            }
            Manners::Blocks => {
                return Box::pin(self.run_blocking(command, deadline, timeout)).await;
            }
            Manners::FollowsWrites => return Box::pin(self.run_wait(command, timeout)).await,
            Manners::Refused(instead) => {
                return Err(Error::usage(format!("{}: {instead}", command.name())));
            }
        }
        let sent = self.inner.send(command, deadline);
        self.finish(command, sent, deadline, timeout).await
    }

    /// Waits for the reply to what was sent, and tries again if need be.
    pub(crate) async fn finish(
        &self,
        command: &Command,
        sent: Option<Result<Reply<Value>>>,
        deadline: Instant,
        timeout: Duration,
    ) -> Result<Value> {
        self.inner.counters.commands.add(1);
        let outcome = match sent {
            Some(Ok(reply)) => match reply.await {
                // The common case: the connection was there and the server obliged.
                Ok(value) if !matches!(value, Value::Error(_)) => {
                    self.inner.earn();
                    return Ok(value);
                }
                other => Some(other),
            },
            Some(Err(error)) => Some(Err(error)),
            None => None,
        };
        // Boxed: what seldom runs shall not make every call's future large.
        Box::pin(self.persist(Work { command, batch: &[] }, outcome, deadline, timeout)).await
    }

    /// Goes on until the command succeeds, fails for good, or the time is up.
    pub(crate) async fn persist(
        &self,
        work: Work<'_>,
        mut outcome: Option<Result<Value>>,
        deadline: Instant,
        timeout: Duration,
    ) -> Result<Value> {
        let inner = &self.inner;
        let mut attempts = Attempts::default();
        loop {
            let result = match outcome.take() {
                Some(result) => result,
                None => inner.attempt(work, &attempts.aim, deadline).await,
            };
            match result.and_then(Value::into::<Value>) {
                Ok(value) => {
                    inner.earn();
                    return Ok(value);
                }
                Err(error) => {
                    attempts.after(inner, work.command, error, (deadline, timeout)).await?
                }
            }
        }
    }

    /// Waits until the servers are known.
    pub(crate) async fn known(&self, deadline: Instant) -> Result<()> {
        if !self.inner.topology.load().shards.is_empty() {
            return Ok(());
        }
        let mut refreshed = self.inner.refreshed.subscribe();
        self.inner.wanted.notify_one();
        let seen = refreshed.borrow_and_update().0;
        let news = refreshed.wait_for(|(n, error)| *n > seen || (*n > 0 && error.is_none()));
        let outcome = tokio::time::timeout_at(deadline, news).await;
        match outcome {
            Ok(Ok(state)) => state.1.clone().map_or(Ok(()), Err),
            _ => Err(Error::connect(
                &self.inner.config.servers.join(", ").into(),
                "no server answers",
            )),
        }
    }

    /// The node that has a slot now.
    pub(crate) async fn primary(&self, slot: Option<Slot>, deadline: Instant) -> Result<Arc<Node>> {
        self.known(deadline).await?;
        let topology = self.inner.topology.load();
        let shard = topology.shard(slot, self.inner.chance());
        match shard {
            Some(shard) => Ok(shard.primary.clone()),
            None => {
                self.inner.wanted.notify_one();
                Err(Error::connect(&"the cluster".into(), "no node has this key's slot"))
            }
        }
    }
}

impl Inner {
    /// Queues a command where the map says, if a connection is open there.
    pub(crate) fn send(
        &self,
        command: &Command,
        deadline: Instant,
    ) -> Option<Result<Reply<Value>>> {
        let topology = self.topology.load();
        let shard = topology.shard(command.slot(), 0)?;
        if let Some(replica) = self.replica_for(command, shard) {
            self.counters.replica_reads.add(1);
            return replica.try_send(Purpose::Reading, command, deadline);
        }
        shard.primary.try_send(Purpose::Shared, command, deadline)
    }

    fn replica_for<'s>(
        &self,
        command: &Command,
        shard: &'s crate::topology::Shard,
    ) -> Option<&'s Arc<Node>> {
        let from = command.reads_from().unwrap_or(&self.config.read_from);
        let ReadFrom::Replicas { max_lag } = from else { return None };
        if !command.route().read_only {
            return None;
        }
        self.lag.fetch_min(crate::replicas::millis(*max_lag), Ordering::Relaxed);
        self.lag_asked.store(crate::replicas::clock(), Ordering::Relaxed);
        shard.replica(*max_lag, self.config.zone.as_deref())
    }

    async fn attempt(&self, work: Work<'_>, aim: &Aim, deadline: Instant) -> Result<Value> {
        let command = work.command;
        let (node, purpose) = match aim {
            Aim::Node(node) | Aim::Ask(node) => (node.clone(), Purpose::Shared),
            Aim::Map | Aim::Primary => {
                let topology = self.topology.load();
                let Some(shard) = topology.shard(command.slot(), self.chance()) else {
                    self.wanted.notify_one();
                    let error = self.refreshed.borrow().1.clone();
                    let unknown =
                        || Error::connect(&"the servers".into(), "nobody serves this key yet");
                    return Err(error.unwrap_or_else(unknown));
                };
                let replica = self.replica_for(command, shard).filter(|_| matches!(aim, Aim::Map));
                match replica {
                    Some(replica) => (replica.clone(), Purpose::Reading),
                    None => (shard.primary.clone(), Purpose::Shared),
                }
            }
        };
        let connection = node.connection(purpose, deadline).await?;
        connection.note_use(command);
        let commands = if work.batch.is_empty() { &[command] } else { work.batch };
        let replies = connection.call(matches!(aim, Aim::Ask(_)), commands, deadline).await?;
        Ok(crate::transaction::outcome(replies))
    }

    fn judge_refusal(
        &self,
        command: &Command,
        refusal: ServerError,
        aim: &Aim,
        cause: &mut Option<Error>,
    ) -> Verdict {
        let again = match refusal.code() {
            "MOVED" | "ASK" => return self.redirect(command, refusal, aim, cause),
            UNCERTAIN => return self.judge_failure(command, Error::of_reply(refusal), cause),
            // The server ran nothing, and will soon.
            "TRYAGAIN" | "BUSY" => true,
            "CLUSTERDOWN" | "LOADING" | "MASTERDOWN" | "READONLY" => {
                self.wanted.notify_one();
                true
            }
            _ => false,
        };
        if !again {
            return Verdict::Fail(Error::Server(refusal));
        }
        *cause = Some(Error::Server(refusal));
        Verdict::Later
    }

    /// Follows `MOVED slot host:port` and `ASK slot host:port`.
    fn redirect(
        &self,
        command: &Command,
        refusal: ServerError,
        aim: &Aim,
        cause: &mut Option<Error>,
    ) -> Verdict {
        let mut words = refusal.text().split(' ');
        let (kind, slot, place) = (words.next(), words.next(), words.next().unwrap_or_default());
        let slot = slot.and_then(|slot| slot.parse().ok()).and_then(Slot::new);
        let (Some(slot), Some((host, port))) = (slot, place.rsplit_once(':')) else {
            return Verdict::Fail(Error::Server(refusal));
        };
        // An empty host means the one that was asked.
        let asked = match aim {
            Aim::Node(node) | Aim::Ask(node) => Some(node.address.clone()),
            Aim::Map | Aim::Primary => {
                let topology = self.topology.load();
                topology.shard(command.slot(), 0).map(|shard| shard.primary.address.clone())
            }
        };
        let own = asked.as_deref().and_then(|it| it.rsplit_once(':')).map_or("", |(host, _)| host);
        *cause = Some(Error::Server(refusal.clone()));
        let names = self.host_names.lock();
        let host = match names.host(host, port) {
            Some("" | "?") => own.to_owned(),
            Some(host) if host.contains(':') && !host.starts_with('[') => format!("[{host}]"),
            Some(host) => host.to_owned(),
            None => {
                // The certificate of a new node cannot be checked before its name is known.
                self.wanted.notify_one();
                return Verdict::Later;
            }
        };
        drop(names);
        let address = self.config.mapped(format!("{host}:{port}"));
        let node = self.node(&address);
        if kind == Some("ASK") {
            self.counters.asked.add(1);
            return Verdict::Redirect(Aim::Ask(node));
        }
        self.counters.moved.add(1);
        if self.topology.load().moved(slot, &address) {
            self.slot_changed(slot.index());
        }
        self.wanted.notify_one();
        Verdict::Redirect(Aim::Node(node))
    }

    fn judge_failure(&self, command: &Command, error: Error, cause: &mut Option<Error>) -> Verdict {
        let again = match &error {
            Error::Connect { .. } => true,
            Error::Disconnected { sent, .. } => !sent || command.may_repeat(),
            Error::Overloaded { .. } => {
                *cause = Some(error);
                return Verdict::Later;
            }
            _ => false,
        };
        if matches!(
            error,
            Error::Connect { .. } | Error::Disconnected { .. } | Error::Timeout { .. }
        ) {
            self.wanted.notify_one();
        }
        if !again {
            return Verdict::Fail(error);
        }
        *cause = Some(error);
        Verdict::Later
    }

    /// The handle of an address.
    pub(crate) fn node(&self, address: &Arc<str>) -> Arc<Node> {
        let mut nodes = self.nodes.lock();
        if let Some(node) = nodes.iter().find(|node| node.address == *address) {
            return node.clone();
        }
        let node = Node::new(address.clone(), self.config.clone(), self.counters.clone());
        nodes.push(node.clone());
        node
    }

    pub(crate) fn slot_changed(&self, slot: usize) {
        if let Some(changes) = self.slot_changes.get(slot) {
            changes.fetch_add(1, Ordering::Release);
        }
    }

    /// A success pays for a share of a retry.
    fn earn(&self) {
        let max = i64::from(self.config.retry_reserve) * 1000;
        if self.budget.load(Ordering::Relaxed) < max {
            // In thousandths; the ratio lies between 0 and 1.
            #[expect(clippy::cast_possible_truncation, reason = "at most 1000")]
            let share = (self.config.retry_ratio * 1000.0) as i64;
            self.budget.fetch_add(share, Ordering::Relaxed);
        }
    }

    fn spend(&self) -> bool {
        let allowed = self.budget.fetch_sub(1000, Ordering::Relaxed) >= 1000;
        if allowed {
            self.counters.retries.add(1);
        } else {
            self.budget.fetch_add(1000, Ordering::Relaxed);
            self.counters.retries_denied.add(1);
        }
        allowed
    }

    /// Doubles with each try, and is spread so that callers do not come back together.
    fn pause(&self, tries: u32) -> Duration {
        let pause = (PAUSE_MIN * 2_u32.saturating_pow(tries.min(10))).min(PAUSE_MAX);
        pause.mul_f64(0.5 + self.rng.lock().unit_f64())
    }

    pub(crate) fn chance(&self) -> usize {
        self.rng.lock().below_usize(1 << 30)
    }

    pub(crate) fn random(&self) -> u64 {
        self.rng.lock().next_u64()
    }

    pub(crate) fn unit(&self) -> f64 {
        self.rng.lock().unit_f64()
    }
}

/// Completes a time-out that a connection reported with what only the caller knows.
pub(crate) fn within(error: Error, timeout: Duration, cause: Option<Error>) -> Error {
    match error {
        Error::Timeout { address, .. } => {
            Error::Timeout { address, timeout, cause: cause.map(|error| error.to_string().into()) }
        }
        other => other,
    }
}

/// The time is up after failures that might have been overcome.
fn overdue(error: Error, timeout: Duration) -> Error {
    let address = match &error {
        Error::Connect { address, .. }
        | Error::Disconnected { address, .. }
        | Error::Overloaded { address } => address.clone(),
        _ => "the server".into(),
    };
    Error::Timeout { address, timeout, cause: Some(error.to_string().into()) }
}
