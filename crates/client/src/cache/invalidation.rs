//! Invalidations on the server, and their repetition in the background after a failure. Knows no value types.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use larder_base::Slot;

use crate::backlog::{Owed, Slots, Tombstone};
use crate::client::{Client, Inner};
use crate::command::Command;
use crate::error::{Error, Result};
use crate::join::join_all;
use crate::routing::Join;

use super::change::Change;
use super::entry::{Head, Kind};
use super::store::{Store, is_lacking};
use super::tag_names::{self, NAME_BYTES_MAX, family};

/// Whether a key belongs to a write-behind queue of the Python or Node library, whose writes the database lacks.
fn is_write_queue(key: &[u8]) -> bool {
    key.split(|byte| *byte == 0).skip(1).any(|rest| rest.starts_with(b"writes{"))
}

/// The pause between two tries of a failed invalidation.
const RETRY: Duration = Duration::from_millis(250);
/// For this long, [`Client::close`] waits for a server that cannot be reached.
const LAST_TRY: Duration = Duration::from_secs(5);
/// Keys that are sent together.
const PAGE: usize = 256;
/// The time that a server gets for a pass over all its keys.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(60);

/// What becomes of a key whose source has changed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Deleted,
    /// It already holds the new value, or a tombstone.
    Replaced,
}

/// An invalidation that is under way. Unless it is marked as done, it goes to the backlog: after an error, and also if
/// the caller drops the future.
#[must_use]
pub(super) struct Duty<'c> {
    client: &'c Client,
    keys: Vec<(Vec<u8>, Owed)>,
    /// Stands for all keys that begin with it.
    prefix: Option<Vec<u8>>,
}

impl<'c> Duty<'c> {
    pub(super) fn keys(client: &'c Client, keys: Vec<(Vec<u8>, Owed)>) -> Self {
        Self { client, keys, prefix: None }
    }

    pub(super) fn prefix(client: &'c Client, prefix: Vec<u8>) -> Self {
        Self { client, keys: Vec::new(), prefix: Some(prefix) }
    }

    pub(super) fn done(mut self) {
        (self.keys, self.prefix) = (Vec::new(), None);
    }
}

impl Drop for Duty<'_> {
    fn drop(&mut self) {
        if self.keys.is_empty() && self.prefix.is_none() {
            return;
        }
        let inner = &self.client.inner;
        self.keys.drain(..).for_each(|(key, owed)| inner.backlog.add(key, owed));
        if let Some(prefix) = &self.prefix {
            inner.backlog.add_all(prefix);
        }
        if let Ok(runtime) = tokio::runtime::Handle::try_current()
            && !inner.backlog.attended.swap(true, Ordering::Relaxed)
        {
            runtime.spawn(attend(Arc::downgrade(inner)));
        }
    }
}

/// Repeats failed invalidations for as long as the client lives.
async fn attend(client: Weak<Inner>) {
    loop {
        tokio::time::sleep(RETRY).await;
        let Some(inner) = client.upgrade() else { return };
        if inner.backlog.is_used() {
            let patience = inner.config.timeout;
            Store::new(Client { inner }, true, patience).repeat_backlog().await;
        }
    }
}

impl Client {
    /// Sends the invalidations that have failed so far, and waits up to 5 seconds for that. Call it before the process exits.
    /// What cannot be sent is logged, as it is when the last clone of a client is dropped. Other clones stay usable.
    pub async fn close(self) -> Result<()> {
        let store = Store::new(self.clone(), true, self.inner.config.timeout);
        let send = async {
            while self.inner.backlog.is_used() {
                store.sibling().repeat_backlog().await;
                if self.inner.backlog.is_used() {
                    tokio::time::sleep(RETRY).await;
                }
            }
        };
        tokio::time::timeout(LAST_TRY, send).await.map_err(|_| {
            self.inner.backlog.report_loss();
            Error::Timeout { address: "the cache server".into(), timeout: LAST_TRY, cause: None }
        })
    }
}

impl Store {
    /// Deletes entries, leases included.
    pub(super) async fn delete(&self, keys: &[impl AsRef<[u8]>]) -> Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        let delete = Command::split("DEL", Join::Sum).args(keys.iter().map(AsRef::as_ref));
        let deleted = self.client.run(&delete.repeatable()).await;
        keys.iter().for_each(|key| self.forget(key.as_ref()));
        deleted.map(|_| ())
    }

    /// Tells the servers that the source of keys has changed, so that the entries which were built from them go too.
    pub(super) async fn announce(&self, keys: &[impl AsRef<[u8]>], fate: Fate) -> Result<()> {
        let (mut unannounced, mut outcome) = (Vec::new(), Ok(()));
        for page in keys.chunks(PAGE) {
            let page: Vec<&[u8]> = page.iter().map(AsRef::as_ref).collect();
            let replies = join_all(page.iter().map(|key| self.announce_one(key, fate))).await;
            for (key, reply) in page.into_iter().zip(replies) {
                self.forget(key);
                self.forget_name(key);
                match reply {
                    Ok(false) if fate == Fate::Deleted => unannounced.push(key),
                    Ok(_) => {}
                    Err(error) => outcome = Err(error),
                }
            }
        }
        self.delete(&unannounced).await.and(outcome)
    }

    /// Returns false if the server or the user lacks the command.
    async fn announce_one(&self, key: &[u8], fate: Fate) -> Result<bool> {
        if !self.may_have_commands(key) {
            return Ok(false);
        }
        let command = Command::write("CACHE.CHANGED", key).repeatable();
        let command = if fate == Fate::Replaced { command.arg("KEEP") } else { command };
        match self.client.run(&command.arg("TAG").arg(family(key))).await {
            Err(error) if is_lacking(&error) || error.has_code("MIXED") => Ok(false),
            outcome => outcome.map(|_| true),
        }
    }

    /// Deletes the entries that the server has indexed under a tag. A user may have the right to only its first name.
    pub(super) async fn invalidate_indexed(&self, names: &[String]) -> Result<()> {
        let outcome = match (self.invalidate_names(names).await, names.split_first()) {
            (Err(error), Some((own, [_, ..]))) if error.has_code("NOPERM") => {
                self.invalidate_names(std::slice::from_ref(own)).await
            }
            (outcome, _) => outcome,
        };
        names.iter().for_each(|name| self.forget_name(name.as_bytes()));
        outcome
    }

    /// Stamps must keep working where the servers lack the command.
    async fn invalidate_names(&self, names: &[String]) -> Result<()> {
        const UNSUPPORTED: [&str; 2] = ["unknown command", "unsupported command"];
        // No entry has a longer tag.
        let names = names.iter().map(String::as_bytes).filter(|it| it.len() <= NAME_BYTES_MAX);
        let tags: Vec<&[u8]> = names.flat_map(|name| [name, family(name)]).collect();
        if tags.is_empty() {
            return Ok(());
        }
        // A load that begins during the first pass may read an entry that the pass has yet to delete.
        let twice = async {
            self.client.invalidate_tags(tags.iter().copied()).await?;
            self.client.invalidate_tags(tags.iter().copied()).await
        };
        match twice.await {
            Err(Error::Server(it)) if UNSUPPORTED.iter().any(|text| it.text().contains(text)) => {
                Ok(())
            }
            Err(error) if error.has_code("MIXED") => {
                tracing::warn!(%error, "entries with indexed tags were not invalidated");
                Ok(())
            }
            outcome => outcome.map(drop),
        }
    }

    /// Replaces a value that is older than the tombstone.
    pub(super) async fn bury(&self, key: &[u8], tombstone: Tombstone) -> Result<()> {
        let entry = marker(tombstone);
        let buried = self.change(key, &Change::Bury { entry: &entry, ttl: tombstone.ttl }).await;
        self.forget(key);
        buried?;
        self.bury_elsewhere(key, tombstone).await?;
        self.announce(&[key], Fate::Replaced).await
    }

    /// Replaces the value in the other regions with the tombstone.
    pub(super) async fn bury_elsewhere(&self, key: &[u8], tombstone: Tombstone) -> Result<()> {
        self.invalidate_elsewhere(key, Some((&marker(tombstone), tombstone.ttl))).await
    }

    /// Deletes the keys that begin with `prefix`, in the slots that `chosen` accepts. In a region it deletes them in all slots,
    /// because SCAN misses the keys that only other regions hold.
    pub(super) async fn sweep(&self, prefix: &[u8], chosen: impl Fn(Slot) -> bool) -> Result<()> {
        let pattern: String =
            String::from_utf8_lossy(prefix).chars().flat_map(escaped).chain(['*']).collect();
        match self.client.query::<String>(crate::cmd("INFO").arg("regions").repeatable()).await {
            Ok(info) if info.contains("regions_enabled:1") => {
                return self.client.invalidate_matching(pattern, SWEEP_TIMEOUT).await.map(drop);
            }
            Ok(_) | Err(Error::Server(_)) => {}
            Err(error) => return Err(error),
        }
        let mut keys = Vec::new();
        let visit = |page: Vec<bytes::Bytes>| {
            let entries = page.into_iter().filter(|key| !is_write_queue(key));
            keys.extend(entries.filter(|key| chosen(Slot::of_key(key))));
        };
        self.client.scan(&pattern, visit).await?;
        for page in keys.chunks(PAGE) {
            self.delete(page).await?;
        }
        Ok(())
    }

    /// Ends the near caches' entries for a key that this process has changed, without waiting for the server's notice.
    pub(super) fn forget(&self, key: &[u8]) {
        if let Some(tracker) = self.client.inner.tracker.get() {
            tracker.forget(key);
        }
    }

    /// The same for the entries that have a tag, or were built from a key.
    fn forget_name(&self, name: &[u8]) {
        self.forget(tag_names::of_key(name));
        self.forget(family(name));
    }

    /// Tries everything in the backlog once.
    async fn repeat_backlog(&self) {
        let backlog = &self.client.inner.backlog;
        let (mut after, mut failed) = (None::<Vec<u8>>, false);
        loop {
            let mut page = backlog.page(after.as_deref(), PAGE);
            let outcomes = join_all(page.iter().map(|(key, owed)| self.repeat(key, owed))).await;
            failed |= outcomes.iter().any(Result::is_err);
            let Some((last, _)) = page.pop() else { break };
            after = Some(last);
        }
        // A sweep scans every primary, which is wasted while one of them is away.
        if !failed {
            backlog.list_named();
            for (prefix, slots) in backlog.slots() {
                self.repeat_slots(&prefix, &slots).await;
            }
        }
    }

    async fn repeat(&self, key: &[u8], owed: &Owed) -> Result<()> {
        if owed.delete && owed.names.is_empty() {
            self.announce(&[key], Fate::Deleted).await?;
        } else if owed.delete {
            self.run(&Command::write("DEL", key).repeatable()).await?;
            self.invalidate_indexed(&owed.names).await?;
            self.forget(key);
        }
        if let Some(tombstone) = owed.tombstone {
            self.bury(key, tombstone).await?;
        }
        self.client.inner.backlog.settle(key, owed);
        Ok(())
    }

    async fn repeat_slots(&self, prefix: &[u8], slots: &Slots) {
        match self.sweep(prefix, |slot| slots.contains_key(&slot)).await {
            Ok(()) => self.client.inner.backlog.settle_slots(prefix, slots),
            Err(error) => tracing::debug!(%error, "cannot repeat invalidations yet"),
        }
    }
}

/// The entry that keeps values out which are older than the tombstone.
fn marker(tombstone: Tombstone) -> Vec<u8> {
    let mut entry = Vec::new();
    Head { version: tombstone.version, ..Head::new(Kind::Buried) }.encode(&mut entry);
    entry
}

/// A letter of a name as it stands in a pattern.
fn escaped(letter: char) -> impl Iterator<Item = char> {
    let special = ['*', '?', '[', ']', '\\'].contains(&letter);
    special.then_some('\\').into_iter().chain([letter])
}
