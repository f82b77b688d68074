//! A restore of only the keys that never leave a region. The group has newer values of the shared keys, and an `invalidate` key
//! from a backup may have been invalidated since. So such a restore writes and deletes neither, and nothing reaches another region.

use larder_cluster::layout::Node;
use larder_regions::Settings;
use larder_remote::{Connection, Error};

use super::{connection, primaries};
use crate::backup::total;
use crate::info::Info;
use crate::operation::{Failure, Session, in_each_database};
use crate::regions::{scan, settings_at};

/// The advice that precedes all other ways to restore into a region.
pub const OFFER: &str = "To restore only this region's own keys, and leave the shared and invalidate keys alone, add --local.";

/// The keys that a restore concerns. The default is all keys.
#[derive(Clone, Default)]
pub struct Scope(Option<Settings>);

impl Scope {
    /// The keys that stay in the target's region.
    pub fn own_keys(session: &mut Session) -> Result<Scope, Failure> {
        let settings = settings_of(session)?.ok_or_else(|| {
            Failure::new("--local restores the own keys of a region, and the target is not a region.").advise(
                "If it was rebuilt, link it first with `larder geo refresh` or `larder geo add-region`. Otherwise leave the flag out.",
            )
        })?;
        match settings.is_changing() {
            true => Err(Failure::new("A change of the regions' prefixes is unfinished.")
                .advise("Complete it with `larder geo change-prefixes`.")),
            false => Ok(Scope(Some(settings))),
        }
    }

    /// Whether it leaves keys out.
    pub fn is_partial(&self) -> bool {
        self.0.is_some()
    }

    /// Whether it includes a key.
    pub fn has(&self, db: u64, key: &[u8]) -> bool {
        self.0.as_ref().is_none_or(|settings| db != 0 || settings.mode_of(key).is_none())
    }

    /// The words for all its keys in a plan.
    pub fn subject(&self) -> &'static str {
        if self.is_partial() { "all local keys" } else { "all keys" }
    }

    /// The number of its keys that the target holds.
    pub fn held(&self, session: &mut Session) -> Result<u64, Failure> {
        if !self.is_partial() {
            return Ok(total(session.survey(), |info| Some(info.keys())));
        }
        let mut count = 0;
        for address in primaries(session.survey()) {
            session.operator.progress(&format!("Counting the local keys of {address}."));
            self.visit(connection(session, &address)?, |_, keys| {
                count += keys.len() as u64;
                Ok(())
            })?;
        }
        Ok(count)
    }

    /// Deletes its keys from a primary.
    pub fn flush(&self, connection: &mut Connection) -> Result<(), Error> {
        self.visit(connection, |connection, keys| {
            let deletions: Vec<_> = keys.iter().map(|key| vec![b"DEL".as_slice(), key]).collect();
            let mut replies = connection.pipeline(&deletions)?.into_iter();
            replies.try_for_each(|reply| connection.checked(reply).map(drop))
        })
    }

    /// Refuses to go on if the prefixes have changed since the plan, because some of its keys could now travel.
    pub fn require_unchanged(&self, session: &mut Session) -> Result<(), Failure> {
        let Some(planned) = &self.0 else { return Ok(()) };
        match Scope::own_keys(session)?.0.is_some_and(|now| now.prefixes == planned.prefixes) {
            true => Ok(()),
            false => Err(Failure::passing("The prefixes of the regions have changed meanwhile.")),
        }
    }

    fn visit(
        &self,
        connection: &mut Connection,
        mut visit: impl FnMut(&mut Connection, &[&[u8]]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        in_each_database(connection, |connection, database| {
            let db = u64::from(database != "0");
            scan(connection, |connection, keys| {
                let own: Vec<&[u8]> =
                    keys.iter().copied().filter(|key| self.has(db, key)).collect();
                visit(connection, &own)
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
