//! The commands that change a group, among them `create`, `add-region` and `refresh`. Each works out the settings that all regions are to have,
//! and sends them to the primaries that lack them.

mod databases;
mod joining;
mod prefixes;
mod removal;
mod shared_rules;
mod write_queues;

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant, SystemTime};

use larder_base::modules::VALUE_TYPES;
use larder_regions::{Member, Mode, RegionId, Settings};

pub use self::databases::Databases;
use self::joining::KeyPlan;
pub use self::joining::{CachesElsewhere, Joining, SharedKeys};
use super::{
    NamedRegion, Primary, Servers, Status, addresses_of, group_at, member_servers, servers,
};
use crate::backup::counted;
use crate::operation::{Failure, Operator, Options, Outcome};
use crate::replies::shown;
use crate::{Address, Pool, module_types};

const POLL: Duration = Duration::from_millis(100);
/// A link that is down for this long at the end of a command will not come up by itself.
const DOWN_MAX: Duration = Duration::from_secs(15);

/// One run of a command.
pub struct Operation<'a> {
    /// The connections.
    pub pool: Pool,
    /// How the command runs.
    pub options: Options,
    /// The person who runs it.
    pub operator: &'a mut dyn Operator,
    /// Whether any server has been changed.
    pub has_begun: bool,
    /// Steps that join the plan, and run before the settings are sent.
    pub preparations: Vec<Preparation<'a>>,
}

/// A step of the caller's, such as giving the regions their logins. It can be repeated.
pub struct Preparation<'a> {
    /// Its line in the plan.
    pub text: String,
    /// The step.
    pub run: Box<dyn FnOnce() -> Result<(), Failure> + 'a>,
}

/// A region with the primaries that were found.
struct Found {
    name: String,
    primaries: Vec<Primary>,
    /// A warning for each primary that is down, and so keeps its settings.
    passed_over: Vec<String>,
    keys: KeyPlan,
    /// It is the first region of a new group, whose keys the others join.
    is_founder: bool,
}

impl Found {
    fn new(name: &str, primaries: Vec<Primary>, passed_over: Vec<String>) -> Found {
        let (name, keys) = (name.to_owned(), KeyPlan::default());
        Found { name, primaries, passed_over, keys, is_founder: false }
    }

    fn is_joining(&self) -> bool {
        self.primaries.iter().any(|primary| self.joins(primary))
    }

    fn joins(&self, primary: &Primary) -> bool {
        !self.is_founder && primary.is_joining()
    }

    /// The primaries whose keys are the group's already.
    fn members(&self) -> impl Iterator<Item = &Primary> {
        self.primaries.iter().filter(|primary| !self.joins(primary))
    }

    /// A region that is to be in the group. Only nodes that are down and own no slots may be missing.
    fn staying(name: &str, servers: Servers) -> Result<Found, Failure> {
        let passed_over = servers.missing.iter().map(|missing| {
            format!(
                "{} It keeps its settings; if it comes back as a primary, repeat this command.",
                missing.failure
            )
        });
        let passed_over = passed_over.collect();
        let primaries = servers.require(|missing| missing.owns_slots || missing.is_running)?;
        Ok(Found::new(name, primaries, passed_over))
    }

    /// Refuses a server that may be a copy: it would get the change in place of the real region.
    fn require_confirmed(&self) -> Result<(), Failure> {
        let Some(Primary { address, .. }) = self.primaries.iter().find(|it| it.is_in_doubt())
        else {
            return Ok(());
        };
        let name = &self.name;
        Err(Failure::new(format!("{address} may be a copy of region {name}.")).advise(format!(
            "If it is the region, run `larder geo add-region {address} {name}=ADDRESS` first. Otherwise name a server of the real region."
        )))
    }
}

/// The settings of a new group, under the name of its first region.
///
/// # Errors
/// The names or the prefixes are not acceptable.
pub fn found_group(
    regions: &[NamedRegion],
    mut prefixes: Vec<(Vec<u8>, Mode)>,
    databases: Databases,
) -> Result<Settings, Failure> {
    prefixes.sort();
    let own_name = regions.first().map(|region| region.name.clone()).unwrap_or_default();
    let (group, epoch) = (RandomState::new().hash_one(0), next_epoch(0));
    let mut settings = Settings { group, epoch, own_name, prefixes, ..Settings::default() };
    for region in regions {
        settings.members.push(new_member(&settings, region));
    }
    checked(databases.applied_to(settings))
}

impl Operation<'_> {
    /// Joins servers or clusters into a group of regions. The first one founds the group, and the others join it.
    ///
    /// # Errors
    /// A region is unreachable, belongs to another group or refuses, or the plan needs a choice that `joining` lacks.
    pub fn create(
        &mut self,
        regions: &[NamedRegion],
        prefixes: Vec<(Vec<u8>, Mode)>,
        joining: Joining,
    ) -> Result<Outcome, Failure> {
        let mut group = found_group(regions, prefixes, joining.databases)?;
        let mut found = Vec::new();
        for NamedRegion { name, addresses } in regions {
            found.push(Found::staying(name, servers(&mut self.pool, addresses)?)?);
        }
        let is_same = |old: &Settings| {
            let shape = |member: &Member| (member.name.clone(), member.addresses.clone());
            old.has_same_keys(&group)
                && old.members.iter().map(shape).eq(group.members.iter().map(shape))
        };
        match all_settings(&found).find(|old| old.own().is_some() && is_same(old)) {
            Some(begun) => group = begun.clone(),
            None => {
                group.epoch = next_epoch(newest_epoch(&found));
                group.members.iter_mut().for_each(|member| member.joined = group.epoch);
            }
        }
        let seed = regions.first().and_then(|region| region.addresses.first());
        // The first region gets its settings before the others. If one of those has them, the first was rebuilt and joins again.
        if let Some((first, others)) = found.split_first_mut() {
            first.is_founder =
                !all_settings(others).any(|it| it.own().is_some() && it.group == group.group);
        }
        self.join(seed, group, found, joining)
    }

    /// Adds a new or rebuilt region to the group of the server at `seed`, or gives a member new addresses.
    ///
    /// # Errors
    /// A region is unreachable, or the plan needs a choice that `joining` lacks.
    pub fn add_region(
        &mut self,
        seed: &Address,
        new: &NamedRegion,
        joining: Joining,
    ) -> Result<Outcome, Failure> {
        let (mut group, mut found) = self.find_members(seed, std::slice::from_ref(&new.name))?;
        found.push(Found::staying(&new.name, servers(&mut self.pool, &new.addresses)?)?);
        let addresses: Vec<String> = new.addresses.iter().map(Address::to_string).collect();
        // A server refuses settings that are older than those of its last group.
        if group.member(&new.name).is_none_or(|member| member.addresses != addresses)
            || newest_epoch(&found) > group.epoch
        {
            group.epoch = next_epoch(newest_epoch(&found));
            match group.members.iter_mut().find(|member| member.name == new.name) {
                Some(member) => member.addresses = addresses,
                None => group.members.push(new_member(&group, new)),
            }
        }
        self.join(Some(seed), group, found, joining)
    }

    /// Gives all members of a group these addresses, and links those again that were rebuilt.
    ///
    /// # Errors
    /// A region is unreachable, the members are others, or the plan needs a choice that `joining` lacks.
    pub fn refresh(
        &mut self,
        regions: &[NamedRegion],
        joining: Joining,
    ) -> Result<Outcome, Failure> {
        let mut found = Vec::new();
        for NamedRegion { name, addresses } in regions {
            let region = Found::staying(name, servers(&mut self.pool, addresses)?)?;
            region.require_confirmed()?;
            found.push(region);
        }
        // Any of the regions may be the one that was rebuilt.
        let mut primaries = found.iter().flat_map(|region| &region.primaries);
        let Some(member) = primaries.find(|it| it.settings.own().is_some()) else {
            return Err(Failure::new("None of these clusters is a region.")
                .advise("Link them with `larder geo create`."));
        };
        let (seed, mut group) = (member.address.clone(), member.settings.clone());
        let newest =
            all_settings(&found).filter(|it| it.group == group.group).max_by_key(|it| it.epoch);
        group = Settings { own_name: group.own_name.clone(), ..newest.unwrap_or(&group).clone() };
        let mut members = group.members.clone();
        for member in &mut members {
            let region = regions.iter().find(|region| region.name == member.name);
            let region = region.ok_or_else(|| {
                Failure::new(format!("The profile of region {} is missing.", member.name))
                    .advise("Name the profiles of all regions with --profile.")
            })?;
            member.addresses = region.addresses.iter().map(Address::to_string).collect();
        }
        if let Some(Found { name, .. }) = found.iter().find(|it| group.member(&it.name).is_none()) {
            let failure = Failure::new(format!("The group has no region {name}."));
            return Err(failure.advise("Leave out its profile, or run `larder geo add-region`."));
        }
        if members != group.members || newest_epoch(&found) > group.epoch {
            (group.members, group.epoch) = (members, next_epoch(newest_epoch(&found)));
        }
        self.join(Some(&seed), group, found, joining)
    }

    /// Sends the settings of a group, which some of the regions may be about to join. Every way to join ends here.
    fn join(
        &mut self,
        seed: Option<&Address>,
        mut group: Settings,
        mut found: Vec<Found>,
        joining: Joining,
    ) -> Result<Outcome, Failure> {
        let (was_changing, has_joins) = (group.is_changing(), found.iter().any(Found::is_joining));
        joining.databases.change(&mut group, &found)?;
        if joining.elsewhere == Some(CachesElsewhere::Drop) {
            Operation::distrust_all(&mut group, &found, was_changing)?;
        }
        let group = checked(group)?;
        check_distinct(&found)?;
        self.check_fit(&group, &found)?;
        if has_joins || group.former_databases.is_some() {
            self.require_no_strays(&group, &found)?;
        }
        if has_joins {
            self.check_documents(&found, &group)?;
            self.require_no_sole_queues(&group, &found)?;
        }
        let warnings = self.plan_joins(&group, &mut found, joining)?;
        let is_open = has_joins && joining.elsewhere.is_none();
        if is_open {
            self.require_no_caches_elsewhere(&group, &found)?;
        }
        self.plan_change(&group, &mut found)?;
        let outcome = self.apply(&group, &found, warnings)?;
        let outcome = self.finish(outcome, seed, &group, &found)?;
        match seed.filter(|_| is_open && outcome == Outcome::Done) {
            Some(seed) => self.drop_late_keys(seed, &group, &found).map(|()| outcome),
            None => Ok(outcome),
        }
    }

    /// The newest settings of a group, and all its members but these.
    fn find_members(
        &mut self,
        seed: &Address,
        except: &[String],
    ) -> Result<(Settings, Vec<Found>), Failure> {
        let mut group = group_at(&mut self.pool, seed)?;
        loop {
            let mut found = Vec::new();
            for name in group.members.iter().map(|it| &it.name).filter(|it| !except.contains(it)) {
                let listed = addresses_of(&group, name, seed);
                let servers = member_servers(&mut self.pool, &group, name, seed, &listed);
                let region =
                    servers.and_then(|it| Found::staying(name, it)).map_err(|failure| {
                        let advice = failure.advice();
                        let advice = format!(
                            "All regions that stay in the group must be reachable. {advice}"
                        );
                        failure.advise(advice)
                    })?;
                region.require_confirmed()?;
                found.push(region);
            }
            let is_newer = |it: &&Settings| it.group == group.group && it.epoch > group.epoch;
            let Some(newer) = all_settings(&found).find(is_newer) else {
                return Ok((group, found));
            };
            group = Settings { own_name: group.own_name.clone(), ..newer.clone() };
        }
    }

    /// Refuses to share JSON documents with a server that cannot read them.
    fn check_documents(&mut self, found: &[Found], group: &Settings) -> Result<(), Failure> {
        let [documents, ..] = &VALUE_TYPES;
        let primaries = || found.iter().flat_map(|region| &region.primaries);
        let Some(old) = primaries().find(|it| !module_types::reads(&it.info, documents)) else {
            return Ok(());
        };
        let is_shared = |key: &[u8]| group.mode_of(key) == Some(Mode::Shared);
        for holder in primaries().filter(|it| module_types::may_hold(&it.info, documents)) {
            let connection = self.pool.connection(&holder.address)?;
            if let Some(key) = module_types::scan(connection, documents, &is_shared)? {
                let (address, key) = (&old.address, shown(&key));
                let problem =
                    format!("{address} cannot read JSON documents, and would get the key '{key}'.");
                return Err(
                    Failure::new(problem).advise("Upgrade Larder there, or rename such keys.")
                );
            }
        }
        Ok(())
    }

    /// Refuses primaries that cannot take the settings. It comes before the keys are read, which takes long.
    fn check_fit(&mut self, group: &Settings, found: &[Found]) -> Result<(), Failure> {
        for Found { name, primaries, .. } in found {
            let settings = Settings { own_name: name.clone(), ..group.clone() };
            for primary in primaries.iter().filter(|it| it.settings != settings) {
                check_free(primary, &settings)?;
                self.require_databases(primary, &settings)?;
            }
        }
        Ok(())
    }

    /// Sends the settings to the primaries that lack them, or that are in doubt.
    fn apply(
        &mut self,
        group: &Settings,
        found: &[Found],
        mut warnings: Vec<String>,
    ) -> Result<Outcome, Failure> {
        check_distinct(found)?;
        let (mut steps, mut losses) = (Vec::new(), Vec::new());
        for Found { name, primaries, passed_over, keys, .. } in found {
            warnings.extend_from_slice(passed_over);
            let settings = Settings { own_name: name.clone(), ..group.clone() };
            let lacking: Vec<_> =
                primaries.iter().filter(|it| it.settings != settings || it.is_in_doubt()).collect();
            lacking.iter().try_for_each(|primary| check_free(primary, &settings))?;
            if !lacking.is_empty() {
                self.options.consents.require(None, keys.risk(name))?;
                let text = describe(&settings, &lacking) + &keys.text;
                steps.push((text, settings, lacking, keys));
                losses.extend(
                    (keys.dropped > 0)
                        .then(|| format!("{} in {name}", counted(keys.dropped, "key"))),
                );
            }
        }
        let preparations = std::mem::take(&mut self.preparations);
        if steps.is_empty() && preparations.is_empty() {
            let passed_over = found.iter().flat_map(|region| &region.passed_over);
            passed_over.for_each(|text| self.operator.note(&format!("Warning: {text}")));
            return Ok(Outcome::NothingToDo);
        }
        let texts = preparations.iter().map(|it| &it.text).chain(steps.iter().map(|step| &step.0));
        let texts: Vec<&str> = texts.map(String::as_str).collect();
        let (first, count) = (preparations.len() + 1, texts.len());
        self.operator.show_plan(&texts, &warnings);
        if self.options.dry_run {
            return Ok(Outcome::DryRun);
        }
        let question = match losses.is_empty() {
            true => "Go ahead?".to_owned(),
            false => format!("Drop {}, and go ahead?", losses.join(" and ")),
        };
        if !self.operator.confirm(&question) {
            let failure = Failure::new("The plan was not confirmed.");
            return Err(failure.advise("Run the command again and answer yes, or add --yes."));
        }
        for (number, Preparation { text, run }) in (1..).zip(preparations) {
            self.operator.begin_step(number, count, &text);
            self.has_begun = true;
            run()?;
        }
        for (number, (text, settings, primaries, keys)) in (first..).zip(&steps) {
            self.operator.begin_step(number, count, text);
            if let Some((groups, primary)) = keys.groups.as_ref().zip(primaries.first()) {
                self.set_key_groups(&primary.address, groups)?;
            }
            for primary in primaries {
                let address = &primary.address;
                if keys.is_swept {
                    self.sweep(primary, settings)?;
                }
                if let Some(shared) = keys.join.filter(|_| primary.is_joining()) {
                    self.send_join(address, settings, shared)?;
                } else {
                    self.pool.call(address, &["REGION", "CONFIGURE", &settings.to_string()])?;
                }
                self.has_begun = true;
            }
        }
        Ok(Outcome::Done)
    }

    /// Waits for the links and completes a change of prefixes, also if an earlier run has sent all settings and then failed.
    fn finish(
        &mut self,
        outcome: Outcome,
        seed: Option<&Address>,
        group: &Settings,
        found: &[Found],
    ) -> Result<Outcome, Failure> {
        let Some(seed) = seed.filter(|_| !self.options.dry_run) else {
            return Ok(if group.is_changing() { Outcome::DryRun } else { outcome });
        };
        self.wait_for_links(seed)?;
        if !group.is_changing() {
            return Ok(outcome);
        }
        self.complete_change(group, found)?;
        self.wait_for_links(seed).map(|()| Outcome::Done)
    }

    fn wait_for_links(&mut self, seed: &Address) -> Result<(), Failure> {
        let (mut progressed, mut last) = (Instant::now(), (String::new(), 0));
        let mut slots_left = 0;
        loop {
            let status = Status::of_links(&mut self.pool, seed)?;
            if status.state() == "up" {
                return Ok(());
            }
            let (problems, is_down) = (status.problems(), status.state() == "down");
            let now = (problems.concat(), status.regions.iter().map(|it| it.keys).sum());
            // While one region repairs a joining one, the links of the others with it stay down.
            let links = status.regions.iter().flat_map(|region| &region.links);
            let left: u64 = links.map(|link| link.slots_to_compare).sum();
            if left < std::mem::replace(&mut slots_left, left) || (!is_down && now != last) {
                (progressed, last) = (Instant::now(), now);
            }
            let timeout =
                if is_down { self.options.timeout.min(DOWN_MAX) } else { self.options.timeout };
            if progressed.elapsed() > timeout {
                let failure =
                    Failure::new(format!("The links are not up.\n{}", problems.join("\n")));
                return Err(failure.advise(
                    "The settings are in place, and the regions keep trying. Remove the cause, and check with `larder geo status`.",
                ));
            }
            self.operator.progress(problems.first().map_or("", String::as_str));
            std::thread::sleep(POLL);
        }
    }
}

fn all_settings(found: &[Found]) -> impl Iterator<Item = &Settings> {
    found.iter().flat_map(|region| &region.primaries).map(|primary| &primary.settings)
}

fn newest_epoch(found: &[Found]) -> u64 {
    all_settings(found).map(|settings| settings.epoch).max().unwrap_or(0)
}

/// Epochs follow the time, so they also exceed those of servers that cannot be asked.
fn next_epoch(newest: u64) -> u64 {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    u64::try_from(now).unwrap_or(0).max(newest.saturating_add(1))
}

fn new_member(group: &Settings, region: &NamedRegion) -> Member {
    let is_free = |id: &RegionId| group.members.iter().all(|member| member.id != *id);
    Member {
        name: region.name.clone(),
        id: (0..).map_while(RegionId::new).find(is_free).unwrap_or_default(),
        joined: group.epoch,
        addresses: region.addresses.iter().map(Address::to_string).collect(),
    }
}

fn checked(settings: Settings) -> Result<Settings, Failure> {
    let refused =
        |error| Failure::new(format!("Not possible: {error}.")).advise("Correct the arguments.");
    settings.check().map_err(refused).map(|()| settings)
}

fn check_distinct(found: &[Found]) -> Result<(), Failure> {
    let mut names = std::collections::BTreeMap::new();
    for Found { name, primaries, .. } in found {
        for Primary { address, info, .. } in primaries {
            if let Some(other) = names.insert(info.text("run_id"), name).filter(|it| *it != name) {
                let failure = Failure::new(format!("{address} would be both {other} and {name}."));
                return Err(failure.advise("Each region needs servers of its own."));
            }
        }
    }
    Ok(())
}

fn check_free(primary: &Primary, settings: &Settings) -> Result<(), Failure> {
    let (address, old) = (&primary.address, &primary.settings);
    match (old.own(), settings.own()) {
        (Some(own), Some(_)) if old.identity() != settings.identity() => {
            let name = &own.name;
            Err(Failure::new(format!("{address} is already region {name}, with other settings."))
                .advise(format!(
                    "Take it out of its group first: {}",
                    removal::command_to_leave(&address.to_string(), name)
                )))
        }
        _ => Ok(()),
    }
}

fn describe(settings: &Settings, primaries: &[&Primary]) -> String {
    let addresses: Vec<String> = primaries.iter().map(|it| it.address.to_string()).collect();
    let (name, addresses) = (&settings.own_name, addresses.join(", "));
    if settings.own().is_none() {
        return format!("Take {name} ({addresses}) out of the group; it keeps its data");
    }
    let peers: Vec<&str> = settings.peers().map(|peer| &*peer.name).collect();
    let mut text = match peers.is_empty() {
        true => format!("Leave {name} ({addresses}) as the only region"),
        false => format!("Link {name} ({addresses}) with {}", peers.join(", ")),
    };
    for mode in Mode::ALL {
        let patterns = settings.patterns(mode);
        text.extend(
            (!patterns.is_empty()).then(|| format!("; {} {}", mode.name(), patterns.join(" "))),
        );
    }
    if settings.names_databases() {
        text += &format!("; invalidate databases {}", settings.databases);
    }
    if !settings.local_databases.is_empty() {
        text += &format!("; local databases {}", settings.local_databases);
    }
    text
}
