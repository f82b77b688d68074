//! Decides which files of the data folder are loaded, set aside or deleted. It must never do I/O.
//!
//! It keeps five promises. Where two collide, the later one wins.
//!
//! 1. After any sync, restart or change of options, a crash leaves at least the data that Valkey would have.
//! 2. The last copy of any data is never destroyed, and neither is a file that a user has asked for.
//! 3. Without persistence, a crash never brings old values back, except from a snapshot that the user has made.
//! 4. A start never prefers older data in silence.
//! 5. A part of an AOF never passes for the whole.

use super::contents::{AofFiles, Contents, Gap, Lineage, Owner};

/// The occasion of a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The server starts.
    Start,
    /// A snapshot has been written under a temporary name.
    Saved {
        /// It only carries the data across a planned restart.
        is_for_restart: bool,
    },
    /// A sync has replaced the data.
    Synced {
        /// Its snapshot lies under a temporary name, and is fit to be loaded by a start.
        has_file: bool,
    },
    /// A client or the primary has written since the last start or save.
    Written,
    /// The server drops keys that its start has loaded from the snapshot, although no client has deleted them: they are far too many
    /// for its memory, or a primary that is empty or has other data has replaced them.
    Dropped,
    /// A new AOF is about to replace any that the folder holds, to which the present data has this relation.
    NewAof(Lineage),
}

/// The option `appendonly`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AofOption {
    /// `yes`.
    On,
    /// `no`.
    Off,
    /// Nothing sets it, and the server replaces one whose default may have been `yes`.
    Unset,
}

/// The options that matter.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// `appendonly`.
    pub aof: AofOption,
    /// `save` is not empty.
    pub has_save_points: bool,
}

/// The place of the server among others.
#[derive(Clone, Copy, Debug, Default)]
pub struct Role {
    /// It is a node of a cluster.
    pub is_member: bool,
    /// It replicates another server.
    pub is_replica: bool,
    /// Another node of its shard is running, from which it can get the data.
    pub can_sync: bool,
}

/// One of the two kinds of data files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The snapshot.
    Snapshot,
    /// The AOF.
    Aof,
}

/// What a start loads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Load {
    /// The server starts empty.
    #[default]
    Nothing,
    /// The snapshot. With `appendonly yes`, a new AOF begins with its data.
    Snapshot,
    /// The AOF.
    Aof,
}

/// One change of the folder. A crash between two steps leaves a folder that the next start understands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Renames data that would otherwise be overwritten unread.
    SetAside(Part),
    /// Renames an AOF that is incomplete or damaged.
    SetAsideBroken,
    /// Gives the snapshot a second name, under which it outlasts the next save.
    KeepSnapshot,
    /// Moves an AOF of one file into the AOF's folder.
    AdoptSingleAof,
    /// Gives the new snapshot its name.
    Install,
    /// Renames the user's snapshot, to make room for that of a planned restart.
    Displace,
    /// Gives the user's snapshot its name back.
    Reinstate,
    /// Deletes the user's former snapshot, which a newer one has replaced.
    DeleteDisplaced,
    /// Deletes the snapshot of a planned restart, whose values are out of date.
    DeleteRestartSnapshot,
    /// Deletes the note that a replica needs a full sync.
    ForgetNeedsSync,
}

impl Step {
    /// Why it is taken, if an operator should read that.
    pub fn reason(self) -> Option<&'static str> {
        match self {
            Step::SetAside(Part::Aof) => {
                Some("The AOF is not loaded, and a new one takes its place")
            }
            Step::SetAside(Part::Snapshot) => Some(
                "The snapshot has writes that the AOF lacks, but the AOF is loaded, because the snapshot may lack all of its data",
            ),
            Step::SetAsideBroken => {
                Some("The AOF is incomplete or damaged, so this node gets the data from its shard")
            }
            Step::KeepSnapshot => Some(
                "Keys of the snapshot are dropped, because they exceed maxmemory, the primary lacks them or their slots have moved, and the next save would lose them",
            ),
            Step::AdoptSingleAof => {
                Some("Successfully found an old-style AOF: it is migrated into the AOF's directory")
            }
            Step::Displace => Some(
                "The earlier snapshot gets its name back once that of the planned restart is out of date",
            ),
            Step::Reinstate => {
                Some("The snapshot from before the planned restart has its name back")
            }
            Step::DeleteRestartSnapshot => Some(
                "The snapshot was saved only for the last restart, and is now out of date and deleted",
            ),
            Step::Install | Step::DeleteDisplaced | Step::ForgetNeedsSync => None,
        }
    }
}

/// What is to be done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// In their order.
    pub steps: Vec<Step>,
    /// What a start loads after the steps.
    pub load: Load,
    /// A start leaves an AOF unread whose data may be in no other file. The log and `status` must say so.
    pub ignores_aof: bool,
    /// A start's data has writes that the AOF in the folder lacks, and its next snapshot must record that again.
    pub lineage: Option<Lineage>,
    /// A starting replica must not be promoted before a full sync.
    pub needs_sync: bool,
    /// [`Event::Written`] must be decided before the next write is acknowledged.
    pub awaits_write: bool,
    /// A snapshot must be written at once.
    pub saves: bool,
}

/// Why a server does not start. Only an operator can choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The snapshot and the AOF may each have data that the other lacks.
    TwoHistories,
    /// The AOF is the only copy of the data, and no option says whether to load it.
    AofUnchosen,
    /// The AOF lacks writes, and no other node has them.
    Incomplete(Gap),
}

/// The plan for an event.
///
/// # Errors
/// Only a start is ever refused.
pub fn decide(
    event: Event,
    contents: Contents,
    options: Options,
    role: Role,
) -> Result<Plan, Refusal> {
    let owner = contents.snapshot.and_then(|snapshot| snapshot.owner);
    let is_for_own_restart = role.is_member && matches!(owner, Some(Owner::This | Owner::Unnamed));
    let mut plan = Plan::default();
    let replace = || {
        [Step::Install].into_iter().chain(contents.has_displaced.then_some(Step::DeleteDisplaced))
    };
    match event {
        Event::Start => {
            plan = start(contents, options, role)?;
            plan.awaits_write =
                is_for_own_restart && !plan.steps.contains(&Step::SetAside(Part::Snapshot));
        }
        Event::Saved { is_for_restart: true } => {
            let is_users = contents.snapshot.is_some() && !is_for_own_restart;
            plan.steps
                .extend(is_users.then_some(Step::Displace).into_iter().chain([Step::Install]));
            plan.awaits_write = true;
        }
        Event::Saved { is_for_restart: false } => plan.steps.extend(replace()),
        // The received file cannot record that it is newer than an AOF.
        Event::Synced { has_file } if options.has_save_points => {
            plan.steps.extend(replace().filter(|_| has_file));
            plan.saves = !has_file || contents.aof != AofFiles::None;
        }
        // With save points, the file is the node's persistence until the next one replaces it.
        Event::Written if is_for_own_restart && !options.has_save_points => {
            plan.steps.push(if contents.has_displaced {
                Step::Reinstate
            } else {
                Step::DeleteRestartSnapshot
            });
        }
        Event::Written => plan.awaits_write = is_for_own_restart,
        Event::NewAof(Lineage::Diverges) if contents.aof != AofFiles::None => {
            plan.steps.push(Step::SetAside(Part::Aof))
        }
        Event::Dropped if options.has_save_points && contents.snapshot.is_some() => {
            plan.steps.push(Step::KeepSnapshot)
        }
        Event::Synced { .. } | Event::NewAof(_) | Event::Dropped => {}
    }
    Ok(plan)
}

fn start(contents: Contents, options: Options, role: Role) -> Result<Plan, Refusal> {
    let mut plan = Plan { needs_sync: contents.needs_sync && role.is_replica, ..Plan::default() };
    plan.steps.extend((contents.needs_sync && !role.is_replica).then_some(Step::ForgetNeedsSync));
    // A crash has come between the two steps of a planned restart's save.
    plan.steps
        .extend((contents.has_displaced && contents.snapshot.is_none()).then_some(Step::Reinstate));
    if contents.snapshot.is_some() || contents.has_displaced {
        plan.load = Load::Snapshot;
    }
    let lineage = contents.snapshot.and_then(|snapshot| snapshot.lineage);
    let needs_aof = options.aof == AofOption::On && lineage != Some(Lineage::Continues);
    if let Some(gap) = contents.gap.filter(|_| needs_aof) {
        if !role.is_member || !role.can_sync {
            return Err(Refusal::Incomplete(gap));
        }
        plan.steps.push(Step::SetAsideBroken);
        return Ok(Plan { load: Load::Nothing, ..plan });
    }
    if contents.aof == AofFiles::None {
        return Ok(plan);
    }
    match (options.aof, lineage) {
        // A replica gets its data from the primary.
        (AofOption::Unset, _) if plan.load == Load::Nothing && !role.is_replica => {
            return Err(Refusal::AofUnchosen);
        }
        (AofOption::Off | AofOption::Unset, _) => {
            (plan.lineage, plan.ignores_aof) = (lineage, lineage != Some(Lineage::Continues));
        }
        (AofOption::On, Some(Lineage::Continues)) => plan.steps.push(Step::SetAside(Part::Aof)),
        // Other nodes compare their copies with this one or replace it, and a refusal would stop a rolling restart.
        (AofOption::On, Some(Lineage::Diverges)) if !role.is_member && !role.is_replica => {
            return Err(Refusal::TwoHistories);
        }
        (AofOption::On, Some(Lineage::Diverges) | None) => {
            plan.steps.extend(lineage.map(|_| Step::SetAside(Part::Snapshot)));
            plan.steps.extend((contents.aof == AofFiles::Single).then_some(Step::AdoptSingleAof));
            plan.load = Load::Aof;
        }
    }
    Ok(plan)
}
