//! The keys that a restore concerns: all, those of one shard, those that match patterns, or those that never leave a region.
//!
//! A group of regions has newer values of the shared keys, and an `invalidate` key from a backup may have been invalidated since. So a
//! restore of a region's own keys writes and deletes neither, and nothing reaches another region. A kept `invalidate` key is no
//! cached copy, and exists only in its region. It is written, but never deleted, because that deletion would travel.

use std::sync::Arc;

use larder_base::{DatabaseSet, glob};
use larder_cluster::layout::{Address, Node, ranges_text};
use larder_regions::{Mode, Settings};
use larder_remote::{Connection, Error};
use larder_store::kept::Kept;

use super::{Wanted, connection, primaries};
use crate::backup::total;
use crate::eviction_rules::EvictionRules;
use crate::info::Info;
use crate::kept;
use crate::operation::{Failure, Session, in_each_database};
use crate::regions::{scan, settings_at};

/// The advice that precedes all other ways to restore into a region.
pub const OFFER: &str = "To restore only this region's own keys, and leave the shared and cached keys alone, add --local.";

/// The keys that a restore concerns. The default is all keys.
#[derive(Clone, Default)]
pub struct Scope {
    /// Only the keys that these settings do not share.
    region: Option<Settings>,
    /// The key groups of the target and of the backups. The `invalidate` keys that any of them keeps are the region's own.
    kept: Vec<Arc<Kept>>,
    /// Only the keys that match one of these, if there are any.
    patterns: Vec<String>,
    /// Only the keys of this primary, with the target's unsharded databases.
    shard: Option<(Node, DatabaseSet)>,
}

impl Scope {
    pub fn of(session: &mut Session, wanted: Wanted<'_>) -> Result<Scope, Failure> {
        let region = wanted.only_own_keys.then(|| Scope::region(session)).transpose()?;
        let shard = wanted.only_shard.map(|name| Scope::shard(session, name)).transpose()?;
        let mut scope =
            Scope { region, kept: Vec::new(), patterns: wanted.only_matching.to_vec(), shard };
        if scope.is_local() {
            let seed = session.seed().clone();
            let rules = EvictionRules::read(session.pool.connection(&seed)?)?.ok_or_else(|| {
                Failure::new("The target's key groups cannot be read.")
                    .advise("Log in as a user who may run CONFIG GET.")
            })?;
            scope.kept.extend(rules.kept.map(Arc::new));
        }
        Ok(scope)
    }

    /// Adds the keys that a value of `key-groups` keeps to those of the region's own.
    pub fn add_key_groups(&mut self, option: &str) {
        self.kept.extend(kept::rules(option).map(Arc::new));
    }

    /// How a key travels, if only the region's own keys are restored.
    fn mode(&self, db: u64, key: &[u8]) -> Option<Mode> {
        self.region.as_ref()?.mode_at(u8::try_from(db).ok()?, key)
    }

    /// Whether a key belongs to a write-behind queue of a cache that several regions have. An old queue would replace the pending
    /// writes, and save its rows over newer ones.
    fn is_write_queue(&self, db: u64, key: &[u8]) -> bool {
        self.region.as_ref().zip(u8::try_from(db).ok()).is_some_and(|(region, db)| {
            region.databases.contains(db)
                && region.prefix_mode(key) == Some(Mode::Invalidate)
                && region.mode_at(db, key).is_none()
        })
    }

    /// Whether one of its keys may be deleted.
    pub fn may_delete(&self, db: u64, key: &[u8]) -> bool {
        self.mode(db, key).is_none()
    }

    fn shard(session: &mut Session, name: &str) -> Result<(Node, DatabaseSet), Failure> {
        session.require_cluster()?;
        let id = session.find(name)?;
        let layout = session.layout();
        let has_it =
            |owner: &&Node| owner.id == id || layout.replicas_of(owner.id).any(|it| it.id == id);
        let owner = layout.owners().find(has_it).ok_or_else(|| {
            Failure::new(format!("Node {name} belongs to no shard with slots."))
                .advise("Name a node of the rebuilt shard.")
        })?;
        Ok((owner.clone(), layout.unsharded()))
    }

    fn region(session: &mut Session) -> Result<Settings, Failure> {
        let settings = settings_of(session)?.ok_or_else(|| {
            Failure::new("--local restores the own keys of a region, and the target is not a region.").advise(
                "If it was rebuilt, link it first with `larder geo refresh` or `larder geo add-region`. Otherwise leave the flag out.",
            )
        })?;
        match settings.is_changing() {
            true => Err(Failure::new("A change of the regions' prefixes is unfinished.")
                .advise("Complete it with `larder geo change-prefixes`.")),
            false => Ok(settings),
        }
    }

    /// Whether it leaves keys out.
    pub fn is_partial(&self) -> bool {
        self.is_local() || self.is_selection()
    }

    /// Whether nothing of it can reach another region.
    pub fn is_local(&self) -> bool {
        self.region.is_some()
    }

    /// Whether it is one shard or some patterns. The functions and indexes of the target stay then.
    pub fn is_selection(&self) -> bool {
        self.shard.is_some() || !self.patterns.is_empty()
    }

    /// Whether it includes a key.
    pub fn has(&self, db: u64, key: &[u8]) -> bool {
        let is_in_shard = |(owner, unsharded): &(Node, DatabaseSet)| {
            owner.slots.contains(unsharded.routing_slot(db, key))
        };
        let is_kept =
            || u8::try_from(db).is_ok_and(|db| self.kept.iter().any(|it| it.has(db, key)));
        self.mode(db, key).is_none_or(|mode| mode == Mode::Invalidate && is_kept())
            && !self.is_write_queue(db, key)
            && self.shard.as_ref().is_none_or(is_in_shard)
            && (self.patterns.is_empty()
                || self.patterns.iter().any(|it| glob::matches(it.as_bytes(), key)))
    }

    /// The primaries that may hold some of its keys.
    pub fn primaries(&self, session: &Session) -> Vec<Address> {
        self.shard
            .as_ref()
            .map_or_else(|| primaries(session.survey()), |(owner, _)| vec![owner.address.clone()])
    }

    /// Whether the target gets the functions of the files. A rebuilt shard needs them too.
    pub fn has_functions(&self) -> bool {
        self.patterns.is_empty()
    }

    /// The words for all its keys in a plan.
    pub fn subject(&self) -> String {
        let mut text = if self.is_local() { "all local keys" } else { "all keys" }.to_owned();
        if let Some((owner, _)) = &self.shard {
            text += &format!(" in the slots {}", ranges_text(&owner.slots));
        }
        if !self.patterns.is_empty() {
            text += &format!(" that match {}", self.patterns.join(" or ").escape_debug());
        }
        text
    }

    /// The advice for a target that holds other data.
    pub fn ways_to_overwrite(&self) -> String {
        let deleted = if self.is_partial() { self.subject() } else { "all of its data".to_owned() };
        format!(
            "Add --replace to delete {deleted} first, or --merge to overwrite only what has the same name."
        )
    }

    /// The number of its keys that the target holds.
    pub fn held(&self, session: &mut Session) -> Result<u64, Failure> {
        if !self.is_partial() {
            return Ok(total(session.survey(), |info| Some(info.keys())));
        }
        let mut count = 0;
        for address in self.primaries(session) {
            session.operator.progress(&format!("Counting the keys of {address}."));
            self.visit(connection(session, &address)?, |_, _, keys| {
                count += keys.len() as u64;
                Ok(())
            })?;
        }
        Ok(count)
    }

    /// Deletes its keys from a primary.
    pub fn flush(&self, connection: &mut Connection) -> Result<(), Error> {
        self.visit(connection, |connection, db, keys| {
            let keys = keys.iter().filter(|key| self.may_delete(db, key));
            let deletions: Vec<_> = keys.map(|key| vec![b"DEL".as_slice(), key]).collect();
            let mut replies = connection.pipeline(&deletions)?.into_iter();
            replies.try_for_each(|reply| connection.checked(reply).map(drop))
        })
    }

    /// Refuses to go on if the prefixes have changed since the plan, because some of its keys could now travel. The same holds if the
    /// shard has changed.
    pub fn require_unchanged(&self, session: &mut Session) -> Result<(), Failure> {
        let is_there = |planned: &Node| {
            session.layout().owners().any(|it| (it.id, &it.slots) == (planned.id, &planned.slots))
        };
        if self.shard.as_ref().is_some_and(|(planned, _)| !is_there(planned)) {
            return Err(Failure::passing(
                "The shard's primary or its slots have changed meanwhile.",
            ));
        }
        let Some(planned) = &self.region else { return Ok(()) };
        match Scope::region(session)?.has_same_keys(planned) {
            true => Ok(()),
            false => Err(Failure::passing("The prefixes of the regions have changed meanwhile.")),
        }
    }

    fn visit(
        &self,
        connection: &mut Connection,
        mut visit: impl FnMut(&mut Connection, u64, &[&[u8]]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        in_each_database(connection, |connection, database| {
            let db = database.parse().unwrap_or(u64::MAX);
            scan(connection, |connection, keys| {
                let own: Vec<&[u8]> =
                    keys.iter().copied().filter(|key| self.has(db, key)).collect();
                visit(connection, db, &own)
            })
        })
    }
}

/// The settings of the target, if it is a region.
pub fn settings_of(session: &mut Session) -> Result<Option<Settings>, Failure> {
    let survey = session.survey();
    let is_region = |node: &&Node| survey.info(node.id).is_some_and(Info::is_region);
    let address = survey.layout.owners().find(is_region).map(|node| node.address.clone());
    address.map(|address| settings_at(&mut session.pool, &address)).transpose()
}
