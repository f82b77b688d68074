//! A region that joins a group with the keys that it holds: what it will drop and merge, and the operator's choice. The
//! servers do both by themselves, so the region's applications need not stop.

use larder_config::key_groups::KeyGroups;
use larder_regions::{Mode, Settings};
use larder_remote::Connection;

use super::prefixes::distrusts_all;
use super::{Databases, Found, Operation};
use crate::backup::counted;
use crate::eviction_rules::EvictionRules;
use crate::operation::{Failure, Harm, Risk};
use crate::regions::{Primary, in_databases, scan};
use crate::replies::shown;
use crate::{Address, replies};

/// What becomes of the shared keys of a joining region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharedKeys {
    /// The keys and members that the group lacks go to all regions.
    Merge,
    /// They are deleted, in that region only.
    Drop,
}

/// What becomes of the `invalidate` keys of the other regions, which the deletions in a joining or leaving region have not reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CachesElsewhere {
    /// All regions drop them.
    Drop,
    /// They stay, because the applications of that region have changed nothing.
    Keep,
}

/// The operator's choices for a join.
#[derive(Clone, Copy, Debug, Default)]
pub struct Joining {
    /// It is needed if the region holds shared keys.
    pub shared: Option<SharedKeys>,
    /// It is needed if the other regions hold `invalidate` keys.
    pub elsewhere: Option<CachesElsewhere>,
    /// It is needed if keys with the group's prefixes lie in other databases.
    pub databases: Databases,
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
    /// The command deletes the `invalidate` keys itself, before it sends the settings.
    pub is_swept: bool,
    /// The `key-groups` that it gets first, so that it keeps the shared keys that the other regions keep.
    pub groups: Option<KeyGroups>,
    /// The `invalidate` keys among them that have no TTL.
    lasting: Option<Lasting>,
}

/// Keys without a TTL, which may be data instead of cached copies.
struct Lasting {
    count: u64,
    /// The printable name of one.
    example: String,
}

impl KeyPlan {
    /// Adds the dropping of `invalidate` keys. `which` describes them.
    fn drop_cached(&mut self, census: Census, which: &str) {
        self.text += &census.clause(which);
        self.dropped += census.cached;
        if let Some(Lasting { count, example }) = census.lasting {
            self.lasting.get_or_insert(Lasting { count: 0, example }).count += count;
        }
    }

    /// The dropping of keys without a TTL, which needs consent.
    pub fn risk(&self, region: &str) -> Option<Risk> {
        let Lasting { count, example } = self.lasting.as_ref()?;
        let problem = format!(
            "The plan drops {} without a TTL in {region}, such as '{example}'. Such keys may be the only copy of their data.",
            counted(*count, "key")
        );
        let cure = "Unless they are cached copies, keep them with a key group, or give them a --local prefix.";
        Some(Risk::of_all(Harm::Loss, Vec::new(), problem).unless(cure))
    }
}

/// The keys of a region that a plan concerns.
#[derive(Default)]
struct Census {
    /// The `invalidate` keys that are to be dropped.
    cached: u64,
    /// Those of them without a TTL.
    lasting: Option<Lasting>,
    /// Those that stay because `key-groups` keeps them.
    kept: u64,
    shared: u64,
    /// The type and name of a list or stream among the keys to be dropped.
    queue: Option<(String, String)>,
}

impl Census {
    /// The clause on the `invalidate` keys. `which` describes them.
    fn clause(&self, which: &str) -> String {
        let spared = match self.kept {
            0 => String::new(),
            kept => format!(", and spare {}", counted(kept, "kept key")),
        };
        let queue = self.queue.as_ref().map_or_else(String::new, |(kind, key)| {
            format!(", among them the {kind} '{key}', which may be a job queue")
        });
        format!("; drop its {which} ({} now{queue}){spared}", self.cached)
    }

    /// Adds `invalidate` keys of the selected database that are to be dropped.
    fn add(&mut self, node: &mut Connection, keys: &[&[u8]]) -> Result<(), Failure> {
        self.cached += keys.len() as u64;
        if self.queue.is_none() {
            self.queue = find_queue(node, keys)?;
        }
        let asks: Vec<_> = keys.iter().map(|key| vec![b"PTTL".as_slice(), key]).collect();
        for (reply, key) in node.pipeline(&asks)?.into_iter().zip(keys) {
            if node.checked(reply)?.as_integer() == Some(-1) {
                self.lasting
                    .get_or_insert_with(|| Lasting { count: 0, example: shown(key) })
                    .count += 1;
            }
        }
        Ok(())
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
        for region in found.iter_mut().filter(|it| it.is_joining()) {
            warnings.extend(self.plan_join(group, region, joining)?);
        }
        warnings.extend(self.plan_key_groups(group, found)?);
        Ok(warnings)
    }

    /// Each region that was not joining and has `invalidate` keys, with their number in words.
    fn caches_elsewhere(
        &mut self,
        group: &Settings,
        found: &[Found],
    ) -> Result<Vec<String>, Failure> {
        if distrusts_all(group) { Ok(Vec::new()) } else { self.holders_of_caches(group, found) }
    }

    /// The same, even if a change that is under way drops them.
    pub(super) fn holders_of_caches(
        &mut self,
        group: &Settings,
        found: &[Found],
    ) -> Result<Vec<String>, Failure> {
        let mut holders = Vec::new();
        for region in found.iter().filter(|_| group.may_have(Mode::Invalidate, b"")) {
            let count = self.count_keys(region.members(), group, &|_, _| true)?.cached;
            holders.extend(
                (count > 0).then(|| format!("{} in {}", counted(count, "key"), region.name)),
            );
        }
        Ok(holders)
    }

    /// Adds to the plan of a member that it drops the chosen ones among its `invalidate` keys.
    pub(super) fn plan_drop(
        &mut self,
        group: &Settings,
        region: &mut Found,
        is_chosen: &dyn Fn(u8, &[u8]) -> bool,
    ) -> Result<(), Failure> {
        let census = self.count_keys(region.members(), group, is_chosen)?;
        region.keys.drop_cached(census, "keys that may have missed an invalidation");
        Ok(())
    }

    /// Deletes the `invalidate` keys of a primary, apart from the kept ones.
    pub(super) fn sweep(&mut self, primary: &Primary, group: &Settings) -> Result<(), Failure> {
        let (address, mut count) = (&primary.address, 0);
        let rules = self.eviction_rules(address).ok_or_else(|| {
            Failure::new(format!(
                "The key groups of {address} cannot be read, so kept keys would be dropped too."
            ))
            .advise("Log in as a user who may run CONFIG GET.")
        })?;
        self.has_begun = true;
        in_databases(self.pool.connection(address)?, group.linked_databases(), |connection, db| {
            let is_dropped = |key: &[u8]| {
                group.mode_at(db, key) == Some(Mode::Invalidate) && !rules.keeps(db, key)
            };
            scan(connection, |connection, keys| {
                count += unlink(connection, keys, is_dropped)?;
                self.operator.progress(&format!("Dropped {count} keys of {address}."));
                Ok(())
            })
        })
    }

    /// Refuses a join that could leave stale keys in the other regions. Only the operator knows whether the joining one has served.
    pub(super) fn require_no_caches_elsewhere(
        &mut self,
        group: &Settings,
        found: &[Found],
    ) -> Result<(), Failure> {
        let holders = self.caches_elsewhere(group, found)?.join(" and ");
        if holders.is_empty() {
            return Ok(());
        }
        let joining: Vec<&str> =
            found.iter().filter(|it| it.is_joining()).map(|it| &*it.name).collect();
        let joining = joining.join(" and ");
        Err(Failure::new(format!(
            "The deletions in {joining} have not reached the other regions, so {holders} with an invalidate prefix may be stale."
        ))
        .advise(format!(
            "Add --drop-everywhere to drop those keys, so that the caches fill again. If no application in {joining} has changed your \
             data while it was not linked, add --keep-elsewhere instead."
        )))
    }

    /// Drops the keys that the other regions have cached between a plan that found none and the start of the links.
    pub(super) fn drop_late_keys(
        &mut self,
        seed: &Address,
        group: &Settings,
        found: &[Found],
    ) -> Result<(), Failure> {
        if self.caches_elsewhere(group, found)?.is_empty() {
            return Ok(());
        }
        self.operator.note("Keys were cached before the links were up, and may be stale.");
        let (group, found) = self.find_members(seed, &[])?;
        let joining = Joining { elsewhere: Some(CachesElsewhere::Drop), ..Joining::default() };
        self.join(Some(seed), group, found, joining).map(drop).map_err(|failure| {
            let advice = format!("{} Repeat the command with --drop-everywhere.", failure.advice());
            failure.advise(advice)
        })
    }

    /// The rules of eviction on a primary; `None` if the user may not read them.
    fn eviction_rules(&mut self, address: &Address) -> Option<EvictionRules> {
        EvictionRules::read(self.pool.connection(address).ok()?).ok()?
    }

    fn plan_join(
        &mut self,
        group: &Settings,
        region: &mut Found,
        joining: Joining,
    ) -> Result<Vec<String>, Failure> {
        let (name, mut warnings) = (&region.name, Vec::new());
        let primaries = || region.primaries.iter().filter(|it| it.is_joining());
        let census = self.count_keys(primaries(), group, &|_, _| true)?;
        let (mut plan, shared) =
            (KeyPlan { join: Some(SharedKeys::Merge), ..KeyPlan::default() }, census.shared);
        if !group.patterns(Mode::Invalidate).is_empty() {
            plan.drop_cached(census, "keys with an invalidate prefix");
            warnings.push(format!(
                "The invalidate keys of {name} may have missed invalidations, so {name} drops them. Local and kept keys stay."
            ));
        }
        warnings.extend((!group.patterns(Mode::Shared).is_empty()).then(|| format!(
            "Shared keys that {name} has deleted while it was not linked, such as the sessions of users who logged out, come back from the group."
        )));
        match joining.shared {
            _ if group.patterns(Mode::Shared).is_empty() => {}
            None if shared > 0 => return Err(undecided(name, shared)),
            Some(SharedKeys::Drop) => {
                plan.text += &format!("; drop its shared keys ({} now)", shared);
                (plan.join, plan.dropped) = (Some(SharedKeys::Drop), plan.dropped + shared);
            }
            // Keys that arrive while the operator reads the plan are kept, since nobody has agreed to lose them.
            None | Some(SharedKeys::Merge) => {
                plan.text += &format!("; merge its shared keys ({} now)", shared);
                if shared > 0 {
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
                let is_shared = |key: &[u8]| settings.mode_of(key) == Some(Mode::Shared);
                count += unlink(connection, keys, is_shared)?;
                self.operator.progress(&format!("Dropped {count} shared keys of {address}."));
                Ok::<_, Failure>(())
            })?;
        }
        self.pool.call(address, &["REGION", "CONFIGURE", &settings.to_string(), word])?;
        Ok(())
    }

    /// Counts the shared keys of these primaries, and the chosen ones among their `invalidate` keys.
    fn count_keys<'p>(
        &mut self,
        primaries: impl Iterator<Item = &'p Primary>,
        group: &Settings,
        is_chosen: &dyn Fn(u8, &[u8]) -> bool,
    ) -> Result<Census, Failure> {
        let mut census = Census::default();
        for Primary { address, info, .. } in primaries {
            // A user who may not read the option gets a plan that counts the kept keys as dropped.
            let rules = self.eviction_rules(address);
            let mut seen = 0;
            in_databases(
                self.pool.connection(address)?,
                group.linked_databases(),
                |connection, db| {
                    scan(connection, |connection, keys| {
                        let mut dropped = Vec::new();
                        for key in keys {
                            match group.mode_at(db, key) {
                                Some(Mode::Shared) => census.shared += 1,
                                Some(Mode::Local) | None => {}
                                Some(Mode::Invalidate) if !is_chosen(db, key) => {}
                                Some(Mode::Invalidate)
                                    if rules.as_ref().is_some_and(|it| it.keeps(db, key)) =>
                                {
                                    census.kept += 1
                                }
                                Some(Mode::Invalidate) => dropped.push(*key),
                            }
                        }
                        seen += keys.len();
                        self.operator.progress(&format!(
                            "Read {seen} of {} keys of {address}.",
                            info.keys()
                        ));
                        census.add(connection, &dropped)
                    })
                },
            )?;
        }
        Ok(census)
    }
}

/// Deletes the chosen ones among these keys, and returns their number.
fn unlink(
    node: &mut Connection,
    keys: &[&[u8]],
    is_chosen: impl Fn(&[u8]) -> bool,
) -> Result<usize, Failure> {
    let chosen = keys.iter().filter(|key| is_chosen(key));
    let deletions: Vec<_> = chosen.map(|key| vec![b"UNLINK".as_slice(), key]).collect();
    node.pipeline(&deletions)?.into_iter().try_for_each(|reply| node.checked(reply).map(drop))?;
    Ok(deletions.len())
}

fn undecided(name: &str, count: u64) -> Failure {
    Failure::new(format!("Region {name} holds {}.", counted(count, "shared key"))).advise(
        "Add one of two flags. --merge-shared adds the keys that the group lacks to all \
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
