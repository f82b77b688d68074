//! The databases of a group: the operator's choice, and what the regions must fulfil for it. A group never gains a database by
//! itself, because a deletion in one region's job queue would then empty those of the others.

use std::collections::BTreeMap;

use larder_base::DatabaseSet;
use larder_regions::Settings;

use super::{Found, Operation, newest_epoch, next_epoch};
use crate::operation::Failure;
use crate::regions::{Primary, in_databases, strays};

/// The lists that the operator has named. Each replaces the group's.
#[derive(Clone, Copy, Debug, Default)]
pub struct Databases {
    /// The `invalidate` prefixes hold in these.
    pub invalidate: Option<DatabaseSet>,
    /// Keys of these may match a prefix without travelling.
    pub local: Option<DatabaseSet>,
}

impl Databases {
    /// The settings with these lists, and nothing else changed.
    #[must_use]
    pub fn applied_to(self, group: Settings) -> Settings {
        let databases = self.invalidate.unwrap_or(group.databases);
        // The earlier choice for a database that leaves the group was about its shared keys, and not about its cache.
        let has_left = |db: &u8| group.databases.contains(*db) && !databases.contains(*db);
        let chosen = || group.local_databases.iter().filter(|db| !has_left(db)).collect();
        let local_databases = self.local.unwrap_or_else(chosen);
        Settings { databases, local_databases, ..group }
    }

    /// Gives a running group these lists. Other databases for the prefixes begin a change, as other prefixes do.
    pub(super) fn change(self, group: &mut Settings, found: &[Found]) -> Result<(), Failure> {
        let mut wanted = self.applied_to(group.clone());
        if wanted.databases != group.databases {
            if group.is_changing() {
                return Err(super::prefixes::unfinished());
            }
            (wanted.former, wanted.former_databases) =
                (group.prefixes.clone(), Some(group.databases));
        }
        if wanted != *group {
            *group = Settings { epoch: next_epoch(newest_epoch(found).max(group.epoch)), ..wanted };
        }
        Ok(())
    }
}

impl Operation<'_> {
    /// Refuses a plan that would leave keys with the group's prefixes behind, until the operator has chosen for their database.
    pub(super) fn require_no_strays(
        &mut self,
        group: &Settings,
        found: &[Found],
    ) -> Result<(), Failure> {
        let mut by_database = BTreeMap::new();
        for Found { name, primaries, .. } in found {
            self.operator.progress(&format!("Reading the other databases of {name}."));
            for stray in strays::find(&mut self.pool, primaries, group, usize::MAX)? {
                let text = || (stray.problem(name), stray.advice.clone());
                by_database.entry(stray.database).or_insert_with(text);
            }
        }
        let (problems, advice): (Vec<_>, Vec<_>) = by_database.into_values().unzip();
        let advice = match &advice[..] {
            [] => return Ok(()),
            [only] => only.clone(),
            _ => "Choose for each of these databases. Name all databases of your caches in --invalidate-databases, and all whose keys are \
                  to stay in their region in --local-databases. Shared keys must be in database 0."
                .to_owned(),
        };
        Err(Failure::new(problems.join("\n")).advise(advice))
    }

    /// Refuses settings whose databases a primary cannot have, before any region is changed.
    pub(super) fn require_databases(
        &mut self,
        primary: &Primary,
        settings: &Settings,
    ) -> Result<(), Failure> {
        let (address, unsharded) = (&primary.address, primary.info.unsharded());
        let linked = settings.linked_databases();
        if let Some(db) = linked.iter().find(|db| unsharded.contains(*db)) {
            return Err(Failure::new(format!(
                "Database {db} of {address} is unsharded, so its keys cannot travel between regions."
            ))
            .advise("Keep the cache in another database than the job queues, or make this one sharded with `larder cluster database shard`."));
        }
        let connection = self.pool.connection(address)?;
        in_databases(connection, linked, |_, _| Ok(())).map_err(|error: larder_remote::Error| {
            match error.reply() {
                Some(_) => Failure::new(format!("The group uses the databases {linked}, and one is refused by {error}"))
                    .advise("Restart the nodes with a higher `databases` or `cluster-databases`, or name other databases."),
                None => error.into(),
            }
        })
    }
}
