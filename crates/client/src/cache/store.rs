//! The cache's way to the servers: reads and atomic changes. A primary that fails is left alone for a while, so that an
//! application does not wait for it at every call.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use larder_base::Slot;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use crate::client::Client;
use crate::command::{Command, cmd};
use crate::error::{Error, Result};
use crate::join::join_all;
use crate::node::Node;
use crate::replicas::clock;
use crate::value::Value;

use super::breaker::Breakers;
use super::change::{Change, Changed, Step};
use super::entry::HEAD;

/// For how long, in milliseconds, a server that refused Larder's commands is not asked for them again. It may be replaced.
const LEASELESS: u64 = 600_000;
/// The slowest transfer that is waited for, in bytes per millisecond: a large value gets more time than the patience.
const BYTES_PER_MILLI: usize = 2048;
/// The most tasks that release leases in the background. Further leases expire by themselves.
const RELEASES_MAX: usize = 1000;

/// Access to the entries of a cache.
pub(super) struct Store {
    pub(super) client: Client,
    /// How long one step may take.
    pub(super) patience: Duration,
    breakers: Breakers,
    /// Stands for the address of a slot whose primary is not known.
    unknown: Arc<str>,
    /// Whether to use nothing but `WATCH`.
    only_watch: bool,
    /// The server refuses scripts: `WATCH` does the same in more steps.
    scriptless: AtomicBool,
    /// A missing right has been logged.
    warned: AtomicBool,
    pub(super) releases: Arc<Semaphore>,
}

impl Store {
    pub(super) fn new(client: Client, scripts: bool, patience: Duration) -> Self {
        Self {
            client,
            patience,
            breakers: Breakers::default(),
            unknown: "the cache server".into(),
            only_watch: !scripts,
            scriptless: AtomicBool::new(false),
            warned: AtomicBool::new(false),
            releases: Arc::new(Semaphore::new(RELEASES_MAX)),
        }
    }

    /// A store with the same settings, for a background task.
    pub(super) fn sibling(&self) -> Self {
        Self::new(self.client.clone(), !self.only_watch, self.patience)
    }

    /// How long a step may take that transfers so many bytes.
    pub(super) fn patience_for(&self, bytes: usize) -> Duration {
        let millis = u32::try_from(bytes / BYTES_PER_MILLI).unwrap_or(u32::MAX);
        self.patience + Duration::from_millis(millis.into())
    }

    pub(super) async fn run(&self, command: &Command) -> Result<Value> {
        self.run_within(command, self.patience).await
    }

    /// Sends commands together. Each succeeds or fails by itself.
    pub(super) async fn run_all(
        &self,
        commands: &[Command],
        limit: Duration,
    ) -> Vec<Result<Value>> {
        match commands {
            [command] => vec![self.run_within(command, limit).await],
            _ => join_all(commands.iter().map(|command| self.run_within(command, limit))).await,
        }
    }

    async fn run_within(&self, command: &Command, limit: Duration) -> Result<Value> {
        let address = self.admit(command.slot())?;
        let reply = self.client.run_until(command, Instant::now() + limit, limit).await;
        self.note(&address, reply.as_ref().err());
        reply
    }

    /// Changes an entry by the rules of [`Change`].
    pub(super) async fn change(&self, key: &[u8], change: &Change<'_>) -> Result<Changed> {
        let address = self.admit(Some(Slot::of_key(key)))?;
        let limit = self.patience_for(change.bytes());
        let changed = timeout(limit, self.try_change(key, change, limit)).await;
        let changed = changed.unwrap_or_else(|_| {
            Err(Error::Timeout { address: address.clone(), timeout: limit, cause: None })
        });
        self.note(&address, changed.as_ref().err());
        changed
    }

    /// Whether the last call to the primary of a key failed.
    pub(super) fn is_failing(&self, key: &[u8]) -> bool {
        self.breakers.is_failing(&self.address(Some(Slot::of_key(key))))
    }

    async fn try_change(
        &self,
        key: &[u8],
        change: &Change<'_>,
        limit: Duration,
    ) -> Result<Changed> {
        if self.only_watch {
            return self.change_watched(key, change, limit).await;
        }
        let (request, arguments) = change.request();
        let command = || {
            Command::write(request.command, key)
                .args(&arguments)
                .args(change.ticket())
                .timeout(limit)
        };
        match self.change_by_command(key, command).await {
            Ok(Some(changed)) => return Ok(changed),
            Ok(None) if change.ticket().is_empty() => {}
            // Another kind of server has taken the key over since the ticket, and cannot check it.
            Ok(None) => return Ok(Changed::No),
            Err(error) => return Err(error),
        }
        if !self.scriptless.load(Ordering::Relaxed) {
            match changed(request.script.run_within(&self.client, &[key], &arguments, limit).await)
            {
                Err(error) if is_lacking(&error) => {
                    tracing::info!(%error, "the server runs no scripts: using WATCH");
                    self.scriptless.store(true, Ordering::Relaxed);
                }
                outcome => return outcome,
            }
        }
        self.change_watched(key, change, limit).await
    }

    /// Whether Larder's own commands are worth a try on the server of a key.
    pub(super) fn may_have_commands(&self, key: &[u8]) -> bool {
        let is_refused = |node: Arc<Node>| node.leaseless_until.load(Ordering::Relaxed) > clock();
        !self.only_watch && !self.server(Some(Slot::of_key(key))).is_some_and(is_refused)
    }

    /// The same by Larder's own command; nothing where the key's server has none. A cluster may have both kinds.
    async fn change_by_command(
        &self,
        key: &[u8],
        command: impl FnOnce() -> Command,
    ) -> Result<Option<Changed>> {
        let slot = Some(Slot::of_key(key));
        if !self.may_have_commands(key) {
            return Ok(None);
        }
        match changed(self.client.query(command()).await) {
            Err(error) if is_lacking(&error) => {
                // A redirect may have changed the map. Where it changed nothing (ASK), a server is spared its commands
                // for a while, and runs scripts.
                if let Some(node) = self.server(slot) {
                    tracing::debug!(server = &*node.address, %error, "no leases: using scripts");
                    node.leaseless_until.store(clock() + LEASELESS, Ordering::Relaxed);
                }
                Ok(None)
            }
            outcome => outcome.map(Some),
        }
    }

    /// Deletes a key in the other regions, if the server is one of several, or replaces it there with an entry and its TTL.
    pub(super) async fn invalidate_elsewhere(
        &self,
        key: &[u8],
        marker: Option<(&[u8], u64)>,
    ) -> Result<()> {
        let slot = Some(Slot::of_key(key));
        let is_refused = |node: Arc<Node>| node.regionless_until.load(Ordering::Relaxed) > clock();
        if self.only_watch || self.server(slot).is_some_and(is_refused) {
            return Ok(());
        }
        let mut command = Command::write("REGION.INVALIDATE", key).repeatable();
        if let Some((entry, ttl)) = marker {
            command = command.arg(entry).arg(ttl);
        }
        // A missing right is logged.
        match (self.run(&command).await, self.server(slot)) {
            (Err(error), Some(node)) if is_lacking(&error) => {
                node.regionless_until.store(clock() + LEASELESS, Ordering::Relaxed);
                Ok(())
            }
            (outcome, _) => outcome.map(drop),
        }
    }

    /// The server that has a slot, as far as is known.
    pub(super) fn server(&self, slot: Option<Slot>) -> Option<Arc<Node>> {
        let map = self.client.inner.topology.load();
        map.shard(slot, 0).map(|shard| shard.primary.clone())
    }

    /// The same by plain commands. A change by others in between begins it anew.
    async fn change_watched(
        &self,
        key: &[u8],
        change: &Change<'_>,
        limit: Duration,
    ) -> Result<Changed> {
        let deadline = Instant::now() + limit;
        if let Change::Take { entry, ttl, .. } = change {
            // Nearly always there is no entry, and no connection of its own is needed.
            if self.client.query(set_new(key, entry, *ttl).timeout(limit)).await? {
                return Ok(Changed::Yes);
            }
        }
        loop {
            let watched = self.client.watch(&[key]).await?;
            let head =
                watched.query::<Vec<u8>>(cmd("GETRANGE").key(key).arg(0_u64).arg(HEAD - 1)).await;
            let step = match head {
                Ok(head) => change.decide(&head),
                Err(error) if error.has_code("WRONGTYPE") => Step::Nothing(Changed::Foreign),
                Err(error) => return Err(error),
            };
            let commands = match step {
                Step::Nothing(outcome) => {
                    watched.release().await?;
                    return Ok(outcome);
                }
                Step::Set(entry, ttl) => {
                    vec![Command::write("SET", key).arg(entry).arg("PX").arg(ttl)]
                }
                Step::Delete => vec![Command::write("DEL", key)],
                Step::Lease(lease, ttl) => {
                    let left: i64 = watched.query(Command::read("PTTL", key)).await?;
                    let mut commands = vec![Command::write("SETRANGE", key).arg(4_u64).arg(lease)];
                    if u64::try_from(left).is_ok_and(|left| left < ttl) {
                        commands.push(Command::write("PEXPIRE", key).arg(ttl));
                    }
                    commands
                }
            };
            if let Some(replies) = watched.commit_within(&commands, limit).await? {
                replies.into_iter().try_for_each(Value::into::<()>)?;
                return Ok(Changed::Yes);
            }
            if Instant::now() >= deadline {
                return Err(Error::usage("others changed the entry again and again"));
            }
        }
    }

    fn address(&self, slot: Option<Slot>) -> Arc<str> {
        let map = self.client.inner.topology.load();
        map.shard(slot, 0).map_or(&self.unknown, |shard| &shard.primary.address).clone()
    }

    /// The address of a slot's primary, unless that is being left alone.
    fn admit(&self, slot: Option<Slot>) -> Result<Arc<str>> {
        let address = self.address(slot);
        if self.breakers.admit(&address, clock) {
            return Ok(address);
        }
        Err(Error::connect(&address, "it is left alone for a second after repeated failures"))
    }

    /// Counts failures to reach a primary; its refusals are none.
    fn note(&self, address: &Arc<str>, error: Option<&Error>) {
        let server = &**address;
        match error {
            Some(
                error @ (Error::Connect { .. }
                | Error::Login { .. }
                | Error::Disconnected { .. }
                | Error::Timeout { .. }
                | Error::Protocol { .. }
                | Error::Overloaded { .. }),
            ) => {
                if self.breakers.failed(address, clock()) {
                    tracing::warn!(%error, server, "unreachable: its keys go to the loader");
                }
            }
            Some(error)
                if error.has_code("NOPERM") && !self.warned.swap(true, Ordering::Relaxed) =>
            {
                tracing::warn!(%error, server, "the user lacks a right that the cache needs");
            }
            Some(error @ Error::Server(refusal))
                if refusal.text().contains("cannot be merged between regions")
                    && !self.warned.swap(true, Ordering::Relaxed) =>
            {
                tracing::warn!(%error, server, "nothing is cached under a shared prefix: give the cache an invalidate prefix");
            }
            _ => self.breakers.answered(address),
        }
    }
}

/// Creates an entry where there is no key.
pub(super) fn set_new(key: &[u8], entry: &[u8], ttl: u64) -> Command {
    Command::write("SET", key).arg(entry).arg("NX").arg("PX").arg(ttl)
}

/// Reads the reply of a script or command.
fn changed(reply: Result<i64>) -> Result<Changed> {
    match reply {
        Ok(1) => Ok(Changed::Yes),
        Ok(0) => Ok(Changed::No),
        Ok(_) => Ok(Changed::Foreign),
        Err(error) if error.has_code("WRONGTYPE") => Ok(Changed::Foreign),
        Err(error) => Err(error),
    }
}

/// The server does not know the command, or this user must not run it. A forbidden key says nothing about that.
pub(super) fn is_lacking(error: &Error) -> bool {
    let Error::Server(refusal) = error else { return false };
    (refusal.code() == "NOPERM" && !refusal.text().contains("to access"))
        || ["unknown command", "unsupported command"].iter().any(|it| refusal.text().contains(it))
}

/// A TTL in milliseconds, at least one.
pub(super) fn ttl_millis(ttl: Duration) -> u64 {
    crate::commands::ttl_millis(ttl)
}
