//! What a load or a write records before it begins, so that an invalidation of its tags meanwhile keeps its value out.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use crate::command::Command;
use crate::config::ReadFrom;
use crate::error::{Error, Result};
use crate::replicas::clock;

use super::Shared;
use super::entry::TagStamp;
use super::parts::{Form, Inherited, Names};
use super::policy::Policy;
use super::store::{Store, is_lacking, ttl_millis};
use super::tag_names::{self, NAME_BYTES_MAX, NAMES_MAX};

/// For so many milliseconds, a server's answer about its abilities counts. It may be replaced.
const PROBE_INTERVAL: u64 = 60_000;

/// The state of a value's tags before its load.
#[derive(Clone, PartialEq)]
pub(super) enum Basis {
    /// The reply of CACHE.TICKET. The server checks and indexes the tags.
    Ticket(Bytes),
    Stamps(Vec<TagStamp>),
}

impl Basis {
    pub(super) fn form(&self, policy: &Policy) -> Form {
        policy.form(matches!(self, Self::Ticket(_)))
    }

    /// The options with which the server checks a value against the invalidations of its key and its tags.
    pub(super) fn options(&self, age: Duration, holdoff: Duration) -> Vec<Vec<u8>> {
        let Self::Ticket(ticket) = self else { return Vec::new() };
        let mut words = vec![b"TICKET".to_vec(), ticket.to_vec()];
        for (name, time) in [("AGE", age), ("HOLDOFF", holdoff)] {
            if !time.is_zero() {
                words.extend([name.into(), ttl_millis(time).to_string().into_bytes()]);
            }
        }
        words
    }
}

impl<V> Shared<V> {
    /// Takes a ticket where that is possible and allowed, and otherwise reads the stamps.
    pub(super) async fn basis(&self, key: &[u8], policy: &Policy, may_name: bool) -> Result<Basis> {
        match self.ticket(key, policy, may_name).await? {
            Some(ticket) => Ok(Basis::Ticket(ticket)),
            None => self.stamps(policy).await.map(Basis::Stamps),
        }
    }

    pub(super) async fn ticket(
        &self,
        key: &[u8],
        policy: &Policy,
        may_name: bool,
    ) -> Result<Option<Bytes>> {
        if !may_name || policy.tags.len() > NAMES_MAX / 2 || self.names(policy).is_none() {
            return Ok(None);
        }
        let ticket = self.store.ask_ticket(key, &[]).await?.into_iter().next();
        let is_usable = ticket.is_some()
            && if policy.tags.is_empty() { !self.is_unindexed() } else { self.can_index().await };
        Ok(ticket.filter(|_| is_usable))
    }

    /// The policy's tags in both scopes. `None` if one is too long for the server.
    pub(super) fn names(&self, policy: &Policy) -> Option<Names> {
        let names = policy.tags.iter().flat_map(|tag| self.tag_names(tag));
        names.map(|name| (name.len() <= NAME_BYTES_MAX).then(|| name.into())).collect()
    }

    /// All names of an entry. Its own tags stay in its own scope, where readers and the libraries of every release look for them.
    pub(super) async fn names_to_store(&self, policy: &Policy, more: &Inherited) -> Option<Names> {
        let mut names = self.names(policy)?;
        names.extend(more.names().cloned());
        if names.is_empty() {
            return Some(names);
        }
        self.note_named();
        let own = policy.tags.iter().map(|tag| self.tag_name(tag).into()).collect();
        let names = tag_names::fitted(names, &own)?;
        self.can_index().await.then_some(names)
    }

    /// Lets the backlog know that this cache must be emptied if it cannot remember all names.
    pub(super) fn note_named(&self) {
        if !self.has_names.load(Ordering::Relaxed) && !self.has_names.swap(true, Ordering::Relaxed)
        {
            self.store.client.inner.backlog.note_named(self.key(b"", 0));
        }
    }

    fn is_unindexed(&self) -> bool {
        clock() < self.unindexed_until.load(Ordering::Relaxed)
    }

    /// Whether names can be invalidated. They cannot while a primary is no Larder, or if the user lacks the right.
    async fn can_index(&self) -> bool {
        let next = clock() + PROBE_INTERVAL;
        if clock() >= self.next_probe.load(Ordering::Relaxed) {
            let probe = self.store.client.invalidate_tags([self.tag_name("\0probe")]);
            if let Ok(Err(error)) = tokio::time::timeout(self.store.patience, probe).await
                && (is_lacking(&error) || error.has_code("NOPERM") || error.has_code("MIXED"))
            {
                tracing::debug!(%error, cache = &*self.name, "no indexed tags: using stamps");
                self.unindexed_until.store(next, Ordering::Relaxed);
            }
            self.next_probe.store(next, Ordering::Relaxed);
        }
        !self.is_unindexed()
    }
}

impl Store {
    /// Tells a key's server that a loader reads it. Returns further names for the outer value.
    pub(super) async fn announce_part(&self, key: &[u8]) -> Result<Vec<Bytes>> {
        Ok(self.ask_ticket(key, &["PART"]).await?.into_iter().skip(1).collect())
    }

    /// Whether CACHE.TICKET is worth a try on the server of a key.
    pub(super) fn may_have_tickets(&self, key: &[u8]) -> bool {
        let node = self.server(Some(larder_base::Slot::of_key(key)));
        self.may_have_commands(key)
            && node.is_none_or(|it| it.ticketless_until.load(Ordering::Relaxed) <= clock())
    }

    /// The reply is empty if the server lacks the command.
    async fn ask_ticket(&self, key: &[u8], options: &[&str]) -> Result<Vec<Bytes>> {
        if !self.may_have_tickets(key) {
            return Ok(Vec::new());
        }
        let command = Command::read("CACHE.TICKET", key).args(options).read_from(ReadFrom::Primary);
        match self.run(&command).await.and_then(|reply| reply.into()) {
            Err(error @ Error::Server(_)) if is_lacking(&error) => {
                if let Some(node) = self.server(command.slot()) {
                    node.ticketless_until.store(clock() + PROBE_INTERVAL, Ordering::Relaxed);
                }
                Ok(Vec::new())
            }
            outcome => outcome,
        }
    }
}
