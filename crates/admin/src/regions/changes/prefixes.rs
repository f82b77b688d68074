//! `change-prefixes`. All regions first get the new prefixes together with the former ones. Once the links are up again, every
//! earlier invalidation has arrived, and the former prefixes can go. The settings show how far a change is, so any run continues it.

use larder_regions::{Mode, Prefix, Settings};

use super::{Found, Operation, all_settings, checked, newest_epoch, next_epoch};
use crate::Address;
use crate::operation::{Failure, Outcome};

impl Operation<'_> {
    /// Gives the group of the server at `seed` these prefixes, and takes the `removed` ones away. It keeps the others.
    ///
    /// # Errors
    /// A region is unreachable or too old, or a key would become or cease to be shared.
    pub fn change_prefixes(
        &mut self,
        seed: &Address,
        mut set: Vec<Prefix>,
        removed: &[Vec<u8>],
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
            all_settings(&found).find(|it| it.own().is_some() && it.prefixes != group.prefixes);
        let former = match behind {
            _ if wanted != group.prefixes && (group.is_changing() || behind.is_some()) => {
                return Err(Failure::new("An earlier change of the prefixes is unfinished.")
                    .advise(
                        "Complete it first: run `larder geo change-prefixes` without prefixes.",
                    ));
            }
            _ if wanted != group.prefixes => Some(group.prefixes.clone()),
            behind => behind.filter(|_| !group.is_changing()).map(|it| it.prefixes.clone()),
        };
        if let Some(former) = former {
            let epoch = next_epoch(newest_epoch(&found));
            group = checked(Settings { prefixes: wanted, former, epoch, ..group })?;
        }
        self.plan_change(&group, &mut found)?;
        let outcome = self.apply(&group, &found, Vec::new())?;
        self.finish(outcome, Some(seed), &group, &found)
    }

    /// Makes the settings say that no key was an `invalidate` key so far. All regions then drop them, as after such a change.
    pub(super) fn distrust_all(group: &mut Settings, found: &[Found]) -> Result<(), Failure> {
        let is_distrusted = |row: &Prefix| row.1 != Mode::Invalidate;
        if group.is_changing() && group.former.iter().all(is_distrusted) {
            return Ok(());
        }
        if group.is_changing() {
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
        for region in found.iter_mut().filter(|it| !it.is_joining()) {
            let is_chosen = |key: &[u8]| group.starts_to_invalidate(key);
            let census = self.count_keys(region.primaries.iter(), group, &is_chosen)?;
            region.keys.text = census.clause("keys that may have missed an invalidation");
            region.keys.dropped = census.cached;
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
            let settings = Settings { own_name, epoch, former: Vec::new(), ..group.clone() };
            for primary in primaries {
                self.pool
                    .call(&primary.address, &["REGION", "CONFIGURE", &settings.to_string()])?;
                self.has_begun = true;
            }
        }
        Ok(())
    }
}
