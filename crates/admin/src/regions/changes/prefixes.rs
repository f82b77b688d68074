//! `change-prefixes`. All regions first get the new prefixes together with the former ones. Once the links are up again, every
//! earlier invalidation has arrived, and the former prefixes can go. The settings show how far a change is, so any run continues it.

use larder_regions::{Mode, Prefix, Settings};

use super::{Databases, Found, Operation, all_settings, checked, newest_epoch, next_epoch};
use crate::Address;
use crate::operation::{Failure, Outcome};

impl Operation<'_> {
    /// Gives the group of the server at `seed` these prefixes, and takes the `removed` ones away. It keeps the others.
    /// The databases change in the same way.
    ///
    /// # Errors
    /// A region is unreachable or too old, or a key would become or cease to be shared.
    pub fn change_prefixes(
        &mut self,
        seed: &Address,
        mut set: Vec<Prefix>,
        removed: &[Vec<u8>],
        databases: Databases,
    ) -> Result<Outcome, Failure> {
        let (mut group, mut found) = self.find_members(seed, &[])?;
        if let Some(Found { name, .. }) = found.iter().find(|it| it.is_joining()) {
            return Err(Failure::new(format!("Region {name} is not linked."))
                .advise("Link it first, with `larder geo refresh` or `larder geo add-region`."));
        }
        set.sort();
        set.dedup();
        if set.iter().any(|row| removed.contains(&row.0)) {
            return Err(Failure::new("A prefix is both set and removed.").advise("Name it once."));
        }
        for prefix in removed.iter().filter(|it| group.prefixes.iter().all(|row| row.0 != **it)) {
            self.operator.note(&format!("The group has no prefix '{}'.", prefix.escape_ascii()));
        }
        let stays = |row: &&Prefix| !removed.contains(&row.0) && set.iter().all(|it| it.0 != row.0);
        let mut wanted: Vec<Prefix> =
            group.prefixes.iter().filter(stays).chain(&set).cloned().collect();
        wanted.sort();
        group.check_same_shared_keys(&wanted).map_err(|error| {
            Failure::new(format!("Not possible: {error}.")).advise(
                "Only local and invalidate prefixes can change while the group runs. To change the shared keys, remove all regions and create the group again.",
            )
        })?;
        // A primary can have missed a whole change, for example as a replica that was promoted later.
        let behind =
            all_settings(&found).find(|it| it.own().is_some() && !it.has_same_keys(&group));
        let mut wanted = databases.applied_to(Settings { prefixes: wanted, ..group.clone() });
        let is_other = !wanted.has_same_keys(&group);
        let former = match behind {
            _ if is_other && (group.is_changing() || behind.is_some()) => return Err(unfinished()),
            _ if is_other => Some(&group),
            behind => behind.filter(|_| !group.is_changing()),
        };
        if let Some(former) = former {
            wanted.former.clone_from(&former.prefixes);
            wanted.former_databases = Some(former.databases).filter(|it| *it != wanted.databases);
        }
        if wanted != group {
            group = checked(Settings { epoch: next_epoch(newest_epoch(&found)), ..wanted })?;
        }
        self.check_fit(&group, &found)?;
        if is_other {
            self.require_no_strays(&group, &found)?;
            self.require_no_sole_queues(&group, &found)?;
        }
        self.plan_change(&group, &mut found)?;
        let outcome = self.apply(&group, &found, Vec::new())?;
        self.finish(outcome, Some(seed), &group, &found)
    }

    /// Makes the settings say that no key was an `invalidate` key so far. All regions then drop them, as after such a change.
    pub(super) fn distrust_all(
        group: &mut Settings,
        found: &[Found],
        was_changing: bool,
    ) -> Result<(), Failure> {
        if distrusts_all(group) {
            return Ok(());
        }
        if was_changing {
            return Err(Failure::new(
                "--drop-everywhere cannot run during a change of the prefixes.",
            )
            .advise(
                "Run the command without that flag, which completes the change, and then with it.",
            ));
        }
        if group.patterns(Mode::Invalidate).is_empty() {
            return Ok(());
        }
        let local =
            |row: &Prefix| (row.0.clone(), if is_distrusted(row) { row.1 } else { Mode::Local });
        group.former = group.prefixes.iter().map(local).collect();
        group.epoch = next_epoch(newest_epoch(found).max(group.epoch));
        Ok(())
    }

    /// Adds to the plan the keys that the members drop for a change of prefixes.
    pub(super) fn plan_change(
        &mut self,
        group: &Settings,
        found: &mut [Found],
    ) -> Result<(), Failure> {
        if !group.starts_to_invalidate_any() || group.members.len() < 2 {
            return Ok(());
        }
        for region in found.iter_mut().filter(|it| it.members().next().is_some()) {
            self.plan_drop(group, region, &|db, key| group.starts_to_invalidate(db, key))?;
        }
        Ok(())
    }

    /// Takes the former prefixes away. The links must have come up with them.
    pub(super) fn complete_change(
        &mut self,
        group: &Settings,
        found: &[Found],
    ) -> Result<(), Failure> {
        self.operator.note("All earlier invalidations have arrived. Completing the change.");
        let epoch = next_epoch(newest_epoch(found).max(group.epoch));
        for Found { name, primaries, .. } in
            found.iter().filter(|it| group.member(&it.name).is_some())
        {
            let own_name = name.clone();
            let settings = Settings { own_name, epoch, ..group.completed() };
            for primary in primaries {
                self.pool
                    .call(&primary.address, &["REGION", "CONFIGURE", &settings.to_string()])?;
                self.has_begun = true;
            }
        }
        Ok(())
    }
}

fn is_distrusted(row: &Prefix) -> bool {
    row.1 != Mode::Invalidate
}

/// Whether the change that is under way drops all `invalidate` keys.
pub(super) fn distrusts_all(group: &Settings) -> bool {
    group.is_changing() && group.former.iter().all(is_distrusted)
}

pub(super) fn unfinished() -> Failure {
    Failure::new("An earlier change of the prefixes is unfinished.")
        .advise("Complete it first: run `larder geo change-prefixes` without prefixes.")
}
