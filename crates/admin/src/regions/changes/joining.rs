//! A region that joins a running group with the keys that it holds: what it will drop and merge, and the operator's choice. The
//! servers do both by themselves, so the region's applications need not stop.

use larder_config::key_groups;
use larder_regions::{Mode, Settings};
use larder_remote::Connection;

use super::{Found, Operation};
use crate::backup::counted;
use crate::operation::Failure;
use crate::regions::{Primary, scan};
use crate::restore::values::shown;
use crate::{Address, kept, replies};

/// What becomes of the shared keys of a joining region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharedKeys {
    /// The keys and members that the group lacks go to all regions.
    Merge,
    /// They are deleted, in that region only.
    Drop,
}

/// The operator's choices for a join.
#[derive(Clone, Copy, Debug, Default)]
pub struct Joining {
    /// It is needed if the region holds shared keys.
    pub shared: Option<SharedKeys>,
    /// All regions drop their `invalidate` keys, because the deletions in the joining region have not reached them.
    pub drops_everywhere: bool,
}

/// What a plan does to the keys of one region.
#[derive(Default)]
pub(super) struct KeyPlan {
    /// What its joining primaries do with their shared keys.
    pub join: Option<SharedKeys>,
    /// The clauses that its step adds.
    pub text: String,
    /// The number of keys that it deletes.
    pub dropped: u64,
}

/// The keys of a region that a plan concerns.
#[derive(Default)]
pub(super) struct Census {
    /// The `invalidate` keys that are to be dropped.
    pub cached: u64,
    /// Those that stay because `key-groups` keeps them.
    pub kept: u64,
    shared: u64,
    /// The type and name of a list or stream among the keys to be dropped.
    queue: Option<(String, String)>,
}

impl Census {
    /// The clause on the `invalidate` keys. `which` describes them.
    pub fn clause(&self, which: &str) -> String {
        let spared = match self.kept {
            0 => String::new(),
            kept => format!(", and spare {}", counted(kept, "kept key")),
        };
        let queue = self.queue.as_ref().map_or_else(String::new, |(kind, key)| {
            format!(", among them the {kind} '{key}', which may be a job queue")
        });
        format!("; drop its {which} ({} now{queue}){spared}", self.cached)
    }
}

impl Operation<'_> {
    /// Plans the join of the primaries that own slots and are no region. Returns the warnings.
    pub(super) fn plan_joins(
        &mut self,
        group: &Settings,
        found: &mut [Found],
        joining: Joining,
    ) -> Result<Vec<String>, Failure> {
        // The others list a region first, so that they keep their tombstones for it.
        found.sort_by_key(Found::is_joining);
        let mut warnings = Vec::new();
        require_complete_member(found)?;
        warnings.extend(self.about_key_groups(group, found));
        for region in found.iter_mut().filter(|it| it.is_joining()) {
            warnings.extend(self.plan_join(group, region, joining)?);
        }
        Ok(warnings)
    }

    /// The value of `key-groups` on a primary; `None` if the user may not read it.
    fn key_groups(&mut self, address: &Address) -> Option<String> {
        let reply = self.pool.call(address, &["CONFIG", "GET", key_groups::OPTION]).ok()?;
        Some(replies::field_text(&reply, key_groups::OPTION).to_owned())
    }

    /// A rebuilt region has lost the groups that were added by command, and its eviction of a shared key deletes that everywhere.
    fn about_key_groups(&mut self, group: &Settings, found: &[Found]) -> Vec<String> {
        let member = found.iter().find(|it| !it.is_joining());
        let member = member.filter(|_| !group.patterns(Mode::Shared).is_empty());
        let wanted = member.and_then(|it| self.key_groups(&it.primaries.first()?.address));
        let Some((member, wanted)) = member.zip(wanted) else { return Vec::new() };
        let warning = |region: &Found| {
            let address = &region.primaries.first()?.address;
            kept::keeps_less(&wanted, &self.key_groups(address)?).then(|| {
                format!(
                    "The key groups of {} keep less than those of {}, so its evictions could delete shared keys in all regions. \
                     First run: larder cluster config set {address} key-groups \"{wanted}\"",
                    region.name, member.name
                )
            })
        };
        found.iter().filter(|it| it.is_joining()).filter_map(warning).collect()
    }

    fn plan_join(
        &mut self,
        group: &Settings,
        region: &mut Found,
        joining: Joining,
    ) -> Result<Vec<String>, Failure> {
        let (name, mut warnings) = (&region.name, Vec::new());
        let primaries = || region.primaries.iter().filter(|it| it.is_joining());
        let census = self.count_keys(primaries(), group, &|_| true)?;
        let mut plan = KeyPlan { join: Some(SharedKeys::Merge), ..KeyPlan::default() };
        if !group.patterns(Mode::Invalidate).is_empty() {
            plan.text = census.clause("keys with an invalidate prefix");
            plan.dropped = census.cached;
            warnings.push(format!(
                "The invalidate keys of {name} may have missed invalidations, so {name} drops them. Local and kept keys stay."
            ));
            warnings.extend((!joining.drops_everywhere).then(|| format!(
                "The other regions keep their keys, although the deletions that {name} has made while it was not linked have not reached them. \
                 If its applications have changed data meanwhile, add --drop-everywhere."
            )));
        }
        warnings.extend((!group.patterns(Mode::Shared).is_empty()).then(|| format!(
            "Shared keys that {name} has deleted while it was not linked, such as the sessions of users who logged out, come back from the group."
        )));
        match joining.shared {
            _ if group.patterns(Mode::Shared).is_empty() => {}
            None if census.shared > 0 => return Err(undecided(name, census.shared)),
            Some(SharedKeys::Drop) => {
                plan.text += &format!("; drop its shared keys ({} now)", census.shared);
                (plan.join, plan.dropped) = (Some(SharedKeys::Drop), plan.dropped + census.shared);
            }
            // Keys that arrive while the operator reads the plan are kept, since nobody has agreed to lose them.
            None | Some(SharedKeys::Merge) => {
                plan.text += &format!("; merge its shared keys ({} now)", census.shared);
                if census.shared > 0 {
                    for Primary { address, .. } in primaries() {
                        require_mergeable(self.pool.connection(address)?, group)?;
                    }
                    warnings.push(format!(
                        "Shared keys and members that only {name} holds go to all regions, even if the group deleted them long ago. \
                         Where both have a value, the group's stays, also for a counter."
                    ));
                }
            }
        }
        region.keys = plan;
        Ok(warnings)
    }

    /// Makes a primary join with these settings.
    pub(super) fn send_join(
        &mut self,
        address: &Address,
        settings: &Settings,
        shared: SharedKeys,
    ) -> Result<(), Failure> {
        let word = match shared {
            SharedKeys::Merge => "MERGE",
            SharedKeys::Drop => "DROP",
        };
        // The server deletes what is left, but its clients wait meanwhile. These deletions stay local, since it is no region yet.
        if shared == SharedKeys::Drop {
            let mut count = 0;
            self.has_begun = true;
            scan(self.pool.connection(address)?, |connection, keys| {
                let shared = keys.iter().filter(|key| settings.mode_of(key) == Some(Mode::Shared));
                let deletions: Vec<_> = shared.map(|key| vec![b"UNLINK".as_slice(), key]).collect();
                count += deletions.len();
                self.operator.progress(&format!("Dropped {count} shared keys of {address}."));
                let mut replies = connection.pipeline(&deletions)?.into_iter();
                replies.try_for_each(|reply| connection.checked(reply).map(drop))
            })?;
        }
        self.pool.call(address, &["REGION", "CONFIGURE", &settings.to_string(), word])?;
        Ok(())
    }

    /// Counts the shared keys of these primaries, and the chosen ones among their `invalidate` keys.
    pub(super) fn count_keys<'p>(
        &mut self,
        primaries: impl Iterator<Item = &'p Primary>,
        group: &Settings,
        is_chosen: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Census, Failure> {
        let mut census = Census::default();
        for Primary { address, info, .. } in primaries {
            // A user who may not read the option gets a plan that counts the kept keys as dropped.
            let rules = self.key_groups(address).as_deref().and_then(kept::rules);
            let mut seen = 0;
            scan(self.pool.connection(address)?, |connection, keys| {
                let mut dropped = Vec::new();
                for key in keys {
                    match group.mode_of(key) {
                        Some(Mode::Shared) => census.shared += 1,
                        Some(Mode::Local) | None => {}
                        Some(Mode::Invalidate) if !is_chosen(key) => {}
                        Some(Mode::Invalidate) => {
                            match rules.as_ref().is_some_and(|it| it.has(0, key)) {
                                true => census.kept += 1,
                                false => dropped.push(*key),
                            }
                        }
                    }
                }
                census.cached += dropped.len() as u64;
                if census.queue.is_none() {
                    census.queue = find_queue(connection, &dropped)?;
                }
                seen += keys.len();
                self.operator
                    .progress(&format!("Read {seen} of {} keys of {address}.", info.keys()));
                Ok::<(), Failure>(())
            })?;
        }
        Ok(census)
    }
}

fn undecided(name: &str, count: u64) -> Failure {
    Failure::new(format!("Region {name} holds {}.", counted(count, "shared key"))).advise(
        "Give `larder geo add-region` or `larder geo refresh` one of two flags. --merge-shared adds the keys that the group lacks to all \
         regions. --drop-shared deletes them. Either way the region gets the group's keys, and its applications can keep running.",
    )
}

/// Refuses a join while no member has finished its own. Each would wait for the keys of the other.
fn require_complete_member(found: &[Found]) -> Result<(), Failure> {
    let is_waiting = |region: &Found| {
        let waits = |it: &Primary| it.info.number("region_joining_slots").unwrap_or(0) > 0;
        region.is_joining() || region.primaries.iter().any(waits)
    };
    match found {
        [first, .., last]
            if !first.is_joining() && last.is_joining() && found.iter().all(is_waiting) =>
        {
            let (waiting, name) = (&first.name, &last.name);
            Err(Failure::new(format!(
                "Region {waiting} has not finished joining, so no region has the group's keys."
            ))
            .advise(format!(
                "Take {name} out with `larder geo remove-region`, and then add it again."
            )))
        }
        _ => Ok(()),
    }
}

/// Refuses lists and streams, which cannot be shared, before any region is changed. The server checks all kinds when it joins.
fn require_mergeable(connection: &mut Connection, group: &Settings) -> Result<(), Failure> {
    scan(connection, |connection, keys| {
        let shared = keys.iter().filter(|key| group.mode_of(key) == Some(Mode::Shared));
        let shared: Vec<&[u8]> = shared.copied().collect();
        let Some((kind, key)) = find_queue(connection, &shared)? else { return Ok(()) };
        let address = connection.address();
        Err(Failure::new(format!(
            "The key '{key}' of {address} is a {kind}, which cannot be shared."
        ))
        .advise("Rename or delete it, or use --drop-shared."))
    })
}

/// The type and the printable name of the first list or stream among these keys.
fn find_queue(node: &mut Connection, keys: &[&[u8]]) -> Result<Option<(String, String)>, Failure> {
    let asks: Vec<_> = keys.iter().map(|key| vec![b"TYPE".as_slice(), key]).collect();
    let replies = node.pipeline(&asks)?;
    let mut types = replies.iter().map(replies::text).zip(keys);
    let found = types.find(|(kind, _)| matches!(*kind, "list" | "stream"));
    Ok(found.map(|(kind, key)| (kind.to_owned(), shown(key))))
}
