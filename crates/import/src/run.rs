//! One import from its first look to its end: inspects both sides, shows the plan, and hands over to the supervisor. It must never
//! write before the plan has been accepted.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use larder_admin::indexes;
use larder_admin::operation::{Failure, Operator, Options};
use larder_admin::replies::shown;
use parking_lot::Mutex;

use crate::clearance::Clearance;
use crate::compare::{self, Party};
use crate::fence::{self, Fence};
use crate::functions::{Librarian, Libraries};
use crate::indexes::{Indexer, Outlook};
use crate::marking::Marking;
use crate::plan::{self, Amount, Choice, Existing, Lacks, Method, Wishes};
use crate::replay::CommandTable;
use crate::resume::Record;
use crate::selection::{Patterns, Selection};
use crate::side::{self, Endpoint, Protocol, Shape, Side};
use crate::stop::{Result, Stop};
use crate::supervisor::{self, Definitions, Ending, Start};
use crate::surplus::{Census, SWAP_ADVICE};
use crate::users::Users;
use crate::worker::{Job, Leftovers, Rate, View};
use crate::{compatibility, databases, inspect, protection, rights, spreading};
use larder_admin::incomplete::Mark;

/// The workers of all shards share these amounts of memory: for values on their way, and for names of changed keys.
const PIECES_BYTES: usize = 4 << 20;
const PIECE_BYTES_MIN: usize = 32 << 10;
const PIECE_BYTES_MAX: usize = 512 << 10;
const KEYS_BYTES: usize = 48 << 20;

/// What the operator has asked for.
pub struct Request {
    /// The side that is read.
    pub source: Endpoint,
    /// The side that is written.
    pub target: Endpoint,
    /// The keys.
    pub patterns: Patterns,
    /// Whether to go on applying changes until the operator stops it.
    pub follows: bool,
    /// `None`: the best one.
    pub method: Option<Method>,
    /// The most keys per second that the walk reads.
    pub rate: Option<u64>,
    /// What to do with the target's keys.
    pub existing: Existing,
    /// Whether the target may evict keys.
    pub allows_eviction: bool,
    /// Whether a flush of the source is repeated on the target. Otherwise it ends the import.
    pub allows_flush: bool,
    /// Whether the target may lack the source's latest writes.
    pub allows_stale: bool,
    /// Whether a source without keys may empty the target.
    pub allows_empty_source: bool,
    /// Whether to create the source's users on the target.
    pub copies_users: bool,
    /// Where the record for a restart is kept.
    pub state_folder: PathBuf,
    /// Larder's commands.
    pub commands: CommandTable,
}

/// Both sides, and what has been found out about them.
struct Inspection<'a> {
    request: &'a Request,
    selection: &'a Selection,
    source: Side,
    target: Side,
    source_shape: Shape,
    target_shape: Shape,
    lacks: Lacks,
    census: Census,
    warnings: Vec<String>,
    are_events_confirmed: bool,
}

/// Runs an import. `listen` is called before the first write, and returns the flag that asks the import to stop.
///
/// # Errors
/// The import is refused, fails, or is stopped before a switch is safe.
pub fn import(
    request: Request,
    options: &Options,
    operator: &mut dyn Operator,
    listen: impl FnOnce() -> Arc<AtomicBool>,
) -> Result<Ending, Failure> {
    require_sense(&request)?;
    let selection = side::selection(&request.source, &request.target, &request.patterns)?;
    let (mut source, mut target) = (Side::to_read(&request.source), Side::new(&request.target));
    let (source_shape, target_shape) = (source.whole()?, target.whole()?);
    plan::require_two_sides(&source_shape, &target_shape)?;
    target.require_primary(&target_shape)?;
    let record = Record::open(
        &request.state_folder,
        [&request.source.address, &request.target.address],
        &selection,
    )?;
    let (lacks, warnings) = (Lacks::default(), record.warning().into_iter().collect());
    let inspection = Inspection {
        request: &request,
        selection: &selection,
        source,
        target,
        source_shape,
        target_shape,
        lacks,
        census: Census::default(),
        warnings,
        are_events_confirmed: false,
    };
    let Some(start) = inspection.plan(record, options, operator).map_err(Stop::into_failure)?
    else {
        return Ok(Ending::DryRun);
    };
    let shards = start.source_shape.shards.len().max(1);
    let job = Job {
        fence: Fence::new(start.guard.clone(), &selection, &request.commands),
        selection,
        follows: request.follows,
        allows_eviction: request.allows_eviction,
        rate: request.rate.map(Rate::new),
        piece_bytes: (PIECES_BYTES / shards).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX),
        workers: shards,
        key_bytes: KEYS_BYTES / shards,
        merges: request.existing == Existing::Merge,
        clearance: (start.leftovers == Leftovers::Deleted).then(Clearance::default),
        target_view: Mutex::new(View { at: Instant::now(), shape: start.target_shape.clone() }),
        source: request.source,
        target: request.target,
        commands: request.commands,
    };
    supervisor::run(&job, start, operator, &listen())
}

fn require_sense(request: &Request) -> Result<(), Failure> {
    let is_memcached = request.source.protocol == Protocol::Memcached;
    let (problem, advice) = if request.target.protocol == Protocol::Memcached {
        (
            "The target must be Larder, Redis or Valkey.",
            "For Larder, name its Redis port. Its memcached port then serves the items.",
        )
    } else if is_memcached && request.follows {
        (
            "memcached reports no changes, so the import cannot follow it.",
            "Leave out --follow. Items that change during the copy keep their older value.",
        )
    } else if is_memcached && request.method.is_some() {
        ("memcached has only one method.", "Leave out --method.")
    } else if is_memcached && request.copies_users {
        ("memcached does not list its users.", "Leave out --users.")
    } else if request.follows && request.existing == Existing::Merge {
        (
            "--merge cannot follow: after a gap in the changes, deleted keys could not be told from the target's own.",
            "Select the source's keys with --match, or put them into a database of their own.",
        )
    } else {
        return Ok(());
    };
    Err(Failure::new(problem).advise(advice))
}

impl Inspection<'_> {
    fn sample(&mut self) -> Result<Amount> {
        let Inspection { request, source_shape, target_shape, selection, lacks, .. } = self;
        inspect::sample(&request.source, source_shape, selection, target_shape, lacks)
    }

    /// Shows the plan. Returns `None` after a dry run.
    fn plan(
        mut self,
        record: Record,
        options: &Options,
        operator: &mut dyn Operator,
    ) -> Result<Option<Start>> {
        let request = self.request;
        self.introduce_sides(operator)?;
        let (wishes, choice) = self.announce_method(operator)?;
        let amount = self.sample()?;
        inspect::require_writable(
            &request.target,
            &self.target_shape,
            &self.source_shape,
            self.selection,
        )?;
        self.measure(amount, wishes, operator)?;
        self.name_omissions(operator);
        self.find_lacks(options, operator)?;

        let libraries = Libraries::of(&mut self.source, &self.source_shape)?;
        let held_libraries =
            Libraries::of(&mut self.target, &self.target_shape)?.unwrap_or_default();
        let held = self.held_keys();
        let is_resumed = request.existing == Existing::Refuse && record.knows(&self.target_shape);
        let guard = self.choose_guard(record.guard().filter(|_| is_resumed && held > 0))?;
        if is_resumed {
            self.require_source_intact(held)?;
        } else if request.existing == Existing::Refuse {
            self.require_nothing_else(libraries.as_ref(), &held_libraries, operator)?;
        }
        if request.existing == Existing::Replace || (is_resumed && !request.allows_flush) {
            self.require_source_keys()?;
        }
        let sides = [(&request.source, &self.source_shape), (&request.target, &self.target_shape)];
        let sides = sides.map(|(endpoint, shape)| Party { endpoint, shape });
        self.warnings.extend(protection::check(
            sides,
            self.selection,
            request.rate,
            options,
            operator,
        )?);
        let mut steps = self.steps(amount, libraries.as_ref(), is_resumed);
        let indexer = self.plan_indexes(is_resumed, &mut steps)?;
        let users = self.plan_users(options, &mut steps)?;
        operator.show_plan(&steps.iter().map(String::as_str).collect::<Vec<_>>(), &self.warnings);
        if options.dry_run {
            return Ok(None);
        }
        self.confirm_replacement(held, operator)?;
        if let Some(users) = users {
            users.copy(&request.target, &self.target_shape, options)?;
        }
        let owns_libraries = request.existing != Existing::Merge && self.selection.is_everything();
        let owned: BTreeSet<String> =
            held_libraries.0.into_keys().filter(|_| owns_libraries).collect();
        // Clients may have written to the target while it was inspected.
        self.target_shape = self.target.whole()?;
        let leftovers = match request.existing {
            Existing::Merge => Leftovers::Kept,
            _ if self.held_keys() == 0 => Leftovers::None,
            Existing::Refuse if held == 0 && self.selection.is_everything() => {
                return Err(Failure::passing("A client has just written to the target.").into());
            }
            _ => Leftovers::Deleted,
        };
        let reason = format!("an import from {}", request.source.address);
        let marking = Marking::begin(
            &request.target,
            &self.target_shape,
            Mark::new(&reason, owns_libraries),
            options,
            operator,
        )?;
        Ok(Some(Start {
            marking,
            source: self.source,
            target: self.target,
            source_shape: self.source_shape,
            target_shape: self.target_shape,
            choice,
            leftovers,
            expected_keys: amount.keys,
            definitions: Definitions::new(libraries.map(|_| Librarian { owned }), indexer),
            are_events_confirmed: self.are_events_confirmed,
            record,
            guard,
            allows_flush: request.allows_flush,
            allows_stale: request.allows_stale,
            timeout: options.timeout,
        }))
    }

    fn announce_method(&mut self, operator: &mut dyn Operator) -> Result<(Wishes, Choice)> {
        let request = self.request;
        let wishes = Wishes {
            method: request.method,
            follows: request.follows,
            is_rate_limited: request.rate.is_some(),
            allows_eviction: request.allows_eviction,
        };
        let choice = self.choose(wishes)?;
        let reason = choice.reason.as_ref().map(|reason| format!(" (not as a replica: {reason})"));
        operator.note(&format!(
            "Method: {}{}",
            choice.method.description(),
            reason.unwrap_or_default()
        ));
        Ok((wishes, choice))
    }

    fn confirm_replacement(&self, held: u64, operator: &mut dyn Operator) -> Result<()> {
        if self.request.existing == Existing::Replace
            && held > 0
            && !operator.confirm(&format!(
                "Replace the target's keys, and delete about {} of them?",
                self.census.surplus
            ))
        {
            return Err(Failure::new("The plan was not confirmed.")
                .advise("Answer y, or add --yes.")
                .into());
        }
        Ok(())
    }

    /// Counts the target's keys, and says whether the source's fit.
    fn measure(
        &mut self,
        amount: Amount,
        wishes: Wishes,
        operator: &mut dyn Operator,
    ) -> Result<()> {
        let replaces = self.request.existing != Existing::Merge;
        if replaces {
            let source = Party { endpoint: &self.request.source, shape: &self.source_shape };
            let target = Party { endpoint: &self.request.target, shape: &self.target_shape };
            self.census = Census::take(source, target, self.selection, amount.keys, operator)?;
        }
        let reuses_memory = replaces && self.selection.is_everything();
        let released = if reuses_memory { 0 } else { self.census.held.bytes };
        let added = Amount { bytes: amount.bytes.saturating_sub(released), ..amount };
        let fit = plan::fit(added, &self.target_shape, reuses_memory, wishes)?;
        operator.note(&format!(
            "Data:   about {} and {}. {fit}",
            plan::keys(amount.keys),
            plan::size(amount.bytes)
        ));
        Ok(())
    }

    /// Refuses to empty the target, and warns before most of it is deleted.
    fn require_source_keys(&mut self) -> Result<()> {
        let Some(counts) = self.census.suspicion() else { return Ok(()) };
        if self.census.empties_target() && !self.request.allows_empty_source {
            return Err(Failure::new(format!("{counts} The import would delete all of them."))
                .advise(format!(
                    "{SWAP_ADVICE} To empty the target on purpose, add --allow-empty-source."
                ))
                .into());
        }
        self.warnings.push(format!("{counts} {SWAP_ADVICE}"));
        Ok(())
    }

    fn introduce_sides(&mut self, operator: &mut dyn Operator) -> Result<()> {
        for (title, side, shape) in [
            ("Source", &mut self.source, &self.source_shape),
            ("Target", &mut self.target, &self.target_shape),
        ] {
            let used: Vec<String> =
                shape.shards.iter().map(|shard| shard.read_from().address.to_string()).collect();
            let named = side.endpoint.address.to_string();
            let nodes = if used == [named.as_str()] {
                String::new()
            } else {
                format!(", using {}", plan::listed(&used))
            };
            operator.note(&format!("{title}: {named} ({}){nodes}", shape.description()));
            self.warnings.extend(side.certificate_warning(shape));
        }
        for shard in &self.source_shape.shards {
            if shard.info.is_replica() {
                let problem = format!(
                    "The primary of the replica {} cannot be reached, so nothing shows whether the replica has its latest writes.",
                    shard.address
                );
                if self.request.follows {
                    return Err(Failure::new(problem)
                        .advise("Name the primary, or leave out --follow.")
                        .into());
                }
                self.warnings.push(problem);
            } else if side::is_active_replica(&shard.info) {
                self.warnings.push("The source is an active replica of KeyDB. Before the switch, stop the writes to its peers too, and check the target against each peer with `larder compare`.".to_owned());
            }
        }
        Ok(())
    }

    fn name_omissions(&self, operator: &mut dyn Operator) {
        let infos = || self.source_shape.shards.iter().map(|shard| &shard.info);
        let others: BTreeSet<u64> = infos()
            .flat_map(databases::listed)
            .map(|(db, _)| db)
            .filter(|db| !self.selection.has_db(*db))
            .collect();
        let mut omitted: Vec<String> = others.iter().map(|db| format!("database {db}")).collect();
        let kinds = [
            (self.selection.has_patterns(), "the keys that the patterns do not select"),
            (infos().any(side::is_dragonfly), "the TTLs of set members"),
            (
                infos().any(|info| {
                    side::is_active_replica(info) || !info.text("mvcc_depth").is_empty()
                }),
                "the TTLs from EXPIREMEMBER",
            ),
            (
                self.request.source.protocol == Protocol::Redis,
                match self.request.copies_users {
                    true => "the user default, options, cached scripts and pub/sub messages",
                    false => "users, options, cached scripts and pub/sub messages",
                },
            ),
            (self.request.source.protocol == Protocol::Memcached, "CAS values"),
        ];
        omitted.extend(
            kinds.iter().filter(|(applies, _)| *applies).map(|(_, text)| (*text).to_owned()),
        );
        operator.note(&format!("Omits:  {}.", omitted.join(", ")));
    }

    /// Puts the step for the users first, if they are to be copied.
    fn plan_users(&mut self, options: &Options, steps: &mut Vec<String>) -> Result<Option<Users>> {
        if !self.request.copies_users {
            return Ok(None);
        }
        let source = (&mut self.source, &self.source_shape);
        let users = Users::plan(
            source,
            (&self.request.target, &self.target_shape),
            options,
            &mut self.warnings,
        )?;
        steps.splice(0..0, users.step());
        Ok(Some(users))
    }

    /// Puts the step for the search indexes before the others.
    fn plan_indexes(
        &mut self,
        is_resumed: bool,
        steps: &mut Vec<String>,
    ) -> Result<Option<Indexer>> {
        let source = (&mut self.source, &self.source_shape);
        let target = (&mut self.target, &self.target_shape);
        let outlook = Outlook::of(source, target, self.selection, &mut self.warnings)?;
        let Some(Outlook { wanted, held }) = outlook else { return Ok(None) };
        let existing = self.request.existing;
        if let Some(other) = held.conflict(&wanted)
            && existing == Existing::Refuse
            && !is_resumed
        {
            let name = other.name.escape_ascii();
            return Err(self.census.refusal(
                &format!("The target holds other data: its search index {name} differs from the source's."),
                "Add --replace to make the target equal to the source, or --merge to overwrite only what has the same name.",
            ));
        }
        if !wanted.is_empty() {
            let names = plan::listed(&indexes::names(&wanted));
            steps.insert(0, format!("Create these search indexes: {names}"));
        }
        // An application may have created its indexes on the target beforehand, so only --replace drops any.
        let replaces = existing == Existing::Replace && self.selection.is_everything();
        let mut others = held.definitions;
        others.retain(|old| replaces && wanted.iter().all(|new| new.name != old.name));
        if !others.is_empty() {
            let names = plan::listed(&indexes::names(&others));
            steps.insert(0, format!("Drop these search indexes of the target: {names}"));
        }
        Ok(Some(Indexer { owned: others.into_iter().map(|old| old.name).collect() }))
    }

    fn choose(&mut self, wishes: Wishes) -> Result<Choice> {
        let keeps_flags = self.target_shape.shards.iter().all(|shard| side::is_larder(&shard.info));
        let no_flags = "Only Larder stores memcached flags. The values arrive without them.";
        if self.request.source.protocol == Protocol::Memcached {
            self.warnings.extend((!keeps_flags).then(|| no_flags.to_owned()));
            return Ok(Choice { method: Method::Memcached, fallback: None, reason: None });
        }
        let offers = inspect::offers(&self.request.source, &self.source_shape, self.selection)?;
        let choice = plan::choose(wishes, &offers)?;
        if !offers.abilities.dump {
            let loss =
                if offers.abilities.has_notes { ", and memcached flags are lost" } else { "" };
            self.warnings.push(format!(
                "The source forbids DUMP, so values are read type by type. That is slower{loss}."
            ));
        }
        if offers.abilities.has_own_format && !offers.abilities.field_ttl {
            self.warnings.push(
                "The source has no HPEXPIRETIME, so any TTLs of hash fields are left out."
                    .to_owned(),
            );
        }
        self.are_events_confirmed = offers.events.is_some();
        if choice.method == Method::Events && offers.events.is_none() {
            self.warnings.push("The source's notify-keyspace-events cannot be read. Unless it is KEA, changes are missed, and the comparison before the switch fails.".to_owned());
        }
        Ok(choice)
    }

    fn find_lacks(&mut self, options: &Options, operator: &mut dyn Operator) -> Result<()> {
        if self.request.source.protocol == Protocol::Memcached {
            return Ok(());
        }
        let Inspection { source, target, source_shape, target_shape, selection, lacks, .. } = self;
        lacks.differences.extend(spreading::check(
            (source, source_shape),
            (target, target_shape),
            selection,
            options.consents,
        )?);
        compatibility::check(
            (source, source_shape),
            (target, target_shape),
            &self.request.commands,
            lacks,
        )?;
        lacks.require_types()?;
        let users = (inspect::users(source, source_shape)?, inspect::users(target, target_shape)?);
        if let (Some(wanted), Some(held)) = &users {
            let common: Vec<&String> = wanted.intersection(held).collect();
            let table = &self.request.commands;
            rights::check((source, source_shape), (target, target_shape), &common, table, lacks)?;
        }
        match users {
            // The plan for the users says more about them.
            _ if self.request.copies_users => {}
            (Some(wanted), Some(held)) => lacks.users = wanted.difference(&held).cloned().collect(),
            _ => lacks.skip("the users"),
        }
        if Libraries::of(source, source_shape)?.is_none() {
            self.warnings.push(
                "The source refuses FUNCTION LIST, so no function library is copied.".to_owned(),
            );
        }
        let warnings = lacks.warnings();
        if warnings.is_empty() {
            operator.note("Checks: nothing was found that the target lacks among the source's sampled types, commands, options, users and rights.");
        }
        self.warnings.extend(warnings);
        let clocks = inspect::clock_offset(source, source_shape)?
            .zip(inspect::clock_offset(target, target_shape)?);
        self.warnings.extend(
            clocks.and_then(|(source, target)| plan::clock_warning(target.saturating_sub(source))),
        );
        Ok(())
    }

    /// The keys in the target's selected databases.
    fn held_keys(&self) -> u64 {
        self.target_shape.total(|info| {
            databases::listed(info)
                .iter()
                .filter(|(db, _)| self.selection.source_db(*db).is_some())
                .map(|(_, keys)| keys)
                .sum()
        })
    }

    /// The name of the guard. A restart goes on with the `earlier` one, so that it undoes nothing that clients wrote in between.
    fn choose_guard(&mut self, earlier: Option<&str>) -> Result<Option<String>> {
        let Some(name) = earlier else {
            // A single copy with --replace or --merge is meant to overwrite a target that is in use.
            let is_wanted = self.request.follows || self.request.existing == Existing::Refuse;
            let is_larder =
                self.target_shape.shards.iter().any(|shard| side::is_larder(&shard.info));
            return Ok((is_wanted && is_larder).then(fence::new_guard_name));
        };
        if fence::is_guard_intact(name, &mut self.target, &self.target_shape)? {
            return Ok(Some(name.to_owned()));
        }
        Err(Failure::new("Clients may have written to the target since an earlier run was interrupted, and copying again would undo that.")
            .advise("`larder compare` lists the keys that differ. Add --replace only if no client's writes to the target need to be kept.")
            .into())
    }

    /// A restart must not repeat on the target a loss that the source had while the import was down.
    fn require_source_intact(&self, held: u64) -> Result<()> {
        let left = self.source_shape.total(larder_admin::Info::keys);
        if self.request.allows_flush || self.selection.has_patterns() || 2 * left >= held {
            return Ok(());
        }
        let problem = format!(
            "The source has only {}, and the target has {held} from an earlier run. The source may have been flushed.",
            plan::keys(left)
        );
        Err(self.census.refusal(
            &problem,
            "Add --replace to make the target equal to the source all the same.",
        ))
    }

    fn require_nothing_else(
        &self,
        libraries: Option<&Libraries>,
        held: &Libraries,
        operator: &mut dyn Operator,
    ) -> Result<()> {
        let is_in_the_way = |name: &&String| {
            self.selection.is_everything() || libraries.is_some_and(|it| it.0.contains_key(*name))
        };
        let mut foreign = libraries
            .and_then(|it| held.not_in(it).find(is_in_the_way))
            .map(|name| format!("function library {name}"));
        if foreign.is_none() && self.held_keys() > 0 {
            let source = Party { endpoint: &self.request.source, shape: &self.source_shape };
            let target = Party { endpoint: &self.request.target, shape: &self.target_shape };
            let mut progress = |seen| {
                operator.progress(&format!(
                    "Compared {} of the target with the source.",
                    plan::keys(seen)
                ))
            };
            foreign = compare::foreign_key(source, target, self.selection, &mut progress)?
                .map(|key| format!("key '{}'", shown(&key)));
        }
        let Some(foreign) = foreign else { return Ok(()) };
        Err(self.census.refusal(
            &format!("The target holds other data: its {foreign} is missing or different on the source."),
            "Add --replace to make the target equal to the source, or --merge to overwrite only keys of the same name. --match limits the import to some keys.",
        ))
    }

    fn steps(
        &self,
        amount: Amount,
        libraries: Option<&Libraries>,
        is_resumed: bool,
    ) -> Vec<String> {
        let names: Vec<String> = libraries.iter().flat_map(|it| it.0.keys().cloned()).collect();
        let mut steps: Vec<String> = Vec::new();
        steps.extend((!names.is_empty()).then(|| {
            format!("Load these function libraries on each primary: {}", plan::listed(&names))
        }));
        let again = if is_resumed { " again, because an earlier run was interrupted" } else { "" };
        let pace =
            self.request.rate.map(|rate| format!(", at most {rate} a second")).unwrap_or_default();
        steps.push(format!("Copy about {}{again}{pace}", plan::keys(amount.keys)));
        if self.request.existing != Existing::Merge && self.held_keys() > 0 {
            let which = if self.selection.is_everything() { "" } else { " selected" };
            let Census { surplus, held, .. } = self.census;
            steps.push(format!("Delete the{which} keys of the target that the source lacks: about {surplus} of {}, earlier if room is needed", held.keys));
        }
        steps.extend(self.request.follows.then(|| "Follow the changes until Ctrl-C".to_owned()));
        steps
    }
}
